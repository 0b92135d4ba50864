//! Decides when a node that leaves the cluster may stop its shards.

use super::Custody;
use ringscrape_cluster::{Now, Timeline, View};

/// How long a stopping node waits for others to take its targets.
const LEAVE_TIMEOUT_MS: u64 = 30_000;
/// How long a node keeps running after its leave takes effect, so that peers that have not yet
/// heard of the leave can still reach it.
const LINGER_MS: i64 = 1_000;
/// The minimum time left for the final flush.
const FLUSH_MS_MIN: u64 = 1_000;
/// How long to keep running once all unsent samples are for unreachable receivers. The targets' new
/// owners ask once a second what this node has sent, and must learn that it has nothing left for
/// the working receivers.
const OUTAGE_LINGER_MS: u64 = 2_500;

/// How far a leave has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaveStage {
    /// The node still has a share of the targets.
    OwningTargets,
    /// The node's last scrapes and aggregation inputs are on their way to the new owners.
    HandingOver,
    /// The node sends its backlog, for which the new owners wait.
    Sending,
    /// The shards may stop.
    Over,
    /// The leave has timed out, so the shards must stop even if other nodes have not taken over.
    Overdue,
}

/// A planned leave in progress. Its times are monotonic.
pub(super) struct LeaveState {
    since_ms: u64,
    /// How long the node may go on sending once it has no targets.
    flush_ms: u64,
    /// When the node lost its last target.
    flushing_since_ms: Option<u64>,
    /// Since when all unsent samples are for receivers that are down.
    unsendable_since_ms: Option<u64>,
}

impl Custody {
    /// Begins a leave, after which the node may go on sending for `flush_ms`.
    pub fn leave(&mut self, flush_ms: u64, now: Now) {
        self.leaving.get_or_insert(LeaveState {
            since_ms: now.monotonic_ms,
            flush_ms,
            flushing_since_ms: None,
            unsendable_since_ms: None,
        });
    }

    /// Computes the current stage of the leave. `is_unsendable` is `None` while the shards or
    /// aggregation still have something to hand over. After that it is the result of
    /// [`is_backlog_unsendable`](crate::is_backlog_unsendable).
    pub fn leave_stage(
        &mut self,
        timeline: &Timeline,
        is_unsendable: Option<bool>,
        now: Now,
    ) -> LeaveStage {
        let is_awaited = self.is_awaited(now);
        // Look for the owners of unclaimed targets now, or their last scrapes would be lost when
        // this process exits.
        if timeline
            .view_at(now.unix_ms)
            .index_of(timeline.me())
            .is_none()
            && LeaveState::has_target_share(timeline, now)
        {
            self.expect_new_owners(now);
        }
        let leaving = self.leaving.as_mut().expect("BUG: no leave has begun");
        match is_unsendable.filter(|_| !self.outgoing_handovers.is_busy()) {
            _ if now.monotonic_ms > leaving.since_ms + LEAVE_TIMEOUT_MS => LeaveStage::Overdue,
            _ if LeaveState::has_target_share(timeline, now) => LeaveStage::OwningTargets,
            None => LeaveStage::HandingOver,
            Some(is_unsendable)
                if leaving.is_flush_time_over(is_unsendable, now) || !is_awaited =>
            {
                LeaveStage::Over
            }
            Some(_) => LeaveStage::Sending,
        }
    }

    /// How much of the time for sending the backlog is left, if the node is leaving.
    pub fn flush_left_ms(&self, now: Now) -> Option<u64> {
        let leaving = self.leaving.as_ref()?;
        let used_ms = leaving
            .flushing_since_ms
            .map_or(0, |since_ms| now.monotonic_ms - since_ms);
        Some(
            leaving
                .flush_ms
                .saturating_sub(used_ms)
                .max(FLUSH_MS_MIN.min(leaving.flush_ms)),
        )
    }
}

impl LeaveState {
    /// Whether the node has a share of the targets, had one a moment ago, or is going to.
    fn has_target_share(timeline: &Timeline, now: Now) -> bool {
        let at_ms = now.unix_ms - LINGER_MS;
        let has_me = |view: &View| view.index_of(timeline.me()).is_some();
        let mut later = timeline
            .views()
            .iter()
            .filter(|(from_ms, _)| *from_ms > at_ms);
        has_me(timeline.view_at(at_ms)) || later.any(|(_, view)| has_me(view))
    }

    /// Whether the time for sending the backlog has run out.
    fn is_flush_time_over(&mut self, is_unsendable: bool, now: Now) -> bool {
        let now_ms = now.monotonic_ms;
        let flushing_since_ms = *self.flushing_since_ms.get_or_insert(now_ms);
        self.unsendable_since_ms =
            is_unsendable.then(|| self.unsendable_since_ms.unwrap_or(now_ms));
        now_ms - flushing_since_ms >= self.flush_ms
            || self
                .unsendable_since_ms
                .is_some_and(|since_ms| now_ms - since_ms >= OUTAGE_LINGER_MS)
    }
}
