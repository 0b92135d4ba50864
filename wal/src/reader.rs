//! Reads records from segment files in order, starting at any position and skipping damage.

use crate::codec::archive::ArchivedRecordDisk;
use crate::codec::record::access_record;
use crate::definition::Route;
use crate::error::{Damage, DamageKind, ReadError};
use crate::format::{FILE_BYTES_LIMIT, FRAME_ALIGN, FRAMES_START, Kind};
use crate::outline::Outline;
use crate::scrape::Position;
use crate::segment::file::{FrameError, ReadBuffer, SegmentFile};
use crate::segment::index::Index;
use crate::segment::load::Loader;
use crate::segments::Readable;
use crate::storage::Storage;
use crate::tail::Entry;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// The read-ahead size.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// The default size of the cache of data that records refer to: definitions (such as labels) and
/// keyframes (the values that later records are delta-encoded against).
const CACHE_BYTES: usize = 64 << 20;

/// Reads one directory's records in order, segment after segment, with small blocking reads. Keeps
/// one file open, and a bounded cache of the labels and earlier values that are needed to decode
/// records.
#[derive(Debug)]
pub struct LogReader {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    open: Option<OpenSegment>,
    window: ReadBuffer,
    loader: Loader,
    damage: Vec<Damage>,
    skips_checksums: bool,
    /// The position that the last read reached.
    reached: Position,
    /// Whether the last read stopped at `reached` because it has to wait for the disk.
    is_waiting: bool,
}

#[derive(Debug)]
struct OpenSegment {
    segment: u64,
    /// The segment's file, or `None` if its header is damaged. That damage has already been
    /// reported.
    file: Option<SegmentFile>,
    /// The segment's index, which only a closed segment has.
    index: Option<Index>,
}

/// The result of reading one frame.
enum FrameRead<T> {
    Found(T),
    /// Continue at this offset.
    Next(u32),
}

/// A record for a wanted endpoint, with what it takes to decode it.
struct StoredRecord<'a> {
    file: &'a SegmentFile,
    record: &'a ArchivedRecordDisk,
    range: Range<Position>,
    limit: u32,
    route: Arc<Route>,
}

