//! Lends buffers and gzip decoder states to the response bodies of one fetcher, counts their memory
//! and frees it after a burst.

use super::inflate::Gunzip;
use super::whole::{WholeGunzip, claimed_bytes};
use super::{FetcherLimits, MemoryUse};

/// Size of the scratch buffer that gzip bodies are inflated into, in bytes. It grows for longer
/// lines, and for bodies inflated in one call.
pub(super) const WINDOW_BYTES: usize = 128 * 1024;
/// The size of all buffers in the pool. Each would in time grow to that of the largest body.
const POOLED_BYTES_MAX: usize = 256 * 1024;
/// The pool keeps at most this many buffers, and as many gzip decoder states.
const POOLED_MAX: usize = 64;
/// An incomplete line up to this size is kept even if those of all bodies exceed their limit.
const SHORT_LINE_BYTES_MAX: usize = 16 << 10;
/// When unused memory is freed, this many buffers are kept, and as many gzip decoder states.
const POOLED_MIN: usize = 2;
/// The size of a gzip decoder state: 32 KiB of history, a margin and the Huffman tables.
const GUNZIP_BYTES: usize = 48 * 1024;
/// Pooled memory that stays unused for this long is freed.
const TRIM_PERIOD_NS: u64 = 15_000_000_000;
/// A lower bound on the gzip compression ratio of metrics. A body is buffered for decompression in
/// one call only while its compressed size times this ratio is at most `whole_body_bytes_max`.
const GZIP_RATIO_MIN: usize = 4;

/// The buffers and limits that all bodies of a shard share.
#[derive(Debug)]
pub(super) struct BodyPool {
    /// Scratch space that holds nothing between calls.
    pub(super) window: Vec<u8>,
    one_shot_gunzip: Option<WholeGunzip>,
    #[allow(
        clippy::vec_box,
        reason = "decoders are lent out boxed, to keep the state of a fetch cheap to move"
    )]
    gunzips: Vec<Box<Gunzip>>,
    gunzips_lent: usize,
    buffers: Vec<Vec<u8>>,
    buffers_bytes: usize,
    /// The total size of the incomplete lines that bodies in flight keep between reads.
    carry_bytes: usize,
    /// Compressed bytes that all bodies in flight have buffered.
    collected_bytes: usize,
    /// Received but unprocessed bytes of all fetches.
    pending_bytes: usize,
    limits: FetcherLimits,
    /// The bytes that may still be read or written in the current `Fetcher::poll` call.
    pub(super) budget: usize,
    period: TrimPeriod,
}

/// The peak use of the pool since unused memory was last freed, which happens every
/// `TRIM_PERIOD_NS`.
#[derive(Debug, Clone, Copy)]
struct TrimPeriod {
    began_ns: u64,
    window_bytes: usize,
    spare_gunzips: usize,
    spare_buffers: usize,
}

impl BodyPool {
    pub(super) fn new(limits: FetcherLimits) -> BodyPool {
        BodyPool {
            window: vec![0; WINDOW_BYTES],
            one_shot_gunzip: (limits.whole_body_bytes_max > 0)
                .then(WholeGunzip::new)
                .flatten(),
            gunzips: Vec::new(),
            gunzips_lent: 0,
            buffers: Vec::new(),
            buffers_bytes: 0,
            carry_bytes: 0,
            collected_bytes: 0,
            pending_bytes: 0,
            limits,
            budget: 0,
            period: TrimPeriod {
                began_ns: 0,
                window_bytes: 0,
                spare_gunzips: 0,
                spare_buffers: 0,
            },
        }
    }

    pub(super) fn line_bytes_max(&self) -> usize {
        self.limits.line_bytes_max
    }

    pub(super) fn carry_bytes_max(&self) -> usize {
        self.limits.carry_bytes_max
    }

    /// Returns an empty buffer. Hand it back with `return_buffer`.
    pub(super) fn take_buffer(&mut self) -> Vec<u8> {
        let buffer = self.buffers.pop().unwrap_or_default();
        self.buffers_bytes -= buffer.capacity();
        self.period.spare_buffers = self.period.spare_buffers.min(self.buffers.len());
        buffer
    }

