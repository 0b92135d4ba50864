//! Converts the selectors of the operator's target allocator to `kubernetes_monitors`.
//!
//! Source: opentelemetry-operator, apis/v1beta1/targetallocator_types.go.

use crate::convert::otel_parts::report_rest;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, is, list, text};
use ringscrape_config::yaml::Value;
use std::collections::BTreeSet;

const PLACE: &str = "`targetAllocator`";
/// The allocator lets objects name any file. These are the ones that every pod has.
const ACCOUNT_FILES: &str = "/var/run/secrets/kubernetes.io/serviceaccount/*";

/// Converts `prometheusCR`. In the API `v1alpha1`, a missing selector of monitors selects all.
pub(super) fn convert(mut own: Mapping, is_alpha: bool, config: &mut Mapping, report: &mut Report) {
    let (mut monitors, mut spaces) = (Mapping::default(), BTreeSet::new());
    for kind in ["ServiceMonitor", "PodMonitor", "Probe", "ScrapeConfig"] {
        let key = |ending: &str| kind[..1].to_lowercase() + &kind[1..] + ending;
        let namespaces = own.take_mapping(&key("NamespaceSelector"));
        let given = own.get(&key("Selector")).map(|node| &node.value);
        if matches!(given, Some(Value::Map(_))) || is_alpha && kind.ends_with("Monitor") {
            let labels = text(&terms(own.take_mapping(&key("Selector"))).join(","));
            let entry = Mapping::default().with("kind", text(kind));
            let entry = entry.with("label_selector", labels).into_node();
            monitors.append("kinds", vec![text(kind)]);
            monitors.append("kind_selectors", vec![entry]);
            spaces.insert(terms(namespaces));
        }
    }
    let Some(mut terms) = spaces.pop_first() else {
        return report.note(PLACE, "it has no selector, and so selects no object");
    };
    if !spaces.is_empty() {
        report.lost(PLACE, "all kinds share one `namespace_selector`");
    }
    for name in own.take_list("denyNamespaces").iter().filter_map(as_text) {
        terms.push(format!("kubernetes.io/metadata.name!={name}"));
    }
    monitors.set("namespace_selector", text(&terms.join(",")));
    let names = list(own.take_list("allowNamespaces"));
    monitors.set_path(&["namespaces", "names"], names);
    monitors.set("service_discovery_role", text("endpointslice"));
    if !is(own.take("denyFSAccessThroughSMs").as_ref(), true) {
        monitors.append("allowed_files", vec![text(ACCOUNT_FILES)]);
    }
    config.set("kubernetes_monitors", monitors.into_node());
    let interval = own.take("scrapeInterval").unwrap_or(text("30s"));
    config.set_path(&["global", "scrape_interval"], interval);
    report_rest(PLACE, &own, report);
}

/// The terms of a label selector, which in `v1alpha1` is only its labels.
fn terms(mut selector: Mapping) -> Vec<String> {
    let expressions = selector.take_list("matchExpressions");
    selector.flatten("matchLabels");
    let labels = selector.entries().iter();
    let labels = labels.map(|one| format!("{}={}", one.key, as_text(&one.node).unwrap_or("")));
    let expressions = expressions.iter().filter_map(Mapping::of).map(|one| {
        let (key, values) = (one.text("key").unwrap_or(""), one.texts("values"));
        match one.text("operator").unwrap_or("") {
            "Exists" => key.to_owned(),
            "DoesNotExist" => format!("!{key}"),
            other => format!("{key} {} ({})", other.to_lowercase(), values.join(",")),
        }
    });
    labels.chain(expressions).collect()
}
