//! Applies the notices of stopping nodes to the waits, and asks peers for those that were missed.

use super::{Custody, LogsFor, MembersFor, Pending};
use crate::effects::{Effect, Member, Question, Reply, Ticket};
use crate::protocol::{LogId, Notice, Source};
use crate::watch::Watch;

/// While a holder has been silent for this long, so many peers are asked for notices, this often.
pub(super) const CATCH_UP_MS: u64 = 2_000;
const CATCH_UP_PEERS: usize = 3;

/// The notices that one node has heard, with their times.
type Heard = Vec<(i64, Notice)>;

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
    Inherit,
}

/// Whether a peer has told the notices from before this run.
#[derive(Debug)]
pub(super) enum Inheritance {
    Needed,
    Asking(Vec<AfterInherit>),
    Done,
}

/// What follows once the node knows where logs have moved before its run.
#[derive(Debug)]
pub(super) enum AfterInherit {
    Nothing,
    AnswerMoves(Ticket),
    /// The watch with this ticket may be answered.
    AnswerWatch(Ticket),
    List(LogsFor),
}

impl Custody {
    /// Takes a notice at first hand, so it concerns all present fences, whatever the clocks say.
    pub(super) fn hear(&mut self, notice: Notice) {
        self.apply(&notice, i64::MAX);
        self.results.hear(&notice, &self.me, self.now.unix_ms);
        if let Notice::Left { node }
        | Notice::Moved {
            from: Source { node, log: None },
            ..
        } = &notice
        {
            self.arrivals.forget_peer(node);
        }
        self.whereabouts.hear(notice, self.now.unix_ms);
    }

    /// Applies a notice to the fences from before `at_ms`.
    pub(super) fn apply(&mut self, notice: &Notice, at_ms: i64) {
        for log in self.log_ids() {
            self.apply_to(&log, notice, at_ms);
        }
    }

    pub(super) fn apply_to(&mut self, id: &LogId, notice: &Notice, at_ms: i64) {
        let log = self.logs.get_mut(id);
        let Some(releases) = log.and_then(|log| log.waits.hear(notice, at_ms, self.now)) else {
            return;
        };
        self.tell_releases(id, releases);
        self.forget_standings(id, notice.node());
        self.watch_soon(notice.node());
        if let Notice::Moved { to, .. } = notice {
            self.watch_soon(&to.node);
        }
        self.save(id);
    }

    /// If a holder is silent, asks some peers what became of its logs.
    pub(super) fn catch_up_if_due(&mut self) {
        let now = self.now;
        if (self.catch_up_ms.take_if(|at| *at <= now.monotonic_ms)).is_none() {
            return;
        }
        if !(self.all_waits()).any(|one| one.silent_ms(now) >= CATCH_UP_MS) {
            self.catch_up_ms = Some(now.monotonic_ms + CATCH_UP_MS);
            return;
        }
        self.list_members(MembersFor::Notices(NoticesFor::CatchUp));
    }

    fn catch_up(&mut self, answers: &[Heard], members: Option<&[Member]>) {
        for (at_ms, notice) in answers.iter().flatten() {
            self.apply(notice, *at_ms);
        }
        // The end of an outage ends this pause.
        let pause_ms = if self.unreached.is_empty() {
            CATCH_UP_MS
        } else {
            Watch::KEPT_MS
        };
        self.catch_up_ms = Some(self.now.monotonic_ms + pause_ms);
        if let Some(all) = members {
            self.wait_for_last_owners(all);
            self.note_vanished(all);
            self.ask_put_off(all);
        }
    }

    /// Asks peers once per run where logs have moved before. A node with a new disk may be asked
    /// about a log that it gave away from its old one.
    pub(super) fn inherit_notices(&mut self, then: AfterInherit) {
        match &mut self.inheritance {
            Inheritance::Done => self.after_inherit(then),
            Inheritance::Asking(waiting) => waiting.push(then),
            Inheritance::Needed => {
                self.inheritance = Inheritance::Asking(vec![then]);
                self.list_members(MembersFor::Notices(NoticesFor::Inherit));
            }
        }
    }

    /// Has peers asked again, because logs may have moved without this node hearing of it.
    pub(super) fn doubt_notices(&mut self) {
        if matches!(self.inheritance, Inheritance::Done) {
            self.inheritance = Inheritance::Needed;
        }
    }

    fn inherit(&mut self, answers: Vec<Heard>) {
        let next = if answers.is_empty() {
            Inheritance::Needed
        } else {
            Inheritance::Done
        };
        for heard in answers {
            self.whereabouts.inherit(heard);
        }
        if let Inheritance::Asking(waiting) = std::mem::replace(&mut self.inheritance, next) {
            waiting
                .into_iter()
                .for_each(|then| self.after_inherit(then));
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
            AfterInherit::AnswerWatch(ticket) => self.allow_answer(ticket),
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
            NoticesFor::Inherit => self.inherit(search.answers),
        }
    }
}
