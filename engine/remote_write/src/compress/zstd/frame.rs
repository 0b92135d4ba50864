//! Assembles a zstd frame from blocks of literals and sequences.
//!
//! Source: RFC 8878, section 3.1.1.

use super::codes::Sequence;
use super::literals::{HEAD_LEN_MAX, LiteralsCoder};
use super::sequences::SequencesCoder;
use crate::compress::library::{Compression, uncompress};

/// The maximum uncompressed size of a zstd block.
pub(crate) const BLOCK_LEN_MAX: usize = 128 << 10;
/// The magic number and a frame header descriptor: single segment, four-byte content size.
const START: [u8; 5] = [0x28, 0xb5, 0x2f, 0xfd, 2 << 6 | 1 << 5];
const BLOCK_HEAD_LEN: usize = 3;
const BLOCK_RAW: usize = 0;
const BLOCK_CODED: usize = 2;

/// Writes successive zstd frames, keeping the entropy tables from one frame to the next.
#[derive(Debug, Default)]
pub(super) struct FrameCoder {
    literals: LiteralsCoder,
    sequences: SequencesCoder,
    /// The frame, followed by spare capacity.
    out: Vec<u8>,
    /// The number of bytes written to `out`, or 0 if no frame is open.
    at: usize,
    /// The offset of the most recent block's header.
    last: usize,
}

impl FrameCoder {
    /// Discards the frame that is being written.
    pub(super) fn clear(&mut self) {
        self.at = 0;
    }

    /// Writes a block of `len` uncompressed bytes (1 to `BLOCK_LEN_MAX`). Literals that the
    /// sequences do not consume go at the block's end. `before` is the frame's uncompressed size so
    /// far.
    pub(super) fn block(
        &mut self,
        sequences: &[Sequence],
        literals: &[u8],
        len: usize,
        before: usize,
    ) {
        if sequences.is_empty() {
            self.raw(literals);
            return;
        }
        let start = self.begin(2 * literals.len() + 16 * sequences.len() + 4 * HEAD_LEN_MAX);
        let latest = self.sequences.repeat_offsets();
        let end = self.sections(sequences, literals, start);
        if end - start < len {
            self.end(BLOCK_CODED, end);
            return;
        }
        // Compression did not shrink the block, so store it raw. Recovering its bytes requires
        // decoding the frame so far, but this happens only rarely, for short blocks.
        self.literals.start();
        self.sequences.undo(latest);
        let mut source = self.content(before);
        source.reserve(len);
        append(&mut source, sequences, literals);
        self.raw(&source[before..]);
    }

    /// Writes the literals section at `start`, then the sequences section. Returns the end offset.
    ///
    /// The work is mostly variable shifts, so using BMI2 where available saves a quarter of the
    /// time.
    fn sections(&mut self, sequences: &[Sequence], literals: &[u8], start: usize) -> usize {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("bmi2") && is_x86_feature_detected!("lzcnt") {
            // SAFETY: the CPU features that `sections_bmi2` requires were detected above.
            return unsafe { self.sections_bmi2(sequences, literals, start) };
        }
        self.sections_inline(sequences, literals, start)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "bmi2,lzcnt")]
    fn sections_bmi2(&mut self, sequences: &[Sequence], literals: &[u8], start: usize) -> usize {
        self.sections_inline(sequences, literals, start)
    }

    #[inline(always)]
    fn sections_inline(&mut self, sequences: &[Sequence], literals: &[u8], start: usize) -> usize {
        let end = self.literals.write(literals, &mut self.out, start);
        self.sequences.write(sequences, &mut self.out, end)
    }

    /// Ends the frame, whose uncompressed size is `len`, and returns it.
    pub(super) fn finish(&mut self, len: usize) -> &[u8] {
        if self.at == 0 {
            self.raw(&[]);
        }
        self.out[START.len()..][..4].copy_from_slice(&(len as u32).to_le_bytes());
        self.out[self.last] |= 1;
        let end = std::mem::take(&mut self.at);
        &self.out[..end]
    }

    /// Decompresses the frame written so far, whose uncompressed size is `len`.
    fn content(&self, len: usize) -> Vec<u8> {
        if len == 0 {
            return Vec::new();
        }
        let mut frame = self.out[..self.at].to_vec();
        frame[START.len()..][..4].copy_from_slice(&(len as u32).to_le_bytes());
        frame[self.last] |= 1;
        uncompress(&frame, Compression::Zstd)
    }

    fn raw(&mut self, source: &[u8]) {
        let start = self.begin(source.len());
        let end = start + source.len();
        self.out[start..end].copy_from_slice(source);
        self.end(BLOCK_RAW, end);
    }

    /// Reserves space for a block of at most `len` bytes. Returns the offset of its content.
    fn begin(&mut self, len: usize) -> usize {
        let capacity = self.at + START.len() + 4 + BLOCK_HEAD_LEN + len;
        if self.out.len() < capacity {
            self.out.resize(capacity, 0);
        }
        if self.at == 0 {
            self.literals.start();
            self.sequences.start();
            self.out[..START.len()].copy_from_slice(&START);
            self.at = START.len() + 4;
        }
        self.at + BLOCK_HEAD_LEN
    }

    /// Writes the header of the block whose content ends at `end`.
    fn end(&mut self, kind: usize, end: usize) {
        let head = kind << 1 | (end - self.at - BLOCK_HEAD_LEN) << 3;
        let head = &head.to_le_bytes()[..BLOCK_HEAD_LEN];
        self.out[self.at..][..BLOCK_HEAD_LEN].copy_from_slice(head);
        self.last = self.at;
        self.at = end;
    }
}

/// Decodes sequences and appends their bytes.
pub(super) fn append(out: &mut Vec<u8>, sequences: &[Sequence], mut literals: &[u8]) {
    for sequence in sequences {
        let (own, rest) = literals.split_at(sequence.literal_len as usize);
        out.extend_from_slice(own);
        literals = rest;
        let mut len = sequence.match_len as usize;
        let distance = sequence.distance as usize;
        while len > 0 {
            let part = len.min(distance);
            let from = out.len() - distance;
            out.extend_from_within(from..from + part);
            len -= part;
        }
    }
    out.extend_from_slice(literals);
}
