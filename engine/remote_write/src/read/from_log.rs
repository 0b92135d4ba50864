//! Reads an endpoint's records from one shard's WAL, from memory if possible and otherwise from the
//! segment files.
//!
//! **Runs on**: the shard's thread. Its storage does not block there: what is not in memory yet is
//! `Next::Pending` until it has been fetched.

use super::source::{LogSource, Next};
use ringscrape_wal::definition::{Id, Route};
use ringscrape_wal::error::{Damage, DamageKind, ReadError};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::reader::LogReader;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::{DiskRead, Readable, Segments};
use ringscrape_wal::storage::Storage;
use ringscrape_wal::tail::TailRead;
use std::path::PathBuf;
use std::sync::Arc;

/// Approximate size of each endpoint's cache of what records in files refer to: definitions (such
/// as series labels) and keyframes (scrapes that later ones are delta-encoded against).
const CACHE_BYTES: usize = 16 << 20;
/// The cache takes at most one part in this many of the reader's memory, because the data derived
/// from it takes more.
const CACHE_MEMORY_DIVISOR: usize = 16;
const CACHE_BYTES_MIN: usize = 2 << 20;
/// The cache for records that are read target by target. It only has to hold the labels of one
/// target, and those that many share.
const GROUPED_CACHE_BYTES: usize = 4 << 20;
/// How many bytes of an unreadable segment to skip before trying to read again.
const SKIP_BYTES: u32 = 256 << 10;

/// One endpoint's state for reading one shard's WAL, kept between polls.
#[derive(Debug)]
pub struct EndpointReader {
    /// The endpoint's current identity, followed by its former ones.
    identities: Vec<Box<str>>,
    /// Records before this position are sent to the endpoint even if they were written for other
    /// endpoints.
    all_until: Position,
    files: LogReader,
    /// The readers of `LogSource::read_outlined`: for single records, and for grouped ones.
    outline_readers: [LogReader; 2],
    /// Whether the reader is reading segment files, because the records it needs are no longer
    /// among the recent ones kept in memory.
    is_behind: bool,
    has_caught_up: bool,
    awaits_disk: bool,
    /// The ID of the most recently checked `Route` (the set of endpoints that a record is for), and
    /// whether it includes this endpoint.
    route: Option<(Id, bool)>,
    segments_missing: u64,
    error: Option<ReadError>,
    /// The segment and position of the last failed read. Cleared once reading gets past it.
    stuck_at: Option<(u64, Position)>,
    /// The same for an outlined record. It is tracked separately, because successful reads beyond
    /// that record do not show that it is readable.
    outline_stuck_at: Option<(u64, Position)>,
    /// The record for which `read_outlined` has just failed, so that an ordinary read is tried
    /// next.
    failed_outline: Option<Position>,
    /// The number of the segment whose unreadable parts are skipped instead of being retried.
    abandoned_segment: Option<u64>,
    skipped_damage: Vec<Damage>,
    /// The additional readers of `LogSource::next_by`, and the storage and directory to create them
    /// with.
    extra_readers: Vec<LogReader>,
    location: (Arc<dyn Storage>, PathBuf),
    cache_bytes: usize,
}

impl EndpointReader {
    /// A reader of the records for the endpoint with this identity, in the WAL kept in `dir`.
    pub fn new(endpoint: &str, storage: Arc<dyn Storage>, dir: PathBuf) -> Self {
        Self::with_memory_limit(usize::MAX, endpoint, storage, dir)
    }

    /// Like `new`, for a reader whose share of the memory limit is `bytes`.
    #[doc(hidden)]
    pub fn with_memory_limit(
        bytes: usize,
        endpoint: &str,
        storage: Arc<dyn Storage>,
        dir: PathBuf,
    ) -> Self {
        let cache_bytes = (bytes / CACHE_MEMORY_DIVISOR).clamp(CACHE_BYTES_MIN, CACHE_BYTES);
        Self {
            cache_bytes,
            identities: vec![endpoint.into()],
            all_until: Position::default(),
            extra_readers: Vec::new(),
            location: (storage.clone(), dir.clone()),
            outline_readers: [cache_bytes, GROUPED_CACHE_BYTES]
                .map(|bytes| LogReader::with_cache(storage.clone(), dir.clone(), bytes)),
            files: LogReader::with_cache(storage, dir, cache_bytes),
            is_behind: false,
            has_caught_up: false,
            awaits_disk: false,
            route: None,
            segments_missing: 0,
            error: None,
            stuck_at: None,
            outline_stuck_at: None,
            failed_outline: None,
            abandoned_segment: None,
            skipped_damage: Vec::new(),
        }
    }

