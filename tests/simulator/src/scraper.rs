//! Simulates a node's scraping: records each scheduled scrape that the node owns when its clock
//! reaches that time.

use crate::assigned::Assigned;
use crate::ledger::{Ledger, Scrape};
use crate::network::NodeId;
use crate::time::Micros;
use crate::views::{NOBODY, ViewId, Views};
use crate::world::World;
use ringscrape_cluster::{Timeline, View};
use std::sync::Arc;

/// The simulated scraper of one node.
///
/// Due scrapes are processed in batches: several times a second, and whenever the node's state
/// changes.
#[derive(Debug)]
pub(crate) struct Scraper {
    node: NodeId,
    life: u32,
    timeline: Arc<Timeline>,
    /// The IDs of the target assignments (views) in `timeline`, each with its start time.
    views: Vec<(i64, ViewId)>,
    assigned: Assigned,
    /// The time up to which scheduled scrapes have been processed. The node's clock may since have
    /// been set back.
    done_ms: i64,
    /// Whether scraping is suspended after a pause, until a peer responds.
    pub(crate) is_held: bool,
}

/// A moment, in true time and by the node's clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    /// The true time.
    pub(crate) at: Micros,
    /// The node's wall clock.
    pub(crate) unix_ms: i64,
}

impl Scraper {
    /// Creates the scraper of a process that has just started.
    pub(crate) fn new(
        node: NodeId,
        life: u32,
        timeline: &Arc<Timeline>,
        views: &mut Views,
        world: &World,
    ) -> Self {
        let mut scraper = Self {
            node,
            life,
            timeline: timeline.clone(),
            views: Vec::new(),
            assigned: Assigned::default(),
            done_ms: i64::MIN,
            is_held: false,
        };
        scraper.views = scraper.numbered(timeline, views, world);
        scraper
    }

    /// The target assignment (view) that applies to a scrape scheduled at `slot_ms`.
    pub(crate) fn view_at(&self, slot_ms: i64) -> ViewId {
        view_at(&self.views, slot_ms)
    }

    /// The node's target assignments (views), each with the scrape time from which it applies.
    pub(crate) fn views(&self) -> &[(i64, ViewId)] {
        &self.views
    }

    /// Computes and caches the targets' owners in each target assignment that this node has, for
    /// checking scrapes later.
    pub(crate) fn note_owners(&self, views: &Views) {
        for ((_, view), (_, id)) in self.timeline.views().iter().zip(&self.views) {
            views.owners(*id, view);
        }
    }

    /// The owners of all targets over time, as this node currently knows them.
    pub(crate) fn timeline(&self) -> &Arc<Timeline> {
        &self.timeline
    }

    /// Skips all scrapes scheduled up to now, after a pause or a jump of the clock.
    pub(crate) fn skip(&mut self, now: Moment) {
        self.done_ms = self.done_ms.max(now.unix_ms);
    }

    /// Records the scrapes that have come due since the last call.
    pub(crate) fn advance(
        &mut self,
        now: Moment,
        ledger: &mut Ledger,
        views: &Views,
        world: &World,
    ) {
        if now.unix_ms <= self.done_ms {
            return;
        }
        let from_ms = std::mem::replace(&mut self.done_ms, now.unix_ms);
        if self.is_held || from_ms == i64::MIN {
            return;
        }
        for number in ledger.numbers(from_ms, now.unix_ms) {
            let Some(slot) = ledger.slot(number) else {
                continue;
            };
            self.apply_until(slot.unix_ms, views, world);
            let view = view_at(&self.views, slot.unix_ms);
            let owners = views.owners(view, self.timeline.view_at(slot.unix_ms));
            let owner = owners[slot.target];
            if owner != NOBODY {
                slot.name(owner.into());
            }
            if self.assigned.has(slot.target, slot.unix_ms) {
                slot.scrapes.push(Scrape {
                    node: self.node,
                    life: self.life,
                    view,
                    at: now.at,
                    is_late: false,
                });
            }
        }
    }

