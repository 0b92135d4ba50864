//! Collects the literals and matches of some series, to hand them to a sink at once.
//!
//! Unlike a sink, it joins matches without a branch, and a series can be rolled back. A *mark* is a
//! `MatchEnd`.

use super::parse::{SERIES_SYMBOLS_MAX, STEPS_MAX};
use crate::compress::sink::{MatchEnd, Sink, WIDE_COPY_LEN};
use crate::encode::wire::TAG_FIELD_1;

/// The sizes of the buffers, chosen so that an index needs no check.
const MARKS_MAX: usize = 1 << u8::BITS;
const LITERALS_MAX: usize = 2 * SERIES_SYMBOLS_MAX;
/// The most literals that a series has besides its labels.
const SERIES_LITERALS_MAX: usize = 16;

/// The end of what has been written. Restoring an earlier copy of it undoes all later writes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cursor {
    /// The index of the last mark.
    mark: u8,
    /// The number of literals.
    literals: u32,
    /// The last mark's `literals` and `distance`. A match with the same values is joined with that
    /// mark.
    last: (u32, u32),
}

#[derive(Debug)]
pub(super) struct PendingMatches {
    /// The ends of the matches. The first entry stands for the start. Each `end` is a position (see
    /// `series`).
    marks: [MatchEnd; MARKS_MAX],
    literals: [u8; LITERALS_MAX + WIDE_COPY_LEN],
    start: u32,
}

impl Default for PendingMatches {
    fn default() -> Self {
        Self {
            marks: [MatchEnd::default(); MARKS_MAX],
            literals: [0; LITERALS_MAX + WIDE_COPY_LEN],
            start: 0,
        }
    }
}

impl Cursor {
    pub(super) fn is_empty(&self) -> bool {
        self.mark == 0
    }

    /// Whether another series might not fit. Its last match takes up to three marks.
    #[inline(always)]
    pub(super) fn is_full(&self) -> bool {
        usize::from(self.mark) + STEPS_MAX + 3 >= MARKS_MAX
            || self.literals as usize + SERIES_SYMBOLS_MAX + SERIES_LITERALS_MAX >= LITERALS_MAX
    }

    /// Moves past literals that `put_ahead` has written.
    #[inline(always)]
    pub(super) fn commit_literals(&mut self, literal_len: u16) {
        self.literals += u32::from(literal_len);
    }

    /// Moves past the rest of the `literal_len` literals that `put_ahead` has written at `before`.
    #[inline(always)]
    pub(super) fn commit_rest(&mut self, before: Self, literal_len: u16) {
        self.literals = before.literals + u32::from(literal_len);
    }
}

impl PendingMatches {
    /// Empties the buffers, and writes a series' tag at `position`.
    pub(super) fn start(&mut self, position: u32) -> Cursor {
        self.start = position;
        self.literals[0] = TAG_FIELD_1;
        Cursor {
            literals: 1,
            ..Cursor::default()
        }
    }

    /// The number of bytes up to position `end`.
    pub(super) fn len(&self, end: u32) -> usize {
        (end - self.start) as usize
    }

    /// Puts `bytes[..len]` after the cursor's literals. `bytes` has `WIDE_COPY_LEN` bytes or more.
    #[inline(always)]
    pub(super) fn put_ahead(&mut self, cursor: Cursor, bytes: &[u8], len: usize) {
        let to = &mut self.literals[cursor.literals as usize % LITERALS_MAX..];
        to[..WIDE_COPY_LEN].copy_from_slice(&bytes[..WIDE_COPY_LEN]);
        if len > WIDE_COPY_LEN {
            to[..len].copy_from_slice(&bytes[..len]);
        }
    }

    /// Writes the low `len` (0 to 8) bytes of `word` as literals.
    #[inline(always)]
    pub(super) fn literal_word(&mut self, cursor: &mut Cursor, word: u64, len: u32) {
        self.literals[cursor.literals as usize % LITERALS_MAX..][..8]
            .copy_from_slice(&word.to_le_bytes());
        cursor.literals += len;
    }

    /// Writes a match up to position `end`.
    #[inline(always)]
    pub(super) fn copy(&mut self, cursor: &mut Cursor, end: u32, distance: u32) {
        let literals = cursor.literals;
        let last = cursor.last;
        cursor.mark += u8::from((literals ^ last.0) | (distance ^ last.1) != 0);
        cursor.last = (literals, distance);
        self.marks[usize::from(cursor.mark)] = MatchEnd {
            end,
            literals,
            distance,
        };
    }

    /// Lets the match at `cursor` end at position `end`.
    #[inline(always)]
    pub(super) fn set_end(&mut self, cursor: Cursor, end: u32) {
        self.marks[usize::from(cursor.mark)].end = end;
    }

    /// Writes all up to `cursor`, which follows a match that ends at `end`, to `sink`.
    pub(super) fn write(&mut self, cursor: Cursor, end: u32, sink: &mut impl Sink) {
        // A series that was rolled back may have changed these ends.
        self.marks[0].end = self.start;
        self.set_end(cursor, end);
        sink.write_marks(&self.marks[..=cursor.mark.into()], &self.literals);
    }
}
