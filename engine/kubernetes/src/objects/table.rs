//! Holds the current compact `Record` of each Kubernetes object, updated from lists and watch
//! events.
//!
//! If an object changes only in fields that records do not keep, its record stays in place and
//! causes no work.

use super::record::Record;
use ahash::AHashSet;
use std::borrow::Borrow;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Weak};

/// A table remembers one change per this many records. After more changes than that, scanning all
/// records takes little longer than applying the changes.
const RECORDS_PER_CHANGE: usize = 16;
/// The most changes that a table remembers, which bounds their memory.
const CHANGES_MAX: usize = 16_000;

/// A change of a table. A replacement is recorded as a removal followed by an addition.
pub(super) enum Change {
    /// Holds the record's serial number.
    Removed(u64),
    Added(Weak<Record>),
}

#[derive(Default)]
pub(crate) struct Table {
    records: AHashSet<ByKey>,
    /// The highest `Record::serial` of any record that has been in the table. Newer records have
    /// higher numbers.
    pub(super) serial: u64,
    /// The last serial given to a record, which may not be in the table yet.
    last_assigned_serial: u64,
    /// The number of changes so far. `changes` holds the latest of them.
    pub(super) revision: u64,
    changes: VecDeque<Change>,
}

impl Table {
    pub(crate) fn get(&self, key: &str) -> Option<&Arc<Record>> {
        self.find(key.as_bytes())
    }

    fn find(&self, key: &[u8]) -> Option<&Arc<Record>> {
        self.records.get(key).map(|found| &found.0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.records.iter().map(|key| &key.0)
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns the table's existing record if it equals `record`, so that a relist does not double
    /// the memory used. Otherwise numbers `record`. Each record of the table passes through here.
    pub(crate) fn deduplicate(&mut self, mut record: Record) -> Arc<Record> {
        self.last_assigned_serial += 1;
        record.serial = self.last_assigned_serial;
        let equal = self
            .find(record.key_bytes())
            .filter(|known| known.has_same_fields(&record));
        equal.cloned().unwrap_or_else(|| Arc::new(record))
    }

    /// Like [`Table::deduplicate`], for a record of another table.
    pub(crate) fn adopt(&mut self, record: &Record) -> Arc<Record> {
        self.deduplicate(record.copy())
    }

    /// Adds or replaces a record. Returns whether that changed the table.
    pub(crate) fn insert(&mut self, record: Arc<Record>) -> bool {
        self.serial = self.serial.max(record.serial);
        match self.records.replace(ByKey(record.clone())) {
            Some(former) if Arc::ptr_eq(&former.0, &record) => return false,
            Some(former) => self.mark_outdated(&former.0),
            None => {}
        }
        self.record_change(Change::Added(Arc::downgrade(&record)));
        true
    }

    /// Removes a record. Returns whether it was present.
    pub(crate) fn remove(&mut self, key: &str) -> bool {
        let former = self.records.take(key.as_bytes());
        former
            .inspect(|former| self.mark_outdated(&former.0))
            .is_some()
    }

    fn mark_outdated(&mut self, record: &Record) {
        record.set_outdated();
        self.record_change(Change::Removed(record.serial));
    }

    fn record_change(&mut self, change: Change) {
        self.revision += 1;
        self.changes.push_back(change);
        let kept = CHANGES_MAX.min(self.len() / RECORDS_PER_CHANGE);
        let excess = self.changes.len().saturating_sub(kept);
        self.changes.drain(..excess);
    }

    /// The changes since `revision`, oldest first; `None` if some are forgotten.
    pub(super) fn changes_since(&self, revision: u64) -> Option<impl Iterator<Item = &Change>> {
        let count = usize::try_from(self.revision - revision).ok()?;
        Some(self.changes.range(self.changes.len().checked_sub(count)?..))
    }

    /// Replaces all records by those of a complete list.
    pub(crate) fn replace(&mut self, listed: Vec<Arc<Record>>) {
        self.revision += 1;
        self.changes.clear();
        self.serial = listed
            .iter()
            .fold(self.serial, |serial, record| serial.max(record.serial));
        let before = std::mem::replace(&mut self.records, listed.into_iter().map(ByKey).collect());
        for ByKey(former) in before {
            if !self
                .find(former.key_bytes())
                .is_some_and(|now| Arc::ptr_eq(now, &former))
            {
                former.set_outdated();
            }
        }
    }
}

struct ByKey(Arc<Record>);

impl Borrow<[u8]> for ByKey {
    fn borrow(&self) -> &[u8] {
        self.0.key_bytes()
    }
}

impl Hash for ByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.key_bytes().hash(state);
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key_bytes() == other.0.key_bytes()
    }
}

impl Eq for ByKey {}
