//! Tracks which records of the WAL a stream has yet to take, as lanes.
//!
//! A *lane* is a secondary cursor that selects some or all targets. The *head* is the foremost
//! cursor, and selects all targets. When the head may not take a record, it leaves a lane behind:
//! at a fence until that opens, while the target is held, or when memory is short. A *free* lane
//! waits for nothing. It reads the WAL again, and merges with the head when it gets there.
//!
//! **A record is taken by the rearmost of the lanes that select it.** So each record is taken once,
//! and those of a target in order, however fences overlap.

use super::fences::FenceGate;
use super::watermarks::FRESH_AGE_MS;
use crate::read::source::{LogSource, Next};
use ringscrape_wal::definition::Route;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::collections::BTreeMap;

/// The end position of an unbounded range.
pub(super) const NO_END: Position = Position {
    segment: u64::MAX,
    offset: 0,
};

/// What lanes need to know of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordInfo {
    pub(super) target: u64,
    pub(super) position: Position,
    pub(super) timestamp_ms: i64,
    /// The time of its samples, if it is part of a pushed backlog. Always `None` if built from an
    /// `Outline`.
    pub(super) backlog_ms: Option<i64>,
}

impl RecordInfo {
    pub(super) fn of(entry: &Entry) -> Self {
        Self {
            target: entry.scrape.target.key,
            position: entry.position,
            timestamp_ms: entry.scrape.timestamp_ms,
            backlog_ms: backlog_ms(&entry.scrape),
        }
    }

    pub(super) fn from_outline(outline: &Outline) -> Self {
        Self {
            target: outline.target.key,
            position: outline.position,
            timestamp_ms: outline.timestamp_ms,
            backlog_ms: None,
        }
    }
}

/// The time of a pushed record's newest sample, if that was old when it arrived.
#[inline]
fn backlog_ms(scrape: &Scrape) -> Option<i64> {
    let sides = scrape.sides.as_ref()?;
    let times = || sides.timestamps.iter().map(|side| side.timestamp_ms);
    let is_old = |at_ms: i64| scrape.timestamp_ms.saturating_sub(at_ms) > FRESH_AGE_MS;
    (scrape.route.has(Route::PUSHED) && times().all(is_old)).then(|| times().max())?
}

#[derive(Debug)]
struct Lane {
    /// Each target with the position from which it is selected; `None` for all targets.
    targets: Option<BTreeMap<u64, Position>>,
    next: Position,
    /// About the time of the record at `next`, if known.
    timestamp_ms: Option<i64>,
    /// The fence at which it waits.
    fence: Option<u64>,
}

impl Lane {
    fn selects(&self, record: RecordInfo) -> bool {
        let has = |targets: &BTreeMap<u64, Position>| {
            targets
                .get(&record.target)
                .is_some_and(|from| *from <= record.position)
        };
        self.next <= record.position && self.targets.as_ref().is_none_or(has)
    }

    fn is_empty(&self) -> bool {
        self.targets.as_ref().is_some_and(BTreeMap::is_empty)
    }

    /// Removes a target from the lane, and skips ahead to the first position that another target
    /// needs.
    fn remove_target(&mut self, target: u64) {
        if let Some(targets) = &mut self.targets
            && targets.remove(&target).is_some()
            && targets.values().all(|from| *from > self.next)
            && let Some(next) = targets.values().min()
        {
            self.next = *next;
            self.timestamp_ms = None;
        }
    }
}

/// The lanes behind a stream's head. Usually there are none.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    all: Vec<Lane>,
    /// The lanes of held targets, by their keys. Each stands at its first record.
    held: BTreeMap<u64, RecordInfo>,
}

impl Lanes {
    /// Whether the head takes this record. If a fence holds it back, a lane stays there.
    #[inline]
    pub(super) fn head_takes(&mut self, record: RecordInfo, gate: FenceGate<'_>) -> bool {
        if self.any_selects(record) {
            return false;
        }
        let Some(fence) = gate.blocking_fence(record.target, record.position) else {
            return true;
        };
        match fence.is_for_every_target() {
            true => self.split_all(record.position, Some(record.timestamp_ms), Some(fence.id)),
            false => self.split_target(record, Some(fence.id)),
        }
        false
    }

