//! Splits a recorded response in the delimited protobuf format into parts.
//!
//! Source of the field numbers: `io/prometheus/client/metrics.proto` of prometheus/client_model.
//! Native buckets, exemplars and start timestamps are replayed as they are, and not verified.

use ringscrape_base::varint::put_varint;

use super::host::Varying;
use super::template::{Builder, Label, Part, put_bytes};
use crate::protobuf::{Field, Reader, Result};

/// The fields by which a histogram is native: its zero bucket and its spans.
const NATIVE_FIELDS: [u64; 4] = [6, 7, 9, 12];

/// A field's number and content, and all its bytes.
type Whole<'a> = (u64, Field<'a>, &'a [u8]);

/// # Errors
/// The offset of the first malformed family, and what is wrong with it.
pub(super) fn parse(
    body: &[u8],
    builder: &mut Builder<'_>,
) -> std::result::Result<Vec<Part>, String> {
    let mut reader = Reader(body);
    let mut parts = Vec::new();
    while !reader.0.is_empty() {
        let offset = body.len() - reader.0.len();
        let message = reader.varint().and_then(|length| reader.bytes(length));
        let part = message.and_then(|message| family(message, builder));
        parts.push(part.map_err(|error| format!("the family at byte {offset}: {error}"))?);
    }
    Ok(parts)
}

fn fields(message: &[u8]) -> Result<Vec<Whole<'_>>> {
    let mut reader = Reader(message);
    let mut all = Vec::new();
    loop {
        let before = reader.0;
        let Some((number, field)) = reader.field()? else {
            return Ok(all);
        };
        all.push((number, field, &before[..before.len() - reader.0.len()]));
    }
}

fn bytes_of<'a>(fields: &[Whole<'a>], wanted: u64) -> &'a [u8] {
    let found = fields.iter().rev().find_map(|whole| match whole {
        (number, Field::Bytes(bytes), _) if *number == wanted => Some(*bytes),
        _ => None,
    });
    found.unwrap_or_default()
}

