//! The last timestamps of a target's series that have or had explicit ones.

use super::change::Change;
use crate::matcher::Source;
use ringscrape_wal::scrape::STALE_NAN_BITS;

/// Timestamps, and some of their values, by the index of each series' first sample line.
#[derive(Debug, Default)]
pub(crate) struct LastTimes {
    times: Column<{ i64::MIN }>,
    /// As bits. No target can expose a staleness marker.
    values: Column<{ STALE_NAN_BITS as i64 }>,
}

impl LastTimes {
    pub(super) fn is_empty(&self) -> bool {
        self.times.0.is_empty()
    }

    /// The index after the last line that has a timestamp.
    pub(super) fn end(&self) -> u32 {
        self.times.0.len() as u32
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    #[inline]
    pub(super) fn get(&self, series: u32) -> Option<i64> {
        self.times.get(series)
    }

    /// Sets a series' timestamp. If it is another one, the value is forgotten.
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

    /// Whether this is known to be a series' last sample.
    pub(super) fn is_last(&self, series: u32, time_ms: i64, value: f64) -> bool {
        self.get(series) == Some(time_ms) && self.values.get(series) == Some(value.to_bits() as i64)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(u32, i64) -> bool) {
        for series in 0..self.end() {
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

    /// The same by the lines of the current body, like `Change::carry`.
    pub(super) fn carried(&self, change: &Change<'_>) -> Self {
        if self.is_empty() {
            return Self::default();
        }
        let found = Vec::from_iter(change.found_by_labels());
        Self {
            times: self.times.carried(change, &found),
            values: self.values.carried(change, &found),
        }
    }
}

/// A number or `NONE` for every line up to the last that has a number. An exporter that writes
/// timestamps does so on nearly all lines.
#[derive(Debug, Default)]
struct Column<const NONE: i64>(Vec<i64>);

impl<const NONE: i64> Column<NONE> {
    #[inline]
    fn get(&self, line: u32) -> Option<i64> {
        (self.0.get(line as usize).copied()).filter(|number| *number != NONE)
    }

    #[inline]
    fn set(&mut self, line: u32, number: i64) {
        if line as usize >= self.0.len() {
            self.0.resize(line as usize + 1, NONE);
        }
        self.0[line as usize] = number;
    }

    #[inline]
    fn remove(&mut self, line: u32) {
        if let Some(number) = self.0.get_mut(line as usize) {
            *number = NONE;
        }
    }

    /// `found` is the result of `Change::found_by_labels`.
    fn carried(&self, change: &Change<'_>, found: &[(u32, u32)]) -> Self {
        if self.0.is_empty() {
            return Self::default();
        }
        let mut carried = Self(vec![NONE; change.new.len() as usize]);
        for segment in change.segments.iter().filter(|_| !change.by_labels) {
            if let Source::Old(from) = segment.source {
                let old = self.0.get(from as usize..).unwrap_or_default();
                let len = old.len().min(segment.len as usize);
                carried.0[segment.at as usize..][..len].copy_from_slice(&old[..len]);
            }
        }
        for &(old, new) in found {
            if let Some(number) = self.get(old) {
                carried.set(new, number);
            }
        }
        carried.trim();
        carried
    }

    fn trim(&mut self) {
        let last = self.0.iter().rposition(|number| *number != NONE);
        self.0.truncate(last.map_or(0, |last| last + 1));
        self.0.shrink_to(self.0.len() + self.0.len() / 4);
    }
}
