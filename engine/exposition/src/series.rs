//! Extracts the unescaped, validated labels from the text of a series or exemplar.

use std::borrow::Cow;

use ringscrape_base::series::FamilyKind;

use super::label_list::{self, Style};
use super::scan::{Input, Name, Part, Span, Stop, unescape, unescape_name};
use super::{Dialect, ParseError, number};
use ringscrape_model::labels::LabelsBuilder;

const METRIC_NAME: &str = "__name__";

/// A label as the target exposed it.
#[derive(Debug)]
pub struct Exposed<'a> {
    /// The unescaped name.
    pub name: Cow<'a, str>,
    /// The unescaped value, which may be empty.
    pub value: Cow<'a, str>,
    at: usize,
}

/// Implements the public `series_labels`: decodes the labels of `series` into `labels`.
pub(super) fn labels(
    dialect: Dialect,
    series: &[u8],
    kind: FamilyKind,
    labels: &mut LabelsBuilder,
) -> Result<(), ParseError> {
    labels.clear();
    let mut exposed = Vec::new();
    sorted(dialect, series, kind, &mut exposed)?;
    // The labels are sorted, so each insertion is a cheap append.
    for label in &exposed {
        labels.set_text(&label.name, &label.value);
    }
    Ok(())
}

/// Implements the public `sorted_labels`: decodes, sorts and validates the labels of `series`.
pub(super) fn sorted<'a>(
    dialect: Dialect,
    series: &'a [u8],
    kind: FamilyKind,
    exposed: &mut Vec<Exposed<'a>>,
) -> Result<(), ParseError> {
    exposed.clear();
    read_exposed(dialect, series, exposed)?;
    // Sorting puts duplicates next to each other.
    if !exposed.is_sorted_by(|a, b| a.name <= b.name) {
        exposed.sort_by(|a, b| a.name.cmp(&b.name));
    }
    let fail = |at: usize, reason: String| ParseError {
        offset: at,
        reason,
        // Prometheus quotes no label value for these faults.
        near: super::scan::error_context(series, memchr::memchr(b'{', series).unwrap_or(at)),
    };
    for pair in exposed.windows(2) {
        if pair[0].name == pair[1].name {
            let at = pair[0].at.max(pair[1].at);
            return Err(fail(at, format!("label {:?} is given twice", pair[1].name)));
        }
    }
    for label in exposed {
        if label.name.is_empty() {
            return Err(fail(label.at, "a label with an empty name".to_owned()));
        }
        if let Some(value) = normalise_bound(dialect, kind, &label.name, &label.value) {
            label.value = value.into();
        }
    }
    Ok(())
}

/// Returns the names of the labels whose value is empty.
pub(super) fn empty_label_names(dialect: Dialect, series: &[u8]) -> Vec<String> {
    let exposed = exposed(dialect, series).unwrap_or_default();
    let empty_label_names = exposed.into_iter().filter(|label| label.value.is_empty());
    empty_label_names
        .map(|label| label.name.into_owned())
        .collect()
}

/// Whether the series has an `le` or `quantile` label that may need normalising.
pub(super) fn kind_matters(dialect: Dialect, series: &[u8]) -> bool {
    if dialect == Dialect::Protobuf {
        return false;
    }
    let exposed = exposed(dialect, series).unwrap_or_default();
    let mut names = exposed.iter().map(|label| &*label.name);
    names.any(|name| name == "le" || name == "quantile")
}

/// Decodes an exemplar's label set into unescaped name-value pairs.
pub(super) fn exemplar<'a>(labels: &'a [u8], out: &mut Vec<(Cow<'a, str>, Cow<'a, str>)>) {
    out.clear();
    // This cannot fail, because the exemplar has been parsed before.
    let _walked = walk(labels, Style::Exemplar, 1, true, |label| {
        out.push((label.name, label.value));
    });
}

/// Normalises an `le` or `quantile` value as Prometheus does, if that changes it. Source:
/// `normalizeFloatsInLabelValues` in prometheus/prometheus model/textparse. Unlike Go, this does
/// not read hexadecimal floats.
fn normalise_bound(dialect: Dialect, kind: FamilyKind, name: &str, value: &str) -> Option<String> {
    let bound = match kind {
        _ if dialect == Dialect::Protobuf => false,
        FamilyKind::Histogram => name == "le",
        FamilyKind::Summary => name == "quantile",
        _ => false,
    };
    if !bound {
        return None;
    }
    number::float(value.as_bytes()).ok().map(number::bound)
}

/// All labels of a series, including the metric name, in the order in which the target wrote them.
pub(super) fn exposed(dialect: Dialect, series: &[u8]) -> Result<Vec<Exposed<'_>>, ParseError> {
    let mut exposed = Vec::new();
    read_exposed(dialect, series, &mut exposed)?;
    Ok(exposed)
}

fn read_exposed<'a>(
    dialect: Dialect,
    series: &'a [u8],
    exposed: &mut Vec<Exposed<'a>>,
) -> Result<(), ParseError> {
    let input = Input {
        bytes: series,
        last: true,
    };
    let to = input.metric_name(0);
    if to > 0 {
        let span = Span { from: 0, to };
        let quoted = false;
        exposed.extend(label(series, None, Name { span, quoted }, None));
    }
    let (style, open) = match dialect {
        Dialect::Text => (Style::Text, input.skip_blanks(to)),
        Dialect::OpenMetrics | Dialect::Protobuf => (Style::OpenMetrics, to),
    };
    if input.get(open) == Some(b'{') {
        walk(series, style, open + 1, to > 0, |label| exposed.push(label))?;
    }
    Ok(())
}

/// Calls `each` for every label of a list. `from` is the offset after the opening `{`.
fn walk<'a>(
    bytes: &'a [u8],
    style: Style,
    from: usize,
    named: bool,
    mut each: impl FnMut(Exposed<'a>),
) -> Result<(), ParseError> {
    let input = Input { bytes, last: true };
    let text = std::str::from_utf8(bytes).ok();
    let walked = label_list::parse(&input, style, from, named, |part| {
        let exposed = match part {
            Part::Metric(name) => label(bytes, text, name, None),
            Part::Label(name, value) => label(bytes, text, name, Some(value)),
        };
        if let Some(exposed) = exposed {
            each(exposed);
        }
    });
    match walked {
        Ok(_) => Ok(()),
        Err(Stop::Bad(error)) => Err(*error),
        Err(Stop::NeedMore) => unreachable!("BUG: more input was requested for a whole series"),
    }
}

/// Decodes a label, or the metric name if there is no `value`. `text` is `bytes` as a `str`, if all
/// of it is UTF-8. Returns `None` for invalid UTF-8, which `next_piece` has already rejected.
#[inline]
fn label<'a>(
    bytes: &'a [u8],
    text: Option<&'a str>,
    name: Name,
    value: Option<Span>,
) -> Option<Exposed<'a>> {
    let at = name.span.from;
    let part = |span: Span| match text {
        Some(text) => text.get(span.from..span.to),
        None => std::str::from_utf8(span.of(bytes)).ok(),
    };
    let name = match name.quoted {
        true => unescape_name(bytes, name)?,
        false => part(name.span)?.into(),
    };
    let Some(value) = value else {
        return Some(Exposed {
            name: METRIC_NAME.into(),
            value: name,
            at,
        });
    };
    let value = unescape(part(value)?, true);
    Some(Exposed { name, value, at })
}
