//! Connects the control loop to the cluster: applies each `Timeline` (who owns which targets, now
//! and after agreed changes) from the gossip thread to the jobs, and proposes this node's desired
//! state.
//!
//! It also does the I/O of the protocols between nodes, which `docs/protocols.md` describes. A
//! *handover* moves a target to another node. A *fence* holds the target's new samples back until
//! its older samples have been sent. A node *adopts* the unsent WAL of a stopping peer by taking a
//! copy and sending it. `Custody` is the state machine that decides on all three.

mod adopted;
mod arrivals;
mod condition;
mod cost_watch;
mod custodian;
mod fitness;
mod gossip;
mod history;
mod inquiries;
mod joining;
mod lateness;
mod leave;
mod losses;
mod peer_lines;
mod places;
mod relay;
mod requests;
mod responses;
mod runs;
mod serving;
mod status;
mod stopping;
mod upgrade;
mod wal_files;
mod wal_move;
mod watermarks;

use super::jobs::{Change, DiscoveryUpdate, Jobs};
use super::shards::{ClusterReport, Shards};
use crate::gossip::{FromGossip, ToGossip};
use crate::options::{EngineOptions, RunError};
pub(super) use adopted::AdoptedWals;
use arrivals::IncomingHandovers;
pub(super) use condition::Condition;
use cost_watch::CostPoller;
use custodian::Custodian;
pub(crate) use custodian::has_saved_fences;
use fitness::{HealthCheckResult, HealthChecker};
pub(crate) use gossip::GossipHandle;
use history::ClusterHistory;
pub(super) use lateness::BacklogLimits;
use leave::Leave;
pub(super) use losses::LossTracker;
use relay::ReceiverLinks;
use ringscrape_api::{ControlRequest, Readiness};
use ringscrape_cluster::Timeline;
use ringscrape_cluster::state::{DesiredState, Event};
use ringscrape_config::EndpointConfig;
use ringscrape_custody::{Custody, HandoverKind};
use ringscrape_discovery::Discovery;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::aggregating::{Inquirer, Takeovers};
use ringscrape_shard::internal::series_limits::LimitsMessage;
use ringscrape_shard::internal::{CostReport, Message};
use runs::RunFile;
use serving::RequestHandler;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
pub(super) use stopping::FlushOptions;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tracing::debug;
use upgrade::PeerReleases;

/// The default of `--cluster.forget-after`: how long a minority waits before it takes over the
/// targets of unresponsive members. Chosen so that a surviving node has all targets within a
/// minute.
const FORGET_AFTER_MS: u64 = 45_000;

/// The control loop's state for this node's cluster membership.
pub(super) struct Clustering {
    pub(super) gossip: GossipHandle,
    /// Who owns which targets, now and after agreed changes. It has no members until this node has
    /// found its cluster.
    timeline: Arc<Timeline>,
    /// The target ownership (`timeline`) that was last applied to the jobs.
    applied_timeline: Arc<Timeline>,
    /// When to apply the target ownership (`timeline`) to the jobs next: at once if it is new, else
    /// when its next change takes effect.
    apply_at_ms: Option<i64>,
    /// The desired state that was last sent to the gossip thread.
    proposed_state: Option<DesiredState>,
    is_drained: bool,
    is_isolated: bool,
    leaving: Option<Leave>,
    incoming: IncomingHandovers,
    inquirer: Inquirer,
    peer_releases: PeerReleases,
    request_handler: RequestHandler,
    health_checker: HealthChecker,
    backlog_limits: BacklogLimits,
    run_file: RunFile,
    slots_missed_by_restart: u64,
    storage_path: PathBuf,
    costs: CostPoller,
    series_copier: places::AdmittedSeriesCopier,
    history: ClusterHistory,
}

