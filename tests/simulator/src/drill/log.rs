//! Models one write-ahead log with its cursor, its held-back records and its marks, after the
//! engine's `queue/lanes.rs` and `clustering/marks.rs`.

use super::books::{Books, RecordId};
use super::{Ms, SECOND};
use crate::network::NodeId;
use ringscrape_base::backoff::Backoff;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The defaults of `batch_send_deadline`, `min_backoff` and `max_backoff`.
const DEADLINE_MS: Ms = 5 * SECOND;
const BACKOFF_MS: (u64, u64) = (30, 5_000);
/// For how long records are sent at once after another node has asked for them.
const HURRY_MS: Ms = 2 * SECOND;
/// The records in one request. It is small, so that sending a backlog takes a while.
const BATCH_MAX: usize = 50;
/// A receiver that has failed for this long is not waited for by a node that stops.
const DOWN_AFTER_MS: Ms = 2 * SECOND;
/// After a start, how long a node needs to find its peers and to try its receivers.
const START_GRACE_MS: Ms = 10 * SECOND;

/// The number of records before a place in a log.
pub(super) type Position = usize;

/// Where a log is: on the node that wrote it, or adopted under an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) node: NodeId,
    pub(super) log: Option<u64>,
}

impl Source {
    pub(super) fn own_log_of(node: NodeId) -> Self {
        Self { node, log: None }
    }
}

/// Targets whose records are held back until a log of their previous owner is sent.
#[derive(Debug, Clone)]
pub(super) struct Wait {
    pub(super) source: Source,
    /// Since when the wait has had this source.
    pub(super) source_since_ms: Ms,
    /// The id under which the previous owner knows the move.
    pub(super) id: u64,
    /// Where the previous owner's log ended at the move.
    pub(super) mark: Option<Position>,
    pub(super) keys: Rc<[u64]>,
    pub(super) from: Position,
    /// When the targets were taken over from a crashed node. The engine has this in the id.
    pub(super) takeover_ms: Option<Ms>,
    pub(super) is_after_crash: bool,
    pub(super) is_expected_back: bool,
    pub(super) answered_ms: Ms,
    pub(super) patient_until_ms: Ms,
    pub(super) poll_ms: Ms,
    pub(super) pause_ms: Ms,
}

/// What survives the process.
#[derive(Debug, Clone, Default)]
struct Disk {
    written: Position,
    cursor: Position,
    waits: Vec<Wait>,
}

/// A log, and the queue that sends it.
#[derive(Debug)]
pub(super) struct Log {
    /// The id of an adopted log.
    pub(super) id: Option<u64>,
    /// Each record with its target's key; `None` if a crash has lost it.
    records: Vec<Option<(RecordId, u64)>>,
    unsent: Vec<Position>,
    pub(super) waits: Vec<Wait>,
    disk: Disk,
    /// Where the log ended at each handover.
    marks: Vec<(u64, Position)>,
    /// When the node last started or learned that it was declared dead, and where the log ended.
    comeback: Option<(Ms, Position)>,
    /// The handovers whose new owners still wait.
    open: BTreeSet<u64>,
    send_ms: Ms,
    hurried_until_ms: Ms,
    backoff: Backoff,
    /// Since when the present request has been retried.
    failing_since_ms: Option<Ms>,
}

impl Log {
    pub(super) fn empty() -> Self {
        Self::open(None, Vec::new(), Disk::default())
    }

    fn open(id: Option<u64>, records: Vec<Option<(RecordId, u64)>>, disk: Disk) -> Self {
        let unsent = (disk.cursor..records.len()).filter(|at| records[*at].is_some());
        Self {
            id,
            unsent: unsent.collect(),
            records,
            waits: disk.waits.clone(),
            disk,
            marks: Vec::new(),
            comeback: None,
            open: BTreeSet::new(),
            send_ms: 0,
            hurried_until_ms: 0,
            backoff: Backoff::new(BACKOFF_MS.0, BACKOFF_MS.1),
            failing_since_ms: None,
        }
    }

    /// The log as a process finds it on disk, under this `id`.
    pub(super) fn reopened(&self, id: Option<u64>, now_ms: Ms) -> Self {
        let mut records = self.records.clone();
        records[self.disk.written..].fill(None);
        let mut log = Self::open(id, records, self.disk.clone());
        for wait in &mut log.waits {
            (wait.answered_ms, wait.patient_until_ms) = (now_ms, now_ms + START_GRACE_MS);
            (wait.poll_ms, wait.pause_ms) = (now_ms, 0);
            wait.is_expected_back = false;
        }
        log
    }

    /// Notes the records that end with the process.
    pub(super) fn lose_unwritten(&self, books: &mut Books) {
        let unwritten = self.records[self.disk.written..].iter().flatten();
        unwritten.for_each(|(record, _)| books.lose(*record));
    }

    /// The records that a process would send from this disk.
    pub(super) fn left_on_disk(&self) -> impl Iterator<Item = RecordId> {
        let left = self.records[..self.disk.written]
            .iter()
            .skip(self.disk.cursor);
        left.flatten().map(|(record, _)| *record)
    }

    /// All records, oldest first.
    pub(super) fn records(&self) -> impl Iterator<Item = RecordId> {
        self.records.iter().flatten().map(|(record, _)| *record)
    }

