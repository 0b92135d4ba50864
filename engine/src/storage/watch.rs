//! Watches the storage folder. If it is deleted or replaced, locks it again and restores its files
//! from handles that were opened before.
//!
//! Each shard does the same for its own WAL, because it is writing to it. The count of thorough
//! checks made here tells the shards when to check.

use super::{Storage, StorageError};
use nix::unistd::{AccessFlags, access};
use ringscrape_metrics::Exposition;
use ringscrape_metrics::table::{STORAGE_FAULTS, STORAGE_USABLE, WAL_LOST};
use ringscrape_shard::internal::{StorageFolder, is_same_file, restore_from_handle};
use ringscrape_store::note_storage_lock;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tracing::{error, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many thorough checks follow a change of a directory. A missing file is only given up after
/// two checks, and a second change may have left the directory's timestamp as it was.
const THOROUGH_AFTER_CHANGE: u64 = 3;
/// Without a change, one in this many checks is thorough, to find problems that the directories'
/// timestamps do not show.
const THOROUGH_ONE_IN: u64 = 30;
/// The state files that are kept open however low the limit on open files is.
const STATE_FILES_MAX: usize = 12;
/// Files and directories that are not copied back: they are unfinished, or were set aside.
const SKIPPED_EXTENSIONS: [&str; 4] = ["new", "part", "partial", "replaced"];

/// The number of segments that a WAL may always keep open, however many the other WALs have.
const OPEN_SEGMENTS_MIN: usize = 4;

/// The storage folder of a running process.
#[derive(Debug)]
pub(crate) struct WatchedFolder {
    path: PathBuf,
    open_files_max: AtomicUsize,
    /// The number of segments in each shard's directory.
    segment_counts: Mutex<BTreeMap<PathBuf, usize>>,
    /// Locked during disk I/O, so only blocking threads take it.
    handles: Mutex<Handles>,
    is_usable: AtomicBool,
    thorough_checks: AtomicU64,
    times_deleted: AtomicU64,
    times_replaced: AtomicU64,
    times_read_only: AtomicU64,
    wal_file_faults: AtomicU64,
    samples_deleted: AtomicU64,
    samples_unwritten: AtomicU64,
}

#[derive(Debug)]
struct Handles {
    lock: File,
    /// All files except the lock and the shards' WALs, by path.
    files: BTreeMap<PathBuf, OpenFile>,
    /// The directories in which those files were looked for, and those of the shards' WALs. Empty
    /// if any of them or of the files could not be read, so that the next check tries again.
    dirs: Vec<PathBuf>,
    /// Whether the folder was lost and is not complete again.
    is_lost: bool,
    is_read_only: bool,
    /// The last error that was logged.
    last_error: String,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Whether the last check missed the file. It is kept for one more check, because the deletion
    /// of the whole folder may have been under way.
    was_missing: bool,
}

/// What the last checks have seen of the folder's directories.
#[derive(Debug, Default)]
struct CheckHistory {
    /// The state of each directory; empty if any of them could not be read.
    dirs: Vec<DirState>,
    unchanged_checks: u64,
}

/// A directory's device, inode and time of change. Deleting or renaming a file changes the time.
type DirState = ([u32; 2], u64, (i64, u32));

impl WatchedFolder {
    /// Sets how many segments may be kept open. The limit applies once to all shards together, and
    /// once more to the WALs of earlier shard counts and of other nodes.
    pub(crate) fn set_open_files_max(&self, open_files_max: usize) {
        self.open_files_max.store(open_files_max, Relaxed);
    }

    pub(crate) fn new(storage: Storage) -> Arc<Self> {
        note_storage_lock(&storage.path, &storage.lock);
        Arc::new(Self {
            path: storage.path,
            open_files_max: AtomicUsize::new(0),
            segment_counts: Mutex::default(),
            handles: Mutex::new(Handles {
                lock: storage.lock,
                files: BTreeMap::new(),
                dirs: Vec::new(),
                is_lost: false,
                is_read_only: false,
                last_error: String::new(),
            }),
            is_usable: AtomicBool::new(true),
            thorough_checks: AtomicU64::new(0),
            times_deleted: AtomicU64::new(0),
            times_replaced: AtomicU64::new(0),
            times_read_only: AtomicU64::new(0),
            wal_file_faults: AtomicU64::new(0),
            samples_deleted: AtomicU64::new(0),
            samples_unwritten: AtomicU64::new(0),
        })
    }

    /// Starts a thread that checks the folder until it is dropped.
    pub(crate) fn watch(self: &Arc<Self>) -> io::Result<()> {
        let folder = Arc::downgrade(self);
        let watch = move || {
            let mut seen = CheckHistory::default();
            loop {
                std::thread::sleep(CHECK_INTERVAL);
                let Some(folder) = folder.upgrade() else {
                    return;
                };
                folder.check_if_changed(&mut seen);
            }
        };
        let thread = std::thread::Builder::new().name("storage".to_owned());
        thread.spawn(watch).map(drop)
    }

    /// Checks the folder thoroughly, unless it is usable and its directories are unchanged.
    fn check_if_changed(&self, seen: &mut CheckHistory) {
        let dirs = {
            let handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner);
            let states = handles.dirs.iter().map(|dir| state_of(dir));
            states.collect::<Option<Vec<_>>>().unwrap_or_default()
        };
        let is_same = !dirs.is_empty()
            && dirs == seen.dirs
            && self.is_usable.load(Relaxed)
            && access(&self.path, AccessFlags::W_OK).is_ok();
        seen.dirs = dirs;
        seen.unchanged_checks = u64::from(is_same) * (seen.unchanged_checks + 1);
        if seen.unchanged_checks < THOROUGH_AFTER_CHANGE
            || seen.unchanged_checks.is_multiple_of(THOROUGH_ONE_IN)
        {
            self.thorough_checks.fetch_add(1, Relaxed);
            // `claim` logs its errors.
            let _ = self.claim();
        }
    }

    /// The number of unsent samples that the shards could not write when they stopped.
    pub(crate) fn samples_unwritten(&self) -> u64 {
        self.samples_unwritten.load(Relaxed)
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        for (metric, cause, count) in [
            (&STORAGE_FAULTS, "deleted", &self.times_deleted),
            (&STORAGE_FAULTS, "replaced", &self.times_replaced),
            (&STORAGE_FAULTS, "read_only", &self.times_read_only),
            (&STORAGE_FAULTS, "log_files", &self.wal_file_faults),
            (&WAL_LOST, "deleted", &self.samples_deleted),
        ] {
            out.sample(metric, &[("cause", cause)], count.load(Relaxed) as f64);
        }
        out.sample(&STORAGE_USABLE, &[], self.is_usable.load(Relaxed).into());
    }

    fn check(&self, handles: &mut Handles) -> Result<(), StorageError> {
        let path = self.path.display();
        if !handles.is_lost
            && let Some((count, what)) = self.detect_loss(handles)
        {
            handles.is_lost = true;
            count.fetch_add(1, Relaxed);
            error!(%path, "the storage folder was {what} while in use; writing it anew");
        }
        if handles.is_lost {
            self.restore(handles)?;
            handles.is_lost = false;
            warn!(%path, "the storage folder is locked again and has its state files");
        }
        self.open_files(handles);
        let refusal = write_error(&self.path);
        let was_read_only = std::mem::replace(&mut handles.is_read_only, refusal.is_some());
        match refusal {
            Some(error) if !was_read_only => {
                self.times_read_only.fetch_add(1, Relaxed);
                error!(
                    %path, %error,
                    "the storage folder has turned read-only; make it writable before a restart"
                );
            }
            None if was_read_only => warn!(%path, "the storage folder is writable again"),
            _ => {}
        }
        Ok(())
    }

    /// If the folder is no longer the one that was locked, returns the counter to increment and the
    /// word for the log message.
    fn detect_loss(&self, handles: &Handles) -> Option<(&AtomicU64, &'static str)> {
        let lock = self.path.join("lock");
        // These are never deleted while the process runs.
        let shards = self.path.join("wal/shards");
        let store = self.path.join("service");
        let is_gone = |path: &Path| {
            handles.files.keys().any(|file| file.starts_with(path)) && is_missing(path)
        };
        if lock.exists() && !is_same_file(&handles.lock, &lock) {
            return Some((&self.times_replaced, "replaced"));
        }
        let is_deleted = is_missing(&lock) || is_gone(&shards) || is_gone(&store);
        is_deleted.then_some((&self.times_deleted, "deleted"))
    }

    fn restore(&self, handles: &mut Handles) -> Result<(), StorageError> {
        if !is_same_file(&handles.lock, &self.path.join("lock")) {
            handles.lock = Storage::lock(&self.path)?.lock;
            note_storage_lock(&self.path, &handles.lock);
        }
        for (path, open) in &handles.files {
            restore_file(&open.file, path).map_err(super::io("restore", path))?;
        }
        Ok(())
    }

    /// Opens the files that are new or were replaced, and closes those that are gone.
    fn open_files(&self, handles: &mut Handles) {
        let mut before = std::mem::take(&mut handles.files);
        let (files, dirs) = list(
            &self.path,
            STATE_FILES_MAX + self.open_files_max.load(Relaxed),
        );
        handles.dirs = dirs;
        for path in files {
            let file = match before.remove(&path).map(|open| open.file) {
                Some(file) if is_same_file(&file, &path) => Some(file),
                known => {
                    let opened = File::open(&path).inspect_err(|_| handles.dirs.clear());
                    opened.ok().or(known)
                }
            };
            let was_missing = false;
            let open = file.map(|file| (path, OpenFile { file, was_missing }));
            handles.files.extend(open);
        }
        before.retain(|_, open| !std::mem::replace(&mut open.was_missing, true));
        handles.files.append(&mut before);
    }
}

