//! Defines the file operations that writing the WAL needs, so that tests can supply a faulty disk.

use ringscrape_wal::error::WriteFailure;
use ringscrape_wal::storage::Storage;
use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// A failed file operation.
#[derive(Debug)]
pub struct Failed {
    /// The kind of failure, which decides how the WAL reacts.
    pub failure: WriteFailure,
    /// The underlying error.
    pub error: io::Error,
}

impl Failed {
    /// A failure of a known kind.
    pub fn of(failure: WriteFailure, error: io::Error) -> Self {
        Self { failure, error }
    }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        let failure = match error.kind() {
            io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::FileTooLarge => WriteFailure::NoSpace,
            _ => WriteFailure::Io,
        };
        Self { failure, error }
    }
}

/// File operations of one thread, and its clock.
pub trait Disk: Debug + 'static {
    /// A file open for writing.
    type File: Debug + 'static;

    /// Creates a file that must not exist.
    fn create_new(&self, path: &Path) -> impl Future<Output = Result<Self::File, Failed>>;
    /// Opens a file for writing, creating it if necessary.
    fn open_or_create(&self, path: &Path) -> impl Future<Output = Result<Self::File, Failed>>;
    /// Writes a prefix of `bytes` and returns its length.
    fn write_at(
        &self,
        file: &Self::File,
        offset: u64,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<usize, Failed>>;
    /// Forces a file's bytes to disk.
    fn sync(&self, file: &Self::File) -> impl Future<Output = Result<(), Failed>>;
    /// Forces a directory's entries to disk.
    fn sync_dir(&self, dir: &Path) -> impl Future<Output = Result<(), Failed>>;
    /// Deletes a file.
    fn remove(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// Closes a file.
    fn close(&self, file: Self::File) -> impl Future<Output = ()>;
    /// Runs blocking work on another thread.
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Storage) -> T + Send + 'static,
    ) -> impl Future<Output = T>;
    /// Sleeps without blocking the thread.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;
    /// The monotonic clock.
    fn now(&self) -> Instant;

    /// Writes all of `bytes`. A short write counts as a full disk, and the caller abandons the
    /// file.
    fn write_all(
        &self,
        file: &Self::File,
        offset: u64,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<(), Failed>> {
        async move {
            let len = bytes.len();
            let written = self.write_at(file, offset, bytes).await?;
            if written == len {
                return Ok(());
            }
            Err(Failed::of(
                WriteFailure::NoSpace,
                io::Error::new(
                    io::ErrorKind::WriteZero,
                    format!("no space left on the device: {written} of {len} bytes written"),
                ),
            ))
        }
    }

    /// Deletes a file if it exists.
    fn remove_if_there(&self, path: &Path) -> impl Future<Output = io::Result<()>> {
        async move {
            match self.remove(path).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            }
        }
    }
}