    /// Switches to a new `Timeline` (the owners of all targets over time), and performs late the
    /// scrapes that crashed nodes missed in the current interval.
    ///
    /// Call this after [`Scraper::advance`] with the same `now`.
    pub(crate) fn switch(
        &mut self,
        timeline: &Arc<Timeline>,
        now: Moment,
        ledger: &mut Ledger,
        views: &mut Views,
        world: &World,
    ) {
        self.apply_until(now.unix_ms, views, world);
        let after = self.numbered(timeline, views, world);
        let before = std::mem::replace(&mut self.views, after);
        let former = std::mem::replace(&mut self.timeline, timeline.clone());
        let taken_over = self
            .assigned
            .apply(timeline, &self.views, now.unix_ms, views, world);
        let oldest_ms = now.unix_ms - world.interval_ms_max as i64;
        if self.is_held || same_between(&before, &self.views, oldest_ms, now.unix_ms) {
            return;
        }
        for (target, facts) in world.followed().iter().enumerate() {
            let slots = facts.slots();
            let slot_ms = slots.time_ms(slots.number_at(now.unix_ms));
            let view = self.view_at(slot_ms);
            views.owners(view, timeline.view_at(slot_ms));
            views.owners(view_at(&before, slot_ms), former.view_at(slot_ms));
            let owner = views.owner(view, target);
            let former = views.owner(view_at(&before, slot_ms), target);
            let is_caught_up = taken_over.contains(&target) && self.assigned.has(target, slot_ms);
            if owner == former && !is_caught_up {
                continue;
            }
            let Some(slot) = ledger.find(target, slot_ms) else {
                continue;
            };
            if let Some(owner) = owner {
                slot.name(owner);
            }
            if is_caught_up && slot.scrapes.iter().all(|scrape| scrape.node != self.node) {
                slot.scrapes.push(Scrape {
                    node: self.node,
                    life: self.life,
                    view,
                    at: now.at,
                    is_late: true,
                });
            }
        }
    }

    /// Recomputes the node's scrapes whenever a new target assignment takes effect, as the engine's
    /// control loop does.
    fn apply_until(&mut self, until_ms: i64, views: &Views, world: &World) {
        while self.assigned.due_ms <= until_ms {
            let due_ms = self.assigned.due_ms;
            self.assigned
                .apply(&self.timeline, &self.views, due_ms, views, world);
        }
    }

    fn numbered(
        &self,
        timeline: &Timeline,
        views: &mut Views,
        world: &World,
    ) -> Vec<(i64, ViewId)> {
        let numbered = timeline.views().iter().map(|(from_ms, view)| {
            (
                *from_ms,
                self.known(view).unwrap_or_else(|| views.id(view, world)),
            )
        });
        numbered.collect()
    }

    /// Looks up the ID of `view` among the target assignments that the node already has; most are
    /// unchanged after an update.
    fn known(&self, view: &Arc<View>) -> Option<ViewId> {
        let before = self.timeline.views().iter().zip(&self.views);
        let mut same = before.filter(|((_, other), _)| Arc::ptr_eq(other, view));
        same.next().map(|(_, (_, id))| *id)
    }
}

/// The target assignment (view) that applies to a scrape scheduled at `slot_ms`. The first entry of
/// `views` also covers all earlier times.
pub(crate) fn view_at(views: &[(i64, ViewId)], slot_ms: i64) -> ViewId {
    let after = views.partition_point(|(from_ms, _)| *from_ms <= slot_ms);
    views[after.saturating_sub(1)].1
}

fn same_between(
    before: &[(i64, ViewId)],
    after: &[(i64, ViewId)],
    from_ms: i64,
    to_ms: i64,
) -> bool {
    let times = before.iter().chain(after).map(|(at, _)| *at);
    times
        .filter(|at| (from_ms..=to_ms).contains(at))
        .chain([from_ms])
        .all(|at| view_at(before, at) == view_at(after, at))
}
