//! Describes the jobs and their targets for the API and `/metrics`. Long lists are left to the
//! caller, who builds them off the control thread.

use super::Jobs;
use crate::api::cluster::Fleet;
use crate::api::{DiscoveredJob, JobView};
use crate::control::job::{Job, Syncs};
use crate::target::Target;
use ringscrape_target::TargetSet;
use std::sync::Arc;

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

/// A snapshot of all targets and their owners, whose targets have yet to be listed.
pub(in crate::control) struct LazyFleet {
    /// Its `targets` are empty.
    pub(in crate::control) fleet: Fleet,
    found: Vec<TargetSet>,
}

impl LazyFleet {
    pub(in crate::control) fn listed(self) -> Fleet {
        Fleet {
            targets: listed(&self.found),
            ..self.fleet
        }
    }
}

fn listed(found: &[TargetSet]) -> Vec<Arc<Target>> {
    let mut targets = Vec::with_capacity(found.iter().map(|set| set.len()).sum());
    targets.extend(found.iter().flat_map(|set| set.iter()).cloned());
    targets
}

impl Jobs {
    /// All discovered targets, whoever scrapes them, in no order.
    pub(in crate::control) fn targets(&self) -> Vec<Arc<Target>> {
        listed(&self.target_sets())
    }

    /// `fleet` with all discovered targets.
    pub(in crate::control) fn complete(&self, fleet: Fleet) -> LazyFleet {
        let found = self.target_sets();
        LazyFleet { fleet, found }
    }

    fn target_sets(&self) -> Vec<TargetSet> {
        let newest = self.configured().filter_map(|job| job.versions.last());
        newest.map(|version| version.found.clone()).collect()
    }

    /// A function that lists the jobs with their dropped targets.
    pub(in crate::control) fn views(&self) -> impl FnOnce() -> Vec<JobView> + Send + use<> {
        let newest = self
            .in_order()
            .into_iter()
            .filter_map(|job| job.versions.last());
        let jobs = Vec::from_iter(newest.map(|one| (one.config.clone(), one.found.clone())));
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
