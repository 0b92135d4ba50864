//! Turns Grafana Agent's `integrations` into jobs for the standalone exporters, with the labels and
//! rules that the agent gave their series.
//!
//! Source: Grafana Agent, static/integrations/manager.go, and for the feature `integrations-next`
//! static/integrations/v2.

use super::{HOST_PLACEHOLDER, instance_label};
use crate::convert::exporters::Exporter;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, items, list, text};
use ringscrape_config::yaml::{Node, Value};

/// The settings of an integration that become those of its job.
const JOB_KEYS: [&str; 4] = [
    "scrape_interval",
    "scrape_timeout",
    "relabel_configs",
    "metric_relabel_configs",
];
/// The other settings that all integrations have, as opposed to those of the exporter itself.
const COMMON_KEYS: [&str; 8] = [
    "enabled",
    "instance",
    "scrape_integration",
    "wal_truncate_frequency",
    "autoscrape",
    "extra_labels",
    "blackbox_targets",
    "snmp_targets",
];
/// The keys of `integrations` that are shared settings rather than integrations, and that
/// `integrations-next` does not have.
const SHARED_KEYS: [&str; 7] = [
    "prometheus_remote_write",
    "labels",
    "scrape_integrations",
    "integration_restart_backoff",
    "http_tls_config",
    "replace_instance_label",
    "use_hostname_label",
];
/// The integrations that collect logs or traces.
const OTHER_SIGNALS: [&str; 2] = ["eventhandler", "app_agent_receiver"];

/// The `integrations` block.
struct IntegrationsBlock {
    keys: Mapping,
    /// Whether it is written for the feature `integrations-next`.
    is_next: bool,
    /// The agent's host and port.
    agent_address: String,
}

/// Converts `integrations` to jobs in `metrics.configs`. Returns the names of the integrations that
/// collect no metrics.
pub(super) fn convert(file: &mut Mapping, port: &str, report: &mut Report) -> Vec<String> {
    let Some(keys) = file.get("integrations").and_then(Mapping::of) else {
        return Vec::new();
    };
    file.take("integrations");
    let block = IntegrationsBlock {
        is_next: is_next(&keys),
        agent_address: format!("{HOST_PLACEHOLDER}:{port}"),
        keys,
    };
    if block.is_next && !block.keys.entries().is_empty() {
        let reading = "read as for the feature `integrations-next`, since none has `enabled`";
        report.note("integrations", reading);
    }
    let metrics_key = if file.get("prometheus").is_some() {
        "prometheus"
    } else {
        "metrics"
    };
    let mut instances = file
        .get(metrics_key)
        .and_then(Mapping::of)
        .unwrap_or_default()
        .list("configs");
    let mut staying = Vec::new();
    let mut own_jobs = Vec::new();
    for entry in block.keys.entries() {
        let name = entry.key.strip_suffix("_configs").unwrap_or(&entry.key);
        if name == "metrics" || SHARED_KEYS.contains(&name) {
            continue;
        }
        if OTHER_SIGNALS.contains(&name) {
            staying.push(format!("integrations.{}", entry.key));
            continue;
        }
        let all = match entry.node.value {
            Value::Null => vec![entry.node.clone()],
            _ => items(entry.node.clone()),
        };
        for (index, settings) in all.iter().filter_map(Mapping::of).enumerate() {
            let jobs = block.jobs(name, index, &settings, report);
            if !block.is_next {
                own_jobs.extend(jobs);
            } else if !jobs.is_empty() {
                let owner = block.autoscrape(&settings, "metrics_instance");
                let owner = owner.as_ref().and_then(as_text);
                add_jobs(&mut instances, owner.unwrap_or("default"), jobs);
            }
        }
    }
    if !own_jobs.is_empty() {
        let mut instance = Mapping::default().with("name", text("built-in exporters"));
        instance.append("remote_write", block.keys.list("prometheus_remote_write"));
        instances.push(instance.with("scrape_configs", list(own_jobs)).into_node());
    }
    if !instances.is_empty() {
        file.set_path(&[metrics_key, "configs"], list(instances));
    }
    staying
}

/// Guesses from the keys whether the block is written for `integrations-next`. The agent learns
/// this from a flag, but the two versions have few keys in common.
fn is_next(keys: &Mapping) -> bool {
    keys.entries().iter().all(|entry| {
        let mut own_keys = JOB_KEYS.iter().chain(&["enabled"]);
        !SHARED_KEYS.contains(&entry.key.as_str())
            && own_keys.all(|key| entry.node.child(key).is_none())
    })
}

/// Adds `jobs` to the entry of `metrics.configs` with this `name`, which is created if needed.
fn add_jobs(instances: &mut Vec<Node>, name: &str, jobs: Vec<Node>) {
    let is_named = |mapping: &Mapping| mapping.text("name") == Some(name);
    for node in instances.iter_mut() {
        if let Some(mut instance) = Mapping::of(node).filter(is_named) {
            instance.append("scrape_configs", jobs);
            *node = instance.into_node();
            return;
        }
    }
    let instance = Mapping::default().with("name", text(name));
    instances.push(instance.with("scrape_configs", list(jobs)).into_node());
}

fn is_off(node: Option<&Node>) -> bool {
    let value = node.and_then(as_text).unwrap_or_default();
    ["false", "no", "off"].contains(&value.to_ascii_lowercase().as_str())
}

