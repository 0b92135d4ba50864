//! Scrapes a shard's targets when they are due, and appends the results to the WAL.
//!
//! This file has the state and its upkeep. `scrape` takes one scrape from its timer to its record,
//! and `lifecycle` takes a target from its assignment to its end.

pub(crate) mod access;
pub(crate) mod appended;
mod clock_step;
mod connect;
pub(crate) mod error_text;
pub mod failure_log;
mod handovers;
mod history;
mod host_cache;
mod lifecycle;
pub(crate) mod malformed;
pub(crate) mod open_files;
mod resolver;
pub(crate) mod retired;
mod scrape;
pub mod series_limits;
mod shaping;
mod start_queue;
#[cfg(test)]
mod tests;
pub(crate) mod ticks;

use crate::clock;
use crate::executor::Io;
use crate::interface::stats::ShardStats;
use crate::interface::status::Health;
use crate::interface::{Condition, CostReport, FromShard, ShardIndex};
use crate::log::live::{RESTORE_AGE_MS_MAX, WalTasks};
use crate::memory::account::MemoryAccount;
use crate::memory::budget::Budget;
use crate::memory::heap;
use crate::targets::Targets;
use crate::targets::cardinality::changes::SeriesChanges;
use crate::targets::recent::ErrorBodies;
use crate::targets::schedule::{Due, Wheel};
use appended::AppendedSamples;
use failure_log::FailureLog;
use handovers::Handovers;
use malformed::MalformedLines;
use resolver::Resolver;
use ringscrape_aggregation::Intake;
use ringscrape_cluster::now::{ClockStep, ClockWatch};
use ringscrape_fetch::{Epoll, Now, Sockets, Uring};
use ringscrape_scrape::matcher::Tables;
use ringscrape_wal::log::ShardLog;
use series_limits::SeriesLimiter;
use shaping::JobHashes;
use start_queue::StartQueue;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::mpsc;
use tracing::info;

/// The scrape client, on either I/O backend.
pub(crate) type Fetcher = ringscrape_fetch::Fetcher<Sockets>;

/// All state that a scrape uses, except the fetcher, which calls back into it.
pub(crate) struct Scrapes {
    targets: Targets,
    tables: Tables,
    memory_account: MemoryAccount,
    malformed: Arc<MalformedLines>,
    appended: Arc<AppendedSamples>,
    series_limits: SeriesLimiter,
    wheel: Wheel,
    wal: Rc<RefCell<ShardLog>>,
    stats: ShardStats,
    handovers: Handovers,
    intake: Intake,
    job_hashes: JobHashes,
    resolver: Resolver,
    failure_log: FailureLog,
    series_changes: SeriesChanges,
    error_bodies: ErrorBodies,
    shard: ShardIndex,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    /// Whether scraping is paused.
    is_paused: bool,
    /// How late the shard's loop may run before scraping pauses, because other nodes may have taken
    /// the targets. 0 turns the check off.
    standstill_ms: u64,
    due: Vec<Due>,
    start_queue: StartQueue,
    /// The targets whose fetch is past its timeout. See `after_poll`.
    overdue: VecDeque<usize>,
    /// The time spent so far in `BodyReader::check`, during which no body is read.
    body_check_us: u64,
    /// Whether the next group of due scrapes starts with the target that has the most series.
    is_descending: bool,
    now: Now,
    restored_until_ms: u64,
    clock_watch: ClockWatch,
    /// Where this shard reports steps back of the wall clock, if it was asked to.
    clock_reports: Option<mpsc::UnboundedSender<ClockStep>>,
}

