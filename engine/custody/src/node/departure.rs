//! Gives the unsent logs of a stopping node to its peers, so that its disk can be thrown away.
//!
//! A log is given up only once a peer has it on disk, and every node can learn of that. If anything
//! fails, it stays here. At worst both nodes send it.

use super::{AfterSave, Custody, Log, MembersFor, OWN, Pending};
use crate::effects::{Effect, Member, Note, Reply, Ticket};
use crate::marks::id_at;
use crate::protocol::{LogId, MovedLog, Notice, Source};
use ringscrape_cluster::Now;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The most peers that are asked to adopt a log.
const OFFERS_MAX: usize = 5;
/// After copying for this long, a node expects to be killed before it is done.
const SLOW_MOVE_MS: u64 = 15_000;

/// The node's own log, if it has unsent samples.
#[derive(Debug)]
pub struct OwnLog {
    /// The id that it gets as an adopted log: 16 random hexadecimal digits.
    pub id: String,
    /// The targets that stay with this node, such as those of jobs without clustering.
    pub kept: Vec<u64>,
}

/// The logs that are left to move, from the last to the first.
#[derive(Debug)]
pub(super) struct Departure {
    ticket: Ticket,
    logs: Vec<(LogId, String)>,
    kept: Vec<u64>,
    have_all_moved: bool,
}

/// The log that is being moved.
#[derive(Debug)]
pub(super) struct Move {
    departure: Departure,
    log: LogId,
    id: String,
}

/// What follows once a notice is told.
#[derive(Debug)]
pub(super) enum AfterTell {
    Nothing,
    Finish(Ticket),
    /// Give up the log that has made this move.
    GiveUp(Box<(Move, MovedLog)>),
}

impl Custody {
    /// Moves the adopted logs and the node's `own` to peers, and tells all nodes what became of
    /// them. The shards must have stopped. The process may end once the ticket is finished.
    pub fn depart(&mut self, own: Option<OwnLog>, now: Now) -> Ticket {
        self.now = now;
        let ticket = self.ticket();
        // The node's own log goes last. It may wait for the adopted ones, so its copy must have
        // their new places.
        let mut logs = Vec::from_iter(own.iter().map(|own| (OWN, own.id.clone())));
        logs.extend((self.logs.keys().flatten()).map(|id| (Some(id.clone()), id.clone())));
        if logs.is_empty() {
            let node = self.me.clone();
            self.tell_last(Notice::Left { node }, ticket);
            return ticket;
        }
        self.slow_move_ms = Some(now.monotonic_ms + SLOW_MOVE_MS);
        self.move_next(Departure {
            ticket,
            logs,
            kept: own.map(|own| own.kept).unwrap_or_default(),
            have_all_moved: true,
        });
        ticket
    }

    /// Tells all nodes that unsent samples stay on this disk, so that they do not take the stop for
    /// a crash.
    pub fn stay(&mut self, now: Now) -> Ticket {
        self.now = now;
        let (ticket, node) = (self.ticket(), self.me.clone());
        self.tell_last(Notice::Stays { node }, ticket);
        ticket
    }

    /// Only the supervisor knows the grace period, so copying goes on until it ends the process.
    pub(super) fn warn_if_slow(&mut self) {
        if (self.slow_move_ms.take_if(|at| *at <= self.now.monotonic_ms)).is_some() {
            self.effects.push(Effect::Note(Note::SlowMove));
            let node = self.me.clone();
            self.tell_all(Notice::Stays { node }, AfterTell::Nothing);
        }
    }

    pub(super) fn move_next(&mut self, mut departure: Departure) {
        let Some((log, id)) = departure.logs.pop() else {
            let node = self.me.clone();
            self.slow_move_ms = None;
            return match departure.have_all_moved {
                true => self.finish(departure.ticket, Reply::Done),
                false => self.tell_last(Notice::Stays { node }, departure.ticket),
            };
        };
        self.list_members(MembersFor::Offer(Move { departure, log, id }));
    }