    /// Sets the endpoint's former identities, whose records it also receives.
    pub fn set_former(&mut self, identities: impl IntoIterator<Item = Box<str>>) {
        self.identities.truncate(1);
        self.identities.extend(identities);
        self.route = None;
    }

    /// Makes the endpoint receive all records before `until`, even those written for other
    /// endpoints.
    pub fn set_all_until(&mut self, until: Position) {
        self.all_until = until;
    }

    /// Returns a view of `wal` from which `ShardQueue::poll` can read this endpoint's records.
    /// `wal` must be the WAL in this reader's directory.
    pub fn over<'a>(&'a mut self, wal: &'a ShardLog) -> FromLog<'a> {
        FromLog { reader: self, wal }
    }

    /// Returns a view from which `ShardQueue::poll` can read this endpoint's records, for a WAL
    /// directory that is no longer written.
    pub fn over_files<'a>(&'a mut self, segments: &'a Segments) -> FromFiles<'a> {
        FromFiles {
            reader: self,
            segments,
        }
    }

    /// Whether the endpoint is reading segment files, because the records it needs are no longer
    /// among the recent ones kept in memory.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether, since the last call, the endpoint has gone from reading files back to reading the
    /// recent records kept in memory.
    pub fn take_caught_up(&mut self) -> bool {
        std::mem::take(&mut self.has_caught_up)
    }

    /// The number of segments skipped because their file is missing.
    pub fn segments_missing(&self) -> u64 {
        self.segments_missing
    }

    /// Returns the damaged file ranges that were skipped since the last call.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        let mut damage = self.files.take_damage();
        damage.append(&mut self.skipped_damage);
        damage
    }

    /// The position at which reading fails, if it does.
    pub fn stuck_at(&self) -> Option<Position> {
        let stuck_at = self.outline_stuck_at.or(self.stuck_at);
        stuck_at.map(|(_, from)| from)
    }

    /// Stops retrying the segment that cannot be read: its unreadable parts are skipped from now
    /// on. Returns the segment's number.
    pub fn give_up(&mut self) -> Option<u64> {
        let stuck_at = self.outline_stuck_at.take().or(self.stuck_at);
        self.abandoned_segment = stuck_at.map(|(segment, _)| segment);
        self.abandoned_segment
    }

    /// The latest failure to read a file since the last call. Reading is tried again until it
    /// succeeds; meanwhile nothing new is sent to the endpoint.
    pub fn take_error(&mut self) -> Option<ReadError> {
        self.error.take()
    }
}

/// One endpoint's view of the WAL that the shard is currently writing, borrowed for one poll.
#[derive(Debug)]
pub struct FromLog<'a> {
    reader: &'a mut EndpointReader,
    wal: &'a ShardLog,
}

impl LogSource for FromLog<'_> {
    fn next_by(&mut self, other: usize, from: Position) -> Next {
        let wal = self.wal;
        self.reader
            .with_extra_reader(other, |reader| reader.over(wal).next(from))
    }

    fn outline(&mut self, other: Option<usize>, from: Position) -> Option<Outline> {
        let from = self.wal.place_of(from);
        match self.wal.tail_after(from) {
            TailRead::Behind => self.reader.outline(other, self.wal.segments(), from),
            TailRead::Empty | TailRead::Entry(_) => None,
        }
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        // After a disk failure the record may be in memory or rewritten elsewhere, and its old
        // position may be unreadable.
        let has_no_copy = self.wal.place_of(outline.position) == outline.position
            && matches!(self.wal.tail_after(outline.position), TailRead::Behind);
        self.reader.read_outlined(outline, is_grouped, has_no_copy)
    }

    fn close_outlined(&mut self) {
        self.reader.close_outlined();
    }

    fn awaits_disk(&self) -> bool {
        self.reader.awaits_disk
    }

    fn close_others(&mut self) {
        self.reader.close_others();
    }

    fn place_of(&self, position: Position) -> Position {
        self.wal.place_of(position)
    }

    fn next(&mut self, from: Position) -> Next {
        let reader = &mut *self.reader;
        reader.awaits_disk = false;
        let from = self.wal.place_of(from);
        match self.wal.tail_after(from) {
            // A backfill also needs the records that their own endpoints have acknowledged.
            TailRead::Empty | TailRead::Entry(_)
                if from < reader.all_until && self.wal.awaits_write(from) =>
            {
                Next::Pending
            }
            TailRead::Empty => {
                reader.caught_up();
                Next::End
            }
            TailRead::Entry(entry) => {
                reader.caught_up();
                if entry.position < reader.all_until || reader.wants(&entry.scrape.route) {
                    Next::Record(entry.clone())
                } else {
                    Next::Skip { next: entry.end }
                }
            }
            TailRead::Behind => match self.wal.segments().readable_from(from) {
                DiskRead::Segment(readable) => {
                    let next = position_after(&readable, self.wal);
                    reader.read(&readable, from, next, self.wal.is_watched())
                }
                // The WAL's recovery after a restart has not yet checked this segment, so it cannot
                // be read yet.
                DiskRead::NotYet | DiskRead::Nothing => Next::Pending,
            },
        }
    }
}

