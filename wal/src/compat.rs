//! Keeps items that have changed since the last release available under their old names and with
//! their old fields.

use crate::block_labels::BlockLabels;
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
        Self {
            id: self.id,
            labels: BlockLabels::clone(&self.labels.get()).into(),
            families: self.families.clone(),
        }
    }
}
