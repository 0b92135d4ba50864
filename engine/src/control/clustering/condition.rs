//! Presents this node's health: as metrics, and as the response to `/api/v1/cluster/fitness`.

use super::adopted::AdoptedWals;
use super::lateness::BacklogLimits;
use super::losses::LossTracker;
use crate::control::endpoints::wal_sender::WalStats;
use crate::control::jobs::Jobs;
use crate::control::shards::{Shards, collect};
use ringscrape_api::cluster::fitness::{Cause, NodeFitness, Problem};
use ringscrape_metrics::table::*;
use ringscrape_metrics::{Exposition, ShardStats};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::routing::RoutedQueueStats;
use ringscrape_shard::internal::series_limits::{self, LimitsMessage};
use ringscrape_shard::internal::{Message, Orphans};
use ringscrape_wal::cursor::orphans::remedy;
use std::collections::BTreeSet;

pub(super) const WAL_FAILURE_TEXT: &str = "cannot write its WAL";
/// With less free space than this, the WAL does not try to write again.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The part of this node's health data that the clustering code holds. The shards hold the rest.
#[derive(Default)]
pub(in crate::control) struct Condition {
    /// Each reason for giving up targets (the `cause` label), and whether it currently applies to
    /// this node.
    pub(super) unfit_causes: [(&'static str, bool); 5],
    pub(super) losses: LossTracker,
    pub(super) backlog_limits: BacklogLimits,
    pub(super) requests_relayed: u64,
    pub(super) recent_crashes: usize,
    pub(super) slots_missed_by_restart: u64,
    pub(super) slots_missed_by_discovery: u64,
    /// The nodes whose unsent WALs this node has adopted and is sending.
    pub(super) adopted_from: Vec<String>,
    /// The counters and backlogs of the adopted WALs, by endpoint.
    pub(in crate::control) adopted_stats: WalStats,
}

impl Condition {
    /// The health data of a process without a cluster.
    pub(in crate::control) fn standalone(
        losses: LossTracker,
        backlog_limits: BacklogLimits,
        adopted: Option<&AdoptedWals>,
    ) -> Self {
        Self {
            losses,
            backlog_limits,
            adopted_from: adopted.map(AdoptedWals::origin_nodes).unwrap_or_default(),
            adopted_stats: adopted.map(AdoptedWals::stats).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Records when the loss counters rise. Otherwise an old loss would count as recent when the
    /// node's health is first requested.
    pub(in crate::control) fn note_losses(
        &self,
        stats: (&[ShardStats], &[Vec<RoutedQueueStats>]),
        orphans: &Orphans,
    ) {
        let node = &mut NodeFitness::default();
        self.losses
            .add_to_report(node, stats.0, stats.1, orphans, clock::monotonic_ms());
    }

    pub(in crate::control) fn write_metrics(&self, out: &mut Exposition) {
        for (cause, is_so) in self.unfit_causes {
            out.sample(&CLUSTER_UNFIT, &[("cause", cause)], u8::from(is_so).into());
        }
        out.sample(
            &WAL_LOST,
            &[("cause", "node_gone")],
            self.losses.abandoned_samples() as f64,
        );
        out.sample(&CLUSTER_RELAYED, &[], self.requests_relayed as f64);
        out.sample(&CLUSTER_WALS_KEPT, &[], self.adopted_from.len() as f64);
        out.sample(&CLUSTER_STRANDED, &[], self.losses.stranded_samples());
        out.sample(&CLUSTER_CRASHES, &[], self.recent_crashes as f64);
        let missed = self.slots_missed_by_restart as f64;
        out.sample(&SLOTS_MISSED, &[("cause", "restart")], missed);
        let missed = self.slots_missed_by_discovery as f64;
        out.sample(&SLOTS_MISSED, &[("cause", "discovery")], missed);
    }

    /// Adds the shards' part of the node's health data. The returned future gives `None` if a shard
    /// does not respond.
    pub(in crate::control) fn with_shard_health(
        self,
        (name, mut problems): (String, Vec<Problem>),
        shards: &Shards,
        jobs: &Jobs,
    ) -> impl Future<Output = Option<NodeFitness>> + Send + use<> {
        let conditions = collect(shards.ask_unordered(Message::Condition));
        let stats = collect(shards.ask_unordered(Message::Metrics));
        let shared = shards.shared().clone();
        let limits = |reply| Message::SeriesLimits(LimitsMessage::Stats(reply));
        let limits = collect(shards.ask_unordered(limits));
        let empty = |job| Problem::new(Cause::EmptyJob, format!("finds no target of job {job}"));
        problems.extend(jobs.emptied_jobs().map(empty));
        async move {
            let mut node = NodeFitness::default();
            node.name = name;
            node.adopted_logs = self.adopted_from;
            node.is_unfit = self.unfit_causes.iter().any(|(_, is_so)| *is_so);
            let conditions = conditions.await?;
            let free_bytes = self.backlog_limits.free_bytes().await;
            node.targets_down = conditions.iter().map(|shard| shard.targets_down).sum();
            if conditions.iter().any(|shard| shard.is_wal_suspended) {
                problems.retain(|problem| problem.cause != Cause::Disk);
                let is_hung = conditions.iter().any(|shard| shard.is_wal_stalled);
                problems.push(match free_bytes {
                    _ if is_hung => Problem::new(Cause::HungDisk, WAL_FAILURE_TEXT),
                    Some(..FREE_BYTES_MIN) => Problem::new(Cause::Disk, "has a full disk"),
                    _ => Problem::new(Cause::Disk, WAL_FAILURE_TEXT),
                });
            }
            if conditions.iter().any(|shard| shard.is_short_of_cpu) {
                let text = "scrapes its targets less often than configured";
                problems.push(Problem::new(Cause::Cpu, text));
            }
            if node.is_unfit && problems.iter().all(|problem| problem.is_warning) {
                let text = "writes its WAL again, and waits before it takes its targets back";
                let mut problem = Problem::new(Cause::Unfit, text);
                problem.is_warning = true;
                problems.push(problem);
            }
            let (shards, queues) = self.adopted_stats.merge_with_own(stats.await?);
            for (endpoint, samples) in shared.orphans().backlogs() {
                let text = format!(
                    "keeps {samples} unsent samples of a removed endpoint for a day: {}",
                    remedy(&endpoint)
                );
                problems.push(Problem::new(Cause::Orphan, text));
            }
            if let count @ 1.. = shared.budget.targets_refused() {
                let text = format!("has no memory for {count} targets");
                problems.push(Problem::new(Cause::Unscraped, text));
            }
            problems.extend(
                self.backlog_limits
                    .lag_problems(&shards, &queues, free_bytes),
            );
            problems.extend(series_limit_problems(&limits.await?));
            problems.into_iter().for_each(|problem| node.add(problem));
            let parts = shards.iter().flat_map(|shard| &shard.endpoints);
            node.lag_ms = parts.map(|stats| stats.lag_ms).fold(0, u64::max);
            let now_ms = clock::monotonic_ms();
            self.losses
                .add_to_report(&mut node, &shards, &queues, shared.orphans(), now_ms);
            Some(node)
        }
    }
}

/// Returns one problem for each job and series limit that causes series to be dropped.
fn series_limit_problems(
    shards: &[series_limits::SeriesLimitStats],
) -> impl Iterator<Item = Problem> {
    let targets = shards.iter().flat_map(|shard| &shard.targets);
    let jobs = targets.map(|(target, usage)| (&target.scrape_config.job_name, usage.key));
    let problem = |(job, key)| Problem::new(Cause::Series, format!("is at {key} in job {job}"));
    BTreeSet::from_iter(jobs).into_iter().map(problem)
}
