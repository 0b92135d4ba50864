//! Checks that each series that ended has a staleness marker, and that no other has one.

use super::{DRAIN_MS, Limit, Watch};
use crate::drill::books::Record;
use crate::drill::plan::{KILLS, Kind};
use crate::drill::targets::INTERVAL_MS;
use crate::drill::{Drill, Ms};

impl Drill {
    pub(super) fn check_markers(&self, watch: &mut Watch) {
        let crashes = [&KILLS[..], &[Kind::Pause]].concat();
        let limit = |times: [Ms; 2]| {
            let is_near = times.iter().any(|at_ms| self.is_around(&crashes, *at_ms));
            is_near.then_some(Limit::MarkersAfterCrash)
        };
        for (instance, account) in self.books.accounts.iter().enumerate() {
            let removed_ms = self.world.lives[instance].removed_ms;
            let stored = |labels: usize| {
                account.stored[labels]
                    .iter()
                    .map(|id| &self.books.records[*id])
            };
            for labels in 0..2 {
                // The first scrape with the other labels from this time on.
                let other_ms = |from_ms: Ms| {
                    let times = stored(1 - labels).filter(|one| one.samples != 0);
                    times
                        .map(|one| one.timestamp_ms)
                        .find(|at_ms| *at_ms >= from_ms)
                };
                let mut last = None::<&Record>;
                for (index, record) in stored(labels).enumerate() {
                    let at_ms = record.timestamp_ms;
                    let Some(last) = last.replace(record) else {
                        continue;
                    };
                    let times = [last.timestamp_ms, at_ms];
                    if last.samples & !record.samples & !record.markers != 0 {
                        watch.add(
                            "markers: a series has none",
                            (instance, at_ms),
                            limit(times),
                        );
                    }
                    if record.samples == 0 && last.samples != 0 {
                        let next_ms = stored(labels)
                            .nth(index + 1)
                            .map_or(Ms::MAX, |one| one.timestamp_ms);
                        let is_relabelled = other_ms(times[0] - INTERVAL_MS)
                            .is_some_and(|other_ms| other_ms < next_ms);
                        if !is_relabelled && removed_ms.is_none_or(|removed_ms| removed_ms > at_ms)
                        {
                            watch.add("markers: on a target that goes on", (instance, at_ms), None);
                        }
                    }
                }
                if let Some(last) = last.filter(|last| last.samples != 0)
                    && let Some(end_ms) = other_ms(last.timestamp_ms).or(removed_ms)
                    && end_ms < self.now_ms - 2 * DRAIN_MS
                {
                    let limit = limit([last.timestamp_ms, end_ms]);
                    watch.add("markers: a target has none", (instance, end_ms), limit);
                }
            }
        }
    }
}
