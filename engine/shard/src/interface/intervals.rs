//! Statistics of the actual time between two scrapes of a target, grouped by configured interval.

use super::latency::Latency;
use std::collections::BTreeMap;

/// The maximum number of distinct scrape intervals that are measured. A limit is needed because
/// relabelling can give each target its own interval.
const INTERVALS_MAX: usize = 32;

/// Actual intervals, keyed by the configured interval in milliseconds.
#[derive(Debug, Clone, Default)]
pub struct Intervals(pub BTreeMap<u64, ActualIntervals>);

/// The actual intervals of all targets with one configured interval.
#[derive(Debug, Clone, Default)]
pub struct ActualIntervals {
    /// The sum of the actual intervals, in microseconds.
    pub sum_us: u64,
    /// How far each actual interval exceeded the configured one. Only the excess is recorded,
    /// because the histogram keeps two significant digits and would round the jitter of a whole
    /// interval away.
    pub excess: Latency,
}

impl Intervals {
    pub(crate) fn record(&mut self, configured_ms: u64, actual_us: u64) {
        if self.0.len() < INTERVALS_MAX || self.0.contains_key(&configured_ms) {
            let actual = self.0.entry(configured_ms).or_default();
            actual.sum_us = actual.sum_us.wrapping_add(actual_us);
            let configured_us = configured_ms.saturating_mul(1_000);
            actual
                .excess
                .record(actual_us.saturating_sub(configured_us));
        }
    }

    /// Adds the intervals of another shard.
    pub fn add(&mut self, other: &Self) {
        for (configured_ms, other) in &other.0 {
            let actual = self.0.entry(*configured_ms).or_default();
            actual.sum_us = actual.sum_us.wrapping_add(other.sum_us);
            actual.excess.add(&other.excess);
        }
    }
}
