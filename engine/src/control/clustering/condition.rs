//! Presents this node's health: as metrics, and as the answer to `/api/v1/cluster/fitness`.

use super::adopted::Adopted;
use super::losses::Losses;
use crate::control::endpoints::log_sender::LogFigures;
use crate::control::shards::{Shards, collect};
use ringscrape_api::cluster::fitness::NodeFitness;
use ringscrape_metrics::table::*;
use ringscrape_metrics::{Exposition, ShardFigures};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::routing::Figures;
use ringscrape_shard::internal::{Message, Orphans};
use ringscrape_wal::cursor::orphans::remedy;

pub(super) const LOG_FAILS: &str =
    "cannot write its WAL: check its disk; a restart now loses what is only in memory";

/// The health data of this node that the clustering code has. The shards have the rest.
#[derive(Default)]
pub(in crate::control) struct Condition {
    /// Each reason for giving up targets (the `cause` label), and whether it currently applies to
    /// this node.
    pub(super) causes: [(&'static str, bool); 5],
    pub(super) losses: Losses,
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
    pub(in crate::control) fn alone(losses: Losses, adopted: Option<&Adopted>) -> Self {
        Self {
            losses,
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
        (name, problems): (String, Vec<String>),
        shards: &Shards,
    ) -> impl Future<Output = Option<NodeFitness>> + Send + use<> {
        let conditions = collect(shards.ask_aside(Message::Condition));
        let figures = collect(shards.ask_aside(Message::Metrics));
        let shared = shards.shared().clone();
        async move {
            let mut node = NodeFitness::default();
            (node.name, node.problems, node.adopted_logs) = (name, problems, self.origins);
            node.is_unfit = self.causes.iter().any(|(_, is_so)| *is_so);
            for shard in conditions.await? {
                node.targets_down += shard.targets_down;
                let is_named = node.problems.iter().any(|text| text.starts_with(LOG_FAILS));
                if shard.is_log_suspended && !is_named {
                    node.problems.push(LOG_FAILS.to_owned());
                }
            }
            if node.is_unfit && node.problems.is_empty() {
                let text = "writes its WAL again, and waits before it takes its targets back";
                node.warnings.push(text.to_owned());
            }
            let (shards, queues) = self.adopted.and(figures.await?);
            for (endpoint, samples) in shared.orphans().backlogs() {
                node.problems.push(format!(
                    "keeps {samples} unsent samples of a removed endpoint for a day: {}",
                    remedy(&endpoint)
                ));
            }
            let parts = shards.iter().flat_map(|shard| &shard.endpoints);
            node.lag_ms = parts.map(|one| one.lag_ms).fold(0, u64::max);
            let now_ms = clock::monotonic_ms();
            (self.losses).describe(&mut node, (&shards, &queues), shared.orphans(), now_ms);
            Some(node)
        }
    }
}
