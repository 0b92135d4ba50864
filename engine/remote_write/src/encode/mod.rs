//! Encodes a scrape as the uncompressed `timeseries` fields of a remote write 1.0 request.
//!
//! Every sample becomes one `TimeSeries` message: the series' encoded labels with the target's
//! labels inserted at their placeholders, then one sample (or native histogram), then exemplars.
//! Labels come out sorted because they are stored sorted. A request is the concatenation of such
//! fields.
//!
//! Each sample costs a few short copies. The only allocation is the growth of `out`.

pub(crate) mod canary;
pub(crate) mod derive;
mod external;
pub(crate) mod families;
pub(crate) mod generations;
pub(crate) mod histograms;
pub(crate) mod labels;
pub(crate) mod merged;
pub(crate) mod metadata;
pub(crate) mod oversized;
pub(crate) mod references;
mod relabel;
pub(crate) mod replica;
pub(crate) mod share;
pub(crate) mod spread;
pub(crate) mod stamp;
mod translation;
pub(crate) mod wire;

use histograms::{has_custom_buckets, put_histogram};
use labels::SeriesLabels;
pub use labels::TargetLabels;
use ringscrape_wal::definition::{Block, Run};
use ringscrape_wal::scrape::{Exemplar, OptionalColumns, STALE_NAN_BITS, Scrape, SideTimestamp};
use stamp::SampleStamp;
use std::ops::Range;
use std::sync::Arc;
use wire::{TAG_FIELD_1, TAG_FIELD_3, field_len, put_bytes, put_label, put_varint, varint_len};

/// Options that apply to all samples of one encoding call.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Whether exemplars are written.
    pub exemplars: bool,
    /// Whether native histograms are left out.
    pub without_histograms: bool,
    /// Samples older than this (Unix ms) are left out and counted.
    pub timestamp_ms_min: Option<i64>,
    /// Encoding stops soon after this many bytes have been appended; 0 means no limit. The stopping
    /// point depends only on the content and on the start of `range`.
    pub bytes_max: usize,
}

impl Options {
    /// The length at which `bytes_max` stops an output that is `len` bytes long at first.
    pub(crate) fn len_end(self, len: usize) -> usize {
        match self.bytes_max {
            0 => usize::MAX,
            bytes_max => len.saturating_add(bytes_max),
        }
    }

    /// Whether a 1.0 request omits this histogram. Counts it if it has custom buckets, which 1.0
    /// cannot carry.
    pub(crate) fn omits(self, histogram: &[u8], counts: &mut Counts) -> bool {
        let is_custom = has_custom_buckets(histogram);
        counts.custom_buckets += u32::from(is_custom);
        is_custom || self.without_histograms
    }
}

/// Counts of the samples that an encoding call wrote or omitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// The number of `TimeSeries` messages written, one for each float sample, staleness marker or
    /// histogram.
    pub samples: u32,
    /// How many of `samples` are native histograms.
    pub histograms: u32,
    /// The number of exemplars written.
    pub exemplars: u32,
    /// Samples omitted because write relabelling dropped the series.
    pub relabel_dropped: u32,
    /// Samples omitted because they are older than `Options::timestamp_ms_min`.
    pub too_old: u32,
    /// Samples omitted because the WAL record is inconsistent with its list of series (`Layout`).
    pub malformed: u32,
    /// Histograms left out because 1.0 has no custom buckets.
    pub custom_buckets: u32,
    /// Newest timestamp written, Unix ms; meaningless if `samples` is 0.
    pub timestamp_ms_newest: i64,
    /// The index after the last sample processed. This is the end of `range`, unless `bytes_max`
    /// stopped the encoding early.
    pub end: u32,
}

impl Counts {
    fn add_plain(&mut self, written: u32, dropped: u32, timestamp_ms: i64) {
        self.relabel_dropped += dropped;
        self.samples += written;
        if written > 0 {
            self.timestamp_ms_newest = self.timestamp_ms_newest.max(timestamp_ms);
        }
    }
}

/// The size limit (`Options::bytes_max`) is checked once per this many series.
pub(crate) const ENTRIES_PER_CHECK: u32 = 256;

