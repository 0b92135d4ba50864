//! The set of all jobs: turns discovered groups and the cluster's target ownership into the targets
//! that each shard must add and remove.

mod borrowing;
mod job;
mod lookup;
mod relabelling;
mod sent;
mod successors;
mod target_capacity;
#[cfg(test)]
pub(super) mod tests;
mod unstable;
mod update;
mod version;
mod yielding;

pub(super) use job::{Change, ConfiguredJob};
use job::{Job, RelabelledTargets};
pub(super) use lookup::{JobStats, discovered};
pub(super) use relabelling::RelabelQueue;
use ringscrape_assignment::Ownership;
use ringscrape_cluster::Timeline;
use ringscrape_cluster::member::HeavyTarget;
use ringscrape_cluster::member::{JobId, JobVersion, ZoneId};
use ringscrape_config::ScrapeConfig;
use ringscrape_shard::internal::ForcedError;
use ringscrape_target::{Identity, TargetSet};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use successors::SuccessorChecks;
use tokio::time::Instant;
use tracing::warn;
pub(super) use update::{DiscoveryUpdate, Origin};
use version::{JobSettingsVersion, RelabelInput};
pub(super) use yielding::YieldRules;

/// The most targets of one job that are checked in one step. They take a few milliseconds.
const CHECKED_PER_TURN_MAX: usize = 4_000;

/// All jobs and their targets.
pub(super) struct Jobs {
    pub(super) shard_count: usize,
    /// Unordered. A removed job stays until its targets are no longer scraped.
    jobs: Vec<Job>,
    /// The position in `jobs` of each job name.
    index: HashMap<String, usize>,
    /// Indexes into `jobs` by stored configuration name. No set is empty.
    by_stored_config: HashMap<Arc<str>, BTreeSet<usize>>,
    /// Maximum number of targets per stored configuration; 0 means no limit.
    targets_max: u64,
    /// Who owns which targets, now and after agreed changes; `None` if this node scrapes
    /// everything.
    timeline: Option<Arc<Timeline>>,
    /// The cached result of `job_versions`: the id and settings hash of each job that the cluster
    /// shares.
    versions: Arc<[JobVersion]>,
    announced_versions: Arc<[JobVersion]>,
    /// Whether `kubernetes_monitors` has yet to report its jobs.
    awaits_monitors: bool,
    yielding: YieldRules,
    /// The jobs that yield targets to monitors or did so before, and whose targets have not been
    /// compared with the monitors' since `set_yielding`.
    yield_checks_due: BTreeSet<String>,
    key_kind: Identity,
    /// The names of the jobs that have targets left to check. They take turns.
    unfinished: VecDeque<String>,
    /// By job name, the targets that were relabelled in advance for the reload being applied.
    reload_targets: HashMap<String, TargetSet>,
    discovery_waits: DiscoveryWaits,
    successors: SuccessorChecks,
}

/// The longest time that new settings wait for their discovery sources. Discovery responds within a
/// minute, but its update can be held back, and each change of the sources restarts that minute.
/// New limits and credentials must not wait for ever.
const WAIT_MAX: Duration = Duration::from_secs(75);

/// The deadlines of settings that wait for their discovery sources, by job name.
#[derive(Default)]
struct DiscoveryWaits {
    deadlines: BTreeMap<String, Instant>,
    has_ended: bool,
}

/// The progress of checking all targets against a new target ownership.
///
/// Between two steps the jobs may be read, but not changed. Handovers and the resumption of paused
/// shards rely on all assignments coming from the same ownership.
pub(super) struct Reassignment {
    /// The ownership that has been replaced.
    before: Option<Arc<Timeline>>,
    now_ms: i64,
    /// The changes so far, with one entry for each job whose check has begun.
    changes: Vec<Change>,
}

impl Jobs {
    pub(super) fn new(shard_count: usize) -> Self {
        Self {
            shard_count,
            jobs: Vec::new(),
            index: HashMap::new(),
            by_stored_config: HashMap::new(),
            targets_max: 0,
            timeline: None,
            versions: Arc::from([]),
            announced_versions: Arc::from([]),
            awaits_monitors: false,
            yielding: YieldRules::default(),
            yield_checks_due: BTreeSet::new(),
            key_kind: Identity::Labels,
            unfinished: VecDeque::new(),
            reload_targets: HashMap::new(),
            discovery_waits: DiscoveryWaits::default(),
            successors: SuccessorChecks::default(),
        }
    }

