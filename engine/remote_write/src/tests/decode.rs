//! Gives requests of remote write 1.0 and 2.0 one form, and panics on anything that their
//! specifications forbid.

pub(super) use ringscrape_wire::write_request::{Exemplar, Metadata};
use ringscrape_wire::{write_request, write_request_v2};

/// The field of a histogram's start timestamp, which only 2.0 has.
const START: u64 = 17;

/// A decoded request.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct WriteRequest {
    pub(super) series: Vec<TimeSeries>,
    /// In 1.0, one entry per family. In 2.0, one unnamed entry per series, in order.
    pub(super) metadata: Vec<Metadata>,
    /// The 2.0 start timestamps of samples and histograms, as (series index, timestamp).
    pub(super) starts: Vec<(usize, i64)>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct TimeSeries {
    pub(super) labels: Vec<(String, String)>,
    /// Value bits and timestamp.
    pub(super) samples: Vec<(u64, i64)>,
    pub(super) exemplars: Vec<Exemplar>,
    /// Each histogram as (encoded message without its final timestamp field, timestamp).
    pub(super) histograms: Vec<(Vec<u8>, i64)>,
}

impl TimeSeries {
    fn checked(self) -> Self {
        let sorted = self.labels.is_sorted_by(|label, next| label.0 < next.0);
        assert!(sorted, "labels unsorted or repeated: {:?}", self.labels);
        assert!(!self.labels.is_empty());
        for label in self
            .exemplars
            .iter()
            .flat_map(|exemplar| &exemplar.labels)
            .chain(&self.labels)
        {
            assert!(!label.0.is_empty() && !label.1.is_empty(), "{label:?}");
        }
        self
    }
}

/// Decodes an uncompressed request.
pub(super) fn decode(raw: &[u8]) -> WriteRequest {
    let request = write_request::decode(raw).unwrap();
    let mut histograms = request.series.iter().flat_map(|series| &series.histograms);
    assert!(histograms.all(|histogram| !histogram.numbers.contains_key(&START)));
    let series = request.series.into_iter().map(|series| TimeSeries {
        labels: series.labels,
        samples: series.samples,
        exemplars: series.exemplars,
        histograms: series.encoded_histograms,
    });
    WriteRequest {
        series: series.map(TimeSeries::checked).collect(),
        metadata: request.metadata,
        starts: Vec::new(),
    }
}

/// Decodes an uncompressed 2.0 request, and also returns its symbol table.
pub(super) fn decode_v2(raw: &[u8]) -> (WriteRequest, Vec<String>) {
    let sent = write_request_v2::decode(raw).unwrap();
    let mut request = WriteRequest::default();
    assert_eq!(sent.bad_refs(), 0);
    for (index, series) in sent.series.iter().enumerate() {
        let start = match (&series.samples[..], &series.histograms[..]) {
            ([(_, _, start)], []) => *start,
            ([], [histogram]) => histogram.numbers.get(&START).map_or(0, |ms| *ms as i64),
            _ => panic!("not one sample: {series:?}"),
        };
        request
            .starts
            .extend((start != 0).then_some((index, start)));
        let exemplars = series.exemplars.iter().map(|exemplar| Exemplar {
            labels: sent.resolve(&exemplar.labels_refs),
            value: f64::from_bits(exemplar.value_bits.unwrap_or(0)),
            timestamp_ms: exemplar.timestamp_ms.unwrap_or(0),
        });
        request.series.push(TimeSeries::checked(TimeSeries {
            labels: sent.labels(series),
            samples: series
                .samples
                .iter()
                .map(|sample| (sample.0, sample.1))
                .collect(),
            exemplars: exemplars.collect(),
            histograms: series.encoded_histograms.clone(),
        }));
        let (kind, help, unit) = series.metadata.unwrap_or_default();
        let [name, help, unit] = [0, help, unit].map(|at| sent.symbol(at).to_owned());
        request.metadata.push(Metadata {
            kind,
            name,
            help,
            unit,
        });
    }
    let symbols = sent.symbols;
    assert_eq!(symbols[0], "");
    let distinct: std::collections::BTreeSet<_> = symbols.iter().collect();
    assert_eq!(distinct.len(), symbols.len(), "{symbols:?}");
    (request, symbols)
}

/// Decodes an uncompressed request of either version. A 2.0 request is recognised by starting with
/// the symbol table.
pub(super) fn decode_any(raw: &[u8]) -> WriteRequest {
    match raw.first() {
        Some(0x22) => decode_v2(raw).0,
        _ => decode(raw),
    }
}

/// Like `decode_as_sent`, but a series with several samples becomes one series for each.
pub(super) fn decode_body(body: &[u8]) -> WriteRequest {
    let mut request = decode_as_sent(body);
    for series in std::mem::take(&mut request.series) {
        if series.samples.len() < 2 {
            request.series.push(series);
            continue;
        }
        request
            .series
            .extend(series.samples.iter().map(|sample| TimeSeries {
                samples: vec![*sample],
                ..series.clone()
            }));
    }
    request
}

/// Decodes a snappy or zstd request body, recognising zstd by its magic number.
pub(super) fn decode_as_sent(body: &[u8]) -> WriteRequest {
    if body.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]) {
        return decode_any(&zstd::stream::decode_all(body).unwrap());
    }
    decode_any(&snap::raw::Decoder::new().decompress_vec(body).unwrap())
}

/// Like `decode_body`, without the canary.
pub(crate) fn decode_scraped(body: &[u8]) -> WriteRequest {
    let mut request = decode_body(body);
    request.series.retain(|series| {
        series
            .labels
            .iter()
            .all(|(_, value)| value != crate::encode::canary::CANARY_NAME)
    });
    request
}
