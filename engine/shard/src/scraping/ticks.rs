//! Decides when the shard wakes up to start scrapes and to read their sockets.

use super::Fetcher;
use crate::clock;

/// The poll interval for urgent work: a pending connection, a partly received response, shutdown.
pub(crate) const TICK_MS: u64 = 4;
/// For how long after activity on a socket the loop keeps polling every `TICK_MS`. After that, dead
/// hosts and slow responses are polled only when the loop wakes up for the next scrapes.
const URGENT_MS: u64 = 3 * TICK_MS;
/// The poll interval while a large response arrives. It is short because the target cannot send
/// more once the socket's receive buffer is full.
const FLOW_TICK_MS: u64 = 1;
/// A response counts as large if this much arrives between two polls: about half a receive buffer.
const FLOW_BYTES_MIN: u64 = 32 << 10;
/// While no response arrives, the poll interval doubles from `TICK_MS` up to this.
const TICK_MS_MAX: u64 = 32;
/// If the next scrapes are due within this time, work that can wait is delayed until then, which
/// saves a wake-up.
const COALESCE_MS: u64 = 50;
const SLEEP_MS_MAX: u64 = 1_000;

/// Recent activity on the sockets, which decides how often they are polled.
#[derive(Default)]
pub(crate) struct PollPacer {
    /// The current interval at which responses are polled, if it is above `TICK_MS`.
    tick_ms: u64,
    /// Until this time responses are polled every `TICK_MS`.
    urgent_until_ms: u64,
    /// The fetcher's count of received bytes (`Fetcher::flow_bytes`) before the last sleep, to tell
    /// how much has arrived since.
    flow_bytes: u64,
}

impl PollPacer {
    /// Records the fetcher's progress. `in_flight` and `activity` are its values from the start of
    /// the loop's iteration.
    pub(crate) fn record_activity(&mut self, fetcher: &Fetcher, in_flight: usize, activity: u64) {
        if fetcher.in_flight() < in_flight {
            self.tick_ms = TICK_MS;
        }
        if fetcher.activity() != activity {
            self.urgent_until_ms = clock::monotonic_ms() + URGENT_MS;
        }
    }

    /// When to wake up. `due_ms` is the time of the next scrapes, and `soft_ms` the deadline of
    /// work that can wait a little.
    pub(crate) fn wake_at_ms(
        &mut self,
        fetcher: &Fetcher,
        now_ms: u64,
        due_ms: u64,
        soft_ms: u64,
    ) -> u64 {
        let mut until_ms = due_ms.min(now_ms + SLEEP_MS_MAX);
        let coalesces = until_ms <= now_ms + COALESCE_MS;
        if !coalesces || until_ms > soft_ms.saturating_add(COALESCE_MS) {
            until_ms = until_ms.min(soft_ms);
        }
        if fetcher.in_flight() > 0 && !coalesces {
            let tick_ms = self.tick_ms.max(TICK_MS);
            until_ms = until_ms.min(now_ms + tick_ms);
            self.tick_ms = (tick_ms * 2).min(TICK_MS_MAX);
        }
        let flow_bytes = fetcher.flow_bytes();
        if flow_bytes - std::mem::replace(&mut self.flow_bytes, flow_bytes) >= FLOW_BYTES_MIN {
            until_ms = until_ms.min(now_ms + FLOW_TICK_MS);
        }
        if now_ms < self.urgent_until_ms {
            until_ms = until_ms.min(now_ms + TICK_MS);
        }
        until_ms
    }
}
