//! Converts a target's discovered labels to OpenTelemetry resource attributes.
//!
//! Source: opentelemetry-collector-contrib, receiver/prometheusreceiver/internal/prom_to_otlp.go.

use crate::SCHEME;
use crate::compact::CompactTarget;
use std::collections::BTreeMap;

/// The suffixes of `__meta_kubernetes_*` labels, each with the attribute that it maps to.
const KUBERNETES: [(&str, &str); 7] = [
    ("pod_name", "k8s.pod.name"),
    ("pod_uid", "k8s.pod.uid"),
    ("pod_container_name", "k8s.container.name"),
    ("namespace", "k8s.namespace.name"),
    ("pod_node_name", "k8s.node.name"),
    ("node_name", "k8s.node.name"),
    ("endpoint_node_name", "k8s.node.name"),
];
const CONTROLLERS: [&str; 5] = ["replicaset", "daemonset", "statefulset", "job", "cronjob"];

impl CompactTarget {
    /// The target's OTLP resource attributes. There are none unless an endpoint asks for them.
    pub fn attributes(&self) -> BTreeMap<String, String> {
        if !self.scrape_config.rules.settings().stores_attributes {
            return BTreeMap::new();
        }
        let labels = self.discovered().builder(&self.scrape_config);
        let meta = |name: &str| labels.text(&format!("__meta_kubernetes_{name}"));
        let mut all = Vec::from(KUBERNETES.map(|(label, name)| (name.to_owned(), meta(label))));
        all.push(("url.scheme".to_owned(), labels.text(SCHEME)));
        let kind = meta("pod_controller_kind").to_lowercase();
        if CONTROLLERS.contains(&kind.as_str()) {
            all.push((format!("k8s.{kind}.name"), meta("pod_controller_name")));
        }
        let known = all.into_iter().filter(|(_, value)| !value.is_empty());
        known.map(|(name, value)| (name, value.into())).collect()
    }
}
