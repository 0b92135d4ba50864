//! Connects the control loop to the cluster: applies each `Timeline` (who owns which targets, now
//! and after agreed changes) from the gossip thread to the jobs, and proposes this node's desired
//! state.

mod adopted;
mod answers;
mod arrivals;
mod condition;
mod cost_watch;
mod custodian;
mod fitness;
mod fronts;
mod gossip;
mod history;
mod inquiries;
mod joining;
mod lateness;
mod leave;
mod log_files;
mod log_move;
mod losses;
mod peer_lines;
mod places;
mod relay;
mod requests;
mod runs;
mod serving;
mod status;
mod stopping;
mod upgrade;

use super::jobs::{Change, Jobs, Update};
use super::shards::{ForCluster, Shards};
use crate::gossip::{FromGossip, ToGossip};
use crate::options::{Options, RunError};
pub(super) use adopted::Adopted;
use arrivals::Arrivals;
pub(super) use condition::Condition;
use cost_watch::CostWatch;
use custodian::Custodian;
pub(crate) use custodian::has_saved_fences;
use fitness::{Fitness, Round};
pub(crate) use gossip::Gossip;
use history::History;
pub(super) use lateness::Room;
use leave::Leave;
pub(super) use losses::Losses;
use relay::Links;
use ringscrape_api::{Query, Readiness};
use ringscrape_cluster::Timeline;
use ringscrape_cluster::state::{DesiredState, Event};
use ringscrape_config::Endpoint;
use ringscrape_custody::{Custody, Passage};
use ringscrape_discovery::Discovery;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::aggregating::{Inquirer, Takeovers};
use ringscrape_shard::internal::series_limits::LimitsMessage;
use ringscrape_shard::internal::{CostReport, Message};
use runs::Runs;
use serving::Serving;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
pub(super) use stopping::Flush;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tracing::debug;
use upgrade::Upgrade;

/// The default of `--cluster.forget-after`: how long a minority waits before it takes over the
/// targets of unresponsive members. Chosen so that a surviving node has all targets within a
/// minute.
const FORGET_AFTER_MS: u64 = 45_000;

/// The control loop's state for this node's cluster membership.
pub(super) struct Clustering {
    pub(super) gossip: Gossip,
    /// Who owns which targets, now and after agreed changes. It has no members until this node has
    /// found its cluster.
    timeline: Arc<Timeline>,
    /// The target ownership (`timeline`) that was last applied to the jobs.
    applied: Arc<Timeline>,
    /// When to apply the target ownership (`timeline`) to the jobs next: at once if it is new, else
    /// when its next change takes effect.
    apply_at_ms: Option<i64>,
    /// The desired state that was last sent to the gossip thread.
    proposed: Option<DesiredState>,
    is_drained: bool,
    is_isolated: bool,
    leaving: Option<Leave>,
    arrivals: Arrivals,
    inquirer: Inquirer,
    upgrade: Upgrade,
    serving: Serving,
    fitness: Fitness,
    room: Room,
    runs: Runs,
    slots_missed_by_restart: u64,
    storage_path: PathBuf,
    costs: CostWatch,
    places: places::PlaceCopier,
    history: History,
}

/// An input for [`Clustering::handle`].
pub(super) enum ClusterEvent {
    Gossip(FromGossip),
    Costs(Vec<CostReport>),
    Fitness(Round),
    /// This one changes the jobs, so it goes to [`Clustering::settle`].
    Unclaimed,
    Upgrade(upgrade::Finding),
    /// A change of ownership takes effect, or a component's timer is due.
    Timer,
}

impl Clustering {
    pub(super) fn new(
        gossip: Gossip,
        options: &Options,
        shards: &Shards,
        network: Handle,
        inquirer: Inquirer,
    ) -> Self {
        let storage_path = &options.storage_path;
        let nobody = vec![(i64::MIN, Arc::default())];
        let timeline = Arc::new(Timeline::new(gossip.thread.name.clone(), nobody));
        let (peers, runs) = (
            gossip.peers(),
            Runs::open(storage_path, &gossip.thread.name),
        );
        let links = Links::new(peers.clone(), network);
        let earlier = runs.with(|run, _| run.earlier());
        let custodian = Custodian::new(storage_path, shards.len(), peers.clone(), earlier);
        let shared = shards.shared().clone();
        let adopted = Adopted::new(storage_path, custodian.clone(), Some(links.clone()), shared);
        Self {
            applied: timeline.clone(),
            timeline,
            apply_at_ms: Some(i64::MIN),
            proposed: None,
            is_drained: false,
            is_isolated: false,
            leaving: None,
            arrivals: Arrivals::default(),
            inquirer,
            upgrade: Upgrade::new(peers.clone()),
            fitness: Fitness::new(peers.clone(), links.clone(), runs.clone()),
            serving: Serving {
                fronts: shards.shared().fronts().clone(),
                adopted,
                links,
                custodian,
            },
            runs,
            room: Room::new(options),
            slots_missed_by_restart: 0,
            storage_path: storage_path.to_owned(),
            costs: CostWatch::new(gossip.options.budget_samples_per_s),
            places: Default::default(),
            history: History::default(),
            gossip,
        }
    }

