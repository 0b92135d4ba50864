//! Computes a view's hash rings and places its expensive targets, when an owner is first asked for.
//!
//! This is done lazily because, when a zone is lost, each crash creates a view of the survivors.
//! Few of those views are ever used, since the view from before the crashes applies until the
//! rebalancing.

use crate::member::{Active, JobId};
use crate::placement::{Costs, Group};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

/// The owners of all jobs' targets.
#[derive(Debug)]
pub(super) struct Owners {
    members: Vec<Active>,
    /// The sets of members that scrape the same jobs, as indexes into `members`.
    groups: Vec<Vec<u32>>,
    /// Each job with its index in `groups`.
    jobs: Vec<(JobId, usize)>,
    /// The owners of each job's targets, in the order of `jobs`. Computed on first use.
    placed: OnceLock<Vec<JobOwners>>,
}

/// The owners of one job's targets.
#[derive(Debug)]
pub(super) struct JobOwners {
    pub(super) group: Arc<Group>,
    /// For each target so expensive that its owner is chosen by load rather than by the hash ring:
    /// the owner, by target key. `NOBODY` if no member has capacity.
    pub(super) heavy: HashMap<u64, u32>,
}

impl Owners {
    pub(super) fn new(
        members: &[Active],
        groups: Vec<Vec<u32>>,
        jobs: Vec<(JobId, usize)>,
    ) -> Self {
        Self {
            members: members.to_vec(),
            groups,
            jobs,
            placed: OnceLock::new(),
        }
    }

    /// The owners of the targets of the job with this index.
    #[inline(always)]
    pub(super) fn of_job(&self, index: usize) -> &JobOwners {
        &self.placed.get_or_init(|| self.place())[index]
    }

    #[cfg(test)]
    pub(super) fn are_placed(&self) -> bool {
        self.placed.get().is_some()
    }

    fn place(&self) -> Vec<JobOwners> {
        let members = &self.members;
        let new_group = |indexes: &Vec<u32>| Group::new(members, indexes);
        let mut groups = Vec::from_iter(self.groups.iter().map(new_group));
        let mut heavy = HashMap::new();
        if let Some(costs) = Costs::new(members) {
            let group_of = HashMap::<JobId, usize>::from_iter(self.jobs.iter().copied());
            let (owners, loads) = costs.place(members, |job| Some(&groups[*group_of.get(&job)?]));
            heavy = owners;
            for group in &mut groups {
                costs.fill(group, &loads);
            }
        }
        let groups = Vec::from_iter(groups.into_iter().map(Arc::new));
        let of_job = |(job, group): &(JobId, usize)| JobOwners {
            group: groups[*group].clone(),
            heavy: heavy.remove(job).unwrap_or_default(),
        };
        self.jobs.iter().map(of_job).collect()
    }
}
