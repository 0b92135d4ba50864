//! Schedules the retry of a piece after a pause, and makes it more conservative if it keeps
//! failing.
//!
//! Large requests and zstd are guesses about the receiver, and each can be why a request fails,
//! whatever the response says. So a request that keeps failing is sent in the *safe* size and form,
//! as Prometheus would send it, and then ever smaller. `post` uses the number of attempts to switch
//! to a new connection and a new token. `size` and `negotiation` later return to the faster
//! settings.

use super::Sender;
use super::piece::{PieceState, TargetStatus};
use crate::queue::Now;
use crate::queue::retry::{Action, SendResult, decide};

/// A request falls back to the safe size and form at its second failure, or at the first if that
/// costs this much time.
const COSTLY_FAILURE_MS: u64 = 3_000;
/// A request of the safe size is made smaller each time that it has failed for this long.
const SHRINK_MS: u64 = 5_000;
/// The longest pause after a failure to connect, which puts no load on a receiver that is down.
const UNREACHED_PAUSE_MS: u64 = 2_000;

impl Sender {
    pub(super) fn schedule_retry(&mut self, index: usize, result: &SendResult, now: Now) {
        let pause_ms = self.schedule_pause(index, result, now.monotonic_ms);
        let piece = self.flow.window.get_mut(index);
        let is_apart = piece.is_held() || piece.is_isolated_failure();
        piece.history.uses_safe_form |= is_apart || !self.negotiation.is_known();
        if piece.target_status == TargetStatus::LeftBehind {
            return;
        }
        if !is_apart {
            self.shrink(index, result, pause_ms, now.monotonic_ms);
        }
        if decide(result, true) == Action::ConfigFault {
            self.stats.config_faults += 1;
            self.flow.reports.note_config_fault(result);
        } else {
            self.flow.reports.note_retry(result, now);
        }
    }

    /// Sets the time of the piece's next attempt, and returns the pause before it.
    fn schedule_pause(&mut self, index: usize, result: &SendResult, now_ms: u64) -> u64 {
        let flow = &mut *self.flow;
        let backoff_min_ms = self.endpoint.queue.backoff_min_ms;
        let requested_ms = match decide(result, true) {
            Action::Retry { retry_after_ms } => retry_after_ms,
            _ => None,
        };
        let piece = flow.window.get_mut(index);
        let history = &mut piece.history;
        history.attempt = history.attempt.saturating_add(1);
        if let Some(streak) = &mut history.streak {
            streak.search_since_ms = None;
        }
        let mut pause_ms = history.backoff.pause_ms(requested_ms);
        if matches!(result, SendResult::Unreached(_)) {
            pause_ms = pause_ms.min(UNREACHED_PAUSE_MS.max(backoff_min_ms));
        }
        piece.state = PieceState::Due(now_ms + pause_ms);
        let is_limited = requested_ms.is_some() || result.status() == Some(429);
        history.earliest_retry_ms = (!is_limited).then_some(now_ms + backoff_min_ms);
        flow.pacing
            .note_failure(piece.is_isolated_failure(), now_ms);
        // While other requests succeed, a pause concerns only this one, as in Prometheus.
        let have_others_passed = flow.progress_ms > now_ms.checked_sub(pause_ms);
        if requested_ms.is_some() && !have_others_passed && !piece.is_isolated_failure() {
            flow.pacing.pause(now_ms + pause_ms);
        }
        pause_ms
    }

    /// Lowers the size of requests if that may be why the piece has failed.
    fn shrink(&mut self, index: usize, result: &SendResult, pause_ms: u64, now_ms: u64) {
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        let history = &mut piece.history;
        let samples = piece.payload.series;
        let lost_ms = piece.last_attempt.elapsed_ms + pause_ms;
        let began_ms = now_ms.saturating_sub(piece.last_attempt.elapsed_ms);
        let since_ms = *history.failing_since_ms.get_or_insert(began_ms);
        let was_sent = !matches!(result, SendResult::Unreached(_));
        let is_lasting = history.attempt > 1 || lost_ms >= COSTLY_FAILURE_MS;
        let may_be_chance = !is_lasting && matches!(result.status(), Some(502..=504));
        if !was_sent || may_be_chance || !flow.size.failed_again(samples, lost_ms, now_ms) {
            if result.status() == Some(429) && result.retry_after_ms().is_some() {
                flow.size.hold_at_safe(samples, lost_ms, now_ms);
            }
            if is_lasting {
                history.uses_safe_form = true;
                flow.size.lower_to_safe(samples);
            }
            let has_lasted = is_lasting && now_ms >= since_ms + SHRINK_MS;
            if was_sent && has_lasted && samples <= flow.size.samples() {
                // Each split leaves a small request behind, so use few, large steps in an outage.
                let is_outage = flow.progress_ms < Some(since_ms);
                flow.size.divide(samples, if is_outage { 8 } else { 2 });
            }
        }
        if flow.size.samples() < samples {
            history.failing_since_ms = None;
        }
    }

    /// Notes that the receiver has processed a piece. If that was a retry, the pauses of other
    /// pieces are shortened, because each would hold back its targets and the cursor for up to
    /// `max_backoff`.
    pub(super) fn note_processed(&mut self, index: usize, now: Now) {
        let flow = &mut *self.flow;
        let passed = flow.window.get(index);
        let elapsed_ms = passed.last_attempt.elapsed_ms;
        let size = &mut flow.size;
        size.note_accepted(passed.payload.series, elapsed_ms, now.monotonic_ms);
        if !passed.is_retry() {
            return;
        }
        let is_left_behind = passed.target_status == TargetStatus::LeftBehind;
        for piece in flow.window.pieces_mut() {
            if let PieceState::Due(due_ms) = &mut piece.state
                && let Some(earliest_ms) = piece.history.earliest_retry_ms
                && (is_left_behind || piece.target_status != TargetStatus::LeftBehind)
            {
                *due_ms = earliest_ms.min(*due_ms);
            }
        }
    }
}
