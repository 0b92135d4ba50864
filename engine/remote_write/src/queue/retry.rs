//! Retry policy for remote write: maps each response to an action, such as retrying or splitting.
//!
//! Status codes follow the Prometheus remote write specifications, with two differences: data that
//! the receiver may accept later is not dropped, and a rejected request is divided to save its
//! valid samples.

use crate::compress::request::{Form, Message};
use crate::queue::receivers::{StoredPart, is_deduplicated, known_error};
use std::time::UNIX_EPOCH;

pub use ringscrape_base::backoff::Backoff;

/// The outcome of sending a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SendResult {
    /// The receiver responded.
    Status {
        /// HTTP status code.
        code: u16,
        /// The `Retry-After` header, as a delay from now.
        retry_after_ms: Option<u64>,
        /// The start of the response body.
        reason: String,
        /// The counts that the receiver reports as written. Remote write 2.0 receivers send them.
        written: Option<Written>,
    },
    /// No response arrived within `remote_timeout`.
    TimedOut,
    /// Sending the request or reading the response failed. The message contains no credentials.
    Failed(String),
    /// Connecting failed, so nothing was sent. The message contains no credentials.
    Unreached(String),
}

impl SendResult {
    pub(crate) fn status(&self) -> Option<u16> {
        match self {
            Self::Status { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// The start of the response body, which is empty if there was no response.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Status { reason, .. } => reason,
            _ => "",
        }
    }

    pub(crate) fn retry_after_ms(&self) -> Option<u64> {
        match self {
            Self::Status { retry_after_ms, .. } => *retry_after_ms,
            _ => None,
        }
    }

    pub(crate) fn written(&self) -> Option<Written> {
        match self {
            Self::Status { written, .. } => *written,
            _ => None,
        }
    }

    pub(crate) fn is_deduplicated(&self) -> bool {
        self.status()
            .is_some_and(|code| is_deduplicated(code, self.text()))
    }

    /// Whether the receiver has read a request in this `form` as an empty 1.0 message.
    pub(crate) fn has_ignored_body(&self, form: Form) -> bool {
        matches!(self.status(), Some(200..=299))
            && form.message == Message::V2
            && self.written().is_none()
            && !self.is_deduplicated()
    }

    /// Whether the request has failed in a way that leaves open if it was stored.
    pub(crate) fn is_ambiguous(&self) -> bool {
        match self {
            Self::Status { code, .. } => matches!(code, 408 | 425 | 500..),
            Self::TimedOut | Self::Failed(_) => true,
            Self::Unreached(_) => false,
        }
    }
}

/// The counts from the `X-Prometheus-Remote-Write-*-Written` response headers. A missing header
/// counts as zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Written {
    /// Float samples written.
    pub samples: u64,
    /// Native histograms written.
    pub histograms: u64,
    /// Exemplars written.
    pub exemplars: u64,
}

impl Written {
    /// The number of samples and histograms written, capped at the request's `series` count.
    pub(crate) fn samples_up_to(self, series: u32) -> u32 {
        let all = self.samples.saturating_add(self.histograms);
        u32::try_from(all).unwrap_or(u32::MAX).min(series)
    }
}

/// What to do with a request, given its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The receiver accepted the request.
    Done,
    /// The receiver stored all samples except those that it found faulty.
    PartlyStored,
    /// Resend the request after a pause.
    Retry {
        /// The `Retry-After` delay, capped at `RETRY_AFTER_MS_MAX`.
        retry_after_ms: Option<u64>,
    },
    /// The URL, the credentials or the protocol is wrong: send again after a pause and tell the
    /// operator.
    ConfigFault,
    /// The request is too large: split it in half, and send smaller requests from now on.
    TooLarge,
    /// The receiver rejected samples as out of order, duplicate or too old.
    OutOfOrder,
    /// The receiver rejected some of the samples: bisect the request to find them.
    Refused,
    /// The receiver returned 429 and `retry_on_http_429` is off, so the request is not retried.
    RateLimited,
}

/// The least time that queues wait for each other's watermarks, so that a queue can recover from an
/// error such as wrong credentials.
pub const CONFIG_FAULT_PAUSE_MS: u64 = 30_000;
/// Upper limit on `Retry-After`, so that a mistyped value cannot stop sending for a day.
pub const RETRY_AFTER_MS_MAX: u64 = 10 * 60_000;

