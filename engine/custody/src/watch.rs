//! Defines the watch, a long-poll request that a waiting node keeps open with each node that holds
//! an awaited WAL, and its response.

use crate::protocol::{FenceMark, MovedWal, SendProgress, WalId};
use ringscrape_config::Destination;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// A long-poll request that asks a node how far its WALs have been sent. The node responds once
/// that has changed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    /// The WALs on the asked node that any fence of the requester waits for.
    pub logs: Vec<WatchedWal>,
    /// The digest of the previous response. Without a digest, the node responds as soon as it can.
    pub digest: Option<u64>,
    /// Whether the requester needs the send progress in each `WalStatus::Open`.
    pub needs_progress: bool,
}

/// What a watch asks about one WAL.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchedWal {
    /// Which of the asked node's WALs it is.
    pub log: WalId,
    /// The marks that the requester already has for its fences.
    pub marks: Vec<FenceMark>,
    /// The ids of the fences that need a mark.
    pub unmarked: Vec<u64>,
    /// The sorted target keys of small fences, by fence id. Such a fence waits only for the samples
    /// of these targets. It then need not wait for the holder's fences for other targets, which
    /// would form long chains of waits.
    pub targets: BTreeMap<u64, Arc<[u64]>>,
}

/// The response to a [`Watch`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchResponse {
    /// The status of each watched WAL, in the order of the request.
    pub logs: Vec<WalStatus>,
    /// See [`Watch::digest_of`]. The requester only echoes this value in its next watch.
    pub digest: u64,
    /// The WALs that the holder has given to other nodes. The holder reports such a WAL as sent, so
    /// the requester needs this list to follow the WAL to its new node.
    pub moves: Vec<MovedWal>,
    /// The holder's endpoints that may have other identities on the requester.
    pub destinations: Vec<Destination>,
}

/// How far one WAL is sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WalStatus {
    /// The adopted WAL is not on the node: it has been sent, or it has moved on.
    Sent,
    /// The WAL's shards cannot report their state at present.
    Failed,
    /// The WAL is on the node, and its shards have reported their state.
    Open {
        /// The marks for the fences that the watch listed as having none.
        new_marks: Vec<FenceMark>,
        /// For each mark, the endpoints and tenants that have unacknowledged records before it.
        lacking: Vec<(FenceMark, Vec<String>)>,
        /// Whether the unacknowledged records are a real backlog, and not merely about to be sent.
        has_backlog: bool,
        /// The progress of each endpoint that has unsent samples or closed fences, by its identity.
        progress: BTreeMap<String, SendProgress>,
    },
}

impl Watch {
    /// How long a node keeps a watch open if nothing changes. The stream would time out after ten
    /// seconds.
    pub const LONG_POLL_MS: u64 = 8_000;

    /// Whether the watch gets a response at once, even if nothing has changed.
    pub fn needs_immediate_response(&self) -> bool {
        self.digest.is_none()
    }

    /// Whether these statuses have anything that the requester does not know yet, so that it must
    /// get a response now.
    pub fn has_news(&self, wals: &[WalStatus]) -> bool {
        let has_news = |status: &WalStatus| match status {
            WalStatus::Sent => true,
            WalStatus::Failed => false,
            WalStatus::Open {
                new_marks, lacking, ..
            } => !new_marks.is_empty() || lacking.iter().any(|(_, entries)| entries.is_empty()),
        };
        wals.iter().any(has_news) || self.digest != Some(self.digest_of(wals))
    }

    /// Hashes what the requester still waits for after these statuses. Marks that are fully sent
    /// are left out, because its next watch no longer lists them.
    pub fn digest_of(&self, wals: &[WalStatus]) -> u64 {
        let mut hasher = Xxh3Default::new();
        for (watched, status) in self.logs.iter().zip(wals) {
            match status {
                WalStatus::Sent => {}
                WalStatus::Failed => watched.log.hash(&mut hasher),
                WalStatus::Open {
                    lacking,
                    has_backlog,
                    ..
                } => {
                    let unsent = lacking.iter().filter(|(_, entries)| !entries.is_empty());
                    for entry in BTreeSet::from_iter(unsent) {
                        (&watched.log, entry, has_backlog).hash(&mut hasher);
                    }
                }
            }
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(unacknowledged: &[(u64, &[&str])]) -> [WalStatus; 1] {
        let entry = |(id, entries): &(u64, &[&str])| {
            (
                FenceMark::new(*id, &[]),
                entries.iter().map(|&entry| entry.to_owned()).collect(),
            )
        };
        [WalStatus::Open {
            new_marks: Vec::new(),
            lacking: unacknowledged.iter().map(entry).collect(),
            has_backlog: false,
            progress: BTreeMap::new(),
        }]
    }

    #[test]
    fn only_a_change_of_what_is_unacknowledged_is_news() {
        let mut watch = Watch {
            logs: vec![WatchedWal::default()],
            ..Watch::default()
        };
        let first = open(&[(3, &["x"]), (2, &[]), (1, &["x", "y"])]);
        assert!(watch.has_news(&first));
        watch.digest = Some(watch.digest_of(&first));
        assert!(!watch.has_news(&open(&[(1, &["x", "y"]), (3, &["x"])])));
        assert!(watch.has_news(&open(&[(1, &["y"]), (3, &["x"])])));
        assert!(watch.has_news(&first) && watch.has_news(&[WalStatus::Failed]));
    }
}
