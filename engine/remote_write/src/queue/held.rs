//! Holds back the records of targets taken over from another node until that node has sent its own.
//!
//! Samples must arrive in order, and the receiver may have been down when a target moved. So the
//! reader skips the target's records from the handover on. Once the previous owner is done, a
//! second pass over the log sends the skipped records.

use super::fill::Filled;
use super::{Now, Request, ShardQueue};
use crate::source::{LogSource, Next};
use ahash::AHashMap;
use ringscrape_wal::scrape::{Position, Scrape};
use std::collections::VecDeque;

/// The maximum log reads of the second pass in one poll.
const READS_MAX: u32 = 1_024;
/// The approximate maximum number of samples that the second pass encodes in one poll.
const SAMPLES_MAX: u32 = 10_000;

/// A target whose records are held back until its previous owner has finished sending.
#[derive(Debug)]
struct Held {
    /// Records before this position are in batches or acknowledged.
    done: Position,
    /// Pending handovers in order, each with the first record that it holds back.
    handovers: VecDeque<(u64, Position)>,
    /// The log position at which the target last moved here.
    since: Position,
    /// The time of the oldest record that was skipped and has not been sent since.
    oldest_ms: Option<i64>,
}

impl Held {
    /// Records before this position may be sent.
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
    /// For each target, the position at which the pass ends.
    targets: AHashMap<u64, Position>,
}

/// All targets whose records are held back, by target key.
#[derive(Debug, Default)]
pub(super) struct HeldTargets {
    targets: AHashMap<u64, Held>,
    pass: Option<SecondPass>,
    /// Whether `release` has work to do.
    has_changed: bool,
}

impl HeldTargets {
    /// Whether the main reader must skip this record. If so, its age counts as lag.
    pub(super) fn skips(&mut self, scrape: &Scrape, position: Position) -> bool {
        if self.targets.is_empty() {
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
        self.targets.values().map(|held| held.done).min()
    }

    /// Whether all held records wait for other nodes rather than for a second pass.
    pub(super) fn is_idle(&self) -> bool {
        self.pass.is_none() && !self.has_changed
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
        // After a restart, handovers are resumed in any order.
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

    /// Moves all held targets past the records before `until`, which were deleted from the log.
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

    /// Stops holding targets that have caught up with `read`, and starts a second pass for the
    /// rest.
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
        // The reader has yet to skip these records, so a later pass must fetch them.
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

    /// Whether the second pass is to send this record.
    fn wants(&self, target: u64, position: Position) -> bool {
        let pass = self.pass.as_ref();
        let until = pass.and_then(|pass| pass.targets.get(&target));
        let held = self.targets.get(&target);
        held.zip(until)
            .is_some_and(|(held, until)| (held.done..*until).contains(&position))
    }

    /// Ends the second pass, which has caught up with the reader.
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
    /// Holds back these targets' records from the position `from` on, until `let_go`.
    pub fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        // A wait that is resumed after a restart may begin before the cursor. Those records are
        // acknowledged, and the second pass must not send them again.
        let from = match self.is_live {
            true => from.max(self.read),
            false => from,
        };
        for target in targets {
            self.held.hold(handover, *target, from);
        }
    }

    /// Releases a handover's records: the previous owner has sent everything, or the wait is over.
    pub fn let_go(&mut self, handover: u64) {
        self.held.let_go(handover);
    }

    /// Whether the receiver has everything logged before `end`. Held records of targets that this
    /// node still owns do not count, since no other node waits for them. `at_end` is
    /// `Polled::at_end` from the last poll.
    pub fn has_sent(&self, end: Position, at_end: bool, is_here: &dyn Fn(u64) -> bool) -> bool {
        let open = (!self.open.is_empty()).then_some(self.open.first);
        let under_way = self.window.oldest().into_iter().chain(open).min();
        let has_plain = match under_way {
            Some(first) => first >= end,
            None => at_end || self.read >= end,
        };
        has_plain && !self.held.lacks(end, is_here)
    }

    /// Whether any target's records are held back for a handover.
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Runs the second pass, which adds records that are no longer held back to the open batch.
    pub(super) fn fill_held<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: &mut u32,
        out: &mut Vec<Request>,
    ) -> Filled {
        if self.held.is_empty() || !self.is_live {
            return Filled::AtEnd;
        }
        let mut samples_left = SAMPLES_MAX;
        for _ in 0..READS_MAX {
            self.held.release(self.read);
            let place = self.held.pass.as_ref().map(|pass| (pass.read, pass.slice));
            let Some((read, slice)) = place else {
                return Filled::AtEnd;
            };
            if read >= self.read {
                self.held.end_pass(self.read);
                continue;
            }
            if self.open.full && !self.close(now, free, out) {
                return Filled::NoRoom;
            }
            if samples_left == 0 {
                return Filled::More;
            }
            let entry = match source.next(read) {
                Next::End => {
                    self.held.end_pass(self.read);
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
            if !is_wanted || entry.position >= self.read {
                self.move_second_pass(entry.end, 0);
                samples_left = samples_left.saturating_sub(1);
                continue;
            }
            // `add` works on the reader's position, so swap in that of the second pass.
            let place = (self.read, self.read_slice);
            (self.read, self.read_slice) = (read, slice);
            let samples = self.add(entry.position, entry.end, &entry.scrape, now);
            let (read, slice) = (self.read, self.read_slice);
            (self.read, self.read_slice) = place;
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
