//! Handles the response to a request by acknowledging, retrying, splitting or dropping its batch.
//!
//! `retry::decide` says what a response means. `plain` repeats what has failed, `search` finds the
//! series that were refused, and `arrival` those that were refused for coming twice.

use super::Sender;
use super::ids::RequestId;
use super::plain::SLOW_MS;
use super::reports::{SHOWN_BYTES_MAX, answer_text};
use super::size::SAMPLES_MIN;
use super::window::{Kind, Question, State};
use crate::compress::request::Message;
use crate::encode::wire::labels_text;
use crate::otlp::response::partial_success;
use crate::queue::Now;
use crate::queue::batch::{Payload, Repeat};
use crate::queue::causes::Cause;
use crate::queue::evidence::SMALL_BYTES;
use crate::queue::receivers::{Stored, is_about_exemplar, known_error};
use crate::queue::retry::{Action, SendResult, Written, decide, is_out_of_order};

/// How often a small request is repeated after a 413, before it is divided.
const SMALL_ATTEMPTS: u32 = 6;

/// What a receiver reports about a request that is not sent again. The fate of the samples that are
/// neither written nor refused is unknown.
struct Outcome {
    written: u32,
    refused: u32,
    cause: Cause,
}

impl Outcome {
    /// That of a partial success of OTLP, which does not say which points it means.
    fn of_partial(result: &SendResult, payload: &Payload) -> Option<Self> {
        let points = payload.otlp.as_ref()?;
        let (rejected, message) = partial_success(result.text())?;
        let known = known_error(400, message);
        // A count of 0 should be a warning, but older versions of Mimir give no other.
        if let Some(known) = known.filter(|_| rejected == 0 && !is_about_exemplar(message)) {
            return Some(Self {
                written: 0,
                refused: known.refused(message).0.min(payload.samples()),
                cause: known.cause,
            });
        }
        let mut samples = points.samples.clone();
        samples.sort_unstable();
        Some(Self {
            written: samples.iter().rev().skip(rejected).sum(),
            refused: samples.iter().take(rejected).sum(),
            cause: known.map_or(Cause::NotWritten, |known| known.cause),
        })
    }

    fn of(result: &SendResult, payload: &Payload) -> Self {
        let samples = payload.samples();
        let (code, text) = (result.status().unwrap_or(0), result.text());
        let known = known_error(code, text).filter(|known| known.stored == Stored::TheRest);
        // With an error, Cortex's headers count nothing, whatever it has stored.
        let is_true = |written: &Written| known.is_none() || written.samples_up_to(1) > 0;
        let headers = result
            .written()
            .filter(|written| is_true(written) && !result.is_deduplicated());
        let unwritten = headers.map_or(0, |written| samples - written.samples_up_to(samples));
        let (cause, (refused, is_exact)) = match known {
            // Mimir fills in the headers before it checks the samples, so they are an upper limit.
            Some(known) => (known.cause, known.refused(text)),
            None if code / 100 == 2 => (Cause::NotWritten, (0, true)),
            // At least one sample was refused, even if the headers count all as written.
            None => (Cause::Refused, (1, headers.is_some())),
        };
        // An error text counts series, and those of merged records have several samples.
        let is_exact = is_exact && !(known.is_some() && payload.is_merged);
        let refused = refused.max(unwritten).min(samples);
        Self {
            written: if is_exact { samples - refused } else { 0 },
            refused,
            cause,
        }
    }
}

/// Whether the receiver could read a request's form.
enum Reading {
    Read,
    Unsupported,
    Unknown,
}

/// Whether the receiver has looked at the samples, and stored them or said what is wrong with them.
fn is_judgement(action: Action) -> bool {
    matches!(
        action,
        Action::Done | Action::PartlyStored | Action::OutOfOrder
    )
}

impl Sender {
    /// Handles the response to request `id`. Ignores an unknown `id`.
    pub(crate) fn on_result(
        &mut self,
        id: RequestId,
        result: &SendResult,
        elapsed_us: u64,
        now: Now,
    ) {
        let class = match result {
            SendResult::Status { code, .. } => usize::from(code / 100).min(5),
            _ => 0,
        };
        if let Some(families) = self.flow.metadata_requests.end(id) {
            self.stats.requests[class] += 1;
            match class {
                2 => self.stats.metadata_sent += u64::from(families),
                _ => self.stats.metadata_failed += u64::from(families),
            }
            return;
        }
        if self.flow.trials.in_flight() == Some(id) {
            self.stats.requests[class] += 1;
            return self.on_trial_result(result, now);
        }
        let Some(sequence) = self.flow.window.find(id) else {
            return;
        };
        self.stats.requests[class] += 1;
        self.with_size_of(sequence, |sender| {
            sender.on_batch_result(sequence, id, result, elapsed_us, now)
        });
    }