    /// Whether the free lanes take this record, which is the next one that they come to.
    pub(super) fn free_lanes_take(&mut self, record: RecordInfo, gate: FenceGate<'_>) -> bool {
        let mut selecting = self
            .all
            .iter()
            .filter(|lane| lane.selects(record))
            .peekable();
        if selecting.peek().is_none() || selecting.any(|lane| lane.fence.is_some()) {
            return false;
        }
        let Some(fence) = gate.blocking_fence(record.target, record.position) else {
            return true;
        };
        if fence.is_for_every_target() {
            self.move_to(record.position, Some(record.timestamp_ms));
            let arrived = self
                .free_lanes()
                .filter(|lane| lane.next == record.position);
            arrived.for_each(|lane| lane.fence = Some(fence.id));
        } else {
            self.split_target(record, Some(fence.id));
        }
        false
    }

    /// Whether a selected record has to stay in the WAL because its target is held. If the target
    /// has no held lane yet and `is_held` returns true, such a lane begins at this record.
    #[inline]
    pub(super) fn hold_if_needed(
        &mut self,
        record: RecordInfo,
        is_held: impl FnOnce() -> bool,
    ) -> bool {
        let first = self.held.get(&record.target);
        if first.is_some_and(|first| first.position <= record.position) {
            return true;
        }
        let is_held = is_held();
        if is_held {
            self.held.insert(record.target, record);
            self.free_lanes()
                .for_each(|lane| lane.remove_target(record.target));
            self.all.retain(|lane| !lane.is_empty());
        }
        is_held
    }

    /// Frees the lane of a target that is no longer held.
    pub(super) fn free_target(&mut self, target: u64) {
        if let Some(first) = self.held.remove(&target) {
            self.split_target(first, None);
        }
    }

    /// Whether any lane selects this record.
    pub(super) fn any_selects(&self, record: RecordInfo) -> bool {
        self.all.iter().any(|lane| lane.selects(record))
    }

    /// Leaves the records of all targets from `next` on to a new lane.
    pub(super) fn split_all(&mut self, next: Position, ms: Option<i64>, fence: Option<u64>) {
        self.all.push(Lane {
            targets: None,
            next,
            timestamp_ms: ms,
            fence,
        });
    }

    /// Leaves this record and all later ones of its target to the lane that waits at `fence`, or
    /// else to a free one.
    pub(super) fn split_target(&mut self, record: RecordInfo, fence: Option<u64>) {
        let position = record.position;
        let timestamp_ms = Some(record.timestamp_ms);
        for lane in self.all.iter_mut().filter(|lane| lane.fence == fence) {
            let Some(targets) = &mut lane.targets else {
                continue;
            };
            if position < lane.next {
                // The other targets must not go back with the lane.
                targets
                    .values_mut()
                    .for_each(|from| *from = lane.next.max(*from));
                lane.next = position;
                lane.timestamp_ms = timestamp_ms;
            }
            let from = targets.entry(record.target).or_insert(position);
            *from = position.min(*from);
            return;
        }
        self.all.push(Lane {
            targets: Some([(record.target, position)].into()),
            next: position,
            timestamp_ms,
            fence,
        });
    }

    fn free_lanes(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.all.iter_mut().filter(|lane| lane.fence.is_none())
    }

    /// Moves all free lanes that are at or before `to` up to that position, after the WAL was read
    /// to there.
    pub(super) fn move_to(&mut self, to: Position, timestamp_ms: Option<i64>) {
        for lane in self.free_lanes().filter(|lane| lane.next <= to) {
            lane.next = to;
            lane.timestamp_ms = timestamp_ms.or(lane.timestamp_ms);
        }
    }

    /// Merges the free lanes that have reached the `head` with it.
    pub(super) fn merge(&mut self, head: Position) {
        self.all
            .retain(|lane| lane.fence.is_some() || lane.next < head);
    }

    /// Frees the lanes whose fences have opened.
    pub(super) fn release(&mut self, gate: FenceGate<'_>) {
        for lane in &mut self.all {
            lane.fence
                .take_if(|id| gate.closed_fences().all(|fence| fence.id != *id));
        }
    }

    /// Changes all positions. `change` must keep their order.
    pub(super) fn map_positions(&mut self, change: impl Fn(Position) -> Position) {
        for Lane { targets, next, .. } in &mut self.all {
            let froms = targets.iter_mut().flat_map(BTreeMap::values_mut);
            froms.chain([next]).for_each(|at| *at = change(*at));
        }
        for first in self.held.values_mut() {
            first.position = change(first.position);
        }
    }

    /// The position of the oldest free lane, from which the WAL has to be read again.
    pub(super) fn catch_up_position(&self) -> Option<Position> {
        let free = self.all.iter().filter(|lane| lane.fence.is_none());
        free.map(|lane| lane.next).min()
    }

