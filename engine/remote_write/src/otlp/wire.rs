//! Writes and reads the protobuf fields that all OTLP messages have in common.

use ringscrape_exposition::protobuf::{Fields, Value, field_len, put_bytes, put_varint};

/// The tag of the length-delimited field with this number.
pub(super) const fn tag(field: u8) -> u8 {
    field << 3 | 2
}

/// The data type of an OTLP metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum DataType {
    Gauge,
    Counter,
    /// A sum that is not monotonic.
    Sum,
    Histogram,
    Exponential,
    Summary,
}

impl DataType {
    /// Its field in `Metric`.
    pub(super) fn field(self) -> u8 {
        match self {
            Self::Gauge => 5,
            Self::Counter | Self::Sum => 7,
            Self::Histogram => 9,
            Self::Exponential => 10,
            Self::Summary => 11,
        }
    }

    /// What precedes the points: the temporality "cumulative", and `is_monotonic`.
    pub(super) fn head(self) -> &'static [u8] {
        match self {
            Self::Gauge | Self::Summary => &[],
            Self::Counter => &[0x10, 2, 0x18, 1],
            Self::Sum | Self::Histogram | Self::Exponential => &[0x10, 2],
        }
    }
}

/// The field number of a point's attributes, given the `Metric` field that holds its data.
pub(super) fn attributes_field(data_field: u8) -> u8 {
    match data_field {
        9 => 9,
        10 => 1,
        _ => 7,
    }
}

#[inline]
pub(super) fn put_fixed(out: &mut Vec<u8>, field: u8, bits: u64) {
    let mut whole = [field << 3 | 1; 9];
    whole[1..].copy_from_slice(&bits.to_le_bytes());
    out.extend_from_slice(&whole);
}

pub(super) fn put_number(out: &mut Vec<u8>, field: u8, number: u64) {
    out.push(field << 3);
    put_varint(out, number);
}

/// Appends a `KeyValue` with a text, as this field.
pub(super) fn put_attribute(out: &mut Vec<u8>, field: u8, name: &str, value: &str) {
    let any_len = field_len(value.len());
    out.push(tag(field));
    put_varint(out, (field_len(name.len()) + field_len(any_len)) as u64);
    put_bytes(out, tag(1), name.as_bytes());
    out.push(tag(2));
    put_varint(out, any_len as u64);
    put_bytes(out, tag(1), value.as_bytes());
}

/// The name and text of a `KeyValue`.
pub(super) fn attribute(pair: &[u8]) -> (&str, &str) {
    (text(pair, 1), text(part(pair, 2), 1))
}

/// A message whose length is not written yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenMessage {
    start: usize,
    /// The bytes reserved for the length. If the length needs another number of bytes, the message
    /// is moved.
    len_bytes: usize,
}

impl OpenMessage {
    #[inline]
    pub(super) fn new(out: &mut Vec<u8>, field: u8, capacity: usize) -> Self {
        let start = out.len() + 1 + capacity;
        out.extend_from_slice(&[tag(field), 0, 0, 0]);
        out.truncate(start);
        Self {
            start,
            len_bytes: capacity,
        }
    }

    #[inline]
    pub(super) fn close(self, out: &mut Vec<u8>) {
        let at = self.start - self.len_bytes;
        let end = out.len();
        let (word, width) = crate::encode::wire::varint_word(end - self.start);
        if width != self.len_bytes {
            out.resize(end + width, 0);
            out.copy_within(self.start..end, at + width);
            out.truncate(end + width - self.len_bytes);
        }
        for (to, byte) in out[at..at + width].iter_mut().zip(word.to_le_bytes()) {
            *to = byte;
        }
    }
}

/// The values of a field, up to the first damage in the message.
pub(super) fn values(message: &[u8], field: u8) -> impl Iterator<Item = Value<'_>> {
    let all = Fields::new(message).map_while(Result::ok);
    all.filter_map(move |(field_number, value)| (field_number == u64::from(field)).then_some(value))
}

pub(super) fn parts(message: &[u8], field: u8) -> impl Iterator<Item = &[u8]> {
    values(message, field).filter_map(|value| value.bytes().ok())
}

/// The content of a field, which is empty if that is absent.
pub(super) fn part(message: &[u8], field: u8) -> &[u8] {
    parts(message, field).next().unwrap_or_default()
}

pub(super) fn text(message: &[u8], field: u8) -> &str {
    str::from_utf8(part(message, field)).unwrap_or_default()
}

/// A varint or the bits of a fixed number, which is 0 if the field is absent.
pub(super) fn number(message: &[u8], field: u8) -> u64 {
    match values(message, field).next() {
        Some(Value::Varint(number) | Value::Fixed64(number)) => number,
        _ => 0,
    }
}
