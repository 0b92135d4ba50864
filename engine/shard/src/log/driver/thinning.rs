//! Rewrites a segment without the records that all of their endpoints have acknowledged.
//!
//! The work runs on the blocking thread, in steps of about a megabyte with pauses between them.

use super::DriverState;
use crate::log::disk::Disk;
use crate::log::gate::Gate;
use ringscrape_wal::error::ReadError;
use ringscrape_wal::storage::Storage;
use ringscrape_wal::thin::{Step, Thinned, Thinning};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};
use tracing::{debug, warn};

/// The pause between two steps of rewriting a segment.
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// The pause after the rewrite of a segment has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The state of the task that rewrites segments without their acknowledged records.
#[derive(Debug, Default)]
pub(super) struct ThinningTask {
    /// Wakes the task when the next step of the rewrite is due.
    pub(super) gate: Gate,
    /// The rewrite in progress. `None` while one of its steps runs.
    thinning: RefCell<Option<Thinning>>,
    /// Whether a segment is being rewritten.
    is_busy: Cell<bool>,
    step_at: Cell<Option<Instant>>,
    /// After a failure: when to try again.
    retry_at: Cell<Option<Instant>>,
}

impl ThinningTask {
    /// Wakes the task if a step of a segment's rewrite is due at `now`. Otherwise returns when the
    /// next step will be due.
    pub(super) fn poll(&self, now: Instant) -> Option<Instant> {
        let at = self.step_at.get()?;
        if at > now {
            return Some(at);
        }
        self.step_at.set(None);
        self.gate.open();
        None
    }
}

impl<D: Disk> DriverState<D> {
    /// Starts rewriting a segment without its acknowledged records, if any segment would shrink
    /// enough.
    pub(super) fn find_thinnable(&self) {
        let now = self.disk.now();
        let waits = self.thinning.retry_at.get().is_some_and(|at| now < at);
        if waits
            || self.file_watch.is_lost()
            || self.is_stopping.get()
            || self.thinning.is_busy.get()
        {
            return;
        }
        let Some(found) = self.wal.borrow_mut().thinnable() else {
            return;
        };
        self.thinning.is_busy.set(true);
        let thinning = Thinning::new(self.dir(), found);
        self.thinning.thinning.replace(Some(thinning));
        self.thinning.step_at.set(Some(now));
    }

    pub(super) async fn thin_loop(&self) {
        while !self.is_stopping.get() {
            self.thinning.gate.wait().await;
            self.operations_running.update(|active| active + 1);
            self.thin().await;
            self.operations_running.update(|active| active - 1);
        }
        let left = self.thinning.thinning.take();
        if let Some(thinning) = left {
            self.discard(thinning).await;
        }
    }

    /// Runs one step of the rewrite, about a megabyte.
    async fn thin(&self) {
        if self.is_stopping.get() {
            return;
        }
        let thinning = self.thinning.thinning.take();
        let Some(mut thinning) = thinning else {
            return;
        };
        let work = move |storage: &dyn Storage| {
            let step = thinning.step(storage);
            (thinning, step)
        };
        let (thinning, step) = self.disk.blocking(work).await;
        match step {
            Ok(Step::More) => {
                self.thinning.thinning.replace(Some(thinning));
                self.thinning
                    .step_at
                    .set(Some(self.disk.now() + STEP_PAUSE));
                return;
            }
            Ok(Step::Leave) => self.discard(thinning).await,
            Ok(Step::Ready(thinned)) => self.install(thinning, thinned).await,
            Err(error) => self.fail(thinning, &error).await,
        }
        self.thinning.is_busy.set(false);
    }

    /// Replaces the segment with its rewritten copy, unless it was deleted meanwhile.
    async fn install(&self, thinning: Thinning, thinned: Thinned) {
        if !self.wal.borrow_mut().hold_segment(thinned.segment) {
            self.discard(thinning).await;
            return;
        }
        let install = move |storage: &dyn Storage| {
            let installed = thinning.install(storage);
            (thinning, installed)
        };
        let (thinning, installed) = self.disk.blocking(install).await;
        let done = installed.is_ok().then_some(&thinned);
        self.wal.borrow_mut().thinned(done);
        match installed {
            Ok(()) => debug!(
                dir = %self.dir().display(),
                segment = thinned.segment,
                bytes = thinned.bytes,
                "rewrote a WAL segment without its acknowledged records"
            ),
            Err(error) => self.fail(thinning, &error).await,
        }
    }

    async fn fail(&self, thinning: Thinning, error: &ReadError) {
        warn!(%error, "cannot compact a WAL segment; leaving it unchanged");
        let at = self.disk.now() + RETRY_PAUSE;
        self.thinning.retry_at.set(Some(at));
        let segment = thinning.segment();
        self.wal.borrow_mut().thinning_failed(segment);
        self.discard(thinning).await;
    }

    async fn discard(&self, thinning: Thinning) {
        let discard = move |storage: &dyn Storage| thinning.discard(storage);
        if let Err(error) = self.disk.blocking(discard).await {
            warn!(%error, "cannot delete a temporary WAL file; the next start will delete it");
        }
    }
}
