//! Follows targets that leave or come, and hands their inputs from one node to the next.
//!
//! The previous owner counts a target in the intervals that end by a time that it names, and the
//! new one in all later ones. Each sample counts where it was scraped.

use super::{Collector, LATE_MS};
use crate::baseline::Baseline;
use crate::inputs::{Flags, NO_GROUP, Saved, increase};
use crate::plan::GroupKey;
use crate::record::{LastValues, Note};
use crate::sources::Source;
use crate::want::{Reason, Want};
use crate::{labels, round_up};
use ahash::AHashMap;
use ringscrape_wal::definition::Target;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// A handover is ignored if it is used this long after its target's next slot, because other nodes
/// may have counted the target since.
const OUTDATED_MS: i64 = 30_000;
/// No time or duration in a parcel is beyond this, so sums of a few cannot overflow.
const TIME_MS_MAX: i64 = 1 << 50;

/// One rule's state of one target, on its way to another node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Parcel {
    pub(crate) source: Source,
    /// The inputs' groups are indexes into this.
    pub(crate) groups: Vec<GroupKey>,
    pub(crate) inputs: Vec<Saved>,
}

impl Parcel {
    /// Decodes the valid parcels of a `Note::Arrived`, each with its `Rule::parcel_id`.
    pub(crate) fn decode_all(bytes: &[u8]) -> Vec<(u64, Self)> {
        let mut all: Vec<(u64, Self)> = postcard::from_bytes(bytes).unwrap_or_default();
        all.retain(|(_, own)| own.is_sound());
        all
    }

    /// Notes that the node that forwards this parcel counts the intervals that end by `at_ms`.
    /// Forwarding does not keep a parcel from becoming outdated.
    pub(crate) fn pass_on(&mut self, at_ms: i64) {
        if at_ms <= self.source.last_ms + self.source.interval_ms + OUTDATED_MS {
            self.source.from_ms = self.source.from_ms.max(at_ms);
        }
    }

    /// Whether its times and indexes are within their bounds.
    pub(crate) fn is_sound(&self) -> bool {
        let source = &self.source;
        let of_source = [
            source.interval_ms,
            source.last_ms,
            source.down_ms,
            source.from_ms,
        ];
        let opening_ms = source.opening.as_ref().map(|(at_ms, _)| *at_ms);
        let of_inputs = self.inputs.iter().flat_map(|one| {
            let span = one.span.unwrap_or_default();
            [one.input.at_ms, span.from_ms, span.to_ms]
        });
        let others = [
            opening_ms,
            source.taken_ms,
            source.left_ms,
            source.dropped_ms,
        ]
        .into_iter()
        .flatten();
        let mut times = of_source.into_iter().chain(others).chain(of_inputs);
        let mut groups = self.inputs.iter().map(|one| one.input.group);
        times.all(|ms| (0..TIME_MS_MAX).contains(&ms))
            && groups.all(|group| group == NO_GROUP || (group as usize) < self.groups.len())
    }

    /// A placeholder for inputs that this node is itself still waiting for. `last_ms` is its last
    /// scrape of the target. Promises are the only parcels with `dropped_ms`.
    pub(crate) fn promise(want: Want, last_ms: i64) -> Self {
        let source = Source {
            key: want.key,
            last_ms,
            from_ms: want.at_ms - 1,
            lacks_past: true,
            taken_ms: Some(last_ms),
            dropped_ms: Some(want.at_ms),
            ..Source::default()
        };
        Self {
            source,
            ..Self::default()
        }
    }

    /// What to ask for, if this is a promise.
    pub(crate) fn promised(&self) -> Option<Want> {
        let (at_ms, key) = (self.source.dropped_ms?, self.source.key);
        Some(Want {
            at_ms,
            key,
            reason: Reason::Promised,
        })
    }

