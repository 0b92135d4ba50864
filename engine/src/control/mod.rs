//! The control loop: reacts to configuration, discovery, the cluster, signals and API queries, and
//! gives the shards their targets and endpoints.
//!
//! The loop runs on the control thread. It waits for an [`Event`], passes it to the component that
//! owns the affected state, and then calls [`Control::reconcile`]. Slow work runs in tasks.

mod batching;
mod clock_steps;
mod cluster_figures;
mod clustering;
mod costs;
mod desired;
mod discovered;
mod endpoints;
mod figures;
mod forms;
mod job;
mod jobs;
mod log_sender;
mod loopback;
mod meanwhile;
mod monitors;
mod old_logs;
mod outage;
mod pages;
mod passwords;
mod queries;
mod rate;
mod reconcile;
mod relabelling;
mod reloading;
mod routes;
mod series_budgets;
mod service;
mod shards;
mod store_figures;
mod target_room;
#[cfg(test)]
mod tests;
pub(crate) mod trial;
mod unstable;
mod version;
mod web_figures;

use crate::options::{Options, RunError};
use crate::server::{self, Sites};
use crate::storage::WatchedFolder;
use crate::task;
use clock_steps::ClockSteps;
use clustering::{ClusterEvent, Clustering, Flush};
pub(crate) use clustering::{Gossip, has_saved_waits};
use discovered::{Origin, Update};
use endpoints::Endpoints;
use figures::ControlFigures;
use jobs::Jobs;
pub(crate) use log_sender::{LogSender, lacking};
use pages::Pages;
use reconcile::Changed;
use relabelling::Relabelling;
use reloading::{Loaded, Reloader};
use ringscrape_api::{ApiOptions, MoreQuery, Query};
use ringscrape_config::{Config, ScrapeConfig};
use ringscrape_discovery::{Discovery, JobUpdate};
use ringscrape_runtime::background::Background;
use ringscrape_runtime::clock;
use ringscrape_shard::aggregating::Aggregation;
use ringscrape_shard::mailbox::ToShard;
use routes::Routes;
use series_budgets::SeriesBudgets;
pub(crate) use service::Service;
use service::StoreUpdate;
pub(crate) use shards::Shards;
use shards::{ForCluster, ShardEvent};
use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{error, info};

/// Capacity of the channel for API queries.
const QUERIES_MAX: usize = 64;

/// Capacity of the channel for discovery updates.
const UPDATES_MAX: usize = 64;

/// The threads that the control loop gives work to.
pub(crate) struct Threads {
    /// Serves the API and talks to the configuration store, so that neither is blocked
    /// while the control loop processes many targets.
    pub(crate) network: Background,
    pub(crate) shards: Shards,
    /// `None` without a cluster.
    pub(crate) gossip: Option<Gossip>,
    pub(crate) folder: Arc<WatchedFolder>,
}

/// The components of the control plane.
pub(crate) struct Control {
    options: Arc<Options>,

    // The sources of the desired state.
    config: Config,
    reloader: Reloader,
    /// The stored configurations; `None` if all jobs are in the file.
    service: Option<Service>,
    discovery: Discovery,
    updates: mpsc::Receiver<(JobUpdate, Arc<ScrapeConfig>)>,
    relabelling: Relabelling,
    clustering: Option<Clustering>,

    // The present state.
    jobs: Jobs,
    routes: Routes,
    endpoints: Endpoints,
    aggregation: Aggregation,
    shards: Shards,
    clock_steps: ClockSteps,
    series_budgets: SeriesBudgets,
    folder: Arc<WatchedFolder>,

    // The API and what it shows.
    network: Background,
    queries: mpsc::Sender<Query>,
    asked: mpsc::Receiver<Query>,
    more_queries: mpsc::Sender<MoreQuery>,
    asked_more: mpsc::Receiver<MoreQuery>,
    /// The events that came during long work and had to wait for its end, oldest first.
    postponed: VecDeque<Event>,
    sites: Arc<Sites>,
    figures: ControlFigures,
    pages: Pages,
    config_changes: Arc<ringscrape_api::configs::Shared>,
}

