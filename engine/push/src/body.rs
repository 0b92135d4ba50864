//! Reads a request's protocol from its headers, and decompresses its body within a size limit.

use crate::Refusal;
use std::io::Read;

/// The largest body, both compressed and decompressed. Prometheus and vmagent have the same limit.
pub const BODY_BYTES_MAX: usize = 32 << 20;
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// A request's protocol version and compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Form {
    /// Whether the request uses remote write 2.0.
    pub is_v2: bool,
    pub(crate) is_zstd: bool,
    /// Whether its `Content-Type` is not that of remote write. vmagent ignores that header.
    pub(crate) has_other_content_type: bool,
}

impl Form {
    /// Parses the headers `Content-Type` and `Content-Encoding`. Empty values mean 1.0 and snappy,
    /// as in Prometheus.
    ///
    /// # Errors
    /// The value of either header is not supported.
    pub fn new(content_type: &str, content_encoding: &str) -> Result<Self, Refusal> {
        let lower = content_type
            .to_ascii_lowercase()
            .replace([' ', '\t', '"'], "");
        let mut parts = lower.split(';');
        let is_protobuf = matches!(parts.next(), Some("" | "application/x-protobuf"));
        let is_v2 = match parts.find_map(|part| part.strip_prefix("proto=")) {
            None => false,
            Some("prometheus.writerequest") if is_protobuf => false,
            Some("io.prometheus.write.v2.request") if is_protobuf => true,
            _ => return Err(Refusal::unsupported_content_type()),
        };
        let is_zstd = match content_encoding.trim().to_ascii_lowercase().as_str() {
            "" | "snappy" => false,
            "zstd" => true,
            _ => {
                return Err(Refusal::Unsupported(format!(
                    "Content-Encoding {content_encoding:?} is not supported: use snappy or zstd"
                )));
            }
        };
        Ok(Self {
            is_v2,
            is_zstd,
            has_other_content_type: !is_protobuf,
        })
    }

    /// The format's name, as the status pages show it.
    pub fn name(self) -> &'static str {
        match (self.is_v2, self.is_zstd) {
            (false, false) => "1.0, snappy",
            (false, true) => "1.0, zstd",
            (true, false) => "2.0, snappy",
            (true, true) => "2.0, zstd",
        }
    }
}

impl Refusal {
    /// The refusal of a body that is larger than [`BODY_BYTES_MAX`].
    pub const BODY_TOO_LARGE: Self = Self::TooLarge("32 MiB, compressed or inflated");

    pub(crate) fn unsupported_content_type() -> Self {
        let text = "Content-Type is not that of remote write: use application/x-protobuf, with \
                    ;proto=io.prometheus.write.v2.Request for 2.0";
        Self::Unsupported(text.into())
    }
}

/// Decompresses request bodies, and reuses its buffers from one request to the next.
#[derive(Default)]
pub(crate) struct Decompressor {
    buffer: Vec<u8>,
    zstd: zstd::zstd_safe::DCtx<'static>,
}

impl Decompressor {
    /// Decompresses a body. Fails with `Refusal::Memory` if the result is larger than `free_bytes`.
    pub(crate) fn decompress(
        &mut self,
        body: &[u8],
        form: Form,
        free_bytes: usize,
    ) -> Result<&[u8], Refusal> {
        let check = |len: usize| match len {
            _ if len > BODY_BYTES_MAX => Err(Refusal::BODY_TOO_LARGE),
            _ if len > free_bytes => Err(Refusal::Memory),
            _ => Ok(len),
        };
        let invalid = |error: &dyn std::fmt::Display| {
            let name = if form.is_zstd {
                "zstd"
            } else {
                "snappy's block format"
            };
            Refusal::Malformed(format!("the body is not in {name}: {error}"))
        };
        if body.is_empty() {
            return Ok(&[]);
        }
        // Detect the compression from the body and not the header, because requests from vmagent's
        // disk queue may use the other one.
        if !body.starts_with(&ZSTD_MAGIC) {
            let len = check(snap::raw::decompress_len(body).map_err(|error| invalid(&error))?)?;
            self.buffer.resize(len.max(self.buffer.len()), 0);
            let inflated = snap::raw::Decoder::new().decompress(body, &mut self.buffer);
            return Ok(&self.buffer[..inflated.map_err(|error| invalid(&error))?]);
        }
        let stated = zstd::zstd_safe::get_frame_content_size(body).ok().flatten();
        self.buffer.clear();
        self.buffer.reserve(check(stated.unwrap_or(0) as usize)?);
        if stated.is_none() || self.zstd.decompress(&mut self.buffer, body).is_err() {
            // A zstd frame need not state its size, and further frames may follow it, so decompress
            // as a stream.
            let most = BODY_BYTES_MAX.min(free_bytes) as u64 + 1;
            self.buffer.clear();
            let read = zstd::Decoder::with_buffer(body)
                .and_then(|frames| frames.take(most).read_to_end(&mut self.buffer));
            read.map_err(|error| invalid(&error))?;
        }
        check(self.buffer.len())?;
        Ok(&self.buffer)
    }
}
