//! Keeps the state of a rule's inputs in flat arrays, and finds each by the hash of its labels.

use crate::cell::OutputNeeds;
use ahash::{AHashMap, RandomState};
use hashbrown::HashTable;
use serde::{Deserialize, Serialize};

/// The group number of an input that the old release `f3ba5ddf` has handed over without a group. It
/// gets its real group when it is first scraped here.
pub(crate) const NO_GROUP: u32 = u32::MAX;
/// Stands for a sample's own timestamp if the WAL omits that, because the sample repeats the
/// previous scrape's.
pub(crate) const UNKNOWN_MS: i64 = 0;

/// One series that a rule matches.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Input {
    /// The sum of the hashes of its labels.
    #[serde(with = "postcard::fixint::le")]
    pub(crate) id: u64,
    /// The latest float value, or NaN if there is none.
    pub(crate) value: f64,
    /// The timestamp of the last scrape with a sample or a staleness marker.
    #[serde(with = "postcard::fixint::le")]
    pub(crate) at_ms: i64,
    pub(crate) group: u32,
    /// The number of the `Source` that has scraped the input last.
    pub(crate) source: u32,
}

/// The boolean properties of an input, as bits.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Flags(u8);

impl Flags {
    /// The slot holds an input.
    const USED: Self = Self(1);
    /// The input's last sample is a number or a native histogram, and not a staleness marker.
    pub(crate) const LIVE: Self = Self(2);
    /// The value is not counted yet: it is held until the current period of `dedup_interval` ends.
    pub(crate) const HELD_FOR_DEDUP: Self = Self(4);
    /// If the held value is the input's first, it counts as an increase.
    pub(crate) const COUNTS_FIRST_VALUE: Self = Self(8);
    /// The target exposed the value with an explicit timestamp.
    pub(crate) const HAS_OWN_TIMESTAMP: Self = Self(16);
    /// The value's timestamp differs from `Input::at_ms`, and is stored in `Inputs::times`.
    const HAS_SEPARATE_TIME: Self = Self(32);

    #[inline]
    pub(crate) fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    #[inline]
    pub(crate) fn set(&mut self, flag: Self, is_set: bool) {
        self.0 = self.0 & !flag.0 | if is_set { flag.0 } else { 0 };
    }
}

/// The data for an input's rate: its increase in the last interval in which its timestamp advanced,
/// and the time that this took.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RateWindow {
    pub(crate) increase: f64,
    /// The timestamp of the last sample before that interval, or else of the input's first sample.
    pub(crate) from_ms: i64,
    /// The timestamp of the last sample, or 0 if there is none.
    pub(crate) to_ms: i64,
    /// The number of the last interval in which the timestamp advanced.
    pub(crate) renewed: u32,
    /// The number of the last interval with any sample.
    pub(crate) seen: u32,
}

impl RateWindow {
    /// Adds a sample with the timestamp `time_ms`, which counts in the interval `number`.
    #[inline]
    pub(crate) fn add(&mut self, increase: f64, time_ms: i64, number: u32) {
        self.seen = number;
        if time_ms > self.to_ms {
            if std::mem::replace(&mut self.renewed, number) != number {
                self.from_ms = if self.to_ms == 0 { time_ms } else { self.to_ms };
                self.increase = 0.0;
            }
            self.increase += increase;
            self.to_ms = time_ms;
        }
    }
}

/// The increase of a counter from `before` to `value`, allowing for a reset. It is 0 if `before` is
/// NaN.
#[inline]
pub(crate) fn increase(before: f64, value: f64) -> f64 {
    match value >= before {
        true => value - before,
        false if before.is_nan() => 0.0,
        false => value,
    }
}

/// All state of one input, for a checkpoint or a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SavedInput {
    pub(crate) input: Input,
    pub(crate) flags: Flags,
    /// See `Inputs::counted_values`.
    pub(crate) counted: Option<f64>,
    pub(crate) span: Option<RateWindow>,
    pub(crate) time_ms: Option<i64>,
    pub(crate) histogram: Option<Box<[u8]>>,
}

