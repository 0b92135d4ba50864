//! Sends the canary in the place of a piece, when no scraped sample can show that a receiver works.

use super::Sender;
use super::ids::RequestId;
use super::piece::{HOLD_MS, Piece, StandIn, State};
use crate::compress::request::{Form, Message};
use crate::compress::v2::rewrite::as_second_version;
use crate::encode::canary;
use crate::otlp;
use crate::queue::Now;
use crate::queue::fronts::{CURRENT_MS, TRY_MS};
use crate::queue::retry::{SendResult, is_about_order};
use bytes::Bytes;

impl Piece {
    /// Whether a canary is to follow its refusal now. One never follows a pause, because a fresh
    /// sample would make the backlog too old for a store that has returned meanwhile.
    pub(super) fn has_canary_due(&self, now_ms: u64) -> bool {
        matches!(self.stand_in, Some(StandIn::Canary(_)))
            && matches!(self.state, State::Due(due_ms) if now_ms < due_ms + TRY_MS)
    }
}

impl Sender {
    /// Gets evidence for a refusal that is not believed yet: by the canary if no other request has
    /// passed lately, and else by waiting for one.
    pub(super) fn ask_canary_or_repeat(&mut self, index: usize, result: &SendResult, now: Now) {
        let flow = &mut *self.flow;
        let has_canary = |piece: &Piece| matches!(piece.stand_in, Some(StandIn::Canary(_)));
        let is_quiet = flow
            .progress_ms
            .is_none_or(|at_ms| now.monotonic_ms >= at_ms + HOLD_MS);
        let is_needed = is_quiet && !flow.window.pieces().iter().any(has_canary);
        let piece = flow.window.get_mut(index);
        let evidence_from = piece.history.trouble.map(|own| own.evidence_from);
        if !is_needed || flow.accepted >= evidence_from {
            return self.repeat(index, result, now);
        }
        // A backlog's canary is as old as the piece at first, so that it overtakes nothing.
        let is_backlog = now.unix_ms.saturating_sub(piece.payload.timestamp_ms) > CURRENT_MS;
        piece.stand_in = Some(StandIn::Canary(match is_backlog {
            true => piece.payload.timestamp_ms,
            false => now.unix_ms,
        }));
        piece.history.attempt = piece.history.attempt.max(1);
    }

    /// The body of a canary that stands in for this piece.
    pub(super) fn canary(&mut self, index: usize, form: Form, at_ms: i64, now: Now) -> Bytes {
        let payload = &self.flow.window.get(index).payload;
        let compressor = &mut self.compressor;
        let age_s = now.unix_ms.saturating_sub(at_ms) / 60_000 * 60;
        let age = (age_s > 0).then(|| format!("{age_s}s"));
        let refused = payload.first_labels();
        let labels = canary::labels(&refused, age.as_deref(), &self.endpoint);
        let raw = canary::request(&labels, at_ms);
        match form.message {
            _ if payload.otlp.is_some() => {
                payload.compress(&otlp::request::marker(&labels, at_ms), compressor)
            }
            Message::V1 => compressor.compress_message(&raw, form),
            Message::V2 => compressor.compress_message(&as_second_version(&raw), form),
        }
    }

    fn has_taken_canary(&self, index: usize, result: &SendResult) -> bool {
        match result.status() {
            Some(200..=299) => !result.has_ignored(self.flow.window.get(index).latest.form),
            // Another queue has sent the same canary.
            _ => is_about_order(result.text()) && !result.is_unclear(),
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
        if self.has_taken_canary(index, result) {
            return self.flow.note_accepted(id, now);
        }
        let piece = self.flow.window.get_mut(index);
        let status = piece.history.trouble.and_then(|own| own.status);
        let may_be_too_old =
            at_ms == piece.payload.timestamp_ms && now.unix_ms.saturating_sub(at_ms) > CURRENT_MS;
        match may_be_too_old && result.status() == status {
            true => piece.stand_in = Some(StandIn::Canary(now.unix_ms)),
            false => self.repeat(index, result, now),
        }
    }

    /// Handles the response to a canary that has stood in for samples far ahead of other queues.
    pub(super) fn on_try(&mut self, index: usize, at_ms: i64, result: &SendResult, now: Now) {
        if self.has_taken_canary(index, result) {
            self.flow.tries.taken_ms = at_ms;
        } else if !matches!(result.status(), None | Some(429 | 502..=504)) {
            // The receiver may never take a canary.
            self.flow.tries.needs_record = true;
            return;
        }
        self.flow.window.get_mut(index).state = State::Due(now.monotonic_ms + TRY_MS);
    }
}
