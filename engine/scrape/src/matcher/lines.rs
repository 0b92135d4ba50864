//! The exposed text of a block, indexed by sample line.

use ringscrape_exposition::plain_value;
use std::ops::Range;

/// The text of a block.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    /// The text before the value of each sample line, including preceding comments, concatenated.
    pub(crate) text: Box<[u8]>,
    /// For each sample line, the exclusive end offset of its part of `text`.
    pub(crate) ends: Box<[u32]>,
    /// The start and end offsets in `text` of each sample line's name and labels.
    pub(crate) series: Box<[(u32, u32)]>,
}

impl Lines {
    /// The offset in `text` at which sample line `index` begins.
    #[inline]
    pub(crate) fn start(&self, index: u32) -> usize {
        match index {
            0 => 0,
            _ => self.ends[index as usize - 1] as usize,
        }
    }

    /// Matches these sample lines against `window` from offset `at` and appends their values, for
    /// as long as the text is equal and each value is a plain number. Returns the line and the
    /// offset at which it stopped.
    ///
    /// Most lines of most bodies are read here. Inlined, the loop would run out of registers.
    #[inline(never)]
    pub(super) fn match_plain_lines(
        &self,
        lines: Range<u32>,
        window: &[u8],
        mut at: usize,
        values: &mut Vec<f64>,
    ) -> (u32, usize) {
        let mut start = self.start(lines.start);
        let values_before = values.len();
        for end in &self.ends[lines.start as usize..lines.end as usize] {
            let prefix = &self.text[start..*end as usize];
            let value_at = at + prefix.len();
            if window.get(at..value_at) != Some(prefix) {
                break;
            }
            let Some((value, len)) = plain_value(window, value_at) else {
                break;
            };
            values.push(value);
            start = *end as usize;
            at = value_at + len;
        }
        (lines.start + (values.len() - values_before) as u32, at)
    }

    /// Everything before the value of sample line `index`.
    #[inline]
    pub(crate) fn prefix(&self, index: u32) -> &[u8] {
        &self.text[self.start(index)..self.ends[index as usize] as usize]
    }

    /// The name and labels of sample line `index` as exposed.
    pub(crate) fn series(&self, index: u32) -> &[u8] {
        let (start, end) = self.series[index as usize];
        &self.text[start as usize..end as usize]
    }

    /// The start and end offsets of the name and labels, relative to the start of sample line
    /// `index` and its comments.
    pub(super) fn series_in_prefix(&self, index: u32) -> (u32, u32) {
        let base = self.start(index) as u32;
        let (start, end) = self.series[index as usize];
        (start - base, end - base)
    }
}
