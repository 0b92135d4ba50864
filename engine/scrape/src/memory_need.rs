//! Estimates how much memory a scrape takes at its peak, from the sizes of its buffers.
//!
//! Lines that the target's previous body had are not counted: their memory is in use already. The
//! factors are measured peaks of a first scrape that is written to the WAL and sent to one
//! receiver.

use std::ops::Add;

/// The bytes that a new line takes once the body has ended, besides its text: entries in the
/// blocks, the search for duplicates, the WAL's record and the requests.
const LINE_BYTES: usize = 260;
/// The bytes that each label of the target adds to `LINE_BYTES`.
const TARGET_LABEL_BYTES: usize = 16;
/// How often the text of new lines, exemplars and histograms is copied once the body has ended.
const COPIES: usize = 4;

/// The memory that a scrape needs for the part of its body that has been read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryNeed {
    /// The bytes that its buffers hold now.
    pub current_bytes: usize,
    /// The additional bytes that the scrape will allocate before its samples are sent.
    pub future_bytes: usize,
}

/// Decides whether a scrape may have the memory that it needs.
pub(crate) type MemoryGate<'a> = &'a mut dyn FnMut(MemoryNeed) -> bool;

impl MemoryNeed {
    /// The bytes at the scrape's peak.
    pub fn peak_bytes(self) -> usize {
        self.current_bytes.saturating_add(self.future_bytes)
    }

    /// A buffer that is not used after the body has ended.
    pub(crate) fn buffer(current_bytes: usize) -> Self {
        Self {
            current_bytes,
            future_bytes: 0,
        }
    }

    /// A buffer whose content goes into the WAL and into requests.
    pub(crate) fn logged(current_bytes: usize) -> Self {
        Self {
            current_bytes,
            future_bytes: COPIES * current_bytes,
        }
    }

    /// The labels of new series whose text has been dropped, which saves two of the copies.
    pub(crate) fn labels(current_bytes: usize) -> Self {
        Self {
            current_bytes,
            future_bytes: (COPIES - 2) * current_bytes,
        }
    }

    /// Memory that is about to be allocated.
    pub(crate) fn later(future_bytes: usize) -> Self {
        Self {
            current_bytes: 0,
            future_bytes,
        }
    }

    /// The bytes that each new line of a target with this many labels takes, besides its text.
    pub(crate) fn line_bytes(target_labels: usize) -> usize {
        LINE_BYTES + TARGET_LABEL_BYTES * target_labels
    }
}

impl Add for MemoryNeed {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            current_bytes: self.current_bytes.saturating_add(other.current_bytes),
            future_bytes: self.future_bytes.saturating_add(other.future_bytes),
        }
    }
}
