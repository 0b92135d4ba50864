//! Keeps the state of a rule's inputs in flat arrays, and finds each by the hash of its labels.

use crate::cell::Needs;
use ahash::{AHashMap, RandomState};
use hashbrown::HashTable;
use serde::{Deserialize, Serialize};

/// The group of an input that `f3ba5ddf` has handed over, until it is scraped here.
pub(crate) const NO_GROUP: u32 = u32::MAX;
/// In place of a sample's own timestamp, if the scrape has left that out as a repeat.
pub(crate) const UNKNOWN_MS: i64 = 0;

/// One series that a rule matches.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Input {
    /// The sum of the hashes of its labels.
    #[serde(with = "postcard::fixint::le")]
    pub(crate) id: u64,
    /// Its latest value that is a number; NaN for none.
    pub(crate) value: f64,
    /// The timestamp of the last scrape with a sample or a staleness marker.
    #[serde(with = "postcard::fixint::le")]
    pub(crate) at_ms: i64,
    pub(crate) group: u32,
    pub(crate) source: u32,
}

/// What else is known of an input, as bits.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Flags(u8);

impl Flags {
    const USED: Self = Self(1);
    /// Its last sample is a number or a native histogram.
    pub(crate) const LIVE: Self = Self(2);
    /// Its value waits for the end of a period of `dedup_interval`.
    pub(crate) const HELD: Self = Self(4);
    /// That value is an increase if it is the first.
    pub(crate) const COUNTS_FIRST: Self = Self(8);
    /// Its value has a timestamp of its own.
    pub(crate) const STAMPED: Self = Self(16);
    /// Its value has another timestamp than `Input::at_ms`.
    const TIMED: Self = Self(32);

    #[inline]
    pub(crate) fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    #[inline]
    pub(crate) fn set(&mut self, flag: Self, is_set: bool) {
        self.0 = self.0 & !flag.0 | if is_set { flag.0 } else { 0 };
    }
}

/// An input's increase in the last interval in which its timestamp rose.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) increase: f64,
    /// The timestamp of the last sample before that interval, or else of the first.
    pub(crate) from_ms: i64,
    /// The timestamp of the last sample, or 0 if there is none.
    pub(crate) to_ms: i64,
    /// The number of that interval, and of the last one with any sample.
    pub(crate) renewed: u32,
    pub(crate) seen: u32,
}

impl Span {
    /// Takes a sample with this timestamp, which counts in the interval with this number.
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

/// By how much a counter has risen, or 0 if it had no value `before`.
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
pub(crate) struct Saved {
    pub(crate) input: Input,
    pub(crate) flags: Flags,
    pub(crate) counted: Option<f64>,
    pub(crate) span: Option<Span>,
    pub(crate) time_ms: Option<i64>,
    pub(crate) histogram: Option<Box<[u8]>>,
}

/// All inputs of one rule. Each keeps its slot for as long as it is there.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    pub(crate) list: Vec<Input>,
    pub(crate) flags: Vec<Flags>,
    /// With `dedup_interval`, a counter's value before the one that is held. Else empty.
    pub(crate) counted: Vec<f64>,
    /// Empty if the rule needs none.
    pub(crate) spans: Vec<Span>,
    /// The timestamps of inputs with `Flags::TIMED`. The column is only as long as they need.
    times: Vec<i64>,
    pub(crate) histograms: AHashMap<u32, Box<[u8]>>,
    index: HashTable<u32>,
    hasher: RandomState,
    /// Descending, so that the inputs of a new target lie in the order of its scrapes.
    free: Vec<u32>,
}

