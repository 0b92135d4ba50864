//! The timeline: a sequence of views (assignments of targets to members), which gives the window of
//! time in which this node owns a target.

use crate::key::TargetKey;
use crate::member::JobId;
use crate::placement_key::PlacementKey;
use crate::view::{JobRing, View};
use std::sync::Arc;

/// The owners of all targets, now and as far ahead as changes are agreed. Immutable.
#[derive(Debug, Clone)]
pub struct Timeline {
    /// The name of this node.
    me: Arc<str>,
    /// The views (assignments of targets to members), sorted by start time. The first also covers
    /// all earlier times.
    views: Vec<(i64, Arc<View>)>,
}

/// The period in which a node owns a target: it performs the scrapes scheduled at or after
/// `from_ms` and before `until_ms`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Window {
    /// The start of the window; `i64::MIN` if it began before the timeline does.
    pub from_ms: i64,
    /// The end of the window; `None` if no end is agreed.
    pub until_ms: Option<i64>,
    /// The next owner, if the window ends and there is one.
    pub after: Option<Arc<str>>,
}

impl Timeline {
    /// Creates a timeline from assignments of targets (`views`) and their start times. `views` must
    /// not be empty, and the start times must be strictly increasing.
    pub fn new(me: Arc<str>, views: Vec<(i64, Arc<View>)>) -> Self {
        debug_assert!(
            !views.is_empty(),
            "BUG: the timeline of target owners is empty"
        );
        debug_assert!(
            views.is_sorted_by(|a, b| a.0 < b.0),
            "BUG: views not sorted"
        );
        Self { me, views }
    }

    /// The name of this node.
    pub fn me(&self) -> &Arc<str> {
        &self.me
    }

    /// The views (assignments of targets to members), each with the time from which it applies.
    pub fn views(&self) -> &[(i64, Arc<View>)] {
        &self.views
    }

    /// Whether both timelines have the same start times and the same views, compared by pointer.
    pub fn is_same(&self, other: &Self) -> bool {
        let mut pairs = self.views.iter().zip(&other.views);
        self.views.len() == other.views.len()
            && pairs.all(|(a, b)| a.0 == b.0 && Arc::ptr_eq(&a.1, &b.1))
    }

    /// The assignment of targets to members for a scrape scheduled at `slot_ms`.
    pub fn view_at(&self, slot_ms: i64) -> &Arc<View> {
        let after = self
            .views
            .partition_point(|(from_ms, _)| *from_ms <= slot_ms);
        &self.views[after.saturating_sub(1)].1
    }

    /// When the next change after `now_ms` takes effect.
    pub fn next_change_ms(&self, now_ms: i64) -> Option<i64> {
        let after = self
            .views
            .partition_point(|(from_ms, _)| *from_ms <= now_ms);
        self.views.get(after).map(|(from_ms, _)| *from_ms)
    }

    /// The current or next window in which this node owns a target without zone or replicas, under
    /// the job settings `config_hash`. `None` if the timeline has no such window.
    pub fn window(
        &self,
        job: JobId,
        config_hash: u64,
        key: TargetKey,
        now_ms: i64,
    ) -> Option<Window> {
        self.of_job(job).window(config_hash, key, now_ms)
    }

    /// Looks up one job in each of the timeline's target assignments, so that the ownership periods
    /// of many of its targets can be computed cheaply.
    pub fn of_job(&self, job: JobId) -> JobTimeline<'_> {
        let mut steps = Vec::with_capacity(self.views.len());
        for (from_ms, view) in &self.views {
            let ring = view.job(job);
            let me = view.index_of(&self.me);
            let own = me.and_then(|me| view.members()[me as usize].stage.job(job));
            steps.push(JobStep {
                from_ms: *from_ms,
                view,
                ring,
                me,
                own_hash: own.map(|version| version.config_hash),
            });
        }
        JobTimeline { steps }
    }
}

/// The part of a timeline that concerns one job.
#[derive(Debug)]
pub struct JobTimeline<'a> {
    steps: Vec<JobStep<'a>>,
}

#[derive(Debug)]
struct JobStep<'a> {
    from_ms: i64,
    view: &'a View,
    ring: Option<&'a JobRing>,
    /// This node's index among the members of `view`.
    me: Option<u32>,
    own_hash: Option<u64>,
}

