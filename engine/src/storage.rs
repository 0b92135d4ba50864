//! Locks and prepares the `--storage.path` directory, and reads and writes small state files.

pub(crate) mod destinations;
mod watch;

use ringscrape_shard::OldShardLog;
use ringscrape_shard::internal::{NEWER_FOLDER, keep_newer};
use ringscrape_shard::log::shard_dir;
use ringscrape_wal::recovery::{next_segment, segment_path};
use ringscrape_wal::storage::FsStorage;
use serde::de::DeserializeOwned;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tracing::{info, warn};
pub(crate) use watch::WatchedFolder;

/// Sanity limit on the saved shard count: more than any machine has cores.
const SHARDS_MAX: usize = 4096;
/// The version of the mapping of targets to shards (`shard_of`). Raise it when the mapping changes,
/// so that WALs written with the old mapping are sent first.
const SHARDING_VERSION: u32 = 3;
/// The version of the mapping in which the key of every target included its URL.
const SHARDING_VERSION_URL_KEYS: u32 = 2;
/// The name prefix of directories that hold the WALs of a run with a different shard count.
const GENERATION_PREFIX: &str = "former-";
/// The permissions of a new file, before the umask.
const DEFAULT_FILE_MODE: u32 = 0o666;

/// The locked storage directory. The lock is released when the process ends, even by a crash.
#[derive(Debug)]
pub struct Storage {
    path: PathBuf,
    lock: File,
}

/// Why the storage directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file operation failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory concerned.
        path: PathBuf,
        /// Why it failed.
        source: std::io::Error,
    },
    /// Another process holds the lock.
    #[error(
        "storage path {path} is in use, locked by another ringscrape{holder}: stop it, or give this one \
         its own --storage.path"
    )]
    Locked {
        /// The storage path.
        path: PathBuf,
        /// The text ` (process N)` that names the lock's holder; empty if the holder is unknown.
        holder: String,
    },
    /// The directory belongs to a Prometheus agent.
    #[error(
        "storage path {path} holds the WAL of a Prometheus agent: give ringscrape a folder of its own, \
         and send the agent's unsent samples with `ringscrape wal import {path}`"
    )]
    OfAgent {
        /// The storage path.
        path: PathBuf,
    },
}

