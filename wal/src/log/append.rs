//! Adds a scrape to the open segment, or keeps it only in memory while the disk is failing.

use super::{ShardLog, Write};
use crate::quota::Measure;
use crate::scrape::{Position, Scrape};
use crate::segment::header::SegmentHeader;
use crate::segment::writer::SegmentWriter;
use crate::segments::{OnDisk, SegmentInfo, start_of};
use crate::tail::Entry;
use std::sync::Arc;

/// The upper bound on the `segment_bytes_max` option. It leaves space in the 32-bit offsets for one
/// more scrape and the definitions, such as labels, that it refers to.
const SEGMENT_BYTES_MAX: u32 = 2 << 30;
/// Write buffers larger than this are not reused.
pub(super) const BUFFER_BYTES_MAX: usize = 4 << 20;
/// Records that are only in memory have no file offset, so each gets a position this many bytes
/// after the previous one.
const MEMORY_ONLY_STEP: u32 = 16;

impl ShardLog {
    /// Appends the scrape to the open segment if possible, and returns it with its position.
    pub(super) fn place_record(&mut self, scrape: Arc<Scrape>, now_ms: i64) -> Entry {
        if self.memory_only_position.is_some() {
            return self.keep_in_memory(scrape);
        }
        let segment = self.open_segment(now_ms);
        let Some(open) = &mut self.open else {
            return self.keep_in_memory(scrape);
        };
        let keyframe_every = self.options.keyframe_every;
        let appended = open.append(&mut self.encoder, &scrape, keyframe_every);
        let end = open.end();
        let records = open.index.records();
        let samples = open.index.samples();
        let timestamp_ms_max = open.index.timestamp_ms_max();
        let running = open.incremental_bytes;
        let fixed = open.fixed_bytes;
        let full = appended.is_none()
            || open.has_mostly_removed_targets()
            || end >= self.options.segment_bytes_max.min(SEGMENT_BYTES_MAX)
            || (end >= self.options.segment_bytes_min
                && running >= fixed * u64::from(self.options.definition_ratio))
            // Size limits are enforced by deleting whole segments, so several segments must fit
            // within the smallest limit.
            || (u64::from(end) >= self.endpoint_caps.segment_bytes(self.quota.writers)
                && running >= fixed);
        self.segments.update(segment, |info| {
            info.bytes = end;
            info.data_end = end;
            info.records = records;
            info.samples = samples;
            info.timestamp_ms_max = timestamp_ms_max;
        });
        if full {
            self.close();
        }
        let Some(appended) = appended else {
            // The record is too large for the format. It stays in memory only, at a position
            // between two segments.
            self.enter_memory_only();
            let entry = self.keep_in_memory(scrape);
            self.memory_only_position = None;
            return entry;
        };
        self.stats.keyframes += u64::from(appended.keyframe);
        self.stats.definition_bytes += u64::from(appended.definition_bytes);
        self.stats.record_bytes += u64::from(appended.end - appended.offset);
        Entry {
            position: Position::new(segment, appended.offset),
            end: Position::new(segment, appended.end),
            scrape,
        }
    }

    /// Returns the number of the open segment, starting a new one if none is open.
    fn open_segment(&mut self, now_ms: i64) -> u64 {
        if let Some(open) = &self.open {
            return open.segment;
        }
        let segment = self.next_segment;
        self.next_segment += 1;
        let header = SegmentHeader {
            segment,
            salt: self.options.salt,
            created_ms: now_ms,
            replaces: self.replaces.map(|(replaced, _)| replaced),
            map_bytes: 0,
        };
        let open = SegmentWriter::new(header, self.buffer(), self.previous_segment_records);
        self.outbox.push_back(Write::Create { segment });
        self.tail.forget_layouts();
        self.stats.segments_created += 1;
        self.stats.overhead_bytes += u64::from(open.end());
        self.segments.insert(SegmentInfo {
            segment,
            bytes: open.end(),
            data_end: open.end(),
            written: 0,
            open: true,
            settled: false,
            records: 0,
            samples: 0,
            timestamp_ms_max: i64::MIN,
            created_ms: now_ms,
        });
        self.open = Some(open);
        segment
    }

