//! Keeps one watch open with each holder of an awaited log, and opens fences by its replies.
//!
//! Nothing here answers slowness with more requests. A watch is replaced only when the waits change
//! or reach a time limit, and each failure doubles the pause before the next.

use super::notices::CATCH_UP_MS;
use super::stalls::{self, REVIEW_MS};
use super::{Custody, MembersFor, Pair, Pending};
use crate::effects::{Effect, Member, Note, Opening, Question, Reply, Ticket};
use crate::fences::{Holder, PATIENCE_MS, Wait};
use crate::protocol::{Mark, Notice, Source, without_target_keys};
use crate::receivers;
use crate::watch::{LogStatus, Status, Watch, Watched};
use ringscrape_config::Destination;
use std::collections::{BTreeMap, BTreeSet};

/// The pause after a reply. After each failure it doubles, up to the second value.
const PAUSE_MS: (u64, u64) = (100, Watch::KEPT_MS);
/// How long a node that answers may take to learn that it was declared dead. Until then it takes
/// the targets for its own, and would leave out what it holds back of them.
/// The second value holds while it has not joined again.
const UNAWARE_MS: (u64, u64) = (1_500, PATIENCE_MS);
/// How often such a node is looked for among the members.
const UNAWARE_PAUSE_MS: u64 = 500;
/// A watch names the targets of a fence with at most so many. Larger fences are mostly found in
/// small clusters, whose chains of fences are short.
const NAMED_TARGETS_MAX: usize = 1_000;
const NOTE_AFTER_MS: u64 = 3_000;

/// The watches of one holder. A holder that no fence waits for has none. Its times are monotonic.
#[derive(Debug)]
pub(super) struct Inquiry {
    state: State,
    pause_ms: u64,
    /// That of the last reply, while it tells all that this node needs.
    digest: Option<u64>,
    /// When the next watch begins in any case, because the waits have changed or reach a limit.
    renew_ms: Option<u64>,
    note_at_ms: Option<u64>,
    review_at_ms: u64,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// A watch is open that the holder answers as soon as it can.
    Asking,
    /// One is open that it keeps until there is news.
    Watching(Ticket),
    Pausing {
        until_ms: u64,
    },
}

impl Inquiry {
    fn due_ms(&self) -> Option<u64> {
        match self.state {
            State::Asking => None,
            State::Watching(_) => self.renew_ms,
            State::Pausing { until_ms } => Some(until_ms.min(self.renew_ms.unwrap_or(u64::MAX))),
        }
    }

    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.due_ms().into_iter().chain(self.note_at_ms).min()
    }
}

/// What a watch has asked.
#[derive(Debug)]
pub(super) struct Asked {
    holder: String,
    sources: Vec<Source>,
    /// The serials of the waits that had no mark.
    unmarked: BTreeSet<u64>,
    /// Those of the waits for which the holder's word is believed.
    believed: BTreeSet<u64>,
    is_reviewed: bool,
}

/// What to ask about `source` for these waits.
fn describe(source: &Source, waits: &[&Wait]) -> Watched {
    let marks = BTreeSet::from_iter(waits.iter().filter_map(|wait| wait.mark.clone()));
    let unmarked = waits.iter().filter(|wait| wait.mark.is_none());
    let unmarked = BTreeSet::from_iter(unmarked.map(|wait| wait.id));
    let mut targets = BTreeMap::<u64, BTreeSet<u64>>::new();
    for wait in waits.iter().filter(|wait| wait.has_same_keys) {
        let keys = wait.keys().take(NAMED_TARGETS_MAX + 1);
        targets.entry(wait.id).or_default().extend(keys);
    }
    for wait in waits.iter().filter(|wait| !wait.has_same_keys) {
        targets.remove(&wait.id);
    }
    let small = targets
        .into_iter()
        .filter(|(_, keys)| keys.len() <= NAMED_TARGETS_MAX);
    Watched {
        log: source.log.clone(),
        marks: marks.into_iter().collect(),
        unmarked: unmarked.into_iter().collect(),
        targets: small
            .map(|(id, keys)| (id, keys.into_iter().collect()))
            .collect(),
    }
}