/// Converts a stored record to the result of a read, such as a full scrape or an outline.
type Decode<T> = fn(&mut Loader, StoredRecord<'_>) -> Result<T, FrameError>;

impl LogReader {
    /// A reader of the segments in `dir`.
    pub fn new(storage: Arc<dyn Storage>, dir: PathBuf) -> Self {
        Self::with_cache(storage, dir, CACHE_BYTES)
    }

    /// Like [`LogReader::new`], with an approximate size limit on the cache of labels and earlier
    /// values that records refer to.
    pub fn with_cache(storage: Arc<dyn Storage>, dir: PathBuf, cache_bytes: usize) -> Self {
        Self {
            storage,
            dir,
            open: None,
            window: ReadBuffer::new(READ_AHEAD_BYTES),
            loader: Loader::new(cache_bytes),
            damage: Vec::new(),
            skips_checksums: false,
            reached: Position::default(),
            is_waiting: false,
        }
    }

    /// Skips checksum verification, so that fuzzers reach the decoders.
    pub(crate) fn skip_checksums(&mut self) {
        self.skips_checksums = true;
    }

    /// Returns the first record at or after `from`, in the part of a segment given by `readable`,
    /// whose set of endpoints (`Route`) is accepted by `wanted`. If it returns `None`, continue at
    /// `readable.next`. Damage is skipped and reported by `take_damage`.
    ///
    /// # Errors
    /// The file cannot be opened or read. The reader is unchanged, so the caller can retry or read
    /// elsewhere.
    pub fn next(
        &mut self,
        readable: &Readable,
        from: Position,
        wanted: &mut dyn FnMut(&Route) -> bool,
    ) -> Result<Option<Entry>, ReadError> {
        self.find(readable, from, wanted, |loader, stored| {
            let Range { start, end } = stored.range;
            Ok(Entry {
                position: start,
                end,
                scrape: loader.scrape(stored.file, start.offset, stored.limit, stored.record)?,
            })
        })
    }

    fn find<T>(
        &mut self,
        readable: &Readable,
        from: Position,
        wanted: &mut dyn FnMut(&Route) -> bool,
        decode: Decode<T>,
    ) -> Result<Option<T>, ReadError> {
        self.reached = from;
        let found = self.open_segment(readable).and_then(|()| {
            let Some(open) = self.open.take() else {
                return Ok(None);
            };
            let found = self.next_in(&open, readable, from, wanted, decode);
            self.open = Some(open);
            found
        });
        self.is_waiting = found.as_ref().is_err_and(ReadError::would_block);
        self.loader.pause_eviction(self.is_waiting);
        found
    }

    /// Takes the damaged ranges skipped since the last call.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        std::mem::take(&mut self.damage)
    }

    /// Closes the file, and frees the caches and buffers.
    pub fn close(&mut self) {
        self.open = None;
        self.window.free();
        self.loader.clear();
    }

    fn open_segment(&mut self, readable: &Readable) -> Result<(), ReadError> {
        let segment = readable.segment;
        if self
            .open
            .as_ref()
            .is_some_and(|open| open.segment == segment)
        {
            return Ok(());
        }
        if self.open.take().is_some() {
            self.loader.next_segment();
        }
        self.window.clear();
        let mut open = OpenSegment {
            segment,
            file: None,
            index: None,
        };
        match SegmentFile::open(&*self.storage, &self.dir, segment) {
            Ok(mut file) => {
                file.skips_checksums = self.skips_checksums;
                // A segment that is still being written has no index. It is read frame by frame,
                // even if it is closed in the meantime.
                if readable.next.segment != segment {
                    open.index = file.index(&mut self.window)?.map(|(index, _)| index);
                }
                open.file = Some(file);
            }
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(kind)) => {
                self.report_damage(segment, 0..readable.end_offset, kind)
            }
        }
        self.open = Some(open);
        Ok(())
    }

    fn next_in<T>(
        &mut self,
        open: &OpenSegment,
        readable: &Readable,
        from: Position,
        wanted: &mut dyn FnMut(&Route) -> bool,
        decode: Decode<T>,
    ) -> Result<Option<T>, ReadError> {
        let Some(file) = &open.file else {
            return Ok(None);
        };
        let limit = readable.end_offset.min(FILE_BYTES_LIMIT);
        let mut offset = if from.segment == open.segment {
            from.offset
                .clamp(FRAMES_START, limit.max(FRAMES_START))
                .next_multiple_of(FRAME_ALIGN as u32)
        } else {
            FRAMES_START
        };
        while offset < limit {
            if let Some(index) = &open.index {
                match self.next_indexed(file, index, offset, limit, wanted)? {
                    Some(next) if next < limit => offset = next,
                    _ => return Ok(None),
                }
            }
            offset = file.stored_from(offset);
            if offset >= limit {
                return Ok(None);
            }
            match self.step(file, offset, limit, wanted, decode)? {
                FrameRead::Found(entry) => return Ok(Some(entry)),
                FrameRead::Next(next) => offset = next,
            }
            self.reached = Position::new(open.segment, offset);
        }
        Ok(None)
    }

    /// Uses the index to find the offset of the next record whose set of endpoints is accepted by
    /// `wanted`.
    fn next_indexed(
        &mut self,
        file: &SegmentFile,
        index: &Index,
        offset: u32,
        limit: u32,
        wanted: &mut dyn FnMut(&Route) -> bool,
    ) -> Result<Option<u32>, ReadError> {
        let mut first: Option<u32> = None;
        for route in &index.routes {
            let Some(next) = route.next(offset) else {
                continue;
            };
            if first.is_some_and(|first| first <= next) {
                continue;
            }
            let wants = match self.loader.route(file, route.route, limit) {
                Ok(route) => wanted(&route),
                Err(FrameError::Io(error)) => return Err(error),
                // The set of endpoints is unreadable. Treat its records as wanted, so that reading
                // them reports the damage.
                Err(FrameError::Damage(_)) => true,
            };
            if wants {
                first = Some(next);
            }
        }
        Ok(first)
    }

    /// Reads the frame at `offset`.
    fn step<T>(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
        wanted: &mut dyn FnMut(&Route) -> bool,
        decode: Decode<T>,
    ) -> Result<FrameRead<T>, ReadError> {
        let segment = file.header.segment;
        let (header, payload) = match file.frame(&mut self.window, offset, limit) {
            Ok(frame) => frame,
            Err(FrameError::Io(error)) => return Err(error),
            Err(FrameError::Damage(kind)) => {
                let next = file.skip_damage(&mut self.window, offset, limit, kind)?;
                let end = next.unwrap_or(limit);
                self.report_damage(segment, offset..end, kind);
                return Ok(FrameRead::Next(end));
            }
        };
        let end = offset + header.frame_bytes();
        if header.kind != Kind::Record {
            return Ok(FrameRead::Next(end));
        }
        let decoded = access_record(payload)
            .map_err(FrameError::from)
            .and_then(|record| {
                let route = self.loader.route(file, record.references().route, limit)?;
                if !wanted(&route) {
                    return Ok(None);
                }
                let stored = StoredRecord {
                    file,
                    record,
                    range: Position::new(segment, offset)..Position::new(segment, end),
                    limit,
                    route,
                };
                decode(&mut self.loader, stored).map(Some)
            });
        match decoded {
            Ok(None) => Ok(FrameRead::Next(end)),
            Ok(Some(found)) => Ok(FrameRead::Found(found)),
            Err(FrameError::Io(error)) => Err(error),
            Err(FrameError::Damage(kind)) => {
                self.report_damage(segment, offset..end, kind);
                Ok(FrameRead::Next(end))
            }
        }
    }

    fn report_damage(&mut self, segment: u64, range: Range<u32>, kind: DamageKind) {
        self.damage.push(Damage::new(segment, range, kind));
    }
}