/// The number of samples in a scrape: its scraped values plus its staleness markers. A sample's
/// *position* is its index in that sequence.
pub fn positions(scrape: &Scrape) -> u32 {
    let stale: u32 = scrape.stale.iter().map(|run| run.to - run.from).sum();
    scrape.layout.len + stale
}

/// Appends the samples at `range` (within `0..positions(scrape)`) to `out`.
///
/// `template` is called once per `Run` (range of a block's series). It returns the relabelled block
/// to copy labels from, or `None` to use the scrape's own block. A series without labels in that
/// block is dropped.
pub fn encode(
    out: &mut Vec<u8>,
    scrape: &Scrape,
    target: &TargetLabels,
    range: Range<u32>,
    options: Options,
    mut template: impl FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> Counts {
    encode_runs(out, scrape, target, range, options, &mut template)
}

/// This function is not generic, so that it is compiled only once, and at this crate's optimisation
/// level rather than the caller's.
fn encode_runs(
    out: &mut Vec<u8>,
    scrape: &Scrape,
    target: &TargetLabels,
    range: Range<u32>,
    options: Options,
    template: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> Counts {
    let mut encoder = Encoder::new(scrape, target, options);
    let len_end = options.len_end(out.len());
    let mut at = 0_u32;
    for run in scrape.layout.runs.iter().chain(&scrape.stale) {
        let Some((first, from, to)) = clip_run(run, &mut at, &range) else {
            continue;
        };
        let own = template(&run.block);
        let block = own.as_deref().unwrap_or(&run.block);
        let capacity = len_end.saturating_sub(out.len());
        let end = encoder.encode_run(out, block, first, from..to, capacity);
        if end < to {
            return encoder.finish(end);
        }
    }
    encoder.finish(range.end)
}

/// Encodes one scrape run by run, and counts its samples.
pub(crate) struct Encoder<'a> {
    pub(crate) scrape: &'a Scrape,
    pub(crate) target: &'a TargetLabels,
    pub(crate) stamp: SampleStamp,
    options: Options,
    counts: Counts,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(scrape: &'a Scrape, target: &'a TargetLabels, options: Options) -> Self {
        Self {
            scrape,
            target,
            stamp: SampleStamp::new(scrape.timestamp_ms),
            options,
            counts: Counts {
                timestamp_ms_newest: i64::MIN,
                ..Counts::default()
            },
        }
    }

    /// Appends the samples at `positions`, whose series are those of `block` from index `first` on.
    /// Stops soon after `capacity` bytes, and returns the position after the last sample processed.
    pub(crate) fn encode_run(
        &mut self,
        out: &mut Vec<u8>,
        block: &Block,
        first: u32,
        positions: Range<u32>,
        capacity: usize,
    ) -> u32 {
        let scrape = self.scrape;
        let labels = &block.labels;
        let out_end = out.len().saturating_add(capacity);
        let mut writer = Writer {
            out,
            target: self.target,
            options: self.options,
            counts: &mut self.counts,
            stamp: &mut self.stamp,
        };
        let mut decompressed = None;
        let mut entry = first;
        let mut position = positions.start;
        while position < positions.end && writer.out.len() < out_end {
            let left = positions.end - position;
            let len = left.min(ENTRIES_PER_CHECK);
            if let Some(table) = labels.table() {
                writer.write_part(scrape, table, entry..entry + len, position);
            } else {
                let plain = decompressed.get_or_insert_with(|| labels.get_for(left));
                writer.write_part(scrape, &**plain, entry..entry + len, position);
            }
            entry += len;
            position += len;
        }
        position
    }

    /// The values at `positions`, if each is sent as one float sample with the scrape's timestamp
    /// and nothing else.
    pub(crate) fn plain_values(&self, positions: Range<u32>) -> Option<&'a [f64]> {
        let Range { start, end } = positions;
        let is_plain = |sides: &OptionalColumns| {
            let next = [
                next_index(&sides.skipped, start, |index| *index),
                next_index(&sides.timestamps, start, |side| side.index),
                next_index(&sides.histograms, start, |side| side.index),
                next_index(&sides.exemplars, start, |side| side.index)
                    .filter(|_| self.options.exemplars),
            ];
            next.into_iter().flatten().all(|index| index >= end)
        };
        let scrape = self.scrape;
        let is_plain = end <= scrape.layout.len
            && Some(scrape.timestamp_ms) >= self.options.timestamp_ms_min
            && scrape.sides.as_deref().is_none_or(is_plain);
        scrape
            .values
            .get(start as usize..end as usize)
            .filter(|_| is_plain)
    }

    /// Whether no staleness marker, histogram or exemplar is sent for `positions`.
    pub(crate) fn has_only_floats(&self, Range { start, end }: Range<u32>) -> bool {
        let has_none = |sides: &OptionalColumns| {
            let histogram = next_index(&sides.histograms, start, |side| side.index);
            let exemplar = next_index(&sides.exemplars, start, |side| side.index);
            let exemplar = exemplar.filter(|_| self.options.exemplars);
            histogram
                .into_iter()
                .chain(exemplar)
                .all(|index| index >= end)
        };
        end <= self.scrape.layout.len && self.scrape.sides.as_deref().is_none_or(has_none)
    }

    /// Returns the values at `positions`, which must have only floats, and the positions that are
    /// skipped. Fills `timestamps_ms` with one timestamp for each value, or one for all. Returns
    /// `None` if a timestamp is too old or outside `allowed_ms`, or if the record is damaged.
    pub(crate) fn floats(
        &self,
        positions: Range<u32>,
        allowed_ms: Range<i64>,
        timestamps_ms: &mut Vec<i64>,
    ) -> Option<(&'a [f64], &'a [u32])> {
        let scrape = self.scrape;
        let Range { start, end } = positions.clone();
        let values = scrape.values.get(start as usize..end as usize)?;
        let (stamped, skipped) = match scrape.sides.as_deref() {
            None => Default::default(),
            Some(sides) => (
                column_within(&sides.timestamps, &positions, |side| side.index)?,
                column_within(&sides.skipped, &positions, |index| *index)?,
            ),
        };
        timestamps_ms.clear();
        let is_alike = |side: &SideTimestamp| side.timestamp_ms == stamped[0].timestamp_ms;
        let has_one =
            stamped.is_empty() || stamped.len() == values.len() && stamped.iter().all(is_alike);
        let len = if has_one { 1 } else { values.len() };
        timestamps_ms.resize(len, scrape.timestamp_ms);
        for side in &stamped[..len.min(stamped.len())] {
            *timestamps_ms.get_mut(side.index.checked_sub(start)? as usize)? = side.timestamp_ms;
        }
        let min_ms = self
            .options
            .timestamp_ms_min
            .map_or(allowed_ms.start, |min| min.max(allowed_ms.start));
        let is_allowed = |timestamp_ms| (min_ms..allowed_ms.end).contains(timestamp_ms);
        timestamps_ms
            .iter()
            .all(is_allowed)
            .then_some((values, skipped))
    }

    /// Counts float samples that the caller has written, or that relabelling has dropped.
    pub(crate) fn count(&mut self, written: u32, dropped: u32, newest_ms: i64) {
        self.counts.add_plain(written, dropped, newest_ms);
    }

    /// Returns the counts. `end` is the position after the last sample processed.
    pub(crate) fn finish(self, end: u32) -> Counts {
        Counts { end, ..self.counts }
    }
}

