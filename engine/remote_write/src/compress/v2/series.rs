//! Encodes a scrape as the `timeseries` fields of a remote write 2.0 request.
//!
//! As in 1.0, every sample becomes one `TimeSeries` message: label references (including those of
//! the target's labels), one sample or native histogram, exemplars and metadata.

use super::numbers::{BlockNumbers, SymbolNumbers};
use super::symbols::Symbols;
use super::{TAG_EXEMPLAR, TAG_HISTOGRAM, TAG_REFERENCES};
use crate::compress::sink::Buffer;
use crate::compress::template::Template;
use crate::encode::stamp::SampleStamp;
use crate::encode::wire::{TAG_SAMPLES, put_bytes, put_varint, varint_len};
use crate::encode::{
    Counts, ENTRIES_PER_CHECK, Options, TargetLabels, clip_run, sendable_exemplars, tail_from, take,
};
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::{Exemplar, OptionalColumns, STALE_NAN_BITS, Scrape};
use std::ops::Range;
use std::sync::Arc;

/// The approximate size of a remote write 1.0 series excluding its labels. Used to estimate when a
/// request reaches its size limit, `Options::bytes_max`.
const SAMPLE_BYTES: usize = 40;

/// Writes the samples of a scrape whose indices are in `range`, like `encode::encode` does for
/// 1.0. Stops early at the size limit `Options::bytes_max`, at a sample that depends only on
/// the scrape and not on the symbol table.
pub(super) fn encode(
    out: &mut Buffer,
    numbers: &mut SymbolNumbers,
    scrape: &Scrape,
    target: &TargetLabels,
    range: Range<u32>,
    options: Options,
    mut template: impl FnMut(&Arc<Block>) -> Template,
) -> Counts {
    let mut counts = Counts {
        timestamp_ms_newest: i64::MIN,
        ..Counts::default()
    };
    let bytes_max = match options.bytes_max {
        0 => usize::MAX,
        bytes_max => bytes_max,
    };
    let mut bytes = 0_usize;
    let mut stamp = SampleStamp::new(scrape.timestamp_ms);
    numbers.start_scrape(target);
    let mut at = 0_u32;
    for run in scrape.layout.runs.iter().chain(&scrape.stale) {
        let Some((first, position, position_end)) = clip_run(run, &mut at, &range) else {
            continue;
        };
        if bytes >= bytes_max {
            counts.end = position;
            return counts;
        }
        let len = position_end - position;
        let own = template(&run.block);
        let references = own
            .references
            .filter(|references| u64::from(first) + u64::from(len) <= references.len().into());
        let Some(references) = references else {
            counts.malformed += len;
            continue;
        };
        let mut block = numbers.for_block(&references, target);
        let mut done = 0;
        while done < len && bytes < bytes_max {
            let part_len = (len - done).min(ENTRIES_PER_CHECK);
            let part = Part {
                scrape,
                options,
                entries: first + done..first + done + part_len,
                position: position + done,
            };
            write_part(out, &mut block, &part, &mut stamp, &mut counts);
            let start = references.label_offsets[(first + done) as usize] as usize;
            done += part_len;
            let end = references.label_offsets[(first + done) as usize] as usize;
            bytes = bytes.saturating_add(end - start + part_len as usize * SAMPLE_BYTES);
        }
        if done < len {
            counts.end = position + done;
            return counts;
        }
    }
    counts.end = range.end;
    counts
}

/// Writes one range of a scrape's series, described by `part`, to `out`.
fn write_part(
    out: &mut Buffer,
    block: &mut BlockNumbers<'_>,
    part: &Part<'_>,
    stamp: &mut SampleStamp,
    counts: &mut Counts,
) {
    let scrape = part.scrape;
    let len = part.entries.len();
    // Whether the scrape as a whole is too old; samples with their own timestamp may not be.
    let too_old = Some(scrape.timestamp_ms) < part.options.timestamp_ms_min;
    if part.position >= scrape.layout.len {
        if too_old {
            counts.too_old += len as u32;
            return;
        }
        let values = std::iter::repeat_n(STALE_NAN_BITS, len);
        return write_plain(out, block, part, values, stamp, counts);
    }
    let values = scrape.values.get(part.position as usize..);
    let values = values.unwrap_or_default();
    let values = &values[..len.min(values.len())];
    counts.malformed += (len - values.len()) as u32;
    match scrape.sides.as_deref() {
        Some(sides) => write_mixed(out, block, part, values, sides, counts),
        None if too_old => counts.too_old += values.len() as u32,
        None => {
            let values = values.iter().map(|value| value.to_bits());
            write_plain(out, block, part, values, stamp, counts);
        }
    }
}

/// Writes plain float samples that all have the scrape's timestamp.
fn write_plain(
    out: &mut Buffer,
    block: &mut BlockNumbers<'_>,
    part: &Part<'_>,
    values: impl Iterator<Item = u64>,
    stamp: &mut SampleStamp,
    counts: &mut Counts,
) {
    let mut written = 0;
    let mut dropped = 0;
    for (index, bits) in part.entries.clone().zip(values) {
        if block.is_dropped(index) {
            dropped += 1;
            continue;
        }
        let (sample, len) = stamp.with_value_padded(bits);
        block.put(out, index, sample, len);
        written += 1;
    }
    counts.relabel_dropped += dropped;
    counts.samples += written;
    if written > 0 {
        let newest = &mut counts.timestamp_ms_newest;
        *newest = (*newest).max(part.scrape.timestamp_ms);
    }
}

