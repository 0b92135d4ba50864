//! Defines a piece: the body of one request, and what has happened to it so far.

use super::ids::RequestId;
use super::suspects::RefusedSeries;
use crate::compress::request::Form;
use crate::queue::batch::Payload;
use crate::queue::retry::{Backoff, SendResult};
use crate::queue::verdict::Verdict;

/// A target is held once one of its pieces has been blocked or refused for this long.
pub(super) const HOLD_AFTER_MS: u64 = 10_000;

/// Whether a piece is due, waiting or in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PieceState {
    /// It may be sent from this monotonic time on.
    Due(u64),
    /// It waits for an earlier piece of one of its targets.
    Waiting,
    InFlight(RequestId),
}

/// Whether a target's samples are sent normally, from best to worst. A piece has the best status
/// among its targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TargetStatus {
    Flowing,
    /// The target was held, and is still behind the others.
    CatchingUp,
    /// The target's later records stay in the WAL until its pieces have ended.
    Held,
    /// The target is held although other requests succeed, so its failures say nothing about the
    /// receiver.
    LeftBehind,
}

/// A request that is sent in the place of a piece.
#[derive(Debug, Clone)]
pub(super) enum Substitute {
    /// The piece in the endpoint's other form. If that fails too, the first failure counts.
    OtherForm(Form, SendResult),
    /// The canary with this timestamp, to learn whether a refusal is about the piece's samples.
    Canary(i64),
    /// A canary with this timestamp, which probes the receiver in place of samples far ahead of
    /// other queues.
    Probe(i64),
}

/// A run of blocked or refused attempts with one status and verdict, of a piece and the pieces
/// that it was split from.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailureStreak {
    pub(super) status: Option<u16>,
    pub(super) verdict: Verdict,
    pub(super) since_ms: u64,
    pub(super) failures: u32,
    /// If this request or a later one is accepted, that is evidence that not every request fails.
    pub(super) evidence_from: RequestId,
    /// Whether such a request had been accepted before the piece's latest attempt began.
    pub(super) has_evidence: bool,
    /// When the uninterrupted search for refused series within its scrape began.
    pub(super) search_since_ms: Option<u64>,
}

/// A piece's retry state, which its parts inherit when it is split.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetryState {
    /// The number of failed attempts that were followed by a pause.
    pub(super) attempt: u32,
    /// How often it has got a 413 at or below `SizeLimit::safe_samples`.
    pub(super) halvings: u32,
    pub(super) backoff: Backoff,
    /// When the current pause may end if the receiver recovers.
    pub(super) earliest_retry_ms: Option<u64>,
    /// Since when it has failed at its present size.
    pub(super) failing_since_ms: Option<u64>,
    /// Whether its latest attempt has met a busy receiver.
    pub(super) is_busy: bool,
    pub(super) streak: Option<FailureStreak>,
    /// Whether the receiver may have stored some of it in an attempt that has failed.
    pub(super) may_have_arrived: bool,
    /// Whether it is sent in the conservative form, because it has failed.
    pub(super) uses_safe_form: bool,
    /// Whether its series are known to have the same level of suspicion.
    pub(super) has_uniform_suspicion: bool,
    /// Whether its next request counts towards the rate limit on searches for refused series.
    pub(super) is_search_request: bool,
    /// The newest timestamp of the batch that it comes from.
    pub(super) timestamp_ms_newest: i64,
}

impl RetryState {
    pub(super) fn new(backoff: Backoff, timestamp_ms_newest: i64) -> Self {
        Self {
            attempt: 0,
            halvings: 0,
            backoff,
            earliest_retry_ms: None,
            failing_since_ms: None,
            is_busy: false,
            streak: None,
            may_have_arrived: false,
            uses_safe_form: false,
            has_uniform_suspicion: false,
            is_search_request: false,
            timestamp_ms_newest,
        }
    }
}

