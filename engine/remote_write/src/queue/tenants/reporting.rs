//! Sums up the tenants' queues for the metrics and the pages.

use super::{Tenant, TenantQueues};
use crate::queue::routing_reports::{RoutingStats, TenantStats, Unroutable};
use crate::queue::stats::{LastAnswer, QueueStats};
use crate::queue::{Now, REFUSED_SHOWN_MAX, RefusedSeries};

impl TenantQueues {
    pub(in crate::queue) fn stats(&self) -> QueueStats {
        let mut stats = self.queue.stats();
        stats.requests_in_flight = self.in_flight.len() as u32;
        stats.timestamp_ms_oldest_pending = self.tenants.iter().filter_map(Tenant::oldest_ms).min();
        for Tenant { lane, inbox, .. } in &self.tenants {
            lane.sending.add_to(&mut stats);
            stats.samples_pending += inbox.samples();
        }
        stats
    }

    pub(in crate::queue) fn routing_stats(&self, now: Now) -> RoutingStats {
        let is_late = |one: &&Tenant| one.is_stalled() || one.inbox.behind().is_some();
        let late = self.tenants.iter().filter(is_late);
        RoutingStats {
            tenants: self.seats.count(),
            late_tenants: late.map(|one| self.stats_of(one, now)).collect(),
            unroutable: self.unroutable.map(|(samples, _)| samples),
            ..self.queue.routing_stats()
        }
    }

    pub(in crate::queue) fn is_stalled(&self) -> bool {
        self.tenants.iter().any(|one| one.lane.sending.is_stalled())
    }

    pub(in crate::queue) fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        (self.last_answer.as_ref(), self.last_error.as_ref())
    }

    pub(in crate::queue) fn refused_series(&self) -> Vec<RefusedSeries> {
        let of_each = self.tenants.iter().map(|one| &one.lane.sending);
        let shown = of_each.flat_map(|lane| lane.refused_series(REFUSED_SHOWN_MAX));
        shown.take(REFUSED_SHOWN_MAX).collect()
    }

    pub(in crate::queue) fn refused_series_of(
        &self,
        target: u64,
        count_max: usize,
    ) -> Vec<RefusedSeries> {
        let of_each = self.tenants.iter().map(|one| &one.lane.sending);
        (of_each.flat_map(|lane| lane.refused_series_of(target, count_max))).collect()
    }

    /// The tenant of the targets whose label has this value.
    pub(in crate::queue) fn tenant(
        &self,
        value: &str,
        now: Now,
    ) -> Result<TenantStats, Unroutable> {
        match self.find(value)? {
            Some(index) => Ok(self.stats_of(&self.tenants[index], now)),
            None if self.seats.count() >= self.settings.count_max as usize => {
                Err(Unroutable::TooMany)
            }
            None => Ok(TenantStats {
                id: self.settings.name_of(value).to_owned(),
                lag_ms: 0,
                answer: None,
            }),
        }
    }

    fn stats_of(&self, tenant: &Tenant, now: Now) -> TenantStats {
        let lag_ms = (tenant.oldest_ms()).map_or(0, |at_ms| now.unix_ms.saturating_sub(at_ms));
        TenantStats {
            id: self.settings.name_of(&tenant.seat.id).to_owned(),
            lag_ms: lag_ms.max(0) as u64,
            answer: tenant.lane.sending.answers().0.cloned(),
        }
    }
}
