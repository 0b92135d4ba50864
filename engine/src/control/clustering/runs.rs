//! Keeps `runs.json`, from which the next run learns whether this one crashed, and in what state.

use super::custodian::{Custodian, now};
use super::relay::Links;
use crate::options::RunError;
use crate::storage::{StorageError, read_json, replace_unsynced};
use crate::task;
use ringscrape_cluster::Now;
use ringscrape_custody::{Run, SavedRun};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::timeout;
use tracing::debug;

/// The file's name in the storage directory.
const FILE: &str = "runs.json";
const WRITE_PAUSE: Duration = Duration::from_millis(Run::WRITE_PAUSE_MS);
/// As long as shards get to write their last records.
const HUNG_AFTER: Duration = Duration::from_secs(30);

/// This process's [`Run`], and its file.
#[derive(Debug, Clone)]
pub(super) struct Runs(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    run: Mutex<Run>,
    /// Whether the run has ended. The mutex is also held while the file is being written.
    has_ended: tokio::sync::Mutex<bool>,
}

impl Runs {
    /// Reads the file. Blocks on the disk.
    pub(super) fn open(storage_path: &Path, name: &str) -> Self {
        let (path, random) = (
            storage_path.join(FILE),
            ahash::RandomState::new().hash_one(now().unix_ms),
        );
        Self(Arc::new(Shared {
            run: Run::new(name, read_json(&path), random, now()).into(),
            path,
            has_ended: false.into(),
        }))
    }

    pub(super) fn with<T>(&self, call: impl FnOnce(&mut Run, Now) -> T) -> T {
        call(
            &mut self.0.run.lock().unwrap_or_else(PoisonError::into_inner),
            now(),
        )
    }

    pub(super) fn disk(&self) -> u64 {
        self.with(|run, _| run.disk())
    }

    pub(super) fn is_crash_looping(&self) -> bool {
        self.with(|run, now| run.is_crash_looping(now))
    }

    /// Writes the file once a second, until a clean stop is saved.
    pub(super) fn record(&self, links: Links, custodian: Custodian) {
        let this = self.clone();
        task::spawn(async move {
            while this.save(true, &links, &custodian).await {
                tokio::time::sleep(WRITE_PAUSE).await;
            }
        });
    }

    /// Completes once `patience` has passed, and the disk has then not answered for `HUNG_AFTER`.
    pub(super) async fn hung(&self, patience: Duration) -> RunError {
        tokio::time::sleep(patience).await;
        while timeout(HUNG_AFTER, self.0.has_ended.lock()).await.is_ok() {
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        RunError::Storage(StorageError::Io {
            action: "write",
            path: self.0.path.clone(),
            source: std::io::Error::other("the disk does not answer; keep it for the next start"),
        })
    }

    /// Returns false, without writing, if the run has ended.
    pub(super) async fn save(
        &self,
        is_running: bool,
        links: &Links,
        custodian: &Custodian,
    ) -> bool {
        let mut has_ended = self.0.has_ended.lock().await;
        if *has_ended {
            return false;
        }
        *has_ended = !is_running;
        let has_failures = links.have_failed_within(Duration::from_millis(Run::RECENT_MS));
        let saved = custodian.with(|custody, _| {
            self.with(|run, now| run.saved(is_running, custody, has_failures, now))
        });
        self.write(&saved).await;
        true
    }

    async fn write(&self, saved: &SavedRun) {
        let text = serde_json::to_vec(saved).expect("BUG: cannot serialise runs.json");
        if let Err(error) = replace_unsynced(self.0.path.clone(), text).await {
            // Debug level is enough, because the write-ahead log already reports a failing disk.
            debug!(%error, "cannot write {FILE}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_custody::{Custody, Earlier};

    #[tokio::test]
    async fn three_crashes_are_a_loop_and_a_clean_stop_ends_it() {
        let dir = tempfile::tempdir().unwrap();
        let custody = &mut Custody::new("a", 1, Earlier::default(), now());
        for crashes in [0, 1, 2, 3, 4, 0] {
            let runs = Runs::open(dir.path(), "a");
            assert_eq!(runs.with(|run, now| run.recent_crashes(now)), crashes);
            assert_eq!(runs.is_crash_looping(), crashes >= 3);
            let saved = runs.with(|run, now| run.saved(crashes < 4, custody, false, now));
            runs.write(&saved).await;
        }
        std::fs::write(dir.path().join(FILE), "{\"is_run").unwrap();
        assert!(!Runs::open(dir.path(), "a").with(|run, _| run.earlier().has_crashed));
    }
}
