//! A node's replicated state: maintains the membership table from peers' reports and from the state
//! that this node wants to have. From the table it derives who owns each target over time (the
//! timeline) and which peers to contact next.
//!
//! Nodes exchange `messages`, built in `talk`, until their membership tables (`table`) are equal.
//! From the table, `derived` computes which nodes are dead (`crashes`) and who owns the targets
//! (`views`). A node joins in `start`, proposes changes in `plan`, and detects crashes in
//! `isolation`; `settle` runs these steps in order.
//!
//! Each part of the state keeps its fields private to its module. Debug builds check the
//! `invariants` between the parts.

mod clock;
mod crashes;
mod derived;
pub mod events;
mod followers;
mod invariants;
mod isolation;
mod lead;
pub mod messages;
mod pause;
mod peers;
mod plan;
mod quorum;
mod settle;
pub mod snapshot;
mod spread;
mod start;
mod table;
mod talk;
#[cfg(test)]
mod tests;
mod views;

#[allow(deprecated)]
pub use crate::compat::{Wish, state::Known};
use crate::limits::is_incarnation;
use crate::member::{HeavyTarget, JobVersion, Member};
use crate::now::{ClockWatch, Now};
use crate::timeline::Timeline;
use core::net::SocketAddr;
use derived::Derived;
pub use events::{Death, Event, Refusal};
use invariants::InvariantHistory;
pub use isolation::ForgetError;
pub use messages::{Cluster, Crash, Delta, MemberVersion, Part, Side, Sketch, Summary, Wants};
use pause::Pause;
use peers::{Peer, Peers};
use plan::Plan;
use quorum::Quorum;
use settle::Schedule;
pub use snapshot::{MemberState, Snapshot};
use spread::Gossip;
use start::JoinState;
use std::sync::Arc;
use table::Table;

/// A node's identity and fixed settings.
#[derive(Debug, Clone)]
pub struct Own {
    /// The node's name, unique in the cluster.
    pub name: Arc<str>,
    /// The address at which other nodes send datagrams and open streams to this node.
    pub gossip_address: SocketAddr,
    /// The address at which other nodes reach this node's HTTP API, as `host:port`.
    pub http_address: Arc<str>,
    /// The node's zone; empty if it has none.
    pub zone: Arc<str>,
    /// The version of ringscrape that the node runs; for display only.
    pub software: Arc<str>,
    /// The node's incarnation number, which must exceed all earlier ones under this name. Use the
    /// last stored incarnation plus 1, or the Unix time in ms if that is larger.
    pub incarnation: u64,
    /// How long a node may be silent until the failure detector says it is down.
    pub detection_ms: u64,
    /// A random seed for choosing peers and for the cluster's id.
    pub seed: u64,
    /// The minimum cluster size before this node starts scraping; 0 for no minimum.
    pub wait_for_size: u32,
    /// How long to wait for `wait_for_size` nodes; 0 waits for ever.
    pub wait_timeout_ms: u64,
}

/// The state that the engine wants its node to have in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredState {
    /// Whether the node should scrape: true once service discovery has returned its first results,
    /// false to leave the cluster.
    pub is_active: bool,
    /// The node's capacity, relative to the other nodes.
    pub weight: u32,
    /// The jobs that the node can scrape, sorted by job.
    pub jobs: Arc<[JobVersion]>,
    /// The node's report of its expensive targets and its load estimates, sorted; `None` keeps the
    /// previous report. Change the report rarely: all members have to confirm each change.
    pub heavy: Option<Arc<[HeavyTarget]>>,
}

/// One node's copy of the membership table, and the state machine that maintains it.
///
/// The caller runs `tick` at `next_due_ms`. After calling any method, the caller starts a table
/// exchange with each peer that `to_exchange_with` returns, and calls `take_events`. For each
/// received message, the caller passes in the table entries (`Delta`) first and the sender's
/// `Summary` second.
#[derive(Debug)]
pub struct State {
    own: Own,
    join: JoinState,
    table: Table,
    derived: Derived,
    peers: Peers,
    plan: Plan,
    gossip: Gossip,
    quorum: Quorum,
    pause: Pause,
    clock: ClockWatch,
    schedule: Schedule,
    history: InvariantHistory,
    events: Vec<Event>,
}

