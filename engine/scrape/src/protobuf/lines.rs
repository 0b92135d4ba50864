//! Converts protobuf metric families to one text line per series, unless the matcher knows it.

use super::message::{Bucket, Exemplar, Family, Histogram, Labels, Metric, Type};
use super::native::{self, Limits};
use super::nhcb::ClassicHistogram;
use super::text::{LineParts, SeriesKind, put_labels};
use crate::line_buffer::LineBuffer;
use crate::matcher::{BodyError, HistogramError, LINE_END, Matcher, RawExemplar};

/// The number of bytes of text that may be generated from any protobuf body, however small it is.
const TEXT_BYTES_BASE: usize = 16 << 20;
/// How many more bytes of text may be generated for each byte of the protobuf body. The text is
/// larger because every bucket line repeats its histogram's labels.
const TEXT_PER_BYTE: usize = 64;

/// The job's settings for histograms and start timestamps.
#[derive(Debug, Clone, Copy)]
pub(super) struct Options {
    /// Whether to read native buckets if a histogram has them.
    pub(super) native: bool,
    /// Whether to also read the classic buckets of a histogram that has native ones.
    pub(super) always_classic: bool,
    /// Whether to convert histograms that have only classic buckets to native ones with custom
    /// buckets.
    pub(super) convert: bool,
    pub(super) start_timestamps: bool,
    pub(super) limits: Limits,
}

/// The lines generated from a body so far.
#[derive(Debug, Default)]
pub(super) struct GeneratedLines {
    pub(super) out: LineBuffer,
    text: LineParts,
    /// About the size of all lines so far, written or not. It must not exceed `text_bytes_max`.
    pub(super) text_bytes: usize,
    text_bytes_max: usize,
}

/// The family whose metrics are being read.
pub(super) struct FamilyLines<'a> {
    family: &'a Family<'a>,
    pub(super) kind: Type,
    /// A keyed hash of name, help, unit and type.
    key: u64,
    has_lines: bool,
    /// Whether `Lines::text` has this family's name and comments.
    is_written: bool,
}

/// The metric whose lines are being passed to the matcher.
pub(super) struct MetricLines<'a, 'f> {
    lines: &'a mut GeneratedLines,
    matcher: &'a mut Matcher,
    family: &'a mut FamilyLines<'f>,
    labels: &'a Labels<'a>,
    /// A keyed hash of family and labels.
    key: u64,
    /// About the length of one line.
    line_bytes: usize,
    /// Whether `Lines::text` has these labels.
    is_written: bool,
    timestamp_ms: Option<i64>,
    /// The start timestamp; 0 = none.
    start_ms: i64,
}

impl GeneratedLines {
    /// Raises the limit on generated text in proportion to a message's size. The limit keeps a
    /// small body from expanding without bound.
    pub(super) fn raise_text_limit(&mut self, message_bytes: usize) {
        let more = message_bytes.saturating_mul(TEXT_PER_BYTE);
        self.text_bytes_max = self
            .text_bytes_max
            .max(TEXT_BYTES_BASE)
            .saturating_add(more);
    }
}

impl<'f> FamilyLines<'f> {
    /// # Errors
    /// The type is unknown.
    pub(super) fn new(family: &'f Family<'f>, matcher: &Matcher) -> Result<Self, String> {
        let kind = Type::of(family.kind).ok_or_else(|| {
            let name = String::from_utf8_lossy(family.name);
            format!("unknown metric type {} of {name:?}", family.kind)
        })?;
        let header = (family.name, family.help, family.unit, family.kind);
        Ok(Self {
            family,
            kind,
            key: matcher.hasher().hash_one(header),
            has_lines: false,
            is_written: false,
        })
    }

    pub(super) fn name_bytes(&self) -> usize {
        self.family.name.len()
    }

    /// Begins the metric with these labels.
    #[inline(always)]
    pub(super) fn of<'a>(
        &'a mut self,
        labels: &'a Labels<'a>,
        lines: &'a mut GeneratedLines,
        matcher: &'a mut Matcher,
    ) -> MetricLines<'a, 'f> {
        MetricLines {
            key: matcher.hasher().hash_one((self.key, labels)),
            line_bytes: self.name_bytes() + labels.bytes() + LINE_END.len(),
            lines,
            matcher,
            family: self,
            labels,
            is_written: false,
            timestamp_ms: None,
            start_ms: 0,
        }
    }
}

