//! Defines fences, and finds the position of a fence or a mark in any of a shard's WALs.
//!
//! Both have one position for each shard that existed when they were made. Segment numbers rise
//! from one shard count to the next. So the positions lie after all records of earlier shard
//! counts, and before all records of later ones, and can be applied to any WAL.

use ringscrape_remote_write::internal::EVERY_TARGET;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::EarlierRewrites;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A position after all records of any WAL.
pub(super) const AFTER_ALL_RECORDS: Position = Position {
    segment: u64::MAX,
    offset: 0,
};

/// Holds back the records of some targets until their previous owner's samples have been sent.
#[derive(Debug)]
pub(super) struct Fence {
    pub(super) targets: Vec<Arc<[u64]>>,
    /// For each shard, the saved position from which records are held back. Empty if the fence was
    /// made in this run.
    pub(super) from: Vec<Position>,
    pub(super) live_targets: Arc<[u64]>,
    pub(super) live_from: Position,
    /// The endpoints and tenants that had not acknowledged the previous owner's samples at the
    /// latest call of `Delivery::release`.
    pub(super) unacknowledged: Option<Vec<String>>,
    /// Whether the latest release has been applied to the queues of the current endpoints.
    pub(super) is_applied: bool,
}

impl Fence {
    pub(super) fn holds_all(&self) -> bool {
        *self.live_targets == [EVERY_TARGET]
    }

    pub(super) fn all_targets(&self) -> Vec<u64> {
        distinct_keys(&self.targets).collect()
    }

    pub(super) fn position_in(&self, entry: Option<usize>) -> Position {
        position_in(entry, &self.from)
    }
}

pub(super) fn distinct_keys(targets: &[Arc<[u64]>]) -> impl Iterator<Item = u64> {
    BTreeSet::from_iter(targets.iter().flat_map(|keys| keys.iter().copied())).into_iter()
}

/// Where a fence or a mark with these `positions` lies in a sealed WAL. `entry` is the shard that
/// wrote the WAL.
///
/// A WAL that release `f3ba5ddf` has sealed may share its segment numbers with the live WAL. Its
/// `entry` is then `None`, and it counts as older than any position. Segment 0 stands for the start
/// of the live WAL.
pub(super) fn position_in(entry: Option<usize>, positions: &[Position]) -> Position {
    let own = entry.and_then(|shard| positions.get(shard).or(positions.first()));
    own.copied()
        .filter(|position| position.segment > 0)
        .unwrap_or(AFTER_ALL_RECORDS)
}

/// Where a mark lies now, if an earlier run gave it out and then wrote its records again after a
/// disk failure. It covers all the copies, but ends at the first of the `later_fences`, because the
/// records behind those may wait for the node that asks.
pub(super) fn mark_after_rewrites(
    mark: Position,
    rewrites: &EarlierRewrites,
    later_fences: impl Iterator<Item = Position>,
) -> Position {
    let end = rewrites.end_of_copies(mark);
    if end == mark {
        return mark;
    }
    let later_fences = later_fences.map(|from| rewrites.end_of_copies(from));
    later_fences.fold(end, Position::min).max(mark)
}
