//! Holds a node's logs with their fences and marks, and keeps the fences saved.
//!
//! `handing`, `taking` and `unclaimed` move targets. `closing`, `unannounced` and `founding` close
//! fences. `asking`, `stalls`, `notices` and `silence` open them, and `reclosing` undoes that.
//! `watchers` and `answering` serve those of other nodes, and `results` minds those of aggregation.
//! `leaving` lets the shards stop, `departure` then gives the logs away, and `adoption` takes those
//! of other nodes.
//!
//! `Pending` lists the steps that wait for the reply to an effect, and `pending` resumes them.

mod adoption;
mod answering;
mod asking;
mod closing;
mod departure;
mod founding;
mod gap;
mod handing;
mod leaving;
mod minority;
mod notices;
mod pending;
mod put_off;
mod reclosing;
mod renaming;
mod results;
mod silence;
mod stalls;
mod taking;
#[cfg(test)]
mod tests;
mod unannounced;
mod unclaimed;
mod watchers;

pub use adoption::{LACKS_ENDPOINT, STOPPING};
pub use departure::OwnLog;
pub use leaving::LeaveStage;
pub use taking::Arrival;

use crate::arrivals::{Arrivals, Peers};
use crate::catalog::Scrapes;
use crate::effects::{Effect, Opening, Reply, ShardNews, ShardQuestion, ShardState, Ticket};
use crate::fences::{Place, SavedFences, Targets, Wait};
use crate::marks::Marks;
use crate::protocol::{LogId, Mark, MovedLog, Notice, Outcome, Progress, Source};
use crate::waits::{Release, Waits};
use crate::whereabouts::Whereabouts;
use adoption::Adoption;
use asking::{Asked, Inquiry};
use departure::{AfterTell, Departure, Move};
use founding::{Foundings, StartFor};
use handing::Handover;
use notices::{NoticeSearch, NoticesFor};
use ringscrape_cluster::Now;
use ringscrape_cluster::state::Event;
use ringscrape_config::{Destination, Endpoint};
use ringscrape_wal::scrape::Position;
use silence::Silent;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use unannounced::{Gate, Scope};
use unclaimed::Batch;
use watchers::Look;

const MUTED_AFTER_MS: u64 = 3_000;
const OWN: LogId = None;

/// A log on this node, and another that it waits for.
#[derive(Debug, Clone)]
struct Pair {
    log: LogId,
    source: Source,
}

/// What the previous run of a node has left on its disk.
#[derive(Debug, Default)]
pub struct Earlier {
    /// Its name, unless that is unknown.
    pub name: Option<String>,
    /// The fences of the node's own log.
    pub fences: SavedFences,
    /// The logs that it gave away.
    pub moves: Vec<MovedLog>,
    /// Whether all nodes stopped with it. They may have backlogs although it saw no failure: its
    /// own targets need not have had samples for the URL or the tenant that was down.
    pub was_last: bool,
    /// Whether requests failed near its end.
    pub had_failures: bool,
    /// Whether it was killed. If its peers were too, each has left an unsent batch.
    pub has_crashed: bool,
    /// What `Custody::peers` returned then.
    pub peers: Peers,
    /// What `Custody::with_results` returned then.
    pub with_results: BTreeMap<String, i64>,
}

/// One log on this node.
#[derive(Default)]
struct Log {
    waits: Waits,
    foundings: Foundings,
    marks: Marks,
    /// For the awaited logs whose holders have answered.
    standings: BTreeMap<Source, stalls::Standing>,
    /// How many fences for all targets are about to be closed. Marks must end before those.
    gates_for_all: u32,
    /// The fences that are in the log's file, if that is known.
    saved: Option<SavedFences>,
    /// Whether the file is being written or copied, so that it must not change.
    is_file_busy: bool,
    awaiting_save: Vec<AfterSave>,
}

impl Log {
    fn to_save(&self) -> SavedFences {
        SavedFences::of(self.waits.iter()).with_foundings(self.foundings.unsent())
    }
}

