//! Notices when files of the log are deleted or replaced from outside, and writes them anew.
//!
//! A deleted file can still be read through a handle that was opened before. So the segments are
//! kept open, and copied back under their names: positions and cursors stay valid. All of this runs
//! in the task that writes and deletes segments, so none changes meanwhile.

use super::Shared;
use crate::log::disk::{Disk, Failed};
use crate::log::folder::{Folder, copy_back, is_at};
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

/// How long segments that cannot be copied back are waited for. An endpoint that needs one of them
/// gets no newer samples either.
const PATIENCE: Duration = Duration::from_secs(60);

/// The state of the watch over one log's directory.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// `None` if the directory is not watched.
    pub(super) folder: RefCell<Option<Arc<dyn Folder>>>,
    handles: RefCell<Handles>,
    /// Since when files have been missing. Meanwhile the directory may be another process's, so
    /// nothing is written to it.
    lost_since: Cell<Option<Instant>>,
}

impl Watch {
    pub(super) fn is_lost(&self) -> bool {
        self.lost_since.get().is_some()
    }
}

/// The open directory and segments. All methods block.
#[derive(Debug, Default)]
struct Handles {
    dir: Option<File>,
    segments: BTreeMap<u64, File>,
}

/// The files that the log believes to exist.
struct Expected {
    dir: PathBuf,
    /// The number and path of each segment, oldest first.
    segments: Vec<(u64, PathBuf)>,
    has_cursors: bool,
    folder: Arc<dyn Folder>,
}

impl Handles {
    /// Returns whether all files are there. If so, opens new segments and closes those that the log
    /// has deleted.
    fn check(&mut self, expected: &Expected) -> bool {
        let paths = fs::read_dir(&expected.dir).and_then(|entries| {
            let paths = entries.map(|entry| Ok(entry?.path()));
            paths.collect::<io::Result<HashSet<PathBuf>>>()
        });
        let paths = match paths {
            Ok(paths) => paths,
            // Other errors, such as too many open files, say nothing about the files.
            Err(error) => {
                return !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
            }
        };
        // A listing may miss a file that thinning is replacing just then.
        let exists = |path: &PathBuf| paths.contains(path) || path.exists();
        let is_intact = (self.dir.as_ref()).is_none_or(|dir| is_at(dir, &expected.dir))
            && (!expected.has_cursors || exists(&expected.dir.join(CURSOR_FILE)))
            && (expected.segments.iter()).all(|(_, path)| exists(path));
        if is_intact {
            self.open(expected);
        }
        is_intact
    }

    fn open(&mut self, expected: &Expected) {
        if self.dir.is_none() {
            self.dir = File::open(&expected.dir).ok();
        }
        let mut before = std::mem::take(&mut self.segments);
        let newest = expected.segments.iter().rev();
        for (segment, path) in newest.take(expected.folder.open_files_max()) {
            // Thinning replaces a segment's file, and a handle of the old one would keep its space.
            let known = before.remove(segment);
            let file = match known {
                Some(file) if is_at(&file, path) => Some(file),
                known => File::open(path).ok().or(known),
            };
            self.segments.extend(file.map(|file| (*segment, file)));
        }
    }

