//! Bounded messages between the control thread and the shards: the only crossing between threads.
//!
//! Control to shard: when a mailbox is full the control loop waits; a shard empties its mailbox at
//! every tick. Shard to control: when it is full the shard tries again at its next tick.

use crate::figures::ShardFigures;
use crate::status::TargetStatus;
use ringscrape_client::credentials::Credentials;
use ringscrape_cluster::member::JobId;
use ringscrape_config::Endpoint;
use ringscrape_fetch::Access;
use ringscrape_model::http_client::HttpClientConfig;
use ringscrape_model::networks::Networks;
use ringscrape_remote_write::post::{self, ShardRequest};
use ringscrape_remote_write::request::Form;
use ringscrape_target::Target;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::{Position, Scrape};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Addresses of one host, in the resolver's order; not empty.
pub type Addresses = Arc<[SocketAddr]>;

/// Messages that fit into one mailbox.
pub const MAILBOX_MESSAGES_MAX: usize = 256;

/// Targets in one message, so that a large change is spread over ticks.
pub const TARGETS_PER_MESSAGE_MAX: usize = 500;

/// Targets in one `FromShard::HandOver`: what a shard prepares in one turn.
pub const HANDOVERS_PER_MESSAGE_MAX: usize = 64;

/// Number of a shard, from 0.
pub type ShardIndex = usize;

/// What the control loop tells a shard.
#[derive(Debug)]
pub enum ToShard {
    /// Scrape these in the slots that are this node's. A target with a known key replaces the one
    /// before, at once or, if its slots begin where those of the one before end, then; it keeps its
    /// state.
    Add(Vec<Assignment>),
    /// Stop scraping these targets.
    Remove(Vec<Removal>),
    /// What the nodes before knew of targets that are scraped here, or will be.
    Restore(Vec<Arc<Scrape>>),
    /// What targets of this shard had last in the log of a former number of shards.
    FormerScrapes(Vec<Arc<Scrape>>),
    /// All shards have sent this endpoint what they have of former logs of that age.
    FormerSent {
        /// Its identity.
        endpoint: String,
        /// Which change of the number of shards they are from.
        generation: u64,
    },
    /// Another node has handed these targets over: what is logged of them is not sent before it has
    /// sent its own.
    HoldBack {
        /// Which handover.
        handover: u64,
        /// Their keys.
        targets: Arc<[u64]>,
        /// From which record on; `None`: from now on.
        from: Option<Position>,
        /// Where that is.
        at: oneshot::Sender<Position>,
    },
    /// The node that handed over has sent everything, but to these endpoints.
    LetGo {
        /// Which handover.
        handover: u64,
        /// Identities of endpoints; empty: it is not waited for any more.
        lacking: Arc<[String]>,
    },
    /// Asks where the log ends.
    LogEnd(oneshot::Sender<Position>),
    /// Asks which endpoints lack something from before each of these places of the log.
    Lacking(Arc<[Vec<Position>]>, oneshot::Sender<Vec<Vec<String>>>),
    /// Begin no scrape until told to go on.
    Hold,
    /// Begin scrapes again, after `Hold` or `FromShard::StoodStill`: also those of slots that are
    /// current still.
    GoOn,
    /// The endpoints in force, with their network sides.
    Endpoints(Vec<EndpointLink>),
    /// Answer to `FromShard::Resolve`.
    Resolved(HostPort, Result<Addresses, String>),
    /// Answer to `FromShard::Access`.
    Access(AccessAnswer),
    /// Asks for the figures of `/metrics`.
    Figures(oneshot::Sender<ShardFigures>),
    /// Asks for the state of all targets.
    Statuses(oneshot::Sender<Vec<TargetStatus>>),
    /// Asks for the state of the targets with these keys.
    StatusesOf(Vec<u64>, oneshot::Sender<Vec<TargetStatus>>),
    /// Asks what targets cost: those with these places, and the dear ones.
    Costs(Arc<[u64]>, oneshot::Sender<CostReport>),
    /// Asks how many targets there are whose slots end, those included whose last scrape here is
    /// under way, or of which another node is still to be told.
    Remaining(oneshot::Sender<usize>),
    /// Finish: flush until the deadline (milliseconds since the Unix epoch), then end.
    Stop {
        /// When to give up sending; what is left stays in the log.
        deadline_ms: i64,
    },
}

/// What a shard's targets cost, by the last scrape of each that went well.
#[derive(Debug, Default)]
pub struct CostReport {
    /// Each once.
    pub jobs: Vec<JobCost>,
    /// Targets whose cost is known.
    pub targets: u64,
    /// Of what these cost in samples a second: the sum of the logarithms to base 2.
    pub sum_of_logs: f64,
    /// Those asked for whose costs are known, and those that cost at least twice of what is usual
    /// in the shard, at most some 1,000.
    pub dear: Vec<(Arc<Target>, f32)>,
}

