//! Connects the control loop to the cluster: applies the gossip thread's timelines to the jobs, and
//! proposes this node's desired state.

mod cost_watch;
mod gossip;
mod handover;
mod history;
mod joining;
mod leave;
mod marks;
mod predecessors;
#[cfg(test)]
mod tests;

use super::cluster_figures::ClusterFigures;
use super::jobs::{Change, Jobs};
use super::shards::{ForCluster, Shards};
use crate::api::cluster::{Fleet, peers, status};
use crate::api::{Query, Readiness};
use crate::gossip::{FromGossip, ToGossip};
use crate::options::RunError;
use crate::task;
use cost_watch::CostWatch;
pub(crate) use gossip::Gossip;
use handover::Outgoing;
use history::History;
use joining::Joining;
use leave::Leaving;
use marks::Marks;
use predecessors::Predecessors;
use ringscrape_cluster::Timeline;
use ringscrape_cluster::state::{DesiredState, Event};
use ringscrape_runtime::clock;
use ringscrape_shard::mailbox::{CostReport, ToShard};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tracing::{debug, error};

/// The default of `--cluster.forget-after`, chosen so that a surviving node has all targets within
/// a minute.
const FORGET_AFTER_MS: u64 = 45_000;

/// The control loop's state for this node's cluster membership.
pub(super) struct Clustering {
    pub(super) gossip: Gossip,
    /// The ownership timeline. It has no members until this node has found its cluster.
    timeline: Arc<Timeline>,
    /// When to apply the timeline to the jobs next: at once if it is new, else when its next view
    /// begins.
    apply_at_ms: Option<i64>,
    /// The desired state that was last sent to the gossip thread.
    proposed: Option<DesiredState>,
    joining: Joining,
    is_drained: bool,
    is_isolated: bool,
    leaving: Option<Leaving>,
    pub(super) outgoing: Outgoing,
    pub(super) marks: Marks,
    predecessors: Predecessors,
    costs: CostWatch,
    history: History,
}

/// An input for [`Clustering::handle`].
pub(super) enum ClusterEvent {
    Gossip(FromGossip),
    Costs(Vec<CostReport>),
    /// A view begins, or a component's timer is due.
    Timer,
}

impl Clustering {
    pub(super) fn new(gossip: Gossip, storage_path: &Path, shards: &Shards) -> Self {
        let nobody = vec![(i64::MIN, Arc::default())];
        let marks = Marks::new(shards.mailboxes());
        Self {
            timeline: Arc::new(Timeline::new(gossip.thread.name.clone(), nobody)),
            apply_at_ms: Some(i64::MIN),
            proposed: None,
            joining: Joining::new(),
            is_drained: false,
            is_isolated: false,
            leaving: None,
            outgoing: Outgoing::new(gossip.thread.mailbox.clone(), marks.clone()),
            marks,
            predecessors: Predecessors::new(storage_path, shards.mailboxes(), gossip.peers()),
            costs: CostWatch::new(gossip.options.budget_samples_per_s),
            history: History::default(),
            gossip,
        }
    }

