//! Encodes literals and matches in snappy's block format.
//!
//! Source: google/snappy, `format_description.txt`.

use super::sink::{Buffer, Mark, PART_LEN, Sink};
use crate::encode::wire::{put_varint, varint_len};
use bytes::Bytes;
use std::hint::select_unpredictable as select;

/// The longest match that one snappy copy element can encode.
const COPY_LEN_MAX: usize = 64;

/// A request in snappy's block format, without the length prefix that `finish` adds.
#[derive(Debug, Default)]
pub(super) struct SnappyStream {
    elements: Buffer,
    /// One more than the offset of the tag byte of the literal being written, or 0 if no literal is
    /// being written.
    literal: usize,
    match_len: usize,
    match_distance: usize,
    len: usize,
}

impl SnappyStream {
    /// The offset of the match at the end of the stream, or 0 if the stream ends with a literal.
    #[inline]
    pub(super) fn match_distance(&self) -> usize {
        self.match_distance
    }

    /// Appends the elements of `compressed`, a self-contained snappy block of `len` uncompressed
    /// bytes, without its length prefix.
    pub(super) fn append(&mut self, compressed: &[u8], len: usize) {
        self.end_match();
        self.end_literal();
        let (_, elements) = compressed.split_at(varint_len(len as u64).min(compressed.len()));
        self.elements.put(elements);
        self.len += len;
    }

    #[inline]
    fn begin_literal(&mut self) {
        if self.match_distance != 0 {
            self.end_match();
        }
        if self.literal == 0 {
            self.elements.reserve(1);
            // Reserve a byte for the literal's tag, which is filled in once the literal's length is
            // known.
            self.elements.put_word(0, 1);
            self.literal = self.elements.len();
        }
    }

    #[inline]
    fn end_literal(&mut self) {
        if self.literal == 0 {
            return;
        }
        let tag = self.literal - 1;
        let len = self.elements.len() - self.literal;
        self.literal = 0;
        match len {
            0 => {}
            1..=60 => self.elements.set(tag, ((len - 1) as u8) << 2),
            _ => self.end_long_literal(tag, len),
        }
    }

    /// Ends a literal of more than 60 bytes, whose length goes in extra bytes after the tag.
    #[cold]
    fn end_long_literal(&mut self, tag: usize, len: usize) {
        let bytes = (len as u32 - 1).to_le_bytes();
        let count = 4 - (len as u32 - 1).leading_zeros() as usize / 8;
        self.elements.insert(tag + 1, count);
        self.elements.set(tag, (59 + count as u8) << 2);
        for (at, byte) in bytes[..count].iter().enumerate() {
            self.elements.set(tag + 1 + at, *byte);
        }
    }

    /// Writes the pending match.
    #[inline(always)]
    fn end_match(&mut self) {
        let (len, distance) = (self.match_len, self.match_distance);
        (self.match_len, self.match_distance) = (0, 0);
        if len > 0 {
            put_match(&mut self.elements, len, distance as u64);
        }
    }
}

/// Writes a match as elements of the greatest length and a last one. It avoids branches, because
/// lengths and offsets cannot be predicted.
#[inline(always)]
fn put_match(elements: &mut Buffer, mut len: usize, distance: u64) {
    let (kind, size) = select(distance < 1 << 16, (2, 3), (3, 5));
    let element = |len: usize| kind | (len as u64 - 1) << 2 | distance << 8;
    while len > 4 * COPY_LEN_MAX {
        elements.reserve(size);
        elements.put_word(element(COPY_LEN_MAX), size);
        len -= COPY_LEN_MAX;
    }
    let (full, rest) = ((len - 1) / COPY_LEN_MAX % 4, (len - 1) % COPY_LEN_MAX + 1);
    let is_short = (4..12).contains(&rest) & (distance < 1 << 11);
    let tag = 1 | (rest as u64).wrapping_sub(4) << 2 | (distance >> 8) << 5;
    let short = (tag | (distance & 0xff) << 8, 2);
    let (last, last_size) = select(is_short, short, (element(rest), size));
    elements.put_with(|room| {
        for index in 0..3 {
            room[index * size..][..8].copy_from_slice(&element(COPY_LEN_MAX).to_le_bytes());
        }
        room[full * size..][..8].copy_from_slice(&last.to_le_bytes());
        full * size + last_size
    });
}

