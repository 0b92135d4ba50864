//! Counts the backlogs of endpoints that were removed without a successor.

use super::{Cursor, CursorSet};
use crate::error::ReadError;
use crate::scrape::Position;
use crate::segments::Segments;
use crate::share::{Owner, samples_for};
use crate::storage::Storage;
use crate::tools::walk::{RecordHead, walk};
use std::collections::BTreeMap;
use std::path::Path;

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
    owner: Owner,
    removed_at_ms: i64,
    from: Position,
    segments: Vec<u64>,
}

impl Orphan {
    /// Counts the samples of the records that the endpoint lacks. Blocks on the disk.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn count(&self, storage: &dyn Storage, dir: &Path) -> Result<u64, ReadError> {
        let (mut samples, owners) = (0, std::slice::from_ref(&self.owner));
        for segment in &self.segments {
            let from = self.from.max(Position::new(*segment, 0));
            let counted = samples_for(storage, dir, *segment, from.offset, owners)?[0];
            if samples == 0 && counted > 0 {
                let mut is_behind = false;
                walk(storage, dir, *segment, &mut |head| {
                    is_behind |= self.was_overdue(head);
                })?;
                if !is_behind {
                    return Ok(0);
                }
            }
            samples += counted;
        }
        Ok(samples)
    }

    fn was_overdue(&self, head: &RecordHead) -> bool {
        let is_named = |name| head.route.endpoints.contains(name);
        head.position >= self.from
            && head.timestamp_ms.saturating_add(BACKLOG_AGE_MS) <= self.removed_at_ms
            && (head.position < self.owner.all_until || self.owner.names.iter().any(is_named))
    }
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
                    owner: Owner { names, all_until },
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
