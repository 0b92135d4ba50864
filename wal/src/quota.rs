//! Lets the WALs of one storage folder share its size limits.
//!
//! Each WAL reports its segments. Above a limit, all WALs agree on which segments are the oldest,
//! and each deletes its own among those.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A quantity that is summed over all WALs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Measure {
    /// All segments.
    Disk,
    /// The segments that an endpoint keeps from being deleted.
    HeldBy(Box<str>),
    /// The endpoint's share of the segments that it keeps from being deleted.
    BacklogOf(Box<str>),
    /// The records in memory while the disk fails.
    Unwritten,
}

/// What one WAL has reported of a measure.
#[derive(Debug)]
struct UsageReport {
    bytes: u64,
    /// The time and the size of each segment that may be deleted, in the order of the WAL.
    segments: Vec<(i64, u64)>,
}

type Reports = BTreeMap<Measure, BTreeMap<u64, UsageReport>>;

/// The latest reports of all WALs that share limits.
#[derive(Debug, Default)]
pub struct Usage {
    reports: Mutex<Reports>,
    next_id: AtomicU64,
}

/// One WAL's access to the shared limits. By default, a WAL has them to itself.
#[derive(Debug)]
pub struct Quota {
    usage: Arc<Usage>,
    id: u64,
    /// The number of WALs that get new records.
    pub(crate) writers: u64,
}

impl Default for Quota {
    fn default() -> Self {
        Self::new(Arc::default(), 1)
    }
}

impl Quota {
    /// Joins the WALs of `usage`, of which `writers` get new records.
    pub fn new(usage: Arc<Usage>, writers: u64) -> Self {
        let id = usage.next_id.fetch_add(1, Relaxed);
        Self { usage, id, writers }
    }

    /// Creates a quota for another WAL that shares the same limits.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.usage.clone(), self.writers)
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        self.usage
            .reports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports this WAL's `bytes`, and returns those of all WALs.
    pub(crate) fn total(&self, measure: Measure, bytes: u64) -> u64 {
        let mut reports = self.lock();
        let segments = Vec::new();
        let wals = reports.entry(measure).or_default();
        wals.insert(self.id, UsageReport { bytes, segments });
        wals.values().map(|wal| wal.bytes).sum()
    }

    /// The bytes that the other WALs have reported.
    pub(crate) fn others_bytes(&self, measure: &Measure) -> u64 {
        let reports = self.lock();
        let wals = reports.get(measure).into_iter().flatten();
        wals.filter(|(id, _)| **id != self.id)
            .map(|(_, wal)| wal.bytes)
            .sum()
    }

    /// Reports this WAL's `bytes` and `segments`. Returns how many bytes it may keep, so that
    /// all WALs together stay within `bytes_max`.
    pub(crate) fn allowance(
        &self,
        measure: Measure,
        bytes: u64,
        segments: Vec<(i64, u64)>,
        bytes_max: u64,
    ) -> u64 {
        let mut reports = self.lock();
        let wals = reports.entry(measure).or_default();
        wals.insert(self.id, UsageReport { bytes, segments });
        let mut total: u64 = wals.values().map(|wal| wal.bytes).sum();
        let mut left = Vec::from_iter(wals.iter().map(|(id, wal)| (*id, &wal.segments[..])));
        let mut kept = bytes;
        while total > bytes_max {
            left.retain(|(_, segments)| !segments.is_empty());
            let Some((id, segments)) = left.iter_mut().min_by_key(|(_, all)| all[0].0) else {
                break;
            };
            let (_, size) = segments[0];
            *segments = &segments[1..];
            total -= size;
            if *id == self.id {
                kept -= size;
            }
        }
        kept
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        for wals in self.lock().values_mut() {
            wals.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a WAL may keep of a limit of 100, if it has 10 bytes for each of these times.
    fn kept(wal: &Quota, times: std::ops::Range<i64>) -> u64 {
        let segments = Vec::from_iter(times.map(|at_ms| (at_ms, 10)));
        wal.allowance(Measure::Disk, 10 * segments.len() as u64, segments, 100)
    }

    #[test]
    fn one_wal_may_use_the_whole_limit_and_the_oldest_segments_of_all_go_first() {
        let large = Quota::new(Arc::default(), 64);
        let small = large.sibling();
        assert_eq!(kept(&large, 10..20), 100);
        assert_eq!(kept(&small, 20..22), 20);
        assert_eq!(kept(&large, 10..20), 80);
        // The response is the same whether or not the other WAL has deleted its part yet.
        assert_eq!(kept(&small, 0..2), 0);
        assert_eq!(kept(&large, 10..21), 100);
        assert_eq!(kept(&small, 0..0), 0);
        assert_eq!(kept(&large, 10..21), 100);
    }

    #[test]
    fn an_open_segment_counts_but_stays_and_a_closed_log_leaves_its_room() {
        let wal = Quota::default();
        let other = wal.sibling();
        assert_eq!(other.allowance(Measure::Disk, 150, Vec::new(), 100), 150);
        assert_eq!(kept(&wal, 0..3), 0);
        drop(other);
        assert_eq!(kept(&wal, 0..3), 30);
    }
}
