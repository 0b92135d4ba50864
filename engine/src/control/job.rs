//! The state of one job: builds its targets and computes the assignments and removals to send to
//! the shards.

use super::loopback::LoopbackWarning;
use super::version::{Version, same};
use crate::config::ScrapeConfig;
use crate::discovery::TargetGroup;
use crate::target::{Progress, Target, TargetCache};
use ahash::AHashMap;
use ringscrape_assignment::{JobVersions, Ownership, VersionSlots, shard_of};
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_cluster::timeline::JobTimeline;
use ringscrape_shard::mailbox::{Assignment, Ending, ForcedError, OwnSlots, Removal, Until};
use ringscrape_wal::definition::Route;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For each shard: the targets to remove, and those to add or to replace (by key).
pub(super) type Change = Vec<(Vec<Removal>, Vec<Assignment>)>;

/// A job with its endpoints and the configuration that defines it.
#[derive(Debug, Clone)]
pub(super) struct Configured {
    pub(super) config: Arc<ScrapeConfig>,
    /// The endpoints that receive the job's samples; the same `Arc` while they do not change.
    pub(super) route: Arc<Route>,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(super) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file; jobs are shown in this order.
    pub(super) nth: usize,
}

/// A configured job, or a removed one whose targets are still scraped.
pub(super) struct Job {
    pub(super) name: String,
    pub(super) id: JobId,
    pub(super) groups: Vec<Arc<TargetGroup>>,
    /// Whether every discovery source of the job has answered at least once.
    pub(super) has_answered: bool,
    /// Versions of the job's settings, oldest first and never empty. The last is the configured
    /// one; older ones stay in use until the cluster switches over.
    pub(super) versions: Vec<Version>,
    pub(super) is_removed: bool,
    /// The assignments that the shards have, by target key.
    pub(super) sent: AHashMap<u64, SentAssignment>,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(super) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file.
    pub(super) nth: usize,
    /// The error with which every scrape fails while its stored configuration has too many targets.
    pub(super) limit_error: Option<ForcedError>,
    /// Whether the job's endpoints or `limit_error` have changed, so that all assignments must be
    /// sent again.
    pub(super) resends_all: bool,
    pub(super) route: Arc<Route>,
    /// Targets relabelled in advance for a reload that has not been applied yet.
    upcoming: TargetCache,
    /// Counts the calls of `reconcile`. Each call stamps the assignments that it wants with this
    /// number, and removes the others.
    pass: u64,
    loopback: LoopbackWarning,
    pub(super) syncs: Syncs,
}

/// Totals over all the times that a job's targets were built from discovery results.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Syncs {
    pub(super) count: u64,
    /// Total build time, including relabelling done in advance.
    pub(super) time: Duration,
    /// Targets that were invalid.
    pub(super) failed: u64,
}

/// The last assignment of a target that was sent to its shard.
pub(super) struct SentAssignment {
    pub(super) target: Arc<Target>,
    /// The start of the period in which this node scrapes the target; `until` is its end. The two
    /// fields take less memory than an [`OwnSlots`], because most assignments have no end.
    pub(super) from_ms: i64,
    until: Option<Box<Until>>,
    /// The assignment that follows when this one ends.
    next: Option<Box<(Arc<Target>, OwnSlots)>>,
    /// The number of the last `reconcile` call that assigned this target to this node.
    pass: u64,
}

/// The assignment that a target should have.
struct DesiredAssignment<'a> {
    version: &'a Version,
    target: &'a Arc<Target>,
    slots: OwnSlots,
}

impl Job {
    pub(super) fn new(version: Version, route: Arc<Route>) -> Self {
        let name = version.config.job_name.clone();
        Self {
            upcoming: TargetCache::new(version.cache.identity()),
            id: JobId::new(&name),
            name,
            groups: Vec::new(),
            has_answered: false,
            versions: vec![version],
            is_removed: false,
            sent: AHashMap::new(),
            stored_in: None,
            nth: 0,
            limit_error: None,
            resends_all: false,
            route,
            pass: 0,
            loopback: LoopbackWarning::default(),
            syncs: Syncs::default(),
        }
    }

    pub(super) fn is_configured_as(&self, wanted: &Configured) -> bool {
        let newest = self.versions.last();
        !self.is_removed
            && newest.is_some_and(|newest| Arc::ptr_eq(&newest.config, &wanted.config))
            && Arc::ptr_eq(&self.route, &wanted.route)
            && self.stored_in == wanted.stored_in
    }

