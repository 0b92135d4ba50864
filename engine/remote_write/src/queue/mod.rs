//! The send queue of one endpoint in one shard: turns log records into requests, handles the
//! responses and advances the cursor.
//!
//! The queue is a state machine without I/O or clock. The shard calls `poll`, sends the requests,
//! and passes each response to `on_result`. Samples that are in no batch stay in the log. A
//! target's samples go out in log order, one request after the other (see `window`).
//!
//! A batch is full at `samples_per_send_max` samples or 8 MiB uncompressed. Otherwise it closes
//! `batch_send_deadline_ms` after its first sample, or after 200 ms if it holds 64 KiB or the rest
//! of a scrape. It closes at once if no scrape is due before then. It keeps filling until another
//! request is allowed and none of its targets is in flight.
//!
//! A record with more than `samples_per_send_max` samples is cut into slices at fixed positions. A
//! restart gives the same slices, so each has arrived either whole or not at all.

mod answer;
mod backlog;
pub(crate) mod batch;
mod budget;
pub(crate) mod cut;
pub(crate) mod envelope;
mod fill;
mod fresh_first;
mod held;
mod lane;
mod metadata_requests;
mod negotiation;
mod notice;
mod open_batch;
mod positions;
pub(crate) mod progress;
mod rate;
pub(crate) mod receivers;
mod refusals;
mod reports;
pub(crate) mod retry;
#[doc(hidden)]
pub mod routed;
mod routing_reports;
mod search;
mod send;
mod size;
pub(crate) mod stats;
mod suspects;
mod tenants;
mod timing;
mod trial;
mod window;

pub use notice::Notice;
pub use refusals::RefusedSeries;
pub use window::RequestId;

use crate::compress::request::{Compressor, Form};
use crate::encode::derive::Deriver;
use crate::encode::metadata::Metadata;
use crate::read::ahead::ReadAhead;
use crate::read::source::LogSource;
use budget::SearchBudget;
use bytes::Bytes;
use fill::{Filled, PENDING_MS};
use held::HeldTargets;
use metadata_requests::MetadataRequests;
use negotiation::ProtocolNegotiation;
use open_batch::OpenBatch;
use positions::{ReadPoint, Sent};
use refusals::Refusals;
use reports::Reports;
use retry::Backoff;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::Position;
use size::SizeLimit;
use stats::{LastAnswer, QueueStats};
use std::sync::Arc;
use timing::Timing;
use trial::Trials;
use window::{RequestIds, State, Window};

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
    /// The number of earlier attempts with this body. Sent as `Retry-Attempt` unless it is 0.
    pub attempt: u32,
    /// The number of samples in the request; 0 for a metadata request.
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
    endpoint: Arc<Endpoint>,

    // Reading the log.
    read: ReadPoint,
    /// Records of a backlog before `read` that are in no batch yet.
    ahead: ReadAhead,
    sent: Sent,
    /// Targets whose records are held back until their previous owner has finished sending.
    held: HeldTargets,

    // Filling a batch.
    deriver: Deriver,
    metadata: Metadata,
    compressor: Compressor,
    open: OpenBatch,
    size: SizeLimit,
    timing: Timing,

    // Sending.
    pub(crate) window: Window,
    ids: RequestIds,
    negotiation: ProtocolNegotiation,
    metadata_requests: MetadataRequests,

    // Finding the series that the receiver refuses.
    budget: SearchBudget,
    refusals: Refusals,
    trials: Trials,

    // Reporting.
    reports: Reports,
    stats: QueueStats,
}