impl Custody {
    /// Has `holder` asked anew, if anything waits for it.
    pub(super) fn watch_soon(&mut self, holder: &str) {
        let now_ms = self.now.monotonic_ms;
        let inquiry = self.inquiries.entry(holder.to_owned()).or_insert(Inquiry {
            state: State::Pausing { until_ms: 0 },
            pause_ms: 0,
            digest: None,
            renew_ms: None,
            note_at_ms: Some(now_ms + NOTE_AFTER_MS),
            review_at_ms: now_ms + REVIEW_MS,
        });
        inquiry.renew_ms = Some(0);
        self.catch_up_ms = self.catch_up_ms.min(Some(now_ms + CATCH_UP_MS));
    }

    /// Ends the pauses of the silent holders that `is_chosen` accepts.
    pub(super) fn retry_silent(&mut self, is_chosen: impl Fn(&str) -> bool) {
        let silent = self
            .all_waits()
            .filter(|wait| wait.holder != Holder::Answering);
        let holders = BTreeSet::from_iter(silent.map(|wait| &wait.source.node));
        let chosen = holders.into_iter().filter(|holder| is_chosen(holder));
        for holder in Vec::from_iter(chosen.cloned()) {
            self.watch_soon(&holder);
        }
    }

    pub(super) fn watch_if_due(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let due = self.inquiries.iter();
        let due = due.filter(|(_, inquiry)| inquiry.due_ms().is_some_and(|at_ms| at_ms <= now_ms));
        for holder in Vec::from_iter(due.map(|(holder, _)| holder.clone())) {
            self.begin_watch(holder);
        }
    }

    fn inquiry(&mut self, holder: &str) -> &mut Inquiry {
        self.inquiries
            .get_mut(holder)
            .expect("BUG: a watch has no inquiry")
    }

    fn begin_watch(&mut self, holder: String) {
        let now_ms = self.now.monotonic_ms;
        match self.inquiry(&holder).state {
            State::Asking => unreachable!("BUG: a second watch of one holder begins"),
            State::Watching(ticket) => {
                self.pending.insert(ticket, Pending::Ignored);
                self.effects.push(Effect::Withdraw(ticket));
            }
            State::Pausing { .. } => {}
        }
        let pairs = self.pairs(&holder);
        if pairs.is_empty() {
            self.inquiries.remove(&holder);
            return;
        }
        pairs.iter().for_each(|pair| self.release_early(pair));
        let is_aware = self.is_aware(&holder);
        let (mut watch, mut asked) = self.describe_waits(&holder, &pairs, is_aware);
        let limit_ms = self.next_limit_ms(&holder);
        let inquiry = self.inquiry(&holder);
        let is_renewed = inquiry.renew_ms.is_some_and(|at_ms| at_ms <= now_ms);
        inquiry.renew_ms = limit_ms;
        inquiry.digest = inquiry.digest.filter(|_| !is_renewed);
        if watch.logs.is_empty() {
            inquiry.state = State::Pausing {
                until_ms: now_ms + UNAWARE_PAUSE_MS,
            };
            return;
        }
        asked.is_reviewed = inquiry.review_at_ms <= now_ms;
        watch.digest = inquiry.digest;
        watch.needs_progress = asked.is_reviewed;
        let ticket = self.ticket();
        self.inquiry(&holder).state = match watch.is_prompt() {
            true => State::Asking,
            false => State::Watching(ticket),
        };
        self.pending.insert(ticket, Pending::Watch(asked));
        self.effects
            .push(Effect::AskPeer(ticket, holder, Question::Watch(watch)));
    }

    /// Whether a holder knows which targets it has. If it may by now, that is found out.
    fn is_aware(&mut self, holder: &str) -> bool {
        let now_ms = self.now.monotonic_ms;
        self.unaware_ms
            .retain(|_, since_ms| now_ms < *since_ms + UNAWARE_MS.1);
        let Some(since_ms) = self.unaware_ms.get(holder) else {
            return true;
        };
        if since_ms + UNAWARE_MS.0 <= now_ms {
            self.list_members(MembersFor::Return(holder.to_owned()));
        }
        false
    }

    pub(super) fn watch_if_back(&mut self, holder: &str, members: &[Member]) {
        let is_back = members
            .iter()
            .any(|member| member.name == holder && member.is_running);
        if is_back && self.unaware_ms.remove(holder).is_some() {
            self.watch_soon(holder);
        }
    }

