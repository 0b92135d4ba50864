//! Writes the sequences section of a zstd block.
//!
//! Source: RFC 8878, sections 3.1.1.3.2 and 3.1.1.5.

use super::bits::{Bits, ROOM};
use super::cost;
use super::fse::{self, Fse, SYMBOLS_MAX};
use super::literals::TableCache;
use std::hint::select_unpredictable as select;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Some literals, then a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(crate) literal_len: u32,
    /// The length of the match, at least 3.
    pub(crate) match_len: u32,
    /// The match offset: how many bytes back the match's source starts.
    pub(crate) distance: u32,
}

/// The shortest match that can be written.
const MATCH_LEN_MIN: u32 = 3;
/// One in this many sequences is sampled to decide whether new FSE tables would be better.
const LOOKS: usize = 5;

/// A zstd sequence as its literal length, offset and match length codes, and their extra bits.
#[derive(Debug, Clone, Copy, Default)]
struct Coded {
    literal: u8,
    matched: u8,
    offset: u8,
    open_len: u8,
    open: u64,
}

/// The three repeat offsets. Source: RFC 8878, section 3.1.1.5.
#[derive(Debug, Clone, Copy)]
pub(super) struct RepeatOffsets([u32; 3]);

impl Default for RepeatOffsets {
    fn default() -> Self {
        Self([1, 4, 8])
    }
}

impl RepeatOffsets {
    /// Returns zstd's `Offset_Value` for a match at `distance`, and updates the repeat offsets.
    ///
    /// It has no branches, because which offset comes next cannot be predicted.
    #[inline(always)]
    fn offset(&mut self, distance: u32, literal_len: u32) -> u32 {
        let [first, second, third] = self.0;
        // With no literals, the values 1 and 2 mean the second and third repeat offset.
        let shift = u32::from(literal_len == 0);
        let is_first = (distance == first) & (shift == 0);
        let is_second = distance == second;
        self.0 = [
            distance,
            select(is_first, second, first),
            select(is_first | is_second, third, second),
        ];
        let value = select(distance == third, 3 - shift, distance + 3);
        select(is_first, 1, select(is_second, 2 - shift, value))
    }
}

/// Finds the code whose range contains `number`. Used to build the lookup tables for short lengths.
const fn code_of(number: u32, codes: &[(u32, u32)]) -> u8 {
    let mut code = 0;
    while code + 1 < codes.len() && codes[code + 1].0 <= number {
        code += 1;
    }
    code as u8
}

/// Baseline and extra bits of each literal length code. Source: RFC 8878, section 3.1.1.3.2.1.1.
const LITERAL_CODES: [(u32, u32); 36] = codes(
    16,
    &[
        1, 1, 1, 1, 2, 2, 3, 3, 4, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
    ],
);
/// Baseline (minus `MATCH_LEN_MIN`) and extra bits of each match length code.
const MATCH_CODES: [(u32, u32); 53] = codes(
    32,
    &[
        1, 1, 1, 1, 2, 2, 3, 3, 4, 4, 5, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
    ],
);

/// Builds a table of (baseline, number of extra bits) for each length code. The first `plain` codes
/// have no extra bits, and `open` lists the number of extra bits of each remaining code.
const fn codes<const N: usize>(plain: u32, open: &[u32]) -> [(u32, u32); N] {
    let mut all = [(0, 0); N];
    let mut code = 0;
    let mut number = 0;
    while code < N {
        let len = if (code as u32) < plain {
            0
        } else {
            open[code - plain as usize]
        };
        all[code] = (number, len);
        number += 1 << len;
        code += 1;
    }
    all
}

const fn table<const N: usize>(codes: &[(u32, u32)]) -> [u8; N] {
    let mut all = [0; N];
    let mut number = 0;
    while number < N {
        all[number] = code_of(number as u32, codes);
        number += 1;
    }
    all
}

const LITERAL_TABLE: [u8; 64] = table(&LITERAL_CODES);
const MATCH_TABLE: [u8; 128] = table(&MATCH_CODES);

