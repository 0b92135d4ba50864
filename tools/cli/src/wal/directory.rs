//! Finds the shards' WALs under a storage path, and the process that is using them.

use super::progress::Progress;
use ringscrape_wal::error::ReadError;
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tools::{log_dirs, segment_sizes};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The WALs of one storage path.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// One folder per shard, with its name.
    pub(super) shards: Vec<(String, PathBuf)>,
    /// The ID of the process that has the WAL open, if such a process can be found.
    pub(super) in_use_by: Option<u32>,
}

impl Directory {
    /// Finds the WALs. Takes no lock, and writes nothing: the directory may be in use.
    ///
    /// # Errors
    /// The path contains no WAL or cannot be read.
    pub(super) fn open(path: &Path) -> Result<Self, ReadError> {
        let path = &own_folder(path);
        let shards = log_dirs(&FsStorage, path)?;
        if shards.is_empty() {
            let hint = match path.is_dir() {
                true => "no WAL in it: give the folder of --storage.path",
                false => "no such folder: give the folder of --storage.path",
            };
            return Err(ReadError::new(
                "find a WAL in",
                path,
                io::Error::other(hint),
            ));
        }
        Ok(Self {
            path: path.to_path_buf(),
            shards,
            in_use_by: lock_holder(path),
        })
    }

    /// Creates the progress indicator for reading all segments.
    pub(super) fn progress(&self) -> Result<Progress, ReadError> {
        let mut bytes = 0;
        for (_, dir) in &self.shards {
            let files = segment_sizes(&FsStorage, dir)?;
            bytes += files.iter().map(|file| file.1).sum::<u64>();
        }
        Ok(Progress::new(bytes))
    }

    /// A note for the output if a process has the WAL open.
    pub(super) fn notice(&self) -> Option<String> {
        self.in_use_by.map(|id| {
            format!(
                "process {id} has this WAL open: it is not disturbed, and the numbers come from \
                 its files, which lag by about a second"
            )
        })
    }
}

/// The subfolder that `run` uses if `path` holds Prometheus' own WAL, and otherwise `path` itself.
pub(super) fn own_folder(path: &Path) -> PathBuf {
    let own = ringscrape_engine::internal::own_folder(path, false);
    if own.is_dir() { own } else { path.to_owned() }
}

/// Returns the PID of the process that holds the `lock` file of a storage path. This reads
/// `/proc/locks`, because taking the lock as a test could make a starting process fail.
pub(super) fn lock_holder(path: &Path) -> Option<u32> {
    let path = path.canonicalize().ok()?;
    let lock = path
        .ancestors()
        .take(3)
        .map(|folder| folder.join("lock"))
        .find(|file| file.is_file())?;
    let inode = lock.metadata().ok()?.ino();
    let written: Option<u32> = std::fs::read_to_string(&lock)
        .ok()
        .and_then(|text| text.trim().parse().ok());
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    let mut holders = locks.lines().filter_map(|line| flock_of(line, inode));
    // Inode numbers are only unique per file system, so also compare with the PID written in the
    // lock file.
    holders.find(|id| written.is_none_or(|written| written == *id))
}

/// Returns the PID of a process that has a file below `path` open, if one is visible. This also
/// finds programs that use their WAL without locking it.
pub(super) fn process_using(path: &Path) -> Option<u32> {
    let path = path.canonicalize().ok()?;
    let own = std::process::id();
    let processes = std::fs::read_dir("/proc").ok()?.flatten();
    let mut ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.find(|id: &u32| {
        let files = std::fs::read_dir(format!("/proc/{id}/fd"));
        let links = files.into_iter().flatten().flatten();
        *id != own
            && links
                .filter_map(|link| std::fs::read_link(link.path()).ok())
                .any(|file| file.starts_with(&path))
    })
}

/// Parses a line of `/proc/locks` and returns the PID if the line is a lock on `inode`. For
/// example, 4711 in `1: FLOCK ADVISORY WRITE 4711 fe:00:131074 0 EOF`.
fn flock_of(line: &str, inode: u64) -> Option<u32> {
    let mut words = line.split_ascii_whitespace().skip(1);
    if words.next()? != "FLOCK" {
        return None;
    }
    let id = words.nth(2)?;
    let (_, number) = words.next()?.rsplit_once(':')?;
    (number.parse::<u64>().ok()? == inode).then(|| id.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_by_its_files() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        std::fs::create_dir_all(dir.join("wal")).unwrap();
        let file = std::fs::File::create(dir.join("wal/00000000")).unwrap();
        assert_eq!(process_using(dir), None, "this process does not count");
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .stdin(file)
            .spawn()
            .unwrap();
        assert_eq!(process_using(dir), Some(child.id()));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(process_using(dir), None);
    }

    #[test]
    fn locks_are_found_by_inode() {
        let line = "12: FLOCK  ADVISORY  WRITE 4711 fe:00:131074 0 EOF";
        assert_eq!(flock_of(line, 131_074), Some(4711));
        assert_eq!(flock_of(line, 131_075), None);
        assert_eq!(flock_of(&line.replace("FLOCK", "POSIX"), 131_074), None);
        // A process that is waiting for the lock does not hold it.
        assert_eq!(flock_of(&line.replace("FLOCK", "-> FLOCK"), 131_074), None);
        assert_eq!(flock_of("", 1), None);
    }
}
