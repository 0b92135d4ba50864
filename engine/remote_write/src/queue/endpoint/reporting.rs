//! Sums up a queue's streams for the shard, for other nodes, and for the metrics and the pages.

use super::tenant::{Tenant, tenant_of};
use super::{EndpointQueue, Waiter};
use crate::queue::batcher::OpenBatch;
use crate::queue::routing_reports::{Event, RoutingStats, SendOrder, TenantStats, Unroutable};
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
    /// The tenants that match `predicate`, or `None` if an endpoint without tenants matches.
    fn tenants_matching(&self, predicate: impl Fn(&Tenant) -> bool) -> Option<Vec<&str>> {
        let found = self.tenants.iter().filter(|tenant| predicate(tenant));
        let found = Vec::from_iter(found.map(|tenant| &*tenant.id));
        (self.has_tenants() || found.is_empty()).then_some(found)
    }

    /// The tenants that have unacknowledged records before `end`, or `None` if the endpoint as a
    /// whole has. See `ShardQueue::has_sent`.
    pub fn unacknowledged(
        &self,
        end: Position,
        at_end: bool,
        waiter: Waiter<'_>,
    ) -> Option<Vec<&str>> {
        let dispatched = self.dispatcher.head;
        if self.has_tenants() && dispatched < end && (!at_end || self.dispatcher.is_fenced) {
            return None;
        }
        let unsent = self.tenants_matching(|tenant| {
            tenant.streams.iter().any(|stream| {
                // The stream may be waiting for the watermark of the very records that the waiter
                // holds back. Reporting it would deadlock.
                if stream.lead_limit.is_ahead
                    && stream
                        .oldest_unheld_ms()
                        .is_some_and(|ms| waiter.is_long_before(ms))
                {
                    return false;
                }
                (!at_end && stream.head(dispatched) < end.min(stream.range.end))
                    || stream.oldest_not_late().is_some_and(|oldest| oldest < end)
            })
        });
        let mut unacknowledged = BTreeSet::from_iter(unsent?);
        let has_older = |stream: &Stream| stream.oldest_unfenced().is_some_and(|at| at < end);
        unacknowledged.extend(
            self.late_targets
                .entry()
                .filter(|_| self.streams().any(has_older)),
        );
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
        for (fence, target) in self.fences.awaited_by(end, waiter) {
            match (tenants_of.get(&target), &fence.tenants) {
                _ if fence.late_targets_entry.is_some() => {
                    unacknowledged.extend(fence.late_targets_entry.as_deref())
                }
                (Some(ids), Some(closed)) => {
                    unacknowledged.extend(ids.iter().filter(|id| closed.contains(**id)));
                }
                (Some(ids), None) => unacknowledged.extend(ids),
                (None, closed) => unacknowledged.extend(closed.as_ref()?.iter().map(|id| &**id)),
            }
        }
        Some(Vec::from_iter(unacknowledged))
    }

    /// The tenants whose newest samples are stalled or wait for records from before `before_ms`, or
    /// `None` if those of the endpoint as a whole do.
    pub fn tenants_behind(&self, before_ms: i64) -> Option<Vec<&str>> {
        self.tenants_matching(|tenant| {
            let newest = tenant.streams.iter().rfind(|stream| !stream.is_paused);
            newest.is_some_and(|stream| {
                let open_ms = stream.open().and_then(OpenBatch::oldest_ms);
                // A newer record may be waiting because of the very fence for which this is called.
                let waits = stream
                    .lead_limit
                    .waits_at_ms
                    .is_some_and(|ms| ms < before_ms);
                waits
                    || stream.flow().is_behind(before_ms)
                    || open_ms.is_some_and(|ms| ms < before_ms)
            })
        })
    }

    /// The start of the backlog that a new record of this target would have to wait for. It
    /// excludes other tenants, and the targets that are left behind.
    pub fn backlog_start(&self, target: &Target) -> Position {
        let index = match &self.routing.tenants {
            Some(all) => self
                .dispatcher
                .tenant_indexes
                .get(tenant_of(&all.label, target)),
            None => Some(&0),
        };
        let streams = index.into_iter().flat_map(|at| &self.tenants[*at].streams);
        let starts = streams.map(|stream| stream.backlog_start(self.dispatcher.head));
        starts.min().unwrap_or(self.dispatcher.head)
    }

    /// Whether some tenant has samples, but the receiver has accepted none of them from this queue.
    pub fn awaits_first_success(&self) -> bool {
        let mut first = self.tenants.iter().map(|tenant| &tenant.streams[0]);
        first.any(|stream| !stream.flow().has_progressed() && stream.oldest().is_some())
    }

    /// Whether nothing can be sent until a failing request succeeds.
    pub fn is_stalled(&self) -> bool {
        let mut sending = self.streams().filter(|stream| !stream.is_paused).peekable();
        sending.peek().is_some() && sending.all(|stream| stream.flow().is_stalled())
    }

    /// Whether everything read is acknowledged. After `flush`, records at fences do not count.
    pub fn is_drained(&self) -> bool {
        self.streams().all(|stream| match self.is_flushing {
            true => stream.oldest_unfenced().is_none(),
            false => stream.oldest().is_none(),
        })
    }

    /// Whether `samples_pending` has each unsent sample exactly once, given that the last poll has
    /// reached the end of the WAL.
    pub fn has_read_all(&self) -> bool {
        let is_counted = |Stream { lanes, inbox, .. }: &Stream| {
            let taken = inbox
                .first()
                .map_or(0, |entry| inbox.read.samples_taken_of(entry.position));
            lanes.oldest().is_none() && taken == 0
        };
        !self.dispatcher.is_fenced && self.streams().all(is_counted)
    }

    /// Whether a fence is closed, or a lane has yet to merge.
    pub(in crate::queue) fn is_holding(&self) -> bool {
        !self.fences.is_empty() || self.streams().any(|stream| stream.lanes.oldest().is_some())
    }

    /// Whether a fence is closed in the WAL being read, and no stop is under way.
    pub(in crate::queue) fn has_closed_fence(&self) -> bool {
        !self.is_flushing && self.fences.gate("").closed_fences().next().is_some()
    }

    /// Whether all that is read and unacknowledged belongs to tenants or targets that keep failing.
    pub fn has_only_failing_tenants(&self, now: Now) -> bool {
        let is_down = |response: &LastAnswer| now.unix_ms - response.since_ms >= DOWN_AFTER_MS;
        let is_not_worth_waiting = |stream: &Stream| {
            let is_down = stream.is_failing && stream.flow().responses().0.is_some_and(is_down);
            let is_sent = stream.oldest_not_late().is_none()
                && stream.flow().oldest_ms().is_none()
                && stream.lanes.catch_up_position().is_none();
            is_sent || (self.has_tenants() && (is_down || stream.is_paused))
        };
        self.streams().all(is_not_worth_waiting)
    }

    /// Whether the next request may be waiting for a response, as during a search for refused
    /// series.
    pub fn is_searching(&self) -> bool {
        match self.has_tenants() {
            _ if self.has_late_targets() => true,
            true => self.turns.awaits_response,
            false => self.is_split || self.tenants[0].newest_stream().flow().is_searching(),
        }
    }

    pub(super) fn requests_in_flight(&self) -> u32 {
        match self.has_tenants() {
            true => self.turns.in_flight.len() as u32,
            false => self.streams().map(|stream| stream.flow().in_flight()).sum(),
        }
    }

    /// The queue's counters and gauges.
    pub fn stats(&self) -> QueueStats {
        let mut stats = self.pipeline.sender.stats();
        stats.requests_in_flight = self.requests_in_flight();
        stats.timestamp_ms_oldest_pending = self.streams().filter_map(Stream::lag_start_ms).min();
        for stream in self.streams() {
            stream.flow().add_to_stats(&mut stats);
            let open = stream.open().map_or(0, OpenBatch::samples);
            stats.samples_pending += stream.inbox.samples() + u64::from(open);
        }
        stats
    }

    /// The counters and gauges of tenants, replicas and `fresh_first`.
    pub fn routing_stats(&self, now: Now) -> RoutingStats {
        let is_held = |tenant: &Tenant| {
            tenant
                .streams
                .iter()
                .any(|stream| stream.lanes.oldest().is_some())
                && tenant
                    .oldest_ms()
                    .is_some_and(|at_ms| now.unix_ms - at_ms >= HELD_LATE_MS)
        };
        let tenants = self.tenants.iter().filter(|_| self.has_tenants());
        let late = tenants.filter(|tenant| tenant.is_late() || is_held(tenant));
        let worst = || {
            let mut orders = [
                SendOrder::WindowTooSmall,
                SendOrder::FreshFirst,
                SendOrder::Unknown,
            ]
            .into_iter();
            let found =
                orders.find(|order| self.tenants.iter().any(|tenant| tenant.order == *order));
            found.unwrap_or(SendOrder::OldestFirst)
        };
        let counted = self.pipeline.sender.totals();
        RoutingStats {
            tenants: self.dispatcher.tenant_permits.count(),
            late_tenants: late.map(|tenant| self.stats_of(tenant, now)).collect(),
            unroutable: self.dispatcher.unroutable.map(|(samples, _)| samples),
            order: self.out_of_order_window_ms().map(|_| worst()),
            deduplicated: counted.deduplicated,
            sent_as_plain: counted.sent_as_plain,
            accounting: counted.accounting,
            has_late_refusal: counted.has_late_refusal,
            dropped: counted.dropped,
        }
    }

    /// The stats of the tenant with this label value, which is empty for targets without the label.
    /// `None` if the endpoint has no `tenant` setting.
    pub fn tenant_stats(&self, value: &str, now: Now) -> Option<Result<TenantStats, Unroutable>> {
        let settings = self.routing.tenants.as_ref()?;
        Some(self.find_tenant(value).and_then(|index| match index {
            Some(index) => Ok(self.stats_of(&self.tenants[index], now)),
            None if self.dispatcher.tenant_permits.count() >= settings.count_max as usize => {
                Err(Unroutable::TooMany)
            }
            None => Ok(TenantStats {
                id: settings.name_of(value).to_owned(),
                lag_ms: 0,
                response: None,
            }),
        }))
    }

    fn stats_of(&self, tenant: &Tenant, now: Now) -> TenantStats {
        let oldest_ms = tenant.streams.iter().filter_map(Stream::lag_start_ms).min();
        let lag_ms = oldest_ms.map_or(0, |at_ms| now.unix_ms.saturating_sub(at_ms));
        TenantStats {
            id: self.tenant_settings().name_of(&tenant.id).to_owned(),
            lag_ms: lag_ms.max(0) as u64,
            response: tenant.responses().0.cloned(),
        }
    }

    /// The latest response and the latest error response.
    pub fn responses(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        match self.has_tenants() {
            true => (
                self.turns.responses.0.as_ref(),
                self.turns.responses.1.as_ref(),
            ),
            false => self.tenants[0].responses(),
        }
    }

    /// Keeps the response that a tenant has just got, with the tenant's name if it is an error.
    pub(super) fn collect_response(&mut self, index: usize, now: Now) {
        let tenant = &self.tenants[index];
        if let Some(settings) = &self.routing.tenants
            && let Some(response) = tenant
                .responses()
                .0
                .filter(|response| response.at_ms == now.unix_ms)
        {
            let mut response = response.clone();
            if response.status / 100 != 2 {
                let name = settings.name_of(&tenant.id);
                response.text = format!("tenant {name}: {}", response.text).into();
                self.turns.responses.1 = Some(response.clone());
            }
            self.turns.responses.0 = Some(response);
        }
    }

    /// Takes over a tenant's notices, and adds its name to them.
    pub(super) fn collect_notices(&mut self, index: usize) {
        let streams = self.tenants[index].streams.iter_mut();
        for mut notice in
            Vec::from_iter(streams.flat_map(|stream| stream.batches.flow.take_notices()))
        {
            if let Some(settings) = &self.routing.tenants {
                let name = settings.name_of(&self.tenants[index].id);
                match &mut notice {
                    Notice::Recovered if self.streams().any(|stream| stream.is_failing) => continue,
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
            .flat_map(|stream| stream.flow().refused_series(None));
        shown.take(REFUSED_SHOWN_MAX).cloned().collect()
    }

    /// Up to `count_max` such series of the target with this key.
    pub fn refused_series_of(&self, target: u64, count_max: usize) -> Vec<RefusedSeries> {
        let shown = self
            .streams()
            .flat_map(|stream| stream.flow().refused_series(Some(target)));
        shown.take(count_max).cloned().collect()
    }

    /// The memory used by the caches and the records that are in no closed batch, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let own: usize = self.streams().map(Stream::memory_bytes).sum();
        self.pipeline.batcher.memory_bytes() + own
    }

    /// The number of a tenant's request splits that have cost credit.
    #[cfg(test)]
    pub(crate) fn paid_divisions(&self, tenant: &str) -> u64 {
        let own = self
            .tenants
            .iter()
            .filter(|other_tenant| *other_tenant.id == *tenant);
        let streams = own.flat_map(|tenant| &tenant.streams);
        streams.map(|stream| stream.flow().paid_divisions()).sum()
    }

    /// The size of the bodies of all closed batches.
    #[cfg(test)]
    pub(crate) fn batch_bytes(&self) -> usize {
        self.streams().map(|stream| stream.flow().bytes()).sum()
    }
}
