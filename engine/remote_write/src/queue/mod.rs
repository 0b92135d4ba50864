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
pub(crate) mod batch;
pub(crate) mod cut;
mod fill;
mod held;
mod negotiation;
mod notice;
pub(crate) mod progress;
pub(crate) mod receivers;
mod refusals;
pub(crate) mod retry;
mod search;
mod send;
mod size;
pub(crate) mod stats;
mod suspects;
mod trial;
mod window;

pub use notice::Notice;
pub use refusals::RefusedSeries;
pub use window::RequestId;

use crate::compress::derive::Deriver;
use crate::compress::request::{Compressor, Form};
use crate::encode::metadata::Metadata;
use crate::read::source::LogSource;
use batch::{OpenBatch, Repeat};
use bytes::Bytes;
use fill::{Filled, PENDING_MS};
use held::HeldTargets;
use negotiation::ProtocolNegotiation;
use refusals::Refusals;
use retry::Backoff;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::Position;
use search::CREDIT;
use size::SizeLimit;
use stats::{DropCause, LastAnswer, QueueStats};
use std::sync::Arc;
use trial::Trials;
use window::{State, Window};

/// Metadata is first sent this long after the start, or after its interval if that is shorter.
const METADATA_FIRST_MS: u64 = 10_000;
/// The cursor is saved at most once a second, so after a crash more may have been sent than it
/// records. The rest of the cursor's log segment, and this many bytes of the next segment, are
/// therefore treated as possibly sent.
const SENT_AFTER_SAVE_BYTES: u32 = 32 << 20;
/// The minimum capacity of the token bucket that rate-limits the requests that bisect a refused
/// request to find the offending series.
const ISOLATION_BURST_MIN: f64 = 5.0;
const REFUSED_SHOWN_MAX: usize = 20;
/// How long batches are sent early, even if small, after targets are handed over to another node.
/// That node waits for the targets' last records, which may not have been read from the log yet.
const HURRY_MS: u64 = 2_000;
const NOTICES_MAX: usize = 32;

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
    deriver: Deriver,
    metadata: Metadata,
    compressor: Compressor,
    negotiation: ProtocolNegotiation,
    /// The log position at which reading continues: the start or end of a record.
    read: Position,
    /// How many samples of the log record at the read position are already in batches.
    read_slice: u32,
    highest_sent: Position,
    /// `highest_sent` as an earlier process saved it.
    highest_sent_at_start: Position,
    /// Records before this position may have been sent before the last restart.
    resend_end: Position,
    open: OpenBatch,
    pub(crate) window: Window,
    next_request: u64,
    size: SizeLimit,
    /// Nothing is sent before this monotonic time.
    paused_until_ms: u64,
    metadata_due_ms: Option<u64>,
    metadata_ready: Vec<(Bytes, u32)>,
    metadata_in_flight: Option<(RequestId, u32)>,
    flushing: bool,
    /// The monotonic time at which the next log record is expected, as the shard has announced with
    /// `expect_none_before`.
    next_record_ms: u64,
    /// Until this monotonic time, small batches close early instead of waiting for more samples.
    hurried_until_ms: u64,
    /// Whether small batches are sent early, because another node is taking over targets.
    is_hurried: bool,
    isolation_tokens: f64,
    isolation_tokens_at_ms: u64,
    isolation_requests_per_s: f64,
    /// How many more requests may be refused while bisecting to find the series that the receiver
    /// rejects. Accepted requests raise this number.
    search_credit: u32,
    /// The compressed size of the separate batches that isolate or retry series that the receiver
    /// refuses.
    bytes_apart: usize,
    /// Whether the last request belonged to a search for refused series. If only one request may be
    /// sent, searches and ordinary batches take turns.
    was_apart: bool,
    /// When the receiver last accepted a request.
    taken_at_ms: u64,
    refusals: Refusals,
    /// The most that the receiver has tolerated in a request that was sent again after a refusal.
    tolerated: Repeat,
    trials: Trials,
    /// Targets whose records are held back until their previous owner has finished sending.
    held: HeldTargets,
    /// Whether the log being read is the one that the shard is writing, rather than one left by an
    /// earlier process. Only in the current log are records held back until their target's previous
    /// owner has finished sending.
    is_live: bool,
    /// Targets that have series in the batch being filled that the receiver is known to refuse, and
    /// that must be filtered out before sending.
    unfiltered: Vec<u64>,
    /// The latest response. `last_error` is the latest one that was an error.
    last_answer: Option<LastAnswer>,
    last_error: Option<LastAnswer>,
    /// For each cause of dropping samples: the number not yet reported in a log message, and the
    /// earliest time for the next message.
    given_up: [(u32, u64); DropCause::ALL.len()],
    notices: Vec<Notice>,
    /// During an outage of the receiver, the earliest time for the next log message about retries.
    /// `None` otherwise.
    retrying_until_ms: Option<u64>,
    /// Whether the fallback from remote write 2.0 to 1.0 has been reported.
    fell_back: bool,
    /// The earliest time for the next log message that says that the receiver wrote only part of a
    /// request.
    unwritten_quiet_until_ms: u64,
    stats: QueueStats,
}

