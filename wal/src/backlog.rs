//! Opens a WAL directory left from a run with a different number of shards, and keeps it until all
//! of its records are sent.

use crate::caps::Cap;
use crate::cursor::CursorSet;
use crate::error::{Damage, ReadError};
use crate::format::{CURSOR_FILE, QUARANTINE_DIR};
use crate::log::{EndpointCap, Loss, ShardLog};
use crate::quota::{Measure, Quota};
use crate::recovery::{Recovered, recover, recover_readable, samples_between, write_cursors};
use crate::scrape::Position;
use crate::segment::header::file_name;
use crate::segments::{Deletion, DeletionCause, SegmentInfo, Segments, start_of};
use crate::share::{Owner, samples_for};
use crate::storage::{Storage, ignore_not_found, list, remove};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A WAL directory that gets no new records and is removed once all its records are sent.
#[derive(Debug)]
pub struct Backlog {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    segments: Segments,
    cursors: CursorSet,
    damage: Vec<Damage>,
    deletions: Vec<Deletion>,
    /// Segments that are no longer needed, but whose files are not yet deleted.
    to_delete: Vec<u64>,
    /// Segments whose files are moved to the quarantine directory instead of being deleted.
    set_aside: BTreeSet<u64>,
    unreadable: Vec<ReadError>,
    end: Position,
    /// An endpoint's samples in a segment, once `cut` has counted them.
    sample_counts: BTreeMap<(Box<str>, u64), u64>,
    quota: Quota,
}

impl Backlog {
    /// Opens and recovers a directory. Blocking.
    ///
    /// # Errors
    /// The directory or a file in it cannot be read or changed.
    pub fn open(storage: Arc<dyn Storage>, dir: PathBuf) -> Result<Self, ReadError> {
        let found = recover(&*storage, &dir, u64::MAX)?;
        Ok(Self::of(storage, dir, found))
    }

