//! Writes series from their parses, without reading their labels or searching.
//!
//! A series is `0x0a length labels 0x12 length 0x09 value 0x10 timestamp`. The parse covers the
//! labels. The length and the value are compared with those of the series that is being copied, and
//! the bytes that differ become literals.

use super::parse::{LABEL, LabelLists, Parse, Parses, Place, SeriesId, UNKNOWN};
use crate::compress::sink::Sink;
use crate::encode::TargetLabels;
use crate::encode::stamp::Stamp;
use crate::encode::wire::{TAG_FIELD_1, varint_word};
use std::ops::Range;

/// A shorter sample has a timestamp too short for a match.
const SAMPLE_LEN_MIN: usize = Stamp::VALUE.end + 4;
/// The estimated bits of a byte of a value as a literal.
const VALUE_BYTE_BITS: u32 = 7;
/// The length of a list of labels of which the target lacks one.
const LACKING: u32 = u32::MAX;

/// Where a series was written last.
#[derive(Debug, Clone, Copy, Default)]
struct Written {
    /// The number of its scrape, or 0 if it has never been written.
    scrape: u64,
    /// The offset of its labels in the body.
    start: u32,
    labels_len: u32,
    value: u64,
}

/// A scrape in the body.
#[derive(Debug, Clone, Copy)]
struct InBody {
    /// Its first index in `Replay::list_lens`.
    list_lens: usize,
    timestamp_ms: i64,
    sample_len: usize,
}

/// Remembers where the dictionary's series are in the body.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// By series number. `UNKNOWN` counts as written in every scrape.
    written: Vec<Written>,
    /// The number of the current scrape, and of the one at the latest call of `is_mostly_used`.
    scrape: u64,
    checked: u64,
    /// The scrapes of the body, the current one last.
    scrapes: Vec<InBody>,
    /// The bytes of each of the `LabelLists`, for one scrape after the other.
    list_lens: Vec<u32>,
    /// The series of the current scrape so far.
    order: Vec<SeriesId>,
    /// The offset of each of the current target's labels, or 0 if it is not known.
    labels: Vec<u32>,
    stamp: Stamp,
}

impl Replay {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Written>() * self.written.capacity()
    }

    /// Whether at least half of the series have been written since the last call.
    pub(super) fn is_mostly_used(&mut self) -> bool {
        let since = std::mem::replace(&mut self.checked, self.scrape);
        let used = self.written.iter().filter(|series| series.scrape > since);
        2 * used.count() >= self.written.len()
    }

    pub(super) fn start_request(&mut self) {
        self.scrapes.clear();
        self.list_lens.clear();
    }

    pub(super) fn start_scrape(&mut self, timestamp_ms: i64) {
        self.scrape += 1;
        self.stamp = Stamp::new(timestamp_ms);
        self.scrapes.push(InBody {
            list_lens: self.list_lens.len(),
            timestamp_ms,
            sample_len: self.stamp.len(),
        });
        self.list_lens.push(0);
        self.order.clear();
        self.labels.clear();
    }

    /// Takes note of the dictionary's size. Returns whether the current scrape can be written.
    pub(super) fn prepare(
        &mut self,
        len: usize,
        lists: &LabelLists,
        target: &TargetLabels,
    ) -> bool {
        let first = self.scrapes[self.scrapes.len() - 1].list_lens;
        for (list, label) in &lists[self.list_lens.len() - first..] {
            let before = self.list_lens[first + usize::from(*list)];
            self.list_lens.push(match target.range(*label).len() {
                0 => LACKING,
                len => before.saturating_add(len as u32),
            });
        }
        self.labels.resize(target.ends.len(), 0);
        self.written.resize(len, Written::default());
        self.written[usize::from(UNKNOWN)].scrape = self.scrape;
        self.stamp.len() >= SAMPLE_LEN_MIN
    }

    /// Whether the target has all the labels among these symbols. Only a damaged log lacks some.
    pub(super) fn has_labels(&self, symbols: &[u16]) -> bool {
        let mut labels = symbols
            .iter()
            .filter_map(|symbol| symbol.checked_sub(LABEL));
        labels.all(|label| usize::from(label) < self.labels.len())
    }

    pub(super) fn scrape_so_far(&self) -> &[SeriesId] {
        &self.order
    }

    /// The latest value of a series.
    pub(super) fn value(&self, id: SeriesId) -> u64 {
        self.written[usize::from(id)].value
    }

    /// Writes these series with their values, up to the first that has no usable parse. Returns how
    /// many it has written.
    pub(super) fn write<S: Sink>(
        &mut self,
        sink: &mut S,
        parses: &Parses,
        (ids, values): (&[SeriesId], &[f64]),
        target: &TargetLabels,
        lists: &LabelLists,
    ) -> usize {
        let (scrape, current) = (self.scrape, self.scrapes[self.scrapes.len() - 1]);
        let mut writer = SeriesWriter {
            sink,
            target,
            lists,
            stamp: &mut self.stamp,
            labels: &mut self.labels,
            list_lens: &self.list_lens[current.list_lens..],
            written: &mut self.written,
            scrape,
            previous: self.order.last().copied().unwrap_or(UNKNOWN),
            tail_distance: 0,
        };
        let mut done = 0;
        for (id, value) in ids.iter().zip(values) {
            let Some(parse) = parses.find(*id, |parse| writer.can_write(parse)) else {
                break;
            };
            let before = writer.written[usize::from(*id)];
            let index = (self.scrapes.len() - 1).wrapping_sub((scrape - before.scrape) as usize);
            let far = match self.scrapes.get(index) {
                Some(earlier) if earlier.sample_len == current.sample_len => Far {
                    series: before,
                    list_lens: &self.list_lens[earlier.list_lens..],
                    is_simultaneous: earlier.timestamp_ms == current.timestamp_ms,
                    bits: S::FAR_BITS,
                },
                _ => Far {
                    series: before,
                    list_lens: &[],
                    is_simultaneous: false,
                    bits: u32::MAX,
                },
            };
            writer.series(*id, (parses, parse), value.to_bits(), &far);
            done += 1;
        }
        self.order.extend_from_slice(&ids[..done]);
        done
    }
}

