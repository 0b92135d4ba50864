//! Decides when a node that leaves the cluster may stop its shards.

use super::Custody;
use ringscrape_cluster::{Now, Timeline, View};

/// How long a stopping node waits for others to take its targets.
const TIMEOUT_MS: u64 = 30_000;
/// How long a node keeps running after its leave takes effect, so that peers that have not yet
/// heard of the leave can still reach it.
const LINGER_MS: i64 = 1_000;
/// The minimum time left for the final flush.
const FLUSH_MS_MIN: u64 = 1_000;
/// How long to keep running once all unsent samples are for unreachable receivers. The targets' new
/// owners ask once a second what this node has sent, and must learn that it has nothing left for
/// the working receivers.
const FUTILE_LINGER_MS: u64 = 2_500;

/// How far a leave has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaveStage {
    /// The node still has a share of the targets.
    Sharing,
    /// Its last scrapes and aggregation inputs are on their way to the new owners.
    HandingOver,
    /// The new owners wait for its backlog.
    Sending,
    /// The shards may stop.
    Over,
    /// They must stop, although others have not taken over.
    Overdue,
}

/// A planned leave in progress. Its times are monotonic.
pub(super) struct Leaving {
    since_ms: u64,
    /// How long the node may go on sending once it has no targets.
    flush_ms: u64,
    /// When the node lost its last target.
    sending_since_ms: Option<u64>,
    /// Since when all unsent samples are for receivers that are down.
    futile_since_ms: Option<u64>,
}

impl Custody {
    /// Begins a leave, after which the node may go on sending for `flush_ms`.
    pub fn leave(&mut self, flush_ms: u64, now: Now) {
        self.leaving.get_or_insert(Leaving {
            since_ms: now.monotonic_ms,
            flush_ms,
            sending_since_ms: None,
            futile_since_ms: None,
        });
    }

    /// Finds the stage of the leave. `is_futile` is `None` unless the shards and aggregation have
    /// nothing left to hand over; see [`is_waiting_futile`](crate::is_waiting_futile).
    pub fn leave_stage(&mut self, of: &Timeline, is_futile: Option<bool>, now: Now) -> LeaveStage {
        let is_awaited = self.is_awaited(now);
        // The last scrapes of unknown targets would otherwise end with this process.
        if of.view_at(now.unix_ms).index_of(of.me()).is_none() && Leaving::has_share(of, now) {
            self.expect_new_owners(now);
        }
        let leaving = self.leaving.as_mut().expect("BUG: no leave has begun");
        match is_futile.filter(|_| !self.outgoing.is_busy()) {
            _ if now.monotonic_ms > leaving.since_ms + TIMEOUT_MS => LeaveStage::Overdue,
            _ if Leaving::has_share(of, now) => LeaveStage::Sharing,
            None => LeaveStage::HandingOver,
            Some(is_futile) if leaving.has_waited(is_futile, now) || !is_awaited => {
                LeaveStage::Over
            }
            Some(_) => LeaveStage::Sending,
        }
    }

    /// How much of the time for sending the backlog is left, if the node is leaving.
    pub fn flush_left_ms(&self, now: Now) -> Option<u64> {
        let leaving = self.leaving.as_ref()?;
        let used_ms = (leaving.sending_since_ms).map_or(0, |since_ms| now.monotonic_ms - since_ms);
        Some((leaving.flush_ms.saturating_sub(used_ms)).max(FLUSH_MS_MIN.min(leaving.flush_ms)))
    }
}

impl Leaving {
    /// Whether the node has a share of the targets, had one a moment ago, or is going to.
    fn has_share(timeline: &Timeline, now: Now) -> bool {
        let at_ms = now.unix_ms - LINGER_MS;
        let has_me = |view: &View| view.index_of(timeline.me()).is_some();
        let mut later = (timeline.views().iter()).filter(|(from_ms, _)| *from_ms > at_ms);
        has_me(timeline.view_at(at_ms)) || later.any(|(_, view)| has_me(view))
    }

    /// Whether the time for sending the backlog has run out.
    fn has_waited(&mut self, is_futile: bool, now: Now) -> bool {
        let now_ms = now.monotonic_ms;
        let sending_since_ms = *self.sending_since_ms.get_or_insert(now_ms);
        self.futile_since_ms = is_futile.then(|| self.futile_since_ms.unwrap_or(now_ms));
        now_ms - sending_since_ms >= self.flush_ms
            || (self.futile_since_ms).is_some_and(|since_ms| now_ms - since_ms >= FUTILE_LINGER_MS)
    }
}
