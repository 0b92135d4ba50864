//! Checks that each sample has reached the receiver, and that the product's counters agree with
//! what the receiver has.

use super::{DRAIN_MS, Rule, Watch};
use crate::drill::books::{End, Record};
use crate::drill::limits::Limit;
use crate::drill::plan::Kind;
use crate::drill::receiver::{Sample, Store};
use crate::drill::{Drill, Ms, SECOND};
use ringscrape_wal::scrape::STALE_NAN_BITS;

/// The longest that a record may be only in memory while the disk works.
const UNWRITTEN_MS: Ms = SECOND / 2;
/// The longest from the opening of a fence until a sample behind it is at the receiver.
const OVERTAKE_MS: Ms = 10 * SECOND;

/// Whether the store has another node's sample of this one's series and slot.
fn has_slot(store: &Store, record: &Record, (series, at_ms, _): Sample) -> bool {
    let (slots, mut all) = (record.target.slots(), store.samples(series).iter());
    all.any(|one| {
        one.bits != STALE_NAN_BITS && slots.number_at(one.timestamp_ms) == slots.number_at(at_ms)
    })
}

impl Drill {
    pub(super) fn check_samples(&self, watch: &mut Watch) {
        for (index, store) in self.stores.iter().enumerate() {
            // The refused samples that no node may have left for later, and all refused ones.
            let (mut given_up, mut refused) = (0, 0);
            for (id, record) in self.books.records.iter().enumerate() {
                for sample in record.all_samples(id) {
                    let stored = store.value(sample.0, sample.1);
                    if stored == Some(sample.2) {
                        continue;
                    }
                    let is_refused = store.refused.contains(&sample);
                    refused += u64::from(is_refused);
                    // Two nodes may scrape one slot around a takeover.
                    if stored.is_none() && record.logged_ms <= self.now_ms - DRAIN_MS {
                        given_up += u64::from(is_refused && record.end.is_none());
                        self.check_missing((index, store), record, sample, watch);
                    }
                }
            }
            let (counted, spot) = (self.books.counters[index], (index, self.now_ms));
            if counted.lost + counted.doubtful < given_up || counted.sent > store.acknowledged {
                watch.add(Rule::LossHidden, spot, None);
            }
            if counted.lost > refused {
                watch.add(Rule::LossInvented, spot, None);
            }
            watch.counts.push(format!(
                "store {index} took {} samples and refused {given_up} to {refused}: {counted:?}",
                store.acknowledged
            ));
            for spot in &store.misrouted {
                watch.add(Rule::Misrouted, *spot, None);
            }
        }
    }

    fn check_missing(
        &self,
        store: (usize, &Store),
        record: &Record,
        sample: Sample,
        watch: &mut Watch,
    ) {
        let spot = (record.target.instance, record.timestamp_ms);
        let was_full = |node: Option<usize>, from_ms: Ms| {
            let mut full = self.faults.iter().filter(|one| one.kind == Kind::FullDisk);
            full.any(|one| {
                one.node == node
                    && from_ms <= one.to_ms + 30 * SECOND
                    && record.logged_ms >= one.from_ms - UNWRITTEN_MS
            })
        };
        match record.end {
            Some(End::Unwritten(at_ms))
                if self.kills.contains(&(record.node, at_ms))
                    && at_ms - record.logged_ms <= UNWRITTEN_MS => {}
            Some(End::Unwritten(at_ms)) => {
                let limit = was_full(Some(record.node), at_ms).then_some(Limit::MemoryOnFullDisk);
                watch.add(Rule::Unwritten, spot, limit);
            }
            Some(End::DiskLost) => {}
            Some(End::NotAdopted) => watch.add(Rule::Unsent, spot, Some(Limit::NoAdopter)),
            None if !store.1.refused.contains(&sample) => watch.add(Rule::Unsent, spot, None),
            // Whether refused markers were needed is checked with the series.
            None if record.samples >> sample.0.name & 1 == 0 => {}
            None if has_slot(store.1, record, sample) => {}
            None => {
                let limit = self.has_returned_late(store, record, sample);
                let limit = limit.then_some(Limit::ReturnedLate);
                let limit = limit.or_else(|| self.excuse(Rule::Refused, spot, watch));
                watch.add(Rule::Refused, spot, limit);
            }
        }
    }

    /// Whether a newer sample came first because the node that had this one was killed or paused,
    /// and was not back by the time that the receiver worked.
    fn has_returned_late(
        &self,
        (index, store): (usize, &Store),
        record: &Record,
        sample: Sample,
    ) -> bool {
        let (Ok(next) | Err(next)) = store.search(sample.0, sample.1);
        let Some(overtaken_ms) = store.samples(sample.0).get(next).map(|it| it.stored_ms) else {
            return false;
        };
        let outage = self.outage_of(index, record.target.instance);
        self.absences.iter().any(|(id, away)| {
            let is_back_in_time =
                outage.is_some_and(|one| one.from_ms <= away.start && away.end < one.to_ms);
            record.holders >> id & 1 == 1
                && !is_back_in_time
                && (away.start..=away.end.saturating_add(OVERTAKE_MS)).contains(&overtaken_ms)
        })
    }
}
