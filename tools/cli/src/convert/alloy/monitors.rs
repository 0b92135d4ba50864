//! Converts Alloy's `prometheus.operator.*` components to `kubernetes_monitors`.
//!
//! Apart from selectors, that key has one set of settings for all kinds of objects, so components
//! must agree in theirs.

use super::routing::Route;
use super::settings::Components;
use super::value::Component;
use crate::convert::tree::{Mapping, as_text, list, text};
use ringscrape_api::configs::yaml_text;
use ringscrape_config::yaml::Node;
use std::collections::BTreeMap;

/// Each component, with the kind of object that it reads.
const KINDS: [(&str, &str); 4] = [
    ("prometheus.operator.servicemonitors", "ServiceMonitor"),
    ("prometheus.operator.podmonitors", "PodMonitor"),
    ("prometheus.operator.probes", "Probe"),
    ("prometheus.operator.scrapeconfigs", "ScrapeConfig"),
];
/// The keys of Alloy's `scrape` block that correspond to keys of `global`. Each row has Alloy's
/// name, our name and the default.
#[rustfmt::skip]
const GLOBAL_KEYS: [(&str, &str, &str); 6] = [
    ("default_scrape_interval", "scrape_interval", "1m"),
    ("default_scrape_timeout", "scrape_timeout", "10s"),
    ("default_sample_limit", "sample_limit", "0"),
    ("scrape_native_histograms", "scrape_native_histograms", "false"),
    ("always_scrape_classic_histograms", "always_scrape_classic_histograms", "false"),
    ("convert_classic_histograms_to_nhcb", "convert_classic_histograms_to_nhcb", "false"),
];

/// The labels that the job generated from a monitor sets. Alloy's rules run before they are set,
/// whereas a scrape class's rules run afterwards.
const LABELS_SET_BY_JOB: [&str; 8] = [
    "job",
    "instance",
    "namespace",
    "service",
    "pod",
    "container",
    "endpoint",
    "ingress",
];
/// The label that keeps the original value of `job`: the name of the job generated from the
/// monitor.
const JOB_NAME_LABEL: &str = "__tmp_prometheus_job_name";

/// The components that were converted together.
pub(super) struct Monitors<'a> {
    pub(super) first: &'a Component,
    pub(super) routes: Vec<Route<'a>>,
    pub(super) is_clustered: bool,
    /// The `label_selector` and `namespaces` of each kind.
    kinds: BTreeMap<&'static str, Mapping>,
    rules: Vec<Node>,
    /// The keys of `kubernetes_monitors` in which the components agree.
    settings: Mapping,
    global: Mapping,
    /// Only ServiceMonitors have a role.
    role: Option<String>,
}

/// The kind of object that a component reads, if it reads any.
pub(super) fn kind(block: &Component) -> Option<&'static str> {
    Some(KINDS.iter().find(|(name, _)| *name == block.name)?.1)
}

impl<'a> Monitors<'a> {
    pub(super) fn of(
        components: &mut Components<'a>,
        block: &'a Component,
        routes: Vec<Route<'a>>,
    ) -> Self {
        let mut given = components.settings(block);
        let mut inner = |key| {
            given
                .take(key)
                .as_ref()
                .and_then(Mapping::of)
                .unwrap_or_default()
        };
        let mut settings = inner("client");
        let mut scrape = inner("scrape");
        let clustering = inner("clustering");
        let selector = label_selector(&inner("selector"));
        let mut selection = Mapping::default();
        match selector {
            Ok(selector) if selector.is_empty() => {}
            Ok(selector) => selection.set("label_selector", text(&selector)),
            Err(reason) => selection.mark_unconverted("label_selector", text(reason)),
        }
        let names = given.take_list("namespaces");
        if !names.iter().any(|name| as_text(name) == Some("")) {
            selection.append("namespaces", names);
        }
        let mut rules = given.take_list("rules");
        if !rules
            .iter_mut()
            .map(move_to_class)
            .fold(true, std::ops::BitAnd::bitand)
        {
            let reason = "its rules became the default scrape class, and so run after labels such \
                          as `job` and `namespace` are set, not before: check them";
            components.report.not_converted(&block.place, reason);
        }
        let role = given.take("kubernetes_role");
        let role = role.filter(|_| kind(block) == Some("ServiceMonitor"));
        given.take("allow_arbitrary_file_access");
        let note = "objects may name a file, such as `bearerTokenFile`, only if `allowed_files` \
                    lists it";
        components.report.note("kubernetes_monitors", note);
        let mut global = Mapping::default();
        for (alloy, key, default) in GLOBAL_KEYS {
            let is_default = |value| value == default || (value, default) == ("60s", "1m");
            if let Some(value) = scrape.take(alloy)
                && !as_text(&value).is_some_and(is_default)
            {
                global.set(key, value);
            }
        }
        // Copy the remaining keys, so that the configuration parser reports them.
        for entry in given.entries().iter().chain(scrape.entries()) {
            settings.set(&entry.key, entry.node.clone());
        }
        Self {
            first: block,
            routes,
            is_clustered: clustering.text("enabled") == Some("true"),
            kinds: BTreeMap::from([(kind(block).unwrap_or_default(), selection)]),
            rules,
            settings,
            global,
            role: role.as_ref().and_then(as_text).map(str::to_owned),
        }
    }

