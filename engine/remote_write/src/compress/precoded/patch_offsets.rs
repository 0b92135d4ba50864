//! Computes the byte offsets of the target's labels and of the values in an encoded scrape.
//!
//! These offsets are the same for all scrapes that have the same list of series (`Layout`) and
//! whose target labels have the same lengths.

use crate::encode::TargetLabels;
use crate::encode::wire::varint_len;
use ringscrape_wal::definition::{Block, Layout};
use std::sync::Arc;

/// A sentinel label index that marks the end of an encoded series.
pub(super) const RECORD_END: u16 = u16::MAX;

/// The location of a target label, or of the end of a series, in an encoded scrape.
#[derive(Debug, Clone, Copy)]
pub(super) struct PatchOffset {
    /// The offset from the scrape's first byte.
    pub(super) at: u32,
    /// The position of the series in the scrape.
    pub(super) number: u32,
    /// The index of the target label that starts at this offset, or `RECORD_END`.
    pub(super) label: u16,
}

/// The offsets of target labels and series ends, in ascending order. They hold for all scrapes with
/// the same series and equal target label lengths.
#[derive(Debug, Default)]
pub(super) struct PatchOffsets {
    patches: Vec<PatchOffset>,
    /// For each target label, whether its offsets have been computed. Empty before the first call
    /// of `find`.
    labels: Vec<bool>,
    samples: u32,
    dropped: u32,
}

impl PatchOffsets {
    /// Computes the offsets of every series' end and of the target labels for which `differs` is
    /// true. Does nothing if they are already known.
    pub(super) fn find(
        &mut self,
        layout: &Layout,
        blocks: &[Arc<Block>],
        target: &TargetLabels,
        stamp_len: usize,
        differs: impl Fn(usize) -> bool,
    ) {
        let count = target.ends.len();
        let is_new = self.labels.len() != count || self.patches.is_empty();
        if !is_new && (0..count).all(|label| self.labels[label] || !differs(label)) {
            return;
        }
        self.labels.resize(count, false);
        for (label, wanted) in self.labels.iter_mut().enumerate() {
            *wanted |= differs(label);
        }
        self.patches.clear();
        (self.samples, self.dropped) = (0, 0);
        let mut number = 0;
        let mut at = 0;
        for (run, block) in layout.runs.iter().zip(blocks) {
            let block = block.labels.get();
            for entry in run.from..run.to {
                let (bytes, holes) = block.entry(entry);
                number += 1;
                if bytes.is_empty() && holes.is_empty() {
                    self.dropped += 1;
                    continue;
                }
                let len_of = |label| target.range(label).len();
                let own: usize = holes.iter().map(|hole| len_of(hole.target_label)).sum();
                let body_len = bytes.len() + own + stamp_len;
                let mut labels_at = at + 1 + varint_len(body_len as u64);
                at = labels_at + body_len;
                let mut offset = bytes.start;
                for hole in holes {
                    // Clamp the offset at which the target label is inserted, because in a damaged
                    // log these offsets may be out of order.
                    offset = (hole.offset as usize).clamp(offset, bytes.end);
                    let label = hole.target_label;
                    if self.labels.get(usize::from(label)) == Some(&true) {
                        self.put(labels_at + offset - bytes.start, number - 1, label);
                    }
                    labels_at += len_of(label);
                }
                self.put(at, number - 1, RECORD_END);
                self.samples += 1;
            }
        }
    }

    fn put(&mut self, at: usize, number: u32, label: u16) {
        let at = at as u32;
        self.patches.push(PatchOffset { at, number, label });
    }

    pub(super) fn as_slice(&self) -> &[PatchOffset] {
        &self.patches
    }

    /// The numbers of series that write relabelling kept and dropped, in that order.
    pub(super) fn counts(&self) -> (u32, u32) {
        (self.samples, self.dropped)
    }
}
