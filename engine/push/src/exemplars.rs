//! Keeps an exemplar that has come without a sample until its series has the next one.
//!
//! The log stores exemplars only with samples, and Prometheus may end a request between the two.

use crate::table::SeriesHash;
use ahash::AHashMap;
use ringscrape_wal::scrape::Exemplar;
use std::collections::hash_map::Entry;

const BYTES_MAX: usize = 16 << 20;
const PER_SERIES_MAX: usize = 64;
const WAIT_MS_MAX: u64 = 5 * 60_000;

/// One try of a request. A sender repeats the same body until it is written or refused for good.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) body_hash: u128,
    pub(crate) number: u32,
    pub(crate) at_ms: i64,
}

#[derive(Debug, Default)]
pub(crate) struct Waiting {
    by_series: AHashMap<SeriesHash, OfSeries>,
    bytes: usize,
    pub(crate) dropped: u64,
}

#[derive(Debug, Default)]
struct OfSeries {
    all: Vec<Exemplar>,
    touched_ms: i64,
    /// They stay until their series is in another request, because this one may get a 503.
    taken_by: Option<Attempt>,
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

    pub(crate) fn add(&mut self, series: SeriesHash, exemplar: Exemplar, attempt: Attempt) {
        self.forget_written(series, attempt);
        let own = self.by_series.get(&series).map_or(&[][..], |own| &own.all);
        if own.contains(&exemplar) {
            return;
        } else if self.bytes + bytes_of(&exemplar) > BYTES_MAX || own.len() == PER_SERIES_MAX {
            return self.dropped += 1;
        }
        self.bytes += bytes_of(&exemplar);
        let own = self.by_series.entry(series).or_default();
        own.touched_ms = attempt.at_ms;
        own.all.push(exemplar);
    }

    /// Returns the exemplars for a series' sample, once in each attempt.
    pub(crate) fn take(&mut self, series: SeriesHash, attempt: Attempt) -> Option<Vec<Exemplar>> {
        self.forget_written(series, attempt);
        let own = self.by_series.get_mut(&series)?;
        own.touched_ms = attempt.at_ms;
        let before = own.taken_by.replace(attempt).map(|one| one.number);
        (before != Some(attempt.number)).then(|| own.all.clone())
    }

    fn forget_written(&mut self, series: SeriesHash, attempt: Attempt) {
        if let Entry::Occupied(own) = self.by_series.entry(series)
            && (own.get().taken_by).is_some_and(|one| one.body_hash != attempt.body_hash)
        {
            self.bytes -= own.remove().all.iter().map(bytes_of).sum::<usize>();
        }
    }

    pub(crate) fn expire(&mut self, now_ms: i64) {
        let is_old =
            |_: &SeriesHash, own: &mut OfSeries| now_ms.abs_diff(own.touched_ms) > WAIT_MS_MAX;
        for (_, own) in self.by_series.extract_if(is_old) {
            self.bytes -= own.all.iter().map(bytes_of).sum::<usize>();
            self.dropped += own.taken_by.map_or(own.all.len() as u64, |_| 0);
        }
    }
}
