//! Sends the last scrape of each moving target to its new owner, which is called a handover.
//!
//! Handovers to one node are batched and retried briefly. The new owner needs them before its first
//! scrape of the target, at most one interval away.

use super::{Custody, OWN, Pending};
use crate::catalog::Scrapes;
use crate::effects::{Effect, Note, Reply, ShardNews, ShardQuestion};
use crate::marks::{id_at, number_of};
use crate::protocol::{Passage, handover_id};
use ringscrape_cluster::Now;
use ringscrape_cluster::exchange::HANDOVER_BYTES_MAX;
use ringscrape_wal::handover::encode;
use std::collections::BTreeMap;

/// How long to wait for more targets that go to the same node, at least.
const GATHER_MS: u64 = 50;
const TARGETS_MAX: usize = 2_000;
/// A node confirms a handover once it has saved its fence. Several are sent at once, so that a slow
/// disk there does not delay the next ones.
const UNDER_WAY_MAX: usize = 4;
/// A handover is retried until both minimums are reached. The pause is short, because the new owner
/// cannot keep the targets' samples in order until the handover arrives.
const TRIES_MIN: u32 = 5;
const RETRY_MS_MIN: u64 = 800;
const RETRY_PAUSE_MS: u64 = 50;

/// The handovers that are not confirmed yet. All times are monotonic.
#[derive(Default)]
pub(super) struct Outgoing {
    by_owner: BTreeMap<String, Queue>,
    /// Those that have failed, each with the time of its next try.
    pausing: Vec<(u64, Handover)>,
    /// When the change takes effect for which each node has last got targets, on the wall clock.
    changes_ms: BTreeMap<String, i64>,
    /// The number of targets whose handover was given up.
    failed: u64,
}

/// What goes to one node. Shards hand each target over once, which bounds it.
#[derive(Default)]
struct Queue {
    gathering: Scrapes,
    until_ms: u64,
    under_way: usize,
}

impl Queue {
    fn due_ms(&self) -> Option<u64> {
        (!self.gathering.is_empty() && self.under_way < UNDER_WAY_MAX).then_some(self.until_ms)
    }
}

#[derive(Debug)]
pub(super) struct Handover {
    to: String,
    scrapes: Scrapes,
    bytes: Vec<u8>,
    tries: u32,
    began_ms: u64,
}

impl Outgoing {
    pub(super) fn due_ms(&self) -> Option<u64> {
        let gathered = self.by_owner.values().filter_map(Queue::due_ms);
        gathered.chain(self.pausing.iter().map(|it| it.0)).min()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.by_owner.is_empty()
    }

    /// Takes as many of the targets that are due for one node as fit into a message.
    fn take_due(&mut self, now_ms: u64) -> Option<Handover> {
        let is_due = |queue: &Queue| queue.due_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let (to, queue) = self.by_owner.iter_mut().find(|(_, queue)| is_due(queue))?;
        let mut count = queue.gathering.len().min(TARGETS_MAX);
        let mut bytes = encode(&queue.gathering[..count]);
        while count > 1 && bytes.len() > HANDOVER_BYTES_MAX {
            count /= 2;
            bytes = encode(&queue.gathering[..count]);
        }
        queue.under_way += 1;
        Some(Handover {
            to: to.clone(),
            scrapes: queue.gathering.drain(..count).collect(),
            bytes,
            tries: 0,
            began_ms: now_ms,
        })
    }

    fn end(&mut self, to: &str) {
        let queue = (self.by_owner.get_mut(to)).expect("BUG: a handover has no queue");
        queue.under_way -= 1;
        if queue.under_way == 0 && queue.gathering.is_empty() {
            self.by_owner.remove(to);
        }
    }
}

