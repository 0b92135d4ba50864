//! Defines the side effects that [`Custody`](crate::Custody) asks its caller to perform, and the
//! replies that report their outcomes.

use crate::catalog::{LastScrapes, LentTarget};
use crate::fences::{SavedFences, TargetsByShard};
use crate::protocol::{
    FenceMark, HandoverKind, MovedWal, SendOutcome, SendProgress, StopNotice, WalId,
};
use crate::watch::{Watch, WatchResponse};
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_config::Destination;
use ringscrape_remote_write::internal::{FenceWait, QueueState};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A correlation id, which ties a reply to the effect or the call that it belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(crate) u64);

/// A side effect for the caller to perform. Each effect with a ticket needs exactly one reply:
/// either `Reply::Failed`, or the reply that its variant names. Effects for the shards of one WAL
/// must reach them in order.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum Effect {
    /// Send a request to all shards of a WAL. The request determines the reply.
    AskShards(Ticket, WalId, ShardRequest),
    /// Open the fence with this number in a WAL's shards.
    OpenFence(WalId, u64, FenceOpening),
    /// Tell the node's own shards what has happened to the targets of these last scrapes.
    NotifyShards(HandoverEvent, LastScrapes),
    /// Send encoded last scrapes to a node, which passes them to `Custody::take_over`. The reply is
    /// `Done` or `Undelivered`.
    SendHandover(Ticket, String, HandoverKind, Vec<u8>),
    /// Ask a node for what is needed to scrape these targets, which are given by key and job. The
    /// reply is `LentTargets`.
    BorrowTargets(Ticket, String, Vec<(u64, String)>),
    /// Ask all these nodes concurrently who owns these targets. The reply is `Owners`.
    AskOwners(Ticket, Vec<String>, Vec<(u64, String)>),
    /// Call `Custody::take_lent_targets` and then `Custody::resolve_unclaimed`. The caller must do
    /// this because only it has access to the scrape jobs.
    ResolveUnclaimed,
    /// Send a request to the named node, which passes it to `Custody::respond`.
    AskPeer(Ticket, String, PeerRequest),
    /// Cancel the `AskPeer` with this ticket by closing its stream. That `AskPeer` still needs a
    /// reply.
    CancelRequest(Ticket),
    /// Send `PeerRequest::Notify` to all these nodes concurrently. The reply is `NoticeConfirmed`.
    BroadcastNotice(Ticket, Vec<String>, StopNotice),
    /// List the other members of the cluster, in random order. The reply is `Members`.
    ListMembers(Ticket),
    /// Durably replace a WAL's `handovers.json`. The reply is `Done`.
    SaveFences(Ticket, WalId, SavedFences),
    /// Durably replace `moved-logs.json`. The reply is `Done`.
    SaveMoves(Ticket, Vec<MovedWal>),
    /// Copy a WAL to `node`, which adopts it under `id`. The reply is `Done` once the copy is on
    /// that node's disk, and `Unsupported` if the node refuses with `REFUSAL_MISSING_ENDPOINT`.
    CopyWal {
        ticket: Ticket,
        wal: WalId,
        node: String,
        id: String,
        /// The content of the WAL's `handovers.json`. It is passed here because the file is out of
        /// date if the disk is full.
        fences: SavedFences,
        /// Whether the node may adopt the WAL even if some of the WAL's endpoints are not
        /// configured there.
        allows_missing_endpoints: bool,
    },
    /// Delete the partly received copy of the WAL with this id.
    DeletePartialWal(String),
    /// Discard the local copy of a WAL that a peer has adopted. If this node had adopted the WAL
    /// itself, delete it and reply `Done`. If it is the node's own WAL, mark it as sent and reply
    /// with the `Positions` at which the next run starts.
    DiscardWal(Ticket, WalId),
    /// Delivers the result of the earlier call to `Custody` that returned this ticket. It needs no
    /// reply.
    Finished(Ticket, Reply),
    /// Write a message for the operator to the log.
    Log(LogEvent),
}

/// For which endpoints and tenants a fence stops holding samples back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceOpening {
    /// The fence opens for all endpoints and tenants, and is removed.
    Full,
    /// The fence opens for all endpoints and tenants, but the shards remember it so that it can
    /// close again.
    OnTrial,
    /// The fence stays closed for the listed endpoints and tenants, and opens for all others.
    AllBut(Arc<[String]>),
}

impl FenceOpening {
    pub(crate) fn all_but(unacknowledged: &[String]) -> Self {
        match unacknowledged {
            [] => Self::Full,
            _ => Self::AllBut(unacknowledged.into()),
        }
    }

    /// The endpoints and tenants for which the fence stays closed, in the form that the shards
    /// expect. Shards remove a fence whose list is empty, so `OnTrial` yields a placeholder that
    /// matches no endpoint.
    pub fn unacknowledged(&self) -> Arc<[String]> {
        match self {
            Self::Full => Arc::default(),
            Self::OnTrial => ["\0on trial".to_owned()].into(),
            Self::AllBut(unacknowledged) => unacknowledged.clone(),
        }
    }
}

/// What has happened to targets that were being handed over. The shards are notified of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverEvent {
    /// This node has received the targets' handover.
    TakenOver,
    /// This node has passed the targets on to another node at this time, or has found that their
    /// handover was misdirected.
    PassedOn(i64),
    /// The handover to the targets' new owner has failed.
    NotHandedOver,
    /// The targets no longer exist, so their series need staleness markers.
    Ended,
}