    /// Replaces all jobs; names are unique. Jobs with the same `Arc`s as before are skipped.
    /// Changed jobs are rebuilt from their known groups. Changes take effect at once, or in a
    /// cluster at the time that the nodes agree on. `targets_max` is the target limit of each
    /// stored configuration.
    pub(super) fn apply(
        &mut self,
        configured: &[ConfiguredJob],
        targets_max: u64,
        now_ms: i64,
    ) -> Vec<Change> {
        let mut configs = BTreeSet::new();
        if self.targets_max != targets_max {
            self.targets_max = targets_max;
            let stored = configured.iter().filter_map(|job| job.stored_in.clone());
            configs.extend(stored);
        }
        let before = (0..self.jobs.len()).collect();
        self.replace(before, configured, configs, now_ms)
    }

    /// Like [`Jobs::apply`], but replaces only the jobs of the stored configurations `configs`. Its
    /// cost does not depend on the other jobs.
    pub(super) fn apply_stored(
        &mut self,
        configs: &[Arc<str>],
        configured: &[ConfiguredJob],
        now_ms: i64,
    ) -> Vec<Change> {
        let before = configs
            .iter()
            .filter_map(|name| self.by_stored_config.get(name));
        let before = before.flatten().copied().collect();
        self.replace(before, configured, BTreeSet::new(), now_ms)
    }

    /// Removes the jobs at the indexes in `before` and adds `configured`. Then checks the target
    /// limit of each stored configuration that defines one of them or is listed in `configs`.
    fn replace(
        &mut self,
        mut before: BTreeSet<usize>,
        configured: &[ConfiguredJob],
        mut configs: BTreeSet<Arc<str>>,
        now_ms: i64,
    ) -> Vec<Change> {
        let mut touched = Vec::new();
        for wanted in configured {
            let index = match self.index.get(&wanted.config.job_name) {
                Some(index) => {
                    before.remove(index);
                    let job = &mut self.jobs[*index];
                    job.position = wanted.position;
                    if job.is_configured_as(wanted) {
                        continue;
                    }
                    let is_rerouted = !Arc::ptr_eq(&job.route, &wanted.route);
                    if job.stored_in != wanted.stored_in || is_rerouted && job.stored_in.is_some() {
                        // The old settings must not go on for another tenant.
                        job.forget_origin();
                    }
                    let version =
                        JobSettingsVersion::new(wanted.config.clone(), self.key_kind, now_ms);
                    job.add_version(version, self.reload_targets.remove(&job.name));
                    *index
                }
                None => {
                    let version =
                        JobSettingsVersion::new(wanted.config.clone(), self.key_kind, now_ms);
                    let job = Job::new(version, wanted.route.clone());
                    let index = self.jobs.len();
                    self.index.insert(job.name.clone(), index);
                    self.jobs.push(job);
                    index
                }
            };
            configs.extend(self.jobs[index].stored_in.clone());
            self.unindex_stored_job(index);
            let job = &mut self.jobs[index];
            job.configure(wanted);
            if let Some(config) = &job.stored_in {
                let of_config = self.by_stored_config.entry(config.clone()).or_default();
                of_config.insert(index);
                configs.insert(config.clone());
            }
            touched.push(index);
        }
        for index in before {
            if !self.jobs[index].is_removed {
                configs.extend(self.jobs[index].stored_in.clone());
                self.unindex_stored_job(index);
                self.jobs[index].set_removed(true);
                touched.push(index);
            }
        }
        for index in &touched {
            self.jobs[*index].build(RelabelledTargets::default());
            self.note_wait(*index);
        }
        for config in &configs {
            touched.extend(self.check_target_limit(config));
        }
        touched.sort_unstable();
        touched.dedup();
        self.update_announced_versions(&touched);
        let changes = self.reconcile(&touched, now_ms);
        self.drop_ended(touched.into_iter());
        changes
    }

    /// Changes how target keys are computed, which each job treats like a change of its settings.
    /// Returns the jobs to `reconcile`.
    pub(super) fn set_key_kind(&mut self, identity: Identity, now_ms: i64) -> Vec<usize> {
        if std::mem::replace(&mut self.key_kind, identity) == identity {
            return Vec::new();
        }
        for job in self.jobs.iter_mut().filter(|job| !job.is_removed) {
            let versions = job.versions.last().into_iter().chain(job.pending_version());
            for config in Vec::from_iter(versions.map(|version| version.config.clone())) {
                job.add_version(JobSettingsVersion::new(config, identity, now_ms), None);
                job.build(RelabelledTargets::default());
            }
        }
        let all = Vec::from_iter(0..self.jobs.len());
        self.update_announced_versions(&all);
        all
    }

