//! Defines the data that nodes exchange about their WALs.

use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One of a node's WALs: the id of an adopted one, or `None` for its own.
pub type WalId = Option<String>;

/// Where a WAL is: on the node that wrote it, or adopted by another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalLocation {
    /// The node that holds it.
    pub node: String,
    /// Which of that node's WALs it is.
    pub log: WalId,
}

impl WalLocation {
    /// The WAL that `node` itself writes.
    pub fn own_wal_of(node: &str) -> Self {
        let node = node.to_owned();
        Self { node, log: None }
    }
}

/// The position up to which a WAL must be sent before a fence on another node may open.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FenceMark {
    /// The id of the fence that waits for this position.
    pub id: u64,
    /// The segment and the offset, for each shard.
    pub ends: Vec<(u64, u32)>,
}

impl FenceMark {
    pub(crate) fn new(id: u64, ends: &[Position]) -> Self {
        let ends = ends.iter().map(|end| (end.segment, end.offset)).collect();
        Self { id, ends }
    }

    pub(crate) fn positions(&self) -> Vec<Position> {
        Vec::from_iter(
            self.ends
                .iter()
                .map(|(segment, offset)| Position::new(*segment, *offset)),
        )
    }
}

/// The route by which a handover reaches a node. `id` identifies the targets' original handover.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum HandoverKind {
    /// The targets' previous owner has sent it.
    Direct,
    /// An intermediate node has forwarded it, because the targets had already moved on when it got
    /// them from the named previous owner.
    Forward {
        from: String,
        id: u64,
        /// Whether the targets have the same keys as on the previous owner.
        has_same_keys: bool,
    },
    /// A node that has not discovered the targets passes them to an owner that has. `awaited_wal`
    /// may still have older samples of them.
    PassOn {
        id: u64,
        awaited_wal: Option<WalLocation>,
    },
}

/// The id of a handover: a hash of its bytes, which both nodes can compute.
pub fn handover_id(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// What became of a stopping node's WALs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum StopNotice {
    /// A WAL has moved, so requests about it must go to the new location from now on.
    Moved { from: WalLocation, to: WalLocation },
    /// The node had nothing left to send.
    Left { node: String },
    /// Unsent samples stay on the node's disk, so it is expected to return.
    Stays { node: String },
}

impl StopNotice {
    /// The node that sent the notice about its WALs.
    pub(crate) fn node(&self) -> &str {
        match self {
            Self::Moved { from, .. } => &from.node,
            Self::Left { node } | Self::Stays { node } => node,
        }
    }
}

/// A WAL that a node gave to another node, as it is saved in `moved-logs.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MovedWal {
    pub(crate) from: WalLocation,
    pub(crate) to: WalLocation,
    pub(crate) at_ms: i64,
}

/// How far the holder of a WAL has come in sending it to one endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SendProgress {
    /// The time of the oldest unsent sample.
    pub(crate) oldest_ms: Option<i64>,
    /// Whether the receiver throttles the holder, that is, responds with 429 or 5xx.
    pub(crate) is_put_off: bool,
    /// The time of the WAL's earliest fence that is closed for the endpoint.
    pub(crate) fence_ms: Option<u64>,
}

/// How a receiver has recently responded to the requests of some WAL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum SendOutcome {
    /// The endpoint with this identity has accepted samples of at least one tenant.
    Accepted(String),
    /// This endpoint or tenant gets 429 or 5xx.
    Throttled(String),
}

/// The prefix that marks an accepting endpoint's identity in a serialized `SendOutcome`.
const ACCEPTED_PREFIX: &str = "\0takes ";

impl From<String> for SendOutcome {
    fn from(entry: String) -> Self {
        match entry.strip_prefix(ACCEPTED_PREFIX) {
            Some(identity) => Self::Accepted(identity.to_owned()),
            None => Self::Throttled(entry),
        }
    }
}

impl From<SendOutcome> for String {
    fn from(outcome: SendOutcome) -> Self {
        match outcome {
            SendOutcome::Accepted(identity) => [ACCEPTED_PREFIX, &identity].concat(),
            SendOutcome::Throttled(entry) => entry,
        }
    }
}

/// Splits an entry of `Reply::Unacknowledged` into the endpoint's identity and a suffix. The suffix
/// is empty, or selects a part of the endpoint's samples, such as one tenant's.
pub(crate) fn split_entry(entry: &str) -> (&str, &str) {
    entry.split_at(entry.find('\0').unwrap_or(entry.len()))
}

/// Starts the suffix of an entry that lists the keys of the targets with unacknowledged samples.
const TARGET_KEYS_PREFIX: &str = "\0#";

/// Replaces each entry that lists individual target keys with an entry for its whole endpoint.
pub(crate) fn without_target_keys(unacknowledged: &[String]) -> Vec<String> {
    let entries = unacknowledged.iter().map(|entry| match split_entry(entry) {
        (identity, part) if part.starts_with(TARGET_KEYS_PREFIX) => identity.to_owned(),
        _ => entry.clone(),
    });
    Vec::from_iter(BTreeSet::from_iter(entries))
}