impl JobStep<'_> {
    /// The index of the member that owns a target.
    fn owner(&self, config_hash: u64, placement: &PlacementKey) -> Option<u32> {
        let ring = self.ring?;
        let owner = ring.owner_of(placement)?;
        // This node owns the target only under the settings that it has announced.
        let is_same = self.own_hash == Some(config_hash);
        (is_same || Some(owner) != self.me).then_some(owner)
    }

    fn name(&self, owner: Option<u32>) -> Option<Arc<str>> {
        owner.map(|index| self.view.members()[index as usize].name.clone())
    }
}

impl JobTimeline<'_> {
    /// The time since which a target has been owned only by nodes for which `is_gone` is true.
    /// `None` if its owner at `now_ms` is not one of them, or it has no owner.
    pub fn gone_since(
        &self,
        placement: &PlacementKey,
        now_ms: i64,
        is_gone: impl Fn(&str) -> bool,
    ) -> Option<i64> {
        let begun = self.steps.partition_point(|step| step.from_ms <= now_ms);
        let mut since_ms = None;
        for (index, step) in self.steps[..begun.max(1)].iter().enumerate().rev() {
            let owner = step.ring.and_then(|ring| ring.owner_of(placement));
            let name = owner.map(|owner| &*step.view.members()[owner as usize].name);
            if !name.is_some_and(&is_gone) {
                break;
            }
            since_ms = Some(if index == 0 { i64::MIN } else { step.from_ms });
        }
        since_ms
    }

    /// The current or next period in which this node owns a target without zone or replicas, like
    /// [`Timeline::window`]. Allocates nothing.
    pub fn window(&self, config_hash: u64, key: TargetKey, now_ms: i64) -> Option<Window> {
        self.window_of(config_hash, &PlacementKey::plain(key), now_ms)
    }

    /// The current or next period in which this node owns a target, and who owns it afterwards.
    pub fn window_of(
        &self,
        config_hash: u64,
        placement: &PlacementKey,
        now_ms: i64,
    ) -> Option<Window> {
        let owner = |step: &JobStep<'_>| step.owner(config_hash, placement);
        let is_mine = |step: &JobStep<'_>| step.me.is_some() && owner(step) == step.me;
        // Most targets belong to others, and need no look at past views.
        let begun = self.steps.partition_point(|step| step.from_ms <= now_ms);
        let current = begun.saturating_sub(1);
        let first = current + self.steps[current..].iter().position(is_mine)?;
        let before = self.steps[..first].iter().rposition(|step| !is_mine(step));
        let end = self.steps[first + 1..].iter().find(|step| !is_mine(step));
        Some(Window {
            from_ms: before.map_or(i64::MIN, |index| self.steps[index + 1].from_ms),
            until_ms: end.map(|step| step.from_ms),
            after: end.and_then(|step| step.name(owner(step))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{JOB, active};

    const HASH: u64 = 1;

    fn view(names: &[&str]) -> Arc<View> {
        let active = |name: &&str| active(name, "", 1, Vec::new());
        Arc::new(View::new(names.iter().map(active).collect()))
    }

    #[test]
    fn windows_of_a_join_and_a_leave() {
        let views = vec![
            (0, view(&["a"])),
            (1_000, view(&["a", "b"])),
            (2_000, view(&["b"])),
        ];
        let a = Timeline::new("a".into(), views.clone());
        let b = Timeline::new("b".into(), views);
        let mut moved_at_once = 0;
        for key in (0..1_000).map(|n| TargetKey::new("job", &n.to_string(), [])) {
            let of_a = a.window(JOB, HASH, key, 500).unwrap();
            let of_b = b.window(JOB, HASH, key, 500).unwrap();
            assert_eq!(of_a.from_ms, i64::MIN);
            assert_eq!(
                (of_a.until_ms, of_a.after.as_deref()),
                (Some(of_b.from_ms), Some("b"))
            );
            assert_eq!((of_b.until_ms, of_b.after), (None, None));
            assert!([1_000, 2_000].contains(&of_b.from_ms));
            moved_at_once += usize::from(of_b.from_ms == 1_000);
            assert_eq!(a.window(JOB, HASH, key, 2_000), None);
            assert_eq!(a.window(JOB, HASH + 1, key, 500), None, "other settings");
        }
        assert!((400..600).contains(&moved_at_once), "{moved_at_once}");
    }
}