/// The elements of `column` for these positions, unless they are out of order.
fn column_within<'a, T>(
    column: &'a [T],
    positions: &Range<u32>,
    index: impl Fn(&T) -> u32,
) -> Option<&'a [T]> {
    let rest = tail_from(column, positions.start, &index);
    let own = &rest[..rest.partition_point(|side| index(side) < positions.end)];
    let is_within = |side: Option<&T>| side.is_none_or(|side| positions.contains(&index(side)));
    let is_sorted = own.is_sorted_by(|a, b| index(a) < index(b));
    (is_sorted && is_within(own.first()) && is_within(own.last())).then_some(own)
}

fn next_index<T>(column: &[T], from: u32, index: impl Fn(&T) -> u32) -> Option<u32> {
    tail_from(column, from, &index).first().map(index)
}

/// Finds which series of `run` are inside `range`. `run` is a range of a block's series, the first
/// of which has index `*at` in the scrape. Returns the first such series' index in the block, and
/// the start and end indices of these series in the scrape. Advances `*at` to the end of `run`.
pub(crate) fn clip_run(run: &Run, at: &mut u32, range: &Range<u32>) -> Option<(u32, u32, u32)> {
    let start = *at;
    *at += run.to - run.from;
    let from = start.max(range.start);
    let to = (*at).min(range.end);
    (from < to).then(|| (run.from + (from - start), from, to))
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    target: &'a TargetLabels,
    options: Options,
    counts: &'a mut Counts,
    stamp: &'a mut SampleStamp,
}

