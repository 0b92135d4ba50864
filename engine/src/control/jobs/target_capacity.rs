//! Holds back discovery updates whose new targets do not fit into the memory budget.
//!
//! The job keeps the targets that it has, and its update is tried again from time to time.

use super::update::DiscoveryUpdate;
use super::{Jobs, discovered};
use ringscrape_shard::internal::{Budget, REMEDY};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{error, info};

/// The approximate memory that a discovered target takes on every node, besides the text of its
/// labels.
pub(super) const DISCOVERED_TARGET_BYTES: u64 = 600;
/// The approximate extra memory that a target takes on the node that scrapes it, without its
/// series.
pub(super) const SCRAPED_TARGET_BYTES: u64 = 2_000;
/// At most this many targets of an update are relabelled to estimate its memory.
const SAMPLED_MAX: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Admits discovery updates according to the free memory, and keeps those that it holds back.
#[derive(Default)]
pub(super) struct TargetCapacity {
    budget: Arc<Budget>,
    /// In a cluster, it is not known in advance how many of the targets this node will scrape.
    is_clustered: bool,
    refused: BTreeMap<String, RefusedUpdate>,
    /// By job, the memory that was granted to updates which are still being relabelled.
    granted_bytes: BTreeMap<String, u64>,
    pub(super) retry_at: Option<Instant>,
}

struct RefusedUpdate {
    /// The update that is held back; `None` while it is being retried or once it is outdated.
    update: Option<DiscoveryUpdate>,
    /// How many more targets the update has than the job, before relabelling.
    added_targets: usize,
}

impl TargetCapacity {
    pub(super) fn new(is_clustered: bool, budget: Arc<Budget>) -> Self {
        Self {
            budget,
            is_clustered,
            refused: BTreeMap::new(),
            granted_bytes: BTreeMap::new(),
            retry_at: None,
        }
    }

    /// Returns a function that computes the memory left for new targets. Targets allocate most of
    /// their memory only at their first scrape, so resident memory alone would miss those just
    /// added.
    pub(super) fn free_bytes(&self) -> impl Fn(&Jobs) -> u64 + use<> {
        let budget = self.budget.clone();
        move |jobs| {
            let active_bytes =
                jobs.active_count() as u64 * (DISCOVERED_TARGET_BYTES + SCRAPED_TARGET_BYTES);
            budget
                .target_free_bytes()
                .min(budget.full_bytes().saturating_sub(active_bytes))
        }
    }

    /// Returns the update if its new targets fit into `free_bytes`, and otherwise holds it back.
    pub(super) fn admit(
        &mut self,
        update: DiscoveryUpdate,
        jobs: &mut Jobs,
        free_bytes: &dyn Fn(&Jobs) -> u64,
    ) -> Option<DiscoveryUpdate> {
        let (added, need_bytes) = self.estimate_growth(&update, jobs).unwrap_or_default();
        let job = update.job_name.clone();
        let was_refused = self.refused.remove(&job).is_some();
        let mut update = Some(update);
        self.release(&job);
        if need_bytes > 0
            && need_bytes + self.granted_bytes.values().sum::<u64>() > free_bytes(jobs)
        {
            if !was_refused {
                error!(
                    job,
                    new_targets = added,
                    "memory limit of {} reached: the job's new targets need {} MiB and are not \
                     scraped; discover fewer, drop some with `relabel_configs`, or {REMEDY}",
                    self.budget.limit(),
                    need_bytes.div_ceil(1 << 20),
                );
            }
            let update = update.take();
            self.refused.insert(
                job,
                RefusedUpdate {
                    update,
                    added_targets: added,
                },
            );
            self.retry_at
                .get_or_insert_with(|| Instant::now() + RETRY_INTERVAL);
        } else {
            if was_refused {
                info!(job, "the job's targets fit into memory again");
            }
            self.granted_bytes.insert(job, need_bytes);
        }
        let refused = self
            .refused
            .values()
            .map(|refused| refused.added_targets as u64);
        self.budget.set_targets_refused(refused.sum());
        update
    }

    /// Records that the job's admitted update has been relabelled.
    pub(super) fn release(&mut self, job: &str) {
        self.granted_bytes.remove(job);
    }

