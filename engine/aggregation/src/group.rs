//! Works out one group's results from its cell, and keeps its running totals.

use crate::cell::{Cell, OutputKind};
use crate::histogram::Histogram;
use ringscrape_model::relabel::shaping::{AggregationRule, Output};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Above this value an `f64` cannot represent every integer, so a running total restarts at 0.
const TOTAL_MAX: f64 = (1_u64 << 53) as f64;

/// What the last update has produced for a series of results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SeriesState {
    Sample,
    /// The first sample of a running total. A 0 is written before it, or `increase()` would miss
    /// it.
    First,
    /// No sample, because the update computed only outputs of other kinds.
    Quiet,
    /// A staleness marker.
    Ended,
}

/// One series of results.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ResultSeries {
    /// The index of the series' output in the rule, and the index of its quantile or bucket.
    pub(crate) slot: (u8, u16),
    pub(crate) state: SeriesState,
    pub(crate) value: f64,
    pub(crate) histogram: Option<Box<Histogram>>,
}

/// The running totals of a group, by the index of their output.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Totals {
    floats: Vec<(u8, f64)>,
    histograms: Vec<(u8, Option<Histogram>)>,
    buckets: BTreeMap<u16, u64>,
    /// The previous values of the totals that rose in the last interval after a time without
    /// results. They are written once more before the new values.
    #[serde(skip)]
    resumed: Vec<ResultSeries>,
}

/// The results and running totals of one group, across all shards.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) labels: Arc<[u8]>,
    /// The series that are live at the receiver, or were marked stale by the last update, sorted by
    /// `slot`.
    pub(crate) series: Vec<ResultSeries>,
    /// For how long the group has had no inputs at all, not even ended ones.
    pub(crate) idle_ms: u64,
    totals: Option<Box<Totals>>,
}

impl Group {
    pub(crate) fn new(labels: Arc<[u8]>) -> Self {
        Self {
            labels,
            series: Vec::new(),
            idle_ms: 0,
            totals: None,
        }
    }

    pub(crate) fn has_totals(&self) -> bool {
        self.totals.is_some()
    }

    /// The previous values of the totals that resume after a pause; see `Totals::resumed`.
    pub(crate) fn resumed(&self) -> &[ResultSeries] {
        match &self.totals {
            Some(totals) if !self.series.is_empty() => &totals.resumed,
            _ => &[],
        }
    }

    /// Builds a group with staleness markers for all outputs of these kinds. It omits
    /// `histogram_bucket`, because only the node that has counted the buckets knows which exist.
    pub(crate) fn with_markers(
        labels: Arc<[u8]>,
        rule: &AggregationRule,
        kinds: &[OutputKind],
    ) -> Self {
        let mut group = Self::new(labels);
        for (index, output) in (0..).zip(&rule.outputs) {
            let count = match output {
                _ if !kinds.contains(&OutputKind::of(*output)) => 0,
                Output::HistogramBucket => 0,
                Output::Quantiles => rule.quantiles.len() as u16,
                _ => 1,
            };
            (0..count).for_each(|number| {
                group.set((index, number), 0.0, false).state = SeriesState::Ended
            });
        }
        group
    }

    /// Computes the outputs of these kinds. A series that gets no value is marked stale, as with a
    /// recording rule. Returns whether any series has begun or ended.
    pub(crate) fn update(
        &mut self,
        rule: &AggregationRule,
        mut cell: Cell,
        kinds: &[OutputKind],
    ) -> bool {
        self.series
            .retain(|series| series.state != SeriesState::Ended);
        if let Some(totals) = &mut self.totals {
            totals.resumed = Vec::new();
        }
        let before = self.series.len();
        let is_active = cell.inputs > 0 || cell.has_samples();
        let is_due = |output: &Output| kinds.contains(&OutputKind::of(*output));
        for series in &mut self.series {
            series.state = match rule
                .outputs
                .get(usize::from(series.slot.0))
                .is_none_or(is_due)
            {
                true => SeriesState::Ended,
                false => SeriesState::Quiet,
            };
            series.histogram = None;
        }
        for (index, output) in (0..).zip(&rule.outputs) {
            if is_active && is_due(output) {
                self.compute_output(rule, index, *output, &mut cell);
            }
        }
        let has_ended = self
            .series
            .iter()
            .any(|series| series.state == SeriesState::Ended);
        has_ended || self.series.len() != before
    }

    fn compute_output(
        &mut self,
        rule: &AggregationRule,
        index: u8,
        output: Output,
        cell: &mut Cell,
    ) {
        let slot = (index, 0);
        let with_firsts = matches!(output, Output::Total | Output::Increase);
        let increase = cell.increase + if with_firsts { cell.firsts } else { 0.0 };
        let samples = cell.samples as f64;
        let value = match output {
            Output::Sum => match cell.rare.as_mut().and_then(|rare| rare.latest.take()) {
                Some(sum) => return self.set_histogram(slot, sum, false),
                None if cell.latest.1 == 0 => return,
                None => cell.latest.0,
            },
            Output::Total | Output::TotalPrometheus => {
                return self.add_to_total(index, increase, histogram_increase(cell, with_firsts));
            }
            Output::SumSamplesTotal => return self.add_to_total(index, cell.sum, None),
            Output::Increase | Output::IncreasePrometheus => {
                match histogram_increase(cell, with_firsts) {
                    Some(mut increase) => {
                        increase.is_gauge = true;
                        return self.set_histogram(slot, increase, false);
                    }
                    None if cell.samples == 0 && increase == 0.0 => return,
                    None => increase,
                }
            }
            Output::HistogramBucket => return self.add_to_buckets(index, cell),
            Output::SumSamples => cell.sum,
            Output::RateSum | Output::RateAvg if cell.rates.1 == 0 => return,
            Output::RateSum => cell.rates.0,
            Output::RateAvg => cell.rates.0 / cell.rates.1 as f64,
            Output::CountSeries if cell.series == 0 => return,
            Output::CountSeries => cell.series as f64,
            _ if cell.samples == 0 => return,
            Output::Avg => cell.sum / samples,
            Output::CountSamples => samples,
            Output::Last => cell.last.1,
            Output::Max => cell.max,
            Output::Min => cell.min,
            Output::Stddev => (cell.squares / samples).sqrt(),
            Output::Stdvar => cell.squares / samples,
            Output::UniqueSamples => cell.rare().unique.len() as f64,
            Output::Quantiles => return self.set_quantiles(rule, index, cell),
        };
        self.set(slot, value, false);
    }

