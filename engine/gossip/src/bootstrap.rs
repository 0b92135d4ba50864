//! Decides how long a starting node looks for an existing cluster before it bootstraps a new one.
//!
//! A node that bootstraps a second cluster scrapes every target a second time. So it waits longer
//! if it had peers before its restart, or if its join addresses do not resolve yet.

use std::path::{Path, PathBuf};
use tracing::warn;

/// How long the first node of a new cluster retries its join addresses.
const FIRST_NODE_WAIT_MS: u64 = 2_000;
/// How long a node looks for its cluster if it had peers before its restart, or if none of its join
/// addresses resolves.
const LONG_WAIT_MS: u64 = 30_000;
/// This file exists in the storage directory while the node has a live peer.
const MARKER_FILE: &str = "had-peers";

/// The evidence that a cluster may already exist, which decides how long this node waits before it
/// bootstraps a new one.
#[derive(Debug)]
pub(super) struct Bootstrap {
    path: PathBuf,
    /// Whether the node had a live peer when its previous run ended.
    had_peers: bool,
    /// Whether the marker file `had-peers` exists now.
    has_marker_file: bool,
    has_join_addresses: bool,
    /// Whether the last look-up of the join addresses gave errors and no address.
    is_unresolved: bool,
    /// How many other nodes the store of `lifecycler.ring` lists; `None` until it has responded.
    listed_peers: Option<usize>,
}

impl Bootstrap {
    pub(super) fn open(storage_path: &Path, has_join_addresses: bool) -> Self {
        let path = storage_path.join(MARKER_FILE);
        let had_peers = path.exists();
        Self {
            path,
            had_peers,
            has_marker_file: had_peers,
            has_join_addresses,
            is_unresolved: false,
            listed_peers: Some(0),
        }
    }

    pub(super) fn set_unresolved(&mut self, is_unresolved: bool) {
        self.is_unresolved = is_unresolved;
    }

    pub(super) fn set_listed_peers(&mut self, listed: Option<usize>) {
        self.listed_peers = listed;
    }

    /// Whether there is any address at which another node may be.
    pub(super) fn knows_addresses(&self) -> bool {
        self.has_join_addresses || self.listed_peers.is_some_and(|count| count > 0)
    }

    /// How long after its start the node may bootstrap a cluster if no peer responds.
    pub(super) fn delay_ms(&self) -> u64 {
        match (self.reason_to_wait(), self.knows_addresses()) {
            (Some(_), _) => LONG_WAIT_MS,
            (None, true) => FIRST_NODE_WAIT_MS,
            (None, false) => 0,
        }
    }

    /// Why this node waits longer than the first node of a new cluster would, if it does.
    pub(super) fn reason_to_wait(&self) -> Option<&'static str> {
        match (self.had_peers, self.is_unresolved) {
            (true, _) => Some("this node had peers before its restart"),
            (_, true) => Some("no join address resolves"),
            _ if self.listed_peers.is_none() => {
                Some("the store of `lifecycler.ring` has not responded")
            }
            _ => None,
        }
    }

    /// Remembers for the next start whether the node has a live peer.
    pub(super) fn set_has_peers(&mut self, has_peers: bool) {
        if std::mem::replace(&mut self.has_marker_file, has_peers) == has_peers {
            return;
        }
        let result = match has_peers {
            true => std::fs::write(&self.path, ""),
            false => std::fs::remove_file(&self.path),
        };
        if let Err(error) = result {
            warn!(path = %self.path.display(), %error, "cannot record whether this node has peers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_node_founds_a_cluster_quickly() {
        let dir = tempfile::tempdir().unwrap();
        let open = |has_join_addresses| Bootstrap::open(dir.path(), has_join_addresses);
        assert_eq!(open(false).delay_ms(), 0);
        for (listed, delay_ms) in [
            (None, LONG_WAIT_MS),
            (Some(0), 0),
            (Some(1), FIRST_NODE_WAIT_MS),
        ] {
            let mut bootstrap = open(false);
            bootstrap.set_listed_peers(listed);
            assert_eq!(bootstrap.delay_ms(), delay_ms);
        }
        let mut first = open(true);
        assert_eq!(first.delay_ms(), FIRST_NODE_WAIT_MS);
        first.set_unresolved(true);
        assert_eq!(first.delay_ms(), LONG_WAIT_MS);
        first.set_has_peers(true);
        assert_eq!(
            [open(false).delay_ms(), open(true).delay_ms()],
            [LONG_WAIT_MS; 2]
        );
        open(true).set_has_peers(false);
        assert_eq!(open(true).delay_ms(), FIRST_NODE_WAIT_MS);
    }
}
