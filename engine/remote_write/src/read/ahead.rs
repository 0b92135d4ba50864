//! Holds the records that a queue has read ahead in a backlog, grouped by target, so that a series'
//! samples of several scrapes can be sent under one copy of its labels.
//!
//! For a record in a file, only its `Outline` (a summary without series and values) is kept here.
//! The rest is read when its group is sent, so the memory needed grows with the number of scrapes
//! and not with their size.
//!
//! Groups are sent in the order of their first records. So each target's records stay in order, and
//! no record here is older than the first group.

use super::source::{LogSource, Next};
use ahash::AHashMap;
use ringscrape_wal::definition::{Id, Run};
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;
use std::sync::Arc;

/// The memory for the records and their labels.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a record besides its values and labels.
const RECORD_BYTES: usize = 256;
/// The size in the WAL of the records that are read ahead. They are read a second time, which
/// should be from the page cache, and after a restart they may be sent again.
const WAL_BYTES_MAX: u64 = 16 << 20;
/// How far one target may get ahead of another. A receiver refuses samples that are much older than
/// the newest that it has of any series; in Prometheus, by an hour.
const SPAN_MS_MAX: i64 = 5 * 60_000;
/// More records in a group would save next to nothing.
const RECORDS_MAX: usize = 32;

#[derive(Debug)]
struct Record {
    outline: Outline,
    /// `None` until it has been read.
    scrape: Option<Arc<Scrape>>,
    /// How many of its samples are in batches, if it is too large for one.
    samples_taken: u32,
}

/// Consecutive records of one target. If there are several, they can be merged.
#[derive(Debug)]
struct Group {
    target: u64,
    records: VecDeque<Record>,
    /// No record of this or a later group is before this position.
    oldest_position: Position,
    /// The value of `ReadAhead::wal_bytes` before the group's first record was added.
    wal_bytes: u64,
    samples: u64,
    /// The blocks that its records keep alive.
    blocks: Vec<Id>,
    /// The memory of its records when they were added, without the blocks.
    bytes: usize,
    /// Whether no more records are added.
    is_closed: bool,
}

/// A block that groups keep alive.
#[derive(Debug)]
struct BlockUse {
    /// The number of groups' entries for it in `Group::blocks`.
    uses: usize,
    /// The number of the group that has listed it last.
    group: Option<usize>,
    bytes: usize,
}

/// The groups, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    groups: VecDeque<Group>,
    /// The number of groups that have been removed, which is also the serial number of the first
    /// one.
    removed_groups: usize,
    /// The number of each target's latest group, by target key.
    latest_groups: AHashMap<u64, usize>,
    blocks: AHashMap<Id, BlockUse>,
    bytes: usize,
    /// The size in the WAL of all records so far.
    wal_bytes: u64,
    newest_ms: i64,
    /// Whether the WAL reader may still hold files and caches from reading outlined records.
    has_read_outlined: bool,
}

impl ReadAhead {
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// No record here is before this position.
    pub(crate) fn oldest_position(&self) -> Option<Position> {
        self.groups.front().map(|group| group.oldest_position)
    }

    /// The time of the first group's first record.
    pub(crate) fn oldest_ms(&self) -> Option<i64> {
        Some(self.groups.front()?.records.front()?.outline.timestamp_ms)
    }

    /// The records of the first group, as far as they have been read.
    pub(crate) fn first_group(&self) -> Vec<Entry> {
        let records = self.groups.iter().take(1).flat_map(|group| &group.records);
        Vec::from_iter(records.map_while(|record| {
            Some(Entry {
                position: record.outline.position,
                end: record.outline.end,
                scrape: record.scrape.clone()?,
            })
        }))
    }

    /// How many samples of the first record are in batches.
    pub(crate) fn first_samples_taken(&self) -> u32 {
        let first = self.groups.front().and_then(|group| group.records.front());
        first.map_or(0, |record| record.samples_taken)
    }

    pub(crate) fn set_first_samples_taken(&mut self, taken: u32) {
        if let Some(first) = self
            .groups
            .front_mut()
            .and_then(|group| group.records.front_mut())
        {
            first.samples_taken = taken;
        }
    }

    /// Whether the first group should be sent before more is read.
    pub(crate) fn is_due(&self) -> bool {
        let is_far = |oldest_ms: i64| self.newest_ms.saturating_sub(oldest_ms) >= SPAN_MS_MAX;
        self.groups.front().is_some_and(|group| {
            group.is_closed
                || self.wal_bytes - group.wal_bytes >= WAL_BYTES_MAX
                || self.bytes >= BYTES_MAX
                || self.oldest_ms().is_some_and(is_far)
        })
    }