    /// The values that `f3ba5ddf` has handed over for the target `key`, whose next scrape is at
    /// `at_ms`. That release counts the target in `sum` until then.
    fn of_older(key: u64, last: &LastValues, at_ms: i64) -> Self {
        let new = |id: &u64, sample| Saved::new(id.wrapping_add(key), sample, NO_GROUP);
        let last_ms = at_ms.saturating_sub(1);
        let floats = last.floats.iter().map(|(id, (value, sampled_ms))| {
            let mut saved = new(id, (*value, *sampled_ms));
            saved.input.at_ms = last_ms.min(*sampled_ms);
            saved
        });
        let floats = Vec::from_iter(floats);
        let known_ms = floats.iter().map(|one| one.input.at_ms).max().unwrap_or(0);
        let histograms = last.histograms.iter().map(|(id, bytes)| Saved {
            histogram: Some(bytes.clone()),
            ..new(id, (f64::NAN, known_ms))
        });
        let source = Source {
            key,
            last_ms: known_ms,
            from_ms: last_ms,
            baseline: Baseline::Unstated,
            has_relative_ids: true,
            ..Source::default()
        };
        Self {
            source,
            groups: Vec::new(),
            inputs: histograms.chain(floats).collect(),
        }
    }
}

impl Collector {
    /// Takes a note about the target `key` that was logged at `at_ms`.
    pub(crate) fn note(&mut self, key: u64, note: &Note, at_ms: i64) {
        let known = self.sources.of(key).map(|number| &self.sources[number]);
        match (note, known) {
            // Another node may be scraping it already. Whichever is the first asks for it.
            (Note::Left { .. }, Some(own)) if self.is_kept(own) => return,
            // An assignment that is called off does not end what the previous run has kept.
            (Note::Dropped, Some(own))
                if !own.is_of_this_run && !self.process.is_replaying && self.is_kept(own) =>
            {
                return;
            }
            (
                &Note::Unowned {
                    interval_ms,
                    baseline: Baseline::Under(settings),
                },
                None,
            ) if self.needs.counters || self.needs.sum => {
                self.sources.add(Source {
                    interval_ms,
                    dropped_ms: Some(at_ms),
                    is_expected: true,
                    is_of_this_run: !self.process.is_replaying,
                    ..self.without_inputs((key, Some(settings))).source
                });
            }
            _ => {}
        }
        // What an earlier run knew of the target may be outdated, and must not be handed over.
        let is_current =
            |number: &u32| *note == Note::Stays || self.goes_on(&self.sources[*number], at_ms);
        let source = self
            .sources
            .of(key)
            .filter(is_current)
            .map(|number| &mut self.sources[number]);
        match (note, source) {
            (Note::HandedOver(last), _) if last.rules.contains(&self.rule.fingerprint) => {
                let parcel = Parcel::of_older(key, last, at_ms);
                if parcel.is_sound() {
                    self.import(parcel, at_ms);
                }
            }
            (Note::Replica, _) => _ = self.replicas.insert(key),
            (Note::Left { at_ms }, Some(source)) if source.last_ms < *at_ms => {
                (source.left_ms, source.dropped_ms) = (Some(at_ms - 1), None);
            }
            (Note::Dropped, Some(source)) if source.removed.is_some() => {}
            (Note::Dropped, Some(source)) if source.is_expected => {
                source.left_ms.get_or_insert(at_ms);
            }
            // A target that has come without inputs has no last scrape to go by.
            (Note::Unowned { interval_ms, .. }, Some(source)) if source.last_ms == 0 => {
                source.interval_ms = *interval_ms;
                source.dropped_ms.get_or_insert(at_ms);
            }
            (Note::Dropped | Note::Unowned { .. }, Some(source)) => {
                // A node that was paused learns late that it has lost the target.
                let dropped_ms = at_ms.min(source.last_ms + source.interval_ms);
                source.dropped_ms.get_or_insert(dropped_ms);
                // They have taken over, so it is not among the last owners if all stop now.
                if let Some(own) = &self.process.takeovers
                    && own.founded_ms > at_ms
                    && at_ms - dropped_ms > own.delay_ms
                    && *note == Note::Dropped
                {
                    source.left_ms = Some(dropped_ms + own.delay_ms);
                }
            }
            (Note::Removed { at_ms, ends_all }, Some(source)) => {
                source.removed = Some((*at_ms, *ends_all));
            }
            (Note::Stays, Some(source)) => (source.left_ms, source.removed) = (None, None),
            _ => {}
        }
    }

