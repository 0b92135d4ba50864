//! Tracks how far a queue has sent its WAL, and what an earlier process may have sent.

use super::piece::Piece;
use crate::queue::batch::RecordSlice;
use crate::queue::retry::{SendResult, is_about_age, is_out_of_order};
use ringscrape_wal::scrape::Position;

/// The saved cursor may be a second old, or ten after a power cut, so more may have been sent than
/// it records. The rest of the cursor's WAL segment, and this many bytes after it, are therefore
/// treated as possibly sent.
const SENT_AFTER_SAVE_BYTES: u32 = 32 << 20;

/// How far the WAL has been put into requests.
#[derive(Debug)]
pub(super) struct SentRange {
    highest: Position,
    /// `highest` as an earlier process saved it.
    highest_at_start: Position,
    /// Records before this position may have been sent before the last restart.
    resend_end: Position,
    run_start: Position,
}

impl SentRange {
    /// Continues from a saved cursor. No earlier process can have sent what follows `run_start`.
    pub(super) fn new(highest: Position, run_start: Position) -> Self {
        let sent_end = Position::new(highest.segment + 1, SENT_AFTER_SAVE_BYTES);
        Self {
            highest,
            highest_at_start: highest,
            resend_end: sent_end.min(run_start).max(highest),
            run_start,
        }
    }

    /// The end of the latest record ever put in a request.
    pub(super) fn highest(&self) -> Position {
        self.highest
    }

    pub(super) fn extend_to(&mut self, end: Position) {
        // Each restart begins a segment, so a crash loop leaves many short ones. Carry the
        // remaining bytes of the possibly sent range over to the next segment.
        if self.highest < self.resend_end && self.resend_end.segment < end.segment {
            let is_begun = self.highest.segment == self.resend_end.segment;
            let bytes_left =
                self.resend_end.offset - if is_begun { self.highest.offset } else { 0 };
            self.resend_end = Position::new(end.segment, bytes_left).min(self.run_start);
        }
        self.highest = self.highest.max(end);
    }

    /// How many samples of a piece may have been refused only because they were delivered before.
    /// If the receiver complains of age, they must be known to have been sent: a backlog that
    /// waited through a restart is too old without ever having arrived.
    pub(super) fn possible_duplicates(&self, piece: &Piece, result: &SendResult) -> u32 {
        if !is_out_of_order(result.text()) {
            return 0;
        }
        let is_too_old = is_about_age(result.text());
        let is_doubtful = |slice: &&RecordSlice| match is_too_old {
            _ if piece.history.may_have_arrived => true,
            true => slice.position < self.highest_at_start,
            false => slice.position < self.resend_end || slice.may_repeat,
        };
        let possible_duplicates = piece.payload.slices.iter().filter(is_doubtful);
        possible_duplicates.map(|slice| slice.samples).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resend_end_after(ends: &[(u64, u32)]) -> Position {
        let mut sent = SentRange::new(Position::new(5, 100), Position::new(9, 0));
        for &(segment, offset) in ends {
            sent.extend_to(Position::new(segment, offset));
        }
        sent.resend_end
    }

    #[test]
    fn the_doubt_after_a_crash_covers_as_many_bytes_of_short_segments() {
        assert_eq!(
            resend_end_after(&[(6, 300), (7, 400), (8, 50)]),
            Position::new(8, SENT_AFTER_SAVE_BYTES - 700)
        );
    }

    #[test]
    fn the_doubt_after_a_crash_ends_in_a_long_segment_or_where_the_run_began() {
        assert_eq!(
            resend_end_after(&[(6, 40 << 20), (7, 400)]),
            Position::new(6, SENT_AFTER_SAVE_BYTES)
        );
        assert_eq!(resend_end_after(&[(9, 8), (10, 8)]), Position::new(9, 0));
    }
}
