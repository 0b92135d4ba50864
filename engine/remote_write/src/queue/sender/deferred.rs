//! Knows which series wait in the log while the rest is sent, and where each goes on.
//!
//! When a batch is *deferred*, only the first record of each target stays in memory, for `retries`.
//! The head of the log leaves out all later samples. Once a series' sample has passed, the log is
//! read again for it, until it has caught up and joins the head.
//!
//! A target waits as a whole until something of it passes. From then on only the series wait that
//! are still being retried. If it moves, its next owner *holds* these until they have been sent.

use crate::compress::request::Compressor;
use crate::queue::Now;
use crate::queue::batch::{Payload, RecordSlice, Series};
use crate::queue::fences::HeldSeries;
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Single series are saved with the cursor. Beyond this number, their targets wait as a whole.
const NAMED_MAX: usize = 65_536;
/// How much a target may fall further behind before nobody waits for it.
const AWAITED_MS: i64 = 20_000;
/// Other nodes are told this many single series. They wait for further targets as a whole.
const TOLD_MAX: usize = 1_024;

/// What the next owners of targets have to wait for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Awaited {
    pub(crate) targets: Vec<u64>,
    /// By target key and label hash.
    pub(crate) series: Vec<(u64, u64)>,
}

/// What a series has in common with one that waited alone until the labels were changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Likeness {
    Nothing,
    AllButName,
    Metric,
    Labels,
}

/// Where some series of a target are in the log.
#[derive(Debug, Clone, Copy)]
struct Place {
    /// All their samples before this position are acknowledged.
    acknowledged: Position,
    /// Those from this position on are only in the log.
    next: Position,
    /// Whether those between the two have failed and wait for a retry, or the series is held.
    has_failed: bool,
    /// About the time of the record at `acknowledged`, if known.
    timestamp_ms: Option<i64>,
}

/// A target with deferred series.
#[derive(Debug, Default)]
struct Target {
    /// Single series, by label hash.
    named: AHashMap<u64, Place>,
    /// The hashes of their metrics' names, and those of their labels without the name.
    metrics: BTreeSet<u64>,
    /// The label hashes of the series that waited alone until the labels were changed.
    former: AHashSet<u64>,
    /// All others, unless they go with the head.
    others: Option<Place>,
    /// The end of the latest record of which the head has left anything out.
    end: Position,
    /// The batches that have been read again for it.
    batch: Option<Range<u64>>,
    has_passed: bool,
    has_failed_alone: bool,
    /// The least that it has been behind since the latest outage.
    lag_ms_min: Option<i64>,
    /// Whether it has fallen further behind, so that nobody waits for it.
    is_left_behind: bool,

    // `sum_up` derives these from the places.
    oldest: Option<Place>,
    resumes_at: Option<Position>,
}

impl Target {
    fn place(&mut self, hash: u64) -> Option<&mut Place> {
        self.named.get_mut(&hash).or(self.others.as_mut())
    }

    fn places(&mut self) -> impl Iterator<Item = &mut Place> {
        self.named.values_mut().chain(&mut self.others)
    }

    /// Lets the series join the head that have caught up.
    fn sum_up(&mut self) {
        let end = self.end;
        if self.batch.is_none() {
            let passed = self.places().filter(|place| !place.has_failed);
            passed.for_each(|place| place.acknowledged = place.next);
            self.others.take_if(|place| place.acknowledged >= end);
            if self.others.is_none() {
                self.named.retain(|_, place| place.acknowledged < end);
            }
        }
        self.oldest = self
            .places()
            .min_by_key(|place| place.acknowledged)
            .copied();
        let passed = self.places().filter(|place| !place.has_failed);
        self.resumes_at = passed.map(|place| place.next).min();
    }
}

/// The deferred series of one stream. Usually there are none.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    targets: BTreeMap<u64, Target>,
    held: Arc<HeldSeries>,
    /// Whether `held` has changed since the places were last compared with it.
    is_held_new: bool,
    /// For some targets, the latest record of which a part has passed.
    pub(super) passed: AHashMap<u64, Position>,
    /// How many samples wait in each segment of the log.
    pub(crate) samples: BTreeMap<u64, u64>,
}

impl Deferred {
    pub(crate) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    pub(super) fn lets_all_pass(&self) -> bool {
        self.is_empty() && self.held.is_empty()
    }

