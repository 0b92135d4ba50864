//! Maps the key of a series to its state, in about 50 bytes per series.
//!
//! States are stored in chunks in insertion order, so they never move when the table grows. The
//! index uses open addressing, with one tag byte and one u32 per slot. Senders repeat the order of
//! the scrape, so a lookup first tries the states that follow the previous hit.

use super::labels::Class;

/// The hash of a series' encoded labels. With 64 bits, the chance of any collision among a million
/// series is 3e-8.
pub(super) type Key = u64;

/// The verifier's state for one series. Times are offsets in ms from the verifier's `base_ms`, and
/// 0 means that a time is not set.
#[derive(Clone, Copy, Default)]
pub(super) struct Series {
    pub(super) key: Key,
    /// The hash of the series' labels, from which its expected values are computed. For a
    /// recorded series, its index in the program's series.
    pub(super) identity: u64,
    /// The time of the first sample since the series appeared or reappeared.
    pub(super) first: u32,
    /// The time of the last sample that was not a staleness marker.
    pub(super) last: u32,
    /// The time of the last staleness marker. Valid only while the series is stale (flag `ENDED`).
    pub(super) marked: u32,
    /// The number of samples since the series appeared or reappeared, without staleness markers.
    pub(super) samples: u32,
    pub(super) target: u32,
    /// The last sample's position in the target's repeating cycle of responses. Valid only if that
    /// position is known (flag `PLACED`).
    pub(super) place: u8,
    pub(super) class: Class,
    pub(super) flags: u8,
}

const _: () = assert!(size_of::<Series>() == 40);

const CHUNK: usize = 4096;
/// Series usually arrive in the order in which they were inserted. So a lookup first tries this
/// many entries after the previous hit, and only then the hash index.
const AHEAD: usize = 4;

/// The states of all series.
pub(super) struct Table {
    chunks: Vec<Box<[Series]>>,
    len: usize,
    tags: Vec<u8>,
    slots: Vec<u32>,
    last: usize,
}

impl Table {
    pub(super) fn new() -> Table {
        Table {
            chunks: Vec::new(),
            len: 0,
            tags: vec![0; 1024],
            slots: vec![0; 1024],
            last: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Bytes that the table holds on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        self.chunks.len() * CHUNK * size_of::<Series>() + self.slots.len() * 5
    }

    pub(super) fn get(&self, index: usize) -> &Series {
        &self.chunks[index / CHUNK][index % CHUNK]
    }

    pub(super) fn get_mut(&mut self, index: usize) -> &mut Series {
        &mut self.chunks[index / CHUNK][index % CHUNK]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Series> {
        self.chunks.iter().flatten().take(self.len)
    }

    /// The index of the series with this key.
    pub(super) fn find(&mut self, key: Key) -> Option<usize> {
        for index in self.last + 1..(self.last + 1 + AHEAD).min(self.len) {
            if self.get(index).key == key {
                self.last = index;
                return Some(index);
            }
        }
        let mask = self.slots.len() - 1;
        let mut slot = key as usize & mask;
        while self.tags[slot] != 0 {
            if self.tags[slot] == tag(key) {
                let index = self.slots[slot] as usize;
                if self.get(index).key == key {
                    self.last = index;
                    return Some(index);
                }
            }
            slot = (slot + 1) & mask;
        }
        None
    }

    /// Adds a series that is not in the table yet. The table holds at most 2^32 series.
    pub(super) fn insert(&mut self, series: Series) -> usize {
        if (self.len + 1) * 4 > self.slots.len() * 3 {
            self.grow();
        }
        let index = self.len;
        if index.is_multiple_of(CHUNK) {
            self.chunks
                .push(vec![Series::default(); CHUNK].into_boxed_slice());
        }
        self.len += 1;
        *self.get_mut(index) = series;
        self.place(series.key, index as u32);
        self.last = index;
        index
    }

    fn place(&mut self, key: Key, index: u32) {
        let mask = self.slots.len() - 1;
        let mut slot = key as usize & mask;
        while self.tags[slot] != 0 {
            slot = (slot + 1) & mask;
        }
        self.tags[slot] = tag(key);
        self.slots[slot] = index;
    }

    fn grow(&mut self) {
        let size = self.slots.len() * 2;
        self.tags = vec![0; size];
        self.slots = vec![0; size];
        for index in 0..self.len {
            self.place(self.get(index).key, index as u32);
        }
    }
}

/// The byte that the hash index stores to rule out most mismatches: the upper bits of the key,
/// never 0.
fn tag(key: Key) -> u8 {
    (key >> 56) as u8 | 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashMap;

    proptest! {
        /// Compares the table with a `HashMap`, using few distinct keys with colliding low bits.
        #[test]
        fn like_a_map(keys in proptest::collection::vec((0..40u64, 0..3u64), 0..4000)) {
            let mut table = Table::new();
            let mut model = HashMap::new();
            for (low, high) in keys {
                let key = low | high << 56;
                let found = table.find(key);
                prop_assert_eq!(found, model.get(&key).copied());
                if found.is_none() {
                    let index = table.insert(Series { key, ..Series::default() });
                    model.insert(key, index);
                }
            }
            prop_assert_eq!(table.len(), model.len());
        }
    }

    #[test]
    fn grows_and_stays_lean() {
        let mut table = Table::new();
        let keys = 0..200_000u64;
        let key = |i: u64| crate::scheme::identity(i);
        for i in keys.clone() {
            assert_eq!(table.find(key(i)), None);
            table.insert(Series {
                key: key(i),
                ..Series::default()
            });
        }
        for i in keys.rev() {
            assert_eq!(table.find(key(i)), Some(i as usize));
        }
        assert_eq!(table.iter().count(), 200_000);
        assert!(
            table.heap_bytes() < 200_000 * 60,
            "{}",
            table.heap_bytes() / 200_000
        );
    }
}
