//! Keeps a node's aggregation results in order with those in other WALs, and tracks which nodes
//! have gone without writing staleness markers for their results.
//!
//! A *former owner* is a node that has lost its targets without a handover. An *idle* node has
//! handed over all its targets, but has not announced its stop yet.

use super::{Custody, MemberListPurpose, Pending};
use crate::arrivals::RECENT_WINDOW_MS;
use crate::effects::{Effect, Member, PeerRequest, Reply};
use crate::protocol::StopNotice;
use ringscrape_aggregation::Takeovers;
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{Now, PlacementKey, Timeline};
use std::collections::{BTreeMap, BTreeSet};

/// How long a former owner is remembered. For this long its last aggregation results may be visible
/// in queries, and its targets may come to this node.
const FORMER_OWNER_RETENTION_MS: i64 = 10 * 60_000;
/// How often to check the member list for which former owners and idle nodes are still running.
const MEMBER_POLL_MS: u64 = 500;
/// Gossip counts a node without targets as running until it has been silent for this long.
const GOSSIP_SILENCE_MS: i64 = 30_000;
/// How often a node without targets is probed directly. Gossip is too slow to notice its crash: by
/// then a rollout may have replaced all nodes that know of its results.
const IDLE_PROBE_INTERVAL_MS: i64 = 2_000;

/// Tracks the keys of this node's aggregation results, and the other nodes whose results may need
/// staleness markers.
#[derive(Debug, Default)]
pub(super) struct ResultTracker {
    /// The target keys under which this node writes its aggregation results.
    result_keys: Vec<u64>,
    /// The target keys under which it writes staleness markers for the results of other nodes.
    stale_marker_keys: Vec<u64>,
    /// Whether this run has already made its results wait for the other WALs.
    has_fenced_results: bool,
    /// The other nodes that have targets.
    owners: BTreeSet<String>,
    /// Since when each current or former owner has had targets.
    owner_since_ms: BTreeMap<String, i64>,
    /// The owners that are going to hand all their targets over, each with the time.
    leaving_owners: BTreeMap<String, i64>,
    /// The nodes that have handed over all their targets but have not announced a stop, each with
    /// the time of the handover. They mark their own results stale an interval or two later, unless
    /// they crash first.
    idle_nodes: BTreeMap<String, i64>,
    /// The idle nodes that no longer respond to probes, each with a time at which it may still have
    /// been running.
    unresponsive: BTreeMap<String, i64>,
    last_probe_ms: i64,
    /// The nodes that have announced a stop, and when. They matter only while they count as
    /// running.
    stopped_nodes: BTreeMap<String, i64>,
    /// The nodes that have lost their targets without a handover, each with the time of the loss
    /// and whether it is running.
    former_owners: BTreeMap<String, (i64, bool)>,
    /// The former owners that are about to get targets again, each with the time at which it lost
    /// them.
    returning_owners: BTreeMap<String, i64>,
    /// When each former owner announced its stop. All nodes receive that notice at once, so the
    /// staleness markers that they write for such a node get the same timestamp.
    stop_announced_ms: BTreeMap<String, i64>,
    /// The nodes that are about to get targets, while no node has any.
    next_owners: BTreeSet<String>,
    /// When the previous run last saw other nodes with targets. It is cleared once this run sees a
    /// view that has owners.
    previous_run_seen_ms: Option<i64>,
    /// Whether the cluster is known to have been without owners.
    was_ownerless: bool,
    /// Whether the previous run stopped together with all other nodes, or after them.
    was_last_to_stop: bool,
    /// Whether this run has seen the cluster lose all its owners, and has had no targets since.
    has_seen_full_stop: bool,
    takeovers: Takeovers,
    pub(super) poll_ms: Option<u64>,
}

