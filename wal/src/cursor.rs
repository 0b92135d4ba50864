//! Tracks how far each endpoint has sent and acknowledged a shard's WAL.

use crate::rewrites::{Rewrite, Rewrites};
use crate::scrape::Position;

pub(crate) mod backlogs;
mod marks;
#[doc(hidden)]
pub mod orphans;
mod parts;
mod slots;
mod takeover;

use marks::is_mark;
#[doc(hidden)]
pub use parts::Part;
pub use slots::{CursorFile, SlotWrite, decode};
#[doc(hidden)]
pub use takeover::parse_acknowledged;

/// One endpoint's progress in the WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The name that identifies the endpoint, the same that records are addressed to in
    /// `Route::endpoints`.
    pub endpoint: Box<str>,
    /// Every record before this position is acknowledged, or is not addressed to this endpoint.
    pub low_water: Position,
    /// The end of the latest record ever put in a request. After a restart, records between
    /// `low_water` and this position may already have been delivered.
    pub highest_sent: Position,
    /// When the endpoint was removed from the configuration (milliseconds since the Unix epoch).
    pub removed_at_ms: Option<i64>,
}

/// The cursors (positions in the WAL) of all endpoints of a shard, sorted by endpoint.
#[derive(Debug, Clone, Default)]
pub struct CursorSet {
    cursors: Vec<Cursor>,
    /// How many times the cursors have changed since the process started.
    changes: u64,
    saved_changes: u64,
    written_changes: u64,
    /// How many of `changes` and of `saved_changes` were made by `advance`.
    advances: u64,
    saved_advances: u64,
    /// The sequence number of the last successful save to the cursor file.
    generation: u64,
    /// The cursor file's slot size at the last save, as the number of times it has been doubled. A
    /// slot holds one copy of all cursors.
    saved_slot_doublings: u32,
    slot_doublings: u32,
    failed_saves: u64,
    is_configured: bool,
    /// Endpoints removed from the configuration whose cursors no longer keep segments from being
    /// deleted. This set is not saved to disk.
    let_go: std::collections::BTreeSet<Box<str>>,
    /// Maps the old positions of records that were rewritten after a disk failure to their new
    /// ones, because senders may still use the old positions.
    rewrites: Rewrites,
    orphans: orphans::OrphanedBacklogs,
    pub(crate) backlogs: backlogs::RecoveredBacklogs,
    /// The endpoints whose requests all fail. This set is not saved to disk.
    stalled: std::collections::BTreeSet<Box<str>>,
}

impl CursorSet {
    /// The cursor of an endpoint.
    pub fn get(&self, endpoint: &str) -> Option<&Cursor> {
        self.find(endpoint).ok().map(|i| &self.cursors[i])
    }

    /// All cursors, sorted by endpoint.
    pub fn iter(&self) -> impl Iterator<Item = &Cursor> {
        self.cursors.iter().filter(|cursor| !is_mark(cursor))
    }

    /// The cursors that prevent segments from being deleted.
    pub fn holding(&self) -> impl Iterator<Item = &Cursor> {
        self.iter().filter(|cursor| self.retains_segments(cursor))
    }

    fn retains_segments(&self, cursor: &Cursor) -> bool {
        cursor.removed_at_ms.is_none() || !self.let_go.contains(&cursor.endpoint)
    }

    /// Returns an endpoint's cursor. Creates it at `start` if missing, and clears its removal time.
    pub fn add(&mut self, endpoint: &str, start: Position) -> &Cursor {
        let index = match self.find(endpoint) {
            Ok(index) => {
                if self.cursors[index].removed_at_ms.take().is_some() {
                    self.let_go.remove(endpoint);
                    self.changes += 1;
                }
                index
            }
            Err(index) => {
                let cursor = Cursor {
                    endpoint: endpoint.into(),
                    low_water: start,
                    highest_sent: start,
                    removed_at_ms: None,
                };
                self.cursors.insert(index, cursor);
                self.changes += 1;
                index
            }
        };
        &self.cursors[index]
    }

    /// Like `add`, but leaves an existing cursor unchanged.
    pub(crate) fn add_unless_known(&mut self, endpoint: &str, start: Position) {
        if self.find(endpoint).is_err() {
            self.add(endpoint, start);
        }
    }

    /// Advances the position before which an endpoint has acknowledged everything (`low_water`),
    /// and its highest sent position. Neither ever moves back.
    pub fn advance(&mut self, endpoint: &str, low_water: Position, highest_sent: Position) {
        let low_water = self.rewrites.apply(low_water);
        let highest_sent = self.rewrites.apply(highest_sent);
        if let Ok(index) = self.find(endpoint) {
            let cursor = &mut self.cursors[index];
            if low_water > cursor.low_water || highest_sent > cursor.highest_sent {
                cursor.low_water = cursor.low_water.max(low_water);
                cursor.highest_sent = cursor.highest_sent.max(highest_sent);
                self.changes += 1;
                self.advances += 1;
            }
        }
    }

    /// Updates the cursors after records were rewritten at new positions following a disk failure.
    pub(crate) fn apply_rewrite(&mut self, moved: Rewrite) {
        self.rewrites.push(moved);
        for cursor in &mut self.cursors {
            let low_water = self.rewrites.apply(cursor.low_water);
            let highest_sent = self.rewrites.apply(cursor.highest_sent);
            if (low_water, highest_sent) != (cursor.low_water, cursor.highest_sent) {
                cursor.low_water = low_water;
                cursor.highest_sent = highest_sent;
                self.changes += 1;
            }
        }
    }

