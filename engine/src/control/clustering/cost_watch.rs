//! Polls the shards for target costs (samples per second), and provides the costs that this node
//! publishes.

use crate::control::costs::{FIRST_POLL, Learner, POLL_INTERVAL, Poll, URGENT_POLL};
use crate::control::jobs::Jobs;
use crate::control::shards::{Shards, collect};
use crate::task;
use ringscrape_api::cluster::{Fleet, FleetTargets, refused_among};
use ringscrape_cluster::Timeline;
use ringscrape_cluster::member::HeavyTarget;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{CostReport, Message};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tracing::{error, info};

/// How often to log the targets for which no node has capacity.
const REFUSALS_INTERVAL: Duration = Duration::from_secs(60);

/// Polls the shards for target costs (samples per second) on a timer, and passes them to
/// [`Learner`], which decides what costs to publish and does no I/O itself.
pub(super) struct CostWatch {
    learner: Learner,
    /// `--cluster.samples-per-second-max`; 0 = no limit.
    budget: u32,
    /// When to poll the shards next.
    pub(super) due: Instant,
    refusals_due: Instant,
    sender: mpsc::Sender<Vec<CostReport>>,
    pub(super) reports: mpsc::Receiver<Vec<CostReport>>,
}

impl CostWatch {
    pub(super) fn new(budget: u32) -> Self {
        let (sender, reports) = mpsc::channel(1);
        Self {
            learner: Learner::default(),
            budget,
            due: Instant::now() + FIRST_POLL,
            refusals_due: Instant::now(),
            sender,
            reports,
        }
    }

    pub(super) fn to_publish(&self) -> Option<Arc<[HeavyTarget]>> {
        self.learner.published(self.budget)
    }

    /// Records the costs that other members publish. Polls the shards early if an expensive target
    /// has moved here.
    pub(super) fn observe(&mut self, timeline: &Timeline) {
        if self
            .learner
            .observe(timeline.me(), timeline.view_at(i64::MAX))
        {
            self.due = self.due.min(Instant::now() + URGENT_POLL);
        }
    }

    /// Polls the shards; their answers arrive in `reports`.
    pub(super) async fn ask_if_due(&mut self, shards: &Shards) {
        if Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + POLL_INTERVAL;
        let places = self.learner.asked();
        let question = |answer| Message::Costs(places.clone(), answer);
        let (asked, sender) = (shards.ask(question).await, self.sender.clone());
        task::spawn(async move {
            if let Some(reports) = collect(asked).await {
                // If an earlier poll's reports are still queued, drop these; one set is enough.
                let _ = sender.try_send(reports);
            }
        });
    }

    pub(super) fn learn(&mut self, reports: &[CostReport], timeline: &Timeline, jobs: &Jobs) {
        let poll = Poll {
            me: timeline.me(),
            view: timeline.view_at(i64::MAX),
            counts: &jobs.counts(),
            exists: &|(job, place)| jobs.has_place(job, place),
            budget: self.budget,
            now_ms: clock::now_ms(),
        };
        if self.learner.poll(reports, &poll) {
            info!(
                listed = self.learner.listed(),
                "target costs have changed; rebalancing the cluster"
            );
        }
    }

    /// Whether it is time to log the targets for which no node has capacity ([`log_refused`]). If
    /// so, restarts the interval.
    pub(super) fn take_refusal_check(&mut self, timeline: &Timeline) -> bool {
        let now = Instant::now();
        let is_due = self.refusals_due <= now && timeline.view_at(i64::MAX).has_budgets();
        if is_due {
            self.refusals_due = now + REFUSALS_INTERVAL;
        }
        is_due
    }
}

/// Logs the targets that fit within no node's limit of samples per second. Visits all targets, so
/// it uses a blocking thread.
pub(super) fn log_refused(fleet: Fleet, all: FleetTargets) {
    crate::task::blocking(move || {
        let (targets, first) = refused_among(&fleet, &all);
        if targets > 0 {
            error!(
                targets,
                first,
                "no node has room for some targets, so nobody scrapes them; add nodes or raise \
                 --cluster.samples-per-second-max"
            );
        }
    });
}
