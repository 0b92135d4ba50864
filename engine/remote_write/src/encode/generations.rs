//! A size-limited cache that keeps recently used entries.

use ahash::AHashMap;

/// A cache that has grown by fewer bytes than this can wait for its regular sweep.
const GROWTH_BYTES_MIN: usize = 2 << 20;

/// An approximate LRU cache with two generations. When the young generation reaches half of the
/// budget, it replaces the old one, whose entries are dropped.
#[derive(Debug)]
pub(crate) struct GenerationalCache<K, V> {
    young: AHashMap<K, (V, usize)>,
    old: AHashMap<K, (V, usize)>,
    young_cost: usize,
    /// `young_cost` after the last sweep.
    swept_cost: usize,
    cost_max: usize,
}

impl<K: std::hash::Hash + Eq + Copy, V: Clone> GenerationalCache<K, V> {
    pub(crate) fn new(cost_max: usize) -> Self {
        Self {
            young: AHashMap::new(),
            old: AHashMap::new(),
            young_cost: 0,
            swept_cost: 0,
            cost_max,
        }
    }

    pub(crate) fn get(&mut self, key: &K) -> Option<V> {
        if let Some((value, _)) = self.young.get(key) {
            return Some(value.clone());
        }
        let (value, cost) = self.old.remove(key)?;
        self.insert(*key, value.clone(), cost);
        Some(value)
    }

    pub(crate) fn insert(&mut self, key: K, value: V, cost: usize) {
        if self.young_cost + cost > self.cost_max / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_cost = 0;
        }
        self.young_cost += cost;
        self.young.insert(key, (value, cost));
    }

    pub(crate) fn remove(&mut self, key: &K) {
        if let Some((_, cost)) = self.young.remove(key) {
            self.young_cost -= cost;
        }
        self.old.remove(key);
    }

    /// Whether it is time for `retain`. A backlog of ever new series fills a cache with dead
    /// entries long before the regular sweep.
    pub(crate) fn has_grown(&self) -> bool {
        self.young_cost > self.swept_cost + GROWTH_BYTES_MIN.max(self.swept_cost / 2)
    }

    pub(crate) fn retain(&mut self, keep: &dyn Fn(&K, &V) -> bool) {
        for generation in [&mut self.young, &mut self.old] {
            generation.retain(|key, (value, _)| keep(key, value));
            let capacity = 2 * generation.len();
            generation.shrink_to(capacity);
        }
        self.young_cost = self.young.values().map(|(_, cost)| cost).sum();
        self.swept_cost = self.young_cost;
    }

    pub(crate) fn update_costs(&mut self, cost_of: &dyn Fn(&V) -> usize) {
        for (value, cost) in self.young.values_mut().chain(self.old.values_mut()) {
            *cost = cost_of(value);
        }
        self.young_cost = self.young.values().map(|(_, cost)| cost).sum();
        self.swept_cost = self.young_cost;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let all = self.young.iter().chain(&self.old);
        all.map(|(key, (value, _))| (key, value))
    }

    /// The total size of all cached values, as given when each was inserted.
    pub(crate) fn cost(&self) -> usize {
        self.young_cost + self.old.values().map(|(_, cost)| cost).sum::<usize>()
    }

    pub(crate) fn clear(&mut self) {
        // Replace the maps instead of clearing them, to free their memory.
        *self = Self::new(self.cost_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_keep_dead_entries_few_and_become_rare_for_live_ones() {
        for (is_live, sweeps_max, bytes_max) in [(false, 50, 3 << 20), (true, 10, 100 << 20)] {
            let mut cache = GenerationalCache::new(256 << 20);
            let mut sweeps = 0;
            for key in 0..1_000 {
                cache.insert(key, (), 100 << 10);
                if cache.has_grown() {
                    cache.retain(&|_, _| is_live);
                    sweeps += 1;
                }
                assert!(cache.cost() <= bytes_max);
            }
            assert!(sweeps <= sweeps_max, "{sweeps}");
        }
    }

    #[test]
    fn generations_are_bounded_and_keep_what_is_used() {
        let mut cache = GenerationalCache::new(10);
        for key in 0..100_u32 {
            cache.insert(key, key, 1);
            assert_eq!(cache.get(&0), Some(0), "used each time, at {key}");
            assert!(cache.young.len() + cache.old.len() <= 10);
        }
        assert_eq!(cache.get(&99), Some(99));
        assert_eq!(cache.get(&50), None);
    }
}
