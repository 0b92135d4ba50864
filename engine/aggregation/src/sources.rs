//! Remembers the targets that bring a rule's inputs, and the time for which each counts here.

use crate::baseline::Baseline;
use crate::plan::Plan;
use crate::round_up;
use ahash::AHashMap;
use serde::{Deserialize, Serialize};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// One stay of a target on this node. An input refers to the source that has scraped it last.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) key: u64,
    pub(crate) interval_ms: i64,
    /// The timestamps of the last scrape on any node, and of the last one that failed.
    pub(crate) last_ms: i64,
    pub(crate) down_ms: i64,
    pub(crate) baseline: Baseline,
    /// Whether another node may have counted it up to values that are not known here.
    pub(crate) lacks_past: bool,
    /// When it came without a handover, if another node may have scraped it. Series that it lacked
    /// then may be old ones.
    pub(crate) taken_ms: Option<i64>,
    /// The timestamp of the first successful scrape without a past, and its values by input.
    pub(crate) opening: Option<(i64, Vec<(u64, f64)>)>,
    /// It counts in the intervals that end after `from_ms`, and not after `left_ms`.
    pub(crate) from_ms: i64,
    pub(crate) left_ms: Option<i64>,
    /// A later time from which it counts in `sum`, see `Takeovers`.
    pub(crate) sum_from_ms: i64,
    /// When it was given up without a handover.
    pub(crate) dropped_ms: Option<i64>,
    /// The timestamp of the staleness markers that are going to be logged, and whether series with
    /// timestamps of their own get some too.
    pub(crate) removed: Option<(i64, bool)>,
    /// Whether the ids of its inputs have its key in place of its labels, as `f3ba5ddf` has them.
    pub(crate) has_relative_ids: bool,
    #[serde(skip)]
    pub(crate) is_of_this_run: bool,
    /// Whether it has been handed over, and not yet been scraped here.
    pub(crate) is_expected: bool,
    /// As in `Scraped`.
    pub(crate) is_local: bool,
    #[serde(skip)]
    pub(crate) plan: Option<Arc<Plan>>,
    /// The inputs at the positions of `plan`. With relative ids, all its inputs.
    #[serde(skip)]
    pub(crate) slots: Box<[u32]>,
}

impl Source {
    /// Whether no slot lies between its last scrape and one at `at_ms`.
    pub(crate) fn is_next(&self, at_ms: i64) -> bool {
        at_ms - self.last_ms < self.interval_ms * 3 / 2
    }

    /// Makes the source count in the interval of its first scrape here, at `at_ms`. If the previous
    /// owner had the target beyond that interval, it has counted the `sum`, but not this scrape's
    /// rate.
    pub(crate) fn begin_by(&mut self, at_ms: i64, closed_ms: i64, rule_interval_ms: i64) {
        let counted_ms = round_up(self.last_ms, rule_interval_ms).max(closed_ms);
        let from_ms = counted_ms.max(at_ms - 1);
        if from_ms < self.from_ms {
            (self.sum_from_ms, self.from_ms) = (self.sum_from_ms.max(self.from_ms), from_ms);
        }
    }

    /// Whether it has come from a node that knew nothing of it, and has not been scraped since.
    pub(crate) fn is_blank(&self) -> bool {
        self.lacks_past && self.last_ms == 0
    }

    /// Whether it has begun without a past, which is worth knowing even if it has no inputs.
    pub(crate) fn is_opening(&self) -> bool {
        self.lacks_past || self.opening.is_some() || self.taken_ms.is_some()
    }
}

/// All sources of one rule, by number.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    list: slab::Slab<Source>,
    latest: AHashMap<u64, u32>,
}

impl Index<u32> for Sources {
    type Output = Source;

    fn index(&self, number: u32) -> &Source {
        &self.list[number as usize]
    }
}

impl IndexMut<u32> for Sources {
    fn index_mut(&mut self, number: u32) -> &mut Source {
        &mut self.list[number as usize]
    }
}

impl Sources {
    /// The latest source of a target.
    pub(crate) fn of(&self, key: u64) -> Option<u32> {
        self.latest.get(&key).copied()
    }

    /// Adds a target's latest source.
    pub(crate) fn add(&mut self, source: Source) -> u32 {
        let key = source.key;
        let number = self.list.insert(source) as u32;
        if let Some(before) = self.latest.insert(key, number) {
            (self[before].plan, self[before].slots) = Default::default();
        }
        number
    }

    /// All numbers are below this.
    pub(crate) fn capacity(&self) -> usize {
        self.list.capacity()
    }

    /// All sources. The latest one of each target comes after its others.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &Source)> {
        let all = || self.list.iter().map(|(number, one)| (number as u32, one));
        let is_latest = |(number, one): &(u32, &Source)| self.of(one.key) == Some(*number);
        (all().filter(move |one| !is_latest(one))).chain(all().filter(is_latest))
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(u32, &mut Source) -> bool) {
        self.list.retain(|number, one| keeps(number as u32, one));
        (self.latest).retain(|_, number| self.list.contains(*number as usize));
    }
}
