//! Defines [`Custody`], which tracks a node's WALs with their fences and marks, and keeps the
//! fences saved.
//!
//! The submodules implement its parts:
//!
//! - `outgoing`, `incoming`, `misdirected` and `unclaimed` hand targets over.
//! - `closing`, `unannounced` and `bootstrap` close fences.
//! - `requests`, `stalls`, `notices` and `silence` open fences, and `reclosing` closes them again.
//! - `watchers` and `responses` serve the requests of nodes whose fences wait for this one.
//! - `aggregation_results` keeps the results of aggregation in order.
//! - `leaving` decides when the shards may stop, and `departure` then gives the WALs to peers.
//! - `adoption` takes the WALs of other nodes.
//!
//! `Pending` lists the steps that wait for the reply to an effect, and `pending` resumes them.

mod adoption;
mod aggregation_results;
mod bootstrap;
mod closing;
mod departure;
mod incoming;
mod leaving;
mod minority;
mod misdirected;
mod missed_slots;
mod notices;
mod outgoing;
mod pending;
mod reclosing;
mod renaming;
mod requests;
mod responses;
mod silence;
mod stalls;
#[cfg(test)]
mod tests;
mod throttled;
mod unannounced;
mod unclaimed;
mod watchers;

pub use adoption::{REFUSAL_MISSING_ENDPOINT, REFUSAL_STOPPING};
pub use departure::OwnWal;
pub use incoming::IncomingHandover;
pub use leaving::LeaveStage;

use crate::arrivals::{ArrivalTracker, RecentPeers};
use crate::catalog::LastScrapes;
use crate::effects::{
    Effect, FenceOpening, HandoverEvent, Reply, ShardRequest, ShardState, Ticket,
};
use crate::fences::{FencePoint, FenceWait, SavedFences, TargetsByShard};
use crate::marks::WalMarks;
use crate::notice_history::NoticeHistory;
use crate::protocol::{
    FenceMark, MovedWal, SendOutcome, SendProgress, StopNotice, WalId, WalLocation,
};
use crate::waits::{FenceUpdate, FenceWaits};
use adoption::Adoption;
use bootstrap::{Bootstraps, FirstSamplesPurpose};
use departure::{AfterBroadcast, Departure, WalMove};
use notices::{NoticeSearch, NoticeSearchPurpose};
use outgoing::Handover;
use requests::{SentWatch, WatchLoop};
use ringscrape_cluster::Now;
use ringscrape_cluster::state::Event;
use ringscrape_config::{Destination, EndpointConfig};
use ringscrape_wal::scrape::Position;
use silence::OverdueWaits;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use unannounced::{Gate, WaitScope};
use unclaimed::UnclaimedBatch;
use watchers::ShardPoll;

/// Once a fence has held samples back for this long, the node probes its receivers.
const PROBE_AFTER_HELD_MS: u64 = 3_000;
/// The id of the WAL that this node writes itself.
const OWN_WAL: WalId = None;

/// A WAL on this node, and another WAL that its fences wait for.
#[derive(Debug, Clone)]
struct WalDependency {
    wal: WalId,
    awaited_wal: WalLocation,
}

/// What the previous run of a node has left on its disk.
#[derive(Debug, Default)]
pub struct PreviousRun {
    /// The node's name in that run, if it crashed or had failing requests, so that peers may still
    /// wait for that name.
    pub name: Option<String>,
    /// The fences of the node's own WAL.
    pub fences: SavedFences,
    /// The WALs that the previous run gave to other nodes.
    pub moves: Vec<MovedWal>,
    /// Whether all other nodes stopped with the previous run, or before it. They may have backlogs
    /// although it saw no failure: its own targets need not have had samples for the URL or the
    /// tenant that was down.
    pub was_last_to_stop: bool,
    /// Whether requests to receivers failed near the end of that run.
    pub had_failures: bool,
    /// Whether that run was killed. If its peers were killed too, each has left an unsent batch.
    pub has_crashed: bool,
    /// The other nodes that may have had unsent samples, as `Custody::recent_peers` returned them
    /// in that run.
    pub peers: RecentPeers,
    /// The other nodes whose aggregation results may need staleness markers, as
    /// `Custody::peers_with_results` returned them in that run.
    pub peers_with_results: BTreeMap<String, i64>,
}

