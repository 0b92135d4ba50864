//! Sends all of a shard's logs to one endpoint, with a queue for each log.

use super::feeder::{Feeder, Source, Waiting};
use super::fence::{BEYOND, Fence, position_in};
use super::line::{Line, LogIndex};
use super::old_logs::OldShardLogs;
use super::{Site, notices, routing, totals};
use crate::log::ledger::{Ledger, Standing};
use ringscrape_config::Endpoint;
use ringscrape_model::routing::split_backlog;
use ringscrape_remote_write::internal::{
    Asker, Books, Cause, EndpointQueue, Form, Left, Outgoing, Progress, RoutingStats, left,
};
use ringscrape_remote_write::{LastAnswer, Now, QueueStats};
use ringscrape_wal::caps::Cap;
use ringscrape_wal::cursor::{CursorSet, acknowledged_in};
use ringscrape_wal::log::{Loss, ShardLog};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::{DiskRead, Segments};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Waker};

/// The pause before requests that did not fit into the channel are offered again.
const UNSENT_RETRY_MS: u64 = 10;
/// How often a queue that waits for other shards' sealed logs looks at their progress.
const SEALED_POLL_MS: u64 = 50;

/// The feeder of a sealed log.
pub(super) struct Sealed {
    pub(super) feeder: Feeder,
    /// The log's entry in the positions of fences and marks, see `position_in`.
    pub(super) entry: Option<usize>,
    /// Whether the endpoint's identities have changed since the feeder was told.
    is_outdated: bool,
}

/// One endpoint in one shard.
pub(super) struct Outlet {
    pub(super) endpoint: Arc<Endpoint>,
    /// The identities that the endpoint had before a change of its configuration. Records logged
    /// for them are sent too.
    pub(super) former: Vec<Box<str>>,
    pub(super) line: Line,
    pub(super) live: Feeder,
    /// The sealed logs that are being sent, by their index.
    pub(super) sealed: BTreeMap<usize, Sealed>,
    /// The sealed logs that are sent.
    sent: BTreeSet<usize>,
    /// The counters of their queues.
    finished: (QueueStats, RoutingStats),
    segments_missed: u64,
    pub(super) form: Option<Form>,
    /// The fences that were closed when the queue may have read past them.
    pub(super) late_fences: Vec<u64>,
    /// Before this position in the live log, records are sent even if they were logged for other
    /// endpoints (`start_at: oldest`).
    backfill_until: Option<Position>,
    pub(super) progress: Progress,
    pub(super) ledger: Ledger,
    polled: Vec<Outgoing>,
}

impl Outlet {
    pub(super) fn new(
        endpoint: Arc<Endpoint>,
        live: Feeder,
        line: Line,
        form: Option<Form>,
    ) -> Self {
        Self {
            line,
            late_fences: Vec::new(),
            endpoint,
            former: Vec::new(),
            live,
            sealed: BTreeMap::new(),
            sent: BTreeSet::new(),
            finished: Default::default(),
            segments_missed: 0,
            form,
            backfill_until: None,
            progress: Progress::default(),
            ledger: Ledger::default(),
            polled: Vec::new(),
        }
    }

    /// The feeders, from the oldest log to the live one.
    pub(super) fn feeders(&self) -> impl Iterator<Item = &Feeder> {
        (self.sealed.values().map(|one| &one.feeder)).chain([&self.live])
    }

    pub(super) fn feeders_mut(&mut self) -> impl Iterator<Item = &mut Feeder> {
        (self.sealed.values_mut().map(|one| &mut one.feeder)).chain([&mut self.live])
    }

    /// Whether the queues can go on with these settings, or new ones have to start at the cursors.
    pub(super) fn can_change_to(&self, to: &Endpoint) -> bool {
        let is_stuck = |one: &Feeder| one.queue.is_stuck_with_old_labels(&self.endpoint, to);
        EndpointQueue::can_change(&self.endpoint, to) && !self.feeders().any(is_stuck)
    }

    /// Tells the log exactly what has been sent, before a new queue may start at the cursor. That
    /// one would count the duplicates of what it does not know of as lost.
    pub(super) fn update_cursor(&mut self, site: &Site, log: &mut ShardLog, now: Now) {
        self.live.queue.update_cursor();
        let identity = &self.endpoint.identity;
        move_cursor(&mut self.live, identity, site, log.cursors_mut(), now);
    }

