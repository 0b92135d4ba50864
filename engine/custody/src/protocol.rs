//! Defines what nodes ask and tell each other about their logs.

use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One of a node's logs: the id of an adopted one, or `None` for its own.
pub type LogId = Option<String>;

/// Where a log is: on the node that wrote it, or adopted by another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source {
    /// The node that holds it.
    pub node: String,
    /// Which of that node's logs it is.
    pub log: LogId,
}

impl Source {
    /// The log that `node` writes.
    pub fn own_log_of(node: &str) -> Self {
        let node = node.to_owned();
        Self { node, log: None }
    }
}

/// A position in a log. A fence waits for all records before it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mark {
    /// The id of that fence.
    pub id: u64,
    /// The segment and the offset, for each shard.
    pub ends: Vec<(u64, u32)>,
}

impl Mark {
    pub(crate) fn new(id: u64, ends: &[Position]) -> Self {
        let ends = ends.iter().map(|end| (end.segment, end.offset)).collect();
        Self { id, ends }
    }

    pub(crate) fn positions(&self) -> Vec<Position> {
        Vec::from_iter((self.ends.iter()).map(|(segment, offset)| Position::new(*segment, *offset)))
    }
}

/// How the last scrapes of targets come to a node. `id` is that of their first handover.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum Passage {
    /// From their previous owner.
    Direct,
    /// From a node that got them from `from`, when the targets had already moved on.
    Forward {
        from: String,
        id: u64,
        has_same_keys: bool,
    },
    /// From a node that has not found them. `unsent_in` still has older samples.
    PassOn { id: u64, unsent_in: Option<Source> },
}

/// The id of a handover: a hash of its bytes, which both nodes can compute.
pub fn handover_id(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// What became of a stopping node's logs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Notice {
    /// Questions about the log must go to `to` from now on.
    Moved { from: Source, to: Source },
    /// The node had nothing left to send.
    Left { node: String },
    /// Unsent samples stay on the node's disk, so it is expected to return.
    Stays { node: String },
}

impl Notice {
    /// The node that has had the logs.
    pub(crate) fn node(&self) -> &str {
        match self {
            Self::Moved { from, .. } => &from.node,
            Self::Left { node } | Self::Stays { node } => node,
        }
    }
}

/// A log that a node gave to another, as it is saved in `moved-logs.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MovedLog {
    pub(crate) from: Source,
    pub(crate) to: Source,
    pub(crate) at_ms: i64,
}

/// How far the holder of a log has come in sending it to one endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The time of the oldest unsent sample.
    pub(crate) oldest_ms: Option<i64>,
    /// Whether the receiver answers with 429 or 5xx.
    pub(crate) is_put_off: bool,
    /// The time of the log's earliest fence that is closed for the endpoint.
    pub(crate) fence_ms: Option<u64>,
}

/// How the requests of some log have lately ended.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Outcome {
    /// The endpoint with this identity has taken samples of some tenant.
    Taken(String),
    /// This endpoint or tenant gets 429 or 5xx.
    PutOff(String),
}

/// Precedes the identity of `Outcome::Taken` in a message.
const TAKEN: &str = "\0takes ";

impl From<String> for Outcome {
    fn from(entry: String) -> Self {
        match entry.strip_prefix(TAKEN) {
            Some(identity) => Self::Taken(identity.to_owned()),
            None => Self::PutOff(entry),
        }
    }
}

impl From<Outcome> for String {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Taken(identity) => [TAKEN, &identity].concat(),
            Outcome::PutOff(entry) => entry,
        }
    }
}

/// Splits an entry of `Reply::Lacking` after the endpoint's identity. The rest names a part of the
/// endpoint's samples, such as a tenant's.
pub(crate) fn split_lacking(entry: &str) -> (&str, &str) {
    entry.split_at(entry.find('\0').unwrap_or(entry.len()))
}

/// Begins the part of an entry that lists the keys of late targets.
const TARGET_KEYS: &str = "\0#";

/// The same entries, but with a whole endpoint in place of the keys of its late targets.
pub(crate) fn without_target_keys(lacking: &[String]) -> Vec<String> {
    let entries = lacking.iter().map(|entry| match split_lacking(entry) {
        (identity, part) if part.starts_with(TARGET_KEYS) => identity.to_owned(),
        _ => entry.clone(),
    });
    Vec::from_iter(BTreeSet::from_iter(entries))
}
