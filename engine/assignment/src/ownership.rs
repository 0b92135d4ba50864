//! Computes which scheduled scrapes (slots) of a target this node performs, from the cluster's
//! timeline of target owners and the versions of the job's settings.
//!
//! A version of the settings is used only while the cluster agrees on it, so new settings take
//! effect at the same scheduled scrape on all nodes.

use crate::slots::{Ending, OwnSlots, Until};
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::timeline::{JobTimeline, Window};
use ringscrape_cluster::view::JobRing;
use ringscrape_cluster::{PlacementKey, Timeline, View};

/// One version of a job's settings, with the targets that it yields.
pub trait SettingsVersion {
    /// The hash by which nodes compare their settings.
    fn hash(&self) -> u64;

    /// Whether the cluster shares the job. Otherwise each node scrapes all of its targets.
    fn is_clustered(&self) -> bool;

    /// The data that decides which node owns the target with this key; `None` if this version of
    /// the settings has no such target.
    fn placement(&self, key: u64) -> Option<&PlacementKey>;

    /// Whether this version of the settings has a target with the same labels as the target `key`
    /// in the version `previous`.
    fn continues_series(&self, previous: &Self, key: u64) -> bool;
}

/// The cluster's state at the moment when targets are assigned to this node's shards.
#[derive(Clone, Copy)]
pub struct Ownership<'a> {
    /// The owners of all targets over time; `None` without a cluster.
    pub timeline: Option<&'a Timeline>,
    /// The previous timeline of target owners, if it has just been replaced.
    pub before: Option<&'a Timeline>,
    /// The time, in ms since the Unix epoch.
    pub now_ms: i64,
}

/// A job, with all versions of its settings that are or will be in force.
pub struct JobVersions<'a, V> {
    /// The hash of the job's name.
    pub id: JobId,
    /// The versions, oldest first. The last is the one in the current configuration.
    pub versions: &'a [V],
    /// Whether the job has been removed from the configuration.
    pub is_removed: bool,
    /// The owners of the job's targets over time, taken from [`Ownership::timeline`].
    pub timeline: Option<&'a JobTimeline<'a>>,
    /// The owners of the job's targets according to the previous timeline, [`Ownership::before`].
    pub before: Option<&'a JobTimeline<'a>>,
}

// Implemented by hand, because deriving it would require `V: Copy`.
impl<V> Clone for JobVersions<'_, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for JobVersions<'_, V> {}

/// The scheduled scrapes (slots) of a target that this node performs with one version of the job's
/// settings.
#[derive(Debug, PartialEq, Eq)]
pub struct VersionSlots {
    /// The version of the job's settings, as an index into [`JobVersions::versions`].
    pub version: usize,
    /// The time range of the scheduled scrapes.
    pub slots: OwnSlots,
}

