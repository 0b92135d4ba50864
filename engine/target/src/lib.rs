//! Relabels a job's discovered target groups into the targets to scrape, and reports the dropped
//! and invalid ones.
//!
//! Source: Prometheus scrape/target.go, `PopulateLabels`, `TargetsFromGroup` and `Target.URL`;
//! scrape/scrape.go, `scrapePool.Sync`. The order of steps is the same, as rules depend on it.

#![forbid(unsafe_code)]

mod cache;
mod discovered;
pub mod explain;
pub mod groups;
mod histograms;
mod identity;
mod objects;
mod sample;
mod size;
#[cfg(test)]
mod tests;
mod url;

pub use cache::{Progress, TargetCache};
pub use discovered::Discovered;
pub use groups::TargetGroup;
pub use histograms::Histograms;
#[doc(hidden)]
pub use identity::Identity;
pub use objects::{LabelWriter, Object, ObjectList, ObjectTarget};
#[doc(hidden)]
pub use sample::sample;
pub use url::TargetUrl;

use ringscrape_cluster::member::{JobId, ZoneId};
use ringscrape_cluster::{PlacementKey, Replica, Slots, TargetKey};
use ringscrape_config::{KeyLabels, ScrapeConfig, ScrapeRules, format_duration, parse_duration_ms};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Limit, Verdict};
use ringscrape_model::shown::shortened;
use std::sync::Arc;

/// A scrape target. It is immutable: changing its labels or settings creates a new target.
#[derive(Debug, Clone)]
pub struct Target {
    /// Stable hash of job, final labels and URL; unique among the targets of a job. A running
    /// engine leaves the URL out, unless other targets of the job have the same labels.
    pub key: TargetKey,
    /// Stable hash of job, URL and final labels without the replica label. All replicas of the
    /// target share it, and it determines their scrape times.
    pub common_key: TargetKey,
    /// The id by which the cluster knows the target's job.
    pub job: JobId,
    /// The key that decides which node of a cluster scrapes the target. It is derived from the hash
    /// that the target's replicas share, from the labels that the job selects for this purpose, or,
    /// if one node scrapes the whole configuration, from [`ScrapeConfig::unit`].
    pub spot: PlacementKey,
    /// The name of the target's zone; empty if it has none.
    pub zone_name: Box<str>,
    /// The job's settings, without the sources of its targets.
    pub scrape_config: Arc<ScrapeConfig>,
    /// The labels that samples get. Only the replica label may begin with `__`.
    pub labels: Labels,
    /// The target as discovery gave it.
    pub discovered: Discovered,
    /// The URL to scrape, in parts.
    pub url: TargetUrl,
    /// The URL as Prometheus shows it.
    pub scrape_url: String,
    /// How the target's histograms are scraped.
    pub histograms: Histograms,
    /// Time between two scrapes; at least 1.
    pub interval_ms: u64,
    /// Time that a scrape may take; at least 1, at most the interval.
    pub timeout_ms: u64,
    /// If set, the target cannot be scraped: each scrape fails with this reason without connecting,
    /// so that `up` is 0 as with any other failure.
    pub blocked: Option<String>,
}

impl Target {
    /// Whether the target belongs to a configuration whose targets are all scraped by one node
    /// (`distribute_by: config`).
    pub fn is_of_unit(&self) -> bool {
        self.scrape_config.unit.is_some()
    }

    /// The target's labels before `relabel_configs`.
    pub fn discovered_labels(&self) -> Labels {
        self.discovered.labels(&self.scrape_config)
    }

    /// The job's scrape rules, with the overrides from this target's labels.
    pub fn rules(&self) -> Arc<ScrapeRules> {
        self.histograms.apply(&self.scrape_config.rules)
    }

    /// The target's scrape schedule.
    pub fn slots(&self) -> Slots {
        Slots::of_replica(self.common_key, self.interval_ms, self.spot.replica)
    }

    /// Another replica of the same target.
    fn with_replica(&self, replica: Replica) -> Self {
        let mut labels = LabelsBuilder::from(&self.labels);
        labels.set_text(
            &self.scrape_config.replica_label,
            &replica.index.to_string(),
        );
        let labels = labels.to_labels();
        let job = &self.scrape_config.job_name;
        Self {
            key: TargetKey::new(job, &self.scrape_url, labels.iter()),
            spot: PlacementKey::new(self.spot.place(), self.spot.zone, replica),
            labels,
            ..self.clone()
        }
    }
}

