//! Checks that each sample has reached the receiver, and that the product's counters agree with
//! what the receiver has.

use super::{DRAIN_MS, Rule, Watch};
use crate::drill::books::{End, Record, RecordId};
use crate::drill::limits::Limit;
use crate::drill::plan::Kind;
use crate::drill::receiver::{Sample, SeriesId, Store};
use crate::drill::{Drill, Ms, SECOND};
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::collections::BTreeSet;

/// The longest that a record may be only in memory while the disk works.
const UNWRITTEN_MS: Ms = SECOND / 2;
/// The longest that a cursor may be only in memory.
const CURSOR_MS: Ms = SECOND + UNWRITTEN_MS;

/// Whether the store has another node's scrape of this sample's slot.
fn has_slot(store: &Store, (id, record): (RecordId, &Record), (series, at_ms, _): Sample) -> bool {
    let (slots, up) = (record.target.slots(), SeriesId { name: 0, ..series });
    store.samples(up).iter().any(|one| {
        ![STALE_NAN_BITS, (id as f64).to_bits()].contains(&one.bits)
            && slots.number_at(one.timestamp_ms) == slots.number_at(at_ms)
    })
}

impl Drill {
    pub(super) fn check_samples(&self, watch: &mut Watch) {
        for (index, store) in self.stores.iter().enumerate() {
            // The refused samples that no node may have left for later, and all refused ones.
            let (mut given_up, mut refused, mut expired) = (0, 0, 0);
            let (mut markers, mut unsaved, mut must_count) = (BTreeSet::new(), 0, 0);
            for (id, record) in self.books.records.iter().enumerate() {
                for sample in record.all_samples(id) {
                    let stored = store.value(sample.0, sample.1);
                    if stored == Some(sample.2) {
                        // Two nodes may write the same staleness marker.
                        let is_marker = sample.2 == STALE_NAN_BITS;
                        let is_twin = is_marker && !markers.insert(sample);
                        refused += u64::from(is_twin && store.refused.contains(&sample));
                        unsaved += u64::from(self.was_resent_after_kill(store, sample));
                        continue;
                    }
                    let is_refused = store.refused.contains(&sample);
                    if !is_refused && self.has_expired(record.timestamp_ms) {
                        expired += 1;
                        must_count += u64::from(record.end.is_none());
                        continue;
                    }
                    refused += u64::from(is_refused);
                    // Two nodes may scrape one slot around a takeover.
                    if stored.is_none() && record.logged_ms <= self.now_ms - DRAIN_MS {
                        given_up += u64::from(is_refused && record.end.is_none());
                        self.check_missing(index, (id, record), sample, watch);
                    }
                }
            }
            let (counted, spot) = (self.books.counters[index], (index, self.now_ms));
            if counted.lost + counted.doubtful < given_up
                || counted.sent > store.acknowledged
                || self.books.expired < must_count
            {
                watch.add(Rule::LossHidden, spot, None);
            }
            refused += expired;
            if counted.lost > refused {
                let limit = match counted.lost <= refused + unsaved {
                    true => Some(Limit::CursorUnwritten),
                    false if counted.lost <= refused + unsaved + self.expirable() => {
                        Some(Limit::ExpiredOvercounted)
                    }
                    false => (self.books.is_kept_on_full_disk).then_some(Limit::KeptOnFullDisk),
                };
                watch.add(Rule::LossInvented, spot, limit);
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

    /// The number of samples that retention may have deleted.
    fn expirable(&self) -> u64 {
        let old = self
            .books
            .records
            .iter()
            .filter(|it| self.has_expired(it.timestamp_ms));
        old.map(|one| one.all_samples(0).count() as u64).sum()
    }

    /// Whether the outage has kept what was scraped at this time for longer than retention allows.
    pub(super) fn has_expired(&self, at_ms: Ms) -> bool {
        let mut outages = self.faults.iter().filter(|it| it.kind == Kind::ReceiverAll);
        self.long.retention_ms.is_some_and(|age_ms| {
            outages.any(|it| {
                (it.from_ms - DRAIN_MS..it.to_ms + self.long.catch_up_ms - age_ms).contains(&at_ms)
            })
        })
    }

    /// Whether a sample was stored just before a kill, and refused when it came again.
    fn was_resent_after_kill(&self, store: &Store, sample: Sample) -> bool {
        let is_just_before_kill = |at: usize| {
            let stored_ms = store.samples(sample.0)[at].stored_ms;
            let mut kills = self.kills.iter();
            kills.any(|(_, at_ms)| (-UNWRITTEN_MS..=CURSOR_MS).contains(&(at_ms - stored_ms)))
        };
        store.refused.contains(&sample)
            && (store.search(sample.0, sample.1)).is_ok_and(is_just_before_kill)
    }

    fn check_missing(
        &self,
        index: usize,
        (id, record): (RecordId, &Record),
        sample: Sample,
        watch: &mut Watch,
    ) {
        let spot = (record.target.instance, record.timestamp_ms);
        let store = &self.stores[index];
        let is_cut_off = |(node, at_ms): &(usize, Ms)| {
            *node == record.node && (0..=UNWRITTEN_MS).contains(&(at_ms - record.logged_ms))
        };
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
            None if !store.refused.contains(&sample) => watch.add(Rule::Unsent, spot, None),
            // Whether refused markers were needed is checked with the series.
            None if record.samples >> sample.0.name & 1 == 0 => {}
            None if has_slot(store, (id, record), sample) => {}
            // A kill costs its last moment, whether or not that has reached the disk.
            None if self.setup.is_long && self.kills.iter().any(is_cut_off) => {}
            None => watch.add(Rule::Refused, spot, None),
        }
    }
}
