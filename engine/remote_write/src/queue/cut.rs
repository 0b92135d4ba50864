//! Splits the series of an uncompressed request, or its points, into two requests.

use crate::compress::request::Message;
use crate::compress::v2::rewrite::{PartBuilder, Reader};
use crate::encode::wire::{SeriesWalk, get_content, kind_and_time};
use crate::otlp;

/// Iterates over the series of a request and copies each to one of two output requests.
pub(crate) enum Splitter<'a> {
    V1 {
        raw: &'a [u8],
        walk: SeriesWalk<'a>,
        /// The current series' whole `timeseries` field.
        field: &'a [u8],
        parts: [Vec<u8>; 2],
    },
    V2 {
        reader: Reader<'a>,
        /// The current series' encoded message.
        series: &'a [u8],
        /// The current series' labels in the 1.0 encoding.
        labels: Vec<u8>,
        parts: Box<[PartBuilder; 2]>,
    },
    Points(Box<otlp::request::PointSplitter<'a>>),
}

impl<'a> Splitter<'a> {
    pub(crate) fn new(raw: &'a [u8], message: Message) -> Self {
        match message {
            Message::V1 => Self::V1 {
                raw,
                walk: SeriesWalk::new(raw),
                field: &[],
                parts: Default::default(),
            },
            Message::V2 => Self::V2 {
                reader: Reader::new(raw),
                series: &[],
                labels: Vec::new(),
                parts: Default::default(),
            },
        }
    }

    /// Advances to the next series and returns its labels in the 1.0 encoding.
    pub(crate) fn next(&mut self) -> Option<&[u8]> {
        match self {
            Self::V1 {
                raw, walk, field, ..
            } => {
                let (whole, labels) = walk.next()?;
                *field = &raw[whole];
                Some(&raw[labels])
            }
            Self::V2 {
                reader,
                series,
                labels,
                ..
            } => {
                *series = reader.next()?;
                labels.clear();
                reader.labels(labels, series);
                Some(labels)
            }
            Self::Points(cut) => cut.next(),
        }
    }

    /// A number for the current sample's type, and its timestamp.
    pub(crate) fn kind_and_time(&self) -> (u8, i64) {
        let found = match self {
            Self::V1 { field, .. } => {
                kind_and_time(&field[get_content(field, &mut 1).unwrap_or_default()], 4)
            }
            Self::V2 { series, .. } => kind_and_time(series, 3),
            Self::Points(cut) => return cut.kind_and_time(),
        };
        found.map_or((0, 0), |(is_histogram, at_ms)| (is_histogram.into(), at_ms))
    }

    /// Appends the current series to output request `part` (0 or 1).
    pub(crate) fn put(&mut self, part: usize) {
        match self {
            Self::V1 { field, parts, .. } => parts[part].extend_from_slice(field),
            Self::V2 {
                reader,
                series,
                parts,
                ..
            } => parts[part].put(reader, series),
            Self::Points(cut) => cut.put(part),
        }
    }

    /// Returns the two uncompressed requests. A request without series is an empty vector.
    pub(crate) fn finish(self) -> [Vec<u8>; 2] {
        match self {
            Self::V1 { parts, .. } => parts,
            Self::V2 { parts, .. } => (*parts).map(PartBuilder::finish),
            Self::Points(cut) => cut.finish(),
        }
    }
}