impl Ownership<'_> {
    /// Returns two time ranges in which this node scrapes a target: the current or next one, and
    /// the one that directly follows it under another version of the job's settings. `sent_from_ms`
    /// is the start of the range that was last sent to the target's shard, if any.
    pub fn own_slots<V: SettingsVersion>(
        &self,
        job: JobVersions<'_, V>,
        key: u64,
        sent_from_ms: Option<i64>,
    ) -> (Option<VersionSlots>, Option<VersionSlots>) {
        let mut first = None::<(usize, Window)>;
        let mut second = None::<(usize, Window)>;
        for (index, version) in job.versions.iter().enumerate() {
            let Some(placement) = version.placement(key) else {
                continue;
            };
            let Some(window) = self.window(job, version, placement) else {
                continue;
            };
            match &first {
                Some((_, have)) if have.from_ms <= window.from_ms => {
                    second = Some((index, window));
                }
                _ => second = first.replace((index, window)),
            }
        }
        let follows = |next: &(usize, Window)| {
            let first = first.as_ref();
            first.is_some_and(|(_, first)| first.until_ms == Some(next.1.from_ms))
        };
        let second = second
            .filter(follows)
            .map(|(version, window)| VersionSlots {
                version,
                slots: OwnSlots {
                    from_ms: window.from_ms,
                    after_crash: false,
                    until: self.until(job, version, key, window),
                },
            });
        let first = first.and_then(|(version, window)| {
            let placement = job.versions[version].placement(key)?;
            let (from_ms, after_crash) = self.first_slot(job, placement, &window, sent_from_ms);
            Some(VersionSlots {
                version,
                slots: OwnSlots {
                    from_ms,
                    after_crash,
                    until: self.until(job, version, key, window),
                },
            })
        });
        (first, second)
    }

    /// What becomes of the series of a target that still exists, but whose assignment to this node,
    /// which began at `from_ms`, has ended without notice. This happens, for example, when two
    /// nodes bootstrap a cluster at once, and both own the target for a moment.
    #[doc(hidden)]
    pub fn unplanned_ending(&self, job: JobId, placement: &PlacementKey, from_ms: i64) -> Ending {
        let owner = self.timeline.and_then(|timeline| {
            let view = timeline.view_at(self.now_ms);
            // The targets of a node that was declared dead were taken over long ago, so it hands
            // nothing over.
            view.index_of(timeline.me())?;
            view.owner_of(job, placement)
                .filter(|owner| *owner != &**timeline.me())
        });
        match owner.filter(|_| from_ms <= self.now_ms) {
            Some(owner) => Ending::HandOverTo(owner.into()),
            None => Ending::ContinuedElsewhere,
        }
    }

    /// Whether a version other than the newest is still in force, or will be.
    pub fn is_needed<V: SettingsVersion>(&self, job: JobVersions<'_, V>, version: &V) -> bool {
        let Some(timeline) = self.timeline else {
            return false;
        };
        match version.is_clustered() {
            true => self
                .views_from_now(timeline)
                .any(|(_, view)| announced_hash(timeline, view, job.id) == Some(version.hash())),
            false => self.unclustered_window(timeline, job, version).is_some(),
        }
    }

    fn window<V: SettingsVersion>(
        &self,
        job: JobVersions<'_, V>,
        version: &V,
        placement: &PlacementKey,
    ) -> Option<Window> {
        let is_clustered = self.timeline.is_some() && version.is_clustered();
        if !is_clustered && placement.replica.index > 0 {
            // Without clustering, a node scrapes only the first replica of a target.
            return None;
        }
        match (self.timeline, job.timeline) {
            (Some(_), Some(of_job)) if version.is_clustered() => {
                of_job.window_of(version.hash(), placement, self.now_ms)
            }
            (Some(timeline), _) => self.unclustered_window(timeline, job, version),
            (None, _) => self
                .is_configured(job, version)
                .then(|| window(i64::MIN, None)),
        }
    }

    /// The period in which a version of the job's settings that has clustering off applies. It
    /// lasts as long as this node does not announce the job to the cluster; meanwhile this node
    /// scrapes all of the job's targets.
    fn unclustered_window<V: SettingsVersion>(
        &self,
        timeline: &Timeline,
        job: JobVersions<'_, V>,
        version: &V,
    ) -> Option<Window> {
        let published = |view: &View| announced_hash(timeline, view, job.id);
        let newest = job.versions.last()?;
        if self.is_configured(job, version) {
            let mut views_from_now = self.views_from_now(timeline);
            let (from_ms, _) = views_from_now.find(|(_, view)| published(view).is_none())?;
            return Some(window(from_ms, None));
        }
        if job.is_removed || !newest.is_clustered() {
            return None;
        }
        let mut views_from_now = self.views_from_now(timeline);
        let until = views_from_now.find(|(_, view)| published(view) == Some(newest.hash()));
        let until_ms = until.map(|(from_ms, _)| from_ms);
        let is_over = until_ms.is_some_and(|until_ms| until_ms <= self.now_ms);
        (!is_over).then(|| window(i64::MIN, until_ms))
    }

    /// Whether the version is the one in the configuration.
    fn is_configured<V: SettingsVersion>(&self, job: JobVersions<'_, V>, version: &V) -> bool {
        let newest = job.versions.last();
        !job.is_removed && newest.is_some_and(|newest| newest.hash() == version.hash())
    }

    /// The present assignment of targets to members (`View`) and those after it, each with its
    /// start time.
    fn views_from_now<'t>(&self, timeline: &'t Timeline) -> impl Iterator<Item = (i64, &'t View)> {
        let views = timeline.views();
        let after = views.partition_point(|(from_ms, _)| *from_ms <= self.now_ms);
        let views_from_now = &views[after.saturating_sub(1)..];
        views_from_now
            .iter()
            .map(|(from_ms, view)| (*from_ms, &**view))
    }

    /// The time from which this node scrapes the target, and whether it takes over from a crashed
    /// node.
    fn first_slot<V: SettingsVersion>(
        &self,
        job: JobVersions<'_, V>,
        placement: &PlacementKey,
        window: &Window,
        sent_from_ms: Option<i64>,
    ) -> (i64, bool) {
        if window.from_ms > self.now_ms {
            return (window.from_ms, false);
        }
        if let Some(sent_ms) = sent_from_ms.filter(|sent_ms| *sent_ms <= self.now_ms) {
            return (sent_ms, false);
        }
        // This node's ownership began in the past. The range starts before now only if the previous
        // owner crashed, not if the target, this node or the agreed settings are new.
        let missed_ms = self.missed_since(job, placement);
        match missed_ms.map(|missed_ms| window.from_ms.max(missed_ms)) {
            // There was no crash, or it is older than the recorded history of owners, so start from
            // now.
            Some(i64::MIN) | None => (self.now_ms, false),
            Some(missed_ms) => (missed_ms, true),
        }
    }

    /// The time since which, according to the previous timeline of owners, the target belonged to
    /// nodes that have turned out to be dead.
    fn missed_since<V: SettingsVersion>(
        &self,
        job: JobVersions<'_, V>,
        placement: &PlacementKey,
    ) -> Option<i64> {
        let before = self.before?;
        before.view_at(self.now_ms).index_of(before.me())?;
        let view = self.timeline?.view_at(self.now_ms);
        let is_gone = |name: &str| view.index_of(name).is_none();
        job.before?.gone_since(placement, self.now_ms, is_gone)
    }

    /// When this node stops scraping the target, and what happens to the target's series then.
    fn until<V: SettingsVersion>(
        &self,
        job: JobVersions<'_, V>,
        version: usize,
        key: u64,
        window: Window,
    ) -> Option<Until> {
        let at_ms = window.until_ms?;
        let view = self.timeline?.view_at(at_ms);
        let agreed = view.job(job.id);
        let next = match agreed {
            Some(ring) => job
                .versions
                .iter()
                .find(|version| version.hash() == ring.config_hash),
            None => job.versions.last().filter(|newest| !newest.is_clustered()),
        };
        let placement = job.versions[version].placement(key)?;
        let is_unowned = |ring: &JobRing| ring.is_refused(placement) || ring.is_spare(placement);
        let is_unowned = window.after.is_none() && agreed.is_some_and(is_unowned);
        let series = match (next, window.after) {
            _ if is_unowned => Ending::Stale,
            // The next version has no such target.
            (Some(next), _) if next.placement(key).is_none() => {
                match next.continues_series(&job.versions[version], key) {
                    true => Ending::Replaced,
                    false => Ending::Stale,
                }
            }
            (_, Some(node)) => Ending::HandOverTo(node),
            // If all nodes stop, the series go on after their restart, as with a single process.
            (None, None) if is_idle(view) && !job.is_removed => Ending::ContinuedElsewhere,
            (None, None) if agreed.is_none() => Ending::Stale,
            (_, None) => Ending::ContinuedElsewhere,
        };
        Some(Until { at_ms, series })
    }
}

/// Whether no member has any job.
fn is_idle(view: &View) -> bool {
    view.members()
        .iter()
        .all(|active| active.stage.jobs.is_empty())
}

/// The hash of a job's settings that this node announces in `view`.
fn announced_hash(timeline: &Timeline, view: &View, job: JobId) -> Option<u64> {
    let me = &view.members()[view.index_of(timeline.me())? as usize];
    Some(me.stage.job(job)?.config_hash)
}

fn window(from_ms: i64, until_ms: Option<i64>) -> Window {
    Window {
        from_ms,
        until_ms,
        after: None,
    }
}
