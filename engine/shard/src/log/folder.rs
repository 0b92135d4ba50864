//! Connects a shard's WAL with the watch over the whole storage folder, and copies deleted files
//! back from open handles.

use std::fmt::Debug;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Seek};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// The storage folder, as all shards share it.
pub trait StorageFolder: Debug + Send + Sync {
    /// Makes sure that the folder exists and that this process has its lock. Blocking.
    ///
    /// # Errors
    /// It cannot be made. The kind is `ResourceBusy` if another process has the lock.
    fn claim(&self) -> io::Result<()>;
    /// A number that changes within a second of a change of the folder or of a shard's directory,
    /// and now and then without one.
    fn changes(&self) -> u64;
    /// How many of its `segments` the WAL in `dir` may keep open, so that it can restore them if
    /// they are deleted.
    fn open_files_max(&self, dir: &Path, segments: usize) -> usize;
    /// Counts one occasion on which files of a shard's WAL were found missing.
    fn count_fault(&self);
    /// Counts unsent samples that were deleted with their files.
    fn count_deleted(&self, samples: u64);
    /// Counts unsent samples that were only in memory when a shard stopped.
    fn count_unwritten(&self, samples: u64);
}

/// Whether `path` names the open file or directory.
pub fn is_same_file(file: &File, path: &Path) -> bool {
    let identity = |of: io::Result<Metadata>| of.ok().map(|of| (of.dev(), of.ino()));
    let own = identity(file.metadata());
    own.is_some() && own == identity(fs::metadata(path))
}

/// Renames a file or directory to `PATH.replaced`, or to `PATH.N.replaced` if that exists.
pub(super) fn set_aside(path: &Path) -> io::Result<()> {
    let mut aside = path.with_added_extension("replaced");
    let mut number = 1;
    while aside.exists() {
        number += 1;
        aside = path.with_added_extension(format!("{number}.replaced"));
    }
    fs::rename(path, aside)
}

/// Writes the content of `file` to `path`, atomically and with the same permissions. A file that is
/// there already is set aside. Returns the copy, open for reading.
///
/// # Errors
/// The copy cannot be written.
pub fn restore_from_handle(mut file: &File, path: &Path) -> io::Result<File> {
    let partial = path.with_added_extension("partial");
    let mut write = || {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        let mut copy = options.mode(file.metadata()?.mode()).open(&partial)?;
        file.rewind()?;
        io::copy(&mut file, &mut copy)?;
        copy.sync_all()?;
        let readable = File::open(&partial)?;
        match set_aside(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::rename(&partial, path)?;
        Ok(readable)
    };
    // The first error is the one to report.
    write().inspect_err(|_| drop(fs::remove_file(&partial)))
}
