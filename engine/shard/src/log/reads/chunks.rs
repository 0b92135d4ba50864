//! Keeps the parts of one file that were fetched for its reader, and decides which to fetch next.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;

pub(super) const CHUNK_BYTES: u64 = 64 << 10;
/// The most chunks in one fetch, and the most that are fetched ahead of a read.
const FETCH_CHUNKS_MAX: u64 = 16;
/// The size of the read-ahead, as a multiple of the size of the read.
const READ_AHEAD_FACTOR: u64 = 4;
/// The most chunks that are fetched after a cache miss, as consecutive misses double the amount.
const MISS_CHUNKS_MAX: u64 = 64;
/// The cache holds at least this many chunks, which is enough for a reader that takes each target's
/// records from 32 rounds of scrapes in turn.
const CACHED_CHUNKS_MIN: usize = 128;
/// The cache holds at least this many of the largest reads, because a record, its keyframe and a
/// definition must be cached at the same time, however large they are.
const CACHED_READS_MIN: usize = 4;

#[derive(Debug)]
enum Chunk {
    Wanted,
    Fetching,
    /// The chunk's bytes, which are fewer than `CHUNK_BYTES` if the file ended there.
    Bytes(Vec<u8>),
    Failed(StickyError),
}

/// An I/O error that is kept until the end of the turn in which a reader first got it, because a
/// reader may try several reads before it reports an error.
#[derive(Debug)]
pub(super) struct StickyError {
    error: io::Error,
    pub(super) is_reported: bool,
}

impl StickyError {
    pub(super) fn new(error: io::Error) -> Self {
        Self {
            error,
            is_reported: false,
        }
    }

    pub(super) fn report(&mut self) -> io::Error {
        self.is_reported = true;
        let code = self.error.raw_os_error();
        code.map_or_else(|| self.error.kind().into(), io::Error::from_raw_os_error)
    }
}

#[derive(Debug, Default)]
pub(super) struct ChunkCache {
    /// The chunks by their number in the file, each with the number of the last read that needed
    /// it.
    chunks: BTreeMap<u64, (Chunk, u64)>,
    reads: u64,
    read_chunks_max: usize,
    /// The chunks that were asked for at the latest miss.
    missed: Range<u64>,
    /// The value of `reads` at the latest sweep.
    swept_reads: u64,
}

impl ChunkCache {
    /// Whether the chunk at `offset` is cached or has been requested.
    pub(super) fn contains(&self, offset: u64) -> bool {
        self.chunks.contains_key(&(offset / CHUNK_BYTES))
    }

    /// Reads from a file of `len` bytes. Requests the missing chunks and the read-ahead, and fails
    /// with `WouldBlock` if a chunk is missing.
    pub(super) fn read(&mut self, offset: u64, buffer: &mut [u8], len: u64) -> io::Result<usize> {
        let wanted = len.saturating_sub(offset).min(buffer.len() as u64);
        if wanted == 0 {
            return Ok(0);
        }
        let ahead = (READ_AHEAD_FACTOR * wanted).min(FETCH_CHUNKS_MAX * CHUNK_BYTES);
        let numbers = offset / CHUNK_BYTES..len.min(offset + wanted + ahead).div_ceil(CHUNK_BYTES);
        self.request(numbers.clone());
        let mut done = 0;
        let wanted = wanted as usize;
        for (number, (chunk, _)) in self.chunks.range_mut(numbers.clone()) {
            let within = (offset + done as u64 - number * CHUNK_BYTES) as usize;
            let count = (wanted - done).min(CHUNK_BYTES as usize - within);
            match chunk {
                Chunk::Bytes(bytes) if within + count <= bytes.len() => {
                    buffer[done..][..count].copy_from_slice(&bytes[within..][..count]);
                    done += count;
                }
                Chunk::Bytes(_) => {
                    // The file has grown.
                    *chunk = Chunk::Wanted;
                    break;
                }
                Chunk::Failed(failure) => return Err(failure.report()),
                Chunk::Wanted => {
                    let missed = *number..numbers.end;
                    self.handle_miss(missed, len);
                    break;
                }
                Chunk::Fetching => break,
            }
            if done == wanted {
                return Ok(done);
            }
        }
        Err(ErrorKind::WouldBlock.into())
    }

