//! Remembers the block of each pushed series, so that its labels are checked, logged and relabelled
//! only once. It is a cache: a series that is forgotten gets a new block.
//!
//! A *source* is a tenant's `job` and `instance`. To the log and its queues it is a target, so its
//! samples stay in order.

use crate::metadata::{FamilyKey, family_bytes};
use ahash::{AHashMap, AHashSet};
use hashbrown::HashTable;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Family, Layout, Prefer, Target};
use slab::Slab;
use std::sync::Arc;

/// Requests divide a source's series at any point, and the compressor records only whole blocks.
const BLOCK_SERIES_MAX: usize = 256;
const BLOCK_BYTES_SOFT: usize = 1 << 20;
/// A block is forgotten if most of its series have had no sample within such a period.
const PERIOD_MS: u64 = 150_000;
/// A block is *scattered* if its series come in more runs than this, as when their sender has
/// changed its number of queues. New blocks then have the series in their new order.
const RUNS_MAX: usize = 3;
/// Some senders keep no order. So after a few times, a series gets a new block only once in this
/// many samples.
const SAMPLES_PER_RENEWAL: usize = 32;
const FREE_RENEWALS: usize = 8;
/// Estimates of the memory of a series besides its labels, and of a block with its source. They
/// include what the log and the queues keep.
pub(crate) const SERIES_BYTES: usize = 80;
pub(crate) const BLOCK_BYTES: usize = 2_048;
/// A cache of this size has so few blocks that their places can be packed.
const BYTES_MAX: usize = 16 << 30;

/// A series, by the number of its block and its index in that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) block: u32,
    pub(crate) index: u32,
}

impl Place {
    /// The form for the hash table, which takes half the memory.
    fn packed(self) -> u32 {
        self.block * BLOCK_SERIES_MAX as u32 + self.index
    }

    fn unpacked(packed: u32) -> Self {
        Self {
            block: packed / BLOCK_SERIES_MAX as u32,
            index: packed % BLOCK_SERIES_MAX as u32,
        }
    }
}

/// The hash of a series' tenant and sorted labels. With a random key, 96 bits do not collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(Rust, packed(4))]
pub(crate) struct SeriesHash {
    low: u64,
    high: u32,
}

