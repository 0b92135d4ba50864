//! Performs the WAL's file operations, through io_uring or on helper threads.

use super::disk::{Disk, Failed};
use crate::executor;
use glommio::GlommioError;
use glommio::io::BufferedFile;
use ringscrape_wal::error::WriteFailure;
use ringscrape_wal::storage::{FsStorage, Storage};
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Permissions of the WAL's files: the owner may read and write, and the group may read.
const MODE: u32 = 0o640;

/// The real file system, accessed through the shard's executor.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileSystem;

/// A file open for writing.
#[derive(Debug)]
pub enum File {
    /// Written through the executor's io_uring.
    Uring(BufferedFile),
    /// Written on other threads.
    Plain(Arc<fs::File>),
}

impl FileSystem {
    /// Opens a file for writing. With `is_new`, fails if it exists.
    async fn open(self, path: &Path, is_new: bool) -> Result<File, Failed> {
        if executor::is_on_tokio() {
            let path = path.to_owned();
            let open = move || {
                let mut options = fs::OpenOptions::new();
                options.write(true).mode(MODE);
                options.create(true).create_new(is_new).open(path)
            };
            return Ok(File::Plain(Arc::new(executor::blocking(open).await?)));
        }
        let mut options = glommio::io::OpenOptions::new();
        options.write(true).create(true).create_new(is_new);
        let file = options.mode(MODE).buffered_open(path).await;
        file.map(File::Uring).map_err(failed)
    }
}

impl Disk for FileSystem {
    type File = File;

    async fn create_new(&self, path: &Path) -> Result<File, Failed> {
        self.open(path, true).await
    }

    async fn open_or_create(&self, path: &Path) -> Result<File, Failed> {
        self.open(path, false).await
    }

    async fn write_at(&self, file: &File, offset: u64, bytes: Vec<u8>) -> Result<usize, Failed> {
        match file {
            File::Uring(file) => file.write_at(bytes, offset).await.map_err(failed),
            File::Plain(file) => {
                let file = file.clone();
                let write = move || file.write_at(&bytes, offset);
                executor::blocking(write).await.map_err(Failed::from)
            }
        }
    }

    async fn sync(&self, file: &File) -> Result<(), Failed> {
        let synced = match file {
            File::Uring(file) => file.fdatasync().await.map_err(io::Error::from),
            File::Plain(file) => {
                let file = file.clone();
                executor::blocking(move || file.sync_data()).await
            }
        };
        synced.map_err(|error| Failed::of(WriteFailure::Sync, error))
    }

    /// Syncs a directory, always on a helper thread. glommio is avoided here: it tests a directory
    /// handle for polled I/O, and on some file systems the handle then fails with EBADF.
    async fn sync_dir(&self, dir: &Path) -> Result<(), Failed> {
        let dir = dir.to_owned();
        let synced = self.blocking(move |storage| storage.sync_dir(&dir)).await;
        synced.map_err(|error| Failed::of(WriteFailure::Sync, error))
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        if executor::is_on_tokio() {
            let path = path.to_owned();
            return executor::blocking(move || fs::remove_file(path)).await;
        }
        glommio::io::remove(path).await.map_err(io::Error::from)
    }

    async fn close(&self, file: File) {
        match file {
            File::Uring(file) => drop(file.close().await),
            File::Plain(file) => drop(file),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Storage) -> T + Send + 'static,
    ) -> T {
        executor::blocking(move || work(&FsStorage)).await
    }

    async fn sleep(&self, time: Duration) {
        executor::sleep(time).await;
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

fn failed(error: GlommioError<()>) -> Failed {
    Failed::from(io::Error::from(error))
}
