//! Looks up the previous, current and next owner of each discovered target in the cluster's
//! ownership timeline.

use super::peers::Peers;
use super::targets::FleetTargets;
use super::view::NextOwner;
use ahash::AHashMap;
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::view::JobRing;
use ringscrape_cluster::{Timeline, View};
use ringscrape_target::{CompactTarget, Target, TargetList};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A snapshot of all targets and of their owners over time.
#[derive(Debug, Clone)]
pub struct Fleet {
    /// This node's name.
    pub me: Arc<str>,
    /// The time of the snapshot.
    pub now_ms: i64,
    /// All active targets that this node's discovery knows, whoever owns them. A running engine
    /// leaves this empty, and gives its API a snapshot that needs no copy of each target.
    pub targets: Vec<Arc<Target>>,
    /// Target ownership over time. `None` without a cluster, where this node owns everything.
    pub timeline: Option<Arc<Timeline>>,
    /// Jobs that each node scrapes for itself.
    pub local_jobs: BTreeSet<String>,
    /// Client for querying other nodes; `None` without a cluster.
    pub peers: Option<Arc<dyn Peers>>,
}

/// A target's present, previous and next owner.
#[derive(Debug, Default)]
pub(super) struct OwnerHistory {
    pub(super) owner: Option<String>,
    /// When `owner` took the target over; `None` if that was before the timeline starts.
    pub(super) since_ms: Option<i64>,
    pub(super) previous: Option<String>,
    /// The next agreed change of owner.
    pub(super) next: Option<NextOwner>,
}

/// Looks up the owners of one job's targets. This is faster than asking [`Fleet`] about each
/// target.
#[derive(Clone, Copy)]
pub(super) enum JobOwners<'a> {
    /// The job is not clustered, so this node scrapes all its targets. Holds this node's name.
    Local(&'a str),
    /// The job's targets are spread over the cluster. The hash ring is `None` if no member has the
    /// job.
    Shared(&'a View, Option<&'a JobRing>),
}

impl<'a> JobOwners<'a> {
    pub(super) fn in_view(view: &'a View, job_name: &str) -> Self {
        Self::Shared(view, view.job(JobId::new(job_name)))
    }

    /// The owner's index among the members; 0 if the job is local.
    pub(super) fn index_of(self, target: &CompactTarget) -> Option<u32> {
        match self {
            Self::Local(_) => (target.placement_key.replica.index == 0).then_some(0),
            Self::Shared(_, ring) => ring?.owner_of(&target.placement_key),
        }
    }

    pub(super) fn name(self, index: u32) -> &'a str {
        match self {
            Self::Local(me) => me,
            Self::Shared(view, _) => &view.members()[index as usize].name,
        }
    }

    pub(super) fn owner_of(self, target: &CompactTarget) -> Option<&'a str> {
        self.index_of(target).map(|index| self.name(index))
    }

    /// Counts the targets by the pair of their owner in `self` and their owner in `then`.
    pub(super) fn count_owner_pairs(
        self,
        then: Self,
        targets: &TargetList,
    ) -> impl Iterator<Item = (Option<&'a str>, Option<&'a str>, u64)> + use<'a> {
        let mut counts = AHashMap::<_, u64>::new();
        targets.iter().for_each(|target| {
            let owners = (self.index_of(target), then.index_of(target));
            *counts.entry(owners).or_default() += 1;
        });
        counts
            .into_iter()
            .map(move |((a, b), count)| (a.map(|a| self.name(a)), b.map(|b| then.name(b)), count))
    }
}

