//! Defines and records the `prometheus_sd_*` metrics.

use crate::sync::lock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum MetricType {
    Counter,
    Gauge,
    Summary,
    Histogram,
}

/// A metric of service discovery as a whole, or of one discovery mechanism.
#[derive(Debug)]
pub struct Metric {
    /// The name of the family.
    pub name: &'static str,
    /// The metric type, for the `TYPE` line.
    pub kind: MetricType,
    /// The text of the `HELP` line.
    pub help: &'static str,
}

impl Metric {
    /// Describes a counter.
    pub const fn counter(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: MetricType::Counter,
            help,
        }
    }

    /// Describes a summary of durations.
    pub const fn summary(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: MetricType::Summary,
            help,
        }
    }
}

macro_rules! metrics {
    ($($id:ident = $kind:ident $name:literal $help:literal;)*) => {
        $(pub(crate) static $id: Metric =
            Metric { name: $name, kind: MetricType::$kind, help: $help };)*
        /// The metrics that are not specific to a registered discovery mechanism.
        pub static COMMON: &[&Metric] = &[$(&$id),*];
    };
}

metrics! {
    DISCOVERED = Gauge "prometheus_sd_discovered_targets"
        "Targets of the job (config) before relabelling.";
    LAST_UPDATE = Gauge "prometheus_sd_last_update_timestamp_seconds"
        "When the groups of the job (config) last changed.";
    FAILED = Gauge "prometheus_sd_failed_configs"
        "Sources that have failed and never succeeded.";
    RECEIVED = Counter "prometheus_sd_received_updates_total"
        "Updates of target groups received from sources.";
    UPDATES = Counter "prometheus_sd_updates_total"
        "Job updates passed on to relabelling.";
    DELAYED = Counter "prometheus_sd_updates_delayed_total"
        "Updates that had to wait because relabelling was busy.";
    REFRESH_FAILURES = Counter "prometheus_sd_refresh_failures_total"
        "Failed refreshes and watches, by kind (mechanism) and job (config).";
    REFRESH_DURATION = Summary "prometheus_sd_refresh_duration_seconds"
        "Duration of refreshes, by kind (mechanism) and job (config).";
    REFRESH_HISTOGRAM = Histogram "prometheus_sd_refresh_duration_histogram_seconds"
        "Duration of refreshes, by kind (mechanism).";
    FILE_SCAN = Summary "prometheus_sd_file_scan_duration_seconds"
        "Time to read all files of an entry of file_sd_configs.";
    FILE_MTIME = Gauge "prometheus_sd_file_mtime_seconds"
        "When a file (filename) of file_sd_configs was last modified.";
    FILE_WATCHER_ERRORS = Counter "prometheus_sd_file_watcher_errors_total"
        "Errors watching directories; their files are still read at refresh_interval.";
}

/// Counters shared by all sources and jobs.
#[derive(Debug, Default)]
pub struct Counters {
    /// Files that could not be read or parsed (`prometheus_sd_file_read_errors_total`).
    pub file_read_errors: AtomicU64,
    /// Failed requests of HTTP discovery (`prometheus_sd_http_failures_total`).
    pub http_failures: AtomicU64,
    /// Updates sent (`prometheus_sd_updates_total`).
    pub updates: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) delayed: AtomicU64,
    pub(crate) series: Registry,
}

/// One line of `/metrics`.
#[derive(Debug, Clone)]
pub struct Sample {
    /// The metric family that the sample belongs to.
    pub metric: &'static Metric,
    /// The suffix of the metric name: `_sum`, `_count`, `_bucket` or empty.
    pub suffix: &'static str,
    /// The names and values of the sample's labels.
    pub labels: Vec<(&'static str, String)>,
    /// The current value.
    pub value: f64,
}

impl Sample {
    pub(crate) fn new(
        metric: &'static Metric,
        labels: &[(&'static str, &str)],
        value: f64,
    ) -> Self {
        let labels = labels
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        Self {
            metric,
            suffix: "",
            labels,
            value,
        }
    }
}

/// How many of the most recent durations are used to compute quantiles.
const RECENT_DURATIONS_MAX: usize = 32;
/// The upper bounds of a histogram's buckets, in seconds.
const BUCKET_BOUNDS: [f64; 4] = [0.01, 0.1, 1.0, 10.0];

#[derive(Debug)]
struct Series {
    identity: Sample,
    count: Arc<AtomicU64>,
    sum: f64,
    recent_us: Vec<u64>,
    buckets: [u64; BUCKET_BOUNDS.len()],
}

/// A small set of metric series, each created on first use.
#[derive(Debug, Default)]
pub(crate) struct Registry(Mutex<Vec<Series>>);

fn find<'a>(
    all: &'a mut Vec<Series>,
    metric: &'static Metric,
    labels: &[(&'static str, &str)],
) -> &'a mut Series {
    let identity = Sample::new(metric, labels, 0.0);
    let is_same =
        |other: &Sample| other.metric.name == metric.name && other.labels == identity.labels;
    let index = all
        .iter()
        .position(|series| is_same(&series.identity))
        .unwrap_or(all.len());
    if index == all.len() {
        all.push(Series {
            identity,
            count: Arc::default(),
            sum: 0.0,
            recent_us: Vec::new(),
            buckets: [0; _],
        });
    }
    &mut all[index]
}

impl Registry {
    pub(crate) fn counter(
        &self,
        metric: &'static Metric,
        labels: &[(&'static str, &str)],
    ) -> Arc<AtomicU64> {
        find(&mut lock(&self.0), metric, labels).count.clone()
    }

    pub(crate) fn observe(
        &self,
        metric: &'static Metric,
        labels: &[(&'static str, &str)],
        took: Duration,
    ) {
        let mut all = lock(&self.0);
        let series = find(&mut all, metric, labels);
        series.count.fetch_add(1, Relaxed);
        series.sum += took.as_secs_f64();
        series.recent_us.truncate(RECENT_DURATIONS_MAX - 1);
        series.recent_us.insert(0, took.as_micros() as u64);
        for (count, bound) in series.buckets.iter_mut().zip(BUCKET_BOUNDS) {
            *count += u64::from(took.as_secs_f64() <= bound);
        }
    }

    pub(crate) fn collect(&self, into: &mut Vec<Sample>) {
        for series in lock(&self.0).iter() {
            series.collect(into);
        }
    }
}

impl Series {
    fn collect(&self, into: &mut Vec<Sample>) {
        let mut add = |suffix, label: Option<(&'static str, String)>, value| {
            let mut sample = Sample {
                suffix,
                value,
                ..self.identity.clone()
            };
            sample.labels.extend(label);
            into.push(sample);
        };
        let count = self.count.load(Relaxed) as f64;
        match self.identity.metric.kind {
            MetricType::Counter | MetricType::Gauge => return add("", None, count),
            MetricType::Summary => {
                let mut sorted = self.recent_us.clone();
                sorted.sort_unstable();
                for quantile in [0.5, 0.9, 0.99] {
                    let us = sorted.get((sorted.len() as f64 * quantile) as usize);
                    let seconds = us.map_or(f64::NAN, |us| *us as f64 / 1e6);
                    add("", Some(("quantile", quantile.to_string())), seconds);
                }
            }
            MetricType::Histogram => {
                for (count, bound) in self.buckets.into_iter().zip(BUCKET_BOUNDS) {
                    add("_bucket", Some(("le", bound.to_string())), count as f64);
                }
                add("_bucket", Some(("le", "+Inf".to_owned())), count);
            }
        }
        add("_sum", None, self.sum);
        add("_count", None, count);
    }
}