/// The fences and marks of one WAL on this node.
#[derive(Default)]
struct WalState {
    waits: FenceWaits,
    bootstraps: Bootstraps,
    marks: WalMarks,
    /// What the holder of each awaited WAL has last reported, if it has responded.
    holder_reports: BTreeMap<WalLocation, stalls::HolderReport>,
    /// How many gates for all targets are still to be replaced by fences. No marks are given out
    /// meanwhile, because a mark must not lie beyond those fences.
    all_target_gate_count: u32,
    /// The fences that are in the WAL's file, if that is known.
    saved_fences: Option<SavedFences>,
    /// Whether `handovers.json` is being written or copied, so that it must not change.
    is_file_busy: bool,
    /// The steps to take once the fences have next been saved.
    awaiting_save: Vec<AfterSave>,
}

impl WalState {
    fn to_save(&self) -> SavedFences {
        SavedFences::from_waits(self.waits.iter()).with_bootstraps(self.bootstraps.unsent())
    }
}

/// The state machine that decides when each WAL on one node may be sent, and how targets and WALs
/// move to and from the node.
pub struct Custody {
    node_name: String,
    shard_count: usize,
    started: Now,
    now: Now,
    arrivals: ArrivalTracker,
    outgoing_handovers: outgoing::OutgoingHandovers,
    /// The handed-over targets that this node's discovery has not found.
    unclaimed_batches: Vec<unclaimed::UnclaimedBatch>,
    misdirected: misdirected::MisdirectedHandovers,
    renaming: Option<renaming::PendingRename>,
    /// The received handovers whose fences are being saved, each with the time at which it is
    /// confirmed even if saving has not finished.
    unconfirmed_handovers: BTreeMap<Ticket, u64>,
    leaving: Option<leaving::LeaveState>,
    aggregation_results: aggregation_results::ResultTracker,
    /// The gate that holds back all samples for a moment after the node has resumed from a crash.
    probation: Option<unannounced::Probation>,
    /// The gate that continues the probation for `retained_keys`, if other targets have moved away
    /// during it.
    retained_probation: Option<unannounced::Probation>,
    /// The targets that this node has kept from its crashed run, and that are still on probation.
    retained_keys: BTreeSet<u64>,
    missed_slots: missed_slots::MissedSlots,
    /// The id of the fences that this run closed when it last became a bootstrap node.
    bootstrap_fence_id: Option<u64>,
    /// When the previous run or a peer last told of a backlog. A node whose samples are all held
    /// back makes no requests, so its own shards do not learn of an outage.
    backlog_reported_ms: Option<i64>,
    /// When a handover last brought or forwarded series whose target key has changed, on the wall
    /// clock.
    rekeyed_ms: Option<i64>,
    wals: BTreeMap<WalId, WalState>,
    /// The state of the watch requests to each node that holds an awaited WAL.
    watch_loops: BTreeMap<String, WatchLoop>,
    watchers: watchers::Watchers,
    adoptions: BTreeMap<String, Adoption>,
    is_adopting: bool,
    notice_history: NoticeHistory,
    notice_sync: notices::NoticeSync,
    endpoints: Vec<Arc<EndpointConfig>>,
    destinations: Vec<Destination>,
    /// The identities of the endpoints that this node cannot reach, even through a peer.
    unreachable_endpoints: Vec<String>,
    /// How receivers have recently responded to any node, each with the time at which that outcome
    /// expires.
    recent_outcomes: BTreeMap<SendOutcome, u64>,
    /// When the cluster declared each of these nodes dead. It has only recent deaths of nodes that
    /// have not responded since.
    declared_dead_ms: BTreeMap<String, u64>,
    /// When each node that was declared dead responded after all. It is listed while it may not
    /// know yet that it has lost its targets.
    responded_after_death_ms: BTreeMap<String, u64>,
    minority: minority::MinorityState,
    skips_crash_wait: bool,
    /// When to ask peers next for the notices of unresponsive nodes. It is `None` while such
    /// requests are in flight.
    notice_poll_ms: Option<u64>,
    /// When to warn that copying this stopping node's WALs to its peers is slow.
    slow_move_ms: Option<u64>,
    /// The counter from which tickets and the serials of waits are taken.
    last_number: u64,
    pending: BTreeMap<Ticket, Pending>,
    effects: Vec<Effect>,
}

impl std::fmt::Debug for Custody {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fences = self.wals.iter().map(|(id, wal)| (id, &wal.waits));
        let mut all = formatter.debug_struct("Custody");
        all.field("fences", &BTreeMap::from_iter(fences));
        all.field("inquiries", &self.watch_loops);
        all.field("pending", &self.pending).finish_non_exhaustive()
    }
}

