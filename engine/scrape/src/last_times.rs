//! Stores the last timestamp of each series of a target that has, or had, explicit timestamps.

use super::change::LayoutDiff;
use crate::matcher::LineSource;
use ahash::AHashMap;
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::ops::Range;

/// Timestamps, and some of their values, by the index of each series' first sample line.
#[derive(Debug, Default)]
pub(crate) struct LastTimestamps {
    times: Column<{ i64::MIN }>,
    /// The last values, as bit patterns. The staleness marker stands for "no value", since no
    /// target can expose it.
    values: Column<{ STALE_NAN_BITS as i64 }>,
}

impl LastTimestamps {
    pub(super) fn is_empty(&self) -> bool {
        self.times.numbers.is_empty()
    }

    /// The index after the last line that has a timestamp.
    pub(super) fn end(&self) -> u32 {
        self.times.end()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    #[inline]
    pub(super) fn get(&self, series: u32) -> Option<i64> {
        self.times.get(series)
    }

    /// Sets a series' timestamp. If the timestamp changes, the stored value is forgotten.
    #[inline]
    pub(super) fn set(&mut self, series: u32, time_ms: i64) {
        if self.get(series) != Some(time_ms) {
            self.times.set(series, time_ms.max(i64::MIN + 1));
            self.values.remove(series);
        }
    }

    /// Sets the value that a series had at its timestamp.
    #[inline]
    pub(super) fn set_value(&mut self, series: u32, value: f64) {
        self.values.set(series, value.to_bits() as i64);
    }

    /// Whether the series' last sample is known to have this timestamp and value.
    pub(super) fn is_last(&self, series: u32, time_ms: i64, value: f64) -> bool {
        self.get(series) == Some(time_ms) && self.values.get(series) == Some(value.to_bits() as i64)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(u32, i64) -> bool) {
        for series in self.times.first..self.end() {
            if self
                .get(series)
                .is_some_and(|time_ms| !keep(series, time_ms))
            {
                self.times.remove(series);
                self.values.remove(series);
            }
        }
        self.times.trim();
        self.values.trim();
    }

    /// Saves memory by storing each distinct timestamp only once, until the next change.
    pub(super) fn deduplicate(&mut self) {
        self.times.deduplicate();
    }

    /// Returns a copy that is indexed by the lines of the current body, like `LayoutDiff::reindex`.
    pub(super) fn reindexed(&self, change: &LayoutDiff<'_>) -> Self {
        if self.is_empty() {
            return Self::default();
        }
        let found = Vec::from_iter(change.found_by_labels());
        Self {
            times: self.times.reindexed(change, &found),
            values: self.values.reindexed(change, &found),
        }
    }
}

/// A number or `NONE` for every line from the first that has a number to the last. An exporter that
/// writes timestamps does so on nearly all lines, or on a few neighbours.
#[derive(Debug, Default)]
struct Column<const NONE: i64> {
    first: u32,
    numbers: Vec<i64>,
    /// If lines share their numbers, as those of a container do, the index of each line's number.
    number_indices: Option<Box<[u16]>>,
}

impl<const NONE: i64> Column<NONE> {
    fn end(&self) -> u32 {
        let shared = self.number_indices.as_ref();
        self.first + shared.map_or(self.numbers.len(), |shared| shared.len()) as u32
    }

    /// Stores each distinct number only once, if that halves the size.
    fn deduplicate(&mut self) {
        self.expand();
        let distinct_max = (self.numbers.len() / 4).min(u16::MAX.into());
        let mut distinct = Vec::new();
        let mut indexes = AHashMap::new();
        let mut shared = Vec::with_capacity(self.numbers.len());
        for &number in &self.numbers {
            shared.push(*indexes.entry(number).or_insert_with(|| {
                distinct.push(number);
                (distinct.len() - 1) as u16
            }));
            if distinct.len() > distinct_max {
                return;
            }
        }
        self.numbers = distinct;
        self.number_indices = Some(shared.into());
    }

    #[inline]
    fn expand(&mut self) {
        if self.number_indices.is_some() {
            let mut numbers = vec![NONE; (self.end() - self.first) as usize];
            self.copy(self.first, &mut numbers);
            self.numbers = numbers;
            self.number_indices = None;
        }
    }