/// Chooses the action for a response from its status code, its body and its
/// `X-Prometheus-Remote-Write-*-Written` headers.
pub fn decide(result: &SendResult, retry_on_http_429: bool) -> Action {
    let SendResult::Status {
        code,
        retry_after_ms,
        reason,
        written,
    } = result
    else {
        return Action::Retry {
            retry_after_ms: None,
        };
    };
    let retry = Action::Retry {
        retry_after_ms: retry_after_ms.map(|delay_ms| delay_ms.min(RETRY_AFTER_MS_MAX)),
    };
    let stored_the_rest = || {
        let stored = known_error(*code, reason).map(|known| known.stored);
        matches!(stored, Some(StoredPart::TheRest | StoredPart::AllSamples))
    };
    match code {
        200..=299 => Action::Done,
        429 if stored_the_rest() => Action::PartlyStored,
        429 if retry_on_http_429 => retry,
        429 => Action::RateLimited,
        // Request Timeout and Too Early are temporary, like a 5xx.
        408 | 425 => retry,
        413 => Action::TooLarge,
        // The address, the credentials or the protocol is wrong, not the samples. Redirects that
        // are safe to follow have already been followed.
        300..=399 | 401..=405 | 407 | 410 | 411 | 415 | 421 | 426 | 431 => Action::ConfigFault,
        400..=499
            if stored_the_rest() || written.is_some_and(|written| written.samples_up_to(1) > 0) =>
        {
            Action::PartlyStored
        }
        400 | 422 if is_out_of_order(reason) => Action::OutOfOrder,
        400..=499 => Action::Refused,
        _ => retry,
    }
}

/// Whether the response body says that samples are out of order, duplicate or too old.
///
/// Source of the texts: Prometheus storage/interface.go `ErrOutOfOrderSample`,
/// `ErrDuplicateSampleForTimestamp`, `ErrTooOldSample`, `ErrOutOfBounds`.
pub fn is_out_of_order(reason: &str) -> bool {
    has_any(
        reason,
        &["out of order", "out-of-order", "duplicate sample"],
    ) || is_about_age(reason)
}

/// Whether the response body says that samples are too old, which they can be on first arrival.
pub(crate) fn is_about_age(reason: &str) -> bool {
    has_any(reason, &["too old", "too-old", "out of bounds"])
}

/// Whether the response body says that the receiver has the same or newer samples of a series.
pub(crate) fn is_about_order(reason: &str) -> bool {
    is_out_of_order(reason) && !is_about_age(reason)
}

fn has_any(reason: &str, texts: &[&str]) -> bool {
    let reason = reason.to_ascii_lowercase();
    texts.iter().any(|text| reason.contains(text))
}

/// Parses a `Retry-After` header (seconds or an HTTP date) into a delay from `now_unix_ms`. Returns
/// 0 for a date in the past, and `None` for an invalid value.
///
/// Source: RFC 9110, sections 5.6.7 and 10.2.3.
pub fn retry_after_ms(header: &str, now_unix_ms: i64) -> Option<u64> {
    let header = header.trim();
    if !header.is_empty() && header.bytes().all(|byte| byte.is_ascii_digit()) {
        let seconds = header.parse::<u64>().unwrap_or(u64::MAX);
        return Some(seconds.saturating_mul(1_000));
    }
    let date_unix_ms = http_date_unix_ms(header)?;
    Some(date_unix_ms.saturating_sub(now_unix_ms).max(0) as u64)
}