/// The continuation of an effect: what its reply is needed for.
#[derive(Debug)]
enum Pending {
    /// Nothing depends on the reply.
    Ignored,
    /// Awaits the WAL's end positions at the start of this run.
    RunStart(Now),
    Members(MemberListPurpose),
    SaveFences(WalId, SavedFences, Vec<AfterSave>),

    /// Awaits the WAL's end positions, which are recorded before this handover is sent.
    HandoverMark(Handover),
    Handover(Handover),
    Forward {
        to: String,
        scrapes: LastScrapes,
    },
    /// Awaits the targets that the previous owner lends. The ticket is that of the handover that
    /// brought them.
    BorrowTargets(UnclaimedBatch, Option<Ticket>),
    Owners(UnclaimedBatch),
    PassOn(UnclaimedBatch),

    /// Awaits the positions of the fence with this number.
    FencePosition(WalId, u64, AfterSave),
    /// Awaits the positions of the probation gate with this number, which was closed at this time.
    ProbationGatePosition(u64, Now),
    GatePosition(Gate, WaitScope),
    /// Awaits the shards' states as of this time, to check them for signs of backlogs.
    BacklogCheck(Now, WalListPurpose),
    /// Awaits the shards' states, which show whether the first samples after a bootstrap have been
    /// sent.
    FirstSamplesCheck {
        wal: WalId,
        since_ms: i64,
        was_unsent: bool,
        then: FirstSamplesPurpose,
    },
    /// Awaits the shards' states after a loss of quorum. Samples from before this time count as a
    /// backlog.
    IsolationCheck(i64),

    Watch(SentWatch),
    /// Awaits the local shards' states, against which the holder's reported progress is judged.
    ProgressReview(WalDependency, BTreeMap<String, SendProgress>),
    /// Awaits the shard states of a local WAL whose fences wait for an unresponsive node.
    WalStates(OverdueWaits),
    /// Awaits the shard states of the node's own WAL, to combine them with these states of an
    /// adopted WAL.
    OwnStates(OverdueWaits, Vec<ShardState>),
    Notices(NoticeSearch),
    Throttled,

    PollEndPosition(ShardPoll),
    PollUnacknowledged(ShardPoll),
    PollQueueStates(ShardPoll),
    MarksResponse(Ticket, WalId, Vec<u64>),
    UnacknowledgedResponse(Ticket, WalId, Vec<FenceMark>),
    ProgressResponse(Ticket, WalId),
    ThrottledResponse {
        ticket: Ticket,
        wals_left: Vec<WalId>,
        found: Vec<SendOutcome>,
    },

    CopyWal {
        wal_move: WalMove,
        to: WalLocation,
        allows_missing_endpoints: bool,
        /// The peers to try next, each with whether it may adopt the WAL despite missing endpoints.
        peers_left: Vec<(String, bool)>,
    },
    /// Awaits the confirmations of a notice. `required_nodes` must all confirm it, and is `None` if
    /// the members could not be listed.
    BroadcastNotice {
        required_nodes: Option<BTreeSet<String>>,
        then: AfterBroadcast,
    },
    SaveMoves(WalMove, WalLocation),
    DiscardWal(Departure, WalLocation),

    /// Awaits the response of a node that has handed over all its targets, to learn whether it
    /// still runs.
    IdleNodeProbe {
        node: String,
        requested_ms: i64,
    },
    /// Awaits the response of a node that gossip no longer hears from, to learn whether it still
    /// runs.
    SilentNodeProbe {
        node: String,
        left_ms: i64,
    },
}

/// What the list of members is needed for.
#[derive(Debug)]
enum MemberListPurpose {
    Wals(WalListPurpose),
    Notices(NoticeSearchPurpose),
    /// To learn whether a holder that was declared dead has joined again.
    HolderRejoin(String),
    Owners(UnclaimedBatch),
    OfferWal(WalMove),
    BroadcastNotice(StopNotice, AfterBroadcast),
    /// To learn whether this former name is still in use.
    Renaming(String),
    AggregationResults,
}

/// What follows once a WAL's fences are saved, or saving them has failed.
#[derive(Debug)]
enum AfterSave {
    Nothing,
    /// Confirm the handover that has closed the fence with this number.
    ConfirmHandover(Ticket, u64),
    OfferWal(WalMove, Vec<(String, bool)>),
    MoveNextWal(Departure),
}

