//! Defines what a node learns about its cluster from a store that all nodes share, in place of
//! `--cluster.join-addresses` and `--cluster.key-file`.

use ringscrape_cluster::Node;
use ringscrape_cluster::packet::{Key, Keys};
use std::net::SocketAddr;
use tokio::sync::watch;

/// The cluster's key and its other nodes. It has no `Debug`, so that the key cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Directory {
    /// The key that the nodes have agreed on.
    pub key: Key,
    /// Nodes that were alive recently.
    pub addresses: Vec<SocketAddr>,
}

/// A gossip thread's link to the store.
pub struct DirectoryLink {
    /// `None` until this node is listed in the store, or has given up waiting for it.
    pub directory: watch::Receiver<Option<Directory>>,
    /// The key to use until the store has provided one.
    pub initial_key: Key,
    /// Whether the cluster was asked for by the configuration file, and not by
    /// `--cluster.enabled`. Then the node listens on all interfaces, and always has a key.
    pub is_implied: bool,
}

/// Watches the store's key and list of nodes for the gossip loop.
pub(super) struct DirectoryWatcher {
    directory: watch::Receiver<Option<Directory>>,
    /// The key in use, if it comes from the store; `None` if the node uses a key file or no key.
    key: Option<Key>,
}

impl DirectoryWatcher {
    pub(super) fn new(directory: watch::Receiver<Option<Directory>>, key: Option<Key>) -> Self {
        Self { directory, key }
    }

    /// Waits for a change; for ever if there is no store. Cancel safe.
    pub(super) async fn changed(listing: &mut Option<Self>) {
        if let Some(listing) = listing
            && listing.directory.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// The addresses of the other nodes; `None` until the store has responded.
    pub(super) fn addresses(&self) -> Option<Vec<SocketAddr>> {
        Some(self.directory.borrow().as_ref()?.addresses.clone())
    }

    /// Gives `node` the store's key if that has changed, and returns whether it has.
    pub(super) fn update_key(&mut self, node: &mut Node, cluster_name: &str) -> bool {
        let stored = self
            .directory
            .borrow()
            .as_ref()
            .map(|directory| directory.key);
        let Some(key) = stored.filter(|key| self.key.is_some_and(|current| current != *key)) else {
            return false;
        };
        self.key = Some(key);
        node.set_keys(Keys::new(cluster_name, &[key]));
        true
    }
}
