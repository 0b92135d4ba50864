//! A view: the members that are active at one time, and the owner that they give each target.

mod interim;
mod owners;

use crate::key::TargetKey;
pub use crate::member::Active;
use crate::member::{HeavyTarget, JobId, JobVersion};
pub use crate::placement::ZoneFit;
use crate::placement::{Group, NOBODY};
use crate::placement_key::PlacementKey;
use interim::{CrashInterim, OwnersBeforeCrash};
use owners::Owners;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// The assignment of targets to members between two changes. Immutable; the same members give the
/// same view on every node.
#[derive(Debug, Default)]
pub struct View {
    /// The active members, sorted by name.
    members: Vec<Active>,
    /// Set for the few seconds between a crash and the rebalancing of targets, during which
    /// survivors keep their targets.
    interim: Option<CrashInterim>,
    /// The owners of each job's targets. Computed lazily, since many views are replaced before they
    /// are used.
    jobs: OnceLock<HashMap<JobId, JobRing>>,
}

/// The members that scrape a job.
#[derive(Debug, Clone)]
pub struct JobRing {
    /// The hash of the job settings that the members scraping the job agree on.
    pub config_hash: u64,
    /// The number of members whose settings are not in force, and that own none of the job's
    /// targets.
    pub others: u32,
    /// The hashes of other settings that give the same targets, and so are in force too.
    equivalent_hashes: Vec<u64>,
    owners: Arc<Owners>,
    /// The job's index in `owners`.
    index: usize,
    /// The targets' owners before a crash. Set until targets are rebalanced, since survivors keep
    /// their targets until then.
    pub(crate) former: Option<Arc<OwnersBeforeCrash>>,
}

/// A target's owner and the reason for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The member that scrapes the target, as an index into [`View::members`].
    pub owner: Option<u32>,
    /// The rule that decided the owner.
    pub by: PlacedBy,
    /// Whether the owner is in the target's preferred zone.
    pub zone: ZoneFit,
}

/// The rule that decides a target's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacedBy {
    /// The hash ring alone decides, because no node has reported the costs of its targets.
    Ring,
    /// The hash ring decides, adjusted so that the total cost of targets is balanced between
    /// members.
    Level,
    /// The target is so expensive to scrape that its owner is chosen by load rather than by the
    /// hash ring.
    Cost,
    /// The target has no owner, because no member's budget (its limit in samples per second) has
    /// capacity for it.
    Budget,
    /// The replica has no owner, because the job has fewer members than replicas.
    Spare,
}

impl JobRing {
    #[inline(always)]
    fn group(&self) -> &Group {
        &self.owners.of_job(self.index).group
    }

    #[inline(always)]
    fn heavy(&self) -> &HashMap<u64, u32> {
        &self.owners.of_job(self.index).heavy
    }

    /// Whether members with these settings scrape the job.
    #[doc(hidden)]
    pub fn is_in_force(&self, config_hash: u64) -> bool {
        self.config_hash == config_hash || self.equivalent_hashes.contains(&config_hash)
    }

    /// The owner of a target that has no zone, as an index into [`View::members`]. `None` if no
    /// member with the job has both a non-zero weight and capacity for the target.
    pub fn owner_index(&self, key: TargetKey) -> Option<u32> {
        self.owner_of(&PlacementKey::plain(key))
    }

    /// The owner of a target, as an index into [`View::members`].
    pub fn owner_of(&self, placement: &PlacementKey) -> Option<u32> {
        self.find(placement).filter(|owner| *owner != NOBODY)
    }

    /// The index of a target's owner, or [`NOBODY`] if no candidate has capacity for the target.
    #[inline(always)]
    fn find(&self, placement: &PlacementKey) -> Option<u32> {
        match self.former_of(placement) {
            None => self.find_normal(placement),
            Some(former) => self.find_after_crash(former, placement),
        }
    }

    /// The index of a target's owner in the time between a crash and the rebalancing of targets.
    /// Survivors keep the targets that they have in `former`.
    fn find_after_crash(
        &self,
        former: &OwnersBeforeCrash,
        placement: &PlacementKey,
    ) -> Option<u32> {
        let owner = former
            .owner(placement)
            .or_else(|| former.next_owner(placement));
        owner.or_else(|| {
            let next =
                |placement: &PlacementKey, taken: &[u32]| self.find_excluding(placement, taken);
            assign_replicas_in_order(placement, |key| former.owner(key), next)
        })
    }

