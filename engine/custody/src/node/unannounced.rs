//! Keeps the samples of *unannounced* targets in order, which are those that start without a
//! handover.
//!
//! Such targets wait for the nodes that have owned them recently. After an outage any WAL may have
//! samples of them, so they then wait for all WALs. Finding out which case applies takes a moment,
//! during which a *gate*, a provisional fence, holds their samples back.
//!
//! A node that keeps its targets over a crash is on *probation* for a moment: a gate holds back all
//! its samples, because peers may be taking those targets over at the same time.

use super::notices::AfterNoticeSync;
use super::{AfterSave, Custody, MemberListPurpose, OWN_WAL, Pending, WalListPurpose};
use crate::arrivals::{AssignedTarget, RECENT_WINDOW_MS, RecentPeers, UnannouncedTargets};
use crate::effects::{Effect, FenceOpening, Member, Reply, ShardRequest};
use crate::fences::{FencePoint, FenceWait, TargetsByShard, WaitBasis};
use crate::marks::{fence_id_at, fence_number, fence_time_ms};
use crate::protocol::{StopNotice, WalId, WalLocation};
use crate::receivers::{self, NORMAL_LAG_MS_MAX};
use ringscrape_cluster::{Now, Timeline};
use ringscrape_remote_write::internal::EVERY_TARGET;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node that owned the targets less than this long ago may not know yet that they have moved.
const OWNER_UNAWARE_MS: u64 = 1_500;
/// How long a node holds its samples back after it resumes from a crash. The news of its return may
/// take this long to spread.
pub(super) const PROBATION_MS: u64 = 1_500;
/// How long an overloaded node may take to learn that its targets have moved.
const STARVED_OWNER_LAG_MS: u64 = 5_000;

/// WALs to wait for, each with how many ms ago its holder last had targets.
pub(super) type CandidateWals = BTreeMap<WalLocation, u64>;

/// A provisional fence, which holds samples back until it is known which WALs they must wait for.
#[derive(Debug)]
pub(super) struct Gate {
    /// Identifies the gate in messages to the shards.
    number: u64,
    /// The id of the fences that will replace the gate.
    id: u64,
    unannounced: UnannouncedTargets,
}

/// Which WALs a gate's moved targets wait for, in addition to those of their recent owners.
#[derive(Debug, Clone, Copy)]
pub(super) enum WaitScope {
    /// No further WALs.
    None,
    /// All WALs if there are signs of backlogs, and otherwise none.
    AllIfBacklogs,
    /// All WALs that this node knows of.
    AllKnown,
    /// All WALs, after this node has asked its peers which ones have moved.
    AllAfterSync,
    /// Only the adopted WALs, after this node has asked its peers which ones have moved.
    Adopted,
}

/// The gate that holds back a node's samples for a moment after it has resumed from a crash.
pub(super) struct Probation {
    /// The gate's number, which identifies it in messages to the shards.
    fence: u64,
    /// When and where the gate was closed.
    point: FencePoint,
    pub(super) until_ms: u64,
}

fn all_targets() -> UnannouncedTargets {
    UnannouncedTargets {
        moved_keys: vec![EVERY_TARGET],
        ..UnannouncedTargets::default()
    }
}

impl Custody {
    /// Sets the owners of all targets. Call `assign` next, with the changes that follow from them.
    pub fn set_timeline(&mut self, timeline: Arc<Timeline>, now: Now) {
        self.notice_history
            .grow_for_members(timeline.view_at(i64::MAX).members().len());
        self.sync_notices_then(AfterNoticeSync::Nothing);
        self.shorten_restart_waits(timeline.view_at(now.unix_ms), now);
        let known = self.recent_peers(now);
        let before = self.arrivals.timeline();
        let is_bootstrap_node = self.arrivals.set_timeline(timeline.clone(), now.unix_ms);
        self.now = now;
        self.wait_for_new_peers(&known);
        let last = timeline.view_at(i64::MAX);
        let before = before.as_deref();
        let was_owner = |node: &str| {
            before.is_some_and(|timeline| timeline.view_at(i64::MAX).index_of(node).is_some())
        };
        self.retry_silent_holders(|node| last.index_of(node).is_some() && !was_owner(node));
        if is_bootstrap_node {
            self.bootstrap_fence_id = Some(fence_id_at(now.unix_ms));
            self.wait_for_all_wals(now);
        }
        self.misdirected.set_timeline(&timeline, now);
        self.fence_results(&timeline, is_bootstrap_node, now);
    }

