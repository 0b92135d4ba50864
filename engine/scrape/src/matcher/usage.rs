//! Counts the targets that use a block of exposed text. A block that few targets share is compacted
//! to save memory.

use std::cell::Cell;

/// A block that several targets use is still compacted, like an unshared one, if their common body
/// has at least this many series for each of these targets.
pub(super) const SERIES_PER_TARGET_MIN: u32 = 5_000;

/// How much one block is used, recounted in each `Tables::sweep`.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The sum over all targets of the block's lines that each exposes.
    lines: Cell<u32>,
    was_unshared: Cell<bool>,
}

impl Usage {
    /// Adds a run of `lines` lines in a layout that `targets` targets use.
    pub(super) fn count(&self, lines: u32, targets: u32) {
        let more = lines.saturating_mul(targets);
        self.lines.set(self.lines.get().saturating_add(more));
    }

    /// Finishes counting for this call of `Tables::sweep`. Returns whether the block was unshared
    /// in both this sweep and the previous one. Further calls in the same sweep return false.
    pub(super) fn take_unshared(&self, (block_len, layout_len): (u32, u32)) -> bool {
        let lines = self.lines.take();
        if lines == 0 {
            return false;
        }
        // A target that exposes half of the lines counts as half a target.
        let targets = lines / block_len;
        let is_unshared = targets <= 1 || layout_len / targets >= SERIES_PER_TARGET_MIN;
        self.was_unshared.replace(is_unshared) && is_unshared
    }
}