    pub(in crate::queue) fn hold(&mut self, held: &Arc<HeldSeries>) {
        (self.held, self.is_held_new) = (held.clone(), true);
    }

    /// Makes the series of this record wait that are held.
    fn defer_held(&mut self, record: &RecordSlice) {
        let own = self
            .held
            .range((record.target, 0)..=(record.target, u64::MAX));
        let mut own = own.filter(|(_, from)| **from <= record.position).peekable();
        if own.peek().is_none() {
            return;
        }
        let target = self.targets.entry(record.target).or_default();
        if target.others.is_none() {
            for ((_, hash), _) in own {
                target.named.entry(*hash).or_insert(Place {
                    acknowledged: record.position,
                    next: record.position,
                    has_failed: true,
                    timestamp_ms: Some(record.logged_ms),
                });
            }
            (target.end, target.has_passed) = (target.end.max(record.end), true);
            target.sum_up();
        }
    }

    fn named(&self) -> usize {
        self.targets.values().map(|one| one.named.len()).sum()
    }

    /// Takes the samples that have to wait out of a payload from the head.
    pub(super) fn leave_out(
        &mut self,
        payload: Payload,
        compressor: &mut Compressor,
    ) -> Option<Payload> {
        payload.slices.iter().for_each(|one| self.defer_held(one));
        if !payload
            .slices
            .iter()
            .any(|one| self.targets.contains_key(&one.target))
        {
            return Some(payload);
        }
        payload.retain(
            compressor,
            |Series {
                 record,
                 hash,
                 name,
                 unnamed,
                 samples,
                 ..
             }| {
                let Some(target) = self.targets.get_mut(&record.target) else {
                    return true;
                };
                let goes = target
                    .place(*hash)
                    .is_none_or(|place| record.position < place.next);
                if target.named.contains_key(hash) {
                    target.metrics.extend([*name, *unnamed]);
                }
                if !goes {
                    target.end = target.end.max(record.end);
                    *self.samples.entry(record.position.segment).or_default() +=
                        u64::from(*samples);
                }
                goes
            },
        )
    }

    /// Makes the series of a failed batch wait. Returns their first samples, to be retried.
    /// If the batch `is_uneven`, its targets' other series may be ahead, and must not go back.
    pub(super) fn defer(
        &mut self,
        payloads: Vec<Payload>,
        is_uneven: bool,
        compressor: &mut Compressor,
    ) -> Vec<Payload> {
        let series: usize = payloads.iter().map(|one| one.series as usize).sum();
        let is_by_name = is_uneven && self.named() + series <= NAMED_MAX;
        // A pushed record has only some series, so it cannot speak for its target. Half of the
        // names are left to scrapes.
        let are_pushed_by_name = self.named() + series <= NAMED_MAX / 2;
        for Series { record, hash, .. } in payloads.iter().flat_map(Payload::list) {
            let failed = Place {
                acknowledged: record.position,
                next: record.end,
                has_failed: true,
                timestamp_ms: Some(record.logged_ms),
            };
            let target = self.targets.entry(record.target).or_default();
            target.end = target.end.max(record.end);
            match target.place(hash) {
                Some(place) if place.next < failed.next => {}
                _ if is_by_name || record.is_pushed && are_pushed_by_name => {
                    target.named.insert(hash, failed);
                }
                Some(place) => {
                    // Earlier records of its round may still be in other batches.
                    let acknowledged = place.acknowledged.max(record.round).min(record.position);
                    *place = Place {
                        acknowledged,
                        ..failed
                    };
                }
                None => (target.others, target.has_passed) = (Some(failed), false),
            }
        }
        let keys = AHashSet::from_iter(payloads.iter().flat_map(Payload::targets));
        let firsts = Vec::from_iter(
            payloads
                .into_iter()
                .filter_map(|one| self.leave_out(one, compressor)),
        );
        self.change(|key, _| keys.contains(&key));
        firsts
    }

    /// Calls `change` with each target. It returns whether it has changed any of its places.
    fn change(&mut self, mut change: impl FnMut(u64, &mut Target) -> bool) {
        self.targets.retain(|key, target| {
            if change(*key, target) {
                target.sum_up();
            }
            target.oldest.is_some()
        });
    }

