//! Takes closed batches, and sends each until the receiver has stored or refused all of it.
//!
//! `send` makes the requests and `answer` acts on the responses, by two rules: a request that keeps
//! failing becomes `plain`, and samples are dropped only on evidence, which `witness` gets. After a
//! refusal, `arrival` tests whether the samples were stored before, `search` finds the series at
//! fault, `probe` tries them again later, and `trial` finds out whether searching is needed at all.
//! The other modules hold state for these.

mod answer;
mod arrival;
mod budget;
mod ids;
mod lane;
mod metadata_requests;
mod negotiation;
mod plain;
mod probe;
mod refusals;
mod reports;
mod search;
mod send;
mod sent;
mod size;
mod suspects;
mod trial;
mod window;
mod witness;

pub use ids::RequestId;
pub(super) use lane::Lane;
pub use refusals::RefusedSeries;
pub(super) use send::Outbox;
pub(super) use size::SizeLimit;
pub(super) use window::Closed;

use super::batch::Span;
use super::causes::{Cause, Counters};
use super::retry::Backoff;
use super::stats::QueueStats;
use super::{Now, QueueOptions};
use crate::compress::request::{Compressor, Form};
use ahash::AHashMap;
use ids::RequestIds;
use negotiation::ProtocolNegotiation;
use plain::BATCHES_IN_OUTAGE_MAX;
use refusals::TargetRefusals;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;
use window::State;

/// The last of a queue's three parts.
#[derive(Debug)]
pub(super) struct Sender {
    endpoint: Arc<Endpoint>,
    compressor: Compressor,
    ids: RequestIds,
    negotiation: ProtocolNegotiation,
    stats: Counters,
    lane: Box<Lane>,
    /// The target in which the latest response has revealed refused series. One response gives up
    /// at most one payload, so there is no second.
    newly_refused: Option<u64>,
}

impl Sender {
    pub(super) fn new(options: &QueueOptions, now: Now) -> Self {
        Self {
            endpoint: options.endpoint.clone(),
            compressor: Compressor::new(),
            ids: RequestIds::default(),
            negotiation: ProtocolNegotiation::new(&options.endpoint),
            stats: Counters::default(),
            lane: Box::new(Lane::new(options, now)),
            newly_refused: None,
        }
    }

    pub(super) fn counted(&self) -> &Counters {
        &self.stats
    }

    /// Applies new settings, forgets what was learned of the receiver, and makes all retries due.
    pub(super) fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        self.negotiation = ProtocolNegotiation::new(&endpoint);
        self.endpoint = endpoint;
        for sequence in self.lane.window.active().to_vec() {
            let backoff = self.backoff();
            let batch = self.lane.window.get_mut(sequence);
            batch.backoff = backoff;
            if let State::Due(due_ms) = &mut batch.state {
                *due_ms = now.monotonic_ms;
                batch.question = None;
            }
        }
        let lane = &mut self.lane;
        // With new labels or a new receiver, series that were refused may be accepted.
        lane.refusals.reset(|target| lane.window.has_probe(target));
        lane.trials.reset();
        lane.size = SizeLimit::new(&self.endpoint);
        lane.evidence.doubt();
        lane.end_pause();
        lane.reports.forget_fallback();
        lane.schedule_metadata(&self.endpoint, now);
    }

    fn backoff(&self) -> Backoff {
        let queue = &self.endpoint.queue;
        Backoff::new(queue.backoff_min_ms, queue.backoff_max_ms)
    }

    pub(super) fn lane(&self) -> &Lane {
        &self.lane
    }

    pub(super) fn lane_mut(&mut self) -> &mut Box<Lane> {
        &mut self.lane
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
        &self.lane.size
    }

    /// Whether neither a pause nor a trial keeps batches from being sent.
    pub(super) fn takes_batches(&self, now: Now) -> bool {
        self.lane.paused_until_ms(now).is_none() && !self.lane.trials.is_running()
    }

    /// Whether the number and size of the unfinished batches allow another. `adds_apart` says that
    /// some of it would go to batches that are apart.
    pub(super) fn has_room(&self, adds_apart: bool) -> bool {
        let (window, reports) = (&self.lane.window, &self.lane.reports);
        let mut batches_max = self.endpoint.queue.requests_in_flight_max.max(1) as usize;
        if reports.is_retrying() {
            batches_max = batches_max.min(BATCHES_IN_OUTAGE_MAX);
        }
        window.active().len() - window.apart() < batches_max
            && (!adds_apart || self.lane.budget.has_room(true))
    }

    /// Whether the open batch, which has these `targets`, may be sent now. `has_unfiltered` says
    /// that some of them have refused series.
    pub(super) fn can_take(
        &mut self,
        targets: &AHashMap<u64, Span>,
        has_unfiltered: bool,
        is_full: bool,
    ) -> bool {
        let window = &mut self.lane.window;
        let keys = targets.keys().take_while(|_| window.apart() > 0);
        let aside = keys.filter(|key| window.is_aside(**key)).count();
        // Without progress, other targets or newer samples are needed as witnesses.
        let is_needed = || {
            self.lane.outage.is_some()
                && !self.lane.budget.is_full()
                && (aside < targets.len()
                    || targets.keys().any(|key| window.has_only_refused(*key)))
        };
        (aside == 0 || is_needed() || self.lane.budget.has_room(is_full || aside < targets.len()))
            && !window.conflicts(targets)
            && self.has_room(has_unfiltered && aside == 0)
    }

    /// Whether a batch with these records of a target would have to wait for an earlier one.
    pub(super) fn blocks(&self, target: u64, span: Span) -> bool {
        self.lane.window.blocks(target, span)
    }

    /// Whether a batch with these targets would have to wait for an earlier one.
    pub(super) fn blocks_any(&mut self, targets: &AHashMap<u64, Span>) -> bool {
        self.lane.window.conflicts(targets)
    }

    /// Whether the target's samples go to a batch of their own, which leaves out refused series.
    pub(super) fn is_aside(&self, target: u64) -> bool {
        self.lane.window.is_aside(target) || self.lane.refusals.suspects.has_target(target)
    }

    /// The target's refused series, if it has any.
    pub(super) fn refusals_of(&mut self, target: u64) -> Option<&mut TargetRefusals> {
        self.lane.refusals.of(target)
    }

    /// The target in which a response has revealed refused series since the last call.
    pub(super) fn take_newly_refused(&mut self) -> Option<u64> {
        self.newly_refused.take()
    }

    /// Drops the batches that begin before `until` and wait for a retry. Those in flight may still
    /// arrive.
    pub(super) fn lose(&mut self, until: Position, cause: Cause) {
        for sequence in self.lane.window.active().to_vec() {
            let batch = self.lane.window.get(sequence);
            if matches!(batch.state, State::Due(_)) && batch.first() < until {
                self.drop_batch(sequence, cause);
            }
        }
    }

    pub(super) fn counters(&mut self) -> &mut Counters {
        &mut self.stats
    }

    /// The counters, and the gauges that belong to no lane.
    pub(super) fn stats(&self) -> QueueStats {
        let mut stats = self.stats.clone();
        stats.samples_per_send = self.lane.size.samples();
        stats.form = self.form();
        stats
    }
}
