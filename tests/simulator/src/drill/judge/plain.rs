//! Works out a rule's outputs plainly, from all scraped samples of a group.

use crate::drill::targets::INTERVAL_MS;
use crate::drill::{Limit, Ms, SECOND};
use ringscrape_model::relabel::shaping::{AggregationRule, Output};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::LazyLock;

/// How long PromQL takes a series without a staleness marker to be there.
pub(super) const LOOKBACK_MS: Ms = 300 * SECOND;

/// One series in one scrape.
#[derive(Debug, Clone, Copy)]
pub(super) struct Point {
    pub(super) at_ms: Ms,
    /// Its own timestamp, or else that of the scrape.
    pub(super) time_ms: Ms,
    pub(super) value: f64,
}

/// One series of one target.
#[derive(Debug, Default)]
pub(super) struct Input {
    pub(super) points: Vec<Point>,
    pub(super) markers: Vec<Ms>,
    /// The timestamp and the node of each scrape of the target.
    pub(super) scraped_by: Vec<(Ms, usize)>,
    /// Whether the series came into being while its target was watched.
    pub(super) is_new: bool,
    /// Why a node cannot know that.
    pub(super) doubt: Option<Limit>,
    /// From when its node may forget it without a marker, because its target has gone.
    pub(super) orphaned_ms: Option<Ms>,
}

impl Input {
    fn latest(&self, end_ms: Ms) -> Option<f64> {
        let last =
            self.points[..self.points.partition_point(|point| point.at_ms <= end_ms)].last()?;
        let has_ended = self
            .markers
            .iter()
            .any(|at_ms| (last.at_ms + 1..=end_ms).contains(at_ms));
        (!has_ended && end_ms - last.at_ms < LOOKBACK_MS).then_some(last.value)
    }

    /// The increase between those of its samples whose times are `wanted`.
    pub(super) fn increase_where(&self, wanted: impl Fn(Ms, Ms) -> bool) -> f64 {
        let pairs = self
            .points
            .windows(2)
            .filter(|window| wanted(window[0].at_ms, window[1].at_ms));
        let rise = |before, value| {
            if value >= before {
                value - before
            } else {
                value
            }
        };
        pairs.map(|pair| rise(pair[0].value, pair[1].value)).sum()
    }

    /// The samples that `dedup_interval` leaves, each with its increase. That of the first is 0.
    fn counted(&self, rule: &AggregationRule) -> Vec<(Point, f64)> {
        let period = |point: &Point| (point.at_ms - 1) / (rule.dedup_interval_ms as Ms).max(1);
        let periods = self.points.chunk_by(|a, b| period(a) == period(b));
        let mut before = None;
        let with_increase = |point: &Point| match before.replace(point.value) {
            Some(before) if point.value >= before => (*point, point.value - before),
            Some(_) => (*point, point.value),
            None => (*point, 0.0),
        };
        periods
            .filter_map(<[Point]>::last)
            .map(with_increase)
            .collect()
    }
}

/// The `vmrange` of a whole number below 1e7. There are 18 buckets for each power of ten, and each
/// includes its upper bound.
fn bucket_of(value: f64) -> &'static str {
    static BUCKETS: LazyLock<Vec<(f64, String)>> = LazyLock::new(|| {
        let bound = |number: i32| 10_f64.powf(f64::from(number) / 18.0);
        let text = |number: i32| {
            format!(
                "{:.3}e{:+03}",
                bound(number.rem_euclid(18)),
                number.div_euclid(18)
            )
        };
        let bucket = |number| {
            (
                bound(number),
                format!("{}...{}", text(number - 1), text(number)),
            )
        };
        let lowest = (1e-9, "0...1.000e-09".to_owned());
        [lowest]
            .into_iter()
            .chain((0..=7 * 18).map(bucket))
            .collect()
    });
    &BUCKETS[BUCKETS.partition_point(|(bound, _)| *bound < value)].1
}

/// The inputs of one group, for one rule.
pub(super) struct Group<'a> {
    inputs: Vec<(&'a Input, Vec<(Point, f64)>)>,
    interval_ms: Ms,
}