/// An input for [`Clustering::handle`].
pub(super) enum ClusterEvent {
    Gossip(FromGossip),
    Costs(Vec<CostReport>),
    HealthCheck(HealthCheckResult),
    /// `Custody` can proceed with handed-over targets that this node has not discovered. That
    /// changes the jobs, so the event goes to [`Clustering::resolve_unclaimed`] instead.
    UnclaimedTargets,
    PeerReleases(upgrade::ReleaseCheckResult),
    /// A change of ownership takes effect, or a component's timer is due.
    Timer,
}

impl Clustering {
    pub(super) fn new(
        gossip: GossipHandle,
        options: &EngineOptions,
        shards: &Shards,
        network: Handle,
        inquirer: Inquirer,
    ) -> Self {
        let storage_path = &options.storage_path;
        let nobody = vec![(i64::MIN, Arc::default())];
        let timeline = Arc::new(Timeline::new(gossip.thread.name.clone(), nobody));
        let peers = gossip.peers();
        let runs = RunFile::open(storage_path, &gossip.thread.name);
        let links = ReceiverLinks::new(peers.clone(), network);
        let earlier = runs.with(|run, _| run.previous_run());
        let custodian = Custodian::new(storage_path, shards.len(), peers.clone(), earlier);
        let shared = shards.shared().clone();
        let adopted =
            AdoptedWals::new(storage_path, custodian.clone(), Some(links.clone()), shared);
        Self {
            applied_timeline: timeline.clone(),
            timeline,
            apply_at_ms: Some(i64::MIN),
            proposed_state: None,
            is_drained: false,
            is_isolated: false,
            leaving: None,
            incoming: IncomingHandovers::default(),
            inquirer,
            peer_releases: PeerReleases::new(peers.clone()),
            health_checker: HealthChecker::new(peers.clone(), links.clone(), runs.clone()),
            request_handler: RequestHandler {
                watermarks: shards.shared().watermarks().clone(),
                adopted,
                links,
                custodian,
            },
            run_file: runs,
            backlog_limits: BacklogLimits::new(options),
            slots_missed_by_restart: 0,
            storage_path: storage_path.to_owned(),
            costs: CostPoller::new(gossip.options.budget_samples_per_s),
            series_copier: Default::default(),
            history: ClusterHistory::default(),
            gossip,
        }
    }

    /// The paths to the receivers, which all remote write requests must use. Each `Link` sends to
    /// its receiver directly or through a peer.
    pub(super) fn links(&self) -> ReceiverLinks {
        self.request_handler.links.clone()
    }

    /// Responds to another node's query about this node's WAL.
    pub(super) fn respond_to_query(&self, query: ControlRequest) {
        self.request_handler.custodian.respond_to_query(query);
    }

    pub(super) fn set_endpoints(&self, endpoints: &[Arc<EndpointConfig>]) {
        self.request_handler.links.retain_endpoints(endpoints);
    }

    /// Configures gossip, and goes on holding back the samples that, before the restart, were
    /// waiting for their targets' previous owners to send older ones. Call it before the shards get
    /// their endpoints.
    pub(super) async fn start(&mut self, options: &EngineOptions, shards: &Shards) -> AdoptedWals {
        let after_ms = options.forget_after_ms.unwrap_or(FORGET_AFTER_MS);
        self.gossip.send(ToGossip::ForgetAfter(after_ms)).await;
        let custodian = self.request_handler.custodian.clone();
        if self.gossip.skips_crash_wait {
            custodian.with(|custody, _| custody.skip_crash_wait());
        }
        self.run_file.start_saving(self.links(), custodian);
        self.request_handler
            .custodian
            .start(shards.mailboxes())
            .await;
        crate::task::spawn(inquiries::forward_inquiries(
            self.inquirer.clone(),
            self.gossip.peers(),
        ));
        watermarks::start_exchange(self.request_handler.watermarks.clone(), self.gossip.peers());
        self.request_handler.adopted.resume(options).await;
        self.request_handler.adopted.clone()
    }

