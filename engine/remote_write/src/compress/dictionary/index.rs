//! Numbers the series that several targets expose, and remembers the numbers of each block.
//!
//! Series are compared by content, because blocks differ as soon as two hosts differ in one device.
//! A series that only one target has gets no number, so such targets cost next to no memory here.

use super::parse::{FIRST_LABEL_SYMBOL, LabelLists, SERIES_SYMBOLS_MAX, SeriesId, UNKNOWN};
use super::texts::{Text, Texts};
use crate::encode::labels::segments;
use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_wal::definition::{Block, BlockLabels};
use std::ops::Range;
use std::sync::{Arc, Weak};

/// The pseudo number of a series that write relabelling has dropped.
pub(super) const DROPPED: SeriesId = SeriesId::MAX;
const SERIES_MAX: usize = 32 << 10;
const TEXT_BYTES_MAX: usize = 3 << 20;
/// A block is *common* once this many bits of `KnownBlock::targets` are set, which takes about 13
/// targets. With fewer targets, a recording for each takes less memory.
const COMMON_BITS: u32 = 12;

/// The label sizes of a block of which some series are in the dictionary.
#[derive(Debug, Clone, Copy)]
pub(in crate::compress) struct BlockSizes {
    /// The bytes of the block's own labels.
    pub(in crate::compress) text_bytes: u32,
    /// The number of target label placeholders in the block.
    pub(in crate::compress) holes: u32,
}

#[derive(Debug)]
struct KnownBlock {
    /// Keeps the address, which is the key, from being reused.
    block: Weak<Block>,
    /// `None` if no series has a number.
    ids: Option<(Box<[SeriesId]>, BlockSizes)>,
    /// A bit for each target that has the block, chosen by its key.
    targets: u64,
    /// Whether the dictionary had no space for most of the series.
    is_over_capacity: bool,
    uses: u32,
    /// The value of `uses` at which the series are looked up again, because some had no number.
    next_lookup_at: u32,
}

#[derive(Debug)]
pub(super) struct Index {
    texts: Texts,
    /// By 48 bits of the hash, so that an entry takes one word.
    by_hash: AHashMap<[u8; 6], SeriesId>,
    label_lists: Vec<(u8, u16)>,
    /// By address, because relabelled copies of a block share its ID.
    blocks: AHashMap<usize, KnownBlock>,
    ids_bytes: usize,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            texts: Texts::default(),
            by_hash: AHashMap::new(),
            label_lists: vec![(0, 0)],
            blocks: AHashMap::new(),
            ids_bytes: 0,
        }
    }
}

impl Index {
    /// One more than the highest number.
    pub(super) fn len(&self) -> usize {
        self.texts.len()
    }

