//! Body formats of remote write, and compression of whole requests with the snappy and zstd
//! libraries.

use super::zstd::{ZstdSearch, decompress};
use bytes::Bytes;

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
#[derive(Debug)]
pub struct Compressor {
    snappy: snap::raw::Encoder,
    scratch: Vec<u8>,
    zstd_search: Option<ZstdSearch>,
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
            zstd_search: None,
        }
    }

    /// Compresses `raw` with the snappy or zstd library. `raw` must be below snappy's 4 GiB limit.
    pub fn compress(&mut self, raw: &[u8], compression: Compression) -> Bytes {
        if compression == Compression::Zstd {
            let search = self.zstd_search.get_or_insert_with(ZstdSearch::new);
            return search.compress(raw);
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
}

/// Decompresses a body that this crate has made.
pub(crate) fn uncompress(body: &[u8], compression: Compression) -> Vec<u8> {
    match compression {
        Compression::Snappy => snap::raw::Decoder::new()
            .decompress_vec(body)
            .expect("BUG: a body that we compressed with snappy cannot be decompressed"),
        Compression::Zstd => decompress(body),
    }
}
