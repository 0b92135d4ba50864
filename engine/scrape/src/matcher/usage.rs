//! Counts the targets that use a block of exposed text. A block that few targets share is compacted
//! to save memory.

use ringscrape_wal::definition::Id;
use std::cell::Cell;

/// A block that several targets use is still compacted, like an unshared one, if their common body
/// has at least this many series for each of these targets.
pub(super) const SERIES_PER_TARGET_MIN: u32 = 5_000;

/// The number of targets that use one block, recounted in each `Tables::sweep`.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The ID of the layout (cached body) that was counted last, so that one that uses several
    /// ranges of this block is counted once.
    counted: Cell<Option<Id>>,
    targets: Cell<u32>,
    was_unshared: Cell<bool>,
}

impl Usage {
    /// Adds `targets`, the number of targets that use `layout`, unless that layout was just
    /// counted.
    pub(super) fn count(&self, layout: Id, targets: u32) {
        if self.counted.replace(Some(layout)) != Some(layout) {
            self.targets.set(self.targets.get() + targets);
        }
    }

    /// Finishes counting the block's targets for this call of `Tables::sweep`. Returns whether the
    /// block was unshared in both this sweep and the previous one. Further calls in the same sweep
    /// return false.
    pub(super) fn take_unshared(&self, layout_len: u32) -> bool {
        if self.counted.take().is_none() {
            return false;
        }
        let targets = self.targets.take();
        let is_unshared = targets <= 1 || layout_len / targets >= SERIES_PER_TARGET_MIN;
        self.was_unshared.replace(is_unshared) && is_unshared
    }
}
