//! Numbers the series that several targets expose, and remembers the numbers of each block.
//!
//! Series are compared by content, because blocks differ as soon as a host lacks one device. A
//! series that only one target has gets no number, so such targets cost next to no memory here.

use super::candidates::Candidates;
use super::parse::{LABEL, LabelLists, SERIES_SYMBOLS_MAX, SeriesId, UNKNOWN};
use super::texts::{Text, Texts};
use crate::encode::labels::segments;
use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_wal::definition::{Block, BlockLabels};
use std::ops::Range;
use std::sync::{Arc, Weak};

/// In place of a number: write relabelling has dropped the series.
pub(super) const DROPPED: SeriesId = SeriesId::MAX;
const SERIES_MAX: usize = 32 << 10;
const TEXT_BYTES_MAX: usize = 3 << 20;

/// What is known of a block of which some series have numbers.
#[derive(Debug, Clone, Copy)]
pub(in crate::compress) struct Known {
    /// The bytes of the block's own labels.
    pub(in crate::compress) text_bytes: u32,
    /// The number of target labels among them.
    pub(in crate::compress) holes: u32,
    /// Whether at least half of the series have a number.
    pub(in crate::compress) is_mostly_known: bool,
}

#[derive(Debug)]
struct KnownBlock {
    /// Keeps the address, which is the key, from being reused.
    block: Weak<Block>,
    /// `None` if no series has a number.
    ids: Option<(Box<[SeriesId]>, Known)>,
    /// The key of the target that made all look-ups. `None` if several did, or all have numbers.
    only_key: Option<u64>,
    uses: u32,
    /// The use at which the series are looked up again, because some had no number.
    again_at: u32,
}

