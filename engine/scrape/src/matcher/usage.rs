//! Counts the targets that use a block of exposed text. A block that few targets share is compacted
//! to save memory.

use std::cell::Cell;

/// A block is compacted if fewer targets than this use it. Uncompacted it takes five times the
/// memory, and so few scrapes would not keep it in the CPU's cache anyway.
const TARGETS_MIN: u32 = 16;
/// A block that more targets use is still compacted if their common body has at least this many
/// series for each of these targets.
const SERIES_PER_TARGET_MIN: u32 = 5_000;

/// Whether a block should be compacted, restored or left as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CompactionVerdict {
    Compact,
    Leave,
    /// The block should get its text back, which is faster to compare than hashes.
    Restore,
}

/// How much one block is used, recounted in each `Tables::sweep`.
#[derive(Debug, Clone, Default)]
pub(super) struct Usage {
    /// The sum over all targets of the block's lines that each exposes.
    lines: Cell<u32>,
    was_rare: Cell<bool>,
    was_common: Cell<bool>,
}

impl Usage {
    /// Adds a run of `lines` lines in a layout that `targets` targets use.
    pub(super) fn count(&self, lines: u32, targets: u32) {
        let more = lines.saturating_mul(targets);
        self.lines.set(self.lines.get().saturating_add(more));
    }

    /// Finishes counting for this call of `Tables::sweep`. Further calls in the same sweep return
    /// `Leave`. A block is compacted once it was rare in two sweeps in a row, and restored only
    /// with twice the targets, so that it does not go back and forth.
    pub(super) fn take_verdict(&self, block_len: u32, layout_len: u32) -> CompactionVerdict {
        let lines = self.lines.take();
        if lines == 0 {
            return CompactionVerdict::Leave;
        }
        // A target that exposes half of the lines counts as half a target.
        let targets = lines / block_len;
        let needed = TARGETS_MIN.max(layout_len / SERIES_PER_TARGET_MIN + 1);
        let is_rare = targets < needed;
        self.was_common.set(targets >= 2 * needed);
        match self.was_rare.replace(is_rare) {
            true if is_rare => CompactionVerdict::Compact,
            _ if self.was_common() => CompactionVerdict::Restore,
            _ => CompactionVerdict::Leave,
        }
    }

    /// Whether the verdict of the last sweep was `Restore`.
    pub(super) fn was_common(&self) -> bool {
        self.was_common.get()
    }
}
