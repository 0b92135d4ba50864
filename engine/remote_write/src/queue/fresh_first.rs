//! The queue of an endpoint with `fresh_first`: after an outage, sends new samples at once and the
//! backlog beside them, oldest first.
//!
//! Once a receiver has new samples, it takes older ones only within its out-of-order window. So the
//! queue first sends in order and measures how fast that goes. It *splits* into two `ShardQueue`s
//! only if the whole backlog will then still arrive in time.

use super::causes::Cause;
use super::routing_reports::{Event, Order, RoutingStats};
use super::stats::{LastAnswer, QueueStats};
use super::{Notice, Now, Polled, QueueOptions, RefusedSeries, Request, RequestId, ShardQueue};
use crate::compress::request::Form;
use crate::queue::retry::SendResult;
use crate::read::source::{LogSource, Next};
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of the cursor's parts.
const BACKLOG_END: &str = "backlog end";
const FRESH: &str = "fresh";
/// A smaller lag is no backlog.
const LAG_MS_MIN: u64 = 10_000;
/// For how long the speed is measured.
const MEASURE_MS: u64 = 3_000;
/// The share of the window that the backlog may be expected to need.
const PLANNED_SHARE: f64 = 0.75;
/// New samples wait again once the backlog's age is this share of the window.
const LAST_SHARE: f64 = 0.9;

#[derive(Debug)]
struct Backlog {
    queue: ShardQueue,
    end: Position,
}

/// One endpoint's queues in one shard.
#[derive(Debug)]
pub(super) struct FreshFirst {
    options: QueueOptions,
    /// Sends everything after the backlog, and has the counters of both queues.
    fresh: ShardQueue,
    backlog: Option<Box<Backlog>>,
    order: Order,
    /// The time and the number of finished samples at which the measurement began.
    measured_from: Option<(u64, u64)>,
    /// The unfinished handovers, for the queues that `resume` makes.
    holds: BTreeMap<u64, (Box<[u64]>, Position)>,
    former: Vec<Box<str>>,
    trusts_cursor: bool,
    has_saved_parts: bool,
    pub(super) events: Vec<Event>,
}

/// The log before `end`, through a reader of its own.
struct Before<'a, S> {
    source: &'a mut S,
    end: Position,
}

impl<S: LogSource> LogSource for Before<'_, S> {
    fn next(&mut self, from: Position) -> Next {
        if from >= self.end {
            return Next::End;
        } else if self.source.place_of(from) >= self.end {
            return Next::Skip { next: self.end };
        }
        match self.source.next_by(0, from) {
            Next::Record(entry) if entry.position < self.end => Next::Record(entry),
            Next::Skip { next } if next < self.end => Next::Skip { next },
            Next::Pending => Next::Pending,
            _ => Next::Skip { next: self.end },
        }
    }

    fn outline(&mut self, _: Option<usize>, from: Position) -> Option<Outline> {
        let is_before = from < self.end && self.source.place_of(from) < self.end;
        let outline = is_before.then(|| self.source.outline(Some(0), from))??;
        (outline.position < self.end).then_some(outline)
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        self.source.read_outlined(outline, is_grouped)
    }

    fn close_outlined(&mut self) {
        self.source.close_outlined();
    }

    fn place_of(&self, position: Position) -> Position {
        self.source.place_of(position)
    }
}

/// Whether, by the `parts` of an endpoint's cursor, the record at `position` has been sent ahead of
/// a backlog.
pub(super) fn was_sent_ahead(parts: &[Part], position: Position) -> bool {
    saved(parts).is_some_and(|(end, (low, highest))| (end..low.max(highest)).contains(&position))
}

/// The end of the backlog, and the cursor of what follows it.
fn saved(parts: &[Part]) -> Option<(Position, (Position, Position))> {
    let find = |name: &str| parts.iter().find(|part| *part.name == *name);
    let (end, fresh) = (find(BACKLOG_END)?, find(FRESH)?);
    Some((end.low_water, (fresh.low_water, fresh.highest_sent)))
}

/// The greatest age at which a sample of a backlog arrives if new samples go first. `None` if
/// these alone take all the time.
fn age_ms_needed(lag_ms: u64, samples_left: u64, samples_per_ms: f64) -> Option<u64> {
    let spare_per_ms = samples_per_ms - samples_left as f64 / lag_ms as f64;
    (spare_per_ms > 0.0).then(|| lag_ms.max((samples_left as f64 / spare_per_ms) as u64))
}

