//! The uncompressed labels of a `Block` of series: each series' encoded labels, and the points
//! (`Hole`s) where target labels are inserted into them.

/// The labels of a block's series, ready to be read.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BlockLabels {
    /// The encoded labels of all series, concatenated, without the labels that come from the
    /// target.
    pub bytes: Box<[u8]>,
    /// One entry per series. `bytes_end` is ascending and at most `bytes.len()`.
    pub entries: Box<[BlockEntry]>,
    /// The points where target labels are inserted, series by series and in label order within a
    /// series.
    pub holes: Box<[Hole]>,
}

/// Where one series of a block ends in the block's arrays; it begins where the one before ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BlockEntry {
    /// End (exclusive) in `BlockLabels::bytes`.
    pub bytes_end: u32,
    /// End (exclusive) in `BlockLabels::holes`.
    pub holes_end: u32,
}

/// A place in a series' label bytes where one label of the target is inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Hole {
    /// Absolute offset in `bytes`, on a label boundary: the label goes before this byte.
    pub offset: u32,
    /// Index into `Target::labels`.
    pub target_label: u16,
}

impl BlockLabels {
    /// For series `index`, returns the range of its labels in `bytes` and the points where target
    /// labels are inserted.
    #[inline]
    pub fn entry(&self, index: u32) -> (std::ops::Range<usize>, &[Hole]) {
        let index = index as usize;
        let start = if index == 0 {
            BlockEntry {
                bytes_end: 0,
                holes_end: 0,
            }
        } else {
            self.entries[index - 1]
        };
        let end = self.entries[index];
        (
            start.bytes_end as usize..end.bytes_end as usize,
            &self.holes[start.holes_end as usize..end.holes_end as usize],
        )
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.bytes.len()
            + size_of_val(&*self.entries)
            + size_of_val(&*self.holes)
    }
}
