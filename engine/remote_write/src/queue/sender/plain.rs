//! The first rule of sending: without progress, become plain.
//!
//! Large requests, zstd and leaving out refused series are guesses about the receiver, and each can
//! be why a request fails, whatever the response says. So a request that keeps failing is sent as
//! Prometheus would send it, then ever smaller, and now and then in the endpoint's other form.
//! `post` follows the number of attempts with fewer requests at once, a new connection and a new
//! token. `size` and `negotiation` work up again.

use super::Sender;
use super::window::{Kind, Question, State};
use crate::compress::request::{Form, Message};
use crate::compress::v2::rewrite::fit_first_version;
use crate::queue::Now;
use crate::queue::retry::{Action, CONFIG_FAULT_PAUSE_MS, SendResult};

/// A request becomes plain at its second failure, or at the first if that costs this much time.
const COSTLY_MS: u64 = 3_000;
/// A request that takes this long shows a slow link, on which only so many samples try a guess.
pub(super) const SLOW_MS: u64 = 1_500;
const GUESS_SAMPLES: u32 = 10;
/// A plain request is made smaller each time that it has failed for this long.
const SHRINK_MS: u64 = 5_000;
/// An outage that is shorter than this may be a rate limit.
const BRIEF_MS: u64 = 1_000;
/// After this long without progress, what was learned of the receiver is doubted.
const STALL_MS: u64 = 10_000;
/// Within this time another scrape usually brings a witness.
const NEXT_SCRAPE_MS: u64 = 75_000;
/// For this long, a 401 or the like may be a passing fault.
const PASSING_FAULT_MS: u64 = 5 * 60_000;
/// The longest pause after a failure to connect, which puts no load on a receiver that is down.
const UNREACHED_PAUSE_MS: u64 = 2_000;
/// The most batches that are read during an outage, and the most retries in each `max_backoff`.
pub(super) const BATCHES_IN_OUTAGE_MAX: usize = 4;

/// The time since a request failed, if the receiver has neither stored nor judged a sample since.
#[derive(Debug)]
pub(super) struct Outage {
    since_ms: u64,
    /// Whether it has lasted for `STALL_MS`.
    is_stall: bool,
    /// When the other form was last tried, or else `since_ms`.
    other_form_ms: u64,
    /// The time of the latest retry that was scheduled.
    retry_ms: u64,
    /// When the canary may next be sent.
    canary_ms: u64,
}

impl Outage {
    pub(super) fn is_stall(&self) -> bool {
        self.is_stall
    }

    pub(super) fn allows_canary(&self, is_urgent: bool, now: Now) -> bool {
        now.monotonic_ms >= self.canary_ms
            && (is_urgent || now.monotonic_ms >= self.since_ms + NEXT_SCRAPE_MS)
    }

    pub(super) fn postpone_canary(&mut self, now: Now) {
        self.canary_ms = now.monotonic_ms + now.monotonic_ms.saturating_sub(self.since_ms) / 2;
    }
}

impl Sender {
    /// Has the batch's first payload sent again at once in another form, if its form may be why it
    /// has failed. Returns whether it did.
    pub(super) fn try_other_form(&mut self, sequence: u64, result: &SendResult, now: Now) -> bool {
        let (action, negotiation) = (self.action(result), &self.negotiation);
        let batch = self.flow.window.get_mut(sequence);
        let payload = &mut batch.payloads[0];
        let is_refused = match action {
            Action::Retry {
                retry_after_ms: None,
            } => result.status() == Some(500),
            Action::TooLarge => {
                let is_small = payload.series <= self.flow.size.plain();
                payload.series == 1 || (is_small && negotiation.is_guess(batch.form))
            }
            Action::Refused | Action::ConfigFault => true,
            _ => return false,
        };
        if batch.form != negotiation.plain() {
            if action == Action::Refused && negotiation.has_worked() {
                payload.note_refused(result);
            }
            payload.is_plain |= is_refused;
            let is_too_large = negotiation.has_worked() && self.flow.size.is_risky(payload.series);
            return is_refused && !is_too_large;
        }
        let (Some(other), Some(status), None) =
            (negotiation.other(), result.status(), result.written())
        else {
            return false;
        };
        let is_likely = match (batch.form.message, status) {
            (_, 415) | (Message::V2, 400 | 406) => {
                !payload.has_tried_other_form || negotiation.is_doubted()
            }
            // No other request may be left to show that 2.0 has stopped working.
            (Message::V2, 500)
                if batch.kind == Kind::Deferred && self.flow.retries.do_all_fail() =>
            {
                true
            }
            (Message::V2, 500) => {
                batch.attempt == 0 && (!negotiation.has_worked() || negotiation.is_doubted())
            }
            (Message::V2, _) => action == Action::Refused && negotiation.is_doubted(),
            _ => false,
        };
        // An ordinary outage is a reason only to try what Prometheus would send.
        let is_possible = other.message == Message::V2
            || matches!(status, 400 | 415)
            || (batch.form.message == Message::V2 && matches!(status, 406 | 422 | 500));
        let outage = self.flow.outage.as_mut().filter(|_| is_possible);
        match outage.filter(|outage| now.monotonic_ms >= outage.other_form_ms + STALL_MS) {
            Some(outage) => outage.other_form_ms = now.monotonic_ms,
            None if is_likely => {}
            None => return false,
        }
        self.ask_in_form(sequence, other, result)
    }

