//! Parses the YAML of a stored configuration into its jobs and endpoints.
//!
//! The key names come from Grafana Agent's documentation of static mode, "metrics_instance_config".
//! Nothing here reads a file or an environment variable.

use super::error::Problem;
use super::global::{self, Global};
use super::http_client::is_client_key;
use super::job_capacity::divide_capacity;
use super::section::{Fields, Problems, Section, key, parse_yaml};
use super::yaml::{Entry, Node, Value};
use super::{Endpoint, ScrapeConfig, remote_write, scrape, sd};
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::{
    STORED_REGEX_BYTES_MAX, with_regex_bytes_max, with_regex_total_max,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The most relabelling rules that one stored configuration may have in total.
const RULES_MAX: usize = 500;
/// The limit for each compiled regular expression, so that rules cannot exhaust a node's memory.
const REGEX_BYTES_MAX: usize = 512 << 10;

/// The most bytes that all `${secret:NAME}` of one configuration may stand for.
const SECRET_BYTES_MAX: usize = 16 << 20;

/// The keys in whose values `${secret:NAME}` is expanded. Messages never quote these values, except
/// for a proxy's host.
const KEYS_WITH_SECRETS: &[&str] = &[
    "access_key",
    "authorization_header",
    "bearer_token",
    "ca",
    "cert",
    "client_certificate_key",
    "client_secret",
    "credentials",
    "endpoint_params",
    "external_id",
    "headers",
    "key",
    "password",
    "proxy_connect_header",
    "proxy_url",
    "secret_key",
    "secrets",
    "username",
];

/// The top-level keys of a stored configuration.
pub(crate) const INSTANCE: Section = Section::new(
    "stored configuration",
    &[
        key("name", "text", "none").doc("No effect: the name in the URL is used."),
        key("scrape_configs", "list", "none").doc(
            "Jobs, as in the file, but without `file_sd_configs`. Job names are unique over the \
             file and all stored configurations.",
        ),
        key("remote_write", "list", "as in the file").doc(
            "Endpoints, as in the file. In `headers` and in credentials, including those of jobs, \
             `${secret:NAME}` stands for a secret of `scraping_service.secrets`. A `name` is \
             local to this configuration.",
        ),
        key("external_labels", "mapping of texts", "none")
            .doc("Added to the file's, which they override. Variables are not expanded."),
        key("distribute_by", "`target` or `config`", "`target`")
            .doc("Whether the nodes of a cluster share its targets, or one node has all of them."),
        super::series_limits::CONFIG_BUDGET,
        key("host_filter", "`false`", "false").doc("Only `false` is supported."),
        key("wal_truncate_frequency", "duration", "none")
            .doc("No effect: the WAL is truncated as its content is sent."),
        key("min_wal_time", "duration", "none").doc("No effect."),
        key("max_wal_time", "duration", "none").doc("No effect: see `--storage.retention-hours`."),
        key("remote_flush_deadline", "duration", "none")
            .doc("No effect: see `--remote.flush-deadline`."),
        key("write_stale_on_shutdown", "`false`", "false")
            .doc("Only `false` is supported: series end when their target or job does."),
    ],
)
.hints(INSTANCE_HINTS);

const INSTANCE_HINTS: &[(&str, &str)] = &[
    (
        "host_filter_relabel_configs",
        "targets are shared by the cluster; leave it out",
    ),
    (
        "global",
        "defaults come from the node's file; override them in each job",
    ),
];

/// A parsed and validated stored configuration.
#[derive(Debug)]
pub struct InstanceConfig {
    /// The jobs, with the node's defaults filled in.
    pub scrape_configs: Vec<Arc<ScrapeConfig>>,
    /// The configuration's remote-write endpoints. `None` if it has no `remote_write` key: then the
    /// node's endpoints are used.
    pub remote_write: Option<Vec<Arc<Endpoint>>>,
    /// The configuration's external labels, merged with those of the node's configuration file.
    pub external_labels: Labels,
    /// Whether a single node scrapes all of the configuration's targets (`distribute_by: config`).
    pub has_one_owner: bool,
}

/// Reads a stored configuration. `defaults` come from the node's configuration file, and `secrets`
/// maps secret names to values.
///
/// # Errors
/// Returns all problems found, sorted by position.
pub fn read(
    text: &str,
    defaults: &Global,
    secrets: &BTreeMap<String, String>,
) -> Result<InstanceConfig, Vec<Problem>> {
    let mut root = parse_yaml(text)?;
    let problems = Problems::default();
    let secrets = Secrets {
        by_name: secrets,
        inserted_bytes: Cell::new(0),
    };
    insert_secrets(&mut root, &secrets, &problems);
    refuse_files(&mut root, &problems);
    check_restrictions(&mut root, &problems);
    let fields = Fields::new(&root, &INSTANCE, &problems);
    fields.text("name");
    if fields.flag("host_filter") == Some(true) {
        let message = "`host_filter: true` is not supported: targets are shared by the cluster; \
                       filter them with `relabel_configs`";
        fields.refuse("host_filter", message);
    }
    for name in [
        "wal_truncate_frequency",
        "min_wal_time",
        "max_wal_time",
        "remote_flush_deadline",
    ] {
        fields.duration_ms(name);
    }
    if fields.flag("write_stale_on_shutdown") == Some(true) {
        let message = "`write_stale_on_shutdown: true` is not supported: series end when their \
                       target or job does";
        fields.refuse("write_stale_on_shutdown", message);
    }
    defaults.naming.check_external_labels(&fields);
    let own = global::external_labels(&fields, str::to_owned);
    // If a name occurs twice the last value wins, so the stored configuration overrides the file.
    let external_labels = Labels::from_pairs(defaults.external_labels.iter().chain(own.iter()));
    let mut global = Global {
        external_labels: external_labels.clone(),
        is_stored: true,
        failure_log_file: None,
        series_limits: defaults.series_limits.lowered_by_config(&fields),
        ..defaults.clone()
    };
    let by = fields.choice("distribute_by", &[(false, "target"), (true, "config")]);
    let read = || {
        let endpoints = remote_write::read(&fields, &global, Path::new(""));
        if !endpoints.is_empty() {
            crate::otlp::record_needs(&endpoints, &mut global);
        }
        let jobs = scrape::read(&fields, &global, Path::new(""), &[]);
        (jobs, endpoints)
    };
    let (mut scrape_configs, endpoints) = with_regex_total_max(STORED_REGEX_BYTES_MAX, || {
        with_regex_bytes_max(REGEX_BYTES_MAX, read)
    });
    divide_capacity(&mut scrape_configs);
    let config = InstanceConfig {
        scrape_configs,
        remote_write: fields
            .list("remote_write")
            .map(|_| Endpoint::of_all(&endpoints)),
        external_labels,
        has_one_owner: by.unwrap_or(false),
    };
    problems.finish().map(|()| config)
}

/// Reads the job of one of the Prometheus Operator's objects, which is restricted like a stored
/// configuration. Its HTTP client may name the `allowed_files`: pairs of a key and a path.
///
/// # Errors
/// Returns all problems found, sorted by position.
pub fn read_monitor(
    text: &str,
    defaults: &Global,
    allowed_files: Vec<(String, String)>,
) -> Result<InstanceConfig, Vec<Problem>> {
    let defaults = Global {
        allowed_files,
        ..defaults.clone()
    };
    read(text, &defaults, &BTreeMap::new())
}

/// Makes a job share the budget of the stored configuration `name`, if that has one.
pub fn name_config_budget(job: &mut ScrapeConfig, name: &str) {
    let mut limits = job.rules.series_limits();
    if let Some(budget) = &mut limits.config {
        budget.id = super::series_limits::budget_id("config", name);
        job.rules = Arc::new(
            (*job.rules)
                .clone()
                .with_settings(|settings| settings.series_limits = limits),
        );
    }
}

fn entries_of(node: &mut Node) -> &mut [Entry] {
    match &mut node.value {
        Value::Map(entries) => entries,
        _ => &mut [],
    }
}

fn value_of<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Node> {
    let entry = entries_of(node).iter_mut().find(|entry| entry.key == key)?;
    Some(&mut entry.node)
}

/// The items of a list under a key.
fn items_of<'a>(node: &'a mut Node, key: &str) -> &'a mut [Node] {
    match value_of(node, key).map(|node| &mut node.value) {
        Some(Value::List(items)) => items,
        _ => &mut [],
    }
}

