//! Keeps `runs.json`, from which the next run learns whether this one crashed, and in what state.

use super::relay::Links;
use crate::options::RunError;
use crate::storage::{StorageError, read_json, replace_unsynced};
use crate::task;
use ringscrape_cluster::Now;
use ringscrape_cluster::fitness::witness::Backlog;
use ringscrape_custody::{Custody, Peers};
use ringscrape_runtime::clock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::repeat;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::debug;

/// The file's name in the storage directory.
const FILE: &str = "runs.json";
const WRITE_PAUSE_MS: i64 = 1_000;
/// A node that has crashed this often within `CRASHES_KEPT_MS` is in a crash loop, until it has run
/// for `STABLE_AFTER`.
const LOOP_CRASHES: usize = 3;
const CRASHES_KEPT_MS: i64 = 300_000;
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How long a failed request counts as recent. That is longer than a stop takes.
const RECENT: Duration = Duration::from_secs(120);
/// As long as shards get to write their last records.
const HUNG_AFTER: Duration = Duration::from_secs(30);

/// The content of `runs.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Saved {
    name: Option<String>,
    is_running: bool,
    /// Whether the run stopped together with all other nodes, or after them.
    is_last: bool,
    /// A random number, by which peers tell whether the node has come back with its disk.
    disk: Option<u64>,
    /// When the process was started again after each recent crash.
    crashes_ms: Vec<i64>,
    /// The latest time at which the node is known to have scraped; 0 if it had no share of the
    /// targets.
    scraping_until_ms: i64,
    /// Whether a request had to be repeated recently.
    has_failures: bool,
    /// The other nodes that had targets recently.
    peers: Vec<String>,
    /// How long ago each of them last did.
    peers_ago_ms: Vec<u64>,
    /// See `Custody::with_results`.
    with_results: BTreeMap<String, i64>,
    /// The backlogs of dead nodes, if no peer was there to take them at the stop.
    stranded: Vec<Backlog>,
}

/// `Custody::peers` and `Custody::with_results`.
pub(super) type Others = (Peers, BTreeMap<String, i64>);

pub(super) fn others(custody: &mut Custody, now: Now) -> Others {
    (custody.peers(now), custody.with_results(now))
}

/// What is known about the previous runs, and the record of this one.
#[derive(Debug, Clone)]
pub(super) struct Runs(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    name: String,
    started: Instant,
    before: Saved,
    /// The latest time at which the node is known to have scraped. Until this run scrapes, it keeps
    /// the previous run's value.
    scraping_until_ms: AtomicI64,
    is_last: AtomicBool,
    is_scraping: AtomicBool,
    has_failures: AtomicBool,
    stranded: OnceLock<Vec<Backlog>>,
    /// Whether the run has ended. The mutex is also held while the file is being written.
    has_ended: Mutex<bool>,
}

impl Runs {
    /// Reads the file. Blocks on the disk.
    pub(super) fn open(storage_path: &Path, name: &str) -> Self {
        let (path, now_ms) = (storage_path.join(FILE), clock::now_ms());
        let mut before: Saved = read_json(&path);
        before
            .crashes_ms
            .extend(before.is_running.then_some(now_ms));
        (before.crashes_ms).retain(|at_ms| (now_ms - CRASHES_KEPT_MS..=now_ms).contains(at_ms));
        before
            .disk
            .get_or_insert_with(|| ahash::RandomState::new().hash_one(now_ms));
        Self(Arc::new(Shared {
            has_failures: false.into(),
            path,
            name: name.to_owned(),
            started: Instant::now(),
            scraping_until_ms: before.scraping_until_ms.into(),
            before,
            is_last: false.into(),
            stranded: OnceLock::new(),
            is_scraping: false.into(),
            has_ended: Mutex::new(false),
        }))
    }

    /// Writes `runs.json` once a second, until `end` is called.
    pub(super) fn record(&self, links: Links, others: impl Fn() -> Others + Send + 'static) {
        let shared = self.0.clone();
        task::spawn(async move {
            loop {
                if shared.is_scraping.load(Relaxed) {
                    shared.scraping_until_ms.store(clock::now_ms(), Relaxed);
                }
                shared
                    .has_failures
                    .store(links.have_failed_within(RECENT), Relaxed);
                let saved = Saved {
                    is_running: true,
                    crashes_ms: shared.before.crashes_ms.clone(),
                    scraping_until_ms: shared.scraping_until_ms.load(Relaxed),
                    ..shared.at_stop(others())
                };
                if !shared.write(&saved).await {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(WRITE_PAUSE_MS as u64)).await;
            }
        });
    }

