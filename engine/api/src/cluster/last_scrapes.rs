//! Finds the last scrapes of a million targets by key.

use hashbrown::HashTable;
use ringscrape_shard::internal::questions::LastScrape;
use ringscrape_target::CompactTarget;

/// The last scrapes of targets. The list stays as the shards made it, because an index into it
/// takes a fifth of the memory of a map, and touching new memory is most of the cost.
#[derive(Default)]
pub(crate) struct LastScrapes {
    all: Vec<(u64, LastScrape)>,
    /// The places in `all`, by the hash of the key.
    index: HashTable<u32>,
    hasher: ahash::RandomState,
}

impl LastScrapes {
    /// `own` are this node's, each key once. `reported` are those of other nodes. Two nodes know a
    /// moving target; the later scrape wins.
    pub(crate) fn new(
        own: Vec<(u64, LastScrape)>,
        reported: impl ExactSizeIterator<Item = (u64, LastScrape)>,
    ) -> Self {
        let mut this = Self {
            index: HashTable::with_capacity(own.len() + reported.len()),
            all: own,
            ..Self::default()
        };
        (0..this.all.len()).for_each(|place| this.add_to_index(place));
        for (key, last) in reported {
            match this.place_of(key) {
                Some(place) if this.all[place].1.at_ms() > last.at_ms() => {}
                Some(place) => this.all[place].1 = last,
                None => {
                    this.all.push((key, last));
                    this.add_to_index(this.all.len() - 1);
                }
            }
        }
        this
    }

    fn add_to_index(&mut self, place: usize) {
        let hash_at = |place: &u32| self.hasher.hash_one(self.all[*place as usize].0);
        let place = place as u32;
        self.index.insert_unique(hash_at(&place), place, hash_at);
    }

    #[inline]
    fn place_of(&self, key: u64) -> Option<usize> {
        let has_key = |place: &u32| self.all[*place as usize].0 == key;
        let found = self.index.find(self.hasher.hash_one(key), has_key);
        found.map(|place| *place as usize)
    }

    #[inline]
    pub(crate) fn get(&self, key: u64) -> Option<LastScrape> {
        self.place_of(key).map(|place| self.all[place].1)
    }

    /// Looks up many targets in a row, so that the CPU waits for their memory at once.
    pub(crate) fn of_each(&self, targets: &[&CompactTarget]) -> Vec<Option<LastScrape>> {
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
        let all = LastScrapes::new(own.collect(), reported.into_iter());
        let found = Vec::from_iter((1..=6).map(|key| Some(all.get(key)?.health)));
        let expected = [Some(Up), Some(Up), Some(Down), Some(Up), Some(Down), None];
        assert_eq!(found, expected);
    }
}
