//! Opens an old log directory, saves its cursors and deletes its acknowledged segments.
//!
//! These functions block on the disk.

use crate::log::lacking::Lacking;
use crate::log::live::CURSOR_KEEP_MS;
use crate::log::newer;
use crate::log::note_orphan;
use ringscrape_config::Endpoint;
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

/// Blocking work on one log of an earlier shard count.
#[derive(Debug)]
pub struct Job {
    pub(super) dir: usize,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) unix_ms: i64,
    pub(super) work: Work,
}

#[derive(Debug)]
pub(super) enum Work {
    Open {
        path: PathBuf,
        last_ms: Option<i64>,
        without_unreadable: bool,
    },
    Maintain {
        backlog: Box<Backlog>,
        limits: Limits,
    },
}

/// The size and age limits, which a directory shares with the other logs.
#[derive(Debug, Default)]
pub(super) struct Limits {
    /// These tell which of the deleted samples are lost.
    pub(super) settings: Vec<Arc<Endpoint>>,
    pub(super) bytes_max: Option<u64>,
    pub(super) oldest_ms: Option<i64>,
    pub(super) endpoints: Vec<EndpointCap>,
}

impl Job {
    /// Does the work. Blocks on the disk.
    pub fn run(self) -> JobDone {
        let done = match self.work {
            Work::Open {
                path,
                last_ms,
                without_unreadable,
            } => open_dir(self.storage, &path, last_ms, without_unreadable),
            Work::Maintain { backlog, limits } => {
                maintain(*backlog, &*self.storage, self.unix_ms, &limits)
            }
        };
        JobDone {
            dir: self.dir,
            ..done
        }
    }
}

/// The result of a [`Job`].
#[derive(Debug, Default)]
pub struct JobDone {
    pub(crate) dir: usize,
    pub(crate) losses: Vec<Loss>,
    pub(super) log: Option<Backlog>,
    pub(super) is_done: bool,
    pub(super) lost: Vec<(DeletionCause, u64)>,
    pub(super) damage: Vec<Damage>,
    pub(super) error: Option<ReadError>,
    pub(super) last: Vec<Arc<Scrape>>,
}

/// Opens a directory and reads each target's last scrape, unless it is older than `oldest_ms`. With
/// `without_unreadable`, skips files that cannot be opened.
fn open_dir(
    storage: Arc<dyn Storage>,
    path: &Path,
    oldest_ms: Option<i64>,
    without_unreadable: bool,
) -> JobDone {
    let opened = match Backlog::open(storage.clone(), path.to_owned()) {
        Err(_) if without_unreadable => Backlog::open_readable(storage.clone(), path.to_owned()),
        opened => opened,
    };
    let mut backlog = match opened {
        Ok(backlog) => backlog,
        Err(error) => {
            return JobDone {
                error: Some(error),
                ..JobDone::default()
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
    JobDone {
        last: last.unwrap_or_default(),
        log: Some(backlog),
        damage,
        ..JobDone::default()
    }
}

/// Saves the cursors and deletes the segments that are acknowledged or exceed a size or age limit.
pub(super) fn maintain(
    mut backlog: Backlog,
    storage: &dyn Storage,
    now_ms: i64,
    limits: &Limits,
) -> JobDone {
    while let Some(orphan) = (backlog.cursors()).uncounted_orphan(backlog.segments(), now_ms)
        && let Ok(samples) = orphan.count(storage, backlog.dir())
    {
        note_orphan(backlog.cursors_mut(), &orphan, samples);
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
        |log, segment, (from, to)| {
            let lacking = Lacking::of(log.cursors(), &limits.settings, segment);
            lacking.with_requested().count(storage, log.dir(), from..to)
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
    JobDone {
        log: Some(backlog),
        is_done,
        lost,
        losses,
        error,
        ..JobDone::default()
    }
}

fn report_damage(dir: &Path, damage: &[Damage]) {
    for place in damage {
        warn!(
            dir = %dir.display(), segment = place.segment, from = place.from, to = place.to,
            kind = ?place.kind, "skipped damaged bytes in the WAL of a previous shard count"
        );
    }
}
