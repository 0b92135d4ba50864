//! Parses the top level of the configuration file and its `global` block of job defaults.

use super::expand::expand;
use super::naming::{self, Naming};
use super::section::{Fields, Key, Section, key, one_of, pick};
use super::yaml::Value;
use super::{Features, ScrapeProtocol, ScrapeRules, StartTimestamps, storage};
use super::{job_options, series_limits};
use ringscrape_model::job_options::JobOptions;
use ringscrape_model::labels::Labels;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The keys at the top level of the file.
pub(crate) const FILE: Section = Section::new(
    "configuration file",
    &[
        key("global", "mapping", "none").doc("Defaults for all jobs, and labels for all series."),
        key("scrape_configs", "list", "none").doc("What to scrape: one entry per job."),
        key("scrape_config_files", "list of paths", "none").doc(
            "Files with more jobs, each a mapping with `scrape_configs`. The last element of a \
             path may contain `*`; relative paths in a file start at its own directory.",
        ),
        key("remote_write", "list", "none").doc("Where to send samples; may be empty."),
        key("scraping_service", "mapping", "none")
            .doc("Jobs and endpoints from a store that all nodes share, changed through the API."),
        key("kubernetes_monitors", "mapping", "none")
            .doc("Jobs from the Prometheus Operator's objects; see [Kubernetes](kubernetes.md)."),
        key("rule_files", "list of paths", "none")
            .doc("No effect, with a warning: rules are not evaluated here."),
        key("alerting", "mapping", "none")
            .doc("No effect, with a warning: alerts are not sent from here."),
        key("remote_read", "list", "none")
            .doc("No effect, with a warning: queries are not answered here."),
        key("storage", "mapping", "none").doc(
            "Only `tsdb.out_of_order_time_window` has an effect: samples are kept until they are \
             sent.",
        ),
        key("otlp", "mapping", "none")
            .doc("No effect, with a warning: no metrics are received here."),
        key("tracing", "mapping", "none")
            .doc("No effect, with a warning: no traces are sent from here."),
        key("runtime", "mapping", "none").doc("No effect."),
    ],
);

pub(crate) const GLOBAL: Section = Section::new(
    "global",
    &[
        key("scrape_interval", "duration", "1m").doc("Time between two scrapes of a target."),
        key("scrape_timeout", "duration", "10s, at most the interval")
            .doc("Time that a scrape may take, from connecting to the last byte."),
        key("evaluation_interval", "duration", "1m")
            .doc("No effect: there are no rules to evaluate."),
        key("external_labels", "mapping of texts", "none").doc(
            "Added when sending, to series that lack the name; `$VAR` and `${VAR}` are replaced \
             by environment variables, `$$` by `$`.",
        ),
        PROTOCOLS,
        FALLBACK_PROTOCOL,
        LIMIT_BODY,
        LIMIT_SAMPLES,
        series_limits::LIMIT,
        series_limits::JOB_BUDGET,
        LIMIT_TARGETS,
        LIMIT_LABELS,
        LIMIT_NAMES,
        LIMIT_VALUES,
        KEEP_DROPPED,
        EXTRA_METRICS,
        job_options::VMAGENT_SCRAPE_METRICS,
        naming::VALIDATION,
        naming::ESCAPING,
        FAILURE_LOG,
        NATIVE_HISTOGRAMS,
        ALWAYS_CLASSIC,
        CONVERT_CLASSIC,
        job_options::BOUNDS_AS_EXPOSED,
        job_options::LENIENT_PARSING,
        job_options::LENIENT_TARGETS,
        job_options::INSTANCE_DEFAULT_PORT,
        job_options::DROP_RESERVED_LABELS,
        job_options::RENAME_CONFLICTS,
        job_options::NO_STALE_MARKERS,
        job_options::NO_KEEPALIVE,
        key("query_log_file", "path", "none").doc("No effect: queries are not answered here."),
        key("rule_query_offset", "duration", "0").doc("No effect: there are no rules to evaluate."),
    ],
);

// The keys that a job inherits from `global`.
const PROTOCOLS_DEFAULT: &str = "`OpenMetricsText1.0.0`, `OpenMetricsText0.0.1`, \
                                            `PrometheusText1.0.0`, `PrometheusText0.0.4`";
