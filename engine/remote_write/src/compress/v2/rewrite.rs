//! Splits a finished 2.0 request, and converts requests between 2.0 and 1.0.
//!
//! This is needed when a receiver refuses a request. Reading stops at
//! malformed bytes.

use super::symbols::Symbols;
use super::{
    TAG_EXEMPLAR, TAG_HELP, TAG_HISTOGRAM, TAG_METADATA, TAG_REFERENCES, TAG_SERIES, TAG_SYMBOL,
    TAG_UNIT,
};
use crate::encode::histograms::has_custom_buckets;
use crate::encode::wire::{
    Malformed, TAG_FIELD_1, TAG_FIELD_3, TAG_HISTOGRAMS, TAG_SAMPLES, get_content, get_label,
    get_varint, put_bytes, put_label, put_varint,
};
use std::ops::Range;

/// The first byte of the protobuf tag of `Histogram.start_timestamp`, which is field 17. In a
/// `Sample`, the start timestamp is field 3.
const TAG_HISTOGRAM_START: u64 = 0x88;
const TAG_SAMPLE_START: u64 = 0x18;

/// Marks a symbol that has not been given a new number yet.
const UNKNOWN: u32 = u32::MAX;

/// Splits an uncompressed request into its `symbols` fields and its `timeseries` fields.
pub(crate) fn sections(raw: &[u8]) -> (&[u8], &[u8]) {
    let mut at = 0;
    while raw.get(at).is_some_and(|tag| *tag == TAG_SYMBOL) {
        let mut end = at + 1;
        if get_content(raw, &mut end).is_err() {
            break;
        }
        at = end;
    }
    raw.split_at(at)
}

/// Iterates over a message's fields as (tag, content, whole field), stopping at malformed bytes.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

fn fields(bytes: &[u8]) -> Fields<'_> {
    Fields { bytes, at: 0 }
}

impl Fields<'_> {
    fn read(&mut self) -> Result<(u64, Range<usize>, Range<usize>), Malformed> {
        let start = self.at;
        let tag = get_varint(self.bytes, &mut self.at)?;
        let mut content = self.at..self.at;
        match tag & 7 {
            0 => {
                get_varint(self.bytes, &mut self.at)?;
                content.end = self.at;
            }
            1 => {
                self.at += 8;
                content.end = self.at;
            }
            2 => content = get_content(self.bytes, &mut self.at)?,
            _ => return Err(Malformed),
        }
        if self.at > self.bytes.len() {
            return Err(Malformed);
        }
        Ok((tag, content, start..self.at))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, &'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let Ok((tag, content, whole)) = self.read() else {
            self.at = self.bytes.len();
            return None;
        };
        Some((tag, &self.bytes[content], &self.bytes[whole]))
    }
}

/// Decodes a packed list of varints, or the single varint of a scalar field.
fn numbers(mut bytes: &[u8]) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let mut at = 0;
        let number = get_varint(bytes, &mut at).ok()?;
        bytes = &bytes[at..];
        u32::try_from(number).ok()
    })
}

/// Iterates over the series of an uncompressed 2.0 request and resolves their symbols.
pub(crate) struct Reader<'a> {
    symbols: Vec<&'a str>,
    series: Fields<'a>,
}

impl<'a> Reader<'a> {
    /// Reads the symbols of an uncompressed request.
    pub(crate) fn new(raw: &'a [u8]) -> Self {
        let (symbols, series) = sections(raw);
        let text = |(_, content, _)| std::str::from_utf8(content).unwrap_or_default();
        Self {
            symbols: fields(symbols).map(text).collect(),
            series: fields(series),
        }
    }

    /// The next series.
    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        let (tag, content, _) = self.series.next()?;
        (tag == u64::from(TAG_SERIES)).then_some(content)
    }

    /// Resolves packed symbol `references` and appends the labels in the 1.0 encoding.
    fn put_labels(&self, out: &mut Vec<u8>, references: &[u8]) {
        let mut texts = numbers(references).map_while(|number| self.symbols.get(number as usize));
        while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
            put_label(out, name, value);
        }
    }

    /// Appends the labels of a series in the 1.0 encoding.
    pub(crate) fn labels(&self, out: &mut Vec<u8>, series: &[u8]) {
        for (tag, content, _) in fields(series) {
            if tag == u64::from(TAG_REFERENCES) {
                self.put_labels(out, content);
            }
        }
    }
}

/// Builds a request, with its own symbol table, from some series of another request.
#[derive(Default)]
pub(crate) struct PartBuilder {
    symbols: Option<Symbols>,
    /// The new number of each symbol of the source request.
    new_numbers: Vec<u32>,
    series: Vec<u8>,
    series_buffer: Vec<u8>,
    field_buffer: Vec<u8>,
}

