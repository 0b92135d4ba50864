//! Keeps what a queue tells the operator: the latest responses, and notices at a limited rate.

use crate::queue::retry::SendResult;
use crate::queue::stats::{DropCause, LastAnswer};
use crate::queue::{Notice, Now, RefusedSeries};

const NOTICES_MAX: usize = 32;
/// The minimum time between two notices that say that requests are being retried.
const RETRYING_QUIET_MS: u64 = 60_000;
/// The minimum time between two notices that say that the receiver wrote only part of a request.
const UNWRITTEN_QUIET_MS: u64 = 10 * 60_000;
/// The minimum time between two notices about samples dropped for the same cause.
const DROPPED_QUIET_MS: u64 = 60_000;
/// The maximum number of bytes of a series' labels or of a response that a notice shows.
pub(super) const SHOWN_BYTES_MAX: usize = 300;

#[derive(Debug, Default)]
pub(super) struct Reports {
    notices: Vec<Notice>,
    last_response: Option<LastAnswer>,
    last_error: Option<LastAnswer>,
    /// For each cause of dropping samples: the number not yet reported, and the earliest time for
    /// the next notice.
    dropped: [(u32, u64); DropCause::ALL.len()],
    /// During an outage of the receiver, the earliest time for the next notice about retries.
    retrying_quiet_until_ms: Option<u64>,
    unwritten_quiet_until_ms: u64,
    /// A failing series to report because its target is held, and the time of the latest such
    /// report.
    held: Option<RefusedSeries>,
    held_ms: Option<u64>,
    /// Whether the fallback from remote write 2.0 to 1.0 has been reported.
    has_fallen_back: bool,
}

impl Reports {
    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// The latest response, and the latest one that was an error.
    pub(super) fn responses(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        (self.last_response.as_ref(), self.last_error.as_ref())
    }

    /// Keeps the response for the status page.
    pub(super) fn note_response(&mut self, result: &SendResult, now: Now) {
        let (status, text) = match result {
            SendResult::Status { code, reason, .. } => (*code, reason.as_str()),
            SendResult::TimedOut => (0, "the request timed out"),
            SendResult::Failed(error) | SendResult::Unreached(error) => (0, error.as_str()),
        };
        if let Some(last) = &mut self.last_response
            && status / 100 == 2
            && last.status / 100 == 2
        {
            last.at_ms = now.unix_ms;
            if text.is_empty() && !last.text.is_empty() {
                last.text = Default::default();
            }
            return;
        }
        let is_same = |last: &&LastAnswer| last.status == status;
        let since_ms = self.last_response.as_ref().filter(is_same);
        let response = LastAnswer {
            status,
            text: truncate_for_display(text.trim().lines().next().unwrap_or_default()).into(),
            since_ms: since_ms.map_or(now.unix_ms, |last| last.since_ms),
            at_ms: now.unix_ms,
        };
        if status / 100 != 2 {
            self.last_error = Some(response.clone());
        }
        self.last_response = Some(response);
    }

    /// Keeps a response as the latest error, although the receiver works.
    pub(super) fn note_error(&mut self, result: &SendResult, now: Now) {
        self.last_error = Some(LastAnswer {
            status: result.status().unwrap_or(0),
            text: truncate_for_display(result.text()).into(),
            since_ms: now.unix_ms,
            at_ms: now.unix_ms,
        });
    }

    /// Notes that the receiver has stored samples, and that no request is stuck.
    pub(super) fn note_recovered(&mut self) {
        if self.retrying_quiet_until_ms.take().is_some() {
            self.notice(Notice::Recovered);
        }
    }

    pub(super) fn note_retry(&mut self, result: &SendResult, now: Now) {
        let quiet_until_ms = self.retrying_quiet_until_ms.unwrap_or_default();
        if now.monotonic_ms >= quiet_until_ms {
            self.retrying_quiet_until_ms = Some(now.monotonic_ms + RETRYING_QUIET_MS);
            let response = response_text(result);
            self.notice(Notice::Retrying { answer: response });
        }
    }

    pub(super) fn note_config_fault(&mut self, result: &SendResult) {
        self.retrying_quiet_until_ms.get_or_insert(0);
        if let SendResult::Status { code, reason, .. } = result {
            let code = *code;
            let reason = truncate_for_display(reason);
            self.notice(Notice::ConfigFault { code, reason });
        }
    }

    /// Notes a series that has failed in a request of its own. A new one is reported sooner.
    pub(super) fn note_held(&mut self, series: &RefusedSeries, now: Now) {
        let quiet_ms = if series.times == 1 {
            RETRYING_QUIET_MS
        } else {
            UNWRITTEN_QUIET_MS
        };
        if self
            .held_ms
            .is_none_or(|at_ms| now.monotonic_ms >= at_ms + quiet_ms)
        {
            self.held = Some(series.clone());
            self.held_ms = Some(now.monotonic_ms);
        }
    }

    pub(super) fn take_held(&mut self) -> Option<RefusedSeries> {
        self.held.take()
    }

    pub(super) fn note_fallback(&mut self, result: &SendResult) {
        if !std::mem::replace(&mut self.has_fallen_back, true) {
            let response = response_text(result);
            self.notice(Notice::FellBack { answer: response });
        }
    }

    /// Makes the next fallback be reported again.
    pub(super) fn reset_fallback_notice(&mut self) {
        self.has_fallen_back = false;
    }

    /// Notes that the receiver has not written at least `samples` of a request's `of`.
    pub(super) fn note_unwritten(&mut self, samples: u32, of: u32, result: &SendResult, now: Now) {
        if now.monotonic_ms >= self.unwritten_quiet_until_ms {
            self.unwritten_quiet_until_ms = now.monotonic_ms + UNWRITTEN_QUIET_MS;
            let response = response_text(result);
            self.notice(Notice::NotWritten {
                samples,
                of,
                answer: response,
            });
        }
    }

    /// Notes dropped samples. `describe` returns one of their series and the reason.
    pub(super) fn note_dropped(
        &mut self,
        cause: DropCause,
        samples: u32,
        now: Now,
        describe: impl FnOnce() -> (String, String),
    ) {
        let (unreported, quiet_until_ms) = &mut self.dropped[cause as usize];
        *unreported = unreported.saturating_add(samples);
        if now.monotonic_ms >= *quiet_until_ms {
            *quiet_until_ms = now.monotonic_ms + DROPPED_QUIET_MS;
            let samples = std::mem::take(unreported);
            let (series, response) = describe();
            self.notice(Notice::Dropped {
                cause,
                samples,
                series,
                answer: response,
            });
        }
    }

    fn notice(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }
}

/// Describes the outcome of a request for a log message.
pub(super) fn response_text(result: &SendResult) -> String {
    match result {
        SendResult::Status { code, reason, .. } => {
            format!("{code}: {}", truncate_for_display(reason))
                .trim_end()
                .to_owned()
        }
        SendResult::TimedOut => "the request timed out".to_owned(),
        SendResult::Failed(error) | SendResult::Unreached(error) => truncate_for_display(error),
    }
}

/// Truncates a text and puts it on one line, for a log message.
fn truncate_for_display(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(SHOWN_BYTES_MAX)
        .collect::<String>()
        .trim()
        .to_owned()
}
