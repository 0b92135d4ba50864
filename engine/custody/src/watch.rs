//! Defines the one request that a waiting node keeps open with each holder, and its reply.

use crate::protocol::{LogId, Mark, MovedLog, Progress};
use ringscrape_config::Destination;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// Asks a holder how far its logs are sent, and to keep the request until there is news.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    /// The holder's logs that any fence of the asker waits for.
    pub logs: Vec<Watched>,
    /// The digest of the last reply. Without it, any reply is news.
    pub digest: Option<u64>,
    /// Whether the reply is to have `LogStatus::Open::progress`.
    pub needs_progress: bool,
}

/// What a node wants to know of one log.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watched {
    /// Which of the holder's logs it is.
    pub log: LogId,
    /// The marks that the asker knows.
    pub marks: Vec<Mark>,
    /// The ids of the fences that need a mark.
    pub unmarked: Vec<u64>,
    /// By their ids, the sorted keys of small fences that need only those targets' samples. They
    /// then do not wait for the holder's fences for other targets, which would form long chains.
    pub targets: BTreeMap<u64, Arc<[u64]>>,
}

/// The reply to a [`Watch`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// One for each watched log.
    pub logs: Vec<LogStatus>,
    /// See [`Watch::digest_of`]. Only the node that has computed it compares it.
    pub digest: u64,
    /// The logs that the holder has given away. After a restart it calls those sent, so it reads
    /// them last.
    pub moves: Vec<MovedLog>,
    /// Its endpoints that may have other identities on the asker.
    pub destinations: Vec<Destination>,
}

/// How far one log is sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LogStatus {
    /// The adopted log is not on the node: it has been sent, or it has moved on.
    Sent,
    /// Its shards cannot tell at present.
    Failed,
    /// Its shards have answered.
    Open {
        /// Those that were asked for.
        new_marks: Vec<Mark>,
        /// For all marks, the endpoints and tenants that lack records before each.
        lacking: Vec<(Mark, Vec<String>)>,
        /// Whether what lacks is a backlog, and not just about to be sent.
        has_backlog: bool,
        /// By the identities of the endpoints that have unsent samples or closed fences.
        progress: BTreeMap<String, Progress>,
    },
}

impl Watch {
    /// How long a holder keeps a watch without news. The stream between them would time out after
    /// ten seconds.
    pub const KEPT_MS: u64 = 8_000;

    /// Whether it is answered whatever the status.
    pub fn is_prompt(&self) -> bool {
        self.digest.is_none()
    }

    /// Whether the asker has to be told this status of its logs now.
    pub fn has_news(&self, logs: &[LogStatus]) -> bool {
        let has_news = |status: &LogStatus| match status {
            LogStatus::Sent => true,
            LogStatus::Failed => false,
            LogStatus::Open {
                new_marks, lacking, ..
            } => !new_marks.is_empty() || lacking.iter().any(|(_, entries)| entries.is_empty()),
        };
        logs.iter().any(has_news) || self.digest != Some(self.digest_of(logs))
    }

    /// Sums up what the asker goes on waiting for. That leaves out the marks that are sent, which
    /// its next watch does not have.
    pub fn digest_of(&self, logs: &[LogStatus]) -> u64 {
        let mut hasher = Xxh3Default::new();
        for (watched, status) in self.logs.iter().zip(logs) {
            match status {
                LogStatus::Sent => {}
                LogStatus::Failed => watched.log.hash(&mut hasher),
                LogStatus::Open {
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

    fn open(lacking: &[(u64, &[&str])]) -> [LogStatus; 1] {
        let entry = |(id, entries): &(u64, &[&str])| {
            (
                Mark::new(*id, &[]),
                entries.iter().map(|&entry| entry.to_owned()).collect(),
            )
        };
        [LogStatus::Open {
            new_marks: Vec::new(),
            lacking: lacking.iter().map(entry).collect(),
            has_backlog: false,
            progress: BTreeMap::new(),
        }]
    }

    #[test]
    fn only_a_change_of_what_lacks_is_news() {
        let mut watch = Watch {
            logs: vec![Watched::default()],
            ..Watch::default()
        };
        let first = open(&[(3, &["x"]), (2, &[]), (1, &["x", "y"])]);
        assert!(watch.has_news(&first));
        watch.digest = Some(watch.digest_of(&first));
        assert!(!watch.has_news(&open(&[(1, &["x", "y"]), (3, &["x"])])));
        assert!(watch.has_news(&open(&[(1, &["y"]), (3, &["x"])])));
        assert!(watch.has_news(&first) && watch.has_news(&[LogStatus::Failed]));
    }
}
