//! Reads and verifies the frames of a segment file through an aligned buffer.

use super::header::{HeaderError, SegmentHeader, file_name, read_trailer};
use super::index::Index;
use super::map::{OffsetMap, ThinnedFile};
use crate::codec::definition::plain_payload;
use crate::error::{DamageKind, ReadError};
use crate::format::{FILE_BYTES_LIMIT, FRAME_ALIGN, FRAMES_START, Kind, TRAILER_FRAME_BYTES};
use crate::frame::FrameHeader;
use crate::storage::{Storage, StorageFile, read_full};
use rkyv::util::AlignedVec;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// If the search for the next valid frame has to wait for the disk after this many bytes, it
/// reports the damage so far. Otherwise it would restart from the beginning on each attempt.
const SEARCHED_BYTES_MAX: u32 = 1 << 20;

/// Why a frame was not read.
#[derive(Debug)]
pub(crate) enum FrameError {
    /// The file could not be read; the frame may be valid.
    Io(ReadError),
    /// The frame is damaged.
    Damage(DamageKind),
}

impl From<DamageKind> for FrameError {
    fn from(kind: DamageKind) -> Self {
        Self::Damage(kind)
    }
}

impl From<ReadError> for FrameError {
    fn from(error: ReadError) -> Self {
        Self::Io(error)
    }
}

/// A segment file with a valid header.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    file: Box<dyn StorageFile>,
    path: PathBuf,
    pub(crate) header: SegmentHeader,
    seed: u32,
    /// If the segment was rewritten without the records already sent, the original byte ranges that
    /// its file still holds.
    map: Option<Arc<OffsetMap>>,
    /// Skips checksum verification, for fuzzing only.
    pub(crate) skips_checksums: bool,
}

/// A buffered part of a file. Its address and its offset are multiples of 16.
#[derive(Debug)]
pub(crate) struct ReadBuffer {
    bytes: AlignedVec,
    start: u32,
    /// The read-ahead size in bytes.
    read_ahead_bytes: usize,
}

impl SegmentFile {
    /// Opens segment `segment` in `dir`.
    ///
    /// # Errors
    /// `Damage(SegmentHeader)` if the header is invalid or belongs to another segment.
    pub(crate) fn open(
        storage: &dyn Storage,
        dir: &Path,
        segment: u64,
    ) -> Result<Self, FrameError> {
        Self::open_at(storage, dir.join(file_name(segment)), segment)
    }

    /// Opens a segment from the file at a given path, which need not have the usual segment file
    /// name.
    pub(crate) fn open_at(
        storage: &dyn Storage,
        path: PathBuf,
        segment: u64,
    ) -> Result<Self, FrameError> {
        let file = storage
            .open(&path)
            .map_err(|source| FrameError::Io(ReadError::new("open", &path, source)))?;
        let mut bytes = [0u8; FRAMES_START as usize];
        let got = read_full(&*file, 0, &mut bytes)
            .map_err(|source| FrameError::Io(ReadError::new("read", &path, source)))?;
        let header = match SegmentHeader::decode(&bytes) {
            Ok(header) if got == bytes.len() && header.segment == segment => header,
            Err(HeaderError::Version) => return Err(DamageKind::Version.into()),
            _ => return Err(DamageKind::SegmentHeader.into()),
        };
        let seed = header.seed();
        let (file, map) = match header.map_bytes {
            0 => (file, None),
            bytes => {
                let map = OffsetMap::read(&*file, seed, bytes)
                    .map_err(|source| FrameError::Io(ReadError::new("read", &path, source)))?
                    .ok_or(DamageKind::SegmentHeader)?;
                let map = Arc::new(map);
                let file: Box<dyn StorageFile> = Box::new(ThinnedFile::new(file, map.clone()));
                (file, Some(map))
            }
        };
        Ok(Self {
            file,
            path,
            seed,
            header,
            map,
            skips_checksums: false,
        })
    }

    pub(crate) fn is_thinned(&self) -> bool {
        self.map.is_some()
    }

