//! Looks up the previous, current and next owner of each discovered target in the cluster's
//! ownership timeline.

use super::peers::Peers;
use super::view::NextOwner;
use ringscrape_cluster::{Timeline, View};
use ringscrape_target::Target;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A snapshot of all targets and of their owners over time.
#[derive(Debug, Clone)]
pub struct Fleet {
    /// This node's name.
    pub me: Arc<str>,
    /// The time of the snapshot.
    pub now_ms: i64,
    /// All active targets that this node's discovery knows, whoever owns them.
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
pub(super) struct Tenure {
    pub(super) owner: Option<String>,
    /// When `owner` took the target over; `None` if that was before the timeline starts.
    pub(super) since_ms: Option<i64>,
    pub(super) before: Option<String>,
    /// The next agreed change of owner.
    pub(super) next: Option<NextOwner>,
}

impl Fleet {
    /// Sorts the targets by job and URL: the order in which they are shown.
    pub(crate) fn sort(&mut self) {
        (self.targets).sort_by(|a, b| by_job(a, b).then_with(|| by_url(a, b)));
    }

    /// Whether this node scrapes the target regardless of cluster membership.
    pub(super) fn is_local(&self, target: &Target) -> bool {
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
    pub(crate) fn owner(&self, target: &Target) -> Option<&str> {
        match self.view() {
            Some(view) if !self.is_local(target) => owner_in(view, target),
            _ => (target.spot.replica.index == 0).then_some(&*self.me),
        }
    }

    /// Whether the target is unscraped because no member has capacity for it.
    pub(super) fn is_refused(&self, target: &Target) -> bool {
        let view = self.view().filter(|_| !self.is_local(target));
        let ring = view.and_then(|view| view.job(target.job));
        ring.is_some_and(|ring| ring.is_refused(&target.spot))
    }

    /// Returns the target's current, previous and next owner, with the times of the changes.
    pub(super) fn tenure(&self, target: &Target) -> Tenure {
        let Some(timeline) = self.timeline.as_ref().filter(|_| !self.is_local(target)) else {
            return Tenure {
                owner: self.owner(target).map(String::from),
                ..Tenure::default()
            };
        };
        let views = timeline.views();
        let after = views
            .partition_point(|(from_ms, _)| *from_ms <= self.now_ms)
            .max(1);
        let (past, future) = views.split_at(after.min(views.len()));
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
        let next = future.iter().find_map(|(from_ms, view)| {
            let then = owner_in(view, target);
            (then != owner).then(|| NextOwner {
                owner: then.map(String::from),
                from_ms: *from_ms,
            })
        });
        Tenure {
            owner: owner.map(String::from),
            since_ms,
            before: before.map(String::from),
            next,
        }
    }
}

/// The order in which jobs are shown.
pub(super) fn by_job(a: &Target, b: &Target) -> Ordering {
    match a.job == b.job {
        true => Ordering::Equal,
        false => a.scrape_config.job_name.cmp(&b.scrape_config.job_name),
    }
}

/// The order in which the targets of one job are shown.
pub(super) fn by_url(a: &Target, b: &Target) -> Ordering {
    let rest = |target: &Target| (target.common_key, target.spot.replica);
    (a.scrape_url.cmp(&b.scrape_url)).then_with(|| rest(a).cmp(&rest(b)))
}

/// The target's owner in `view`.
pub(super) fn owner_in<'a>(view: &'a View, target: &Target) -> Option<&'a str> {
    view.owner_of(target.job, &target.spot)
}

/// A prefix for messages that names the replica; empty without replication.
pub(super) fn replica_prefix(target: &Target) -> String {
    let replica = target.spot.replica;
    match replica.count {
        0 | 1 => String::new(),
        count => format!("replica {} (of {count}): ", replica.index),
    }
}

/// Why a target of a clustered job has no owner in `view`.
pub(super) fn why_unowned(view: &View, target: &Target) -> String {
    let name = &target.scrape_config.job_name;
    match view.job(target.job) {
        None => format!("no active member has job {name}"),
        Some(ring) if ring.is_spare(&target.spot) => format!(
            "{}every active member with job {name} and a non-zero weight already owns another \
             replica; one more member is needed",
            replica_prefix(target)
        ),
        Some(ring) if ring.is_refused(&target.spot) => {
            "no member has room for it: each would exceed its \
             --cluster.samples-per-second-max"
                .to_owned()
        }
        Some(_) => format!("the active members that have job {name} all have weight 0"),
    }
}

/// Counts the targets that no member has capacity for, and returns the URL of the first.
pub fn refused_targets(fleet: &Fleet) -> (u64, String) {
    let mut refused = fleet
        .targets
        .iter()
        .filter(|target| fleet.is_refused(target));
    let first = refused.next();
    let url = first.map_or(String::new(), |target| target.scrape_url.clone());
    (u64::from(first.is_some()) + refused.count() as u64, url)
}