    /// Records a change of this node's targets. `has_more` is true if further parts of the same
    /// change follow. Each removed key comes with whether its series become stale. Returns whether
    /// there are effects that must reach the shards before the change does.
    pub fn assign(
        &mut self,
        removed: impl Iterator<Item = (u64, bool)>,
        added: impl Iterator<Item = AssignedTarget>,
        has_more: bool,
        now: Now,
    ) -> bool {
        self.now = now;
        // The targets that a node has kept over its crash wait for all WALs anyway.
        let is_resuming = self.probation.is_some();
        let mut has_ending = false;
        let is_noted = is_resuming || self.retained_probation.is_some();
        let added = added.inspect(|assigned| {
            has_ending |= assigned.is_ending;
            if is_noted && assigned.is_ending {
                self.retained_keys.remove(&assigned.key);
            } else if is_resuming && assigned.from_ms <= now.unix_ms {
                self.retained_keys.insert(assigned.key);
            }
        });
        let is_new = |assigned: &AssignedTarget| {
            !is_resuming || assigned.is_after_crash || assigned.from_ms > now.unix_ms
        };
        self.arrivals
            .assign(removed, added.filter(is_new), has_more, now.unix_ms);
        if has_ending {
            self.end_probation(false);
        }
        self.hold_unannounced();
        !self.effects.is_empty() || self.own_wal_mut().all_target_gate_count > 0
    }

    /// The other nodes that may have unsent samples. They are saved for the next run's
    /// `PreviousRun`.
    pub fn recent_peers(&mut self, now: Now) -> RecentPeers {
        self.arrivals.peers(now.unix_ms)
    }

    /// Makes all new samples wait for what any node has written to its WAL so far. This is for a
    /// bootstrap node or a process that was suspended, which cannot know who has scraped its
    /// targets.
    pub fn wait_for_all_wals(&mut self, now: Now) {
        self.now = now;
        self.own_wal_mut().all_target_gate_count += 1;
        self.close_gate(all_targets(), WaitScope::AllKnown);
    }

    /// Makes all new samples wait for the WALs that any node has adopted. Any of them may have
    /// samples that were pushed to an earlier run, since pushed series have no owner that would
    /// hand them over.
    pub fn wait_for_moved_wals(&mut self, now: Now) {
        self.now = now;
        self.own_wal_mut().all_target_gate_count += 1;
        self.close_gate(all_targets(), WaitScope::Adopted);
    }

    /// Records that this node has kept the targets of its crashed run. Peers may be taking them
    /// over at this very moment, so its samples are held back until the peers have learned of its
    /// return.
    pub fn resume_after_crash(&mut self, now: Now) {
        self.now = now;
        self.record_own_crash();
        let fence = fence_number(fence_id_at(now.unix_ms), self.next_number());
        let targets = self.group_by_shard(&[EVERY_TARGET]);
        let from = None;
        let hold = ShardRequest::CloseFence {
            fence,
            targets,
            from,
        };
        self.own_wal_mut().all_target_gate_count += 1;
        self.ask_shards(&OWN_WAL, hold, Pending::ProbationGatePosition(fence, now));
    }

    pub(super) fn begin_probation(&mut self, fence: u64, resumed: Now, reply: Reply) {
        self.end_probation(false);
        self.probation = Some(Probation {
            fence,
            point: (fence_id_at(resumed.unix_ms), self.positions_in(reply)),
            until_ms: resumed.monotonic_ms + PROBATION_MS,
        });
    }

