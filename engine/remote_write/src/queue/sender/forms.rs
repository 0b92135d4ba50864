//! Finds out whether a request has failed for its protocol version or compression.
//!
//! A request's *form* is its protocol version and compression. The form is ruled out first: a piece
//! that fails in zstd is retried in snappy, and one in 2.0 is tried in 1.0. `negotiation` keeps
//! what is learned.

use super::Sender;
use super::piece::Substitute;
use crate::compress::request::{Form, Message};
use crate::compress::v2::rewrite::series_fitting_v1;
use crate::queue::Now;
use crate::queue::causes::Cause;
use crate::queue::retry::SendResult;
use crate::queue::verdict::{Verdict, has_examined_samples};

/// Whether the receiver could read a request's form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FormSupport {
    Supported,
    Unsupported,
    Unknown,
}

/// Whether a response refuses a request for what is in it, which may be its form.
fn is_refusal(result: &SendResult) -> bool {
    let is_too_large = result.status() == Some(413);
    (Verdict::of(result) == Verdict::Refused && !is_too_large) || result.status() == Some(406)
}

impl Sender {
    /// Returns the response to act on, or `None` if the piece is simply resent in another form. If
    /// this request has tried the other form, `first_failure` is the response to the usual form.
    pub(super) fn check_form<'a>(
        &mut self,
        index: usize,
        result: &'a SendResult,
        first_failure: Option<&'a SendResult>,
        now: Now,
    ) -> Option<&'a SendResult> {
        let was_second = self.form().message == Message::V2;
        let reading = self.negotiate(index, result, now);
        if was_second && self.form().message == Message::V1 {
            let failure = first_failure.unwrap_or(result);
            self.flow.reports.note_fallback(failure);
        }
        let is_stalled = self.flow.is_stalled();
        let piece = self.flow.window.get_mut(index);
        // If the form that failed has been abandoned meanwhile, that failure no longer matters.
        let first_failure =
            first_failure.filter(|_| piece.last_attempt.form != self.negotiation.safe_form());
        let may_have_read = was_second && !matches!(result.status(), Some(406 | 415));
        match (reading, first_failure) {
            (FormSupport::Supported, _) => Some(result),
            (FormSupport::Unsupported, None) => None,
            (FormSupport::Unknown, None) => {
                (!self.try_other_form(index, result, now)).then_some(result)
            }
            // A 2xx from a receiver that ignored the body must not count as a success.
            (_, Some(failure)) if Verdict::of(result) == Verdict::Done => {
                (!was_second).then_some(failure)
            }
            // It is still open whether the samples or their form were refused.
            (_, Some(failure))
                if may_have_read
                    && is_refusal(failure)
                    && Verdict::of(result) != Verdict::Refused =>
            {
                piece.has_tried_other_form = false;
                Some(result)
            }
            // If 2.0 only ever gets errors, use the 1.0 response, which says more about the
            // samples.
            (_, Some(_)) if may_have_read && (!self.negotiation.has_worked() || is_stalled) => {
                Some(result)
            }
            (_, Some(failure)) => Some(failure),
        }
    }

    /// Learns from a response whether the receiver reads the form of the piece's latest attempt.
    fn negotiate(&mut self, index: usize, result: &SendResult, now: Now) -> FormSupport {
        let negotiation = &mut self.negotiation;
        let piece = self.flow.window.get_mut(index);
        let latest = &mut piece.last_attempt;
        if negotiation.is_unsupported(latest.form, result, now.monotonic_ms) {
            piece.history.may_have_arrived |= Verdict::of(result) == Verdict::Done;
            return FormSupport::Unsupported;
        }
        piece.history.may_have_arrived |= result.is_ambiguous();
        // A different error in the fallback form shows that the preferred form was at fault. That
        // is no reason to give up 2.0 once it has worked, because 1.0 cannot carry everything.
        let has_got_further = latest.failure.is_some_and(|(form, status)| {
            let is_cheap = form.message == Message::V1 || !negotiation.has_worked();
            is_cheap
                && form == negotiation.form()
                && negotiation.is_fallback(latest.form)
                && form != latest.form
                && status != result.status()
        });
        let is_understood = result.written().is_some() || has_got_further;
        if has_examined_samples(result) || (is_refusal(result) && is_understood) {
            negotiation.note_supported(latest.form, latest.failure.take(), now.monotonic_ms);
            return FormSupport::Supported;
        }
        latest.failure = Some((latest.form, result.status()));
        FormSupport::Unknown
    }

    /// Schedules an immediate retry in another form, if the form may be why the piece has failed.
    /// Returns whether it did.
    fn try_other_form(&mut self, index: usize, result: &SendResult, now: Now) -> bool {
        let negotiation = &self.negotiation;
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        let form = piece.last_attempt.form;
        let samples = piece.payload.series;
        let Some(status) = result.status() else {
            return false;
        };
        if form != negotiation.safe_form() {
            let may_be_form = match (Verdict::of(result), status) {
                (_, 413) => {
                    samples == 1
                        || (samples <= flow.size.safe_samples() && negotiation.is_unconfirmed(form))
                }
                (Verdict::Busy, _) => status == 500 && result.retry_after_ms().is_none(),
                (verdict, _) => verdict != Verdict::Down,
            };
            piece.history.uses_safe_form |= may_be_form;
            return may_be_form && !(negotiation.has_worked() && flow.size.is_risky(samples));
        }
        let (Some(other), None) = (negotiation.other_form(), result.written()) else {
            return false;
        };
        let is_doubted = negotiation.is_on_probation();
        let is_likely = match (form.message, status) {
            (_, 415) | (Message::V2, 400 | 406) => !piece.has_tried_other_form || is_doubted,
            (Message::V2, 500) => !piece.is_retry() && (!negotiation.has_worked() || is_doubted),
            (Message::V2, _) => is_refusal(result) && is_doubted,
            (Message::V1, _) => false,
        };
        // An ordinary outage only justifies trying a form that Prometheus would send.
        let is_possible = other.message == Message::V2
            || matches!(status, 400 | 415)
            || (form.message == Message::V2 && matches!(status, 406 | 422 | 500));
        let has_turn = is_possible && flow.pacing.claim_other_form_try(now.monotonic_ms);
        (is_likely || has_turn) && self.retry_in_form(index, other, result)
    }

    /// Schedules the next attempt in `form`, if that can carry any of the piece's samples.
    fn retry_in_form(&mut self, index: usize, form: Form, result: &SendResult) -> bool {
        let payload = &self.flow.window.get(index).payload;
        if payload.form.message == Message::V2 {
            let fit = series_fitting_v1(&payload.raw());
            if !fit.contains(&true) {
                return false;
            } else if fit.contains(&false) {
                let parts = payload.split(&mut self.compressor, |series, _| fit[series as usize]);
                self.flow.window.split(index, parts);
            }
        }
        let piece = self.flow.window.get_mut(index);
        piece.has_tried_other_form = true;
        piece.substitute = Some(Substitute::OtherForm(form, result.clone()));
        true
    }

    /// After a fallback to 1.0, drops the histograms with custom buckets, which it cannot carry.
    /// Returns whether the piece had any.
    pub(super) fn drop_custom_buckets(&mut self, index: usize) -> bool {
        let payload = &self.flow.window.get(index).payload;
        if (payload.form.message, self.form().message) != (Message::V2, Message::V1) {
            return false;
        }
        let fit = series_fitting_v1(&payload.raw());
        if !fit.contains(&false) {
            return false;
        }
        let [rest, custom] = payload.split(&mut self.compressor, |series, _| fit[series as usize]);
        let samples = custom.map_or(0, |custom| custom.series);
        self.stats
            .drop_samples(Cause::CustomBuckets, samples.into());
        self.flow.window.split(index, [rest, None]);
        true
    }
}
