//! Counts the backlogs of endpoints that were removed without a successor.

use super::{Cursor, CursorSet};
use crate::scrape::Position;
use crate::segments::Segments;
use std::collections::BTreeMap;

/// An endpoint that lacked no sample of this age when it was removed was up to date, and whoever
/// removed it gave up the rest.
pub const BACKLOG_AGE_MS: i64 = 10_000;
/// By then the last records for a removed endpoint are in a file.
const SETTLED_MS: i64 = 5_000;

/// What is known of removed endpoints' backlogs. It is not saved.
#[derive(Debug, Clone, Default)]
pub(super) struct Orphans {
    /// For each endpoint, the time of its removal, where counting began, and the result.
    counted: BTreeMap<Box<str>, (i64, Position, u64)>,
    samples_lost: u64,
}

/// The backlog of a removed endpoint, which has yet to be counted.
#[derive(Debug)]
pub struct Orphan {
    /// The endpoint's identity.
    pub endpoint: Box<str>,
    /// Its identities, and the position before which it gets all records.
    pub(crate) names: Vec<Box<str>>,
    pub(crate) all_until: Position,
    pub(crate) removed_at_ms: i64,
    pub(crate) from: Position,
    pub(crate) segments: Vec<u64>,
}

#[doc(hidden)]
impl CursorSet {
    /// The next removed endpoint whose backlog in these segments is unknown, or has been cut.
    pub fn uncounted_orphan(&self, segments: &Segments, now_ms: i64) -> Option<Orphan> {
        let begin = segments.begin()?;
        self.holding().find_map(|cursor| {
            let removed_at_ms = cursor.removed_at_ms.filter(|_| self.configured)?;
            let from = cursor.low_water.max(begin);
            let counted = self.orphans.counted.get(&cursor.endpoint);
            let is_known = counted.is_some_and(|one| (one.0, one.1) == (removed_at_ms, from));
            (!is_known && now_ms.saturating_sub(removed_at_ms) >= SETTLED_MS).then(|| {
                let mut names = self.former(&cursor.endpoint);
                names.push(cursor.endpoint.clone());
                let all_until = self.backfill_until(&cursor.endpoint).unwrap_or_default();
                let segments = segments.iter_from(from.segment).map(|one| one.segment);
                Orphan {
                    endpoint: cursor.endpoint.clone(),
                    names,
                    all_until,
                    removed_at_ms,
                    from,
                    segments: segments.collect(),
                }
            })
        })
    }

    /// Takes the result of [`Orphan::count`]. Returns whether it tells of a new backlog.
    pub fn set_counted(&mut self, orphan: &Orphan, samples: u64) -> bool {
        let mut counted = std::mem::take(&mut self.orphans.counted);
        counted.retain(|endpoint, _| self.get(endpoint).is_some());
        let count = (orphan.removed_at_ms, orphan.from, samples);
        let before = counted.insert(orphan.endpoint.clone(), count);
        self.orphans.counted = counted;
        samples > 0 && before.is_none_or(|before| before.0 != orphan.removed_at_ms)
    }

    /// The removed endpoints that have a backlog, each with the number of its samples.
    pub fn orphans(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.orphans.counted.keys().filter_map(|one| self.get(one));
        let all = all.map(|cursor| (&*cursor.endpoint, self.orphans.samples_of(cursor)));
        all.filter(|(_, samples)| *samples > 0)
    }

    /// The samples of backlogs without a successor whose cursors have expired.
    pub fn orphaned_samples_lost(&self) -> u64 {
        self.orphans.samples_lost
    }
}

impl Orphans {
    fn samples_of(&self, cursor: &Cursor) -> u64 {
        let counted = self.counted.get(&cursor.endpoint);
        let counted = counted.filter(|one| Some(one.0) == cursor.removed_at_ms);
        counted.map_or(0, |(_, _, samples)| *samples)
    }

    pub(super) fn lose(&mut self, cursor: &Cursor) {
        self.samples_lost += self.samples_of(cursor);
    }
}

/// What sends the backlog of a removed endpoint.
pub fn remedy(endpoint: &str) -> String {
    format!("add `former_names: [{endpoint:?}]` to the endpoint that is to get them, and reload")
}
