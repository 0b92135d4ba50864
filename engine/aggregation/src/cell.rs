//! Sums up one group's inputs for one interval, in a form that can be merged.

use crate::histogram::Histogram;
use ahash::RandomState;
use ringscrape_model::relabel::shaping::{AggregationRule, Output};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Quantiles are taken from at most this many samples, as in vmagent.
const QUANTILE_SAMPLES_MAX: usize = 1_000;
/// VictoriaMetrics' buckets: 18 for each power of ten from 1e-9 to 1e18. Numbers 0 and
/// `BUCKETS + 1` are for the values below and above.
const BUCKETS: u16 = 27 * 18;

/// Which samples an output is computed from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OutputKind {
    /// The inputs' latest values.
    Latest,
    /// The samples of one interval.
    Interval,
    /// All samples so far.
    Total,
}

impl OutputKind {
    pub(crate) const ALL: &[Self] = &[Self::Latest, Self::Interval, Self::Total];

    pub(crate) fn of(output: Output) -> Self {
        use Output::*;
        match output {
            Sum => Self::Latest,
            Total | TotalPrometheus | SumSamplesTotal | HistogramBucket => Self::Total,
            _ => Self::Interval,
        }
    }
}

/// Which data must be collected for a rule's outputs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutputNeeds {
    /// The sum of the inputs' latest values.
    pub(crate) sum: bool,
    /// The increase of each input.
    pub(crate) counters: bool,
    pub(crate) has_running_totals: bool,
    /// `dedup_interval`, or 0.
    pub(crate) dedup_ms: i64,
    /// A `RateWindow` for each input, for rates and `count_series`.
    pub(crate) rate_windows: bool,
    /// Statistics of the sample values, which `Cell::add` collects.
    pub(crate) samples: bool,
    /// The increase of native histograms.
    pub(crate) histogram_counters: bool,
    variance: bool,
    quantiles: bool,
    unique: bool,
    buckets: bool,
}

impl OutputNeeds {
    pub(crate) fn of(rule: &AggregationRule) -> Self {
        use Output::*;
        let totals = [Total, Increase, TotalPrometheus, IncreasePrometheus];
        let others = [Sum, CountSeries, RateSum, RateAvg];
        let is_of_samples = |output| !totals.contains(output) && !others.contains(output);
        Self {
            sum: rule.has(&[Sum]),
            counters: rule.has(&totals) || rule.has(&[RateSum, RateAvg]),
            has_running_totals: rule
                .outputs
                .iter()
                .any(|output| OutputKind::of(*output) == OutputKind::Total),
            dedup_ms: rule.dedup_interval_ms as i64,
            rate_windows: rule.has(&[CountSeries, RateSum, RateAvg]),
            samples: rule.outputs.iter().any(is_of_samples),
            histogram_counters: rule.has(&totals),
            variance: rule.has(&[Stddev, Stdvar]),
            quantiles: rule.has(&[Quantiles]),
            unique: rule.has(&[UniqueSamples]),
            buckets: rule.has(&[HistogramBucket]),
        }
    }
}

/// What one group has collected in one interval.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Cell {
    /// The number of inputs that have not ended.
    pub(crate) inputs: u64,
    pub(crate) samples: u64,
    /// The number of inputs that have samples in the interval.
    pub(crate) series: u64,
    /// The sum of the inputs' latest values, and their number.
    pub(crate) latest: (f64, u64),
    /// The inputs' increases, without `firsts`.
    pub(crate) increase: f64,
    /// The first values of new inputs.
    pub(crate) firsts: f64,
    /// The sum of the inputs' rates, and their number.
    pub(crate) rates: (f64, u64),
    pub(crate) sum: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// The newest sample's timestamp and value.
    pub(crate) last: (i64, f64),
    mean: f64,
    /// The sum of the squared distances from `mean`.
    pub(crate) squares: f64,
    /// The parts that few rules need, allocated on first use.
    pub(crate) rare: Option<Box<CellExtras>>,
}

/// The parts of a cell that few rules need.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CellExtras {
    /// A reservoir of sample values for quantiles, each with a random priority. The values with the
    /// lowest priorities are a uniform sample, even after a merge.
    drawn: Vec<(u64, f64)>,
    pub(crate) unique: HashSet<u64, RandomState>,
    pub(crate) buckets: BTreeMap<u16, u64>,
    /// The equivalents of `Cell::latest`, `Cell::increase` and `Cell::firsts` for native
    /// histograms.
    pub(crate) latest: Option<Histogram>,
    pub(crate) increase: Option<Histogram>,
    pub(crate) firsts: Option<Histogram>,
}

impl Cell {
    pub(crate) fn rare(&mut self) -> &mut CellExtras {
        self.rare.get_or_insert_default()
    }

    /// Adds a sample's value to the statistics. The caller must already have incremented
    /// `self.samples`.
    pub(crate) fn add(&mut self, value: f64, at_ms: i64, needs: &OutputNeeds) {
        if self.samples == 1 {
            self.min = value;
            self.max = value;
            self.last = (at_ms, value);
        }
        self.sum += value;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
        if at_ms >= self.last.0 {
            self.last = (at_ms, value);
        }
        if needs.variance {
            let mean = self.mean + (value - self.mean) / self.samples as f64;
            self.squares += (value - self.mean) * (value - mean);
            self.mean = mean;
        }
        if needs.quantiles {
            let seed = (at_ms as u64).rotate_left(32) ^ self.samples;
            let priority = xxh3_64_with_seed(&value.to_le_bytes(), seed);
            self.rare().drawn.push((priority, value));
            self.rare().shrink_reservoir(2 * QUANTILE_SAMPLES_MAX);
        }
        if needs.unique {
            // The addition makes -0 equal to 0.
            self.rare().unique.insert((value + 0.0).to_bits());
        }
        if needs.buckets && value >= 0.0 {
            *self.rare().buckets.entry(bucket_of(value)).or_default() += 1;
        }
    }