/// The custody of all logs on one node.
pub struct Custody {
    me: String,
    shard_count: usize,
    started: Now,
    now: Now,
    arrivals: Arrivals,
    outgoing: handing::Outgoing,
    unclaimed: Vec<unclaimed::Batch>,
    renaming: Option<renaming::Renaming>,
    /// The handovers whose fences are being saved, and when each is confirmed regardless.
    unconfirmed: BTreeMap<Ticket, u64>,
    leaving: Option<leaving::Leaving>,
    results: results::Results,
    probation: Option<unannounced::Probation>,
    /// The rest of the probation for the `kept` targets, if other targets have moved during it.
    probation_of_kept: Option<unannounced::Probation>,
    kept: BTreeSet<u64>,
    gap: gap::Gap,
    /// When this run has last become a first owner, as the id of a fence.
    first_fences: Option<u64>,
    /// When this run began, if the previous one ended in an outage.
    troubled_ms: Option<i64>,
    /// When series have last come to this node or passed it under a new key, on the wall clock.
    rekeyed_ms: Option<i64>,
    logs: BTreeMap<LogId, Log>,
    /// By the nodes that hold awaited logs.
    inquiries: BTreeMap<String, Inquiry>,
    watchers: watchers::Watchers,
    adoptions: BTreeMap<String, Adoption>,
    is_adopting: bool,
    whereabouts: Whereabouts,
    inheritance: notices::Inheritance,
    endpoints: Vec<Arc<Endpoint>>,
    destinations: Vec<Destination>,
    /// The identities of the endpoints that this node cannot reach, even through a peer.
    unreached: Vec<String>,
    /// How requests have lately ended in any log of any node, and until when that counts.
    outcomes: BTreeMap<Outcome, u64>,
    /// When the cluster has lately declared each of these nodes dead. They have not answered since.
    deaths_ms: BTreeMap<String, u64>,
    /// When each of those has answered after all, if it may not know of its death yet.
    unaware_ms: BTreeMap<String, u64>,
    minority: minority::Minority,
    skips_crash_wait: bool,
    /// When to ask peers for the notices of silent nodes. `None` while that is being done.
    catch_up_ms: Option<u64>,
    /// When a departure that is still copying counts as slow.
    slow_move_ms: Option<u64>,
    last_number: u64,
    pending: BTreeMap<Ticket, Pending>,
    effects: Vec<Effect>,
}

impl std::fmt::Debug for Custody {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fences = self.logs.iter().map(|(id, log)| (id, &log.waits));
        let mut all = formatter.debug_struct("Custody");
        all.field("fences", &BTreeMap::from_iter(fences));
        all.field("inquiries", &self.inquiries);
        all.field("pending", &self.pending).finish_non_exhaustive()
    }
}

/// An effect that awaits its reply.
#[derive(Debug)]
enum Pending {
    /// Nothing depends on the reply.
    Ignored,
    /// Where the log ends at the start of this run.
    RunStart(Now),
    Members(MembersFor),
    Save(LogId, SavedFences, Vec<AfterSave>),

    /// Where the log ends before this handover is sent.
    HandoverMark(Handover),
    Handover(Handover),
    Forward {
        to: String,
        scrapes: Scrapes,
    },
    /// The ticket is that of the handover that brought the targets.
    Borrow(Batch, Option<Ticket>),
    Owners(Batch),
    PassOn(Batch),

    /// Where the fence with this number stands.
    Hold(LogId, u64, AfterSave),
    /// Where the gate with this number stands, which was closed at this time.
    Probation(u64, Now),
    Gate(Gate, Scope),
    /// The shards' states at this time, which may show backlogs.
    Backlogs(Now, LogsFor),
    /// The shards' states, which show whether anything since a founding has been sent.
    Start {
        log: LogId,
        since_ms: i64,
        was_unsent: bool,
        then: StartFor,
    },
    /// What is behind this time when the node loses its quorum.
    Isolation(i64),

    Watch(Asked),
    /// The shards' states, against which the holder's progress is judged.
    Review(Pair, BTreeMap<String, Progress>),
    /// The states of the shards of a log whose holder is silent.
    LogStates(Silent),
    /// Those of the node's own shards, which are added to those of an adopted log.
    OwnStates(Silent, Vec<ShardState>),
    Notices(NoticeSearch),
    PutOff,

