//! Decides when to stop waiting for a node that responds, but makes no progress in sending the
//! awaited WAL.
//!
//! Time counts as *stalled* only while this node could send and the holder does not advance.
//! Opening a fence at any other time would deliver no sample sooner, and would make the receiver
//! refuse the older samples.

use super::{Custody, OWN_WAL, Pending, WalDependency, WalState};
use crate::effects::{Effect, LogEvent, Reply, ShardRequest, ShardState};
use crate::fences::{FenceWait, HolderState, SilenceStage};
use crate::marks::fence_time_ms;
use crate::protocol::{FenceMark, SendProgress, split_entry};
use crate::receivers::{self, NORMAL_LAG_MS_MAX};
use ringscrape_cluster::Now;
use std::collections::{BTreeMap, BTreeSet};

/// A fence stops waiting for an endpoint once the holder has been stalled on it for this long.
pub(super) const STALLED_MS_MAX: u64 = 3_600_000;
/// How often the holder is asked for its progress.
pub(super) const PROGRESS_REVIEW_MS: u64 = 60_000;

/// The stall timers, by the id of a mark and the holder's identity of an endpoint that has
/// unacknowledged records before that mark.
pub(super) type Stalls = BTreeMap<(u64, String), Stall>;

/// What the holder of an awaited WAL has last reported about it.
#[derive(Debug, Default)]
pub(super) struct HolderReport {
    pub(super) stalls: Stalls,
    pub(super) has_backlog: bool,
}

/// Tracks for how long the holder of an awaited WAL has made no progress with one endpoint.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// The endpoint's entries with unacknowledged records, under all identities that it has on
    /// either node.
    pub(super) entries: Vec<String>,
    /// The time of the holder's oldest unsent sample at the latest review.
    oldest_ms: Option<i64>,
    /// The time that has counted against the holder since it last advanced.
    stalled_ms: u64,
}

impl Stall {
    fn is_given_up(&self) -> bool {
        self.stalled_ms > STALLED_MS_MAX
    }

    pub(super) fn is_for_endpoint(&self, identity: &str) -> bool {
        self.entries
            .iter()
            .any(|entry| split_entry(entry).0 == identity)
    }

    fn overlaps(&self, entry: &str) -> bool {
        let identity = split_entry(entry).0;
        self.is_for_endpoint(entry)
            || self
                .entries
                .iter()
                .any(|other_entry| other_entry == entry || other_entry == identity)
    }

    /// Whether the endpoint's receiver has accepted samples from this node since `since_ms`. It is
    /// false if only single tenants are awaited, since a success may have been another tenant's.
    fn has_accepted_since(&self, shards: &[ShardState], since_ms: i64) -> bool {
        let queues = shards.iter().flat_map(|shard| &shard.endpoints);
        let own = queues.filter(|queue| self.entries.contains(&queue.identity));
        own.flat_map(|state| &state.response)
            .any(|response| response.status / 100 == 2 && response.at_ms > since_ms)
    }
}

/// Updates the stall timers from what the holder has yet to send. Removes from `unacknowledged` the
/// entries of endpoints that have been stalled for too long.
pub(super) fn update_stalls(stalls: &mut Stalls, unacknowledged: &mut [(FenceMark, Vec<String>)]) {
    stalls.values_mut().for_each(|stall| stall.entries.clear());
    for (mark, entries) in unacknowledged {
        let mut has_endpoint = false;
        entries.retain(|entry| {
            // An entry without an identity names no endpoint, and only qualifies the other entries.
            let identity = split_entry(entry).0;
            if identity.is_empty() {
                return true;
            }
            let stall = stalls.entry((mark.id, identity.to_owned())).or_default();
            stall.entries.push(entry.clone());
            has_endpoint |= !stall.is_given_up();
            !stall.is_given_up()
        });
        entries.retain(|_| has_endpoint);
    }
    stalls.retain(|_, stall| !stall.entries.is_empty());
}

impl WalState {
    /// Whether some awaited WAL has a backlog, or is likely to because its holder has stopped or
    /// has long been silent.
    pub(super) fn awaits_backlog(&self, now: Now) -> bool {
        let is_away = |wait: &FenceWait| match wait.holder_state {
            HolderState::Stopped => true,
            HolderState::Silent => wait.silent_ms(now) >= NORMAL_LAG_MS_MAX.unsigned_abs(),
            HolderState::Responding | HolderState::Crashed { .. } => false,
        };
        self.holder_reports
            .values()
            .any(|report| report.has_backlog)
            || self.waits.iter().any(is_away)
    }

    /// The WAL's send progress for each endpoint that has unsent samples or closed fences.
    pub(super) fn progress(
        &self,
        shards: &[ShardState],
        now: Now,
    ) -> BTreeMap<String, SendProgress> {
        let queues = shards.iter().flat_map(|shard| &shard.endpoints);
        let since_ms = now.unix_ms.saturating_sub_unsigned(PROGRESS_REVIEW_MS);
        let progress = |identity: &String| {
            let own = queues.clone().filter(|queue| queue.identity == *identity);
            let oldest = own
                .clone()
                .filter_map(|state| state.stats.timestamp_ms_oldest_pending);
            let progress = SendProgress {
                oldest_ms: oldest.min(),
                is_put_off: own
                    .clone()
                    .any(|state| receivers::is_throttled(state, since_ms)),
                fence_ms: self.earliest_fence_ms(identity),
            };
            (identity.clone(), progress)
        };
        let unsent = queues
            .clone()
            .filter(|queue| !queue.is_drained || self.earliest_fence_ms(&queue.identity).is_some());
        let unsent = BTreeSet::from_iter(unsent.map(|state| &state.identity));
        unsent.into_iter().map(progress).collect()
    }

