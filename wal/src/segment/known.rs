//! Recognises targets and blocks of series that a reader has already seen in the previous segment,
//! so that they keep their in-memory ids.
//!
//! Every segment repeats the definitions of its targets and blocks, and senders cache derived data
//! by id. New ids in every segment would fill those caches with dead entries during a long backlog.

use crate::definition::{Block, Target};
use ahash::{AHashMap, RandomState};
use std::sync::Arc;

/// The targets and blocks that the previous segment defined, looked up by their content.
#[derive(Debug, Default)]
pub(crate) struct PreviousDefinitions {
    hasher: RandomState,
    blocks: AHashMap<u64, Arc<Block>>,
    targets: AHashMap<u64, Arc<Target>>,
}

impl PreviousDefinitions {
    pub(crate) fn add_block(&mut self, block: Arc<Block>) {
        self.blocks
            .insert(self.hasher.hash_one(&block.labels.get().bytes), block);
    }

    pub(crate) fn add_target(&mut self, target: Arc<Target>) {
        self.targets.insert(target.key, target);
    }

    /// Returns the previous segment's block if it equals `read`, or else `read`.
    pub(crate) fn block(&self, read: Block) -> Arc<Block> {
        let known = self
            .blocks
            .get(&self.hasher.hash_one(&read.labels.get().bytes));
        let is_same =
            |known: &&Arc<Block>| known.labels == read.labels && known.families == read.families;
        match known.filter(is_same) {
            Some(known) => known.clone(),
            None => Arc::new(read),
        }
    }

    /// Returns the previous segment's target if it equals `read`, or else `read`.
    pub(crate) fn target(&self, read: Target) -> Arc<Target> {
        let known = self.targets.get(&read.key);
        match known.filter(|known| known.labels == read.labels) {
            Some(known) => known.clone(),
            None => Arc::new(read),
        }
    }

    pub(crate) fn clear(&mut self) {
        // Replacing the maps also frees their memory.
        self.blocks = AHashMap::new();
        self.targets = AHashMap::new();
    }
}
