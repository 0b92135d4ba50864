//! Holds the records that a queue has read ahead in a backlog, grouped by target, so that a series'
//! samples of several scrapes can be sent under one copy of its labels.
//!
//! Groups leave in the order of their first records. So each target's records stay in order, and no
//! record here is older than the first group.

use crate::encode::merged::is_mergeable;
use ahash::AHashMap;
use ringscrape_wal::definition::Id;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;
use std::sync::Arc;

/// The memory for the records' values and labels.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a record besides these.
const RECORD_BYTES: usize = 256;
/// How far one target may get ahead of another. A receiver refuses samples that are much older than
/// the newest that it has of any series; in Prometheus, by an hour.
const SPAN_MS_MAX: i64 = 5 * 60_000;
/// More records in a group would save next to nothing.
const RECORDS_MAX: usize = 32;

/// Consecutive records of one target. If there are several, they can be merged.
#[derive(Debug)]
pub(crate) struct Group {
    records: VecDeque<Entry>,
    /// No record of this or a later group is before this position.
    since: Position,
    /// Whether no more records are added.
    is_closed: bool,
}

/// The groups, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    groups: VecDeque<Group>,
    /// The number of groups that have left, which is the number of the first one.
    left: usize,
    /// The number of each target's latest group, by target key.
    latest: AHashMap<u64, usize>,
    /// For each block that groups keep alive: the number of their runs in it, and its bytes.
    blocks: AHashMap<Id, (usize, usize)>,
    bytes: usize,
    newest_ms: i64,
}

impl ReadAhead {
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// No record here is before this position.
    pub(crate) fn since(&self) -> Option<Position> {
        self.groups.front().map(|group| group.since)
    }

    /// The time of the first group's first record.
    pub(crate) fn oldest_ms(&self) -> Option<i64> {
        Some(self.first().next()?.scrape.timestamp_ms)
    }

    /// The records of the first group.
    pub(crate) fn first(&self) -> impl Iterator<Item = &Entry> {
        self.groups.iter().take(1).flat_map(|group| &group.records)
    }

    /// Whether the first group should leave before more is read.
    pub(crate) fn is_due(&self) -> bool {
        let is_far = |oldest_ms: i64| self.newest_ms.saturating_sub(oldest_ms) >= SPAN_MS_MAX;
        self.groups.front().is_some_and(|group| group.is_closed)
            || self.bytes >= BYTES_MAX
            || self.oldest_ms().is_some_and(is_far)
    }

    /// Adds the log's next record. A group has at most `samples_max` samples, unless it has only
    /// one record. `exemplars` says whether they are sent.
    pub(crate) fn push(&mut self, entry: Entry, samples_max: u32, exemplars: bool) {
        let scrape = entry.scrape.clone();
        self.bytes += record_bytes(&scrape);
        self.newest_ms = scrape.timestamp_ms;
        let can_merge = is_mergeable(&scrape, exemplars);
        let mut index = self.groups.len();
        if let Some(latest) = self.latest.get(&scrape.target.key) {
            let group = &mut self.groups[latest - self.left];
            let last = group.records.back().map(|last| &last.scrape);
            group.is_closed |= !can_merge || !last.is_some_and(|last| follows(last, &scrape));
            index = if group.is_closed {
                index
            } else {
                latest - self.left
            };
        }
        if index == self.groups.len() {
            self.latest.insert(scrape.target.key, self.left + index);
            self.groups.push_back(Group {
                records: VecDeque::new(),
                since: entry.position,
                is_closed: false,
            });
            for run in scrape.layout.runs.iter().chain(&scrape.stale) {
                let (runs, bytes) = self.blocks.entry(run.block.id).or_default();
                if *runs == 0 {
                    *bytes = run.block.labels.memory_bytes();
                    self.bytes += *bytes;
                }
                *runs += 1;
            }
        }
        let group = &mut self.groups[index];
        group.records.push_back(entry);
        let more = group.records.len() + 1;
        group.is_closed =
            !can_merge || more > RECORDS_MAX || more * scrape.values.len() > samples_max as usize;
    }

    /// Removes the first `count` records of the first group.
    pub(crate) fn pop(&mut self, count: usize) {
        let Some(group) = self.groups.front_mut() else {
            return;
        };
        group.is_closed = true;
        let mut last = None;
        for entry in group.records.drain(..count) {
            self.bytes -= record_bytes(&entry.scrape);
            last = Some(entry.scrape);
        }
        let Some(scrape) = last.filter(|_| group.records.is_empty()) else {
            return;
        };
        self.groups.pop_front();
        if self.latest.get(&scrape.target.key) == Some(&self.left) {
            self.latest.remove(&scrape.target.key);
        }
        self.left += 1;
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            if let Some((runs, bytes)) = self.blocks.get_mut(&run.block.id) {
                *runs -= 1;
                if *runs == 0 {
                    self.bytes -= *bytes;
                    self.blocks.remove(&run.block.id);
                }
            }
        }
        if self.groups.is_empty() {
            *self = Self::default();
        }
    }

    /// Removes the records before `until`, and returns them.
    pub(crate) fn lose(
        &mut self,
        until: Position,
        samples_max: u32,
        exemplars: bool,
    ) -> Vec<Entry> {
        if self.since().is_none_or(|since| since >= until) {
            return Vec::new();
        }
        let groups = std::mem::take(self).groups.into_iter();
        let records = groups.flat_map(|group| group.records);
        let (lost, mut rest): (Vec<Entry>, Vec<Entry>) =
            records.partition(|entry| entry.position < until);
        rest.sort_unstable_by_key(|entry| entry.position);
        for entry in rest {
            self.push(entry, samples_max, exemplars);
        }
        lost
    }
}

/// Whether `next` has later samples of the same series as `last`.
fn follows(last: &Scrape, next: &Scrape) -> bool {
    Arc::ptr_eq(&last.layout, &next.layout)
        && last.target.labels == next.target.labels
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
