//! Batches of encoded samples, and their compressed request bodies (payloads), which can be split
//! without reading the WAL again.
//!
//! A batch keeps only compressed payloads, so pending data takes a tenth or less of its encoded
//! size. Splitting a payload decompresses and parses it.
//!
//! For OTLP, a data point takes the place of a series. A point is never split, and size limits
//! count points, while the sample counters count the samples in those points.

use super::cut::Splitter;
use crate::compress::request::{Compressor, Form, Message, uncompress};
use crate::compress::v2::rewrite::{to_v1, to_v2};
use crate::encode::merged::unmerge;
use crate::otlp::{self, request::OtlpRequest};
use ahash::AHashSet;
use bytes::Bytes;
use ringscrape_model::otlp::Encoding;
use ringscrape_wal::scrape::Position;
use xxhash_rust::xxh3::xxh3_64;

/// A record slice: those samples of one WAL record (a scrape) that are in one request body. They
/// reach the receiver together or not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RecordSlice {
    /// The record's position in the WAL.
    pub(crate) position: Position,
    pub(crate) end: Position,
    /// The position of the first record in this record's round. See `rounds`.
    pub(crate) round: Position,
    /// The time of the scrape, or of the newest pushed sample. Receivers judge age by this time.
    pub(crate) timestamp_ms: i64,
    /// The time of the record, which for a push is its arrival time. Lag is measured from this
    /// time.
    pub(crate) written_ms: i64,
    /// The number of the record's `timeseries` fields or points in this payload.
    pub(crate) series: u32,
    /// The number of samples in these series or points.
    pub(crate) samples: u32,
    /// Key of the record's target.
    pub(crate) target: u64,
    /// Whether the receiver may already have these samples. See `Route::MAY_REPEAT`.
    pub(crate) may_repeat: bool,
}

/// One sample or point of a payload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Series {
    pub(crate) record: RecordSlice,
    /// The hash of its labels as sent.
    pub(crate) hash: u64,
    /// 0 for a float or a gauge. Histograms and the other types of OTLP each have a number.
    pub(crate) kind: u8,
    /// The sample's timestamp, which may differ from that of its scrape.
    pub(crate) timestamp_ms: i64,
}

impl Series {
    pub(crate) fn has_own_timestamp(&self) -> bool {
        self.timestamp_ms != self.record.timestamp_ms
    }
}

/// The rounds of one target's first and last record in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RoundSpan {
    pub(crate) first: Position,
    pub(crate) last: Position,
}

impl RoundSpan {
    pub(crate) fn of(round: Position) -> Self {
        Self {
            first: round,
            last: round,
        }
    }

    /// Whether two requests that hold these ranges of one target's WAL records may be in flight at
    /// once. That is safe only if both hold parts of the same single round, because different
    /// parts of a round share no series.
    pub(crate) fn may_overlap(self, other: Self) -> bool {
        self.first == self.last && self == other
    }
}

/// The additional fields of an OTLP payload.
#[derive(Debug, Clone)]
pub(crate) struct OtlpInfo {
    pub(crate) encoding: Encoding,
    /// The number of samples in each point.
    pub(crate) samples: Box<[u32]>,
}

/// The compressed body of one request.
#[derive(Debug, Clone)]
pub(crate) struct Payload {
    pub(crate) body: Bytes,
    pub(crate) form: Form,
    pub(crate) otlp: Option<Box<OtlpInfo>>,
    /// The uncompressed size of the body.
    pub(crate) raw_len: usize,
    /// The time of the oldest record, Unix ms.
    pub(crate) timestamp_ms: i64,
    pub(crate) series: u32,
    /// The parts of WAL records that the payload contains, those of each target in WAL order. Their
    /// series counts add up to `series`.
    pub(crate) slices: Vec<RecordSlice>,
    /// The position of the oldest of these records.
    first_position: Option<Position>,
    /// Whether the body has several records' samples under one copy of a series' labels.
    pub(crate) is_merged: bool,
}

impl Payload {
    pub(crate) fn new(body: Bytes, form: Form, slices: Vec<RecordSlice>) -> Self {
        Self {
            body,
            form,
            otlp: None,
            series: slices.iter().map(|slice| slice.series).sum(),
            first_position: slices.iter().map(|slice| slice.position).min(),
            timestamp_ms: slices
                .iter()
                .map(|slice| slice.timestamp_ms)
                .min()
                .unwrap_or(0),
            is_merged: false,
            slices,
            raw_len: 0,
        }
    }

    pub(crate) fn from_points(
        points: &OtlpRequest,
        encoding: Encoding,
        slices: Vec<RecordSlice>,
        compressor: &mut Compressor,
    ) -> Self {
        let body = otlp::body::compress(&points.raw, encoding, compressor);
        Self {
            otlp: Some(Box::new(OtlpInfo {
                encoding,
                samples: points.samples[..].into(),
            })),
            raw_len: points.raw.len(),
            ..Self::new(body, otlp::body::FORM, slices)
        }
    }

