//! Lets the shards of one storage directory see how far each other's sealed WALs are sent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How far each sealed WAL has been sent, by its directory. Only the shard that sends a WAL writes
/// to its entry.
#[derive(Debug, Default)]
pub(crate) struct SealedProgress(Mutex<BTreeMap<PathBuf, WalProgress>>);

#[derive(Debug, Default)]
pub(super) struct WalProgress {
    /// For each endpoint, the tenants with unacknowledged records. An endpoint without an entry
    /// counts as having acknowledged nothing.
    pub(super) unacknowledged: BTreeMap<String, Vec<String>>,
    /// For each endpoint with `fresh_first`, a time before which all records are sent, once that is
    /// known.
    pub(super) oldest_ms: BTreeMap<String, i64>,
}

impl SealedProgress {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, WalProgress>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, dir: &Path, change: impl FnOnce(&mut WalProgress)) {
        change(self.lock().entry(dir.to_owned()).or_default());
    }

    pub(crate) fn forget(&self, dir: &Path) {
        self.lock().remove(dir);
    }

    /// The time of the endpoint's oldest unsent record in these WALs, or `None` if it is unknown
    /// for any of them.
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

    /// The tenants with unacknowledged records in any of these WALs, or `None` if the endpoint as a
    /// whole has some.
    pub(super) fn unacknowledged<'a>(
        &self,
        endpoint: &str,
        dirs: impl Iterator<Item = &'a Path>,
    ) -> Option<Vec<String>> {
        let entries = self.lock();
        let mut all = Vec::new();
        for dir in dirs {
            all.extend_from_slice(entries.get(dir)?.unacknowledged.get(endpoint)?);
        }
        Some(all)
    }
}
