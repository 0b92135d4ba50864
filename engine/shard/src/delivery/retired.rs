//! Carries the fences and counters of retiring shards over to the shards that replace them.

use super::fence::Fence;
use super::{Delivery, routing};
use crate::interface::figures::EndpointFigures;
use ringscrape_remote_write::Now;
use ringscrape_wal::log::ShardLog;
use std::collections::BTreeMap;

/// By the endpoint's identity, the last figures of queues that have ended.
pub(super) type Counters = BTreeMap<String, (EndpointFigures, routing::Figures)>;

/// What a shard knew of its endpoints when it stopped sending.
#[derive(Debug)]
pub(crate) struct RetiredDelivery {
    fences: BTreeMap<u64, Fence>,
    counters: Counters,
}

impl Delivery {
    /// Whether any records wait for another node.
    pub(crate) fn has_fences(&self) -> bool {
        !self.site.fences.is_empty()
    }

    pub(crate) fn retire(&mut self, log: &ShardLog, now: Now) -> RetiredDelivery {
        let mut fences = std::mem::take(&mut self.site.fences);
        for fence in fences.values_mut() {
            fence.live_from = log.place_of(fence.live_from);
        }
        // The live logs may be set aside under the names of logs that have been sent.
        (self.old_logs.dirs.iter()).for_each(|dir| self.old_logs.board.forget(&dir.path));
        let counters = self.final_counters(log, now);
        RetiredDelivery { fences, counters }
    }

    /// What the queues leave to their successors if they end now.
    pub(super) fn final_counters(&self, log: &ShardLog, now: Now) -> Counters {
        let mut counters = Counters::new();
        let endpoints = self.endpoint_figures(log, now.unix_ms).into_iter();
        for (endpoint, mut routed) in endpoints.zip(self.routing_figures(now)) {
            routed.close();
            counters.insert(endpoint.identity.clone(), (endpoint, routed));
        }
        counters
    }

    /// The inherited figures of the endpoints that have no queue yet, because the log is still
    /// being opened. Without them, the endpoints' metrics would vanish meanwhile.
    pub(super) fn inherited_figures(
        &self,
    ) -> impl Iterator<Item = &(EndpointFigures, routing::Figures)> {
        self.earlier.values().filter(|_| self.outlets.is_empty())
    }

    /// Goes on from `all` retired shards, which have the same fences. Call it before any other
    /// method.
    pub(crate) fn inherit(&mut self, all: &[&RetiredDelivery], log: &ShardLog) {
        self.old_logs.needs_last_scrapes = false;
        if let Some(own) = all.get(self.site.shard) {
            self.earlier = own.counters.clone();
        }
        for (id, fence) in &all[0].fences {
            let from = match fence.from.is_empty() {
                true => all.iter().map(|it| it.fences[id].live_from).collect(),
                false => fence.from.clone(),
            };
            self.hold_back(*id, &fence.targets, Some(&from), log);
        }
    }
}