    /// Takes the endpoint's settings and previous identities.
    pub(super) fn configure(
        &mut self,
        (endpoint, former): (Arc<Endpoint>, Vec<Box<str>>),
        site: &Site,
        (log, old_logs): (&ShardLog, &OldShardLogs),
        now: Now,
    ) {
        let identity = &endpoint.identity;
        if *identity != self.endpoint.identity {
            self.live.reader = site.reader(identity, &site.dir);
            for (index, one) in &mut self.sealed {
                one.feeder.reader = site.reader(identity, &old_logs.dirs[*index].path);
            }
        }
        if *endpoint != *self.endpoint {
            (self.feeders_mut()).for_each(|one| one.queue.reconfigure(endpoint.clone(), now));
        }
        self.sealed
            .values_mut()
            .for_each(|one| one.is_outdated = true);
        // The other shards learn anew what is sent, under the present identity.
        self.sent.clear();
        self.backfill_until = log.cursors().backfill_until(identity);
        self.live
            .set_wanted(identity, former.clone(), self.backfill_until);
        self.line
            .throttle
            .configure(&site.commons.quotas, &endpoint);
        (self.endpoint, self.former) = (endpoint, former);
    }

    /// Handles responses, reads the logs, sends requests and advances the cursors. Returns the
    /// latest monotonic time for the next call.
    pub(super) fn poll(
        &mut self,
        site: &Site,
        (log, old_logs): (&mut ShardLog, &mut OldShardLogs),
        next_record_ms: u64,
        now: Now,
    ) -> u64 {
        self.poll_answers(&mut Context::from_waker(Waker::noop()), now);
        self.line.send(site.shard, None, &mut self.polled);
        let mut wake_at_ms = u64::MAX;
        if self.sent.len() < old_logs.dirs.len() || self.live.waiting != Waiting::Nobody {
            if self.is_fresh_first() && self.live.waiting == Waiting::SomeTenants {
                // New samples get their share of the requests before the sealed logs take the rest.
                wake_at_ms = self.feed(site, None, Source::Live(log), now);
            }
            wake_at_ms = wake_at_ms.min(self.poll_sealed(site, log, old_logs, now));
        }
        if self.backfill_until.is_some() {
            // Positions change when records are rewritten after a disk failure.
            let identity = &self.endpoint.identity;
            self.backfill_until = log.cursors().backfill_until(identity);
            self.live
                .set_wanted(identity, self.former.clone(), self.backfill_until);
        }
        self.live.queue.expect_none_before(next_record_ms);
        wake_at_ms = wake_at_ms.min(self.feed(site, None, Source::Live(log), now));
        let identity = &self.endpoint.identity;
        move_cursor(&mut self.live, identity, site, log.cursors_mut(), now);
        let is_passed = |until| log.place_of(self.live.queue.cursor().0) >= until;
        if self.backfill_until.is_some_and(is_passed) {
            self.backfill_until = None;
            log.cursors_mut().end_backfill(identity);
        }
        let damage = self.live.take_damage(&site.dir);
        if !damage.is_empty() {
            log.count_damage(&damage);
        }
        self.live.take_read_error(identity, now);
        self.keep_books(site, log, old_logs, now);
        if self.progress.is_due(now.monotonic_ms) {
            let left = self.left(log, old_logs);
            self.progress.read(now.monotonic_ms, left.samples);
            let is_stalled = self.live.queue.is_stalled();
            (log.cursors_mut()).set_stalled(&self.endpoint.identity, is_stalled);
            // An adopted log has no new samples.
            if self.live.waiting != Waiting::All && log.end() > site.run_start {
                let beside = self.line.throttle.spent_on_sealed() / site.shard_count as u64;
                self.live.queue.set_sent_beside(beside);
                let samples = left.samples - old_logs.left(&self.endpoint.identity).samples;
                self.live.queue.review(samples, log.end(), now);
            }
        }
        wake_at_ms
    }

