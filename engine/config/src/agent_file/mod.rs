//! Converts the YAML tree of a Grafana Agent configuration file to that of a ringscrape file,
//! keeping its line numbers.
//!
//! The settings under `metrics` move to the top level; Grafana Agent's other settings are ignored
//! or rejected. The key names come from Grafana Agent's documentation of static mode,
//! "server_config" and "metrics_config".

mod host_filter;
mod instances;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use instances::INSTANCE;

use super::error::ConfigError;
use super::section::{Fields, Problems, Section, key, unused};
use super::yaml::{Node, Value};
use std::path::Path;

/// The top-level keys of a Grafana Agent configuration file.
pub(crate) const AGENT_FILE: Section = Section::new(
    "configuration file in the agent's layout",
    &[
        key("server", "mapping", "none").doc("See below."),
        key("metrics", "mapping", "none").doc("See below."),
        key("prometheus", "mapping", "none").doc("The older name of `metrics`."),
        key("scrape_configs", "list", "none")
            .doc("As above; the agent did not allow it together with the scraping service."),
        key("remote_write", "list", "none").doc("As above."),
        key("integrations", "mapping", "none").doc(
            "No effect, with a warning: `ringscrape convert agent` writes jobs for the standalone \
             exporters.",
        ),
        key("logs", "mapping", "none").doc("No effect, with a warning."),
        key("loki", "mapping", "none").doc("The older name of `logs`."),
        key("traces", "mapping", "none").doc("No effect, with a warning."),
        key("tempo", "mapping", "none").doc("The older name of `traces`."),
    ],
)
.hints(AGENT_FILE_HINTS);

const AGENT_FILE_HINTS: &[(&str, &str)] = &[
    ("global", "in this layout it is `metrics.global`"),
    (
        "scraping_service",
        "in this layout it is `metrics.scraping_service`",
    ),
    (
        "agent_management",
        "configurations are not fetched; give the one that the agent fetches",
    ),
];

/// The keys of `global` that make stored configurations produce the same series as in Grafana
/// Agent.
const AGENT_COMPATIBILITY_KEYS: [(&str, &str); 3] = [
    ("bounds_as_exposed", "true"),
    ("instance_default_port", "true"),
    ("fallback_scrape_protocol", "PrometheusText0.0.4"),
];

const OTHER_SIGNALS: [&str; 4] = ["logs", "loki", "traces", "tempo"];

pub(crate) const SERVER: Section = Section::new(
    "server",
    &[
        key("log_level", "text", "none").doc("No effect: see `--log.level`."),
        key("log_format", "text", "none").doc("No effect: see `--log.format`."),
        key("http_listen_address", "text", "none").doc("No effect: see `--web.listen-address`."),
        key("http_listen_port", "count", "none").doc("No effect: see `--web.listen-address`."),
        key("http_tls_config", "mapping", "none")
            .doc("No effect, with a warning: see `--web.config.file`."),
        unused("grpc_listen_address", "text"),
        unused("grpc_listen_port", "count"),
        unused("grpc_tls_config", "mapping"),
    ],
);

pub(crate) const METRICS: Section = Section::new(
    "metrics",
    &[
        key("global", "mapping", "none")
            .doc("As `global` above; its `remote_write` is the default for all configurations."),
        key("configs", "list", "none").doc("Jobs and their endpoints; see below."),
        key("scraping_service", "mapping", "none").doc("As above."),
        key("wal_directory", "path", "none").doc("No effect: see `--storage.path`."),
        key("wal_cleanup_age", "duration", "none").doc("No effect: cleanup is automatic."),
        key("wal_cleanup_period", "duration", "none").doc("No effect: cleanup is automatic."),
        unused("scraping_service_client", "mapping"),
        unused("instance_mode", "text"),
        unused("instance_restart_backoff", "duration"),
        key("http_disable_keepalives", "true or false", "false")
            .doc("`disable_keepalive` for the jobs of `configs`."),
        unused("http_idle_conn_timeout", "duration"),
    ],
);

/// A file of Grafana Agent in ringscrape's layout.
pub struct Translated {
    /// The keys of a configuration file.
    pub root: Node,
    /// The features that the file configures for Grafana Agent, and that ringscrape ignores.
    pub not_done: Vec<String>,
}

/// Whether this is a Grafana Agent configuration file.
pub fn is_agent_file(root: &Node) -> bool {
    let own = ["metrics", "prometheus", "server", "integrations"];
    let is_prometheus_file = root.child("global").is_some();
    let has = |key: &&str| root.child(key).is_some();
    own.iter().any(has) || (!is_prometheus_file && OTHER_SIGNALS.iter().any(has))
}

