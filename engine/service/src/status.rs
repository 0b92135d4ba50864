//! Merges each node's report on the stored configurations into a cluster-wide status.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One node's status of stored configurations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeConfigs {
    /// Whether the node can reach the store.
    pub is_connected: bool,
    /// The store's last error, while it is unreachable.
    pub store_error: String,
    /// The store revision that the node has applied.
    pub revision: u64,
    /// The requested configurations that the node knows, by name.
    pub configs: BTreeMap<String, NodeConfig>,
}

/// The status of one configuration on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeConfig {
    /// The revision of the configuration that the node has applied.
    pub revision: u64,
    /// The reasons why the configuration does not run; empty if it runs.
    pub refusals: Vec<String>,
    /// When this version of the configuration started running, Unix ms.
    pub since_ms: Option<i64>,
    /// The names of its jobs.
    pub jobs: Vec<String>,
    /// URLs of its endpoints, without credentials.
    pub endpoints: Vec<String>,
    /// How many of the configuration's targets this node scrapes.
    pub targets: u64,
    /// How many of the configuration's targets that this node scrapes are up.
    pub up: u64,
    /// How many of the configuration's targets that this node scrapes are down.
    pub down: u64,
    /// The most recent scrape error among the targets that are down.
    pub last_error: String,
    /// When the scrape that caused `last_error` began, Unix ms.
    pub last_error_ms: Option<i64>,
}

/// One configuration across the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConfigStatus {
    /// The configuration's name.
    pub name: String,
    /// Whether at least one node runs the configuration.
    pub is_running: bool,
    /// The reasons that nodes give for not running the configuration.
    pub refusals: Vec<String>,
    /// The earliest time at which a node started running this version, Unix ms.
    pub since_ms: Option<i64>,
    /// The names of its jobs.
    pub jobs: Vec<String>,
    /// URLs of its endpoints, without credentials.
    pub endpoints: Vec<String>,
    /// How many of its targets are scraped, on all nodes.
    pub targets: u64,
    /// How many of the scraped targets are up.
    pub up: u64,
    /// How many of the scraped targets are down.
    pub down: u64,
    /// The error of the latest scrape that failed.
    pub last_error: String,
    /// When the scrape that caused `last_error` began, Unix ms.
    pub last_error_ms: Option<i64>,
    /// How many of its targets each node scrapes, by node name.
    pub owners: BTreeMap<String, u64>,
    /// The revision that each node has applied, by node name.
    pub applied: BTreeMap<String, Applied>,
}

/// Which revision of a configuration one node has applied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Applied {
    /// The applied revision; `None` if the node does not know the configuration or did not respond.
    pub revision: Option<u64>,
    /// Why the node did not respond or cannot reach its store; empty otherwise.
    pub error: String,
}

/// Merges the nodes' reports into one status per configuration, sorted by name.
/// `ConfigStatus::applied` also lists the nodes that did not respond.
pub fn across(nodes: &BTreeMap<String, Result<NodeConfigs, String>>) -> Vec<ConfigStatus> {
    let mut all = BTreeMap::<&str, ConfigStatus>::new();
    for (node, report) in nodes {
        for (name, config) in report.iter().flat_map(|report| &report.configs) {
            let status = all.entry(name).or_default();
            status.name.clone_from(name);
            status.add(node, config);
        }
    }
    for status in all.values_mut() {
        for (node, report) in nodes {
            let error = match report {
                Ok(report) => report.store_error.clone(),
                Err(reason) => reason.clone(),
            };
            status.applied.entry(node.clone()).or_default().error = error;
        }
    }
    all.into_values().collect()
}

impl ConfigStatus {
    fn add(&mut self, node: &str, config: &NodeConfig) {
        self.is_running |= config.refusals.is_empty();
        for refusal in &config.refusals {
            if !self.refusals.contains(refusal) {
                self.refusals.push(refusal.clone());
            }
        }
        self.since_ms = match (self.since_ms, config.since_ms) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        // A node with an older revision may report other jobs and endpoints.
        let newest = self
            .applied
            .values()
            .filter_map(|applied| applied.revision)
            .max();
        if newest.is_none_or(|newest| newest < config.revision) {
            self.jobs.clone_from(&config.jobs);
            self.endpoints.clone_from(&config.endpoints);
        }
        self.targets += config.targets;
        self.up += config.up;
        self.down += config.down;
        if config.last_error_ms > self.last_error_ms {
            self.last_error.clone_from(&config.last_error);
            self.last_error_ms = config.last_error_ms;
        }
        if config.targets > 0 {
            self.owners.insert(node.to_owned(), config.targets);
        }
        let applied = Applied {
            revision: Some(config.revision),
            error: String::new(),
        };
        self.applied.insert(node.to_owned(), applied);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_add_up_and_silent_ones_are_named() {
        let config = |revision, targets, refusals: &[&str], error_ms: Option<i64>| NodeConfig {
            revision,
            refusals: refusals.iter().map(|text| (*text).to_owned()).collect(),
            since_ms: Some(100 + revision as i64),
            jobs: vec![format!("j{revision}")],
            targets,
            up: targets.saturating_sub(1),
            down: targets.min(1),
            last_error: error_ms.map_or(String::new(), |ms| format!("at {ms}")),
            last_error_ms: error_ms,
            ..NodeConfig::default()
        };
        let node = |configs: Vec<(&str, NodeConfig)>, store_error: &str| {
            Ok(NodeConfigs {
                store_error: store_error.to_owned(),
                configs: configs
                    .into_iter()
                    .map(|(n, c)| (n.to_owned(), c))
                    .collect(),
                ..NodeConfigs::default()
            })
        };
        let first = vec![
            ("a", config(7, 3, &[], Some(5))),
            ("b", config(4, 0, &["taken"], None)),
        ];
        let second = vec![("a", config(6, 2, &[], Some(9)))];
        let nodes = BTreeMap::from([
            ("n1".to_owned(), node(first, "")),
            ("n2".to_owned(), node(second, "etcd is away")),
            ("n3".to_owned(), Err("no response".to_owned())),
        ]);
        let all = across(&nodes);
        let [a, b] = &all[..] else {
            panic!("{all:?}");
        };
        assert_eq!((&*a.name, &*b.name), ("a", "b"));
        assert_eq!((a.targets, a.up, a.down), (5, 3, 2));
        assert_eq!((&*a.last_error, a.since_ms), ("at 9", Some(106)));
        assert_eq!(a.jobs, ["j7"], "those of the newest text");
        assert_eq!(
            a.owners,
            BTreeMap::from([("n1".into(), 3), ("n2".into(), 2)])
        );
        let applied = |node: &str| (a.applied[node].revision, a.applied[node].error.as_str());
        assert_eq!(applied("n1"), (Some(7), ""));
        assert_eq!(applied("n2"), (Some(6), "etcd is away"));
        assert_eq!(applied("n3"), (None, "no response"));
        assert!(!b.is_running && b.owners.is_empty());
        assert_eq!(b.refusals, ["taken"]);
        assert_eq!(b.applied["n2"].revision, None);
    }
}
