//! Encodes the canary, a sample that a working receiver has no reason to refuse.
//!
//! It is a staleness marker, so no query returns it, in a series of its own, so it overtakes no
//! scraped sample.

use super::wire::{TAG_FIELD_1, TAG_SAMPLES, get_label, put_bytes, put_label, put_varint};
use ringscrape_model::labels::Labels;
use ringscrape_wal::scrape::STALE_NAN_BITS;

pub(crate) const NAME: &str = "ringscrape_canary";

/// A 1.0 request with the canary. Of the labels of a `refused` series, it has those by which
/// a receiver may refuse a whole sender: the external ones, and those of an HA tracker.
pub(crate) fn request(refused: &[u8], external: &Labels, timestamp_ms: i64) -> Vec<u8> {
    let (mut at, mut labels) = (0, vec![("__name__", NAME)]);
    while let Ok((name, value)) = get_label(refused, &mut at) {
        let is_external = name != "__name__" && external.iter().any(|(own, _)| own == name);
        if is_external || matches!(name, "cluster" | "__replica__") {
            labels.push((name, value));
        }
    }
    labels.sort_unstable();
    let (mut series, mut request) = (Vec::new(), Vec::new());
    for (name, value) in labels {
        put_label(&mut series, name, value);
    }
    let mut sample = [&[0x09][..], &STALE_NAN_BITS.to_le_bytes(), &[0x10]].concat();
    put_varint(&mut sample, timestamp_ms as u64);
    put_bytes(&mut series, TAG_SAMPLES, &sample);
    put_bytes(&mut request, TAG_FIELD_1, &series);
    request
}
