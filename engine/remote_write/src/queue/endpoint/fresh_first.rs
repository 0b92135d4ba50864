//! Decides for each tenant of an endpoint with `fresh_first` whether new samples go ahead of its
//! backlog.
//!
//! Once a receiver has new samples, it takes older ones only within its out-of-order window. So the
//! queue first sends in order and measures how fast that goes. It splits a stream at the end of the
//! log only if the whole backlog will then still arrive in time. What waits at a fence has no speed
//! to measure, so only its age counts, and that of the samples that it waits for.

use super::EndpointQueue;
use super::tenant::Tenant;
use crate::queue::Now;
use crate::queue::routing_reports::{Event, Order};
use ringscrape_wal::scrape::Position;

/// A smaller lag is no backlog.
const LAG_MS_MIN: u64 = 10_000;
/// For how long the speed is measured.
const MEASURE_MS: u64 = 3_000;
/// The share of the window that the backlog may be expected to need.
const PLANNED_SHARE: f64 = 0.75;
/// New samples wait again once the backlog's age is this share of the window.
const LAST_SHARE: f64 = 0.9;
/// Each outage during a backlog adds a stream, up to this number.
const STREAMS_MAX: usize = 4;

/// The greatest age at which a sample of a backlog arrives if new samples go first. `None` if
/// these alone take all the time. The speeds are in samples per millisecond.
fn age_ms_needed(lag_ms: u64, logged: f64, sent: f64) -> Option<u64> {
    (sent > logged).then(|| lag_ms.max((lag_ms as f64 * logged / (sent - logged)) as u64))
}

fn age_ms(at_ms: Option<i64>, now: Now) -> u64 {
    at_ms.map_or(0, |at_ms| now.unix_ms.saturating_sub(at_ms).max(0) as u64)
}

impl EndpointQueue {
    pub(super) fn window_ms(&self) -> Option<u64> {
        self.routing.fresh_first_window_ms
    }

    fn share_of_window_ms(&self, share: f64) -> u64 {
        (self.window_ms().unwrap_or(0) as f64 * share) as u64
    }

    /// The age of the oldest sample that the tenant's new ones would overtake, here or in a log
    /// that its fences wait for.
    fn backlog_age_ms(&self, tenant: &Tenant, now: Now) -> u64 {
        let awaited = self.fences.gate(&tenant.id).closed();
        let awaited = awaited.filter_map(|fence| fence.awaited_ms);
        age_ms(awaited.chain(tenant.oldest_ms()).min(), now)
    }

    /// Tells how many samples of other logs have used this queue's share of `rate_limit` so far.
    /// Those logs get no new ones, so `review` counts that as spare speed.
    pub fn set_sent_beside(&mut self, samples: u64) {
        self.sent_beside = self.sent_beside.max(samples);
    }

    /// Decides whether new samples go first. Call it about once a second while the live log, which
    /// ends at `end` and has about `samples_left` unsent, is read.
    pub fn review(&mut self, samples_left: u64, end: Position, now: Now) {
        if self.window_ms().is_none() || self.is_flushing {
            return;
        }
        let stats = self.stats();
        let logged = samples_left as f64 / stats.lag_ms(now.unix_ms).max(1) as f64;
        let dropped: u64 = stats.samples_dropped.iter().sum();
        let done =
            stats.samples_sent + dropped + self.pipeline.batcher.spread_out() + self.sent_beside;
        // A tenant's head cannot leap, because it is that of the others too.
        let end = match self.has_tenants() {
            true if self.dealer.is_behind => return,
            true => self.dealer.head,
            false => end,
        };
        for index in 0..self.tenants.len() {
            self.review_tenant(index, (logged, done), end, now);
        }
    }

