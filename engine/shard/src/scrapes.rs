//! Starts the scrapes that are due, reads their bodies and appends the results to the log.

use super::charges::Charges;
use super::error_text;
use super::handovers::Handovers;
use super::lookups::Lookups;
use super::series_limits::Limits;
use super::targets::{Lifecycle, NameState, RunningScrape, Start, TargetEntry, Targets};
use crate::Fetcher;
use crate::budget::Claim;
use crate::cardinality::changes::Changes;
use crate::clock;
use crate::failure_log::FailureLog;
use crate::figures::ShardFigures;
use crate::mailbox::{FromShard, HostPort, ShardIndex};
use crate::moves::Moves;
use crate::outcome::outcome;
use crate::recent::{BodyStart, ErrorBodies};
use crate::schedule::{Due, Wheel};
use crate::status::Health;
use ringscrape_exposition::Dialect;
use ringscrape_fetch::{BodySink, FetchError, FetchStats, Now};
use ringscrape_scrape::matcher::Tables;
use ringscrape_scrape::{BodyReader, Failure, Outcome, Report, ScrapeError, end_of_run};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Scrape;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::rc::Rc;
use tokio::sync::mpsc;

/// All state that a scrape uses, except the fetcher, which calls back into it.
pub(super) struct Scrapes {
    pub(super) targets: Targets,
    pub(super) tables: Tables,
    pub(super) charges: Charges,
    pub(super) limits: Limits,
    pub(super) wheel: Wheel,
    pub(super) log: Rc<RefCell<ShardLog>>,
    pub(super) figures: ShardFigures,
    pub(super) handovers: Handovers,
    pub(super) moves: Moves,
    pub(super) names: Lookups,
    pub(super) failure_log: FailureLog,
    pub(super) changes: Changes,
    pub(super) error_bodies: ErrorBodies,
    pub(super) shard: ShardIndex,
    pub(super) reports: mpsc::Sender<(ShardIndex, FromShard)>,
    /// Whether scraping is paused.
    pub(super) is_paused: bool,
    /// How late the shard's loop may run before scraping pauses, because other nodes may have taken
    /// the targets. 0 turns the check off.
    standstill_ms: u64,
    due: Vec<Due>,
    /// The targets whose fetch is past its timeout, and when that was noticed. See `timeouts`.
    pub(super) overdue: VecDeque<(usize, u64)>,
    /// Whether the next group of scrapes begins with its largest.
    is_descending: bool,
    pub(super) now: Now,
}

impl Scrapes {
    pub(super) fn new(
        shard: ShardIndex,
        log: Rc<RefCell<ShardLog>>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        standstill_ms: u64,
    ) -> Self {
        let now = now();
        let tables = Tables::with_pool(log.borrow().pool().clone()).sharing_families();
        Self {
            targets: Targets::default(),
            tables,
            charges: Charges::new(),
            limits: Limits::default(),
            wheel: Wheel::new(now.monotonic_ns / 1_000_000),
            log,
            figures: ShardFigures::default(),
            handovers: Handovers::new(shard, reports.clone()),
            failure_log: FailureLog::default(),
            changes: Changes::default(),
            error_bodies: ErrorBodies::default(),
            moves: Moves::default(),
            names: Lookups::new(),
            shard,
            reports,
            is_paused: false,
            standstill_ms,
            due: Vec::new(),
            overdue: VecDeque::new(),
            is_descending: false,
            now,
        }
    }

    /// Handles the expired timers: starts scrapes, notes overdue ones and drops finished targets.
    pub(super) fn advance(&mut self, fetcher: &mut Fetcher, now: Now) {
        self.now = now;
        self.poll_lookups(fetcher);
        let mut due = std::mem::take(&mut self.due);
        self.wheel.advance(now.monotonic_ns / 1_000_000, &mut due);
        // Targets of one program have about as many series. Next to each other they find their
        // lines in the CPU's cache, and compress better. Leaving targets go first.
        // The direction alternates, because a request spans the end of one group and the next.
        let direction = if self.is_descending { -1 } else { 1 };
        self.is_descending ^= due.len() > 1;
        due.sort_by_cached_key(|due| {
            let entry = self.targets.slab.get(due.id as usize);
            let begins = |entry: &&TargetEntry| {
                entry.running.is_none() && matches!(entry.lifecycle, Lifecycle::Assigned)
            };
            entry
                .filter(begins)
                .map(|entry| direction * i64::from(entry.series))
        });
        for due in due.drain(..) {
            let index = due.id as usize;
            let Some(entry) = self.targets.slab.get_mut(index) else {
                continue;
            };
            entry.timer = None;
            if entry.lifecycle.is_removed() {
                entry.running = None;
            }
            match entry.running.as_deref() {
                Some(running) if running.name.is_check_due => self.check_progress(fetcher, index),
                Some(&RunningScrape {
                    waits_for: Some(phase),
                    ..
                }) => self.finish(index, Err(FetchError::Timeout(phase))),
                Some(_) => (self.overdue).push_back((index, now.monotonic_ns / 1_000_000)),
                None => match entry.lifecycle {
                    Lifecycle::Assigned | Lifecycle::Ending { .. } => self.begin(fetcher, index),
                    Lifecycle::Leaving { .. } => self.leave(index),
                    Lifecycle::Removed { stale_at_ms } => {
                        self.end_series(fetcher, index, stale_at_ms)
                    }
                },
            }
        }
        self.due = due;
        self.poll_clients(fetcher);
    }