/// A cluster with more members than this is "large": its nodes contact a random sample of members
/// and rely on gossip, instead of asking every member.
const SMALL_CLUSTER_MEMBERS_MAX: usize = 33;
/// The maximum number of concurrent table exchanges with peers.
const EXCHANGES_MAX: usize = 32;
/// The maximum number of concurrent table exchanges while a node of a large cluster checks whether
/// it reaches a quorum.
const QUORUM_EXCHANGES_MAX: usize = 64;
/// An exchange without a response within this time is no longer counted as under way.
const EXCHANGE_TIMEOUT_MS: u64 = 1_000;
/// The retry interval for contacting a peer while this node is joining.
const JOIN_RETRY_MS: u64 = 300;

impl State {
    /// Creates the state of a node that has not joined a cluster yet; see
    /// [`State::join_round_over`].
    pub fn new(own: Own, now: Now) -> Self {
        Self {
            derived: Derived::new(own.name.clone()),
            history: InvariantHistory::new(own.incarnation),
            own,
            join: JoinState::default(),
            table: Table::default(),
            peers: Peers::default(),
            plan: Plan::default(),
            gossip: Gossip::default(),
            quorum: Quorum::default(),
            pause: Pause::default(),
            clock: ClockWatch::new(now),
            schedule: Schedule::new(now),
            events: Vec::new(),
        }
    }

    /// The node's identity and fixed settings.
    pub fn own(&self) -> &Own {
        &self.own
    }

    /// The current incarnation, which rises when others declare this node dead.
    pub fn incarnation(&self) -> u64 {
        self.own.incarnation
    }

    /// The digest of the membership table, or 0 without a cluster. Every packet carries it, and
    /// peers whose digests differ start exchanging table entries.
    pub fn digest(&self) -> u64 {
        self.digest_with_size_class(self.join.size_class())
    }

    /// The digest that the table would have with this `size_class` (the base-2 logarithm of the
    /// cluster's peak size).
    fn digest_with_size_class(&self, size_class: u8) -> u64 {
        let founder = self.founder();
        founder.map_or(0, |founder| {
            let of_cluster = founder.id.wrapping_add(u64::from(size_class) << 1) | 1;
            self.table.digest().wrapping_add(of_cluster)
        })
    }

    /// Whether extra gossip is due, because the table of a large cluster has just changed.
    pub fn is_spreading(&self, now: Now) -> bool {
        self.gossip.has_recent_change(now) && self.is_large() && self.may_gossip()
    }

    fn is_large(&self) -> bool {
        self.table.len() > SMALL_CLUSTER_MEMBERS_MAX
    }

    /// Whether this node may gossip. It must first know that no other node has its name.
    pub fn may_gossip(&self) -> bool {
        self.join.is_published() && !self.join.is_refused()
    }

    /// Records an authenticated datagram. `digest` is the digest of the sender's membership table,
    /// and `followers` is a bitmap of the members that are known to have that table.
    pub fn contact(
        &mut self,
        name: &str,
        incarnation: u64,
        digest: u64,
        followers: &[u8],
        now: Now,
    ) {
        self.detect_pause(now);
        let Some(peer) = self.peer(name, incarnation, now) else {
            return;
        };
        peer.record_contact(now);
        self.merge_confirmations(digest, followers);
    }

    /// Records that the failure detector reports a node as up.
    pub fn up(&mut self, name: &str, incarnation: u64, now: Now) {
        self.detect_pause(now);
        if let Some(peer) = self.peer(name, incarnation, now) {
            peer.record_detector_report(true, now);
        }
        self.settle(now);
    }

    /// Records that the failure detector reports a node as down.
    pub fn down(&mut self, name: &str, incarnation: u64, now: Now) {
        self.detect_pause(now);
        if let Some(peer) = self.peer(name, incarnation, now) {
            peer.record_detector_report(false, now);
            // While polling is on, the next tick is scheduled sooner.
            self.quorum.set_polling(true);
        }
        self.settle_all(true, now);
    }

    /// Raises and returns the incarnation, keeping the node's targets. Call it when a peer's
    /// failure detector reports this node as down but no node has declared it dead.
    pub fn renew(&mut self, now: Now) -> u64 {
        self.detect_pause(now);
        self.renew_incarnation(now);
        self.settle(now);
        self.own.incarnation
    }