    /// The latest time until which a target that has left counts here.
    pub(crate) fn left_ms(&self) -> Option<i64> {
        self.sources.iter().filter_map(|(_, one)| one.left_ms).max()
    }

    /// The groups for which a departed node may have had results, each with its longest scrape
    /// interval. Such a group has several targets, or one that came without a handover or within
    /// `lately`. Markers for any other group would create series that never existed.
    pub(crate) fn groups_of_others(&self, lately: RangeInclusive<i64>) -> Vec<(GroupKey, i64)> {
        let mut groups = vec![(None, false, 0); self.plans.groups.len()];
        for input in (self.inputs.slots()).map(|slot| &self.inputs.list[slot as usize]) {
            if let Some((key, is_wanted, interval_ms)) = groups.get_mut(input.group as usize) {
                let source = &self.sources[input.source];
                let is_shared = *key.get_or_insert(source.key) != source.key;
                *is_wanted |=
                    is_shared || source.taken_ms.is_some() || lately.contains(&source.from_ms);
                *interval_ms = source.interval_ms.max(*interval_ms);
            }
        }
        let wanted = (0..)
            .zip(groups)
            .filter(|(_, (_, is_wanted, _))| *is_wanted);
        Vec::from_iter(wanted.map(|(group, (.., ms))| (self.plans.groups.key(group), ms)))
    }

    /// The parcels of the targets in `End::leaving`, by key.
    pub(crate) fn export(&mut self, leaving: &[(u64, Option<u64>)]) -> AHashMap<u64, Parcel> {
        // State from an earlier stay is outdated, because other nodes have had the target since.
        let is_recent = |key: &u64| {
            let own = self.sources.of(*key).map(|number| &self.sources[number]);
            let until_ms = own.and_then(|own| Some(own.left_ms? + own.interval_ms + LATE_MS));
            until_ms >= Some(self.process.now_ms)
        };
        let keys = Vec::from_iter(leaving.iter().map(|(key, _)| *key).filter(is_recent));
        let mut parcels = self.export_inputs(keys.into_iter());
        for own in leaving {
            parcels
                .entry(own.0)
                .or_insert_with(|| self.without_inputs(*own));
        }
        parcels
    }

    /// The parcel of a target that has no current inputs here. If a scrape has succeeded under
    /// `settings`, every later input is new. Otherwise the inputs may have been lost with an
    /// earlier run.
    pub(crate) fn without_inputs(&self, (key, settings): (u64, Option<u64>)) -> Parcel {
        let now_ms = self.process.now_ms;
        let settings = settings.filter(|_| self.sources.of(key).is_none());
        let source = Source {
            key,
            from_ms: now_ms,
            baseline: settings.map_or(Baseline::Unknown, Baseline::Under),
            lacks_past: settings.is_none(),
            taken_ms: settings.is_none().then_some(now_ms),
            ..Source::default()
        };
        Parcel {
            source,
            ..Parcel::default()
        }
    }

