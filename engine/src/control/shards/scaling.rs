//! Chooses the number of shards: few at first, and more when they are busy.
//!
//! The number never shrinks while the process runs. The next run begins with as many shards as this
//! run has needed.
//!
//! While samples wait for another node, growing takes twice the load, because all new samples would
//! wait with them.

use super::cores::cores_in_quota;
use crate::options::{EngineOptions, files_for_shards};
use crate::storage::{Storage, read_json, replace_file};
use ringscrape_metrics::nofile_limits;
use ringscrape_shard::internal::{Cgroups, Shared};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::{Duration, Instant};

/// With at least two shards, one large scrape does not delay all other scrapes.
const SHARDS_MIN: usize = 2;
/// A shard counts as busy if it uses this fraction of a core. The rest is headroom for first
/// scrapes and for backlogs.
const BUSY_CORES: f64 = 0.4;
/// A shard also counts as busy with this many targets. Unlike CPU usage, that is known before they
/// are scraped.
const BUSY_TARGETS: f64 = 25_000.0;
/// The limits on memory and on open files must allow this much for each shard, so that the shard's
/// own overhead leaves most of it for targets.
const MEMORY_PER_SHARD_BYTES: u64 = 32 << 20;
const OPEN_FILES_PER_SHARD: u64 = 128;
/// No new shards, and so no new WALs, are started with less free disk space than this.
const DISK_BYTES_MIN: u64 = 16 << 20;
/// The time over which the load is measured.
const LOAD_WINDOW: Duration = Duration::from_secs(3);
/// After running this long, the process saves the number of shards that it has needed even if that
/// is lower than the saved number.
const SCALE_DOWN_AFTER: Duration = Duration::from_hours(1);
const NEEDED_FILE: &str = "shards-needed.json";

/// The load of the shards over this run.
pub(crate) struct ShardScaling {
    shared: Shared,
    storage_path: PathBuf,
    /// `--shards`.
    fixed_count: Option<usize>,
    /// `--shards.max`. Without it, the cores are the limit.
    configured_max: Option<usize>,
    cgroups: Cgroups,
    /// The most shards that were allowed when the limits were last read.
    pub(crate) max: usize,
    /// The start of the present window, and `Shared::cpu_us` at that time.
    window: (Instant, u64),
    may_scale_down_at: Instant,
    /// The most shards that this run has needed, and the number in the file.
    needed_count: usize,
    saved_count: usize,
}

impl ShardScaling {
    /// Reads the saved number of shards. Blocks on the disk.
    pub(crate) fn new(options: &EngineOptions, given_max: Option<usize>, shared: Shared) -> Self {
        let mut scaling = Self {
            storage_path: options.storage_path.clone(),
            fixed_count: options.shards,
            configured_max: given_max,
            cgroups: Cgroups::mounted(),
            max: 1,
            window: (Instant::now(), shared.cpu_us.load(Relaxed)),
            may_scale_down_at: Instant::now() + SCALE_DOWN_AFTER,
            needed_count: 1,
            saved_count: read_json(&options.storage_path.join(NEEDED_FILE)),
            shared,
        };
        scaling.read_limits();
        scaling
    }

    fn read_limits(&mut self) {
        let by_cores = self
            .configured_max
            .unwrap_or_else(|| cores_in_quota(&self.cgroups));
        let by_memory = self.shared.budget.limit().bytes / MEMORY_PER_SHARD_BYTES;
        let affordable = by_memory.min(files_for_shards(nofile_limits().0) / OPEN_FILES_PER_SHARD);
        self.max = self
            .fixed_count
            .unwrap_or(by_cores.min(affordable as usize))
            .max(1);
    }

    fn min(&self) -> usize {
        self.fixed_count.unwrap_or(SHARDS_MIN).clamp(1, self.max)
    }

    /// The number of shards to start with. It stays as before if the WAL `is_holding` samples back,
    /// because new WALs would have to wait for those samples too.
    pub(crate) fn initial_count(&self, is_holding: bool) -> usize {
        let before = Storage::shard_count(&self.storage_path).ok();
        let kept = before.filter(|_| is_holding || !self.has_capacity());
        kept.unwrap_or(self.saved_count).clamp(self.min(), self.max)
    }