impl FreshFirst {
    /// Call `resume` next.
    pub(super) fn new(options: QueueOptions, now: Now) -> Self {
        Self {
            fresh: ShardQueue::new(options.clone(), now),
            options,
            backlog: None,
            order: Order::OldestFirst,
            measured_from: None,
            holds: BTreeMap::new(),
            former: Vec::new(),
            trusts_cursor: false,
            has_saved_parts: true,
            events: Vec::new(),
        }
    }

    /// Continues in a log at its saved positions. No samples may be pending.
    pub(super) fn resume(
        &mut self,
        cursor: (Position, Position),
        parts: &[Part],
        run_start: Position,
        now: Now,
    ) {
        (self.backlog, self.order, self.has_saved_parts) = (None, Order::OldestFirst, true);
        self.replace_fresh(cursor, run_start, now);
        if let Some((end, (low_water, highest_sent))) = saved(parts) {
            let fresh = (low_water.max(cursor.0), highest_sent.max(cursor.1));
            let queue = self.replace_fresh(fresh, run_start, now);
            self.backlog = Some(Box::new(Backlog { queue, end }));
            // Nothing new is sent until the backlog's age is known.
            self.order = Order::Unknown;
        }
    }

    /// Starts a new queue for the samples from `cursor` on, and returns the previous one.
    fn replace_fresh(
        &mut self,
        (low_water, highest_sent): (Position, Position),
        run_start: Position,
        now: Now,
    ) -> ShardQueue {
        let options = QueueOptions {
            low_water,
            highest_sent,
            run_start,
            ..self.options.clone()
        };
        let mut old = std::mem::replace(&mut self.fresh, ShardQueue::new(options, now));
        let new = &mut self.fresh;
        new.sender.succeed(&mut old.sender);
        new.set_former(&self.former);
        if old.batcher.is_flushing() {
            new.flush();
        }
        if self.trusts_cursor {
            new.trust_cursor();
        }
        for (handover, (targets, from)) in &self.holds {
            new.hold(*handover, targets, *from);
        }
        old
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.fresh.is_stalled()
            || self
                .backlog
                .as_ref()
                .is_some_and(|it| it.queue.is_stalled())
    }

    pub(super) fn is_behind(&self, before_ms: i64) -> bool {
        self.fresh.is_behind(before_ms)
    }

    pub(super) fn routing_stats(&self) -> RoutingStats {
        RoutingStats {
            order: Some(self.order()),
            ..self.fresh.routing_stats()
        }
    }

    /// Runs `work` on the backlog's queue, if there is one, with the counters.
    fn on_backlog<T>(&mut self, work: impl FnOnce(&mut ShardQueue) -> T) -> Option<T> {
        let queue = &mut self.backlog.as_mut()?.queue;
        queue.sender.swap_counters(&mut self.fresh.sender);
        let result = work(queue);
        queue.sender.swap_counters(&mut self.fresh.sender);
        Some(result)
    }

    fn on_both(&mut self, work: impl Fn(&mut ShardQueue)) {
        self.on_backlog(&work);
        work(&mut self.fresh);
    }

    fn both(&self) -> impl Iterator<Item = &ShardQueue> {
        let backlog = self.backlog.iter().map(|backlog| &backlog.queue);
        backlog.chain([&self.fresh])
    }

    fn window_ms(&self) -> f64 {
        let routing = self.options.endpoint.routing();
        routing.fresh_first_window_ms.unwrap_or(0) as f64
    }

