//! Lets a shard read its backlogs without waiting for the disk.
//!
//! What the page cache has is read at once. Anything else fails with `WouldBlock`, and is fetched
//! by a task together with what follows it. The reader tries again when the fetch has ended.

mod chunks;
mod fetch;
#[cfg(test)]
mod tests;

use crate::executor;
use chunks::{CHUNK_BYTES, ChunkCache, StickyError};
use ringscrape_wal::storage::{FileEntry, Storage, StorageFile};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most fetches at a time. The WAL's writes need space in the same ring.
const FETCHES_MAX: usize = 8;

/// A storage that only reads files, and never blocks. Clones share their state. Only the shard's
/// thread uses it, but a `Storage` must be `Sync`.
#[derive(Debug, Clone, Default)]
pub(crate) struct NonBlockingReads(Arc<Mutex<ReadsState>>);

#[derive(Debug, Default)]
struct ReadsState {
    /// The files by id. Each reader has its own entry, so that no reader evicts the chunks that
    /// another waits for.
    files: BTreeMap<u64, ReadFile>,
    last_id: u64,
    running: usize,
    has_finished_fetch: bool,
    /// Acts like a file system that cannot read without waiting.
    #[cfg(test)]
    is_uncached: bool,
}

#[derive(Debug)]
struct ReadFile {
    path: PathBuf,
    opening: OpenState,
    chunks: ChunkCache,
    /// `Some` while the file has no handle and is kept for a reader to open again. The flag is set
    /// by a sweep, and the next sweep drops the file.
    parked: Option<bool>,
    /// Whether the last read has failed. The file is then kept when its handle is dropped, because
    /// a reader that could not read the header closes the file and opens it again.
    is_wanted_again: bool,
}

#[derive(Debug)]
enum OpenState {
    Wanted,
    Running,
    Done(Arc<File>),
    Failed(StickyError),
}

#[derive(Debug)]
struct Handle {
    reads: NonBlockingReads,
    id: u64,
    file: Arc<File>,
}

impl NonBlockingReads {
    fn state(&self) -> MutexGuard<'_, ReadsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.state().running > 0
    }

    /// Whether a fetch has ended since the last `start`.
    pub(crate) fn has_finished_fetch(&self) -> bool {
        self.state().has_finished_fetch
    }

    /// Starts to fetch what readers have asked for. Call it after each of their turns.
    pub(crate) fn start_fetches(&self) {
        let mut opens = Vec::new();
        let mut fetches = Vec::new();
        let mut state = self.state();
        let ReadsState {
            files,
            running,
            has_finished_fetch: has_news,
            ..
        } = &mut *state;
        *has_news = false;
        // After a failure the path is opened anew, because the file may have been replaced.
        files.retain(|_, file| match &file.opening {
            OpenState::Failed(failure) => !failure.is_reported,
            _ => !file.chunks.end_turn() || file.parked.is_none(),
        });
        for (&id, read_file) in files {
            while *running < FETCHES_MAX {
                if matches!(read_file.opening, OpenState::Wanted) {
                    read_file.opening = OpenState::Running;
                    opens.push((id, read_file.path.clone()));
                } else if let OpenState::Done(file) = &read_file.opening
                    && let Some(numbers) = read_file.chunks.next_fetch()
                {
                    fetches.push((id, file.clone(), numbers));
                } else {
                    break;
                }
                *running += 1;
            }
        }
        // glommio polls a new task at once.
        drop(state);
        for (id, path) in opens {
            self.spawn(id, fetch::open(path), |file, opened| {
                file.opening = match opened {
                    Ok(file) => OpenState::Done(Arc::new(file)),
                    Err(error) => OpenState::Failed(StickyError::new(error)),
                }
            });
        }
        for (id, file, numbers) in fetches {
            let range = numbers.start * CHUNK_BYTES..numbers.end * CHUNK_BYTES;
            let read = async move { fetch::read(&file, range).await };
            self.spawn(id, read, |file, (bytes, error)| {
                file.chunks.store_fetched(numbers, &bytes, error)
            });
        }
    }

    /// Runs `work`, and gives its result to the file with this id, unless that has been closed.
    fn spawn<T>(
        &self,
        id: u64,
        work: impl Future<Output = T> + 'static,
        give: impl FnOnce(&mut ReadFile, T) + 'static,
    ) {
        let reads = self.clone();
        let task = executor::spawn(async move {
            let result = work.await;
            let mut state = reads.state();
            state.running -= 1;
            state.has_finished_fetch = true;
            if let Some(file) = state.files.get_mut(&id) {
                give(file, result);
            }
        });
        task.detach();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let files = &self.state().files;
        files.values().map(|file| file.chunks.memory_bytes()).sum()
    }

    /// Drops the files and chunks that no reader has used since the last call. Returns the bytes
    /// freed.
    pub(crate) fn sweep(&self) -> usize {
        let before = self.memory_bytes();
        self.state().files.retain(|_, file| {
            file.chunks.sweep();
            file.parked
                .as_mut()
                .is_none_or(|is_swept| !std::mem::replace(is_swept, true))
        });
        before - self.memory_bytes()
    }
}

impl Storage for NonBlockingReads {
    fn open(&self, path: &Path) -> io::Result<Box<dyn StorageFile>> {
        let ReadsState { files, last_id, .. } = &mut *self.state();
        let parked = files
            .iter_mut()
            .find(|(_, file)| file.parked.is_some() && file.path == path);
        let Some((&id, read_file)) = parked else {
            *last_id += 1;
            let new = ReadFile {
                path: path.to_owned(),
                opening: OpenState::Wanted,
                chunks: ChunkCache::default(),
                parked: Some(false),
                is_wanted_again: false,
            };
            files.insert(*last_id, new);
            return Err(ErrorKind::WouldBlock.into());
        };
        read_file.parked = Some(false);
        match &mut read_file.opening {
            OpenState::Wanted | OpenState::Running => Err(ErrorKind::WouldBlock.into()),
            OpenState::Failed(failure) => Err(failure.report()),
            OpenState::Done(file) => {
                read_file.parked = None;
                let reads = self.clone();
                let file = file.clone();
                Ok(Box::new(Handle { reads, id, file }))
            }
        }
    }

    fn list(&self, _: &Path) -> io::Result<Vec<FileEntry>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn write_at(&self, _: &Path, _: u64, _: &[u8]) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _: &Path, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

impl StorageFile for Handle {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.reads.state();
        let read_file = state
            .files
            .get_mut(&self.id)
            .expect("BUG: an open file is unknown");
        // Stay with the fetched chunks rather than the page cache, because reading them triggers
        // the read-ahead.
        let skips_cache = read_file.chunks.contains(offset);
        #[cfg(test)]
        let skips_cache = skips_cache || state.is_uncached;
        let read = match (!skips_cache).then(|| fetch::read_cached(&self.file, offset, buffer)) {
            Some(Some(count)) => Ok(count),
            _ => read_file.chunks.read(offset, buffer, self.len()?),
        };
        read_file.is_wanted_again = read.is_err();
        read
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let files = &mut self.reads.state().files;
        match files.get_mut(&self.id) {
            Some(file) if file.is_wanted_again => file.parked = Some(false),
            _ => drop(files.remove(&self.id)),
        }
    }
}
