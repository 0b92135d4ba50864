//! Writes the `prometheus_sd_*` metrics of service discovery.

use crate::exposition::Exposition;
use crate::table::{Kind, Metric};
use ringscrape_discovery::Status;
use ringscrape_discovery::metrics::MetricType;

impl Exposition {
    /// Adds the discovery metrics. They are not in the module `table`, since each discovery
    /// mechanism defines its own.
    pub fn discovery(&mut self, status: &Status) {
        for sample in status.samples() {
            let metric = Metric {
                name: sample.metric.name,
                kind: match sample.metric.kind {
                    MetricType::Counter => Kind::Counter,
                    MetricType::Gauge => Kind::Gauge,
                    MetricType::Summary => Kind::Summary,
                    MetricType::Histogram => Kind::Histogram,
                },
                labels: &[],
                help: sample.metric.help,
            };
            let labels: Vec<_> = sample
                .labels
                .iter()
                .map(|(name, value)| (*name, value.as_str()))
                .collect();
            self.suffixed(&metric, sample.suffix, &labels, sample.value);
        }
    }
}
