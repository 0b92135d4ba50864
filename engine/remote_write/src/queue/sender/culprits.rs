//! Remembers what the series had in common that failed alone, so that a search looks there first.
//!
//! A receiver that refuses a metric or a kind of metric does so for all targets.

use crate::queue::batch::{Payload, RecordSlice, Series};
use ahash::AHashSet;

const NAMES_MAX: usize = 4_096;
const TARGETS_MAX: usize = 200_000;
/// After this many culprits in a row, all series of their kind are expected to fail.
const STREAK: u32 = 16;

/// The metric names and the kind of the series that have failed alone.
#[derive(Debug, Default)]
pub(super) struct Culprits {
    names: AHashSet<u64>,
    /// Never that of plain floats, which every receiver takes.
    kind: Option<u8>,
    /// How many in a row have been of that kind.
    streak: u32,
    /// The label hashes of the series that were out of order. Another sender may be far ahead.
    late: AHashSet<u64>,
    /// The targets that were out of order alone, and have had nothing accepted since.
    late_targets: AHashSet<u64>,
    /// The time of the newest scrape that was refused so.
    late_until_ms: i64,
}

impl Culprits {
    pub(super) fn add(&mut self, series: &Series) {
        self.streak = self.streak.saturating_add(1) * u32::from(Some(series.kind) == self.kind);
        if self.names.len() >= NAMES_MAX {
            self.names.clear();
        }
        self.names.insert(series.name);
        self.kind = Some(series.kind).filter(|kind| *kind > 0).or(self.kind);
    }

    pub(super) fn add_late(&mut self, hash: u64) {
        if self.late.len() >= NAMES_MAX {
            self.late.clear();
        }
        self.late.insert(hash);
    }

    /// Notes that a request with nothing but this record was out of order.
    pub(super) fn add_late_record(&mut self, record: &RecordSlice) {
        if self.late_targets.len() >= TARGETS_MAX {
            self.late_targets.clear();
        }
        self.late_targets.insert(record.target);
        self.late_until_ms = self.late_until_ms.max(record.timestamp_ms);
    }

    pub(super) fn note_in_order(&mut self, payload: &Payload) {
        if !self.late_targets.is_empty() {
            for record in &payload.slices {
                self.late_targets.remove(&record.target);
            }
        }
    }

    /// Whether the series or its target is known to be out of order.
    pub(super) fn is_late(&self, series: &Series) -> bool {
        self.late_targets.contains(&series.record.target) || self.late.contains(&series.hash)
    }

    /// Marks the series of the newest record, if that may be the first that is in order again. What
    /// another node has overtaken ends at about the same time for all targets.
    pub(super) fn newest_untried(&self, all: &[Series]) -> Option<Vec<bool>> {
        let newest = all
            .iter()
            .map(|one| one.record)
            .max_by_key(|it| it.timestamp_ms);
        let newest = newest.filter(|it| it.timestamp_ms > self.late_until_ms)?;
        dividing(all, |one| one.record.position == newest.position)
    }

    /// Says of each series whether it has not been out of order, if that divides them.
    pub(super) fn in_order(&self, all: &[Series]) -> Option<Vec<bool>> {
        dividing(all, |one| !self.late.contains(&one.hash))
    }

    pub(super) fn note_accepted(&mut self, all: &[Series]) {
        for series in all {
            self.late.remove(&series.hash);
        }
        self.kind
            .take_if(|kind| all.iter().any(|one| one.kind == *kind));
    }

    pub(super) fn is_like(&self, series: &Series) -> bool {
        Some(series.kind) == self.kind || self.names.contains(&series.name)
    }

    /// The kind of metric that the latest few have shared.
    pub(super) fn likely_kind(&self) -> Option<u8> {
        self.kind.filter(|_| self.streak > 0)
    }

    /// Whether a search among these series would probably find that all of them fail.
    pub(super) fn explain(&self, all: &[Series]) -> bool {
        self.streak >= STREAK && all.iter().all(|one| Some(one.kind) == self.kind)
    }

    /// Says of each series whether it is unlike the culprits, if that divides them. Within one
    /// target any two kinds do.
    pub(super) fn unlike(&self, all: &[Series]) -> Option<Vec<bool>> {
        let has_one_target = (all.iter()).all(|one| one.record.target == all[0].record.target);
        let plainest = all
            .iter()
            .map(|one| one.kind)
            .min()
            .filter(|_| has_one_target);
        dividing(all, |one| !self.is_like(one))
            .or_else(|| dividing(all, |one| Some(one.kind) == plainest))
    }
}

/// What `is_first` says of each series, unless it says the same of all.
pub(super) fn dividing(all: &[Series], is_first: impl Fn(&Series) -> bool) -> Option<Vec<bool>> {
    let are_first = Vec::from_iter(all.iter().map(is_first));
    (are_first.contains(&true) && are_first.contains(&false)).then_some(are_first)
}
