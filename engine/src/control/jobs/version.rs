//! One version of a job's settings, and the targets built from it.

use super::unstable::Unstable;
use crate::task;
use ringscrape_assignment::SettingsVersion;
use ringscrape_cluster::PlacementKey;
use ringscrape_config::{ScrapeConfig, settings_hash, targets_hash};
use ringscrape_discovery::TargetGroup;
use ringscrape_model::labels::Labels;
use ringscrape_shard::internal::ForcedError;
use ringscrape_target::{CompactTarget, Identity, IndexChanges, Keys, Prepared, TargetSet};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use tracing::{info, warn};

/// Relabelling or freeing more targets than this would delay other work.
const FEW_TARGETS_MAX: usize = 20_000;

/// The hash by which nodes compare a job's settings. Nodes that compute target keys differently
/// must not share the job, so their hashes differ too.
pub(super) fn shared_hash(config: &ScrapeConfig, identity: Identity) -> u64 {
    match identity {
        Identity::UrlAndLabels => settings_hash(config),
        _ => !settings_hash(config),
    }
}

/// The kind of key that the targets of a job get. Only those of a job that nodes share have to suit
/// other nodes.
fn identity_of(config: &ScrapeConfig, of_cluster: Identity) -> Identity {
    match config.is_clustered {
        true => of_cluster,
        false => Identity::Labels,
    }
}

/// The number of threads that relabel one large job.
fn threads() -> usize {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}

/// Drops `found`, on another thread if it belongs to a job with many targets.
fn free(found: impl Send + 'static, target_count: usize) {
    if target_count > FEW_TARGETS_MAX {
        // If the thread cannot be started, the targets are dropped here.
        let thread = std::thread::Builder::new().name("relabel".into());
        let _ = thread.spawn(move || drop(found));
    }
}

/// The keys of a version's targets. It may be the last to hold them.
pub(super) struct FoundKeys(pub(super) Keys);

impl Drop for FoundKeys {
    fn drop(&mut self) {
        let count = self.0.targets_held();
        free(std::mem::take(&mut self.0), count);
    }
}

/// All that another thread needs to relabel a job's targets.
pub(super) struct Basis {
    found: TargetSet,
    config: Arc<ScrapeConfig>,
    identity: Identity,
}

impl Basis {
    pub(super) fn new(found: TargetSet, config: Arc<ScrapeConfig>, identity: Identity) -> Self {
        Self {
            found,
            identity: identity_of(&config, identity),
            config,
        }
    }

    /// Relabels in the background. With many targets that takes all cores for seconds, so it gives
    /// way to scrapes and pages.
    pub(super) fn prepare(&self, groups: &[Arc<TargetGroup>]) -> Prepared {
        let counts = groups.iter().map(|group| group.target_count());
        match counts.sum::<usize>() > FEW_TARGETS_MAX {
            true => task::with_low_priority("relabel", || self.prepare_at_once(groups)),
            false => self.prepare_at_once(groups),
        }
    }

    fn prepare_at_once(&self, groups: &[Arc<TargetGroup>]) -> Prepared {
        (self.found).prepare(&self.config, self.identity, groups, threads())
    }

    /// The targets of `groups`, as a set of their own.
    pub(super) fn build(mut self, groups: &[Arc<TargetGroup>]) -> TargetSet {
        self.found.commit(self.prepare(groups));
        self.found
    }
}

/// A job's settings and its relabelled targets.
pub(super) struct Version {
    pub(super) config: Arc<ScrapeConfig>,
    identity: Identity,
    /// The hash of the settings. Nodes with equal hashes share the job's targets.
    pub(super) hash: u64,
    /// Its part of `HeavyTarget::LAYOUT`.
    pub(super) layout: u64,
    /// When this node got these settings, Unix ms.
    pub(super) since_ms: i64,
    /// All discovered targets, whoever scrapes them.
    pub(super) found: TargetSet,
    /// The job's borrowed targets to which these settings give the expected keys.
    pub(super) borrowed: BTreeMap<u64, Arc<CompactTarget>>,
    /// The settings with which those were built.
    borrowed_with: Arc<ScrapeConfig>,
    /// The error with which every scrape fails while `target_limit` is exceeded.
    forced: Option<ForcedError>,
    /// Whether all targets have to be sent to the shards again.
    pub(super) changes_all: bool,
    unstable: Unstable,
    reported: Counts,
}

