//! Caches the WAL block of each pushed series, so that its labels are validated, written and
//! relabelled only once. A series that is evicted gets a new block when it is pushed again.
//!
//! A *source* is a tenant's `job` and `instance`. To the WAL and its queues it is a target, so its
//! samples stay in order.
//!
//! A *wire hash* covers a series' tenant, labels and metadata exactly as they were encoded in a
//! request. It lets a series be recognised without parsing its labels.

use crate::metadata::{FamilyKey, family_bytes};
use ahash::{AHashMap, AHashSet};
use hashbrown::HashTable;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Family, Layout, Prefer, Target};
use slab::Slab;
use std::sync::Arc;

/// Blocks are kept small, because a sender splits a source's series between requests at any point,
/// and the compressor can reuse its output only for whole blocks.
const BLOCK_SERIES_MAX: usize = 256;
const BLOCK_BYTES_SOFT_MAX: usize = 1 << 20;
/// A block is evicted if at least half of its series have had no sample for a period of this
/// length.
const EVICTION_PERIOD_MS: u64 = 150_000;
/// A block is *scattered* if its series come in more runs than this, as when their sender has
/// changed its number of queues. New blocks then have the series in their new order.
const RUNS_MAX: usize = 3;
/// Limits the rebuilding of scattered blocks, because some senders keep no order at all. After
/// `FREE_REBUILDS` rebuilds, a series gets a new block only once in this many samples.
const SAMPLES_PER_REBUILD: usize = 32;
const FREE_REBUILDS: usize = 8;
/// Estimates of the memory of a series besides its labels, and of a block with its source. They
/// include what the WAL and the queues keep.
pub(crate) const SERIES_BYTES: usize = 80;
pub(crate) const BLOCK_BYTES: usize = 2_048;
/// The largest cache. It has few enough blocks for a `SeriesPosition` to be packed into 32 bits.
const BYTES_MAX: usize = 16 << 30;

/// A series, by the number of its block and its index in that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SeriesPosition {
    pub(crate) block: u32,
    pub(crate) index: u32,
}

