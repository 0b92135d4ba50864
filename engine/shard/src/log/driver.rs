//! Writes the pending bytes of a shard's WAL to segment files and syncs them.
//!
//! Writing, syncing and thinning (rewriting a segment without its acknowledged records) are
//! separate tasks, so that a slow sync does not delay writes to the page cache. The shard's loop
//! wakes them through [`Driver::poll`], so they need no wake-ups of their own. No task borrows the
//! WAL across an await.
//!
//! After a failed write or sync the segment is abandoned and records stay in memory. A failed fsync
//! is never repeated, because the kernel may have dropped the pages. `retry.rs` resumes writing.

mod housekeeping;
mod recover;
mod retry;
mod stall;
mod thinning;
mod watch;

use super::SyncPolicy;
use super::disk::{Disk, Failed};
use super::files::FileSystem;
use super::folder::StorageFolder;
use super::gate::Gate;
use super::pace::{DiskSchedule, WalState};
use super::resting::IdleCursors;
use futures_util::future::{Either, join4, select};
use ringscrape_config::EndpointConfig;
use ringscrape_wal::caps::CapAlarms;
use ringscrape_wal::log::{ShardLog, Write};
use ringscrape_wal::scrape::Position;
use stall::StallTimer;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thinning::ThinningTask;
use tracing::error;
use watch::FileWatch;

/// How often a failing disk is retried at shutdown.
const STOP_ATTEMPTS: u32 = 3;

/// The settings of a [`Driver`].
#[derive(Debug, Clone)]
pub struct DriverOptions {
    /// The shard's directory; `prepare` has created it.
    pub dir: PathBuf,
    /// The number of the first segment that this run writes, as returned by `prepare`.
    pub first_segment: u64,
    /// When to sync.
    pub sync: SyncPolicy,
    /// How long the cursor (read position in the WAL) of a removed endpoint is kept, in
    /// milliseconds. Usually 24 h.
    pub cursor_keep_ms: i64,
    /// The wall clock, milliseconds since the Unix epoch.
    pub now_ms: fn() -> i64,
}

/// Writes one shard's WAL to disk.
#[derive(Debug)]
pub struct Driver<D: Disk = FileSystem>(Rc<DriverState<D>>);

#[derive(Debug)]
struct DriverState<D: Disk> {
    disk: D,
    wal: Rc<RefCell<ShardLog>>,
    options: DriverOptions,
    endpoints: RefCell<Vec<Arc<EndpointConfig>>>,
    /// The segment that is being written.
    open_segment: RefCell<Option<OpenFile<D::File>>>,
    /// Finished segments that wait to be synced and closed.
    finished_segments: RefCell<VecDeque<OpenFile<D::File>>>,
    is_stopping: Cell<bool>,
    is_restoring: Cell<bool>,
    write_gate: Gate,
    sync_gate: Gate,
    write_wait: StallTimer,
    sync_wait: StallTimer,
    /// The number of running operations, including recovery.
    operations_running: Cell<u32>,
    schedule: RefCell<DiskSchedule>,
    idle_cursors: RefCell<IdleCursors>,
    /// Whether it is time to delete segments and save the cursors.
    housekeeping_due: Cell<bool>,
    /// For which endpoints a warning has been logged that their backlog is close to a size or age
    /// limit.
    cap_alarms: RefCell<CapAlarms>,
    /// The cursor file, opened by the first save.
    cursor_file: RefCell<Option<Rc<D::File>>>,
    /// The position before which all records are acknowledged, according to the cursors that were
    /// last synced to disk.
    synced_low_water: Cell<Option<Position>>,
    /// After a failure, the time of the next attempt and the current backoff.
    retry: Cell<Option<(Instant, Duration)>>,
    thinning: ThinningTask,
    file_watch: FileWatch,
}

#[derive(Debug)]
struct OpenFile<F> {
    segment: u64,
    file: Rc<F>,
    written: u32,
}

impl<F> OpenFile<F> {
    fn end(&self) -> Position {
        Position::new(self.segment, self.written)
    }
}

impl<F> Clone for OpenFile<F> {
    fn clone(&self) -> Self {
        Self {
            segment: self.segment,
            file: self.file.clone(),
            written: self.written,
        }
    }
}