    /// Counts the endpoint's new records, and balances its books now and then.
    fn keep_books(&mut self, site: &Site, log: &ShardLog, old_logs: &OldShardLogs, now: Now) {
        let is_its = |name: &str| {
            name == self.endpoint.identity || self.former.iter().any(|one| **one == *name)
        };
        (self.ledger).count(log, |route| route.endpoints.iter().any(|name| is_its(name)));
        let (queue, has_only_live) = (&self.live.queue, self.sent.len() == old_logs.dirs.len());
        // The first test saves a look at each tenant. A stop leaves the records at fences unread.
        let has_read_all = self.ledger.is_due(true, now.monotonic_ms)
            && self.live.at_end
            && !site.is_flushing
            && queue.has_read_all();
        if self.ledger.is_due(has_read_all, now.monotonic_ms) {
            let standing = Standing {
                books: Books::of(&self.stats(), &self.routing_stats(now)),
                low_water: has_only_live.then(|| queue.cursor().0),
                has_read_all,
                segments_missing: self.segments_missing(),
            };
            self.ledger.balance(log, standing, now.monotonic_ms);
        }
    }

    /// Sends the sealed logs, and lets the later logs follow them tenant by tenant.
    fn poll_sealed(
        &mut self,
        site: &Site,
        log: &mut ShardLog,
        old_logs: &mut OldShardLogs,
        now: Now,
    ) -> u64 {
        let endpoint = self.endpoint.clone();
        let identity = endpoint.identity.as_str();
        let mut wake_at_ms = u64::MAX;
        // A log is begun once those before it are read or wait, so that few at a time take memory.
        let mut may_read = true;
        for index in 0..old_logs.dirs.len() {
            if self.sent.contains(&index) {
                continue;
            }
            wake_at_ms = wake_at_ms.min(now.monotonic_ms + SEALED_POLL_MS);
            self.open(index, site, log, old_logs, now);
            if let Some(Sealed { feeder, .. }) = self.sealed.get_mut(&index) {
                if may_read && feeder.waiting != Waiting::Nobody {
                    let generation = old_logs.dirs[index].generation;
                    feeder.follow_older_logs(
                        old_logs.lacking_before(generation, identity).as_deref(),
                    );
                }
                wake_at_ms = wake_at_ms.min(self.feed_sealed(index, site, log, old_logs, now));
            }
            let (dir, sealed) = (&old_logs.dirs[index], self.sealed.get(&index));
            let rests = |one: &Feeder| one.has_reached_end || one.queue.waits_for_others();
            may_read &= dir.is_skipped || sealed.is_none_or(|one| rests(&one.feeder));
            let lacking = self.lacking_in(index, old_logs, |_| BEYOND, Asker::FOR_ALL);
            let is_sent = self.sent.contains(&index) && !dir.lacks_segments;
            old_logs.publish(index, identity, lacking, is_sent);
            if let Some(oldest_ms) = self.oldest_ms_in(index, old_logs) {
                old_logs.publish_oldest(index, identity, oldest_ms);
            }
        }
        if self.live.waiting != Waiting::Nobody {
            (self.live).follow_older_logs(old_logs.lacking_before(u64::MAX, identity).as_deref());
            if self.live.waiting != Waiting::Nobody {
                if let Some(oldest_ms) = old_logs
                    .oldest_ms(identity)
                    .filter(|_| self.is_fresh_first())
                {
                    self.live.allow_fresh(oldest_ms);
                }
                wake_at_ms = wake_at_ms.min(now.monotonic_ms + SEALED_POLL_MS);
            }
        }
        wake_at_ms
    }

    pub(super) fn is_fresh_first(&self) -> bool {
        self.endpoint.routing().fresh_first_window_ms.is_some()
    }

    /// For `fresh_first`, a time before which a sealed log has no unsent record, if one is known.
    fn oldest_ms_in(&self, index: usize, old_logs: &OldShardLogs) -> Option<i64> {
        let dir = self.is_fresh_first().then(|| &old_logs.dirs[index])?;
        if self.sent.contains(&index) || dir.is_skipped {
            return Some(i64::MAX);
        }
        let feeder = &self.sealed.get(&index)?.feeder;
        if feeder.waiting != Waiting::All {
            return feeder.queue.stats().timestamp_ms_oldest_pending;
        }
        let mut segments = dir.log.as_ref()?.segments().iter();
        let first = segments.find(|info| info.segment >= feeder.queue.cursor().0.segment);
        first.map(|info| info.created_ms)
    }

