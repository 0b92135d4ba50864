//! Decompresses a response body as it arrives and passes it to the `BodySink` in slices of whole
//! lines, called windows.
//!
//! An incomplete last line is carried over and put in front of the next bytes. A small gzip body is
//! buffered and inflated in one call. A larger one is inflated incrementally and never held whole.

use super::BodySink;
use super::error::FetchError;
use super::inflate::Gunzip;
use super::pool::{BodyPool, WINDOW_BYTES};
use ringscrape_exposition::Dialect;
use std::ops::Range;

/// How a body is decompressed.
#[derive(Debug)]
enum Coding {
    /// The body is not compressed.
    Identity,
    /// The gzip body is buffered, and decompressed in one call once it is complete.
    Collected,
    /// The gzip body is decompressed as it arrives, starting with any bytes buffered so far.
    Inflated(Box<Gunzip>),
}

/// The state of one response body while it is decompressed and passed to its parser, the
/// `BodySink`.
#[derive(Debug)]
pub(super) struct Body {
    /// The body's format. If it is `Err`, the bytes are only counted, and a non-empty body fails
    /// the scrape when it ends.
    dialect: Result<Dialect, String>,
    coding: Coding,
    /// Buffered compressed bytes. Those from offset `collected_read` on have not been decompressed
    /// yet.
    collected: Vec<u8>,
    collected_read: usize,
    /// How many of this body's buffered compressed bytes are currently counted in the `BodyPool`'s
    /// total for all bodies.
    collected_accounted_bytes: usize,
    /// Bytes that the sink has not consumed yet. They are prepended to the next input.
    carry: Vec<u8>,
    /// How many of this body's unconsumed bytes (`carry`) are currently counted in the `BodyPool`'s
    /// total for all bodies.
    carry_accounted_bytes: usize,
    body_bytes: u64,
    body_bytes_limit: u64,
}

/// The unconsumed range of a receive buffer. For a gzip body that is being buffered, these are
/// compressed bytes.
pub(super) type UnconsumedRange = Range<usize>;

impl Body {
    /// Creates the state for a body. `received_bytes` is its length on the wire, or a lower bound.
    /// The fetch fails once the uncompressed size reaches `body_bytes_limit`.
    pub(super) fn new(
        dialect: Result<Dialect, String>,
        gzip: bool,
        received_bytes: u64,
        body_bytes_limit: u64,
        pool: &mut BodyPool,
    ) -> Body {
        let coding = match gzip {
            false => Coding::Identity,
            true if pool.may_collect(received_bytes) => Coding::Collected,
            true => Coding::Inflated(pool.take_gunzip()),
        };
        Body {
            dialect,
            coding,
            collected: Vec::new(),
            collected_read: 0,
            collected_accounted_bytes: 0,
            carry: Vec::new(),
            carry_accounted_bytes: 0,
            body_bytes: 0,
            body_bytes_limit,
        }
    }

    /// Whether the body's exposition format is known.
    pub(super) fn has_format(&self) -> bool {
        self.dialect.is_ok()
    }

    /// Uncompressed bytes so far.
    pub(super) fn body_bytes(&self) -> u64 {
        self.body_bytes
    }

    /// The size of the body so far. For a gzip body that is being buffered, this is the compressed
    /// size.
    pub(super) fn bytes_so_far(&self) -> u64 {
        match self.coding {
            Coding::Collected => self.collected.len() as u64,
            _ => self.body_bytes,
        }
    }

