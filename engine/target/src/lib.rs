//! Relabels a job's discovered target groups into the targets to scrape, and reports the dropped
//! and invalid ones.
//!
//! Source: Prometheus scrape/target.go, `PopulateLabels`, `TargetsFromGroup` and `Target.URL`;
//! scrape/scrape.go, `scrapePool.Sync`. The order of steps is the same, as rules depend on it.

#![forbid(unsafe_code)]

mod attributes;
mod cache;
mod compact;
mod discovered;
pub mod explain;
pub mod groups;
mod histograms;
mod identity;
mod index;
mod keys;
mod list;
mod listing;
mod objects;
mod outcome;
mod packed_url;
mod parallel;
mod prefilter;
mod read_labels;
mod relabeller;
mod sample;
mod set;
mod settings;
mod size;
#[cfg(test)]
mod tests;
mod url;

pub use cache::{Progress, TargetCache};
pub use discovered::Discovered;
pub use groups::TargetGroup;
pub use histograms::Histograms;
pub use objects::{LabelWriter, Object, ObjectList, ObjectTarget};
pub use url::TargetUrl;
#[doc(hidden)]
pub use {
    compact::{CompactTarget, TargetSettings},
    identity::Identity,
    index::{IndexChanges, TargetIndex},
    keys::Keys,
    list::TargetList,
    sample::sample,
    set::{PreparedUpdate, TargetSet},
};

use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{PlacementKey, Replica, Slots, TargetKey};
use ringscrape_config::{KeyLabels, ScrapeConfig, ScrapeRules};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use std::borrow::Cow;
use std::sync::Arc;

/// A scrape target. It is immutable: changing its labels or settings creates a new target.
#[derive(Debug, Clone)]
pub struct Target {
    /// Stable hash of job, final labels and URL; unique among the targets of a job. A running
    /// engine leaves the URL out, unless other targets of the job have the same labels.
    pub key: TargetKey,
    /// Stable hash of job, URL and final labels without the replica label. All replicas of the
    /// target share it, and it determines their scrape times, up to one step of the grid.
    pub common_key: TargetKey,
    /// The id by which the cluster knows the target's job.
    pub job: JobId,
    /// The key that decides which node of a cluster scrapes the target. It is derived from the hash
    /// that the target's replicas share, from the labels that the job selects for this purpose, or,
    /// if one node scrapes the whole configuration, from [`ScrapeConfig::unit`].
    pub spot: PlacementKey,
    /// The name of the target's zone; empty if it has none.
    pub zone_name: Box<str>,
    /// The job's settings, without the sources of its targets. Their `relabel_configs` may be
    /// earlier ones that gave the same target.
    pub scrape_config: Arc<ScrapeConfig>,
    /// The labels that samples get. Only the replica label may begin with `__`.
    pub labels: Labels,
    /// The target as discovery gave it.
    pub discovered: Discovered,
    /// The URL to scrape, in parts. A running engine leaves them empty if `scrape_url` implies
    /// them, and reads them with `url_parts`.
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
        let config = &self.scrape_config;
        let replica = self.spot.replica;
        let key = phase_key(config, self.key, self.common_key);
        slots(config, key, self.interval_ms, replica)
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

#[doc(hidden)]
impl Target {
    /// The URL to scrape, in parts.
    pub fn url_parts(&self) -> Cow<'_, TargetUrl> {
        self.url.or_implied_by(&self.scrape_url)
    }

    /// Whether the target is scraped over TLS.
    pub fn is_https(&self) -> bool {
        self.scrape_url.starts_with("https://")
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
    let mut set = TargetSet::default();
    set.update_in(config, relabeller::BuildOptions::default(), groups, 1);
    set.in_order(usize::MAX, |target| target.to_target_with_url())
}

/// The key that selects a target's point on the grid of scrape times: either the point of
/// `common_key` or the point before it.
///
/// The lowest bit of `key` chooses the shard. If it also tells whether the point is even, each
/// shard wakes up half as often, which saves a tenth of the CPU.
///
/// Replicas keep their points: their keys differ from `common_key` in release 0.1.0 too.
fn phase_key(config: &ScrapeConfig, key: TargetKey, common_key: TargetKey) -> TargetKey {
    match config.replica_label.is_empty() {
        true => TargetKey(common_key.0.saturating_sub((key.0 ^ common_key.0) & 1)),
        false => common_key,
    }
}

fn slots(config: &ScrapeConfig, phase_key: TargetKey, interval_ms: u64, of: Replica) -> Slots {
    match config.rules.options().offset_ms {
        None => Slots::of_replica(phase_key, interval_ms, of),
        Some(offset_ms) => Slots::at_offset(offset_ms, interval_ms),
    }
}

/// The key that decides which node of a cluster scrapes the target.
fn placement_key(config: &ScrapeConfig, url: &str, labels: &Labels, key: TargetKey) -> TargetKey {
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