impl StorageFolder for WatchedFolder {
    fn claim(&self) -> io::Result<()> {
        let mut handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner);
        let checked = self.check(&mut handles);
        let is_usable = checked.is_ok() && !handles.is_read_only;
        self.is_usable.store(is_usable, Relaxed);
        let Err(error) = checked else {
            handles.last_error.clear();
            return Ok(());
        };
        if std::mem::replace(&mut handles.last_error, error.to_string()) != handles.last_error {
            error!(%error, "cannot write the storage folder anew; trying again every second");
        }
        let kind = match &error {
            StorageError::Io { source, .. } => source.kind(),
            StorageError::Locked { .. } | StorageError::OfAgent { .. } => ErrorKind::ResourceBusy,
        };
        Err(io::Error::new(kind, error))
    }

    fn changes(&self) -> u64 {
        self.thorough_checks.load(Relaxed)
    }

    fn open_files_max(&self, dir: &Path, segments: usize) -> usize {
        let mut all = self
            .segment_counts
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        all.insert(dir.to_owned(), segments);
        let total = all.values().sum::<usize>().max(1);
        (self.open_files_max.load(Relaxed) * segments / total).max(OPEN_SEGMENTS_MIN)
    }

    fn count_fault(&self) {
        self.wal_file_faults.fetch_add(1, Relaxed);
    }

    fn count_deleted(&self, samples: u64) {
        self.samples_deleted.fetch_add(samples, Relaxed);
    }

    fn count_unwritten(&self, samples: u64) {
        self.samples_unwritten.fetch_add(samples, Relaxed);
    }
}