impl PartBuilder {
    /// Adds a series from `reader`, renumbering its symbols. Every call must pass the same reader.
    pub(crate) fn put(&mut self, reader: &Reader<'_>, series: &[u8]) {
        let symbols = self.symbols.get_or_insert_with(Symbols::new);
        let known = &mut self.new_numbers;
        known.resize(reader.symbols.len(), UNKNOWN);
        let mut number = |there: u32| {
            let Some(here) = known.get_mut(there as usize) else {
                return 0;
            };
            if *here == UNKNOWN {
                *here = symbols.number(reader.symbols[there as usize]);
            }
            *here
        };
        let mut renumber = |out: &mut Vec<u8>, content: &[u8]| {
            for there in numbers(content) {
                put_varint(out, number(there).into());
            }
        };
        let own = &mut self.series_buffer;
        let inner = &mut self.field_buffer;
        own.clear();
        for (tag, content, whole) in fields(series) {
            inner.clear();
            match u8::try_from(tag) {
                Ok(tag @ TAG_REFERENCES) => {
                    renumber(inner, content);
                    put_bytes(own, tag, inner);
                }
                Ok(tag @ TAG_EXEMPLAR) => {
                    let mut labels = Vec::new();
                    for (tag, content, whole) in fields(content) {
                        if tag == u64::from(TAG_REFERENCES) {
                            labels.clear();
                            renumber(&mut labels, content);
                            put_bytes(inner, TAG_REFERENCES, &labels);
                        } else {
                            inner.extend_from_slice(whole);
                        }
                    }
                    put_bytes(own, tag, inner);
                }
                Ok(tag @ TAG_METADATA) => {
                    for (tag, content, whole) in fields(content) {
                        match u8::try_from(tag) {
                            Ok(tag @ (TAG_HELP | TAG_UNIT)) => {
                                inner.push(tag);
                                renumber(inner, content);
                            }
                            _ => inner.extend_from_slice(whole),
                        }
                    }
                    put_bytes(own, tag, inner);
                }
                _ => own.extend_from_slice(whole),
            }
        }
        put_bytes(&mut self.series, TAG_SERIES, own);
    }

    /// Returns the uncompressed request, which is empty if no series was added.
    pub(crate) fn finish(self) -> Vec<u8> {
        let Some(symbols) = &self.symbols else {
            return Vec::new();
        };
        [symbols.fields(), &self.series].concat()
    }
}

/// For each series, whether 1.0 can carry it. Only histograms with custom buckets do not fit.
pub(crate) fn series_fitting_v1(raw: &[u8]) -> Vec<bool> {
    let is_custom =
        |(tag, content, _)| tag == u64::from(TAG_HISTOGRAM) && has_custom_buckets(content);
    let (_, series) = sections(raw);
    fields(series)
        .map(|(_, message, _)| !fields(message).any(is_custom))
        .collect()
}

/// Converts a 2.0 request to 1.0, dropping the per-series metadata and start timestamps.
pub(crate) fn to_v1(raw: &[u8]) -> Vec<u8> {
    let mut reader = Reader::new(raw);
    let mut out = Vec::new();
    let mut own = Vec::new();
    let mut inner = Vec::new();
    while let Some(series) = reader.next() {
        own.clear();
        reader.labels(&mut own, series);
        for (tag, content, _) in fields(series) {
            inner.clear();
            let (tag, left_out) = match u8::try_from(tag) {
                Ok(TAG_SAMPLES) => (TAG_SAMPLES, TAG_SAMPLE_START),
                Ok(TAG_HISTOGRAM) => (TAG_HISTOGRAMS, TAG_HISTOGRAM_START),
                Ok(TAG_EXEMPLAR) => (TAG_FIELD_3, u64::from(TAG_REFERENCES)),
                _ => continue,
            };
            for (tag_inner, content, whole) in fields(content) {
                if tag_inner != left_out {
                    inner.extend_from_slice(whole);
                } else if tag == TAG_FIELD_3 {
                    reader.put_labels(&mut inner, content);
                }
            }
            put_bytes(&mut own, tag, &inner);
        }
        put_bytes(&mut out, TAG_FIELD_1, &own);
    }
    out
}

/// Converts a 1.0 request with one sample in each series to 2.0.
pub(crate) fn to_v2(raw: &[u8]) -> Vec<u8> {
    let mut symbols = Symbols::new();
    let mut out = Vec::new();
    for (_, series, _) in fields(raw) {
        let (mut own, rest) = references(series, &mut symbols);
        for (tag, content, whole) in fields(rest) {
            match u8::try_from(tag) {
                Ok(TAG_HISTOGRAMS) => put_bytes(&mut own, TAG_HISTOGRAM, content),
                Ok(TAG_FIELD_3) => {
                    let (labels, rest) = references(content, &mut symbols);
                    put_bytes(&mut own, TAG_EXEMPLAR, &[&labels, rest].concat());
                }
                _ => own.extend_from_slice(whole),
            }
        }
        put_bytes(&mut out, TAG_SERIES, &own);
    }
    [symbols.fields(), &out].concat()
}

/// Turns the labels with which a 1.0 message begins into a field of references. Also returns the
/// rest of the message.
fn references<'a>(message: &'a [u8], symbols: &mut Symbols) -> (Vec<u8>, &'a [u8]) {
    let mut numbers = Vec::new();
    let mut field = Vec::new();
    let mut at = 0;
    while let Ok((name, value)) = get_label(message, &mut at) {
        put_varint(&mut numbers, symbols.number(name).into());
        put_varint(&mut numbers, symbols.number(value).into());
    }
    put_bytes(&mut field, TAG_REFERENCES, &numbers);
    (field, message.get(at..).unwrap_or_default())
}
