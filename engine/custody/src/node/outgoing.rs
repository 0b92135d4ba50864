//! Sends the last scrape of each moving target to its new owner, which is called a handover.
//!
//! Handovers to one node are batched and retried briefly. The new owner needs them before its first
//! scrape of the target, at most one interval away.
//!
//! A last slot that is over half an interval late when its target has moved counts as missed,
//! because its handover might arrive after the next sample.

use super::{Custody, OWN_WAL, Pending};
use crate::catalog::LastScrapes;
use crate::effects::{Effect, HandoverEvent, LogEvent, Reply, ShardRequest};
use crate::marks::{fence_id_at, fence_number};
use crate::protocol::{HandoverKind, handover_id};
use ringscrape_cluster::Now;
use ringscrape_cluster::exchange::HANDOVER_BYTES_MAX;
use ringscrape_wal::handover::encode;
use std::collections::BTreeMap;

/// The minimum time to wait for more targets that go to the same node, so that they share one
/// message.
const BATCH_DELAY_MS_MIN: u64 = 50;
const HANDOVER_TARGETS_MAX: usize = 2_000;
/// The most handovers in flight to one node. A node confirms a handover only once it has saved its
/// fence, so several are sent concurrently to keep a slow disk there from delaying the next ones.
const IN_FLIGHT_MAX: usize = 4;
/// A handover is retried until both minimums are reached. The pause is short, because the new owner
/// cannot keep the targets' samples in order until the handover arrives.
const TRIES_MIN: u32 = 5;
const RETRY_MS_MIN: u64 = 800;
const RETRY_PAUSE_MS: u64 = 50;

/// The handovers that are not confirmed yet. All times are monotonic.
#[derive(Default)]
pub(super) struct OutgoingHandovers {
    by_owner: BTreeMap<String, HandoverQueue>,
    /// The handovers that have failed, each with the time of its next attempt.
    awaiting_retry: Vec<(u64, Handover)>,
    /// For each new owner, the wall-clock time of the upcoming change of owners for which targets
    /// were last queued for it.
    owner_change_ms: BTreeMap<String, i64>,
    /// The number of targets whose handover was given up.
    failed_targets: u64,
}

/// The last scrapes that wait to be sent to one node. The queue is bounded, because shards hand
/// each target over only once.
#[derive(Default)]
struct HandoverQueue {
    unsent_scrapes: LastScrapes,
    send_at_ms: u64,
    in_flight: usize,
}

impl HandoverQueue {
    fn due_ms(&self) -> Option<u64> {
        (!self.unsent_scrapes.is_empty() && self.in_flight < IN_FLIGHT_MAX)
            .then_some(self.send_at_ms)
    }
}

#[derive(Debug)]
pub(super) struct Handover {
    to: String,
    scrapes: LastScrapes,
    bytes: Vec<u8>,
    tries: u32,
    began_ms: u64,
}

impl OutgoingHandovers {
    pub(super) fn due_ms(&self) -> Option<u64> {
        let gathered = self.by_owner.values().filter_map(HandoverQueue::due_ms);
        gathered
            .chain(self.awaiting_retry.iter().map(|(retry_ms, _)| *retry_ms))
            .min()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.by_owner.is_empty()
    }

    /// Takes as many of the targets that are due for one node as fit into a message.
    fn take_due(&mut self, now_ms: u64) -> Option<Handover> {
        let is_due = |queue: &HandoverQueue| queue.due_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let (to, queue) = self.by_owner.iter_mut().find(|(_, queue)| is_due(queue))?;
        let mut count = queue.unsent_scrapes.len().min(HANDOVER_TARGETS_MAX);
        let mut bytes = encode(&queue.unsent_scrapes[..count]);
        while count > 1 && bytes.len() > HANDOVER_BYTES_MAX {
            count /= 2;
            bytes = encode(&queue.unsent_scrapes[..count]);
        }
        queue.in_flight += 1;
        Some(Handover {
            to: to.clone(),
            scrapes: queue.unsent_scrapes.drain(..count).collect(),
            bytes,
            tries: 0,
            began_ms: now_ms,
        })
    }

    fn finish_handover(&mut self, to: &str) {
        let queue = self
            .by_owner
            .get_mut(to)
            .expect("BUG: a handover has no queue");
        queue.in_flight -= 1;
        if queue.in_flight == 0 && queue.unsent_scrapes.is_empty() {
            self.by_owner.remove(to);
        }
    }
}

