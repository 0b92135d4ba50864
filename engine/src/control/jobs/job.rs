//! Keeps the versions of one job's settings and their targets. Computes the assignments and
//! removals that the shards need to match those targets and the cluster's target ownership.
//!
//! Only the targets that may have changed are checked. If there are many, that takes several
//! iterations of the control loop, which all use the time of the first iteration.

use super::sent::SentAssignments;
use super::successors::RemovedTarget;
use super::update::{DiscoveryUpdate, Origin};
use super::version::{JobSettingsVersion, RelabelInput, TargetKeys};
use ringscrape_assignment::{JobVersions, Ownership, VersionSlots, shard_of};
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_cluster::timeline::JobTimeline;
use ringscrape_cluster::{Timeline, View};
use ringscrape_config::ScrapeConfig;
use ringscrape_discovery::TargetGroup;
use ringscrape_model::labels::Labels;
use ringscrape_shard::internal::{CompactAssignment, Ending, ForcedError, OwnSlots, Removal};
use ringscrape_target::{CompactTarget, Identity, PreparedUpdate, TargetSet};
use ringscrape_wal::definition::Route;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::warn;

/// For each shard: the targets to remove, and those to add or to replace (by key).
pub(in crate::control) type Change = Vec<(Vec<Removal>, Vec<CompactAssignment>)>;

/// A job with its endpoints and the configuration that defines it.
#[derive(Debug, Clone)]
pub(in crate::control) struct ConfiguredJob {
    pub(in crate::control) config: Arc<ScrapeConfig>,
    /// The endpoints that receive the job's samples; the same `Arc` while they do not change.
    pub(in crate::control) route: Arc<Route>,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(in crate::control) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file; jobs are shown in this order.
    pub(in crate::control) position: usize,
}

/// A configured job, or a removed one whose targets are still scraped.
pub(super) struct Job {
    pub(super) name: String,
    pub(super) id: JobId,
    pub(super) groups: Vec<Arc<TargetGroup>>,
    /// The discovered labels of the targets that peers have lent, by key.
    pub(super) borrowed: BTreeMap<u64, Labels>,
    origin: Origin,
    /// Whether every discovery source of the job has responded at least once.
    is_complete: bool,
    /// Whether all sources had responded in the last update.
    was_complete: bool,
    /// Whether all sources have responded, and the shards have been sent the resulting assignments.
    pub(super) has_responded: bool,
    /// Versions of the job's settings, oldest first and never empty. The last is the configured
    /// version, unless that is still `pending_version`. Older versions stay in use until the
    /// cluster switches over.
    pub(super) versions: Vec<JobSettingsVersion>,
    /// New settings that change both the discovery sources and the relabelling rules. They take
    /// effect when the new sources have responded.
    pending_version: Option<JobSettingsVersion>,
    pub(super) is_removed: bool,
    pub(super) assignments: SentAssignments,
    /// The targets that have disappeared since `Jobs` last emptied this list.
    pub(super) removed_targets: Vec<RemovedTarget>,
    unchecked: UncheckedKeys,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(super) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file.
    pub(super) position: usize,
    /// The error with which every scrape fails while its stored configuration has too many targets.
    pub(super) limit_error: Option<ForcedError>,
    /// Whether the job's endpoints or `limit_error` have changed, so that all assignments must be
    /// sent again.
    must_resend_all: bool,
    pub(super) route: Arc<Route>,
    has_warned_of_loopback: bool,
    pub(super) has_had_targets: bool,
    pub(super) sync_stats: SyncStats,
}

/// Totals over all the times that a job's targets were built from discovery results.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::control) struct SyncStats {
    pub(in crate::control) count: u64,
    /// Total build time, including relabelling done in advance.
    pub(in crate::control) time: Duration,
    /// Targets that were invalid.
    pub(in crate::control) failed: u64,
}

/// A discovery update's targets, relabelled in advance.
#[derive(Default)]
pub(super) struct RelabelledTargets {
    /// The settings hash and the relabelled targets for each version of the job's settings.
    pub(super) versions: Vec<(u64, PreparedUpdate)>,
    pub(super) took: Duration,
}

