//! Records which nodes performed each scheduled scrape (slot) of the targets that are checked.

use crate::network::NodeId;
use crate::time::Micros;
use crate::views::ViewId;
use crate::world::World;
use std::collections::VecDeque;
use std::ops::Range;

/// One scheduled scrape of one checked target.
#[derive(Debug, Clone)]
pub(crate) struct Slot {
    /// The time for which the scrape is scheduled, in ms since the Unix epoch.
    pub(crate) unix_ms: i64,
    /// The index of the target.
    pub(crate) target: usize,
    /// The scrape's sequence number among the scheduled scrapes of its target.
    pub(crate) number: i64,
    pub(crate) scrapes: Vec<Scrape>,
    /// Every node that any node considered the owner of this scrape, when it was due or later.
    pub(crate) named: Vec<NodeId>,
}

impl Slot {
    /// Records that some node considers `owner` the owner of this scrape.
    pub(crate) fn name(&mut self, owner: NodeId) {
        if !self.named.contains(&owner) {
            self.named.push(owner);
        }
    }
}

/// The record that one node performed a scheduled scrape.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scrape {
    pub(crate) node: NodeId,
    /// The number of times that the node's process had been started.
    pub(crate) life: u32,
    /// The target assignment (view) that the node used for this scrape.
    pub(crate) view: ViewId,
    /// When the scrape was recorded, in true time. Scrapes are recorded in batches, so this can be
    /// later than the scrape.
    pub(crate) at: Micros,
    /// Whether the scrape ran late, in place of one that a crashed node missed.
    pub(crate) is_late: bool,
}

/// The scheduled scrapes that have not been checked yet, in time order.
#[derive(Debug)]
pub(crate) struct Ledger {
    slots: VecDeque<Slot>,
    /// The number of scheduled scrapes already removed from the front of the queue.
    taken: u64,
    /// All scrapes scheduled before this time have been added.
    until_ms: i64,
}

impl Ledger {
    /// Creates an empty record for the scrapes scheduled from `from_ms` on.
    pub(crate) fn new(from_ms: i64) -> Self {
        Self {
            slots: VecDeque::new(),
            taken: 0,
            until_ms: from_ms,
        }
    }

    /// Adds the scrapes scheduled before `until_ms` that have not been added yet.
    pub(crate) fn extend(&mut self, world: &World, until_ms: i64) {
        if until_ms <= self.until_ms {
            return;
        }
        let mut slots = Vec::new();
        for (target, facts) in world.followed().iter().enumerate() {
            let times = facts.slots();
            let mut number = times.number_from(self.until_ms);
            while times.time_ms(number) < until_ms {
                slots.push(Slot {
                    unix_ms: times.time_ms(number),
                    target,
                    number,
                    scrapes: Vec::new(),
                    named: Vec::new(),
                });
                number += 1;
            }
        }
        slots.sort_unstable_by_key(|slot| (slot.unix_ms, slot.target));
        self.slots.extend(slots);
        self.until_ms = until_ms;
    }

    /// The sequence numbers of the scrapes scheduled after `after_ms`, up to and including
    /// `until_ms`.
    pub(crate) fn numbers(&self, after_ms: i64, until_ms: i64) -> Range<u64> {
        let number = |at: i64| {
            let index = self.slots.partition_point(|slot| slot.unix_ms <= at);
            self.taken + index as u64
        };
        let from = number(after_ms);
        from..number(until_ms).max(from)
    }

    /// The scheduled scrape with this sequence number.
    pub(crate) fn slot(&mut self, number: u64) -> Option<&mut Slot> {
        let index = number.checked_sub(self.taken)?;
        self.slots.get_mut(index as usize)
    }

    /// The scrape of `target` that is scheduled at `unix_ms`.
    pub(crate) fn find(&mut self, target: usize, unix_ms: i64) -> Option<&mut Slot> {
        let key = (unix_ms, target);
        let index = self
            .slots
            .binary_search_by_key(&key, |slot| (slot.unix_ms, slot.target))
            .ok()?;
        self.slots.get_mut(index)
    }

    /// Removes and returns the earliest scheduled scrape if it is before `unix_ms`.
    pub(crate) fn take_before(&mut self, unix_ms: i64) -> Option<Slot> {
        if self.slots.front()?.unix_ms >= unix_ms {
            return None;
        }
        self.taken += 1;
        self.slots.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn slots_are_all_there_once() {
        let world = World::new(&mut Random::new(3), 50, 20, 3);
        let mut ledger = Ledger::new(0);
        ledger.extend(&world, 7_000);
        ledger.extend(&world, 5_000);
        ledger.extend(&world, 30_000);
        let expected: usize = world
            .followed()
            .iter()
            .map(|target| (30_000 / target.interval_ms) as usize)
            .sum();
        assert_eq!(ledger.numbers(-1, 30_000), 0..expected as u64);
        let first_half = ledger.numbers(-1, 14_999);
        let mut before = (-1, 0);
        let mut count = 0u64;
        while let Some(slot) = ledger.take_before(15_000) {
            assert!(before < (slot.unix_ms, slot.target));
            before = (slot.unix_ms, slot.target);
            count += 1;
        }
        assert_eq!(0..count, first_half);
        let range = ledger.numbers(14_999, 15_100);
        for number in range {
            let (target, at) = ledger.slot(number).map(|s| (s.target, s.unix_ms)).unwrap();
            assert_eq!(ledger.find(target, at).map(|s| s.target), Some(target));
        }
    }
}
