//! Rewrites a text body before its lines are compared with the previous scrape: converts classic
//! histograms to native ones, and `_created` series to start timestamps.
//!
//! Each output line remembers the lines of the body from which it was generated (its *sources*).
//! The body is compared with the sources of the next expected line, and only lines that differ are
//! parsed.
//!
//! Source of the semantics: Prometheus model/textparse, nhcbparse.go and openmetricsparse.go.

mod family;

use crate::line_buffer::LineBuffer;
use crate::matcher::{BodyError, HistogramError, Matcher, RawExemplar, Scratch, Sources};
use crate::memory_need::MemoryNeed;
use crate::protobuf::nhcb::ClassicHistogram;
use crate::source_line::{Role, SourceLine};
use ahash::{AHashMap, RandomState};
use family::CurrentFamily;
use ringscrape_exposition::{self as exposition, Dialect, Next, ValueLine};
use ringscrape_model::settings::ScrapeRules;

/// An output line remembers at most this many source lines.
const SOURCES_MAX: usize = 1024;
/// A longer line is not remembered, since it may be compared with each new line that comes.
const SOURCE_BYTES_MAX: usize = 4096;

/// Converts one text body.
#[derive(Debug)]
pub(crate) struct TextConverter {
    dialect: Dialect,
    keeps_classic: bool,
    buckets_max: u64,
    reads_start_timestamps: bool,
    /// The output buffer. Between lines, its text holds the comments that will precede the next
    /// line.
    out: LineBuffer,
    /// A keyed hash of the source lines of the pending comments in `out`, or 0 if there are none.
    comments_key: u64,
    /// The number of lines read from the body so far.
    lines: u64,
    family: CurrentFamily,
    histogram: OpenHistogram,
    invalid_histograms: u32,
    /// The current family's lines, as pairs of line index and `SourceLine::metric`. `starts` maps
    /// the latter to a start timestamp.
    members: Vec<(u32, u64)>,
    starts: AHashMap<u64, i64>,
    /// The lines read since a line was last passed to the matcher.
    sources: Vec<SourceLine>,
    /// The source lines that produced the next expected line in an earlier scrape.
    expected: Option<Sources>,
    /// Whether one of `sources` had to be parsed.
    has_parsed_source: bool,
    /// How many lines were parsed, and the bytes of the sources that were remembered.
    parsed: u32,
    remembered_bytes: usize,
}

/// A classic histogram whose lines are being read.
#[derive(Debug, Default)]
struct OpenHistogram {
    /// Its `SourceLine::metric`; `None` if no histogram is open.
    metric: Option<u64>,
    /// Name and labels of its first line.
    series: Vec<u8>,
    classic: ClassicHistogram,
    timestamp_ms: Option<i64>,
    exemplars: Vec<RawExemplar>,
}

impl TextConverter {
    /// Returns `None` if these rules require no conversion for this dialect.
    pub(crate) fn new(
        rules: &ScrapeRules,
        dialect: Dialect,
        hasher: &RandomState,
    ) -> Option<Box<Self>> {
        let converts = rules.convert_classic_histograms_to_nhcb && dialect != Dialect::Protobuf;
        let reads_start_timestamps =
            rules.start_timestamps.are_read() && dialect == Dialect::OpenMetrics;
        (converts || reads_start_timestamps).then(|| {
            Box::new(Self {
                dialect,
                keeps_classic: rules.always_scrape_classic_histograms,
                buckets_max: rules.native_histogram_bucket_limit,
                reads_start_timestamps,
                out: LineBuffer::default(),
                comments_key: 0,
                lines: 0,
                family: CurrentFamily::new(dialect, converts, reads_start_timestamps, hasher),
                histogram: OpenHistogram::default(),
                invalid_histograms: 0,
                members: Vec::new(),
                starts: AHashMap::new(),
                sources: Vec::new(),
                expected: None,
                has_parsed_source: false,
                parsed: 0,
                remembered_bytes: 0,
            })
        })
    }

