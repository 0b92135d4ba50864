//! Holds a recorded response as the parts that all hosts share and those in which they differ.

use std::collections::{HashMap, HashSet};
use std::io::Write as _;

use ringscrape_base::varint::put_varint;

use super::host::{Host, TARGET_LABELS, Varying};
use crate::gofloat::write_go_g;
use crate::scheme::label_hash;

/// A label's name and unescaped value.
pub(super) type Label = (Vec<u8>, Vec<u8>);

/// A series of a recorded program.
#[derive(Debug)]
pub(crate) struct Series {
    /// With `__name__`, and with the names that a scraper gives them.
    labels: Vec<Label>,
    varying: Vec<Varying>,
    /// The hash of the family's name.
    family: u64,
    /// Whether a value of the family changes within the recording.
    moves: bool,
}

impl Series {
    pub(super) fn is_on(&self, host: Host) -> bool {
        !self.varying.iter().any(|label| host.lacks(*label))
    }

    /// The labels that the series has on `host`.
    pub(crate) fn labels(&self, host: Host) -> Vec<Label> {
        let mut labels = self.labels.clone();
        for (name, value) in &mut labels {
            if let Some(label) = Varying::of(name, value) {
                host.put_suffix(label, value);
            }
        }
        labels
    }
}

/// A hash of labels that ignores what scrapers may change: their order, empty labels, and the
/// spelling of the numbers in `le` and `quantile`.
pub(crate) fn identity<'a>(labels: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> u64 {
    let hash = |(name, value): (&[u8], &[u8])| match name {
        _ if value.is_empty() => 0,
        b"le" | b"quantile" => match number(value) {
            Some(bound) => label_hash(name, &bound.to_le_bytes()),
            None => label_hash(name, value),
        },
        _ => label_hash(name, value),
    };
    labels.map(hash).fold(0, u64::wrapping_add)
}

pub(super) fn number(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A recorded value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Value {
    value: f64,
    /// Ten to the power of the number of its decimals; 0 if it has all the digits of a double.
    scale: f64,
}

impl Value {
    fn new(value: f64) -> Value {
        let is_short = |scale: &f64| {
            let whole = (value * scale).round();
            whole.abs() < 1e14 && whole / scale == value
        };
        let mut scales = std::iter::successors(Some(1.0), |scale| Some(scale * 10.0)).take(16);
        let scale = scales.find(is_short).unwrap_or(0.0);
        Value { value, scale }
    }

    /// The value on `host`, with no more decimals than the recorded one. A family has one factor,
    /// so equal values stay equal and buckets stay cumulative.
    pub(super) fn on(self, host: Host, series: &Series) -> f64 {
        match host.factor(series.family).filter(|_| series.moves) {
            None => self.value,
            Some(factor) if self.scale > 0.0 => {
                (self.value * factor * self.scale).round() / self.scale
            }
            // Such values often stand for "no limit".
            Some(_) if self.value.abs() >= 1e18 => self.value,
            Some(factor) if self.value.fract() == 0.0 => (self.value * factor).round(),
            Some(factor) => self.value * factor,
        }
    }
}

/// A piece of a response. The numbers are indexes of series.
#[derive(Debug)]
pub(super) enum Part {
    Bytes(Vec<u8>),
    /// What a host adds to the value of this label.
    Suffix(Varying),
    /// A value in text, with its recorded spelling.
    Decimal(u32, Vec<u8>),
    /// What follows a value in text.
    LineEnd,
    Double(u32),
    Varint(u32),
    /// Parts that are preceded by their length.
    Delimited(Vec<Part>),
    /// Parts that are left out on a host that has none of these series.
    IfAny(Vec<u32>, Vec<Part>),
}

/// Appends `bytes` to `parts`, joining them to the bytes before.
pub(super) fn put_bytes(parts: &mut Vec<Part>, bytes: &[u8]) {
    match parts.last_mut() {
        Some(Part::Bytes(last)) => last.extend_from_slice(bytes),
        _ => parts.push(Part::Bytes(bytes.to_vec())),
    }
}

/// The series of one program, collected over its responses.
#[derive(Default)]
pub(super) struct Catalog {
    series: Vec<Series>,
    /// The index and the first value of each series, by identity.
    known: HashMap<u64, (u32, f64)>,
    moving_families: HashSet<u64>,
}

impl Catalog {
    pub(super) fn finish(mut self) -> Vec<Series> {
        for series in &mut self.series {
            series.moves = self.moving_families.contains(&series.family);
        }
        self.series
    }
}

/// Collects the samples of one response.
pub(super) struct Builder<'a> {
    catalog: &'a mut Catalog,
    values: Vec<Option<Value>>,
    /// Whether the replay has all that was recorded.
    pub(super) is_whole: bool,
    /// How many of the samples had a timestamp.
    pub(super) stamped: usize,
}

