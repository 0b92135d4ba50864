//! Finds removed targets whose series continue in another job, as when a job is renamed, so that
//! they get no staleness markers.
//!
//! The other job may discover its targets later, so the search happens one scrape interval after
//! the removal. The shard waits at least another tenth of an interval before it writes the markers.

use super::{CHECKED_PER_TURN_MAX, Jobs};
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::Route;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A removed target whose series will get staleness markers unless another target continues them.
pub(super) struct RemovedTarget {
    pub(super) target: Arc<CompactTarget>,
    pub(super) route: Arc<Route>,
    /// How much longer the target is scraped.
    pub(super) remaining_ms: u64,
}

/// The removed targets, by the time at which to look for other targets that continue their series.
#[derive(Default)]
pub(super) struct SuccessorChecks(BTreeMap<Instant, Vec<RemovedTarget>>);

impl SuccessorChecks {
    pub(super) fn schedule(&mut self, all: Vec<RemovedTarget>) {
        let now = Instant::now();
        for gone in all {
            let wait_ms = gone.remaining_ms.saturating_add(gone.target.interval_ms);
            if let Some(due) = now.checked_add(Duration::from_millis(wait_ms)) {
                self.0.entry(due).or_default().push(gone);
            }
        }
    }

    /// Takes a batch of the targets that are due first.
    fn take_batch(&mut self) -> Option<Vec<RemovedTarget>> {
        let mut first = self.0.first_entry()?;
        Some(
            match first.get().len().saturating_sub(CHECKED_PER_TURN_MAX) {
                0 => first.remove(),
                rest => first.get_mut().split_off(rest),
            },
        )
    }
}

impl Jobs {
    /// Completes when it is time for [`Jobs::take_continued`].
    pub(in crate::control) fn successors_due(&self) -> impl Future<Output = ()> + use<> {
        let first = self.successors.0.keys().next().copied();
        async move {
            match first {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Checks the next batch of removed targets, if any are left. Returns the keys of those whose
    /// series continue, because another target has the same labels and endpoints.
    pub(in crate::control) fn take_continued(&mut self) -> Option<Vec<u64>> {
        let all = self.successors.take_batch()?;
        // Jobs may be many, but few have targets with the same `job` label.
        let mut by_job_label = HashMap::new();
        let mut is_continued = |gone: &&RemovedTarget| {
            let labels = &gone.target.labels;
            let label = labels.get("job");
            let candidates = by_job_label.entry(label.to_owned()).or_insert_with(|| {
                let newest = self
                    .configured()
                    .filter_map(|job| Some((job, job.versions.last()?)));
                Vec::from_iter(newest.filter(|(_, version)| version.targets.has_job_label(label)))
            });
            candidates.iter().any(|(job, version)| {
                let successor = version.with_labels(labels);
                successor.is_some_and(|successor| successor.key != gone.target.key)
                    && job.route.endpoints == gone.route.endpoints
            })
        };
        let continued = all.iter().filter(&mut is_continued);
        Some(continued.map(|gone| gone.target.key.0).collect())
    }
}