    pub(super) fn end(&self) -> Position {
        self.records.len()
    }

    pub(super) fn append(&mut self, record: RecordId, key: u64, now_ms: Ms) {
        self.unsent.push(self.end());
        self.records.push(Some((record, key)));
        let is_hurried = now_ms < self.hurried_until_ms;
        self.send_by(now_ms + if is_hurried { 0 } else { DEADLINE_MS });
    }

    fn send_by(&mut self, at_ms: Ms) {
        if self.failing_since_ms.is_none() {
            self.send_ms = self.send_ms.min(at_ms);
        }
    }

    pub(super) fn hurry(&mut self, now_ms: Ms) {
        self.hurried_until_ms = now_ms + HURRY_MS;
        self.send_by(now_ms);
    }

    pub(super) fn write(&mut self) {
        self.disk.written = self.end();
    }

    pub(super) fn save_cursor(&mut self) {
        self.disk.cursor = self.unsent.first().map_or(self.end(), |first| *first);
    }

    pub(super) fn save_waits(&mut self) {
        self.disk.waits.clone_from(&self.waits);
    }

    /// Gives up all records and waits, because another node has adopted them.
    pub(super) fn mark_sent(&mut self) {
        self.unsent.clear();
        self.waits.clear();
        self.save_cursor();
        self.save_waits();
    }

    fn is_held(&self, at: Position) -> bool {
        let holds = |key| {
            self.waits
                .iter()
                .any(|one| one.from <= at && one.keys.contains(&key))
        };
        self.records[at].is_some_and(|(_, key)| holds(key))
    }

    fn free(&self) -> impl Iterator<Item = Position> {
        self.unsent.iter().copied().filter(|at| !self.is_held(*at))
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether all that is unsent is held back.
    pub(super) fn is_flushed(&self) -> bool {
        self.free().next().is_none()
    }

    /// Whether a request is due. If so, call `acknowledge` or `fail`.
    pub(super) fn has_request(&mut self, now_ms: Ms) -> bool {
        if now_ms >= self.send_ms && self.is_flushed() {
            self.send_ms = Ms::MAX;
        }
        now_ms >= self.send_ms
    }

    pub(super) fn acknowledge(&mut self, books: &mut Books) {
        let batch = Vec::from_iter(self.free().take(BATCH_MAX));
        let records = batch.iter().filter_map(|at| self.records[*at]);
        records.for_each(|(record, _)| books.receive(record));
        self.unsent.retain(|at| batch.binary_search(at).is_err());
        self.backoff.reset();
        self.failing_since_ms = None;
        if batch.len() < BATCH_MAX {
            self.send_ms = Ms::MAX;
        }
    }

    pub(super) fn fail(&mut self, now_ms: Ms) {
        self.failing_since_ms.get_or_insert(now_ms);
        self.send_ms = now_ms + self.backoff.pause_ms(None) as Ms;
    }

    pub(super) fn is_retrying(&self) -> bool {
        self.failing_since_ms.is_some()
    }

    /// Whether a node that stops gains nothing by waiting for the receiver.
    pub(super) fn is_waiting_futile(&self, now_ms: Ms) -> bool {
        (self.failing_since_ms).is_some_and(|since_ms| now_ms - since_ms >= DOWN_AFTER_MS)
    }

    /// Records where the log ends at a handover.
    pub(super) fn record_mark(&mut self, id: u64, now_ms: Ms) {
        self.marks.push((id, self.end()));
        self.hurry(now_ms);
    }

    /// Records where the log ends for all earlier takeovers.
    pub(super) fn record_comeback(&mut self, now_ms: Ms) {
        self.comeback = Some((now_ms, self.end()));
    }

    /// Tells a new owner where the log ended at a handover, or at the comeback after a takeover.
    /// Otherwise it gets the present end.
    pub(super) fn open_mark(&mut self, id: u64, takeover_ms: Option<Ms>) -> Position {
        self.open.insert(id);
        let recorded = self.marks.iter().rfind(|(other, _)| *other == id);
        let comeback = (self.comeback)
            .filter(|(back_ms, _)| takeover_ms.is_some_and(|at_ms| at_ms < *back_ms));
        let known = (recorded.map(|(_, end)| *end)).or(comeback.map(|(_, end)| end));
        known.unwrap_or(self.end())
    }

    pub(super) fn are_marks_closed(&self) -> bool {
        self.open.is_empty()
    }

    /// Tells a new owner whether the receiver lacks anything before its mark. Held-back records of
    /// targets that this node still scrapes do not count.
    pub(super) fn lacks(
        &mut self,
        (id, end): (u64, Position),
        is_here: impl Fn(u64) -> bool,
    ) -> bool {
        let came_again = |key, from| {
            self.waits
                .iter()
                .any(|one| one.from > from && one.keys.contains(&key))
        };
        let is_awaited = |wait: &Wait| {
            let mut keys = wait.keys.iter();
            wait.from < end && keys.any(|key| !is_here(*key) || came_again(*key, wait.from))
        };
        let lacks =
            self.free().next().is_some_and(|at| at < end) || self.waits.iter().any(is_awaited);
        if !lacks {
            self.open.remove(&id);
        }
        lacks
    }
}
