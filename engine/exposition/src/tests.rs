//! Test helpers that parse whole bodies into one comparable `Row` per sample.

mod numbers;
mod openmetrics_rules;
mod properties;
mod text_rules;

use super::*;
use ringscrape_model::labels::Value;

/// A sample with its labels decoded, in a form that reads well in a table.
#[derive(Debug, Clone, PartialEq)]
struct Row {
    /// `name{a="b",…}`, sorted, unescaped.
    series: String,
    /// The value's bit pattern, so that NaN equals itself.
    value: u64,
    timestamp_ms: Option<i64>,
    exemplar: Option<String>,
}

/// Parses a whole body. Returns each sample line with its preceding comments, and the text after
/// the last sample line.
fn pieces(dialect: Dialect, body: &[u8]) -> Result<(Vec<Piece<'_>>, &[u8]), ParseError> {
    let mut at = 0;
    let mut pieces = Vec::new();
    loop {
        match next_piece(dialect, &body[at..], true) {
            Ok(Next::Sample(piece)) => {
                assert!(piece.len > piece.prefix.len() && piece.len <= body.len() - at);
                at += piece.len;
                pieces.push(piece);
            }
            Ok(Next::End { tail }) => return Ok((pieces, tail)),
            Ok(Next::NeedMore) => panic!("more bytes than all"),
            Err(mut error) => {
                error.offset += at;
                return Err(error);
            }
        }
    }
}

/// Checks that each body fails at the expected offset with an error containing the expected text.
fn assert_refused(dialect: Dialect, cases: &[(&[u8], usize, &str)]) {
    for (body, offset, reason) in cases {
        let shown = String::from_utf8_lossy(body);
        let error = pieces(dialect, body).expect_err(&format!("{shown:?} is refused"));
        assert!(error.to_string().contains(reason), "{shown:?}: {error}");
        assert_eq!(error.offset, *offset, "{shown:?}: {error}");
    }
}

/// Parses a whole body as a scrape does, labels included.
fn rows(dialect: Dialect, body: &str) -> Result<Vec<Row>, String> {
    let (pieces, _tail) = pieces(dialect, body.as_bytes()).map_err(|error| error.to_string())?;
    let mut kind = FamilyKind::Unknown;
    let mut labels = LabelsBuilder::new();
    let mut rows = Vec::new();
    for piece in pieces {
        kind = kind_in_force(dialect, piece.prefix, kind);
        series_labels(dialect, piece.series, kind, &mut labels).map_err(|e| e.to_string())?;
        rows.push(Row {
            series: shown(&labels),
            value: piece.value.to_bits(),
            timestamp_ms: piece.timestamp_ms,
            exemplar: piece.exemplar.map(|exemplar| {
                let labels = exemplar_labels(exemplar.labels);
                format!("{labels:?} {} {:?}", exemplar.value, exemplar.timestamp_ms)
            }),
        });
    }
    Ok(rows)
}

fn shown(labels: &LabelsBuilder) -> String {
    let pair = |(name, value): (&str, &Value)| match value {
        Value::Text(text) => format!("{name}={text:?}"),
        Value::Target(_) => panic!("a hole"),
    };
    let pairs: Vec<String> = labels.iter().map(pair).collect();
    pairs.join(",")
}

fn row(series: &str, value: f64) -> Row {
    Row {
        series: series.to_owned(),
        value: value.to_bits(),
        timestamp_ms: None,
        exemplar: None,
    }
}
