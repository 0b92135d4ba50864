//! Writes arbitrary literals and matches with the zstd encoder, and checks that libzstd decodes the
//! same bytes.

use crate::compress::sink::{COPY_LEN_MIN, Sink};
use crate::compress::zstd::ZstdStream;

/// Bounds the uncompressed bytes of all frames of one input, as a few bytes stand for a long match.
const PLAIN_BYTES_MAX: usize = 2 << 20;

/// `data` is steps: a kind, a length and that many bytes. One encoder writes all frames, because it
/// carries its entropy tables from one to the next.
pub fn zstd_encoder(mut data: &[u8]) {
    let mut frames = Frames::default();
    while let [kind, len, rest @ ..] = data
        && frames.ended_bytes + frames.plain.len() < PLAIN_BYTES_MAX
    {
        let (bytes, rest) = rest.split_at(rest.len().min(usize::from(*len)));
        data = rest;
        match (kind % 9, bytes) {
            (0, _) => frames.literal(bytes),
            (1, _) => frames.word(&bytes[..bytes.len().min(8)]),
            (kind @ (2 | 3), &[low, middle, high, len, ..]) => {
                let distance = u32::from_le_bytes([low, middle, high, 0]) as usize;
                let factor = if kind == 2 { 1 } else { 1031 };
                frames.copy(COPY_LEN_MIN + usize::from(len) * factor, distance);
            }
            (4, _) => frames.stream.end_block(),
            (5, []) => frames.finish(),
            (5, _) => frames.discard(),
            (6, _) => frames.noise(bytes),
            (8, _) => frames.literal(&bytes.repeat(700)),
            _ => {}
        }
    }
    frames.finish();
}

/// An encoder, and the bytes that its open frame must decode to.
#[derive(Default)]
struct Frames {
    stream: ZstdStream,
    plain: Vec<u8>,
    ended_bytes: usize,
}

impl Frames {
    fn literal(&mut self, bytes: &[u8]) {
        self.stream.literal(bytes);
        self.plain.extend_from_slice(bytes);
    }

    fn word(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let mut word = [0xaa; 8];
        word[..bytes.len()].copy_from_slice(bytes);
        self.stream
            .literal_word(u64::from_le_bytes(word), bytes.len());
        self.plain.extend_from_slice(bytes);
    }

    /// Writes literals in which a few bytes are far more frequent than others, for deep Huffman
    /// trees.
    fn noise(&mut self, bytes: &[u8]) {
        let times = |byte: &u8| std::iter::repeat_n(*byte, 1 << (byte % 10));
        self.literal(&Vec::from_iter(bytes.iter().flat_map(times)));
    }

    fn copy(&mut self, len: usize, distance: usize) {
        if let Some(distance) = distance.checked_rem(self.plain.len()) {
            self.stream.copy(len, distance + 1);
            self.repeat(len, distance + 1);
        }
    }

    fn repeat(&mut self, len: usize, distance: usize) {
        let from = self.plain.len() - distance;
        let end = self.plain.len() + len;
        while self.plain.len() < end {
            let part = (end - self.plain.len()).min(self.plain.len() - from);
            self.plain.extend_from_within(from..from + part);
        }
    }

    fn finish(&mut self) {
        assert_eq!(self.stream.len(), self.plain.len());
        let frame = self.stream.finish();
        let decoded = zstd::bulk::decompress(&frame, self.plain.len());
        let decoded = decoded.expect("BUG: libzstd refuses a frame");
        assert!(decoded == self.plain, "a frame decodes to other bytes");
        self.discard();
    }

    fn discard(&mut self) {
        self.stream.clear();
        self.ended_bytes += self.plain.len();
        self.plain.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_seeds_pass() {
        zstd_encoder(include_bytes!(
            "../../../../../tests/fuzz/seeds/zstd_encoder/frames"
        ));
        zstd_encoder(include_bytes!(
            "../../../../../tests/fuzz/seeds/zstd_encoder/long"
        ));
    }

    proptest! {
        #[test]
        fn libzstd_decodes_what_was_written(
            steps in prop::collection::vec(
                (0..9_u8, prop::collection::vec(any::<u8>(), 0..12)),
                0..30,
            ),
        ) {
            let mut data = Vec::new();
            for (kind, bytes) in steps {
                data.extend([kind, bytes.len() as u8]);
                data.extend(bytes);
            }
            zstd_encoder(&data);
        }
    }
}
