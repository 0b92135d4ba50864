//! Divides a refused piece to save its valid samples, and drops it when that is no longer allowed.
//!
//! The receiver may be refusing every request for now. So samples are dropped only if the refusal
//! is *confirmed*: it has one of Prometheus' error texts, or the piece has only suspects, or the
//! receiver has accepted another request between the first refusal and the latest attempt.

use super::Sender;
use super::division::{DivideBy, Division};
use super::piece::RetryState;
use super::reports::response_text;
use super::suspects::{SEARCH_MS, Suspicion};
use crate::queue::Now;
use crate::queue::batch::Series;
use crate::queue::causes::Cause;
use crate::queue::retry::{SendResult, is_about_age, is_about_order, is_out_of_order};
use crate::queue::verdict::has_examined_samples;

/// With this many pieces, no scrape is divided by series.
pub(super) const PIECES_MAX: usize = 256;

impl Sender {
    /// Handles the refusal of a piece, whose failure has already been noted.
    pub(super) fn on_refused(&mut self, index: usize, result: &SendResult, now: Now) {
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        let all = piece.payload.list_series();
        let are_suspects = all.iter().all(|series| flow.suspects.has(series));
        let is_too_large = result.status() == Some(413);
        if is_too_large && all.len() > 1 && !are_suspects {
            return self.on_too_large(index, now);
        }
        // Many receivers store the valid samples of a request that they refuse, without saying so.
        piece.history.may_have_arrived |= all.len() > 1
            && !is_too_large
            && !has_examined_samples(result)
            && result.written().is_none();
        let has_evidence = piece
            .history
            .streak
            .is_some_and(|streak| streak.has_evidence);
        if has_evidence {
            flow.pacing.end_outage(now.monotonic_ms);
        }
        let is_confirmed = has_examined_samples(result)
            || has_evidence
            || (are_suspects && !flow.pacing.is_stalled());
        let division = Division::of(&piece.payload, &all, &flow.suspects);
        let is_free = |division: &Division| match division.by {
            DivideBy::Class => true,
            // A scrape that was already delivered must not cause later scrapes to be dropped with
            // it.
            DivideBy::Target | DivideBy::Scrape => is_too_large || is_about_order(result.text()),
            DivideBy::Series => is_too_large,
        };
        match division {
            Some(division) if is_free(&division) => self.divide_refused(index, &division, false),
            _ if self.cut_to_safe_size(index, now) => {}
            Some(division) if self.pay_for_division(index, &division, &all[0], result, now) => {
                self.divide_refused(index, &division, true);
            }
            _ if is_confirmed => return self.drop_refused(index, &all, result, now),
            _ => return self.send_canary_or_retry(index, result, now),
        }
        // In slow mode there is one request per `max_backoff`, so the search would take minutes to
        // confirm the refusal.
        if !is_confirmed && self.flow.pacing.is_slow(now.monotonic_ms) {
            self.send_canary_or_retry(index, result, now);
        }
    }

    /// Takes the credit for a division, if that is allowed. All series have the same suspicion as
    /// `first`.
    fn pay_for_division(
        &mut self,
        index: usize,
        division: &Division,
        first: &Series,
        result: &SendResult,
        now: Now,
    ) -> bool {
        let flow = &mut *self.flow;
        let now_ms = now.monotonic_ms;
        let suspicion = flow.suspects.suspicion(first);
        let is_suspected = suspicion >= Suspicion::Suspected;
        if is_suspected && !flow.suspects.may_search(now_ms) {
            return false;
        }
        let is_by_series = division.by == DivideBy::Series;
        let has_capacity = flow.window.pieces().len() < PIECES_MAX;
        if let Some(streak) = &mut flow.window.get_mut(index).history.streak
            && is_by_series
            && (!has_capacity
                || now_ms >= *streak.search_since_ms.get_or_insert(now_ms) + SEARCH_MS)
        {
            return false;
        }
        flow.credit.spend([
            // A backlog is usually too old in all targets.
            is_by_series || is_about_age(result.text()),
            // A scrape is usually out of order or too old as a whole.
            is_suspected || is_out_of_order(result.text()),
            suspicion == Suspicion::RefusedAlone,
        ])
    }