impl ResultTracker {
    pub(super) fn new(
        peers: &BTreeMap<String, i64>,
        was_last_to_stop: bool,
        has_crashed: bool,
    ) -> Self {
        let former = peers
            .iter()
            .map(|(peer, at_ms)| (peer.clone(), (*at_ms, false)));
        Self {
            former_owners: former.collect(),
            previous_run_seen_ms: peers.values().max().copied(),
            was_ownerless: was_last_to_stop,
            was_last_to_stop,
            takeovers: Takeovers {
                bootstrapped_ms: i64::MAX,
                had_peers: !peers.is_empty(),
                has_crashed,
                ..Takeovers::default()
            },
            ..Self::default()
        }
    }

    /// Records that a node has announced its stop. Such a node has itself marked stale the results
    /// for the targets that it handed over.
    pub(super) fn apply_notice(&mut self, notice: &StopNotice, me: &str, now_ms: i64) {
        let node = notice.node();
        let is_known = self.idle_nodes.remove(node).is_some()
            || self.owners.contains(node)
            || self.stopped_nodes.contains_key(node)
            || node == me;
        self.unresponsive.remove(node);
        // If this node was restarting at the time, it missed that the leave was planned, and has
        // wrongly listed the stopping node as a former owner.
        let is_running = self
            .former_owners
            .get(node)
            .is_some_and(|(_, is_running)| *is_running);
        if is_running && self.takeovers.bootstrapped_ms == 0 {
            self.former_owners.remove(node);
        }
        self.stopped_nodes
            .retain(|_, at_ms| *at_ms > now_ms - 2 * GOSSIP_SILENCE_MS);
        let bootstrap_ms = self.takeovers.bootstrapped_ms;
        let is_new = self.was_ownerless && !self.has_seen_full_stop && !self.was_last_to_stop;
        if is_new && !is_known && bootstrap_ms > now_ms - GOSSIP_SILENCE_MS {
            self.assume_last_owner(node.to_owned(), now_ms);
        }
        if !self.owners.contains(node) && !self.former_owners.contains_key(node) {
            self.stopped_nodes.insert(node.to_owned(), now_ms);
        }
        self.stop_announced_ms.insert(node.to_owned(), now_ms);
        self.stop_announced_ms
            .retain(|name, _| self.former_owners.contains_key(name));
    }

    /// A node that has joined a cluster without owners does not know who the last owners were. So
    /// it assumes that an unknown node that announces its stop was one of them.
    fn assume_last_owner(&mut self, node: String, announced_ms: i64) {
        let left_ms = announced_ms.min(self.takeovers.bootstrapped_ms);
        self.stop_announced_ms.insert(node.clone(), announced_ms);
        self.former_owners.entry(node).or_insert((left_ms, true));
        self.takeovers.had_peers = true;
    }

    pub(super) fn has_key(&self, key: u64) -> bool {
        self.result_keys.contains(&key) || self.stale_marker_keys.contains(&key)
    }

    fn has_to_poll(&self) -> bool {
        !self.result_keys.is_empty() && self.former_owners.len() + self.idle_nodes.len() > 0
    }