    /// The paths to the receivers, which all remote write requests must use. Each `Link` sends to
    /// its receiver directly or through a peer.
    pub(super) fn links(&self) -> Links {
        self.serving.links.clone()
    }

    /// Answers another node's query about this node's log.
    pub(super) fn answer_query(&self, query: Query) {
        self.serving.custodian.answer_query(query);
    }

    pub(super) fn set_endpoints(&self, endpoints: &[Arc<Endpoint>]) {
        self.serving.links.keep_only(endpoints);
    }

    /// Configures gossip, and goes on holding back the samples that, before the restart, were
    /// waiting for their targets' previous owners to send older ones. Call it before the shards get
    /// their endpoints.
    pub(super) async fn start(&mut self, options: &Options, shards: &Shards) -> Adopted {
        let after_ms = options.forget_after_ms.unwrap_or(FORGET_AFTER_MS);
        self.gossip.send(ToGossip::ForgetAfter(after_ms)).await;
        let custodian = self.serving.custodian.clone();
        if self.gossip.skips_crash_wait {
            custodian.with(|custody, _| custody.skip_crash_wait());
        }
        (self.runs).record(self.links(), custodian);
        self.serving.custodian.start(shards.mailboxes()).await;
        crate::task::spawn(inquiries::carry(self.inquirer.clone(), self.gossip.peers()));
        fronts::exchange(self.serving.fronts.clone(), self.gossip.peers());
        self.serving.adopted.resume(options).await;
        self.serving.adopted.clone()
    }

    /// See `Custody::follow_moved`. It applies to all that the shards are sent afterwards.
    pub(super) async fn follow_moved(&self) {
        self.serving.custodian.with(Custody::follow_moved);
        self.serving.custodian.reach_shards(None).await;
    }

    /// Whether the node stays, and no handover needs the present shards.
    pub(super) fn can_replace_shards(&self) -> bool {
        self.leaving.is_none() && !self.serving.custodian.with(|it, _| it.is_handing_over())
    }

