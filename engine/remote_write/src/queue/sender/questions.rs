//! Makes the requests that a batch sends instead of its samples, and passes their responses on.

use super::Sender;
use super::window::{Question, State};
use crate::compress::request::{Form, Message};
use crate::compress::v2::rewrite::as_second_version;
use crate::encode::canary;
use crate::otlp;
use crate::queue::Now;
use crate::queue::fronts::TRY_MS;
use crate::queue::retry::{Action, SendResult};
use bytes::Bytes;

/// For this long, only a sample that passes shows that failures are no outage. Later an empty
/// request will do, because a receiver may never take the canary, and deferring loses nothing.
const OUTAGE_MS: u64 = 5 * 60_000;
/// A question is repeated this often at once if it gets an error that may be chance.
const REPEATS_MAX: u32 = 2;

impl Sender {
    /// Has the batch's next request ask about this `failure`.
    pub(super) fn ask(&mut self, sequence: u64, question: Question, failure: &SendResult) {
        self.flow.window.get_mut(sequence).question = Some((question, failure.clone()));
        if matches!(question, Question::Age(_)) {
            // The other batches are about as old, and would only take its turns.
            self.flow.alone = Some(sequence);
        }
    }

    /// The body of a question, its form and its number of samples.
    pub(super) fn encode_question(
        &mut self,
        sequence: u64,
        question: Question,
        now: Now,
    ) -> (Bytes, Form, u32) {
        let (batch, compressor) = (self.flow.window.get(sequence), &mut self.compressor);
        let (payload, mut form) = (&batch.payloads[0], batch.form);
        let (timestamp_ms, unit_s) = match question {
            Question::Form(form) => {
                // The payload itself keeps what only 2.0 can carry.
                let mut copy = payload.clone();
                copy.transform(form, compressor);
                return (copy.body, form, copy.series);
            }
            Question::Empty if payload.otlp.is_some() => return (Bytes::new(), form, 0),
            Question::Empty => return (compressor.compress(&[], form.compression), form, 0),
            Question::Age(probe) => (probe.timestamp_ms, 1),
            Question::AnySample => (payload.timestamp_ms, 1),
            Question::Canary(timestamp_ms) => (timestamp_ms, 60),
            Question::Try(timestamp_ms) => {
                form = self.negotiation.plain();
                (timestamp_ms, 60)
            }
        };
        let age_s = (now.unix_ms - timestamp_ms) / 1_000 / unit_s * unit_s;
        let (refused, age) = (
            payload.first_labels(),
            (age_s > 0).then(|| format!("{age_s}s")),
        );
        let mut labels = canary::labels(&refused, age.as_deref(), &self.endpoint);
        if question == Question::AnySample {
            labels.retain(|(name, _)| canary::is_of_no_target(name, &self.endpoint));
        }
        let raw = canary::request(&labels, timestamp_ms);
        let body = match form.message {
            _ if payload.otlp.is_some() => {
                payload.compress(&otlp::request::marker(&labels, timestamp_ms), compressor)
            }
            Message::V1 => compressor.compress_message(&raw, form),
            Message::V2 => compressor.compress_message(&as_second_version(&raw), form),
        };
        (body, form, 1)
    }

    /// Handles the response to request `id`, which has asked about `failure`.
    pub(super) fn on_question_result(
        &mut self,
        (sequence, id): (u64, u64),
        question: Question,
        result: &SendResult,
        failure: &SendResult,
        now: Now,
    ) {
        let [has_failed, had_failed] = [result, failure]
            .map(|one| matches!(self.action(one), Action::Retry { .. } | Action::ConfigFault));
        let may_be_chance = matches!(result.status(), Some(500..))
            && result.status() != failure.status()
            && result.retry_after_ms().is_none();
        if !had_failed && self.has_taken_canary(result) {
            let form = self.flow.window.get(sequence).form;
            self.negotiation.note_question_taken(form);
        }
        let batch = self.flow.window.get_mut(sequence);
        let repeats = std::mem::take(&mut batch.repeats);
        match question {
            Question::Try(timestamp_ms) => self.on_try_result(sequence, timestamp_ms, result, now),
            // A receiver that cannot decode 2.0 may fail even without samples.
            Question::Empty
                if batch.form.message == Message::V2 && result.status() == Some(500) =>
            {
                // Without a status, this gives 2.0 up only for a while.
                (batch.form.message, batch.failure) = (Message::V1, Some((batch.form, None)));
                self.ask(sequence, question, failure);
            }
            _ if may_be_chance && repeats < REPEATS_MAX => {
                batch.repeats = repeats + 1;
                self.ask(sequence, question, failure);
            }
            Question::Age(probe) => {
                self.on_probe_result((sequence, id), probe, result, failure, now)
            }
            // It has only asked whether every request fails.
            _ if had_failed && has_failed => self.retry(sequence, result, now),
            _ if had_failed => {
                let is_new = |(at_ms, _): &(u64, u64)| now.monotonic_ms < at_ms + OUTAGE_MS;
                let may_be_outage =
                    question == Question::Empty && batch.failures.first.values().all(is_new);
                if batch.form.message != self.negotiation.form().message {
                    self.negotiation
                        .was_read(batch.form, batch.failure.take(), now.monotonic_ms);
                    self.note_fallback(Message::V2, failure);
                }
                match may_be_outage {
                    true => self.ask(sequence, Question::AnySample, failure),
                    false => self.flow.trouble.note_answered(id),
                }
            }
            _ => self.on_stand_in_result((sequence, id), question, result, failure, now),
        }
    }

    fn on_try_result(&mut self, sequence: u64, timestamp_ms: i64, result: &SendResult, now: Now) {
        if self.has_taken_canary(result) {
            self.flow.tries.taken_ms = timestamp_ms;
        } else if !matches!(result.status(), None | Some(429 | 502..=504)) {
            // The receiver may never take a canary.
            self.flow.tries.needs_record = true;
            return;
        }
        self.flow.window.get_mut(sequence).state = State::Due(now.monotonic_ms + TRY_MS);
    }
}
