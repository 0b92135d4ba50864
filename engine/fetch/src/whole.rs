//! Inflates a complete gzip stream in one call, which is the fast path for most bodies.
//!
//! It only accepts a single member with a correct checksum and length and no header checksum. All
//! other streams go to `inflate.rs`, which reports precise errors. Deflate data that violates RFC
//! 1951 but has the right checksum may be accepted here and rejected there.

use libdeflate_sys::{
    libdeflate_alloc_decompressor, libdeflate_decompressor, libdeflate_free_decompressor,
    libdeflate_gzip_decompress_ex, libdeflate_result_LIBDEFLATE_SUCCESS,
};
use std::ptr::NonNull;

/// The size of the smallest gzip member: header, an empty block and trailer.
const MEMBER_BYTES_MIN: usize = 20;
/// Header flags that rule out this fast path: the header checksum, which is not verified here, and
/// the reserved bits.
const FLAGS_REFUSED: u8 = 0xe2;
/// The maximum compression ratio: deflate encodes at most 258 bytes in two bits (RFC 1951).
const RATIO_MAX: usize = 1032;

/// The uncompressed size (mod 2^32) from the gzip trailer, or `None` if the stream is unsuitable
/// for [`WholeGunzip`].
pub(super) fn claimed_bytes(stream: &[u8]) -> Option<usize> {
    let is_member = stream.len() >= MEMBER_BYTES_MIN
        && stream.starts_with(&[0x1f, 0x8b, 8])
        && stream[3] & FLAGS_REFUSED == 0;
    let length = stream.last_chunk().filter(|_| is_member)?;
    let bytes = u32::from_le_bytes(*length) as usize;
    (bytes <= stream.len().saturating_mul(RATIO_MAX)).then_some(bytes)
}

/// Inflates whole streams.
#[derive(Debug)]
pub(super) struct WholeGunzip {
    decompressor: NonNull<libdeflate_decompressor>,
}

impl WholeGunzip {
    /// Returns `None` if the allocation fails.
    pub(super) fn new() -> Option<WholeGunzip> {
        // SAFETY: this function has no preconditions.
        let decompressor = NonNull::new(unsafe { libdeflate_alloc_decompressor() })?;
        Some(WholeGunzip { decompressor })
    }

    /// Inflates `stream` into `content`, whose length must be `claimed_bytes`. Returns whether that
    /// succeeded. On failure `content` holds garbage.
    pub(super) fn inflate(&mut self, stream: &[u8], content: &mut [u8]) -> bool {
        let mut read = 0;
        let mut written = 0;
        // SAFETY: the decompressor is alive and borrowed exclusively (`&mut self`). The lengths
        // passed match both buffers, and the output counts go to locals that outlive the call.
        let result = unsafe {
            libdeflate_gzip_decompress_ex(
                self.decompressor.as_ptr(),
                stream.as_ptr().cast(),
                stream.len(),
                content.as_mut_ptr().cast(),
                content.len(),
                &mut read,
                &mut written,
            )
        };
        result == libdeflate_result_LIBDEFLATE_SUCCESS
            && (read, written) == (stream.len(), content.len())
    }
}

impl Drop for WholeGunzip {
    fn drop(&mut self) {
        // SAFETY: it was allocated by libdeflate and is freed only here.
        unsafe { libdeflate_free_decompressor(self.decompressor.as_ptr()) };
    }
}

// SAFETY: the decompressor is exclusively owned memory, and libdeflate has no thread-local state.
unsafe impl Send for WholeGunzip {}