impl<'a> Group<'a> {
    pub(super) fn new(inputs: &[&'a Input], rule: &AggregationRule) -> Self {
        Self {
            inputs: inputs
                .iter()
                .map(|input| (*input, input.counted(rule)))
                .collect(),
            interval_ms: rule.interval_ms as Ms,
        }
    }

    /// The group of those inputs whose index is `wanted`.
    pub(super) fn only(&self, wanted: impl Fn(usize) -> bool) -> Self {
        let indexes = (0..self.inputs.len()).filter(|index| wanted(*index));
        Self {
            inputs: indexes.map(|index| self.inputs[index].clone()).collect(),
            interval_ms: self.interval_ms,
        }
    }

    /// The samples of the interval that ends at `end_ms`.
    fn within<'b>(&self, all: &'b [(Point, f64)], end_ms: Ms) -> &'b [(Point, f64)] {
        let count_until = |at_ms| all.partition_point(|(point, _)| point.at_ms <= at_ms);
        &all[count_until(end_ms - self.interval_ms)..count_until(end_ms)]
    }

    /// The part of `sum` that a node may have forgotten.
    pub(super) fn orphaned(&self, end_ms: Ms) -> Option<f64> {
        let inputs = self.inputs.iter().map(|(input, _)| input);
        let orphans = inputs.filter(|input| input.orphaned_ms.is_some_and(|at_ms| at_ms <= end_ms));
        orphans
            .filter_map(|input| input.latest(end_ms))
            .reduce(|a, b| a + b)
    }

    /// The part of `sum` from targets whose first scrape is at one of the `times`, and at most one
    /// scrape interval ago.
    pub(super) fn sum_of_new_targets(&self, times: Range<Ms>, end_ms: Ms) -> f64 {
        let is_new =
            |(at_ms, _): &(Ms, usize)| times.contains(at_ms) && end_ms - at_ms <= INTERVAL_MS;
        let inputs = self.inputs.iter().map(|(input, _)| input);
        inputs
            .filter(|input| input.scraped_by.first().is_some_and(is_new))
            .filter_map(|input| input.latest(end_ms))
            .sum()
    }

    /// The first values in an interval that a node cannot tell from those of old series, and why.
    pub(super) fn doubtful_firsts(&self, end_ms: Ms) -> (f64, Option<Limit>) {
        let mut sum = 0.0;
        let mut doubt = None;
        for (input, all) in &self.inputs {
            if let [(first, _)] = self.within(&all[..all.len().min(1)], end_ms)
                && input.is_new
                && input.doubt.is_some()
            {
                sum += first.value;
                doubt = input.doubt;
            }
        }
        (sum, doubt)
    }

    /// The number of an interval's samples in the bucket with this `vmrange`.
    pub(super) fn count_in(&self, range: &str, end_ms: Ms) -> f64 {
        let all = self
            .inputs
            .iter()
            .flat_map(|(_, all)| self.within(all, end_ms));
        all.filter(|(point, _)| bucket_of(point.value) == range)
            .count() as f64
    }

    /// The `vmrange` of each bucket that has a sample at any time.
    pub(super) fn buckets(&self) -> BTreeSet<&'static str> {
        let all = self.inputs.iter().flat_map(|(_, all)| all);
        all.map(|(point, _)| bucket_of(point.value)).collect()
    }

    /// An output's value at the end of an interval. For a running total, that is its increase.
    pub(super) fn value(&self, output: Output, end_ms: Ms) -> Option<f64> {
        use Output::*;
        let is_in = |point: &Point| (end_ms - self.interval_ms + 1..=end_ms).contains(&point.at_ms);
        let counted = || {
            self.inputs
                .iter()
                .flat_map(|(_, all)| self.within(all, end_ms))
        };
        let mut values = Vec::from_iter(counted().map(|(point, _)| point.value));
        values.sort_by(f64::total_cmp);
        let count = values.len() as f64;
        let sum = values.iter().sum::<f64>();
        let increase = || counted().map(|(_, increase)| increase).sum::<f64>();
        let firsts = self.inputs.iter().filter(|(input, _)| input.is_new);
        let firsts = firsts
            .filter_map(|(_, all)| all.first())
            .filter(|(point, _)| is_in(point));
        let sampled = self
            .inputs
            .iter()
            .filter(|(_, all)| !self.within(all, end_ms).is_empty());
        let rates = || {
            Vec::from_iter(
                sampled
                    .clone()
                    .filter_map(|(_, all)| self.rate(all, end_ms)),
            )
        };
        let variance = || {
            values
                .iter()
                .map(|value| (value - sum / count).powi(2))
                .sum::<f64>()
                / count
        };
        Some(match output {
            Sum => {
                return self
                    .inputs
                    .iter()
                    .filter_map(|(input, _)| input.latest(end_ms))
                    .reduce(|a, b| a + b);
            }
            _ if values.is_empty() => return None,
            Total | Increase => increase() + firsts.map(|(point, _)| point.value).sum::<f64>(),
            TotalPrometheus | IncreasePrometheus => increase(),
            SumSamples | SumSamplesTotal => sum,
            CountSamples => count,
            CountSeries => sampled.clone().count() as f64,
            RateSum => return rates().into_iter().reduce(|a, b| a + b),
            RateAvg => rates().into_iter().reduce(|a, b| a + b)? / rates().len() as f64,
            Avg => sum / count,
            Min => values[0],
            Max => values[values.len() - 1],
            Stdvar => variance(),
            Stddev => variance().sqrt(),
            Quantiles => values[values.len() / 2],
            UniqueSamples => {
                BTreeSet::from_iter(values.iter().map(|value| value.to_bits())).len() as f64
            }
            Last => counted().max_by_key(|(point, _)| point.time_ms)?.0.value,
            HistogramBucket => unreachable!("it has a value for each bucket"),
        })
    }

    /// Whether several samples of an interval have its latest timestamp.
    pub(super) fn has_tie(&self, end_ms: Ms) -> bool {
        let points = self
            .inputs
            .iter()
            .flat_map(|(_, all)| self.within(all, end_ms));
        let points = points.map(|(point, _)| point);
        let latest_ms = points.clone().map(|point| point.time_ms).max();
        points
            .filter(|point| Some(point.time_ms) == latest_ms)
            .count()
            > 1
    }

    /// An input's rate in the last interval up to `end_ms` in which its timestamp rose.
    fn rate(&self, all: &[(Point, f64)], end_ms: Ms) -> Option<f64> {
        let mut renewals =
            Vec::from_iter(&all[..all.partition_point(|point| point.0.at_ms <= end_ms)]);
        renewals.dedup_by_key(|(point, _)| point.time_ms);
        let number = |point: &Point| (point.at_ms - 1) / self.interval_ms;
        let (last, _) = renewals.last()?;
        let first = renewals.partition_point(|(point, _)| number(point) < number(last));
        let span_ms = last.time_ms - renewals[first.saturating_sub(1)].0.time_ms;
        let increase: f64 = renewals[first..].iter().map(|(_, increase)| increase).sum();
        (span_ms > 0).then(|| increase / (span_ms as f64 / 1e3))
    }
}
