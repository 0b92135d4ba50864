//! Repairs a WAL directory after a crash: truncates incomplete final writes, copies damaged bytes
//! to a quarantine directory and deletes leftover temporary files.

use crate::cursor::backlogs::RecoveredBacklogs;
use crate::error::{Damage, DamageKind, ReadError};
use crate::format::{FRAMES_START, QUARANTINE_DIR, TRIAL_FILE};
use crate::segment::file::{FrameError, ReadBuffer, SegmentFile};
use crate::segment::header::{file_name, is_thinned_name};
use crate::segment::scan::scan;
use crate::segments::SegmentInfo;
use crate::storage::{Storage, ignore_not_found, list};
use std::io;
use std::path::{Path, PathBuf};

/// The most bytes quarantined per damaged range.
const QUARANTINE_BYTES_MAX: u32 = 16 << 20;

/// The state of repairing one WAL directory. It collects the damage found and the repairs that
/// failed.
pub(super) struct Repair<'a> {
    pub(super) storage: &'a dyn Storage,
    pub(super) dir: &'a Path,
    pub(super) backlogs: &'a mut RecoveredBacklogs,
    pub(super) changed: bool,
    pub(super) damage: &'a mut Vec<Damage>,
    pub(super) unrepaired: &'a mut Vec<ReadError>,
}

impl Repair<'_> {
    /// Deletes the temporary file, of up to 64 MiB, that tests the disk after a write failure. A
    /// killed process may have left it behind.
    pub(super) fn remove_probe_file(&mut self) -> Result<(), ReadError> {
        let entries = list(self.storage, self.dir)?;
        if entries.iter().any(|entry| entry.name == TRIAL_FILE) {
            let path = self.dir.join(TRIAL_FILE);
            // The file may be gone already, because the running WAL tests the disk with a file of
            // the same name and then deletes it.
            let removed = ignore_not_found(self.storage.remove(&path));
            self.record_failure("delete", &path, removed);
        }
        Ok(())
    }

    /// Recovers one segment. Its records from offset `end` on are obsolete, because they were
    /// written again to a later segment after a disk failure.
    pub(super) fn segment(
        &mut self,
        segment: u64,
        bytes: u32,
        end: Option<u32>,
    ) -> Result<Option<SegmentInfo>, ReadError> {
        let whole = |kind| Damage::new(segment, 0..bytes, kind);
        let path = self.dir.join(file_name(segment));
        let file = match SegmentFile::open(self.storage, self.dir, segment) {
            Ok(file) => file,
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(DamageKind::Version)) => {
                // A newer version of the program wrote this segment, so leave the file for that
                // version to read.
                self.damage.push(whole(DamageKind::Version));
                return Ok(None);
            }
            Err(FrameError::Damage(_)) if bytes < FRAMES_START => {
                self.damage.push(whole(DamageKind::TornTail));
                let removed = self.storage.remove(&path);
                self.record_failure("delete", &path, removed);
                return Ok(None);
            }
            Err(FrameError::Damage(kind)) => {
                self.damage.push(whole(kind));
                let moved = self
                    .quarantine_dir()
                    .and_then(|dir| self.storage.rename(&path, &dir.join(file_name(segment))));
                self.record_failure("move to quarantine", &path, moved);
                return Ok(None);
            }
        };
        let stored_bytes = bytes;
        let is_thinned = file.is_thinned();
        let mut bytes = match is_thinned {
            true => file.len()?,
            false => bytes,
        };
        if let Some(end) = end.filter(|end| *end < bytes) {
            if end <= FRAMES_START {
                let removed = self.storage.remove(&path);
                self.record_failure("delete", &path, removed);
                return Ok(None);
            }
            // A file that was rewritten without the records already sent is never truncated. Its
            // obsolete records, from offset `end` on, are just not read.
            if !is_thinned {
                let cut = self.storage.truncate(&path, u64::from(end));
                self.record_failure("truncate the rewritten records of", &path, cut);
            }
            bytes = end;
        }
        let mut info = SegmentInfo {
            segment,
            bytes: match is_thinned {
                true => stored_bytes,
                false => bytes,
            },
            data_end: bytes,
            written: bytes,
            open: false,
            settled: true,
            records: 0,
            samples: 0,
            timestamp_ms_max: i64::MIN,
            created_ms: file.header.created_ms,
        };
        let mut window = ReadBuffer::new(64 << 10);
        if (end.is_none() || is_thinned)
            && let Some((index, data_end)) = file.index(&mut window)?
            && end.is_none_or(|end| end >= data_end)
        {
            info.data_end = data_end;
            info.records = index.records();
            info.samples = index.samples_from(0);
            info.timestamp_ms_max = index.timestamp_ms_max;
            self.backlogs.add(&file, &index, data_end);
            return Ok(Some(info));
        }
        let found = scan(&file, bytes)?;
        for place in &found.damage {
            if is_thinned {
                // This file is a copy of the segment without the records already sent. It was
                // complete before it replaced the original, so the damage cannot be an interrupted
                // write.
                self.quarantine(&file, place)?;
            } else if place.kind == DamageKind::TornTail {
                let cut = self.storage.truncate(&path, u64::from(place.from));
                self.record_failure("truncate the incomplete last write of", &path, cut);
                info.bytes = place.from;
                info.written = place.from;
            } else if place.kind != DamageKind::Version {
                self.quarantine(&file, place)?;
            }
        }
        info.data_end = found.data_end;
        info.records = found.index.records();
        info.samples = found.index.samples();
        info.timestamp_ms_max = found.index.timestamp_ms_max();
        self.backlogs
            .add(&file, &found.index.finish(), found.data_end);
        self.damage.extend(found.damage);
        Ok(Some(info))
    }

    /// Deletes the temporary files left by interrupted attempts to rewrite a segment without the
    /// records already sent.
    pub(super) fn remove_unfinished(&mut self) -> Result<(), ReadError> {
        let entries = list(self.storage, self.dir)?;
        let names = entries.iter().filter(|entry| !entry.is_dir);
        for entry in names.filter(|entry| is_thinned_name(&entry.name)) {
            let path = self.dir.join(&entry.name);
            let removed = self.storage.remove(&path);
            self.record_failure("delete", &path, removed);
        }
        Ok(())
    }

    /// Copies a damaged range into the quarantine directory.
    fn quarantine(&mut self, file: &SegmentFile, place: &Damage) -> Result<(), ReadError> {
        let to = place
            .to
            .min(place.from.saturating_add(QUARANTINE_BYTES_MAX));
        let bytes = file.raw(place.from, to)?;
        let name = format!("{:020}-{:010}.bytes", place.segment, place.from);
        let path = self.dir.join(QUARANTINE_DIR).join(name);
        let copied = self
            .quarantine_dir()
            .and_then(|_| self.storage.write_at(&path, 0, &bytes));
        self.record_failure("write", &path, copied);
        Ok(())
    }

    fn quarantine_dir(&self) -> io::Result<PathBuf> {
        let quarantine = self.dir.join(QUARANTINE_DIR);
        self.storage.create_dir_all(&quarantine)?;
        self.storage.sync_dir(self.dir)?;
        Ok(quarantine)
    }

    fn record_failure(&mut self, verb: &'static str, path: &Path, done: io::Result<()>) {
        self.changed = true;
        if let Err(source) = done {
            self.unrepaired.push(ReadError::new(verb, path, source));
        }
    }
}
