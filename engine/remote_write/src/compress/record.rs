//! Writes each series as LZ77 literals and matches against the previous series.
//!
//! A *record* here is one encoded `timeseries` field. The `construct` module describes which of its
//! bytes are matches.

use super::edits::{Form, Head, Words, segments};
use super::part::{Part, Single, Source};
use super::places::{Places, write_like};
use super::sink::Sink;
use crate::encode::histograms::put_histogram;
use crate::encode::stamp::Stamp;
use crate::encode::wire::{TAG_FIELD_1, varint_len, varint_word};
use crate::encode::{Counts, Options, TargetLabels, encode, put_exemplar, tail_from, take};
use ringscrape_wal::definition::{Block, BlockLabels};
use ringscrape_wal::scrape::{OptionalColumns, STALE_NAN_BITS};
use std::sync::Arc;

/// An encoded sample at least this long has enough constant bytes after its value for a match.
const STAMP_LEN_MIN: usize = 17;

/// Describes the last series written to the open request, which the next one matches against.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) places: Places,
    /// The block of the last series, if that series belongs to the current scrape.
    block: Option<Arc<BlockLabels>>,
    /// The index of the last series in `block`.
    entry: u32,
    /// The index in the block of the series that can be written next from its precomputed label
    /// differences, because they are relative to the last series written. `u32::MAX` if there is
    /// none.
    entry_next: u32,
    /// The encoded size of the last series without its tag and length; `record_len` includes them.
    body_len: usize,
    record_len: usize,
    stamp: Stamp,
    /// The bits of the last series' value, if its labels were followed only by one float sample
    /// with the scrape's timestamp.
    plain_bits: Option<u64>,
    /// The encoded bytes after the last series' labels. Valid only if `plain_bits` is `None`;
    /// otherwise they are rebuilt from the value when needed.
    tail: Vec<u8>,
    tail_new: Vec<u8>,
}

impl State {
    /// Resets the state for a new request.
    pub(super) fn clear(&mut self) {
        self.places.clear();
        self.unlike();
    }

    /// Forgets the last series, so that the next one does not match against it.
    pub(super) fn unlike(&mut self) {
        self.block = None;
        self.entry_next = u32::MAX;
        self.tail.clear();
        self.plain_bits = None;
    }

    pub(super) fn begin_scrape(&mut self, timestamp_ms: i64, target: &TargetLabels) {
        self.keep_tail();
        self.block = None;
        self.entry_next = u32::MAX;
        self.stamp = Stamp::new(timestamp_ms);
        self.places.begin_scrape(target);
    }

    /// Ensures that `tail` holds the bytes after the last series' labels.
    fn keep_tail(&mut self) {
        if let Some(bits) = self.plain_bits.take() {
            self.tail.clear();
            self.tail.extend_from_slice(self.stamp.with(bits));
        }
    }

    /// Writes a range of series entirely as literals, for when no edits between their labels are
    /// available. Returns the position reached in the scrape.
    pub(super) fn unfit<S: Sink>(
        &mut self,
        sink: &mut S,
        part: &Part<'_>,
        raw: &mut Vec<u8>,
        counts: &mut Counts,
        sink_end: usize,
    ) -> u32 {
        if sink.len() >= sink_end {
            return part.position;
        }
        let options = Options {
            bytes_max: match sink_end {
                usize::MAX => 0,
                _ => sink_end - sink.len(),
            },
            ..part.options
        };
        raw.clear();
        let range = part.position..part.position + part.len;
        let block = |_: &Arc<Block>| Some(part.block.clone());
        let written = encode(raw, part.scrape, part.target, range, options, block);
        sink.literal(raw);
        self.unlike();
        counts.add(&written);
        written.end
    }