/// What a list of WALs is needed for.
#[derive(Debug)]
enum WalListPurpose {
    /// The gate at these positions is to be replaced by fences that wait for the listed WALs.
    Gate(Gate, Arc<[Position]>),
    /// Like the previous variant, but the fences wait only for adopted WALs.
    AdoptedGate(Gate, Arc<[Position]>),
    /// The probation of these retained targets is over, so the gate with this number is to be
    /// replaced by a fence.
    RetainedTargets(u64, FencePoint, Vec<u64>),
    /// The named node has crashed, so these fences that waited for it must also wait for the WALs
    /// that it may have waited for.
    Crash(String, BTreeSet<(WalId, FencePoint, TargetsByShard)>),
    /// These precautionary fences were closed during a partition, and must also wait for the WALs
    /// on its other side.
    PartitionHealed(BTreeSet<(FencePoint, TargetsByShard)>),
    /// These peers have just become known, and need fences at the bootstrap points of this WAL.
    NewPeers(WalId, RecentPeers, Vec<FencePoint>),
}

impl Custody {
    /// Starts a run of the named node. The first effects must reach its shards before those are
    /// given their endpoints, so that fences are closed before anything is sent.
    pub fn new(me: &str, shard_count: usize, previous: PreviousRun, now: Now) -> Self {
        // Saved fences count as a sign of an outage too, because a node whose targets were all held
        // back has made no requests that could fail.
        let was_in_outage = previous.had_failures || !previous.fences.is_empty();
        let mut this = Self {
            node_name: me.to_owned(),
            shard_count,
            started: now,
            now,
            arrivals: ArrivalTracker::new(&previous.peers, now.unix_ms),
            aggregation_results: aggregation_results::ResultTracker::new(
                &previous.peers_with_results,
                previous.was_last_to_stop,
                previous.has_crashed,
            ),
            outgoing_handovers: Default::default(),
            unclaimed_batches: Vec::new(),
            misdirected: Default::default(),
            leaving: None,
            renaming: previous.name.filter(|name| name != me).map(|former| {
                renaming::PendingRename {
                    former_name: former,
                    due_ms: 0,
                }
            }),
            unconfirmed_handovers: BTreeMap::new(),
            probation: None,
            retained_probation: None,
            retained_keys: BTreeSet::new(),
            missed_slots: missed_slots::MissedSlots::default(),
            bootstrap_fence_id: None,
            backlog_reported_ms: was_in_outage.then_some(now.unix_ms),
            rekeyed_ms: None,
            wals: BTreeMap::new(),
            watch_loops: BTreeMap::new(),
            watchers: Default::default(),
            adoptions: BTreeMap::new(),
            is_adopting: true,
            notice_history: NoticeHistory::new(previous.moves, now.unix_ms),
            notice_sync: notices::NoticeSync::Needed,
            endpoints: Vec::new(),
            destinations: Vec::new(),
            unreachable_endpoints: Vec::new(),
            recent_outcomes: BTreeMap::new(),
            declared_dead_ms: BTreeMap::new(),
            responded_after_death_ms: BTreeMap::new(),
            minority: Default::default(),
            skips_crash_wait: false,
            notice_poll_ms: Some(0),
            slow_move_ms: None,
            last_number: 0,
            pending: BTreeMap::new(),
            effects: Vec::new(),
        };
        this.add_wal(OWN_WAL, previous.fences);
        this.ask_shards(&OWN_WAL, ShardRequest::EndPosition, Pending::RunStart(now));
        if was_in_outage || previous.has_crashed || previous.was_last_to_stop {
            this.wait_for_previous_peers(&previous.peers);
        }
        this
    }

    fn record_run_start(&mut self, now: Now, reply: Reply) {
        if let Reply::Positions(ends) = reply {
            self.own_wal_mut().marks.record_run_start(now, ends);
        }
    }

    fn add_wal(&mut self, id: WalId, saved: SavedFences) {
        let now = self.now;
        let mut waits = FenceWaits::default();
        let mut closed = BTreeSet::new();
        for mut wait in saved.clone().restore(|| self.next_number(), now) {
            wait.extend_for_startup(self.started);
            if closed.insert(wait.number) {
                self.ask_shards(&id, close_fence_request(&wait), Pending::Ignored);
            }
            self.watch_soon(&wait.awaited_wal.node);
            waits.add(wait);
        }
        let wal = WalState {
            waits,
            bootstraps: Bootstraps::new(saved.bootstraps()),
            saved_fences: Some(saved),
            ..WalState::default()
        };
        self.wals.insert(id, wal);
    }

