//! Validates a native histogram as Prometheus does before storing it. Some versions respond with
//! 500 to an invalid histogram, which would then be retried and stay in the WAL for ever.
//!
//! Source: `Validate` in Prometheus' `model/histogram`.

use ringscrape_exposition::protobuf::{Fields, Malformed, Value, get_varint, unzigzag};
use ringscrape_model::settings::CUSTOM_BUCKETS_SCHEMA;
use std::ops::RangeInclusive;

/// The valid schemas of exponential histograms. Prometheus reduces the resolution of schemas above
/// 8.
const EXPONENTIAL_SCHEMAS: RangeInclusive<i32> = -4..=52;

/// The properties of a native histogram that validation needs.
#[derive(Debug, Default)]
pub(crate) struct HistogramSummary {
    schema: i32,
    count: u64,
    zero_count: u64,
    /// Whether the counts are floats, which need not add up.
    is_float: bool,
    has_nan_sum: bool,
    has_zero_bucket: bool,
    has_negative_count: bool,
    /// The negative buckets, and the positive ones.
    sides: [BucketSide; 2],
    bounds: Vec<f64>,
}

#[derive(Debug, Default)]
struct BucketSide {
    /// The offset and the length of each span.
    spans: Vec<(i32, u32)>,
    /// The number of buckets with integer counts, and the number with float counts.
    bucket_counts: [u64; 2],
    /// The count of the last integer bucket, to which the next delta is added.
    count: i64,
    /// The sum of all integer buckets' counts.
    sum: u64,
}

impl HistogramSummary {
    /// Reads the next field of a `Histogram` message. The timestamp fields must not be passed.
    pub(crate) fn read(&mut self, number: u64, value: Value<'_>) -> Result<(), Malformed> {
        let side = &mut self.sides[usize::from(number >= 11)];
        match number {
            1 => self.count = value.varint()?,
            2 => {
                self.is_float = true;
                self.has_negative_count |= value.double()? < 0.0;
            }
            3 => self.has_nan_sum = value.double()?.is_nan(),
            4 => self.schema = unzigzag(value.varint()?) as i32,
            5 => self.has_zero_bucket |= value.double()? != 0.0,
            6 => self.zero_count = value.varint()?,
            7 => {
                self.has_zero_bucket |= value.double()? != 0.0;
                self.has_negative_count |= value.double()? < 0.0;
            }
            8 | 11 => side.spans.push(span(value.bytes()?)?),
            9 | 12 => each_varint(value, |delta| {
                side.count = side.count.wrapping_add(unzigzag(delta));
                side.sum = side.sum.wrapping_add_signed(side.count);
                side.bucket_counts[0] += 1;
                self.has_negative_count |= side.count < 0;
            })?,
            10 | 13 => each_double(value, |count| {
                side.bucket_counts[1] += 1;
                self.has_negative_count |= count < 0.0;
            })?,
            14 => _ = value.varint()?,
            16 => each_double(value, |bound| self.bounds.push(bound))?,
            _ => return Err(Malformed),
        }
        Ok(())
    }

    /// Why Prometheus would refuse the histogram.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        let is_custom = self.schema == CUSTOM_BUCKETS_SCHEMA;
        let spans_fit = |side: &BucketSide| {
            let len: u64 = side.spans.iter().map(|span| u64::from(span.1)).sum();
            let mut later = side.spans.iter().skip(usize::from(!is_custom));
            len == side.bucket_counts[usize::from(self.is_float)] && later.all(|span| span.0 >= 0)
        };
        let sums = self.sides.iter().map(|side| side.sum);
        let sum = sums.fold(self.zero_count, u64::wrapping_add);
        // Observations of NaN are in no bucket.
        let adds_up = self.is_float || sum == self.count || self.has_nan_sum && sum < self.count;
        if !is_custom && !EXPONENTIAL_SCHEMAS.contains(&self.schema) {
            Some("has a histogram with an unknown schema")
        } else if !self.sides.iter().all(spans_fit) {
            Some("has a histogram whose spans do not match its buckets")
        } else if self.has_negative_count {
            Some("has a histogram with a negative count")
        } else if !adds_up {
            Some("has a histogram whose count is not the sum of its buckets")
        } else if is_custom {
            self.problem_of_custom_buckets()
        } else {
            (!self.bounds.is_empty()).then_some("has an exponential histogram with custom bounds")
        }
    }

    fn problem_of_custom_buckets(&self) -> Option<&'static str> {
        let [negative, positive] = &self.sides;
        let extent = |span: &(i32, u32)| i64::from(span.0) + i64::from(span.1);
        let buckets: i64 = positive.spans.iter().map(extent).sum();
        if self.has_zero_bucket || self.zero_count != 0 || !negative.spans.is_empty() {
            Some("has a histogram with custom bounds and a zero or negative bucket")
        } else if !self.bounds.is_sorted_by(|a, b| a < b)
            || !self.bounds.iter().all(|bound| *bound < f64::INFINITY)
        {
            Some("has a histogram whose custom bounds do not rise, or include +Inf or NaN")
        } else if buckets > self.bounds.len() as i64 + 1 {
            Some("has a histogram with too few custom bounds for its buckets")
        } else {
            None
        }
    }
}

fn span(message: &[u8]) -> Result<(i32, u32), Malformed> {
    let mut offset = 0;
    let mut len = 0;
    for field in Fields::new(message) {
        match field? {
            (1, value) => offset = unzigzag(value.varint()?) as i32,
            (2, value) => len = value.varint()? as u32,
            _ => {}
        }
    }
    Ok((offset, len))
}

/// Reads a repeated field, which need not be packed.
fn each_varint(value: Value<'_>, mut take: impl FnMut(u64)) -> Result<(), Malformed> {
    let Value::Bytes(packed) = value else {
        return value.varint().map(take);
    };
    let mut at = 0;
    while at < packed.len() {
        take(get_varint(packed, &mut at)?);
    }
    Ok(())
}

fn each_double(value: Value<'_>, take: impl FnMut(f64)) -> Result<(), Malformed> {
    let Value::Bytes(packed) = value else {
        return value.double().map(take);
    };
    let (doubles, []) = packed.as_chunks() else {
        return Err(Malformed);
    };
    let values = doubles.iter().map(|bytes| f64::from_le_bytes(*bytes));
    values.for_each(take);
    Ok(())
}
