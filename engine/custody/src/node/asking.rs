//! Opens fences: asks the holders of the logs that they wait for how far those are sent.
//!
//! A silent holder is waited for `PATIENCE_MS` after a crash, and otherwise for `SILENCE_MS_MAX`.
//! After that it is waited for while this node cannot send either, since that delays nothing.

use super::pending::{MembersFor, Pending};
use super::stalls::{self, REVIEW_MS, Stall, Stalls};
use super::unannounced::LogsFor;
use super::{Custody, Log, OWN, Pair};
use crate::effects::{Effect, Member, Note, Opening, Reply, ShardQuestion, ShardState, Ticket};
use crate::fences::{Fence, GONE_MS, PATIENCE_MS};
use crate::marks::is_late;
use crate::protocol::{LogId, Mark, Notice, Question, Source, split_lacking};
use crate::receivers::{self, USUAL_LAG_MS};
use ringscrape_cluster::Now;
use ringscrape_config::{Destination, Endpoint};
use std::collections::{BTreeMap, BTreeSet};

/// About the time that a machine needs to restart.
pub(super) const SILENCE_MS_MAX: u64 = 5 * 60_000;
/// For this long, the failure of one tenant keeps a silent holder's fences closed for the tenants
/// that have made no request. They may be healthy, and only a request can show that.
const UNTRIED_MS_MAX: u64 = 3_600_000;
/// The pause between two questions doubles from the first value to the second.
const PAUSE_MS: (u64, u64) = (100, 1_000);
/// While no answer could release a sample, the pause keeps growing by 5 %, up to this limit.
/// Otherwise the number of questions in a long outage would grow with the square of the restarts.
const REST_MS_MAX: u64 = 120_000;
/// The limit for a log that is still being written. Its node forgets an asker after 30 s.
const LIVE_REST_MS_MAX: u64 = 20_000;
/// The same for any wait that has lasted this long, as when a single tenant fails for hours.
const SLOW_AFTER_MS: u64 = 5 * 60_000;
const SLOW_PAUSE_MS: u64 = 5_000;
/// A holder that has lately answered is asked again after this long. Otherwise each lost answer
/// would hold up a whole chain of logs until its timeout.
const AGAIN_MS: u64 = 1_500;
/// How long a node that answers may take to learn that it was declared dead. Until then it takes
/// the targets for its own, and would leave out what it holds back of them.
/// The second value holds while it has not joined again.
const UNAWARE_MS: (u64, u64) = (1_500, PATIENCE_MS);
const NOTE_AFTER_MS: u64 = 3_000;
/// While a holder has been silent for this long, so many peers are asked for notices, this often.
const CATCH_UP_MS: u64 = 2_000;
const CATCH_UP_PEERS: usize = 3;

/// The repeated questions about one other log. Its times are monotonic.
#[derive(Debug)]
pub(super) struct Inquiry {
    due_ms: u64,
    is_running: bool,
    /// When another round begins, although this one has not ended.
    again_ms: Option<u64>,
    pause_ms: u64,
    note_at_ms: Option<u64>,
    review_at_ms: u64,
    pub(super) stalls: Stalls,
}

impl Inquiry {
    pub(super) fn hurry(&mut self) {
        (self.due_ms, self.pause_ms) = (0, 0);
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        (!self.is_running).then_some(self.due_ms).or(self.again_ms)
    }
}

/// For each mark, the endpoints and tenants that lack records before it.
type Lacking = Vec<(Mark, Vec<String>)>;

/// The notices that one node has heard, with their times.
type Heard = Vec<(i64, Notice)>;

/// The question that a round has come to, with what the earlier ones have found.
#[derive(Debug)]
pub(super) enum Round {
    /// For the fences with these numbers.
    Marks(Vec<u64>),
    Lacking(Vec<Mark>),
    /// `None` if the node does not have the log, or is too old to tell.
    Moves(Option<Lacking>),
    Destinations(Lacking),
    Progress,
}

