//! Rewrites a closed segment without the records already sent ("thinning"): copies the records that
//! lagging endpoints still need into a smaller file.
//!
//! Those records and the frames that they refer to keep their bytes and their offsets in the
//! original segment, so cursors and references stay valid. The copy is synced, verified and then
//! renamed over the segment. A power cut leaves one of the two files intact.
//!
//! The work is blocking I/O, done in steps of about a megabyte. `ShardLog::thinnable` picks the
//! segment.

use crate::codec::definition::{DefinitionEncoder, plain_payload, read_layout, read_route};
use crate::codec::record::{RecordSummary, access_record};
use crate::error::{DamageKind, ReadError};
use crate::format::Kind;
use crate::segment::file::{FrameError, ReadBuffer, SegmentFile};
use crate::segment::header::{SegmentHeader, append_trailer, file_name, thinned_name};
use crate::segment::index::{Index, IndexBuilder};
use crate::segment::map;
use crate::segment::scan::scan;
use crate::storage::{Storage, remove};
use rkyv::util::AlignedVec;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// How many bytes one step of rewriting a segment reads or writes.
const STEP_BYTES: u64 = 1 << 20;
/// The read-ahead size for scattered frames.
const READ_AHEAD_BYTES: usize = 16 << 10;

/// A segment that may be worth rewriting without the records already sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thinnable {
    /// Sequence number of the segment.
    pub segment: u64,
    /// The offset at which the segment's records end.
    pub data_end: u32,
    /// The size of the segment's file (bytes).
    pub bytes: u32,
    /// The endpoints that have acknowledged the segment. Records addressed to any other endpoint
    /// are kept.
    pub done: BTreeSet<Box<str>>,
}

/// The statistics of a segment after it was rewritten without the records already sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thinned {
    /// Sequence number of the segment.
    pub segment: u64,
    /// The size of the new, smaller file (bytes).
    pub bytes: u32,
    /// The number of records kept.
    pub records: u64,
    /// The number of values and staleness markers in the kept records.
    pub samples: u64,
    /// Latest time of a record, milliseconds since the Unix epoch; `i64::MIN` without records.
    pub timestamp_ms_max: i64,
}

/// The result of one step of rewriting a segment without the records already sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// There is more to do.
    More,
    /// The segment stays unchanged, because it is damaged or rewriting it would free too little
    /// space.
    Leave,
    /// The smaller copy of the segment is complete and synced; call `install`.
    Ready(Thinned),
}

/// The job of rewriting one segment without the records already sent.
#[derive(Debug)]
pub struct Thinning {
    dir: PathBuf,
    candidate: Thinnable,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Begin,
    Choose(Box<Selection>),
    CopyState(Box<CopyState>),
    Check(Box<(Index, Thinned)>),
    End,
}

/// The state of choosing which frames of the segment go into its smaller copy.
#[derive(Debug)]
struct Selection {
    file: SegmentFile,
    /// The offsets of the needed records, ascending.
    records: Vec<u32>,
    examined: usize,
    kept: BTreeMap<u32, KeptFrame>,
    window: ReadBuffer,
    definitions_window: ReadBuffer,
}

/// A frame that goes into the smaller copy of the segment.
#[derive(Debug)]
struct KeptFrame {
    end: u32,
    kind: Kind,
    /// The record's summary for the new index, or `None` if the frame is not a record.
    summary: Option<RecordSummary>,
}

/// The state of writing the smaller copy of the segment.
#[derive(Debug)]
struct CopyState {
    file: SegmentFile,
    /// The ranges left to copy, in reverse order.
    parts: Vec<(u32, u32)>,
    /// Bytes waiting to be written at offset `at`.
    buffer: Vec<u8>,
    at: u64,
    /// The encoded index and trailer frames, which end the new file.
    end: Vec<u8>,
    index: Index,
    thinned: Thinned,
}

