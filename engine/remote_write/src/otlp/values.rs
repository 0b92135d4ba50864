//! Encodes the fields of a point other than its attributes: times, numbers and exemplars.

use super::wire::{DataType, OpenMessage, put_attribute, put_fixed, put_number, tag};
use crate::encode::families::Role;
use crate::encode::wire::{put_bytes, put_varint};
use ringscrape_wal::scrape::Exemplar;

/// A time in OTLP's unsigned nanoseconds, or `None` outside the years 1970 to 2554.
pub(super) fn nanoseconds(unix_ms: i64) -> Option<u64> {
    u64::try_from(unix_ms).ok()?.checked_mul(1_000_000)
}

/// A count, unless it is negative, too large or has a fraction.
pub(super) fn whole_count(value: f64) -> Option<u64> {
    Some(value as u64).filter(|count| *count as f64 == value && *count < u64::MAX)
}

/// Like `whole`, but cuts a fraction off.
fn truncated(value: f64) -> Option<u64> {
    Some(value as u64).filter(|count| value >= 0.0 && *count < u64::MAX)
}

/// Appends a point's times, and the flag "no recorded value" if it is stale.
#[inline]
pub(super) fn put_times(
    data_type: DataType,
    start_ms: Option<i64>,
    time_ns: u64,
    is_stale: bool,
    out: &mut Vec<u8>,
) {
    if let Some(start_ns) = start_ms.and_then(nanoseconds).filter(|ns| *ns <= time_ns) {
        put_fixed(out, 2, start_ns);
    }
    put_fixed(out, 3, time_ns);
    if is_stale {
        let is_histogram = matches!(data_type, DataType::Histogram | DataType::Exponential);
        put_number(out, if is_histogram { 10 } else { 8 }, 1);
    }
}

/// Returns false if the point cannot have this exemplar.
pub(super) fn put_exemplar(data_type: DataType, exemplar: &Exemplar, out: &mut Vec<u8>) -> bool {
    let (field, time_ns) = match (data_type, nanoseconds(exemplar.timestamp_ms)) {
        (DataType::Summary, _) | (_, None) => return false,
        (DataType::Histogram, Some(time_ns)) => (8, time_ns),
        (DataType::Exponential, Some(time_ns)) => (11, time_ns),
        (_, Some(time_ns)) => (5, time_ns),
    };
    let message = OpenMessage::new(out, field, 1);
    put_fixed(out, 2, time_ns);
    put_fixed(out, 3, exemplar.value.to_bits());
    for (name, value) in &exemplar.labels {
        let id = u128::from_str_radix(value, 16).ok();
        let id = id.filter(|id| *id > 0 && !value.starts_with('+'));
        match (&**name, value.len(), id.map(u128::to_be_bytes)) {
            ("span_id", 16, Some(id)) => put_bytes(out, tag(4), &id[8..]),
            ("trace_id", 32, Some(id)) => put_bytes(out, tag(5), &id),
            _ => put_attribute(out, 7, name, value),
        }
    }
    message.close(out);
    true
}

/// Appends a packed field of fixed numbers, unless there are none.
pub(super) fn put_packed(out: &mut Vec<u8>, field: u8, all: impl ExactSizeIterator<Item = u64>) {
    if all.len() > 0 {
        out.push(tag(field));
        put_varint(out, 8 * all.len() as u64);
        all.for_each(|bits| out.extend_from_slice(&bits.to_le_bytes()));
    }
}

/// The values of the series that make one point.
#[derive(Debug, Default)]
pub(super) struct PointValues {
    /// The buckets or quantiles, each as its bound and its value.
    buckets: Vec<(f64, f64)>,
    value: Option<f64>,
    sum: Option<f64>,
    count: Option<f64>,
    created: Option<f64>,
    pub(super) has_duplicate: bool,
    counts: Vec<u64>,
}

impl PointValues {
    pub(super) fn clear(&mut self) {
        self.buckets.clear();
        self.value = None;
        self.sum = None;
        self.count = None;
        self.created = None;
        self.has_duplicate = false;
    }

    #[inline]
    pub(super) fn add(&mut self, role: Role, bound: f64, value: f64) {
        let place = match role {
            Role::Bucket | Role::Quantile => return self.buckets.push((bound, value)),
            Role::Value | Role::Unsupported => &mut self.value,
            Role::Sum => &mut self.sum,
            Role::Count => &mut self.count,
            Role::Created => &mut self.created,
        };
        self.has_duplicate |= place.replace(value).is_some();
    }

    pub(super) fn start_ms(&self) -> Option<i64> {
        let seconds = self.created.filter(|seconds| *seconds > 0.0)?;
        Some((seconds * 1e3).round() as i64)
    }

    /// Appends the point's numbers. Returns `None`, and appends nothing, if they make no point.
    pub(super) fn put(&mut self, data_type: DataType, out: &mut Vec<u8>) -> Option<()> {
        let rise = |all: &[(f64, f64)]| all.is_sorted_by(|a, b| a.0 < b.0);
        if !rise(&self.buckets) {
            self.buckets.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
            self.has_duplicate |= !rise(&self.buckets);
        }
        match data_type {
            _ if self.has_duplicate => None,
            DataType::Histogram => self.put_histogram(out),
            DataType::Summary => self.put_summary(out),
            _ => self.value.map(|value| put_fixed(out, 4, value.to_bits())),
        }
    }

    fn put_histogram(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let infinite = self.buckets.pop_if(|last| last.0 == f64::INFINITY);
        let count = self
            .count
            .and_then(truncated)
            .or_else(|| truncated(infinite?.1))?;
        if !self.buckets.iter().all(|bucket| bucket.0.is_finite()) {
            return None;
        }
        self.counts.clear();
        let mut below = 0;
        // An exporter that reads without a lock may contradict itself. As in the collector,
        // `_count` decides. A bucket cannot be negative, so one whose cumulative count falls is
        // empty.
        for value in self
            .buckets
            .iter()
            .map(|bucket| bucket.1 as u64)
            .chain([count])
        {
            let up_to = value.clamp(below, count);
            self.counts.push(up_to - below);
            below = up_to;
        }
        put_fixed(out, 4, below);
        if let Some(sum) = self.sum {
            put_fixed(out, 5, sum.to_bits());
        }
        put_packed(out, 6, self.counts.iter().copied());
        put_packed(out, 7, self.buckets.iter().map(|bucket| bucket.0.to_bits()));
        Some(())
    }

    fn put_summary(&self, out: &mut Vec<u8>) -> Option<()> {
        let are_quantiles = self
            .buckets
            .iter()
            .all(|quantile| (0.0..=1.0).contains(&quantile.0));
        put_fixed(out, 4, truncated(self.count.filter(|_| are_quantiles)?)?);
        put_fixed(out, 5, self.sum.unwrap_or(0.0).to_bits());
        for (quantile, value) in &self.buckets {
            let message = OpenMessage::new(out, 6, 1);
            put_fixed(out, 1, quantile.to_bits());
            put_fixed(out, 2, value.to_bits());
            message.close(out);
        }
        Some(())
    }
}
