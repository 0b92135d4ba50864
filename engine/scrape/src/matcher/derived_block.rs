//! The result of relabelling a block of exposed lines: maps each line to its series in the
//! WAL.

use super::RC_BYTES;
use super::usage::Usage;
use ringscrape_wal::definition as wal;
use std::sync::Arc;

/// Which target labels the series of a block have placeholders for. The placeholders are filled in
/// for each target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PlaceholderPattern {
    /// The block has no series.
    Nothing,
    /// All series have placeholders for these target labels, in ascending order.
    Same(Box<[u16]>),
    /// The series differ in which target labels they have placeholders for.
    Mixed(Box<PlaceholderSets>),
}

/// The distinct sets of placeholders in a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlaceholderSets {
    sets: Vec<Box<[u16]>>,
    /// For each series, an index into `sets`.
    of_series: Vec<u16>,
}

/// Why a series fails the whole scrape.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum RejectReason {
    /// The series' labels are invalid.
    Series(String),
    /// A label limit is exceeded.
    LabelLimit(String),
}

/// The series that relabelling produced from a text block.
#[derive(Debug, Clone)]
pub(crate) struct DerivedBlock {
    /// The blocks of series, as stored in the WAL, that hold the series that relabelling kept.
    /// There is only one, unless the `regroup` module has sorted the series by object (such as a
    /// pod).
    pub(crate) blocks: Box<[Arc<wal::Block>]>,
    /// If the `regroup` module has sorted the series by object (such as a pod), holds for each
    /// series an index into `blocks` and the series' index in that block. Otherwise empty.
    pub(super) locations: Box<[(u16, u16)]>,
    /// Whether the series belong to a large body that `regroup` has sorted. Remote write encodes
    /// such series in advance, and afterwards does not read their labels.
    pub(super) is_rarely_read: bool,
    pub(super) usage: Usage,
    /// If the block was relabelled early (see `seal`) and is in no cache, the ID of the
    /// `Derivation` that relabelled it.
    pub(super) sealed_by: Option<wal::Id>,
    /// For each line of the text block, how many earlier lines relabelling kept, followed by the
    /// total. `None` if all are kept.
    pub(super) kept_before: Option<Box<[u16]>>,
    /// For each kept series, the hash of its own labels (see `series_hash`).
    pub(crate) label_hashes: Box<[u32]>,
    pub(crate) pattern: PlaceholderPattern,
    /// The indices, among the kept series, of those that have the name of an automatic series such
    /// as `up`.
    pub(crate) automatic_name_indices: Box<[u32]>,
    /// The indices of the lines that fail the scrape, in ascending order, each with the reason.
    pub(crate) rejects: Box<[(u32, RejectReason)]>,
}

impl DerivedBlock {
    /// Returns the block, as stored in the WAL, that holds a series, and the series' index in that
    /// block. `kept` is the series' index among those that relabelling kept.
    #[inline]
    pub(crate) fn series(&self, kept: u32) -> (&Arc<wal::Block>, u32) {
        match self.locations.get(kept as usize) {
            Some(&(block, entry)) => (&self.blocks[usize::from(block)], entry.into()),
            None => (&self.blocks[0], kept),
        }
    }

    /// The number of lines before line `index` that relabelling kept. If line `index` is kept too,
    /// this is its index among the kept series.
    #[inline]
    pub(crate) fn kept_before(&self, index: u32) -> u32 {
        match &self.kept_before {
            None => index,
            Some(before) => before[index as usize].into(),
        }
    }

    /// The index of line `index` among the series that relabelling kept, or `None` if it was
    /// dropped.
    #[inline]
    pub(crate) fn kept_index(&self, index: u32) -> Option<u32> {
        match &self.kept_before {
            None => Some(index),
            Some(before) => {
                let kept = before[index as usize];
                (before[index as usize + 1] > kept).then_some(kept.into())
            }
        }
    }

    /// Whether relabelling kept every line.
    #[inline]
    pub(crate) fn all_kept(&self) -> bool {
        self.kept_before.is_none()
    }

    /// The memory held by this block in bytes, excluding the WAL blocks.
    pub(crate) fn memory_bytes(&self) -> usize {
        RC_BYTES
            + size_of::<Self>()
            + self.label_hashes.len() * 4
            + self
                .kept_before
                .as_ref()
                .map_or(0, |before| before.len() * 2)
            + size_of_val(&*self.blocks)
            + size_of_val(&*self.locations)
            + self.pattern.memory_bytes()
    }
}

impl PlaceholderPattern {
    pub(super) fn of(labels: &wal::BlockLabels) -> Self {
        let holes = |kept| labels.entry(kept).1.iter().map(|hole| hole.target_label);
        let all = 0..labels.entries.len() as u32;
        if all.is_empty() {
            return Self::Nothing;
        }
        let first: Box<[u16]> = holes(0).collect();
        let has = |kept, set: &[u16]| holes(kept).eq(set.iter().copied());
        if all.clone().all(|kept| has(kept, &first)) {
            return Self::Same(first);
        }
        let mut sets = vec![first];
        let index = |kept| {
            let known = sets.iter().rposition(|set| has(kept, set));
            known.unwrap_or_else(|| {
                sets.push(holes(kept).collect());
                sets.len() - 1
            }) as u16
        };
        let of_series = all.map(index).collect();
        Self::Mixed(Box::new(PlaceholderSets { sets, of_series }))
    }

    /// The placeholders of the series with the index `kept`.
    #[inline]
    pub(super) fn holes(&self, kept: u32) -> &[u16] {
        match self {
            Self::Nothing => &[],
            Self::Same(holes) => holes,
            Self::Mixed(mixed) => &mixed.sets[usize::from(mixed.of_series[kept as usize])],
        }
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Nothing | Self::Same(_) => 0,
            Self::Mixed(mixed) => size_of_val(&*mixed.sets) + size_of_val(&*mixed.of_series),
        }
    }
}