    /// Adds the WAL's next record, with its scrape if that has been read. A group has at most
    /// `samples_max` samples, unless it has only one record. `exemplars` says if they are sent.
    pub(crate) fn push(
        &mut self,
        outline: Outline,
        scrape: Option<Arc<Scrape>>,
        samples_max: u32,
        exemplars: bool,
    ) {
        let record = Record {
            outline,
            scrape,
            samples_taken: 0,
        };
        self.push_record(record, samples_max, exemplars);
    }

    fn push_record(&mut self, record: Record, samples_max: u32, exemplars: bool) {
        let outline = &record.outline;
        let scrape = &record.scrape;
        let target = outline.target.key;
        let can_merge = is_mergeable(outline, exemplars);
        let samples = u64::from(outline.samples);
        let has_capacity = |group: &Group| group.samples + samples <= samples_max.into();
        let latest = self.latest_groups.get(&target).copied().filter(|latest| {
            let group = &mut self.groups[latest - self.removed_groups];
            let is_next = group
                .records
                .back()
                .is_some_and(|last| can_follow(&last.outline, outline));
            let is_near = group.records.front().is_some_and(|first| {
                outline
                    .timestamp_ms
                    .saturating_sub(first.outline.timestamp_ms)
                    <= SPAN_MS_MAX
            });
            group.is_closed |= !(can_merge && is_next && is_near && has_capacity(group));
            !group.is_closed
        });
        let number = latest.unwrap_or_else(|| self.begin_group(target, outline.position));
        let bytes = scrape
            .as_ref()
            .map_or(RECORD_BYTES, |scrape| self.count_blocks(scrape, number));
        self.bytes += bytes;
        self.wal_bytes += u64::from(outline.end.offset.saturating_sub(outline.position.offset));
        self.newest_ms = outline.timestamp_ms;
        let group = &mut self.groups[number - self.removed_groups];
        group.bytes += bytes;
        group.samples += samples;
        group.records.push_back(record);
        group.is_closed = !can_merge || group.records.len() >= RECORDS_MAX || !has_capacity(group);
    }

    /// Counts the blocks that the next scrape of group `number` keeps alive. Returns the scrape's
    /// memory without them.
    fn count_blocks(&mut self, scrape: &Scrape, number: usize) -> usize {
        let group = &mut self.groups[number - self.removed_groups];
        let last = group.records.back().and_then(|last| last.scrape.as_ref());
        let runs = match last.is_some_and(|last| last.layout.id == scrape.layout.id) {
            true => &[],
            false => &*scrape.layout.runs,
        };
        for Run { block, .. } in runs.iter().chain(&scrape.stale) {
            let kept = self.blocks.entry(block.id).or_insert_with(|| {
                let bytes = block.labels.memory_bytes();
                self.bytes += bytes;
                BlockUse {
                    uses: 0,
                    group: None,
                    bytes,
                }
            });
            if kept.group.replace(number) != Some(number) {
                kept.uses += 1;
                group.blocks.push(block.id);
            }
        }
        record_bytes(scrape) + size_of_val(runs) + size_of_val(&*scrape.stale)
    }

    /// Adds an empty group, and returns its number.
    fn begin_group(&mut self, target: u64, oldest_position: Position) -> usize {
        let number = self.removed_groups + self.groups.len();
        self.latest_groups.insert(target, number);
        self.groups.push_back(Group {
            target,
            records: VecDeque::new(),
            oldest_position,
            wal_bytes: self.wal_bytes,
            samples: 0,
            blocks: Vec::new(),
            bytes: 0,
            is_closed: false,
        });
        number
    }

