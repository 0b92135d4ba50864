//! Tracks how far a queue has read and sent its log, and what an earlier process may have sent.

use ringscrape_wal::scrape::Position;

/// The cursor is saved at most once a second, so after a crash more may have been sent than it
/// records. The rest of the cursor's log segment, and this many bytes of the next segment, are
/// therefore treated as possibly sent.
const SENT_AFTER_SAVE_BYTES: u32 = 32 << 20;

/// Where reading continues.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadPoint {
    position: Position,
    samples_taken: u32,
}

impl ReadPoint {
    /// The start or end of a record.
    pub(super) fn at(position: Position) -> Self {
        Self::within(position, 0)
    }

    /// A record of which this many samples are already in batches.
    pub(super) fn within(position: Position, samples_taken: u32) -> Self {
        Self {
            position,
            samples_taken,
        }
    }

    pub(super) fn position(self) -> Position {
        self.position
    }

    /// How many samples of the record at `position` are already in batches.
    pub(super) fn samples_taken_of(self, position: Position) -> u32 {
        match position == self.position {
            true => self.samples_taken,
            false => 0,
        }
    }
}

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

    /// Notes that the earlier process sent nothing beyond its saved cursor.
    pub(super) fn trust_cursor(&mut self) {
        self.resend_end = self.highest;
    }

    /// Whether an earlier process may have sent the record at `position`.
    pub(super) fn was_perhaps_sent(&self, position: Position) -> bool {
        position < self.resend_end
    }

    /// Whether the saved cursor says that an earlier process has sent the record at `position`.
    pub(super) fn was_sent(&self, position: Position) -> bool {
        position < self.highest_at_start
    }
}
