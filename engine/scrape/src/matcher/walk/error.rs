//! Says where in a body a syntax error is.

use ringscrape_exposition::ParseError;

/// A syntax error in a body, with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BodyError {
    /// The line number, counted from 1.
    pub(crate) line: u64,
    /// The column in bytes, counted from 1.
    pub(crate) column: u64,
    pub(crate) reason: String,
    /// The offending text.
    pub(crate) near: String,
}

impl BodyError {
    /// An error in `rest`, which begins with line number `line` of the body.
    pub(crate) fn new(line: u64, rest: &[u8], error: ParseError) -> Self {
        let before = &rest[..error.offset.min(rest.len())];
        let line_start = memchr::memrchr(b'\n', before).map_or(0, |at| at + 1);
        Self {
            line: line + newlines(before),
            column: (before.len() - line_start) as u64 + 1,
            reason: error.reason,
            near: error.near,
        }
    }
}

pub(super) fn newlines(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}