    /// Merges in a component for another kind of object. Fails unless their other settings agree.
    pub(super) fn merge(&mut self, other: Self) -> Result<(), String> {
        let ids = |monitors: &Self| {
            let routes = monitors.routes.iter();
            let blocks = routes.flat_map(|(writer, chain)| chain.0.iter().chain([writer]));
            Vec::from_iter(blocks.map(|block| block.id.clone()))
        };
        let written_rules = |rules: &[Node]| yaml_text(&list(rules.to_vec()));
        let has_same_rules = written_rules(&self.rules) == written_rules(&other.rules);
        let mut rules = self.rules.iter().chain(&other.rules);
        let selects_otherwise = other.kinds.iter().any(|(kind, selection)| {
            self.kinds
                .get(kind)
                .is_some_and(|mapping| to_yaml(mapping) != to_yaml(selection))
        });
        let difference = if selects_otherwise {
            "selectors for the same kind"
        } else if !has_same_rules && !rules.all(drops_only_one_kind) {
            "rules"
        } else if to_yaml(&self.settings) != to_yaml(&other.settings) {
            "settings"
        } else if to_yaml(&self.global) != to_yaml(&other.global) {
            "`scrape` settings"
        } else if ids(self) != ids(&other) {
            "receivers"
        } else {
            self.rules
                .extend(other.rules.into_iter().filter(|_| !has_same_rules));
            self.kinds.extend(other.kinds);
            self.is_clustered |= other.is_clustered;
            self.role = self.role.take().or(other.role);
            return Ok(());
        };
        Err(format!(
            "it has other {difference} than {}, and `kubernetes_monitors` has only one set: make \
             them equal, or run a second process for it",
            self.first.id
        ))
    }

    /// Adds the keys to `config`, and keeps its own jobs from inheriting the monitors' defaults.
    pub(super) fn write(self, config: &mut Mapping, components: &mut Components<'_>) {
        let mut jobs = Vec::from_iter(config.list("scrape_configs").iter().filter_map(Mapping::of));
        for (_, key, default) in GLOBAL_KEYS {
            let Some(value) = self.global.get(key) else {
                continue;
            };
            // A limit of 0 in a job does not turn off the limit in `global`.
            let has_none = |job: &Mapping| job.text(key).is_none_or(|limit| limit == "0");
            if key == "sample_limit" && jobs.iter().any(has_none) {
                let reason = "`default_sample_limit` would limit the other jobs too";
                components.report.not_converted(&self.first.place, reason);
                continue;
            }
            config.set_path(&["global", key], value.clone());
            jobs.iter_mut()
                .for_each(|job| job.set_default(key, default));
        }
        config.set_path(&["global", "metric_name_validation_scheme"], text("legacy"));
        if !jobs.is_empty() {
            let jobs = jobs.into_iter().map(Mapping::into_node);
            config.set("scrape_configs", list(jobs.collect()));
        }
        let mut settings = self.settings;
        settings.append("kinds", self.kinds.keys().map(|kind| text(kind)).collect());
        let first = self.kinds.values().next().cloned().unwrap_or_default();
        if self
            .kinds
            .values()
            .all(|mapping| to_yaml(mapping) == to_yaml(&first))
        {
            for entry in first.entries() {
                match entry.key.as_str() {
                    "namespaces" => settings.set_path(&["namespaces", "names"], entry.node.clone()),
                    key => settings.set(key, entry.node.clone()),
                }
            }
        } else {
            let own = self
                .kinds
                .into_iter()
                .filter(|(_, mapping)| !mapping.entries().is_empty());
            let own = own.map(|(kind, selection)| selection.with("kind", text(kind)).into_node());
            settings.append("kind_selectors", own.collect());
        }
        let mut class = Mapping::default().with("name", text("default"));
        class.set("default", text("true"));
        class.set("fallback_scrape_protocol", text("PrometheusText0.0.4"));
        class.append("relabel_configs", self.rules);
        settings.append("scrape_classes", vec![class.into_node()]);
        if let Some(role) = self.role {
            settings.set("service_discovery_role", text(&role));
        }
        config.set("kubernetes_monitors", settings.into_node());
    }
}

