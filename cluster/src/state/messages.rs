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
    /// Where that node takes gossip.
    pub gossip_address: SocketAddr,
    /// The cluster that it belongs to; `None` as long as it looks for one.
    pub cluster: Option<Cluster>,
    /// The writer's clock.
    pub unix_ms: i64,
    /// Whether its table has an entry of its own writing.
    pub is_published: bool,
    /// The digest of the sender's table.
    pub digest: u64,
    /// The incarnation and version of the receiver's entry that the sender confirms; `None` if it
    /// has none, or got a proposal too late.
    pub has_of_you: Option<(u64, u64)>,
}

/// A cluster, and how large it once was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Cluster {
    /// The identity of the cluster.
    pub founder: Founder,
    /// The logarithm, to the base of 2, of the most members that ever scraped at once. It only
    /// rises, so that who has to join whom does not change back when two clusters meet.
    pub size_class: u8,
}

impl Cluster {
    /// Whether this cluster survives a merge with `other`: the larger wins, then the older.
    pub fn is_before(&self, other: &Self) -> bool {
        let rank = |one: &Self| (Reverse(one.size_class), one.founder);
        rank(self) < rank(other)
    }
}

/// A four-byte hash for each part of a table. Entries are divided into a power of two of parts by
/// the leading bits of their name's hash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sketch(pub Vec<u8>);

/// What a node has in those parts of its table that differ.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// A bit for each part, as many as the sketch has: whether it differs. Empty: nothing does.
    pub differs: Vec<u8>,
    /// The entries of members, sorted by the hash of the name.
    pub members: Vec<MemberVersion>,
    /// Hashes of the crash entries, sorted.
    pub crashes: Vec<u64>,
}

/// An entry of a member, by its version.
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
    /// Nothing is asked for.
    pub fn is_nothing(&self) -> bool {
        self.members.is_empty() && self.crashes.is_empty()
    }
}

/// What one node has and another lacks or has in an older version, or a part of it.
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

    /// Whether there is nothing in it.
    pub fn is_nothing(&self) -> bool {
        self.members.is_empty() && self.crashes.is_empty()
    }
}

/// One node says that an incarnation of another is dead.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Crash {
    /// Who is dead.
    pub name: Arc<str>,
    /// The incarnation that is dead; later ones are not affected.
    pub incarnation: u64,
    /// The first slot time that it does not scrape: when the accuser last heard of it.
    pub until_ms: i64,
    /// When the accuser said so, by its clock.
    pub made_ms: i64,
    /// The name of the accuser.
    pub by: Arc<str>,
    /// The incarnation of the accuser.
    pub by_incarnation: u64,
    /// The accuser's side of a possible partition.
    pub side: Side,
}

/// The members that an accuser still reached: of two sides that accuse each other the one with
/// more members is right, then the one with the lower name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Side {
    /// How many, the accuser among them.
    pub members: u32,
    /// The lowest name among them.
    pub lowest: Arc<str>,
}