    /// Divides a piece into parts that are new requests, and are sent at once.
    fn divide_refused(&mut self, index: usize, division: &Division, is_paid: bool) {
        let piece = self.flow.window.get_mut(index);
        piece.last_attempt.failure = None;
        let RetryState {
            backoff,
            streak,
            may_have_arrived,
            uses_safe_form: is_plain,
            timestamp_ms_newest,
            ..
        } = &mut piece.history;
        backoff.reset();
        piece.history = RetryState {
            streak: *streak,
            may_have_arrived: *may_have_arrived,
            uses_safe_form: *is_plain,
            is_search_request: is_paid,
            ..RetryState::new(*backoff, *timestamp_ms_newest)
        };
        self.divide(index, division);
    }

    /// Cuts a piece that is larger than Prometheus would send it, since its size may be at fault.
    /// Returns whether it was that large.
    pub(super) fn cut_to_safe_size(&mut self, index: usize, now: Now) -> bool {
        let piece = self.flow.window.get_mut(index);
        let size = &mut self.flow.size;
        let samples = piece.payload.series;
        let is_large = samples > size.safe_samples();
        if is_large {
            if !size.failed_again(samples, piece.last_attempt.elapsed_ms, now.monotonic_ms) {
                size.lower_to_safe(samples);
            }
            self.cut_to_size(index);
        }
        is_large
    }

    fn on_too_large(&mut self, index: usize, now: Now) {
        let piece = self.flow.window.get_mut(index);
        let size = &mut self.flow.size;
        let history = &mut piece.history;
        let samples = piece.payload.series;
        history.halvings += u32::from(samples <= size.safe_samples());
        history.uses_safe_form |= history.halvings > 1;
        // Each split leaves a small request behind, so use few, large steps in case every request
        // gets a 413.
        let parts = if history.halvings > 2 { 8 } else { 2 };
        let before = size.samples();
        size.note_too_large(
            samples,
            parts,
            piece.last_attempt.elapsed_ms,
            now.monotonic_ms,
        );
        self.stats.batch_halvings += u64::from(size.samples() < before);
        self.cut_to_size(index);
    }

    /// Drops a piece, which has `all` these series, and makes them suspects.
    fn drop_refused(&mut self, index: usize, all: &[Series], result: &SendResult, now: Now) {
        let cause = match result.status() {
            Some(413) => Cause::TooLarge,
            _ if is_out_of_order(result.text()) => Cause::OutOfOrder,
            _ => Cause::Refused,
        };
        if cause != Cause::TooLarge {
            self.note_processed(index, now);
        }
        let flow = &mut *self.flow;
        let has_accepted_part = flow.window.has_accepted_part(index);
        let is_alone = has_accepted_part && all.iter().all(|series| series.hash == all[0].hash);
        let piece = flow.window.end(index);
        let payload = &piece.payload;
        assert!(
            payload.series <= flow.size.safe_samples(),
            "BUG: a large piece is dropped"
        );
        flow.pacing.end_slow_mode(now.monotonic_ms);
        let doubtful = flow.sent_range.possible_duplicates(&piece, result);
        // A refusal of duplicates, or of whole scrapes as too old, says little about their series.
        let is_backlog = is_about_age(result.text()) && !has_accepted_part;
        if is_alone || (doubtful == 0 && !is_backlog) {
            for series in all {
                flow.suspects.add(series, now.monotonic_ms);
            }
        }
        if is_alone && doubtful == 0 {
            flow.suspects
                .confirm(&all[0], payload, response_text(result));
        }
        self.stats.samples_resent += u64::from(doubtful);
        // The response to several samples does not say which of them it means.
        let is_proof = payload.samples() == 1 && result.text().contains("duplicate sample");
        self.stats.accounting.confirmed_duplicates += u64::from(is_proof && doubtful == 1);
        if let lost @ 1.. = payload.samples() - doubtful {
            self.report_refused(payload, lost, cause, result, now);
        }
    }
}
