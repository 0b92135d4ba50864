//! Handles the response to a request according to its `Verdict`.

use super::Sender;
use super::division::{DivideBy, Division};
use super::ids::RequestId;
use super::piece::{PieceState, Substitute, TargetStatus};
use super::refusal::PIECES_MAX;
use super::reports::response_text;
use super::size::SAMPLES_MIN;
use super::suspects::RefusedSeries;
use crate::queue::Now;
use crate::queue::causes::Cause;
use crate::queue::retry::{SendResult, is_out_of_order};
use crate::queue::verdict::{Verdict, has_examined_samples};

/// After this long without an accepted request, a busy response to a minimal piece counts as
/// `Verdict::Blocked`.
const BUSY_MS_MAX: u64 = 45_000;
/// After this long, a `Verdict::Forbidden` counts as a refusal, if other parts of the scrape were
/// accepted.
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
        piece.state = PieceState::Due(now.monotonic_ms);
        piece.history.earliest_retry_ms = None;
        piece.last_attempt.elapsed_ms = elapsed_us / 1_000;
        let first_failure = match piece.substitute.take() {
            Some(Substitute::Canary(at_ms)) => {
                return self.on_canary(index, id, at_ms, result, now);
            }
            Some(Substitute::Probe(at_ms)) => return self.on_probe(index, at_ms, result, now),
            Some(Substitute::OtherForm(_, failure)) => Some(failure),
            None => None,
        };
        self.stats.latency.record(elapsed_us);
        if let Some(result) = self.check_form(index, result, first_failure.as_ref(), now) {
            self.act_on_verdict(index, id, result, now);
        }
    }

    /// Acts on a response that was not caused by the request's form, as far as is known.
    fn act_on_verdict(&mut self, index: usize, id: RequestId, result: &SendResult, now: Now) {
        let verdict = Verdict::of(result);
        let flow = &mut *self.flow;
        match flow.window.get(index).target_status {
            TargetStatus::LeftBehind if verdict != Verdict::Done => {
                flow.reports.note_error(result, now);
            }
            _ => flow.reports.note_response(result, now),
        }
        if has_examined_samples(result) {
            self.stats.has_late_refusal |= is_out_of_order(result.text());
            flow.progress_ms = Some(now.monotonic_ms);
            flow.end_outage(now);
        }
        let is_not_retried = result.status() == Some(429) && !self.endpoint.queue.retry_on_http_429;
        match verdict {
            Verdict::Done => {
                self.flow.note_accepted(id, now);
                self.note_processed(index, now);
                self.acknowledge(index, result, now);
            }
            Verdict::Down => {
                self.flow.window.get_mut(index).history.is_busy = false;
                self.schedule_retry(index, result, now);
            }
            // A request as small as Prometheus' may still fit into the rate limit's burst.
            Verdict::Busy if is_not_retried && self.cut_to_safe_size(index, now) => {}
            Verdict::Busy if is_not_retried => {
                let piece = self.flow.window.end(index);
                let samples = piece.payload.samples();
                self.report_refused(&piece.payload, samples, Cause::RateLimited, result, now);
            }
            Verdict::Busy => self.on_busy(index, result, now),
            Verdict::Blocked | Verdict::Forbidden => self.on_blocked(index, result, now),
            Verdict::Refused => {
                self.note_piece_failure(index, result, now);
                self.on_refused(index, result, now);
            }
        }
    }

    fn note_piece_failure(&mut self, index: usize, result: &SendResult, now: Now) {
        let window = &mut self.flow.window;
        let has_stopped_others = window.get(index).blocks_its_targets();
        let piece = window.get_mut(index);
        piece.note_failure(result, self.ids.upcoming(), now.monotonic_ms);
        if has_stopped_others && !piece.blocks_its_targets() {
            window.wake_followers(index);
        }
    }

    /// Handles a busy response. Receivers fail by tenant or by shard, and any small request fits
    /// into a token bucket. So the piece itself is blamed only when no request has succeeded for a
    /// long time.
    fn on_busy(&mut self, index: usize, result: &SendResult, now: Now) {
        let piece = self.flow.window.get_mut(index);
        let streak = piece.history.streak;
        if piece.is_held() || streak.is_some_and(|streak| streak.status == result.status()) {
            return self.on_blocked(index, result, now);
        }
        piece.history.is_busy = true;
        let is_least = piece.payload.series <= SAMPLES_MIN;
        self.schedule_retry(index, result, now);
        if self.flow.pacing.note_busy(now.monotonic_ms) >= BUSY_MS_MAX && is_least {
            // The other busy pieces were cut from the same batch, or have failed at the same time.
            for index in 0..self.flow.window.pieces().len() {
                if self.flow.window.get(index).history.is_busy {
                    self.note_piece_failure(index, result, now);
                }
            }
        }
    }

    fn on_blocked(&mut self, index: usize, result: &SendResult, now: Now) {
        self.note_piece_failure(index, result, now);
        let flow = &mut *self.flow;
        let has_accepted_part = flow.window.has_accepted_part(index);
        let piece = flow.window.get_mut(index);
        let streak = piece.history.streak.as_mut();
        let streak = streak.expect("BUG: a blocked piece has no trouble");
        let is_first_failure = streak.failures == 1;
        let all = piece.payload.list_series();
        if streak.verdict == Verdict::Forbidden {
            // A token may have been revoked since the other part was accepted, so only a request
            // since the previous attempt is evidence.
            streak.evidence_from = self.ids.upcoming();
            let has_lasted = now.monotonic_ms >= streak.since_ms + FORBIDDEN_MS;
            let are_suspects = all.iter().all(|series| flow.suspects.has(series));
            if has_accepted_part && (has_lasted || are_suspects) {
                return self.on_refused(index, result, now);
            }
        }
        let division = Division::of(&piece.payload, &all, &flow.suspects);
        if division.is_none() && piece.target_status == TargetStatus::LeftBehind {
            let response = format!("{}; its target waits in the WAL", response_text(result));
            let shown =
                RefusedSeries::of(&piece.payload, response, piece.failing_series.as_deref());
            flow.reports.note_held(&shown, now);
            piece.failing_series = Some(shown.into());
        }
        self.schedule_retry(index, result, now);
        if let Some(division) = division.filter(|_| !is_first_failure)
            && (division.by != DivideBy::Series || self.flow.window.pieces().len() < PIECES_MAX)
        {
            self.divide(index, &division);
        }
    }
}
