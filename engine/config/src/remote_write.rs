//! Parses `remote_write` into endpoints, each with the identity under which its position in the WAL
//! is stored.

use super::global::Global;
use super::http_client::headers::{RESERVED_HEADERS, name_problem};
use super::http_client::{self, ClientReader};
use super::section::{Fields, Section, key};
use super::yaml::At;
use super::{
    CompressionChoice, EndpointConfig, ProtobufMessage, QueueConfig, StartAt, otlp, relabel,
    routing,
};
use std::path::Path;
use std::sync::Arc;

pub use crate::compat::succeed;

pub use super::endpoint_identity::identity;

pub(crate) const REMOTE_WRITE: Section = Section::new(
    "remote_write[]",
    &[
        key("url", "URL", "required").doc("Receives the samples."),
        otlp::PROTOCOL_KEY,
        key("resource", "mapping", "none (not in Prometheus)")
            .doc("For OTLP: makes [resources](otlp.md#resources) as a collector does."),
        key("start_time_metrics", "list of texts", "none")
            .doc("For OTLP: the metrics that give a page its [start time](otlp.md#start-times)."),
        key("plaintext", "true or false", "none (not in Prometheus)")
            .doc("For OTLP: if set, `url` needs no scheme; TLS is off if true and not `https://`."),
        key("translation_strategy", "text", "none (not in Prometheus)")
            .doc("Names series [as a collector does](collector.md#names-in-remote-write)."),
        key("authorization_header", "secret", "none (not in Prometheus)")
            .doc("The whole value of the header `Authorization`, of any type."),
        routing::URLS_KEY,
        routing::SPREAD_KEY,
        routing::TENANT_KEY,
        routing::RATE_LIMIT_KEY,
        routing::FRESH_FIRST_KEY,
        key("name", "text", "none").doc(
            "Identifies the endpoint in metrics and its position in the WAL, which it then keeps \
             when the URL changes. Must be unique. An unnamed endpoint is identified by its URL \
             (without user and password) and its `X-Scope-OrgID` header. An endpoint also keeps \
             its position with [a new name or URL](backlogs.md#when-an-endpoint-changes).",
        ),
        key("former_names", "list of texts", "none (not in Prometheus)").doc(
            "The endpoint's previous names, or its URLs while it had no name. It resumes from \
             their position in the WAL, unless another endpoint has that name or URL.",
        ),
        key("start_at", "`now` or `oldest`", "now (not in Prometheus)").doc(
            "Where a new endpoint starts: with samples scraped from now on, or with everything in \
             the WAL, including samples written for other endpoints.",
        ),
        key("remote_timeout", "duration", "30s").doc("Time that a request may take."),
        key("headers", "mapping of texts", "none").doc("Added to each request."),
        key("write_relabel_configs", "list of rules", "none")
            .doc("Change or drop series when sending."),
        key(
            "downsampling_interval",
            "duration",
            "0 = none (not in Prometheus)",
        )
        .doc("Sends one sample of each series per interval; see [shaping.md](shaping.md)."),
        key("aggregation", "mapping", "none (not in Prometheus)")
            .doc("Sends sums and other results instead of their inputs."),
        key("send_exemplars", "true or false", "false").doc("Whether exemplars are sent."),
        key("send_native_histograms", "true or false", "false")
            .doc("Whether native histograms are sent. In 2.0 and OTLP they always are."),
        key("round_robin_dns", "true or false", "false; true for gRPC").doc(
            "Whether each new connection tries the addresses of the host in a random order. For \
             gRPC, whether they [share the targets](otlp.md#several-gateways).",
        ),
        key("failed_request_logging", "true or false", "false").doc(
            "Whether each failed request is logged at debug level, with its first 100 series.",
        ),
        key("sigv4", "mapping", "none").doc("Signs requests for AWS."),
        key("azuread", "mapping", "none").doc("Tokens for Azure Monitor."),
        key("google_iam", "mapping", "none").doc("Tokens for Google Cloud."),
        key(
            "protobuf_message",
            "`prometheus.WriteRequest` or `io.prometheus.write.v2.Request`",
            "`prometheus.WriteRequest`",
        )
        .doc(
            "Remote write 1.0 or 2.0. An endpoint that does not accept 2.0 gets 1.0, which is \
             logged.",
        ),
        key(
            "compression",
            "`auto`, `snappy`, `zstd`, `gzip` or `none`",
            "auto (not in Prometheus: snappy)",
        )
        .doc(
            "`auto` tries VictoriaMetrics' zstd encoding, which is half the size, and falls back \
             to snappy if the endpoint refuses it; with remote write 2.0 it means snappy. `snappy` \
             and `zstd` never fall back. OTLP takes `gzip`, which `auto` means there, `zstd` and \
             `none`.",
        ),
        key("queue_config", "mapping", "none").doc("How sending is paced."),
        key("metadata_config", "mapping", "none").doc("Whether HELP, TYPE and UNIT are sent."),
    ],
)
.sharing(http_client::SHARED_SECTIONS);

