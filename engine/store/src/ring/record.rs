//! Defines the one value through which the nodes of a cluster find each other, and how a node
//! changes it.

use ringscrape_cluster::packet::Key;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The most nodes that are listed. One live node is enough to find all the others.
const NODES_MAX: usize = 16;

/// A gossip key. Of two keys the lower one, which is the older, is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct DatedKey {
    pub(super) created_ms: i64,
    pub(super) bytes: Key,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    /// When the node last renewed its entry. Others only look whether it changes.
    pub(super) renewed_ms: i64,
}

/// Stored as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) key: DatedKey,
    /// The most recently renewed entry comes first.
    pub(super) nodes: Vec<Entry>,
}

/// What one node knows.
pub(super) struct Own {
    pub(super) entry: Entry,
    pub(super) key: DatedKey,
    /// Whether the store has had this key since the process started.
    pub(super) is_key_agreed: bool,
    pub(super) is_renewal_due: bool,
}

impl Own {
    /// What the record should be, given the one that was `found`.
    pub(super) fn amend(&self, found: Option<Record>, is_stale: impl Fn(&Entry) -> bool) -> Record {
        let mut record = found.unwrap_or(Record {
            key: self.key,
            nodes: Vec::new(),
        });
        // If the store has lost its data, a new node may be the first to write. The running nodes
        // then put their key back, so that only the new node has to change keys.
        if self.is_key_agreed {
            record.key = record.key.min(self.key);
        }
        let is_own = |one: &Entry| one.name == self.entry.name && one.address == self.entry.address;
        let is_missing = !record.nodes.iter().any(is_own) && record.nodes.len() < NODES_MAX;
        if self.is_renewal_due || is_missing {
            // An entry with this name at another address may be a live node, which has to be
            // contacted for the conflict of names to be noticed.
            let is_kept = |one: &Entry| one.address != self.entry.address && !is_stale(one);
            record.nodes.retain(is_kept);
            record.nodes.insert(0, self.entry.clone());
            record.nodes.truncate(NODES_MAX);
        }
        record
    }

    /// The node that has replaced this node's entry, because it advertises the same address.
    pub(super) fn rival<'a>(&self, record: &'a Record) -> Option<&'a Entry> {
        let own = &self.entry;
        let is_rival = |one: &&Entry| one.address == own.address && one.name != own.name;
        // Until this node was listed, such an entry is that of a former node.
        let found = record.nodes.iter().find(is_rival);
        found.filter(|_| self.is_key_agreed)
    }

    pub(super) fn peers(&self, record: &Record) -> Vec<SocketAddr> {
        let all = record.nodes.iter().take(NODES_MAX).map(|one| one.address);
        let mut peers = Vec::from_iter(all.filter(|address| *address != self.entry.address));
        peers.sort();
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> Own {
        Own {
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
        let record = node(2).amend(None, |_| false);
        let mut older = node(1);
        assert!(older.amend(Some(record.clone()), |_| false).key == node(2).key);
        older.is_key_agreed = true;
        let record = older.amend(Some(record), |_| false);
        let mut newer = node(2);
        newer.is_key_agreed = true;
        assert!(newer.amend(Some(record), |_| false).key == older.key);
    }

    #[test]
    fn a_listed_node_notices_another_with_its_address() {
        let (mut first, mut second) = (node(1), node(2));
        second.entry.address = first.entry.address;
        let record = first.amend(None, |_| false);
        first.is_key_agreed = true;
        assert_eq!(first.rival(&record), None);
        assert_eq!(second.rival(&record), None);
        let record = second.amend(Some(record), |_| false);
        assert_eq!(first.rival(&record), Some(&second.entry));
    }

    #[test]
    fn the_list_is_bounded_and_loses_stale_entries() {
        let mut record = node(0).amend(None, |_| false);
        for number in 1..=40 {
            record = node(number).amend(Some(record), |_| false);
        }
        assert_eq!(node(40).peers(&record).len(), NODES_MAX - 1);
        // Between renewals, nodes do not push each other out of a full list.
        let mut unlisted = node(1);
        unlisted.is_renewal_due = false;
        assert!(unlisted.amend(Some(record.clone()), |_| false) == record);
        let record = node(1).amend(Some(record), |one| one.name != "n30");
        assert_eq!(node(1).peers(&record), [node(30).entry.address]);
    }
}
