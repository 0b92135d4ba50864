//! Polls the shards for target costs (samples per second), and provides the costs that this node
//! publishes.

use crate::control::costs::{
    CostEstimator, FIRST_POLL_DELAY, POLL_INTERVAL, PollContext, URGENT_POLL_DELAY,
};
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
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Polls the shards for target costs (samples per second) on a timer, and passes them to
/// [`CostEstimator`], which decides what costs to publish and does no I/O itself.
pub(super) struct CostPoller {
    learner: CostEstimator,
    /// `--cluster.samples-per-second-max`; 0 = no limit.
    budget_samples_per_s: u32,
    /// When to poll the shards next.
    pub(super) next_poll: Instant,
    next_refusal_check: Instant,
    sender: mpsc::Sender<Vec<CostReport>>,
    pub(super) reports: mpsc::Receiver<Vec<CostReport>>,
}

impl CostPoller {
    pub(super) fn new(budget: u32) -> Self {
        let (sender, reports) = mpsc::channel(1);
        Self {
            learner: CostEstimator::default(),
            budget_samples_per_s: budget,
            next_poll: Instant::now() + FIRST_POLL_DELAY,
            next_refusal_check: Instant::now(),
            sender,
            reports,
        }
    }

    pub(super) fn costs_to_publish(&self) -> Option<Arc<[HeavyTarget]>> {
        self.learner.published(self.budget_samples_per_s)
    }

    /// Records the costs that other members publish. Polls the shards early if an expensive target
    /// has moved here.
    pub(super) fn observe(&mut self, timeline: &Timeline) {
        if self
            .learner
            .observe(timeline.me(), timeline.view_at(i64::MAX))
        {
            self.next_poll = self.next_poll.min(Instant::now() + URGENT_POLL_DELAY);
        }
    }

    /// Polls the shards; their responses arrive in `reports`.
    pub(super) async fn poll_if_due(&mut self, shards: &Shards) {
        if Instant::now() < self.next_poll {
            return;
        }
        self.next_poll = Instant::now() + POLL_INTERVAL;
        let places = self.learner.keys_to_report();
        let request = |reply| Message::Costs(places.clone(), reply);
        let asked = shards.ask(request).await;
        let sender = self.sender.clone();
        task::spawn(async move {
            if let Some(reports) = collect(asked).await {
                // If an earlier poll's reports are still queued, drop these; one set is enough.
                let _ = sender.try_send(reports);
            }
        });
    }

    pub(super) fn learn(&mut self, reports: &[CostReport], timeline: &Timeline, jobs: &Jobs) {
        let poll = PollContext {
            me: timeline.me(),
            view: timeline.view_at(i64::MAX),
            target_counts: &jobs.target_counts(),
            exists: &|(job, place)| jobs.has_target_at(job, place),
            budget_samples_per_s: self.budget_samples_per_s,
            now_ms: clock::now_ms(),
        };
        if self.learner.poll(reports, &poll) {
            info!(
                listed = self.learner.heavy_count(),
                "target costs have changed; rebalancing the cluster"
            );
        }
    }

    /// Whether it is time to log the targets for which no node has capacity
    /// ([`log_refused_targets`]). If so, restarts the interval.
    pub(super) fn take_refusal_check(&mut self, timeline: &Timeline) -> bool {
        let now = Instant::now();
        let is_due = self.next_refusal_check <= now && timeline.view_at(i64::MAX).has_budgets();
        if is_due {
            self.next_refusal_check = now + REFUSAL_LOG_INTERVAL;
        }
        is_due
    }
}

/// Logs the targets that fit within no node's limit of samples per second. Visits all targets, so
/// it uses a blocking thread.
pub(super) fn log_refused_targets(fleet: Fleet, all: FleetTargets) {
    crate::task::blocking(move || {
        let (targets, first) = refused_among(&fleet, &all);
        if targets > 0 {
            error!(
                targets,
                first,
                "no node has capacity for some targets, so nobody scrapes them; add nodes or raise \
                 --cluster.samples-per-second-max"
            );
        }
    });
}
