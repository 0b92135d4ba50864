//! Defines the validated settings for scraping a target and for sending to a receiver.

use crate::http_client::{HttpClientConfig, without_user};
use crate::labels::Labels;
use crate::names::{Escaping, Validation};
use crate::networks::Networks;
use crate::otlp::{Conversion, Otlp};
use crate::relabel::Rules;
use crate::relabel::shaping::Shaping;
use crate::routing::Routing;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub use crate::compat::Endpoint;

/// The job settings that determine which series a scrape produces. Jobs with equal settings share
/// one `Arc`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ScrapeRules {
    /// `honor_labels`, default false.
    pub honor_labels: bool,
    /// `honor_timestamps`, default true.
    pub honor_timestamps: bool,
    /// `track_timestamps_staleness`, default false.
    pub track_timestamps_staleness: bool,
    /// The rules applied to each scraped series.
    pub metric_relabel_configs: Rules,
    /// `sample_limit`; 0 = none.
    pub sample_limit: u64,
    /// `label_limit`; 0 = none.
    pub label_limit: u64,
    /// `label_name_length_limit` in bytes; 0 = none.
    pub label_name_length_limit: u64,
    /// `label_value_length_limit` in bytes; 0 = none.
    pub label_value_length_limit: u64,
    /// `body_size_limit` in uncompressed bytes; 0 = none. Reaching it fails the scrape.
    pub body_size_limit_bytes: u64,
    /// `extra_scrape_metrics`, default false.
    pub extra_scrape_metrics: bool,
    /// `enable_compression`, default true: offer gzip.
    pub enable_compression: bool,
    /// `follow_redirects`, default true.
    pub follow_redirects: bool,
    /// Content types offered, in order of preference.
    pub scrape_protocols: Vec<ScrapeProtocol>,
    /// `fallback_scrape_protocol`: the format to assume if the Content-Type is missing or unknown.
    pub fallback_scrape_protocol: Option<ScrapeProtocol>,
    /// `scrape_native_histograms`, default false: whether to ingest native histograms.
    pub scrape_native_histograms: bool,
    /// `always_scrape_classic_histograms`, default false: whether to also ingest the classic
    /// buckets of a histogram that has native ones.
    pub always_scrape_classic_histograms: bool,
    /// `convert_classic_histograms_to_nhcb`, default false.
    pub convert_classic_histograms_to_nhcb: bool,
    /// Which names are valid, from `metric_name_validation_scheme`.
    pub validation: Validation,
    /// How targets should escape names, from `metric_name_escaping_scheme`.
    pub escaping: Escaping,
    /// `storage.tsdb.out_of_order_time_window`, default 0.
    pub out_of_order_window_ms: u64,
    /// How start timestamps are handled. By default they are ignored.
    pub start_timestamps: StartTimestamps,
    /// `native_histogram_bucket_limit`; 0 = none. Larger histograms have their resolution reduced.
    pub native_histogram_bucket_limit: u64,
    /// The highest native histogram schema (resolution) that `native_histogram_min_bucket_factor`
    /// allows, default 8.
    pub native_histogram_schema_max: i32,
    /// The networks that connections may reach. `None` allows all.
    pub networks: Option<Arc<Networks>>,
}

impl ScrapeRules {
    /// Whether the job belongs to a stored configuration (one submitted through the API), whose
    /// author must not see the contents of responses.
    pub fn is_stored(&self) -> bool {
        self.networks.is_some()
    }
}

/// How the start ("created") timestamps of counters, summaries and histograms are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct StartTimestamps {
    /// `created-timestamp-zero-ingestion`: a series gets a sample of 0 at its start.
    pub as_zero_samples: bool,
    /// `st-storage`: start timestamps are logged with the samples and sent with remote write 2.0.
    pub stored: bool,
}

impl StartTimestamps {
    /// Whether scrapes need to parse start timestamps.
    pub fn are_read(self) -> bool {
        self.as_zero_samples || self.stored
    }
}

/// The schema of native histograms with custom buckets (NHCB).
pub const CUSTOM_BUCKETS_SCHEMA: i32 = -53;

/// Schemas of native histograms, from the coarsest to the finest: at schema n the bounds of a
/// bucket are a factor of 2^(2^-n) apart.
pub const NATIVE_SCHEMAS: RangeInclusive<i32> = -4..=8;

/// The rules of a job that leaves every setting at its default.
impl Default for ScrapeRules {
    fn default() -> Self {
        Self {
            honor_labels: false,
            honor_timestamps: true,
            track_timestamps_staleness: false,
            metric_relabel_configs: Rules::default(),
            sample_limit: 0,
            label_limit: 0,
            label_name_length_limit: 0,
            label_value_length_limit: 0,
            body_size_limit_bytes: 0,
            extra_scrape_metrics: false,
            enable_compression: true,
            follow_redirects: true,
            scrape_protocols: vec![
                ScrapeProtocol::OpenMetricsText1_0_0,
                ScrapeProtocol::OpenMetricsText0_0_1,
                ScrapeProtocol::PrometheusText1_0_0,
                ScrapeProtocol::PrometheusText0_0_4,
            ],
            fallback_scrape_protocol: None,
            scrape_native_histograms: false,
            always_scrape_classic_histograms: false,
            convert_classic_histograms_to_nhcb: false,
            validation: Validation::default(),
            escaping: Escaping::default(),
            out_of_order_window_ms: 0,
            start_timestamps: StartTimestamps::default(),
            native_histogram_bucket_limit: 0,
            native_histogram_schema_max: *NATIVE_SCHEMAS.end(),
            networks: None,
        }
    }
}

