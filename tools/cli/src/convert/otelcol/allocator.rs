//! Converts the selectors of the operator's target allocator to `kubernetes_monitors`.
//!
//! Source: opentelemetry-operator, apis/v1beta1/targetallocator_types.go.

use crate::convert::otel_parts::report_remaining_keys;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, is_boolean, list, text};
use ringscrape_config::yaml::Value;
use std::collections::BTreeSet;

const PLACE: &str = "`targetAllocator`";
/// The allocator lets monitors name any file. The new file allows only these, which every pod has.
const SERVICE_ACCOUNT_FILES: &str = "/var/run/secrets/kubernetes.io/serviceaccount/*";

/// Converts `prometheusCR`. In the API `v1alpha1`, a missing selector of monitors selects all.
pub(super) fn convert(
    mut settings: Mapping,
    is_alpha: bool,
    config: &mut Mapping,
    report: &mut Report,
) {
    let mut monitors = Mapping::default();
    let mut spaces = BTreeSet::new();
    for kind in ["ServiceMonitor", "PodMonitor", "Probe", "ScrapeConfig"] {
        let key = |ending: &str| kind[..1].to_lowercase() + &kind[1..] + ending;
        let namespaces = settings.take_mapping(&key("NamespaceSelector"));
        let given = settings.get(&key("Selector")).map(|node| &node.value);
        if matches!(given, Some(Value::Map(_))) || is_alpha && kind.ends_with("Monitor") {
            let labels = text(&selector_terms(settings.take_mapping(&key("Selector"))).join(","));
            let entry = Mapping::default().with("kind", text(kind));
            let entry = entry.with("label_selector", labels).into_node();
            monitors.append("kinds", vec![text(kind)]);
            monitors.append("kind_selectors", vec![entry]);
            spaces.insert(selector_terms(namespaces));
        }
    }
    let Some(mut selector_terms) = spaces.pop_first() else {
        return report.note(PLACE, "it has no selector, and so selects no object");
    };
    if !spaces.is_empty() {
        report.not_converted(PLACE, "all kinds share one `namespace_selector`");
    }
    for name in settings
        .take_list("denyNamespaces")
        .iter()
        .filter_map(as_text)
    {
        selector_terms.push(format!("kubernetes.io/metadata.name!={name}"));
    }
    monitors.set("namespace_selector", text(&selector_terms.join(",")));
    let names = list(settings.take_list("allowNamespaces"));
    monitors.set_path(&["namespaces", "names"], names);
    monitors.set("service_discovery_role", text("endpointslice"));
    if !is_boolean(settings.take("denyFSAccessThroughSMs").as_ref(), true) {
        monitors.append("allowed_files", vec![text(SERVICE_ACCOUNT_FILES)]);
    }
    config.set("kubernetes_monitors", monitors.into_node());
    let interval = settings.take("scrapeInterval").unwrap_or(text("30s"));
    config.set_path(&["global", "scrape_interval"], interval);
    report_remaining_keys(PLACE, &settings, report);
}

/// The terms of a label selector. In `v1alpha1`, a selector is a plain map of labels.
fn selector_terms(mut selector: Mapping) -> Vec<String> {
    let expressions = selector.take_list("matchExpressions");
    selector.flatten("matchLabels");
    let labels = selector.entries().iter();
    let labels =
        labels.map(|entry| format!("{}={}", entry.key, as_text(&entry.node).unwrap_or("")));
    let expressions = expressions.iter().filter_map(Mapping::of).map(|mapping| {
        let key = mapping.text("key").unwrap_or("");
        let values = mapping.texts("values");
        match mapping.text("operator").unwrap_or("") {
            "Exists" => key.to_owned(),
            "DoesNotExist" => format!("!{key}"),
            other => format!("{key} {} ({})", other.to_lowercase(), values.join(",")),
        }
    });
    labels.chain(expressions).collect()
}
