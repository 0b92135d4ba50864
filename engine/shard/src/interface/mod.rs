//! Defines the plain data that goes into a shard and comes out of it. All modules of the crate may
//! use it.

pub mod intervals;
pub mod latency;
pub(crate) mod options;
pub mod stats;
pub mod status;

pub use ringscrape_assignment::{Ending, OwnSlots, Until};
use ringscrape_client::credentials::Credentials;
use ringscrape_cluster::member::JobId;
use ringscrape_config::EndpointConfig;
use ringscrape_fetch::Access;
use ringscrape_model::http_client::HttpClientConfig;
use ringscrape_model::networks::Networks;
use ringscrape_remote_write::internal::{Form, OutgoingRequest};
use ringscrape_remote_write::post;
use ringscrape_target::{CompactTarget, Target};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Addresses of one host, in the resolver's order.
pub type Addresses = Arc<[SocketAddr]>;

/// The capacity of a mailbox, in messages.
pub const MAILBOX_MESSAGES_MAX: usize = 256;

/// The maximum number of targets in one message, so that a large change is spread over several
/// iterations of the shard's loop.
pub const TARGETS_PER_MESSAGE_MAX: usize = 500;

/// The most targets in one `FromShard::HandOver`, and in one iteration of the shard's loop.
pub const HANDOVERS_PER_MESSAGE_MAX: usize = 64;

/// Reads the clocks for the queues.
pub(crate) fn sending_now() -> ringscrape_remote_write::Now {
    ringscrape_remote_write::Now {
        monotonic_ms: crate::clock::monotonic_ms(),
        unix_ms: crate::clock::now_ms(),
    }
}

/// Number of a shard, from 0.
pub type ShardIndex = usize;

/// The cost of a shard's targets in samples per second, measured at their last successful scrapes.
#[derive(Debug, Default)]
pub struct CostReport {
    /// One entry per job.
    pub jobs: Vec<JobCost>,
    /// Targets whose cost is known.
    pub targets: u64,
    /// The sum of log2 of each target's samples per second, for the geometric mean.
    pub sum_of_logs: f64,
    /// The requested targets, and up to 2,000 that cost over twice the shard's geometric mean.
    pub expensive: Vec<(Arc<Target>, f32)>,
}

/// The total cost of a job's targets.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct JobCost {
    /// The job's id.
    pub job: JobId,
    /// The number of its targets with a known cost.
    pub targets: u64,
    /// The total sample rate of the job's targets whose cost is known.
    pub samples_per_s: f64,
}

/// An endpoint and a shard's channels to the task that posts its requests.
#[derive(Debug)]
pub struct Link {
    /// The endpoint's settings.
    pub endpoint: Arc<EndpointConfig>,
    /// New channels, or `None` to keep the current ones.
    pub channel: Option<Channel>,
    /// The protocol version and compression that the receiver accepted in the previous run.
    pub form: Option<Form>,
}

/// The channels between one shard and the task that posts its requests to one endpoint.
#[derive(Debug)]
pub struct Channel {
    /// Requests to send. The shard keeps those that do not fit.
    pub requests: Box<dyn Requests>,
    /// At most one response per request, and updates of how many requests the shard may have in
    /// flight.
    pub responses: mpsc::UnboundedReceiver<post::PosterReply>,
}

/// Where a shard puts its requests to one endpoint.
pub trait Requests: std::fmt::Debug + Send {
    /// Takes a request of this shard, or returns it if there is no space.
    fn offer(&self, shard: ShardIndex, request: OutgoingRequest) -> Option<OutgoingRequest>;
}

impl Requests for mpsc::Sender<OutgoingRequest> {
    fn offer(&self, _: ShardIndex, request: OutgoingRequest) -> Option<OutgoingRequest> {
        Some(self.try_send(request).err()?.into_inner())
    }
}