    /// Returns the nodes that have lost their targets without a handover since the last call.
    fn set_timeline(
        &mut self,
        timeline: &Timeline,
        is_bootstrap_node: bool,
        now_ms: i64,
    ) -> Vec<(String, i64)> {
        let known = self.former_owners.clone();
        let views = timeline.views();
        let begun = views
            .partition_point(|(from_ms, _)| *from_ms <= now_ms)
            .max(1);
        let past = &views[..begun];
        let coming = &views[begun - 1..];
        let others = |at: usize| {
            let names = views[at].1.members().iter().map(|active| &active.name);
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
            // The timeline may date a crash back to before the node last became an owner. Its
            // targets cannot have been lost before that.
            *left_ms = (*left_ms).max(self.owner_since_ms.get(name).copied().unwrap_or(0));
            let is_planned = self
                .leaving_owners
                .get(name)
                .is_some_and(|at_ms| at_ms <= left_ms);
            // For a node that was never seen with targets, it is unknown whether the leave was
            // planned.
            let is_known = before.contains(name) || self.former_owners.contains_key(name);
            if is_planned && before.contains(name) {
                self.idle_nodes.insert(name.clone(), *left_ms);
            }
            is_known && !self.owners.contains(name) && !is_planned
        });
        // Planned leaves that are over are kept for a while, because they also stay in the
        // timeline.
        self.leaving_owners.retain(|name, at_ms| {
            (now_ms - FORMER_OWNER_RETENTION_MS..=now_ms).contains(at_ms)
                && !self.owners.contains(name)
        });
        for (at, (from_ms, view)) in views.iter().enumerate().skip(begun) {
            // If no node with jobs remains, the leave does not count as planned, because there is
            // nobody to hand over to.
            let has_jobs = view
                .members()
                .iter()
                .any(|active| !active.stage.jobs.is_empty());
            let is_gone = |name: &String| view.index_of(name).is_none() && has_jobs;
            let gone = others(at - 1).filter(is_gone);
            self.leaving_owners
                .extend(gone.map(|name| (name, *from_ms)));
        }
        for (name, left_ms) in left {
            self.takeovers.left_ms = self.takeovers.left_ms.max(left_ms);
            self.former_owners.entry(name).or_insert((left_ms, false)).0 = left_ms;
        }
        // A node that was among the last owners stays a former owner until it has targets again. If
        // it crashes before that, its aggregation inputs are lost.
        for (name, left_ms) in std::mem::take(&mut self.returning_owners) {
            if left_ms <= self.takeovers.bootstrapped_ms {
                self.former_owners.entry(name).or_insert((left_ms, false));
            }
        }
        for name in (begun - 1..views.len()).flat_map(others) {
            if let Some((left_ms, _)) = self.former_owners.remove(&name)
                && !self.owners.contains(&name)
            {
                self.returning_owners.insert(name.clone(), left_ms);
            }
            self.idle_nodes.remove(&name);
            self.unresponsive.remove(&name);
            self.stopped_nodes.remove(&name);
        }
        self.owner_since_ms
            .retain(|name, _| self.owners.contains(name) || self.former_owners.contains_key(name));
        let members = coming[0].1.members().iter();
        let new = members.filter(|active| !before.contains(&*active.name));
        self.owner_since_ms
            .extend(new.map(|active| (active.name.to_string(), active.stage.from_ms)));
        let bootstrap_ms = &mut self.takeovers.bootstrapped_ms;
        // The next owners may be agreed before the last ones have stopped.
        if coming[0].1.members().is_empty() && *bootstrap_ms <= now_ms {
            *bootstrap_ms = i64::MAX;
            self.was_ownerless = true;
            self.has_seen_full_stop = true;
            self.takeovers.had_peers = true;
        }
        let next = (begun..views.len()).filter(|_| coming[0].1.members().is_empty());
        self.next_owners = next.flat_map(others).collect();
        self.has_seen_full_stop &= coming[0].1.index_of(timeline.me()).is_none();
        let stages = coming
            .iter()
            .map(|(_, view)| view.members().iter().map(|active| active.stage.from_ms));
        match stages.filter_map(Iterator::min).next() {
            Some(from_ms) if *bootstrap_ms > now_ms => {
                // Even if the previous run saw no peers at its end, the other owners may have left
                // just a moment before it.
                let mut next = (begun - 1..views.len()).flat_map(others);
                self.takeovers.had_peers |= self.was_last_to_stop && next.next().is_some();
                let was_known_ownerless = self.was_ownerless;
                self.was_ownerless |= is_bootstrap_node || coming[0].1.members().is_empty();
                let previous_run_seen_ms = self.previous_run_seen_ms.take();
                self.was_ownerless |= previous_run_seen_ms.is_some_and(|at_ms| at_ms < from_ms);
                // If the cluster has had owners all along, they know better when nodes have left,
                // so drop the owners that the previous run saw last.
                self.former_owners.retain(|_, (left_ms, _)| {
                    self.was_ownerless || Some(*left_ms) != previous_run_seen_ms
                });
                *bootstrap_ms = if self.was_ownerless { from_ms } else { 0 };
                if self.was_ownerless && !was_known_ownerless {
                    self.stopped_nodes.remove(&**timeline.me());
                    for (node, announced_ms) in std::mem::take(&mut self.stopped_nodes) {
                        self.assume_last_owner(node, announced_ms);
                    }
                }
            }
            Some(_) => {}
            None => self.was_ownerless |= std::mem::replace(bootstrap_ms, i64::MAX) != i64::MAX,
        }
        // Report nothing while the cluster has no owners, since its next bootstrap nodes wait for
        // all WALs anyway.
        let former = self
            .former_owners
            .iter()
            .filter(|_| !coming[0].1.members().is_empty());
        let new = former.filter(|(name, state)| known.get(*name) != Some(state));
        new.map(|(name, (left_ms, _))| (name.clone(), *left_ms))
            .collect()
    }
}

