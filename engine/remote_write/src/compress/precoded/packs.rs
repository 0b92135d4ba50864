//! Keeps a `Pack` for each long run of a block whose labels are stored compressed, so that they
//! need not be decompressed and searched for every scrape.

use super::pack::Pack;
use crate::encode::TargetLabels;
use crate::encode::stamp::Stamp;
use ahash::AHashMap;
use ringscrape_wal::definition::Block;
use std::ops::Range;
use std::sync::{Arc, Weak};

const SERIES_MIN: usize = 256;
const BYTES_MAX: usize = 512 << 20;
/// A pack is dropped after this many sweeps without a use. Where series come and go, a block
/// outlives many of its runs.
const IDLE_SWEEPS_MAX: u8 = 30;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    /// The block's address, because relabelled copies of a block share its ID.
    block: usize,
    series: Range<u32>,
    /// A hash of the lengths of the target's labels.
    lengths: u64,
}

#[derive(Debug)]
struct Entry {
    /// Keeps the address in the key from being reused.
    block: Weak<Block>,
    /// `None` until the run comes again, and then `Some(None)` if it cannot be packed.
    pack: Option<Option<Pack>>,
    idle_sweeps: u8,
}

#[derive(Debug, Default)]
pub(in crate::compress) struct Packs {
    entries: AHashMap<Key, Entry>,
    bytes: usize,
}

impl Packs {
    /// Whether a run of this many series of `block` is packed.
    pub(in crate::compress) fn takes(block: &Block, series: usize) -> bool {
        series >= SERIES_MIN && block.labels.is_compressed()
    }

    pub(in crate::compress) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the pack of a run, which is made at its second use: a target's first scrape is
    /// expensive enough without it.
    pub(in crate::compress) fn get(
        &mut self,
        block: &Arc<Block>,
        series: Range<u32>,
        target: &TargetLabels,
        stamp: &Stamp,
    ) -> Option<&Pack> {
        // Sweep before the table grows, so that its size does not depend on regular sweeps.
        if self.entries.len() == self.entries.capacity() {
            self.drop_unused();
            let more = self.entries.len();
            self.entries.reserve(more);
        }
        let key = Key {
            block: Arc::as_ptr(block) as usize,
            series: series.clone(),
            lengths: self.entries.hasher().hash_one(&target.ends),
        };
        let entry = self.entries.entry(key).and_modify(|entry| {
            entry.idle_sweeps = 0;
            if entry.pack.is_none() && self.bytes < BYTES_MAX {
                let pack = Pack::of_series(block, series, target, stamp);
                self.bytes += pack.as_ref().map_or(0, Pack::cost);
                entry.pack = Some(pack);
            }
        });
        let entry = entry.or_insert_with(|| Entry {
            block: Arc::downgrade(block),
            pack: None,
            idle_sweeps: 0,
        });
        entry.pack.as_ref()?.as_ref()
    }

    /// Drops the packs of blocks that no longer exist, and of runs that no longer come.
    pub(in crate::compress) fn sweep(&mut self) {
        (self.entries.values_mut()).for_each(|entry| entry.idle_sweeps += 1);
        self.drop_unused();
    }

    fn drop_unused(&mut self) {
        self.entries.retain(|_, entry| {
            entry.block.strong_count() > 0 && entry.idle_sweeps < IDLE_SWEEPS_MAX
        });
        let room = 2 * self.entries.len();
        self.entries.shrink_to(room);
        let packs = self
            .entries
            .values()
            .filter_map(|entry| entry.pack.as_ref()?.as_ref());
        self.bytes = packs.map(Pack::cost).sum();
    }
}
