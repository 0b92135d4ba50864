//! Checks all targets against a new ownership, in short steps.
//!
//! Between two steps the jobs may be read, but not changed: handovers and the shards' resumption
//! rely on all assignments being of one ownership.

use super::{CHECKED_PER_TURN_MAX, Change, Jobs};
use ringscrape_assignment::Ownership;
use ringscrape_cluster::Timeline;
use std::sync::Arc;

/// A check of all targets that is under way.
pub(in crate::control) struct Reassigning {
    /// The ownership that has been replaced.
    before: Option<Arc<Timeline>>,
    now_ms: i64,
    /// One for each job that has been begun.
    changes: Vec<Change>,
}

impl Jobs {
    /// Applies the cluster's current and upcoming target ownership; call it again when
    /// `Timeline::next_change_ms` has passed. With `None` this node owns all targets.
    pub(in crate::control) fn set_timeline(
        &mut self,
        timeline: Option<Arc<Timeline>>,
        now_ms: i64,
    ) -> Vec<Change> {
        let mut reassigning = self.begin_reassigning(timeline, now_ms);
        loop {
            if let Some(changes) = self.reassign_some(&mut reassigning) {
                return changes;
            }
        }
    }

    /// Like [`Jobs::set_timeline`], but leaves the work to [`Jobs::reassign_some`].
    pub(in crate::control) fn begin_reassigning(
        &mut self,
        timeline: Option<Arc<Timeline>>,
        now_ms: i64,
    ) -> Reassigning {
        self.unfinished.clear();
        Reassigning {
            before: std::mem::replace(&mut self.timeline, timeline),
            now_ms,
            changes: Vec::new(),
        }
    }

    /// Checks some targets of one job. Returns all changes once no target is left.
    pub(in crate::control) fn reassign_some(
        &mut self,
        state: &mut Reassigning,
    ) -> Option<Vec<Change>> {
        let (timeline, before) = (self.timeline.as_deref(), state.before.as_deref());
        let begun = state.changes.len();
        if let Some(change) = state.changes.last_mut()
            && self.jobs[begun - 1].is_unfinished()
        {
            self.jobs[begun - 1].resume([timeline, before], CHECKED_PER_TURN_MAX, change);
        } else if let Some(job) = self.jobs.get_mut(begun) {
            let ownership = Ownership {
                timeline,
                before,
                now_ms: state.now_ms,
            };
            let mut change: Change = vec![Default::default(); self.shard_count];
            job.check_owners();
            job.reconcile(ownership, CHECKED_PER_TURN_MAX, &mut change);
            state.changes.push(change);
        } else {
            self.drop_ended(0..begun);
            let is_empty = |(gone, new): &(Vec<_>, Vec<_>)| gone.is_empty() && new.is_empty();
            state.changes.retain(|change| !change.iter().all(is_empty));
            return Some(std::mem::take(&mut state.changes));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{configured, found};
    use super::*;
    use crate::control::trial::view_of;

    #[test]
    fn each_step_moves_only_some_targets_and_all_steps_move_those_of_other_nodes() {
        let (mut jobs, count) = (Jobs::new(2), 2 * CHECKED_PER_TURN_MAX + 1);
        jobs.apply(&["large", "small"].map(|job| configured(job, None)), 0, 0);
        jobs.update(found("large", count), 0);
        jobs.update(found("small", 50), 0);
        let view = view_of(3, &jobs);
        let timeline = Timeline::new("node-0".into(), vec![(0, view.clone())]);
        let mut state = jobs.begin_reassigning(Some(Arc::new(timeline)), 1);
        let changes = loop {
            let before = jobs.active_count();
            match jobs.reassign_some(&mut state) {
                Some(changes) => break changes,
                None => assert!(before - jobs.active_count() <= CHECKED_PER_TURN_MAX),
            }
        };
        let targets = jobs.targets();
        let owners = targets.iter().map(|one| view.owner_of(one.job, &one.spot));
        let own = owners.filter(|owner| *owner == Some("node-0")).count();
        let removed: usize = changes.iter().flatten().map(|(gone, _)| gone.len()).sum();
        assert_eq!((jobs.active_count(), removed), (own, count + 50 - own));
        assert!(removed > CHECKED_PER_TURN_MAX);
    }

    #[test]
    fn it_completes_a_change_that_the_shards_have_only_in_part() {
        let mut jobs = Jobs::new(1);
        jobs.apply(&[configured("j", None)], 0, 0);
        jobs.update(found("j", CHECKED_PER_TURN_MAX + 100), 0);
        let touched = jobs.find_targets(found("j", 10), Default::default(), 0);
        jobs.reconcile(&touched, 1);
        assert!(jobs.is_unfinished());
        jobs.set_timeline(None, 2);
        assert_eq!((jobs.active_count(), jobs.is_unfinished()), (10, false));
    }
}