    /// Splits the queue at the log's `end` if its backlog, of about `samples_left`, allows that.
    /// Call it about once a second.
    pub(super) fn review(&mut self, samples_left: u64, end: Position, now: Now) {
        if self.backlog.is_some() || self.fresh.is_holding() || self.fresh.batcher.is_flushing() {
            self.measured_from = None;
            return;
        }
        let stats = self.fresh.stats();
        let lag_ms = stats.lag_ms(now.unix_ms);
        if lag_ms < LAG_MS_MIN.max(2 * self.options.endpoint.queue.batch_send_deadline_ms) {
            (self.measured_from, self.order) = (None, Order::OldestFirst);
            return;
        }
        let allowed_ms = (self.window_ms() * PLANNED_SHARE) as u64;
        let is_accepted = |answer: &LastAnswer| answer.status / 100 == 2;
        if lag_ms > allowed_ms {
            self.measured_from = None;
            return self.keep_order(lag_ms, Some(lag_ms));
        } else if self.measured_from.is_none() && !self.fresh.answers().0.is_some_and(is_accepted) {
            return;
        }
        let dropped: u64 = stats.samples_dropped.iter().sum();
        let done = stats.samples_sent + dropped + self.fresh.batcher.spread_out();
        let (since_ms, before) = *self.measured_from.get_or_insert((now.monotonic_ms, done));
        if now.monotonic_ms < since_ms + MEASURE_MS {
            return;
        }
        self.measured_from = None;
        let samples_per_ms = (done - before) as f64 / (now.monotonic_ms - since_ms) as f64;
        match age_ms_needed(lag_ms, samples_left, samples_per_ms) {
            Some(needed_ms) if needed_ms <= allowed_ms => {
                let queue = self.replace_fresh((end, end), end, now);
                self.backlog = Some(Box::new(Backlog { queue, end }));
                self.order = Order::FreshFirst;
                self.events.push(Event::FreshFirst { lag_ms });
            }
            needed_ms => self.keep_order(lag_ms, needed_ms),
        }
    }

    fn keep_order(&mut self, lag_ms: u64, needed_ms: Option<u64>) {
        if std::mem::replace(&mut self.order, Order::WindowTooSmall) != Order::WindowTooSmall {
            let needed_ms = needed_ms.map(|ms| (ms as f64 / PLANNED_SHARE) as u64);
            (self.events).push(Event::WindowTooSmall { lag_ms, needed_ms });
        }
    }