/// The counts whose changes are logged.
#[derive(Default)]
struct Counts {
    targets: usize,
    failed: u64,
    merged: u64,
    is_over_limit: bool,
}

impl Drop for Version {
    fn drop(&mut self) {
        self.replace_found(TargetSet::default());
    }
}

impl Version {
    pub(super) fn new(config: Arc<ScrapeConfig>, identity: Identity, since_ms: i64) -> Self {
        let identity = identity_of(&config, identity);
        Self {
            hash: shared_hash(&config, identity),
            layout: targets_hash(&config) ^ u64::from(identity == Identity::UrlAndLabels),
            borrowed_with: config.clone(),
            config,
            identity,
            since_ms,
            found: TargetSet::default(),
            borrowed: BTreeMap::new(),
            forced: None,
            changes_all: false,
            unstable: Unstable::default(),
            reported: Counts::default(),
        }
    }

    /// The hash that these settings have where keys include the URL, unless it is their own.
    pub(super) fn hash_by_url(&self) -> Option<u64> {
        (self.identity != Identity::UrlAndLabels).then_some(!self.hash)
    }

    pub(super) fn replace_found(&mut self, found: TargetSet) {
        let count = self.found.len();
        free(std::mem::replace(&mut self.found, found), count);
    }

    pub(super) fn keys(&self) -> FoundKeys {
        FoundKeys(Keys::new(self.found.list()))
    }

    /// The found or borrowed target with this key.
    pub(super) fn get(&self, key: u64) -> Option<&Arc<CompactTarget>> {
        self.found.get(key).or_else(|| self.borrowed.get(&key))
    }

    /// Builds the borrowed targets from their discovered labels. Returns the keys of those that
    /// have changed.
    pub(super) fn build_borrowed(&mut self, all: &BTreeMap<u64, Labels>) -> Vec<u64> {
        let before = std::mem::replace(&mut self.borrowed_with, self.config.clone());
        let are_all_outdated = !Arc::ptr_eq(&before, &self.config);
        let outdated =
            (self.borrowed).extract_if(.., |key, _| are_all_outdated || !all.contains_key(key));
        let mut changed = Vec::from_iter(outdated.map(|(key, _)| key));
        let new = (all.iter()).filter(|(key, _)| !self.borrowed.contains_key(key));
        let (keys, targets): (Vec<u64>, _) = new.map(|(key, it)| (*key, it.clone())).unzip();
        if !keys.is_empty() {
            let groups = [Arc::new(TargetGroup {
                targets,
                ..TargetGroup::default()
            })];
            let set = Basis::new(TargetSet::default(), self.config.clone(), self.identity);
            let set = set.build(&groups);
            for target in keys.into_iter().filter_map(|key| set.get(key)) {
                self.borrowed.insert(target.key.0, target.clone());
                changed.push(target.key.0);
            }
        }
        changed
    }

    /// A target with these labels.
    pub(super) fn with_labels(&self, labels: &Labels) -> Option<&Arc<CompactTarget>> {
        self.found.with_labels(&self.config.job_name, labels)
    }

    pub(super) fn basis(&self) -> Basis {
        Basis::new(self.found.clone(), self.config.clone(), self.identity)
    }

    /// Whether `prepared` was made from the present targets and settings.
    pub(super) fn accepts(&self, prepared: &Prepared) -> bool {
        self.found.accepts(prepared) && prepared.holds_for(&self.config)
    }