    /// Source: valyala/histogram histogram.go, which vmagent uses.
    fn set_quantiles(&mut self, rule: &AggregationRule, index: u8, cell: &mut Cell) {
        let drawn = cell.quantile_samples();
        for (number, bits) in (0..).zip(&rule.quantiles) {
            let value = match f64::from_bits(*bits) {
                0.0 => cell.min,
                1.0 => cell.max,
                phi => drawn[(phi * (drawn.len() - 1) as f64 + 0.5) as usize],
            };
            self.set((index, number), value, false);
        }
    }

    fn add_to_total(&mut self, index: u8, increase: f64, histogram: Option<Histogram>) {
        let is_silent = self.find((index, 0)).is_err();
        let totals = self.totals.get_or_insert_default();
        if histogram.is_some()
            || totals
                .histograms
                .iter()
                .any(|(output_index, _)| *output_index == index)
        {
            let total = entry(&mut totals.histograms, index);
            let was_zero = total.as_ref().is_none_or(|total| total.count == 0.0);
            let former = total.as_ref().filter(|_| is_silent && !was_zero).cloned();
            // If the custom buckets have changed, the total restarts from this increase.
            if let Some(more) = histogram.filter(|more| !more.clone().add_to(total)) {
                *total = Some(more);
            }
            if let Some(total) = total.clone() {
                if let Some(former) = former.filter(|former| former.count != total.count) {
                    self.add_resumed_total((index, 0), former.count, Some(former));
                }
                self.set_histogram((index, 0), total, was_zero);
            }
            return;
        }
        let total = entry(&mut totals.floats, index);
        let former = *total;
        let value = *total + increase;
        *total = if value.abs() < TOTAL_MAX { value } else { 0.0 };
        self.set_total((index, 0), former, value);
    }

    fn set_total(&mut self, slot: (u8, u16), former: f64, value: f64) {
        if former != 0.0 && former != value && self.find(slot).is_err() {
            self.add_resumed_total(slot, former, None);
        }
        self.set(slot, value, former == 0.0);
    }

    fn add_resumed_total(&mut self, slot: (u8, u16), value: f64, histogram: Option<Histogram>) {
        self.totals
            .get_or_insert_default()
            .resumed
            .push(ResultSeries {
                slot,
                state: SeriesState::Sample,
                value,
                histogram: histogram.map(Box::new),
            });
    }

    fn find(&self, slot: (u8, u16)) -> Result<usize, usize> {
        self.series
            .binary_search_by_key(&slot, |series| series.slot)
    }

    fn add_to_buckets(&mut self, index: u8, cell: &mut Cell) {
        let mut buckets = std::mem::take(&mut self.totals.get_or_insert_default().buckets);
        let more = &cell.rare().buckets;
        for (bucket, count) in more {
            *buckets.entry(*bucket).or_default() += count;
        }
        for (bucket, count) in &buckets {
            let former = count - more.get(bucket).unwrap_or(&0);
            self.set_total((index, *bucket), former as f64, *count as f64);
        }
        self.totals.get_or_insert_default().buckets = buckets;
    }

    fn set_histogram(&mut self, slot: (u8, u16), histogram: Histogram, was_zero: bool) {
        let series = self.set(slot, histogram.count, was_zero);
        series.histogram = Some(Box::new(histogram));
    }

    /// `was_zero` says that the value is a running total, which was 0 before this interval.
    fn set(&mut self, slot: (u8, u16), value: f64, was_zero: bool) -> &mut ResultSeries {
        let found = self.find(slot);
        let series = ResultSeries {
            slot,
            state: match found.is_err() && was_zero && value != 0.0 {
                true => SeriesState::First,
                false => SeriesState::Sample,
            },
            value,
            histogram: None,
        };
        match found {
            Ok(at) => self.series[at] = series,
            Err(at) => {
                self.series.reserve_exact(1);
                self.series.insert(at, series);
            }
        }
        &mut self.series[found.unwrap_or_else(|at| at)]
    }
}

fn histogram_increase(cell: &Cell, with_firsts: bool) -> Option<Histogram> {
    let rare = cell.rare.as_ref()?;
    let mut increase = rare.increase.clone();
    if let Some(firsts) = rare.firsts.as_ref().filter(|_| with_firsts) {
        firsts.clone().add_to(&mut increase);
    }
    increase
}

fn entry<T: Default>(list: &mut Vec<(u8, T)>, index: u8) -> &mut T {
    let at = list
        .iter()
        .position(|(output_index, _)| *output_index == index);
    let at = at.unwrap_or_else(|| {
        list.reserve_exact(1);
        list.push((index, T::default()));
        list.len() - 1
    });
    &mut list[at].1
}
