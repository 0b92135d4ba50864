//! The control loop: reacts to configuration, discovery, the cluster, signals and API queries, and
//! gives the shards their targets and endpoints.
//!
//! The loop runs on the control thread. It waits for an [`Event`], passes it to the room that
//! owns the affected state, and then calls [`Control::reconcile`]. Slow work runs in tasks.

mod cluster_stats;
mod clustering;
mod costs;
mod desired;
mod endpoints;
mod growth;
mod jobs;
mod pushing;
mod reconcile;
mod reports;
mod series_budgets;
mod shards;
mod sources;
pub(crate) mod trial;
mod web;

use crate::options::{EngineOptions, RunError};
use crate::server::Sites;
use clustering::{AdoptedWals, ClusterEvent, Clustering, FlushOptions};
pub(crate) use clustering::{GossipHandle, has_saved_fences};
use desired::Routes;
use endpoints::Endpoints;
pub(crate) use endpoints::wal_sender::WalSender;
use jobs::{DiscoveryUpdate, Jobs, Origin, RelabelQueue};
pub(crate) use pushing::PushControl;
use reconcile::ChangeScope;
use reports::{Readings, Reporter};
use ringscrape_api::ControlRequest;
use ringscrape_config::{Config, Destination, ScrapeConfig};
use ringscrape_discovery::{Discovery, JobUpdate};
use ringscrape_runtime::background::Background;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::aggregating::{Aggregation, Node, name_without_cluster};
use series_budgets::SeriesBudgets;
use shards::{ClockSteps, ClusterReport, ShardEvent, flatten, reply_with};
pub(crate) use shards::{ShardLauncher, ShardScaling, Shards};
pub(crate) use sources::Service;
use sources::{ConfigSources, SourceEvent};
use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{error, info};
pub(crate) use web::Listeners;
use web::Web;

/// Capacity of the channel for discovery updates.
const UPDATES_MAX: usize = 64;

/// With this many events postponed, the messages of the gossip thread stay in their channel.
const POSTPONED_EVENTS_MAX: usize = 16;

/// The threads that the control loop gives work to.
pub(crate) struct Threads {
    /// Serves the API and talks to the configuration store, so that neither is blocked
    /// while the control loop processes many targets.
    pub(crate) network: Background,
    pub(crate) shards: Shards,
    /// `None` without a cluster.
    pub(crate) gossip: Option<GossipHandle>,
    pub(crate) launcher: ShardLauncher,
    pub(crate) scaling: ShardScaling,
    /// `None` unless the node takes pushes.
    pub(crate) pushing: Option<PushControl>,
}

/// Connects the rooms of the control plane.
pub(crate) struct Control {
    options: Arc<EngineOptions>,

    // The sources of the desired state.
    sources: ConfigSources,
    discovery: Discovery,
    updates: mpsc::Receiver<(JobUpdate, Arc<ScrapeConfig>)>,
    relabelling: RelabelQueue,
    clustering: Option<Clustering>,

    // The present state.
    jobs: Jobs,
    routes: Routes,
    endpoints: Endpoints,
    aggregation: Aggregation,
    shards: Shards,
    /// The logs of other nodes; `None` if there is no cluster and no such log.
    adopted_wals: Option<AdoptedWals>,
    clock_steps: ClockSteps,
    series_budgets: SeriesBudgets,
    launcher: ShardLauncher,
    scaling: ShardScaling,
    pushing: Option<PushControl>,

    // The API and what it shows.
    web: Web,
    queries: mpsc::Receiver<ControlRequest>,
    /// The events that came during long work and had to wait for its end, oldest first.
    postponed: VecDeque<Event>,
    readings: Readings,
}

