//! Parses `scrape_configs` into jobs, with the defaults of `global` filled in.

use super::global::{self, *};
use super::group_labels::GroupLabels;
use super::http_client::{self, ClientReader};
use super::model::NATIVE_SCHEMAS;
use super::naming::{self, Naming};
use super::section::{Fields, Problems, Section, key};
use super::yaml::{At, Node, Value};
use super::{
    ScrapeConfig, ScrapeRules, StaticConfig, clustering, discovery, job_options, relabel, sd,
    series_limits,
};
use ahash::AHashMap;
use ringscrape_model::job_settings::JobSettings;
use std::path::Path;
use std::sync::Arc;

pub(crate) const SCRAPE: Section = Section::new(
    "scrape_configs[]",
    &[
        key("job_name", "text", "required").doc("Label `job`; unique in the file."),
        key("scrape_interval", "duration", "as `global`")
            .doc("Time between two scrapes of a target."),
        key(
            "scrape_timeout",
            "duration",
            "as `global`, at most the interval",
        )
        .doc("Time that a scrape may take, from connecting to the last byte."),
        PROTOCOLS.inherited(),
        FALLBACK_PROTOCOL.inherited(),
        key("metrics_path", "path", "`/metrics`").doc("Label `__metrics_path__`: path of the URL."),
        key("scheme", "`http` or `https`", "`http`").doc("Label `__scheme__`."),
        key("params", "mapping of lists", "none").doc("Query parameters of the URL."),
        key("honor_labels", "true or false", "false").doc(
            "Whether an exposed label wins over a target's; else it is renamed `exported_...`.",
        ),
        key("honor_timestamps", "true or false", "true")
            .doc("Whether exposed timestamps are kept."),
        key("track_timestamps_staleness", "true or false", "false")
            .doc("Whether series with exposed timestamps get staleness markers."),
        key("enable_compression", "true or false", "true").doc("Whether gzip is offered."),
        LIMIT_BODY.inherited(),
        LIMIT_SAMPLES.inherited(),
        series_limits::LIMIT.inherited(),
        series_limits::JOB_BUDGET.inherited(),
        LIMIT_TARGETS.inherited(),
        LIMIT_LABELS.inherited(),
        LIMIT_NAMES.inherited(),
        LIMIT_VALUES.inherited(),
        KEEP_DROPPED.inherited(),
        EXTRA_METRICS.inherited(),
        job_options::VMAGENT_SCRAPE_METRICS.inherited(),
        naming::VALIDATION,
        naming::ESCAPING,
        FAILURE_LOG.inherited(),
        NATIVE_HISTOGRAMS.inherited(),
        ALWAYS_CLASSIC.inherited(),
        key("scrape_classic_histograms", "true or false", "as `global`")
            .doc("The name of `always_scrape_classic_histograms` in Prometheus 2."),
        CONVERT_CLASSIC.inherited(),
        key("native_histogram_bucket_limit", "count", "0 = none").doc(
            "A native histogram with more buckets is made coarser; the scrape fails if the \
             coarsest form has more.",
        ),
        key("native_histogram_min_bucket_factor", "number", "0 = none")
            .doc("A native histogram whose buckets grow by a smaller factor is made coarser."),
        job_options::BOUNDS_AS_EXPOSED.inherited(),
        job_options::LENIENT_PARSING.inherited(),
        job_options::LENIENT_TARGETS.inherited(),
        job_options::INSTANCE_DEFAULT_PORT.inherited(),
        job_options::DROP_RESERVED_LABELS.inherited(),
        job_options::RENAME_CONFLICTS.inherited(),
        job_options::NO_STALE_MARKERS.inherited(),
        job_options::NO_KEEPALIVE.inherited(),
        job_options::ALIGN_INTERVAL,
        job_options::OFFSET,
        key("clustering", "mapping", "enabled")
            .doc("How the nodes of a cluster share the job's targets."),
        key("static_configs", "list", "none").doc("Targets given here."),
        key("file_sd_configs", "list", "none").doc("Targets read from files."),
        key("http_sd_configs", "list", "none").doc("Targets fetched over HTTP."),
        key("relabel_configs", "list of rules", "none").doc("Change or drop targets."),
        key("metric_relabel_configs", "list of rules", "none")
            .doc("Change or drop scraped series."),
    ],
)
.sharing(http_client::SHARED_SECTIONS)
.unsupported(discovery::OTHER_KINDS);