    /// Whether there is enough free memory and disk space for new shards.
    pub(crate) fn has_capacity(&self) -> bool {
        let disk = rustix::fs::statvfs(&self.storage_path);
        self.shared.budget.target_free_bytes() > 0
            && disk.is_ok_and(|vfs| vfs.f_bavail.saturating_mul(vfs.f_frsize) >= DISK_BYTES_MIN)
    }

    /// Completes when it is time to `measure`. Cancel safe.
    pub(crate) async fn due(&self) {
        match self.fixed_count {
            None => tokio::time::sleep_until(self.window.0 + LOAD_WINDOW).await,
            Some(_) => std::future::pending().await,
        }
    }

    /// Ends the current window of measurement, in which `count` shards ran. If more are needed,
    /// returns the new number and whether the change is urgent.
    pub(crate) fn measure(&mut self, count: usize, targets: usize) -> Option<(usize, bool)> {
        let now = Instant::now();
        let cpu_us = self.shared.cpu_us.load(Relaxed);
        let (then, before_us) = std::mem::replace(&mut self.window, (now, cpu_us));
        let cores = (cpu_us - before_us) as f64 / (now - then).as_micros() as f64;
        let wanted = shards_for(cores, targets);
        if wanted > count {
            self.read_limits();
        }
        let allowed = wanted.clamp(self.min(), self.max);
        self.needed_count = self.needed_count.max(allowed);
        let is_known =
            self.needed_count > self.saved_count.max(self.min()) || now >= self.may_scale_down_at;
        if is_known
            && std::mem::replace(&mut self.saved_count, self.needed_count) != self.needed_count
        {
            let path = self.storage_path.join(NEEDED_FILE);
            let text = self.needed_count.to_string();
            // Without the file, the next run only has to find the number again.
            crate::task::spawn(async { drop(replace_file(path, text.into()).await) });
        }
        (allowed > count).then_some((allowed, wanted > 2 * count))
    }
}

/// The fewest shards that this load does not keep busy. Powers of two make changes rare.
fn shards_for(cores: f64, targets: usize) -> usize {
    let shards = (cores / BUSY_CORES).max(targets as f64 / BUSY_TARGETS);
    (shards.ceil() as usize).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_follows_the_cpu_time_or_the_targets() {
        assert_eq!(
            [0.0, 0.7, 0.9, 2.0, 8.0].map(|cores| shards_for(cores, 40)),
            [1, 2, 4, 8, 32]
        );
        assert_eq!(
            [50_000, 50_001, 1_000_000].map(|targets| shards_for(0.1, targets)),
            [2, 4, 64]
        );
    }

    #[tokio::test]
    async fn saturated_shards_grow_to_all_cores_and_a_long_calm_run_saves_fewer() {
        let dir = tempfile::tempdir().unwrap();
        let shared = Shared::default();
        shared.budget.set_limit(48 * MEMORY_PER_SHARD_BYTES);
        ringscrape_metrics::raise_nofile_limit();
        let mut scaling = ShardScaling {
            shared: shared.clone(),
            storage_path: dir.path().to_owned(),
            fixed_count: None,
            configured_max: Some(48),
            cgroups: Cgroups::mounted(),
            max: 48,
            window: (Instant::now(), 0),
            may_scale_down_at: Instant::now() + SCALE_DOWN_AFTER,
            needed_count: 2,
            saved_count: 16,
        };
        let measure = |scaling: &mut ShardScaling, count: usize, busy_s: u64| {
            scaling.window.0 -= Duration::from_secs(100);
            shared
                .cpu_us
                .fetch_add(count as u64 * busy_s * 1_000_000, Relaxed);
            (scaling.measure(count, 40), scaling.initial_count(false))
        };
        assert_eq!(measure(&mut scaling, 16, 1), (None, 16));
        scaling.may_scale_down_at = Instant::now();
        assert_eq!(measure(&mut scaling, 16, 1), (None, 2));
        assert_eq!(measure(&mut scaling, 2, 60), (Some((4, false)), 4));
        assert_eq!(measure(&mut scaling, 4, 100), (Some((16, true)), 16));
        assert_eq!(measure(&mut scaling, 16, 100), (Some((48, true)), 48));
        assert_eq!(measure(&mut scaling, 48, 100), (None, 48));
    }
}
