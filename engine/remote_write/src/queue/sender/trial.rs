//! Finds out by a trial whether an unknown receiver stores the rest of a request that it refuses.
//!
//! Searching for refused series is wasted on such a receiver. So once searches have cost many
//! requests, the queue pauses and sends tiny ones, made of a refused sample and of two consecutive
//! samples of several accepted series:
//!
//! | Request | A receiver that stores the rest |
//! |---|---|
//! | the older samples, once more | accepts them |
//! | the refused sample and the newer ones | refuses it as before |
//! | each older sample alone | refuses it now, because it has the newer one |
//! | the newer samples | accepts them |
//!
//! Any other response ends the trial without a result, and the searches go on. None of these
//! requests can cost a sample. A result applies only to errors that read like the one tried. It
//! expires unless a later trial with other series renews it.

use super::Sender;
use super::ids::RequestId;
use crate::compress::request::{Form, Message};
use crate::encode::wire::SeriesWalk;
use crate::queue::batch::{Payload, Repeat};
use crate::queue::evidence::ErrorKind;
use crate::queue::receivers::known_error;
use crate::queue::retry::{Action, SendResult, decide};
use crate::queue::{Now, Request};
use ahash::AHashSet;
use ringscrape_wal::scrape::Position;
use xxhash_rust::xxh3::xxh3_64;

/// The number of refused requests before the first trial. It doubles after each without a result.
const REFUSALS_FIRST: u64 = 64;
/// How long to wait for the next sample of the accepted series before choosing another.
const NEXT_SAMPLE_MS_MAX: u64 = 10 * 60_000;
/// For this long a trial looks for its samples only among the targets that have refused series, so
/// that nothing of healthy targets is sent twice.
const HEALTHY_SPARED_MS: u64 = 2 * 60_000;
const KINDS_MAX: usize = 32;
/// How many different series must pass. One may pass by chance, or because a router has sent it to
/// another backend than the refused sample.
const PASSES: usize = 8;
const PASSES_TO_RENEW: usize = 4;
/// How long a result holds.
const RESULT_MS: u64 = 15 * 60_000;
/// The age from which a result is renewed, so that the searches need not begin again.
const RENEW_MS: u64 = 12 * 60_000;
/// A renewal picks its series blindly, and picks again this often if they are refused ones.
const PICKS_MAX: u32 = 16;
/// With responses as slow as this, a trial pauses the queue for seconds.
const SLOW_MS: u64 = 100;
/// A queue with more lag than this is sending a backlog.
const BEHIND_MS: i64 = 60_000;

/// Whether a queue with this latency and lag has time for a trial.
pub(super) fn is_affordable(elapsed_ms: u64, lag_ms: i64) -> bool {
    elapsed_ms < SLOW_MS || lag_ms < BEHIND_MS
}

/// The kind of a response that refuses samples, unless the table of receivers has it. Without
/// words, errors of different causes cannot be told apart, so they have no kind.
fn unknown_kind(result: &SendResult) -> Option<ErrorKind> {
    let is_unknown = matches!(decide(result, true), Action::Refused | Action::OutOfOrder)
        && result.written().is_none()
        && known_error(result.status()?, result.text()).is_none();
    is_unknown
        .then(|| ErrorKind::of(result))
        .filter(ErrorKind::has_words)
}

#[derive(Debug, Clone)]
struct Sample {
    labels: Vec<u8>,
    /// An uncompressed request with only this sample.
    raw: Vec<u8>,
}

/// The samples of the payload's record number `index`.
fn samples_of(payload: &Payload, index: usize) -> Vec<Sample> {
    let raw = payload.raw();
    let before: u32 = payload.slices[..index].iter().map(|one| one.series).sum();
    let own = SeriesWalk::new(&raw).skip(before as usize);
    let own = own.take(payload.slices[index].series as usize);
    Vec::from_iter(own.map(|(whole, labels)| Sample {
        labels: raw[labels].to_vec(),
        raw: raw[whole].to_vec(),
    }))
}

/// The index of the target's last record in the payload.
fn last_of(payload: &Payload, target: u64) -> Option<usize> {
    payload.slices.iter().rposition(|one| one.target == target)
}

