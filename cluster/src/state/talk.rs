//! Table exchange: builds the messages that compare two membership tables, and merges the received
//! entries.
//!
//! Tables are compared by one hash per part (hash bucket), so that the cost of an exchange depends
//! only on the differences. The initiator sends these hashes (a `Sketch`); the peer lists its
//! entries in the parts that differ; the initiator sends the entries that the peer lacks, and
//! requests those that it lacks itself.

use super::messages::{Cluster, Crash, Delta, Part, Sketch, Summary, Wants};
use super::table::{self, MergeOutcome};
use super::{Event, State, plan};
use crate::limits::is_incarnation;
use crate::now::Now;
use std::collections::HashSet;
use std::sync::Arc;

/// A clock skew above this value causes a warning.
const SKEW_WARNING_MS: i64 = 500;
/// After a warning about clock skew, another is given only once the skew has fallen below this
/// value.
const SKEW_SETTLED_MS: i64 = 400;

impl State {
    /// This node's summary, to be sent in an exchange. `to` is the peer's name, if known.
    pub fn summary(&self, to: Option<&str>, now: Now) -> Summary {
        let of_them = to.and_then(|name| self.table.member(name));
        let in_time = of_them.filter(|member| plan::may_confirm(member, now));
        Summary {
            name: self.own.name.clone(),
            incarnation: self.own.incarnation,
            gossip_address: self.own.gossip_address,
            cluster: self.cluster(),
            unix_ms: now.unix_ms,
            is_published: self.join.is_published(),
            digest: self.digest(),
            has_of_you: in_time.map(|member| (member.incarnation, member.version)),
        }
    }

    /// One hash for each part (hash bucket) of the table. They are sent first in an exchange.
    pub fn sketch(&self) -> Sketch {
        self.table.sketch()
    }

    /// The reply to the hashes of a peer's table (`sketch`): the whole table for a peer outside
    /// this cluster, or else a list of the entry versions in the hash buckets that differ.
    pub fn answer(&self, theirs: &Summary, sketch: &Sketch) -> (Delta, Part) {
        let Some(mine) = self.cluster() else {
            return (Delta::nothing(None), Part::default());
        };
        match theirs.cluster {
            Some(other) if other.founder == mine.founder => {
                let is_same = theirs.digest == self.digest_with_size_class(other.size_class);
                let part = if is_same {
                    Part::default()
                } else {
                    self.table.differing_versions(sketch)
                };
                (Delta::nothing(Some(mine)), part)
            }
            other => (self.table_for_joiner(mine, other, theirs), Part::default()),
        }
    }

    /// Compares a peer's list of entry versions (`part`) with this table. Returns the entries that
    /// the peer lacks, and those to request from it.
    pub fn counter(&self, theirs: &Summary, part: &Part) -> (Delta, Wants) {
        let Some(mine) = self.cluster() else {
            return (Delta::nothing(None), Wants::default());
        };
        match theirs.cluster {
            Some(other) if other.founder == mine.founder => self.table.reconcile(mine, part),
            other => (self.table_for_joiner(mine, other, theirs), Wants::default()),
        }
    }

    /// The entries that the peer requested. If this node has found its cluster since the exchange
    /// began, the peer gets the whole table. Otherwise the peer would join with an empty table, and
    /// act as if it were the only member.
    pub fn requested(&self, theirs: &Summary, wants: &Wants) -> Delta {
        let Some(mine) = self.cluster() else {
            return Delta::nothing(None);
        };
        match theirs.cluster {
            Some(other) if other.founder == mine.founder => {
                self.table.requested_entries(mine, wants)
            }
            other => self.table_for_joiner(mine, other, theirs),
        }
    }

    /// The whole table, if the peer is going to join this cluster.
    fn table_for_joiner(&self, mine: Cluster, other: Option<Cluster>, theirs: &Summary) -> Delta {
        if other.is_some_and(|other| other.is_before(&mine)) {
            Delta::nothing(Some(mine))
        } else {
            self.table.all_entries(mine, theirs)
        }
    }