    /// Records whether `kubernetes_monitors` has yet to report its jobs.
    pub(super) fn set_awaits_monitors(&mut self, awaits: bool) {
        self.awaits_monitors = awaits;
    }

    /// Drops the targets that were relabelled for a reload, but not used by it.
    pub(super) fn end_reload(&mut self) {
        self.reload_targets.clear();
    }

    fn by_name_mut(&mut self, name: &str) -> Option<&mut Job> {
        self.jobs.get_mut(*self.index.get(name)?)
    }

    /// The inputs for relabelling a job's targets with new settings; `None` if no relabelling is
    /// needed now.
    fn relabel_input_for(&self, config: &Arc<ScrapeConfig>) -> Option<RelabelInput> {
        let job = &self.jobs[*self.index.get(&config.job_name)?];
        job.relabel_input_for(config, self.key_kind)
    }

    /// Applies one update of discovery.
    pub(super) fn update(&mut self, update: DiscoveryUpdate, now_ms: i64) -> Vec<Change> {
        let touched = self.build_targets(update, RelabelledTargets::default(), now_ms);
        let changes = self.reconcile(&touched, now_ms);
        self.finish(changes)
    }

    /// Builds a job's targets from an update, and returns the jobs to `reconcile`.
    fn build_targets(
        &mut self,
        update: DiscoveryUpdate,
        relabelled: RelabelledTargets,
        now_ms: i64,
    ) -> Vec<usize> {
        // The update may be for a job that a reload has just removed.
        let Some(&index) = self.index.get(&update.job_name) else {
            return Vec::new();
        };
        if self.jobs[index].apply_update(update, relabelled, now_ms) {
            self.update_announced_versions(&[index]);
            self.note_wait(index);
        }
        let config = self.jobs[index].stored_in.clone();
        let mut touched = vec![index];
        if let Some(config) = config {
            touched.extend(
                self.check_target_limit(&config)
                    .into_iter()
                    .filter(|other| *other != index),
            );
        }
        touched
    }

    /// Checks a stored configuration's target limit. Returns the jobs whose state has changed.
    fn check_target_limit(&mut self, config: &Arc<str>) -> Vec<usize> {
        let Some(of_config) = self.by_stored_config.get(config) else {
            return Vec::new();
        };
        let found = |index: &usize| {
            let newest = self.jobs[*index].versions.last();
            newest.map_or(0, |version| version.targets.len())
        };
        let targets: usize = of_config.iter().map(found).sum();
        let is_over = self.targets_max > 0 && targets as u64 > self.targets_max;
        let limit_error = is_over.then(|| ForcedError {
            cause: "config_target_limit",
            message: format!(
                "the stored configuration has too many targets ({targets}, limit: {})",
                self.targets_max
            )
            .into(),
        });
        let mut changed = Vec::from_iter(of_config.iter().copied());
        changed.retain(|index| self.jobs[*index].set_limit_error(limit_error.as_ref()));
        if is_over && !changed.is_empty() {
            warn!(
                config = &**config,
                targets,
                limit = self.targets_max,
                "too many targets: every scrape of the stored configuration fails"
            );
        }
        changed
    }

    /// Removes the job from the index of jobs by stored configuration.
    fn unindex_stored_job(&mut self, index: usize) {
        let job = &self.jobs[index];
        let Some(config) = job.stored_in.as_ref().filter(|_| !job.is_removed) else {
            return;
        };
        if let Some(of_config) = self.by_stored_config.get_mut(config) {
            of_config.remove(&index);
            if of_config.is_empty() {
                self.by_stored_config.remove(config);
            }
        }
    }

    /// Forgets removed jobs that are no longer scraped. `indexes` must be ascending.
    fn drop_ended(&mut self, indexes: impl DoubleEndedIterator<Item = usize>) {
        for index in indexes.rev() {
            let job = &self.jobs[index];
            if !job.is_removed || !job.assignments.is_empty() || job.versions.len() > 1 {
                continue;
            }
            self.index.remove(&job.name);
            self.jobs.swap_remove(index);
            // The last job of the list has filled the gap at `index`, so update the maps that refer
            // to it.
            let (Some(moved), last) = (self.jobs.get(index), self.jobs.len()) else {
                continue;
            };
            if let Some(place) = self.index.get_mut(&moved.name) {
                *place = index;
            }
            let of = moved.stored_in.as_ref().filter(|_| !moved.is_removed);
            if let Some(of_config) = of.and_then(|config| self.by_stored_config.get_mut(config)) {
                of_config.remove(&last);
                of_config.insert(index);
            }
        }
    }

