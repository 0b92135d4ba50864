//! Tracks how far each endpoint has sent and acknowledged a shard's log.

use crate::moved::{Rewrite, Rewrites};
use crate::scrape::Position;

mod marks;
mod parts;
mod slots;

use marks::is_mark;
#[doc(hidden)]
pub use parts::Part;
pub use slots::{CursorFile, SlotWrite, decode};

/// One endpoint's progress in the log.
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

/// The cursors (positions in the log) of all endpoints of a shard, sorted by endpoint.
#[derive(Debug, Clone, Default)]
pub struct CursorSet {
    cursors: Vec<Cursor>,
    /// How many times the cursors have changed since the process started.
    changes: u64,
    saved_changes: u64,
    /// The sequence number of the last successful save to the cursor file.
    generation: u64,
    /// The cursor file's slot size at the last save, as the number of times it has been doubled. A
    /// slot holds one copy of all cursors.
    saved_doublings: u32,
    doublings: u32,
    failed_saves: u64,
    configured: bool,
    /// Endpoints removed from the configuration whose cursors no longer keep segments from being
    /// deleted. This set is not saved to disk.
    let_go: std::collections::BTreeSet<Box<str>>,
    /// Maps the old positions of records that were rewritten after a disk failure to their new
    /// ones, because senders may still use the old positions.
    moved: Rewrites,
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
        self.iter().filter(|cursor| self.holds(cursor))
    }

    fn holds(&self, cursor: &Cursor) -> bool {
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
        let low_water = self.moved.apply(low_water);
        let highest_sent = self.moved.apply(highest_sent);
        if let Ok(index) = self.find(endpoint) {
            let cursor = &mut self.cursors[index];
            if low_water > cursor.low_water || highest_sent > cursor.highest_sent {
                cursor.low_water = cursor.low_water.max(low_water);
                cursor.highest_sent = cursor.highest_sent.max(highest_sent);
                self.changes += 1;
            }
        }
    }

    /// Updates the cursors after records were rewritten at new positions following a disk failure.
    pub(crate) fn follow(&mut self, moved: Rewrite) {
        self.moved.push(moved);
        for cursor in &mut self.cursors {
            let low_water = self.moved.apply(cursor.low_water);
            let highest_sent = self.moved.apply(cursor.highest_sent);
            if (low_water, highest_sent) != (cursor.low_water, cursor.highest_sent) {
                (cursor.low_water, cursor.highest_sent) = (low_water, highest_sent);
                self.changes += 1;
            }
        }
    }

    /// The current position of a record, which differs from `position` if the record was rewritten
    /// after a disk failure.
    pub(crate) fn place_of(&self, position: Position) -> Position {
        self.moved.apply(position)
    }

    /// Forgets the old-to-new position mappings of rewritten records before `low_water`.
    pub(crate) fn forget_moves(&mut self, low_water: Position) {
        self.moved.forget_before(low_water);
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
                gone.push(cursor.endpoint.clone());
            }
            !old
        });
        self.changes += u64::from(!gone.is_empty());
        for endpoint in &gone {
            self.end_marks(endpoint);
        }
        gone
    }

    /// Sets the configured endpoints. New ones begin at `start`, which should be the oldest
    /// position in the log. Known ones keep their cursors, and all other cursors are marked as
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
        self.configured = true;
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
        self.configured.then(|| slowest.unwrap_or(end))
    }

    /// Whether there are unsaved changes.
    pub fn dirty(&self) -> bool {
        self.changes != self.saved_changes
    }

    /// Has the cursors saved again, because their file is gone.
    #[doc(hidden)]
    pub fn mark_unsaved(&mut self) {
        self.changes += 1;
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
        self.saved_doublings = self.saved_doublings.max(found.saved_doublings);
        self.doublings = self.doublings.max(found.doublings);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::CURSOR_SLOT_BYTES;

    fn at(segment: u64, offset: u32) -> Position {
        Position { segment, offset }
    }

    /// Returns a cursor file after several saves, the last saved state and the state before that.
    fn file() -> (Vec<u8>, CursorSet, CursorSet) {
        let mut set = CursorSet::default();
        let mut bytes = vec![0; 2 * CURSOR_SLOT_BYTES];
        set.add("b", at(1, 0));
        let mut before = set.clone();
        for step in 1..5 {
            before = set.clone();
            set.add("a", at(2, 128));
            set.advance("b", at(step, 16), at(step + 1, 32));
            if step == 4 {
                set.remove("a", 77);
            }
            let slot = set.encode().unwrap();
            bytes[slot.offset as usize..][..slot.bytes.len()].copy_from_slice(&slot.bytes);
            set.saved(&slot);
        }
        (bytes, set, before)
    }

    #[test]
    fn an_endpoint_that_had_everything_holds_nothing_back() {
        let mut set = CursorSet::default();
        set.configure(["a", "b"], at(1, 0), 0);
        set.advance("b", at(9, 0), at(9, 0));
        set.configure(["b"], at(1, 0), 5);
        assert_eq!(set.low_water(at(9, 9)), Some(at(1, 0)));
        set.let_go("a");
        assert_eq!(set.low_water(at(9, 9)), Some(at(9, 0)));
        // Rename the endpoint again while it is being backfilled with older records. All of its
        // previous names are remembered.
        set.configure(["a", "b"], at(1, 0), 6);
        assert_eq!(set.low_water(at(9, 9)), Some(at(1, 0)));
        set.configure(["b"], at(1, 0), 7);
        assert_eq!(set.low_water(at(9, 9)), Some(at(1, 0)));
    }

    fn cursors(set: &CursorSet) -> Vec<Cursor> {
        set.iter().cloned().collect()
    }

    #[test]
    fn an_endpoint_with_another_name_goes_on_where_it_stood() {
        let mut set = CursorSet::default();
        set.configure(["z"], at(1, 0), 0);
        set.advance("z", at(3, 16), at(4, 0));
        set.remove("z", 5);
        assert!(!set.rename("y", "a"));
        assert!(set.rename("z", "a"));
        set.configure(["a"], at(1, 0), 6);
        let cursor = set.get("a").unwrap();
        assert_eq!(
            (cursor.low_water, cursor.highest_sent),
            (at(3, 16), at(4, 0))
        );
        assert_eq!(cursor.removed_at_ms, None);
        assert_eq!(set.iter().count(), 1);
        set.add("b", at(9, 0));
        assert!(!set.rename("a", "b"), "it has a cursor of its own");
        // The cursor file holds two saves: the fourth is now in its first slot, and the third in
        // its second slot.
        set.begin_backfill("a", at(8, 0));
        assert!(set.rename("a", "c"));
        assert_eq!(set.former("c"), ["a".into(), "z".into()]);
        assert_eq!(set.former("a"), []);
        assert_eq!(set.backfill_until("a"), None);
        assert_eq!(set.backfill_until("c"), Some(at(8, 0)));
        set.configure(["c"], at(1, 0), 7);
        let names: Vec<&str> = set.iter().map(|cursor| &*cursor.endpoint).collect();
        assert_eq!(names, ["b", "c"]);
        assert_eq!(set.low_water(at(9, 9)), Some(at(3, 16)));
        set.remove("c", 10);
        assert_eq!(set.expire(30, 20), ["b".into(), "c".into()]);
        assert_eq!(set.former("c"), []);
    }

    #[test]
    fn a_backfill_is_kept_until_it_ends_and_holds_nothing_back() {
        let mut set = CursorSet::default();
        set.configure(["a"], at(1, 0), 0);
        set.begin_backfill("a", at(5, 0));
        set.advance("a", at(7, 0), at(7, 0));
        assert_eq!(set.low_water(at(9, 0)), Some(at(7, 0)));
        let slot = set.encode().unwrap();
        let mut bytes = vec![0; 2 * CURSOR_SLOT_BYTES];
        bytes[slot.offset as usize..][..slot.bytes.len()].copy_from_slice(&slot.bytes);
        let mut read = decode(&bytes).cursors;
        assert_eq!(read.backfill_until("a"), Some(at(5, 0)));
        assert_eq!(read.iter().count(), 1);
        read.configure(["a", "b"], at(1, 0), 0);
        assert_eq!(read.backfill_until("b"), None);
        assert_eq!(read.backfill_until("a"), Some(at(5, 0)));
        assert!(!read.dirty() || read.get("b").is_some());
        read.end_backfill("a");
        assert_eq!(read.backfill_until("a"), None);
        read.begin_backfill("b", at(8, 0));
        read.remove("b", 10);
        assert_eq!(read.expire(20, 5), ["b".into()]);
        assert_eq!(read.backfill_until("b"), None, "it goes with its cursor");
    }

    #[test]
    fn the_newest_slot_is_read() {
        let (bytes, last, _) = file();
        let read = decode(&bytes);
        assert_eq!(cursors(&read.cursors), cursors(&last));
        assert_eq!(read.cursors.generation, 4);
        assert_eq!(read.slots_damaged, 0);
        assert!(!read.cursors.dirty());
    }

    #[test]
    fn damage_to_one_slot_leaves_the_other() {
        let (bytes, mut last, before) = file();
        let used = last.encode().unwrap().bytes.len();
        // The cursor file holds two saves: the fourth is in its first slot, and the third in its
        // second slot.
        for at in 0..used {
            let mut newest = bytes.clone();
            newest[at] ^= 0x10;
            let read = decode(&newest);
            assert_eq!(cursors(&read.cursors), cursors(&before), "byte {at}");
            assert_eq!(read.slots_damaged, 1);
            let mut older = bytes.clone();
            older[CURSOR_SLOT_BYTES + at] ^= 0x10;
            assert_eq!(
                cursors(&decode(&older).cursors),
                cursors(&last),
                "byte {at}"
            );
        }
        let mut both = bytes;
        both[20] ^= 1;
        both[CURSOR_SLOT_BYTES + 20] ^= 1;
        assert_eq!(decode(&both).slots_damaged, 2);
        assert_eq!(decode(&both).cursors.iter().count(), 0);
    }

    #[test]
    fn a_torn_slot_and_any_length_never_panic() {
        let (bytes, _, before) = file();
        for len in 0..300 {
            let mut torn = bytes.clone();
            torn[len..CURSOR_SLOT_BYTES].fill(0);
            let read = decode(&torn);
            assert!(read.slots_damaged <= 1);
            if read.slots_damaged == 1 {
                assert_eq!(cursors(&read.cursors), cursors(&before));
            }
            let _ = decode(&bytes[..len]);
        }
    }

    #[test]
    fn a_failed_save_does_not_touch_the_good_slot() {
        let (_, mut set, _) = file();
        set.advance("b", at(9, 0), at(9, 0));
        let first = set.encode().unwrap();
        let second = set.encode().unwrap();
        assert_eq!(first.offset, second.offset);
        assert!(set.dirty());
        set.advance("b", at(10, 0), at(10, 0));
        set.saved(&first);
        assert!(set.dirty(), "changed after it was encoded");
        assert_ne!(set.encode().unwrap().offset, first.offset);
    }

    #[test]
    fn marks_only_rise_and_removed_cursors_expire() {
        let mut set = CursorSet::default();
        set.add("a", at(3, 10));
        set.advance("a", at(2, 0), at(5, 0));
        assert_eq!(set.get("a").unwrap().low_water, at(3, 10));
        assert_eq!(set.get("a").unwrap().highest_sent, at(5, 0));
        assert_eq!(set.low_water(at(9, 9)), None, "not configured");
        set.configure(["a"], at(4, 0), 0);
        assert_eq!(set.low_water(at(9, 9)), Some(at(3, 10)));
        set.configure(["b"], at(4, 0), 100);
        assert_eq!(set.get("a").unwrap().removed_at_ms, Some(100));
        assert_eq!(set.low_water(at(9, 9)), Some(at(3, 10)), "kept for a while");
        assert_eq!(set.expire(200, 100), ["a".into()]);
        assert_eq!(set.low_water(at(9, 9)), Some(at(4, 0)));
        set.configure([], at(4, 0), 200);
        assert_eq!(set.expire(300, 100), ["b".into()]);
        assert_eq!(
            set.low_water(at(9, 9)),
            Some(at(9, 9)),
            "nobody to wait for"
        );
        set.add("a", at(3, 10));
        set.remove("a", 100);
        assert!(set.expire(199, 100).is_empty());
        assert_eq!(set.add("a", at(9, 9)).low_water, at(3, 10), "came back");
        set.remove("a", 100);
        assert_eq!(set.expire(200, 100), ["a".into()]);
    }
}
