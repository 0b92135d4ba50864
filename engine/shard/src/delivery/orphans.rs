//! Sums up the backlogs without a successor over all logs of a process, also the adopted ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The samples of each such backlog, by the endpoint's identity.
type Backlogs = BTreeMap<String, u64>;

/// What each shard found when it was last asked for its figures.
#[derive(Debug, Default)]
pub struct Orphans(Mutex<BTreeMap<PathBuf, (Backlogs, u64)>>);

impl Orphans {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, (Backlogs, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the figures of the shard whose live log is in `dir`.
    pub(super) fn set(&self, dir: &Path, backlogs: Backlogs, samples_lost: u64) {
        match backlogs.is_empty() && samples_lost == 0 {
            true => self.lock().remove(dir),
            false => self.lock().insert(dir.to_owned(), (backlogs, samples_lost)),
        };
    }

    /// Forgets the backlogs of a shard that has stopped, but not its losses.
    pub(super) fn end(&self, dir: &Path) {
        if let Some((backlogs, _)) = self.lock().get_mut(dir) {
            backlogs.clear();
        }
    }

    /// The samples that are still kept, by the endpoint's identity.
    pub fn backlogs(&self) -> Backlogs {
        let mut sums = Backlogs::new();
        for (endpoint, samples) in self.lock().values().flat_map(|(backlogs, _)| backlogs) {
            *sums.entry(endpoint.clone()).or_default() += samples;
        }
        sums
    }

    /// The samples that have been deleted.
    pub fn samples_lost(&self) -> u64 {
        self.lock().values().map(|(_, lost)| lost).sum()
    }
}
