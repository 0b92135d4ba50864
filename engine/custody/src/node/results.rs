//! Keeps a node's aggregation results in order with those in other logs, and tells which nodes have
//! gone without ending theirs.

use super::Custody;
use crate::arrivals::Peers;
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{Now, PlacementKey, Timeline};
use ringscrape_shard::internal::aggregating::Takeovers;
use std::collections::{BTreeMap, BTreeSet};

/// For how long a node's last results may be visible, and its targets may come to this one.
const REMEMBERED_MS: i64 = 10 * 60_000;
/// How often to ask which of such nodes are running.
const POLL_MS: u64 = 500;

/// What a node knows of its results and of the nodes that have had targets.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// The target keys of its results, and of the staleness markers for those of other nodes.
    keys: Vec<u64>,
    pub(super) ending_keys: Vec<u64>,
    has_fenced: bool,
    /// The other nodes that have targets.
    owners: BTreeSet<String>,
    /// Those of them that are going to hand all over, and when.
    leaving: BTreeMap<String, i64>,
    /// Those that have lost theirs without a handover, each with the time until which it did, and
    /// whether it is running.
    former: BTreeMap<String, (i64, bool)>,
    /// Whether the cluster is known to have been without owners.
    was_empty: bool,
    takeovers: Takeovers,
    pub(super) poll_ms: Option<u64>,
}

impl Results {
    pub(super) fn new(peers: &Peers, was_last: bool, now_ms: i64) -> Self {
        let former = |ago_ms: &u64| (now_ms.saturating_sub_unsigned(*ago_ms), false);
        Self {
            former: peers
                .iter()
                .map(|(peer, ago_ms)| (peer.clone(), former(ago_ms)))
                .collect(),
            was_empty: was_last,
            takeovers: Takeovers {
                founded_ms: i64::MAX,
                had_peers: !peers.is_empty(),
                ..Takeovers::default()
            },
            ..Self::default()
        }
    }

    fn set_timeline(&mut self, timeline: &Timeline, is_first_owner: bool, now_ms: i64) {
        let views = timeline.views();
        let begun = views
            .partition_point(|(from_ms, _)| *from_ms <= now_ms)
            .max(1);
        let (past, coming) = (&views[..begun], &views[begun - 1..]);
        let others = |at: usize| {
            let names = views[at].1.members().iter().map(|one| &one.name);
            names
                .filter(|name| *name != timeline.me())
                .map(|name| name.to_string())
        };
        let before = std::mem::replace(&mut self.owners, others(begun - 1).collect());
        let mut left = BTreeMap::from_iter(before.iter().map(|name| (name.clone(), now_ms)));
        for (at, (until_ms, _)) in past.iter().enumerate().skip(1) {
            left.extend(others(at - 1).map(|name| (name, *until_ms)));
        }
        left.retain(|name, left_ms| {
            let is_planned = self.leaving.get(name).is_some_and(|at_ms| at_ms <= left_ms);
            // This node cannot tell how those have left that it never saw with targets.
            let is_known = before.contains(name) || self.former.contains_key(name);
            is_known && !self.owners.contains(name) && !is_planned
        });
        // A departure stays in the timeline for a while.
        self.leaving.retain(|name, at_ms| {
            (now_ms - REMEMBERED_MS..=now_ms).contains(at_ms) && !self.owners.contains(name)
        });
        for (at, (from_ms, view)) in views.iter().enumerate().skip(begun) {
            let gone = others(at - 1).filter(|name| view.index_of(name).is_none());
            self.leaving.extend(gone.map(|name| (name, *from_ms)));
        }
        for (name, left_ms) in left {
            self.takeovers.left_ms = self.takeovers.left_ms.max(left_ms);
            self.former.entry(name).or_insert((left_ms, false)).0 = left_ms;
        }
        for name in (begun - 1..views.len()).flat_map(others) {
            self.former.remove(&name);
        }
        let founded_ms = &mut self.takeovers.founded_ms;
        let stages = coming
            .iter()
            .map(|(_, view)| view.members().iter().map(|one| one.stage.from_ms));
        match stages.filter_map(Iterator::min).next() {
            Some(from_ms) if *founded_ms > now_ms => {
                self.was_empty |= is_first_owner || coming[0].1.members().is_empty();
                *founded_ms = if self.was_empty { from_ms } else { 0 };
            }
            Some(_) => {}
            None => self.was_empty |= std::mem::replace(founded_ms, i64::MAX) != i64::MAX,
        }
    }
}

impl Custody {
    /// Sets the target keys of this node's results, and those of the staleness markers that it
    /// writes for other nodes.
    pub fn set_result_keys(&mut self, (keys, ending_keys): (Vec<u64>, Vec<u64>)) {
        (self.results.keys, self.results.ending_keys) = (keys, ending_keys);
    }

    /// What aggregation must know of the cluster.
    pub fn takeovers(&self, detection_ms: u64) -> Takeovers {
        let absent = self
            .results
            .former
            .iter()
            .filter(|(_, (_, is_running))| !is_running);
        Takeovers {
            delay_ms: (detection_ms * 3 / 2) as i64 + 2_000,
            absent: absent
                .map(|(name, (left_ms, _))| (name.clone(), *left_ms))
                .collect(),
            ..self.results.takeovers.clone()
        }
    }

    /// Whether another node has owned a target's place recently, and so may have scraped it.
    pub fn had_other_owner(&self, job: JobId, placement: &PlacementKey) -> bool {
        self.arrivals
            .recent_owners(job, placement)
            .any(|owner| owner != self.me)
    }

    /// An earlier run may have given a log with results away, and lost its disk. So the results of
    /// this one wait for all logs.
    pub(super) fn follow_results(&mut self, timeline: &Timeline, is_first_owner: bool, now: Now) {
        self.now = now;
        self.results
            .set_timeline(timeline, is_first_owner, now.unix_ms);
        let mut views = timeline.views().iter();
        let has_joined = views.any(|(_, view)| view.index_of(timeline.me()).is_some());
        if has_joined && !std::mem::replace(&mut self.results.has_fenced, true) && !is_first_owner {
            self.hold_for_all_logs(self.results.keys.clone());
        }
        if !self.results.keys.is_empty() && !self.results.former.is_empty() {
            self.results.poll_ms.get_or_insert(now.monotonic_ms);
        }
    }

    /// A node that runs again ends its results itself.
    pub(super) fn poll_former_if_due(&mut self) {
        let (now, results) = (self.now, &mut self.results);
        if results
            .poll_ms
            .take_if(|at_ms| *at_ms <= now.monotonic_ms)
            .is_none()
        {
            return;
        }
        (results.former).retain(|_, (left_ms, _)| *left_ms > now.unix_ms - REMEMBERED_MS);
        results.poll_ms = (!results.former.is_empty()).then_some(now.monotonic_ms + POLL_MS);
        self.with_members(|this, members| {
            for member in members.iter().flatten() {
                let former = this.results.former.get_mut(&member.name);
                former
                    .into_iter()
                    .for_each(|(_, it)| *it = member.is_running);
            }
        });
    }
}