fn state_of(dir: &Path) -> Option<DirState> {
    // Without `STATX_FORCE_SYNC`, NFS responds from its cache.
    let wanted = StatxFlags::INO | StatxFlags::CTIME;
    let of = statx(CWD, dir, AtFlags::STATX_FORCE_SYNC, wanted).ok()?;
    let changed = (of.stx_ctime.tv_sec, of.stx_ctime.tv_nsec);
    Some(([of.stx_dev_major, of.stx_dev_minor], of.stx_ino, changed))
}

/// Whether `path` certainly does not exist. Other errors, such as a missing permission, give false.
fn is_missing(path: &Path) -> bool {
    let kind = fs::metadata(path).err().map(|error| error.kind());
    matches!(kind, Some(ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// Copies a file back, unless the process has written a newer one since the folder was lost.
fn restore_file(file: &File, path: &Path) -> io::Result<()> {
    let own = file.metadata()?;
    let is_kept = match path.ends_with("wal/shards") {
        // Another shard count would make the next start misread the WALs.
        true => is_same_file(file, path),
        false => fs::metadata(path).is_ok_and(|found| found.modified().ok() >= own.modified().ok()),
    };
    let Some(dir) = path.parent().filter(|_| !is_kept) else {
        return Ok(());
    };
    // The directory of stored configurations is as private as its files.
    let mode = if own.mode() & 0o077 == 0 {
        0o700
    } else {
        0o777
    };
    DirBuilder::new().recursive(true).mode(mode).create(dir)?;
    restore_from_handle(file, path)?;
    File::open(dir)?.sync_all()
}

/// Returns up to `count_max` files of the folder to keep open for restoring, those near the top
/// first, and the directories to watch. The list of directories is empty if any could not be read
/// or was not reached.
fn list(folder: &Path, count_max: usize) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let wal = folder.join("wal");
    let tops = [folder.to_owned(), folder.join("service"), wal.clone()];
    let mut dirs = VecDeque::from(tops);
    dirs.push_back(folder.join("adopted"));
    let mut files = Vec::new();
    let mut read = Vec::new();
    let mut has_failed = false;
    while let Some(dir) = dirs.pop_front().filter(|_| files.len() < count_max) {
        let entries = fs::read_dir(&dir);
        // A missing directory need not be watched, because creating it changes its parent.
        let is_absent = matches!(&entries, Err(error) if error.kind() == ErrorKind::NotFound);
        if !is_absent || dir == folder {
            read.push(dir.clone());
        }
        has_failed |= entries.is_err() && !is_absent;
        for entry in entries.into_iter().flatten() {
            let Ok(entry) = entry else {
                has_failed = true;
                continue;
            };
            let path = entry.path();
            let name = entry.file_name();
            if dir == wal && name.as_encoded_bytes().starts_with(b"shard-") {
                read.push(path);
                continue;
            }
            let extension = path.extension().and_then(|text| text.to_str());
            let is_skipped = extension.is_some_and(|text| SKIPPED_EXTENSIONS.contains(&text))
                // NFS renames a deleted file to `.nfsNNN` for as long as it is open.
                || name.as_encoded_bytes().starts_with(b".")
                || name == "lock"
                || name == "quarantine";
            match entry.file_type() {
                _ if is_skipped => {}
                Ok(kind) if kind.is_file() => files.push(path),
                Ok(kind) if kind.is_dir() && dir != folder => dirs.push_back(path),
                _ => {}
            }
        }
    }
    files.truncate(count_max);
    // With too many other files, the shards' directories have not been found.
    has_failed |= wal.exists() && !read.contains(&wal);
    (files, if has_failed { Vec::new() } else { read })
}

/// The error that prevents creating a file in `folder`, if it is read-only or permission is denied.
fn write_error(folder: &Path) -> Option<io::Error> {
    access(folder, AccessFlags::W_OK).err()?;
    // `access` ignores the capabilities of a process that is not root's, so try it.
    let trial = folder.join("trial.new");
    let error = File::create(&trial)
        .and_then(|_| fs::remove_file(&trial))
        .err()?;
    let kinds = [ErrorKind::ReadOnlyFilesystem, ErrorKind::PermissionDenied];
    kinds.contains(&error.kind()).then_some(error)
}

#[cfg(test)]
mod tests;