impl SeriesPosition {
    /// Packs the position into 32 bits, which halves the hash table's memory.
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
pub(crate) struct SeriesEntry {
    pub(crate) hash: SeriesHash,
    /// The number of the last request that had a sample of the series.
    pub(crate) request: u32,
    /// Which of the source's records in that request has the series' latest sample.
    pub(crate) record: u32,
}

#[derive(Debug)]
pub(crate) struct Source {
    hash: u128,
    pub(crate) target: Arc<Target>,
    /// The layout of the source's latest record, which is reused if the next has the same series.
    pub(crate) layout: Option<Arc<Layout>>,
    block_count: usize,
    /// The index in `SeriesTable::open` of the block that takes the source's new series.
    open: Option<usize>,
}

#[derive(Debug, Default)]
struct CachedBlock {
    source: u32,
    entries: Vec<SeriesEntry>,
    /// For each series, the hash of its tenant, labels and metadata as they were last encoded. A
    /// series beyond the end of this list has the hash `SeriesHash::low`, which is the case with
    /// sorted labels and no metadata.
    wire_hashes: Vec<u64>,
    /// `None` until the end of the request that has created the block.
    block: Option<Arc<Block>>,
    /// The keys of the families that the series may belong to, but whose metadata had not been
    /// pushed when the block was built.
    missing_families: Vec<FamilyKey>,
    bytes: usize,
    /// The number of the last request that has used the block.
    last_request: u32,
    /// Whether more than one request has used the block.
    is_reused: bool,
    /// How many runs and samples records have taken from the block since the last check of whether
    /// it is scattered.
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
pub(crate) struct SeriesTable {
    positions: HashTable<u32>,
    blocks: Slab<CachedBlock>,
    sources: Slab<Source>,
    source_numbers: AHashMap<u128, usize>,
    open: Vec<OpenBlock>,
    bytes: usize,
    /// The number of the present request, which wraps around.
    pub(crate) request: u32,
    /// The time and the request number at which the current eviction period began.
    period_start: (i64, u32),
    /// Rate-limits the rebuilding of scattered blocks: each rebuild adds `SAMPLES_PER_REBUILD` for
    /// each series, and each pushed sample subtracts one.
    rebuild_debt: usize,
}

fn hash_at(blocks: &Slab<CachedBlock>, packed: u32) -> SeriesHash {
    let place = SeriesPosition::unpacked(packed);
    blocks[place.block as usize].entries[place.index as usize].hash
}

impl SeriesTable {
    pub(crate) fn series(&self) -> usize {
        self.positions.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The series after `previous` in its block, if it has this wire hash. Most senders keep their
    /// order.
    #[inline]
    pub(crate) fn next(&self, previous: SeriesPosition, wire_hash: u64) -> Option<SeriesPosition> {
        let index = previous.index + 1;
        let place = SeriesPosition { index, ..previous };
        self.has_wire_hash(place, wire_hash).then_some(place)
    }

    #[inline]
    pub(crate) fn has_wire_hash(&self, place: SeriesPosition, wire_hash: u64) -> bool {
        let cached = self.blocks.get(place.block as usize);
        cached.and_then(|cached| cached.wire_hash(place.index as usize)) == Some(wire_hash)
    }

    pub(crate) fn find(&self, hash: SeriesHash) -> Option<SeriesPosition> {
        let is_it = |packed: &u32| hash_at(&self.blocks, *packed) == hash;
        self.positions
            .find(hash.low, is_it)
            .copied()
            .map(SeriesPosition::unpacked)
    }

    /// A series' entry, and the number of its source.
    #[inline]
    pub(crate) fn entry(&mut self, place: SeriesPosition) -> (&mut SeriesEntry, u32) {
        let cached = &mut self.blocks[place.block as usize];
        (&mut cached.entries[place.index as usize], cached.source)
    }

    pub(crate) fn source(&mut self, number: u32) -> &mut Source {
        &mut self.sources[number as usize]
    }

    /// Records that a series has arrived with another wire hash. If its metadata has changed, its
    /// block is marked for rebuilding.
    pub(crate) fn update_wire_hash(
        &mut self,
        place: SeriesPosition,
        wire_hash: u64,
        family: Option<Family>,
    ) {
        let cached = &mut self.blocks[place.block as usize];
        let has_changed = cached.set_wire_hash(place.index as usize, wire_hash);
        if let Some(family) = family.filter(|_| has_changed) {
            cached.is_outdated |= !cached
                .block
                .iter()
                .any(|block| block.families.contains(&family));
        }
    }

    /// Adds a series with its encoded labels to the source with `source_hash`. `target` is called
    /// if the source is new.
    pub(crate) fn insert(
        &mut self,
        source_hash: u128,
        target: impl FnOnce() -> Arc<Target>,
        hash: SeriesHash,
        wire_hash: u64,
        labels: &[u8],
        family: Option<Family>,
    ) -> SeriesPosition {
        let number = *self.source_numbers.entry(source_hash).or_insert_with(|| {
            self.sources.insert(Source {
                hash: source_hash,
                target: target(),
                layout: None,
                block_count: 0,
                open: None,
            })
        });
        let source = &mut self.sources[number];
        let index = *source.open.get_or_insert_with(|| {
            source.block_count += 1;
            let number = self.blocks.insert(CachedBlock {
                source: number as u32,
                last_request: self.request,
                ..CachedBlock::default()
            });
            self.open.push(OpenBlock {
                number,
                ..OpenBlock::default()
            });
            self.open.len() - 1
        });
        let open = &mut self.open[index];
        let place = SeriesPosition {
            block: open.number as u32,
            index: open.entries.len() as u32,
        };
        open.bytes.extend_from_slice(labels);
        open.entries.push(BlockEntry {
            bytes_end: open.bytes.len() as u32,
            holes_end: 0,
        });
        let family = family.filter(|new| {
            open.families
                .iter()
                .rev()
                .all(|family| family.name != new.name)
        });
        open.families.extend(family);
        if open.entries.len() == BLOCK_SERIES_MAX || open.bytes.len() > BLOCK_BYTES_SOFT_MAX {
            source.open = None;
        }
        let cached = &mut self.blocks[open.number];
        cached.entries.push(SeriesEntry {
            hash,
            request: self.request.wrapping_sub(1),
            record: 0,
        });
        cached.set_wire_hash(place.index as usize, wire_hash);
        let rehash = |packed: &u32| hash_at(&self.blocks, *packed).low;
        self.positions
            .insert_unique(hash.low, place.packed(), rehash);
        place
    }

    /// Notes that a new series has no family, because none with these keys is known.
    pub(crate) fn note_missing_family(&mut self, place: SeriesPosition, keys: [FamilyKey; 2]) {
        let missing = &mut self.blocks[place.block as usize].missing_families;
        if !missing.ends_with(&keys) {
            missing.extend(keys);
        }
    }

    /// Marks the blocks that were built without one of these families, so that the next sweep
    /// evicts them.
    pub(crate) fn invalidate_for_families(&mut self, keys: &AHashSet<FamilyKey>) {
        for (_, cached) in &mut self.blocks {
            cached.is_outdated |= cached.missing_families.iter().any(|key| keys.contains(key));
        }
    }

    /// Builds the WAL blocks for the current request's new series.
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
            cached.wire_hashes.shrink_to_fit();
            self.bytes += cached.update_size();
            self.sources[cached.source as usize].open = None;
        }
    }

