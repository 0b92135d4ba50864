//! Decodes a protobuf `MetricFamily` and its metrics without copying strings.
//!
//! Source of the field numbers: `io/prometheus/client/metrics.proto` of
//! <https://github.com/prometheus/client_model>. Repeated numeric fields may be packed or unpacked.
//! Unknown fields are skipped.

use ringscrape_exposition::protobuf::{Fields, Malformed, Value, get_varint, unzigzag};

const METRIC_TAG: u8 = 0x22;
const LABEL_TAG: u8 = 0x0a;
/// A bucket takes at least this many bytes, as client libraries write it.
const BUCKET_BYTES: usize = 13;

/// The protobuf enum `MetricType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Counter,
    Gauge,
    Summary,
    Untyped,
    Histogram,
    GaugeHistogram,
}

/// A decoded `MetricFamily` message.
#[derive(Debug, Default)]
pub(super) struct Family<'a> {
    pub(super) name: &'a [u8],
    pub(super) help: &'a [u8],
    pub(super) unit: &'a [u8],
    /// The `MetricType` as its enum number.
    pub(super) kind: u64,
    /// The message from its first metric on.
    from_first_metric: &'a [u8],
}

/// The labels of a metric, not decoded yet.
#[derive(Debug, Default, Hash)]
pub(super) struct Labels<'a> {
    /// The fields of the short labels with which the message begins. These are usually all.
    leading: &'a [u8],
    /// The `LabelPair` messages of the others.
    later: Vec<&'a [u8]>,
}

/// A decoded `Metric` message.
#[derive(Debug, Default)]
pub(super) struct Metric<'a> {
    pub(super) labels: Labels<'a>,
    pub(super) timestamp_ms: i64,
    pub(super) gauge: f64,
    pub(super) counter: f64,
    pub(super) untyped: f64,
    pub(super) counter_exemplar: Option<&'a [u8]>,
    counter_start: Option<Value<'a>>,
    pub(super) summary: Summary<'a>,
    pub(super) histogram: Histogram<'a>,
}

/// A decoded `Summary` message.
#[derive(Debug, Default)]
pub(super) struct Summary<'a> {
    start: Option<Value<'a>>,
    pub(super) count: u64,
    pub(super) sum: f64,
    /// Pairs of quantile and value.
    pub(super) quantiles: Vec<(f64, f64)>,
}

/// A decoded `Histogram` message.
#[derive(Debug, Default, Clone)]
pub(super) struct Histogram<'a> {
    pub(super) start: Option<Value<'a>>,
    pub(super) count: u64,
    pub(super) count_float: f64,
    pub(super) sum: f64,
    pub(super) buckets: Vec<Bucket<'a>>,
    pub(super) schema: i32,
    pub(super) zero_threshold: f64,
    pub(super) zero_count: u64,
    pub(super) zero_count_float: f64,
    pub(super) negative: SignedBuckets,
    pub(super) positive: SignedBuckets,
    pub(super) exemplars: Vec<&'a [u8]>,
}

/// A decoded `Bucket` message of a classic histogram.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Bucket<'a> {
    pub(super) count: u64,
    pub(super) count_float: f64,
    pub(super) upper_bound: f64,
    pub(super) exemplar: Option<&'a [u8]>,
}

/// The buckets of a native histogram for values of one sign.
#[derive(Debug, Default, Clone)]
pub(super) struct SignedBuckets {
    /// Each span's offset from the end of the previous span, and its length.
    pub(super) spans: Vec<(i32, u32)>,
    /// For integer histograms, each bucket's count as a delta from the previous bucket.
    pub(super) deltas: Vec<i64>,
    /// For float histograms, each bucket's absolute count.
    pub(super) counts: Vec<f64>,
}

/// A decoded `Exemplar` message.
#[derive(Debug, Default)]
pub(super) struct Exemplar<'a> {
    pub(super) labels: Vec<(&'a [u8], &'a [u8])>,
    pub(super) value: f64,
    pub(super) timestamp_ms: Option<i64>,
}

