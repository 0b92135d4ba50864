//! Turns a sequence into zstd's three codes and their extra bits.
//!
//! Source: RFC 8878, sections 3.1.1.3.2.1.1 and 3.1.1.5.

use super::fse::{Counts, SYMBOLS_MAX};
use std::hint::select_unpredictable as select;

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

/// The most extra bits that a `CodedSequence` holds itself.
pub(super) const EXTRA_LEN_MAX: u8 = 30;

/// A sequence as its literal length, offset and match length codes, and their extra bits.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CodedSequence {
    pub(super) literal: u8,
    pub(super) matched: u8,
    pub(super) offset: u8,
    pub(super) extra_len: u8,
    /// The extra bits or, above `EXTRA_LEN_MAX`, their index in a list of long ones.
    pub(super) extra: u32,
}

impl CodedSequence {
    /// Adds the codes to the counts for literal lengths, offsets and match lengths.
    #[inline(always)]
    fn count(&self, [literals, offsets, matches]: &mut [Counts; 3]) {
        literals[usize::from(self.literal) % SYMBOLS_MAX] += 1;
        offsets[usize::from(self.offset) % SYMBOLS_MAX] += 1;
        matches[usize::from(self.matched) % SYMBOLS_MAX] += 1;
    }
}

/// The three repeat offsets.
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
        // With no literals, the first repeat offset cannot be named, and the values 1 and 2 mean
        // the second and the third.
        let shift = u32::from(literal_len != 0);
        let value = select(distance == third, 2 + shift, distance + 3);
        let kept = second;
        let (value, kept) = select(distance == second, (1 + shift, third), (value, kept));
        let is_first = distance == select(literal_len != 0, first, 0);
        self.0 = [
            distance,
            select(is_first, second, first),
            select(is_first, third, kept),
        ];
        select(is_first, 1, value)
    }
}

/// The code of a length, and the number of the length's low bits that follow it.
#[derive(Debug, Clone, Copy)]
struct LengthCode {
    code: u8,
    extra_len: u8,
}

/// The codes of the first `N` lengths. The first `plain` have no extra bits, and `extra` lists
/// those of the next codes.
const fn table<const N: usize>(plain: usize, extra: &[u8]) -> [LengthCode; N] {
    let mut all = [LengthCode {
        code: 0,
        extra_len: 0,
    }; N];
    let mut len = 0;
    let mut code = 0;
    while len < N {
        let extra_len = if code < plain { 0 } else { extra[code - plain] };
        all[len] = LengthCode {
            code: code as u8,
            extra_len,
        };
        len += 1;
        code += (len % (1 << extra_len) == 0) as usize;
    }
    all
}

const PLAIN_LITERAL_LENS: usize = 16;
static LITERAL_CODES: [LengthCode; 64] = table(PLAIN_LITERAL_LENS, &[1, 1, 1, 1, 2, 2, 3, 3, 4]);
/// By the length minus `MATCH_LEN_MIN`.
static MATCH_CODES: [LengthCode; 512] = table(32, &[1, 1, 1, 1, 2, 2, 3, 3, 4, 4, 5, 7, 8]);

/// The code of a length. Beyond the table it is the length's logarithm plus `shift`.
#[inline(always)]
fn length_code(len: u32, table: &[LengthCode], shift: u8) -> LengthCode {
    table.get(len as usize).copied().unwrap_or_else(|| {
        let extra_len = (len | 1).ilog2() as u8;
        LengthCode {
            code: extra_len + shift,
            extra_len,
        }
    })
}

/// Codes a sequence into `out`, and counts its codes. Long extra bits are appended to `long`.
#[inline(always)]
pub(super) fn code(
    sequence: &Sequence,
    latest: &mut RepeatOffsets,
    out: &mut CodedSequence,
    long: &mut Vec<u64>,
    counts: &mut [Counts; 3],
) {
    let offset = latest.offset(sequence.distance, sequence.literal_len);
    let match_len = sequence.match_len - MATCH_LEN_MIN;
    // The usual sequence has no extra bits for its literal length, and at most 8 for its match's.
    if sequence.literal_len < PLAIN_LITERAL_LENS as u32
        && offset < 1 << (EXTRA_LEN_MAX - 8)
        && let Some(matched) = MATCH_CODES.get(match_len as usize)
    {
        let offset_len = offset_code(offset);
        *out = CodedSequence {
            literal: sequence.literal_len as u8,
            matched: matched.code,
            offset: offset_len,
            extra_len: matched.extra_len + offset_len,
            extra: low_bits(offset, offset_len) << matched.extra_len
                | low_bits(match_len, matched.extra_len),
        };
        return out.count(counts);
    }
    code_any(sequence, offset, out, long, counts);
}

#[cold]
#[inline(never)]
fn code_any(
    sequence: &Sequence,
    offset: u32,
    out: &mut CodedSequence,
    long: &mut Vec<u64>,
    counts: &mut [Counts; 3],
) {
    let match_len = sequence.match_len - MATCH_LEN_MIN;
    let literal = length_code(sequence.literal_len, &LITERAL_CODES, 19);
    let matched = length_code(match_len, &MATCH_CODES, 36);
    let mut extra = 0;
    let mut extra_len = 0;
    for (number, len) in [
        (offset, offset_code(offset)),
        (match_len, matched.extra_len),
        (sequence.literal_len, literal.extra_len),
    ] {
        extra = extra << len | u64::from(low_bits(number, len));
        extra_len += len;
    }
    if extra_len > EXTRA_LEN_MAX {
        long.push(std::mem::replace(&mut extra, long.len() as u64));
    }
    *out = CodedSequence {
        literal: literal.code,
        matched: matched.code,
        offset: offset_code(offset),
        extra_len,
        extra: extra as u32,
    };
    out.count(counts);
}

/// Computes `ilog2` without the instruction that it would compile to, which is slow on AMD's CPUs.
#[inline(always)]
fn offset_code(offset: u32) -> u8 {
    (u32::BITS - (offset >> 1).leading_zeros()) as u8
}

#[inline(always)]
fn low_bits(number: u32, len: u8) -> u32 {
    number & ((1 << len) - 1)
}