/// Everything that can happen to the control loop.
enum Event {
    Shards(ShardEvent),
    Cluster(ClusterEvent),
    Discovered((JobUpdate, Arc<ScrapeConfig>)),
    /// Targets have been relabelled, or relabelling may start.
    Relabel,
    /// A job's new settings have waited too long for its discovery.
    DiscoveryWaitOver,
    /// It is time to look for the successors of targets that have gone.
    SuccessorCheck,
    /// The shards have capacity for more of a large change.
    ResumeAssigning,
    Sources(SourceEvent),
    /// The jobs found by `kubernetes_monitors` have changed.
    Monitors,
    /// The wall clock was set far back.
    ClockSetBack,
    /// It is time to share out the budgets of series again.
    SeriesBudgets,
    /// It is time to look at the load of the shards.
    MeasureLoad,
    Query(ControlRequest),
    Hangup,
    Stop(&'static str),
}

impl Event {
    /// Whether it changes nothing, and may see a change that has reached the shards only in part.
    fn is_read_only(&self) -> bool {
        match self {
            Self::Query(
                ControlRequest::Marks(..)
                | ControlRequest::Unacknowledged { .. }
                | ControlRequest::Drain { .. }
                | ControlRequest::Forget { .. }
                | ControlRequest::Reload(_),
            ) => false,
            Self::Query(_) => true,
            Self::Cluster(event) => event.is_read_only_request(),
            _ => false,
        }
    }
}

impl Control {
    pub(crate) fn new(
        options: Arc<EngineOptions>,
        config: Config,
        known: Vec<Destination>,
        sites: Arc<Sites>,
        threads: Threads,
        service: Option<Service>,
    ) -> Self {
        let Threads {
            network,
            shards,
            gossip,
            launcher,
            scaling,
            pushing,
        } = threads;
        let (discovered, updates) = mpsc::channel(UPDATES_MAX);
        let mut endpoints = Endpoints::new(&options.storage_path);
        let node = Node {
            name: gossip.as_ref().map_or_else(name_without_cluster, |gossip| {
                gossip.thread.name.to_string()
            }),
            is_clustered: gossip.is_some(),
        };
        let to_gossip = gossip
            .as_ref()
            .map(|gossip| gossip.thread.mailbox.downgrade());
        let aggregation =
            Aggregation::new(&options.storage_path, node, shards.aggregation_recipients());
        let clustering = gossip.map(|gossip| {
            let on_network = network.enter();
            let handle = tokio::runtime::Handle::current();
            drop(on_network);
            let clustering =
                Clustering::new(gossip, &options, &shards, handle, aggregation.inquirer());
            let links = clustering.links();
            endpoints.set_poster_hook(move |endpoint, poster| {
                endpoints::warn_of_replica_label(endpoint);
                links.attach(endpoint, poster);
            });
            clustering
        });
        let sources = ConfigSources::new(config, known, service, options.clone(), sites.clone());
        let (started_ms, _) = sources.last_reload();
        let pushes = pushing.as_ref().map(|pushing| pushing.pushes.clone());
        let (web, queries) = Web::new(network, sites, to_gossip, pushes);
        Self {
            sources,
            discovery: Discovery::with_settings(discovered),
            updates,
            relabelling: RelabelQueue::new(clustering.is_some(), shards.shared().budget.clone()),
            clustering,
            jobs: Jobs::new(shards.len()),
            routes: Routes::open(&options.storage_path),
            endpoints,
            aggregation,
            adopted_wals: None,
            clock_steps: ClockSteps::new(&shards),
            series_budgets: SeriesBudgets::new(),
            launcher,
            scaling,
            pushing,
            shards,
            web,
            queries,
            postponed: VecDeque::new(),
            readings: Readings::new(started_ms, &options),
            options,
        }
    }