    /// The id and settings hash of each job that this node shares with the cluster, sorted by job.
    pub(super) fn job_versions(&self) -> Arc<[JobVersion]> {
        self.versions.clone()
    }

    /// The list that this node announces to the cluster: `job_versions`, followed by an entry for
    /// `HeavyTarget::LAYOUT` with a hash of the settings that determine the jobs' targets.
    pub(super) fn announced_versions(&self) -> Arc<[JobVersion]> {
        self.announced_versions.clone()
    }

    /// Updates the settings hashes that this node announces to the cluster for the `touched` jobs.
    fn update_announced_versions(&mut self, touched: &[usize]) {
        let jobs = || touched.iter().map(|index| &self.jobs[*index]);
        let ids: HashSet<JobId> = jobs().map(|job| job.id).collect();
        let kept = self
            .versions
            .iter()
            .filter(|version| !ids.contains(&version.job));
        let mut versions: Vec<JobVersion> = kept.copied().collect();
        versions.extend(jobs().filter_map(Job::announced_version));
        // The stable sort is fast on nearly sorted input.
        versions.sort();
        let shared = self
            .jobs
            .iter()
            .filter(|job| job.announced_version().is_some());
        let layouts = shared.filter_map(|job| Some(job.versions.last()?.layout_hash));
        let layout = JobVersion {
            job: HeavyTarget::LAYOUT,
            config_hash: layouts.fold(0, u64::wrapping_add),
            since_ms: 0,
        };
        self.announced_versions = versions.iter().copied().chain([layout]).collect();
        self.versions = versions.into();
    }

    /// The sorted names of clustered jobs with a discovery source that has not responded yet. Jobs
    /// whose discovery servers are not chosen by the configuration file count only if
    /// `with_stored`.
    pub(super) fn names_awaiting_discovery(&self, with_stored: bool) -> Vec<&str> {
        let open = self.awaiting_discovery(with_stored);
        let mut names: Vec<&str> = open.map(|job| job.name.as_str()).collect();
        names.extend(self.awaits_monitors.then_some("kubernetes_monitors"));
        names.sort_unstable();
        names
    }

    /// Whether every discovery source of the clustered jobs has responded. Jobs whose discovery
    /// servers are not chosen by the configuration file count only if `with_stored`.
    pub(super) fn is_discovery_complete(&self, with_stored: bool) -> bool {
        !self.awaits_monitors && self.awaiting_discovery(with_stored).next().is_none()
    }

    fn awaiting_discovery(&self, with_stored: bool) -> impl Iterator<Item = &Job> {
        let is_open = move |job: &&Job| {
            let is_asked = with_stored || !job.has_untrusted_discovery();
            is_asked && !job.has_responded && job.announced_version().is_some()
        };
        self.jobs.iter().filter(is_open)
    }

    pub(super) fn active_count(&self) -> usize {
        self.jobs.iter().map(|job| job.assignments.len()).sum()
    }

    /// Keys of the targets of a stored configuration that this node scrapes, or is going to.
    pub(super) fn keys_of(&self, config: &str) -> impl Iterator<Item = u64> {
        let jobs = self.by_stored_config.get(config).into_iter().flatten();
        jobs.flat_map(|index| self.jobs[*index].assignments.keys())
    }

    /// Names of the jobs of these stored configurations.
    pub(super) fn names_of(&self, configs: &[Arc<str>]) -> impl Iterator<Item = &str> {
        let jobs = configs
            .iter()
            .filter_map(|name| self.by_stored_config.get(name));
        jobs.flatten().map(|index| self.jobs[*index].name.as_str())
    }

    /// Cluster-wide target counts of the clustered jobs, by job, zone and replica index.
    pub(super) fn target_counts(&self) -> BTreeMap<(JobId, ZoneId, u8), u64> {
        let shared = self.configured().filter_map(|job| {
            let newest = job.versions.last()?;
            newest.config.is_clustered.then_some((job.id, newest))
        });
        let counts = shared.flat_map(|(job, newest)| {
            let zones = newest.targets.zones().iter();
            zones.map(move |((zone, index), count)| ((job, *zone, *index), *count))
        });
        counts.collect()
    }