impl From<u128> for SeriesHash {
    fn from(hash: u128) -> Self {
        Self {
            low: hash as u64,
            high: (hash >> 64) as u32,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) hash: SeriesHash,
    /// The last request with a sample, and which of its source's records there has the latest.
    pub(crate) request: u32,
    pub(crate) record: u32,
}

#[derive(Debug)]
pub(crate) struct Source {
    hash: u128,
    pub(crate) target: Arc<Target>,
    /// That of its latest record.
    pub(crate) layout: Option<Arc<Layout>>,
    blocks: usize,
    /// The index in `Table::open` of the block that takes its new series.
    open: Option<usize>,
}

#[derive(Debug, Default)]
struct Cached {
    source: u32,
    entries: Vec<Entry>,
    /// The *spellings*: the hashes of tenant, labels and metadata as they came last. Those that
    /// are missing at the end equal `SeriesHash::low`, as with sorted labels and no metadata.
    spellings: Vec<u64>,
    /// `None` until the end of the request that has brought it.
    block: Option<Arc<Block>>,
    /// The families that its series may have, but which had not been pushed yet.
    lacking: Vec<FamilyKey>,
    bytes: usize,
    /// The last request that has used it, and whether that is a later one than the first.
    used: u32,
    is_reused: bool,
    /// The runs and samples that records have had of it lately.
    runs: usize,
    samples: usize,
    is_older_than_period: bool,
    is_outdated: bool,
}

#[derive(Debug, Default)]
struct OpenBlock {
    number: usize,
    bytes: Vec<u8>,
    entries: Vec<BlockEntry>,
    families: Vec<Family>,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    places: HashTable<u32>,
    blocks: Slab<Cached>,
    sources: Slab<Source>,
    source_numbers: AHashMap<u128, usize>,
    open: Vec<OpenBlock>,
    bytes: usize,
    /// The number of the present request, which wraps around.
    pub(crate) request: u32,
    /// The time and the request with which this period has begun.
    period: (i64, u32),
    /// The samples that have yet to pay for the scattered blocks that were forgotten.
    debt: usize,
}

fn hash_at(blocks: &Slab<Cached>, packed: u32) -> SeriesHash {
    let place = Place::unpacked(packed);
    blocks[place.block as usize].entries[place.index as usize].hash
}

impl Table {
    pub(crate) fn series(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The series after `previous`, if it has this spelling. Most senders keep their order.
    #[inline]
    pub(crate) fn next(&self, previous: Place, spelling: u64) -> Option<Place> {
        let index = previous.index + 1;
        let place = Place { index, ..previous };
        self.has_spelling(place, spelling).then_some(place)
    }

    #[inline]
    pub(crate) fn has_spelling(&self, place: Place, spelling: u64) -> bool {
        let cached = self.blocks.get(place.block as usize);
        cached.and_then(|cached| cached.spelling(place.index as usize)) == Some(spelling)
    }

    pub(crate) fn find(&self, hash: SeriesHash) -> Option<Place> {
        let is_it = |packed: &u32| hash_at(&self.blocks, *packed) == hash;
        self.places
            .find(hash.low, is_it)
            .copied()
            .map(Place::unpacked)
    }

    /// A series' entry, and the number of its source.
    #[inline]
    pub(crate) fn entry(&mut self, place: Place) -> (&mut Entry, u32) {
        let cached = &mut self.blocks[place.block as usize];
        (&mut cached.entries[place.index as usize], cached.source)
    }

    pub(crate) fn source(&mut self, number: u32) -> &mut Source {
        &mut self.sources[number as usize]
    }

    /// Notes that a series has come in another spelling. Other metadata needs a new block.
    pub(crate) fn respell(&mut self, place: Place, spelling: u64, family: Option<Family>) {
        let cached = &mut self.blocks[place.block as usize];
        let has_changed = cached.set_spelling(place.index as usize, spelling);
        if let Some(family) = family.filter(|_| has_changed) {
            cached.is_outdated |= !cached
                .block
                .iter()
                .any(|own| own.families.contains(&family));
        }
    }

    /// Adds a series with its encoded labels to the source that has this hash.
    pub(crate) fn insert(
        &mut self,
        (source_hash, target): (u128, impl FnOnce() -> Arc<Target>),
        (hash, spelling): (SeriesHash, u64),
        labels: &[u8],
        family: Option<Family>,
    ) -> Place {
        let number = *self.source_numbers.entry(source_hash).or_insert_with(|| {
            self.sources.insert(Source {
                hash: source_hash,
                target: target(),
                layout: None,
                blocks: 0,
                open: None,
            })
        });
        let source = &mut self.sources[number];
        let index = *source.open.get_or_insert_with(|| {
            source.blocks += 1;
            let number = self.blocks.insert(Cached {
                source: number as u32,
                used: self.request,
                ..Cached::default()
            });
            self.open.push(OpenBlock {
                number,
                ..OpenBlock::default()
            });
            self.open.len() - 1
        });
        let open = &mut self.open[index];
        let place = Place {
            block: open.number as u32,
            index: open.entries.len() as u32,
        };
        open.bytes.extend_from_slice(labels);
        open.entries.push(BlockEntry {
            bytes_end: open.bytes.len() as u32,
            holes_end: 0,
        });
        let family =
            family.filter(|new| open.families.iter().rev().all(|own| own.name != new.name));
        open.families.extend(family);
        if open.entries.len() == BLOCK_SERIES_MAX || open.bytes.len() > BLOCK_BYTES_SOFT {
            source.open = None;
        }
        let cached = &mut self.blocks[open.number];
        cached.entries.push(Entry {
            hash,
            request: self.request.wrapping_sub(1),
            record: 0,
        });
        cached.set_spelling(place.index as usize, spelling);
        let rehash = |packed: &u32| hash_at(&self.blocks, *packed).low;
        self.places.insert_unique(hash.low, place.packed(), rehash);
        place
    }

    /// Notes that a new series has no family, because none with these keys is known.
    pub(crate) fn note_lacking(&mut self, place: Place, keys: [FamilyKey; 2]) {
        let lacking = &mut self.blocks[place.block as usize].lacking;
        if !lacking.ends_with(&keys) {
            lacking.extend(keys);
        }
    }

    /// Has the next sweep forget the blocks that lack one of these families.
    pub(crate) fn renew_for(&mut self, keys: &AHashSet<FamilyKey>) {
        for (_, cached) in &mut self.blocks {
            cached.is_outdated |= cached.lacking.iter().any(|key| keys.contains(key));
        }
    }

    /// Makes the blocks of the present request's new series.
    pub(crate) fn seal(&mut self) {
        for open in std::mem::take(&mut self.open) {
            let cached = &mut self.blocks[open.number];
            let labels = BlockLabels {
                bytes: open.bytes.into(),
                entries: open.entries.into(),
                holes: Box::default(),
            };
            cached.block = Some(Block::new(labels, open.families.into()));
            cached.entries.shrink_to_fit();
            cached.spellings.shrink_to_fit();
            self.bytes += cached.measure();
            self.sources[cached.source as usize].open = None;
        }
    }

    /// Returns a sealed block, of which a record has a run of `len` series.
    pub(crate) fn use_block(&mut self, number: u32, len: u32) -> Arc<Block> {
        let cached = &mut self.blocks[number as usize];
        cached.is_reused |= std::mem::replace(&mut cached.used, self.request) != self.request;
        cached.runs += 1;
        cached.samples += len as usize;
        self.debt = self.debt.saturating_sub(len as usize);
        if cached.samples >= cached.entries.len() {
            let has_credit = self.debt < FREE_RENEWALS * SAMPLES_PER_RENEWAL * self.places.len();
            if cached.runs > RUNS_MAX && has_credit && !cached.is_outdated {
                cached.is_outdated = true;
                self.debt += SAMPLES_PER_RENEWAL * cached.entries.len();
            }
            (cached.runs, cached.samples) = (0, 0);
        }
        cached
            .block
            .clone()
            .expect("BUG: a block is used before it is sealed")
    }

    /// Compresses the labels, and forgets the blocks that no longer fit what is pushed.
    pub(crate) fn sweep(&mut self, now_ms: i64) {
        let is_over = now_ms.abs_diff(self.period.0) >= PERIOD_MS;
        let (request, requests) = (self.request, self.request.wrapping_sub(self.period.1));
        let is_live = |entry: &&Entry| request.wrapping_sub(entry.request) < requests;
        let mut outdated = Vec::new();
        self.bytes = 0;
        for (number, cached) in &mut self.blocks {
            if is_over && std::mem::replace(&mut cached.is_older_than_period, true) {
                let live = cached.entries.iter().filter(is_live).count();
                cached.is_outdated |= 2 * live <= cached.entries.len();
            }
            match &cached.block {
                Some(block) if !cached.is_outdated => _ = block.labels.compress(Prefer::Speed),
                _ => outdated.push(number),
            }
            self.bytes += cached.measure();
        }
        outdated.into_iter().for_each(|number| self.remove(number));
        if is_over {
            self.period = (now_ms, request);
            let rehash = |packed: &u32| hash_at(&self.blocks, *packed).low;
            self.places.shrink_to(2 * self.places.len(), rehash);
        }
    }

    /// Forgets blocks if they take more than `bytes_max`, first those that came only once.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        let bytes_max = bytes_max.min(BYTES_MAX);
        if self.bytes <= bytes_max {
            return;
        }
        let rank = |own: &Cached| (!own.is_reused, self.request.wrapping_sub(own.used));
        let mut all = Vec::from_iter(self.blocks.iter().map(|(number, own)| (rank(own), number)));
        all.sort_unstable();
        // Leave room, or the next request would have to sort again.
        while let Some((_, number)) = all.pop().filter(|_| self.bytes > bytes_max / 8 * 7) {
            self.remove(number);
        }
    }

