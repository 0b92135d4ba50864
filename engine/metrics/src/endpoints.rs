//! Aggregates the shards' remote-write statistics into one set of metrics per endpoint.

use crate::table::*;
use crate::{EndpointStats, Exposition, ShardStats};
use ringscrape_model::routing::split_backlog_number;
use ringscrape_remote_write::internal::{
    Cause, Dropped, LATENCY_BUCKETS_S, SampleAccounts, seconds_left,
};
use ringscrape_remote_write::{Compression, LastAnswer, Message};
use ringscrape_shard::internal::routing::RoutedQueueStats;
use std::collections::BTreeMap;

pub use crate::compat::{by_identity, write_endpoints as write};

/// The fraction of its backlog that an endpoint should clear each second, as in Prometheus.
const CATCH_UP_PER_S: f64 = 0.05;
/// The minimum total duration of the requests over which an endpoint's request time per sample is
/// averaged.
const SPEED_WINDOW_US: u64 = 5_000_000;

/// One endpoint's statistics, with an entry per shard. Never empty.
#[derive(Debug, Default)]
pub struct EndpointParts<'a>(pub Vec<&'a EndpointStats>);

/// Groups the shards' statistics by endpoint, keyed by its identity.
#[doc(hidden)]
pub fn by_endpoint(shards: &[ShardStats]) -> BTreeMap<&str, EndpointParts<'_>> {
    group(shards.iter().flat_map(|shard| &shard.endpoints))
}

pub(crate) fn group<'a>(
    parts: impl Iterator<Item = &'a EndpointStats>,
) -> BTreeMap<&'a str, EndpointParts<'a>> {
    let mut endpoints = BTreeMap::<_, EndpointParts<'_>>::new();
    for part in parts {
        endpoints.entry(&*part.identity).or_default().0.push(part);
    }
    endpoints
}

impl EndpointParts<'_> {
    /// Sums the statistic that `value` selects over all shards.
    pub fn sum(&self, value: &dyn Fn(&EndpointStats) -> u64) -> u64 {
        self.0.iter().copied().map(value).sum()
    }

    /// Age of the oldest unacknowledged sample.
    pub fn lag_ms(&self) -> u64 {
        self.0.iter().map(|part| part.lag_ms).max().unwrap_or(0)
    }

    /// Time until the endpoint has caught up; `None` while it falls behind.
    pub fn seconds_left(&self) -> Option<f64> {
        let fewer_per_s = self.0.iter().map(|part| part.samples_fewer_per_s).sum();
        seconds_left(
            self.lag_ms(),
            self.sum(&|part| part.left.samples),
            fewer_per_s,
        )
    }

    /// Returns the most recent of the responses that `pick` selects from each shard's statistics
    /// for the endpoint.
    pub fn latest(&self, pick: fn(&EndpointStats) -> &Option<LastAnswer>) -> Option<&LastAnswer> {
        self.0
            .iter()
            .flat_map(|part| pick(part))
            .max_by_key(|response| response.at_ms)
    }
}

/// Earlier counter values of each endpoint, from which its recent request time per sample is
/// computed.
#[derive(Debug, Default)]
pub struct Speeds(BTreeMap<String, Speed>);

/// Two readings of the total request time and the total number of samples handled, the older one
/// first.
#[derive(Debug, Default)]
struct Speed([(u64, u64); 2]);

impl Speed {
    fn seconds_per_sample(&mut self, busy_us: u64, samples: u64) -> f64 {
        let [_, newer] = self.0;
        if busy_us < newer.0 || samples < newer.1 {
            // The counters went backwards, so the endpoint was removed and added again.
            *self = Self::default();
        } else if busy_us - newer.0 >= SPEED_WINDOW_US && samples > newer.1 {
            self.0 = [newer, (busy_us, samples)];
        }
        let [older, _] = self.0;
        match samples - older.1 {
            0 => 0.0,
            samples => (busy_us - older.0) as f64 / 1e6 / samples as f64,
        }
    }
}

/// Each endpoint's books, and its samples that were resent with proof, summed over the shards.
#[doc(hidden)]
pub fn books_by_identity(
    queues: &[Vec<RoutedQueueStats>],
) -> BTreeMap<&str, (SampleAccounts, u64)> {
    let mut all = BTreeMap::<_, (SampleAccounts, u64)>::new();
    for (name, books, resent) in queues.iter().flatten().map(RoutedQueueStats::books) {
        let sum = all.entry(name).or_default();
        sum.0.add(&books);
        sum.1 += resent;
    }
    all
}

