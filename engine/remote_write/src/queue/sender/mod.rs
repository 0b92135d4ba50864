//! Takes closed batches, and sends each until the receiver has stored or refused all of it.
//!
//! The sender does not try to find out why a request has failed. It divides what fails, holds the
//! targets that keep failing, and drops only a small piece that the receiver has refused.
//!
//! The `window` has the `piece`s in order, and `send` makes requests of them, as fast as `pacing`
//! allows. A response goes through `forms`, and then to `answer`, which acts on its `Verdict`:
//! `outcome` counts what was stored, `repeat` sends again after a pause, and `refusal` divides or
//! drops. The other modules hold state for these.

mod answer;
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
mod repeat;
mod reports;
mod send;
mod sent;
mod size;
mod suspects;
mod window;

pub(super) use flow::Flow;
pub use ids::RequestId;
pub(super) use send::{Closed, Outbox};
pub(super) use size::SizeLimit;
pub use suspects::RefusedSeries;
pub(super) use suspects::Unsent;

use super::batch::Span;
use super::causes::{Cause, Counters};
use super::rate::Rate;
use super::read_point::Rest;
use super::retry::Backoff;
use super::stats::QueueStats;
use super::{Now, QueueOptions};
use crate::compress::request::{Compressor, Form};
use ahash::AHashMap;
use ids::RequestIds;
use negotiation::ProtocolNegotiation;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// While requests fail, no batch is taken if this many pieces are not held.
const PIECES_IN_OUTAGE_MAX: usize = 4;

/// The last of a queue's three parts.
#[derive(Debug)]
pub(super) struct Sender {
    endpoint: Arc<Endpoint>,
    compressor: Compressor,
    ids: RequestIds,
    negotiation: ProtocolNegotiation,
    stats: Counters,
    flow: Box<Flow>,
    /// The requests that come of paid divisions, and how many they may be in a second.
    searches: Arc<Rate>,
    searches_per_s: f64,
}

impl Sender {
    pub(super) fn new(options: &QueueOptions, now: Now) -> Self {
        Self {
            endpoint: options.endpoint.clone(),
            compressor: Compressor::new(),
            ids: RequestIds::default(),
            negotiation: ProtocolNegotiation::new(&options.endpoint),
            stats: Counters::default(),
            flow: Box::new(Flow::new(options, now)),
            searches: Arc::default(),
            searches_per_s: options.isolation_requests_per_s,
        }
    }

    /// Replaces the queue's own limit on the requests of searches by one for several queues.
    pub(super) fn share_searches(&mut self, rate: Arc<Rate>, per_s: f64) {
        self.searches = rate;
        self.searches_per_s = per_s;
    }

    pub(super) fn counted(&self) -> &Counters {
        &self.stats
    }

    /// Applies new settings, forgets what was learned of the receiver, and makes all repeats due.
    pub(super) fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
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

    pub(super) fn know_form(&mut self, form: Form) {
        self.negotiation.know(form);
    }

    /// How large new batches may be.
    pub(super) fn size(&self) -> &SizeLimit {
        &self.flow.size
    }

    /// Whether neither a pause nor an older piece keeps a new batch from being sent.
    pub(super) fn takes_batches(&self, now: Now) -> bool {
        let pieces = self.flow.window.pieces();
        self.flow.pacing.allows(false, now.monotonic_ms)
            && !pieces.iter().any(|piece| piece.keeps_its_turn())
    }

    /// Whether the pieces leave room for another batch.
    pub(super) fn has_room(&self) -> bool {
        let mut pieces_max = self.endpoint.queue.requests_in_flight_max.max(1) as usize;
        if self.flow.pacing.is_outage() {
            pieces_max = pieces_max.min(PIECES_IN_OUTAGE_MAX);
        }
        let window = &self.flow.window;
        window.unheld_pieces() < pieces_max && !window.is_full_of_held()
    }

    /// Whether the open batch, which has these `targets`, may be sent now.
    pub(super) fn can_take(&mut self, targets: &AHashMap<u64, Span>, now: Now) -> bool {
        !self.blocks_any(targets) && self.has_room() && self.takes_batches(now)
    }

    /// Whether a batch with these records of a target would have to wait for an earlier one.
    pub(super) fn blocks(&self, target: u64, span: Span) -> bool {
        self.flow.window.blocks(target, span)
    }

    /// Whether a batch with these targets would have to wait for an earlier one.
    pub(super) fn blocks_any(&mut self, targets: &AHashMap<u64, Span>) -> bool {
        self.flow.window.conflicts(targets)
    }

    /// Drops the pieces that begin before `until`. Those in flight may still arrive.
    pub(super) fn lose(&mut self, until: Position, cause: Cause) {
        let window = &mut self.flow.window;
        for piece in window.expire(|piece| piece.payload.first() < until) {
            // The log counts the deleted records of late targets, by the parts of the cursor.
            let slices = piece.payload.slices.iter();
            let uncounted =
                slices.filter(|slice| slice.position >= until || !window.is_late(slice.target));
            let samples = uncounted.map(|slice| u64::from(slice.samples)).sum();
            self.stats.drop_samples(cause, samples);
        }
    }

    /// Counts the `rests` before `until` that the log leaves out. It counts only the records of
    /// late targets, and those after the latest one that was put in a request, even in part.
    pub(super) fn lose_rests(
        &mut self,
        rests: impl IntoIterator<Item = Rest>,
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