/// The keys of the targets whose assignments may be out of date. They are checked in the order of
/// the fields, so a target is removed before the one that continues its series is added.
#[derive(Default)]
struct UncheckedKeys {
    /// Whether all targets need a check, and their keys have yet to be listed.
    includes_all: bool,
    /// Whether the shards may have targets that no version has any more.
    may_have_removals: bool,
    /// The keys that the shards had. Only those that no version has any more need a check here.
    assigned: Vec<u64>,
    changed: VecDeque<u64>,
    /// The keys of each version of the job's settings. They are in the order in which the targets
    /// lie in memory, so that replacing the targets does not fragment it.
    by_version: Vec<TargetKeys>,
    /// Whether the only cause of these changes is a discovery update that follows a complete one. A
    /// target that the shards do not have yet is then really new, and had no previous owner.
    are_targets_new: bool,
    /// The time at which ownership is evaluated for all these keys.
    now_ms: i64,
}

impl UncheckedKeys {
    fn add(&mut self, keys: Vec<u64>) {
        self.are_targets_new = false;
        match self.changed.is_empty() {
            true => self.changed = keys.into(),
            false => self.changed.extend(keys),
        }
    }

    fn add_all(&mut self) {
        self.includes_all = true;
        self.may_have_removals = true;
        self.are_targets_new = false;
    }

    fn is_empty(&self) -> bool {
        let has_found = self.by_version.iter().any(|keys| !keys.0.is_empty());
        self.assigned.is_empty() && self.changed.is_empty() && !has_found
    }

    /// Takes the next key. Returns `None` for a duplicate, which is checked as part of another
    /// list.
    fn next(&mut self, versions: &[JobSettingsVersion]) -> Option<u64> {
        let is_in = |some: &[JobSettingsVersion], key| {
            some.iter().any(|version| version.targets.contains(key))
        };
        if let Some(key) = self.assigned.pop() {
            return (!is_in(versions, key)).then_some(key);
        }
        self.changed.pop_front().or_else(|| {
            let mut found = self.by_version.iter_mut().enumerate();
            let (index, key) = found.find_map(|(index, keys)| Some((index, keys.0.next()?)))?;
            (!is_in(versions.get(..index).unwrap_or_default(), key)).then_some(key)
        })
    }
}

/// The assignment that a target should have.
struct DesiredAssignment<'a> {
    version: &'a JobSettingsVersion,
    target: &'a Arc<CompactTarget>,
    slots: OwnSlots,
}

impl Job {
    pub(super) fn new(version: JobSettingsVersion, route: Arc<Route>) -> Self {
        let name = version.config.job_name.clone();
        Self {
            id: JobId::new(&name),
            name,
            groups: Vec::new(),
            borrowed: BTreeMap::new(),
            origin: Origin::default(),
            is_complete: false,
            was_complete: false,
            has_responded: false,
            versions: vec![version],
            pending_version: None,
            is_removed: false,
            assignments: SentAssignments::default(),
            removed_targets: Vec::new(),
            unchecked: UncheckedKeys::default(),
            stored_in: None,
            position: 0,
            limit_error: None,
            must_resend_all: false,
            route,
            has_warned_of_loopback: false,
            has_had_targets: false,
            sync_stats: SyncStats::default(),
        }
    }

    pub(super) fn pending_version(&self) -> Option<&JobSettingsVersion> {
        self.pending_version.as_ref()
    }

    /// Forgets which sources found the current groups, so that the next settings apply to them at
    /// once.
    pub(super) fn forget_origin(&mut self) {
        self.origin = Origin::default();
    }

    /// Applies the pending settings to the current groups, without waiting for their sources any
    /// longer.
    pub(super) fn apply_pending_version(&mut self, now_ms: i64) {
        self.forget_origin();
        if let Some(mut awaited) = self.pending_version.take() {
            awaited.since_ms = now_ms;
            self.make_newest(awaited, None);
            self.build(RelabelledTargets::default());
        }
    }

    pub(super) fn is_configured_as(&self, wanted: &ConfiguredJob) -> bool {
        let newest = self.pending_version().or(self.versions.last());
        !self.is_removed
            && newest.is_some_and(|newest| Arc::ptr_eq(&newest.config, &wanted.config))
            && Arc::ptr_eq(&self.route, &wanted.route)
            && self.stored_in == wanted.stored_in
    }