/// The node's secrets, and how much of them one configuration has used.
struct Secrets<'a> {
    by_name: &'a BTreeMap<String, String>,
    inserted_bytes: Cell<usize>,
}

/// Expands `${secret:NAME}` in endpoint headers, HTTP client settings and discovery settings.
fn insert_secrets(root: &mut Node, secrets: &Secrets<'_>, problems: &Problems) {
    let into_client = |owner: &mut Node| {
        for Entry { key, node, .. } in entries_of(owner) {
            if key == "headers" || is_client_key(key) {
                insert_below(key, node, secrets, problems);
            }
        }
    };
    items_of(root, "remote_write")
        .iter_mut()
        .for_each(into_client);
    for job in items_of(root, "scrape_configs") {
        into_client(job);
        items_of(job, "http_sd_configs")
            .iter_mut()
            .for_each(into_client);
        for Entry { key, node, .. } in entries_of(job) {
            if sd::find(key).is_some() {
                insert_below(key, node, secrets, problems);
            }
        }
    }
}

fn insert_below(key: &str, node: &mut Node, secrets: &Secrets<'_>, problems: &Problems) {
    let takes_secrets = KEYS_WITH_SECRETS.contains(&key) || sd::is_secret_key(key);
    match &mut node.value {
        Value::Text(text) if takes_secrets => match with_secrets(text, secrets) {
            Ok(full) => *text = full,
            Err(message) => problems.add(node.at, format!("`{key}`: {message}")),
        },
        Value::Text(text) if text.contains("${secret:") => {
            problems.add(
                node.at,
                format!("`{key}` may be shown, so it cannot use `${{secret:NAME}}`"),
            );
        }
        Value::Text(_) | Value::Null => {}
        Value::List(items) => {
            for item in items {
                insert_below(key, item, secrets, problems);
            }
        }
        Value::Map(entries) => {
            for entry in entries {
                let key = match key {
                    // These maps have user-chosen keys, so the parent key decides whether secrets
                    // are allowed.
                    "headers" | "endpoint_params" | "proxy_connect_header" => key,
                    "http_headers" => "http_headers.NAME",
                    _ => &entry.key,
                };
                insert_below(key, &mut entry.node, secrets, problems);
            }
        }
    }
}

