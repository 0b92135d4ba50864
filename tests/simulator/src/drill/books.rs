//! Records every scrape and what became of it, and models a receiver without an out-of-order
//! window.

use super::Ms;
use super::limits::Limit;
use super::targets::{STEADY, Series, Target};
use crate::network::NodeId;

/// An index into [`Books::records`].
pub(super) type RecordId = usize;

/// One scrape, or the staleness markers of a target that is gone.
#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) target: Target,
    pub(super) node: NodeId,
    pub(super) logged_ms: Ms,
    pub(super) timestamp_ms: Ms,
    /// The series that have a sample; none if the target is gone.
    pub(super) samples: Series,
    pub(super) markers: Series,
    pub(super) fate: Fate,
}

/// What became of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Unsent,
    Delivered,
    /// The receiver refused it as out of order, which its sender counts.
    Refused,
    /// Its process ended before it was written to disk.
    Unwritten,
}

/// The records of a run, and what the nodes and the receiver made of them.
#[derive(Debug, Default)]
pub(super) struct Books {
    pub(super) records: Vec<Record>,
    /// By instance.
    pub(super) accounts: Vec<Account>,
}

/// What is known about one instance.
#[derive(Debug, Default, Clone)]
pub(super) struct Account {
    /// The slots that the nodes have counted as missed.
    pub(super) missed: u64,
    /// The records at the receiver, in order: with the first labels, and after relabelling.
    pub(super) stored: [Vec<RecordId>; 2],
    /// The time of the newest successful scrape at the receiver.
    pub(super) newest_ms: Ms,
    /// The known limits of the product that the nodes have run into with this instance, and when.
    pub(super) limits: Vec<(Limit, Ms)>,
}

impl Books {
    pub(super) fn add(&mut self, record: Record) -> RecordId {
        self.records.push(record);
        self.records.len() - 1
    }

    pub(super) fn count_missed(&mut self, target: &Target, slots: i64) {
        self.accounts[target.instance].missed += slots.max(0).unsigned_abs();
    }

    pub(super) fn note_limit(&mut self, target: &Target, limit: Limit, at_ms: Ms) {
        self.accounts[target.instance].limits.push((limit, at_ms));
    }

    /// Offers a record to the receiver, which takes it only if it is the newest of its series.
    pub(super) fn receive(&mut self, id: RecordId) {
        let record = self.records[id];
        if record.fate == Fate::Delivered {
            return;
        }
        let account = &mut self.accounts[record.target.instance];
        let stored = &mut account.stored[usize::from(record.target.is_relabelled)];
        let is_older = |last: &RecordId| self.records[*last].timestamp_ms < record.timestamp_ms;
        self.records[id].fate = if stored.last().is_none_or(is_older) {
            stored.push(id);
            if record.samples & STEADY != 0 {
                account.newest_ms = account.newest_ms.max(record.timestamp_ms);
            }
            Fate::Delivered
        } else {
            Fate::Refused
        };
    }

    /// Notes that a record was only in the memory of a process that has ended.
    pub(super) fn lose(&mut self, id: RecordId) {
        if self.records[id].fate == Fate::Unsent {
            self.records[id].fate = Fate::Unwritten;
        }
    }
}
