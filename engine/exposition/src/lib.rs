//! Parses a body in the Prometheus text format or OpenMetrics into samples, labels and metadata.
//!
//! This is the complete parser. The matcher in `scrape` calls it for lines that it has not seen.
//!
//! A body is a list of **pieces**. A piece is one sample line with the comments and blank lines
//! before it. Its **prefix** is everything before the value. Equal prefixes mean equal series and
//! metadata, so the matcher only compares prefixes and parses numbers. The **tail** follows the
//! last sample line.
//!
//! Property tests check these invariants:
//!
//! 1. A piece parses the same alone, in its body, and in windows of any size.
//! 2. The series and its [`comments`] depend only on the prefix. If [`kind_matters`], the labels
//!    also depend on the last TYPE line ([`kind_in_force`]).
//! 3. If P is the prefix of a valid piece and [`value_line`] accepts R, then P + R is a piece with
//!    prefix P. If it rejects R, the caller must ask [`next_piece`], because R may continue the
//!    series (`a ` followed by `{b="c"} 1`).
//! 4. [`plain_value`] either declines or agrees with `value_line`, whatever surrounds the line.
//! 5. The fast path for series (`fast_path.rs`) either declines or agrees with the grammars.
//!
//! One bad line fails the scrape, as in Prometheus, unless `lenient.rs` rewrites it. `text.rs`,
//! `openmetrics.rs` and `label_list.rs` list the deviations from Prometheus' grammars.

mod fast_path;
pub mod fuzz;
mod label_list;
#[doc(hidden)]
pub mod lenient;
mod number;
mod openmetrics;
pub mod protobuf;
mod scan;
mod series;
mod text;
mod vector;

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use ringscrape_base::series::FamilyKind;

pub use number::{NORMAL_NAN, bound};
use ringscrape_model::labels::LabelsBuilder;
use scan::{Input, Name, Span, Stop};
pub use series::Exposed;

/// Which grammar a body follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Dialect {
    /// Prometheus text 0.0.4 and 1.0.0.
    Text,
    /// OpenMetrics 0.0.1 and 1.0.0.
    OpenMetrics,
    /// OpenMetrics text that the `scrape` crate generates from a protobuf body. Unlike in standard
    /// OpenMetrics, a unit need not be a suffix of its family's name, and `le` and `quantile` are
    /// already normalised.
    Protobuf,
}

/// One sample line with the comment and blank lines before it.
#[derive(Debug, Clone, PartialEq)]
pub struct Piece<'a> {
    /// The bytes from the start of the preceding comment lines, if any, up to the sample's value.
    pub prefix: &'a [u8],
    /// The series as exposed (name and labels), a part of `prefix`.
    pub series: &'a [u8],
    /// The value; any NaN is `f64::from_bits(0x7ff8000000000001)`.
    pub value: f64,
    /// Explicit timestamp in milliseconds since the Unix epoch.
    pub timestamp_ms: Option<i64>,
    /// The sample's exemplar, in OpenMetrics only.
    pub exemplar: Option<Exemplar<'a>>,
    /// The length of the sample line and the comment lines before it, including the final `\n`.
    /// Only the last line of a body may lack the `\n`.
    pub len: usize,
}

/// An exemplar as exposed.
#[derive(Debug, Clone, PartialEq)]
pub struct Exemplar<'a> {
    /// The label set, from `{` to `}`.
    pub labels: &'a [u8],
    /// The exemplar's value.
    pub value: f64,
    /// Its timestamp in milliseconds since the Unix epoch.
    pub timestamp_ms: Option<i64>,
}

/// The result of parsing the next sample line with [`next_piece`].
#[derive(Debug, Clone, PartialEq)]
pub enum Next<'a> {
    /// A complete sample line with its comments.
    Sample(Piece<'a>),
    /// The end of the body: only comments, blank lines and (in OpenMetrics) `# EOF` remain.
    End {
        /// The bytes after the last sample line.
        tail: &'a [u8],
    },
    /// The input ends before the next sample line is complete. Only returned if the caller said
    /// that more bytes may follow.
    NeedMore,
}

