//! Converts a classic histogram to a native one with custom buckets (NHCB), encoded for the WAL.
//!
//! Source of the rules: Prometheus util/convertnhcb.

use super::native::{
    put_custom_values, put_double, put_float_buckets, put_integer_buckets, put_number,
    put_reset_hint,
};
use crate::matcher::HistogramError;
use ringscrape_exposition::NORMAL_NAN;
use ringscrape_exposition::protobuf::zigzag;
use ringscrape_model::settings::CUSTOM_BUCKETS_SCHEMA;

/// Integer histograms keep up to this many consecutive empty buckets, because a new span would take
/// more bytes.
const GAP_MAX: i32 = 2;

/// A classic histogram as exposed.
#[derive(Debug, Default)]
pub(crate) struct ClassicHistogram {
    /// Pairs of upper bound and cumulative count, in any order. For a repeated bound the first
    /// wins.
    pub(crate) buckets: Vec<(f64, f64)>,
    pub(crate) count: Option<f64>,
    pub(crate) sum: f64,
}

impl ClassicHistogram {
    /// Encodes this as a remote write `Histogram` without a timestamp. A `buckets_max` of 0 means
    /// no limit.
    pub(crate) fn encode_for_wal(
        mut self,
        is_gauge: bool,
        buckets_max: u64,
    ) -> Result<Box<[u8]>, HistogramError> {
        let count = self.complete().map_err(HistogramError::Invalid)?;
        let is_whole =
            count < i64::MAX as f64 && self.buckets.iter().all(|(_, count)| count.fract() == 0.0);
        let buckets = self.compacted(if is_whole { GAP_MAX } else { 0 });
        if buckets_max > 0 && buckets.len() as u64 > buckets_max {
            return Err(HistogramError::Buckets);
        }
        let mut out = Vec::with_capacity(32 + 10 * self.buckets.len());
        match is_whole {
            true => put_number(&mut out, 1, count as u64),
            false => put_double(&mut out, 2, count),
        }
        put_double(
            &mut out,
            3,
            if self.sum.is_nan() {
                NORMAL_NAN
            } else {
                self.sum
            },
        );
        put_number(&mut out, 4, zigzag(CUSTOM_BUCKETS_SCHEMA.into()));
        if is_whole {
            put_number(&mut out, 6, 0);
            // Subtract as integers, because a float difference is inexact above 2^53.
            let up_to = |index| usize::try_from(index).map_or(0, |at| self.buckets[at].1 as u64);
            let whole = buckets
                .iter()
                .map(|&(index, _)| (index, up_to(index) - up_to(index - 1)));
            put_integer_buckets(&mut out, 11, &whole.collect())?;
        } else {
            put_double(&mut out, 7, 0.0);
            put_float_buckets(&mut out, 11, &buckets)?;
        }
        put_reset_hint(&mut out, is_gauge);
        // The last bound, +Inf, is implied.
        self.buckets.pop();
        let bounds = self
            .buckets
            .iter()
            .flat_map(|(bound, _)| bound.to_le_bytes());
        put_custom_values(&mut out, &bounds.collect::<Vec<_>>());
        Ok(out.into())
    }

    /// Sorts and validates the buckets, adds +Inf if it is missing, and returns the total count.
    fn complete(&mut self) -> Result<f64, String> {
        let buckets = &mut self.buckets;
        if buckets.iter().any(|(bound, _)| bound.is_nan()) {
            return Err("the bound of a bucket is NaN".to_owned());
        }
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        buckets.dedup_by_key(|(bound, _)| *bound);
        let (highest_bound, highest_count) = buckets.last().copied().unwrap_or_default();
        let count = self.count.unwrap_or(highest_count);
        if highest_bound != f64::INFINITY {
            buckets.push((f64::INFINITY, count));
        } else if highest_count != count {
            return Err(format!(
                "{highest_count} observations in buckets, but the count is {count}"
            ));
        }
        let mut below = 0.0;
        for &(bound, count) in &*buckets {
            if count.is_nan() || count < below {
                return Err(format!(
                    "bucket counts are not cumulative: le={bound} has {count}, less than {below}"
                ));
            }
            below = count;
        }
        Ok(count)
    }

    /// The index and non-cumulative count of each non-empty bucket. Gaps of up to `gap_max` empty
    /// buckets are included.
    fn compacted(&self, gap_max: i32) -> Vec<(i32, f64)> {
        let mut kept: Vec<(i32, f64)> = Vec::with_capacity(self.buckets.len());
        let mut below = 0.0;
        for (&(_, count), index) in self.buckets.iter().zip(0..) {
            if count == below {
                continue;
            }
            if let Some(&(last, _)) = kept.last()
                && index - last - 1 <= gap_max
            {
                kept.extend((last + 1..index).map(|empty| (empty, 0.0)));
            }
            kept.push((index, count - below));
            below = count;
        }
        kept
    }
}