pub(crate) const STATIC: Section = Section::new(
    "static_configs[]",
    &[
        key("targets", "list of `host:port`", "none").doc("Label `__address__`, one target each."),
        key("labels", "mapping of texts", "none").doc("Labels of all these targets."),
    ],
);

/// Reads all jobs of a file. Relative paths start at `folder`; `others` are the jobs of other
/// files.
pub(crate) fn read(
    file: &Fields<'_>,
    global: &Global,
    folder: &Path,
    others: &[Arc<ScrapeConfig>],
) -> Vec<Arc<ScrapeConfig>> {
    let mut jobs = Vec::<Arc<ScrapeConfig>>::new();
    let mut names = AHashMap::<&str, At>::new();
    let mut copies = GroupLabels::default();
    for node in file.items("scrape_configs") {
        let fields =
            Fields::with_keys(node, &SCRAPE, SCRAPE.path, sd::keys_of_job(), file.problems);
        let name = fields.text("job_name").unwrap_or_default();
        if name.is_empty() {
            fields.refuse("job_name", "`job_name` is missing or empty");
        } else if let Some(at) = names.get(name) {
            let message = format!("job name {name:?} is taken by the job at line {}", at.line);
            fields.refuse("job_name", message);
        } else if others.iter().any(|other| other.job_name == name) {
            let message = format!("job name {name:?} is taken by a job of another file");
            fields.refuse("job_name", message);
        }
        names.entry(name).or_insert(fields.at("job_name"));
        let mut job = job(&fields, name, global, folder);
        count_copies(&fields, &job, &mut copies);
        // Jobs with equal rules share one `Arc`, and with it the data derived from the rules.
        if let Some(same) = jobs.iter().find(|have| have.rules == job.rules) {
            job.rules = same.rules.clone();
        }
        jobs.push(Arc::new(job));
    }
    jobs
}

/// Checks the total size of what each static target gets a copy of: its group's labels, and the
/// job's name, path and parameters.
fn count_copies(fields: &Fields<'_>, job: &ScrapeConfig, copies: &mut GroupLabels) {
    let params = job
        .params
        .iter()
        .flat_map(|(name, values)| values.iter().map(|value| name.len() + value.len() + 2));
    let of_job = job.job_name.len() + job.metrics_path.len() + params.sum::<usize>();
    let nodes = fields.list("static_configs").unwrap_or_default();
    for (group, node) in job.static_configs.iter().zip(nodes) {
        let bytes = of_job + GroupLabels::kept_bytes(&group.labels);
        if let Err(error) = copies.add(bytes, group.targets.len()) {
            fields.refuse_at(node.at, error);
        }
    }
}

/// Reads `kubernetes_monitors`.
pub(crate) fn monitors(
    file: &Fields<'_>,
    global: &Global,
    folder: &Path,
) -> Option<Arc<ScrapeConfig>> {
    let node = file.node(sd::MONITORS)?;
    let Some(schema) = sd::find(sd::MONITORS) else {
        file.refuse(sd::MONITORS, "this program has no Kubernetes discovery");
        return None;
    };
    let reader = ClientReader::new(global.is_stored, folder);
    let source = sd::entry(schema, node, reader, file.problems);
    let ignored = Problems::default();
    let no_keys = Fields::empty(node.at, &SCRAPE, &ignored);
    let defaults = job(&no_keys, "", global, folder);
    source.settings.flag("enabled").then(|| {
        Arc::new(ScrapeConfig {
            sd_configs: vec![source],
            ..defaults
        })
    })
}

