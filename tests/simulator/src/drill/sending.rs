//! Models the requests to the receiver, direct or through a peer, and the polls that release
//! held-back records. It follows the engine's `clustering/{relay,predecessors,notices}.rs`.

use super::log::Wait;
use super::node::{Notice, Phase};
use super::plan::Kind;
use super::{Drill, Ms, SECOND};
use crate::network::NodeId;

/// How long a silent previous owner is waited for.
const SILENCE_TIMEOUT_MS: Ms = 300 * SECOND;
/// How long a previous owner must be silent before peers are asked for their notices, and how many.
const SILENCE_MS: Ms = 2 * SECOND;
const PEERS_MAX: usize = 3;
/// How long a previous owner that has left no notice must be silent to count as crashed.
const CRASHED_AFTER_MS: Ms = 30 * SECOND;
/// The pause between polls doubles from the first value to the second.
const PAUSE_MS: (Ms, Ms) = (100, SECOND);

/// What a previous owner says about its log.
enum Answer {
    Unavailable,
    Lacking,
    Sent,
}

impl Drill {
    pub(super) fn send(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        for index in 0..self.nodes[id].logs.len() {
            self.poll(id, index);
            // A node that stops sends only its own log.
            if (index == 0 || self.nodes[id].is_serving())
                && self.nodes[id].logs[index].has_request(now_ms)
            {
                let poster = self.nodes[id].link.through.unwrap_or(id);
                let is_taken = self.nodes[poster].is_up() && self.post_directly(poster);
                let log = &mut self.nodes[id].logs[index];
                match is_taken {
                    true => log.acknowledge(&mut self.books),
                    false => log.fail(now_ms),
                }
            }
        }
        let logs = &mut self.nodes[id].logs;
        if logs.len() > 1 {
            logs.retain(|log| log.id.is_none() || log.has_unsent() || !log.waits.is_empty());
        }
    }

    /// Whether the receiver answers a request of this node.
    pub(super) fn post_directly(&mut self, id: NodeId) -> bool {
        let outage = self
            .fault(Kind::ReceiverAll, id)
            .or(self.fault(Kind::ReceiverOne, id));
        let link = &mut self.nodes[id].link;
        match outage {
            None => {
                (link.failing_since_ms, link.worked_ms, link.through) =
                    (None, Some(self.now_ms), None)
            }
            Some(_) => _ = link.failing_since_ms.get_or_insert(self.now_ms),
        }
        outage.is_none()
    }

    /// Asks the previous owners that are due whether their logs are sent.
    fn poll(&mut self, id: NodeId, log: usize) {
        let now_ms = self.now_ms;
        for index in (0..self.nodes[id].logs[log].waits.len()).rev() {
            if self.nodes[id].logs[log].waits[index].poll_ms > now_ms {
                continue;
            }
            let mut wait = self.nodes[id].logs[log].waits[index].clone();
            let answer = match self.nodes[id].state.digest() {
                0 => Answer::Unavailable,
                _ => self.ask(&mut wait),
            };
            let log = &mut self.nodes[id].logs[log];
            let is_over = match answer {
                Answer::Sent => true,
                Answer::Lacking => {
                    (wait.answered_ms, wait.is_after_crash) = (now_ms, false);
                    wait.is_expected_back = false;
                    false
                }
                Answer::Unavailable if wait.is_after_crash => {
                    wait.patient_until_ms <= now_ms && !log.is_retrying()
                }
                Answer::Unavailable => now_ms - wait.answered_ms > SILENCE_TIMEOUT_MS,
            };
            if is_over {
                log.waits.remove(index);
                log.hurry(now_ms);
                self.note(id, format_args!("no longer waits for {:?}", wait.source));
            } else {
                wait.pause_ms = (2 * wait.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1);
                wait.poll_ms = now_ms + wait.pause_ms;
                log.waits[index] = wait;
            }
            self.save_waits(id);
        }
    }

