//! Decodes the series of remote write 1.0 and 2.0 into a common representation.
//!
//! Source: Prometheus' `prompb/types.proto` and `prompb/io/prometheus/write/v2/types.proto`.

use crate::Refusal;
use crate::histogram::HistogramSummary;
use crate::labels::{self, Labels};
use ringscrape_exposition::protobuf::{Fields, Malformed, Value, get_varint};
use ringscrape_wal::scrape::Exemplar;

/// The most series, samples, exemplars, metadata entries or symbols in a request.
const ITEMS_MAX: usize = 1_000_000;
const TOO_MANY_ITEMS: Refusal = Refusal::TooLarge("a million samples, series or symbols");
/// The most bytes of text that a request may expand to, when 2.0's symbol references are resolved
/// and labels are counted once for each sample. The endpoints' queues may have to send all of it.
const EXPANDED_BYTES_MAX: usize = 128 << 20;
const HISTOGRAM_BYTES_MAX: usize = 256 << 10;
/// An estimate of what a sample takes in memory until it is written.
const SAMPLE_BYTES: usize = 80;
/// An estimate of the memory of an exemplar, and of each of its labels in addition to the label's
/// text.
const EXEMPLAR_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) value: f64,
    pub(crate) timestamp_ms: i64,
    /// The start timestamp, or 0 if it is unknown.
    pub(crate) start_ms: i64,
    /// An encoded native histogram, in the format of `OptionalColumns::histograms`.
    pub(crate) histogram: Option<Box<[u8]>>,
}

impl Sample {
    #[inline]
    pub(crate) fn histogram_bytes(&self) -> usize {
        self.histogram.as_ref().map_or(0, |bytes| bytes.len())
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Metadata<'a> {
    pub(crate) kind: u64,
    pub(crate) help: &'a [u8],
    pub(crate) unit: &'a [u8],
}

/// Everything in a decoded series except its labels. The buffers are reused for all series of a
/// request.
#[derive(Debug, Default)]
pub(crate) struct DecodedSeries<'a> {
    pub(crate) samples: Vec<Sample>,
    pub(crate) exemplars: Vec<Exemplar>,
    /// Only remote write 2.0 sends metadata with a series.
    pub(crate) metadata: Option<Metadata<'a>>,
    /// The reason for each invalid sample, which is left out of `samples`.
    pub(crate) invalid: Vec<&'static str>,
    /// Whether a label follows a sample or an exemplar.
    pub(crate) is_interleaved: bool,
}

/// The memory that a request may still take.
#[derive(Debug)]
pub(crate) struct MemoryLeft(pub(crate) usize);

impl MemoryLeft {
    #[inline]
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), Refusal> {
        if bytes > self.0 {
            return Err(Refusal::Memory);
        }
        self.0 -= bytes;
        Ok(())
    }
}

/// Receives the series and metadata of a request as they are decoded.
pub(crate) trait Visitor {
    /// The fast path: takes the sample if `labels` are byte for byte those of the series that is
    /// expected next, so that they need no parsing. Returns the memory used, or `None` if the
    /// series is another one.
    fn try_predicted_series(&mut self, labels: &[u8], sample: Sample) -> Option<usize>;

    /// Takes any series. `labels` is a protobuf message whose field 1 has the labels, in any order.
    fn series(
        &mut self,
        labels: &[u8],
        series: &mut DecodedSeries<'_>,
        memory_left: &mut MemoryLeft,
    ) -> Result<(), Refusal>;

    /// Takes a metadata entry of remote write 1.0, which is sent separately from the series.
    fn family(
        &mut self,
        name: &[u8],
        metadata: Metadata<'_>,
        memory_left: &mut MemoryLeft,
    ) -> Result<(), Refusal>;
}

