//! Presents this node's health: as metrics, and as the answer to `/api/v1/cluster/fitness`.

use super::adopted::Adopted;
use super::lateness::Room;
use super::losses::Losses;
use crate::control::endpoints::log_sender::LogFigures;
use crate::control::jobs::Jobs;
use crate::control::shards::{Shards, collect};
use ringscrape_api::cluster::fitness::{Cause, NodeFitness, Problem};
use ringscrape_metrics::table::*;
use ringscrape_metrics::{Exposition, ShardFigures};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::routing::Figures;
use ringscrape_shard::internal::series_limits::{self, LimitsMessage};
use ringscrape_shard::internal::{Message, Orphans};
use ringscrape_wal::cursor::orphans::remedy;
use std::collections::BTreeSet;

pub(super) const LOG_FAILS: &str = "cannot write its WAL";
/// With less free space than this, the WAL does not try to write again.
const FULL_BYTES: u64 = 1 << 20;

/// The health data of this node that the clustering code has. The shards have the rest.
#[derive(Default)]
pub(in crate::control) struct Condition {
    /// Each reason for giving up targets (the `cause` label), and whether it currently applies to
    /// this node.
    pub(super) causes: [(&'static str, bool); 5],
    pub(super) losses: Losses,
    pub(super) room: Room,
    pub(super) relayed: u64,
    pub(super) recent_crashes: usize,
    pub(super) slots_missed_by_restart: u64,
    pub(super) slots_missed_by_discovery: u64,
    /// The nodes whose unsent logs this node has adopted and is sending.
    pub(super) origins: Vec<String>,
    /// The counters and backlogs of the adopted logs, by endpoint.
    pub(in crate::control) adopted: LogFigures,
}

impl Condition {
    /// That of a process without a cluster.
    pub(in crate::control) fn alone(losses: Losses, room: Room, adopted: Option<&Adopted>) -> Self {
        Self {
            losses,
            room,
            origins: adopted.map(Adopted::origins).unwrap_or_default(),
            adopted: adopted.map(Adopted::figures).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Notes the time of new losses, so that they do not count as recent when first asked for.
    pub(in crate::control) fn note_losses(
        &self,
        figures: (&[ShardFigures], &[Vec<Figures>]),
        orphans: &Orphans,
    ) {
        let node = &mut NodeFitness::default();
        (self.losses).describe(node, figures, orphans, clock::monotonic_ms());
    }

    pub(in crate::control) fn write(&self, out: &mut Exposition) {
        for (cause, is_so) in self.causes {
            out.sample(&CLUSTER_UNFIT, &[("cause", cause)], u8::from(is_so).into());
        }
        out.sample(
            &WAL_LOST,
            &[("cause", "node_gone")],
            self.losses.abandoned() as f64,
        );
        out.sample(&CLUSTER_RELAYED, &[], self.relayed as f64);
        out.sample(&CLUSTER_LOGS_KEPT, &[], self.origins.len() as f64);
        out.sample(&CLUSTER_STRANDED, &[], self.losses.stranded());
        out.sample(&CLUSTER_CRASHES, &[], self.recent_crashes as f64);
        let missed = self.slots_missed_by_restart as f64;
        out.sample(&SLOTS_MISSED, &[("cause", "restart")], missed);
        let missed = self.slots_missed_by_discovery as f64;
        out.sample(&SLOTS_MISSED, &[("cause", "discovery")], missed);
    }

    /// Asks the shards for their part of the node's health data. The returned future gives `None`
    /// if a shard does not answer.
    pub(in crate::control) fn complete(
        self,
        (name, mut problems): (String, Vec<Problem>),
        shards: &Shards,
        jobs: &Jobs,
    ) -> impl Future<Output = Option<NodeFitness>> + Send + use<> {
        let conditions = collect(shards.ask_aside(Message::Condition));
        let figures = collect(shards.ask_aside(Message::Metrics));
        let shared = shards.shared().clone();
        let limits = |answer| Message::SeriesLimits(LimitsMessage::Figures(answer));
        let limits = collect(shards.ask_aside(limits));
        let empty = |job| Problem::new(Cause::EmptyJob, format!("finds no target of job {job}"));
        problems.extend(jobs.emptied().map(empty));
        async move {
            let mut node = NodeFitness::default();
            (node.name, node.adopted_logs) = (name, self.origins);
            node.is_unfit = self.causes.iter().any(|(_, is_so)| *is_so);
            let (conditions, free_bytes) = (conditions.await?, self.room.free_bytes().await);
            node.targets_down = conditions.iter().map(|shard| shard.targets_down).sum();
            if conditions.iter().any(|shard| shard.is_log_suspended) {
                problems.retain(|one| one.cause != Cause::Disk);
                let is_hung = conditions.iter().any(|shard| shard.is_log_stalled);
                problems.push(match free_bytes {
                    _ if is_hung => Problem::new(Cause::HungDisk, LOG_FAILS),
                    Some(..FULL_BYTES) => Problem::new(Cause::Disk, "has a full disk"),
                    _ => Problem::new(Cause::Disk, LOG_FAILS),
                });
            }
            if conditions.iter().any(|shard| shard.is_short_of_cpu) {
                let text = "scrapes its targets less often than configured";
                problems.push(Problem::new(Cause::Cpu, text));
            }
            if node.is_unfit && problems.iter().all(|one| one.is_warning) {
                let text = "writes its WAL again, and waits before it takes its targets back";
                let mut problem = Problem::new(Cause::Unfit, text);
                problem.is_warning = true;
                problems.push(problem);
            }
            let (shards, queues) = self.adopted.and(figures.await?);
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
            problems.extend(self.room.late(&shards, &queues, free_bytes));
            problems.extend(left_out(&limits.await?));
            problems.into_iter().for_each(|one| node.add(one));
            let parts = shards.iter().flat_map(|shard| &shard.endpoints);
            node.lag_ms = parts.map(|one| one.lag_ms).fold(0, u64::max);
            let now_ms = clock::monotonic_ms();
            (self.losses).describe(&mut node, (&shards, &queues), shared.orphans(), now_ms);
            Some(node)
        }
    }
}

/// One problem for each job and limit that leaves series out.
fn left_out(shards: &[series_limits::Figures]) -> impl Iterator<Item = Problem> {
    let targets = shards.iter().flat_map(|shard| &shard.targets);
    let jobs = targets.map(|(target, usage)| (&target.scrape_config.job_name, usage.key));
    let problem = |(job, key)| Problem::new(Cause::Series, format!("is at {key} in job {job}"));
    BTreeSet::from_iter(jobs).into_iter().map(problem)
}
