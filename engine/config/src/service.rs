//! Parses the `scraping_service` block: the store that holds the scrape configurations submitted
//! through the API, and their limits.
//!
//! The key names are those of "scraping_service_config" in Grafana Agent's static mode.

use super::section::{Fields, Section, key, texts, unused};
use crate::kvstore;
use crate::ring::{LIFECYCLER, RING};
use crate::scraping_service::{InstanceLimits, Network, Networks, ServiceSettings};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

pub(crate) const SERVICE: Section = Section::new(
    "scraping_service",
    &[
        key("enabled", "true or false", "false")
            .doc("Whether jobs and endpoints come from the store too, besides those of this file."),
        key("kvstore", "mapping", "required").doc("Where they are stored."),
        key("reshard_interval", "duration", "1m")
            .doc("How often the whole store is listed. Changes are also detected immediately."),
        key("reshard_timeout", "duration", "30s; 0 = none")
            .doc("How long such a listing may take."),
        unused("cluster_reshard_event_timeout", "duration"),
        key("lifecycler", "mapping", "none").doc("Grafana Agent's hash ring settings."),
        key("limits", "mapping", "none").doc("Limits for stored configurations."),
        key("secrets", "mapping of names to files", "none").doc(
            "The values of `${secret:NAME}` in the headers and credentials of stored \
             configurations: each file's trimmed contents, read at start and on reload. Anyone who \
             may store a configuration can send these secrets to any receiver.",
        ),
        key(
            "allow_networks",
            "list of networks",
            "all but link-local ones",
        )
        .doc(
            "The networks that stored configurations may connect to, such as `10.0.0.0/8` or \
             `fd00::/8`. Checked for each connection made for scraping, discovery and sending.",
        ),
        key("enable_read_api", "true or false", "false")
            .doc("Whether the text of stored configurations can be read."),
        key("tokens_file", "path", "none")
            .doc("Bearer tokens with their roles, for changes and reads."),
        key("dangerous_allow_reading_files", "`false`", "false")
            .doc("Only `false` is supported; list readable files under `secrets`."),
    ],
);

pub(crate) const LIMITS: Section = Section::new(
    "scraping_service.limits",
    &[
        key("configs", "count", "20000").doc("Configurations in the store."),
        key("config_bytes", "size", "1MB").doc("Size of each configuration's text."),
        key("jobs", "count", "1000").doc("Jobs per configuration."),
        key("endpoints", "count", "16").doc("Endpoints per configuration."),
        key("targets", "count", "100000")
            .doc("Targets per configuration, over all its jobs. Above it, all its scrapes fail."),
        key("series", "count", "0")
            .doc("Samples of one scrape: a job's `sample_limit` may be lower, not higher."),
        key("series_budget", "count", "0").doc(
            "Series per configuration, [on all nodes](series-limits.md#budgets): its own \
             `series_budget` may be lower, not higher.",
        ),
        key("bytes", "size", "0")
            .doc("Body of one scrape: a job's `body_size_limit` may be lower, not higher."),
        key("scrape_interval", "duration", "1s").doc(
            "The shortest interval of scrapes, and `refresh_interval` of `http_sd_configs`, \
             unless that of `global` in this file is shorter.",
        ),
    ],
);

/// Reads the block, or returns `None` if it is absent or disabled. Relative paths start at
/// `folder`.
pub(crate) fn read(file: &Fields<'_>, folder: &Path) -> Option<Arc<ServiceSettings>> {
    let node = file.node("scraping_service")?;
    let fields = Fields::new(node, &SERVICE, file.problems);
    let path = |text: &str| (!text.is_empty()).then(|| folder.join(text));
    if fields.flag("dangerous_allow_reading_files") == Some(true) {
        let message = "`dangerous_allow_reading_files: true` is not supported: name what may be \
                       read under `secrets`";
        fields.refuse("dangerous_allow_reading_files", message);
    }
    let is_enabled = fields.flag("enabled").unwrap_or(false);
    let lifecycler = fields.subsection("lifecycler", &LIFECYCLER);
    let settings = ServiceSettings {
        store: kvstore::read(&fields, folder, is_enabled),
        reshard_interval_ms: fields.positive_ms("reshard_interval").unwrap_or(60_000),
        reshard_timeout_ms: fields.duration_ms("reshard_timeout").unwrap_or(30_000),
        num_tokens: tokens(&lifecycler),
        has_ring: lifecycler.node("ring").is_some(),
        limits: limits(&fields),
        secrets: secrets(&fields, folder),
        allow_networks: networks(&fields),
        enable_read_api: fields.flag("enable_read_api").unwrap_or(false),
        tokens_file: fields.text("tokens_file").and_then(path),
    };
    is_enabled.then(|| Arc::new(settings))
}

