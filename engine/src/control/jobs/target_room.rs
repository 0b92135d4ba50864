//! Holds back discovery updates whose new targets do not fit into the memory budget.
//!
//! The job keeps the targets that it has, and its update is tried again from time to time.

use super::update::Update;
use super::{Jobs, discovered};
use ringscrape_shard::internal::{Budget, REMEDY};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{error, info};

/// About what a target takes on every node, besides the text of its labels.
pub(super) const KNOWN_BYTES: u64 = 600;
/// About what it takes in addition on the node that scrapes it, without its series.
pub(super) const SCRAPED_BYTES: u64 = 2_000;
/// At most this many targets of an update are relabelled to estimate its memory.
const SAMPLED_MAX: usize = 256;
const RETRY: Duration = Duration::from_secs(10);

/// The updates that are held back, by job.
#[derive(Default)]
pub(super) struct TargetRoom {
    budget: Arc<Budget>,
    /// In a cluster, it is not known in advance how many of the targets this node will scrape.
    is_clustered: bool,
    refused: BTreeMap<String, Refused>,
    /// By job, the memory that was granted to updates which are still being relabelled.
    granted: BTreeMap<String, u64>,
    pub(super) retry_at: Option<Instant>,
}

struct Refused {
    /// `None` while it is being tried again.
    update: Option<Update>,
    /// How many more targets it has than the job, before relabelling.
    added: usize,
}

impl TargetRoom {
    pub(super) fn new(is_clustered: bool, budget: Arc<Budget>) -> Self {
        Self {
            budget,
            is_clustered,
            refused: BTreeMap::new(),
            granted: BTreeMap::new(),
            retry_at: None,
        }
    }

    /// The memory left for new targets. Targets take most of theirs only at their first scrape, so
    /// resident memory alone would miss those that were just added.
    pub(super) fn room_bytes(&self) -> impl Fn(&Jobs) -> u64 + use<> {
        let budget = self.budget.clone();
        move |jobs| {
            let active_bytes = jobs.active_count() as u64 * (KNOWN_BYTES + SCRAPED_BYTES);
            budget
                .target_room_bytes()
                .min(budget.full_bytes().saturating_sub(active_bytes))
        }
    }

    /// Returns the update if its new targets fit into `room_bytes`, and otherwise keeps it.
    pub(super) fn admit(
        &mut self,
        update: Update,
        jobs: &mut Jobs,
        room_bytes: &dyn Fn(&Jobs) -> u64,
    ) -> Option<Update> {
        let (added, need_bytes) = self.need(&update, jobs).unwrap_or_default();
        let job = update.job_name.clone();
        let was_refused = self.refused.remove(&job).is_some();
        let mut update = Some(update);
        self.release(&job);
        if need_bytes > 0 && need_bytes + self.granted.values().sum::<u64>() > room_bytes(jobs) {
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
            self.refused.insert(job, Refused { update, added });
            self.retry_at.get_or_insert_with(|| Instant::now() + RETRY);
        } else {
            if was_refused {
                info!(job, "the job's targets fit into memory again");
            }
            self.granted.insert(job, need_bytes);
        }
        let refused = self.refused.values().map(|one| one.added as u64);
        self.budget.set_targets_refused(refused.sum());
        update
    }

    /// Records that the job's admitted update has been relabelled.
    pub(super) fn release(&mut self, job: &str) {
        self.granted.remove(job);
    }

    /// Drops the held update of a job, because a newer one has arrived.
    pub(super) fn outdate(&mut self, job: &str) {
        if let Some(refused) = self.refused.get_mut(job) {
            refused.update = None;
        }
    }

    /// Takes the updates that are held back, if it is time to try them again.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Update> {
        if self.retry_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        let refused = self.refused.values_mut();
        refused.filter_map(|one| one.update.take()).collect()
    }

    /// How many targets an update adds before relabelling, and the memory that they need.
    fn need(&self, update: &Update, jobs: &mut Jobs) -> Option<(usize, u64)> {
        let job = jobs.named(&update.job_name).filter(|job| !job.is_removed)?;
        let added = discovered(&update.groups).checked_sub(discovered(&job.groups))?;
        if added == 0 {
            return None;
        }
        let config = &job.version_for(update)?.config;
        let sample = ringscrape_target::sample(&update.groups, added.min(SAMPLED_MAX));
        let is_scraped_here = !(self.is_clustered && config.is_clustered);
        let fixed_bytes = KNOWN_BYTES + if is_scraped_here { SCRAPED_BYTES } else { 0 };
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
        let (mut jobs, mut room) = (jobs(""), TargetRoom::new(false, Arc::default()));
        jobs.update(found("j", 500), 0);
        assert!(room.admit(found("j", 500), &mut jobs, &|_| 0).is_some());
        assert!(
            room.admit(found("j", 600), &mut jobs, &|_| 1 << 20)
                .is_some()
        );
        assert!(
            room.admit(found("j", 1_000), &mut jobs, &|_| 1 << 20)
                .is_none()
        );
        let at = room.retry_at.unwrap();
        assert!(room.take_due(at - RETRY).is_empty());
        let again = room.take_due(at).pop().unwrap();
        assert_eq!(discovered(&again.groups), 1_000);
        assert!(room.admit(again, &mut jobs, &|_| 2 << 20).is_some());
        assert!(room.refused.is_empty() && room.retry_at.is_none());
    }

    #[test]
    fn a_held_update_never_follows_a_newer_one() {
        let (mut jobs, mut room) = (jobs(""), TargetRoom::new(false, Arc::default()));
        assert!(room.admit(found("j", 10), &mut jobs, &|_| 0).is_none());
        room.outdate("j");
        assert!(room.take_due(room.retry_at.unwrap()).is_empty());
    }

    #[test]
    fn dropped_targets_and_those_of_other_nodes_need_less() {
        let fits = |rules, is_clustered| {
            let mut room = TargetRoom::new(is_clustered, Arc::default());
            room.admit(found("j", 1_000), &mut jobs(rules), &|_| 1 << 20)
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
