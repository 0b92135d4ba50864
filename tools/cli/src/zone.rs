//! Reads a node's zone from a label of its Kubernetes node, which a pod cannot get as a variable.

use ringscrape_config::Config;
use ringscrape_discovery::find_all_once;
use std::time::Duration;

/// The timeout of the request to Kubernetes. It is short, because scraping starts only afterwards.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum ZoneError {
    #[error(transparent)]
    Config(#[from] ringscrape_config::ConfigError),
    #[error(transparent)]
    Start(#[from] std::io::Error),
    #[error("the API server has not listed the node that NODE_NAME names")]
    NoNode,
    #[error("the Kubernetes node has no such label")]
    NoLabel,
}

/// The value of `label`. A node without a zone still scrapes, so a failure is only a warning.
pub(crate) fn of_own_node(label: &str) -> Option<String> {
    let warn = |error: &ZoneError| tracing::warn!(label, %error, "this node runs without a zone");
    read(label).inspect_err(warn).ok()
}

fn read(label: &str) -> Result<String, ZoneError> {
    let label = label.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let text = serde_json::json!({"scrape_configs": [{
        "job_name": "zone",
        "kubernetes_sd_configs": [{"role": "node", "own_node": true}],
        "relabel_configs": [{
            "source_labels": [format!("__meta_kubernetes_node_label_{label}")],
            "target_label": "zone",
        }],
    }]});
    let config = Config::parse("--cluster.zone-label".as_ref(), &text.to_string(), &|_| {
        None
    })?;
    let (found, _) = find_all_once(&config.scrape_configs, TIMEOUT)?;
    let node = found.iter().find_map(|job| job.targets.first());
    match node.ok_or(ZoneError::NoNode)?.labels.get("zone") {
        "" => Err(ZoneError::NoLabel),
        zone => Ok(zone.to_owned()),
    }
}