/// A message to another node. Each variant names the [`Reply`] that it gets.
#[derive(Debug, Clone, PartialEq)]
pub enum PeerRequest {
    /// Asks how far the node's WALs have been sent. The reply is `Reply::Status`, and comes once
    /// something has changed. Older releases poll with the next five requests instead.
    Watch(Watch),
    /// Asks up to which WAL positions the fences with these ids must wait. The reply is
    /// `Reply::Marks`, with the marks that are known, or `Sent`.
    Marks(WalId, Vec<u64>),
    /// Asks which endpoints and tenants have unacknowledged records before each mark. The reply is
    /// `Unacknowledged` or `Sent`.
    Unacknowledged(WalId, Vec<FenceMark>),
    /// Asks whether the WAL is being sent, and if not, why. The reply is `Reply::Progress`.
    Progress(WalId),
    /// Asks which WALs the node has given to other nodes. The reply is `MovedWals`.
    MovedWals,
    /// Asks which of the node's endpoints may have other identities on other nodes. The reply is
    /// `Destinations`.
    Destinations,
    /// Asks for which endpoints and tenants any of the node's WALs gets 429 or 5xx. The reply is
    /// `Throttled`.
    Throttled,
    /// Asks which notices of stopping nodes the node has received recently. The reply is `Notices`.
    Notices,
    /// Delivers the notice of a stopping node. The reply is `Done`.
    Notify(StopNotice),
    /// Tells the recipient to stop waiting for the named node's WALs. The reply is `Done`.
    ForgetNode(String),
}

/// A request to all shards of a WAL. Replies have one item for each shard.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum ShardRequest {
    /// Closes a fence for the targets, at the given positions or else at the WAL's end. The reply
    /// has the fence's `Positions`.
    CloseFence {
        fence: u64,
        targets: TargetsByShard,
        from: Option<Arc<[Position]>>,
    },
    /// Asks where the WAL currently ends. The reply is `Positions`.
    EndPosition,
    /// Asks, for each of these fences of other nodes, which endpoints and tenants have not
    /// acknowledged the records that it waits for. The reply is `ShardsUnacknowledged`.
    Unacknowledged(Arc<[FenceWait]>),
    /// Asks for the state of the send queues. Endpoints and tenants count as lagging if they are
    /// stalled, or are sending samples from before this time. The reply is `ShardStates`.
    QueueStates(i64),
}

/// The state of one shard's queues.
#[derive(Debug, Clone)]
pub struct ShardState {
    /// The endpoints and tenants that are stalled, or are sending samples from before the requested
    /// time.
    pub lagging: Vec<String>,
    /// Whether some endpoint or tenant has samples to send, but has had none accepted in this run.
    pub awaits_first_success: bool,
    /// The queues of all endpoints.
    pub endpoints: Vec<QueueState>,
}

/// Another member of the cluster.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Whether it has targets, or else has been heard from recently and is not declared dead.
    pub is_running: bool,
    /// Whether it has a share of the targets.
    pub is_active: bool,
    /// Whether it runs a release that announces what became of its WALs when it stops.
    pub sends_notices: bool,
}

/// The outcome of an [`Effect`], or of a call that returned a ticket.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum Reply {
    Done,
    /// There was no response, or the request cannot be served now.
    Failed,
    /// The peer's release does not know the request.
    Unsupported,
    /// The peer has not confirmed a handover, for this reason.
    Undelivered(String),
    LentTargets(Vec<LentTarget>),
    /// Who owns each target, indexed by the node that was asked and then by target. The list of a
    /// node that did not respond is empty, and nodes of older releases are left out.
    Owners(Vec<Vec<Owner>>),
    /// One WAL position for each shard.
    Positions(Vec<Position>),
    /// The endpoints and tenants with unacknowledged records, indexed by shard and then by mark.
    ShardsUnacknowledged(Vec<Vec<Vec<String>>>),
    ShardStates(Vec<ShardState>),
    Members(Vec<Member>),
    /// The nodes that have confirmed a notice.
    NoticeConfirmed(BTreeSet<String>),
    Status(WatchResponse),
    Marks(Vec<FenceMark>),
    /// For each requested mark, the endpoints and tenants with unacknowledged records before it.
    Unacknowledged(Vec<Vec<String>>),
    /// The progress of each endpoint that has unsent samples or closed fences, by its identity.
    Progress(BTreeMap<String, SendProgress>),
    /// The adopted WAL is not on the node: it has been sent, or it has moved on.
    Sent,
    Throttled(Vec<SendOutcome>),
    MovedWals(Vec<MovedWal>),
    Destinations(Vec<Destination>),
    /// The notices that the peer has received, each with the time of receipt, oldest first.
    Notices(Vec<(i64, StopNotice)>),
}

/// An event that is logged for the operator.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum LogEvent {
    /// Samples have been held back for some seconds, because they wait for a WAL on the named node.
    WaitingForNode { node: String },
    /// A fence was opened, although the node may not have sent its samples.
    GaveUpWaiting { node: String, reason: &'static str },
    /// An adopted WAL of this node is deleted with a backlog for which no endpoint was found.
    BacklogExpired { node: String },
    /// A handover to the named node has failed. The second field is the reason.
    NotHandedOver(String, String),
    /// No peer has taken the WAL, so it stays on this disk.
    WalNotAdopted(WalId),
    /// A peer has adopted the WAL, but this node keeps its copy because some nodes may not learn of
    /// the move.
    WalMoveUnconfirmed,
    /// Copying the WALs to peers takes so long that the process may be killed before it is done.
    SlowWalMove,
}
