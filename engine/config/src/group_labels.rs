//! Limits the memory that target groups can cause: each target of a group gets a copy of the
//! group's labels.

use ringscrape_model::labels::Labels;
use std::fmt;

/// Any number of targets may share labels of this size.
const UNCOUNTED_BYTES_MAX: usize = 2 << 10;
/// The most that the copies of larger labels may add in one file or response.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// Adds up the copies of labels over the target groups of one file or response.
#[derive(Debug, Default)]
pub struct GroupLabels {
    copied_bytes: usize,
}

/// The error for the group whose label copies exceed the limit.
#[derive(Debug)]
pub struct TooManyCopies {
    bytes: usize,
    targets: usize,
}

impl GroupLabels {
    /// The size of those of a group's `labels` that its targets keep. `__meta_*` labels are dropped
    /// after relabelling.
    pub fn kept_bytes(labels: &Labels) -> usize {
        let kept = labels
            .iter()
            .filter(|(name, _)| !name.starts_with("__meta_"));
        kept.map(|(name, value)| name.len() + value.len() + 2).sum()
    }

    /// Counts a group whose `targets` share labels of `bytes`.
    ///
    /// # Errors
    /// This group makes the total exceed the limit. Later groups do not fail again.
    pub fn add(&mut self, bytes: usize, targets: usize) -> Result<(), TooManyCopies> {
        let before = self.copied_bytes;
        let beyond = bytes.saturating_sub(UNCOUNTED_BYTES_MAX);
        self.copied_bytes = before.saturating_add(beyond.saturating_mul(targets.saturating_sub(1)));
        match before <= COPIED_BYTES_MAX && self.copied_bytes > COPIED_BYTES_MAX {
            true => Err(TooManyCopies { bytes, targets }),
            false => Ok(()),
        }
    }
}

impl fmt::Display for TooManyCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} targets each get labels of {} bytes; beyond {UNCOUNTED_BYTES_MAX} bytes for a target, all \
             groups together may copy {} MiB: shorten the labels",
            self.targets,
            self.bytes,
            COPIED_BYTES_MAX >> 20
        )
    }
}

impl std::error::Error for TooManyCopies {}
