//! The HTTP API and web UI of a node.
//!
//! Probes are answered on the network thread, and all else where `work` runs it. The responses come
//! from the control loop, over bounded channels, except those about series, which `inspect` gets
//! from the shards.

#![forbid(unsafe_code)]

mod admission;
pub mod cluster;
mod compat;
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
mod web;
mod work;

pub use compat::{ApiOptions, Query, router};
pub(crate) use json::StateFilter;
pub use ringscrape_shard::status::{Health, TargetMetadata, TargetStatus};
pub use status::ProcessStatus;
#[doc(hidden)]
pub use {
    inspect::Inspector,
    push::PushHandler,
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
#[doc(hidden)]
#[derive(Debug)]
pub enum ControlRequest {
    /// The targets for `/api/v1/targets`. The response may have more than what is selected.
    Targets {
        /// Selects one job.
        job: Option<String>,
        /// Whether the active targets are needed.
        with_active: bool,
        /// Receives the result.
        reply: oneshot::Sender<TargetsView>,
    },
    /// The targets of each job, whoever owns them; `None` if the [`Fleet`] has them.
    Lists(oneshot::Sender<Option<Vec<TargetList>>>),
    /// The problems of a process without a cluster, if the control loop knows them.
    Fitness(oneshot::Sender<Option<cluster::fitness::NodeFitness>>),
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
        reply: oneshot::Sender<Vec<TargetStatus>>,
    },
    /// This node's status of stored configurations.
    Configs {
        /// The names of the configurations; `None` selects all.
        names: Option<Vec<String>>,
        /// Receives the result.
        reply: oneshot::Sender<NodeConfigs>,
    },
    /// The end positions of this node's WALs when it sent the target handover messages
    /// with these ids.
    Marks(Vec<u64>, oneshot::Sender<Vec<Mark>>),
    /// For each set of WAL positions (`Mark`), the remote-write endpoints that have not yet
    /// acknowledged all data before it.
    Unacknowledged {
        /// The WAL positions to check, as returned by [`ControlRequest::Marks`].
        marks: Vec<Mark>,
        /// Receives the result.
        reply: oneshot::Sender<Vec<Vec<String>>>,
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
        reply: oneshot::Sender<Result<(), String>>,
    },
    /// Declare a silent member dead, so that its targets are taken over.
    Forget {
        /// The member's name.
        node: String,
        /// Receives the reason if it is refused.
        reply: oneshot::Sender<Result<(), String>>,
    },
    /// The scraping service, which runs stored configurations; `None` if it is off.
    Service(oneshot::Sender<Option<configs::Service>>),
    /// Reload the configuration; the reply carries the error message on failure.
    Reload(oneshot::Sender<Result<(), String>>),
}

/// The response to `/-/ready`.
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
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default)]
pub struct Permissions {
    /// `--web.enable-lifecycle`: `/-/reload` and `/-/quit` are served.
    pub lifecycle: bool,
    /// `--web.enable-reload`: `/-/reload` is served, also for GET.
    pub reloads: bool,
    /// Whether silent nodes may be declared dead.
    pub forgets_nodes: bool,
    /// `--config.enable-read-api`: the YAML of stored configurations is shown.
    pub reads_configs: bool,
}

/// State shared by all handlers.
#[derive(Clone)]
struct Context {
    /// Channel to the control loop.
    queries: mpsc::Sender<ControlRequest>,
    options: Permissions,
    /// State shared by requests to the configuration API.
    configs: Arc<configs::Shared>,
    /// The web configuration, with the users who may log in.
    sites: Arc<Sites>,
    inspector: Inspector,
}

const STOPPING_MESSAGE: &str = "no response: ringscrape is stopping, or a shard is stuck";

/// Asks the control loop. Gives `None` if it does not respond.
async fn query<T>(
    queries: &mpsc::Sender<ControlRequest>,
    request: impl FnOnce(oneshot::Sender<T>) -> ControlRequest,
) -> Option<T> {
    let (reply, response) = oneshot::channel();
    queries.send(request(reply)).await.ok()?;
    response.await.ok()
}

/// Asks the control loop. If it does not respond, returns the error response for the handler to
/// send.
async fn ask<T>(
    context: &Context,
    request: impl FnOnce(oneshot::Sender<T>) -> ControlRequest,
) -> Result<T, Response> {
    let stopping = || {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{STOPPING_MESSAGE}\n"),
        )
            .into_response()
    };
    query(&context.queries, request).await.ok_or_else(stopping)
}

/// All discovered targets. `fleet` says which node owns each of them.
async fn targets_of(context: &Context, fleet: &Fleet) -> Result<FleetTargets, Response> {
    Ok(match ask(context, ControlRequest::Lists).await? {
        Some(lists) => FleetTargets::new(lists),
        None => FleetTargets::of(&fleet.targets),
    })
}

/// All targets, and who owns them.
async fn ask_fleet(context: &Context) -> Result<(Fleet, FleetTargets), Response> {
    let fleet = ask(context, ControlRequest::Fleet).await?;
    let targets = targets_of(context, &fleet).await?;
    Ok((fleet, targets))
}