    /// Makes the directory again, and copies back the open segments that it lacks.
    fn restore(&mut self, expected: &Expected) -> io::Result<()> {
        expected.folder.claim()?;
        crate::log::prepare(&expected.dir).map_err(|error| error.source)?;
        for (segment, path) in &expected.segments {
            if let Some(file) = self.segments.get_mut(segment)
                && !is_copy(file, path)
            {
                *file = copy_back(file, path)?;
            }
        }
        // Cursors that came with another directory may have a higher save number than the next.
        match fs::remove_file(expected.dir.join(CURSOR_FILE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let dir = File::open(&expected.dir)?;
        dir.sync_all()?;
        self.dir = Some(dir);
        Ok(())
    }
}

/// Whether `path` holds the same segment, as far as it is written. The header has a random salt.
fn is_copy(segment: &File, path: &Path) -> bool {
    let describe = |file: &File| {
        let mut header = [0; SEGMENT_HEADER_BYTES];
        file.read_exact_at(&mut header, 0).ok()?;
        Some((header, file.metadata().ok()?.len()))
    };
    File::open(path).is_ok_and(|other| describe(&other) == describe(segment))
}

impl<D: Disk> Shared<D> {
    /// Checks the log's files, and writes anew those that are gone.
    pub(super) async fn watch_files(&self) {
        let Some(folder) = self.watch.folder.borrow().clone() else {
            return;
        };
        if !self.watch.is_lost() {
            if self.with_handles(&folder, Handles::check).await {
                return;
            }
            folder.count_fault();
            error!(
                dir = %self.dir().display(),
                "files of the log were deleted or replaced while in use; writing them anew"
            );
            // Finish the open segment in its old file. Readers have that file open, and would not
            // see what is appended to a copy.
            if !self.log.borrow().suspended() {
                self.log.borrow_mut().close();
                self.write().await;
            }
            self.watch.lost_since.set(Some(self.disk.now()));
        }
        let restore = |handles: &mut Handles, expected: &Expected| -> io::Result<Vec<u64>> {
            handles.restore(expected)?;
            let missing = expected.segments.iter().filter(|(_, path)| !path.exists());
            Ok(missing.map(|(segment, _)| *segment).collect())
        };
        match self.with_handles(&folder, restore).await {
            Ok(missing) => {
                self.give_up(&missing, &*folder);
                self.watch.lost_since.set(None);
                self.close_cursor_file().await;
                self.log.borrow_mut().cursors_mut().mark_unsaved();
                self.save_cursors().await;
                let segments = self.log.borrow().segments().count();
                warn!(dir = %self.dir().display(), segments, "the log is on the disk again");
            }
            Err(error) => self.cannot_restore(error, &*folder),
        }
    }

    fn cannot_restore(&self, error: io::Error, folder: &dyn Folder) {
        let since = self.watch.lost_since.get();
        let is_overdue = since.is_some_and(|since| self.disk.now() >= since + PATIENCE);
        let is_taken = error.kind() == ErrorKind::ResourceBusy;
        if !self.log.borrow().suspended() {
            self.suspend("restore", Failed::from(error));
        }
        if is_overdue || is_taken || self.stop.get() {
            let all = Vec::from_iter(self.log.borrow().segments().iter().map(|one| one.segment));
            // A directory that is still this process's keeps the segments that are left in it.
            let gone = all.into_iter();
            let gone = gone.filter(|segment| is_taken || !self.segment_path(*segment).exists());
            self.give_up(&Vec::from_iter(gone), folder);
        }
    }

    fn give_up(&self, segments: &[u64], folder: &dyn Folder) {
        let mut samples = 0;
        for segment in segments {
            samples += self.log.borrow_mut().segment_vanished(*segment);
            self.watch.handles.borrow_mut().segments.remove(segment);
        }
        if samples > 0 {
            folder.count_deleted(samples);
            if self.stop.get() {
                folder.count_unwritten(samples);
            }
            error!(
                dir = %self.dir().display(),
                segments = segments.len(),
                samples,
                "unsent samples are lost: their segments were deleted and cannot be written anew"
            );
        }
    }

    /// Runs `work` on the blocking thread.
    async fn with_handles<T: Send + 'static>(
        &self,
        folder: &Arc<dyn Folder>,
        work: fn(&mut Handles, &Expected) -> T,
    ) -> T {
        let expected = {
            let log = self.log.borrow();
            let written = log.segments().iter().filter(|info| info.written > 0);
            let with_path = written.map(|info| (info.segment, self.segment_path(info.segment)));
            Expected {
                dir: self.dir().to_owned(),
                segments: with_path.collect(),
                has_cursors: self.cursor_file.borrow().is_some(),
                folder: folder.clone(),
            }
        };
        let mut handles = self.watch.handles.take();
        let working = self.disk.blocking(move |_| {
            let result = work(&mut handles, &expected);
            (handles, result)
        });
        let (handles, result) = working.await;
        self.watch.handles.replace(handles);
        result
    }
}