/// The result of relabelling all groups of a job.
#[derive(Debug, Default)]
pub struct JobTargets {
    /// The valid targets, in the order of their groups. The replicas of a target are adjacent, and
    /// keys are unique.
    pub targets: Vec<Arc<Target>>,
    /// The targets that `relabel_configs` dropped, at most `keep_dropped_targets` of them (0 =
    /// all).
    pub dropped: Vec<Discovered>,
    /// How many targets `relabel_configs` dropped.
    pub dropped_count: u64,
    /// Invalid targets, at most [`FAILED_KEPT_MAX`] of them.
    pub failed: Vec<FailedTarget>,
    /// How many targets are invalid.
    pub failed_count: u64,
    /// How many targets were left out because another target has the same final labels and URL.
    pub duplicate_count: u64,
    /// There are more targets than `target_limit` allows: each scrape must fail.
    pub target_limit_exceeded: bool,
}

/// A target that can't be built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedTarget {
    /// The source of the target group that the target came from.
    pub source: String,
    /// Labels before `relabel_configs`.
    pub discovered: Labels,
    /// Why the target is invalid.
    pub reason: String,
}

/// Maximum number of invalid targets per job that are kept for display.
pub const FAILED_KEPT_MAX: usize = 1000;

/// The longest reason for which a target is invalid. It may quote a label, and each target has one.
const REASON_BYTES_MAX: usize = 400;

const ADDRESS: &str = "__address__";
const INTERVAL: &str = "__scrape_interval__";
const TIMEOUT: &str = "__scrape_timeout__";
const METRICS_PATH: &str = "__metrics_path__";
const SCHEME: &str = "__scheme__";
const PARAM_PREFIX: &str = "__param_";
const META_PREFIX: &str = "__meta_";
const RESERVED_PREFIX: &str = "__";
/// The label that holds a target's zone; relabelling rules may set it.
const ZONE: &str = "__zone__";
const UNIX_SOCKET: &str = "__unix_socket__";

/// Builds the targets of one job from all its groups.
pub fn targets(config: &Arc<ScrapeConfig>, groups: &[Arc<TargetGroup>]) -> JobTargets {
    TargetCache::default().build(config, groups, usize::MAX)
}

/// The result of relabelling one target. There can be millions of these, so it has only the size
/// of two pointers.
#[derive(Debug, Clone)]
enum Outcome {
    /// A target without replicas.
    Target(Arc<Target>),
    /// All replicas of a target; at least one.
    Replicas(Arc<Vec<Arc<Target>>>),
    /// `relabel_configs` dropped the target.
    Dropped,
    /// The relabelled target is invalid, for this reason.
    Failed(Arc<String>),
    /// The target with this common key is kept only if its job has room for this many bytes.
    Large(TargetKey, u32),
}

impl Outcome {
    fn failed(reason: &str) -> Self {
        Self::Failed(Arc::new(shortened(reason, REASON_BYTES_MAX).into_owned()))
    }
}

/// Relabels a target, but does not keep a large one.
fn populate(config: &Arc<ScrapeConfig>, discovered: &Discovered) -> Outcome {
    relabel(config, discovered, false)
}

/// Relabels a target. The outcome is never `Large`.
fn populate_large(config: &Arc<ScrapeConfig>, discovered: &Discovered) -> Outcome {
    relabel(config, discovered, true)
}

fn relabel(config: &Arc<ScrapeConfig>, discovered: &Discovered, keeps_large: bool) -> Outcome {
    let mut labels = discovered.builder(config);
    let discovered_bytes = size::discovered_bytes(discovered, &labels);
    let limit = Limit::of_target(&labels);
    match config.relabel_configs.apply_within(&mut labels, limit) {
        Ok(Verdict::Keep) => {}
        Ok(Verdict::Drop) => return Outcome::Dropped,
        Err(excess) => return Outcome::failed(&format!("`relabel_configs`: {excess}")),
    }
    let mut target = match build(config, labels, discovered) {
        Ok(target) => target,
        Err(reason) => return Outcome::failed(&reason),
    };
    if let Some(reason) = &mut target.blocked {
        *reason = shortened(reason, REASON_BYTES_MAX).into_owned();
    }
    match size::added_bytes(&target, discovered_bytes) {
        Ok(added @ 1..) if !keeps_large => return Outcome::Large(target.common_key, added),
        Ok(_) => {}
        Err(reason) => return Outcome::failed(&reason),
    }
    if config.replica_label.is_empty() {
        return Outcome::Target(Arc::new(target));
    }
    let replicas = Replica::of(config.replication_factor);
    let replicas = replicas.map(|replica| Arc::new(target.with_replica(replica)));
    Outcome::Replicas(Arc::new(replicas.collect()))
}