/// A sample that was refused alone, and the error that it got.
#[derive(Debug, Clone)]
struct Refused {
    target: u64,
    sample: Sample,
    kind: ErrorKind,
}

/// Samples of one record that the receiver is believed to have stored.
#[derive(Debug)]
struct Accepted {
    target: u64,
    position: Position,
    samples: Vec<Sample>,
    at_ms: u64,
    /// The error whose result these samples are to renew.
    renews: Option<ErrorKind>,
}

/// An error after which the receiver is known to have stored the rest.
#[derive(Debug)]
struct Learned {
    refused: Refused,
    at_ms: u64,
    /// How often series were picked for its renewal.
    picks: u32,
}

/// A trial that has begun.
#[derive(Debug)]
struct Running {
    refused: Refused,
    /// The label hashes of the series on trial.
    series: Vec<u64>,
    /// The uncompressed requests, each with its number of samples.
    requests: Vec<(Vec<u8>, u32)>,
    step: usize,
    in_flight: Option<RequestId>,
}

/// The results of a queue's trials, and what has been gathered for the next one.
#[derive(Debug, Default)]
pub(super) struct Trials {
    learned: Vec<Learned>,
    /// Requests refused with an unknown error since the last trial.
    refusals: u64,
    /// The number of trials in a row that had no result.
    failures: u32,
    due_since_ms: Option<u64>,
    /// No request is cut for the sake of a trial before `refusals` has reached this number.
    cut_at: u64,
    refused: Option<Refused>,
    accepted: Option<Accepted>,
    /// The label hashes of the series that have passed with the error `passed_with`.
    passed: AHashSet<u64>,
    passed_with: Option<ErrorKind>,
    running: Option<Running>,
}

impl Trials {
    /// Whether a trial has shown that the receiver stores the rest when it responds like this.
    pub(super) fn has_stored_the_rest(&self, result: &SendResult) -> bool {
        self.learned_of(result).is_some()
    }

    /// Whether the payload was part of a refused request whose valid samples have been stored.
    pub(super) fn has_stored(&self, payload: &Payload) -> bool {
        payload
            .history
            .latest_kind()
            .is_some_and(|kind| self.index_of(kind).is_some())
    }

    fn learned_of(&self, result: &SendResult) -> Option<usize> {
        self.learned.first()?;
        self.index_of(&unknown_kind(result)?)
    }

    fn index_of(&self, kind: &ErrorKind) -> Option<usize> {
        let mut all = self.learned.iter();
        all.position(|one| one.refused.kind == *kind)
    }

    /// Forgets old results, and accepted samples whose successors have not come.
    pub(super) fn expire(&mut self, now: Now) {
        let now_ms = now.monotonic_ms;
        self.learned.retain(|one| now_ms < one.at_ms + RESULT_MS);
        (self.accepted).take_if(|one| now_ms >= one.at_ms + NEXT_SAMPLE_MS_MAX);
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
        let Some(kind) = unknown_kind(result).filter(|_| payload.form.message == Message::V1)
        else {
            return;
        };
        self.refusals += 1;
        // A sample that is older than others in its first request may be refused only for that.
        if payload.series == 1 && payload.repeat < Repeat::Older {
            let target = payload.slices[0].target;
            self.refused = samples_of(payload, 0).pop().map(|sample| Refused {
                target,
                sample,
                kind,
            });
        }
    }

    /// Offers the last record of an accepted payload for a trial that is due. `has_refusals` says
    /// whether other series of its target are refused.
    pub(super) fn note_accepted(&mut self, payload: &Payload, has_refusals: bool, now: Now) {
        let due_ms = *self.due_since_ms.get_or_insert(now.monotonic_ms);
        let Some(last) = payload.slices.last() else {
            return;
        };
        let has_room = |one: &Accepted| one.position == last.position && one.samples.len() < PASSES;
        if (!has_refusals && now.monotonic_ms < due_ms + HEALTHY_SPARED_MS)
            || self.refused.is_none()
            || !self.accepted.as_ref().is_none_or(has_room)
            || payload.form.message != Message::V1
        {
            return;
        }
        let mut samples = self.accepted.take().map_or(Vec::new(), |one| one.samples);
        for sample in samples_of(payload, payload.slices.len() - 1)
            .into_iter()
            .rev()
        {
            if samples.len() < PASSES
                && !self.passed.contains(&xxh3_64(&sample.labels))
                && samples.iter().all(|one| one.labels != sample.labels)
            {
                samples.push(sample);
            }
        }
        self.accepted = (!samples.is_empty()).then_some(Accepted {
            target: last.target,
            position: last.position,
            samples,
            at_ms: now.monotonic_ms,
            renews: None,
        });
    }