    fn on_batch_result(
        &mut self,
        sequence: u64,
        id: RequestId,
        result: &SendResult,
        elapsed_us: u64,
        now: Now,
    ) {
        let batch = self.flow.window.get_mut(sequence);
        (batch.state, batch.earliest_retry_ms) = (State::Due(now.monotonic_ms), None);
        self.flow.alone.take_if(|alone| *alone == sequence);
        batch.elapsed_ms = elapsed_us / 1_000;
        if matches!(result.status(), Some(400..=499)) && batch.payloads[0].repeat == Repeat::No {
            batch.accepted_again.clear();
        }
        let asked_after = match batch.question.take() {
            Some((Question::Form(_), failure)) => Some(failure),
            Some((question, failure)) => {
                return self.on_question_result((sequence, id.0), question, result, &failure, now);
            }
            None => None,
        };
        self.stats.latency.record(elapsed_us);
        let is_unexplained = result.status().is_some() && !is_judgement(self.action(result));
        let payload = &mut self.flow.window.get_mut(sequence).payloads[0];
        payload.may_be_superseded |=
            is_unexplained && result.written().is_none() && payload.has_a_target_twice();
        let message = self.form().message;
        let reading = self.negotiate(sequence, result, now);
        self.note_fallback(message, asked_after.as_ref().unwrap_or(result));
        if self.drop_too_old(sequence, result, now) {
            return;
        }
        // If the form that failed has been given up meanwhile, the failure says nothing more.
        let is_plain = self.flow.window.get(sequence).form == self.negotiation.plain();
        match (reading, asked_after.filter(|_| !is_plain)) {
            (Reading::Read, _) => self.act(sequence, id, result, now),
            // A success that has ignored the body must not count as one.
            (Reading::Unsupported, _)
                if message == Message::V2 && self.action(result) == Action::Done => {}
            // It is still open whether the samples or their form were refused.
            (_, Some(failure))
                if message == Message::V2
                    && self.action(&failure) == Action::Refused
                    && matches!(
                        self.action(result),
                        Action::Retry { .. } | Action::ConfigFault
                    )
                    && !matches!(result.status(), Some(406 | 415)) =>
            {
                self.flow.window.get_mut(sequence).payloads[0].has_tried_other_form = false;
                self.act(sequence, id, result, now)
            }
            // A 2.0 that only gets errors hides what the receiver says of the samples.
            (_, Some(_))
                if message == Message::V2
                    && (!self.negotiation.has_worked() || self.flow.is_stalled())
                    && !matches!(result.status(), Some(406 | 415)) =>
            {
                self.act(sequence, id, result, now)
            }
            (_, Some(failure)) => {
                self.flow.window.get_mut(sequence).form = self.negotiation.plain();
                self.act(sequence, id, &failure, now)
            }
            (Reading::Unsupported, None) => {}
            (Reading::Unknown, None) if self.try_other_form(sequence, result, now) => {}
            (Reading::Unknown, None) => self.act(sequence, id, result, now),
        }
    }

    /// Tells the operator if this failure has ended the use of 2.0.
    pub(super) fn note_fallback(&mut self, before: Message, failure: &SendResult) {
        if (before, self.form().message) == (Message::V2, Message::V1) {
            self.flow.reports.note_fallback(failure);
        }
    }

    /// What a response calls for.
    pub(super) fn action(&self, result: &SendResult) -> Action {
        match decide(result, self.endpoint.queue.retry_on_http_429) {
            Action::Refused | Action::OutOfOrder
                if self.flow.trials.has_stored_the_rest(result) =>
            {
                Action::PartlyStored
            }
            action => action,
        }
    }

    /// Learns from a response whether the receiver reads the form of the batch's latest attempt.
    fn negotiate(&mut self, sequence: u64, result: &SendResult, now: Now) -> Reading {
        let (action, now_ms) = (self.action(result), now.monotonic_ms);
        let batch = self.flow.window.get_mut(sequence);
        if self.negotiation.is_unsupported(batch.form, result, now_ms) {
            batch.payloads[0].may_have_arrived |= action == Action::Done;
            return Reading::Unsupported;
        }
        batch.payloads[0].may_have_arrived |= result.is_unclear();
        // Another error in the fallback shows that the form was at fault. 2.0 is not given up for
        // that once it has worked, because 1.0 cannot carry everything.
        let has_got_further = batch.failure.is_some_and(|(form, status)| {
            let is_cheap = form.message == Message::V1 || !self.negotiation.has_worked();
            is_cheap
                && form == self.negotiation.form()
                && self.negotiation.is_fallback(batch.form)
                && form != batch.form
                && status != result.status()
        });
        if is_judgement(action)
            || (self.negotiation.is_fallback(batch.form) && self.flow.ages.explains(result, now))
            || (action == Action::Refused && (result.written().is_some() || has_got_further))
        {
            self.negotiation
                .was_read(batch.form, batch.failure.take(), now_ms);
            return Reading::Read;
        }
        // If all of a queue's series are deferred, none can pass to show that 2.0 is not read.
        if has_got_further
            && batch.kind == Kind::Deferred
            && let Some((form, Some(400))) = batch.failure
        {
            self.negotiation
                .was_read(batch.form, Some((form, None)), now_ms);
        }
        batch.failure = Some((batch.form, result.status()));
        Reading::Unknown
    }