    /// Keeps a wrong guess of the compression from wasting a slow link: only one request tries it,
    /// with few samples.
    pub(super) fn limit_guess(&mut self, sequence: u64) {
        let (flow, negotiation) = (&mut *self.flow, &self.negotiation);
        let payload = &flow.window.get(sequence).payloads[0];
        if !flow.is_slow || payload.is_plain || !negotiation.is_guess(payload.form) {
            return;
        }
        let mut all = flow.window.active().iter().map(|at| flow.window.get(*at));
        if all.any(|one| matches!(one.state, State::InFlight(_)) && one.form == payload.form) {
            flow.window.get_mut(sequence).payloads[0].is_plain = true;
        } else if payload.series > 2 * GUESS_SAMPLES && !payload.is_examined() {
            let parts = payload.split(&mut self.compressor, |at, _| at < GUESS_SAMPLES);
            flow.window.get_mut(sequence).payloads.pop_front();
            self.put_parts(sequence, parts);
        }
    }

    /// Has the next attempt made in `form`, if that can carry any of the first payload.
    fn ask_in_form(&mut self, sequence: u64, form: Form, result: &SendResult) -> bool {
        let payloads = &mut self.flow.window.get_mut(sequence).payloads;
        if payloads[0].form.message == Message::V2 {
            let fit = fit_first_version(&payloads[0].raw());
            if !fit.contains(&true) {
                return false;
            } else if fit.contains(&false) {
                let parts = payloads[0].split(&mut self.compressor, |at, _| fit[at as usize]);
                payloads.pop_front();
                self.put_parts(sequence, parts);
            }
        }
        let batch = self.flow.window.get_mut(sequence);
        batch.payloads[0].has_tried_other_form = true;
        batch.question = Some((Question::Form(form), result.clone()));
        true
    }

    /// Has a refused payload that is larger than a plain one sent again at once: in parts, or once
    /// more whole if its size is known to pass. Returns whether it did.
    pub(super) fn try_plain_size(&mut self, sequence: u64, now: Now) -> bool {
        let (size, batch) = (&mut self.flow.size, self.flow.window.get_mut(sequence));
        let samples = batch.payloads[0].series;
        let is_large = samples > size.plain();
        if is_large && batch.attempt == 0 && size.has_passed(samples) {
            batch.attempt += 1;
        } else if is_large && !size.failed_again(samples, batch.elapsed_ms, now.monotonic_ms) {
            size.make_plain(samples);
        }
        is_large
    }

