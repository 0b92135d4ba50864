//! Keeps the owners of targets unchanged when the wall clock is set far back.
//!
//! After such a step, past joins and crashes have timestamps in the future. Without this module the
//! node would use the membership of an earlier time, and could not propose a change until its clock
//! caught up.

use super::{Event, State};
use crate::member::{Member, Stage};
use crate::now::Now;

impl State {
    pub(super) fn detect_clock_step(&mut self, now: Now) {
        let Some(step) = self.clock.observe(now).filter(|step| step.is_large) else {
            return;
        };
        self.peers.forget_skews();
        self.redate_own_entry(step.latest_ms, now);
        self.derived.forget_history();
        // Even if no owner changes, the caller must redo the assignments whose start times were
        // taken from the clock before the step.
        self.events.push(Event::TimelineChanged);
    }

    /// Rewrites this node's entry after a clock step, so that the state that was in force at
    /// `before_ms` begins no later than now. A change that was planned for later is dropped, and
    /// will be proposed again.
    fn redate_own_entry(&mut self, before_ms: i64, now: Now) {
        let Some(own) = self.table.member(&self.own.name).cloned() else {
            return;
        };
        let is_current = self.join.is_published() && own.incarnation == self.own.incarnation;
        if !is_current || (own.now.from_ms <= now.unix_ms && own.next.is_none()) {
            return;
        }
        // Only a new incarnation may withdraw an agreed change.
        self.raise_incarnation(now);
        let incarnation = self.own.incarnation;
        self.events.push(Event::IncarnationRaised(incarnation));
        self.plan.drop_proposal();
        let stage = own.stage_at(before_ms);
        let member = Member {
            incarnation,
            now: Stage {
                from_ms: stage.from_ms.min(now.unix_ms),
                ..stage.clone()
            },
            next: None,
            ..(*own).clone()
        };
        self.put_own_entry(member, now);
    }
}
