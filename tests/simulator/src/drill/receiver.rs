//! Decodes remote write requests, and stores or refuses their samples as Prometheus does.

use super::Ms;
use super::setup::Entry;
use super::targets::{SERIES_NAMES, tenant_of};
use ringscrape_remote_write::internal::Outgoing;
use ringscrape_remote_write::{Compression, Message, Request};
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
        (self.samples(series)).binary_search_by_key(&at_ms, |one| one.timestamp_ms)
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
    pub(super) fn take(&mut self, url: usize, sent: &Outgoing, now_ms: Ms) -> Result<(), &str> {
        let samples = decode(&decompress(&sent.request).expect("a request is damaged"));
        for (series, ..) in &samples {
            let tenant = (self.entry.has_tenants).then(|| tenant_of(series.instance));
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
        let (place, all) = (self.search(series, timestamp_ms), self.samples(series));
        let is_old = all.last().is_some_and(|it| timestamp_ms < it.timestamp_ms);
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

pub(super) fn decompress(request: &Request) -> Option<Vec<u8>> {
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

/// The samples of a `prometheus.WriteRequest`.
fn decode(mut request: &[u8]) -> Vec<Sample> {
    let mut samples = Vec::new();
    while let Some((1, mut message)) = field(&mut request) {
        let mut series = SeriesId::default();
        while let Some((number, mut part)) = field(&mut message) {
            let mut pair = [&[][..]; 2];
            while let Some((number, content)) = field(&mut part) {
                pair[number as usize - 1] = content;
            }
            let text = || str::from_utf8(pair[1]).expect("a label is not UTF-8");
            match (number, pair[0]) {
                (1, b"__name__") if text() == "ringscrape_canary" => break,
                (1, b"__name__") => {
                    let name = SERIES_NAMES.iter().position(|name| *name == text());
                    series.name = name.expect("no target has this series");
                }
                (1, b"instance") => series.instance = text().parse().expect("no such instance"),
                (1, b"version") => series.is_relabelled = true,
                (1, _) => {}
                (_, value) => {
                    let bits = value.try_into().map_or(0, u64::from_le_bytes);
                    samples.push((series, varint(&mut pair[1]) as Ms, bits));
                }
            }
        }
    }
    samples
}

/// Takes the next field of a message: its number and its bytes.
pub(super) fn field<'a>(message: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    if message.is_empty() {
        return None;
    }
    let tag = varint(message);
    let len = match tag & 7 {
        0 => 1 + message.iter().take_while(|byte| **byte >= 0x80).count(),
        1 => 8,
        _ => varint(message) as usize,
    };
    let content = message.split_off(..len).expect("a request is cut short");
    Some((tag >> 3, content))
}

pub(super) fn varint(bytes: &mut &[u8]) -> u64 {
    let (mut value, mut shift) = (0, 0);
    while let Some(byte) = bytes.split_off_first() {
        value |= u64::from(byte & 0x7f) << shift;
        shift += 7;
        if *byte < 0x80 {
            break;
        }
    }
    value
}
