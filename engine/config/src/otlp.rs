//! Parses the keys of a `remote_write` entry that choose OTLP and set it up.

use super::global::Global;
use super::section::{Fields, Key, Section, key};
use percent_encoding::percent_decode_str;
use ringscrape_model::labels::Labels;
use ringscrape_model::names::Validation;
use ringscrape_model::otlp::{Conversion, Encoding, Otlp, Resource, Transport, reads_family};
use ringscrape_model::settings::EndpointConfig;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(crate) const PROTOCOL_KEY: Key = key(
    "protocol",
    "`remote_write`, `otlp/http` or `otlp/grpc`",
    "remote_write (not in Prometheus)",
)
.doc("What the receiver takes; see [otlp.md](otlp.md).");

pub(crate) const BYTES_KEY: Key = key(BYTES_KEY_NAME, "size", "1MiB (not in Prometheus)")
    .doc("Only for OTLP: the size of a request before compression, from 1KiB to 64MiB.");

pub(crate) const RESOURCE: Section = Section::new("resource", RESOURCE_KEYS);
const RESOURCE_KEYS: &[Key] = &[
    key("labels", "list of texts", "none").doc("Labels that go to the resource, not to points."),
    key("attributes", "mapping of texts", "none").doc("Set on every resource."),
    key("attribute_list", "text", "none").doc("More of them, as in `OTEL_RESOURCE_ATTRIBUTES`."),
    key("relabel_configs", "list of rules", "none")
        .doc("Change the attributes last, and drop nothing. Not in stored configurations."),
    key(
        "separate_timestamped",
        "true or false",
        "whether the URL has /api/v1/otlp",
    )
    .doc("Keeps series with [their own timestamps](otlp.md#timestamps) from being refused."),
];
/// The path at which Prometheus, Cortex and Thanos accept OTLP.
const STORE_OTLP_PATH: &str = "/api/v1/otlp";

const STRATEGIES: [(bool, &str); 2] = [
    (true, "UnderscoreEscapingWithSuffixes"),
    (false, "UnderscoreEscapingWithoutSuffixes"),
];

const BYTES_KEY_NAME: &str = "max_bytes_per_send";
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
    let bytes = queue.size_bytes(BYTES_KEY_NAME);
    let Some(transport) = entry.choice("protocol", &PROTOCOLS).flatten() else {
        if bytes.is_some() {
            let advice = "is only for OTLP: set `protocol`, or use `max_samples_per_send`";
            queue.refuse(BYTES_KEY_NAME, format!("`{BYTES_KEY_NAME}` {advice}"));
        }
        for key in ["resource", "start_time_metrics", "plaintext"] {
            if entry.node(key).is_some() {
                entry.refuse(key, format!("`{key}` is only for OTLP: set `protocol`"));
            }
        }
        return None;
    };
    if bytes.is_some_and(|bytes| !BYTES_ALLOWED.contains(&bytes)) {
        queue.refuse(
            BYTES_KEY_NAME,
            format!("`{BYTES_KEY_NAME}` must be from 1KiB to 64MiB"),
        );
    }
    if entry.non_empty("protobuf_message").is_some() {
        let message = "`protobuf_message` is only for remote write: remove it or `protocol`";
        entry.refuse("protobuf_message", message);
    }
    Some(Otlp {
        transport,
        encoding: entry
            .choice("compression", &ENCODINGS)
            .unwrap_or(Encoding::Gzip),
        bytes_per_send_max: bytes.unwrap_or(BYTES_DEFAULT) as usize,
        spreads_targets: transport == Transport::Grpc
            && entry.flag("round_robin_dns") != Some(false),
    })
}

/// Reads the endpoint's `url`. With `plaintext`, it is read the way the OpenTelemetry Collector
/// reads a gRPC endpoint.
pub(crate) fn url(entry: &Fields<'_>) -> Option<String> {
    let is_plain = entry.flag("plaintext")?;
    let given = entry.non_empty("url")?;
    let url = match given.split_once("://").unwrap_or(("http", given)) {
        ("http" | "dns", rest) if is_plain => format!("http://{rest}"),
        ("http" | "dns", rest) => format!("https://{rest}"),
        _ => return None,
    };
    Some(url::Url::parse(&url).ok()?.into())
}

pub(crate) fn conversion(entry: &Fields<'_>, is_stored: bool) -> Conversion {
    Conversion {
        resource: entry.node("resource").map(|_| resource(entry, is_stored)),
        start_time_metrics: entry.texts("start_time_metrics").unwrap_or_default(),
        adds_suffixes: entry.choice("translation_strategy", &STRATEGIES),
    }
}

