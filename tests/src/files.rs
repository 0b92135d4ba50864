//! Gives tests temporary directories and files, and panics if they cannot be made.

use std::path::Path;

use tempfile::TempDir;

/// A directory that is removed on drop.
pub fn temp_dir() -> TempDir {
    TempDir::new().expect("cannot make a temporary directory")
}

/// Creates or overwrites a file.
#[track_caller]
pub fn write_file(path: impl AsRef<Path>, content: impl AsRef<[u8]>) {
    std::fs::write(path, content).expect("cannot write a file");
}
