//! Checks that each series that ended has a staleness marker, and that no other has one.

use super::{DRAIN_MS, Rule, Watch};
use crate::drill::books::{End, Record};
use crate::drill::limits::Limit;
use crate::drill::plan::{KILLS, SILENCES};
use crate::drill::receiver::{SeriesId, Store, Stored};
use crate::drill::targets::{AUTOMATIC, SERIES_NAMES, Series};
use crate::drill::{Drill, Ms};
use ringscrape_wal::scrape::STALE_NAN_BITS;

/// What a store has of a target at one time.
struct Seen {
    timestamp_ms: Ms,
    samples: Series,
    markers: Series,
}

/// What a store has of an instance with one set of labels, at the times of its series `up`.
fn seen(store: &Store, instance: usize, is_relabelled: bool) -> Vec<Seen> {
    let series = |name| SeriesId {
        instance,
        is_relabelled,
        name,
    };
    let at = |&Stored { timestamp_ms, .. }| {
        let mut samples = 0;
        let mut markers = 0;
        for name in 0..SERIES_NAMES.len() {
            match store.value(series(name), timestamp_ms) {
                Some(STALE_NAN_BITS) => markers |= 1 << name,
                Some(_) => samples |= 1 << name,
                None => {}
            }
        }
        samples *= samples & AUTOMATIC;
        Seen {
            timestamp_ms,
            samples,
            markers,
        }
    };
    store.samples(series(0)).iter().map(at).collect()
}

impl Drill {
    pub(super) fn check_markers(&self, watch: &mut Watch) {
        for (index, store) in self.stores.iter().enumerate() {
            for instance in 0..self.world.lives.len() {
                let [first, relabelled] =
                    [false, true].map(|is_relabelled| seen(store, instance, is_relabelled));
                self.check_series(index, instance, false, &first, &relabelled, watch);
                self.check_series(index, instance, true, &relabelled, &first, watch);
            }
        }
    }

    /// `stored` has what the receiver has of an instance with one set of labels, and `others` what
    /// it has with the other set.
    fn check_series(
        &self,
        store: usize,
        instance: usize,
        is_relabelled: bool,
        stored: &[Seen],
        others: &[Seen],
        watch: &mut Watch,
    ) {
        let removed_ms = self.world.lives[instance].removed_ms;
        let relabelled_ms = |from_ms: Ms| {
            let scrapes = others.iter().filter(|seen| seen.samples != 0);
            scrapes
                .map(|seen| seen.timestamp_ms)
                .find(|at_ms| *at_ms >= from_ms)
        };
        for (index, last) in stored
            .iter()
            .enumerate()
            .filter(|(_, seen)| seen.samples != 0)
        {
            let last_ms = last.timestamp_ms;
            let Some(next) = stored.get(index + 1) else {
                let end_ms = relabelled_ms(last_ms).or(removed_ms);
                if let Some(end_ms) = end_ms.filter(|end_ms| *end_ms < self.now_ms - 2 * DRAIN_MS) {
                    self.miss_marker(store, instance, [last_ms, end_ms], watch);
                }
                break;
            };
            if last.samples & !next.samples & !next.markers != 0 {
                self.miss_marker(store, instance, [last_ms, next.timestamp_ms], watch);
            }
            if next.samples == 0 {
                let again = stored[index + 2..].iter().find(|seen| seen.samples != 0);
                let again_ms = again.map_or(Ms::MAX, |seen| seen.timestamp_ms);
                // After a pause, markers get the time of the slot in which the target was removed.
                let was_paused = self.is_around(&SILENCES, next.timestamp_ms);
                let end_ms = next.timestamp_ms + i64::from(was_paused) * self.world.interval_ms;
                // New labels end the old target, even if they are withdrawn before any scrape.
                let since_last =
                    (instance, is_relabelled, last_ms)..=(instance, is_relabelled, end_ms);
                let has_ended = removed_ms.is_some_and(|at_ms| at_ms <= end_ms)
                    || self.books.replaced.range(since_last).next().is_some()
                    || self.scrapes_of(instance).any(|scrape| {
                        let between = last_ms - self.world.interval_ms..again_ms;
                        scrape.target.is_relabelled != is_relabelled
                            && between.contains(&scrape.timestamp_ms)
                    });
                if !has_ended {
                    let spot = (instance, next.timestamp_ms);
                    watch.add(
                        Rule::FalseMarker,
                        spot,
                        self.excuse(Rule::FalseMarker, spot, watch),
                    );
                }
            }
        }
    }

    /// Records that a series ended without a marker between these two times.
    fn miss_marker(&self, store: usize, instance: usize, times: [Ms; 2], watch: &mut Watch) {
        let records = self.books.records.iter().enumerate();
        let mut later = records.filter(|(_, record)| {
            record.target.instance == instance && record.timestamp_ms > times[0]
        });
        // A marker that was logged is a sample, and `check_samples` has judged its loss.
        let mut between = later
            .clone()
            .take_while(|(_, record)| record.timestamp_ms <= times[1] + self.world.interval_ms);
        let is_discarded =
            |record: &Record| record.markers != 0 && record.end == Some(End::NotAdopted);
        if between.clone().any(|(_, record)| is_discarded(record)) {
            return watch.add(Rule::NoMarker, (instance, times[1]), Some(Limit::NoAdopter));
        }
        if between
            .any(|(id, record)| record.markers != 0 && self.is_counted_as_lost(store, id, record))
        {
            return;
        }
        // Only the process that made a scrape knows its series, until it hands them over.
        let crashes = [&KILLS[..], &SILENCES].concat();
        let is_cut = later.any(|(_, record)| {
            !record.continues
                && record.timestamp_ms <= times[1]
                && self.faults.iter().any(|fault| {
                    crashes.contains(&fault.kind)
                        && (record.timestamp_ms - self.world.interval_ms..record.timestamp_ms)
                            .contains(&fault.from_ms)
                })
        });
        let is_near = is_cut || times.iter().any(|at_ms| self.is_around(&crashes, *at_ms));
        let limit = is_near.then_some(Limit::MarkersAfterCrash);
        let stopped = self.all_stopped();
        let spans_stop =
            times[0] < stopped.end && stopped.start < times[0].max(times[1]) + DRAIN_MS;
        let limit = limit.or(spans_stop.then_some(Limit::AllStopped));
        let limit = limit.or_else(|| self.excuse(Rule::NoMarker, (instance, times[0]), watch));
        watch.add(Rule::NoMarker, (instance, times[1]), limit);
    }
}