/// Whether `path` holds a Prometheus WAL, whose segment files have eight-digit names.
fn has_prometheus_wal(path: &Path) -> bool {
    let entries = std::fs::read_dir(path.join("wal")).into_iter().flatten();
    let mut files = entries.flatten().filter(|entry| entry.path().is_file());
    files.any(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.len() == 8 && name.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// The folder for ringscrape's files: `path` itself, or a subfolder if `path` belongs to
/// Prometheus, which ignores the subfolder. With `is_shared`, the subfolder is also used if neither
/// program has used `path` yet.
pub fn own_folder(path: &Path, is_shared: bool) -> PathBuf {
    let inner = path.join("ringscrape");
    let is_used = |folder: &Path| folder.join("wal/shards").exists();
    match !is_used(path) && (has_prometheus_wal(path) || is_shared || is_used(&inner)) {
        true => inner,
        false => path.to_owned(),
    }
}

/// Warns that Prometheus' samples stay unsent, if `own` is ringscrape's subfolder beside a
/// Prometheus WAL.
pub(crate) fn warn_of_prometheus_wal(own: &Path) {
    let outer = own.parent().filter(|_| own.ends_with("ringscrape"));
    if let Some(outer) = outer.filter(|outer| has_prometheus_wal(outer)) {
        warn!(
            path = %outer.display(),
            "the WAL of Prometheus is kept but not sent: if it had a backlog, send that with \
             `ringscrape wal import`"
        );
    }
}

impl Storage {
    /// Creates the directory if necessary and locks it.
    ///
    /// # Errors
    /// The directory cannot be created or written, or another process has locked it.
    pub fn lock(path: &Path) -> Result<Self, StorageError> {
        if has_prometheus_wal(path) {
            let path = path.to_owned();
            return Err(StorageError::OfAgent { path });
        }
        let new = !path.exists();
        std::fs::create_dir_all(path).map_err(io("create the storage path", path))?;
        if new
            && let Some(parent) = path.canonicalize().ok().as_deref().and_then(Path::parent)
            && let Err(error) = File::open(parent).and_then(|parent| parent.sync_all())
        {
            // Without the sync, a power cut soon after could lose the whole directory.
            warn!(path = %parent.display(), %error, "cannot sync the parent of the storage path");
        }
        let file = path.join("lock");
        let mut lock = OpenOptions::new()
            .create(true)
            .read(true)
            .write(true)
            .truncate(false)
            .open(&file)
            .map_err(io("open", &file))?;
        if let Err(error) = lock.try_lock() {
            if let TryLockError::Error(source) = error {
                return Err(io("lock", &file)(source));
            }
            let mut pid = String::new();
            let holder = match lock.read_to_string(&mut pid) {
                Ok(_) if !pid.trim().is_empty() => format!(" (process {})", pid.trim()),
                _ => String::new(),
            };
            return Err(StorageError::Locked {
                path: path.to_owned(),
                holder,
            });
        }
        if path.join(NEWER_FOLDER).exists() {
            warn!(
                path = %path.join(NEWER_FOLDER).display(),
                "an older ringscrape could not read these files: run `ringscrape wal send` of the \
                 release that wrote them on this folder, and then delete it"
            );
        }
        // The pid only improves an error message, so it does not matter if a full disk prevents
        // writing it.
        let _ = lock.set_len(0).and_then(|()| lock.rewind());
        let _ = writeln!(lock, "{}", std::process::id());
        Ok(Self {
            path: path.to_owned(),
            lock,
        })
    }

    /// The shard count with which the WAL in `path` was written.
    ///
    /// # Errors
    /// There is no WAL, or the count is damaged.
    pub(crate) fn shard_count(path: &Path) -> Result<usize, StorageError> {
        let file = path.join("wal/shards");
        let text = std::fs::read_to_string(&file).map_err(io("find a WAL: cannot read", &file))?;
        parse_shard_count(&text).map_err(io("parse", &file))
    }

    /// The storage path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Prepares a locked `path` for `shard_count` shards, and returns the WALs that were written with a
/// different shard count, oldest first.
///
/// A target's records are in its shard's WAL, and its samples must be sent in order. When the shard
/// count changes, a target may move to another WAL while its old one is still unsent. So the old
/// directories are set aside, to be sent before the new ones.
///
/// With `keeps_url_keys`, WALs in which target keys include the URL stay in use instead of being
/// set aside. That suits a process that only sends, and a node that holds samples back, which it
/// can do only in its current WALs.
///
/// # Errors
/// The saved shard count cannot be read or written, or a directory cannot be moved.
pub(crate) fn former_wals(
    path: &Path,
    shard_count: usize,
    keeps_url_keys: bool,
) -> Result<Vec<OldShardLog>, StorageError> {
    let wal = path.join("wal");
    let file = wal.join("shards");
    std::fs::create_dir_all(&wal).map_err(io("create", &wal))?;
    let present = format!("{shard_count} {SHARDING_VERSION}");
    let mut is_same = false;
    let before = match std::fs::read_to_string(&file) {
        Ok(text) => {
            let is_by_url = text.trim() == format!("{shard_count} {SHARDING_VERSION_URL_KEYS}");
            is_same = text.trim() == present || is_by_url && keeps_url_keys;
            Some(parse_shard_count(&text).map_err(io("parse", &file))?)
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(io("read", &file)(error)),
    };
    if !is_same {
        if let Some(before) = before {
            let generation = set_aside(&wal)?;
            info!(
                shards = shard_count,
                before,
                former = %generation.display(),
                "the number of shards or the mapping of targets to shards has changed; the old \
                 WALs are sent first and then deleted"
            );
        }
        // Write the shard count last, and atomically. After a crash before this point, the next
        // start still sees the old count and finishes moving the directories.
        write_synced(&file, format!("{present}\n").as_bytes(), DEFAULT_FILE_MODE)
            .map_err(io("write", &file))?;
    }
    let mut former = Vec::new();
    for (name, dir) in folders(&wal)? {
        let Some(generation) = number_after(&name, GENERATION_PREFIX) else {
            continue;
        };
        for (name, dir) in folders(&dir)? {
            if number_after(&name, "shard-").is_some() {
                former.push(OldShardLog { generation, dir });
            }
        }
    }
    former.sort_unstable_by(|a, b| (a.generation, &a.dir).cmp(&(b.generation, &b.dir)));
    continue_segment_numbers(path, &former, shard_count)?;
    Ok(former)
}

/// Makes the segment numbers of new WALs begin above those of the `former` WALs, by creating an
/// empty segment file. WAL positions that are saved in fences or known to other nodes then stay
/// valid.
fn continue_segment_numbers(
    path: &Path,
    former: &[OldShardLog],
    shard_count: usize,
) -> Result<(), StorageError> {
    // Ignore unreadable directories. The shard that has to read such a directory reports the error.
    let next = |dir: &Path| next_segment(&FsStorage, dir).ok();
    let Some(above) = former.iter().filter_map(|wal| next(&wal.dir)).max() else {
        return Ok(());
    };
    for dir in (0..shard_count).map(|shard| shard_dir(path, shard)) {
        std::fs::create_dir_all(&dir).map_err(io("create", &dir))?;
        if next(&dir) == Some(1) {
            let file = segment_path(&dir, above.saturating_add(1));
            File::create(&file).map_err(io("create", &file))?;
        }
    }
    Ok(())
}

fn parse_shard_count(text: &str) -> std::io::Result<usize> {
    match text.split_whitespace().next().map(str::parse) {
        Some(Ok(count)) if (1..=SHARDS_MAX).contains(&count) => Ok(count),
        _ => Err(std::io::Error::other(format!(
            "{text:?} is not a shard count; set the file's content to the number of shard-NNN \
             directories next to it"
        ))),
    }
}

/// Reads a small JSON state file. Returns the default if the file is missing or damaged.
pub(crate) fn read_json<T: DeserializeOwned + Default>(path: &Path) -> T {
    let read = || -> std::io::Result<T> { Ok(serde_json::from_slice(&std::fs::read(path)?)?) };
    read().unwrap_or_else(|error| {
        let json = error.get_ref().and_then(|inner| inner.downcast_ref());
        // Valid JSON of another shape is not caused by damage, so a newer release wrote it.
        if json.is_some_and(serde_json::Error::is_data) {
            keep_newer(path);
        } else if error.kind() != std::io::ErrorKind::NotFound {
            warn!(
                path = %path.display(), %error,
                "cannot read what the previous run has saved, and going on without it; check the disk"
            );
        }
        T::default()
    })
}

/// Replaces a small state file atomically and durably. Blocks on the disk.
fn write_synced(path: &Path, bytes: &[u8], mode: u32) -> std::io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&new, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

/// Replaces a small state file atomically and durably, on a blocking thread.
pub(crate) async fn replace_file(path: PathBuf, bytes: Vec<u8>) -> std::io::Result<()> {
    let writing = crate::task::blocking(move || write_synced(&path, &bytes, DEFAULT_FILE_MODE));
    // The task is cancelled only while the process stops.
    writing.await.unwrap_or(Ok(()))
}

/// Like `replace_file`, for a file that is written too often to be synced.
pub(crate) async fn replace_unsynced(path: PathBuf, bytes: Vec<u8>) -> std::io::Result<()> {
    let new = path.with_extension("new");
    let write = move || std::fs::write(&new, bytes).and_then(|()| std::fs::rename(&new, path));
    crate::task::blocking(write).await.unwrap_or(Ok(()))
}

fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> StorageError {
    let path = path.to_owned();
    move |source| StorageError::Io {
        action,
        path,
        source,
    }
}

/// Moves all shard directories into a new directory that sorts after the existing ones.
fn set_aside(wal: &Path) -> Result<PathBuf, StorageError> {
    let inside = folders(wal)?;
    let generations = inside
        .iter()
        .filter_map(|(name, _)| number_after(name, GENERATION_PREFIX));
    let next = generations.max().unwrap_or(0) + 1;
    let generation = wal.join(format!("{GENERATION_PREFIX}{next:06}"));
    std::fs::create_dir(&generation).map_err(io("create", &generation))?;
    let sync = |dir: &Path| {
        let synced = File::open(dir).and_then(|dir| dir.sync_all());
        synced.map_err(io("sync", dir))
    };
    sync(wal)?;
    for (name, dir) in inside {
        if number_after(&name, "shard-").is_some() {
            std::fs::rename(&dir, generation.join(&name)).map_err(io("set aside", &dir))?;
        }
    }
    sync(&generation)?;
    sync(wal)?;
    Ok(generation)
}

/// The names and paths of the subdirectories of `path`.
fn folders(path: &Path) -> Result<Vec<(String, PathBuf)>, StorageError> {
    let mut folders = Vec::new();
    for entry in std::fs::read_dir(path).map_err(io("list", path))? {
        let entry = entry.map_err(io("list", path))?;
        let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if let Ok(name) = entry.file_name().into_string()
            && is_dir
        {
            folders.push((name, entry.path()));
        }
    }
    Ok(folders)
}

fn number_after(name: &str, prefix: &str) -> Option<u64> {
    name.strip_prefix(prefix)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_numbers_rise_from_one_shard_count_to_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::lock(dir.path()).unwrap();
        let mut highest = 0;
        for shard_count in [2, 3, 1] {
            former_wals(storage.path(), shard_count, false).unwrap();
            let dirs = Vec::from_iter((0..shard_count).map(|shard| shard_dir(dir.path(), shard)));
            let first = |dir: &PathBuf| ringscrape_shard::log::prepare(dir).unwrap();
            assert!(dirs.iter().all(|dir| first(dir) > highest));
            highest += 50;
            File::create(segment_path(&dirs[shard_count - 1], highest)).unwrap();
        }
    }

    #[test]
    fn a_second_holder_is_refused_and_told_who_has_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let first = Storage::lock(&path).unwrap();
        let error = Storage::lock(&path).unwrap_err().to_string();
        assert!(
            error.contains(&format!("process {}", std::process::id())),
            "{error}"
        );
        drop(first);
        Storage::lock(&path).unwrap();
    }

    #[test]
    fn another_number_of_shards_sets_the_wals_aside() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::lock(folder.path()).unwrap();
        let wal = folder.path().join("wal");
        let make = |shards: usize| {
            for shard in 0..shards {
                std::fs::create_dir_all(wal.join(format!("shard-{shard:03}"))).unwrap();
            }
        };
        let former = |shards| {
            let wals = former_wals(storage.path(), shards, false).unwrap();
            let name = |old_wal: &OldShardLog| {
                let dir = old_wal.dir.strip_prefix(&wal).unwrap();
                (old_wal.generation, dir.display().to_string())
            };
            wals.iter().map(name).collect::<Vec<_>>()
        };
        let former_wal = |generation: u64, shard: u64| {
            let name = format!("former-{generation:06}/shard-{shard:03}");
            (generation, name)
        };
        assert_eq!(former(2), []);
        make(2);
        std::fs::create_dir(wal.join("shard-000.replaced")).unwrap();
        assert_eq!(former(2), []);
        std::fs::write(wal.join("shard-000/cursors"), "").unwrap();
        assert_eq!(former(3), [former_wal(1, 0), former_wal(1, 1)]);
        assert!(wal.join("former-000001/shard-000/cursors").exists());
        assert!(!wal.join("shard-000/cursors").exists() && wal.join("shard-000.replaced").exists());
        make(3);
        assert_eq!(former(3), [former_wal(1, 0), former_wal(1, 1)]);
        // Simulate a power cut halfway through the move, before the count was written.
        std::fs::create_dir(wal.join("former-000002")).unwrap();
        std::fs::rename(wal.join("shard-001"), wal.join("former-000002/shard-001")).unwrap();
        assert_eq!(
            former(1),
            [
                former_wal(1, 0),
                former_wal(1, 1),
                former_wal(2, 1),
                former_wal(3, 0),
                former_wal(3, 2)
            ]
        );
        // The same shard count, but a different mapping of targets to shards.
        make(1);
        assert_eq!(former(1).len(), 5);
        std::fs::write(folder.path().join("wal/shards"), "1\n").unwrap();
        assert_eq!(former(1).last(), Some(&former_wal(4, 0)));
        std::fs::write(folder.path().join("wal/shards"), "x").unwrap();
        let error = former_wals(storage.path(), 8, false)
            .unwrap_err()
            .to_string();
        assert!(error.contains("not a shard count"), "{error}");
    }

    #[test]
    fn an_unusable_path_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        std::fs::write(&file, "").unwrap();
        let error = Storage::lock(&file).unwrap_err().to_string();
        assert!(error.contains("cannot create the storage path") && error.contains("file"));
    }

    #[test]
    fn the_wal_of_an_agent_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("wal")).unwrap();
        std::fs::write(dir.path().join("wal/00000007"), "x").unwrap();
        let error = Storage::lock(dir.path()).unwrap_err().to_string();
        assert!(error.contains("`ringscrape wal import "), "{error}");
        assert!(!dir.path().join("lock").exists());
    }
}
