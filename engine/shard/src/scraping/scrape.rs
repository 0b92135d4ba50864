//! Starts the scrapes that are due, reads their bodies and appends the results to the WAL.

use super::{Fetcher, Scrapes, error_text};
use crate::clock;
use crate::interface::HostPort;
use crate::interface::status::Health;
use crate::memory::budget::MemoryClaim;
use crate::targets::recent::BodyStart;
use crate::targets::schedule::SlotProgress;
use crate::targets::{Lifecycle, LookupState, RunningScrape, ScrapeStart, TargetEntry};
use ringscrape_exposition::Dialect;
use ringscrape_fetch::{BodySink, FetchError, FetchStats, Now, Phase};
use ringscrape_scrape::admission::AdmissionState;
use ringscrape_scrape::matcher::Tables;
use ringscrape_scrape::{
    AbortReason, BodyReader, Failure, Outcome, Report, ScrapeError, end_of_run, fail,
};
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::Layout;
use ringscrape_wal::scrape::Scrape;
use std::num::NonZeroU64;
use std::sync::Arc;
use tracing::warn;

/// A target has caught up once a scrape is late by at most `1 / ON_TIME_DIVISOR` of its interval.
const ON_TIME_DIVISOR: u64 = 20;

impl Scrapes {
    /// Handles the expired timers: starts scrapes, notes overdue ones and drops finished targets.
    pub(crate) fn advance(&mut self, fetcher: &mut Fetcher, now: Now) {
        self.now = now;
        self.poll_lookups(fetcher);
        self.start_queue.begin_turn(self.monotonic_ms());
        let mut due = std::mem::take(&mut self.due);
        self.wheel.advance(now.monotonic_ns / 1_000_000, &mut due);
        // Sort the due targets by their number of series, so that targets running the same program
        // are scraped one after another. Their lines are then in the CPU's cache, and their samples
        // compress better. The direction alternates, because a request spans the end of one group
        // and the start of the next.
        let direction = if self.is_descending { -1 } else { 1 };
        self.is_descending ^= due.len() > 1;
        due.sort_by_cached_key(|due| {
            let entry = self.targets.get(due.id as usize);
            let begins = |entry: &&TargetEntry| {
                entry.running.is_none() && matches!(entry.lifecycle, Lifecycle::Assigned)
            };
            entry
                .filter(begins)
                .map(|entry| direction * i64::from(entry.series))
        });
        for due in due.drain(..) {
            let index = due.id as usize;
            let Some(entry) = self.targets.get_mut(index) else {
                continue;
            };
            entry.timer = None;
            if entry.lifecycle.is_removed() {
                entry.running = None;
            }
            match entry.running.as_deref() {
                Some(running) if running.lookup.is_check_due => self.check_progress(fetcher, index),
                Some(&RunningScrape {
                    waits_for: Some(phase),
                    ..
                }) => self.finish(index, Err(FetchError::Timeout(phase))),
                Some(_) => self.overdue.push_back(index),
                None => match entry.lifecycle {
                    Lifecycle::Assigned => self.start_queue.push(index, false),
                    Lifecycle::Ending { .. } => self.start_queue.push(index, true),
                    Lifecycle::Leaving { .. } => self.drop_moved_target(index),
                    Lifecycle::Removed { stale_at_ms } => {
                        self.end_series(fetcher, index, stale_at_ms)
                    }
                },
            }
        }
        self.due = due;
        while let Some(index) = self.next_start() {
            self.begin(fetcher, index);
        }
        self.poll_clients(fetcher);
    }

    fn next_start(&mut self) -> Option<usize> {
        let now_ms = self.now.unix_ns / 1_000_000;
        self.start_queue.pop(self.monotonic_ms(), |index| {
            let entry = self.targets.get(index)?;
            // A target that was removed or assigned anew while it waited has a timer again.
            let is_due = entry.timer.is_none() && entry.running.is_none();
            is_due.then(|| entry.progress.late_ms(&entry.slots, now_ms))
        })
    }

