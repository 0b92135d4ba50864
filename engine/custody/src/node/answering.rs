//! Answers other nodes' questions about the logs on this node.

use super::Custody;
use super::adoption::Stage;
use super::asking::AfterInherit;
use super::pending::Pending;
use crate::effects::{Reply, ShardQuestion, Ticket};
use crate::marks::is_late;
use crate::protocol::{LogId, Mark, Notice, Question, Source};
use ringscrape_cluster::Now;
use ringscrape_config::Destination;
use std::collections::BTreeSet;

impl Custody {
    /// Takes a question of another node. The ticket is finished with the reply.
    pub fn answer(&mut self, question: Question, now: Now) -> Ticket {
        self.now = now;
        let ticket = self.ticket();
        let reply = match question {
            Question::Marks(log, _) | Question::Lacking(log, _)
                if let Some(reply) = self.without_shards(&log) =>
            {
                reply
            }
            Question::Marks(log, _) if self.logs[&log].gates_for_all > 0 => Reply::Failed,
            Question::Marks(log, ids) => {
                let pending = Pending::AnswerMarks(ticket, log.clone(), ids);
                self.ask_shards(&log, ShardQuestion::End, pending);
                return ticket;
            }
            Question::Lacking(log, marks) => {
                let own = &self.logs[&log].marks;
                let asked = |mark: &Mark| (mark.positions(), own.awaited_below(mark.id));
                let question = ShardQuestion::Lacking(marks.iter().map(asked).collect());
                self.ask_shards(
                    &log,
                    question,
                    Pending::AnswerLacking(ticket, log.clone(), marks),
                );
                return ticket;
            }
            Question::Progress(log) => {
                let pending = Pending::AnswerProgress(ticket, log.clone());
                self.ask_shards(&log, ShardQuestion::Behind(i64::MIN), pending);
                return ticket;
            }
            Question::MovedLogs => {
                self.inherit_notices(AfterInherit::AnswerMoves(ticket));
                return ticket;
            }
            Question::PutOff => {
                self.answer_put_off(ticket, self.logs.keys().cloned().collect(), Vec::new());
                return ticket;
            }
            Question::Notices => Reply::Notices(self.notices().cloned().collect()),
            Question::Destinations => {
                let mut all = self.destinations.clone();
                all.retain(Destination::may_have_other_identity);
                Reply::Destinations(all)
            }
            Question::Hear(notice) => {
                self.hear(notice);
                Reply::Done
            }
            Question::Forget(node) => {
                self.forget(&node);
                Reply::Done
            }
        };
        self.finish(ticket, reply);
        ticket
    }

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

    /// The reply about a log whose shards cannot be asked.
    fn without_shards(&self, log: &LogId) -> Option<Reply> {
        match self.adoptions.get(log.as_ref()?).map(|one| one.stage) {
            None | Some(Stage::Receiving { .. } | Stage::Sent) => Some(Reply::Sent),
            Some(Stage::Opening) => Some(Reply::Failed),
            Some(Stage::Sending) => None,
        }
    }

    pub(super) fn finish_marks(
        &mut self,
        ticket: Ticket,
        id: &LogId,
        fences: Vec<u64>,
        reply: Reply,
    ) {
        let now = self.now;
        let reply = match (self.logs.get_mut(id), reply) {
            (Some(log), Reply::Positions(ends)) => {
                let open = |asker| {
                    let is_late = is_late(asker, now);
                    let own = log.fences.iter().filter(|one| one.is_for_all() || is_late);
                    let starts = own.filter_map(|one| Some((one.id, one.from.as_deref()?)));
                    // A founding may yet get a fence for the asker.
                    let foundings = log.foundings.unsent().iter().map(|it| (it.0, &*it.1));
                    log.marks.open((asker, now), &ends, starts.chain(foundings))
                };
                Reply::Marks(fences.into_iter().map(open).collect())
            }
            _ => Reply::Failed,
        };
        self.finish(ticket, reply);
    }

    pub(super) fn finish_lacking(
        &mut self,
        ticket: Ticket,
        id: &LogId,
        marks: &[Mark],
        reply: Reply,
    ) {
        let now = self.now;
        let (Some(log), Reply::ShardsLack(shards)) = (self.logs.get_mut(id), reply) else {
            return self.finish(ticket, Reply::Failed);
        };
        let of_mark = |(index, mark): (usize, &Mark)| {
            let lacking = BTreeSet::from_iter(shards.iter().flat_map(|shard| &shard[index]));
            log.marks.set_awaited(mark.id, !lacking.is_empty(), now);
            lacking.into_iter().cloned().collect()
        };
        let lacking = marks.iter().enumerate().map(of_mark).collect();
        self.finish(ticket, Reply::Lacking(lacking));
    }
}
