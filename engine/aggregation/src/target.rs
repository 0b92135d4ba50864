//! Follows one target for one rule: adds its scrapes to the groups, and remembers its counters.

use crate::cell::{Cell, Needs};
use crate::histogram::Histogram;
use crate::inputs::{Inputs, NO_GROUP};
use crate::plan::Plan;
use crate::record::LastValues;
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// In place of a timestamp: the value is no float sample.
const NO_SAMPLE: i64 = i64::MIN;

/// What has happened to a rule's input samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// All of them, the ignored ones included.
    pub matched: u64,
    /// Those that were logged after their interval had been closed, and count in a later one.
    pub late: u64,
    /// Ignored because they are NaN.
    pub nan: u64,
    /// Ignored because of `ignore_old_samples`.
    pub too_old: u64,
    /// Native histograms for which the rule has no output, or whose buckets do not fit the group's.
    pub histograms: u64,
    /// Counters that fell.
    pub resets: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.matched += other.matched;
        self.late += other.late;
        self.nan += other.nan;
        self.too_old += other.too_old;
        self.histograms += other.histograms;
        self.resets += other.resets;
    }
}

/// The open interval, to which scrapes are added.
pub(crate) struct Interval<'a> {
    pub(crate) needs: Needs,
    pub(crate) cells: &'a mut [Cell],
    pub(crate) counts: &'a mut Counts,
    /// Samples with an earlier timestamp of their own are ignored.
    pub(crate) oldest_ms: i64,
}

/// One rule's state of one target.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tracked {
    #[serde(skip)]
    pub(crate) plan: Option<Arc<Plan>>,
    /// The inputs of the last scrape.
    pub(crate) current: Inputs,
    /// Inputs that have ended, and when. If one comes back, it goes on from its last value.
    pub(crate) ended: Vec<(i64, Inputs)>,
    /// The latest native histograms and their times, by the id of the input.
    histograms: BTreeMap<u64, (Box<[u8]>, i64)>,
    pub(crate) last_ms: i64,
    /// The timestamp of the last scrape that was counted here. Unlike `last_ms`, no note sets it.
    pub(crate) counted_ms: i64,
    /// How long the rule has run without a record of the target. Downtime does not count.
    pub(crate) idle_ms: i64,
    /// From when on another node counts the target.
    pub(crate) left_ms: Option<i64>,
    pub(crate) is_up: bool,
    /// Whether the target has been running before it was seen here, so that the first values of its
    /// next successful scrape are no increase.
    pub(crate) is_baseline: bool,
    /// Whether another node has handed over its values.
    pub(crate) is_inherited: bool,
    pub(crate) is_replica: bool,
}

impl Tracked {
    /// A target that another node has counted up to unknown values.
    pub(crate) fn moved(at_ms: i64) -> Self {
        Self {
            last_ms: at_ms,
            is_baseline: true,
            ..Self::default()
        }
    }

    /// A target that another node has counted up to these values.
    pub(crate) fn inherit(last: LastValues, needs: Needs, at_ms: i64) -> Self {
        let mut own = Self {
            last_ms: at_ms,
            is_inherited: true,
            ..Self::default()
        };
        if needs.counters {
            let groups = vec![NO_GROUP; last.floats.len()].into();
            let mut inputs = Inputs::new(last.floats.keys().copied().collect(), groups, needs);
            for (index, (value, sampled_ms)) in last.floats.into_values().enumerate() {
                inputs.values[index] = value;
                if let Some(span) = inputs.spans.get_mut(index) {
                    span.from_ms = sampled_ms;
                }
            }
            own.ended.push((at_ms, inputs));
            let histograms = last.histograms.into_iter();
            own.histograms = histograms.map(|(id, bytes)| (id, (bytes, at_ms))).collect();
        }
        own
    }

    /// The inputs that have ended, oldest first, and then the current ones.
    pub(crate) fn all_inputs(&self) -> impl Iterator<Item = &Inputs> {
        let ended = self.ended.iter().map(|(_, inputs)| inputs);
        ended.chain([&self.current])
    }

    /// As `all_inputs`.
    pub(crate) fn all_inputs_mut(&mut self) -> impl Iterator<Item = &mut Inputs> {
        let ended = self.ended.iter_mut().map(|(_, inputs)| inputs);
        ended.chain([&mut self.current])
    }