    /// Sets the endpoints of this node.
    pub fn set_endpoints(&mut self, endpoints: &[Arc<EndpointConfig>]) {
        self.endpoints = endpoints.to_vec();
        self.destinations = Destination::of_all(endpoints);
    }

    /// Sets the endpoints whose requests and probes all fail, and for which no peer relays.
    pub fn set_unreachable_endpoints(&mut self, identities: Vec<String>, now: Now) {
        if self
            .unreachable_endpoints
            .iter()
            .any(|identity| !identities.contains(identity))
        {
            self.now = now;
            self.retry_silent_holders(|_| true);
            self.wals
                .keys()
                .for_each(|wal| self.watchers.poll_soon(wal));
            self.notice_poll_ms = self.notice_poll_ms.map(|_| 0);
        }
        self.unreachable_endpoints = identities;
    }

    /// Reacts to a crash, a partition or another change in the cluster's membership.
    #[doc(hidden)]
    pub fn on_cluster_event(&mut self, event: &Event, now: Now) {
        self.now = now;
        match event {
            Event::Crashed { name, .. } => self.on_peer_crashed(name, now),
            Event::Resumed { .. } => self.resume_after_crash(now),
            Event::Died { .. } => {
                self.end_minority();
                self.on_declared_dead(now);
            }
            Event::Isolated(is_isolated) => self.set_isolated(*is_isolated),
            Event::Forgot {
                name,
                by_command: false,
            } => self.minority.take_over_from(name, now.monotonic_ms),
            _ => {}
        }
    }

    /// Disables the wait for crashed nodes to restart with their disks. Fences then open at once if
    /// the receivers work.
    pub fn skip_crash_wait(&mut self) {
        self.skips_crash_wait = true;
    }

    /// The nodes for which the node's own samples have been held back for at least `least_ms`.
    pub fn awaited_nodes(&self, least_ms: u64, now: Now) -> BTreeSet<String> {
        let long = self.wals[&OWN_WAL]
            .waits
            .iter()
            .filter(|wait| wait.age_ms(now) >= least_ms);
        long.filter(|wait| !wait.is_on_trial())
            .map(|wait| wait.awaited_wal.node.clone())
            .collect()
    }

    /// The WALs for which the fence with this number waits.
    #[doc(hidden)]
    pub fn wals_awaited_by(&self, number: u64) -> Vec<&WalLocation> {
        let waits = self.all_waits().filter(|wait| wait.number == number);
        waits.map(|wait| &wait.awaited_wal).collect()
    }

    /// Whether the node must probe its receivers, because fences have held samples back for a while
    /// and so it may be making no requests. The peer that it waits for may need it as a relay, and
    /// fences stay closed for as long as a receiver seems to be down.
    pub fn needs_probes(&self, now: Now) -> bool {
        let is_long = |wait: &FenceWait| {
            !wait.holder_state.has_crashed() && wait.age_ms(now) >= PROBE_AFTER_HELD_MS
        };
        self.wals[&OWN_WAL].waits.iter().any(is_long)
            || !self.unreachable_endpoints.is_empty() && self.all_waits().next().is_some()
    }

    /// Whether a fence on another node waits for this node's own WAL.
    fn is_awaited(&mut self, now: Now) -> bool {
        self.own_wal_mut().marks.is_any_awaited(now)
    }

    /// The latest notices of stopping nodes, each with the time at which it was received, oldest
    /// first.
    pub fn notices(&self) -> impl DoubleEndedIterator<Item = &(i64, StopNotice)> {
        self.notice_history.notices()
    }