    /// Schedules a target's next scrape, or ends its assignment if no scrape is left in it.
    pub(super) fn schedule(&mut self, index: usize) {
        let now_ms = self.now.unix_ns / 1_000_000;
        let entry = &mut self.targets[index];
        let now_ms = entry.missed_slot_end_ms(now_ms).unwrap_or(now_ms);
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
        let entry = &mut self.targets[index];
        if let Some(timer) = entry.timer.take() {
            self.wheel.cancel(timer);
        }
        entry.timer = Some(self.wheel.set(index as u32, deadline_ms));
    }

    /// Cancels the running scrapes at shutdown, without recording them as failed. Their slots are
    /// open again for a shard that replaces this one.
    pub(crate) fn cancel_running(&mut self, fetcher: &mut Fetcher) {
        for (index, entry) in self.targets.iter_mut() {
            if let Some(running) = &entry.running {
                let before_ms = running.timestamp_ms - entry.slots.interval_ms() as i64;
                entry.progress = SlotProgress::after(&entry.slots, before_ms);
                entry.running = None;
                fetcher.forget(index as u32);
            }
        }
    }

    /// Appends the staleness markers of all removed targets at shutdown, without the usual delay.
    pub(crate) fn end_removed(&mut self, fetcher: &mut Fetcher) {
        let now_ms = clock::now_ms();
        let removed = self.targets.iter().filter_map(|(index, entry)| {
            let Lifecycle::Removed {
                stale_at_ms: Some(at_ms),
            } = entry.lifecycle
            else {
                return None;
            };
            // Skip a target that is down and near its series limit. If all nodes stop, the next run
            // reads its admitted series from its last record, and markers would replace that record
            // while ending only the automatic series.
            let places = entry
                .admitted()
                .and_then(AdmissionState::series_to_preserve);
            if places.is_some() && entry.health == Health::Down {
                return None;
            }
            // Keep the marker's timestamp after the last scrape, but avoid the future: there it
            // would collide with a scrape if the target came back.
            let earliest_ms = entry.last_scrape_ms().map_or(i64::MIN, |ms| ms + 1);
            Some((index, at_ms.min(now_ms).max(earliest_ms)))
        });
        for (index, at_ms) in Vec::from_iter(removed) {
            if let Some(timer) = self.targets[index].timer.take() {
                self.wheel.cancel(timer);
            }
            self.end_series(fetcher, index, Some(at_ms));
        }
    }

    /// Appends the staleness markers of a removed target and drops it.
    fn end_series(&mut self, fetcher: &mut Fetcher, index: usize, stale_at_ms: Option<i64>) {
        fetcher.forget(index as u32);
        let entry = &mut self.targets[index];
        let mut inherited = None;
        if entry.last_scrape_ms().is_none() {
            inherited = self.handovers.inherited(entry.target.key.0).cloned();
            self.handovers.restore(entry.state());
        }
        if let Some(end_ms) = stale_at_ms {
            let has_markers = !entry.target.scrape_config.rules.options().no_stale_markers;
            if let Some(outcome) = end_of_run(&mut self.tables, entry.state(), end_ms) {
                self.record_series_end(index, &outcome);
                self.append_outcome(index, outcome, &[], end_ms);
            } else if let Some(last) = inherited.filter(|_| has_markers)
                && let Some(automatic) = last.layout.runs.last()
            {
                // No series were restored, because the target was down or all its series have their
                // own timestamps. End only the automatic series.
                let automatic = Scrape {
                    route: entry.route.clone(),
                    layout: Layout::new([automatic.clone()].into()),
                    sides: None,
                    ..Scrape::clone(&last)
                };
                self.append_markers(&automatic, end_ms);
            }
        }
        self.drop_target(index);
    }