    /// Makes the feeder of a sealed log, if that is open and has unsent records.
    fn open(
        &mut self,
        index: usize,
        site: &Site,
        live: &ShardLog,
        old_logs: &mut OldShardLogs,
        now: Now,
    ) {
        let (dir, identity) = (&mut old_logs.dirs[index], &self.endpoint.identity);
        if self.sealed.contains_key(&index) {
            return;
        }
        let Some(log) = &mut dir.log else {
            self.sent.extend(dir.is_done.then_some(index));
            return;
        };
        let Some(cursor) = log.cursors().get(identity) else {
            return;
        };
        let has_records = |from| log.segments().readable_from(from) != DiskRead::Nothing;
        if !has_records(cursor.low_water) {
            self.sent.insert(index);
            return;
        }
        let entry = dir
            .shard
            .filter(|_| log.end().segment <= live.begin().segment);
        (self.ledger).add_recovered(log.cursors_mut().take_backlog(identity));
        // The run that wrote the log may have sent any of its records.
        let place = (&*dir.path, log.cursors_mut(), BEYOND);
        let Some(mut feeder) = site.feeder(&self.endpoint, self.form, place, now) else {
            return;
        };
        feeder.join(&site.commons.fronts, log.segments(), now);
        // No record will come for which a batch could wait.
        feeder.queue.expect_none_before(u64::MAX);
        if site.is_flushing {
            feeder.queue.flush();
        }
        for (id, fence) in &site.fences {
            let from = fence.position_in(entry);
            if log.segments().readable_from(from) != DiskRead::Nothing {
                feeder.queue.hold(*id, &fence.all_targets(), from);
                if let Some(tenants) = fence.lacking.as_ref().and_then(|all| self.tenants_in(all)) {
                    feeder.queue.let_go(*id, &tenants);
                }
            }
        }
        self.sealed.insert(
            index,
            Sealed {
                feeder,
                entry,
                is_outdated: true,
            },
        );
    }

    /// Polls the feeder of a sealed log, and drops it once the log is sent.
    fn feed_sealed(
        &mut self,
        index: usize,
        site: &Site,
        live: &mut ShardLog,
        old_logs: &mut OldShardLogs,
        now: Now,
    ) -> u64 {
        let (endpoint, nothing) = (self.endpoint.clone(), Segments::default());
        let identity = &endpoint.identity;
        if let Some(one) = self.sealed.get_mut(&index).filter(|one| one.is_outdated)
            && let Some((marked, until)) = old_logs.marks(index, identity)
        {
            // Positions hold only in their own log.
            let former = self
                .former
                .iter()
                .filter(|one| acknowledged_in(one).is_none());
            one.feeder
                .set_wanted(identity, former.cloned().chain(marked).collect(), until);
            one.is_outdated = false;
        }
        let dir = &mut old_logs.dirs[index];
        let segments = match &dir.log {
            Some(log) => log.segments(),
            // The directory is gone, but batches that were already read must be sent.
            None if dir.is_done => &nothing,
            None => return u64::MAX,
        };
        let wake_at_ms = self.feed(site, Some(index), Source::Sealed(segments), now);
        let Some(Sealed { feeder, .. }) = self.sealed.get_mut(&index) else {
            return wake_at_ms;
        };
        let is_passed = segments.readable_from(feeder.queue.cursor().0) == DiskRead::Nothing;
        live.count_damage(&feeder.take_damage(&dir.path));
        let skipped = feeder.skip_unreadable(identity, now);
        if let Some(log) = &mut dir.log {
            move_cursor(feeder, identity, site, log.cursors_mut(), now);
            skipped
                .into_iter()
                .for_each(|segment| log.set_aside(segment));
        }
        let stats = feeder.queue.stats();
        if is_passed && stats.samples_pending == 0 && !self.line.has_in_flight(Some(index)) {
            totals::add_counters(&mut self.finished.0, &stats);
            totals::add_routing_counters(&mut self.finished.1, &feeder.queue.routing_stats(now));
            self.segments_missed += feeder.reader.segments_missing();
            self.sealed.remove(&index);
            self.sent.insert(index);
        }
        wake_at_ms
    }

