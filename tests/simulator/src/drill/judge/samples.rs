//! Checks that each sample has reached the receiver, and that the product's counters agree with
//! what the receiver has.

use super::excuses::covering;
use super::{CATCH_UP_MS, DRAIN_MS, Rule, Watch};
use crate::drill::books::{End, Record, RecordId};
use crate::drill::limits::Limit;
use crate::drill::plan::{Fault, Kind};
use crate::drill::receiver::{Sample, SeriesId, Store};
use crate::drill::setup::DEADLINE_MS;
use crate::drill::{Drill, Ms, SECOND};
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::collections::BTreeMap;

/// The longest that a record may be only in memory while the disk works, as the manual promises.
const UNWRITTEN_MS: Ms = 250;
/// The longest that a cursor may be only in memory.
const CURSOR_MS: Ms = SECOND + UNWRITTEN_MS;

/// How long peers must wait for a silent node, and how long that may take to be heard again.
const PATIENCE_MS: Ms = 30 * SECOND;
const REJOIN_MS: Ms = 2 * SECOND;

/// Whether the store has another node's scrape of this sample's slot.
fn has_slot(store: &Store, id: RecordId, record: &Record, (series, at_ms, _): Sample) -> bool {
    let slots = record.target.slots();
    let up = SeriesId { name: 0, ..series };
    store.samples(up).iter().any(|stored| {
        ![STALE_NAN_BITS, (id as f64).to_bits()].contains(&stored.bits)
            && slots.number_at(stored.timestamp_ms) == slots.number_at(at_ms)
    })
}

impl Drill {
    pub(super) fn check_samples(&self, watch: &mut Watch) {
        for (index, store) in self.stores.iter().enumerate() {
            // The refused samples that no node may have left for later, and all refused ones.
            let mut given_up = 0;
            let mut refused = 0;
            let mut expired = 0;
            let mut markers = BTreeMap::new();
            let mut unsaved = 0;
            let mut must_count = 0;
            for (id, record) in self.books.records.iter().enumerate() {
                for sample in record.all_samples(id) {
                    let stored = store.value(sample.0, sample.1);
                    if stored == Some(sample.2) {
                        // Two nodes may write the same staleness marker, and one of them lose it.
                        if sample.2 == STALE_NAN_BITS
                            && let Some(twin) = markers.insert(sample, (id, record))
                        {
                            let has_expired =
                                self.has_expired(twin) || self.has_expired((id, record));
                            refused += u64::from(has_expired || store.refused.contains(&sample));
                        }
                        unsaved += u64::from(self.was_resent_after_kill(store, sample));
                        continue;
                    }
                    let is_refused = store.refused.contains(&sample);
                    if !is_refused && self.has_expired((id, record)) {
                        expired += 1;
                        must_count += u64::from(record.end.is_none());
                        continue;
                    }
                    refused += u64::from(is_refused);
                    // Two nodes may scrape one slot around a takeover.
                    if stored.is_none() && record.logged_ms <= self.now_ms - DRAIN_MS {
                        given_up += u64::from(is_refused && record.end.is_none());
                        self.check_missing(index, id, record, sample, watch);
                    }
                }
            }
            let counted = self.books.counters[index];
            let spot = (index, self.now_ms);
            if counted.lost + counted.doubtful < given_up
                || counted.sent > store.acknowledged
                || self.books.expired < must_count
            {
                watch.add(Rule::LossHidden, spot, None);
            }
            refused += expired + self.check_pushes(store, watch);
            if counted.lost > refused {
                let estimated = u64::from(self.setup.entries[index].has_urls) * expired / 3;
                let excuses = [
                    (Limit::CursorUnwritten, unsaved),
                    (Limit::ShareEstimated, estimated),
                ];
                let excuses = excuses.into_iter().chain(self.refused_copies(store));
                let limit = covering(excuses, counted.lost - refused).ok();
                watch.add(Rule::LossInvented, spot, limit);
            }
            watch.counts.push(format!(
                "store {index} took {} samples and refused {given_up} to {refused}: {counted:?}, {expired} expired and {} counted so",
                store.acknowledged, self.books.expired
            ));
            for spot in &store.misrouted {
                watch.add(Rule::Misrouted, *spot, None);
            }
        }
    }

    /// For each WAL that two nodes have sent, the cause and how many of its samples the store has
    /// both taken and refused.
    fn refused_copies(&self, store: &Store) -> impl Iterator<Item = (Limit, u64)> {
        let is_refused_copy = move |sample: &Sample| {
            store.refused.contains(sample) && store.value(sample.0, sample.1) == Some(sample.2)
        };
        self.books.sent_twice.iter().map(move |(cause, wal)| {
            let copies = self.books.samples_of(wal).filter(is_refused_copy);
            (*cause, copies.count() as u64)
        })
    }

