//! Expresses Grafana Agent's `host_filter` as relabelling rules.
//!
//! Source: Grafana Agent, static/metrics/instance/host_filter.go.

use super::tree;
use crate::section::Fields;
use crate::yaml::Node;

/// A target is kept if one of these labels names this host, with or without a port.
const HOST_LABELS: [&str; 8] = [
    "__address__",
    "__meta_consul_node",
    "__meta_dockerswarm_node_id",
    "__meta_dockerswarm_node_hostname",
    "__meta_dockerswarm_node_address",
    "__meta_kubernetes_pod_node_name",
    "__meta_kubernetes_node_name",
    "__host__",
];

/// The rules that come before those of each job of `instance`.
pub(super) fn rules(instance: &Fields<'_>, host: &str) -> Vec<Node> {
    if instance.flag("host_filter") != Some(true) {
        return Vec::new();
    }
    let mut rules = Vec::new();
    for rule in instance.items("host_filter_relabel_configs") {
        // The agent applies these rules to a copy of the labels, so they must change no label that
        // is used afterwards.
        let label = tree::text_of(rule, "target_label").unwrap_or_default();
        if label != "__host__" && !label.starts_with("__tmp") {
            let message = "a rule of `host_filter_relabel_configs` may set only `__host__` or a \
                           label that begins with `__tmp`";
            instance.refuse_at(rule.at, message);
        }
        rules.push(rule.clone());
    }
    let host = tree::literal_regex(host);
    let regex = format!(r"(.*;)?(localhost|127\.0\.0\.1|{host})(:\d+)?(;.*)?");
    let keep = [("regex", regex.as_str()), ("action", "keep")];
    rules.push(tree::rule(instance.at("host_filter"), &HOST_LABELS, keep));
    rules
}
