//! Suspends writing after a failed write or sync, and resumes it in a new segment once the disk
//! works.
//!
//! After each pause the disk is probed with a scratch file. If it then has space for only some of
//! the waiting records, those are written, and the rest is tried again soon.

use super::DriverState;
use crate::log::SyncPolicy;
use crate::log::disk::{Disk, Failed};
use ringscrape_wal::error::WriteFailure;
use ringscrape_wal::format::TRIAL_FILE;
use std::time::Duration;
use tracing::{error, warn};

/// The pause after a failure doubles from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Bounds on the size of the scratch file that is written to test whether the disk works again.
const PROBE_BYTES_MIN: u64 = 64 << 10;
const PROBE_BYTES_MAX: u64 = 1 << 20;

impl<D: Disk> DriverState<D> {
    /// Abandons the open segment. The WAL continues in memory.
    pub(super) fn suspend(&self, verb: &str, failed: Failed) {
        self.wal.borrow_mut().write_failed(failed.failure);
        self.close_current();
        if failed.failure == WriteFailure::Sync {
            // Give up the segments that wait for a sync: it is unknown which of their pages reached
            // the disk, and a second sync would not reveal it.
            self.finished_segments.borrow_mut().clear();
        }
        let pause = match self.retry.get() {
            Some((_, pause)) => (pause * 2).min(PAUSE_MAX),
            None => PAUSE_MIN,
        };
        self.retry.set(Some((self.disk.now() + pause, pause)));
        error!(
            dir = %self.dir().display(),
            error = %failed.error,
            "cannot {verb} the WAL: records are kept in memory only; trying again in {} s",
            pause.as_secs()
        );
    }

    /// Queues the open segment to be synced and closed.
    pub(super) fn close_current(&self) {
        if let Some(open) = self.open_segment.take() {
            self.finished_segments.borrow_mut().push_back(open);
        }
    }

    /// Probes the disk once the backoff is over, or immediately if `at_once` is set. Returns
    /// whether writing has resumed.
    pub(super) async fn resume(&self, at_once: bool) -> bool {
        if self.file_watch.is_lost() {
            return false;
        }
        match self.retry.get() {
            Some((at, _)) if self.disk.now() < at && !at_once => return false,
            None if !at_once => {
                // No write has failed: the WAL suspended writing by itself, because the disk is too
                // slow.
                self.close_current();
                let at = self.disk.now() + PAUSE_MIN;
                self.retry.set(Some((at, PAUSE_MIN)));
                return false;
            }
            _ => self.close_current(),
        }
        if let Err(failed) = self.probe_disk().await {
            self.suspend("write to", failed);
            return false;
        }
        let now_ms = (self.options.now_ms)();
        self.wal.borrow_mut().resume(now_ms);
        warn!(
            dir = %self.dir().display(),
            records = self.wal.borrow().stats().tail_records,
            "resumed writing the WAL in a new segment, starting with the records held in memory"
        );
        true
    }

    /// Tests the disk by writing and deleting a scratch file, which is not tiny, since a full disk
    /// may still accept a small write. Testing with the records themselves would change their WAL
    /// positions on every attempt.
    async fn probe_disk(&self) -> Result<(), Failed> {
        let path = self.dir().join(TRIAL_FILE);
        let waiting = self.wal.borrow().bytes_to_write_again();
        let bytes = waiting.clamp(PROBE_BYTES_MIN, PROBE_BYTES_MAX);
        let file = self.disk.open_or_create(&path).await?;
        let tried = async {
            self.disk
                .write_all(&file, 0, vec![0x55; bytes as usize])
                .await?;
            match self.options.sync {
                SyncPolicy::Never => Ok(()),
                _ => self.disk.sync(&file).await,
            }
        };
        let tried = tried.await;
        self.disk.close(file).await;
        let removed = self.disk.remove_if_there(&path).await;
        // Report a failed sync of the scratch file as a plain I/O error: it does not mean that data
        // in the segments was lost.
        tried.map_err(|failed| match failed.failure {
            WriteFailure::Sync => Failed::of(WriteFailure::Io, failed.error),
            _ => failed,
        })?;
        Ok(removed?)
    }
}
