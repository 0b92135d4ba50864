//! Tracks whether one old log directory is open, fully sent or unreadable.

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
pub(crate) struct Dir {
    pub(crate) generation: u64,
    pub(crate) path: PathBuf,
    /// The open log. `None` before it is opened, during maintenance, and after it is fully sent.
    pub(crate) log: Option<Backlog>,
    /// Its size at the last maintenance, once it has been opened.
    pub(super) bytes: Option<u64>,
    /// The shard that wrote it.
    pub(crate) shard: Option<usize>,
    /// The endpoints that have all its records.
    pub(super) sent_to: BTreeSet<String>,
    /// Whether it was opened without some segments, which cannot be read.
    pub(crate) lacks_segments: bool,
    /// Each endpoint's backlog when the log was last open.
    left: HashMap<Box<str>, Left>,
    /// The backlogs without a successor at the last maintenance, and the samples of expired ones.
    pub(super) orphans: (Vec<(String, u64)>, u64),
    pub(crate) is_done: bool,
    pub(super) retry_at_ms: u64,
    /// When opening first failed.
    pub(super) failing_since_ms: Option<u64>,
    /// Whether the directory has been unreadable for so long that endpoints no longer wait for it.
    pub(crate) is_skipped: bool,
    /// The number of unreadable files.
    pub(super) unreadable: u64,
}

impl Dir {
    pub(super) fn new(generation: u64, path: &Path) -> Self {
        let name = path.file_name().and_then(|name| name.to_str());
        Self {
            generation,
            path: path.to_owned(),
            log: None,
            bytes: None,
            shard: name.and_then(|name| name.strip_prefix("shard-")?.parse().ok()),
            sent_to: BTreeSet::new(),
            lacks_segments: false,
            left: HashMap::new(),
            orphans: Default::default(),
            is_done: false,
            retry_at_ms: 0,
            failing_since_ms: None,
            is_skipped: false,
            unreadable: 0,
        }
    }

    /// Takes the log out of this struct, so that the blocking thread can save its cursors and
    /// delete segments.
    pub(super) fn take_log(&mut self) -> Option<Backlog> {
        let log = self.log.take()?;
        let cursors = log.cursors().iter();
        let lacks = |low_water| left(log.segments().iter(), low_water);
        self.left = cursors
            .map(|cursor| (cursor.endpoint.clone(), lacks(cursor.low_water)))
            .collect();
        Some(log)
    }

    /// An endpoint's last known backlog in this directory.
    pub(super) fn left(&self, endpoint: &str) -> Left {
        let cursor = |log: &Backlog| {
            let cursor = log.cursors().get(endpoint)?;
            Some(left(log.segments().iter(), cursor.low_water))
        };
        match &self.log {
            _ if self.is_done => Left::default(),
            Some(log) => cursor(log).unwrap_or_default(),
            None => self.left.get(endpoint).copied().unwrap_or_default(),
        }
    }

    /// Records a failure to open the directory.
    pub(super) fn failed(&mut self, error: &ReadError, now_ms: u64) {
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
        if self.unreadable == 0 {
            for error in unreadable {
                error!(
                    %error, dir = %self.path.display(),
                    "skipping an unreadable file in the WAL of a previous shard count; the file \
                     is kept: give this process read and write access to it, and restart"
                );
            }
        }
        self.unreadable = self.unreadable.max(unreadable.len() as u64);
    }
}