pub(crate) const QUEUE: Section = Section::new(
    "queue_config",
    &[
        key("capacity", "count", "10000").doc("No effect: the WAL on disk is the queue."),
        key("min_shards", "count", "1").doc(
            "Requests that may be in flight at once, however slow or overloaded the receiver is; \
             sending starts with this many.",
        ),
        key("max_shards", "count, 1 or more", "50").doc(
            "The most requests in flight at once, in the whole process; not `--shards`. The \
             actual number adapts to the receiver's responses.",
        ),
        key("max_samples_per_send", "count, 1 or more", "10000").doc(
            "The most samples in one request. A request also stays below 4 MB uncompressed; a \
             value above 10000 raises that in proportion, to at most 8 MB. For OTLP, the most \
             points.",
        ),
        otlp::BYTES_KEY,
        key("batch_send_deadline", "duration", "5s")
            .doc("How long samples may wait before a partly filled request is sent."),
        key("min_backoff", "duration", "30ms")
            .doc("The delay before the first retry; doubled each time."),
        key("max_backoff", "duration", "5s").doc("The longest delay between retries."),
        key(
            "retry_on_http_429",
            "true or false",
            "true (Prometheus: false)",
        )
        .doc("Whether rate-limited requests (status 429) are retried."),
        key("sample_age_limit", "duration", "0 = none").doc(
            "Samples older than this are dropped, and counted, instead of sent; so the WAL keeps \
             none for an endpoint that is down longer.",
        ),
        key("max_disk_usage", "size", "0 = none (not in Prometheus)").doc(
            "How much unsent data the WAL may hold for this endpoint, counting closed segments in \
             the whole process. Records that are only for other endpoints \
             do not count. Above the limit the oldest samples are \
             deleted and counted. From 80 % on, a log line and `ringscrape_wal_cap_ratio` warn of \
             it.",
        ),
    ],
);

pub(crate) const METADATA: Section = Section::new(
    "metadata_config",
    &[
        key("send", "true or false", "true").doc("Whether HELP, TYPE and UNIT are sent."),
        key("send_interval", "duration", "1m")
            .doc("How often metadata is sent; in remote write 2.0 it is part of every series."),
        key("max_samples_per_send", "count", "2000").doc("No effect: metadata goes with samples."),
    ],
);

const MESSAGES: [(ProtobufMessage, &str); 2] = [
    (ProtobufMessage::Version1, "prometheus.WriteRequest"),
    (ProtobufMessage::Version2, "io.prometheus.write.v2.Request"),
];

const STARTS: [(StartAt, &str); 2] = [(StartAt::Now, "now"), (StartAt::Oldest, "oldest")];

const COMPRESSIONS: [(CompressionChoice, &str); 3] = [
    (CompressionChoice::Auto, "auto"),
    (CompressionChoice::Snappy, "snappy"),
    (CompressionChoice::Zstd, "zstd"),
];

