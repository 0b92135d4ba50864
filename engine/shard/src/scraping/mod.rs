//! Scrapes a shard's targets when they are due, and appends the results to the log.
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
use crate::interface::figures::ShardFigures;
use crate::interface::status::Health;
use crate::interface::{Condition, CostReport, FromShard, ShardIndex};
use crate::log::live::{LogTasks, RESTORE_AGE_MS_MAX};
use crate::memory::account::Account;
use crate::memory::budget::Budget;
use crate::memory::heap;
use crate::targets::Targets;
use crate::targets::cardinality::changes::Changes;
use crate::targets::recent::ErrorBodies;
use crate::targets::schedule::{Due, Wheel};
use appended::Appended;
use failure_log::FailureLog;
use handovers::Handovers;
use malformed::MalformedLines;
use resolver::Resolver;
use ringscrape_aggregation::Intake;
use ringscrape_cluster::now::{ClockWatch, SetBack};
use ringscrape_fetch::{Epoll, Now, Sockets, Uring};
use ringscrape_scrape::matcher::Tables;
use ringscrape_wal::log::ShardLog;
use series_limits::Limits;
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
    account: Account,
    malformed: Arc<MalformedLines>,
    appended: Arc<Appended>,
    limits: Limits,
    wheel: Wheel,
    log: Rc<RefCell<ShardLog>>,
    figures: ShardFigures,
    handovers: Handovers,
    intake: Intake,
    job_hashes: JobHashes,
    names: Resolver,
    failure_log: FailureLog,
    changes: Changes,
    error_bodies: ErrorBodies,
    shard: ShardIndex,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    /// Whether scraping is paused.
    is_paused: bool,
    /// How late the shard's loop may run before scraping pauses, because other nodes may have taken
    /// the targets. 0 turns the check off.
    standstill_ms: u64,
    due: Vec<Due>,
    starts: StartQueue,
    /// The targets whose fetch is past its timeout. See `after_poll`.
    overdue: VecDeque<usize>,
    /// The time spent so far in `BodyReader::check`, during which no body is read.
    checking_us: u64,
    /// Whether the next group of scrapes begins with its largest.
    is_descending: bool,
    now: Now,
    restored_until_ms: u64,
    clock_watch: ClockWatch,
    /// Where this shard reports steps back of the wall clock, if it was asked to.
    clock_reports: Option<mpsc::UnboundedSender<SetBack>>,
}

