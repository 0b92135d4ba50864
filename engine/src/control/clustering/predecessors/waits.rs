//! Tracks which moved targets wait for their previous owners to send older samples, and saves that
//! in `handovers.json`.

use crate::control::clustering::requests::Source;
use crate::storage::{read_json, replace_file};
use ringscrape_api::cluster::peers::Mark;
use ringscrape_runtime::clock;
use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::Notify;
use tracing::warn;

/// The file's name in the storage directory.
const FILE: &str = "handovers.json";

/// One shard's targets whose samples are held back, and where its log ended when they arrived.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) targets: Arc<[u64]>,
    segment: u64,
    offset: u32,
}

impl Part {
    pub(super) fn position(&self) -> Position {
        Position::new(self.segment, self.offset)
    }

    pub(super) fn set_position(&mut self, position: Position) {
        (self.segment, self.offset) = (position.segment, position.offset);
    }
}

/// A group of targets that moved here together, and whose samples wait until one log of their
/// previous owner is sent.
#[derive(Debug, Clone)]
pub(super) struct Wait {
    /// The previous owner's log, which holds the targets' older samples.
    pub(super) source: Source,
    /// Since when the samples have waited for `source`, in ms since the Unix epoch.
    pub(super) source_since_ms: i64,
    /// The id under which the previous owner knows the move.
    pub(super) id: u64,
    /// Where the previous owner's logs ended at the move; `None` until it has said so.
    pub(super) mark: Option<Mark>,
    /// The targets, indexed by shard.
    pub(super) parts: Vec<Part>,
    /// Whether the previous owner has crashed and not answered since.
    pub(super) is_after_crash: bool,
    /// Whether the previous owner has stopped with its log on its disk, and not answered since.
    pub(super) is_expected_back: bool,
    /// The id by which messages to the shards refer to this wait.
    pub(super) number: u64,
    pub(super) since: Instant,
    pub(super) answered_at: Instant,
    /// Until this time, samples are held back for a crashed previous owner even if the receivers
    /// work.
    pub(super) patient_until: Instant,
}

impl Wait {
    pub(super) fn new(source: Source, id: u64, targets: Vec<Arc<[u64]>>) -> Self {
        let part = |targets| Part {
            targets,
            segment: 0,
            offset: 0,
        };
        let now = Instant::now();
        Self {
            source,
            source_since_ms: clock::now_ms(),
            id,
            mark: None,
            parts: targets.into_iter().map(part).collect(),
            is_after_crash: false,
            is_expected_back: false,
            number: 0,
            since: now,
            answered_at: now,
            patient_until: now,
        }
    }
}

/// A `Wait` as it is saved in `handovers.json`. Older releases ignore the last three fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Saved {
    #[serde(default)]
    id: u64,
    mark: Option<Mark>,
    parts: Vec<Part>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_after_crash: bool,
    #[serde(default)]
    since_ms: Option<i64>,
}

/// The content of `handovers.json`: the waits, by the name of the node that they wait for.
type File = BTreeMap<String, Vec<Saved>>;

/// For one log, the groups of moved targets whose samples are held back until their previous owners
/// have sent older ones.
#[derive(Debug)]
pub(super) struct Waits {
    path: PathBuf,
    table: Mutex<Table>,
    /// The content of the file. Locked during a write, so that writes do not overlap.
    written: tokio::sync::Mutex<Option<File>>,
}

#[derive(Debug, Default)]
struct Table {
    waits: Vec<Wait>,
    /// The previous owners' logs that have a polling task, each with the `Notify` that wakes the
    /// task.
    polled: HashMap<Source, Arc<Notify>>,
    last_number: u64,
    is_save_failing: bool,
}

impl Waits {
    pub(super) fn new(storage_path: &Path) -> Self {
        Self {
            path: storage_path.join(FILE),
            table: Mutex::default(),
            written: tokio::sync::Mutex::default(),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The waits in the file. Blocks on the disk.
    pub(super) fn read(&self) -> Vec<Wait> {
        let mut waits = Vec::new();
        for (node, all) in read_json::<File>(&self.path) {
            for saved in all {
                let (node, log) = (node.clone(), saved.log);
                waits.push(Wait {
                    mark: saved.mark,
                    parts: saved.parts,
                    is_after_crash: saved.is_after_crash,
                    source_since_ms: saved.since_ms.unwrap_or_else(clock::now_ms),
                    ..Wait::new(Source { node, log }, saved.id, Vec::new())
                });
            }
        }
        waits
    }

    /// Writes the file if the waits differ from it.
    pub(super) async fn save(&self) {
        let mut written = self.written.lock().await;
        let mut file = File::new();
        for wait in self.select(|_| true) {
            file.entry(wait.source.node).or_default().push(Saved {
                id: wait.id,
                mark: wait.mark,
                parts: wait.parts,
                log: wait.source.log,
                is_after_crash: wait.is_after_crash,
                since_ms: Some(wait.source_since_ms),
            });
        }
        if written.as_ref() == Some(&file) {
            return;
        }
        // Serialising strings and numbers cannot fail.
        let text = serde_json::to_vec(&file).unwrap_or_default();
        let result = replace_file(self.path.clone(), text).await;
        *written = result.is_ok().then_some(file);
        let was_failing = std::mem::replace(&mut self.table().is_save_failing, result.is_err());
        if let (Err(error), false) = (result, was_failing) {
            warn!(
                %error,
                "cannot save pending handovers; samples may be sent out of order after a restart"
            );
        }
    }

    /// Makes `save` wait for as long as the returned guard lives.
    pub(super) async fn lock_file(&self) -> impl Send {
        self.written.lock().await
    }

    pub(super) fn next_number(&self) -> u64 {
        let mut table = self.table();
        table.last_number += 1;
        table.last_number
    }

    pub(super) fn add(&self, wait: Wait) {
        self.table().waits.push(wait);
    }

    pub(super) fn remove(&self, number: u64) {
        self.table().waits.retain(|wait| wait.number != number);
    }

    /// Copies of the waits that match `is_chosen`.
    pub(super) fn select(&self, is_chosen: impl Fn(&Wait) -> bool) -> Vec<Wait> {
        let table = self.table();
        let chosen = table.waits.iter().filter(|wait| is_chosen(wait));
        chosen.cloned().collect()
    }

    /// Changes the waits that match `is_chosen`, and returns whether there were any.
    pub(super) fn change(
        &self,
        is_chosen: impl Fn(&Wait) -> bool,
        change: impl Fn(&mut Wait),
    ) -> bool {
        let mut table = self.table();
        let chosen = table.waits.iter_mut().filter(|wait| is_chosen(wait));
        let mut chosen = chosen.peekable();
        let has_any = chosen.peek().is_some();
        chosen.for_each(change);
        has_any
    }

    /// Wakes the task that polls `source`. If there is none, returns the waker for a new one.
    pub(super) fn begin_polling(&self, source: &Source) -> Option<Arc<Notify>> {
        let mut table = self.table();
        if let Some(wake) = table.polled.get(source) {
            wake.notify_one();
            return None;
        }
        Some(table.polled.entry(source.clone()).or_default().clone())
    }

    /// Whether no samples wait for the log `source` any more. If so, the task that polls that log
    /// must end.
    pub(super) fn end_polling_if_done(&self, source: &Source) -> bool {
        let mut table = self.table();
        let is_done = table.waits.iter().all(|wait| wait.source != *source);
        if is_done {
            table.polled.remove(source);
        }
        is_done
    }
}
