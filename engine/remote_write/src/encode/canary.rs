//! Encodes the canary, a sample that a working receiver has no reason to refuse.
//!
//! It is a staleness marker, so no query returns it. It has its own series, so it cannot make a
//! scraped sample out of order.

use super::wire::{TAG_FIELD_1, TAG_SAMPLES, get_label, put_bytes, put_label, put_varint};
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::scrape::STALE_NAN_BITS;

pub(crate) const CANARY_NAME: &str = "ringscrape_canary";
const AGE_LABEL: &str = "ringscrape_age";

/// The canary's labels. It copies those labels of the `refused` series by which a receiver may
/// refuse a whole sender or tenant. A backdated canary has its `age` as a label, so that it is not
/// out of order after a newer canary.
pub(crate) fn labels<'a>(
    refused: &'a [u8],
    age: Option<&'a str>,
    endpoint: &EndpointConfig,
) -> Vec<(&'a str, &'a str)> {
    let mut at = 0;
    let mut labels = vec![("__name__", CANARY_NAME)];
    while let Ok((name, value)) = get_label(refused, &mut at) {
        let is_added = !endpoint.external_labels.get(name).is_empty()
            || endpoint
                .write_relabel_configs
                .configs()
                .any(|rule| rule.target_label == name);
        let is_usual = matches!(name, "cluster" | "__replica__" | "job" | "namespace")
            || name.contains("tenant");
        if name != "__name__" && (is_added || is_usual) {
            labels.push((name, value));
        }
    }
    labels.extend(age.map(|age| (AGE_LABEL, age)));
    labels.sort_unstable();
    labels
}

/// A 1.0 request with the canary.
pub(crate) fn request(labels: &[(&str, &str)], timestamp_ms: i64) -> Vec<u8> {
    let mut series = Vec::new();
    let mut request = Vec::new();
    for (name, value) in labels {
        put_label(&mut series, name, value);
    }
    let mut sample = [&[0x09][..], &STALE_NAN_BITS.to_le_bytes(), &[0x10]].concat();
    put_varint(&mut sample, timestamp_ms as u64);
    put_bytes(&mut series, TAG_SAMPLES, &sample);
    put_bytes(&mut request, TAG_FIELD_1, &series);
    request
}
