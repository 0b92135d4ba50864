//! Places a fence or a mark in any of a shard's logs.
//!
//! Both have one position for each shard of the log that made them. Segment numbers rise from one
//! shard count to the next. So the positions lie after all records of earlier logs, and before
//! those of later ones, and can be applied to any log.

use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A position after all records of any log.
pub(super) const BEYOND: Position = Position {
    segment: u64::MAX,
    offset: 0,
};

/// Targets whose records wait for their previous owner.
#[derive(Debug)]
pub(super) struct Fence {
    pub(super) targets: Vec<Arc<[u64]>>,
    /// Empty if this run has made the fence.
    pub(super) from: Vec<Position>,
    pub(super) live_targets: Arc<[u64]>,
    pub(super) live_from: Position,
    /// What lacked at the latest release.
    pub(super) lacking: Option<Vec<String>>,
    /// Whether the present endpoints have had that release.
    pub(super) is_applied: bool,
}

impl Fence {
    pub(super) fn all_targets(&self) -> Vec<u64> {
        distinct(&self.targets).collect()
    }

    pub(super) fn position_in(&self, entry: Option<usize>) -> Position {
        position_in(entry, &self.from)
    }
}

pub(super) fn distinct(targets: &[Arc<[u64]>]) -> impl Iterator<Item = u64> {
    BTreeSet::from_iter(targets.iter().flat_map(|keys| keys.iter().copied())).into_iter()
}

/// Where a fence or a mark lies in a sealed log. `entry` is the shard that wrote the log. A log
/// that `f3ba5ddf` has set aside may share its segment numbers with the live one. It then has no
/// entry, and counts as older than any position. Segment 0 stands for the start of the live log.
pub(super) fn position_in(entry: Option<usize>, positions: &[Position]) -> Position {
    let own = entry.and_then(|shard| positions.get(shard).or(positions.first()));
    own.copied().filter(|own| own.segment > 0).unwrap_or(BEYOND)
}
