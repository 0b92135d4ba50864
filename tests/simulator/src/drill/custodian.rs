//! Runs each node's real `Custody`: carries out its effects on the logs, the disk and the peers.
//! The shards and the disk answer at once, and messages between nodes take time.

use super::node::{Phase, Process, id_of};
use super::{Drill, Ms, SECOND, now};
use crate::network::NodeId;
use crate::process::name;
use ringscrape_cluster::Now;
use ringscrape_custody::{
    Custody, Effect, LogId, Member, Note, Notice, Question, Reply, SavedFences, ShardQuestion,
    Ticket,
};
use std::collections::{BTreeMap, BTreeSet};

const ANSWER_TIMEOUT_MS: Ms = 5 * SECOND;

/// What a process has under way for its `Custody`.
#[derive(Default)]
pub(super) struct Errands {
    /// Each with the time at which it arrives.
    inbox: Vec<(Ms, Input)>,
    /// The questions to peers, each with the time at which it fails.
    asked: BTreeMap<Ticket, Ms>,
    /// The questions of peers, each with who asked it under which ticket.
    askers: BTreeMap<Ticket, (Process, Ticket)>,
}

enum Input {
    Question(Option<(Process, Ticket)>, Question),
    Answer(Ticket, Reply),
    /// The outcome of another effect.
    Reply(Ticket, Reply),
    /// The node's notice reaches these peers.
    Told(Ticket, Vec<String>, Notice),
    /// The last part of a log reaches a peer, which is to have it under this id.
    Copied(Ticket, (LogId, SavedFences), Process, String),
}

impl Drill {
    /// Calls a method of a node's `Custody`, and carries out what follows from it.
    pub(super) fn on_custody<T>(
        &mut self,
        id: NodeId,
        call: impl FnOnce(&mut Custody, Now) -> T,
    ) -> T {
        let result = call(&mut self.nodes[id].custody, now(self.now_ms));
        self.carry_out(id);
        result
    }

    /// Gives a node's `Custody` the time and the messages that have arrived.
    pub(super) fn tend_custody(&mut self, id: NodeId) {
        let (now_ms, errands) = (self.now_ms, &mut self.nodes[id].errands);
        let arrived = Vec::from_iter(errands.inbox.extract_if(.., |(at_ms, _)| *at_ms <= now_ms));
        for (_, input) in arrived {
            if self.nodes[id].phase != Phase::Off {
                self.take_input(id, input);
            }
        }
        let asked = &mut self.nodes[id].errands.asked;
        for (ticket, _) in Vec::from_iter(asked.extract_if(.., |_, at_ms| *at_ms <= now_ms)) {
            self.reply(id, ticket, Reply::Failed);
        }
        let due_ms = self.nodes[id].custody.due_ms();
        if due_ms.is_some_and(|at_ms| at_ms <= now(now_ms).monotonic_ms) {
            self.on_custody(id, Custody::tick);
        }
    }

    fn reply(&mut self, id: NodeId, ticket: Ticket, reply: Reply) {
        self.on_custody(id, |custody, now| custody.reply(ticket, reply, now));
    }

    fn deliver(&mut self, to: Process, input: Input) {
        let (at_ms, node) = (self.now_ms + self.delay_ms(), &mut self.nodes[to.0]);
        if node.process() == to {
            node.errands.inbox.push((at_ms, input));
        }
    }

    fn take_input(&mut self, id: NodeId, input: Input) {
        let node = &mut self.nodes[id];
        match input {
            // The control loop takes the questions about the node's own log.
            Input::Question(
                Some((asker, ticket)),
                Question::Marks(None, _) | Question::Lacking(None, _),
            ) if !node.is_serving() => self.deliver(asker, Input::Answer(ticket, Reply::Failed)),
            Input::Question(asker, question) => {
                let ticket = node.custody.answer(question, now(self.now_ms));
                (node.errands.askers).extend(asker.map(|asker| (ticket, asker)));
                self.carry_out(id);
            }
            Input::Answer(ticket, reply) => {
                if node.errands.asked.remove(&ticket).is_some() {
                    self.reply(id, ticket, reply);
                }
            }
            Input::Reply(ticket, reply) => self.reply(id, ticket, reply),
            Input::Told(ticket, peers, notice) => self.tell(id, ticket, peers, &notice),
            Input::Copied(ticket, (log, fences), peer, new_id) => {
                let reply = match self.nodes[peer.0].process() == peer {
                    true => self.commit_log((id, &log, fences), (peer.0, new_id)),
                    false => Reply::Failed,
                };
                self.deliver(self.nodes[id].process(), Input::Reply(ticket, reply));
            }
        }
    }

    /// A paused peer hears the notice later, but does not confirm it in time.
    fn tell(&mut self, id: NodeId, ticket: Ticket, peers: Vec<String>, notice: &Notice) {
        let (mut told, mut over_ms) = (BTreeSet::new(), self.now_ms + self.delay_ms());
        for peer_name in peers {
            let peer = id_of(&peer_name);
            let hear = Input::Question(None, Question::Hear(notice.clone()));
            if self.nodes[peer].is_up() {
                self.take_input(peer, hear);
                told.insert(peer_name);
            } else if self.nodes[peer].paused_ms.is_some() {
                self.deliver(self.nodes[peer].process(), hear);
                over_ms = self.now_ms + ANSWER_TIMEOUT_MS;
            }
        }
        let reply = Input::Reply(ticket, Reply::Told(told));
        self.nodes[id].errands.inbox.push((over_ms, reply));
    }