    /// The first offset at or after `offset` that the file still holds. Ranges are missing if the
    /// segment was rewritten without the records already sent.
    pub(crate) fn stored_from(&self, offset: u32) -> u32 {
        let map = self.map.as_ref();
        map.map_or(offset, |map| map.stored_from(offset))
    }

    /// Size of the file as it is on disk.
    pub(crate) fn stored_bytes(&self) -> Result<u64, ReadError> {
        match &self.map {
            Some(map) => Ok(map.stored_bytes()),
            None => self.len().map(u64::from),
        }
    }

    /// The segment's current length, up to `FILE_BYTES_LIMIT`. It includes any ranges that were
    /// removed from the file because their records were already sent.
    pub(crate) fn len(&self) -> Result<u32, ReadError> {
        let len = self
            .file
            .len()
            .map_err(|source| ReadError::new("stat", &self.path, source))?;
        Ok(u32::try_from(len).map_or(FILE_BYTES_LIMIT, |len| len.min(FILE_BYTES_LIMIT)))
    }

    /// Reads and verifies the frame at `offset`, which must end at or before `limit`.
    pub(crate) fn frame<'w>(
        &self,
        window: &'w mut ReadBuffer,
        offset: u32,
        limit: u32,
    ) -> Result<(FrameHeader, &'w [u8]), FrameError> {
        if offset < FRAMES_START || !offset.is_multiple_of(FRAME_ALIGN as u32) {
            return Err(DamageKind::Frame.into());
        }
        let header = self
            .header_at(window, offset, limit)?
            .ok_or(DamageKind::Frame)?;
        let payload_start = offset + FRAME_ALIGN as u32;
        let payload = self
            .bytes(window, payload_start, header.len, limit)?
            .ok_or(DamageKind::Frame)?;
        if !self.skips_checksums && !header.verify(self.seed, payload) {
            return Err(DamageKind::Frame.into());
        }
        if !header.is_known() {
            return Err(DamageKind::Version.into());
        }
        Ok((header, payload))
    }

    /// The index of a closed segment and the offset where it begins, if the file ends with it.
    pub(crate) fn index(&self, window: &mut ReadBuffer) -> Result<Option<(Index, u32)>, ReadError> {
        let len = self.len()?;
        let trailer_start = len.saturating_sub(TRAILER_FRAME_BYTES);
        if trailer_start < FRAMES_START || !len.is_multiple_of(FRAME_ALIGN as u32) {
            return Ok(None);
        }
        let mut trailer = [0u8; TRAILER_FRAME_BYTES as usize];
        read_full(&*self.file, u64::from(trailer_start), &mut trailer)
            .map_err(|source| ReadError::new("read", &self.path, source))?;
        let Some(offset) = read_trailer(&trailer, self.seed) else {
            return Ok(None);
        };
        let frame = match self.frame(window, offset, trailer_start) {
            Ok((header, payload)) if header.kind == Kind::Index => (header, payload),
            Err(FrameError::Io(error)) => return Err(error),
            _ => return Ok(None),
        };
        let mut scratch = AlignedVec::new();
        Ok(plain_payload(frame.0.flags, frame.1, &mut scratch)
            .and_then(Index::read)
            .ok()
            .map(|index| (index, offset)))
    }

    /// The offset at which reading continues after damage at `offset`, if any frame follows.
    pub(crate) fn skip_damage(
        &self,
        window: &mut ReadBuffer,
        offset: u32,
        limit: u32,
        kind: DamageKind,
    ) -> Result<Option<u32>, ReadError> {
        if kind != DamageKind::Version {
            return self.find_frame(window, offset.saturating_add(FRAME_ALIGN as u32), limit);
        }
        // A frame of a newer version has a valid checksum, so its length can be trusted.
        let header = self.header_at(window, offset, limit)?;
        Ok(header.map(|header| offset.saturating_add(header.frame_bytes())))
    }

    /// The offset of the next valid frame at or after `from`.
    fn find_frame(
        &self,
        window: &mut ReadBuffer,
        from: u32,
        limit: u32,
    ) -> Result<Option<u32>, ReadError> {
        let limit = limit.min(self.len()?);
        let mut offset = from.max(FRAMES_START).next_multiple_of(FRAME_ALIGN as u32);
        loop {
            offset = self.stored_from(offset);
            if offset >= limit {
                return Ok(None);
            }
            match self.frame(window, offset, limit) {
                Ok(_) | Err(FrameError::Damage(DamageKind::Version)) => return Ok(Some(offset)),
                Err(FrameError::Io(error))
                    if error.would_block() && offset - from >= SEARCHED_BYTES_MAX =>
                {
                    return Ok(Some(offset));
                }
                Err(FrameError::Io(error)) => return Err(error),
                Err(FrameError::Damage(_)) => offset += FRAME_ALIGN as u32,
            }
        }
    }

    /// The raw bytes of a range, cut short at the end of the file.
    pub(crate) fn raw(&self, from: u32, to: u32) -> Result<Vec<u8>, ReadError> {
        let mut bytes = vec![0; to.saturating_sub(from) as usize];
        let got = read_full(&*self.file, u64::from(from), &mut bytes)
            .map_err(|source| ReadError::new("read", &self.path, source))?;
        bytes.truncate(got);
        Ok(bytes)
    }

    /// The unverified header of the frame at `offset`, or `None` if the bytes are not a frame
    /// header.
    fn header_at(
        &self,
        window: &mut ReadBuffer,
        offset: u32,
        limit: u32,
    ) -> Result<Option<FrameHeader>, ReadError> {
        let bytes = self.bytes(window, offset, FRAME_ALIGN as u32, limit)?;
        Ok(bytes.and_then(|bytes| FrameHeader::decode(bytes.first_chunk()?)))
    }

    /// Reads `len` bytes at `offset`. Returns `None` if they extend past `limit` or the end of the
    /// file.
    fn bytes<'w>(
        &self,
        window: &'w mut ReadBuffer,
        offset: u32,
        len: u32,
        limit: u32,
    ) -> Result<Option<&'w [u8]>, ReadError> {
        // A frame never extends into a range that was removed from the file, so stop reading where
        // one begins.
        let limit = match &self.map {
            Some(map) => map.kept_until(offset).min(limit),
            None => limit,
        };
        let Some(end) = offset.checked_add(len).filter(|end| *end <= limit) else {
            return Ok(None);
        };
        let held = window.start + window.bytes.len() as u32;
        if offset < window.start || end > held {
            window
                .fill(&*self.file, offset, end, limit)
                .map_err(|source| ReadError::new("read", &self.path, source))?;
        }
        let at = (offset - window.start) as usize;
        Ok(window.bytes.get(at..at + len as usize))
    }
}

impl ReadBuffer {
    pub(crate) fn new(ahead: usize) -> Self {
        Self {
            bytes: AlignedVec::new(),
            start: 0,
            read_ahead_bytes: ahead,
        }
    }

    /// Empties the buffer for use with another file.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.start = 0;
    }

    /// Like `clear`, and gives the memory back.
    pub(crate) fn free(&mut self) {
        *self = Self::new(self.read_ahead_bytes);
    }

    fn fill(
        &mut self,
        file: &dyn StorageFile,
        offset: u32,
        end: u32,
        limit: u32,
    ) -> io::Result<()> {
        let wanted = ((limit - offset) as usize)
            .min(self.read_ahead_bytes)
            .max((end - offset) as usize);
        // The file may be shorter than `limit`, so do not allocate beyond its end.
        let available_bytes = file.len()?.saturating_sub(u64::from(offset));
        self.start = offset;
        self.bytes
            .resize((wanted as u64).min(available_bytes) as usize, 0);
        let got = read_full(file, u64::from(offset), &mut self.bytes);
        let got = got.inspect_err(|_| self.clear())?;
        self.bytes.resize(got, 0);
        Ok(())
    }
}