impl Inputs {
    /// The slots that are in use.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        let all = (0..).zip(&self.flags);
        all.filter_map(|(slot, flags)| flags.has(Flags::USED).then_some(slot))
    }

    #[inline]
    pub(crate) fn is_used(&self, slot: u32) -> bool {
        (self.flags.get(slot as usize)).is_some_and(|flags| flags.has(Flags::USED))
    }

    pub(crate) fn find(&self, id: u64, fits: impl Fn(&Input) -> bool) -> Option<u32> {
        let is_it = |slot: &u32| {
            let input = &self.list[*slot as usize];
            input.id == id && fits(input)
        };
        self.index.find(self.hasher.hash_one(id), is_it).copied()
    }

    /// The input with this id in this group, which is added if need be. The group tells tenants
    /// apart. It is probably in the slot `guess`.
    pub(crate) fn slot(&mut self, (id, group, source): (u64, u32, u32), guess: u32) -> u32 {
        let fits = |one: &Input| one.group == group || one.group == NO_GROUP;
        let guessed = self.list.get(guess as usize);
        let found = match guessed.is_some_and(|one| one.id == id && fits(one)) {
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
        let slot = self.free.pop().unwrap_or_else(|| {
            self.list.push(input);
            self.flags.push(Flags::USED);
            self.list.len() as u32 - 1
        });
        (self.list[slot as usize], self.flags[slot as usize]) = (input, Flags::USED);
        self.enter(slot);
        slot
    }

    fn enter(&mut self, slot: u32) {
        let hash_of = |slot: &u32| self.hasher.hash_one(self.list[*slot as usize].id);
        self.index.insert_unique(hash_of(&slot), slot, hash_of);
    }

    /// Gives the optional columns the lengths that a rule needs.
    pub(crate) fn fit(&mut self, needs: Needs) {
        let len = |is_needed| if is_needed { self.list.len() } else { 0 };
        let (counted, spans) = (len(needs.counters && needs.dedup_ms > 0), len(needs.spans));
        let (known, list) = (self.counted.len().min(counted), &self.list);
        self.counted.truncate(counted);
        (self.counted).extend(list[known..counted].iter().map(|input| input.value));
        self.spans.resize(spans, Span::default());
    }

    /// The timestamp of an input's value.
    #[inline]
    pub(crate) fn time_ms(&self, slot: u32) -> i64 {
        match self.flags[slot as usize].has(Flags::TIMED) {
            true => self.times[slot as usize],
            false => self.list[slot as usize].at_ms,
        }
    }

    /// Sets that timestamp. `None` makes it `Input::at_ms`.
    #[inline]
    pub(crate) fn set_time(&mut self, slot: u32, time_ms: Option<i64>) {
        let slot = slot as usize;
        self.flags[slot].set(Flags::TIMED, time_ms.is_some());
        if let Some(time_ms) = time_ms {
            self.times.resize(self.times.len().max(slot + 1), 0);
            self.times[slot] = time_ms;
        }
    }

    /// Forgets an input's values.
    pub(crate) fn reset(&mut self, slot: u32) {
        let index = slot as usize;
        (self.list[index].value, self.flags[index]) = (f64::NAN, Flags::USED);
        (self.counted.get_mut(index).into_iter()).for_each(|value| *value = f64::NAN);
        (self.spans.get_mut(index).into_iter()).for_each(|span| *span = Span::default());
        self.histograms.remove(&slot);
    }

    /// Removes the inputs in these slots.
    pub(crate) fn remove(&mut self, slots: &[u32]) {
        for slot in slots {
            let hash = self.hasher.hash_one(self.list[*slot as usize].id);
            let entry = self.index.find_entry(hash, |own| own == slot);
            entry.expect("BUG: an input is not in the index").remove();
            self.reset(*slot);
            self.flags[*slot as usize] = Flags::default();
        }
        self.free.extend(slots);
    }

    /// Prepares the slots of the removed inputs for reuse.
    pub(crate) fn tidy(&mut self) {
        self.free.sort_by(|a, b| b.cmp(a));
    }

    pub(crate) fn save(&self, slot: u32) -> Saved {
        let (index, flags) = (slot as usize, self.flags[slot as usize]);
        let input = self.list[index];
        let may_be_histogram = input.value.is_nan() && !self.histograms.is_empty();
        Saved {
            input,
            flags,
            counted: self.counted.get(index).copied(),
            span: self.spans.get(index).copied(),
            time_ms: flags.has(Flags::TIMED).then(|| self.times[index]),
            histogram: (may_be_histogram.then(|| self.histograms.get(&slot).cloned())).flatten(),
        }
    }

    /// Gives the input in `slot` a saved state. It keeps its id and its group.
    pub(crate) fn restore(&mut self, slot: u32, saved: Saved, source: u32, needs: Needs) {
        let index = slot as usize;
        self.fit(needs);
        self.reset(slot);
        let input = &mut self.list[index];
        (input.value, input.at_ms, input.source) = (saved.input.value, saved.input.at_ms, source);
        self.flags[index] = saved.flags;
        self.flags[index].set(Flags::USED, true);
        self.set_time(slot, saved.time_ms);
        if needs.dedup_ms == 0 {
            // A reload or the previous owner may have had `dedup_interval`.
            self.flags[index].set(Flags::HELD, false);
            self.list[index].value = saved.counted.unwrap_or(saved.input.value);
        }
        if let Some(counted) = self.counted.get_mut(index) {
            *counted = saved.counted.unwrap_or(saved.input.value);
        }
        if let Some(span) = self.spans.get_mut(index) {
            *span = saved.span.unwrap_or_default();
        }
        (self.histograms).extend(saved.histogram.map(|bytes| (slot, bytes)));
    }
}

impl Saved {
    /// An input of which only a value is known.
    pub(crate) fn new(id: u64, (value, at_ms): (f64, i64), group: u32) -> Self {
        let input = Input {
            id,
            value,
            at_ms,
            group,
            source: 0,
        };
        let span = Span {
            to_ms: at_ms,
            ..Span::default()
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
