//! Responds to the requests of the cluster, the API and `/metrics` about jobs and targets.
//!
//! Long lists are left to the caller, who builds them off the control thread.

use super::Jobs;
use super::job::{Job, SyncStats};
use super::update::DiscoveryUpdate;
use ahash::AHashMap;
use ringscrape_api::cluster::FleetTargets;
use ringscrape_api::{DiscoveredJob, JobView};
use ringscrape_cluster::View;
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_cluster::member::JobId;
use ringscrape_config::ScrapeConfig;
use ringscrape_model::labels::Labels;
use ringscrape_runtime::clock;
use ringscrape_target::{CompactTarget, TargetGroup, TargetList};
use ringscrape_wal::definition::Route;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What discovery has found for a clustered job.
pub(in crate::control) struct DiscoverySummary {
    pub(in crate::control) id: JobId,
    /// The hash of the job's settings.
    pub(in crate::control) hash: u64,
    pub(in crate::control) has_responded: bool,
    /// The number of targets before relabelling.
    pub(in crate::control) discovered_count: usize,
    /// A digest of the targets after relabelling.
    pub(in crate::control) digest: u64,
    /// The longest `refresh_interval` of the job's sources that poll; 0 if all report changes at
    /// once.
    pub(in crate::control) poll_ms: u64,
}

/// The number of targets before relabelling.
pub(in crate::control) fn discovered(groups: &[Arc<TargetGroup>]) -> usize {
    groups.iter().map(|group| group.target_count()).sum()
}

fn found(job: &Job) -> Option<DiscoverySummary> {
    let newest = job.announced_version().and(job.versions.last())?;
    Some(DiscoverySummary {
        id: job.id,
        // Use the hash of pending settings, so that peers which still have the old settings do not
        // contradict what the new sources find.
        hash: job.pending_version().unwrap_or(newest).hash,
        has_responded: job.has_responded,
        discovered_count: discovered(&job.groups),
        digest: newest.targets.digest(),
        poll_ms: poll_ms(&newest.config),
    })
}

fn poll_ms(config: &ScrapeConfig) -> u64 {
    let of_http = config.http_sd_configs.iter();
    let of_others = config.sd_configs.iter();
    let of_others = of_others.map(|sd_config| sd_config.settings.count("refresh_interval"));
    let all = of_http
        .map(|http_sd_config| http_sd_config.refresh_interval_ms)
        .chain(of_others);
    all.max().unwrap_or(0)
}

/// The metrics of one job, for `/metrics`.
#[derive(Debug, Clone)]
pub(in crate::control) struct JobStats {
    pub(in crate::control) name: String,
    /// Targets that this node scrapes, or is going to.
    pub(in crate::control) active: usize,
    pub(in crate::control) dropped: u64,
    pub(in crate::control) failed: u64,
    pub(in crate::control) limit_exceeded: bool,
    pub(in crate::control) syncs: SyncStats,
}

impl Jobs {
    /// The discovery results of the clustered jobs, in no particular order.
    pub(in crate::control) fn discovery_summaries(&self) -> impl Iterator<Item = DiscoverySummary> {
        self.jobs.iter().filter_map(found)
    }

    /// What discovery has found so far for the job that `update` concerns, if it is a clustered
    /// job.
    pub(in crate::control) fn discovery_summary_for(
        &self,
        update: &DiscoveryUpdate,
    ) -> Option<DiscoverySummary> {
        found(self.by_name(&update.job_name)?)
    }

    /// The names of the jobs that have had targets in this run, and now have none.
    pub(in crate::control) fn emptied_jobs(&self) -> impl Iterator<Item = &str> {
        let is_empty = |job: &&Job| {
            job.versions
                .iter()
                .all(|version| version.targets.is_empty())
        };
        let jobs = self
            .jobs
            .iter()
            .filter(|job| job.has_had_targets && !job.is_removed);
        jobs.filter(is_empty).map(|job| &*job.name)
    }

    pub(in crate::control) fn name_of(&self, id: JobId) -> Option<&str> {
        Some(&self.jobs.iter().find(|job| job.id == id)?.name)
    }

    pub(in crate::control) fn count(&self) -> usize {
        self.jobs.len()
    }

    fn by_name(&self, name: &str) -> Option<&Job> {
        self.jobs.get(*self.index.get(name)?)
    }

    /// Whether the configured settings of any job yield this target. The job named `likely` is
    /// tried first.
    pub(in crate::control) fn has_target(&self, key: u64, likely: &str) -> bool {
        let jobs = self.by_name(likely).into_iter().chain(&self.jobs);
        let mut newest = jobs.filter(|job| !job.is_removed);
        newest.any(|job| {
            job.versions
                .last()
                .is_some_and(|version| version.targets.contains(key))
        })
    }

