//! Compresses and decompresses OTLP messages.

use crate::compress::library::{Compression, Compressor, Form, Message};
use bytes::Bytes;
use libdeflater::Decompressor;
use ringscrape_model::otlp::Encoding;
use std::io::Read as _;

/// The placeholder for OTLP wherever a `Form` is needed, which can only describe remote write. It
/// is 2.0 because OTLP also has its metadata with the samples, and its records are not merged.
pub(crate) const FORM: Form = Form {
    message: Message::V2,
    compression: Compression::Snappy,
};

pub(crate) fn compress(raw: &[u8], encoding: Encoding, compressor: &mut Compressor) -> Bytes {
    match encoding {
        Encoding::None => Bytes::copy_from_slice(raw),
        Encoding::Zstd => compressor.compress(raw, Compression::Zstd),
        Encoding::Gzip => compressor.gzip(raw),
    }
}

/// Returns `None` if the body is damaged, or grows beyond `bytes_max`.
pub(crate) fn uncompress(body: &[u8], encoding: Encoding, bytes_max: usize) -> Option<Vec<u8>> {
    let mut raw = Vec::new();
    match encoding {
        Encoding::None => raw.extend_from_slice(body),
        Encoding::Zstd => {
            let decoder = zstd::stream::read::Decoder::with_buffer(body).ok()?;
            decoder
                .take(bytes_max as u64 + 1)
                .read_to_end(&mut raw)
                .ok()?;
        }
        Encoding::Gzip => {
            raw.resize(
                bytes_max.min(u32::from_le_bytes(*body.last_chunk()?) as usize),
                0,
            );
            Decompressor::new().gzip_decompress(body, &mut raw).ok()?;
        }
    }
    (raw.len() <= bytes_max).then_some(raw)
}
