//! Tracks a graceful leave from the cluster and decides when the process may stop.

use super::handover::Outgoing;
use super::marks::Marks;
use crate::control::shards::outage::is_waiting_futile;
use crate::control::shards::{Shards, collect};
use ringscrape_cluster::{Timeline, View};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use std::time::{Duration, Instant};
use tracing::warn;

/// How long a stopping node waits for others to take its targets.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node keeps running after its leave takes effect, so that peers that have not yet
/// heard of the leave can still reach it.
const LINGER_MS: i64 = 1_000;
/// The minimum time left for the final flush.
const FLUSH_MS_MIN: u64 = 1_000;
/// How long to keep running once all unsent samples are for unreachable receivers. The targets' new
/// owners ask once a second what this node has sent, and must learn that it has nothing left for
/// the working receivers.
const FUTILE_LINGER: Duration = Duration::from_millis(2_500);
const POLL: Duration = Duration::from_millis(50);

/// A planned leave in progress.
pub(super) struct Leaving {
    since: Instant,
    /// How long the node may go on sending once it has no targets.
    flush_ms: u64,
    /// Whether to stop early instead of waiting for receivers that are down.
    stops_early: bool,
    /// When the node lost its last target and began only sending its backlog.
    sending_since: Option<Instant>,
    /// Since when all unsent samples are for receivers that are down.
    futile_since: Option<Instant>,
    /// When to check the progress next.
    pub(super) due: Instant,
    /// Whether the leave ran to its end, instead of being cut short by a second signal.
    pub(super) has_ended: bool,
}

impl Leaving {
    pub(super) fn new(flush_ms: u64, stops_early: bool) -> Self {
        Self {
            since: Instant::now(),
            flush_ms,
            stops_early,
            sending_since: None,
            futile_since: None,
            due: Instant::now(),
            has_ended: false,
        }
    }

    /// Whether all targets are handed over and their new owners know that the backlog is sent, or
    /// the time for that has run out. Waits some seconds if a shard is stuck.
    pub(super) async fn is_over(
        &mut self,
        timeline: &Timeline,
        shards: &Shards,
        outgoing: &Outgoing,
        marks: &Marks,
    ) -> bool {
        if Instant::now() < self.due {
            return false;
        }
        self.due = Instant::now() + POLL;
        if self.since.elapsed() > LEAVE_TIMEOUT {
            warn!("other nodes did not take over the targets in time; stopping anyway");
            return true;
        }
        if is_active_from(timeline, clock::now_ms() - LINGER_MS) || outgoing.is_busy() {
            return false;
        }
        let remaining = collect(shards.ask(Message::Remaining).await).await;
        // A shard that does not answer may still have targets.
        if remaining.is_none_or(|counts| counts.iter().any(|count| *count > 0)) {
            return false;
        }
        let since = self.sending_since.get_or_insert_with(Instant::now);
        let is_futile = self.stops_early && is_waiting_futile(&shards.mailboxes()).await;
        self.futile_since = is_futile.then(|| self.futile_since.unwrap_or_else(Instant::now));
        marks.are_all_closed()
            || since.elapsed() >= Duration::from_millis(self.flush_ms)
            || self
                .futile_since
                .is_some_and(|since| since.elapsed() >= FUTILE_LINGER)
    }

    /// How much of the time allowed for sending the backlog (`flush_ms`) is left.
    pub(super) fn flush_left_ms(self) -> u64 {
        let used = self.sending_since.map(|since| since.elapsed());
        let used_ms = used.unwrap_or_default().as_millis() as u64;
        let left_ms = self.flush_ms.saturating_sub(used_ms);
        left_ms.max(FLUSH_MS_MIN.min(self.flush_ms))
    }
}

/// Whether this node is among the members that share the targets at `at_ms`, or after any later
/// agreed change.
fn is_active_from(timeline: &Timeline, at_ms: i64) -> bool {
    let has_me = |view: &View| view.index_of(timeline.me()).is_some();
    let mut views = timeline.views().iter();
    has_me(timeline.view_at(at_ms)) || views.any(|(from_ms, view)| *from_ms > at_ms && has_me(view))
}
