//! One version of a job's settings, and the targets built from it.

use super::unstable::Unstable;
use crate::config::{ScrapeConfig, settings_hash};
use crate::discovery::TargetGroup;
use crate::labels::Labels;
use crate::target::{Discovered, JobTargets, Target, TargetCache};
use ahash::AHashMap;
use ringscrape_assignment::SettingsVersion;
use ringscrape_cluster::PlacementKey;
use ringscrape_cluster::member::ZoneId;
use ringscrape_shard::mailbox::ForcedError;
use ringscrape_target::Identity;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::{info, warn};

/// The hash by which nodes compare a job's settings. Nodes that compute target keys differently
/// must not share the job, so their hashes differ too.
pub(super) fn shared_hash(config: &ScrapeConfig, identity: Identity) -> u64 {
    match identity {
        Identity::UrlAndLabels => settings_hash(config),
        _ => !settings_hash(config),
    }
}

/// A job's settings and its relabelled targets.
pub(super) struct Version {
    pub(super) config: Arc<ScrapeConfig>,
    /// The hash of the settings. Nodes with equal hashes share the job's targets.
    pub(super) hash: u64,
    /// When this node got these settings, Unix ms.
    pub(super) since_ms: i64,
    /// All discovered targets, whoever scrapes them, by key.
    pub(super) found: AHashMap<u64, Arc<Target>>,
    /// The error with which every scrape fails while `target_limit` is exceeded.
    pub(super) forced: Option<ForcedError>,
    /// Whether all targets have to be sent to the shards again.
    pub(super) changes_all: bool,
    pub(super) dropped: Vec<Discovered>,
    pub(super) dropped_count: u64,
    pub(super) failed_count: u64,
    pub(super) limit_exceeded: bool,
    /// Target counts by zone and replica index.
    pub(super) zones: BTreeMap<(ZoneId, u8), u64>,
    /// The number of targets at each position on the hash ring, counting only targets whose
    /// position is not their own key.
    places: AHashMap<u64, u32>,
    /// The number of targets that share their ring position with another.
    merged: u64,
    unstable: Unstable,
    by_labels: OnceCell<AHashMap<Labels, Arc<Target>>>,
    /// The sum of the hashes of the targets' URLs and labels. It is equal on nodes that have found
    /// the same targets.
    pub(super) digest: u64,
    pub(super) cache: TargetCache,
}

impl Version {
    pub(super) fn new(config: Arc<ScrapeConfig>, identity: Identity, since_ms: i64) -> Self {
        // Only the keys of a job that nodes share have to suit other nodes.
        let identity = if config.is_clustered {
            identity
        } else {
            Identity::Labels
        };
        Self {
            hash: shared_hash(&config, identity),
            config,
            since_ms,
            found: AHashMap::new(),
            forced: None,
            changes_all: false,
            dropped: Vec::new(),
            dropped_count: 0,
            failed_count: 0,
            limit_exceeded: false,
            zones: BTreeMap::new(),
            places: AHashMap::new(),
            merged: 0,
            unstable: Unstable::default(),
            by_labels: OnceCell::new(),
            digest: 0,
            cache: TargetCache::new(identity),
        }
    }

    /// A target with these labels.
    pub(super) fn with_labels(&self, labels: &Labels) -> Option<&Arc<Target>> {
        let entry = |target: &Arc<Target>| (target.labels.clone(), target.clone());
        let all = || self.found.values().map(entry).collect();
        self.by_labels.get_or_init(all).get(labels)
    }