pub(crate) fn decode(
    body: &[u8],
    is_v2: bool,
    memory_left: MemoryLeft,
    visitor: &mut impl Visitor,
) -> Result<(), Refusal> {
    let mut decoder = Decoder {
        series: DecodedSeries::default(),
        symbols: Vec::new(),
        items: 0,
        expanded_bytes: 0,
        memory_left,
    };
    if is_v2 {
        decoder.read_symbols(body)?;
    }
    let mut expanded = Vec::new();
    let mut number = 0;
    for field in Fields::new(body) {
        let field = field?;
        if let (false, (1, Value::Bytes(series))) = (is_v2, field)
            && let Some((labels, sample)) = split_last_float(series)
            && let Some(bytes) = visitor.try_predicted_series(labels, sample)
        {
            decoder.count_item(SAMPLE_BYTES + bytes)?;
            number += 1;
            continue;
        }
        let done = match (is_v2, field) {
            (false, (1, series)) => decoder.series_v1(series).and_then(|labels| {
                visitor.series(labels, &mut decoder.series, &mut decoder.memory_left)
            }),
            (true, (5, series)) => decoder.series_v2(series, &mut expanded).and_then(|()| {
                visitor.series(&expanded, &mut decoder.series, &mut decoder.memory_left)
            }),
            (false, (3, family)) => family_v1(family).and_then(|(name, metadata)| {
                visitor.family(name, metadata, &mut decoder.memory_left)
            }),
            // These fields hold the other version's series. Skipping them would acknowledge samples
            // that were never read.
            (false, (5, Value::Bytes(_))) | (true, (1, Value::Bytes(_))) => {
                let text = "the body is of the other version of remote write: correct Content-Type";
                return Err(Refusal::Malformed(text.into()));
            }
            _ => continue,
        };
        number += 1;
        match done {
            Err(Refusal::Malformed(text)) => {
                return Err(Refusal::Malformed(format!("series {number}: {text}")));
            }
            _ if number > ITEMS_MAX => return Err(TOO_MANY_ITEMS),
            done => done?,
        }
    }
    Ok(())
}

struct Decoder<'a> {
    series: DecodedSeries<'a>,
    symbols: Vec<&'a [u8]>,
    items: usize,
    expanded_bytes: usize,
    memory_left: MemoryLeft,
}

impl<'a> Decoder<'a> {
    fn read_symbols(&mut self, body: &'a [u8]) -> Result<(), Refusal> {
        for field in Fields::new(body) {
            match field? {
                _ if self.symbols.len() > ITEMS_MAX => return Err(TOO_MANY_ITEMS),
                (4, symbol) => self.symbols.push(symbol.bytes()?),
                _ => {}
            }
        }
        Ok(())
    }

