//! Asks the shards how far a graceful leave from the cluster has come.

use super::custodian::{Custodian, now};
use super::handover::Outgoing;
use crate::control::shards::outage::is_waiting_futile;
use crate::control::shards::{Shards, collect};
use ringscrape_cluster::Timeline;
use ringscrape_custody::{LeaveStage, Leaving, Unsent};
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::aggregating::Inquirer;
use std::time::{Duration, Instant};
use tracing::warn;

const POLL: Duration = Duration::from_millis(50);

/// A planned leave in progress.
pub(super) struct Leave {
    leaving: Leaving,
    /// Whether to stop early instead of waiting for receivers that are down.
    stops_early: bool,
    /// When to check the progress next.
    pub(super) due: Instant,
    /// Whether the leave ran to its end, instead of being cut short by a second signal.
    pub(super) has_ended: bool,
}

impl Leave {
    pub(super) fn new(flush_ms: u64, stops_early: bool) -> Self {
        Self {
            leaving: Leaving::new(flush_ms, now()),
            stops_early,
            due: Instant::now(),
            has_ended: false,
        }
    }

    /// Whether the shards may stop. Waits some seconds if one is stuck.
    pub(super) async fn is_over(
        &mut self,
        timeline: &Timeline,
        shards: &Shards,
        outgoing: &Outgoing,
        custodian: &Custodian,
        inquirer: &Inquirer,
    ) -> bool {
        if Instant::now() < self.due {
            return false;
        }
        self.due = Instant::now() + POLL;
        let mut stage = self.leaving.advance(timeline, None, now());
        if stage == LeaveStage::HandingOver
            && !outgoing.is_busy()
            && is_idle(shards, inquirer).await
        {
            let unsent = Unsent {
                is_futile: self.stops_early && is_waiting_futile(&shards.mailboxes()).await,
                is_awaited: custodian.with(|custody, now| custody.is_awaited(now)),
            };
            stage = self.leaving.advance(timeline, Some(unsent), now());
        }
        if stage == LeaveStage::Overdue {
            warn!("other nodes did not take over the targets in time; stopping anyway");
        }
        matches!(stage, LeaveStage::Over | LeaveStage::Overdue)
    }

    /// How much of the time for sending the backlog is left.
    pub(super) fn flush_left_ms(self) -> u64 {
        self.leaving.flush_left_ms(now())
    }
}

/// Whether the shards and the aggregator say that they have nothing left to hand over.
async fn is_idle(shards: &Shards, inquirer: &Inquirer) -> bool {
    let remaining = collect(shards.ask(Message::Remaining).await).await;
    // A busy aggregator must not hold up the control loop.
    remaining.is_some_and(|counts| counts.iter().all(|count| *count == 0))
        && tokio::time::timeout(POLL, inquirer.owes_inputs()).await == Ok(false)
}