/// Whether the job discovers only this node's targets (`own_node`).
fn is_local(job: &Fields<'_>, sources: &[sd::SdConfig]) -> bool {
    let local = sources
        .iter()
        .filter(|sd_config| sd_config.settings.flag("own_node"))
        .count();
    if local > 0 && local < sources.len() {
        let message = "every node would scrape the targets of the entries without `own_node`: \
                       give those a job of their own";
        job.refuse("kubernetes_sd_configs", message);
    }
    local > 0
}

fn job(fields: &Fields<'_>, name: &str, global: &Global, folder: &Path) -> ScrapeConfig {
    let given = |name| fields.positive_ms(name);
    let scrape_interval_ms = given("scrape_interval").unwrap_or(global.scrape_interval_ms);
    let timeout = global::timeout(fields, given("scrape_timeout"), scrape_interval_ms);
    let scheme = fields.choice("scheme", &[("http", "http"), ("https", "https")]);
    let naming = global.naming.overridden_by(fields);
    naming.check_job(fields);
    let limits = Limits::read(fields, global.limits);
    let relabel_configs = relabel::rules(fields, "relabel_configs", naming.validation);
    let clients = ClientReader::new(global.is_stored, folder);
    let sd_configs = sd::read(fields, clients);
    let clustering = clustering::read(fields, is_local(fields, &sd_configs));
    let series_limits = global.series_limits.overridden_by(fields);
    let series_limits = series_limits.of_job(name, global.is_stored);
    let options = job_options::of_job(&global.job_options, &global.external_labels, fields);
    let checks_addresses = relabel_configs.is_empty() && !options.lenient_targets;
    let rules = rules(fields, global, naming, limits);
    let drops_lines = !rules.metric_relabel_configs.is_empty() || series_limits.any();
    let types_each_block = global.types_each_block || (global.sends_otlp && drops_lines);
    let rules = rules.with_settings(|settings| {
        *settings = JobSettings {
            options,
            series_limits,
            feeds_otlp: global.sends_otlp,
            types_each_block,
            stores_attributes: global.stores_attributes,
        }
    });
    ScrapeConfig {
        job_name: name.to_owned(),
        scrape_interval_ms,
        scrape_timeout_ms: timeout.unwrap_or(global.scrape_timeout_ms.min(scrape_interval_ms)),
        metrics_path: fields.text("metrics_path").unwrap_or("/metrics").to_owned(),
        scheme: scheme.unwrap_or("http").to_owned(),
        params: params(fields),
        rules: Arc::new(rules),
        http_client: clients
            .with_allowed_files(&global.allowed_files)
            .client(fields),
        target_limit: limits.targets,
        keep_dropped_targets: limits.dropped_targets,
        failure_log_file: failure_log_file(fields, folder).or(global.failure_log_file.clone()),
        is_clustered: clustering.is_enabled,
        key_labels: clustering.key_labels,
        replication_factor: clustering.factor,
        replica_label: clustering.replica_label,
        static_configs: static_configs(fields, checks_addresses),
        relabel_configs,
        file_sd_configs: discovery::file_sd_configs(fields, folder),
        http_sd_configs: discovery::http_sd_configs(fields, clients),
        sd_configs,
        unit: None,
        unit_version: 0,
        interval_min_ms: 0,
    }
}

