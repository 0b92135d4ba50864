//! Counts how many samples of a segment are for each endpoint.

use crate::cursor::orphans::{BACKLOG_AGE_MS, OrphanedBacklog};
use crate::error::ReadError;
use crate::recovery::index_of;
use crate::scrape::Position;
use crate::segment::file::{FrameError, SegmentFile};
use crate::segment::load::Loader;
use crate::storage::Storage;
use crate::walk::{RecordHead, walk};
use std::cmp::Ordering;
use std::path::Path;

/// A filter that selects the WAL records for one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The endpoint's current and previous identities.
    pub names: Vec<Box<str>>,
    /// Records before this position count for the endpoint even if they were addressed to others,
    /// because it is being backfilled with them.
    pub all_until: Position,
}

/// For each endpoint in `owners`, counts its samples and staleness markers in a segment from offset
/// `from` on. This does blocking reads of the index and the routes (each record's set of
/// endpoints). Records whose route is damaged count for every endpoint.
///
/// # Errors
/// The file cannot be read.
pub fn samples_for(
    storage: &dyn Storage,
    dir: &Path,
    segment: u64,
    from: u32,
    owners: &[Owner],
) -> Result<Vec<u64>, ReadError> {
    let mut samples = vec![0; owners.len()];
    let file = match SegmentFile::open(storage, dir, segment) {
        Ok(file) => file,
        Err(FrameError::Io(error)) => return Err(error),
        Err(FrameError::Damage(_)) => return Ok(samples),
    };
    let index = index_of(&file)?;
    let limit = file.len()?;
    // Each set of endpoints (`Route`) is read only once, so the loader needs no cache.
    let mut loader = Loader::new(0);
    for route in &index.routes {
        let endpoints = match loader.route(&file, route.route, limit) {
            Ok(route) => Some(route.endpoints.clone()),
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(_)) => None,
        };
        for (owner, samples) in owners.iter().zip(&mut samples) {
            let is_for = endpoints
                .as_ref()
                .is_none_or(|all| owner.names.iter().any(|name| all.contains(name)));
            let until = match owner.all_until.segment.cmp(&segment) {
                Ordering::Less => from,
                Ordering::Equal => owner.all_until.offset.max(from),
                Ordering::Greater => u32::MAX,
            };
            *samples += match is_for {
                true => route.samples_from(from),
                false => route.samples_from(from) - route.samples_from(until),
            };
        }
    }
    Ok(samples)
}

#[doc(hidden)]
impl OrphanedBacklog {
    /// Counts the samples that the endpoint has not acknowledged. This does blocking reads.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn count(&self, storage: &dyn Storage, dir: &Path) -> Result<u64, ReadError> {
        let names = self.names.clone();
        let backfill_until = self.backfill_until;
        let mut samples = 0;
        let owners = &[Owner {
            names,
            all_until: backfill_until,
        }];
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
            && (head.position < self.backfill_until || self.names.iter().any(is_named))
    }
}
