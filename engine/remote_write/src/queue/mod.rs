//! The send queue of one endpoint in one shard: turns log records into requests, handles the
//! responses and advances the cursor.
//!
//! The queue is a state machine without I/O or clock. The shard calls `poll`, sends the requests,
//! and passes each response to `on_result`. Samples that are in no batch stay in the log. A
//! target's samples go out in log order, one request after the other (see `sender::window`).
//!
//! It has three parts, each of which knows only those after it:
//!
//! ```text
//! log --> reader --records--> batcher --batches--> sender --requests--> receiver
//! ```
//!
//! A batch is full at `samples_per_send_max` samples or near 4 MB uncompressed. Otherwise it closes
//! `batch_send_deadline_ms` after its first sample, or after 200 ms if it holds 64 KiB or the rest
//! of a scrape; with 64 KiB that a full batch has left over, after 500 ms. It closes at once if no
//! scrape is due before then. It keeps filling until another request is allowed and none of its
//! targets is in flight.
//!
//! A record that is too large for one batch is cut into slices, which may be in flight together.

pub(crate) mod batch;
mod batcher;
pub(crate) mod causes;
pub(crate) mod cut;
mod evidence;
mod fresh_first;
mod notice;
pub(crate) mod outgoing;
pub(crate) mod progress;
mod rate;
mod read_point;
mod reader;
pub(crate) mod receivers;
mod replicas;
pub(crate) mod retry;
pub(crate) mod routed;
mod routing_reports;
mod sender;
pub(crate) mod stats;
mod tenants;

pub use notice::Notice;
pub use sender::{RefusedSeries, RequestId};

use crate::compress::request::Form;
use crate::read::source::LogSource;
use batcher::Batcher;
use bytes::Bytes;
use causes::Cause;
use reader::{Downstream, Filled, PENDING_MS, Reader};
use retry::SendResult;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::Position;
use routing_reports::RoutingStats;
use sender::{Outbox, Sender};
use stats::{LastAnswer, QueueStats};
use std::sync::Arc;

/// Stands for all targets among the keys of those that are held back.
#[doc(hidden)]
pub const EVERY_TARGET: u64 = u64::MAX;
const REFUSED_SHOWN_MAX: usize = 20;

/// The current time on the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// Monotonic milliseconds, used for deadlines and pauses.
    pub monotonic_ms: u64,
    /// Milliseconds since the Unix epoch, used for the age of samples.
    pub unix_ms: i64,
}

/// A queue's endpoint and starting position in the log.
#[derive(Debug, Clone)]
pub struct QueueOptions {
    /// The endpoint's settings.
    pub endpoint: Arc<Endpoint>,
    /// Everything before this position is acknowledged. A new endpoint starts at the log's end.
    pub low_water: Position,
    /// The end of the latest record ever put in a request.
    pub highest_sent: Position,
    /// The log position at which this process started writing. No earlier process can have sent the
    /// records after it.
    pub run_start: Position,
    /// This shard's rate limit for requests that bisect a refused request to find the offending
    /// series: the endpoint's limit divided by the number of shards.
    pub isolation_requests_per_s: f64,
}

/// A request to send.
#[derive(Debug, Clone)]
pub struct Request {
    /// Identifies the request when its result is passed to `ShardQueue::on_result`.
    pub id: RequestId,
    /// The compressed protobuf message.
    pub body: Bytes,
    /// The protocol version and compression of the body.
    pub form: Form,
    /// The number of earlier attempts with these samples. Sent as `Retry-Attempt` unless it is 0.
    pub attempt: u32,
    /// The number of samples in the request; 0 for a metadata request or an empty one.
    pub samples: u32,
    /// Whether the receiver is known to accept this protocol version and compression.
    pub is_form_known: bool,
}

/// The result of `ShardQueue::poll`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Polled {
    /// Whether there is more to read, so that the shard should poll again soon.
    pub more: bool,
    /// Whether the log was read to its end. If `ShardQueue::is_drained` is also true, everything is
    /// acknowledged.
    pub at_end: bool,
    /// The monotonic time at which to poll again even if no response or record arrives.
    pub wake_at_ms: Option<u64>,
}

/// One endpoint's queue in one shard.
#[derive(Debug)]
pub struct ShardQueue {
    reader: Reader,
    batcher: Batcher,
    sender: Sender,
}

impl ShardQueue {
    /// Creates a queue that resumes at the cursor in `options`.
    pub fn new(options: QueueOptions, now: Now) -> Self {
        Self {
            reader: Reader::new(options.low_water),
            batcher: Batcher::new(options.endpoint.clone()),
            sender: Sender::new(&options, now),
        }
    }