    fn describe_waits(&self, holder: &str, pairs: &[Pair], is_aware: bool) -> (Watch, Asked) {
        let mut asked = Asked {
            holder: holder.to_owned(),
            sources: Vec::new(),
            unmarked: BTreeSet::new(),
            believed: BTreeSet::new(),
            is_reviewed: false,
        };
        let mut by_source = BTreeMap::<&Source, Vec<&Wait>>::new();
        for wait in pairs
            .iter()
            .flat_map(|pair| self.logs[&pair.log].waits.of(&pair.source))
        {
            let is_believed = is_aware && wait.unaware_until_ms <= self.now.monotonic_ms;
            asked.believed.extend(is_believed.then_some(wait.serial));
            asked
                .unmarked
                .extend(wait.mark.is_none().then_some(wait.serial));
            if is_believed || wait.mark.is_none() {
                by_source.entry(&wait.source).or_default().push(wait);
            }
        }
        let mut watch = Watch::default();
        for (source, waits) in by_source {
            asked.sources.push(source.clone());
            watch.logs.push(describe(source, &waits));
        }
        (watch, asked)
    }

    /// The next time at which a wait for `holder` reaches a limit. A last attempt is made then, so
    /// that no pause lengthens a wait.
    fn next_limit_ms(&self, holder: &str) -> Option<u64> {
        let waits = self.logs.values().flat_map(|log| {
            log.waits
                .sources_on(holder)
                .flat_map(|source| log.waits.of(source))
        });
        let patient_until_ms = self.minority.patient_until_ms();
        let limits = waits.flat_map(|wait| {
            let limit_ms = wait.limit_ms().map(|at_ms| at_ms.max(patient_until_ms));
            limit_ms.into_iter().chain([wait.unaware_until_ms])
        });
        limits.filter(|at_ms| *at_ms > self.now.monotonic_ms).min()
    }

    pub(super) fn on_watch_reply(&mut self, asked: &Asked, reply: Reply) {
        let (holder, now_ms) = (&asked.holder, self.now.monotonic_ms);
        let pause_ms = match reply {
            Reply::Status(status) if status.logs.len() == asked.sources.len() => {
                self.take_status(asked, status);
                PAUSE_MS.0
            }
            _ => {
                for pair in self.pairs(holder) {
                    self.note_silence(&pair);
                    self.save_if_changed(&pair);
                }
                let inquiry = self.inquiry(holder);
                inquiry.digest = None;
                (2 * inquiry.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1)
            }
        };
        let pairs = self.pairs(holder);
        pairs.iter().for_each(|pair| self.save_if_changed(pair));
        let limit_ms = self.next_limit_ms(holder);
        let inquiry = self.inquiry(holder);
        inquiry.pause_ms = pause_ms;
        inquiry.state = State::Pausing {
            until_ms: now_ms + pause_ms,
        };
        inquiry.renew_ms = inquiry
            .renew_ms
            .filter(|at_ms| *at_ms <= now_ms)
            .or(limit_ms);
        if pairs.is_empty() {
            self.inquiries.remove(holder);
        }
    }

    /// Tells the operator of the holders that have been waited for for some seconds.
    pub(super) fn note_holding_if_due(&mut self) {
        for (holder, inquiry) in &mut self.inquiries {
            let is_due = inquiry
                .note_at_ms
                .take_if(|at_ms| *at_ms <= self.now.monotonic_ms)
                .is_some();
            let mut logs = self.logs.values();
            if is_due && logs.any(|log| log.waits.sources_on(holder).next().is_some()) {
                let node = holder.clone();
                self.effects.push(Effect::Note(Note::Holding { node }));
            }
        }
    }

    fn take_status(&mut self, asked: &Asked, status: Status) {
        let (holder, now_ms) = (&asked.holder, self.now.monotonic_ms);
        if status.logs.iter().any(|log| *log != LogStatus::Failed) {
            self.note_heard(holder);
        }
        let is_aware = !self.unaware_ms.contains_key(holder);
        // An answer that is not believed is asked for again.
        let is_believed = is_aware && asked.unmarked.is_subset(&asked.believed);
        let inquiry = self.inquiry(holder);
        inquiry.digest = is_believed.then_some(status.digest);
        if asked.is_reviewed {
            inquiry.review_at_ms = REVIEW_MS
                + inquiry
                    .review_at_ms
                    .max(now_ms.saturating_sub(REVIEW_MS / 2));
        }
        let mut answers = Vec::new();
        for pair in self.pairs(holder) {
            if let Some(index) = asked
                .sources
                .iter()
                .position(|source| *source == pair.source)
            {
                self.take_marks(&pair, &status.logs[index], asked);
                answers.push((pair, status.logs[index].clone()));
            }
        }
        for moved in status
            .moves
            .into_iter()
            .filter(|moved| asked.sources.contains(&moved.from))
        {
            let (from, to) = (moved.from, moved.to);
            self.apply(&Notice::Moved { from, to }, moved.at_ms);
        }
        for (pair, answer) in answers {
            match answer {
                LogStatus::Sent => self.open(&pair, |_| true, &Opening::Whole),
                LogStatus::Failed => self.note_silence(&pair),
                LogStatus::Open {
                    lacking,
                    has_backlog,
                    progress,
                    ..
                } if is_aware => {
                    self.take_lacking(&pair, asked, (lacking, has_backlog), &status.destinations);
                    if asked.is_reviewed {
                        self.review(pair.clone(), progress);
                    }
                }
                LogStatus::Open { .. } => {}
            }
            self.save_if_changed(&pair);
        }
    }

