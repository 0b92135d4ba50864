//! Describes the jobs and their targets for the API and `/metrics`. Long lists are left to the
//! caller, who builds them off the control thread.

use super::Jobs;
use crate::control::job::{Job, Syncs};
use ringscrape_api::cluster::FleetTargets;
use ringscrape_api::{DiscoveredJob, JobView};
use ringscrape_target::TargetList;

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
