//! Scans the tokens that both text formats share: names, quoted strings and blanks.

use super::vector::{Vector, find};
use super::{ParseError, fast_path};

/// Why parsing stopped early.
#[derive(Debug)]
pub(super) enum Stop {
    /// The input ends here, but more may follow.
    NeedMore,
    /// The bytes do not follow the grammar, whatever follows them.
    Bad(Box<ParseError>),
}

/// A half-open range of offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: usize,
    pub(super) to: usize,
}

impl Span {
    pub(super) fn of(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.from..self.to]
    }
}

/// The location of a name in the input. For a quoted name, the span excludes the quotes and is
/// still escaped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) span: Span,
    pub(super) quoted: bool,
}

/// One element of a `{…}` label list. Elements are reported in the order of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The metric's name, quoted inside the braces.
    Metric(Name),
    /// A label's name and value. The value's span excludes the quotes and is still escaped.
    Label(Name, Span),
}

const METRIC_START: u8 = 1;
const METRIC: u8 = 2;
const LABEL_START: u8 = 4;
const LABEL: u8 = 8;

/// Character class flags for each byte. Letters and `_` may start a name, digits may only continue
/// one, and `:` is valid only in metric names.
static CLASS: [u8; 256] = {
    let mut class = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let b = byte as u8;
        class[byte] = if b.is_ascii_alphabetic() || b == b'_' {
            METRIC_START | METRIC | LABEL_START | LABEL
        } else if b.is_ascii_digit() {
            METRIC | LABEL
        } else if b == b':' {
            METRIC_START | METRIC
        } else {
            0
        };
        byte += 1;
    }
    class
};

/// The bytes to parse. `last` is true if they reach the end of the body.
#[derive(Debug, Clone, Copy)]
pub(super) struct Input<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) last: bool,
}

impl<'a> Input<'a> {
    #[inline(always)]
    pub(super) fn get(&self, at: usize) -> Option<u8> {
        self.bytes.get(at).copied()
    }

    /// The error for a missing token, or `NeedMore` if the input just ends at `at`.
    #[cold]
    #[inline(never)]
    pub(super) fn unexpected(&self, at: usize, expected: &str) -> Stop {
        let found = match self.get(at) {
            None if !self.last => return Stop::NeedMore,
            None => "the end of the body".to_owned(),
            Some(b'\n') => "the end of the line".to_owned(),
            Some(byte) if byte.is_ascii_graphic() => format!("`{}`", byte as char),
            Some(b' ') => "a space".to_owned(),
            Some(b'\t') => "a tab".to_owned(),
            Some(b'\r') => "a carriage return".to_owned(),
            Some(byte) => format!("byte 0x{byte:02x}"),
        };
        self.error_at(at, format!("expected {expected}, found {found}"))
    }

    /// Builds a parse error at offset `at`.
    #[cold]
    #[inline(never)]
    pub(super) fn error_at(&self, at: usize, reason: impl Into<String>) -> Stop {
        Stop::Bad(Box::new(ParseError {
            offset: at,
            reason: reason.into(),
            near: error_context(self.bytes, at),
        }))
    }

    /// The end of the run of metric name bytes that starts at `at`; `at` itself if there is none.
    #[inline]
    pub(super) fn metric_name(&self, at: usize) -> usize {
        match fast_path::metric_name(self.bytes, at) {
            Some(end) => end,
            None => self.run(at, METRIC_START, METRIC),
        }
    }

    /// The end of the label name at `at`, or `at` if there is none.
    #[inline]
    pub(super) fn label_name(&self, at: usize) -> usize {
        self.run(at, LABEL_START, LABEL)
    }

    #[inline(always)]
    fn run(&self, at: usize, start: u8, rest: u8) -> usize {
        let bytes = self.bytes;
        if at >= bytes.len() || CLASS[bytes[at] as usize] & start == 0 {
            return at;
        }
        let mut end = at + 1;
        while end < bytes.len() && CLASS[bytes[end] as usize] & rest != 0 {
            end += 1;
        }
        end
    }

    /// The first offset from `at` on that is neither space nor tab.
    #[inline(always)]
    pub(super) fn skip_blanks(&self, mut at: usize) -> usize {
        while let Some(b' ' | b'\t') = self.get(at) {
            at += 1;
        }
        at
    }

    /// The offset of the next `\n` from `at` on, or of the end of the body.
    #[inline]
    pub(super) fn line_end(&self, at: usize) -> Result<usize, Stop> {
        match memchr::memchr(b'\n', &self.bytes[at..]) {
            Some(length) => Ok(at + length),
            None if self.last => Ok(self.bytes.len()),
            None => Err(Stop::NeedMore),
        }
    }

