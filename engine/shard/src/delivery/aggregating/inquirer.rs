//! Lets the cluster's tasks carry inquiries and their responses between the aggregators of
//! different nodes.

use super::ThreadMessage;
use ringscrape_aggregation::Aggregator;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, mpsc};
use tokio::sync::{Notify, oneshot};

/// A handle for calling the aggregator's thread, which is started when the first rule is
/// configured.
#[derive(Clone, Default)]
pub struct Inquirer {
    pub(super) thread: Arc<OnceLock<mpsc::Sender<ThreadMessage>>>,
    pub(super) has_inquiry: Arc<Notify>,
}

impl Inquirer {
    /// Waits until the aggregator has an inquiry for the other nodes, and returns it.
    pub async fn inquiry(&self) -> Vec<u8> {
        loop {
            match self.call(|aggregator| aggregator.inquiry()).await.flatten() {
                Some(inquiry) => return inquiry,
                None => self.has_inquiry.notified().await,
            }
        }
    }

    /// Returns the response to another node's inquiry, which is empty if this node has no rules.
    /// `discovered` has the keys of the requested targets that this node has discovered.
    pub async fn respond(&self, inquiry: Vec<u8>, discovered: BTreeSet<u64>) -> Vec<u8> {
        let response = self.call(move |aggregator| {
            aggregator.respond(
                &inquiry,
                &|key| discovered.contains(&key),
                crate::clock::now_ms(),
            )
        });
        response.await.unwrap_or_default()
    }

    /// Passes the peers' responses to an inquiry to the aggregator. `silent` names the peers that
    /// did not respond.
    pub async fn receive_responses(
        &self,
        inquiry: Vec<u8>,
        responses: Vec<Vec<u8>>,
        silent: Vec<String>,
    ) {
        self.call(move |aggregator| {
            aggregator.receive_responses(&inquiry, &responses, &silent, crate::clock::now_ms())
        })
        .await;
    }

    /// Whether a promised snapshot is still on its way to or from this node, so that the node
    /// should not stop yet.
    pub async fn has_open_promises(&self) -> bool {
        self.call(|aggregator| aggregator.has_open_promises(crate::clock::now_ms()))
            .await
            == Some(true)
    }

    pub(super) async fn call<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Aggregator) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let work =
            ThreadMessage::Call(Box::new(|aggregator| drop(sender.send(action(aggregator)))));
        self.thread.get()?.send(work).ok()?;
        result.await.ok()
    }
}