    /// Notes these `slices` of a payload that has passed. Unless it `is_divided`, only the first
    /// and the last can be a part of their record. No batch has records before `oldest`.
    pub(super) fn note_passed(
        &mut self,
        slices: &[RecordSlice],
        is_divided: bool,
        oldest: Option<Position>,
    ) {
        if self.passed.len() == self.passed.capacity() {
            self.passed
                .retain(|key, at| Some(*at) >= oldest || self.targets.contains_key(key));
        }
        let step = if is_divided {
            1
        } else {
            slices.len().max(2) - 1
        };
        for slice in slices.iter().step_by(step) {
            self.passed.insert(slice.target, slice.position);
        }
    }

    /// The targets to `release` although no retry has passed: because another part of the retried
    /// record has, or because other series are held now.
    pub(super) fn take_releasable(&mut self) -> Vec<u64> {
        let has_met_hold = self.held.iter().any(|((key, hash), from)| {
            let place = self.targets.get(key).and_then(|one| one.named.get(hash));
            place.is_some_and(|place| !place.has_failed && *from <= place.acknowledged)
        });
        let is_held_new = std::mem::take(&mut self.is_held_new) || has_met_hold;
        let all = self
            .targets
            .iter()
            .filter(|(key, one)| match one.has_passed {
                true => is_held_new,
                false => {
                    self.passed.get(key).copied() >= one.oldest.map(|place| place.acknowledged)
                }
            });
        all.map(|(key, _)| *key).collect()
    }

    /// Notes that retries have passed for some targets, whose `failing` series remain.
    pub(super) fn release(&mut self, failing: &AHashMap<u64, AHashSet<u64>>) {
        let (mut named, held) = (self.named(), self.held.clone());
        self.change(|key, target| {
            let Some(failing) = failing.get(&key) else {
                return false;
            };
            target.has_passed = true;
            for (hash, place) in &mut target.named {
                place.has_failed = failing.contains(hash)
                    || held
                        .get(&(key, *hash))
                        .is_some_and(|from| *from <= place.acknowledged);
            }
            let new = Vec::from_iter(
                failing
                    .iter()
                    .filter(|hash| !target.named.contains_key(hash)),
            );
            if let Some(others) = &mut target.others
                && new.len() <= NAMED_MAX.saturating_sub(named)
            {
                named += new.len();
                target
                    .named
                    .extend(new.into_iter().map(|hash| (*hash, *others)));
                others.has_failed = false;
            }
            true
        });
    }

    /// Notes the end of the batches that were read again and are no longer `active`.
    pub(super) fn end_batches(&mut self, active: &[u64], is_outage: bool, now: Now) {
        self.change(|_, target| {
            let lag_ms = target
                .oldest
                .and_then(|place| Some(now.unix_ms - place.timestamp_ms?));
            if let Some(lag_ms) = lag_ms {
                let least_ms = target
                    .lag_ms_min
                    .filter(|_| !is_outage || target.is_left_behind);
                let least_ms = *target
                    .lag_ms_min
                    .insert(least_ms.unwrap_or(lag_ms).min(lag_ms));
                target.is_left_behind = lag_ms > least_ms + AWAITED_MS;
            }
            target
                .batch
                .take_if(|batch| !active.iter().any(|one| batch.contains(one)))
                .is_some()
        });
    }

    pub(super) fn has_passed(&self, target: u64) -> bool {
        self.targets.get(&target).is_some_and(|one| one.has_passed)
    }

    pub(super) fn has_failed_alone(&self, record: &RecordSlice) -> bool {
        (self.targets.get(&record.target)).is_some_and(|one| one.has_failed_alone)
    }

    pub(super) fn note_failed_alone(&mut self, target: u64) {
        self.targets
            .entry(target)
            .and_modify(|one| one.has_failed_alone = true);
    }

