//! Remembers where the dictionary's series are in the body, and writes the next ones from there.

use super::parse::{
    FIRST_LABEL_SYMBOL, LISTS_MAX, LabelLists, Parses, SERIES_SYMBOLS_MAX, SeriesId,
};
use super::pending::{Cursor, PendingMatches};
use super::series::{SeriesWriter, SourceStarts, UNUSABLE_LIST_LEN, Written};
use crate::compress::sink::Sink;
use crate::encode::TargetLabels;
use crate::encode::stamp::SampleStamp;
use crate::encode::wire::{TAG_FIELD_1, varint_word};

/// A shorter sample has a timestamp too short for a match.
const SAMPLE_LEN_MIN: usize = SampleStamp::VALUE.end + 4;
/// Fewer bytes are not worth a match against an earlier scrape.
const NAME_LEN_MIN: usize = 6;
/// A series whose target labels have more bytes is not written, so that the varint of its length
/// has at most two bytes.
const LIST_LEN_MAX: u16 = 12 << 10;
const _: () =
    assert!(LIST_LEN_MAX as usize + SERIES_SYMBOLS_MAX + size_of::<SampleStamp>() < 1 << 14);
/// Positions restart once they exceed this, and no series is written beyond this offset of a body.
const POSITION_MAX: u32 = 1 << 30;
/// The offset is checked at least once for this many series.
const SERIES_AT_ONCE: usize = 4_096;
/// The position of the first body. Smaller ones mark series that were written before it.
const POSITION_MIN: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Replay {
    /// Where each series was last written, by series number.
    last_written: Vec<Written>,
    /// The position of the body, and the one after the last series written.
    body_start: u32,
    end: u32,
    /// `end` at the latest call of `is_mostly_used`.
    checked_end: u32,
    starts: SourceStarts,
    /// The bytes of each of the `LabelLists`, for one scrape after the other, and then padding.
    list_lens: Vec<u16>,
    /// The indices of the current scrape in `list_lens`.
    lists: std::ops::Range<usize>,
    /// The series of the current scrape so far.
    scrape_series: Vec<SeriesId>,
    /// For each of the current target's labels, whether a series of the current scrape so far has
    /// it.
    has_label: Vec<bool>,
    stamp: SampleStamp,
    /// What has not been written to the sink yet.
    pending: Option<Box<PendingMatches>>,
    cursor: Cursor,
}