    pub(super) async fn replace_shards(&self, shards: &Shards) {
        let shares = self.upgrade.may_share_timestamps();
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
            Some(round) = this.fitness.rounds.recv() => ClusterEvent::Fitness(round),
            () = this.serving.custodian.needs_jobs() => ClusterEvent::Unclaimed,
            Some(finding) = this.upgrade.results.recv() => ClusterEvent::Upgrade(finding),
            () = tokio::time::sleep_until(due.into()) => ClusterEvent::Timer,
        }
    }

    fn next_due(&self) -> Instant {
        let view = self.apply_at_ms.map(|at_ms| {
            let wait_ms = at_ms.saturating_sub(clock::now_ms()).clamp(0, 60_000);
            Instant::now() + Duration::from_millis(wait_ms.unsigned_abs())
        });
        let leave = self.leaving.as_ref().map(|leaving| leaving.due);
        let join_ms = self.runs.with(|run, now| run.join_wait_ms(now));
        let join = join_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        let timers = [view, leave, join, self.fitness.due()];
        timers
            .into_iter()
            .flatten()
            .fold(self.costs.due, Instant::min)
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
        queries: &mpsc::Sender<Query>,
    ) -> Result<(), RunError> {
        match event {
            ClusterEvent::Gossip(message) => {
                self.handle_gossip(message, (shards, jobs), queries).await?
            }
            ClusterEvent::Timer => {
                self.costs.ask_if_due(shards).await;
                self.fitness
                    .check_if_due(shards, jobs, discovery, &self.serving);
                self.upgrade.check();
            }
            ClusterEvent::Unclaimed => unreachable!("BUG: it is for `settle`"),
            ClusterEvent::Upgrade(finding) => {
                let shared = self.upgrade.may_share_timestamps();
                if self.upgrade.set(finding) {
                    self.apply_at_ms = Some(i64::MIN);
                }
                let shares = self.upgrade.may_share_timestamps();
                if shares != shared {
                    debug!(shares, "changing whether the WAL shares timestamps");
                    shards.broadcast(|| Message::ShareTimestamps(shares)).await;
                }
            }
            ClusterEvent::Fitness(round) => {
                let has_budgets = self.timeline.view_at(clock::now_ms()).has_budgets();
                self.fitness.conclude(round, jobs, has_budgets);
                let unreached = self.serving.links.unreached();
                (self.serving.custodian).with(|custody, now| custody.set_unreached(unreached, now));
                let view = self.timeline.view_at(i64::MAX);
                self.places.copy(shards, self.gossip.peers(), view);
            }
            ClusterEvent::Costs(reports) => {
                self.costs.learn(&reports, &self.timeline, jobs);
                if self.costs.take_refusal_check(&self.timeline) {
                    cost_watch::log_refused(self.fleet(jobs), jobs.targets());
                }
            }
        }
        Ok(())
    }

    async fn handle_gossip(
        &mut self,
        message: FromGossip,
        (shards, jobs): (&Shards, &Jobs),
        queries: &mpsc::Sender<Query>,
    ) -> Result<(), RunError> {
        match message {
            FromGossip::Timeline(timeline) => {
                self.upgrade.check();
                self.serving.custodian.with(Custody::expect_new_owners);
                self.timeline = timeline;
                self.apply_at_ms = Some(i64::MIN);
            }
            FromGossip::Event(event) => {
                match &event {
                    Event::StoodStill { .. } => {
                        shards.broadcast(|| Message::Pause).await;
                        self.serving.custodian.with(Custody::follow_all);
                        self.serving.custodian.reach_shards(None).await;
                    }
                    Event::Founded(founder) | Event::Joined(founder) => {
                        self.upgrade.check();
                        // A node that is slow to stop keeps the cluster's identity alive.
                        let at_ms = match self.runs.with(|run, _| run.earlier().was_last) {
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
                (self.serving.custodian).with(|custody, now| custody.note_event(&event, now));
                self.runs.with(|run, _| run.note_event(&event));
                self.history.record(event);
            }
            FromGossip::ResumeShard(shard) => shards.send(shard, Message::Resume).await,
            FromGossip::HandOver { from, bytes, taken } => {
                let confirm = |result| drop(taken.send(result));
                (self.take_over((&from, Passage::Direct), bytes, jobs, confirm)).await;
            }
            FromGossip::Question {
                from,
                bytes,
                answer,
            } => {
                debug!(node = %from, "received a query from another node");
                self.answer(&from, (bytes, answer), (shards, jobs), queries)
                    .await;
            }
            FromGossip::Failed(reason) => return Err(RunError::Cluster { reason }),
        }
        Ok(())
    }

    pub(super) async fn handle_shard(&mut self, report: ForCluster) {
        match report {
            // A shard has stalled. If the whole process did, other nodes may own its targets by
            // now. The gossip thread decides when the shard may resume, and sends any new target
            // ownership first.
            ForCluster::Paused(shard) => self.gossip.send(ToGossip::ShardPaused(shard)).await,
            ForCluster::HandOver(to, scrapes) => {
                (self.serving.custodian).with(|it, now| it.hand_over(&to, scrapes, now));
            }
        }
    }

    /// The ownership by which all targets are to be reassigned, if there is a new one or a change
    /// in it has taken effect.
    pub(super) fn take_due_timeline(&mut self, now_ms: i64) -> Option<Arc<Timeline>> {
        self.apply_at_ms.filter(|at_ms| *at_ms <= now_ms)?;
        self.apply_at_ms = self.timeline.next_change_ms(now_ms);
        self.costs.observe(&self.timeline);
        Some(self.timeline.clone())
    }

    /// Prepares for the `changes` that reassigning all targets has given, and returns all that the
    /// shards are to get.
    pub(super) fn conclude_timeline(
        &mut self,
        (mut changes, now_ms): (Vec<Change>, i64),
        jobs: &mut Jobs,
    ) -> Vec<Change> {
        self.history.record_moves(&self.timeline, jobs, now_ms);
        let timeline = self.timeline.clone();
        (self.serving.custodian).with(|custody, now| custody.set_timeline(timeline, now));
        if let Some(identity) = self.upgrade.identity() {
            let touched = jobs.set_identity(identity, now_ms);
            changes.extend(jobs.reconcile(&touched, clock::now_ms()));
        }
        changes
    }

    /// See `Custody::set_result_keys`.
    pub(super) fn set_result_keys(&self, keys: (Vec<u64>, Vec<u64>)) {
        (self.serving.custodian).with(|custody, _| custody.set_result_keys(keys));
    }

    pub(super) fn takeovers(&self) -> Takeovers {
        let detection_ms = self.gossip.options.detection_time_ms;
        (self.serving.custodian).with(|custody, _| custody.takeovers(detection_ms))
    }

    /// Records that the shards have been sent the changes of the latest ownership.
    pub(super) fn set_applied(&mut self) {
        self.applied = self.timeline.clone();
    }

    /// Returns a discovery update that may be applied now. An update that removes most of a job's
    /// targets is held back until the peers confirm it.
    pub(super) fn admit(&mut self, update: Update, jobs: &Jobs) -> Option<Update> {
        let has_cluster = !self.timeline.view_at(clock::now_ms()).members().is_empty();
        let job = jobs.found_for(&update).filter(|_| has_cluster);
        self.fitness.admit(update, job.map(|job| job.discovered))
    }

    /// The discovery updates that the peers have confirmed since the last call.
    pub(super) fn take_confirmed(&mut self) -> Vec<Update> {
        self.fitness.take_confirmed()
    }

    /// Records whether this node is scraping, and counts the scrapes that it missed because of a
    /// crash.
    pub(super) fn note_progress(&mut self, jobs: &Jobs) {
        let is_ready = !matches!(self.readiness(), Readiness::Starting);
        if let Some(from_ms) = self.runs.with(|run, _| run.set_ready(is_ready)) {
            let slots = jobs.slots_between(from_ms, clock::now_ms());
            (self.serving.custodian).with(|custody, now| custody.note_gap(slots, now));
        }
        let missed = (self.serving.custodian).with(|custody, now| custody.take_gap(now));
        self.slots_missed_by_restart += missed.values().sum::<u64>();
    }

    /// Sends this node's desired state to the gossip thread, if it has changed.
    pub(super) async fn propose(&mut self, jobs: &Jobs, knows_stored: bool) {
        let has_given_up = || self.fitness.has_given_up_silent(jobs);
        let may_join = (self.runs)
            .with(|run, now| joining::may_join(run, (jobs, knows_stored), has_given_up, now));
        let may_join = may_join && self.upgrade.identity().is_some();
        let is_willing = may_join && !self.is_drained && self.leaving.is_none();
        let desired = DesiredState {
            is_active: self.fitness.is_active(is_willing),
            weight: self.gossip.options.weight,
            jobs: self.fitness.fit_jobs(jobs.announced()),
            heavy: self.costs.to_publish(),
        };
        if self.proposed.as_ref() != Some(&desired) {
            self.proposed = Some(desired.clone());
            self.gossip.send(ToGossip::DesiredState(desired)).await;
        }
    }

    /// Drains this node, or undoes that. Draining fails if no other node is active.
    pub(super) fn drain(&mut self, is_drained: bool) -> Result<(), String> {
        let members = self.timeline.view_at(clock::now_ms()).members();
        if is_drained && members.iter().all(|one| one.name == *self.timeline.me()) {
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
        (self.serving.custodian).with(|custody, now| custody.leave(flush_ms, now));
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
            &self.serving.custodian,
            &self.inquirer,
        );
        leaving.has_ended = is_over.await;
        leaving.has_ended
    }

    /// Stops the shards and the gossip thread. If the node has finished leaving the cluster, its
    /// unsent logs are moved to its peers, unless `signal` completes first.
    ///
    /// # Errors
    /// A shard did not stop cleanly, or the disk hangs.
    pub(super) async fn stop(
        self,
        shards: (Shards, Vec<u64>),
        flush: Flush,
        signal: impl Future<Output = ()>,
    ) -> Result<(), RunError> {
        let (runs, patience) = (self.runs.clone(), Duration::from_millis(flush.deadline_ms));
        tokio::select! {
            result = self.wind_up(shards, flush, signal) => result,
            error = runs.hung(patience) => Err(error),
        }
    }

    async fn wind_up(
        self,
        (shards, kept_keys): (Shards, Vec<u64>),
        mut flush: Flush,
        signal: impl Future<Output = ()>,
    ) -> Result<(), RunError> {
        self.runs.with(|run, _| run.stop(&self.timeline));
        let has_left = self.leaving.as_ref().is_some_and(|one| one.has_ended);
        let left_ms = self.serving.custodian.with(|it, now| it.flush_left_ms(now));
        let left_ms = left_ms.unwrap_or(flush.deadline_ms);
        let (custodian, links) = (self.serving.custodian.clone(), self.links());
        let node = (self.gossip, self.serving);
        let result = if has_left {
            self.fitness.backlogs.pass_on(&custodian).await;
            stopping::stop_after_leave(
                node,
                (shards, kept_keys),
                self.storage_path,
                (flush, left_ms),
                signal,
            )
            .await
        } else {
            flush.deadline_ms = left_ms;
            stopping::stop_at_once(node, shards, flush).await
        };
        if result.is_ok() {
            self.runs.save(false, &links, &custodian).await;
        }
        result
    }
}