    /// Ends the probation that `resume_after_crash` began, and replaces its gate with a fence for
    /// all WALs. A peer that has taken targets over meanwhile has scraped the same slots and
    /// earlier ones, so its samples are sent first.
    ///
    /// `is_over` is false if the probation ends early because this node hands targets over. Those
    /// targets then wait only for takeovers from before the node's return, not for their new
    /// owners. The targets that stay remain on probation behind a gate of their own.
    pub(super) fn end_probation(&mut self, is_over: bool) {
        let Some(Probation {
            fence,
            mut point,
            until_ms,
        }) = self.probation.take()
        else {
            return;
        };
        if is_over {
            point.0 = fence_id_at(self.now.unix_ms);
            self.retained_keys.clear();
        } else if !self.retained_keys.is_empty() && self.retained_probation.is_none() {
            self.hold_retained_targets(point.clone(), until_ms);
        }
        let gate = Gate {
            number: fence,
            id: point.0,
            unannounced: all_targets(),
        };
        self.list_all_wals(WalListPurpose::Gate(gate, point.1));
    }

    fn hold_retained_targets(&mut self, point: FencePoint, until_ms: u64) {
        let fence = fence_number(point.0, self.next_number());
        let hold = ShardRequest::CloseFence {
            fence,
            targets: self.group_by_shard(&Vec::from_iter(self.retained_keys.iter().copied())),
            from: Some(point.1.clone()),
        };
        self.ask_shards(&OWN_WAL, hold, Pending::Ignored);
        self.retained_probation = Some(Probation {
            fence,
            point,
            until_ms,
        });
    }

    /// Ends the probations that have expired, and closes a gate for the targets that are about to
    /// start without a handover.
    pub(super) fn hold_unannounced(&mut self) {
        if let Some(over) = self
            .retained_probation
            .take_if(|probation| probation.until_ms <= self.now.monotonic_ms)
        {
            let point = (fence_id_at(self.now.unix_ms), over.point.1);
            let retained_keys = Vec::from_iter(std::mem::take(&mut self.retained_keys));
            self.list_all_wals(WalListPurpose::RetainedTargets(
                over.fence,
                point,
                retained_keys,
            ));
        }
        if self
            .probation
            .as_ref()
            .is_some_and(|probation| probation.until_ms <= self.now.monotonic_ms)
        {
            self.end_probation(true);
        }
        let unannounced = self.arrivals.take_due(self.now.unix_ms);
        match unannounced.moved_keys.is_empty() {
            true => self.close_gate(unannounced, WaitScope::None),
            false => self.close_gate(unannounced, WaitScope::AllIfBacklogs),
        }
    }

    /// Makes these targets wait as if they had come from `node`, which had them until `until_ms`.
    pub(super) fn hold_for_former_owner(&mut self, keys: Vec<u64>, node: String, until_ms: i64) {
        let unannounced = UnannouncedTargets {
            by_owner: [(node, (until_ms, keys.clone()))].into(),
            moved_keys: keys,
        };
        self.close_gate(unannounced, WaitScope::AllIfBacklogs);
    }

    /// Makes these targets wait for what `node` has written to its WAL so far. The wait ends soon
    /// if that node does not respond.
    pub(super) fn hold_for_running_node(&mut self, keys: Vec<u64>, node: String) {
        let unannounced = UnannouncedTargets {
            by_owner: [(node, (0, keys))].into(),
            ..UnannouncedTargets::default()
        };
        self.close_gate(unannounced, WaitScope::None);
    }

    pub(super) fn hold_for_all_wals(&mut self, moved: Vec<u64>) {
        let unannounced = UnannouncedTargets {
            moved_keys: moved,
            ..UnannouncedTargets::default()
        };
        self.close_gate(unannounced, WaitScope::AllAfterSync);
    }

    fn close_gate(&mut self, unannounced: UnannouncedTargets, scope: WaitScope) {
        let owned = unannounced.by_owner.values().flat_map(|(_, keys)| keys);
        let keys = Vec::from_iter(BTreeSet::from_iter(
            owned.chain(&unannounced.moved_keys).copied(),
        ));
        if keys.is_empty() {
            return;
        }
        let id = fence_id_at(self.now.unix_ms);
        let targets = self.group_by_shard(&keys);
        let fence = fence_number(id, self.next_number());
        let from = None;
        let hold = ShardRequest::CloseFence {
            fence,
            targets,
            from,
        };
        let gate = Gate {
            number: fence,
            id,
            unannounced,
        };
        self.ask_shards(&OWN_WAL, hold, Pending::GatePosition(gate, scope));
    }