    /// Writes the range of a block's series that `part` describes.
    pub(super) fn part<S: Sink>(
        &mut self,
        sink: &mut S,
        part: &Part<'_>,
        source: &mut Source<'_>,
        single: &mut Single<'_>,
        counts: &mut Counts,
    ) {
        let scrape = part.scrape;
        let len = part.len as usize;
        // Whether the scrape's timestamp is older than the age limit. Samples that have their own
        // timestamp may still be recent enough.
        let too_old = Some(scrape.timestamp_ms) < part.options.timestamp_ms_min;
        let stale = part.position >= scrape.layout.len;
        let after = source.words;
        if stale && too_old {
            counts.too_old += part.len;
        } else if stale {
            let values = std::iter::repeat_n(STALE_NAN_BITS, len);
            self.plain(sink, part, source, single, values, counts);
        } else {
            let values = scrape.values.get(part.position as usize..);
            let values = values.unwrap_or_default();
            let values = &values[..len.min(values.len())];
            counts.malformed += (len - values.len()) as u32;
            match scrape.sides.as_deref() {
                Some(sides) => self.mixed(sink, part, source, single, (values, sides), counts),
                None if too_old => counts.too_old += values.len() as u32,
                None => {
                    let values = values.iter().map(|value| value.to_bits());
                    self.plain(sink, part, source, single, values, counts);
                }
            }
            if values.len() == len && !(scrape.sides.is_none() && too_old) {
                return;
            }
        }
        if !stale || too_old {
            // Some of these series were not written, so their label edits were not consumed. Go
            // back to the edits of the first series and skip those of the whole range.
            source.words = after;
            for _ in 0..len {
                source.words.next_entry();
            }
        }
    }

    /// Whether the first series of `part` directly follows the last series written, so that its
    /// precomputed label edits apply.
    fn is_next(&self, part: &Part<'_>) -> bool {
        let same = |block: &Arc<BlockLabels>| Arc::ptr_eq(block, part.labels);
        self.entry_next == part.entry && self.block.as_ref().is_some_and(same)
    }

    fn set_last(&mut self, part: &Part<'_>, entry: u32) {
        self.entry = entry;
        let same = |block: &Arc<BlockLabels>| Arc::ptr_eq(block, part.labels);
        if !self.block.as_ref().is_some_and(same) {
            self.block = Some(part.labels.clone());
        }
    }

    /// Writes plain float samples that all have the scrape's timestamp.
    fn plain<S: Sink>(
        &mut self,
        sink: &mut S,
        part: &Part<'_>,
        source: &mut Source<'_>,
        single: &mut Single<'_>,
        values: impl Iterator<Item = u64>,
        counts: &mut Counts,
    ) {
        let block = &**part.labels;
        let mut bytes_at = block.entry(part.entry).0.start;
        let entries = &block.entries[part.entry as usize..][..part.len as usize];
        let mut is_next = self.is_next(part);
        let tail_len = self.stamp.len();
        let (mut written, mut dropped) = (0, 0);
        for ((entry, bits), index) in entries.iter().zip(values).zip(part.entry..) {
            let Some((head, words)) = source.words.next_entry() else {
                break;
            };
            let bytes = bytes_at..entry.bytes_end as usize;
            bytes_at = bytes.end;
            if head.form() == Form::Dropped {
                dropped += 1;
                continue;
            }
            let body_len = bytes.len() + source.hole_lens[head.holes()] + tail_len;
            if is_next && head.form() == Form::Edited {
                let distance = self.begin_like(sink, body_len);
                let (lens, texts) = (source.hole_lens, source.texts);
                self.edited(sink, words, (lens, texts), &block.bytes[bytes], distance);
                self.entry = index;
            } else {
                self.apart(sink, part, (source, single), (head, words), index, body_len);
                self.set_last(part, index);
                is_next = true;
            }
            self.value(sink, bits);
            written += 1;
        }
        self.entry_next = if is_next {
            part.entry + part.len
        } else {
            u32::MAX
        };
        counts.relabel_dropped += dropped;
        counts.samples += written;
        if written > 0 {
            let newest = &mut counts.timestamp_ms_newest;
            *newest = (*newest).max(part.scrape.timestamp_ms);
        }
    }

