//! Scans a segment frame by frame to rebuild its index and find its damage.

use super::file::{FrameError, ReadBuffer, SegmentFile};
use super::index::IndexBuilder;
use crate::codec::archive::ArchivedRecordDisk;
use crate::codec::record::access_record;
use crate::error::{Damage, DamageKind, ReadError};
use crate::format::{FRAMES_START, Kind};

/// The read-ahead size.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// The result of scanning a segment.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) index: IndexBuilder,
    /// The end of the last valid frame before the index, the trailer or an incomplete final write.
    pub(crate) data_end: u32,
    pub(crate) damage: Vec<Damage>,
    /// Whether the segment was closed, that is, an index or a trailer follows the records.
    pub(crate) closed: bool,
}

/// Reads every frame header and checksum before `limit`.
pub(crate) fn scan(file: &SegmentFile, limit: u32) -> Result<Scan, ReadError> {
    scan_each(file, limit, &mut |_, _, _| Ok(()))
}

/// Like `scan`, and calls `each` with the range and content of every valid record.
pub(crate) fn scan_each(
    file: &SegmentFile,
    limit: u32,
    each: &mut dyn FnMut(u32, u32, &ArchivedRecordDisk) -> Result<(), ReadError>,
) -> Result<Scan, ReadError> {
    let segment = file.header.segment;
    let mut window = ReadBuffer::new(READ_AHEAD_BYTES);
    let mut found = Scan {
        index: IndexBuilder::new(),
        data_end: FRAMES_START,
        damage: Vec::new(),
        closed: false,
    };
    let mut offset = FRAMES_START;
    loop {
        offset = file.stored_from(offset);
        if offset >= limit {
            break;
        }
        let damaged = match file.frame(&mut window, offset, limit) {
            Ok((header, payload)) => {
                let end = offset + header.frame_bytes();
                match header.kind {
                    Kind::Index | Kind::Trailer => {
                        found.closed = true;
                        break;
                    }
                    Kind::Record => match access_record(payload) {
                        Ok(record) => {
                            found.index.record(offset, &record.summary());
                            each(offset, end, record)?;
                        }
                        Err(kind) => found.damage.push(Damage::new(segment, offset..end, kind)),
                    },
                    kind => found.index.definition(kind, offset),
                }
                offset = end;
                found.data_end = end;
                continue;
            }
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(kind)) => kind,
        };
        let Some(next) = file.skip_damage(&mut window, offset, limit, damaged)? else {
            let torn = Damage::new(segment, offset..limit, DamageKind::TornTail);
            found.damage.push(torn);
            break;
        };
        found
            .damage
            .push(Damage::new(segment, offset..next, damaged));
        offset = next;
        found.data_end = next;
    }
    Ok(found)
}
