//! Adds up the orphans of all WALs of a process, including adopted WALs. An *orphan* is the backlog
//! of a removed endpoint that no configured endpoint continues.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of unsent samples of each removed endpoint, by its identity.
type Backlogs = BTreeMap<String, u64>;

/// Each shard's orphans and its count of expired orphan samples, as of the last request for its
/// stats. The key is the directory of its live WAL.
#[derive(Debug, Default)]
pub struct Orphans(Mutex<BTreeMap<PathBuf, (Backlogs, u64)>>);

impl Orphans {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, (Backlogs, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the stats of the shard whose live WAL is in `dir`.
    pub(super) fn set(&self, dir: &Path, backlogs: Backlogs, samples_lost: u64) {
        match backlogs.is_empty() && samples_lost == 0 {
            true => self.lock().remove(dir),
            false => self.lock().insert(dir.to_owned(), (backlogs, samples_lost)),
        };
    }

    /// Forgets the backlogs of a shard that has stopped, but not its losses.
    pub(super) fn shard_stopped(&self, dir: &Path) {
        if let Some((backlogs, _)) = self.lock().get_mut(dir) {
            backlogs.clear();
        }
    }

    /// The orphans' samples that are still kept, by the endpoint's identity.
    pub fn backlogs(&self) -> Backlogs {
        let mut sums = Backlogs::new();
        for (endpoint, samples) in self.lock().values().flat_map(|(backlogs, _)| backlogs) {
            *sums.entry(endpoint.clone()).or_default() += samples;
        }
        sums
    }

    /// The number of orphan samples that have expired and been deleted.
    pub fn samples_lost(&self) -> u64 {
        self.lock().values().map(|(_, lost)| lost).sum()
    }
}
