//! The `Sink` trait, which accepts literals and matches, and a byte buffer for its implementations.

use bytes::Bytes;

/// The shortest match that a sink takes.
pub(super) const COPY_LEN_MIN: usize = 3;
/// Literals of up to this many bytes are copied with one store, if their source is as long.
pub(super) const WIDE_COPY_LEN: usize = 32;

/// The end of a match in a list of matches, also called a *mark*. The bytes that the matches leave
/// out are literals.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MatchEnd {
    /// The number of bytes up to here, and of literals among them.
    pub(super) end: u32,
    pub(super) literals: u32,
    /// The match's offset.
    pub(super) distance: u32,
}

impl MatchEnd {
    /// The numbers of literals and of matched bytes since the mark `before`.
    #[inline(always)]
    pub(super) fn lens(&self, before: &Self) -> (u32, u32) {
        let literal_len = self.literals - before.literals;
        (literal_len, self.end - before.end - literal_len)
    }
}

/// A compressed stream that is written as a series of literals and matches.
///
/// Every match must be at least `COPY_LEN_MIN` bytes long. Adjacent `copy` calls with the same
/// `distance` merge into one match, so a single call may be shorter.
pub(super) trait Sink {
    /// The estimated bits of a match against another scrape of the request.
    const FAR_BITS: u32;
    /// Whether a match is cheap if it has the offset of the one before, however far that is.
    const REPEATS_OFFSETS: bool;

    /// The number of uncompressed bytes written so far.
    fn len(&self) -> usize;

    /// Writes `bytes[..len]` as literals.
    fn literal_part(&mut self, bytes: &[u8], len: usize);

    /// Writes `bytes` as literals.
    #[inline]
    fn literal(&mut self, bytes: &[u8]) {
        self.literal_part(bytes, bytes.len());
    }

    /// Writes the low `len` (1 to 8) bytes of `word`, the lowest first.
    fn literal_word(&mut self, word: u64, len: usize);

    /// Writes a match of `len` bytes starting `distance` bytes back. It may overlap its own output.
    fn copy(&mut self, len: usize, distance: usize);

    /// Writes the literals and matches from the first of `marks`, which must exist, to the last.
    /// `MatchEnd::literals` is an offset in `literals`.
    fn write_marks(&mut self, marks: &[MatchEnd], literals: &[u8]);

    /// Discards all that has been written.
    fn clear(&mut self);

    /// Returns the finished body and resets the stream.
    fn finish(&mut self) -> Bytes;
}

/// A byte buffer with slack after its end, so that short appends need only one fixed-size store.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
    len: usize,
}

/// The number of slack bytes that `reserve` guarantees after the end of the buffer.
const SLACK_BYTES: usize = 64;

impl Buffer {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// Returns the contents, followed by at least `SLACK_BYTES` unused bytes with arbitrary values.
    pub(super) fn padded(&mut self) -> &[u8] {
        self.reserve(0);
        &self.bytes
    }

    pub(super) fn clear(&mut self) {
        self.len = 0;
    }

    /// Forgets all but the last `len` bytes.
    pub(super) fn keep_last(&mut self, len: usize) {
        self.bytes.copy_within(self.len - len..self.len, 0);
        self.len = len;
    }

    /// Overwrites the byte at `at`.
    #[inline]
    pub(super) fn set(&mut self, at: usize, byte: u8) {
        self.bytes[at] = byte;
    }

    /// Reserves `more` bytes, plus `SLACK_BYTES`.
    #[inline]
    pub(super) fn reserve(&mut self, more: usize) {
        if self.bytes.len() < self.len + more + SLACK_BYTES {
            self.grow(more);
        }
    }

    #[cold]
    fn grow(&mut self, more: usize) {
        let len = (self.len + more + SLACK_BYTES)
            .max(self.bytes.len() * 2)
            .max(4096);
        self.bytes.resize(len, 0);
    }

    /// The bytes after the end, at least `len`, to be written and then appended with `advance`.
    #[inline(always)]
    pub(super) fn spare(&mut self, len: usize) -> &mut [u8] {
        self.reserve(len);
        &mut self.bytes[self.len..]
    }

    #[inline(always)]
    pub(super) fn advance(&mut self, len: usize) {
        self.len += len;
    }

    /// Appends the low `len` (at most 8) bytes of `word`; the space must be reserved.
    #[inline]
    pub(super) fn put_word(&mut self, word: u64, len: usize) {
        self.bytes[self.len..self.len + 8].copy_from_slice(&word.to_le_bytes());
        self.len += len;
    }

    /// Appends `bytes[..len]`, with one fixed-size copy if possible (see `WIDE_COPY_LEN`).
    #[inline]
    pub(super) fn put_part(&mut self, bytes: &[u8], len: usize) {
        match bytes.first_chunk::<WIDE_COPY_LEN>() {
            Some(wide) if len <= WIDE_COPY_LEN => {
                self.reserve(WIDE_COPY_LEN);
                self.bytes[self.len..self.len + WIDE_COPY_LEN].copy_from_slice(wide);
                self.len += len;
            }
            _ => self.put(&bytes[..len]),
        }
    }

    #[inline]
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        // Most inputs are a few digits, for which fixed-size stores are faster than `memcpy`.
        if let Some(wide) = bytes.first_chunk::<8>().filter(|_| bytes.len() <= 16) {
            let end = bytes.last_chunk::<8>().unwrap_or(wide);
            let to = self.len + bytes.len();
            self.bytes[self.len..self.len + 8].copy_from_slice(wide);
            self.bytes[to - 8..to].copy_from_slice(end);
        } else if bytes.len() < 8 {
            let mut word = 0;
            for (shift, byte) in bytes.iter().enumerate() {
                word |= u64::from(*byte) << (8 * shift);
            }
            self.bytes[self.len..self.len + 8].copy_from_slice(&word.to_le_bytes());
        } else {
            self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        }
        self.len += bytes.len();
    }

    /// Makes a gap of `gap` bytes at `at`.
    pub(super) fn insert(&mut self, at: usize, gap: usize) {
        self.reserve(gap);
        self.bytes.copy_within(at..self.len, at + gap);
        self.len += gap;
    }
}