    /// Whether the job's discovery queries a server that the author of the configuration file did
    /// not choose, because it comes from a stored configuration or an object of
    /// `kubernetes_monitors`.
    pub(super) fn has_untrusted_discovery(&self) -> bool {
        let is_restricted = |config: &ScrapeConfig| {
            config
                .http_sd_configs
                .iter()
                .any(|config| config.networks.is_some())
                || config
                    .sd_configs
                    .iter()
                    .any(|config| config.networks.is_some())
        };
        self.stored_in.is_some()
            || self
                .versions
                .last()
                .is_some_and(|version| is_restricted(&version.config))
    }

    /// The version that this node announces to the cluster; `None` if the job is removed or not
    /// clustered.
    pub(super) fn announced_version(&self) -> Option<JobVersion> {
        let newest = self.versions.last()?;
        (!self.is_removed && newest.config.is_clustered).then_some(JobVersion {
            job: self.id,
            config_hash: newest.hash,
            since_ms: newest.since_ms,
        })
    }

    /// Updates the job's endpoints, the configuration that defines it, and its position there.
    pub(super) fn configure(&mut self, wanted: &ConfiguredJob) {
        self.set_removed(false);
        self.position = wanted.position;
        if !Arc::ptr_eq(&self.route, &wanted.route) {
            self.route = wanted.route.clone();
            self.resend_all();
        }
        if self.stored_in != wanted.stored_in {
            self.set_limit_error(None);
            self.stored_in.clone_from(&wanted.stored_in);
        }
    }

    pub(super) fn set_removed(&mut self, is_removed: bool) {
        self.pending_version.take_if(|_| is_removed);
        if std::mem::replace(&mut self.is_removed, is_removed) != is_removed {
            self.mark_all_unchecked();
        }
    }

    /// Sets the error for exceeding the target limit, and returns whether it has appeared or
    /// disappeared. If only the target count in its message has changed, the assignments are not
    /// sent again.
    pub(super) fn set_limit_error(&mut self, error: Option<&ForcedError>) -> bool {
        let has_changed = self.limit_error.is_some() != error.is_some();
        if has_changed {
            self.limit_error = error.cloned();
            self.resend_all();
        }
        has_changed
    }

    fn resend_all(&mut self) {
        self.must_resend_all = true;
        self.mark_all_unchecked();
    }

    /// The inputs for relabelling the job's targets with new settings; `None` if no relabelling is
    /// needed now.
    pub(super) fn relabel_input_for(
        &self,
        config: &Arc<ScrapeConfig>,
        identity: Identity,
    ) -> Option<RelabelInput> {
        let is_known = self
            .versions
            .iter()
            .any(|version| version.targets.is_valid_for(config));
        let newest = self.versions.last()?;
        let found = newest.targets.clone();
        let is_needed = !is_known && !self.groups.is_empty() && !self.must_await_discovery(config);
        is_needed.then(|| RelabelInput::new(found, config.clone(), identity))
    }

    /// Whether `config` must wait for its own discovery sources, because its relabelling rules were
    /// not written for the current groups.
    pub(super) fn must_await_discovery(&self, config: &ScrapeConfig) -> bool {
        let in_force = self.versions.last().filter(|_| !self.is_removed);
        let is_foreign = |version: &JobSettingsVersion| {
            !self.origin.allows_relabelling_by(config, &version.config)
        };
        !self.groups.is_empty() && in_force.is_some_and(is_foreign)
    }

    /// Makes `fresh` the newest version of the job's settings, now or when its sources respond. It
    /// starts from the `upcoming` targets if they were relabelled for it, and otherwise from the
    /// targets of an earlier version.
    pub(super) fn add_version(
        &mut self,
        mut fresh: JobSettingsVersion,
        upcoming: Option<TargetSet>,
    ) {
        let upcoming = upcoming.filter(|found| found.is_valid_for(&fresh.config));
        let must_await = self.must_await_discovery(&fresh.config);
        if must_await
            || self
                .versions
                .iter()
                .all(|version| version.hash != fresh.hash)
        {
            let mut known = self.versions.iter().rev().map(|version| &version.targets);
            let newest = known.clone().next();
            let known = known.find(|found| found.is_valid_for(&fresh.config));
            let found = upcoming.as_ref().or(known).or(newest);
            fresh.replace_targets(found.cloned().unwrap_or_default());
        }
        self.pending_version = None;
        match must_await {
            true => self.pending_version = Some(fresh),
            false => self.make_newest(fresh, upcoming),
        }
    }

