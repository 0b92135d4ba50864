//! Writes the sequences section of a zstd block.
//!
//! Source: RFC 8878, sections 3.1.1.3.2 and 3.1.1.5.

use super::bits::{Bits, ROOM};
use super::codes::{Coded, EXTRA_LEN_MAX, RepeatOffsets, Sequence, code};
use super::fse::{Fse, MODE_SINGLE, SYMBOLS_MAX};
use super::literals::TableCache;
use super::tables::{MODE_AS_BEFORE, Tables};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The largest accuracy logs of the FSE tables for literal lengths, offsets and match lengths.
const LOGS_MAX: [u32; 3] = [9, 8, 9];

/// Writes the sequences sections of successive blocks.
#[derive(Debug, Default)]
pub(super) struct SequencesCoder {
    tables: [Tables; 3],
    latest: RepeatOffsets,
    /// If the previous sequences section was precoded, the ID of its `Precoded`, whose FSE tables
    /// the decoder then still has.
    precoded: Option<u64>,
    coded: Vec<Coded>,
    /// The extra bits that are too long for `coded`.
    long: Vec<u64>,
    head: Vec<u8>,
}

impl SequencesCoder {
    /// Begins a frame.
    pub(super) fn start(&mut self) {
        self.latest = RepeatOffsets::default();
        self.forget();
    }

    pub(super) fn latest(&self) -> RepeatOffsets {
        self.latest
    }

    /// Rolls back a discarded block: restores the repeat offsets and marks all tables as unwritten.
    pub(super) fn undo(&mut self, latest: RepeatOffsets) {
        self.latest = latest;
        self.forget();
    }

    fn forget(&mut self) {
        self.precoded = None;
        self.tables.iter_mut().for_each(Tables::forget);
    }

    /// Whether `distance` is the most recent match offset.
    pub(super) fn can_repeat_offset(&self, distance: usize) -> bool {
        self.latest.first() as usize == distance
    }

    /// Writes the sequences section of `block`, which was encoded in advance, at `at` and returns
    /// its end. `out` must have room for `Precoded::len` bytes.
    pub(super) fn write_precoded(
        &mut self,
        precoded: &Precoded,
        block: usize,
        out: &mut [u8],
        at: usize,
    ) -> usize {
        let Section {
            count,
            stream,
            latest,
        } = &precoded.blocks[block];
        let as_before = [MODE_AS_BEFORE << 6 | MODE_AS_BEFORE << 4 | MODE_AS_BEFORE << 2];
        let codes = match self.precoded == Some(precoded.id) {
            true => &as_before[..],
            false => &precoded.codes,
        };
        self.forget();
        self.precoded = Some(precoded.id);
        self.latest = latest.unwrap_or(self.latest);
        let mut end = at;
        for part in [count, codes, stream] {
            out[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        }
        end
    }

    /// Writes a section of at least one sequence at `at` and returns its end. `out` must have room
    /// for 16 bytes per sequence plus 512.
    #[inline(always)]
    pub(super) fn write(&mut self, sequences: &[Sequence], out: &mut [u8], at: usize) -> usize {
        self.head.clear();
        put_count(sequences.len(), &mut self.head);
        self.precoded = None;
        let mut counts = [[0; SYMBOLS_MAX]; 3];
        if self.coded.len() < sequences.len() {
            self.coded.resize(sequences.len(), Coded::default());
        }
        let (coded, mut latest) = (&mut self.coded[..sequences.len()], self.latest);
        self.long.clear();
        for (coded, one) in coded.iter_mut().zip(sequences) {
            code(one, &mut latest, (coded, &mut self.long), &mut counts);
        }
        self.latest = latest;
        if let [one] = *coded {
            return self.write_single(&one, out, at);
        }
        let modes = self.head.len();
        self.head.push(0);
        for (index, tables) in self.tables.iter_mut().enumerate() {
            let mode = tables.choose(&counts[index], LOGS_MAX[index], &mut self.head);
            self.head[modes] |= mode << (6 - 2 * index);
        }
        let start = at + self.head.len();
        out[at..start].copy_from_slice(&self.head);
        stream(
            (coded, &self.long),
            self.tables.each_ref().map(Tables::chosen),
            Bits::new(out, start),
        )
    }

    /// Writes a section of one sequence, in at most 13 bytes: each table is just its symbol.
    fn write_single(&mut self, one: &Coded, out: &mut [u8], at: usize) -> usize {
        self.forget();
        let modes = MODE_SINGLE << 6 | MODE_SINGLE << 4 | MODE_SINGLE << 2;
        let head = [1, modes, one.literal, one.offset, one.matched];
        out[at..at + head.len()].copy_from_slice(&head);
        let mut bits = Bits::new(out, at + head.len());
        put_extra(one, &self.long, &mut bits);
        bits.end_marked()
    }
}

/// Writes how many sequences follow.
fn put_count(count: usize, out: &mut Vec<u8>) {
    match count {
        ..128 => out.push(count as u8),
        128..0x7f00 => out.extend([(count >> 8) as u8 + 128, count as u8]),
        _ => {
            out.push(255);
            out.extend(((count - 0x7f00) as u16).to_le_bytes());
        }
    }
}

/// Encodes at least one sequence with the FSE tables for literal lengths, offsets and match
/// lengths. Returns the end offset.
#[inline(always)]
fn stream(
    (coded, long): (&[Coded], &[u64]),
    [literals, offsets, matches]: [&Fse; 3],
    mut bits: Bits<'_>,
) -> usize {
    let (last, others) = coded.split_last().expect("BUG: no sequences");
    let mut literal = literals.first(last.literal);
    let mut offset = offsets.first(last.offset);
    let mut matched = matches.first(last.matched);
    put_extra(last, long, &mut bits);
    for one in others.iter().rev() {
        offset = offsets.next(offset, one.offset, &mut bits);
        matched = matches.next(matched, one.matched, &mut bits);
        literal = literals.next(literal, one.literal, &mut bits);
        put_extra(one, long, &mut bits);
    }
    matches.end(matched, &mut bits);
    offsets.end(offset, &mut bits);
    bits.flush();
    literals.end(literal, &mut bits);
    bits.end_marked()
}

/// The sequences of some blocks, coded once and written many times.
#[derive(Debug)]
pub(crate) struct Precoded {
    /// Unique in this process.
    id: u64,
    /// The compression modes byte and the descriptions of the three FSE tables.
    codes: Vec<u8>,
    blocks: Vec<Section>,
    /// A cached Huffman table for the literals, or `None` if they are mostly sample values, which
    /// use the adaptive table.
    literals: Option<TableCache>,
}

/// One block's precoded sequences section, without the table descriptions in `Precoded::codes`.
#[derive(Debug)]
struct Section {
    /// The encoded number of sequences.
    count: Vec<u8>,
    /// The coded bit stream.
    stream: Vec<u8>,
    /// The repeat offsets after this block, or `None` if the block leaves them unchanged.
    latest: Option<RepeatOffsets>,
}

impl Precoded {
    /// Precodes independent blocks in which every match repeats the most recent offset. Every block
    /// must have a sequence, and every sequence must have literals.
    pub(crate) fn of_last_distance(blocks: &[&[Sequence]]) -> Self {
        Self {
            literals: None,
            ..Self::new(blocks, None)
        }
    }

