//! Estimates the memory for, and previews the relabelling of, the new lines of a body that is still
//! being read.

use super::derive::Derivation;
use super::kinds;
use super::walk::Matcher;
use crate::memory_need::MemoryNeed;
use ahash::AHashSet;

/// The bytes of a new line's entry and value while its body is read.
const NEW_LINE_BYTES: usize = 40;
/// Distinct lines are counted among the hashes that are a multiple of this.
const SAMPLED_ONE_IN: u64 = 64;

impl Matcher {
    /// The memory needed for what has been read, if each new line later takes `line_bytes` besides
    /// its text.
    pub(crate) fn memory_need(&self, line_bytes: usize) -> MemoryNeed {
        let scratch = &self.scratch;
        let lines = scratch.new_lines.len() as usize;
        let text_bytes = scratch.new_lines.text_bytes();
        let other_bytes = size_of_val(&*scratch.timestamps)
            + size_of_val(&*scratch.exemplars)
            + size_of_val(&*scratch.segments)
            + scratch.exemplar_labels.len()
            + scratch.tail.len();
        let mut guessed = MemoryNeed::default();
        if self.is_guessed {
            // Lines that match another target's become new lines if the rest differs.
            let matched_lines = scratch.values.len().saturating_sub(lines);
            let matched_bytes = (self.consumed_bytes as usize).saturating_sub(text_bytes);
            guessed = MemoryNeed::later(
                MemoryNeed::logged(matched_bytes).peak_bytes() + matched_lines * line_bytes,
            );
        }
        MemoryNeed::logged(other_bytes)
            + MemoryNeed::buffer(lines * NEW_LINE_BYTES)
            + scratch.new_lines.memory_need(line_bytes)
            + guessed
    }

    /// Estimates how many of the new lines are distinct.
    pub(crate) fn distinct_new_lines(&self) -> usize {
        let hashes = self.scratch.new_lines.hashes();
        let sample: AHashSet<u64> = hashes.filter(|hash| hash % SAMPLED_ONE_IN == 0).collect();
        sample.len() * SAMPLED_ONE_IN as usize
    }

    /// Relabels the new lines from index `from` on, one block at a time and without caching.
    /// `visit` gets the hashes of a block's series and whether one of its lines fails the scrape,
    /// and returns whether to go on.
    pub(crate) fn relabel_new_lines(
        &mut self,
        from: u32,
        derivation: &Derivation,
        visit: &mut dyn FnMut(&[u32], bool) -> bool,
    ) {
        self.close_segment();
        let scratch = &mut self.scratch;
        let old = self.expected.as_deref();
        kinds::resolve(old, &scratch.segments, &mut scratch.new_lines);
        for (start, end) in scratch
            .new_lines
            .block_bounds()
            .filter(|(_, end)| *end > from)
        {
            let block = scratch.new_lines.block(self.dialect, start, end);
            let derived = derivation.relabel_block(&block, &[], &self.hasher);
            if !visit(&derived.label_hashes, !derived.rejects.is_empty()) {
                return;
            }
        }
    }
}