    pub(super) fn on_gate_closed(&mut self, gate: Gate, scope: WaitScope, reply: Reply) {
        let from = self.positions_in(reply);
        if self.bootstrap_fence_id == Some(gate.id) {
            self.record_bootstrap((gate.id, from.clone()));
        }
        match scope {
            WaitScope::None => {
                self.continue_with_wals(WalListPurpose::Gate(gate, from), CandidateWals::new())
            }
            WaitScope::AllIfBacklogs => {
                self.list_wals_if_backlogs(WalListPurpose::Gate(gate, from))
            }
            WaitScope::AllKnown => self.list_all_wals(WalListPurpose::Gate(gate, from)),
            WaitScope::AllAfterSync => {
                self.sync_notices_then(AfterNoticeSync::ListWals(WalListPurpose::Gate(gate, from)))
            }
            WaitScope::Adopted => self.sync_notices_then(AfterNoticeSync::ListWals(
                WalListPurpose::AdoptedGate(gate, from),
            )),
        }
    }

    pub(super) fn continue_with_wals(&mut self, purpose: WalListPurpose, mut wals: CandidateWals) {
        match purpose {
            WalListPurpose::Gate(gate, from) => {
                self.replace_gate(gate.number, (gate.id, from), gate.unannounced, wals);
            }
            WalListPurpose::AdoptedGate(gate, from) => {
                wals.retain(|source, _| source.log.is_some());
                self.continue_with_wals(WalListPurpose::Gate(gate, from), wals);
            }
            WalListPurpose::RetainedTargets(gate, point, retained_keys) => {
                // These waits are not marked as guesses, which a handover would end: a handover
                // would cover only the later records.
                if !retained_keys.is_empty() {
                    self.close_fence_at(
                        &OWN_WAL,
                        &point,
                        &wals,
                        &self.group_by_shard(&retained_keys),
                        WaitBasis::Known,
                    );
                }
                self.replace_gate(
                    gate,
                    point,
                    UnannouncedTargets::default(),
                    CandidateWals::new(),
                );
            }
            WalListPurpose::Crash(node, links) => {
                wals.insert(WalLocation::own_wal_of(&self.node_name), 0);
                wals.retain(|source, _| source.node != node);
                for (id, point, targets) in links {
                    let mut others = wals.clone();
                    others
                        .retain(|source, _| (&source.node, &source.log) != (&self.node_name, &id));
                    self.close_fence_at(&id, &point, &others, &targets, WaitBasis::Known);
                }
                self.treat_as_crashed(&node);
            }
            WalListPurpose::PartitionHealed(guesses) => {
                for (point, targets) in guesses {
                    self.close_fence_at(&OWN_WAL, &point, &wals, &targets, WaitBasis::Guess);
                }
            }
            WalListPurpose::NewPeers(id, peers, points) => {
                wals.retain(|wal, _| peers.contains_key(&wal.node));
                self.close_bootstrap_fences(&id, &points, &wals);
            }
        }
    }

