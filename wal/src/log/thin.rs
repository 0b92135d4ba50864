//! Chooses segments to thin, that is, to rewrite without the records already sent. Candidates are
//! closed segments that only stalled endpoints still need.

use super::ShardLog;
use crate::cursor::{Cursor, CursorSet};
use crate::scrape::Position;
use crate::segments::{SegmentInfo, start_of};
use crate::thin::{Thinnable, Thinned};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The most segments that one call of `thinnable` examines in its search for a segment worth
/// rewriting.
const SEGMENTS_PER_CALL: usize = 16;

/// The state of the search for segments that can be rewritten without the records already sent.
#[derive(Debug, Default)]
pub(super) struct ThinningSearch {
    by_segment: BTreeMap<u64, Observation>,
    /// The segment at which the search continues next time.
    next: u64,
}

/// The state of a segment when it was last considered for rewriting. `waiting` is a hash of the
/// endpoints that still need the segment and of their positions in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Observation {
    waiters_hash: u64,
    /// Whether rewriting the segment was already tried while the same endpoints were waiting for
    /// it.
    was_tried: bool,
}

impl ShardLog {
    /// Finds a closed segment to rewrite without the records already sent: one that some endpoints
    /// have acknowledged, while the others have made no progress in it since it was last examined.
    /// A segment is returned once per set of waiting endpoints. Call this about once a second.
    pub fn thinnable(&mut self) -> Option<Thinnable> {
        if !self.adopted() || self.suspended() || self.replaces.is_some() {
            return None;
        }
        self.cursors.low_water(self.end())?;
        let first = self.segments.begin()?.segment;
        self.thinning_search.by_segment = self.thinning_search.by_segment.split_off(&first);
        let from = self.thinning_search.next.max(first);
        let later: Vec<SegmentInfo> = self
            .segments
            .iter_from(from)
            .take(SEGMENTS_PER_CALL)
            .copied()
            .collect();
        self.thinning_search.next = match later.last() {
            Some(last) if later.len() == SEGMENTS_PER_CALL => last.segment + 1,
            _ => 0,
        };
        let closed: Vec<&SegmentInfo> = later.iter().filter(|info| self.is_closed(info)).collect();
        if closed.is_empty() {
            return None;
        }
        let snapshot = CursorSnapshot::of(&self.cursors);
        let found = closed.iter().find_map(|info| self.examine(info, &snapshot));
        if let Some(found) = &found {
            self.thinning_search.next = found.segment + 1;
        }
        found
    }

    /// Reports that rewriting a segment failed with an I/O error, so that the segment can be chosen
    /// again.
    pub fn thinning_failed(&mut self, segment: u64) {
        self.thinning_search.by_segment.remove(&segment);
    }

    /// Protects a segment from deletion while it is rewritten without the records already sent,
    /// until `thinned` is called. Returns false if it is already deleted, or if an endpoint needs
    /// all of its records, even those addressed to others (a backfill).
    pub fn hold_segment(&mut self, segment: u64) -> bool {
        let info = self.segments.iter_from(segment).next();
        let is_needed = info.is_some_and(|info| self.is_needed_whole(info));
        !is_needed && self.segments.pin(segment)
    }

    /// Allows a segment to be deleted again after an attempt to rewrite it without the records
    /// already sent. If its file was replaced by a smaller one, `thinned` holds the new file's
    /// statistics.
    pub fn thinned(&mut self, thinned: Option<&Thinned>) {
        self.segments.unpin();
        let Some(thinned) = thinned else {
            return;
        };
        let before = self.segments.bytes();
        self.segments.update(thinned.segment, |info| {
            info.bytes = thinned.bytes;
            info.records = thinned.records;
            info.samples = thinned.samples;
            info.timestamp_ms_max = thinned.timestamp_ms_max;
        });
        self.stats.segments_thinned += 1;
        self.stats.thinned_bytes += before.saturating_sub(self.segments.bytes());
    }

    fn examine(&mut self, info: &SegmentInfo, snapshot: &CursorSnapshot) -> Option<Thinnable> {
        let begin = start_of(info.segment);
        let end = end_of(info);
        let waiting = snapshot.waiters_hash(begin, end)?;
        let observation = Observation {
            waiters_hash: waiting,
            was_tried: false,
        };
        let before = self.thinning_search.by_segment.get(&info.segment).copied();
        let is_due = before == Some(observation);
        let was_tried =
            before.is_some_and(|before| before.was_tried && before.waiters_hash == waiting);
        // An endpoint that is being backfilled needs every record, even those addressed to others,
        // so none can be removed.
        if was_tried || (is_due && self.is_needed_whole(info)) {
            return None;
        }
        let tried = is_due;
        let observation = Observation {
            was_tried: tried,
            ..observation
        };
        self.thinning_search
            .by_segment
            .insert(info.segment, observation);
        is_due.then(|| Thinnable {
            segment: info.segment,
            data_end: info.data_end,
            bytes: info.bytes,
            done: self.names_done_before(end),
        })
    }