fn resource(entry: &Fields<'_>, is_stored: bool) -> Resource {
    let fields = &entry.subsection("resource", &RESOURCE);
    let mut urls = entry.texts("urls").unwrap_or_default();
    urls.extend(entry.text("url").map(str::to_owned));
    let is_store = urls.iter().any(|url| url.contains(STORE_OTLP_PATH));
    if is_stored && fields.node("relabel_configs").is_some() {
        let message = "a resource's rules are allowed only in the node's configuration file";
        fields.refuse("relabel_configs", message);
        return Resource::default();
    }
    let mut pairs = Vec::from(fields.labels("attributes", str::to_owned).to_pairs());
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into();
    let list = fields.text("attribute_list").unwrap_or_default();
    for pair in list.split_terminator(',') {
        match pair
            .trim()
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
        {
            Some((name, value)) => pairs.push((decoded(name), decoded(value))),
            None => fields.refuse("attribute_list", "write `attribute_list` as `a=1,b=2`"),
        }
    }
    Resource {
        labels: fields.texts("labels").unwrap_or_default(),
        attributes: Labels::from_pairs(pairs),
        rules: crate::relabel::rules(fields, "relabel_configs", Validation::Utf8),
        separates_timestamped: fields.flag("separate_timestamped").unwrap_or(is_store),
    }
}

/// Records in `global` what the jobs must provide for these endpoints, such as exact metric types.
pub(crate) fn record_needs(endpoints: &[Arc<EndpointConfig>], global: &mut Global) {
    let mut own = endpoints.iter().filter(|endpoint| endpoint.otlp.is_some());
    let mut conversions = endpoints.iter().map(|endpoint| &endpoint.conversion);
    let reads_types = conversions
        .clone()
        .any(|conversion| conversion.adds_suffixes.is_some())
        || endpoints
            .iter()
            .any(|endpoint| reads_family(&endpoint.write_relabel_configs));
    global.sends_otlp = reads_types || own.clone().next().is_some();
    global.types_each_block = reads_types || own.any(|endpoint| endpoint.shaping.is_some());
    global.stores_attributes = conversions.any(|conversion| conversion.resource.is_some());
}

#[cfg(test)]
mod tests {
    use crate::settings_hash::content_hash;
    use crate::{Config, hash_endpoint, read_instance};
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
            "protocol: otlp/grpc, resource: {}",
            "protocol: otlp/grpc, resource: {attributes: {a: b}}",
            "protocol: otlp/grpc, compression: zstd",
            "protocol: otlp/grpc, queue_config: {max_bytes_per_send: 2MiB}",
        ];
        let all = all.map(|keys| parse(keys).unwrap().endpoints().remove(0));
        assert_eq!(all[0], all[1]);
        assert_eq!(
            BTreeSet::from_iter(all.iter().map(|endpoint| hash_endpoint(endpoint))).len(),
            7
        );
        assert_eq!(
            BTreeSet::from_iter(all.iter().map(|endpoint| content_hash(endpoint))).len(),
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
    fn timestamped_series_are_separated_for_the_path_of_prometheus() {
        for (place, keys, expected) in [
            ("url: 'http://r/api/v1/otlp/v1/metrics'", "", true),
            (
                "name: n, urls: ['http://a/api/v1/otlp', 'http://b/api/v1/otlp']",
                "",
                true,
            ),
            (
                "url: 'http://r/api/v1/otlp'",
                "separate_timestamped: false",
                false,
            ),
            ("url: 'http://r/'", "", false),
            ("url: 'http://r/'", "separate_timestamped: true", true),
        ] {
            let keys = format!("{place}, protocol: otlp/http, resource: {{{keys}}}");
            let text = format!("remote_write: [{{{keys}}}]");
            let file = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
            let resource = file.endpoints()[0].conversion.resource.clone();
            assert_eq!(resource.unwrap().separates_timestamped, expected, "{keys}");
        }
    }

    #[test]
    fn with_plaintext_a_url_is_a_collectors_endpoint() {
        for (given, is_plain, expected) in [
            ("r:1", true, "http://r:1/"),
            ("dns:///r:1", true, "http://r:1/"),
            ("http://r:1", false, "https://r:1/"),
            ("https://r:1", true, "https://r:1"),
        ] {
            let keys = format!("url: '{given}', protocol: otlp/grpc, plaintext: {is_plain}");
            let text = format!("remote_write: [{{{keys}}}]");
            let file = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
            assert_eq!(file.remote_write[0].url, expected);
        }
    }

    #[test]
    fn keys_of_the_other_protocol_are_refused() {
        for (keys, words) in [
            ("protocol: otlp", "otlp/grpc"),
            ("compression: gzip", "snappy"),
            ("resource: {}", "only for OTLP"),
            (
                "protocol: otlp/http, resource: {attribute_list: a}",
                "`a=1,b=2`",
            ),
            (
                "authorization_header: a b, bearer_token: c",
                "authorization_header",
            ),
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
