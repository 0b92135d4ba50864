//! Encodes zstd blocks in advance for a list of series, with placeholders for the bytes that change
//! between scrapes.
//!
//! In the match search, the placeholders for sample values match nothing, and those for the
//! timestamp and the target's labels match only the same placeholders in other series. So the
//! matches are valid for every scrape, and only the literals need filling in.

use super::match_finder::{MatchFinder, UNIQUE};
use crate::compress::sink::Buffer;
use crate::compress::zstd::{BLOCK_LEN_MAX, Part, Precoded, Sequence, ZstdStream};
use crate::encode::TargetLabels;
use crate::encode::labels::segments;
use crate::encode::stamp::Stamp;
use crate::encode::wire::{TAG_FIELD_1, put_varint};
use ringscrape_wal::definition::{Block, Hole};
use std::ops::Range;

/// Placeholder symbols for the bytes of the target's labels start at this value.
const LABEL: u32 = 1 << 8;
/// Placeholder symbols for the bytes of the timestamp start at this value.
const TIMESTAMP: u32 = 1 << 30;
/// Approximate memory used by the Huffman table and headers of one set of zstd blocks encoded in
/// advance.
const OVERHEAD_BYTES: usize = 1_800;
/// A sentinel in `SeriesBlock::gaps`, the distances between values in the literals. It marks a
/// series that relabelling dropped, whose value is not written.
const DROPPED: u16 = u16::MAX;
/// The approximate size of a zstd block excluding its literals and sequences.
const HEAD_LEN: usize = 32;

/// Encoded series as a string of symbols. Each symbol is a constant byte, or a placeholder for a
/// byte of a value, the timestamp or a target label.
#[derive(Debug, Default)]
pub(super) struct Symbols {
    symbols: Vec<u32>,
    /// The end offset of each series in `symbols`.
    ends: Vec<usize>,
    /// The number of series that write relabelling kept.
    pub(super) samples: u32,
}

impl Symbols {
    /// Appends a range of a block's series, for targets whose labels are as long as `target`'s.
    pub(super) fn add(
        &mut self,
        block: &Block,
        entries: Range<u32>,
        target: &TargetLabels,
        stamp: &Stamp,
    ) {
        let block = block.labels.get();
        for entry in entries {
            let (bytes, holes) = block.entry(entry);
            if !bytes.is_empty() || !holes.is_empty() {
                self.record(&block.bytes, bytes, holes, target, stamp);
                self.samples += 1;
            }
            self.ends.push(self.symbols.len());
        }
    }

    fn record(
        &mut self,
        bytes: &[u8],
        own: Range<usize>,
        holes: &[Hole],
        target: &TargetLabels,
        stamp: &Stamp,
    ) {
        let label = |hole: &Hole| target.range(hole.target_label);
        let labels_len: usize = holes.iter().map(|hole| label(hole).len()).sum();
        let mut head = vec![TAG_FIELD_1];
        put_varint(&mut head, (own.len() + labels_len + stamp.len()) as u64);
        self.text(&head);
        for (text, label) in segments(own, holes) {
            self.text(&bytes[text]);
            let label = label.map_or(0..0, |label| target.range(label));
            self.symbols.extend(label.map(|from| LABEL + from as u32));
        }
        let unique = UNIQUE + 8 * self.samples;
        for (at, byte) in stamp.bytes().iter().enumerate() {
            self.symbols.push(match at {
                Stamp::TIMESTAMP_AT.. => TIMESTAMP + (at - Stamp::TIMESTAMP_AT) as u32,
                _ if Stamp::VALUE.contains(&at) => unique + (at - Stamp::VALUE.start) as u32,
                _ => u32::from(*byte),
            });
        }
    }

    fn text(&mut self, bytes: &[u8]) {
        let symbols = bytes.iter().map(|byte| u32::from(*byte));
        self.symbols.extend(symbols);
    }

    /// The uncompressed size.
    pub(super) fn len(&self) -> usize {
        self.symbols.len()
    }