    fn make_newest(&mut self, fresh: JobSettingsVersion, upcoming: Option<TargetSet>) {
        let same = |version: &JobSettingsVersion| version.hash == fresh.hash;
        let Some(index) = self.versions.iter().position(same) else {
            self.versions.push(fresh);
            return self.mark_all_unchecked();
        };
        let mut known = self.versions.remove(index);
        if index < self.versions.len() {
            // A reload has gone back to earlier settings, so they count as new from now on.
            known.since_ms = fresh.since_ms;
            self.mark_all_unchecked();
        }
        if let Some(upcoming) = upcoming {
            known.replace_targets(upcoming);
            self.mark_all_unchecked();
        }
        known.config = fresh.config.clone();
        self.versions.push(known);
    }

    /// The newest version once `update` is applied.
    pub(super) fn version_for(&self, update: &DiscoveryUpdate) -> Option<&JobSettingsVersion> {
        let has_response =
            |version: &&JobSettingsVersion| update.origin.has_sources_of(&version.config);
        self.pending_version()
            .filter(has_response)
            .or(self.versions.last())
    }

    /// The versions whose rules apply to the groups of `update`. The other versions keep their
    /// targets.
    fn versions_for(&self, update: &DiscoveryUpdate) -> impl Iterator<Item = &JobSettingsVersion> {
        let newest = self.version_for(update);
        let suits = move |version: &&JobSettingsVersion| {
            newest.is_some_and(|newest| {
                update
                    .origin
                    .allows_relabelling_by(&version.config, &newest.config)
            })
        };
        self.versions
            .iter()
            .chain(self.pending_version())
            .filter(suits)
    }

    /// The settings hash and the relabelling inputs of each version that applies to `update`.
    pub(super) fn relabel_inputs_for(&self, update: &DiscoveryUpdate) -> Vec<(u64, RelabelInput)> {
        let versions = self.versions_for(update);
        versions
            .map(|version| (version.hash, version.relabel_input()))
            .collect()
    }

    /// Whether the job's settings and targets are still those that `relabelled` started from.
    pub(super) fn accepts(&self, update: &DiscoveryUpdate, relabelled: &RelabelledTargets) -> bool {
        self.versions_for(update).all(|version| {
            let mut all = relabelled.versions.iter();
            all.any(|(hash, prepared)| *hash == version.hash && version.accepts(prepared))
        })
    }

    /// Replaces the job's groups with those of a discovery update. Returns whether that has put the
    /// pending settings in force.
    pub(super) fn apply_update(
        &mut self,
        update: DiscoveryUpdate,
        relabelled: RelabelledTargets,
        now_ms: i64,
    ) -> bool {
        let origin = update.origin;
        let responded = self
            .pending_version
            .take_if(|version| origin.has_sources_of(&version.config));
        let is_response = responded.is_some();
        if let Some(mut responded) = responded {
            responded.since_ms = now_ms;
            self.make_newest(responded, None);
        }
        // Ignore the update if a reload has since replaced its sources. Another update follows
        // then.
        if self
            .versions
            .last()
            .is_some_and(|version| origin.shares_sources_or_rules(&version.config))
        {
            let follows = std::mem::replace(&mut self.was_complete, update.is_complete)
                && self.origin.has_same_sources_as(&origin);
            let unchecked = &self.unchecked;
            let is_only_cause =
                unchecked.are_targets_new || unchecked.is_empty() && !unchecked.includes_all;
            self.groups = update.groups;
            self.origin = origin;
            self.is_complete |= update.is_complete;
            self.build(relabelled);
            self.unchecked.are_targets_new = follows && is_only_cause;
        }
        is_response
    }