    /// Whether somebody other than the author of the file chose a server that the job's discovery
    /// asks: in a stored configuration, or in an object of `kubernetes_monitors`.
    pub(super) fn has_foreign_discovery(&self) -> bool {
        let is_restricted = |config: &ScrapeConfig| {
            (config.http_sd_configs.iter()).any(|one| one.networks.is_some())
                || config.sd_configs.iter().any(|one| one.networks.is_some())
        };
        self.stored_in.is_some()
            || (self.versions.last()).is_some_and(|one| is_restricted(&one.config))
    }

    /// The version that this node announces to the cluster; `None` if the job is removed or not
    /// clustered.
    pub(super) fn shared_version(&self) -> Option<JobVersion> {
        let newest = self.versions.last()?;
        (!self.is_removed && newest.config.is_clustered).then_some(JobVersion {
            job: self.id,
            config_hash: newest.hash,
            since_ms: newest.since_ms,
        })
    }

    /// Updates the job's endpoints, the configuration that defines it, and its position there.
    pub(super) fn configure(&mut self, wanted: &Configured) {
        self.nth = wanted.nth;
        self.resends_all |= !Arc::ptr_eq(&self.route, &wanted.route);
        self.route = wanted.route.clone();
        if self.stored_in != wanted.stored_in {
            self.resends_all |= self.limit_error.take().is_some();
            self.stored_in.clone_from(&wanted.stored_in);
        }
    }

    /// Relabels the targets of a discovery update in advance, for as long as `has_time` returns
    /// true. Returns whether all are done.
    pub(super) fn prepare_groups(
        &mut self,
        groups: &[Arc<TargetGroup>],
        progress: &mut Progress,
        has_time: &dyn Fn() -> bool,
    ) -> bool {
        let mut caches: Vec<_> = self
            .versions
            .iter_mut()
            .map(|one| (&mut one.cache, &one.config))
            .collect();
        let started = Instant::now();
        let is_done = progress.advance(groups, has_time, &mut caches);
        self.syncs.time += started.elapsed();
        is_done
    }

    /// Relabels the targets for a reload in advance, for as long as `has_time` returns true.
    /// Returns whether all are done.
    pub(super) fn prepare_config(
        &mut self,
        config: &Arc<ScrapeConfig>,
        progress: &mut Progress,
        has_time: &dyn Fn() -> bool,
    ) -> bool {
        if *progress == Progress::default() && self.cache_for(config).is_some() {
            return true;
        }
        let started = Instant::now();
        let is_done = progress.advance(&self.groups, has_time, &mut [(&mut self.upcoming, config)]);
        self.syncs.time += started.elapsed();
        is_done
    }

    fn cache_for(&self, config: &Arc<ScrapeConfig>) -> Option<&TargetCache> {
        let mut caches = self.versions.iter().rev().map(|version| &version.cache);
        caches.find(|known| known.holds_for(config))
    }

    /// Makes `fresh` the newest version of the job's settings, reusing cached targets.
    pub(super) fn take(&mut self, mut fresh: Version) {
        let identity = fresh.cache.identity();
        let mut upcoming = std::mem::replace(&mut self.upcoming, TargetCache::new(identity));
        if upcoming.identity() != identity {
            upcoming = upcoming.with_identity(identity);
        }
        let same = |version: &Version| version.hash == fresh.hash;
        let Some(index) = self.versions.iter().position(same) else {
            let known = self.cache_for(&fresh.config);
            fresh.cache = known.map_or(upcoming, |cache| cache.with_identity(identity));
            return self.versions.push(fresh);
        };
        let mut known = self.versions.remove(index);
        if index < self.versions.len() {
            // A reload has gone back to earlier settings, so they count as new from now on.
            known.since_ms = fresh.since_ms;
        }
        if upcoming.holds_for(&fresh.config) {
            known.cache = upcoming;
        }
        known.config = fresh.config;
        self.versions.push(known);
    }

    /// Builds the targets for every version of the job's settings.
    pub(super) fn build(&mut self) {
        let started = Instant::now();
        let newest = self.versions.len() - 1;
        for (index, version) in self.versions.iter_mut().enumerate() {
            version.build(&self.groups, index == newest && !self.is_removed);
        }
        self.syncs.count += 1;
        self.syncs.time += started.elapsed();
        self.syncs.failed += self.versions[newest].failed_count;
        self.loopback.note_new_targets();
    }

