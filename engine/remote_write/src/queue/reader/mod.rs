//! Takes records from the log in the order in which they are to be sent, and gives them to the
//! batcher.
//!
//! That is the log's order, with two exceptions. The records of a backlog go through `ReadAhead`,
//! which groups them by target so that they can be merged. And `held` targets wait for their
//! previous owner.

mod held;

use super::Now;
use super::batcher::{Batcher, Unmerged};
use super::causes::Cause;
use super::read_point::ReadPoint;
use super::sender::{Outbox, Sender};
use crate::compress::request::Message;
use crate::read::ahead::ReadAhead;
use crate::read::source::{LogSource, Next};
use held::HeldTargets;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// About the most samples that each pass over the log encodes in one poll, so that scrapes on the
/// same thread are not delayed.
const POLL_SAMPLES_MAX: u32 = 10_000;
/// The most log reads of each pass in one poll, including reads of other endpoints' records.
const POLL_READS_MAX: u32 = 1_024;
/// Reading ahead begins at a record of this age.
const BACKLOG_AGE_MS: i64 = 60_000;
/// The work of finding that a group's records are gone, as a number of samples to encode.
const LOST_GROUP_SAMPLES: u32 = 1_000;
/// The pause before reading the log again when its next records cannot be read yet.
pub(super) const PENDING_MS: u64 = 100;

/// Why reading stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filled {
    AtEnd,
    /// The open batch is full and cannot be sent until a response arrives or a pause ends.
    NoRoom,
    /// The limit on samples or log reads for one poll was reached.
    More,
    /// The log has more records, but they cannot be read yet.
    Pending,
}

/// Where the records of one poll go.
pub(super) struct Downstream<'a, 'b> {
    pub(super) batcher: &'a mut Batcher,
    pub(super) sender: &'a mut Sender,
    pub(super) out: &'a mut Outbox<'b>,
    pub(super) now: Now,
}

impl Downstream<'_, '_> {
    /// Sends the open batch if it is full. Returns false if it has to wait.
    fn make_room(&mut self) -> bool {
        !self.batcher.open().is_full() || self.batcher.close(self.sender, self.now, self.out)
    }

    fn add(&mut self, entry: &Entry, taken: u32) -> (ReadPoint, u32) {
        self.batcher.add(entry, taken, self.sender, self.now)
    }
}

/// The first of a queue's three parts.
#[derive(Debug)]
pub(super) struct Reader {
    read: ReadPoint,
    /// Records of a backlog before `read` that are in no batch yet.
    ahead: ReadAhead,
    held: HeldTargets,
}

impl Reader {
    pub(super) fn new(start: Position) -> Self {
        Self {
            read: ReadPoint::at(start),
            ahead: ReadAhead::default(),
            held: HeldTargets::default(),
        }
    }

    pub(super) fn go_on_at(&mut self, position: Position) {
        self.read = ReadPoint::at(position);
    }

    /// Reads records into the open batch, and sends each batch that becomes full.
    pub(super) fn fill<S: LogSource>(
        &mut self,
        source: &mut S,
        to: &mut Downstream<'_, '_>,
    ) -> Filled {
        let of_held = self.fill_held(source, to);
        match self.fill_new(source, to) {
            Filled::AtEnd => of_held,
            filled => filled,
        }
    }

