//! Holds the gossip protocol's state machine (`Node`) and the counters that the gossip loop shares
//! with the tasks that serve TCP connections.

use super::mailbox::{FromGossip, StoreSlot, StreamCounters};
use rand::rngs::StdRng;
use ringscrape_cluster::Now;
use ringscrape_cluster::node::{Node, Outbox};
use ringscrape_runtime::clock;
use tokio::sync::mpsc;

/// Reads the wall clock and the monotonic clock.
pub(super) fn now() -> Now {
    Now {
        unix_ms: clock::now_ms(),
        monotonic_ms: clock::monotonic_ms(),
    }
}

/// The gossip protocol's state machine (`Node`) and other state that the gossip loop shares with
/// the tasks that serve TCP connections. No task keeps it borrowed while it waits.
pub(super) struct GossipState {
    pub(super) node: Node,
    pub(super) outbox: Outbox,
    pub(super) streams: StreamCounters,
    pub(super) rng: StdRng,
    pub(super) control: mpsc::Sender<FromGossip>,
    /// The fraction of incoming streams to drop, for fault injection in tests.
    pub(super) drop_fraction: f64,
    pub(super) store: StoreSlot,
    pub(super) join_round: Option<JoinRound>,
}

/// The progress of one attempt to contact all join addresses.
pub(super) struct JoinRound {
    pub(super) number: u64,
    /// Whether `--cluster.max-join-peers` has left out some addresses.
    pub(super) is_partial: bool,
    pub(super) pending_count: usize,
    pub(super) response_count: usize,
    pub(super) refusals: Vec<String>,
}
