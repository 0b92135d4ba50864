//! Holds back the records of targets taken over from another node, until that node has sent the
//! samples that it scraped from them.
//!
//! Samples must arrive in order, and the previous owner may still have unsent ones if the receiver
//! was down when a target moved. So the log reader skips the target's records from the handover on.
//! Once the previous owner is done, a second pass over the log sends the skipped records.

use crate::queue::EVERY_TARGET;
use crate::queue::read_point::ReadPoint;
use ahash::AHashMap;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;

/// A target whose records are held back until its previous owner has finished sending.
#[derive(Debug)]
struct Held {
    /// The target's records before this position have already been put into batches or
    /// acknowledged.
    done: Position,
    /// The unfinished handovers of the target to this node, in log order: each one's ID and the
    /// position from which it holds records back.
    handovers: VecDeque<(u64, Position)>,
    /// The log position at which the target last moved to this node.
    since: Position,
    /// The time of the oldest record that was skipped and has not been sent since.
    oldest_ms: Option<i64>,
}

impl Held {
    /// The log position before which the target's records may be sent, because no unfinished
    /// handover holds them back.
    fn free_until(&self) -> Position {
        let end = Position::new(u64::MAX, 0);
        self.handovers.front().map_or(end, |(_, from)| *from)
    }
}

/// A second pass over the log that sends the records skipped while their targets were held.
#[derive(Debug)]
struct SecondPass {
    read: ReadPoint,
    /// For each target whose skipped records are being sent, the log position at which sending them
    /// stops.
    targets: AHashMap<u64, Position>,
}

/// All targets whose records are held back, by target key.
#[derive(Debug, Default)]
pub(super) struct HeldTargets {
    targets: AHashMap<u64, Held>,
    pass: Option<SecondPass>,
    /// Whether something has changed that may allow held-back records to be sent, so that `release`
    /// must check again.
    has_changed: bool,
    /// Whether the log being read was left by an earlier process. Records are held back only in the
    /// one that the shard is writing.
    is_suspended: bool,
}

impl HeldTargets {
    pub(super) fn set_live(&mut self, is_live: bool) {
        self.is_suspended = !is_live;
    }

    pub(super) fn is_live(&self) -> bool {
        !self.is_suspended
    }

    /// Whether records of the log being read are held back. During a stop, those that wait for
    /// their previous owners do not count.
    pub(super) fn has_unsent(&self, is_flushing: bool) -> bool {
        let is_idle = self.pass.is_none() && !self.has_changed;
        !self.is_suspended
            && if is_flushing {
                !is_idle
            } else {
                !self.is_empty()
            }
    }

    /// Whether the normal pass over the log must skip this record because its target is held back.
    /// If so, the record's age counts towards the endpoint's lag.
    pub(super) fn skips(&mut self, scrape: &Scrape, position: Position) -> bool {
        if self.targets.is_empty() || self.is_suspended {
            return false;
        }
        self.extend_to(scrape.target.key, position);
        let held = self.targets.get_mut(&scrape.target.key);
        let Some(held) = held.filter(|held| position >= held.done) else {
            return false;
        };
        held.oldest_ms.get_or_insert(scrape.timestamp_ms);
        true
    }

    /// Applies the handovers of `EVERY_TARGET` to a target, from its record at `position` on.
    fn extend_to(&mut self, target: u64, position: Position) {
        let of = |key| {
            self.targets
                .get(&key)
                .into_iter()
                .flat_map(|held| &held.handovers)
        };
        let is_new =
            |(id, from): &(u64, Position)| *from <= position && of(target).all(|own| own.0 != *id);
        for (handover, _) in Vec::from_iter(of(EVERY_TARGET).copied().filter(is_new)) {
            self.hold(handover, target, position);
        }
    }

    /// The time of the oldest record that is held back.
    pub(super) fn oldest_ms(&self) -> Option<i64> {
        self.targets
            .values()
            .filter_map(|held| held.oldest_ms)
            .min()
    }

