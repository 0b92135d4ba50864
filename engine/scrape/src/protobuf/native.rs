//! Validates and compacts an exposed native histogram, and encodes it for the WAL.
//!
//! Source of the rules: Prometheus model/histogram (`Validate`, `Compact`, `ReduceResolution`),
//! scrape/target.go (`maxSchemaAppender`, `bucketLimitAppender`). Source of the encoding:
//! `types.proto` of <https://prometheus.io/docs/specs/prw/remote_write_spec/>.

use super::message::{Histogram, SignedBuckets};
use crate::matcher::HistogramError;
use ringscrape_exposition::NORMAL_NAN;
use ringscrape_exposition::protobuf::{Fields, Value, put_bytes, put_varint, zigzag};
use ringscrape_model::settings::NATIVE_SCHEMAS;
use std::ops::AddAssign;

/// The highest schema accepted on input. Its resolution is then reduced to the job's limit.
const SCHEMA_READ_MAX: i32 = 52;

/// Limits on a histogram's resolution and size.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The highest allowed schema.
    pub(super) schema_max: i32,
    /// The maximum number of buckets; 0 = no limit.
    pub(super) buckets_max: u64,
}

/// The non-empty buckets as pairs of index and count, sorted by index.
type Buckets<T> = Vec<(i32, T)>;

/// What integer and float histograms have in common.
struct NativeBuckets<T> {
    schema: i32,
    negative: Buckets<T>,
    positive: Buckets<T>,
}

/// Validates `exposed` and encodes it as a remote write 1.0 `Histogram` without a timestamp.
pub(super) fn encode_for_wal(
    exposed: &Histogram<'_>,
    is_gauge: bool,
    limits: Limits,
) -> Result<Box<[u8]>, HistogramError> {
    let schema = exposed.schema;
    if !(*NATIVE_SCHEMAS.start()..=SCHEMA_READ_MAX).contains(&schema) {
        return Err(invalid(format!("unknown schema {schema}")));
    }
    let mut out = Vec::with_capacity(64);
    let sum = match exposed.sum.is_nan() {
        true => NORMAL_NAN,
        false => exposed.sum,
    };
    if exposed.count_float > 0.0 || exposed.zero_count_float > 0.0 {
        let side = |side: &SignedBuckets| {
            let counts = side.counts.iter().map(|&count| Ok(count));
            buckets(&side.spans, side.counts.len(), counts)
        };
        let mut both = NativeBuckets {
            schema,
            negative: side(&exposed.negative)?,
            positive: side(&exposed.positive)?,
        };
        check_float(exposed, &both)?;
        both.coarsen(limits)?;
        put_double(&mut out, 2, exposed.count_float);
        put_double(&mut out, 3, sum);
        put_number(&mut out, 4, zigzag(both.schema.into()));
        put_double(&mut out, 5, exposed.zero_threshold);
        put_double(&mut out, 7, exposed.zero_count_float);
        for (field, side) in [(8, &both.negative), (11, &both.positive)] {
            put_float_buckets(&mut out, field, side)?;
        }
    } else {
        let mut both = NativeBuckets {
            schema,
            negative: integer_buckets(&exposed.negative)?,
            positive: integer_buckets(&exposed.positive)?,
        };
        check_integer(exposed, &both)?;
        both.coarsen(limits)?;
        put_number(&mut out, 1, exposed.count);
        put_double(&mut out, 3, sum);
        put_number(&mut out, 4, zigzag(both.schema.into()));
        put_double(&mut out, 5, exposed.zero_threshold);
        put_number(&mut out, 6, exposed.zero_count);
        for (field, side) in [(8, &both.negative), (11, &both.positive)] {
            put_integer_buckets(&mut out, field, side)?;
        }
    }
    put_reset_hint(&mut out, is_gauge);
    Ok(out.into())
}

fn invalid(reason: String) -> HistogramError {
    HistogramError::Invalid(reason)
}