    /// Appends to `change` what the shards must add and remove to match `ownership`.
    pub(super) fn reconcile(&mut self, ownership: Ownership<'_>, change: &mut Change) {
        let id = self.id;
        let timeline = ownership.timeline.map(|timeline| timeline.of_job(id));
        let before = ownership.before.map(|before| before.of_job(id));
        let of_job = [timeline.as_ref(), before.as_ref()];
        self.drop_versions(ownership, of_job);
        if let Some(newest) = self.versions.last() {
            self.loopback.warn_once(newest, ownership);
        }
        let changes_all = std::mem::take(&mut self.resends_all);
        self.pass += 1;
        let mut sent = std::mem::take(&mut self.sent);
        sent.retain(|_, sent| sent.settle(ownership.now_ms));
        let job = self.versions(of_job);
        let mut assigned = 0;
        for (index, version) in self.versions.iter().enumerate() {
            for key in version.found.keys() {
                // A target may be in several versions of the job's settings. Handle it only once,
                // with the first version that has it.
                let mut earlier = self.versions[..index].iter();
                if earlier.any(|version| version.found.contains_key(key)) {
                    continue;
                }
                let from_ms = sent.get(key).map(|known| known.from_ms);
                let (first, second) = ownership.own_slots(job, *key, from_ms);
                let wanted = |own| self.wanted(*key, own, ownership);
                if let Some(first) = first.and_then(wanted) {
                    let second = second.and_then(wanted);
                    let shard = shard_of(*key, change.len());
                    let added = &mut change[shard].1;
                    self.assign(first, second, changes_all, added, &mut sent);
                    assigned += 1;
                }
            }
        }
        if assigned < sent.len() {
            self.remove_unassigned(ownership, &mut sent, change);
        }
        for version in &mut self.versions {
            version.changes_all = false;
        }
        self.sent = sent;
    }

