//! Keeps a node without a quorum from sending its samples before the backlogs of the majority.
//!
//! Such a node takes all targets over after a while. Its peers are more likely behind a partition
//! than dead, so after a receiver outage they need time to send their backlogs.

use super::{Custody, OWN_WAL, Pending};
use crate::effects::{Reply, ShardRequest};
use crate::fences::CRASH_WAIT_MS;
use crate::marks::fence_id_at;
use crate::protocol::WalLocation;
use crate::receivers::{self, NORMAL_LAG_MS_MAX};
use ringscrape_remote_write::internal::EVERY_TARGET;
use std::collections::{BTreeMap, BTreeSet};

/// How long the majority is waited for after the last sign of a backlog.
const MAJORITY_BACKLOG_WAIT_MS: u64 = 10 * 60_000;
/// How long the majority is waited for on the other endpoints, whose receivers work. Their samples
/// may be late too, while a WAL with a backlog is being copied to an adopter.
const HEALTHY_ENDPOINT_WAIT_MS: u64 = 3 * 60_000;

/// What a node knows of the peers that it has lost together with its quorum.
#[derive(Default)]
pub(super) struct MinorityState {
    is_isolated: bool,
    /// The nodes that this node has declared dead without a quorum, and that have not responded
    /// since.
    pub(super) lost_peers: BTreeSet<String>,
    /// Until this time, the lost peers are waited for even without a sign of backlogs.
    grace_until_ms: u64,
    /// The endpoints and tenants for which the lost peers may have backlogs, each with the time at
    /// which that assumption expires.
    backlogs: BTreeMap<String, u64>,
}

impl MinorityState {
    /// Whether the silent `node` is probably still running on the other side of a partition.
    pub(super) fn may_be_partitioned(&self, node: &str) -> bool {
        self.is_isolated || self.lost_peers.contains(node)
    }

    /// Notes that this node takes over from `node` without a quorum. The majority has held samples
    /// back for this node in turn, and may have had a restart before it could send them.
    pub(super) fn take_over_from(&mut self, node: &str, now_ms: u64) {
        self.lost_peers.insert(node.to_owned());
        self.grace_until_ms = now_ms + CRASH_WAIT_MS;
    }

    pub(super) fn is_in_grace_period(&self, now_ms: u64) -> bool {
        now_ms < self.grace_until_ms()
    }

    /// The time until which no wait for a silent node times out. It is 0 if no peer is lost.
    pub(super) fn grace_until_ms(&self) -> u64 {
        if self.lost_peers.is_empty() {
            0
        } else {
            self.grace_until_ms
        }
    }

    pub(super) fn has_seen_backlogs(&self, now_ms: u64) -> bool {
        self.backlogs.values().any(|until_ms| now_ms < *until_ms)
    }

    /// Records the endpoints and tenants that are `behind` now, and returns all those for which the
    /// majority may still have a backlog.
    pub(super) fn update_backlogs(&mut self, behind: Vec<String>, now_ms: u64) -> Vec<String> {
        self.backlogs.retain(|_, until_ms| now_ms < *until_ms);
        self.backlogs.extend(
            behind
                .into_iter()
                .map(|entry| (entry, now_ms + MAJORITY_BACKLOG_WAIT_MS)),
        );
        self.backlogs.keys().cloned().collect()
    }
}

impl Custody {
    /// Ends the time without a quorum. If this node took targets over during a receiver outage, its
    /// new samples now wait for its own backlog. The receiver will refuse so much of what both
    /// sides have scraped that whole requests are dropped, and those requests must not contain
    /// newer samples.
    pub(super) fn end_minority(&mut self) {
        let has_taken_over = !std::mem::take(&mut self.minority.lost_peers).is_empty();
        if has_taken_over && !self.minority.backlogs.is_empty() {
            let source = WalLocation::own_wal_of(&self.node_name);
            let targets = self.group_by_shard(&[EVERY_TARGET]);
            let wait = self.new_wait(source, fence_id_at(self.now.unix_ms), targets);
            self.close_fence(&OWN_WAL, wait);
        }
    }

    /// Records whether this node has lost its quorum, and if so, notes the current backlogs. It may
    /// learn of no others later, because it makes no requests while its samples are held back, and
    /// has no peer to ask.
    pub(super) fn set_isolated(&mut self, is_isolated: bool) {
        self.minority.is_isolated = is_isolated;
        if !is_isolated {
            return;
        }
        let before_ms = self.now.unix_ms - NORMAL_LAG_MS_MAX;
        let request = ShardRequest::QueueStates(before_ms);
        self.ask_shards(&OWN_WAL, request, Pending::IsolationCheck(before_ms));
    }

    pub(super) fn record_backlogs_at_isolation(&mut self, before_ms: i64, reply: Reply) {
        let mut behind = self.unacknowledged_before(before_ms);
        behind.extend(self.unreachable_endpoints.iter().cloned());
        if let Reply::ShardStates(shards) = reply {
            behind.extend(receivers::blocked_entries(&shards, true, self.now.unix_ms));
        }
        let until_ms = self.now.monotonic_ms + HEALTHY_ENDPOINT_WAIT_MS;
        let all = self.endpoints.iter().filter(|_| !behind.is_empty());
        self.minority.backlogs = all
            .map(|endpoint| (endpoint.identity.clone(), until_ms))
            .collect();
        self.minority.update_backlogs(behind, self.now.monotonic_ms);
    }
}
