//! Keeps a bootstrap node from sending its samples before the older ones of nodes that it does not
//! know yet.
//!
//! A *bootstrap node* is one of the first owners in a cluster that had none. With a new disk, it
//! knows only the nodes that were running at its start. So its WAL remembers the *bootstrap point*,
//! the time and position at which it became an owner, across restarts and adoptions. Until the
//! first samples after that point are sent, a fence is closed there for each node that returns.

use super::unannounced::CandidateWals;
use super::{Custody, OWN_WAL, Pending, WalListPurpose};
use crate::arrivals::RecentPeers;
use crate::effects::{Member, Reply, ShardRequest};
use crate::fences::{
    FencePoint, GIVE_UP_AFTER_MS, SILENCE_MS_MAX, STARTUP_GRACE_MS, WaitBasis, group_by_shard,
};
use crate::marks::fence_time_ms;
use crate::protocol::WalId;
use crate::receivers;
use ringscrape_remote_write::internal::EVERY_TARGET;
use std::collections::BTreeSet;

/// The most bootstrap points that a WAL keeps. At the limit it keeps the earliest ones and the
/// latest.
const BOOTSTRAPS_MAX: usize = 8;
/// How long a bootstrap point is kept although its first samples seem to be sent. An endpoint or a
/// tenant may still get its first sample within this time.
const SENT_BOOTSTRAP_RETENTION_MS: i64 = 3_600_000;
/// The pause between two checks of whether the first samples are sent grows from the first value to
/// the second.
const REVIEW_PAUSE_RANGE_MS: (u64, u64) = (1_000, 30_000);

/// The points in a WAL at which its writer became one of the cluster's first owners, oldest first.
#[derive(Default)]
pub(super) struct Bootstraps {
    points: Vec<FencePoint>,
    /// Whether the receivers have accepted samples from after the bootstrap, so that the points
    /// need not be saved for a later run.
    are_first_samples_sent: bool,
    next_review_ms: u64,
}

impl Bootstraps {
    pub(super) fn new(points: Vec<FencePoint>) -> Self {
        Self {
            points,
            ..Self::default()
        }
    }

    pub(super) fn unsent(&self) -> &[FencePoint] {
        if self.are_first_samples_sent {
            &[]
        } else {
            &self.points
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        (!self.points.is_empty()).then_some(self.next_review_ms)
    }

    fn latest_ms(&self) -> Option<i64> {
        Some(fence_time_ms(self.points.last()?.0)? as i64)
    }
}

/// Why the node checks whether a WAL's first samples after a bootstrap may still be unsent.
#[derive(Debug)]
pub(super) enum FirstSamplesPurpose {
    /// These peers have just become known, and may need fences at these bootstrap points.
    NewPeers(RecentPeers, Vec<FencePoint>),
    /// The periodic review of the bootstrap points, at this time on the wall clock.
    Review(i64),
}

impl Custody {
    pub(super) fn record_bootstrap(&mut self, point: FencePoint) {
        let mut points = self.own_wal_mut().bootstraps.unsent().to_vec();
        if points.last().is_none_or(|last| last.0 != point.0) {
            points.truncate(BOOTSTRAPS_MAX - 1);
            points.push(point);
            self.own_wal_mut().bootstraps = Bootstraps::new(points);
            self.save_fences(&OWN_WAL);
        }
    }

    /// Closes fences at the bootstrap points for the peers that are not in `known`, unless the
    /// first samples have been sent.
    pub(super) fn wait_for_new_peers(&mut self, known: &RecentPeers) {
        let mut new = self.recent_peers(self.now);
        new.retain(|node, _| !known.contains_key(node));
        for id in self.wal_ids().into_iter().filter(|_| !new.is_empty()) {
            let points = self.wals[&id].bootstraps.points.clone();
            self.check_first_samples(id, FirstSamplesPurpose::NewPeers(new.clone(), points));
        }
    }

    pub(super) fn close_bootstrap_fences(
        &mut self,
        id: &WalId,
        points: &[FencePoint],
        wals: &CandidateWals,
    ) {
        for point in points {
            let targets = group_by_shard(&[EVERY_TARGET], point.1.len());
            self.close_fence_at(id, point, wals, &targets, WaitBasis::Guess);
        }
    }

