//! Plans and performs the removal of old records from a WAL that no process has open.
//!
//! Only whole segments are deleted. Older records in a remaining segment are skipped by moving the
//! cursors past them.

use super::survey::Sum;
use super::walk::{RecordHead, walk};
use crate::cursor::CursorSet;
use crate::error::ReadError;
use crate::format::QUARANTINE_DIR;
use crate::recovery::{read_cursors, segment_files, write_cursors};
use crate::scrape::Position;
use crate::segment::header::file_name;
use crate::segments::start_of;
use crate::storage::{Storage, ignore_not_found};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The segments and records that `ringscrape wal cut` removes from one WAL directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CutPlan {
    /// The numbers and file sizes of the segments to delete.
    pub segments: Vec<(u64, u64)>,
    /// The endpoints' cursors that lie before this position are moved to it, so that they skip the
    /// removed records.
    pub from: Option<Position>,
    /// The totals of all removed records.
    pub removed: Sum,
    /// The removed records that each endpoint has not acknowledged.
    pub lost: BTreeMap<Box<str>, Sum>,
}

impl CutPlan {
    /// Whether applying the plan would change nothing.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.from.is_none()
    }

    fn record(&mut self, cursors: &CursorSet, head: &RecordHead) {
        self.removed.record(head);
        if head.route.is_aggregation_notes() {
            return;
        }
        for endpoint in head.route.identities() {
            let cursor_at = cursors.get(endpoint).map(|cursor| cursor.low_water);
            if head.position >= cursor_at.unwrap_or_default() {
                self.lost.entry(endpoint.clone()).or_default().record(head);
            }
        }
    }
}

/// Plans the removal of all records up to the first one at or after `before_ms` (milliseconds since
/// the Unix epoch). Read-only.
///
/// # Errors
/// A file cannot be read.
pub fn plan_before(
    storage: &dyn Storage,
    dir: &Path,
    before_ms: i64,
) -> Result<CutPlan, ReadError> {
    let cursors = read_cursors(storage, dir)?.cursors;
    let mut plan = CutPlan::default();
    for (segment, bytes) in segment_files(storage, dir)? {
        let mut first: Option<Position> = None;
        let walked = walk(storage, dir, segment, &mut |head| {
            if first.is_none() && head.timestamp_ms < before_ms {
                plan.record(&cursors, head);
            } else if first.is_none() {
                first = Some(head.position);
            }
        })?;
        let begun_ms = walked.created_ms.unwrap_or(i64::MIN);
        match first {
            Some(position) => {
                if !plan.removed.eq(&Sum::default()) {
                    plan.from = Some(position);
                }
                return Ok(plan);
            }
            // The segment has no record to keep. If no record has been removed so far, the segment
            // is empty or unreadable, so judge its age by the creation time in its header.
            // Otherwise assume that it is as old as the removed records.
            None if plan.removed == Sum::default() && begun_ms >= before_ms => return Ok(plan),
            None => {
                plan.segments.push((segment, bytes));
                plan.from = Some(start_of(segment + 1));
            }
        }
    }
    Ok(plan)
}

/// Plans the removal of one segment, even if it is unsent or unreadable. Read-only.
///
/// # Errors
/// The directory cannot be read, or has no such segment (`NotFound`).
pub fn plan_segment(storage: &dyn Storage, dir: &Path, segment: u64) -> Result<CutPlan, ReadError> {
    let path = dir.join(file_name(segment));
    let files = segment_files(storage, dir)?;
    let Some(file) = files.into_iter().find(|(number, _)| *number == segment) else {
        let source = io::Error::from(io::ErrorKind::NotFound);
        return Err(ReadError::new("open", &path, source));
    };
    let cursors = read_cursors(storage, dir)?.cursors;
    let mut plan = CutPlan {
        segments: vec![file],
        ..CutPlan::default()
    };
    walk(storage, dir, segment, &mut |head| {
        plan.record(&cursors, head)
    })?;
    Ok(plan)
}

/// Applies a plan. Cursors are saved first, so that after a crash less is removed than planned, but
/// the WAL is consistent. With `keep`, files are moved to `quarantine/` instead of being deleted.
///
/// # Errors
/// A file cannot be changed. Calling `apply` again resumes the removal.
pub fn apply(
    storage: &dyn Storage,
    dir: &Path,
    plan: &CutPlan,
    keep: bool,
) -> Result<(), ReadError> {
    if let Some(from) = plan.from {
        move_cursors(storage, dir, plan, from)?;
    }
    let quarantine = dir.join(QUARANTINE_DIR);
    if keep && !plan.segments.is_empty() {
        storage
            .create_dir_all(&quarantine)
            .map_err(|source| ReadError::new("create", &quarantine, source))?;
    }
    for (segment, _) in &plan.segments {
        let name = file_name(*segment);
        let path = dir.join(&name);
        let done = match keep {
            true => storage.rename(&path, &quarantine.join(&name)),
            false => storage.remove(&path),
        };
        ignore_not_found(done).map_err(|error| ReadError::new("remove", &path, error))?;
    }
    storage
        .sync_dir(dir)
        .map_err(|source| ReadError::new("sync", dir, source))
}

fn move_cursors(
    storage: &dyn Storage,
    dir: &Path,
    plan: &CutPlan,
    from: Position,
) -> Result<(), ReadError> {
    let mut cursors = read_cursors(storage, dir)?.cursors;
    // Create missing cursors first. An endpoint without one would start at the oldest record on
    // disk, and so send records that it should skip.
    for endpoint in plan.lost.keys() {
        cursors.add_unless_known(endpoint, from);
    }
    let endpoints: Vec<Box<str>> = cursors
        .iter()
        .map(|cursor| cursor.endpoint.clone())
        .collect();
    for endpoint in &endpoints {
        cursors.advance(endpoint, from, from);
    }
    write_cursors(storage, dir, &mut cursors)
}
