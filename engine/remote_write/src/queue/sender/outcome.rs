//! Counts what has become of the samples of a piece that has ended, and tells the operator.

use super::Sender;
use super::reports::{SHOWN_BYTES_MAX, response_text};
use crate::encode::wire::labels_text;
use crate::otlp::response::partial_success;
use crate::queue::Now;
use crate::queue::batch::Payload;
use crate::queue::causes::Cause;
use crate::queue::receivers::{StoredPart, is_about_exemplar, known_error};
use crate::queue::retry::{SendResult, Written, is_about_age, is_out_of_order};

/// What a receiver reports about a request that is not sent again. The fate of the samples that are
/// neither written nor refused is unknown.
struct Outcome {
    written: u32,
    refused: u32,
    cause: Cause,
}

impl Outcome {
    /// The outcome of an OTLP partial success, which does not say which points were rejected.
    fn of_partial(result: &SendResult, payload: &Payload) -> Option<Self> {
        let points = payload.otlp.as_ref()?;
        let (rejected, message) = partial_success(result.text())?;
        let known = known_error(400, message);
        // A count of 0 should mean a mere warning, but older versions of Mimir always report 0.
        if let Some(known) = known.filter(|_| rejected == 0 && !is_about_exemplar(message)) {
            return Some(Self {
                written: 0,
                refused: known.refused_samples(message).0.min(payload.samples()),
                cause: known.cause,
            });
        }
        let mut samples = points.samples.clone();
        samples.sort_unstable();
        Some(Self {
            written: samples.iter().rev().skip(rejected).sum(),
            refused: samples.iter().take(rejected).sum(),
            cause: known.map_or(Cause::NotWritten, |known| known.cause),
        })
    }

    fn of(result: &SendResult, payload: &Payload) -> Self {
        let samples = payload.samples();
        let code = result.status().unwrap_or(0);
        let text = result.text();
        let known = known_error(code, text);
        if known.is_some_and(|known| known.stored == StoredPart::AllSamples) {
            return Self {
                written: samples,
                refused: 0,
                cause: Cause::Refused,
            };
        }
        let known = known.filter(|known| known.stored == StoredPart::TheRest);
        // With an error, Cortex's headers report 0 written, whatever it has stored.
        let is_true = |written: &Written| known.is_none() || written.samples_up_to(1) > 0;
        let headers = result
            .written()
            .filter(|written| is_true(written) && !result.is_deduplicated());
        let unwritten = headers.map_or(0, |written| samples - written.samples_up_to(samples));
        let (cause, (refused, is_exact)) = match known {
            // Mimir fills in the headers before it checks the samples, so they are an upper limit.
            Some(known) => (known.cause, known.refused_samples(text)),
            None if code / 100 == 2 => (Cause::NotWritten, (0, true)),
            // At least one sample was refused, even if the headers count all as written.
            None => (Cause::Refused, (1, headers.is_some())),
        };
        // An error text counts series, and those of merged records have several samples.
        let is_exact = is_exact && !(known.is_some() && payload.is_merged);
        let refused = refused.max(unwritten).min(samples);
        Self {
            written: if is_exact { samples - refused } else { 0 },
            refused,
            cause,
        }
    }
}

impl Sender {
    /// Ends a piece of which the receiver has stored the valid samples.
    pub(super) fn acknowledge(&mut self, index: usize, result: &SendResult, now: Now) {
        let flow = &mut *self.flow;
        let payload = &mut flow.window.get_mut(index).payload;
        if payload.is_merged && is_about_age(result.text()) {
            // Cortex discards all samples under one copy of the labels if the first is too old.
            return payload.unmerge(&mut self.compressor);
        }
        flow.window.note_accepted(index);
        let piece = flow.window.end(index);
        if flow.suspects.has_any_of(&piece.targets) {
            for series in piece.payload.list_series() {
                flow.suspects.accept(&series);
            }
        }
        if !flow.is_retrying() {
            flow.reports.note_recovered();
        }
        let highest_ms = &mut self.stats.timestamp_ms_highest_sent;
        *highest_ms = piece.history.timestamp_ms_newest.max(*highest_ms);
        let doubtful = flow.sent_range.possible_duplicates(&piece, result);
        self.count(&piece.payload, doubtful, result, now);
    }

    /// Counts the samples of a finished payload. `doubtful` of them may have been delivered before.
    fn count(&mut self, payload: &Payload, doubtful: u32, result: &SendResult, now: Now) {
        let samples = payload.samples();
        let stats = &mut self.stats;
        let reports = &mut self.flow.reports;
        let is_error = !matches!(result.status(), Some(200..=299));
        let partial = Outcome::of_partial(result, payload);
        let is_complaint = is_error || partial.is_some();
        if partial.is_some() {
            reports.note_error(result, now);
        }
        let outcome = partial.unwrap_or_else(|| Outcome::of(result, payload));
        stats.samples_sent += u64::from(outcome.written);
        stats.deduplicated += u64::from(samples) * u64::from(result.is_deduplicated());
        stats.requests_partly_stored += u64::from(is_complaint && outcome.refused > 0);
        let rest = samples - outcome.written;
        if rest > 0 && doubtful > 0 {
            // The receiver has written the newest samples, if any.
            let lost = (samples - doubtful).saturating_sub(outcome.written);
            stats.samples_resent += u64::from(rest - lost);
            return stats.drop_samples(Cause::OutOfOrder, lost.into());
        }
        let text = result.text();
        // An error about age or order seldom concerns a single series, so samples of unknown fate
        // count under it too. With other errors, those samples were probably stored.
        let (cause, named) = match outcome.cause {
            _ if is_out_of_order(text) && !text.contains("exemplar") => (Cause::OutOfOrder, rest),
            Cause::Refused if outcome.refused < rest => (Cause::Refused, 0),
            cause => (cause, outcome.refused),
        };
        stats.drop_samples(cause, named.into());
        stats.drop_samples(Cause::BudgetSpent, (rest - named).into());
        if rest > 0 || is_complaint {
            reports.note_unwritten(outcome.refused, samples, result, now);
        }
    }

    /// Counts `samples` of a payload as dropped, and names one of its series in a notice.
    pub(super) fn report_refused(
        &mut self,
        payload: &Payload,
        samples: u32,
        cause: Cause,
        result: &SendResult,
        now: Now,
    ) {
        self.report_dropped(cause, samples, now, || {
            let series = labels_text(&payload.first_labels(), SHOWN_BYTES_MAX);
            (series, response_text(result))
        });
    }

    /// Counts dropped samples, and gives a notice unless there was one for `cause` lately.
    /// `describe` returns one of their series and the reason.
    pub(crate) fn report_dropped(
        &mut self,
        cause: Cause,
        samples: u32,
        now: Now,
        describe: impl FnOnce() -> (String, String),
    ) {
        self.stats.drop_samples(cause, samples.into());
        self.flow
            .reports
            .note_dropped(cause.group(), samples, now, describe);
    }
}
