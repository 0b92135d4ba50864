//! Opens an old WAL directory, saves its cursors and deletes its acknowledged segments.
//!
//! These functions block on the disk.

use crate::log::live::CURSOR_KEEP_MS;
use crate::log::newer;
use crate::log::record_orphan;
use crate::log::unacknowledged::UnacknowledgedCursors;
use ringscrape_config::EndpointConfig;
use ringscrape_wal::backlog::Backlog;
use ringscrape_wal::error::{Damage, ReadError};
use ringscrape_wal::log::{EndpointCap, Loss};
use ringscrape_wal::recovery;
use ringscrape_wal::scrape::Scrape;
use ringscrape_wal::segments::DeletionCause;
use ringscrape_wal::storage::Storage;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tracing::{info, warn};

/// Blocking work on one WAL of an earlier shard count.
#[derive(Debug)]
pub struct OldWalJob {
    pub(super) dir_index: usize,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) unix_ms: i64,
    pub(super) work: JobKind,
}

#[derive(Debug)]
pub(super) enum JobKind {
    Open {
        path: PathBuf,
        last_ms: Option<i64>,
        without_unreadable: bool,
    },
    Maintain {
        backlog: Box<Backlog>,
        limits: RetentionLimits,
    },
}

/// The size and age limits, which a directory shares with the other WALs.
#[derive(Debug, Default)]
pub(super) struct RetentionLimits {
    /// The endpoints' settings, which determine how many of the deleted samples count as lost.
    pub(super) settings: Vec<Arc<EndpointConfig>>,
    pub(super) bytes_max: Option<u64>,
    pub(super) oldest_ms: Option<i64>,
    pub(super) endpoints: Vec<EndpointCap>,
}

impl OldWalJob {
    /// Does the work. Blocks on the disk.
    pub fn run(self) -> OldWalJobResult {
        let done = match self.work {
            JobKind::Open {
                path,
                last_ms,
                without_unreadable,
            } => open_dir(self.storage, &path, last_ms, without_unreadable),
            JobKind::Maintain { backlog, limits } => {
                maintain(*backlog, &*self.storage, self.unix_ms, &limits)
            }
        };
        OldWalJobResult {
            dir_index: self.dir_index,
            ..done
        }
    }
}

/// The result of a [`Job`].
#[derive(Debug, Default)]
pub struct OldWalJobResult {
    pub(crate) dir_index: usize,
    pub(crate) losses: Vec<Loss>,
    pub(super) wal: Option<Backlog>,
    pub(super) is_done: bool,
    pub(super) lost: Vec<(DeletionCause, u64)>,
    pub(super) damage: Vec<Damage>,
    pub(super) error: Option<ReadError>,
    pub(super) last_scrapes: Vec<Arc<Scrape>>,
}

/// Opens a directory and reads each target's last scrape, unless it is older than `oldest_ms`. With
/// `without_unreadable`, skips files that cannot be opened.
fn open_dir(
    storage: Arc<dyn Storage>,
    path: &Path,
    oldest_ms: Option<i64>,
    without_unreadable: bool,
) -> OldWalJobResult {
    let opened = match Backlog::open(storage.clone(), path.to_owned()) {
        Err(_) if without_unreadable => Backlog::open_readable(storage.clone(), path.to_owned()),
        opened => opened,
    };
    let mut backlog = match opened {
        Ok(backlog) => backlog,
        Err(error) => {
            return OldWalJobResult {
                error: Some(error),
                ..OldWalJobResult::default()
            };
        }
    };
    let segments = backlog.segments();
    let last = oldest_ms.map(|oldest_ms| {
        recovery::last_scrapes(storage, path, segments, u64::MAX, oldest_ms)
            .map(|entry| entry.scrape)
            .collect()
    });
    info!(
        dir = %path.display(), bytes = segments.bytes(),
        "sending the WAL of a previous shard count before any new samples"
    );
    let damage = backlog.take_damage();
    newer::keep_cursors(path);
    newer::keep_segments(path, &damage);
    report_damage(path, &damage);
    OldWalJobResult {
        last_scrapes: last.unwrap_or_default(),
        wal: Some(backlog),
        damage,
        ..OldWalJobResult::default()
    }
}

/// Saves the cursors and deletes the segments that are acknowledged or exceed a size or age limit.
pub(super) fn maintain(
    mut backlog: Backlog,
    storage: &dyn Storage,
    now_ms: i64,
    limits: &RetentionLimits,
) -> OldWalJobResult {
    while let Some(orphan) = backlog
        .cursors()
        .uncounted_orphan(backlog.segments(), now_ms)
        && let Ok(samples) = orphan.count(storage, backlog.dir())
    {
        record_orphan(backlog.cursors_mut(), &orphan, samples);
    }
    backlog.cursors_mut().expire(now_ms, CURSOR_KEEP_MS);
    let losses = limits
        .endpoints
        .iter()
        .flat_map(|cap| backlog.cut(cap, now_ms))
        .collect();
    let lost = backlog.retain_counting(
        limits.bytes_max,
        limits.oldest_ms,
        |wal, segment, (from, to)| {
            let unacknowledged =
                UnacknowledgedCursors::of(wal.cursors(), &limits.settings, segment);
            unacknowledged
                .including_sent()
                .count(storage, wal.dir(), from..to)
        },
    );
    let (is_done, error) = match backlog.release() {
        Ok(is_done) => (is_done, None),
        Err(error) => (false, Some(error)),
    };
    if is_done && let Some(generation) = backlog.dir().parent() {
        // Removing the parent directory succeeds only once all shard directories in it are gone.
        let _ = storage.remove_dir(generation);
    }
    OldWalJobResult {
        wal: Some(backlog),
        is_done,
        lost,
        losses,
        error,
        ..OldWalJobResult::default()
    }
}

fn report_damage(dir: &Path, damage: &[Damage]) {
    for range in damage {
        warn!(
            dir = %dir.display(), segment = range.segment, from = range.from, to = range.to,
            kind = ?range.kind, "skipped damaged bytes in the WAL of a previous shard count"
        );
    }
}
