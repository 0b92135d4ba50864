//! Holds what a sender knows of one receiver or tenant: pieces, pauses and refused series.

use super::credit::DivisionBudget;
use super::ids::RequestId;
use super::metadata_requests::MetadataRequests;
use super::pacing::Pacing;
use super::piece::{Piece, PieceState, TargetStatus};
use super::reports::Reports;
use super::sent::SentRange;
use super::size::SizeLimit;
use super::suspects::{DeferredSeries, RefusedSeries, Suspects};
use super::window::Window;
use crate::queue::lead_limit::Probes;
use crate::queue::retry::Backoff;
use crate::queue::rounds::Rounds;
use crate::queue::stats::{LastAnswer, QueueStats};
use crate::queue::{Notice, Now, QueueSettings};
use ahash::AHashMap;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::scrape::Position;

/// The state of sending to one receiver or tenant. It has no caches, buffers or counters, so that
/// each of many tenants can have one.
#[derive(Debug)]
pub(crate) struct Flow {
    pub(super) sent_range: SentRange,
    pub(super) size: SizeLimit,
    pub(super) window: Window,
    pub(in crate::queue) rounds: Rounds,
    pub(super) metadata_requests: MetadataRequests,
    pub(super) pacing: Pacing,
    pub(super) credit: DivisionBudget,
    pub(super) suspects: Suspects,
    pub(super) reports: Reports,
    pub(crate) probes: Probes,
    /// The highest id of an accepted request. Metadata requests prove nothing, and do not count.
    pub(crate) last_accepted: Option<RequestId>,
    /// When the receiver last stored, or explicitly refused, a sample other than a canary.
    pub(super) progress_ms: Option<u64>,
    /// Whether the latest request was the retry of a held piece.
    pub(super) has_retried_held: bool,
}

impl Flow {
    pub(crate) fn new(options: &QueueSettings, now: Now) -> Self {
        let mut flow = Self {
            sent_range: SentRange::new(options.highest_sent, options.run_start),
            size: SizeLimit::new(&options.endpoint),
            window: Window::default(),
            rounds: Rounds::default(),
            metadata_requests: MetadataRequests::default(),
            pacing: Pacing::default(),
            credit: DivisionBudget::default(),
            suspects: Suspects::default(),
            reports: Reports::default(),
            probes: Probes::default(),
            last_accepted: None,
            progress_ms: None,
            has_retried_held: false,
        };
        flow.schedule_metadata(&options.endpoint, now);
        flow
    }

    /// See `Sender::reconfigure`.
    pub(super) fn reconfigure(&mut self, endpoint: &EndpointConfig, backoff: Backoff, now: Now) {
        for piece in self.window.pieces_mut() {
            piece.history.backoff = backoff;
            if let PieceState::Due(due_ms) = &mut piece.state {
                *due_ms = now.monotonic_ms;
                piece.substitute = None;
            }
        }
        self.suspects.clear();
        self.rounds = Rounds::default();
        self.size = SizeLimit::new(endpoint);
        self.pacing.reset();
        self.reports.reset_fallback_notice();
        self.schedule_metadata(endpoint, now);
    }

    /// Notes that the receiver has accepted the samples of request `id`, or its canary.
    pub(super) fn note_accepted(&mut self, id: RequestId, now: Now) {
        self.last_accepted = self.last_accepted.max(Some(id));
        self.credit.earn();
        self.end_outage(now);
        self.pacing.note_accepted();
    }

    pub(super) fn end_outage(&mut self, now: Now) {
        if self.is_stalled() {
            // What has failed in an outage says nothing about sizes.
            self.size.allow_all_sizes();
        }
        self.pacing.end_outage(now.monotonic_ms);
    }

    pub(crate) fn has_progressed(&self) -> bool {
        self.progress_ms.is_some()
    }

    /// Whether requests have failed for a while, and none has succeeded.
    pub(crate) fn is_stalled(&self) -> bool {
        self.pacing.is_stalled()
    }

    /// Whether a piece is stalled, or has records from before `before_ms`.
    pub(crate) fn is_behind(&self, before_ms: i64) -> bool {
        self.oldest_ms()
            .is_some_and(|oldest_ms| oldest_ms < before_ms || self.is_stalled())
    }

    pub(crate) fn schedule_metadata(&mut self, endpoint: &EndpointConfig, now: Now) {
        self.metadata_requests.configure(endpoint, now.monotonic_ms);
    }

    pub(crate) fn is_metadata_due(&self, now: Now) -> bool {
        let due_ms = self.metadata_requests.due_ms();
        due_ms.is_some_and(|due_ms| due_ms <= now.monotonic_ms)
    }

    /// The end of the latest record ever put in a request.
    pub(crate) fn highest_sent(&self) -> Position {
        self.sent_range.highest()
    }

    /// Continues in another WAL. No earlier process can have sent the records after `run_start`.
    pub(crate) fn resume_in_wal(&mut self, highest_sent: Position, run_start: Position) {
        self.sent_range = SentRange::new(highest_sent, run_start);
        self.rounds = Rounds::default();
        self.suspects.inherited.clear();
    }

    /// Ends the rounds of the targets that are in no piece. The open batch must be empty.
    pub(crate) fn end_rounds(&mut self) {
        self.rounds.retain(|key| self.window.has(key));
    }

    /// Whether the target's next record has to stay in the WAL.
    pub(crate) fn holds_back(&self, target: u64) -> bool {
        self.window.holds_back(target)
    }

    /// Whether the target is held or catching up.
    pub(crate) fn is_late(&self, target: u64) -> bool {
        self.window.is_late(target)
    }

