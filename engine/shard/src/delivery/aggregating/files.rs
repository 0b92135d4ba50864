//! Keeps the rules' checkpoints in the folder `aggregation`.

use crate::log::newer::keep_newer;
use ringscrape_aggregation::{Checkpoints, Damaged, LIST_FILE, is_of_newer_release};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use tracing::{error, info, warn};

pub(super) struct Files {
    folder: PathBuf,
    /// Those that could not be written the last time.
    failing: BTreeSet<u64>,
}

impl Files {
    pub(super) fn new(storage_path: &Path) -> Self {
        Self {
            folder: storage_path.join("aggregation"),
            failing: BTreeSet::new(),
        }
    }

    fn path_of(&self, file: u64) -> PathBuf {
        match file {
            LIST_FILE => self.folder.join("rules.json"),
            _ => self.folder.join(format!("{file:016x}")),
        }
    }

    fn replace(
        &self,
        path: &Path,
        write: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        // Not the folders above: if the storage path has vanished, others must notice.
        match fs::create_dir(&self.folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let unfinished = path.with_extension("new");
        let mut file = File::create(&unfinished)?;
        let written = write(&mut file).and_then(|()| file.sync_data());
        written.inspect_err(|_| remove(&unfinished))?;
        fs::rename(&unfinished, path)?;
        File::open(&self.folder)?.sync_all()
    }
}

impl Checkpoints for Files {
    fn load(&mut self, rule: &str, file: u64, read: &mut dyn FnMut(&[u8]) -> Result<(), Damaged>) {
        let path = self.path_of(file);
        let loaded = fs::read(&path).and_then(|bytes| match read(&bytes) {
            Err(Damaged) if is_of_newer_release(&bytes) => {
                keep_newer(&path);
                Err(io::Error::other("it has a newer format"))
            }
            read => read.map_err(io::Error::other),
        });
        match loaded {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if file == LIST_FILE => warn!(
                path = %path.display(), %error,
                "cannot use the list of the previous run's aggregation rules; any that is no longer \
                 configured loses its open interval"
            ),
            Err(error) => warn!(
                rule, path = %path.display(), %error,
                "cannot use the checkpoint of an aggregation rule; its totals start again at 0"
            ),
            Ok(()) => {}
        }
    }

    fn save(
        &mut self,
        rule: &str,
        file: u64,
        write: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> bool {
        let path = self.path_of(file);
        let saved = self.replace(&path, write);
        match &saved {
            Ok(()) if self.failing.remove(&file) => {
                info!(rule, "an aggregation rule's checkpoint is saved again");
            }
            Err(error) if self.failing.insert(file) => error!(
                rule, path = %path.display(), %error,
                "cannot save the checkpoint of an aggregation rule; results go on, but a restart \
                 now would start its totals again at 0"
            ),
            _ => {}
        }
        saved.is_ok()
    }

    fn keep_only(&mut self, files: &[u64]) {
        let used = BTreeSet::from_iter(files.iter().map(|file| self.path_of(*file)));
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        paths
            .filter(|path| !used.contains(path))
            .for_each(|path| remove(&path));
    }
}

/// A file that cannot be deleted is found again at the next start.
fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}
