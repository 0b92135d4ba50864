//! Gives the unsent logs of a stopping node to its peers, so that its disk can be thrown away.
//!
//! A log is given up only once a peer has it on disk, and every node can learn of that. If anything
//! fails, it stays here. At worst both nodes send it.

use super::{Custody, Log, OWN};
use crate::effects::{Effect, Note, Reply, Ticket};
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
struct Departure {
    ticket: Ticket,
    logs: Vec<(LogId, String)>,
    kept: Vec<u64>,
    have_all_moved: bool,
}

/// The log that is being moved.
struct Move {
    departure: Departure,
    log: LogId,
    id: String,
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
            self.tell_all(Notice::Stays { node }, |_, _| {});
        }
    }

    fn move_next(&mut self, mut departure: Departure) {
        let Some((log, id)) = departure.logs.pop() else {
            let node = self.me.clone();
            self.slow_move_ms = None;
            return match departure.have_all_moved {
                true => self.finish(departure.ticket, Reply::Done),
                false => self.tell_last(Notice::Stays { node }, departure.ticket),
            };
        };
        let moving = Move { departure, log, id };
        self.with_members(|this, members| {
            let active = members.into_iter().flatten().filter(|one| one.is_active);
            let mut peers = Vec::from_iter(active.take(OFFERS_MAX).map(|one| one.name));
            // A rollout would otherwise often leave all logs on one node, and the others idle.
            peers.sort_by_cached_key(|node| this.room_on(node));
            let peers = peers.into_iter().map(|node| (node, false)).collect();
            this.save_then(&moving.log.clone(), |this, _| this.offer(moving, peers));
        });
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
    fn offer(&mut self, moving: Move, mut peers: Vec<(String, bool)>) {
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
        self.cause(effect, move |this, reply| {
            this.set_file_busy(&moving.log, false);
            match reply {
                Reply::Done => this.announce(moving, to),
                Reply::Unsupported if !may_keep => {
                    peers.insert(0, (to.node, true));
                    this.offer(moving, peers);
                }
                _ => this.offer(moving, peers),
            }
        });
    }

    fn set_file_busy(&mut self, log: &LogId, is_busy: bool) {
        if let Some(log) = self.logs.get_mut(log) {
            assert_ne!(log.is_file_busy, is_busy, "BUG: a file has two users");
            log.is_file_busy = is_busy;
        }
    }

    fn keep(&mut self, mut moving: Move) {
        moving.departure.have_all_moved = false;
        self.save_then(&moving.log, |this, _| this.move_next(moving.departure));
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
        let keep_too = |this: &mut Self, moving| {
            this.effects.push(Effect::Note(Note::KeptToo));
            this.keep(moving);
        };
        self.tell_all(Notice::Moved { from, to }, move |this, reply| {
            if !matches!(reply, Reply::Done) {
                return keep_too(this, moving);
            }
            let to = moved.to.clone();
            this.whereabouts.give(moved);
            let moves = this.whereabouts.given();
            let effect = |ticket| Effect::SaveMoves(ticket, moves);
            this.cause(effect, move |this, reply| match reply {
                Reply::Done => this.discard(moving, to),
                _ => keep_too(this, moving),
            });
        });
    }

    fn discard(&mut self, Move { departure, log, .. }: Move, to: Source) {
        if let Some(id) = &log {
            self.remove_log(id);
        }
        let effect = |ticket| Effect::Discard(ticket, log);
        self.cause(effect, |this, reply| {
            if let Reply::Positions(starts) = reply {
                // The adopter goes on with the old fences. The next run waits for it as for a
                // crashed node, because it may be long gone by then.
                let (id, targets) = (id_at(this.now.unix_ms), this.by_shard(&departure.kept));
                let mut fence = this.new_fence(to, id, targets);
                (fence.from, fence.is_after_crash) = (Some(starts.into()), true);
                let has_targets = !departure.kept.is_empty();
                this.own().fences = Vec::from_iter(has_targets.then_some(fence));
                this.own().foundings = Default::default();
            }
            this.save_then(&OWN, |this, _| this.move_next(departure));
        });
    }

    fn tell_last(&mut self, notice: Notice, ticket: Ticket) {
        self.tell_all(notice, move |this, _| this.finish(ticket, Reply::Done));
    }

    /// Tells a notice to the running nodes. `then` gets `Done` unless one that depends on it has
    /// missed it.
    pub(super) fn tell_all(
        &mut self,
        notice: Notice,
        then: impl FnOnce(&mut Self, Reply) + Send + 'static,
    ) {
        self.with_members(|this, members| {
            let is_complete = members.is_some();
            let running = Vec::from_iter(members.into_iter().flatten().filter(|it| it.is_running));
            let mut nodes = BTreeSet::from_iter(running.iter().map(|one| one.name.clone()));
            let active = running
                .into_iter()
                .filter(|one| one.is_active && !one.sends_notices);
            let mut needed = BTreeSet::from_iter(active.map(|one| one.name));
            // The adopter has just answered, even if it stalled meanwhile and was declared dead.
            if let Notice::Moved { to, .. } = &notice {
                nodes.insert(to.node.clone());
                needed.insert(to.node.clone());
            }
            this.hear(notice.clone());
            let effect = |ticket| Effect::Tell(ticket, nodes.into_iter().collect(), notice);
            this.cause(effect, move |this, reply| match reply {
                Reply::Told(told) if is_complete && needed.is_subset(&told) => {
                    then(this, Reply::Done);
                }
                _ => then(this, Reply::Failed),
            });
        });
    }
}