    pub(super) fn choose_adopters(&mut self, moving: Move, members: &[Member]) {
        let active = members.iter().filter(|one| one.is_active);
        let mut peers = Vec::from_iter(active.take(OFFERS_MAX).map(|one| one.name.clone()));
        // A rollout would otherwise often leave all logs on one node, and the others idle.
        peers.sort_by_cached_key(|node| self.room_on(node));
        let peers = peers.into_iter().map(|node| (node, false)).collect();
        self.save_then(&moving.log.clone(), AfterSave::Offer(moving, peers));
    }

    /// Ranks a peer by what this node has heard: the fewer logs it has adopted, and the later it
    /// has given its own away, the less it has to send.
    fn room_on(&self, node: &str) -> impl Ord + use<> {
        let (mut logs, mut emptied_ms) = (BTreeSet::new(), None);
        for (at_ms, notice) in self.notices() {
            if let Notice::Moved { from, to } = notice {
                logs.remove(from);
                logs.insert(to);
                emptied_ms = emptied_ms.max((from.node == node).then_some(*at_ms));
            }
        }
        let adopted = logs.iter().filter(|log| log.node == node).count();
        (Reverse(adopted), emptied_ms)
    }

    /// Copies the log to one of `peers`, which are asked from the last to the first. One that
    /// lacks an endpoint is asked again after all others, and may then keep that backlog.
    pub(super) fn offer(&mut self, moving: Move, mut peers: Vec<(String, bool)>) {
        let Some((node, may_keep)) = peers.pop() else {
            (self.effects).push(Effect::Note(Note::NotAdopted(moving.log.clone())));
            return self.keep(moving);
        };
        self.set_file_busy(&moving.log, true);
        let (log, id) = (moving.log.clone(), moving.id.clone());
        let to = Source {
            node: node.clone(),
            log: Some(id.clone()),
        };
        let fences = self.logs.get(&log).map(Log::to_save);
        let effect = |ticket| Effect::Copy {
            fences: fences.unwrap_or_default(),
            ticket,
            log,
            node,
            id,
            may_keep,
        };
        let pending = Pending::Copy {
            moving,
            to,
            may_keep,
            peers_left: peers,
        };
        self.cause(effect, pending);
    }

    pub(super) fn on_copied(
        &mut self,
        moving: Move,
        to: Source,
        may_keep: bool,
        mut peers_left: Vec<(String, bool)>,
        reply: &Reply,
    ) {
        self.set_file_busy(&moving.log, false);
        match reply {
            Reply::Done => self.announce(moving, to),
            Reply::Unsupported if !may_keep => {
                peers_left.insert(0, (to.node, true));
                self.offer(moving, peers_left);
            }
            _ => self.offer(moving, peers_left),
        }
    }

    fn set_file_busy(&mut self, log: &LogId, is_busy: bool) {
        if let Some(log) = self.logs.get_mut(log) {
            assert_ne!(log.is_file_busy, is_busy, "BUG: a file has two users");
            log.is_file_busy = is_busy;
        }
    }

    fn keep(&mut self, mut moving: Move) {
        moving.departure.have_all_moved = false;
        self.save_then(&moving.log, AfterSave::MoveNext(moving.departure));
    }

    /// Announces that a log has moved. A node that misses the notice gets it from its peers, or
    /// from this node after a restart. An older release cannot do that and keeps asking this node,
    /// so if it misses the notice, the log stays here too.
    fn announce(&mut self, moving: Move, to: Source) {
        let (node, log) = (self.me.clone(), moving.log.clone());
        let (from, at_ms) = (Source { node, log }, self.now.unix_ms);
        let moved = MovedLog {
            from: from.clone(),
            to: to.clone(),
            at_ms,
        };
        let then = AfterTell::GiveUp(Box::new((moving, moved)));
        self.tell_all(Notice::Moved { from, to }, then);
    }

