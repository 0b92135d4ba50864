//! Keeps items that have changed since the last release available under their old names and with
//! their old fields.

use crate::block_labels::{BlockLabels, StoredLabels};
use crate::definition::Block;

#[deprecated = "renamed to `OptionalColumns`"]
pub use crate::scrape::OptionalColumns as Sides;

/// Provides the fields `bytes`, `entries` and `holes`, which `Block` had in the last release. Using
/// them keeps the labels decompressed for the life of the block, so prefer `block.labels.get()`.
impl std::ops::Deref for Block {
    type Target = BlockLabels;

    fn deref(&self) -> &BlockLabels {
        self.labels.pin()
    }
}

impl Clone for Block {
    fn clone(&self) -> Self {
        let mut labels = StoredLabels::from(BlockLabels::clone(&self.labels.get()));
        labels
            .shared_families
            .clone_from(&self.labels.shared_families);
        Self {
            id: self.id,
            labels,
            families: self.families.clone(),
        }
    }
}