    /// Starts a target's scrape that has come due.
    fn begin(&mut self, fetcher: &mut Fetcher, index: usize) {
        let now_ms = self.now.unix_ns / 1_000_000;
        let started_us = clock::monotonic_us();
        let stalled_ms = started_us.saturating_sub(self.now.monotonic_ns / 1_000) / 1_000;
        self.pause_if_stalled(stalled_ms);
        let entry = &mut self.targets[index];
        if self.is_paused {
            entry.was_paused = true;
            return;
        }
        let slot_ms = entry.missed_slot_end_ms(now_ms).unwrap_or(now_ms);
        let own = entry
            .progress
            .next_before(&entry.slots, slot_ms, entry.lifecycle.until_ms());
        let interval_ms = entry.slots.interval_ms();
        if let (Some(next), Lifecycle::Ending(end)) = (own, &entry.lifecycle)
            && end
                .until
                .is_too_late(next.at_ms, interval_ms as i64, now_ms)
        {
            return self.end_assignment(index);
        }
        if let Some(at_ms) = own.and_then(|_| self.series_limits.postponed_until_ms(entry, now_ms))
        {
            return self.set_timer(index, at_ms);
        }
        let Some(begun) = own.and_then(|_| entry.progress.begin(&entry.slots, slot_ms)) else {
            return self.schedule(index);
        };
        if begun.missed > 0
            && self
                .start_queue
                .record_missed(interval_ms, self.monotonic_ms())
        {
            warn!(
                shard = self.shard,
                "short of CPU: targets are scraped less often than configured; raise the CPU \
                 limit, or add shards or nodes"
            );
        }
        self.count_missed(index, begun.missed);
        self.stats.slot_lateness.record(begun.late_ms * 1_000);
        let entry = &mut self.targets[index];
        if let Some(crashed_ms) = entry.problems.owner_crashed_ms {
            entry.problems.owner_crashed_ms = None;
            let after_ms = now_ms.saturating_sub(crashed_ms).max(0).unsigned_abs();
            self.stats.takeover.record(after_ms * 1_000);
            entry.recent.has_preexisting_series |= entry.recent.layout.is_none();
        }
        if entry.last_scrape_ms().is_none() {
            let last = self.handovers.last_scrape(entry.target.key.0).cloned();
            let inherited = self.handovers.inherited(entry.target.key.0);
            let inherited_ms = inherited.map(|last| last.timestamp_ms);
            if self.handovers.restore(entry.state()) {
                self.stats.handovers_used += u64::from(!entry.is_catching_up);
                entry.recent.has_preexisting_series = last.is_none();
                entry.recent.layout = last.map(|last| last.layout.clone());
            }
            self.series_limits
                .copies
                .restore(entry.state(), inherited_ms);
        }
        let entry = &mut self.targets[index];
        entry.is_catching_up &= begun.late_ms > interval_ms / ON_TIME_DIVISOR;
        self.series_limits.claims.apply(entry);
        let start = ScrapeStart {
            timestamp_ms: begun.timestamp_ms,
            monotonic_us: NonZeroU64::new(started_us).unwrap_or(NonZeroU64::MIN),
        };
        if let Some(previous) = entry.last_start.replace(start) {
            let since_us = start.monotonic_us.get() - previous.monotonic_us.get();
            self.stats.intervals.record(interval_ms, since_us);
        }
        entry.running = Some(Box::new(RunningScrape {
            timestamp_ms: begun.timestamp_ms,
            started_us,
            body_check_us: self.body_check_us,
            reader: None,
            claim: MemoryClaim::new(entry.usual_bytes),
            waits_for: None,
            lookup: LookupState::default(),
            body_start: BodyStart::default(),
            replaced: Vec::new(),
        }));
        if let Some(reason) = entry.problems.forced_error.clone() {
            let cause = reason.cause;
            let message = reason.message.to_string();
            let error = FetchError::Body { cause, message };
            return self.finish(index, Err(error));
        }
        let target = &entry.target;
        let now_ns = self.now.monotonic_ns;
        if let Some(error) = self
            .memory_account
            .eviction_error(target, entry.held_bytes, now_ns)
        {
            return self.finish(index, Err(error));
        }
        let timeout_ms = entry.target.timeout_ms as i64;
        self.set_timer(index, now_ms + timeout_ms);
        self.connect(fetcher, index);
    }