    /// Builds the targets from the groups. Unchanged targets keep their `Arc`. Changes and problems
    /// are logged only if `is_newest`.
    pub(super) fn build(&mut self, groups: &[Arc<TargetGroup>], is_newest: bool) {
        let built = self.cache.targets(&self.config, groups);
        self.report(&built, is_newest);
        let forced = built.target_limit_exceeded.then(|| ForcedError {
            cause: "target_limit",
            message: format!(
                "target_limit exceeded (number of targets: {}, limit: {})",
                built.targets.len() / usize::from(self.config.replication_factor),
                self.config.target_limit
            )
            .into(),
        });
        self.changes_all |= self.forced != forced;
        self.forced = forced;
        let before = std::mem::take(&mut self.found);
        let kept = |target: Arc<Target>| {
            let key = target.key.0;
            let known = before.get(&key).filter(|known| same(known, &target));
            (key, known.cloned().unwrap_or(target))
        };
        self.found = built.targets.into_iter().map(kept).collect();
        if is_newest
            && self.config.is_clustered
            && let Some(label) = self.unstable.observe(&before, &self.found)
        {
            warn!(
                job = self.config.job_name,
                label,
                "a target label keeps changing, which moves the target to another node each time; \
                 add it to the job's `clustering: {{exclude_labels: […]}}`, or list the stable \
                 labels in `key_labels`"
            );
        }
        self.by_labels = OnceCell::new();
        self.digest = 0;
        self.zones.clear();
        self.places.clear();
        for target in self.found.values() {
            self.digest = self.digest.wrapping_add(target.common_key.0);
            let placement = &target.spot;
            let zone = (placement.zone, placement.replica.index);
            *self.zones.entry(zone).or_default() += 1;
            if placement.key != target.key {
                *self.places.entry(placement.key.0).or_default() += 1;
            }
        }
        let shared = self.places.values().filter(|count| **count > 1);
        let merged = shared.map(|count| u64::from(*count)).sum();
        if is_newest && merged > self.merged {
            warn!(
                job = self.config.job_name,
                targets = merged,
                "some targets have the same values in all labels that decide their owner, so they \
                 go to the same node; all are scraped"
            );
        }
        self.merged = merged;
    }

    /// Whether a target has this position on the ring.
    pub(super) fn has_place(&self, place: u64) -> bool {
        let found = self.found.get(&place);
        found.is_some_and(|target| target.spot.key.0 == place) || self.places.contains_key(&place)
    }

    /// The error with which every scrape of the target must fail, if any.
    pub(super) fn forced_error(&self, target: &Target) -> Option<ForcedError> {
        let blocked = target.blocked.as_deref().map(|reason| ForcedError {
            cause: "blocked",
            message: reason.into(),
        });
        self.forced.clone().or(blocked)
    }

    /// Stores how many targets relabelling dropped and how many were invalid. Logs changes if this
    /// is the newest version of the job's settings (`is_newest`).
    fn report(&mut self, built: &JobTargets, is_newest: bool) {
        let name = &self.config.job_name;
        if is_newest && built.failed_count > self.failed_count {
            let first = built.failed.first();
            warn!(
                job = name,
                targets = built.failed_count,
                first_reason = first.map(|one| display(&one.reason)),
                first_labels = first.map(|one| debug(one.discovered.as_slice())),
                "discovered targets cannot be scraped"
            );
        }
        if is_newest && built.target_limit_exceeded && !self.limit_exceeded {
            warn!(
                job = name,
                targets = built.targets.len(),
                limit = self.config.target_limit,
                "target_limit exceeded: all targets of the job fail"
            );
        }
        if is_newest && built.targets.len() != self.found.len() {
            info!(
                job = name,
                targets = built.targets.len(),
                dropped = built.dropped_count,
                "targets of the job changed"
            );
        }
        self.dropped.clone_from(&built.dropped);
        self.dropped_count = built.dropped_count;
        self.failed_count = built.failed_count;
        self.limit_exceeded = built.target_limit_exceeded;
    }
}

impl SettingsVersion for Version {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn is_clustered(&self) -> bool {
        self.config.is_clustered
    }

    fn placement(&self, key: u64) -> Option<&PlacementKey> {
        self.found.get(&key).map(|target| &target.spot)
    }

    fn continues_series(&self, previous: &Self, key: u64) -> bool {
        let target = previous.found.get(&key);
        target.is_some_and(|target| self.with_labels(&target.labels).is_some())
    }
}

/// Whether two targets with the same key are also equal in the fields that the key does not cover.
pub(super) fn same(known: &Arc<Target>, target: &Arc<Target>) -> bool {
    Arc::ptr_eq(known, target)
        || (Arc::ptr_eq(&known.scrape_config, &target.scrape_config)
            || known.scrape_config == target.scrape_config)
            && known.interval_ms == target.interval_ms
            && known.timeout_ms == target.timeout_ms
            && known.blocked == target.blocked
            && known.spot == target.spot
            && known.discovered == target.discovered
}
