//! Encodes literals and matches in snappy's block format.
//!
//! Source: google/snappy, `format_description.txt`.

use super::sink::{Buffer, MatchEnd, Sink};
use crate::encode::wire::{put_varint, varint_len};
use bytes::Bytes;

/// The longest match that one snappy copy element can encode.
const COPY_LEN_MAX: usize = 64;
/// The longest match that `put_match` takes.
const MATCH_LEN_MAX: usize = 4 * COPY_LEN_MAX;
/// The longest literal that is copied with one store.
const SHORT_LEN_MAX: usize = 16;

/// An output window that is large enough that a store at any `u8` offset needs no bounds check.
type OutputWindow = [u8; 256 + 8];

/// How a copy element is encoded.
#[derive(Debug, Clone, Copy)]
struct Element {
    tag: u8,
    /// The bits of the tag that take the offset's bits from the ninth on.
    offset_mask: u8,
    size: u8,
    /// The size of an element with the same offset and the greatest length.
    full_size: u8,
}

/// For offsets of 11, 16 and 32 bits, by the length minus one.
static ELEMENTS: [[Element; COPY_LEN_MAX]; 3] = [elements(11), elements(16), elements(32)];

const fn elements(offset_bits: u32) -> [Element; COPY_LEN_MAX] {
    let (tag, size) = if offset_bits <= 16 { (2, 3) } else { (3, 5) };
    let mut all = [Element {
        tag,
        offset_mask: 0,
        size,
        full_size: size,
    }; COPY_LEN_MAX];
    let mut len = 1;
    while len <= COPY_LEN_MAX as u8 {
        let own = &mut all[len as usize - 1];
        match (offset_bits, len) {
            (11, 4..12) => {
                own.tag = 1 | (len - 4) << 2;
                own.offset_mask = 0xe0;
                own.size = 2;
            }
            _ => own.tag |= (len - 1) << 2,
        }
        len += 1;
    }
    all
}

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

    #[inline(always)]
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
        let mut left = self.match_len;
        let distance = self.match_distance as u32;
        self.match_len = 0;
        self.match_distance = 0;
        while left > 0 {
            let len = left.min(MATCH_LEN_MAX);
            let space = self
                .elements
                .spare(size_of::<OutputWindow>())
                .first_chunk_mut();
            let size = put_match(space.expect("BUG: no space for a match"), 0, len, distance);
            self.elements.advance(size);
            left -= len;
        }
    }

    /// Writes marks after the first, as long as their literals and matches are short. Returns how
    /// many. Nothing may be pending.
    fn short_marks(&mut self, marks: &[MatchEnd], literals: &[u8]) -> usize {
        let out = self.elements.spare(size_of::<OutputWindow>());
        let mut at = 0;
        let mut count = 0;
        for (before, mark) in marks.iter().zip(&marks[1..]) {
            let (literal_len, match_len) = mark.lens(before);
            let from = before.literals as usize;
            let (true, true, Some(wide), Some(space)) = (
                literal_len as usize <= SHORT_LEN_MAX,
                match_len as usize <= MATCH_LEN_MAX,
                literals.get(from..from + SHORT_LEN_MAX),
                out.get_mut(at..).and_then(<[u8]>::first_chunk_mut),
            ) else {
                break;
            };
            let space: &mut OutputWindow = space;
            let len = literal_len as u8;
            space[0] = len.wrapping_sub(1) << 2;
            space[1..=SHORT_LEN_MAX].copy_from_slice(wide);
            at += put_match(
                space,
                len + u8::from(len > 0),
                match_len as usize,
                mark.distance,
            );
            count += 1;
        }
        self.elements.advance(at);
        self.len += (marks[count].end - marks[0].end) as usize;
        count
    }
}

/// Writes a match at `at`, as elements of the greatest length and a last one, and returns its end.
/// It has no branches, because lengths and offsets cannot be predicted.
#[inline(always)]
fn put_match(space: &mut OutputWindow, at: u8, len: usize, distance: u32) -> usize {
    debug_assert!((1..=MATCH_LEN_MAX).contains(&len));
    let elements = &ELEMENTS[usize::from(distance >= 1 << 11) + usize::from(distance >= 1 << 16)];
    let full = ((len - 1) / COPY_LEN_MAX) as u8;
    let last = &elements[(len - 1) % COPY_LEN_MAX];
    let mut put = |index: u8, tag: u8| {
        let at = usize::from(at + index * last.full_size);
        let element = u64::from(distance) << 8 | u64::from(tag);
        space[at..at + 8].copy_from_slice(&element.to_le_bytes());
        at
    };
    for index in 0..3 {
        put(index, elements[COPY_LEN_MAX - 1].tag);
    }
    put(full, last.tag | (distance >> 3) as u8 & last.offset_mask) + usize::from(last.size)
}

impl Sink for SnappyStream {
    const FAR_BITS: u32 = 36;
    const REPEATS_OFFSETS: bool = false;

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

    fn write_marks(&mut self, mut marks: &[MatchEnd], literals: &[u8]) {
        while let [before, first, ..] = marks {
            // The first mark goes the slow way: it may join the pending match, or be long.
            let (literal_len, match_len) = first.lens(before);
            self.literal_part(&literals[before.literals as usize..], literal_len as usize);
            self.copy(match_len as usize, first.distance as usize);
            self.end_match();
            marks = &marks[1 + self.short_marks(&marks[1..], literals)..];
        }
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.literal = 0;
        self.match_len = 0;
        self.match_distance = 0;
        self.len = 0;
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

    #[test]
    fn marks_of_all_lengths_decode_at_the_limits_of_each_kind_of_offset() {
        let random = |at: u32| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()) as u8;
        let literals = Vec::from_iter((0..70_000).map(random));
        for distance in [1, 255, 256, 2_047, 2_048, 65_535, 65_536, 70_000] {
            let mut stream = SnappyStream::default();
            let mut plain = literals.clone();
            stream.literal(&literals);
            let mut marks = vec![MatchEnd::default()];
            let mut used = 0;
            for match_len in 3..600 {
                for literal_len in [0, 1, SHORT_LEN_MAX, SHORT_LEN_MAX + 1, 2] {
                    plain.extend(&literals[used..used + literal_len]);
                    used += literal_len;
                    (0..match_len).for_each(|_| plain.push(plain[plain.len() - distance]));
                    marks.push(MatchEnd {
                        end: (plain.len() - literals.len()) as u32,
                        literals: used as u32,
                        distance: distance as u32,
                    });
                }
            }
            stream.write_marks(&marks, &literals[..used]);
            let decoded = snap::raw::Decoder::new().decompress_vec(&stream.finish());
            assert!(decoded.unwrap() == plain, "{distance}");
        }
    }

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
