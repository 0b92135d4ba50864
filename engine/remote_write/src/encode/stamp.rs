//! A pre-encoded `Sample` message with a scrape's timestamp, into which each value is patched.

use super::wire::{TAG_SAMPLES, varint_len};

/// An encoded `samples` field with a replaceable value: `0x12 len { 0x09 value:8 0x10 timestamp }`.
#[derive(Debug, Clone, Default)]
pub(crate) struct SampleStamp {
    /// The encoded field, padded for copies of a fixed size.
    bytes: [u8; 32],
    len: usize,
    pub(crate) timestamp_ms: i64,
}

impl SampleStamp {
    /// Where the value is.
    pub(crate) const VALUE: std::ops::Range<usize> = 3..11;
    /// Where the timestamp begins.
    pub(crate) const TIMESTAMP_AT: usize = 12;

    pub(crate) fn new(timestamp_ms: i64) -> Self {
        let len = 12 + varint_len(timestamp_ms as u64);
        let mut bytes = [0; 32];
        bytes[..3].copy_from_slice(&[TAG_SAMPLES, len as u8 - 2, 0x09]);
        bytes[11] = 0x10;
        for (index, byte) in bytes[12..len].iter_mut().enumerate() {
            *byte = (timestamp_ms as u64 >> (7 * index)) as u8 | 0x80;
        }
        bytes[len - 1] &= 0x7f;
        Self {
            bytes,
            len,
            timestamp_ms,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The encoded field, holding the most recently set value.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// Sets the value and returns the padded bytes and the field's length.
    #[inline]
    pub(crate) fn with_value_padded(&mut self, value_bits: u64) -> (&[u8], usize) {
        self.bytes[3..11].copy_from_slice(&value_bits.to_le_bytes());
        (&self.bytes, self.len)
    }

    #[inline]
    pub(crate) fn with_value(&mut self, value_bits: u64) -> &[u8] {
        self.bytes[3..11].copy_from_slice(&value_bits.to_le_bytes());
        &self.bytes[..self.len]
    }
}