    /// Returns the end of the quoted name that opens at `at`. It may contain raw newlines but no
    /// NUL.
    pub(super) fn quoted_name(&self, at: usize) -> Result<usize, Stop> {
        let mut from = at + 1;
        loop {
            let rest = self.bytes.get(from..).unwrap_or_default();
            let Some(found) = memchr::memchr3(b'"', b'\\', 0, rest) else {
                return Err(self.unexpected(self.bytes.len(), "a closing quote"));
            };
            let found = from + found;
            match self.bytes[found] {
                b'"' => return Ok(found + 1),
                0 => return Err(self.unexpected(found, "a name without NUL")),
                _ => match self.get(found + 1) {
                    None | Some(b'\n' | 0) => {
                        return Err(self.unexpected(found + 1, "an escaped character"));
                    }
                    Some(_) => from = found + 2,
                },
            }
        }
    }

    /// Returns the end of the quoted label value that opens at `at`. The value may contain NUL, and
    /// raw newlines if `newlines` is set.
    #[inline]
    pub(super) fn value(&self, at: usize, newlines: bool) -> Result<usize, Stop> {
        let mut from = at + 1;
        let bytes = self.bytes;
        loop {
            from = plain_value_end(bytes, from);
            let Some(byte) = self.get(from) else {
                return Err(self.unexpected(from, "a closing quote"));
            };
            match byte {
                b'"' => return Ok(from + 1),
                b'\\' => {
                    from += 1;
                    // Prometheus' lexer skips NUL bytes after a backslash, so the escape applies to
                    // the first byte that is not NUL.
                    while self.get(from) == Some(0) {
                        from += 1;
                    }
                    if matches!(self.get(from), None | Some(b'\n')) {
                        return Err(self.unexpected(from, "an escaped character"));
                    }
                    from += 1;
                }
                b'\n' if !newlines => return Err(self.unexpected(from, "a closing quote")),
                _ => from += 1,
            }
        }
    }

    /// Checks that `span` is valid UTF-8.
    #[inline]
    pub(super) fn utf8(&self, span: Span, what: &str) -> Result<(), Stop> {
        let bytes = span.of(self.bytes);
        if bytes.is_ascii() || std::str::from_utf8(bytes).is_ok() {
            Ok(())
        } else {
            Err(self.error_at(span.from, format!("{what} is not valid UTF-8")))
        }
    }
}

/// The offset of the first quote, backslash or newline at or after `from`, or else `bytes.len()`.
#[inline(always)]
fn plain_value_end(bytes: &[u8], from: usize) -> usize {
    let ends = |text: Vector| {
        let quoting = text.equal_to(b'"').or(text.equal_to(b'\\'));
        quoting.or(text.equal_to(b'\n')).bits()
    };
    let near_end = || {
        let length = memchr::memchr3(b'"', b'\\', b'\n', bytes.get(from..)?)?;
        Some(from + length)
    };
    find(bytes, from, ends)
        .or_else(near_end)
        .unwrap_or(bytes.len())
}

/// Context for an error message: up to 40 bytes of the line, ending with the one at `at`. What
/// follows may be a secret on a page that holds no metrics, and errors are shown to everybody.
pub(super) fn error_context(bytes: &[u8], at: usize) -> String {
    let at = at.min(bytes.len());
    let line = memchr::memrchr(b'\n', &bytes[..at]).map_or(0, |newline| newline + 1);
    let end = at + usize::from(bytes.get(at).is_some_and(|byte| *byte != b'\n'));
    let from = line.max(end.saturating_sub(40));
    String::from_utf8_lossy(&bytes[from..end]).into_owned()
}

/// Returns the name unquoted and unescaped, or `None` if it is not UTF-8.
pub(super) fn unescape_name(bytes: &[u8], name: Name) -> Option<std::borrow::Cow<'_, str>> {
    let text = std::str::from_utf8(name.span.of(bytes)).ok()?;
    Some(if name.quoted {
        unescape(text, true)
    } else {
        text.into()
    })
}

/// Replaces `\\` by a backslash, `\n` by a newline and, with `quotes`, `\"` by a quote. A backslash
/// before anything else stands for itself.
/// Source: `lvalReplacer`, `helpReplacer` in prometheus/prometheus model/textparse/promparse.go.
pub(super) fn unescape(text: &str, quotes: bool) -> std::borrow::Cow<'_, str> {
    if memchr::memchr(b'\\', text.as_bytes()).is_none() {
        return text.into();
    }
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        let (plain, skip) = match rest.as_bytes().get(at + 1) {
            Some(b'\\') => ('\\', 2),
            Some(b'n') => ('\n', 2),
            Some(b'"') if quotes => ('"', 2),
            _ => ('\\', 1),
        };
        out.push(plain);
        rest = &rest[at + skip..];
    }
    out.push_str(rest);
    out.into()
}