pub(crate) const PROTOCOLS: Key = key("scrape_protocols", "list", PROTOCOLS_DEFAULT).doc(
    "Formats offered, best first. If no list is given, `scrape_native_histograms` puts \
     `PrometheusProto` first.",
);
pub(crate) const FALLBACK_PROTOCOL: Key = key(
    "fallback_scrape_protocol",
    "one of the formats",
    "none: such a scrape fails",
)
.doc("How to read a response whose Content-Type is missing or unknown.");
pub(crate) const NATIVE_HISTOGRAMS: Key = key("scrape_native_histograms", "true or false", "false")
    .doc(
        "Whether native histograms are read from `PrometheusProto`, in place of their classic \
     buckets. For one target: label `__scrape_native_histograms__`.",
    );
pub(crate) const ALWAYS_CLASSIC: Key =
    key("always_scrape_classic_histograms", "true or false", "false").doc(
        "Whether native or converted histograms also keep their classic series. For one target: \
         label `__always_scrape_classic_histograms__`.",
    );
pub(crate) const CONVERT_CLASSIC: Key = key(
    "convert_classic_histograms_to_nhcb",
    "true or false",
    "false",
)
.doc(
    "Whether classic histograms become [native ones with custom \
     buckets](scraping.md#histograms), which remote write 1.0 cannot send. For one target: \
     label `__convert_classic_histograms_to_nhcb__`.",
);
pub(crate) const FAILURE_LOG: Key = key("scrape_failure_log_file", "path", "none").doc(
    "Each failed scrape is appended to it as a line of JSON with `time`, `level`, `msg`, \
     `job_name` and `target`. It can be rotated without a reload. Not for stored configurations.",
);
pub(crate) const LIMIT_BODY: Key = key("body_size_limit", "size", "0 = none")
    .doc("A scrape whose uncompressed body reaches this size fails.");
pub(crate) const LIMIT_SAMPLES: Key = key("sample_limit", "count", "0 = none")
    .doc("A scrape with more samples after `metric_relabel_configs` fails.");
pub(crate) const LIMIT_TARGETS: Key = key("target_limit", "count", "0 = none")
    .doc("With more targets after `relabel_configs` every scrape of the job fails.");
pub(crate) const LIMIT_LABELS: Key = key("label_limit", "count", "0 = none")
    .doc("A scrape fails if a sample has more labels than this, counting the metric name.");
pub(crate) const LIMIT_NAMES: Key = key("label_name_length_limit", "bytes", "0 = none")
    .doc("A scrape with a longer label name fails.");
pub(crate) const LIMIT_VALUES: Key = key("label_value_length_limit", "bytes", "0 = none")
    .doc("A scrape with a longer label value fails.");
pub(crate) const KEEP_DROPPED: Key = key("keep_dropped_targets", "count", "0 = all")
    .doc("How many targets dropped by `relabel_configs` are kept to be shown.");
pub(crate) const EXTRA_METRICS: Key = key("extra_scrape_metrics", "true or false", "false").doc(
    "Writes `scrape_timeout_seconds`, `scrape_sample_limit` and `scrape_body_size_bytes` for each \
     target.",
);

/// `scrape_interval`, default 1m.
const INTERVAL_MS_DEFAULT: u64 = 60_000;
/// `scrape_timeout`, default 10s.
const TIMEOUT_MS_DEFAULT: u64 = 10_000;

/// The size limit of `external_labels`. Each label counts 16 bytes in addition to its name and
/// value.
const EXTERNAL_BYTES_MAX: usize = 6 << 10;

const PROTOCOL_NAMES: [(ScrapeProtocol, &str); 5] = [
    (ScrapeProtocol::OpenMetricsText1_0_0, "OpenMetricsText1.0.0"),
    (ScrapeProtocol::OpenMetricsText0_0_1, "OpenMetricsText0.0.1"),
    (ScrapeProtocol::PrometheusText1_0_0, "PrometheusText1.0.0"),
    (ScrapeProtocol::PrometheusText0_0_4, "PrometheusText0.0.4"),
    (ScrapeProtocol::PrometheusProto, "PrometheusProto"),
];

