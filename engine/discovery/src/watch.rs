//! Watches file patterns, and wakes the file discovery task whenever a matching file may have
//! changed.
//!
//! All `file_sd_configs` entries share one watcher, which has its own thread. It watches the files'
//! directories. To notice recreated directories and changed links, it also watches the parent of
//! each path component that is missing, a symlink or a glob.

use crate::sync::lock;
use notify::event::{AccessKind, AccessMode, EventKind, ModifyKind};
use notify::{RecommendedWatcher, RecursiveMode, Watcher as _};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// How many times setting up the watches is repeated if directories change in the meantime.
const SETUP_ROUNDS_MAX: usize = 5;

/// Notifies file discovery tasks when something changes in their directories.
#[derive(Debug, Clone)]
pub(super) struct Watcher(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// `None` if inotify is unavailable. Files are then only read at intervals.
    system: Mutex<Option<RecommendedWatcher>>,
    watches: Arc<Mutex<Watches>>,
    next_id: AtomicU64,
    errors: Arc<AtomicU64>,
}

/// State shared with the watcher's thread. Do not hold its lock while adding or removing a watch,
/// because those calls wait for that thread.
#[derive(Debug, Default)]
struct Watches {
    /// The subscribers of each watched directory, by canonical path.
    folders: HashMap<PathBuf, Vec<FolderSubscriber>>,
    /// Directories that were removed or moved, and have to be watched again.
    lost: HashSet<PathBuf>,
}

#[derive(Debug)]
struct FolderSubscriber {
    subscription: u64,
    /// The glob that a file name in the directory must match.
    pattern: glob::Pattern,
    wake: Arc<Notify>,
}

impl Watcher {
    pub(super) fn new(errors: Arc<AtomicU64>) -> Self {
        let watches = Arc::new(Mutex::new(Watches::default()));
        let in_thread = watches.clone();
        let event_errors = errors.clone();
        let system = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
            event_errors.fetch_add(event.is_err().into(), Ordering::Relaxed);
            lock(&in_thread).handle(event);
        });
        let system = system.map_err(|cause| {
            errors.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("cannot watch file_sd files, so they are only polled: {cause}");
        });
        Self(Arc::new(Shared {
            system: Mutex::new(system.ok()),
            watches,
            next_id: AtomicU64::new(0),
            errors,
        }))
    }

    /// Creates a subscription that notifies `wake` when files matching `patterns` may have changed.
    /// It takes effect with [`Subscription::renew`].
    pub(super) fn subscribe(&self, patterns: &[PathBuf], wake: Arc<Notify>) -> Subscription {
        Subscription {
            shared: self.0.clone(),
            id: self.0.next_id.fetch_add(1, Ordering::Relaxed),
            patterns: patterns.to_vec(),
            watched_folders: BTreeSet::new(),
            wake,
        }
    }
}

impl Watches {
    fn handle(&mut self, event: notify::Result<notify::Event>) {
        let Ok(event) = event else {
            return self.wake_all();
        };
        // Reading the files also causes events, which must not trigger another read.
        let is_read = match event.kind {
            EventKind::Access(AccessKind::Close(AccessMode::Write)) => false,
            EventKind::Access(_) => true,
            _ => false,
        };
        if event.need_rescan() {
            return self.wake_all();
        }
        if is_read {
            return;
        }
        for path in &event.paths {
            let is_gone = matches!(
                event.kind,
                EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_))
            );
            if let Some(interests) = self.folders.get(path).filter(|_| is_gone) {
                interests
                    .iter()
                    .for_each(|interest| interest.wake.notify_one());
                self.lost.insert(path.clone());
            }
            let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
                continue;
            };
            let name = name.to_string_lossy();
            // Names that start with `..` always count: Kubernetes updates a volume by swapping the
            // symlink `..data`, through which all its files are linked.
            let fits = |interest: &&FolderSubscriber| {
                name.starts_with("..") || interest.pattern.matches(&name)
            };
            let interests = self.folders.get(folder).into_iter().flatten();
            interests
                .filter(fits)
                .for_each(|interest| interest.wake.notify_one());
        }
    }

    fn wake_all(&self) {
        for interest in self.folders.values().flatten() {
            interest.wake.notify_one();
        }
    }
}

/// One source's watches. They are removed when this is dropped.
#[derive(Debug)]
pub(super) struct Subscription {
    shared: Arc<Shared>,
    id: u64,
    patterns: Vec<PathBuf>,
    /// The watched directories, each with the glob of the names that matter in it.
    watched_folders: BTreeSet<(PathBuf, String)>,
    wake: Arc<Notify>,
}

