//! Lets the shards of one storage directory see how far each other's sealed logs are sent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What is known of each sealed log, by its directory. Only the shard that sends a log writes to
/// its entry.
#[derive(Debug, Default)]
pub(crate) struct Board(Mutex<BTreeMap<PathBuf, Entry>>);

#[derive(Debug, Default)]
pub(super) struct Entry {
    /// For each endpoint, the tenants with unsent records. One that is missing lacks everything.
    pub(super) lacking: BTreeMap<String, Vec<String>>,
    /// For each endpoint with `fresh_first`, a time before which no record is unsent, once known.
    pub(super) oldest_ms: BTreeMap<String, i64>,
}

impl Board {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn change(&self, dir: &Path, change: impl FnOnce(&mut Entry)) {
        change(self.lock().entry(dir.to_owned()).or_default());
    }

    pub(crate) fn forget(&self, dir: &Path) {
        self.lock().remove(dir);
    }

    /// The time of the endpoint's oldest unsent record in these logs, if that is known of all.
    pub(super) fn oldest_ms<'a>(
        &self,
        endpoint: &str,
        mut dirs: impl Iterator<Item = &'a Path>,
    ) -> Option<i64> {
        let entries = self.lock();
        dirs.try_fold(i64::MAX, |oldest_ms, dir| {
            Some(oldest_ms.min(*entries.get(dir)?.oldest_ms.get(endpoint)?))
        })
    }

    /// The tenants that lack records of any of these logs, or `None` if the whole endpoint does.
    pub(super) fn lacking<'a>(
        &self,
        endpoint: &str,
        dirs: impl Iterator<Item = &'a Path>,
    ) -> Option<Vec<String>> {
        let (entries, mut all) = (self.lock(), Vec::new());
        for dir in dirs {
            all.extend_from_slice(entries.get(dir)?.lacking.get(endpoint)?);
        }
        Some(all)
    }
}