    /// Decodes a series of 1.0 into `self.series`. Returns the encoded message up to the end of its
    /// last label.
    #[inline]
    fn series_v1(&mut self, message: Value<'a>) -> Result<&'a [u8], Refusal> {
        let message = message.bytes()?;
        let mut fields = Fields::new(message);
        let mut rest_len = message.len();
        let items = self.items;
        self.begin_series();
        while let Some(field) = fields.next() {
            match field? {
                (1, _) => {
                    self.series.is_interleaved = self.items > items;
                    rest_len = fields.rest().len();
                }
                (2, sample) => self.add(decode_float_sample(sample.bytes()?)?)?,
                (3, exemplar) => self.add_exemplar(exemplar.bytes()?, exemplar.bytes()?)?,
                (4, sample) => self.add_histogram(sample.bytes()?)?,
                _ => {}
            }
        }
        self.count_repeated_labels(message.len() - rest_len)?;
        Ok(&message[..message.len() - rest_len])
    }

    fn series_v2(&mut self, message: Value<'a>, labels: &mut Vec<u8>) -> Result<(), Refusal> {
        self.begin_series();
        let mut created_ms = 0;
        for field in Fields::new(message.bytes()?) {
            match field? {
                (2, sample) => self.add(decode_float_sample(sample.bytes()?)?)?,
                (3, sample) => self.add_histogram(sample.bytes()?)?,
                (4, exemplar) => {
                    self.expand_labels(exemplar.bytes()?, labels)?;
                    self.add_exemplar(exemplar.bytes()?, labels)?;
                }
                (5, metadata) => self.series.metadata = self.metadata(metadata.bytes()?)?,
                // Before Prometheus 3.8, the series had the start timestamp of all its samples.
                (6, created) => created_ms = created.varint()? as i64,
                _ => {}
            }
        }
        for sample in self
            .series
            .samples
            .iter_mut()
            .filter(|sample| sample.start_ms == 0)
        {
            sample.start_ms = created_ms;
        }
        self.expand_labels(message.bytes()?, labels)?;
        self.count_repeated_labels(labels.len())
    }

    #[inline]
    fn begin_series(&mut self) {
        self.series.samples.clear();
        self.series.exemplars.clear();
        self.series.invalid.clear();
        self.series.metadata = None;
    }

    #[inline]
    fn count_item(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.items += 1;
        match self.items > ITEMS_MAX {
            true => Err(TOO_MANY_ITEMS),
            false => self.memory_left.take(bytes),
        }
    }

    #[inline]
    fn add(&mut self, sample: Sample) -> Result<(), Refusal> {
        self.count_item(SAMPLE_BYTES + 3 * sample.histogram_bytes())?;
        self.series.samples.push(sample);
        Ok(())
    }

    /// Validates and adds a native histogram. The wire type of each field is checked too, because a
    /// receiver refuses a whole request if it cannot decode one histogram.
    fn add_histogram(&mut self, message: &[u8]) -> Result<(), Refusal> {
        if message.len() > HISTOGRAM_BYTES_MAX {
            return self.skip_invalid("has a histogram of more than 256 KiB");
        }
        let mut sample = Sample::default();
        let mut shape = HistogramSummary::default();
        let mut kept = Vec::with_capacity(message.len());
        let mut fields = Fields::new(message);
        let mut rest = message;
        while let Some(field) = fields.next() {
            match field? {
                (15, time) => sample.timestamp_ms = time.varint()? as i64,
                (17, time) => sample.start_ms = time.varint()? as i64,
                (18.., _) => {}
                (number, value) => {
                    shape.read(number, value)?;
                    kept.extend_from_slice(&rest[..rest.len() - fields.rest().len()]);
                }
            }
            rest = fields.rest();
        }
        sample.histogram = Some(kept.into());
        match shape.problem() {
            Some(problem) => self.skip_invalid(problem),
            None => self.add(sample),
        }
    }

    fn skip_invalid(&mut self, problem: &'static str) -> Result<(), Refusal> {
        self.series.invalid.push(problem);
        self.count_item(SAMPLE_BYTES)
    }

    fn add_exemplar(&mut self, message: &[u8], encoded: &[u8]) -> Result<(), Refusal> {
        let Labels(pairs) = Labels::read(encoded)?;
        self.count_item(EXEMPLAR_BYTES * (1 + pairs.len()) + 3 * encoded.len())?;
        let texts = pairs
            .iter()
            .map(|label| (labels::text(label.0), labels::text(label.1)));
        let mut exemplar = Exemplar {
            index: 0,
            timestamp_ms: 0,
            value: 0.0,
            labels: texts.collect(),
        };
        for field in Fields::new(message) {
            match field? {
                (2, value) => exemplar.value = value.double()?,
                (3, time) => exemplar.timestamp_ms = time.varint()? as i64,
                _ => {}
            }
        }
        self.series.exemplars.push(exemplar);
        Ok(())
    }

    fn metadata(&mut self, message: &[u8]) -> Result<Option<Metadata<'a>>, Refusal> {
        let mut metadata = Metadata::default();
        for field in Fields::new(message) {
            match field? {
                (1, kind) => metadata.kind = kind.varint()?,
                (3, help) => metadata.help = self.symbol(help.varint()?)?,
                (4, unit) => metadata.unit = self.symbol(unit.varint()?)?,
                _ => {}
            }
        }
        Ok(Some(metadata).filter(|metadata| *metadata != Metadata::default()))
    }

