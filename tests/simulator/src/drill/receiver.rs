//! Decodes remote write requests, and stores or refuses their samples as Prometheus does.

use super::Ms;
use super::setup::Entry;
use super::targets::{SERIES_NAMES, tenant_of};
use ringscrape_remote_write::internal::OutgoingRequest;
use ringscrape_remote_write::{Compression, Message, Request};
use ringscrape_wire::write_request::{self, Series};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Names one series.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SeriesId {
    pub(super) instance: usize,
    pub(super) is_relabelled: bool,
    /// An index into `SERIES_NAMES`.
    pub(super) name: usize,
}

impl SeriesId {
    fn index(self) -> usize {
        (self.instance * 2 + usize::from(self.is_relabelled)) * SERIES_NAMES.len() + self.name
    }
}

/// A series, a timestamp, and the bits of the value.
pub(super) type Sample = (SeriesId, Ms, u64);

/// A sample in a store.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored {
    pub(super) timestamp_ms: Ms,
    pub(super) bits: u64,
    pub(super) stored_ms: Ms,
}

/// What all URLs and tenants of one entry of `remote_write` have got.
#[derive(Debug, Default)]
pub(super) struct Store {
    entry: Entry,
    /// The samples of each series, by timestamp.
    series: Vec<Vec<Stored>>,
    /// Which URL has each instance's series.
    pub(super) urls: BTreeMap<usize, usize>,
    /// The samples of all requests that were refused.
    pub(super) refused: BTreeSet<Sample>,
    /// When a request was last refused.
    pub(super) refused_ms: Ms,
    /// The number of samples in requests that were taken.
    pub(super) acknowledged: u64,
    /// The instances whose samples came for another tenant, or to two URLs, and when.
    pub(super) misrouted: Vec<(usize, Ms)>,
}

impl Store {
    pub(super) fn new(entry: Entry) -> Self {
        Self {
            entry,
            ..Self::default()
        }
    }

    pub(super) fn samples(&self, series: SeriesId) -> &[Stored] {
        self.series.get(series.index()).map_or(&[], Vec::as_slice)
    }

    /// The index of the series' sample with this timestamp, or else of the next.
    pub(super) fn search(&self, series: SeriesId, at_ms: Ms) -> Result<usize, usize> {
        self.samples(series)
            .binary_search_by_key(&at_ms, |stored| stored.timestamp_ms)
    }

    pub(super) fn value(&self, series: SeriesId, at_ms: Ms) -> Option<u64> {
        Some(self.samples(series)[self.search(series, at_ms).ok()?].bits)
    }

    #[cfg(test)]
    pub(super) fn flip_marker(&mut self, (series, at_ms, bits): Sample) {
        let index = self.search(series, at_ms).unwrap();
        let marker = ringscrape_wal::scrape::STALE_NAN_BITS;
        self.series[series.index()][index].bits = if bits == marker { 0 } else { marker };
    }

    /// Stores all samples of a request to this URL, or none. The error is the text of a 400.
    pub(super) fn take(
        &mut self,
        url: usize,
        sent: &OutgoingRequest,
        now_ms: Ms,
    ) -> Result<(), &str> {
        let samples = samples_of(&sent.request);
        for (series, ..) in &samples {
            let tenant = self.entry.has_tenants.then(|| tenant_of(series.instance));
            if sent.tenant.as_deref() != tenant
                || *self.urls.entry(series.instance).or_insert(url) != url
            {
                self.misrouted.push((series.instance, now_ms));
            }
        }
        let mut added = Vec::new();
        for sample in &samples {
            match self.add(*sample, now_ms) {
                Ok(index) => added.extend(index.map(|index| (sample.0, index))),
                Err(text) => {
                    for (series, index) in added.into_iter().rev() {
                        self.series[series.index()].remove(index);
                    }
                    self.refused.extend(samples);
                    self.refused_ms = now_ms;
                    return Err(text);
                }
            }
        }
        self.acknowledged += samples.len() as u64;
        Ok(())
    }

    /// Returns where the sample was put, unless it was there. For `fresh_first`, the window for
    /// samples out of order is longer than any run.
    fn add(&mut self, sample: Sample, stored_ms: Ms) -> Result<Option<usize>, &'static str> {
        let (series, timestamp_ms, bits) = sample;
        let place = self.search(series, timestamp_ms);
        let all = self.samples(series);
        let is_old = all
            .last()
            .is_some_and(|stored| timestamp_ms < stored.timestamp_ms);
        match place {
            _ if is_old && !self.entry.is_fresh_first => Err("out of order sample"),
            Ok(index) if is_old || all[index].bits == bits => Ok(None),
            Ok(_) => Err("duplicate sample for timestamp"),
            Err(index) => {
                let len = self.series.len().max(series.index() + 1);
                self.series.resize_with(len, Vec::new);
                let stored = Stored {
                    timestamp_ms,
                    bits,
                    stored_ms,
                };
                self.series[series.index()].insert(index, stored);
                Ok(Some(index))
            }
        }
    }
}

fn decompress(request: &Request) -> Option<Vec<u8>> {
    thread_local! {
        static ZSTD: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
    }
    // No entry has remote write 2.0, whose form OTLP borrows.
    if request.form.message == Message::V2 {
        return ringscrape_load::otlp::as_remote_write(&request.body)
            .or(request.body.is_empty().then(Vec::new));
    }
    match request.form.compression {
        Compression::Snappy => snap::raw::Decoder::new().decompress_vec(&request.body).ok(),
        _ => {
            let bytes_max = 300 * request.samples as usize;
            ZSTD.with_borrow_mut(|zstd| zstd.decompress(&request.body, bytes_max).ok())
        }
    }
}

pub(super) fn series_of(request: &Request) -> Vec<Series> {
    let body = decompress(request).expect("a request is damaged");
    write_request::decode(&body)
        .expect("a request is malformed")
        .series
}

fn samples_of(request: &Request) -> Vec<Sample> {
    let mut samples = Vec::new();
    for Series {
        labels,
        samples: own,
        ..
    } in series_of(request)
    {
        let label = |name| Some(labels.iter().find(|label| label.0 == name)?.1.as_str());
        if label("__name__") == Some("ringscrape_canary") {
            continue;
        }
        let name = SERIES_NAMES
            .iter()
            .position(|name| Some(*name) == label("__name__"));
        let instance = label("instance").and_then(|text| text.parse().ok());
        let series = SeriesId {
            instance: instance.expect("no such instance"),
            is_relabelled: label("version").is_some(),
            name: name.expect("no target has this series"),
        };
        samples.extend(own.into_iter().map(|(bits, at_ms)| (series, at_ms, bits)));
    }
    samples
}