    pub(crate) fn add_values_to(&self, last: &mut LastValues) {
        for inputs in self.all_inputs() {
            for (index, (id, value)) in inputs.ids.iter().zip(&inputs.values).enumerate() {
                let span = inputs.spans.get(index);
                let at_ms = span.map_or(self.last_ms, |span| span.to_ms.max(span.from_ms));
                if !value.is_nan() {
                    last.floats.insert(*id, (*value, at_ms));
                }
            }
        }
        let histograms = self.histograms.iter();
        (last.histograms).extend(histograms.map(|(id, (bytes, _))| (*id, bytes.clone())));
    }

    /// Switches to the inputs of another layout.
    pub(crate) fn follow(&mut self, plan: Arc<Plan>, scrape: &Scrape, needs: Needs) {
        let ids = needs.values().then(|| plan.ids(&scrape.target));
        let inputs = Inputs::new(ids.unwrap_or_default(), plan.groups.clone(), needs);
        let mut before = std::mem::replace(&mut self.current, inputs);
        self.current.continue_from(&mut before, &mut self.ended);
        if needs.ended() {
            self.ended.push((scrape.timestamp_ms, before));
            self.ended.retain_mut(|(_, inputs)| inputs.shrink());
        }
        self.plan = Some(plan);
    }

    /// Adds a scrape with the layout of `plan`.
    pub(crate) fn add(&mut self, scrape: &Scrape, is_baseline: bool, interval: &mut Interval<'_>) {
        let Some(plan) = self.plan.clone() else {
            return;
        };
        let needs = interval.needs;
        interval.counts.matched += plan.positions.len() as u64;
        let sides = scrape.sides.as_deref().filter(|sides| is_irregular(sides));
        if sides.is_none() && !needs.ended() && !needs.samples {
            for (latest, position) in self.current.values.iter_mut().zip(&plan.positions) {
                *latest = scrape.values[*position as usize];
                interval.counts.nan += u64::from(latest.is_nan());
            }
            return;
        }
        let times = sides.map_or(Vec::new(), |sides| times(scrape, sides));
        let Inputs { values, spans, .. } = &mut self.current;
        for (index, (position, group)) in plan.positions.iter().zip(&*plan.groups).enumerate() {
            let value = scrape.values[*position as usize];
            let at_ms = match times.get(*position as usize) {
                None => scrape.timestamp_ms,
                Some(&NO_SAMPLE) => continue,
                Some(at_ms) if *at_ms < interval.oldest_ms.min(scrape.timestamp_ms) => {
                    interval.counts.too_old += 1;
                    continue;
                }
                Some(at_ms) => *at_ms,
            };
            let before = match values.get_mut(index) {
                Some(latest) if !value.is_nan() || !needs.counters => {
                    std::mem::replace(latest, value)
                }
                _ => f64::NAN,
            };
            if value.is_nan() {
                interval.counts.nan += 1;
                continue;
            }
            let cell = &mut interval.cells[*group as usize];
            cell.samples += 1;
            if needs.samples {
                cell.add(value, at_ms, &needs);
            }
            let mut increase = 0.0;
            if needs.counters {
                if value >= before {
                    increase = value - before;
                } else if !before.is_nan() {
                    increase = value;
                    interval.counts.resets += 1;
                } else if !is_baseline {
                    cell.firsts += value;
                }
                cell.increase += increase;
            }
            if let Some(span) = spans.get_mut(index) {
                span.increase += increase;
                span.to_ms = at_ms;
                if span.from_ms == 0 {
                    span.from_ms = at_ms;
                }
            }
        }
        for side in sides.iter().flat_map(|sides| &sides.histograms) {
            let is_skipped =
                sides.is_some_and(|own| own.skipped.binary_search(&side.index).is_ok());
            if let (Ok(index), false) = (plan.positions.binary_search(&side.index), is_skipped) {
                let sample = (&*side.bytes, scrape.timestamp_ms);
                let is_used = self.add_histogram(index, sample, is_baseline, interval);
                interval.counts.histograms += u64::from(!is_used);
            }
        }
    }