fn rules(fields: &Fields<'_>, global: &Global, naming: Naming, limits: Limits) -> ScrapeRules {
    let default = ScrapeRules::default();
    let flag = |name, default| fields.flag(name).unwrap_or(default);
    let native = flag("scrape_native_histograms", global.scrape_native_histograms);
    let offered = protocols(fields).or_else(|| global.scrape_protocols.clone());
    ScrapeRules {
        honor_labels: flag("honor_labels", default.honor_labels),
        honor_timestamps: flag("honor_timestamps", default.honor_timestamps),
        track_timestamps_staleness: flag(
            "track_timestamps_staleness",
            default.track_timestamps_staleness,
        ),
        metric_relabel_configs: relabel::rules(fields, "metric_relabel_configs", naming.validation),
        sample_limit: limits.samples,
        label_limit: limits.labels,
        label_name_length_limit: limits.label_name_bytes,
        label_value_length_limit: limits.label_value_bytes,
        body_size_limit_bytes: limits.body_size_bytes,
        extra_scrape_metrics: flag("extra_scrape_metrics", global.extra_scrape_metrics),
        enable_compression: flag("enable_compression", default.enable_compression),
        follow_redirects: flag("follow_redirects", default.follow_redirects),
        scrape_protocols: offered
            .unwrap_or_else(|| protocols_default(native || global.start_timestamps.are_read())),
        scrape_native_histograms: native,
        always_scrape_classic_histograms: flag(
            "always_scrape_classic_histograms",
            flag(
                "scrape_classic_histograms",
                global.always_scrape_classic_histograms,
            ),
        ),
        convert_classic_histograms_to_nhcb: flag(
            "convert_classic_histograms_to_nhcb",
            global.convert_classic_histograms_to_nhcb,
        ),
        validation: naming.validation,
        escaping: naming.escaping,
        out_of_order_window_ms: global.out_of_order_window_ms,
        start_timestamps: global.start_timestamps,
        native_histogram_bucket_limit: fields.count("native_histogram_bucket_limit").unwrap_or(0),
        native_histogram_schema_max: fields
            .number("native_histogram_min_bucket_factor")
            .map_or(default.native_histogram_schema_max, schema_max),
        networks: None,
        fallback_scrape_protocol: fallback_protocol(fields).or(global.fallback_protocol),
    }
}

/// The finest native histogram schema whose buckets grow by at least `bucket_factor`.
/// Source: Prometheus scrape/scrape.go, `pickSchema`.
fn schema_max(bucket_factor: f64) -> i32 {
    let coarsest = *NATIVE_SCHEMAS.start();
    let finest = *NATIVE_SCHEMAS.end();
    // The default, 1.00271, is just above the growth factor of the finest schema, 2^(2^-8).
    let factor = if bucket_factor <= 1.0 {
        1.00271
    } else {
        bucket_factor
    };
    let schema = (-factor.log2().log2()).floor();
    (schema as i32).clamp(coarsest, finest)
}

fn params(fields: &Fields<'_>) -> Vec<(String, Vec<String>)> {
    let mut params = Vec::new();
    for entry in fields.map("params") {
        match &entry.node.value {
            Value::Null => {}
            Value::List(items) => {
                let values = super::section::texts("params", items, fields.problems);
                params.push((entry.key.clone(), values));
            }
            _ => {
                let found = entry.node.describe();
                let message = format!("`params`: {:?} must be a list, not {found}", entry.key);
                fields.refuse_at(entry.node.at, message);
            }
        }
    }
    params.sort();
    params
}

fn static_configs(fields: &Fields<'_>, check_addresses: bool) -> Vec<StaticConfig> {
    let groups = fields.list("static_configs").unwrap_or_default();
    groups
        .iter()
        .map(|node| static_config(node, check_addresses, fields.problems))
        .collect()
}

fn static_config(node: &Node, check_addresses: bool, problems: &Problems) -> StaticConfig {
    let fields = Fields::new(node, &STATIC, problems);
    let items = fields.list("targets").unwrap_or_default();
    for item in items {
        if let Value::Text(address) = &item.value
            && check_addresses
            && address.contains('/')
        {
            let message = format!(
                "target {address:?} is not a `host:port`: give the path as `metrics_path`, or \
                 set `lenient_targets: true`"
            );
            problems.add(item.at, message);
        }
    }
    let targets = items.iter().flat_map(|item| match item.value {
        // As in Prometheus, an empty entry is not a configuration error: it becomes a target
        // without an address, and only that target fails.
        Value::Null => vec![String::new()],
        _ => crate::section::texts("targets", std::slice::from_ref(item), problems),
    });
    StaticConfig {
        targets: targets.collect(),
        labels: fields.labels("labels", str::to_owned),
    }
}