/// Reads all endpoints, merging identical entries.
pub(crate) fn read(file: &Fields<'_>, global: &Global, folder: &Path) -> Vec<Arc<EndpointConfig>> {
    let mut endpoints = Vec::<(Arc<EndpointConfig>, At)>::new();
    let of_entry = |node| {
        let fields = Fields::new(node, &REMOTE_WRITE, file.problems);
        let urls = routing::urls(&fields, global.is_stored);
        let entry = endpoint(&fields, urls[0].clone(), global, folder);
        let endpoints = routing::endpoints(&fields, entry, &urls);
        endpoints.into_iter().map(move |endpoint| (node, endpoint))
    };
    let mut unnamed = Vec::<EndpointConfig>::new();
    for (node, mut endpoint) in file.items("remote_write").into_iter().flat_map(of_entry) {
        // A `name` with the same position as the entry was not written by the user, but generated
        // to hide the value of a variable.
        if node.child("name").is_none_or(|name| name.at == node.at) {
            if unnamed.contains(&endpoint) {
                continue;
            }
            unnamed.push(endpoint.clone());
            let same = unnamed
                .iter()
                .filter(|other_endpoint| other_endpoint.identity == endpoint.identity);
            if let nth @ 2.. = same.count() {
                endpoint.identity += &format!(" ({nth})");
            }
        }
        let is_namesake = |have: &EndpointConfig| {
            have.identity == endpoint.identity || routing::have_conflicting_names(have, &endpoint)
        };
        match endpoints.iter().find(|(have, _)| is_namesake(have)) {
            Some((have, _)) if **have == endpoint => {}
            Some((_, at)) => {
                let message = format!(
                    "this endpoint and the one at line {} are both {:?} but differ in settings: \
                     give each its own `name`",
                    at.line,
                    routing::name(&endpoint)
                );
                file.refuse_at(node.at, message);
            }
            None => endpoints.push((Arc::new(endpoint), node.at)),
        }
    }
    endpoints
        .into_iter()
        .map(|(endpoint, _)| endpoint)
        .collect()
}

fn endpoint(fields: &Fields<'_>, url: String, global: &Global, folder: &Path) -> EndpointConfig {
    let headers = headers(fields);
    let metadata = fields.subsection("metadata_config", &METADATA);
    metadata.count("max_samples_per_send");
    let name = fields.non_empty("name");
    let unnamed = identity(&url, &headers);
    let former_names = fields.texts("former_names").unwrap_or_default();
    let mut former_identities = former_names.clone();
    former_identities.extend(name.map(|_| unnamed.clone()));
    let identity = name.map_or(unnamed, str::to_owned);
    former_identities.retain(|former| *former != identity);
    let queue_fields = fields.subsection("queue_config", &QUEUE);
    let otlp = otlp::read(fields, &queue_fields);
    EndpointConfig {
        identity,
        former_identities,
        start_at: fields.choice("start_at", &STARTS).unwrap_or_default(),
        remote_timeout_ms: fields.positive_ms("remote_timeout").unwrap_or(30_000),
        write_relabel_configs: relabel::rules(
            fields,
            "write_relabel_configs",
            global.naming.validation,
        ),
        external_labels: global.external_labels.clone(),
        protobuf_message: match fields.text("protobuf_message") {
            Some("") => ProtobufMessage::default(),
            _ => fields
                .choice("protobuf_message", &MESSAGES)
                .unwrap_or_default(),
        },
        compression: match otlp {
            Some(_) => CompressionChoice::default(),
            None => fields
                .choice("compression", &COMPRESSIONS)
                .unwrap_or_default(),
        },
        send_exemplars: fields.flag("send_exemplars").unwrap_or(false),
        send_native_histograms: fields.flag("send_native_histograms").unwrap_or(false),
        send_metadata: metadata.flag("send").unwrap_or(true),
        metadata_interval_ms: metadata.positive_ms("send_interval").unwrap_or(60_000),
        queue: queue(&queue_fields),
        http_client: ClientReader::new(global.is_stored, folder).endpoint_client(fields),
        failed_request_logging: fields.flag("failed_request_logging").unwrap_or(false),
        networks: None,
        url,
        headers,
        otlp,
        conversion: otlp::conversion(fields, global.is_stored),
        former_names,
        shaping: Some(super::shaping::read(fields, global, folder))
            .filter(|shaping| *shaping != Default::default())
            .map(Arc::new),
        routing: Default::default(),
    }
}

