//! The state of one job: the versions of its settings, their targets, and what the shards have been
//! sent.

mod assigning;
mod sent;

use super::discovered::{Origin, Update};
use super::loopback::LoopbackWarning;
use super::version::{Basis, Version};
use assigning::Unchecked;
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_config::ScrapeConfig;
use ringscrape_discovery::TargetGroup;
use ringscrape_shard::assignment::CompactAssignment;
use ringscrape_shard::mailbox::{ForcedError, Removal};
use ringscrape_target::{Identity, Prepared, TargetSet};
use ringscrape_wal::definition::Route;
use sent::Sent;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For each shard: the targets to remove, and those to add or to replace (by key).
pub(super) type Change = Vec<(Vec<Removal>, Vec<CompactAssignment>)>;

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
    origin: Origin,
    /// Whether every discovery source of the job has answered at least once.
    is_complete: bool,
    /// Whether the shards have also been sent this node's part of those answers.
    pub(super) has_answered: bool,
    /// Versions of the job's settings, oldest first and never empty. The last is the configured
    /// one, unless that is `awaited`; older ones stay in use until the cluster switches over.
    pub(super) versions: Vec<Version>,
    /// Settings with other sources and other rules, which wait for the answer of those sources.
    awaited: Option<Version>,
    pub(super) is_removed: bool,
    pub(super) sent: Sent,
    unchecked: Unchecked,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(super) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file.
    pub(super) nth: usize,
    /// The error with which every scrape fails while its stored configuration has too many targets.
    pub(super) limit_error: Option<ForcedError>,
    /// Whether the job's endpoints or `limit_error` have changed, so that all assignments must be
    /// sent again.
    resends_all: bool,
    pub(super) route: Arc<Route>,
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

/// A discovery update's targets, relabelled in advance.
#[derive(Default)]
pub(super) struct Relabelled {
    /// For each version of the job's settings, with its hash.
    pub(super) versions: Vec<(u64, Prepared)>,
    pub(super) took: Duration,
}

impl Job {
    pub(super) fn new(version: Version, route: Arc<Route>) -> Self {
        let name = version.config.job_name.clone();
        Self {
            id: JobId::new(&name),
            name,
            groups: Vec::new(),
            origin: Origin::default(),
            is_complete: false,
            has_answered: false,
            versions: vec![version],
            awaited: None,
            is_removed: false,
            sent: Sent::default(),
            unchecked: Unchecked::default(),
            stored_in: None,
            nth: 0,
            limit_error: None,
            resends_all: false,
            route,
            loopback: LoopbackWarning::default(),
            syncs: Syncs::default(),
        }
    }

    pub(super) fn awaited(&self) -> Option<&Version> {
        self.awaited.as_ref()
    }

    /// Makes the next settings apply at once to the present groups, whatever their sources.
    pub(super) fn forget_origin(&mut self) {
        self.origin = Origin::default();
    }

    /// Applies the awaited settings to the present groups.
    pub(super) fn stop_waiting(&mut self, now_ms: i64) {
        self.forget_origin();
        if let Some(mut awaited) = self.awaited.take() {
            awaited.since_ms = now_ms;
            self.make_newest(awaited, None);
            self.build(Relabelled::default());
        }
    }

    pub(super) fn is_configured_as(&self, wanted: &Configured) -> bool {
        let newest = self.awaited().or(self.versions.last());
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
        self.set_removed(false);
        self.nth = wanted.nth;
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
        self.awaited.take_if(|_| is_removed);
        if std::mem::replace(&mut self.is_removed, is_removed) != is_removed {
            self.check_all();
        }
    }

    /// Returns whether the error has come or gone. If only the target count in its message has
    /// changed, the assignments are not sent again.
    pub(super) fn set_limit_error(&mut self, error: Option<&ForcedError>) -> bool {
        let has_changed = self.limit_error.is_some() != error.is_some();
        if has_changed {
            self.limit_error = error.cloned();
            self.resend_all();
        }
        has_changed
    }

    fn resend_all(&mut self) {
        self.resends_all = true;
        self.check_all();
    }

    /// What relabels the job's targets for new settings; `None` if that needs no relabelling.
    pub(super) fn basis_for(
        &self,
        config: &Arc<ScrapeConfig>,
        identity: Identity,
    ) -> Option<Basis> {
        let is_known = self.versions.iter().any(|one| one.found.holds_for(config));
        let newest = self.versions.last()?;
        let found = newest.found.clone();
        let is_needed = !is_known && !self.groups.is_empty() && !self.must_await(config);
        is_needed.then(|| Basis::new(found, config.clone(), identity))
    }

    /// Whether `config` has rules that were not written for the present groups.
    pub(super) fn must_await(&self, config: &ScrapeConfig) -> bool {
        let in_force = self.versions.last().filter(|_| !self.is_removed);
        let is_foreign = |one: &Version| !self.origin.suits(config, &one.config);
        !self.groups.is_empty() && in_force.is_some_and(is_foreign)
    }