    /// Acts on a response that was not caused by the request's form, as far as is known.
    fn act(&mut self, sequence: u64, id: RequestId, result: &SendResult, now: Now) {
        let (action, is_stalled) = (self.action(result), self.flow.is_stalled());
        match self.flow.window.get(sequence).kind {
            Kind::Deferred if action != Action::Done && !is_stalled => {
                self.flow.reports.note_complaint(result, now)
            }
            _ => self.flow.reports.note_answer(result, now),
        }
        if is_judgement(action) {
            self.note_passed(sequence, id.0, now);
            self.flow.evidence.note_samples_taken(id.0);
            self.stats.has_come_too_late |= is_out_of_order(result.text());
            let batch = self.flow.window.get(sequence);
            (self.flow.size).accepted(batch.payloads[0].series, batch.elapsed_ms, now.monotonic_ms);
            self.flow.is_slow = batch.elapsed_ms >= SLOW_MS;
            if batch.attempt > 0 {
                self.shorten_backoffs(now);
            }
            self.flow.note_progress(now);
        }
        match action {
            Action::Done | Action::PartlyStored => {
                self.stats.requests_partly_stored += u64::from(action == Action::PartlyStored);
                self.acknowledged(sequence, result, now);
                if !self.flow.is_retrying() {
                    self.flow.reports.note_recovered();
                }
            }
            Action::ConfigFault | Action::RateLimited if self.try_plain_size(sequence, now) => {}
            Action::Retry { .. } | Action::ConfigFault
                if self.may_defer && self.defer(sequence, result, now) => {}
            Action::Retry { .. } => self.retry_aloud(sequence, result, now),
            Action::ConfigFault => {
                self.retry(sequence, result, now);
                self.stats.config_faults += 1;
                self.flow.reports.note_config_fault(result);
            }
            Action::RateLimited => self.give_up(sequence, Cause::RateLimited, result, now),
            Action::TooLarge => self.too_large(sequence, result, now),
            Action::OutOfOrder if self.probe_age(sequence, result, now) => {}
            Action::OutOfOrder => {
                let batch = self.flow.window.get_mut(sequence);
                batch.payloads[0].history.note_explained(id.0);
                self.out_of_order(sequence, result, now);
            }
            Action::Refused
                if !self.flow.evidence.is_proven(result) && self.try_plain_size(sequence, now) =>
            {
                self.flow.window.get_mut(sequence).payloads[0].note_refused(result);
            }
            Action::Refused if self.probe_age(sequence, result, now) => {}
            Action::Refused => self.refused(sequence, Cause::Refused, result, now),
        }
    }

    /// Like `retry`, and tells the operator.
    pub(super) fn retry_aloud(&mut self, sequence: u64, result: &SendResult, now: Now) {
        self.retry(sequence, result, now);
        self.flow.reports.note_retry(result, now);
    }

    /// Drops all remaining payloads of a batch and counts their samples under `cause`.
    pub(super) fn drop_batch(&mut self, sequence: u64, cause: Cause) {
        let batch = self.flow.window.get_mut(sequence);
        let samples: u64 = batch
            .payloads
            .drain(..)
            .map(|payload| u64::from(payload.samples()))
            .sum();
        self.stats.drop_samples(cause, samples);
        self.flow.window.finish(sequence);
    }