    fn note_heard(&mut self, node: &str) {
        if self.has_just_died(node) {
            self.deaths_ms.remove(node);
            // It is not asked what lacks for a while, and may be declared dead again.
            let until_ms = self.now.monotonic_ms + PATIENCE_MS;
            let all = self.logs.values_mut().flat_map(|log| log.waits.iter_mut());
            for wait in all.filter(|one| one.source.node == node && one.is_closed()) {
                let until_ms = until_ms.min(wait.answered_ms + stalls::STALLED_MS_MAX);
                wait.patient_until_ms = wait.patient_until_ms.max(until_ms);
            }
            self.unaware_ms
                .insert(node.to_owned(), self.now.monotonic_ms);
        }
        self.minority.unheard.remove(node);
    }

    fn take_marks(&mut self, pair: &Pair, status: &LogStatus, asked: &Asked) {
        let (now_ms, waits) = (self.now.unix_ms, self.waits_of(pair).iter_mut());
        if let LogStatus::Open { new_marks, .. } = status {
            for wait in waits.filter(|wait| asked.unmarked.contains(&wait.serial)) {
                wait.mark = new_marks.iter().find(|mark| mark.id == wait.id).cloned();
                wait.marked_ms = Some(now_ms);
            }
        }
    }

    /// `theirs` are the holder's endpoints. It knows some under other identities during the rollout
    /// of a new name or URL.
    fn take_lacking(
        &mut self,
        pair: &Pair,
        asked: &Asked,
        (mut lacking, has_backlog): (Vec<(Mark, Vec<String>)>, bool),
        theirs: &[Destination],
    ) {
        let is_believed = |wait: &Wait| asked.believed.contains(&wait.serial);
        let log = self.logs.get_mut(&pair.log);
        let Some(log) = log.filter(|log| log.waits.of(&pair.source).iter().any(is_believed)) else {
            return;
        };
        let waits = log.waits.of_mut(&pair.source);
        waits
            .iter_mut()
            .filter(|wait| wait.mark.is_some())
            .for_each(Wait::note_answer);
        // The other marks are those of this node's other logs.
        lacking.retain(|(mark, _)| waits.iter().any(|wait| wait.mark.as_ref() == Some(mark)));
        let standing = log.standings.entry(pair.source.clone()).or_default();
        standing.has_backlog = has_backlog;
        stalls::update(&mut standing.stalls, &mut lacking);
        let entries = lacking.iter_mut().map(|(_, entries)| entries);
        let entries = entries.chain(standing.stalls.values_mut().map(|stall| &mut stall.entries));
        receivers::add_own_identities(entries, theirs, &self.destinations);
        self.close_again(pair);
        // The holder names late targets by its own keys, which mean nothing to these waits.
        let waits = self.logs[&pair.log].waits.of(&pair.source).iter();
        let with_other_keys = waits.filter(|wait| !wait.has_same_keys && self.has_other_keys(wait));
        let with_other_keys = BTreeSet::from_iter(with_other_keys.map(|wait| wait.serial));
        for (mark, lacking) in lacking {
            let is_its = |wait: &Wait| is_believed(wait) && wait.mark.as_ref() == Some(&mark);
            let has_other_keys = |wait: &Wait| with_other_keys.contains(&wait.serial);
            self.open(
                pair,
                |wait| is_its(wait) && !has_other_keys(wait),
                &Opening::all_but(&lacking),
            );
            self.open(
                pair,
                |wait| is_its(wait) && has_other_keys(wait),
                &Opening::all_but(&without_target_keys(&lacking)),
            );
        }
    }
}