    /// `logged` is the speed of scraping, and `done` the number of finished samples, of all
    /// tenants.
    fn review_tenant(&mut self, index: usize, (logged, done): (f64, u64), end: Position, now: Now) {
        let lag_ms_min = LAG_MS_MIN.max(2 * self.options.endpoint.queue.batch_send_deadline_ms);
        let allowed_ms = self.share_of_window_ms(PLANNED_SHARE);
        // A new stream would also overtake the targets that are left behind.
        let streams = self.tenants[index].streams.iter();
        let pending_ms = age_ms(streams.filter_map(|one| one.oldest_pending_ms()).min(), now);
        let lag_ms = pending_ms.max(self.backlog_age_ms(&self.tenants[index], now));
        let tenant = &mut self.tenants[index];
        let (measured_from, newest) = (tenant.measured_from.take(), tenant.newest());
        if age_ms(newest.oldest_ms(), now) < lag_ms_min || tenant.streams.len() >= STREAMS_MAX {
            if !tenant.is_split() {
                tenant.order = Order::OldestFirst;
            }
            return;
        }
        let is_accepted = (newest.sending().answers().0).is_some_and(|one| one.status / 100 == 2);
        let is_only_held = age_ms(newest.oldest_unheld_ms(), now) < lag_ms_min;
        let needed_ms = match measured_from {
            _ if lag_ms > allowed_ms || is_only_held => Some(lag_ms),
            Some((since_ms, before)) if now.monotonic_ms >= since_ms + MEASURE_MS => {
                let sent = (done - before) as f64 / (now.monotonic_ms - since_ms) as f64;
                age_ms_needed(lag_ms, logged, sent)
            }
            _ => {
                let start = is_accepted.then_some((now.monotonic_ms, done));
                tenant.measured_from = measured_from.or(start);
                return;
            }
        };
        if needed_ms.is_some_and(|needed_ms| needed_ms <= allowed_ms) {
            if !self.is_split {
                self.events.push(Event::FreshFirst { lag_ms });
            }
            self.split(index, end, (end, end), now);
            self.set_order(index, Order::FreshFirst);
        } else if !tenant.is_split() {
            self.keep_order(index, lag_ms, needed_ms);
        }
    }

    /// Ends the tenant's newest stream at `end`, and adds one that goes on from `cursor`.
    pub(super) fn split(
        &mut self,
        index: usize,
        end: Position,
        cursor: (Position, Position),
        now: Now,
    ) {
        let mut fresh = self.new_stream(cursor, now);
        let streams = &mut self.tenants[index].streams;
        if let Some(last) = streams.last_mut() {
            last.range.end = end;
            fresh.batches.closed.learn_from(last.sending());
        }
        streams.push(fresh);
        self.is_split = true;
    }

    pub(super) fn set_order(&mut self, index: usize, order: Order) {
        let tenant = &mut self.tenants[index];
        tenant.order = order;
        for (number, stream) in tenant.streams.iter_mut().enumerate() {
            stream.is_paused = number > 0 && order != Order::FreshFirst;
        }
    }

    fn keep_order(&mut self, index: usize, lag_ms: u64, needed_ms: Option<u64>) {
        let is_told = |one: &Tenant| one.order == Order::WindowTooSmall;
        if !is_told(&self.tenants[index]) && !self.tenants.iter().any(is_told) {
            let needed_ms = needed_ms.map(|ms| (ms as f64 / PLANNED_SHARE) as u64);
            (self.events).push(Event::WindowTooSmall { lag_ms, needed_ms });
        }
        self.set_order(index, Order::WindowTooSmall);
    }

    /// Ends the streams that have been sent, and pauses new samples while a backlog is about to
    /// leave the window. Returns whether any order has changed.
    pub(super) fn guard_backlogs(&mut self, now: Now) -> bool {
        if !self.is_split {
            return false;
        }
        let (dealt, mut has_changed) = (self.dealer.head, false);
        for index in 0..self.tenants.len() {
            if !self.tenants[index].is_split() {
                continue;
            }
            self.collect_notices(index);
            let Tenant { streams, order, .. } = &mut self.tenants[index];
            let before = *order;
            for stream in &mut streams[1..] {
                stream.unfenced_until = stream.taken_until(dealt);
            }
            streams.retain(|one| one.cursor(dealt).0 < one.range.end);
            let tenant = &self.tenants[index];
            let lag_ms = self.backlog_age_ms(tenant, now);
            let share = match before {
                Order::FreshFirst => LAST_SHARE,
                _ => PLANNED_SHARE,
            };
            if !tenant.is_split() && before == Order::WindowTooSmall {
                // The samples that have waited are the backlog now, until `review` judges them.
                self.set_order(index, before);
                has_changed = true;
            } else if !tenant.is_split() {
                self.set_order(index, Order::OldestFirst);
            } else if tenant.streams[0].oldest_pending_ms().is_none() {
                self.set_order(index, before);
            } else if lag_ms > self.share_of_window_ms(share) {
                self.keep_order(index, lag_ms, Some(lag_ms));
            } else {
                self.set_order(index, Order::FreshFirst);
            }
            has_changed |= self.tenants[index].order != before;
        }
        self.is_split = self.tenants.iter().any(Tenant::is_split);
        if !self.is_split {
            self.events.push(Event::BacklogSent);
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_receiver_needs_a_window_longer_than_the_outage() {
        // A minute's backlog, at one sample a millisecond.
        let needed = |samples_per_ms| age_ms_needed(60_000, 1.0, samples_per_ms);
        assert_eq!(needed(10.0), Some(60_000));
        assert_eq!(needed(1.25), Some(240_000));
        assert_eq!(needed(1.0), None);
    }
}