impl Type {
    pub(super) fn of(number: u64) -> Option<Self> {
        Some(match number {
            0 => Type::Counter,
            1 => Type::Gauge,
            2 => Type::Summary,
            3 => Type::Untyped,
            4 => Type::Histogram,
            5 => Type::GaugeHistogram,
            _ => return None,
        })
    }

    /// The type's name in a TYPE line.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Type::Counter => "counter",
            Type::Gauge => "gauge",
            Type::Summary => "summary",
            Type::Untyped => "unknown",
            Type::Histogram => "histogram",
            Type::GaugeHistogram => "gaugehistogram",
        }
    }
}

impl<'a> Family<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut family = Self::default();
        let mut fields = Fields::new(bytes);
        loop {
            if let Some((_, rest)) = short_field(fields.rest(), METRIC_TAG)
                && family.has_metrics()
            {
                fields = Fields::new(rest);
                continue;
            }
            let rest = fields.rest();
            let Some(field) = fields.next() else {
                return Ok(family);
            };
            match field? {
                (1, name) => family.name = name.bytes()?,
                (2, help) => family.help = help.bytes()?,
                (3, kind) => family.kind = kind.varint()?,
                (4, metric) => {
                    metric.bytes()?;
                    if !family.has_metrics() {
                        family.from_first_metric = rest;
                    }
                }
                (5, unit) => family.unit = unit.bytes()?,
                _ => {}
            }
        }
    }

    pub(super) fn has_metrics(&self) -> bool {
        !self.from_first_metric.is_empty()
    }

    /// The `Metric` messages.
    pub(super) fn metrics(&self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.from_first_metric;
        std::iter::from_fn(move || {
            loop {
                if let Some((metric, after)) = short_field(rest, METRIC_TAG) {
                    rest = after;
                    return Some(metric);
                }
                let mut fields = Fields::new(rest);
                // `read` has found all fields valid.
                let field = fields.next()?.ok()?;
                rest = fields.rest();
                if let (4, Value::Bytes(metric)) = field {
                    return Some(metric);
                }
            }
        })
    }
}

/// The content of the field with which `bytes` begin and what follows it, if the field has this tag
/// and fewer than 128 bytes.
#[inline(always)]
fn short_field(bytes: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    match bytes {
        [first, len @ 0..0x80, rest @ ..] if *first == tag => {
            rest.split_at_checked(usize::from(*len))
        }
        _ => None,
    }
}

impl<'a> Labels<'a> {
    /// Splits the short labels off the start of a `Metric` message.
    #[inline(always)]
    pub(super) fn split(metric: &'a [u8]) -> (Self, &'a [u8]) {
        let mut rest = metric;
        while let Some((_, after)) = short_field(rest, LABEL_TAG) {
            rest = after;
        }
        let labels = Self {
            leading: &metric[..metric.len() - rest.len()],
            later: Vec::new(),
        };
        (labels, rest)
    }

    /// Their encoded size, which is about that of their text.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.leading.len() + self.later.iter().map(|pair| pair.len()).sum::<usize>()
    }

    /// The names and values.
    pub(super) fn pairs(&self) -> impl Iterator<Item = Result<(&'a [u8], &'a [u8]), Malformed>> {
        let leading = Fields::new(self.leading).map(|field| field?.1.bytes());
        let pairs = leading.chain(self.later.iter().copied().map(Ok));
        pairs.map(|pair| label(pair?))
    }
}

/// The value of a metric whose fields after the labels, `rest`, are nothing but a counter, gauge or
/// untyped value of the type `kind`. A counter's start timestamp is allowed if it is not read.
#[inline(always)]
pub(super) fn plain_value(kind: Type, rest: &[u8], reads_start: bool) -> Option<f64> {
    let tag = match kind {
        Type::Gauge => 0x12,
        Type::Counter => 0x1a,
        Type::Untyped => 0x2a,
        _ => return None,
    };
    let ([0x09, content @ ..], []) = short_field(rest, tag)? else {
        return None;
    };
    let (value, more) = content.split_first_chunk()?;
    let is_start = || matches!(short_field(more, 0x1a), Some((_, [])));
    (more.is_empty() || !reads_start && is_start()).then(|| f64::from_le_bytes(*value))
}

