//! Collects literals and matches into the blocks of one zstd frame.
//!
//! The caller supplies the matches, so the uncompressed request is never built.

use super::codes::Sequence;
use super::frame::{BLOCK_LEN_MAX, FrameCoder};
use crate::compress::sink::{Buffer, COPY_LEN_MIN, MatchEnd, Sink};
use bytes::Bytes;

/// A zstd stream that buffers one block's sequences and literals at a time.
#[derive(Debug, Default)]
pub(crate) struct ZstdStream {
    frame: FrameCoder,
    /// The sequences of the open block.
    sequences: Vec<Sequence>,
    literals: Buffer,
    /// The number of literals before the pending match.
    literal_len: usize,
    match_len: usize,
    match_distance: usize,
    /// The uncompressed bytes covered by the open block's completed sequences.
    block_len: usize,
    len: usize,
}

impl ZstdStream {
    /// Ends the open block, if there is one.
    pub(crate) fn end_block(&mut self) {
        self.end_match();
        self.cut_literals();
        if self.block_len + self.literal_len > 0 {
            self.end_block_keeping(0);
        }
    }

    #[inline(always)]
    fn end_match(&mut self) {
        let literal_len = self.literal_len;
        let match_len = self.match_len;
        if match_len == 0 {
            return;
        }
        if self.block_len + literal_len + match_len > BLOCK_LEN_MAX {
            self.cut_match();
            return;
        }
        self.push(literal_len, match_len);
        self.literal_len = 0;
        self.match_len = 0;
        self.match_distance = 0;
    }

    #[inline(always)]
    fn push(&mut self, literal_len: usize, match_len: usize) {
        debug_assert!(match_len >= 3 && self.match_distance > 0);
        self.block_len += literal_len + match_len;
        self.sequences.push(Sequence {
            distance: self.match_distance as u32,
            literal_len: literal_len as u32,
            match_len: match_len as u32,
        });
    }

    /// Splits the pending sequence, which extends beyond the end of the block, across blocks.
    #[cold]
    fn cut_match(&mut self) {
        assert!(
            self.match_len >= COPY_LEN_MIN,
            "BUG: a match is shorter than the minimum length"
        );
        self.cut_literals();
        while self.match_len > 0 {
            let capacity = BLOCK_LEN_MAX - self.block_len - self.literal_len;
            let mut part = self.match_len.min(capacity);
            let rest = self.match_len - part;
            if rest > 0 && rest < COPY_LEN_MIN {
                part = part.saturating_sub(COPY_LEN_MIN);
            }
            if part >= COPY_LEN_MIN {
                self.push(self.literal_len, part);
                self.literal_len = 0;
                self.match_len -= part;
            }
            if self.match_len > 0 {
                self.end_block_keeping(0);
            }
        }
        self.match_distance = 0;
    }

    /// Ends as many blocks as needed for the remaining buffered literals to fit into one block.
    fn cut_literals(&mut self) {
        while self.block_len + self.literal_len > BLOCK_LEN_MAX {
            self.end_block_keeping(self.block_len + self.literal_len - BLOCK_LEN_MAX);
        }
    }

    /// Ends the open block; its last `rest` literals belong to the next one.
    fn end_block_keeping(&mut self, rest: usize) {
        let len = self.block_len + self.literal_len - rest;
        let before = self.len - self.match_len - rest - len;
        let literals = self.literals.as_slice();
        let literals = &literals[..literals.len() - rest];
        self.frame.block(&self.sequences, literals, len, before);
        self.sequences.clear();
        self.literals.keep_last(rest);
        self.literal_len = rest;
        self.block_len = 0;
    }
}

impl Sink for ZstdStream {
    const FAR_BITS: u32 = 27;
    const REPEATS_OFFSETS: bool = true;

    #[inline(always)]
    fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    fn literal_part(&mut self, bytes: &[u8], len: usize) {
        if len == 0 {
            return;
        }
        self.end_match();
        self.literals.put_part(bytes, len);
        self.literal_len += len;
        self.len += len;
    }

    #[inline(always)]
    fn literal_word(&mut self, word: u64, len: usize) {
        self.end_match();
        self.literals.reserve(8);
        self.literals.put_word(word, len);
        self.literal_len += len;
        self.len += len;
    }

    #[inline(always)]
    fn copy(&mut self, len: usize, distance: usize) {
        assert!(distance <= self.len, "BUG: a match starts before the frame");
        if self.match_distance != distance {
            self.end_match();
            self.match_distance = distance;
        }
        self.match_len += len;
        self.len += len;
    }