/// Decodes the delta-encoded integer buckets of the positive or negative side.
fn integer_buckets(side: &SignedBuckets) -> Result<Buckets<u64>, HistogramError> {
    let mut last = 0_i64;
    let counts = side.deltas.iter().map(|&delta| {
        let next = last.checked_add(delta).and_then(|n| u64::try_from(n).ok());
        let count = next.ok_or_else(|| invalid("a bucket has a negative count".to_owned()))?;
        last = count as i64;
        Ok(count)
    });
    buckets(&side.spans, side.deltas.len(), counts)
}

/// Assigns the counts to the bucket indices that `spans` describe.
fn buckets<T: Copy + Default + PartialEq>(
    spans: &[(i32, u32)],
    len: usize,
    counts: impl Iterator<Item = Result<T, HistogramError>>,
) -> Result<Buckets<T>, HistogramError> {
    let needed: u64 = spans.iter().map(|&(_, len)| u64::from(len)).sum();
    if needed != len as u64 {
        let reason = format!("spans need {needed} buckets, there are {len}");
        return Err(invalid(reason));
    }
    let mut at = 0_i64;
    let mut indices = Vec::with_capacity(len);
    for (number, &(offset, len)) in spans.iter().enumerate() {
        if number > 0 && offset < 0 {
            let reason = format!("span number {} has the offset {offset}", number + 1);
            return Err(invalid(reason));
        }
        at += i64::from(offset);
        for index in at..at + i64::from(len) {
            let index = i32::try_from(index);
            indices.push(index.map_err(|_| invalid("a bucket is out of range".to_owned()))?);
        }
        at += i64::from(len);
    }
    let mut buckets = Vec::with_capacity(len);
    for (index, count) in indices.into_iter().zip(counts) {
        let count = count?;
        if count != T::default() {
            buckets.push((index, count));
        }
    }
    Ok(buckets)
}

fn check_integer(exposed: &Histogram<'_>, both: &NativeBuckets<u64>) -> Result<(), HistogramError> {
    let mut all = both.negative.iter().chain(&both.positive);
    let found = all.try_fold(exposed.zero_count, |sum, &(_, count)| {
        sum.checked_add(count)
    });
    // NaN observations are counted but fall in no bucket. So if the sum is NaN, the buckets may
    // hold fewer observations than the count.
    let fits = match found {
        None => false,
        Some(found) if exposed.sum.is_nan() => found <= exposed.count,
        Some(found) => found == exposed.count,
    };
    let reason = || {
        let found = found.map_or_else(|| "too many".to_owned(), |found| found.to_string());
        invalid(format!(
            "{found} observations in buckets, but the count is {}",
            exposed.count
        ))
    };
    fits.then_some(()).ok_or_else(reason)
}

fn check_float(exposed: &Histogram<'_>, both: &NativeBuckets<f64>) -> Result<(), HistogramError> {
    let own = [exposed.count_float, exposed.zero_count_float];
    let buckets = both.negative.iter().chain(&both.positive);
    let mut all = buckets.map(|&(_, count)| count).chain(own);
    match all.find(|count| *count < 0.0) {
        Some(count) => Err(invalid(format!("a count is negative: {count}"))),
        None => Ok(()),
    }
}

impl<T: Copy + AddAssign> NativeBuckets<T> {
    /// Lowers the resolution until the histogram is within the limits.
    fn coarsen(&mut self, limits: Limits) -> Result<(), HistogramError> {
        if self.schema > limits.schema_max {
            self.reduce(limits.schema_max);
        }
        let len = |both: &Self| (both.negative.len() + both.positive.len()) as u64;
        while limits.buckets_max > 0 && len(self) > limits.buckets_max {
            if self.schema <= *NATIVE_SCHEMAS.start() {
                return Err(HistogramError::Buckets);
            }
            self.reduce(self.schema - 1);
        }
        Ok(())
    }

    fn reduce(&mut self, schema: i32) {
        let steps = self.schema - schema;
        for side in [&mut self.negative, &mut self.positive] {
            let mut merged: Buckets<T> = Vec::with_capacity(side.len());
            for &(index, count) in &*side {
                // Map the bucket to the coarser bucket that contains its upper bound.
                let index = (((i64::from(index) - 1) >> steps) + 1) as i32;
                match merged.last_mut() {
                    Some((last, sum)) if *last == index => *sum += count,
                    _ => merged.push((index, count)),
                }
            }
            *side = merged;
        }
        self.schema = schema;
    }
}