impl Writer<'_> {
    /// Writes a range of a block's series, the first of which is at `position` in the scrape.
    fn write_part(
        &mut self,
        scrape: &Scrape,
        block: &impl SeriesLabels,
        entries: Range<u32>,
        position: u32,
    ) {
        let len = entries.len();
        // Whether the scrape's timestamp is older than the age limit. Samples that have their own
        // timestamp may still be recent enough.
        let too_old = Some(scrape.timestamp_ms) < self.options.timestamp_ms_min;
        let stale = position >= scrape.layout.len;
        if entries.end > block.count() {
            self.counts.malformed += len as u32;
        } else if stale && too_old {
            self.counts.too_old += len as u32;
        } else if stale {
            self.write_plain(block, entries, std::iter::repeat_n(STALE_NAN_BITS, len));
        } else {
            let values = scrape.values.get(position as usize..).unwrap_or_default();
            let values = &values[..len.min(values.len())];
            self.counts.malformed += (len - values.len()) as u32;
            match scrape.sides.as_deref() {
                Some(sides) => {
                    self.write_mixed(scrape, sides, block, entries.start, values, position)
                }
                None if too_old => self.counts.too_old += values.len() as u32,
                None => {
                    self.write_plain(block, entries, values.iter().map(|value| value.to_bits()))
                }
            }
        }
    }

    /// Writes plain float samples that all have the scrape's timestamp.
    fn write_plain(
        &mut self,
        block: &impl SeriesLabels,
        entries: Range<u32>,
        values: impl Iterator<Item = u64>,
    ) {
        let mut written = 0;
        let mut dropped = 0;
        for (entry, value_bits) in entries.zip(values) {
            if block.is_dropped(entry) {
                dropped += 1;
                continue;
            }
            let tail = self.stamp.with_value(value_bits);
            put_series(self.out, block, entry, self.target, tail);
            written += 1;
        }
        self.counts
            .add_plain(written, dropped, self.stamp.timestamp_ms);
    }

    /// Writes samples that may have their own timestamps, histograms or exemplars. `values[0]`
    /// belongs to the series at index `first` in the block and at position `from` in the scrape.
    fn write_mixed(
        &mut self,
        scrape: &Scrape,
        sides: &OptionalColumns,
        block: &impl SeriesLabels,
        first: u32,
        values: &[f64],
        from: u32,
    ) {
        let mut skipped = tail_from(&sides.skipped, from, |index| *index);
        let mut timestamps = tail_from(&sides.timestamps, from, |side| side.index);
        let mut histograms = tail_from(&sides.histograms, from, |side| side.index);
        let mut exemplars = tail_from(&sides.exemplars, from, |side| side.index);
        let mut tail = Vec::new();
        let mut stamp = self.stamp.clone();
        for (offset, value) in values.iter().enumerate() {
            let position = from + offset as u32;
            let skip = take(&mut skipped, position, |index| *index).is_some();
            let explicit = take(&mut timestamps, position, |side| side.index);
            let histogram = take(&mut histograms, position, |side| side.index);
            let count = exemplars
                .iter()
                .take_while(|exemplar| exemplar.index == position)
                .count();
            let (own_exemplars, rest) = exemplars.split_at(count);
            exemplars = rest;
            if skip || histogram.is_some_and(|side| self.options.omits(&side.bytes, self.counts)) {
                continue;
            }
            let timestamp_ms = explicit.map_or(scrape.timestamp_ms, |side| side.timestamp_ms);
            if Some(timestamp_ms) < self.options.timestamp_ms_min {
                self.counts.too_old += 1;
                continue;
            }
            let entry = first + offset as u32;
            if block.is_dropped(entry) {
                self.counts.relabel_dropped += 1;
                continue;
            }
            tail.clear();
            match histogram {
                Some(side) => {
                    put_histogram(&mut tail, &side.bytes, timestamp_ms);
                    self.counts.histograms += 1;
                }
                None => {
                    if stamp.timestamp_ms != timestamp_ms {
                        stamp = SampleStamp::new(timestamp_ms);
                    }
                    tail.extend_from_slice(stamp.with_value(value.to_bits()));
                }
            }
            if self.options.exemplars {
                for exemplar in sendable_exemplars(own_exemplars) {
                    put_exemplar(&mut tail, exemplar);
                    self.counts.exemplars += 1;
                }
            }
            put_series(self.out, block, entry, self.target, &tail);
            self.counts.samples += 1;
            let newest = &mut self.counts.timestamp_ms_newest;
            *newest = (*newest).max(timestamp_ms);
        }
    }
}

