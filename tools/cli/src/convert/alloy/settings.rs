//! Maps the settings of an Alloy component to Prometheus' keys.

use super::value::{Component, Value};
use super::variables::{Variables, has_placeholder};
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, absolute, as_text, items, text};
use ringscrape_config::yaml::Node;
use std::collections::{BTreeMap, BTreeSet};

/// Attributes that Prometheus names differently.
const RENAMED_ATTRIBUTES: [(&str, &str); 7] = [
    ("ca_pem", "ca"),
    ("cert_pem", "cert"),
    ("key_pem", "key"),
    ("extra_metrics", "extra_scrape_metrics"),
    (
        "scrape_classic_histograms",
        "always_scrape_classic_histograms",
    ),
    ("scrape_fallback_protocol", "fallback_scrape_protocol"),
    ("enable_protobuf_negotiation", "scrape_native_histograms"),
];
/// Blocks that may be repeated, each with the list that they become.
const REPEATED_BLOCKS: [(&str, &str); 6] = [
    ("rule", "rules"),
    ("endpoint", "endpoints"),
    ("filter", "filters"),
    ("selectors", "selectors"),
    ("match_expression", "match_expressions"),
    ("write_relabel_config", "write_relabel_configs"),
];
/// Keys whose value can instead be read from a file named by `KEY_file`.
const FILE_KEYS: [&str; 8] = [
    "username",
    "password",
    "bearer_token",
    "credentials",
    "client_secret",
    "ca",
    "cert",
    "key",
];
/// Attributes that link components to each other. The `pipeline` module follows them, so they are
/// not converted as settings.
const LINK_ATTRIBUTES: [&str; 2] = ["targets", "forward_to"];
const NOT_NEEDED: [&str; 4] = [
    "max_cache_size",
    "cache_ttl",
    "honor_metadata",
    "informer_sync_timeout",
];
/// Attributes for which an empty text does not mean the default.
const MAY_BE_EMPTY: [&str; 3] = ["regex", "replacement", "separator"];

/// All components of a configuration, and which of them were converted.
pub(super) struct Components<'a> {
    pub(super) all: &'a [Component],
    by_id: BTreeMap<&'a str, &'a Component>,
    pub(super) used: BTreeSet<&'a str>,
    /// The address that each built-in exporter has been given, by its ID.
    pub(super) exporters: BTreeMap<&'a str, String>,
    pub(super) variables: Variables,
    pub(super) report: &'a mut Report,
}

impl<'a> Components<'a> {
    pub(super) fn new(all: &'a [Component], variables: Variables, report: &'a mut Report) -> Self {
        Self {
            all,
            by_id: all
                .iter()
                .map(|component| (component.id.as_str(), component))
                .collect(),
            used: BTreeSet::new(),
            exporters: BTreeMap::new(),
            variables,
            report,
        }
    }

    pub(super) fn with_id(&self, id: &str) -> Option<&'a Component> {
        self.by_id.get(id).copied()
    }

    /// The component whose export `value` is, if any.
    pub(super) fn referenced(&self, value: &Value) -> Option<&'a Component> {
        match value {
            Value::Export(id) => self.with_id(id),
            _ => None,
        }
    }

    pub(super) fn settings(&mut self, block: &'a Component) -> Mapping {
        self.used.insert(&block.id);
        let mut settings = Mapping::default();
        for (name, value) in &block.attributes {
            let name = name.as_str();
            match (name, value) {
                _ if LINK_ATTRIBUTES.contains(&name) => {}
                ("auth", _) if block.name == "client" => {}
                _ if NOT_NEEDED.contains(&name) => self.report.not_needed(&format!("`{name}`")),
                (
                    "enable_type_and_unit_labels" | "start_timestamp_zero_ingestion",
                    Value::Bool(false),
                )
                | (_, Value::Null) => {}
                (_, Value::Text(_) | Value::List(_) | Value::Object(_))
                    if value.is_zero() && !MAY_BE_EMPTY.contains(&name) => {}
                _ => {
                    let renamed = RENAMED_ATTRIBUTES.iter().find(|(alloy, _)| *alloy == name);
                    let key = renamed.map_or(name, |(_, key)| key);
                    if let Err(reason) = self.set_attribute(&mut settings, key, value) {
                        self.report
                            .not_converted(&format!("{}: `{name}`", block.place), &reason);
                        settings.mark_unconverted(key, text(&reason));
                    }
                }
            }
        }
        for inner in &block.blocks {
            let node = self.settings(inner).into_node();
            match REPEATED_BLOCKS.iter().find(|(name, _)| *name == inner.name) {
                Some((_, key)) => settings.append(key, vec![node]),
                None if settings.get(&inner.name).is_some() => {
                    self.report.not_converted(&inner.place, "it is given twice")
                }
                None => settings.set(&inner.name, node),
            }
        }
        settings
    }

    fn set_attribute(
        &self,
        settings: &mut Mapping,
        key: &str,
        value: &Value,
    ) -> Result<(), String> {
        let node = value.to_node()?;
        let variable = as_text(&node).and_then(|text| self.variables.as_single_variable(text));
        let file = variable.and_then(|variable| variable.file.as_deref());
        if let Some(file) = file.filter(|_| FILE_KEYS.contains(&key)) {
            settings.set(&format!("{key}_file"), absolute_unless_variable(text(file)));
            return Ok(());
        }
        match (key, Mapping::of(&node)) {
            ("http_headers", Some(headers)) => {
                for header in headers.entries() {
                    settings.set_path(&[key, &header.key, "secrets"], header.node.clone());
                }
            }
            ("external_labels" | "match_labels", None) => {
                return Err("the names of the labels are only known at run time".to_owned());
            }
            // Two Alloy attributes map to this key, and either one enables it.
            ("scrape_native_histograms", _) if settings.text(key) == Some("true") => {}
            ("files", _) => settings.append(
                key,
                items(node)
                    .into_iter()
                    .map(absolute_unless_variable)
                    .collect(),
            ),
            _ if key.ends_with("_file") => settings.set(key, absolute_unless_variable(node)),
            _ => settings.set(key, node),
        }
        Ok(())
    }
}

/// Makes a path absolute, unless it begins with a variable.
fn absolute_unless_variable(path: Node) -> Node {
    let first = as_text(&path).and_then(|path| path.chars().next());
    match first.is_some_and(|first| has_placeholder(&first.to_string())) {
        true => path,
        false => absolute(path),
    }
}