    /// Like [`Backlog::open`], but skips unreadable files and leaves them for a later start.
    /// Cursors are then not saved, because they would move past those files.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn open_readable(storage: Arc<dyn Storage>, dir: PathBuf) -> Result<Self, ReadError> {
        let found = recover_readable(&*storage, &dir)?;
        Ok(Self::of(storage, dir, found))
    }

    fn of(storage: Arc<dyn Storage>, dir: PathBuf, found: Recovered) -> Self {
        let last = found.segments.iter().next_back().map(|info| info.segment);
        Self {
            storage,
            dir,
            end: start_of(last.map_or(0, |last| last + 1)),
            segments: found.segments,
            cursors: found.cursors,
            damage: found.damage,
            deletions: Vec::new(),
            to_delete: Vec::new(),
            set_aside: BTreeSet::new(),
            unreadable: found.unreadable,
            sample_counts: BTreeMap::new(),
            quota: Quota::default(),
        }
    }

    /// Makes size limits apply to this WAL together with `live` and the WALs that share its limits.
    #[doc(hidden)]
    pub fn share_limits_with(&mut self, live: &ShardLog) {
        self.quota = live.quota.sibling();
    }

    /// The path of the WAL directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The errors of the files that `open_readable` skipped.
    pub fn unreadable(&self) -> &[ReadError] {
        &self.unreadable
    }

    /// Whether a segment file could not be read and was skipped, so that its records stay unsent.
    pub fn lacks_segments(&self) -> bool {
        let mut paths = self.unreadable.iter().map(|error| &error.path);
        paths.any(|path| !path.ends_with(CURSOR_FILE))
    }

    /// Marks a partly unreadable segment, so that `release` moves it to the quarantine directory
    /// instead of deleting it.
    pub fn set_aside(&mut self, segment: u64) {
        self.set_aside.insert(segment);
    }

    /// The WAL's segments; read them with a `LogReader` on `dir()`.
    pub fn segments(&self) -> &Segments {
        &self.segments
    }

    /// The endpoints' cursors (positions in the WAL). Pass `begin()` as the start position to
    /// `CursorSet::configure`, so that an endpoint without a cursor gets all of its records.
    pub fn cursors(&self) -> &CursorSet {
        &self.cursors
    }

    /// Mutable access to the endpoints' cursors (positions in the WAL).
    pub fn cursors_mut(&mut self) -> &mut CursorSet {
        &mut self.cursors
    }

    /// Start of the oldest segment.
    pub fn begin(&self) -> Position {
        self.segments.begin().unwrap_or(self.end)
    }

    /// The position after the last segment.
    pub fn end(&self) -> Position {
        self.end
    }

    /// Deletes acknowledged segments and saves the cursors. Returns true when nothing is left to
    /// send. The directory is then removed, unless it holds segments that were skipped as
    /// unreadable, which are kept with the cursors. Blocking.
    ///
    /// # Errors
    /// A file cannot be deleted or written; call again later.
    pub fn release(&mut self) -> Result<bool, ReadError> {
        if let Some(low_water) = self.cursors.low_water(self.end) {
            let released = self.segments.release(low_water);
            self.to_delete.extend(released.iter().map(|d| d.segment));
            self.deletions.extend(released);
        }
        while let Some(segment) = self.to_delete.last() {
            match self.set_aside.contains(segment) {
                true => self.quarantine(*segment)?,
                false => remove(&*self.storage, &self.dir.join(file_name(*segment)))?,
            }
            self.to_delete.pop();
        }
        if self.segments.count() > 0 {
            if self.unreadable.is_empty() {
                write_cursors(&*self.storage, &self.dir, &mut self.cursors)?;
            }
            return Ok(false);
        }
        if !self.lacks_segments() {
            self.remove_dir()?;
        }
        Ok(true)
    }

    /// Marks the segments that exceed the size or age limit for deletion by the next `release`.
    /// Returns how many unacknowledged samples are lost, and which limit caused each loss.
    /// Blocking.
    pub fn retain(
        &mut self,
        bytes_max: Option<u64>,
        oldest_ms: Option<i64>,
    ) -> Vec<(DeletionCause, u64)> {
        self.retain_counting(bytes_max, oldest_ms, |this, segment, (from, to)| {
            samples_between(&*this.storage, &this.dir, segment, from, to)
        })
    }

    /// Like `retain`, but calls `count` to get the number of samples lost between two offsets of a
    /// segment.
    #[doc(hidden)]
    pub fn retain_counting(
        &mut self,
        bytes_max: Option<u64>,
        oldest_ms: Option<i64>,
        count: impl Fn(&Self, u64, (u32, u32)) -> Result<u64, ReadError>,
    ) -> Vec<(DeletionCause, u64)> {
        // Until the endpoints are configured, it is unknown which samples are unacknowledged, so
        // losses cannot be counted.
        let Some(low_water) = self.cursors.low_water(self.end) else {
            return Vec::new();
        };
        let bytes_max = bytes_max.map(|max| self.segments.allowance(&self.quota, max));
        for cursor in self.cursors.holding() {
            let (bytes, _) = self.segments.held(cursor.low_water);
            self.quota
                .total(Measure::HeldBy(cursor.endpoint.clone()), bytes);
        }
        let deletions = self
            .segments
            .retain(bytes_max, oldest_ms, low_water, self.end);
        let mut lost = Vec::new();
        for deletion in &deletions {
            self.to_delete.push(deletion.segment);
            if let Some(offsets) = deletion.lost {
                let counted = count(self, deletion.segment, offsets);
                // An unreadable segment counts as entirely lost.
                lost.push((deletion.cause, counted.unwrap_or(deletion.samples)));
            }
        }
        self.deletions.extend(deletions);
        lost
    }

    /// Moves an endpoint's cursor past its oldest segments while its backlog exceeds `cap`, as
    /// `ShardLog::cut` does. Samples that were put in a request are counted by the sender.
    /// Blocking.
    #[doc(hidden)]
    pub fn cut(&mut self, cap: &EndpointCap, now_ms: i64) -> Vec<Loss> {
        let endpoint = &cap.endpoint;
        let Some(cursor) = self.cursors.get(endpoint) else {
            return Vec::new();
        };
        let low_water = cursor.low_water;
        let sent = cursor.highest_sent.max(cursor.low_water);
        let mut names = self.cursors.former(endpoint);
        names.extend(cap.former.iter().chain([endpoint]).cloned());
        let all_until = self.cursors.backfill_until(endpoint).unwrap_or_default();
        let owner = [Owner { names, all_until }];
        let count = |info: &SegmentInfo, from| {
            let counted = samples_for(&*self.storage, &self.dir, info.segment, from, &owner);
            counted
                .ok()
                .and_then(|samples| samples.first().copied())
                .unwrap_or(info.samples)
        };
        let mut bytes_of = |info: &SegmentInfo| {
            let own = self.sample_counts.entry((endpoint.clone(), info.segment));
            let own = *own.or_insert_with(|| count(info, 0));
            u64::from(info.bytes) * own.min(info.samples) / info.samples.max(1)
        };
        let is_held = |info: &&SegmentInfo| Position::new(info.segment, info.data_end) > low_water;
        let held = || self.segments.iter().filter(is_held);
        let mut bytes: u64 = cap.bytes_max.map_or(0, |_| held().map(&mut bytes_of).sum());
        let bytes_max = cap.bytes_max.map(|max| {
            let sizes = held().map(|info| (info.last_ms(), bytes_of(info)));
            self.quota
                .allowance(cap.measure(), bytes, sizes.collect(), max)
        });
        let mut losses = Vec::new();
        for info in held() {
            let is_old = |max| now_ms.saturating_sub(info.last_ms()) > max;
            let cap = match bytes_max.is_some_and(|max| bytes > max) {
                true => Cap::EndpointBytes,
                false if cap.age_ms_max.is_some_and(is_old) => Cap::EndpointAge,
                false => break,
            };
            bytes = bytes.saturating_sub(bytes_of(info));
            let from = sent.clamp(
                Position::new(info.segment, 0),
                Position::new(info.segment, info.data_end),
            );
            let until = start_of(info.segment + 1);
            self.cursors.advance(endpoint, until, until);
            losses.push(Loss {
                endpoint: endpoint.clone(),
                cap,
                until,
                samples: count(info, from.offset),
            });
        }
        losses
    }

    /// Returns and clears the list of segments that `release` has deleted since the last call.
    pub fn take_deletions(&mut self) -> Vec<Deletion> {
        std::mem::take(&mut self.deletions)
    }

    /// Returns and clears the list of damaged byte ranges that `open` found.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        std::mem::take(&mut self.damage)
    }

    fn quarantine(&self, segment: u64) -> Result<(), ReadError> {
        let path = self.dir.join(file_name(segment));
        let quarantine = self.dir.join(QUARANTINE_DIR);
        let moved = self.storage.create_dir_all(&quarantine).and_then(|()| {
            self.storage
                .rename(&path, &quarantine.join(file_name(segment)))
        });
        ignore_not_found(moved).map_err(|error| ReadError::new("move to quarantine", &path, error))
    }

    /// Removes the directory, unless it holds quarantined files.
    fn remove_dir(&self) -> Result<(), ReadError> {
        remove(&*self.storage, &self.dir.join(CURSOR_FILE))?;
        let left = list(&*self.storage, &self.dir)?;
        if left.iter().any(|entry| entry.name == QUARANTINE_DIR) {
            return Ok(());
        }
        match ignore_not_found(self.storage.remove_dir(&self.dir)) {
            Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => {
                Err(ReadError::new("delete", &self.dir, error))
            }
            _ => Ok(()),
        }
    }
}
