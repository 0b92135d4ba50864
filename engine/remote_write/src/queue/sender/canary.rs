//! Sends a *canary*, a request with one synthetic sample, in place of a piece. It tests whether the
//! receiver works when no scraped sample can show that.

use super::Sender;
use super::ids::RequestId;
use super::piece::{HOLD_AFTER_MS, Piece, PieceState, Substitute};
use crate::compress::request::{Form, Message};
use crate::compress::v2::rewrite::to_v2;
use crate::encode::canary;
use crate::otlp;
use crate::queue::Now;
use crate::queue::retry::{SendResult, is_about_order};
use crate::queue::watermarks::{FRESH_AGE_MS, PROBE_MS};
use bytes::Bytes;

impl Piece {
    /// Whether a canary is due right after this piece's refusal. A canary is never sent after a
    /// pause, because a fresh sample would make the backlog too old for a receiver that has
    /// recovered meanwhile.
    pub(super) fn has_canary_due(&self, now_ms: u64) -> bool {
        matches!(self.substitute, Some(Substitute::Canary(_)))
            && matches!(self.state, PieceState::Due(due_ms) if now_ms < due_ms + PROBE_MS)
    }
}

impl Sender {
    /// Finds out whether an unconfirmed refusal is specific to this piece. Sends a canary if no
    /// other request has succeeded lately, and otherwise retries and waits for another request to
    /// succeed.
    pub(super) fn send_canary_or_retry(&mut self, index: usize, result: &SendResult, now: Now) {
        let flow = &mut *self.flow;
        let has_canary = |piece: &Piece| matches!(piece.substitute, Some(Substitute::Canary(_)));
        let is_quiet = flow
            .progress_ms
            .is_none_or(|at_ms| now.monotonic_ms >= at_ms + HOLD_AFTER_MS);
        let is_needed = is_quiet && !flow.window.pieces().iter().any(has_canary);
        let piece = flow.window.get_mut(index);
        let evidence_from = piece.history.streak.map(|streak| streak.evidence_from);
        if !is_needed || flow.last_accepted >= evidence_from {
            return self.schedule_retry(index, result, now);
        }
        // For a backlog, the first canary has the piece's timestamp, so that it makes no sample too
        // old.
        let is_backlog = now.unix_ms.saturating_sub(piece.payload.timestamp_ms) > FRESH_AGE_MS;
        piece.substitute = Some(Substitute::Canary(match is_backlog {
            true => piece.payload.timestamp_ms,
            false => now.unix_ms,
        }));
        piece.history.attempt = piece.history.attempt.max(1);
    }

    /// The body of a canary that stands in for this piece.
    pub(super) fn canary_body(&mut self, index: usize, form: Form, at_ms: i64, now: Now) -> Bytes {
        let payload = &self.flow.window.get(index).payload;
        let compressor = &mut self.compressor;
        let age_s = now.unix_ms.saturating_sub(at_ms) / 60_000 * 60;
        let age = (age_s > 0).then(|| format!("{age_s}s"));
        let refused = payload.first_labels();
        let labels = canary::labels(&refused, age.as_deref(), &self.endpoint);
        let raw = canary::request(&labels, at_ms);
        match form.message {
            _ if payload.otlp.is_some() => payload.compress(
                &otlp::request::stale_marker_request(&labels, at_ms),
                compressor,
            ),
            Message::V1 => compressor.compress_message(&raw, form),
            Message::V2 => compressor.compress_message(&to_v2(&raw), form),
        }
    }

    fn has_accepted_canary(&self, index: usize, result: &SendResult) -> bool {
        match result.status() {
            Some(200..=299) => {
                !result.has_ignored_body(self.flow.window.get(index).last_attempt.form)
            }
            // An out-of-order error means that another queue has already delivered the same canary.
            _ => is_about_order(result.text()) && !result.is_ambiguous(),
        }
    }

    /// Handles the response to request `id`, whose canary has followed a refusal.
    pub(super) fn on_canary(
        &mut self,
        index: usize,
        id: RequestId,
        at_ms: i64,
        result: &SendResult,
        now: Now,
    ) {
        if self.has_accepted_canary(index, result) {
            return self.flow.note_accepted(id, now);
        }
        let piece = self.flow.window.get_mut(index);
        let status = piece.history.streak.and_then(|streak| streak.status);
        let may_be_too_old =
            at_ms == piece.payload.timestamp_ms && now.unix_ms.saturating_sub(at_ms) > FRESH_AGE_MS;
        match may_be_too_old && result.status() == status {
            true => piece.substitute = Some(Substitute::Canary(now.unix_ms)),
            false => self.schedule_retry(index, result, now),
        }
    }

    /// Handles the response to a canary that was sent as a probe, in place of samples far ahead of
    /// other queues.
    pub(super) fn on_probe(&mut self, index: usize, at_ms: i64, result: &SendResult, now: Now) {
        if self.has_accepted_canary(index, result) {
            self.flow.probes.accepted_ms = at_ms;
        } else if !matches!(result.status(), None | Some(429 | 502..=504)) {
            // The receiver may never accept a canary, so probe with the real record next.
            self.flow.probes.needs_record = true;
            return;
        }
        self.flow.window.get_mut(index).state = PieceState::Due(now.monotonic_ms + PROBE_MS);
    }
}
