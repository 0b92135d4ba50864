//! Models a process's start, its writes to disk and its end, after the engine's
//! `clustering/{runs,leave,stopping,log_move}.rs`.

use super::books::Record;
use super::limits::Limit;
use super::log::Source;
use super::node::{Leaving, Node, Notice, Phase, Runs};
use super::plan::Kind;
use super::shard::{Last, Shard};
use super::{Drill, Ms, SECOND};
use crate::network::NodeId;
use ringscrape_cluster::View;
use std::collections::BTreeMap;

/// How often records are written while any are unsent.
const WRITE_MS: Ms = 250;
const LEAVE_TIMEOUT_MS: Ms = 30 * SECOND;
/// How long a node keeps running after its leave takes effect.
const LINGER_MS: Ms = SECOND;
/// The default of `--remote.flush-deadline`, and the least that is left of it for the last flush.
const FLUSH_MS: Ms = 10 * SECOND;
const FLUSH_MS_MIN: Ms = SECOND;
/// How long a leaving node keeps running once the receiver counts as down.
const FUTILE_LINGER_MS: Ms = 2_500;

impl Drill {
    pub(super) fn is_disk_full(&self, id: NodeId) -> bool {
        self.fault(Kind::FullDisk, id).is_some()
    }

    pub(super) fn start(&mut self, id: NodeId) {
        let is_rolled =
            |one: &super::plan::Fault| one.kind == Kind::Rollout && one.from_ms <= self.now_ms;
        let is_rolled = self.faults.iter().any(is_rolled);
        let mut node = Node::new(id, is_rolled, self.random.next(), self.now_ms);
        node.start_after(&self.nodes[id]);
        let records = node.logs[0]
            .records()
            .map(|record| &self.books.records[record]);
        let newest =
            BTreeMap::from_iter(records.map(|record: &Record| (record.target.key, record)));
        for record in newest.into_values().filter(|record| record.samples != 0) {
            node.shard.inherit(Last {
                target: record.target,
                timestamp_ms: record.timestamp_ms,
                series: record.samples,
            });
        }
        self.nodes[id] = node;
        self.note(id, format_args!("starts"));
    }

    /// Writes what is due. While the disk is full, records are sent at once instead.
    pub(super) fn write(&mut self, id: NodeId) {
        let age_ms = self.now_ms - self.nodes[id].started_ms;
        if age_ms % WRITE_MS != 0 {
            return;
        } else if self.is_disk_full(id) {
            self.nodes[id].logs[0].hurry(self.now_ms);
            return;
        }
        let node = &mut self.nodes[id];
        node.logs[0].write();
        if age_ms % SECOND == 0 {
            node.logs.iter_mut().for_each(|log| log.save_cursor());
            let is_scraping = node.has_joined && node.is_ready(self.now_ms);
            let until_ms = node.runs.scraping_until_ms;
            node.runs = Runs {
                is_running: true,
                crashes_ms: node.before.crashes_ms.clone(),
                // Until this run scrapes, it keeps the time of the previous one.
                scraping_until_ms: match is_scraping {
                    true => Some(self.now_ms),
                    false => until_ms.filter(|at_ms| *at_ms < node.started_ms),
                },
            };
        }
    }

    /// Ends a process at once.
    pub(super) fn kill(&mut self, id: NodeId) {
        let node = &mut self.nodes[id];
        if std::mem::replace(&mut node.phase, Phase::Off) != Phase::Off {
            node.paused_ms = None;
            node.logs[0].lose_unwritten(&mut self.books);
            for last in node.unclaimed.iter().flat_map(|one| &one.handover.scrapes) {
                self.books
                    .note_limit(&last.target, Limit::UnclaimedLost, self.now_ms);
            }
            self.note(id, format_args!("has ended"));
        }
    }

    /// Begins a planned leave.
    pub(super) fn terminate(&mut self, id: NodeId) {
        if self.nodes[id].phase == Phase::Running {
            self.nodes[id].phase = Phase::Leaving(Leaving {
                since_ms: self.now_ms,
                sending_since_ms: None,
                futile_since_ms: None,
            });
            self.note(id, format_args!("leaves"));
            self.propose(id);
        }
    }

