//! The HTTP API and web UI of a node.
//!
//! Probes are answered on the network thread, and all else where `work` runs it. The answers come
//! from the control loop, over bounded channels, except those about series, which `inspect` gets
//! from the shards.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod configs;
mod discovered;
mod discovery;
mod envelope;
mod explain;
mod gate;
mod inspect;
mod json;
mod liveness;
mod metadata;
mod parameters;
mod prometheus;
mod push;
mod router;
mod sending;
mod status;
mod target_list;
mod turns;
mod web;
mod work;

pub(crate) use json::StateFilter;
pub use ringscrape_shard::status::{Health, TargetMetadata, TargetStatus};
pub use router::router;
pub use status::ProcessStatus;
#[doc(hidden)]
pub use {
    inspect::Inspector,
    push::Pushes,
    router::{monitoring_router, router_with},
};

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use cluster::peers::Mark;
use cluster::{ClusterView, Fleet, FleetTargets, OverviewView};
use ringscrape_config::ScrapeConfig;
use ringscrape_server::Sites;
use ringscrape_service::status::NodeConfigs;
use ringscrape_target::{Discovered, TargetGroup, TargetList};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A request from the API to the control loop.
#[derive(Debug)]
pub enum Query {
    /// All targets, for `/api/v1/targets`.
    Targets(oneshot::Sender<TargetsView>),
    /// All jobs with their discovered targets, in configuration order.
    Jobs(oneshot::Sender<Vec<DiscoveredJob>>),
    /// The metric metadata of this node's targets.
    Metadata(oneshot::Sender<Vec<TargetMetadata>>),
    /// Flags, configuration files and the result of the last reload.
    Status(oneshot::Sender<ProcessStatus>),
    /// The text of `/metrics`.
    Metrics(oneshot::Sender<String>),
    /// Whether all shards are running.
    Ready(oneshot::Sender<Readiness>),
    /// The cluster's members without their target counts, and a snapshot of all targets and owners
    /// from which to compute the counts.
    Cluster(oneshot::Sender<(ClusterView, Fleet)>),
    /// All targets that discovery knows, and who owns them.
    Fleet(oneshot::Sender<Fleet>),
    /// The state of this node's targets.
    Health {
        /// The keys of the targets; `None` selects all.
        keys: Option<Vec<u64>>,
        /// Receives the result.
        answer: oneshot::Sender<Vec<TargetStatus>>,
    },
    /// This node's status of stored configurations.
    Configs {
        /// The names of the configurations; `None` selects all.
        names: Option<Vec<String>>,
        /// Receives the result.
        answer: oneshot::Sender<NodeConfigs>,
    },
    /// The end positions of this node's write-ahead logs when it sent the target handover messages
    /// with these ids.
    Marks(Vec<u64>, oneshot::Sender<Vec<Mark>>),
    /// For each set of log positions (`Mark`), the remote-write endpoints that have not yet
    /// acknowledged all data before it.
    Lacking {
        /// The write-ahead log positions to check, as returned by [`Query::Marks`].
        marks: Vec<Mark>,
        /// Receives the result.
        answer: oneshot::Sender<Vec<Vec<String>>>,
    },
    /// The sources of targets, for `/api/v1/discovery`.
    Discovery(oneshot::Sender<ringscrape_discovery::Status>),
    /// This process's statistics, for `/api/v1/overview`.
    Overview(oneshot::Sender<OverviewView>),
    /// Hand all targets over to other nodes, or undo that. The error says why it was refused.
    Drain {
        /// `true` to drain, `false` to own targets again.
        is_drained: bool,
        /// Receives the result.
        answer: oneshot::Sender<Result<(), String>>,
    },
    /// Declare a silent member dead, so that its targets are taken over.
    Forget {
        /// The member's name.
        node: String,
        /// Receives the reason if it is refused.
        answer: oneshot::Sender<Result<(), String>>,
    },
    /// The scraping service, which runs stored configurations; `None` if it is off.
    Service(oneshot::Sender<Option<configs::Service>>),
    /// Reload the configuration; the reply carries the error message on failure.
    Reload(oneshot::Sender<Result<(), String>>),
}

/// Further requests to the control loop. [`Query`] is public API and cannot get new variants.
#[doc(hidden)]
#[derive(Debug)]
pub enum MoreQuery {
    /// The targets of each job, whoever owns them.
    Lists(oneshot::Sender<Vec<TargetList>>),
    /// The problems of a process without a cluster.
    Fitness(oneshot::Sender<cluster::fitness::NodeFitness>),
    /// Like [`Query::Targets`], but the answer may lack what is not asked for.
    Targets {
        /// Selects one job.
        job: Option<String>,
        /// Whether the active targets are asked for.
        with_active: bool,
        /// Receives the result.
        answer: oneshot::Sender<TargetsView>,
    },
}