    /// The normal pass over the log.
    fn fill_new<S: LogSource>(&mut self, source: &mut S, to: &mut Downstream<'_, '_>) -> Filled {
        let mut samples_left = POLL_SAMPLES_MAX;
        for _ in 0..POLL_READS_MAX {
            if !to.make_room() {
                return Filled::NoRoom;
            }
            if samples_left == 0 {
                return Filled::More;
            }
            let is_due =
                !self.ahead.is_empty() && (self.ahead.is_due() || !self.may_read_ahead(to));
            if !is_due
                && !self.ahead.is_empty()
                && let Some(outline) = source.outline(None, self.read.position())
            {
                // Its record's bytes have been read and verified, but not decoded.
                samples_left = samples_left.saturating_sub(outline.samples / 64);
                self.read_ahead(outline, None, to);
                continue;
            }
            let next = match is_due {
                true => Next::Pending,
                false => source.next(self.read.position()),
            };
            match next {
                Next::End | Next::Pending if !self.ahead.is_empty() => {
                    if !self.ahead.read_first(source) {
                        return Filled::Pending;
                    }
                    samples_left = samples_left.saturating_sub(self.add_ahead(to).max(10));
                }
                Next::End => {
                    self.ahead.end(source);
                    return Filled::AtEnd;
                }
                Next::Pending => return Filled::Pending,
                Next::Skip { next } => {
                    debug_assert!(next > self.read.position());
                    self.read = ReadPoint::at(next);
                }
                Next::Record(entry) if self.held.skips(&entry.scrape, entry.position) => {
                    self.read = ReadPoint::at(entry.end);
                }
                Next::Record(entry) if self.is_backlog(&entry, to) => {
                    // Reading a sample takes a fraction of the time of encoding it.
                    samples_left = samples_left.saturating_sub(entry.scrape.layout.len / 8);
                    self.read_ahead(Outline::of(&entry), Some(entry.scrape), to);
                }
                Next::Record(entry) => {
                    let taken = self.read.samples_taken_of(entry.position);
                    let (read, samples) = to.add(&entry, taken);
                    self.read = read;
                    // Count each record as at least ten samples, since even one without samples
                    // takes about that much work.
                    samples_left = samples_left.saturating_sub(samples.max(10));
                }
            }
        }
        Filled::More
    }

    /// The second pass, which adds the records that were skipped and are no longer held back.
    fn fill_held<S: LogSource>(&mut self, source: &mut S, to: &mut Downstream<'_, '_>) -> Filled {
        if self.held.is_empty() || !self.held.is_live() {
            return Filled::AtEnd;
        }
        let (mut samples_left, end) = (POLL_SAMPLES_MAX, self.read.position());
        for _ in 0..POLL_READS_MAX {
            let Some(read) = self.held.second_pass(end) else {
                return Filled::AtEnd;
            };
            if read.position() >= end {
                self.held.end_pass(end);
                continue;
            }
            if !to.make_room() {
                return Filled::NoRoom;
            }
            if samples_left == 0 {
                return Filled::More;
            }
            let entry = match source.next(read.position()) {
                Next::End => {
                    self.held.end_pass(end);
                    continue;
                }
                Next::Pending => return Filled::Pending,
                Next::Skip { next } => {
                    self.held.move_second_pass(ReadPoint::at(next));
                    continue;
                }
                Next::Record(entry) => entry,
            };
            if !self.held.wants(entry.scrape.target.key, entry.position) || entry.position >= end {
                self.held.move_second_pass(ReadPoint::at(entry.end));
                samples_left = samples_left.saturating_sub(1);
                continue;
            }
            let (read, samples) = to.add(&entry, read.samples_taken_of(entry.position));
            to.batcher.mark_out_of_log_order();
            self.held.move_second_pass(read);
            if read.position() >= entry.end {
                self.held.note_taken(&entry);
            }
            samples_left = samples_left.saturating_sub(samples.max(10));
        }
        Filled::More
    }

    /// Whether more records may be read ahead. Not before a stop, because those that were sent
    /// ahead of the cursor would be sent again. Nor while records are held back, because these
    /// could overtake them.
    fn may_read_ahead(&self, to: &Downstream<'_, '_>) -> bool {
        !to.batcher.is_flushing() && self.held.is_empty()
    }

    /// Whether the log's next record has to go through `ahead`.
    fn is_backlog(&self, entry: &Entry, to: &Downstream<'_, '_>) -> bool {
        !self.ahead.is_empty()
            || (to.now.unix_ms.saturating_sub(entry.scrape.timestamp_ms) >= BACKLOG_AGE_MS
                && self.may_read_ahead(to)
                && to.sender.form().message == Message::V1
                && self.read.samples_taken_of(entry.position) == 0)
    }

    fn read_ahead(
        &mut self,
        outline: Outline,
        scrape: Option<Arc<Scrape>>,
        to: &Downstream<'_, '_>,
    ) {
        self.read = ReadPoint::at(outline.end);
        let (samples_max, exemplars) = (
            to.sender.size().batch_samples(),
            to.batcher.sends_exemplars(),
        );
        self.ahead.push(outline, scrape, samples_max, exemplars);
    }

