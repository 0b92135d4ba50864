//! Models a shard's scrapes and the lifecycle of its targets, after the engine's `shard` crate.
//! A scrape takes no time.

use super::Ms;
use super::books::{Books, Record, RecordId};
use super::open_wal::OpenWal;
use super::targets::{AUTOMATIC, INTERVAL_MS, Series, Target};
use crate::network::NodeId;
use ringscrape_assignment::{Ending, OwnSlots, Until};
use ringscrape_cluster::Slots;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A target's last scrape, from which the next one learns which series have ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Last {
    pub(super) target: Target,
    pub(super) timestamp_ms: Ms,
    pub(super) series: Series,
    /// An index into `Books::handovers`.
    pub(super) snapshots: Option<usize>,
}

#[derive(Debug)]
enum Lifecycle {
    Assigned(Option<Until>),
    /// The last scrape is over.
    Leaving(Departure),
    /// The series get staleness markers with this timestamp.
    Removed(Ms),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Departure {
    HandedOver,
    /// Its handover has not reached the next owner.
    Failed,
    /// Its assignment runs out, and no node has the next.
    Unowned,
    Withdrawn,
}

#[derive(Debug)]
struct Entry {
    target: Target,
    slots: Slots,
    /// The number of the last slot that was scraped or skipped.
    last_slot: i64,
    from_ms: Ms,
    lifecycle: Lifecycle,
    due_ms: Ms,
    /// The last scrape by this process.
    last: Option<Last>,
    /// As in `Record`.
    succeeded_ms: Option<Ms>,
    continues: bool,
    is_new: bool,
}

/// What a shard reads and writes.
pub(super) struct Io<'a> {
    pub(super) node: NodeId,
    pub(super) now_ms: Ms,
    pub(super) are_targets_up: bool,
    pub(super) wal: &'a mut OpenWal,
    /// The records in the WAL's folder.
    pub(super) logged: &'a mut Vec<RecordId>,
    pub(super) books: &'a mut Books,
}

impl Io<'_> {
    /// A record that has only staleness markers.
    fn markers(&self, target: Target, timestamp_ms: Ms, markers: Series) -> Record {
        Record {
            target,
            node: self.node,
            logged_ms: self.now_ms,
            timestamp_ms,
            samples: 0,
            markers,
            succeeded_ms: None,
            continues: true,
            is_new: false,
            end: None,
        }
    }

    /// Gives aggregation the snapshots of a handover.
    fn receive(&mut self, last: &Last, is_assigned: bool) {
        if let Some(handover) = last.snapshots.map(|index| &self.books.handovers[index]) {
            self.wal.tell(last.target.key, |intake, wal| {
                intake.receive_handover(handover, is_assigned, wal, self.now_ms)
            });
        }
    }

    fn note_removal(&mut self, key: u64, end_ms: Ms) {
        self.wal.tell(key, |intake, wal| {
            intake.remove((key, end_ms, false), wal, self.now_ms)
        });
    }

    fn forget(&mut self, key: u64) {
        self.wal
            .tell(key, |intake, wal| intake.forget(key, wal, self.now_ms));
    }

    fn append(&mut self, record: Record) {
        let id = self.books.add(record);
        self.wal.append(id, &self.books.records[id]);
        self.logged.push(id);
    }
}

/// The targets of one process.
#[derive(Debug, Default)]
pub(super) struct Shard {
    entries: Vec<Entry>,
    due_ms: Ms,
    /// Whether scraping waits for a peer's response after a pause.
    pub(super) is_paused: bool,
    /// The last scrapes from the WAL of earlier runs and from previous owners, by key.
    inherited: BTreeMap<u64, Last>,
    /// The last scrapes that were handed over, with their targets' next slots, by key.
    sent: BTreeMap<u64, (Last, Ms)>,
    /// The next slots of the targets that were removed after their handovers, by key.
    unmarked: BTreeMap<u64, Ms>,
    /// The last scrapes of targets that leave, until they have their snapshots.
    unfinished: Vec<(Arc<str>, Last)>,
    /// Those that have them, with their new owners.
    pub(super) outgoing: Vec<(Arc<str>, Arc<Scrape>)>,
}

impl Shard {
    fn find(&self, key: u64) -> Option<usize> {
        self.entries
            .iter()
            .position(|entry| entry.target.key == key)
    }

    pub(super) fn is_scraped_here(&self, key: u64, now_ms: Ms) -> bool {
        let entry = self.find(key).map(|index| &self.entries[index]);
        entry.is_some_and(|entry| {
            entry.from_ms <= now_ms && matches!(entry.lifecycle, Lifecycle::Assigned(_))
        })
    }

