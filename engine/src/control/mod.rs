//! The control loop: reacts to configuration, discovery, the cluster, signals and API queries, and
//! gives the shards their targets and endpoints.
//!
//! The loop runs on the control thread. It waits for an [`Event`], passes it to the room that
//! owns the affected state, and then calls [`Control::reconcile`]. Slow work runs in tasks.

mod cluster_figures;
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

use crate::options::{Options, RunError};
use crate::server::Sites;
use clustering::{Adopted, ClusterEvent, Clustering, Flush};
pub(crate) use clustering::{Gossip, has_saved_fences};
use desired::Routes;
use endpoints::Endpoints;
pub(crate) use endpoints::log_sender::LogSender;
use jobs::{Jobs, Origin, Relabelling, Update};
pub(crate) use pushing::Pushing;
use reconcile::Changed;
use reports::{Readings, Reporter};
use ringscrape_api::{MoreQuery, Query};
use ringscrape_config::{Config, Destination, ScrapeConfig};
use ringscrape_discovery::{Discovery, JobUpdate};
use ringscrape_runtime::background::Background;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::aggregating::{Aggregation, Node, name_without_cluster};
use series_budgets::SeriesBudgets;
use shards::{ClockSteps, ForCluster, ShardEvent, flatten, reply_with};
pub(crate) use shards::{Launcher, Scaling, Shards};
pub(crate) use sources::Service;
use sources::{SourceEvent, Sources};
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
const POSTPONED_MAX: usize = 16;

/// The threads that the control loop gives work to.
pub(crate) struct Threads {
    /// Serves the API and talks to the configuration store, so that neither is blocked
    /// while the control loop processes many targets.
    pub(crate) network: Background,
    pub(crate) shards: Shards,
    /// `None` without a cluster.
    pub(crate) gossip: Option<Gossip>,
    pub(crate) launcher: Launcher,
    pub(crate) scaling: Scaling,
    /// `None` unless the node takes pushes.
    pub(crate) pushing: Option<Pushing>,
}

/// Connects the rooms of the control plane.
pub(crate) struct Control {
    options: Arc<Options>,

    // The sources of the desired state.
    sources: Sources,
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
    /// The logs of other nodes; `None` if there is no cluster and no such log.
    adopted: Option<Adopted>,
    clock_steps: ClockSteps,
    series_budgets: SeriesBudgets,
    launcher: Launcher,
    scaling: Scaling,
    pushing: Option<Pushing>,

