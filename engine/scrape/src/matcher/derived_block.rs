//! Holds what relabelling made of a text block, and gives the series in the log for each line.

use super::RC_BYTES;
use super::usage::Usage;
use ringscrape_wal::definition as wal;
use std::sync::Arc;

/// Which of the target's labels the series of a block have as holes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// The block has no series.
    Nothing,
    /// All series have these, rising.
    Same(Box<[u16]>),
    /// The series have different holes.
    Mixed,
}

/// Why a series fails the whole scrape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reject {
    /// Its labels are not valid.
    Series(String),
    /// A label limit is exceeded.
    LabelLimit(String),
}

/// What relabelling makes of a text block.
#[derive(Debug)]
pub(crate) struct DerivedBlock {
    /// The blocks of the log that hold the series that were kept: one, unless they are regrouped.
    pub(crate) blocks: Box<[Arc<wal::Block>]>,
    /// Of regrouped series, by kept index: the index in `blocks` and the entry there. Else empty.
    pub(super) places: Box<[(u16, u16)]>,
    pub(super) usage: Usage,
    /// Number of kept entries before each text entry, and after the last; `None`: all are kept.
    pub(super) kept_before: Option<Box<[u32]>>,
    /// Keyed hash of each kept entry's template without its holes.
    pub(crate) ids: Box<[u32]>,
    pub(crate) pattern: Pattern,
    /// Kept entries named like an automatic series.
    pub(crate) automatic_like: Box<[u32]>,
    /// Text entries that fail the scrape, rising.
    pub(crate) rejects: Box<[(u32, Reject)]>,
}

impl DerivedBlock {
    /// The block of the log and the entry in it of a kept series.
    #[inline]
    pub(crate) fn series(&self, kept: u32) -> (&Arc<wal::Block>, u32) {
        match self.places.get(kept as usize) {
            Some(&(block, entry)) => (&self.blocks[usize::from(block)], entry.into()),
            None => (&self.blocks[0], kept),
        }
    }

    /// The kept entries among the text entries before `index`; the kept index of `index` itself
    /// if it is kept.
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

    /// How its labels are compressed. Regrouped blocks are large enough for precoded requests.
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

    /// Bytes of memory that this holds, without the blocks of the log.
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