/// A piece's latest request.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attempt {
    pub(super) form: Form,
    pub(super) elapsed_ms: u64,
    /// The latest request that had been accepted when it began.
    pub(super) accepted_before: Option<RequestId>,
    /// The form and status of the latest failure that may have been about the form.
    pub(super) failure: Option<(Form, Option<u16>)>,
}

/// The body of one request whose samples are neither acknowledged nor dropped yet.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) payload: Payload,
    pub(super) targets: Vec<u64>,
    /// The time at which its oldest record was written to the WAL.
    pub(super) written_ms: i64,
    pub(super) state: PieceState,
    pub(super) target_status: TargetStatus,
    pub(super) history: RetryState,
    pub(super) last_attempt: Attempt,
    pub(super) substitute: Option<Substitute>,
    pub(super) has_tried_other_form: bool,
    /// The series for the status page, if the piece is a single series that keeps its target left
    /// behind.
    pub(super) failing_series: Option<Box<RefusedSeries>>,
}

impl Piece {
    pub(super) fn new(payload: Payload, history: RetryState, state: PieceState) -> Self {
        Self {
            targets: payload.targets(),
            written_ms: payload.written_ms(),
            payload,
            state,
            target_status: TargetStatus::Flowing,
            history,
            last_attempt: Attempt::default(),
            substitute: None,
            has_tried_other_form: false,
            failing_series: None,
        }
    }

    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, PieceState::InFlight(_))
    }

    pub(super) fn is_held(&self) -> bool {
        self.target_status >= TargetStatus::Held
    }

    pub(super) fn is_retry(&self) -> bool {
        self.history.attempt > 0
    }

    /// Whether the piece fails although other requests succeed.
    pub(super) fn is_isolated_failure(&self) -> bool {
        let streak = self.history.streak;
        self.target_status == TargetStatus::LeftBehind
            || streak.is_some_and(|streak| streak.has_evidence)
    }

    /// Whether younger pieces have to wait, because the receiver is busy. One error may be chance,
    /// so they do not wait for the response to the first retry.
    pub(super) fn blocks_younger(&self) -> bool {
        let is_first_repeat = self.is_in_flight() && self.history.attempt <= 1;
        self.history.is_busy && !self.is_held() && !is_first_repeat
    }

    /// Whether the later pieces of its targets have to wait, even those of the same scrape. After a
    /// refusal they need not, because the responses to them can resolve it.
    pub(super) fn blocks_its_targets(&self) -> bool {
        let streak = self.history.streak;
        streak.is_some_and(|streak| matches!(streak.verdict, Verdict::Busy | Verdict::Blocked))
    }

    /// The time from which its failures make its targets held, and the status that they then get.
    pub(super) fn pending_hold(&self) -> Option<(u64, TargetStatus)> {
        let streak = self.history.streak?;
        let target_status = match streak.has_evidence {
            true => TargetStatus::LeftBehind,
            false => TargetStatus::Held,
        };
        (self.target_status < target_status)
            .then_some((streak.since_ms + HOLD_AFTER_MS, target_status))
    }

    /// Notes that the piece was blocked or refused. `upcoming` is the id of the next request.
    pub(super) fn note_failure(
        &mut self,
        result: &SendResult,
        upcoming: RequestId,
        now_ms: u64,
    ) -> &mut FailureStreak {
        let history = &mut self.history;
        history.is_busy = false;
        let verdict = Verdict::of(result);
        history
            .streak
            .take_if(|streak| streak.status != result.status() || streak.verdict != verdict);
        let streak = history.streak.get_or_insert(FailureStreak {
            status: result.status(),
            verdict,
            since_ms: now_ms,
            failures: 0,
            evidence_from: upcoming,
            has_evidence: false,
            search_since_ms: None,
        });
        streak.failures = streak.failures.saturating_add(1);
        streak.has_evidence = self.last_attempt.accepted_before >= Some(streak.evidence_from);
        streak
    }
}