    /// The current position of a record, which differs from `position` if the record was rewritten
    /// after a disk failure.
    pub(crate) fn current_position(&self, position: Position) -> Position {
        self.rewrites.apply(position)
    }

    /// Forgets the old-to-new position mappings of rewritten records before `low_water`.
    pub(crate) fn forget_rewrites(&mut self, low_water: Position) {
        self.rewrites.forget_before(low_water);
    }

    /// Marks an endpoint as removed from the configuration at `now_ms`. Its cursor is kept until
    /// `expire`.
    pub fn remove(&mut self, endpoint: &str, now_ms: i64) {
        if let Ok(index) = self.find(endpoint)
            && self.cursors[index].removed_at_ms.is_none()
        {
            self.cursors[index].removed_at_ms = Some(now_ms);
            self.changes += 1;
        }
    }

    /// Drops the cursors of endpoints removed at least `keep_ms` ago, and returns their identities.
    pub fn expire(&mut self, now_ms: i64, keep_ms: i64) -> Vec<Box<str>> {
        let mut gone = Vec::new();
        self.cursors.retain(|cursor| {
            let old = cursor
                .removed_at_ms
                .is_some_and(|at| now_ms.saturating_sub(at) >= keep_ms);
            if old {
                self.orphans.count_as_lost(cursor);
                gone.push(cursor.endpoint.clone());
            }
            !old
        });
        self.changes += u64::from(!gone.is_empty());
        for endpoint in &gone {
            self.remove_marks(endpoint);
        }
        gone
    }

    /// Sets the configured endpoints. New ones begin at `start`, which should be the oldest
    /// position in the WAL. Known ones keep their cursors, and all other cursors are marked as
    /// removed at `now_ms`. No segment is deleted before the first call.
    pub fn configure<'a>(
        &mut self,
        endpoints: impl IntoIterator<Item = &'a str>,
        start: Position,
        now_ms: i64,
    ) {
        let mut configured: Vec<&str> = endpoints.into_iter().collect();
        configured.sort_unstable();
        for endpoint in &configured {
            self.add(endpoint, start);
        }
        for cursor in &mut self.cursors {
            if cursor.removed_at_ms.is_none()
                && !is_mark(cursor)
                && configured.binary_search(&&*cursor.endpoint).is_err()
            {
                cursor.removed_at_ms = Some(now_ms);
                self.changes += 1;
            }
        }
        self.is_configured = true;
    }

    /// Stops a cursor from keeping segments on disk. It is for an endpoint that was removed from
    /// the configuration after acknowledging everything. After a restart, the cursor keeps segments
    /// again until `expire` drops it.
    pub fn let_go(&mut self, endpoint: &str) {
        self.let_go.insert(endpoint.into());
    }

    /// The position before which all endpoints have acknowledged everything, so that it may be
    /// deleted. It is `end` if there are no cursors, and `None` until `configure` has been called.
    pub fn low_water(&self, end: Position) -> Option<Position> {
        let slowest = self.holding().map(|cursor| cursor.low_water).min();
        self.is_configured.then(|| slowest.unwrap_or(end))
    }

    /// Whether there are unsaved changes.
    pub fn dirty(&self) -> bool {
        self.changes != self.saved_changes
    }

    /// Counts a failed save and returns the total.
    pub fn save_failed(&mut self) -> u64 {
        self.failed_saves += 1;
        self.failed_saves
    }

    /// How many saves of the cursors have failed since the process started.
    pub fn failed_saves(&self) -> u64 {
        self.failed_saves
    }

    /// The highest segment number that any cursor refers to.
    pub fn segment_max(&self) -> Option<u64> {
        self.cursors
            .iter()
            .map(|cursor| cursor.low_water.segment.max(cursor.highest_sent.segment))
            .max()
    }

    /// Adds the cursors read from disk, except for endpoints that already have one.
    pub(crate) fn adopt(&mut self, found: CursorSet) {
        self.generation = self.generation.max(found.generation);
        self.saved_slot_doublings = self.saved_slot_doublings.max(found.saved_slot_doublings);
        self.slot_doublings = self.slot_doublings.max(found.slot_doublings);
        self.backlogs = found.backlogs;
        for cursor in found.cursors {
            if let Err(index) = self.find(&cursor.endpoint) {
                self.cursors.insert(index, cursor);
            }
        }
    }

    fn find(&self, endpoint: &str) -> Result<usize, usize> {
        self.cursors
            .binary_search_by(|cursor| cursor.endpoint.as_ref().cmp(endpoint))
    }
}

#[doc(hidden)]
impl CursorSet {
    /// Whether there are changes that have not been written to the cursor file, not even without a
    /// sync.
    pub fn is_unwritten(&self) -> bool {
        self.changes != self.written_changes
    }

    /// Whether all unsaved changes were made by `advance`.
    pub fn has_only_advanced(&self) -> bool {
        self.changes - self.saved_changes == self.advances - self.saved_advances
    }

    /// Marks the cursors as unsaved, because their file has disappeared.
    pub fn mark_unsaved(&mut self) {
        self.changes += 1;
    }
}

#[cfg(test)]
mod tests;