    /// Schedules a target's next scrape, or ends its assignment if no scrape is left in it.
    pub(super) fn schedule(&mut self, index: usize) {
        let now_ms = self.now.unix_ns / 1_000_000;
        let entry = &mut self.targets.slab[index];
        let Some(next) =
            entry
                .progress
                .next_before(&entry.slots, now_ms, entry.lifecycle.until_ms())
        else {
            return self.end_assignment(index);
        };
        self.set_timer(index, next.at_ms);
    }

    /// Sets the target's timer to the wall-clock time `at_ms`.
    pub(super) fn set_timer(&mut self, index: usize, at_ms: i64) {
        // The timer wheel uses the monotonic clock, so that a wall clock step cannot stop it.
        // Converting in nanoseconds and rounding up gives all targets that are due at the same time
        // the same wake-up, and none fires early.
        let ahead_ns = at_ms
            .saturating_mul(1_000_000)
            .saturating_sub(self.now.unix_ns)
            .max(0)
            .unsigned_abs();
        let deadline_ms = (self.now.monotonic_ns + ahead_ns).div_ceil(1_000_000);
        let entry = &mut self.targets.slab[index];
        if let Some(timer) = entry.timer.take() {
            self.wheel.cancel(timer);
        }
        entry.timer = Some(self.wheel.set(index as u32, deadline_ms));
    }

    /// Cancels the running scrapes at shutdown, without logging them as failed.
    pub(super) fn cancel_running(&mut self, fetcher: &mut Fetcher) {
        for (index, entry) in &mut self.targets.slab {
            if entry.running.is_some() {
                entry.running = None;
                fetcher.forget(index as u32);
            }
        }
    }

    /// Logs the staleness markers of all removed targets at shutdown, without the usual delay.
    pub(super) fn end_removed(&mut self, fetcher: &mut Fetcher) {
        let now_ms = clock::now_ms();
        let removed = self.targets.slab.iter().filter_map(|(index, entry)| {
            let Lifecycle::Removed {
                stale_at_ms: Some(at_ms),
            } = entry.lifecycle
            else {
                return None;
            };
            // Keep the marker's timestamp after the last scrape, but avoid the future: there it
            // would collide with a scrape if the target came back.
            let earliest_ms = entry.last_scrape_ms().map_or(i64::MIN, |ms| ms + 1);
            Some((index, at_ms.min(now_ms).max(earliest_ms)))
        });
        for (index, at_ms) in Vec::from_iter(removed) {
            if let Some(timer) = self.targets.slab[index].timer.take() {
                self.wheel.cancel(timer);
            }
            self.end_series(fetcher, index, Some(at_ms));
        }
    }

    /// Logs the staleness markers of a removed target and drops it.
    fn end_series(&mut self, fetcher: &mut Fetcher, index: usize, stale_at_ms: Option<i64>) {
        fetcher.forget(index as u32);
        let entry = &mut self.targets.slab[index];
        if entry.last_scrape_ms().is_none() {
            self.handovers.restore(entry.state());
        }
        if let Some(end_ms) = stale_at_ms
            && let Some(outcome) = end_of_run(&mut self.tables, entry.state(), end_ms)
        {
            self.note_end(index, &outcome);
            self.log_outcome(index, outcome, end_ms);
        }
        self.note_departure(index, stale_at_ms.is_none());
        let id = self.targets.slab[index].state().target().id;
        self.log.borrow_mut().forget_target(id);
        self.targets.remove(index);
    }