    /// The owners before a crash, unless too few members are left for the target's replicas.
    fn former_of(&self, placement: &PlacementKey) -> Option<&OwnersBeforeCrash> {
        let last = placement.replica.count.saturating_sub(1);
        let former = self.former.as_deref();
        former.filter(|_| last == 0 || self.group().has_member_for(last))
    }

    /// The first member after the target's position on the job's hash ring for which `is_free` is
    /// true.
    pub(crate) fn next(
        &self,
        placement: &PlacementKey,
        is_free: impl Fn(&u32) -> bool,
    ) -> Option<u32> {
        self.group().next(placement, is_free)
    }

    /// An owner that is not among `taken`, the owners of the other replicas.
    fn find_excluding(&self, placement: &PlacementKey, taken: &[u32]) -> Option<u32> {
        match self.find_normal(placement) {
            Some(owner) if taken.contains(&owner) => {
                // The normal owner is taken by another replica, which stayed there after a crash.
                // The member that normal placement would give to that other replica therefore has
                // capacity.
                let mut capacities = placement
                    .siblings()
                    .filter_map(|key| self.find_normal(&key));
                let is_free = |owner: &u32| *owner != NOBODY && !taken.contains(owner);
                let free = capacities.find(is_free);
                free.or_else(|| self.group().owner(placement, taken))
            }
            owner => owner,
        }
    }

    /// The owner by normal placement, ignoring who had the target before a crash.
    #[inline(always)] // Asked for each target after each change of the cluster.
    fn find_normal(&self, placement: &PlacementKey) -> Option<u32> {
        let owners = self.owners.of_job(self.index);
        if let Some(owner) = owners.heavy.get(&placement.key.0) {
            return Some(*owner);
        }
        if placement.replica.count < 2 {
            return owners.group.owner(placement, &[]);
        }
        self.find_replica(placement)
    }

    /// The owner by normal placement of one replica of a target, if that replica is not among the
    /// expensive targets that are placed by cost.
    fn find_replica(&self, placement: &PlacementKey) -> Option<u32> {
        if self.is_spare(placement) {
            return None;
        }
        let of_cost = |placement: &PlacementKey| self.heavy().get(&placement.key.0).copied();
        let next = |placement: &PlacementKey, taken: &[u32]| self.group().owner(placement, taken);
        assign_replicas_in_order(placement, of_cost, next)
    }

    /// A target's owner, with the rule that chose it and whether it is in the target's zone.
    pub fn place(&self, placement: &PlacementKey) -> Place {
        let former = self.former_of(placement);
        if let Some(place) = former.and_then(|former| former.place(placement)) {
            return place;
        }
        let owner = self.owner_of(placement);
        let by = if owner.is_none() && self.is_spare(placement) {
            PlacedBy::Spare
        } else if owner.is_none() && self.is_refused(placement) {
            PlacedBy::Budget
        } else if self.is_heavy(placement.key) {
            PlacedBy::Cost
        } else if self.group().is_balanced_by_cost() {
            PlacedBy::Level
        } else {
            PlacedBy::Ring
        };
        let fit = |owner| self.group().zone_fit(owner, placement.zone);
        let zone = owner.map_or(ZoneFit::Any, fit);
        Place { owner, by, zone }
    }

    /// Whether a target has no owner because none of the job's members has capacity for it.
    pub fn is_refused(&self, placement: &PlacementKey) -> bool {
        !self.is_spare(placement) && self.find(placement) == Some(NOBODY)
    }

    /// Whether a replica has no owner because the job has fewer members than replicas.
    pub fn is_spare(&self, placement: &PlacementKey) -> bool {
        placement.replica.index > 0 && !self.group().has_member_for(placement.replica.index)
    }

    /// Whether a target is so expensive that its owner is chosen by load rather than by the hash
    /// ring.
    pub fn is_heavy(&self, key: TargetKey) -> bool {
        self.heavy().contains_key(&key.0)
    }
}