impl Custody {
    /// Sets the target keys of this node's aggregation results, and those of the staleness markers
    /// that it writes for other nodes' results.
    pub fn set_result_keys(&mut self, (keys, stale_marker_keys): (Vec<u64>, Vec<u64>)) {
        self.aggregation_results.result_keys = keys;
        self.aggregation_results.stale_marker_keys = stale_marker_keys;
    }

    /// What aggregation needs to know about nodes that have crashed or stopped. `detection_ms` is
    /// how long the cluster takes to detect a crash.
    pub fn takeovers(&self, detection_ms: u64) -> Takeovers {
        let absent = self
            .aggregation_results
            .former_owners
            .iter()
            .filter(|(_, (_, is_running))| !is_running);
        Takeovers {
            takeover_delay_ms: (detection_ms * 3 / 2) as i64 + 2_000,
            absent_nodes: absent
                .map(|(name, (left_ms, _))| (name.clone(), *left_ms))
                .collect(),
            stopped: self
                .aggregation_results
                .stopped_nodes
                .keys()
                .cloned()
                .collect(),
            ..self.aggregation_results.takeovers.clone()
        }
    }

    /// Records that the previous run has crashed. The saved state does not show that if the disk is
    /// new or was full.
    pub(super) fn record_own_crash(&mut self) {
        self.aggregation_results.takeovers.has_crashed = true;
    }

    /// The other nodes whose aggregation results would get no staleness markers if all nodes
    /// stopped now, each with the time until which it has had targets.
    pub fn peers_with_results(&self, now: Now) -> BTreeMap<String, i64> {
        let former = self
            .aggregation_results
            .former_owners
            .iter()
            .map(|(name, (left_ms, _))| (name, *left_ms));
        // Just after a bootstrap, the time is dated back to before it. Otherwise the next run would
        // assume that the bootstrap nodes have been running all along.
        let bootstrap_ms = self.aggregation_results.takeovers.bootstrapped_ms;
        let seen_ms = match self.aggregation_results.has_seen_full_stop
            && bootstrap_ms > now.unix_ms - GOSSIP_SILENCE_MS
        {
            true => now.unix_ms.min(bootstrap_ms - 1),
            false => now.unix_ms,
        };
        let owners = self
            .aggregation_results
            .owners
            .union(&self.aggregation_results.next_owners);
        // Nodes whose leave is already agreed are left out, or the next run would mistake it for a
        // crash.
        let is_back = |name, left_ms| {
            left_ms <= now.unix_ms && !self.aggregation_results.owners.contains(name)
        };
        let leaving = &self.aggregation_results.leaving_owners;
        let owners = owners.filter(|name| leaving.get(*name).is_none_or(|ms| is_back(*name, *ms)));
        let all = former.chain(owners.map(|name| (name, seen_ms)));
        let all = all.filter(|(_, at_ms)| *at_ms > now.unix_ms - FORMER_OWNER_RETENTION_MS);
        all.map(|(name, at_ms)| (name.clone(), at_ms)).collect()
    }