    /// Drops the held update of a job, because a newer one has arrived.
    pub(super) fn drop_outdated(&mut self, job: &str) {
        if let Some(refused) = self.refused.get_mut(job) {
            refused.update = None;
        }
    }

    /// Takes the updates that are held back, if it is time to try them again.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<DiscoveryUpdate> {
        if self.retry_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        let refused = self.refused.values_mut();
        refused
            .filter_map(|refused| refused.update.take())
            .collect()
    }

    /// How many targets an update adds before relabelling, and the memory that they need.
    fn estimate_growth(&self, update: &DiscoveryUpdate, jobs: &mut Jobs) -> Option<(usize, u64)> {
        let job = jobs
            .by_name_mut(&update.job_name)
            .filter(|job| !job.is_removed)?;
        let added = discovered(&update.groups).checked_sub(discovered(&job.groups))?;
        if added == 0 {
            return None;
        }
        let config = &job.version_for(update)?.config;
        let sample = ringscrape_target::sample(&update.groups, added.min(SAMPLED_MAX));
        let is_scraped_here = !(self.is_clustered && config.is_clustered);
        let fixed_bytes = DISCOVERED_TARGET_BYTES
            + if is_scraped_here {
                SCRAPED_TARGET_BYTES
            } else {
                0
            };
        let kept = ringscrape_target::targets(config, &sample).targets;
        let labels = kept.iter().flat_map(|target| target.labels.iter());
        let text_bytes: usize = labels.map(|(name, value)| name.len() + value.len()).sum();
        let sample_bytes = kept.len() as u64 * fixed_bytes + text_bytes as u64;
        let need_bytes = sample_bytes.saturating_mul(added as u64);
        Some((added, need_bytes.checked_div(discovered(&sample) as u64)?))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{configured, found};
    use super::*;
    use ringscrape_config::Config;

    fn jobs(rules: &str) -> Jobs {
        let text = format!("scrape_configs: [{{job_name: j, relabel_configs: [{rules}]}}]");
        let config = Config::parse("/r.yml".as_ref(), &text, &|_| None).expect("it is valid");
        let mut job = configured("j", None);
        job.config = config.scrape_configs[0].clone();
        let mut jobs = Jobs::new(1);
        jobs.apply(&[job], 0, 0);
        jobs
    }

    #[test]
    fn an_update_waits_until_its_new_targets_fit() {
        let mut jobs = jobs("");
        let mut capacity = TargetCapacity::new(false, Arc::default());
        jobs.update(found("j", 500), 0);
        assert!(capacity.admit(found("j", 500), &mut jobs, &|_| 0).is_some());
        assert!(
            capacity
                .admit(found("j", 600), &mut jobs, &|_| 1 << 20)
                .is_some()
        );
        assert!(
            capacity
                .admit(found("j", 1_000), &mut jobs, &|_| 1 << 20)
                .is_none()
        );
        let at = capacity.retry_at.unwrap();
        assert!(capacity.take_due(at - RETRY_INTERVAL).is_empty());
        let again = capacity.take_due(at).pop().unwrap();
        assert_eq!(discovered(&again.groups), 1_000);
        assert!(capacity.admit(again, &mut jobs, &|_| 2 << 20).is_some());
        assert!(capacity.refused.is_empty() && capacity.retry_at.is_none());
    }

    #[test]
    fn a_held_update_never_follows_a_newer_one() {
        let mut jobs = jobs("");
        let mut capacity = TargetCapacity::new(false, Arc::default());
        assert!(capacity.admit(found("j", 10), &mut jobs, &|_| 0).is_none());
        capacity.drop_outdated("j");
        assert!(capacity.take_due(capacity.retry_at.unwrap()).is_empty());
    }

    #[test]
    fn dropped_targets_and_those_of_other_nodes_need_less() {
        let fits = |rules, is_clustered| {
            let mut capacity = TargetCapacity::new(is_clustered, Arc::default());
            capacity
                .admit(found("j", 1_000), &mut jobs(rules), &|_| 1 << 20)
                .is_some()
        };
        assert!(!fits("", false));
        assert!(fits("", true));
        assert!(fits(
            "{source_labels: [__address__], regex: 'h1.*', action: keep}",
            false
        ));
    }
}
