//! Opens fences: asks the holders of the logs that they wait for how far those are sent.
//!
//! A silent holder is waited for `PATIENCE_MS` after a crash, and otherwise for `SILENCE_MS_MAX`.
//! After that it is waited for while this node cannot send either, since that delays nothing.

use super::put_off::TAKES_OTHERS;
use super::stalls::{self, REVIEW_MS, Stall, Stalls};
use super::{Custody, Log, OWN, Pair};
use crate::effects::{Effect, Member, Note, Reply, ShardQuestion, ShardState};
use crate::fences::{Fence, GONE_MS, PATIENCE_MS};
use crate::marks::is_late;
use crate::protocol::{LogId, Mark, Notice, Question, Source, split_lacking};
use crate::receivers::{self, USUAL_LAG_MS};
use ringscrape_cluster::Now;
use ringscrape_config::{Destination, Endpoint};
use std::collections::BTreeSet;
use std::sync::Arc;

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
type Gathered = Box<dyn FnOnce(&mut Custody, Vec<Heard>) + Send>;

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
                        !one.is_after_crash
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

    pub(super) fn ask(
        &mut self,
        pair: Pair,
        question: Question,
        then: impl FnOnce(&mut Self, Pair, Reply) + Send + 'static,
    ) {
        let node = pair.source.node.clone();
        let effect = |ticket| Effect::AskPeer(ticket, node, question);
        self.cause(effect, |this, reply| match reply {
            Reply::Failed => {
                let now_ms = this.now.unix_ms;
                for fence in this.fences_of(&pair) {
                    fence.unanswered_since_ms.get_or_insert(now_ms);
                }
                this.release_working(&pair.log, |it| *it == pair.source);
                this.conclude(pair);
            }
            reply => {
                if let Some((node, _)) = this.deaths_ms.remove_entry(&pair.source.node) {
                    // It is not asked what lacks for a while, and may be declared dead again.
                    let until_ms = this.now.monotonic_ms + PATIENCE_MS;
                    let all = this.logs.values_mut().flat_map(|log| &mut log.fences);
                    for fence in all.filter(|one| one.source.node == node && one.opened.is_none()) {
                        let until_ms = until_ms.min(fence.answered_ms + stalls::STALLED_MS_MAX);
                        fence.patient_until_ms = fence.patient_until_ms.max(until_ms);
                    }
                    (this.unaware_ms).insert(node, this.now.monotonic_ms);
                }
                this.minority.unheard.remove(&pair.source.node);
                then(this, pair, reply)
            }
        });
    }

    fn ask_marks(&mut self, pair: Pair) {
        let unmarked = self.fences_of(&pair).filter(|one| one.mark.is_none());
        let (numbers, ids): (Vec<_>, Vec<_>) = unmarked.map(|one| (one.number, one.id)).unzip();
        if ids.is_empty() {
            return self.ask_lacking(pair);
        }
        let question = Question::Marks(pair.source.log.clone(), ids);
        self.ask(pair, question, move |this, pair, reply| {
            let Reply::Marks(marks) = reply else {
                return this.ask_moves(pair, None);
            };
            let now_ms = this.now.unix_ms;
            for fence in this
                .fences_of(&pair)
                .filter(|it| numbers.contains(&it.number))
            {
                fence.mark = marks.iter().find(|mark| mark.id == fence.id).cloned();
                fence.marked_ms = Some(now_ms);
            }
            this.ask_lacking(pair);
        });
    }

    fn ask_lacking(&mut self, pair: Pair) {
        let now_ms = self.now.monotonic_ms;
        (self.unaware_ms).retain(|_, since_ms| now_ms < *since_ms + UNAWARE_MS.1);
        match self.unaware_ms.get(&pair.source.node) {
            None => self.ask_aware(pair),
            Some(since_ms) if now_ms < since_ms + UNAWARE_MS.0 => self.conclude(pair),
            Some(_) => self.with_members(|this, members| {
                let is_back = |it: &Member| it.name == pair.source.node && it.is_running;
                if !members.iter().flatten().any(is_back) {
                    return this.conclude(pair);
                }
                this.unaware_ms.remove(&pair.source.node);
                this.ask_aware(pair);
            }),
        }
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
        self.ask(pair, question, |this, pair, reply| match reply {
            Reply::Lacking(all) => this.ask_moves(pair, Some(marks.into_iter().zip(all).collect())),
            _ => this.ask_moves(pair, None),
        });
    }

    /// A node that gave a log away and restarted answers that the log is sent. So its moves are
    /// asked for after each answer, and before acting on it. `lacking` is `None` if the node does
    /// not have the log, or is too old to tell.
    fn ask_moves(&mut self, pair: Pair, lacking: Option<Lacking>) {
        self.ask(pair, Question::MovedLogs, |this, pair, reply| {
            if let Reply::MovedLogs(moves) = reply {
                for one in moves.into_iter().filter(|one| one.from == pair.source) {
                    let (from, to) = (one.from, one.to);
                    this.apply_to(&pair.log, &Notice::Moved { from, to }, one.at_ms);
                }
            }
            match lacking {
                Some(lacking) => this.ask_destinations(pair, lacking),
                None => {
                    this.release(&pair.log, |one| one.source == pair.source, &[]);
                    this.conclude(pair);
                }
            }
        });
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
        self.ask(
            pair,
            Question::Destinations,
            |this, pair, reply| match reply {
                Reply::Destinations(theirs) => this.take_answer(pair, lacking, &theirs),
                _ => this.take_answer(pair, lacking, &[]),
            },
        );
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
            true => self.review(pair),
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
        let Some(log) = self.logs.get_mut(id) else {
            return;
        };
        let lacking = Arc::<[String]>::from(lacking);
        for fence in log.fences.iter().filter(|one| is_chosen(one)) {
            self.effects.push(Effect::Release {
                log: id.clone(),
                fence: fence.number,
                lacking: lacking.clone(),
            });
        }
        if lacking.is_empty() {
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
        let is_due = |one: &Fence| match one.is_after_crash {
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
            let is_due = |one: &Fence| one.is_after_crash && one.source.node == node;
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
            let (since_ms, holder) = (first.since_ms(), first.source.node.clone());
            let (id, due) = (log.clone(), due.iter().map(|one| one.number).collect());
            let mut kept = [&kept[..], &self.unreached].concat();
            (self.put_off).retain(|_, until_ms| self.now.monotonic_ms < *until_ms);
            kept.extend(
                self.put_off
                    .keys()
                    .filter(|it| !it.starts_with(TAKES_OTHERS))
                    .cloned(),
            );
            self.with_states(log, since_ms - USUAL_LAG_MS, move |this, shards| {
                if this.minority.doubts(&holder) {
                    let mut behind = receivers::behind(&shards, true, this.now.unix_ms);
                    // The majority may have tenants for which this node has made no request.
                    let whole = receivers::behind(&shards, by_tenant, this.now.unix_ms);
                    behind.extend(whole.into_iter().filter(|it| !this.takes_other_tenants(it)));
                    behind.extend(this.unreached.iter().cloned());
                    kept.extend(this.minority.lacking(behind, this.now.monotonic_ms));
                }
                receivers::add_own_identities([&mut kept].into_iter(), &[], &this.destinations);
                let mut behind = receivers::behind(&shards, by_tenant, this.now.unix_ms);
                if !by_tenant {
                    let certain = receivers::behind(&shards, true, this.now.unix_ms);
                    behind.retain(|it| certain.contains(it) || !this.takes_other_tenants(it));
                }
                kept.extend(behind);
                this.release_silent(&id, &due, &kept);
            });
        }
    }

    /// Opens the fences with these `numbers` but for `kept`, unless their holder has just answered.
    fn release_silent(&mut self, log: &LogId, numbers: &BTreeSet<u64>, kept: &[String]) {
        let now = self.now;
        let is_due = |one: &Fence| {
            numbers.contains(&one.number)
                && (one.is_after_crash || one.silent_ms(now) > SILENCE_MS_MAX)
        };
        let due = self
            .fences(log)
            .filter(|one| is_due(one))
            .map(|one| one.number)
            .collect();
        let due = self.open_on_trial(log, due, kept);
        let is_due = |one: &Fence| due.contains(&one.number);
        let is_over = |one: &Fence| is_due(one) && !one.is_after_crash && kept.is_empty();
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

    /// Calls `then` with the states of a log's shards, if they answer. For an adopted log the
    /// node's own shards are asked too, because that log makes no requests for tenants that it has
    /// finished or holds back.
    fn with_states(
        &mut self,
        log: &LogId,
        before_ms: i64,
        then: impl FnOnce(&mut Self, Vec<ShardState>) + Send + 'static,
    ) {
        let is_own = *log == OWN;
        self.ask_shards(log, ShardQuestion::Behind(before_ms), move |this, reply| {
            let Reply::ShardStates(mut shards) = reply else {
                return;
            };
            if is_own {
                return then(this, shards);
            }
            this.ask_shards(&OWN, ShardQuestion::Behind(before_ms), |this, reply| {
                if let Reply::ShardStates(own) = reply {
                    shards.extend(own);
                }
                then(this, shards);
            });
        });
    }

    pub(super) fn log_ids(&self) -> Vec<LogId> {
        self.logs.keys().cloned().collect()
    }

    /// Records that `node` has crashed.
    pub fn crashed(&mut self, node: &str, now: Now) {
        self.now = now;
        let crashed = node.to_owned();
        self.deaths_ms.insert(crashed.clone(), now.monotonic_ms);
        self.wait_past(node, move |this| {
            for log in this.log_ids() {
                let its = this.fences(&log).filter(|one| one.source.node == crashed);
                if its.map(|one| one.is_after_crash = true).count() > 0 {
                    this.release_early(&log, &crashed);
                    this.release_working(&log, |it| it.node == crashed);
                }
            }
        });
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
        self.with_notices(|this, notices, members| {
            this.apply_all(notices.iter().flatten());
            let inquiries = this.logs.values().flat_map(|log| log.inquiries.values());
            let resting = inquiries.filter(|_| !this.unreached.is_empty());
            let pause_ms = resting.map(|one| one.pause_ms).min().unwrap_or(0);
            this.catch_up_ms = Some(this.now.monotonic_ms + CATCH_UP_MS.max(pause_ms));
            if let Some(all) = &members {
                this.wait_for_last_owners(all);
                this.note_vanished(all);
                this.ask_put_off(all);
            }
        });
    }

    /// Asks peers once per run where logs have moved before. A node with a new disk may be asked
    /// about a log that it gave away from its old one.
    pub(super) fn inherit_notices(&mut self, then: impl FnOnce(&mut Self) + Send + 'static) {
        if self.has_inherited {
            return then(self);
        }
        self.with_notices(|this, notices, _| {
            this.has_inherited |= !notices.is_empty();
            (notices.into_iter()).for_each(|heard| this.whereabouts.inherit(heard));
            then(this);
        });
    }

    /// Asks some peers for their notices, and calls `then` with the answers and all members.
    fn with_notices(
        &mut self,
        then: impl FnOnce(&mut Self, Vec<Heard>, Option<Vec<Member>>) + Send + 'static,
    ) {
        self.with_members(|this, members| {
            let running = members.iter().flatten().filter(|one| one.is_running);
            let peers = running
                .take(CATCH_UP_PEERS)
                .map(|one| one.name.clone())
                .collect();
            let then = Box::new(|this: &mut Self, notices| then(this, notices, members));
            this.gather_notices(peers, Vec::new(), then);
        });
    }

    fn gather_notices(&mut self, mut peers: Vec<String>, mut all: Vec<Heard>, then: Gathered) {
        let Some(peer) = peers.pop() else {
            return then(self, all);
        };
        let effect = |ticket| Effect::AskPeer(ticket, peer, Question::Notices);
        self.cause(effect, |this, reply| {
            if let Reply::Notices(heard) = reply {
                all.push(heard);
            }
            this.gather_notices(peers, all, then);
        });
    }

    /// Treats the holders that are gone without a notice as crashed. The cluster does not report
    /// the crash of an inactive node.
    fn note_vanished(&mut self, members: &[Member]) {
        let now = self.now;
        let is_long = |one: &&Fence| !one.is_after_crash && one.silent_ms(now) >= PATIENCE_MS;
        let silent = self.all_fences().filter(is_long);
        let mut vanished = BTreeSet::from_iter(silent.map(|one| one.source.node.clone()));
        let expected = self.all_fences().filter(|one| one.is_expected_back);
        let spared = (members.iter()).filter(|one| one.is_running || !one.sends_notices);
        let spared = spared.map(|one| &one.name).chain([&self.me]);
        for node in spared.chain(expected.map(|one| &one.source.node)) {
            vanished.remove(node);
        }
        vanished.iter().for_each(|node| self.crashed(node, now));
    }

    pub(super) fn with_members(
        &mut self,
        then: impl FnOnce(&mut Self, Option<Vec<Member>>) + Send + 'static,
    ) {
        self.cause(Effect::ListMembers, |this, reply| match reply {
            Reply::Members(members) => then(this, Some(members)),
            _ => then(this, None),
        });
    }
}