    /// Reads the next part of a body, and returns the bytes consumed.
    ///
    /// # Errors
    /// The rest of the body must not be read.
    fn read(&mut self, index: usize, bytes: &[u8], last: bool) -> Result<usize, FetchError> {
        let Some(entry) = self.targets.get_mut(index) else {
            return Ok(bytes.len());
        };
        let Some(running) = entry.running.as_deref_mut() else {
            return Ok(bytes.len());
        };
        let (Some(reader), claim) = (&mut running.reader, &mut running.claim) else {
            return Ok(bytes.len());
        };
        let mut allows = |need| self.memory_account.allows(claim, index, need);
        // An invalid body is still read to its end. That keeps the connection usable, and tells a
        // parse error from a truncated response.
        let fed = reader.feed_within(bytes, last, &mut allows);
        running.body_start.record_window(bytes, &fed);
        let need = reader.memory_need();
        if !allows(need) || (last && !claim.commit()) {
            return Err(self.refusal(index));
        }
        if reader.is_check_due(need)
            && let Some(mut running) = entry.running.take()
        {
            let reader = running.reader.as_mut();
            let began_us = clock::monotonic_us();
            let excess = reader.and_then(|reader| reader.check(&mut self.tables, entry.state()));
            self.body_check_us += clock::monotonic_us().saturating_sub(began_us);
            let is_granted = excess != Some(AbortReason::Limit) || running.claim.commit();
            entry.running = Some(running);
            if !is_granted {
                return Err(self.refusal(index));
            }
            if let Some(excess) = excess {
                return Err(FetchError::Body {
                    cause: "series",
                    message: excess.to_string(),
                });
            }
        }
        Ok(fed.unwrap_or(bytes.len()))
    }

    fn refusal(&mut self, index: usize) -> FetchError {
        let entry = &self.targets[index];
        let bytes = entry
            .running
            .as_ref()
            .map_or(0, |scrape| scrape.claim.peak_bytes);
        self.memory_account
            .refusal_error(&entry.target, bytes, self.now.monotonic_ns)
    }

    /// Fails the running scrapes whose claims were refused in favour of smaller ones.
    pub(crate) fn fail_refused(&mut self, fetcher: &mut Fetcher) {
        for index in self.memory_account.take_refused().unwrap_or_default() {
            if self.targets.get(index).is_some() {
                let error = self.refusal(index);
                fetcher.forget(index as u32);
                self.finish(index, Err(error));
            }
        }
    }

    /// Fails the fetches whose timeout has passed, unless the poll has left responses unread. An
    /// unread response may have come in time, and its target must not be reported as down.
    pub(crate) fn after_poll(&mut self, fetcher: &mut Fetcher) {
        let is_behind = fetcher.is_behind();
        self.start_queue.record_poll(is_behind, self.monotonic_ms());
        if is_behind {
            return;
        }
        while let Some(index) = self.overdue.pop_front() {
            let entry = self.targets.get(index);
            // A later scrape of the target would have a timer.
            if entry.is_some_and(|entry| entry.running.is_some() && entry.timer.is_none()) {
                if let Some(left_ms) = self.timeout_extension_ms(fetcher, index) {
                    self.set_timer(index, self.now.unix_ns / 1_000_000 + left_ms as i64);
                    continue;
                }
                fetcher.timeout(index as u32, self);
                // Record the timeout even if the fetcher has no request for this scrape.
                self.finish(index, Err(FetchError::Timeout(Phase::Wait)));
            }
        }
    }

    /// How much longer an overdue fetch may take because it has waited for others, or the shard has
    /// relabelled lines meanwhile. Otherwise each scrape of a large body would time out.
    fn timeout_extension_ms(&self, fetcher: &Fetcher, index: usize) -> Option<u64> {
        let entry = &self.targets[index];
        let running = entry.running.as_ref()?;
        let checking_us = match running.reader {
            Some(_) => self.body_check_us - running.body_check_us,
            None => 0,
        };
        let own_us = checking_us + fetcher.waited_ns(index as u32) / 1_000;
        let end_ms = (running.started_us + own_us) / 1_000 + entry.target.timeout_ms;
        let left_ms = end_ms.saturating_sub(self.now.monotonic_ns / 1_000_000);
        (own_us > 0 && left_ms > 0).then_some(left_ms)
    }

