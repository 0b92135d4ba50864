//! Finds out whether a request has failed for its protocol version or compression.
//!
//! The form comes first: a piece that fails in zstd is repeated in snappy, and one in 2.0 is tried
//! in 1.0. `negotiation` keeps what is learned.

use super::Sender;
use super::piece::StandIn;
use crate::compress::request::{Form, Message};
use crate::compress::v2::rewrite::fit_first_version;
use crate::queue::Now;
use crate::queue::causes::Cause;
use crate::queue::retry::SendResult;
use crate::queue::verdict::{Verdict, is_judgement};

/// Whether the receiver could read a request's form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reading {
    Read,
    Unsupported,
    Unknown,
}

/// Whether a response refuses a request for what is in it, which may be its form.
fn is_refusal(result: &SendResult) -> bool {
    let is_too_large = result.status() == Some(413);
    (Verdict::of(result) == Verdict::Refused && !is_too_large) || result.status() == Some(406)
}

impl Sender {
    /// Returns the response to act on, unless the piece is just sent again in another form.
    /// `first_failure` is that in the usual form, if this request has tried the other one.
    pub(super) fn settle_form<'a>(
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
        // If the form that failed has been given up meanwhile, the failure says nothing more.
        let first_failure = first_failure.filter(|_| piece.latest.form != self.negotiation.plain());
        let may_have_read = was_second && !matches!(result.status(), Some(406 | 415));
        match (reading, first_failure) {
            (Reading::Read, _) => Some(result),
            (Reading::Unsupported, None) => None,
            (Reading::Unknown, None) => {
                (!self.try_other_form(index, result, now)).then_some(result)
            }
            // A success that has ignored the body must not count as one.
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
            // A 2.0 that only gets errors hides what the receiver says of the samples.
            (_, Some(_)) if may_have_read && (!self.negotiation.has_worked() || is_stalled) => {
                Some(result)
            }
            (_, Some(failure)) => Some(failure),
        }
    }

    /// Learns from a response whether the receiver reads the form of the piece's latest attempt.
    fn negotiate(&mut self, index: usize, result: &SendResult, now: Now) -> Reading {
        let negotiation = &mut self.negotiation;
        let piece = self.flow.window.get_mut(index);
        let latest = &mut piece.latest;
        if negotiation.is_unsupported(latest.form, result, now.monotonic_ms) {
            piece.history.may_have_arrived |= Verdict::of(result) == Verdict::Done;
            return Reading::Unsupported;
        }
        piece.history.may_have_arrived |= result.is_unclear();
        // Another error in the fallback shows that the form was at fault. 2.0 is not given up for
        // that once it has worked, because 1.0 cannot carry everything.
        let has_got_further = latest.failure.is_some_and(|(form, status)| {
            let is_cheap = form.message == Message::V1 || !negotiation.has_worked();
            is_cheap
                && form == negotiation.form()
                && negotiation.is_fallback(latest.form)
                && form != latest.form
                && status != result.status()
        });
        let is_understood = result.written().is_some() || has_got_further;
        if is_judgement(result) || (is_refusal(result) && is_understood) {
            negotiation.was_read(latest.form, latest.failure.take(), now.monotonic_ms);
            return Reading::Read;
        }
        latest.failure = Some((latest.form, result.status()));
        Reading::Unknown
    }

    /// Has the piece sent again at once in another form, if its form may be why it has failed.
    /// Returns whether it did.
    fn try_other_form(&mut self, index: usize, result: &SendResult, now: Now) -> bool {
        let negotiation = &self.negotiation;
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        let form = piece.latest.form;
        let samples = piece.payload.series;
        let Some(status) = result.status() else {
            return false;
        };
        if form != negotiation.plain() {
            let may_be_form = match (Verdict::of(result), status) {
                (_, 413) => {
                    samples == 1 || (samples <= flow.size.plain() && negotiation.is_guess(form))
                }
                (Verdict::Busy, _) => status == 500 && result.retry_after_ms().is_none(),
                (verdict, _) => verdict != Verdict::Down,
            };
            piece.history.is_plain |= may_be_form;
            return may_be_form && !(negotiation.has_worked() && flow.size.is_risky(samples));
        }
        let (Some(other), None) = (negotiation.other(), result.written()) else {
            return false;
        };
        let is_doubted = negotiation.is_doubted();
        let is_likely = match (form.message, status) {
            (_, 415) | (Message::V2, 400 | 406) => !piece.has_tried_other_form || is_doubted,
            (Message::V2, 500) => !piece.is_repeat() && (!negotiation.has_worked() || is_doubted),
            (Message::V2, _) => is_refusal(result) && is_doubted,
            (Message::V1, _) => false,
        };
        // An ordinary outage is a reason only to try what Prometheus would send.
        let is_possible = other.message == Message::V2
            || matches!(status, 400 | 415)
            || (form.message == Message::V2 && matches!(status, 406 | 422 | 500));
        let has_turn = is_possible && flow.pacing.take_turn_of_other_form(now.monotonic_ms);
        (is_likely || has_turn) && self.ask_in_form(index, other, result)
    }

    /// Has the next attempt made in `form`, if that can carry any of the piece.
    fn ask_in_form(&mut self, index: usize, form: Form, result: &SendResult) -> bool {
        let payload = &self.flow.window.get(index).payload;
        if payload.form.message == Message::V2 {
            let fit = fit_first_version(&payload.raw());
            if !fit.contains(&true) {
                return false;
            } else if fit.contains(&false) {
                let parts = payload.split(&mut self.compressor, |series, _| fit[series as usize]);
                self.flow.window.split(index, parts);
            }
        }
        let piece = self.flow.window.get_mut(index);
        piece.has_tried_other_form = true;
        piece.stand_in = Some(StandIn::OtherForm(form, result.clone()));
        true
    }

    /// After a fallback to 1.0, drops the histograms with custom buckets, which it cannot carry.
    /// Returns whether the piece had any.
    pub(super) fn drop_custom_buckets(&mut self, index: usize) -> bool {
        let payload = &self.flow.window.get(index).payload;
        if (payload.form.message, self.form().message) != (Message::V2, Message::V1) {
            return false;
        }
        let fit = fit_first_version(&payload.raw());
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
