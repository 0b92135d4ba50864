//! Defines the counters and gauges of one queue, which `/metrics` sums over the shards.

use crate::compress::request::Form;
use std::sync::Arc;

/// Why samples were dropped or deliberately not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(usize)]
pub enum DropCause {
    /// The receiver refused these samples, or a small request that had them.
    Refused = 0,
    /// The samples were in a request of which the receiver has stored the valid ones, without
    /// saying how many there are.
    BudgetSpent = 1,
    /// A 429 while `retry_on_http_429` is off.
    RateLimited = 2,
    /// A single series that is too large for the receiver (413).
    TooLarge = 3,
    /// Older than `sample_age_limit`.
    TooOld = 4,
    /// Dropped by `write_relabel_configs`.
    Relabelled = 5,
    /// The WAL record is malformed: its samples do not match its list of series.
    Malformed = 6,
    /// The receiver accepted the request but reported that it did not write all samples.
    NotWritten = 7,
    /// Deleted from the WAL because the endpoint's backlog exceeded `max_disk_usage`.
    DiskUsage = 8,
    /// Refused as older than the series' latest sample at the receiver.
    OutOfOrder = 9,
    /// A new series, refused because the tenant has reached its series limit.
    SeriesLimit = 10,
    /// A native histogram with custom buckets, which remote write 1.0 does not have.
    CustomBuckets = 11,
}

impl DropCause {
    /// All causes, in the order of their numbers.
    pub const ALL: [Self; 12] = [
        Self::Refused,
        Self::BudgetSpent,
        Self::RateLimited,
        Self::TooLarge,
        Self::TooOld,
        Self::Relabelled,
        Self::Malformed,
        Self::NotWritten,
        Self::DiskUsage,
        Self::OutOfOrder,
        Self::SeriesLimit,
        Self::CustomBuckets,
    ];

    /// Whether the samples were dropped because of the receiver's responses rather than our
    /// settings.
    pub fn is_failure(self) -> bool {
        matches!(
            self,
            Self::Refused
                | Self::BudgetSpent
                | Self::RateLimited
                | Self::TooLarge
                | Self::NotWritten
                | Self::OutOfOrder
                | Self::SeriesLimit
        )
    }
}

/// An endpoint's latest response, for the status page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastAnswer {
    /// The HTTP status, or 0 if there was no response.
    pub status: u16,
    /// The first line of the response body, or why there was no response.
    pub text: Arc<str>,
    /// The time since which every response has had this status, in Unix milliseconds.
    pub since_ms: i64,
    /// The time of the latest response, Unix ms.
    pub at_ms: i64,
}

/// The upper bounds in seconds of the latency histogram's buckets. An additional last bucket has no
/// upper bound.
pub const LATENCY_BUCKETS_S: [f64; 15] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 60.0, 120.0, 300.0,
];

/// A histogram of the time from sending a request to receiving its response.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Latency {
    /// Requests per bucket (not cumulative); the last is beyond `LATENCY_BUCKETS_S`.
    pub counts: [u64; LATENCY_BUCKETS_S.len() + 1],
    /// The sum of all request durations in microseconds.
    pub sum_us: u64,
}

impl Latency {
    /// Counts one request.
    pub fn record(&mut self, elapsed_us: u64) {
        let seconds = elapsed_us as f64 / 1e6;
        let bucket = LATENCY_BUCKETS_S.partition_point(|bound| *bound < seconds);
        self.counts[bucket] += 1;
        self.sum_us += elapsed_us;
    }
}

/// Counters (they only rise) and gauges of one endpoint in one shard.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct QueueStats {
    /// Samples (staleness markers and histograms included) that the receiver acknowledged.
    pub samples_sent: u64,
    /// How many of `samples_sent` are native histograms. They are counted when encoded.
    pub histograms: u64,
    /// Exemplars encoded into requests.
    pub exemplars: u64,
    /// Samples in requests that were sent again.
    pub samples_retried: u64,
    /// Samples dropped or omitted, indexed by `DropCause`.
    pub samples_dropped: [u64; DropCause::ALL.len()],
    /// Samples that were refused as out of order after an attempt that may have delivered them, as
    /// before a crash or with a lost response.
    pub samples_resent: u64,
    /// Requests that the receiver stored only in part.
    pub requests_partly_stored: u64,
    /// Metric families acknowledged.
    pub metadata_sent: u64,
    /// Metric families in metadata requests that failed. They are sent again in the next metadata
    /// interval.
    pub metadata_failed: u64,
    /// Compressed bytes given to the network, retries included.
    pub bytes_sent: u64,
    /// Uncompressed bytes of new requests.
    pub bytes_raw: u64,
    /// Completed requests, indexed by the first digit of the status (1..=5), or 0 for no response.
    pub requests: [u64; 6],
    /// Responses that indicate a wrong configuration (401, 403, 404, ...).
    pub config_faults: u64,
    /// How many times a 413 response caused the batch size to be halved.
    pub batch_halvings: u64,
    /// Latency of all requests with samples.
    pub latency: Latency,
    /// Newest timestamp of an acknowledged request, Unix ms; 0 before the first.
    pub timestamp_ms_highest_sent: i64,

    /// Gauge: series that the receiver has refused alone, and not accepted since.
    pub series_refused: u64,
    /// Gauge: samples read from the WAL and not acknowledged.
    pub samples_pending: u64,
    /// Gauge: requests in flight.
    pub requests_in_flight: u32,
    /// Gauge: unacknowledged batches, including those waiting for a retry.
    pub batches_pending: u32,
    /// Gauge: scrape time of the oldest record that was read and not acknowledged, Unix ms.
    pub timestamp_ms_oldest_pending: Option<i64>,
    /// Gauge: the maximum number of samples per request, which failures lower.
    pub samples_per_send: u32,
    /// Gauge: the protocol version and compression in use.
    pub form: Form,
}

impl QueueStats {
    /// Adds to the samples dropped for `cause`.
    pub fn drop_samples(&mut self, cause: DropCause, samples: u64) {
        self.samples_dropped[cause as usize] += samples;
    }

    /// Samples dropped because of the receiver's responses, like Prometheus'
    /// `samples_failed_total`.
    pub fn samples_failed(&self) -> u64 {
        let failures = DropCause::ALL.iter().filter(|cause| cause.is_failure());
        failures
            .map(|cause| self.samples_dropped[*cause as usize])
            .sum()
    }

    /// Age of the oldest record that is not acknowledged; 0 if there is none.
    pub fn lag_ms(&self, now_unix_ms: i64) -> u64 {
        self.timestamp_ms_oldest_pending.map_or(0, |oldest_ms| {
            now_unix_ms.saturating_sub(oldest_ms).max(0) as u64
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_numbered_in_order_and_named_apart() {
        let mut names = std::collections::BTreeSet::new();
        for (number, cause) in DropCause::ALL.into_iter().enumerate() {
            assert_eq!(cause as usize, number);
            assert!(names.insert(cause.name()));
        }
    }

    #[test]
    fn latency_bounds_are_inclusive() {
        let mut latency = Latency::default();
        latency.record(5_000);
        latency.record(5_001);
        latency.record(400_000_000);
        assert_eq!(latency.counts[0], 1);
        assert_eq!(latency.counts[1], 1);
        assert_eq!(latency.counts[LATENCY_BUCKETS_S.len()], 1);
        assert_eq!(latency.sum_us, 400_010_001);
    }
}