/// All inputs of one rule, stored in columns. An input's index in the columns is its *slot*, and
/// never changes.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    pub(crate) list: Vec<Input>,
    pub(crate) flags: Vec<Flags>,
    /// With `dedup_interval`, each counter's last counted value, which precedes the held one.
    /// Otherwise empty.
    pub(crate) counted_values: Vec<f64>,
    /// The data for rates and `count_series`. Empty if the rule has no such output.
    pub(crate) rate_windows: Vec<RateWindow>,
    /// The timestamps of inputs with `Flags::HAS_SEPARATE_TIME`. The column extends only to the
    /// last slot that has needed it.
    times: Vec<i64>,
    pub(crate) histograms: AHashMap<u32, Box<[u8]>>,
    index: HashTable<u32>,
    hasher: RandomState,
    /// The unused slots, sorted in descending order, so that a new target's inputs get ascending
    /// slots in scrape order.
    free_slots: Vec<u32>,
}

impl Inputs {
    /// The slots that are in use.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        let all = (0..).zip(&self.flags);
        all.filter_map(|(slot, flags)| flags.has(Flags::USED).then_some(slot))
    }

    #[inline]
    pub(crate) fn is_used(&self, slot: u32) -> bool {
        self.flags
            .get(slot as usize)
            .is_some_and(|flags| flags.has(Flags::USED))
    }

    pub(crate) fn find(&self, id: u64, fits: impl Fn(&Input) -> bool) -> Option<u32> {
        let is_it = |slot: &u32| {
            let input = &self.list[*slot as usize];
            input.id == id && fits(input)
        };
        self.index.find(self.hasher.hash_one(id), is_it).copied()
    }

    /// Returns the slot of the input with this id and group, and adds the input if it is new. The
    /// group distinguishes equal series of different tenants. The slot `guess` is tried first.
    pub(crate) fn find_or_add(&mut self, id: u64, group: u32, source: u32, guess: u32) -> u32 {
        let fits = |input: &Input| input.group == group || input.group == NO_GROUP;
        let guessed = self.list.get(guess as usize);
        let found = match guessed.is_some_and(|input| input.id == id && fits(input)) {
            true if self.is_used(guess) => Some(guess),
            _ => self.find(id, fits),
        };
        if let Some(slot) = found {
            self.list[slot as usize].group = group;
            return slot;
        }
        let input = Input {
            id,
            value: f64::NAN,
            at_ms: 0,
            group,
            source,
        };
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.list.push(input);
            self.flags.push(Flags::USED);
            self.list.len() as u32 - 1
        });
        self.list[slot as usize] = input;
        self.flags[slot as usize] = Flags::USED;
        self.add_to_index(slot);
        slot
    }

    fn add_to_index(&mut self, slot: u32) {
        let hash_of = |slot: &u32| self.hasher.hash_one(self.list[*slot as usize].id);
        self.index.insert_unique(hash_of(&slot), slot, hash_of);
    }

    /// Gives the optional columns the lengths that a rule needs.
    pub(crate) fn resize_columns(&mut self, needs: OutputNeeds) {
        let len = |is_needed| if is_needed { self.list.len() } else { 0 };
        let counted = len(needs.counters && needs.dedup_ms > 0);
        let spans = len(needs.rate_windows);
        let known = self.counted_values.len().min(counted);
        let list = &self.list;
        self.counted_values.truncate(counted);
        self.counted_values
            .extend(list[known..counted].iter().map(|input| input.value));
        self.rate_windows.resize(spans, RateWindow::default());
    }

    /// The timestamp of an input's value.
    #[inline]
    pub(crate) fn time_ms(&self, slot: u32) -> i64 {
        match self.flags[slot as usize].has(Flags::HAS_SEPARATE_TIME) {
            true => self.times[slot as usize],
            false => self.list[slot as usize].at_ms,
        }
    }

    /// Sets the timestamp of an input's value. `None` means that it equals `Input::at_ms`.
    #[inline]
    pub(crate) fn set_time(&mut self, slot: u32, time_ms: Option<i64>) {
        let slot = slot as usize;
        self.flags[slot].set(Flags::HAS_SEPARATE_TIME, time_ms.is_some());
        if let Some(time_ms) = time_ms {
            self.times.resize(self.times.len().max(slot + 1), 0);
            self.times[slot] = time_ms;
        }
    }

    /// Forgets an input's values.
    pub(crate) fn reset(&mut self, slot: u32) {
        let index = slot as usize;
        self.list[index].value = f64::NAN;
        self.flags[index] = Flags::USED;
        self.counted_values
            .get_mut(index)
            .into_iter()
            .for_each(|value| *value = f64::NAN);
        self.rate_windows
            .get_mut(index)
            .into_iter()
            .for_each(|span| *span = RateWindow::default());
        self.histograms.remove(&slot);
    }

    /// Removes the inputs in these slots.
    pub(crate) fn remove(&mut self, slots: &[u32]) {
        for slot in slots {
            let hash = self.hasher.hash_one(self.list[*slot as usize].id);
            let entry = self.index.find_entry(hash, |indexed| indexed == slot);
            entry.expect("BUG: an input is not in the index").remove();
            self.reset(*slot);
            self.flags[*slot as usize] = Flags::default();
        }
        self.free_slots.extend(slots);
    }

    /// Prepares the slots of the removed inputs for reuse.
    pub(crate) fn sort_free_slots(&mut self) {
        self.free_slots.sort_by(|a, b| b.cmp(a));
    }

    pub(crate) fn save(&self, slot: u32) -> SavedInput {
        let index = slot as usize;
        let flags = self.flags[slot as usize];
        let input = self.list[index];
        let may_be_histogram = input.value.is_nan() && !self.histograms.is_empty();
        SavedInput {
            input,
            flags,
            counted: self.counted_values.get(index).copied(),
            span: self.rate_windows.get(index).copied(),
            time_ms: flags
                .has(Flags::HAS_SEPARATE_TIME)
                .then(|| self.times[index]),
            histogram: may_be_histogram
                .then(|| self.histograms.get(&slot).cloned())
                .flatten(),
        }
    }

    /// Restores a saved state into the input in `slot`, which keeps its id and its group.
    pub(crate) fn restore(
        &mut self,
        slot: u32,
        saved: SavedInput,
        source: u32,
        needs: OutputNeeds,
    ) {
        let index = slot as usize;
        self.resize_columns(needs);
        self.reset(slot);
        let input = &mut self.list[index];
        input.value = saved.input.value;
        input.at_ms = saved.input.at_ms;
        input.source = source;
        self.flags[index] = saved.flags;
        self.flags[index].set(Flags::USED, true);
        self.set_time(slot, saved.time_ms);
        if needs.dedup_ms == 0 {
            // The state may have been saved with `dedup_interval` set, before a reload or on the
            // previous owner.
            self.flags[index].set(Flags::HELD_FOR_DEDUP, false);
            self.list[index].value = saved.counted.unwrap_or(saved.input.value);
        }
        if let Some(counted) = self.counted_values.get_mut(index) {
            *counted = saved.counted.unwrap_or(saved.input.value);
        }
        if let Some(span) = self.rate_windows.get_mut(index) {
            *span = saved.span.unwrap_or_default();
        }
        self.histograms
            .extend(saved.histogram.map(|bytes| (slot, bytes)));
    }
}

impl SavedInput {
    /// Creates an input of which only the value and its timestamp are known.
    pub(crate) fn new(id: u64, value: f64, at_ms: i64, group: u32) -> Self {
        let input = Input {
            id,
            value,
            at_ms,
            group,
            source: 0,
        };
        let span = RateWindow {
            to_ms: at_ms,
            ..RateWindow::default()
        };
        Self {
            input,
            flags: Flags::default(),
            counted: None,
            span: Some(span),
            time_ms: None,
            histogram: None,
        }
    }
}