/// One endpoint's view of a WAL that is no longer written, borrowed for one poll.
#[derive(Debug)]
pub struct FromFiles<'a> {
    reader: &'a mut EndpointReader,
    segments: &'a Segments,
}

impl LogSource for FromFiles<'_> {
    fn next_by(&mut self, other: usize, from: Position) -> Next {
        let segments = self.segments;
        self.reader
            .with_extra_reader(other, |reader| reader.over_files(segments).next(from))
    }

    fn outline(&mut self, other: Option<usize>, from: Position) -> Option<Outline> {
        self.reader.outline(other, self.segments, from)
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        self.reader.read_outlined(outline, is_grouped, true)
    }

    fn close_outlined(&mut self) {
        self.reader.close_outlined();
    }

    fn awaits_disk(&self) -> bool {
        self.reader.awaits_disk
    }

    fn next(&mut self, from: Position) -> Next {
        self.reader.awaits_disk = false;
        match self.segments.readable_from(from) {
            DiskRead::Segment(readable) => self.reader.read(&readable, from, readable.next, false),
            DiskRead::Nothing => {
                self.reader.stuck_at = None;
                Next::End
            }
            DiskRead::NotYet => Next::Pending,
        }
    }
}

impl EndpointReader {
    /// Reads the endpoint's next record at or after `from` from a segment file. `next` is the
    /// position to continue at if the file has no more records. If the WAL `is_watched`, a missing
    /// file is waited for: either it comes back, or the WAL counts and forgets its segment.
    fn read(
        &mut self,
        readable: &Readable,
        from: Position,
        next: Position,
        is_watched: bool,
    ) -> Next {
        self.is_behind = true;
        let identities = &self.identities;
        let all_until = self.all_until;
        let mut wanted = |route: &Route| from < all_until || is_for_any(route, identities);
        let read = self.files.next(readable, from, &mut wanted);
        let stuck_at = match self.failed_outline.take() == Some(from) {
            true => &mut self.outline_stuck_at,
            false => &mut self.stuck_at,
        };
        match self.files.waits_at() {
            Some(next) if next > from => return Next::Skip { next },
            Some(_) => {
                // The retry of a failed read must not hold back the records that were already read.
                self.awaits_disk = stuck_at.is_none();
                return Next::Pending;
            }
            None => *stuck_at = None,
        }
        match read {
            Ok(Some(entry))
                if entry.position >= all_until && !is_for_any(&entry.scrape.route, identities) =>
            {
                Next::Skip { next: entry.end }
            }
            Ok(Some(entry)) => Next::Record(entry),
            Ok(None) if next > from => Next::Skip { next },
            Ok(None) => Next::Pending,
            // The file was deleted, so its records are lost and retrying is pointless.
            Err(error)
                if error.source.kind() == std::io::ErrorKind::NotFound
                    && next > from
                    && !is_watched =>
            {
                self.segments_missing += 1;
                self.error = Some(error);
                Next::Skip { next }
            }
            Err(_) if self.abandoned_segment == Some(readable.segment) => Next::Skip {
                next: self.skip_unreadable(readable, from, next),
            },
            Err(error) => {
                self.error = Some(error);
                *stuck_at = Some((readable.segment, from));
                Next::Pending
            }
        }
    }

