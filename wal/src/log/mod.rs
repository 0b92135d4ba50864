//! The live WAL of a shard: encodes scrapes, keeps the newest in memory, and queues
//! file writes. It does no I/O itself; a separate task, the driver, performs the writes.
//!
//! A shard holds it as `Rc<RefCell<ShardLog>>`. The scraper appends, the driver calls `take_writes`
//! and reports the results, and senders read with `tail_after`. No borrow may last across an await.

use crate::cursor::CursorSet;
use crate::definition::Id;
use crate::error::{Damage, WriteFailure};
use crate::pool::ScrapePool;
use crate::quota::{Measure, Quota};
use crate::recovery::Recovered;
use crate::rewrites::Rewrite;
use crate::scrape::{Position, Scrape};
use crate::segment::header::Replaced;
use crate::segment::writer::{Encoder, SegmentWriter};
use crate::segments::{DiskRead, Segments, start_of};
use crate::stats::LogStats;
use crate::tail::{Tail, TailRead};
use append::BUFFER_BYTES_MAX;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

mod append;
mod endpoints;
mod options;
mod retain;
mod thin;
mod vanished;

pub use endpoints::{Cut, EndpointCap, Loss, Uncounted};
pub use options::{LogOptions, Write};

/// The live WAL of one shard.
#[derive(Debug)]
pub struct ShardLog {
    options: LogOptions,
    encoder: Encoder,
    pool: Rc<ScrapePool>,
    open: Option<SegmentWriter>,
    next_segment: u64,
    /// While writing is suspended after a disk failure and records are kept only in memory, the
    /// position that the next record gets.
    memory_only_position: Option<Position>,
    /// While writing is suspended after a disk failure, the position from which records must be
    /// written again when it resumes.
    rewrite_from: Option<Position>,
    /// Whether the disk has been unresponsive for a long time. See `set_stalled`.
    is_stalled: bool,
    /// The range of old positions whose records were written again after a disk failure, and the
    /// end position of the new copies. New segment headers record the range until the WAL is synced
    /// up to that end.
    replaces: Option<(Replaced, Position)>,
    /// The size of the pending writes just after writing resumed following a disk failure. It is
    /// reset to 0 once they are written.
    rewriting_bytes: u64,
    outbox: VecDeque<Write>,
    outbox_bytes: u64,
    /// The end position and size of each write that was handed to the I/O task and that the task
    /// has not yet reported as done.
    in_flight_writes: VecDeque<(Position, u64)>,
    in_flight_bytes: u64,
    tail: Tail,
    segments: Segments,
    cursors: CursorSet,
    low_water: Position,
    /// Records from this position on are kept for a reader that has no cursor. See `keep_from`.
    kept_from: Option<Position>,
    /// Records from this position on stay in memory for a reader that has no cursor. See
    /// `keep_unread_from`.
    unread_from: Option<Position>,
    written: Position,
    synced: Position,
    stats: LogStats,
    /// Write buffers for reuse.
    buffers: Vec<Vec<u8>>,
    /// The size of the last write.
    last_write_bytes: usize,
    /// The number of records in the previous segment.
    previous_segment_records: u64,
    /// The state of the search for segments that can be rewritten without the records already sent.
    thinning_search: thin::ThinningSearch,
    /// The size and age limits of individual endpoints' backlogs.
    endpoint_caps: endpoints::EndpointCaps,
    pub(crate) quota: Quota,
}

/// How many write buffers are kept.
const SPARE_BUFFERS_MAX: usize = 4;
/// After a failure, records are written again in steps of this size. If the disk has space for only
/// some of them, those are kept.
const REWRITE_STEP_BYTES: usize = 256 << 10;