    /// Returns false if the histogram is of no use.
    fn add_histogram(
        &mut self,
        index: usize,
        (bytes, at_ms): (&[u8], i64),
        is_baseline: bool,
        interval: &mut Interval<'_>,
    ) -> bool {
        let needs = interval.needs;
        if !needs.sum && !needs.histogram_counters {
            return false;
        }
        self.current.values[index] = f64::NAN;
        let id = self.current.ids[index];
        let before = self.histograms.insert(id, (bytes.into(), at_ms));
        if !needs.histogram_counters {
            return true;
        }
        let Ok(now) = Histogram::decode(bytes) else {
            return false;
        };
        let rare = interval.cells[self.current.groups[index] as usize].rare();
        match before.and_then(|(bytes, _)| Histogram::decode(&bytes).ok()) {
            Some(before) => {
                let increase = now.since(before);
                interval.counts.resets += u64::from(increase.is_none());
                increase.unwrap_or(now).add_to(&mut rare.increase)
            }
            None => {
                now.emptied().add_to(&mut rare.increase)
                    && (is_baseline || now.add_to(&mut rare.firsts))
            }
        }
    }

    /// Adds the latest values to their groups.
    pub(crate) fn add_latest(&self, cells: &mut [Cell], counts: &mut Counts) {
        let inputs = &self.current;
        for (index, (value, group)) in inputs.values.iter().zip(&*inputs.groups).enumerate() {
            let cell = &mut cells[*group as usize];
            if !value.is_nan() {
                cell.latest.0 += value;
                cell.latest.1 += 1;
            } else if let Some((bytes, _)) = self.histograms.get(&inputs.ids[index]) {
                let latest = Histogram::decode(bytes);
                let fits = latest.is_ok_and(|latest| latest.add_to(&mut cell.rare().latest));
                counts.histograms += u64::from(!fits);
            }
        }
    }

    /// Forgets the inputs that ended more than `keep_ms` before the last scrape. Nothing is
    /// forgotten while the target is down.
    pub(crate) fn forget_ended(&mut self, keep_ms: i64) {
        if self.is_up {
            let oldest_ms = self.last_ms.saturating_sub(keep_ms);
            self.ended.retain(|(at_ms, _)| *at_ms >= oldest_ms);
            self.histograms.retain(|_, (_, at_ms)| *at_ms >= oldest_ms);
        }
    }

    /// Whether nothing is known of any input.
    pub(crate) fn is_empty(&self) -> bool {
        self.current.groups.is_empty() && self.ended.is_empty() && self.histograms.is_empty()
    }
}

/// Adds the values of a scrape that no rule has taken yet.
pub(crate) fn add_scraped_values(scrape: &Scrape, plan: &Plan, last: &mut LastValues) {
    let ids = plan.ids(&scrape.target);
    let sides = scrape.sides.as_deref();
    let times = sides.map_or(Vec::new(), |sides| times(scrape, sides));
    for (id, position) in ids.iter().zip(&plan.positions) {
        let value = scrape.values[*position as usize];
        let at_ms = *(times.get(*position as usize)).unwrap_or(&scrape.timestamp_ms);
        if at_ms != NO_SAMPLE && !value.is_nan() {
            last.floats.insert(*id, (value, at_ms));
        }
    }
    for side in sides.iter().flat_map(|sides| &sides.histograms) {
        if let Ok(index) = plan.positions.binary_search(&side.index) {
            last.histograms.insert(ids[index], side.bytes.clone());
        }
    }
}

fn is_irregular(sides: &OptionalColumns) -> bool {
    !sides.timestamps.is_empty() || !sides.skipped.is_empty() || !sides.histograms.is_empty()
}

/// The timestamp of each value of a scrape, or `NO_SAMPLE`.
fn times(scrape: &Scrape, sides: &OptionalColumns) -> Vec<i64> {
    let mut times = vec![scrape.timestamp_ms; scrape.values.len()];
    let own = sides.timestamps.iter();
    let histograms = sides.histograms.iter().map(|side| &side.index);
    let others = histograms.chain(&sides.skipped);
    let own = own.map(|side| (side.index, side.timestamp_ms));
    for (index, at_ms) in own.chain(others.map(|index| (*index, NO_SAMPLE))) {
        if let Some(time) = times.get_mut(index as usize) {
            *time = at_ms;
        }
    }
    times
}
