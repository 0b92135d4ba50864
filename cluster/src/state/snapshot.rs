//! Snapshots of a node's state, for the status pages.

use super::State;
use super::messages::Crash;
use crate::member::{Founder, Member};
use crate::now::Now;
use serde::Serialize;
use std::sync::Arc;

/// What a node knows at one moment.
#[derive(Debug, Clone, Serialize)]
pub struct Snapshot {
    /// The name of this node.
    pub me: Arc<str>,
    /// The incarnation of this node.
    pub incarnation: u64,
    /// This node's cluster; `None` while it is still looking for one.
    pub founder: Option<Founder>,
    /// The digest of this node's table.
    pub digest: u64,
    /// Whether this node reaches too few members to declare any dead.
    pub is_isolated: bool,
    /// Whether this node was paused and is waiting for a peer to respond.
    pub is_standing_still: bool,
    /// Why this node is not scraping yet; `None` if it is scraping or leaving.
    pub waits_for: Option<WaitsFor>,
    /// All members, including this node, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The declarations that a node is dead, newest first.
    pub crashes: Vec<CrashStatus>,
}

/// What has to happen before a node scrapes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitsFor {
    /// Other nodes have to respond.
    Cluster,
    /// Service discovery has to return its first results.
    Discovery,
    /// The cluster has to reach its minimum number of nodes.
    Size,
    /// The other members have to confirm this node's join, or the agreed time has to arrive.
    Agreement,
}

/// A member as this node sees it.
#[derive(Debug, Clone, Serialize)]
pub struct MemberStatus {
    /// The member's entry in the table.
    pub member: Arc<Member>,
    /// The member's state as this node sees it.
    pub state: MemberState,
    /// When this node last heard from the member, in ms since the Unix epoch. `None` if it never
    /// has, or if the member is this node.
    pub last_contact_ms: Option<i64>,
    /// The member's clock minus this node's.
    pub skew_ms: Option<i64>,
    /// The round trip time of the last table exchange with the member.
    pub round_trip_ms: Option<u64>,
    /// Whether the member has the latest version of this node's entry.
    pub is_up_to_date: bool,
}

/// A member's state, as shown in metrics and on status pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// The member does not scrape yet.
    Joining,
    /// The member scrapes its share of the targets.
    Active,
    /// The member is leaving, and scrapes until an agreed time.
    Leaving,
    /// The member has left gracefully.
    Left,
    /// The member does not respond, but has not been declared dead.
    Suspect,
    /// The member was declared dead.
    Dead,
}

impl MemberState {
    /// The state's name in metrics and on status pages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
        }
    }
}

/// A declaration that a node is dead, and whether it is valid.
#[derive(Debug, Clone, Serialize)]
pub struct CrashStatus {
    /// The declaration, as stored in the membership table.
    pub crash: Arc<Crash>,
    /// False if the declaration is ignored, because the winning side of a partition had declared
    /// its author dead.
    pub is_valid: bool,
}

impl State {
    /// A snapshot of the cluster's state, for status pages.
    pub fn snapshot(&self, now: Now) -> Snapshot {
        let members = self.table.members();
        let is_valid = |crash: &Arc<Crash>| {
            let valid = self
                .derived
                .dead()
                .declarations(&crash.name, crash.incarnation);
            valid.iter().any(|other| other == crash)
        };
        let mut crashes: Vec<CrashStatus> = self
            .table
            .crashes()
            .map(|crash| CrashStatus {
                crash: crash.clone(),
                is_valid: is_valid(crash),
            })
            .collect();
        crashes.sort_by_key(|status| std::cmp::Reverse(status.crash.made_ms));
        Snapshot {
            me: self.own.name.clone(),
            incarnation: self.own.incarnation,
            founder: self.founder(),
            digest: self.digest(),
            is_isolated: self.quorum.is_isolated(),
            is_standing_still: self.is_standing_still(),
            waits_for: self.waits_for(now),
            members: members.map(|member| self.status(member, now)).collect(),
            crashes,
        }
    }

    fn status(&self, member: &Arc<Member>, now: Now) -> MemberStatus {
        let is_me = member.name == self.own.name;
        let peer = self.peers.get(&member.name);
        let own = self.table.member(&self.own.name);
        let entry = own.map(|member| (member.incarnation, member.version));
        MemberStatus {
            member: member.clone(),
            state: self.member_state(member, now),
            last_contact_ms: peer.and_then(|peer| peer.last_contact).map(|at| at.unix_ms),
            skew_ms: peer.and_then(|peer| peer.skew_ms),
            round_trip_ms: peer.and_then(|peer| peer.round_trip_ms),
            is_up_to_date: is_me
                || peer.is_some_and(|peer| entry.is_some_and(|entry| peer.has_confirmed(entry))),
        }
    }

    fn member_state(&self, member: &Arc<Member>, now: Now) -> MemberState {
        let is_active = member.stage_at(now.unix_ms).is_active;
        let will_be = member.next.as_ref().map(|next| next.stage.is_active);
        let is_me = member.name == self.own.name;
        let is_down = self
            .peers
            .get(&member.name)
            .is_some_and(|p| p.has_detector_report && !p.is_up);
        let is_down =
            is_down || self.quorum.is_isolated() && is_active && self.is_silent(member, now);
        if self.is_dead(member) {
            MemberState::Dead
        } else if !is_me && is_down && (is_active || will_be == Some(true)) {
            MemberState::Suspect
        } else if is_active && will_be == Some(false) {
            MemberState::Leaving
        } else if is_active {
            MemberState::Active
        } else if will_be == Some(false) || is_down || self.has_left(member) {
            MemberState::Left
        } else {
            MemberState::Joining
        }
    }

    /// Whether an inactive member has left, rather than not joined yet. Only a member that was once
    /// active has a weight or jobs in its entry.
    fn has_left(&self, member: &Member) -> bool {
        member.next.is_none() && (member.now.weight > 0 || !member.now.jobs.is_empty())
    }

    fn waits_for(&self, now: Now) -> Option<WaitsFor> {
        if !self.join.is_published() && self.founder().is_none() {
            return Some(WaitsFor::Cluster);
        }
        let own = self.table.member(&self.own.name);
        let own = own.filter(|_| self.join.is_published());
        let is_dead =
            self.join.is_waiting_to_rejoin() || own.is_some_and(|member| self.is_dead(member));
        if !is_dead && own.is_some_and(|member| member.stage_at(now.unix_ms).is_active) {
            return None;
        }
        match self.plan.desired() {
            None => Some(WaitsFor::Discovery),
            Some(desired) if !desired.is_active => None,
            // The node was declared dead and is waiting to rejoin.
            Some(_) if is_dead => Some(WaitsFor::Agreement),
            Some(_) if own.is_none() => Some(WaitsFor::Cluster),
            Some(_) if own.is_some_and(|member| member.next.is_none()) => Some(WaitsFor::Size),
            Some(_) => Some(WaitsFor::Agreement),
        }
    }
}