/// Fences whose holder has been silent for long enough.
#[derive(Debug)]
pub(super) struct Silent {
    log: LogId,
    holder: String,
    numbers: BTreeSet<u64>,
    goes_by_tenant: bool,
    /// The endpoints and tenants for which they stay closed in any case.
    kept: Vec<String>,
    /// Samples from before this time are a backlog.
    before_ms: i64,
}

/// Asks some peers for their notices, one after another.
#[derive(Debug)]
pub(super) struct NoticeSearch {
    peers_left: Vec<String>,
    answers: Vec<Heard>,
    members: Option<Vec<Member>>,
    then: NoticesFor,
}

/// What the notices of peers are needed for.
#[derive(Debug)]
pub(super) enum NoticesFor {
    CatchUp,
    Inherit(AfterInherit),
}

/// What follows once the node knows where logs have moved before its run.
#[derive(Debug)]
pub(super) enum AfterInherit {
    Nothing,
    AnswerMoves(Ticket),
    List(LogsFor),
}

impl Custody {
    pub(super) fn inquire_soon(&mut self, log: &LogId, source: Source) {
        let Some(log) = self.logs.get_mut(log) else {
            return;
        };
        let inquiry = log.inquiries.entry(source).or_insert(Inquiry {
            due_ms: 0,
            is_running: false,
            again_ms: None,
            pause_ms: 0,
            note_at_ms: Some(self.now.monotonic_ms + NOTE_AFTER_MS),
            review_at_ms: self.now.monotonic_ms + REVIEW_MS,
            stalls: Stalls::new(),
        });
        inquiry.hurry();
        self.catch_up_ms = self
            .catch_up_ms
            .min(Some(self.now.monotonic_ms + CATCH_UP_MS));
    }

    /// Begins to ask about the logs that fences wait for, and that are not asked about yet.
    pub(super) fn inquire_anew(&mut self, id: &LogId) {
        let new = self.logs.get(id).into_iter().flat_map(|log| {
            let sources = log.fences.iter().map(|one| &one.source);
            sources.filter(|source| !log.inquiries.contains_key(source))
        });
        for source in BTreeSet::from_iter(new.cloned()) {
            self.inquire_soon(id, source);
        }
    }

    pub(super) fn inquire_if_due(&mut self) {
        let mut due = Vec::new();
        for (id, log) in &mut self.logs {
            for (source, inquiry) in &mut log.inquiries {
                if (inquiry.due_ms()).is_some_and(|at_ms| at_ms <= self.now.monotonic_ms) {
                    (inquiry.is_running, inquiry.due_ms) = (true, u64::MAX);
                    let answers = |one: &Fence| {
                        !one.holder.has_crashed()
                            && one.silent_ms(self.now) < PATIENCE_MS
                            && one.source == *source
                    };
                    let is_urgent =
                        inquiry.pause_ms <= PAUSE_MS.1 && log.fences.iter().any(answers);
                    inquiry.again_ms = is_urgent.then_some(self.now.monotonic_ms + AGAIN_MS);
                    let (log, source) = (id.clone(), source.clone());
                    due.push(Pair { log, source });
                }
            }
        }
        for pair in due {
            self.release_early(&pair.log, &pair.source.node);
            self.ask_marks(pair);
        }
    }

    pub(super) fn inquiry(&mut self, pair: &Pair) -> Option<&mut Inquiry> {
        (self.logs.get_mut(&pair.log)?.inquiries).get_mut(&pair.source)
    }