impl Custody {
    /// Queues the last scrapes of targets for their new owner.
    pub fn hand_over(&mut self, to: &str, scrapes: LastScrapes, now: Now) {
        if scrapes.is_empty() {
            return;
        }
        self.now = now;
        // Targets may leave without having been marked as ending, as when a takeover is undone.
        for last in &scrapes {
            self.retained_keys.remove(&last.target.key);
        }
        self.end_probation(false);
        let until_ms = now.monotonic_ms + self.batch_delay_ms(to, &scrapes);
        let queue = self
            .outgoing_handovers
            .by_owner
            .entry(to.to_owned())
            .or_default();
        if queue.unsent_scrapes.is_empty() || until_ms < queue.send_at_ms {
            queue.send_at_ms = until_ms;
        }
        queue.unsent_scrapes.extend(scrapes);
    }

    /// How long to collect further targets before a handover is sent. Each message creates a fence
    /// on the new owner, so there should be few. After the first message for a change of owners,
    /// the delay is therefore half the time until that change.
    fn batch_delay_ms(&mut self, to: &str, scrapes: &LastScrapes) -> u64 {
        let now_ms = self.now.unix_ms;
        let scraped_ms = scrapes
            .iter()
            .fold(now_ms, |at_ms, last| at_ms.min(last.timestamp_ms));
        let change_ms = self
            .arrivals
            .timeline()
            .and_then(|timeline| timeline.next_change_ms(scraped_ms));
        let changes_ms = &mut self.outgoing_handovers.owner_change_ms;
        changes_ms.retain(|_, at_ms| *at_ms > now_ms);
        match change_ms.filter(|at_ms| *at_ms > now_ms) {
            Some(at_ms) if changes_ms.insert(to.to_owned(), at_ms) == Some(at_ms) => {
                BATCH_DELAY_MS_MIN.max(at_ms.abs_diff(now_ms) / 2)
            }
            _ => BATCH_DELAY_MS_MIN,
        }
    }

    /// Whether any handover is still in progress.
    pub fn is_handing_over(&self) -> bool {
        self.outgoing_handovers.is_busy()
    }

    /// The number of targets whose handover has failed.
    pub fn failed_handovers(&self) -> u64 {
        self.outgoing_handovers.failed_targets
    }

    pub(super) fn hand_over_if_due(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let paused = self
            .outgoing_handovers
            .awaiting_retry
            .extract_if(.., |(at_ms, _)| *at_ms <= now_ms);
        for (_, handover) in Vec::from_iter(paused) {
            self.try_handover(handover);
        }
        while let Some(handover) = self.outgoing_handovers.take_due(now_ms) {
            self.end_probation(false);
            self.ask_shards(
                &OWN_WAL,
                ShardRequest::EndPosition,
                Pending::HandoverMark(handover),
            );
        }
    }

    /// Records where the WAL ends, and sends the handover.
    pub(super) fn on_handover_marked(&mut self, handover: Handover, reply: Reply) {
        if let Reply::Positions(ends) = reply {
            let now = fence_number(fence_id_at(self.now.unix_ms), 0);
            let wal = self.own_wal_mut();
            let numbers = wal.waits.iter().map(|wait| wait.number + 1);
            let fences_below = numbers.fold(now, u64::max);
            wal.marks
                .record_handover(handover_id(&handover.bytes), &ends, fences_below);
        }
        self.try_handover(handover);
    }

    fn try_handover(&mut self, mut handover: Handover) {
        handover.tries += 1;
        let to = handover.to.clone();
        let bytes = handover.bytes.clone();
        let effect = |ticket| Effect::SendHandover(ticket, to, HandoverKind::Direct, bytes);
        self.start_effect(effect, Pending::Handover(handover));
    }

    pub(super) fn on_handed_over(&mut self, handover: Handover, reply: Reply) {
        let now_ms = self.now.monotonic_ms;
        let outgoing = &mut self.outgoing_handovers;
        let Reply::Undelivered(reason) = reply else {
            return outgoing.finish_handover(&handover.to);
        };
        if handover.tries < TRIES_MIN || now_ms < handover.began_ms + RETRY_MS_MIN {
            return outgoing
                .awaiting_retry
                .push((now_ms + RETRY_PAUSE_MS, handover));
        }
        let node = handover.to;
        let targets = handover.scrapes.len();
        outgoing.finish_handover(&node);
        outgoing.failed_targets += targets as u64;
        self.notify_shards(HandoverEvent::NotHandedOver, handover.scrapes);
        self.effects
            .push(Effect::Log(LogEvent::NotHandedOver(node, reason)));
    }
}
