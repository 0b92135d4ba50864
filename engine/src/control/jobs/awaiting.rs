//! Keeps track of the jobs whose new settings wait for their discovery sources, and ends a wait
//! that takes too long.

use super::Jobs;
use ringscrape_config::ScrapeConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::warn;

/// Discovery answers within a minute. But its answer can be held back, and each change of the
/// sources begins that minute again. Limits and credentials must not wait for good.
const WAIT_MAX: Duration = Duration::from_secs(75);

/// By job name, when the wait ends at the latest.
#[derive(Default)]
pub(super) struct Waits {
    ends: BTreeMap<String, Instant>,
    has_ended: bool,
}

impl Jobs {
    /// Records whether the job at `index` is waiting. Later changes do not extend a wait.
    pub(super) fn note_wait(&mut self, index: usize) {
        let (job, waits) = (&self.jobs[index], &mut self.waits);
        if job.awaited().is_some() {
            let end = waits.ends.entry(job.name.clone());
            end.or_insert_with(|| Instant::now() + WAIT_MAX);
        } else {
            waits.has_ended |= waits.ends.remove(&job.name).is_some();
        }
    }

    /// Completes when [`Jobs::end_waits`] has work to do.
    pub(in crate::control) fn wait_overdue(&self) -> impl Future<Output = ()> + use<> {
        let first = self.waits.ends.values().min().copied();
        async move {
            match first {
                Some(end) => tokio::time::sleep_until(end).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Applies the settings that have waited too long to the present groups. Returns the jobs to
    /// `reconcile`.
    pub(in crate::control) fn end_waits(&mut self, now: Instant, now_ms: i64) -> Vec<usize> {
        let overdue = self.waits.ends.iter().filter(|(_, end)| **end <= now);
        let mut touched = Vec::from_iter(overdue.map(|(name, _)| self.index[name]));
        for index in touched.clone() {
            let job = &mut self.jobs[index];
            warn!(
                job = job.name,
                "the job's new discovery has given no usable targets in {WAIT_MAX:?}; its new \
                 settings now apply to the old targets"
            );
            job.stop_waiting(now_ms);
            if let Some(config) = job.stored_in.clone() {
                touched.extend(self.limit(&config));
            }
            self.note_wait(index);
        }
        touched.sort_unstable();
        touched.dedup();
        self.note_versions(&touched);
        touched
    }

    /// `configs`, with the present settings in place of those that will have to wait.
    pub(in crate::control) fn without_awaited(
        &self,
        configs: &[Arc<ScrapeConfig>],
    ) -> Vec<Arc<ScrapeConfig>> {
        let present = |config: &ScrapeConfig| {
            let job = &self.jobs[*self.index.get(&config.job_name)?];
            let newest = job.versions.last().filter(|_| job.must_await(config))?;
            Some(&newest.config)
        };
        Vec::from_iter(
            configs
                .iter()
                .map(|one| present(one).unwrap_or(one).clone()),
        )
    }

    /// The settings of all jobs, if a wait has ended since the last call.
    pub(in crate::control) fn take_settings_after_wait(
        &mut self,
    ) -> Option<Vec<Arc<ScrapeConfig>>> {
        std::mem::take(&mut self.waits.has_ended).then(|| {
            let newest = self.configured().filter_map(|job| job.versions.last());
            newest.map(|one| one.config.clone()).collect()
        })
    }
}