/// The settings of `global`, which a job inherits unless it overrides them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Global {
    /// Whether these are the defaults of a stored configuration, where some keys are not allowed.
    pub(crate) is_stored: bool,
    /// `--config.expand-env`.
    pub(crate) expands_env: bool,
    /// The files that a job's HTTP client may use despite `is_stored`, as pairs of a key and a
    /// path.
    pub(crate) allowed_files: Vec<(String, String)>,
    /// `scrape_interval`.
    pub scrape_interval_ms: u64,
    pub(crate) scrape_timeout_ms: u64,
    pub(crate) external_labels: Labels,
    /// `None` if the file does not give `scrape_protocols`.
    pub(crate) scrape_protocols: Option<Vec<ScrapeProtocol>>,
    pub(crate) fallback_protocol: Option<ScrapeProtocol>,
    pub(crate) scrape_native_histograms: bool,
    pub(crate) always_scrape_classic_histograms: bool,
    pub(crate) convert_classic_histograms_to_nhcb: bool,
    pub(crate) naming: Naming,
    /// `scrape_failure_log_file`.
    pub failure_log_file: Option<PathBuf>,
    pub(crate) out_of_order_window_ms: u64,
    pub(crate) start_timestamps: StartTimestamps,
    pub(crate) limits: Limits,
    pub(crate) series_limits: series_limits::LimitValues,
    pub(crate) extra_scrape_metrics: bool,
    pub(crate) job_options: JobOptions,
    /// Whether any of the jobs' endpoints uses OTLP, or needs metric types to be as exact as OTLP
    /// does.
    pub(crate) sends_otlp: bool,
    /// Whether any endpoint needs metric types in each block of a scrape, as it does after
    /// aggregation or in its relabelling rules.
    pub(crate) types_each_block: bool,
    /// Whether any endpoint has the key `resource`.
    pub(crate) stores_attributes: bool,
    /// Results of reading the file for which [`crate::Config`] has no field.
    pub(crate) file_extras: Arc<FileExtras>,
}

/// Results of reading a configuration file that cannot be added to the released `Config`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FileExtras {
    pub(crate) notes: Vec<String>,
    pub(crate) ring: Option<crate::ring::RingSettings>,
}

/// The limits that `global` and jobs have in common; 0 = none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) body_size_bytes: u64,
    pub(crate) samples: u64,
    pub(crate) targets: u64,
    pub(crate) labels: u64,
    pub(crate) label_name_bytes: u64,
    pub(crate) label_value_bytes: u64,
    pub(crate) dropped_targets: u64,
}

impl Limits {
    /// A limit that is missing or 0 is taken from `defaults`.
    pub(crate) fn read(fields: &Fields<'_>, defaults: Self) -> Self {
        let count = |name, default| fields.count(name).filter(|n| *n > 0).unwrap_or(default);
        let body_size = fields.size_bytes("body_size_limit").filter(|n| *n > 0);
        Self {
            body_size_bytes: body_size.unwrap_or(defaults.body_size_bytes),
            samples: count("sample_limit", defaults.samples),
            targets: count("target_limit", defaults.targets),
            labels: count("label_limit", defaults.labels),
            label_name_bytes: count("label_name_length_limit", defaults.label_name_bytes),
            label_value_bytes: count("label_value_length_limit", defaults.label_value_bytes),
            dropped_targets: count("keep_dropped_targets", defaults.dropped_targets),
        }
    }
}

/// Reads the defaults of a file in `folder`. `variable` looks up an environment variable.
pub(crate) fn read(
    file: &Fields<'_>,
    folder: &Path,
    variable: &dyn Fn(&str) -> Option<String>,
    features: Features,
) -> Global {
    let fields = &file.subsection("global", &GLOBAL);
    let given = |name| fields.positive_ms(name);
    let scrape_interval_ms = given("scrape_interval").unwrap_or(INTERVAL_MS_DEFAULT);
    let scrape_timeout_ms = timeout(fields, given("scrape_timeout"), scrape_interval_ms);
    fields.duration_ms("evaluation_interval");
    fields.duration_ms("rule_query_offset");
    fields.text("query_log_file");
    let naming = Naming::default().overridden_by(fields);
    naming.check_external_labels(fields);
    let flag = |name| fields.flag(name).unwrap_or(false);
    let extra = fields.flag("extra_scrape_metrics");
    // Stop expanding variables once the labels will be refused anyway.
    let expanded_bytes = Cell::new(0);
    let variable = |name: &str| {
        let value = (expanded_bytes.get() <= EXTERNAL_BYTES_MAX).then(|| variable(name))??;
        expanded_bytes.set(expanded_bytes.get() + value.len());
        Some(value)
    };
    let mut series_limits = series_limits::LimitValues::default().overridden_by(fields);
    series_limits.per_config = super::service::series_budget(file);
    let mut options = JobOptions::NONE.clone();
    options.series.bounds_as_exposed = features.is_prometheus_2;
    options.instance_default_port = features.instance_default_port;
    let text_format = features
        .is_prometheus_2
        .then_some(ScrapeProtocol::PrometheusText0_0_4);
    let native = fields.flag("scrape_native_histograms");
    Global {
        is_stored: false,
        expands_env: features.expands_env,
        allowed_files: Vec::new(),
        scrape_interval_ms,
        scrape_timeout_ms: scrape_timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT.min(scrape_interval_ms)),
        external_labels: external_labels(fields, |value| expand(value, variable)),
        scrape_protocols: protocols(fields),
        fallback_protocol: fallback_protocol(fields).or(text_format),
        scrape_native_histograms: native.unwrap_or(features.native_histograms),
        always_scrape_classic_histograms: flag("always_scrape_classic_histograms"),
        convert_classic_histograms_to_nhcb: flag("convert_classic_histograms_to_nhcb"),
        naming,
        failure_log_file: failure_log_file(fields, folder),
        out_of_order_window_ms: storage::out_of_order_window_ms(file),
        start_timestamps: features.start_timestamps,
        limits: Limits::read(fields, Limits::default()),
        series_limits,
        job_options: job_options::overridden(&options, fields),
        extra_scrape_metrics: extra.unwrap_or(features.extra_scrape_metrics),
        sends_otlp: false,
        types_each_block: false,
        stores_attributes: false,
        file_extras: Arc::default(),
    }
}

