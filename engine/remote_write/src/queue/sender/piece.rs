//! Defines a piece: the body of one request, and what has happened to it so far.

use super::ids::RequestId;
use super::suspects::RefusedSeries;
use crate::compress::request::Form;
use crate::queue::batch::Payload;
use crate::queue::retry::{Backoff, SendResult};
use crate::queue::verdict::Verdict;

/// A target is held once one of its pieces has been blocked or refused for this long.
pub(super) const HOLD_MS: u64 = 10_000;

/// Where a piece is on its way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// It may be sent from this monotonic time on.
    Due(u64),
    /// It waits for an earlier piece of one of its targets.
    Waiting,
    InFlight(RequestId),
}

/// How a target is doing. A piece has the least standing of its targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Flowing,
    /// It has been held, and is still behind the others.
    CatchingUp,
    /// Its later records stay in the log until its pieces have ended.
    Held,
    /// It is held although other requests pass, so its failures say nothing about the receiver.
    LeftBehind,
}

/// A request that is sent in the place of a piece.
#[derive(Debug, Clone)]
pub(super) enum StandIn {
    /// The piece in the endpoint's other form. If that fails too, the first failure counts.
    OtherForm(Form, SendResult),
    /// The canary with this timestamp, to learn whether a refusal is about the piece's samples.
    Canary(i64),
    /// The canary with this timestamp, for samples that are far ahead of other queues.
    Try(i64),
}

/// How a piece, and those that it was part of, have been blocked or refused with one status.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trouble {
    pub(super) status: Option<u16>,
    pub(super) verdict: Verdict,
    pub(super) since_ms: u64,
    pub(super) failures: u32,
    /// If this request or a later one is accepted, the trouble is not what every request gets.
    pub(super) evidence_from: RequestId,
    /// Whether one had been accepted before the latest attempt began.
    pub(super) has_evidence: bool,
    /// Since when its scrape has been divided by series without a pause.
    pub(super) search_since_ms: Option<u64>,
}

/// What the parts of a piece take over from it.
#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    /// The failed attempts that a pause has followed.
    pub(super) attempt: u32,
    /// How often it has got a 413 at the plain size or below.
    pub(super) halvings: u32,
    pub(super) backoff: Backoff,
    /// When the current pause may end if the receiver recovers.
    pub(super) earliest_retry_ms: Option<u64>,
    /// Since when it has failed at its present size.
    pub(super) failing_since_ms: Option<u64>,
    /// Whether its latest attempt has met a busy receiver.
    pub(super) is_busy: bool,
    pub(super) trouble: Option<Trouble>,
    /// Whether the receiver may have stored some of it in an attempt that has failed.
    pub(super) may_have_arrived: bool,
    /// Whether it is sent in the plain form, because it has failed.
    pub(super) is_plain: bool,
    /// Whether its series are known to be suspected alike.
    pub(super) is_sorted: bool,
    /// Whether its next request counts towards the limit on searches.
    pub(super) is_searched: bool,
    /// The newest timestamp of the batch that it comes from.
    pub(super) timestamp_ms_newest: i64,
}

impl History {
    pub(super) fn new(backoff: Backoff, timestamp_ms_newest: i64) -> Self {
        Self {
            attempt: 0,
            halvings: 0,
            backoff,
            earliest_retry_ms: None,
            failing_since_ms: None,
            is_busy: false,
            trouble: None,
            may_have_arrived: false,
            is_plain: false,
            is_sorted: false,
            is_searched: false,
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
    /// The time at which its oldest record was logged.
    pub(super) logged_ms: i64,
    pub(super) state: State,
    pub(super) standing: Standing,
    pub(super) history: History,
    pub(super) latest: Attempt,
    pub(super) stand_in: Option<StandIn>,
    pub(super) has_tried_other_form: bool,
    /// Set if it is a single series that keeps its target left behind.
    pub(super) shown: Option<Box<RefusedSeries>>,
}

impl Piece {
    pub(super) fn new(payload: Payload, history: History, state: State) -> Self {
        Self {
            targets: payload.targets(),
            logged_ms: payload.logged_ms(),
            payload,
            state,
            standing: Standing::Flowing,
            history,
            latest: Attempt::default(),
            stand_in: None,
            has_tried_other_form: false,
            shown: None,
        }
    }

    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::InFlight(_))
    }

    pub(super) fn is_held(&self) -> bool {
        self.standing >= Standing::Held
    }

    pub(super) fn is_repeat(&self) -> bool {
        self.history.attempt > 0
    }

    /// Whether it fails although other requests pass.
    pub(super) fn fails_alone(&self) -> bool {
        let trouble = self.history.trouble;
        self.standing == Standing::LeftBehind || trouble.is_some_and(|own| own.has_evidence)
    }

    /// Whether younger pieces have to wait, because the receiver is busy. One error may be chance,
    /// so they do not wait for the response to the first repeat.
    pub(super) fn keeps_its_turn(&self) -> bool {
        let is_first_repeat = self.is_in_flight() && self.history.attempt <= 1;
        self.history.is_busy && !self.is_held() && !is_first_repeat
    }

    /// Whether the later pieces of its targets have to wait, even those of the same scrape. Only
    /// a refusal can end by what the receiver does with them.
    pub(super) fn stops_its_targets(&self) -> bool {
        let trouble = self.history.trouble;
        trouble.is_some_and(|own| matches!(own.verdict, Verdict::Busy | Verdict::Blocked))
    }

    /// From when on its trouble holds its targets, and the standing that it gives them.
    pub(super) fn hold(&self) -> Option<(u64, Standing)> {
        let trouble = self.history.trouble?;
        let standing = match trouble.has_evidence {
            true => Standing::LeftBehind,
            false => Standing::Held,
        };
        (self.standing < standing).then_some((trouble.since_ms + HOLD_MS, standing))
    }

    /// Notes that it has been blocked or refused, before the request `upcoming` began.
    pub(super) fn note_trouble(
        &mut self,
        result: &SendResult,
        upcoming: RequestId,
        now_ms: u64,
    ) -> &mut Trouble {
        let history = &mut self.history;
        history.is_busy = false;
        history.trouble.take_if(|own| own.status != result.status());
        let trouble = history.trouble.get_or_insert(Trouble {
            status: result.status(),
            verdict: Verdict::Blocked,
            since_ms: now_ms,
            failures: 0,
            evidence_from: upcoming,
            has_evidence: false,
            search_since_ms: None,
        });
        trouble.verdict = Verdict::of(result);
        trouble.failures = trouble.failures.saturating_add(1);
        trouble.has_evidence = self.latest.accepted_before >= Some(trouble.evidence_from);
        trouble
    }
}
