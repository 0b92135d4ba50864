//! Checks in debug builds that the parts of the state fit together, so that a simulation stops
//! where a fault begins.
//!
//! No check visits all members, and none can fail because of what a peer sends.

use super::State;
use crate::member::{Member, Stage};
use crate::now::Now;

/// Facts about the past that only the invariant checks read.
#[derive(Debug)]
pub(super) struct InvariantHistory {
    /// This node's incarnation at the last check.
    incarnation: u64,
    /// Whether the table has ever rejected an entry that this node wrote, because its
    /// incarnation or version was beyond the limit. Peers can cause such a rejection. The entry
    /// under this node's name may then be outdated or written by another process.
    has_rejected_write: bool,
}

impl InvariantHistory {
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            has_rejected_write: false,
        }
    }

    pub(super) fn note_rejected_write(&mut self) {
        self.has_rejected_write = true;
    }

    pub(super) fn leave_cluster(&mut self) {
        self.has_rejected_write = false;
    }
}

impl State {
    /// Checks the invariants that must hold whenever the state has finished processing an input.
    pub(super) fn check_invariants(&mut self) {
        let is_large = self.is_large();
        let is_published = self.join.is_published();
        self.join.check_invariants();
        self.derived.check_invariants(is_large, self.may_gossip());
        self.gossip.check_invariants(is_large, is_published);
        self.quorum.check_invariants();
        let before = std::mem::replace(&mut self.history.incarnation, self.own.incarnation);
        debug_assert!(
            before <= self.own.incarnation,
            "BUG: the incarnation decreased"
        );
        debug_assert!(
            self.founder().is_some() || self.table.len() == 0,
            "BUG: the table has members although this node is in no cluster"
        );
        debug_assert!(
            is_published || !self.plan.has_proposal(),
            "BUG: this node proposed a change before publishing its membership entry"
        );
        if is_published {
            self.check_own_entry();
        }
    }

    fn check_own_entry(&self) {
        let own = self.table.member(&self.own.name);
        debug_assert!(
            own.is_none_or(|member| member.incarnation <= self.own.incarnation),
            "BUG: this node's membership entry has a higher incarnation than the node"
        );
        if self.history.has_rejected_write {
            return;
        }
        debug_assert!(
            own.is_some_and(|member| member.gossip_address == self.own.gossip_address),
            "BUG: the published entry is not in the table"
        );
        let current = own.filter(|member| member.incarnation == self.own.incarnation);
        let next = current.and_then(|member| member.next.as_ref());
        debug_assert!(
            !self.plan.has_proposal() || next.is_some_and(|next| !next.is_agreed),
            "BUG: the pending proposal is missing from this node's membership entry"
        );
    }

    /// Checks that `new` may replace this node's entry.
    pub(super) fn check_write(&self, new: &Member, now: Now) {
        debug_assert!(
            new.name == self.own.name
                && new.incarnation == self.own.incarnation
                && Some(new.founder) == self.founder(),
            "BUG: writing an entry that is not this node's"
        );
        let Some(old) = self.table.member(&self.own.name) else {
            return;
        };
        // The version need not rise if it is already `u64::MAX`, which can happen when it was taken
        // over from another process's entry.
        debug_assert!(
            (new.incarnation, new.version) > (old.incarnation, old.version)
                || old.version == u64::MAX,
            "BUG: the entry's version did not rise"
        );
        if new.incarnation != old.incarnation {
            return;
        }
        let was_agreed = old.next.as_ref().filter(|next| next.is_agreed);
        // An inactive state is dated anew before it expires.
        let is_kept = |stage: &Stage| *stage == new.now || !stage.is_active && !new.now.is_active;
        debug_assert!(
            was_agreed.is_none_or(|next| next.stage.from_ms <= now.unix_ms && is_kept(&next.stage)),
            "BUG: an agreed change was withdrawn"
        );
        // An agreed change that lies in the future must have been proposed first. Changes of a node
        // that is alone need no proposal, but they take effect at once.
        let ahead = new.next.as_ref();
        let ahead = ahead.filter(|next| next.is_agreed && next.stage.from_ms > now.unix_ms);
        let proposed = old.next.as_ref().map(|next| &next.stage);
        debug_assert!(
            ahead.is_none_or(|next| proposed == Some(&next.stage)),
            "BUG: a change was agreed that was not proposed"
        );
    }
}