    /// Replaces a gate with one fence for each recent owner and one for all the `others` WALs.
    fn replace_gate(
        &mut self,
        gate: u64,
        point: FencePoint,
        unannounced: UnannouncedTargets,
        others: CandidateWals,
    ) {
        self.own_wal_mut().all_target_gate_count -=
            u32::from(unannounced.moved_keys == [EVERY_TARGET]);
        for (node, (until_ms, keys)) in unannounced.by_owner {
            let ago_ms = self.now.unix_ms.abs_diff(until_ms);
            let owner = [(WalLocation::own_wal_of(&node), ago_ms)].into();
            let mut waits = self.new_waits_at(
                &OWN_WAL,
                &point,
                &owner,
                &self.group_by_shard(&keys),
                WaitBasis::Known,
            );
            // An owner that does not know yet that the targets have moved would not report the
            // samples that it holds back for them. That matters in an outage, so it is not trusted
            // for a while.
            if !others.is_empty()
                && ago_ms < OWNER_UNAWARE_MS
                && self.arrivals.is_in_final_view(&node)
            {
                let until_ms = self.now.monotonic_ms + STARVED_OWNER_LAG_MS;
                waits
                    .iter_mut()
                    .for_each(|wait| wait.distrust_until_ms = until_ms);
            }
            self.close_fence_with_waits(&OWN_WAL, waits, AfterSave::Nothing);
        }
        self.close_fence_at(
            &OWN_WAL,
            &point,
            &others,
            &self.group_by_shard(&unannounced.moved_keys),
            WaitBasis::Guess,
        );
        self.effects
            .push(Effect::OpenFence(OWN_WAL, gate, FenceOpening::Full));
    }

    /// Makes the targets that wait for the crashed `node` wait also for all WALs that it may have
    /// been waiting for in turn.
    pub(super) fn inherit_waits_of(&mut self, node: &str) {
        let is_link = |wait: &&FenceWait| {
            wait.awaited_wal.node == node
                && !wait.holder_state.has_crashed()
                && !wait.is_guess()
                && !wait.is_for_all_targets()
        };
        let links = self.wals.iter().flat_map(|(id, wal)| {
            let own = wal.waits.iter().filter(is_link);
            own.filter_map(|wait| {
                Some((
                    id.clone(),
                    (wait.id, wait.positions.clone()?),
                    wait.targets.clone(),
                ))
            })
        });
        let links = BTreeSet::from_iter(links);
        match links.last() {
            None => self.treat_as_crashed(node),
            Some((None, ..)) => {
                self.list_wals_if_backlogs(WalListPurpose::Crash(node.to_owned(), links))
            }
            // An adopted WAL is itself a sign of backlogs.
            Some(_) => self.list_all_wals(WalListPurpose::Crash(node.to_owned(), links)),
        }
    }

    /// Records that the cluster has declared this node dead, which it learns when a partition
    /// heals. The targets that it took over during the partition must also wait for the WALs that
    /// were created or moved on the other side.
    pub(super) fn on_declared_dead(&mut self, now: Now) {
        self.now = now;
        self.invalidate_notice_sync();
        // A silent holder may have given its WAL away, which only peers can tell.
        let all = self.wals.values_mut().flat_map(|wal| wal.waits.iter_mut());
        all.for_each(|wait| wait.extend_for_startup(now));
        self.notice_poll_ms = self.notice_poll_ms.map(|_| 0);
        self.retry_silent_holders(|_| true);
        let guesses = self.wals[&OWN_WAL]
            .waits
            .iter()
            .filter(|wait| wait.is_guess());
        let guesses = guesses
            .filter_map(|wait| Some(((wait.id, wait.positions.clone()?), wait.targets.clone())));
        let then = WalListPurpose::PartitionHealed(guesses.collect());
        self.sync_notices_then(AfterNoticeSync::ListWals(then));
    }

    /// Closes a fence at the given point that waits for all `wals`.
    pub(super) fn close_fence_at(
        &mut self,
        id: &WalId,
        point: &FencePoint,
        wals: &CandidateWals,
        targets: &TargetsByShard,
        basis: WaitBasis,
    ) {
        let waits = self.new_waits_at(id, point, wals, targets, basis);
        self.close_fence_with_waits(id, waits, AfterSave::Nothing);
    }

