//! Remembers the lock file of each storage folder that this process has locked, so that the store
//! does not write into a replacement folder, which may belong to another process.
//!
//! The file alone does not tell who holds its lock: processes in two containers can have one pid.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The device and inode of the lock file, by storage path.
static LOCKS: Mutex<BTreeMap<PathBuf, (u64, u64)>> = Mutex::new(BTreeMap::new());

/// Records that this process has locked `storage_path` through `lock`, which it keeps open.
pub fn note_storage_lock(storage_path: &Path, lock: &File) {
    if let Ok(own) = lock.metadata() {
        let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
        locks.insert(storage_path.to_owned(), (own.dev(), own.ino()));
    }
}

/// Fails if `path` lies in a storage folder that is no longer the one that was locked.
pub(super) fn check(path: &Path) -> io::Result<()> {
    let locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    let noted = path
        .ancestors()
        .find_map(|folder| Some((folder, *locks.get(folder)?)));
    drop(locks);
    let Some((folder, own)) = noted else {
        return Ok(());
    };
    match fs::metadata(folder.join("lock")) {
        Ok(found) if (found.dev(), found.ino()) == own => Ok(()),
        _ => Err(io::Error::new(
            ErrorKind::ResourceBusy,
            "the storage folder was deleted or replaced, and this process has not locked it \
             again; try again, or stop the process that uses it",
        )),
    }
}
