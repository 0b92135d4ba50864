//! Converts the YAML tree of a Grafana Agent configuration file to that of a ringscrape file,
//! keeping its line numbers.
//!
//! The settings under `metrics` move to the top level; Grafana Agent's other settings are ignored
//! or rejected. The key names come from Grafana Agent's documentation of static mode,
//! "server_config" and "metrics_config".

use super::section::{Fields, Problems, Section, key};
use super::yaml::{Entry, Node, Value};

/// The top-level keys of a Grafana Agent configuration file.
pub(crate) const AGENT_FILE: Section = Section::new(
    "configuration file in the agent's layout",
    &[
        key("server", "mapping", "none").doc("See below."),
        key("metrics", "mapping", "none").doc("See below."),
        key("scrape_configs", "list", "none")
            .doc("As above; the agent did not allow it together with the scraping service."),
        key("remote_write", "list", "none").doc("As above."),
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
        "integrations",
        "ringscrape has no built-in exporters; run them separately",
    ),
    ("logs", "ringscrape handles metrics only"),
    ("traces", "ringscrape handles metrics only"),
];

pub(crate) const SERVER: Section = Section::new(
    "server",
    &[
        key("log_level", "text", "none").doc("No effect: see `--log.level`."),
        key("log_format", "text", "none").doc("No effect: see `--log.format`."),
    ],
);

pub(crate) const METRICS: Section = Section::new(
    "metrics",
    &[
        key("global", "mapping", "none")
            .doc("As `global` above; its `remote_write` is the default for all configurations."),
        key("scraping_service", "mapping", "none").doc("As above."),
        key("wal_directory", "path", "none").doc("No effect: see `--storage.path`."),
        key("wal_cleanup_age", "duration", "none").doc("No effect: cleanup is automatic."),
        key("wal_cleanup_period", "duration", "none").doc("No effect: cleanup is automatic."),
    ],
)
.hints(METRICS_HINTS);

const METRICS_HINTS: &[(&str, &str)] = &[
    (
        "configs",
        "move their jobs to `scrape_configs`, or upload them to the store",
    ),
    (
        "scraping_service_client",
        "nodes need no gRPC; see `--cluster.*`",
    ),
    (
        "instance_mode",
        "identical endpoints are always shared; leave it out",
    ),
    (
        "instance_restart_backoff",
        "there are no instances to restart; leave it out",
    ),
    (
        "http_disable_keepalives",
        "connections are kept alive; leave it out",
    ),
    (
        "http_idle_conn_timeout",
        "connections are kept alive; leave it out",
    ),
];

/// Whether this is a Grafana Agent configuration file.
pub(crate) fn is_agent_file(root: &Node) -> bool {
    root.child("metrics").is_some() || root.child("server").is_some()
}

pub(crate) fn translate(root: &Node, problems: &Problems) -> Node {
    let file = Fields::new(root, &AGENT_FILE, problems);
    let mut entries = Vec::new();
    let server = file.subsection("server", &SERVER);
    server.text("log_level");
    server.text("log_format");
    let metrics = file.subsection("metrics", &METRICS);
    metrics.text("wal_directory");
    metrics.duration_ms("wal_cleanup_age");
    metrics.duration_ms("wal_cleanup_period");
    if let Some(node) = metrics.node("global") {
        entries.extend(global(node));
    }
    if let Some(node) = metrics.node("scraping_service") {
        entries.push(entry("scraping_service", node.clone()));
    }
    for name in ["scrape_configs", "remote_write"] {
        let Some(node) = file.node(name) else {
            continue;
        };
        if entries.iter().any(|entry| entry.key == name) {
            file.refuse(name, format!("`{name}` is also in `metrics.global`"));
        } else {
            entries.push(entry(name, node.clone()));
        }
    }
    Node {
        at: root.at,
        value: Value::Map(entries),
    }
}

/// Splits Grafana Agent's `global` block, because in ringscrape `remote_write` is a top-level key.
fn global(node: &Node) -> Vec<Entry> {
    let Value::Map(keys) = &node.value else {
        return vec![entry("global", node.clone())];
    };
    let is_endpoints = |key: &&Entry| key.key == "remote_write";
    let rest = keys.iter().filter(|key| !is_endpoints(key)).cloned();
    let global = Node {
        at: node.at,
        value: Value::Map(rest.collect()),
    };
    let mut entries = vec![entry("global", global)];
    entries.extend(keys.iter().find(is_endpoints).cloned());
    entries
}

fn entry(key: &str, node: Node) -> Entry {
    Entry {
        key: key.to_owned(),
        key_at: node.at,
        node,
    }
}