    /// The start offset of a series in `symbols`.
    fn start(&self, series: usize) -> usize {
        series.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    /// Groups the series into zstd blocks, as many as fit into each. Blocks end at series
    /// boundaries, so that no value is split. Returns `None` if one series is too long for a block.
    fn blocks(&self) -> Option<Vec<Range<usize>>> {
        let mut blocks = Vec::new();
        let mut first = 0;
        for (series, end) in self.ends.iter().enumerate() {
            if end - self.start(first) > BLOCK_LEN_MAX {
                blocks.push(first..series);
                first = series;
                if end - self.start(first) > BLOCK_LEN_MAX {
                    return None;
                }
            }
        }
        blocks.push(first..self.ends.len());
        Some(blocks)
    }
}

/// Zstd blocks encoded in advance, which only need the values, timestamp and target labels filled
/// in.
#[derive(Debug)]
pub(super) struct SeriesBlocks {
    precoded: Precoded,
    blocks: Box<[SeriesBlock]>,
}

#[derive(Debug)]
struct SeriesBlock {
    /// The zstd block's literal bytes, except for those of the sample values.
    literals: Box<[u8]>,
    /// For each series, the number of literal bytes between the previous sample value and its own,
    /// or `DROPPED` if relabelling dropped the series.
    gaps: Box<[u16]>,
    /// For each literal byte of the timestamp or a target label: (offset in the literals,
    /// placeholder).
    own: Box<[(u32, u32)]>,
    /// The uncompressed size.
    len: usize,
}

impl SeriesBlocks {
    /// Encodes zstd blocks that are valid anywhere in a frame. Returns `None` if that is impossible
    /// or saves nothing.
    pub(super) fn new(records: &Symbols) -> Option<Self> {
        let mut search = MatchFinder::new(&records.symbols);
        let (mut sequences, mut blocks) = (Vec::new(), Vec::new());
        for series in records.blocks()? {
            let bytes = records.start(series.start)..records.start(series.end);
            let (found, literals) = search.block(bytes.clone());
            if found.is_empty() {
                return None;
            }
            let is_dropped = |series| records.start(series) == records.ends[series];
            let dropped = series.map(is_dropped);
            blocks.push(SeriesBlock::new(&literals, dropped, bytes.len())?);
            sequences.push(found);
        }
        let parts: Vec<&[Sequence]> = sequences.iter().map(|block| &block[..]).collect();
        let precoded = Precoded::of_any_place(&parts);
        let is_smaller = |(index, block): (usize, &SeriesBlock)| {
            let literals = block.literals.len() + Stamp::VALUE.len() * block.gaps.len();
            literals + precoded.len(index) + HEAD_LEN < block.len
        };
        blocks.iter().enumerate().all(is_smaller).then(|| Self {
            precoded,
            blocks: blocks.into(),
        })
    }

    /// Approximate bytes of memory.
    pub(super) fn cost(&self) -> usize {
        let block = |(index, block): (usize, &SeriesBlock)| {
            block.literals.len()
                + 2 * block.gaps.len()
                + 8 * block.own.len()
                + self.precoded.len(index)
        };
        OVERHEAD_BYTES + self.blocks.iter().enumerate().map(block).sum::<usize>()
    }

    /// Writes all blocks, filling in the literals. `values[0]` belongs to the first series.
    pub(super) fn write(
        &self,
        sink: &mut ZstdStream,
        (target, stamp, mut values): (&TargetLabels, &Stamp, &[f64]),
        literals: &mut Buffer,
    ) {
        for (index, block) in self.blocks.iter().enumerate() {
            self.write_block(index, sink, (target, stamp, values), literals);
            values = &values[block.gaps.len()..];
        }
    }

    fn write_block(
        &self,
        block: usize,
        sink: &mut ZstdStream,
        (target, stamp, values): (&TargetLabels, &Stamp, &[f64]),
        literals: &mut Buffer,
    ) {
        let ready = &self.blocks[block];
        literals.clear();
        let mut at = 0;
        for (gap, value) in ready.gaps.iter().zip(values) {
            if *gap != DROPPED {
                literals.put_part(&ready.literals[at..], usize::from(*gap));
                literals.put_word(value.to_bits(), Stamp::VALUE.len());
                at += usize::from(*gap);
            }
        }
        literals.put(&ready.literals[at..]);
        let timestamp = &stamp.bytes()[Stamp::TIMESTAMP_AT..];
        for (at, symbol) in &ready.own {
            let byte = match symbol.checked_sub(TIMESTAMP) {
                Some(from) => timestamp[from as usize],
                None => target.bytes[(symbol - LABEL) as usize],
            };
            literals.set(*at as usize, byte);
        }
        sink.part(Part {
            precoded: &self.precoded,
            block,
            literals: literals.as_slice(),
            len: ready.len,
        });
    }
}

impl SeriesBlock {
    /// Builds a zstd block from the symbols that are its literals. Returns `None` if too many
    /// literals lie between two sample values.
    fn new(symbols: &[u32], dropped: impl Iterator<Item = bool>, len: usize) -> Option<Self> {
        let (mut literals, mut own) = (Vec::new(), Vec::new());
        let mut values = Vec::new();
        let mut gap = 0;
        for (symbol, at) in symbols.iter().zip(0..) {
            if let Some(unique) = symbol.checked_sub(UNIQUE) {
                if unique % Stamp::VALUE.len() as u32 == 0 {
                    values.push(std::mem::take(&mut gap));
                }
                continue;
            }
            if *symbol >= LABEL {
                own.push((at, *symbol));
            }
            // Store 0 for a placeholder: it is overwritten with the real byte for each scrape.
            literals.push(u8::try_from(*symbol).unwrap_or(0));
            gap += 1;
        }
        let mut values = values.into_iter();
        let gap = |is_dropped| match is_dropped {
            true => Some(DROPPED),
            false => u16::try_from(values.next()?)
                .ok()
                .filter(|gap| *gap != DROPPED),
        };
        Some(Self {
            literals: literals.as_slice().into(),
            gaps: dropped.map(gap).collect::<Option<_>>()?,
            own: own.into(),
            len,
        })
    }
}
