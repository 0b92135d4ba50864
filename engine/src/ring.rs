//! Decides whether `lifecycler.ring` makes this node a part of a cluster, and with which options.
//!
//! In Grafana Agent that setting alone enables clustering. Here the `--cluster.*` flags take
//! precedence over the settings in `lifecycler`.

use crate::gossip::{ClusterOptions, DirectoryLink};
use crate::options::RunError;
use ringscrape_config::Config;
use ringscrape_store::{Ring, StorePlace};
use std::path::Path;
use tracing::warn;

/// Sets `cluster` to the `implied` options if the file asks for a cluster. Returns the ring's store
/// if the node is to find the others through it.
pub(crate) fn open(
    config: &Config,
    cluster: &mut Option<ClusterOptions>,
    implied: Option<ClusterOptions>,
    storage_path: &Path,
) -> Result<Option<(Ring, DirectoryLink)>, RunError> {
    let Some(service) = config
        .scraping_service
        .as_ref()
        .filter(|settings| settings.has_ring)
    else {
        return Ok(None);
    };
    let is_implied = cluster.is_none();
    if is_implied && config.ring().is_some() {
        *cluster = implied;
    }
    let Some(options) = cluster else {
        warn!(
            "`lifecycler.ring` makes no cluster, as clustering is turned off or there is no shared \
             store: this node scrapes all targets"
        );
        return Ok(None);
    };
    let is_needed = is_implied || options.join_addresses.is_empty();
    let Some(settings) = config.ring().filter(|_| is_needed) else {
        return Ok(None);
    };
    let place = StorePlace {
        storage_path: storage_path.to_owned(),
    };
    let id = format!("{}{}", settings.configs_prefix, options.cluster_name);
    let ring = Ring::open(&settings.store, &id, &place).or_else(|reason| {
        warn!(
            reason,
            "cannot use `lifecycler.ring.kvstore`; the store of the configurations stands in"
        );
        Ring::open(&service.store, &id, &place)
    });
    let ring = ring.map_err(|reason| RunError::start("the store of `lifecycler.ring`", &reason))?;
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    options.node_name = options.node_name.take().or(given(&settings.node_name));
    if is_implied && options.node_name.is_none() {
        let host = nix::unistd::gethostname().unwrap_or_default();
        let host: String = host
            .to_string_lossy()
            .chars()
            .take(HOST_CHARS_MAX)
            .collect();
        options.node_name = Some(format!("{host}-{}", ring.name_suffix()));
    }
    if options.advertise_interfaces == ClusterOptions::default().advertise_interfaces {
        options.advertise_address = options
            .advertise_address
            .take()
            .or(given(&settings.address));
        if !settings.interfaces.is_empty() {
            options
                .advertise_interfaces
                .clone_from(&settings.interfaces);
        }
    }
    if options.zone.is_empty() {
        options.zone.clone_from(&settings.zone);
    }
    let link = ring.link(is_implied);
    Ok(Some((ring, link)))
}

/// How much of the host name goes into a generated node name, which leaves space for the suffix.
const HOST_CHARS_MAX: usize = 56;