    /// Has the batch's first payload sent again after a pause, and plainer if it keeps failing.
    pub(super) fn retry(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let now_ms = now.monotonic_ms;
        let pause_ms = self.schedule_retry(sequence, result, now_ms);
        let flow = &mut self.flow;
        flow.budget.begin_waiting();
        let batch = flow.window.get_mut(sequence);
        let (samples, lost_ms) = (batch.payloads[0].series, batch.elapsed_ms + pause_ms);
        batch.payloads[0].is_plain |= !self.negotiation.is_known();
        let was_sent = !matches!(result, SendResult::Unreached(_));
        let may_be_chance =
            batch.attempt == 1 && lost_ms < COSTLY_MS && matches!(result.status(), Some(502..=504));
        let is_smaller =
            was_sent && !may_be_chance && flow.size.failed_again(samples, lost_ms, now_ms);
        let since_ms =
            (batch.failing_since_ms).get_or_insert(now_ms.saturating_sub(batch.elapsed_ms));
        if !is_smaller && result.status() == Some(429) && result.retry_after_ms().is_some() {
            flow.size.keep_plain(samples, lost_ms, now_ms);
        }
        if !is_smaller && (batch.attempt > 1 || lost_ms >= COSTLY_MS) {
            batch.payloads[0].is_plain = true;
            flow.size.make_plain(samples);
            if was_sent && samples <= flow.size.samples() && now_ms >= *since_ms + SHRINK_MS {
                // Each step leaves a small request behind, so an outage takes few.
                let is_outage = flow.progress_ms < Some(*since_ms);
                flow.size.divide(samples, if is_outage { 8 } else { 2 });
            }
        }
        if flow.size.samples() < samples {
            batch.failing_since_ms = None;
        }
        if let Some(outage) = &mut flow.outage
            && now_ms >= outage.since_ms + STALL_MS
            && !std::mem::replace(&mut outage.is_stall, true)
        {
            flow.refusals.doubt();
            flow.trials.reset();
            flow.evidence.doubt();
        }
    }

    /// Sets the time of the batch's next attempt, and returns the pause before it.
    fn schedule_retry(&mut self, sequence: u64, result: &SendResult, now_ms: u64) -> u64 {
        let (action, queue) = (self.action(result), &self.endpoint.queue);
        let flow = &mut self.flow;
        let outage = flow.outage.get_or_insert(Outage {
            since_ms: now_ms,
            is_stall: false,
            other_form_ms: now_ms,
            retry_ms: now_ms,
            canary_ms: now_ms + STALL_MS / 2,
        });
        let is_passing = now_ms < outage.since_ms + PASSING_FAULT_MS;
        let asked_ms = match action {
            Action::Retry { retry_after_ms } => retry_after_ms,
            Action::ConfigFault if !is_passing => Some(CONFIG_FAULT_PAUSE_MS),
            _ => None,
        };
        let is_crowded = flow.window.active().len() > BATCHES_IN_OUTAGE_MAX;
        let batch = flow.window.get_mut(sequence);
        batch.attempt += 1;
        let mut pause_ms = batch.backoff.pause_ms(asked_ms);
        if matches!(result, SendResult::Unreached(_)) {
            pause_ms = pause_ms.min(UNREACHED_PAUSE_MS.max(queue.backoff_min_ms));
        }
        let mut due_ms = now_ms + pause_ms;
        if is_crowded && asked_ms.is_none() {
            due_ms = due_ms.max(outage.retry_ms + pause_ms / BATCHES_IN_OUTAGE_MAX as u64);
            outage.retry_ms = due_ms;
        }
        // An empty request puts no load on the receiver, and the pause follows if it fails.
        let is_asking = batch.question.is_some() && asked_ms.is_none();
        batch.state = State::Due(if is_asking { now_ms } else { due_ms });
        batch.earliest_retry_ms = match asked_ms.is_some() || result.status() == Some(429) {
            true => Some(now_ms + pause_ms),
            false => Some(now_ms + queue.backoff_min_ms),
        };
        // While other requests pass, a pause concerns only this one, as in Prometheus.
        if asked_ms.is_some()
            && flow
                .progress_ms
                .is_none_or(|at_ms| at_ms + pause_ms <= now_ms)
        {
            flow.pause(due_ms);
        }
        pause_ms
    }

    /// Cuts the pauses of other batches, because a retry has passed. Each would otherwise hold back
    /// its targets and the cursor for up to `max_backoff`.
    pub(super) fn shorten_backoffs(&mut self, now: Now) {
        // Requests that fail and pass in turns meet a limit, which has room for one at a time.
        let is_brief = |outage: &Outage| now.monotonic_ms < outage.since_ms + BRIEF_MS;
        let is_limit = self.flow.outage.as_ref().is_some_and(is_brief);
        for sequence in self.flow.window.active().to_vec() {
            let batch = self.flow.window.get_mut(sequence);
            if let State::Due(due_ms) = &mut batch.state
                && let Some(earliest_ms) = batch.earliest_retry_ms
            {
                let is_shortened = earliest_ms < *due_ms;
                *due_ms = earliest_ms.min(*due_ms);
                if is_limit && is_shortened {
                    return batch.backoff.reset();
                }
            }
        }
    }
}