/// Returns an empty histogram with the same schema and bounds as the encoded histogram `form`, to
/// be written at the series' start timestamp.
pub(crate) fn encode_empty(form: &[u8]) -> Box<[u8]> {
    let mut out = Vec::new();
    for field in Fields::new(form).map_while(Result::ok) {
        match field {
            (count @ (1 | 6), _) => put_number(&mut out, count as u8, 0),
            (count @ (2 | 7), _) => put_double(&mut out, count as u8, 0.0),
            (4, Value::Varint(schema)) => put_number(&mut out, 4, schema),
            (5, Value::Fixed64(threshold)) => put_double(&mut out, 5, f64::from_bits(threshold)),
            // Set the reset hint to `YES`.
            (14, _) => put_number(&mut out, 14, 1),
            (16, bounds) => put_custom_values(&mut out, bounds.bytes().unwrap_or_default()),
            _ => {}
        }
    }
    out.into()
}

/// Writes the reset hint: `GAUGE` for a gauge histogram, else `UNKNOWN`.
pub(crate) fn put_reset_hint(out: &mut Vec<u8>, is_gauge: bool) {
    put_number(out, 14, if is_gauge { 3 } else { 0 });
}

/// Writes the custom bucket bounds as field 16, whose tag takes two bytes.
pub(crate) fn put_custom_values(out: &mut Vec<u8>, packed: &[u8]) {
    if !packed.is_empty() {
        out.push(0x82);
        put_bytes(out, 0x01, packed);
    }
}

/// Writes one side of a float histogram: its spans as `field`, then its counts.
pub(crate) fn put_float_buckets(
    out: &mut Vec<u8>,
    field: u8,
    side: &Buckets<f64>,
) -> Result<(), HistogramError> {
    put_spans(out, field, side)?;
    let counts = side.iter().flat_map(|(_, count)| count.to_le_bytes());
    put_packed(out, field + 2, &counts.collect::<Vec<_>>());
    Ok(())
}

/// Writes one side of an integer histogram: its spans as `field`, then its count deltas.
pub(crate) fn put_integer_buckets(
    out: &mut Vec<u8>,
    field: u8,
    side: &Buckets<u64>,
) -> Result<(), HistogramError> {
    put_spans(out, field, side)?;
    let mut deltas = Vec::with_capacity(side.len() * 2);
    let mut before = 0;
    for &(_, count) in side {
        put_varint(&mut deltas, zigzag(count.wrapping_sub(before) as i64));
        before = count;
    }
    put_packed(out, field + 1, &deltas);
    Ok(())
}

fn put_spans<T>(out: &mut Vec<u8>, field: u8, side: &Buckets<T>) -> Result<(), HistogramError> {
    let mut next = 0_i64;
    let mut at = 0;
    while let Some(&(first, _)) = side.get(at) {
        let first = i64::from(first);
        let same = side[at..].iter().zip(first..);
        let len = same
            .take_while(|&(&(index, _), wanted)| i64::from(index) == wanted)
            .count();
        let offset = i32::try_from(first - next)
            .map_err(|_| invalid("two buckets are too far apart".to_owned()))?;
        let mut span = Vec::with_capacity(12);
        put_number(&mut span, 1, zigzag(offset.into()));
        put_number(&mut span, 2, len as u64);
        put_bytes(out, field << 3 | 2, &span);
        next = first + len as i64;
        at += len;
    }
    Ok(())
}

fn put_packed(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_bytes(out, field << 3 | 2, bytes);
    }
}

pub(crate) fn put_number(out: &mut Vec<u8>, field: u8, value: u64) {
    out.push(field << 3);
    put_varint(out, value);
}

pub(crate) fn put_double(out: &mut Vec<u8>, field: u8, value: f64) {
    out.push(field << 3 | 1);
    out.extend_from_slice(&value.to_le_bytes());
}
