//! Defines what [`Custody`](crate::Custody) has its caller do, and the outcomes that it gets back.

use crate::catalog::{Lent, Scrapes};
use crate::fences::{SavedFences, Targets};
use crate::protocol::{LogId, Mark, MovedLog, Notice, Outcome, Passage, Progress};
use crate::watch::{Status, Watch};
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_config::Destination;
use ringscrape_remote_write::internal::{Awaited, QueueState};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Ties a reply to what it answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(crate) u64);

/// Something for the caller to do. Each one with a ticket needs exactly one reply, which is
/// `Failed` or the one named here. Those for one log's shards must reach them in order.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum Effect {
    /// Ask all shards of a log.
    AskShards(Ticket, LogId, ShardQuestion),
    /// Open the fence with this number in a log's shards.
    Release(LogId, u64, Opening),
    /// Tell the node's own shards about the targets of these last scrapes.
    TellShards(ShardNews, Scrapes),
    /// Send encoded last scrapes to a node, for its `Custody::take_over`. `Done` or `Undelivered`.
    Deliver(Ticket, String, Passage, Vec<u8>),
    /// Ask a node's jobs how to scrape these targets. `Lent`.
    Borrow(Ticket, String, Vec<(u64, String)>),
    /// Ask the jobs of all these nodes at once who owns these targets. `Owners`.
    AskOwners(Ticket, Vec<String>, Vec<(u64, String)>),
    /// Call `Custody::take_lent` and `Custody::settle`, which need the jobs.
    Settle,
    /// Ask the node of this name, which passes the question to `Custody::answer`.
    AskPeer(Ticket, String, Question),
    /// Close the stream of the `AskPeer` with this ticket. That still needs its reply.
    Withdraw(Ticket),
    /// Send `Question::Hear` to all these nodes, without waiting for one after the other. `Told`.
    Tell(Ticket, Vec<String>, Notice),
    /// List the other members, in random order. `Members`.
    ListMembers(Ticket),
    /// Replace a log's `handovers.json`, durably. `Done`.
    SaveFences(Ticket, LogId, SavedFences),
    /// Replace `moved-logs.json`, durably. `Done`.
    SaveMoves(Ticket, Vec<MovedLog>),
    /// Have `node` adopt a copy of a log under `id`. `Done` once that is on its disk, and
    /// `Unsupported` if it refuses with `LACKS_ENDPOINT`.
    Copy {
        ticket: Ticket,
        log: LogId,
        node: String,
        id: String,
        /// Its `handovers.json`, which a full disk may not have taken.
        fences: SavedFences,
        /// Whether the node may take it without having all of its endpoints.
        may_keep: bool,
    },
    /// Delete what has arrived of the log with this id.
    Abandon(String),
    /// Give up a log that has moved. Delete an adopted one: `Done`. Mark the node's own as sent:
    /// `Positions`, at which the next run begins.
    Discard(Ticket, LogId),
    /// The outcome of the call that returned this ticket. It needs no reply.
    Finished(Ticket, Reply),
    /// Tell the operator.
    Note(Note),
}

/// How far a fence opens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Opening {
    /// For all, and for good.
    Whole,
    /// For all, but the shards remember it, so that it can close again.
    OnTrial,
    /// For all but these endpoints and tenants.
    AllBut(Arc<[String]>),
}

impl Opening {
    pub(crate) fn all_but(lacking: &[String]) -> Self {
        match lacking {
            [] => Self::Whole,
            _ => Self::AllBut(lacking.into()),
        }
    }

    /// The list that the shards take. They forget a fence only if it is empty, so a trial has an
    /// entry that names no endpoint.
    pub fn lacking(&self) -> Arc<[String]> {
        match self {
            Self::Whole => Arc::default(),
            Self::OnTrial => ["\0on trial".to_owned()].into(),
            Self::AllBut(lacking) => lacking.clone(),
        }
    }
}

/// What has become of some targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardNews {
    /// They come to this node.
    TakeOver,
    /// They have gone on to another at this time.
    PassedOn(i64),
    /// Their new owner has not got their handover.
    NotHandedOver,
    /// They no longer exist, so their series need staleness markers.
    Ended,
}