    /// Builds the targets for every version of the job's settings that applies to the groups.
    /// Versions that are missing from `relabelled` are relabelled on this thread.
    pub(super) fn build(&mut self, mut relabelled: RelabelledTargets) {
        let started = Instant::now();
        let newest = self.versions.len() - 1;
        let intended = self.versions[newest].config.clone();
        for (index, version) in self.versions.iter_mut().enumerate() {
            let mut all = relabelled.versions.iter();
            let own =
                all.position(|(hash, prepared)| *hash == version.hash && version.accepts(prepared));
            let prepared = own.map(|position| relabelled.versions.swap_remove(position).1);
            let suits = self
                .origin
                .allows_relabelling_by(&version.config, &intended);
            let groups = suits.then_some(&self.groups[..]);
            match version.build(groups, prepared, index == newest && !self.is_removed) {
                Some(keys) => self.unchecked.add(keys),
                None => self.unchecked.add_all(),
            }
        }
        self.build_borrowed();
        self.has_had_targets |= !self.versions[newest].targets.is_empty();
        self.sync_stats.count += 1;
        self.sync_stats.time += relabelled.took + started.elapsed();
        self.sync_stats.failed += self.versions[newest].targets.failed_count();
    }

    /// Relabels the borrowed targets, and drops those whose keys differ from the keys on the node
    /// that lent them.
    pub(super) fn build_borrowed(&mut self) {
        for version in &mut self.versions {
            self.unchecked.add(version.build_borrowed(&self.borrowed));
        }
        let has = |key: &u64| {
            self.versions
                .iter()
                .any(|version| version.borrowed.contains_key(key))
        };
        self.borrowed.retain(|key, _| has(key));
    }

    /// Excludes targets from the job; `keys` has a list for each version. Targets that were
    /// excluded before and are no longer listed come back. Returns whether anything has changed.
    pub(super) fn exclude_targets(&mut self, keys: &[Vec<u64>]) -> bool {
        let newest = self.versions.len() - 1;
        let mut has_changed = false;
        for (index, (version, keys)) in self.versions.iter_mut().zip(keys).enumerate() {
            let changed = version.targets.exclude(keys);
            if changed.is_empty() {
                continue;
            }
            has_changed = true;
            self.unchecked.add(changed);
            // This relabels nothing, but compares the new number of targets with `target_limit`.
            match version.build(None, None, index == newest && !self.is_removed) {
                Some(keys) => self.unchecked.add(keys),
                None => self.unchecked.add_all(),
            }
        }
        has_changed
    }

    /// Makes the next `reconcile` check every target.
    fn mark_all_unchecked(&mut self) {
        self.unchecked.add_all();
    }

    /// Appends to `change` what the shards must add and remove to match `ownership`, for at most
    /// `count` targets. [`Job::resume`] checks the others.
    pub(super) fn reconcile(
        &mut self,
        ownership: Ownership<'_>,
        count: usize,
        change: &mut Change,
    ) {
        let id = self.id;
        let timeline = ownership.timeline.map(|timeline| timeline.of_job(id));
        let before = ownership.before.map(|before| before.of_job(id));
        let of_job = [timeline.as_ref(), before.as_ref()];
        self.drop_unused_versions(ownership, of_job);
        self.warn_of_loopback(ownership);
        self.must_resend_all |= self.may_shift_slots(ownership);
        if let Some(newest) = self.versions.last()
            && (ownership.timeline.is_none() || !newest.config.is_clustered)
        {
            self.assignments
                .reserve(newest.targets.len_without_replicas() as usize);
        }
        if std::mem::take(&mut self.unchecked.includes_all) {
            self.unchecked = UncheckedKeys {
                assigned: match self.unchecked.may_have_removals {
                    true => self.assignments.keys().collect(),
                    false => Vec::new(),
                },
                changed: self.borrowed.keys().copied().collect(),
                by_version: self.versions.iter().map(JobSettingsVersion::keys).collect(),
                are_targets_new: self.unchecked.are_targets_new,
                ..UncheckedKeys::default()
            };
        }
        self.unchecked.now_ms = ownership.now_ms;
        self.check_batch(ownership, of_job, count, change);
    }

    fn warn_of_loopback(&mut self, ownership: Ownership<'_>) {
        let (Some(timeline), Some(newest)) = (ownership.timeline, self.versions.last()) else {
            return;
        };
        let is_shared = timeline.view_at(ownership.now_ms).members().len() > 1;
        if self.has_warned_of_loopback || !is_shared || !newest.config.is_clustered {
            return;
        }
        if let Some(target) = newest.targets.loopback() {
            self.has_warned_of_loopback = true;
            warn!(
                job = newest.config.job_name,
                target = target.scrape_url(),
                "a loopback address refers to a different process on each node, but only one node \
                 scrapes it; set `clustering: {{enabled: false}}` in the job to make each node \
                 scrape its own"
            );
        }
    }