/// Writes the metrics of all endpoints. `dropped` has each queue's endpoint and losses.
#[doc(hidden)]
pub fn write_all<'a>(
    out: &mut Exposition,
    (shards, queues): (&[ShardStats], &[Vec<RoutedQueueStats>]),
    dropped: impl Iterator<Item = (&'a str, Dropped)>,
    speeds: &mut Speeds,
) {
    let mut sums = BTreeMap::<_, Dropped>::new();
    dropped.for_each(|(name, dropped)| sums.entry(name).or_default().add(&dropped));
    let endpoints = by_endpoint(shards);
    let books = books_by_identity(queues);
    speeds
        .0
        .retain(|name, _| endpoints.contains_key(name.as_str()));
    let otlp = BTreeMap::from_iter(queues.iter().flatten().filter_map(RoutedQueueStats::otlp));
    for (name, parts) in endpoints {
        let configured = split_backlog_number(name).0;
        let labels = [("remote_name", &*configured), ("url", &*parts.0[0].url)];
        totals(out, &labels, &parts);
        let (books, resent) = books.get(name).copied().unwrap_or_default();
        for (account, samples) in books.each() {
            out.sample(
                &RW_BOOKS,
                &[labels[0], labels[1], ("account", account)],
                samples as f64,
            );
        }
        out.sample(&RW_UNACCOUNTED, &labels, books.unaccounted() as f64);
        out.sample(&RW_RESENT, &labels, resent as f64);
        let doubtful = parts.sum(&|p| p.stats.samples_resent) - resent;
        out.sample(&RW_DOUBTFUL, &labels, doubtful as f64);
        for (cause, samples) in sums.get(name).into_iter().flat_map(Dropped::each) {
            if cause == Cause::NotInOtlp && !otlp.contains_key(name) {
                continue;
            }
            let metric = match cause.group().is_failure() {
                true => &RW_REFUSED,
                false => &RW_DROPPED,
            };
            out.sample(
                metric,
                &[labels[0], labels[1], ("cause", cause.name())],
                samples as f64,
            );
        }
        breakdowns(out, labels, &parts, otlp.get(name));
        let desired = desired_requests(&parts, speeds.0.entry(name.to_owned()).or_default());
        out.sample(&RW_SHARDS_DESIRED, &labels, desired);
        out.sample(
            &RW_SEGMENT,
            &[("consumer", name)],
            parts.sum(&|p| p.segment) as f64,
        );
    }
}

fn totals(out: &mut Exposition, labels: &[(&str, &str)], parts: &EndpointParts<'_>) {
    let mut sum = |metric, value: fn(&EndpointStats) -> u64| {
        out.sample(metric, labels, parts.sum(&value) as f64);
    };
    sum(&RW_SAMPLES, |p| p.stats.samples_sent);
    sum(&RW_HISTOGRAMS, |p| p.stats.histograms);
    sum(&RW_EXEMPLARS, |p| p.stats.exemplars);
    sum(&RW_METADATA, |p| p.stats.metadata_sent);
    sum(&RW_METADATA_FAILED, |p| p.stats.metadata_failed);
    sum(&RW_RETRIED, |p| p.stats.samples_retried);
    sum(&RW_BYTES, |p| p.stats.bytes_sent);
    sum(&RW_FAILED, |p| p.stats.samples_failed());
    sum(&RW_SERIES_REFUSED, |p| p.stats.series_refused);
    sum(&RW_PENDING, |p| p.stats.samples_pending);
    sum(&RW_IN_FLIGHT, |p| p.stats.requests_in_flight.into());
    sum(&RW_LEFT_BYTES, |p| p.left.bytes);
    sum(&RW_LEFT_SAMPLES, |p| p.left.samples);
    let mut max = |metric, value: fn(&EndpointStats) -> f64| {
        let values = parts.0.iter().copied().map(value);
        out.sample(metric, labels, values.fold(0.0, f64::max));
    };
    max(&RW_SHARDS, |p| p.requests_bound.into());
    max(&RW_SHARDS_MIN, |p| p.requests_bounds.0.into());
    max(&RW_SHARDS_MAX, |p| p.requests_bounds.1.into());
    max(&RW_CAPACITY, |p| p.stats.samples_per_send.into());
    max(&RW_HIGHEST, |p| highest_queued_ms(p) as f64 / 1e3);
    out.sample(
        &RW_HIGHEST_SENT,
        labels,
        highest_sent_ms(parts) as f64 / 1e3,
    );
    out.sample(&RW_LAG, labels, parts.lag_ms() as f64 / 1e3);
    out.sample(
        &RW_LEFT_SECONDS,
        labels,
        parts.seconds_left().unwrap_or(f64::INFINITY),
    );
    for metric in [
        &RW_ENQUEUE_RETRIES,
        &RW_HISTOGRAMS_FAILED,
        &RW_HISTOGRAMS_RETRIED,
        &RW_HISTOGRAMS_DROPPED,
        &RW_HISTOGRAMS_PENDING,
    ] {
        out.sample(metric, labels, 0.0);
    }
    if let Some(response) = parts.latest(|p| &p.answer) {
        out.sample(&RW_ANSWER, labels, response.status.into());
    }
    let buckets = 0..=LATENCY_BUCKETS_S.len();
    let counts = Vec::from_iter(buckets.map(|index| parts.sum(&|p| p.stats.latency.counts[index])));
    let sum_s = parts.sum(&|p| p.stats.latency.sum_us) as f64 / 1e6;
    out.histogram(&RW_LATENCY, labels, &LATENCY_BUCKETS_S, &counts, sum_s);
}