impl<D: Disk> Clone for Driver<D> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl Driver {
    /// Creates a driver for `wal`, which must have been created with the same `first_segment`.
    pub fn new(wal: Rc<RefCell<ShardLog>>, options: DriverOptions) -> Self {
        Self::over(FileSystem, wal, options)
    }
}

impl<D: Disk> Driver<D> {
    /// Like [`Driver::new`], but writes to `disk`.
    pub fn over(disk: D, wal: Rc<RefCell<ShardLog>>, options: DriverOptions) -> Self {
        let pace = DiskSchedule::new(options.sync, disk.now());
        Self(Rc::new(DriverState {
            disk,
            wal,
            options,
            endpoints: RefCell::default(),
            open_segment: RefCell::new(None),
            finished_segments: RefCell::new(VecDeque::new()),
            is_stopping: Cell::new(false),
            is_restoring: Cell::new(false),
            write_gate: Gate::default(),
            sync_gate: Gate::default(),
            write_wait: StallTimer::default(),
            sync_wait: StallTimer::default(),
            // Start at 1: `run` begins by recovering the WAL, which counts as a running operation.
            operations_running: Cell::new(1),
            schedule: RefCell::new(pace),
            idle_cursors: RefCell::default(),
            housekeeping_due: Cell::new(false),
            cap_alarms: RefCell::new(CapAlarms::default()),
            cursor_file: RefCell::new(None),
            synced_low_water: Cell::new(None),
            retry: Cell::new(None),
            thinning: ThinningTask::default(),
            file_watch: FileWatch::default(),
        }))
    }

    /// From now on, notices within seconds if the WAL's files are gone.
    pub(crate) fn watch(&self, folder: Arc<dyn StorageFolder>) {
        self.0.file_watch.folder.replace(Some(folder));
        self.0.wal.borrow_mut().set_watched();
    }

    /// While this is set, acknowledged records are not deleted, because the targets' last scrapes
    /// are being read from them.
    pub(super) fn set_restoring(&self, is_restoring: bool) {
        self.0.is_restoring.set(is_restoring);
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.0.is_restoring.get()
    }

    /// Wakes the tasks whose work is due at `now`, and returns when more work will be due. Call it
    /// again after appending records.
    pub fn poll(&self, now: Instant) -> Option<Instant> {
        self.0.poll(now, Duration::ZERO)
    }

    /// Like `poll`, for a thread that will append nothing during `idle`. Work that would otherwise
    /// wake the thread soon is done now.
    pub(crate) fn poll_before(&self, now: Instant, idle: Duration) -> Option<Instant> {
        self.0.poll(now, idle)
    }

    /// Starts the next write without waiting for more records.
    #[doc(hidden)]
    pub fn write_now(&self) {
        self.0.write_gate.open();
    }

    /// Whether disk work is due or running. If so, the shard must yield to its executor so that the
    /// work can proceed.
    pub fn is_busy(&self) -> bool {
        let gates = [&self.0.write_gate, &self.0.sync_gate, &self.0.thinning.gate];
        self.0.operations_running.get() > 0 || gates.iter().any(|gate| gate.is_open())
    }

    /// Sets the endpoints, whose settings determine how many of the deleted samples count as lost.
    #[doc(hidden)]
    pub fn set_endpoints(&self, endpoints: Vec<Arc<EndpointConfig>>) {
        self.0.endpoints.replace(endpoints);
    }

    /// Tells `run` to close the segment, write and sync everything, save the cursors and return.
    /// Call it once appending and sending have stopped.
    pub fn stop(&self) {
        self.0.is_stopping.set(true);
        self.0.write_gate.open();
        self.0.sync_gate.open();
        self.0.thinning.gate.open();
    }

    /// Recovers the segments of previous runs while writing new ones, until `stop` is called. Not
    /// cancel-safe.
    pub async fn run(&self) {
        let shared = &self.0;
        let recover = async {
            shared.recover().await;
            shared.operations_running.update(|active| active - 1);
        };
        let write = shared.write_loop();
        let sync = shared.sync_loop();
        join4(recover, write, sync, shared.thin_loop()).await;
        shared.finish().await;
    }
}

impl<D: Disk> DriverState<D> {
    fn dir(&self) -> &Path {
        &self.options.dir
    }

