//! Converts protobuf metric families to one text line per series, and stores the values separately.

use super::message::{Bucket, Exemplar, Family, Histogram, Metric, Type};
use super::native::{self, Limits};
use super::nhcb::Classic;
use crate::line_buffer::{LineBuffer, put_escaped, put_label, put_name};
use crate::matcher::{HistogramFault, RawExemplar};
use ringscrape_exposition::bound;
use ringscrape_model::names::Validation;

/// The number of bytes of text that may be generated from any protobuf body, however small it is.
const TEXT_BYTES_FREE: usize = 16 << 20;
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
pub(super) struct Lines {
    pub(super) out: LineBuffer,
    family: FamilyText,
    /// The bytes of text generated so far, which must not exceed `text_bytes_max`.
    text_bytes: usize,
    text_bytes_max: usize,
}

/// The family whose metrics are being read.
#[derive(Debug, Default)]
struct FamilyText {
    name: String,
    /// Whether the name can be written without quotes.
    is_plain: bool,
    /// The HELP, TYPE and UNIT comments to write before the family's first line.
    comments: Vec<u8>,
    /// Labels of the metric: `a="b",c="d"`.
    labels: Vec<u8>,
    /// The metric's timestamp; 0 = none.
    timestamp_ms: i64,
    /// The metric's start timestamp; 0 = none.
    start_ms: i64,
}

impl Lines {
    /// Raises the limit on generated text in proportion to a message's size. The limit keeps a
    /// small body from expanding without bound.
    pub(super) fn grant(&mut self, message_bytes: usize) {
        let more = message_bytes.saturating_mul(TEXT_PER_BYTE);
        self.text_bytes_max = self
            .text_bytes_max
            .max(TEXT_BYTES_FREE)
            .saturating_add(more);
    }

    /// Starts a new family and returns its type.
    ///
    /// # Errors
    /// Name, help, unit or type are not valid.
    pub(super) fn begin(&mut self, family: &Family<'_>) -> Result<Type, String> {
        let name = text(family.name, "a metric name")?;
        if name.is_empty() || name.contains('\0') {
            return Err(format!("invalid metric name {name:?}"));
        }
        let help = text(family.help, "a HELP text")?;
        let unit = text(family.unit, "a unit")?;
        let kind = Type::of(family.kind)
            .ok_or_else(|| format!("unknown metric type {} of {name:?}", family.kind))?;
        check_unit(name, kind, unit)?;
        let own = &mut self.family;
        own.name.clear();
        own.name.push_str(name);
        own.is_plain = Validation::Legacy.allows_metric(name);
        let comments = &mut own.comments;
        comments.clear();
        let mut comment = |word: &str, write: &dyn Fn(&mut Vec<u8>)| {
            comments.extend_from_slice(word.as_bytes());
            put_name(comments, name, own.is_plain);
            comments.push(b' ');
            write(comments);
            comments.push(b'\n');
        };
        if !help.is_empty() {
            comment("# HELP ", &|out| put_escaped(out, help));
        }
        comment("# TYPE ", &|out| {
            out.extend_from_slice(kind.word().as_bytes());
        });
        // Unlike the help text, a unit is written without escaping, so one that contains a newline
        // is left out.
        if !unit.is_empty() && !unit.contains('\n') {
            comment("# UNIT ", &|out| out.extend_from_slice(unit.as_bytes()));
        }
        Ok(kind)
    }