    /// Bundles the versions of the job's settings with `of_job`: the job's current and previous
    /// schedule of target ownership.
    fn versions<'a>(
        &'a self,
        of_job: [Option<&'a JobTimeline<'a>>; 2],
    ) -> JobVersions<'a, Version> {
        let [timeline, before] = of_job;
        JobVersions {
            id: self.id,
            versions: &self.versions,
            is_removed: self.is_removed,
            timeline,
            before,
        }
    }

    fn wanted(
        &self,
        key: u64,
        mut own: VersionSlots,
        ownership: Ownership<'_>,
    ) -> Option<DesiredAssignment<'_>> {
        let version = &self.versions[own.version];
        let target = version.found.get(&key)?;
        if let Some(until) = &mut own.slots.until
            && until.series == Ending::Replaced
        {
            until.series = self.replacement(target, ownership, until.at_ms);
        }
        Some(DesiredAssignment {
            version,
            target,
            slots: own.slots,
        })
    }

    /// Decides what happens to the series of a target that is replaced by one with the same labels.
    /// In a cluster they are handed over to the new target's owner.
    fn replacement(&self, target: &Target, ownership: Ownership<'_>, at_ms: i64) -> Ending {
        let owner = ownership.timeline.and_then(|timeline| {
            let view = timeline.view_at(at_ms);
            let hash = view.job(self.id)?.config_hash;
            let version = self.versions.iter().find(|one| one.hash == hash)?;
            view.owner_of(self.id, &version.with_labels(&target.labels)?.spot)
        });
        owner.map_or(Ending::Replaced, |node| Ending::HandOverTo(node.into()))
    }

    fn assignment(&self, wanted: &DesiredAssignment<'_>) -> Assignment {
        let forced = wanted.version.forced_error(wanted.target);
        Assignment {
            target: wanted.target.clone(),
            route: self.route.clone(),
            forced_error: forced.or_else(|| self.limit_error.clone()),
            slots: wanted.slots.clone(),
        }
    }

    /// Appends to `added` a target's current and next assignment, as far as they differ from those
    /// already sent to its shard.
    fn assign(
        &self,
        first: DesiredAssignment<'_>,
        second: Option<DesiredAssignment<'_>>,
        changes_all: bool,
        added: &mut Vec<Assignment>,
        sent: &mut AHashMap<u64, SentAssignment>,
    ) {
        let unchanged = |want: &DesiredAssignment<'_>, target: &Arc<Target>, slots: &OwnSlots| {
            let same = !changes_all && !want.version.changes_all && want.slots == *slots;
            same && self::same(target, want.target)
        };
        let known = sent.get_mut(&first.target.key.0);
        let known_next = known.as_ref().and_then(|known| known.next.as_deref());
        // When the shard gets a new current assignment, it drops the queued next one. So the
        // current one is also sent to cancel the next, and a next one that is still wanted must be
        // sent again.
        let sends_first = known.as_ref().is_none_or(|known| {
            !unchanged(&first, &known.target, &known.slots())
                || (second.is_none() && known_next.is_some())
        });
        let sends_second = match (&second, known_next) {
            (None, _) => false,
            (Some(second), Some((target, slots))) => {
                sends_first || !unchanged(second, target, slots)
            }
            (Some(_), None) => true,
        };
        if !sends_first && !sends_second {
            if let Some(known) = known {
                known.pass = self.pass;
                known.target = first.target.clone();
            }
            return;
        }
        if sends_first {
            added.push(self.assignment(&first));
        }
        if let Some(second) = second.as_ref().filter(|_| sends_second) {
            added.push(self.assignment(second));
        }
        let kept = SentAssignment {
            target: first.target.clone(),
            from_ms: first.slots.from_ms,
            until: first.slots.until.map(Box::new),
            next: second.map(|second| Box::new((second.target.clone(), second.slots))),
            pass: self.pass,
        };
        sent.insert(kept.target.key.0, kept);
    }

    /// Removes from the shards the targets that the running `reconcile` call has not assigned to
    /// this node.
    fn remove_unassigned(
        &self,
        ownership: Ownership<'_>,
        sent: &mut AHashMap<u64, SentAssignment>,
        change: &mut Change,
    ) {
        let newest = self.versions.last().filter(|_| !self.is_removed);
        let view = ownership.timeline.map(|one| one.view_at(ownership.now_ms));
        let ring = view.and_then(|view| view.job(self.id));
        let stays_elsewhere = self.is_removed && ring.is_some();
        sent.retain(|key, known| {
            if known.pass == self.pass {
                return true;
            }
            let placement = &known.target.spot;
            let has_no_owner =
                ring.is_some_and(|one| one.is_refused(placement) || one.is_spare(placement));
            let mut versions = self.versions.iter();
            let is_found = versions.any(|version| version.found.contains_key(key));
            let series = match newest {
                _ if has_no_owner => Ending::Stale,
                _ if stays_elsewhere || (is_found && view.is_some()) => Ending::ContinuedElsewhere,
                Some(newest) if newest.with_labels(&known.target.labels).is_some() => {
                    self.replacement(&known.target, ownership, ownership.now_ms)
                }
                _ => Ending::Stale,
            };
            let removal = Removal { key: *key, series };
            let shard = shard_of(*key, change.len());
            change[shard].0.push(removal);
            false
        });
    }

    fn drop_versions(&mut self, ownership: Ownership<'_>, of_job: [Option<&JobTimeline<'_>>; 2]) {
        if self.versions.len() == 1 && !self.is_removed {
            return;
        }
        let job = self.versions(of_job);
        let each = job.versions.iter();
        let needed: Vec<bool> = each
            .map(|version| ownership.is_needed(job, version))
            .collect();
        let newest = needed.len() - 1;
        let mut index = 0;
        self.versions.retain(|_| {
            index += 1;
            needed[index - 1] || index - 1 == newest
        });
        if self.is_removed && !needed[newest] && self.versions.len() == 1 {
            // The job is removed and no longer scraped.
            self.groups.clear();
            self.versions[0].found.clear();
        }
    }
}

impl SentAssignment {
    fn slots(&self) -> OwnSlots {
        OwnSlots {
            from_ms: self.from_ms,
            after_crash: false,
            until: self.until.as_deref().cloned(),
        }
    }

    /// Switches to the queued next assignment once the current one has ended. Returns false if no
    /// assignment is left.
    fn settle(&mut self, now_ms: i64) -> bool {
        while self
            .until
            .as_ref()
            .is_some_and(|until| until.at_ms <= now_ms)
        {
            let Some(next) = self.next.take() else {
                return false;
            };
            let (target, slots) = *next;
            (self.target, self.from_ms) = (target, slots.from_ms);
            self.until = slots.until.map(Box::new);
        }
        true
    }
}