impl Thinning {
    /// Prepares to rewrite a segment in `dir` without the records already sent.
    pub fn new(dir: &Path, wanted: Thinnable) -> Self {
        Self {
            dir: dir.to_path_buf(),
            candidate: wanted,
            stage: Stage::Begin,
        }
    }

    /// The number of the segment being rewritten.
    pub fn segment(&self) -> u64 {
        self.candidate.segment
    }

    /// Does the next step of rewriting the segment. After an error, call `discard` to delete the
    /// partial copy.
    ///
    /// # Errors
    /// A file cannot be read or written, or the copy fails verification.
    pub fn step(&mut self, storage: &dyn Storage) -> Result<Step, ReadError> {
        let done = match std::mem::replace(&mut self.stage, Stage::End) {
            Stage::Begin => self.begin(storage),
            Stage::Choose(selection) => self.choose(storage, selection),
            Stage::CopyState(copy) => self.copy(storage, copy).map_err(FrameError::Io),
            Stage::Check(copied) => self.check(storage, &copied.0, copied.1),
            Stage::End => Ok(Step::Leave),
        };
        match done {
            Ok(step) => Ok(step),
            Err(FrameError::Io(error)) => Err(error),
            // Leave a damaged segment unchanged. The damage is reported when its records are read
            // for sending.
            Err(FrameError::Damage(_)) => Ok(Step::Leave),
        }
    }

    /// Renames the smaller copy over the segment's file. The caller must keep the segment from
    /// being deleted meanwhile.
    ///
    /// # Errors
    /// The copy cannot be renamed. The segment is then unchanged.
    pub fn install(&self, storage: &dyn Storage) -> Result<(), ReadError> {
        let path = self.path();
        storage
            .rename(&path, &self.dir.join(file_name(self.candidate.segment)))
            .map_err(|source| ReadError::new("rename", &path, source))?;
        // A failed directory sync is harmless: after a power cut the segment is either the original
        // or the smaller copy, and both are valid.
        let _ = storage.sync_dir(&self.dir);
        Ok(())
    }

    /// Deletes the temporary smaller copy of the segment, if there is one.
    ///
    /// # Errors
    /// The copy cannot be deleted. Recovery deletes it at the next start.
    pub fn discard(&self, storage: &dyn Storage) -> Result<(), ReadError> {
        remove(storage, &self.path())
    }

    fn path(&self) -> PathBuf {
        self.dir.join(thinned_name(self.candidate.segment))
    }

    /// Finds the records that are still needed.
    fn begin(&mut self, storage: &dyn Storage) -> Result<Step, FrameError> {
        let file = SegmentFile::open(storage, &self.dir, self.candidate.segment)?;
        let mut window = ReadBuffer::new(READ_AHEAD_BYTES);
        let index = match file.index(&mut window)? {
            Some((index, _)) => index,
            None => {
                let found = scan(&file, self.candidate.data_end)?;
                if !found.damage.is_empty() {
                    return Ok(Step::Leave);
                }
                found.index.finish()
            }
        };
        let mut records = Vec::new();
        let mut samples = 0;
        for route in &index.routes {
            let frame = file.frame(&mut window, route.route, self.candidate.data_end)?;
            let mut scratch = AlignedVec::new();
            let plain = plain_payload(frame.0.flags, frame.1, &mut scratch)?;
            if read_route(plain)?
                .identities()
                .any(|name| !self.candidate.done.contains(name))
            {
                samples += route.samples_from(0);
                records.extend_from_slice(&route.offsets);
            }
        }
        if samples > index.samples_from(0) / 2 {
            return Ok(Step::Leave);
        }
        records.retain(|record| *record < self.candidate.data_end);
        records.sort_unstable();
        self.stage = Stage::Choose(Box::new(Selection {
            file,
            records,
            examined: 0,
            kept: BTreeMap::new(),
            window: ReadBuffer::new(STEP_BYTES as usize / 4),
            definitions_window: ReadBuffer::new(READ_AHEAD_BYTES),
        }));
        Ok(Step::More)
    }