    LookAtEnd(Look),
    LookAtLacking(Look),
    LookAtStates(Look),
    AnswerMarks(Ticket, LogId, Vec<u64>),
    AnswerLacking(Ticket, LogId, Vec<Mark>),
    AnswerProgress(Ticket, LogId),
    AnswerPutOff {
        ticket: Ticket,
        logs_left: Vec<LogId>,
        found: Vec<Outcome>,
    },

    Copy {
        moving: Move,
        to: Source,
        may_keep: bool,
        peers_left: Vec<(String, bool)>,
    },
    /// A notice is told. `needed` are the nodes that must confirm it, if they are known.
    Tell {
        needed: Option<BTreeSet<String>>,
        then: AfterTell,
    },
    SaveMoves(Move, Source),
    Discard(Departure, Source),

    /// Whether a node without targets still answers.
    Idle {
        node: String,
        asked_ms: i64,
    },
    /// Whether a node that gossip no longer hears still answers.
    Unheard {
        node: String,
        left_ms: i64,
    },
}

/// What the list of members is needed for.
#[derive(Debug)]
enum MembersFor {
    Logs(LogsFor),
    Notices(NoticesFor),
    /// To learn whether a holder that was declared dead has joined again.
    Return(String),
    Owners(Batch),
    Offer(Move),
    Tell(Notice, AfterTell),
    /// To learn whether this former name is still in use.
    Renaming(String),
    Results,
}

/// What follows once a log's fences are saved, or saving them has failed.
#[derive(Debug)]
enum AfterSave {
    Nothing,
    /// Confirm the handover that has closed the fence with this number.
    Confirm(Ticket, u64),
    Offer(Move, Vec<(String, bool)>),
    MoveNext(Departure),
}

/// What a list of logs is needed for.
#[derive(Debug)]
enum LogsFor {
    Gate(Gate, Arc<[Position]>),
    /// The same, for the adopted logs alone.
    AdoptedGate(Gate, Arc<[Position]>),
    /// The probation of these kept targets is over, whose gate has this number.
    Kept(u64, Place, Vec<u64>),
    /// These fences have waited for this node, which has crashed.
    Crash(String, BTreeSet<(LogId, Place, Targets)>),
    /// These guesses were made behind a partition.
    Reunion(BTreeSet<(Place, Targets)>),
    /// These peers need fences at the foundings of a log.
    Newcomers(LogId, Peers, Vec<Place>),
}

impl Custody {
    /// Starts a run of the node `me`. The first effects must reach its `shard_count` shards before
    /// their endpoints do.
    pub fn new(me: &str, shard_count: usize, earlier: Earlier, now: Now) -> Self {
        // A node whose targets were all held back has had no requests that could fail.
        let was_in_outage = earlier.had_failures || !earlier.fences.is_empty();
        let mut this = Self {
            me: me.to_owned(),
            shard_count,
            started: now,
            now,
            arrivals: Arrivals::new(&earlier.peers, now.unix_ms),
            results: results::Results::new(
                &earlier.with_results,
                earlier.was_last,
                earlier.has_crashed,
            ),
            outgoing: Default::default(),
            unclaimed: Vec::new(),
            leaving: None,
            renaming: (earlier.name.filter(|name| name != me))
                .map(|former| renaming::Renaming { former, due_ms: 0 }),
            unconfirmed: BTreeMap::new(),
            probation: None,
            probation_of_kept: None,
            kept: BTreeSet::new(),
            gap: gap::Gap::default(),
            first_fences: None,
            troubled_ms: was_in_outage.then_some(now.unix_ms),
            rekeyed_ms: None,
            logs: BTreeMap::new(),
            inquiries: BTreeMap::new(),
            watchers: Default::default(),
            adoptions: BTreeMap::new(),
            is_adopting: true,
            whereabouts: Whereabouts::new(earlier.moves, now.unix_ms),
            inheritance: notices::Inheritance::Needed,
            endpoints: Vec::new(),
            destinations: Vec::new(),
            unreached: Vec::new(),
            outcomes: BTreeMap::new(),
            deaths_ms: BTreeMap::new(),
            unaware_ms: BTreeMap::new(),
            minority: Default::default(),
            skips_crash_wait: false,
            catch_up_ms: Some(0),
            slow_move_ms: None,
            last_number: 0,
            pending: BTreeMap::new(),
            effects: Vec::new(),
        };
        this.add_log(OWN, earlier.fences);
        this.ask_shards(&OWN, ShardQuestion::End, Pending::RunStart(now));
        if was_in_outage || earlier.has_crashed || earlier.was_last {
            this.follow_earlier_runs(&earlier.peers);
        }
        this
    }