/// The answer to `/-/ready`.
#[derive(Debug)]
pub enum Readiness {
    /// A shard is not running yet, or the node has not been given its share of the cluster's
    /// targets.
    Starting,
    /// The node scrapes its targets.
    Ready,
    /// The node scrapes its targets, but can reach fewer than half of the cluster's members.
    Isolated,
}

/// State of all jobs and targets at one moment.
#[derive(Debug, Default)]
pub struct TargetsView {
    /// Active targets, sorted by job and address.
    pub statuses: Vec<TargetStatus>,
    /// Jobs in file order.
    pub jobs: Vec<JobView>,
}

/// One job as the API shows it.
#[derive(Debug)]
pub struct JobView {
    /// `job_name`.
    pub name: String,
    /// The job's configuration.
    pub config: Arc<ScrapeConfig>,
    /// Targets that relabelling dropped, at most `keep_dropped_targets`.
    pub dropped: Vec<Discovered>,
    /// How many targets relabelling dropped.
    pub dropped_count: u64,
}

/// A job and its targets before relabelling.
#[derive(Debug)]
pub struct DiscoveredJob {
    /// The job's newest settings.
    pub config: Arc<ScrapeConfig>,
    /// The stored configuration that defines the job; `None` if the configuration file does.
    pub stored_in: Option<Arc<str>>,
    /// The target groups from the job's discovery sources.
    pub groups: Vec<Arc<TargetGroup>>,
    /// How many targets the job has on all nodes; the replicas of a target count once.
    pub active: usize,
    /// How many targets relabelling dropped.
    pub dropped: u64,
    /// How many targets have invalid labels.
    pub invalid: u64,
}

/// What the API allows.
#[derive(Debug, Clone, Copy, Default)]
pub struct ApiOptions {
    /// `--web.enable-lifecycle`: `/-/reload` is served.
    pub lifecycle: bool,
    /// `--config.enable-read-api`: the YAML of stored configurations is shown.
    pub reads_configs: bool,
}

/// State shared by all handlers.
#[derive(Clone)]
struct Context {
    /// Channel to the control loop.
    queries: mpsc::Sender<Query>,
    /// `None` if the control loop knows only [`Query`], and so puts the targets into its [`Fleet`].
    more_queries: Option<mpsc::Sender<MoreQuery>>,
    options: ApiOptions,
    /// Whether silent nodes may be declared dead.
    forgets_nodes: bool,
    /// `--web.enable-reload`.
    reloads: bool,
    /// State shared by requests to the configuration API.
    configs: Arc<configs::Shared>,
    /// The web configuration, with the users who may log in.
    sites: Arc<Sites>,
    inspector: Inspector,
}

const STOPPING: &str = "no answer: ringscrape is stopping, or a shard is stuck";

/// Asks the control loop. Gives `None` if it does not answer.
async fn query<Q, T>(
    queries: &mpsc::Sender<Q>,
    question: impl FnOnce(oneshot::Sender<T>) -> Q,
) -> Option<T> {
    let (answer, answered) = oneshot::channel();
    queries.send(question(answer)).await.ok()?;
    answered.await.ok()
}

/// Asks the control loop. If it does not answer, returns the error response for the handler to
/// send.
async fn ask<T>(
    context: &Context,
    question: impl FnOnce(oneshot::Sender<T>) -> Query,
) -> Result<T, Response> {
    ask_on(&context.queries, question).await
}

async fn ask_on<Q, T>(
    queries: &mpsc::Sender<Q>,
    question: impl FnOnce(oneshot::Sender<T>) -> Q,
) -> Result<T, Response> {
    let stopping = || (StatusCode::SERVICE_UNAVAILABLE, format!("{STOPPING}\n")).into_response();
    query(queries, question).await.ok_or_else(stopping)
}

/// The targets whose owners `fleet` has.
async fn targets_of(context: &Context, fleet: &Fleet) -> Result<FleetTargets, Response> {
    Ok(match &context.more_queries {
        Some(queries) => FleetTargets::new(ask_on(queries, MoreQuery::Lists).await?),
        None => FleetTargets::of(&fleet.targets),
    })
}

/// All targets, and who owns them.
async fn ask_fleet(context: &Context) -> Result<(Fleet, FleetTargets), Response> {
    let fleet = ask(context, Query::Fleet).await?;
    let targets = targets_of(context, &fleet).await?;
    Ok((fleet, targets))
}