    /// The monotonic time at which to call `tick`.
    pub fn due_ms(&self) -> Option<u64> {
        let catch_up_ms = self.notice_poll_ms.filter(|_| !self.watch_loops.is_empty());
        let times = self.watch_loops.values().filter_map(WatchLoop::wake_ms);
        let arrival_ms = self.arrivals.due_ms().map(|at_ms| {
            self.now
                .monotonic_ms
                .saturating_add_signed(at_ms.saturating_sub(self.now.unix_ms))
        });
        let probation_ms = self.probation.as_ref().map(|probation| probation.until_ms);
        let others = [
            catch_up_ms,
            self.watchers.due_ms(),
            arrival_ms,
            self.slow_move_ms,
            probation_ms,
            self.retained_probation
                .as_ref()
                .map(|probation| probation.until_ms),
            self.adoptions.values().filter_map(Adoption::due_ms).min(),
            self.wals
                .values()
                .filter_map(|wal| wal.bootstraps.due_ms())
                .min(),
            self.aggregation_results.poll_ms,
            self.outgoing_handovers.due_ms(),
            self.renaming.as_ref().map(|renaming| renaming.due_ms),
            self.unconfirmed_handovers.values().min().copied(),
            self.misdirected.due_ms(),
            self.unclaimed_batches
                .iter()
                .filter_map(|batch| batch.due_ms())
                .min(),
        ];
        times.chain(others.into_iter().flatten()).min()
    }

    /// Runs all timers that have expired.
    pub fn tick(&mut self, now: Now) {
        self.now = now;
        self.hand_over_if_due();
        self.confirm_handovers_if_due();
        self.announce_name_if_due();
        self.ask_owners_if_due();
        self.ask_about_misdirected_if_due();
        self.hold_unannounced();
        self.review_bootstraps_if_due();
        self.watch_if_due();
        self.log_waits_if_due();
        self.poll_shards_if_due();
        self.poll_notices_if_due();
        self.warn_if_slow();
        self.expire_partial_wals();
        self.poll_former_owners_if_due();
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Checks what must hold between two steps. Each step asserts its own part of the protocol.
    fn check_invariants(&self) {
        for (id, wal) in &self.wals {
            let is_asked = |source: &WalLocation| self.watch_loops.contains_key(&source.node);
            // A stopping node is exempt, because the fences that it closes are for its next run.
            assert!(
                !self.is_adopting || wal.waits.awaited_wals().all(is_asked),
                "BUG: nothing would open a fence"
            );
            assert!(
                id.as_deref().is_none_or(|id| !self.is_sent(id)),
                "BUG: an adopted WAL is finished, and can still have fences"
            );
        }
    }

    /// Passes in the outcome of the effect with this ticket.
    pub fn reply(&mut self, ticket: Ticket, reply: Reply, now: Now) {
        self.now = now;
        let pending = self.pending.remove(&ticket);
        self.resume(pending.expect("BUG: an effect has had two replies"), reply);
    }

    /// Returns the effects that the caller has to perform, in order. Call it after every other
    /// method.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn own_wal_mut(&mut self) -> &mut WalState {
        self.wals
            .get_mut(&OWN_WAL)
            .expect("BUG: a node has no WAL of its own")
    }

    fn wal_ids(&self) -> Vec<WalId> {
        self.wals.keys().cloned().collect()
    }

    fn all_waits(&self) -> impl Iterator<Item = &FenceWait> {
        self.wals.values().flat_map(|wal| wal.waits.iter())
    }

