//! Takes records from the WAL in the order in which they are to be sent, and gives them to the
//! batcher.
//!
//! That is the WAL's order, with two exceptions. The records of a backlog go through `ReadAhead`,
//! which groups them by target so that they can be merged. And those of `lanes` that have stayed
//! behind come later.

use super::Now;
use super::batcher::{Batcher, MergeError};
use super::causes::Cause;
use super::fences::FenceGate;
use super::lanes::{BoundedSource, Lanes, RecordInfo};
use super::lead_limit::LeadLimit;
use super::read_point::{ReadPoint, UnsentSamples};
use super::sender::{Outbox, Sender};
use crate::compress::request::Message;
use crate::read::ahead::ReadAhead;
use crate::read::source::{LogSource, Next};
use ringscrape_wal::definition::Route;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// About the most samples that each pass over the WAL encodes in one poll, so that scrapes on the
/// same thread are not delayed.
const POLL_SAMPLES_MAX: u32 = 10_000;
/// The most WAL reads of each pass in one poll, including reads of other endpoints' records.
const POLL_READS_MAX: u32 = 1_024;
/// Reading ahead begins at a record of this age.
const BACKLOG_AGE_MS: i64 = 60_000;
/// The cost, in encoded samples, that is charged for a group whose records turn out to be deleted.
const LOST_GROUP_SAMPLES: u32 = 1_000;
/// The pause before reading the WAL again when its next records cannot be read yet.
pub(super) const PENDING_RETRY_MS: u64 = 100;

/// Why reading stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    AtEnd,
    /// The open batch is full and cannot be sent until a response arrives or a pause ends.
    NoCapacity,
    /// The limit on samples or WAL reads for one poll was reached.
    PollLimit,
    /// The WAL has more records, but they cannot be read yet.
    Pending,
    /// The next record has to wait for slower queues.
    LeadLimit,
}

/// Where the records of one poll go.
pub(super) struct Downstream<'a, 'b> {
    pub(super) batcher: &'a mut Batcher,
    pub(super) sender: &'a mut Sender,
    pub(super) out: &'a mut Outbox<'b>,
    pub(super) step: &'a mut LeadLimit,
    pub(super) now: Now,
}

impl Downstream<'_, '_> {
    /// Sends the open batch if it is full. Returns false if it has to wait.
    fn make_space(&mut self) -> bool {
        !self.batcher.open().is_full() || self.batcher.close(self.sender, self.now, self.out)
    }

    /// Whether this record stays in the WAL because its target is held.
    fn holds(&mut self, lanes: &mut Lanes, record: RecordInfo) -> bool {
        lanes.hold_if_needed(record, || {
            self.sender.flow().holds_back(record.target) || self.step.pushed.holds(record)
        })
    }

    fn add(&mut self, entry: &Entry, taken: u32) -> (ReadPoint, u32) {
        self.batcher.add(entry, taken, self.sender, self.now)
    }
}

/// The first stage of a queue (reader, batcher, sender): takes records from the WAL.
#[derive(Debug)]
pub(super) struct Reader {
    read: ReadPoint,
    /// Records of a backlog before `read` that are in no batch yet.
    ahead: ReadAhead,
    /// The records that lanes behind the head have put into batches only in part.
    partial_records: Vec<ReadPoint>,
    /// The time of the record at `read`, if it is beyond the lead limit. This avoids reading it
    /// again.
    stopped_ms: Option<i64>,
}

impl Reader {
    pub(super) fn new(start: Position) -> Self {
        Self {
            read: ReadPoint::at(start),
            ahead: ReadAhead::default(),
            partial_records: Vec::new(),
            stopped_ms: None,
        }
    }

    /// Reads records into the open batch, and sends each batch that becomes full.
    pub(super) fn fill<S: LogSource>(
        &mut self,
        source: &mut S,
        lanes: &mut Lanes,
        gate: FenceGate<'_>,
        to: &mut Downstream<'_, '_>,
    ) -> StopReason {
        let behind = self.fill_from_lanes(source, lanes, gate, to);
        match self.fill_from_head(source, lanes, gate, to) {
            StopReason::AtEnd => {
                to.step.head_ms = Some(i64::MAX);
                behind
            }
            StopReason::LeadLimit if behind != StopReason::AtEnd => behind,
            filled => filled,
        }
    }