    pub(super) fn enter_memory_only(&mut self) {
        if self.memory_only_position.is_none() {
            self.memory_only_position = Some(start_of(self.next_segment));
            self.next_segment += 1;
        }
    }

    fn keep_in_memory(&mut self, scrape: Arc<Scrape>) -> Entry {
        self.stats.records_not_durable += 1;
        let position = self.end();
        let end = match position.offset.checked_add(MEMORY_ONLY_STEP) {
            Some(offset) => Position::new(position.segment, offset),
            None => {
                self.next_segment += 1;
                start_of(self.next_segment - 1)
            }
        };
        self.memory_only_position = Some(end);
        Entry {
            position,
            end,
            scrape,
        }
    }

    /// Evicts the oldest records from memory while they take more than `tail_bytes_max` bytes.
    /// Records already written can still be read from disk, those that could not be written count
    /// as lost, and those being written are kept. Written records are also evicted by age, so that
    /// a receiver's outage costs no memory.
    pub(super) fn evict_from_tail(&mut self, now_ms: i64) {
        let oldest_ms = now_ms.saturating_sub(self.options.tail_age_ms_max);
        while self.tail.len() > 1 {
            let Some(front) = self.tail.front() else {
                return;
            };
            let is_over = self.is_tail_over_limit();
            let is_old = front.scrape.timestamp_ms < oldest_ms
                && self.tail.bytes() > self.options.tail_bytes_min;
            match self.segments.disk_status(front.end) {
                _ if !is_over && !is_old => return,
                OnDisk::No if !is_over => return,
                OnDisk::NotYet => return,
                OnDisk::Yes
                    if self.options.hold_until_synced
                        && front.end > self.synced
                        && self.tail.bytes() / 2 <= self.options.tail_bytes_max =>
                {
                    return;
                }
                OnDisk::Yes => {
                    if let Some(entry) = self.tail.pop_front() {
                        self.pool().give(entry.scrape);
                    }
                }
                OnDisk::No => {
                    if let Some(entry) = self.tail.pop_front() {
                        self.stats.samples_dropped_not_durable +=
                            u64::from(entry.scrape.layout.len)
                                + u64::from(crate::codec::record::stale_count(&entry.scrape));
                    }
                }
            }
        }
    }

    /// While the disk fails, a WAL may also use the memory that the other WALs do not use.
    fn is_tail_over_limit(&self) -> bool {
        let bytes = self.tail.bytes();
        let bytes_max = self.options.tail_bytes_max;
        let all_max = bytes_max.saturating_mul(self.quota.writers);
        let may_borrow = self.suspended() && self.quota.total(Measure::Unwritten, bytes) <= all_max;
        bytes > bytes_max && !may_borrow
    }

    /// Sets whether consecutive samples in later records may share one explicit timestamp (record
    /// version 3). It is off at first, because releases up to commit `f3ba5ddf` could not adopt
    /// such a WAL.
    #[doc(hidden)]
    pub fn share_timestamps(&mut self, shares: bool) {
        self.encoder.share_timestamps(shares);
    }

    /// Frees spare memory that a burst, new targets or a segment's index have left, and returns
    /// its size. Call it every few seconds.
    #[doc(hidden)]
    pub fn shrink(&mut self) -> usize {
        self.pool.shrink() + self.encoder.shrink()
    }

    /// An empty buffer, sized a little above the last write.
    fn buffer(&mut self) -> Vec<u8> {
        match self.buffers.pop() {
            Some(buffer) => buffer,
            None => {
                let bytes = self.last_write_bytes + self.last_write_bytes / 2;
                Vec::with_capacity(bytes.min(BUFFER_BYTES_MAX))
            }
        }
    }

    pub(super) fn flush_open(&mut self) {
        if let Some(mut open) = self.open.take() {
            self.push_bytes(&mut open);
            self.open = Some(open);
        }
    }

    pub(super) fn push_bytes(&mut self, open: &mut SegmentWriter) {
        if open.pending_bytes() == 0 {
            return;
        }
        self.last_write_bytes = open.pending_bytes();
        let (offset, bytes) = open.take(self.buffer());
        self.outbox_bytes += bytes.len() as u64;
        self.outbox.push_back(Write::Bytes {
            segment: open.segment,
            offset,
            bytes,
        });
    }
}
