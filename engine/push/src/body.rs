//! Reads a request's protocol from its headers, and inflates its body within a size limit.

use crate::Refusal;
use std::io::Read;

/// The largest body, both compressed and inflated. Prometheus and vmagent have the same limit.
pub const BODY_BYTES_MAX: usize = 32 << 20;
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// A request's protocol version and compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Form {
    /// Whether it is of remote write 2.0.
    pub is_v2: bool,
    pub(crate) is_zstd: bool,
    /// Whether its `Content-Type` is not that of remote write. vmagent ignores that header.
    pub(crate) has_other_type: bool,
}

impl Form {
    /// Reads the values of the two headers. Empty ones mean 1.0 and snappy, as for Prometheus.
    ///
    /// # Errors
    /// One of them is not supported.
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
            _ => return Err(Refusal::other_type()),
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
            has_other_type: !is_protobuf,
        })
    }

    /// Its name on the pages.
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
    /// That of a body above [`BODY_BYTES_MAX`].
    pub const BODY_TOO_LARGE: Self = Self::TooLarge("32 MiB, compressed or inflated");

    pub(crate) fn other_type() -> Self {
        let text = "Content-Type is not that of remote write: use application/x-protobuf, with \
                    ;proto=io.prometheus.write.v2.Request for 2.0";
        Self::Unsupported(text.into())
    }
}

/// Keeps the buffers from one request to the next.
#[derive(Default)]
pub(crate) struct Inflater {
    buffer: Vec<u8>,
    zstd: zstd::zstd_safe::DCtx<'static>,
}

impl Inflater {
    /// Fails with `Refusal::Memory` if the result is above `room_bytes`.
    pub(crate) fn inflate(
        &mut self,
        body: &[u8],
        form: Form,
        room_bytes: usize,
    ) -> Result<&[u8], Refusal> {
        let check = |len: usize| match len {
            _ if len > BODY_BYTES_MAX => Err(Refusal::BODY_TOO_LARGE),
            _ if len > room_bytes => Err(Refusal::Memory),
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
        // The body decides, because vmagent's queue on disk may have the other compression.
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
            // A frame need not state its size, and others may follow it.
            let most = BODY_BYTES_MAX.min(room_bytes) as u64 + 1;
            self.buffer.clear();
            let read = zstd::Decoder::with_buffer(body)
                .and_then(|frames| frames.take(most).read_to_end(&mut self.buffer));
            read.map_err(|error| invalid(&error))?;
        }
        check(self.buffer.len())?;
        Ok(&self.buffer)
    }
}
