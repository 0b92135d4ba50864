//! Defines how a node asks the others for the inputs of targets that have come without them.

use crate::collector::Parcel;
use crate::want::Want;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The first byte of a question and of an answer. The rest is in postcard's format.
const VERSION: u8 = 1;
/// These limits let a question and its answer fit into one message each.
pub(crate) const WANTS_MAX: usize = 100_000;
pub(crate) const PARCEL_BYTES_MAX: usize = 12 << 20;

/// What a node knows of a wanted target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Finding {
    /// It has never had the target, but has discovered it too. A target that only one node finds
    /// may have ended long ago, on a node that is gone.
    Exists,
    /// It has had the target, but another node may have since. For `Reason::Kept`, it has had the
    /// target after the asker.
    Outdated,
    /// It cannot tell yet.
    Later,
    /// For `Reason::Kept`, the parcel only says when the target was removed. Older releases read
    /// that as `Outdated`.
    Inputs(Box<Parcel>),
}

/// One node's answer for one rule. It leaves out the targets that the node does not know.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub(crate) targets: BTreeMap<Want, Finding>,
    /// Whether it knows that some node has lately lost its inputs.
    pub(crate) knows_of_loss: bool,
    /// Its `JobHashes::clustered`.
    pub(crate) jobs_hash: u64,
}

/// One rule's part of a question.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) wants: BTreeSet<Want>,
    /// The asker can count no target in the intervals that end by this time.
    pub(crate) closed_ms: i64,
}

/// By `Rule::parcel_id`.
pub(crate) type Question = BTreeMap<u64, Asked>;
pub(crate) type Answer = BTreeMap<u64, Findings>;

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(message, vec![VERSION]).expect("BUG: an inquiry cannot be encoded")
}

/// `None` for the empty answer of an older release, and for whatever else cannot be read.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
}

/// The keys of the targets in a question.
pub fn keys_in_question(question: &[u8]) -> BTreeSet<u64> {
    let question: Question = decode(question).unwrap_or_default();
    let wants = question.into_values().flat_map(|own| own.wants);
    wants.map(|own| own.key).collect()
}

/// The time between two questions to this many peers. A large cluster is asked less often.
pub fn question_pause_ms(peers: usize) -> u64 {
    (5 * peers as u64).max(200)
}
