//! Defines the messages between the control loop and the gossip thread.
//!
//! Both channels (mailboxes) are bounded. The control loop waits if the thread's mailbox is full,
//! but the thread never waits for the control loop. Instead it queues ownership updates
//! (`Timeline`) and events (see `waiting`). Other nodes' requests wait in their streams.
//! Those for the configuration store have their own mailbox.

use ringscrape_cluster::node::Counters;
use ringscrape_cluster::state::{DesiredState, Event, ForgetError, Snapshot};
use ringscrape_cluster::timeline::Timeline;

use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};

/// The capacity of each mailbox, in messages.
pub const GOSSIP_MESSAGES_MAX: usize = 256;
/// The most events that may wait for space in the control loop's mailbox.
pub(crate) const EVENTS_WAITING_MAX: usize = 1_024;

/// What the control loop tells the gossip thread.
#[derive(Debug)]
pub enum ToGossip {
    /// The state that this node proposes to the cluster.
    DesiredState(DesiredState),
    /// Sets how many ms this node waits, while cut off from the majority, before it forgets
    /// unresponsive members.
    ForgetAfter(u64),
    /// Declares the named member dead, if it is unresponsive.
    Forget(String, oneshot::Sender<Result<(), ForgetError>>),
    /// Requests the data for status pages and metrics.
    Status(oneshot::Sender<GossipStatus>),
    /// The shard (scraping thread) with this index was stalled and asks to resume scraping. It may
    /// resume unless the whole process was stalled too, in which case other nodes may own its
    /// targets by now.
    ShardPaused(usize),
    /// Hands targets over to another node.
    HandOver {
        /// The name of the new owner.
        to: Arc<str>,
        /// The encoded state of each target's last scrape; at most `HANDOVER_BYTES_MAX` bytes.
        bytes: Vec<u8>,
        /// Receives the new owner's acknowledgement, or the reason why the handover failed.
        done: oneshot::Sender<Result<(), String>>,
    },
    /// Sends a request to another node, which replies to it.
    Ask {
        /// The name of the node to ask.
        to: Arc<str>,
        /// The encoded request; at most `ANSWER_BYTES_MAX` bytes.
        question: Vec<u8>,
        /// Receives the node's response, or the reason why there is none.
        answer: oneshot::Sender<Result<Vec<u8>, String>>,
    },
    /// Announces that this node stops, and ends the thread.
    Stop,
}

/// Sends a message to the gossip thread and waits for its reply.
///
/// # Errors
/// The thread has ended.
pub async fn request<T>(
    mailbox: &mpsc::Sender<ToGossip>,
    message: impl FnOnce(oneshot::Sender<T>) -> ToGossip,
) -> Result<T, String> {
    let ended = || "the gossip thread has ended".to_owned();
    let (reply, replied) = oneshot::channel();
    mailbox.send(message(reply)).await.map_err(|_| ended())?;
    replied.await.map_err(|_| ended())
}

/// Sends a request to the node `to` through the gossip thread, and returns its reply.
///
/// # Errors
/// The node cannot be reached, or refuses the request.
pub async fn ask_peer(
    mailbox: mpsc::Sender<ToGossip>,
    to: Arc<str>,
    query: Vec<u8>,
) -> Result<Vec<u8>, String> {
    let message = |reply| ToGossip::Ask {
        to,
        question: query,
        answer: reply,
    };
    request(&mailbox, message).await?
}

/// What the gossip thread tells the control loop.
#[derive(Debug)]
pub enum FromGossip {
    /// Who owns which targets, now and after agreed changes. It replaces the previous `Timeline`.
    Timeline(Arc<Timeline>),
    /// A cluster event. Ownership changes (`Event::TimelineChanged`) are sent as
    /// `FromGossip::Timeline` instead.
    Event(Event),
    /// The stalled shard (scraping thread) with this index may resume scraping. Any ownership
    /// changes that it missed were sent before this message.
    ResumeShard(usize),
    /// Another node hands targets over, and waits for the acknowledgement.
    HandOver {
        /// The name of the previous owner.
        from: Arc<str>,
        /// The encoded state of each target's last scrape.
        bytes: Vec<u8>,
        /// The channel for sending the acknowledgement. Dropping it refuses the handover.
        taken: oneshot::Sender<Result<(), String>>,
    },
    /// A request from another node, which waits for the reply.
    Question {
        /// The name of the asking node.
        from: Arc<str>,
        /// The encoded request.
        bytes: Vec<u8>,
        /// The channel for sending the reply. Dropping it refuses the request.
        answer: oneshot::Sender<Result<Vec<u8>, String>>,
    },
    /// The thread has ended, because the cluster refused this node or because of a fatal error.
    Failed(String),
}

/// A request from another node's configuration store.
#[derive(Debug)]
pub struct StoreQuestion {
    /// The encoded request.
    pub bytes: Vec<u8>,
    /// The channel for sending the reply. Dropping it refuses the request.
    pub answer: oneshot::Sender<Result<Vec<u8>, String>>,
}

/// The channel for other nodes' requests to the configuration store. It is set once this node has a
/// store that is replicated by gossip.
pub type StoreSlot = Arc<OnceLock<mpsc::Sender<StoreQuestion>>>;

/// The gossip data that status pages and metrics show.
#[derive(Debug)]
pub struct GossipStatus {
    /// The members and their states.
    pub snapshot: Snapshot,
    /// The node's traffic counters.
    pub counters: Counters,
    /// The counters of TCP streams and of failures.
    pub streams: StreamCounters,
    /// When the status was taken, in ms since the Unix epoch.
    pub now_ms: i64,
}

/// Counters of this node's TCP streams and network failures since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamCounters {
    /// Streams that are currently open, in both directions.
    pub open: u64,
    /// Streams that ended with an error.
    pub failed: u64,
    /// Streams that were not accepted because too many were open.
    pub turned_away: u64,
    /// Datagrams that the operating system refused to send.
    pub datagrams_unsent: u64,
    /// Attempts to join in which no join address responded.
    pub join_rounds_failed: u64,
}
