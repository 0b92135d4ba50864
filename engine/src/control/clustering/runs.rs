//! Maintains `runs.json`, from which the next run of the process learns whether this run crashed,
//! and in what state.

use super::custodian::{Custodian, now};
use super::relay::ReceiverLinks;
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
const WRITE_INTERVAL: Duration = Duration::from_millis(Run::SAVE_INTERVAL_MS);
/// The disk counts as hung if a write takes this long. Shards get the same time to write their last
/// records.
const HUNG_AFTER: Duration = Duration::from_secs(30);

/// The state of this run of the process ([`Run`]), and the file in which it is saved.
#[derive(Debug, Clone)]
pub(super) struct RunFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    run: Mutex<Run>,
    /// Whether the run has ended. The mutex is also held while the file is being written.
    has_ended: tokio::sync::Mutex<bool>,
}

impl RunFile {
    /// Reads the file. Blocks on the disk.
    pub(super) fn open(storage_path: &Path, name: &str) -> Self {
        let path = storage_path.join(FILE);
        let random = ahash::RandomState::new().hash_one(now().unix_ms);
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

    pub(super) fn disk_id(&self) -> u64 {
        self.with(|run, _| run.disk_id())
    }

    pub(super) fn is_crash_looping(&self) -> bool {
        self.with(|run, now| run.is_crash_looping(now))
    }

    /// Starts a task that writes the file once a second, until a clean stop has been saved.
    pub(super) fn start_saving(&self, links: ReceiverLinks, custodian: Custodian) {
        let this = self.clone();
        task::spawn(async move {
            while this.save(true, &links, &custodian).await {
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
        });
    }

    /// Completes with an error if a write of the file hangs for `HUNG_AFTER`. It starts to check
    /// after `delay`.
    pub(super) async fn detect_hung_disk(&self, delay: Duration) -> RunError {
        tokio::time::sleep(delay).await;
        while timeout(HUNG_AFTER, self.0.has_ended.lock()).await.is_ok() {
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        RunError::Storage(StorageError::Io {
            action: "write",
            path: self.0.path.clone(),
            source: std::io::Error::other("the disk does not respond; keep it for the next start"),
        })
    }

    /// Writes the file. Returns false, without writing, if the end of the run has already been
    /// saved.
    pub(super) async fn save(
        &self,
        is_running: bool,
        links: &ReceiverLinks,
        custodian: &Custodian,
    ) -> bool {
        let mut has_ended = self.0.has_ended.lock().await;
        if *has_ended {
            return false;
        }
        *has_ended = !is_running;
        let has_failures = links.have_failed_within(Duration::from_millis(Run::RECENT_FAILURE_MS));
        let saved = custodian.with(|custody, _| {
            self.with(|run, now| run.to_saved(is_running, custody, has_failures, now))
        });
        self.write(&saved).await;
        true
    }

    async fn write(&self, saved: &SavedRun) {
        let text = serde_json::to_vec(saved).expect("BUG: cannot serialise runs.json");
        if let Err(error) = replace_unsynced(self.0.path.clone(), text).await {
            // Debug level is enough, because the WAL already reports a failing disk.
            debug!(%error, "cannot write {FILE}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_custody::{Custody, PreviousRun};

    #[tokio::test]
    async fn three_crashes_are_a_loop_and_a_clean_stop_ends_it() {
        let dir = tempfile::tempdir().unwrap();
        let custody = &mut Custody::new("a", 1, PreviousRun::default(), now());
        for crashes in [0, 1, 2, 3, 4, 0] {
            let runs = RunFile::open(dir.path(), "a");
            assert_eq!(runs.with(|run, now| run.recent_crashes(now)), crashes);
            assert_eq!(runs.is_crash_looping(), crashes >= 3);
            let saved = runs.with(|run, now| run.to_saved(crashes < 4, custody, false, now));
            runs.write(&saved).await;
        }
        std::fs::write(dir.path().join(FILE), "{\"is_run").unwrap();
        assert!(!RunFile::open(dir.path(), "a").with(|run, _| run.previous_run().has_crashed));
    }
}
