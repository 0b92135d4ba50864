//! Looks up the last scrape of a target by its key, efficiently even for a million targets.

use hashbrown::HashTable;
use ringscrape_shard::internal::requests::LastScrape;
use ringscrape_target::CompactTarget;

/// The last scrapes of targets, indexed by target key. The shards' list is indexed instead of
/// copied into a map, because the index takes a fifth of the memory, and touching new memory is
/// most of the cost.
#[derive(Default)]
pub(crate) struct LastScrapeIndex {
    scrapes: Vec<(u64, LastScrape)>,
    /// Positions in `scrapes`, by the hash of the target key.
    index: HashTable<u32>,
    hasher: ahash::RandomState,
}

impl LastScrapeIndex {
    /// Indexes this node's last scrapes (`own`, without duplicate keys) and those `reported` by
    /// other nodes. A target that is moving is known to two nodes; the later scrape wins.
    pub(crate) fn new(
        own: Vec<(u64, LastScrape)>,
        reported: impl ExactSizeIterator<Item = (u64, LastScrape)>,
    ) -> Self {
        let mut this = Self {
            index: HashTable::with_capacity(own.len() + reported.len()),
            scrapes: own,
            ..Self::default()
        };
        (0..this.scrapes.len()).for_each(|position| this.add_to_index(position));
        for (key, last) in reported {
            match this.position_of(key) {
                Some(position) if this.scrapes[position].1.at_ms() > last.at_ms() => {}
                Some(position) => this.scrapes[position].1 = last,
                None => {
                    this.scrapes.push((key, last));
                    this.add_to_index(this.scrapes.len() - 1);
                }
            }
        }
        this
    }

    fn add_to_index(&mut self, position: usize) {
        let hash_at = |position: &u32| self.hasher.hash_one(self.scrapes[*position as usize].0);
        let position = position as u32;
        self.index
            .insert_unique(hash_at(&position), position, hash_at);
    }

    #[inline]
    fn position_of(&self, key: u64) -> Option<usize> {
        let has_key = |position: &u32| self.scrapes[*position as usize].0 == key;
        let found = self.index.find(self.hasher.hash_one(key), has_key);
        found.map(|position| *position as usize)
    }

    #[inline]
    pub(crate) fn get(&self, key: u64) -> Option<LastScrape> {
        self.position_of(key)
            .map(|position| self.scrapes[position].1)
    }

    /// Looks up many targets in one loop, so that their cache misses overlap.
    pub(crate) fn get_many(&self, targets: &[&CompactTarget]) -> Vec<Option<LastScrape>> {
        Vec::from_iter(targets.iter().map(|target| self.get(target.key.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Health::{Down, Up};

    #[test]
    fn the_later_scrape_of_a_moving_target_wins() {
        let at = |health, at_ms| LastScrape::new(health, at_ms, 0.25);
        let own = (1..=4).map(|key| (key, at(Up, Some(10))));
        let reported = [(2, Some(9)), (3, Some(11)), (4, None), (5, Some(1))];
        let reported = reported.map(|(key, at_ms)| (key, at(Down, at_ms)));
        let all = LastScrapeIndex::new(own.collect(), reported.into_iter());
        let found = Vec::from_iter((1..=6).map(|key| Some(all.get(key)?.health)));
        let expected = [Some(Up), Some(Up), Some(Down), Some(Up), Some(Down), None];
        assert_eq!(found, expected);
    }
}