    /// Whether the outage or its node's absence has kept a record for longer than retention allows.
    fn has_expired(&self, (id, record): (RecordId, &Record)) -> bool {
        let at_ms = record.timestamp_ms;
        let mut absences = self.books.absences.iter();
        let mut outages = self
            .faults
            .iter()
            .filter(|fault| fault.kind == Kind::ReceiverAll);
        self.long.retention_ms.is_some_and(|age_ms| {
            outages.any(|fault| {
                (fault.from_ms - DRAIN_MS..fault.to_ms + self.long.catch_up_ms - age_ms)
                    .contains(&at_ms)
            }) || absences.any(|(away, records)| {
                away.kind != Kind::Partition
                    && at_ms + age_ms < away.to_ms + DRAIN_MS
                    && records.contains(&id)
                    && (0..self.stores.len()).any(|store| self.is_overtaken(store, id, record))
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
            && store
                .search(sample.0, sample.1)
                .is_ok_and(is_just_before_kill)
    }

    /// Whether the store lacks some of a record for a cause that the product must count.
    pub(super) fn is_counted_as_lost(&self, store: usize, id: RecordId, record: &Record) -> bool {
        record
            .all_samples(id)
            .any(|sample| self.stores[store].value(sample.0, sample.1).is_none())
            && (self.has_expired((id, record)) || self.is_overtaken(store, id, record))
    }

    /// Whether another node has scraped the same slot. The receiver takes only one node's run of
    /// such scrapes, of which retention or a lost disk may have taken some.
    fn has_twin(&self, id: RecordId, record: &Record, is_such: impl Fn(&Record) -> bool) -> bool {
        let slot = |record: &Record| {
            (
                record.target.key,
                record.target.slots().number_at(record.timestamp_ms),
            )
        };
        let mut all = self.books.records.iter().enumerate();
        all.any(|(other, other_record)| {
            other != id && slot(other_record) == slot(record) && is_such(other_record)
        })
    }

    fn is_behind_partition(&self, record: &Record) -> bool {
        let mut cuts = self
            .faults
            .iter()
            .filter(|fault| fault.kind == Kind::Partition);
        cuts.any(|fault| {
            fault.node == Some(record.node)
                && (fault.from_ms..fault.to_ms).contains(&record.logged_ms)
        })
    }

    /// Whether something was in an open batch when all were killed before a new node's bootstrap.
    pub(super) fn is_unknown_to_founder(&self, store: usize, logged_ms: Ms) -> bool {
        let open_ms = UNWRITTEN_MS + DEADLINE_MS * Ms::from(self.setup.entries[store].has_deadline);
        let kill = self.restart().filter(Fault::kills_all);
        self.books.bootstrapped_again_ms.is_some()
            && kill.is_some_and(|fault| (0..=open_ms).contains(&(fault.from_ms - logged_ms)))
    }

    /// Whether the faults have kept a record out of reach until its peers had to go on without it.
    fn is_overtaken(&self, store: usize, id: RecordId, record: &Record) -> bool {
        let outage = self.outage_of(store, record.target.instance);
        if outage.is_none() && self.is_unknown_to_founder(store, record.logged_ms) {
            return true;
        }
        self.books.absences.iter().any(|(away, records)| {
            let is_in_backlog = outage.is_some_and(|fault| {
                record.logged_ms >= fault.from_ms - UNWRITTEN_MS
                    && away.from_ms < fault.to_ms + CATCH_UP_MS + self.long.catch_up_ms
            });
            let is_last =
                away.kind != Kind::Partition && record.logged_ms >= away.from_ms - UNWRITTEN_MS;
            let back_ms = away.to_ms + REJOIN_MS;
            let is_covered =
                outage.is_some_and(|fault| fault.from_ms <= away.from_ms && back_ms < fault.to_ms);
            back_ms - away.from_ms > PATIENCE_MS
                && (is_in_backlog || is_last)
                && !is_covered
                && records.contains(&id)
        })
    }

    fn check_missing(
        &self,
        index: usize,
        id: RecordId,
        record: &Record,
        sample: Sample,
        watch: &mut Watch,
    ) {
        let spot = (record.target.instance, record.timestamp_ms);
        let store = &self.stores[index];
        let was_full = |node: Option<usize>, from_ms: Ms| {
            let mut full = self
                .faults
                .iter()
                .filter(|fault| fault.kind == Kind::FullDisk);
            full.any(|fault| {
                fault.node == node
                    && from_ms <= fault.to_ms + 30 * SECOND
                    && record.logged_ms >= fault.from_ms - UNWRITTEN_MS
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
            None if has_slot(store, id, record, sample) => {}
            None if self.has_expired((id, record)) && self.has_twin(id, record, |_| true) => {}
            None if self.is_behind_partition(record)
                && self.has_twin(id, record, |record| record.end == Some(End::DiskLost)) => {}
            None => {
                let limit = self
                    .is_overtaken(index, id, record)
                    .then_some(Limit::Overtaken);
                watch.add(Rule::Refused, spot, limit);
            }
        }
    }
}
