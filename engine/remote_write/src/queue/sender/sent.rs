//! Tracks how far a queue has sent its log, and what an earlier process may have sent.

use crate::queue::EVERY_TARGET;
use crate::queue::batch::RecordSlice;
use ahash::AHashMap;
use ringscrape_wal::scrape::Position;

/// The saved cursor may be a second old, or ten after a power cut, so more may have been sent than
/// it records. The rest of the cursor's log segment, and this many bytes of the next segment, are
/// therefore treated as possibly sent.
const SENT_AFTER_SAVE_BYTES: u32 = 32 << 20;

/// How far the log has been put into requests.
#[derive(Debug)]
pub(super) struct Sent {
    highest: Position,
    /// `highest` as an earlier process saved it.
    highest_at_start: Position,
    /// Records before this position may have been sent before the last restart.
    resend_end: Position,
    /// For each target that an earlier process held back, the position from which it did.
    held_from: AHashMap<u64, Position>,
}

impl Sent {
    /// Continues from a saved cursor. No earlier process can have sent what follows `run_start`.
    pub(super) fn new(highest: Position, run_start: Position) -> Self {
        let sent_end = Position::new(highest.segment + 1, SENT_AFTER_SAVE_BYTES);
        Self {
            highest,
            highest_at_start: highest,
            resend_end: sent_end.min(run_start).max(highest),
            held_from: AHashMap::new(),
        }
    }

    /// Like `new`, for another log.
    pub(super) fn go_on_in(&mut self, highest: Position, run_start: Position) {
        let held_from = std::mem::take(&mut self.held_from);
        *self = Self {
            held_from,
            ..Self::new(highest, run_start)
        };
    }

    /// The end of the latest record ever put in a request.
    pub(super) fn highest(&self) -> Position {
        self.highest
    }

    pub(super) fn extend_to(&mut self, end: Position) {
        self.highest = self.highest.max(end);
    }

    /// Notes that the target's records are held back from `from` on. If an earlier process has
    /// written them, it held them back too.
    pub(super) fn note_held(&mut self, target: u64, from: Position) {
        if from < self.resend_end {
            let held_from = self.held_from.entry(target).or_insert(from);
            *held_from = from.min(*held_from);
        }
    }

    /// Whether an earlier process may have sent this record.
    pub(super) fn may_be_resent(&self, slice: &RecordSlice) -> bool {
        let was_held = |key| {
            self.held_from
                .get(&key)
                .is_some_and(|from| *from <= slice.position)
        };
        slice.position < self.resend_end && !was_held(slice.target) && !was_held(EVERY_TARGET)
    }

    /// Whether the saved cursor says that an earlier process has sent the record at `position`.
    pub(super) fn was_sent(&self, position: Position) -> bool {
        position < self.highest_at_start
    }
}
