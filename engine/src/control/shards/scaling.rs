//! Chooses the number of shards: few at first, and more when they are busy.
//!
//! A run never gives shards up. The next one begins with as many as it has needed.

use super::cores::cores_in_quota;
use crate::options::{Options, files_for_shards};
use crate::storage::{Storage, read_json, replace_file};
use ringscrape_metrics::nofile_limits;
use ringscrape_shard::internal::{Cgroups, Shared};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::{Duration, Instant};

/// With two, one large scrape does not delay all others.
const SHARDS_MIN: usize = 2;
/// A shard is busy from this part of a core on. The rest is for first scrapes and for backlogs.
const BUSY_CORES: f64 = 0.4;
/// It is also busy with this many targets, which is known before they are scraped.
const BUSY_TARGETS: f64 = 25_000.0;
/// Each shard needs this much of the limits on memory and open files, so that most of them is left
/// for its targets.
const MEMORY_BYTES: u64 = 32 << 20;
const OPEN_FILES: u64 = 128;
/// New logs are not begun with less room on the disk.
const DISK_BYTES_MIN: u64 = 16 << 20;
/// The time over which the load is measured.
const WINDOW: Duration = Duration::from_secs(3);
/// A run that lasts this long has shown what it needs.
const PROVEN: Duration = Duration::from_hours(1);
const NEEDED_FILE: &str = "shards-needed.json";

/// The load of the shards over this run.
pub(crate) struct Scaling {
    shared: Shared,
    storage_path: PathBuf,
    /// `--shards`.
    fixed: Option<usize>,
    /// `--shards.max`. Without it, the cores are the limit.
    given_max: Option<usize>,
    cgroups: Cgroups,
    /// The most shards that were allowed when the limits were last read.
    pub(crate) max: usize,
    /// The start of the present window, and `Shared::cpu_us` at that time.
    window: (Instant, u64),
    proven_at: Instant,
    /// The most shards that this run has needed, and the number in the file.
    needed: usize,
    saved: usize,
}

impl Scaling {
    /// Blocks on the disk.
    pub(crate) fn new(options: &Options, given_max: Option<usize>, shared: Shared) -> Self {
        let mut scaling = Self {
            storage_path: options.storage_path.clone(),
            fixed: options.shards,
            given_max,
            cgroups: Cgroups::mounted(),
            max: 1,
            window: (Instant::now(), shared.cpu_us.load(Relaxed)),
            proven_at: Instant::now() + PROVEN,
            needed: 1,
            saved: read_json(&options.storage_path.join(NEEDED_FILE)),
            shared,
        };
        scaling.read_limits();
        scaling
    }

    fn read_limits(&mut self) {
        let by_cores = self
            .given_max
            .unwrap_or_else(|| cores_in_quota(&self.cgroups));
        let by_memory = self.shared.budget.limit().bytes / MEMORY_BYTES;
        let affordable = by_memory.min(files_for_shards(nofile_limits().0) / OPEN_FILES);
        self.max = self
            .fixed
            .unwrap_or(by_cores.min(affordable as usize))
            .max(1);
    }

    fn min(&self) -> usize {
        self.fixed.unwrap_or(SHARDS_MIN).clamp(1, self.max)
    }

    /// The number to begin with. While the log `is_holding` samples back, new logs would wait too.
    pub(crate) fn first_count(&self, is_holding: bool) -> usize {
        let before = Storage::shard_count(&self.storage_path).ok();
        let kept = before.filter(|_| is_holding || !self.has_room());
        kept.unwrap_or(self.saved).clamp(self.min(), self.max)
    }

    /// Whether the memory and the disk have room for new shards.
    pub(crate) fn has_room(&self) -> bool {
        let disk = rustix::fs::statvfs(&self.storage_path);
        self.shared.budget.target_room_bytes() > 0
            && disk.is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) >= DISK_BYTES_MIN)
    }

    /// Completes when it is time to `measure`. Cancel safe.
    pub(crate) async fn due(&self) {
        match self.fixed {
            None => tokio::time::sleep_until(self.window.0 + WINDOW).await,
            Some(_) => std::future::pending().await,
        }
    }

    /// Ends a window of `count` shards. If more are needed, returns how many and whether urgently.
    pub(crate) fn measure(&mut self, count: usize, targets: usize) -> Option<(usize, bool)> {
        let (now, cpu_us) = (Instant::now(), self.shared.cpu_us.load(Relaxed));
        let (then, before_us) = std::mem::replace(&mut self.window, (now, cpu_us));
        let cores = (cpu_us - before_us) as f64 / (now - then).as_micros() as f64;
        let wanted = shards_for(cores, targets);
        if wanted > count {
            self.read_limits();
        }
        let allowed = wanted.clamp(self.min(), self.max);
        self.needed = self.needed.max(allowed);
        let is_known = self.needed > self.saved.max(self.min()) || now >= self.proven_at;
        if is_known && std::mem::replace(&mut self.saved, self.needed) != self.needed {
            let (path, text) = (self.storage_path.join(NEEDED_FILE), self.needed.to_string());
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
        let (dir, shared) = (tempfile::tempdir().unwrap(), Shared::default());
        shared.budget.set_limit(48 * MEMORY_BYTES);
        ringscrape_metrics::raise_nofile_limit();
        let mut scaling = Scaling {
            shared: shared.clone(),
            storage_path: dir.path().to_owned(),
            fixed: None,
            given_max: Some(48),
            cgroups: Cgroups::mounted(),
            max: 48,
            window: (Instant::now(), 0),
            proven_at: Instant::now() + PROVEN,
            needed: 2,
            saved: 16,
        };
        let measure = |scaling: &mut Scaling, count: usize, busy_s: u64| {
            scaling.window.0 -= Duration::from_secs(100);
            shared
                .cpu_us
                .fetch_add(count as u64 * busy_s * 1_000_000, Relaxed);
            (scaling.measure(count, 40), scaling.first_count(false))
        };
        assert_eq!(measure(&mut scaling, 16, 1), (None, 16));
        scaling.proven_at = Instant::now();
        assert_eq!(measure(&mut scaling, 16, 1), (None, 2));
        assert_eq!(measure(&mut scaling, 2, 60), (Some((4, false)), 4));
        assert_eq!(measure(&mut scaling, 4, 100), (Some((16, true)), 16));
        assert_eq!(measure(&mut scaling, 16, 100), (Some((48, true)), 48));
        assert_eq!(measure(&mut scaling, 48, 100), (None, 48));
    }
}