impl Custody {
    /// Queues the last scrapes of targets for their new owner.
    pub fn hand_over(&mut self, to: &str, scrapes: Scrapes, now: Now) {
        if scrapes.is_empty() {
            return;
        }
        self.now = now;
        // Targets may go without a warning, as when a takeover is undone.
        for last in &scrapes {
            self.kept.remove(&last.target.key);
        }
        self.end_probation(false);
        let until_ms = now.monotonic_ms + self.gather_ms(to, &scrapes);
        let queue = self.outgoing.by_owner.entry(to.to_owned()).or_default();
        if queue.gathering.is_empty() || until_ms < queue.until_ms {
            queue.until_ms = until_ms;
        }
        queue.gathering.extend(scrapes);
    }

    /// Each message leaves a fence. So after the first for a change of owners, further targets are
    /// gathered for half the time that is left.
    fn gather_ms(&mut self, to: &str, scrapes: &Scrapes) -> u64 {
        let now_ms = self.now.unix_ms;
        let scraped_ms = scrapes
            .iter()
            .fold(now_ms, |at_ms, last| at_ms.min(last.timestamp_ms));
        let change_ms = self
            .arrivals
            .timeline()
            .and_then(|timeline| timeline.next_change_ms(scraped_ms));
        let changes_ms = &mut self.outgoing.changes_ms;
        changes_ms.retain(|_, at_ms| *at_ms > now_ms);
        match change_ms.filter(|at_ms| *at_ms > now_ms) {
            Some(at_ms) if changes_ms.insert(to.to_owned(), at_ms) == Some(at_ms) => {
                GATHER_MS.max(at_ms.abs_diff(now_ms) / 2)
            }
            _ => GATHER_MS,
        }
    }

    /// Whether any handover is still in progress.
    pub fn is_handing_over(&self) -> bool {
        self.outgoing.is_busy()
    }

    /// The number of targets whose handover has failed.
    pub fn failed_handovers(&self) -> u64 {
        self.outgoing.failed
    }

    pub(super) fn hand_over_if_due(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let paused = (self.outgoing.pausing).extract_if(.., |(at_ms, _)| *at_ms <= now_ms);
        for (_, handover) in Vec::from_iter(paused) {
            self.try_handover(handover);
        }
        while let Some(handover) = self.outgoing.take_due(now_ms) {
            self.end_probation(false);
            self.ask_shards(&OWN, ShardQuestion::End, Pending::HandoverMark(handover));
        }
    }

    /// Records where the log ends, and sends the handover.
    pub(super) fn on_handover_marked(&mut self, handover: Handover, reply: Reply) {
        if let Reply::Positions(ends) = reply {
            let now = number_of(id_at(self.now.unix_ms), 0);
            let log = self.own();
            let numbers = log.waits.iter().map(|wait| wait.number + 1);
            let fences_below = numbers.fold(now, u64::max);
            log.marks
                .record(handover_id(&handover.bytes), &ends, fences_below);
        }
        self.try_handover(handover);
    }

    fn try_handover(&mut self, mut handover: Handover) {
        handover.tries += 1;
        let (to, bytes) = (handover.to.clone(), handover.bytes.clone());
        let effect = |ticket| Effect::Deliver(ticket, to, Passage::Direct, bytes);
        self.cause(effect, Pending::Handover(handover));
    }

    pub(super) fn on_handed_over(&mut self, handover: Handover, reply: Reply) {
        let (now_ms, outgoing) = (self.now.monotonic_ms, &mut self.outgoing);
        let Reply::Undelivered(reason) = reply else {
            return outgoing.end(&handover.to);
        };
        if handover.tries < TRIES_MIN || now_ms < handover.began_ms + RETRY_MS_MIN {
            return outgoing.pausing.push((now_ms + RETRY_PAUSE_MS, handover));
        }
        let (node, targets) = (handover.to, handover.scrapes.len());
        outgoing.end(&node);
        outgoing.failed += targets as u64;
        self.tell_shards(ShardNews::NotHandedOver, handover.scrapes);
        self.effects
            .push(Effect::Note(Note::NotHandedOver(node, reason)));
    }
}