    /// Starts with the protocol version and compression that were negotiated before a restart. Call
    /// it before the first poll.
    pub fn know_form(&mut self, form: Form) {
        self.sender.know_form(form);
    }

    /// Tells the queue that the previous process stopped during an outage of the receiver, and so
    /// sent nothing beyond its saved cursor. If the receiver refuses later records as out of order,
    /// they count as lost rather than as duplicates.
    pub(crate) fn trust_cursor(&mut self) {
        self.sender.lane_mut().trust_cursor();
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
        let (batcher, sender) = (&mut self.batcher, &mut self.sender);
        let mut out = Outbox::new(out, requests_free);
        sender.begin_poll(batcher.metadata(), now, &mut out);
        let mut to = Downstream {
            batcher,
            sender,
            out: &mut out,
            now,
        };
        let filled = self.reader.fill(source, &mut to);
        if batcher.is_due(filled == Filled::AtEnd, now) {
            batcher.close(sender, now, &mut out);
        }
        let due_ms = [
            sender.end_poll(now, out),
            // A batch whose deadline has passed needs no timer: it is waiting for a response or for
            // the end of a pause, and is polled again after either.
            (batcher.deadline_ms(now)).filter(|at_ms| *at_ms > now.monotonic_ms),
            (filled == Filled::Pending).then_some(now.monotonic_ms + PENDING_MS),
        ];
        Polled {
            more: filled == Filled::More,
            at_end: filled == Filled::AtEnd,
            wake_at_ms: due_ms.into_iter().flatten().min(),
        }
    }

    /// Handles the response to request `id`. Ignores an unknown `id`.
    pub fn on_result(&mut self, id: RequestId, result: &SendResult, elapsed_us: u64, now: Now) {
        self.sender.on_result(id, result, elapsed_us, now);
        if let Some(target) = self.sender.take_newly_refused() {
            // The open batch was encoded before these series were known to be refused.
            self.batcher.mark_unfiltered(target);
        }
    }

    /// The position of the oldest record in a batch.
    fn oldest_in_batch(&self) -> Option<Position> {
        let closed = self.sender.lane().oldest();
        closed.into_iter().chain(self.batcher.open().first()).min()
    }

    /// Returns the endpoint's cursor: the log position before which everything is acknowledged, and
    /// the end of the latest record ever put in a request.
    pub fn cursor(&self) -> (Position, Position) {
        let batches = self.oldest_in_batch().into_iter();
        let low_water = batches.fold(self.reader.low_water(), Position::min);
        (low_water, self.sender.lane().highest_sent())
    }

    /// Switches to another log and continues at `cursor`; the queue must have no pending samples.
    /// No earlier process can have sent the records after `run_start`.
    pub fn go_on_in(&mut self, cursor: (Position, Position), run_start: Position) {
        let (low_water, highest_sent) = cursor;
        self.reader.go_on_at(low_water);
        self.sender.lane_mut().go_on_in(highest_sent, run_start);
    }

    /// Adds `samples` to the count of dropped samples, because the log's records before `until`
    /// were deleted before they were sent. Batches that begin before `until` and wait for a retry
    /// are dropped too; those in flight may still arrive.
    pub(crate) fn lose_by(&mut self, until: Position, cause: Cause, samples: u64) {
        self.sender.counters().drop_samples(cause, samples);
        self.sender.lose(until, cause);
        (self.reader).lose(until, cause, &mut self.batcher, &mut self.sender);
    }