#[inline(always)]
fn literal_code(len: u32) -> u8 {
    let short = LITERAL_TABLE[len as usize % 64];
    select(len < 64, short, (len | 1).ilog2() as u8 + 19)
}

#[inline(always)]
fn match_code(len: u32) -> u8 {
    let short = MATCH_TABLE[len as usize % 128];
    select(len < 128, short, (len | 1).ilog2() as u8 + 36)
}

/// The current FSE table for one alphabet: literal lengths, offsets or match lengths.
#[derive(Debug, Default)]
struct Slot {
    fse: Option<Fse>,
    /// Whether the frame's previous sequences section used this table, so that it can be repeated.
    is_described: bool,
}

/// The mode that repeats the previous block's table. See `Fse::mode` for the others.
const MODE_AS_BEFORE: u8 = 3;

impl Slot {
    /// Keeps or rebuilds the FSE table, writes its description to `out` unless the previous block's
    /// table is repeated, and returns the compression mode. `looked` holds the symbol counts of a
    /// sample of the sequences, and `present` has a bit set for each symbol that occurs.
    fn choose(
        &mut self,
        looked: &mut fse::Counts,
        present: u64,
        log_max: u32,
        out: &mut Vec<u8>,
    ) -> u8 {
        for (symbol, count) in looked.iter_mut().enumerate() {
            *count += u32::from(*count == 0 && present >> symbol & 1 == 1);
        }
        let description = |fse: &Fse| (fse.description().len() as u64 * 8) << cost::SHIFT;
        let known = self.fse.as_ref().and_then(|fse| {
            let own = if self.is_described {
                0
            } else {
                description(fse)
            };
            Some(fse.cost(looked)? * LOOKS as u64 + own)
        });
        // Estimate a new table's description at 5 bits per symbol.
        let other = cost::entropy(looked) * LOOKS as u64
            + ((u64::from(present.count_ones()) * 5) << cost::SHIFT);
        let is_known = known.is_some_and(|known| known <= other + other / 64);
        if !is_known {
            self.fse = Some(Fse::new(looked, log_max));
            self.is_described = false;
        }
        if std::mem::replace(&mut self.is_described, true) {
            return MODE_AS_BEFORE;
        }
        let fse = self.fse.as_ref().expect("BUG: the FSE table was not built");
        out.extend_from_slice(fse.description());
        fse.mode()
    }
}

/// The maximum accuracy logs of the FSE tables for literal lengths, offsets and match lengths. The
/// format allows 9 for lengths, but most blocks need new tables, and those take twice as long.
const LOGS_MAX: [u32; 3] = [8, 8, 8];

