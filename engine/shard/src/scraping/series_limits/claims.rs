//! Gives places back to the series that had them before a restart, if their record comes too late
//! for the target's first scrape.
//!
//! After all nodes were down, the first ones back scrape targets whose records are on the others'
//! disks, and give places anew. Each such record becomes a claim, which follows its target from
//! node to node until a scrape succeeds.

use super::COPY_KEPT_MS;
use crate::targets::{TargetEntry, Targets};
use ahash::AHashMap;
use ringscrape_scrape::admission::scarce_places_in;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// No further claim is passed on in one round once they have this many series.
const TAKEN_SERIES_MAX: u64 = 100_000;

/// The claims that wait for their target's next scrape, or to be passed on.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// By target key, each with its monotonic arrival time.
    pub(super) waiting: AHashMap<u64, (Arc<Scrape>, u64)>,
    /// No handover has carried on the places of a record from before this time.
    pub(super) interrupted_ms: Option<i64>,
}

impl Claims {
    /// Makes a claim of a target's last record of previous runs, if it may have been passed over.
    pub(crate) fn consider(&mut self, record: &Scrape, targets: &Targets, now_ms: u64) {
        let entry = targets.find(record.target.key).map(|index| &targets[index]);
        let is_late = entry.is_some_and(|entry| entry.last_scrape_ms().is_some());
        let is_older = (self.interrupted_ms).is_some_and(|at_ms| record.timestamp_ms < at_ms);
        if (is_late || is_older)
            && let Some(layout) = scarce_places_in(record)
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
            self.keep(Arc::new(claim), now_ms);
        }
    }

    /// Keeps a claim, unless there is a newer one for its target.
    pub(crate) fn keep(&mut self, claim: Arc<Scrape>, now_ms: u64) {
        let kept = self.waiting.get(&claim.target.key);
        if kept.is_none_or(|(kept, _)| kept.timestamp_ms < claim.timestamp_ms) {
            self.waiting.insert(claim.target.key, (claim, now_ms));
        }
    }

    /// Call this before each scrape.
    #[inline]
    pub(crate) fn apply(&mut self, entry: &mut TargetEntry) {
        if !self.waiting.is_empty()
            && let Some((claim, _)) = self.waiting.remove(&entry.target.key.0)
        {
            entry.state().claim_places(claim);
        }
    }

    /// Removes claims for targets that are not assigned here, up to [`TAKEN_SERIES_MAX`].
    pub(super) fn take_foreign(&mut self, targets: &Targets) -> Vec<Arc<Scrape>> {
        let (mut taken, mut series) = (Vec::new(), 0);
        self.waiting.retain(|key, (claim, _)| {
            let stays = series >= TAKEN_SERIES_MAX || targets.find(*key).is_some();
            if !stays {
                series += u64::from(claim.layout.len);
                taken.push(claim.clone());
            }
            stays
        });
        taken
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        (self.waiting).retain(|_, (_, came_ms)| now_ms.saturating_sub(*came_ms) < COPY_KEPT_MS);
    }
}