    /// Polls the queue of one log, and sends its requests.
    fn feed(&mut self, site: &Site, log: LogIndex, source: Source<'_>, now: Now) -> u64 {
        let Some(feeder) = feeder_of(&mut self.live, &mut self.sealed, log) else {
            return u64::MAX;
        };
        let free = match self.line.has_unsent() {
            false => feeder.queue.requests_free(self.line.allowance_for(log)),
            true => 0,
        };
        let free = self.line.throttle.allows(free, now.monotonic_ms);
        let polled = feeder.read((&self.endpoint, source), now, free, &mut self.polled);
        self.ledger.shaped += feeder.filter.take_hidden();
        let is_sealed = !matches!(source, Source::Live(log) if log.end() > site.run_start);
        let mut wake_at_ms = self
            .line
            .throttle
            .spend(&self.polled, is_sealed, now.monotonic_ms);
        self.line.send(site.shard, log, &mut self.polled);
        for notice in feeder.queue.take_notices() {
            let all = &site.commons.notices;
            notices::report(all, &self.endpoint, site.shard, &notice, now.monotonic_ms);
        }
        for event in feeder.queue.take_events() {
            routing::report(&self.endpoint, site.shard, &event);
        }
        if self.line.has_unsent() {
            wake_at_ms = wake_at_ms.min(now.monotonic_ms + UNSENT_RETRY_MS);
        } else if polled.more {
            wake_at_ms = now.monotonic_ms;
        }
        wake_at_ms.min(polled.wake_at_ms.unwrap_or(u64::MAX))
    }

    /// Handles all available responses and returns whether there were any.
    pub(super) fn poll_answers(&mut self, context: &mut Context<'_>, now: Now) -> bool {
        self.line
            .poll_answers(context, |log, id, result, elapsed_us| {
                if let Some(feeder) = feeder_of(&mut self.live, &mut self.sealed, log) {
                    feeder.queue.on_result(id, result, elapsed_us, now);
                }
            })
    }

    /// Tells the queue of `log` about samples that a size or age limit has deleted.
    pub(super) fn lose(&mut self, log: LogIndex, loss: &Loss, until: Position) {
        self.ledger.note_harm();
        self.ledger.note_booked(loss.samples);
        let cause = match loss.cap {
            Cap::EndpointAge => Cause::TooOld,
            _ => Cause::DiskUsage,
        };
        match feeder_of(&mut self.live, &mut self.sealed, log) {
            Some(feeder) => feeder.queue.lose_by(until, cause, loss.samples),
            None => (self.live.queue).lose_by(Position::default(), cause, loss.samples),
        }
    }

    /// Holds back a fence's targets in all logs that have a queue.
    pub(super) fn hold(&mut self, id: u64, fence: &Fence) {
        self.live
            .queue
            .hold(id, &fence.live_targets, fence.live_from);
        for Sealed { feeder, entry, .. } in self.sealed.values_mut() {
            let from = fence.position_in(*entry);
            if from != BEYOND {
                feeder.queue.hold(id, &fence.all_targets(), from);
            }
        }
    }