    /// Whether any target's assignment is about to end.
    pub(super) fn has_ending(&self) -> bool {
        let is_ending = |entry: &Entry| {
            matches!(
                entry.lifecycle,
                Lifecycle::Assigned(Some(_)) | Lifecycle::Leaving(_)
            )
        };
        !self.outgoing.is_empty()
            || !self.unfinished.is_empty()
            || self.entries.iter().any(is_ending)
    }

    /// The numbers of targets whose last scrape succeeded, and failed.
    pub(super) fn up_and_down(&self) -> (u64, u64) {
        let entries = self.entries.iter();
        let kept = entries.filter(|entry| !matches!(entry.lifecycle, Lifecycle::Removed(_)));
        let scraped = kept.filter_map(|entry| entry.last);
        scraped.fold((0, 0), |(up, down), last| match last.series {
            AUTOMATIC => (up, down + 1),
            _ => (up + 1, down),
        })
    }

    /// Keeps a last scrape for the target's first scrape here, unless that is over.
    pub(super) fn inherit(&mut self, last: Last) {
        let index = self.find(last.target.key);
        if index.is_none_or(|index| self.entries[index].last.is_none()) {
            let known = self.inherited.entry(last.target.key).or_insert(last);
            if known.timestamp_ms <= last.timestamp_ms {
                *known = last;
            }
        }
    }

    /// Takes a last scrape from a target's previous owner.
    pub(super) fn receive(&mut self, last: Last, io: &mut Io<'_>) {
        let entry = self
            .find(last.target.key)
            .map(|index| &mut self.entries[index]);
        let entry = entry.filter(|entry| !matches!(entry.lifecycle, Lifecycle::Leaving(_)));
        io.receive(&last, entry.is_some());
        if let Some(entry) = entry {
            entry.continues |= last.snapshots.is_some();
            if let Lifecycle::Removed(end_ms) = entry.lifecycle {
                io.note_removal(entry.target.key, end_ms);
            }
        }
        self.inherit(last);
    }

    /// Lets the handovers go that have got their snapshots.
    pub(super) fn finish_handovers(&mut self, io: &mut Io<'_>) {
        for scrape in io.wal.take_handovers(io.now_ms) {
            let is_its = |(_, last): &(_, Last)| last.target.key == scrape.target.key;
            if let Some(index) = self.unfinished.iter().position(is_its) {
                self.outgoing
                    .push((self.unfinished.remove(index).0, scrape));
            }
        }
    }

    fn hand_over(&mut self, (node, last): (Arc<str>, Last), until_ms: Ms, io: &mut Io<'_>) {
        let slots = last.target.slots();
        let next_ms = slots.time_ms(slots.number_from(until_ms));
        let sent = Last {
            snapshots: None,
            ..last
        };
        self.sent.insert(last.target.key, (sent, next_ms));
        io.books
            .handed
            .insert((last.target.key, last.timestamp_ms), sent);
        let record = Record {
            samples: AUTOMATIC,
            ..io.markers(last.target, last.timestamp_ms, 0)
        };
        let passed = last
            .snapshots
            .map(|index| io.books.handovers[index].clone());
        let scrape = passed.unwrap_or_else(|| io.wal.scrapes.of(0, &record).into());
        if io.wal.aggregation.is_none() {
            return self.outgoing.push((node, scrape));
        }
        let times = (until_ms, next_ms);
        let to = node.clone();
        io.wal.tell(last.target.key, |intake, wal| {
            intake.hand_over((to, scrape), times, wal, io.now_ms)
        });
        self.unfinished.push((node, last));
    }

