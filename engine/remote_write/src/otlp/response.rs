//! Translates OTLP responses to the status and text that mean the same in remote write, which is
//! all that the queue and a relaying peer understand.
//!
//! Source: opentelemetry-proto, docs/specification.md.

use super::wire::{number, part, parts, text};

const REJECTED_PREFIX: &str = "rejected points: ";

/// The gRPC status codes in order, each with its HTTP status. As in remote write, wrong credentials
/// and a wrong address lose no samples.
const GRPC_CODES: [(&str, u16); 17] = [
    ("OK", 200),
    ("CANCELLED", 503),
    ("UNKNOWN", 500),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 400),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 503),
    ("OUT_OF_RANGE", 503),
    ("UNIMPLEMENTED", 404),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 503),
    ("UNAUTHENTICATED", 401),
];
/// How the gRPC servers for Go and C, Java, and Rust say that a message is too large.
const TOO_LARGE: [&str; 3] = ["larger than max", "exceeds maximum size", "too large"];

/// A response in the terms of remote write.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OtlpResponse {
    pub(crate) code: u16,
    pub(crate) message: String,
    /// The number of rejected points in a partial success.
    pub(crate) rejected: Option<u64>,
    pub(crate) retry_after_ms: Option<u64>,
}

impl OtlpResponse {
    /// Reads an HTTP response. Many receivers send errors as text instead of a `Status`.
    pub(crate) fn from_http(code: u16, body: &[u8]) -> Self {
        let (message, rejected) = match (code, body) {
            (200..=299, [0x0a, ..]) => (part(part(body, 1), 2), Some(number(part(body, 1), 1))),
            // With a 202, an HA tracker says why it has discarded the request.
            (200..=299, _) if code != 202 => Default::default(),
            (_, [0x08 | 0x12, ..]) => (part(body, 2), None),
            _ => (body, None),
        };
        Self {
            code,
            message: String::from_utf8_lossy(message).trim().to_owned(),
            rejected: rejected.map(|count| (count as i64).max(0) as u64),
            retry_after_ms: None,
        }
    }

    /// Reads a gRPC error. `details` is its `Status`, if it has one.
    pub(crate) fn from_grpc(code: usize, message: &str, details: &[u8]) -> Self {
        let (name, status) = GRPC_CODES.get(code).copied().unwrap_or(GRPC_CODES[2]);
        let info = parts(details, 3).find(|any| text(any, 1).ends_with("google.rpc.RetryInfo"));
        let retry_after_ms = info.map(|any| part(part(any, 2), 1)).map(|delay| {
            number(delay, 1)
                .saturating_mul(1_000)
                .saturating_add(number(delay, 2) / 1_000_000)
        });
        let is_too_large = matches!(name, "RESOURCE_EXHAUSTED" | "OUT_OF_RANGE")
            && info.is_none()
            && TOO_LARGE.iter().any(|words| message.contains(words));
        Self {
            code: if is_too_large { 413 } else { status },
            message: format!("{message} (gRPC {name})").trim().to_owned(),
            rejected: None,
            retry_after_ms: retry_after_ms.filter(|delay_ms| *delay_ms > 0),
        }
    }

    /// The response text for the queue. It is empty for a success, unless the receiver has added a
    /// message or rejected points.
    pub(crate) fn into_text(self) -> String {
        match (self.rejected, &*self.message) {
            (None, _) | (Some(0), "") => self.message,
            (Some(rejected), "") => format!("{REJECTED_PREFIX}{rejected}"),
            (Some(rejected), message) => format!("{REJECTED_PREFIX}{rejected}; {message}"),
        }
    }
}

/// The number of rejected points and the receiver's message in the text of a partial success.
pub(crate) fn partial_success(text: &str) -> Option<(usize, &str)> {
    let rest = text.strip_prefix(REJECTED_PREFIX)?;
    let (number, message) = rest.split_once(';').unwrap_or((rest, ""));
    Some((number.parse().ok()?, message.trim_start()))
}