    /// Selects the next batch of needed records, and the frames that they refer to, for the smaller
    /// copy of the segment.
    fn choose(
        &mut self,
        storage: &dyn Storage,
        mut selection: Box<Selection>,
    ) -> Result<Step, FrameError> {
        let limit = self.candidate.data_end;
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let Some(record) = selection.records.get(selection.examined).copied() else {
                return self.begin_copy(storage, *selection);
            };
            selection.examined += 1;
            bytes += u64::from(selection.record(record, limit, false)?);
        }
        self.stage = Stage::Choose(selection);
        Ok(Step::More)
    }

    fn begin_copy(
        &mut self,
        storage: &dyn Storage,
        selection: Selection,
    ) -> Result<Step, FrameError> {
        let Selection { file, kept, .. } = selection;
        let segment = self.candidate.segment;
        let seed = file.header.seed();
        let mut index = IndexBuilder::new();
        let mut parts: Vec<(u32, u32)> = Vec::new();
        for (offset, frame) in &kept {
            match &frame.summary {
                Some(summary) => index.record(*offset, summary),
                None => index.definition(frame.kind, *offset),
            }
            match parts.last_mut() {
                Some((_, to)) if *to > *offset => return Err(DamageKind::Content.into()),
                Some((_, to)) if *to == *offset => *to = frame.end,
                _ => parts.push((*offset, frame.end)),
            }
        }
        let index = index.finish();
        let data_end = self.candidate.data_end;
        let mut end = Vec::new();
        let seq = kept.len() as u32;
        let archive = |out: &mut Vec<u8>| index.archive(out);
        if !DefinitionEncoder::new().append(&mut end, seed, Kind::Index, seq, archive) {
            return Ok(Step::Leave);
        }
        append_trailer(&mut end, seed, seq.saturating_add(1), data_end);
        let Some(end_bytes) = u32::try_from(end.len())
            .ok()
            .filter(|bytes| data_end.checked_add(*bytes).is_some())
        else {
            return Ok(Step::Leave);
        };
        let whole = || {
            parts
                .iter()
                .copied()
                .chain([(data_end, data_end + end_bytes)])
        };
        let Some(map) = map::encode(&whole().collect::<Vec<_>>(), seed) else {
            return Ok(Step::Leave);
        };
        let map_bytes = map.len() as u32;
        let kept_bytes: u64 = whole().map(|(from, to)| u64::from(to - from)).sum();
        let bytes = map::parts_at(map_bytes) + kept_bytes;
        if bytes > u64::from(self.candidate.bytes) / 2 {
            return Ok(Step::Leave);
        }
        let header = SegmentHeader {
            map_bytes,
            ..file.header
        };
        let mut buffer = Vec::new();
        header.encode(&mut buffer);
        buffer.extend_from_slice(&map);
        buffer.extend_from_slice(&map);
        parts.reverse();
        self.discard(storage)?;
        self.stage = Stage::CopyState(Box::new(CopyState {
            thinned: Thinned {
                segment,
                bytes: bytes as u32,
                records: index.records(),
                samples: index.samples_from(0),
                timestamp_ms_max: index.timestamp_ms_max,
            },
            file,
            parts,
            buffer,
            at: 0,
            end,
            index,
        }));
        Ok(Step::More)
    }

    /// Copies the next batch of kept byte ranges into the new file, and syncs it.
    fn copy(&mut self, storage: &dyn Storage, mut copy: Box<CopyState>) -> Result<Step, ReadError> {
        while (copy.buffer.len() as u64) < STEP_BYTES
            && let Some((from, to)) = copy.parts.pop()
        {
            let capacity = STEP_BYTES - copy.buffer.len() as u64;
            let some = to.min(from.saturating_add(capacity as u32));
            copy.buffer.extend_from_slice(&copy.file.raw(from, some)?);
            if some < to {
                copy.parts.push((some, to));
            }
        }
        let is_last = copy.parts.is_empty();
        if is_last {
            copy.buffer.append(&mut copy.end);
        }
        let path = self.path();
        storage
            .write_at(&path, copy.at, &copy.buffer)
            .map_err(|source| ReadError::new("write", &path, source))?;
        copy.at += copy.buffer.len() as u64;
        copy.buffer.clear();
        self.stage = match is_last {
            true => Stage::Check(Box::new((copy.index, copy.thinned))),
            false => Stage::CopyState(copy),
        };
        Ok(Step::More)
    }

    /// Verifies the smaller copy of the segment by scanning its frames, as recovery does for a
    /// segment without an index.
    fn check(
        &mut self,
        storage: &dyn Storage,
        index: &Index,
        thinned: Thinned,
    ) -> Result<Step, FrameError> {
        let path = self.path();
        let file = SegmentFile::open_at(storage, path.clone(), thinned.segment)?;
        let mut window = ReadBuffer::new(READ_AHEAD_BYTES);
        let written = file.index(&mut window)?;
        let found = scan(&file, file.len()?)?;
        let is_whole = file.stored_bytes()? == u64::from(thinned.bytes)
            && written == Some((index.clone(), self.candidate.data_end))
            && found.damage.is_empty()
            && found.index.finish() == *index;
        if !is_whole {
            let source = io::Error::new(io::ErrorKind::InvalidData, "the copy failed verification");
            return Err(FrameError::Io(ReadError::new("use", &path, source)));
        }
        Ok(Step::Ready(thinned))
    }
}

