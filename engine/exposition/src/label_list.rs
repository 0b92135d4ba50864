//! Parses the `{…}` label list of a series or an exemplar, for both text formats.

use super::scan::{Input, Name, Part, Span, Stop};

/// The syntax rules of a label list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// Prometheus text: allows blanks between tokens, omitted commas and raw newlines in values.
    Text,
    /// OpenMetrics: allows no blanks and requires commas between labels.
    OpenMetrics,
    /// The labels of an exemplar: OpenMetrics syntax, but the list cannot contain a metric name.
    Exemplar,
}

/// Parses a label list from the byte after `{` and returns the offset after `}`.
///
/// `named` is true if the metric name precedes the list. Otherwise the label list of a series must
/// contain the metric name.
///
/// This is stricter than Prometheus in three ways. Quoted names must be UTF-8 even if relabelling
/// would drop the series. A NUL next to a value's quotes is an error. An unquoted word is never a
/// metric name.
#[inline(always)]
pub(super) fn parse(
    input: &Input<'_>,
    style: Style,
    from: usize,
    mut named: bool,
    mut each: impl FnMut(Part),
) -> Result<usize, Stop> {
    let text = style == Style::Text;
    let blanks = |at: usize| if text { input.skip_blanks(at) } else { at };
    let mut at = blanks(from);
    loop {
        let quoted = match input.get(at) {
            Some(b'}') => break,
            Some(b'"') => true,
            _ => false,
        };
        let (name, end) = if quoted {
            let end = input.quoted_name(at)?;
            let from = at + 1;
            let to = end - 1;
            (Span { from, to }, end)
        } else {
            let end = input.label_name(at);
            if end == at {
                return Err(input.unexpected(at, "a label name or `}`"));
            }
            (Span { from: at, to: end }, end)
        };
        let name = Name { span: name, quoted };
        let next = blanks(end);
        match input.get(next) {
            Some(b'=') => {
                let open = blanks(next + 1);
                if input.get(open) != Some(b'"') {
                    return Err(input.unexpected(open, "a quoted label value"));
                }
                let close = input.value(open, text)?;
                let from = open + 1;
                let to = close - 1;
                each(Part::Label(name, Span { from, to }));
                at = blanks(close);
                match input.get(at) {
                    Some(b',') => at = blanks(at + 1),
                    Some(b'}') => {}
                    None => return Err(input.unexpected(at, "`,` or `}`")),
                    Some(_) if text => {}
                    Some(_) => return Err(input.unexpected(at, "`,` or `}`")),
                }
            }
            Some(b',' | b'}') if quoted && style != Style::Exemplar => {
                if named {
                    let span = Span { from: at, to: end };
                    let again = String::from_utf8_lossy(span.of(input.bytes)).into_owned();
                    return Err(input.error_at(at, format!("a second metric name {again}")));
                }
                named = true;
                each(Part::Metric(name));
                at = next;
                if input.get(at) == Some(b',') {
                    at = blanks(at + 1);
                }
            }
            _ => return Err(input.unexpected(next, "`=` after a label name")),
        }
    }
    if !named && style != Style::Exemplar {
        return Err(input.error_at(from - 1, "a series without a metric name"));
    }
    Ok(at + 1)
}
