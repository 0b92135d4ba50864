//! Recycles the memory of released records for new ones.
//!
//! The pool keeps value vectors and `Arc<Scrape>` allocations (called heads here), so that steady
//! scraping of small targets allocates nothing.

use crate::definition::{Layout, Route, Target, next_id};
use crate::scrape::Scrape;
use ahash::AHashMap;
use std::cell::RefCell;
use std::sync::Arc;

/// The most memory that the pool keeps.
const POOL_BYTES_MAX: usize = 8 << 20;
/// Shrinking the pool leaves at least this many bytes in it.
const POOL_BYTES_MIN: usize = 64 << 10;
/// Vectors in this size range are not pooled: targets of mixed sizes would leave spare vectors of
/// every size, and allocating one is cheap compared with filling it. Larger vectors are pooled,
/// because each allocation would cause an `mmap` and page faults.
const UNPOOLED_BYTES: std::ops::Range<usize> = 9 << 10..512 << 10;
/// The estimated size of an `Arc<Scrape>` allocation, in bytes.
const HEAD_BYTES: usize = 192;

/// One shard's recycled record memory. The WAL fills it and the scraper takes from it.
#[derive(Debug)]
pub struct ScrapePool {
    pooled: RefCell<PooledMemory>,
    /// An empty placeholder record, stored in pooled `Arc<Scrape>` allocations.
    placeholder: Scrape,
}

#[derive(Debug, Default)]
struct PooledMemory {
    /// Value vectors by capacity.
    values: AHashMap<usize, FreeList<Vec<f64>>>,
    /// Spare `Arc<Scrape>` allocations. Each has no other reference and holds the empty placeholder
    /// record.
    heads: FreeList<Arc<Scrape>>,
    bytes: usize,
}

/// The pooled items of one size.
#[derive(Debug)]
struct FreeList<T> {
    items: Vec<T>,
    /// The smallest number of items in the pool since it was last shrunk. That many items were
    /// never needed in that time.
    unused: usize,
}

impl ScrapePool {
    /// An empty pool.
    pub fn new() -> Self {
        let target = Target {
            id: next_id(),
            key: 0,
            labels: Box::default(),
        };
        let route = Route {
            id: next_id(),
            endpoints: Box::default(),
        };
        let layout = Layout {
            id: next_id(),
            runs: Box::default(),
            len: 0,
        };
        Self {
            pooled: RefCell::default(),
            placeholder: Scrape {
                target: Arc::new(target),
                route: Arc::new(route),
                timestamp_ms: 0,
                layout: Arc::new(layout),
                values: Vec::new(),
                stale: Box::default(),
                sides: None,
            },
        }
    }

    /// An empty vector with capacity for `len` values and at most an eighth more.
    pub fn values(&self, len: usize) -> Vec<f64> {
        let capacity = size_class(len);
        let mut kept = self.pooled.borrow_mut();
        let spare = kept.values.get_mut(&capacity).and_then(FreeList::take);
        match spare {
            Some(values) => {
                kept.bytes -= values_bytes(capacity);
                values
            }
            None => Vec::with_capacity(capacity),
        }
    }

    /// Puts a record into an `Arc`, reusing a pooled one if possible.
    pub fn share(&self, scrape: Scrape) -> Arc<Scrape> {
        let head = {
            let mut kept = self.pooled.borrow_mut();
            let head = kept.heads.take();
            kept.bytes -= if head.is_some() { HEAD_BYTES } else { 0 };
            head
        };
        if let Some(mut head) = head
            && let Some(place) = Arc::get_mut(&mut head)
        {
            *place = scrape;
            return head;
        }
        Arc::new(scrape)
    }

    /// Returns a record's memory to the pool if this is the last reference to it.
    pub fn give(&self, mut scrape: Arc<Scrape>) {
        let Some(place) = Arc::get_mut(&mut scrape) else {
            return;
        };
        let values = std::mem::replace(place, self.placeholder.clone()).values;
        let mut kept = self.pooled.borrow_mut();
        if kept.bytes + HEAD_BYTES <= POOL_BYTES_MAX {
            kept.bytes += HEAD_BYTES;
            kept.heads.items.push(scrape);
        }
        let bytes = values_bytes(values.capacity());
        let is_a_size = bytes > 0 && size_class(values.capacity()) == values.capacity();
        if is_a_size && !UNPOOLED_BYTES.contains(&bytes) && kept.bytes + bytes <= POOL_BYTES_MAX {
            let mut values = values;
            values.clear();
            kept.bytes += bytes;
            kept.values
                .entry(values.capacity())
                .or_default()
                .items
                .push(values);
        }
    }

