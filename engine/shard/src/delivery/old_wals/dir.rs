//! Tracks whether one old WAL directory is open, fully sent or unreadable.

use ringscrape_remote_write::internal::{Left, left};
use ringscrape_wal::backlog::Backlog;
use ringscrape_wal::error::ReadError;
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use tracing::error;

/// The pause before a failed directory is tried again.
pub(super) const RETRY_MS: u64 = 10_000;
/// How long the sending of new samples waits for an unreadable old directory, so that an operator
/// can fix it.
pub(crate) const UNREADABLE_WAIT_MS: u64 = 120_000;

#[derive(Debug)]
pub(crate) struct SealedDir {
    pub(crate) generation: u64,
    pub(crate) path: PathBuf,
    /// The open WAL. `None` before it is opened, during maintenance, and after it is fully sent.
    pub(crate) wal: Option<Backlog>,
    /// The WAL's size when it was first opened or last maintained; `None` before it is opened.
    pub(super) bytes: Option<u64>,
    /// The shard that wrote the WAL.
    pub(crate) shard: Option<usize>,
    /// The endpoints that have acknowledged all records of the WAL.
    pub(super) sent_to: BTreeSet<String>,
    /// Whether the WAL was opened without some segments, because they cannot be read.
    pub(crate) has_unreadable_segments: bool,
    /// Each endpoint's backlog when the WAL was last open.
    backlogs: HashMap<Box<str>, Left>,
    /// The samples that each removed endpoint had left unsent at the last maintenance, and the
    /// number of such samples that have expired.
    pub(super) orphans: (Vec<(String, u64)>, u64),
    pub(crate) is_done: bool,
    pub(super) retry_at_ms: u64,
    /// When opening first failed.
    pub(super) failing_since_ms: Option<u64>,
    /// Whether the directory has been unreadable for so long that endpoints no longer wait for it.
    pub(crate) is_skipped: bool,
    /// The number of unreadable files.
    pub(super) unreadable_files: u64,
}

impl SealedDir {
    pub(super) fn new(generation: u64, path: &Path) -> Self {
        let name = path.file_name().and_then(|name| name.to_str());
        Self {
            generation,
            path: path.to_owned(),
            wal: None,
            bytes: None,
            shard: name.and_then(|name| name.strip_prefix("shard-")?.parse().ok()),
            sent_to: BTreeSet::new(),
            has_unreadable_segments: false,
            backlogs: HashMap::new(),
            orphans: Default::default(),
            is_done: false,
            retry_at_ms: 0,
            failing_since_ms: None,
            is_skipped: false,
            unreadable_files: 0,
        }
    }

    /// Takes the WAL out of this struct, so that the blocking thread can save its cursors and
    /// delete segments.
    pub(super) fn take_wal(&mut self) -> Option<Backlog> {
        let wal = self.wal.take()?;
        let cursors = wal.cursors().iter();
        let backlog_from = |low_water| left(wal.segments().iter(), low_water);
        self.backlogs = cursors
            .map(|cursor| (cursor.endpoint.clone(), backlog_from(cursor.low_water)))
            .collect();
        Some(wal)
    }

    /// An endpoint's last known backlog in this directory.
    pub(super) fn backlogs(&self, endpoint: &str) -> Left {
        let cursor = |wal: &Backlog| {
            let cursor = wal.cursors().get(endpoint)?;
            Some(left(wal.segments().iter(), cursor.low_water))
        };
        match &self.wal {
            _ if self.is_done => Left::default(),
            Some(wal) => cursor(wal).unwrap_or_default(),
            None => self.backlogs.get(endpoint).copied().unwrap_or_default(),
        }
    }

    /// Records a failure to open the directory.
    pub(super) fn record_failure(&mut self, error: &ReadError, now_ms: u64) {
        self.retry_at_ms = now_ms + RETRY_MS;
        let Some(since_ms) = self.failing_since_ms else {
            self.failing_since_ms = Some(now_ms);
            error!(
                %error, dir = %self.path.display(),
                "cannot read the WAL of a previous shard count: its samples cannot be sent, and \
                 new samples are held back for up to {} s; give this process read and write \
                 access to the directory and its files",
                UNREADABLE_WAIT_MS / 1_000
            );
            return;
        };
        if !self.is_skipped && now_ms >= since_ms + UNREADABLE_WAIT_MS {
            self.is_skipped = true;
            error!(
                %error, dir = %self.path.display(),
                "still cannot read the WAL of a previous shard count; sending new samples without \
                 waiting for it. The old WAL is kept and will be sent once it is readable, even \
                 after a restart, but the receiver may then reject its samples as out of order"
            );
        }
    }

    /// Whether the directory has been unreadable for `UNREADABLE_WAIT_MS`, so that its unreadable
    /// files are skipped.
    pub(super) fn is_wait_over(&self, now_ms: u64) -> bool {
        self.failing_since_ms
            .is_some_and(|since_ms| now_ms >= since_ms + UNREADABLE_WAIT_MS)
    }

    /// Reports the files that were skipped when the directory was opened.
    pub(super) fn report_skipped(&mut self, unreadable: &[ReadError]) {
        if self.unreadable_files == 0 {
            for error in unreadable {
                error!(
                    %error, dir = %self.path.display(),
                    "skipping an unreadable file in the WAL of a previous shard count; the file \
                     is kept: give this process read and write access to it, and restart"
                );
            }
        }
        self.unreadable_files = self.unreadable_files.max(unreadable.len() as u64);
    }
}