    fn record_run_start(&mut self, now: Now, reply: Reply) {
        if let Reply::Positions(ends) = reply {
            self.own().marks.record_run_start(now, ends);
        }
    }

    fn add_log(&mut self, id: LogId, saved: SavedFences) {
        let now = self.now;
        let (mut waits, mut closed) = (Waits::default(), BTreeSet::new());
        for mut wait in saved.clone().restore(|| self.number(), now) {
            wait.allow_for_start(self.started);
            if closed.insert(wait.number) {
                self.ask_shards(&id, hold(&wait), Pending::Ignored);
            }
            self.watch_soon(&wait.source.node);
            waits.add(wait);
        }
        let log = Log {
            waits,
            foundings: Foundings::new(saved.foundings()),
            saved: Some(saved),
            ..Log::default()
        };
        self.logs.insert(id, log);
    }

    /// Sets the endpoints of this node.
    pub fn set_endpoints(&mut self, endpoints: &[Arc<Endpoint>]) {
        (self.endpoints, self.destinations) = (endpoints.to_vec(), Destination::of_all(endpoints));
    }

    /// Sets the endpoints whose requests and probes all fail, and for which no peer relays.
    pub fn set_unreached(&mut self, identities: Vec<String>, now: Now) {
        if self.unreached.iter().any(|one| !identities.contains(one)) {
            self.now = now;
            self.retry_silent(|_| true);
            self.logs.keys().for_each(|log| self.watchers.hurry(log));
            self.catch_up_ms = self.catch_up_ms.map(|_| 0);
        }
        self.unreached = identities;
    }

    /// Takes note of what has happened in the cluster.
    #[doc(hidden)]
    pub fn note_event(&mut self, event: &Event, now: Now) {
        self.now = now;
        match event {
            Event::Crashed { name, .. } => self.crashed(name, now),
            Event::Resumed { .. } => self.resumed(now),
            Event::Died { .. } => {
                self.end_minority();
                self.reunited(now);
            }
            Event::Isolated(is_isolated) => self.set_isolated(*is_isolated),
            Event::Forgot {
                name,
                by_command: false,
            } => self.minority.take_over_from(name, now.monotonic_ms),
            _ => {}
        }
    }

    /// Gives dead nodes no time to come back with their disks, as long as the receivers work.
    pub fn skip_crash_wait(&mut self) {
        self.skips_crash_wait = true;
    }

    /// The nodes for which the node's own samples have been held back for at least `least_ms`.
    pub fn waited_for(&self, least_ms: u64, now: Now) -> BTreeSet<String> {
        let long = (self.logs[&OWN].waits.iter()).filter(|one| one.age_ms(now) >= least_ms);
        long.filter(|one| !one.is_on_trial())
            .map(|one| one.source.node.clone())
            .collect()
    }

    /// The logs for which the fence with this number waits.
    #[doc(hidden)]
    pub fn sources_of(&self, number: u64) -> Vec<&Source> {
        let waits = self.all_waits().filter(|wait| wait.number == number);
        waits.map(|wait| &wait.source).collect()
    }

    /// Whether samples have been waiting for a while. The node may then make no requests, so it
    /// must probe its receivers: the peer that it waits for may need it as a relay, and fences
    /// stay closed for as long as a receiver seems to be down.
    pub fn is_muted(&self, now: Now) -> bool {
        let is_long = |one: &Wait| !one.holder.has_crashed() && one.age_ms(now) >= MUTED_AFTER_MS;
        self.logs[&OWN].waits.iter().any(is_long)
            || !self.unreached.is_empty() && self.all_waits().next().is_some()
    }

    /// Whether another node waits until this one has sent some of its own log.
    fn is_awaited(&mut self, now: Now) -> bool {
        self.own().marks.is_any_awaited(now)
    }

