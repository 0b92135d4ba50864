//! Keeps the watches of other nodes, and answers each when its logs have news.
//!
//! One *look* at a log's shards serves all its watchers, so their number adds little work.

use super::notices::AfterInherit;
use super::{Custody, OWN, Pending};
use crate::arrivals::RECENT_MS;
use crate::effects::{Reply, ShardQuestion, ShardState, Ticket};
use crate::protocol::{LogId, Mark, split_lacking};
use crate::receivers::{self, USUAL_LAG_MS};
use crate::watch::{LogStatus, Status, Watch, Watched};
use std::collections::BTreeMap;

/// The pause between two looks doubles from the first value to the second.
const PAUSE_MS: (u64, u64) = (100, 1_000);
/// The pause while all that lacks is for unreachable receivers. Each watch still gets a look.
const REST_MS: u64 = Watch::KEPT_MS / 2;

/// The open watches, and the logs that they are for. All times are monotonic.
#[derive(Default)]
pub(super) struct Watchers {
    by_ticket: BTreeMap<Ticket, Watcher>,
    lookouts: BTreeMap<LogId, Lookout>,
}

struct Watcher {
    watch: Watch,
    /// What the latest looks since its arrival have found, for each of its logs.
    statuses: Vec<Option<LogStatus>>,
    /// Whether this node knows where its earlier logs have gone, which a reply must tell.
    may_be_answered: bool,
    until_ms: u64,
}

/// Paces the looks at one log.
#[derive(Default)]
struct Lookout {
    is_looking: bool,
    /// When the last look ended.
    ended_ms: u64,
    pause_ms: u64,
}

/// A look at one log that is under way.
#[derive(Debug)]
pub(super) struct Look {
    log: LogId,
    parts: Vec<Part>,
}

/// One watcher's part of a look.
#[derive(Debug)]
struct Part {
    ticket: Ticket,
    /// Which of its logs this is.
    index: usize,
    /// With the new marks among its marks.
    watched: Watched,
    new_marks: Vec<Mark>,
    /// What lacks before each of its marks.
    lacking: Vec<Vec<String>>,
}

impl Lookout {
    fn due_ms(&self) -> Option<u64> {
        (!self.is_looking).then_some(self.ended_ms + self.pause_ms.max(PAUSE_MS.0))
    }
}

impl Watchers {
    pub(super) fn due_ms(&self) -> Option<u64> {
        let looks = self.lookouts.values().filter_map(Lookout::due_ms);
        // The oldest watch is the first to end.
        let oldest = self.by_ticket.values().next();
        looks.chain(oldest.map(|watcher| watcher.until_ms)).min()
    }

    /// Looks at a log soon, because it may be about to be sent.
    pub(super) fn hurry(&mut self, log: &LogId) {
        if let Some(lookout) = self.lookouts.get_mut(log) {
            lookout.pause_ms = 0;
        }
    }
}

impl Custody {
    pub(super) fn admit_watch(&mut self, ticket: Ticket, watch: Watch) {
        for watched in &watch.logs {
            self.watchers
                .lookouts
                .entry(watched.log.clone())
                .or_default();
            if watch.is_prompt() {
                self.watchers.hurry(&watched.log);
            }
        }
        let watcher = Watcher {
            statuses: vec![None; watch.logs.len()],
            watch,
            may_be_answered: false,
            until_ms: self.now.monotonic_ms + Watch::KEPT_MS,
        };
        self.watchers.by_ticket.insert(ticket, watcher);
        self.inherit_notices(AfterInherit::AnswerWatch(ticket));
    }

    pub(super) fn allow_answer(&mut self, ticket: Ticket) {
        if let Some(watcher) = self.watchers.by_ticket.get_mut(&ticket) {
            watcher.may_be_answered = true;
        }
        self.answer_if_news(ticket);
    }

    pub(super) fn look_if_due(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let kept = self.watchers.by_ticket.iter();
        let expired = kept.take_while(|(_, watcher)| watcher.until_ms <= now_ms);
        for ticket in Vec::from_iter(expired.map(|(ticket, _)| *ticket)) {
            self.answer_watch(ticket);
        }
        let lookouts = self.watchers.lookouts.iter();
        let due =
            lookouts.filter(|(_, lookout)| lookout.due_ms().is_some_and(|at_ms| at_ms <= now_ms));
        for log in Vec::from_iter(due.map(|(log, _)| log.clone())) {
            self.begin_look(log);
        }
    }

    fn begin_look(&mut self, log: LogId) {
        let parts = self
            .watchers
            .by_ticket
            .iter()
            .flat_map(|(ticket, watcher)| {
                let logs = watcher.watch.logs.iter().enumerate();
                logs.filter(|(_, watched)| watched.log == log)
                    .map(|(index, watched)| Part {
                        ticket: *ticket,
                        index,
                        watched: watched.clone(),
                        lacking: Vec::new(),
                        new_marks: Vec::new(),
                    })
            });
        let mut look = Look {
            parts: parts.collect(),
            log: log.clone(),
        };
        if look.parts.is_empty() {
            self.watchers.lookouts.remove(&log);
            return;
        }
        let lookout = self.watchers.lookouts.entry(log.clone()).or_default();
        lookout.is_looking = true;
        lookout.pause_ms = (2 * lookout.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1);
        match self.without_shards(&log) {
            Some(Reply::Sent) => return self.end_look(look, |_| LogStatus::Sent),
            Some(_) => return self.end_look(look, |_| LogStatus::Failed),
            // Shards that are stopping no longer know their targets.
            None if log == OWN && !self.is_adopting => {
                return self.end_look(look, |_| LogStatus::Failed);
            }
            None => {}
        }
        if self.logs[&log].gates_for_all > 0 {
            let unmarked = look
                .parts
                .extract_if(.., |part| !part.watched.unmarked.is_empty());
            for part in Vec::from_iter(unmarked) {
                self.set_status(&part, LogStatus::Failed);
            }
        }
        match look
            .parts
            .iter()
            .all(|part| part.watched.unmarked.is_empty())
        {
            true => self.look_for_lacking(look),
            false => self.ask_shards(&log, ShardQuestion::End, Pending::LookAtEnd(look)),
        }
    }

