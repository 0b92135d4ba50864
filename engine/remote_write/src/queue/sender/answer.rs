//! Handles the response to a request by acknowledging, retrying, splitting or dropping its batch.
//!
//! `retry::decide` says what a response means, `search` finds the series that were refused, and
//! `arrival` those that were refused for coming twice.

use super::Sender;
use super::negotiation::Verdict;
use super::reports::{SHOWN_BYTES_MAX, answer_text};
use super::window::{Kind, RequestId, State};
use crate::encode::wire::labels_text;
use crate::queue::Now;
use crate::queue::batch::Payload;
use crate::queue::receivers::{Stored, known_error};
use crate::queue::retry::{Action, CONFIG_FAULT_PAUSE_MS, SendResult, decide};
use crate::queue::stats::DropCause;

/// The longest pause before retrying after a failure to connect to the receiver.
const UNREACHED_PAUSE_MS: u64 = 2_000;

/// What a receiver reports about a request that is not sent again. The fate of the samples that are
/// neither written nor refused is unknown.
struct Outcome {
    written: u32,
    refused: u32,
    cause: DropCause,
}

impl Outcome {
    fn of(result: &SendResult, payload: &Payload) -> Self {
        let samples = payload.series;
        let (code, text, headers) = match result {
            SendResult::Status {
                code,
                reason,
                written,
                ..
            } => (*code, reason.as_str(), *written),
            _ => (0, "", None),
        };
        let unwritten = headers.map_or(0, |written| samples - written.samples_up_to(samples));
        let known = known_error(code, text).filter(|known| known.stored == Stored::TheRest);
        let (cause, (refused, is_exact)) = match known {
            // Mimir fills in the headers before it checks the samples, so they are an upper limit.
            Some(known) => (known.cause, known.refused(text)),
            None if code / 100 == 2 => (DropCause::NotWritten, (0, true)),
            // At least one sample was refused, even if the headers count all as written.
            None => (DropCause::Refused, (1, headers.is_some())),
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
        if let Some(families) = self.lane.metadata_requests.end(id) {
            self.stats.requests[class] += 1;
            match class {
                2 => self.stats.metadata_sent += u64::from(families),
                _ => self.stats.metadata_failed += u64::from(families),
            }
            return;
        }
        if self.lane.trials.in_flight() == Some(id) {
            self.stats.requests[class] += 1;
            return self.on_trial_result(result, now);
        }
        let Some(sequence) = self.lane.window.find(id) else {
            return;
        };
        self.stats.requests[class] += 1;
        self.stats.latency.record(elapsed_us);
        self.lane.reports.note_answer(result, now);
        let batch = self.lane.window.get_mut(sequence);
        (batch.state, batch.earliest_retry_ms) = (State::Due(now.monotonic_ms), None);
        match self.negotiation.answered(batch.payloads[0].form, result) {
            Verdict::Content => {}
            Verdict::TryOtherForm => {
                batch.payloads[0].may_have_arrived |= class == 5;
                return;
            }
            Verdict::FallBackToV1 => {
                // A 2xx response without the `X-Prometheus-Remote-Write-*-Written` headers causes
                // the fallback to 1.0, but the receiver may still have stored the samples.
                batch.payloads[0].may_have_arrived |= class == 2;
                self.lane.reports.note_fallback(result);
                return;
            }
        }
        let action = match decide(result, self.endpoint.queue.retry_on_http_429) {
            Action::Refused | Action::OutOfOrder
                if self.lane.trials.has_stored_the_rest(result) =>
            {
                Action::PartlyStored
            }
            action => action,
        };
        match action {
            Action::Done => {
                if self.lane.window.get(sequence).attempt > 0 {
                    self.shorten_backoffs();
                }
                self.acknowledged(sequence, result, now);
                self.lane.reports.note_accepted();
            }
            Action::PartlyStored => {
                self.stats.requests_partly_stored += 1;
                self.acknowledged(sequence, result, now);
            }
            Action::Retry { retry_after_ms } => {
                let is_limited = matches!(result, SendResult::Status { code: 429, .. });
                if is_limited && self.is_limit_of_series(sequence, now) {
                    return self.refused(sequence, DropCause::SeriesLimit, result, now);
                }
                let batch = self.lane.window.get_mut(sequence);
                batch.attempt += 1;
                batch.limited_since_ms = batch.limited_since_ms.filter(|_| is_limited);
                // Only a 429 or a failed connection proves that nothing was stored.
                batch.payloads[0].may_have_arrived |=
                    !is_limited && !matches!(result, SendResult::Unreached(_));
                let mut pause_ms = batch.backoff.pause_ms(retry_after_ms);
                if matches!(result, SendResult::Unreached(_)) {
                    // Connection attempts put no load on a receiver that is down, so retry often to
                    // notice its return quickly.
                    let max_ms = UNREACHED_PAUSE_MS.max(self.endpoint.queue.backoff_min_ms);
                    pause_ms = pause_ms.min(max_ms);
                }
                batch.state = State::Due(now.monotonic_ms + pause_ms);
                batch.earliest_retry_ms = (!is_limited && retry_after_ms.is_none())
                    .then_some(now.monotonic_ms + self.endpoint.queue.backoff_min_ms);
                if retry_after_ms.is_some() {
                    self.lane.pause(now.monotonic_ms + pause_ms);
                }
                self.lane.reports.note_retry(result, now);
            }
            Action::ConfigFault => {
                let due_ms = now.monotonic_ms + CONFIG_FAULT_PAUSE_MS;
                let batch = self.lane.window.get_mut(sequence);
                batch.attempt += 1;
                batch.state = State::Due(due_ms);
                self.lane.pause(due_ms);
                self.stats.config_faults += 1;
                self.lane.reports.note_config_fault(result);
            }
            Action::TooLarge => self.too_large(sequence, result, now),
            Action::OutOfOrder => self.out_of_order(sequence, result, now),
            Action::Refused => self.refused(sequence, DropCause::Refused, result, now),
            Action::RateLimited => {
                self.give_up(sequence, DropCause::RateLimited, result, now);
            }
        }
    }

    /// Cuts to `min_backoff` the pauses of batches that failed in an outage which is over. Each
    /// would otherwise hold back its targets and the cursor for up to `max_backoff`.
    fn shorten_backoffs(&mut self) {
        for sequence in self.lane.window.active().to_vec() {
            let batch = self.lane.window.get_mut(sequence);
            if let State::Due(due_ms) = &mut batch.state
                && let Some(earliest_ms) = batch.earliest_retry_ms
            {
                *due_ms = earliest_ms.min(*due_ms);
            }
        }
    }

    /// Drops all remaining payloads of a batch and counts their samples under `cause`.
    pub(super) fn drop_batch(&mut self, sequence: u64, cause: DropCause) {
        let batch = self.lane.window.get_mut(sequence);
        let samples: u64 = batch
            .payloads
            .drain(..)
            .map(|payload| u64::from(payload.series))
            .sum();
        self.stats.drop_samples(cause, samples);
        self.lane.window.finish(sequence);
    }

    /// Handles a response which says that the receiver has stored the valid samples of the batch's
    /// first request body.
    fn acknowledged(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let is_accepted = matches!(
            result,
            SendResult::Status {
                code: 200..=299,
                ..
            }
        );
        let newest = self.lane.window.get(sequence).timestamp_ms_newest;
        let is_probe = self.lane.window.get(sequence).kind == Kind::Probe;
        let payload = self.take_payload(sequence);
        self.taken(&payload, is_probe, now);
        if is_accepted {
            self.accepted(sequence, &payload, now);
        } else {
            self.lane.trials.note_partly_stored(&payload, result, now);
        }
        if let Some(test) = payload.test.filter(|_| is_accepted) {
            self.test_accepted(sequence, test);
        }
        let outcome = Outcome::of(result, &payload);
        self.stats.samples_sent += u64::from(outcome.written);
        let highest = &mut self.stats.timestamp_ms_highest_sent;
        *highest = (*highest).max(newest);
        let rest = payload.series - outcome.written;
        if rest > 0 && self.has_arrived_before(&payload, result) {
            let unsent = self.unsent_and_too_old(&payload, result);
            // The receiver has written the newest samples, if any.
            let unsent = unsent.saturating_sub(outcome.written);
            self.stats.samples_resent += u64::from(rest - unsent);
            self.stats.drop_samples(outcome.cause, unsent.into());
        } else if rest > 0 {
            let unknown = rest - outcome.refused;
            self.stats
                .drop_samples(outcome.cause, outcome.refused.into());
            self.stats
                .drop_samples(DropCause::BudgetSpent, unknown.into());
            self.lane
                .reports
                .note_unwritten(outcome.refused, payload.series, result, now);
        }
        self.end_payload(sequence);
    }

    pub(super) fn take_payload(&mut self, sequence: u64) -> Payload {
        let batch = self.lane.window.get_mut(sequence);
        batch.begin_payload();
        batch
            .payloads
            .pop_front()
            .expect("BUG: an unfinished batch has no payload")
    }

    pub(super) fn end_payload(&mut self, sequence: u64) {
        if self.lane.window.get(sequence).payloads.is_empty() {
            self.lane.window.finish(sequence);
        }
    }

    /// Puts the parts of a split payload at the front of the batch, in the given order.
    pub(super) fn put_parts(&mut self, sequence: u64, parts: [Option<Payload>; 2]) {
        let payloads = &mut self.lane.window.get_mut(sequence).payloads;
        for part in parts.into_iter().rev().flatten() {
            payloads.push_front(part);
        }
    }

    /// Drops the samples of the batch's first request body. Reports that in a rate-limited log
    /// message that names one of their series.
    pub(super) fn give_up(
        &mut self,
        sequence: u64,
        cause: DropCause,
        result: &SendResult,
        now: Now,
    ) {
        let payload = self.take_payload(sequence);
        self.report_dropped(cause, payload.series, now, || {
            let series = labels_text(&payload.first_labels(), SHOWN_BYTES_MAX);
            (series, answer_text(result))
        });
        self.end_payload(sequence);
    }

    /// Counts dropped samples, and gives a notice unless there was one for `cause` lately.
    /// `describe` returns one of their series and the reason.
    pub(crate) fn report_dropped(
        &mut self,
        cause: DropCause,
        samples: u32,
        now: Now,
        describe: impl FnOnce() -> (String, String),
    ) {
        self.stats.drop_samples(cause, samples.into());
        self.lane
            .reports
            .note_dropped(cause, samples, now, describe);
    }

    fn too_large(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let payload = &self.lane.window.get(sequence).payloads[0];
        let (series, bytes) = (payload.series, payload.body.len());
        if self.lane.size.refused(series, bytes, now.monotonic_ms) {
            self.stats.batch_halvings += 1;
        }
        if series == 1 {
            return self.single_is_too_large(sequence, result, now);
        }
        let payload = self.take_payload(sequence);
        let parts = payload.halve(&mut self.compressor);
        self.put_parts(sequence, parts);
    }
}
