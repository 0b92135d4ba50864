//! Encodes native histograms from the WAL for remote write 1.0, and detects those it cannot carry.

use super::wire::{TAG_HISTOGRAMS, put_varint, varint_len};
use ringscrape_exposition::protobuf::{Fields, zigzag};
use ringscrape_model::settings::CUSTOM_BUCKETS_SCHEMA;

/// Whether a `Histogram` message has custom buckets, which a receiver of 1.0 would misread.
pub(crate) fn has_custom_buckets(histogram: &[u8]) -> bool {
    let schema = Fields::new(histogram)
        .map_while(Result::ok)
        .find(|(field, _)| *field == 4);
    schema.is_some_and(|(_, schema)| schema.varint() == Ok(zigzag(CUSTOM_BUCKETS_SCHEMA.into())))
}

pub(crate) fn put_histogram(out: &mut Vec<u8>, bytes: &[u8], timestamp_ms: i64) {
    let len = bytes.len() + 1 + varint_len(timestamp_ms as u64);
    out.push(TAG_HISTOGRAMS);
    put_varint(out, len as u64);
    out.extend_from_slice(bytes);
    out.push(0x78);
    put_varint(out, timestamp_ms as u64);
}
