//! Defines an endpoint's downsampling and aggregation, and what a rule makes of a series' labels.
//!
//! Source of the rules' meaning and of the names: VictoriaMetrics lib/streamaggr/streamaggr.go.

use super::{Rules, Verdict};
use crate::labels::{Labels, LabelsBuilder};
use crate::selector::Selector;
use std::sync::Arc;

const NAME: &str = "__name__";
/// The label that the output `histogram_bucket` adds, and a placeholder for its value where that is
/// not known.
pub const ANY_RANGE: (&str, &str) = ("vmrange", "…");

/// An endpoint's downsampling and aggregation settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Shaping {
    /// One sample of each series is sent per this time; 0 sends all.
    pub downsampling_ms: u64,
    /// The aggregation rules. Each sees all series.
    pub rules: Vec<Arc<AggregationRule>>,
    /// Whether series that a rule matches are sent too.
    pub keep_input: bool,
    /// Whether series that no rule matches are left out.
    pub drop_input: bool,
    /// The name of the label that tells the results of several processes apart.
    pub node_label: String,
    /// Whether the file sets `node_label`, so that results have that label even without a cluster.
    pub is_node_label_set: bool,
}

impl Shaping {
    /// Whether a series that a rule matches, or that none does, is sent as it is.
    pub fn sends_raw(&self, is_matched: bool) -> bool {
        match is_matched {
            true => self.keep_input,
            false => !self.drop_input,
        }
    }
}

/// What a rule computes for each group and interval. `docs/shaping.md` explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Output {
    Avg,
    CountSamples,
    CountSeries,
    HistogramBucket,
    Increase,
    IncreasePrometheus,
    Last,
    Max,
    Min,
    Quantiles,
    RateAvg,
    RateSum,
    Stddev,
    Stdvar,
    Sum,
    SumSamples,
    SumSamplesTotal,
    Total,
    TotalPrometheus,
    UniqueSamples,
}

impl Output {
    /// Each output with its name in rules and results.
    pub const ALL: [(Self, &str); 20] = [
        (Self::Avg, "avg"),
        (Self::CountSamples, "count_samples"),
        (Self::CountSeries, "count_series"),
        (Self::HistogramBucket, "histogram_bucket"),
        (Self::Increase, "increase"),
        (Self::IncreasePrometheus, "increase_prometheus"),
        (Self::Last, "last"),
        (Self::Max, "max"),
        (Self::Min, "min"),
        (Self::Quantiles, "quantiles"),
        (Self::RateAvg, "rate_avg"),
        (Self::RateSum, "rate_sum"),
        (Self::Stddev, "stddev"),
        (Self::Stdvar, "stdvar"),
        (Self::Sum, "sum"),
        (Self::SumSamples, "sum_samples"),
        (Self::SumSamplesTotal, "sum_samples_total"),
        (Self::Total, "total"),
        (Self::TotalPrometheus, "total_prometheus"),
        (Self::UniqueSamples, "unique_samples"),
    ];

    /// The output's name, which is also the suffix of its results' metric names.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// One aggregation rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct AggregationRule {
    /// Its `name`, or else its number.
    pub name: String,
    /// A stable hash of its settings without the name. Its state is saved under this.
    pub fingerprint: u64,
    /// All its settings, as a text from which a later process can make it again.
    pub definition: String,
    /// A series must match one of these, if there are any.
    pub selectors: Vec<Selector>,
    /// The time between two results.
    pub interval_ms: u64,
    /// The interval as it is written, which is part of the results' names.
    pub interval_text: String,
    /// The labels that groups keep besides the name, sorted.
    pub by: Vec<String>,
    /// The labels that groups lose, sorted.
    pub without: Vec<String>,
    /// What is computed.
    pub outputs: Vec<Output>,
    /// The numbers in `quantiles(...)`, as the bits of an `f64` each.
    pub quantiles: Vec<u64>,
    /// Labels that are removed before `input_relabel_configs`.
    pub drop_input_labels: Vec<String>,
    /// Applied to matching series.
    pub input_relabel_configs: Rules,
    /// Applied to results.
    pub output_relabel_configs: Rules,
    /// Only the last sample of an input in each period of this length counts; 0 counts all.
    pub dedup_interval_ms: u64,
    /// How long an input counts after its last scrape, unless it gets a staleness marker.
    pub staleness_interval_ms: Option<u64>,
    /// For this long after the rule is added, the first value of a counter does not count as an
    /// increase.
    pub ignore_first_sample_interval_ms: Option<u64>,
    /// How many of a new rule's first results are not sent.
    pub ignore_first_intervals: u64,
    /// Whether samples whose own timestamp lies before the interval are left out.
    pub ignore_old_samples: bool,
    /// Whether the unfinished interval is sent at a stop.
    pub flush_on_shutdown: bool,
    /// Whether results have the names of their inputs.
    pub keep_metric_names: bool,
}