    /// Whether the ring has recently assigned a target to another node, which may therefore have
    /// scraped it.
    pub fn had_other_owner(&self, job: JobId, placement: &PlacementKey, now: Now) -> bool {
        // After a stop of all nodes, the earlier owners are unknown.
        let Takeovers {
            had_peers,
            bootstrapped_ms,
            ..
        } = self.aggregation_results.takeovers;
        had_peers && bootstrapped_ms > now.unix_ms - RECENT_WINDOW_MS
            || self
                .arrivals
                .recent_owners(job, placement)
                .any(|owner| owner != self.node_name)
    }

    /// Closes the fences that keep aggregation results in order after a change of owners. When this
    /// run first joins, its results wait for all WALs, because an earlier run may have given away a
    /// WAL with results and then lost its disk.
    pub(super) fn fence_results(&mut self, timeline: &Timeline, is_bootstrap_node: bool, now: Now) {
        self.now = now;
        // The staleness markers for a former owner's results must not be sent before those results.
        for (node, left_ms) in
            self.aggregation_results
                .set_timeline(timeline, is_bootstrap_node, now.unix_ms)
        {
            self.hold_for_former_owner(
                self.aggregation_results.stale_marker_keys.clone(),
                node,
                left_ms,
            );
        }
        let mut views = timeline.views().iter();
        let has_joined = views.any(|(_, view)| view.index_of(timeline.me()).is_some());
        if has_joined
            && !std::mem::replace(&mut self.aggregation_results.has_fenced_results, true)
            && !is_bootstrap_node
        {
            self.hold_for_all_wals(self.aggregation_results.result_keys.clone());
        }
        if self.aggregation_results.has_to_poll() {
            self.aggregation_results
                .poll_ms
                .get_or_insert(now.monotonic_ms);
        }
    }

    /// Checks periodically which former owners and idle nodes are running. A node that runs again
    /// marks its results stale itself.
    pub(super) fn poll_former_owners_if_due(&mut self) {
        let now = self.now;
        let results = &mut self.aggregation_results;
        if results
            .poll_ms
            .take_if(|at_ms| *at_ms <= now.monotonic_ms)
            .is_none()
        {
            return;
        }
        results
            .former_owners
            .retain(|_, (left_ms, _)| *left_ms > now.unix_ms - FORMER_OWNER_RETENTION_MS);
        results
            .idle_nodes
            .retain(|_, left_ms| *left_ms > now.unix_ms - FORMER_OWNER_RETENTION_MS);
        results.poll_ms = results
            .has_to_poll()
            .then_some(now.monotonic_ms + MEMBER_POLL_MS);
        self.list_members(MemberListPurpose::AggregationResults);
    }

    pub(super) fn review_former_owners(&mut self, members: &[Member]) {
        let runs = |name: &String| {
            members
                .iter()
                .any(|member| member.is_running && member.name == *name)
        };
        self.aggregation_results
            .unresponsive
            .retain(|name, _| runs(name));
        self.probe_idle_nodes_if_due();
        let unresponsive = self.aggregation_results.unresponsive.clone();
        let runs = |name: &String| runs(name) && !unresponsive.contains_key(name);
        let heard_ms = self.now.unix_ms - GOSSIP_SILENCE_MS;
        for (name, (left_ms, is_running)) in &mut self.aggregation_results.former_owners {
            if std::mem::replace(is_running, runs(name)) && !*is_running {
                let stop_announced_ms = self.aggregation_results.stop_announced_ms.remove(name);
                let last_ms = stop_announced_ms
                    .filter(|at_ms| (at_ms - heard_ms).abs() < IDLE_PROBE_INTERVAL_MS);
                *left_ms = last_ms.unwrap_or(heard_ms).max(*left_ms);
            }
        }
        let silent = Vec::from_iter(
            self.aggregation_results
                .idle_nodes
                .extract_if(.., |name, _| !runs(name)),
        );
        for (name, left_ms) in silent {
            let heard_ms = *unresponsive.get(&name).unwrap_or(&heard_ms);
            self.end_results_unless_running(name, left_ms.max(heard_ms));
        }
    }

