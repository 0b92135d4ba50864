//! Writes one series from a parse, without reading its labels or searching.
//!
//! A series is `0x0a length labels 0x12 length 0x09 value 0x10 timestamp`. The parse says what
//! each part is copied from. The length and the value are compared with those of their source, and
//! the bytes that differ become literals. Which bytes those are cannot be predicted, so they are
//! found without branches.
//!
//! A *position* counts the bytes of all bodies so far, so it also tells in which body and in which
//! scrape something was written.

use super::parse::{LISTS_MAX, Parse, Parses, SAME_SERIES, SeriesId, UNKNOWN};
use super::pending::{Cursor, PendingMatches};
use crate::encode::stamp::SampleStamp;
use std::hint::select_unpredictable as select;

/// The length of a list of target labels that cannot be written.
pub(super) const UNUSABLE_LIST_LEN: u16 = u16::MAX;
/// More bytes of a value than this cost more than a match against an earlier scrape.
const FAR_BYTES: u32 = 4;

/// Where a series was written last.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Written {
    pub(super) value: u64,
    /// The position of its labels. 0 and 1 are before any body.
    pub(super) start: u32,
    /// The bytes of its labels and its sample.
    pub(super) len: u16,
    /// Its scrape's first index in `SeriesWriter::list_lens`.
    pub(super) lists: u16,
}

impl Written {
    #[inline(always)]
    fn end(self) -> u32 {
        self.start + u32::from(self.len)
    }
}

/// The first positions from which series may be copied.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SourceStarts {
    pub(super) scrape: u32,
    /// The start of the earlier scrapes in the body that the current one may copy from.
    pub(super) earlier: u32,
    /// The start of those earlier scrapes that have the current scrape's timestamp.
    pub(super) simultaneous: u32,
}

/// Writes consecutive series of a scrape.
pub(super) struct SeriesWriter<'a> {
    pub(super) parses: &'a Parses,
    /// The bytes of each of the `LabelLists`, for one scrape after the other.
    pub(super) list_lens: &'a [u16],
    /// The current scrape's part of `list_lens`, and the index at which it begins.
    pub(super) own_lens: &'a [u16; LISTS_MAX],
    pub(super) own_lists: u16,
    pub(super) starts: SourceStarts,
    pub(super) sample_len: u32,
}