    /// Makes new samples wait until the adopted WALs are sent, since those may hold older samples
    /// of the same pushed series. It applies to everything that the shards get after this call.
    pub(super) async fn wait_for_adopted_wals(&self) {
        self.request_handler
            .custodian
            .with(Custody::wait_for_moved_wals);
        self.request_handler.custodian.flush_to_shards(None).await;
    }

    /// Whether the shards may be replaced: the node is not leaving, and no handover is in progress.
    pub(super) fn can_replace_shards(&self) -> bool {
        self.leaving.is_none()
            && !self
                .request_handler
                .custodian
                .with(|custody, _| custody.is_handing_over())
    }

    /// Tells newly started shards whether their WAL records may share timestamps.
    pub(super) async fn configure_new_shards(&self, shards: &Shards) {
        let shares = self.peer_releases.may_share_timestamps();
        shards.broadcast(|| Message::ShareTimestamps(shares)).await;
    }

    /// Waits for the next event; never completes without a cluster. Cancel safe.
    pub(super) async fn next(clustering: &mut Option<Self>) -> ClusterEvent {
        let Some(this) = clustering else {
            return std::future::pending().await;
        };
        let due = this.next_due();
        tokio::select! {
            message = this.gossip.receive() => ClusterEvent::Gossip(message),
            Some(reports) = this.costs.reports.recv() => ClusterEvent::Costs(reports),
            Some(round) = this.health_checker.check_results.recv() => {
                ClusterEvent::HealthCheck(round)
            }
            () = this.request_handler.custodian.wait_until_jobs_needed() => {
                ClusterEvent::UnclaimedTargets
            }
            Some(finding) = this.peer_releases.results.recv() => {
                ClusterEvent::PeerReleases(finding)
            }
            () = tokio::time::sleep_until(due.into()) => ClusterEvent::Timer,
        }
    }

    fn next_due(&self) -> Instant {
        let view = self.apply_at_ms.map(|at_ms| {
            let wait_ms = at_ms.saturating_sub(clock::now_ms()).clamp(0, 60_000);
            Instant::now() + Duration::from_millis(wait_ms.unsigned_abs())
        });
        let leave = self.leaving.as_ref().map(|leaving| leaving.next_check);
        let join_ms = self.run_file.with(|run, now| run.join_wait_ms(now));
        let join = join_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        let timers = [view, leave, join, self.health_checker.next_check()];
        timers
            .into_iter()
            .flatten()
            .fold(self.costs.next_poll, Instant::min)
    }

    /// Passes an event to the component that it concerns.
    ///
    /// # Errors
    /// This node cannot take part in its cluster, so the process has to stop.
    pub(super) async fn handle(
        &mut self,
        event: ClusterEvent,
        (shards, jobs): (&Shards, &Jobs),
        discovery: &Discovery,
        queries: &mpsc::Sender<ControlRequest>,
    ) -> Result<(), RunError> {
        match event {
            ClusterEvent::Gossip(message) => {
                self.handle_gossip(message, shards, jobs, queries).await?
            }
            ClusterEvent::Timer => {
                self.costs.poll_if_due(shards).await;
                self.health_checker
                    .check_if_due(shards, jobs, discovery, &self.request_handler);
                self.peer_releases.check();
            }
            ClusterEvent::UnclaimedTargets => {
                unreachable!("BUG: this event is for `resolve_unclaimed`")
            }
            ClusterEvent::PeerReleases(finding) => {
                let shared = self.peer_releases.may_share_timestamps();
                if self.peer_releases.apply(finding) {
                    self.apply_at_ms = Some(i64::MIN);
                }
                let shares = self.peer_releases.may_share_timestamps();
                if shares != shared {
                    debug!(shares, "changing whether the WAL shares timestamps");
                    shards.broadcast(|| Message::ShareTimestamps(shares)).await;
                }
            }
            ClusterEvent::HealthCheck(round) => {
                let has_budgets = self.timeline.view_at(clock::now_ms()).has_budgets();
                self.health_checker
                    .apply_check_result(round, jobs, has_budgets);
                let unreached = self.request_handler.links.unreachable_endpoints();
                self.request_handler
                    .custodian
                    .with(|custody, now| custody.set_unreachable_endpoints(unreached, now));
                let view = self.timeline.view_at(i64::MAX);
                self.series_copier
                    .copy_if_due(shards, self.gossip.peers(), view);
            }
            ClusterEvent::Costs(reports) => {
                self.costs.learn(&reports, &self.timeline, jobs);
                if self.costs.take_refusal_check(&self.timeline) {
                    cost_watch::log_refused_targets(self.fleet(jobs), jobs.targets());
                }
            }
        }
        Ok(())
    }