impl Selection {
    /// Selects a record, and the frames that it refers to, for the smaller copy of the segment.
    /// Returns the size of the newly selected records, which may include the earlier one that its
    /// values are encoded against.
    fn record(&mut self, offset: u32, limit: u32, is_keyframe: bool) -> Result<u32, FrameError> {
        if self.kept.contains_key(&offset) {
            return Ok(0);
        }
        let (header, payload) = self.file.frame(&mut self.window, offset, limit)?;
        if header.kind != Kind::Record {
            return Err(DamageKind::Content.into());
        }
        let record = access_record(payload)?;
        let summary = record.summary();
        let stale = record.stale.iter().map(|run| run.block.to_native());
        let mut definitions: Vec<(Kind, u32)> = stale.map(|block| (Kind::Block, block)).collect();
        let references = summary.references;
        definitions.extend([
            (Kind::Target, references.target),
            (Kind::Route, references.route),
            (Kind::Layout, references.layout),
        ]);
        let bytes = header.frame_bytes();
        let kept = KeptFrame {
            end: offset.saturating_add(bytes),
            kind: Kind::Record,
            summary: Some(summary),
        };
        self.kept.insert(offset, kept);
        for (kind, at) in definitions {
            self.definition(kind, at, limit)?;
        }
        match references.keyframe {
            0 => Ok(bytes),
            keyframe if keyframe < offset && !is_keyframe => {
                Ok(bytes + self.record(keyframe, limit, true)?)
            }
            _ => Err(DamageKind::Content.into()),
        }
    }

    fn definition(&mut self, kind: Kind, offset: u32, limit: u32) -> Result<(), FrameError> {
        if let Some(known) = self.kept.get(&offset) {
            return match known.kind == kind {
                true => Ok(()),
                false => Err(DamageKind::Content.into()),
            };
        }
        let (header, payload) = self
            .file
            .frame(&mut self.definitions_window, offset, limit)?;
        if header.kind != kind {
            return Err(DamageKind::Reference.into());
        }
        let mut blocks = Vec::new();
        if kind == Kind::Layout {
            let mut scratch = AlignedVec::new();
            let plain = plain_payload(header.flags, payload, &mut scratch)?;
            blocks.extend(read_layout(plain)?.into_iter().map(|run| run.block));
        }
        let kept = KeptFrame {
            end: offset.saturating_add(header.frame_bytes()),
            kind,
            summary: None,
        };
        self.kept.insert(offset, kept);
        for block in blocks {
            self.definition(Kind::Block, block, limit)?;
        }
        Ok(())
    }
}
