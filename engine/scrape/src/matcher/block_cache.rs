//! Keeps relabelled blocks for all targets whose rules give the same result.
//!
//! A rule that reads `pod` has to run for each target, but seldom gives another result. So such
//! targets have one `BlockStore`, in which equal results are kept once.

use super::derived_block::DerivedBlock;
use super::run::BlockPair;
use super::text_block::TextBlock;
use ahash::AHashMap;
use ringscrape_wal::definition::{Family, Id, next_id};
use std::cell::RefCell;
use std::rc::Rc;

/// Identifies a relabelled block in a store. It is the block's `BlockCache::source_hash`, or, if
/// rules read the target's labels, a keyed hash of that and of the relabelling result.
pub(super) type Key = u64;

/// The relabelled blocks of targets that differ at most in label values that rules read.
#[derive(Debug)]
pub(super) struct BlockStore {
    id: Id,
    pairs: RefCell<AHashMap<Key, Rc<BlockPair>>>,
}

impl Default for BlockStore {
    fn default() -> Self {
        Self {
            id: next_id(),
            pairs: RefCell::default(),
        }
    }
}

impl BlockStore {
    /// Drops the blocks that no layout uses.
    pub(super) fn sweep(&self) {
        let mut pairs = self.pairs.borrow_mut();
        pairs.retain(|_, pair| Rc::strong_count(pair) > 1);
    }

    pub(super) fn trim(&self) {
        self.pairs.borrow_mut().shrink_to_fit();
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(&BlockPair)) {
        self.pairs.borrow().values().for_each(|pair| visit(pair));
    }
}

/// One `Derivation`'s view of a shared `BlockStore`.
#[derive(Debug)]
pub(super) struct BlockCache {
    store: Rc<BlockStore>,
    /// Maps a `source_hash` to its key in the store. `None` if no rule reads a label of the target.
    keys: Option<RefCell<AHashMap<u64, Key>>>,
}

impl BlockCache {
    pub(super) fn new(store: Rc<BlockStore>, reads_labels: bool) -> Self {
        Self {
            store,
            keys: reads_labels.then(RefCell::default),
        }
    }

    pub(super) fn store_id(&self) -> Id {
        self.store.id
    }

    /// A hash of a text block's ID and of the metric families that it inherits, which may differ
    /// between targets.
    pub(super) fn source_hash(&self, text: Id, inherited: &[Family]) -> u64 {
        match inherited {
            [] => text.get(),
            all => self.store.pairs.borrow().hasher().hash_one((text, all)),
        }
    }

    pub(super) fn get(&self, text: u64) -> Option<Rc<BlockPair>> {
        let key = match &self.keys {
            Some(keys) => *keys.borrow().get(&text)?,
            None => text,
        };
        self.store.pairs.borrow().get(&key).cloned()
    }

    /// Notes that `derived` is the result for `text`, so that `get` finds an equal one. Call it
    /// before the series are regrouped.
    pub(super) fn share_block(&self, text: u64, derived: &DerivedBlock) -> Key {
        let Some(keys) = &self.keys else {
            return text;
        };
        debug_assert!(
            derived.locations.is_empty(),
            "BUG: the series are regrouped"
        );
        let labels = derived.blocks[0].labels.get();
        let result = (text, labels, &derived.kept_before, &derived.rejects);
        let key = self.store.pairs.borrow().hasher().hash_one(result);
        keys.borrow_mut().insert(text, key);
        key
    }

    /// Returns the stored block with this key, which is `derived` if there was none.
    pub(super) fn add(
        &self,
        key: Key,
        block: &Rc<TextBlock>,
        derived: DerivedBlock,
    ) -> Rc<BlockPair> {
        let mut pairs = self.store.pairs.borrow_mut();
        let pair = pairs.entry(key).or_insert_with(|| {
            Rc::new(BlockPair {
                block: block.clone(),
                derived: Rc::new(derived),
            })
        });
        block.rebind_sealed(&pair.derived);
        pair.clone()
    }

    /// The memory besides that of the store.
    pub(super) fn memory_bytes(&self) -> usize {
        let capacity = self
            .keys
            .as_ref()
            .map_or(0, |keys| keys.borrow().capacity());
        capacity * (size_of::<(u64, Key)>() + 1)
    }

    /// Forgets the blocks that the store has dropped.
    pub(super) fn sweep(&self) {
        if let Some(keys) = &self.keys {
            let mut keys = keys.borrow_mut();
            let pairs = self.store.pairs.borrow();
            keys.retain(|_, key| pairs.contains_key(key));
            let capacity = 2 * keys.len();
            keys.shrink_to(capacity);
        }
    }
}
