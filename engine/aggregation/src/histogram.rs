//! Adds and subtracts native histograms.
//!
//! Source of the semantics: Prometheus model/histogram/float_histogram.go. Operands are brought to
//! the lower resolution and the wider zero bucket. Custom buckets must have the same bounds.

use ringscrape_exposition::protobuf::{
    Fields, Malformed, get_varint, put_bytes, put_varint, unzigzag, zigzag,
};
use ringscrape_model::settings::CUSTOM_BUCKETS_SCHEMA;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The protobuf field numbers of `negative_spans` and `positive_spans`. The next two numbers after
/// each are the fields for its deltas and its counts.
const SPAN_FIELDS: [u64; 2] = [8, 11];
const HINT_GAUGE: u64 = 3;

/// A native histogram with counts as floats.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Histogram {
    pub(crate) count: f64,
    sum: f64,
    schema: i32,
    zero_threshold: f64,
    zero_count: f64,
    /// The negative and the positive buckets that are not empty, by index.
    sides: [BTreeMap<i32, f64>; 2],
    /// The bounds of custom buckets, as a packed protobuf field.
    custom_values: Vec<u8>,
    pub(crate) is_gauge: bool,
}

impl Histogram {
    /// Reads a `Histogram` message of remote write.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut histogram = Self::default();
        let mut spans = [Vec::new(), Vec::new()];
        let mut counts = [Vec::new(), Vec::new()];
        for field in Fields::new(bytes) {
            let (number, value) = field?;
            let side = usize::from(number >= SPAN_FIELDS[1]);
            match number {
                1 => histogram.count = value.varint()? as f64,
                2 => histogram.count = value.double()?,
                3 => histogram.sum = value.double()?,
                4 => histogram.schema = unzigzag(value.varint()?) as i32,
                5 => histogram.zero_threshold = value.double()?,
                6 => histogram.zero_count = value.varint()? as f64,
                7 => histogram.zero_count = value.double()?,
                8 | 11 => spans[side].push(span(value.bytes()?)?),
                9 | 12 => {
                    let bytes = value.bytes()?;
                    let mut at = 0;
                    let mut count = 0_i64;
                    while at < bytes.len() {
                        count = count.wrapping_add(unzigzag(get_varint(bytes, &mut at)?));
                        counts[side].push(count as f64);
                    }
                }
                10 | 13 => {
                    let packed = value.bytes()?.as_chunks().0.iter();
                    counts[side].extend(packed.map(|bytes| f64::from_le_bytes(*bytes)));
                }
                14 => histogram.is_gauge = value.varint()? == HINT_GAUGE,
                16 => histogram.custom_values = value.bytes()?.to_vec(),
                _ => {}
            }
        }
        for ((side, spans), counts) in histogram.sides.iter_mut().zip(spans).zip(counts) {
            let mut index = 0_i32;
            let mut counts = counts.into_iter();
            for (offset, len) in spans {
                index = index.wrapping_add(offset);
                for count in counts.by_ref().take(len) {
                    if count != 0.0 {
                        side.insert(index, count);
                    }
                    index = index.wrapping_add(1);
                }
            }
        }
        Ok(histogram)
    }

    /// Encodes a `Histogram` message of remote write, without a timestamp.
    pub(crate) fn encode(&self) -> Box<[u8]> {
        let mut out = Vec::new();
        put_double(&mut out, 2, self.count);
        put_double(&mut out, 3, self.sum);
        put_number(&mut out, 4, zigzag(self.schema.into()));
        put_double(&mut out, 5, self.zero_threshold);
        put_double(&mut out, 7, self.zero_count);
        for (side, field) in self.sides.iter().zip(SPAN_FIELDS) {
            let indexes = Vec::from_iter(side.keys().map(|index| i64::from(*index)));
            let mut next = 0;
            for run in indexes.chunk_by(|a, b| a + 1 == *b) {
                let mut span = Vec::new();
                put_number(&mut span, 1, zigzag(run[0] - next));
                put_number(&mut span, 2, run.len() as u64);
                put_bytes(&mut out, (field as u8) << 3 | 2, &span);
                next = run[0] + run.len() as i64;
            }
            if !side.is_empty() {
                let counts = Vec::from_iter(side.values().flat_map(|count| count.to_le_bytes()));
                put_bytes(&mut out, (field as u8 + 2) << 3 | 2, &counts);
            }
        }
        put_number(&mut out, 14, if self.is_gauge { HINT_GAUGE } else { 0 });
        if !self.custom_values.is_empty() {
            // The tag of field 16 takes two bytes.
            out.push(0x82);
            put_bytes(&mut out, 0x01, &self.custom_values);
        }
        out.into()
    }

    /// A histogram with the same bounds and no observations.
    pub(crate) fn empty_copy(&self) -> Self {
        Self {
            schema: self.schema,
            zero_threshold: self.zero_threshold,
            custom_values: self.custom_values.clone(),
            ..Self::default()
        }
    }

    /// Adds this histogram to `sum`. Returns false, and changes nothing, if their buckets are
    /// incompatible.
    pub(crate) fn add_to(self, sum: &mut Option<Self>) -> bool {
        match sum {
            Some(sum) => sum.add(self, 1.0),
            None => {
                *sum = Some(self);
                true
            }
        }
    }

    /// What was observed since `before`, or `None` if the histogram has been reset.
    pub(crate) fn increase_since(&self, before: Self) -> Option<Self> {
        let is_finer = self.schema > before.schema || self.zero_threshold < before.zero_threshold;
        let mut rest = self.clone();
        let fits = !is_finer && rest.add(before, -1.0);
        let mut counts = rest.sides.iter().flat_map(BTreeMap::values);
        let has_grown = rest.count >= 0.0 && rest.zero_count >= 0.0 && counts.all(|n| *n >= 0.0);
        (fits && has_grown).then_some(rest)
    }

    fn add(&mut self, mut other: Self, sign: f64) -> bool {
        let is_custom = |histogram: &Self| histogram.schema == CUSTOM_BUCKETS_SCHEMA;
        if is_custom(self) != is_custom(&other) || self.custom_values != other.custom_values {
            return false;
        }
        let schema = self.schema.min(other.schema);
        // Widening one zero bucket to the end of a bucket can call for widening the other.
        while self.zero_threshold < other.zero_threshold
            || other.zero_threshold < self.zero_threshold
        {
            match self.zero_threshold < other.zero_threshold {
                true => self.widen_zero_bucket(other.zero_threshold),
                false => other.widen_zero_bucket(self.zero_threshold),
            }
        }
        self.reduce_resolution(schema);
        other.reduce_resolution(schema);
        self.count += sign * other.count;
        self.sum += sign * other.sum;
        self.zero_count += sign * other.zero_count;
        self.is_gauge |= other.is_gauge;
        for (side, other) in self.sides.iter_mut().zip(other.sides) {
            for (index, count) in other {
                let sum = side.entry(index).or_default();
                *sum += sign * count;
                if *sum == 0.0 {
                    side.remove(&index);
                }
            }
        }
        true
    }

    fn reduce_resolution(&mut self, schema: i32) {
        let steps = self.schema.abs_diff(schema).min(31);
        for side in self.sides.iter_mut().filter(|_| steps > 0) {
            for (index, count) in std::mem::take(side) {
                let coarser = ((i64::from(index) - 1) >> steps) + 1;
                *side.entry(coarser as i32).or_default() += count;
            }
        }
        self.schema = schema;
    }

    /// Moves the buckets that begin below `threshold` into the zero bucket.
    fn widen_zero_bucket(&mut self, threshold: f64) {
        let width = (-f64::from(self.schema)).exp2();
        self.zero_threshold = threshold;
        for side in &mut self.sides {
            while let Some(first) = side.first_entry()
                && ((f64::from(*first.key()) - 1.0) * width).exp2() < threshold
            {
                let end = (f64::from(*first.key()) * width).exp2();
                self.zero_threshold = self.zero_threshold.max(end);
                self.zero_count += first.remove();
            }
        }
    }
}

