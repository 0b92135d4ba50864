//! A bit writer that packs values into bytes, least significant bit first.
//!
//! zstd's entropy decoders read such a stream backwards, starting from a final marker bit.

/// A bit stream being written to `out` at offset `at`.
pub(super) struct BitWriter<'a> {
    out: &'a mut [u8],
    at: u32,
    word: u64,
    /// Bits in `word`: at most 7 after a flush.
    len: u32,
}

/// How many bytes a flush may overwrite after the end of the stream.
pub(super) const SLACK_BYTES: usize = 8;

impl<'a> BitWriter<'a> {
    pub(super) fn new(out: &'a mut [u8], at: usize) -> Self {
        Self {
            out,
            at: u32::try_from(at).expect("BUG: a bit stream begins beyond 4 GiB"),
            word: 0,
            len: 0,
        }
    }

    /// Appends `value`, which must fit in `len` bits. At most 56 bits may be put between flushes.
    #[inline(always)]
    pub(super) fn put(&mut self, value: u64, len: u32) {
        self.word |= value << self.len;
        self.len += len;
    }

    /// Writes the complete bytes of the accumulator to `out`.
    #[inline(always)]
    pub(super) fn flush(&mut self) {
        let at = self.at as usize;
        self.out[at..at + 8].copy_from_slice(&self.word.to_le_bytes());
        let bytes = self.len / 8;
        self.at += bytes;
        self.word >>= bytes * 8;
        self.len %= 8;
    }

    /// Ends a stream that is read forwards by padding its last byte with zeros. Returns the end
    /// offset.
    pub(super) fn end(mut self) -> usize {
        self.len = self.len.next_multiple_of(8);
        self.flush();
        self.at as usize
    }

    /// Ends a stream that is read backwards by appending the marker bit. Returns the end offset.
    pub(super) fn end_marked(mut self) -> usize {
        self.put(1, 1);
        self.end()
    }
}
