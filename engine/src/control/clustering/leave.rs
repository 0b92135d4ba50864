//! Tracks the progress of a graceful leave from the cluster, to tell when the shards may stop.

use super::custodian::Custodian;
use crate::control::shards::outage::is_waiting_futile;
use crate::control::shards::{Shards, collect};
use ringscrape_cluster::Timeline;
use ringscrape_custody::LeaveStage;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::aggregating::Inquirer;
use std::time::{Duration, Instant};
use tracing::warn;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A planned leave in progress.
pub(super) struct Leave {
    /// Whether to stop early instead of waiting for receivers that are down.
    stops_early: bool,
    /// When to check the progress next.
    pub(super) next_check: Instant,
    /// Whether the leave ran to its end, instead of being cut short by a second signal.
    pub(super) has_ended: bool,
}

impl Leave {
    pub(super) fn new(stops_early: bool) -> Self {
        Self {
            stops_early,
            next_check: Instant::now(),
            has_ended: false,
        }
    }

    /// Whether the leave is complete or overdue, so that the shards may stop. The call takes some
    /// seconds if a shard is stuck.
    pub(super) async fn is_over(
        &mut self,
        timeline: &Timeline,
        shards: &Shards,
        custodian: &Custodian,
        inquirer: &Inquirer,
    ) -> bool {
        if Instant::now() < self.next_check {
            return false;
        }
        self.next_check = Instant::now() + POLL_INTERVAL;
        let mut stage = custodian.with(|custody, now| custody.leave_stage(timeline, None, now));
        if stage == LeaveStage::HandingOver && is_idle(shards, inquirer).await {
            let is_futile = self.stops_early && is_waiting_futile(&shards.mailboxes()).await;
            stage =
                custodian.with(|custody, now| custody.leave_stage(timeline, Some(is_futile), now));
        }
        if stage == LeaveStage::Overdue {
            warn!("other nodes did not take over the targets in time; stopping anyway");
        }
        matches!(stage, LeaveStage::Over | LeaveStage::Overdue)
    }
}

/// Whether the shards and the aggregator say that they have nothing left to hand over.
async fn is_idle(shards: &Shards, inquirer: &Inquirer) -> bool {
    let remaining = collect(shards.ask(Message::Remaining).await).await;
    // A busy aggregator must not hold up the control loop.
    remaining.is_some_and(|counts| counts.iter().all(|count| *count == 0))
        && tokio::time::timeout(POLL_INTERVAL, inquirer.has_open_promises()).await == Ok(false)
}
