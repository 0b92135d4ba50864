//! Builds a Prometheus text 0.0.4 exposition from samples added in any order, grouped by family.

use super::table::{Kind, Metric};
use std::collections::BTreeMap;
use std::fmt::Write;

/// A text exposition under construction.
#[derive(Debug, Default)]
pub struct Exposition {
    families: BTreeMap<&'static str, String>,
}

impl Exposition {
    /// An empty exposition.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds one sample of `metric`; its HELP and TYPE go before the first one.
    pub fn sample(&mut self, metric: &'static Metric, labels: &[(&str, &str)], value: f64) {
        self.suffixed(metric, "", labels, value);
    }

    /// Adds count, sum and quantiles of a histogram of microseconds, in seconds.
    pub fn latency(
        &mut self,
        metric: &'static Metric,
        labels: &[(&str, &str)],
        histogram: &hdrhistogram::Histogram<u64>,
        sum_us: u64,
    ) {
        debug_assert!(matches!(metric.kind, Kind::Summary));
        for (quantile, text) in [(0.5, "0.5"), (0.9, "0.9"), (0.99, "0.99"), (1.0, "1")] {
            let mut all = labels.to_vec();
            all.push(("quantile", text));
            let value_us = histogram.value_at_quantile(quantile);
            self.suffixed(metric, "", &all, value_us as f64 / 1e6);
        }
        self.totals(metric, labels, sum_us as f64 / 1e6, histogram.len());
    }

    /// Adds the buckets, sum and count of a histogram. `counts` is not cumulative: `counts[i]` is
    /// the bucket that ends at `bounds[i]`, and the last entry is the `+Inf` bucket.
    pub fn histogram(
        &mut self,
        metric: &'static Metric,
        labels: &[(&str, &str)],
        bounds: &[f64],
        counts: &[u64],
        sum: f64,
    ) {
        debug_assert!(matches!(metric.kind, Kind::Histogram) && counts.len() == bounds.len() + 1);
        let mut total = 0;
        for (index, count) in counts.iter().enumerate() {
            total += count;
            let bound = bounds.get(index).map_or("+Inf".to_owned(), f64::to_string);
            let mut all = labels.to_vec();
            all.push(("le", &bound));
            self.suffixed(metric, "_bucket", &all, total as f64);
        }
        self.totals(metric, labels, sum, total);
    }

    /// Adds the sum and the count of a summary or a histogram.
    pub fn totals(
        &mut self,
        metric: &'static Metric,
        labels: &[(&str, &str)],
        sum: f64,
        count: u64,
    ) {
        self.suffixed(metric, "_sum", labels, sum);
        self.suffixed(metric, "_count", labels, count as f64);
    }

    /// The text, with the families sorted by name.
    pub fn into_text(self) -> String {
        self.families.into_values().collect()
    }

    pub(crate) fn suffixed(
        &mut self,
        metric: &Metric,
        suffix: &str,
        labels: &[(&str, &str)],
        value: f64,
    ) {
        let text = self.families.entry(metric.name).or_insert_with(|| {
            let Metric {
                name, help, kind, ..
            } = metric;
            format!("# HELP {name} {help}\n# TYPE {name} {}\n", kind.as_str())
        });
        text.push_str(metric.name);
        text.push_str(suffix);
        for (index, (name, label)) in labels.iter().enumerate() {
            text.push(if index == 0 { '{' } else { ',' });
            text.push_str(name);
            text.push_str("=\"");
            for character in label.chars() {
                match character {
                    '\\' => text.push_str("\\\\"),
                    '"' => text.push_str("\\\""),
                    '\n' => text.push_str("\\n"),
                    other => text.push(other),
                }
            }
            text.push('"');
        }
        if !labels.is_empty() {
            text.push('}');
        }
        // Rust formats infinity as `inf`, but Prometheus expects `+Inf`.
        let _ = match value == f64::INFINITY {
            true => writeln!(text, " +Inf"),
            false => writeln!(text, " {value}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static UP: Metric = Metric {
        name: "up_total",
        kind: Kind::Counter,
        labels: &["job"],
        help: "Things.",
    };

    #[test]
    fn help_stands_once_and_labels_are_escaped() {
        let mut text = Exposition::new();
        text.sample(&UP, &[("job", "a\"b\\c\nd")], 1.0);
        text.sample(&UP, &[("job", "e")], 2.5);
        text.sample(&UP, &[], f64::INFINITY);
        assert_eq!(
            text.into_text(),
            "# HELP up_total Things.\n# TYPE up_total counter\n\
             up_total{job=\"a\\\"b\\\\c\\nd\"} 1\nup_total{job=\"e\"} 2.5\nup_total +Inf\n"
        );
    }
}