    pub(crate) fn samples(&self) -> u32 {
        self.slices.iter().map(|slice| slice.samples).sum()
    }

    /// The position of the oldest record.
    pub(crate) fn first_position(&self) -> Position {
        self.first_position.expect("BUG: a payload has no record")
    }

    /// Compresses `raw` in the same way as this payload's body.
    pub(crate) fn compress(&self, raw: &[u8], compressor: &mut Compressor) -> Bytes {
        match &self.otlp {
            Some(own) => otlp::body::compress(raw, own.encoding, compressor),
            None => compressor.compress_message(raw, self.form),
        }
    }

    fn cut<'a>(&self, raw: &'a [u8]) -> Splitter<'a> {
        match self.otlp {
            Some(_) => Splitter::Points(Box::new(otlp::request::PointSplitter::new(raw))),
            None => Splitter::new(raw, self.form.message),
        }
    }

    /// The uncompressed request, with one sample in each series and in the order of `slices`.
    pub(crate) fn raw(&self) -> Vec<u8> {
        if let Some(own) = &self.otlp {
            let raw = otlp::body::uncompress(&self.body, own.encoding, self.raw_len);
            return raw.expect("BUG: cannot decompress a body that this crate wrote");
        }
        let raw = uncompress(&self.body, self.form.compression);
        match self.is_merged {
            true => unmerge(&raw, self.slices.iter().map(|slice| slice.series)),
            false => raw,
        }
    }

    /// Converts the payload to the protocol version and compression in `form`.
    pub(crate) fn transform(&mut self, form: Form, compressor: &mut Compressor) {
        if self.form == form {
            return;
        }
        let raw = match (self.form.message, form.message) {
            (Message::V2, Message::V1) => to_v1(&self.raw()),
            (Message::V1, Message::V2) => to_v2(&self.raw()),
            _ if self.is_merged => uncompress(&self.body, self.form.compression),
            _ => self.raw(),
        };
        self.is_merged &= form.message == Message::V1;
        self.form = form;
        self.raw_len = raw.len();
        self.body = compressor.compress_message(&raw, form);
    }

    /// Gives each sample its own copy of its labels.
    pub(crate) fn unmerge(&mut self, compressor: &mut Compressor) {
        let raw = self.raw();
        self.body = self.compress(&raw, compressor);
        self.raw_len = raw.len();
        self.is_merged = false;
    }

    /// Describes each series, in payload order.
    pub(crate) fn list_series(&self) -> Vec<Series> {
        let raw = self.raw();
        let mut all = Vec::with_capacity(self.series as usize);
        let mut cut = self.cut(&raw);
        let of_slice = |slice: &RecordSlice| std::iter::repeat_n(*slice, slice.series as usize);
        for record in self.slices.iter().flat_map(of_slice) {
            let hash = xxh3_64(cut.next().unwrap_or_default());
            let (kind, timestamp_ms) = cut.kind_and_time();
            all.push(Series {
                record,
                hash,
                kind,
                timestamp_ms,
            });
        }
        all
    }

    /// Calls `take` with the 1.0-encoded labels of each series.
    pub(crate) fn for_each_labels(&self, mut take: impl FnMut(&[u8])) {
        let raw = self.raw();
        let mut cut = self.cut(&raw);
        while let Some(labels) = cut.next() {
            take(labels);
        }
    }

    /// The label fields of the first series, in the remote write 1.0 encoding.
    pub(crate) fn first_labels(&self) -> Vec<u8> {
        let raw = self.raw();
        let mut cut = self.cut(&raw);
        cut.next().map_or_else(Vec::new, <[u8]>::to_vec)
    }

    /// Splits the payload in two, preserving order: the series for which `in_first` returns true,
    /// and the rest. `in_first` receives a series' index and its label fields in the 1.0 encoding.
    /// An empty part is `None`.
    pub(crate) fn split(
        &self,
        compressor: &mut Compressor,
        mut in_first: impl FnMut(u32, &[u8]) -> bool,
    ) -> [Option<Self>; 2] {
        let raw = self.raw();
        let mut cut = self.cut(&raw);
        let mut parts = [Vec::new(), Vec::new()];
        let mut points = [Vec::new(), Vec::new()];
        let mut slices = self.slices.iter();
        let mut of = RecordSlice::default();
        let mut left = 0;
        let mut index = 0;
        while let Some(labels) = cut.next() {
            let part = usize::from(!in_first(index, labels));
            let of_point = self
                .otlp
                .as_ref()
                .map(|points| points.samples[index as usize]);
            points[part].extend(of_point);
            let samples = of_point.unwrap_or(1);
            index += 1;
            cut.put(part);
            while left == 0
                && let Some(slice) = slices.next()
            {
                of = *slice;
                left = slice.series;
            }
            left = left.saturating_sub(1);
            let slices: &mut Vec<RecordSlice> = &mut parts[part];
            match slices.last_mut() {
                Some(last) if last.position == of.position => {
                    last.series += 1;
                    last.samples += samples;
                }
                _ => slices.push(RecordSlice {
                    series: 1,
                    samples,
                    ..of
                }),
            }
        }
        let [first, second] = cut.finish();
        let mut part = |raw: &[u8], slices: Vec<RecordSlice>, points: &[u32]| {
            (!slices.is_empty()).then(|| {
                let body = self.compress(raw, compressor);
                Self {
                    otlp: self.otlp.as_deref().map(|from_points| {
                        Box::new(OtlpInfo {
                            samples: points.into(),
                            ..*from_points
                        })
                    }),
                    raw_len: raw.len(),
                    ..Self::new(body, self.form, slices)
                }
            })
        };
        let [slices_first, slices_second] = parts;
        [
            part(&first, slices_first, &points[0]),
            part(&second, slices_second, &points[1]),
        ]
    }

    /// The distinct keys of the payload's targets, in order of first appearance.
    pub(crate) fn targets(&self) -> Vec<u64> {
        let mut seen = AHashSet::with_capacity(self.slices.len());
        let keys = self.slices.iter().map(|slice| slice.target);
        keys.filter(|key| seen.insert(*key)).collect()
    }

    /// The time at which the oldest record was written to the WAL.
    pub(crate) fn written_ms(&self) -> i64 {
        self.slices
            .iter()
            .map(|slice| slice.written_ms)
            .min()
            .unwrap_or(0)
    }

    /// Splits the payload between WAL records: the record parts for which `in_first` returns true,
    /// and the rest.
    pub(crate) fn split_slices(
        &self,
        compressor: &mut Compressor,
        in_first: impl Fn(&RecordSlice) -> bool,
    ) -> [Option<Self>; 2] {
        let of_slice =
            |slice: &RecordSlice| std::iter::repeat_n(in_first(slice), slice.series as usize);
        let are_first: Vec<bool> = self.slices.iter().flat_map(of_slice).collect();
        self.split(compressor, |index, _| are_first[index as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compress::request::Compression;
    use crate::encode::wire::{put_bytes, put_label};

    fn series(name: &str) -> Vec<u8> {
        let mut labels = Vec::new();
        put_label(&mut labels, "__name__", name);
        labels.extend_from_slice(&[0x12, 2, 0x10, 1]);
        let mut field = Vec::new();
        put_bytes(&mut field, 0x0a, &labels);
        field
    }

    fn position(offset: u32) -> Position {
        Position { segment: 1, offset }
    }

    #[test]
    fn parts_are_the_whole_with_slices_kept() {
        let raw: Vec<u8> = (0..9).flat_map(|n| series(&format!("s{n}"))).collect();
        let slice = |offset, series| RecordSlice {
            position: position(offset),
            series,
            samples: series,
            target: offset.into(),
            ..RecordSlice::default()
        };
        let mut compressor = Compressor::new();
        let body = compressor.compress(&raw, Compression::Snappy);
        let slices = vec![slice(0, 2), slice(5, 3), slice(9, 4)];
        let mut whole = Payload::new(body, Form::v1(Compression::Snappy), slices);
        assert_eq!(whole.series, 9);
        whole.transform(Form::v1(Compression::Zstd), &mut compressor);

        let [Some(a), Some(b)] = whole.split(&mut compressor, |index, _| index < 5) else {
            panic!("two halves")
        };
        assert_eq!([a.raw(), b.raw()].concat(), raw);
        assert_eq!(a.slices, [slice(0, 2), slice(5, 3)]);
        assert_eq!(b.slices, [slice(9, 4)]);

        let [Some(even), Some(odd)] = whole.split(&mut compressor, |index, _| index % 2 == 0)
        else {
            panic!("two parts")
        };
        let [Some(odd_targets), Some(other)] =
            whole.split_slices(&mut compressor, |slice| slice.target % 2 == 1)
        else {
            panic!("targets of both kinds")
        };
        assert_eq!(odd_targets.targets(), [5, 9]);
        assert_eq!(odd_targets.raw(), raw[raw.len() * 2 / 9..]);
        assert_eq!(other.slices, [slice(0, 2)]);
        assert_eq!(even.slices, [slice(0, 1), slice(5, 2), slice(9, 2)]);
        assert_eq!(odd.slices, [slice(0, 1), slice(5, 1), slice(9, 2)]);
        assert_eq!(
            odd.first_labels()[6..],
            *b"__name__\x12\x02s1".as_slice().split_at(2).1
        );
    }
}
