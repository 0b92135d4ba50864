//! Tracks the segments of a directory, how far each can be read, and which can be deleted.

use crate::format::FRAMES_START;
use crate::quota::{Measure, Quota};
use crate::scrape::Position;
use crate::segment::header::Replaced;
use std::collections::BTreeMap;

/// The part of a segment that can be read now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Readable {
    /// Sequence number of the segment.
    pub segment: u64,
    /// End of what can be read, in bytes: no record begins at or after it.
    pub end_offset: u32,
    /// Where to continue after `end_offset`: the start of the next segment, or `end_offset` itself
    /// if this segment is still being written.
    pub next: Position,
}

/// What a reader finds on disk at or after a position, as returned by [`Segments::readable_from`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskRead {
    /// Read this segment: from the requested offset if it is the requested segment, otherwise from
    /// its start.
    Segment(Readable),
    /// No later record is on disk. Continue with the records in memory.
    Nothing,
    /// Startup recovery has not yet loaded the segments of previous runs. Ask again later.
    NotYet,
}

/// Why a segment is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeletionCause {
    /// Every endpoint has acknowledged it.
    Acknowledged,
    /// The WAL exceeds its size limit.
    RetentionBytes,
    /// The segment exceeds the WAL's age limit.
    RetentionAge,
}

/// A segment that was removed from `Segments` and whose file must be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// Sequence number of the segment.
    pub segment: u64,
    /// Why the segment is deleted.
    pub cause: DeletionCause,
    /// The segment's total number of samples (values and staleness markers), including values that
    /// are marked as not to be sent.
    pub samples: u64,
    /// The range of offsets that is lost, being neither acknowledged nor in memory. Count it with
    /// `recovery::samples_between` before deleting the file.
    pub lost: Option<(u32, u32)>,
}

/// Whether a record can be read from its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDisk {
    Yes,
    /// The record is still being written.
    NotYet,
    /// The record will never be written.
    No,
}

/// One segment of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The segment's sequence number.
    pub segment: u64,
    /// The file's size, including pending writes. If the segment was rewritten without the records
    /// already sent, its record offsets may exceed this.
    pub bytes: u32,
    /// The offset at which the segment's records end.
    pub data_end: u32,
    /// The end of the bytes written so far.
    pub written: u32,
    /// True while records may still be added.
    pub open: bool,
    /// Whether the segment is closed and has no writes pending, so that it may be deleted.
    pub settled: bool,
    /// The number of records.
    pub records: u64,
    /// The number of values and staleness markers.
    pub samples: u64,
    /// Latest time of a record, milliseconds since the Unix epoch; `i64::MIN` without records.
    pub timestamp_ms_max: i64,
    /// When the segment was created, in milliseconds since the Unix epoch.
    pub created_ms: i64,
}

impl SegmentInfo {
    fn readable_end(&self) -> u32 {
        self.written.min(self.data_end)
    }

    fn readable(&self) -> Readable {
        let end_offset = self.readable_end();
        let grows = !self.settled && (self.open || self.written < self.data_end);
        Readable {
            segment: self.segment,
            end_offset,
            next: if grows {
                Position::new(self.segment, end_offset)
            } else {
                start_of(self.segment + 1)
            },
        }
    }
}

/// The ranges of positions whose records earlier runs wrote again after a disk failure. Only such a
/// run itself knew the new position of each record.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct EarlierRewrites {
    /// Each range with the last segment that may hold copies of its records, oldest first.
    ranges: Vec<(Replaced, u64)>,
}

impl EarlierRewrites {
    /// Adds a range that the header of `segment` names. Segments must be added in order.
    pub(crate) fn add(&mut self, replaced: Replaced, segment: u64) {
        self.ranges.pop_if(|(last, _)| *last == replaced);
        self.ranges.push((replaced, segment));
    }

    /// A position before which all copies lie.
    pub fn end(&self) -> Position {
        let last = self.ranges.last();
        last.map_or_default(|(_, segment)| start_of(segment.saturating_add(1)))
    }

    /// A position before which all records now lie that once lay before `position`.
    pub fn end_of_copies(&self, position: Position) -> Position {
        let mut end = position;
        for (replaced, segment) in &self.ranges {
            if replaced.from < end && end < start_of(replaced.until_segment) {
                end = end.max(start_of(segment.saturating_add(1)));
            }
        }
        end
    }
}

