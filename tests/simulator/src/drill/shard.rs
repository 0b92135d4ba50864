//! Models a shard's scrapes and the lifecycle of its targets, after the engine's `shard` crate.
//! A scrape takes no time.

use super::Ms;
use super::books::{Books, Record, RecordId};
use super::limits::Limit;
use super::open_log::OpenLog;
use super::targets::{AUTOMATIC, INTERVAL_MS, Series, Target};
use crate::network::NodeId;
use ringscrape_assignment::{Ending, OwnSlots, Until};
use ringscrape_cluster::Slots;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A target's last scrape, from which the next one learns which series have ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Last {
    pub(super) target: Target,
    pub(super) timestamp_ms: Ms,
    pub(super) series: Series,
}

#[derive(Debug)]
enum Lifecycle {
    Assigned(Option<Until>),
    /// The last scrape is over and has been handed over.
    Leaving,
    /// The series get staleness markers with this timestamp.
    Removed(Ms),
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
}

/// What a shard reads and writes.
pub(super) struct Io<'a> {
    pub(super) node: NodeId,
    pub(super) now_ms: Ms,
    pub(super) are_targets_up: bool,
    pub(super) log: &'a mut OpenLog,
    /// The records in the log's folder.
    pub(super) logged: &'a mut Vec<RecordId>,
    pub(super) books: &'a mut Books,
}

impl Io<'_> {
    fn append(&mut self, target: Target, timestamp_ms: Ms, samples: Series, markers: Series) {
        let id = self.books.add(Record {
            target,
            node: self.node,
            logged_ms: self.now_ms,
            timestamp_ms,
            samples,
            markers,
            end: None,
        });
        self.log.append(id, &self.books.records[id]);
        self.logged.push(id);
    }
}

/// The targets of one process.
#[derive(Debug, Default)]
pub(super) struct Shard {
    entries: Vec<Entry>,
    due_ms: Ms,
    /// Whether scraping waits for a peer's answer after a pause.
    pub(super) is_paused: bool,
    /// The last scrapes from the log of earlier runs and from previous owners, by key.
    inherited: BTreeMap<u64, Last>,
    /// The last scrapes of targets that leave, with their new owners.
    pub(super) outgoing: Vec<(Arc<str>, Last)>,
}

impl Shard {
    fn find(&self, key: u64) -> Option<usize> {
        self.entries.iter().position(|one| one.target.key == key)
    }

    pub(super) fn is_scraped_here(&self, key: u64, now_ms: Ms) -> bool {
        let entry = self.find(key).map(|index| &self.entries[index]);
        entry.is_some_and(|one| {
            one.from_ms <= now_ms && matches!(one.lifecycle, Lifecycle::Assigned(_))
        })
    }

    /// Whether any target's assignment is about to end.
    pub(super) fn has_ending(&self) -> bool {
        let is_ending = |one: &Entry| {
            matches!(
                one.lifecycle,
                Lifecycle::Assigned(Some(_)) | Lifecycle::Leaving
            )
        };
        !self.outgoing.is_empty() || self.entries.iter().any(is_ending)
    }

    /// The numbers of targets whose last scrape succeeded, and failed.
    pub(super) fn up_and_down(&self) -> (u64, u64) {
        let entries = self.entries.iter();
        let kept = entries.filter(|one| !matches!(one.lifecycle, Lifecycle::Removed(_)));
        let scraped = kept.filter_map(|one| one.last);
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

    pub(super) fn assign(&mut self, target: Target, own: OwnSlots, io: &mut Io<'_>) {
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
        };
        if let Some(index) = self.find(target.key) {
            let known = self.entries.swap_remove(index);
            entry.last = known.last;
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
            self.end(index, (series, io.now_ms), io);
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
            self.end(index, (until.series, until.at_ms), io);
        }
    }

    fn end(&mut self, index: usize, (series, at_ms): (Ending, Ms), io: &mut Io<'_>) {
        let entry = &mut self.entries[index];
        if series == Ending::Stale {
            let end_ms = entry.next_ms(io.now_ms);
            entry.lifecycle = Lifecycle::Removed(end_ms);
            entry.due_ms = end_ms + INTERVAL_MS + INTERVAL_MS / 10;
        } else {
            let was_leaving = matches!(entry.lifecycle, Lifecycle::Leaving);
            if let (Ending::HandOverTo(node), false) = (series, was_leaving) {
                let last = entry
                    .last
                    .or_else(|| self.inherited.remove(&entry.target.key));
                self.outgoing.extend(last.map(|last| (node, last)));
            }
            (entry.lifecycle, entry.due_ms) = (Lifecycle::Leaving, at_ms);
            io.log.hurry(io.now_ms);
        }
        self.due_ms = self.due_ms.min(entry.due_ms);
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
                Lifecycle::Leaving => drop(self.entries.swap_remove(index)),
                Lifecycle::Removed(stale_ms) => self.end_series(index, stale_ms, io),
            }
        }
        let times = self.entries.iter().map(|one| one.due_ms);
        self.due_ms = times.min().unwrap_or(Ms::MAX);
    }

    fn scrape(&mut self, index: usize, io: &mut Io<'_>) {
        let entry = &mut self.entries[index];
        let (target, slot_ms) = (entry.target, entry.next_ms(io.now_ms));
        if !matches!(&entry.lifecycle, Lifecycle::Assigned(Some(until)) if until.at_ms <= slot_ms) {
            let number = entry.slots.number_at(slot_ms);
            io.books.count_missed(&target, number - entry.last_slot - 1);
            entry.last_slot = number;
            let is_on_time = io.now_ms - slot_ms <= INTERVAL_MS / 10;
            let timestamp_ms = if is_on_time { slot_ms } else { io.now_ms };
            let series = match io.are_targets_up {
                true => target.exposed(timestamp_ms),
                false => AUTOMATIC,
            };
            let before = entry.last.or_else(|| self.inherited.remove(&target.key));
            let markers = before.map_or(0, |last| last.series & !series);
            io.append(target, timestamp_ms, series, markers);
            entry.last = Some(Last {
                target,
                timestamp_ms,
                series,
            });
        }
        self.schedule(index, io);
    }

    fn end_series(&mut self, index: usize, at_ms: Ms, io: &mut Io<'_>) {
        let entry = self.entries.swap_remove(index);
        // Only the exposed series of an inherited scrape are restored.
        let inherited = self.inherited.remove(&entry.target.key);
        let last = entry
            .last
            .or(inherited.filter(|last| last.series != AUTOMATIC));
        if let Some(last) = last {
            io.append(entry.target, at_ms, 0, last.series);
        } else if inherited.is_some() {
            io.books
                .note_limit(&entry.target, Limit::DownTargetRemoved, at_ms);
        }
    }

    /// Logs staleness markers for a handed-over target that no node continues.
    pub(super) fn end_unclaimed(&mut self, last: &Last, io: &mut Io<'_>) {
        self.inherited.remove(&last.target.key);
        io.append(
            last.target,
            io.now_ms.max(last.timestamp_ms + 1),
            0,
            last.series,
        );
    }

    /// Stops scraping, and logs the markers of removed targets without the usual delay.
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
