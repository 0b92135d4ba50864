//! A snapshot of a job's targets, for callers that iterate over all of them.
//!
//! It is cheap to create and holds no reference to the job's index. So an update that arrives while
//! a web page is being built does not have to copy the index.

use crate::index::KeyConflicts;
use crate::listing::{Listing, Part};
use crate::{CompactTarget, Discovered, Target};
use ahash::AHashSet;
use std::sync::Arc;

/// How many dropped targets of an [`crate::ObjectList`] (a source's discovered objects, such as
/// pods) are shown, unless `keep_dropped_targets` is set. Showing all for a large cluster would
/// make gigabytes of JSON.
pub(crate) const DROPPED_OF_OBJECTS_DEFAULT: usize = 1000;

/// The targets of one job at one moment.
#[derive(Debug, Clone, Default)]
pub struct TargetList {
    pub(crate) listing: Arc<Listing>,
    pub(crate) conflicts: Arc<KeyConflicts>,
    /// The keys of the targets that are excluded because another job scrapes them.
    pub(crate) excluded_keys: Option<Arc<AHashSet<u64>>>,
    /// Targets that were passed to [`TargetList::of`] instead of coming from the listing.
    pub(crate) explicit_targets: Vec<Arc<CompactTarget>>,
    pub(crate) len: usize,
}

impl TargetList {
    /// A list of these targets, which must be of one job.
    pub fn of<'a>(targets: impl Iterator<Item = &'a Target>) -> Self {
        let given = Vec::from_iter(targets.map(|target| Arc::new(target.into())));
        Self {
            len: given.len(),
            explicit_targets: given,
            ..Self::default()
        }
    }

    /// The name of the job. It may be empty if the list is.
    pub fn job_name(&self) -> &str {
        let of_given = self
            .explicit_targets
            .first()
            .map(|target| &target.scrape_config);
        let config = self.listing.config().or(of_given);
        config.map_or("", |config| &config.job_name)
    }

    /// The number of targets, counting each replica.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no target.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All targets, in no certain order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        let hidden = self.excluded_keys.as_ref();
        let all = self
            .conflicts
            .effective_targets(&self.listing)
            .chain(&self.explicit_targets);
        all.filter(move |target| hidden.is_none_or(|keys| !keys.contains(&target.key.0)))
    }

    /// How many targets `relabel_configs` dropped.
    pub fn dropped_count(&self) -> u64 {
        self.listing.dropped_count
    }

    /// The dropped targets that are shown.
    pub fn dropped(&self) -> Vec<Discovered> {
        self.dropped_up_to(DROPPED_OF_OBJECTS_DEFAULT)
    }

    pub(crate) fn dropped_up_to(&self, of_objects_default: usize) -> Vec<Discovered> {
        let limit = self
            .listing
            .config()
            .map_or(0, |config| config.keep_dropped_targets);
        let most = |default| match limit {
            0 => default,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let mut dropped = Vec::new();
        for (_, listed, objects) in self.listing.by_group() {
            let capacity = most(usize::MAX).saturating_sub(dropped.len());
            dropped.extend(listed.iter().flat_map(dropped_of).take(capacity));
            let capacity = most(of_objects_default).saturating_sub(dropped.len());
            let newest_first = objects.iter().flat_map(dropped_of).rev();
            dropped.extend(newest_first.take(capacity));
        }
        dropped
    }
}

/// The targets of a part that were dropped.
fn dropped_of(part: &Part) -> impl DoubleEndedIterator<Item = Discovered> {
    let outcomes = if part.dropped > 0 {
        &part.outcomes[..]
    } else {
        &[]
    };
    outcomes
        .iter()
        .enumerate()
        .flat_map(move |(index, outcome)| {
            let kept = Vec::from_iter(outcome.kept_indices());
            let all = 0..part.input.target_count(index);
            let dropped = all.filter(move |nth| kept.binary_search(nth).is_err());
            dropped.map(move |nth| part.input.discovered(index, nth))
        })
}