/// Writes samples that may have their own timestamps, histograms or exemplars.
fn write_mixed(
    out: &mut Buffer,
    block: &mut BlockNumbers<'_>,
    part: &Part<'_>,
    values: &[f64],
    sides: &OptionalColumns,
    counts: &mut Counts,
) {
    let from = part.position;
    let mut skipped = tail_from(&sides.skipped, from, |index| *index);
    let mut timestamps = tail_from(&sides.timestamps, from, |side| side.index);
    let mut starts = tail_from(&sides.start_timestamps, from, |side| side.index);
    let mut histograms = tail_from(&sides.histograms, from, |side| side.index);
    let mut exemplars = tail_from(&sides.exemplars, from, |side| side.index);
    let mut tail = Vec::with_capacity(64);
    let mut inner = Vec::new();
    for (value, offset) in values.iter().zip(0..) {
        let position = from + offset;
        let skip = take(&mut skipped, position, |index| *index).is_some();
        let explicit = take(&mut timestamps, position, |side| side.index);
        let start = take(&mut starts, position, |side| side.index);
        let histogram = take(&mut histograms, position, |side| side.index);
        let own = exemplars
            .iter()
            .take_while(|exemplar| exemplar.index == position);
        let (own_exemplars, rest) = exemplars.split_at(own.count());
        exemplars = rest;
        if skip {
            continue;
        }
        let timestamp_ms = explicit.map_or(part.scrape.timestamp_ms, |side| side.timestamp_ms);
        if Some(timestamp_ms) < part.options.timestamp_ms_min {
            counts.too_old += 1;
            continue;
        }
        let index = part.entries.start + offset;
        if block.is_dropped(index) {
            counts.relabel_dropped += 1;
            continue;
        }
        // Zero means that there is no start timestamp.
        let start_ms = start.map_or(0, |side| side.timestamp_ms);
        tail.clear();
        match histogram {
            Some(side) => {
                put_histogram(&mut tail, &side.bytes, timestamp_ms, start_ms);
                counts.histograms += 1;
            }
            None => put_sample(&mut tail, value.to_bits(), timestamp_ms, start_ms),
        }
        if part.options.exemplars {
            for exemplar in sendable_exemplars(own_exemplars) {
                put_exemplar(&mut tail, exemplar, block.symbols, &mut inner);
                counts.exemplars += 1;
            }
        }
        block.put(out, index, &tail, tail.len());
        counts.samples += 1;
        let newest = &mut counts.timestamp_ms_newest;
        *newest = (*newest).max(timestamp_ms);
    }
}

/// A range of series to be written, with the scrape they belong to.
struct Part<'a> {
    scrape: &'a Scrape,
    options: Options,
    /// The range of the series in their block.
    entries: Range<u32>,
    /// The index of the first of these series within the scrape.
    position: u32,
}

fn put_sample(out: &mut Vec<u8>, bits: u64, timestamp_ms: i64, start_ms: i64) {
    let mut len = 10 + varint_len(timestamp_ms as u64);
    if start_ms != 0 {
        len += 1 + varint_len(start_ms as u64);
    }
    out.extend_from_slice(&[TAG_SAMPLES, len as u8, 0x09]);
    out.extend_from_slice(&bits.to_le_bytes());
    out.push(0x10);
    put_varint(out, timestamp_ms as u64);
    if start_ms != 0 {
        out.push(0x18);
        put_varint(out, start_ms as u64);
    }
}

/// Appends a histogram encoded as in 1.0, plus its start timestamp (field 17) if it has one.
fn put_histogram(out: &mut Vec<u8>, bytes: &[u8], timestamp_ms: i64, start_ms: i64) {
    let mut len = bytes.len() + 1 + varint_len(timestamp_ms as u64);
    if start_ms != 0 {
        len += 2 + varint_len(start_ms as u64);
    }
    out.push(TAG_HISTOGRAM);
    put_varint(out, len as u64);
    out.extend_from_slice(bytes);
    out.push(0x78);
    put_varint(out, timestamp_ms as u64);
    if start_ms != 0 {
        out.extend_from_slice(&[0x88, 0x01]);
        put_varint(out, start_ms as u64);
    }
}

fn put_exemplar(
    out: &mut Vec<u8>,
    exemplar: &Exemplar,
    symbols: &mut Symbols,
    inner: &mut Vec<u8>,
) {
    inner.clear();
    for (name, value) in &exemplar.labels {
        put_varint(inner, symbols.number(name).into());
        put_varint(inner, symbols.number(value).into());
    }
    let labels = match inner.len() {
        0 => 0,
        len => 1 + varint_len(len as u64) + len,
    };
    let len = labels + 10 + varint_len(exemplar.timestamp_ms as u64);
    out.push(TAG_EXEMPLAR);
    put_varint(out, len as u64);
    if labels > 0 {
        put_bytes(out, TAG_REFERENCES, inner);
    }
    out.push(0x11);
    out.extend_from_slice(&exemplar.value.to_bits().to_le_bytes());
    out.push(0x18);
    put_varint(out, exemplar.timestamp_ms as u64);
}
