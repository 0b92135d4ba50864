//! Notices a disk that neither completes nor fails its work.

use super::{Disk, DriverState};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tracing::{error, info};

const WRITE_STALL_AFTER: Duration = Duration::from_secs(10);
/// A sync gets more time than a write, because it also waits for what other programs have written.
const SYNC_STALL_AFTER: Duration = Duration::from_secs(30);
/// The most time that is counted between two checks, since the process may have been paused in
/// between.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// While a disk operation is running: how long it has taken so far, and when that was last checked.
#[derive(Debug, Default)]
pub(super) struct StallTimer(Cell<Option<(Duration, Instant)>>);

impl StallTimer {
    pub(super) fn begin(&self, now: Instant) {
        self.0.set(Some((Duration::ZERO, now)));
    }

    pub(super) fn end(&self) {
        self.0.set(None);
    }

    fn elapsed(&self, now: Instant) -> Option<Duration> {
        let (before, at) = self.0.get()?;
        let waited = before + now.saturating_duration_since(at).min(CHECK_INTERVAL);
        self.0.set(Some((waited, now)));
        Some(waited)
    }
}

impl<D: Disk> DriverState<D> {
    /// Tells the WAL whether the disk is stalled, and returns when to check again.
    pub(super) fn check_stall(&self, now: Instant) -> Option<Instant> {
        let write = self.write_wait.elapsed(now);
        let sync = self.sync_wait.elapsed(now);
        let is_stalled = write >= Some(WRITE_STALL_AFTER) || sync >= Some(SYNC_STALL_AFTER);
        if is_stalled != self.wal.borrow().is_stalled() {
            self.wal.borrow_mut().set_stalled(is_stalled);
            let dir = self.dir().display();
            match is_stalled {
                true => error!(%dir, "the WAL's disk does not respond; new samples wait in memory"),
                false => info!(%dir, "the WAL's disk responds again"),
            }
        }
        write.or(sync).map(|_| now + CHECK_INTERVAL)
    }
}
