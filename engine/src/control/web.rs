//! Serves the API on the network thread, and passes its queries to the control loop.

use super::shards::Shards;
use crate::options::EngineOptions;
use crate::server::{self, FiguresNow, Sites};
use crate::task;
use ringscrape_api::{ControlRequest, Permissions, PushHandler, configs, monitoring_router};
use ringscrape_gossip::ToGossip;
use ringscrape_runtime::background::Background;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

/// Capacity of the channel for API queries.
const QUERIES_MAX: usize = 64;
const CONTROL_STUCK: &str =
    "the control loop does not respond, so no change takes effect; restart the process";
const GOSSIP_STUCK: &str =
    "the gossip loop does not respond, so peers take this node for dead; restart the process";

/// The API's side of the control loop.
pub(super) struct Web {
    network: Background,
    queries: mpsc::Sender<ControlRequest>,
    gossip: Option<mpsc::WeakSender<ToGossip>>,
    sites: Arc<Sites>,
    config_changes: Arc<configs::Shared>,
    pub(super) pushes: Option<Arc<PushHandler>>,
}

/// The sockets of the web server.
pub(crate) struct Listeners {
    pub(crate) api: Vec<TcpListener>,
    /// That of `--web.monitoring-address`, with web settings of its own.
    pub(crate) monitoring: Option<(TcpListener, Arc<Sites>)>,
}

impl Web {
    pub(super) fn new(
        network: Background,
        sites: Arc<Sites>,
        gossip: Option<mpsc::WeakSender<ToGossip>>,
        pushes: Option<Arc<PushHandler>>,
    ) -> (Self, mpsc::Receiver<ControlRequest>) {
        let (queries, received) = mpsc::channel(QUERIES_MAX);
        let web = Self {
            network,
            queries,
            gossip,
            sites,
            config_changes: Arc::default(),
            pushes,
        };
        (web, received)
    }

    /// Starts serving. Returns the function that ends it.
    pub(super) fn serve(
        &self,
        listeners: Listeners,
        options: &EngineOptions,
        shards: &Shards,
    ) -> impl FnOnce() + use<> {
        let permissions = Permissions {
            reloads: options.reloads,
            forgets_nodes: options.forgets_nodes,
            lifecycle: options.lifecycle,
            reads_configs: options.reads_configs,
        };
        let api = ringscrape_api::router_with(
            self.queries.clone(),
            permissions,
            self.config_changes.clone(),
            self.sites.clone(),
            shards.inspector(),
        );
        let api = options.mount.apply(match self.pushes.clone() {
            Some(pushes) => pushes.enable(api),
            None => api,
        });
        let _on_network = self.network.enter();
        let serve =
            |listener| task::spawn(server::serve(listener, api.clone(), self.sites.clone()));
        let followed = task::spawn(self.sites.clone().follow());
        let graphs = task::spawn(shards.inspector().record_history());
        let control = self.queries.downgrade();
        let probe = move || ping(control.upgrade(), ControlRequest::Ready);
        let watched = task::spawn(shards.inspector().watch_loop(CONTROL_STUCK, probe));
        let mut tasks = vec![followed, graphs, watched];
        if let Some(gossip) = self.gossip.clone() {
            let probe = move || ping(gossip.upgrade(), ToGossip::Status);
            tasks.push(task::spawn(
                shards.inspector().watch_loop(GOSSIP_STUCK, probe),
            ));
        }
        tasks.extend(listeners.api.into_iter().map(serve));
        if let Some((listener, sites)) = listeners.monitoring {
            let routes = monitoring_router(self.queries.clone(), sites.clone(), shards.inspector());
            tasks.push(task::spawn(server::serve(listener, routes, sites)));
        }
        move || tasks.iter().for_each(|task| task.abort())
    }

    /// Where other nodes' requests join the API's.
    pub(super) fn queries(&self) -> &mpsc::Sender<ControlRequest> {
        &self.queries
    }

    pub(super) fn stats(&self) -> FiguresNow {
        self.sites.figures_now()
    }

    /// How many stored configurations were created, updated and deleted through this node.
    pub(super) fn config_changes(&self) -> [u64; 3] {
        self.config_changes.counters.read()
    }
}

/// Waits until a loop has responded to a request, or has ended.
async fn ping<M, T>(mailbox: Option<mpsc::Sender<M>>, request: fn(oneshot::Sender<T>) -> M) {
    let Some(mailbox) = mailbox else { return };
    let (reply, response) = oneshot::channel();
    let _ = mailbox.send(request(reply)).await;
    let _ = response.await;
}