impl Replay {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Written>() * self.last_written.capacity()
    }

    /// Whether at least half of the series have been written since the last call.
    pub(super) fn is_mostly_used(&mut self) -> bool {
        let since = std::mem::replace(&mut self.checked_end, self.end);
        let used = self
            .last_written
            .iter()
            .filter(|series| series.start > since);
        2 * used.count() >= self.last_written.len()
    }

    pub(super) fn start_request(&mut self) {
        if self.end > POSITION_MAX {
            for series in &mut self.last_written {
                series.start = u32::from(series.start > self.checked_end);
            }
            self.end = 0;
            self.checked_end = 0;
        }
        self.body_start = self.end;
        self.lists = 0..0;
    }

    /// Starts a scrape at this offset of the body.
    pub(super) fn start_scrape(&mut self, offset: usize, timestamp_ms: i64) {
        let before = std::mem::replace(&mut self.stamp, SampleStamp::new(timestamp_ms));
        let starts_anew =
            self.lists.end > usize::from(u16::MAX) || before.len() != self.stamp.len();
        let first = if starts_anew { 0 } else { self.lists.end };
        self.lists = first..first + 1;
        self.list_lens.resize(first + LISTS_MAX, 0);
        self.list_lens[first] = 0;
        self.body_start = self.body_start.max(POSITION_MIN);
        let scrape = self.body_start + offset.min(POSITION_MAX as usize) as u32;
        self.starts.scrape = scrape;
        if first == 0 {
            self.starts.earlier = scrape;
        }
        if first == 0 || before.timestamp_ms != timestamp_ms {
            self.starts.simultaneous = scrape;
        }
        self.scrape_series.clear();
        self.has_label.clear();
    }

    /// Prepares for a dictionary of `len` series. Returns whether the current scrape can be
    /// written.
    pub(super) fn prepare(
        &mut self,
        len: usize,
        lists: &LabelLists,
        target: &TargetLabels,
    ) -> bool {
        for (list, label) in &lists[1..] {
            let before = self.list_lens[self.lists.start + usize::from(*list)];
            let own = target.range(*label).len();
            let len = u16::try_from(usize::from(before) + own).ok();
            let len = len.filter(|len| own > 0 && *len <= LIST_LEN_MAX);
            self.list_lens[self.lists.end] = len.unwrap_or(UNUSABLE_LIST_LEN);
            self.lists.end += 1;
        }
        self.last_written.resize(len, Written::default());
        self.stamp.len() >= SAMPLE_LEN_MIN
    }

    pub(super) fn scrape_so_far(&self) -> &[SeriesId] {
        &self.scrape_series
    }

    /// The latest value of a series.
    pub(super) fn value(&self, id: SeriesId) -> u64 {
        self.last_written[usize::from(id)].value
    }

    /// The number of bytes that wait for `flush`.
    #[inline]
    pub(super) fn pending_len(&self) -> usize {
        let pending = self.pending.as_ref().filter(|_| !self.cursor.is_empty());
        pending.map_or(0, |pending| pending.len(self.end))
    }

    /// Writes what is pending to `sink`.
    #[inline]
    pub(super) fn flush(&mut self, sink: &mut impl Sink) {
        let cursor = std::mem::take(&mut self.cursor);
        if let Some(pending) = self.pending.as_mut().filter(|_| !cursor.is_empty()) {
            pending.write(cursor, self.end, sink);
        }
    }

    /// The bytes of the labels of a series with these symbols, or `None` if it cannot be written.
    pub(super) fn labels_len(
        symbols: &[u16],
        target: &TargetLabels,
        sink: &impl Sink,
    ) -> Option<usize> {
        let mut text_len = 0;
        let mut list_len = 0;
        for symbol in symbols {
            match symbol
                .checked_sub(FIRST_LABEL_SYMBOL)
                .map(|label| target.range(label))
            {
                None => text_len += 1,
                // A label is missing only if the WAL is damaged.
                Some(range) if range.is_empty() => return None,
                Some(range) => list_len += range.len(),
            }
        }
        (list_len <= LIST_LEN_MAX.into() && sink.len() < POSITION_MAX as usize)
            .then_some(text_len + list_len)
    }

    /// Whether the scrape so far has a sample and all the target labels that a series with these
    /// symbols needs to copy.
    pub(super) fn has_sources(&self, symbols: &[u16]) -> bool {
        let mut labels = symbols
            .iter()
            .filter_map(|symbol| symbol.checked_sub(FIRST_LABEL_SYMBOL));
        !self.scrape_series.is_empty()
            && labels.all(|label| self.has_label.get(usize::from(label)) == Some(&true))
    }

    /// Whether `has_sources` holds for any series of the current target.
    pub(super) fn has_all_sources(&self) -> bool {
        !self.scrape_series.is_empty() && !self.has_label.contains(&false)
    }

    /// Writes a series as literals, for the next ones to copy from. Only what precedes its first
    /// target label is copied, if an earlier scrape has the series.
    pub(super) fn write_literally(
        &mut self,
        sink: &mut impl Sink,
        id: SeriesId,
        value: f64,
        symbols: &[u16],
        labels_len: usize,
        target: &TargetLabels,
    ) {
        self.flush(sink);
        let len = labels_len + self.stamp.len();
        let value = value.to_bits();
        let (word, word_len) = varint_word(len);
        sink.literal_word(u64::from(TAG_FIELD_1) | word << 8, 1 + word_len);
        let own = Written {
            value,
            start: self.body_start + sink.len() as u32,
            len: len as u16,
            lists: self.lists.start as u16,
        };
        let earlier = std::mem::replace(&mut self.last_written[usize::from(id)], own);
        let mut copied = symbols
            .iter()
            .take_while(|symbol| **symbol < FIRST_LABEL_SYMBOL)
            .count();
        match earlier.start >= self.starts.earlier && copied >= NAME_LEN_MIN {
            true => sink.copy(copied, (own.start - earlier.start) as usize),
            false => copied = 0,
        }
        self.has_label.resize(target.ends.len(), false);
        for symbol in &symbols[copied..] {
            let Some(label) = symbol.checked_sub(FIRST_LABEL_SYMBOL) else {
                sink.literal_word((*symbol).into(), 1);
                continue;
            };
            sink.literal(&target.bytes[target.range(label)]);
            self.has_label[usize::from(label)] = true;
        }
        sink.literal(self.stamp.with_value(value));
        self.scrape_series.push(id);
        self.end = self.body_start + sink.len() as u32;
    }

    /// Writes these series with their values, up to the first that has no usable parse. Returns how
    /// many it has written. Call `flush` before anything else is written to `sink`.
    #[inline]
    pub(super) fn write(
        &mut self,
        sink: &mut impl Sink,
        parses: &Parses,
        ids: &[SeriesId],
        values: &[f64],
    ) -> usize {
        let mut done = 0;
        while let Some(previous) = self.scrape_series.last().copied()
            && sink.len() + self.pending_len() < POSITION_MAX as usize
        {
            let pending = self.pending.get_or_insert_default();
            let mut cursor = self.cursor;
            let mut end = self.end;
            if cursor.is_empty() {
                end = self.body_start + sink.len() as u32;
                cursor = pending.start(end);
            }
            let own_lens = self.list_lens[self.lists.start..].first_chunk();
            let writer = SeriesWriter {
                parses,
                list_lens: &self.list_lens,
                own_lens: own_lens.expect("BUG: the lengths of lists have no padding"),
                own_lists: self.lists.start as u16,
                starts: self.starts,
                sample_len: self.stamp.len() as u32,
            };
            let to = ids.len().min(done + SERIES_AT_ONCE);
            let rest = (&ids[done..to], &values[done..to]);
            let out = (&mut cursor, &mut end);
            let count = writer.write(pending, &mut self.last_written, out, previous, rest);
            if count == 0 {
                return done;
            }
            self.cursor = cursor;
            self.end = end;
            self.scrape_series
                .extend_from_slice(&ids[done..done + count]);
            done += count;
            if cursor.is_full() {
                self.flush(sink);
            } else if count < SERIES_AT_ONCE {
                break;
            }
        }
        done
    }
}