    /// The position of the oldest lane.
    pub(super) fn oldest(&self) -> Option<Position> {
        let lanes = self.all.iter().map(|lane| lane.next);
        lanes.chain(self.oldest_held()).min()
    }

    pub(super) fn oldest_held(&self) -> Option<Position> {
        self.held.values().map(|first| first.position).min()
    }

    /// The next position of each target in the lanes that wait at fences if `at_fences`, else in
    /// all other lanes. `None` stands for all targets.
    pub(super) fn target_positions(&self, at_fences: bool) -> Vec<(Option<u64>, Position)> {
        let held = self.held.values().filter(|_| !at_fences);
        let mut target_positions =
            Vec::from_iter(held.map(|first| (Some(first.target), first.position)));
        for lane in self
            .all
            .iter()
            .filter(|lane| lane.fence.is_some() == at_fences)
        {
            let place = |(key, from): (&u64, &Position)| (Some(*key), lane.next.max(*from));
            match &lane.targets {
                Some(targets) => target_positions.extend(targets.iter().map(place)),
                None => target_positions.push((None, lane.next)),
            }
        }
        target_positions
    }

    /// The time of the oldest lane that waits at a fence if `at_fences`, else of the oldest free
    /// lane.
    pub(super) fn oldest_ms(&self, at_fences: bool) -> Option<i64> {
        let lanes = self
            .all
            .iter()
            .filter(|lane| lane.fence.is_some() == at_fences);
        lanes.filter_map(|lane| lane.timestamp_ms).min()
    }

    /// Whether the oldest free lane has not read a record yet, so that its time is unknown.
    pub(super) fn has_unknown_time(&self) -> bool {
        let free = self.all.iter().filter(|lane| lane.fence.is_none());
        free.min_by_key(|lane| lane.next)
            .is_some_and(|lane| lane.timestamp_ms.is_none())
    }

    /// Whether a lane selects all targets, so that the head would take nothing.
    pub(super) fn any_selects_all(&self) -> bool {
        self.all.iter().any(|lane| lane.targets.is_none())
    }

    /// Each lane's position and targets; `None` for all targets.
    pub(super) fn each(&self) -> impl Iterator<Item = (Position, Option<Vec<u64>>)> {
        let keys = |lane: &Lane| {
            lane.targets
                .as_ref()
                .map(|all| all.keys().copied().collect())
        };
        self.all.iter().map(move |lane| (lane.next, keys(lane)))
    }

    /// Leaves the records of each target from its position on to a new, free lane.
    pub(super) fn split_targets(&mut self, targets: BTreeMap<u64, Position>) {
        if let Some(next) = targets.values().min().copied() {
            self.all.push(Lane {
                targets: Some(targets),
                next,
                timestamp_ms: None,
                fence: None,
            });
        }
    }

    /// The targets that are in some lane's explicit list.
    pub(super) fn targets(&self) -> impl Iterator<Item = u64> {
        let named = self.all.iter().flat_map(|lane| &lane.targets);
        named.flat_map(|targets| targets.keys().copied())
    }
}

/// The WAL before `end`, for a lane that is not the foremost and so needs a `reader` of its own.
pub(super) struct BoundedSource<'a, S> {
    pub(super) source: &'a mut S,
    pub(super) reader: usize,
    pub(super) end: Position,
}

impl<S: LogSource> LogSource for BoundedSource<'_, S> {
    fn next(&mut self, from: Position) -> Next {
        self.next_by(self.reader, from)
    }

    fn next_by(&mut self, reader: usize, from: Position) -> Next {
        if from >= self.end {
            return Next::End;
        } else if self.source.place_of(from) >= self.end {
            return Next::Skip { next: self.end };
        }
        match self.source.next_by(reader, from) {
            Next::Record(entry) if entry.position < self.end => Next::Record(entry),
            Next::Skip { next } if next < self.end => Next::Skip { next },
            Next::Pending => Next::Pending,
            _ => Next::Skip { next: self.end },
        }
    }

    fn outline(&mut self, _: Option<usize>, from: Position) -> Option<Outline> {
        let is_before = from < self.end && self.source.place_of(from) < self.end;
        let outline = is_before.then(|| self.source.outline(Some(self.reader), from))??;
        (outline.position < self.end).then_some(outline)
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        self.source.read_outlined(outline, is_grouped)
    }

    fn awaits_disk(&self) -> bool {
        self.source.awaits_disk()
    }

    fn close_outlined(&mut self) {
        self.source.close_outlined();
    }

    fn place_of(&self, position: Position) -> Position {
        self.source.place_of(position)
    }
}