    /// Resolves the symbol references in field 1 of a 2.0 message, and writes the labels to `out`
    /// in the encoding of 1.0.
    fn expand_labels(&mut self, message: &[u8], out: &mut Vec<u8>) -> Result<(), Refusal> {
        let mut name = None;
        out.clear();
        let mut add = |reference| {
            let symbol = self.symbol(reference)?;
            match name.take() {
                Some(_) if out.len() > self.memory_left.0 => return Err(Refusal::Memory),
                Some(name) => labels::put(out, (name, symbol)),
                None => name = Some(symbol),
            }
            Ok(())
        };
        for field in Fields::new(message) {
            match field? {
                (1, Value::Bytes(packed)) => {
                    let mut at = 0;
                    while at < packed.len() {
                        add(get_varint(packed, &mut at)?)?;
                    }
                }
                (1, reference) => add(reference.varint()?)?,
                _ => {}
            }
        }
        match name {
            Some(_) => Err(Refusal::Malformed("`labels_refs` has an odd length".into())),
            None => Ok(()),
        }
    }

    #[inline]
    fn symbol(&mut self, reference: u64) -> Result<&'a [u8], Refusal> {
        let Some(symbol) = self.symbols.get(reference as usize) else {
            let count = self.symbols.len();
            let text = format!("it refers to symbol {reference}, but there are only {count}");
            return Err(Refusal::Malformed(text));
        };
        let symbol = *symbol;
        self.count_expanded(symbol.len()).map(|()| symbol)
    }

    /// Counts the current series' labels towards the expanded size once for each sample after the
    /// first.
    fn count_repeated_labels(&mut self, label_bytes: usize) -> Result<(), Refusal> {
        self.count_expanded(label_bytes * self.series.samples.len().saturating_sub(1))
    }

    #[inline]
    fn count_expanded(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.expanded_bytes += bytes;
        match self.expanded_bytes > EXPANDED_BYTES_MAX {
            true => Err(Refusal::TooLarge(
                "128 MiB of labels, counted for each sample",
            )),
            false => Ok(()),
        }
    }
}

/// The fast path for a series that seems to end with one float sample: returns the bytes before the
/// sample, and the sample. It relies on timestamps between 1971 and 2109 taking six bytes, and
/// allows for a value of 0 being omitted.
#[inline(always)]
fn split_last_float(series: &[u8]) -> Option<(&[u8], Sample)> {
    let (rest, &[0x10, a, b, c, d, e, f @ ..0x80]) = series.split_last_chunk()? else {
        return None;
    };
    let (labels, value) = match rest.split_last_chunk::<11>()? {
        (labels, &[0x12, 16, 0x09, ref bits @ ..]) => (labels, f64::from_le_bytes(*bits)),
        _ => (rest.strip_suffix(&[0x12, 7])?, 0.0),
    };
    let digits = [f, e, d, c, b, a].into_iter();
    let timestamp_ms = digits.fold(0, |sum, digit| sum << 7 | i64::from(digit & 0x7f));
    let sample = Sample {
        value,
        timestamp_ms,
        ..Sample::default()
    };
    (a & b & c & d & e >= 0x80).then_some((labels, sample))
}

#[inline]
fn decode_float_sample(message: &[u8]) -> Result<Sample, Malformed> {
    let mut sample = Sample::default();
    for field in Fields::new(message) {
        match field? {
            (1, value) => sample.value = value.double()?,
            (2, time) => sample.timestamp_ms = time.varint()? as i64,
            (3, time) => sample.start_ms = time.varint()? as i64,
            _ => {}
        }
    }
    Ok(sample)
}

fn family_v1(message: Value<'_>) -> Result<(&[u8], Metadata<'_>), Refusal> {
    let mut name = &[][..];
    let mut metadata = Metadata::default();
    for field in Fields::new(message.bytes()?) {
        match field? {
            (1, kind) => metadata.kind = kind.varint()?,
            (2, text) => name = text.bytes()?,
            (4, text) => metadata.help = text.bytes()?,
            (5, text) => metadata.unit = text.bytes()?,
            _ => {}
        }
    }
    Ok((name, metadata))
}