impl SeriesWriter<'_> {
    /// Writes series after the series `previous`, until one has no usable parse or `pending` is
    /// full. Returns their number. `written` is indexed by series number.
    ///
    /// The tag of the first series is already written. The tag of each later one joins the match
    /// before it.
    #[inline(never)]
    pub(super) fn write(
        &self,
        pending: &mut PendingMatches,
        written: &mut [Written],
        (out, end): (&mut Cursor, &mut u32),
        mut previous: SeriesId,
        (ids, values): (&[SeriesId], &[f64]),
    ) -> usize {
        let mut cursor = *out;
        let mut at = *end + 1;
        let mut done = 0;
        written[usize::from(SAME_SERIES)].lists = self.own_lists;
        'all: for (id, value) in ids.iter().zip(values) {
            let Some(earlier) = written.get(usize::from(*id)).filter(|_| !cursor.is_full()) else {
                break;
            };
            let is_repeated = earlier.start >= self.starts.earlier;
            let mut next = self.parses.first(*id, is_repeated);
            let (mut own, source, parse) = loop {
                let Some(parse) = next else { break 'all };
                let is_previous = parse.sample_source() == UNKNOWN;
                let source = select(is_previous, previous, parse.sample_source());
                if written[usize::from(source)].start >= self.starts.scrape
                    && let Some((own, after)) =
                        self.write_labels(pending, written, cursor, at, parse)
                {
                    cursor = after;
                    break (own, source, parse);
                }
                next = self.parses.after(parse);
            };
            own.value = value.to_bits();
            let sources = [source, *id].map(|id| &written[usize::from(id)]);
            self.write_sample(pending, &mut cursor, own, parse, sources);
            written[usize::from(*id)] = own;
            at = own.end() + 1;
            previous = *id;
            done += 1;
        }
        *out = cursor;
        *end = at - 1;
        done
    }

    /// Writes a series' length, at position `at`, and its labels up to the last match. Returns
    /// `None` if a source that the parse copies is not in the body.
    #[inline(always)]
    fn write_labels(
        &self,
        pending: &mut PendingMatches,
        written: &mut [Written],
        mut cursor: Cursor,
        at: u32,
        parse: Parse<'_>,
    ) -> Option<(Written, Cursor)> {
        let list_len = self.own_lens[usize::from(parse.end().list)];
        if list_len == UNUSABLE_LIST_LEN {
            return None;
        }
        // The source of the previous timestamp is followed by a tag too.
        pending.set_end(cursor, at);
        let len = u32::from(parse.end().text) + u32::from(list_len) + self.sample_len;
        let is_long = u32::from(len >= 0x80);
        // `UNKNOWN` shares its slot with `SAME_SERIES`, whose length stays 0. So all bytes then
        // differ.
        debug_assert_eq!(written[usize::from(UNKNOWN)].len, 0);
        let different = len ^ u32::from(written[usize::from(parse.length_source())].len);
        let literal_len = u32::from(different != 0) + (u32::from(different >= 0x80) & is_long);
        let varint = len + (len & !0x7f) + (is_long << 7);
        pending.literal_word(&mut cursor, varint.into(), literal_len);
        let start = at + 1 + is_long;
        written[usize::from(SAME_SERIES)].start = start;

        let (steps, literals) = parse.parts();
        pending.put_ahead(cursor, literals, parse.literal_len().into());
        let before = cursor;
        for step in steps {
            let source = &written[usize::from(step.source)];
            if source.start < select(step.is_far, self.starts.earlier, self.starts.scrape) {
                return None;
            }
            let list = usize::from(source.lists) + usize::from(step.source_list);
            let source_end =
                source.start + u32::from(step.source_text) + u32::from(self.list_lens[list]);
            let end =
                start + u32::from(step.text) + u32::from(self.own_lens[usize::from(step.list)]);
            cursor.commit_literals(step.literal_len);
            pending.copy(&mut cursor, end, end - source_end);
        }
        cursor.commit_rest(before, parse.literal_len());
        let own = Written {
            value: 0,
            start,
            len: len as u16,
            lists: self.own_lists,
        };
        Some((own, cursor))
    }

    /// Writes the last match. Its sample is a copy of that of `source`, a series of the same
    /// scrape, or of `earlier`.
    #[inline(always)]
    fn write_sample(
        &self,
        pending: &mut PendingMatches,
        cursor: &mut Cursor,
        own: Written,
        parse: Parse<'_>,
        [source, earlier]: [&Written; 2],
    ) {
        let end = own.end();
        let distance = own.end() - source.end();
        let different = own.value ^ source.value;
        if different == 0 {
            return pending.copy(cursor, end, distance);
        }
        let value_at = end - self.sample_len + SampleStamp::VALUE.start as u32;
        let low = different.trailing_zeros() / 8;
        let len = 8 - low - different.leading_zeros() / 8;
        // A match against the earlier sample goes on into the next series if the timestamp is the
        // same too. Otherwise it must save more.
        let is_repeated = (earlier.value == own.value) & (earlier.start >= self.starts.earlier);
        let is_simultaneous = earlier.start >= self.starts.simultaneous;
        if select(is_repeated, len, 0) > select(is_simultaneous, 0, FAR_BYTES) {
            if parse.sample_source() != UNKNOWN {
                pending.copy(cursor, end - self.sample_len, distance);
            }
            let far = end - earlier.end();
            pending.copy(cursor, value_at + 8, far);
            return pending.copy(cursor, end, select(is_simultaneous, far, distance));
        }
        pending.copy(cursor, value_at + low, distance);
        pending.literal_word(cursor, own.value >> (8 * low), len);
        pending.copy(cursor, end, distance);
    }
}
