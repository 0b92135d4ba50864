//! Notices a disk that neither completes nor fails its work.

use super::{Disk, Shared};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tracing::{error, info};

const WRITE_MAX: Duration = Duration::from_secs(10);
/// A sync also waits for what other programs have written.
const SYNC_MAX: Duration = Duration::from_secs(30);
/// No more of the time between two looks counts, since the process may not have run in it.
const STEP_MAX: Duration = Duration::from_secs(1);

/// While a task is at work, how long it has waited, and when that was last looked at.
#[derive(Debug, Default)]
pub(super) struct Waiting(Cell<Option<(Duration, Instant)>>);

impl Waiting {
    pub(super) fn begin(&self, now: Instant) {
        self.0.set(Some((Duration::ZERO, now)));
    }

    pub(super) fn end(&self) {
        self.0.set(None);
    }

    fn look(&self, now: Instant) -> Option<Duration> {
        let (before, at) = self.0.get()?;
        let waited = before + now.saturating_duration_since(at).min(STEP_MAX);
        self.0.set(Some((waited, now)));
        Some(waited)
    }
}

impl<D: Disk> Shared<D> {
    /// Tells the log whether the disk is stalled, and returns when to look again.
    pub(super) fn check_stall(&self, now: Instant) -> Option<Instant> {
        let (write, sync) = (self.write_wait.look(now), self.sync_wait.look(now));
        let is_stalled = write >= Some(WRITE_MAX) || sync >= Some(SYNC_MAX);
        if is_stalled != self.log.borrow().is_stalled() {
            self.log.borrow_mut().set_stalled(is_stalled);
            let dir = self.dir().display();
            match is_stalled {
                true => error!(%dir, "the WAL's disk does not answer; new samples wait in memory"),
                false => info!(%dir, "the WAL's disk answers again"),
            }
        }
        write.or(sync).map(|_| now + STEP_MAX)
    }
}
