//! Finds the collectors' configurations in a plain file, in manifests or in Helm values.

use crate::advice::ForeignFormat;
use crate::convert::read_file;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, is_boolean, text};
use ringscrape_config::parse_with_references;
use ringscrape_config::yaml::{Node, Value};
use std::path::Path;

/// The receiver that the collector's Helm chart defines unless the values replace it.
const CHART_RECEIVER: &str = "config: {scrape_configs: [{job_name: opentelemetry-collector, \
    scrape_interval: 10s, static_configs: [{targets: ['${env:MY_POD_IP}:8888']}]}]}";

#[derive(Clone, Default)]
pub(super) struct Collector {
    pub(super) file: Mapping,
    /// The mapping that contains the configuration, such as the `spec` of the operator's resource.
    pub(super) parent: Mapping,
    /// The Kubernetes object that contains the configuration; empty if there is none.
    pub(super) object: Mapping,
}

pub(super) fn read(path: &Path) -> Result<Vec<Collector>, String> {
    // The values of a chart may look like another program's file, so they are searched first.
    let found = read_all(path);
    let format = ForeignFormat::of(path);
    match format.filter(|format| *format != ForeignFormat::Collector) {
        Some(format) if found.as_ref().map_or(true, Vec::is_empty) => Err(format.advice(path)),
        _ => found,
    }
}

fn read_all(path: &Path) -> Result<Vec<Collector>, String> {
    let whole = read_file(path)?.replace("\r\n", "\n").replace('\r', "\n");
    let name = path.display().to_string();
    let mut found = Vec::new();
    let mut allocators = Mapping::default();
    let mut lines = 0;
    for document in whole.split("\n---") {
        // Prepend empty lines, so that the line numbers in an error message match the whole file.
        let root = parse(&("\n".repeat(lines) + document), &name)?;
        search(&root, &name, &Collector::default(), &mut found)?;
        lines += document.split('\n').count();
        let object = Mapping::of(&root).unwrap_or_default();
        if object.text("kind") == Some("TargetAllocator") {
            let spec = object.mapping("spec").with("enabled", text("true"));
            let metadata = object.mapping("metadata");
            allocators.set(metadata.text("name").unwrap_or(""), spec.into_node());
        }
    }
    for Collector {
        parent: holder,
        object,
        ..
    } in &mut found
    {
        let labels = object.mapping("metadata").mapping("labels");
        if let Some(own) = labels.text("opentelemetry.io/target-allocator") {
            let missing = format!("{name}: add the TargetAllocator {own:?} as a further document");
            holder.set(
                "targetAllocator",
                allocators.get(own).ok_or(missing)?.clone(),
            );
        }
    }
    Ok(found)
}

fn parse(text: &str, name: &str) -> Result<Node, String> {
    parse_with_references(text)
        .map_err(|(at, message)| format!("{name}:{}:{}: not YAML: {message}", at.line, at.column))
}

fn search(node: &Node, name: &str, at: &Collector, out: &mut Vec<Collector>) -> Result<(), String> {
    let own = Mapping::of(node).unwrap_or_default();
    let mut at = at.clone();
    match &node.value {
        _ if own.mapping("service").get("pipelines").is_some() => {
            out.push(Collector { file: own, ..at });
        }
        Value::Text(text) if text.contains("pipelines") && text.contains("receivers") => {
            let inner = Mapping::of(&parse(text, name)?).unwrap_or_default();
            search(&inner.into_node(), name, &at, out)?;
        }
        Value::List(items) => items
            .iter()
            .try_for_each(|node| search(node, name, &at, out))?,
        Value::Map(entries) => {
            at.object = own.get("kind").map_or(at.object, |_| own.clone());
            at.parent = own;
            // An annotation may have a copy of the whole object.
            for entry in entries.iter().filter(|entry| entry.key != "metadata") {
                search(&entry.node, &format!("{name}, `{}`", entry.key), &at, out)?;
            }
        }
        _ => {}
    }
    Ok(())
}

impl Collector {
    /// Adds the Helm chart's defaults, if the configuration comes from Helm values.
    pub(super) fn add_defaults(&mut self) {
        if self.object.get("kind").is_some() || self.parent.get("config").is_none() {
            return;
        }
        let pipelines = self.file.mapping("service").mapping("pipelines");
        let path = ["service", "pipelines", "metrics", "receivers"];
        if pipelines.mapping("metrics").get("receivers").is_none() {
            self.file.set_path(&path, text("prometheus"));
        }
        if self.file.mapping("receivers").get("prometheus").is_none() {
            let own = parse(CHART_RECEIVER, "").expect("BUG: not YAML");
            self.file.set_path(&["receivers", "prometheus"], own);
        }
    }

    /// Reports what a chart or the operator adds, and that cannot be converted.
    pub(super) fn report_additions(&self, report: &mut Report) {
        for name in ["kubernetesAttributes", "resourceDetection"] {
            let preset = self.parent.mapping("presets").mapping(name);
            if is_boolean(preset.get("enabled"), true) {
                report.not_converted(&format!("preset {name}"), "send to a collector that has it");
            }
        }
        if self.parent.text("scrape_configs_file") > Some("") {
            report.not_converted("`scrape_configs_file`", "convert what Helm renders");
        }
        if !self
            .parent
            .mapping("targetAllocator")
            .list("scrapeConfigs")
            .is_empty()
        {
            report.not_converted("`scrapeConfigs`", "add these jobs to `scrape_configs`");
        }
    }
}
