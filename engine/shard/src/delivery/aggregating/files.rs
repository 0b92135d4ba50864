//! Keeps the rules' checkpoints in the folder `aggregation`.

use crate::log::newer::keep_newer;
use ringscrape_aggregation::{Checkpoints, DamagedCheckpoint, LIST_FILE, is_of_newer_release};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use tracing::{error, info, warn};

pub(super) struct CheckpointFiles {
    folder: PathBuf,
    /// The numbers of the files whose last write failed, so that a repeated failure is logged only
    /// once.
    failing: BTreeSet<u64>,
}

impl CheckpointFiles {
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
        // Do not create the parent folders: if the storage path has vanished, other components must
        // notice.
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

impl Checkpoints for CheckpointFiles {
    fn load(
        &mut self,
        rule: &str,
        file: u64,
        read: &mut dyn FnMut(&[u8]) -> Result<(), DamagedCheckpoint>,
    ) {
        let path = self.path_of(file);
        let loaded = fs::read(&path).and_then(|bytes| match read(&bytes) {
            Err(DamagedCheckpoint) if is_of_newer_release(&bytes) => {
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

/// Deletes a file and ignores errors, because the next start finds the file again.
fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}