    pub(super) fn assign(
        &mut self,
        target: Target,
        (own, is_new): (OwnSlots, bool),
        io: &mut Io<'_>,
    ) {
        self.unmarked.remove(&target.key);
        if let Some((last, next_ms)) = self.sent.remove(&target.key)
            && own.from_ms.max(io.now_ms) <= next_ms
            && self.find(target.key).is_none()
        {
            self.inherited.entry(target.key).or_insert(last);
        }
        let assigned = (target.key, own.from_ms, is_new);
        let handover = self.inherited.get(&target.key);
        io.wal.tell(target.key, |intake, wal| {
            intake.assign(assigned, wal, io.now_ms)
        });
        let slots = target.slots();
        let before = |at_ms| slots.number_from(at_ms) - 1;
        let mut entry = Entry {
            target,
            slots,
            last_slot: before(own.from_ms),
            from_ms: own.from_ms,
            lifecycle: Lifecycle::Assigned(own.until),
            due_ms: 0,
            last: None,
            succeeded_ms: None,
            // A handover that has gone on to a node that then crashed is outdated.
            continues: handover.is_some_and(|last| last.snapshots.is_some()) && !own.after_crash,
            is_new: is_new && handover.is_none(),
        };
        if let Some(index) = self.find(target.key) {
            let known = self.entries.swap_remove(index);
            entry.last = known.last;
            entry.succeeded_ms = known.succeeded_ms;
            entry.continues = entry.continues || known.continues;
            entry.is_new = known.is_new;
            if !own.after_crash {
                let used = match known.from_ms > io.now_ms.max(own.from_ms) {
                    true => known.last.map(|last| slots.number_at(last.timestamp_ms)),
                    false => Some(known.last_slot),
                };
                entry.last_slot = entry.last_slot.max(used.unwrap_or(i64::MIN));
                if matches!(known.lifecycle, Lifecycle::Removed(_)) {
                    entry.last_slot = entry.last_slot.max(before(io.now_ms));
                }
            }
        }
        self.entries.push(entry);
        self.schedule(self.entries.len() - 1, io);
    }

    pub(super) fn remove(&mut self, key: u64, series: Ending, io: &mut Io<'_>) {
        if let Some(index) = self.find(key) {
            if series == Ending::ContinuedElsewhere {
                io.wal.tell(key, |intake, wal| {
                    intake.withdraw((key, INTERVAL_MS), wal, io.now_ms)
                });
            }
            self.end(index, series, io.now_ms, Departure::Withdrawn, io);
        }
    }

    /// Sets the time of the target's next scrape, or ends its assignment if it has none left.
    fn schedule(&mut self, index: usize, io: &mut Io<'_>) {
        let entry = &mut self.entries[index];
        entry.due_ms = entry.next_ms(io.now_ms);
        self.due_ms = self.due_ms.min(entry.due_ms);
        if let Lifecycle::Assigned(until) = &mut entry.lifecycle
            && let Some(until) = until.take_if(|until| until.at_ms <= entry.due_ms)
        {
            let closed = entry.slots.number_from(until.at_ms) - 1;
            io.books
                .count_missed(&entry.target, closed - entry.last_slot);
            entry.last_slot = entry.last_slot.max(closed);
            self.end(index, until.series, until.at_ms, Departure::Unowned, io);
        }
    }

    fn end(
        &mut self,
        index: usize,
        series: Ending,
        at_ms: Ms,
        mut departure: Departure,
        io: &mut Io<'_>,
    ) {
        let entry = &mut self.entries[index];
        let mut leaving = None;
        let mut ends_elsewhere = false;
        if matches!(entry.lifecycle, Lifecycle::Leaving(Departure::HandedOver)) {
            io.wal.tell(entry.target.key, |intake, _| {
                ends_elsewhere = intake.has_rules()
            });
        }
        if series == Ending::Stale && ends_elsewhere {
            self.unmarked
                .insert(entry.target.key, entry.next_ms(io.now_ms));
        }
        if series == Ending::Stale && !ends_elsewhere {
            let end_ms = entry.next_ms(io.now_ms);
            entry.lifecycle = Lifecycle::Removed(end_ms);
            entry.due_ms = end_ms + entry.target.interval_ms * 11 / 10;
            io.note_removal(entry.target.key, end_ms);
        } else {
            let was_leaving = matches!(entry.lifecycle, Lifecycle::Leaving(_));
            if let (Ending::HandOverTo(node), false) = (series, was_leaving) {
                let last = entry
                    .last
                    .or_else(|| self.inherited.remove(&entry.target.key));
                leaving = last.map(|last| (node, last));
                departure = Departure::HandedOver;
            }
            entry.lifecycle = Lifecycle::Leaving(departure);
            entry.due_ms = at_ms;
            io.wal.hurry(io.now_ms);
        }
        self.due_ms = self.due_ms.min(entry.due_ms);
        leaving
            .into_iter()
            .for_each(|target| self.hand_over(target, at_ms, io));
    }

    pub(super) fn is_due(&self, now_ms: Ms) -> bool {
        self.due_ms <= now_ms
    }