impl MetricLines<'_, '_> {
    /// Adds a metric that is nothing but a value.
    ///
    /// # Errors
    /// The family or the labels are invalid.
    #[inline(always)]
    pub(super) fn plain(&mut self, value: f64) -> Result<(), String> {
        self.line(SeriesKind::Whole, value).map(drop)
    }

    /// Adds any metric.
    ///
    /// # Errors
    /// The metric is malformed, or the family or the labels are invalid.
    pub(super) fn metric(&mut self, metric: &Metric<'_>, options: &Options) -> Result<(), String> {
        let kind = self.family.kind;
        self.timestamp_ms = Some(metric.timestamp_ms).filter(|ms| *ms != 0);
        if options.start_timestamps {
            self.start_ms = metric.start_ms(kind).map_err(|error| error.to_string())?;
        }
        match kind {
            Type::Counter => {
                let line_index = self.line(SeriesKind::Whole, metric.counter)?;
                self.exemplar(line_index, metric.counter_exemplar)
            }
            Type::Gauge => self.plain(metric.gauge),
            Type::Untyped => self.plain(metric.untyped),
            Type::Summary => {
                let summary = &metric.summary;
                self.line(SeriesKind::Count, summary.count as f64)?;
                self.line(SeriesKind::Sum, summary.sum)?;
                for &(quantile, value) in &summary.quantiles {
                    self.line(SeriesKind::Quantile(quantile), value)?;
                }
                Ok(())
            }
            Type::Histogram | Type::GaugeHistogram => {
                self.histogram(&metric.histogram, kind == Type::GaugeHistogram, options)
            }
        }
    }

