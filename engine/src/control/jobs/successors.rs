//! Finds the targets that have gone, but whose series go on in another job, as after a renaming.
//!
//! The other job may discover its targets later, so they are looked for one scrape interval after
//! the removal. The shard writes the staleness markers no earlier than a tenth of one after that.

use super::{CHECKED_PER_TURN_MAX, Jobs};
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::Route;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A target whose series are to get staleness markers.
pub(super) struct Gone {
    pub(super) target: Arc<CompactTarget>,
    pub(super) route: Arc<Route>,
    /// How long it is still scraped.
    pub(super) left_ms: u64,
}

/// The targets that have gone, by the time at which to look for their successors.
#[derive(Default)]
pub(super) struct Successors(BTreeMap<Instant, Vec<Gone>>);

impl Successors {
    pub(super) fn expect(&mut self, all: Vec<Gone>) {
        let now = Instant::now();
        for gone in all {
            let wait_ms = gone.left_ms.saturating_add(gone.target.interval_ms);
            if let Some(due) = now.checked_add(Duration::from_millis(wait_ms)) {
                self.0.entry(due).or_default().push(gone);
            }
        }
    }

    /// Takes some of the targets that are first due.
    fn take_first(&mut self) -> Option<Vec<Gone>> {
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

    /// Checks the next targets that have gone, if any are left. Returns the keys of those whose
    /// labels another target has for the same endpoints.
    pub(in crate::control) fn take_continued(&mut self) -> Option<Vec<u64>> {
        let all = self.successors.take_first()?;
        // Jobs may be many, but few have targets with the same `job` label.
        let mut by_job_label = HashMap::new();
        let mut is_continued = |gone: &&Gone| {
            let labels = &gone.target.labels;
            let label = labels.get("job");
            let candidates = by_job_label.entry(label.to_owned()).or_insert_with(|| {
                let newest = self
                    .configured()
                    .filter_map(|job| Some((job, job.versions.last()?)));
                Vec::from_iter(newest.filter(|(_, version)| version.found.has_job_label(label)))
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