    // The API and what it shows.
    web: Web,
    asked: mpsc::Receiver<Query>,
    asked_more: mpsc::Receiver<MoreQuery>,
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
    Overdue,
    /// It is time to look for the successors of targets that have gone.
    Successors,
    /// The shards have room for more of a large change.
    Resume,
    Sources(SourceEvent),
    /// The jobs found by `kubernetes_monitors` have changed.
    Monitors,
    /// The wall clock was set far back.
    ClockSetBack,
    /// It is time to share out the budgets of series again.
    SeriesBudgets,
    /// It is time to look at the load of the shards.
    Load,
    Query(Query),
    MoreQuery(MoreQuery),
    Hangup,
    Stop(&'static str),
}

impl Event {
    /// Whether it changes nothing, and may see a change that has reached the shards only in part.
    fn only_reads(&self) -> bool {
        match self {
            Self::Query(
                Query::Marks(..)
                | Query::Lacking { .. }
                | Query::Drain { .. }
                | Query::Forget { .. }
                | Query::Reload(_),
            ) => false,
            Self::Query(_) | Self::MoreQuery(_) => true,
            Self::Cluster(event) => event.only_reads(),
            _ => false,
        }
    }
}

impl Control {
    pub(crate) fn new(
        options: Arc<Options>,
        (config, known): (Config, Vec<Destination>),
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
            name: (gossip.as_ref())
                .map_or_else(name_without_cluster, |one| one.thread.name.to_string()),
            is_clustered: gossip.is_some(),
        };
        let to_gossip = gossip.as_ref().map(|one| one.thread.mailbox.downgrade());
        let aggregation = Aggregation::new(&options.storage_path, node, shards.for_aggregation());
        let clustering = gossip.map(|gossip| {
            let on_network = network.enter();
            let handle = tokio::runtime::Handle::current();
            drop(on_network);
            let clustering =
                Clustering::new(gossip, &options, &shards, handle, aggregation.inquirer());
            let links = clustering.links();
            endpoints.prepare_with(move |endpoint, poster| {
                endpoints::warn_of_replica_label(endpoint);
                links.attach(endpoint, poster);
            });
            clustering
        });
        let sources = Sources::new(config, known, service, options.clone(), sites.clone());
        let (started_ms, _) = sources.last_reload();
        let pushes = pushing.as_ref().map(|own| own.pushes.clone());
        let (web, (asked, asked_more)) = Web::new(network, sites, to_gossip, pushes);
        Self {
            sources,
            discovery: Discovery::with_settings(discovered),
            updates,
            relabelling: Relabelling::new(clustering.is_some(), shards.shared().budget.clone()),
            clustering,
            jobs: Jobs::new(shards.len()),
            routes: Routes::open(&options.storage_path),
            endpoints,
            aggregation,
            adopted: None,
            clock_steps: ClockSteps::new(&shards),
            series_budgets: SeriesBudgets::new(),
            launcher,
            scaling,
            pushing,
            shards,
            web,
            asked,
            asked_more,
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
        let stop_serving = (self.web).serve(listeners, &self.options, &self.shards);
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
                () = self.jobs.successors_due() => Event::Successors,
                () = have_room, if self.jobs.is_unfinished() => Event::Resume,
                event = self.sources.next() => Event::Sources(event),
                () = monitors.changed() => Event::Monitors,
                () = self.clock_steps.next_large() => Event::ClockSetBack,
                () = self.series_budgets.due() => Event::SeriesBudgets,
                () = self.scaling.due() => Event::Load,
                Some(query) = self.asked.recv() => Event::Query(query),
                Some(query) = self.asked_more.recv() => Event::MoreQuery(query),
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
                let kept = (self.jobs.assigned_keys()).chain(self.aggregation.keys().0);
                let shards = (self.shards, kept.collect());
                clustering.stop(shards, flush, signal).await
            }
            None => {
                let awaited = self.adopted.iter().flat_map(Adopted::mailboxes).collect();
                let shards = self.shards.waiting_for(awaited);
                let stopped = shards.stop(flush.deadline_ms, flush.stops_early).await;
                if let Some(adopted) = &self.adopted {
                    adopted.leave_behind().await;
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
        let (options, shards) = (&self.options, &self.shards);
        self.adopted = match &mut self.clustering {
            Some(clustering) => Some(clustering.start(options, shards).await),
            None => {
                shards.broadcast(|| Message::ShareTimestamps(true)).await;
                Adopted::resume_alone(options, shards).await
            }
        };
        let applied = self.reconcile(Changed::Everything).await;
        (self.adopted.iter()).for_each(|adopted| adopted.custodian.start_asking());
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

    /// Passes an event to its room. Returns what has changed, or `Break` to stop.
    async fn handle(&mut self, event: Event) -> Result<ControlFlow<(), Changed>, RunError> {
        match event {
            Event::Shards(event) => {
                match (self.shards.handle(event).await?, &mut self.clustering) {
                    (Some(report), Some(clustering)) => clustering.handle_shard(report).await,
                    (Some(ForCluster::Paused(shard)), None) => {
                        self.shards.send(shard, Message::Resume).await
                    }
                    _ => {}
                }
            }
            Event::Cluster(ClusterEvent::Unclaimed) => {
                if let Some(clustering) = &mut self.clustering {
                    let changes = clustering.settle(&self.shards, &mut self.jobs).await;
                    self.assign(changes).await;
                }
            }
            Event::Cluster(event) => {
                if let Some(clustering) = &mut self.clustering {
                    let (node, queries) = ((&self.shards, &self.jobs), self.web.queries());
                    (clustering.handle(event, node, &self.discovery, queries)).await?;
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
            Event::Successors => {
                let keys = self.jobs.take_continued().unwrap_or_default();
                self.shards.keep_series(keys).await;
            }
            Event::Resume => return Ok(Continue(Changed::Unfinished)),
            Event::Sources(SourceEvent::Stored(stored)) => {
                let names = self.sources.take_stored(&stored);
                // After a periodic listing of the store, even a failed one, apply everything again
                // to drop unused endpoints.
                return Ok(Continue(match stored.is_of_listing {
                    true => Changed::Everything,
                    false => Changed::Stored(names),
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
            Event::Load => self.grow_if_busy().await?,
            Event::Query(query) => self.answer(query).await,
            Event::MoreQuery(query) => self.reporter().answer_more(query).await,
            Event::Hangup => self.sources.request_reload(None),
            Event::Sources(SourceEvent::Loaded(loaded)) => self.relabelling.add_reload(*loaded),
            Event::Stop(signal) => {
                self.pushing.iter_mut().for_each(Pushing::stop);
                let (flush_ms, stops_early) =
                    (self.options.flush_deadline_ms, self.options.stops_early);
                let clustering = self.clustering.as_mut();
                if !clustering.is_some_and(|one| one.begin_leave(flush_ms, stops_early)) {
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
        Ok(Continue(Changed::Nothing))
    }

    /// Passes a query to the room that answers it.
    async fn answer(&mut self, query: Query) {
        match query {
            Query::Ready(answer) => drop(answer.send(self.reporter().readiness())),
            Query::Marks(..) | Query::Lacking { .. } => {
                if let Some(clustering) = &self.clustering {
                    clustering.answer_query(query);
                }
            }
            Query::Reload(answer) => self.sources.request_reload(Some(answer)),
            Query::Fleet(answer) => drop(answer.send(self.reporter().fleet())),
            Query::Jobs(answer) => drop(answer.send(self.jobs.discovered())),
            Query::Metadata(answer) => {
                let asked = self.shards.ask(Message::metadata_in_slices).await;
                reply_with(asked, answer, flatten)
            }
            Query::Status(answer) => {
                drop(answer.send(self.reporter().process_status(&self.options)))
            }
            Query::Cluster(answer) => self.reporter().cluster(answer),
            Query::Discovery(answer) => drop(answer.send(self.discovery.status())),
            Query::Service(answer) => {
                let _ = answer.send(self.sources.service().map(Service::for_api));
            }
            Query::Health { keys, answer } => {
                let asked = match keys {
                    None => self.shards.ask(Message::Statuses).await,
                    Some(keys) => self.shards.ask_statuses(keys).await,
                };
                reply_with(asked, answer, flatten);
            }
            Query::Configs { names, answer } => self.reporter().configs(names, answer).await,
            Query::Overview(answer) => self.reporter().overview(answer).await,
            Query::Drain { is_drained, answer } => {
                let _ = answer.send(match &mut self.clustering {
                    Some(clustering) => clustering.drain(is_drained),
                    None if is_drained => Err(no_cluster("no other node could take its targets")),
                    None => Err(no_cluster("it was not drained")),
                });
            }
            Query::Forget { node, answer } => match &self.clustering {
                Some(clustering) => clustering.gossip.forget(node, answer),
                None => drop(answer.send(Err(no_cluster("it has no members to forget")))),
            },
            Query::Metrics(answer) => self.reporter().metrics(answer),
            Query::Targets(answer) => self.reporter().targets(None, answer).await,
        }
    }

    fn reporter(&self) -> Reporter<'_> {
        Reporter {
            readings: &self.readings,
            sources: &self.sources,
            discovery: &self.discovery,
            clustering: self.clustering.as_ref(),
            adopted: self.adopted.as_ref(),
            jobs: &self.jobs,
            aggregation: &self.aggregation,
            shards: &self.shards,
            clock_steps: self.clock_steps.count,
            folder: &self.launcher.folder,
            web: &self.web,
        }
    }

    /// Answers questions until `end` completes, in the middle of work that no other event may
    /// interrupt. Those that do more than read are postponed.
    async fn answer_until(&mut self, end: impl Future<Output = ()>) {
        let mut end = pin!(end);
        loop {
            let has_room = self.postponed.len() < POSTPONED_MAX;
            let event = tokio::select! {
                () = &mut end => return,
                Some(query) = self.asked.recv() => Event::Query(query),
                Some(query) = self.asked_more.recv() => Event::MoreQuery(query),
                event = Clustering::next_message(&mut self.clustering), if has_room => {
                    Event::Cluster(event)
                }
            };
            match event {
                event if !event.only_reads() => self.postponed.push_back(event),
                Event::Query(query) => self.answer(query).await,
                Event::MoreQuery(query) => self.reporter().answer_more(query).await,
                Event::Cluster(event) => {
                    if let Some(clustering) = &mut self.clustering {
                        let node = (&self.shards, &self.jobs);
                        let done =
                            clustering.handle(event, node, &self.discovery, self.web.queries());
                        // Ignore the error: a question causes none.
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
