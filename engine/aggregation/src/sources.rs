//! Tracks the targets from which a rule's inputs come, and the period in which each target counts
//! on this node.

use crate::baseline::Baseline;
use crate::plan::Plan;
use crate::round_up;
use ahash::AHashMap;
use serde::{Deserialize, Serialize};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// One uninterrupted period in which this node owns a target. Each input refers to the source that
/// has scraped it last.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) key: u64,
    pub(crate) interval_ms: i64,
    /// The timestamp of the target's last scrape on any node.
    pub(crate) last_ms: i64,
    /// The timestamp of the last failed scrape.
    pub(crate) down_ms: i64,
    pub(crate) baseline: Baseline,
    /// Whether the inputs' earlier values are missing: another node may have counted the target up
    /// to values that are not known here.
    pub(crate) lacks_past: bool,
    /// When the target arrived without a handover, if another node may have scraped it before.
    /// While this is set, a series that appears may be an old one, so its first value is no
    /// increase.
    pub(crate) taken_ms: Option<i64>,
    /// The timestamp and the values (by input id) of the first successful scrape, if the earlier
    /// values were missing. A late snapshot uses them to add the increase in between.
    pub(crate) opening: Option<(i64, Vec<(u64, f64)>)>,
    /// The target counts here in the intervals that end after `from_ms`, up to and including
    /// `left_ms`.
    pub(crate) from_ms: i64,
    pub(crate) left_ms: Option<i64>,
    /// The output `sum` includes the target only in intervals that end after this time. Until then,
    /// the previous owner's last result still includes it; see `Takeovers`.
    pub(crate) sum_from_ms: i64,
    /// When this node stopped scraping the target without handing it over.
    pub(crate) dropped_ms: Option<i64>,
    /// Set if the target is removed: the timestamp of its staleness markers, and whether series
    /// with their own timestamps get markers too.
    pub(crate) removed: Option<(i64, bool)>,
    /// Whether the inputs' ids were computed from the target's key instead of its labels, as in the
    /// old release `f3ba5ddf`. `convert_relative_ids` corrects them.
    pub(crate) has_relative_ids: bool,
    /// Whether the current run of the process has scraped or received the target, as opposed to
    /// restoring it from a checkpoint or the WAL.
    #[serde(skip)]
    pub(crate) is_of_this_run: bool,
    /// Whether the target was handed over to this node, and has not been scraped here yet.
    pub(crate) is_expected: bool,
    /// See `Scraped::is_local`.
    pub(crate) is_local: bool,
    /// Whether the target had no inputs when the last interval was closed, and no scrape has
    /// succeeded since.
    #[serde(skip)]
    pub(crate) had_no_inputs: bool,
    #[serde(skip)]
    pub(crate) plan: Option<Arc<Plan>>,
    /// The slot in `Inputs` of each input in `plan`. With `has_relative_ids`, the slots of all the
    /// source's inputs.
    #[serde(skip)]
    pub(crate) slots: Box<[u32]>,
}

impl Source {
    /// Whether a scrape at `at_ms` directly follows the last known one, with no scheduled scrape in
    /// between.
    pub(crate) fn is_next_scrape(&self, at_ms: i64) -> bool {
        at_ms - self.last_ms < self.interval_ms * 3 / 2
    }

    /// Moves `from_ms` back so that the source counts in the interval of its first scrape here, at
    /// `at_ms`. If the previous owner was to count that interval, it has included the target in
    /// `sum`, but could not include this scrape's rate.
    pub(crate) fn count_from_scrape(&mut self, at_ms: i64, closed_ms: i64, rule_interval_ms: i64) {
        let counted_ms = round_up(self.last_ms, rule_interval_ms).max(closed_ms);
        let from_ms = counted_ms.max(at_ms - 1);
        if from_ms < self.from_ms {
            self.sum_from_ms = self.sum_from_ms.max(self.from_ms);
            self.from_ms = from_ms;
        }
    }

    /// Whether the target came from a node that had no state for it, and has not been scraped
    /// since.
    pub(crate) fn has_no_state(&self) -> bool {
        self.lacks_past && self.last_ms == 0
    }

    /// Whether the source began without its inputs' earlier values. Such a source is kept even if
    /// it has no inputs.
    pub(crate) fn began_without_values(&self) -> bool {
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
    /// The number of a target's latest source.
    pub(crate) fn latest_of(&self, key: u64) -> Option<u32> {
        self.latest.get(&key).copied()
    }

    /// Adds a source, which becomes its target's latest, and returns its number.
    pub(crate) fn add(&mut self, source: Source) -> u32 {
        let key = source.key;
        let number = self.list.insert(source) as u32;
        if let Some(before) = self.latest.insert(key, number) {
            (self[before].plan, self[before].slots) = Default::default();
        }
        number
    }

    /// An upper bound (exclusive) of the source numbers.
    pub(crate) fn capacity(&self) -> usize {
        self.list.capacity()
    }

    /// All sources with their numbers. A target's latest source comes after its older ones.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &Source)> {
        let all = || {
            self.list
                .iter()
                .map(|(number, source)| (number as u32, source))
        };
        let is_latest =
            |(number, source): &(u32, &Source)| self.latest_of(source.key) == Some(*number);
        all()
            .filter(move |entry| !is_latest(entry))
            .chain(all().filter(is_latest))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Source> {
        self.list.iter_mut().map(|(_, source)| source)
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(u32, &mut Source) -> bool) {
        self.list
            .retain(|number, source| keeps(number as u32, source));
        self.latest
            .retain(|_, number| self.list.contains(*number as usize));
    }
}