    /// Creates the waits for `close_fence_at`. Waits that exist already are left out, since each
    /// crash during an outage would otherwise multiply them.
    fn new_waits_at(
        &mut self,
        id: &WalId,
        point: &FencePoint,
        wals: &CandidateWals,
        targets: &TargetsByShard,
        basis: WaitBasis,
    ) -> Vec<FenceWait> {
        let is_same = |wait: &FenceWait| {
            (wait.id, wait.positions.as_ref(), &wait.targets) == (point.0, Some(&point.1), targets)
                && (basis == WaitBasis::Guess || !wait.is_guess())
        };
        let since_ms = fence_time_ms(point.0).map_or(self.now.unix_ms, |at_ms| at_ms as i64);
        let moved = self.notices().filter_map(|(at_ms, notice)| match notice {
            StopNotice::Moved { from, .. } if *at_ms > since_ms => Some(from.clone()),
            _ => None,
        });
        let moved = BTreeSet::from_iter(moved);
        let mut waits = Vec::new();
        for (source, ago_ms) in wals {
            if self
                .wals
                .get(id)
                .is_none_or(|wal| wal.waits.for_wal(source).iter().any(is_same))
            {
                continue;
            }
            let mut wait = self.new_wait(source.clone(), point.0, targets.clone());
            wait.positions = Some(point.1.clone());
            wait.basis = basis;
            // The WAL may have moved since the fence's time without this node knowing. Dating the
            // wait back makes that notice apply to it once it arrives.
            if !moved.contains(source) {
                wait.awaited_since_ms = wait.awaited_since_ms.min(since_ms);
            }
            wait.assume_crashed_ago(*ago_ms, self.now);
            waits.push(wait);
        }
        waits
    }

    /// Lists all WALs if there are signs of backlogs, and otherwise none.
    fn list_wals_if_backlogs(&mut self, then: WalListPurpose) {
        let request = ShardRequest::QueueStates(self.now.unix_ms - NORMAL_LAG_MS_MAX);
        self.ask_shards(&OWN_WAL, request, Pending::BacklogCheck(self.now, then));
    }

    pub(super) fn on_backlog_states(&mut self, now: Now, then: WalListPurpose, reply: Reply) {
        let since_ms = now.unix_ms - RECENT_WINDOW_MS;
        let has_backlog_signs = self.backlog_reported_ms > Some(since_ms)
            || self.minority.has_seen_backlogs(now.monotonic_ms)
            || self.wals[&OWN_WAL].awaits_backlog(now)
            || matches!(reply, Reply::ShardStates(shards)
                if receivers::has_backlog_signs(&shards, since_ms));
        match has_backlog_signs {
            true => self.list_all_wals(then),
            false => self.continue_with_wals(then, CandidateWals::new()),
        }
    }

    pub(super) fn list_all_wals(&mut self, then: WalListPurpose) {
        self.list_members(MemberListPurpose::Wals(then));
    }

    /// The WALs of the running and the recent peers, and the known adopted WALs.
    pub(super) fn all_wals(&mut self, members: &[Member]) -> CandidateWals {
        let mut peers = self.recent_peers(self.now);
        let running = members.iter().filter(|member| member.is_running);
        // Just after a bootstrap, treat every running peer as a recent owner. The previous owners
        // do not respond while they stop, and a new node has never seen them own targets.
        if self.bootstrap_fence_id > Some(fence_id_at(self.now.unix_ms - NORMAL_LAG_MS_MAX)) {
            let has_told = |node: &str| self.notices().any(|(_, notice)| notice.node() == node);
            for member in running.clone().filter(|member| !has_told(&member.name)) {
                peers.entry(member.name.clone()).or_insert(0);
            }
        }
        let nodes = running.map(|member| &member.name).chain(peers.keys());
        let mut wals = BTreeSet::from_iter(nodes.map(|node| WalLocation::own_wal_of(node)));
        for (_, notice) in self.notices() {
            if let StopNotice::Moved { from, to } = notice {
                wals.retain(|source| source.log.is_none() || source != from);
                wals.extend(to.log.is_some().then(|| to.clone()));
            }
        }
        wals.extend(self.all_waits().map(|wait| wait.awaited_wal.clone()));
        wals.remove(&WalLocation::own_wal_of(&self.node_name));
        let ago_ms = |wal: &WalLocation| peers.get(&wal.node).copied().unwrap_or(u64::MAX);
        wals.iter()
            .map(|source| (source.clone(), ago_ms(source)))
            .collect()
    }
}
