//! Notices when files of the WAL are deleted or replaced from outside, and writes them anew.
//!
//! A deleted file can still be read through a handle that was opened before. So the segments are
//! kept open, and copied back under their names: positions and cursors stay valid. All of this runs
//! in the task that writes and deletes segments, so no segment changes meanwhile.

use super::DriverState;
use crate::log::disk::{Disk, Failed};
use crate::log::folder::{StorageFolder, is_same_file, restore_from_handle, set_aside};
use ringscrape_wal::format::{CURSOR_FILE, SEGMENT_HEADER_BYTES};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::{error, warn};

/// How long to keep trying to restore deleted segments before giving them up. Meanwhile an endpoint
/// that needs one of them gets no newer samples either.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of the watch over one WAL's directory.
#[derive(Debug, Default)]
pub(super) struct FileWatch {
    /// `None` if the directory is not watched.
    pub(super) folder: RefCell<Option<Arc<dyn StorageFolder>>>,
    handles: RefCell<OpenHandles>,
    /// The value of `StorageFolder::changes` before the last check.
    changes: Cell<u64>,
    /// Since when files have been missing. Meanwhile the directory may be another process's, so
    /// nothing is written to it.
    lost_since: Cell<Option<Instant>>,
}

impl FileWatch {
    pub(super) fn is_lost(&self) -> bool {
        self.lost_since.get().is_some()
    }
}

/// The open directory and segments. All methods block.
#[derive(Debug, Default)]
struct OpenHandles {
    dir: Option<File>,
    segments: BTreeMap<u64, File>,
}

/// The files that the WAL believes to exist.
struct ExpectedFiles {
    dir: PathBuf,
    /// The number and path of each segment, oldest first.
    segments: Vec<(u64, PathBuf)>,
    has_cursors: bool,
    folder: Arc<dyn StorageFolder>,
}

impl ExpectedFiles {
    fn has(&self, segment: u64) -> bool {
        let found = self
            .segments
            .binary_search_by_key(&segment, |(number, _)| *number);
        found.is_ok()
    }
}