    /// Probes the nodes that have handed over all their targets, to notice if they crash. The first
    /// probe is delayed, and most nodes announce their stop before it.
    fn probe_idle_nodes_if_due(&mut self) {
        let now_ms = self.now.unix_ms;
        let results = &mut self.aggregation_results;
        let is_recent = |left_ms: i64| {
            (IDLE_PROBE_INTERVAL_MS..GOSSIP_SILENCE_MS).contains(&(now_ms - left_ms))
        };
        let idle = results
            .idle_nodes
            .iter()
            .filter(|(_, left_ms)| is_recent(**left_ms));
        let nodes = BTreeSet::from_iter(
            idle.chain(&results.unresponsive)
                .map(|(name, _)| name.clone()),
        );
        if nodes.is_empty()
            || (0..IDLE_PROBE_INTERVAL_MS).contains(&(now_ms - results.last_probe_ms))
        {
            return;
        }
        results.last_probe_ms = now_ms;
        for node in nodes {
            let asked = node.clone();
            let effect = |ticket| Effect::AskPeer(ticket, asked, PeerRequest::MovedWals);
            let requested_ms = now_ms;
            self.start_effect(effect, Pending::IdleNodeProbe { node, requested_ms });
        }
    }

    pub(super) fn on_idle_probe_reply(&mut self, node: String, requested_ms: i64, reply: &Reply) {
        if !matches!(reply, Reply::Failed) {
            self.aggregation_results.unresponsive.remove(&node);
        } else if self.aggregation_results.idle_nodes.contains_key(&node) {
            let responded_ms = requested_ms - IDLE_PROBE_INTERVAL_MS - MEMBER_POLL_MS as i64;
            self.aggregation_results
                .unresponsive
                .entry(node)
                .or_insert(responded_ms);
        }
    }

    /// Probes a node that seems to be gone, and treats it as a former owner if it does not respond.
    /// Gossip alone is not enough, since in a large cluster two nodes may not hear from each other
    /// for long.
    fn end_results_unless_running(&mut self, node: String, left_ms: i64) {
        let asked = node.clone();
        let effect = |ticket| Effect::AskPeer(ticket, asked, PeerRequest::Notices);
        self.start_effect(effect, Pending::SilentNodeProbe { node, left_ms });
    }

    pub(super) fn on_silent_probe_reply(&mut self, node: String, left_ms: i64, reply: &Reply) {
        if matches!(reply, Reply::Failed) && !self.aggregation_results.owners.contains(&node) {
            self.aggregation_results
                .former_owners
                .insert(node.clone(), (left_ms, false));
            self.aggregation_results
                .poll_ms
                .get_or_insert(self.now.monotonic_ms);
            self.hold_for_former_owner(
                self.aggregation_results.stale_marker_keys.clone(),
                node,
                left_ms,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_cluster::member::Stage;
    use ringscrape_cluster::view::{Active, View};
    use std::sync::Arc;

    /// The former owners of a new node that hears a peer stop, and then learns of this owner.
    fn former_owners_with(owner: &str) -> Vec<String> {
        let mut tracker = ResultTracker::new(&BTreeMap::new(), false, false);
        let node = "old".to_owned();
        tracker.apply_notice(&StopNotice::Stays { node }, "me", 1_000);
        let active = Active {
            name: owner.into(),
            zone: "".into(),
            stage: Stage {
                from_ms: 1_300,
                is_active: true,
                weight: 1,
                jobs: [].into(),
                heavy: [].into(),
            },
        };
        let views = vec![(i64::MIN, Arc::new(View::new(vec![active])))];
        tracker.set_timeline(&Timeline::new("me".into(), views), owner == "me", 1_350);
        tracker.former_owners.into_keys().collect()
    }

    #[test]
    fn a_node_that_has_just_stopped_is_a_former_owner_only_after_a_bootstrap() {
        assert_eq!(former_owners_with("me"), ["old"]);
        assert_eq!(former_owners_with("peer"), [""; 0]);
    }
}
