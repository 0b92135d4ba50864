//! Connects the store to the gossip thread, which supplies the member list and carries requests
//! between nodes.

use crate::kv::protocol::Boxed;
use ringscrape_cluster::store::Members;
use ringscrape_gossip::{GossipThread, StoreQuestion, StoreSlot, ToGossip, ask_peer, request};
use ringscrape_runtime::clock;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The maximum number of queued requests from other members. Further ones wait in their streams.
const REQUESTS_MAX: usize = 64;

pub(crate) type BoxFuture<T> = Boxed<'static, T>;

/// The store's connection to the other cluster members. Tests replace it with an in-memory network.
pub(crate) trait PeerTransport: Send + Sync + 'static {
    /// The name of this node.
    fn node_name(&self) -> &Arc<str>;
    /// The current members, or why they are unknown.
    fn members(&self) -> BoxFuture<Result<Members, String>>;
    /// Sends a request to another member and returns its response.
    fn send_request(&self, to: &Arc<str>, query: Vec<u8>) -> BoxFuture<Result<Vec<u8>, String>>;
}

/// The store's connection to the cluster, through this node's gossip thread.
#[derive(Debug, Clone)]
pub struct GossipLinks {
    node_name: Arc<str>,
    mailbox: mpsc::Sender<ToGossip>,
    slot: StoreSlot,
}

impl GossipLinks {
    /// Creates a connection that uses a running gossip thread.
    pub fn new(thread: &GossipThread) -> Self {
        Self {
            node_name: thread.name.clone(),
            mailbox: thread.mailbox.clone(),
            slot: thread.store.clone(),
        }
    }

    /// Subscribes to the requests of other members. Only the first call succeeds.
    pub fn questions(&self) -> Option<mpsc::Receiver<StoreQuestion>> {
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        self.slot.set(sender).ok().map(|()| receiver)
    }
}

impl PeerTransport for GossipLinks {
    fn node_name(&self) -> &Arc<str> {
        &self.node_name
    }

    fn members(&self) -> BoxFuture<Result<Members, String>> {
        let mailbox = self.mailbox.clone();
        Box::pin(async move {
            let status = request(&mailbox, ToGossip::Status).await?;
            let members = Members::of(&status.snapshot, clock::now_ms());
            members.ok_or_else(|| "this node has not found its cluster yet".to_owned())
        })
    }

    fn send_request(&self, to: &Arc<str>, request: Vec<u8>) -> BoxFuture<Result<Vec<u8>, String>> {
        Box::pin(ask_peer(self.mailbox.clone(), to.clone(), request))
    }
}
