//! Chooses the members to tell of this node's change, and checks whether all have confirmed it.

use super::COMPACT_AFTER_MS;
use crate::member::Member;
use crate::now::Now;
use crate::state::State;
use core::net::SocketAddr;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The retry interval for contacting a peer that has not confirmed this node's change.
const RETRY_MS: u64 = 150;
/// In a large cluster, the retry interval for contacting a peer that has not confirmed this node's
/// change.
const LARGE_CLUSTER_RETRY_MS: u64 = 1_000;
/// In a large cluster, the number of peers that a change is pushed to.
const GOSSIP_FANOUT: usize = 4;
/// How long a large cluster relies on gossip before it polls for missing confirmations.
const POLL_AFTER_MS: u64 = 2_000;
/// The number of members that are asked for their confirmation at a time in a large cluster.
const POLLED_MEMBERS: usize = 4;
/// In a large cluster, only about this many nodes poll for confirmations at the same time, however
/// many have proposed a change.
const POLLING_PROPOSERS: u64 = 4;
/// The interval between polls.
const POLL_INTERVAL_MS: u64 = 200;

/// The progress of collecting confirmations.
#[derive(Debug, Default)]
pub(super) struct Polling {
    /// When a large cluster may next poll for confirmations; monotonic.
    next_poll_ms: u64,
    /// In a large cluster: a version of this node's entry, and the peers that it is pushed to.
    pushed_to: (u64, Vec<Arc<str>>),
    /// The member whose confirmation was missing at the last check.
    unconfirmed_member: Option<Arc<str>>,
}

impl State {
    /// Whether a change needs a member's confirmation. A large cluster skips members that have not
    /// yet proposed to start scraping: they learn of all changes later, while they collect
    /// confirmations for their own proposal.
    fn is_waited_for(&self, member: &Member, now: Now) -> bool {
        (!self.is_large() || member.latest_stage().is_some()) && self.must_confirm(member, now)
    }

    pub(super) fn is_confirmed_by_all(&mut self, entry: (u64, u64), now: Now) -> bool {
        let is_unconfirmed = |member: &&Arc<Member>| {
            let peer = self.peers.get(&member.name);
            !peer.is_some_and(|peer| peer.has_confirmed(entry)) && self.is_waited_for(member, now)
        };
        // Resume at the member that was missing last time; those before it had confirmed.
        let before = self
            .plan
            .polling
            .unconfirmed_member
            .as_deref()
            .unwrap_or("");
        let missing = self.table.members_from(before).find(is_unconfirmed);
        self.plan.polling.unconfirmed_member = missing.map(|member| member.name.clone());
        self.plan.polling.unconfirmed_member.is_none()
    }

    /// The peers to contact about this node's pending or recently agreed change.
    pub(in crate::state) fn peers_to_notify(&mut self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        let own = self.table.member(&self.own.name);
        let Some(own) = own.filter(|_| self.join.is_published()) else {
            return Vec::new();
        };
        let is_open = own.next.as_ref().is_some_and(|next| {
            !next.is_agreed || next.stage.from_ms.saturating_add(COMPACT_AFTER_MS) > now.unix_ms
        });
        if !is_open {
            return Vec::new();
        }
        let entry = (own.incarnation, own.version);
        let needs_entry = |other: &&Arc<Member>, retry_ms| {
            let peer = self.peers.get(&other.name);
            peer.is_none_or(|peer| !peer.has_confirmed(entry) && peer.is_retry_due(retry_ms, now))
        };
        let address = |other: &Arc<Member>| (other.name.clone(), other.gossip_address);
        if !self.is_large() {
            let unconfirmed = self
                .confirmers(now)
                .filter(|other| needs_entry(other, RETRY_MS));
            return unconfirmed.map(address).collect();
        }
        // Rely on gossip first: if every proposer asked every member, the cost would be quadratic.
        let is_gossiping = now.monotonic_ms.saturating_sub(self.plan.written_ms) < POLL_AFTER_MS;
        if !is_gossiping && now.monotonic_ms < self.plan.polling.next_poll_ms {
            return Vec::new();
        }
        let random_rank = |member: &Member, seed: u64| {
            xxh3_64_with_seed(member.name.as_bytes(), self.own.seed ^ seed)
        };
        if is_gossiping {
            if self.plan.polling.pushed_to.0 != entry.1 {
                let mut others: Vec<&Arc<Member>> = self.confirmers(now).collect();
                others.sort_by_cached_key(|other| random_rank(other, entry.1));
                let pushed_to = others
                    .into_iter()
                    .take(GOSSIP_FANOUT)
                    .map(|other| other.name.clone());
                self.plan.polling.pushed_to = (entry.1, pushed_to.collect());
            }
            let pushed_to = self.plan.polling.pushed_to.1.iter();
            let pushed_to = pushed_to.filter_map(|name| self.table.member(name));
            let pushed_to = pushed_to.filter(|other| needs_entry(other, LARGE_CLUSTER_RETRY_MS));
            return pushed_to.map(address).collect();
        }
        self.plan.polling.next_poll_ms = now.monotonic_ms.saturating_add(POLL_INTERVAL_MS);
        // Only a few proposers poll; gossip carries the confirmations to the others.
        let is_new = |member: &&Arc<Member>| {
            let next = member.next.as_ref();
            next.is_some_and(|next| {
                next.stage.from_ms.saturating_add(COMPACT_AFTER_MS) > now.unix_ms
            })
        };
        let changes = self.table.members().filter(is_new).count().max(1) as u64;
        if random_rank(own, now.monotonic_ms) % changes >= POLLING_PROPOSERS {
            return Vec::new();
        }
        // Start at a random member, which is cheaper than shuffling all.
        let roster = self.gossip.roster();
        let seed = self.own.seed ^ self.plan.polling.next_poll_ms;
        let first = xxh3_64_with_seed(&[], seed) % (roster.len() as u64).max(1);
        let first = roster.get(first as usize).map_or("", |(name, _)| name);
        let unconfirmed = self.table.members_from(first);
        let unconfirmed = unconfirmed
            .filter(|o| needs_entry(o, LARGE_CLUSTER_RETRY_MS) && self.is_waited_for(o, now));
        unconfirmed.take(POLLED_MEMBERS).map(address).collect()
    }
}