    /// Merges another cell into this one. Returns the number of histograms that were ignored
    /// because of incompatible buckets.
    pub(crate) fn merge(&mut self, other: Self) -> u64 {
        if self.samples == 0 {
            self.min = other.min;
            self.max = other.max;
            self.last = other.last;
            self.mean = other.mean;
            self.squares = other.squares;
        } else if other.samples > 0 {
            self.min = self.min.min(other.min);
            self.max = self.max.max(other.max);
            if other.last.0 >= self.last.0 {
                self.last = other.last;
            }
            let share = other.samples as f64 / (self.samples + other.samples) as f64;
            let distance = other.mean - self.mean;
            self.squares += other.squares + distance * distance * self.samples as f64 * share;
            self.mean += distance * share;
        }
        self.inputs += other.inputs;
        self.samples += other.samples;
        self.series += other.series;
        self.latest.0 += other.latest.0;
        self.latest.1 += other.latest.1;
        self.increase += other.increase;
        self.firsts += other.firsts;
        self.rates.0 += other.rates.0;
        self.rates.1 += other.rates.1;
        self.sum += other.sum;
        other.rare.map_or(0, |rare| self.rare().merge(*rare))
    }

    /// Whether the group has had samples or increases.
    pub(crate) fn has_samples(&self) -> bool {
        let has_histograms = self
            .rare
            .as_ref()
            .is_some_and(|rare| rare.increase.is_some());
        let has_increase = self.increase != 0.0 || self.firsts != 0.0 || has_histograms;
        self.samples > 0 || self.series > 0 || has_increase
    }

    /// A copy of the cell that has only the inputs' latest values.
    pub(crate) fn only_latest(&self) -> Self {
        let latest = self.rare.as_ref().and_then(|rare| rare.latest.clone());
        let mut cell = Self {
            inputs: self.inputs,
            latest: self.latest,
            ..Self::default()
        };
        if latest.is_some() {
            cell.rare().latest = latest;
        }
        cell
    }

    /// Returns the part of the cell that can be merged into a later interval. It omits the values
    /// that are computed anew for each interval, such as `latest`. If `is_old` is set, only the
    /// increases remain.
    pub(crate) fn into_carry_over(mut self, is_old: bool) -> Self {
        (self.inputs, self.series, self.latest, self.rates) = Default::default();
        self.rare.iter_mut().for_each(|rare| rare.latest = None);
        if !is_old {
            return self;
        }
        let rare = |rare: Box<CellExtras>| CellExtras {
            increase: rare.increase,
            firsts: rare.firsts,
            ..CellExtras::default()
        };
        Self {
            increase: self.increase,
            firsts: self.firsts,
            rare: self.rare.map(rare).map(Box::new),
            ..Self::default()
        }
    }

    /// The samples from which quantiles are taken, ascending.
    pub(crate) fn quantile_samples(&mut self) -> Vec<f64> {
        self.rare().shrink_reservoir(QUANTILE_SAMPLES_MAX);
        let mut values = Vec::from_iter(self.rare().drawn.iter().map(|(_, value)| *value));
        values.sort_unstable_by(f64::total_cmp);
        values
    }
}

impl CellExtras {
    fn shrink_reservoir(&mut self, len_max: usize) {
        if self.drawn.len() > len_max {
            self.drawn
                .select_nth_unstable_by_key(QUANTILE_SAMPLES_MAX, |(priority, _)| *priority);
            self.drawn.truncate(QUANTILE_SAMPLES_MAX);
        }
    }

    fn merge(&mut self, other: Self) -> u64 {
        self.drawn.extend(other.drawn);
        self.shrink_reservoir(2 * QUANTILE_SAMPLES_MAX);
        self.unique.extend(other.unique);
        for (bucket, count) in other.buckets {
            *self.buckets.entry(bucket).or_default() += count;
        }
        let pairs = [
            (&mut self.latest, other.latest),
            (&mut self.increase, other.increase),
            (&mut self.firsts, other.firsts),
        ];
        let fits = pairs.map(|(sum, more)| more.is_none_or(|more| more.add_to(sum)));
        fits.iter().filter(|fits| !**fits).count() as u64
    }
}

/// Source: VictoriaMetrics/metrics histogram.go. A bucket includes its upper bound.
fn bucket_of(value: f64) -> u16 {
    let place = (value.log10() + 9.0) * 18.0;
    match place {
        ..0.0 => 0,
        _ if place >= f64::from(BUCKETS) => BUCKETS + 1,
        _ => (place.ceil() as u16).max(1),
    }
}

/// The value of the label `vmrange`.
pub(crate) fn bucket_range(bucket: u16) -> String {
    let bound = |index: u16| {
        let text = format!("{:.3e}", 10_f64.powf(f64::from(index) / 18.0 - 9.0));
        let (digits, exponent) = text.split_once('e').unwrap_or_default();
        format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or(0))
    };
    match bucket {
        0 => format!("0...{}", bound(0)),
        1..=BUCKETS => format!("{}...{}", bound(bucket - 1), bound(bucket)),
        _ => format!("{}...+Inf", bound(BUCKETS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_have_the_bounds_of_victoriametrics() {
        for (value, range) in [
            (0.0, "0...1.000e-09"),
            (1.0, "8.799e-01...1.000e+00"),
            (1.01, "1.000e+00...1.136e+00"),
            (1e3, "8.799e+02...1.000e+03"),
            (f64::INFINITY, "1.000e+18...+Inf"),
        ] {
            assert_eq!(bucket_range(bucket_of(value)), range);
        }
    }
}