impl ShardLog {
    /// Creates a WAL whose first segment is `next_segment`. Get that number from
    /// `recovery::next_segment`, so that nothing is appended to a previous run's segment. Older
    /// segments are added later by `adopt`.
    pub fn new(options: LogOptions, next_segment: u64) -> Self {
        let start = start_of(next_segment);
        let capped = endpoints::EndpointCaps::none(options.retention_bytes_max);
        Self {
            endpoint_caps: capped,
            quota: Quota::default(),
            options,
            encoder: Encoder::new(),
            pool: Rc::default(),
            open: None,
            next_segment,
            memory_only_position: None,
            rewrite_from: None,
            is_stalled: false,
            replaces: None,
            rewriting_bytes: 0,
            outbox: VecDeque::new(),
            outbox_bytes: 0,
            in_flight_writes: VecDeque::new(),
            in_flight_bytes: 0,
            tail: Tail::new(start),
            segments: Segments::unknown_below(next_segment),
            cursors: CursorSet::default(),
            low_water: Position::default(),
            kept_from: None,
            unread_from: None,
            written: start,
            synced: start,
            stats: LogStats::default(),
            buffers: Vec::new(),
            last_write_bytes: 0,
            previous_segment_records: 0,
            thinning_search: thin::ThinningSearch::default(),
        }
    }

    /// The pool that recycles the memory of records.
    pub fn pool(&self) -> &Rc<ScrapePool> {
        &self.pool
    }

    /// The memory used by the open segment's keyframes, the values that each target's later scrapes
    /// are delta-encoded against.
    pub fn keyframe_bytes(&self) -> usize {
        self.open.as_ref().map_or(0, |open| open.keyframe_bytes())
    }

    /// Frees all pooled memory.
    pub fn trim(&mut self) {
        self.pool().trim();
        self.buffers.clear();
    }

    /// Adds the segments and cursors that startup recovery found on disk. Existing cursors take
    /// precedence. Until this is called, records of previous runs cannot be read: lookups return
    /// `TailRead::Behind` and `DiskRead::NotYet`.
    pub fn adopt(&mut self, recovered: Recovered) {
        self.count_damage(&recovered.damage);
        let missing = recovered
            .missing
            .iter()
            .map(|(first, last)| last - first + 1);
        self.stats.segments_missing += missing.sum::<u64>();
        self.stats.cursor_slots_damaged += u64::from(recovered.cursor_slots_damaged);
        self.stats.repairs_failed += recovered.unrepaired.len() as u64;
        self.segments.adopt(recovered.segments);
        self.cursors.adopt(recovered.cursors);
    }

    /// Whether the segments and cursors found by startup recovery have been added with `adopt`.
    /// Until then, no cursor may be added or saved.
    pub fn adopted(&self) -> bool {
        self.segments.adopted()
    }

    /// Appends one scrape and returns its position.
    ///
    /// It is readable from memory at once. It survives a process crash once `written_end()` has
    /// passed it, and a power cut once `synced_end()` has.
    ///
    /// # Panics
    /// `BUG:` if the number of values differs from the layout's length.
    pub fn append(&mut self, scrape: Arc<Scrape>, now_ms: i64) -> Position {
        self.stats.records += 1;
        self.stats.samples +=
            u64::from(scrape.layout.len) + u64::from(crate::codec::record::stale_count(&scrape));
        let bytes = self.pending_bytes() + self.in_flight_bytes;
        let is_slow = bytes > self.options.pending_bytes_max.max(2 * self.rewriting_bytes);
        if self.memory_only_position.is_none() && is_slow {
            self.write_failed(WriteFailure::Slow);
        }
        self.stats.records_not_durable += u64::from(self.is_stalled && !self.suspended());
        let entry = self.place_record(scrape, now_ms);
        let position = entry.position;
        self.tail.push(entry);
        self.evict_from_tail(now_ms);
        position
    }

    /// Frees the state kept for a target that is no longer scraped (8 bytes per series). This is
    /// optional, because starting a new segment frees it anyway.
    pub fn forget_target(&mut self, target_id: Id) {
        if let Some(open) = &mut self.open {
            open.forget_target(target_id);
        }
        self.tail.forget_target(target_id);
    }