/// Writes the endpoint's metrics that have a third label besides its name and URL.
fn breakdowns(
    out: &mut Exposition,
    [name, url]: [(&str, &str); 2],
    parts: &EndpointParts<'_>,
    otlp: Option<&[&str; 2]>,
) {
    let mut sum = |metric: &'static Metric, label: &str, value: &dyn Fn(&EndpointStats) -> u64| {
        out.sample(
            metric,
            &[name, url, (metric.labels[2], label)],
            parts.sum(value) as f64,
        );
    };
    for (class, result) in (0..).zip(["network", "1xx", "2xx", "3xx", "4xx", "5xx"]) {
        sum(&RW_REQUESTS, result, &|p| p.stats.requests[class]);
    }
    if let Some([protocol, compression]) = otlp {
        sum(&RW_COMPRESSION, compression, &|_| 1);
        return sum(&RW_MESSAGE, protocol, &|_| 1);
    }
    for kind in [Compression::Snappy, Compression::Zstd] {
        sum(&RW_COMPRESSION, kind.name(), &|p| {
            (p.stats.form.compression == kind).into()
        });
    }
    for (kind, text) in [(Message::V1, "1.0"), (Message::V2, "2.0")] {
        sum(&RW_MESSAGE, text, &|p| {
            (p.stats.form.message == kind).into()
        });
    }
}

/// The newest timestamp queued for the endpoint. With nothing pending it is the newest one sent, so
/// that samples dropped by write relabelling do not look like lag.
fn highest_queued_ms(part: &EndpointStats) -> i64 {
    let sent_ms = part.stats.timestamp_ms_highest_sent;
    match part
        .stats
        .timestamp_ms_oldest_pending
        .filter(|_| part.stats.samples_pending > 0)
    {
        Some(pending_ms) => part.inflow.newest_ms.max(pending_ms).max(sent_ms),
        None => sent_ms,
    }
}

/// A tenant or shard that keeps up must not hide one that is behind.
fn highest_sent_ms(parts: &EndpointParts<'_>) -> i64 {
    let stats = || parts.0.iter().map(|part| &part.stats);
    let sent_ms = stats()
        .map(|stats| stats.timestamp_ms_highest_sent)
        .fold(0, i64::max);
    stats()
        .filter_map(|stats| stats.timestamp_ms_oldest_pending)
        .fold(sent_ms, i64::min)
}

/// The number of concurrent requests needed, by Little's law: sample rate times request time per
/// sample.
fn desired_requests(parts: &EndpointParts<'_>, speed: &mut Speed) -> f64 {
    let finished =
        parts.sum(&|p| p.stats.samples_sent + p.stats.samples_dropped.iter().sum::<u64>());
    let busy_us = parts.sum(&|p| p.stats.latency.sum_us);
    let inflow: f64 = parts.0.iter().map(|part| part.inflow.samples_per_s).sum();
    let backlog = inflow * parts.lag_ms() as f64 / 1e3;
    (inflow + CATCH_UP_PER_S * backlog) * speed.seconds_per_sample(busy_us, finished)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_sent_timestamp_stays_with_the_oldest_pending_sample() {
        let mut part = EndpointStats::default();
        part.stats.timestamp_ms_highest_sent = 50;
        for (pending_ms, shown_ms) in [(None, 50), (Some(60), 50), (Some(10), 10)] {
            part.stats.timestamp_ms_oldest_pending = pending_ms;
            assert_eq!(highest_sent_ms(&EndpointParts(vec![&part])), shown_ms);
        }
    }

    #[test]
    fn desired_requests_follow_the_recent_speed_and_the_backlog() {
        let mut speed = Speed::default();
        for (busy_s, sent, lag_s, desired) in [
            (0, 0, 0, 0.0),
            (500, 1_000_000, 0, 0.5),
            (510, 1_002_500, 0, 4.0),
            (510, 1_002_500, 20, 8.0),
            (1, 1_000, 0, 1.0),
        ] {
            let mut part = EndpointStats::default();
            part.inflow.samples_per_s = 1_000.0;
            part.lag_ms = lag_s * 1_000;
            part.stats.latency.sum_us = busy_s * 1_000_000;
            part.stats.samples_sent = sent;
            assert_eq!(
                desired_requests(&EndpointParts(vec![&part]), &mut speed),
                desired
            );
        }
    }
}
