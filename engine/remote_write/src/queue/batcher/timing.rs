//! Decides when a queue's open batch is due although it is not full.
//!
//! All times are monotonic.

use super::open_batch::OpenBatch;

/// A batch with this many uncompressed bytes is worth sending early.
const EARLY_SEND_BYTES: usize = 64 << 10;
/// The shorter send deadline of a batch that is large enough to send early (`EARLY_SEND_BYTES`),
/// or holds the rest of a scrape begun in an earlier batch.
const EARLY_DEADLINE_MS: u64 = 200;
/// The deadline of a large batch that holds the overflow of a full one. The shard's next group of
/// scrapes is due within this time, and a separate request would repeat all labels.
const OVERFLOW_DEADLINE_MS: u64 = 500;
/// How long batches are sent early, even if small, after targets are handed over to another node.
/// That node waits for the targets' last records, which may not have been read from the WAL yet.
const SEND_EARLY_MS: u64 = 2_000;
/// The default of `batch_send_deadline`.
const DEFAULT_DEADLINE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Timing {
    is_flushing: bool,
    pub(super) is_clustered: bool,
    /// Whether other shards send to the same receiver.
    has_other_shards: bool,
    /// When the next WAL record is expected.
    next_record_ms: u64,
    /// Until this time, small batches close early instead of waiting for more samples.
    send_early_until_ms: u64,
}

impl Timing {
    pub(super) fn new(shard_count: usize) -> Self {
        Self {
            has_other_shards: shard_count > 1,
            ..Self::default()
        }
    }

    /// Makes every batch due from now on.
    pub(super) fn flush(&mut self) {
        self.is_flushing = true;
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.is_flushing
    }

    pub(super) fn send_early(&mut self, now_ms: u64) {
        self.send_early_until_ms = now_ms + SEND_EARLY_MS;
    }

    pub(super) fn is_sending_early(&self, now_ms: u64) -> bool {
        now_ms < self.send_early_until_ms
    }

    pub(super) fn set_next_record_ms(&mut self, next_record_ms: u64) {
        self.next_record_ms = next_record_ms;
    }

    /// How long a small batch may wait for more samples. The default is shorter in a cluster: if a
    /// node dies, its peers send newer samples, and the receiver then refuses the node's unsent
    /// ones.
    pub(super) fn wait_ms(&self, configured_ms: u64) -> u64 {
        match configured_ms {
            DEFAULT_DEADLINE_MS if self.is_clustered => EARLY_DEADLINE_MS,
            _ => configured_ms,
        }
    }

    /// Whether small batches close at multiples of the deadline, at the same time in all shards.
    /// After a restart, Thanos accepts nothing older than the newest sample that any shard has
    /// sent. This is off for a WAL that has ended, because the next WAL waits for it, and in a
    /// cluster, because the peers have different clocks.
    fn has_aligned_deadline(&self, configured_ms: u64) -> bool {
        let is_live = self.next_record_ms < u64::MAX;
        self.has_other_shards && is_live && !self.is_clustered && configured_ms > 0
    }

    /// When a small batch is due that was started at `since_ms` and may wait for `wait_ms`.
    pub(super) fn due_ms(&self, since_ms: u64, wait_ms: u64, configured_ms: u64) -> u64 {
        match self.has_aligned_deadline(configured_ms) {
            true => (since_ms + 1).next_multiple_of(configured_ms),
            false => since_ms + wait_ms,
        }
    }

    /// How long `open` waits if it is worth sending early.
    fn early_ms(&self, open: &OpenBatch, now_ms: u64) -> Option<u64> {
        match open.raw_len() {
            _ if self.is_sending_early(now_ms) || open.has_continuation() => {
                Some(EARLY_DEADLINE_MS)
            }
            ..EARLY_SEND_BYTES => None,
            _ if open.is_overflow() => Some(OVERFLOW_DEADLINE_MS),
            _ => Some(EARLY_DEADLINE_MS),
        }
    }

    /// When `open` has waited long enough, by the configured deadline.
    pub(super) fn deadline_ms(&self, open: &OpenBatch, configured_ms: u64, now_ms: u64) -> u64 {
        match self.early_ms(open, now_ms) {
            Some(early_ms) => open.opened_ms() + early_ms.min(configured_ms),
            None => self.due_ms(open.opened_ms(), self.wait_ms(configured_ms), configured_ms),
        }
    }

    /// Whether `open` is due. At the end of the WAL, it is also due if no record is expected before
    /// its deadline, unless that deadline is aligned across shards.
    pub(super) fn is_due(
        &self,
        open: &OpenBatch,
        configured_ms: u64,
        is_at_end: bool,
        now_ms: u64,
    ) -> bool {
        let deadline_ms = self.deadline_ms(open, configured_ms, now_ms);
        let is_common =
            self.has_aligned_deadline(configured_ms) && self.early_ms(open, now_ms).is_none();
        let is_wait_useless = is_at_end && deadline_ms <= self.next_record_ms && !is_common;
        self.is_flushing || deadline_ms <= now_ms || is_wait_useless
    }
}
