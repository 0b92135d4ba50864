//! Passes the response to a request on to what its verdict calls for.

use super::Sender;
use super::division::{By, Division};
use super::ids::RequestId;
use super::piece::{StandIn, Standing, State};
use super::refusal::PIECES_MAX;
use super::reports::answer_text;
use super::size::SAMPLES_MIN;
use super::suspects::RefusedSeries;
use crate::queue::Now;
use crate::queue::causes::Cause;
use crate::queue::retry::{SendResult, is_out_of_order};
use crate::queue::verdict::{Verdict, is_judgement};

/// After this long without an accepted request, a small piece no longer counts as merely busy.
const BUSY_MS_MAX: u64 = 45_000;
/// After this long, a firewall is believed.
const FORBIDDEN_MS: u64 = 60_000;

impl Sender {
    /// Handles the response to request `id`. Ignores an unknown `id`.
    pub(crate) fn on_result(
        &mut self,
        id: RequestId,
        result: &SendResult,
        elapsed_us: u64,
        now: Now,
    ) {
        let class = result
            .status()
            .map_or(0, |code| usize::from(code / 100).min(5));
        if let Some(families) = self.flow.metadata_requests.end(id) {
            self.stats.requests[class] += 1;
            match class {
                2 => self.stats.metadata_sent += u64::from(families),
                _ => self.stats.metadata_failed += u64::from(families),
            }
            return;
        }
        let Some(index) = self.flow.window.find(id) else {
            return;
        };
        self.stats.requests[class] += 1;
        let piece = self.flow.window.get_mut(index);
        piece.state = State::Due(now.monotonic_ms);
        piece.history.earliest_retry_ms = None;
        piece.latest.elapsed_ms = elapsed_us / 1_000;
        let first_failure = match piece.stand_in.take() {
            Some(StandIn::Canary(at_ms)) => return self.on_canary(index, id, at_ms, result, now),
            Some(StandIn::Try(at_ms)) => return self.on_try(index, at_ms, result, now),
            Some(StandIn::OtherForm(_, failure)) => Some(failure),
            None => None,
        };
        self.stats.latency.record(elapsed_us);
        if let Some(result) = self.settle_form(index, result, first_failure.as_ref(), now) {
            self.act(index, id, result, now);
        }
    }

    /// Acts on a response that was not caused by the request's form, as far as is known.
    fn act(&mut self, index: usize, id: RequestId, result: &SendResult, now: Now) {
        let verdict = Verdict::of(result);
        let flow = &mut *self.flow;
        match flow.window.get(index).standing {
            Standing::LeftBehind if verdict != Verdict::Done => {
                flow.reports.note_complaint(result, now);
            }
            _ => flow.reports.note_answer(result, now),
        }
        if is_judgement(result) {
            self.stats.has_come_too_late |= is_out_of_order(result.text());
            flow.progress_ms = Some(now.monotonic_ms);
            flow.end_outage(now);
        }
        let is_given_up = result.status() == Some(429) && !self.endpoint.queue.retry_on_http_429;
        match verdict {
            Verdict::Done => {
                self.flow.note_accepted(id, now);
                self.note_passed(index, now);
                self.acknowledge(index, result, now);
            }
            Verdict::Down => {
                self.flow.window.get_mut(index).history.is_busy = false;
                self.repeat(index, result, now);
            }
            // The burst of a rate limit may have room for what Prometheus would send.
            Verdict::Busy if is_given_up && self.cut_to_plain_size(index, now) => {}
            Verdict::Busy if is_given_up => {
                let piece = self.flow.window.end(index);
                let samples = piece.payload.samples();
                self.report_refused(&piece.payload, samples, Cause::RateLimited, result, now);
            }
            Verdict::Busy => self.on_busy(index, result, now),
            Verdict::Blocked | Verdict::Forbidden => self.on_blocked(index, result, now),
            Verdict::Refused => {
                self.note_trouble(index, result, now);
                self.on_refused(index, result, now);
            }
        }
    }

    fn note_trouble(&mut self, index: usize, result: &SendResult, now: Now) {
        let window = &mut self.flow.window;
        let has_stopped_others = window.get(index).stops_its_targets();
        let piece = window.get_mut(index);
        piece.note_trouble(result, self.ids.upcoming(), now.monotonic_ms);
        if has_stopped_others && !piece.stops_its_targets() {
            window.wake_followers(index);
        }
    }

    /// Stores fail by tenant or by shard, and any small request fits into a token bucket. So a
    /// piece is blamed only when nothing at all has passed for long.
    fn on_busy(&mut self, index: usize, result: &SendResult, now: Now) {
        let piece = self.flow.window.get_mut(index);
        let trouble = piece.history.trouble;
        if piece.is_held() || trouble.is_some_and(|own| own.status == result.status()) {
            return self.on_blocked(index, result, now);
        }
        piece.history.is_busy = true;
        let is_least = piece.payload.series <= SAMPLES_MIN;
        self.repeat(index, result, now);
        if self.flow.pacing.note_busy(now.monotonic_ms) >= BUSY_MS_MAX && is_least {
            // The others were cut from the same batch, or have failed beside it.
            for index in 0..self.flow.window.pieces().len() {
                if self.flow.window.get(index).history.is_busy {
                    self.note_trouble(index, result, now);
                }
            }
        }
    }

    fn on_blocked(&mut self, index: usize, result: &SendResult, now: Now) {
        self.note_trouble(index, result, now);
        let flow = &mut *self.flow;
        let has_accepted_part = flow.window.has_accepted_part(index);
        let piece = flow.window.get_mut(index);
        let trouble = piece.history.trouble.as_mut();
        let trouble = trouble.expect("BUG: a blocked piece has no trouble");
        let is_first_failure = trouble.failures == 1;
        let all = piece.payload.list();
        if trouble.verdict == Verdict::Forbidden {
            // A token may have been revoked since the other part was accepted, so only a request
            // since the previous attempt is evidence.
            trouble.evidence_from = self.ids.upcoming();
            let has_lasted = now.monotonic_ms >= trouble.since_ms + FORBIDDEN_MS;
            let are_suspects = all.iter().all(|series| flow.suspects.has(series));
            if has_accepted_part && (has_lasted || are_suspects) {
                return self.on_refused(index, result, now);
            }
        }
        let division = Division::of(&piece.payload, &all, &flow.suspects);
        if division.is_none() && piece.standing == Standing::LeftBehind {
            let answer = format!("{}; its target waits in the WAL", answer_text(result));
            let shown = RefusedSeries::of(&piece.payload, answer, piece.shown.as_deref());
            flow.reports.note_held(&shown, now);
            piece.shown = Some(shown.into());
        }
        self.repeat(index, result, now);
        if let Some(division) = division.filter(|_| !is_first_failure)
            && (division.by != By::Series || self.flow.window.pieces().len() < PIECES_MAX)
        {
            self.divide(index, &division);
        }
    }
}