    fn renew_incarnation(&mut self, now: Now) {
        let former = self.own.incarnation;
        self.raise_incarnation(now);
        let raised = Event::IncarnationRaised(self.own.incarnation);
        self.events.push(raised);
        let own = self.table.member(&self.own.name).cloned();
        // Update this node's entry only if it has the incarnation that was just replaced. An even
        // older entry is replaced by `rejoin_after_death` instead.
        let is_replaced =
            |member: &Arc<Member>| self.join.is_published() && member.incarnation == former;
        if let Some(own) = own.filter(is_replaced) {
            let member = Member {
                incarnation: self.own.incarnation,
                ..(*own).clone()
            };
            self.put_own_entry(member, now);
        }
    }

    /// Records that every configured join address has responded or timed out. If no cluster was
    /// found, this node bootstraps one, unless a node with a lower name is also looking for a
    /// cluster.
    pub fn join_round_over(&mut self, now: Now) {
        self.detect_pause(now);
        self.join.end_round();
        self.settle(now);
    }

    /// Sets the state that this node proposes to the cluster.
    pub fn set_desired(&mut self, desired: DesiredState, now: Now) {
        self.detect_pause(now);
        self.plan.set_desired(desired);
        self.settle_all(true, now);
    }

    /// Does the work that is due at `next_due_ms`.
    pub fn tick(&mut self, now: Now) {
        self.detect_pause(now);
        if self.schedule.take_cleanup_due(now) {
            self.table.remove_expired(&self.own.name, now.unix_ms);
            self.table.check_invariants();
            let table = &self.table;
            self.peers
                .remove_expired(|name| table.member(name).is_some(), now);
            // Recompute the timeline of target owners, so that its expired history is dropped too.
            self.derived.mark_changed();
        }
        self.settle_all(true, now);
    }

    /// When to call `tick`, on the monotonic clock.
    pub fn next_due_ms(&self) -> u64 {
        self.schedule.due_ms()
    }

    /// The peers to start a table exchange with now, in addition to those whose table digest
    /// differs. Call this after each tick and each exchange. A peer is returned again only after
    /// its retry interval.
    pub fn to_exchange_with(&mut self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        let mut to_ask = Vec::new();
        if self.quorum.take_poll_due(self.is_large(), now) {
            to_ask = self.peers_to_poll(now);
        }
        to_ask.extend(self.peers_to_notify(now));
        for (name, address) in self.peers_to_contact(now) {
            let peer = self.peers.get(&name);
            if peer.is_none_or(|peer| peer.is_retry_due(JOIN_RETRY_MS, now)) {
                to_ask.push((name, address));
            }
        }
        let under_way = |(_, peer): &(_, &Peer)| peer.has_pending_request(EXCHANGE_TIMEOUT_MS, now);
        let most = match self.quorum.is_polling() && self.is_large() {
            true => QUORUM_EXCHANGES_MAX,
            false => EXCHANGES_MAX,
        };
        if to_ask.is_empty() {
            return to_ask;
        }
        let mut free = most.saturating_sub(self.peers.iter().filter(under_way).count());
        to_ask.retain(|(name, _)| {
            let peer = self.peers.entry(name, now);
            let is_new = free > 0 && peer.requested_ms != Some(now.monotonic_ms);
            if is_new {
                free -= 1;
                peer.requested_ms = Some(now.monotonic_ms);
                peer.unanswered_since_ms.get_or_insert(now.monotonic_ms);
            }
            is_new
        });
        to_ask
    }

    /// The owners of all targets over time. Replaced at each [`Event::TimelineChanged`].
    pub fn timeline(&self) -> &Arc<Timeline> {
        self.derived.timeline()
    }

    /// Whether the timeline of target owners lags behind the membership table, because a large
    /// cluster batches changes.
    pub fn is_timeline_stale(&self) -> bool {
        self.derived.has_batched_changes()
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// The peer's record; `None` for this node itself, or for an outdated or implausible
    /// incarnation.
    fn peer(&mut self, name: &str, incarnation: u64, now: Now) -> Option<&mut Peer> {
        if *name == *self.own.name || !is_incarnation(incarnation, now.unix_ms) {
            return None;
        }
        self.peers.at_incarnation(name, incarnation, now)
    }

    fn is_member_scraping(&self, now: Now) -> bool {
        let own = self.table.member(&self.own.name);
        let scrapes =
            |member: &Arc<Member>| member.stage_at(now.unix_ms).is_active && !self.is_dead(member);
        self.join.is_published() && own.is_some_and(scrapes)
    }

    fn is_dead(&self, member: &Member) -> bool {
        let dead = self.derived.dead();
        !dead
            .declarations(&member.name, member.incarnation)
            .is_empty()
    }
}
