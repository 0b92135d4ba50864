//! The targets of one job, updated incrementally when its settings or its discovered groups change.
//!
//! An update has two steps. [`TargetSet::prepare`] does the slow work on a clone of the set, on any
//! thread. [`TargetSet::commit`] is quick however much has changed.

use crate::listing::{Delta, Listing, Part};
use crate::outcome::Outcome;
use crate::relabeller::BuildOptions;
use crate::size::JobCapacity;
use crate::{
    CompactTarget, FAILED_KEPT_MAX, FailedTarget, Identity, IndexChanges, JobTargets, Target,
    TargetGroup, TargetIndex, TargetList,
};
use ahash::AHashSet;
use ringscrape_config::ScrapeConfig;
use std::sync::Arc;

/// Invalid targets are shown until their discovered labels have this many bytes.
const FAILED_BYTES_MAX: usize = 4 << 20;

/// Up to this many targets are removed and added by `commit`. For more, `prepare` edits a copy of
/// the index.
const IN_PLACE_CHANGES_MAX: usize = 5_000;

/// A job's targets. Clones share their memory.
#[derive(Debug, Clone, Default)]
pub struct TargetSet {
    listing: Arc<Listing>,
    index: Arc<TargetIndex>,
    excluded: Option<Arc<ExcludedTargets>>,
}

/// The targets that are excluded because another job scrapes them.
#[derive(Debug)]
struct ExcludedTargets {
    keys: Arc<AHashSet<u64>>,
    /// The index without the excluded targets.
    rest: TargetIndex,
}

/// An update that is ready to be committed.
#[derive(Debug)]
pub struct PreparedUpdate {
    /// The listing that the update starts from, and the one that it leads to.
    from: Arc<Listing>,
    to: Arc<Listing>,
    index: IndexUpdate,
}

#[derive(Debug)]
enum IndexUpdate {
    InPlace(Delta),
    Replaced(Arc<TargetIndex>, IndexChanges),
}

impl PreparedUpdate {
    /// Whether the update was made with these settings, apart from the discovery sources.
    pub fn is_valid_for(&self, config: &Arc<ScrapeConfig>) -> bool {
        self.to.is_valid_for(config)
    }
}

impl std::ops::Deref for TargetSet {
    type Target = TargetIndex;

    fn deref(&self) -> &TargetIndex {
        self.excluded
            .as_ref()
            .map_or(&self.index, |left| &left.rest)
    }
}

fn reusing_equal_targets(identity: Identity) -> BuildOptions {
    BuildOptions {
        identity,
        reuses_equal_targets: true,
    }
}

impl TargetSet {
    /// Relabels what is new in `groups`, or all if the settings have changed, on up to `threads`
    /// threads.
    pub fn prepare(
        &self,
        config: &Arc<ScrapeConfig>,
        identity: Identity,
        groups: &[Arc<TargetGroup>],
        threads: usize,
    ) -> PreparedUpdate {
        self.prepare_in(config, reusing_equal_targets(identity), groups, threads)
    }

    fn prepare_in(
        &self,
        config: &Arc<ScrapeConfig>,
        form: BuildOptions,
        groups: &[Arc<TargetGroup>],
        threads: usize,
    ) -> PreparedUpdate {
        let (listing, delta) = self.listing.updated(config, form, groups, threads);
        let index = if delta.removed.len() + delta.added.len() > IN_PLACE_CHANGES_MAX {
            let mut index = TargetIndex::clone(&self.index);
            let changes = index.apply(delta, &listing);
            IndexUpdate::Replaced(Arc::new(index), changes)
        } else {
            IndexUpdate::InPlace(delta)
        };
        PreparedUpdate {
            from: self.listing.clone(),
            to: Arc::new(listing),
            index,
        }
    }

    /// Whether the set has not changed since `prepared` was made from it.
    pub fn accepts(&self, prepared: &PreparedUpdate) -> bool {
        Arc::ptr_eq(&self.listing, &prepared.from)
    }

    /// Returns references to the memory that committing `prepared` would free, so that the caller
    /// can drop it on another thread.
    pub fn made_obsolete_by(&self, prepared: &PreparedUpdate) -> impl Send + use<> {
        let is_replaced = matches!(prepared.index, IndexUpdate::Replaced(..));
        (
            self.listing.clone(),
            is_replaced.then(|| self.index.clone()),
        )
    }

    /// Whether an update with these arguments would change nothing.
    pub fn is_built_from(
        &self,
        config: &Arc<ScrapeConfig>,
        identity: Identity,
        groups: &[Arc<TargetGroup>],
    ) -> bool {
        self.is_valid_for(config)
            && self
                .listing
                .is_built_from(reusing_equal_targets(identity), groups)
    }

    /// Applies an update. A small one copies the index if a clone of the set still exists.
    ///
    /// # Panics
    /// BUG: the set does not [accept](TargetSet::accepts) the update.
    pub fn commit(&mut self, prepared: PreparedUpdate) -> IndexChanges {
        assert!(self.accepts(&prepared), "BUG: the update is outdated");
        self.listing = prepared.to;
        let changes = match prepared.index {
            IndexUpdate::Replaced(index, changes) => {
                self.index = index;
                changes
            }
            IndexUpdate::InPlace(delta) if self.index.is_unaffected_by(&delta) => IndexChanges {
                relabelled: delta.relabelled,
                ..IndexChanges::default()
            },
            IndexUpdate::InPlace(delta) => {
                Arc::make_mut(&mut self.index).apply(delta, &self.listing)
            }
        };
        if let Some(before) = self.excluded.take() {
            self.exclude(&Vec::from_iter(before.keys.iter().copied()));
        }
        changes
    }

