//! The send queue of one endpoint in one shard: turns WAL records into requests, handles the
//! responses and advances the cursor.
//!
//! The queue is a state machine without I/O or clock. The shard calls `poll`, sends the requests,
//! and passes each response to `on_result`. Samples that are in no batch stay in the WAL. A
//! target's samples go out in WAL order, one request after the other (see `sender::window`).
//!
//! It has three parts, each of which knows only those after it:
//!
//! ```text
//! WAL --> reader --records--> batcher --batches--> sender --requests--> receiver
//! ```
//!
//! `lanes` say which records the reader takes, and `fences` which have to wait. A `stream` has the
//! lanes and batches of one tenant in one range of the WAL, and `endpoint` runs all streams.
//! `watermarks`, `lead_limit` and `pushed_backlog` keep a backlog from running ahead of other
//! queues.
//!
//! A batch is full at `samples_per_send_max` samples or near 4 MB uncompressed. Otherwise it closes
//! `batch_send_deadline_ms` after its first sample, or after 200 ms if it holds 64 KiB or the rest
//! of a scrape; with 64 KiB that a full batch has left over, after 500 ms. It closes at once if no
//! scrape is due before then. With several shards, small batches close at common multiples of the
//! deadline instead. A batch keeps filling until another request is allowed and none of its targets
//! is in flight.
//!
//! A record that is too large for one batch is cut into slices, which may be in flight together. So
//! may consecutive pushed records of a target that share no series (see `rounds`).

pub(crate) mod accounts;
pub(crate) mod batch;
mod batcher;
pub(crate) mod causes;
pub(crate) mod cut;
pub(crate) mod endpoint;
mod fences;
mod inbox;
mod lanes;
mod lead_limit;
mod notice;
pub(crate) mod outgoing;
pub(crate) mod progress;
mod pushed_backlog;
mod rate;
mod read_point;
mod reader;
pub(crate) mod receivers;
mod replicas;
pub(crate) mod retry;
mod rounds;
mod routing_reports;
mod sender;
mod shard_queue;
pub(crate) mod stats;
mod stream;
pub(crate) mod verdict;
mod watermarks;

pub use notice::Notice;
pub use sender::{RefusedSeries, RequestId};
pub use shard_queue::ShardQueue;

use crate::compress::request::Form;
use bytes::Bytes;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// A wildcard target key: a fence with this key holds back all targets.
#[doc(hidden)]
pub const EVERY_TARGET: u64 = u64::MAX;

pub use crate::compat::queues::QueueOptions;

/// The current time on the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// Monotonic milliseconds, used for deadlines and pauses.
    pub monotonic_ms: u64,
    /// Milliseconds since the Unix epoch, used for the age of samples.
    pub unix_ms: i64,
}

/// A queue's endpoint and starting position in the WAL.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct QueueSettings {
    /// The endpoint's settings.
    pub endpoint: Arc<EndpointConfig>,
    /// Everything before this position is acknowledged. A new endpoint starts at the WAL's end.
    pub low_water: Position,
    /// The end of the latest record ever put in a request.
    pub highest_sent: Position,
    /// The WAL position at which this process started writing. No earlier process can have sent the
    /// records after it.
    pub run_start: Position,
    /// This shard's rate limit for requests that divide a refused request to find the offending
    /// series: the endpoint's limit divided by the number of shards.
    pub isolation_requests_per_s: f64,
}

/// A request to send.
#[derive(Debug, Clone)]
pub struct Request {
    /// Identifies the request when its result is passed to `ShardQueue::on_result`.
    pub id: RequestId,
    /// The compressed protobuf message.
    pub body: Bytes,
    /// The protocol version and compression of the body.
    pub form: Form,
    /// The number of earlier attempts with these samples. Sent as `Retry-Attempt` unless it is 0.
    pub attempt: u32,
    /// The number of samples in the request; 0 for a metadata request.
    pub samples: u32,
    /// Whether the receiver is known to accept this protocol version and compression.
    pub is_form_known: bool,
}

/// The result of `ShardQueue::poll`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Polled {
    /// Whether there is more to read, so that the shard should poll again soon.
    pub more: bool,
    /// Whether the WAL was read to its end. If `ShardQueue::is_drained` is also true, everything is
    /// acknowledged.
    pub at_end: bool,
    /// The monotonic time at which to poll again even if no response or record arrives.
    pub wake_at_ms: Option<u64>,
}
