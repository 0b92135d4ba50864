//! Decides for each tenant of an endpoint with `fresh_first` whether new samples go ahead of its
//! backlog.
//!
//! Once a receiver has new samples, it accepts older ones only within its out-of-order window. So
//! the queue first sends in order and measures the throughput. It splits a stream at the end of the
//! WAL only if the whole backlog will then still arrive in time. For records that wait at a fence
//! there is no throughput to measure, so only their age counts, and the age of the samples that the
//! fence waits for.

use super::EndpointQueue;
use super::tenant::Tenant;
use crate::queue::Now;
use crate::queue::routing_reports::{Event, SendOrder};
use ringscrape_wal::scrape::Position;

/// A lag below this does not count as a backlog.
const LAG_MS_MIN: u64 = 10_000;
/// For how long the speed is measured.
const MEASURE_MS: u64 = 3_000;
/// The share of the window that the backlog may be expected to need.
const WINDOW_SHARE_PLANNED: f64 = 0.75;
/// New samples wait again once the backlog's age exceeds this share of the out-of-order window.
const WINDOW_SHARE_MAX: f64 = 0.9;
/// Each outage during a backlog adds a stream, up to this number.
const STREAMS_MAX: usize = 4;

/// The greatest age at which a backlog sample arrives if new samples go first. `None` if the new
/// samples alone use up the throughput. Both rates are in samples per millisecond.
fn age_ms_needed(lag_ms: u64, logged: f64, sent: f64) -> Option<u64> {
    (sent > logged).then(|| lag_ms.max((lag_ms as f64 * logged / (sent - logged)) as u64))
}

fn age_ms(at_ms: Option<i64>, now: Now) -> u64 {
    at_ms.map_or(0, |at_ms| now.unix_ms.saturating_sub(at_ms).max(0) as u64)
}

impl EndpointQueue {
    pub(super) fn out_of_order_window_ms(&self) -> Option<u64> {
        self.routing.fresh_first_window_ms
    }

    fn share_of_window_ms(&self, share: f64) -> u64 {
        (self.out_of_order_window_ms().unwrap_or(0) as f64 * share) as u64
    }

    /// The age of the oldest sample that the tenant's new ones would overtake, here or in a WAL
    /// that its fences wait for.
    fn backlog_age_ms(&self, tenant: &Tenant, now: Now) -> u64 {
        let awaited = self.fences.gate(&tenant.id).closed_fences();
        let awaited = awaited.filter_map(|fence| fence.oldest_awaited_ms);
        age_ms(awaited.chain(tenant.oldest_ms()).min(), now)
    }

    /// Sets how many samples of other WALs have used this queue's share of `rate_limit` so far.
    /// Those WALs do not grow, so `review_order` counts their throughput as spare capacity.
    pub fn set_sent_by_other_wals(&mut self, samples: u64) {
        self.sent_by_other_wals = self.sent_by_other_wals.max(samples);
    }

    /// Decides whether new samples go first. Call it about once a second while the live WAL is
    /// read. That WAL ends at `end`, and has about `samples_left` unsent samples.
    pub fn review_order(&mut self, samples_left: u64, end: Position, now: Now) {
        if self.out_of_order_window_ms().is_none() || self.is_flushing {
            return;
        }
        let stats = self.stats();
        let logged = samples_left as f64 / stats.lag_ms(now.unix_ms).max(1) as f64;
        let dropped: u64 = stats.samples_dropped.iter().sum();
        let done = stats.samples_sent
            + dropped
            + self.pipeline.batcher.samples_for_other_urls()
            + self.sent_by_other_wals;
        // A tenant cannot jump to the end of the WAL, because all tenants share one head.
        let end = match self.has_tenants() {
            true if self.dispatcher.is_behind => return,
            true => self.dispatcher.head,
            false => end,
        };
        for index in 0..self.tenants.len() {
            self.review_tenant(index, logged, done, end, now);
        }
    }