fn to_yaml(mapping: &Mapping) -> String {
    yaml_text(&mapping.clone().into_node())
}

/// Rewrites a rule for a scrape class. Returns whether it has the same effect there.
fn move_to_class(node: &mut Node) -> bool {
    let mut rule = Mapping::of(node).unwrap_or_default();
    let mut sources = rule.take_list("source_labels");
    for source in sources
        .iter_mut()
        .filter(|node| as_text(node) == Some("job"))
    {
        *source = text(JOB_NAME_LABEL);
    }
    let mut labels = sources
        .iter()
        .filter_map(as_text)
        .chain(rule.text("target_label"));
    let action = rule.text("action").unwrap_or_default().to_lowercase();
    let is_same =
        !action.starts_with("label") && !labels.any(|label| LABELS_SET_BY_JOB.contains(&label));
    rule.append("source_labels", sources);
    *node = rule.into_node();
    is_same
}

/// Whether a rule drops jobs whose names begin with one kind, and so leaves other kinds alone.
fn drops_only_one_kind(rule: &Node) -> bool {
    let rule = Mapping::of(rule).unwrap_or_default();
    let start = rule.text("regex").and_then(|regex| regex.split_once('/'));
    rule.text("action") == Some("drop")
        && rule.list("source_labels").first().and_then(as_text) == Some(JOB_NAME_LABEL)
        && start.is_some_and(|(start, _)| KINDS.iter().any(|(_, k)| k.eq_ignore_ascii_case(start)))
}

/// Writes a `selector` block in the syntax of Kubernetes.
fn label_selector(selector: &Mapping) -> Result<String, &'static str> {
    const UNKNOWN: &str = "the selector is not understood";
    let is_converted = |mapping: &Mapping| {
        let mut keys = mapping.entries().iter();
        let is_complete = keys.all(|entry| !entry.key.starts_with("unconverted_"));
        is_complete.then_some(()).ok_or(UNKNOWN)
    };
    is_converted(selector)?;
    let mut terms = Vec::new();
    let labels = selector.get("match_labels").and_then(Mapping::of);
    for label in labels.unwrap_or_default().entries() {
        let value = as_text(&label.node).ok_or(UNKNOWN)?;
        terms.push(format!("{}={value}", label.key));
    }
    for expression in selector
        .list("match_expressions")
        .iter()
        .filter_map(Mapping::of)
    {
        is_converted(&expression)?;
        let key = expression.text("key").ok_or(UNKNOWN)?;
        let values = expression.list("values");
        let values = Vec::from_iter(values.iter().filter_map(as_text)).join(",");
        terms.push(match expression.text("operator") {
            Some("In") => format!("{key} in ({values})"),
            Some("NotIn") => format!("{key} notin ({values})"),
            Some("Exists") => key.to_owned(),
            Some("DoesNotExist") => format!("!{key}"),
            _ => return Err(UNKNOWN),
        });
    }
    Ok(terms.join(","))
}