    /// Handles a response which says that the receiver has stored the valid samples of the batch's
    /// first request body.
    fn acknowledged(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let is_accepted = matches!(result.status(), Some(200..=299));
        let newest = self.flow.window.get(sequence).timestamp_ms_newest;
        let payload = self.take_payload(sequence);
        let samples = payload.samples();
        self.taken(&payload);
        if result.is_deduplicated() {
            self.stats.deduplicated += u64::from(samples);
        }
        let partial = Outcome::of_partial(result, &payload);
        if let Some(partial) = &partial {
            self.stats.requests_partly_stored += u64::from(partial.refused > 0);
            self.flow.reports.note_complaint(result, now);
            if partial.refused == 0 {
                self.flow.reports.note_unwritten(0, samples, result, now);
            }
        }
        if is_accepted {
            self.accepted(sequence, &payload, now);
        } else {
            self.flow.trials.note_partly_stored(&payload, result, now);
        }
        if let Some(test) = payload.test.filter(|_| is_accepted) {
            self.test_accepted(sequence, test);
        }
        let outcome = partial.unwrap_or_else(|| Outcome::of(result, &payload));
        self.stats.samples_sent += u64::from(outcome.written);
        let highest = &mut self.stats.timestamp_ms_highest_sent;
        *highest = (*highest).max(newest);
        let rest = samples - outcome.written;
        if rest > 0 && self.has_arrived_before(&payload, result) {
            let unsent = self.unsent(&payload, result);
            // The receiver has written the newest samples, if any.
            let unsent = unsent.saturating_sub(outcome.written);
            self.stats.samples_resent += u64::from(rest - unsent);
            self.stats.drop_samples(outcome.cause, unsent.into());
        } else if rest > 0 {
            let unknown = rest - outcome.refused;
            self.stats
                .drop_samples(outcome.cause, outcome.refused.into());
            self.stats.drop_samples(Cause::BudgetSpent, unknown.into());
            self.flow
                .reports
                .note_unwritten(outcome.refused, samples, result, now);
        }
        self.end_payload(sequence);
    }

    pub(super) fn take_payload(&mut self, sequence: u64) -> Payload {
        let batch = self.flow.window.get_mut(sequence);
        batch.begin_payload();
        batch
            .payloads
            .pop_front()
            .expect("BUG: an unfinished batch has no payload")
    }

    pub(super) fn end_payload(&mut self, sequence: u64) {
        if self.flow.window.get(sequence).payloads.is_empty() {
            self.flow.window.finish(sequence);
        }
    }

    /// Puts the parts of a split payload at the front of the batch, in the given order.
    pub(super) fn put_parts(&mut self, sequence: u64, parts: [Option<Payload>; 2]) {
        let batch = self.flow.window.get_mut(sequence);
        if let [Some(first), Some(second)] = &parts {
            batch.is_uneven |= first.overtakes(second);
        }
        for part in parts.into_iter().rev().flatten() {
            batch.payloads.push_front(part);
        }
    }

    /// Splits the batch's first payload by `are_first`. Returns whether that made two parts.
    pub(super) fn split_first(&mut self, sequence: u64, are_first: &[bool]) -> bool {
        let parts = self
            .take_payload(sequence)
            .divide(&mut self.compressor, are_first);
        let has_two = parts.iter().all(Option::is_some);
        self.put_parts(sequence, parts);
        has_two
    }

    /// Drops the samples of the batch's first request body.
    pub(super) fn give_up(&mut self, sequence: u64, cause: Cause, result: &SendResult, now: Now) {
        let payload = self.take_payload(sequence);
        self.report_refused(&payload, cause, result, now);
        self.end_payload(sequence);
    }

    /// Counts a payload as dropped, and names one of its series in a rate-limited log message.
    pub(super) fn report_refused(
        &mut self,
        payload: &Payload,
        cause: Cause,
        result: &SendResult,
        now: Now,
    ) {
        self.report_dropped(cause, payload.samples(), now, || {
            let series = labels_text(&payload.first_labels(), SHOWN_BYTES_MAX);
            (series, answer_text(result))
        });
    }

    /// Counts dropped samples, and gives a notice unless there was one for `cause` lately.
    /// `describe` returns one of their series and the reason.
    pub(crate) fn report_dropped(
        &mut self,
        cause: Cause,
        samples: u32,
        now: Now,
        describe: impl FnOnce() -> (String, String),
    ) {
        self.stats.drop_samples(cause, samples.into());
        self.flow
            .reports
            .note_dropped(cause.group(), samples, now, describe);
    }

    /// Handles a 413. The payload is cut to the new limit when it is sent again.
    fn too_large(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let batch = self.flow.window.get_mut(sequence);
        let samples = batch.payloads[0].series;
        if samples == 1 {
            return self.refused(sequence, Cause::TooLarge, result, now);
        }
        // This is rather a limit on the rate, which ever smaller requests would keep exhausted.
        let has_progress = self.flow.progress_ms.is_some();
        if samples <= SAMPLES_MIN
            && batch.payloads[0].raw_len <= SMALL_BYTES
            && has_progress
            && batch.attempt < SMALL_ATTEMPTS
        {
            return self.retry_aloud(sequence, result, now);
        }
        batch.halvings += u32::from(samples <= self.flow.size.plain());
        batch.payloads[0].is_plain |= batch.halvings > 1;
        // Each step leaves a small request behind, so a 413 that every request gets takes few.
        let parts = if batch.halvings > 2 { 8 } else { 2 };
        let before = self.flow.size.samples();
        self.flow
            .size
            .too_large((samples, parts), batch.elapsed_ms, now.monotonic_ms);
        self.stats.batch_halvings += u64::from(self.flow.size.samples() < before);
    }
}