    /// Configures gossip and resumes saved handover waits. Call before the shards get their
    /// endpoints.
    pub(super) async fn start(&mut self, forget_after_ms: Option<u64>) {
        let after_ms = forget_after_ms.unwrap_or(FORGET_AFTER_MS);
        self.gossip.send(ToGossip::ForgetAfter(after_ms)).await;
        self.predecessors.resume().await;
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
            () = tokio::time::sleep_until(due.into()) => ClusterEvent::Timer,
        }
    }

    fn next_due(&self) -> Instant {
        let view = self.apply_at_ms.map(|at_ms| {
            let wait_ms = at_ms.saturating_sub(clock::now_ms()).clamp(0, 60_000);
            Instant::now() + Duration::from_millis(wait_ms.unsigned_abs())
        });
        let leave = self.leaving.as_ref().map(|leaving| leaving.due);
        let timers = [view, leave, self.joining.due()].into_iter().flatten();
        timers.fold(self.costs.due, Instant::min)
    }

    /// Passes an event to the component that it concerns.
    ///
    /// # Errors
    /// This node cannot take part in its cluster, so the process has to stop.
    pub(super) async fn handle(
        &mut self,
        event: ClusterEvent,
        shards: &Shards,
        jobs: &Jobs,
        queries: &mpsc::Sender<Query>,
    ) -> Result<(), RunError> {
        match event {
            ClusterEvent::Gossip(message) => self.handle_gossip(message, shards, queries).await?,
            ClusterEvent::Timer => self.costs.ask_if_due(shards).await,
            ClusterEvent::Costs(reports) => {
                self.costs.learn(&reports, &self.timeline, jobs);
                if self.costs.take_refusal_check(&self.timeline) {
                    cost_watch::log_refused(self.fleet(jobs));
                }
            }
        }
        Ok(())
    }

    async fn handle_gossip(
        &mut self,
        message: FromGossip,
        shards: &Shards,
        queries: &mpsc::Sender<Query>,
    ) -> Result<(), RunError> {
        match message {
            FromGossip::Timeline(timeline) => {
                self.timeline = timeline;
                self.apply_at_ms = Some(i64::MIN);
            }
            FromGossip::Event(event) => {
                match &event {
                    Event::StoodStill { .. } => shards.broadcast(|| ToShard::Pause).await,
                    Event::GoOn => shards.broadcast(|| ToShard::Resume).await,
                    Event::Crashed { name, .. } => self.predecessors.died(name),
                    Event::Isolated(is_isolated) => self.is_isolated = *is_isolated,
                    _ => {}
                }
                self.history.record(event);
            }
            FromGossip::ResumeShard(shard) => shards.send(shard, ToShard::Resume).await,
            FromGossip::HandOver { from, bytes, taken } => {
                let _ = taken.send(self.receive_handover(&from, bytes, shards).await);
            }
            FromGossip::Question {
                from,
                bytes,
                answer,
            } => {
                debug!(node = %from, "received a query from another node");
                let queries = queries.clone();
                task::spawn(async move {
                    let _ = answer.send(Ok(peers::answer(&queries, &bytes).await));
                });
            }
            FromGossip::Failed(reason) => return Err(RunError::Cluster { reason }),
        }
        Ok(())
    }

    pub(super) async fn handle_shard(&mut self, report: ForCluster) {
        match report {
            // If the whole process was paused, other nodes may own its targets by now. The gossip
            // thread decides, and allows resuming only after it has sent the new timeline.
            ForCluster::Paused(shard) => self.gossip.send(ToGossip::ShardPaused(shard)).await,
            ForCluster::HandOver(to, scrapes) => self.outgoing.send(to, scrapes),
        }
    }

    /// Decodes a handover and passes the last scrapes of the incoming targets to the shards. Takes
    /// milliseconds.
    async fn receive_handover(
        &mut self,
        from: &Arc<str>,
        bytes: Vec<u8>,
        shards: &Shards,
    ) -> Result<(), String> {
        let shard_count = shards.len();
        let id = handover::id(&bytes);
        let decode = move || handover::restore(&bytes, shard_count);
        let messages = match crate::task::blocking(decode).await {
            Ok(Ok(messages)) => messages,
            Ok(Err(error)) => {
                error!(node = %from, %error, "cannot decode a handover from another node");
                return Err(error.to_string());
            }
            Err(_) => return Err("this node is stopping".to_owned()),
        };
        let targets = handover::targets(&messages, shard_count);
        self.predecessors.follow(from, id, targets).await;
        for (shard, message) in messages {
            shards.send(shard, message).await;
        }
        Ok(())
    }

    /// Reassigns all targets if the timeline is new or another of its views has begun.
    pub(super) fn apply_timeline(&mut self, jobs: &mut Jobs) -> Vec<Change> {
        let now_ms = clock::now_ms();
        if self.apply_at_ms.is_none_or(|at_ms| at_ms > now_ms) {
            return Vec::new();
        }
        self.apply_at_ms = self.timeline.next_change_ms(now_ms);
        self.costs.observe(&self.timeline);
        let changes = jobs.set_timeline(Some(self.timeline.clone()), now_ms);
        self.history.record_moves(&self.timeline, jobs, now_ms);
        changes
    }

    /// Sends this node's desired state to the gossip thread, if it has changed.
    pub(super) async fn propose(&mut self, jobs: &Jobs, knows_stored: bool) {
        let may_join = self.joining.is_over(jobs, knows_stored);
        let desired = DesiredState {
            is_active: may_join && !self.is_drained && self.leaving.is_none(),
            weight: self.gossip.options.weight,
            jobs: jobs.job_versions(),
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
        self.leaving
            .get_or_insert(Leaving::new(flush_ms, stops_early));
        is_first
    }

    /// Whether a planned leave is complete, so that the process may stop.
    pub(super) async fn has_left(&mut self, shards: &Shards) -> bool {
        let Some(leaving) = &mut self.leaving else {
            return false;
        };
        leaving
            .is_over(&self.timeline, shards, &self.outgoing, &self.marks)
            .await
    }

    /// Ends the gossip thread. Returns the part of `flush_ms` that the leave has not used up.
    pub(super) async fn stop(self, flush_ms: u64) -> u64 {
        self.gossip.send(ToGossip::Stop).await;
        self.leaving.map_or(flush_ms, Leaving::flush_left_ms)
    }

    /// A node is ready once it has its share of the targets.
    pub(super) fn readiness(&self) -> Readiness {
        let view = self.timeline.view_at(clock::now_ms());
        match view.index_of(self.timeline.me()) {
            None => Readiness::Starting,
            Some(_) if self.is_isolated => Readiness::Isolated,
            Some(_) => Readiness::Ready,
        }
    }

    /// All targets and their owners.
    pub(super) fn fleet(&self, jobs: &Jobs) -> Fleet {
        Fleet {
            me: self.timeline.me().clone(),
            now_ms: clock::now_ms(),
            targets: jobs.targets(),
            timeline: Some(self.timeline.clone()),
            local_jobs: jobs.local_names(),
            peers: Some(self.gossip.peers()),
        }
    }

    /// Fetches the members, without target counts, and the gossip counters. Returns `None` if the
    /// gossip thread does not answer.
    pub(super) fn figures(
        &self,
        jobs: &Jobs,
    ) -> impl Future<Output = Option<ClusterFigures>> + Send + use<> {
        let (options, timeline) = (self.gossip.options.clone(), self.timeline.clone());
        let (log, events) = (&self.history.moves, self.history.counts);
        let (moves, moved) = (log.moves(), log.totals().clone());
        let (jobs, asked) = (jobs.names(), self.gossip.status());
        async move {
            let gossip = asked.await?;
            let setup = status::Setup {
                name: &options.cluster_name,
                minimum_size: options.wait_for_size,
                jobs: &Vec::from_iter(jobs.iter().map(String::as_str)),
            };
            let view = timeline.view_at(gossip.now_ms);
            Some(ClusterFigures {
                view: status::of_snapshot(&gossip.snapshot, view, setup, moves, gossip.now_ms),
                moved,
                packets: gossip.counters,
                streams: gossip.streams,
                events,
            })
        }
    }
}
