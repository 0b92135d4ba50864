//! Decodes one Prometheus WAL record into series, samples, histograms and exemplars.

use super::bytes::Bytes;
use super::histogram::take_histogram;

/// Receives the contents of records in order.
pub trait Visitor {
    /// Declares a series: later samples with reference `number` have these labels.
    fn series(&mut self, number: u64, labels: &[(&str, &str)]);
    /// A float sample.
    fn sample(&mut self, sample: Sample);
    /// Receives a native histogram sample. `bytes` is the `Histogram` message of remote write 1.0
    /// without its timestamp.
    fn histogram(&mut self, number: u64, timestamp_ms: i64, bytes: &[u8]);
    /// An exemplar with its labels.
    fn exemplar(&mut self, sample: Sample, labels: &[(&str, &str)]);
}

/// A float sample of a series.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// The reference number of the series.
    pub number: u64,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The sample's start timestamp, if known.
    pub start_ms: Option<i64>,
    /// The sample's value, bit for bit as stored.
    pub value: f64,
}

/// The kind of a Prometheus WAL record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Labels of series.
    Series,
    /// Float samples that Prometheus appended together.
    Samples,
    /// Native histogram samples.
    Histograms,
    /// Exemplars of samples.
    Exemplars,
    /// Records that are not imported, such as metadata, tombstones and mmap markers.
    Other,
}

/// Why a record was not read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordFault {
    /// The record's type is unknown to this release.
    Unknown(u8),
    /// The record is invalid. Its contents up to the error were already passed to the `Visitor`.
    Malformed,
}

/// Reads one record.
///
/// # Errors
/// The record is malformed or of an unknown type.
pub fn read(record: &[u8], visitor: &mut dyn Visitor) -> Result<Kind, RecordFault> {
    let mut bytes = Bytes(record);
    let number = bytes.byte().ok_or(RecordFault::Malformed)?;
    let kind = kind_of(number).ok_or(RecordFault::Unknown(number))?;
    let done = match number {
        1 => series(&mut bytes, visitor),
        2 | 4 | 7..=10 => read_samples_v1(&mut bytes, number, visitor),
        11..=13 => read_samples_v2(&mut bytes, number, visitor),
        _ => Some(()),
    };
    done.map(|()| kind).ok_or(RecordFault::Malformed)
}

/// The kind of a record that begins with this byte.
fn kind_of(number: u8) -> Option<Kind> {
    Some(match number {
        1 => Kind::Series,
        2 | 11 => Kind::Samples,
        4 => Kind::Exemplars,
        7..=10 | 12 | 13 => Kind::Histograms,
        // Tombstones, mmap markers, metadata and truncation times.
        3 | 5 | 6 | 14 => Kind::Other,
        _ => return None,
    })
}

/// The kind of a record, without reading it.
pub fn kind(record: &[u8]) -> Option<Kind> {
    kind_of(*record.first()?)
}

fn series(bytes: &mut Bytes<'_>, visitor: &mut dyn Visitor) -> Option<()> {
    while !bytes.is_empty() {
        let number = bytes.fixed()?;
        let labels = bytes.labels()?;
        visitor.series(number, &labels);
    }
    Some(())
}

/// Reads samples whose series reference and timestamp are stored as differences from those at the
/// start of the record.
fn read_samples_v1(bytes: &mut Bytes<'_>, kind: u8, visitor: &mut dyn Visitor) -> Option<()> {
    if bytes.is_empty() {
        return Some(());
    }
    let first_number = bytes.fixed()?;
    let first_ms = bytes.fixed()? as i64;
    while !bytes.is_empty() {
        let number = first_number.wrapping_add_signed(bytes.signed()?);
        let timestamp_ms = first_ms.wrapping_add(bytes.signed()?);
        let at = SampleHeader {
            number,
            timestamp_ms,
            start_ms: None,
        };
        item(bytes, kind, at, visitor)?;
    }
    Some(())
}

/// Reads samples whose series reference is stored as a difference from the previous sample's, and
/// whose timestamp as a difference from the first sample's.
fn read_samples_v2(bytes: &mut Bytes<'_>, kind: u8, visitor: &mut dyn Visitor) -> Option<()> {
    if bytes.is_empty() {
        return Some(());
    }
    let mut number = bytes.signed()? as u64;
    let first_ms = bytes.signed()?;
    let first_start_ms = bytes.signed()?;
    let mut timestamp_ms = first_ms;
    let mut start_ms = first_start_ms;
    loop {
        let at = SampleHeader {
            number,
            timestamp_ms,
            start_ms: (start_ms != 0).then_some(start_ms),
        };
        item(bytes, kind, at, visitor)?;
        if bytes.is_empty() {
            return Some(());
        }
        number = number.wrapping_add_signed(bytes.signed()?);
        timestamp_ms = first_ms.wrapping_add(bytes.signed()?);
        start_ms = match bytes.byte()? {
            0 => 0,
            1 => start_ms,
            _ => first_start_ms.wrapping_add(bytes.signed()?),
        };
    }
}

#[derive(Clone, Copy)]
struct SampleHeader {
    number: u64,
    timestamp_ms: i64,
    start_ms: Option<i64>,
}

/// Reads the value of one sample, exemplar or histogram.
fn item(
    bytes: &mut Bytes<'_>,
    kind: u8,
    at: SampleHeader,
    visitor: &mut dyn Visitor,
) -> Option<()> {
    match kind {
        2 | 4 | 11 => {
            let sample = Sample {
                number: at.number,
                timestamp_ms: at.timestamp_ms,
                start_ms: at.start_ms,
                value: f64::from_bits(bytes.fixed()?),
            };
            match kind {
                4 => visitor.exemplar(sample, &bytes.labels()?),
                _ => visitor.sample(sample),
            }
        }
        _ => {
            let is_float = matches!(kind, 8 | 10 | 13);
            let mut histogram = Vec::new();
            take_histogram(bytes, is_float, &mut histogram)?;
            visitor.histogram(at.number, at.timestamp_ms, &histogram);
        }
    }
    Some(())
}