/// Writes the sequences sections of successive blocks.
#[derive(Debug, Default)]
pub(super) struct SequencesCoder {
    slots: [Slot; 3],
    latest: RepeatOffsets,
    /// If the previous sequences section was precoded, the ID of its `Precoded`, whose FSE tables
    /// the decoder then still has.
    precoded: Option<u64>,
    coded: Vec<Coded>,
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
        for slot in &mut self.slots {
            slot.is_described = false;
        }
    }

    /// Whether `distance` is the most recent match offset.
    pub(super) fn is_at(&self, distance: usize) -> bool {
        self.latest.0[0] as usize == distance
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
        let [mut literals, mut offsets, mut matches] = [[0; SYMBOLS_MAX]; 3];
        let mut present = [0_u64; 3];
        if self.coded.len() < sequences.len() {
            self.coded.resize(sequences.len(), Coded::default());
        }
        let (coded, mut latest) = (&mut self.coded[..sequences.len()], self.latest);
        for (coded, one) in coded.iter_mut().zip(sequences) {
            *coded = code(one, &mut latest);
            present[0] |= 1 << coded.literal;
            present[1] |= 1 << coded.offset;
            present[2] |= 1 << coded.matched;
        }
        self.latest = latest;
        for coded in coded.iter().step_by(LOOKS) {
            literals[usize::from(coded.literal) % SYMBOLS_MAX] += 1;
            offsets[usize::from(coded.offset) % SYMBOLS_MAX] += 1;
            matches[usize::from(coded.matched) % SYMBOLS_MAX] += 1;
        }
        let modes = self.head.len();
        self.head.push(0);
        for (index, mut looked) in [literals, offsets, matches].into_iter().enumerate() {
            let slot = &mut self.slots[index];
            let mode = slot.choose(&mut looked, present[index], LOGS_MAX[index], &mut self.head);
            self.head[modes] |= mode << (6 - 2 * index);
        }
        let start = at + self.head.len();
        out[at..start].copy_from_slice(&self.head);
        let codes = self.slots.each_ref().map(|slot| slot.fse.as_ref());
        let [Some(literals), Some(offsets), Some(matches)] = codes else {
            panic!("BUG: an FSE table for the sequences is missing");
        };
        stream(coded, [literals, offsets, matches], Bits::new(out, start))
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
fn stream(coded: &[Coded], [literals, offsets, matches]: [&Fse; 3], mut bits: Bits<'_>) -> usize {
    let (last, others) = coded.split_last().expect("BUG: no sequences");
    let mut literal = literals.first(last.literal);
    let mut offset = offsets.first(last.offset);
    let mut matched = matches.first(last.matched);
    put_open(last, &mut bits);
    for one in others.iter().rev() {
        // The three states write at most 26 bits, on top of up to 7 left by the last flush, and
        // the bit writer holds 63.
        offset = offsets.next(offset, one.offset, &mut bits);
        matched = matches.next(matched, one.matched, &mut bits);
        literal = literals.next(literal, one.literal, &mut bits);
        if one.open_len > 30 {
            bits.flush();
        }
        put_open(one, &mut bits);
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
        Self::new(blocks, Some(RepeatOffsets([u32::MAX; 3])))
    }

    /// Encodes the sequences of `blocks` in advance. `latest` holds the initial repeat offsets. If
    /// it is `None`, every match repeats the most recent offset.
    fn new(blocks: &[&[Sequence]], latest: Option<RepeatOffsets>) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(0);
        let mut counts = [[0; SYMBOLS_MAX]; 3];
        let mut after = latest;
        let mut coded = |block: &&[Sequence]| {
            let one = |sequence: &Sequence| {
                let mut last = RepeatOffsets([sequence.distance; 3]);
                let coded = code(sequence, after.as_mut().unwrap_or(&mut last));
                let codes = [coded.literal, coded.offset, coded.matched];
                for (counts, code) in counts.iter_mut().zip(codes) {
                    counts[usize::from(code)] += 1;
                }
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
            let end = stream(&block, fses.each_ref(), Bits::new(&mut out, 0));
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

/// Writes the extra bits of a sequence and flushes whole bytes.
#[inline(always)]
fn put_open(one: &Coded, bits: &mut Bits<'_>) {
    if one.open_len > 48 {
        bits.put(one.open & 0xffff_ffff, 32);
        bits.flush();
        bits.put(one.open >> 32, u32::from(one.open_len) - 32);
    } else {
        bits.put(one.open, u32::from(one.open_len));
    }
    bits.flush();
}

#[inline(always)]
fn code(one: &Sequence, latest: &mut RepeatOffsets) -> Coded {
    let match_len = one.match_len - MATCH_LEN_MIN;
    let (literal, matched) = (literal_code(one.literal_len), match_code(match_len));
    let offset = latest.offset(one.distance, one.literal_len);
    let offset_len = (offset | 1).ilog2();
    let (literal_least, literal_len) = LITERAL_CODES[usize::from(literal)];
    let (match_least, match_bits) = MATCH_CODES[usize::from(matched)];
    let open = u64::from(one.literal_len - literal_least)
        | u64::from(match_len - match_least) << literal_len
        | u64::from(offset - (1 << offset_len)) << (literal_len + match_bits);
    Coded {
        literal,
        matched,
        offset: offset_len as u8,
        open_len: (literal_len + match_bits + offset_len) as u8,
        open,
    }
}