    /// Starts a target's scrape that has come due.
    fn begin(&mut self, fetcher: &mut Fetcher, index: usize) {
        let now_ms = self.now.unix_ns / 1_000_000;
        let started_us = clock::monotonic_us();
        let stalled_ms = started_us.saturating_sub(self.now.monotonic_ns / 1_000) / 1_000;
        if self.standstill_ms > 0 && stalled_ms > self.standstill_ms {
            self.pause_after_stall();
        }
        let entry = &mut self.targets.slab[index];
        if self.is_paused {
            entry.was_paused = true;
            return;
        }
        let own = entry
            .progress
            .next_before(&entry.slots, now_ms, entry.lifecycle.until_ms());
        if let Some(at_ms) = own.and_then(|_| self.limits.put_off(entry, now_ms)) {
            return self.set_timer(index, at_ms);
        }
        let Some(begun) = own.and_then(|_| entry.progress.begin(&entry.slots, now_ms)) else {
            return self.schedule(index);
        };
        self.count_missed(index, begun.missed);
        self.figures.slot_lateness.record(begun.late_ms * 1_000);
        let entry = &mut self.targets.slab[index];
        if let Some(crashed_ms) = entry.trouble.owner_crashed_ms {
            entry.trouble.owner_crashed_ms = None;
            let after_ms = now_ms.saturating_sub(crashed_ms).max(0).unsigned_abs();
            self.figures.takeover.record(after_ms * 1_000);
            entry.recent.was_there |= entry.recent.layout.is_none();
        }
        if entry.last_scrape_ms().is_none() {
            let last = self.handovers.last_scrape(entry.target.key.0).cloned();
            let mut handover = self.handovers.inherited(entry.target.key.0).cloned();
            if self.handovers.restore(entry.state()) {
                self.figures.handovers_used += 1;
                entry.recent.was_there = last.is_none();
                entry.recent.layout = last.map(|last| last.layout.clone());
            } else {
                handover = None;
            }
            self.note_arrival(index, handover.as_deref(), begun.timestamp_ms);
        }
        let entry = &mut self.targets.slab[index];
        let start = Start {
            timestamp_ms: begun.timestamp_ms,
            monotonic_us: NonZeroU64::new(started_us).unwrap_or(NonZeroU64::MIN),
        };
        if let Some(previous) = entry.last_start.replace(start) {
            let since_us = start.monotonic_us.get() - previous.monotonic_us.get();
            (self.figures.intervals).record(entry.slots.interval_ms(), since_us);
        }
        entry.running = Some(Box::new(RunningScrape {
            timestamp_ms: begun.timestamp_ms,
            started_us,
            reader: None,
            claim: Claim::new(entry.usual_bytes),
            waits_for: None,
            name: NameState::default(),
            body_start: BodyStart::default(),
        }));
        if let Some(reason) = entry.trouble.forced_error.clone() {
            let (cause, message) = (reason.cause, reason.message.to_string());
            let error = FetchError::Body { cause, message };
            return self.finish(index, Err(error));
        }
        if let Some(error) = self.charges.eviction(entry, self.now.monotonic_ns) {
            return self.finish(index, Err(error));
        }
        let timeout_ms = entry.target.timeout_ms as i64;
        self.set_timer(index, now_ms + timeout_ms);
        self.connect(fetcher, index);
    }

    /// Logs the outcome of a scrape and schedules the target's next one.
    pub(super) fn finish(&mut self, index: usize, result: Result<FetchStats, FetchError>) {
        let Some(entry) = self.targets.slab.get_mut(index) else {
            return;
        };
        let Some(running) = entry.running.take() else {
            return;
        };
        let is_removed = entry.lifecycle.is_removed();
        if is_removed && result.is_err() {
            // A target that has gone is expected to fail, and is not reported as down.
            return;
        }
        let now_ms = clock::now_ms();
        let duration_us = match &result {
            Ok(stats) => stats.duration_ns / 1_000,
            Err(_) => clock::monotonic_us().saturating_sub(running.started_us),
        };
        let body_bytes = match &result {
            Ok(stats) => stats.body_bytes,
            Err(FetchError::ContentType { body_bytes, .. }) => *body_bytes,
            Err(_) => 0,
        };
        let report = Report {
            timestamp_ms: running.timestamp_ms,
            now_ms,
            duration_s: duration_us as f64 / 1e6,
            timeout_s: entry.target.timeout_ms as f64 / 1e3,
            body_bytes,
        };
        if let Ok(stats) = &result {
            self.figures.scrape_duration.record(duration_us);
            self.figures.wire_bytes += stats.wire_bytes;
            self.figures.body_bytes += stats.body_bytes;
            self.figures.connections_opened += u64::from(!stats.connection_reused);
        }
        let paid = self.limits.before(entry);
        let (mut outcome, cause) = outcome(&mut self.tables, entry, running.reader, result, report);
        self.limits
            .after(entry, paid, &outcome, self.now.monotonic_ns);
        if let Some(reason) = &running.name.dns_failure {
            let is_stored = entry.target.scrape_config.rules.is_stored();
            error_text::add_dns_failure(&mut entry.trouble.last_error, reason, is_stored);
        }
        let sizes = (running.claim.peak_bytes, body_bytes);
        self.charges.note(entry, &outcome, cause, sizes);
        self.note_scrape(index, &outcome, body_bytes, running.body_start);
        let entry = &mut self.targets.slab[index];
        entry.last_duration_s = duration_us as f64 / 1e6;
        let is_up = outcome.error.is_none();
        entry.health = if is_up {
            Health::Up
        } else {
            self.failure_log
                .add(&entry.target, &entry.trouble.last_error, now_ms);
            Health::Down
        };
        if let Some(zeros) = entry.state().zero_samples(&mut outcome) {
            self.log_outcome(index, zeros, now_ms);
        }
        *self.figures.scrapes.entry(cause).or_insert(0) += 1;
        match outcome.error {
            Some(ScrapeError::SampleLimit { .. }) => self.figures.exceeded_sample_limit += 1,
            Some(ScrapeError::Failed(Failure::BodySizeLimit { .. })) => {
                self.figures.exceeded_body_limit += 1
            }
            _ => {}
        }
        if is_up {
            self.targets.record_cost(index, outcome.layout.len);
        }
        self.log_outcome(index, outcome, now_ms);
        if is_removed {
            return;
        }
        let entry = &mut self.targets.slab[index];
        entry.rest();
        let until_ms = entry.lifecycle.until_ms();
        let finished = entry.progress.finish_before(&entry.slots, now_ms, until_ms);
        self.figures.slots_missed_overrun += finished.overrun;
        match finished.next {
            Some(next) => self.set_timer(index, next.at_ms),
            None => self.end_assignment(index),
        }
    }

