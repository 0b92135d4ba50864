//! A fast path that finds the end of a series (metric name and labels) written in the usual syntax
//! of client libraries.

use super::vector::{Vector, find};

/// The end of the series at `at`, if it is `NAME` or `NAME{LABEL="VALUE",…}` in unescaped ASCII,
/// followed by one space and a value. Otherwise, or near the end of `bytes`, returns `None` and
/// leaves the series to the full grammar.
#[inline(always)]
pub(super) fn series(bytes: &[u8], at: usize) -> Option<usize> {
    let mut end = metric_name(bytes, at)?;
    if bytes[end] == b'{' {
        let mut next = b',';
        while next == b',' {
            let equals = label_name(bytes, end + 1)?;
            let value = equals + 2;
            if *bytes.get(equals..value)? != *b"=\"" {
                return None;
            }
            end = find(bytes, value, |text| {
                // Also stop at non-ASCII bytes, and leave them to the full parser, which checks
                // that they are valid UTF-8.
                let ends = text.or(text.equal_to(b'"')).or(text.equal_to(b'\\'));
                ends.or(text.equal_to(b'\n')).bits()
            })?;
            let [b'"', after, ..] = bytes[end..] else {
                return None;
            };
            next = after;
            end += 1;
        }
        if next != b'}' {
            return None;
        }
        end += 1;
    }
    match bytes.get(end..end + 2)? {
        [b' ', value] if *value > b' ' && *value != b'{' => Some(end),
        _ => None,
    }
}

/// Returns the end of the metric name at `at`, or `None` if there is no name or it is too close to
/// the end of `bytes`.
#[inline(always)]
pub(super) fn metric_name(bytes: &[u8], at: usize) -> Option<usize> {
    let end = find(bytes, at, |text| {
        let others = text.within(b'0', b':').or(text.equal_to(b'_'));
        !text.letters().or(others).bits() & 0xffff
    })?;
    (end > at && !bytes[at].is_ascii_digit()).then_some(end)
}

/// Returns the end of the label name at `at`, or `None` if there is no name or it is too close to
/// the end of `bytes`.
#[inline(always)]
fn label_name(bytes: &[u8], at: usize) -> Option<usize> {
    let others = |text: Vector| {
        let others = text.within(b'0', b'9').or(text.equal_to(b'_'));
        !text.letters().or(others).bits() & 0xffff
    };
    let start = bytes.get(at..)?.first_chunk()?;
    let end = match others(Vector::new(start)) {
        0 => find(bytes, at + start.len(), others)?,
        others => at + others.trailing_zeros() as usize,
    };
    (end > at && !bytes[at].is_ascii_digit()).then_some(end)
}