    /// Writes samples that may have their own timestamps, histograms or exemplars.
    fn mixed<S: Sink>(
        &mut self,
        sink: &mut S,
        part: &Part<'_>,
        source: &mut Source<'_>,
        single: &mut Single<'_>,
        (values, sides): (&[f64], &OptionalColumns),
        counts: &mut Counts,
    ) {
        let from = part.position;
        let mut skipped = tail_from(&sides.skipped, from, |index| *index);
        let mut timestamps = tail_from(&sides.timestamps, from, |side| side.index);
        let mut histograms = tail_from(&sides.histograms, from, |side| side.index);
        let mut exemplars = tail_from(&sides.exemplars, from, |side| side.index);
        let mut is_next = self.is_next(part);
        for (value, offset) in values.iter().zip(0..) {
            let Some((head, words)) = source.words.next_entry() else {
                break;
            };
            let (position, index) = (from + offset, part.entry + offset);
            let skip = take(&mut skipped, position, |index| *index).is_some();
            let explicit = take(&mut timestamps, position, |side| side.index);
            let histogram = take(&mut histograms, position, |side| side.index);
            let own = exemplars.iter().take_while(|one| one.index == position);
            let (own_exemplars, rest) = exemplars.split_at(own.count());
            exemplars = rest;
            if skip || histogram.is_some_and(|side| part.options.omits(&side.bytes, counts)) {
                is_next &= head.form() == Form::Dropped;
                continue;
            }
            let timestamp_ms = explicit.map_or(part.scrape.timestamp_ms, |side| side.timestamp_ms);
            if Some(timestamp_ms) < part.options.timestamp_ms_min {
                counts.too_old += 1;
                is_next &= head.form() == Form::Dropped;
                continue;
            }
            if head.form() == Form::Dropped {
                counts.relabel_dropped += 1;
                continue;
            }
            let mut tail = std::mem::take(&mut self.tail_new);
            tail.clear();
            match histogram {
                Some(side) => {
                    put_histogram(&mut tail, &side.bytes, timestamp_ms);
                    counts.histograms += 1;
                }
                None => tail.extend_from_slice(Stamp::new(timestamp_ms).with(value.to_bits())),
            }
            if part.options.exemplars {
                for exemplar in own_exemplars {
                    put_exemplar(&mut tail, exemplar);
                    counts.exemplars += 1;
                }
            }
            let (bytes, _) = part.labels.entry(index);
            let body_len = bytes.len() + source.hole_lens[head.holes()] + tail.len();
            if is_next && head.form() == Form::Edited {
                let distance = self.begin_like(sink, body_len);
                let (lens, texts) = (source.hole_lens, source.texts);
                let bytes = &part.labels.bytes[bytes];
                self.edited(sink, words, (lens, texts), bytes, distance);
            } else {
                self.apart(sink, part, (source, single), (head, words), index, body_len);
            }
            self.set_last(part, index);
            is_next = true;
            self.end(sink, tail);
            counts.samples += 1;
            let newest = &mut counts.timestamp_ms_newest;
            *newest = (*newest).max(timestamp_ms);
        }
        self.entry_next = if is_next {
            part.entry + part.len
        } else {
            u32::MAX
        };
    }

    /// Writes the tag and length of a series whose labels are written as edits of the previous
    /// series. Returns the match offset for those labels.
    #[inline]
    fn begin_like<S: Sink>(&mut self, sink: &mut S, body_len: usize) -> usize {
        let distance = self.record_len;
        let len_before = distance - 1 - self.body_len;
        let (varint, len) = varint_word(body_len);
        if sink.match_distance() == distance {
            if body_len == self.body_len {
                sink.copy(1 + len, distance);
                return distance;
            }
            sink.copy(1, distance);
            sink.literal_word(varint, len);
        } else {
            sink.literal_word(varint << 8 | u64::from(TAG_FIELD_1), 1 + len);
        }
        self.body_len = body_len;
        self.record_len = 1 + len + body_len;
        distance + len - len_before
    }

    /// Writes the tag and length of a series as literals.
    fn begin_unlike<S: Sink>(&mut self, sink: &mut S, body_len: usize) {
        let (varint, len) = varint_word(body_len);
        sink.literal_word(varint << 8 | u64::from(TAG_FIELD_1), 1 + len);
        self.body_len = body_len;
        self.record_len = 1 + len + body_len;
    }

    /// Writes labels as edits of the labels `distance` bytes earlier.
    #[inline]
    fn edited<S: Sink>(
        &mut self,
        sink: &mut S,
        mut words: Words<'_>,
        (hole_lens, texts): (&[usize], usize),
        bytes: &[u8],
        mut distance: usize,
    ) {
        let mut at = 0;
        while let Some((operation, text)) = words.next_operation() {
            let copied = operation.copied();
            let len = copied + hole_lens[operation.holes()];
            if len > 0 {
                sink.copy(len, distance);
            }
            at += copied;
            let own = operation.own();
            distance = distance + own - operation.replaced();
            let own_bytes = &bytes[at..at + own];
            match text {
                None => sink.literal(own_bytes),
                Some(text) => {
                    let text = texts + text as usize;
                    self.places.write_text(sink, text, own_bytes);
                }
            }
            at += own;
        }
    }

