//! Remembers the series that were in a refused request, but are not proven to be at fault.
//!
//! Their samples are never left out. They are sent in a request of their own, so that they cannot
//! harm other series, until the receiver accepts them or refuses one of them alone.

use ahash::{AHashMap, AHashSet};

/// Suspects beyond this number are not remembered.
const SERIES_MAX: usize = 100_000;
/// A target's suspects are forgotten if none of them has had a sample for this long.
const UNSEEN_MS_MAX: u64 = 5 * 60_000;
const SWEEP_MS: u64 = 10_000;

#[derive(Debug, Default)]
struct OfTarget {
    /// The hashes of the series' labels as sent.
    series: AHashSet<u64>,
    seen_ms: u64,
}

/// The suspected series of all targets, by target key.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    targets: AHashMap<u64, OfTarget>,
    series: usize,
    sweep_ms: u64,
}

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    pub(super) fn has_target(&self, target: u64) -> bool {
        !self.targets.is_empty() && self.targets.contains_key(&target)
    }

    pub(super) fn has(&self, target: u64, series: u64) -> bool {
        let of = self.targets.get(&target);
        of.is_some_and(|of| of.series.contains(&series))
    }

    /// Adds a suspect, or notes that a known one has had another sample.
    pub(super) fn add(&mut self, target: u64, series: u64, now_ms: u64) {
        if self.series < SERIES_MAX || self.has(target, series) {
            let of = self.targets.entry(target).or_default();
            self.series += usize::from(of.series.insert(series));
            of.seen_ms = now_ms;
        }
    }

    pub(super) fn remove(&mut self, target: u64, series: u64) {
        if let Some(of) = self.targets.get_mut(&target) {
            self.series -= usize::from(of.series.remove(&series));
            if of.series.is_empty() {
                self.targets.remove(&target);
            }
        }
    }

    /// Forgets the suspects of targets that no longer expose any of them.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        if !self.targets.is_empty() && now_ms >= self.sweep_ms {
            self.sweep_ms = now_ms + SWEEP_MS;
            self.targets
                .retain(|_, of| now_ms < of.seen_ms + UNSEEN_MS_MAX);
            self.series = self.targets.values().map(|of| of.series.len()).sum();
        }
    }
}
