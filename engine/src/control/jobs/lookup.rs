//! Answers the cluster's questions about jobs and targets: who continues a series, and what
//! discovery has found.

use super::Jobs;
use crate::config::ScrapeConfig;
use crate::control::job::Job;
use crate::discovery::JobUpdate;
use crate::labels::Labels;
use crate::target::{Target, TargetGroup};
use ringscrape_cluster::View;
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_cluster::member::JobId;
use ringscrape_runtime::clock;
use ringscrape_wal::definition::Route;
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
        hash: newest.hash,
        has_answered: job.has_answered,
        discovered: discovered(&job.groups),
        digest: newest.digest,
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

impl Jobs {
    /// The clustered jobs, in no order.
    pub(in crate::control) fn found(&self) -> impl Iterator<Item = Found> {
        self.jobs.iter().filter_map(found)
    }

    /// What discovery has found so far for the job that `update` concerns, if it is a clustered
    /// job.
    pub(in crate::control) fn found_for(&self, update: &JobUpdate) -> Option<Found> {
        found(self.by_name(&update.job_name)?)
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
        newest.any(|job| (job.versions.last()).is_some_and(|one| one.found.contains_key(&key)))
    }

    /// The job named `likely`, or else all jobs: relabelling may have changed the `job` label.
    fn candidates(&self, likely: &str) -> &[Job] {
        self.by_name(likely)
            .map_or(&self.jobs, std::slice::from_ref)
    }

    /// The owner that `view` gives the target with this key and this `job` label.
    pub(in crate::control) fn owner(&self, key: u64, likely: &str, view: &View) -> Owner {
        let mut verdict = Owner::NotFound;
        for job in self.candidates(likely) {
            let Some(ring) = view.job(job.id) else {
                continue;
            };
            let agreed = job.versions.iter().find(|one| one.hash == ring.config_hash);
            let Some(version) = agreed.filter(|_| job.has_answered) else {
                verdict = Owner::Undecided;
                continue;
            };
            let found = version.found.get(&key);
            if let Some(owner) = found.and_then(|target| view.owner_of(job.id, &target.spot)) {
                return Owner::Node(owner.to_owned());
            }
        }
        verdict
    }

    /// The number of a target's scrapes that were due after the one at `last_ms` and before this
    /// node's first.
    pub(in crate::control) fn slots_before_own(&self, key: u64, likely: &str, last_ms: i64) -> u64 {
        let of_job = |job: &Job| {
            let slots = job.versions.last()?.found.get(&key)?.slots();
            let sent = job.sent.get(&key);
            let from_ms = sent.map_or_else(clock::now_ms, |sent| sent.from_ms);
            let last = slots.number_at(last_ms);
            u64::try_from(slots.number_from(from_ms).saturating_sub(last + 1)).ok()
        };
        self.candidates(likely).iter().find_map(of_job).unwrap_or(0)
    }

    /// Whether any job yields this target, under its current settings or under older ones that are
    /// still in use.
    pub(in crate::control) fn is_in_use(&self, key: u64) -> bool {
        let mut versions = self.jobs.iter().flat_map(|job| &job.versions);
        versions.any(|version| version.found.contains_key(&key))
    }

    /// A configured target of a clustered job with these labels.
    pub(in crate::control) fn with_labels(&self, labels: &Labels) -> Option<&Arc<Target>> {
        // Building a job's index of targets by labels is slow, so search only the job named by the
        // `job` label, if there is one.
        let jobs = self.candidates(labels.get("job")).iter();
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
        self.jobs.iter().flat_map(|job| job.sent.keys().copied())
    }

    /// The number of scrapes that were due for this node's targets from `from_ms` until before
    /// `to_ms`.
    pub(in crate::control) fn slots_between(&self, from_ms: i64, to_ms: i64) -> u64 {
        let assigned = self.jobs.iter().flat_map(|job| job.sent.values());
        // No scrape was due here for a target that has yet to move to this node.
        let slots = assigned
            .filter(|one| one.from_ms <= to_ms)
            .map(|one| one.target.slots());
        let counts = slots.map(|slots| slots.number_at(to_ms) - slots.number_at(from_ms));
        counts.sum::<i64>().max(0).unsigned_abs()
    }
}
