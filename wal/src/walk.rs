//! Lists the records of a segment file without decoding their values, and reports its damage.

use crate::definition::{Route, Target};
use crate::error::{Damage, DamageKind, ReadError};
use crate::scrape::{Position, Scrape};
use crate::segment::file::{FrameError, SegmentFile};
use crate::segment::load::Loader;
use crate::segment::scan::scan_each;
use crate::storage::Storage;
use std::path::Path;
use std::sync::Arc;

/// The size limit of the cache of decoded targets and sets of endpoints, in bytes.
const CACHE_BYTES: usize = 16 << 20;

/// A record without its values.
#[derive(Debug, Clone)]
pub struct RecordHead {
    /// Where the record begins.
    pub position: Position,
    /// Where the record ends.
    pub end: Position,
    /// The scrape's timestamp in Unix milliseconds.
    pub timestamp_ms: i64,
    /// The number of values.
    pub values: u32,
    /// The number of values and staleness markers.
    pub samples: u32,
    /// The size of the record's frame.
    pub bytes: u32,
    /// The scraped target.
    pub target: Arc<Target>,
    /// The endpoints that receive the record.
    pub route: Arc<Route>,
}

/// The facts about a segment that `walk` collects in addition to its records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Walked {
    /// Size of the file when it was opened (bytes); more may have been written since.
    pub bytes: u64,
    /// The end of the last valid frame before the index, the trailer or an incomplete final write
    /// (bytes).
    pub data_end: u32,
    /// When the segment was created, in milliseconds since the Unix epoch; `None` without a valid
    /// header.
    pub created_ms: Option<i64>,
    /// Whether the segment was closed cleanly and so ends with an index.
    pub closed: bool,
    /// The damaged ranges.
    pub damage: Vec<Damage>,
}

/// Verifies a segment's frames and calls `each` for every record, without decoding values. Records
/// appended during the walk are not read.
///
/// # Errors
/// The file cannot be opened or read. `NotFound` is to be expected beside a running process, which
/// deletes acknowledged segments.
pub fn walk(
    storage: &dyn Storage,
    dir: &Path,
    segment: u64,
    each: &mut dyn FnMut(&RecordHead),
) -> Result<Walked, ReadError> {
    walk_decoding(storage, dir, segment, &mut |head, _| each(head))
}

/// Decodes a record, unless that is damaged or cannot be read.
type Decode<'a> = &'a mut dyn FnMut() -> Option<Arc<Scrape>>;

/// Like [`walk`], but also gives `each` a callback that decodes the record.
#[doc(hidden)]
pub fn walk_decoding(
    storage: &dyn Storage,
    dir: &Path,
    segment: u64,
    each: &mut dyn FnMut(&RecordHead, Decode<'_>),
) -> Result<Walked, ReadError> {
    let file = match SegmentFile::open(storage, dir, segment) {
        Ok(file) => file,
        Err(FrameError::Io(error)) => return Err(error),
        Err(FrameError::Damage(kind)) => return unreadable(storage, dir, segment, kind),
    };
    let len = file.len()?;
    let mut loader = Loader::new(CACHE_BYTES);
    let mut references = Vec::new();
    let at = |offset| Position { segment, offset };
    let found = scan_each(&file, len, &mut |offset, end, record| {
        let summary = record.summary();
        let loaded = loader
            .target(&file, summary.references.target, len)
            .and_then(|target| Ok((target, loader.route(&file, summary.references.route, len)?)));
        match loaded {
            Ok((target, route)) => each(
                &RecordHead {
                    position: at(offset),
                    end: at(end),
                    timestamp_ms: summary.timestamp_ms,
                    values: record.values.to_native(),
                    samples: summary.samples,
                    bytes: end - offset,
                    target,
                    route,
                },
                &mut || loader.scrape(&file, offset, len, record).ok(),
            ),
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(_)) => {
                references.push(Damage::new(segment, offset..end, DamageKind::Reference))
            }
        }
        Ok(())
    })?;
    let mut damage = found.damage;
    damage.append(&mut references);
    damage.sort_by_key(|place| place.from);
    Ok(Walked {
        bytes: file.stored_bytes()?,
        data_end: found.data_end,
        created_ms: Some(file.header.created_ms),
        closed: found.closed,
        damage,
    })
}

fn unreadable(
    storage: &dyn Storage,
    dir: &Path,
    segment: u64,
    kind: DamageKind,
) -> Result<Walked, ReadError> {
    let path = dir.join(crate::segment::header::file_name(segment));
    let bytes = storage
        .open(&path)
        .and_then(|file| file.len())
        .map_err(|source| ReadError::new("open", &path, source))?;
    let end = u32::try_from(bytes).unwrap_or(u32::MAX);
    Ok(Walked {
        bytes,
        damage: vec![Damage::new(segment, 0..end, kind)],
        ..Walked::default()
    })
}