    pub(super) fn on_look_at_end(&mut self, mut look: Look, reply: Reply) {
        let (Reply::Positions(ends), Some(log)) = (reply, self.logs.get_mut(&look.log)) else {
            return self.end_look(look, |_| LogStatus::Failed);
        };
        for part in &mut look.parts {
            part.new_marks = log.open_marks(&part.watched.unmarked, &ends, self.now);
            part.watched.marks.extend(part.new_marks.iter().cloned());
        }
        self.look_for_lacking(look);
    }

    fn look_for_lacking(&mut self, look: Look) {
        let (id, log) = (look.log.clone(), &self.logs[&look.log]);
        let awaited = look.parts.iter().flat_map(|Part { watched, .. }| {
            watched
                .marks
                .iter()
                .map(|mark| log.awaited(mark, watched.targets.get(&mark.id).cloned()))
        });
        let question = ShardQuestion::Lacking(awaited.collect());
        self.ask_shards(&id, question, Pending::LookAtLacking(look));
    }

    pub(super) fn on_look_at_lacking(&mut self, mut look: Look, reply: Reply) {
        let (Reply::ShardsLack(shards), Some(log)) = (reply, self.logs.get_mut(&look.log)) else {
            return self.end_look(look, |_| LogStatus::Failed);
        };
        let marks = look
            .parts
            .iter()
            .flat_map(|part| part.watched.marks.clone());
        let lacking = log.note_lacking(&Vec::from_iter(marks), &shards, self.now);
        let is_sent = lacking.iter().all(Vec::is_empty);
        let mut lacking = lacking.into_iter();
        for part in &mut look.parts {
            part.lacking = lacking.by_ref().take(part.watched.marks.len()).collect();
        }
        if is_sent {
            return self.conclude_look(look, &[]);
        }
        let (log, before_ms) = (look.log.clone(), self.now.unix_ms - USUAL_LAG_MS);
        self.ask_shards(
            &log,
            ShardQuestion::Behind(before_ms),
            Pending::LookAtStates(look),
        );
    }

    pub(super) fn on_look_at_states(&mut self, look: Look, reply: Reply) {
        match reply {
            Reply::ShardStates(shards) => self.conclude_look(look, &shards),
            _ => self.end_look(look, |_| LogStatus::Failed),
        }
    }

    fn conclude_look(&mut self, look: Look, shards: &[ShardState]) {
        let (now, Some(log)) = (self.now, self.logs.get(&look.log)) else {
            return self.end_look(look, |_| LogStatus::Failed);
        };
        let has_backlog =
            receivers::has_trouble(shards, now.unix_ms - RECENT_MS) || log.awaits_backlog(now);
        let progress = log.progress(shards, now);
        let entries = look
            .parts
            .iter()
            .flat_map(|part| part.lacking.iter().flatten());
        let mut identities = entries.map(|entry| split_lacking(entry).0);
        let is_unreached = |identity: &str| {
            identity.is_empty() || self.unreached.iter().any(|own| own == identity)
        };
        if !shards.is_empty()
            && identities.all(is_unreached)
            && let Some(lookout) = self.watchers.lookouts.get_mut(&look.log)
            && lookout.pause_ms == PAUSE_MS.1
        {
            lookout.pause_ms = REST_MS;
        }
        self.end_look(look, |part| LogStatus::Open {
            new_marks: part.new_marks.clone(),
            lacking: part
                .watched
                .marks
                .iter()
                .cloned()
                .zip(part.lacking.clone())
                .collect(),
            has_backlog,
            progress: progress.clone(),
        });
    }

    fn end_look(&mut self, look: Look, status_of: impl Fn(&Part) -> LogStatus) {
        let lookout = self.watchers.lookouts.entry(look.log).or_default();
        lookout.is_looking = false;
        lookout.ended_ms = self.now.monotonic_ms;
        for part in &look.parts {
            self.set_status(part, status_of(part));
        }
    }

    fn set_status(&mut self, part: &Part, status: LogStatus) {
        if let Some(watcher) = self.watchers.by_ticket.get_mut(&part.ticket) {
            watcher.statuses[part.index] = Some(status);
            self.answer_if_news(part.ticket);
        }
    }

    fn answer_if_news(&mut self, ticket: Ticket) {
        let has_news = |watcher: &Watcher| {
            let statuses: Option<Vec<_>> = watcher.statuses.iter().cloned().collect();
            watcher.may_be_answered && statuses.is_some_and(|all| watcher.watch.has_news(&all))
        };
        if self.watchers.by_ticket.get(&ticket).is_some_and(has_news) {
            self.answer_watch(ticket);
        }
    }

    fn answer_watch(&mut self, ticket: Ticket) {
        let watcher = self.watchers.by_ticket.remove(&ticket);
        let watcher = watcher.expect("BUG: a watch is answered twice");
        if !watcher.may_be_answered {
            return self.finish(ticket, Reply::Failed);
        }
        let logs = watcher.statuses.into_iter();
        let logs = Vec::from_iter(logs.map(|status| status.unwrap_or(LogStatus::Failed)));
        let status = Status {
            digest: watcher.watch.digest_of(&logs),
            logs,
            moves: self.whereabouts.given_by(&self.me),
            destinations: self.changing_destinations(),
        };
        self.finish(ticket, Reply::Status(status));
    }
}