impl<'a> Metric<'a> {
    /// Decodes the fields `bytes` that follow the `labels` of [`Labels::split`].
    pub(super) fn read(labels: Labels<'a>, bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut metric = Self {
            labels,
            ..Self::default()
        };
        for field in Fields::new(bytes) {
            match field? {
                (1, pair) => metric.labels.later.push(pair.bytes()?),
                (2, gauge) => double(gauge.bytes()?, &mut metric.gauge)?,
                (3, counter) => metric.read_counter(counter.bytes()?)?,
                (4, summary) => metric.summary.add(summary.bytes()?)?,
                (5, untyped) => double(untyped.bytes()?, &mut metric.untyped)?,
                (6, timestamp) => metric.timestamp_ms = timestamp.varint()? as i64,
                (7, histogram) => metric.histogram.add(histogram.bytes()?)?,
                _ => {}
            }
        }
        Ok(metric)
    }

    /// The metric's start timestamp, given the type of its family; 0 = none.
    pub(super) fn start_ms(&self, kind: Type) -> Result<i64, Malformed> {
        let start = match kind {
            Type::Counter => self.counter_start,
            Type::Summary => self.summary.start,
            Type::Histogram | Type::GaugeHistogram => self.histogram.start,
            Type::Gauge | Type::Untyped => None,
        };
        start.map_or(Ok(0), |start| unix_ms(start.bytes()?))
    }

    fn read_counter(&mut self, bytes: &'a [u8]) -> Result<(), Malformed> {
        for field in Fields::new(bytes) {
            match field? {
                (1, value) => self.counter = value.double()?,
                (2, exemplar) => self.counter_exemplar = Some(exemplar.bytes()?),
                (3, start) => self.counter_start = Some(start),
                _ => {}
            }
        }
        Ok(())
    }
}

impl<'a> Summary<'a> {
    fn add(&mut self, bytes: &'a [u8]) -> Result<(), Malformed> {
        for field in Fields::new(bytes) {
            match field? {
                (1, count) => self.count = count.varint()?,
                (2, sum) => self.sum = sum.double()?,
                (3, quantile) => {
                    let mut pair = (0.0, 0.0);
                    for field in Fields::new(quantile.bytes()?) {
                        match field? {
                            (1, quantile) => pair.0 = quantile.double()?,
                            (2, value) => pair.1 = value.double()?,
                            _ => {}
                        }
                    }
                    self.quantiles.push(pair);
                }
                (4, start) => self.start = Some(start),
                _ => {}
            }
        }
        Ok(())
    }
}

