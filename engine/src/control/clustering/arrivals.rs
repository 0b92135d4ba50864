//! Tells custody of the targets that come to this node, and lets it look them up in the jobs.

use super::Clustering;
use crate::control::jobs::{Change, Jobs};
use crate::control::shards::Shards;
use crate::task;
use ahash::AHashSet;
use ringscrape_assignment::Ending;
use ringscrape_cluster::fitness::unclaimed::{Loan, Owner};
use ringscrape_cluster::{Timeline, View};
use ringscrape_custody::{
    Arrival, Assigned, Catalog, Passage, handover_id, job_label, keys_and_jobs,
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
const ASSIGNED_KEPT_MS: u64 = 1_000;

/// What the control loop keeps from one handover to the next.
#[derive(Default)]
pub(super) struct Arrivals {
    /// With many jobs, the keys of this node's targets. They are used until `assigned_until_ms`.
    assigned: AHashSet<u64>,
    assigned_until_ms: u64,
    /// The scrapes that were missed because a target's owner had not found it.
    pub(super) slots_missed: u64,
}

struct Lookup<'a>(&'a Jobs, &'a mut Arrivals);

fn times_ms(scrapes: &[Arc<Scrape>]) -> impl Iterator<Item = i64> {
    scrapes.iter().map(|last| last.timestamp_ms)
}

impl Catalog for Lookup<'_> {
    fn has(&self, last: &Scrape) -> bool {
        let key = last.target.key;
        self.1.assigned.contains(&key) || self.0.has_target(key, job_label(last))
    }

    fn is_in_use(&self, key: u64) -> bool {
        self.0.is_in_use(key)
    }

    fn successor<'a>(&self, last: &Scrape, view: &'a View) -> Option<(u64, Option<&'a str>)> {
        let found =
            (self.0).with_labels(&Labels::from_pairs(last.target.series_labels().to_vec()))?;
        Some((found.key.0, view.owner_of(found.job, &found.spot)))
    }

    fn owners(&self, scrapes: &[Arc<Scrape>], view: &View) -> Vec<Owner> {
        self.0.owners(&keys_and_jobs(scrapes), view)
    }

    fn next_owners<'a>(&self, scrapes: &[Arc<Scrape>], of: &'a Timeline) -> Vec<Option<&'a str>> {
        (self.0).next_owners(&keys_and_jobs(scrapes), times_ms(scrapes), of)
    }

    fn loans(&self, scrapes: &[Arc<Scrape>]) -> Vec<Option<Loan>> {
        self.0.loans(&keys_and_jobs(scrapes))
    }

    fn count_missed(&mut self, all: &[Arc<Scrape>]) {
        self.1.slots_missed += self.0.slots_before_own(&keys_and_jobs(all), times_ms(all));
    }

    fn only_route(&self) -> Option<Arc<Route>> {
        self.0.only_route()
    }
}

/// Decodes last scrapes. Takes milliseconds for many targets, so it runs on a blocking thread.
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
    /// Takes the encoded last scrapes of incoming targets, which takes milliseconds. `confirm` is
    /// called later, so that it does not hold up the control loop.
    pub(super) async fn take_over(
        &mut self,
        (sender, passage): (&str, Passage),
        bytes: Vec<u8>,
        jobs: &Jobs,
        confirm: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        let id = handover_id(&bytes);
        let scrapes = match decode(sender, bytes).await {
            Ok(scrapes) => scrapes,
            Err(error) => return confirm(Err(error)),
        };
        if self.arrivals.assigned_until_ms <= clock::monotonic_ms() {
            let keys = (jobs.count() > JOBS_SEARCHED_MAX).then(|| jobs.assigned_keys().collect());
            self.arrivals.assigned = keys.unwrap_or_default();
            self.arrivals.assigned_until_ms = clock::monotonic_ms() + ASSIGNED_KEPT_MS;
        }
        let arrival = Arrival {
            sender: sender.to_owned(),
            id,
            passage,
            scrapes,
        };
        let (custodian, jobs) = (
            &self.serving.custodian,
            &mut Lookup(jobs, &mut self.arrivals),
        );
        let taken = custodian.call_all(|it, now| it.take_over(arrival, jobs, &self.timeline, now));
        custodian.reach_shards(None).await;
        task::spawn(async move {
            taken.await;
            confirm(Ok(()));
        });
    }

    /// Carries out `Effect::Settle`.
    pub(in crate::control) async fn settle(
        &mut self,
        shards: &Shards,
        jobs: &mut Jobs,
    ) -> Vec<Change> {
        let custodian = &self.serving.custodian;
        let lent = custodian.with(|custody, _| custody.take_lent());
        let room_bytes = shards.shared().budget.target_room_bytes();
        let mut changes = jobs.borrow(lent, room_bytes, clock::now_ms());
        let lookup = &mut Lookup(jobs, &mut self.arrivals);
        let needless = custodian.with(|custody, now| custody.settle(lookup, &self.timeline, now));
        custodian.reach_shards(None).await;
        changes.extend(jobs.give_back(&needless, clock::now_ms()));
        changes
    }

    /// Tells custody of `changes`, so that targets which come without a handover wait too. Call it
    /// before the shards get them.
    pub(in crate::control) async fn expect(&self, changes: &mut [Change], jobs: &Jobs) {
        let has_more = jobs.is_unfinished();
        self.serving.custodian.with(|custody, now| {
            for one in changes.iter_mut().flatten().flat_map(|(_, added)| added) {
                one.is_new =
                    one.is_new && !custody.had_other_owner(one.target.job, &one.target.spot, now);
            }
        });
        let all = || changes.iter().flatten();
        let removed = all().flat_map(|(removed, _)| removed);
        let removed = removed.map(|one| (one.key, one.series == Ending::Stale));
        let added = all().flat_map(|(_, added)| added).map(|one| Assigned {
            key: one.target.key.0,
            job: one.target.job,
            placement: one.target.spot,
            from_ms: one.slots.from_ms,
            slots: one.target.slots(),
            is_ending: one.slots.until.is_some(),
            is_after_crash: one.slots.after_crash,
        });
        if (self.serving.custodian)
            .with(|custody, now| custody.assign(removed, added, has_more, now))
        {
            self.serving.custodian.reach_shards(None).await;
        }
    }
}