impl OpenHandles {
    /// Returns whether all files are there. If so, opens new segments and closes those that the WAL
    /// has deleted.
    fn check(&mut self, expected: &ExpectedFiles) -> bool {
        let paths = fs::read_dir(&expected.dir).and_then(|entries| {
            // Leave out symbolic links, because their targets may be missing.
            let is_link = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|is| is.is_symlink());
            let entries = entries.filter(|entry| !entry.as_ref().is_ok_and(is_link));
            let paths = entries.map(|entry| Ok(entry?.path()));
            paths.collect::<io::Result<HashSet<PathBuf>>>()
        });
        let paths = match paths {
            Ok(paths) => paths,
            Err(error) if is_missing(&error) => return false,
            // Other errors, such as too many open files, say nothing about the files. Readers wait
            // for a missing segment, so it must be noticed even then.
            Err(_) => {
                let is_gone = |path| fs::metadata(path).is_err_and(|error| is_missing(&error));
                return !expected.segments.iter().any(|(_, path)| is_gone(path));
            }
        };
        // A listing may miss a file that thinning is replacing just then.
        let exists = |path: &PathBuf| paths.contains(path) || path.exists();
        let is_intact = self
            .dir
            .as_ref()
            .is_none_or(|dir| is_same_file(dir, &expected.dir))
            && (!expected.has_cursors || exists(&expected.dir.join(CURSOR_FILE)))
            && expected.segments.iter().all(|(_, path)| exists(path));
        if is_intact {
            self.open(expected);
        }
        is_intact
    }

    fn open(&mut self, expected: &ExpectedFiles) {
        if self.dir.is_none() {
            self.dir = File::open(&expected.dir).ok();
        }
        let mut before = std::mem::take(&mut self.segments);
        let newest = expected.segments.iter().rev();
        let count = expected.folder.open_files_max(&expected.dir, newest.len());
        for (segment, path) in newest.take(count) {
            // Thinning replaces a segment's file, and a handle of the old one would keep its space.
            let known = before.remove(segment);
            let file = match known {
                Some(file) if is_same_file(&file, path) => Some(file),
                known => File::open(path).ok().or(known),
            };
            self.segments.extend(file.map(|file| (*segment, file)));
        }
    }

    /// Recreates the directory, and restores the missing segments from their open handles.
    fn restore(&mut self, expected: &ExpectedFiles) -> io::Result<()> {
        // Segments that the WAL has deleted meanwhile may take the space that the copies need.
        self.segments.retain(|segment, _| expected.has(*segment));
        expected.folder.claim()?;
        let is_other = self
            .dir
            .as_ref()
            .is_some_and(|dir| !is_same_file(dir, &expected.dir));
        if is_other && self.finds_foreign_wal(expected) {
            set_aside(&expected.dir)?;
            warn!(
                dir = %expected.dir.display(),
                "another WAL was in the way; its directory's name now ends in .replaced"
            );
        }
        crate::log::prepare(&expected.dir).map_err(|error| error.source)?;
        for (segment, path) in &expected.segments {
            if let Some(file) = self.segments.get_mut(segment)
                && !is_copy(file, path)
            {
                *file = restore_from_handle(file, path)?;
            }
        }
        // Delete the cursor file: one that came with another directory may have a higher save
        // number than the next save, and would override it.
        match fs::remove_file(expected.dir.join(CURSOR_FILE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let dir = File::open(&expected.dir)?;
        dir.sync_all()?;
        self.dir = Some(dir);
        Ok(())
    }

    /// Whether the directory holds another WAL: it has segments, but shares none with this WAL or
    /// has later ones. A copy of this WAL is not foreign, and is kept because it may have segments
    /// that are not open.
    fn finds_foreign_wal(&self, expected: &ExpectedFiles) -> bool {
        let entries = fs::read_dir(&expected.dir).into_iter().flatten().flatten();
        let found = Vec::from_iter(entries.filter_map(|entry| {
            let segment = entry
                .file_name()
                .to_str()?
                .strip_suffix(".wal")?
                .parse::<u64>();
            Some((segment.ok()?, entry.path()))
        }));
        let is_shared = |(segment, path): &(u64, PathBuf)| {
            let own = self.segments.get(segment).and_then(header);
            own.is_some() && own == File::open(path).ok().as_ref().and_then(header)
        };
        let last = expected.segments.last().map(|(segment, _)| *segment);
        let goes_beyond = found.iter().any(|(segment, _)| Some(*segment) > last);
        goes_beyond || !(found.is_empty() || found.iter().any(is_shared))
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// A segment's header, which has a random salt.
fn header(file: &File) -> Option<[u8; SEGMENT_HEADER_BYTES]> {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    file.read_exact_at(&mut header, 0).ok()?;
    Some(header)
}

/// Whether `path` holds the same segment, as far as it is written.
fn is_copy(segment: &File, path: &Path) -> bool {
    let describe = |file: &File| Some((header(file)?, file.metadata().ok()?.len()));
    File::open(path).is_ok_and(|other| describe(&other) == describe(segment))
}

impl<D: Disk> DriverState<D> {
    /// Whether the files must be checked before a round of housekeeping. They need not be if no
    /// change was noticed, and the round can neither open nor delete a file.
    pub(super) fn needs_watching(&self) -> bool {
        let changes = self
            .file_watch
            .folder
            .borrow()
            .as_ref()
            .map(|all| all.changes());
        changes != Some(self.file_watch.changes.get())
            || self.file_watch.is_lost()
            || self.cursor_file.borrow().is_none()
            || self.wal.borrow().segments().iter().any(|info| !info.open)
    }

    /// Checks the WAL's files, and writes anew those that are gone.
    pub(super) async fn watch_files(&self) {
        let Some(folder) = self.file_watch.folder.borrow().clone() else {
            return;
        };
        self.file_watch.changes.set(folder.changes());
        if !self.file_watch.is_lost() {
            if self.with_handles(&folder, OpenHandles::check).await {
                return;
            }
            folder.count_fault();
            error!(
                dir = %self.dir().display(),
                "files of the WAL were deleted or replaced while in use; writing them anew"
            );
            // Finish the open segment in its old file. Readers have that file open, and would not
            // see what is appended to a copy.
            if !self.wal.borrow().suspended() {
                self.wal.borrow_mut().close();
                self.write().await;
            }
            self.file_watch.lost_since.set(Some(self.disk.now()));
        }
        let restore =
            |handles: &mut OpenHandles, expected: &ExpectedFiles| -> io::Result<Vec<u64>> {
                handles.restore(expected)?;
                let missing = expected.segments.iter().filter(|(_, path)| !path.exists());
                Ok(missing.map(|(segment, _)| *segment).collect())
            };
        match self.with_handles(&folder, restore).await {
            Ok(missing) => {
                self.give_up_segments(&missing, &*folder).await;
                self.file_watch.lost_since.set(None);
                self.close_cursor_file().await;
                self.wal.borrow_mut().cursors_mut().mark_unsaved();
                self.save_cursors().await;
                let segments = self.wal.borrow().segments().count();
                warn!(dir = %self.dir().display(), segments, "the WAL is on the disk again");
            }
            Err(error) => self.handle_restore_failure(error, &*folder).await,
        }
    }

    async fn handle_restore_failure(&self, error: io::Error, folder: &dyn StorageFolder) {
        let since = self.file_watch.lost_since.get();
        let is_overdue = since.is_some_and(|since| self.disk.now() >= since + RESTORE_TIMEOUT);
        let is_taken = error.kind() == ErrorKind::ResourceBusy;
        if !self.wal.borrow().suspended() {
            self.suspend("restore", Failed::from(error));
        }
        if is_overdue || is_taken || self.is_stopping.get() {
            let all = Vec::from_iter(
                self.wal
                    .borrow()
                    .segments()
                    .iter()
                    .map(|segment| segment.segment),
            );
            // If the directory still belongs to this process, give up only the segments that are
            // missing from it.
            let gone = all.into_iter();
            let gone = gone.filter(|segment| is_taken || !self.segment_path(*segment).exists());
            self.give_up_segments(&Vec::from_iter(gone), folder).await;
        }
    }

    async fn give_up_segments(&self, segments: &[u64], folder: &dyn StorageFolder) {
        let mut samples = 0;
        let mut files = Vec::new();
        for segment in segments {
            samples += self.wal.borrow_mut().segment_vanished(*segment);
            files.extend(
                self.file_watch
                    .handles
                    .borrow_mut()
                    .segments
                    .remove(segment),
            );
        }
        if samples > 0 {
            folder.count_deleted(samples);
            if self.is_stopping.get() {
                folder.count_unwritten(samples);
            }
            error!(
                dir = %self.dir().display(),
                segments = segments.len(),
                samples,
                "unsent samples are lost: their segments were deleted and cannot be written anew"
            );
        }
        if !files.is_empty() {
            // Closing a deleted file frees its blocks, which can take long.
            self.disk.blocking(move |_| drop(files)).await;
        }
    }

    /// Runs `work` on the blocking thread.
    async fn with_handles<T: Send + 'static>(
        &self,
        folder: &Arc<dyn StorageFolder>,
        work: fn(&mut OpenHandles, &ExpectedFiles) -> T,
    ) -> T {
        let expected = {
            let wal = self.wal.borrow();
            let written = wal.segments().iter().filter(|info| info.written > 0);
            let with_path = written.map(|info| (info.segment, self.segment_path(info.segment)));
            ExpectedFiles {
                dir: self.dir().to_owned(),
                segments: with_path.collect(),
                has_cursors: self.cursor_file.borrow().is_some(),
                folder: folder.clone(),
            }
        };
        let mut handles = self.file_watch.handles.take();
        let working = self.disk.blocking(move |_| {
            let result = work(&mut handles, &expected);
            (handles, result)
        });
        let (handles, result) = working.await;
        self.file_watch.handles.replace(handles);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A storage folder that can be claimed or not.
    #[derive(Debug)]
    struct Claimable(bool);

    impl StorageFolder for Claimable {
        fn claim(&self) -> io::Result<()> {
            self.0.then_some(()).ok_or(ErrorKind::StorageFull.into())
        }
        fn changes(&self) -> u64 {
            0
        }
        fn open_files_max(&self, _: &Path, _: usize) -> usize {
            2
        }
        fn count_fault(&self) {}
        fn count_deleted(&self, _: u64) {}
        fn count_unwritten(&self, _: u64) {}
    }

    fn write(dir: &Path, segments: &[u64], byte: u8) -> Vec<(u64, PathBuf)> {
        fs::create_dir(dir).expect("a directory");
        let write = |segment: &u64| {
            let path = dir.join(format!("{segment:020}.wal"));
            fs::write(&path, [byte; SEGMENT_HEADER_BYTES]).expect("a file");
            (*segment, path)
        };
        segments.iter().map(write).collect()
    }

    /// A WAL of three segments, of which two are open, after its directory was moved away.
    fn lost(top: &Path) -> (OpenHandles, ExpectedFiles) {
        let dir = top.join("shard-000");
        let expected = ExpectedFiles {
            segments: write(&dir, &[2, 3, 4], 1),
            dir,
            has_cursors: false,
            folder: Arc::new(Claimable(true)),
        };
        let mut handles = OpenHandles::default();
        assert!(handles.check(&expected));
        fs::rename(&expected.dir, top.join("away")).expect("it moves");
        assert!(!handles.check(&expected));
        (handles, expected)
    }

    #[test]
    fn released_segments_are_closed_while_the_wal_cannot_be_restored() {
        let top = tempfile::tempdir().unwrap();
        let (mut handles, mut expected) = lost(top.path());
        expected.folder = Arc::new(Claimable(false));
        expected.segments.drain(..2);
        assert!(handles.restore(&expected).is_err());
        assert_eq!(Vec::from_iter(handles.segments.into_keys()), [4]);
    }

    #[test]
    fn a_foreign_log_is_set_aside_as_a_whole_and_a_copy_is_completed() {
        for (found, byte, is_foreign) in [([1, 2], 9, true), ([3, 5], 1, true), ([2, 3], 1, false)]
        {
            let top = tempfile::tempdir().unwrap();
            let (mut handles, expected) = lost(top.path());
            write(&expected.dir, &found, byte);
            handles.restore(&expected).unwrap();
            let count = |dir: &Path| fs::read_dir(dir).map_or(0, Iterator::count);
            let aside = top.path().join("shard-000.replaced");
            let counts = (count(&expected.dir), count(&aside));
            assert_eq!(counts, if is_foreign { (2, 2) } else { (3, 0) });
        }
    }
}