    /// Makes the next `reconcile` check the owner of every target.
    pub(super) fn mark_owners_unchecked(&mut self) {
        self.unchecked.may_have_removals |= self.has_unchecked_targets();
        self.unchecked.includes_all = true;
        self.unchecked.are_targets_new = false;
    }

    /// Whether `reconcile` has left targets unchecked.
    pub(super) fn has_unchecked_targets(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Continues `reconcile`, which must have had the same `timeline` and `before`.
    pub(super) fn resume(
        &mut self,
        [timeline, before]: [Option<&Timeline>; 2],
        count: usize,
        change: &mut Change,
    ) {
        let ownership = Ownership {
            timeline,
            before,
            now_ms: self.unchecked.now_ms,
        };
        let of_job =
            [timeline, before].map(|timeline| timeline.map(|timeline| timeline.of_job(self.id)));
        self.check_batch(
            ownership,
            of_job.each_ref().map(Option::as_ref),
            count,
            change,
        );
    }

    fn check_batch(
        &mut self,
        ownership: Ownership<'_>,
        of_job: [Option<&JobTimeline<'_>>; 2],
        count: usize,
        change: &mut Change,
    ) {
        for _ in 0..count {
            if self.unchecked.is_empty() {
                break;
            }
            if let Some(key) = self.unchecked.next(&self.versions) {
                let shard = shard_of(key, change.len());
                self.check_target(key, ownership, of_job, &mut change[shard]);
            }
        }
        if !self.has_unchecked_targets() && !self.unchecked.includes_all {
            self.unchecked = UncheckedKeys::default();
            self.assignments.shrink_if_sparse();
            self.has_responded = self.is_complete;
            self.must_resend_all = false;
            for version in &mut self.versions {
                version.must_resend_all = false;
            }
        }
    }

    /// Appends a target's removal, or its current and next assignment, as far as they differ from
    /// what its shard has.
    fn check_target(
        &mut self,
        key: u64,
        ownership: Ownership<'_>,
        of_job: [Option<&JobTimeline<'_>>; 2],
        (removed, added): &mut (Vec<Removal>, Vec<CompactAssignment>),
    ) {
        self.assignments.advance(key, ownership.now_ms);
        let known = self.assignments.get(key);
        let from_ms = known.map(|known| known.from_ms);
        let (first, second) = ownership.own_slots(self.versions(of_job), key, from_ms);
        let wanted = |slots| self.desired_assignment(key, slots, ownership);
        let Some(first) = first.and_then(wanted) else {
            if let Some(from_ms) = from_ms
                && let Some(target) = self.assignments.remove(key)
            {
                let series = self.series_ending(&target, from_ms, ownership);
                if series == Ending::Stale {
                    self.note_removed(target, 0);
                }
                removed.push(Removal { key, series });
            }
            return;
        };
        let second = second.and_then(wanted);
        let unchanged = |want: &DesiredAssignment<'_>, target: &CompactTarget, slots: &OwnSlots| {
            let same =
                !self.must_resend_all && !want.version.must_resend_all && want.slots == *slots;
            same && target.is_same_as(want.target)
        };
        let plan = known.map(|known| (known, self.assignments.schedule_of(known)));
        let known_next = plan.as_ref().and_then(|(_, (_, next))| *next);
        // When the shard gets a new current assignment, it drops the queued next one. So the
        // current one is also sent to cancel the next, and a next one that is still wanted must be
        // sent again.
        let sends_first = plan.as_ref().is_none_or(|(known, (slots, _))| {
            !unchanged(&first, &known.target, slots) || (second.is_none() && known_next.is_some())
        });
        let sends_second = second.as_ref().is_some_and(|second| {
            sends_first
                || known_next.is_none_or(|(target, slots)| !unchanged(second, target, slots))
        });
        if sends_first {
            added.push(CompactAssignment {
                is_new: self.unchecked.are_targets_new && known.is_none(),
                ..self.assignment(&first, ownership)
            });
        }
        if let Some(second) = second.as_ref().filter(|_| sends_second) {
            added.push(self.assignment(second, ownership));
        }
        // An equal copy of the target is not sent, but it is recorded, so that the next check only
        // has to compare pointers.
        let is_copy = known.is_some_and(|known| !Arc::ptr_eq(&known.target, first.target));
        if sends_first || sends_second || is_copy {
            let next = second.map(|second| (second.target.clone(), second.slots));
            let target = first.target.clone();
            let slots = first.slots;
            let (last, last_slots) = next
                .as_ref()
                .map_or((&target, &slots), |(target, slots)| (target, slots));
            if let Some(until) = &last_slots.until
                && until.series == Ending::Stale
            {
                self.note_removed(last.clone(), until.at_ms.saturating_sub(ownership.now_ms));
            }
            self.assignments.insert(target, slots, next);
        }
    }

    fn note_removed(&mut self, target: Arc<CompactTarget>, left_ms: i64) {
        self.removed_targets.push(RemovedTarget {
            target,
            route: self.route.clone(),
            remaining_ms: left_ms.max(0).unsigned_abs(),
        });
    }

    /// Decides what happens to the series of a target that is no longer assigned to this node.
    fn series_ending(
        &self,
        target: &CompactTarget,
        from_ms: i64,
        ownership: Ownership<'_>,
    ) -> Ending {
        let newest = self.versions.last().filter(|_| !self.is_removed);
        let view = ownership
            .timeline
            .map(|timeline| timeline.view_at(ownership.now_ms));
        let ring = view.and_then(|view| view.job(self.id));
        let stays_elsewhere = self.is_removed && ring.is_some();
        let placement = &target.placement_key;
        let has_no_owner =
            ring.is_some_and(|ring| ring.is_refused(placement) || ring.is_spare(placement));
        let mut versions = self.versions.iter();
        let is_found = versions.any(|version| version.get(target.key.0).is_some());
        match newest {
            _ if has_no_owner => Ending::Stale,
            _ if stays_elsewhere => Ending::ContinuedElsewhere,
            _ if is_found && view.is_some() => {
                ownership.unplanned_ending(self.id, placement, from_ms)
            }
            Some(newest) if newest.with_labels(&target.labels).is_some() => {
                self.replacement_ending(target, ownership, ownership.now_ms)
            }
            _ => Ending::Stale,
        }
    }

    /// Bundles the versions of the job's settings with `of_job`: the job's current and previous
    /// schedule of target ownership.
    fn versions<'a>(
        &'a self,
        of_job: [Option<&'a JobTimeline<'a>>; 2],
    ) -> JobVersions<'a, JobSettingsVersion> {
        let [timeline, before] = of_job;
        JobVersions {
            id: self.id,
            versions: &self.versions,
            is_removed: self.is_removed,
            timeline,
            before,
        }
    }