    /// Converts `window` and feeds the result to `matcher`. Same contract as `Matcher::feed`.
    pub(crate) fn feed(
        &mut self,
        matcher: &mut Matcher,
        window: &[u8],
        last: bool,
    ) -> Result<usize, BodyError> {
        let is_empty_body = last && window.is_empty() && self.lines == 0;
        if is_empty_body || matcher.has_ended() {
            return matcher.feed(window, last);
        }
        let mut labels = Vec::new();
        let mut at = 0;
        let stop = loop {
            if let Some(len) = self.pass_unchanged(matcher, window, at, last) {
                at += len;
                continue;
            }
            let (line, value) = match self.recognise(matcher, window, at, last) {
                Some(known) => known,
                None => match exposition::next_piece(self.dialect, &window[at..], last) {
                    Ok(Next::Sample(piece)) => {
                        self.has_parsed_source = true;
                        self.parsed += 1;
                        let line = self.family.decode(&piece, &mut labels);
                        let value = ValueLine {
                            value: piece.value,
                            timestamp_ms: piece.timestamp_ms,
                            exemplar: piece.exemplar,
                            len: piece.len - line.len,
                        };
                        (line, value)
                    }
                    other => break other,
                },
            };
            self.convert_line(matcher, &line, &window[at..], &value)?;
            at += line.len + value.len;
        };
        if !last || stop.is_err() {
            self.lines += memchr::memchr_iter(b'\n', &window[..at]).count() as u64;
        }
        if matches!(stop, Ok(Next::NeedMore)) {
            return Ok(at);
        }
        if stop.is_ok() {
            self.end_family(matcher)?;
        }
        self.out.text.extend_from_slice(b"# EOF\n");
        matcher.feed(&self.out.text, true)?;
        match stop {
            Ok(_) => Ok(window.len()),
            Err(error) => Err(BodyError::new(self.lines + 1, &window[at..], error)),
        }
    }

    /// The memory needed for the samples so far, without their lines in the matcher.
    pub(crate) fn memory_need(&self) -> MemoryNeed {
        let open = &self.histogram;
        let open = size_of_val(&*open.classic.buckets) + size_of_val(&*open.exemplars);
        let starts = size_of_val(&*self.members) + 2 * self.starts.len() * size_of::<(u64, i64)>();
        self.out.memory_need()
            + MemoryNeed::logged(open)
            + MemoryNeed::buffer(starts + self.remembered_bytes)
    }

    /// How many lines had to be parsed or written.
    #[cfg(test)]
    pub(crate) fn decoded_lines(&self) -> u32 {
        self.parsed + self.out.written_lines
    }

    /// Moves the timestamps, exemplars and histograms into `scratch`.
    pub(crate) fn move_into(self, scratch: &mut Scratch) {
        self.out.move_into(scratch);
        scratch.invalid_histograms = self.invalid_histograms;
    }

