//! Holds a snapshot of the targets of all jobs, and picks a page of them without sorting them all.

use ringscrape_target::{CompactTarget, Target, TargetList};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;

/// The batch size of `in_batches`. A batch must fit into the CPU's L1 cache.
const BATCH_TARGETS: usize = 128;

/// All active targets that this node's discovery knows, whoever owns them.
///
/// This may hold the last reference to a million targets, so drop it on a blocking thread.
#[derive(Debug, Clone, Default)]
pub struct FleetTargets(Vec<TargetList>);

impl FleetTargets {
    /// `lists` has the targets of each job.
    pub fn new(mut lists: Vec<TargetList>) -> Self {
        lists.retain(|list| !list.is_empty());
        lists.sort_by(|a, b| a.job_name().cmp(b.job_name()));
        Self(lists)
    }

    pub(crate) fn of(targets: &[Arc<Target>]) -> Self {
        let mut by_job = BTreeMap::<&str, Vec<&Target>>::new();
        for target in targets {
            let of_job = by_job.entry(&target.scrape_config.job_name).or_default();
            of_job.push(target);
        }
        let lists = by_job
            .into_values()
            .map(|all| TargetList::of(all.into_iter()));
        Self::new(lists.collect())
    }

    /// The jobs that have targets, sorted by name.
    pub(crate) fn jobs(&self) -> &[TargetList] {
        &self.0
    }

    pub(crate) fn of_job(&self, name: &str) -> Option<&TargetList> {
        let found = self.0.binary_search_by(|list| list.job_name().cmp(name));
        found.ok().map(|index| &self.0[index])
    }

    /// The number of targets.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(TargetList::len).sum()
    }

    /// All targets, job by job.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.0.iter().flat_map(TargetList::iter)
    }
}

/// The order in which the targets of one job are shown.
pub(crate) fn by_url(a: &CompactTarget, b: &CompactTarget) -> Ordering {
    let rest = |target: &CompactTarget| (target.common_key, target.placement_key.replica);
    a.compare_urls(b).then_with(|| rest(a).cmp(&rest(b)))
}

/// Splits `targets` into batches, for a caller that reads their keys and URLs. Each batch is
/// prefetched by reading it once, so that the cache misses of many targets overlap.
pub(crate) fn in_batches<'a, 'b>(
    targets: &'b [&'a CompactTarget],
) -> impl Iterator<Item = &'b [&'a CompactTarget]> {
    targets.chunks(BATCH_TARGETS).inspect(|batch| {
        black_box(batch.iter().fold(0, |all, target| all ^ target.prefetch()));
    })
}

/// The first `count` items in `order` among those that pass `is_wanted`. That function is not
/// called for items that are already known to sort too late.
pub(crate) fn first_sorted<T>(
    items: impl Iterator<Item = T>,
    count: usize,
    order: impl Fn(&T, &T) -> Ordering,
    mut is_wanted: impl FnMut(&T) -> bool,
) -> Vec<T> {
    let mut kept = Vec::new();
    let mut is_cut = false;
    items.for_each(|item| {
        if count == 0 || is_cut && order(&item, &kept[count - 1]).is_ge() || !is_wanted(&item) {
            return;
        }
        kept.push(item);
        if kept.len() >= count.saturating_mul(2) {
            kept.select_nth_unstable_by(count - 1, &order);
            kept.truncate(count);
            is_cut = true;
        }
    });
    kept.sort_unstable_by(&order);
    kept.truncate(count);
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_items_are_those_that_sorting_gives() {
        for step in [1, 37, 100] {
            let items = || (0..101).map(|n| n * step % 101);
            for count in [0, 1, 7, 51, usize::MAX] {
                let first = first_sorted(items(), count, u32::cmp, |n| n % 2 == 0);
                assert_eq!(first, Vec::from_iter((0..101).step_by(2).take(count)));
            }
        }
    }

    #[test]
    fn items_behind_a_full_page_are_not_tested() {
        let mut tested = 0;
        first_sorted(0..1_000, 10, u32::cmp, |_| {
            tested += 1;
            true
        });
        assert_eq!(tested, 20);
    }
}