    /// The targets for which to read the log again before `end`, each with its range. Those that
    /// have failed alone go last and apart, and have the second of `batches_max`.
    pub(super) fn to_resume(
        &self,
        end: Position,
        batches_max: [usize; 2],
    ) -> AHashMap<u64, Range<Position>> {
        let of_class = |has_failed_alone: bool| {
            let all = self
                .targets
                .iter()
                .filter(|(_, one)| one.has_failed_alone == has_failed_alone);
            let batches =
                AHashSet::from_iter(all.clone().filter_map(|(_, one)| one.batch.as_ref()));
            let idle = all.filter(|(_, one)| {
                one.batch.is_none() && batches.len() < batches_max[usize::from(has_failed_alone)]
            });
            let ranges =
                idle.filter_map(|(key, one)| Some((*key, one.resumes_at?..one.end.min(end))));
            AHashMap::from_iter(ranges.filter(|(_, range)| !range.is_empty()))
        };
        Some(of_class(false))
            .filter(|all| !all.is_empty())
            .unwrap_or_else(|| of_class(true))
    }

    /// Keeps the samples that were waiting, of a payload that has been read again.
    pub(super) fn pick(
        &mut self,
        payload: Payload,
        compressor: &mut Compressor,
    ) -> Option<Payload> {
        payload.retain(
            compressor,
            |Series {
                 record,
                 hash,
                 samples,
                 ..
             }| {
                let target = self.targets.get_mut(&record.target);
                let is_named = target
                    .as_ref()
                    .is_some_and(|one| one.named.contains_key(hash));
                let held_from = self.held.get(&(record.target, *hash)).filter(|_| is_named);
                let place = target.and_then(|one| one.place(*hash));
                let goes = place
                    .is_some_and(|place| !place.has_failed && place.next <= record.position)
                    && held_from.is_none_or(|from| record.position < *from);
                if goes && let Some(left) = self.samples.get_mut(&record.position.segment) {
                    *left = left.saturating_sub((*samples).into());
                }
                goes
            },
        )
    }

    /// Notes that the log has been read again up to `next`, which has about this time. `batch_of`
    /// says whether that was done for a target, and which batch has its samples if there were any.
    pub(super) fn advance(
        &mut self,
        next: Position,
        timestamp_ms: Option<i64>,
        batch_of: impl Fn(u64) -> Option<Option<Range<u64>>>,
    ) {
        let held = self.held.clone();
        self.change(|key, target| {
            let (Some(batch), next) = (batch_of(key), next.min(target.end)) else {
                return false;
            };
            target.batch = batch;
            let named = target
                .named
                .iter_mut()
                .map(|(hash, place)| (held.get(&(key, *hash)), place));
            for (held_from, place) in
                named.chain(target.others.iter_mut().map(|place| (None, place)))
            {
                let next = held_from.map_or(next, |from| next.min(*from));
                if !place.has_failed && place.next < next {
                    (place.next, place.timestamp_ms) = (next, timestamp_ms.or(place.timestamp_ms));
                }
            }
            true
        });
    }

    /// Changes all positions. `change` must keep their order.
    pub(crate) fn map_positions(&mut self, change: impl Fn(Position) -> Position) {
        self.change(|_, target| {
            let mut marks = target.resumes_at.into_iter().chain([target.end]);
            let has_moved = marks.any(|at| change(at) != at);
            target.end = change(target.end);
            for place in target.places().take_while(|_| has_moved) {
                place.next = change(place.next);
            }
            has_moved
        });
    }

    /// Forgets the samples that waited in the segments before this one, and returns their number.
    pub(super) fn forget_before(&mut self, segment: u64) -> u64 {
        let later = self.samples.split_off(&segment);
        std::mem::replace(&mut self.samples, later).values().sum()
    }

    /// The position of the oldest sample that is not acknowledged.
    pub(crate) fn oldest(&self) -> Option<Position> {
        self.targets
            .values()
            .filter_map(|one| Some(one.oldest?.acknowledged))
            .min()
    }

    pub(crate) fn oldest_ms(&self) -> Option<i64> {
        self.targets
            .values()
            .filter_map(|one| one.oldest?.timestamp_ms)
            .min()
    }

    /// Like `oldest_ms`, for the targets that are worth waiting for.
    pub(crate) fn front_ms(&self) -> Option<i64> {
        let awaited = self.targets.values().filter(|one| !one.is_left_behind);
        awaited.filter_map(|one| one.oldest?.timestamp_ms).min()
    }

    /// Whether some series are being read again.
    pub(crate) fn is_resuming(&self) -> bool {
        self.targets.values().any(|one| one.resumes_at.is_some())
    }

