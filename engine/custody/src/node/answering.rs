//! Answers other nodes' questions about the logs on this node, except for their watches.

use super::adoption::Stage;
use super::notices::AfterInherit;
use super::{Custody, Log, Pending};
use crate::effects::{Question, Reply, ShardQuestion, Ticket};
use crate::marks::is_late;
use crate::protocol::{LogId, Mark};
use ringscrape_cluster::Now;
use ringscrape_config::Destination;
use ringscrape_remote_write::internal::Awaited;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Custody {
    /// Takes a question of another node. The ticket is finished with the reply.
    pub fn answer(&mut self, question: Question, now: Now) -> Ticket {
        self.now = now;
        let ticket = self.ticket();
        let reply = match question {
            Question::Watch(watch) => {
                self.admit_watch(ticket, watch);
                return ticket;
            }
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
                let awaited = marks.iter().map(|mark| self.logs[&log].awaited(mark, None));
                let question = ShardQuestion::Lacking(awaited.collect());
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
            Question::Destinations => Reply::Destinations(self.changing_destinations()),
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

    /// The reply about a log whose shards cannot be asked.
    pub(super) fn without_shards(&self, log: &LogId) -> Option<Reply> {
        match self.adoptions.get(log.as_ref()?).map(|one| one.stage) {
            None | Some(Stage::Receiving { .. } | Stage::Sent) => Some(Reply::Sent),
            Some(Stage::Opening) => Some(Reply::Failed),
            Some(Stage::Sending) => None,
        }
    }

    /// The endpoints that may have other identities on other nodes.
    pub(super) fn changing_destinations(&self) -> Vec<Destination> {
        let all = self.destinations.iter().cloned();
        all.filter(Destination::may_have_other_identity).collect()
    }

    pub(super) fn finish_marks(
        &mut self,
        ticket: Ticket,
        id: &LogId,
        fences: &[u64],
        reply: Reply,
    ) {
        let reply = match (self.logs.get_mut(id), reply) {
            (Some(log), Reply::Positions(ends)) => {
                Reply::Marks(log.open_marks(fences, &ends, self.now))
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
        let reply = match (self.logs.get_mut(id), reply) {
            (Some(log), Reply::ShardsLack(shards)) => {
                Reply::Lacking(log.note_lacking(marks, &shards, self.now))
            }
            _ => Reply::Failed,
        };
        self.finish(ticket, reply);
    }

    pub(super) fn finish_progress(&mut self, ticket: Ticket, id: &LogId, reply: Reply) {
        let reply = match (self.logs.get(id), reply) {
            (Some(log), Reply::ShardStates(shards)) => {
                Reply::Progress(log.progress(&shards, self.now))
            }
            _ => Reply::Failed,
        };
        self.finish(ticket, reply);
    }
}

impl Log {
    /// The marks for the fences of another node that have these `ids`.
    pub(super) fn open_marks(&mut self, ids: &[u64], ends: &[Position], now: Now) -> Vec<Mark> {
        let open = |&asker| {
            let is_late = is_late(asker, now);
            let own = self
                .waits
                .iter()
                .filter(|wait| wait.is_for_all() || is_late);
            let starts = own.filter_map(|wait| Some((wait.id, wait.from.as_deref()?)));
            // A founding may yet get a fence for the asker.
            let foundings = self
                .foundings
                .unsent()
                .iter()
                .map(|(id, from)| (*id, &**from));
            self.marks.open((asker, now), ends, starts.chain(foundings))
        };
        ids.iter().map(open).collect()
    }

    pub(super) fn awaited(&self, mark: &Mark, targets: Option<Arc<[u64]>>) -> Awaited {
        Awaited {
            ends: mark.positions(),
            fences_below: self.marks.awaited_below(mark.id),
            targets,
        }
    }

    /// Joins the shards' answers about these marks, and notes which marks are still awaited.
    pub(super) fn note_lacking(
        &mut self,
        marks: &[Mark],
        shards: &[Vec<Vec<String>>],
        now: Now,
    ) -> Vec<Vec<String>> {
        let mut awaited = BTreeSet::new();
        let of_mark = |(index, mark): (usize, &Mark)| {
            let lacking = BTreeSet::from_iter(shards.iter().flat_map(|shard| &shard[index]));
            // The fences of two nodes may have the same id.
            awaited.extend((!lacking.is_empty()).then_some(mark.id));
            self.marks
                .set_awaited(mark.id, awaited.contains(&mark.id), now);
            lacking.into_iter().cloned().collect()
        };
        marks.iter().enumerate().map(of_mark).collect()
    }
}