/// Translates the file at `path` for `convert`. `host` is the name that `host_filter` looks for.
///
/// # Errors
/// The file has keys that Grafana Agent does not know, or that have no equivalent.
pub fn translate_file(path: &Path, root: &Node, host: &str) -> Result<Translated, ConfigError> {
    let problems = Problems::default();
    let mut translated = translate(root, host, &problems);
    if has_service(&translated.root) {
        let global = tree::take(&mut translated.root, "global");
        let global = global.filter(|node| !matches!(node.value, Value::Null));
        let mut global = global.unwrap_or_else(|| tree::mapping(root.at, []));
        for (key, value) in AGENT_COMPATIBILITY_KEYS {
            tree::set_default(&mut global, key, value);
        }
        tree::set(&mut translated.root, "global", global);
    }
    let checked = problems.finish().map(|()| translated);
    checked.map_err(|problems| ConfigError::new(path, problems))
}

pub(crate) fn translate(root: &Node, host: &str, problems: &Problems) -> Translated {
    let file = Fields::new(root, &AGENT_FILE, problems);
    let mut not_done = ignored_features(&file);
    let is_older = file.node("prometheus").is_some();
    if is_older && file.node("metrics").is_some() {
        file.refuse(
            "prometheus",
            "`prometheus` is the older name of `metrics`: give only one",
        );
    }
    let metrics = file.subsection(if is_older { "prometheus" } else { "metrics" }, &METRICS);
    metrics.text("wal_directory");
    metrics.duration_ms("wal_cleanup_age");
    metrics.duration_ms("wal_cleanup_period");
    let mut translated = tree::mapping(root.at, []);
    if let Some(global) = metrics.node("global") {
        // In ringscrape, `remote_write` is a top-level key.
        let mut global = global.clone();
        let endpoints = tree::take(&mut global, "remote_write");
        tree::set(&mut translated, "global", global);
        if let Some(endpoints) = endpoints {
            tree::set(&mut translated, "remote_write", endpoints);
        }
    }
    if let Some(node) = metrics.node("scraping_service") {
        tree::set(&mut translated, "scraping_service", node.clone());
    }
    for name in ["scrape_configs", "remote_write"] {
        match (file.node(name), translated.child(name)) {
            (Some(_), Some(_)) => {
                file.refuse(name, format!("`{name}` is also in `metrics.global`"))
            }
            (Some(node), None) => tree::set(&mut translated, name, node.clone()),
            (None, _) => {}
        }
    }
    if !metrics.items("configs").is_empty() {
        not_done.extend(instances::merge(&metrics, host, &mut translated));
    }
    let global = translated.child("global");
    let is_chosen = |(key, _): &(&str, &str)| global.is_some_and(|node| node.child(key).is_some());
    if has_service(&translated) && !AGENT_COMPATIBILITY_KEYS.iter().any(is_chosen) {
        let note = "stored configurations are scraped as by Prometheus 3, so `le`, `quantile` and \
                    `instance` may differ from Grafana Agent's: run `ringscrape convert agent` for \
                    the agent's series, or set `bounds_as_exposed: false` in `metrics.global` to \
                    keep the present ones";
        problems.notes.borrow_mut().push(note.to_owned());
    }
    Translated {
        root: translated,
        not_done,
    }
}

fn has_service(file: &Node) -> bool {
    // The block's own parser reports its problems later. A value that is not a boolean may be a
    // variable.
    let problems = Problems::default();
    let keys = &crate::service::SERVICE;
    file.child("scraping_service").is_some_and(|node| {
        let service = Fields::partial(node, keys, &problems);
        service.node("enabled").is_some() && service.flag("enabled") != Some(false)
    })
}

fn ignored_features(file: &Fields<'_>) -> Vec<String> {
    let mut ignored_features = Vec::new();
    let server = file.subsection("server", &SERVER);
    server.text("log_level");
    server.text("log_format");
    if !server.map("http_tls_config").is_empty() {
        ignored_features
            .push("`server.http_tls_config` is not used: see --web.config.file".to_owned());
    }
    if !file.map("integrations").is_empty() {
        let phrase = "`integrations` are not scraped, as no exporters are built in: `ringscrape \
                      convert agent` writes jobs for the standalone ones";
        ignored_features.push(phrase.to_owned());
    }
    let is_given = |key: &&str| {
        file.node(key)
            .is_some_and(|node| !matches!(node.value, Value::Null))
    };
    let signals = Vec::from_iter(OTHER_SIGNALS.into_iter().filter(is_given));
    if !signals.is_empty() {
        let signals = signals.join("`, `");
        ignored_features.push(format!(
            "only metrics are sent: keep the agent for `{signals}`"
        ));
    }
    ignored_features
}
