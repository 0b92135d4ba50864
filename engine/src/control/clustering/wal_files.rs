//! Lists, reads and writes the files of a WAL that moves between nodes. These functions block on
//! the disk.

use crate::task;
use ringscrape_custody::{REFUSAL_STOPPING, WalManifest};
use ringscrape_wal::backlog::Backlog;
use ringscrape_wal::segments::DiskRead;
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tools;
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// The files of a storage directory, outside `wal/`, that move to another node along with the WAL.
const STATE_FILES: [&str; 2] = ["endpoints.json", FENCES_FILE];
pub(super) const FENCES_FILE: &str = "handovers.json";
const MANIFEST_FILE: &str = "manifest.json";
/// The extension of a directory that is incomplete, or is being deleted.
const PARTIAL_EXTENSION: &str = "part";

/// Runs file operations on a blocking thread. The error is a string, so that another node can log
/// it.
pub(super) async fn run_blocking_io<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, String> {
    match task::blocking(work).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(REFUSAL_STOPPING.to_owned()),
    }
}

/// The relative path and length of each file of the WAL in a storage directory.
pub(super) fn list(storage_path: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    let mut open = Vec::from_iter(STATE_FILES.into_iter().chain(["wal"]).map(str::to_owned));
    while let Some(name) = open.pop() {
        let path = storage_path.join(&name);
        match fs::metadata(&path) {
            Ok(found) if found.is_file() => files.push((name, found.len())),
            Ok(_) => {
                for entry in fs::read_dir(&path)? {
                    let inner = entry?.file_name().into_string().ok();
                    let is_aside = |name: &str| name == "quarantine" || name.ends_with(".replaced");
                    let inner = inner.filter(|inner| !is_aside(inner));
                    open.extend(inner.map(|inner| format!("{name}/{inner}")));
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(files)
}

/// The shards' directories in a storage directory, also those of earlier shard counts.
pub(super) fn shard_dirs(storage_path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let files = list(storage_path)?;
    let dirs = files
        .iter()
        .filter_map(|(name, _)| Path::new(name).parent());
    let is_shard = |dir: &&Path| {
        let name = dir.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("shard-"))
    };
    Ok(dirs
        .filter(is_shard)
        .map(|dir| storage_path.join(dir))
        .collect())
}

/// The endpoints that have a backlog in a WAL but are not in its `manifest`. The WAL must have no
/// writer. If a backlog cannot be counted, it is assumed to exist.
pub(super) fn orphaned_endpoints(storage_path: &Path, manifest: &WalManifest) -> BTreeSet<String> {
    /// The time at which the endpoints are treated as removed. It is far in the future, so that all
    /// unsent samples of an endpoint that was still configured count as its backlog.
    const FAR_FUTURE_MS: i64 = i64::MAX / 2;
    let mut found = BTreeSet::new();
    for dir in shard_dirs(storage_path).unwrap_or_default() {
        let cursors = tools::cursors(&FsStorage, &dir).map(|read| read.cursors);
        let names = cursors.iter().flat_map(|all| all.iter());
        let mut names = BTreeSet::from_iter(names.map(|cursor| cursor.endpoint.to_string()));
        names.retain(|name| !manifest.endpoints.contains_key(name) && !found.contains(name));
        if !names.is_empty()
            && let Ok(wal) = Backlog::open(Arc::new(FsStorage), dir.clone())
        {
            let mut cursors = wal.cursors().clone();
            let segments = wal.segments();
            let is_at_end = |from| segments.readable_from(from) == DiskRead::Nothing;
            let others = wal
                .cursors()
                .iter()
                .filter(|cursor| !names.contains(&*cursor.endpoint) || is_at_end(cursor.low_water));
            cursors.configure(
                others.map(|cursor| &*cursor.endpoint),
                wal.begin(),
                FAR_FUTURE_MS,
            );
            while let Some(orphan) = cursors.uncounted_orphan(segments, i64::MAX) {
                cursors.set_orphan_count(&orphan, orphan.count(&FsStorage, &dir).unwrap_or(1));
            }
            names = cursors.orphans().map(|(name, _)| name.to_owned()).collect();
        }
        found.extend(names);
    }
    found
}

/// Whether a WAL has records that share timestamps, which early 0.1.1 would skip.
pub(super) fn shares_timestamps(storage_path: &Path) -> io::Result<bool> {
    for dir in shard_dirs(storage_path)? {
        if tools::shares_timestamps(&FsStorage, &dir).map_err(io::Error::other)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn read_part(path: &Path, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    File::open(path)?.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// The directory `adopted/`, which holds a storage directory for each WAL taken over from another
/// node.
#[derive(Debug, Clone)]
pub(super) struct AdoptedDir(PathBuf);

impl AdoptedDir {
    pub(super) fn new(storage_path: &Path) -> Self {
        Self(storage_path.join("adopted"))
    }

    pub(super) fn path_of(&self, wal: &str) -> PathBuf {
        self.0.join(wal)
    }

    fn partial_path(&self, wal: &str) -> PathBuf {
        self.path_of(wal).with_extension(PARTIAL_EXTENSION)
    }

    /// Deletes incomplete WALs, and returns the manifests of the others.
    pub(super) fn recover(&self) -> Vec<io::Result<WalManifest>> {
        let mut manifests = Vec::new();
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|end| end == PARTIAL_EXTENSION) {
                // Whatever cannot be deleted now is tried again at the next start.
                let _ = fs::remove_dir_all(path);
                continue;
            }
            let read = || {
                Ok(serde_json::from_slice(&fs::read(
                    path.join(MANIFEST_FILE),
                )?)?)
            };
            let named = |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
            manifests.push(read().map_err(named));
        }
        manifests
    }

    /// Creates the empty files for an incoming WAL. Fails unless the disk has twice the WAL's size
    /// free.
    pub(super) fn prepare(&self, manifest: &WalManifest) -> io::Result<()> {
        let is_id = manifest.log.len() == 16 && manifest.log.bytes().all(|b| b.is_ascii_hexdigit());
        if !is_id || !manifest.files.iter().all(|(name, _)| is_wal_path(name)) {
            return Err(io::Error::other("the list of files is malformed"));
        }
        fs::create_dir_all(&self.0)?;
        let space = nix::sys::statvfs::statvfs(&self.0)?;
        let free = u128::from(space.blocks_available()) * u128::from(space.fragment_size());
        let size: u128 = manifest.files.iter().map(|(_, len)| u128::from(*len)).sum();
        if free < 2 * size {
            let text = format!("the WAL has {size} bytes, and only {free} are free");
            return Err(io::Error::new(ErrorKind::StorageFull, text));
        }
        self.delete_partial(&manifest.log);
        let dir = self.partial_path(&manifest.log);
        fs::create_dir(&dir)?;
        for (name, _) in &manifest.files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap_or(&dir))?;
            File::create(path)?;
        }
        fs::write(dir.join(MANIFEST_FILE), serde_json::to_vec(manifest)?)
    }

    /// Appends a received chunk to a file. Each chunk is synced, so that `commit` does not take
    /// long.
    pub(super) fn write_part(
        &self,
        manifest: &WalManifest,
        index: usize,
        offset: u64,
        bytes: &[u8],
    ) -> io::Result<()> {
        let misplaced = || io::Error::other("a chunk has the wrong file index, offset or length");
        let (name, len) = manifest.files.get(index).ok_or_else(misplaced)?;
        let path = self.partial_path(&manifest.log).join(name);
        let file = OpenOptions::new().write(true).open(path)?;
        if offset != file.metadata()?.len() || offset + bytes.len() as u64 > *len {
            return Err(misplaced());
        }
        file.write_all_at(bytes, offset)?;
        file.sync_data()
    }

    /// Makes a completely received WAL durable under its final name.
    pub(super) fn commit(&self, manifest: &WalManifest) -> io::Result<()> {
        let dir = self.partial_path(&manifest.log);
        let mut to_sync = BTreeSet::from([dir.join(MANIFEST_FILE), dir.clone()]);
        for (name, len) in &manifest.files {
            let path = dir.join(name);
            if fs::metadata(&path)?.len() != *len {
                return Err(io::Error::other(format!("{name} is incomplete")));
            }
            let parents = path.ancestors().skip(1).take_while(|path| **path != dir);
            to_sync.extend(parents.map(Path::to_owned));
        }
        let sync = |path: &Path| File::open(path)?.sync_all();
        to_sync.iter().try_for_each(|path| sync(path))?;
        fs::rename(dir, self.path_of(&manifest.log))?;
        self.0.ancestors().take(2).try_for_each(sync)
    }

    /// Deletes an incompletely received WAL, if it exists.
    pub(super) fn delete_partial(&self, wal: &str) {
        // Whatever cannot be deleted now is tried again at the next start.
        let _ = fs::remove_dir_all(self.partial_path(wal));
    }

    /// Deletes a WAL. It is renamed first, so that a crash during the deletion leaves no partial
    /// WAL that would be sent later.
    pub(super) fn delete(&self, wal: &str) -> io::Result<()> {
        fs::rename(self.path_of(wal), self.partial_path(wal))?;
        fs::remove_dir_all(self.partial_path(wal))
    }
}

/// Whether a file path received from another node stays inside a WAL's directory.
fn is_wal_path(name: &str) -> bool {
    let mut parts = Path::new(name).components();
    let is_plain = parts.all(|part| matches!(part, Component::Normal(_)));
    is_plain && (name.starts_with("wal/") || STATE_FILES.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(wal: &str, name: &str, len: u64) -> WalManifest {
        let mut manifest = WalManifest::default();
        manifest.log = wal.to_owned();
        manifest.files = vec![(name.to_owned(), len)];
        manifest
    }

    const ID: &str = "0123456789abcdef";

    #[test]
    fn only_a_complete_log_survives_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let dir = AdoptedDir::new(root.path());
        let wal = manifest(ID, "wal/s/1", 4);
        dir.prepare(&wal).unwrap();
        dir.write_part(&wal, 0, 0, b"ab").unwrap();
        assert!(dir.commit(&wal).is_err());
        for (index, offset, bytes) in [(0, 3, "d"), (0, 2, "cde"), (1, 0, "a")] {
            assert!(
                dir.write_part(&wal, index, offset, bytes.as_bytes())
                    .is_err()
            );
        }
        assert!(dir.recover().is_empty());
        dir.prepare(&wal).unwrap();
        dir.write_part(&wal, 0, 0, b"abcd").unwrap();
        dir.commit(&wal).unwrap();
        assert_eq!(dir.recover().remove(0).unwrap(), wal);
        assert_eq!(list(&dir.path_of(ID)).unwrap(), wal.files);
        dir.delete(ID).unwrap();
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 0);
    }

    #[test]
    fn paths_that_leave_the_directory_and_logs_that_do_not_fit_are_refused() {
        let root = tempfile::tempdir().unwrap();
        let dir = AdoptedDir::new(root.path());
        for wal in [
            manifest("../../0123456789", "wal/1", 1),
            manifest(ID, "wal/../../../lock", 1),
            manifest(ID, "/wal/1", 1),
            manifest(ID, MANIFEST_FILE, 1),
            manifest(ID, "wal/1", u64::MAX),
        ] {
            assert!(dir.prepare(&wal).is_err(), "{wal:?}");
        }
        assert!(dir.recover().is_empty());
    }
}
