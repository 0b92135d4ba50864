//! Hashes the HTTP client settings as they are written in the YAML, for use in the hash of a job or
//! an endpoint. The order of keys does not matter. The result must stay the same across releases.

use super::is_client_key;
use crate::section::Fields;
use crate::yaml::{Entry, Node, Value};
use ringscrape_model::http_client::HttpClientConfig;
use xxhash_rust::xxh3::xxh3_64;

/// Hashes a job's HTTP client settings. File paths are left out, since they may differ between
/// cluster nodes.
pub(super) fn of_job(fields: &Fields<'_>) -> Option<u64> {
    of_keys(fields, false)
}

/// Hashes an endpoint's HTTP client settings. File paths are included, so endpoints that read
/// different credential files are distinct.
pub(super) fn of_endpoint(fields: &Fields<'_>, client: &HttpClientConfig) -> Option<u64> {
    let keys = of_keys(fields, true);
    let url = url::Url::parse(fields.text("url").unwrap_or_default());
    let is_https = url.is_ok_and(|url| url.scheme() == "https");
    let flags = [
        client.follow_redirects,
        client.enable_http2,
        client.round_robin_dns,
    ];
    (keys.is_some() || is_https || client.round_robin_dns)
        .then(|| combined(b'e', keys.into_iter().chain(flags.map(u64::from)).collect()))
}

fn of_keys(fields: &Fields<'_>, with_paths: bool) -> Option<u64> {
    // `follow_redirects` and `enable_http2` are left out to stay compatible with the hashes of
    // release 0.1.
    let counts =
        |key: &str| is_client_key(key) && !["follow_redirects", "enable_http2"].contains(&key);
    let entries: Vec<_> = fields
        .entries()
        .filter(|entry| counts(&entry.key))
        .collect();
    (!entries.is_empty()).then(|| of_map(entries, with_paths))
}

fn of_map(mut entries: Vec<&Entry>, with_paths: bool) -> u64 {
    entries.sort_by_key(|entry| &entry.key);
    let mut parts = Vec::new();
    for entry in entries {
        parts.push(xxh3_64(entry.key.as_bytes()));
        if with_paths || !(entry.key.ends_with("_file") || entry.key == "files") {
            parts.push(of_node(&entry.node, with_paths));
        }
    }
    combined(b'm', parts)
}

fn of_node(node: &Node, with_paths: bool) -> u64 {
    match &node.value {
        Value::Null => 0,
        Value::Text(text) => xxh3_64(text.as_bytes()),
        Value::List(items) => combined(
            b'l',
            items.iter().map(|item| of_node(item, with_paths)).collect(),
        ),
        Value::Map(entries) => of_map(entries.iter().collect(), with_paths),
    }
}

fn combined(kind: u8, parts: Vec<u64>) -> u64 {
    let bytes: Vec<u8> = parts
        .into_iter()
        .flat_map(u64::to_le_bytes)
        .chain([kind])
        .collect();
    xxh3_64(&bytes)
}
