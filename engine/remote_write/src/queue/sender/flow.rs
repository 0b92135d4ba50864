//! Holds what a sender knows of one receiver or tenant: batches, pauses and refused series.

use super::age::Ages;
use super::budget::SearchBudget;
use super::culprits::Culprits;
use super::deferred::Deferred;
use super::metadata_requests::MetadataRequests;
use super::plain::Outage;
use super::refusals::{Refusals, RefusedSeries};
use super::reports::Reports;
use super::retries::Retries;
use super::sent::Sent;
use super::size::SizeLimit;
use super::trial::Trials;
use super::trouble::Trouble;
use super::window::{Batch, Kind, Question, State, Window};
use crate::queue::evidence::Evidence;
use crate::queue::rounds::Rounds;
use crate::queue::stats::{LastAnswer, QueueStats};
use crate::queue::step::Tries;
use crate::queue::{Notice, Now, QueueOptions, RequestId};
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::Position;

/// The state of sending to one receiver or tenant. It has no caches, buffers or counters, so that
/// each of many tenants can have one.
#[derive(Debug)]
pub(crate) struct Flow {
    pub(super) sent: Sent,
    pub(super) size: SizeLimit,
    /// That for deferred series, whose failures must not make the others' requests small.
    pub(super) deferred_size: SizeLimit,
    pub(super) window: Window,
    pub(in crate::queue) rounds: Rounds,
    pub(super) metadata_requests: MetadataRequests,
    pub(super) budget: SearchBudget,
    pub(super) refusals: Refusals,
    pub(super) trials: Trials,
    pub(super) reports: Reports,
    pub(super) evidence: Evidence,
    pub(super) outage: Option<Outage>,
    /// When the receiver last stored or judged a sample.
    pub(super) progress_ms: Option<u64>,
    /// Whether that request took long.
    pub(super) is_slow: bool,
    pub(super) ages: Ages,
    pub(super) culprits: Culprits,
    pub(super) trouble: Trouble,
    pub(crate) deferred: Deferred,
    pub(super) retries: Retries,
    pub(crate) tries: Tries,
    /// The batch that alone may send, for one request.
    pub(super) alone: Option<u64>,
    /// Whether requests have had to be divided by replica.
    pub(super) has_replicas: bool,
    /// Monotonic.
    paused_until_ms: u64,
}

impl Flow {
    pub(crate) fn new(options: &QueueOptions, now: Now) -> Self {
        let mut flow = Self {
            sent: Sent::new(options.highest_sent, options.run_start),
            size: SizeLimit::new(&options.endpoint),
            deferred_size: SizeLimit::new(&options.endpoint),
            window: Window::default(),
            rounds: Rounds::default(),
            metadata_requests: MetadataRequests::default(),
            budget: SearchBudget::new(options.isolation_requests_per_s, now.monotonic_ms),
            refusals: Refusals::default(),
            trials: Trials::default(),
            reports: Reports::default(),
            evidence: Evidence::default(),
            outage: None,
            progress_ms: None,
            is_slow: false,
            ages: Ages::default(),
            culprits: Culprits::default(),
            trouble: Trouble::default(),
            deferred: Deferred::default(),
            retries: Retries::default(),
            tries: Tries::default(),
            alone: None,
            has_replicas: false,
            paused_until_ms: 0,
        };
        flow.schedule_metadata(&options.endpoint, now);
        flow
    }

    /// Notes that the receiver has stored or judged samples, which ends an outage.
    pub(super) fn note_progress(&mut self, now: Now) {
        (self.outage, self.progress_ms) = (None, Some(now.monotonic_ms));
        self.reports.note_progress();
    }

    pub(crate) fn has_progressed(&self) -> bool {
        self.progress_ms.is_some()
    }

    /// Whether requests have failed for a while, and none has passed.
    pub(crate) fn is_stalled(&self) -> bool {
        self.outage.as_ref().is_some_and(Outage::is_stall)
    }

    /// Whether a batch is stalled, or has records from before `before_ms`.
    pub(crate) fn is_behind(&self, before_ms: i64) -> bool {
        self.oldest_ms()
            .is_some_and(|oldest_ms| oldest_ms < before_ms || self.is_stalled())
    }

    /// Sends nothing before `until_ms`.
    pub(super) fn pause(&mut self, until_ms: u64) {
        self.paused_until_ms = self.paused_until_ms.max(until_ms);
    }

    pub(super) fn end_pause(&mut self) {
        self.paused_until_ms = 0;
    }

    /// The end of the pause, if there is one now.
    pub(super) fn paused_until_ms(&self, now: Now) -> Option<u64> {
        Some(self.paused_until_ms).filter(|until_ms| *until_ms > now.monotonic_ms)
    }

    pub(crate) fn schedule_metadata(&mut self, endpoint: &Endpoint, now: Now) {
        self.metadata_requests.configure(endpoint, now.monotonic_ms);
    }

