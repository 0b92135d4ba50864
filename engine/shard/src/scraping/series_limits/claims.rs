//! Readmits the series that a target's limit had admitted before a restart, if the record that
//! lists them comes too late for the target's first scrape.
//!
//! After all nodes were down, the first nodes to return scrape targets whose records are on other
//! nodes' disks, and admit series from scratch. Each such record becomes a *claim*, which follows
//! its target from node to node until a scrape succeeds.

use super::COPY_RETENTION_MS;
use crate::targets::{TargetEntry, Targets};
use ahash::AHashMap;
use ringscrape_scrape::admission::series_to_preserve_in;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// No further claim is passed to other nodes in one round once the claims have this many series.
const FORWARDED_SERIES_MAX: u64 = 100_000;

/// The claims that wait for their target's next scrape, or to be passed on.
#[derive(Debug, Default)]
pub(crate) struct AdmissionClaims {
    /// The claims by target key, each with its monotonic arrival time.
    pub(super) waiting: AHashMap<u64, (Arc<Scrape>, u64)>,
    /// When the cluster resumed scraping after all nodes were down. The admitted series of older
    /// records have not been passed on by any handover.
    pub(super) interrupted_ms: Option<i64>,
}

impl AdmissionClaims {
    /// Turns a target's last record of previous runs into a claim, if the target may have been
    /// scraped since without that record.
    pub(crate) fn add_if_missed(&mut self, record: &Scrape, targets: &Targets, now_ms: u64) {
        let entry = targets.find(record.target.key).map(|index| &targets[index]);
        let is_late = entry.is_some_and(|entry| entry.last_scrape_ms().is_some());
        let is_older = self
            .interrupted_ms
            .is_some_and(|at_ms| record.timestamp_ms < at_ms);
        if (is_late || is_older)
            && let Some(layout) = series_to_preserve_in(record)
        {
            let claim = Scrape {
                target: record.target.clone(),
                route: Route::new([]),
                timestamp_ms: record.timestamp_ms,
                layout,
                values: Vec::new(),
                stale: Box::default(),
                sides: None,
            };
            self.insert(Arc::new(claim), now_ms);
        }
    }

    /// Keeps a claim, unless there is a newer one for its target.
    pub(crate) fn insert(&mut self, claim: Arc<Scrape>, now_ms: u64) {
        let kept = self.waiting.get(&claim.target.key);
        if kept.is_none_or(|(kept, _)| kept.timestamp_ms < claim.timestamp_ms) {
            self.waiting.insert(claim.target.key, (claim, now_ms));
        }
    }

    /// Passes a waiting claim to its target. Call this before each scrape.
    #[inline]
    pub(crate) fn apply(&mut self, entry: &mut TargetEntry) {
        if !self.waiting.is_empty()
            && let Some((claim, _)) = self.waiting.remove(&entry.target.key.0)
        {
            entry.state().prioritise_series(claim);
        }
    }

    /// Removes claims for targets that are not assigned here, up to [`FORWARDED_SERIES_MAX`].
    pub(super) fn take_foreign(&mut self, targets: &Targets) -> Vec<Arc<Scrape>> {
        let mut taken = Vec::new();
        let mut series = 0;
        self.waiting.retain(|key, (claim, _)| {
            let stays = series >= FORWARDED_SERIES_MAX || targets.find(*key).is_some();
            if !stays {
                series += u64::from(claim.layout.len);
                taken.push(claim.clone());
            }
            stays
        });
        taken
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.waiting
            .retain(|_, (_, came_ms)| now_ms.saturating_sub(*came_ms) < COPY_RETENTION_MS);
    }
}
