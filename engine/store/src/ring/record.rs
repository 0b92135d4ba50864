//! Defines the one value through which the nodes of a cluster find each other, and how a node
//! changes it.

use ringscrape_cluster::packet::Key;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The most nodes that are listed. One live node is enough to find all the others.
const NODES_MAX: usize = 16;

/// A gossip key with its creation time. If two keys compete, the older one wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct DatedKey {
    pub(super) created_ms: i64,
    pub(super) bytes: Key,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    /// When the node last renewed its entry. Other nodes only check whether it changes.
    pub(super) renewed_ms: i64,
}

/// Stored as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) key: DatedKey,
    /// The most recently renewed entry comes first.
    pub(super) nodes: Vec<Entry>,
}

/// This node's own entry and the gossip key that it uses.
pub(super) struct LocalNode {
    pub(super) entry: Entry,
    pub(super) key: DatedKey,
    /// Whether the store has had this key since the process started.
    pub(super) is_key_agreed: bool,
    pub(super) is_renewal_due: bool,
}

impl LocalNode {
    /// The record that this node should store, given the one that it `found`.
    pub(super) fn updated_record(
        &self,
        found: Option<Record>,
        is_stale: impl Fn(&Entry) -> bool,
    ) -> Record {
        let mut record = found.unwrap_or(Record {
            key: self.key,
            nodes: Vec::new(),
        });
        // If the store has lost its data, a new node may be the first to write. The running nodes
        // then put their key back, so that only the new node has to change keys.
        if self.is_key_agreed {
            record.key = record.key.min(self.key);
        }
        let is_own =
            |entry: &Entry| entry.name == self.entry.name && entry.address == self.entry.address;
        let is_missing = !record.nodes.iter().any(is_own) && record.nodes.len() < NODES_MAX;
        if self.is_renewal_due || is_missing {
            // An entry with this name at another address may be a live node, which has to be
            // contacted for the conflict of names to be noticed.
            let is_kept = |entry: &Entry| entry.address != self.entry.address && !is_stale(entry);
            record.nodes.retain(is_kept);
            record.nodes.insert(0, self.entry.clone());
            record.nodes.truncate(NODES_MAX);
        }
        record
    }

    /// The node that has replaced this node's entry, because it advertises the same address.
    pub(super) fn address_conflict<'a>(&self, record: &'a Record) -> Option<&'a Entry> {
        let own = &self.entry;
        let is_rival = |entry: &&Entry| entry.address == own.address && entry.name != own.name;
        // Before this node has been listed, such an entry belongs to an earlier node at this
        // address.
        let found = record.nodes.iter().find(is_rival);
        found.filter(|_| self.is_key_agreed)
    }

    pub(super) fn peers(&self, record: &Record) -> Vec<SocketAddr> {
        let all = record
            .nodes
            .iter()
            .take(NODES_MAX)
            .map(|entry| entry.address);
        let mut peers = Vec::from_iter(all.filter(|address| *address != self.entry.address));
        peers.sort();
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> LocalNode {
        LocalNode {
            entry: Entry {
                name: format!("n{number}"),
                address: SocketAddr::from(([10, 0, 0, number], 7946)),
                renewed_ms: 0,
            },
            key: DatedKey {
                created_ms: number.into(),
                bytes: [number; 32],
            },
            is_key_agreed: false,
            is_renewal_due: true,
        }
    }

    #[test]
    fn a_new_node_takes_the_stored_key_and_a_running_one_keeps_an_older_key() {
        let record = node(2).updated_record(None, |_| false);
        let mut older = node(1);
        assert!(older.updated_record(Some(record.clone()), |_| false).key == node(2).key);
        older.is_key_agreed = true;
        let record = older.updated_record(Some(record), |_| false);
        let mut newer = node(2);
        newer.is_key_agreed = true;
        assert!(newer.updated_record(Some(record), |_| false).key == older.key);
    }

    #[test]
    fn a_listed_node_notices_another_with_its_address() {
        let mut first = node(1);
        let mut second = node(2);
        second.entry.address = first.entry.address;
        let record = first.updated_record(None, |_| false);
        first.is_key_agreed = true;
        assert_eq!(first.address_conflict(&record), None);
        assert_eq!(second.address_conflict(&record), None);
        let record = second.updated_record(Some(record), |_| false);
        assert_eq!(first.address_conflict(&record), Some(&second.entry));
    }

    #[test]
    fn the_list_is_bounded_and_loses_stale_entries() {
        let mut record = node(0).updated_record(None, |_| false);
        for number in 1..=40 {
            record = node(number).updated_record(Some(record), |_| false);
        }
        assert_eq!(node(40).peers(&record).len(), NODES_MAX - 1);
        // Between renewals, nodes do not push each other out of a full list.
        let mut unlisted = node(1);
        unlisted.is_renewal_due = false;
        assert!(unlisted.updated_record(Some(record.clone()), |_| false) == record);
        let record = node(1).updated_record(Some(record), |entry| entry.name != "n30");
        assert_eq!(node(1).peers(&record), [node(30).entry.address]);
    }
}