impl IntegrationsBlock {
    /// A setting of `autoscrape`: the integration's own, or else the default for all.
    fn autoscrape(&self, settings: &Mapping, key: &str) -> Option<Node> {
        let own = settings.get("autoscrape").and_then(|node| node.child(key));
        own.or_else(|| self.keys.get("metrics")?.child("autoscrape")?.child(key))
            .cloned()
    }

    /// The jobs of one integration. `index` is its position among the integrations of the same
    /// kind.
    fn jobs(&self, name: &str, index: usize, settings: &Mapping, report: &mut Report) -> Vec<Node> {
        let enabled = settings.get("enabled");
        if !self.is_next && (enabled.is_none() || is_off(enabled)) {
            return Vec::new();
        }
        let what = format!("integrations.{name}");
        let Some(mut exporter) =
            Exporter::find(|exporter| exporter.agent_name == name || exporter.alloy_name == name)
        else {
            report.not_converted(&what, "no standalone exporter is known for it");
            return Vec::new();
        };
        exporter.port = exporter.port.saturating_add(index as u16);
        report.note(&what, &run_instructions(&exporter, settings));
        let switch = match self.is_next {
            true => self.autoscrape(settings, "enable"),
            false => settings
                .get("scrape_integration")
                .or(self.keys.get("scrape_integrations"))
                .cloned(),
        };
        if is_off(switch.as_ref()) {
            report.note(
                &what,
                "the agent did not scrape it itself: point what did at that address",
            );
            return Vec::new();
        }
        if enabled
            .and_then(as_text)
            .is_some_and(|text| text.contains("${"))
        {
            report.note(
                &what,
                "`enabled` is a variable, but the job is always there",
            );
        }
        let mut labels = self.labels(settings);
        match instance_label::instance_label(exporter.agent_name, settings, &self.agent_address) {
            Some(instance) => labels.set("instance", text(&instance)),
            None => report.note(
                &what,
                "`instance` changes, unless you add the old one to its labels",
            ),
        }
        let mut job_name = Exporter::job(name);
        let mut jobs = Vec::new();
        if index > 0 {
            labels.set("job", text(&job_name));
            job_name = format!("{job_name}/{}", index + 1);
        }
        let Some(probes) = ["blackbox", "snmp"]
            .contains(&name)
            .then(|| settings.list(&format!("{name}_targets")))
        else {
            return vec![self.job(&job_name, &exporter, labels, settings).into_node()];
        };
        for probe in probes.iter().filter_map(Mapping::of) {
            let address = text(probe.text("address").unwrap_or_default());
            let mut labels = labels.clone();
            if self.is_next {
                labels.set("job", text(&job_name));
                labels.set(&format!("{name}_target"), address.clone());
            }
            let job_name = format!("{job_name}/{}", probe.text("name").unwrap_or_default());
            let mut job = self.job(&job_name, &exporter, labels, settings);
            job.set_path(&["params", "target"], list(vec![address]));
            for key in ["module", "auth", "snmp_context"] {
                if let Some(value) = probe.get(key) {
                    job.set_path(&["params", key], list(vec![value.clone()]));
                }
            }
            jobs.push(job.into_node());
        }
        jobs
    }

    /// The labels of an integration's target, except `instance`.
    fn labels(&self, settings: &Mapping) -> Mapping {
        let (host, more) = match self.is_next {
            true => (self.agent_address.as_str(), settings.get("extra_labels")),
            false => (HOST_PLACEHOLDER, self.keys.get("labels")),
        };
        let mut labels = Mapping::default().with("agent_hostname", text(host));
        for label in more.and_then(Mapping::of).unwrap_or_default().entries() {
            labels.set(&label.key, label.node.clone());
        }
        labels
    }

    fn job(&self, name: &str, exporter: &Exporter, labels: Mapping, settings: &Mapping) -> Mapping {
        let group = Mapping::default()
            .with("targets", list(vec![text(&exporter.address())]))
            .with("labels", labels.into_node());
        let mut job = Mapping::default().with("job_name", text(name));
        if exporter.path != "/metrics" {
            job.set("metrics_path", text(exporter.path));
        }
        job.set("static_configs", list(vec![group.into_node()]));
        for key in JOB_KEYS {
            let value = match self.is_next {
                true => self.autoscrape(settings, key),
                false => settings.get(key).cloned(),
            };
            if let Some(value) = value {
                job.set(key, value);
            }
        }
        job
    }
}

/// Tells the user which standalone exporter to run. It names the exporter's settings but not their
/// values, which may be secrets.
fn run_instructions(exporter: &Exporter, settings: &Mapping) -> String {
    let program = exporter.program;
    let address = exporter.address();
    if exporter.agent_name == "agent" {
        return format!("its job scrapes ringscrape at {address}, whose metrics have other names");
    }
    let keys = settings.entries().iter().map(|entry| entry.key.as_str());
    let own =
        Vec::from_iter(keys.filter(|key| !JOB_KEYS.contains(key) && !COMMON_KEYS.contains(key)));
    match own.is_empty() {
        true => format!("run {program} at {address}"),
        false => format!(
            "run {program} at {address}, with its own form of: {}",
            own.join(", ")
        ),
    }
}
