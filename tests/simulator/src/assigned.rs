//! Computes which scrapes of the checked targets a node performs, from its `Timeline` (the owners
//! of all targets over time), using the engine's own assignment code.

use crate::views::{ViewId, Views};
use crate::world::World;
use ringscrape_assignment::{JobVersions, OwnSlots, Ownership, SettingsVersion};
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{PlacementKey, Timeline};

/// A `View` (an assignment of targets to nodes) is passed to the assignment code only this long
/// before it takes effect. Most planned views of a large cluster are replaced earlier, and building
/// their hash rings would dominate the run time.
const LOOKAHEAD_MS: i64 = 250;

/// A job's settings. All versions yield the same targets, whose keys are their indexes.
struct Settings<'a> {
    hash: u64,
    placements: &'a [PlacementKey],
}

impl SettingsVersion for Settings<'_> {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn is_clustered(&self) -> bool {
        true
    }

    fn placement(&self, key: u64) -> Option<&PlacementKey> {
        self.placements.get(key as usize)
    }

    fn continues_series(&self, _: &Self, _: u64) -> bool {
        true
    }
}

/// The scrapes that the engine would assign to the shards of one node.
#[derive(Debug, Default)]
pub(crate) struct Assigned {
    /// For each checked target, the time ranges in which this node scrapes it, earliest first.
    slots: Vec<Vec<OwnSlots>>,
    /// The part of the node's `Timeline` (target owners over time) from which its scrapes were last
    /// computed.
    applied: Option<Timeline>,
    applied_ms: i64,
    /// When to recompute the node's scrapes, even if no ownership change arrives.
    pub(crate) due_ms: i64,
}

impl Assigned {
    /// Whether the node performs the scrape of `target` that is scheduled at `slot_ms`.
    pub(crate) fn has(&self, target: usize, slot_ms: i64) -> bool {
        let mut ranges = self.slots.get(target).into_iter().flatten();
        ranges.any(|range| range.from_ms <= slot_ms && !is_over(range, slot_ms))
    }

    /// Recomputes which scrapes the node performs. `ids` holds the start time and ID of each target
    /// assignment in `timeline`, the owners of all targets over time. Returns the targets that were
    /// taken over from a crashed node.
    pub(crate) fn apply(
        &mut self,
        timeline: &Timeline,
        ids: &[(i64, ViewId)],
        now_ms: i64,
        views: &Views,
        world: &World,
    ) -> Vec<usize> {
        let times = ids
            .iter()
            .flat_map(|(from_ms, _)| [from_ms.saturating_sub(LOOKAHEAD_MS), *from_ms]);
        self.due_ms = times.filter(|ms| *ms > now_ms).min().unwrap_or(i64::MAX);
        let begun = |at_ms: i64| ids.partition_point(|(from_ms, _)| *from_ms <= at_ms);
        // Find the view (target assignment) of the oldest scrape that could still run late, and
        // start one view earlier.
        let first = begun(now_ms - world.interval_ms_max as i64).saturating_sub(2);
        let near = (first..begun(now_ms + LOOKAHEAD_MS).max(1)).map(|index| {
            let (from_ms, view) = &timeline.views()[index];
            (*from_ms, views.shared(ids[index].1, view))
        });
        let timeline = Timeline::new(timeline.me().clone(), near.collect());
        let before = self.applied.replace(timeline.clone());
        let is_same = before
            .as_ref()
            .is_some_and(|other_timeline| other_timeline.is_same(&timeline));
        if is_same && begun(self.applied_ms) == begun(now_ms) {
            return Vec::new();
        }
        self.applied_ms = now_ms;
        self.assign(&timeline, before.as_ref(), world)
    }

    fn assign(
        &mut self,
        timeline: &Timeline,
        before: Option<&Timeline>,
        world: &World,
    ) -> Vec<usize> {
        let targets = world.followed();
        let now_ms = self.applied_ms;
        let placements: Vec<_> = targets
            .iter()
            .map(|target| PlacementKey::plain(target.key))
            .collect();
        let ownership = Ownership {
            timeline: Some(timeline),
            before,
            now_ms,
        };
        self.slots.resize_with(targets.len(), Vec::new);
        let mut taken_over = Vec::new();
        for (index, &id) in world.jobs.iter().enumerate() {
            let of_before = before.map(|before| before.of_job(id));
            let job = JobVersions {
                id,
                versions: &versions(timeline, id, &placements),
                is_removed: false,
                timeline: Some(&timeline.of_job(id)),
                before: of_before.as_ref(),
            };
            for target in (0..targets.len()).filter(|target| targets[*target].job == index) {
                let ranges = &mut self.slots[target];
                let sent = ranges.iter().find(|range| !is_over(range, now_ms));
                let (first, second) =
                    ownership.own_slots(job, target as u64, sent.map(|range| range.from_ms));
                ranges.clear();
                ranges.extend(first.into_iter().chain(second).map(|share| share.slots));
                if ranges.first().is_some_and(|range| range.after_crash) {
                    taken_over.push(target);
                }
            }
        }
        taken_over
    }
}

/// The versions of a job's settings that this node has announced in any of the target assignments
/// in `timeline`.
fn versions<'a>(
    timeline: &Timeline,
    job: JobId,
    placements: &'a [PlacementKey],
) -> Vec<Settings<'a>> {
    let published = timeline.views().iter().filter_map(|(_, view)| {
        let me = &view.members()[view.index_of(timeline.me())? as usize];
        Some(me.stage.job(job)?.config_hash)
    });
    let mut versions: Vec<_> = published
        .map(|hash| Settings { hash, placements })
        .collect();
    versions.dedup_by_key(|version| version.hash);
    versions
}

fn is_over(range: &OwnSlots, at_ms: i64) -> bool {
    range.until.as_ref().is_some_and(|end| end.at_ms <= at_ms)
}