/// Validates the `lifecycler` block and returns `num_tokens`.
fn tokens(fields: &Fields<'_>) -> u32 {
    let ring = fields.subsection("ring", &RING);
    ring.map("kvstore");
    if ring
        .count("replication_factor")
        .is_some_and(|factor| factor != 1)
    {
        let message = "`replication_factor` is always 1: one node scrapes a target";
        ring.refuse("replication_factor", message);
    }
    let default = ringscrape_base::key::TOKENS_PER_WEIGHT;
    let given = fields.count_from_1("num_tokens").unwrap_or(default);
    if given != default {
        let message = format!("`num_tokens` is always {default}: nodes must have equal rings");
        fields.refuse("num_tokens", message);
    }
    given
}

/// `limits.series_budget`. Its problems are reported by [`read`].
pub(crate) fn series_budget(file: &Fields<'_>) -> u64 {
    let ignored = super::section::Problems::default();
    let Some(node) = file.node("scraping_service") else {
        return 0;
    };
    let service = Fields::new(node, &SERVICE, &ignored);
    let limits = service.subsection("limits", &LIMITS);
    limits.count("series_budget").unwrap_or(0)
}

fn limits(service: &Fields<'_>) -> InstanceLimits {
    let fields = service.subsection("limits", &LIMITS);
    fields.count("series_budget");
    let default = InstanceLimits::default();
    let count = |name, default| fields.count(name).unwrap_or(default);
    let size = |name, default| fields.size_bytes(name).unwrap_or(default);
    InstanceLimits {
        configs_max: count("configs", default.configs_max),
        config_bytes_max: size("config_bytes", default.config_bytes_max),
        jobs_max: count("jobs", default.jobs_max),
        endpoints_max: count("endpoints", default.endpoints_max),
        targets_max: count("targets", default.targets_max),
        series_max: count("series", default.series_max),
        bytes_max: size("bytes", default.bytes_max),
        scrape_interval_min_ms: fields
            .duration_ms("scrape_interval")
            .unwrap_or(default.scrape_interval_min_ms),
    }
}

fn secrets(service: &Fields<'_>, folder: &Path) -> BTreeMap<String, std::path::PathBuf> {
    let mut secrets = BTreeMap::new();
    for (name, file, at) in service.text_map("secrets") {
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        if name.is_empty() || !name.chars().all(is_name) {
            let message = format!(
                "`secrets`: {name:?} is not a name: give letters, digits, `_`, `-` and `.`"
            );
            service.refuse_at(at, message);
        } else if file.is_empty() {
            let message = format!("`secrets`: {name:?} names no file");
            service.refuse_at(at, message);
        }
        secrets.insert(name.to_owned(), folder.join(file));
    }
    secrets
}

fn networks(service: &Fields<'_>) -> Networks {
    let Some(items) = service.list("allow_networks") else {
        return Networks::default();
    };
    let mut networks = Vec::new();
    for (text, item) in texts("allow_networks", items, service.problems)
        .iter()
        .zip(items)
    {
        match Network::parse(text) {
            Some(network) => networks.push(network),
            None => {
                let message = format!(
                    "`allow_networks`: {text:?} is not a network such as 10.0.0.0/8 or fd00::/8"
                );
                service.refuse_at(item.at, message);
            }
        }
    }
    Networks::Listed(networks)
}