    /// Picks samples of a partly stored payload to renew the result for its error, if that is due.
    pub(super) fn note_partly_stored(&mut self, payload: &Payload, result: &SendResult, now: Now) {
        let Some(learned) = self.learned_of(result).map(|at| &mut self.learned[at]) else {
            return;
        };
        if now.monotonic_ms < learned.at_ms + RENEW_MS
            || learned.picks >= PICKS_MAX
            || self.accepted.is_some()
            || self.running.is_some()
            || payload.form.message != Message::V1
        {
            return;
        }
        learned.picks += 1;
        // The refused sample is replaced by a recent one, or it would be refused for its age.
        let refused = &mut learned.refused;
        let recent = last_of(payload, refused.target).map(|at| samples_of(payload, at));
        let mut recent = recent.into_iter().flatten();
        if let Some(sample) = recent.find(|one| one.labels == refused.sample.labels) {
            refused.sample = sample;
        }
        let random = xxh3_64(&now.monotonic_ms.to_le_bytes()) as usize;
        let target = payload.slices[random % payload.slices.len()].target;
        let Some(index) = last_of(payload, target) else {
            return;
        };
        let mut samples = samples_of(payload, index);
        samples.retain(|one| !self.passed.contains(&xxh3_64(&one.labels)));
        let first = (random >> 32) % samples.len().max(1);
        samples.rotate_left(first);
        samples.truncate(PASSES_TO_RENEW);
        self.accepted = (!samples.is_empty()).then(|| Accepted {
            target,
            position: payload.slices[index].position,
            samples,
            at_ms: now.monotonic_ms,
            renews: Some(refused.kind.clone()),
        });
    }

    /// Begins a trial if `payload`, which is about to be sent, has next samples of the accepted
    /// series. `is_new` says that the receiver cannot have seen the payload yet.
    fn begin(&mut self, payload: &Payload, is_new: bool) {
        let Some(older) = &self.accepted else {
            return;
        };
        let mut slices = payload.slices.iter();
        if !slices.any(|slice| slice.target == older.target && slice.position > older.position) {
            return;
        }
        let raw = payload.raw();
        let (mut series, mut olders, mut newers) = (Vec::new(), Vec::new(), Vec::new());
        for sample in &older.samples {
            let mut all = SeriesWalk::new(&raw);
            if let Some((newer, _)) = all.find(|(_, labels)| raw[labels.clone()] == sample.labels) {
                series.push(xxh3_64(&sample.labels));
                olders.push(sample.raw.clone());
                newers.extend_from_slice(&raw[newer]);
            }
        }
        if series.is_empty() {
            return;
        }
        let refused = match self.accepted.take().and_then(|one| one.renews) {
            Some(kind) => self.index_of(&kind).map(|at| &self.learned[at].refused),
            None => self.refused.as_ref(),
        };
        let Some(refused) = refused.filter(|_| is_new).cloned() else {
            return;
        };
        let count = series.len() as u32;
        // The refused sample goes first, because a receiver may stop at its first error.
        let both = [&refused.sample.raw[..], &newers].concat();
        let mut requests = vec![(olders.concat(), count), (both, count + 1)];
        requests.extend(olders.into_iter().map(|older| (older, 1)));
        requests.push((newers, count));
        self.running = Some(Running {
            refused,
            series,
            requests,
            step: 0,
            in_flight: None,
        });
    }