/// The number in one of the fields `wanted`, which hold it as an integer or as a double.
fn number_of(fields: &[Whole<'_>], wanted: &[u64]) -> f64 {
    let numbers = fields.iter().filter(|whole| wanted.contains(&whole.0));
    let mut values = numbers.filter_map(|whole| match whole.1 {
        Field::Varint(value) => Some(value as f64),
        Field::Fixed64(bits) => Some(f64::from_bits(bits)),
        _ => None,
    });
    values.rfind(|value| value.to_bits() != 0).unwrap_or(0.0)
}

fn put_key(parts: &mut Vec<Part>, number: u64, wire_type: u64) {
    let mut key = Vec::new();
    put_varint(&mut key, number << 3 | wire_type);
    put_bytes(parts, &key);
}

fn put_message(parts: &mut Vec<Part>, number: u64, inner: Vec<Part>) {
    put_key(parts, number, 2);
    parts.push(Part::Delimited(inner));
}

/// Appends a field whose number is the value of `series`.
fn put_value(parts: &mut Vec<Part>, (number, field, bytes): &Whole<'_>, series: Option<u32>) {
    match (field, series) {
        (Field::Varint(1..), Some(series)) => {
            put_key(parts, *number, 0);
            parts.push(Part::Varint(series));
        }
        (Field::Fixed64(1..), Some(series)) => {
            put_key(parts, *number, 1);
            parts.push(Part::Double(series));
        }
        _ => put_bytes(parts, bytes),
    }
}

fn family(message: &[u8], builder: &mut Builder<'_>) -> Result<Part> {
    let all = fields(message)?;
    // The field of a metric that holds the values of this type of family.
    let values_field = match number_of(&all, &[3]) as u64 {
        0 => 3,
        1 => 2,
        2 => 4,
        3 => 5,
        _ => 7,
    };
    let mut parts = Vec::new();
    let mut series = Vec::new();
    for (number, field, bytes) in &all {
        let (4, Field::Bytes(message)) = (number, field) else {
            put_bytes(&mut parts, bytes);
            continue;
        };
        let mut metric = Metric {
            name: bytes_of(&all, 1),
            labels: Vec::new(),
            series: Vec::new(),
            builder,
        };
        let mut inner = Vec::new();
        put_message(&mut inner, 4, metric.parse(message, values_field)?);
        series.extend(metric.series.first());
        parts.push(Part::IfAny(metric.series, inner));
    }
    Ok(Part::IfAny(series, vec![Part::Delimited(parts)]))
}

/// One metric while it is read.
struct Metric<'a, 'b> {
    name: &'a [u8],
    labels: Vec<Label>,
    series: Vec<u32>,
    builder: &'a mut Builder<'b>,
}

impl Metric<'_, '_> {
    fn parse(&mut self, message: &[u8], values_field: u64) -> Result<Vec<Part>> {
        let all = fields(message)?;
        let mut parts = Vec::new();
        for (number, field, bytes) in &all {
            let (1, Field::Bytes(pair)) = (number, field) else {
                continue;
            };
            let pair = fields(pair)?;
            let name = bytes_of(&pair, 1);
            let value = bytes_of(&pair, 2);
            self.labels.push((name.to_vec(), value.to_vec()));
            let Some(varying) = Varying::of(name, value) else {
                put_bytes(&mut parts, bytes);
                continue;
            };
            let mut inner = Vec::new();
            put_message(&mut inner, 1, vec![Part::Bytes(name.to_vec())]);
            let own = vec![Part::Bytes(value.to_vec()), Part::Suffix(varying)];
            put_message(&mut inner, 2, own);
            put_message(&mut parts, 1, inner);
        }
        // A timestamp is left out, since a receiver refuses one that comes again.
        self.builder.is_whole &= all.iter().all(|whole| whole.0 != 6);
        let values = fields(bytes_of(&all, values_field))?;
        // Some scrapers drop a histogram with only native buckets, and others send count and sum.
        let has = |numbers: &[u64]| values.iter().any(|whole| numbers.contains(&whole.0));
        if values_field == 7 && has(&NATIVE_FIELDS) && !has(&[3]) {
            self.builder.is_whole = false;
            return Ok(Vec::new());
        }
        let inner = match values_field {
            4 => self.distribution(&values, false)?,
            7 => self.distribution(&values, true)?,
            _ => self.single(&values, "", None, &[1]),
        };
        put_message(&mut parts, values_field, inner);
        Ok(parts)
    }

    fn sample(&mut self, suffix: &str, bound: Option<(&str, f64)>, value: f64) -> Option<u32> {
        let mut labels = self.labels.clone();
        labels.extend(bound.map(|(name, at)| (name.into(), at.to_string().into_bytes())));
        let name = [self.name, suffix.as_bytes()].concat();
        let series = self.builder.sample(&name, &labels, value);
        self.series.extend(series);
        series
    }

    /// A message with one sample, whose value is in one of the fields `wanted`.
    fn single(
        &mut self,
        all: &[Whole<'_>],
        suffix: &str,
        bound: Option<(&str, f64)>,
        wanted: &[u64],
    ) -> Vec<Part> {
        let series = self.sample(suffix, bound, number_of(all, wanted));
        let mut parts = Vec::new();
        for whole in all {
            let series = series.filter(|_| wanted.contains(&whole.0));
            put_value(&mut parts, whole, series);
        }
        parts
    }

    /// A summary or a histogram.
    fn distribution(&mut self, all: &[Whole<'_>], is_histogram: bool) -> Result<Vec<Part>> {
        let counts: &[u64] = if is_histogram { &[1, 4] } else { &[1] };
        let total = number_of(all, counts);
        let count = self.sample("_count", None, total);
        let sum = self.sample("_sum", None, number_of(all, &[2]));
        let mut parts = Vec::new();
        let mut is_open = is_histogram;
        for whole in all {
            match whole {
                (3, Field::Bytes(message), _) => {
                    let inner = fields(message)?;
                    let inner = if is_histogram {
                        let bound = number_of(&inner, &[2]);
                        is_open &= bound != f64::INFINITY;
                        self.single(&inner, "_bucket", Some(("le", bound)), counts)
                    } else {
                        let bound = number_of(&inner, &[1]);
                        self.single(&inner, "", Some(("quantile", bound)), &[2])
                    };
                    put_message(&mut parts, 3, inner);
                }
                (2, ..) => put_value(&mut parts, whole, sum),
                (number, ..) => {
                    put_value(&mut parts, whole, count.filter(|_| counts.contains(number)))
                }
            }
        }
        if is_open {
            self.sample("_bucket", Some(("le", f64::INFINITY)), total);
        }
        Ok(parts)
    }
}