    fn keep_too(&mut self, moving: Move) {
        self.effects.push(Effect::Note(Note::KeptToo));
        self.keep(moving);
    }

    fn save_move(&mut self, moving: Move, moved: MovedLog) {
        let to = moved.to.clone();
        self.whereabouts.give(moved);
        let moves = self.whereabouts.given();
        let effect = |ticket| Effect::SaveMoves(ticket, moves);
        self.cause(effect, Pending::SaveMoves(moving, to));
    }

    pub(super) fn on_moves_saved(&mut self, moving: Move, to: Source, reply: &Reply) {
        match reply {
            Reply::Done => self.discard(moving, to),
            _ => self.keep_too(moving),
        }
    }

    fn discard(&mut self, Move { departure, log, .. }: Move, to: Source) {
        let is_its_move = |moved: &MovedLog| moved.from.log == log && moved.to == to;
        assert!(
            self.whereabouts.given().iter().any(is_its_move),
            "BUG: a log is given up before peers can learn where it is"
        );
        if let Some(id) = &log {
            self.remove_log(id);
        }
        let effect = |ticket| Effect::Discard(ticket, log);
        self.cause(effect, Pending::Discard(departure, to));
    }

    pub(super) fn on_discarded(&mut self, departure: Departure, to: Source, reply: Reply) {
        if let Reply::Positions(starts) = reply {
            // The adopter goes on with the old fences. The next run waits for it as for a crashed
            // node, because it may be long gone by then.
            let (id, targets) = (id_at(self.now.unix_ms), self.by_shard(&departure.kept));
            let mut wait = self.new_wait(to, id, targets);
            wait.from = Some(starts.into());
            wait.note_crash(self.now);
            let log = self.own();
            (log.waits, log.standings) = Default::default();
            if !departure.kept.is_empty() {
                log.waits.add(wait);
            }
            self.own().foundings = Default::default();
        }
        self.save_then(&OWN, AfterSave::MoveNext(departure));
    }

    fn tell_last(&mut self, notice: Notice, ticket: Ticket) {
        self.tell_all(notice, AfterTell::Finish(ticket));
    }

    /// Tells a notice to the running nodes.
    pub(super) fn tell_all(&mut self, notice: Notice, then: AfterTell) {
        self.list_members(MembersFor::Tell(notice, then));
    }

    pub(super) fn tell_members(
        &mut self,
        notice: Notice,
        members: Option<Vec<Member>>,
        then: AfterTell,
    ) {
        let running = members.iter().flatten().filter(|one| one.is_running);
        let mut nodes = BTreeSet::from_iter(running.clone().map(|one| one.name.clone()));
        let older = running.filter(|one| one.is_active && !one.sends_notices);
        let mut needed = BTreeSet::from_iter(older.map(|one| one.name.clone()));
        // The adopter has just answered, even if it stalled meanwhile and was declared dead.
        if let Notice::Moved { to, .. } = &notice {
            nodes.insert(to.node.clone());
            needed.insert(to.node.clone());
        }
        self.hear(notice.clone());
        let needed = members.is_some().then_some(needed);
        let effect = |ticket| Effect::Tell(ticket, nodes.into_iter().collect(), notice);
        self.cause(effect, Pending::Tell { needed, then });
    }

    pub(super) fn on_told(
        &mut self,
        needed: Option<BTreeSet<String>>,
        then: AfterTell,
        reply: Reply,
    ) {
        match then {
            AfterTell::Nothing => {}
            AfterTell::Finish(ticket) => self.finish(ticket, Reply::Done),
            AfterTell::GiveUp(both) => {
                let (moving, moved) = *both;
                match (needed, reply) {
                    (Some(needed), Reply::Told(told)) if needed.is_subset(&told) => {
                        self.save_move(moving, moved);
                    }
                    _ => self.keep_too(moving),
                }
            }
        }
    }
}
