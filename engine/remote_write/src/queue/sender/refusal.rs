//! Divides a refused piece to save its valid samples, and drops it when that is no longer allowed.
//!
//! A refusal may be what every request gets for now. So it costs samples only if it is *believed*:
//! it has Prometheus' words, or the piece has only suspects, or the receiver has accepted another
//! request between the first refusal and the latest attempt.

use super::Sender;
use super::division::{By, Division};
use super::piece::History;
use super::reports::answer_text;
use super::suspects::{SEARCH_MS, Suspicion};
use crate::queue::Now;
use crate::queue::batch::Series;
use crate::queue::causes::Cause;
use crate::queue::retry::{SendResult, is_about_age, is_about_order, is_out_of_order};
use crate::queue::verdict::is_judgement;

/// With this many pieces, no scrape is divided by series.
pub(super) const PIECES_MAX: usize = 256;

impl Sender {
    /// Handles the refusal of a piece, whose trouble has been noted.
    pub(super) fn on_refused(&mut self, index: usize, result: &SendResult, now: Now) {
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        let all = piece.payload.list();
        let are_suspects = all.iter().all(|series| flow.suspects.has(series));
        let is_too_large = result.status() == Some(413);
        if is_too_large && all.len() > 1 && !are_suspects {
            return self.on_too_large(index, now);
        }
        // Many receivers store the valid samples of a request that they refuse, without saying so.
        piece.history.may_have_arrived |=
            all.len() > 1 && !is_too_large && !is_judgement(result) && result.written().is_none();
        let has_evidence = piece.history.trouble.is_some_and(|own| own.has_evidence);
        if has_evidence {
            flow.pacing.end_outage(now.monotonic_ms);
        }
        let is_believed =
            is_judgement(result) || has_evidence || (are_suspects && !flow.pacing.is_stalled());
        let division = Division::of(&piece.payload, &all, &flow.suspects);
        let is_free = |division: &Division| match division.by {
            By::Class => true,
            // A scrape that has arrived before must not take the later ones along.
            By::Target | By::Scrape => is_too_large || is_about_order(result.text()),
            By::Series => is_too_large,
        };
        match division {
            Some(division) if is_free(&division) => self.divide_refused(index, &division, false),
            _ if self.cut_to_plain_size(index, now) => {}
            Some(division) if self.pay_for(index, &division, &all[0], result, now) => {
                self.divide_refused(index, &division, true);
            }
            _ if is_believed => return self.drop_refused(index, &all, result, now),
            _ => return self.ask_canary_or_repeat(index, result, now),
        }
        // With one request in each `max_backoff`, the search would take minutes to get there.
        if !is_believed && self.flow.pacing.is_slow(now.monotonic_ms) {
            self.ask_canary_or_repeat(index, result, now);
        }
    }

    /// Takes the credit for a division, if that is allowed. All series are suspected like `first`.
    fn pay_for(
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
        let is_by_series = division.by == By::Series;
        let has_room = flow.window.pieces().len() < PIECES_MAX;
        if let Some(trouble) = &mut flow.window.get_mut(index).history.trouble
            && is_by_series
            && (!has_room || now_ms >= *trouble.search_since_ms.get_or_insert(now_ms) + SEARCH_MS)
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
        piece.latest.failure = None;
        let History {
            backoff,
            trouble,
            may_have_arrived,
            is_plain,
            timestamp_ms_newest,
            ..
        } = &mut piece.history;
        backoff.reset();
        piece.history = History {
            trouble: *trouble,
            may_have_arrived: *may_have_arrived,
            is_plain: *is_plain,
            is_searched: is_paid,
            ..History::new(*backoff, *timestamp_ms_newest)
        };
        self.divide(index, division);
    }

    /// Cuts a piece that is larger than Prometheus would send it, since its size may be at fault.
    /// Returns whether it was that large.
    pub(super) fn cut_to_plain_size(&mut self, index: usize, now: Now) -> bool {
        let piece = self.flow.window.get_mut(index);
        let size = &mut self.flow.size;
        let samples = piece.payload.series;
        let is_large = samples > size.plain();
        if is_large {
            if !size.failed_again(samples, piece.latest.elapsed_ms, now.monotonic_ms) {
                size.make_plain(samples);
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
        history.halvings += u32::from(samples <= size.plain());
        history.is_plain |= history.halvings > 1;
        // Each step leaves a small request behind, so a 413 that every request gets takes few.
        let parts = if history.halvings > 2 { 8 } else { 2 };
        let before = size.samples();
        size.too_large(samples, parts, piece.latest.elapsed_ms, now.monotonic_ms);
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
            self.note_passed(index, now);
        }
        let flow = &mut *self.flow;
        let has_accepted_part = flow.window.has_accepted_part(index);
        let is_alone = has_accepted_part && all.iter().all(|series| series.hash == all[0].hash);
        let piece = flow.window.end(index);
        let payload = &piece.payload;
        assert!(
            payload.series <= flow.size.plain(),
            "BUG: a large piece is dropped"
        );
        flow.pacing.speed_up(now.monotonic_ms);
        let doubtful = flow.sent.doubtful(&piece, result);
        // That samples have come twice, or whole scrapes too late, says little about their series.
        let is_backlog = is_about_age(result.text()) && !has_accepted_part;
        if is_alone || (doubtful == 0 && !is_backlog) {
            for series in all {
                flow.suspects.add(series, now.monotonic_ms);
            }
        }
        if is_alone && doubtful == 0 {
            flow.suspects.confirm(&all[0], payload, answer_text(result));
        }
        self.stats.samples_resent += u64::from(doubtful);
        // The response to several samples does not say which of them it means.
        let is_proof = payload.samples() == 1 && result.text().contains("duplicate sample");
        self.stats.tally.resent_with_proof += u64::from(is_proof && doubtful == 1);
        if let lost @ 1.. = payload.samples() - doubtful {
            self.report_refused(payload, lost, cause, result, now);
        }
    }
}
