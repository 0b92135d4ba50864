//! Compresses and decompresses whole requests with libzstd.

use bytes::Bytes;
use std::fmt;

/// A bound on the uncompressed size, far above that of any request.
const CONTENT_LEN_MAX: usize = 1 << 30;
const LEVEL: i32 = 1;
/// The log2 of the zstd window size, large enough to hold a whole request. This gives smaller
/// output in less time than the compression level's default window.
const WINDOW_LOG: u32 = 23;

/// A reusable libzstd compression context.
pub(crate) struct ZstdSearch(zstd::bulk::Compressor<'static>);

impl fmt::Debug for ZstdSearch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZstdSearch").finish_non_exhaustive()
    }
}

impl ZstdSearch {
    pub(crate) fn new() -> Self {
        let mut context =
            zstd::bulk::Compressor::new(LEVEL).expect("BUG: no memory for a zstd context");
        context
            .window_log(WINDOW_LOG)
            .expect("BUG: libzstd rejected the window size");
        Self(context)
    }

    /// Compresses `raw` into one frame.
    pub(crate) fn compress(&mut self, raw: &[u8]) -> Bytes {
        let frame = self.0.compress(raw);
        frame
            .expect("BUG: libzstd failed to compress a request")
            .into()
    }
}

/// Decompresses a frame that this crate produced.
pub(crate) fn decompress(frame: &[u8]) -> Vec<u8> {
    let len = zstd::zstd_safe::get_frame_content_size(frame);
    let len = len.ok().flatten().unwrap_or_default() as usize;
    zstd::bulk::decompress(frame, len.min(CONTENT_LEN_MAX))
        .expect("BUG: cannot decompress a zstd frame that this crate wrote")
}