    /// Completes once `patience` has passed, and the disk has then not answered for `HUNG_AFTER`.
    pub(super) async fn hung(&self, patience: Duration) -> RunError {
        tokio::time::sleep(patience).await;
        while timeout(HUNG_AFTER, self.0.has_ended.lock()).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(WRITE_PAUSE_MS as u64)).await;
        }
        RunError::Storage(StorageError::Io {
            action: "write",
            path: self.0.path.clone(),
            source: std::io::Error::other("the disk does not answer; keep it for the next start"),
        })
    }

    /// Records a clean stop.
    pub(super) async fn end(&self, others: Others) {
        self.0.write(&self.0.at_stop(others)).await;
    }

    /// The other nodes that had targets near the end of the previous run.
    pub(super) fn peers_before(&self) -> Peers {
        let before = &self.0.before;
        let ago_ms = before.peers_ago_ms.iter().copied().chain(repeat(0));
        before.peers.iter().cloned().zip(ago_ms).collect()
    }

    /// Those whose aggregation results had not been ended then.
    pub(super) fn with_results_before(&self) -> BTreeMap<String, i64> {
        self.0.before.with_results.clone()
    }

    /// Whether requests failed near the end of the previous run.
    pub(super) fn had_failures(&self) -> bool {
        self.0.before.has_failures
    }

    /// The name of the previous run, if that was another and may have left unsent samples.
    pub(super) fn former_name(&self) -> Option<String> {
        let name = self.0.before.name.clone();
        name.filter(|name| *name != self.0.name && (self.has_crashed() || self.had_failures()))
    }

    /// Whether the previous run ended without a clean stop.
    pub(super) fn has_crashed(&self) -> bool {
        self.0.before.is_running
    }

    /// Records whether no other node goes on after this one's stop.
    pub(super) fn set_last(&self, is_last: bool) {
        self.0.is_last.store(is_last, Relaxed);
    }

    /// Whether the previous run stopped with no node to hand its targets to.
    pub(super) fn was_last(&self) -> bool {
        self.0.before.is_last
    }

    /// Records whether the node has a share of the targets.
    pub(super) fn set_scraping(&self, is_scraping: bool) {
        if self.0.is_scraping.swap(is_scraping, Relaxed) && !is_scraping {
            self.0.scraping_until_ms.store(0, Relaxed);
        }
    }

    /// The time of the previous run's crash, to within half a second, if it had a share of the
    /// targets then.
    pub(super) fn crashed_ms(&self) -> Option<i64> {
        let until_ms = self.0.before.scraping_until_ms;
        (until_ms > 0).then(|| until_ms.saturating_add(WRITE_PAUSE_MS / 2))
    }

    /// Leaves the backlogs of dead nodes to the next run.
    pub(super) fn leave_stranded(&self, backlogs: Vec<Backlog>) {
        self.0.stranded.get_or_init(|| backlogs);
    }

    pub(super) fn stranded_before(&self) -> Vec<Backlog> {
        self.0.before.stranded.clone()
    }

    pub(super) fn disk(&self) -> u64 {
        self.0.before.disk.unwrap_or_default()
    }

    pub(super) fn recent_crashes(&self) -> usize {
        let oldest_ms = clock::now_ms() - CRASHES_KEPT_MS;
        let crashes = self.0.before.crashes_ms.iter();
        crashes.filter(|at_ms| **at_ms >= oldest_ms).count()
    }

    pub(super) fn is_crash_looping(&self) -> bool {
        self.0.before.crashes_ms.len() >= LOOP_CRASHES && self.0.started.elapsed() < STABLE_AFTER
    }
}

impl Shared {
    /// What a clean stop leaves in the file.
    fn at_stop(&self, (peers, with_results): Others) -> Saved {
        Saved {
            name: Some(self.name.clone()),
            is_last: self.is_last.load(Relaxed),
            disk: self.before.disk,
            has_failures: self.has_failures.load(Relaxed),
            peers_ago_ms: peers.values().copied().collect(),
            peers: peers.into_keys().collect(),
            with_results,
            stranded: self.stranded.get().cloned().unwrap_or_default(),
            ..Saved::default()
        }
    }

    /// Writes `saved` to the file. Returns false, without writing, if the run has ended.
    async fn write(&self, saved: &Saved) -> bool {
        let mut has_ended = self.has_ended.lock().await;
        if *has_ended {
            return false;
        }
        *has_ended = !saved.is_running;
        let text = serde_json::to_vec(saved).expect("BUG: cannot serialise runs.json");
        if let Err(error) = replace_unsynced(self.path.clone(), text).await {
            // Debug level is enough, because the write-ahead log already reports a failing disk.
            debug!(%error, "cannot write {FILE}");
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn three_crashes_are_a_loop_and_a_clean_stop_ends_it() {
        let dir = tempfile::tempdir().unwrap();
        for crashes in 0..5 {
            let runs = Runs::open(dir.path(), "a");
            assert_eq!(runs.recent_crashes(), crashes);
            assert_eq!(runs.is_crash_looping(), crashes >= 3);
            let mut saved = runs.0.before.clone();
            saved.is_running = true;
            runs.0.write(&saved).await;
        }
        Runs::open(dir.path(), "a").end(Others::default()).await;
        assert_eq!(Runs::open(dir.path(), "a").recent_crashes(), 0);
        std::fs::write(dir.path().join(FILE), "{\"is_run").unwrap();
        assert_eq!(Runs::open(dir.path(), "a").crashed_ms(), None);
    }
}
