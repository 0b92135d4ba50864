//! One version of a job's settings, and the targets built from it.

use super::unstable::LabelChurn;
use crate::task;
use ringscrape_assignment::SettingsVersion;
use ringscrape_cluster::PlacementKey;
use ringscrape_config::{ScrapeConfig, settings_hash, targets_hash};
use ringscrape_discovery::TargetGroup;
use ringscrape_model::labels::Labels;
use ringscrape_shard::internal::ForcedError;
use ringscrape_target::{CompactTarget, Identity, IndexChanges, Keys, PreparedUpdate, TargetSet};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use tracing::{info, warn};

/// Relabelling or freeing more targets than this would delay other work.
const INLINE_TARGETS_MAX: usize = 20_000;

/// The hash by which nodes compare a job's settings. Nodes that compute target keys differently
/// must not share the job, so their hashes differ too.
pub(super) fn shared_hash(config: &ScrapeConfig, identity: Identity) -> u64 {
    match identity {
        Identity::UrlAndLabels => settings_hash(config),
        _ => !settings_hash(config),
    }
}

/// The kind of key that a job's targets get. Only clustered jobs have to use the cluster's kind.
fn key_kind_of(config: &ScrapeConfig, of_cluster: Identity) -> Identity {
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
fn drop_in_background(found: impl Send + 'static, target_count: usize) {
    if target_count > INLINE_TARGETS_MAX {
        // If the thread cannot be started, the targets are dropped here.
        let thread = std::thread::Builder::new().name("relabel".into());
        let _ = thread.spawn(move || drop(found));
    }
}

/// The keys of a version's targets. This may hold the last reference to many targets, so it frees
/// them on another thread.
pub(super) struct TargetKeys(pub(super) Keys);

impl Drop for TargetKeys {
    fn drop(&mut self) {
        let count = self.0.targets_held();
        drop_in_background(std::mem::take(&mut self.0), count);
    }
}

/// The inputs that another thread needs to relabel a job's targets.
pub(super) struct RelabelInput {
    targets: TargetSet,
    config: Arc<ScrapeConfig>,
    key_kind: Identity,
}

impl RelabelInput {
    pub(super) fn new(found: TargetSet, config: Arc<ScrapeConfig>, identity: Identity) -> Self {
        Self {
            targets: found,
            key_kind: key_kind_of(&config, identity),
            config,
        }
    }

    /// Relabels `groups`; call it off the control thread. With many targets that takes all cores
    /// for seconds, so it runs at a lower priority than scrapes and the API.
    pub(super) fn prepare(&self, groups: &[Arc<TargetGroup>]) -> PreparedUpdate {
        let counts = groups.iter().map(|group| group.target_count());
        match counts.sum::<usize>() > INLINE_TARGETS_MAX {
            true => task::with_low_priority("relabel", || self.prepare_inline(groups)),
            false => self.prepare_inline(groups),
        }
    }

    fn prepare_inline(&self, groups: &[Arc<TargetGroup>]) -> PreparedUpdate {
        self.targets
            .prepare(&self.config, self.key_kind, groups, threads())
    }

    /// Relabels `groups`, and returns their targets as a new set.
    pub(super) fn build(mut self, groups: &[Arc<TargetGroup>]) -> TargetSet {
        self.targets.commit(self.prepare(groups));
        self.targets
    }
}

/// A job's settings and its relabelled targets.
pub(super) struct JobSettingsVersion {
    pub(super) config: Arc<ScrapeConfig>,
    key_kind: Identity,
    /// The hash of the settings. Nodes with equal hashes share the job's targets.
    pub(super) hash: u64,
    /// A hash of the settings that determine the job's targets. The sum over all clustered jobs is
    /// announced as `HeavyTarget::LAYOUT`.
    pub(super) layout_hash: u64,
    /// When this node got these settings, Unix ms.
    pub(super) since_ms: i64,
    /// All discovered targets, whoever scrapes them.
    pub(super) targets: TargetSet,
    /// The job's borrowed targets to which these settings give the expected keys.
    pub(super) borrowed: BTreeMap<u64, Arc<CompactTarget>>,
    /// The settings with which the `borrowed` targets were built.
    borrowed_config: Arc<ScrapeConfig>,
    /// The error with which every scrape fails while `target_limit` is exceeded.
    limit_error: Option<ForcedError>,
    /// Whether all targets have to be sent to the shards again.
    pub(super) must_resend_all: bool,
    label_churn: LabelChurn,
    logged_counts: Counts,
}

/// The counts whose changes are logged.
#[derive(Default)]
struct Counts {
    targets: usize,
    failed: u64,
    merged: u64,
    is_over_limit: bool,
}

impl Drop for JobSettingsVersion {
    fn drop(&mut self) {
        self.replace_targets(TargetSet::default());
    }
}

impl JobSettingsVersion {
    pub(super) fn new(config: Arc<ScrapeConfig>, identity: Identity, since_ms: i64) -> Self {
        let identity = key_kind_of(&config, identity);
        Self {
            hash: shared_hash(&config, identity),
            layout_hash: targets_hash(&config) ^ u64::from(identity == Identity::UrlAndLabels),
            borrowed_config: config.clone(),
            config,
            key_kind: identity,
            since_ms,
            targets: TargetSet::default(),
            borrowed: BTreeMap::new(),
            limit_error: None,
            must_resend_all: false,
            label_churn: LabelChurn::default(),
            logged_counts: Counts::default(),
        }
    }

    /// The hash that these settings would have with URL-based target keys; `None` if they already
    /// use such keys.
    pub(super) fn hash_with_url_keys(&self) -> Option<u64> {
        (self.key_kind != Identity::UrlAndLabels).then_some(self.hash_with_other_keys())
    }

    /// The hash that these settings would have with the other kind of target key.
    pub(super) fn hash_with_other_keys(&self) -> u64 {
        !self.hash
    }

    pub(super) fn replace_targets(&mut self, found: TargetSet) {
        let count = self.targets.len();
        drop_in_background(std::mem::replace(&mut self.targets, found), count);
    }

    pub(super) fn keys(&self) -> TargetKeys {
        TargetKeys(Keys::new(self.targets.list()))
    }

    /// The found or borrowed target with this key.
    pub(super) fn get(&self, key: u64) -> Option<&Arc<CompactTarget>> {
        self.targets.get(key).or_else(|| self.borrowed.get(&key))
    }

    /// Builds the borrowed targets from their discovered labels. Returns the keys of those that
    /// have changed.
    pub(super) fn build_borrowed(&mut self, all: &BTreeMap<u64, Labels>) -> Vec<u64> {
        let before = std::mem::replace(&mut self.borrowed_config, self.config.clone());
        let are_all_outdated = !Arc::ptr_eq(&before, &self.config);
        let outdated = self
            .borrowed
            .extract_if(.., |key, _| are_all_outdated || !all.contains_key(key));
        let mut changed = Vec::from_iter(outdated.map(|(key, _)| key));
        let new = all
            .iter()
            .filter(|(key, _)| !self.borrowed.contains_key(key));
        let (keys, targets): (Vec<u64>, _) =
            new.map(|(key, labels)| (*key, labels.clone())).unzip();
        if !keys.is_empty() {
            let groups = [Arc::new(TargetGroup {
                targets,
                ..TargetGroup::default()
            })];
            let set = RelabelInput::new(TargetSet::default(), self.config.clone(), self.key_kind);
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
        self.targets.with_labels(&self.config.job_name, labels)
    }

    pub(super) fn relabel_input(&self) -> RelabelInput {
        RelabelInput::new(self.targets.clone(), self.config.clone(), self.key_kind)
    }

    /// Whether `prepared` was made from the present targets and settings.
    pub(super) fn accepts(&self, prepared: &PreparedUpdate) -> bool {
        self.targets.accepts(prepared) && prepared.is_valid_for(&self.config)
    }

    /// Replaces the targets with those in `prepared`, or else builds them from `groups`; with
    /// neither, the targets stay. Returns the keys of the changed targets, or `None` if all have
    /// changed. Changes and problems are logged only if `is_newest`.
    pub(super) fn build(
        &mut self,
        groups: Option<&[Arc<TargetGroup>]>,
        prepared: Option<PreparedUpdate>,
        is_newest: bool,
    ) -> Option<Vec<u64>> {
        // Do not rebuild an unchanged set, because that would invalidate an update that is being
        // prepared.
        let is_new = |groups: &&[_]| {
            !self
                .targets
                .is_built_from(&self.config, self.key_kind, groups)
        };
        let prepared =
            prepared.or_else(|| Some(self.relabel_input().prepare_inline(groups.filter(is_new)?)));
        let changes = prepared.map_or_else(IndexChanges::default, |prepared| {
            let obsolete = self.targets.made_obsolete_by(&prepared);
            let count = self.targets.len();
            let changes = self.targets.commit(prepared);
            drop_in_background(obsolete, count);
            changes
        });
        let counts = Counts {
            targets: self.targets.len(),
            failed: self.targets.failed_count(),
            merged: self.targets.colocated_count(),
            is_over_limit: self.targets.exceeds_limit(),
        };
        if is_newest {
            self.log_changes(&counts, &changes);
        }
        let forced = counts.is_over_limit.then(|| ForcedError {
            cause: "target_limit",
            message: format!(
                "target_limit exceeded (number of targets: {}, limit: {})",
                self.targets.len_without_replicas(),
                self.config.target_limit
            )
            .into(),
        });
        self.logged_counts = counts;
        // A different target count in the error message is not worth sending all assignments again.
        let changes_all = self.limit_error.is_some() != forced.is_some();
        self.must_resend_all |= changes_all;
        self.limit_error = forced;
        (!changes_all).then_some(changes.keys)
    }

    /// Whether a shard has, or is to get, this version's `target_limit` error.
    pub(super) fn may_force_errors(&self) -> bool {
        self.limit_error.is_some() || self.must_resend_all
    }

    /// The error with which every scrape of the target must fail, if any.
    pub(super) fn forced_error(&self, target: &CompactTarget) -> Option<ForcedError> {
        let blocked = target.blocked.as_deref().map(|reason| ForcedError {
            cause: "blocked",
            message: reason.into(),
        });
        self.limit_error.clone().or(blocked)
    }

    /// Logs what has changed since the last build.
    fn log_changes(&mut self, counts: &Counts, changes: &IndexChanges) {
        let job = &self.config.job_name;
        let before = &self.logged_counts;
        if counts.failed > before.failed {
            let first = self.targets.failed().next();
            let first = first.as_ref();
            warn!(
                job,
                targets = counts.failed,
                first_reason = first.map(|target| display(&target.reason)),
                first_labels = first.map(|target| debug(target.discovered.to_pairs())),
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
                dropped = self.targets.dropped_count(),
                "targets of the job changed"
            );
        }
        if self.config.is_clustered
            && before.targets > 0
            && let Some(label) = self.label_churn.observe(&changes.removed, &changes.added)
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

impl SettingsVersion for JobSettingsVersion {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn is_clustered(&self) -> bool {
        self.config.is_clustered
    }

    fn placement(&self, key: u64) -> Option<&PlacementKey> {
        self.get(key).map(|target| &target.placement_key)
    }

    fn continues_series(&self, previous: &Self, key: u64) -> bool {
        let target = previous.get(key);
        target.is_some_and(|target| self.with_labels(&target.labels).is_some())
    }
}
