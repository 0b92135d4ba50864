//! Metric types, and the names of the series that every scrape adds.

/// The `# TYPE` of a metric family, numbered like `MetricMetadata.type` in remote write 1.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
#[allow(missing_docs)]
pub enum FamilyKind {
    #[default]
    Unknown = 0,
    Counter = 1,
    Gauge = 2,
    Histogram = 3,
    GaugeHistogram = 4,
    Summary = 5,
    Info = 6,
    StateSet = 7,
}

impl FamilyKind {
    /// The type as OpenMetrics spells it.
    #[doc(hidden)]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
            Self::GaugeHistogram => "gaugehistogram",
            Self::Summary => "summary",
            Self::Info => "info",
            Self::StateSet => "stateset",
        }
    }
}

/// The series that every scrape adds, in the order in which they are written to the WAL: five for
/// all targets, six with `extra_scrape_metrics` or `vmagent_scrape_metrics`, and three with a limit
/// on series.
pub const AUTOMATIC_NAMES: [&str; 14] = [
    "up",
    "scrape_duration_seconds",
    "scrape_samples_scraped",
    "scrape_samples_post_metric_relabeling",
    "scrape_series_added",
    "scrape_timeout_seconds",
    "scrape_sample_limit",
    "scrape_body_size_bytes",
    "scrape_response_size_bytes",
    "scrape_samples_limit",
    "scrape_labels_limit",
    "scrape_series_limit",
    "scrape_series_current",
    "scrape_series_limit_samples_dropped",
];