    /// Writes the length and labels of a series for which no differences from the last written
    /// series' labels have been precomputed.
    #[cold]
    fn apart<S: Sink>(
        &mut self,
        sink: &mut S,
        part: &Part<'_>,
        (source, single): (&Source<'_>, &mut Single<'_>),
        (head, words): (Head, Words<'_>),
        index: u32,
        body_len: usize,
    ) {
        let whole = head.form() == Form::Whole;
        if whole && (self.block.is_none() || self.places.knows(words, source.texts)) {
            self.begin_unlike(sink, body_len);
            let bytes = &part.labels.bytes[part.labels.entry(index).0];
            self.whole(sink, words, source, bytes, part.target);
            return;
        }
        let before = self.block.as_deref().map(|block| (block, self.entry));
        let made = before.and_then(|before| {
            let entry = (&**part.labels, index);
            single.builder.between(before, entry)
        });
        let fits = |_: &Head| {
            single
                .builder
                .hole_lists
                .lens(part.target, single.hole_lens)
        };
        let labels_start = sink.len() + 1 + varint_len(body_len as u64);
        if made.filter(fits).is_some() {
            let distance = self.begin_like(sink, body_len);
            let mut words = single.builder.all();
            if let Some((_, words)) = words.next_entry() {
                let bytes = &part.labels.bytes[part.labels.entry(index).0];
                self.edited(sink, words, (single.hole_lens, 0), bytes, distance);
            }
        } else {
            self.begin_unlike(sink, body_len);
            let (bytes, holes) = part.labels.entry(index);
            for (segment, hole) in segments(bytes, holes) {
                sink.literal(&part.labels.bytes[segment]);
                if let Some(label) = hole {
                    self.places.write_label(sink, part.target, label);
                }
            }
        }
        if whole {
            let (lens, texts) = (source.hole_lens, source.texts);
            self.places.note(words, texts, lens, labels_start);
        }
    }

    /// Writes the labels of a series that has no matches against the previous one (`Form::Whole`).
    fn whole<S: Sink>(
        &mut self,
        sink: &mut S,
        mut words: Words<'_>,
        source: &Source<'_>,
        bytes: &[u8],
        target: &TargetLabels,
    ) {
        let mut at = 0;
        while let Some((operation, text)) = words.next_operation() {
            for label in source.hole_lists.get(operation.holes()) {
                self.places.write_label(sink, target, *label);
            }
            let own = &bytes[at..at + operation.own()];
            at += own.len();
            match text {
                None => sink.literal(own),
                Some(text) => {
                    let text = source.texts + text as usize;
                    self.places.write_text(sink, text, own);
                }
            }
        }
    }

    /// Ends a series with a sample of value `bits` at the scrape's timestamp.
    #[inline]
    fn value<S: Sink>(&mut self, sink: &mut S, bits: u64) {
        let Some(before) = self.plain_bits else {
            let mut tail = std::mem::take(&mut self.tail_new);
            tail.clear();
            tail.extend_from_slice(self.stamp.with(bits));
            self.end(sink, tail);
            if self.stamp.len() >= STAMP_LEN_MIN {
                self.plain_bits = Some(bits);
            }
            return;
        };
        self.plain_bits = Some(bits);
        let distance = self.record_len;
        let different = bits ^ before;
        if different == 0 {
            sink.copy(self.stamp.len(), distance);
            return;
        }
        let low = different.trailing_zeros() as usize / 8;
        let high = different.leading_zeros() as usize / 8;
        if low > 0 || sink.match_distance() == distance {
            sink.copy(3 + low, distance);
            sink.literal_word(bits >> (8 * low), 8 - low - high);
        } else {
            // The three bytes of tags and length before the value are too short for a match, so
            // write them as literals.
            let head = u64::from(self.stamp.head());
            sink.literal_word(head, 3);
            sink.literal_word(bits, 8 - high);
        }
        sink.copy(high + self.stamp.len() - 11, distance);
    }

    /// Ends a series with `tail`, the bytes after its labels, matching against those of the
    /// previous series where possible.
    fn end<S: Sink>(&mut self, sink: &mut S, tail: Vec<u8>) {
        self.keep_tail();
        if self.tail.is_empty() {
            sink.literal(&tail);
        } else {
            // The distance from the end of the previous series' labels to the end of this series'
            // labels.
            let distance = self.record_len + self.tail.len() - tail.len();
            write_like(sink, &tail, &self.tail, distance);
        }
        self.tail_new = std::mem::replace(&mut self.tail, tail);
    }
}
