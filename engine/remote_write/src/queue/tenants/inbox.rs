//! Holds the records that wait to be encoded for one tenant, and tracks which it has yet to get.

use crate::encode::positions;
use crate::read::ahead::record_bytes;
use ahash::AHashMap;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;

/// With this much in its inbox, a tenant falls behind: further records stay in the log.
const BYTES_MAX: usize = 1 << 20;

/// Whether a target's record at a position is held back for a handover.
pub(super) type IsHeld<'a> = &'a dyn Fn(u64, Position) -> bool;

#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// Those of each target are in log order.
    records: VecDeque<Entry>,
    samples: u64,
    bytes: usize,
    /// When the records have waited long enough, in monotonic milliseconds.
    due_ms: u64,
    /// `None` while the tenant gets its records as the log is first read.
    behind: Option<Behind>,
    /// The targets whose records were held back or put back: the position and time of the first
    /// that is still to be taken. Unless that one is held back, the tenant is behind.
    skipped: AHashMap<u64, (Position, i64)>,
}

#[derive(Debug, Clone, Copy)]
struct Behind {
    /// Where the log is read again for this tenant.
    next: Position,
    /// Before this position only the records of `skipped` targets are missing. At least `next`.
    taken_until: Position,
    /// The time of the records at `next`, if known.
    timestamp_ms: Option<i64>,
}

impl Inbox {
    pub(super) fn records(&self) -> &VecDeque<Entry> {
        &self.records
    }

    pub(super) fn samples(&self) -> u64 {
        self.samples
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        (!self.records.is_empty()).then_some(self.due_ms)
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.bytes >= BYTES_MAX / 2
    }

    /// Where the log has to be read again, if the tenant is behind.
    pub(super) fn behind(&self) -> Option<Position> {
        self.behind.map(|behind| behind.next)
    }

    /// The targets with skipped records, and the position of each one's first.
    pub(super) fn skipped(&self) -> impl Iterator<Item = (u64, Position)> {
        self.skipped.iter().map(|(key, (from, _))| (*key, *from))
    }

    /// The position of the oldest record that is in no batch, apart from those held back.
    pub(super) fn oldest_unheld(&self) -> Option<Position> {
        let positions = self.records.iter().map(|entry| entry.position);
        positions.chain(self.behind()).min()
    }

    /// The time of the oldest record that is in no batch.
    pub(super) fn oldest_ms(&self) -> Option<i64> {
        let first = self.records.front().map(|entry| entry.scrape.timestamp_ms);
        let behind = self.behind.and_then(|behind| behind.timestamp_ms);
        let skipped = self.skipped.values().map(|(_, at_ms)| *at_ms);
        skipped.chain(first).chain(behind).min()
    }

    /// Takes the tenant's next record in the log, unless it has had it or it is held back. Returns
    /// false if there is no room, in which case the tenant is behind from this record on.
    pub(super) fn offer(&mut self, entry: &Entry, is_held: IsHeld<'_>, due_ms: u64) -> bool {
        let (key, at_ms) = (entry.scrape.target.key, entry.scrape.timestamp_ms);
        let skipped = self.skipped.get(&key).map(|(from, _)| *from);
        let from = skipped.or(self.behind.map(|behind| behind.taken_until));
        if Some(entry.position) < from {
            return true;
        }
        if is_held(key, entry.position) {
            if !skipped.is_some_and(|from| is_held(key, from)) {
                self.skipped.insert(key, (entry.position, at_ms));
            }
            return true;
        }
        if self.bytes >= BYTES_MAX {
            self.go_back(entry.position, Some(at_ms), entry.position);
            self.move_on(entry.position, Some(at_ms), is_held);
            return false;
        }
        if skipped.is_some() {
            self.skipped.insert(key, (entry.end, at_ms));
        }
        if self.records.is_empty() {
            self.due_ms = due_ms;
        }
        self.samples += u64::from(positions(&entry.scrape));
        self.bytes += record_bytes(&entry.scrape);
        self.records.push_back(entry.clone());
        true
    }

    /// Removes the first records, which are now in batches.
    pub(super) fn pop(&mut self, count: usize) {
        for entry in self.records.drain(..count) {
            self.samples -= u64::from(positions(&entry.scrape));
            self.bytes -= record_bytes(&entry.scrape);
        }
        if self.records.is_empty() {
            self.records = VecDeque::new();
        }
    }

    /// Has the log read again from `to`. `head` is how far it has been read for the first time.
    pub(super) fn go_back(&mut self, to: Position, timestamp_ms: Option<i64>, head: Position) {
        if self.behind.is_none_or(|behind| to < behind.next) {
            self.behind = Some(Behind {
                next: to,
                taken_until: self.behind.map_or(head, |behind| behind.taken_until),
                timestamp_ms,
            });
        }
    }

    /// Notes that all of the tenant's records before `to` have been offered again.
    pub(super) fn move_on(&mut self, to: Position, timestamp_ms: Option<i64>, is_held: IsHeld<'_>) {
        let Some(behind) = self.behind.as_mut().filter(|behind| behind.next <= to) else {
            return;
        };
        behind.next = to;
        behind.taken_until = behind.taken_until.max(to);
        behind.timestamp_ms = timestamp_ms.or(behind.timestamp_ms);
        let has_all = behind.taken_until == to;
        self.skipped.retain(|key, (from, at_ms)| {
            let is_held = is_held(*key, *from);
            if !is_held && *from < to {
                (*from, *at_ms) = (to, timestamp_ms.unwrap_or(*at_ms));
            }
            is_held || !has_all
        });
        if self.skipped.is_empty() {
            self.skipped.shrink_to_fit();
        }
    }

    /// Ends being behind, if the log has been read again up to `head`.
    pub(super) fn rejoin(&mut self, head: Position) {
        if self.behind.take_if(|behind| behind.next >= head).is_some() {
            self.due_ms = 0;
        }
    }

    /// Goes back to the skipped records that are no longer held back.
    pub(super) fn release(&mut self, is_held: IsHeld<'_>, head: Position) {
        let skipped = self.skipped.iter();
        let free = skipped.filter(|(key, (from, _))| !is_held(**key, *from));
        if let Some((from, at_ms)) = free.map(|(_, first)| *first).min() {
            self.go_back(from, Some(at_ms), head);
        }
    }

    /// Frees the records. They are read from the log again.
    pub(super) fn put_back(&mut self, head: Position) {
        for entry in std::mem::take(&mut self.records) {
            let first = (entry.position, entry.scrape.timestamp_ms);
            let skipped = self.skipped.entry(entry.scrape.target.key).or_insert(first);
            *skipped = first.min(*skipped);
            self.go_back(first.0, Some(first.1), head);
        }
        (self.samples, self.bytes) = (0, 0);
    }

    /// Forgets the records before `until`, which are deleted from the log.
    pub(super) fn lose(&mut self, until: Position, head: Position) {
        if self.records.iter().any(|entry| entry.position < until) {
            self.put_back(head);
        }
        self.map_positions(|position| position.max(until));
    }

    /// Changes each position at which the log is to be read. `change` must keep their order.
    pub(super) fn map_positions(&mut self, change: impl Fn(Position) -> Position) {
        if let Some(behind) = &mut self.behind {
            (behind.next, behind.taken_until) = (change(behind.next), change(behind.taken_until));
        }
        for (from, _) in self.skipped.values_mut() {
            *from = change(*from);
        }
    }
}