impl Scrapes {
    pub(crate) fn new(
        shard: ShardIndex,
        wal: Rc<RefCell<ShardLog>>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        standstill_ms: u64,
        budget: Arc<Budget>,
        (malformed, appended): (Arc<MalformedLines>, Arc<AppendedSamples>),
    ) -> Self {
        let now = now();
        let tables = Tables::with_pool(wal.borrow().pool().clone()).sharing_families();
        Self {
            targets: Targets::default(),
            tables,
            memory_account: MemoryAccount::new(shard, budget),
            malformed,
            appended,
            series_limits: SeriesLimiter::default(),
            wheel: Wheel::new(now.monotonic_ns / 1_000_000),
            wal,
            stats: ShardStats::default(),
            handovers: Handovers::new(shard, reports.clone()),
            failure_log: FailureLog::default(),
            series_changes: SeriesChanges::default(),
            error_bodies: ErrorBodies::default(),
            intake: Intake::default(),
            job_hashes: JobHashes::default(),
            resolver: Resolver::new(),
            shard,
            reports,
            is_paused: false,
            standstill_ms,
            due: Vec::new(),
            start_queue: StartQueue::default(),
            overdue: VecDeque::new(),
            body_check_us: 0,
            is_descending: false,
            restored_until_ms: clock::monotonic_ms() + RESTORE_AGE_MS_MAX as u64,
            clock_watch: ClockWatch::new(clock_step::in_ms(now)),
            clock_reports: None,
            now,
        }
    }

    pub(crate) fn targets(&self) -> &Targets {
        &self.targets
    }

    pub(crate) fn memory_account(&mut self) -> &mut MemoryAccount {
        &mut self.memory_account
    }

    pub(crate) fn handovers(&mut self) -> &mut Handovers {
        &mut self.handovers
    }

    pub(crate) fn intake_mut(&mut self) -> &mut Intake {
        &mut self.intake
    }