    /// Merges table entries from a peer. If the same message has the peer's `Summary`, call this
    /// method first and `heard` second.
    pub fn merge(&mut self, delta: Delta, now: Now) {
        self.detect_pause(now);
        if self.join.is_refused() || !self.join_if_preferred(&delta, now) {
            return;
        }
        // A dead member must not come back as alive because the declaration of its death has
        // expired.
        let is_over = |crash: &&Arc<Crash>| table::is_crash_expired(crash, now.unix_ms);
        let over = delta.crashes.iter().filter(is_over);
        let over: HashSet<(Arc<str>, u64)> = over
            .map(|crash| (crash.name.clone(), crash.incarnation))
            .collect();
        // Merge the member entries first: whether a declaration that a node is dead is kept depends
        // on that node's entry.
        for member in delta.members {
            if Some(member.founder) != self.founder()
                || over.contains(&(member.name.clone(), member.incarnation))
            {
                continue;
            }
            if member.name == self.own.name && self.join.is_published() {
                self.resolve_name_conflict(&member, now);
                continue;
            }
            let put = self.table.put(member.clone(), now.unix_ms);
            if put == MergeOutcome::OwnersAffected {
                self.derived.mark_stale();
            }
            if put != MergeOutcome::Unchanged && member.name != self.own.name {
                // A newly learned incarnation counts as silent only from now on.
                self.peers
                    .at_incarnation(&member.name, member.incarnation, now);
                self.join.note_address(member.gossip_address);
                self.record_if_late(&member, now);
            }
        }
        for crash in delta.crashes {
            if self.table.put_crash(crash, now.unix_ms) {
                self.derived.mark_changed();
            }
        }
        self.settle(now);
    }

    /// Records what a peer says about itself.
    ///
    /// `round_trip_ms` is `None` unless the summary is the response to a message of this node. Call
    /// [`State::answered`] too if the peer has nothing more to send.
    pub fn heard(&mut self, theirs: &Summary, round_trip_ms: Option<u64>, now: Now) {
        self.detect_pause(now);
        if theirs.name == self.own.name {
            self.check_name_conflict(theirs);
            self.refresh(now);
            return;
        }
        if !is_incarnation(theirs.incarnation, now.unix_ms) {
            return;
        }
        if self.founder().is_some() && !theirs.is_published {
            // Ignore a peer that has not published its member entry yet. Until it does, the cluster
            // goes by the peer's previous incarnation.
            return;
        }
        let mine = self.founder();
        let same = theirs.cluster.filter(|other| Some(other.founder) == mine);
        if let Some(same) = same {
            self.join.raise_size_class(same.size_class);
        }
        let Some(peer) = self
            .peers
            .at_incarnation(&theirs.name, theirs.incarnation, now)
        else {
            return;
        };
        peer.record_summary(theirs, round_trip_ms, now);
        if same.is_some() {
            peer.confirmed_version = peer.confirmed_version.max(theirs.has_of_you);
        }
        if let Some(skew_ms) = peer.skew_ms {
            // A busy peer responds late, which may look like a skew of half the round trip.
            let uncertainty_ms = peer.round_trip_ms.unwrap_or(0) / 2;
            let is_far = skew_ms
                .saturating_abs()
                .saturating_sub_unsigned(uncertainty_ms)
                > SKEW_WARNING_MS;
            if is_far && !peer.is_skew_reported {
                let name = theirs.name.clone();
                self.events.push(Event::SkewWarning { name, skew_ms });
            }
            let is_near = skew_ms.saturating_abs() < SKEW_SETTLED_MS;
            peer.is_skew_reported = is_far || peer.is_skew_reported && !is_near;
        }
        self.settle(now);
    }

    /// Records that a peer has sent everything that this node lacked.
    pub fn answered(&mut self, round_trip_ms: u64, now: Now) {
        self.detect_pause(now);
        self.resume_on_response(round_trip_ms, now);
        self.settle(now);
    }
}