    /// Reads the value at `at`. Returns `None` if it needs the full parser or more bytes.
    #[inline(always)]
    fn value<'a>(&self, window: &'a [u8], at: usize, last: bool) -> Option<ValueLine<'a>> {
        match exposition::plain_value(window, at) {
            Some((value, len)) => Some(ValueLine {
                value,
                timestamp_ms: None,
                exemplar: None,
                len,
            }),
            None => exposition::value_line(self.dialect, &window[at..], last).ok()?,
        }
    }

    /// Passes on the line at `at` if nothing is to be converted and the matcher expects this very
    /// text, so that such lines need no `SourceLine`. Returns its length.
    #[inline(always)]
    fn pass_unchanged(
        &mut self,
        matcher: &mut Matcher,
        window: &[u8],
        at: usize,
        last: bool,
    ) -> Option<usize> {
        let has_no_comments = window.get(at).is_some_and(|byte| *byte > b'#');
        if !(self.family.is_plain() && has_no_comments && self.sources.is_empty()) {
            return None;
        }
        debug_assert!(
            self.out.text.is_empty(),
            "BUG: comments wait without a source"
        );
        let len = matcher.expected_prefix(&window[at..])?;
        let line = self.value(window, at + len, last)?;
        let line_index = self
            .out
            .expected_line(matcher, len, line.value, line.timestamp_ms);
        if let Some(exemplar) = &line.exemplar {
            let exemplar = RawExemplar::new(line_index, exemplar, &mut self.out.arena);
            self.out.exemplars.push(exemplar);
        }
        Some(len + line.len)
    }

    /// The line at offset `at` with its value, if it equals the source line at this point of an
    /// earlier scrape.
    #[inline(always)]
    fn recognise<'a>(
        &mut self,
        matcher: &Matcher,
        window: &'a [u8],
        at: usize,
        last: bool,
    ) -> Option<(SourceLine, ValueLine<'a>)> {
        if self.sources.is_empty() {
            self.expected = matcher.expected_sources();
        }
        let line = self.expected.as_ref()?.get(self.sources.len())?;
        if !self.family.recognises(line, &window[at..]) {
            return None;
        }
        Some((*line, self.value(window, at + line.len, last)?))
    }

    /// Converts `line`, with which `text` begins.
    #[inline(always)]
    fn convert_line(
        &mut self,
        matcher: &mut Matcher,
        line: &SourceLine,
        text: &[u8],
        value: &ValueLine<'_>,
    ) -> Result<(), BodyError> {
        if self.sources.len() < SOURCES_MAX {
            self.sources.push(*line);
        }
        let (comments, series) = text[..line.series.1].split_at(line.series.0);
        if line.has_comments {
            self.end_family(matcher)?;
            self.family.enter(line, &text[..line.len]);
            self.out.text.extend_from_slice(comments);
            self.comments_key = matcher.hasher().hash_one((self.comments_key, line.key));
        }
        if let Role::Created(is_member) = line.role {
            if is_member && value.value.is_finite() {
                let start_ms = (value.value * 1000.0) as i64;
                self.starts.entry(line.metric).or_insert(start_ms);
            }
            return Ok(());
        }
        let is_other = |open| open != line.metric || line.role == Role::Unrelated;
        if self.histogram.metric.is_some_and(is_other) {
            self.end_histogram(matcher)?;
        }
        let exemplar = value.exemplar.as_ref();
        let exemplar = exemplar.map(|exemplar| RawExemplar::new(0, exemplar, &mut self.out.arena));
        if matches!(line.role, Role::Bucket(_) | Role::Count | Role::Sum) {
            self.histogram.add(line, series, value, exemplar);
            if !self.keeps_classic {
                return Ok(());
            }
        }
        let write = |converter: &mut Self| converter.out.text.extend_from_slice(series);
        let line_index = self.emit_line(
            matcher,
            line.key,
            series.len(),
            value.value,
            value.timestamp_ms,
            write,
        )?;
        if let Some(raw_exemplar) = exemplar {
            self.out.exemplars.push(RawExemplar {
                line_index,
                ..raw_exemplar
            });
        }
        if self.reads_start_timestamps && line.role != Role::Unrelated {
            self.members.push((line_index, line.metric));
        }
        Ok(())
    }

    /// Passes a line to the matcher, preceded by the pending comments, and returns its index.
    /// `write` appends the line's name and labels, `series_bytes` is their approximate size, and
    /// `key` is their keyed hash.
    #[inline(always)]
    fn emit_line(
        &mut self,
        matcher: &mut Matcher,
        key: u64,
        series_bytes: usize,
        value: f64,
        timestamp_ms: Option<i64>,
        write: impl FnOnce(&mut Self),
    ) -> Result<u32, BodyError> {
        let key = match std::mem::take(&mut self.comments_key) {
            0 => key,
            comments => matcher.hasher().hash_one((comments, key)),
        };
        let line_index = if matcher.expects(key) {
            let text_bytes = self.out.text.len() + series_bytes;
            self.out.text.clear();
            self.out
                .expected_line(matcher, text_bytes, value, timestamp_ms)
        } else {
            write(self);
            self.out.end_line(matcher, key, value, timestamp_ms)?
        };
        if std::mem::take(&mut self.has_parsed_source)
            && self.is_worth_remembering()
            && matcher.note_sources(&self.sources)
        {
            self.remembered_bytes += size_of_val(&*self.sources);
        }
        self.sources.clear();
        Ok(line_index)
    }

    fn is_worth_remembering(&self) -> bool {
        let passes_unchanged =
            self.family.is_plain() && matches!(&*self.sources, [line] if line.series.0 == 0);
        !passes_unchanged && self.sources.iter().all(|line| line.len <= SOURCE_BYTES_MAX)
    }

    /// Writes the classic histogram whose lines have been collected as one native histogram line,
    /// or counts it as invalid if it is inconsistent.
    fn end_histogram(&mut self, matcher: &mut Matcher) -> Result<(), BodyError> {
        let open = &mut self.histogram;
        let Some(metric) = open.metric.take() else {
            return Ok(());
        };
        // The next histogram is likely to have as many buckets.
        let next = ClassicHistogram {
            buckets: Vec::with_capacity(open.classic.buckets.len().min(SOURCES_MAX)),
            ..ClassicHistogram::default()
        };
        let form =
            std::mem::replace(&mut open.classic, next).encode_for_wal(false, self.buckets_max);
        let mut exemplars = std::mem::take(&mut open.exemplars);
        if matches!(form, Err(HistogramError::Invalid(_))) {
            self.invalid_histograms += 1;
            return Ok(());
        }
        let key = self.family.key_of(metric);
        let series_bytes = open.series.len();
        let timestamp_ms = open.timestamp_ms;
        let write = |converter: &mut Self| {
            converter
                .family
                .put_histogram(&mut converter.out.text, &converter.histogram.series)
        };
        let line_index = self.emit_line(matcher, key, series_bytes, 0.0, timestamp_ms, write)?;
        self.out.push_histogram(line_index, form);
        exemplars.sort_by_key(|exemplar| exemplar.timestamp_ms);
        let exemplars = exemplars.into_iter().map(|exemplar| RawExemplar {
            line_index,
            ..exemplar
        });
        self.out.exemplars.extend(exemplars);
        if self.reads_start_timestamps {
            self.members.push((line_index, metric));
        }
        Ok(())
    }

    fn end_family(&mut self, matcher: &mut Matcher) -> Result<(), BodyError> {
        self.end_histogram(matcher)?;
        if !self.starts.is_empty() {
            for (line_index, metric) in &self.members {
                if let Some(&start_ms) = self.starts.get(metric).filter(|ms| **ms != 0) {
                    self.out.start_timestamps.push((*line_index, start_ms));
                }
            }
            // Clearing a large table for each of many small families would take quadratic time.
            self.starts.clear();
            self.starts.shrink_to(64);
        }
        self.members.clear();
        Ok(())
    }
}

impl OpenHistogram {
    #[inline(always)]
    fn add(
        &mut self,
        line: &SourceLine,
        series: &[u8],
        value: &ValueLine<'_>,
        exemplar: Option<RawExemplar>,
    ) {
        if self.metric.replace(line.metric).is_none() {
            self.series.clear();
            self.series.extend_from_slice(series);
        }
        match line.role {
            Role::Bucket(bound) => self.classic.buckets.push((bound, value.value)),
            Role::Count => self.classic.count = Some(value.value),
            _ => self.classic.sum = value.value,
        }
        self.timestamp_ms = value.timestamp_ms;
        // Keep only exemplars that have a timestamp, because without one a new exemplar cannot be
        // told from one already sent.
        if let Some(raw_exemplar) = exemplar.filter(|exemplar| exemplar.timestamp_ms.is_some()) {
            self.exemplars.push(raw_exemplar);
        }
    }
}