    pub(super) fn return_buffer(&mut self, mut buffer: Vec<u8>) {
        let capacity = buffer.capacity();
        let fits = self.buffers_bytes + capacity <= POOLED_BYTES_MAX;
        if capacity > 0 && fits && self.buffers.len() < POOLED_MAX {
            self.buffers_bytes += capacity;
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// Returns a freshly reset gzip reader. Hand it back with `return_gunzip`.
    pub(super) fn take_gunzip(&mut self) -> Box<Gunzip> {
        let mut gunzip = self.gunzips.pop().unwrap_or_default();
        self.period.spare_gunzips = self.period.spare_gunzips.min(self.gunzips.len());
        self.gunzips_lent += 1;
        gunzip.reset();
        gunzip
    }

    pub(super) fn return_gunzip(&mut self, gunzip: Box<Gunzip>) {
        self.gunzips_lent -= 1;
        if self.gunzips.len() < POOLED_MAX {
            self.gunzips.push(gunzip);
        }
    }

    /// Grows the scratch buffer `window` to at least `bytes`.
    pub(super) fn grow_window(&mut self, bytes: usize) {
        self.period.window_bytes = self.period.window_bytes.max(bytes);
        if self.window.len() < bytes {
            // Grow in small steps instead of doubling. Otherwise, after each trim, a body with one
            // more byte would double the buffer.
            let capacity = bytes.next_multiple_of(1 << bytes.ilog2().saturating_sub(4));
            self.window.reserve_exact(capacity - self.window.len());
            self.window.resize(bytes, 0);
        }
    }

    /// Whether a body of this compressed size may be buffered for one-shot inflation.
    pub(super) fn may_collect(&self, bytes: u64) -> bool {
        let bytes_max = self.limits.whole_body_bytes_max / GZIP_RATIO_MIN;
        self.one_shot_gunzip.is_some() && bytes <= bytes_max as u64
    }

    /// Whether `more_bytes` can be buffered without exceeding `collected_bytes_max`.
    pub(super) fn has_capacity_to_collect(&self, more_bytes: usize) -> bool {
        self.collected_bytes + more_bytes <= self.limits.collected_bytes_max
    }

    /// Inflates a whole stream into `window` and returns the uncompressed size. `None` means that
    /// the stream is too large, unusual or damaged, and must be inflated incrementally.
    pub(super) fn inflate_whole(&mut self, stream: &[u8], body_bytes_limit: u64) -> Option<usize> {
        let bytes_max = self.limits.whole_body_bytes_max;
        let bytes_max = bytes_max.min(self.limits.line_bytes_max);
        let bytes = claimed_bytes(stream)
            .filter(|bytes| *bytes <= bytes_max && (*bytes as u64) < body_bytes_limit)?;
        self.grow_window(bytes);
        self.budget = self.budget.saturating_sub(stream.len() + bytes);
        let content = &mut self.window[..bytes];
        self.one_shot_gunzip
            .as_mut()?
            .inflate(stream, content)
            .then_some(bytes)
    }

    /// Updates the total size of all bodies' incomplete lines: one body's share changes from
    /// `counted` to `bytes`. Returns false if the total exceeds its limit and this body's line is
    /// long, so that the long lines of some targets do not fail the others.
    pub(super) fn count_carry(&mut self, counted: &mut usize, bytes: usize) -> bool {
        recount(&mut self.carry_bytes, counted, bytes);
        self.carry_bytes <= self.limits.carry_bytes_max || bytes <= SHORT_LINE_BYTES_MAX
    }

    /// Updates the total size of all bodies' buffered compressed data: one body's share changes
    /// from `counted` to `bytes`.
    pub(super) fn count_collected(&mut self, counted: &mut usize, bytes: usize) {
        recount(&mut self.collected_bytes, counted, bytes);
    }

    /// Updates the total size of all fetches' unprocessed data: one fetch's share changes from
    /// `counted` to `bytes`.
    pub(super) fn count_pending(&mut self, counted: &mut usize, bytes: usize) {
        recount(&mut self.pending_bytes, counted, bytes);
    }

    /// Frees the pooled memory that has not been used for `TRIM_PERIOD_NS`.
    pub(super) fn trim(&mut self, now_ns: u64) {
        if now_ns.saturating_sub(self.period.began_ns) < TRIM_PERIOD_NS {
            return;
        }
        let window_bytes = self.period.window_bytes.max(WINDOW_BYTES);
        if self.window.len() > window_bytes {
            self.window.truncate(window_bytes);
            self.window.shrink_to_fit();
        }
        // The least recently used entries are at the front.
        let spare = self.period.spare_gunzips.saturating_sub(POOLED_MIN);
        self.gunzips.drain(..spare);
        let spare = self.period.spare_buffers.saturating_sub(POOLED_MIN);
        self.buffers.drain(..spare);
        self.buffers_bytes = self.buffers.iter().map(Vec::capacity).sum();
        self.period = TrimPeriod {
            began_ns: now_ns,
            window_bytes: 0,
            spare_gunzips: self.gunzips.len(),
            spare_buffers: self.buffers.len(),
        };
    }

    pub(super) fn memory_use(&self) -> MemoryUse {
        let lent = self.gunzips_lent * GUNZIP_BYTES;
        MemoryUse {
            connections_bytes: 0,
            bodies_bytes: self.carry_bytes + self.collected_bytes + self.pending_bytes + lent,
            pooled_bytes: self.window.capacity()
                + self.gunzips.len() * GUNZIP_BYTES
                + self.buffers_bytes,
        }
    }
}

fn recount(total: &mut usize, counted: &mut usize, bytes: usize) {
    *total = *total - *counted + bytes;
    *counted = bytes;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_of_some_bodies_leave_room_for_the_short_ones_of_others() {
        let mut pool = BodyPool::new(FetcherLimits::default());
        let all = pool.carry_bytes_max();
        assert!(pool.count_carry(&mut 0, all));
        assert!(pool.count_carry(&mut 0, 100));
        assert!(!pool.count_carry(&mut 0, 1 << 20));
    }

    #[test]
    fn few_buffers_of_large_bodies_are_kept() {
        let mut pool = BodyPool::new(FetcherLimits::default());
        (0..30).for_each(|_| pool.return_buffer(Vec::with_capacity(100_000)));
        assert_eq!(pool.memory_use().pooled_bytes, WINDOW_BYTES + 200_000);
        pool.take_buffer();
        assert_eq!(pool.memory_use().pooled_bytes, WINDOW_BYTES + 100_000);
    }

    #[test]
    fn what_a_burst_left_is_given_back() {
        const SECOND_NS: u64 = 1_000_000_000;
        let mut pool = BodyPool::new(FetcherLimits::default());
        pool.trim(100 * SECOND_NS);
        let gunzips: Vec<_> = (0..20).map(|_| pool.take_gunzip()).collect();
        let buffers: Vec<_> = (0..20).map(|_| pool.take_buffer()).collect();
        assert!(pool.memory_use().bodies_bytes >= 20 * GUNZIP_BYTES);
        pool.grow_window(1 << 20);
        gunzips
            .into_iter()
            .for_each(|gunzip| pool.return_gunzip(gunzip));
        for mut buffer in buffers {
            buffer.reserve(1000);
            pool.return_buffer(buffer);
        }
        assert_eq!(pool.memory_use().bodies_bytes, 0);
        let burst = pool.memory_use().pooled_bytes;
        assert!(burst >= (1 << 20) + 20 * (GUNZIP_BYTES + 1000));
        // This call ends the 15-second period that contained the burst. In the next period only a
        // few gzip decoders are used.
        pool.trim(116 * SECOND_NS);
        assert_eq!(pool.memory_use().pooled_bytes, burst);
        let few: Vec<_> = (0..5).map(|_| pool.take_gunzip()).collect();
        few.into_iter()
            .for_each(|gunzip| pool.return_gunzip(gunzip));
        pool.trim(130 * SECOND_NS);
        assert_eq!(pool.memory_use().pooled_bytes, burst);
        pool.trim(131 * SECOND_NS);
        assert_eq!(
            (pool.gunzips.len(), pool.buffers.len()),
            (5 + POOLED_MIN, POOLED_MIN)
        );
        assert_eq!(pool.window.capacity(), WINDOW_BYTES);
        pool.trim(147 * SECOND_NS);
        assert_eq!(pool.gunzips.len(), POOLED_MIN);
    }
}