impl Scrapes {
    pub(crate) fn new(
        shard: ShardIndex,
        log: Rc<RefCell<ShardLog>>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        standstill_ms: u64,
        budget: Arc<Budget>,
        (malformed, appended): (Arc<MalformedLines>, Arc<Appended>),
    ) -> Self {
        let now = now();
        let tables = Tables::with_pool(log.borrow().pool().clone()).sharing_families();
        Self {
            targets: Targets::default(),
            tables,
            account: Account::new(shard, budget),
            malformed,
            appended,
            limits: Limits::default(),
            wheel: Wheel::new(now.monotonic_ns / 1_000_000),
            log,
            figures: ShardFigures::default(),
            handovers: Handovers::new(shard, reports.clone()),
            failure_log: FailureLog::default(),
            changes: Changes::default(),
            error_bodies: ErrorBodies::default(),
            intake: Intake::default(),
            job_hashes: JobHashes::default(),
            names: Resolver::new(),
            shard,
            reports,
            is_paused: false,
            standstill_ms,
            due: Vec::new(),
            starts: StartQueue::default(),
            overdue: VecDeque::new(),
            checking_us: 0,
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

    pub(crate) fn account(&mut self) -> &mut Account {
        &mut self.account
    }

    pub(crate) fn handovers(&mut self) -> &mut Handovers {
        &mut self.handovers
    }

    pub(crate) fn intake_mut(&mut self) -> &mut Intake {
        &mut self.intake
    }

    /// What questions may read.
    pub(crate) fn view(&self) -> ScrapesView<'_> {
        ScrapesView {
            targets: &self.targets,
            handovers: &self.handovers,
            limits: &self.limits,
            changes: &self.changes,
            error_bodies: &self.error_bodies,
            samples: self.figures.samples,
        }
    }

    /// The monotonic time at which the next timer expires or scrape is due, or `u64::MAX`.
    pub(crate) fn due_ms(&self) -> u64 {
        match self.starts.is_empty() {
            true => self.wheel.next_deadline().unwrap_or(u64::MAX),
            false => 0,
        }
    }

    pub(crate) fn costs(&mut self, placement_keys: &[u64]) -> CostReport {
        self.targets.costs(placement_keys)
    }

    pub(crate) fn handle_limits(&mut self, message: series_limits::LimitsMessage) {
        self.limits.handle(message, &self.targets, &self.handovers);
    }

    /// Takes the targets' last scrapes of previous runs, in which their first scrapes look for
    /// earlier series.
    pub(crate) fn take_restored(&mut self, log: &LogTasks, now_ms: u64) {
        for record in log.restored().values() {
            self.limits.claims.consider(record, &self.targets, now_ms);
        }
        self.handovers.add_restored(log.restored().drain());
        self.limits.has_read_log = !log.is_restoring();
        if now_ms >= self.restored_until_ms {
            self.handovers.forget_restored();
        }
    }

    pub(crate) fn measure_memory(&mut self, now_ms: u64) {
        let entries = self.targets.iter().map(|(_, entry)| entry);
        let scraped = entries.filter(|entry| !entry.lifecycle.is_removed());
        (self.account).measure(now_ms, scraped.map(|entry| entry.held_bytes));
    }

    pub(crate) fn sweep_series(&mut self) {
        self.tables.sweep();
        self.account.note_sweep();
    }

    /// Drops what has expired or is unused. Returns the bytes freed since the last call.
    pub(crate) fn sweep(&mut self, now_ms: u64) -> usize {
        self.targets.sweep();
        self.intake.sweep();
        self.job_hashes.sweep();
        self.names.cache.sweep(now_ms);
        self.expire_handovers(now_ms);
        self.limits.copies.expire(now_ms);
        self.limits.claims.expire(now_ms);
        self.sweep_notes(now_ms);
        if self.targets.shrink_if_sparse() {
            // Many targets were removed, so returning their memory is worth a few milliseconds.
            self.tables.trim();
            self.log.borrow_mut().trim();
            heap::trim_soon();
        }
        let log_bytes = self.log.borrow_mut().shrink();
        log_bytes + self.tables.take_bytes_freed() + self.tables.free_scratch()
    }

    pub(crate) fn condition(&self) -> Condition {
        let log = self.log.borrow();
        let stats = log.stats();
        let mut condition = Condition {
            write_failures: stats.failures_no_space
                + stats.failures_sync
                + stats.failures_io
                + stats.failures_slow,
            is_log_suspended: log.suspended() || log.is_stalled(),
            is_log_stalled: log.is_stalled(),
            is_short_of_cpu: self.starts.is_short_of_cpu(clock::monotonic_ms()),
            ..Condition::default()
        };
        for (_, entry) in self.targets.iter() {
            if entry.is_active()
                && entry.target.scrape_config.is_clustered
                && !entry.lifecycle.is_removed()
            {
                condition.targets_up += u64::from(entry.health == Health::Up);
                condition.targets_down += u64::from(entry.health == Health::Down);
            }
        }
        condition
    }

    /// The counters and gauges of the scrapes and the log.
    pub(crate) fn figures(&self, fetcher: &Fetcher) -> ShardFigures {
        let (tables, fetcher) = (self.tables.memory_use(), fetcher.memory_use());
        let log = self.log.borrow();
        let pooled_bytes = tables.scratch_bytes + fetcher.pooled_bytes + log.pool().bytes();
        ShardFigures {
            log: log.stats(),
            damaged: log.stats().damaged_places,
            caps: log.cap_uses(clock::now_ms()),
            cursor_saves_failed: log.cursors().failed_saves(),
            segment: log.end().segment,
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
                ("wal_tail", log.stats().tail_bytes),
                ("wal_pending", log.pending_bytes()),
                ("keyframes", log.keyframe_bytes() as u64),
            ]),
            ..self.figures.clone()
        }
    }
}

/// What [`Scrapes`] knows of its targets' last scrapes.
pub(crate) struct ScrapesView<'a> {
    pub(crate) targets: &'a Targets,
    pub(crate) handovers: &'a Handovers,
    pub(crate) limits: &'a Limits,
    pub(crate) changes: &'a Changes,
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