    /// Fills `out` with the numbers from `line` on.
    fn copy(&self, line: u32, out: &mut [i64]) {
        let at = (line - self.first) as usize;
        let Some(shared) = &self.number_indices else {
            return out.copy_from_slice(&self.numbers[at..at + out.len()]);
        };
        for (number, index) in out.iter_mut().zip(&shared[at..]) {
            *number = self.numbers[usize::from(*index)];
        }
    }

    #[inline]
    fn get(&self, line: u32) -> Option<i64> {
        let at = line.wrapping_sub(self.first) as usize;
        let number = self.numbers.get(match &self.number_indices {
            Some(shared) => usize::from(*shared.get(at)?),
            None => at,
        });
        number.copied().filter(|number| *number != NONE)
    }

    #[inline]
    fn set(&mut self, line: u32, number: i64) {
        self.range_mut(line..line + 1)[0] = number;
    }

    #[inline]
    fn remove(&mut self, line: u32) {
        self.expand();
        if let Some(number) = self.numbers.get_mut(line.wrapping_sub(self.first) as usize) {
            *number = NONE;
        }
    }

    /// The numbers of these lines, for writing. Extends the column if it does not cover them.
    #[inline]
    fn range_mut(&mut self, lines: Range<u32>) -> &mut [i64] {
        self.expand();
        if lines.start < self.first || lines.end > self.end() {
            self.grow(&lines);
        }
        &mut self.numbers[(lines.start - self.first) as usize..][..lines.len()]
    }

    #[cold]
    fn grow(&mut self, lines: &Range<u32>) {
        if self.numbers.is_empty() {
            self.first = lines.start;
        } else if lines.start < self.first {
            // Extend the column all the way to line 0, so that the numbers are moved only once.
            let missing = std::mem::take(&mut self.first) as usize;
            self.numbers.splice(..0, std::iter::repeat_n(NONE, missing));
        }
        self.numbers
            .resize((self.end().max(lines.end) - self.first) as usize, NONE);
    }

    /// `found` is the result of `LayoutDiff::found_by_labels`.
    fn reindexed(&self, change: &LayoutDiff<'_>, found: &[(u32, u32)]) -> Self {
        let mut reindexed = Self::default();
        for segment in change.segments.iter().filter(|_| !change.compares_labels) {
            let LineSource::Old(from) = segment.source else {
                continue;
            };
            let start = from.max(self.first);
            let end = (from + segment.len).min(self.end());
            if start < end {
                let lines = segment.at + (start - from)..segment.at + (end - from);
                self.copy(start, reindexed.range_mut(lines));
            }
        }
        for &(old, new) in found {
            if let Some(number) = self.get(old) {
                reindexed.set(new, number);
            }
        }
        reindexed.trim();
        reindexed
    }

    fn trim(&mut self) {
        self.expand();
        let Some(last) = self.numbers.iter().rposition(|number| *number != NONE) else {
            *self = Self::default();
            return;
        };
        self.numbers.truncate(last + 1);
        let unused = self
            .numbers
            .iter()
            .take_while(|number| **number == NONE)
            .count();
        self.numbers.drain(..unused);
        self.first += unused as u32;
        self.numbers
            .shrink_to(self.numbers.len() + self.numbers.len() / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_of_a_container_share_their_timestamp_until_one_changes() {
        let mut last = LastTimestamps::default();
        let time = |series: u32| Some(i64::from(series % 50)).filter(|ms| *ms > 0);
        (0..1_000).for_each(|series| time(series).into_iter().for_each(|ms| last.set(series, ms)));
        last.deduplicate();
        assert_eq!(last.times.numbers.len(), 50);
        assert!((0..=1_000).all(|series| last.get(series) == time(series)));
        last.set(1, 77);
        assert_eq!(last.get(1), Some(77));
        assert!((2..=1_000).all(|series| last.get(series) == time(series)));
    }

    #[test]
    fn a_few_timestamps_late_in_a_body_take_little_memory() {
        let mut last = LastTimestamps::default();
        last.set(100_000, 1);
        last.set(99_998, 2);
        last.retain(|_, _| true);
        let times = [0, 99_998, 99_999, 100_000, 100_001].map(|series| last.get(series));
        assert_eq!(times, [None, Some(2), None, Some(1), None]);
        assert!(last.times.numbers.capacity() < 10);
    }
}