impl AggregationRule {
    /// Whether the rule has one of these outputs.
    pub fn has(&self, outputs: &[Output]) -> bool {
        self.outputs.iter().any(|output| outputs.contains(output))
    }

    /// Whether a series is an input. `value_of` gives a label's value, or `""`.
    pub fn matches<'a>(&self, value_of: impl Fn(&str) -> &'a str) -> bool {
        let matches = |selector: &Selector| selector.matches(&value_of);
        self.selectors.is_empty() || self.selectors.iter().any(matches)
    }

    /// Whether `matches` depends on the value of this label.
    pub fn match_reads(&self, name: &str) -> bool {
        self.selectors.iter().any(|selector| selector.reads(name))
    }

    /// Whether `matches` or `group` depends on the value of this label.
    pub fn reads(&self, name: &str) -> bool {
        self.match_reads(name) || self.input_relabel_configs.reads(name) || self.keeps(name)
    }

    fn keeps(&self, name: &str) -> bool {
        let has = |names: &[String]| names.iter().any(|other_name| other_name == name);
        match self.by.is_empty() {
            true => !has(&self.without),
            false => name == NAME || has(&self.by),
        }
    }

    /// Turns the labels of an input into those of its group, unless it is dropped.
    pub fn group(&self, labels: &mut LabelsBuilder) -> Verdict {
        for name in &self.drop_input_labels {
            labels.remove(name);
        }
        if self.input_relabel_configs.apply(labels) == Verdict::Drop || labels.is_empty() {
            return Verdict::Drop;
        }
        labels.retain(|name| self.keeps(name));
        Verdict::Keep
    }

    /// The name of a metric's results, before `output_relabel_configs`.
    pub fn result_name(&self, metric: &str, output: Output) -> String {
        if self.keep_metric_names {
            return metric.to_owned();
        }
        let mut name = format!("{metric}:{}", self.interval_text);
        for (word, list) in [("_by", &self.by), ("_without", &self.without)] {
            for (index, label) in list.iter().filter(|name| *name != NAME).enumerate() {
                name.extend([if index == 0 { word } else { "" }, "_", label]);
            }
        }
        name + "_" + output.name()
    }

    /// Turns the labels of a group into those of a result, unless it is dropped. The caller has
    /// added `quantile` or `vmrange`.
    pub fn result(&self, output: Output, labels: &mut LabelsBuilder) -> Verdict {
        let name = self.result_name(labels.text(NAME), output);
        labels.set_text(NAME, &name);
        match self.output_relabel_configs.apply(labels) {
            Verdict::Keep if !labels.is_empty() => Verdict::Keep,
            _ => Verdict::Drop,
        }
    }

    /// The labels of all results of a group, with the name and the value of the node's label.
    pub fn results(&self, group: &LabelsBuilder, node: Option<&(String, String)>) -> Vec<Labels> {
        let mut results = Vec::new();
        for output in &self.outputs {
            let quantiles = (0..).map_while(|index| Some(("quantile", self.quantile(index)?.1)));
            let extras: Vec<_> = match output {
                Output::Quantiles => quantiles.map(Some).collect(),
                Output::HistogramBucket => vec![Some((ANY_RANGE.0, ANY_RANGE.1.to_owned()))],
                _ => vec![None],
            };
            for extra in extras {
                let mut labels = group.clone();
                if let Some((name, value)) = extra {
                    labels.set_text(name, &value);
                }
                if self.result(*output, &mut labels) == Verdict::Keep {
                    if let Some((name, value)) = node {
                        labels.set_text(name, value);
                    }
                    results.push(labels.to_labels());
                }
            }
        }
        results
    }

    /// The quantile with this index, and its label value in Go's shortest form.
    pub fn quantile(&self, index: usize) -> Option<(f64, String)> {
        let phi = f64::from_bits(*self.quantiles.get(index)?);
        let scientific = format!("{phi:e}");
        let text = match scientific.split_once("e-") {
            Some((digits, exponent)) if phi < 1e-4 => format!("{digits}e-{exponent:0>2}"),
            _ => phi.to_string(),
        };
        Some((phi, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_listed_in_the_order_of_their_numbers() {
        assert!(
            Output::ALL
                .iter()
                .all(|(output, name)| output.name() == *name)
        );
    }

    #[test]
    fn quantiles_are_written_as_go_writes_them() {
        let rule = AggregationRule {
            quantiles: [0.0, 1.0, 0.99, 1e-4, 1.5e-5].map(f64::to_bits).into(),
            ..AggregationRule::default()
        };
        let texts = (0..6).filter_map(|index| Some(rule.quantile(index)?.1));
        let expected = ["0", "1", "0.99", "0.0001", "1.5e-05"];
        assert_eq!(Vec::from_iter(texts), expected);
    }
}