    /// Processes `buffer[range]`. `rest` holds the unconsumed bytes before `range` and starts
    /// empty. Returns how many bytes were processed, which is fewer than all if the byte budget of
    /// this `Fetcher::poll` call runs out.
    pub(super) fn feed<S: BodySink>(
        &mut self,
        id: u32,
        buffer: &mut [u8],
        range: Range<usize>,
        rest: &mut UnconsumedRange,
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<usize, FetchError> {
        let len = range.len();
        if matches!(self.coding, Coding::Collected) {
            let here_bytes = rest.len() + len;
            let all_bytes = self.collected.len() + here_bytes;
            if pool.may_collect(all_bytes as u64) && pool.has_capacity_to_collect(here_bytes) {
                if rest.start == rest.end {
                    *rest = range;
                } else {
                    buffer.copy_within(range, rest.end);
                    rest.end += len;
                }
                return Ok(len);
            }
            self.collect(&buffer[std::mem::take(rest)], pool);
            self.coding = Coding::Inflated(pool.take_gunzip());
        }
        if matches!(self.coding, Coding::Inflated(_)) {
            return match self.inflate_collected(id, pool, sink)? {
                true => self.inflate(id, &buffer[range], pool, sink),
                false => Ok(0),
            };
        }
        pool.budget = pool.budget.saturating_sub(len);
        count(&mut self.body_bytes, len, self.body_bytes_limit)?;
        if self.dialect.is_err() {
            return Ok(len);
        }
        let has_line = memchr::memchr(b'\n', &buffer[range.clone()]).is_some();
        if self.carry.len() > range.start {
            // The partial line from the previous read does not fit in `buffer` in front of the new
            // bytes.
            self.carry.extend_from_slice(&buffer[range]);
            if has_line {
                let used = pass_to_sink(sink, id, &self.carry)?;
                self.carry.drain(..used);
            }
            check_line(self.carry.len(), pool)?;
            return Ok(len);
        }
        let start = if rest.start == rest.end {
            let start = range.start - self.carry.len();
            buffer[start..range.start].copy_from_slice(&self.carry);
            self.carry.clear();
            start
        } else {
            let start = range.start - rest.len();
            buffer.copy_within(rest.clone(), start);
            start
        };
        let used = match has_line {
            true => pass_to_sink(sink, id, &buffer[start..range.end])?,
            false => 0,
        };
        *rest = start + used..range.end;
        check_line(rest.len(), pool)?;
        Ok(len)
    }

    fn collect(&mut self, bytes: &[u8], pool: &mut BodyPool) {
        if bytes.is_empty() {
            return;
        }
        if self.collected.capacity() == 0 {
            self.collected = pool.take_buffer();
        }
        self.collected.extend_from_slice(bytes);
        pool.budget = pool.budget.saturating_sub(bytes.len());
        pool.count_collected(&mut self.collected_accounted_bytes, self.collected.len());
    }

    /// Decompresses the buffered compressed bytes incrementally. Returns false if the byte budget
    /// of this `Fetcher::poll` call runs out first.
    fn inflate_collected<S: BodySink>(
        &mut self,
        id: u32,
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<bool, FetchError> {
        if self.collected_read == self.collected.len() {
            return Ok(true);
        }
        let collected = std::mem::take(&mut self.collected);
        self.collected_read += self.inflate(id, &collected[self.collected_read..], pool, sink)?;
        if self.collected_read < collected.len() {
            self.collected = collected;
            return Ok(false);
        }
        self.collected_read = 0;
        pool.count_collected(&mut self.collected_accounted_bytes, 0);
        pool.return_buffer(collected);
        Ok(true)
    }

    /// Inflates `input` into the pool's scratch buffer, and passes the output to the sink.
    fn inflate<S: BodySink>(
        &mut self,
        id: u32,
        input: &[u8],
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<usize, FetchError> {
        let Coding::Inflated(gunzip) = &mut self.coding else {
            return Ok(input.len());
        };
        let mut filled = self.carry.len();
        let mut capacity = WINDOW_BYTES.max(filled * 2);
        pool.grow_window(capacity);
        pool.window[..filled].copy_from_slice(&self.carry);
        self.carry.clear();
        let mut searched = filled;
        let mut read = 0;
        loop {
            let progress = gunzip
                .inflate(&input[read..], &mut pool.window[filled..capacity])
                .map_err(FetchError::Gzip)?;
            read += progress.read;
            pool.budget = pool.budget.saturating_sub(progress.read + progress.written);
            count(
                &mut self.body_bytes,
                progress.written,
                self.body_bytes_limit,
            )?;
            if self.dialect.is_ok() {
                filled += progress.written;
            }
            if memchr::memchr(b'\n', &pool.window[searched..filled]).is_some() {
                let used = pass_to_sink(sink, id, &pool.window[..filled])?;
                pool.window.copy_within(used..filled, 0);
                filled -= used;
            }
            searched = filled;
            if filled == capacity {
                check_line(filled + 1, pool)?;
                capacity = (filled * 2).min(pool.line_bytes_max() + 1);
                pool.grow_window(capacity);
            }
            // Output still buffered in the inflater is flushed by the next input. There always is
            // more input, since at least the gzip trailer follows.
            if read == input.len() || pool.budget == 0 {
                break;
            }
        }
        self.carry.extend_from_slice(&pool.window[..filled]);
        check_line(filled, pool)?;
        Ok(read)
    }

    /// Passes the end of the body to the sink. Returns false if the byte budget of this
    /// `Fetcher::poll` call runs out first. In that case, call it again without new bytes.
    pub(super) fn finish<S: BodySink>(
        &mut self,
        id: u32,
        buffer: &[u8],
        mut rest: UnconsumedRange,
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<bool, FetchError> {
        if matches!(self.coding, Coding::Collected) {
            let stream = match self.collected.is_empty() {
                true => &buffer[rest.clone()],
                false => {
                    self.collect(&buffer[std::mem::take(&mut rest)], pool);
                    &self.collected[..]
                }
            };
            if let Some(bytes) = pool.inflate_whole(stream, self.body_bytes_limit) {
                self.body_bytes = bytes as u64;
                self.check_dialect(id, sink)?;
                sink.window(id, &pool.window[..bytes], true)?;
                return Ok(true);
            }
            self.collect(&buffer[std::mem::take(&mut rest)], pool);
            self.coding = Coding::Inflated(pool.take_gunzip());
        }
        if !self.inflate_collected(id, pool, sink)? {
            self.save_unconsumed(&[], 0..0, pool)?;
            return Ok(false);
        }
        if let Coding::Inflated(gunzip) = &self.coding {
            gunzip.finish().map_err(FetchError::Gzip)?;
        }
        self.check_dialect(id, sink)?;
        let last = match rest.is_empty() {
            true => &self.carry[..],
            false => &buffer[rest],
        };
        sink.window(id, last, true)?;
        Ok(true)
    }

    /// Fails a finished body that has no known format, unless it is empty.
    fn check_dialect<S: BodySink>(&self, id: u32, sink: &mut S) -> Result<(), FetchError> {
        match &self.dialect {
            Ok(_) => Ok(()),
            Err(_) if self.body_bytes == 0 => sink.head(id, Dialect::Text),
            Err(reason) => Err(FetchError::ContentType {
                reason: reason.clone(),
                body_bytes: self.body_bytes,
            }),
        }
    }

    /// Copies the unconsumed bytes, `buffer[rest]`, out of the receive buffer before the buffer is
    /// reused.
    pub(super) fn save_unconsumed(
        &mut self,
        buffer: &[u8],
        rest: UnconsumedRange,
        pool: &mut BodyPool,
    ) -> Result<(), FetchError> {
        if matches!(self.coding, Coding::Collected) {
            self.collect(&buffer[rest], pool);
            return Ok(());
        }
        if self.carry.capacity() == 0 && !rest.is_empty() {
            self.carry = pool.take_buffer();
        }
        self.carry.extend_from_slice(&buffer[rest]);
        match pool.count_carry(&mut self.carry_accounted_bytes, self.carry.len()) {
            true => Ok(()),
            false => Err(FetchError::CarryLimit(pool.carry_bytes_max())),
        }
    }

    /// Returns the body's buffers to the pool.
    pub(super) fn release(mut self, pool: &mut BodyPool) {
        pool.count_carry(&mut self.carry_accounted_bytes, 0);
        pool.count_collected(&mut self.collected_accounted_bytes, 0);
        pool.return_buffer(self.carry);
        pool.return_buffer(self.collected);
        if let Coding::Inflated(gunzip) = self.coding {
            pool.return_gunzip(gunzip);
        }
    }
}

/// Adds `bytes` to the uncompressed size, and fails once that reaches `limit`.
fn count(body_bytes: &mut u64, bytes: usize, limit: u64) -> Result<(), FetchError> {
    *body_bytes += bytes as u64;
    match *body_bytes >= limit {
        true => Err(FetchError::BodySizeLimit),
        false => Ok(()),
    }
}

/// Passes uncompressed bytes to the sink and returns how many it consumed.
fn pass_to_sink<S: BodySink>(sink: &mut S, id: u32, window: &[u8]) -> Result<usize, FetchError> {
    let used = sink.window(id, window, false)?;
    assert!(
        used <= window.len(),
        "BUG: the sink consumed more bytes than it was given"
    );
    Ok(used)
}

fn check_line(len: usize, pool: &BodyPool) -> Result<(), FetchError> {
    match len > pool.line_bytes_max() {
        true => Err(FetchError::LineTooLong(pool.line_bytes_max())),
        false => Ok(()),
    }
}