    /// The state that inspection requests may read.
    pub(crate) fn view(&self) -> ScrapesView<'_> {
        ScrapesView {
            targets: &self.targets,
            handovers: &self.handovers,
            limits: &self.series_limits,
            changes: &self.series_changes,
            error_bodies: &self.error_bodies,
            samples: self.stats.samples,
        }
    }

    /// The monotonic time at which the next timer expires or scrape is due, or `u64::MAX`.
    pub(crate) fn due_ms(&self) -> u64 {
        match self.start_queue.is_empty() {
            true => self.wheel.next_deadline().unwrap_or(u64::MAX),
            false => 0,
        }
    }

    pub(crate) fn costs(&mut self, placement_keys: &[u64]) -> CostReport {
        self.targets.costs(placement_keys)
    }

    pub(crate) fn handle_limits(&mut self, message: series_limits::LimitsMessage) {
        self.series_limits
            .handle(message, &self.targets, &self.handovers);
    }

    /// Takes the targets' last scrapes that were read from the WAL of previous runs. Each target's
    /// first scrape compares its series with them.
    pub(crate) fn take_restored(&mut self, wal: &WalTasks, now_ms: u64) {
        for record in wal.restored().values() {
            self.series_limits
                .claims
                .add_if_missed(record, &self.targets, now_ms);
        }
        self.handovers.add_restored(wal.restored().drain());
        self.series_limits.has_read_wal = !wal.is_restoring();
        if now_ms >= self.restored_until_ms {
            self.handovers.forget_restored();
        }
    }

    pub(crate) fn measure_memory(&mut self, now_ms: u64) {
        let entries = self.targets.iter().map(|(_, entry)| entry);
        let scraped = entries.filter(|entry| !entry.lifecycle.is_removed());
        self.memory_account
            .measure(now_ms, scraped.map(|entry| entry.held_bytes));
    }

    pub(crate) fn sweep_series(&mut self) {
        self.tables.sweep();
        self.memory_account.record_sweep();
    }

    /// Drops what has expired or is unused. Returns the bytes freed since the last call.
    pub(crate) fn sweep(&mut self, now_ms: u64) -> usize {
        self.targets.sweep();
        self.intake.sweep();
        self.job_hashes.sweep();
        self.resolver.cache.sweep(now_ms);
        self.expire_handovers(now_ms);
        self.series_limits.copies.expire(now_ms);
        self.series_limits.claims.expire(now_ms);
        self.sweep_history(now_ms);
        if self.targets.shrink_if_sparse() {
            // Many targets were removed, so returning their memory is worth a few milliseconds.
            self.tables.trim();
            self.wal.borrow_mut().trim();
            heap::trim_soon();
        }
        let wal_bytes = self.wal.borrow_mut().shrink();
        wal_bytes + self.tables.take_bytes_freed() + self.tables.free_scratch()
    }

    pub(crate) fn condition(&self) -> Condition {
        let wal = self.wal.borrow();
        let stats = wal.stats();
        let mut condition = Condition {
            write_failures: stats.failures_no_space
                + stats.failures_sync
                + stats.failures_io
                + stats.failures_slow,
            is_wal_suspended: wal.suspended() || wal.is_stalled(),
            is_wal_stalled: wal.is_stalled(),
            is_short_of_cpu: self.start_queue.is_short_of_cpu(clock::monotonic_ms()),
            ..Condition::default()
        };
        for (_, entry) in self.targets.iter() {
            if entry.has_activity()
                && entry.target.scrape_config.is_clustered
                && !entry.lifecycle.is_removed()
            {
                condition.targets_up += u64::from(entry.health == Health::Up);
                condition.targets_down += u64::from(entry.health == Health::Down);
            }
        }
        condition
    }

    /// The counters and gauges of the scrapes and the WAL.
    pub(crate) fn stats(&self, fetcher: &Fetcher) -> ShardStats {
        let tables = self.tables.memory_use();
        let fetcher = fetcher.memory_use();
        let wal = self.wal.borrow();
        let pooled_bytes = tables.scratch_bytes + fetcher.pooled_bytes + wal.pool().bytes();
        ShardStats {
            wal: wal.stats(),
            damaged: wal.stats().damaged_places,
            caps: wal.cap_uses(clock::now_ms()),
            cursor_saves_failed: wal.cursors().failed_saves(),
            segment: wal.end().segment,
            failure_log_lines_lost: self.failure_log.lost(),
            memory: BTreeMap::from([
                ("text", tables.text_bytes as u64),
                ("line_hashes", tables.hashed_bytes as u64),
                ("derived", tables.derived_bytes as u64),
                ("layouts", tables.layout_bytes as u64),
                ("targets", self.targets.memory_bytes() as u64),
                ("connections", fetcher.connections_bytes as u64),
                ("bodies", fetcher.bodies_bytes as u64),
                ("pooled", pooled_bytes as u64),
                ("wal_tail", wal.stats().tail_bytes),
                ("wal_pending", wal.pending_bytes()),
                ("keyframes", wal.keyframe_bytes() as u64),
            ]),
            ..self.stats.clone()
        }
    }
}

/// What [`Scrapes`] knows of its targets' last scrapes.
pub(crate) struct ScrapesView<'a> {
    pub(crate) targets: &'a Targets,
    pub(crate) handovers: &'a Handovers,
    pub(crate) limits: &'a SeriesLimiter,
    pub(crate) changes: &'a SeriesChanges,
    pub(crate) error_bodies: &'a ErrorBodies,
    pub(crate) samples: u64,
}

pub(crate) fn sockets(io: Io) -> Result<Sockets, String> {
    if io == Io::Uring {
        match Uring::new() {
            Ok(driver) => return Ok(Sockets::Uring(Box::new(driver))),
            // Before Linux 6.1, io_uring works for files but lacks features that sockets need.
            Err(error) => {
                info!(%error, "io_uring lacks the socket features that scrapes need; using epoll");
            }
        }
    }
    let epoll = Epoll::new();
    let epoll = epoll.map_err(|error| format!("cannot create an epoll descriptor: {error}"))?;
    Ok(Sockets::Epoll(epoll))
}

/// Reads the monotonic clock and the wall clock.
pub(crate) fn now() -> Now {
    Now {
        monotonic_ns: clock::monotonic_us() * 1_000,
        unix_ns: clock::now_us() as i64 * 1_000,
    }
}
