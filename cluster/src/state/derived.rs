//! Recomputes the dead members and the `Timeline` of target owners when the membership table
//! changes.

use super::crashes::Dead;
use super::messages::Crash;
use super::views::Tracks;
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
    dead: Dead,
    tracks: Tracks,
    timeline: Arc<Timeline>,
    /// Whether the membership table has changed since the dead members and the target owners were
    /// computed.
    is_changed: bool,
    /// Whether entries of other members have changed. A large cluster applies such changes later,
    /// in a batch.
    is_stale: bool,
    /// When the dead members and the target owners were last computed, in monotonic ms.
    refreshed_ms: u64,
}

impl Derived {
    pub(super) fn new(me: Arc<str>) -> Self {
        Self {
            dead: Dead::default(),
            tracks: Tracks::default(),
            timeline: Arc::new(Timeline::new(me, vec![(i64::MIN, Arc::default())])),
            is_changed: false,
            is_stale: false,
            refreshed_ms: 0,
        }
    }

    pub(super) fn dead(&self) -> &Dead {
        &self.dead
    }

    pub(super) fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline
    }

    /// Whether other members' entries have changed and the batched recomputation is still pending.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Records a membership table change that must be applied at the next recomputation, without
    /// batching.
    pub(super) fn mark_changed(&mut self) {
        self.is_changed = true;
    }

    /// Records a change of another member's entry, which a large cluster may apply later, in a
    /// batch.
    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Forgets the members' past states when this node leaves its cluster, since they mean nothing
    /// in another one.
    pub(super) fn leave_cluster(&mut self) {
        self.tracks = Tracks::default();
        self.mark_changed();
    }

    /// Lets each member's present state apply to all earlier times too.
    pub(super) fn forget_history(&mut self) {
        self.tracks.forget_history();
        self.mark_changed();
    }

    /// Whether a recomputation is due. If so, clears the change flags, and the caller must
    /// recompute.
    fn take_refresh_turn(&mut self, members: usize, is_large: bool, now: Now) -> bool {
        let every_ms = REFRESH_MS.max((members as f64 * REFRESH_MS_PER_MEMBER) as u64);
        let is_late = now.monotonic_ms.saturating_sub(self.refreshed_ms) >= every_ms;
        let is_outdated = self.dead.is_outdated(now.unix_ms);
        let is_due = self.is_changed || is_outdated || self.is_stale && (is_late || !is_large);
        if is_due {
            self.is_changed = false;
            self.is_stale = false;
            self.refreshed_ms = now.monotonic_ms;
        }
        is_due
    }

    pub(super) fn check_invariants(&self, is_large: bool, may_gossip: bool) {
        debug_assert!(!self.is_changed, "BUG: a membership change was not applied");
        debug_assert!(
            is_large || !self.is_stale,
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
        let (members, is_large) = (self.table.len(), self.is_large());
        if !self.derived.take_refresh_turn(members, is_large, now) {
            return;
        }
        let dead = Dead::new(self.table.crashes()).seen_at(now.unix_ms);
        let before = std::mem::replace(&mut self.derived.dead, dead);
        for crash in self.derived.dead.beyond(&before) {
            let is_me = crash.name == self.own.name;
            if !is_me && self.start.is_published() {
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
            .of(&self.own.name, self.own.incarnation)
            .first()
            .cloned();
        if let Some(crash) = of_me.filter(|_| self.start.is_published()) {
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
        self.note_size(now);
        let before = &self.derived.timeline;
        // Until this node has published its membership entry, any entry with its name belongs to
        // another process.
        let timeline = if self.may_gossip() {
            let (table, dead) = (&self.table, &self.derived.dead);
            self.derived
                .tracks
                .timeline(before, table, dead, now.unix_ms)
        } else {
            nobody(&self.own.name, before)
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
        let (name, incarnation) = (&self.own.name, self.own.incarnation);
        let is_me = |one: &Arc<Crash>| one.name == *name && one.incarnation == incarnation;
        let is_accused = self.table.crashes().any(is_me);
        if is_accused && self.start.is_published() {
            self.renew_incarnation(now);
            self.derived.is_changed = false;
        }
    }
}

/// A `Timeline` without members, so that no target has an owner. Reuses the first target assignment
/// (`View`) of `before` if that has no members either.
fn nobody(me: &Arc<str>, before: &Timeline) -> Timeline {
    let first = &before.views()[0].1;
    let is_nobody = first.members().is_empty();
    let view = if is_nobody {
        first.clone()
    } else {
        Arc::default()
    };
    Timeline::new(me.clone(), vec![(i64::MIN, view)])
}