    /// Builds the targets from the groups, unless `prepared` has them; without either they stay.
    /// Returns the keys of those that have changed, or `None` if that concerns all. Changes and
    /// problems are logged only if `is_newest`.
    pub(super) fn build(
        &mut self,
        groups: Option<&[Arc<TargetGroup>]>,
        prepared: Option<Prepared>,
        is_newest: bool,
    ) -> Option<Vec<u64>> {
        // Leaving the set as it is keeps an update valid that is being prepared.
        let is_new = |groups: &&[_]| {
            !self
                .found
                .is_built_from(&self.config, self.identity, groups)
        };
        let prepared =
            prepared.or_else(|| Some(self.basis().prepare_at_once(groups.filter(is_new)?)));
        let changes = prepared.map_or_else(IndexChanges::default, |prepared| {
            let (obsolete, count) = (self.found.made_obsolete_by(&prepared), self.found.len());
            let changes = self.found.commit(prepared);
            free(obsolete, count);
            changes
        });
        let counts = Counts {
            targets: self.found.len(),
            failed: self.found.failed_count(),
            merged: self.found.merged(),
            is_over_limit: self.found.exceeds_limit(),
        };
        if is_newest {
            self.report(&counts, &changes);
        }
        let forced = counts.is_over_limit.then(|| ForcedError {
            cause: "target_limit",
            message: format!(
                "target_limit exceeded (number of targets: {}, limit: {})",
                self.found.len_without_replicas(),
                self.config.target_limit
            )
            .into(),
        });
        self.reported = counts;
        // Another count in the message is not worth sending all assignments again.
        let changes_all = self.forced.is_some() != forced.is_some();
        self.changes_all |= changes_all;
        self.forced = forced;
        (!changes_all).then_some(changes.keys)
    }

    /// Whether a shard has, or is to get, this version's `target_limit` error.
    pub(super) fn may_force_errors(&self) -> bool {
        self.forced.is_some() || self.changes_all
    }

    /// The error with which every scrape of the target must fail, if any.
    pub(super) fn forced_error(&self, target: &CompactTarget) -> Option<ForcedError> {
        let blocked = target.blocked.as_deref().map(|reason| ForcedError {
            cause: "blocked",
            message: reason.into(),
        });
        self.forced.clone().or(blocked)
    }

    /// Logs what has changed since the last build.
    fn report(&mut self, counts: &Counts, changes: &IndexChanges) {
        let (job, before) = (&self.config.job_name, &self.reported);
        if counts.failed > before.failed {
            let first = self.found.failed().next();
            let first = first.as_ref();
            warn!(
                job,
                targets = counts.failed,
                first_reason = first.map(|one| display(&one.reason)),
                first_labels = first.map(|one| debug(one.discovered.to_pairs())),
                "discovered targets cannot be scraped"
            );
        }
        if counts.is_over_limit && !before.is_over_limit {
            warn!(
                job,
                targets = counts.targets,
                limit = self.config.target_limit,
                "target_limit exceeded: all targets of the job fail"
            );
        }
        if counts.targets != before.targets {
            info!(
                job,
                targets = counts.targets,
                dropped = self.found.dropped_count(),
                "targets of the job changed"
            );
        }
        if self.config.is_clustered
            && before.targets > 0
            && let Some(label) = self.unstable.observe(&changes.gone, &changes.new)
        {
            warn!(
                job,
                label,
                "a target label keeps changing, which moves the target to another node each time; \
                 add it to the job's `clustering: {{exclude_labels: […]}}`, or list the stable \
                 labels in `key_labels`"
            );
        }
        if counts.merged > before.merged {
            warn!(
                job,
                targets = counts.merged,
                "some targets have the same values in all labels that decide their owner, so they \
                 go to the same node; all are scraped"
            );
        }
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
        self.get(key).map(|target| &target.spot)
    }

    fn continues_series(&self, previous: &Self, key: u64) -> bool {
        let target = previous.get(key);
        target.is_some_and(|target| self.with_labels(&target.labels).is_some())
    }
}
