//! Finds out by a trial whether an unknown receiver stores the rest of a request that it refuses.
//!
//! Searching for refused series is wasted on such a receiver. So once searches have cost many
//! requests, the queue pauses and sends four tiny ones, made of a refused sample and of two
//! consecutive samples of an accepted series:
//!
//! | Request | A receiver that stores the rest |
//! |---|---|
//! | the older sample, once more | accepts it |
//! | the refused sample and the newer one | refuses it as before |
//! | the older sample | refuses it now, because it has the newer one |
//! | the newer sample | accepts it |
//!
//! Any other response ends the trial without a result, and the searches go on. None of these
//! requests can cost a sample. A result applies only to errors that read like the one tried.

use super::search::CREDIT;
use super::window::RequestId;
use super::{Now, Request, ShardQueue};
use crate::batch::{Payload, Repeat};
use crate::receivers::known_error;
use crate::request::{Form, Message};
use crate::retry::{Action, SendResult, decide};
use crate::wire::SeriesWalk;
use ahash::AHashSet;
use ringscrape_wal::scrape::Position;

/// The number of refused requests before the first trial. It doubles after each without a result.
const REFUSALS_FIRST: u64 = 64;
/// How long to wait for the next sample of the accepted series before choosing another.
const NEXT_SAMPLE_MS_MAX: u64 = 10 * 60_000;
/// For this long a trial looks for its samples only among the targets that have refused series, so
/// that nothing of healthy targets is sent twice.
const HEALTHY_SPARED_MS: u64 = 2 * 60_000;
/// How many words of an error's text identify its kind.
const WORDS: usize = 5;
const KINDS_MAX: usize = 32;

/// An error's status code and first words, without those that may be numbers or names.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ErrorKind(u16, String);

impl ErrorKind {
    /// The kind of a response that refuses samples, unless the table of receivers has it.
    fn of(result: &SendResult) -> Option<Self> {
        let SendResult::Status {
            code,
            reason,
            written: None,
            ..
        } = result
        else {
            return None;
        };
        let is_refusal = matches!(decide(result, true), Action::Refused | Action::OutOfOrder);
        if !is_refusal || known_error(*code, reason).is_some() {
            return None;
        }
        let words = reason.split(|c: char| !c.is_alphanumeric() && c != '_');
        let plain = words.filter(|word| !word.is_empty() && word.chars().all(char::is_alphabetic));
        Some(Self(*code, Vec::from_iter(plain.take(WORDS)).join(" ")))
    }
}

/// A sample that the receiver has accepted.
#[derive(Debug)]
struct Accepted {
    target: u64,
    position: Position,
    labels: Vec<u8>,
    /// An uncompressed request with only this sample.
    raw: Vec<u8>,
    at_ms: u64,
}

/// A trial that has begun.
#[derive(Debug)]
struct Running {
    kind: ErrorKind,
    /// The uncompressed requests, each with its number of samples.
    requests: [(Vec<u8>, u32); 4],
    step: usize,
    in_flight: Option<RequestId>,
}

/// The results of a queue's trials, and what has been gathered for the next one.
#[derive(Debug, Default)]
pub(super) struct Trials {
    /// The errors after which the receiver is known to have stored the rest.
    stores_the_rest: Vec<ErrorKind>,
    /// Requests refused with an unknown error since the last trial.
    refusals: u64,
    /// The number of trials in a row that had no result.
    failures: u32,
    due_since_ms: Option<u64>,
    /// No request is cut for the sake of a trial before `refusals` has reached this number.
    cut_at: u64,
    /// An uncompressed request with one sample, and the error that it got.
    refused: Option<(Vec<u8>, ErrorKind)>,
    accepted: Option<Accepted>,
    running: Option<Running>,
}

