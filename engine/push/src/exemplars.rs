//! Holds an exemplar that arrived without a sample, until the next sample of its series arrives.
//!
//! The WAL stores exemplars only with samples, and Prometheus may end a request between the two.

use crate::table::SeriesHash;
use ahash::AHashMap;
use ringscrape_wal::scrape::Exemplar;
use std::collections::hash_map::Entry;

const BYTES_MAX: usize = 16 << 20;
const PER_SERIES_MAX: usize = 64;
const WAIT_MS_MAX: u64 = 5 * 60_000;

/// One attempt to send a request. A sender repeats the same body until it is written or permanently
/// refused.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) body_hash: u128,
    pub(crate) number: u32,
    pub(crate) at_ms: i64,
}

#[derive(Debug, Default)]
pub(crate) struct PendingExemplars {
    by_series: AHashMap<SeriesHash, SeriesExemplars>,
    bytes: usize,
    pub(crate) dropped: u64,
}

#[derive(Debug, Default)]
struct SeriesExemplars {
    exemplars: Vec<Exemplar>,
    touched_ms: i64,
    /// The attempt to whose sample the exemplars were attached. They are kept until the series
    /// appears in a different request, because that attempt may get a 503 and be repeated.
    attached_to: Option<Attempt>,
}

fn bytes_of(exemplar: &Exemplar) -> usize {
    let labels = exemplar.labels.iter();
    labels.fold(256, |sum, (name, value)| {
        sum + 64 + name.len() + value.len()
    })
}

impl PendingExemplars {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn add(&mut self, series: SeriesHash, exemplar: Exemplar, attempt: Attempt) {
        self.forget_written(series, attempt);
        let pending = self
            .by_series
            .get(&series)
            .map_or(&[][..], |series| &series.exemplars);
        if pending.contains(&exemplar) {
            return;
        } else if self.bytes + bytes_of(&exemplar) > BYTES_MAX || pending.len() == PER_SERIES_MAX {
            return self.dropped += 1;
        }
        self.bytes += bytes_of(&exemplar);
        let pending = self.by_series.entry(series).or_default();
        pending.touched_ms = attempt.at_ms;
        pending.exemplars.push(exemplar);
    }

    /// Returns the exemplars that wait for a sample of this series, at most once for each attempt.
    pub(crate) fn take(&mut self, series: SeriesHash, attempt: Attempt) -> Option<Vec<Exemplar>> {
        self.forget_written(series, attempt);
        let pending = self.by_series.get_mut(&series)?;
        pending.touched_ms = attempt.at_ms;
        let before = pending
            .attached_to
            .replace(attempt)
            .map(|attempt| attempt.number);
        (before != Some(attempt.number)).then(|| pending.exemplars.clone())
    }

    fn forget_written(&mut self, series: SeriesHash, attempt: Attempt) {
        if let Entry::Occupied(pending) = self.by_series.entry(series)
            && pending
                .get()
                .attached_to
                .is_some_and(|other_attempt| other_attempt.body_hash != attempt.body_hash)
        {
            self.bytes -= pending
                .remove()
                .exemplars
                .iter()
                .map(bytes_of)
                .sum::<usize>();
        }
    }

    pub(crate) fn expire(&mut self, now_ms: i64) {
        let is_old = |_: &SeriesHash, series: &mut SeriesExemplars| {
            now_ms.abs_diff(series.touched_ms) > WAIT_MS_MAX
        };
        for (_, pending) in self.by_series.extract_if(is_old) {
            self.bytes -= pending.exemplars.iter().map(bytes_of).sum::<usize>();
            self.dropped += pending
                .attached_to
                .map_or(pending.exemplars.len() as u64, |_| 0);
        }
    }
}