    pub(crate) fn add_to(&self, awaited: &mut Awaited) {
        for (key, one) in &self.targets {
            if one.others.is_some() || awaited.series.len() + one.named.len() > TOLD_MAX {
                awaited.targets.push(*key);
            } else {
                awaited
                    .series
                    .extend(one.named.keys().map(|hash| (*key, *hash)));
            }
        }
    }

    /// Each target and position with its series. An empty list stands for all that are in no other.
    pub(crate) fn saved(&self) -> Vec<(u64, Position, Vec<u64>)> {
        let mut all = Vec::new();
        for (key, target) in &self.targets {
            let mut named = BTreeMap::<Position, Vec<u64>>::new();
            for (hash, place) in &target.named {
                named.entry(place.acknowledged).or_default().push(*hash);
            }
            let others = target.others.map(|place| (place.acknowledged, Vec::new()));
            all.extend(
                named
                    .into_iter()
                    .chain(others)
                    .map(|(at, series)| (*key, at, series)),
            );
        }
        all
    }

    /// The metrics of each target's single series, which outlast most changes of labels.
    pub(crate) fn saved_metrics(&self) -> impl Iterator<Item = (u64, Vec<u64>)> {
        let all = self
            .targets
            .iter()
            .filter(|(_, one)| !one.metrics.is_empty());
        all.map(|(key, one)| (*key, one.metrics.iter().copied().collect()))
    }

    pub(crate) fn restore_metrics(&mut self, key: u64, metrics: &[u64]) {
        self.targets.entry(key).or_default().metrics.extend(metrics);
    }

    /// Like `restore`, for series whose labels may be others now. So their whole target waits.
    pub(crate) fn restore_former(&mut self, key: u64, range: Range<Position>, series: &[u64]) {
        self.targets.entry(key).or_default().former.extend(series);
        self.restore(key, range, &[]);
    }

    pub(super) fn likeness(&self, series: &Series) -> Likeness {
        match self.targets.get(&series.record.target) {
            Some(own) if own.former.contains(&series.hash) => Likeness::Labels,
            Some(own) if !own.former.is_empty() && own.metrics.contains(&series.name) => {
                Likeness::Metric
            }
            Some(own) if !own.former.is_empty() && own.metrics.contains(&series.unnamed) => {
                Likeness::AllButName
            }
            _ => Likeness::Nothing,
        }
    }

    /// The reverse of `saved`, for series that wait in this `range` of the log.
    pub(crate) fn restore(&mut self, key: u64, range: Range<Position>, series: &[u64]) {
        let place = Place {
            acknowledged: range.start,
            next: range.start,
            has_failed: false,
            timestamp_ms: None,
        };
        let target = self.targets.entry(key).or_default();
        target
            .named
            .extend(series.iter().map(|hash| (*hash, place)));
        if series.is_empty() && target.others.is_none_or(|others| place.next < others.next) {
            target.others = Some(place);
        }
        (target.end, target.has_passed) = (range.end, !target.named.is_empty());
        target.lag_ms_min = target.has_passed.then_some(0);
        target.sum_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compress::request::{Compression, Form};
    use crate::encode::wire::{put_bytes, put_label};

    #[test]
    fn a_failed_record_leaves_the_earlier_ones_of_its_round_unacknowledged() {
        let at = |offset| Position::new(1, offset);
        let (mut deferred, mut compressor) = (Deferred::default(), Compressor::new());
        deferred.restore(1, at(9)..at(10), &Vec::from_iter(0..NAMED_MAX as u64));
        deferred.restore(0, at(0)..at(10), &[]);
        deferred.advance(at(2), None, |key| (key == 0).then_some(Some(0..2)));
        let (mut series, mut raw) = (Vec::new(), Vec::new());
        put_label(&mut series, "__name__", "a");
        put_bytes(&mut series, 0x12, &[0x10, 1]);
        put_bytes(&mut raw, 0x0a, &series);
        let second = RecordSlice {
            round: at(0),
            position: at(1),
            end: at(2),
            series: 1,
            is_pushed: true,
            ..RecordSlice::default()
        };
        let body = compressor.compress(&raw, Compression::Snappy);
        let payload = Payload::new(body, Form::v1(Compression::Snappy), vec![second]);
        deferred.defer(vec![payload], false, &mut compressor);
        assert_eq!(deferred.oldest(), Some(at(0)));
    }
}
