//! Recomputes the dead members and the `Timeline` of target owners when the membership table
//! changes.

use super::crashes::DeadMembers;
use super::messages::Crash;
use super::views::MemberHistories;
use super::{Death, Event, State};
use crate::now::Now;
use crate::timeline::Timeline;
use std::sync::Arc;

/// The minimum time between two recomputations of the target owners in a large cluster.
const REFRESH_MS: u64 = 200;
/// The minimum time between two recomputations of the target owners, per member: their cost grows
/// with the cluster.
const REFRESH_MS_PER_MEMBER: f64 = 0.5;

/// The state that is computed from the membership table, and whether it is up to date.
#[derive(Debug)]
pub(super) struct Derived {
    dead: DeadMembers,
    histories: MemberHistories,
    timeline: Arc<Timeline>,
    /// Whether the membership table has changed since the dead members and the target owners were
    /// computed.
    needs_refresh: bool,
    /// Whether entries of other members have changed. A large cluster applies such changes later,
    /// in a batch.
    has_batched_changes: bool,
    /// When the dead members and the target owners were last computed, in monotonic ms.
    refreshed_ms: u64,
}

impl Derived {
    pub(super) fn new(me: Arc<str>) -> Self {
        Self {
            dead: DeadMembers::default(),
            histories: MemberHistories::default(),
            timeline: Arc::new(Timeline::new(me, vec![(i64::MIN, Arc::default())])),
            needs_refresh: false,
            has_batched_changes: false,
            refreshed_ms: 0,
        }
    }

    pub(super) fn dead(&self) -> &DeadMembers {
        &self.dead
    }

    pub(super) fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline
    }

    /// Whether other members' entries have changed and the batched recomputation is still pending.
    pub(super) fn has_batched_changes(&self) -> bool {
        self.has_batched_changes
    }

    /// Records a membership table change that must be applied at the next recomputation, without
    /// batching.
    pub(super) fn mark_changed(&mut self) {
        self.needs_refresh = true;
    }

    /// Records a change of another member's entry, which a large cluster may apply later, in a
    /// batch.
    pub(super) fn mark_stale(&mut self) {
        self.has_batched_changes = true;
    }

    /// Forgets the members' past states when this node leaves its cluster, since they mean nothing
    /// in another one.
    pub(super) fn leave_cluster(&mut self) {
        self.histories = MemberHistories::default();
        self.mark_changed();
    }

    /// Lets each member's present state apply to all earlier times too.
    pub(super) fn forget_history(&mut self) {
        self.histories.forget_history();
        self.mark_changed();
    }

    /// Whether a recomputation is due. If so, clears the change flags, and the caller must
    /// recompute.
    fn take_refresh_due(&mut self, members: usize, is_large: bool, now: Now) -> bool {
        let every_ms = REFRESH_MS.max((members as f64 * REFRESH_MS_PER_MEMBER) as u64);
        let is_late = now.monotonic_ms.saturating_sub(self.refreshed_ms) >= every_ms;
        let is_outdated = self.dead.is_outdated(now.unix_ms);
        let is_due =
            self.needs_refresh || is_outdated || self.has_batched_changes && (is_late || !is_large);
        if is_due {
            self.needs_refresh = false;
            self.has_batched_changes = false;
            self.refreshed_ms = now.monotonic_ms;
        }
        is_due
    }

    pub(super) fn check_invariants(&self, is_large: bool, may_gossip: bool) {
        debug_assert!(
            !self.needs_refresh,
            "BUG: a membership change was not applied"
        );
        debug_assert!(
            is_large || !self.has_batched_changes,
            "BUG: a membership change was deferred although the cluster is small"
        );
        debug_assert!(
            may_gossip || matches!(self.timeline.views(), [(_, view)] if view.members().is_empty()),
            "BUG: targets have owners although this node is not a cluster member"
        );
    }
}

impl State {
    /// Recomputes the dead members and the target owners, and handles this node being declared
    /// dead.
    pub(super) fn refresh(&mut self, now: Now) {
        let members = self.table.len();
        let is_large = self.is_large();
        if !self.derived.take_refresh_due(members, is_large, now) {
            return;
        }
        let dead = DeadMembers::new(self.table.crashes()).evaluated_at(now.unix_ms);
        let before = std::mem::replace(&mut self.derived.dead, dead);
        for crash in self.derived.dead.new_since(&before) {
            let is_me = crash.name == self.own.name;
            if !is_me && self.join.is_published() {
                self.events.push(Event::Crashed {
                    name: crash.name.clone(),
                    incarnation: crash.incarnation,
                    until_ms: crash.until_ms,
                    by: crash.by.clone(),
                });
            }
        }
        let of_me = self
            .derived
            .dead
            .declarations(&self.own.name, self.own.incarnation)
            .first()
            .cloned();
        if let Some(crash) = of_me.filter(|_| self.join.is_published()) {
            self.raise_incarnation(now);
            self.plan.drop_proposal();
            self.events.push(Event::Died {
                reason: Death::Accused {
                    by: crash.by.clone(),
                    until_ms: crash.until_ms,
                },
                incarnation: self.own.incarnation,
            });
        }
        self.renew_if_accused(now);
        self.update_size_class(now);
        let before = &self.derived.timeline;
        // Until this node has published its membership entry, any entry with its name belongs to
        // another process.
        let timeline = if self.may_gossip() {
            let table = &self.table;
            let dead = &self.derived.dead;
            self.derived
                .histories
                .timeline(before, table, dead, now.unix_ms)
        } else {
            empty_timeline(&self.own.name, before)
        };
        if !timeline.is_same(before) {
            self.derived.timeline = Arc::new(timeline);
            self.events.push(Event::TimelineChanged);
        }
    }

    /// Raises this node's incarnation if another node has declared it dead, even though that
    /// declaration is currently overruled. The declaration would become valid once the one that
    /// overrules it expires.
    fn renew_if_accused(&mut self, now: Now) {
        let name = &self.own.name;
        let incarnation = self.own.incarnation;
        let is_me = |crash: &Arc<Crash>| crash.name == *name && crash.incarnation == incarnation;
        let is_accused = self.table.crashes().any(is_me);
        if is_accused && self.join.is_published() {
            self.renew_incarnation(now);
            self.derived.needs_refresh = false;
        }
    }
}

/// A `Timeline` without members, so that no target has an owner. Reuses the first target assignment
/// (`View`) of `before` if that has no members either.
fn empty_timeline(me: &Arc<str>, before: &Timeline) -> Timeline {
    let first = &before.views()[0].1;
    let is_nobody = first.members().is_empty();
    let view = if is_nobody {
        first.clone()
    } else {
        Arc::default()
    };
    Timeline::new(me.clone(), vec![(i64::MIN, view)])
}
