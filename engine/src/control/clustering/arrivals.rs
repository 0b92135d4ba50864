//! Tells `Custody` about the targets that move to this node, and lets it look them up in the jobs.

use super::Clustering;
use crate::control::jobs::{Change, Jobs};
use crate::control::shards::Shards;
use crate::task;
use ahash::AHashSet;
use ringscrape_assignment::Ending;
use ringscrape_cluster::fitness::unclaimed::{BorrowState, Owner};
use ringscrape_cluster::{Timeline, View};
use ringscrape_custody::{
    AssignedTarget, HandoverKind, IncomingHandover, TargetCatalog, handover_id, job_label,
    keys_and_jobs,
};
use ringscrape_model::labels::Labels;
use ringscrape_runtime::clock;
use ringscrape_wal::definition::Route;
use ringscrape_wal::handover;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;
use tracing::error;

/// With more jobs than this, searching all of them for each handed-over target would take too long.
const JOBS_SEARCHED_MAX: usize = 100;
const ASSIGNED_CACHE_TTL_MS: u64 = 1_000;

/// The state that the control loop keeps between incoming handovers.
#[derive(Default)]
pub(super) struct IncomingHandovers {
    /// A cache of the keys of this node's targets, valid until `assigned_until_ms`. It is only
    /// filled if there are more than `JOBS_SEARCHED_MAX` jobs.
    assigned_keys: AHashSet<u64>,
    assigned_until_ms: u64,
    /// The number of scrapes that were missed because a target's owner had not discovered it yet.
    pub(super) slots_missed: u64,
}

/// Gives `Custody` access to the targets of the jobs.
struct TargetLookup<'a>(&'a Jobs, &'a mut IncomingHandovers);

fn times_ms(scrapes: &[Arc<Scrape>]) -> impl Iterator<Item = i64> {
    scrapes.iter().map(|last| last.timestamp_ms)
}

impl TargetCatalog for TargetLookup<'_> {
    fn has_target(&self, last: &Scrape) -> bool {
        let key = last.target.key;
        self.1.assigned_keys.contains(&key) || self.0.has_target(key, job_label(last))
    }

    fn is_in_use(&self, key: u64) -> bool {
        self.0.is_target_in_use(key)
    }

    fn successor<'a>(&self, last: &Scrape, view: &'a View) -> Option<(u64, Option<&'a str>)> {
        let found = self
            .0
            .target_with_labels(&Labels::from_pairs(last.target.series_labels().to_vec()))?;
        Some((found.key.0, view.owner_of(found.job, &found.placement_key)))
    }

    fn owners(&self, scrapes: &[Arc<Scrape>], view: &View) -> Vec<Owner> {
        self.0.owners(&keys_and_jobs(scrapes), view)
    }

    fn next_owners_after<'a>(
        &self,
        after_ms: i64,
        scrapes: &[Arc<Scrape>],
        of: &'a Timeline,
    ) -> Vec<Option<&'a str>> {
        let times_ms = times_ms(scrapes).map(|at_ms| at_ms.max(after_ms));
        self.0.next_owners(&keys_and_jobs(scrapes), times_ms, of)
    }

    fn loans(&self, scrapes: &[Arc<Scrape>]) -> Vec<Option<BorrowState>> {
        self.0.loan_states(&keys_and_jobs(scrapes))
    }

    fn count_missed_slots(&mut self, all: &[Arc<Scrape>]) {
        self.1.slots_missed += self
            .0
            .slots_missed_in_handover(&keys_and_jobs(all), times_ms(all));
    }

    fn common_route(&self) -> Option<Arc<Route>> {
        self.0.common_route()
    }
}

/// Decodes the payload of a handover, which is the last scrape of each target. That takes
/// milliseconds for many targets, so it runs on a blocking thread.
pub(super) async fn decode(from: &str, bytes: Vec<u8>) -> Result<Vec<Arc<Scrape>>, String> {
    match task::blocking(move || handover::decode(&bytes)).await {
        Ok(Ok(scrapes)) => Ok(scrapes.into_iter().map(Arc::new).collect()),
        Ok(Err(error)) => {
            error!(node = from, %error, "cannot decode a handover from another node");
            Err(error.to_string())
        }
        Err(_) => Err("this node is stopping".to_owned()),
    }
}

