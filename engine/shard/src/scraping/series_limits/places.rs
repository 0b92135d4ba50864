//! Lists the admitted series that other nodes should have a copy of, and keeps the copies that they
//! send. A node that takes over a crashed peer's target can then admit the same series.

use crate::targets::{TargetEntry, Targets};
use ahash::AHashMap;
use ringscrape_scrape::TargetState;
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::{Layout, Route, Target};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// A copy that its sender does not renew is dropped after this time.
pub const COPY_RETENTION_MS: u64 = 15 * 60_000;

/// The series of one target that its limit has admitted.
#[derive(Debug, Clone)]
pub struct AdmittedSeries {
    /// The target that exposes the series.
    pub target: Arc<CompactTarget>,
    /// The series, followed by the automatic ones.
    pub layout: Arc<Layout>,
    /// The time of the target's last scrape.
    pub timestamp_ms: i64,
}

impl AdmittedSeries {
    /// The admitted series of each clustered target that is near its limit.
    pub(super) fn near_limit(targets: &Targets) -> Vec<Self> {
        let of = |(_, entry): (usize, &TargetEntry)| {
            let layout = entry.admitted()?.series_to_preserve()?;
            let timestamp_ms = entry.last_scrape_ms()?;
            let has_left = entry.lifecycle.is_removed() || entry.lifecycle.is_past_last_slot();
            (entry.target.scrape_config.is_clustered && !has_left).then(|| Self {
                target: entry.target.clone(),
                layout: layout.clone(),
                timestamp_ms,
            })
        };
        targets.iter().filter_map(of).collect()
    }

    /// The admitted series as a scrape without values, which is how handovers carry them.
    pub fn to_scrape(&self) -> Arc<Scrape> {
        Arc::new(Scrape {
            target: Target::new(self.target.key.0, self.target.labels.to_pairs()),
            route: Route::new([]),
            timestamp_ms: self.timestamp_ms,
            layout: self.layout.clone(),
            values: Vec::new(),
            stale: Box::default(),
            sides: None,
        })
    }
}

/// Copies of the admitted series of other nodes' targets, with their monotonic arrival times, by
/// target key.
#[derive(Debug, Default)]
pub(crate) struct AdmittedCopies(pub(super) AHashMap<u64, (Arc<Scrape>, u64)>);

impl AdmittedCopies {
    pub(crate) fn keep(&mut self, copies: Vec<Arc<Scrape>>, now_ms: u64) {
        let by_key = |copy: Arc<Scrape>| (copy.target.key, (copy, now_ms));
        self.0.extend(copies.into_iter().map(by_key));
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0
            .retain(|_, (_, came_ms)| now_ms.saturating_sub(*came_ms) < COPY_RETENTION_MS);
    }

    /// Restores a target's admitted series from the copy before its first scrape, unless the target
    /// has inherited a scrape that is at least as new, from a handover or from the WAL.
    pub(crate) fn restore(&mut self, state: &mut TargetState, inherited_ms: Option<i64>) {
        if let Some((copy, _)) = self.0.remove(&state.target().key)
            && inherited_ms.is_none_or(|at_ms| at_ms < copy.timestamp_ms)
        {
            state.restore_admitted(&copy);
        }
    }
}
