//! Finds the pushed records that may be in flight together.
//!
//! A remote write client divides each scrape among its requests, so most batches share a target
//! with the previous batch. A *round* is a run of a target's records in which no series occurs
//! twice. Its records can be sent in any order, like the parts of one record. A scraped record is a
//! round of its own.

use crate::encode::derive::Deriver;
use crate::encode::generations::GenerationalCache;
use crate::encode::labels::SeriesLabels;
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::definition::{Block, Id, Route};
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::{Arc, Weak};
use xxhash_rust::xxh3::xxh3_64;

/// When all rounds together have this many series, they are ended to bound memory.
const SERIES_MAX: usize = 400_000;
const HASHES_BYTES_MAX: usize = 32 << 20;
/// An estimate of a cached block's memory besides its hashes.
const BLOCK_BYTES: usize = 96;

/// The hash can be short, because a collision only ends a round early.
type SeriesHash = u32;

/// The hash of the series that write relabelling drops, and of no other.
const DROPPED: SeriesHash = 0;

/// The hashes of pushed blocks' labels as they are sent. A series can be in several blocks, and
/// write relabelling can make one series of several.
#[derive(Debug)]
pub(super) struct SeriesHashes(GenerationalCache<Id, (Weak<Block>, Arc<[SeriesHash]>)>);

impl SeriesHashes {
    pub(super) fn new() -> Self {
        Self(GenerationalCache::new(HASHES_BYTES_MAX))
    }

    /// The series of a record that write relabelling keeps.
    pub(super) fn of(&mut self, scrape: &Scrape, deriver: &mut Deriver) -> Vec<SeriesHash> {
        let mut own = Vec::with_capacity(scrape.values.len());
        for run in &scrape.layout.runs {
            let all = match self.0.get(&run.block.id) {
                Some((_, all)) => all,
                None => self.add(&run.block, scrape, deriver),
            };
            own.extend(
                all.get(run.from as usize..run.to as usize)
                    .unwrap_or_default(),
            );
        }
        own.retain(|hash| *hash != DROPPED);
        own
    }

    fn add(
        &mut self,
        block: &Arc<Block>,
        scrape: &Scrape,
        deriver: &mut Deriver,
    ) -> Arc<[SeriesHash]> {
        if self.0.has_grown() {
            self.sweep();
        }
        let target = deriver.shared_target(&scrape.target);
        let relabelled = deriver.relabelled(block, &target);
        let labels = relabelled.as_ref().unwrap_or(block).labels.peek();
        let mut sent = Vec::new();
        let hash = |index| {
            sent.clear();
            labels.put(index, &target.labels, &mut sent);
            match sent.is_empty() {
                true => DROPPED,
                false => (xxh3_64(&sent) as SeriesHash).max(DROPPED + 1),
            }
        };
        let hashes: Arc<[SeriesHash]> = (0..labels.count()).map(hash).collect();
        let cached = (Arc::downgrade(block), hashes.clone());
        self.0
            .insert(block.id, cached, BLOCK_BYTES + size_of_val(&*hashes));
        hashes
    }

    pub(super) fn sweep(&mut self) {
        self.0.retain(&|_, (block, _)| block.strong_count() > 0);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.cost()
    }
}

#[derive(Debug, Default)]
struct Round {
    first: Position,
    last: Option<Position>,
    /// The series of its last record. Most rounds get no other, so these are not in a set yet.
    latest: Vec<SeriesHash>,
    earlier: AHashSet<SeriesHash>,
}

impl Round {
    fn len(&self) -> usize {
        self.latest.len() + self.earlier.len()
    }

    fn has_any(&mut self, series: &[SeriesHash]) -> bool {
        self.earlier.extend(self.latest.drain(..));
        series.iter().any(|hash| self.earlier.contains(hash))
    }
}

/// The latest round of some targets. Forgetting one only ends it early.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    by_target: AHashMap<u64, Round>,
    series: usize,
}

impl Rounds {
    /// Returns the position of the first record in `entry`'s round. `entry` must be its target's
    /// next record, or the same as in the previous call.
    #[inline]
    pub(super) fn round_of(
        &mut self,
        entry: &Entry,
        series: impl FnOnce() -> Vec<SeriesHash>,
    ) -> Position {
        match entry.scrape.route.has(Route::PUSHED) {
            true => self.of_pushed(entry, series),
            false => entry.position,
        }
    }

    fn of_pushed(&mut self, entry: &Entry, series: impl FnOnce() -> Vec<SeriesHash>) -> Position {
        let key = entry.scrape.target.key;
        match self.by_target.get(&key) {
            Some(round) if round.last == Some(entry.position) => return round.first,
            _ if self.series > SERIES_MAX => *self = Self::default(),
            _ => {}
        }
        let round = self.by_target.entry(key).or_default();
        let before = round.last.replace(entry.position);
        let own = series();
        self.series -= round.len();
        let follows = before.is_some_and(|before| before < entry.position);
        if !follows || round.has_any(&own) {
            round.first = entry.position;
            round.earlier = AHashSet::new();
        }
        round.latest = own;
        self.series += round.len();
        round.first
    }

    pub(super) fn memory_bytes(&self) -> usize {
        2 * size_of::<SeriesHash>() * self.series + size_of::<Round>() * self.by_target.capacity()
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.by_target.retain(|key, _| is_kept(*key));
        self.series = self.by_target.values().map(Round::len).sum();
    }
}