    /// Makes a parcel for each of these targets that has left, by key.
    pub(crate) fn export_inputs(
        &mut self,
        keys: impl Iterator<Item = u64>,
    ) -> AHashMap<u64, Parcel> {
        let mut parcels = AHashMap::<u32, (Parcel, AHashMap<u32, u32>)>::new();
        let mut is_wanted = vec![false; self.sources.capacity()];
        for number in keys.filter_map(|key| self.sources.of(key)) {
            let own = &self.sources[number];
            let Some(left_ms) = own.left_ms else {
                continue;
            };
            let source = Source {
                from_ms: left_ms.max(own.from_ms),
                left_ms: None,
                dropped_ms: None,
                removed: None,
                baseline: own.baseline.if_stated(),
                // A parcel that comes back to this node has not been through its encoding.
                plan: None,
                slots: Box::default(),
                ..own.clone()
            };
            let parcel = Parcel {
                source,
                ..Parcel::default()
            };
            parcels.insert(number, (parcel, AHashMap::new()));
            is_wanted[number as usize] = true;
        }
        let is_leaving = |slot: &u32| is_wanted[self.inputs.list[*slot as usize].source as usize];
        let slots = self.inputs.slots().take_while(|_| !parcels.is_empty());
        for slot in Vec::from_iter(slots.filter(is_leaving)) {
            self.release(slot);
            let mut saved = self.inputs.save(slot);
            if self.sources[saved.input.source].removed.is_some() {
                saved.flags.set(Flags::LIVE, false);
            }
            let (parcel, indexes) = parcels.entry(saved.input.source).or_default();
            let group = saved.input.group;
            if group != NO_GROUP {
                saved.input.group = *indexes.entry(group).or_insert_with(|| {
                    parcel.groups.push(self.plans.groups.key(group));
                    parcel.groups.len() as u32 - 1
                });
            }
            parcel.inputs.push(saved);
        }
        let parcels = parcels.into_iter().map(|(_, (parcel, _))| parcel);
        parcels.map(|parcel| (parcel.source.key, parcel)).collect()
    }

    /// Takes a sound parcel that has arrived at `at_ms`.
    pub(crate) fn import(&mut self, mut parcel: Parcel, at_ms: i64) {
        let (from_ms, last_ms) = (parcel.source.from_ms, parcel.source.last_ms);
        parcel.source.dropped_ms = None;
        if at_ms > from_ms + parcel.source.interval_ms + OUTDATED_MS {
            return;
        }
        if let Some(number) = self.sources.of(parcel.source.key) {
            let known = &self.sources[number];
            if known.last_ms > last_ms {
                return self.import_late(number, parcel);
            }
            let is_copy = known.last_ms == last_ms && known.is_expected && known.left_ms.is_none();
            let is_next = |(first_ms, _): &mut (i64, _)| {
                let is_handed_over = known.left_ms.is_some() && known.dropped_ms.is_none();
                let is_unfinished = self.owned_elsewhere_ms(known).is_some() && !is_handed_over;
                is_unfinished
                    && known.last_ms < *first_ms
                    && !self.is_scraped_elsewhere(known, *first_ms)
            };
            for (id, first) in parcel
                .source
                .opening
                .take_if(is_next)
                .into_iter()
                .flat_map(|it| it.1)
            {
                if let Some(slot) = self.inputs.find(id, |one| one.source == number) {
                    self.release(slot);
                    self.fill_gap(slot, self.inputs.list[slot as usize].value, first);
                }
            }
            let known = &mut self.sources[number];
            let left_ms = if is_copy { known.from_ms } else { from_ms };
            parcel.source.from_ms = from_ms.max(known.from_ms);
            known.left_ms = Some(known.left_ms.map_or(left_ms, |own| own.min(left_ms)));
        }
        (parcel.source.is_of_this_run, parcel.source.is_expected) =
            (!self.process.is_replaying, true);
        self.intervals.at(self.end_of(from_ms + 1));
        self.add_parcel(parcel);
    }