impl<'a> Histogram<'a> {
    fn add(&mut self, bytes: &'a [u8]) -> Result<(), Malformed> {
        self.buckets.reserve(bytes.len() / BUCKET_BYTES);
        for field in Fields::new(bytes) {
            match field? {
                (1, count) => self.count = count.varint()?,
                (2, sum) => self.sum = sum.double()?,
                (3, value) => self.buckets.push(bucket(value.bytes()?)?),
                (4, count) => self.count_float = count.double()?,
                // A `sint32` uses only the low 32 bits of the varint.
                (5, schema) => self.schema = unzigzag(schema.varint()? & 0xffff_ffff) as i32,
                (6, threshold) => self.zero_threshold = threshold.double()?,
                (7, count) => self.zero_count = count.varint()?,
                (8, count) => self.zero_count_float = count.double()?,
                (9, value) => self.negative.spans.push(span(value.bytes()?)?),
                (10, some) => deltas(some, &mut self.negative.deltas)?,
                (11, some) => counts(some, &mut self.negative.counts)?,
                (12, value) => self.positive.spans.push(span(value.bytes()?)?),
                (13, some) => deltas(some, &mut self.positive.deltas)?,
                (14, some) => counts(some, &mut self.positive.counts)?,
                (15, start) => self.start = Some(start),
                (16, exemplar) => self.exemplars.push(exemplar.bytes()?),
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether this is a native histogram. An empty one signals that with a span of length 0.
    pub(super) fn is_native(&self) -> bool {
        !self.positive.spans.is_empty()
            || !self.negative.spans.is_empty()
            || self.zero_threshold > 0.0
            || self.zero_count > 0
    }
}

impl<'a> Exemplar<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut exemplar = Self::default();
        for field in Fields::new(bytes) {
            match field? {
                (1, pair) => exemplar.labels.push(label(pair.bytes()?)?),
                (2, value) => exemplar.value = value.double()?,
                (3, timestamp) => exemplar.timestamp_ms = Some(unix_ms(timestamp.bytes()?)?),
                _ => {}
            }
        }
        Ok(exemplar)
    }
}

/// Decodes a `google.protobuf.Timestamp` to milliseconds.
fn unix_ms(bytes: &[u8]) -> Result<i64, Malformed> {
    let mut seconds = 0;
    let mut nanos = 0;
    for field in Fields::new(bytes) {
        match field? {
            (1, value) => seconds = value.varint()? as i64,
            (2, value) => nanos = value.varint()? as i32,
            _ => {}
        }
    }
    let ms = i64::from(nanos / 1_000_000);
    Ok(seconds.saturating_mul(1000).saturating_add(ms))
}

/// Decodes a message whose field 1 is a double, such as `Gauge` or `Untyped`.
fn double(bytes: &[u8], into: &mut f64) -> Result<(), Malformed> {
    for field in Fields::new(bytes) {
        if let (1, value) = field? {
            *into = value.double()?;
        }
    }
    Ok(())
}

fn label(bytes: &[u8]) -> Result<(&[u8], &[u8]), Malformed> {
    let mut pair: (&[u8], &[u8]) = (&[], &[]);
    for field in Fields::new(bytes) {
        match field? {
            (1, name) => pair.0 = name.bytes()?,
            (2, value) => pair.1 = value.bytes()?,
            _ => {}
        }
    }
    Ok(pair)
}

#[inline(always)]
fn bucket(bytes: &[u8]) -> Result<Bucket<'_>, Malformed> {
    let mut bucket = Bucket::default();
    // Nearly every bucket is an integer count followed by its bound.
    let mut at = 1;
    if bytes.first() == Some(&0x08)
        && let Ok(count) = get_varint(bytes, &mut at)
        && let [0x11, bound @ ..] = &bytes[at..]
        && let Ok(bound) = bound.try_into()
    {
        bucket.count = count;
        bucket.upper_bound = f64::from_le_bytes(bound);
        return Ok(bucket);
    }
    for field in Fields::new(bytes) {
        match field? {
            (1, count) => bucket.count = count.varint()?,
            (2, bound) => bucket.upper_bound = bound.double()?,
            (3, exemplar) => bucket.exemplar = Some(exemplar.bytes()?),
            (4, count) => bucket.count_float = count.double()?,
            _ => {}
        }
    }
    Ok(bucket)
}

fn span(bytes: &[u8]) -> Result<(i32, u32), Malformed> {
    let mut span = (0, 0);
    for field in Fields::new(bytes) {
        match field? {
            (1, offset) => span.0 = unzigzag(offset.varint()? & 0xffff_ffff) as i32,
            (2, length) => span.1 = length.varint()? as u32,
            _ => {}
        }
    }
    Ok(span)
}

fn deltas(value: Value<'_>, into: &mut Vec<i64>) -> Result<(), Malformed> {
    match value {
        Value::Varint(one) => into.push(unzigzag(one)),
        packed => {
            let bytes = packed.bytes()?;
            let mut at = 0;
            while at < bytes.len() {
                into.push(unzigzag(get_varint(bytes, &mut at)?));
            }
        }
    }
    Ok(())
}

fn counts(value: Value<'_>, into: &mut Vec<f64>) -> Result<(), Malformed> {
    match value {
        Value::Fixed64(bits) => into.push(f64::from_bits(bits)),
        packed => {
            let (all, rest) = packed.bytes()?.as_chunks();
            if !rest.is_empty() {
                return Err(Malformed);
            }
            into.extend(all.iter().map(|bytes| f64::from_le_bytes(*bytes)));
        }
    }
    Ok(())
}