    /// Frees half of the memory unused since the last call, and returns the bytes freed. Call it
    /// every few seconds to release memory left over from a burst.
    pub fn shrink(&self) -> usize {
        let mut kept = self.pooled.borrow_mut();
        let of_values = kept.values.iter();
        let of_values = of_values.map(|(capacity, spare)| values_bytes(*capacity) * spare.unused);
        let unused = of_values.sum::<usize>() + HEAD_BYTES * kept.heads.unused;
        let share = (unused.saturating_sub(POOL_BYTES_MIN) / 2, unused.max(1));
        let mut freed = HEAD_BYTES * kept.heads.shrink(share.0, share.1);
        for (capacity, spare) in &mut kept.values {
            freed += values_bytes(*capacity) * spare.shrink(share.0, share.1);
        }
        kept.values.retain(|_, spare| !spare.items.is_empty());
        kept.bytes -= freed;
        freed
    }

    /// Frees all pooled memory.
    pub fn trim(&self) {
        self.pooled.replace(PooledMemory::default());
    }

    /// The size of the pooled memory.
    pub fn bytes(&self) -> usize {
        self.pooled.borrow().bytes
    }
}

impl<T> FreeList<T> {
    fn take(&mut self) -> Option<T> {
        let taken = self.items.pop()?;
        self.unused = self.unused.min(self.items.len());
        Some(taken)
    }

    /// Frees the fraction `part / whole` of the items unused since the last call, and returns how
    /// many it freed.
    fn shrink(&mut self, part: usize, whole: usize) -> usize {
        let count = (self.unused * part).div_ceil(whole).min(self.unused);
        self.items.truncate(self.items.len() - count);
        self.items.shrink_to(2 * self.items.len());
        self.unused = self.items.len();
        count
    }
}

impl<T> Default for FreeList<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            unused: 0,
        }
    }
}

impl Default for ScrapePool {
    fn default() -> Self {
        Self::new()
    }
}

fn values_bytes(capacity: usize) -> usize {
    capacity * size_of::<f64>()
}

/// Rounds a capacity up to a size class, so that targets can reuse each other's vectors.
fn size_class(len: usize) -> usize {
    let step = 1 << (len.max(64).ilog2() - 3);
    len.next_multiple_of(step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Weak;

    fn scrape(pool: &ScrapePool, len: usize) -> Arc<Scrape> {
        let mut values = pool.values(len);
        values.resize(len, 1.0);
        pool.share(Scrape {
            values,
            ..pool.placeholder.clone()
        })
    }

    #[test]
    fn capacities_are_near_and_stay() {
        for len in 0..10_000 {
            let capacity = size_class(len);
            assert!(capacity >= len && capacity <= len + len / 8 + 8, "{len}");
            assert_eq!(size_class(capacity), capacity);
        }
    }

    #[test]
    fn a_record_that_is_still_read_is_left_alone() {
        let pool = ScrapePool::new();
        let record = scrape(&pool, 100);
        let reader = record.clone();
        pool.give(record);
        assert_eq!(pool.bytes(), 0);
        assert_eq!(reader.values.len(), 100);
        pool.give(reader);
        let again = scrape(&pool, 98);
        assert_eq!(pool.bytes(), 0, "both were used again");
        assert_eq!((again.values.len(), again.values.capacity()), (98, 104));
    }

    #[test]
    fn what_is_kept_is_bounded_and_refers_to_nothing() {
        let pool = ScrapePool::new();
        let layout = Arc::new(Layout::clone(&pool.placeholder.layout));
        let weak: Weak<Layout> = Arc::downgrade(&layout);
        let mut values = pool.values(1_000);
        values.resize(1_000, 0.0);
        pool.give(pool.share(Scrape {
            layout,
            values,
            ..pool.placeholder.clone()
        }));
        assert!(weak.upgrade().is_none());
        let records: Vec<_> = (0..3_000).map(|_| scrape(&pool, 1_000)).collect();
        records.into_iter().for_each(|record| pool.give(record));
        assert!(pool.bytes() <= POOL_BYTES_MAX && pool.bytes() > POOL_BYTES_MAX / 2);
        pool.trim();
        assert_eq!(pool.bytes(), 0);
    }

    /// Simulates a burst after which the pool holds nine times as many records as are still in use.
    fn a_burst(len: usize, count: usize) {
        let pool = ScrapePool::new();
        let used = |count: usize| {
            let records: Vec<_> = (0..count).map(|_| scrape(&pool, len)).collect();
            records.into_iter().for_each(|record| pool.give(record));
        };
        used(9 * count);
        assert_eq!(pool.shrink(), 0, "all of it is new");
        for _ in 0..40 {
            used(count);
            pool.shrink();
        }
        let steady = pool.bytes();
        let needed = count * (size_class(len) * size_of::<f64>() + HEAD_BYTES);
        assert!(steady >= needed, "{steady} of {needed}");
        assert!(steady < needed + POOL_BYTES_MIN + needed / 4, "{steady}");
        used(count);
        assert_eq!(pool.bytes(), steady, "nothing was allocated");
    }

    #[test]
    fn what_a_burst_left_goes_and_what_is_used_stays() {
        a_burst(1_000, 100);
    }

    /// For small records, the `Arc<Scrape>` allocations take at least as much memory as the values.
    #[test]
    fn of_small_records_heads_go_as_well_as_values() {
        for len in [0, 1, 8, 24, 100] {
            a_burst(len, 2_000);
        }
    }
}