    /// Advances a planned leave.
    pub(super) fn leave(&mut self, id: NodeId) {
        let (now_ms, node) = (self.now_ms, &mut self.nodes[id]);
        match node.phase {
            Phase::Leaving(mut leaving) => {
                if !has_left(node, &mut leaving, now_ms) {
                    node.phase = Phase::Leaving(leaving);
                    return;
                }
                let used_ms = leaving
                    .sending_since_ms
                    .map_or(0, |since_ms| now_ms - since_ms);
                node.phase = Phase::Stopping(now_ms + (FLUSH_MS - used_ms).max(FLUSH_MS_MIN));
                self.on_shard(id, Shard::stop);
                self.nodes[id].logs[0].hurry(now_ms);
                self.note(id, format_args!("stops"));
            }
            Phase::Stopping(until_ms) => {
                let log = &node.logs[0];
                if now_ms >= until_ms || log.is_flushed() || log.is_waiting_futile(now_ms) {
                    self.finish(id);
                }
            }
            Phase::Off | Phase::Running => {}
        }
    }

    /// Moves the unsent logs to peers, and ends the process.
    fn finish(&mut self, id: NodeId) {
        let can_write = !self.is_disk_full(id);
        let node = &mut self.nodes[id];
        if can_write {
            node.logs[0].write();
            node.logs.iter_mut().for_each(|log| log.save_cursor());
            node.runs = Runs::default();
        }
        if node.logs.len() == 1 && !node.logs[0].has_unsent() {
            self.announce(id, Notice::Left(id));
        }
        for index in (1..self.nodes[id].logs.len()).rev() {
            if self.move_log(id, index) {
                self.nodes[id].logs.remove(index);
            }
        }
        let has_unsent = self.nodes[id].logs[0].has_unsent();
        let does_log_stay = has_unsent && !self.move_log(id, 0);
        if has_unsent && !does_log_stay && can_write {
            self.nodes[id].logs[0].mark_sent();
        }
        if does_log_stay || self.nodes[id].logs.len() > 1 {
            self.announce(id, Notice::Stays(id));
        }
        self.say_goodbye(id);
        self.kill(id);
    }

    /// Copies a log to a peer, and tells the others. Returns whether all active ones know.
    fn move_log(&mut self, id: NodeId, index: usize) -> bool {
        let running = self.running(id);
        let takes = |&&(peer, is_active): &&(NodeId, bool)| {
            is_active && self.nodes[peer].is_serving() && !self.is_disk_full(peer)
        };
        let Some(&(adopter, _)) = running.iter().find(takes) else {
            self.note(id, format_args!("finds no node for its log"));
            return false;
        };
        let log = &self.nodes[id].logs[index];
        let from = Source {
            node: id,
            log: log.id,
        };
        let to = Source {
            node: adopter,
            log: log.id.or(Some(self.random.next())),
        };
        let copy = log.reopened(to.log, self.now_ms);
        self.nodes[adopter].logs.push(copy);
        self.note(id, format_args!("moves {from:?} to {to:?}"));
        self.announce(id, Notice::Moved { from, to })
    }

    /// Tells a stopping node's notice to the running nodes. Returns whether all active ones got it.
    fn announce(&mut self, id: NodeId, notice: Notice) -> bool {
        let mut have_all = true;
        for (peer, is_active) in self.running(id).into_iter().chain([(id, false)]) {
            if self.nodes[peer].is_up() {
                self.nodes[peer].notices.push((self.now_ms, notice));
                self.apply_notice(peer, notice, Ms::MAX);
            } else {
                have_all &= !is_active;
            }
        }
        have_all
    }
}

/// Whether all targets are handed over and their new owners know that the log is sent, or the time
/// for that has run out.
fn has_left(node: &Node, leaving: &mut Leaving, now_ms: Ms) -> bool {
    if now_ms - leaving.since_ms > LEAVE_TIMEOUT_MS {
        return true;
    }
    let (timeline, since_ms) = (node.state.timeline(), now_ms - LINGER_MS);
    let has_me = |view: &View| view.index_of(timeline.me()).is_some();
    let mut views = timeline.views().iter();
    let is_active = has_me(timeline.view_at(since_ms))
        || views.any(|(from_ms, view)| *from_ms > since_ms && has_me(view));
    if is_active || !node.handovers.is_empty() || node.shard.has_ending() {
        return false;
    }
    let (log, sending_since_ms) = (
        &node.logs[0],
        *leaving.sending_since_ms.get_or_insert(now_ms),
    );
    let futile_since_ms = leaving.futile_since_ms.unwrap_or(now_ms);
    leaving.futile_since_ms = log.is_waiting_futile(now_ms).then_some(futile_since_ms);
    log.are_marks_closed()
        || now_ms - sending_since_ms >= FLUSH_MS
        || (leaving.futile_since_ms).is_some_and(|since_ms| now_ms - since_ms >= FUTILE_LINGER_MS)
}
