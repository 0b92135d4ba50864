//! Takes closed batches, and sends each until the receiver has stored or refused all of it.
//!
//! A *piece* is the body of one request: a closed batch, or a part of one. The sender does not try
//! to find out why a request has failed. It divides a piece that fails, and drops only a small
//! piece that the receiver has refused. A target that keeps failing is *held*: its later records
//! stay in the WAL. It is *left behind* if other requests succeed meanwhile.
//!
//! `window` has the pieces in order, and `send` makes requests of them, as fast as `pacing` allows.
//! A response goes through `forms`, and then to `response`, which acts on its `Verdict`: `outcome`
//! counts what was stored, `backoff_retry` sends again after a pause, and `refusal` divides or
//! drops. The other modules hold state for these.

mod backoff_retry;
mod canary;
mod credit;
mod division;
mod flow;
mod forms;
mod ids;
mod metadata_requests;
mod negotiation;
mod outcome;
mod pacing;
mod piece;
mod refusal;
mod reports;
mod response;
mod send;
mod sent;
mod size;
mod suspects;
mod window;

pub(super) use flow::Flow;
pub use ids::RequestId;
pub(super) use send::{ClosedBatch, Outbox};
pub(super) use size::SizeLimit;
pub(super) use suspects::DeferredSeries;
pub use suspects::RefusedSeries;

use super::batch::RoundSpan;
use super::causes::{Cause, Counters};
use super::rate::RateLimiter;
use super::read_point::UnsentSamples;
use super::retry::Backoff;
use super::stats::QueueStats;
use super::{Now, QueueSettings};
use crate::compress::request::{Compressor, Form};
use ahash::AHashMap;
use ids::RequestIds;
use negotiation::ProtocolNegotiation;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// During an outage, no new batch is taken once there are this many pieces, not counting held ones.
const PIECES_IN_OUTAGE_MAX: usize = 4;

/// The last stage of a queue (reader, batcher, sender): sends batches and handles the responses.
#[derive(Debug)]
pub(super) struct Sender {
    endpoint: Arc<EndpointConfig>,
    compressor: Compressor,
    ids: RequestIds,
    negotiation: ProtocolNegotiation,
    stats: Counters,
    flow: Box<Flow>,
    /// The rate limiter and its rate for the requests that search for refused series.
    search_limiter: Arc<RateLimiter>,
    searches_per_s: f64,
}

impl Sender {
    pub(super) fn new(options: &QueueSettings, now: Now) -> Self {
        Self {
            endpoint: options.endpoint.clone(),
            compressor: Compressor::new(),
            ids: RequestIds::default(),
            negotiation: ProtocolNegotiation::new(&options.endpoint),
            stats: Counters::default(),
            flow: Box::new(Flow::new(options, now)),
            search_limiter: Arc::default(),
            searches_per_s: options.isolation_requests_per_s,
        }
    }

    /// Replaces the queue's own limit on the requests of searches by one for several queues.
    pub(super) fn share_search_limit(&mut self, rate: Arc<RateLimiter>, per_s: f64) {
        self.search_limiter = rate;
        self.searches_per_s = per_s;
    }

    pub(super) fn totals(&self) -> &Counters {
        &self.stats
    }

    /// Applies new settings, forgets what was learned about the receiver, and makes all retries
    /// due.
    pub(super) fn reconfigure(&mut self, endpoint: Arc<EndpointConfig>, now: Now) {
        self.negotiation = ProtocolNegotiation::new(&endpoint);
        self.endpoint = endpoint;
        let backoff = self.backoff();
        self.flow.reconfigure(&self.endpoint, backoff, now);
    }

    fn backoff(&self) -> Backoff {
        let queue = &self.endpoint.queue;
        Backoff::new(queue.backoff_min_ms, queue.backoff_max_ms)
    }

    pub(super) fn flow(&self) -> &Flow {
        &self.flow
    }

    pub(super) fn flow_mut(&mut self) -> &mut Box<Flow> {
        &mut self.flow
    }

    pub(super) fn compressor(&mut self) -> &mut Compressor {
        &mut self.compressor
    }

    /// The protocol version and compression for new batches.
    pub(super) fn form(&self) -> Form {
        self.negotiation.form()
    }

    pub(super) fn set_known_form(&mut self, form: Form) {
        self.negotiation.set_known_form(form);
    }

    /// How large new batches may be.
    pub(super) fn size_limit(&self) -> &SizeLimit {
        &self.flow.size
    }

    /// Whether neither a pause nor an older piece keeps a new batch from being sent.
    pub(super) fn accepts_batches(&self, now: Now) -> bool {
        let pieces = self.flow.window.pieces();
        self.flow.pacing.allows(false, now.monotonic_ms)
            && !pieces.iter().any(|piece| piece.blocks_younger())
    }

    /// Whether there are few enough pieces to take another batch.
    pub(super) fn has_capacity(&self) -> bool {
        let mut pieces_max = self.endpoint.queue.requests_in_flight_max.max(1) as usize;
        if self.flow.pacing.is_outage() {
            pieces_max = pieces_max.min(PIECES_IN_OUTAGE_MAX);
        }
        let window = &self.flow.window;
        window.unheld_pieces() < pieces_max && !window.is_full_of_held()
    }

    /// Whether the open batch, which has these `targets`, may be sent now.
    pub(super) fn can_take(&mut self, targets: &AHashMap<u64, RoundSpan>, now: Now) -> bool {
        !self.blocks_any(targets) && self.has_capacity() && self.accepts_batches(now)
    }

    /// Whether a batch with these records of a target would have to wait for an earlier one.
    pub(super) fn blocks(&self, target: u64, span: RoundSpan) -> bool {
        self.flow.window.blocks(target, span)
    }

    /// Whether a batch with these targets would have to wait for an earlier one.
    pub(super) fn blocks_any(&mut self, targets: &AHashMap<u64, RoundSpan>) -> bool {
        self.flow.window.conflicts(targets)
    }

    /// Drops the pieces that begin before `until`. Those in flight may still arrive.
    pub(super) fn drop_deleted(&mut self, until: Position, cause: Cause) {
        let window = &mut self.flow.window;
        for piece in window.expire(|piece| piece.payload.first_position() < until) {
            // The WAL counts the deleted records of late targets, by the parts of the cursor.
            let slices = piece.payload.slices.iter();
            let uncounted =
                slices.filter(|slice| slice.position >= until || !window.is_late(slice.target));
            let samples = uncounted.map(|slice| u64::from(slice.samples)).sum();
            self.stats.drop_samples(cause, samples);
        }
    }

    /// Counts as dropped those of the unsent samples before `until` that the WAL does not count.
    /// The WAL counts only the records of late targets, and records after the latest one that was
    /// put in a request, even in part.
    pub(super) fn count_deleted_unsent(
        &mut self,
        rests: impl IntoIterator<Item = UnsentSamples>,
        until: Position,
        cause: Cause,
    ) {
        let until = until.min(self.flow.highest_sent());
        for rest in rests {
            if rest.position < until && !self.flow.is_late(rest.target) {
                self.stats.drop_samples(cause, rest.samples.into());
            }
        }
    }

    pub(super) fn counters(&mut self) -> &mut Counters {
        &mut self.stats
    }

    /// The counters, and the gauges that belong to no flow.
    pub(super) fn stats(&self) -> QueueStats {
        let mut stats = self.stats.clone();
        stats.samples_per_send = self.flow.size.samples();
        stats.form = self.form();
        stats
    }
}