    /// Extends a bootstrap node's waits for the previous owners that are still stopping. They do
    /// not respond while they flush their backlogs, but gossip still hears from them.
    pub(super) fn wait_for_last_owners(&mut self, members: &[Member]) {
        let first = self.bootstrap_fence_id;
        let until_ms = self.now.monotonic_ms + STARTUP_GRACE_MS;
        let running = members.iter().filter(|member| member.is_running);
        let mut stopping = BTreeSet::from_iter(running.map(|member| member.name.as_str()));
        // A node still counts as running for a while after it has announced its stop.
        for (_, notice) in self.notices() {
            stopping.remove(notice.node());
        }
        for wait in self
            .waits_mut(&OWN_WAL)
            .filter(|wait| Some(wait.id) == first)
        {
            if wait.is_closed() && stopping.contains(wait.awaited_wal.node.as_str()) {
                let until_ms = until_ms.min(wait.last_response_ms + SILENCE_MS_MAX);
                wait.crash_wait_until_ms = wait.crash_wait_until_ms.max(until_ms);
            }
        }
    }

    /// Checks periodically whether the bootstrap points still have to be saved, and drops them once
    /// they have expired.
    pub(super) fn review_bootstraps_if_due(&mut self) {
        let now = self.now;
        let mut due = Vec::new();
        for (id, wal) in &mut self.wals {
            let bootstraps = &mut wal.bootstraps;
            if bootstraps
                .due_ms()
                .is_some_and(|at_ms| at_ms <= now.monotonic_ms)
            {
                let age_ms = now.unix_ms.abs_diff(bootstraps.latest_ms().unwrap_or(0));
                bootstraps.next_review_ms = now.monotonic_ms
                    + (age_ms / 8).clamp(REVIEW_PAUSE_RANGE_MS.0, REVIEW_PAUSE_RANGE_MS.1);
                due.push(id.clone());
            }
        }
        for id in due {
            self.check_first_samples(id, FirstSamplesPurpose::Review(now.unix_ms));
        }
    }

    /// If a WAL has a bootstrap point, finds out whether its first samples after that point may
    /// still be unsent.
    fn check_first_samples(&mut self, id: WalId, then: FirstSamplesPurpose) {
        let wal = &self.wals[&id];
        let Some(since_ms) = wal.bootstraps.latest_ms() else {
            return;
        };
        let is_first = |id| wal.bootstraps.points.iter().any(|point| point.0 == id);
        if wal
            .waits
            .iter()
            .any(|wait| is_first(wait.id) && wait.is_for_all_targets())
        {
            return self.on_first_samples_checked(id, true, then);
        }
        let pending = Pending::FirstSamplesCheck {
            wal: id.clone(),
            since_ms,
            was_unsent: !wal.bootstraps.are_first_samples_sent,
            then,
        };
        self.ask_shards(&id, ShardRequest::QueueStates(since_ms), pending);
    }

    /// Whether the shards' reply shows that the first samples since `since_ms` may be unsent. It is
    /// `None` if the shards cannot tell, as while they are starting and have no endpoints yet.
    pub(super) fn are_first_samples_unsent(&self, since_ms: i64, reply: Reply) -> Option<bool> {
        match reply {
            Reply::ShardStates(all) if all.iter().all(|state| !state.endpoints.is_empty()) => Some(
                receivers::has_unsent_first_samples(&all, since_ms, self.now.unix_ms),
            ),
            _ => None,
        }
    }

    pub(super) fn on_first_samples_checked(
        &mut self,
        id: WalId,
        is_unsent: bool,
        purpose: FirstSamplesPurpose,
    ) {
        match purpose {
            FirstSamplesPurpose::NewPeers(peers, points) if is_unsent => {
                self.list_all_wals(WalListPurpose::NewPeers(id, peers, points));
            }
            FirstSamplesPurpose::NewPeers(..) => {}
            FirstSamplesPurpose::Review(at_ms) => {
                if let Some(wal) = self.wals.get_mut(&id) {
                    let kept_ms = if is_unsent {
                        GIVE_UP_AFTER_MS
                    } else {
                        SENT_BOOTSTRAP_RETENTION_MS
                    };
                    wal.bootstraps.are_first_samples_sent = !is_unsent;
                    if wal.bootstraps.latest_ms() < Some(at_ms - kept_ms) {
                        wal.bootstraps.points.clear();
                    }
                }
                self.save_fences(&id);
            }
        }
    }
}