/// A body that does not follow its grammar. The scrape fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at byte {offset} near {near:?}")]
pub struct ParseError {
    /// Byte offset of the error in the input.
    pub offset: usize,
    /// What was expected and what was found.
    pub reason: String,
    /// Up to 40 bytes of the offending line, with nothing after the fault.
    pub near: String,
}

/// A HELP, TYPE or UNIT line, which precedes a sample line or follows the last one.
#[derive(Debug, Clone, PartialEq)]
pub enum Comment<'a> {
    /// `# HELP name text`, the text unescaped.
    Help(Cow<'a, str>, Cow<'a, str>),
    /// `# TYPE name type`.
    Type(Cow<'a, str>, FamilyKind),
    /// `# UNIT name unit`.
    Unit(Cow<'a, str>, Cow<'a, str>),
}

/// What follows a run of comment and blank lines.
enum AfterComments {
    /// A series starts at this offset.
    Series(usize),
    /// The body's end.
    End,
}

/// A HELP, TYPE or UNIT line, as offsets into the input.
enum Line {
    Help(Name, Span),
    Type(Name, FamilyKind),
    Unit(Name, Span),
}

/// Parses the first sample line of `body`, with the comments before it. `last` says that no more
/// bytes follow.
///
/// After `NeedMore`, call again with at least twice as many bytes, so that the work stays linear.
/// `End` is only returned if `last` is set and, in OpenMetrics, after `# EOF`. In the text format a
/// NUL at the start of a line also ends the body, as in Prometheus.
///
/// # Errors
/// The sample line or a line before it is malformed.
pub fn next_piece(dialect: Dialect, body: &[u8], last: bool) -> Result<Next<'_>, ParseError> {
    let input = Input { bytes: body, last };
    match read_piece(dialect, &input) {
        Ok(next) => Ok(next),
        Err(Stop::NeedMore) => Ok(Next::NeedMore),
        Err(Stop::Bad(error)) => Err(*error),
    }
}

fn read_piece<'a>(dialect: Dialect, input: &Input<'a>) -> Result<Next<'a>, Stop> {
    let bytes = input.bytes;
    let skip_comments = match dialect {
        Dialect::Text => text::skip_comments(input, |_| ())?,
        Dialect::OpenMetrics => openmetrics::skip_comments(input, true, |_| ())?,
        Dialect::Protobuf => openmetrics::skip_comments(input, false, |_| ())?,
    };
    let AfterComments::Series(start) = skip_comments else {
        return Ok(Next::End { tail: bytes });
    };
    let (end, value_at) = match (fast_path::series(bytes, start), dialect) {
        (Some(end), _) => (end, end + 1),
        (None, Dialect::Text) => text::series(input, start)?,
        (None, Dialect::OpenMetrics | Dialect::Protobuf) => openmetrics::series(input, start)?,
    };
    let mut piece = Piece {
        prefix: &bytes[..value_at],
        series: &bytes[start..end],
        value: 0.0,
        timestamp_ms: None,
        exemplar: None,
        len: 0,
    };
    if let Some((value, used)) = number::plain(bytes, value_at) {
        piece.value = value;
        piece.len = value_at + used;
    } else {
        let line = read_value(dialect, input, value_at)?;
        piece.value = line.value;
        piece.timestamp_ms = line.timestamp_ms;
        piece.exemplar = line.exemplar;
        piece.len = line.len;
    }
    Ok(Next::Sample(piece))
}

/// Parses from the value at `at` to the end of the line. The returned `len` counts from the start
/// of the input.
#[inline(always)]
fn read_value<'a>(dialect: Dialect, input: &Input<'a>, at: usize) -> Result<ValueLine<'a>, Stop> {
    match dialect {
        Dialect::Text => text::value(input, at),
        Dialect::OpenMetrics | Dialect::Protobuf => openmetrics::value(input, at),
    }
}