/// A message to another node. Each variant names the [`Reply`] that it gets.
#[derive(Debug, Clone, PartialEq)]
pub enum Question {
    /// How far are the node's logs sent? `Status`, once there is news. Older releases ask the next
    /// five questions instead.
    Watch(Watch),
    /// What are the marks for the fences with these ids? `Marks`, as far as known, or `Sent`.
    Marks(LogId, Vec<u64>),
    /// Which endpoints and tenants lack records before each mark? `Lacking`, or `Sent`.
    Lacking(LogId, Vec<Mark>),
    /// Is the log being sent, and if not, why? `Progress`.
    Progress(LogId),
    /// Which logs has the node given away? `MovedLogs`.
    MovedLogs,
    /// Which of its endpoints may have other identities on other nodes? `Destinations`.
    Destinations,
    /// For which endpoints and tenants does any of its logs get 429 or 5xx? `PutOff`.
    PutOff,
    /// Which notices has it heard lately? `Notices`.
    Notices,
    /// The notice of a stopping node. `Done`.
    Hear(Notice),
    /// Stop waiting for this node. `Done`.
    Forget(String),
}

/// A question to all shards of a log. Replies have one item for each shard.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum ShardQuestion {
    /// Close a fence at `from`, or else at the log's end. `Positions`, at which it is.
    Hold {
        fence: u64,
        targets: Targets,
        from: Option<Arc<[Position]>>,
    },
    /// Where does the log end? `Positions`.
    End,
    /// Which endpoints and tenants lack records that each of these fences waits for? `ShardsLack`.
    Lacking(Arc<[Awaited]>),
    /// Which are stalled, or are sending samples from before this time? `ShardStates`.
    Behind(i64),
}

/// The state of one shard's queues.
#[derive(Debug, Clone)]
pub struct ShardState {
    /// The endpoints and tenants that are behind.
    pub behind: Vec<String>,
    /// Whether an endpoint or a tenant has samples, and none has been taken in this run.
    pub awaits_first_success: bool,
    /// The queues of all endpoints.
    pub endpoints: Vec<QueueState>,
}

/// Another member of the cluster.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Whether it is active, or has been heard lately and is not dead.
    pub is_running: bool,
    /// Whether it has a share of the targets.
    pub is_active: bool,
    /// Whether its release says what became of its logs when it stops.
    pub sends_notices: bool,
}

/// The outcome of an [`Effect`], or of a call that returned a ticket.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum Reply {
    Done,
    /// There was no answer, or it cannot be done now.
    Failed,
    /// The peer's release does not know the question.
    Unsupported,
    /// Why a node has not confirmed last scrapes.
    Undelivered(String),
    Lent(Vec<Lent>),
    /// By node, and then by target. A silent node has no items, and an older release is left out.
    Owners(Vec<Vec<Owner>>),
    Positions(Vec<Position>),
    /// By shard, and then by mark.
    ShardsLack(Vec<Vec<Vec<String>>>),
    ShardStates(Vec<ShardState>),
    Members(Vec<Member>),
    /// The nodes that have confirmed a notice.
    Told(BTreeSet<String>),
    Status(Status),
    Marks(Vec<Mark>),
    /// By mark.
    Lacking(Vec<Vec<String>>),
    /// By the identities of the endpoints that have unsent samples or closed fences.
    Progress(BTreeMap<String, Progress>),
    /// The adopted log is not on the node: it has been sent, or it has moved on.
    Sent,
    PutOff(Vec<Outcome>),
    MovedLogs(Vec<MovedLog>),
    Destinations(Vec<Destination>),
    /// With the times at which they were heard, oldest first.
    Notices(Vec<(i64, Notice)>),
}

/// Something that the operator should know.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum Note {
    /// Samples have waited for this node for some seconds.
    Holding { node: String },
    /// A fence was opened, although the node may not have sent its samples.
    GaveUp { node: String, reason: &'static str },
    /// An adopted log of this node is deleted with a backlog for which no endpoint was found.
    Expired { node: String },
    /// This node has not got a handover, for this reason.
    NotHandedOver(String, String),
    /// No peer has taken the log, so it stays on this disk.
    NotAdopted(LogId),
    /// A peer has the log, but it also stays here, because not all nodes can learn of that.
    KeptToo,
    /// Copying takes so long that the process may be killed first.
    SlowMove,
}