    /// Whether the job `id` has a target at position `place` on the hash ring.
    pub(super) fn has_target_at(&self, id: JobId, place: u64) -> bool {
        let mut jobs = self.configured().filter(|job| job.id == id);
        jobs.any(|job| {
            let newest = job.versions.last();
            newest.is_some_and(|version| version.targets.has_ring_position(place))
        })
    }

    /// Names of all configured jobs, in configuration order.
    pub(super) fn names(&self) -> Vec<String> {
        let configured = self.in_order().into_iter().filter(|job| !job.is_removed);
        configured.map(|job| job.name.clone()).collect()
    }

    /// Names of the jobs that have clustering disabled.
    pub(super) fn local_names(&self) -> BTreeSet<String> {
        let newest = self.configured().filter_map(|job| job.versions.last());
        let local = newest.filter(|version| !version.config.is_clustered);
        local
            .map(|version| version.config.job_name.clone())
            .collect()
    }

    fn configured(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().filter(|job| !job.is_removed)
    }

    /// The file's jobs, then those of stored configurations by name, then removed ones.
    fn in_order(&self) -> Vec<&Job> {
        let mut jobs: Vec<&Job> = self.jobs.iter().collect();
        jobs.sort_by(|a, b| {
            (a.is_removed, &a.stored_in, a.position).cmp(&(b.is_removed, &b.stored_in, b.position))
        });
        jobs
    }

    /// Returns the changes that the shards need for the jobs at the `touched` indexes. For a large
    /// job it returns only the first part, and [`Jobs::resume`] gives the rest.
    pub(super) fn reconcile(&mut self, touched: &[usize], now_ms: i64) -> Vec<Change> {
        let touched = [touched, &self.yield_targets(touched)].concat();
        let ownership = Ownership {
            timeline: self.timeline.as_deref(),
            before: None,
            now_ms,
        };
        let is_empty = |(removed, added): &(Vec<_>, Vec<_>)| removed.is_empty() && added.is_empty();
        let changes = touched.iter().filter_map(|index| {
            let job = &mut self.jobs[*index];
            let mut change: Change = vec![Default::default(); self.shard_count];
            job.reconcile(ownership, CHECKED_PER_TURN_MAX, &mut change);
            self.successors
                .schedule(std::mem::take(&mut job.removed_targets));
            if job.has_unchecked_targets() && !self.unfinished.contains(&job.name) {
                self.unfinished.push_back(job.name.clone());
            }
            (!change.iter().all(is_empty)).then_some(change)
        });
        changes.collect()
    }

    /// Whether [`Jobs::resume`] has more to do.
    pub(super) fn is_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Returns the next part of the changes that `reconcile` has left for later.
    pub(super) fn resume(&mut self) -> Option<Change> {
        let name = self.unfinished.pop_front()?;
        let index = *self.index.get(&name)?;
        let job = &mut self.jobs[index];
        let mut change: Change = vec![Default::default(); self.shard_count];
        let timelines = [self.timeline.as_deref(), None];
        job.resume(timelines, CHECKED_PER_TURN_MAX, &mut change);
        self.successors
            .schedule(std::mem::take(&mut job.removed_targets));
        match job.has_unchecked_targets() {
            true => self.unfinished.push_back(name),
            false => self.drop_ended([index].into_iter()),
        }
        Some(change)
    }

    /// Appends all changes that were left for later.
    pub(super) fn finish(&mut self, mut changes: Vec<Change>) -> Vec<Change> {
        while self.is_unfinished() {
            changes.extend(self.resume());
        }
        changes
    }

    /// Records whether new settings of the job at `index` wait for their discovery sources. Later
    /// changes do not extend the deadline.
    fn note_wait(&mut self, index: usize) {
        let job = &self.jobs[index];
        let waits = &mut self.discovery_waits;
        if job.pending_version().is_some() {
            let end = waits.deadlines.entry(job.name.clone());
            end.or_insert_with(|| Instant::now() + WAIT_MAX);
        } else {
            waits.has_ended |= waits.deadlines.remove(&job.name).is_some();
        }
    }

