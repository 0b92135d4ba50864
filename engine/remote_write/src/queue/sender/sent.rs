//! Tracks how far a queue has sent its log, and what an earlier process may have sent.

use crate::queue::batch::RecordSlice;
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
}

impl Sent {
    /// Continues from a saved cursor. No earlier process can have sent what follows `run_start`.
    pub(super) fn new(highest: Position, run_start: Position) -> Self {
        let sent_end = Position::new(highest.segment + 1, SENT_AFTER_SAVE_BYTES);
        Self {
            highest,
            highest_at_start: highest,
            resend_end: sent_end.min(run_start).max(highest),
        }
    }

    /// The end of the latest record ever put in a request.
    pub(super) fn highest(&self) -> Position {
        self.highest
    }

    pub(super) fn extend_to(&mut self, end: Position) {
        self.highest = self.highest.max(end);
    }

    /// Notes that failed requests, of which nothing is kept, had records before `end`.
    pub(super) fn doubt_until(&mut self, end: Position) {
        self.resend_end = self.resend_end.max(end);
    }

    /// Whether an earlier process or a deferred batch may have sent this record.
    pub(super) fn may_be_resent(&self, slice: &RecordSlice) -> bool {
        slice.position < self.resend_end || slice.may_repeat
    }

    /// Whether the saved cursor says that an earlier process has sent the record at `position`.
    pub(super) fn was_sent(&self, position: Position) -> bool {
        position < self.highest_at_start
    }
}