    /// Precodes consecutive blocks that are valid anywhere in a frame. No match may reach back
    /// before the first block, and every block must have a sequence.
    pub(crate) fn of_any_place(blocks: &[&[Sequence]]) -> Self {
        Self::new(blocks, Some(RepeatOffsets::all(u32::MAX)))
    }

    /// Encodes the sequences of `blocks` in advance. `latest` holds the initial repeat offsets. If
    /// it is `None`, every match repeats the most recent offset.
    fn new(blocks: &[&[Sequence]], latest: Option<RepeatOffsets>) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(0);
        let mut counts = [[0; SYMBOLS_MAX]; 3];
        let (mut after, mut long) = (latest, Vec::new());
        let mut coded = |block: &&[Sequence]| {
            let one = |sequence: &Sequence| {
                let mut last = RepeatOffsets::all(sequence.distance);
                let (latest, mut coded) = (after.as_mut().unwrap_or(&mut last), Coded::default());
                code(sequence, latest, (&mut coded, &mut long), &mut counts);
                coded
            };
            (block.iter().map(one).collect(), after)
        };
        let blocks: Vec<(Vec<Coded>, _)> = blocks.iter().map(&mut coded).collect();
        let mut codes = vec![0];
        let mut index = 0;
        let fses = counts.map(|counts| {
            let fse = Fse::new(&counts, LOGS_MAX[index]);
            codes[0] |= fse.mode() << (6 - 2 * index);
            codes.extend_from_slice(fse.description());
            index += 1;
            fse
        });
        let section = |(block, latest): (Vec<Coded>, _)| {
            let mut count = Vec::new();
            put_count(block.len(), &mut count);
            let mut out = vec![0; 16 * block.len() + 2 * ROOM];
            let end = stream((&block, &long), fses.each_ref(), Bits::new(&mut out, 0));
            Section {
                count,
                stream: out[..end].to_vec(),
                latest,
            }
        };
        Self {
            id: IDS.fetch_add(1, Relaxed),
            codes,
            blocks: blocks.into_iter().map(section).collect(),
            literals: Some(TableCache::default()),
        }
    }

    /// The maximum size in bytes of a block's sequences section.
    pub(crate) fn len(&self, block: usize) -> usize {
        let Section { count, stream, .. } = &self.blocks[block];
        count.len() + self.codes.len() + stream.len()
    }

    /// The cached Huffman table for the literals, if they hardly change between uses.
    pub(super) fn literals(&self) -> Option<&TableCache> {
        self.literals.as_ref()
    }
}

/// Writes the extra bits of a sequence, after its three states, and flushes whole bytes.
#[inline(always)]
fn put_extra(one: &Coded, long: &[u64], bits: &mut Bits<'_>) {
    // The states take at most 26 of the 56 bits between two flushes.
    if one.extra_len <= EXTRA_LEN_MAX {
        bits.put(one.extra.into(), one.extra_len.into());
    } else {
        std::hint::cold_path();
        let extra = long[one.extra as usize];
        bits.flush();
        bits.put(extra % (1 << EXTRA_LEN_MAX), EXTRA_LEN_MAX.into());
        bits.flush();
        let rest_len = one.extra_len - EXTRA_LEN_MAX;
        bits.put(extra >> EXTRA_LEN_MAX, rest_len.into());
    }
    bits.flush();
}