    /// The endpoint's tenants in a list of what is lacking, or `None` if it is there as a whole.
    pub(super) fn tenants_in<'a>(&self, lacking: &'a [String]) -> Option<Vec<&'a str>> {
        let is_its = |identity: &str| {
            split_backlog(identity).0 == split_backlog(&self.endpoint.identity).0
                || self.former.iter().any(|one| **one == *identity)
        };
        routing::lacking_tenants(is_its, lacking)
    }

    /// Like `Feeder::lacking`, for a sealed log. Nothing waits for one that was passed over as
    /// unreadable, since newer samples have overtaken it.
    fn lacking_in(
        &self,
        index: usize,
        old_logs: &OldShardLogs,
        end: impl Fn(Option<usize>) -> Position,
        asker: Asker<'_>,
    ) -> Option<Vec<&str>> {
        if self.sent.contains(&index) || old_logs.dirs[index].is_skipped {
            return Some(Vec::new());
        }
        let Sealed { feeder, entry, .. } = self.sealed.get(&index)?;
        feeder.lacking(end(*entry), asker)
    }

    /// The tenants with unsent records before `mark` in the sealed logs, or before `live_end` in
    /// the live one. `None` if the endpoint as a whole has some.
    pub(super) fn lacking(
        &self,
        (mark, live_end): (&[Position], Position),
        old_logs: &OldShardLogs,
        asker: Asker<'_>,
    ) -> Option<Vec<&str>> {
        let mut all = BTreeSet::from_iter(self.live.lacking(live_end, asker)?);
        for index in 0..old_logs.dirs.len() {
            let end = |entry| position_in(entry, mark);
            all.extend(self.lacking_in(index, old_logs, end, asker)?);
        }
        Some(Vec::from_iter(all))
    }

    /// The tenants that are stalled or are sending records from before `before_ms`, or `None` if
    /// the endpoint as a whole is.
    pub(super) fn behind(&self, before_ms: i64, old_logs: &OldShardLogs) -> Option<Vec<&str>> {
        let mut all = BTreeSet::new();
        for feeder in self.feeders() {
            all.extend(feeder.queue.behind(before_ms)?);
        }
        (!self.awaits_opening(old_logs)).then(|| Vec::from_iter(all))
    }

    pub(super) fn awaits_opening(&self, old_logs: &OldShardLogs) -> bool {
        let is_known = |index| self.sent.contains(&index) || self.sealed.contains_key(&index);
        (old_logs.dirs.iter().enumerate()).any(|(index, dir)| !dir.is_skipped && !is_known(index))
    }

    /// Whether all records of all logs are acknowledged. Those that cannot be read are not.
    pub(super) fn is_drained(&self, old_logs: &OldShardLogs) -> bool {
        self.live.is_drained()
            && self.sent.len() == old_logs.dirs.len()
            && !old_logs.dirs.iter().any(|dir| dir.lacks_segments)
    }

    /// The endpoint's backlog in all logs.
    pub(super) fn left(&self, log: &ShardLog, old_logs: &OldShardLogs) -> Left {
        let endpoint = &self.endpoint.identity;
        // The saved cursor is ahead of the queue's if a size or age limit has deleted unsent
        // records.
        let saved = log.cursors().get(endpoint).map(|cursor| cursor.low_water);
        let low_water = self.live.queue.cursor().0.max(saved.unwrap_or_default());
        let mut left = left(log.segments().iter(), low_water);
        if log.suspended() {
            left.samples += log.unwritten_samples_from(low_water);
        }
        left.and(old_logs.left(endpoint))
    }

    /// The counters and gauges of all queues.
    pub(super) fn stats(&self) -> QueueStats {
        let mut sum = self.live.queue.stats();
        totals::add_counters(&mut sum, &self.finished.0);
        for one in self.sealed.values() {
            let stats = one.feeder.queue.stats();
            totals::add_counters(&mut sum, &stats);
            totals::add_gauges(&mut sum, &stats);
        }
        sum
    }

    pub(super) fn routing_stats(&self, now: Now) -> RoutingStats {
        let mut sum = self.live.queue.routing_stats(now);
        totals::add_routing_counters(&mut sum, &self.finished.1);
        for one in self.sealed.values() {
            let stats = one.feeder.queue.routing_stats(now);
            totals::add_routing_counters(&mut sum, &stats);
            sum.late_tenants.extend(stats.late_tenants);
        }
        sum
    }

    /// The latest response and the latest error response.
    pub(super) fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        let all = || self.feeders().map(|one| one.queue.answers());
        let time = |answer: &&LastAnswer| answer.at_ms;
        let last = all().filter_map(|both| both.0).max_by_key(time);
        (last, all().filter_map(|both| both.1).max_by_key(time))
    }

    /// The number of segments that were skipped because their files are missing.
    pub(super) fn segments_missing(&self) -> u64 {
        let each = self.feeders().map(|one| one.reader.segments_missing());
        self.segments_missed + each.sum::<u64>()
    }
}

fn feeder_of<'a>(
    live: &'a mut Feeder,
    sealed: &'a mut BTreeMap<usize, Sealed>,
    log: LogIndex,
) -> Option<&'a mut Feeder> {
    match log {
        None => Some(live),
        Some(index) => sealed.get_mut(&index).map(|one| &mut one.feeder),
    }
}

fn move_cursor(
    feeder: &mut Feeder,
    endpoint: &str,
    site: &Site,
    cursors: &mut CursorSet,
    now: Now,
) {
    if site.keeps_refused && feeder.queue.routing_stats(now).has_come_too_late {
        return;
    }
    if let Some(parts) = feeder.queue.take_parts() {
        cursors.set_parts(endpoint, &parts);
    }
    let (low_water, highest_sent) = feeder.queue.cursor();
    cursors.advance(endpoint, low_water, highest_sent);
}
