//! Learns from all local WALs and from some peers which endpoints and tenants get 429 or 5xx.
//!
//! A WAL whose samples are all held back makes no requests, and empty probes are not throttled.
//! Without this information, its fences would stop waiting for a silent node in the middle of an
//! outage.

use super::stalls::PROGRESS_REVIEW_MS;
use super::{Custody, Pending};
use crate::effects::{Effect, Member, PeerRequest, Reply, ShardRequest, Ticket};
use crate::protocol::{SendOutcome, WalId, split_entry};
use ringscrape_remote_write::LastAnswer;

/// The most peers that are asked which endpoints and tenants are throttled.
const PEERS_MAX: usize = 5;
/// How long a reported outcome stays valid. The peers are asked again before it expires.
const OUTCOME_VALID_MS: u64 = 10_000;

impl Custody {
    /// Whether the endpoint has recently accepted samples on any node, so that its failures do not
    /// concern all tenants.
    pub(super) fn accepts_other_tenants(&self, identity: &str) -> bool {
        self.recent_outcomes
            .contains_key(&SendOutcome::Accepted(identity.to_owned()))
    }

    /// The endpoints and tenants that have lately got 429 or 5xx on any node.
    pub(super) fn throttled_entries(&mut self) -> Vec<String> {
        self.recent_outcomes
            .retain(|_, until_ms| self.now.monotonic_ms < *until_ms);
        let entries = self
            .recent_outcomes
            .keys()
            .filter_map(|outcome| match outcome {
                SendOutcome::Throttled(entry) => Some(entry.clone()),
                SendOutcome::Accepted(_) => None,
            });
        entries.collect()
    }

    pub(super) fn poll_peers_for_throttling(&mut self, members: &[Member]) {
        let peers = members
            .iter()
            .filter(|member| member.is_running)
            .take(PEERS_MAX);
        for node in peers
            .map(|member| member.name.clone())
            .chain([self.node_name.clone()])
        {
            let effect = |ticket| Effect::AskPeer(ticket, node, PeerRequest::Throttled);
            self.start_effect(effect, Pending::Throttled);
        }
    }

    pub(super) fn on_throttled(&mut self, reply: Reply) {
        if let Reply::Throttled(all) = reply {
            let until_ms = self.now.monotonic_ms + OUTCOME_VALID_MS;
            self.recent_outcomes
                .extend(all.into_iter().map(|outcome| (outcome, until_ms)));
        }
    }

    /// Asks the shards of each WAL in `wals_left` in turn how their requests have ended, and then
    /// responds with all outcomes.
    pub(super) fn respond_to_throttled(
        &mut self,
        ticket: Ticket,
        mut wals_left: Vec<WalId>,
        found: Vec<SendOutcome>,
    ) {
        let Some(wal) = wals_left.pop() else {
            return self.finish_ticket(ticket, Reply::Throttled(found));
        };
        let pending = Pending::ThrottledResponse {
            ticket,
            wals_left,
            found,
        };
        self.ask_shards(&wal, ShardRequest::QueueStates(i64::MIN), pending);
    }

    pub(super) fn outcomes_in(&self, reply: Reply) -> Vec<SendOutcome> {
        let Reply::ShardStates(shards) = reply else {
            return Vec::new();
        };
        let since_ms = self.now.unix_ms.saturating_sub_unsigned(PROGRESS_REVIEW_MS);
        let is_throttled = |response: &LastAnswer| {
            response.at_ms > since_ms && matches!(response.status, 429 | 500..)
        };
        let is_accepted = |response: &LastAnswer| {
            response.status / 100 == 2
                && response.at_ms.abs_diff(self.now.unix_ms) < OUTCOME_VALID_MS
        };
        let mut found = Vec::new();
        for mut shard in shards {
            let accepting = shard
                .endpoints
                .iter()
                .filter(|state| state.response.iter().any(is_accepted));
            found.extend(accepting.map(|state| SendOutcome::Accepted(state.identity.clone())));
            shard
                .endpoints
                .retain(|state| state.error.iter().any(is_throttled));
            let fails = |name| shard.endpoints.iter().any(|state| state.identity == name);
            let failing = shard
                .lagging
                .iter()
                .filter(|entry| fails(split_entry(entry).0));
            found.extend(failing.cloned().map(SendOutcome::Throttled));
        }
        found
    }
}