fn with_secrets(text: &str, secrets: &Secrets<'_>) -> Result<String, String> {
    let mut full = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${secret:") {
        let Some((name, after)) = after.split_once('}') else {
            return Err("`${secret:` without its `}`".to_owned());
        };
        let Some(secret) = secrets.by_name.get(name) else {
            return Err(format!(
                "there is no secret {name:?}: name its file under \
                 `scraping_service.secrets`"
            ));
        };
        let inserted_bytes = secrets.inserted_bytes.get() + secret.len();
        if inserted_bytes > SECRET_BYTES_MAX {
            return Err(format!(
                "secrets expand to more than {SECRET_BYTES_MAX} bytes: name them less often"
            ));
        }
        secrets.inserted_bytes.set(inserted_bytes);
        full.push_str(before);
        full.push_str(secret);
        rest = after;
    }
    full.push_str(rest);
    Ok(full)
}

/// Refuses `start_at` and `former_names` in endpoints, which could make an endpoint send other
/// configurations' samples. Also refuses more than `RULES_MAX` relabelling rules.
fn check_restrictions(root: &mut Node, problems: &Problems) {
    for endpoint in items_of(root, "remote_write") {
        for key in ["start_at", "former_names"] {
            if let Some(node) = value_of(endpoint, key) {
                let message = format!("`{key}` is allowed only in the node's configuration file");
                problems.add(node.at, message);
            }
        }
    }
    let mut rules = 0;
    for (list, key) in [
        ("scrape_configs", "relabel_configs"),
        ("scrape_configs", "metric_relabel_configs"),
        ("remote_write", "write_relabel_configs"),
    ] {
        for item in items_of(root, list) {
            rules += items_of(item, key).iter().map(rule_cost).sum::<usize>();
            if rules > RULES_MAX {
                let message = format!("at most {RULES_MAX} relabelling rules are allowed in total");
                problems.add(item.at, message);
                // Rules over the limit are not compiled.
                if let Some(node) = value_of(item, key) {
                    node.value = Value::Null;
                }
            }
        }
    }
}

/// How many rules this rule counts as: each `=~` and `!~` in its `if` costs as much as a rule.
fn rule_cost(rule: &Node) -> usize {
    let expressions = |node: &Node| match &node.value {
        Value::Text(text) => text.matches("=~").count() + text.matches("!~").count(),
        _ => 0,
    };
    let in_condition = rule.child("if").map_or(0, |node| match &node.value {
        Value::List(selectors) => selectors.iter().map(expressions).sum(),
        _ => expressions(node),
    });
    1 + in_condition
}

/// Refuses and removes job settings that refer to files.
fn refuse_files(root: &mut Node, problems: &Problems) {
    for job in items_of(root, "scrape_configs") {
        if let Some(node) = value_of(job, "scrape_failure_log_file")
            && matches!(&node.value, Value::Text(path) if !path.is_empty())
        {
            let message = "`scrape_failure_log_file` is not for stored configurations, which \
                           cannot write files on the node: leave it out";
            problems.add(node.at, message);
        }
        let Value::Map(entries) = &mut job.value else {
            continue;
        };
        entries.retain(|entry| {
            let reads = entry.key == "file_sd_configs" && !matches!(entry.node.value, Value::Null);
            if reads {
                let message = "`file_sd_configs` is not for stored configurations, which cannot \
                               read the node's files: give `static_configs` or `http_sd_configs`";
                problems.add(entry.key_at, message);
            }
            !reads
        });
    }
}