    fn write_marks(&mut self, mut marks: &[MatchEnd], literals: &[u8]) {
        while let [before, first, rest @ ..] = marks {
            // The first mark goes the slow way: it may join the pending match, or begin a block.
            let (literal_len, match_len) = first.lens(before);
            self.literal_part(&literals[before.literals as usize..], literal_len as usize);
            self.copy(match_len as usize, first.distance as usize);
            self.end_match();
            let capacity = (BLOCK_LEN_MAX - self.block_len) as u32;
            let count = rest.partition_point(|mark| mark.end - first.end <= capacity);
            let pairs = marks[1..].iter().zip(&rest[..count]);
            self.sequences.extend(pairs.map(|(before, mark)| {
                let (literal_len, match_len) = mark.lens(before);
                Sequence {
                    literal_len,
                    match_len,
                    distance: mark.distance,
                }
            }));
            marks = &marks[1 + count..];
            let (literal_len, match_len) = marks[0].lens(first);
            self.literals
                .put(&literals[first.literals as usize..][..literal_len as usize]);
            self.block_len += (literal_len + match_len) as usize;
            self.len += (literal_len + match_len) as usize;
        }
    }

    fn clear(&mut self) {
        self.frame.clear();
        self.sequences.clear();
        self.literals.clear();
        self.literal_len = 0;
        self.match_len = 0;
        self.match_distance = 0;
        self.block_len = 0;
        self.len = 0;
    }

    fn finish(&mut self) -> Bytes {
        self.end_block();
        let body = Bytes::copy_from_slice(self.frame.finish(self.len));
        self.clear();
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Writes literals and matches to `stream` as `steps` says, and returns the uncompressed bytes.
    fn write(steps: &[(bool, usize, u32)], stream: &mut ZstdStream) -> Vec<u8> {
        let mut plain: Vec<u8> = Vec::new();
        for (is_copy, len, seed) in steps {
            let long = if seed % 16 == 0 { 500 } else { 1 };
            if *is_copy && !plain.is_empty() {
                let distance = 1 + *seed as usize % plain.len();
                let len = (*len).max(COPY_LEN_MIN) * long;
                stream.copy(len, distance);
                for _ in 0..len {
                    plain.push(plain[plain.len() - distance]);
                }
            } else {
                // Vary the number of distinct bytes, to exercise different Huffman tables.
                let mask = [0, 0x15, 0x3f, 0xff][*seed as usize / 16 % 4];
                let bytes: Vec<u8> = (0..len * long)
                    .map(|n| ((n as u32 ^ seed).wrapping_mul(0x9e37_79b1) >> 24) as u8 & mask)
                    .collect();
                stream.literal(&bytes);
                plain.extend(bytes);
            }
        }
        plain
    }

    proptest! {
        #[test]
        fn decoders_see_what_was_written(
            rounds in prop::collection::vec(
                prop::collection::vec((any::<bool>(), 1_usize..300, any::<u32>()), 1..60),
                1..4,
            ),
        ) {
            let mut stream = ZstdStream::default();
            for steps in rounds {
                let plain = write(&steps, &mut stream);
                prop_assert_eq!(stream.len(), plain.len());
                let body = stream.finish();
                prop_assert_eq!(
                    zstd::zstd_safe::get_frame_content_size(&body).unwrap(),
                    Some(plain.len() as u64)
                );
                prop_assert_eq!(zstd::bulk::decompress(&body, plain.len()).unwrap(), &plain[..]);
            }
        }
    }

    #[test]
    fn a_block_may_have_one_short_match() {
        let mut stream = ZstdStream::default();
        let steps = (0..3_000_u32).map(|n| (n % 3 > 0, (n * n % 150) as usize + 1, 16 * n * n + 1));
        let mut plain = write(&Vec::from_iter(steps), &mut stream);
        for len in 32..60 {
            let distance = 1_000 << (len % 8);
            stream.end_block();
            stream.copy(len, distance);
            stream.end_block();
            plain.extend_from_within(plain.len() - distance..plain.len() - distance + len);
        }
        assert!(zstd::bulk::decompress(&stream.finish(), plain.len()).unwrap() == plain);
    }

    #[test]
    fn a_frame_of_many_blocks_and_far_matches() {
        let mut stream = ZstdStream::default();
        let mut seed = 1_u64;
        let mut plain: Vec<u8> = Vec::new();
        while plain.len() < 9 << 20 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            stream.literal_word(seed, 8);
            plain.extend(seed.to_le_bytes());
            let distance = 1 + (seed >> 20) as usize % plain.len();
            let len = 4 + (seed >> 10) as usize % 200;
            stream.copy(len, distance);
            for _ in 0..len {
                plain.push(plain[plain.len() - distance]);
            }
        }
        let body = stream.finish();
        assert!(body.len() < plain.len() / 5, "{}", body.len());
        assert!(zstd::bulk::decompress(&body, plain.len()).unwrap() == plain);
        let mut streamed = Vec::new();
        zstd::stream::copy_decode(&body[..], &mut streamed).unwrap();
        assert!(streamed == plain);
    }
}
