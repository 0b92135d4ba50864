//! Defines the messages with which nodes compare and merge their tables.

use crate::member::{Founder, Member};
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Arc;

/// What the sender of an exchange says about itself.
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
    /// Whether the sender has published its own entry in its table.
    pub is_published: bool,
    /// The digest of the sender's table.
    pub digest: u64,
    /// The incarnation and version of the receiver's entry that the sender confirms; `None` if it
    /// has none, or got a proposal too late.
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
        let rank = |one: &Self| (Reverse(one.size_class), one.founder);
        rank(self) < rank(other)
    }
}

/// A four-byte hash for each part of a table. Entries are assigned to parts by the leading bits of
/// their name's hash, so the number of parts is a power of two.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sketch(pub Vec<u8>);

/// The versions of a node's entries in those parts of its table that differ from a peer's sketch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// One bit for each part of the sketch, set if that part differs. Empty if none does.
    pub differs: Vec<u8>,
    /// The entries of members, sorted by the hash of the name.
    pub members: Vec<MemberVersion>,
    /// Hashes of the crash entries, sorted.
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
    /// The hash of the entry, which tells different entries of one version apart.
    pub hash: u64,
}

/// The entries that a node requests from its peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wants {
    /// Hashes of members' names, sorted.
    pub members: Vec<u64>,
    /// Hashes of crash entries, sorted.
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
    /// The cluster of these entries; `None`, without entries, if the sender has no cluster.
    pub cluster: Option<Cluster>,
    /// Member entries, in any order.
    pub members: Vec<Arc<Member>>,
    /// Crash entries, in any order.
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
    /// The first slot time that the dead node no longer owns: the accuser's last contact with it.
    pub until_ms: i64,
    /// When the accuser wrote this entry, by its own clock.
    pub made_ms: i64,
    /// The name of the accuser.
    pub by: Arc<str>,
    /// The incarnation of the accuser.
    pub by_incarnation: u64,
    /// The accuser's side of a possible partition.
    pub side: Side,
}

/// The members that an accuser could still reach. If two sides accuse each other, the side with
/// more members wins, then the side with the lowest name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Side {
    /// The number of members reached, including the accuser.
    pub members: u32,
    /// The lowest name among the members reached.
    pub lowest: Arc<str>,
}