/// Chooses the owner of a target's replica for which the callback `placed` returns no owner. All
/// replicas without an owner are assigned in index order, with the callback `next` picking a member
/// that has no other replica yet.
pub(crate) fn assign_replicas_in_order(
    placement: &PlacementKey,
    placed: impl Fn(&PlacementKey) -> Option<u32>,
    next: impl Fn(&PlacementKey, &[u32]) -> Option<u32>,
) -> Option<u32> {
    // A replica for which no member has capacity occupies no member.
    let somebody = |owner: &u32| *owner != NOBODY;
    let of_siblings = placement.siblings().filter_map(|sibling| placed(&sibling));
    let mut taken: Vec<u32> = of_siblings.filter(somebody).collect();
    for sibling in placement.siblings().take(placement.replica.index.into()) {
        if placed(&sibling).is_none() {
            taken.extend(next(&sibling, &taken).filter(somebody));
        }
    }
    next(placement, &taken)
}

impl View {
    /// Creates a view of active members with unique names, given in any order.
    pub fn new(mut members: Vec<Active>) -> Self {
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            members,
            interim: None,
            jobs: OnceLock::new(),
        }
    }

    /// The interim view after a crash, in which survivors keep their targets.
    ///
    /// Nodes learn of a crash at different times. Meanwhile, a target that moved between two
    /// survivors would be scraped by both, or by neither.
    ///
    /// `anew` is the view of the survivors; `former` includes the dead.
    pub fn after_deaths(anew: Arc<Self>, former: Arc<Self>) -> Self {
        Self {
            members: anew.members.clone(),
            interim: Some(CrashInterim {
                survivors: anew,
                former,
            }),
            jobs: OnceLock::new(),
        }
    }

    /// The view from before a crash, if this view covers the time between that crash and the
    /// rebalancing of targets.
    pub fn former(&self) -> Option<&Arc<Self>> {
        let interim = self.interim.as_ref();
        interim.map(|interim| &interim.former)
    }

    /// A copy of the view without the lazily computed hash rings of its jobs.
    pub fn fresh(&self) -> Self {
        match &self.interim {
            None => Self::new(self.members.clone()),
            Some(of) => Self::after_deaths(of.survivors.fresh().into(), of.former.fresh().into()),
        }
    }

    pub(crate) fn jobs(&self) -> &HashMap<JobId, JobRing> {
        self.jobs.get_or_init(|| match &self.interim {
            None => jobs_of(&self.members, |_| None),
            Some(interim) => interim.jobs(),
        })
    }

    /// Whether any member has a budget: a limit on the samples per second that it accepts.
    pub fn has_budgets(&self) -> bool {
        let mut heavy = self
            .members
            .iter()
            .flat_map(|active| active.stage.heavy.iter());
        heavy.any(|target| target.job == HeavyTarget::BUDGET)
    }

    /// The active members, sorted by name.
    pub fn members(&self) -> &[Active] {
        &self.members
    }

    /// A job's agreed settings and owners; `None` if no active member has the job.
    pub fn job(&self, job: JobId) -> Option<&JobRing> {
        self.jobs().get(&job)
    }

    /// The owner of a target without zone or replicas. `None` if no active member has both the job
    /// and capacity for the target.
    pub fn owner(&self, job: JobId, key: TargetKey) -> Option<&str> {
        self.owner_of(job, &PlacementKey::plain(key))
    }

    /// The owner of a target. `None` if no active member has both the job and capacity for the
    /// target.
    pub fn owner_of(&self, job: JobId, placement: &PlacementKey) -> Option<&str> {
        let index = self.jobs().get(&job)?.owner_of(placement)?;
        Some(&self.members[index as usize].name)
    }

    /// The index of a member.
    pub fn index_of(&self, name: &str) -> Option<u32> {
        let index = self
            .members
            .binary_search_by(|member| (*member.name).cmp(name));
        index.ok().map(|index| index as u32)
    }
}

