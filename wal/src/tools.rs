//! Inspects and verifies a WAL directory for the `ringscrape wal` commands.
//!
//! `walk` lists records, `survey` sums them, `labels` decodes series, and `cut` removes old
//! records. All except `cut` only read, so they are safe beside a running process.

use crate::codec::record::access_record;
use crate::cursor::CursorFile;
use crate::error::{Damage, DamageKind, ReadError};
use crate::format::{CURSOR_FILE, FRAMES_START, KINDS, Kind, TRAILER_FRAME_BYTES};
use crate::reader::LogReader;
use crate::recovery::{read_cursors, segment_files};
use crate::scrape::Position;
use crate::segment::file::{FrameError, ReadBuffer, SegmentFile};
use crate::segment::header::parse_file_name;
use crate::segment::index::Index;
use crate::segment::scan::{scan, scan_each};
use crate::segments::Readable;
use crate::storage::Storage;
use crate::tail::Entry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub mod cut;
pub mod labels;
pub mod survey;
/// Lists the records of a segment file without decoding their values, and reports its damage.
pub mod walk {
    pub use crate::walk::{RecordHead, Walked, walk, walk_decoding};
}

/// Whether a record in `dir` has version 3, which the releases up to `f3ba5ddf` would skip.
///
/// # Errors
/// A file cannot be listed or read.
#[doc(hidden)]
pub fn shares_timestamps(storage: &dyn Storage, dir: &Path) -> Result<bool, ReadError> {
    let mut shares = false;
    for segment in segments(storage, dir)? {
        let file = match SegmentFile::open(storage, dir, segment) {
            Ok(file) => file,
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(_)) => continue,
        };
        scan_each(&file, file.len()?, &mut |_, _, record| {
            shares |= record
                .sides
                .as_ref()
                .is_some_and(|disk| disk.shares_timestamps());
            Ok(())
        })?;
        if shares {
            break;
        }
    }
    Ok(shares)
}

/// The result of verifying one segment file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SegmentReport {
    /// The segment's sequence number.
    pub segment: u64,
    /// Size of the file (bytes).
    pub bytes: u64,
    /// The offset at which the records end.
    pub data_end: u32,
    /// When the segment was created, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// The count and size of the frames (including headers and padding), indexed by `Kind as
    /// usize`; index 0 is unused.
    pub frames: [FrameCount; KINDS],
    /// The number of values and staleness markers.
    pub samples: u64,
    /// The number of values by encoding: equal to the base value that they are delta-encoded
    /// against, 16-bit difference, 32-bit difference, raw 64-bit.
    pub codes: [u64; 4],
    /// Whether the segment ends with an index, and whether that index is correct.
    pub index: IndexState,
    /// The damaged ranges.
    pub damage: Vec<Damage>,
}

/// The totals of one kind of frame.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FrameCount {
    /// The number of frames.
    pub frames: u64,
    /// The total size of the frames, in bytes.
    pub bytes: u64,
}

/// Whether a segment ends with an index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IndexState {
    /// There is no index, because the segment is still open or its writer crashed.
    #[default]
    Missing,
    /// The index matches the frames.
    Good,
    /// The index contradicts the frames.
    Wrong,
}

/// Segments in a directory, oldest first.
///
/// # Errors
/// The directory cannot be read.
pub fn segments(storage: &dyn Storage, dir: &Path) -> Result<Vec<u64>, ReadError> {
    let files = segment_files(storage, dir)?;
    Ok(files.into_iter().map(|(segment, _)| segment).collect())
}

/// Finds the WAL directories at `path` and returns their names and paths: either `path` itself, or
/// the `shard-NNN` directories in it or in its `wal` directory. WALs of earlier shard counts
/// (`former-NNNNNN/shard-NNN`) come first.
///
/// # Errors
/// A directory cannot be read.
pub fn log_dirs(storage: &dyn Storage, path: &Path) -> Result<Vec<(String, PathBuf)>, ReadError> {
    let list = |dir: &Path| crate::storage::list(storage, dir);
    let here = list(path)?;
    let is_log = |name: &str| name == CURSOR_FILE || parse_file_name(name).is_some();
    if here
        .iter()
        .any(|entry| !entry.is_dir && is_log(&entry.name))
    {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        return Ok(vec![(name.into_owned(), path.to_path_buf())]);
    }
    // Skip directories that a running process moved aside because they blocked its WAL's path.
    let is_named =
        |name: &str, start: &str| name.starts_with(start) && !name.ends_with(".replaced");
    let below = path.join("wal");
    for (dir, entries) in [(&below, list(&below)?), (&path.to_path_buf(), here)] {
        let below = |start: &str| {
            let folders = entries.iter().filter(|entry| entry.is_dir);
            let mut names: Vec<String> = folders.map(|entry| entry.name.clone()).collect();
            names.retain(|name| is_named(name, start));
            names.sort_unstable();
            names
        };
        let mut wals = Vec::new();
        for former in below("former-") {
            let shards = list(&dir.join(&former))?;
            let shards = shards
                .iter()
                .filter(|entry| is_named(&entry.name, "shard-"));
            wals.extend(shards.map(|shard| format!("{former}/{}", shard.name)));
        }
        wals.sort_unstable();
        wals.extend(below("shard-"));
        if !wals.is_empty() {
            let with_path = |name: String| (name.clone(), dir.join(name));
            return Ok(wals.into_iter().map(with_path).collect());
        }
    }
    Ok(Vec::new())
}