impl Subscription {
    /// Updates the watches to match the directories that exist now. Call it before reading the
    /// files, so that no change is missed. Blocks on file I/O.
    pub(super) fn renew(&mut self) {
        for _ in 0..SETUP_ROUNDS_MAX {
            let places = self
                .patterns
                .iter()
                .flat_map(|pattern| folders_to_watch(pattern));
            let folders_to_watch: BTreeSet<_> = places.collect();
            if folders_to_watch == self.watched_folders
                && lock(&self.shared.watches).lost.is_empty()
            {
                return;
            }
            self.set_watches(folders_to_watch);
        }
    }

    fn set_watches(&mut self, folders_to_watch: BTreeSet<(PathBuf, String)>) {
        let before = std::mem::replace(&mut self.watched_folders, folders_to_watch);
        let mut watches = lock(&self.shared.watches);
        for (folder, _) in &before {
            if let Some(interests) = watches.folders.get_mut(folder) {
                interests.retain(|interest| interest.subscription != self.id);
            }
        }
        let mut new = Vec::new();
        for (folder, name) in &self.watched_folders {
            let interests = watches.folders.entry(folder.clone()).or_insert_with(|| {
                new.push(folder.clone());
                Vec::new()
            });
            interests.push(FolderSubscriber {
                subscription: self.id,
                pattern: glob::Pattern::new(name).unwrap_or_default(),
                wake: self.wake.clone(),
            });
        }
        let lost: Vec<PathBuf> = watches.lost.drain().collect();
        let mut unused = Vec::new();
        watches.folders.retain(|folder, interests| {
            let is_used = !interests.is_empty();
            if !is_used {
                unused.push(folder.clone());
            }
            is_used
        });
        new.extend(
            lost.iter()
                .filter(|path| watches.folders.contains_key(*path))
                .cloned(),
        );
        drop(watches);
        let mut system = lock(&self.shared.system);
        let Some(system) = system.as_mut() else {
            return;
        };
        for folder in lost.iter().chain(&unused) {
            // The directory may already be gone.
            let _ = system.unwatch(folder);
        }
        for folder in new {
            if let Err(cause) = system.watch(&folder, RecursiveMode::NonRecursive) {
                self.shared.errors.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(folder = %folder.display(), "cannot watch file_sd folder: {cause}");
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.set_watches(BTreeSet::new());
    }
}

/// The folders to watch for a pattern, each with the glob of the names that matter in it.
fn folders_to_watch(pattern: &Path) -> Vec<(PathBuf, String)> {
    let mut folders_to_watch = Vec::new();
    let start = if pattern.is_absolute() { "/" } else { "." };
    let mut folders = vec![PathBuf::from(start)];
    let parts: Vec<Component<'_>> = pattern
        .components()
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir))
        .collect();
    for (index, part) in parts.iter().enumerate() {
        let name = part.as_os_str().to_string_lossy();
        let is_last = index + 1 == parts.len();
        let is_glob = name.contains(['*', '?', '[']);
        let mut next = Vec::new();
        for folder in folders {
            let path = folder.join(part);
            let is_link = path.is_symlink();
            let is_folder = path.is_dir();
            if (is_last || is_glob || is_link || !is_folder)
                && let Ok(real) = folder.canonicalize()
            {
                folders_to_watch.push((real, name.to_string()));
            }
            if is_last {
                continue;
            }
            if is_folder {
                next.push(path);
            } else if is_glob {
                next.extend(matching_folders(&folder, &name));
            }
        }
        folders = next;
    }
    folders_to_watch
}

fn matching_folders(folder: &Path, name: &str) -> Vec<PathBuf> {
    let Ok(pattern) = glob::Pattern::new(name) else {
        return Vec::new();
    };
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let fitting = entries.filter(|entry| pattern.matches(&entry.file_name().to_string_lossy()));
    fitting
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_on_the_way_are_watched_where_something_can_change() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::create_dir_all(root.join("a/b1")).unwrap();
        std::fs::create_dir_all(root.join("a/b2")).unwrap();
        std::os::unix::fs::symlink("a", root.join("link")).unwrap();
        let of = |pattern: &str| {
            let found = folders_to_watch(&root.join(pattern)).into_iter();
            let relative = |(folder, name): (PathBuf, String)| {
                let folder = folder.strip_prefix(&root).unwrap().display().to_string();
                (folder, name)
            };
            found.map(relative).collect::<BTreeSet<_>>()
        };
        let expected = |all: &[(&str, &str)]| {
            let owned = |(folder, name): &(&str, &str)| ((*folder).into(), (*name).into());
            all.iter().map(owned).collect::<BTreeSet<_>>()
        };
        assert_eq!(of("a/t.json"), expected(&[("a", "t.json")]));
        assert_eq!(of("none/t.json"), expected(&[("", "none")]));
        assert_eq!(of("link/*.yml"), expected(&[("", "link"), ("a", "*.yml")]));
        let several = [("a", "b?"), ("a/b1", "*.yml"), ("a/b2", "*.yml")];
        assert_eq!(of("a/b?/*.yml"), expected(&several));
    }
}