    /// The latest notices of stopping nodes, each with the time when it was heard, oldest first.
    pub fn notices(&self) -> impl DoubleEndedIterator<Item = &(i64, Notice)> {
        self.whereabouts.heard()
    }

    /// The monotonic time at which to call `tick`.
    pub fn due_ms(&self) -> Option<u64> {
        let catch_up_ms = self.catch_up_ms.filter(|_| !self.inquiries.is_empty());
        let times = self.inquiries.values().filter_map(Inquiry::wake_ms);
        let arrival_ms = self.arrivals.due_ms().map(|at_ms| {
            (self.now.monotonic_ms).saturating_add_signed(at_ms.saturating_sub(self.now.unix_ms))
        });
        let probation_ms = self.probation.as_ref().map(|one| one.until_ms);
        let others = [
            catch_up_ms,
            self.watchers.due_ms(),
            arrival_ms,
            self.slow_move_ms,
            probation_ms,
            self.probation_of_kept.as_ref().map(|one| one.until_ms),
            self.adoptions.values().filter_map(Adoption::due_ms).min(),
            self.logs
                .values()
                .filter_map(|it| it.foundings.due_ms())
                .min(),
            self.results.poll_ms,
            self.outgoing.due_ms(),
            self.renaming.as_ref().map(|one| one.due_ms),
            self.unconfirmed.values().min().copied(),
            self.unclaimed.iter().filter_map(|it| it.due_ms()).min(),
        ];
        times.chain(others.into_iter().flatten()).min()
    }

    /// Does what is due.
    pub fn tick(&mut self, now: Now) {
        self.now = now;
        self.hand_over_if_due();
        self.confirm_if_due();
        self.announce_name_if_due();
        self.ask_owners_if_due();
        self.hold_unannounced();
        self.review_foundings_if_due();
        self.watch_if_due();
        self.note_holding_if_due();
        self.look_if_due();
        self.catch_up_if_due();
        self.warn_if_slow();
        self.abandon_if_due();
        self.poll_former_if_due();
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Checks what must hold between two steps. Each step asserts its own part of the protocol.
    fn check_invariants(&self) {
        for (id, log) in &self.logs {
            let is_asked = |source: &Source| self.inquiries.contains_key(&source.node);
            // The fences that a departure closes are for the next run.
            assert!(
                !self.is_adopting || log.waits.sources().all(is_asked),
                "BUG: nothing would open a fence"
            );
            assert!(
                id.as_deref().is_none_or(|id| !self.is_sent(id)),
                "BUG: an adopted log is finished, and can still have fences"
            );
        }
    }

    /// Takes the outcome of an effect.
    pub fn reply(&mut self, ticket: Ticket, reply: Reply, now: Now) {
        self.now = now;
        let pending = self.pending.remove(&ticket);
        self.resume(pending.expect("BUG: an effect has had two replies"), reply);
    }

    /// What the caller has to do, in order. Call it after each other method.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn own(&mut self) -> &mut Log {
        (self.logs.get_mut(&OWN)).expect("BUG: a node has no log of its own")
    }

    fn log_ids(&self) -> Vec<LogId> {
        self.logs.keys().cloned().collect()
    }

    fn all_waits(&self) -> impl Iterator<Item = &Wait> {
        self.logs.values().flat_map(|log| log.waits.iter())
    }

