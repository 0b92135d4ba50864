//! Implements the sixteen-byte operations with portable loops.

/// A vector of sixteen bytes.
#[derive(Clone, Copy)]
pub(crate) struct Vector([u8; 16]);

impl Vector {
    /// Loads `bytes` in their order.
    #[inline(always)]
    pub(crate) fn new(bytes: &[u8; 16]) -> Self {
        Self(*bytes)
    }

    #[inline(always)]
    fn which(self, is: impl Fn(u8) -> bool) -> Self {
        Self(self.0.map(|byte| if is(byte) { u8::MAX } else { 0 }))
    }

    /// Selects the bytes equal to `byte`.
    #[inline(always)]
    pub(crate) fn equal_to(self, byte: u8) -> Self {
        self.which(|other| other == byte)
    }

    /// Selects the bytes in `first..=last`.
    #[inline(always)]
    pub(crate) fn within(self, first: u8, last: u8) -> Self {
        self.which(|byte| (first..=last).contains(&byte))
    }

    /// Selects the ASCII letters.
    #[inline(always)]
    pub(crate) fn letters(self) -> Self {
        self.which(|byte| byte.is_ascii_alphabetic())
    }

    #[inline(always)]
    pub(crate) fn or(mut self, others: Self) -> Self {
        for (byte, other) in self.0.iter_mut().zip(others.0) {
            *byte |= other;
        }
        self
    }

    /// Packs the high bit of each byte into an integer, with the first byte in the lowest bit. The
    /// bit is set for bytes that a comparison selected and for non-ASCII bytes.
    #[inline(always)]
    pub(crate) fn bits(self) -> u32 {
        let bit = |bits, byte: &u8| bits << 1 | u32::from(byte >> 7);
        self.0.iter().rev().fold(0, bit)
    }

    /// Converts bytes `16 - to..16 - from` from ASCII digits to their values, and zeroes all other
    /// bytes.
    #[inline(always)]
    pub(crate) fn digits(mut self, from: usize, to: usize) -> Self {
        let kept = super::last_digits_mask(from)
            .iter()
            .zip(super::last_digits_mask(to));
        for (byte, (from, to)) in self.0.iter_mut().zip(kept) {
            *byte &= from ^ to;
        }
        self
    }

    /// Reads the bytes as the digits of a decimal number.
    #[inline(always)]
    pub(crate) fn number(self) -> u64 {
        let digit = |number, digit: &u8| number * 10 + u64::from(*digit);
        self.0.iter().fold(0, digit)
    }
}