    /// Makes `fresh` the newest version of the job's settings, now or when its sources answer. It
    /// starts from the `upcoming` targets if they were relabelled for it, and else from those of an
    /// earlier version.
    pub(super) fn take(&mut self, mut fresh: Version, upcoming: Option<TargetSet>) {
        let upcoming = upcoming.filter(|found| found.holds_for(&fresh.config));
        let must_await = self.must_await(&fresh.config);
        if must_await || self.versions.iter().all(|one| one.hash != fresh.hash) {
            let mut known = self.versions.iter().rev().map(|version| &version.found);
            let newest = known.clone().next();
            let known = known.find(|found| found.holds_for(&fresh.config));
            let found = upcoming.as_ref().or(known).or(newest);
            fresh.replace_found(found.cloned().unwrap_or_default());
        }
        self.awaited = None;
        match must_await {
            true => self.awaited = Some(fresh),
            false => self.make_newest(fresh, upcoming),
        }
    }

    fn make_newest(&mut self, fresh: Version, upcoming: Option<TargetSet>) {
        let same = |version: &Version| version.hash == fresh.hash;
        let Some(index) = self.versions.iter().position(same) else {
            self.versions.push(fresh);
            return self.check_all();
        };
        let mut known = self.versions.remove(index);
        if index < self.versions.len() {
            // A reload has gone back to earlier settings, so they count as new from now on.
            known.since_ms = fresh.since_ms;
            self.check_all();
        }
        if let Some(upcoming) = upcoming {
            known.replace_found(upcoming);
            self.check_all();
        }
        known.config = fresh.config.clone();
        self.versions.push(known);
    }

    /// The newest version once `update` is applied.
    pub(super) fn version_for(&self, update: &Update) -> Option<&Version> {
        let is_answered = |one: &&Version| update.origin.has_sources_of(&one.config);
        self.awaited().filter(is_answered).or(self.versions.last())
    }

    /// The versions that relabel an update. The others keep their targets.
    fn versions_for(&self, update: &Update) -> impl Iterator<Item = &Version> {
        let newest = self.version_for(update);
        let suits = move |one: &&Version| {
            newest.is_some_and(|newest| update.origin.suits(&one.config, &newest.config))
        };
        self.versions.iter().chain(self.awaited()).filter(suits)
    }

    /// What relabels an update, for each version that does so, with its hash.
    pub(super) fn bases_for(&self, update: &Update) -> Vec<(u64, Basis)> {
        let versions = self.versions_for(update);
        versions.map(|one| (one.hash, one.basis())).collect()
    }

    /// Whether the job's settings and targets are still those that `relabelled` started from.
    pub(super) fn accepts(&self, update: &Update, relabelled: &Relabelled) -> bool {
        self.versions_for(update).all(|version| {
            let mut all = relabelled.versions.iter();
            all.any(|(hash, prepared)| *hash == version.hash && version.accepts(prepared))
        })
    }

    /// Replaces the job's groups with those of a discovery update. Returns whether that has put
    /// the awaited settings in force.
    pub(super) fn discover(&mut self, update: Update, relabelled: Relabelled, now_ms: i64) -> bool {
        let origin = update.origin;
        let answered = (self.awaited).take_if(|one| origin.has_sources_of(&one.config));
        let is_answer = answered.is_some();
        if let Some(mut answered) = answered {
            answered.since_ms = now_ms;
            self.make_newest(answered, None);
        }
        // Otherwise a reload has given up the update's sources, and another update follows.
        if (self.versions.last()).is_some_and(|one| origin.is_related_to(&one.config)) {
            (self.groups, self.origin) = (update.groups, origin);
            self.is_complete |= update.is_complete;
            self.build(relabelled);
        }
        is_answer
    }

    /// Builds the targets for every version of the job's settings that suits the groups. Relabels
    /// here what `relabelled` lacks.
    pub(super) fn build(&mut self, mut relabelled: Relabelled) {
        let started = Instant::now();
        let newest = self.versions.len() - 1;
        let intended = self.versions[newest].config.clone();
        for (index, version) in self.versions.iter_mut().enumerate() {
            let mut all = relabelled.versions.iter();
            let own = all.position(|(hash, one)| *hash == version.hash && version.accepts(one));
            let prepared = own.map(|own| relabelled.versions.swap_remove(own).1);
            let suits = self.origin.suits(&version.config, &intended);
            let groups = suits.then_some(&self.groups[..]);
            match version.build(groups, prepared, index == newest && !self.is_removed) {
                Some(keys) => self.unchecked.add(keys),
                None => self.unchecked.add_all(),
            }
        }
        self.syncs.count += 1;
        self.syncs.time += relabelled.took + started.elapsed();
        self.syncs.failed += self.versions[newest].found.failed_count();
    }

    /// Leaves the targets with these keys out of each version, and takes those back that were left
    /// out before. Returns whether that changes any.
    pub(super) fn leave_out(&mut self, keys: &[Vec<u64>]) -> bool {
        let (newest, mut has_changed) = (self.versions.len() - 1, false);
        for (index, (version, keys)) in self.versions.iter_mut().zip(keys).enumerate() {
            let changed = version.found.leave_out(keys);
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
    fn check_all(&mut self) {
        self.unchecked.add_all();
    }
}
