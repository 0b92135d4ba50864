//! Defines the report of the verifying remote write receiver.

use serde::{Deserialize, Serialize};

use crate::fleet::Spread;

/// Counts of each kind of verification failure. All are zero on a healthy run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// Samples missing between two samples of one series.
    pub gaps: u64,
    /// Whole responses of a target missing between two that arrived.
    pub lost_scrapes: u64,
    /// Samples that repeat the previous sample's timestamp and value.
    pub duplicates_identical: u64,
    /// Samples with the previous sample's timestamp but a different value.
    pub duplicates_different: u64,
    /// Samples with a timestamp before the newest one of their series.
    pub out_of_order: u64,
    /// Samples with a new timestamp but the value from the previous response.
    pub repeated: u64,
    /// Samples with a newer timestamp but the value from an older response.
    pub swapped: u64,
    /// Values that do not match their series, because the value or the labels were altered.
    pub wrong_values: u64,
    /// Series with an invalid label set: unsorted (unless the protocol allows it), duplicate or
    /// empty labels, no metric name, or invalid UTF-8.
    pub wrong_labels: u64,
    /// Series that no simulated target exposes. They are not counted with `--allow-foreign`.
    pub foreign_series: u64,
    /// Samples whose timestamp is more than a day before or 48 days after that of the first sample
    /// received.
    pub wrong_timestamps: u64,
    /// Staleness markers for series that continued in the next scheduled scrape, without a failed
    /// scrape in between.
    pub false_markers: u64,
    /// Series that got no staleness marker when they ended or their scrape failed.
    pub missing_markers: u64,
    /// Requests that could not be decoded.
    pub bad_requests: u64,
}

impl Findings {
    /// The name and count of each kind of verification failure, in the order of the report.
    pub fn list(&self) -> [(&'static str, u64); 14] {
        [
            ("gaps", self.gaps),
            ("lost scrapes", self.lost_scrapes),
            ("identical duplicates", self.duplicates_identical),
            ("different duplicates", self.duplicates_different),
            ("out of order", self.out_of_order),
            ("repeated values", self.repeated),
            ("swapped values", self.swapped),
            ("wrong values", self.wrong_values),
            ("wrong labels", self.wrong_labels),
            ("foreign series", self.foreign_series),
            ("wrong timestamps", self.wrong_timestamps),
            ("false staleness markers", self.false_markers),
            ("missing staleness markers", self.missing_markers),
            ("bad requests", self.bad_requests),
        ]
    }

    /// Whether there was no verification failure.
    pub fn clean(&self) -> bool {
        self.list().iter().all(|(_, count)| *count == 0)
    }

    /// Lists the failure counts that are not zero, or returns `none`.
    pub fn summary(&self) -> String {
        let found = self.list().into_iter().filter(|(_, count)| *count > 0);
        let parts: Vec<_> = found
            .map(|(name, count)| format!("{count} {name}"))
            .collect();
        if parts.is_empty() {
            "none".into()
        } else {
            parts.join(", ")
        }
    }
}

/// The details of one verification failure. Only the first few of a run are kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Defect {
    /// The kind of verification failure, as the name of its counter in [`Findings`].
    pub kind: String,
    /// The series as text.
    pub series: String,
    /// The timestamp of the previous sample in ms, or 0 if there is none.
    pub before_ms: i64,
    /// Timestamp of the sample, in ms.
    pub at_ms: i64,
    /// A description of the failure.
    pub detail: String,
}

/// Responses that a simulated target sent completely, but whose samples never reached the receiver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LostScrapes {
    /// The target's `instance` label.
    pub instance: String,
    /// First missing response number.
    pub from_n: u64,
    /// Last missing response number, inclusive.
    pub to_n: u64,
    /// The timestamp of the last response received before the gap, in ms.
    pub before_ms: i64,
    /// The timestamp of the first response received after the gap, in ms.
    pub after_ms: i64,
}