    fn segment_path(&self, segment: u64) -> PathBuf {
        self.dir().join(format!("{segment:020}.wal"))
    }

    fn poll(&self, now: Instant, idle: Duration) -> Option<Instant> {
        let unsynced = self.is_unsynced();
        let view = {
            let wal = self.wal.borrow();
            WalState {
                pending_bytes: wal.pending_bytes(),
                suspended: wal.suspended(),
                adopted: wal.adopted(),
                cursors_moved: self.cursor_save(&wal).is_some(),
                unsynced,
                has_finished_segment: !self.finished_segments.borrow().is_empty(),
                written_end: wal.written_end(),
                needed_from: wal.needed_from(),
                idle,
            }
        };
        let due = self.schedule.borrow_mut().due(now, view);
        if due.housekeep {
            self.housekeeping_due.set(true);
        }
        if due.write || due.housekeep {
            self.write_gate.open();
        }
        if due.sync {
            self.sync_gate.open();
        }
        [due.next, self.thinning.poll(now), self.check_stall(now)]
            .into_iter()
            .flatten()
            .min()
    }

    fn is_unsynced(&self) -> bool {
        let end = self.open_segment.borrow().as_ref().map(OpenFile::end);
        !self.finished_segments.borrow().is_empty() || end > Some(self.wal.borrow().synced_end())
    }

    async fn write_loop(&self) {
        let mut before = self.wal.borrow().written_end();
        while !self.is_stopping.get() {
            if !self.housekeeping_due.get() {
                self.write_gate.wait().await;
            }
            self.write_wait.begin(self.disk.now());
            self.operations_running.update(|active| active + 1);
            self.write().await;
            // Let `watch_files` open a new segment at once. If it were deleted before that, it
            // could not be restored.
            let end = self.wal.borrow().written_end();
            let is_new = end.segment != before.segment || (before.offset == 0 && end.offset > 0);
            before = end;
            let is_due = self.housekeeping_due.take();
            if is_new || (is_due && self.needs_watching()) {
                self.watch_files().await;
            }
            if is_due {
                self.housekeep().await;
            }
            self.write_wait.end();
            self.operations_running.update(|active| active - 1);
        }
        self.write_last().await;
    }

    /// Goes on writing records until `work` is done. `work` must not touch segment files.
    async fn write_during(&self, work: impl Future<Output = ()>) {
        let mut work = pin!(work);
        while let Either::Right(_) = select(&mut work, pin!(self.write_gate.wait())).await {
            // Resuming changes the positions of records, which `work` may be saving.
            if !self.wal.borrow().suspended() {
                self.write().await;
            }
        }
    }

    /// Writes the remaining records at shutdown, without waiting for a running sync, which may be
    /// slow.
    async fn write_last(&self) {
        if self.wal.borrow().suspended() && !self.resume(true).await {
            return;
        }
        self.wal.borrow_mut().close();
        self.write().await;
    }

    async fn sync_loop(&self) {
        if !matches!(self.options.sync, SyncPolicy::Every(_)) {
            return;
        }
        while !self.is_stopping.get() {
            self.sync_gate.wait().await;
            self.operations_running.update(|active| active + 1);
            self.sync_wait.begin(self.disk.now());
            self.sync_all().await;
            self.sync_wait.end();
            self.operations_running.update(|active| active - 1);
        }
    }

    async fn finish(&self) {
        self.watch_files().await;
        for _ in 0..STOP_ATTEMPTS {
            if self.options.sync != SyncPolicy::Never {
                self.sync_all().await;
            }
            if !self.wal.borrow().suspended() {
                break;
            }
            self.write_last().await;
        }
        let samples = self.wal.borrow().samples_only_in_memory();
        if self.wal.borrow().suspended() && samples > 0 {
            if let Some(folder) = &*self.file_watch.folder.borrow() {
                folder.count_unwritten(samples);
            }
            error!(
                dir = %self.dir().display(),
                samples,
                "shutting down while the WAL cannot be written: unsent samples that are only in \
                 memory are lost"
            );
        }
        self.close_files().await;
        self.idle_cursors
            .borrow_mut()
            .update_markers(self.wal.borrow_mut().cursors_mut(), true);
        self.save_cursors().await;
        self.close_cursor_file().await;
    }