impl ShardQueue {
    /// Creates a queue that resumes at the cursor in `options`.
    pub fn new(options: QueueOptions, now: Now) -> Self {
        let endpoint = options.endpoint;
        let mut metadata_requests = MetadataRequests::default();
        metadata_requests.configure(&endpoint, now.monotonic_ms);
        Self {
            read: ReadPoint::at(options.low_water),
            ahead: ReadAhead::default(),
            sent: Sent::new(options.highest_sent, options.run_start),
            held: HeldTargets::default(),
            deriver: Deriver::new(&endpoint),
            metadata: Metadata::default(),
            compressor: Compressor::new(),
            open: OpenBatch::default(),
            size: SizeLimit::new(endpoint.queue.samples_per_send_max),
            timing: Timing::default(),
            window: Window::default(),
            ids: RequestIds::default(),
            negotiation: ProtocolNegotiation::new(&endpoint),
            metadata_requests,
            budget: SearchBudget::new(options.isolation_requests_per_s, now.monotonic_ms),
            refusals: Refusals::default(),
            trials: Trials::default(),
            reports: Reports::default(),
            stats: QueueStats::default(),
            endpoint,
        }
    }

    /// Starts with the protocol version and compression that were negotiated before a restart. Call
    /// it before the first poll.
    pub fn know_form(&mut self, form: Form) {
        self.negotiation.know(form);
    }

    /// Tells the queue that the previous process stopped during an outage of the receiver, and so
    /// sent nothing beyond its saved cursor. If the receiver refuses later records as out of order,
    /// they count as lost rather than as duplicates.
    #[doc(hidden)]
    pub fn trust_cursor(&mut self) {
        self.sent.trust_cursor();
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
        self.budget.refill(now.monotonic_ms);
        self.refusals.suspects.sweep(now.monotonic_ms);
        self.trials.expire(now);
        let paused_until_ms = self.timing.paused_until_ms(now.monotonic_ms);
        let may_send = requests_free > 0 && paused_until_ms.is_none();
        let mut free = match may_send && !self.trials.is_running() {
            true => requests_free,
            false => 0,
        };
        let later_due = self.send_due(now, &mut free, out);
        self.budget.set_bytes_apart(self.window.bytes_apart());
        // Searches for refused series may take some request slots now, and at the end of the poll
        // any that are still free.
        let mut reserved = self.budget.reserved(free);
        free -= reserved;
        self.send_apart(now, &mut reserved, out);
        free += reserved;
        self.send_metadata(now, &mut free, out);
        let looked = self.fill_held(source, now, &mut free, out);
        let filled = match self.fill(source, now, &mut free, out) {
            Filled::AtEnd => looked,
            filled => filled,
        };
        if self.close_is_due(now, filled) {
            self.close(now, &mut free, out);
        }
        let apart_due = self.send_apart(now, &mut free, out);
        if may_send {
            self.send_trial(out);
        }
        // If the open batch's send deadline has passed, it needs no timer: it is waiting for a
        // response or for the end of a pause, and both wake the shard.
        let deadline_ms = (!self.open.is_empty()).then(|| self.open_deadline_ms(now));
        let due_ms = [
            later_due,
            apart_due,
            self.metadata_requests.due_ms(),
            deadline_ms.filter(|at_ms| *at_ms > now.monotonic_ms),
            paused_until_ms,
            (filled == Filled::Pending).then_some(now.monotonic_ms + PENDING_MS),
        ];
        Polled {
            more: filled == Filled::More,
            at_end: filled == Filled::AtEnd,
            wake_at_ms: due_ms.into_iter().flatten().min(),
        }
    }

    /// Returns the endpoint's cursor: the log position before which everything is acknowledged, and
    /// the end of the latest record ever put in a request.
    pub fn cursor(&self) -> (Position, Position) {
        let (open, held) = (self.open.first(), self.held.first());
        let others = [self.window.oldest(), open, held, self.ahead.since()];
        let low_water = others
            .into_iter()
            .flatten()
            .fold(self.read.position(), Position::min);
        (low_water, self.sent.highest())
    }

    /// Switches to another log and continues at `cursor`; the queue must have no pending samples.
    /// No earlier process can have sent the records after `run_start`.
    pub fn go_on_in(&mut self, cursor: (Position, Position), run_start: Position) {
        let (low_water, highest_sent) = cursor;
        self.read = ReadPoint::at(low_water);
        self.sent = Sent::new(highest_sent, run_start);
    }

    /// Makes batches close as soon as there is nothing more to read. Call this before stopping,
    /// then poll until `is_drained` or a deadline. Unacknowledged samples stay in the log.
    pub fn flush(&mut self) {
        self.timing.flush();
    }