impl Sink for SnappyStream {
    const FAR_BITS: u32 = 36;

    #[inline]
    fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    fn literal_part(&mut self, bytes: &[u8], len: usize) {
        if len == 0 {
            return;
        }
        self.begin_literal();
        self.elements.put_part(bytes, len);
        self.len += len;
    }

    #[inline(always)]
    fn literal_word(&mut self, word: u64, len: usize) {
        self.begin_literal();
        self.elements.reserve(8);
        self.elements.put_word(word, len);
        self.len += len;
    }

    #[inline]
    fn copy(&mut self, len: usize, distance: usize) {
        debug_assert!(distance > 0 && distance <= self.len);
        if self.match_distance != distance {
            self.end_literal();
            self.end_match();
            self.match_distance = distance;
        }
        self.match_len += len;
        self.len += len;
    }

    fn marks(&mut self, marks: &[Mark], literals: &[u8]) {
        for (index, (before, mark)) in marks.iter().zip(&marks[1..]).enumerate() {
            let (literal_len, match_len) = mark.lens(before);
            let (literal_len, match_len) = (literal_len as usize, match_len as usize);
            let literals = &literals[before.literals as usize..];
            match literals.first_chunk::<PART_LEN>() {
                // The first joins what is pending.
                Some(wide) if index > 0 && literal_len <= PART_LEN => {
                    self.elements.put_with(|room| {
                        room[0] = (literal_len.wrapping_sub(1) << 2) as u8;
                        room[1..=PART_LEN].copy_from_slice(wide);
                        literal_len + usize::from(literal_len > 0)
                    });
                    put_match(&mut self.elements, match_len, mark.distance.into());
                    self.len += literal_len + match_len;
                }
                _ => {
                    self.literal_part(literals, literal_len);
                    self.copy(match_len, mark.distance as usize);
                    self.end_match();
                }
            }
        }
    }

    fn clear(&mut self) {
        self.elements.clear();
        (self.literal, self.match_len, self.match_distance, self.len) = (0, 0, 0, 0);
    }

    fn finish(&mut self) -> Bytes {
        self.end_match();
        self.end_literal();
        let mut body = Vec::with_capacity(self.elements.len() + 5);
        put_varint(&mut body, self.len as u64);
        body.extend_from_slice(self.elements.as_slice());
        self.clear();
        body.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn decoders_see_what_was_written(
            steps in prop::collection::vec((any::<bool>(), 1_usize..300, any::<u32>()), 1..60),
        ) {
            let mut stream = SnappyStream::default();
            let mut plain: Vec<u8> = Vec::new();
            for (is_copy, len, seed) in steps {
                if is_copy && !plain.is_empty() {
                    let distance = 1 + seed as usize % plain.len();
                    stream.copy(len, distance);
                    for _ in 0..len {
                        plain.push(plain[plain.len() - distance]);
                    }
                } else {
                    let len = if seed % 64 == 0 { len * 300 } else { len };
                    let bytes: Vec<u8> = (0..len).map(|n| (n as u32 ^ seed) as u8).collect();
                    if len <= 8 {
                        let mut word = [0; 8];
                        word[..len].copy_from_slice(&bytes);
                        stream.literal_word(u64::from_le_bytes(word), len);
                    } else {
                        stream.literal(&bytes);
                    }
                    plain.extend(bytes);
                }
                prop_assert_eq!(stream.len(), plain.len());
            }
            let body = stream.finish();
            let decoded = snap::raw::Decoder::new().decompress_vec(&body).unwrap();
            prop_assert_eq!(decoded, plain);
        }
    }
}
