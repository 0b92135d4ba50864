//! Passes samples from protobuf or converted text to the matcher as text lines, because the lines
//! of the previous scrape are text.
//!
//! A line is written only if the matcher does not know its key (see `matcher::origins`). It ends in
//! the value 0; the true value and all other data are passed separately.

use crate::matcher::{
    BodyError, HistogramError, LINE_END, Matcher, RawExemplar, RawHistogram, Scratch,
};
use crate::memory_need::MemoryNeed;
use ringscrape_exposition::NORMAL_NAN;
use ringscrape_model::names::Validation;

/// The line that is being written, and the data of a body's samples. The fields correspond to
/// those of `Scratch`, the matcher's buffers.
#[derive(Debug, Default)]
pub(crate) struct LineBuffer {
    /// The line that is being written, with its comments.
    pub(crate) text: Vec<u8>,
    /// How many lines had to be written.
    pub(crate) written_lines: u32,
    timestamps: Vec<(u32, i64)>,
    pub(crate) start_timestamps: Vec<(u32, i64)>,
    pub(crate) exemplars: Vec<RawExemplar>,
    pub(crate) arena: Vec<u8>,
    histograms: Vec<RawHistogram>,
    /// The size of the encoded `histograms`.
    histogram_bytes: usize,
}

impl LineBuffer {
    /// Passes on the line that the matcher expects, and returns its index among the sample lines.
    /// `text_bytes` is the line's approximate length.
    #[inline(always)]
    pub(crate) fn expected_line(
        &mut self,
        matcher: &mut Matcher,
        text_bytes: usize,
        value: f64,
        timestamp_ms: Option<i64>,
    ) -> u32 {
        let line_index = matcher.scratch.values.len() as u32;
        matcher.take_expected(normalise_nan(value), text_bytes);
        if let Some(ms) = timestamp_ms {
            self.timestamps.push((line_index, ms));
        }
        line_index
    }

    /// Passes on the line whose series was just written, and returns its index among the sample
    /// lines.
    ///
    /// # Errors
    /// The line is too long.
    pub(crate) fn end_line(
        &mut self,
        matcher: &mut Matcher,
        key: u64,
        value: f64,
        timestamp_ms: Option<i64>,
    ) -> Result<u32, BodyError> {
        self.written_lines += 1;
        self.text.extend_from_slice(LINE_END);
        let line_index = matcher.scratch.values.len() as u32;
        let taken = matcher.take_written(&self.text, key, normalise_nan(value));
        self.text.clear();
        taken?;
        self.timestamps
            .extend(timestamp_ms.map(|ms| (line_index, ms)));
        Ok(line_index)
    }

    /// Adds the native histogram of line `raw`.
    pub(crate) fn push_histogram(
        &mut self,
        line_index: u32,
        form: Result<Box<[u8]>, HistogramError>,
    ) {
        self.histogram_bytes += match &form {
            Ok(bytes) => bytes.len(),
            Err(HistogramError::Invalid(reason)) => reason.len(),
            Err(HistogramError::Buckets) => 0,
        };
        self.histograms.push(RawHistogram {
            line_index,
            encoded: form,
        });
    }

    /// The memory needed for the samples so far, without their lines in the matcher.
    pub(crate) fn memory_need(&self) -> MemoryNeed {
        let logged = size_of_val(&*self.timestamps)
            + size_of_val(&*self.start_timestamps)
            + size_of_val(&*self.exemplars)
            + size_of_val(&*self.histograms)
            + self.arena.len()
            + self.histogram_bytes;
        MemoryNeed::buffer(self.text.len()) + MemoryNeed::logged(logged)
    }

    /// Moves the timestamps, exemplars and histograms into `scratch`.
    pub(crate) fn move_into(self, scratch: &mut Scratch) {
        scratch.start_timestamps = self.start_timestamps;
        scratch.timestamps = self.timestamps;
        scratch.exemplars = self.exemplars;
        scratch.exemplar_labels = self.arena;
        scratch.histograms = self.histograms;
    }
}

/// Normalises NaN, so that a target cannot inject staleness markers.
#[inline(always)]
fn normalise_nan(value: f64) -> f64 {
    if value.is_nan() { NORMAL_NAN } else { value }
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
