//! The public API of a queue, which supports neither tenants nor `fresh_first`.

use super::causes::Cause;
use super::endpoint::EndpointQueue;
use super::fences::Waiter;
use super::retry::SendResult;
use super::stats::{LastAnswer, QueueStats};
use super::{Notice, Now, Polled, QueueSettings, RefusedSeries, Request, RequestId};
use crate::compress::request::Form;
use crate::read::source::LogSource;
use ringscrape_model::routing::Routing;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// One endpoint's queue in one shard.
#[derive(Debug)]
pub struct ShardQueue(pub(crate) EndpointQueue);

impl ShardQueue {
    /// Creates a queue that resumes at the cursor in `options`.
    #[doc(hidden)]
    pub fn open(options: QueueSettings, now: Now) -> Self {
        let shard_count = 1;
        Self(EndpointQueue::with_routing(
            options,
            Routing::default(),
            &[],
            Arc::default(),
            shard_count,
            now,
        ))
    }

    /// Starts with the protocol version and compression that were negotiated before a restart. Call
    /// it before the first poll.
    pub fn know_form(&mut self, form: Form) {
        self.0.set_known_form(form);
    }

    /// Reads and encodes records, and appends at most `requests_free` requests to `out`.
    ///
    /// Work is bounded: about 10,000 samples are encoded and a batch or two compressed.
    pub fn poll<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        requests_free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        self.0.poll_requests(source, now, requests_free, out)
    }

    /// Handles the response to request `id`. Ignores an unknown `id`.
    pub fn on_result(&mut self, id: RequestId, result: &SendResult, elapsed_us: u64, now: Now) {
        self.0.on_result(id, result, elapsed_us, now);
    }

    /// Returns the endpoint's cursor: the WAL position before which everything is acknowledged, and
    /// the end of the latest record ever put in a request.
    pub fn cursor(&self) -> (Position, Position) {
        self.0.cursor()
    }

    /// Switches to another WAL and continues at `cursor`; the queue must have no pending samples.
    /// No earlier process can have sent the records after `run_start`.
    pub fn go_on_in(&mut self, cursor: (Position, Position), run_start: Position) {
        self.0.resume_in_wal(cursor, &[], run_start, Now::default());
    }

    /// Adds `samples` to the count of dropped samples, because the WAL's records before `until`
    /// were deleted before they were sent. Batches that begin before `until` and wait for a retry
    /// are dropped too; those in flight may still arrive.
    pub(crate) fn lose_by(&mut self, until: Position, cause: Cause, samples: u64) {
        self.0.skip_deleted(until, cause, samples);
    }

    /// Holds back these targets' records from the WAL position `from` on, until `let_go` is called
    /// for this handover.
    pub fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        self.0.close_fence(handover, targets, from);
    }

    /// Allows the records held back for this handover to be sent, because the previous owner has
    /// sent all its samples or waiting for it has timed out.
    pub fn let_go(&mut self, handover: u64) {
        self.0.open_fence(handover, &[]);
    }

    /// Whether the receiver has everything written to the WAL before `end`. Held-back records of
    /// targets that this node still owns do not count, since no other node waits for them. `at_end`
    /// says whether the last poll read the WAL to its end.
    pub fn has_sent(&self, end: Position, at_end: bool, is_here: &dyn Fn(u64) -> bool) -> bool {
        let waiter = Waiter {
            is_scraped_here: is_here,
            ..Waiter::FOR_ALL
        };
        let unacknowledged = self.0.unacknowledged(end, at_end, waiter);
        unacknowledged.is_some_and(|entries| entries.is_empty())
    }

    /// Whether any target's records are held back for a handover.
    pub fn is_holding(&self) -> bool {
        self.0.is_holding()
    }

    /// Tells the queue the monotonic time of the next expected record.
    pub fn expect_none_before(&mut self, next_record_ms: u64) {
        self.0.set_next_record_ms(next_record_ms);
    }

    /// Makes batches close as soon as there is nothing more to read. Call this before stopping,
    /// then poll until `is_drained` or a deadline. Unacknowledged samples stay in the WAL.
    pub fn flush(&mut self) {
        self.0.flush();
    }

    /// Closes small batches early for a while, because another node takes over some targets.
    pub fn hurry(&mut self, now: Now) {
        self.0.send_early(now);
    }

    /// Whether everything read is acknowledged. After `flush`, records that wait for their target's
    /// previous owner are ignored.
    pub fn is_drained(&self) -> bool {
        self.0.is_drained() && !self.0.has_closed_fence()
    }

    /// Sets whether the WAL being read is the current one, rather than one left by an earlier
    /// process with a different number of shards.
    pub fn set_live(&mut self, is_live: bool) {
        self.0.set_live(is_live);
    }

    /// Frees the cached labels and encodings that were needed only while sending a backlog.
    pub fn forget_derived(&mut self) {
        self.sweep_derived();
    }

    /// Frees the cache entries of blocks and targets that no longer exist. Call it regularly.
    pub fn sweep_derived(&mut self) {
        self.0.sweep_caches();
    }

    /// The memory used by the label caches and the open request, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    /// The size of the bodies of all closed batches.
    #[cfg(test)]
    pub(crate) fn batch_bytes(&self) -> usize {
        self.0.batch_bytes()
    }

    /// Returns the queue's counters and gauges.
    pub fn stats(&self) -> QueueStats {
        self.0.stats()
    }

    /// Some of the series that the receiver refuses.
    pub fn refused_series(&self) -> Vec<RefusedSeries> {
        self.0.refused_series()
    }

    /// Returns the latest response and the latest error response.
    pub fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        self.0.responses()
    }

    /// Whether the next request may be waiting for a response, as while refused series are isolated
    /// or a batch is sent in parts.
    pub fn is_searching(&self) -> bool {
        self.0.is_searching()
    }

    /// Returns the notices for the operator that have accumulated since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.0.take_notices()
    }
}
