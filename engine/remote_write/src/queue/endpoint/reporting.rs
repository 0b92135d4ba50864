//! Sums up a queue's streams for the shard, for other nodes, and for the metrics and the pages.

use super::tenant::{Tenant, tenant_of};
use super::{Asker, EndpointQueue};
use crate::queue::batcher::OpenBatch;
use crate::queue::routing_reports::{Event, Order, RoutingStats, TenantStats, Unroutable};
use crate::queue::stats::{LastAnswer, QueueStats};
use crate::queue::stream::Stream;
use crate::queue::{Notice, Now, RefusedSeries};
use ahash::AHashMap;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::Position;
use std::cell::LazyCell;
use std::collections::BTreeSet;

const REFUSED_SHOWN_MAX: usize = 20;
const NOTICES_MAX: usize = 32;
/// A stop does not wait for a tenant that has failed for this long.
const DOWN_AFTER_MS: i64 = 2_000;
/// A tenant whose samples have waited this long for another node is shown as late.
const HELD_LATE_MS: i64 = 20_000;

impl EndpointQueue {
    /// The tenants for which `is_so` holds, or `None` if it does for an endpoint without tenants.
    fn tenants_that(&self, is_so: impl Fn(&Tenant) -> bool) -> Option<Vec<&str>> {
        let found = self.tenants.iter().filter(|one| is_so(one));
        let found = Vec::from_iter(found.map(|one| &*one.id));
        (self.has_tenants() || found.is_empty()).then_some(found)
    }

    /// The tenants that lack records before `end`, or `None` if the endpoint as a whole does. See
    /// `ShardQueue::has_sent`.
    pub fn lacking(&self, end: Position, at_end: bool, asker: Asker<'_>) -> Option<Vec<&str>> {
        let dealt = self.dealer.head;
        if self.has_tenants() && dealt < end && (!at_end || self.dealer.is_fenced) {
            return None;
        }
        let unsent = self.tenants_that(|tenant| {
            tenant.streams.iter().any(|stream| {
                // It may be keeping step with the very records that the asker holds back.
                if stream.step.is_ahead
                    && stream
                        .oldest_unheld_ms()
                        .is_some_and(|ms| asker.is_long_before(ms))
                {
                    return false;
                }
                (!at_end && stream.head(dealt) < end.min(stream.range.end))
                    || stream.oldest_flowing().is_some_and(|oldest| oldest < end)
            })
        });
        let mut lacking = BTreeSet::from_iter(unsent?);
        let has_older = |stream: &Stream| stream.oldest_unfenced().is_some_and(|at| at < end);
        lacking.extend(self.late.entry().filter(|_| self.streams().any(has_older)));
        // The results of aggregation have the same target keys in all tenants.
        let tenants_of = LazyCell::new(|| {
            let mut all = AHashMap::<u64, Vec<&str>>::new();
            for tenant in self.tenants.iter().filter(|_| self.has_tenants()) {
                for target in tenant.streams[0].lanes.targets() {
                    all.entry(target).or_default().push(&tenant.id);
                }
            }
            all
        });
        for (fence, target) in self.fences.awaited(end, asker) {
            match (tenants_of.get(&target), &fence.tenants) {
                _ if fence.entry.is_some() => lacking.extend(fence.entry.as_deref()),
                (Some(ids), Some(closed)) => {
                    lacking.extend(ids.iter().filter(|id| closed.contains(**id)));
                }
                (Some(ids), None) => lacking.extend(ids),
                (None, closed) => lacking.extend(closed.as_ref()?.iter().map(|id| &**id)),
            }
        }
        Some(Vec::from_iter(lacking))
    }

    /// The tenants whose newest samples are stalled or wait for records from before `before_ms`, or
    /// `None` if those of the endpoint as a whole do.
    pub fn behind(&self, before_ms: i64) -> Option<Vec<&str>> {
        self.tenants_that(|tenant| {
            let newest = tenant.streams.iter().rfind(|one| !one.is_paused);
            newest.is_some_and(|stream| {
                let open_ms = stream.open().and_then(OpenBatch::oldest_ms);
                // A newer record may be waiting for the very fence that asks.
                let waits = stream.step.waits_at_ms.is_some_and(|ms| ms < before_ms);
                waits
                    || stream.sending().is_behind(before_ms)
                    || open_ms.is_some_and(|ms| ms < before_ms)
            })
        })
    }

    /// Where the backlog begins that a new record of this target would have to wait for. That of
    /// other tenants is no part of it, and neither are the targets that are left behind.
    pub fn backlog_from(&self, target: &Target) -> Position {
        let index = match &self.routing.tenants {
            Some(all) => self.dealer.indexes.get(tenant_of(&all.label, target)),
            None => Some(&0),
        };
        let streams = index.into_iter().flat_map(|at| &self.tenants[*at].streams);
        let starts = streams.map(|stream| stream.awaited_from(self.dealer.head));
        starts.min().unwrap_or(self.dealer.head)
    }