    /// For each target, given by its key and `job` label, the job that has it, or else the job of
    /// that name. Relabelling may have changed the label, so all jobs may have to be searched.
    pub(super) fn jobs_of(&self, targets: &[(u64, String)]) -> Vec<Option<&Job>> {
        let mut jobs = Vec::from_iter(targets.iter().map(|(_, label)| self.by_name(label)));
        let unnamed = (0..targets.len()).filter(|index| jobs[*index].is_none());
        let unnamed = AHashMap::from_iter(unnamed.map(|index| (targets[index].0, index)));
        for job in self.jobs.iter().filter(|_| !unnamed.is_empty()) {
            for index in job.borrowed.keys().filter_map(|key| unnamed.get(key)) {
                jobs[*index] = Some(job);
            }
            for found in job.versions.iter().map(|version| &version.targets) {
                let mut take = |key: &u64| {
                    if let Some(index) = unnamed.get(key).filter(|_| found.contains(*key)) {
                        jobs[*index] = Some(job);
                    }
                };
                match found.len() < unnamed.len() {
                    true => found.keys().for_each(|key| take(&key)),
                    false => unnamed.keys().for_each(&mut take),
                }
            }
        }
        jobs
    }

    /// The owner that `view` gives each target, which is given by its key and `job` label.
    pub(in crate::control) fn owners(&self, targets: &[(u64, String)], view: &View) -> Vec<Owner> {
        let have_responded = self.is_discovery_complete(true);
        let owner = |(job, (key, _)): (Option<&Job>, &(u64, String))| {
            let Some((job, ring)) = job.and_then(|job| Some((job, view.job(job.id)?))) else {
                return if have_responded {
                    Owner::NotFound
                } else {
                    Owner::Undecided
                };
            };
            let agreed = job
                .versions
                .iter()
                .find(|version| ring.is_in_force(version.hash));
            let Some(version) = agreed.filter(|_| job.has_responded) else {
                return Owner::Undecided;
            };
            let found = version.targets.get(*key);
            let owner = found.and_then(|target| view.owner_of(job.id, &target.placement_key));
            owner.map_or(Owner::NotFound, |name| Owner::Node(name.to_owned()))
        };
        self.jobs_of(targets)
            .into_iter()
            .zip(targets)
            .map(owner)
            .collect()
    }

    /// Like `owners`, for a peer's request. The owner is `Undecided` for jobs whose discovery
    /// `is_faulty` on this node.
    pub(in crate::control) fn owners_for_peer(
        &self,
        targets: &[(u64, String)],
        view: &View,
        is_faulty: impl Fn(JobId) -> bool,
    ) -> Vec<Owner> {
        let response = |(owner, job): (Owner, Option<&Job>)| match job {
            Some(job) if is_faulty(job.id) => Owner::Undecided,
            _ => owner,
        };
        let owners = self.owners(targets, view).into_iter();
        owners.zip(self.jobs_of(targets)).map(response).collect()
    }

    /// The number of scrapes that were due after each target's scrape at `last_ms` and before this
    /// node's first.
    pub(in crate::control) fn slots_missed_in_handover(
        &self,
        targets: &[(u64, String)],
        last_ms: impl Iterator<Item = i64>,
    ) -> u64 {
        let count = |((job, (key, _)), last_ms): ((Option<&Job>, &(u64, String)), i64)| {
            let target = job?.versions.last()?.get(*key)?;
            let slots = target.slots();
            let from_ms = job?
                .assignments
                .get(*key)
                .map_or_else(clock::now_ms, |sent| sent.from_ms);
            let next_ms = job?.next_slot_ms(target, last_ms, self.timeline.as_deref());
            let next = slots.number_at(next_ms);
            u64::try_from(slots.number_from(from_ms).saturating_sub(next)).ok()
        };
        let all = self.jobs_of(targets).into_iter().zip(targets).zip(last_ms);
        all.filter_map(count).sum()
    }

