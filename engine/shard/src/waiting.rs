//! Decides how long the shard sleeps between iterations, and what wakes it early.

use super::{RECOVERY_POLL_MS, Shard, TICK_MS};
use crate::mailbox::ToShard;
use crate::{clock, executor};
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The poll interval while a large response arrives. It is short because the target cannot send
/// more once the socket's receive buffer is full.
const FLOW_TICK_MS: u64 = 1;
/// A response counts as large if this much arrives between two polls: about half a receive buffer.
const FLOW_BYTES_MIN: u64 = 32 << 10;
/// While no response arrives, the poll interval doubles from `TICK_MS` up to this.
const TICK_MS_MAX: u64 = 32;
/// If the next scrapes are due within this time, work that can wait is put off until then, which
/// saves a wake-up.
const COALESCE_MS: u64 = 50;
const SLEEP_MS_MAX: u64 = 1_000;

impl Shard {
    /// Sleeps until the next deadline or poll of the sockets, or until a message, an awaited
    /// response or the end of a file operation arrives.
    pub(super) async fn wait(&mut self, more: bool, send_at_ms: u64) -> Result<(), String> {
        let scrape_at_ms = self.scrapes.wheel.next_deadline().unwrap_or(u64::MAX);
        let idle = Duration::from_millis(scrape_at_ms.saturating_sub(self.turn_began_ms));
        let mut write_at = self.driver.poll_before(Instant::now(), idle);
        if self.has_disk_work() {
            executor::run_tasks().await;
            write_at = self.driver.poll(Instant::now());
        }
        let now_us = clock::monotonic_us();
        let now_ms = now_us / 1_000;
        self.turn_at_ms = now_ms;
        self.detect_stall(now_ms, self.turn_began_ms);
        if more || send_at_ms <= now_ms || self.message.is_some() {
            return self.sleep(Duration::ZERO).await;
        }
        let write_in = write_at.map(|at| at.saturating_duration_since(Instant::now()));
        let write_at_ms = write_in.map_or(u64::MAX, |time| {
            now_ms + time.as_micros().div_ceil(1_000) as u64
        });
        let until_ms = self.wake_at_ms(now_ms, send_at_ms.min(write_at_ms));
        if until_ms <= now_ms || poll_fn(|context| Poll::Ready(self.poll_sources(context))).await {
            return self.sleep(Duration::ZERO).await;
        }
        self.turn_at_ms = until_ms;
        let sleep_us = (until_ms * 1_000).saturating_sub(now_us);
        self.sleep(Duration::from_micros(sleep_us)).await
    }

    /// Whether any task that works on the log is ready or waits for the disk.
    fn has_disk_work(&self) -> bool {
        self.driver.is_busy() || self.restoring.get() || self.old_logs.borrow().is_working()
    }

    /// Pauses scraping if the loop is so late that other nodes may have taken the targets.
    pub(super) fn detect_stall(&mut self, now_ms: u64, expected_ms: u64) {
        let late_ms = now_ms.saturating_sub(expected_ms);
        if self.options.standstill_ms > 0 && late_ms > self.options.standstill_ms {
            self.scrapes.pause_after_stall();
        }
    }

    /// Sleeps for at most `time`, while requests are posted. Data from targets does not end the
    /// sleep.
    pub(super) async fn sleep(&mut self, time: Duration) -> Result<(), String> {
        let failed = |error| format!("waiting for events failed: {error}");
        self.fetcher.flush().map_err(failed)?;
        let slept = self.sleeper.sleep(time, self.has_disk_work()).await;
        slept.map_err(failed)
    }

    /// Whether a message or an awaited response is ready. If not, its arrival ends the next sleep.
    fn poll_sources(&mut self, context: &mut Context<'_>) -> bool {
        if let Poll::Ready(received) = self.messages.poll_recv(context) {
            // A closed mailbox means that the control loop has ended.
            self.message = Some(received.unwrap_or(ToShard::Stop { deadline_ms: 0 }));
        }
        if let Poll::Ready(order) = self.orders.poll_recv(context) {
            self.order = order;
        }
        let has_addresses =
            self.stop_deadline_ms.is_none() && self.scrapes.names.poll_awaited(context);
        let has_message = self.message.is_some() || self.order.is_some() || has_addresses;
        self.sending.poll_answers(context).is_ready() || has_message
    }

    /// The earliest monotonic time at which a record can be logged, or 0 if unknown.
    pub(super) fn next_record_ms(&self) -> u64 {
        match self.fetcher.in_flight() {
            0 => self.scrapes.wheel.next_deadline().unwrap_or(u64::MAX),
            _ => 0,
        }
    }

    /// When to wake up. `soft_ms` is the deadline of work that can wait a little.
    fn wake_at_ms(&mut self, now_ms: u64, soft_ms: u64) -> u64 {
        let stopping = self.stop_deadline_ms.is_some();
        let mut until_ms = now_ms + SLEEP_MS_MAX;
        if let Some(due_ms) = self.scrapes.wheel.next_deadline()
            && !stopping
        {
            until_ms = until_ms.min(due_ms);
        }
        let coalesces = until_ms <= now_ms + COALESCE_MS;
        if !coalesces || until_ms > soft_ms.saturating_add(COALESCE_MS) {
            until_ms = until_ms.min(soft_ms);
        }
        if self.fetcher.in_flight() > 0 && !coalesces {
            until_ms = until_ms.min(now_ms + self.tick_ms);
            self.tick_ms = (self.tick_ms * 2).min(TICK_MS_MAX);
        }
        if self.links.is_some() || self.scrapes.targets.clients.is_busy() {
            until_ms = until_ms.min(now_ms + RECOVERY_POLL_MS);
        }
        // The end of a file operation does not always end the sleep.
        if self.has_disk_work() {
            until_ms = until_ms.min(now_ms + TICK_MS);
        }
        let flow_bytes = self.fetcher.flow_bytes();
        if flow_bytes - std::mem::replace(&mut self.flow_bytes, flow_bytes) >= FLOW_BYTES_MIN {
            until_ms = until_ms.min(now_ms + FLOW_TICK_MS);
        }
        let is_urgent = now_ms < self.urgent_until_ms || self.scrapes.handovers.is_waiting();
        if stopping || is_urgent {
            until_ms = until_ms.min(now_ms + TICK_MS);
        }
        until_ms
    }
}
