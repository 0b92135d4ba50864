//! Runs after each input: recomputes the dead members and the timeline, and advances this node's
//! join, crash detection and planned changes.

use super::crashes::Dead;
use super::{Death, Event, State};
use crate::now::Now;
use crate::timeline::Timeline;
use std::sync::Arc;

/// The tick interval while something is pending.
const BUSY_TICK_MS: u64 = 50;
/// The busy tick interval of a large cluster, where each tick visits many members.
const BUSY_TICK_OF_MANY_MS: u64 = 200;
/// The tick interval when idle. A late tick reveals a pause of the process.
const TICK_MS: u64 = 500;
/// The minimum time between two recomputations of a large cluster's timeline.
const REFRESH_MS: u64 = 200;
/// The minimum time between two recomputations of the timeline, per member: their cost grows with
/// the cluster.
const REFRESH_MS_PER_MEMBER: f64 = 0.5;

impl State {
    /// Updates everything that is derived from the table, after any input.
    pub(super) fn settle(&mut self, now: Now) {
        self.settle_all(!self.is_large(), now);
    }

    /// Like `settle`, but detects crashes and plans only if `is_tick`, since both visit all
    /// members.
    pub(super) fn settle_all(&mut self, is_tick: bool, now: Now) {
        self.refresh(now);
        self.rejoin_after_death(now);
        self.start_step(now);
        self.refresh(now);
        if is_tick {
            self.is_polling_quorum = self.detect_crashes(now);
            self.refresh(now);
            self.plan_step(now);
            self.refresh(now);
        }
        self.begin_epoch(now);
        let is_asked = self.proposal.is_some() || !self.start.is_published || self.is_ahead(now);
        let is_busy =
            is_asked || self.is_polling_quorum || self.is_stale || self.wanted_ms.is_some();
        let wait_ms = match (is_busy, self.is_large()) {
            (true, false) => BUSY_TICK_MS,
            (true, true) => BUSY_TICK_OF_MANY_MS,
            (false, _) => TICK_MS,
        };
        let due_ms = now.monotonic_ms.saturating_add(wait_ms);
        // Messages must not postpone the next tick.
        self.due_ms = match is_tick {
            true => due_ms,
            false => due_ms.min(self.due_ms),
        };
    }

    /// Whether this node has an agreed change that is not yet in force, which all members must
    /// learn of in time.
    fn is_ahead(&self, now: Now) -> bool {
        let own = self.table.member(&self.own.name);
        let next = own.and_then(|own| own.next.as_ref());
        next.is_some_and(|next| next.is_agreed && next.stage.from_ms > now.unix_ms)
    }

    /// Recomputes the dead members and the timeline, and handles this node's own death.
    pub(super) fn refresh(&mut self, now: Now) {
        let every_ms = REFRESH_MS.max((self.table.len() as f64 * REFRESH_MS_PER_MEMBER) as u64);
        let is_late = now.monotonic_ms.saturating_sub(self.refreshed_ms) >= every_ms;
        let is_due = self.is_stale && (is_late || !self.is_large());
        if !std::mem::take(&mut self.is_changed) && !is_due {
            return;
        }
        self.is_stale = false;
        self.refreshed_ms = now.monotonic_ms;
        let before = std::mem::replace(&mut self.dead, Dead::new(self.table.crashes()));
        for crash in self.dead.beyond(&before) {
            let is_me = crash.name == self.own.name;
            if !is_me && self.start.is_published {
                self.events.push(Event::Crashed {
                    name: crash.name.clone(),
                    incarnation: crash.incarnation,
                    until_ms: crash.until_ms,
                    by: crash.by.clone(),
                });
            }
        }
        let of_me = self
            .dead
            .of(&self.own.name, self.own.incarnation)
            .first()
            .cloned();
        if let Some(crash) = of_me.filter(|_| self.start.is_published) {
            self.raise_incarnation(now);
            self.proposal = None;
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
        let before = &self.timeline;
        // Until this node has published its entry, the entry with its name is another process's.
        let timeline = if self.may_gossip() {
            let (table, dead) = (&self.table, &self.dead);
            self.tracks.timeline(before, table, dead, now.unix_ms)
        } else {
            nobody(&self.own.name, before)
        };
        if !timeline.is_same(before) {
            self.timeline = Arc::new(timeline);
            self.events.push(Event::TimelineChanged);
        }
    }
}

/// A timeline without members. Reuses the previous view if that is empty.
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