    /// Adds a parcel's source, and gives it those inputs for which nothing later is known.
    fn add_parcel(&mut self, parcel: Parcel) {
        let groups = Vec::from_iter(
            parcel
                .groups
                .iter()
                .map(|key| self.plans.groups.number_of(key)),
        );
        let (from_ms, has_relative_ids) = (parcel.source.from_ms, parcel.source.has_relative_ids);
        let (number, mut slots, mut guess) = (self.sources.add(parcel.source), Vec::new(), 0);
        for mut saved in parcel.inputs {
            // A node that has passed the target on has counted the value.
            let (at_ms, period_ms) = (saved.input.at_ms, self.needs.dedup_ms);
            let is_over =
                at_ms <= self.closed_ms || period_ms > 0 && round_up(at_ms, period_ms) <= from_ms;
            if is_over && saved.flags.has(Flags::HELD) {
                saved.flags.set(Flags::HELD, false);
                let (input, before) = (saved.input, saved.counted.take().unwrap_or(f64::NAN));
                if let Some(span) = &mut saved.span {
                    let number = round_up(input.at_ms, self.interval_ms) / self.interval_ms;
                    let time_ms = saved.time_ms.unwrap_or(input.at_ms);
                    span.add(increase(before, input.value), time_ms, number as u32);
                }
            }
            let group = *groups.get(saved.input.group as usize).unwrap_or(&NO_GROUP);
            let slot = self.inputs.slot((saved.input.id, group, number), guess);
            guess = slot + 1;
            self.inputs.fit(self.needs);
            if self.inputs.list[slot as usize].at_ms <= saved.input.at_ms {
                self.settle_until(slot, from_ms);
                self.inputs.restore(slot, saved, number, self.needs);
                slots.extend(has_relative_ids.then_some(slot));
            }
        }
        self.sources[number].slots = slots.into();
    }

    /// Takes a parcel that has come after its target's first scrape here.
    fn import_late(&mut self, number: u32, parcel: Parcel) {
        let source = &mut self.sources[number];
        let is_next = |(first_ms, _): &mut (i64, _)| parcel.source.last_ms < *first_ms;
        if source.left_ms.is_some() || parcel.source.has_relative_ids || parcel.source.is_blank() {
            return;
        }
        let opening = source.opening.take_if(is_next);
        if opening.is_none() && !source.lacks_past {
            return;
        }
        (source.lacks_past, source.sum_from_ms) = (false, parcel.source.sum_from_ms);
        source.taken_ms = parcel.source.taken_ms;
        if source.baseline == Baseline::Unknown {
            source.baseline = parcel.source.baseline;
        }
        let firsts = AHashMap::<u64, f64>::from_iter(opening.into_iter().flat_map(|it| it.1));
        for mut saved in parcel.inputs {
            let Some(key) = parcel.groups.get(saved.input.group as usize) else {
                continue;
            };
            let (id, group) = (saved.input.id, self.plans.groups.number_of(key));
            let slot = self.inputs.slot((id, group, number), 0);
            if let Some(first) = firsts.get(&id) {
                self.fill_gap(slot, saved.counted.unwrap_or(saved.input.value), *first);
            } else if self.inputs.list[slot as usize].at_ms == 0 {
                saved.flags.set(Flags::LIVE, false);
                self.inputs.restore(slot, saved, number, self.needs);
            }
        }
        self.inputs.fit(self.needs);
    }

    /// Adds the increase between one node's last value of an input and another node's first.
    fn fill_gap(&mut self, slot: u32, last: f64, first: f64) {
        let group = self.inputs.list[slot as usize].group;
        if !last.is_nan() && !first.is_nan() && group != NO_GROUP {
            let cell = self
                .intervals
                .at(self.end_of(self.process.now_ms))
                .cell(group);
            cell.increase += increase(last, first);
        }
    }

    /// Gives the inputs of a source with relative ids their true ones.
    pub(super) fn complete_ids(&mut self, number: u32, target: &Target) {
        let source = &mut self.sources[number];
        if !std::mem::take(&mut source.has_relative_ids) {
            return;
        }
        let offset = labels::hash_all(target).wrapping_sub(source.key);
        let slots = std::mem::take(&mut source.slots);
        let all = Vec::from_iter(slots.iter().map(|slot| self.inputs.save(*slot)));
        self.inputs.remove(&slots);
        for saved in all {
            let (id, group) = (saved.input.id.wrapping_add(offset), saved.input.group);
            let known = self.inputs.find(id, |_| true);
            let slot = known.unwrap_or_else(|| self.inputs.slot((id, group, number), 0));
            if self.inputs.list[slot as usize].at_ms <= saved.input.at_ms {
                self.inputs.restore(slot, saved, number, self.needs);
            }
        }
    }
}