    /// Writes the WAL's pending bytes to their files.
    async fn write(&self) {
        if self.wal.borrow().suspended() && !self.resume(false).await {
            return;
        }
        let now_ms = (self.options.now_ms)();
        let writes = self.wal.borrow_mut().take_writes(now_ms);
        if writes.is_empty() {
            return;
        }
        for write in writes {
            if let Err(failed) = self.apply(write).await {
                self.suspend("write to", failed);
                return;
            }
            // During the await, a failed sync or a disk that is too slow may have caused the
            // segment to be abandoned.
            if self.wal.borrow().suspended() {
                self.close_current();
                return;
            }
        }
        if self.options.sync == SyncPolicy::Always {
            self.sync_all().await;
        } else if self.options.sync == SyncPolicy::Never {
            self.close_files().await;
        }
    }

    async fn apply(&self, write: Write) -> Result<(), Failed> {
        match write {
            Write::Create { segment } => {
                let file = self.disk.create_new(&self.segment_path(segment)).await?;
                if self.wal.borrow().suspended() {
                    // The segment was abandoned during the await and must not count as synced.
                    return Ok(());
                }
                self.open_segment.replace(Some(OpenFile {
                    segment,
                    file: Rc::new(file),
                    written: 0,
                }));
            }
            Write::Bytes {
                segment,
                offset,
                bytes,
            } => {
                let open = self.open_segment.borrow().clone();
                let Some(open) = open.filter(|open| open.segment == segment) else {
                    // The task that syncs the WAL has abandoned this segment after a failure.
                    return Ok(());
                };
                let end = offset + bytes.len() as u32;
                self.disk
                    .write_all(&open.file, u64::from(offset), bytes)
                    .await?;
                if self.wal.borrow().suspended() {
                    return Ok(());
                }
                if let Some(current) = &mut *self.open_segment.borrow_mut() {
                    current.written = end;
                }
                let end = Position::new(segment, end);
                self.wal.borrow_mut().written(end);
                self.retry.set(None);
            }
            Write::Close { segment } => {
                let open = self.open_segment.borrow_mut().take();
                if let Some(open) = open.filter(|open| open.segment == segment) {
                    self.finished_segments.borrow_mut().push_back(open);
                }
            }
        }
        Ok(())
    }

    /// Syncs all written bytes and closes finished segments.
    async fn sync_all(&self) {
        loop {
            let closing = self.finished_segments.borrow().front().cloned();
            let Some(open) = closing else {
                break;
            };
            if !self.sync_one(&open).await {
                return;
            }
            let synced = self
                .finished_segments
                .borrow_mut()
                .pop_front_if(|front| front.segment == open.segment);
            drop(synced);
            self.close(open).await;
        }
        let current = self.open_segment.borrow().clone();
        if let Some(open) = current {
            self.sync_one(&open).await;
        }
    }

    async fn sync_one(&self, open: &OpenFile<D::File>) -> bool {
        let end = open.end();
        if self.wal.borrow().synced_end() >= end {
            return true;
        }
        let started = self.disk.now();
        let synced = async {
            // A power cut may undo the creation of a file until its directory is synced.
            if self.wal.borrow().synced_end() <= Position::new(open.segment, 0) {
                self.disk.sync_dir(self.dir()).await?;
            }
            self.disk.sync(&open.file).await
        };
        if let Err(failed) = synced.await {
            self.suspend("sync", failed);
            return false;
        }
        let mut wal = self.wal.borrow_mut();
        wal.synced(end);
        wal.count_sync(self.disk.now().duration_since(started).as_micros() as u64);
        true
    }

    async fn close_files(&self) {
        let mut left = std::mem::take(&mut *self.finished_segments.borrow_mut());
        left.extend(
            self.open_segment
                .borrow_mut()
                .take_if(|_| self.is_stopping.get()),
        );
        for open in left {
            self.close(open).await;
        }
    }

    /// Closes the file. If a running sync still holds it, it is closed when that reference drops.
    async fn close(&self, open: OpenFile<D::File>) {
        if let Ok(file) = Rc::try_unwrap(open.file) {
            self.disk.close(file).await;
        }
    }
}