impl Trials {
    /// Whether a trial has shown that the receiver stores the rest when it responds like this.
    pub(super) fn has_stored_the_rest(&self, result: &SendResult) -> bool {
        !self.stores_the_rest.is_empty()
            && ErrorKind::of(result).is_some_and(|kind| self.stores_the_rest.contains(&kind))
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The trial's request that is waiting for its response.
    pub(super) fn in_flight(&self) -> Option<RequestId> {
        self.running.as_ref()?.in_flight
    }

    /// Forgets everything but a request in flight, because the receiver may be another one now.
    pub(super) fn reset(&mut self) {
        let mut running = self.running.take().filter(|it| it.in_flight.is_some());
        if let Some(running) = &mut running {
            running.step = running.requests.len();
        }
        *self = Self {
            running,
            ..Self::default()
        };
    }

    /// Whether searches have cost enough requests for a trial.
    pub(super) fn is_due(&self) -> bool {
        self.refusals >= REFUSALS_FIRST << self.failures.min(32)
    }

    pub(super) fn note_refused(&mut self, payload: &Payload, result: &SendResult) {
        let Some(kind) = ErrorKind::of(result).filter(|_| payload.form.message == Message::V1)
        else {
            return;
        };
        self.refusals += 1;
        // A sample that is older than others in its first request may be refused only for that.
        if payload.series == 1 && payload.repeat < Repeat::Older {
            self.refused = Some((payload.raw(), kind));
        }
    }

    /// Offers the last sample of an accepted payload for a trial that is due. `has_refusals` says
    /// whether other series of its target are refused.
    pub(super) fn note_accepted(&mut self, payload: &Payload, has_refusals: bool, now: Now) {
        let due_ms = *self.due_since_ms.get_or_insert(now.monotonic_ms);
        let is_recent = |one: &Accepted| now.monotonic_ms < one.at_ms + NEXT_SAMPLE_MS_MAX;
        if (!has_refusals && now.monotonic_ms < due_ms + HEALTHY_SPARED_MS)
            || self.refused.is_none()
            || self.accepted.as_ref().is_some_and(is_recent)
            || payload.form.message != Message::V1
        {
            return;
        }
        let raw = payload.raw();
        let last = SeriesWalk::new(&raw).last().zip(payload.slices.last());
        self.accepted = last.map(|((whole, labels), slice)| Accepted {
            target: slice.target,
            position: slice.position,
            labels: raw[labels].to_vec(),
            raw: raw[whole].to_vec(),
            at_ms: now.monotonic_ms,
        });
    }

    /// Begins a trial if `payload`, which is about to be sent, has the accepted series' next
    /// sample. `is_new` says that the receiver cannot have seen the payload yet.
    fn begin(&mut self, payload: &Payload, is_new: bool) {
        let Some(older) = &self.accepted else {
            return;
        };
        let mut slices = payload.slices.iter();
        if !slices.any(|slice| slice.target == older.target && slice.position > older.position) {
            return;
        }
        let raw = payload.raw();
        let mut all = SeriesWalk::new(&raw);
        let Some((newer, _)) = all.find(|(_, labels)| raw[labels.clone()] == older.labels) else {
            return;
        };
        if let Some(Accepted { raw: older, .. }) = self.accepted.take().filter(|_| is_new)
            && let Some((refused, kind)) = self.refused.take()
        {
            // The refused sample goes first, because a receiver may stop at its first error.
            let both = [&refused, &raw[newer.clone()]].concat();
            let newer = raw[newer].to_vec();
            self.running = Some(Running {
                kind,
                requests: [(older.clone(), 1), (both, 2), (older, 1), (newer, 1)],
                step: 0,
                in_flight: None,
            });
        }
    }

    /// Takes the response to the trial's request. Returns whether the trial has now shown that the
    /// receiver stores the rest.
    fn answered(&mut self, result: &SendResult) -> bool {
        let Some(mut running) = self.running.take() else {
            return false;
        };
        let action = decide(result, true);
        let is_as_expected = match running.step {
            0 | 3 => action == Action::Done,
            1 => ErrorKind::of(result).as_ref() == Some(&running.kind),
            2 => matches!(action, Action::Refused | Action::OutOfOrder),
            _ => return false,
        };
        (running.step, running.in_flight) = (running.step + 1, None);
        if is_as_expected && running.step < running.requests.len() {
            self.running = Some(running);
            return false;
        }
        (self.refusals, self.cut_at, self.refused, self.accepted) = (0, 0, None, None);
        self.due_since_ms = None;
        if is_as_expected {
            self.failures = 0;
            self.stores_the_rest.truncate(KINDS_MAX - 1);
            self.stores_the_rest.insert(0, running.kind);
        } else {
            self.failures += 1;
        }
        is_as_expected
    }
}

impl ShardQueue {
    /// Whether the batch's first payload, which is about to be sent, has to wait for a trial.
    pub(super) fn waits_for_trial(&mut self, sequence: u64) -> bool {
        if self.trials.is_running() || !self.trials.is_due() {
            return self.trials.is_running();
        }
        let batch = self.window.get(sequence);
        let payload = &batch.payloads[0];
        if payload.form.message != Message::V1 {
            return false;
        }
        let is_new = batch.attempt == 0 && self.repeat_of(payload) == Repeat::No;
        self.trials.begin(payload, is_new);
        if is_new && self.trials.refused.is_none() && !self.trials.is_running() {
            self.cut_for_trial(sequence);
        }
        self.trials.is_running()
    }

    /// Sends only the first record of each target for now. With several records, all that is sent
    /// again may be out of order, and a search would not find the sample that a trial needs.
    fn cut_for_trial(&mut self, sequence: u64) {
        let payload = &self.window.get(sequence).payloads[0];
        if self.trials.refusals < self.trials.cut_at || !payload.has_a_target_twice() {
            return;
        }
        self.trials.cut_at = self.trials.refusals * 2;
        self.search_credit = self.search_credit.max(CREDIT);
        let mut seen = AHashSet::new();
        let firsts = payload.slices.iter().filter(|one| seen.insert(one.target));
        let firsts: AHashSet<(u64, u32)> = firsts
            .map(|one| (one.position.segment, one.position.offset))
            .collect();
        let parts = payload.split_slices(&mut self.compressor, |one| {
            firsts.contains(&(one.position.segment, one.position.offset))
        });
        self.take_payload(sequence);
        self.put_parts(sequence, parts);
    }

    /// Sends the trial's next request, once no other request is in flight.
    pub(super) fn send_trial(&mut self, out: &mut Vec<Request>) {
        let Some(running) = &mut self.trials.running else {
            return;
        };
        if running.in_flight.is_some() || self.window.in_flight() > 0 {
            return;
        }
        let id = RequestId(self.next_request);
        self.next_request += 1;
        running.in_flight = Some(id);
        let (raw, samples) = &running.requests[running.step];
        let form = Form::v1(self.negotiation.form().compression);
        let body = self.compressor.compress(raw, form.compression);
        self.stats.bytes_sent += body.len() as u64;
        out.push(Request {
            id,
            body,
            form,
            attempt: 0,
            samples: *samples,
            is_form_known: false,
        });
    }

    /// Handles the response to the trial's request.
    pub(super) fn on_trial_result(&mut self, result: &SendResult) {
        if self.trials.answered(result) {
            // The refused series do no harm to the others, so they need not be left out.
            self.refusals.reset(|target| self.window.has_probe(target));
        }
    }
}