    async fn handle_gossip(
        &mut self,
        message: FromGossip,
        shards: &Shards,
        jobs: &Jobs,
        queries: &mpsc::Sender<ControlRequest>,
    ) -> Result<(), RunError> {
        match message {
            FromGossip::Timeline(timeline) => {
                self.peer_releases.check();
                self.request_handler
                    .custodian
                    .with(Custody::expect_new_owners);
                self.timeline = timeline;
                self.apply_at_ms = Some(i64::MIN);
            }
            FromGossip::Event(event) => {
                match &event {
                    Event::StoodStill { .. } => {
                        shards.broadcast(|| Message::Pause).await;
                        self.request_handler
                            .custodian
                            .with(Custody::wait_for_all_wals);
                        self.request_handler.custodian.flush_to_shards(None).await;
                    }
                    Event::Founded(founder) | Event::Joined(founder) => {
                        self.peer_releases.check();
                        // Tell the shards when the cluster last had no running node. That is
                        // normally when it was bootstrapped. But a node that is slow to stop can
                        // keep the old cluster alive, so use the current time if this node was its
                        // last member.
                        let at_ms = match self
                            .run_file
                            .with(|run, _| run.previous_run().was_last_to_stop)
                        {
                            true => clock::now_ms(),
                            false => founder.founded_ms,
                        };
                        let message = || Message::SeriesLimits(LimitsMessage::Interrupted(at_ms));
                        shards.broadcast(message).await;
                    }
                    Event::GoOn => shards.broadcast(|| Message::Resume).await,
                    Event::Isolated(is_isolated) => self.is_isolated = *is_isolated,
                    _ => {}
                }
                self.request_handler
                    .custodian
                    .with(|custody, now| custody.on_cluster_event(&event, now));
                self.run_file.with(|run, _| run.on_cluster_event(&event));
                self.history.record(event);
            }
            FromGossip::ResumeShard(shard) => shards.send(shard, Message::Resume).await,
            FromGossip::HandOver { from, bytes, taken } => {
                let confirm = |result| drop(taken.send(result));
                self.take_over(&from, HandoverKind::Direct, bytes, jobs, confirm)
                    .await;
            }
            FromGossip::Question {
                from,
                bytes,
                answer,
            } => {
                debug!(node = %from, "received a query from another node");
                self.respond(&from, bytes, answer, shards, jobs, queries)
                    .await;
            }
            FromGossip::Failed(reason) => return Err(RunError::Cluster { reason }),
        }
        Ok(())
    }

    pub(super) async fn handle_shard_report(&mut self, report: ClusterReport) {
        match report {
            // A shard has stalled. If the whole process did, other nodes may own its targets by
            // now. The gossip thread decides when the shard may resume, and sends any new target
            // ownership first.
            ClusterReport::Paused(shard) => self.gossip.send(ToGossip::ShardPaused(shard)).await,
            ClusterReport::HandOver(to, scrapes) => {
                self.request_handler
                    .custodian
                    .with(|custody, now| custody.hand_over(&to, scrapes, now));
            }
        }
    }