/// A target assigned to a shard, with the endpoints that receive its samples.
#[derive(Debug, Clone)]
pub struct CompactAssignment {
    /// The target to scrape.
    pub target: Arc<CompactTarget>,
    /// The endpoints that receive its samples: those of the configuration that defines it.
    pub route: Arc<Route>,
    /// An error that fails every scrape without a request (`target_limit` exceeded).
    pub forced_error: Option<ForcedError>,
    /// The period in which this node scrapes the target.
    pub slots: OwnSlots,
    /// Whether the target has only just come into existence, so that the first values of its
    /// counters count as increases.
    pub is_new: bool,
}

/// Why every scrape of a target fails without a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedError {
    /// The cause as a metric label.
    pub cause: &'static str,
    /// The error shown for the target.
    pub message: Arc<str>,
}

/// A target that is no longer to be scraped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The target's key: the hash that identifies it.
    pub key: u64,
    /// Whether the target's series become stale or are continued elsewhere.
    pub series: Ending,
}

/// A message from a shard to the control loop.
#[derive(Debug)]
pub enum FromShard {
    /// The shard has started.
    Ready,
    /// Never sent: a shard looks up names itself.
    Resolve(HostPort),
    /// Asks the control loop to load a job's credentials; the response is the message `Access`.
    Access(ClientKey),
    /// The series of targets that move to another node, without values. Holds at most
    /// `HANDOVERS_PER_MESSAGE_MAX` targets.
    HandOver {
        /// The node's name.
        to: Arc<str>,
        /// The last scrape of each target.
        scrapes: Vec<Arc<Scrape>>,
    },
    /// Last scrapes from WALs written with a different number of shards, to be forwarded to the
    /// shards that now have their targets. Holds at most `HANDOVERS_PER_MESSAGE_MAX` scrapes.
    OldLogScrapes(Vec<Arc<Scrape>>),
    /// This shard has sent its part of one generation of old WALs (those written before one change
    /// of the shard count) to an endpoint.
    OldLogsSent {
        /// The endpoint's identity.
        endpoint: String,
        /// Identifies the old WALs by the change of the shard count that left them behind.
        generation: u64,
    },
    /// The shard stalled for longer than `standstill_ms`, so other nodes may have taken its
    /// targets. It starts no scrape until the message `Resume`.
    Stalled,
    /// The shard has exited. `Err` holds the reason for an unrequested exit.
    Stopped(Result<(), String>),
}

/// Identifies an HTTP client, which jobs with equal settings share.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClientKey {
    /// The client's settings.
    pub config: Arc<HttpClientConfig>,
    /// The networks that requests for authentication tokens may connect to. `None` allows all.
    pub networks: Option<Arc<Networks>>,
    /// Whether certificates must be loaded.
    pub needs_tls: bool,
}

/// The credentials, TLS settings and proxies that the control thread has loaded for a client.
#[derive(Debug)]
pub struct AccessAnswer {
    /// The client that was asked for.
    pub key: ClientKey,
    /// The loaded settings, or the error with which scrapes fail.
    pub access: Result<Arc<Access>, String>,
    /// Whether the response can never change, so that it needs no refresh.
    pub is_final: bool,
    /// Never read by the shard. Holding this reference keeps the cached tokens and TLS settings
    /// alive for as long as targets use them.
    pub source: Arc<Credentials>,
}

/// A host name to resolve, and the port for the resulting addresses.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// The name to resolve.
    pub host: Arc<str>,
    /// The TCP port of the resulting addresses.
    pub port: u16,
}

/// A shard's health counters, by which a node compares itself with its peers.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Condition {
    /// Targets whose last scrape succeeded, among the jobs that the cluster shares.
    pub targets_up: u64,
    /// Targets whose last scrape failed, among the jobs that the cluster shares.
    pub targets_down: u64,
    /// Counts the failed writes to the WAL.
    pub write_failures: u64,
    /// Whether writing is paused after a failure.
    pub is_wal_suspended: bool,
    /// Whether the WAL's disk has stalled: operations neither complete nor fail.
    #[doc(hidden)]
    pub is_wal_stalled: bool,
    /// Whether scrapes have lately been skipped for lack of CPU.
    #[doc(hidden)]
    pub is_short_of_cpu: bool,
}
