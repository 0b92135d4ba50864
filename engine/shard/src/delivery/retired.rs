//! Carries the fences and counters of retiring shards over to the shards that replace them.

use super::fence::Fence;
use super::{Delivery, routing};
use crate::interface::stats::EndpointStats;
use ringscrape_remote_write::Now;
use ringscrape_wal::log::ShardLog;
use std::collections::BTreeMap;

/// The final stats of queues that have ended, by the endpoint's identity.
pub(super) type FinalCounters = BTreeMap<String, (EndpointStats, routing::RoutedQueueStats)>;

/// The fences and counters that a retiring shard passes to the shards that replace it.
#[derive(Debug)]
pub(crate) struct RetiredDelivery {
    fences: BTreeMap<u64, Fence>,
    counters: FinalCounters,
}

impl Delivery {
    /// Whether any records wait for another node.
    pub(crate) fn has_fences(&self) -> bool {
        !self.context.fences.is_empty()
    }

    pub(crate) fn retire(&mut self, wal: &ShardLog, now: Now) -> RetiredDelivery {
        let mut fences = std::mem::take(&mut self.context.fences);
        for fence in fences.values_mut() {
            fence.live_from = wal.place_of(fence.live_from);
        }
        // Forget the progress of the sealed WALs, because the live WALs may be sealed under the
        // same directory names.
        self.old_wals
            .dirs
            .iter()
            .for_each(|dir| self.old_wals.progress.forget(&dir.path));
        let counters = self.final_counters(wal, now);
        RetiredDelivery { fences, counters }
    }

    /// The counters that the queues would pass to their successors if they ended now.
    pub(super) fn final_counters(&self, wal: &ShardLog, now: Now) -> FinalCounters {
        let mut counters = FinalCounters::new();
        let endpoints = self.endpoint_stats(wal, now.unix_ms).into_iter();
        for (endpoint, mut routed) in endpoints.zip(self.routing_stats(now)) {
            routed.close();
            counters.insert(endpoint.identity.clone(), (endpoint, routed));
        }
        counters
    }

    /// The inherited stats of the endpoints that have no queue yet, because the WAL is still
    /// being opened. Without them, the endpoints' metrics would vanish meanwhile.
    pub(super) fn inherited_stats(
        &self,
    ) -> impl Iterator<Item = &(EndpointStats, routing::RoutedQueueStats)> {
        self.earlier_counters
            .values()
            .filter(|_| self.senders.is_empty())
    }

    /// Takes over the fences and counters of `all` retired shards, which have the same fences. Call
    /// it before any other method.
    pub(crate) fn inherit(&mut self, all: &[&RetiredDelivery], wal: &ShardLog) {
        self.old_wals.needs_last_scrapes = false;
        if let Some(own) = all.get(self.context.shard) {
            self.earlier_counters = own.counters.clone();
        }
        for (id, fence) in &all[0].fences {
            let from = match fence.from.is_empty() {
                true => all
                    .iter()
                    .map(|delivery| delivery.fences[id].live_from)
                    .collect(),
                false => fence.from.clone(),
            };
            self.hold_back(*id, &fence.targets, Some(&from), wal);
        }
    }
}
