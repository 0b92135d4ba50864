//! The control loop's interface to the gossip thread and, through it, to other nodes.

use crate::api::cluster::peers::{Answering, Peers};
use crate::gossip::{self, ClusterOptions, FromGossip, GossipStatus, GossipThread, ToGossip};
use crate::service::store::GossipLinks;
use crate::task;
use ringscrape_cluster::state::ForgetError;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest that `forget` waits for the failure detector; less than the command line's timeout.
const FORGET_WAIT_MS_MAX: u64 = 10_000;
const FORGET_POLL: Duration = Duration::from_millis(100);

/// The control loop's handle to the gossip thread.
pub(crate) struct Gossip {
    pub(crate) thread: GossipThread,
    pub(crate) options: ClusterOptions,
    pub(crate) messages: mpsc::Receiver<FromGossip>,
}

impl Gossip {
    /// Connects this node's store of configurations to those of the other nodes.
    pub(crate) fn store_links(&self) -> GossipLinks {
        GossipLinks::new(&self.thread)
    }

    pub(super) async fn receive(&mut self) -> FromGossip {
        let message = self.messages.recv().await;
        message.unwrap_or_else(|| FromGossip::Failed("the gossip thread has ended".to_owned()))
    }

    pub(super) async fn send(&self, message: ToGossip) {
        // Ignore the error: if the thread has ended, `receive` reports it.
        let _ = self.thread.mailbox.send(message).await;
    }

    pub(super) fn peers(&self) -> Arc<dyn Peers> {
        let mailbox = self.thread.mailbox.clone();
        Arc::new(GossipPeers { mailbox })
    }

    /// The members and the traffic counters; `None` if the thread does not answer.
    pub(super) fn status(&self) -> impl Future<Output = Option<GossipStatus>> + Send + use<> {
        let mailbox = self.thread.mailbox.clone();
        async move {
            let asked = gossip::request(&mailbox, ToGossip::Status);
            tokio::time::timeout(STATUS_TIMEOUT, asked).await.ok()?.ok()
        }
    }

    /// Declares an unresponsive member dead. A member killed a moment ago still looks alive, so the
    /// failure detector gets some time before the request is refused.
    pub(in crate::control) fn forget(
        &self,
        node: String,
        answer: oneshot::Sender<Result<(), String>>,
    ) {
        let mailbox = self.thread.mailbox.clone();
        let wait_ms = (3 * self.options.detection_time_ms).min(FORGET_WAIT_MS_MAX);
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        task::spawn(async move {
            let result = loop {
                let forget = |reply| ToGossip::Forget(node.clone(), reply);
                match gossip::request(&mailbox, forget).await {
                    Ok(Err(ForgetError::StillAnswers)) if Instant::now() < deadline => {
                        tokio::time::sleep(FORGET_POLL).await
                    }
                    Ok(result) => break result,
                    Err(_) => return,
                }
            };
            let _ = answer.send(result.map_err(|error| format!("cannot forget {node:?}: {error}")));
        });
    }
}

/// Reaches other nodes through the gossip thread's streams.
#[derive(Debug)]
struct GossipPeers {
    mailbox: mpsc::Sender<ToGossip>,
}

impl Peers for GossipPeers {
    fn ask(&self, node: &str, question: Vec<u8>) -> Answering {
        let mailbox = self.mailbox.clone();
        Box::pin(gossip::ask_peer(mailbox, node.into(), question))
    }
}
