//! Remembers, in bounded space, the series that only one target has shown so far.
//!
//! A series that is forgotten here gets its number late. Its neighbours are parsed without it
//! meanwhile, and those longer parses stay. So the table has several slots for each hash.

const BUCKETS: usize = 2 << 10;
const SLOTS: usize = 8;

/// Parts of a series' hash and of its target's key. In an empty slot both are 0.
#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    series: u16,
    target: u16,
}

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// In each, the latest series comes first and empty slots come last.
    buckets: Vec<[Slot; SLOTS]>,
}

impl Candidates {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&self.buckets[..])
    }

    /// Returns whether a target with another key has shown the series with this hash. If not, the
    /// series is remembered.
    pub(super) fn confirm(&mut self, hash: u64, key: u64) -> bool {
        self.buckets.resize(BUCKETS, Default::default());
        let bucket = &mut self.buckets[hash as usize % BUCKETS];
        let series = ((hash >> 48) as u16).max(1);
        let target = ((key ^ key >> 32) as u16).max(1);
        match bucket.iter().position(|slot| slot.series == series) {
            Some(at) if bucket[at].target != target => {
                bucket.copy_within(at + 1.., at);
                bucket[SLOTS - 1] = Slot::default();
                return true;
            }
            // If a large page could push out its own series, none would wait for a second target.
            None if bucket[SLOTS - 1].target != target => {
                bucket.copy_within(..SLOTS - 1, 1);
                bucket[0] = Slot { series, target };
            }
            _ => {}
        }
        false
    }
}
