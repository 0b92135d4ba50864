//! Implements the sixteen-byte operations with SSE2 instructions.

use std::arch::x86_64::{
    __m128i, _mm_add_epi8, _mm_add_epi16, _mm_and_si128, _mm_cmpeq_epi8, _mm_cvtsi128_si64,
    _mm_madd_epi16, _mm_min_epu8, _mm_movemask_epi8, _mm_mullo_epi16, _mm_or_si128,
    _mm_packs_epi32, _mm_set_epi64x, _mm_set1_epi8, _mm_set1_epi16, _mm_set1_epi32, _mm_srli_epi16,
    _mm_xor_si128,
};

/// A vector of sixteen bytes.
#[derive(Clone, Copy)]
pub(crate) struct Vector(__m128i);

impl Vector {
    /// Loads `bytes` in their order.
    #[inline(always)]
    pub(crate) fn new(bytes: &[u8; 16]) -> Self {
        let word = u128::from_le_bytes(*bytes);
        // SAFETY: x86-64 has SSE2.
        Self(unsafe { _mm_set_epi64x((word >> 64) as i64, word as i64) })
    }

    /// Selects the bytes equal to `byte`.
    #[inline(always)]
    pub(crate) fn equal_to(self, byte: u8) -> Self {
        // SAFETY: x86-64 has SSE2.
        Self(unsafe { _mm_cmpeq_epi8(self.0, _mm_set1_epi8(byte as i8)) })
    }

    /// Selects the bytes in `first..=last`.
    #[inline(always)]
    pub(crate) fn within(self, first: u8, last: u8) -> Self {
        // SAFETY: x86-64 has SSE2.
        Self(unsafe {
            let above = _mm_add_epi8(self.0, _mm_set1_epi8(first.wrapping_neg() as i8));
            let least = _mm_min_epu8(above, _mm_set1_epi8((last - first) as i8));
            _mm_cmpeq_epi8(above, least)
        })
    }

    /// Selects the ASCII letters.
    #[inline(always)]
    pub(crate) fn letters(self) -> Self {
        // SAFETY: x86-64 has SSE2.
        let lower = Self(unsafe { _mm_or_si128(self.0, _mm_set1_epi8(0x20)) });
        lower.within(b'a', b'z')
    }

    #[inline(always)]
    pub(crate) fn or(self, others: Self) -> Self {
        // SAFETY: x86-64 has SSE2.
        Self(unsafe { _mm_or_si128(self.0, others.0) })
    }

    /// Packs the high bit of each byte into an integer, with the first byte in the lowest bit. The
    /// bit is set for bytes that a comparison selected and for non-ASCII bytes.
    #[inline(always)]
    pub(crate) fn bits(self) -> u32 {
        // SAFETY: x86-64 has SSE2.
        unsafe { _mm_movemask_epi8(self.0) as u32 }
    }

    /// Converts bytes `16 - to..16 - from` from ASCII digits to their values, and zeroes all other
    /// bytes.
    #[inline(always)]
    pub(crate) fn digits(self, from: usize, to: usize) -> Self {
        let from = Self::new(super::last_digits_mask(from));
        let to = Self::new(super::last_digits_mask(to));
        // SAFETY: x86-64 has SSE2.
        Self(unsafe { _mm_and_si128(self.0, _mm_xor_si128(from.0, to.0)) })
    }

    /// Reads the bytes as the digits of a decimal number.
    #[inline(always)]
    pub(crate) fn number(self) -> u64 {
        // SAFETY: x86-64 has SSE2.
        let eights = unsafe {
            let tens = _mm_and_si128(self.0, _mm_set1_epi16(0xff));
            let tens = _mm_mullo_epi16(tens, _mm_set1_epi16(10));
            let twos = _mm_add_epi16(tens, _mm_srli_epi16(self.0, 8));
            let fours = _mm_madd_epi16(twos, _mm_set1_epi32(100 | 1 << 16));
            let fours = _mm_packs_epi32(fours, fours);
            _mm_cvtsi128_si64(_mm_madd_epi16(fours, _mm_set1_epi32(10_000 | 1 << 16))) as u64
        };
        (eights & 0xffff_ffff) * 100_000_000 + (eights >> 32)
    }
}