/// Appends a `timeseries` field: the labels of the series at index `entry`, then `tail`, the
/// already encoded rest of the message.
#[inline(always)]
pub(crate) fn put_series(
    out: &mut Vec<u8>,
    block: &impl SeriesLabels,
    entry: u32,
    target: &TargetLabels,
    tail: &[u8],
) {
    // Write the length after the labels have been copied, which saves a pass over them to measure
    // it. Leave two bytes for it, the usual size.
    let at = out.len() + 1;
    out.extend_from_slice(&[TAG_FIELD_1, 0, 0]);
    block.put(entry, target, out);
    out.extend_from_slice(tail);
    match out.len() - (at + 2) {
        len @ ..0x80 => {
            out.remove(at);
            out[at] = len as u8;
        }
        len @ 0x80..0x4000 => {
            out[at..at + 2].copy_from_slice(&[len as u8 | 0x80, (len >> 7) as u8])
        }
        len => {
            let mut varint = Vec::new();
            put_varint(&mut varint, len as u64);
            out.splice(at..at + 2, varint);
        }
    }
}

/// The exemplars that have labels. If an exemplar has none, Cortex discards its sample too.
pub(crate) fn sendable_exemplars(exemplars: &[Exemplar]) -> impl Iterator<Item = &Exemplar> {
    exemplars
        .iter()
        .filter(|exemplar| !exemplar.labels.is_empty())
}

pub(crate) fn put_exemplar(out: &mut Vec<u8>, exemplar: &Exemplar) {
    let label_len = |(name, value): &(Box<str>, Box<str>)| {
        field_len(field_len(name.len()) + field_len(value.len()))
    };
    let labels: usize = exemplar.labels.iter().map(label_len).sum();
    let len = labels + 9 + 1 + varint_len(exemplar.timestamp_ms as u64);
    out.push(TAG_FIELD_3);
    put_varint(out, len as u64);
    for (name, value) in &exemplar.labels {
        put_label(out, name, value);
    }
    out.push(0x11);
    out.extend_from_slice(&exemplar.value.to_bits().to_le_bytes());
    out.push(0x18);
    put_varint(out, exemplar.timestamp_ms as u64);
}

/// The elements of `column`, a sorted list of per-sample extras such as exemplars, whose sample
/// position is `from` or later.
pub(crate) fn tail_from<T>(column: &[T], from: u32, index: impl Fn(&T) -> u32) -> &[T] {
    &column[column.partition_point(|side| index(side) < from)..]
}

/// Removes and returns the first element of `column`, a sorted list of per-sample extras such as
/// exemplars, if it belongs to the sample at `position`.
pub(crate) fn take<'a, T>(
    column: &mut &'a [T],
    position: u32,
    index: impl Fn(&T) -> u32,
) -> Option<&'a T> {
    let (first, rest) = column.split_first()?;
    (index(first) == position).then(|| {
        *column = rest;
        first
    })
}

/// Appends one `metadata` field (a `MetricMetadata` message).
pub fn put_metadata(out: &mut Vec<u8>, family: &ringscrape_wal::definition::Family) {
    let mut inner = Vec::new();
    if family.kind as u8 != 0 {
        inner.extend_from_slice(&[0x08, family.kind as u8]);
    }
    for (tag, text) in [
        (0x12, &family.name),
        (0x22, &family.help),
        (0x2a, &family.unit),
    ] {
        if !text.is_empty() {
            put_bytes(&mut inner, tag, text.as_bytes());
        }
    }
    put_bytes(out, TAG_FIELD_3, &inner);
}