    /// Whether a tenant has samples, and the receiver has taken none of it from this queue.
    pub fn awaits_first_success(&self) -> bool {
        let mut first = self.tenants.iter().map(|one| &one.streams[0]);
        first.any(|one| !one.sending().has_progressed() && one.oldest().is_some())
    }

    /// Whether nothing can be sent until a failing request succeeds.
    pub fn is_stalled(&self) -> bool {
        let mut sending = self.streams().filter(|one| !one.is_paused).peekable();
        sending.peek().is_some() && sending.all(|one| one.sending().is_stalled())
    }

    /// Whether everything read is acknowledged. After `flush`, records at fences do not count.
    pub fn is_drained(&self) -> bool {
        self.streams().all(|stream| match self.is_flushing {
            true => stream.oldest_unfenced().is_none(),
            false => stream.oldest().is_none(),
        })
    }

    /// Whether `samples_pending` has each unsent sample exactly once, given that the last poll has
    /// reached the end of the log.
    pub fn has_read_all(&self) -> bool {
        let is_counted = |Stream { lanes, inbox, .. }: &Stream| {
            let taken = (inbox.first()).map_or(0, |it| inbox.read.samples_taken_of(it.position));
            lanes.oldest().is_none() && taken == 0
        };
        !self.dealer.is_fenced && self.streams().all(is_counted)
    }

    /// Whether a fence is closed, or a lane has yet to merge.
    pub(in crate::queue) fn is_holding(&self) -> bool {
        !self.fences.is_empty() || self.streams().any(|one| one.lanes.oldest().is_some())
    }

    /// Whether a fence is closed in the log being read, and no stop is under way.
    pub(in crate::queue) fn awaits_release(&self) -> bool {
        !self.is_flushing && self.fences.gate("").closed().next().is_some()
    }

    /// Whether all that is read and unacknowledged belongs to tenants or targets that keep failing.
    pub fn has_only_failing_tenants(&self, now: Now) -> bool {
        let is_down = |answer: &LastAnswer| now.unix_ms - answer.since_ms >= DOWN_AFTER_MS;
        let is_futile = |stream: &Stream| {
            let is_down = stream.is_failing && stream.sending().answers().0.is_some_and(is_down);
            let is_sent = stream.oldest_flowing().is_none()
                && stream.sending().oldest_ms().is_none()
                && stream.lanes.behind().is_none();
            is_sent || (self.has_tenants() && (is_down || stream.is_paused))
        };
        self.streams().all(is_futile)
    }

    /// Whether a response leads to the next request.
    pub fn is_searching(&self) -> bool {
        match self.has_tenants() {
            _ if self.has_late() => true,
            true => self.turns.awaits_answer,
            false => self.is_split || self.tenants[0].newest().sending().is_searching(),
        }
    }

    pub(super) fn requests_in_flight(&self) -> u32 {
        match self.has_tenants() {
            true => self.turns.in_flight.len() as u32,
            false => self.streams().map(|one| one.sending().in_flight()).sum(),
        }
    }

    /// The queue's counters and gauges.
    pub fn stats(&self) -> QueueStats {
        let mut stats = self.pipeline.sender.stats();
        stats.requests_in_flight = self.requests_in_flight();
        stats.timestamp_ms_oldest_pending = self.streams().filter_map(Stream::lags_since_ms).min();
        for stream in self.streams() {
            stream.sending().add_to(&mut stats);
            let open = stream.open().map_or(0, OpenBatch::samples);
            stats.samples_pending += stream.inbox.samples() + u64::from(open);
        }
        stats
    }

    /// The counters and gauges of tenants, replicas and `fresh_first`.
    pub fn routing_stats(&self, now: Now) -> RoutingStats {
        let is_held = |one: &Tenant| {
            one.streams
                .iter()
                .any(|stream| stream.lanes.oldest().is_some())
                && one
                    .oldest_ms()
                    .is_some_and(|at_ms| now.unix_ms - at_ms >= HELD_LATE_MS)
        };
        let tenants = self.tenants.iter().filter(|_| self.has_tenants());
        let late = tenants.filter(|one| one.is_late() || is_held(one));
        let worst = || {
            let mut orders = [Order::WindowTooSmall, Order::FreshFirst, Order::Unknown].into_iter();
            let found = orders.find(|order| self.tenants.iter().any(|one| one.order == *order));
            found.unwrap_or(Order::OldestFirst)
        };
        let counted = self.pipeline.sender.counted();
        RoutingStats {
            tenants: self.dealer.seats.count(),
            late_tenants: late.map(|one| self.stats_of(one, now)).collect(),
            unroutable: self.dealer.unroutable.map(|(samples, _)| samples),
            order: self.window_ms().map(|_| worst()),
            deduplicated: counted.deduplicated,
            sent_as_plain: counted.sent_as_plain,
            tally: counted.tally,
            has_come_too_late: counted.has_come_too_late,
            dropped: counted.dropped,
        }
    }