    /// Returns a sealed block for a record that uses a run of `len` of its series. Marks the block
    /// for rebuilding if it is scattered over too many runs.
    pub(crate) fn use_block(&mut self, number: u32, len: u32) -> Arc<Block> {
        let cached = &mut self.blocks[number as usize];
        cached.is_reused |=
            std::mem::replace(&mut cached.last_request, self.request) != self.request;
        cached.runs += 1;
        cached.samples += len as usize;
        self.rebuild_debt = self.rebuild_debt.saturating_sub(len as usize);
        if cached.samples >= cached.entries.len() {
            let has_credit =
                self.rebuild_debt < FREE_REBUILDS * SAMPLES_PER_REBUILD * self.positions.len();
            if cached.runs > RUNS_MAX && has_credit && !cached.is_outdated {
                cached.is_outdated = true;
                self.rebuild_debt += SAMPLES_PER_REBUILD * cached.entries.len();
            }
            cached.runs = 0;
            cached.samples = 0;
        }
        cached
            .block
            .clone()
            .expect("BUG: a block is used before it is sealed")
    }

    /// Compresses the labels, and evicts the blocks that are outdated or mostly unused.
    pub(crate) fn sweep(&mut self, now_ms: i64) {
        let is_over = now_ms.abs_diff(self.period_start.0) >= EVICTION_PERIOD_MS;
        let request = self.request;
        let requests = self.request.wrapping_sub(self.period_start.1);
        let is_live = |entry: &&SeriesEntry| request.wrapping_sub(entry.request) < requests;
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
            self.bytes += cached.update_size();
        }
        outdated.into_iter().for_each(|number| self.remove(number));
        if is_over {
            self.period_start = (now_ms, request);
            let rehash = |packed: &u32| hash_at(&self.blocks, *packed).low;
            self.positions.shrink_to(2 * self.positions.len(), rehash);
        }
    }

    /// Evicts blocks if they take more than `bytes_max`, beginning with those that only one request
    /// has used.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        let bytes_max = bytes_max.min(BYTES_MAX);
        if self.bytes <= bytes_max {
            return;
        }
        let rank = |cached: &CachedBlock| {
            (
                !cached.is_reused,
                self.request.wrapping_sub(cached.last_request),
            )
        };
        let mut all = Vec::from_iter(
            self.blocks
                .iter()
                .map(|(number, cached)| (rank(cached), number)),
        );
        all.sort_unstable();
        // Go well below the limit, or the next request would have to sort again.
        while let Some((_, number)) = all.pop().filter(|_| self.bytes > bytes_max / 8 * 7) {
            self.remove(number);
        }
    }

    fn remove(&mut self, number: usize) {
        let cached = self.blocks.remove(number);
        for (index, entry) in (0..).zip(&cached.entries) {
            let place = SeriesPosition {
                block: number as u32,
                index,
            };
            let found = self
                .positions
                .find_entry(entry.hash.low, |other_place| *other_place == place.packed());
            found.expect("BUG: a series has no place").remove();
        }
        self.bytes -= cached.bytes;
        let source = &mut self.sources[cached.source as usize];
        source.block_count -= 1;
        source.layout = None;
        if source.block_count == 0 {
            self.source_numbers.remove(&source.hash);
            self.sources.remove(cached.source as usize);
        }
    }
}

impl CachedBlock {
    #[inline]
    fn wire_hash(&self, index: usize) -> Option<u64> {
        let usual = || Some(self.entries.get(index)?.hash.low);
        self.wire_hashes.get(index).copied().or_else(usual)
    }

    /// Sets a series' wire hash, and returns whether it has changed.
    fn set_wire_hash(&mut self, index: usize, wire_hash: u64) -> bool {
        if self.wire_hash(index) == Some(wire_hash) {
            return false;
        }
        let missing = self.entries[..=index].iter().skip(self.wire_hashes.len());
        self.wire_hashes.extend(missing.map(|entry| entry.hash.low));
        self.wire_hashes[index] = wire_hash;
        true
    }

    fn update_size(&mut self) -> usize {
        let of_block = |block: &Arc<Block>| {
            block.labels.memory_bytes() + block.families.iter().map(family_bytes).sum::<usize>()
        };
        self.bytes = BLOCK_BYTES
            + SERIES_BYTES * self.entries.len()
            + size_of_val(&*self.missing_families)
            + self.block.as_ref().map_or(0, of_block);
        self.bytes
    }
}