fn headers(fields: &Fields<'_>) -> Vec<(String, String)> {
    let mut headers = Vec::<(String, String)>::new();
    for (name, value, at) in fields.text_map("headers") {
        if let Some(problem) = name_problem(name, &[&RESERVED_HEADERS]) {
            fields.refuse_at(at, format!("`headers`: {problem}"));
        } else if http::HeaderValue::from_str(value).is_err() {
            // The value may be a secret: it is not shown.
            fields.refuse_at(
                at,
                format!("`headers`: the value of {name:?} can't be sent"),
            );
        } else if headers
            .iter()
            .any(|(have, _)| have.eq_ignore_ascii_case(name))
        {
            fields.refuse_at(at, format!("`headers`: {name:?} is there twice"));
        }
        headers.push((name.to_owned(), value.to_owned()));
    }
    headers
}

pub(crate) const MAX_SHARDS_DEFAULT: u32 = 50;

fn queue(fields: &Fields<'_>) -> QueueConfig {
    fields.count("capacity");
    let requests_in_flight_max = fields
        .count_from_1("max_shards")
        .unwrap_or(MAX_SHARDS_DEFAULT);
    let backoff_min_ms = fields.positive_ms("min_backoff").unwrap_or(30);
    let backoff_max_ms = fields
        .positive_ms("max_backoff")
        .unwrap_or(5_000.max(backoff_min_ms));
    if backoff_min_ms > backoff_max_ms {
        fields.refuse("min_backoff", "`min_backoff` is longer than `max_backoff`");
    }
    QueueConfig {
        requests_in_flight_min: fields
            .count("min_shards")
            .map_or(1, |min| u32::try_from(min).unwrap_or(u32::MAX))
            .clamp(1, requests_in_flight_max),
        requests_in_flight_max,
        samples_per_send_max: fields
            .count_from_1("max_samples_per_send")
            .unwrap_or(10_000),
        batch_send_deadline_ms: fields.positive_ms("batch_send_deadline").unwrap_or(5_000),
        backoff_min_ms,
        backoff_max_ms,
        retry_on_http_429: fields.flag("retry_on_http_429").unwrap_or(true),
        sample_age_limit_ms: fields.duration_ms("sample_age_limit").unwrap_or(0),
        disk_usage_bytes_max: fields.size_bytes("max_disk_usage").unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, Endpoint};
    use std::path::Path;
    use std::sync::Arc;

    fn endpoints(list: &str) -> Vec<Arc<Endpoint>> {
        let text = format!("remote_write: [{list}]");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.remote_write
    }

    fn former(before: &[Arc<Endpoint>], now: &mut [Arc<Endpoint>]) -> Vec<Vec<String>> {
        super::succeed(before, now);
        now.iter()
            .map(|endpoint| endpoint.former_identities.clone())
            .collect()
    }

    #[test]
    fn an_endpoint_keeps_its_cursor_when_its_url_changes() {
        let first = endpoints("{url: 'http://a/'}, {url: 'http://b/', name: b}");
        let mut second = endpoints("{url: 'http://b2/', name: b}, {url: 'http://a2/'}");
        let known = former(&first, &mut second);
        assert_eq!(known, [vec!["http://b2/", "http://b/"], vec!["http://a/"]]);
        // The next reload changes nothing.
        let mut same = endpoints("{url: 'http://b2/', name: b}, {url: 'http://a2/'}");
        former(&second, &mut same);
        assert_eq!(same, second);
        // The URL changes again. Then an endpoint is added as well, so it is ambiguous which one
        // replaces the old one.
        let mut third = endpoints("{url: 'http://a3/'}, {url: 'http://b2/', name: b}");
        assert_eq!(former(&second, &mut third)[0], ["http://a2/", "http://a/"]);
        let mut more = endpoints("{url: 'http://a4/'}, {url: 'http://c/'}");
        assert_eq!(former(&third, &mut more), [[""; 0], [""; 0]]);
    }
}