    // Methods for the senders, the tasks that read records and send them by remote write.

    /// The oldest readable position, at which new cursors start. This is safe for a new endpoint,
    /// which skips older records because they are not addressed to it. An endpoint whose cursor was
    /// lost misses nothing.
    pub fn begin(&self) -> Position {
        let disk = self.segments.begin();
        disk.map_or(self.tail.start(), |begin| begin.min(self.tail.start()))
    }

    /// The end of the WAL: after every existing record, and at or before the next record to be
    /// appended.
    pub fn end(&self) -> Position {
        match (&self.open, self.memory_only_position) {
            (Some(open), _) => Position::new(open.segment, open.end()),
            (None, Some(next)) => next,
            (None, None) => start_of(self.next_segment),
        }
    }

    /// The start of the records in memory.
    pub fn tail_start(&self) -> Position {
        self.tail.start()
    }

    /// The first in-memory record at or after `from`. Continue reading at that record's `end`.
    pub fn tail_after(&self, from: Position) -> TailRead<'_> {
        let from = self.place_of(from);
        if from < self.tail.start() {
            match self.segments.readable_from(from) {
                DiskRead::NotYet => return TailRead::Behind,
                DiskRead::Segment(found)
                    if from.max(start_of(found.segment)) < self.tail.start() =>
                {
                    return TailRead::Behind;
                }
                _ => {}
            }
        }
        match self.tail.first_from(from) {
            Some(entry) => TailRead::Entry(entry),
            None => TailRead::Empty,
        }
    }

    /// The segments on disk. A sender reads them when the records that it needs are no longer in
    /// memory.
    pub fn segments(&self) -> &Segments {
        &self.segments
    }

    /// The endpoints' cursors. The task that writes the WAL's files also saves them.
    pub fn cursors(&self) -> &CursorSet {
        &self.cursors
    }

    /// Mutable access to the endpoints' cursors (positions in the WAL).
    pub fn cursors_mut(&mut self) -> &mut CursorSet {
        &mut self.cursors
    }

    // Methods for the driver, the task that performs the WAL's file writes.

    /// The number of encoded bytes that have not yet been handed to the I/O task by `take_writes`.
    pub fn pending_bytes(&self) -> u64 {
        self.outbox_bytes
            + self
                .open
                .as_ref()
                .map_or(0, |open| open.pending_bytes() as u64)
    }

    /// Takes the pending file operations, in order. Closes the open segment if it is older than
    /// `segment_age_ms_max`.
    pub fn take_writes(&mut self, now_ms: i64) -> Vec<Write> {
        let mut writes = Vec::new();
        self.take_writes_into(now_ms, &mut writes);
        writes
    }

    /// Takes back a buffer whose bytes have been written, so that the WAL can reuse it.
    pub fn give_back(&mut self, bytes: Vec<u8>) {
        let small = (1..=BUFFER_BYTES_MAX).contains(&bytes.capacity());
        if small && self.buffers.len() < SPARE_BUFFERS_MAX {
            self.buffers.push(bytes);
        }
    }

    /// Appends the pending file operations to `writes`, like `take_writes` but without a new
    /// vector.
    pub fn take_writes_into(&mut self, now_ms: i64, writes: &mut Vec<Write>) {
        if let Some(open) = &self.open
            && now_ms.saturating_sub(open.created_ms) >= self.options.segment_age_ms_max
        {
            self.close();
        }
        self.flush_open();
        self.outbox_bytes = 0;
        let first = writes.len();
        writes.extend(self.outbox.drain(..));
        for write in &writes[first..] {
            if let Write::Bytes {
                segment,
                offset,
                bytes,
            } = write
            {
                let end = Position::new(*segment, offset + bytes.len() as u32);
                self.in_flight_writes.push_back((end, bytes.len() as u64));
                self.in_flight_bytes += bytes.len() as u64;
            }
        }
    }

    /// Records that all bytes before `end` are written to the file (page cache), so they are
    /// readable and survive a process crash.
    pub fn written(&mut self, end: Position) {
        while let Some((chunk_end, bytes)) = self.in_flight_writes.front()
            && *chunk_end <= end
        {
            self.in_flight_bytes -= bytes;
            self.stats.written_bytes += bytes;
            self.in_flight_writes.pop_front();
        }
        if self.in_flight_writes.is_empty() {
            self.rewriting_bytes = 0;
        }
        if !self.options.hold_until_synced {
            self.replaces.take_if(|(_, until)| *until <= end);
        }
        self.written = self.written.max(end);
        self.segments.update(end.segment, |info| {
            info.written = info.written.max(end.offset);
            if !info.open && info.written >= info.bytes {
                info.settled = true;
            }
        });
    }

    /// Records that all bytes before `end` are synced to disk.
    pub fn synced(&mut self, end: Position) {
        self.synced = self.synced.max(end);
        if self.options.hold_until_synced {
            self.replaces.take_if(|(_, until)| *until <= end);
        }
    }

    /// Suspends writing after a failure. Unwritten bytes are dropped. Until `resume` is called,
    /// records are kept only in memory and count as not durable. This may be called repeatedly.
    ///
    /// The caller may still sync earlier writes and report them, unless a sync has failed. After a
    /// failed sync, `written` and `synced` must not be called for existing segments.
    pub fn write_failed(&mut self, failure: WriteFailure) {
        match failure {
            WriteFailure::NoSpace => self.stats.failures_no_space += 1,
            WriteFailure::Sync => self.stats.failures_sync += 1,
            WriteFailure::Io => self.stats.failures_io += 1,
            WriteFailure::Slow => self.stats.failures_slow += 1,
        }
        // After a failed sync nobody knows which of the unsynced pages are on disk.
        let safe = match failure {
            WriteFailure::Sync => self.synced,
            _ => self.written,
        };
        let counted_from = self.rewrite_from.unwrap_or(self.end());
        let fresh = self.tail.iter_from(safe);
        let fresh = fresh.take_while(|entry| entry.position < counted_from);
        self.stats.records_not_durable += fresh.count() as u64;
        self.rewrite_from = Some(self.rewrite_from.map_or(safe, |before| before.min(safe)));
        self.segments.close_all();
        self.open = None;
        self.outbox.clear();
        self.outbox_bytes = 0;
        self.in_flight_writes.clear();
        self.in_flight_bytes = 0;
        self.enter_memory_only();
    }

    /// Records whether the disk has been unresponsive for a long time. That is reported as a
    /// failure, but the segment stays open, because the disk may only be busy.
    #[doc(hidden)]
    pub fn set_stalled(&mut self, is_stalled: bool) {
        self.stats.failures_slow += u64::from(is_stalled && !self.is_stalled);
        self.is_stalled = is_stalled;
    }

    /// See `set_stalled`.
    #[doc(hidden)]
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Whether writing is suspended after a disk failure: from `write_failed` until `resume`.
    pub fn suspended(&self) -> bool {
        self.memory_only_position.is_some()
    }

    /// An estimate of the bytes that must be written again when writing resumes after a disk
    /// failure.
    pub fn bytes_to_write_again(&self) -> u64 {
        self.rewrite_from
            .map_or(0, |from| self.tail.bytes_from(from))
    }

    /// Resumes writing in a new segment, starting with the records that may not have reached the
    /// disk. They get new positions, and the old ones stay valid until acknowledged. If the
    /// in-memory records are at their size limit, this takes a few tenths of a second.
    pub fn resume(&mut self, now_ms: i64) {
        let to = self.end();
        self.memory_only_position = None;
        self.quota.total(Measure::Unwritten, 0);
        let Some(safe) = self.rewrite_from.take() else {
            return;
        };
        let mut from = safe.max(self.tail.start());
        if let Some((before, _)) = self.replaces
            && safe <= start_of(before.until_segment)
            && self.tail.start() <= self.low_water.max(before.from)
        {
            // No header that names the previous range is known to be on disk, so this range takes
            // it in. That loses nothing, because each of its records is in memory or acknowledged.
            from = from.min(before.from);
        }
        self.segments.cut(from);
        let replaced = Replaced {
            from,
            until_segment: self.next_segment,
        };
        self.replaces = Some((replaced, start_of(u64::MAX)));
        let mut records = Vec::new();
        for entry in self.tail.split_off(from) {
            let again = self.place_record(entry.scrape, now_ms);
            records.push((entry.position, again.position));
            self.tail.push(again);
            if self
                .open
                .as_ref()
                .is_some_and(|open| open.pending_bytes() >= REWRITE_STEP_BYTES)
            {
                self.flush_open();
            }
        }
        self.stats.records_rewritten += records.len() as u64;
        self.rewriting_bytes = self.pending_bytes();
        let end = self.end();
        self.replaces = Some((replaced, end));
        self.cursors.apply_rewrite(Rewrite {
            from,
            to,
            records,
            end,
        });
    }

    /// The current position of a record, which differs from `position` if the record was rewritten
    /// after a disk failure.
    pub fn place_of(&self, position: Position) -> Position {
        self.cursors.current_position(position)
    }

    /// Writes the open segment's index and closes the segment. At shutdown, call this and then
    /// `take_writes` once more.
    pub fn close(&mut self) {
        let Some(mut open) = self.open.take() else {
            return;
        };
        let segment = open.segment;
        let data_end = open.end();
        self.previous_segment_records = open.index.records();
        open.finish(&mut self.encoder);
        let end = open.end();
        self.stats.overhead_bytes += u64::from(end - data_end);
        self.push_bytes(&mut open);
        self.outbox.push_back(Write::Close { segment });
        self.segments.update(segment, |info| {
            info.open = false;
            info.data_end = data_end;
            info.bytes = end;
        });
    }

    /// The end of the records written to files.
    pub fn written_end(&self) -> Position {
        self.written
    }

    /// What `written_end` will be after all pending writes, unless one fails.
    #[doc(hidden)]
    pub fn queued_end(&self) -> Position {
        let open = self.open.as_ref().map(|_| self.end());
        let closed = || {
            self.outbox.iter().rev().find_map(|write| match write {
                Write::Bytes {
                    segment,
                    offset,
                    bytes,
                } => Some(Position::new(*segment, offset + bytes.len() as u32)),
                _ => None,
            })
        };
        let taken = self.in_flight_writes.back().map(|(end, _)| *end);
        open.or_else(closed).or(taken).unwrap_or(self.written)
    }

    /// The end of the records synced to disk.
    pub fn synced_end(&self) -> Position {
        self.synced
    }

    /// The WAL's statistics since the process started.
    pub fn stats(&self) -> LogStats {
        LogStats {
            tail_records: self.tail.len() as u64,
            tail_bytes: self.tail.bytes(),
            segments: self.segments.count() as u64,
            segment_bytes: self.segments.bytes(),
            ..self.stats
        }
    }

    /// Continues the counters of the WAL that this one replaces.
    #[doc(hidden)]
    pub fn continue_stats(&mut self, stats: LogStats) {
        self.stats = stats;
    }

    /// Counts damaged ranges that recovery or a reader skipped.
    pub fn count_damage(&mut self, damage: &[Damage]) {
        for place in damage {
            self.stats.damaged_places += 1;
            self.stats.damage[place.kind as usize] += 1;
            self.stats.damaged_bytes += u64::from(place.to.saturating_sub(place.from));
        }
    }

    /// Counts one sync of a file.
    pub fn count_sync(&mut self, duration_us: u64) {
        self.stats.syncs += 1;
        self.stats.sync_us += duration_us;
        self.stats.sync_us_max = self.stats.sync_us_max.max(duration_us);
    }
}