    /// Whether the target is held although other requests succeed.
    pub(crate) fn is_left_behind(&self, target: u64) -> bool {
        self.window.is_left_behind(target)
    }

    pub(crate) fn late_targets(&self) -> impl ExactSizeIterator<Item = u64> {
        self.window.late_targets()
    }

    pub(crate) fn has_late_targets(&self) -> bool {
        self.late_targets().len() > 0
    }

    /// See `Window::retain_late`.
    pub(crate) fn retain_late(&mut self, is_behind: impl Fn(u64) -> bool) {
        self.window.retain_late(is_behind);
    }

    /// The held targets whose pieces have ended since the last call.
    pub(crate) fn take_released_targets(&mut self) -> Vec<u64> {
        self.window.take_released_targets()
    }

    /// Holds the targets that an earlier run has found late, until a request of theirs succeeds.
    pub(crate) fn hold_targets(&mut self, targets: impl Iterator<Item = u64>) {
        self.window
            .hold(targets.map(|key| (key, TargetStatus::Held)));
    }

    /// Sets the series that release 0.2.0 had deferred, so that they are sent separately from those
    /// that it had sent.
    pub(crate) fn inherit_deferred(&mut self, unsent: AHashMap<u64, DeferredSeries>) {
        self.suspects.inherited = unsent;
    }

    /// The pieces that are not left behind. Only their failures say something about the receiver.
    fn active_pieces(&self) -> impl Iterator<Item = &Piece> {
        let pieces = self.window.pieces().iter();
        pieces.filter(|piece| piece.target_status != TargetStatus::LeftBehind)
    }

    /// The target and the position of each record in a piece.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, Position)> {
        let pieces = self.window.pieces().iter();
        let slices = pieces.flat_map(|piece| &piece.payload.slices);
        slices.map(|slice| (slice.target, slice.position))
    }

    pub(crate) fn in_flight(&self) -> u32 {
        let pieces = self.window.pieces().iter();
        pieces.filter(|piece| piece.is_in_flight()).count() as u32
            + u32::from(self.metadata_requests.is_in_flight())
    }

    /// Whether the request `id` has samples that fail although others succeed.
    pub(crate) fn is_isolated_failure(&self, id: RequestId) -> bool {
        let index = self.window.find(id);
        index.is_some_and(|index| self.window.get(index).is_isolated_failure())
    }

    /// Starts with the size of requests that `other` has found for the same receiver.
    pub(crate) fn copy_size_limit(&mut self, other: &Self) {
        self.size = other.size;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.window.pieces().is_empty()
    }

    /// The position of the oldest record in a piece.
    pub(crate) fn oldest(&self) -> Option<Position> {
        let pieces = self.window.pieces().iter();
        pieces.map(|piece| piece.payload.first_position()).min()
    }

    /// The time of the oldest record in a piece that is not left behind.
    pub(crate) fn oldest_ms(&self) -> Option<i64> {
        self.active_pieces().map(|piece| piece.written_ms).min()
    }

    /// The time of the oldest record in any piece.
    pub(crate) fn oldest_pending_ms(&self) -> Option<i64> {
        let pieces = self.window.pieces().iter();
        pieces.map(|piece| piece.written_ms).min()
    }

    /// The size of all request bodies.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        let pieces = self.window.pieces().iter();
        pieces.map(|piece| piece.payload.body.len()).sum()
    }

    #[cfg(test)]
    pub(crate) fn paid_divisions(&self) -> u64 {
        self.credit.divisions
    }

    /// Whether a piece that is not left behind has failed, and is to be sent again.
    pub(crate) fn is_retrying(&self) -> bool {
        self.active_pieces().any(Piece::is_retry)
    }

    /// Whether new records would have to wait for a piece that has failed.
    pub(crate) fn is_stuck(&self) -> bool {
        let is_in_the_way = |piece: &Piece| piece.is_retry() && !piece.is_held();
        self.window.pieces().iter().any(is_in_the_way) || self.window.is_full_of_held()
    }

    /// Whether the next request may be waiting for a response.
    pub(crate) fn is_searching(&self) -> bool {
        let has_next = |piece: &Piece| !piece.is_in_flight() || piece.history.streak.is_some();
        self.has_late_targets() || self.window.pieces().iter().any(has_next)
    }

    /// Adds the flow's pieces and refused series to the gauges.
    pub(crate) fn add_to_stats(&self, stats: &mut QueueStats) {
        for piece in self.window.pieces() {
            stats.samples_pending += u64::from(piece.payload.samples());
            stats.batches_pending += 1;
        }
        stats.samples_per_send = stats.samples_per_send.min(self.size.samples());
        stats.series_refused += self.suspects.refused_alone() as u64;
    }

    /// The series that have failed alone, of one target or of all.
    pub(crate) fn refused_series(
        &self,
        target: Option<u64>,
    ) -> impl Iterator<Item = &RefusedSeries> {
        let pieces = self.window.pieces().iter();
        let wanted = pieces.filter(move |piece| target.is_none_or(|key| piece.targets == [key]));
        let held = wanted.filter_map(|piece| piece.failing_series.as_deref());
        held.chain(self.suspects.refused_series(target))
    }

    /// Takes a failing series that causes its target to be held, for a log message.
    pub(crate) fn take_held_notice(&mut self) -> Option<RefusedSeries> {
        self.reports.take_held()
    }

    /// The latest response and the latest error response.
    pub(crate) fn responses(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        self.reports.responses()
    }

    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        self.reports.take_notices()
    }
}
