//! Writes the sequences section of a zstd block.
//!
//! Source: RFC 8878, sections 3.1.1.3.2 and 3.1.1.5.

use super::bits::BitWriter;
use super::codes::{CodedSequence, EXTRA_LEN_MAX, RepeatOffsets, Sequence, code};
use super::fse::{Fse, SYMBOLS_MAX};
use super::tables::Tables;

/// The largest accuracy logs of the FSE tables for literal lengths, offsets and match lengths.
const LOGS_MAX: [u32; 3] = [9, 8, 9];

/// Writes the sequences sections of successive blocks.
#[derive(Debug, Default)]
pub(super) struct SequencesCoder {
    tables: [Tables; 3],
    repeat_offsets: RepeatOffsets,
    coded: Vec<CodedSequence>,
    /// The extra bits that are too long for `coded`.
    long_extras: Vec<u64>,
    head: Vec<u8>,
}

impl SequencesCoder {
    /// Begins a frame.
    pub(super) fn start(&mut self) {
        self.repeat_offsets = RepeatOffsets::default();
        self.forget();
    }

    pub(super) fn repeat_offsets(&self) -> RepeatOffsets {
        self.repeat_offsets
    }

    /// Rolls back a discarded block: restores the repeat offsets and marks all tables as unwritten.
    pub(super) fn undo(&mut self, latest: RepeatOffsets) {
        self.repeat_offsets = latest;
        self.forget();
    }

    fn forget(&mut self) {
        self.tables.iter_mut().for_each(Tables::forget);
    }

    /// Writes a section of at least one sequence at `at` and returns its end. `out` must have space
    /// for 16 bytes per sequence plus 512.
    #[inline(always)]
    pub(super) fn write(&mut self, sequences: &[Sequence], out: &mut [u8], at: usize) -> usize {
        self.head.clear();
        put_count(sequences.len(), &mut self.head);
        let mut counts = [[0; SYMBOLS_MAX]; 3];
        if self.coded.len() < sequences.len() {
            self.coded.resize(sequences.len(), CodedSequence::default());
        }
        let coded = &mut self.coded[..sequences.len()];
        let mut latest = self.repeat_offsets;
        self.long_extras.clear();
        for (coded, sequence) in coded.iter_mut().zip(sequences) {
            code(
                sequence,
                &mut latest,
                coded,
                &mut self.long_extras,
                &mut counts,
            );
        }
        self.repeat_offsets = latest;
        let modes = self.head.len();
        self.head.push(0);
        for (index, tables) in self.tables.iter_mut().enumerate() {
            let mode = tables.choose(&counts[index], LOGS_MAX[index], &mut self.head);
            self.head[modes] |= mode << (6 - 2 * index);
        }
        let start = at + self.head.len();
        out[at..start].copy_from_slice(&self.head);
        stream(
            coded,
            &self.long_extras,
            self.tables.each_ref().map(Tables::chosen),
            BitWriter::new(out, start),
        )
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
    coded: &[CodedSequence],
    long: &[u64],
    [literals, offsets, matches]: [&Fse; 3],
    mut bits: BitWriter<'_>,
) -> usize {
    let (last, others) = coded.split_last().expect("BUG: no sequences");
    let mut literal = literals.first(last.literal);
    let mut offset = offsets.first(last.offset);
    let mut matched = matches.first(last.matched);
    put_extra(last, long, &mut bits);
    for coded in others.iter().rev() {
        offset = offsets.next(offset, coded.offset, &mut bits);
        matched = matches.next(matched, coded.matched, &mut bits);
        literal = literals.next(literal, coded.literal, &mut bits);
        put_extra(coded, long, &mut bits);
    }
    matches.end(matched, &mut bits);
    offsets.end(offset, &mut bits);
    bits.flush();
    literals.end(literal, &mut bits);
    bits.end_marked()
}

/// Writes the extra bits of a sequence, after its three states, and flushes whole bytes.
#[inline(always)]
fn put_extra(sequence: &CodedSequence, long: &[u64], bits: &mut BitWriter<'_>) {
    // The states take at most 26 of the 56 bits between two flushes.
    if sequence.extra_len <= EXTRA_LEN_MAX {
        bits.put(sequence.extra.into(), sequence.extra_len.into());
    } else {
        std::hint::cold_path();
        let extra = long[sequence.extra as usize];
        bits.flush();
        bits.put(extra % (1 << EXTRA_LEN_MAX), EXTRA_LEN_MAX.into());
        bits.flush();
        let rest_len = sequence.extra_len - EXTRA_LEN_MAX;
        bits.put(extra >> EXTRA_LEN_MAX, rest_len.into());
    }
    bits.flush();
}