    fn histogram(
        &mut self,
        histogram: &Histogram<'_>,
        is_gauge: bool,
        options: &Options,
    ) -> Result<(), String> {
        if options.native && histogram.is_native() {
            self.native(
                histogram,
                native::encode_for_wal(histogram, is_gauge, options.limits),
            )?;
            if options.always_classic && !histogram.buckets.is_empty() {
                self.classic(histogram)?;
            }
            return Ok(());
        }
        if options.always_classic || !options.convert {
            self.classic(histogram)?;
        }
        if options.convert {
            let pair = |bucket: &Bucket<'_>| {
                (
                    bucket.upper_bound,
                    float_or_integer(bucket.count_float, bucket.count),
                )
            };
            let classic = ClassicHistogram {
                buckets: histogram.buckets.iter().map(pair).collect(),
                count: Some(float_or_integer(histogram.count_float, histogram.count)),
                sum: histogram.sum,
            };
            self.native(
                histogram,
                classic.encode_for_wal(is_gauge, options.limits.buckets_max),
            )?;
        }
        Ok(())
    }

    fn native(
        &mut self,
        histogram: &Histogram<'_>,
        form: Result<Box<[u8]>, HistogramError>,
    ) -> Result<(), String> {
        let line_index = self.line(SeriesKind::Whole, 0.0)?;
        let form = form.map_err(|fault| match fault {
            HistogramError::Invalid(reason) => {
                let name = String::from_utf8_lossy(self.family.family.name);
                HistogramError::Invalid(format!("{name}: {reason}"))
            }
            HistogramError::Buckets => fault,
        });
        self.lines.out.push_histogram(line_index, form);
        let of_buckets: Vec<_> = match histogram.exemplars.is_empty() {
            true => histogram
                .buckets
                .iter()
                .filter_map(|bucket| bucket.exemplar)
                .collect(),
            false => Vec::new(),
        };
        let first = self.lines.out.exemplars.len();
        for exemplar in histogram.exemplars.iter().chain(&of_buckets) {
            let exemplar = Exemplar::read(exemplar).map_err(|error| error.to_string())?;
            // Keep only exemplars that have a timestamp, because without one a new exemplar cannot
            // be told from one already sent.
            if exemplar.timestamp_ms.is_some() {
                self.put_exemplar(line_index, &exemplar)?;
            }
        }
        self.lines.out.exemplars[first..].sort_by_key(|exemplar| exemplar.timestamp_ms);
        Ok(())
    }

    fn classic(&mut self, histogram: &Histogram<'_>) -> Result<(), String> {
        let count = float_or_integer(histogram.count_float, histogram.count);
        self.line(SeriesKind::Count, count)?;
        self.line(SeriesKind::Sum, histogram.sum)?;
        let mut is_open = true;
        for bucket in &histogram.buckets {
            let Bucket { upper_bound, .. } = *bucket;
            let count = float_or_integer(bucket.count_float, bucket.count);
            let line_index = self.line(SeriesKind::Bucket(upper_bound), count)?;
            self.exemplar(line_index, bucket.exemplar)?;
            if upper_bound == f64::INFINITY {
                is_open = false;
                break;
            }
        }
        if is_open {
            self.line(SeriesKind::Bucket(f64::INFINITY), count)?;
        }
        Ok(())
    }

    /// Adds a line and returns its index among the sample lines.
    ///
    /// # Errors
    /// The family or the labels are invalid, or the generated text would exceed its limit.
    #[inline(always)]
    fn line(&mut self, series: SeriesKind, value: f64) -> Result<u32, String> {
        self.lines.text_bytes += self.line_bytes;
        if self.lines.text_bytes > self.lines.text_bytes_max {
            return Err(too_large(self.lines.text_bytes_max));
        }
        let (number, bound) = match series {
            SeriesKind::Whole => (0_u64, 0.0),
            SeriesKind::Count => (2, 0.0),
            SeriesKind::Sum => (4, 0.0),
            SeriesKind::Bucket(bound) => (6, bound),
            SeriesKind::Quantile(quantile) => (8, quantile),
        };
        // The comments are a part of the family's first line.
        let is_first = !std::mem::replace(&mut self.family.has_lines, true);
        let which = (self.key, number + u64::from(is_first), bound.to_bits());
        let key = self.matcher.hasher().hash_one(which);
        let line_index = match self.matcher.expects(key) {
            true => self.lines.out.expected_line(
                self.matcher,
                self.line_bytes,
                value,
                self.timestamp_ms,
            ),
            false => self.write(series, is_first, key, value)?,
        };
        if self.start_ms != 0 {
            self.lines
                .out
                .start_timestamps
                .push((line_index, self.start_ms));
        }
        Ok(line_index)
    }

    #[inline(never)]
    fn write(
        &mut self,
        series: SeriesKind,
        is_first: bool,
        key: u64,
        value: f64,
    ) -> Result<u32, String> {
        let GeneratedLines { text, out, .. } = &mut *self.lines;
        if !std::mem::replace(&mut self.family.is_written, true) {
            text.set_family(self.family.family, self.family.kind)?;
        }
        if !std::mem::replace(&mut self.is_written, true) {
            text.set_labels(self.labels)?;
        }
        text.put_series(&mut out.text, series, is_first);
        let ended = out.end_line(self.matcher, key, value, self.timestamp_ms);
        ended.map_err(line_error)
    }

    #[inline]
    fn exemplar(&mut self, line_index: u32, bytes: Option<&[u8]>) -> Result<(), String> {
        match bytes {
            None => Ok(()),
            Some(bytes) => {
                let exemplar = Exemplar::read(bytes).map_err(|error| error.to_string())?;
                self.put_exemplar(line_index, &exemplar)
            }
        }
    }

    fn put_exemplar(&mut self, line_index: u32, exemplar: &Exemplar<'_>) -> Result<(), String> {
        let start = self.lines.out.arena.len();
        self.lines.out.arena.push(b'{');
        put_labels(
            &mut self.lines.out.arena,
            exemplar.labels.iter().copied().map(Ok),
        )?;
        self.lines.out.arena.push(b'}');
        self.lines.out.exemplars.push(RawExemplar {
            line_index,
            labels: (start, self.lines.out.arena.len()),
            value: exemplar.value,
            timestamp_ms: exemplar.timestamp_ms,
        });
        Ok(())
    }
}

pub(super) fn line_error(error: BodyError) -> String {
    format!("as a line: {}", error.reason)
}

#[cold]
fn too_large(bytes_max: usize) -> String {
    format!(
        "names and labels expand to more than {bytes_max} bytes, {TEXT_PER_BYTE} times what was \
         received"
    )
}

/// The float count if it is set, else the integer count.
fn float_or_integer(float: f64, whole: u64) -> f64 {
    if float == 0.0 { whole as f64 } else { float }
}