    fn ask(&mut self, wait: &mut Wait) -> Answer {
        let (now_ms, node) = (self.now_ms, &mut self.nodes[wait.source.node]);
        if !node.is_up() {
            return Answer::Unavailable;
        }
        let Some(log) = node.logs.iter_mut().find(|log| log.id == wait.source.log) else {
            return Answer::Sent;
        };
        if let Phase::Stopping(_) = node.phase {
            return Answer::Unavailable;
        }
        let end = *wait
            .mark
            .get_or_insert_with(|| log.open_mark(wait.id, wait.takeover_ms));
        let is_here = |key| wait.source.log.is_none() && node.shard.is_scraped_here(key, now_ms);
        log.hurry(now_ms);
        match log.lacks((wait.id, end), is_here) {
            true => Answer::Lacking,
            false => Answer::Sent,
        }
    }

    pub(super) fn save_waits(&mut self, id: NodeId) {
        if !self.is_disk_full(id) {
            self.nodes[id]
                .logs
                .iter_mut()
                .for_each(|log| log.save_waits());
        }
    }

    /// Changes all waits of a node, and polls those at once for which `change` returns true.
    fn change_waits(&mut self, id: NodeId, change: impl Fn(&mut Wait) -> bool) {
        for wait in self.nodes[id]
            .logs
            .iter_mut()
            .flat_map(|log| &mut log.waits)
        {
            if change(wait) {
                (wait.poll_ms, wait.pause_ms) = (self.now_ms, 0);
            }
        }
        self.save_waits(id);
    }

    /// Tells node `id` that `dead` has crashed.
    pub(super) fn note_crash(&mut self, id: NodeId, dead: NodeId) {
        self.change_waits(id, |wait| {
            wait.is_after_crash |= wait.source.node == dead;
            wait.source.node == dead
        });
    }

    /// Applies a notice to the waits of node `id` that began before `at_ms`.
    pub(super) fn apply_notice(&mut self, id: NodeId, notice: Notice, at_ms: Ms) {
        let now_ms = self.now_ms;
        match notice {
            Notice::Moved { from, to } => self.change_waits(id, |wait| {
                let is_its = wait.source == from && wait.source_since_ms < at_ms;
                if is_its {
                    (wait.source, wait.answered_ms) = (to, now_ms);
                    wait.is_expected_back = false;
                    wait.source_since_ms = at_ms.min(now_ms);
                }
                is_its
            }),
            Notice::Stays(node) => self.change_waits(id, |wait| {
                wait.is_expected_back |= wait.source.node == node && wait.source_since_ms < at_ms;
                false
            }),
            Notice::Left(node) => {
                for log in &mut self.nodes[id].logs {
                    log.waits
                        .retain(|wait| wait.source.node != node || wait.source_since_ms >= at_ms);
                    log.hurry(now_ms);
                }
                self.save_waits(id);
            }
        }
    }

    /// If a previous owner is silent, asks some peers what became of its logs.
    pub(super) fn catch_up(&mut self, id: NodeId) {
        let mut waits = self.nodes[id].logs.iter().flat_map(|log| &log.waits);
        if waits.any(|wait| self.now_ms - wait.answered_ms >= SILENCE_MS) {
            let running = self.running(id);
            for &(peer, _) in running.iter().take(PEERS_MAX) {
                if self.nodes[peer].is_up() {
                    for (at_ms, notice) in self.nodes[peer].notices.clone() {
                        self.apply_notice(id, notice, at_ms);
                    }
                }
            }
            for node in 0..self.nodes.len() {
                let is_running = node == id || running.iter().any(|(peer, _)| *peer == node);
                if !is_running && self.has_vanished(id, node) {
                    self.note_crash(id, node);
                }
            }
        }
    }

    /// Whether node `id` has long waited for a silent `node` that it does not expect back.
    fn has_vanished(&self, id: NodeId, node: NodeId) -> bool {
        let waits = self.nodes[id].logs.iter().flat_map(|log| &log.waits);
        let mut waits = waits.filter(|wait| wait.source.node == node);
        let is_silent = |wait: &Wait| self.now_ms - wait.answered_ms >= CRASHED_AFTER_MS;
        waits.clone().all(|wait| !wait.is_expected_back)
            && waits.any(|wait| is_silent(wait) && !wait.is_after_crash)
    }
}
