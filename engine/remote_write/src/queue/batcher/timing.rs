//! Decides when a queue's open batch is due although it is not full.
//!
//! All times are monotonic.

use super::open_batch::OpenBatch;

/// A batch with this many uncompressed bytes is worth sending early.
const BATCH_BYTES_WORTH: usize = 64 << 10;
/// The shorter send deadline of a batch that is large enough to send early (`BATCH_BYTES_WORTH`),
/// or holds the rest of a scrape begun in an earlier batch.
const WORTH_DEADLINE_MS: u64 = 200;
/// The deadline instead for what a full batch has left over. A shard's next group of scrapes is
/// due within this time, and a request of its own would repeat all labels.
const LEFT_OVER_DEADLINE_MS: u64 = 500;
/// How long batches are sent early, even if small, after targets are handed over to another node.
/// That node waits for the targets' last records, which may not have been read from the log yet.
const HURRY_MS: u64 = 2_000;
/// The default of `batch_send_deadline`.
const DEFAULT_DEADLINE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Timing {
    is_flushing: bool,
    pub(super) is_clustered: bool,
    /// Whether other shards send to the same receiver.
    has_other_shards: bool,
    /// When the next log record is expected.
    next_record_ms: u64,
    /// Until this time, small batches close early instead of waiting for more samples.
    hurried_until_ms: u64,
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

    pub(super) fn hurry(&mut self, now_ms: u64) {
        self.hurried_until_ms = now_ms + HURRY_MS;
    }

    pub(super) fn is_hurried(&self, now_ms: u64) -> bool {
        now_ms < self.hurried_until_ms
    }

    pub(super) fn expect_none_before(&mut self, next_record_ms: u64) {
        self.next_record_ms = next_record_ms;
    }

    /// How long a few samples may wait for more. If a node of a cluster dies, its peers overtake
    /// what it has not sent, so by default it keeps no more than a kill costs anyway.
    pub(super) fn wait_ms(&self, configured_ms: u64) -> u64 {
        match configured_ms {
            DEFAULT_DEADLINE_MS if self.is_clustered => WORTH_DEADLINE_MS,
            _ => configured_ms,
        }
    }

    /// Whether a few samples wait for the next multiple of the deadline, as in all other shards.
    /// After a restart, Thanos takes nothing older than the newest sample that any shard has sent.
    /// A log that has ended does not wait, because the next one waits for it. Nor does a node of a
    /// cluster, because its peers have other clocks.
    fn has_common_tick(&self, configured_ms: u64) -> bool {
        let is_live = self.next_record_ms < u64::MAX;
        self.has_other_shards && is_live && !self.is_clustered && configured_ms > 0
    }

    /// When a few samples are due that have come at `since_ms` and may wait for `wait_ms`.
    pub(super) fn due_ms(&self, since_ms: u64, wait_ms: u64, configured_ms: u64) -> u64 {
        match self.has_common_tick(configured_ms) {
            true => (since_ms + 1).next_multiple_of(configured_ms),
            false => since_ms + wait_ms,
        }
    }

    /// How long `open` waits if it is worth sending early.
    fn early_ms(&self, open: &OpenBatch, now_ms: u64) -> Option<u64> {
        match open.raw_len() {
            _ if self.is_hurried(now_ms) || open.has_rest() => Some(WORTH_DEADLINE_MS),
            ..BATCH_BYTES_WORTH => None,
            _ if open.is_left_over() => Some(LEFT_OVER_DEADLINE_MS),
            _ => Some(WORTH_DEADLINE_MS),
        }
    }

    /// When `open` has waited long enough, by the configured deadline.
    pub(super) fn deadline_ms(&self, open: &OpenBatch, configured_ms: u64, now_ms: u64) -> u64 {
        match self.early_ms(open, now_ms) {
            Some(early_ms) => open.opened_ms() + early_ms.min(configured_ms),
            None => self.due_ms(open.opened_ms(), self.wait_ms(configured_ms), configured_ms),
        }
    }

    /// Whether `open` is due. Once the log is read to its end, it also is if no record is expected
    /// before its deadline, unless that is a common one.
    pub(super) fn is_due(
        &self,
        open: &OpenBatch,
        configured_ms: u64,
        is_at_end: bool,
        now_ms: u64,
    ) -> bool {
        let deadline_ms = self.deadline_ms(open, configured_ms, now_ms);
        let is_common =
            self.has_common_tick(configured_ms) && self.early_ms(open, now_ms).is_none();
        let is_in_vain = is_at_end && deadline_ms <= self.next_record_ms && !is_common;
        self.is_flushing || deadline_ms <= now_ms || is_in_vain
    }
}
