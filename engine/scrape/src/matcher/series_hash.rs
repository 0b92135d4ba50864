//! Hashes the final labels of series without reading them, since they may be compressed.
//!
//! A series' hash is the sum of the hashes of its labels. A block stores the sum of each series'
//! own labels, and a target adds those of its placeholders. So equal series have equal hashes even
//! if one exposes a label that the other gets from the target, as under `honor_labels`.

use super::derived_block::DerivedBlock;
use super::template::{read_field, write_label};
use ahash::RandomState;
use ringscrape_wal::definition::Target;

/// The sum of the hashes of encoded labels.
pub(super) fn sum_labels(hasher: &RandomState, mut bytes: &[u8]) -> u32 {
    let labels = std::iter::from_fn(|| read_field(&mut bytes, 0x0a));
    let hashes = labels.map(|label| hasher.hash_one(label) as u32);
    hashes.fold(0, u32::wrapping_add)
}

/// Hashes the series of one target. The default leaves out the target's labels, which is enough
/// among series that have the same placeholders.
#[derive(Debug, Default)]
pub(crate) struct SeriesHasher {
    /// The hash of each label of the target.
    labels: Vec<u32>,
}

impl SeriesHasher {
    pub(crate) fn new(hasher: &RandomState, target: &Target) -> Self {
        let mut bytes = Vec::new();
        let labels = target.labels.iter().map(|(name, value)| {
            bytes.clear();
            write_label(&mut bytes, name, value);
            sum_labels(hasher, &bytes)
        });
        Self {
            labels: labels.collect(),
        }
    }

    /// The hash of the series with the index `kept`.
    #[inline]
    pub(super) fn hash(&self, derived: &DerivedBlock, kept: u32) -> u32 {
        let own = derived.label_hashes[kept as usize];
        if self.labels.is_empty() {
            return own;
        }
        let holes = derived.pattern.holes(kept).iter();
        holes.fold(own, |sum, hole| {
            sum.wrapping_add(self.labels[usize::from(*hole)])
        })
    }

    /// The hashes of the series that relabelling kept of the lines `from..to`.
    #[inline]
    pub(super) fn of_lines<'a>(
        &self,
        derived: &'a DerivedBlock,
        from: u32,
        to: u32,
        buffer: &'a mut Vec<u32>,
    ) -> &'a [u32] {
        let from = derived.kept_before(from);
        let to = derived.kept_before(to);
        if self.labels.is_empty() {
            return &derived.label_hashes[from as usize..to as usize];
        }
        buffer.clear();
        buffer.extend((from..to).map(|kept| self.hash(derived, kept)));
        buffer
    }
}