    /// Appends the outcome of a scrape to the WAL and schedules the target's next one.
    pub(super) fn finish(&mut self, index: usize, result: Result<FetchStats, FetchError>) {
        let Some(entry) = self.targets.get_mut(index) else {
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
        if let (Err(FetchError::Unauthorized { .. }), Some(client)) =
            (&result, &entry.connection.client)
        {
            client.borrow().record_unauthorized();
        }
        // A scrape that ends while it waits for a lookup has tried no address.
        if let (Err(_), Some(name), None) = (&result, &running.lookup.host, &running.lookup.awaited)
        {
            let now_ms = self.now.monotonic_ns / 1_000_000;
            self.resolver.cache.get(name, now_ms).expire(now_ms);
        }
        let now_ms = clock::now_ms();
        let duration_us = match &result {
            // The fetcher reads the clock once per iteration of the loop, so it measures no
            // duration for a scrape that began and ended in the same one.
            Ok(stats) if stats.duration_ns >= 1_000 => stats.duration_ns / 1_000,
            _ => clock::monotonic_us().saturating_sub(running.started_us),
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
            self.stats.scrape_duration.record(duration_us);
            self.stats.wire_bytes += stats.wire_bytes;
            self.stats.body_bytes += stats.body_bytes;
            self.stats.connections_opened += u64::from(!stats.connection_reused);
        }
        let accounted = self.series_limits.before_scrape(entry);
        if let Some(lines) = running.reader.as_deref().and_then(BodyReader::malformed) {
            self.malformed.record(&entry.target, lines);
        }
        let (mut outcome, cause) = outcome(&mut self.tables, entry, running.reader, result, report);
        self.series_limits
            .after_scrape(entry, accounted, &outcome, self.now.monotonic_ns);
        if let Some(reason) = &running.lookup.dns_failure {
            let is_stored = entry.target.scrape_config.rules.is_stored();
            error_text::add_dns_failure(&mut entry.problems.last_error, reason, is_stored);
        }
        let activity = &mut **entry;
        let must_free_series = self.memory_account.record_scrape(
            &mut activity.held_bytes,
            &mut activity.usual_bytes,
            &outcome,
            cause,
            running.claim.peak_bytes,
            body_bytes,
        );
        if must_free_series {
            entry.state().forget_lines();
        }
        self.record_scrape(index, &outcome, body_bytes, running.body_start);
        let entry = &mut self.targets[index];
        entry.last_duration_s = duration_us as f64 / 1e6;
        let is_up = outcome.error.is_none();
        entry.health = if is_up {
            Health::Up
        } else {
            self.failure_log
                .add(&entry.target, &entry.problems.last_error, now_ms);
            Health::Down
        };
        if let Some(zeros) = entry.state().zero_samples(&mut outcome) {
            self.append_outcome(index, zeros, &[], now_ms);
        }
        *self.stats.scrapes.entry(cause).or_insert(0) += 1;
        match outcome.error {
            Some(ScrapeError::SampleLimit { .. }) => self.stats.exceeded_sample_limit += 1,
            Some(ScrapeError::Failed(Failure::BodySizeLimit { .. })) => {
                self.stats.exceeded_body_limit += 1
            }
            _ => {}
        }
        if is_up {
            self.targets.record_cost(index, outcome.layout.len);
        }
        self.append_outcome(index, outcome, &running.replaced, now_ms);
        if is_removed {
            return;
        }
        let entry = &mut self.targets[index];
        entry.free_idle_state();
        // A scrape overruns only if its target is slow, and not because the shard is late.
        let is_slow =
            duration_us / 1_000 >= entry.slots.interval_ms() && self.start_queue.is_empty();
        if entry.is_catching_up || !is_slow {
            return self.schedule(index);
        }
        let until_ms = entry.lifecycle.until_ms();
        let finished = entry.progress.finish_before(&entry.slots, now_ms, until_ms);
        self.stats.slots_missed_overrun += finished.overrun;
        match finished.next {
            Some(next) => self.set_timer(index, next.at_ms),
            None => self.end_assignment(index),
        }
    }

    fn append_outcome(
        &mut self,
        index: usize,
        mut outcome: Outcome,
        replaced: &[Arc<CompactTarget>],
        now_ms: i64,
    ) {
        let entry = &mut self.targets[index];
        if !outcome.stale.is_empty() && entry.target.scrape_config.rules.options().no_stale_markers
        {
            outcome.stale = Box::default();
            outcome.stats.stale_markers = 0;
            if outcome.values.is_empty() {
                return;
            }
        }
        let all_stats = &mut self.stats;
        let stats = &outcome.stats;
        all_stats.matched += u64::from(stats.matched);
        all_stats.parsed += u64::from(stats.parsed);
        all_stats.duplicates += u64::from(stats.duplicates);
        all_stats.out_of_order += u64::from(stats.out_of_order);
        all_stats.out_of_bounds += u64::from(stats.out_of_bounds);
        all_stats.relabel_dropped += u64::from(
            stats
                .samples_scraped
                .saturating_sub(stats.samples_post_relabel),
        );
        all_stats.exemplars_dropped += u64::from(stats.exemplars_dropped);
        all_stats.invalid_histograms += u64::from(stats.invalid_histograms);
        all_stats.stale_markers += u64::from(stats.stale_markers);
        entry.series = outcome.layout.len;
        all_stats.samples += u64::from(outcome.layout.len);
        self.appended.record(&outcome);
        all_stats.highest_timestamp_ms = all_stats.highest_timestamp_ms.max(outcome.timestamp_ms);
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
        let mut wal = self.wal.borrow_mut();
        let target = || self.job_hashes.scraped(&entry.target, replaced);
        let scrape = self.intake.decide(scrape, target, &mut wal, now_ms);
        let scrape = wal.pool().share(scrape);
        wal.append(scrape, now_ms);
    }
}

impl BodySink for Scrapes {
    fn head(&mut self, id: u32, dialect: Dialect) -> Result<(), FetchError> {
        if let Some(entry) = self.targets.get_mut(id as usize)
            && let Some(mut running) = entry.running.take()
        {
            self.series_limits.before_scrape(entry);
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
        self.record_error_body(id as usize, bytes);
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
        if let Some(name) = self.name_state(index).and_then(|state| state.host.clone()) {
            self.wait_for_lookup(index, name);
        }
    }
}

/// Builds the outcome of a scrape and its `result` label.
fn outcome(
    tables: &mut Tables,
    entry: &mut TargetEntry,
    reader: Option<Box<BodyReader>>,
    result: Result<FetchStats, FetchError>,
    report: Report,
) -> (Outcome, &'static str) {
    let is_stored = entry.target.scrape_config.rules.is_stored();
    let is_cut = reader.as_deref().is_some_and(BodyReader::is_past_limit);
    let outcome = match (result, reader) {
        (Err(_), Some(reader)) if is_cut => reader.finish(tables, entry.state(), &report),
        (Ok(_), Some(reader)) => reader.finish(tables, entry.state(), &report),
        (Ok(_), None) => {
            let failure = Failure::Other("BUG: the response ended before its headers".to_owned());
            fail(tables, entry.state(), failure, &report)
        }
        (Err(error), _) => {
            let failure = match &error {
                FetchError::BodySizeLimit => Failure::BodySizeLimit {
                    limit_bytes: entry.target.scrape_config.rules.body_size_limit_bytes,
                },
                other => Failure::Other(other.to_string()),
            };
            let stored = is_stored.then(|| entry.target.url_parts());
            entry.problems.last_error = error_text::fetch_error(&error, stored.as_deref());
            return (fail(tables, entry.state(), failure, &report), error.cause());
        }
    };
    let cause = match &outcome.error {
        None => "ok",
        Some(ScrapeError::Parse { .. } | ScrapeError::Protobuf { .. }) => "parse",
        Some(ScrapeError::Histogram(_)) => "histogram",
        Some(ScrapeError::BucketLimit { .. }) => "bucket_limit",
        Some(ScrapeError::Series(_)) => "series",
        Some(ScrapeError::LabelLimit(_)) => "label_limit",
        Some(ScrapeError::SampleLimit { .. }) => "sample_limit",
        Some(ScrapeError::Incomplete) => "closed",
        Some(ScrapeError::Failed(_)) => "failed",
    };
    if let Some(error) = &outcome.error {
        entry.problems.last_error = error_text::scrape_error(error, is_stored);
    } else if let Some(trouble) = entry.problems.existing() {
        trouble.last_error = String::new();
    }
    if is_cut {
        entry.problems.last_error += "; the rest of the body was not read";
    }
    (outcome, cause)
}
