//! Reads `scraping_service.lifecycler`: the store through which nodes find each other.
//!
//! The key names are those of "lifecycler_config" in Grafana Agent's static mode.

use super::kvstore;
use super::scraping_service::{ServiceSettings, StoreKind, StoreSettings};
use super::section::{Fields, Problems, Section, key, unused};
use std::path::Path;

pub(crate) const LIFECYCLER: Section = Section::new(
    "scraping_service.lifecycler",
    &[
        key("ring", "mapping", "none")
            .doc("Makes [a cluster](scraping-service.md#a-cluster-without-flags)."),
        key("num_tokens", "`128`", "128").doc(
            "Tokens on the ring for each unit of a node's weight. Only the default is supported, \
             because all nodes must have equal rings.",
        ),
        key("id", "text", "none").doc("The default of `--cluster.node-name`."),
        key("address", "host", "none").doc("The default of `--cluster.advertise-address`."),
        key("interface_names", "list of texts", "none")
            .doc("The default of `--cluster.advertise-interfaces`."),
        key("availability_zone", "text", "none").doc("The default of `--cluster.zone`."),
        key("port", "count", "none").doc("No effect: see `--cluster.listen-address`."),
        key("heartbeat_period", "duration", "none")
            .doc("No effect: see `--cluster.detection-time`."),
        unused("heartbeat_timeout", "duration"),
        unused("observe_period", "duration"),
        unused("join_after", "duration"),
        unused("min_ready_duration", "duration"),
        unused("final_sleep", "duration"),
        unused("tokens_file_path", "path"),
        unused("unregister_on_shutdown", "true or false"),
        unused("readiness_check_ring_health", "true or false"),
        unused("enable_inet6", "true or false"),
    ],
);

pub(crate) const RING: Section = Section::new(
    "scraping_service.lifecycler.ring",
    &[
        key("kvstore", "mapping", "that of the configurations").doc(
            "The etcd or Consul through which nodes find each other, with the keys of \
             `scraping_service.kvstore`. The default `prefix` is `collectors/`.",
        ),
        key("replication_factor", "`1`", "1").doc("Only 1 is supported."),
        key("heartbeat_timeout", "duration", "none")
            .doc("No effect: see `--cluster.detection-time`."),
        unused("zone_awareness_enabled", "true or false"),
    ],
)
.hints(&[("excluded_zones", "stop the nodes of these zones")]);

/// How this node finds its peers. An empty string or list means that the setting is absent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingSettings {
    /// The store through which nodes find each other: etcd or Consul.
    pub store: StoreSettings,
    /// The key prefix of the stored configurations. Nodes with different prefixes do not form one
    /// cluster.
    pub configs_prefix: String,
    /// `id`.
    pub node_name: String,
    /// `address`.
    pub address: String,
    /// `interface_names`.
    pub interfaces: Vec<String>,
    /// `availability_zone`.
    pub zone: String,
}

/// Returns `None` if the file has no ring, or no server to keep it in.
pub(crate) fn read(
    file: &Fields<'_>,
    service: &ServiceSettings,
    folder: &Path,
    notes: &mut Vec<String>,
) -> Option<RingSettings> {
    let node = file.node("scraping_service")?.child("lifecycler")?;
    let lifecycler = Fields::partial(node, &LIFECYCLER, file.problems);
    let ring = lifecycler.node("ring")?;
    let configs = &service.store;
    if configs.kind == StoreKind::Local {
        return None;
    }
    let is_server =
        |store: &StoreSettings| matches!(store.kind, StoreKind::Etcd(_) | StoreKind::Consul(_));
    // Earlier releases accepted anything here, so problems do not refuse the file.
    let problems = Problems::default();
    let mut own = kvstore::read(&Fields::partial(ring, &RING, &problems), folder, false);
    if ring
        .child("kvstore")
        .and_then(|store| store.child("prefix"))
        .is_none()
    {
        "collectors/".clone_into(&mut own.prefix);
    }
    // Anywhere else below the configurations' prefix, the cluster's key would be listed as a
    // configuration.
    if own.prefix.starts_with(&configs.prefix) {
        own.prefix.clone_from(&configs.prefix);
    }
    let store = match problems.finish() {
        Ok(()) if is_server(&own) => own,
        Ok(()) => configs.clone(),
        Err(problems) => {
            let line = problems.first().map_or(0, |problem| problem.at.line);
            notes.push(format!(
                "`lifecycler.ring.kvstore` is not a usable etcd or Consul (line {line}): the \
                 store of the configurations stands in"
            ));
            configs.clone()
        }
    };
    let text = |name| lifecycler.text(name).unwrap_or_default().to_owned();
    is_server(&store).then(|| RingSettings {
        store,
        configs_prefix: configs.prefix.clone(),
        node_name: text("id"),
        address: text("address"),
        interfaces: lifecycler.texts("interface_names").unwrap_or_default(),
        zone: text("availability_zone"),
    })
}