/// Reads the labels of `series`, the metric name and label list of a parsed sample line, into
/// `labels`. `labels` is cleared first, and gets `__name__` too.
///
/// `kind` is the metric type that applies to the series ([`kind_in_force`]). A histogram's `le` and
/// a summary's `quantile` are normalised as in Prometheus 3 (`1` becomes `1.0`). Labels with an
/// empty value are omitted; [`empty_labels`] returns their names.
///
/// A quoted empty metric name leaves `__name__` out: relabelling may still set one, and if it does
/// not, the scrape fails.
///
/// # Errors
/// A label name is empty or duplicated (including `__name__`), which fails the scrape. The error's
/// `offset` counts from the start of `series`.
pub fn series_labels(
    dialect: Dialect,
    series: &[u8],
    kind: FamilyKind,
    labels: &mut LabelsBuilder,
) -> Result<(), ParseError> {
    series::labels(dialect, series, kind, labels)
}

/// Like [`series_labels`], but reads the labels into a sorted list that includes those with empty
/// values.
///
/// # Errors
/// A label name is empty or duplicated (including `__name__`).
pub fn sorted_labels<'a>(
    dialect: Dialect,
    series: &'a [u8],
    kind: FamilyKind,
    labels: &mut Vec<Exposed<'a>>,
) -> Result<(), ParseError> {
    series::sorted(dialect, series, kind, labels)
}

/// The labels of an already validated series, `__name__` included, in the order in which the target
/// wrote them.
pub fn exposed_labels(dialect: Dialect, series: &[u8]) -> Vec<Exposed<'_>> {
    series::exposed(dialect, series).unwrap_or_default()
}

/// The names of a series' labels with empty values. With `honor_labels` they suppress the target's
/// labels of the same name.
pub fn empty_labels(dialect: Dialect, series: &[u8]) -> Vec<String> {
    series::empty_label_names(dialect, series)
}

/// Whether the series has an `le` or `quantile` label, whose value depends on the metric type.
pub fn kind_matters(dialect: Dialect, series: &[u8]) -> bool {
    series::kind_matters(dialect, series)
}

/// Parses a numeric label value, such as that of `le`.
pub fn parse_float(text: &str) -> Option<f64> {
    number::float(text.as_bytes()).ok()
}

/// Parses an exemplar's label set (from `{` to `}`) into unescaped pairs, in the order exposed.
pub fn exemplar_labels(labels: &[u8]) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    read_exemplar_labels(labels, &mut pairs);
    let pairs = pairs.into_iter();
    pairs
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

/// Like [`exemplar_labels`], without copying. Overwrites `pairs`.
#[doc(hidden)]
pub fn read_exemplar_labels<'a>(labels: &'a [u8], pairs: &mut Vec<(Cow<'a, str>, Cow<'a, str>)>) {
    series::exemplar(labels, pairs);
}

/// Returns the HELP, TYPE and UNIT lines in `prefix`, in order. `prefix` is the text before a
/// sample's value or after the last sample line, as `next_piece` returned it.
///
/// Skips lines whose quoted metric name is not UTF-8, because no series can have such a name.
pub fn comments(dialect: Dialect, prefix: &[u8]) -> Vec<Comment<'_>> {
    let mut comments = Vec::new();
    lines(dialect, prefix, |line| {
        let unescaped = |text: Span, quotes| {
            let text = std::str::from_utf8(text.of(prefix)).unwrap_or_default();
            scan::unescape(text, quotes)
        };
        let name = |name| scan::unescape_name(prefix, name);
        let comment = match line {
            // Quotes in HELP lines are escaped in OpenMetrics, but not in the Prometheus text
            // format.
            Line::Help(of, text) => {
                name(of).map(|name| Comment::Help(name, unescaped(text, dialect != Dialect::Text)))
            }
            Line::Type(of, kind) => name(of).map(|name| Comment::Type(name, kind)),
            Line::Unit(of, text) => name(of).map(|name| {
                let unit = std::str::from_utf8(text.of(prefix)).unwrap_or_default();
                Comment::Unit(name, unit.into())
            }),
        };
        comments.extend(comment);
    });
    comments
}