    fn log_outcome(&mut self, index: usize, mut outcome: Outcome, now_ms: i64) {
        let entry = &mut self.targets.slab[index];
        if !outcome.stale.is_empty() && entry.target.scrape_config.rules.options().no_stale_markers
        {
            (outcome.stale, outcome.stats.stale_markers) = (Box::default(), 0);
            if outcome.values.is_empty() {
                return;
            }
        }
        let figures = &mut self.figures;
        let stats = &outcome.stats;
        figures.matched += u64::from(stats.matched);
        figures.parsed += u64::from(stats.parsed);
        figures.duplicates += u64::from(stats.duplicates);
        figures.out_of_order += u64::from(stats.out_of_order);
        figures.out_of_bounds += u64::from(stats.out_of_bounds);
        figures.relabel_dropped += u64::from(
            stats
                .samples_scraped
                .saturating_sub(stats.samples_post_relabel),
        );
        figures.exemplars_dropped += u64::from(stats.exemplars_dropped);
        figures.invalid_histograms += u64::from(stats.invalid_histograms);
        figures.stale_markers += u64::from(stats.stale_markers);
        entry.series = outcome.layout.len;
        figures.samples += u64::from(outcome.layout.len);
        figures.highest_timestamp_ms = figures.highest_timestamp_ms.max(outcome.timestamp_ms);
        if let Some(admitted) = entry.state().admitted_mut() {
            admitted.add_to_failure(&mut outcome);
        }
        let scrape = Scrape {
            target: entry.state().target().clone(),
            route: entry.route.clone(),
            timestamp_ms: outcome.timestamp_ms,
            layout: outcome.layout,
            values: outcome.values,
            stale: outcome.stale,
            sides: outcome.sides,
        };
        let mut log = self.log.borrow_mut();
        let scrape = log.pool().share(scrape);
        log.append(scrape, now_ms);
    }
}

impl BodySink for Scrapes {
    fn head(&mut self, id: u32, dialect: Dialect) -> Result<(), FetchError> {
        if let Some(entry) = self.targets.slab.get_mut(id as usize)
            && let Some(mut running) = entry.running.take()
        {
            self.limits.before(entry);
            let reader = BodyReader::begin(&mut self.tables, entry.state(), dialect);
            running.reader = Some(Box::new(reader));
            entry.running = Some(running);
        }
        Ok(())
    }

    fn window(&mut self, id: u32, bytes: &[u8], last: bool) -> Result<usize, FetchError> {
        self.read(id as usize, bytes, last)
    }

    fn done(&mut self, id: u32, result: Result<FetchStats, FetchError>) {
        match result {
            Ok(_) => self.finish(id as usize, result),
            Err(error) => self.fetch_failed(id as usize, error),
        }
    }

    fn error_body(&mut self, id: u32, bytes: &[u8]) {
        self.note_error_body(id as usize, bytes);
    }

    fn need_address(&mut self, id: u32, host: &str, port: u16) {
        let name = HostPort {
            host: host.into(),
            port,
        };
        self.wait_for_lookup(id as usize, name);
    }

    fn need_current_addresses(&mut self, id: u32) {
        let index = id as usize;
        if let Some(name) = self.name_state(index).and_then(|state| state.own.clone()) {
            self.wait_for_lookup(index, name);
        }
    }
}

/// Reads the monotonic clock and the wall clock.
pub(super) fn now() -> Now {
    Now {
        monotonic_ns: clock::monotonic_us() * 1_000,
        unix_ns: clock::now_us() as i64 * 1_000,
    }
}
