//! Body formats of remote write, and compression of whole requests with the snappy and zstd
//! libraries.

use bytes::Bytes;
use std::fmt;
use zstd::zstd_safe::{self, CParameter};

const ZSTD_LEVEL: i32 = 1;
/// The log2 of the zstd window size, large enough to hold a whole request. This gives smaller
/// output in less time than the compression level's default window.
const ZSTD_WINDOW_LOG: u32 = 23;
/// One more than the level's default, which forgets a scrape's labels before the next scrape in the
/// request repeats them.
const ZSTD_HASH_LOG: u32 = 15;
/// A bound on the uncompressed size, far above that of any request.
const CONTENT_LEN_MAX: usize = 1 << 30;

/// The protobuf message type of a request, as set by `protobuf_message`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Message {
    /// `prometheus.WriteRequest`: remote write 1.0.
    #[default]
    V1,
    /// `io.prometheus.write.v2.Request`: remote write 2.0.
    V2,
}

/// The format of a request's body: its protocol version and compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Form {
    /// The version of remote write.
    pub message: Message,
    /// The compression of the body.
    pub compression: Compression,
}

impl Form {
    /// The format of a remote write 1.0 body with this compression.
    pub fn v1(compression: Compression) -> Self {
        Self {
            message: Message::V1,
            compression,
        }
    }

    /// The format of a remote write 2.0 body with this compression.
    pub fn v2(compression: Compression) -> Self {
        Self {
            message: Message::V2,
            compression,
        }
    }
}

/// How a request's body is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// Snappy in block format: remote write as specified.
    #[default]
    Snappy,
    /// One zstd frame: VictoriaMetrics' remote write protocol.
    Zstd,
}

impl Compression {
    /// The value of `Content-Encoding`, and of a metric's `compression` label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snappy => "snappy",
            Self::Zstd => "zstd",
        }
    }
}

/// A snappy and zstd compressor that reuses its buffers between requests.
pub struct Compressor {
    snappy: snap::raw::Encoder,
    scratch: Vec<u8>,
    zstd: Option<zstd::bulk::Compressor<'static>>,
    gzip: Option<libdeflater::Compressor>,
    /// Whether it has compressed anything since the last `sweep`.
    is_used: bool,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

impl Default for Compressor {
    fn default() -> Self {
        Self::new()
    }
}

impl Compressor {
    /// A compressor that allocates at first use.
    pub fn new() -> Self {
        Self {
            snappy: snap::raw::Encoder::new(),
            scratch: Vec::new(),
            zstd: None,
            gzip: None,
            is_used: false,
        }
    }

    /// Frees the buffers unless they were used since the last call. They take megabytes, and most
    /// queues need them only for a request that is split or changes its format.
    pub(crate) fn sweep(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            *self = Self::new();
        }
    }

    /// Compresses `raw` with the snappy or zstd library. `raw` must be below snappy's 4 GiB limit.
    pub fn compress(&mut self, raw: &[u8], compression: Compression) -> Bytes {
        self.is_used = true;
        if compression == Compression::Zstd {
            let zstd = self.zstd.get_or_insert_with(zstd_context);
            // Space for the worst case is reserved only for a request that needs it.
            let is_done = [raw.len() / 4, zstd_safe::compress_bound(raw.len())]
                .iter()
                .any(|capacity| {
                    self.scratch.clear();
                    self.scratch.reserve_exact(*capacity);
                    zstd.compress_to_buffer(raw, &mut self.scratch).is_ok()
                });
            assert!(is_done, "BUG: libzstd failed to compress a request");
            return Bytes::copy_from_slice(&self.scratch);
        }
        let len_max = snap::raw::max_compress_len(raw.len());
        if self.scratch.len() < len_max {
            self.scratch.resize(len_max, 0);
        }
        let len = self
            .snappy
            .compress(raw, &mut self.scratch)
            .expect("BUG: a request is larger than snappy allows");
        Bytes::copy_from_slice(&self.scratch[..len])
    }

    pub(crate) fn gzip(&mut self, raw: &[u8]) -> Bytes {
        self.is_used = true;
        let level = libdeflater::CompressionLvl::new(1).expect("BUG: libdeflate has no level 1");
        let gzip = self
            .gzip
            .get_or_insert_with(|| libdeflater::Compressor::new(level));
        let capacities = [raw.len() / 4, gzip.gzip_compress_bound(raw.len())];
        let len = capacities.into_iter().find_map(|capacity| {
            self.scratch.resize(capacity.max(self.scratch.len()), 0);
            gzip.gzip_compress(raw, &mut self.scratch).ok()
        });
        let len = len.expect("BUG: libdeflate failed to compress a request");
        Bytes::copy_from_slice(&self.scratch[..len])
    }
}

fn zstd_context() -> zstd::bulk::Compressor<'static> {
    let context = zstd::bulk::Compressor::new(ZSTD_LEVEL);
    let mut context = context.expect("BUG: no memory for a zstd context");
    for parameter in [
        CParameter::WindowLog(ZSTD_WINDOW_LOG),
        CParameter::HashLog(ZSTD_HASH_LOG),
    ] {
        let set = context.set_parameter(parameter);
        set.expect("BUG: libzstd rejected a parameter");
    }
    context
}

/// Decompresses a body that this crate has made.
pub(crate) fn uncompress(body: &[u8], compression: Compression) -> Vec<u8> {
    match compression {
        Compression::Snappy => snap::raw::Decoder::new()
            .decompress_vec(body)
            .expect("BUG: a body that we compressed with snappy cannot be decompressed"),
        Compression::Zstd => {
            let len = zstd_safe::get_frame_content_size(body);
            let len = len.ok().flatten().unwrap_or_default() as usize;
            zstd::bulk::decompress(body, len.min(CONTENT_LEN_MAX))
                .expect("BUG: cannot decompress a zstd frame that this crate wrote")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_64;

    #[test]
    fn buffers_are_freed_once_they_are_idle() {
        let mut compressor = Compressor::new();
        compressor.compress(&[7; 1_000], Compression::Zstd);
        for is_kept in [true, false] {
            compressor.sweep();
            assert_eq!(compressor.scratch.capacity() > 0, is_kept);
            assert_eq!(compressor.zstd.is_some(), is_kept);
        }
    }

    #[test]
    fn one_compressor_takes_any_bytes_in_any_order() {
        let random = (0..20_000_u64).flat_map(|at| xxh3_64(&at.to_le_bytes()).to_le_bytes());
        let mut compressor = Compressor::new();
        for raw in [Vec::new(), vec![7; 100_000], random.collect(), vec![1]] {
            for compression in [Compression::Zstd, Compression::Snappy] {
                let body = compressor.compress(&raw, compression);
                assert!(uncompress(&body, compression) == raw);
            }
            let body = compressor.gzip(&raw);
            let encoding = ringscrape_model::otlp::Encoding::Gzip;
            assert!(crate::otlp::body::uncompress(&body, encoding, raw.len()) == Some(raw));
        }
    }
}
