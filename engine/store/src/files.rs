//! File helpers for the store, including atomic replacement.
//!
//! Only the owner may read these files, because configurations may hold passwords.

use super::lock;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Creates a directory that only its owner can access.
pub(super) fn create_folder(folder: &Path) -> io::Result<()> {
    lock::check(folder)?;
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(folder)
}

/// Atomically and durably replaces a file with `parts`. Returns the open file, positioned at its
/// end.
pub(super) fn replace(path: &Path, parts: &[&[u8]]) -> io::Result<File> {
    replace_keeping(path, parts, false)
}

/// Like `replace`. If `keeps_old` is set, the old file is renamed to `PATH.replaced`, or to
/// `PATH.N.replaced` if that exists.
pub(super) fn replace_keeping(path: &Path, parts: &[&[u8]], keeps_old: bool) -> io::Result<File> {
    lock::check(path)?;
    let new = path.with_extension("new");
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true);
    let mut file = options.mode(0o600).open(&new)?;
    for part in parts {
        file.write_all(part)?;
    }
    file.sync_all()?;
    if keeps_old {
        let mut aside = path.with_added_extension("replaced");
        let mut number = 1;
        while aside.exists() {
            number += 1;
            aside = path.with_added_extension(format!("{number}.replaced"));
        }
        std::fs::rename(path, aside)?;
    }
    std::fs::rename(&new, path)?;
    sync_folder_of(path)?;
    Ok(file)
}

/// Whether `path` still names the open file.
pub(super) fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), std::fs::metadata(path)) {
        (Ok(own), Ok(found)) => (own.dev(), own.ino()) == (found.dev(), found.ino()),
        _ => false,
    }
}

/// Whether `path` holds something else than the open file or a copy of it.
pub(super) fn is_foreign(own: Option<&File>, path: &Path) -> bool {
    let len = std::fs::metadata(path).map_or(0, |found| found.len());
    let is_copy = |file: &File| -> io::Result<bool> {
        if file.metadata()?.len() != len {
            return Ok(false);
        }
        let mut bytes = vec![0; len as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes == std::fs::read(path)?)
    };
    len > 0 && !own.is_some_and(|file| is_at(file, path) || is_copy(file).unwrap_or(false))
}

/// Reads a file. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn sync_folder_of(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) => File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}
