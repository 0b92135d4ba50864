//! Caches loaded values by their offset, within a limit on bytes.

use ahash::AHashMap;

/// A two-generation cache: when the young generation is full, the old one is dropped and the young
/// one takes its place. It holds at most twice `cap_bytes` plus one value.
#[derive(Debug)]
pub(crate) struct Cache<T> {
    young: AHashMap<u32, (T, usize)>,
    old: AHashMap<u32, (T, usize)>,
    young_bytes: usize,
    cap_bytes: usize,
    /// While this is set, nothing is dropped.
    pub(super) is_eviction_paused: bool,
}

impl<T: Clone> Cache<T> {
    /// Creates a cache that keeps two generations of values, each of about `cap_bytes` at most.
    pub(crate) fn new(cap_bytes: usize) -> Self {
        Self {
            young: AHashMap::new(),
            old: AHashMap::new(),
            young_bytes: 0,
            cap_bytes,
            is_eviction_paused: false,
        }
    }

    pub(crate) fn get(&mut self, key: u32) -> Option<T> {
        if let Some((value, _)) = self.young.get(&key) {
            return Some(value.clone());
        }
        let (value, bytes) = self.old.remove(&key)?;
        self.insert(key, value.clone(), bytes);
        Some(value)
    }

    pub(crate) fn insert(&mut self, key: u32, value: T, bytes: usize) {
        if self.young_bytes + bytes > self.cap_bytes && !self.is_eviction_paused {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += bytes;
        if let Some((_, before)) = self.young.insert(key, (value, bytes)) {
            self.young_bytes -= before;
        }
    }

    /// Takes out all values.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = T> {
        self.young_bytes = 0;
        let all = std::mem::take(&mut self.old).into_values();
        let all = all.chain(std::mem::take(&mut self.young).into_values());
        all.map(|(value, _)| value)
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.cap_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_stays_and_the_rest_goes() {
        let mut cache = Cache::new(100);
        for key in 0..1000u32 {
            cache.insert(key, key, 10);
            assert_eq!(cache.get(0), Some(0), "at {key}");
            assert!(cache.young.len() + cache.old.len() <= 21);
        }
        assert_eq!(cache.get(999), Some(999));
        assert_eq!(cache.get(500), None);
    }
}