    /// The outline of the record that `read` returns, if it is in the first segment to be read.
    fn outline(
        &mut self,
        other: Option<usize>,
        segments: &Segments,
        from: Position,
    ) -> Option<Outline> {
        if let Some(other) = other {
            return self.with_extra_reader(other, |reader| reader.outline(None, segments, from));
        }
        let DiskRead::Segment(readable) = segments.readable_from(from) else {
            return None;
        };
        let identities = &self.identities;
        let all_until = self.all_until;
        let mut wanted = |route: &Route| from < all_until || is_for_any(route, identities);
        let outline = self.files.next_outline(&readable, from, &mut wanted)?;
        self.is_behind = true;
        self.stuck_at = None;
        (outline.position < all_until || is_for_any(&outline.route, identities)).then_some(outline)
    }

    /// See `LogSource::read_outlined`. Damage is reported only if the record `has_no_copy`
    /// elsewhere.
    fn read_outlined(
        &mut self,
        outline: &Outline,
        is_grouped: bool,
        has_no_copy: bool,
    ) -> Option<Next> {
        let reader = &mut self.outline_readers[usize::from(is_grouped)];
        let entry = reader.read_outlined(outline);
        let mut damage = reader.take_damage();
        if reader.waits_at().is_some() {
            return Some(Next::Pending);
        }
        if entry.is_none() && (!has_no_copy || damage.is_empty()) {
            self.failed_outline = Some(outline.position);
            return None;
        }
        self.outline_stuck_at
            .take_if(|(_, at)| *at <= outline.position);
        if entry.is_none() {
            self.skipped_damage.append(&mut damage);
            return Some(Next::Skip { next: outline.end });
        }
        entry.map(Next::Record)
    }

    fn close_outlined(&mut self) {
        self.outline_readers.iter_mut().for_each(LogReader::close);
        self.outline_stuck_at = None;
        self.has_caught_up = true;
    }

    /// Runs `read` with one of the other file readers in place of the usual one.
    fn with_extra_reader<T>(&mut self, other: usize, read: impl FnOnce(&mut Self) -> T) -> T {
        while self.extra_readers.len() <= other {
            let (storage, dir) = self.location.clone();
            self.extra_readers
                .push(LogReader::with_cache(storage, dir, self.cache_bytes));
        }
        let behind = std::mem::take(&mut self.is_behind);
        std::mem::swap(&mut self.files, &mut self.extra_readers[other]);
        let next = read(self);
        self.skipped_damage.append(&mut self.files.take_damage());
        std::mem::swap(&mut self.files, &mut self.extra_readers[other]);
        self.is_behind = behind;
        next
    }

    fn close_others(&mut self) {
        self.has_caught_up |= !self.extra_readers.is_empty();
        self.extra_readers.clear();
    }

    /// Records an unreadable range of a file as damage and returns the position after it.
    fn skip_unreadable(&mut self, readable: &Readable, from: Position, next: Position) -> Position {
        let begin = match from.segment == readable.segment {
            true => from.offset,
            false => 0,
        };
        let to = begin.saturating_add(SKIP_BYTES);
        let (to, next) = match to < readable.end_offset {
            true => {
                let segment = readable.segment;
                (
                    to,
                    Position {
                        segment,
                        offset: to,
                    },
                )
            }
            false => (readable.end_offset, next),
        };
        self.skipped_damage.push(Damage {
            segment: readable.segment,
            from: begin,
            to,
            kind: DamageKind::Unreadable,
        });
        next
    }

    /// Marks the reader as caught up, closing its file and freeing the data cached from files.
    fn caught_up(&mut self) {
        self.stuck_at = None;
        if std::mem::take(&mut self.is_behind) {
            self.files.close();
            self.has_caught_up = true;
        }
    }

    fn wants(&mut self, route: &Route) -> bool {
        match self.route {
            Some((id, wants)) if id == route.id => wants,
            _ => {
                let wants = is_for_any(route, &self.identities);
                self.route = Some((route.id, wants));
                wants
            }
        }
    }
}

/// Returns the position to continue at after reading a segment's whole file. This is normally the
/// next segment. After a disk failure, however, this segment may have records that are missing from
/// its file, because they are still in memory or were rewritten elsewhere.
fn position_after(readable: &Readable, wal: &ShardLog) -> Position {
    let end = Position {
        segment: readable.segment,
        offset: readable.end_offset,
    };
    let has_more = wal.tail_start() < readable.next || wal.place_of(end) != end;
    match has_more && end < readable.next {
        true => end,
        false => readable.next,
    }
}

fn is_for_any(route: &Route, identities: &[Box<str>]) -> bool {
    identities
        .iter()
        .any(|identity| route.endpoints.binary_search(identity).is_ok())
}
