//! Holds back the records of targets taken over from another node, until that node has sent the
//! samples that it scraped from them.
//!
//! Samples must arrive in order, and the previous owner may still have unsent ones if the receiver
//! was down when a target moved. So the log reader skips the target's records from the handover on.
//! Once the previous owner is done, a second pass over the log sends the skipped records.

use super::fill::Filled;
use super::positions::ReadPoint;
use super::{Now, Request, ShardQueue};
use crate::queue::batch::RecordSlice;
use crate::read::source::{LogSource, Next};
use ahash::AHashMap;
use ringscrape_wal::scrape::{Position, Scrape};
use std::collections::VecDeque;

/// The maximum number of log reads that one poll spends on sending records that were held back.
const READS_MAX: u32 = 1_024;
/// The approximate maximum number of samples from held-back records that one poll encodes.
const SAMPLES_MAX: u32 = 10_000;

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
    read: Position,
    slice: u32,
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
    /// For each target that an earlier process held back, the position from which it did.
    unsent_from: AHashMap<u64, Position>,
    /// Whether the log being read was left by an earlier process. Records are held back only in the
    /// one that the shard is writing.
    is_suspended: bool,
}

impl HeldTargets {
    pub(super) fn set_live(&mut self, is_live: bool) {
        self.is_suspended = !is_live;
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
        let held = self.targets.get_mut(&scrape.target.key);
        let Some(held) = held.filter(|held| position >= held.done) else {
            return false;
        };
        held.oldest_ms.get_or_insert(scrape.timestamp_ms);
        true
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
    fn lacks(&self, end: Position, is_here: &dyn Fn(u64) -> bool) -> bool {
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
                read: first,
                slice: 0,
                targets: due().map(|(key, held)| (*key, held.free_until())).collect(),
            });
    }

    /// Whether this record was held back earlier and is to be sent by the current second pass over
    /// the log.
    fn wants(&self, target: u64, position: Position) -> bool {
        let pass = self.pass.as_ref();
        let until = pass.and_then(|pass| pass.targets.get(&target));
        let held = self.targets.get(&target);
        held.zip(until)
            .is_some_and(|(held, until)| (held.done..*until).contains(&position))
    }

    /// Ends the second pass over the log, which sends held-back records, once it has reached
    /// `read`, the position of the normal pass.
    fn end_pass(&mut self, read: Position) {
        for (key, until) in self.pass.take().into_iter().flat_map(|pass| pass.targets) {
            if let Some(held) = self.targets.get_mut(&key) {
                held.done = held.done.max(until.min(read));
                held.oldest_ms = held.oldest_ms.filter(|_| held.done < read);
            }
        }
        self.has_changed = true;
    }
}

impl ShardQueue {
    /// Holds back these targets' records from the log position `from` on, until `let_go` is called
    /// for this handover.
    pub fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        // A handover that is resumed after a restart may begin before the read position. The
        // records in between are already acknowledged, so do not hold them back, or they would be
        // sent again later.
        let from = match self.held.is_suspended {
            true => from,
            false => from.max(self.read.position()),
        };
        for target in targets {
            self.held.hold(handover, *target, from);
            if !self.held.is_suspended && self.sent.was_perhaps_sent(from) {
                let unsent_from = self.held.unsent_from.entry(*target).or_insert(from);
                *unsent_from = from.min(*unsent_from);
            }
        }
    }

    /// Whether an earlier process may have sent this record.
    pub(super) fn may_be_resent(&self, slice: &RecordSlice) -> bool {
        let unsent_from = self.held.unsent_from.get(&slice.target);
        self.sent.was_perhaps_sent(slice.position)
            && unsent_from.is_none_or(|from| slice.position < *from)
    }

    /// Allows the records held back for this handover to be sent, because the previous owner has
    /// sent all its samples or waiting for it has timed out.
    pub fn let_go(&mut self, handover: u64) {
        self.held.let_go(handover);
    }

    /// Whether the receiver has everything logged before `end`. Held-back records of targets that
    /// this node still owns do not count, since no other node waits for them. `at_end` says whether
    /// the last poll read the log to its end.
    pub fn has_sent(&self, end: Position, at_end: bool, is_here: &dyn Fn(u64) -> bool) -> bool {
        let under_way = self.window.oldest().into_iter().chain(self.open.first());
        let under_way = under_way.chain(self.ahead.since()).min();
        let has_plain = match under_way {
            Some(first) => first >= end,
            None => at_end || self.read.position() >= end,
        };
        has_plain && !self.held.lacks(end, is_here)
    }

    /// Whether any target's records are held back for a handover.
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Reads the log a second time to add the records that were skipped, and are no longer held
    /// back, to the batch being filled.
    pub(super) fn fill_held<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: &mut u32,
        out: &mut Vec<Request>,
    ) -> Filled {
        if self.held.is_empty() || self.held.is_suspended {
            return Filled::AtEnd;
        }
        let mut samples_left = SAMPLES_MAX;
        for _ in 0..READS_MAX {
            self.held.release(self.read.position());
            let place = self.held.pass.as_ref().map(|pass| (pass.read, pass.slice));
            let Some((read, slice)) = place else {
                return Filled::AtEnd;
            };
            if read >= self.read.position() {
                self.held.end_pass(self.read.position());
                continue;
            }
            if self.open.is_full() && !self.close(now, free, out) {
                return Filled::NoRoom;
            }
            if samples_left == 0 {
                return Filled::More;
            }
            let entry = match source.next(read) {
                Next::End => {
                    self.held.end_pass(self.read.position());
                    continue;
                }
                Next::Pending => return Filled::Pending,
                Next::Skip { next } => {
                    self.move_second_pass(next, 0);
                    continue;
                }
                Next::Record(entry) => entry,
            };
            let key = entry.scrape.target.key;
            let is_wanted = self.held.wants(key, entry.position);
            if !is_wanted || entry.position >= self.read.position() {
                self.move_second_pass(entry.end, 0);
                samples_left = samples_left.saturating_sub(1);
                continue;
            }
            let taken = ReadPoint::within(read, slice).samples_taken_of(entry.position);
            let (second_pass, samples) = self.add(&entry, taken, now);
            let read = second_pass.position();
            let slice = second_pass.samples_taken_of(read);
            self.move_second_pass(read, slice);
            if read >= entry.end
                && let Some(held) = self.held.targets.get_mut(&key)
            {
                held.done = entry.end;
                held.oldest_ms = Some(entry.scrape.timestamp_ms);
            }
            samples_left = samples_left.saturating_sub(samples.max(10));
        }
        Filled::More
    }

    fn move_second_pass(&mut self, read: Position, slice: u32) {
        if let Some(pass) = &mut self.held.pass {
            (pass.read, pass.slice) = (read, slice);
        }
    }
}