    fn remove(&mut self, number: usize) {
        let cached = self.blocks.remove(number);
        for (index, entry) in (0..).zip(&cached.entries) {
            let place = Place {
                block: number as u32,
                index,
            };
            let found = self
                .places
                .find_entry(entry.hash.low, |own| *own == place.packed());
            found.expect("BUG: a series has no place").remove();
        }
        self.bytes -= cached.bytes;
        let source = &mut self.sources[cached.source as usize];
        (source.blocks, source.layout) = (source.blocks - 1, None);
        if source.blocks == 0 {
            self.source_numbers.remove(&source.hash);
            self.sources.remove(cached.source as usize);
        }
    }
}

impl Cached {
    #[inline]
    fn spelling(&self, index: usize) -> Option<u64> {
        let usual = || Some(self.entries.get(index)?.hash.low);
        self.spellings.get(index).copied().or_else(usual)
    }

    /// Returns whether the series had another one.
    fn set_spelling(&mut self, index: usize, spelling: u64) -> bool {
        if self.spelling(index) == Some(spelling) {
            return false;
        }
        let lacking = self.entries[..=index].iter().skip(self.spellings.len());
        self.spellings.extend(lacking.map(|entry| entry.hash.low));
        self.spellings[index] = spelling;
        true
    }

    fn measure(&mut self) -> usize {
        let of_block = |own: &Arc<Block>| {
            own.labels.memory_bytes() + own.families.iter().map(family_bytes).sum::<usize>()
        };
        self.bytes = BLOCK_BYTES
            + SERIES_BYTES * self.entries.len()
            + size_of_val(&*self.lacking)
            + self.block.as_ref().map_or(0, of_block);
        self.bytes
    }
}