/// Reads `external_labels`, applying `change` to each value.
pub(crate) fn external_labels(fields: &Fields<'_>, change: impl Fn(&str) -> String) -> Labels {
    let labels = fields.labels("external_labels", change);
    // Count the size as relabelling does, so that these labels alone never exhaust the size limit
    // of a series.
    if labels.byte_len() + 14 * labels.len() > EXTERNAL_BYTES_MAX {
        let message = format!(
            "`external_labels` have more than {EXTERNAL_BYTES_MAX} bytes, and each series gets a \
             copy: shorten them"
        );
        fields.refuse("external_labels", message);
    }
    labels
}

/// Returns the `given` timeout, and reports a problem if it is longer than the interval.
pub(crate) fn timeout(fields: &Fields<'_>, given: Option<u64>, interval_ms: u64) -> Option<u64> {
    let timeout_ms = given?;
    if timeout_ms > interval_ms {
        let [timeout, interval] = [timeout_ms, interval_ms].map(super::format_duration);
        let message =
            format!("`scrape_timeout` {timeout} is longer than the scrape interval, {interval}");
        fields.refuse("scrape_timeout", message);
    }
    Some(timeout_ms)
}

/// `scrape_failure_log_file`, if given.
pub(crate) fn failure_log_file(fields: &Fields<'_>, folder: &Path) -> Option<PathBuf> {
    Some(folder.join(fields.non_empty("scrape_failure_log_file")?))
}

/// `scrape_protocols`, if given.
pub(crate) fn protocols(fields: &Fields<'_>) -> Option<Vec<ScrapeProtocol>> {
    let items = fields.list("scrape_protocols")?;
    let mut protocols = Vec::new();
    for item in items {
        let text = match &item.value {
            Value::Text(text) => text.as_str(),
            _ => "",
        };
        match protocol(text) {
            Ok(protocol) if protocols.contains(&protocol) => {
                let message = format!("`scrape_protocols`: {text} is there twice");
                fields.refuse_at(item.at, message);
            }
            Ok(protocol) => protocols.push(protocol),
            Err(cause) => {
                fields.refuse_at(item.at, format!("`scrape_protocols`: {cause}"));
            }
        }
    }
    if items.is_empty() {
        fields.refuse(
            "scrape_protocols",
            "`scrape_protocols` is empty; remove it or list a protocol",
        );
    }
    Some(protocols)
}

/// `fallback_scrape_protocol`, if given.
pub(crate) fn fallback_protocol(fields: &Fields<'_>) -> Option<ScrapeProtocol> {
    let key = FALLBACK_PROTOCOL.name;
    let refuse = |cause| fields.refuse(key, format!("`{key}`: {cause}"));
    protocol(fields.non_empty(key)?).map_err(refuse).ok()
}

/// The protocols that are offered if `scrape_protocols` is not set.
pub(crate) fn protocols_default(protobuf_first: bool) -> Vec<ScrapeProtocol> {
    let first = protobuf_first.then_some(ScrapeProtocol::PrometheusProto);
    let others = ScrapeRules::default().scrape_protocols;
    first.into_iter().chain(others).collect()
}

/// Parses the name of a scrape protocol.
fn protocol(name: &str) -> Result<ScrapeProtocol, String> {
    pick(name, &PROTOCOL_NAMES).ok_or_else(|| {
        let allowed = one_of(PROTOCOL_NAMES.iter().map(|(_, name)| *name));
        format!("{name:?} is not allowed here; give {allowed}")
    })
}