    /// Adds a metric of the family.
    ///
    /// # Errors
    /// The metric is malformed or has invalid labels.
    pub(super) fn metric(
        &mut self,
        kind: Type,
        metric: &Metric<'_>,
        options: &Options,
    ) -> Result<(), String> {
        let mut labels = std::mem::take(&mut self.family.labels);
        labels.clear();
        let put = put_labels(&mut labels, &metric.labels);
        self.family.labels = labels;
        put?;
        self.family.timestamp_ms = metric.timestamp_ms;
        if options.start_timestamps {
            self.family.start_ms = metric.start_ms(kind).map_err(|error| error.to_string())?;
        }
        match kind {
            Type::Counter => {
                let raw = self.line("", None, metric.counter)?;
                self.exemplar(raw, metric.counter_exemplar)
            }
            Type::Gauge => {
                self.line("", None, metric.gauge)?;
                Ok(())
            }
            Type::Untyped => {
                self.line("", None, metric.untyped)?;
                Ok(())
            }
            Type::Summary => {
                let summary = &metric.summary;
                self.line("_count", None, summary.count as f64)?;
                self.line("_sum", None, summary.sum)?;
                for &(quantile, value) in &summary.quantiles {
                    self.line("", Some(("quantile", quantile)), value)?;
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
                native::log_form(histogram, is_gauge, options.limits),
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
            let pair = |one: &Bucket<'_>| (one.upper_bound, either(one.count_float, one.count));
            let classic = Classic {
                buckets: histogram.buckets.iter().map(pair).collect(),
                count: Some(either(histogram.count_float, histogram.count)),
                sum: histogram.sum,
            };
            self.native(
                histogram,
                classic.log_form(is_gauge, options.limits.buckets_max),
            )?;
        }
        Ok(())
    }

    fn native(
        &mut self,
        histogram: &Histogram<'_>,
        form: Result<Box<[u8]>, HistogramFault>,
    ) -> Result<(), String> {
        let raw = self.line("", None, 0.0)?;
        let form = form.map_err(|fault| match fault {
            HistogramFault::Invalid(reason) => {
                HistogramFault::Invalid(format!("{}: {reason}", self.family.name))
            }
            HistogramFault::Buckets => fault,
        });
        self.out.push_histogram(raw, form);
        let of_buckets: Vec<_> = match histogram.exemplars.is_empty() {
            true => histogram
                .buckets
                .iter()
                .filter_map(|bucket| bucket.exemplar)
                .collect(),
            false => Vec::new(),
        };
        let first = self.out.exemplars.len();
        for exemplar in histogram.exemplars.iter().chain(&of_buckets) {
            let exemplar = Exemplar::read(exemplar).map_err(|error| error.to_string())?;
            // Keep only exemplars that have a timestamp, because without one a new exemplar cannot
            // be told from one already sent.
            if exemplar.timestamp_ms.is_some() {
                self.put_exemplar(raw, &exemplar)?;
            }
        }
        self.out.exemplars[first..].sort_by_key(|exemplar| exemplar.timestamp_ms);
        Ok(())
    }

    fn classic(&mut self, histogram: &Histogram<'_>) -> Result<(), String> {
        let count = either(histogram.count_float, histogram.count);
        self.line("_count", None, count)?;
        self.line("_sum", None, histogram.sum)?;
        let mut is_open = true;
        for bucket in &histogram.buckets {
            let Bucket { upper_bound, .. } = *bucket;
            let count = either(bucket.count_float, bucket.count);
            let raw = self.line("_bucket", Some(("le", upper_bound)), count)?;
            self.exemplar(raw, bucket.exemplar)?;
            if upper_bound == f64::INFINITY {
                is_open = false;
                break;
            }
        }
        if is_open {
            self.line("_bucket", Some(("le", f64::INFINITY)), count)?;
        }
        Ok(())
    }

    /// Appends a line and returns its index among the sample lines.
    ///
    /// # Errors
    /// The generated text would exceed its limit.
    fn line(
        &mut self,
        suffix: &str,
        bound_label: Option<(&str, f64)>,
        value: f64,
    ) -> Result<u32, String> {
        let (family, text) = (&mut self.family, &mut self.out.text);
        self.text_bytes += family.comments.len() + family.name.len() + family.labels.len();
        if self.text_bytes > self.text_bytes_max {
            return Err(format!(
                "names and labels expand to more than {} bytes, {TEXT_PER_BYTE} times what was \
                 received",
                self.text_bytes_max
            ));
        }
        text.append(&mut family.comments);
        let mut separator: &[u8] = b"{";
        if family.is_plain {
            text.extend_from_slice(family.name.as_bytes());
            text.extend_from_slice(suffix.as_bytes());
        } else {
            text.extend_from_slice(b"{\"");
            put_escaped(text, &family.name);
            text.extend_from_slice(suffix.as_bytes());
            text.push(b'"');
            separator = b",";
        }
        if !family.labels.is_empty() {
            text.extend_from_slice(separator);
            text.extend_from_slice(&family.labels);
            separator = b",";
        }
        if let Some((name, value)) = bound_label {
            text.extend_from_slice(separator);
            text.extend_from_slice(name.as_bytes());
            text.extend_from_slice(b"=\"");
            text.extend_from_slice(bound(value).as_bytes());
            text.push(b'"');
            separator = b",";
        }
        if separator == b"," {
            text.push(b'}');
        }
        let timestamp_ms = Some(family.timestamp_ms).filter(|ms| *ms != 0);
        let raw = self.out.end_line(value, timestamp_ms);
        if family.start_ms != 0 {
            self.out.starts.push((raw, family.start_ms));
        }
        Ok(raw)
    }

    fn exemplar(&mut self, raw: u32, bytes: Option<&[u8]>) -> Result<(), String> {
        match bytes {
            None => Ok(()),
            Some(bytes) => {
                let exemplar = Exemplar::read(bytes).map_err(|error| error.to_string())?;
                self.put_exemplar(raw, &exemplar)
            }
        }
    }

    fn put_exemplar(&mut self, raw: u32, exemplar: &Exemplar<'_>) -> Result<(), String> {
        let start = self.out.arena.len();
        self.out.arena.push(b'{');
        put_labels(&mut self.out.arena, &exemplar.labels)?;
        self.out.arena.push(b'}');
        self.out.exemplars.push(RawExemplar {
            raw,
            labels: (start, self.out.arena.len()),
            value: exemplar.value,
            timestamp_ms: exemplar.timestamp_ms,
        });
        Ok(())
    }
}

/// The float count if it is set, else the integer count.
fn either(float: f64, whole: u64) -> f64 {
    if float == 0.0 { whole as f64 } else { float }
}

/// As in Prometheus, a unit must be a suffix of its family's name, ignoring a counter's `_total`.
fn check_unit(name: &str, kind: Type, unit: &str) -> Result<(), String> {
    let front = match kind {
        Type::Counter => name.strip_suffix("_total").unwrap_or(name),
        _ => name,
    };
    let ends = front.strip_suffix(unit).is_some_and(|f| f.ends_with('_'));
    match unit.is_empty() || ends {
        true => Ok(()),
        false => Err(format!("unit {unit:?} is not a suffix of metric {name:?}")),
    }
}

fn text<'a>(bytes: &'a [u8], what: &str) -> Result<&'a str, String> {
    std::str::from_utf8(bytes).map_err(|_| {
        let start = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]);
        format!("{what} is not UTF-8: {start:?}")
    })
}

fn put_labels(out: &mut Vec<u8>, labels: &[(&[u8], &[u8])]) -> Result<(), String> {
    for (index, (name, value)) in labels.iter().enumerate() {
        let (name, value) = (text(name, "a label name")?, text(value, "a label value")?);
        if name.is_empty() || name.contains('\0') {
            return Err(format!("invalid label name {name:?}"));
        }
        if index > 0 {
            out.push(b',');
        }
        put_label(out, name, value);
    }
    Ok(())
}