    /// Closes small batches early for a while, because another node takes over some targets.
    pub fn hurry(&mut self, now: Now) {
        self.timing.hurry(now.monotonic_ms);
    }

    /// Whether everything read is acknowledged. After `flush`, records that wait for their target's
    /// previous owner are ignored.
    pub fn is_drained(&self) -> bool {
        let is_held = self.held.has_unsent(self.timing.is_flushing());
        self.open.is_empty() && self.ahead.is_empty() && self.window.active().is_empty() && !is_held
    }

    /// Sets whether the log being read is the current one, rather than one left by an earlier
    /// process with a different number of shards.
    pub fn set_live(&mut self, is_live: bool) {
        self.held.set_live(is_live);
    }

    /// Sets the former identities whose records the endpoint gets. One of several URLs sends the
    /// share of the URL that it has replaced. Call it again after `reconfigure`.
    pub(crate) fn set_former(&mut self, former: &[Box<str>]) {
        self.deriver.set_former(former);
    }

    /// Applies new settings. Pending batches are retried at once, since the change may be the fix.
    pub fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        let before = &self.endpoint;
        if before.external_labels != endpoint.external_labels
            || before.write_relabel_configs != endpoint.write_relabel_configs
        {
            self.deriver = Deriver::new(&endpoint);
        }
        // With new labels or a new receiver, series that were refused may be accepted.
        self.refusals.reset(|target| self.window.has_probe(target));
        self.trials.reset();
        self.size = SizeLimit::new(endpoint.queue.samples_per_send_max);
        self.timing.end_pause();
        self.negotiation = ProtocolNegotiation::new(&endpoint);
        self.reports.forget_fallback();
        for sequence in self.window.active().to_vec() {
            let batch = self.window.get_mut(sequence);
            batch.backoff =
                Backoff::new(endpoint.queue.backoff_min_ms, endpoint.queue.backoff_max_ms);
            if let State::Due(due_ms) = &mut batch.state {
                *due_ms = now.monotonic_ms;
            }
        }
        self.metadata_requests
            .configure(&endpoint, now.monotonic_ms);
        self.endpoint = endpoint;
    }

    /// Returns the queue's counters and gauges.
    pub fn stats(&self) -> QueueStats {
        let active = || self.window.active().iter().map(|at| self.window.get(*at));
        let mut stats = self.stats.clone();
        let payloads = active().flat_map(|batch| &batch.payloads);
        stats.samples_pending = payloads
            .map(|payload| u64::from(payload.series))
            .sum::<u64>()
            + u64::from(self.open.samples());
        stats.requests_in_flight = self.window.in_flight()
            + u32::from(self.metadata_requests.is_in_flight())
            + u32::from(self.trials.in_flight().is_some());
        stats.batches_pending = self.window.active().len() as u32;
        stats.samples_per_send = self.size.samples();
        stats.series_refused = self.refusals.len() as u64;
        stats.form = self.negotiation.form();
        stats.timestamp_ms_oldest_pending = active()
            .map(|batch| batch.timestamp_ms_oldest)
            .chain(self.open.oldest_ms())
            .chain(self.held.oldest_ms())
            .chain(self.ahead.oldest_ms())
            .min();
        stats
    }

    /// Some of the series that are left out because the receiver refuses them.
    pub fn refused_series(&self) -> Vec<RefusedSeries> {
        self.refusals.shown(REFUSED_SHOWN_MAX)
    }

    /// Up to `count_max` such series of the target with this key.
    #[doc(hidden)]
    pub fn refused_series_of(&self, target: u64, count_max: usize) -> Vec<RefusedSeries> {
        self.refusals.shown_of(target, count_max)
    }

    /// Returns the latest response and the latest error response.
    pub fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        self.reports.answers()
    }

    /// Whether any batch is isolating or retrying series that the receiver refuses, or a trial is
    /// testing what it stores. Each response then leads to the next request.
    pub fn is_searching(&self) -> bool {
        self.window.apart() > 0 || self.trials.is_running()
    }

    /// Returns the notices for the operator that have accumulated since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.reports.take_notices()
    }
}