/// The offset and length of a span.
fn span(bytes: &[u8]) -> Result<(i32, usize), Malformed> {
    let mut span = (0, 0);
    for field in Fields::new(bytes) {
        match field? {
            (1, offset) => span.0 = unzigzag(offset.varint()?) as i32,
            (2, len) => span.1 = len.varint()? as usize,
            _ => {}
        }
    }
    Ok(span)
}

fn put_number(out: &mut Vec<u8>, field: u8, value: u64) {
    out.push(field << 3);
    put_varint(out, value);
}

fn put_double(out: &mut Vec<u8>, field: u8, value: f64) {
    out.push(field << 3 | 1);
    out.extend_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A histogram with these positive buckets.
    pub(crate) fn histogram(schema: i32, buckets: &[(i32, f64)]) -> Histogram {
        let count = buckets.iter().map(|(_, count)| count).sum();
        Histogram {
            count,
            sum: 2.0 * count,
            schema,
            sides: [BTreeMap::new(), buckets.iter().copied().collect()],
            ..Histogram::default()
        }
    }

    #[test]
    fn a_sum_has_the_lower_resolution_and_the_wider_zero_bucket() {
        let mut sum = Some(histogram(1, &[(-1, 1.0), (1, 2.0), (2, 3.0), (7, 4.0)]));
        assert!(histogram(0, &[(1, 10.0)]).add_to(&mut sum));
        assert_eq!(sum, Some(histogram(0, &[(0, 1.0), (1, 15.0), (4, 4.0)])));
        let mut wide = histogram(0, &[]);
        wide.zero_threshold = 1.5;
        assert!(wide.add_to(&mut sum));
        let sum = sum.unwrap();
        assert_eq!((sum.zero_threshold, sum.zero_count), (2.0, 16.0));
        assert_eq!(Histogram::decode(&sum.encode()), Ok(sum.clone()));
        assert!(!histogram(CUSTOM_BUCKETS_SCHEMA, &[]).add_to(&mut Some(sum)));
    }

    #[test]
    fn a_bucket_that_shrinks_is_a_reset_and_a_lower_resolution_is_not() {
        let before = histogram(1, &[(1, 2.0), (2, 3.0)]);
        assert_eq!(
            histogram(1, &[(1, 1.0), (2, 9.0)]).increase_since(before.clone()),
            None
        );
        let coarser = histogram(0, &[(1, 6.0)]).increase_since(before);
        assert_eq!(coarser, Some(histogram(0, &[(1, 1.0)])));
    }
}
