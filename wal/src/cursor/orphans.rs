//! Counts the backlogs of endpoints that were removed without a successor.

use super::{Cursor, CursorSet};
use crate::scrape::Position;
use crate::segments::Segments;
use std::collections::BTreeMap;

/// A removed endpoint has a backlog only if it had an unacknowledged sample at least this old.
/// Otherwise it was up to date, and its last few samples are considered given up on purpose.
pub const BACKLOG_AGE_MS: i64 = 10_000;
/// This long after an endpoint's removal, its last records have been written to a file and can be
/// counted.
const FLUSH_GRACE_MS: i64 = 5_000;

/// What is known of removed endpoints' backlogs. It is not saved.
#[derive(Debug, Clone, Default)]
pub(super) struct OrphanedBacklogs {
    /// For each endpoint, the time of its removal, where counting began, and the result.
    counts: BTreeMap<Box<str>, (i64, Position, u64)>,
    samples_lost: u64,
}

/// The backlog of a removed endpoint, which has yet to be counted.
#[derive(Debug)]
pub struct OrphanedBacklog {
    /// The endpoint's identity.
    pub endpoint: Box<str>,
    /// The endpoint's current and previous identities.
    pub(crate) names: Vec<Box<str>>,
    /// Records before this position count for the endpoint even if they were addressed to others.
    pub(crate) backfill_until: Position,
    pub(crate) removed_at_ms: i64,
    pub(crate) from: Position,
    pub(crate) segments: Vec<u64>,
}

#[doc(hidden)]
impl CursorSet {
    /// The next removed endpoint whose backlog has not been counted yet, or has shrunk because
    /// segments were deleted.
    pub fn uncounted_orphan(&self, segments: &Segments, now_ms: i64) -> Option<OrphanedBacklog> {
        let begin = segments.begin()?;
        self.holding().find_map(|cursor| {
            let removed_at_ms = cursor.removed_at_ms.filter(|_| self.is_configured)?;
            let from = cursor.low_water.max(begin);
            let counted = self.orphans.counts.get(&cursor.endpoint);
            let is_known = counted.is_some_and(|count| (count.0, count.1) == (removed_at_ms, from));
            (!is_known && now_ms.saturating_sub(removed_at_ms) >= FLUSH_GRACE_MS).then(|| {
                let mut names = self.former(&cursor.endpoint);
                names.push(cursor.endpoint.clone());
                let backfill_until = self.backfill_until(&cursor.endpoint).unwrap_or_default();
                let segments = segments
                    .iter_from(from.segment)
                    .map(|segment_info| segment_info.segment);
                OrphanedBacklog {
                    endpoint: cursor.endpoint.clone(),
                    names,
                    backfill_until,
                    removed_at_ms,
                    from,
                    segments: segments.collect(),
                }
            })
        })
    }

    /// Stores the result of [`OrphanedBacklog::count`]. Returns whether this reveals a backlog that
    /// was not known before.
    pub fn set_orphan_count(&mut self, orphan: &OrphanedBacklog, samples: u64) -> bool {
        let mut counted = std::mem::take(&mut self.orphans.counts);
        counted.retain(|endpoint, _| self.get(endpoint).is_some());
        let count = (orphan.removed_at_ms, orphan.from, samples);
        let before = counted.insert(orphan.endpoint.clone(), count);
        self.orphans.counts = counted;
        samples > 0 && before.is_none_or(|before| before.0 != orphan.removed_at_ms)
    }

    /// The removed endpoints that have a backlog, each with the number of its samples.
    pub fn orphans(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.orphans.counts.keys().filter_map(|key| self.get(key));
        let all = all.map(|cursor| (&*cursor.endpoint, self.orphans.samples_of(cursor)));
        all.filter(|(_, samples)| *samples > 0)
    }

    /// The number of samples lost because a removed endpoint's cursor expired and no other endpoint
    /// took over its backlog.
    pub fn orphaned_samples_lost(&self) -> u64 {
        self.orphans.samples_lost
    }
}

impl OrphanedBacklogs {
    fn samples_of(&self, cursor: &Cursor) -> u64 {
        let counted = self.counts.get(&cursor.endpoint);
        let counted = counted.filter(|count| Some(count.0) == cursor.removed_at_ms);
        counted.map_or(0, |(_, _, samples)| *samples)
    }

    pub(super) fn count_as_lost(&mut self, cursor: &Cursor) {
        self.samples_lost += self.samples_of(cursor);
    }
}

/// A hint that tells the operator how to get the backlog of a removed endpoint sent.
pub fn remedy(endpoint: &str) -> String {
    format!("add `former_names: [{endpoint:?}]` to the endpoint that is to get them, and reload")
}
