//! Answers the questions of the cluster, the API and `/metrics` about jobs and targets.
//!
//! Long lists are left to the caller, who builds them off the control thread.

use super::Jobs;
use super::job::{Job, Syncs};
use super::update::Update;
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
pub(in crate::control) struct Found {
    pub(in crate::control) id: JobId,
    /// The hash of the job's settings.
    pub(in crate::control) hash: u64,
    pub(in crate::control) has_answered: bool,
    /// The number of targets before relabelling.
    pub(in crate::control) discovered: usize,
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

fn found(job: &Job) -> Option<Found> {
    let newest = job.shared_version().and(job.versions.last())?;
    Some(Found {
        id: job.id,
        // Peers with the former settings must not contradict what the new sources find.
        hash: job.awaited().unwrap_or(newest).hash,
        has_answered: job.has_answered,
        discovered: discovered(&job.groups),
        digest: newest.found.digest(),
        poll_ms: poll_ms(&newest.config),
    })
}

fn poll_ms(config: &ScrapeConfig) -> u64 {
    let of_http = config.http_sd_configs.iter();
    let of_others = config.sd_configs.iter();
    let of_others = of_others.map(|one| one.settings.count("refresh_interval"));
    let all = of_http.map(|one| one.refresh_interval_ms).chain(of_others);
    all.max().unwrap_or(0)
}

/// The metrics of one job, for `/metrics`.
#[derive(Debug, Clone)]
pub(in crate::control) struct JobFigures {
    pub(in crate::control) name: String,
    /// Targets that this node scrapes, or is going to.
    pub(in crate::control) active: usize,
    pub(in crate::control) dropped: u64,
    pub(in crate::control) failed: u64,
    pub(in crate::control) limit_exceeded: bool,
    pub(in crate::control) syncs: Syncs,
}

impl Jobs {
    /// The clustered jobs, in no order.
    pub(in crate::control) fn found(&self) -> impl Iterator<Item = Found> {
        self.jobs.iter().filter_map(found)
    }

    /// What discovery has found so far for the job that `update` concerns, if it is a clustered
    /// job.
    pub(in crate::control) fn found_for(&self, update: &Update) -> Option<Found> {
        found(self.by_name(&update.job_name)?)
    }