    /// Holds back these targets' records from the log position `from` on, until `let_go` is called
    /// for this handover.
    pub fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        self.reader.hold(handover, targets, from, &mut self.sender);
    }

    /// Allows the records held back for this handover to be sent, because the previous owner has
    /// sent all its samples or waiting for it has timed out.
    pub fn let_go(&mut self, handover: u64) {
        self.reader.let_go(handover);
    }

    /// Whether the receiver has everything logged before `end`. Held-back records of targets that
    /// this node still owns do not count, since no other node waits for them. `at_end` says whether
    /// the last poll read the log to its end.
    pub fn has_sent(&self, end: Position, at_end: bool, is_here: &dyn Fn(u64) -> bool) -> bool {
        let batches = self.oldest_in_batch().into_iter();
        let has_plain = match batches.chain(self.reader.ahead_since()).min() {
            Some(first) => first >= end,
            None => at_end || self.reader.position() >= end,
        };
        has_plain && !self.reader.holds_awaited(end, is_here)
    }

    /// Whether any target's records are held back for a handover.
    pub fn is_holding(&self) -> bool {
        self.reader.is_holding()
    }

    /// Tells the queue the monotonic time of the next expected record.
    pub fn expect_none_before(&mut self, next_record_ms: u64) {
        self.batcher.expect_none_before(next_record_ms);
    }

    /// Makes batches close as soon as there is nothing more to read. Call this before stopping,
    /// then poll until `is_drained` or a deadline. Unacknowledged samples stay in the log.
    pub fn flush(&mut self) {
        self.batcher.flush();
    }

    /// Closes small batches early for a while, because another node takes over some targets.
    pub fn hurry(&mut self, now: Now) {
        self.batcher.hurry(now);
    }

    /// Whether everything read is acknowledged. After `flush`, records that wait for their target's
    /// previous owner are ignored.
    pub fn is_drained(&self) -> bool {
        self.batcher.open().is_empty()
            && self.sender.lane().is_empty()
            && !self.reader.has_unsent(self.batcher.is_flushing())
    }

    /// Sets whether the log being read is the current one, rather than one left by an earlier
    /// process with a different number of shards.
    pub fn set_live(&mut self, is_live: bool) {
        self.reader.set_live(is_live);
    }

    /// Sets the former identities whose records the endpoint gets. One of several URLs sends the
    /// share of the URL that it has replaced. Call it again after `reconfigure`.
    pub(crate) fn set_former(&mut self, former: &[Box<str>]) {
        self.batcher.set_former(former);
    }

    /// Applies new settings. Pending batches are retried at once, since the change may be the fix.
    pub fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        self.batcher.reconfigure(endpoint.clone());
        self.sender.reconfigure(endpoint, now);
    }

    /// Frees the cached labels and encodings that were needed only while sending a backlog.
    pub fn forget_derived(&mut self) {
        self.sweep_derived();
    }

    /// Frees the cache entries of blocks and targets that no longer exist. Call it regularly.
    pub fn sweep_derived(&mut self) {
        self.batcher.sweep();
        self.sender.compressor().sweep();
    }

    /// The memory used by the label caches and the open request, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.batcher.memory_bytes() + self.reader.memory_bytes()
    }

    /// The size of the bodies of all closed batches.
    #[cfg(test)]
    pub(crate) fn batch_bytes(&self) -> usize {
        self.sender.lane().bytes()
    }

    /// Returns the queue's counters and gauges.
    pub fn stats(&self) -> QueueStats {
        let (mut stats, open) = (self.sender.stats(), self.batcher.open());
        stats.samples_pending += u64::from(open.samples());
        let oldest_ms = [
            stats.timestamp_ms_oldest_pending,
            open.oldest_ms(),
            self.reader.oldest_ms(),
        ];
        stats.timestamp_ms_oldest_pending = oldest_ms.into_iter().flatten().min();
        stats
    }

    fn is_stalled(&self) -> bool {
        self.sender.lane().is_stalled()
    }

    fn is_behind(&self, before_ms: i64) -> bool {
        let is_old = |oldest_ms| oldest_ms < before_ms;
        self.sender.lane().is_behind(before_ms)
            || self.batcher.open().oldest_ms().is_some_and(is_old)
    }

    fn routing_stats(&self) -> RoutingStats {
        RoutingStats {
            deduplicated: self.sender.counted().deduplicated,
            has_come_too_late: self.sender.counted().has_come_too_late,
            dropped: self.sender.counted().dropped,
            ..RoutingStats::default()
        }
    }

    /// Some of the series that are left out because the receiver refuses them.
    pub fn refused_series(&self) -> Vec<RefusedSeries> {
        self.sender.lane().refused_series(REFUSED_SHOWN_MAX)
    }

    /// Up to `count_max` such series of the target with this key.
    pub(crate) fn refused_series_of(&self, target: u64, count_max: usize) -> Vec<RefusedSeries> {
        self.sender.lane().refused_series_of(target, count_max)
    }

    /// Returns the latest response and the latest error response.
    pub fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        self.sender.lane().answers()
    }

    /// Whether a response leads to the next request, as while refused series are isolated or a
    /// batch is sent in parts.
    pub fn is_searching(&self) -> bool {
        self.sender.lane().is_searching()
    }

    /// Returns the notices for the operator that have accumulated since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.sender.lane_mut().take_notices()
    }
}