    pub(super) fn fences(&mut self, log: &LogId) -> impl Iterator<Item = &mut Fence> + use<'_> {
        (self.logs.get_mut(log).into_iter()).flat_map(|log| &mut log.fences)
    }

    fn fences_of<'a>(&'a mut self, pair: &'a Pair) -> impl Iterator<Item = &'a mut Fence> {
        (self.fences(&pair.log)).filter(|one| one.source == pair.source)
    }

    fn ask(&mut self, pair: Pair, question: Question, round: Round) {
        let node = pair.source.node.clone();
        let effect = |ticket| Effect::AskPeer(ticket, node, question);
        self.cause(effect, Pending::Round(pair, round));
    }

    pub(super) fn on_round(&mut self, pair: Pair, round: Round, reply: Reply) {
        let now_ms = self.now.unix_ms;
        if matches!(reply, Reply::Failed) {
            for fence in self.fences_of(&pair) {
                fence.unanswered_since_ms.get_or_insert(now_ms);
            }
            self.release_working(&pair.log, |it| *it == pair.source);
            return self.conclude(pair);
        }
        self.note_heard(&pair.source.node);
        match (round, reply) {
            (Round::Marks(numbers), Reply::Marks(marks)) => {
                for fence in self
                    .fences_of(&pair)
                    .filter(|it| numbers.contains(&it.number))
                {
                    fence.mark = marks.iter().find(|mark| mark.id == fence.id).cloned();
                    fence.marked_ms = Some(now_ms);
                }
                self.ask_lacking(pair);
            }
            (Round::Lacking(marks), Reply::Lacking(all)) => {
                self.ask_moves(pair, Some(marks.into_iter().zip(all).collect()));
            }
            (Round::Marks(_) | Round::Lacking(_), _) => self.ask_moves(pair, None),
            (Round::Moves(lacking), reply) => self.on_moves(pair, lacking, reply),
            (Round::Destinations(lacking), Reply::Destinations(theirs)) => {
                self.take_answer(pair, lacking, &theirs);
            }
            (Round::Destinations(lacking), _) => self.take_answer(pair, lacking, &[]),
            (Round::Progress, Reply::Progress(all)) => self.review(pair, all),
            (Round::Progress, _) => self.review(pair, BTreeMap::new()),
        }
    }

    fn note_heard(&mut self, node: &str) {
        if let Some((node, _)) = self.deaths_ms.remove_entry(node) {
            // It is not asked what lacks for a while, and may be declared dead again.
            let until_ms = self.now.monotonic_ms + PATIENCE_MS;
            let all = self.logs.values_mut().flat_map(|log| &mut log.fences);
            for fence in all.filter(|one| one.source.node == node && one.is_closed()) {
                let until_ms = until_ms.min(fence.answered_ms + stalls::STALLED_MS_MAX);
                fence.patient_until_ms = fence.patient_until_ms.max(until_ms);
            }
            self.unaware_ms.insert(node, self.now.monotonic_ms);
        }
        self.minority.unheard.remove(node);
    }

    fn ask_marks(&mut self, pair: Pair) {
        let unmarked = self.fences_of(&pair).filter(|one| one.mark.is_none());
        let (numbers, ids): (Vec<_>, Vec<_>) = unmarked.map(|one| (one.number, one.id)).unzip();
        if ids.is_empty() {
            return self.ask_lacking(pair);
        }
        let question = Question::Marks(pair.source.log.clone(), ids);
        self.ask(pair, question, Round::Marks(numbers));
    }

    fn ask_lacking(&mut self, pair: Pair) {
        let now_ms = self.now.monotonic_ms;
        (self.unaware_ms).retain(|_, since_ms| now_ms < *since_ms + UNAWARE_MS.1);
        match self.unaware_ms.get(&pair.source.node) {
            None => self.ask_aware(pair),
            Some(since_ms) if now_ms < since_ms + UNAWARE_MS.0 => self.conclude(pair),
            Some(_) => self.list_members(MembersFor::Return(pair)),
        }
    }

    pub(super) fn ask_if_back(&mut self, pair: Pair, members: &[Member]) {
        if !members
            .iter()
            .any(|it| it.name == pair.source.node && it.is_running)
        {
            return self.conclude(pair);
        }
        self.unaware_ms.remove(&pair.source.node);
        self.ask_aware(pair);
    }

    fn ask_aware(&mut self, pair: Pair) {
        let now_ms = self.now.monotonic_ms;
        let asked = self
            .fences_of(&pair)
            .filter(|one| one.unaware_until_ms <= now_ms);
        let mut marks = Vec::from_iter(asked.filter_map(|one| one.mark.clone()));
        marks.dedup();
        if marks.is_empty() {
            if self.fences_of(&pair).next().is_some() {
                self.release_working(&pair.log, |it| *it == pair.source);
            }
            return self.conclude(pair);
        }
        let question = Question::Lacking(pair.source.log.clone(), marks.clone());
        self.ask(pair, question, Round::Lacking(marks));
    }

    /// A node that gave a log away and restarted answers that the log is sent. So its moves are
    /// asked for after each answer, and before acting on it. `lacking` is `None` if the node does
    /// not have the log, or is too old to tell.
    fn ask_moves(&mut self, pair: Pair, lacking: Option<Lacking>) {
        self.ask(pair, Question::MovedLogs, Round::Moves(lacking));
    }

    fn on_moves(&mut self, pair: Pair, lacking: Option<Lacking>, reply: Reply) {
        if let Reply::MovedLogs(moves) = reply {
            for one in moves.into_iter().filter(|one| one.from == pair.source) {
                let (from, to) = (one.from, one.to);
                self.apply_to(&pair.log, &Notice::Moved { from, to }, one.at_ms);
            }
        }
        match lacking {
            Some(lacking) => self.ask_destinations(pair, lacking),
            None => {
                self.release(&pair.log, |one| one.source == pair.source, &[]);
                self.conclude(pair);
            }
        }
    }

    /// Asks the holder for its endpoints if it knows one under another identity, as it does during
    /// the rollout of a new name or URL.
    fn ask_destinations(&mut self, pair: Pair, lacking: Lacking) {
        let own = BTreeSet::from_iter(self.destinations.iter().map(Destination::identity));
        let entries = lacking.iter().flat_map(|(_, entries)| entries);
        let mut identities = entries.map(|entry| split_lacking(entry).0);
        if identities.all(|identity| identity.is_empty() || own.contains(identity)) {
            return self.take_answer(pair, lacking, &[]);
        }
        self.ask(pair, Question::Destinations, Round::Destinations(lacking));
    }

    fn take_answer(&mut self, pair: Pair, mut lacking: Lacking, theirs: &[Destination]) {
        let now = self.now;
        let log = self.logs.get_mut(&pair.log);
        let Some(inquiry) = log.and_then(|log| log.inquiries.get_mut(&pair.source)) else {
            return;
        };
        stalls::update(&mut inquiry.stalls, &mut lacking);
        let entries = lacking.iter_mut().map(|(_, entries)| entries);
        let entries = entries.chain(inquiry.stalls.values_mut().map(|one| &mut one.entries));
        receivers::add_own_identities(entries, theirs, &self.destinations);
        let is_review_due = inquiry.review_at_ms <= now.monotonic_ms;
        if is_review_due {
            inquiry.review_at_ms = now.monotonic_ms + REVIEW_MS;
        }
        // A holder is not silent while it is not asked.
        let rest_ms = inquiry.pause_ms.saturating_sub(PAUSE_MS.1);
        let marked = self.fences_of(&pair).filter(|one| one.mark.is_some());
        marked.for_each(|one| one.note_answer(now.monotonic_ms + rest_ms));
        self.close_again(&pair);
        for (mark, lacking) in lacking {
            if lacking.is_empty() && is_late(mark.id, now) && self.unreached.is_empty() {
                // A backlog has been sent, and a long chain of logs may have been waiting for it.
                let all = self
                    .logs
                    .values_mut()
                    .flat_map(|it| it.inquiries.values_mut());
                for one in all {
                    (one.due_ms, one.pause_ms) = (one.due_ms.min(now.monotonic_ms + PAUSE_MS.1), 0);
                }
            }
            let is_its =
                |one: &Fence| one.source == pair.source && one.mark.as_ref() == Some(&mark);
            self.release(&pair.log, is_its, &lacking);
        }
        match is_review_due {
            true => {
                let question = Question::Progress(pair.source.log.clone());
                self.ask(pair, question, Round::Progress);
            }
            false => self.conclude(pair),
        }
    }

    /// Ends a round of questions, and plans the next if a fence is still closed.
    pub(super) fn conclude(&mut self, Pair { log: id, source }: Pair) {
        let now = self.now;
        let is_gone = |one: &Fence| {
            (one.unanswered_since_ms).is_some_and(|at_ms| at_ms < now.unix_ms - GONE_MS)
        };
        self.give_up(&id, is_gone, "the node has been silent for a week");
        // Comparing all fences after each round would take time with the square of their number.
        let saved = (self.logs.get(&id)).and_then(|log| Some((log.saved.as_ref()?, &log.fences)));
        if !saved.is_some_and(|(saved, fences)| saved.is_current_for(&source, fences)) {
            self.save(&id);
        }
        let Some(log) = self.logs.get_mut(&id) else {
            return;
        };
        if log.fences.iter().all(|one| one.source != source) {
            log.inquiries.remove(&source);
        } else if let Some(inquiry) = log.inquiries.get_mut(&source) {
            let is_unreached = |one: &Stall| self.unreached.iter().any(|it| one.is_for(it));
            let mut its = log.fences.iter().filter(|one| one.source == source);
            let is_old = its.clone().all(|one| one.age_ms(now) > SLOW_AFTER_MS);
            let is_live = source.log.is_none() && its.any(|it| it.unanswered_since_ms.is_none());
            let max_ms = if is_live {
                LIVE_REST_MS_MAX
            } else {
                REST_MS_MAX
            };
            let rests = !self.unreached.is_empty() && inquiry.stalls.values().all(is_unreached);
            let rest_ms = if rests {
                max_ms.min(inquiry.pause_ms * 21 / 20)
            } else if is_old {
                SLOW_PAUSE_MS.min(inquiry.pause_ms * 21 / 20)
            } else {
                0
            };
            inquiry.pause_ms = (2 * inquiry.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1.max(rest_ms));
            inquiry.due_ms = inquiry.due_ms.min(now.monotonic_ms + inquiry.pause_ms);
            inquiry.is_running = false;
            if (inquiry.note_at_ms.take_if(|at| *at < now.monotonic_ms)).is_some() {
                let node = source.node;
                self.effects.push(Effect::Note(Note::Holding { node }));
            }
        }
    }

    /// Opens the chosen fences, except for the `lacking` endpoints and tenants.
    pub(super) fn release(
        &mut self,
        id: &LogId,
        is_chosen: impl Fn(&Fence) -> bool,
        lacking: &[String],
    ) {
        self.open(id, is_chosen, &Opening::all_but(lacking));
    }

    pub(super) fn open(
        &mut self,
        id: &LogId,
        is_chosen: impl Fn(&Fence) -> bool,
        opening: &Opening,
    ) {
        let Some(log) = self.logs.get_mut(id) else {
            return;
        };
        for fence in log.fences.iter().filter(|one| is_chosen(one)) {
            self.effects
                .push(Effect::Release(id.clone(), fence.number, opening.clone()));
        }
        if *opening == Opening::Whole {
            log.fences.retain(|one| !is_chosen(one));
        }
    }

    fn give_up(&mut self, log: &LogId, is_chosen: impl Fn(&Fence) -> bool, reason: &'static str) {
        let chosen = self.fences(log).find(|one| is_chosen(one));
        if let Some(node) = chosen.map(|one| one.source.node.clone()) {
            (self.effects).push(Effect::Note(Note::GaveUp { node, reason }));
            self.release(log, is_chosen, &[]);
        }
    }

    /// Opens the fences whose holders have been silent for long enough.
    fn release_working(&mut self, log: &LogId, is_chosen: impl Fn(&Source) -> bool) {
        let now = self.now;
        if self.minority.is_patient(now.monotonic_ms) && !self.skips_crash_wait {
            return;
        }
        let is_due = |one: &Fence| match one.holder.has_crashed() {
            true => one.patient_until_ms <= now.monotonic_ms,
            false => one.silent_ms(now) > SILENCE_MS_MAX,
        };
        self.release_unless_behind(log, |it| is_chosen(&it.source) && is_due(it), Vec::new());
    }

    /// If `node` has just been declared dead, opens its fences for the endpoints that need not wait
    /// for a restart. An out-of-order window takes the node's samples after newer ones too.
    fn release_early(&mut self, log: &LogId, node: &str) {
        let now_ms = self.now.monotonic_ms;
        (self.deaths_ms).retain(|_, at_ms| now_ms < *at_ms + PATIENCE_MS);
        let waits = |one: &Endpoint| {
            !self.skips_crash_wait && one.routing().fresh_first_window_ms < Some(2 * PATIENCE_MS)
        };
        if self.deaths_ms.contains_key(node) && !self.endpoints.iter().all(|one| waits(one)) {
            let waiting = self.endpoints.iter().filter(|one| waits(one));
            let waiting = waiting.map(|one| one.identity.clone()).collect();
            let is_due = |one: &Fence| one.holder.has_crashed() && one.source.node == node;
            self.release_unless_behind(log, is_due, waiting);
        }
    }

    /// Opens the chosen fences, except for the `kept` endpoints, and for the endpoints and tenants
    /// to which this node cannot send new samples anyway.
    fn release_unless_behind(
        &mut self,
        log: &LogId,
        is_chosen: impl Fn(&Fence) -> bool,
        kept: Vec<String>,
    ) {
        for by_tenant in [false, true] {
            let now_ms = self.now.unix_ms;
            let goes_by_tenant = |one: &Fence| {
                let is_long = |at_ms| now_ms.abs_diff(at_ms) > UNTRIED_MS_MAX;
                one.goes_by_tenant
                    || one.is_for_all()
                    || one.unanswered_since_ms.is_some_and(is_long)
            };
            let due =
                (self.fences(log)).filter(|it| is_chosen(it) && goes_by_tenant(it) == by_tenant);
            let due = Vec::from_iter(due);
            let Some(first) = due.iter().min_by_key(|one| one.since_ms()) else {
                continue;
            };
            let before_ms = first.since_ms() - USUAL_LAG_MS;
            let silent = Silent {
                log: log.clone(),
                holder: first.source.node.clone(),
                numbers: due.iter().map(|one| one.number).collect(),
                goes_by_tenant: by_tenant,
                kept: [kept.clone(), self.unreached.clone(), self.put_off()].concat(),
                before_ms,
            };
            self.ask_shards(
                log,
                ShardQuestion::Behind(before_ms),
                Pending::LogStates(silent),
            );
        }
    }

    /// For an adopted log the node's own shards are asked too, because that log makes no requests
    /// for tenants that it has finished or holds back.
    pub(super) fn on_log_states(&mut self, silent: Silent, reply: Reply) {
        match reply {
            Reply::ShardStates(shards) if silent.log == OWN => self.open_silent(silent, &shards),
            Reply::ShardStates(shards) => {
                let question = ShardQuestion::Behind(silent.before_ms);
                self.ask_shards(&OWN, question, Pending::OwnStates(silent, shards));
            }
            _ => {}
        }
    }

    pub(super) fn on_own_states(
        &mut self,
        silent: Silent,
        mut shards: Vec<ShardState>,
        reply: Reply,
    ) {
        if let Reply::ShardStates(own) = reply {
            shards.extend(own);
        }
        self.open_silent(silent, &shards);
    }

    fn open_silent(&mut self, silent: Silent, shards: &[ShardState]) {
        let mut kept = silent.kept;
        let certain = receivers::behind(shards, true, self.now.unix_ms);
        let mut behind = receivers::behind(shards, silent.goes_by_tenant, self.now.unix_ms);
        behind.retain(|it| certain.contains(it) || !self.takes_other_tenants(it));
        if self.minority.doubts(&silent.holder) {
            // The majority may have tenants for which this node has made no request.
            let all = [&certain[..], &behind, &self.unreached].concat();
            kept.extend(self.minority.lacking(all, self.now.monotonic_ms));
        }
        receivers::add_own_identities([&mut kept].into_iter(), &[], &self.destinations);
        kept.extend(behind);
        self.release_silent(&silent.log, &silent.numbers, &kept);
    }

    /// Opens the fences with these `numbers` but for `kept`, unless their holder has just answered.
    fn release_silent(&mut self, log: &LogId, numbers: &BTreeSet<u64>, kept: &[String]) {
        let now = self.now;
        let is_due = |one: &Fence| {
            numbers.contains(&one.number)
                && (one.holder.has_crashed() || one.silent_ms(now) > SILENCE_MS_MAX)
        };
        let due = self
            .fences(log)
            .filter(|one| is_due(one))
            .map(|one| one.number)
            .collect();
        let due = self.open_on_trial(log, due, kept);
        let is_due = |one: &Fence| due.contains(&one.number);
        let is_over = |one: &Fence| is_due(one) && !one.holder.has_crashed() && kept.is_empty();
        self.give_up(log, is_over, "the node has been silent for too long");
        self.release(log, is_due, kept);
        if kept.is_empty() {
            self.save(log);
        } else if kept.iter().all(|it| !split_lacking(it).1.is_empty()) {
            // A restart closes a fence for all tenants, so the healthy ones could not show again
            // that they are.
            (self.fences(log).filter(|one| is_due(one))).for_each(|one| one.goes_by_tenant = true);
        }
    }

    pub(super) fn log_ids(&self) -> Vec<LogId> {
        self.logs.keys().cloned().collect()
    }

    /// Records that `node` has crashed.
    pub fn crashed(&mut self, node: &str, now: Now) {
        self.now = now;
        self.deaths_ms.insert(node.to_owned(), now.monotonic_ms);
        self.wait_past(node);
    }

    pub(super) fn treat_as_crashed(&mut self, node: &str) {
        for log in self.log_ids() {
            let its = self.fences(&log).filter(|one| one.source.node == node);
            if its.map(|one| one.holder.crash()).count() > 0 {
                self.release_early(&log, node);
                self.release_working(&log, |it| it.node == node);
            }
        }
    }

    pub(super) fn forget(&mut self, node: &str) {
        for log in self.log_ids() {
            let reason = "the cluster has stopped waiting for the node";
            self.give_up(&log, |one| one.source.node == node, reason);
            self.save(&log);
        }
    }

    /// Applies a notice to the fences from before `at_ms`.
    pub(super) fn apply(&mut self, notice: &Notice, at_ms: i64) {
        for log in self.log_ids() {
            self.apply_to(&log, notice, at_ms);
        }
    }

    /// Most notices of peers are known, and name no log that is still waited for.
    fn apply_all<'a>(&mut self, notices: impl Iterator<Item = &'a (i64, Notice)> + Clone) {
        for id in self.log_ids() {
            for (at_ms, notice) in notices.clone() {
                let is_asked = |log: &Log| match notice {
                    Notice::Moved { from, .. } => log.inquiries.contains_key(from),
                    _ => log.inquiries.keys().any(|it| it.node == notice.node()),
                };
                if self.logs.get(&id).is_some_and(is_asked) {
                    self.apply_to(&id, notice, *at_ms);
                }
            }
        }
    }

    pub(super) fn apply_to(&mut self, log: &LogId, notice: &Notice, at_ms: i64) {
        if !self.fences(log).any(|one| one.is_changed_by(notice, at_ms)) {
            return;
        }
        let now = self.now;
        let hear = |one: &mut Fence| one.hear(notice, at_ms, now).then_some(one.number);
        let over = BTreeSet::from_iter(self.fences(log).filter_map(hear));
        self.release(log, |one| over.contains(&one.number), &[]);
        self.inquire_anew(log);
        self.save(log);
    }

    pub(super) fn all_fences(&self) -> impl Iterator<Item = &Fence> {
        self.logs.values().flat_map(|log| &log.fences)
    }

    /// If a holder is silent, asks some peers what became of its logs.
    pub(super) fn catch_up_if_due(&mut self) {
        let now = self.now;
        if (self.catch_up_ms.take_if(|at| *at <= now.monotonic_ms)).is_none() {
            return;
        }
        if !(self.all_fences()).any(|one| one.silent_ms(now) >= CATCH_UP_MS) {
            self.catch_up_ms = Some(now.monotonic_ms + CATCH_UP_MS);
            return;
        }
        self.list_members(MembersFor::Notices(NoticesFor::CatchUp));
    }

    fn catch_up(&mut self, answers: &[Heard], members: Option<&[Member]>) {
        self.apply_all(answers.iter().flatten());
        let inquiries = self.logs.values().flat_map(|log| log.inquiries.values());
        let resting = inquiries.filter(|_| !self.unreached.is_empty());
        let pause_ms = resting.map(|one| one.pause_ms).min().unwrap_or(0);
        self.catch_up_ms = Some(self.now.monotonic_ms + CATCH_UP_MS.max(pause_ms));
        if let Some(all) = members {
            self.wait_for_last_owners(all);
            self.note_vanished(all);
            self.ask_put_off(all);
        }
    }

    /// Asks peers once per run where logs have moved before. A node with a new disk may be asked
    /// about a log that it gave away from its old one.
    pub(super) fn inherit_notices(&mut self, then: AfterInherit) {
        match self.has_inherited {
            true => self.after_inherit(then),
            false => self.list_members(MembersFor::Notices(NoticesFor::Inherit(then))),
        }
    }

    fn after_inherit(&mut self, then: AfterInherit) {
        match then {
            AfterInherit::Nothing => {}
            AfterInherit::AnswerMoves(ticket) => {
                self.finish(
                    ticket,
                    Reply::MovedLogs(self.whereabouts.given_by(&self.me)),
                );
            }
            AfterInherit::List(purpose) => self.list_all_logs(purpose),
        }
    }

    pub(super) fn search_notices(&mut self, members: Option<Vec<Member>>, then: NoticesFor) {
        let running = members.iter().flatten().filter(|one| one.is_running);
        let peers = running.take(CATCH_UP_PEERS).map(|one| one.name.clone());
        self.ask_next_for_notices(NoticeSearch {
            peers_left: peers.collect(),
            answers: Vec::new(),
            members,
            then,
        });
    }

    pub(super) fn on_notices(&mut self, mut search: NoticeSearch, reply: Reply) {
        if let Reply::Notices(heard) = reply {
            search.answers.push(heard);
        }
        self.ask_next_for_notices(search);
    }

    fn ask_next_for_notices(&mut self, mut search: NoticeSearch) {
        if let Some(peer) = search.peers_left.pop() {
            let effect = |ticket| Effect::AskPeer(ticket, peer, Question::Notices);
            return self.cause(effect, Pending::Notices(search));
        }
        match search.then {
            NoticesFor::CatchUp => self.catch_up(&search.answers, search.members.as_deref()),
            NoticesFor::Inherit(then) => {
                self.has_inherited |= !search.answers.is_empty();
                for heard in search.answers {
                    self.whereabouts.inherit(heard);
                }
                self.after_inherit(then);
            }
        }
    }

    /// Treats the holders that are gone without a notice as crashed. The cluster does not report
    /// the crash of an inactive node.
    fn note_vanished(&mut self, members: &[Member]) {
        let now = self.now;
        let is_long = |one: &&Fence| !one.holder.has_crashed() && one.silent_ms(now) >= PATIENCE_MS;
        let silent = self.all_fences().filter(is_long);
        let mut vanished = BTreeSet::from_iter(silent.map(|one| one.source.node.clone()));
        let expected = self
            .all_fences()
            .filter(|one| one.holder.is_expected_back());
        let spared = (members.iter()).filter(|one| one.is_running || !one.sends_notices);
        let spared = spared.map(|one| &one.name).chain([&self.me]);
        for node in spared.chain(expected.map(|one| &one.source.node)) {
            vanished.remove(node);
        }
        vanished.iter().for_each(|node| self.crashed(node, now));
    }
}