    /// Scrapes the targets that are due, and drops those that are gone.
    pub(super) fn advance(&mut self, io: &mut Io<'_>) {
        for index in (0..self.entries.len()).rev() {
            match self.entries[index].lifecycle {
                _ if self.entries[index].due_ms > io.now_ms => {}
                Lifecycle::Assigned(_) if self.is_paused => {}
                Lifecycle::Assigned(_) => self.scrape(index, io),
                Lifecycle::Leaving(departure) => {
                    let key = self.entries.swap_remove(index).target.key;
                    if departure == Departure::Unowned {
                        io.wal.tell(key, |intake, wal| {
                            intake.note_unowned((key, INTERVAL_MS), wal, io.now_ms)
                        });
                    }
                    io.forget(key);
                }
                Lifecycle::Removed(stale_ms) => self.end_series(index, stale_ms, io),
            }
        }
        let times = self.entries.iter().map(|entry| entry.due_ms);
        self.due_ms = times.min().unwrap_or(Ms::MAX);
    }

    fn scrape(&mut self, index: usize, io: &mut Io<'_>) {
        let entry = &mut self.entries[index];
        let target = entry.target;
        let slot_ms = entry.next_ms(io.now_ms);
        let until = match &entry.lifecycle {
            Lifecycle::Assigned(until) => until.as_ref(),
            _ => None,
        };
        let number = entry.slots.number_at(slot_ms);
        let is_own = until.is_none_or(|until| slot_ms < until.at_ms);
        let is_too_late = |until: &Until| until.is_too_late(slot_ms, target.interval_ms, io.now_ms);
        if is_own && until.is_some_and(is_too_late) {
            io.books.count_missed(&target, number - entry.last_slot);
            entry.last_slot = number;
        } else if is_own {
            io.books.count_missed(&target, number - entry.last_slot - 1);
            entry.last_slot = number;
            let is_on_time = io.now_ms - slot_ms <= target.interval_ms / 10;
            let timestamp_ms = if is_on_time { slot_ms } else { io.now_ms };
            let series = match io.are_targets_up {
                true => target.exposed(timestamp_ms),
                false => AUTOMATIC,
            };
            let before = entry.last.or_else(|| self.inherited.remove(&target.key));
            let markers = before.map_or(0, |last| last.series & !series);
            io.append(Record {
                samples: series,
                succeeded_ms: entry.succeeded_ms,
                continues: std::mem::replace(&mut entry.continues, true),
                is_new: entry.is_new,
                ..io.markers(target, timestamp_ms, markers)
            });
            entry.succeeded_ms = io
                .are_targets_up
                .then_some(timestamp_ms)
                .or(entry.succeeded_ms);
            entry.last = Some(Last {
                target,
                timestamp_ms,
                series,
                snapshots: None,
            });
        }
        self.schedule(index, io);
    }

    fn end_series(&mut self, index: usize, at_ms: Ms, io: &mut Io<'_>) {
        let entry = self.entries.swap_remove(index);
        let inherited = self.inherited.remove(&entry.target.key);
        if let Some(last) = entry.last.or(inherited) {
            io.append(io.markers(entry.target, at_ms, last.series));
        }
        io.forget(entry.target.key);
    }

    /// Writes staleness markers for a handed-over target that no node continues.
    pub(super) fn end_unclaimed(&mut self, last: &Last, io: &mut Io<'_>) {
        self.inherited.remove(&last.target.key);
        io.append(io.markers(
            last.target,
            io.now_ms.max(last.timestamp_ms + 1),
            last.series,
        ));
        io.forget(last.target.key);
    }

    /// Takes back the duty to end the series of a target whose handover has failed.
    pub(super) fn fail_handover(&mut self, last: &Last, io: &mut Io<'_>) {
        if let Some(next_ms) = self.unmarked.remove(&last.target.key) {
            let at_ms = io.now_ms.min(next_ms - 1).max(last.timestamp_ms + 1);
            io.append(io.markers(last.target, at_ms, last.series));
        } else if let Some(index) = self.find(last.target.key)
            && let Lifecycle::Leaving(own @ Departure::HandedOver) =
                &mut self.entries[index].lifecycle
        {
            *own = Departure::Failed;
        }
    }

    /// Stops scraping, and writes the markers of removed targets without the usual delay.
    pub(super) fn stop(&mut self, io: &mut Io<'_>) {
        for index in (0..self.entries.len()).rev() {
            let entry = &self.entries[index];
            if let Lifecycle::Removed(at_ms) = entry.lifecycle {
                let earliest_ms = entry.last.map_or(Ms::MIN, |last| last.timestamp_ms + 1);
                self.end_series(index, at_ms.min(io.now_ms).max(earliest_ms), io);
            }
        }
        self.entries.clear();
    }
}

impl Entry {
    /// The slot after the last one used, or the current slot if that is later.
    fn next_ms(&self, now_ms: Ms) -> Ms {
        let number = self.slots.number_at(now_ms).max(self.last_slot + 1);
        self.slots.time_ms(number)
    }
}