/// An exposition format that a scrape can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum ScrapeProtocol {
    PrometheusProto,
    OpenMetricsText1_0_0,
    OpenMetricsText0_0_1,
    PrometheusText1_0_0,
    PrometheusText0_0_4,
}

/// The settings of one `remote_write` entry.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointConfig {
    /// The key under which the endpoint's WAL position is saved: `name` if set, else the URL
    /// without credentials plus the tenant header (`X-Scope-OrgID`).
    pub identity: String,
    /// Other identities under which the endpoint may still have a saved WAL position and WAL
    /// records: `former_names`, and for a named endpoint the identity it would have without a name.
    pub former_identities: Vec<String>,
    /// `start_at`, default now.
    pub start_at: StartAt,
    /// The receiver's URL.
    pub url: String,
    /// Extra headers, in file order.
    pub headers: Vec<(String, String)>,
    /// Credentials, TLS and proxy.
    pub http_client: Arc<HttpClientConfig>,
    /// `failed_request_logging`, default false.
    pub failed_request_logging: bool,
    /// `remote_timeout`, default 30s: the timeout of one request.
    pub remote_timeout_ms: u64,
    /// The rules applied to each series before it is sent.
    pub write_relabel_configs: Rules,
    /// `global.external_labels`. Each is added to series that lack that label, before write
    /// relabelling.
    pub external_labels: Labels,
    /// The remote write protocol version (`protobuf_message`), default 1.0.
    pub protobuf_message: ProtobufMessage,
    /// `compression`, default auto.
    pub compression: CompressionChoice,
    /// `send_exemplars`, default false.
    pub send_exemplars: bool,
    /// `send_native_histograms`, default false. Remote write 2.0 always sends them.
    pub send_native_histograms: bool,
    /// `metadata_config.send`, default true.
    pub send_metadata: bool,
    /// `metadata_config.send_interval`, default 1m.
    pub metadata_interval_ms: u64,
    /// Batching, concurrency and retries, from `queue_config`.
    pub queue: QueueConfig,
    /// The networks that connections may reach. `None` allows all.
    pub networks: Option<Arc<Networks>>,
    /// Where the samples go and how fast.
    pub routing: Routing,
    /// Downsampling and aggregation.
    pub shaping: Option<Arc<Shaping>>,
    /// Set if the endpoint takes OTLP instead of remote write.
    pub otlp: Option<Otlp>,
    /// What is done to the series after the rules.
    pub conversion: Conversion,
    /// The former identities that the user has listed. Only these may be another tenant's.
    pub former_names: Vec<String>,
}

/// `start_at`: where an endpoint that has no saved position yet starts reading the write-ahead log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum StartAt {
    /// Send only samples scraped from now on.
    #[default]
    Now,
    /// Also send the samples already in the log, even those recorded for other endpoints.
    Oldest,
}

/// `protobuf_message`: the remote write protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ProtobufMessage {
    /// `prometheus.WriteRequest`: remote write 1.0.
    #[default]
    Version1,
    /// `io.prometheus.write.v2.Request`: remote write 2.0, with a fallback to 1.0 if the receiver
    /// rejects it.
    Version2,
}

/// `compression`: how requests are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum CompressionChoice {
    /// Zstd if the receiver accepts it, else snappy. Remote write 2.0 uses snappy.
    #[default]
    Auto,
    /// Always snappy, as in Prometheus.
    Snappy,
    /// Always zstd, as in VictoriaMetrics' remote write protocol.
    Zstd,
}

/// The `queue_config` section. Its keys are those of Prometheus, with their meanings adapted to a
/// queue that is a log on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueConfig {
    /// `min_shards`, default 1: the number of concurrent requests that is always allowed, however
    /// slow the receiver is.
    pub requests_in_flight_min: u32,
    /// `max_shards`, default 50: the maximum number of concurrent requests to the endpoint from the
    /// whole process.
    pub requests_in_flight_max: u32,
    /// `max_samples_per_send`, default 10,000.
    pub samples_per_send_max: u32,
    /// `batch_send_deadline`, default 5s: how long a partial batch may wait for more samples.
    pub batch_send_deadline_ms: u64,
    /// `min_backoff`, default 30ms: the delay before the first retry.
    pub backoff_min_ms: u64,
    /// `max_backoff`, default 5s.
    pub backoff_max_ms: u64,
    /// `retry_on_http_429`, default true.
    pub retry_on_http_429: bool,
    /// `sample_age_limit`, default 0 = none: older samples are dropped and counted instead of sent.
    pub sample_age_limit_ms: u64,
    /// `max_disk_usage`, default 0 = none. If the backlog of all shards exceeds this, the oldest
    /// samples are deleted and counted.
    pub disk_usage_bytes_max: u64,
}

impl EndpointConfig {
    /// The URL as it may be shown: without user name, password and query.
    pub fn display_url(&self) -> String {
        let Ok(mut url) = self.url.parse().map(without_user) else {
            return String::new();
        };
        url.set_query(None);
        url.into()
    }
}