/// For each job, elects the settings that most members have, and places the job's targets among
/// those members. If the callback `kept` returns a settings hash for the job, those settings stay
/// elected as long as any member has them.
pub(crate) fn jobs_of(
    members: &[Active],
    kept: impl Fn(JobId) -> Option<u64>,
) -> HashMap<JobId, JobRing> {
    // Each member's job list is sorted by job, so all lists can be walked together as in a merge
    // sort.
    let mut lists: Vec<&[JobVersion]> = members.iter().map(|active| &*active.stage.jobs).collect();
    // Most jobs are scraped by the same members, and share one ring.
    let mut groups = HashMap::<Vec<u32>, usize>::new();
    let mut all_groups = Vec::new();
    let mut agreed = Vec::new();
    // Use the layouts (see `HeavyTarget::LAYOUT`) only if every member has one. A member without
    // one runs an earlier release, and all members must compute the same owners as it does.
    let layout = |active: &Active| {
        Some(
            active
                .stage
                .heavy
                .iter()
                .find(|target| target.job == HeavyTarget::LAYOUT)?
                .key,
        )
    };
    let layouts: Option<Vec<u64>> = members.iter().map(layout).collect();
    let mut votes = Vec::new();
    let mut indexes = Vec::new();
    while let Some(job) = lists
        .iter()
        .filter_map(|list| Some(list.first()?.job))
        .min()
    {
        votes.clear();
        for (list, index) in lists.iter_mut().zip(0_u32..) {
            if let Some((version, rest)) = list.split_first().filter(|(first, _)| first.job == job)
            {
                votes.push((*version, index));
                *list = rest;
            }
        }
        let Some((config_hash, most)) = elect_settings(&mut votes, kept(job)) else {
            continue;
        };
        let alike = layouts
            .as_ref()
            .map_or_else(Vec::new, |all| equivalent_hashes(&votes, most, all));
        let is_in_force = |hash| hash == config_hash || alike.contains(&hash);
        indexes.clear();
        indexes.extend(
            votes
                .iter()
                .filter(|vote| is_in_force(vote.0.config_hash))
                .map(|vote| vote.1),
        );
        indexes.sort_unstable();
        let others = (votes.len() - indexes.len()) as u32;
        let group = match groups.get(&indexes) {
            Some(group) => *group,
            None => {
                all_groups.push(indexes.clone());
                groups.insert(indexes.clone(), all_groups.len() - 1);
                all_groups.len() - 1
            }
        };
        agreed.push((job, (config_hash, alike), others, group));
    }
    let jobs = agreed.iter().map(|(job, _, _, group)| (*job, *group));
    let owners = Arc::new(Owners::new(members, all_groups, jobs.collect()));
    let job_ring = |(index, (job, (config_hash, equivalent_hashes), others, _))| {
        let of_job = JobRing {
            config_hash,
            others,
            equivalent_hashes,
            owners: owners.clone(),
            index,
            former: None,
        };
        (job, of_job)
    };
    agreed.into_iter().enumerate().map(job_ring).collect()
}

/// The settings hashes that lost the election but give the same targets as the winner, because
/// their members have the same layout as a member of the winning range `most` of `votes`.
fn equivalent_hashes(votes: &[(JobVersion, u32)], most: Range<usize>, layouts: &[u64]) -> Vec<u64> {
    let layout = |vote: &(JobVersion, u32)| layouts[vote.1 as usize];
    let others = votes[..most.start].iter().chain(&votes[most.end..]);
    let equivalent_hashes = others.filter(|vote| {
        votes[most.clone()]
            .iter()
            .any(|winner| layout(winner) == layout(vote))
    });
    let mut hashes = Vec::from_iter(equivalent_hashes.map(|(version, _)| version.config_hash));
    hashes.dedup();
    hashes
}

/// Sorts `votes` stably by settings hash, and returns the hash that most members have and its range
/// in `votes`. The hash `kept` wins as long as any member has it.
fn elect_settings(
    votes: &mut [(JobVersion, u32)],
    kept: Option<u64>,
) -> Option<(u64, Range<usize>)> {
    votes.sort_by_key(|(version, _)| version.config_hash);
    let mut end = 0;
    let each = votes.chunk_by(|(a, _), (b, _)| a.config_hash == b.config_hash);
    let each = each.map(|same| {
        let hash = same[0].0.config_hash;
        let since_ms = same.iter().map(|(version, _)| version.since_ms).min();
        end += same.len();
        let won_by = (Some(hash) == kept, same.len(), since_ms, hash);
        (won_by, end - same.len()..end)
    });
    let most = each.max_by_key(|(won_by, _)| *won_by)?;
    Some((most.0.3, most.1))
}