    /// Returns the timeline if all targets must be reassigned now, because the timeline is new or
    /// one of its changes has taken effect.
    pub(super) fn take_due_timeline(&mut self, now_ms: i64) -> Option<Arc<Timeline>> {
        self.apply_at_ms.filter(|at_ms| *at_ms <= now_ms)?;
        self.apply_at_ms = self.timeline.next_change_ms(now_ms);
        self.costs.observe(&self.timeline);
        Some(self.timeline.clone())
    }

    /// Records the timeline after all targets have been reassigned by it. Returns `changes`, the
    /// result of the reassignment, plus any changes that a new kind of target key causes.
    pub(super) fn finish_reassignment(
        &mut self,
        mut changes: Vec<Change>,
        now_ms: i64,
        jobs: &mut Jobs,
    ) -> Vec<Change> {
        self.history.record_moves(&self.timeline, jobs, now_ms);
        let timeline = self.timeline.clone();
        self.request_handler
            .custodian
            .with(|custody, now| custody.set_timeline(timeline, now));
        if let Some(identity) = self.peer_releases.key_kind() {
            let touched = jobs.set_key_kind(identity, now_ms);
            changes.extend(jobs.reconcile(&touched, clock::now_ms()));
        }
        changes
    }

    /// Tells `Custody` the target keys of this node's aggregation results, and the keys of the
    /// staleness markers that it writes for other nodes.
    pub(super) fn set_result_keys(&self, keys: (Vec<u64>, Vec<u64>)) {
        self.request_handler
            .custodian
            .with(|custody, _| custody.set_result_keys(keys));
    }

    pub(super) fn takeovers(&self) -> Takeovers {
        let detection_ms = self.gossip.options.detection_time_ms;
        self.request_handler
            .custodian
            .with(|custody, _| custody.takeovers(detection_ms))
    }

    /// Records that the shards have been sent the changes of the latest timeline.
    pub(super) fn mark_timeline_applied(&mut self) {
        self.applied_timeline = self.timeline.clone();
    }

    /// Returns a discovery update that may be applied now. An update that removes most of a job's
    /// targets is held back until the peers confirm it.
    pub(super) fn admit_update(
        &mut self,
        update: DiscoveryUpdate,
        jobs: &Jobs,
    ) -> Option<DiscoveryUpdate> {
        let has_cluster = !self.timeline.view_at(clock::now_ms()).members().is_empty();
        let job = jobs.discovery_summary_for(&update).filter(|_| has_cluster);
        self.health_checker
            .admit_update(update, job.map(|job| job.discovered_count))
    }

    /// The discovery updates that the peers have confirmed since the last call.
    pub(super) fn take_confirmed_updates(&mut self) -> Vec<DiscoveryUpdate> {
        self.health_checker.take_confirmed_updates()
    }

    /// Records whether this node is scraping, and counts the scrapes that it missed because of a
    /// crash.
    pub(super) fn note_progress(&mut self, jobs: &Jobs) {
        let is_ready = !matches!(self.readiness(), Readiness::Starting);
        if let Some(from_ms) = self.run_file.with(|run, _| run.set_ready(is_ready)) {
            let slots = jobs.slots_between(from_ms, clock::now_ms());
            self.request_handler
                .custodian
                .with(|custody, now| custody.set_missed_slots(slots, now));
        }
        let missed = self
            .request_handler
            .custodian
            .with(|custody, now| custody.take_missed_slots(now));
        self.slots_missed_by_restart += missed.values().sum::<u64>();
    }