    pub(crate) fn is_metadata_due(&self, now: Now) -> bool {
        let due_ms = self.metadata_requests.due_ms();
        due_ms.is_some_and(|due_ms| due_ms <= now.monotonic_ms)
    }

    /// The end of the latest record ever put in a request.
    pub(crate) fn highest_sent(&self) -> Position {
        self.sent.highest()
    }

    /// Continues in another log. No earlier process can have sent the records after `run_start`.
    pub(crate) fn go_on_in(&mut self, highest_sent: Position, run_start: Position) {
        self.sent = Sent::new(highest_sent, run_start);
        self.deferred.passed.clear();
        self.rounds = Rounds::default();
    }

    /// Ends the rounds of the targets that are in no batch. The open batch must be empty.
    pub(crate) fn end_rounds(&mut self) {
        self.rounds.retain(|key| self.window.has(key));
    }

    fn all_batches(&self) -> impl Iterator<Item = &Batch> {
        self.window.active().iter().map(|at| self.window.get(*at))
    }

    /// The batches from the head of the log. `deferred` answers for the others.
    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.all_batches()
            .filter(|batch| batch.kind != Kind::Deferred)
    }

    /// Whether a batch is finding out which samples are too old.
    pub(super) fn is_probing(&self) -> bool {
        self.all_batches()
            .any(|batch| matches!(batch.question, Some((Question::Age(_), _))))
    }

    /// The target and the position of each record in a batch.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, Position)> {
        let payloads = self.batches().flat_map(|batch| &batch.payloads);
        let slices = payloads.flat_map(|payload| &payload.slices);
        slices.map(|slice| (slice.target, slice.position))
    }

    pub(crate) fn in_flight(&self) -> u32 {
        self.window.in_flight()
            + u32::from(self.metadata_requests.is_in_flight())
            + u32::from(self.trials.in_flight().is_some())
    }

    /// Whether the request `id` is in flight with series that are deferred, or about to be.
    pub(crate) fn is_deferred(&self, id: RequestId) -> bool {
        !self.deferred.is_empty()
            && self
                .window
                .find(id)
                .map(|at| self.window.get(at))
                .is_some_and(|one| one.kind == Kind::Deferred || self.trouble.is_shared_by(one))
    }

    /// Starts with the size of requests that `other` has found for the same receiver.
    pub(crate) fn learn_from(&mut self, other: &Self) {
        self.size = other.size;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.window.active().is_empty()
    }

    /// The position of the oldest record in a batch.
    pub(crate) fn oldest(&self) -> Option<Position> {
        self.batches().map(Batch::first).min()
    }

    /// The time of the oldest record in a batch.
    pub(crate) fn oldest_ms(&self) -> Option<i64> {
        self.batches().map(|batch| batch.timestamp_ms_oldest).min()
    }

    /// The size of all request bodies.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.window.bytes()
    }

    /// Whether a request has failed and is to be sent again.
    pub(crate) fn is_retrying(&self) -> bool {
        self.batches().any(|batch| batch.attempt > 0)
    }

    /// Whether the next request waits for a response: in a search, a trial or a split batch.
    pub(crate) fn is_searching(&self) -> bool {
        let has_next =
            |batch: &Batch| batch.payloads.len() > 1 || matches!(batch.state, State::Due(_));
        self.window.apart() > 0 || self.trials.is_running() || self.batches().any(has_next)
    }

    /// Adds the flow's batches and refused series to the gauges.
    pub(crate) fn add_to(&self, stats: &mut QueueStats) {
        let idle = self.retries.each().filter(|one| one.batch.is_none());
        let payloads = self
            .all_batches()
            .flat_map(|batch| &batch.payloads)
            .chain(idle.map(|one| &one.payload));
        stats.samples_pending += self.deferred.samples.values().sum::<u64>();
        stats.samples_pending += payloads.map(|one| u64::from(one.samples())).sum::<u64>();
        stats.batches_pending += self.window.active().len() as u32;
        stats.samples_per_send = stats.samples_per_send.min(self.size.samples());
        stats.series_refused += self.refusals.blamed() as u64;
    }

    /// The series that have failed alone, of one target or of all.
    pub(crate) fn refused_series(
        &self,
        target: Option<u64>,
    ) -> impl Iterator<Item = &RefusedSeries> {
        let own = self
            .retries
            .each()
            .filter(move |one| target.is_none_or(|key| key == one.payload.slices[0].target));
        own.flat_map(|one| &one.shown)
            .chain(self.refusals.shown(target))
    }

    /// A deferred series that the log should name.
    pub(crate) fn take_deferred_notice(&mut self) -> Option<RefusedSeries> {
        self.reports.take_deferred()
    }

    /// The latest response and the latest error response.
    pub(crate) fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        self.reports.answers()
    }

    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        self.reports.take_notices()
    }
}
