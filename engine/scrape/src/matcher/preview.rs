//! Tells what the new lines of a body that is still being read will cost and become.

use super::derive::Derivation;
use super::kinds;
use super::walk::Matcher;
use crate::need::Need;
use ahash::AHashSet;

/// The bytes of a new line's entry and value while its body is read.
const FRESH_LINE_BYTES: usize = 40;
/// Distinct lines are counted among the hashes that are a multiple of this.
const SAMPLED_ONE_IN: u64 = 64;

impl Matcher {
    /// The memory needed for what has been read, if each new line later takes `line_bytes` besides
    /// its text.
    pub(crate) fn need(&self, line_bytes: usize) -> Need {
        let scratch = &self.scratch;
        let lines = scratch.fresh.len() as usize;
        let text_bytes = scratch.fresh.text_bytes();
        let other_bytes = size_of_val(&*scratch.stamps)
            + size_of_val(&*scratch.exemplars)
            + size_of_val(&*scratch.segments)
            + scratch.arena.len()
            + scratch.tail.len();
        let mut guessed = Need::default();
        if self.guessed {
            // Lines that match another target's become new lines if the rest differs.
            let matched_lines = scratch.values.len().saturating_sub(lines);
            let matched_bytes = (self.consumed as usize).saturating_sub(text_bytes);
            guessed =
                Need::later(Need::logged(matched_bytes).peak_bytes() + matched_lines * line_bytes);
        }
        Need::logged(other_bytes)
            + Need::buffer(lines * FRESH_LINE_BYTES)
            + scratch.fresh.need(line_bytes)
            + guessed
    }

    /// Estimates how many of the new lines are distinct.
    pub(crate) fn distinct_fresh(&self) -> usize {
        let hashes = self.scratch.fresh.hashes();
        let sample: AHashSet<u64> = hashes.filter(|hash| hash % SAMPLED_ONE_IN == 0).collect();
        sample.len() * SAMPLED_ONE_IN as usize
    }

    /// Relabels the new lines from index `from` on, one block at a time and without caching.
    /// `visit` gets the hashes of a block's series and whether one of its lines fails the scrape,
    /// and returns whether to go on.
    pub(crate) fn relabel_fresh(
        &mut self,
        from: u32,
        derivation: &Derivation,
        visit: &mut dyn FnMut(&[u32], bool) -> bool,
    ) {
        self.close();
        let scratch = &mut self.scratch;
        let old = self.expect.as_deref();
        kinds::resolve(old, &scratch.segments, &mut scratch.fresh);
        for (start, end) in scratch.fresh.cuts().filter(|(_, end)| *end > from) {
            let block = scratch.fresh.block(self.dialect, start, end);
            let derived = derivation.derive(&block, &[], &self.hasher);
            if !visit(&derived.ids, !derived.rejects.is_empty()) {
                return;
            }
        }
    }
}