/// Everything that can happen to the control loop.
enum Event {
    Shards(ShardEvent),
    Cluster(ClusterEvent),
    Discovered((JobUpdate, Arc<ScrapeConfig>)),
    /// Targets have been relabelled, or relabelling may start.
    Relabel,
    /// A job's new settings have waited too long for its discovery.
    Overdue,
    /// The shards have room for more of a large change.
    Resume,
    Stored(StoreUpdate),
    /// The jobs found by `kubernetes_monitors` have changed.
    Monitors,
    /// The wall clock was set far back.
    ClockSetBack,
    /// It is time to share out the budgets of series again.
    SeriesBudgets,
    Query(Query),
    MoreQuery(MoreQuery),
    Hangup,
    Loaded(Box<Loaded>),
    Stop(&'static str),
}

impl Control {
    pub(crate) fn new(
        options: Arc<Options>,
        config: Config,
        sites: Arc<Sites>,
        threads: Threads,
        service: Option<Service>,
    ) -> Self {
        let Threads {
            network,
            shards,
            gossip,
            folder,
        } = threads;
        let (discovered, updates) = mpsc::channel(UPDATES_MAX);
        let (queries, asked) = mpsc::channel(QUERIES_MAX);
        let (more_queries, asked_more) = mpsc::channel(QUERIES_MAX);
        let mut endpoints = Endpoints::new(&options.storage_path);
        let node = gossip.as_ref().map(|gossip| gossip.thread.name.clone());
        let aggregation = Aggregation::new(&options.storage_path, node, shards.for_aggregation());
        let clustering = gossip.map(|gossip| {
            let on_network = network.enter();
            let handle = tokio::runtime::Handle::current();
            drop(on_network);
            let clustering = Clustering::new(gossip, &options.storage_path, &shards, handle);
            let links = clustering.links();
            endpoints.prepare_with(move |endpoint, poster| {
                endpoints::warn_of_replica_label(endpoint);
                links.attach(endpoint, poster);
            });
            clustering
        });
        Self {
            config,
            reloader: Reloader::start(options.clone(), sites.clone()),
            service,
            discovery: Discovery::with_settings(discovered),
            updates,
            relabelling: Relabelling::new(clustering.is_some()),
            clustering,
            jobs: Jobs::new(shards.len()),
            routes: Routes::open(&options.storage_path),
            endpoints,
            aggregation,
            clock_steps: ClockSteps::new(&shards),
            series_budgets: SeriesBudgets::new(),
            folder,
            figures: ControlFigures::new(),
            pages: Pages::new(clock::now_ms()),
            config_changes: Arc::default(),
            shards,
            network,
            queries,
            asked,
            more_queries,
            asked_more,
            postponed: VecDeque::new(),
            sites,
            options,
        }
    }

    /// Runs the loop until a signal stops it. Returns `Ok` if all shards stopped cleanly.
    pub(crate) async fn run(mut self, listeners: Vec<TcpListener>) -> Result<(), RunError> {
        // Install the handlers first: a signal may arrive as soon as the API responds.
        let signal_error = |error| RunError::start("signal handling", &error);
        let mut hangup = signal(SignalKind::hangup()).map_err(signal_error)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(signal_error)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(signal_error)?;
        let api = ringscrape_api::router_with(
            (self.queries.clone(), Some(self.more_queries.clone())),
            ApiOptions {
                lifecycle: self.options.lifecycle,
                reads_configs: self.options.reads_configs,
            },
            self.config_changes.clone(),
            self.sites.clone(),
            self.shards.inspector(),
        );
        let api = self.options.mount.apply(api);
        let servers: Vec<_> = {
            let _on_network = self.network.enter();
            let serve = |one| task::spawn(server::serve(one, api.clone(), self.sites.clone()));
            let followed = task::spawn(self.sites.clone().follow());
            let graphs = task::spawn(self.shards.inspector().record_history());
            listeners
                .into_iter()
                .map(serve)
                .chain([followed, graphs])
                .collect()
        };
        self.start().await?;
        let monitors = self
            .discovery
            .shared::<ringscrape_kubernetes::MonitorJobs>();
        let outcome = loop {
            let have_room = self.shards.have_room();
            // The cluster's events keep their order.
            let is_next = !(self.postponed.iter()).any(|one| matches!(one, Event::Cluster(_)));
            let event = tokio::select! {
                Some(event) = async { self.postponed.pop_front() } => event,
                Some(event) = self.shards.next() => Event::Shards(event),
                event = Clustering::next(&mut self.clustering), if is_next => Event::Cluster(event),
                Some(update) = self.updates.recv() => Event::Discovered(update),
                () = self.relabelling.turn() => Event::Relabel,
                () = self.jobs.wait_overdue() => Event::Overdue,
                () = have_room, if self.jobs.is_unfinished() => Event::Resume,
                stored = Service::next(&mut self.service) => Event::Stored(stored),
                () = monitors.changed() => Event::Monitors,
                () = self.clock_steps.next_large() => Event::ClockSetBack,
                () = self.series_budgets.due() => Event::SeriesBudgets,
                Some(query) = self.asked.recv() => Event::Query(query),
                Some(query) = self.asked_more.recv() => Event::MoreQuery(query),
                _ = hangup.recv() => Event::Hangup,
                Some(loaded) = self.reloader.next() => Event::Loaded(Box::new(loaded)),
                _ = terminate.recv() => Event::Stop("SIGTERM"),
                _ = interrupt.recv() => Event::Stop("SIGINT"),
            };
            let changed = match self.handle(event).await {
                Ok(Continue(changed)) => changed,
                Ok(Break(())) => break Ok(()),
                Err(error) => break Err(error),
            };
            if let Err(error) = self.reconcile(changed).await {
                error!(%error, "BUG: the configured endpoints cannot be used");
            }
        };
        servers.iter().for_each(|task| task.abort());
        // Close the query channel, so that pending API queries are told that the process is
        // stopping.
        drop((self.asked, self.asked_more, self.postponed));
        drop(self.discovery);
        let flush = Flush {
            deadline_ms: self.options.flush_deadline_ms,
            stops_early: self.options.stops_early,
        };
        let signal = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        let stopped = match self.clustering {
            Some(clustering) => {
                // The series of these go on from here if the node starts again.
                let kept = (self.jobs.assigned_keys()).chain(self.aggregation.result_keys());
                let shards = (self.shards, kept.collect());
                clustering.stop(shards, flush, signal).await
            }
            None => self.shards.stop(flush.deadline_ms, flush.stops_early).await,
        };
        if !matches!(stopped, Err(RunError::Stop { .. })) {
            info!("stopped");
        }
        outcome.and(stopped)
    }