    fn carry_out(&mut self, id: NodeId) {
        let mut effects = self.nodes[id].custody.take_effects();
        while !effects.is_empty() {
            // All effects so far come before those that follow from their replies.
            let replies = Vec::from_iter(effects.into_iter().filter_map(|it| self.begin(id, it)));
            for (ticket, reply) in replies {
                (self.nodes[id].custody).reply(ticket, reply, now(self.now_ms));
            }
            effects = self.nodes[id].custody.take_effects();
        }
    }

    /// Begins an effect, and returns its reply if that is there at once.
    fn begin(&mut self, id: NodeId, effect: Effect) -> Option<(Ticket, Reply)> {
        self.tell_story(id, &effect);
        let (is_full, node) = (self.is_disk_full(id), &mut self.nodes[id]);
        let me = node.process();
        match effect {
            Effect::AskShards(ticket, log, question) => {
                let is_here = |key| log.is_none() && node.shard.is_scraped_here(key, self.now_ms);
                let open = node.logs.get_mut(&log);
                let reply = open.and_then(|open| open.answer(&question, &is_here, self.now_ms));
                return Some((ticket, reply.unwrap_or(Reply::Failed)));
            }
            Effect::Release {
                log,
                fence,
                lacking,
            } => (node.logs.get_mut(&log)?).release(fence, &lacking, self.now_ms),
            Effect::AskPeer(ticket, peer, question) => {
                (node.errands.asked).insert(ticket, self.now_ms + ANSWER_TIMEOUT_MS);
                // A node knows no addresses before it has joined.
                let (is_alone, peer) = (node.state.digest() == 0, &self.nodes[id_of(&peer)]);
                match is_alone || peer.phase == Phase::Off {
                    true => self.deliver(me, Input::Answer(ticket, Reply::Failed)),
                    false => self.deliver(
                        peer.process(),
                        Input::Question(Some((me, ticket)), question),
                    ),
                }
            }
            Effect::Tell(ticket, peers, notice) => {
                self.deliver(me, Input::Told(ticket, peers, notice))
            }
            Effect::ListMembers(ticket) => return Some((ticket, Reply::Members(self.members(id)))),
            Effect::SaveFences(ticket, ..) | Effect::SaveMoves(ticket, _) if is_full => {
                return Some((ticket, Reply::Failed));
            }
            Effect::SaveFences(ticket, log, fences) => {
                if let Some(folder) = node.volume.folders.get_mut(&log) {
                    folder.fences = fences;
                }
                return Some((ticket, Reply::Done));
            }
            Effect::SaveMoves(ticket, moves) => {
                node.volume.moves = moves;
                return Some((ticket, Reply::Done));
            }
            Effect::Copy {
                ticket,
                log,
                node: peer,
                id: new_id,
                fences,
                may_keep,
            } => {
                let peer = self.nodes[id_of(&peer)].process();
                let copied = match self.offer_log(id, peer.0, &new_id, may_keep) {
                    Some(refusal) => Input::Reply(ticket, refusal),
                    None => Input::Copied(ticket, (log, fences), peer, new_id),
                };
                let at_ms = self.now_ms + 4 * self.delay_ms() + self.long.copy_ms;
                self.nodes[id].errands.inbox.push((at_ms, copied));
            }
            Effect::Discard(ticket, log) => return Some((ticket, self.discard_log(id, &log))),
            Effect::Finished(ticket, _) if node.phase == Phase::Departing(Some(ticket)) => {
                node.phase = Phase::Departing(None);
            }
            Effect::Finished(ticket, reply) => {
                let (asker, ticket) = node.errands.askers.remove(&ticket)?;
                self.deliver(asker, Input::Answer(ticket, reply));
            }
            Effect::Note(Note::NotAdopted(log)) => {
                node.not_adopted.push(log);
                self.check_not_adopted(id);
            }
            Effect::Note(Note::KeptToo) => self.books.is_kept_on_full_disk |= is_full,
            Effect::Abandon(_) | Effect::Note(_) => {}
        }
        None
    }

    /// Notes the effects that change something.
    fn tell_story(&mut self, id: NodeId, effect: &Effect) {
        match effect {
            Effect::SaveFences(_, log, fences) if self.story.is_some() => {
                let file = serde_json::json!(fences);
                let counts = file.as_object().into_iter().flatten();
                let counts = counts.map(|(node, all)| (node, all.as_array().map_or(0, Vec::len)));
                let counts = BTreeMap::from_iter(counts);
                self.note(id, format_args!("waits in {log:?} for {counts:?}"));
            }
            Effect::AskShards(_, log, ShardQuestion::Hold { fence, targets, .. }) => {
                let keys = Vec::from_iter(targets.iter().flat_map(|keys| keys.iter()));
                self.note(id, format_args!("closes {fence} in {log:?} for {keys:x?}"));
            }
            Effect::Copy {
                log,
                node,
                id: as_id,
                ..
            } => self.note(id, format_args!("copies {log:?} to {node} as {as_id}")),
            Effect::Release { lacking, .. } if !lacking.is_empty() => {}
            Effect::Finished(_, Reply::Marks(_))
            | Effect::Release { .. }
            | Effect::Tell(..)
            | Effect::Note(_) => {
                self.note(id, format_args!("{effect:?}"));
            }
            _ => {}
        }
    }

    fn members(&mut self, id: NodeId) -> Vec<Member> {
        let describe = |(peer, is_active)| Member {
            name: name(peer),
            is_running: true,
            is_active,
            sends_notices: true,
        };
        self.running(id).into_iter().map(describe).collect()
    }
}
