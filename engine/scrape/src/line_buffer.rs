//! Rewrites samples from protobuf or converted text as text lines, because only text can be matched
//! against the lines of the previous scrape.
//!
//! Every line ends in the value 0, so two scrapes give identical lines as long as their series are
//! the same. The real values and all other data are stored separately, by line number.

use crate::matcher::{HistogramFault, RawExemplar, RawHistogram, Scratch};
use crate::need::Need;
use ringscrape_exposition::NORMAL_NAN;
use ringscrape_model::names::Validation;

/// The text lines generated from a body, and the data of their samples. The fields correspond to
/// those of `Scratch`, the matcher's buffers.
#[derive(Debug, Default)]
pub(crate) struct LineBuffer {
    /// Lines that the matcher has not consumed yet.
    pub(crate) text: Vec<u8>,
    values: Vec<f64>,
    stamps: Vec<(u32, i64)>,
    pub(crate) starts: Vec<(u32, i64)>,
    pub(crate) exemplars: Vec<RawExemplar>,
    pub(crate) arena: Vec<u8>,
    histograms: Vec<RawHistogram>,
    /// The size of the encoded `histograms`.
    histogram_bytes: usize,
}

impl LineBuffer {
    /// Ends the line whose series was just written, and returns its index among the sample lines.
    pub(crate) fn end_line(&mut self, value: f64, timestamp_ms: Option<i64>) -> u32 {
        self.text.extend_from_slice(b" 0\n");
        let raw = self.values.len() as u32;
        // Normalise NaN, so that a target cannot inject staleness markers.
        self.values
            .push(if value.is_nan() { NORMAL_NAN } else { value });
        self.stamps.extend(timestamp_ms.map(|ms| (raw, ms)));
        raw
    }

    /// Adds the native histogram of line `raw`.
    pub(crate) fn push_histogram(&mut self, raw: u32, form: Result<Box<[u8]>, HistogramFault>) {
        self.histogram_bytes += match &form {
            Ok(bytes) => bytes.len(),
            Err(HistogramFault::Invalid(reason)) => reason.len(),
            Err(HistogramFault::Buckets) => 0,
        };
        self.histograms.push(RawHistogram { raw, form });
    }

    /// The memory needed for the samples so far, without their lines in the matcher.
    pub(crate) fn need(&self) -> Need {
        let logged = size_of_val(&*self.stamps)
            + size_of_val(&*self.starts)
            + size_of_val(&*self.exemplars)
            + size_of_val(&*self.histograms)
            + self.arena.len()
            + self.histogram_bytes;
        Need::buffer(self.text.len() + size_of_val(&*self.values)) + Need::logged(logged)
    }

    /// Moves the values, timestamps, exemplars and histograms into `scratch`.
    pub(crate) fn give(mut self, scratch: &mut Scratch) {
        let count = scratch.values.len().min(self.values.len());
        scratch.values[..count].copy_from_slice(&self.values[..count]);
        let is_read = |raw: u32| (raw as usize) < count;
        self.stamps.retain(|&(raw, _)| is_read(raw));
        self.exemplars.retain(|exemplar| is_read(exemplar.raw));
        self.histograms.retain(|histogram| is_read(histogram.raw));
        self.starts.retain(|&(raw, _)| is_read(raw));
        scratch.starts = self.starts;
        scratch.stamps = self.stamps;
        scratch.exemplars = self.exemplars;
        scratch.arena = self.arena;
        scratch.histograms = self.histograms;
    }
}

/// Writes `name="value"`.
pub(crate) fn put_label(out: &mut Vec<u8>, name: &str, value: &str) {
    put_name(out, name, Validation::Legacy.allows_label(name));
    out.extend_from_slice(b"=\"");
    put_escaped(out, value);
    out.push(b'"');
}

/// Writes a metric or label name, in quotes unless `is_plain` is set.
pub(crate) fn put_name(out: &mut Vec<u8>, name: &str, is_plain: bool) {
    if is_plain {
        out.extend_from_slice(name.as_bytes());
        return;
    }
    out.push(b'"');
    put_escaped(out, name);
    out.push(b'"');
}

pub(crate) fn put_escaped(out: &mut Vec<u8>, text: &str) {
    let mut rest = text.as_bytes();
    while let Some(at) = memchr::memchr3(b'"', b'\\', b'\n', rest) {
        out.extend_from_slice(&rest[..at]);
        out.extend_from_slice(match rest[at] {
            b'\n' => b"\\n",
            b'"' => b"\\\"",
            _ => b"\\\\",
        });
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}
