//! The result of relabelling a text block: maps each line to its series in the log.

use super::RC_BYTES;
use super::usage::Usage;
use ringscrape_wal::definition as wal;
use std::sync::Arc;

/// The target labels for which the series of a block have holes (placeholders).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// The block has no series.
    Nothing,
    /// All series have holes for these target labels, in ascending order.
    Same(Box<[u16]>),
    /// The series have different holes.
    Mixed,
}

/// Why a series fails the whole scrape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reject {
    /// The series' labels are invalid.
    Series(String),
    /// A label limit is exceeded.
    LabelLimit(String),
}

/// The series that relabelling produced from a text block.
#[derive(Debug)]
pub(crate) struct DerivedBlock {
    /// The log blocks that hold the kept series. There is one, unless the series were regrouped.
    pub(crate) blocks: Box<[Arc<wal::Block>]>,
    /// If the series were regrouped, maps each kept index to an index into `blocks` and an entry of
    /// that block. Otherwise empty.
    pub(super) places: Box<[(u16, u16)]>,
    pub(super) usage: Usage,
    /// The number of kept entries before each text entry, followed by the total. `None` if all are
    /// kept.
    pub(super) kept_before: Option<Box<[u32]>>,
    /// Keyed hash of each kept entry's template without its holes.
    pub(crate) ids: Box<[u32]>,
    pub(crate) pattern: Pattern,
    /// The kept indices of entries that have the name of an automatic series.
    pub(crate) automatic_like: Box<[u32]>,
    /// The text entries that fail the scrape and why, in ascending order.
    pub(crate) rejects: Box<[(u32, Reject)]>,
}

impl DerivedBlock {
    /// The log block and the entry in it that hold the series with index `kept`.
    #[inline]
    pub(crate) fn series(&self, kept: u32) -> (&Arc<wal::Block>, u32) {
        match self.places.get(kept as usize) {
            Some(&(block, entry)) => (&self.blocks[usize::from(block)], entry.into()),
            None => (&self.blocks[0], kept),
        }
    }

    /// The number of kept entries before text entry `index`. If that entry is kept, this is its
    /// kept index.
    #[inline]
    pub(crate) fn kept_before(&self, index: u32) -> u32 {
        match &self.kept_before {
            None => index,
            Some(before) => before[index as usize],
        }
    }

    /// The kept index of text entry `index`, if it is kept.
    #[inline]
    pub(crate) fn kept(&self, index: u32) -> Option<u32> {
        match &self.kept_before {
            None => Some(index),
            Some(before) => {
                let kept = before[index as usize];
                (before[index as usize + 1] > kept).then_some(kept)
            }
        }
    }

    /// Whether to compress the labels for speed or for size. Regrouped blocks are large enough to
    /// be pre-encoded for requests, so they favour size.
    pub(super) fn prefer(&self) -> wal::Prefer {
        match self.places.is_empty() {
            true => wal::Prefer::Speed,
            false => wal::Prefer::Size,
        }
    }

    /// Whether every text entry is kept.
    #[inline]
    pub(crate) fn all_kept(&self) -> bool {
        self.kept_before.is_none()
    }

    /// The memory held by this block in bytes, excluding the log blocks.
    pub(crate) fn memory_bytes(&self) -> usize {
        RC_BYTES
            + size_of::<Self>()
            + self.ids.len() * 4
            + self
                .kept_before
                .as_ref()
                .map_or(0, |before| before.len() * 4)
            + size_of_val(&*self.blocks)
            + size_of_val(&*self.places)
    }
}

impl Pattern {
    pub(super) fn add(&mut self, holes: impl Iterator<Item = u16>) {
        match self {
            Pattern::Nothing => *self = Pattern::Same(holes.collect()),
            Pattern::Same(have) if have.iter().copied().eq(holes) => {}
            _ => *self = Pattern::Mixed,
        }
    }
}
