//! Parses the keys of a `remote_write` entry that choose OTLP and set it up.

use super::global::Global;
use super::section::{Fields, Key, key};
use ringscrape_model::otlp::{Encoding, Otlp, Transport};
use ringscrape_model::settings::Endpoint;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(crate) const PROTOCOL_KEY: Key = key(
    "protocol",
    "`remote_write`, `otlp/http` or `otlp/grpc`",
    "remote_write (not in Prometheus)",
)
.doc("What the receiver takes; see [otlp.md](otlp.md).");

pub(crate) const BYTES_KEY: Key = key(BYTES, "size", "1MiB (not in Prometheus)")
    .doc("Only for OTLP: the size of a request before compression, from 1KiB to 64MiB.");

const BYTES: &str = "max_bytes_per_send";
const BYTES_DEFAULT: u64 = 1 << 20;
const BYTES_ALLOWED: RangeInclusive<u64> = 1 << 10..=64 << 20;

const PROTOCOLS: [(Option<Transport>, &str); 3] = [
    (None, "remote_write"),
    (Some(Transport::Http), Transport::Http.name()),
    (Some(Transport::Grpc), Transport::Grpc.name()),
];

const ENCODINGS: [(Encoding, &str); 4] = [
    (Encoding::Gzip, "auto"),
    (Encoding::Gzip, Encoding::Gzip.name()),
    (Encoding::Zstd, Encoding::Zstd.name()),
    (Encoding::None, Encoding::None.name()),
];

/// Reads an entry and its `queue_config`. Returns `None` for remote write.
pub(crate) fn read(entry: &Fields<'_>, queue: &Fields<'_>) -> Option<Otlp> {
    let bytes = queue.size_bytes(BYTES);
    let Some(transport) = entry.choice("protocol", &PROTOCOLS).flatten() else {
        if bytes.is_some() {
            let advice = "is only for OTLP: set `protocol`, or use `max_samples_per_send`";
            queue.refuse(BYTES, format!("`{BYTES}` {advice}"));
        }
        return None;
    };
    if bytes.is_some_and(|bytes| !BYTES_ALLOWED.contains(&bytes)) {
        queue.refuse(BYTES, format!("`{BYTES}` must be from 1KiB to 64MiB"));
    }
    if entry.non_empty("protobuf_message").is_some() {
        let message = "`protobuf_message` is only for remote write: remove it or `protocol`";
        entry.refuse("protobuf_message", message);
    }
    Some(Otlp {
        transport,
        encoding: (entry.choice("compression", &ENCODINGS)).unwrap_or(Encoding::Gzip),
        bytes_per_send_max: bytes.unwrap_or(BYTES_DEFAULT) as usize,
    })
}

/// Notes what the jobs that feed these endpoints must know of them.
pub(crate) fn note(endpoints: &[Arc<Endpoint>], global: &mut Global) {
    let mut own = endpoints.iter().filter(|one| one.otlp().is_some());
    global.sends_otlp = own.clone().next().is_some();
    global.shapes_otlp = own.any(|one| one.shaping().is_some());
}

#[cfg(test)]
mod tests {
    use crate::settings_hash::content_hash;
    use crate::{Config, endpoint_hash, read_instance};
    use std::collections::{BTreeMap, BTreeSet};
    use std::path::Path;

    fn parse(keys: &str) -> Result<Config, String> {
        let text = format!("remote_write: [{{url: 'http://r/', {keys}}}]");
        Config::parse(Path::new("/r.yml"), &text, &|_| None).map_err(|all| format!("{all:#}"))
    }

    #[test]
    fn peers_relay_only_with_equal_settings_but_adopt_a_wal_with_any() {
        let all = [
            "",
            "protocol: remote_write",
            "protocol: otlp/http",
            "protocol: otlp/grpc",
            "protocol: otlp/grpc, compression: zstd",
            "protocol: otlp/grpc, queue_config: {max_bytes_per_send: 2MiB}",
        ];
        let all = all.map(|keys| parse(keys).unwrap().remote_write.remove(0));
        assert_eq!(all[0], all[1]);
        assert_eq!(
            BTreeSet::from_iter(all.iter().map(|one| endpoint_hash(one))).len(),
            5
        );
        assert_eq!(
            BTreeSet::from_iter(all.iter().map(|one| content_hash(one))).len(),
            1
        );
    }

    #[test]
    fn blocks_are_typed_only_if_otlp_may_get_a_part_of_a_page() {
        for (job, endpoint, expected) in [
            ("", "protocol: otlp/http", false),
            ("series_limit: 9", "protocol: otlp/http", true),
            ("", "protocol: otlp/http, downsampling_interval: 5m", true),
            ("series_limit: 9", "downsampling_interval: 5m", false),
        ] {
            let text = format!(
                "scrape_configs: [{{job_name: j, {job}}}]\n\
                 remote_write: [{{url: 'http://r/', {endpoint}}}]"
            );
            let file = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
            let settings = file.scrape_configs[0].rules.settings();
            assert_eq!(settings.types_each_block, expected, "{text}");
        }
    }

    #[test]
    fn only_jobs_that_feed_otlp_follow_renaming() {
        let job = "scrape_configs: [{job_name: j, metric_relabel_configs: [{target_label: a}]}]";
        let all = [("remote_write", false), ("otlp/http", true)].map(|(name, follows)| {
            let endpoint = format!("remote_write: [{{url: 'http://r/', protocol: {name}}}]");
            (format!("{job}\n{endpoint}"), follows)
        });
        for (text, of_file) in &all {
            let file = Config::parse(Path::new("/r.yml"), text, &|_| None).unwrap();
            let settings = file.scrape_configs[0].rules.settings();
            assert_eq!(settings.types_each_block, *of_file);
            let stored = |text: &str| {
                let config = read_instance(text, &file.defaults, &BTreeMap::new()).unwrap();
                config.scrape_configs[0].rules.settings().types_each_block
            };
            assert_eq!(stored(job), *of_file);
            for (text, own) in &all {
                assert_eq!(stored(text), *own);
            }
        }
    }

    #[test]
    fn keys_of_the_other_protocol_are_refused() {
        for (keys, words) in [
            ("protocol: otlp", "otlp/grpc"),
            ("compression: gzip", "snappy"),
            ("protocol: otlp/http, compression: snappy", "gzip"),
            (
                "protocol: otlp/http, protobuf_message: prometheus.WriteRequest",
                "only for remote",
            ),
            ("queue_config: {max_bytes_per_send: 1MiB}", "only for OTLP"),
            (
                "protocol: otlp/grpc, queue_config: {max_bytes_per_send: 0}",
                "from 1KiB",
            ),
        ] {
            let error = parse(keys).unwrap_err();
            assert!(error.contains(words), "{keys}: {error}");
        }
    }
}
