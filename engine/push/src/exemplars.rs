//! Keeps an exemplar that has come without a sample until its series has the next one.
//!
//! The log stores exemplars only with samples, and Prometheus may end a request between the two.

use ahash::AHashMap;
use ringscrape_wal::scrape::Exemplar;

const BYTES_MAX: usize = 16 << 20;
const PER_SERIES_MAX: usize = 64;
const WAIT_MS_MAX: u64 = 5 * 60_000;

#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// By the series' hash, with the time at which the first one came.
    by_series: AHashMap<u128, (i64, Vec<Exemplar>)>,
    bytes: usize,
    pub(crate) dropped: u64,
}

fn bytes_of(exemplar: &Exemplar) -> usize {
    let labels = exemplar.labels.iter();
    labels.fold(256, |sum, (name, value)| {
        sum + 64 + name.len() + value.len()
    })
}

impl Waiting {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn add(&mut self, series: u128, exemplar: Exemplar, now_ms: i64) {
        let own = self.by_series.get(&series).map_or(&[][..], |own| &own.1);
        if own.contains(&exemplar) {
            return;
        } else if self.bytes + bytes_of(&exemplar) > BYTES_MAX || own.len() == PER_SERIES_MAX {
            return self.dropped += 1;
        }
        self.bytes += bytes_of(&exemplar);
        let (_, own) = self.by_series.entry(series).or_insert((now_ms, Vec::new()));
        own.push(exemplar);
    }

    pub(crate) fn take(&mut self, series: u128) -> Option<Vec<Exemplar>> {
        let (_, own) = self.by_series.remove(&series)?;
        self.bytes -= own.iter().map(bytes_of).sum::<usize>();
        Some(own)
    }

    pub(crate) fn expire(&mut self, now_ms: i64) {
        for (_, (_, own)) in self
            .by_series
            .extract_if(|_, own| now_ms.abs_diff(own.0) > WAIT_MS_MAX)
        {
            self.bytes -= own.iter().map(bytes_of).sum::<usize>();
            self.dropped += own.len() as u64;
        }
    }
}