    /// Reads new records at the head.
    fn fill_from_head<S: LogSource>(
        &mut self,
        source: &mut S,
        lanes: &mut Lanes,
        gate: FenceGate<'_>,
        to: &mut Downstream<'_, '_>,
    ) -> StopReason {
        let mut samples_left = POLL_SAMPLES_MAX;
        for _ in 0..POLL_READS_MAX {
            if !to.make_space() {
                return StopReason::NoCapacity;
            }
            if samples_left == 0 {
                return StopReason::PollLimit;
            }
            self.stopped_ms.take_if(|at_ms| !to.step.stops(*at_ms));
            let is_stopped = self.stopped_ms.is_some();
            if is_stopped && self.ahead.is_empty() {
                return StopReason::LeadLimit;
            }
            let is_due = !self.ahead.is_empty()
                && (is_stopped || self.ahead.is_due() || !may_read_ahead(lanes, to));
            if !is_due
                && !self.ahead.is_empty()
                && let Some(outline) = source.outline(None, self.read.position())
                && !outline.route.has(Route::PUSHED)
            {
                // Its record's bytes have been read and verified, but not decoded.
                samples_left = samples_left.saturating_sub(outline.samples / 64);
                let record = RecordInfo::from_outline(&outline);
                match lanes.head_takes(record, gate) {
                    true if self.stops_at(record, to.step) => {}
                    true if !to.holds(lanes, record) => self.read_ahead(outline, None, to),
                    _ => self.read = ReadPoint::at(outline.end),
                }
                continue;
            }
            let next = match is_due {
                true => Next::Pending,
                false if lanes.any_selects_all() => Next::End,
                false => source.next(self.read.position()),
            };
            match next {
                // Wait for the disk, because groups that are flushed now would be smaller than
                // necessary.
                Next::Pending if !is_due && source.awaits_disk() => return StopReason::Pending,
                Next::End | Next::Pending if !self.ahead.is_empty() => {
                    if !self.ahead.read_first(source) {
                        return StopReason::Pending;
                    }
                    samples_left = samples_left.saturating_sub(self.add_ahead(to).max(10));
                }
                Next::End => {
                    self.ahead.release_reader(source);
                    return StopReason::AtEnd;
                }
                Next::Pending => return StopReason::Pending,
                Next::Skip { next } => {
                    debug_assert!(next > self.read.position());
                    self.read = ReadPoint::at(next);
                }
                Next::Record(entry)
                    if !self.is_within_record()
                        && !lanes.head_takes(RecordInfo::of(&entry), gate) =>
                {
                    self.read = ReadPoint::at(entry.end);
                }
                Next::Record(entry) if self.stops_at(RecordInfo::of(&entry), to.step) => {}
                // The lead limit is checked first. If an outage holds all targets, the head then
                // stays near their lanes, and can merge the rest of the backlog.
                Next::Record(entry)
                    if !self.is_within_record() && to.holds(lanes, RecordInfo::of(&entry)) =>
                {
                    self.read = ReadPoint::at(entry.end);
                }
                Next::Record(entry) if self.is_backlog(&entry, lanes, to) => {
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
        StopReason::PollLimit
    }

    /// Whether the head has to wait at this record for slower queues.
    fn stops_at(&mut self, record: RecordInfo, step: &mut LeadLimit) -> bool {
        step.head_ms = Some(record.timestamp_ms);
        let stops = !self.is_within_record() && !step.admits(record.timestamp_ms);
        if stops {
            // Move right up to the record, because a slower queue may wait for a position just
            // before it.
            self.read = ReadPoint::at(record.position);
            self.stopped_ms = step.head_ms;
        }
        stops
    }

    /// Reads records for the free lanes behind the head.
    fn fill_from_lanes<S: LogSource>(
        &mut self,
        source: &mut S,
        lanes: &mut Lanes,
        gate: FenceGate<'_>,
        to: &mut Downstream<'_, '_>,
    ) -> StopReason {
        let mut samples_left = POLL_SAMPLES_MAX;
        let end = source.place_of(self.read.position());
        let mut section = BoundedSource {
            source,
            reader: 0,
            end,
        };
        for _ in 0..POLL_READS_MAX {
            lanes.merge(end);
            let Some(from) = lanes.catch_up_position() else {
                return StopReason::AtEnd;
            };
            if !to.make_space() {
                return StopReason::NoCapacity;
            }
            // The read-ahead buffer may have older records of the same targets, which must go
            // first.
            if samples_left == 0 || !self.ahead.is_empty() {
                return StopReason::PollLimit;
            }
            let at_ms = lanes.oldest_ms(false).filter(|_| !lanes.has_unknown_time());
            if at_ms.is_some_and(|at_ms| to.step.stops(at_ms)) {
                return StopReason::LeadLimit;
            }
            // Late targets are usually few and may be hours behind, so skip other records without
            // decoding them.
            if to.sender.flow().has_late_targets()
                && let Some(outline) = section.outline(None, from)
                && !lanes.any_selects(RecordInfo::from_outline(&outline))
            {
                lanes.move_to(outline.end, Some(outline.timestamp_ms));
                continue;
            }
            let entry = match section.next(from) {
                Next::Record(entry) => entry,
                Next::Skip { next } => {
                    lanes.move_to(next, None);
                    continue;
                }
                Next::Pending | Next::End => return StopReason::Pending,
            };
            let mut read = ReadPoint::at(entry.end);
            let mut work = 1;
            let record = RecordInfo::of(&entry);
            let begun = self
                .partial_records
                .iter()
                .position(|point| point.position() == entry.position);
            if lanes.free_lanes_take(record, gate) && (begun.is_some() || !to.holds(lanes, record))
            {
                // A target that catches up always has more, and must not make the head's records
                // wait for its previous request.
                let is_in_the_way = to.sender.flow().is_late(record.target)
                    && !to.batcher.could_send(&entry, to.sender);
                if is_in_the_way || !to.step.admits(record.timestamp_ms) {
                    lanes.move_to(record.position, Some(record.timestamp_ms));
                    return if is_in_the_way {
                        StopReason::NoCapacity
                    } else {
                        StopReason::LeadLimit
                    };
                }
                let begun = begun.map(|index| self.partial_records.remove(index));
                let taken = begun.map_or(0, |begun| begun.samples_taken_of(entry.position));
                (read, work) = to.add(&entry, taken);
                work = work.max(10);
                to.batcher.mark_out_of_wal_order();
                self.partial_records
                    .extend((read.position() < entry.end).then_some(read));
            }
            lanes.move_to(read.position(), Some(entry.scrape.timestamp_ms));
            samples_left = samples_left.saturating_sub(work);
        }
        StopReason::PollLimit
    }

    /// Whether the WAL's next record has to go through `ahead`.
    fn is_backlog(&self, entry: &Entry, lanes: &Lanes, to: &Downstream<'_, '_>) -> bool {
        !self.ahead.is_empty()
            || (to.now.unix_ms.saturating_sub(entry.scrape.timestamp_ms) >= BACKLOG_AGE_MS
                && may_read_ahead(lanes, to)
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
        let samples_max = to.sender.size_limit().batch_samples();
        let exemplars = to.batcher.sends_exemplars();
        self.ahead.push(outline, scrape, samples_max, exemplars);
    }

    /// Adds the first group of `ahead`, which must have been read, to the open batch, or as much of
    /// it as fits. Returns the number of samples processed.
    fn add_ahead(&mut self, to: &mut Downstream<'_, '_>) -> u32 {
        let group = self.ahead.first_group();
        let taken = self.ahead.first_samples_taken();
        let Some(first) = group.first() else {
            self.ahead.pop(0);
            return LOST_GROUP_SAMPLES;
        };
        let merged = match taken {
            0 => to.batcher.merge(&group, to.sender, to.now),
            _ => Err(MergeError::NotMergeable),
        };
        let samples = match merged {
            Ok(samples) => {
                self.ahead.pop(group.len());
                samples
            }
            Err(MergeError::Full) => 0,
            Err(MergeError::NotMergeable) => {
                let (read, samples) = to.add(first, taken);
                match read.position() == first.end {
                    true => self.ahead.pop(1),
                    false => self
                        .ahead
                        .set_first_samples_taken(read.samples_taken_of(first.position)),
                }
                samples
            }
        };
        to.batcher.mark_out_of_wal_order();
        samples
    }

    /// Goes on after the records before `until`, which were deleted from the WAL.
    pub(super) fn skip_deleted(
        &mut self,
        until: Position,
        cause: Cause,
        batcher: &mut Batcher,
        sender: &mut Sender,
    ) {
        let begun = self.partial_records.iter().chain([&self.read]);
        let mut rests = Vec::from_iter(begun.filter_map(|point| point.rest()));
        self.partial_records
            .retain(|begun| begun.position() >= until);
        self.stopped_ms = None;
        let samples_max = sender.size_limit().batch_samples();
        let exemplars = batcher.sends_exemplars();
        for (outline, taken) in self.ahead.remove_before(until, samples_max, exemplars) {
            rests.push(UnsentSamples {
                target: outline.target.key,
                position: outline.position,
                samples: outline.samples.saturating_sub(taken),
            });
        }
        if let Some(discarded) = batcher.discard_before(until, sender) {
            rests.extend(discarded);
            // The discarded batch's samples from `until` on are read again.
            self.ahead.clear();
            self.read = ReadPoint::at(until);
        } else if self.read.position() < until {
            self.read = ReadPoint::at(until);
        }
        sender.count_deleted_unsent(rests, until, cause);
    }

    /// The head's position in the WAL.
    pub(super) fn position(&self) -> Position {
        self.read.position()
    }

    /// Whether the head has put a part of its next record into batches.
    pub(super) fn is_within_record(&self) -> bool {
        self.read.samples_taken_of(self.read.position()) > 0
    }

    pub(super) fn ahead(&self) -> &ReadAhead {
        &self.ahead
    }
}

/// Whether more records may be read ahead. Not before a stop, because those that were sent ahead of
/// the cursor would be sent again. Nor while a lane catches up, which has to wait for them.
fn may_read_ahead(lanes: &Lanes, to: &Downstream<'_, '_>) -> bool {
    !to.batcher.is_flushing() && lanes.catch_up_position().is_none() && !lanes.any_selects_all()
}