/// Validates a relabelled target and builds its URL and final labels.
fn build(
    config: &Arc<ScrapeConfig>,
    mut labels: LabelsBuilder,
    discovered: &Discovered,
) -> Result<Target, String> {
    let address = labels.text(ADDRESS).to_owned();
    if address.is_empty() {
        return Err("no address: `__address__` is empty after relabel_configs".into());
    }
    if address.contains('/') {
        return Err(format!(
            "address {address:?} is not a `host:port`: it holds a \"/\""
        ));
    }
    let interval_ms = duration(&labels, INTERVAL)?;
    if interval_ms < config.interval_min_ms {
        return Err(format!(
            "scrape interval {} is shorter than the job's minimum of {}",
            labels.text(INTERVAL),
            format_duration(config.interval_min_ms)
        ));
    }
    let timeout_ms = duration(&labels, TIMEOUT)?;
    if timeout_ms > interval_ms {
        let (timeout, interval) = (labels.text(TIMEOUT), labels.text(INTERVAL));
        return Err(format!(
            "scrape timeout {timeout} is longer than the scrape interval {interval}"
        ));
    }
    let histograms = Histograms::of_job(&config.rules).overridden_by(&labels)?;
    labels.retain(|name| !name.starts_with(META_PREFIX));
    if labels.get("instance").is_none() {
        labels.set_text("instance", &address);
    }
    let query = url::encode_query(&query(config, &labels));
    let scheme = labels.text(SCHEME).to_owned();
    let (mut url, mut blocked) =
        TargetUrl::new(&scheme, &address, labels.text(METRICS_PATH), &query);
    if labels.get(UNIX_SOCKET).is_some() {
        match config.rules.is_stored() {
            true => blocked = Some("stored configurations may not use `__unix_socket__`".into()),
            false => url.unix_socket = Some(std::path::Path::new(labels.text(UNIX_SOCKET)).into()),
        }
    }
    let scrape_url = url::display(&scheme, &address, labels.text(METRICS_PATH), &query);
    let zone_name = Box::<str>::from(labels.text(ZONE));
    labels.retain(|name| !name.starts_with(RESERVED_PREFIX));
    // Remove any replica label; `with_replica` sets it for each replica.
    labels.retain(|name| name != config.replica_label);
    let labels = labels.to_labels();
    let key = TargetKey::new(&config.job_name, &scrape_url, labels.iter());
    Ok(Target {
        key,
        common_key: key,
        job: JobId::new(&config.job_name),
        spot: PlacementKey::new(
            place(config, &scrape_url, &labels, key),
            match config.unit {
                // One node scrapes all targets of this configuration, so their zones are ignored.
                Some(_) => ZoneId::NONE,
                None => ZoneId::new(&zone_name),
            },
            Replica::ONLY,
        ),
        zone_name,
        scrape_config: config.clone(),
        labels,
        discovered: discovered.clone(),
        url,
        scrape_url,
        histograms,
        interval_ms,
        timeout_ms,
        blocked,
    })
}

/// The key that decides which node of a cluster scrapes the target.
fn place(config: &ScrapeConfig, url: &str, labels: &Labels, key: TargetKey) -> TargetKey {
    let some = |names: &[String], are_meant: bool| {
        let has = |name: &str| names.binary_search_by(|have| (**have).cmp(name)).is_ok();
        let labels = labels.iter().filter(|(name, _)| has(name) == are_meant);
        labels.collect::<Vec<_>>()
    };
    if let Some(unit) = config.unit {
        return unit;
    }
    match &config.key_labels {
        KeyLabels::All => key,
        KeyLabels::Only(names) => TargetKey::new(&config.job_name, "", some(names, true)),
        KeyLabels::Without(names) => TargetKey::new(&config.job_name, url, some(names, false)),
    }
}

fn duration(labels: &LabelsBuilder, name: &str) -> Result<u64, String> {
    let text = labels.text(name);
    match parse_duration_ms(text) {
        None => Err(format!(
            "label `{name}`: {text:?} is not a duration such as 15s or 1m30s"
        )),
        Some(0) => Err(format!("label `{name}` must not be 0")),
        Some(ms) => Ok(ms),
    }
}

/// The URL parameters: the job's `params`, where a label `__param_NAME` replaces the first value of
/// the parameter NAME.
fn query(config: &ScrapeConfig, labels: &LabelsBuilder) -> Vec<(String, Vec<String>)> {
    let mut params = config.params.clone();
    for (label, _) in labels.iter() {
        let Some(name) = label.strip_prefix(PARAM_PREFIX) else {
            continue;
        };
        let value = labels.text(label).to_owned();
        match params.iter_mut().find(|(have, _)| have == name) {
            Some((_, values)) => match values.first_mut() {
                Some(first) => *first = value,
                None => values.push(value),
            },
            None => params.push((name.to_owned(), vec![value])),
        }
    }
    params.sort_by(|a, b| a.0.cmp(&b.0));
    params
}