    /// Sends this node's desired state to the gossip thread, if it has changed.
    pub(super) async fn propose(&mut self, jobs: &Jobs, knows_stored: bool) {
        let has_given_up = || self.health_checker.has_given_up_undiscovered_jobs(jobs);
        let may_join = self
            .run_file
            .with(|run, now| joining::may_join(run, jobs, knows_stored, has_given_up, now));
        let may_join = may_join && self.peer_releases.key_kind().is_some();
        let is_willing = may_join && !self.is_drained && self.leaving.is_none();
        let desired = DesiredState {
            is_active: self.health_checker.is_active(is_willing),
            weight: self.gossip.options.weight,
            jobs: self.health_checker.healthy_jobs(jobs.announced_versions()),
            heavy: self.costs.costs_to_publish(),
        };
        if self.proposed_state.as_ref() != Some(&desired) {
            self.proposed_state = Some(desired.clone());
            self.gossip.send(ToGossip::DesiredState(desired)).await;
        }
    }

    /// Drains this node, or undoes that. Draining fails if no other node is active.
    pub(super) fn drain(&mut self, is_drained: bool) -> Result<(), String> {
        let members = self.timeline.view_at(clock::now_ms()).members();
        if is_drained
            && members
                .iter()
                .all(|active| active.name == *self.timeline.me())
        {
            let text = "cannot drain: no other active node could take over the targets";
            return Err(text.to_owned());
        }
        self.is_drained = is_drained;
        Ok(())
    }

    /// Begins a planned leave. Returns false if one is already under way.
    pub(super) fn begin_leave(&mut self, flush_ms: u64, stops_early: bool) -> bool {
        let is_first = self.leaving.is_none();
        self.leaving.get_or_insert(Leave::new(stops_early));
        self.request_handler
            .custodian
            .with(|custody, now| custody.leave(flush_ms, now));
        is_first
    }

    /// Whether a planned leave is complete, so that the process may stop.
    pub(super) async fn has_left(&mut self, shards: &Shards) -> bool {
        let Some(leaving) = &mut self.leaving else {
            return false;
        };
        let is_over = leaving.is_over(
            &self.timeline,
            shards,
            &self.request_handler.custodian,
            &self.inquirer,
        );
        leaving.has_ended = is_over.await;
        leaving.has_ended
    }

    /// Stops the shards and the gossip thread. If the node has finished leaving the cluster, its
    /// unsent WALs are moved to its peers, unless `signal` completes first.
    ///
    /// # Errors
    /// A shard did not stop cleanly, or the disk hangs.
    pub(super) async fn stop(
        self,
        shards: (Shards, Vec<u64>),
        flush: FlushOptions,
        signal: impl Future<Output = ()>,
    ) -> Result<(), RunError> {
        let runs = self.run_file.clone();
        let flush_time = Duration::from_millis(flush.deadline_ms);
        tokio::select! {
            result = self.shut_down(shards.0, shards.1, flush, signal) => result,
            error = runs.detect_hung_disk(flush_time) => Err(error),
        }
    }

    async fn shut_down(
        self,
        shards: Shards,
        kept_keys: Vec<u64>,
        mut flush: FlushOptions,
        signal: impl Future<Output = ()>,
    ) -> Result<(), RunError> {
        self.run_file.with(|run, _| run.record_stop(&self.timeline));
        let has_left = self.leaving.as_ref().is_some_and(|leave| leave.has_ended);
        let left_ms = self
            .request_handler
            .custodian
            .with(|custody, now| custody.flush_left_ms(now));
        let left_ms = left_ms.unwrap_or(flush.deadline_ms);
        let custodian = self.request_handler.custodian.clone();
        let links = self.links();
        flush.deadline_ms = left_ms;
        let result = if has_left {
            self.health_checker
                .backlogs
                .transfer_reports(&custodian)
                .await;
            stopping::stop_after_leave(
                self.gossip,
                self.request_handler,
                shards,
                kept_keys,
                self.storage_path,
                flush,
                signal,
            )
            .await
        } else {
            stopping::stop_at_once(self.gossip, self.request_handler, shards, flush).await
        };
        if result.is_ok() {
            self.run_file.save(false, &links, &custodian).await;
        }
        result
    }
}