    /// Runs the loop until a signal stops it. Returns `Ok` if all shards stopped cleanly.
    pub(crate) async fn run(
        mut self,
        listeners: Listeners,
        mut hangup: Signal,
    ) -> Result<(), RunError> {
        // Install the handlers first: a signal may arrive as soon as the API responds.
        let signal_error = |error| RunError::start("signal handling", &error);
        let mut terminate = signal(SignalKind::terminate()).map_err(signal_error)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(signal_error)?;
        let stop_serving = self.web.serve(listeners, &self.options, &self.shards);
        self.start().await?;
        let monitors = self
            .discovery
            .shared::<ringscrape_kubernetes::MonitorJobs>();
        let outcome = loop {
            let have_capacity = self.shards.wait_for_capacity();
            // The cluster's events keep their order.
            let is_next = !(self.postponed.iter()).any(|event| matches!(event, Event::Cluster(_)));
            let event = tokio::select! {
                Some(event) = async { self.postponed.pop_front() } => event,
                Some(event) = self.shards.next() => Event::Shards(event),
                event = Clustering::next(&mut self.clustering), if is_next => Event::Cluster(event),
                Some(update) = self.updates.recv() => Event::Discovered(update),
                () = self.relabelling.wait_for_work() => Event::Relabel,
                () = self.jobs.wait_overdue() => Event::DiscoveryWaitOver,
                () = self.jobs.successors_due() => Event::SuccessorCheck,
                () = have_capacity, if self.jobs.is_unfinished() => Event::ResumeAssigning,
                event = self.sources.next() => Event::Sources(event),
                () = monitors.changed() => Event::Monitors,
                () = self.clock_steps.next_large() => Event::ClockSetBack,
                () = self.series_budgets.due() => Event::SeriesBudgets,
                () = self.scaling.due() => Event::MeasureLoad,
                Some(query) = self.queries.recv() => Event::Query(query),
                _ = hangup.recv() => Event::Hangup,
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
        stop_serving();
        self.keep_continued_series().await;
        // Close the query channel, so that pending API queries are told that the process is
        // stopping.
        drop((self.queries, self.postponed));
        drop(self.discovery);
        let flush = FlushOptions {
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
                let kept = self
                    .jobs
                    .assigned_keys()
                    .chain(self.aggregation.result_keys().0);
                let shards = (self.shards, kept.collect());
                clustering.stop(shards, flush, signal).await
            }
            None => {
                let awaited = self
                    .adopted_wals
                    .iter()
                    .flat_map(AdoptedWals::mailboxes)
                    .collect();
                let shards = self.shards.with_awaited_shards(awaited);
                let stopped = shards.stop(flush.deadline_ms, flush.stops_early).await;
                if let Some(adopted) = &self.adopted_wals {
                    adopted.close_and_warn().await;
                }
                stopped
            }
        };
        if !matches!(stopped, Err(RunError::Stop { .. })) {
            info!("stopped");
        }
        outcome.and(stopped)
    }

    /// Looks for all successors at once, because shards that stop write the markers early.
    async fn keep_continued_series(&mut self) {
        while let Some(keys) = self.jobs.take_continued() {
            self.shards.keep_series(keys).await;
        }
    }

    /// Restores the state saved on disk, and applies the first configuration.
    async fn start(&mut self) -> Result<(), RunError> {
        self.sources.start().await;
        let options = &self.options;
        let shards = &self.shards;
        self.adopted_wals = match &mut self.clustering {
            Some(clustering) => Some(clustering.start(options, shards).await),
            None => {
                shards.broadcast(|| Message::ShareTimestamps(true)).await;
                AdoptedWals::resume_standalone(options, shards).await
            }
        };
        let applied = self.reconcile(ChangeScope::Everything).await;
        self.adopted_wals
            .iter()
            .for_each(|adopted| adopted.custodian.start_timer());
        applied.map_err(|error| RunError::start("remote write", &error))
    }

    /// Queues a discovery update, unless it removes so many targets that the peers have to confirm
    /// it first.
    fn admit_update(&mut self, (update, config): (JobUpdate, Arc<ScrapeConfig>)) {
        let update = DiscoveryUpdate::new(update, Origin::new(config));
        let admitted = match &mut self.clustering {
            Some(clustering) => clustering.admit_update(update, &self.jobs),
            None => Some(update),
        };
        if let Some(update) = admitted {
            self.relabelling.add_update(update);
        }
    }

    /// Passes an event to its room. Returns what has changed, or `Break` to stop.
    async fn handle(&mut self, event: Event) -> Result<ControlFlow<(), ChangeScope>, RunError> {
        match event {
            Event::Shards(event) => {
                match (self.shards.handle(event).await?, &mut self.clustering) {
                    (Some(report), Some(clustering)) => {
                        clustering.handle_shard_report(report).await
                    }
                    (Some(ClusterReport::Paused(shard)), None) => {
                        self.shards.send(shard, Message::Resume).await
                    }
                    _ => {}
                }
            }
            Event::Cluster(ClusterEvent::UnclaimedTargets) => {
                if let Some(clustering) = &mut self.clustering {
                    let changes = clustering
                        .resolve_unclaimed(&self.shards, &mut self.jobs)
                        .await;
                    self.assign(changes).await;
                }
            }
            Event::Cluster(event) => {
                if let Some(clustering) = &mut self.clustering {
                    let node = (&self.shards, &self.jobs);
                    let queries = self.web.queries();
                    clustering
                        .handle(event, node, &self.discovery, queries)
                        .await?;
                    if clustering.has_left(&self.shards).await {
                        return Ok(Break(()));
                    }
                    for update in clustering.take_confirmed_updates() {
                        self.relabelling.add_update(update);
                    }
                }
            }
            Event::Discovered(update) => {
                self.admit_update(update);
                while let Ok(update) = self.updates.try_recv() {
                    self.admit_update(update);
                }
                return Ok(Continue(ChangeScope::Relabelling));
            }
            Event::Relabel => return Ok(Continue(ChangeScope::Relabelling)),
            Event::DiscoveryWaitOver => return Ok(Continue(ChangeScope::DiscoveryWaitOver)),
            Event::SuccessorCheck => {
                let keys = self.jobs.take_continued().unwrap_or_default();
                self.shards.keep_series(keys).await;
            }
            Event::ResumeAssigning => return Ok(Continue(ChangeScope::PartlySent)),
            Event::Sources(SourceEvent::Stored(stored)) => {
                let names = self.sources.apply_store_update(&stored);
                // After a periodic listing of the store, even a failed one, apply everything again
                // to drop unused endpoints.
                return Ok(Continue(match stored.is_from_listing {
                    true => ChangeScope::Everything,
                    false => ChangeScope::StoredConfigs(names),
                }));
            }
            Event::Monitors => return Ok(Continue(ChangeScope::Everything)),
            // In a cluster the gossip thread notices the step too, and sends a new timeline.
            Event::ClockSetBack if self.clustering.is_some() => {}
            Event::ClockSetBack => {
                // Assignments that were on their way to a shard begin at the old time.
                let changes = self.jobs.set_timeline(None, clock::now_ms());
                self.assign(changes).await;
            }
            Event::SeriesBudgets => {
                let peers = self.clustering.as_ref().map(Clustering::current_peers);
                self.series_budgets.start_round(&self.shards, peers);
            }
            Event::MeasureLoad => self.grow_if_busy().await?,
            Event::Query(query) => self.respond(query).await,
            Event::Hangup => self.sources.request_reload(None),
            Event::Sources(SourceEvent::LoadedConfig(loaded)) => {
                self.relabelling.add_reload(*loaded)
            }
            Event::Stop(signal) => {
                self.pushing.iter_mut().for_each(PushControl::stop);
                let flush_ms = self.options.flush_deadline_ms;
                let stops_early = self.options.stops_early;
                let clustering = self.clustering.as_mut();
                if !clustering
                    .is_some_and(|clustering| clustering.begin_leave(flush_ms, stops_early))
                {
                    info!(
                        signal,
                        "stopping: flushing the WAL; unsent samples stay on disk"
                    );
                    return Ok(Break(()));
                }
                info!(
                    signal,
                    "stopping: handing targets over to other nodes; signal again to stop at once"
                );
            }
        }
        Ok(Continue(ChangeScope::Nothing))
    }

    /// Passes a query to the module that responds to it.
    async fn respond(&mut self, query: ControlRequest) {
        match query {
            ControlRequest::Ready(reply) => drop(reply.send(self.reporter().readiness())),
            ControlRequest::Marks(..) | ControlRequest::Unacknowledged { .. } => {
                if let Some(clustering) = &self.clustering {
                    clustering.respond_to_query(query);
                }
            }
            ControlRequest::Reload(reply) => self.sources.request_reload(Some(reply)),
            ControlRequest::Fleet(reply) => drop(reply.send(self.reporter().fleet())),
            ControlRequest::Jobs(reply) => drop(reply.send(self.jobs.discovered())),
            ControlRequest::Metadata(reply) => {
                let asked = self.shards.ask(Message::metadata_in_slices).await;
                reply_with(asked, reply, flatten)
            }
            ControlRequest::Status(reply) => {
                drop(reply.send(self.reporter().process_status(&self.options)))
            }
            ControlRequest::Cluster(reply) => self.reporter().cluster(reply),
            ControlRequest::Discovery(reply) => drop(reply.send(self.discovery.status())),
            ControlRequest::Service(reply) => {
                let _ = reply.send(self.sources.service().map(Service::for_api));
            }
            ControlRequest::Health { keys, reply } => {
                let asked = match keys {
                    None => self.shards.ask(Message::Statuses).await,
                    Some(keys) => self.shards.ask_statuses(keys).await,
                };
                reply_with(asked, reply, flatten);
            }
            ControlRequest::Configs { names, reply } => self.reporter().configs(names, reply).await,
            ControlRequest::Overview(reply) => self.reporter().overview(reply).await,
            ControlRequest::Drain { is_drained, reply } => {
                let _ = reply.send(match &mut self.clustering {
                    Some(clustering) => clustering.drain(is_drained),
                    None if is_drained => Err(no_cluster("no other node could take its targets")),
                    None => Err(no_cluster("it was not drained")),
                });
            }
            ControlRequest::Forget { node, reply } => match &self.clustering {
                Some(clustering) => clustering.gossip.forget(node, reply),
                None => drop(reply.send(Err(no_cluster("it has no members to forget")))),
            },
            ControlRequest::Metrics(reply) => self.reporter().metrics(reply),
            ControlRequest::Targets {
                job,
                with_active,
                reply,
            } => match with_active {
                true => self.reporter().targets(job, reply).await,
                false => self.reporter().jobs(job.as_deref(), reply),
            },
            ControlRequest::Lists(reply) => drop(reply.send(Some(self.jobs.target_lists()))),
            ControlRequest::Fitness(reply) => self.reporter().fitness(reply),
        }
    }

    fn reporter(&self) -> Reporter<'_> {
        Reporter {
            readings: &self.readings,
            sources: &self.sources,
            discovery: &self.discovery,
            clustering: self.clustering.as_ref(),
            adopted: self.adopted_wals.as_ref(),
            jobs: &self.jobs,
            aggregation: &self.aggregation,
            shards: &self.shards,
            clock_steps: self.clock_steps.count,
            folder: &self.launcher.folder,
            web: &self.web,
        }
    }

    /// Responds to requests until `end` completes, in the middle of work that no other event may
    /// interrupt. Those that do more than read are postponed.
    async fn respond_until(&mut self, end: impl Future<Output = ()>) {
        let mut end = pin!(end);
        loop {
            let has_capacity = self.postponed.len() < POSTPONED_EVENTS_MAX;
            let event = tokio::select! {
                () = &mut end => return,
                Some(query) = self.queries.recv() => Event::Query(query),
                event = Clustering::next_message(&mut self.clustering), if has_capacity => {
                    Event::Cluster(event)
                }
            };
            match event {
                event if !event.is_read_only() => self.postponed.push_back(event),
                Event::Query(query) => self.respond(query).await,
                Event::Cluster(event) => {
                    if let Some(clustering) = &mut self.clustering {
                        let node = (&self.shards, &self.jobs);
                        let done =
                            clustering.handle(event, node, &self.discovery, self.web.queries());
                        // Ignore the error: a request causes none.
                        let _ = done.await;
                    }
                }
                _ => {}
            }
        }
    }
}

fn no_cluster(consequence: &str) -> String {
    format!("this node runs without a cluster: {consequence}")
}