impl<'a> Builder<'a> {
    pub(super) fn new(catalog: &'a mut Catalog) -> Builder<'a> {
        Builder {
            catalog,
            values: Vec::new(),
            is_whole: true,
            stamped: 0,
        }
    }

    /// Adds a sample and returns the index of its series. Returns `None` for a sample to leave out,
    /// because scrapers disagree on it: a series that came before, or one that they add themselves.
    pub(super) fn sample(&mut self, name: &[u8], labels: &[Label], value: f64) -> Option<u32> {
        if name == b"up" || name.starts_with(b"scrape_") || name.starts_with(b"fleet_") {
            self.is_whole = false;
            return None;
        }
        let mut all = vec![(b"__name__".to_vec(), name.to_vec())];
        all.extend(labels.iter().map(|label| as_scraped(label, labels)));
        let key = identity(all.iter().map(|(name, value)| (&name[..], &value[..])));
        let catalog = &mut *self.catalog;
        let (index, first) = *catalog.known.entry(key).or_insert_with(|| {
            let suffixes: [&[u8]; 3] = [b"_bucket", b"_count", b"_sum"];
            let family = suffixes.iter().find_map(|end| name.strip_suffix(*end));
            catalog.series.push(Series {
                varying: all
                    .iter()
                    .filter_map(|(name, value)| Varying::of(name, value))
                    .collect(),
                labels: all,
                family: label_hash(b"", family.unwrap_or(name)),
                moves: false,
            });
            (catalog.series.len() as u32 - 1, value)
        });
        if first != value && !(first.is_nan() && value.is_nan()) {
            let family = catalog.series[index as usize].family;
            catalog.moving_families.insert(family);
        }
        self.values.resize(catalog.series.len(), None);
        if self.values[index as usize].is_some() {
            self.is_whole = false;
            return None;
        }
        self.values[index as usize] = Some(Value::new(value));
        Some(index)
    }

    pub(super) fn finish(self, parts: Vec<Part>) -> Template {
        Template {
            parts,
            is_stamped: 2 * self.stamped > self.values.iter().flatten().count(),
            values: self.values,
        }
    }
}

/// A label as a scraper sends it: renamed if the target has one of that name.
fn as_scraped((name, value): &Label, labels: &[Label]) -> Label {
    let mut name = name.clone();
    if name == b"job"
        || TARGET_LABELS
            .iter()
            .any(|target_label| target_label.as_bytes() == name)
    {
        while labels.iter().any(|(other, _)| *other == name) {
            name.splice(..0, *b"exported_");
        }
    }
    (name, value.clone())
}

/// One response, from which the body of any host can be written.
pub(super) struct Template {
    parts: Vec<Part>,
    /// Whether most samples had a timestamp.
    pub(super) is_stamped: bool,
    /// By index of series.
    values: Vec<Option<Value>>,
}

/// The host that a body is written for, with the program's series and which of them it has.
#[derive(Clone, Copy)]
pub(super) struct Writing<'a> {
    pub(super) host: Host,
    pub(super) series: &'a [Series],
    pub(super) kept: &'a [bool],
    /// A newline, perhaps after a timestamp.
    pub(super) line_end: &'a str,
}

impl Template {
    pub(super) fn value(&self, series: u32) -> Option<Value> {
        *self.values.get(series as usize)?
    }

    pub(super) fn write(&self, writing: Writing<'_>, out: &mut Vec<u8>) {
        self.write_parts(&self.parts, writing, out);
    }

    fn write_parts(&self, parts: &[Part], writing: Writing<'_>, out: &mut Vec<u8>) {
        let values = |index: u32| {
            let recorded = self.value(index).expect("BUG: a part has no value");
            let series = &writing.series[index as usize];
            (recorded.value, recorded.on(writing.host, series))
        };
        for part in parts {
            match part {
                Part::Bytes(bytes) => out.extend_from_slice(bytes),
                Part::Suffix(label) => writing.host.put_suffix(*label, out),
                Part::Decimal(index, spelling) => match values(*index) {
                    (recorded, own) if recorded == own || !own.is_finite() => {
                        out.extend_from_slice(spelling);
                    }
                    (_, own) => write_like(out, own, spelling),
                },
                Part::LineEnd => out.extend_from_slice(writing.line_end.as_bytes()),
                Part::Double(index) => out.extend_from_slice(&values(*index).1.to_le_bytes()),
                Part::Varint(index) => put_varint(out, values(*index).1 as u64),
                Part::Delimited(inner) => {
                    let start = out.len();
                    self.write_parts(inner, writing, out);
                    let end = out.len();
                    put_varint(out, (end - start) as u64);
                    let length_bytes = out.len() - end;
                    out[start..].rotate_right(length_bytes);
                }
                Part::IfAny(series, inner) => {
                    if series.iter().any(|index| writing.kept[*index as usize]) {
                        self.write_parts(inner, writing, out);
                    }
                }
            }
        }
    }
}

/// Writes `value` in the style of the client library that wrote `spelling`.
fn write_like(out: &mut Vec<u8>, value: f64, spelling: &[u8]) {
    if spelling.iter().any(|byte| matches!(byte, b'e' | b'E')) {
        write_go_g(out, value);
    } else if spelling.ends_with(b".0") {
        let _ = write!(out, "{value:.1}");
    } else {
        let _ = write!(out, "{value}");
    }
}