impl ShardQueue {
    /// Creates a queue that resumes at the cursor in `options`.
    pub fn new(options: QueueOptions, now: Now) -> Self {
        let endpoint = options.endpoint;
        Self {
            deriver: Deriver::new(&endpoint),
            metadata: Metadata::default(),
            compressor: Compressor::new(),
            negotiation: ProtocolNegotiation::new(&endpoint),
            read: options.low_water,
            read_slice: 0,
            highest_sent: options.highest_sent,
            highest_sent_at_start: options.highest_sent,
            resend_end: resend_end(options.highest_sent, options.run_start),
            open: OpenBatch::default(),
            window: Window::default(),
            next_request: 0,
            size: SizeLimit::new(endpoint.queue.samples_per_send_max),
            paused_until_ms: 0,
            metadata_due_ms: first_metadata_ms(&endpoint, now),
            metadata_ready: Vec::new(),
            metadata_in_flight: None,
            flushing: false,
            next_record_ms: 0,
            hurried_until_ms: 0,
            is_hurried: false,
            isolation_tokens: ISOLATION_BURST_MIN,
            isolation_tokens_at_ms: now.monotonic_ms,
            isolation_requests_per_s: options.isolation_requests_per_s,
            search_credit: CREDIT,
            bytes_apart: 0,
            was_apart: false,
            taken_at_ms: 0,
            refusals: Refusals::default(),
            tolerated: Repeat::No,
            trials: Trials::default(),
            held: HeldTargets::default(),
            is_live: true,
            unfiltered: Vec::new(),
            last_answer: None,
            last_error: None,
            given_up: Default::default(),
            notices: Vec::new(),
            retrying_until_ms: None,
            fell_back: false,
            unwritten_quiet_until_ms: 0,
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
        self.resend_end = self.highest_sent;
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
        self.refill_isolation(now);
        self.is_hurried = now.monotonic_ms < self.hurried_until_ms;
        self.refusals.suspects.sweep(now.monotonic_ms);
        self.trials.expire(now);
        let may_send = requests_free > 0 && now.monotonic_ms >= self.paused_until_ms;
        let mut free = match may_send && !self.trials.is_running() {
            true => requests_free,
            false => 0,
        };
        let later_due = self.send_due(now, &mut free, out);
        self.bytes_apart = self.window.bytes_apart();
        // Requests that search for refused series may take half of the free request slots now,
        // ahead of ordinary batches. At the end of the poll they may also take any slots that are
        // still free.
        let mut reserved = match free {
            1 => u32::from(!self.was_apart),
            free => free.div_ceil(2),
        };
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
        let deadline_ms = (!self.open.is_empty()).then(|| self.open_deadline_ms());
        let due_ms = [
            later_due,
            apart_due,
            self.metadata_due_ms,
            deadline_ms.filter(|at_ms| *at_ms > now.monotonic_ms),
            (self.paused_until_ms > now.monotonic_ms).then_some(self.paused_until_ms),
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
        let open = (!self.open.is_empty()).then_some(self.open.first);
        let held = self.held.first().filter(|_| self.is_live);
        let others = [self.window.oldest(), open, held];
        let low_water = others.into_iter().flatten().fold(self.read, Position::min);
        (low_water, self.highest_sent)
    }

    /// Switches to another log and continues at `cursor`; the queue must have no pending samples.
    /// No earlier process can have sent the records after `run_start`.
    pub fn go_on_in(&mut self, cursor: (Position, Position), run_start: Position) {
        let (low_water, highest_sent) = cursor;
        self.read = low_water;
        self.read_slice = 0;
        self.highest_sent = highest_sent;
        self.highest_sent_at_start = highest_sent;
        self.resend_end = resend_end(highest_sent, run_start);
    }

    /// Makes batches close as soon as there is nothing more to read. Call this before stopping,
    /// then poll until `is_drained` or a deadline. Unacknowledged samples stay in the log.
    pub fn flush(&mut self) {
        self.flushing = true;
    }

    /// Closes small batches early for a while, because another node takes over some targets.
    pub fn hurry(&mut self, now: Now) {
        self.hurried_until_ms = now.monotonic_ms + HURRY_MS;
    }

    /// Whether everything read is acknowledged. After `flush`, records that wait for their target's
    /// previous owner are ignored.
    pub fn is_drained(&self) -> bool {
        let is_held = self.is_live
            && match self.flushing {
                true => !self.held.is_idle(),
                false => !self.held.is_empty(),
            };
        self.open.is_empty() && self.window.active().is_empty() && !is_held
    }

    /// Sets whether the log being read is the current one, rather than one left by an earlier
    /// process with a different number of shards.
    pub fn set_live(&mut self, is_live: bool) {
        self.is_live = is_live;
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
        self.tolerated = Repeat::No;
        self.trials.reset();
        self.size = SizeLimit::new(endpoint.queue.samples_per_send_max);
        self.paused_until_ms = 0;
        self.negotiation = ProtocolNegotiation::new(&endpoint);
        self.fell_back = false;
        for sequence in self.window.active().to_vec() {
            let batch = self.window.get_mut(sequence);
            batch.backoff =
                Backoff::new(endpoint.queue.backoff_min_ms, endpoint.queue.backoff_max_ms);
            if let State::Due(due_ms) = &mut batch.state {
                *due_ms = now.monotonic_ms;
            }
        }
        self.metadata_due_ms = first_metadata_ms(&endpoint, now);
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
            + u64::from(self.open.samples);
        stats.requests_in_flight = self.window.in_flight()
            + u32::from(self.metadata_in_flight.is_some())
            + u32::from(self.trials.in_flight().is_some());
        stats.batches_pending = self.window.active().len() as u32;
        stats.samples_per_send = self.size.samples();
        stats.series_refused = self.refusals.len() as u64;
        stats.form = self.negotiation.form();
        let open = (!self.open.is_empty()).then_some(self.open.timestamp_ms_oldest);
        stats.timestamp_ms_oldest_pending = active()
            .map(|batch| batch.timestamp_ms_oldest)
            .chain(open)
            .chain(self.held.oldest_ms())
            .min();
        stats
    }

    /// Some of the series that are left out because the receiver refuses them.
    pub fn refused_series(&self) -> Vec<RefusedSeries> {
        self.refusals.shown(REFUSED_SHOWN_MAX)
    }

    /// Returns the latest response and the latest error response.
    pub fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        (self.last_answer.as_ref(), self.last_error.as_ref())
    }

    /// Whether any batch is isolating or retrying series that the receiver refuses, or a trial is
    /// testing what it stores. Each response then leads to the next request.
    pub fn is_searching(&self) -> bool {
        self.window.apart() > 0 || self.trials.is_running()
    }

    /// Returns the notices for the operator that have accumulated since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    fn notice(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }

    fn refill_isolation(&mut self, now: Now) {
        let elapsed_ms = now.monotonic_ms.saturating_sub(self.isolation_tokens_at_ms);
        self.isolation_tokens_at_ms = now.monotonic_ms;
        let refill = elapsed_ms as f64 / 1_000.0 * self.isolation_requests_per_s;
        self.isolation_tokens = (self.isolation_tokens + refill)
            .min(self.isolation_requests_per_s.max(ISOLATION_BURST_MIN));
    }
}

/// The log position up to which records may have been sent before this process started.
fn resend_end(highest_sent: Position, run_start: Position) -> Position {
    let sent_end = Position::new(highest_sent.segment + 1, SENT_AFTER_SAVE_BYTES);
    sent_end.min(run_start).max(highest_sent)
}

/// When metadata is first due after a start or a reload.
fn first_metadata_ms(endpoint: &Endpoint, now: Now) -> Option<u64> {
    let due_ms = now.monotonic_ms + endpoint.metadata_interval_ms.clamp(1, METADATA_FIRST_MS);
    endpoint.send_metadata.then_some(due_ms)
}