    /// The position of the oldest held record that may still have to be sent.
    pub(super) fn first(&self) -> Option<Position> {
        let first = self.targets.values().map(|held| held.done).min();
        first.filter(|_| !self.is_suspended)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    pub(super) fn hold(&mut self, handover: u64, target: u64, from: Position) {
        let held = self.targets.entry(target).or_insert(Held {
            done: from,
            handovers: VecDeque::new(),
            since: from,
            oldest_ms: None,
        });
        // After a restart, unfinished handovers are registered again in any order, so `from` may be
        // earlier or later than the positions already stored for this target.
        held.done = held.done.min(from);
        held.since = held.since.max(from);
        let index = held.handovers.partition_point(|(_, other)| *other <= from);
        held.handovers.insert(index, (handover, from));
        // A second pass that is under way must stop there too.
        if let Some(until) = self
            .pass
            .as_mut()
            .and_then(|it| it.targets.get_mut(&target))
        {
            *until = from.min(*until);
        }
    }

    pub(super) fn let_go(&mut self, handover: u64) {
        for held in self.targets.values_mut() {
            held.handovers.retain(|(other, _)| *other != handover);
        }
        self.has_changed = true;
    }

    /// Stops waiting to send held-back records before `until`, because they were deleted from the
    /// log.
    pub(super) fn lose(&mut self, until: Position) {
        for held in self.targets.values_mut() {
            held.done = held.done.max(until);
        }
        self.has_changed = true;
    }

    /// Whether a held record before `end` belongs to a target that has since moved to another node,
    /// which is waiting for that record to be sent.
    pub(super) fn lacks(&self, end: Position, is_here: &dyn Fn(u64) -> bool) -> bool {
        self.targets.iter().any(|(key, held)| {
            let is_before = held.done < end;
            is_before && (held.done < held.since || !is_here(*key))
        })
    }

    /// Stops holding back targets whose handovers have ended and that have no skipped records
    /// before `read`. Starts a second pass over the log for skipped records that may now be sent.
    fn release(&mut self, read: Position) {
        if self.pass.is_some() || !std::mem::take(&mut self.has_changed) {
            return;
        }
        self.targets
            .retain(|_, held| !held.handovers.is_empty() || held.done < read);
        let free = || {
            let all = self.targets.iter();
            all.filter(|(_, held)| held.done < held.free_until())
        };
        // For some released targets, the normal pass over the log has not yet reached the first
        // held-back record. It will still skip their records, so check again later and send those
        // in another pass.
        self.has_changed = free().any(|(_, held)| held.done >= read);
        let due = || free().filter(|(_, held)| held.done < read);
        self.pass = due()
            .map(|(_, held)| held.done)
            .min()
            .map(|first| SecondPass {
                read: ReadPoint::at(first),
                targets: due().map(|(key, held)| (*key, held.free_until())).collect(),
            });
    }

    /// Whether this record was held back earlier and is to be sent by the current second pass over
    /// the log.
    pub(super) fn wants(&self, target: u64, position: Position) -> bool {
        let pass = self.pass.as_ref();
        let until = pass.and_then(|pass| pass.targets.get(&target));
        let held = self.targets.get(&target);
        held.zip(until)
            .is_some_and(|(held, until)| (held.done..*until).contains(&position))
    }

    /// Ends the second pass over the log, which sends held-back records, once it has reached
    /// `read`, the position of the normal pass.
    pub(super) fn end_pass(&mut self, read: Position) {
        for (key, until) in self.pass.take().into_iter().flat_map(|pass| pass.targets) {
            if let Some(held) = self.targets.get_mut(&key) {
                held.done = held.done.max(until.min(read));
                held.oldest_ms = held.oldest_ms.filter(|_| held.done < read);
            }
        }
        self.has_changed = true;
    }

    /// Where the second pass goes on, if there is one. It ends at `read`, the position of the
    /// normal pass.
    pub(super) fn second_pass(&mut self, read: Position) -> Option<ReadPoint> {
        self.release(read);
        self.pass.as_ref().map(|pass| pass.read)
    }

    pub(super) fn move_second_pass(&mut self, to: ReadPoint) {
        if let Some(pass) = &mut self.pass {
            pass.read = to;
        }
    }

    /// Notes that the second pass has put all of this record into batches.
    pub(super) fn note_taken(&mut self, entry: &Entry) {
        if let Some(held) = self.targets.get_mut(&entry.scrape.target.key) {
            held.done = entry.end;
            held.oldest_ms = Some(entry.scrape.timestamp_ms);
        }
    }
}