    pub(super) fn poll<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        let Some(backlog) = &mut self.backlog else {
            return self.fresh.poll(source, now, free, out);
        };
        backlog.end = source.place_of(backlog.end);
        let (end, before) = (backlog.end, out.len());
        let for_fresh = free * u32::from(self.order == Order::FreshFirst);
        let fresh = self.fresh.poll(source, now, for_fresh, out);
        let free = free.saturating_sub((out.len() - before) as u32);
        let polled = self.on_backlog(|queue| {
            queue.expect_none_before(u64::MAX);
            let polled = queue.poll(&mut Before { source, end }, now, free, out);
            let is_sent = polled.at_end && queue.cursor().0 >= end;
            (polled, is_sent, queue.stats().timestamp_ms_oldest_pending)
        });
        let (polled, is_sent, oldest_ms) = polled.unwrap_or_default();
        let order = self.order;
        if is_sent {
            (self.backlog, self.order) = (None, Order::OldestFirst);
            source.close_others();
            self.events.push(Event::BacklogSent);
        } else if let Some(oldest_ms) = oldest_ms {
            let lag_ms = (now.unix_ms - oldest_ms).max(0) as u64;
            let share = match order {
                Order::FreshFirst => LAST_SHARE,
                _ => PLANNED_SHARE,
            };
            match lag_ms as f64 > self.window_ms() * share {
                true => self.keep_order(lag_ms, Some(lag_ms)),
                false => self.order = Order::FreshFirst,
            }
        } else if polled.at_end {
            // The backlog is empty, but a handover that began within it is not finished.
            self.order = Order::FreshFirst;
        }
        Polled {
            more: fresh.more || polled.more || self.order != order,
            at_end: fresh.at_end && polled.at_end,
            wake_at_ms: fresh.wake_at_ms.into_iter().chain(polled.wake_at_ms).min(),
        }
    }

    pub(super) fn order(&self) -> Order {
        self.order
    }

    pub(super) fn cursor(&self) -> (Position, Position) {
        self.both().next().unwrap_or(&self.fresh).cursor()
    }

    pub(super) fn take_parts(&mut self) -> Option<Vec<Part>> {
        let had_parts = std::mem::replace(&mut self.has_saved_parts, self.backlog.is_some());
        let Some(backlog) = &self.backlog else {
            return had_parts.then(Vec::new);
        };
        let part = |name: &str, (low_water, highest_sent)| Part {
            name: name.into(),
            low_water,
            highest_sent,
        };
        let end = part(BACKLOG_END, (backlog.end, backlog.end));
        Some(vec![end, part(FRESH, self.fresh.cursor())])
    }

    pub(super) fn on_result(&mut self, id: RequestId, result: &SendResult, us: u64, now: Now) {
        self.on_both(|queue| queue.on_result(id, result, us, now));
    }

    pub(super) fn know_form(&mut self, form: Form) {
        self.on_both(|queue| queue.know_form(form));
    }

    pub(super) fn trust_cursor(&mut self) {
        self.trusts_cursor = true;
        self.on_both(ShardQueue::trust_cursor);
    }

    pub(super) fn set_live(&mut self, is_live: bool) {
        self.on_both(|queue| queue.set_live(is_live));
    }

    pub(super) fn set_former(&mut self, former: &[Box<str>]) {
        self.former = former.to_vec();
        self.on_both(|queue| queue.set_former(former));
    }

    pub(super) fn flush(&mut self) {
        self.on_both(ShardQueue::flush);
    }

    pub(super) fn hurry(&mut self, now: Now) {
        self.fresh.hurry(now);
    }

    pub(super) fn expect_none_before(&mut self, next_record_ms: u64) {
        self.fresh.expect_none_before(next_record_ms);
    }

    pub(super) fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        self.on_both(|queue| queue.reconfigure(endpoint.clone(), now));
        (self.options.endpoint, self.measured_from) = (endpoint, None);
    }

    pub(super) fn lose_by(&mut self, until: Position, cause: Cause, samples: u64) {
        self.on_backlog(|queue| queue.lose_by(until, cause, 0));
        self.fresh.lose_by(until, cause, samples);
    }

    pub(super) fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        // No sample would be fresh, and the receiver's window takes the other nodes' backlogs.
        if targets == [super::EVERY_TARGET] {
            return;
        }
        self.holds.insert(handover, (targets.into(), from));
        self.fresh.hold(handover, targets, from);
        if let Some(backlog) = self.backlog.as_mut().filter(|backlog| from < backlog.end) {
            backlog.queue.hold(handover, targets, from);
        }
    }

    pub(super) fn let_go(&mut self, handover: u64) {
        self.holds.remove(&handover);
        self.on_both(|queue| queue.let_go(handover));
    }

    pub(super) fn has_sent(
        &self,
        end: Position,
        at_end: bool,
        is_here: &dyn Fn(u64) -> bool,
    ) -> bool {
        self.both().all(|one| one.has_sent(end, at_end, is_here))
    }

    pub(super) fn is_drained(&self) -> bool {
        self.both().all(ShardQueue::is_drained)
    }

    pub(super) fn is_searching(&self) -> bool {
        self.backlog.is_some() || self.fresh.is_searching()
    }

    pub(super) fn stats(&self) -> QueueStats {
        let mut stats = self.fresh.stats();
        if let Some(backlog) = &self.backlog {
            let more = backlog.queue.stats();
            stats.samples_pending += more.samples_pending;
            stats.requests_in_flight += more.requests_in_flight;
            stats.batches_pending += more.batches_pending;
            let oldest = &mut stats.timestamp_ms_oldest_pending;
            *oldest = more.timestamp_ms_oldest_pending.or(*oldest);
        }
        stats
    }

    pub(super) fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        let last = self.both().filter_map(|queue| queue.answers().0);
        let errors = self.both().filter_map(|queue| queue.answers().1);
        let time = |answer: &&LastAnswer| answer.at_ms;
        (last.max_by_key(time), errors.max_by_key(time))
    }

    pub(super) fn refused_series(&self) -> Vec<RefusedSeries> {
        self.fresh.refused_series()
    }

    pub(super) fn refused_series_of(&self, target: u64, count_max: usize) -> Vec<RefusedSeries> {
        self.fresh.refused_series_of(target, count_max)
    }

    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        let mut notices = self.fresh.take_notices();
        if let Some(backlog) = &mut self.backlog {
            notices.append(&mut backlog.queue.take_notices());
        }
        notices
    }

    pub(super) fn sweep_derived(&mut self) {
        self.on_both(ShardQueue::sweep_derived);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.both().map(ShardQueue::memory_bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_receiver_needs_a_window_longer_than_the_outage() {
        // A minute's backlog, at one sample a millisecond.
        let needed = |samples_per_ms| age_ms_needed(60_000, 60_000, samples_per_ms);
        assert_eq!(needed(10.0), Some(60_000));
        assert_eq!(needed(1.25), Some(240_000));
        assert_eq!(needed(1.0), None);
    }
}