    /// Prepares and commits an update.
    pub fn update(
        &mut self,
        config: &Arc<ScrapeConfig>,
        identity: Identity,
        groups: &[Arc<TargetGroup>],
        threads: usize,
    ) -> IndexChanges {
        self.update_in(config, reusing_equal_targets(identity), groups, threads)
    }

    pub(crate) fn update_in(
        &mut self,
        config: &Arc<ScrapeConfig>,
        form: BuildOptions,
        groups: &[Arc<TargetGroup>],
        threads: usize,
    ) -> IndexChanges {
        self.commit(self.prepare_in(config, form, groups, threads))
    }

    /// Whether the targets were built with these settings, apart from the discovery sources.
    pub fn is_valid_for(&self, config: &Arc<ScrapeConfig>) -> bool {
        self.listing.is_valid_for(config)
    }

    /// Hides the targets with these keys, instead of those that were hidden before. Returns the
    /// keys for which that differs.
    pub fn exclude(&mut self, keys: &[u64]) -> Vec<u64> {
        let keys = AHashSet::from_iter(keys.iter().copied());
        let changed: Vec<u64> = match &self.excluded {
            Some(before) => before.keys.symmetric_difference(&keys).copied().collect(),
            None => keys.iter().copied().collect(),
        };
        if changed.is_empty() {
            return changed;
        }
        self.excluded = (!keys.is_empty()).then(|| {
            let rest = self.index.without(&keys);
            let keys = Arc::new(keys);
            Arc::new(ExcludedTargets { keys, rest })
        });
        changed
    }

    /// All targets that are not [left out](TargetSet::leave_out), in no certain order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        let hidden = self.excluded.as_ref().map(|left| &left.keys);
        let all = self.iter_with_excluded();
        all.filter(move |target| hidden.is_none_or(|keys| !keys.contains(&target.key.0)))
    }

    /// All targets, in no certain order.
    pub fn iter_with_excluded(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.index.conflicts().effective_targets(&self.listing)
    }

    /// A snapshot of the targets that are not left out.
    pub fn list(&self) -> TargetList {
        TargetList {
            listing: self.listing.clone(),
            conflicts: self.index.conflicts().clone(),
            excluded_keys: self.excluded.as_ref().map(|left| left.keys.clone()),
            explicit_targets: Vec::new(),
            len: self.len(),
        }
    }

    /// The keys of all targets, in no certain order.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.iter().map(|target| target.key.0)
    }

    /// How many targets `relabel_configs` dropped.
    pub fn dropped_count(&self) -> u64 {
        self.listing.dropped_count
    }

    /// How many targets are invalid.
    pub fn failed_count(&self) -> u64 {
        self.listing.failed_count
    }

    /// The number of targets, counting the replicas of one as one.
    pub fn len_without_replicas(&self) -> u64 {
        let firsts = self.zones().iter().filter(|((_, index), _)| *index == 0);
        firsts.map(|(_, count)| count).sum()
    }

    /// Whether there are more targets than `target_limit` allows.
    pub fn exceeds_limit(&self) -> bool {
        let limit = self
            .listing
            .config()
            .map_or(0, |config| config.target_limit);
        limit > 0 && self.len_without_replicas() > limit
    }

    /// The invalid targets, in order.
    pub fn failed(&self) -> impl Iterator<Item = FailedTarget> {
        let parts = self
            .listing
            .by_group()
            .flat_map(|(group, listed, objects)| {
                let parts = listed.iter().chain(objects);
                let parts = parts.filter(|part| part.failed > 0 || part.has_large);
                parts
                    .flat_map(Part::each)
                    .map(move |outcome| (group, outcome))
            });
        let mut admitted = AHashSet::new();
        parts.filter_map(move |(group, outcome)| {
            let config = self.listing.config()?;
            let (discovered, reason) = match outcome {
                Outcome::Failed(failure) => (&failure.discovered, failure.reason.clone()),
                Outcome::LargeTarget(large) if self.listing.admitted(large).is_some() => {
                    admitted.insert(large.common_key);
                    return None;
                }
                Outcome::LargeTarget(large) if !admitted.contains(&large.common_key) => (
                    &large.discovered,
                    JobCapacity::new(config).error_message(large.added_bytes),
                ),
                _ => return None,
            };
            Some(FailedTarget {
                source: group.source.clone(),
                discovered: discovered.labels(config),
                reason,
            })
        })
    }

    /// All targets in the order of their groups, as `expand` makes them.
    pub(crate) fn in_order(
        &self,
        dropped_of_objects_default: usize,
        expand: impl FnMut(&Arc<CompactTarget>) -> Arc<Target>,
    ) -> JobTargets {
        let mut seen = AHashSet::with_capacity(self.len());
        let listed = self.listing.targets();
        let listed = listed
            .filter(|target| seen.insert((target.common_key, target.placement_key.replica.index)));
        let mut failed_bytes = 0;
        let failed = self.failed().take(FAILED_KEPT_MAX).take_while(|target| {
            let fits = failed_bytes < FAILED_BYTES_MAX;
            failed_bytes += target.discovered.byte_len();
            fits
        });
        let discovered = self
            .listing
            .by_group()
            .map(|(group, ..)| group.target_count() as u64);
        let others = self.len_without_replicas() + self.dropped_count() + self.failed_count();
        JobTargets {
            targets: listed
                .filter_map(|target| self.indexed_target_for(target))
                .map(expand)
                .collect(),
            dropped: self.list().dropped_up_to(dropped_of_objects_default),
            dropped_count: self.dropped_count(),
            failed: failed.collect(),
            failed_count: self.failed_count(),
            duplicate_count: discovered.sum::<u64>() - others,
            target_limit_exceeded: self.exceeds_limit(),
        }
    }
}

#[cfg(test)]
mod tests;
