//! Keeps the released way to serve the API: with a control loop that knows only [`Query`].

use crate::cluster::peers::{self, Mark};
use crate::cluster::{ClusterView, Fleet, OverviewView};
use crate::inspect::Inspector;
use crate::router::router_with;
use crate::{
    ControlRequest, DiscoveredJob, Permissions, ProcessStatus, Readiness, TargetMetadata,
    TargetStatus, TargetsView, configs,
};
use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use ringscrape_server::Sites;
use ringscrape_service::status::NodeConfigs;
use std::sync::{Arc, Mutex};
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

/// What the API allows.
#[derive(Debug, Clone, Copy, Default)]
pub struct ApiOptions {
    /// `--web.enable-lifecycle`: `/-/reload` is served.
    pub lifecycle: bool,
    /// `--config.enable-read-api`: the YAML of stored configurations is shown.
    pub reads_configs: bool,
}

/// Builds the API's router. `queries` is the channel to the control loop.
pub fn router(
    queries: mpsc::Sender<Query>,
    options: ApiOptions,
    configs: Arc<configs::Shared>,
    sites: Arc<Sites>,
) -> Router {
    let (requests, received) = mpsc::channel(1);
    // The caller may have no runtime yet, so the first HTTP request starts the forwarding.
    let unstarted = Arc::new(Mutex::new(Some((received, queries))));
    let start = move |request: Request| {
        if let Some((received, queries)) = unstarted.lock().ok().and_then(|mut slot| slot.take()) {
            ringscrape_runtime::task::spawn(forward(received, queries));
        }
        async { request }
    };
    let permissions = Permissions {
        lifecycle: options.lifecycle,
        forgets_nodes: options.lifecycle,
        reads_configs: options.reads_configs,
        ..Permissions::default()
    };
    let inspector = Inspector::new(Default::default(), options.lifecycle);
    router_with(requests, permissions, configs, sites, inspector).layer(map_request(start))
}

/// Answers another node's question by querying the control loop, as an API handler would.
pub async fn answer(queries: &mpsc::Sender<Query>, question: &[u8]) -> Vec<u8> {
    let (requests, received) = mpsc::channel(1);
    let response =
        async move { peers::respond_with((&requests, &Default::default()), question).await };
    tokio::join!(response, forward(received, queries.clone())).0
}

/// The status of this node's targets with the given keys, or of all its targets.
pub async fn statuses(
    queries: &mpsc::Sender<Query>,
    keys: Option<Vec<u64>>,
) -> Option<Vec<TargetStatus>> {
    let (answer, response) = oneshot::channel();
    queries.send(Query::Health { keys, answer }).await.ok()?;
    response.await.ok()
}

/// Passes requests on until either channel closes.
async fn forward(mut requests: mpsc::Receiver<ControlRequest>, queries: mpsc::Sender<Query>) {
    while let Some(request) = requests.recv().await {
        if let Some(query) = convert(request)
            && queries.send(query).await.is_err()
        {
            return;
        }
    }
}

/// Returns `None` after responding to a request that `Query` cannot express.
fn convert(request: ControlRequest) -> Option<Query> {
    Some(match request {
        ControlRequest::Lists(reply) => return reply.send(None).ok().and(None),
        ControlRequest::Fitness(reply) => return reply.send(None).ok().and(None),
        ControlRequest::Targets { reply, .. } => Query::Targets(reply),
        ControlRequest::Jobs(reply) => Query::Jobs(reply),
        ControlRequest::Metadata(reply) => Query::Metadata(reply),
        ControlRequest::Status(reply) => Query::Status(reply),
        ControlRequest::Metrics(reply) => Query::Metrics(reply),
        ControlRequest::Ready(reply) => Query::Ready(reply),
        ControlRequest::Cluster(reply) => Query::Cluster(reply),
        ControlRequest::Fleet(reply) => Query::Fleet(reply),
        ControlRequest::Discovery(reply) => Query::Discovery(reply),
        ControlRequest::Overview(reply) => Query::Overview(reply),
        ControlRequest::Service(reply) => Query::Service(reply),
        ControlRequest::Reload(reply) => Query::Reload(reply),
        ControlRequest::Marks(ids, reply) => Query::Marks(ids, reply),
        ControlRequest::Health { keys, reply } => Query::Health {
            keys,
            answer: reply,
        },
        ControlRequest::Configs { names, reply } => Query::Configs {
            names,
            answer: reply,
        },
        ControlRequest::Unacknowledged { marks, reply } => Query::Lacking {
            marks,
            answer: reply,
        },
        ControlRequest::Drain { is_drained, reply } => Query::Drain {
            is_drained,
            answer: reply,
        },
        ControlRequest::Forget { node, reply } => Query::Forget {
            node,
            answer: reply,
        },
    })
}
