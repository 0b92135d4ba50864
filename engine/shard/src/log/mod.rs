//! Stores a shard's WAL on disk and reads back what previous runs left there.

pub mod disk;
pub mod driver;
pub mod files;
pub(crate) mod folder;
mod gate;
pub(crate) mod ledger;
pub(crate) mod live;
pub(crate) mod newer;
mod pace;
pub(crate) mod reads;
pub(crate) mod resting;
pub mod restore;
pub(crate) mod unacknowledged;

use ringscrape_wal::cursor::CursorSet;
use ringscrape_wal::cursor::orphans::{OrphanedBacklog, remedy};
use ringscrape_wal::error::ReadError;
use ringscrape_wal::recovery;
use ringscrape_wal::storage::{FsStorage, Storage};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// When written bytes are forced to disk (`--wal.sync`). A power cut loses unsynced bytes. A
/// process crash loses nothing that was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncPolicy {
    /// At this interval, or at ten times the interval while all written records are acknowledged.
    /// The default is one second.
    Every(Duration),
    /// After every write.
    Always,
    /// Only when the kernel writes its page cache back.
    Never,
}

impl Default for SyncPolicy {
    fn default() -> Self {
        Self::Every(Duration::from_secs(1))
    }
}

impl FromStr for SyncPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "always" => return Ok(Self::Always),
            "never" => return Ok(Self::Never),
            _ => {}
        }
        let (digits, unit_ms) = match text.strip_suffix("ms") {
            Some(digits) => (digits, 1),
            None => (text.strip_suffix('s').unwrap_or_default(), 1000),
        };
        match digits.parse::<u64>() {
            Ok(count) if (10..=60_000).contains(&count.saturating_mul(unit_ms)) => {
                Ok(Self::Every(Duration::from_millis(count * unit_ms)))
            }
            _ => Err(format!(
                "expected always, never or a duration from 10ms to 60s (such as 1s), got {text:?}"
            )),
        }
    }
}

/// The directory of a shard's WAL below the storage path.
pub fn shard_dir(storage_path: &Path, shard: usize) -> PathBuf {
    storage_path.join("wal").join(format!("shard-{shard:03}"))
}

/// Creates a shard's directory and returns the number of the first segment to write. Blocks briefly
/// to list the directory and read the cursor file.
///
/// # Errors
/// The directory cannot be created, listed or synced, or the cursor file cannot be read.
pub fn prepare(dir: &Path) -> Result<u64, ReadError> {
    prepare_in(&FsStorage, dir)
}

fn prepare_in(storage: &dyn Storage, dir: &Path) -> Result<u64, ReadError> {
    storage
        .create_dir_all(dir)
        .map_err(|source| ReadError::new("create", dir, source))?;
    let made = dir.ancestors().take(3);
    for made in made.filter(|dir| !dir.as_os_str().is_empty()) {
        storage
            .sync_dir(made)
            .map_err(|source| ReadError::new("sync", made, source))?;
    }
    recovery::next_segment(storage, dir)
}

#[cfg(test)]
mod tests;

/// Stores the number of samples that a removed endpoint has left unsent, and logs a warning the
/// first time.
pub(crate) fn record_orphan(cursors: &mut CursorSet, orphan: &OrphanedBacklog, samples: u64) {
    if cursors.set_orphan_count(orphan, samples) {
        tracing::warn!(
            endpoint = &*orphan.endpoint,
            samples,
            "no endpoint continues this one, and its unsent samples are kept for 24 h: {}",
            remedy(&orphan.endpoint)
        );
    }
}
