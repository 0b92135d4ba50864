//! Takes closed batches, and sends each until the receiver has stored or refused all of it.
//!
//! `send` makes the requests and `answer` acts on the responses, by these rules:
//!
//! - A request that keeps failing becomes `plain`.
//! - If others pass meanwhile, the `trouble` stays with its samples, which wait in the log.
//! - Samples are dropped only on evidence, which `witness` gets. A refused request is divided by
//!   `age` before `search` divides it by series.
//!
//! After a refusal, `arrival` tests whether the samples were stored before, and `trial` finds out
//! whether searching is needed at all. `questions` makes the requests that only ask. The other
//! modules hold state for these.

mod age;
mod age_probe;
mod answer;
mod arrival;
mod budget;
mod culprits;
mod deferred;
mod flow;
mod ids;
mod metadata_requests;
mod negotiation;
mod plain;
mod questions;
mod refusals;
mod reports;
mod retries;
mod search;
mod send;
mod sent;
mod size;
mod trial;
mod trouble;
mod window;
mod witness;

pub(super) use deferred::Awaited;
pub(super) use flow::Flow;
pub use ids::RequestId;
pub use refusals::RefusedSeries;
pub(super) use send::Outbox;
pub(super) use size::SizeLimit;
pub(super) use window::Closed;

use super::batch::Span;
use super::causes::{Cause, Counters};
use super::rate::Rate;
use super::retry::Backoff;
use super::stats::QueueStats;
use super::{Now, QueueOptions};
use crate::compress::request::{Compressor, Form};
use ahash::AHashMap;
use ids::RequestIds;
use negotiation::ProtocolNegotiation;
use plain::BATCHES_IN_OUTAGE_MAX;
use refusals::Refusals;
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
    flow: Box<Flow>,
    /// Series may be deferred only if the parts of the cursor are saved, which say which they are.
    pub(super) may_defer: bool,
    /// The requests of all shards' searches, and how many they may be in a second.
    pub(super) all_searches: Option<(Arc<Rate>, f64)>,
}

impl Sender {
    pub(super) fn new(options: &QueueOptions, now: Now) -> Self {
        Self {
            endpoint: options.endpoint.clone(),
            compressor: Compressor::new(),
            ids: RequestIds::default(),
            negotiation: ProtocolNegotiation::new(&options.endpoint),
            stats: Counters::default(),
            may_defer: false,
            all_searches: None,
            flow: Box::new(Flow::new(options, now)),
        }
    }

    pub(super) fn counted(&self) -> &Counters {
        &self.stats
    }

    /// Applies new settings, forgets what was learned of the receiver, and makes all retries due.
    pub(super) fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        self.negotiation = ProtocolNegotiation::new(&endpoint);
        self.endpoint = endpoint;
        for sequence in self.flow.window.active().to_vec() {
            let backoff = self.backoff();
            let batch = self.flow.window.get_mut(sequence);
            batch.backoff = backoff;
            if let State::Due(due_ms) = &mut batch.state {
                *due_ms = now.monotonic_ms;
                batch.question = None;
            }
        }
        let flow = &mut self.flow;
        // With new labels or a new receiver, series that were refused may be accepted.
        flow.refusals = Refusals::default();
        flow.rounds = Default::default();
        flow.retries.end_pause();
        flow.trials.reset();
        flow.size = SizeLimit::new(&self.endpoint);
        flow.deferred_size = flow.size;
        flow.evidence.doubt();
        flow.end_pause();
        flow.reports.forget_fallback();
        flow.schedule_metadata(&self.endpoint, now);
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

    /// Whether neither a pause nor a trial keeps batches from being sent.
    pub(super) fn takes_batches(&self, now: Now) -> bool {
        self.flow.paused_until_ms(now).is_none() && !self.flow.trials.is_running()
    }

    /// Whether the number of unfinished batches allows another.
    pub(super) fn has_room(&self) -> bool {
        let (window, reports) = (&self.flow.window, &self.flow.reports);
        let mut batches_max = self.endpoint.queue.requests_in_flight_max.max(1) as usize;
        if reports.is_retrying() {
            batches_max = batches_max.min(BATCHES_IN_OUTAGE_MAX);
        }
        window.active().len() - window.apart() < batches_max
    }

    /// Whether the open batch, which has these `targets`, may be sent now.
    pub(super) fn can_take(&mut self, targets: &AHashMap<u64, Span>, is_full: bool) -> bool {
        let window = &mut self.flow.window;
        let keys = targets.keys().take_while(|_| window.apart() > 0);
        let aside = keys.filter(|key| window.is_aside(**key)).count();
        // Without progress, other targets or newer samples are needed as witnesses.
        let is_needed = || {
            self.flow.outage.is_some()
                && !self.flow.budget.is_full()
                && (aside < targets.len()
                    || targets.keys().any(|key| window.has_only_refused(*key)))
        };
        (aside == 0 || is_needed() || self.flow.budget.has_room(is_full || aside < targets.len()))
            && !window.conflicts(targets)
            && self.has_room()
    }

    /// Whether a batch with these records of a target would have to wait for an earlier one.
    pub(super) fn blocks(&self, target: u64, span: Span) -> bool {
        self.flow.window.blocks(target, span)
    }

    /// Whether a batch with these targets would have to wait for an earlier one.
    pub(super) fn blocks_any(&mut self, targets: &AHashMap<u64, Span>) -> bool {
        self.flow.window.conflicts(targets)
    }

    /// Drops the batches that begin before `until` and wait for a retry. Those in flight may still
    /// arrive.
    pub(super) fn lose(&mut self, until: Position, cause: Cause) {
        for sequence in self.flow.window.active().to_vec() {
            let batch = self.flow.window.get(sequence);
            if matches!(batch.state, State::Due(_)) && batch.first() < until {
                self.drop_batch(sequence, cause);
            }
        }
        self.lose_deferred(until, cause);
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