impl Clustering {
    /// Accepts a handover, whose `bytes` encode the last scrape of each incoming target. `confirm`
    /// is called from a task once `Custody` has finished, so that the control loop need not wait.
    pub(super) async fn take_over(
        &mut self,
        sender: &str,
        passage: HandoverKind,
        bytes: Vec<u8>,
        jobs: &Jobs,
        confirm: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        let id = handover_id(&bytes);
        let scrapes = match decode(sender, bytes).await {
            Ok(scrapes) => scrapes,
            Err(error) => return confirm(Err(error)),
        };
        if self.incoming.assigned_until_ms <= clock::monotonic_ms() {
            let keys = (jobs.count() > JOBS_SEARCHED_MAX).then(|| jobs.assigned_keys().collect());
            self.incoming.assigned_keys = keys.unwrap_or_default();
            self.incoming.assigned_until_ms = clock::monotonic_ms() + ASSIGNED_CACHE_TTL_MS;
        }
        let arrival = IncomingHandover {
            sender: sender.to_owned(),
            id,
            kind: passage,
            scrapes,
        };
        let custodian = &self.request_handler.custodian;
        let jobs = &mut TargetLookup(jobs, &mut self.incoming);
        let taken = custodian
            .call_all(|custody, now| custody.take_over(arrival, jobs, &self.timeline, now));
        custodian.flush_to_shards(None).await;
        task::spawn(async move {
            taken.await;
            confirm(Ok(()));
        });
    }

    /// Lets `Custody` proceed with handed-over targets that this node has not discovered, after
    /// peers have responded about them. Adds the targets borrowed from their previous owners to the
    /// jobs, and removes those that are no longer needed.
    pub(in crate::control) async fn resolve_unclaimed(
        &mut self,
        shards: &Shards,
        jobs: &mut Jobs,
    ) -> Vec<Change> {
        let custodian = &self.request_handler.custodian;
        let lent = custodian.with(|custody, _| custody.take_lent_targets());
        let free_bytes = shards.shared().budget.target_free_bytes();
        let mut changes = jobs.add_borrowed(lent, free_bytes, clock::now_ms());
        let lookup = &mut TargetLookup(jobs, &mut self.incoming);
        let needless =
            custodian.with(|custody, now| custody.resolve_unclaimed(lookup, &self.timeline, now));
        custodian.flush_to_shards(None).await;
        changes.extend(jobs.drop_borrowed(&needless, clock::now_ms()));
        changes
    }

    /// Tells `Custody` which targets `changes` add and remove, so that targets which arrive without
    /// a handover also wait for older samples. Call it before the shards get the changes.
    pub(in crate::control) async fn note_assignments(&self, changes: &mut [Change], jobs: &Jobs) {
        let has_more = jobs.is_unfinished();
        self.request_handler.custodian.with(|custody, now| {
            for assignment in changes.iter_mut().flatten().flat_map(|(_, added)| added) {
                assignment.is_new = assignment.is_new
                    && !custody.had_other_owner(
                        assignment.target.job,
                        &assignment.target.placement_key,
                        now,
                    );
            }
        });
        let all = || changes.iter().flatten();
        let removed = all().flat_map(|(removed, _)| removed);
        let removed = removed.map(|removal| (removal.key, removal.series == Ending::Stale));
        let added = all()
            .flat_map(|(_, added)| added)
            .map(|assignment| AssignedTarget {
                key: assignment.target.key.0,
                job: assignment.target.job,
                placement: assignment.target.placement_key,
                from_ms: assignment.slots.from_ms,
                slots: assignment.target.slots(),
                is_ending: assignment.slots.until.is_some(),
                is_after_crash: assignment.slots.after_crash,
            });
        if self
            .request_handler
            .custodian
            .with(|custody, now| custody.assign(removed, added, has_more, now))
        {
            self.request_handler.custodian.flush_to_shards(None).await;
        }
    }
}
