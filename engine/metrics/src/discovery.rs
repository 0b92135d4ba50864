//! Joins the metrics of service discovery, which each kind declares itself, with those of `table`.

use crate::exposition::Exposition;
use crate::table::{self, Kind, Metric};
use ringscrape_discovery::Status;
use ringscrape_discovery::metrics::{self, MetricType};

/// Every metric of the process, with those of the kinds of discovery that are registered.
pub fn registry() -> impl Iterator<Item = Metric> {
    let own = table::ALL.iter().map(|metric| Metric { ..**metric });
    own.chain(ringscrape_discovery::all_metrics().into_iter().map(convert))
}

fn convert(metric: &metrics::Metric) -> Metric {
    Metric {
        name: metric.name,
        kind: match metric.kind {
            MetricType::Counter => Kind::Counter,
            MetricType::Gauge => Kind::Gauge,
            MetricType::Summary => Kind::Summary,
            MetricType::Histogram => Kind::Histogram,
        },
        labels: &[],
        help: metric.help,
    }
}

impl Exposition {
    /// Adds the metrics of discovery.
    pub fn discovery(&mut self, status: &Status) {
        for sample in status.samples() {
            let metric = convert(sample.metric);
            let labels: Vec<_> = sample
                .labels
                .iter()
                .map(|(name, value)| (*name, value.as_str()))
                .collect();
            self.suffixed(&metric, sample.suffix, &labels, sample.value);
        }
    }
}