/// The same series in an earlier scrape of the body.
struct Far<'a> {
    series: Written,
    list_lens: &'a [u32],
    /// Whether it has the same timestamp.
    is_simultaneous: bool,
    /// The estimated cost of a match against it; `u32::MAX` if there is no such series.
    bits: u32,
}

/// Writes consecutive series of the current scrape.
struct SeriesWriter<'a, S> {
    sink: &'a mut S,
    target: &'a TargetLabels,
    lists: &'a LabelLists,
    stamp: &'a mut Stamp,
    labels: &'a mut [u32],
    list_lens: &'a [u32],
    written: &'a mut [Written],
    scrape: u64,
    previous: SeriesId,
    /// The offset of the match at the end of the body, or 0 if this writer has not written one.
    tail_distance: usize,
}

impl<S: Sink> SeriesWriter<'_, S> {
    /// Whether the scrape has the series and the target labels that the parse copies.
    #[inline(always)]
    fn can_write(&self, parse: &Parse) -> bool {
        let has =
            |all: bool, id: &SeriesId| all & (self.written[usize::from(*id)].scrape == self.scrape);
        let (usual, rare) = parse.sources.split_at(3);
        usual.iter().fold(true, has)
            && (rare[0] == UNKNOWN || rare.iter().fold(true, has))
            && self.list_lens[usize::from(parse.end.list)] != LACKING
    }

    #[inline(always)]
    fn series(&mut self, id: SeriesId, parse: (&Parses, &Parse), value: u64, far: &Far<'_>) {
        let ((steps, mut literals), parse) = (parse.0.parts(parse.1), parse.1);
        let labels_len = offset(parse.end, self.list_lens);
        let first = &steps[0];
        let is_aligned = first.literal_len == 0
            && first.source != UNKNOWN
            && first.source_place == Place::default();
        let like = match u32::from(first.shortcut.bits) > far.bits {
            true => Some(far.series),
            false => is_aligned.then(|| self.written[usize::from(first.source)]),
        };
        self.header(labels_len, like);
        let sample_source = match parse.sample_source {
            UNKNOWN => self.previous,
            source => source,
        };
        let sample = self.written[usize::from(sample_source)];
        let start = self.sink.len();
        let (mut next, mut place) = (0, Place::default());
        while let Some(mut step) = steps.get(next) {
            let shortcut = step.shortcut;
            if u32::from(shortcut.bits) > far.bits {
                let source = far.series.start as usize + offset(place, far.list_lens);
                self.copy(shortcut.len.into(), source);
                literals = &literals[shortcut.literal_len.into()..];
                next += usize::from(shortcut.steps);
                step = &steps[next];
            } else if step.literal_len > 0 {
                self.sink.literal_part(literals, step.literal_len.into());
                literals = &literals[step.literal_len.into()..];
            }
            let len = start + offset(step.end, self.list_lens) - self.sink.len();
            if step.source != UNKNOWN {
                let source = self.written[usize::from(step.source)].start as usize;
                let source = if step.source == id { start } else { source };
                self.copy(len, source + offset(step.source_place, self.list_lens));
            } else if len > 0 {
                self.label(self.lists[usize::from(step.end.list)].1);
            }
            (next, place) = (next + 1, step.end);
        }
        match sample_source {
            UNKNOWN => self.sink.literal(self.stamp.with(value)),
            _ => self.sample(value, sample, far),
        }
        self.written[usize::from(id)] = Written {
            scrape: self.scrape,
            start: start as u32,
            labels_len: labels_len as u32,
            value,
        };
        self.previous = id;
    }

    /// Writes a match whose source begins at offset `source` of the body.
    #[inline(always)]
    fn copy(&mut self, len: usize, source: usize) {
        self.sink.copy(len, self.sink.len() - source);
    }

    /// Writes a series' tag and length. If its labels begin with a match against the start of the
    /// labels of `like`, that match takes the bytes that the two headers have in common.
    #[inline(always)]
    fn header(&mut self, labels_len: usize, like: Option<Written>) {
        // The source of the previous timestamp is followed by a series too.
        match self.tail_distance {
            0 => self.sink.literal_word(TAG_FIELD_1.into(), 1),
            distance => self.sink.copy(1, distance),
        }
        let (word, len) = varint_word(labels_len + self.stamp.len());
        let Some(like) = like else {
            return self.sink.literal_word(word, len);
        };
        let (other, other_len) = varint_word(like.labels_len as usize + self.stamp.len());
        if word == other {
            self.copy(len, like.start as usize - len);
        } else if len == 2 && other_len == 2 && word >> 8 == other >> 8 {
            self.sink.literal_word(word, 1);
            self.copy(1, like.start as usize - 1);
        } else {
            self.sink.literal_word(word, len);
        }
    }

    /// Writes a target label that is not part of a match.
    fn label(&mut self, label: u16) {
        let bytes = &self.target.bytes[self.target.range(label)];
        let at = self.sink.len() as u32;
        match std::mem::replace(&mut self.labels[usize::from(label)], at) {
            0 => self.sink.literal(bytes),
            source => self.copy(bytes.len(), source as usize),
        }
    }

    /// Writes a sample as a copy of that of `source`, a series of the same scrape.
    #[inline(always)]
    fn sample(&mut self, value: u64, source: Written, far: &Far<'_>) {
        let sample_of = |series: Written| (series.start + series.labels_len) as usize;
        let (at, sample_len) = (self.sink.len(), self.stamp.len());
        let distance = at - sample_of(source);
        self.tail_distance = distance;
        let different = value ^ source.value;
        if different == 0 {
            return self.sink.copy(sample_len, distance);
        }
        let low = different.trailing_zeros() as usize / 8;
        let len = 8 - low - different.leading_zeros() as usize / 8;
        let Range { start, end } = Stamp::VALUE;
        if VALUE_BYTE_BITS * len as u32 > far.bits && far.series.value == value {
            let far_distance = at - sample_of(far.series);
            self.tail_distance = if far.is_simultaneous {
                far_distance
            } else {
                distance
            };
            self.sink.copy(end, far_distance);
            return self.sink.copy(sample_len - end, self.tail_distance);
        }
        self.sink.copy(start + low, distance);
        self.sink.literal_word(value >> (8 * low), len);
        self.sink.copy(sample_len - (start + low + len), distance);
    }
}

/// The offset of `place` in a series' labels.
#[inline(always)]
fn offset(place: Place, list_lens: &[u32]) -> usize {
    usize::from(place.text) + list_lens[usize::from(place.list)] as usize
}