    /// The names of the jobs that have had targets in this run, and now have none.
    pub(in crate::control) fn emptied(&self) -> impl Iterator<Item = &str> {
        let is_empty = |job: &&Job| job.versions.iter().all(|one| one.found.is_empty());
        let jobs = (self.jobs.iter()).filter(|job| job.has_had_targets && !job.is_removed);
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
        newest.any(|job| (job.versions.last()).is_some_and(|one| one.found.contains(key)))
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
            for found in job.versions.iter().map(|version| &version.found) {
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
        let have_answered = self.have_answered(true);
        let owner = |(job, (key, _)): (Option<&Job>, &(u64, String))| {
            let Some((job, ring)) = job.and_then(|job| Some((job, view.job(job.id)?))) else {
                return if have_answered {
                    Owner::NotFound
                } else {
                    Owner::Undecided
                };
            };
            let agreed = job.versions.iter().find(|one| ring.is_in_force(one.hash));
            let Some(version) = agreed.filter(|_| job.has_answered) else {
                return Owner::Undecided;
            };
            let found = version.found.get(*key);
            let owner = found.and_then(|target| view.owner_of(job.id, &target.spot));
            owner.map_or(Owner::NotFound, |name| Owner::Node(name.to_owned()))
        };
        self.jobs_of(targets)
            .into_iter()
            .zip(targets)
            .map(owner)
            .collect()
    }

    /// Like `owners`, for a peer. This node cannot tell where its discovery `is_faulty`.
    pub(in crate::control) fn owners_for_peer(
        &self,
        targets: &[(u64, String)],
        view: &View,
        is_faulty: impl Fn(JobId) -> bool,
    ) -> Vec<Owner> {
        let answer = |(owner, job): (Owner, Option<&Job>)| match job {
            Some(job) if is_faulty(job.id) => Owner::Undecided,
            _ => owner,
        };
        let owners = self.owners(targets, view).into_iter();
        owners.zip(self.jobs_of(targets)).map(answer).collect()
    }

    /// The number of scrapes that were due after each target's scrape at `last_ms` and before this
    /// node's first.
    pub(in crate::control) fn slots_before_own(
        &self,
        targets: &[(u64, String)],
        last_ms: impl Iterator<Item = i64>,
    ) -> u64 {
        let count = |((job, (key, _)), last_ms): ((Option<&Job>, &(u64, String)), i64)| {
            let slots = job?.versions.last()?.get(*key)?.slots();
            let from_ms = job?
                .sent
                .get(*key)
                .map_or_else(clock::now_ms, |sent| sent.from_ms);
            let last = slots.number_at(last_ms);
            u64::try_from(slots.number_from(from_ms).saturating_sub(last + 1)).ok()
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
            let slots = target.slots();
            let next_ms = slots.time_ms(slots.number_at(last_ms).saturating_add(1));
            timeline.view_at(next_ms).owner_of(job?.id, &target.spot)
        };
        let all = self.jobs_of(targets).into_iter().zip(targets).zip(last_ms);
        all.map(owner).collect()
    }

    /// Whether any job yields this target, under its current settings or under older ones that are
    /// still in use.
    pub(in crate::control) fn is_in_use(&self, key: u64) -> bool {
        let mut versions = self.jobs.iter().flat_map(|job| &job.versions);
        versions.any(|version| version.found.contains(key))
    }

    /// A configured target of a clustered job with these labels.
    pub(in crate::control) fn with_labels(&self, labels: &Labels) -> Option<&Arc<CompactTarget>> {
        // Jobs may be many, so search only the one that the `job` label names, if any.
        let named = self.by_name(labels.get("job"));
        let jobs = named.map_or(&self.jobs[..], std::slice::from_ref).iter();
        let mut shared = jobs.filter(|job| job.shared_version().is_some());
        shared.find_map(|job| job.versions.last()?.with_labels(labels))
    }

    /// The route (set of endpoints) of the jobs, if all have the same one.
    pub(in crate::control) fn only_route(&self) -> Option<Arc<Route>> {
        let route = &self.jobs.first()?.route;
        let is_only = self.jobs.iter().all(|job| Arc::ptr_eq(&job.route, route));
        is_only.then(|| route.clone())
    }

    /// The keys of the targets that this node scrapes, or is going to.
    pub(in crate::control) fn assigned_keys(&self) -> impl Iterator<Item = u64> {
        self.jobs.iter().flat_map(|job| job.sent.keys())
    }

    /// The number of scrapes that were due for this node's targets from `from_ms` until before
    /// `to_ms`, by key.
    pub(in crate::control) fn slots_between(&self, from_ms: i64, to_ms: i64) -> BTreeMap<u64, u64> {
        let assigned = self.jobs.iter().flat_map(|job| job.sent.iter());
        // No scrape was due here for a target that has yet to move to this node.
        let counts = assigned.filter(|one| one.from_ms <= to_ms).map(|one| {
            let slots = one.target.slots();
            let count = slots.number_at(to_ms) - slots.number_at(from_ms);
            (one.target.key.0, count.max(0).unsigned_abs())
        });
        counts.collect()
    }

    /// The discovered targets of each job, whoever scrapes them.
    pub(in crate::control) fn lists(&self) -> Vec<TargetList> {
        let newest = self.configured().filter_map(|job| job.versions.last());
        newest.map(|version| version.found.list()).collect()
    }

    /// All discovered targets, whoever scrapes them.
    pub(in crate::control) fn targets(&self) -> FleetTargets {
        FleetTargets::new(self.lists())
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
        let jobs = Vec::from_iter(newest.map(|one| (one.config.clone(), one.found.list())));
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
                active: version.found.len() / usize::from(version.config.replication_factor),
                dropped: version.found.dropped_count(),
                invalid: version.found.failed_count(),
            })
        };
        self.in_order().into_iter().filter_map(newest).collect()
    }

    pub(in crate::control) fn figures(&self) -> Vec<JobFigures> {
        let newest = |job: &Job| {
            job.versions.last().map(|version| JobFigures {
                name: job.name.clone(),
                active: job.sent.len(),
                dropped: version.found.dropped_count(),
                failed: version.found.failed_count(),
                limit_exceeded: version.found.exceeds_limit(),
                syncs: job.syncs,
            })
        };
        self.in_order().into_iter().filter_map(newest).collect()
    }
}