#[doc(hidden)]
impl LogReader {
    /// The position at which to resume, if the last read stopped because the storage would block.
    /// No wanted record is before that position, and `next` has reported any damage before it.
    pub fn waits_at(&self) -> Option<Position> {
        self.is_waiting.then_some(self.reached)
    }

    /// The outline of the record that [`LogReader::next`] returns, unless its series or values are
    /// damaged. If it is `None`, `next` tells why, and no damage is reported twice.
    pub fn next_outline(
        &mut self,
        readable: &Readable,
        from: Position,
        wanted: &mut dyn FnMut(&Route) -> bool,
    ) -> Option<Outline> {
        let reported = self.damage.len();
        let found = self.find(readable, from, wanted, |loader, stored| {
            let record = stored.record;
            let route = stored.route;
            let target = loader.target(stored.file, record.references().target, stored.limit)?;
            Ok(Outline::of_stored(record, stored.range, target, route))
        });
        let found = found.ok().flatten();
        // Damage of the header is only noticed when the file is opened.
        if found.is_none() && self.open.as_ref().is_some_and(|open| open.file.is_some()) {
            self.damage.truncate(reported);
        }
        found
    }

    /// Reads the record of `outline`, and nothing after it. If it is `None`, `take_damage` or
    /// [`LogReader::next`] tells why.
    pub fn read_outlined(&mut self, outline: &Outline) -> Option<Entry> {
        let readable = Readable {
            segment: outline.position.segment,
            end_offset: outline.end.offset,
            next: outline.end,
        };
        let found = self.next(&readable, outline.position, &mut |_| true);
        let is_same = |entry: &Entry| {
            entry.position == outline.position && entry.scrape.timestamp_ms == outline.timestamp_ms
        };
        found.ok().flatten().filter(is_same)
    }
}
