//! Validates the names and labels of a protobuf body, and writes them as text.

use super::message::{Family, Labels, Type};
use crate::line_buffer::{put_escaped, put_label, put_name};
use ringscrape_exposition::bound;
use ringscrape_exposition::protobuf::Malformed;
use ringscrape_model::names::Validation;

/// The parts of the last written line.
#[derive(Debug, Default)]
pub(super) struct LineParts {
    name: String,
    /// Whether the name can be written without quotes.
    is_plain: bool,
    /// The HELP, TYPE and UNIT comments to write before the family's first line.
    comments: Vec<u8>,
    /// Labels of the metric: `a="b",c="d"`.
    labels: Vec<u8>,
}

/// Which of a metric's series a line is.
#[derive(Debug, Clone, Copy)]
pub(super) enum SeriesKind {
    /// The series whose name is the family's name, without a suffix.
    Whole,
    Count,
    Sum,
    Bucket(f64),
    Quantile(f64),
}

impl LineParts {
    /// # Errors
    /// Name, help or unit are not valid.
    pub(super) fn set_family(&mut self, family: &Family<'_>, kind: Type) -> Result<(), String> {
        let name = text(family.name, "a metric name")?;
        if name.is_empty() || name.contains('\0') {
            return Err(format!("invalid metric name {name:?}"));
        }
        let help = text(family.help, "a HELP text")?;
        let unit = text(family.unit, "a unit")?;
        check_unit(name, kind, unit)?;
        self.name.clear();
        self.name.push_str(name);
        self.is_plain = Validation::Legacy.allows_metric(name);
        let comments = &mut self.comments;
        comments.clear();
        let mut comment = |word: &str, write: &dyn Fn(&mut Vec<u8>)| {
            comments.extend_from_slice(word.as_bytes());
            put_name(comments, name, self.is_plain);
            comments.push(b' ');
            write(comments);
            comments.push(b'\n');
        };
        if !help.is_empty() {
            comment("# HELP ", &|out| put_escaped(out, help));
        }
        comment("# TYPE ", &|out| {
            out.extend_from_slice(kind.as_str().as_bytes());
        });
        // Unlike the help text, a unit is written without escaping, so one that contains a newline
        // is left out.
        if !unit.is_empty() && !unit.contains('\n') {
            comment("# UNIT ", &|out| out.extend_from_slice(unit.as_bytes()));
        }
        Ok(())
    }

    /// # Errors
    /// The labels are malformed or invalid.
    pub(super) fn set_labels(&mut self, labels: &Labels<'_>) -> Result<(), String> {
        self.labels.clear();
        put_labels(&mut self.labels, labels.pairs())
    }

    /// Writes name and labels, after the comments if this is the family's first line.
    pub(super) fn put_series(&self, text: &mut Vec<u8>, series: SeriesKind, is_first: bool) {
        if is_first {
            text.extend_from_slice(&self.comments);
        }
        let (suffix, bound_label) = match series {
            SeriesKind::Whole => ("", None),
            SeriesKind::Count => ("_count", None),
            SeriesKind::Sum => ("_sum", None),
            SeriesKind::Bucket(bound) => ("_bucket", Some(("le", bound))),
            SeriesKind::Quantile(quantile) => ("", Some(("quantile", quantile))),
        };
        let mut separator: &[u8] = b"{";
        if self.is_plain {
            text.extend_from_slice(self.name.as_bytes());
            text.extend_from_slice(suffix.as_bytes());
        } else {
            text.extend_from_slice(b"{\"");
            put_escaped(text, &self.name);
            text.extend_from_slice(suffix.as_bytes());
            text.push(b'"');
            separator = b",";
        }
        if !self.labels.is_empty() {
            text.extend_from_slice(separator);
            text.extend_from_slice(&self.labels);
            separator = b",";
        }
        if let Some((name, value)) = bound_label {
            text.extend_from_slice(separator);
            text.extend_from_slice(name.as_bytes());
            text.extend_from_slice(b"=\"");
            text.extend_from_slice(bound(value).as_bytes());
            text.push(b'"');
            separator = b",";
        }
        if separator == b"," {
            text.push(b'}');
        }
    }
}

/// As in Prometheus, a unit must be a suffix of its family's name, ignoring a counter's `_total`.
fn check_unit(name: &str, kind: Type, unit: &str) -> Result<(), String> {
    let front = match kind {
        Type::Counter => name.strip_suffix("_total").unwrap_or(name),
        _ => name,
    };
    let ends = front.strip_suffix(unit).is_some_and(|f| f.ends_with('_'));
    match unit.is_empty() || ends {
        true => Ok(()),
        false => Err(format!("unit {unit:?} is not a suffix of metric {name:?}")),
    }
}

fn text<'a>(bytes: &'a [u8], what: &str) -> Result<&'a str, String> {
    std::str::from_utf8(bytes).map_err(|_| {
        let start = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]);
        format!("{what} is not UTF-8: {start:?}")
    })
}

pub(super) fn put_labels<'a>(
    out: &mut Vec<u8>,
    labels: impl Iterator<Item = Result<(&'a [u8], &'a [u8]), Malformed>>,
) -> Result<(), String> {
    for (index, label) in labels.enumerate() {
        let (name, value) = label.map_err(|error| error.to_string())?;
        let name = text(name, "a label name")?;
        let value = text(value, "a label value")?;
        if name.is_empty() || name.contains('\0') {
            return Err(format!("invalid label name {name:?}"));
        }
        if index > 0 {
            out.push(b',');
        }
        put_label(out, name, value);
    }
    Ok(())
}