/// How much of the expected data arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Completeness {
    /// The value of `--expect-targets`; 0 if unchecked.
    pub targets_expected: u64,
    /// Targets of which at least one response arrived.
    pub targets_seen: u64,
    /// The number of scheduled scrapes between each target's first and last response.
    pub slots_expected: u64,
    /// Scheduled scrapes whose samples arrived.
    pub slots_seen: u64,
    /// Scheduled scrapes that failed (`up` was 0).
    pub slots_failed: u64,
    /// The number of samples that the received scrapes should contain; 0 without `--expect-series`.
    pub samples_expected: u64,
    /// Samples received from the simulated targets' series, excluding staleness markers.
    pub samples_seen: u64,
    /// The share of expected scrapes that arrived, from 0 to 1. A target that never appeared counts
    /// as 0.
    pub share: f64,
}

/// Request statistics for one protocol.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProtocolUse {
    /// Name, such as `snappy 1.0`.
    pub protocol: String,
    /// Requests that were accepted.
    pub requests: u64,
    /// The number of samples in the accepted requests.
    pub samples: u64,
    /// The compressed size of the request bodies, in bytes.
    pub wire_bytes: u64,
    /// The decompressed size of the request bodies, in bytes.
    pub plain_bytes: u64,
}

/// The receiver's report on what it got and whether the samples were correct.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SinkReport {
    /// Whether nothing is wrong and nothing is missing.
    pub verified: bool,
    /// Why verification failed, or `none`.
    pub reason: String,
    /// Seconds since the start.
    pub seconds: f64,
    /// When the first sample came, in ms since the Unix epoch; 0 for never.
    pub first_sample_ms: u64,
    /// Requests with status 2xx.
    pub requests: u64,
    /// Requests refused on purpose.
    pub faults: u64,
    /// Bytes of request bodies as on the wire.
    pub wire_bytes: u64,
    /// Wire bytes per sample.
    pub wire_bytes_per_sample: f64,
    /// Request statistics for each protocol that was used.
    pub protocols: Vec<ProtocolUse>,
    /// All samples, including staleness markers and those that the scraper adds (`up`, `scrape_*`).
    pub samples: u64,
    /// Samples of the series that the scraper adds (`up`, `scrape_*`).
    pub samples_automatic: u64,
    /// The number of distinct series received.
    pub series: u64,
    /// The number of staleness markers received.
    pub markers: u64,
    /// `up` samples with value 1.
    pub ups: u64,
    /// `up` samples with value 0.
    pub downs: u64,
    /// Values that differ only in their last bits, as with a float parser that rounds incorrectly.
    pub inexact_values: u64,
    /// Series with unsorted labels. This is a verification failure unless they came in
    /// VictoriaMetrics' protocol.
    pub unsorted_series: u64,
    /// The number of metadata entries received.
    pub metadata: u64,
    /// The number of exemplars received.
    pub exemplars: u64,
    /// The number of native histograms received.
    pub histograms: u64,
    /// The delay from a sample's timestamp to its receipt.
    pub lag: Spread,
    /// Counts of verification failures.
    pub findings: Findings,
    /// How much of the expected data arrived.
    pub completeness: Completeness,
    /// Details of the first verification failures.
    pub defects: Vec<Defect>,
    /// Details of lost responses, at most 10,000.
    pub lost_scrapes: Vec<LostScrapes>,
    /// The heap memory that the receiver's series table uses, in bytes per series.
    pub table_bytes_per_series: f64,
    /// The CPU time that the receiver's thread used per sample, in nanoseconds.
    pub cpu_ns_per_sample: f64,
}

/// What the receiver got since the previous query for these statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SinkWindow {
    /// Requests with status 2xx.
    pub requests: u64,
    /// The total size of the request bodies, in bytes.
    pub wire_bytes: u64,
    /// The number of samples in the accepted requests.
    pub samples: u64,
    /// The delay from a sample's timestamp to its receipt.
    pub lag: Spread,
}