    fn desired_assignment(
        &self,
        key: u64,
        mut own: VersionSlots,
        ownership: Ownership<'_>,
    ) -> Option<DesiredAssignment<'_>> {
        let version = &self.versions[own.version];
        let target = version.get(key)?;
        if let Some(until) = &mut own.slots.until
            && until.series == Ending::Replaced
        {
            until.series = self.replacement_ending(target, ownership, until.at_ms);
        }
        Some(DesiredAssignment {
            version,
            target,
            slots: own.slots,
        })
    }

    /// Decides what happens to the series of a target that is replaced by one with the same labels.
    /// In a cluster they are handed over to the new target's owner.
    fn replacement_ending(
        &self,
        target: &CompactTarget,
        ownership: Ownership<'_>,
        at_ms: i64,
    ) -> Ending {
        let owner = ownership.timeline.and_then(|timeline| {
            let view = timeline.view_at(at_ms);
            let hash = view.job(self.id)?.config_hash;
            let version = self.versions.iter().find(|version| version.hash == hash)?;
            view.owner_of(self.id, &version.with_labels(&target.labels)?.placement_key)
        });
        owner.map_or(Ending::Replaced, |node| Ending::HandOverTo(node.into()))
    }

    fn assignment(
        &self,
        wanted: &DesiredAssignment<'_>,
        ownership: Ownership<'_>,
    ) -> CompactAssignment {
        let forced = wanted.version.forced_error(wanted.target);
        CompactAssignment {
            is_new: false,
            target: wanted.target.clone(),
            route: self.route.clone(),
            forced_error: forced.or_else(|| self.limit_error.clone()),
            slots: self.shifted_slots(wanted, ownership),
        }
    }

    /// The period of an assignment as the shard gets it. When the kind of target key changes, a
    /// target's scrape times may shift a little. The period's start or end shifts with them, so
    /// that no scrape is missed or made twice.
    fn shifted_slots(&self, wanted: &DesiredAssignment<'_>, ownership: Ownership<'_>) -> OwnSlots {
        let mut slots = wanted.slots.clone();
        let (Some(timeline), Some(other)) =
            (ownership.timeline, wanted.version.hash_with_url_keys())
        else {
            return slots;
        };
        let is_by_url = |at_ms| {
            let ring = timeline.view_at(at_ms).job(self.id);
            ring.is_some_and(|ring| ring.config_hash == other)
        };
        if is_by_url(slots.from_ms.saturating_sub(1)) {
            slots.from_ms = slots.from_ms.saturating_sub(wanted.target.lead_ms());
        }
        if let Some(until) = slots.until.as_mut().filter(|until| is_by_url(until.at_ms)) {
            until.at_ms -= wanted.target.lead_ms();
        }
        slots
    }

    /// The time whose owner makes a target's first scrape after `last_ms`. That is the time of its
    /// slot, except around a change of the kind of target key, which shifts as in `shifted_slots`.
    pub(super) fn next_slot_ms(
        &self,
        target: &CompactTarget,
        last_ms: i64,
        timeline: Option<&Timeline>,
    ) -> i64 {
        let has_other_keys = |at_ms| {
            let ring = timeline.and_then(|timeline| timeline.view_at(at_ms).job(self.id));
            ring.zip(self.versions.last())
                .is_some_and(|(ring, newest)| ring.config_hash == newest.hash_with_other_keys())
        };
        let slots = target.slots();
        let lead_ms = match has_other_keys(last_ms) {
            true => target.lead_ms(),
            false => 0,
        };
        let slot_ms = slots.next_ms(last_ms.saturating_add(1 - lead_ms));
        let is_near = slot_ms.abs_diff(last_ms) <= slots.interval_ms() / 2;
        match has_other_keys(slot_ms) {
            // The last scrape was this one, made early under a key without the URL.
            true if is_near && lead_ms == 0 => slots.next_ms(slot_ms.saturating_add(1)),
            true => slot_ms.saturating_add(lead_ms),
            false => slot_ms,
        }
    }

    /// Whether `shifted_slots` may give a different result under the new timeline even for an
    /// unchanged period. That can happen while either timeline has a view with URL-based target
    /// keys.
    fn may_shift_slots(&self, ownership: Ownership<'_>) -> bool {
        let (Some(timeline), Some(before)) = (ownership.timeline, ownership.before) else {
            return false;
        };
        let is_by_url = |view: &View| {
            let hash = view.job(self.id).map(|ring| ring.config_hash);
            hash.is_some()
                && self
                    .versions
                    .iter()
                    .any(|version| version.hash_with_url_keys() == hash)
        };
        [timeline, before].into_iter().any(|timeline| {
            let mut later = timeline
                .views()
                .iter()
                .filter(|(at_ms, _)| *at_ms > ownership.now_ms);
            is_by_url(timeline.view_at(ownership.now_ms)) || later.any(|(_, view)| is_by_url(view))
        })
    }

    fn drop_unused_versions(
        &mut self,
        ownership: Ownership<'_>,
        of_job: [Option<&JobTimeline<'_>>; 2],
    ) {
        if self.versions.len() == 1 && !self.is_removed {
            return;
        }
        let job = self.versions(of_job);
        let each = job.versions.iter();
        let needed: Vec<bool> = each
            .map(|version| ownership.is_needed(job, version))
            .collect();
        let newest = needed.len() - 1;
        let may_force_errors = self
            .versions
            .iter()
            .any(JobSettingsVersion::may_force_errors);
        let mut index = 0;
        self.versions.retain(|_| {
            index += 1;
            needed[index - 1] || index - 1 == newest
        });
        if self.versions.len() < needed.len() {
            // Versions share equal targets, although only one of them may exceed `target_limit`.
            self.must_resend_all |= may_force_errors;
            self.mark_all_unchecked();
        }
        if self.is_removed && !needed[newest] && self.versions.len() == 1 {
            // The job is removed and no longer scraped.
            self.groups.clear();
            self.borrowed.clear();
            self.build_borrowed();
            self.versions[0].replace_targets(TargetSet::default());
            self.mark_all_unchecked();
        }
    }
}