/// An HTTP date such as `Sun, 06 Nov 1994 08:49:37 GMT`, in milliseconds since the Unix epoch.
fn http_date_unix_ms(text: &str) -> Option<i64> {
    let date = httpdate::parse_http_date(text).ok()?;
    i64::try_from(date.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: u16, reason: &str) -> SendResult {
        SendResult::Status {
            code,
            retry_after_ms: None,
            reason: reason.to_owned(),
            written: None,
        }
    }

    const RETRY: Action = Action::Retry {
        retry_after_ms: None,
    };

    #[test]
    fn each_status_has_its_action() {
        let cases = [
            (200, "", Action::Done),
            (204, "", Action::Done),
            (302, "", Action::ConfigFault),
            (400, "invalid labels", Action::Refused),
            (400, "out of order sample", Action::OutOfOrder),
            (400, "duplicate sample for timestamp", Action::OutOfOrder),
            (400, "too old sample", Action::OutOfOrder),
            (
                400,
                "sample is out of order (err-mimir-sample-out-of-order)",
                Action::PartlyStored,
            ),
            (401, "", Action::ConfigFault),
            (403, "", Action::ConfigFault),
            (404, "", Action::ConfigFault),
            (408, "", RETRY),
            (409, "conflict", Action::PartlyStored),
            (409, "<h1>409 Conflict</h1>", Action::Refused),
            (
                400,
                "label name too long for metric (actual: 9",
                Action::PartlyStored,
            ),
            (
                400,
                "labels size bytes exceeded for metric",
                Action::PartlyStored,
            ),
            (
                400,
                "exemplar missing labels, timestamp: 1",
                Action::PartlyStored,
            ),
            (409, "out of order", Action::PartlyStored),
            (413, "", Action::TooLarge),
            (415, "", Action::ConfigFault),
            (422, "", Action::Refused),
            (429, "", RETRY),
            (
                429,
                "per-user series limit of 9 exceeded (err-mimir-max-series-per-user)",
                Action::PartlyStored,
            ),
            (
                429,
                "9 series (err-mimir-max-active-series)",
                Action::PartlyStored,
            ),
            (429, "too fast (err-mimir-tenant-max-ingestion-rate)", RETRY),
            (
                400,
                "(err-mimir-max-native-histogram-buckets)",
                Action::PartlyStored,
            ),
            (
                400,
                "(err-mimir-tenant-too-many-ha-clusters)",
                Action::Refused,
            ),
            (
                400,
                "user=7: err: out of order sample",
                Action::PartlyStored,
            ),
            (
                400,
                "quorum, code = Code(400) desc = user=7: err",
                Action::PartlyStored,
            ),
            (
                400,
                "duplicate sample for timestamp, user=7",
                Action::OutOfOrder,
            ),
            (429, "user=7: too many requests", RETRY),
            (500, "user=7: per-user series limit", RETRY),
            (500, "out of order sample", RETRY),
            (503, "", RETRY),
            (600, "", RETRY),
        ];
        for (code, reason, action) in cases {
            assert_eq!(
                decide(&status(code, reason), true),
                action,
                "{code} {reason}"
            );
        }
        assert_eq!(decide(&status(429, ""), false), Action::RateLimited);
        assert_eq!(decide(&SendResult::TimedOut, true), RETRY);
        assert_eq!(decide(&SendResult::Failed(String::new()), true), RETRY);
    }

    #[test]
    fn retry_after_is_bounded() {
        let result = SendResult::Status {
            code: 503,
            retry_after_ms: Some(u64::MAX),
            reason: String::new(),
            written: None,
        };
        let action = Action::Retry {
            retry_after_ms: Some(RETRY_AFTER_MS_MAX),
        };
        assert_eq!(decide(&result, true), action);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now_unix_ms = 784_111_777_000; // Sun, 06 Nov 1994 08:49:37 GMT
        let cases = [
            ("0", Some(0)),
            (" 120 ", Some(120_000)),
            ("99999999999999999999999", Some(u64::MAX)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(0)),
            ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60_000)),
            ("Mon, 07 Nov 1994 08:49:37 GMT", Some(86_400_000)),
            ("Sat, 05 Nov 1994 08:49:37 GMT", Some(0)),
            ("Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
            ("Sunday, 06-Nov-94 08:50:37 GMT", Some(60_000)),
            ("Sun Nov  6 08:50:37 1994", Some(60_000)),
            ("", None),
            ("-1", None),
            ("1.5", None),
            ("Sun, 06 Nov 1994 08:49 GMT", None),
            ("Sun, 06 vNo 1994 08:49:37 GMT", None),
            ("Sun, 66 Nov 1994 08:49:37 GMT", None),
            ("häßlich, 06 Nov", None),
        ];
        for (header, delay_ms) in cases {
            assert_eq!(retry_after_ms(header, now_unix_ms), delay_ms, "{header}");
        }
        // 29 February, and the day after.
        let leap = http_date_unix_ms("Thu, 29 Feb 2024 00:00:00 GMT");
        assert_eq!(leap, Some(1_709_164_800_000));
        let march = http_date_unix_ms("Fri, 01 Mar 2024 00:00:00 GMT");
        assert_eq!(march, Some(1_709_251_200_000));
    }
}