    /// Reads the symbols of a series into `out`.
    pub(super) fn symbols<'a>(&self, id: SeriesId, out: &'a mut Vec<u16>) -> &'a [u16] {
        self.texts.read(id, out);
        out
    }

    pub(super) fn label_lists(&self) -> &LabelLists {
        &self.label_lists
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.texts.memory_bytes()
            + 8 * self.by_hash.capacity()
            + size_of::<(usize, KnownBlock)>() * self.blocks.capacity()
            + self.ids_bytes
    }

    pub(super) fn sweep(&mut self) {
        self.texts.shrink();
        self.blocks
            .retain(|_, known| known.block.strong_count() > 0);
        let capacity = 2 * self.blocks.len();
        self.blocks.shrink_to(capacity);
        self.ids_bytes = self.blocks.values().map(KnownBlock::ids_bytes).sum();
    }

    /// Resets the target counts of the blocks that are not common.
    pub(super) fn forget_targets(&mut self) {
        let rare = self.blocks.values_mut().filter(|known| !known.is_common());
        rare.for_each(|known| known.targets = 0);
    }

    /// See `Dictionary::note_target`.
    #[inline]
    pub(super) fn note_target(&mut self, block: &Arc<Block>, first: usize, key: u64) -> bool {
        let bit = 1 << ((key ^ key >> 32) % u64::from(u64::BITS));
        let Some(known) = self.blocks.get_mut(&address_of(block)) else {
            self.add(block, bit);
            return false;
        };
        if known.targets & bit == 0 {
            // With a second target, the series that have no number may get one.
            if known.targets.is_power_of_two() && known.next_lookup_at != 0 {
                known.next_lookup_at = known.uses.wrapping_add(1);
            }
            known.targets |= bit;
        }
        if let Some(id) = known.ids.as_ref().and_then(|ids| ids.0.get(first)) {
            prefetch(id);
        }
        known.is_common() && !known.is_over_capacity
    }

    #[cold]
    fn add(&mut self, block: &Arc<Block>, targets: u64) {
        // Sweep before the table grows, so that its size does not depend on regular sweeps.
        if self.blocks.len() == self.blocks.capacity() {
            self.sweep();
            let more = self.blocks.len();
            self.blocks.reserve(more);
        }
        let known = KnownBlock {
            block: Arc::downgrade(block),
            ids: None,
            targets,
            is_over_capacity: false,
            uses: 0,
            next_lookup_at: 1,
        };
        self.blocks.insert(address_of(block), known);
    }

    /// See `Dictionary::look_up`.
    #[inline]
    pub(super) fn look_up(
        &mut self,
        block: &Arc<Block>,
        entries: Range<u32>,
        out: &mut Vec<SeriesId>,
    ) -> Option<BlockSizes> {
        let mut known = self.blocks.get_mut(&address_of(block))?;
        known.uses = known.uses.wrapping_add(1);
        if known.uses == known.next_lookup_at {
            let is_shared = known.targets.count_ones() > 1;
            known = self.number_series(block, is_shared)?;
        }
        let (ids, known) = known.ids.as_ref()?;
        out.extend_from_slice(ids.get(entries.start as usize..entries.end as usize)?);
        Some(*known)
    }

    /// Looks up each series of a block.
    #[cold]
    fn number_series(&mut self, block: &Arc<Block>, is_shared: bool) -> Option<&mut KnownBlock> {
        let labels = block.labels.get_for(block.labels.count());
        let mut text = Text::default();
        let entries = 0..labels.entries.len() as u32;
        let ids = entries.map(|entry| self.id_of(&labels, entry, is_shared, &mut text));
        let ids: Box<[SeriesId]> = ids.map(|id| id.unwrap_or(UNKNOWN)).collect();
        let unknown = ids.iter().filter(|id| **id == UNKNOWN).count();
        let has_any = ids.iter().any(|id| ![UNKNOWN, DROPPED].contains(id));
        let sizes = BlockSizes {
            text_bytes: labels.bytes.len() as u32,
            holes: labels.holes.len() as u32,
        };
        let known = self.blocks.get_mut(&address_of(block))?;
        self.ids_bytes -= known.ids_bytes();
        known.is_over_capacity = is_shared && 2 * unknown > ids.len();
        known.ids = (unknown == 0 || has_any).then_some((ids, sizes));
        known.next_lookup_at = match unknown == 0 || is_shared {
            true => 0,
            // A single target's series rarely turn out to be common, so look them up less and less
            // often.
            false => known.uses.wrapping_mul(known.uses).wrapping_add(1),
        };
        self.ids_bytes += known.ids_bytes();
        Some(known)
    }

    /// The number of a series. It gets one if its block `is_shared` by several targets.
    fn id_of(
        &mut self,
        labels: &BlockLabels,
        entry: u32,
        is_shared: bool,
        text: &mut Text,
    ) -> Option<SeriesId> {
        let (bytes, holes) = labels.entry(entry);
        match bytes.len() + holes.len() {
            0 => return Some(DROPPED),
            SERIES_SYMBOLS_MAX.. => return None,
            _ => text.clear(),
        }
        for (range, label) in segments(bytes, holes) {
            text.push_bytes(labels.bytes.get(range)?);
            if let Some(label) = label {
                text.push(label.checked_add(FIRST_LABEL_SYMBOL)?);
            }
        }
        let hash = self.by_hash.hasher().hash_one(&text);
        let [short @ .., _, _] = hash.to_le_bytes();
        if let Some(id) = self.by_hash.get(&short) {
            return self.texts.has_text(*id, text).then_some(*id);
        }
        let is_full = self.len() >= SERIES_MAX || self.texts.stored_bytes() >= TEXT_BYTES_MAX;
        if is_full || !is_shared {
            return None;
        }
        let mut list = 0;
        for hole in holes {
            list = self.add_list(list, hole.target_label)?;
        }
        let id = self.texts.add(text);
        self.by_hash.insert(short, id);
        Some(id)
    }

    /// The list that is `list` followed by `label`, or `None` if there are too many lists.
    fn add_list(&mut self, list: u8, label: u16) -> Option<u8> {
        find_list(&self.label_lists, list, label).or_else(|| {
            let index = u8::try_from(self.label_lists.len()).ok()?;
            self.label_lists.push((list, label));
            Some(index)
        })
    }
}

/// The list that is `list` followed by `label`.
pub(super) fn find_list(lists: &LabelLists, list: u8, label: u16) -> Option<u8> {
    let index = lists[1..]
        .iter()
        .position(|known| *known == (list, label))?;
    Some(index as u8 + 1)
}

fn address_of(block: &Arc<Block>) -> usize {
    Arc::as_ptr(block) as usize
}

impl KnownBlock {
    #[inline]
    fn is_common(&self) -> bool {
        self.targets.count_ones() >= COMMON_BITS
    }

    fn ids_bytes(&self) -> usize {
        self.ids.as_ref().map_or(0, |(ids, _)| size_of_val(&**ids))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::model::{block, map};

    fn page(len: u32) -> Arc<Block> {
        let series = (0..len).map(|n| map(&[("__name__", "a"), ("n", &n.to_string())]));
        block(&[], &Vec::from_iter(series), &[])
    }

    #[test]
    fn the_second_target_numbers_a_page_however_many_runs_the_first_had() {
        let block = page(4_000);
        for runs in [1, 2, 7, 30] {
            let mut index = Index::default();
            let mut ids = Vec::new();
            for run in 0..runs {
                index.note_target(&block, run as usize, 1);
                index.look_up(&block, run..run + 1, &mut ids);
            }
            assert_eq!(index.len(), 1);
            index.note_target(&block, 0, 2);
            index.look_up(&block, 0..4_000, &mut ids);
            assert!(ids.len() == 4_000 && !ids.contains(&UNKNOWN), "{runs} runs");
            assert_eq!(index.len(), 4_001);
        }
    }

    #[test]
    fn a_few_targets_that_are_replaced_again_and_again_make_no_block_common() {
        let block = page(10);
        let mut index = Index::default();
        for key in 0..100 {
            assert!(!index.note_target(&block, 0, key));
            if key % 10 == 0 {
                index.forget_targets();
            }
        }
        assert!((0..24).any(|key| index.note_target(&block, 0, key)));
    }
}
