//! Keeps the released items that the engine no longer uses, and converts them at the edge.

use crate::interface::figures::ShardFigures;
use crate::interface::status::{TargetMetadata, TargetStatus};
use crate::interface::*;
use ringscrape_target::{CompactTarget, Target};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::{Position, Scrape};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The messages that the control thread and the shards exchange through bounded channels.
pub mod mailbox {
    pub use super::{Assignment, ToShard};
    pub use crate::interface::{
        AccessAnswer, Addresses, ClientKey, CostReport, Ending, EndpointChannel, EndpointLink,
        ForcedError, FromShard, HANDOVERS_PER_MESSAGE_MAX, HostPort, JobCost, MAILBOX_MESSAGES_MAX,
        OwnSlots, Removal, ShardIndex, TARGETS_PER_MESSAGE_MAX, Until,
    };
}

/// A message from the control loop to a shard.
#[derive(Debug)]
pub enum ToShard {
    /// Scrape these targets at the scheduled times (slots) that this node owns. An assignment for a
    /// target key that the shard already has replaces the old one and keeps its series. If the new
    /// assignment begins exactly where the old one ends, it takes effect at that time, otherwise at
    /// once.
    Add(Vec<Assignment>),
    /// Stop scraping these targets.
    Remove(Vec<Removal>),
    /// The series of targets, as handed over by their previous owners.
    TakeOver(Vec<Arc<Scrape>>),
    /// The last scrapes of this shard's targets, read from logs written with a different number of
    /// shards.
    OldLogScrapes(Vec<Arc<Scrape>>),
    /// All shards have sent one generation of old logs (those written before one change of the
    /// shard count) to an endpoint.
    OldLogsSent {
        /// The endpoint's identity.
        endpoint: String,
        /// Identifies the old logs by the change of the shard count that left them behind.
        generation: u64,
    },
    /// Hold back the samples of these targets until their previous owner has sent its own.
    HoldBack {
        /// The id of the handover.
        handover: u64,
        /// The keys of the targets.
        targets: Arc<[u64]>,
        /// The first log position to hold back. `None` means the current end.
        from: Option<Position>,
        /// Receives the position that was used.
        at: oneshot::Sender<Position>,
    },
    /// Release the samples held back for a handover, except for the `lacking` endpoints.
    Release {
        /// The id of the handover.
        handover: u64,
        /// The endpoints for which the previous owner still has unsent samples. An empty list ends
        /// the handover.
        lacking: Arc<[String]>,
    },
    /// Asks where the log ends.
    LogEnd(oneshot::Sender<Position>),
    /// Asks, for each given log position, which endpoints have unsent records before it. The
    /// positions come in one list per shard.
    Lacking(Arc<[Vec<Position>]>, oneshot::Sender<Vec<Vec<String>>>),
    /// Pause: start no scrape until `Resume`.
    Pause,
    /// Resume after `Pause` or `FromShard::Stalled`. A scrape that came due during the pause is
    /// still made if its interval has not ended yet.
    Resume,
    /// The configured endpoints, with the channels to the tasks that post their requests.
    Endpoints(Vec<EndpointLink>),
    /// Ignored: a shard looks up names itself.
    Resolved(HostPort, Result<Addresses, String>),
    /// Answer to `FromShard::Access`.
    Access(AccessAnswer),
    /// Asks for the shard's counters and gauges, for `/metrics`.
    Figures(oneshot::Sender<ShardFigures>),
    /// Asks for the state of all targets.
    Statuses(oneshot::Sender<Vec<TargetStatus>>),
    /// Asks for the metric metadata of all targets.
    Metadata(oneshot::Sender<Vec<TargetMetadata>>),
    /// Asks for the state of the targets with these keys.
    StatusesOf(Vec<u64>, oneshot::Sender<Vec<TargetStatus>>),
    /// Asks for the costs (samples per second) of the targets with these placement keys (the hashes
    /// that decide their owner), and of all unusually expensive targets.
    Costs(Arc<[u64]>, oneshot::Sender<CostReport>),
    /// Asks how many targets whose assignment is about to end are still being scraped or handed
    /// over.
    Remaining(oneshot::Sender<usize>),
    /// Shut down: send pending samples until the deadline (milliseconds since the Unix epoch), then
    /// exit.
    Stop {
        /// When to give up sending. Unsent samples stay in the log.
        deadline_ms: i64,
    },
}

/// A target assigned to a shard, with the endpoints that receive its samples.
#[derive(Debug, Clone)]
pub struct Assignment {
    /// The target to scrape.
    pub target: Arc<Target>,
    /// The endpoints that receive its samples: those of the configuration that defines it.
    pub route: Arc<Route>,
    /// An error that fails every scrape without a request (`target_limit` exceeded).
    pub forced_error: Option<ForcedError>,
    /// The period in which this node scrapes the target.
    pub slots: OwnSlots,
}

impl From<Assignment> for CompactAssignment {
    fn from(assignment: Assignment) -> Self {
        Self {
            target: Arc::new(CompactTarget::from(&*assignment.target)),
            route: assignment.route,
            forced_error: assignment.forced_error,
            slots: assignment.slots,
        }
    }
}