    /// The tenant of the targets whose label has this value, which is empty if they lack it. `None`
    /// without `tenant`.
    pub fn tenant(&self, value: &str, now: Now) -> Option<Result<TenantStats, Unroutable>> {
        let settings = self.routing.tenants.as_ref()?;
        Some(self.find(value).and_then(|index| match index {
            Some(index) => Ok(self.stats_of(&self.tenants[index], now)),
            None if self.dealer.seats.count() >= settings.count_max as usize => {
                Err(Unroutable::TooMany)
            }
            None => Ok(TenantStats {
                id: settings.name_of(value).to_owned(),
                lag_ms: 0,
                answer: None,
            }),
        }))
    }

    fn stats_of(&self, tenant: &Tenant, now: Now) -> TenantStats {
        let oldest_ms = tenant
            .streams
            .iter()
            .filter_map(Stream::lags_since_ms)
            .min();
        let lag_ms = oldest_ms.map_or(0, |at_ms| now.unix_ms.saturating_sub(at_ms));
        TenantStats {
            id: self.settings().name_of(&tenant.id).to_owned(),
            lag_ms: lag_ms.max(0) as u64,
            answer: tenant.answers().0.cloned(),
        }
    }

    /// The latest response and the latest error response.
    pub fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        match self.has_tenants() {
            true => (self.turns.answers.0.as_ref(), self.turns.answers.1.as_ref()),
            false => self.tenants[0].answers(),
        }
    }

    /// Keeps the response that a tenant has just got, with the tenant's name if it is an error.
    pub(super) fn collect_answer(&mut self, index: usize, now: Now) {
        let tenant = &self.tenants[index];
        if let Some(settings) = &self.routing.tenants
            && let Some(answer) = tenant.answers().0.filter(|it| it.at_ms == now.unix_ms)
        {
            let mut answer = answer.clone();
            if answer.status / 100 != 2 {
                let name = settings.name_of(&tenant.id);
                answer.text = format!("tenant {name}: {}", answer.text).into();
                self.turns.answers.1 = Some(answer.clone());
            }
            self.turns.answers.0 = Some(answer);
        }
    }

    /// Takes over a tenant's notices, and adds its name to them.
    pub(super) fn collect_notices(&mut self, index: usize) {
        let streams = self.tenants[index].streams.iter_mut();
        for mut notice in Vec::from_iter(streams.flat_map(|one| one.batches.closed.take_notices()))
        {
            if let Some(settings) = &self.routing.tenants {
                let name = settings.name_of(&self.tenants[index].id);
                match &mut notice {
                    Notice::Recovered if self.streams().any(|one| one.is_failing) => continue,
                    Notice::Recovered => {}
                    Notice::ConfigFault { reason: text, .. }
                    | Notice::Retrying { answer: text }
                    | Notice::FellBack { answer: text }
                    | Notice::NotWritten { answer: text, .. }
                    | Notice::Dropped { answer: text, .. } => {
                        *text = format!("tenant {name}: {text}");
                    }
                }
            }
            if self.notices.len() < NOTICES_MAX {
                self.notices.push(notice);
            }
        }
    }

    /// The notices for the operator since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        if !self.has_tenants() {
            self.collect_notices(0);
        }
        std::mem::take(&mut self.notices)
    }

    /// The events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Some of the series that the receiver refuses.
    pub fn refused_series(&self) -> Vec<RefusedSeries> {
        let shown = self
            .streams()
            .flat_map(|one| one.sending().refused_series(None));
        shown.take(REFUSED_SHOWN_MAX).cloned().collect()
    }

    /// Up to `count_max` such series of the target with this key.
    pub fn refused_series_of(&self, target: u64, count_max: usize) -> Vec<RefusedSeries> {
        let shown = self
            .streams()
            .flat_map(|one| one.sending().refused_series(Some(target)));
        shown.take(count_max).cloned().collect()
    }

    /// The memory used by the caches and the records that are in no closed batch, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let own: usize = self.streams().map(Stream::memory_bytes).sum();
        self.pipeline.batcher.memory_bytes() + own
    }

    /// The divisions that have cost a tenant credit.
    #[cfg(test)]
    pub(crate) fn paid_divisions(&self, tenant: &str) -> u64 {
        let own = self.tenants.iter().filter(|one| *one.id == *tenant);
        let streams = own.flat_map(|one| &one.streams);
        streams.map(|one| one.sending().paid_divisions()).sum()
    }

    /// The size of the bodies of all closed batches.
    #[cfg(test)]
    pub(crate) fn batch_bytes(&self) -> usize {
        self.streams().map(|one| one.sending().bytes()).sum()
    }
}