    fn waits(&mut self, log: &LogId) -> impl Iterator<Item = &mut Wait> + use<'_> {
        self.logs
            .get_mut(log)
            .into_iter()
            .flat_map(|log| log.waits.iter_mut())
    }

    fn waits_of(&mut self, pair: &Pair) -> &mut [Wait] {
        let log = self.logs.get_mut(&pair.log);
        log.map_or(&mut [], |log| log.waits.of_mut(&pair.source))
    }

    /// The logs here that wait for logs on `holder`, each with one of those.
    fn pairs(&self, holder: &str) -> Vec<Pair> {
        let pairs = self.logs.iter().flat_map(|(id, log)| {
            log.waits.sources_on(holder).map(|source| Pair {
                log: id.clone(),
                source: source.clone(),
            })
        });
        pairs.collect()
    }

    /// Lets the chosen waits open their fences so far.
    fn open(&mut self, pair: &Pair, is_chosen: impl Fn(&Wait) -> bool, opening: &Opening) {
        if let Some(log) = self.logs.get_mut(&pair.log) {
            let releases = log.waits.open(&pair.source, is_chosen, opening);
            self.tell_releases(&pair.log, releases);
            self.forget_standings(&pair.log, &pair.source.node);
        }
    }

    fn tell_releases(&mut self, log: &LogId, releases: Vec<Release>) {
        for (number, opening) in releases {
            if opening == Opening::Whole {
                self.watchers.hurry(log);
            }
            self.effects
                .push(Effect::Release(log.clone(), number, opening));
        }
    }

    /// Forgets what `holder` has said of the logs that are no longer awaited.
    fn forget_standings(&mut self, id: &LogId, holder: &str) {
        if let Some(log) = self.logs.get_mut(id) {
            log.standings
                .retain(|source, _| source.node != holder || !log.waits.of(source).is_empty());
        }
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn ticket(&mut self) -> Ticket {
        Ticket(self.number())
    }

    fn finish(&mut self, ticket: Ticket, reply: Reply) {
        self.effects.push(Effect::Finished(ticket, reply));
    }

    fn cause(&mut self, effect: impl FnOnce(Ticket) -> Effect, pending: Pending) {
        let ticket = self.ticket();
        self.pending.insert(ticket, pending);
        self.effects.push(effect(ticket));
    }

    fn list_members(&mut self, purpose: MembersFor) {
        self.cause(Effect::ListMembers, Pending::Members(purpose));
    }

    fn tell_shards(&mut self, news: ShardNews, scrapes: Scrapes) {
        if !scrapes.is_empty() {
            self.effects.push(Effect::TellShards(news, scrapes));
        }
    }

    fn ask_shards(&mut self, log: &LogId, question: ShardQuestion, pending: Pending) {
        self.cause(|it| Effect::AskShards(it, log.clone(), question), pending);
    }

    /// Saves a log's fences, and goes on once that has succeeded or failed.
    fn save_then(&mut self, id: &LogId, then: AfterSave) {
        if let Some(log) = self.logs.get_mut(id) {
            log.awaiting_save.push(then);
        }
        self.save(id);
    }

    /// Comparing all waits after each reply would take time with the square of their number.
    fn save_if_changed(&mut self, pair: &Pair) {
        let is_current = |log: &Log| {
            let waits = log.waits.of(&pair.source);
            log.saved
                .as_ref()
                .is_some_and(|saved| saved.is_current_for(&pair.source, waits))
        };
        if !self.logs.get(&pair.log).is_some_and(is_current) {
            self.save(&pair.log);
        }
    }

    /// Saves a log's fences if they have changed, as soon as the file may be written.
    fn save(&mut self, id: &LogId) {
        let Some(log) = self.logs.get_mut(id).filter(|log| !log.is_file_busy) else {
            return;
        };
        let fences = log.to_save();
        let waiting = std::mem::take(&mut log.awaiting_save);
        if log.saved.as_ref() == Some(&fences) {
            return waiting
                .into_iter()
                .for_each(|then| self.after_save(then, true));
        }
        (log.saved, log.is_file_busy) = (None, true);
        let effect = |ticket| Effect::SaveFences(ticket, id.clone(), fences.clone());
        self.cause(effect, Pending::Save(id.clone(), fences.clone(), waiting));
    }

    fn on_saved(
        &mut self,
        id: &LogId,
        fences: SavedFences,
        waiting: Vec<AfterSave>,
        reply: &Reply,
    ) {
        let Some(log) = self.logs.get_mut(id) else {
            return;
        };
        let is_saved = matches!(reply, Reply::Done);
        log.saved = is_saved.then_some(fences);
        log.is_file_busy = false;
        // After a failure, the next inquiry tries again.
        let has_more = is_saved || !log.awaiting_save.is_empty();
        for then in waiting {
            self.after_save(then, is_saved);
        }
        if has_more {
            self.save(id);
        }
    }
}

fn hold(wait: &Wait) -> ShardQuestion {
    ShardQuestion::Hold {
        fence: wait.number,
        targets: wait.targets.clone(),
        from: wait.from.clone(),
    }
}
