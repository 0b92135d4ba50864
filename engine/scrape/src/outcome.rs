//! The input and output types of a scrape: its report, outcome, errors and statistics.

use ringscrape_wal::definition::{Layout, Run};
use ringscrape_wal::scrape::OptionalColumns;
use std::sync::Arc;

/// A timestamp meaning that no sample of the series has been written yet.
pub(super) const NEVER_MS: i64 = i64::MIN;

/// The timing and size of a scrape, as measured by the caller.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Report {
    /// The scrape's timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The wall clock: samples more than ten minutes ahead of it are dropped.
    pub now_ms: i64,
    /// How long the scrape took.
    pub duration_s: f64,
    /// The scrape timeout.
    pub timeout_s: f64,
    /// Bytes of the uncompressed body.
    pub body_bytes: u64,
}

/// Why a scrape produced no body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The body reached `body_size_limit`.
    #[error("body_size_limit of {limit_bytes} bytes reached")]
    BodySizeLimit {
        /// The limit in uncompressed bytes.
        limit_bytes: u64,
    },
    /// Any other failure, such as a connection error, a bad status or Content-Type, a timeout or an
    /// exceeded `target_limit`.
    #[error("{0}")]
    Other(String),
}

/// Why a scrape failed. The `up` series of a failed scrape is 0.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScrapeError {
    /// The body has a syntax error.
    #[error("line {line}, column {column}: {reason}, near {near:?}")]
    Parse {
        /// The line number, counted from 1.
        line: u64,
        /// The column in bytes, counted from 1.
        column: u64,
        /// What was expected and what was found.
        reason: String,
        /// Up to 40 bytes of the body at the position of the error.
        near: String,
    },
    /// The body is not a valid sequence of protobuf metric families.
    #[error("protobuf, from byte {offset} on: {reason}")]
    Protobuf {
        /// The offset of the invalid family in the body.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// A native histogram is inconsistent.
    #[error("native histogram: {0}")]
    Histogram(String),
    /// A histogram exceeds `native_histogram_bucket_limit`.
    #[error("native_histogram_bucket_limit exceeded: the limit is {limit}")]
    BucketLimit {
        /// The configured number of buckets.
        limit: u64,
    },
    /// Labels that are not valid, before or after relabelling.
    #[error("{0}")]
    Series(String),
    /// A series exceeds `label_limit`, `label_name_length_limit` or `label_value_length_limit`, or
    /// `metric_relabel_configs` make its labels too large.
    #[error("{0}")]
    LabelLimit(String),
    /// The body exceeds `sample_limit`.
    #[error("sample_limit exceeded: {samples} samples after relabelling, the limit is {limit}")]
    SampleLimit {
        /// The number of samples after relabelling.
        samples: u32,
        /// The configured number of samples.
        limit: u64,
    },
    /// `BodyReader::finish` was called before the last chunk of the body was fed to it.
    #[error("the body was not read to its end")]
    Incomplete,
    /// There was no body.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// Statistics of one scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Sample lines: `scrape_samples_scraped`.
    pub samples_scraped: u32,
    /// Sample lines kept by relabelling: `scrape_samples_post_metric_relabeling`.
    pub samples_post_relabel: u32,
    /// Series that the previous scrape did not have: `scrape_series_added`.
    pub series_added: u32,
    /// Samples dropped because their series already had a sample in this scrape.
    pub duplicates: u32,
    /// Samples dropped because of an explicit timestamp not newer than the last one.
    pub out_of_order: u32,
    /// Samples dropped because of a timestamp more than ten minutes ahead.
    pub out_of_bounds: u32,
    /// Exemplars dropped because they are invalid or too long, or their sample was dropped.
    pub exemplars_dropped: u32,
    /// Classic histograms that could not be converted because they are inconsistent.
    pub invalid_histograms: u32,
    /// The number of sample lines that matched the cached lines of an earlier scrape and needed no
    /// parsing.
    pub matched: u32,
    /// Sample lines that the parser had to read.
    pub parsed: u32,
    /// Series that got a staleness marker.
    pub stale_markers: u32,
}

/// The result of one scrape, ready for the WAL. Adding the target and its remote write endpoints
/// makes it a `ringscrape_wal::scrape::Scrape`.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The scrape's timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The series that `values` belong to. The automatic series (`up`, `scrape_*`) come last. They
    /// are missing only from the record of a removed target (`end_of_run`), which lists no series,
    /// and from the record of zeros at start timestamps (`TargetState::zero_samples`).
    pub layout: Arc<Layout>,
    /// One value for each series of `layout`.
    pub values: Vec<f64>,
    /// The series that get a staleness marker.
    pub stale: Box<[Run]>,
    /// Optional columns: timestamps, exemplars, histograms and the positions of samples to skip.
    pub sides: Option<Box<OptionalColumns>>,
    /// Why the scrape failed, if it did.
    pub error: Option<ScrapeError>,
    /// Counts for the automatic series (`up`, `scrape_*`) and this process's own metrics.
    pub stats: Stats,
}
