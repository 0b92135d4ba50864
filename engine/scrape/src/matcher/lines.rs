//! The exposed text of a block, indexed by sample line.

/// The text of a block.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    /// The concatenated prefixes (the text before each value).
    pub(crate) text: Box<[u8]>,
    /// The exclusive end offset of each prefix in `text`.
    pub(crate) ends: Box<[u32]>,
    /// The start and end offsets in `text` of each entry's series (name and labels).
    pub(crate) series: Box<[(u32, u32)]>,
}

impl Lines {
    /// Where entry `index` begins in `text`.
    #[inline]
    pub(crate) fn start(&self, index: u32) -> usize {
        match index {
            0 => 0,
            _ => self.ends[index as usize - 1] as usize,
        }
    }

    /// Everything before the value of entry `index`.
    #[inline]
    pub(crate) fn prefix(&self, index: u32) -> &[u8] {
        &self.text[self.start(index)..self.ends[index as usize] as usize]
    }

    /// Name and labels of entry `index` as exposed.
    pub(crate) fn series(&self, index: u32) -> &[u8] {
        let (start, end) = self.series[index as usize];
        &self.text[start as usize..end as usize]
    }

    /// The start and end offsets of the series within the entry's prefix.
    pub(super) fn series_in_prefix(&self, index: u32) -> (u32, u32) {
        let base = self.start(index) as u32;
        let (start, end) = self.series[index as usize];
        (start - base, end - base)
    }
}