    /// For each target, the owner of the first slot after its scrape at `last_ms`; `None` if no job
    /// has the target.
    pub(in crate::control) fn next_owners<'a>(
        &self,
        targets: &[(u64, String)],
        last_ms: impl Iterator<Item = i64>,
        timeline: &'a ringscrape_cluster::Timeline,
    ) -> Vec<Option<&'a str>> {
        let owner = |((job, (key, _)), last_ms): ((Option<&Job>, &(u64, String)), i64)| {
            let target = job?.versions.last()?.get(*key)?;
            timeline
                .view_at(job?.next_slot_ms(target, last_ms, Some(timeline)))
                .owner_of(job?.id, &target.placement_key)
        };
        let all = self.jobs_of(targets).into_iter().zip(targets).zip(last_ms);
        all.map(owner).collect()
    }

    /// Whether any job yields this target, under its current settings or under older ones that are
    /// still in use.
    pub(in crate::control) fn is_target_in_use(&self, key: u64) -> bool {
        let mut versions = self.jobs.iter().flat_map(|job| &job.versions);
        versions.any(|version| version.targets.contains(key))
    }

    /// A configured target of a clustered job with these labels.
    pub(in crate::control) fn target_with_labels(
        &self,
        labels: &Labels,
    ) -> Option<&Arc<CompactTarget>> {
        // Jobs may be many, so search only the one that the `job` label names, if any.
        let named = self.by_name(labels.get("job"));
        let jobs = named.map_or(&self.jobs[..], std::slice::from_ref).iter();
        let mut shared = jobs.filter(|job| job.announced_version().is_some());
        shared.find_map(|job| job.versions.last()?.with_labels(labels))
    }

    /// The route (set of endpoints) of the jobs, if all have the same one.
    pub(in crate::control) fn common_route(&self) -> Option<Arc<Route>> {
        let route = &self.jobs.first()?.route;
        let is_only = self.jobs.iter().all(|job| Arc::ptr_eq(&job.route, route));
        is_only.then(|| route.clone())
    }

    /// The keys of the targets that this node scrapes, or is going to.
    pub(in crate::control) fn assigned_keys(&self) -> impl Iterator<Item = u64> {
        self.jobs.iter().flat_map(|job| job.assignments.keys())
    }

    /// The number of scrapes that were due for this node's targets from `from_ms` until before
    /// `to_ms`, by key.
    pub(in crate::control) fn slots_between(&self, from_ms: i64, to_ms: i64) -> BTreeMap<u64, u64> {
        let assigned = self.jobs.iter().flat_map(|job| job.assignments.iter());
        // No scrape was due here for a target that has yet to move to this node.
        let counts = assigned
            .filter(|current| current.from_ms <= to_ms)
            .map(|current| {
                let slots = current.target.slots();
                let count = slots.number_at(to_ms) - slots.number_at(from_ms);
                (current.target.key.0, count.max(0).unsigned_abs())
            });
        counts.collect()
    }

    /// The discovered targets of each job, whoever scrapes them.
    pub(in crate::control) fn target_lists(&self) -> Vec<TargetList> {
        let newest = self.configured().filter_map(|job| job.versions.last());
        newest.map(|version| version.targets.list()).collect()
    }

    /// All discovered targets, whoever scrapes them.
    pub(in crate::control) fn targets(&self) -> FleetTargets {
        FleetTargets::new(self.target_lists())
    }

    /// A function that lists the jobs, or `only` one, with their dropped targets.
    pub(in crate::control) fn views(
        &self,
        only: Option<&str>,
    ) -> impl FnOnce() -> Vec<JobView> + Send + use<> {
        let newest = self
            .in_order()
            .into_iter()
            .filter(|job| only.is_none_or(|name| name == job.name))
            .filter_map(|job| job.versions.last());
        let jobs =
            Vec::from_iter(newest.map(|version| (version.config.clone(), version.targets.list())));
        move || {
            let views = jobs.into_iter().map(|(config, found)| JobView {
                name: config.job_name.clone(),
                config,
                dropped: found.dropped(),
                dropped_count: found.dropped_count(),
            });
            views.collect()
        }
    }

    pub(in crate::control) fn discovered(&self) -> Vec<DiscoveredJob> {
        let newest = |job: &Job| {
            let version = job.versions.last().filter(|_| !job.is_removed)?;
            Some(DiscoveredJob {
                config: version.config.clone(),
                stored_in: job.stored_in.clone(),
                groups: job.groups.clone(),
                active: version.targets.len() / usize::from(version.config.replication_factor),
                dropped: version.targets.dropped_count(),
                invalid: version.targets.failed_count(),
            })
        };
        self.in_order().into_iter().filter_map(newest).collect()
    }

    pub(in crate::control) fn stats(&self) -> Vec<JobStats> {
        let newest = |job: &Job| {
            job.versions.last().map(|version| JobStats {
                name: job.name.clone(),
                active: job.assignments.len(),
                dropped: version.targets.dropped_count(),
                failed: version.targets.failed_count(),
                limit_exceeded: version.targets.exceeds_limit(),
                syncs: job.sync_stats,
            })
        };
        self.in_order().into_iter().filter_map(newest).collect()
    }
}