impl Fleet {
    /// Who owns a job's targets now.
    pub(super) fn owners_of(&self, job_name: &str) -> JobOwners<'_> {
        match self.view().filter(|_| !self.local_jobs.contains(job_name)) {
            Some(view) => JobOwners::in_view(view, job_name),
            None => JobOwners::Local(&self.me),
        }
    }

    /// Whether this node scrapes the target regardless of cluster membership.
    pub(super) fn is_local(&self, target: &CompactTarget) -> bool {
        self.timeline.is_none() || self.local_jobs.contains(&target.scrape_config.job_name)
    }

    /// The assignment of targets to members that is in effect at the time of the snapshot.
    pub(super) fn view(&self) -> Option<&Arc<View>> {
        Some(self.timeline.as_ref()?.view_at(self.now_ms))
    }

    /// Names of the other members that are active now.
    pub(crate) fn other_members(&self) -> Vec<String> {
        let members = self.view().map(|view| view.members()).unwrap_or_default();
        let names = members.iter().map(|member| &member.name);
        let others = names.filter(|name| **name != self.me);
        others.map(|name| name.to_string()).collect()
    }

    /// Who owns a target now.
    pub(crate) fn owner(&self, target: &CompactTarget) -> Option<&str> {
        match self.view() {
            Some(view) if !self.is_local(target) => owner_in(view, target),
            _ => (target.placement_key.replica.index == 0).then_some(&*self.me),
        }
    }

    /// Whether the target is unscraped because no member has capacity for it.
    pub(super) fn is_refused(&self, target: &CompactTarget) -> bool {
        let view = self.view().filter(|_| !self.is_local(target));
        let ring = view.and_then(|view| view.job(target.job));
        ring.is_some_and(|ring| ring.is_refused(&target.placement_key))
    }

    /// The target's next agreed owner, and from when on.
    pub(super) fn next_owner(&self, target: &CompactTarget) -> Option<(Option<&str>, i64)> {
        let views = self.timeline.as_ref()?.views().iter().skip(1);
        let future = views.filter(|(from_ms, _)| *from_ms > self.now_ms && !self.is_local(target));
        let mut owners = future.map(|(from_ms, view)| (owner_in(view, target), *from_ms));
        owners.find(|(then, _)| *then != self.owner(target))
    }

    /// Returns the target's current, previous and next owner, with the times of the changes.
    pub(super) fn owner_history(&self, target: &CompactTarget) -> OwnerHistory {
        let Some(timeline) = self.timeline.as_ref().filter(|_| !self.is_local(target)) else {
            return OwnerHistory {
                owner: self.owner(target).map(String::from),
                ..OwnerHistory::default()
            };
        };
        let views = timeline.views();
        let after = views
            .partition_point(|(from_ms, _)| *from_ms <= self.now_ms)
            .max(1);
        let past = &views[..after.min(views.len())];
        let owner = past.last().and_then(|(_, view)| owner_in(view, target));
        let mut since_ms = None;
        let mut before = None;
        let mut later_ms = None;
        for (from_ms, view) in past.iter().rev() {
            let then = owner_in(view, target);
            if then != owner {
                since_ms = later_ms;
                before = then;
                break;
            }
            later_ms = Some(*from_ms);
        }
        let next = self.next_owner(target).map(|(owner, from_ms)| NextOwner {
            owner: owner.map(String::from),
            from_ms,
        });
        OwnerHistory {
            owner: owner.map(String::from),
            since_ms,
            previous: before.map(String::from),
            next,
        }
    }
}

/// The target's owner in `view`.
pub(super) fn owner_in<'a>(view: &'a View, target: &CompactTarget) -> Option<&'a str> {
    view.owner_of(target.job, &target.placement_key)
}

/// A prefix for messages that names the replica; empty without replication.
pub(super) fn replica_prefix(target: &CompactTarget) -> String {
    let replica = target.placement_key.replica;
    match replica.count {
        0 | 1 => String::new(),
        count => format!("replica {} (of {count}): ", replica.index),
    }
}

/// Why a target of a clustered job has no owner in `view`.
pub(super) fn why_unowned(view: &View, target: &CompactTarget) -> String {
    let name = &target.scrape_config.job_name;
    match view.job(target.job) {
        None => format!("no active member has job {name}"),
        Some(ring) if ring.is_spare(&target.placement_key) => format!(
            "{}every active member with job {name} and a non-zero weight already owns another \
             replica; one more member is needed",
            replica_prefix(target)
        ),
        Some(ring) if ring.is_refused(&target.placement_key) => {
            "no member has capacity for it: each would exceed its \
             --cluster.samples-per-second-max"
                .to_owned()
        }
        Some(_) => format!("the active members that have job {name} all have weight 0"),
    }
}

/// Counts the targets that no member has capacity for, and returns the URL of the first.
pub fn refused_targets(fleet: &Fleet) -> (u64, String) {
    refused_among(fleet, &FleetTargets::of(&fleet.targets))
}

/// Like [`refused_targets`], for `targets` instead of those in `fleet`.
pub fn refused_among(fleet: &Fleet, targets: &FleetTargets) -> (u64, String) {
    let mut refused = targets.iter().filter(|target| fleet.is_refused(target));
    let first = refused.next();
    let url = first.map_or(String::new(), |target| target.scrape_url());
    (u64::from(first.is_some()) + refused.count() as u64, url)
}