/// What a job's targets cost together.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct JobCost {
    /// The job.
    pub job: JobId,
    /// How many of its targets are known.
    pub targets: u64,
    /// What these cost.
    pub samples_per_s: f64,
}

/// An endpoint, and how a shard reaches its network side.
#[derive(Debug)]
pub struct EndpointLink {
    /// The settings.
    pub endpoint: Arc<Endpoint>,
    /// The channels; `None`: those that the shard has stay in force.
    pub channel: Option<EndpointChannel>,
    /// What it took before this start.
    pub form: Option<Form>,
}

/// The channels between one shard and one endpoint's network side.
#[derive(Debug)]
pub struct EndpointChannel {
    /// Requests to send. Bounded: what finds no place is kept by the shard.
    pub requests: mpsc::Sender<ShardRequest>,
    /// Answers. At most one per request sent, and allowances.
    pub answers: mpsc::UnboundedReceiver<post::ToShard>,
}

/// A target and where its samples go.
#[derive(Debug, Clone)]
pub struct Assignment {
    /// The target.
    pub target: Arc<Target>,
    /// The endpoints of its configuration.
    pub route: Arc<Route>,
    /// An error that fails every scrape without a request (`target_limit` exceeded).
    pub forced_error: Option<ForcedError>,
    /// Which slots are this node's.
    pub slots: OwnSlots,
}

/// The slots of a target that a node scrapes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnSlots {
    /// The first slot time, in ms since the Unix epoch. A slot that is current and not before it is
    /// scraped at once; those between it and the first scrape are missed.
    pub from_ms: i64,
    /// The node before did not give it away: what was missed is counted apart.
    pub after_crash: bool,
    /// Where they end; `None`: as far as is known, nowhere.
    pub until: Option<Until>,
}

/// The end of a node's slots of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Until {
    /// Slots at or after this time, in ms since the Unix epoch, are not this node's.
    pub at_ms: i64,
    /// What becomes of the target's series.
    pub series: Ending,
}

/// Why every scrape of a target fails without a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedError {
    /// For metrics.
    pub cause: &'static str,
    /// For people.
    pub message: Arc<str>,
}

/// A target that is no longer to be scraped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// Its key.
    pub key: u64,
    /// What becomes of its series.
    pub series: Ending,
}

/// What becomes of the series of a target that is not scraped here any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// They get end markers two slots later, unless the target comes back until then.
    End,
    /// A target with the same labels and another URL takes its place: its series go on there, and
    /// end markers would come between their samples.
    Succeeded,
    /// Another node goes on with them; if its name is given, it gets what is known of them.
    Move(Option<Arc<str>>),
}

/// What a shard tells the control loop.
#[derive(Debug)]
pub enum FromShard {
    /// The shard runs.
    Ready,
    /// A host name is to be resolved; the answer is `ToShard::Resolved`.
    Resolve(HostPort),
    /// A job's credentials are to be read; the answer is `ToShard::Access`.
    Access(ClientKey),
    /// For another node: what is known of targets that it is going to scrape. At most
    /// `HANDOVERS_PER_MESSAGE_MAX`, without values.
    HandOver {
        /// The node's name.
        to: Arc<str>,
        /// One a target.
        scrapes: Vec<Arc<Scrape>>,
    },
    /// What targets of any shard had last in the log of a former number of shards. At most
    /// `HANDOVERS_PER_MESSAGE_MAX`.
    FormerScrapes(Vec<Arc<Scrape>>),
    /// The shard has sent this endpoint what it has of former logs of that age.
    FormerSent {
        /// Its identity.
        endpoint: String,
        /// Which change of the number of shards they are from.
        generation: u64,
    },
    /// The shard did not run for longer than `standstill_ms`: others may have taken its targets. It
    /// begins no scrape until `ToShard::GoOn`.
    StoodStill,
    /// The shard has ended; `Err` says why if it was not asked to.
    Stopped(Result<(), String>),
}

/// The HTTP client of one or more jobs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClientKey {
    /// Its settings.
    pub config: Arc<HttpClientConfig>,
    /// Where token requests may lead; `None`: anywhere.
    pub networks: Option<Arc<Networks>>,
    /// Whether certificates are to be loaded.
    pub needs_tls: bool,
}

/// What the control thread has read for a client.
#[derive(Debug)]
pub struct AccessAnswer {
    /// Which one.
    pub key: ClientKey,
    /// What to scrape with, or why scrapes fail.
    pub access: Result<Arc<Access>, String>,
    /// It will never be another.
    pub is_final: bool,
    /// Only held by the shard, so that tokens and TLS settings live as long as their targets.
    pub source: Arc<Credentials>,
}

/// A host name, and the port that the addresses are to have.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// Host name.
    pub host: Arc<str>,
    /// TCP port.
    pub port: u16,
}