/// The segments of one directory.
#[derive(Debug, Default)]
pub struct Segments {
    by_number: BTreeMap<u64, SegmentInfo>,
    bytes: u64,
    /// Segments below this number are unknown until recovery finishes.
    unknown_below: u64,
    /// The segment that must not be deleted while its file is replaced.
    held: Option<u64>,
    /// Whether the caller watches for segment files deleted by other programs. See
    /// `ShardLog::set_watched`.
    pub(crate) is_watched: bool,
    pub(crate) rewrites: EarlierRewrites,
}

impl Segments {
    /// An empty set in which the segments below `first` count as unknown until recovery finishes.
    pub(crate) fn unknown_below(first: u64) -> Self {
        Self {
            unknown_below: first,
            ..Self::default()
        }
    }

    /// The first segment that has something to read at or after `from`.
    pub fn readable_from(&self, from: Position) -> DiskRead {
        if from.segment < self.unknown_below {
            return DiskRead::NotYet;
        }
        for info in self.iter_from(from.segment) {
            let start = if info.segment == from.segment {
                from.offset.max(FRAMES_START)
            } else {
                FRAMES_START
            };
            if start < info.readable_end() {
                return DiskRead::Segment(info.readable());
            }
        }
        DiskRead::Nothing
    }

    /// All segments, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &SegmentInfo> {
        self.by_number.values()
    }

    /// The segments from this number on.
    pub(crate) fn iter_from(&self, segment: u64) -> impl Iterator<Item = &SegmentInfo> {
        self.by_number.range(segment..).map(|(_, info)| info)
    }

    /// The rewrites that recovery has found.
    #[doc(hidden)]
    pub fn earlier_rewrites(&self) -> &EarlierRewrites {
        &self.rewrites
    }

    /// Bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Number of segments.
    pub fn count(&self) -> usize {
        self.by_number.len()
    }

    /// The start of the oldest segment.
    pub fn begin(&self) -> Option<Position> {
        self.by_number.keys().next().map(|first| start_of(*first))
    }

    pub(crate) fn insert(&mut self, info: SegmentInfo) {
        self.bytes += u64::from(info.bytes);
        if let Some(before) = self.by_number.insert(info.segment, info) {
            self.bytes -= u64::from(before.bytes);
        }
    }

    /// Adds the segments that recovery found.
    pub(crate) fn adopt(&mut self, found: Segments) {
        for info in found.by_number.into_values() {
            if !self.by_number.contains_key(&info.segment) {
                self.insert(info);
            }
        }
        self.rewrites = found.rewrites;
        self.unknown_below = 0;
    }

    /// Marks all segments as closed and ending at their last written byte, after a disk failure
    /// made the WAL drop its pending writes.
    pub(crate) fn close_all(&mut self) {
        for info in self.by_number.values_mut().filter(|info| !info.settled) {
            info.open = false;
            info.settled = true;
            info.data_end = info.data_end.min(info.written);
            self.bytes -= u64::from(info.bytes - info.written.min(info.bytes));
            info.bytes = info.bytes.min(info.written);
        }
    }

    /// Makes the records at and after `from` invisible to readers, because they are being written
    /// again to a new segment after a disk failure.
    pub(crate) fn cut(&mut self, from: Position) {
        for (segment, info) in self.by_number.range_mut(from.segment..) {
            let end = if *segment == from.segment {
                from.offset
            } else {
                0
            };
            info.data_end = info.data_end.min(end.max(FRAMES_START));
        }
    }

    pub(crate) fn adopted(&self) -> bool {
        self.unknown_below == 0
    }

    /// Edits a segment and keeps the total size up to date.
    pub(crate) fn update(&mut self, segment: u64, change: impl FnOnce(&mut SegmentInfo)) {
        if let Some(info) = self.by_number.get_mut(&segment) {
            self.bytes -= u64::from(info.bytes);
            change(info);
            self.bytes += u64::from(info.bytes);
        }
    }

    /// Whether the record that ends at `end` can be read from disk.
    pub(crate) fn disk_status(&self, end: Position) -> OnDisk {
        match self.by_number.get(&end.segment) {
            Some(info) if end.offset <= info.written => OnDisk::Yes,
            Some(info) if !info.settled => OnDisk::NotYet,
            _ => OnDisk::No,
        }
    }

    /// The total size of the segments that a cursor at `low_water` keeps from being deleted, and
    /// the newest timestamp in the oldest of them.
    pub(crate) fn held(&self, low_water: Position) -> (u64, Option<i64>) {
        let mut bytes = 0;
        let mut oldest_ms = None;
        for info in self.iter_from(low_water.segment) {
            let is_first = info.segment == low_water.segment;
            if is_first && info.data_end <= low_water.offset {
                continue;
            }
            // If the cursor is in the open segment, leave out the part that it has acknowledged. A
            // closed segment counts in full.
            let acknowledged = match is_first && info.open {
                true => u64::from(low_water.offset),
                false => 0,
            };
            bytes += u64::from(info.bytes).saturating_sub(acknowledged);
            oldest_ms = oldest_ms.or(Some(info.last_ms()));
        }
        (bytes, oldest_ms)
    }

    /// Removes the closed, fully written segments that end at or before `low_water`.
    pub(crate) fn release(&mut self, low_water: Position) -> Vec<Deletion> {
        let done: Vec<u64> = self
            .by_number
            .range(..=low_water.segment)
            .map(|(_, info)| info)
            .filter(|info| {
                info.settled
                    && self.held != Some(info.segment)
                    && (info.segment < low_water.segment || info.data_end <= low_water.offset)
            })
            .map(|info| info.segment)
            .collect();
        done.into_iter()
            .filter_map(|segment| self.remove(segment))
            .map(|info| Deletion {
                segment: info.segment,
                cause: DeletionCause::Acknowledged,
                samples: info.samples,
                lost: None,
            })
            .collect()
    }

    /// This WAL's share of the size limit `bytes_max`, which applies to all WALs of `quota`
    /// together.
    pub(crate) fn allowance(&self, quota: &Quota, bytes_max: u64) -> u64 {
        let settled = self.iter().take_while(|info| info.settled);
        let sizes = settled.map(|info| (info.last_ms(), info.bytes.into()));
        quota.allowance(Measure::Disk, self.bytes, sizes.collect(), bytes_max)
    }

    /// Removes the oldest closed, fully written segments until the WAL is within its size and age
    /// limits. Removed records between `low_water` and `tail_start`, the first record in memory,
    /// are reported as lost.
    pub(crate) fn retain(
        &mut self,
        bytes_max: Option<u64>,
        oldest_ms: Option<i64>,
        low_water: Position,
        tail_start: Position,
    ) -> Vec<Deletion> {
        let mut deletions = Vec::new();
        while let Some(info) = self.by_number.values().next() {
            let cause = if bytes_max.is_some_and(|max| self.bytes > max) {
                DeletionCause::RetentionBytes
            } else if oldest_ms.is_some_and(|oldest| info.last_ms() < oldest) {
                DeletionCause::RetentionAge
            } else {
                break;
            };
            if !info.settled || self.held == Some(info.segment) {
                break;
            }
            let info = *info;
            self.remove(info.segment);
            deletions.push(Deletion {
                segment: info.segment,
                cause,
                samples: info.samples,
                lost: lost_range(&info, low_water, tail_start),
            });
        }
        deletions
    }

    /// Protects a segment from deletion until `let_go`. Returns false if the segment does not
    /// exist.
    pub(crate) fn pin(&mut self, segment: u64) -> bool {
        let is_there = self.by_number.contains_key(&segment);
        self.held = is_there.then_some(segment);
        is_there
    }

    /// Allows the segment protected by `hold` to be deleted again.
    pub(crate) fn unpin(&mut self) {
        self.held = None;
    }

    pub(crate) fn remove(&mut self, segment: u64) -> Option<SegmentInfo> {
        let info = self.by_number.remove(&segment)?;
        self.bytes -= u64::from(info.bytes);
        Some(info)
    }
}

impl SegmentInfo {
    /// Roughly when the segment's newest record was appended (milliseconds since the Unix epoch).
    pub(crate) fn last_ms(&self) -> i64 {
        self.timestamp_ms_max.max(self.created_ms)
    }
}

/// The offsets of the records that are neither acknowledged nor in memory.
pub(crate) fn lost_range(
    info: &SegmentInfo,
    low_water: Position,
    tail_start: Position,
) -> Option<(u32, u32)> {
    let from = low_water.max(start_of(info.segment));
    let to = tail_start.min(Position::new(info.segment, info.readable_end()));
    (from < to && to.segment == info.segment).then_some((from.offset, to.offset))
}

/// Where a segment begins.
pub(crate) fn start_of(segment: u64) -> Position {
    Position { segment, offset: 0 }
}