/// Segments in a directory with the sizes of their files (bytes), oldest first.
///
/// # Errors
/// The directory cannot be read.
pub fn segment_sizes(storage: &dyn Storage, dir: &Path) -> Result<Vec<(u64, u64)>, ReadError> {
    segment_files(storage, dir)
}

/// Reads the saved cursors.
///
/// # Errors
/// The cursor file cannot be read.
pub fn cursors(storage: &dyn Storage, dir: &Path) -> Result<CursorFile, ReadError> {
    read_cursors(storage, dir)
}

/// Verifies a segment by reading all its frames and decoding every record. Read-only.
///
/// # Errors
/// The file cannot be opened or read.
pub fn verify(
    storage: Arc<dyn Storage>,
    dir: &Path,
    segment: u64,
) -> Result<SegmentReport, ReadError> {
    let mut report = SegmentReport {
        segment,
        ..SegmentReport::default()
    };
    let file = match SegmentFile::open(&*storage, dir, segment) {
        Ok(file) => file,
        Err(FrameError::Io(error)) => return Err(error),
        Err(FrameError::Damage(kind)) => {
            report.damage.push(Damage::new(segment, 0..0, kind));
            return Ok(report);
        }
    };
    let len = file.len()?;
    report.bytes = file.stored_bytes()?;
    report.created_ms = file.header.created_ms;
    let mut window = ReadBuffer::new(1 << 20);
    let index = file.index(&mut window)?;
    let found = scan(&file, len)?;
    report.data_end = found.data_end;
    report.samples = found.index.samples();
    report.damage = found.damage;
    count_frames(&file, len, &mut window, &mut report)?;
    let rebuilt = found.index.finish();
    report.index = match index {
        None => IndexState::Missing,
        Some((index, _)) if index == rebuilt => IndexState::Good,
        Some(_) => IndexState::Wrong,
    };
    // Also decode every record, because only that finds references to missing or damaged frames.
    let mut reader = LogReader::new(storage.clone(), dir.to_path_buf());
    for_each_record(&mut reader, segment, report.data_end, |_| {})?;
    for damage in reader.take_damage() {
        if !report.damage.iter().any(|known| known.from == damage.from) {
            report.damage.push(damage);
        }
    }
    report.damage.sort_by_key(|damage| damage.from);
    Ok(report)
}

/// Returns a segment's stored index, if any, and an index rebuilt from its frames.
///
/// # Errors
/// The file cannot be opened or read, or has no valid header.
pub fn indexes(
    storage: &dyn Storage,
    dir: &Path,
    segment: u64,
) -> Result<(Option<Index>, Index), ReadError> {
    let file = match SegmentFile::open(storage, dir, segment) {
        Ok(file) => file,
        Err(FrameError::Io(error)) => return Err(error),
        Err(FrameError::Damage(_)) => {
            let source = std::io::Error::from(std::io::ErrorKind::InvalidData);
            return Err(ReadError::new(
                "read the header of a segment in",
                dir,
                source,
            ));
        }
    };
    let mut window = ReadBuffer::new(64 << 10);
    let written = file.index(&mut window)?.map(|(index, _)| index);
    let rebuilt = scan(&file, file.len()?)?.index.finish();
    Ok((written, rebuilt))
}

/// Calls `each` with every record of a segment that can be read, in order.
///
/// # Errors
/// The file cannot be opened or read.
pub fn for_each_record(
    reader: &mut LogReader,
    segment: u64,
    end_offset: u32,
    mut each: impl FnMut(&Entry),
) -> Result<(), ReadError> {
    let readable = Readable {
        segment,
        end_offset,
        next: Position::new(segment, end_offset),
    };
    let mut from = Position { segment, offset: 0 };
    while let Some(entry) = reader.next(&readable, from, &mut |_| true)? {
        from = entry.end;
        each(&entry);
    }
    Ok(())
}

fn count_frames(
    file: &SegmentFile,
    len: u32,
    window: &mut ReadBuffer,
    report: &mut SegmentReport,
) -> Result<(), ReadError> {
    let mut offset = file.stored_from(FRAMES_START);
    while offset < len {
        match file.frame(window, offset, len) {
            Ok((header, payload)) => {
                let bytes = header.frame_bytes();
                let count = &mut report.frames[header.kind as usize];
                count.frames += 1;
                count.bytes += u64::from(bytes);
                if header.kind == Kind::Record
                    && let Ok(record) = access_record(payload)
                {
                    let columns = record.column_lens();
                    let coded: u64 = columns.iter().sum();
                    let values = u64::from(record.summary().samples)
                        .saturating_sub(u64::from(record.stale_count.to_native()));
                    report.codes[0] += values.saturating_sub(coded);
                    for (sum, count) in report.codes[1..].iter_mut().zip(columns) {
                        *sum += count;
                    }
                }
                offset = file.stored_from(offset.saturating_add(bytes));
            }
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(kind)) => {
                let place = report.damage.iter().find(|place| place.from == offset);
                match place {
                    Some(place) if place.to > offset => offset = file.stored_from(place.to),
                    // Damage after the last record means that the index or the trailer was only
                    // partly written.
                    _ => {
                        let kind = if len - offset <= TRAILER_FRAME_BYTES {
                            DamageKind::TornTail
                        } else {
                            kind
                        };
                        let damage = Damage::new(report.segment, offset..len, kind);
                        report.damage.push(damage);
                        return Ok(());
                    }
                }
            }
        }
    }
    Ok(())
}