    /// Completes when [`Jobs::end_waits`] has work to do.
    pub(super) fn wait_overdue(&self) -> impl Future<Output = ()> + use<> {
        let first = self.discovery_waits.deadlines.values().min().copied();
        async move {
            match first {
                Some(end) => tokio::time::sleep_until(end).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Applies the settings that have waited too long for their sources to the current groups.
    /// Returns the jobs to `reconcile`.
    pub(super) fn end_waits(&mut self, now: Instant, now_ms: i64) -> Vec<usize> {
        let overdue = self
            .discovery_waits
            .deadlines
            .iter()
            .filter(|(_, end)| **end <= now);
        let mut touched = Vec::from_iter(overdue.map(|(name, _)| self.index[name]));
        for index in touched.clone() {
            let job = &mut self.jobs[index];
            warn!(
                job = job.name,
                "the job's new discovery has given no usable targets in {WAIT_MAX:?}; its new \
                 settings now apply to the old targets"
            );
            job.apply_pending_version(now_ms);
            if let Some(config) = job.stored_in.clone() {
                touched.extend(self.check_target_limit(&config));
            }
            self.note_wait(index);
        }
        touched.sort_unstable();
        touched.dedup();
        self.update_announced_versions(&touched);
        touched
    }

    /// Returns `configs`, with the current settings in place of those that will have to wait for
    /// their discovery sources.
    pub(super) fn effective_configs(
        &self,
        configs: &[Arc<ScrapeConfig>],
    ) -> Vec<Arc<ScrapeConfig>> {
        let present = |config: &ScrapeConfig| {
            let job = &self.jobs[*self.index.get(&config.job_name)?];
            let newest = job
                .versions
                .last()
                .filter(|_| job.must_await_discovery(config))?;
            Some(&newest.config)
        };
        Vec::from_iter(
            configs
                .iter()
                .map(|job| present(job).unwrap_or(job).clone()),
        )
    }

    /// The settings of all jobs, if any job has stopped waiting for its discovery sources since the
    /// last call.
    pub(super) fn take_settings_after_wait(&mut self) -> Option<Vec<Arc<ScrapeConfig>>> {
        std::mem::take(&mut self.discovery_waits.has_ended).then(|| {
            let newest = self.configured().filter_map(|job| job.versions.last());
            newest.map(|version| version.config.clone()).collect()
        })
    }

    /// Applies the cluster's current and upcoming target ownership; call it again when
    /// `Timeline::next_change_ms` has passed. With `None` this node owns all targets.
    pub(super) fn set_timeline(
        &mut self,
        timeline: Option<Arc<Timeline>>,
        now_ms: i64,
    ) -> Vec<Change> {
        let mut reassigning = self.begin_reassigning(timeline, now_ms);
        loop {
            if let Some(changes) = self.reassign_batch(&mut reassigning) {
                return changes;
            }
        }
    }

    /// Like [`Jobs::set_timeline`], but leaves the work to [`Jobs::reassign_batch`].
    pub(super) fn begin_reassigning(
        &mut self,
        timeline: Option<Arc<Timeline>>,
        now_ms: i64,
    ) -> Reassignment {
        self.unfinished.clear();
        Reassignment {
            before: std::mem::replace(&mut self.timeline, timeline),
            now_ms,
            changes: Vec::new(),
        }
    }

    /// Checks some targets of one job. Returns all changes once no target is left.
    pub(super) fn reassign_batch(&mut self, state: &mut Reassignment) -> Option<Vec<Change>> {
        let timeline = self.timeline.as_deref();
        let before = state.before.as_deref();
        let begun = state.changes.len();
        if let Some(change) = state.changes.last_mut()
            && self.jobs[begun - 1].has_unchecked_targets()
        {
            self.jobs[begun - 1].resume([timeline, before], CHECKED_PER_TURN_MAX, change);
        } else if let Some(job) = self.jobs.get_mut(begun) {
            let ownership = Ownership {
                timeline,
                before,
                now_ms: state.now_ms,
            };
            let mut change: Change = vec![Default::default(); self.shard_count];
            job.mark_owners_unchecked();
            job.reconcile(ownership, CHECKED_PER_TURN_MAX, &mut change);
            state.changes.push(change);
        } else {
            for job in &mut self.jobs {
                self.successors
                    .schedule(std::mem::take(&mut job.removed_targets));
            }
            self.drop_ended(0..begun);
            let is_empty = |(gone, new): &(Vec<_>, Vec<_>)| gone.is_empty() && new.is_empty();
            state.changes.retain(|change| !change.iter().all(is_empty));
            return Some(std::mem::take(&mut state.changes));
        }
        None
    }
}
