//! Holds the buffers that the matcher fills for one body and reuses for the next.

use super::resync::{LineIndex, MatchedLines};
use super::text_block::NewLines;
use ringscrape_exposition::Exemplar;

/// Whether consecutive sample lines of a body were already known or are new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineSource {
    /// The lines were already known: they match the expected lines, starting at this index.
    Old(u32),
    /// The lines are new. They are stored in the buffer of new lines, `Scratch::fresh`, starting at
    /// this index.
    New(u32),
}

/// A range of a body's sample lines that are either all known or all new (see `LineSource`).
/// Segments cover the body without gaps, from line 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The index of the segment's first line among the body's sample lines.
    pub(crate) at: u32,
    /// The number of sample lines, never 0.
    pub(crate) len: u32,
    pub(crate) source: LineSource,
}

impl Segment {
    /// Truncates `segments` so that they cover only the first `len` sample lines.
    pub(crate) fn truncate(segments: &mut Vec<Self>, len: u32) {
        segments.retain(|segment| segment.at < len);
        if let Some(last) = segments.last_mut() {
            last.len = last.len.min(len - last.at);
        }
    }
}

/// An exemplar as exposed. Its labels are stored in `Scratch::arena`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawExemplar {
    pub(crate) line_index: u32,
    /// The start and end offsets of the labels in `Scratch::arena`.
    pub(crate) labels: (usize, usize),
    pub(crate) value: f64,
    pub(crate) timestamp_ms: Option<i64>,
}

impl RawExemplar {
    /// The exemplar of line `raw`; its labels are copied to `arena`.
    pub(crate) fn new(line_index: u32, exemplar: &Exemplar<'_>, arena: &mut Vec<u8>) -> Self {
        let start = arena.len();
        arena.extend_from_slice(exemplar.labels);
        Self {
            line_index,
            labels: (start, arena.len()),
            value: exemplar.value,
            timestamp_ms: exemplar.timestamp_ms,
        }
    }
}

/// A sample line's native histogram, or the error that fails the scrape unless relabelling drops
/// the line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RawHistogram {
    pub(crate) line_index: u32,
    /// The histogram in the encoding of the WAL, or the reason why it is rejected.
    pub(crate) encoded: Result<Box<[u8]>, HistogramError>,
}

/// Why a native histogram fails its scrape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HistogramError {
    /// The histogram is inconsistent, for this reason.
    Invalid(String),
    /// The histogram exceeds `native_histogram_bucket_limit` even at the lowest resolution.
    Buckets,
}

/// A buffer for new lines that is larger than this is freed after the scrape.
const NEW_LINES_BYTES_MAX: usize = 1 << 20;

/// What the matcher has read from one body.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    /// The value of each sample line.
    pub(crate) values: Vec<f64>,
    /// Pairs of sample line index and explicit timestamp, sorted by index.
    pub(crate) timestamps: Vec<(u32, i64)>,
    /// Pairs of sample line index and start timestamp, sorted by index.
    pub(crate) start_timestamps: Vec<(u32, i64)>,
    pub(crate) exemplars: Vec<RawExemplar>,
    pub(crate) exemplar_labels: Vec<u8>,
    /// The native histograms, in body order. A line with a native histogram also has an element in
    /// `values`, which is unused.
    pub(crate) histograms: Vec<RawHistogram>,
    /// The number of classic histograms that could not be converted and were dropped.
    pub(crate) invalid_histograms: u32,
    pub(crate) segments: Vec<Segment>,
    pub(crate) new_lines: NewLines,
    /// An empty spare buffer that is swapped with the buffer of new lines, `fresh`.
    pub(super) spare_new_lines: NewLines,
    pub(crate) tail: Vec<u8>,
    pub(super) matched_lines: MatchedLines,
    pub(super) index: LineIndex,
}

impl Scratch {
    /// Empties all buffers and keeps their allocations.
    pub(super) fn clear(&mut self) {
        self.values.clear();
        self.timestamps.clear();
        self.start_timestamps.clear();
        self.invalid_histograms = 0;
        self.exemplars.clear();
        self.exemplar_labels.clear();
        self.histograms.clear();
        self.segments.clear();
        self.new_lines.clear();
        self.tail.clear();
        self.matched_lines.clear();
        self.index.clear();
    }

    /// Frees large buffers for new lines, which only first scrapes need. Returns the bytes freed.
    pub(super) fn free_large(&mut self) -> usize {
        self.free_new_lines(NEW_LINES_BYTES_MAX)
    }

    /// Frees the buffers for new lines that have more than `bytes_max`. Returns the bytes freed.
    pub(super) fn free_new_lines(&mut self, bytes_max: usize) -> usize {
        let mut freed = 0;
        for new_lines in [&mut self.new_lines, &mut self.spare_new_lines] {
            let bytes = new_lines.memory_bytes();
            if bytes > bytes_max || new_lines.sealed_len() > 0 {
                *new_lines = NewLines::default();
                freed += bytes;
            }
        }
        freed
    }

    /// Bytes of memory that this holds.
    pub(super) fn memory_bytes(&self) -> usize {
        self.values.capacity() * size_of::<f64>()
            + (self.timestamps.capacity() + self.start_timestamps.capacity())
                * size_of::<(u32, i64)>()
            + self.exemplars.capacity() * size_of::<RawExemplar>()
            + self.segments.capacity() * size_of::<Segment>()
            + self.exemplar_labels.capacity()
            + self.histograms.capacity() * size_of::<RawHistogram>()
            + self.tail.capacity()
            + self.new_lines.memory_bytes()
            + self.spare_new_lines.memory_bytes()
            + self.matched_lines.memory_bytes()
            + self.index.memory_bytes()
    }

    /// Records the timestamp and the exemplar of a line. Call it before adding the value.
    pub(super) fn push_extras(
        &mut self,
        timestamp_ms: Option<i64>,
        exemplar: Option<Exemplar<'_>>,
    ) {
        let line_index = self.values.len() as u32;
        if let Some(timestamp_ms) = timestamp_ms {
            self.timestamps.push((line_index, timestamp_ms));
        }
        if let Some(exemplar) = exemplar {
            self.exemplars.push(RawExemplar::new(
                line_index,
                &exemplar,
                &mut self.exemplar_labels,
            ));
        }
    }
}
