//! Adapts the request size limit, in samples and bytes, to 413 responses.
//!
//! A proxy's size limit may be temporary or permanent. Each 413 halves our limit. After a pause,
//! each accepted request doubles the limit again, and the pause grows whenever doubling leads to
//! another 413.

/// Uncompressed bytes at which a batch is full.
pub(crate) const BATCH_BYTES_MAX: usize = 8 << 20;

/// The initial pause after a 413 before the limit may grow again.
const PAUSE_MS_MIN: u64 = 1_000;
/// The longest pause after a 413 before the request size limit may grow again. If the receiver's
/// limit is permanent, there is one 413 after each pause.
const PAUSE_MS_MAX: u64 = 10 * 60_000;

/// No real receiver limits requests to fewer than this many compressed bytes, so a 413 for a
/// smaller request is probably transient.
pub(super) const SMALL_BYTES: usize = 4 << 10;

/// The current size limit for requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SizeLimit {
    /// The configured maximum number of samples per request.
    configured: u32,
    samples: u32,
    /// The limit on a request's compressed size in bytes, or `None` if no limit is known.
    bytes: Option<usize>,
    grows_at_ms: u64,
    pause_ms: u64,
    /// Whether the limit has grown since the last 413.
    has_grown: bool,
    /// The latest request's compression ratio, in compressed bytes per 1,000 uncompressed bytes.
    ratio: usize,
}

impl SizeLimit {
    pub(super) fn new(configured: u32) -> Self {
        let configured = configured.max(1);
        Self {
            configured,
            samples: configured,
            bytes: None,
            grows_at_ms: 0,
            pause_ms: 0,
            has_grown: false,
            ratio: 1_000,
        }
    }

    /// The current maximum number of samples per request.
    pub(crate) fn samples(&self) -> u32 {
        self.samples
    }

    /// The uncompressed size limit, estimated from the latest compression ratio, if there is a
    /// limit.
    pub(crate) fn raw_bytes(&self) -> Option<usize> {
        let bytes = self.bytes?;
        Some(bytes.saturating_mul(1_000) / self.ratio)
    }

    /// How many of a request's samples fit the limit, given its compressed size.
    pub(super) fn fitting(&self, samples: u32, bytes: usize) -> u32 {
        let Some(bytes_max) = self.bytes else {
            return samples;
        };
        // Tolerate a third more than the limit. The parts of a split request compress a little
        // worse than the whole, and should not be split again for that.
        let by_bytes = samples as usize * bytes_max / (bytes - bytes / 4).max(1);
        let fitting = u32::try_from(by_bytes).unwrap_or(u32::MAX);
        fitting.min(self.samples).clamp(1, samples.max(1))
    }

    /// Updates the compression ratio.
    pub(super) fn made(&mut self, raw_bytes: usize, bytes: usize) {
        self.ratio = (bytes.saturating_mul(1_000) / raw_bytes.max(1)).clamp(1, 2_000);
    }

    /// Records a 413 response to a request of this size, and returns whether the size limit shrank.
    pub(super) fn refused(&mut self, samples: u32, bytes: usize, now_ms: u64) -> bool {
        if std::mem::take(&mut self.has_grown) || self.pause_ms == 0 {
            self.pause_ms = (self.pause_ms * 2).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        }
        self.grows_at_ms = now_ms + self.pause_ms;
        let half = bytes.div_ceil(2).max(SMALL_BYTES);
        self.bytes = Some(self.bytes.map_or(half, |known| known.min(half)));
        let before = self.samples;
        self.samples = self.samples.min(samples.div_ceil(2)).max(1);
        self.samples < before
    }

    /// Records an accepted request, and doubles the size limit if the pause after the last 413 has
    /// passed.
    pub(super) fn taken(&mut self, now_ms: u64) {
        let Some(bytes) = self.bytes else {
            return;
        };
        if now_ms < self.grows_at_ms {
            return;
        }
        self.has_grown = true;
        self.samples = self.samples.saturating_mul(2).min(self.configured);
        self.bytes = Some(bytes.saturating_mul(2));
        if self.samples == self.configured && bytes >= BATCH_BYTES_MAX {
            self.bytes = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_of_a_second_is_soon_forgotten() {
        let mut limit = SizeLimit::new(10_000);
        for _ in 0..40 {
            limit.refused(limit.samples(), 50 * limit.samples() as usize, 0);
        }
        assert_eq!((limit.samples(), limit.raw_bytes()), (1, Some(SMALL_BYTES)));
        limit.taken(PAUSE_MS_MIN - 1);
        assert_eq!(limit.samples(), 1);
        for _ in 0..30 {
            limit.taken(PAUSE_MS_MIN);
        }
        assert_eq!((limit.samples(), limit.raw_bytes()), (10_000, None));
    }

    #[test]
    fn a_limit_that_stays_is_tried_seldom() {
        let mut limit = SizeLimit::new(10_000);
        let (mut refused, mut sent) = (0, 0);
        for second in 0..24 * 3_600 {
            let bytes = limit.samples() as usize * 20;
            sent += u64::from(limit.samples());
            if bytes > 50_000 {
                refused += 1;
                limit.refused(limit.samples(), bytes, second * 1_000);
            } else {
                limit.taken(second * 1_000);
            }
        }
        assert!(refused < 24 * 6 + 20, "{refused}");
        assert!(sent > 24 * 3_600 * 1_250, "{sent}");
    }
}
