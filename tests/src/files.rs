//! Helpers that create temporary directories and files, and panic on failure.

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
