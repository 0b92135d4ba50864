//! Defines the messages with which nodes compare and merge their membership tables.

use crate::member::{Founder, Member};
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Arc;

/// What a node says about itself when it compares membership tables with a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The sender's node name.
    pub name: Arc<str>,
    /// The sender's current incarnation.
    pub incarnation: u64,
    /// The sender's gossip address.
    pub gossip_address: SocketAddr,
    /// The sender's cluster; `None` while it is still looking for one.
    pub cluster: Option<Cluster>,
    /// The sender's wall clock.
    pub unix_ms: i64,
    /// Whether the sender has written the entry about itself into its membership table.
    pub is_published: bool,
    /// The digest of the sender's membership table.
    pub digest: u64,
    /// Confirms which (incarnation, version) of the receiver's member entry the sender has. `None`
    /// if the sender lacks that entry, or if the entry proposes a change and arrived too late to be
    /// confirmed.
    pub has_of_you: Option<(u64, u64)>,
}

/// A cluster's identity and peak size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Cluster {
    /// The identity of the cluster.
    pub founder: Founder,
    /// The base-2 logarithm of the peak number of active members. It never decreases, so that the
    /// direction of a merge cannot flip while the merge is under way.
    pub size_class: u8,
}

impl Cluster {
    /// Whether this cluster survives a merge with `other`: the larger wins, then the older.
    pub fn is_before(&self, other: &Self) -> bool {
        let rank = |cluster: &Self| (Reverse(cluster.size_class), cluster.founder);
        rank(self) < rank(other)
    }
}

/// A four-byte hash for each part (hash bucket) of a membership table. Entries are assigned to
/// parts by the leading bits of their name's hash, so the number of parts is a power of two.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sketch(pub Vec<u8>);

/// The versions of a node's entries in those parts (hash buckets) of its membership table whose
/// hashes differ from a peer's `Sketch`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// One bit for each hash bucket of the table, set if this node's hash of the bucket differs
    /// from the peer's. Empty if no bucket differs.
    pub differs: Vec<u8>,
    /// The versions of the member entries in the buckets that differ, sorted by the hash of the
    /// member's name.
    pub members: Vec<MemberVersion>,
    /// Hashes of the crash entries (declarations that a node is dead), sorted.
    pub crashes: Vec<u64>,
}

/// Identifies one version of a member's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberVersion {
    /// Hash of the member's name.
    pub place: u64,
    /// The incarnation in the entry.
    pub incarnation: u64,
    /// The version of the entry.
    pub version: u64,
    /// The hash of the entry, which tells apart entries that have the same version but different
    /// contents.
    pub hash: u64,
}

/// The entries that a node requests from its peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wants {
    /// Hashes of members' names, sorted.
    pub members: Vec<u64>,
    /// Hashes of crash entries (declarations that a node is dead), sorted.
    pub crashes: Vec<u64>,
}

impl Wants {
    /// Whether no entries are requested.
    pub fn is_nothing(&self) -> bool {
        self.members.is_empty() && self.crashes.is_empty()
    }
}

/// Table entries that a peer lacks or has in an older version. May be truncated to a size limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The cluster that the entries belong to. If the sender has no cluster, this is `None` and
    /// there are no entries.
    pub cluster: Option<Cluster>,
    /// Member entries, in any order.
    pub members: Vec<Arc<Member>>,
    /// Crash entries (declarations that a node is dead), in any order.
    pub crashes: Vec<Arc<Crash>>,
}

impl Delta {
    /// A delta without entries.
    pub fn nothing(cluster: Option<Cluster>) -> Self {
        Self {
            cluster,
            members: Vec::new(),
            crashes: Vec::new(),
        }
    }

    /// Whether the delta has no entries.
    pub fn is_nothing(&self) -> bool {
        self.members.is_empty() && self.crashes.is_empty()
    }
}

/// A crash entry: one node's declaration that an incarnation of another node is dead.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Crash {
    /// The name of the dead node.
    pub name: Arc<str>,
    /// The incarnation that is dead; later ones are not affected.
    pub incarnation: u64,
    /// The time from which the dead node's scheduled scrapes pass to other nodes. It is when the
    /// node that made this declaration last heard from the dead node.
    pub until_ms: i64,
    /// When this declaration was made, by the clock of the node that made it.
    pub made_ms: i64,
    /// The name of the accuser: the node that made this declaration.
    pub by: Arc<str>,
    /// The incarnation of the node that made this declaration.
    pub by_incarnation: u64,
    /// The members that the declaring node could still reach. During a network partition, they are
    /// its side of the partition.
    pub side: Side,
}

/// The members that a node could still reach when it declared another one dead. If two sides of a
/// partition declare each other dead, the side with more members wins, then the side with the
/// lowest name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Side {
    /// The number of members that the declaring node reached, including itself.
    pub members: u32,
    /// The lowest name among the members reached.
    pub lowest: Arc<str>,
}