    /// Restores the state saved on disk, and applies the first configuration.
    async fn start(&mut self) -> Result<(), RunError> {
        let known = Service::first(&mut self.service).await;
        if let (Some(service), Some(known)) = (&mut self.service, known) {
            service.take(&known);
        }
        if let Some(clustering) = &mut self.clustering {
            clustering
                .start(self.options.forget_after_ms, &self.shards)
                .await;
        }
        let applied = self.reconcile(Changed::Everything).await;
        applied.map_err(|error| RunError::start("remote write", &error))
    }

    /// Queues a discovery update, unless it removes so many targets that the peers have to confirm
    /// it first.
    fn admit(&mut self, (update, config): (JobUpdate, Arc<ScrapeConfig>)) {
        let update = Update::new(update, Origin::new(config));
        let admitted = match &mut self.clustering {
            Some(clustering) => clustering.admit(update, &self.jobs),
            None => Some(update),
        };
        if let Some(update) = admitted {
            self.relabelling.add_update(update);
        }
    }

    /// Passes an event to its component. Returns what has changed, or `Break` to stop.
    async fn handle(&mut self, event: Event) -> Result<ControlFlow<(), Changed>, RunError> {
        match event {
            Event::Shards(event) => {
                match (self.shards.handle(event).await?, &mut self.clustering) {
                    (Some(report), Some(clustering)) => clustering.handle_shard(report).await,
                    (Some(ForCluster::Paused(shard)), None) => {
                        self.shards.send(shard, ToShard::Resume).await
                    }
                    _ => {}
                }
            }
            Event::Cluster(event) => {
                if let Some(clustering) = &mut self.clustering {
                    clustering
                        .handle(
                            event,
                            (&self.shards, &self.jobs),
                            &self.discovery,
                            &self.queries,
                        )
                        .await?;
                    if clustering.has_left(&self.shards).await {
                        return Ok(Break(()));
                    }
                    for update in clustering.take_confirmed() {
                        self.relabelling.add_update(update);
                    }
                }
            }
            Event::Discovered(update) => {
                self.admit(update);
                while let Ok(update) = self.updates.try_recv() {
                    self.admit(update);
                }
                return Ok(Continue(Changed::Relabelling));
            }
            Event::Relabel => return Ok(Continue(Changed::Relabelling)),
            Event::Overdue => return Ok(Continue(Changed::Overdue)),
            Event::Resume => return Ok(Continue(Changed::Unfinished)),
            Event::Stored(stored) => {
                let names = self.service.as_mut().map(|service| service.take(&stored));
                // After a periodic listing of the store, even a failed one, apply everything again
                // to drop unused endpoints.
                return Ok(Continue(match stored.is_of_listing {
                    true => Changed::Everything,
                    false => Changed::Stored(names.unwrap_or_default()),
                }));
            }
            Event::Monitors => return Ok(Continue(Changed::Everything)),
            // In a cluster the gossip thread notices the step too, and sends a new timeline.
            Event::ClockSetBack if self.clustering.is_some() => {}
            Event::ClockSetBack => {
                // Assignments that were on their way to a shard begin at the old time.
                let changes = self.jobs.set_timeline(None, clock::now_ms());
                self.assign(changes).await;
            }
            Event::SeriesBudgets => {
                let peers = self.clustering.as_ref().map(Clustering::peers_now);
                self.series_budgets.start_round(&self.shards, peers);
            }
            Event::Query(query) => self.answer(query).await,
            Event::MoreQuery(query) => self.answer_more(query).await,
            Event::Hangup => self.reloader.request(self.service.as_ref(), None),
            Event::Loaded(loaded) => self.relabelling.add_reload(*loaded),
            Event::Stop(signal) => {
                let (flush_ms, stops_early) =
                    (self.options.flush_deadline_ms, self.options.stops_early);
                let clustering = self.clustering.as_mut();
                if !clustering.is_some_and(|one| one.begin_leave(flush_ms, stops_early)) {
                    info!(
                        signal,
                        "stopping: flushing the log; unsent samples stay on disk"
                    );
                    return Ok(Break(()));
                }
                info!(
                    signal,
                    "stopping: handing targets over to other nodes; signal again to stop at once"
                );
            }
        }
        Ok(Continue(Changed::Nothing))
    }
}
