//! Simulates a node's disk: files in memory that outlast a killed process, and can be full or hang.

use super::books::RecordId;
use super::shaping::CheckpointFiles;
use super::{Ms, START_MS};
use ringscrape_config::Destination;
use ringscrape_custody::SavedRun;
use ringscrape_custody::{MovedWal, SavedFences, WalId, WalManifest};
use ringscrape_shard::log::disk::{Disk, Failed};
use ringscrape_wal::storage::{FileEntry, Storage, StorageFile};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

thread_local! {
    /// The time of the run on this thread. The WAL's driver takes its clock as a plain function.
    pub(super) static NOW_MS: Cell<Ms> = const { Cell::new(START_MS) };
}

/// All that a node keeps in its storage directory.
#[derive(Default)]
pub(super) struct Volume {
    pub(super) is_full: Arc<AtomicBool>,
    pub(super) is_hung: Arc<AtomicBool>,
    /// The node's own WAL, and the adopted ones.
    pub(super) folders: BTreeMap<WalId, Folder>,
    pub(super) moves: Vec<MovedWal>,
    pub(super) runs: SavedRun,
    /// For the judge: the timestamps of the records that were unsent when the process was killed.
    pub(super) unsent_ms: Option<(Ms, Ms)>,
    pub(super) checkpoints: CheckpointFiles,
}

/// One WAL with the files that move with it. Only the shards' files are kept as bytes.
#[derive(Clone, Default)]
pub(super) struct Folder {
    pub(super) files: Files,
    /// Its path. A process tells its WALs apart by that.
    pub(super) root: PathBuf,
    pub(super) shard_count: usize,
    pub(super) fences: SavedFences,
    pub(super) destinations: Vec<Destination>,
    /// The identities of the endpoints that had unacknowledged records when the WAL was closed.
    pub(super) unacknowledged: Vec<String>,
    /// That of an adopted WAL.
    pub(super) manifest: WalManifest,
    /// For the judge: the records that this folder is responsible for.
    pub(super) records: Vec<RecordId>,
    /// The same for `Books::pushes`.
    pub(super) pushes: Vec<usize>,
}

impl Folder {
    /// A copy on `volume`, as the adopted WAL `id`.
    pub(super) fn copy_to(&self, volume: &Volume, id: &str) -> Self {
        let files = Files::on(volume);
        for (path, file) in lock(&self.files.by_path).iter() {
            let bytes = lock(&file.0).clone();
            lock(&files.by_path).insert(path.clone(), File(Arc::new(bytes.into())));
        }
        let root = Path::new("/").join(id);
        // A WAL without files has nothing to rename.
        let _ = files.rename(&self.root, &root);
        Self {
            files,
            root,
            ..self.clone()
        }
    }
}

/// A file system. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Files {
    by_path: Arc<Mutex<BTreeMap<OsString, File>>>,
    is_full: Arc<AtomicBool>,
    is_hung: Arc<AtomicBool>,
}

/// An open file, which stays readable when it is deleted or replaced.
#[derive(Debug, Clone, Default)]
pub(super) struct File(Arc<Mutex<Vec<u8>>>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Files {
    pub(super) fn on(volume: &Volume) -> Self {
        Self {
            by_path: Arc::default(),
            is_full: volume.is_full.clone(),
            is_hung: volume.is_hung.clone(),
        }
    }

    pub(super) fn is_hung(&self) -> bool {
        self.is_hung.load(Relaxed)
    }

    fn find(&self, path: &Path) -> io::Result<File> {
        let file = lock(&self.by_path).get(path.as_os_str()).cloned();
        file.ok_or(ErrorKind::NotFound.into())
    }

    fn create(&self, path: &Path) -> File {
        lock(&self.by_path).entry(path.into()).or_default().clone()
    }

    /// A full disk still takes bytes in the place of others.
    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let mut content = lock(&file.0);
        let end = offset as usize + bytes.len();
        if content.len() < end {
            if self.is_full.load(Relaxed) {
                return Err(ErrorKind::StorageFull.into());
            }
            content.resize(end, 0);
        }
        content[offset as usize..end].copy_from_slice(bytes);
        Ok(bytes.len())
    }
}

impl StorageFile for File {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let content = lock(&self.0);
        io::Read::read(&mut content.get(offset as usize..).unwrap_or(&[]), buffer)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0).len() as u64)
    }
}

impl Storage for Files {
    fn list(&self, dir: &Path) -> io::Result<Vec<FileEntry>> {
        let mut entries = Vec::new();
        for (path, file) in lock(&self.by_path).iter() {
            let mut parts = Path::new(path).strip_prefix(dir).into_iter().flatten();
            if let Some(name) = parts.next() {
                entries.push(FileEntry {
                    name: name.to_string_lossy().into_owned(),
                    bytes: file.len()?,
                    is_dir: parts.next().is_some(),
                });
            }
        }
        entries.dedup_by(|a, b| a.name == b.name);
        Ok(entries)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn StorageFile>> {
        Ok(Box::new(self.find(path)?))
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn write_at(&self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(&self.create(path), offset, bytes).map(drop)
    }

    fn truncate(&self, path: &Path, bytes: u64) -> io::Result<()> {
        lock(&self.find(path)?.0).resize(bytes as usize, 0);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut all = lock(&self.by_path);
        let moved = Vec::from_iter(all.extract_if(.., |path, _| Path::new(path).starts_with(from)));
        if moved.is_empty() {
            return Err(ErrorKind::NotFound.into());
        }
        for (path, file) in moved {
            let rest = Path::new(&path).iter().skip(from.iter().count());
            all.insert(PathBuf::from_iter(to.iter().chain(rest)).into(), file);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = lock(&self.by_path).remove(path.as_os_str());
        removed.map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// No operation takes time, but a write waits while the disk hangs.
impl Disk for Files {
    type File = File;

    async fn create_new(&self, path: &Path) -> Result<File, Failed> {
        match self.find(path) {
            Ok(_) => Err(io::Error::from(ErrorKind::AlreadyExists).into()),
            Err(_) => Ok(self.create(path)),
        }
    }

    async fn open_or_create(&self, path: &Path) -> Result<File, Failed> {
        Ok(self.create(path))
    }

    async fn write_at(&self, file: &File, offset: u64, bytes: Vec<u8>) -> Result<usize, Failed> {
        poll_fn(|_| match self.is_hung() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
        .await;
        Ok(self.write(file, offset, &bytes)?)
    }

    async fn sync(&self, _: &File) -> Result<(), Failed> {
        Ok(())
    }

    async fn sync_dir(&self, _: &Path) -> Result<(), Failed> {
        Ok(())
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        Storage::remove(self, path)
    }

    async fn close(&self, _: File) {}

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Storage) -> T + Send + 'static,
    ) -> T {
        work(self)
    }

    async fn sleep(&self, _: Duration) {
        unreachable!("the driver sleeps only when it cannot recover a log");
    }

    fn now(&self) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_millis(NOW_MS.get().abs_diff(START_MS))
    }
}