    fn waits_mut(&mut self, wal: &WalId) -> impl Iterator<Item = &mut FenceWait> + use<'_> {
        self.wals
            .get_mut(wal)
            .into_iter()
            .flat_map(|wal| wal.waits.iter_mut())
    }

    fn waits_for_mut(&mut self, dependency: &WalDependency) -> &mut [FenceWait] {
        let wal = self.wals.get_mut(&dependency.wal);
        wal.map_or(&mut [], |wal| {
            wal.waits.for_wal_mut(&dependency.awaited_wal)
        })
    }

    /// Each combination of a local WAL and a WAL on `holder` that it waits for.
    fn dependencies(&self, holder: &str) -> Vec<WalDependency> {
        let dependencies = self.wals.iter().flat_map(|(id, wal)| {
            wal.waits
                .awaited_wals_on(holder)
                .map(|source| WalDependency {
                    wal: id.clone(),
                    awaited_wal: source.clone(),
                })
        });
        dependencies.collect()
    }

    /// Applies `opening` to the chosen waits, and tells the shards how far their fences open as a
    /// result.
    fn open_waits(
        &mut self,
        dependency: &WalDependency,
        is_chosen: impl Fn(&FenceWait) -> bool,
        opening: &FenceOpening,
    ) {
        if let Some(wal) = self.wals.get_mut(&dependency.wal) {
            let releases = wal.waits.open(&dependency.awaited_wal, is_chosen, opening);
            self.send_fence_updates(&dependency.wal, releases);
            self.prune_holder_reports(&dependency.wal, &dependency.awaited_wal.node);
        }
    }

    fn send_fence_updates(&mut self, wal: &WalId, releases: Vec<FenceUpdate>) {
        for (number, opening) in releases {
            if opening == FenceOpening::Full {
                self.watchers.poll_soon(wal);
            }
            self.effects
                .push(Effect::OpenFence(wal.clone(), number, opening));
        }
    }

    /// Drops what `holder` has reported about the WALs that are no longer awaited.
    fn prune_holder_reports(&mut self, id: &WalId, holder: &str) {
        if let Some(wal) = self.wals.get_mut(id) {
            wal.holder_reports
                .retain(|source, _| source.node != holder || !wal.waits.for_wal(source).is_empty());
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn new_ticket(&mut self) -> Ticket {
        Ticket(self.next_number())
    }

    fn finish_ticket(&mut self, ticket: Ticket, reply: Reply) {
        self.effects.push(Effect::Finished(ticket, reply));
    }

    fn start_effect(&mut self, effect: impl FnOnce(Ticket) -> Effect, pending: Pending) {
        let ticket = self.new_ticket();
        self.pending.insert(ticket, pending);
        self.effects.push(effect(ticket));
    }

    fn list_members(&mut self, purpose: MemberListPurpose) {
        self.start_effect(Effect::ListMembers, Pending::Members(purpose));
    }

    fn notify_shards(&mut self, news: HandoverEvent, scrapes: LastScrapes) {
        if !scrapes.is_empty() {
            self.effects.push(Effect::NotifyShards(news, scrapes));
        }
    }

    fn ask_shards(&mut self, wal: &WalId, request: ShardRequest, pending: Pending) {
        self.start_effect(
            |ticket| Effect::AskShards(ticket, wal.clone(), request),
            pending,
        );
    }

    /// Saves a WAL's fences, and takes the step `then` once saving has succeeded or failed.
    fn save_fences_then(&mut self, id: &WalId, then: AfterSave) {
        if let Some(wal) = self.wals.get_mut(id) {
            wal.awaiting_save.push(then);
        }
        self.save_fences(id);
    }

    /// Saves a WAL's fences if its waits for one awaited WAL have changed. Comparing all its waits
    /// after each response would take quadratic time.
    fn save_if_changed(&mut self, dependency: &WalDependency) {
        let is_current = |wal: &WalState| {
            let waits = wal.waits.for_wal(&dependency.awaited_wal);
            wal.saved_fences
                .as_ref()
                .is_some_and(|saved| saved.is_current_for(&dependency.awaited_wal, waits))
        };
        if !self.wals.get(&dependency.wal).is_some_and(is_current) {
            self.save_fences(&dependency.wal);
        }
    }

    /// Saves a WAL's fences if they have changed, as soon as the file may be written.
    fn save_fences(&mut self, id: &WalId) {
        let Some(wal) = self.wals.get_mut(id).filter(|wal| !wal.is_file_busy) else {
            return;
        };
        let fences = wal.to_save();
        let waiting = std::mem::take(&mut wal.awaiting_save);
        if wal.saved_fences.as_ref() == Some(&fences) {
            return waiting
                .into_iter()
                .for_each(|then| self.after_save(then, true));
        }
        wal.saved_fences = None;
        wal.is_file_busy = true;
        let effect = |ticket| Effect::SaveFences(ticket, id.clone(), fences.clone());
        self.start_effect(
            effect,
            Pending::SaveFences(id.clone(), fences.clone(), waiting),
        );
    }

    fn on_fences_saved(
        &mut self,
        id: &WalId,
        fences: SavedFences,
        waiting: Vec<AfterSave>,
        reply: &Reply,
    ) {
        let Some(wal) = self.wals.get_mut(id) else {
            return;
        };
        let is_saved = matches!(reply, Reply::Done);
        wal.saved_fences = is_saved.then_some(fences);
        wal.is_file_busy = false;
        // A failed save is not retried at once, but after the next watch response.
        let has_more = is_saved || !wal.awaiting_save.is_empty();
        for then in waiting {
            self.after_save(then, is_saved);
        }
        if has_more {
            self.save_fences(id);
        }
    }
}

fn close_fence_request(wait: &FenceWait) -> ShardRequest {
    ShardRequest::CloseFence {
        fence: wait.number,
        targets: wait.targets.clone(),
        from: wait.positions.clone(),
    }
}