    /// Reads those records of the first group that are only outlined. Returns false if some cannot
    /// be read yet.
    ///
    /// Records that are damaged or have been deleted are removed, and the WAL counts them. This may
    /// leave the group empty.
    pub(crate) fn read_first(&mut self, source: &mut impl LogSource) -> bool {
        let Some(group) = self.groups.front_mut() else {
            return true;
        };
        let is_grouped = group.records.len() > 1;
        let mut is_pending = false;
        if group
            .records
            .get(1)
            .is_some_and(|second| second.scrape.is_none())
            && let first = &mut group.records[0]
            && first.scrape.is_some()
            && first.samples_taken == 0
        {
            // The first record started the backlog and was read in full. Read it again, because its
            // series only merge with the others' if they come from the same reader.
            self.has_read_outlined = true;
            match source.read_outlined(&first.outline, true) {
                Some(Next::Record(read)) => first.scrape = Some(read.scrape),
                Some(Next::Pending) => return false,
                _ => {}
            }
        }
        group.records.retain_mut(
            |Record {
                 outline, scrape, ..
             }| {
                if is_pending || scrape.is_some() {
                    return true;
                }
                self.has_read_outlined = true;
                let (read, position) = match source.read_outlined(outline, is_grouped) {
                    Some(read) => (read, outline.position),
                    // An ordinary read finds a record that has moved, and reports errors.
                    None => (
                        source.next(outline.position),
                        source.place_of(outline.position),
                    ),
                };
                match read {
                    Next::Record(read) if read.position == position => *scrape = Some(read.scrape),
                    other => is_pending = matches!(other, Next::Pending),
                }
                is_pending || scrape.is_some()
            },
        );
        !is_pending
    }

    /// Removes the first `count` records of the first group, and the group if no more are left.
    pub(crate) fn pop(&mut self, count: usize) {
        if let Some(group) = self.groups.front_mut() {
            group.is_closed = true;
            group.records.drain(..count);
        }
        let Some(group) = self.groups.pop_front_if(|group| group.records.is_empty()) else {
            return;
        };
        if self.latest_groups.get(&group.target) == Some(&self.removed_groups) {
            self.latest_groups.remove(&group.target);
        }
        self.removed_groups += 1;
        self.bytes -= group.bytes;
        for id in group.blocks {
            if let Some(kept) = self.blocks.get_mut(&id) {
                kept.uses -= 1;
                if kept.uses == 0 {
                    self.bytes -= kept.bytes;
                    self.blocks.remove(&id);
                }
            }
        }
        if self.groups.is_empty() {
            debug_assert_eq!(self.bytes, 0);
            self.clear();
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self {
            has_read_outlined: self.has_read_outlined,
            ..Self::default()
        };
    }

    /// Frees what `source` keeps for reading groups. Call it when the backlog has ended.
    pub(crate) fn release_reader(&mut self, source: &mut impl LogSource) {
        if std::mem::take(&mut self.has_read_outlined) {
            source.close_outlined();
        }
    }

    /// Removes the records before `until`, and returns each with the number of its samples that
    /// are in batches.
    pub(crate) fn remove_before(
        &mut self,
        until: Position,
        samples_max: u32,
        exemplars: bool,
    ) -> Vec<(Outline, u32)> {
        if self
            .oldest_position()
            .is_none_or(|oldest_position| oldest_position >= until)
        {
            return Vec::new();
        }
        let groups = std::mem::take(&mut self.groups).into_iter();
        self.clear();
        let records = groups.flat_map(|group| group.records);
        let (lost, mut rest): (Vec<Record>, Vec<Record>) =
            records.partition(|record| record.outline.position < until);
        rest.sort_unstable_by_key(|record| record.outline.position);
        for record in rest {
            self.push_record(record, samples_max, exemplars);
        }
        Vec::from_iter(
            lost.into_iter()
                .map(|record| (record.outline, record.samples_taken)),
        )
    }
}

/// Whether a record has nothing to send but floats and staleness markers with the scrape's time.
pub(crate) fn is_mergeable(record: &Outline, exemplars: bool) -> bool {
    record.is_plain && !(record.has_exemplars && exemplars)
}

/// Whether `next` is a later scrape of the same target for the same endpoints. A group stays within
/// one segment, so that it is read from one file.
fn can_follow(last: &Outline, next: &Outline) -> bool {
    last.position.segment == next.position.segment
        && (last.target.id == next.target.id || last.target.labels == next.target.labels)
        && last.route.endpoints == next.route.endpoints
        && last.timestamp_ms < next.timestamp_ms
}

pub(crate) fn record_bytes(scrape: &Scrape) -> usize {
    let sides = scrape.sides.as_deref().map_or(0, |sides| {
        let histograms = sides.histograms.iter().map(|side| 32 + side.bytes.len());
        16 * (sides.timestamps.len() + sides.start_timestamps.len())
            + 128 * sides.exemplars.len()
            + histograms.sum::<usize>()
    });
    RECORD_BYTES + size_of_val(&*scrape.values) + sides
}