    /// The time of the earliest fence that is known to be closed for this endpoint, or for one of
    /// its tenants.
    fn earliest_fence_ms(&self, identity: &str) -> Option<u64> {
        let stalls = self
            .holder_reports
            .values()
            .flat_map(|report| &report.stalls);
        let responded =
            stalls.filter(|(_, stall)| stall.is_for_endpoint(identity) && !stall.is_given_up());
        let silent = self.waits.iter().filter(|wait| match &wait.stage {
            SilenceStage::PartlyOpen { closed, .. } => {
                closed.iter().any(|entry| split_entry(entry).0 == identity)
            }
            SilenceStage::Closed | SilenceStage::OnTrial { .. } => false,
        });
        let ids = responded
            .map(|((id, _), _)| *id)
            .chain(silent.map(|wait| wait.id));
        ids.map(|id| fence_time_ms(id).unwrap_or(0)).min()
    }
}

impl Custody {
    /// The endpoints and tenants that holders last reported as unacknowledged, for the fences that
    /// were closed before `at_ms`.
    pub(super) fn unacknowledged_before(&self, at_ms: i64) -> Vec<String> {
        let reports = self
            .wals
            .values()
            .flat_map(|wal| wal.holder_reports.values());
        let stalls = reports.flat_map(|report| &report.stalls);
        let old = stalls.filter(|((id, _), _)| fence_time_ms(*id) < Some(at_ms.unsigned_abs()));
        old.flat_map(|(_, stall)| stall.entries.clone()).collect()
    }

    /// Whether other nodes wait for this node's own WAL, which in turn waits for a backlog of this
    /// endpoint. The WAL is then a link in a chain of waits, and must be adopted even if it has no
    /// records: a target may have only passed through this node.
    pub(super) fn is_in_wait_chain(&self, identity: &str) -> bool {
        let own = &self.wals[&OWN_WAL];
        own.marks.was_any_awaited() && own.earliest_fence_ms(identity).is_some()
    }

    /// Counts the time since the last review as stalled, unless the holder has advanced or could
    /// not have sent.
    pub(super) fn review_progress(
        &mut self,
        dependency: WalDependency,
        holder_progress: BTreeMap<String, SendProgress>,
    ) {
        let request =
            ShardRequest::QueueStates(self.now.unix_ms.saturating_sub_unsigned(PROGRESS_REVIEW_MS));
        self.ask_shards(
            &OWN_WAL,
            request,
            Pending::ProgressReview(dependency, holder_progress),
        );
    }

    pub(super) fn on_review_states(
        &mut self,
        dependency: &WalDependency,
        holder_progress: &BTreeMap<String, SendProgress>,
        reply: Reply,
    ) {
        if let Reply::ShardStates(shards) = reply {
            self.count_stalls(dependency, holder_progress, &shards);
        }
    }

    fn count_stalls(
        &mut self,
        dependency: &WalDependency,
        all: &BTreeMap<String, SendProgress>,
        own: &[ShardState],
    ) {
        let mut blocked = receivers::blocked_entries(own, true, self.now.unix_ms);
        blocked.extend(self.unreachable_endpoints.iter().cloned());
        let since_ms = self.now.unix_ms.saturating_sub_unsigned(PROGRESS_REVIEW_MS);
        let report = self
            .wals
            .get_mut(&dependency.wal)
            .and_then(|wal| wal.holder_reports.get_mut(&dependency.awaited_wal));
        let stalls = report.into_iter().flat_map(|report| &mut report.stalls);
        let mut gives_up = false;
        for ((id, identity), stall) in stalls.filter(|(_, stall)| !stall.is_given_up()) {
            let holder_progress = all.get(identity).copied().unwrap_or_default();
            // The holder is excused while it waits at an earlier fence. That fence has its own
            // timeout, and cannot be waiting for this one.
            let is_waiting =
                holder_progress.fence_ms.is_some() && holder_progress.fence_ms < fence_time_ms(*id);
            // If all samples here are held back, only the holder sees that the receiver fails.
            let is_down = holder_progress.is_put_off && !stall.has_accepted_since(own, since_ms);
            if holder_progress.oldest_ms > stall.oldest_ms {
                stall.oldest_ms = holder_progress.oldest_ms;
                stall.stalled_ms = 0;
            } else if !is_waiting && !is_down && !blocked.iter().any(|entry| stall.overlaps(entry))
            {
                stall.stalled_ms += PROGRESS_REVIEW_MS;
                gives_up |= stall.is_given_up();
            }
        }
        if gives_up {
            let node = dependency.awaited_wal.node.clone();
            let reason = "the node has made no progress for an hour, although the receiver works";
            self.effects
                .push(Effect::Log(LogEvent::GaveUpWaiting { node, reason }));
        }
    }
}