    /// Handles a cache miss. Doubles the amount to fetch if the reader has used up what the last
    /// miss fetched: the reader restarts its record after each miss, and a large record has
    /// thousands of small definitions.
    fn handle_miss(&mut self, mut numbers: Range<u64>, len: u64) {
        let Range { start, end } = self.missed;
        if (start..end).contains(&numbers.start) {
            return;
        }
        // The miss may lie somewhat beyond the last fetch, because the reads in between have read
        // ahead.
        if (end..2 * end - start).contains(&numbers.start) {
            let count = (2 * (end - start)).min(MISS_CHUNKS_MAX);
            numbers.end = (numbers.start + count).clamp(numbers.end, len.div_ceil(CHUNK_BYTES));
            self.request(numbers.clone());
        }
        self.missed = numbers;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let sizes = self.chunks.values().map(|(chunk, _)| match chunk {
            Chunk::Bytes(bytes) => bytes.len(),
            _ => 0,
        });
        sizes.sum()
    }

    /// Frees the chunks that no read has wanted since the last call.
    pub(super) fn sweep(&mut self) {
        let swept = std::mem::replace(&mut self.swept_reads, self.reads);
        self.chunks
            .retain(|_, (chunk, read)| *read > swept || !matches!(chunk, Chunk::Bytes(_)));
        if self.chunks.is_empty() {
            *self = Self::default();
        }
    }

    fn request(&mut self, numbers: Range<u64>) {
        self.reads += 1;
        self.read_chunks_max = self.read_chunks_max.max(numbers.clone().count());
        for number in numbers {
            self.chunks.entry(number).or_insert((Chunk::Wanted, 0)).1 = self.reads;
        }
        while self.chunks.len() > CACHED_CHUNKS_MIN.max(CACHED_READS_MIN * self.read_chunks_max)
            && let Some((&oldest, _)) = self.chunks.iter().min_by_key(|(_, (_, read))| *read)
        {
            self.chunks.remove(&oldest);
        }
    }

    /// Drops the errors that a reader has got, so that those reads are retried. Returns whether
    /// there were any.
    pub(super) fn end_turn(&mut self) -> bool {
        let before = self.chunks.len();
        self.chunks.retain(
            |_, (chunk, _)| !matches!(chunk, Chunk::Failed(failure) if failure.is_reported),
        );
        self.chunks.len() < before
    }

    /// The numbers of the next chunks to fetch, which are to be passed to `fetched`.
    pub(super) fn next_fetch(&mut self) -> Option<Range<u64>> {
        let (&first, _) = self
            .chunks
            .iter()
            .find(|(_, (chunk, _))| matches!(chunk, Chunk::Wanted))?;
        let mut end = first;
        while end < first + FETCH_CHUNKS_MAX
            && let Some((chunk @ Chunk::Wanted, _)) = self.chunks.get_mut(&end)
        {
            *chunk = Chunk::Fetching;
            end += 1;
        }
        Some(first..end)
    }

    /// Stores the result of a fetch. `bytes` may be short because of the end of the file or an
    /// `error`.
    pub(super) fn store_fetched(
        &mut self,
        numbers: Range<u64>,
        bytes: &[u8],
        mut error: Option<io::Error>,
    ) {
        let mut parts = bytes.chunks(CHUNK_BYTES as usize);
        for number in numbers {
            let part = parts.next().unwrap_or_default();
            let error = error.take_if(|_| part.len() < CHUNK_BYTES as usize);
            if let Some((chunk, _)) = self.chunks.get_mut(&number) {
                *chunk = match error {
                    Some(error) => Chunk::Failed(StickyError::new(error)),
                    None => Chunk::Bytes(part.to_vec()),
                };
            }
        }
    }
}