    /// Takes the response to the trial's request. Returns whether it is news that the receiver
    /// stores the rest.
    fn answered(&mut self, result: &SendResult, now: Now) -> bool {
        let running = self.running.take();
        let Some(mut running) = running.filter(|it| it.step < it.requests.len()) else {
            return false;
        };
        let action = decide(result, true);
        let is_refusal = matches!(action, Action::Refused | Action::OutOfOrder);
        let (step, last) = (running.step, running.requests.len() - 1);
        let is_as_expected = match step {
            1 => unknown_kind(result).as_ref() == Some(&running.refused.kind),
            _ if step == 0 || step == last => action == Action::Done,
            _ => is_refusal,
        };
        if is_as_expected && step < last {
            (running.step, running.in_flight) = (step + 1, None);
            self.running = Some(running);
            return false;
        }
        let (refused, series) = (running.refused, running.series);
        let known = self.index_of(&refused.kind);
        let says_nothing = step == 0 || !(is_refusal || action == Action::Done);
        if known.is_some() && !is_as_expected && says_nothing {
            return false;
        }
        if self.passed_with.replace(refused.kind.clone()).as_ref() != Some(&refused.kind) {
            self.passed.clear();
        }
        self.passed.extend(series);
        if is_as_expected && self.passed.len() < known.map_or(PASSES, |_| PASSES_TO_RENEW) {
            return false;
        }
        self.passed.clear();
        (self.refusals, self.cut_at, self.refused, self.accepted) = (0, 0, None, None);
        self.due_since_ms = None;
        self.learned.retain(|one| one.refused.kind != refused.kind);
        if is_as_expected {
            self.failures = 0;
            self.learned.truncate(KINDS_MAX - 1);
            let learned = Learned {
                refused,
                at_ms: now.monotonic_ms,
                picks: 0,
            };
            self.learned.insert(0, learned);
        } else {
            self.failures += 1;
        }
        is_as_expected && known.is_none()
    }
}

impl Sender {
    /// Whether the batch's first payload, which is about to be sent, has to wait for a trial.
    pub(super) fn waits_for_trial(&mut self, sequence: u64) -> bool {
        let is_due = self.flow.trials.is_due();
        if self.flow.trials.is_running() || (!is_due && self.flow.trials.accepted.is_none()) {
            return self.flow.trials.is_running();
        }
        let batch = self.flow.window.get(sequence);
        let payload = &batch.payloads[0];
        if payload.form.message != Message::V1 {
            return false;
        }
        let is_new = batch.attempt == 0 && self.repeat_of(payload) == Repeat::No;
        self.flow.trials.begin(payload, is_new);
        if is_due && is_new && self.flow.trials.refused.is_none() && !self.flow.trials.is_running()
        {
            self.cut_for_trial(sequence);
        }
        self.flow.trials.is_running()
    }

    /// Sends only the first record of each target for now. With several records, all that is sent
    /// again may be out of order, and a search would not find the sample that a trial needs.
    fn cut_for_trial(&mut self, sequence: u64) {
        let payload = &self.flow.window.get(sequence).payloads[0];
        if self.flow.trials.refusals < self.flow.trials.cut_at {
            return;
        }
        self.flow.trials.cut_at = self.flow.trials.refusals * 2;
        if !payload.has_a_target_twice() {
            return self.flow.budget.restore_spare();
        }
        self.flow.budget.restore_credit();
        let firsts = payload.first_records();
        let payload = self.take_payload(sequence);
        let parts =
            payload.split_slices(&mut self.compressor, |one| firsts.contains(&one.position));
        self.put_parts(sequence, parts);
    }

    /// Sends the trial's next request, once no other request is in flight.
    pub(super) fn send_trial(&mut self, out: &mut Vec<Request>) {
        let Some(running) = &mut self.flow.trials.running else {
            return;
        };
        if running.in_flight.is_some() || self.flow.window.in_flight() > 0 {
            return;
        }
        let id = self.ids.take();
        running.in_flight = Some(id);
        let (raw, samples) = &running.requests[running.step];
        let form = Form::v1(self.negotiation.plain().compression);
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
    pub(super) fn on_trial_result(&mut self, result: &SendResult, now: Now) {
        if self.flow.trials.answered(result, now) {
            // The refused series do no harm to the others, so they need not be left out.
            self.flow.refusals = Default::default();
        }
    }
}