#[derive(Debug)]
pub(super) struct Index {
    texts: Texts,
    /// By 48 bits of the hash, so that an entry takes one word.
    by_hash: AHashMap<[u8; 6], SeriesId>,
    candidates: Candidates,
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
            candidates: Candidates::default(),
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
            + self.candidates.memory_bytes()
            + 8 * self.by_hash.capacity()
            + size_of::<(usize, KnownBlock)>() * self.blocks.capacity()
            + self.ids_bytes
    }

    pub(super) fn sweep(&mut self) {
        self.texts.shrink();
        self.blocks
            .retain(|_, known| known.block.strong_count() > 0);
        let room = 2 * self.blocks.len();
        self.blocks.shrink_to(room);
        self.ids_bytes = self.blocks.values().map(KnownBlock::ids_bytes).sum();
    }

    /// See `Dictionary::prefetch`.
    #[inline]
    pub(super) fn prefetch(&self, block: &Arc<Block>, first: usize) {
        let known = self.blocks.get(&address_of(block));
        if let Some(id) = known.and_then(|known| known.ids.as_ref()?.0.get(first)) {
            prefetch(id);
        }
    }

    /// See `Dictionary::look_up`.
    #[inline]
    pub(super) fn look_up(
        &mut self,
        block: &Arc<Block>,
        entries: Range<usize>,
        key: u64,
        out: &mut Vec<SeriesId>,
    ) -> Option<Known> {
        if let Some(known) = self.blocks.get_mut(&address_of(block)) {
            known.uses = known.uses.wrapping_add(1);
            let is_second = known.only_key.is_some_and(|only| only != key);
            if known.uses != known.again_at && !is_second {
                return known.copy(entries, out);
            }
        }
        self.number(block, key).copy(entries, out)
    }

    /// Looks up each series of a block.
    #[cold]
    fn number(&mut self, block: &Arc<Block>, key: u64) -> &KnownBlock {
        let (mut uses, mut only_key) = (1, Some(key));
        if let Some(known) = self.blocks.get(&address_of(block)) {
            self.ids_bytes -= known.ids_bytes();
            (uses, only_key) = (known.uses, known.only_key.filter(|only| *only == key));
        }
        let labels = block.labels.get_for(block.labels.count());
        let mut text = Text::default();
        let entries = 0..labels.entries.len() as u32;
        let ids = entries.map(|entry| self.id_of(&labels, entry, key, &mut text));
        let ids: Box<[SeriesId]> = ids.map(|id| id.unwrap_or(UNKNOWN)).collect();
        let unknown = ids.iter().filter(|id| **id == UNKNOWN).count();
        let (is_final, is_mostly_known) = (unknown == 0, 2 * unknown <= ids.len());
        let has_any = ids.iter().any(|id| ![UNKNOWN, DROPPED].contains(id));
        let known = KnownBlock {
            block: Arc::downgrade(block),
            ids: (is_final || has_any).then_some((
                ids,
                Known {
                    text_bytes: labels.bytes.len() as u32,
                    holes: labels.holes.len() as u32,
                    is_mostly_known,
                },
            )),
            only_key: only_key.filter(|_| !is_final),
            uses,
            again_at: match (is_final, only_key.is_some()) {
                (true, _) => 0,
                // A target's own series rarely turn out to be common.
                (false, true) => uses.wrapping_mul(uses).wrapping_add(1),
                // Only another target confirms a series. Of 2, 4 or 8 that take turns, plain
                // doubling would meet the same one each time.
                (false, false) => uses.wrapping_mul(2).wrapping_add(uses.max(1).ilog2()),
            },
        };
        // Sweep before the table grows, so that its size does not depend on regular sweeps.
        if self.blocks.len() == self.blocks.capacity() && uses == 1 {
            self.sweep();
            let more = self.blocks.len();
            self.blocks.reserve(more);
        }
        self.ids_bytes += known.ids_bytes();
        self.blocks
            .entry(address_of(block))
            .insert_entry(known)
            .into_mut()
    }

    /// The number of a series. It gets one if another target has shown it before.
    fn id_of(
        &mut self,
        labels: &BlockLabels,
        entry: u32,
        key: u64,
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
                text.push(label.checked_add(LABEL)?);
            }
        }
        let hash = self.by_hash.hasher().hash_one(&text);
        let [short @ .., _, _] = hash.to_le_bytes();
        if let Some(id) = self.by_hash.get(&short) {
            return self.texts.is(*id, text).then_some(*id);
        }
        let is_full = self.len() >= SERIES_MAX || self.texts.stored_bytes() >= TEXT_BYTES_MAX;
        if is_full || !self.candidates.confirm(hash, key) {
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
    fn copy(&self, entries: Range<usize>, out: &mut Vec<SeriesId>) -> Option<Known> {
        let (ids, known) = self.ids.as_ref()?;
        out.extend_from_slice(ids.get(entries)?);
        Some(*known)
    }

    fn ids_bytes(&self) -> usize {
        self.ids.as_ref().map_or(0, |(ids, _)| size_of_val(&**ids))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::model::{block, map};

    #[test]
    fn every_series_of_a_shared_block_gets_a_number_although_slots_collide() {
        let series = (0..4_000).map(|n| map(&[("__name__", "a"), ("n", &n.to_string())]));
        let block = block(&[], &Vec::from_iter(series), &[]);
        let mut index = Index::default();
        let mut ids = Vec::new();
        for key in 1..=1_000 {
            ids.clear();
            index.look_up(&block, 0..4_000, key, &mut ids);
        }
        assert!(ids.len() == 4_000 && !ids.contains(&UNKNOWN));
        assert_eq!(index.len(), 4_001);
    }

    #[test]
    fn the_second_target_numbers_a_page_however_many_runs_the_first_had() {
        let series = (0..500).map(|n| map(&[("__name__", "a"), ("n", &n.to_string())]));
        let block = block(&[], &Vec::from_iter(series), &[]);
        for runs in [1, 2, 7, 30] {
            let (mut index, mut ids) = (Index::default(), Vec::new());
            for run in 0..runs {
                index.look_up(&block, run..run + 1, 1, &mut ids);
            }
            assert_eq!(index.len(), 1);
            index.look_up(&block, 0..500, 2, &mut ids);
            // Hashes have random keys, and once in a thousand runs two agree in all that is kept.
            assert!(index.len() > 497, "{runs} runs: {}", index.len());
        }
    }

    #[test]
    fn every_series_gets_a_number_when_a_few_targets_take_turns() {
        let series = (0..1_000).map(|n| map(&[("__name__", "a"), ("n", &n.to_string())]));
        let block = block(&[], &Vec::from_iter(series), &[]);
        for targets in 2..=8 {
            let mut index = Index::default();
            let mut ids = Vec::new();
            for key in (1..=targets).cycle().take(20_000) {
                ids.clear();
                index.look_up(&block, 0..1_000, key, &mut ids);
            }
            assert_eq!(index.len(), 1_001, "{targets} targets");
        }
    }
}
