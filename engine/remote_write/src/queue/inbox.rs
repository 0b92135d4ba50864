//! Holds the records that wait to be encoded for one tenant.

use super::read_point::ReadPoint;
use crate::encode::positions;
use crate::read::ahead::record_bytes;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;

/// With this much in its inbox, a tenant falls behind: further records stay in the WAL.
pub(super) const INBOX_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The records of each target are in WAL order.
    records: VecDeque<Entry>,
    /// Whether several lanes have added records, so that the first may not be the oldest.
    is_mixed: bool,
    samples: u64,
    bytes: usize,
    /// When the records have waited long enough, in monotonic milliseconds.
    pub(super) due_ms: u64,
    /// How far the latest record has been put into batches.
    pub(super) read: ReadPoint,
}

impl Inbox {
    pub(super) fn first(&self) -> Option<&Entry> {
        self.records.front()
    }

    /// The target and the position of each record.
    pub(super) fn records(&self) -> impl Iterator<Item = (u64, Position)> {
        let entries = self.records.iter();
        entries.map(|entry| (entry.scrape.target.key, entry.position))
    }

    pub(super) fn samples(&self) -> u64 {
        self.samples
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.bytes >= INBOX_BYTES_MAX / 2
    }

    pub(super) fn oldest(&self) -> Option<&Entry> {
        match self.is_mixed {
            true => self.records.iter().min_by_key(|entry| entry.position),
            false => self.first(),
        }
    }

    pub(super) fn push(&mut self, entry: &Entry, due_ms: u64) {
        match self.records.back() {
            None => {
                self.due_ms = due_ms;
                self.is_mixed = false;
            }
            Some(last) => self.is_mixed |= entry.position < last.position,
        }
        self.samples += u64::from(positions(&entry.scrape));
        self.bytes += record_bytes(&entry.scrape);
        self.records.push_back(entry.clone());
    }

    pub(super) fn pop(&mut self) -> Option<Entry> {
        let entry = self.records.pop_front()?;
        self.samples -= u64::from(positions(&entry.scrape));
        self.bytes -= record_bytes(&entry.scrape);
        if self.records.is_empty() {
            self.records = VecDeque::new();
        }
        Some(entry)
    }
}