    /// Whether a segment is closed, safely on disk, and large enough to be worth rewriting without
    /// the records already sent.
    fn is_closed(&self, info: &SegmentInfo) -> bool {
        // Find the position up to which the WAL is safely on disk. Later records may still have to
        // be written again after a disk failure.
        let safe = match self.options.hold_until_synced {
            true => self.synced,
            false => self.written,
        };
        !info.open
            && info.settled
            && end_of(info) <= safe
            && info.bytes >= self.options.thin_bytes_min
    }

    /// Whether an endpoint that is being backfilled (sent older records, whatever endpoints they
    /// were for) still needs all records of a segment, or `keep_from` does.
    fn is_needed_whole(&self, info: &SegmentInfo) -> bool {
        let begin = start_of(info.segment);
        let end = end_of(info);
        let mut backfills = self.cursors.backfills();
        self.kept_from.is_some_and(|from| from < end)
            || backfills.any(|(low_water, until)| low_water < end && until > begin)
    }

    /// The endpoint names whose records before `end` are no longer needed.
    fn names_done_before(&self, end: Position) -> BTreeSet<Box<str>> {
        let holding = self.cursors.holding();
        let waits = holding.filter(|cursor| cursor.low_water < end);
        let waiting: BTreeSet<&str> = waits.map(|cursor| &*cursor.endpoint).collect();
        let names = self.cursors.iter().map(|cursor| &*cursor.endpoint);
        let mut done: BTreeSet<&str> = names.filter(|name| !waiting.contains(name)).collect();
        // An endpoint that has not yet acknowledged everything before `end` also needs the records
        // addressed to its previous names.
        let mut needed = waiting.clone();
        let mut former_done = Vec::new();
        for (endpoint, former) in self.cursors.renames() {
            if waiting.contains(endpoint) {
                needed.insert(former);
            } else if done.contains(endpoint) {
                former_done.push(former);
            }
        }
        done.extend(former_done);
        let done = done.into_iter().filter(|name| !needed.contains(name));
        done.map(Box::from).collect()
    }
}

/// A sorted snapshot of the cursors, for examining many segments.
#[derive(Debug)]
struct CursorSnapshot {
    /// For each cursor that keeps segments from being deleted, its acknowledged position and a hash
    /// of its endpoint's name, sorted.
    holding: Vec<(Position, u64)>,
    /// Element `n` is the sum of the endpoint name hashes of the first `n` cursors in `holding`.
    hash_prefix_sums: Vec<u64>,
    /// The number of all cursors, including those that no longer keep segments from being deleted.
    count: usize,
}

impl CursorSnapshot {
    fn of(cursors: &CursorSet) -> Self {
        let hashed = |cursor: &Cursor| (cursor.low_water, hash(&cursor.endpoint));
        let mut holding: Vec<(Position, u64)> = cursors.holding().map(hashed).collect();
        holding.sort_unstable();
        let mut sums = vec![0u64];
        for (at, (_, name)) in holding.iter().enumerate() {
            sums.push(sums[at].wrapping_add(*name));
        }
        Self {
            hash_prefix_sums: sums,
            count: cursors.iter().count(),
            holding,
        }
    }

    /// A hash of the endpoints that need a segment and of their positions in it. `None` if no
    /// endpoint or every endpoint needs it.
    fn waiters_hash(&self, begin: Position, end: Position) -> Option<u64> {
        let waiting = self.holding.partition_point(|(at, _)| *at < end);
        if waiting == 0 || waiting == self.count {
            return None;
        }
        let before = self.holding.partition_point(|(at, _)| *at <= begin);
        let before = before.min(waiting);
        // For a cursor inside the segment, the hash includes its position. The hashes are summed,
        // so that their order does not matter.
        let inside = self.holding[before..waiting].iter().map(hash);
        Some(inside.fold(self.hash_prefix_sums[before], u64::wrapping_add))
    }
}

fn end_of(info: &SegmentInfo) -> Position {
    Position::new(info.segment, info.data_end)
}

fn hash<T: Hash>(what: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}