/// Calls `each` for the lines that [`comments`] returns: with the family's name, the type if it is
/// a TYPE line, and the line as it is written.
#[doc(hidden)]
pub fn comment_lines(
    dialect: Dialect,
    prefix: &[u8],
    mut each: impl FnMut(&str, Option<FamilyKind>, &[u8]),
) {
    lines(dialect, prefix, |line| {
        let (name, kind) = match line {
            Line::Type(name, kind) => (name, Some(kind)),
            Line::Help(name, _) | Line::Unit(name, _) => (name, None),
        };
        // Only a quoted name may hold newlines.
        let Span { from, to } = name.span;
        let start = memchr::memrchr(b'\n', &prefix[..from]).map_or(0, |at| at + 1);
        let end = memchr::memchr(b'\n', &prefix[to..]).map_or(prefix.len(), |at| to + at + 1);
        if let Some(name) = scan::unescape_name(prefix, name) {
            each(&name, kind, &prefix[start..end]);
        }
    });
}

/// Returns the metric type that applies after the comment lines in `prefix`: that of the last TYPE
/// line, whichever family it names, or `before` if there is none. A body starts with `Unknown`.
///
/// Source: the field `mtype` in prometheus/prometheus model/textparse/promparse.go, which also
/// keeps its value until the next TYPE line.
pub fn kind_in_force(dialect: Dialect, prefix: &[u8], before: FamilyKind) -> FamilyKind {
    let mut in_force = before;
    lines(dialect, prefix, |line| {
        if let Line::Type(_, kind) = line {
            in_force = kind;
        }
    });
    in_force
}

/// Calls `each` for every HELP, TYPE and UNIT line in `prefix`, which the parser has already
/// validated.
fn lines(dialect: Dialect, prefix: &[u8], each: impl FnMut(Line)) {
    let input = Input {
        bytes: prefix,
        last: true,
    };
    let skip_comments = match dialect {
        Dialect::Text => text::skip_comments(&input, each),
        Dialect::OpenMetrics => openmetrics::skip_comments(&input, true, each),
        Dialect::Protobuf => openmetrics::skip_comments(&input, false, each),
    };
    debug_assert!(
        skip_comments.is_ok(),
        "BUG: comments were read from text that the parser has not validated"
    );
}

/// Parses `VALUE\n` at `at`. This is the fast path for a line whose text before the value is
/// already known. Returns the value and the length including `\n`, or `None` if the line needs the
/// full parser, [`value_line`].
///
/// It is fastest if `bytes` extends some way before and after the value.
#[inline(always)]
pub fn plain_value(bytes: &[u8], at: usize) -> Option<(f64, usize)> {
    number::plain(bytes, at)
}

/// The part of a sample line from its value to the end of the line.
#[derive(Debug, Clone, PartialEq)]
pub struct ValueLine<'a> {
    /// The sample's value.
    pub value: f64,
    /// Explicit timestamp in milliseconds since the Unix epoch.
    pub timestamp_ms: Option<i64>,
    /// The sample's exemplar, in OpenMetrics only.
    pub exemplar: Option<Exemplar<'a>>,
    /// Bytes used, final `\n` included where there is one.
    pub len: usize,
}

/// Parses value, timestamp and exemplar up to the line's end. Returns `None` for an incomplete line
/// unless `last` is set.
///
/// # Errors
/// The text is malformed, or it is not a value but more of the series, such as `{b="c"} 1` after `a
/// `.
#[inline(never)]
pub fn value_line(
    dialect: Dialect,
    rest: &[u8],
    last: bool,
) -> Result<Option<ValueLine<'_>>, ParseError> {
    let input = Input { bytes: rest, last };
    match read_value(dialect, &input, 0) {
        Ok(line) => Ok(Some(line)),
        Err(Stop::NeedMore) => Ok(None),
        Err(Stop::Bad(error)) => Err(*error),
    }
}