    /// Decides the order for one tenant. `logged` is the scrape rate and `done` the number of sent
    /// or dropped samples, both over all tenants.
    fn review_tenant(&mut self, index: usize, logged: f64, done: u64, end: Position, now: Now) {
        let lag_ms_min = LAG_MS_MIN.max(2 * self.options.endpoint.queue.batch_send_deadline_ms);
        let allowed_ms = self.share_of_window_ms(WINDOW_SHARE_PLANNED);
        // A new stream would also overtake the targets that are left behind.
        let streams = self.tenants[index].streams.iter();
        let pending_ms = age_ms(
            streams
                .filter_map(|stream| stream.oldest_pending_ms())
                .min(),
            now,
        );
        let lag_ms = pending_ms.max(self.backlog_age_ms(&self.tenants[index], now));
        let tenant = &mut self.tenants[index];
        let measured_from = tenant.measurement_start.take();
        let newest = tenant.newest_stream();
        if age_ms(newest.oldest_ms(), now) < lag_ms_min || tenant.streams.len() >= STREAMS_MAX {
            if !tenant.is_split() {
                tenant.order = SendOrder::OldestFirst;
            }
            return;
        }
        let is_accepted = newest
            .flow()
            .responses()
            .0
            .is_some_and(|response| response.status / 100 == 2);
        let is_only_held = age_ms(newest.oldest_unheld_ms(), now) < lag_ms_min;
        let needed_ms = match measured_from {
            _ if lag_ms > allowed_ms || is_only_held => Some(lag_ms),
            Some((since_ms, before)) if now.monotonic_ms >= since_ms + MEASURE_MS => {
                let sent = (done - before) as f64 / (now.monotonic_ms - since_ms) as f64;
                age_ms_needed(lag_ms, logged, sent)
            }
            _ => {
                let start = is_accepted.then_some((now.monotonic_ms, done));
                tenant.measurement_start = measured_from.or(start);
                return;
            }
        };
        if needed_ms.is_some_and(|needed_ms| needed_ms <= allowed_ms) {
            if !self.is_split {
                self.events.push(Event::FreshFirst { lag_ms });
            }
            self.split_stream(index, end, (end, end), now);
            self.set_order(index, SendOrder::FreshFirst);
        } else if !tenant.is_split() {
            self.send_oldest_first(index, lag_ms, needed_ms);
        }
    }

    /// Ends the tenant's newest stream at `end`, and adds one that goes on from `cursor`.
    pub(super) fn split_stream(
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
            fresh.batches.flow.copy_size_limit(last.flow());
        }
        streams.push(fresh);
        self.is_split = true;
    }

    pub(super) fn set_order(&mut self, index: usize, order: SendOrder) {
        let tenant = &mut self.tenants[index];
        tenant.order = order;
        for (number, stream) in tenant.streams.iter_mut().enumerate() {
            stream.is_paused = number > 0 && order != SendOrder::FreshFirst;
        }
    }

    fn send_oldest_first(&mut self, index: usize, lag_ms: u64, needed_ms: Option<u64>) {
        let is_reported = |tenant: &Tenant| tenant.order == SendOrder::WindowTooSmall;
        if !is_reported(&self.tenants[index]) && !self.tenants.iter().any(is_reported) {
            let needed_ms = needed_ms.map(|ms| (ms as f64 / WINDOW_SHARE_PLANNED) as u64);
            self.events
                .push(Event::WindowTooSmall { lag_ms, needed_ms });
        }
        self.set_order(index, SendOrder::WindowTooSmall);
    }

    /// Removes the streams that are completely sent, and pauses new samples while a backlog is
    /// about to leave the out-of-order window. Returns whether any tenant's order has changed.
    pub(super) fn guard_backlogs(&mut self, now: Now) -> bool {
        if !self.is_split {
            return false;
        }
        let dispatched = self.dispatcher.head;
        let mut has_changed = false;
        for index in 0..self.tenants.len() {
            if !self.tenants[index].is_split() {
                continue;
            }
            self.collect_notices(index);
            let Tenant { streams, order, .. } = &mut self.tenants[index];
            let before = *order;
            for stream in &mut streams[1..] {
                stream.unfenced_until = stream.taken_until(dispatched);
            }
            streams.retain(|stream| stream.cursor(dispatched).0 < stream.range.end);
            let tenant = &self.tenants[index];
            let lag_ms = self.backlog_age_ms(tenant, now);
            let share = match before {
                SendOrder::FreshFirst => WINDOW_SHARE_MAX,
                _ => WINDOW_SHARE_PLANNED,
            };
            if !tenant.is_split() && before == SendOrder::WindowTooSmall {
                // The paused samples are now the backlog, until `review_order` decides anew.
                self.set_order(index, before);
                has_changed = true;
            } else if !tenant.is_split() {
                self.set_order(index, SendOrder::OldestFirst);
            } else if tenant.streams[0].oldest_pending_ms().is_none() {
                self.set_order(index, before);
            } else if lag_ms > self.share_of_window_ms(share) {
                self.send_oldest_first(index, lag_ms, Some(lag_ms));
            } else {
                self.set_order(index, SendOrder::FreshFirst);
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