    /// Adds the first group of `ahead`, which must have been read, to the open batch, or as much of
    /// it as fits. Returns the number of samples processed.
    fn add_ahead(&mut self, to: &mut Downstream<'_, '_>) -> u32 {
        let (group, taken) = (self.ahead.first(), self.ahead.first_taken());
        let Some(first) = group.first() else {
            self.ahead.pop(0);
            return LOST_GROUP_SAMPLES;
        };
        let merged = match taken {
            0 => to.batcher.merge(&group, to.sender, to.now),
            _ => Err(Unmerged::Unfit),
        };
        let samples = match merged {
            Ok(samples) => {
                self.ahead.pop(group.len());
                samples
            }
            Err(Unmerged::Full) => 0,
            Err(Unmerged::Unfit) => {
                let (read, samples) = to.add(first, taken);
                match read.position() == first.end {
                    true => self.ahead.pop(1),
                    false => (self.ahead).set_first_taken(read.samples_taken_of(first.position)),
                }
                samples
            }
        };
        to.batcher.mark_out_of_log_order();
        samples
    }

    /// Goes on after the records before `until`, which were deleted from the log.
    pub(super) fn lose(
        &mut self,
        until: Position,
        cause: Cause,
        batcher: &mut Batcher,
        sender: &mut Sender,
    ) {
        self.held.lose(until);
        let (samples_max, exemplars) = (sender.size().batch_samples(), batcher.sends_exemplars());
        for (position, samples) in self.ahead.lose(until, samples_max, exemplars) {
            // The log counts a loss only from the latest record that was put in a request, so
            // those that this one has overtaken are counted here.
            if position < sender.lane().highest_sent() {
                sender.counters().drop_samples(cause, samples.into());
            }
        }
        if batcher.discard_before(until) {
            // The log has counted its samples before `until`, and the later ones are read again.
            self.ahead.clear();
            self.read = ReadPoint::at(until);
        } else if self.read.position() < until {
            self.read = ReadPoint::at(until);
        }
    }

    /// Holds back these targets' records from `from` on, until `let_go` is called for the handover.
    pub(super) fn hold(
        &mut self,
        handover: u64,
        targets: &[u64],
        from: Position,
        sender: &mut Sender,
    ) {
        // A handover that is resumed after a restart may begin before the read position. The
        // records in between are already acknowledged, so do not hold them back, or they would be
        // sent again later.
        let from = match self.held.is_live() {
            true => from.max(self.read.position()),
            false => from,
        };
        for target in targets {
            self.held.hold(handover, *target, from);
            if self.held.is_live() {
                sender.lane_mut().note_held(*target, from);
            }
        }
    }

    pub(super) fn let_go(&mut self, handover: u64) {
        self.held.let_go(handover);
    }

    pub(super) fn set_live(&mut self, is_live: bool) {
        self.held.set_live(is_live);
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a held record before `end` belongs to a target that has since moved to another node.
    pub(super) fn holds_awaited(&self, end: Position, is_here: &dyn Fn(u64) -> bool) -> bool {
        self.held.lacks(end, is_here)
    }

    /// Whether records were passed that are in no batch yet. During a stop, those that wait for
    /// their previous owners do not count.
    pub(super) fn has_unsent(&self, is_flushing: bool) -> bool {
        !self.ahead.is_empty() || self.held.has_unsent(is_flushing)
    }

    /// Where the normal pass goes on.
    pub(super) fn position(&self) -> Position {
        self.read.position()
    }

    /// Where the records that were read ahead begin.
    pub(super) fn ahead_since(&self) -> Option<Position> {
        self.ahead.since()
    }

    /// The position before which every record has been given to the batcher.
    pub(super) fn low_water(&self) -> Position {
        let passed = self.held.first().into_iter().chain(self.ahead.since());
        passed.fold(self.read.position(), Position::min)
    }

    /// The time of the oldest record that was passed and is in no batch yet.
    pub(super) fn oldest_ms(&self) -> Option<i64> {
        (self
            .held
            .oldest_ms()
            .into_iter()
            .chain(self.ahead.oldest_ms()))
        .min()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.ahead.memory_bytes()
    }
}
