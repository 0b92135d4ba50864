//! Tracks unacknowledged batches, which of them may be in flight together, and the low-water mark:
//! the log position before which everything is acknowledged.
//!
//! During a search, targets are *set aside* in batches of their own, where their newer samples
//! queue up without delaying other targets. These batches and those of deferred series are called
//! *apart*; all others are *plain*.
//!
//! Two batches in flight never share a target, except for parts of one round and deferred series.
//! The low-water mark never passes a record of an unfinished batch.

use super::age_probe::Probe;
use super::ids::RequestId;
use crate::compress::request::{Compressor, Form};
use crate::encode::replica::Replica;
use crate::queue::batch::{Payload, RecordSlice, Span};
use crate::queue::evidence::Taken;
use crate::queue::retry::{Backoff, SendResult};
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, VecDeque};

/// What a batch waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// The first payload is due to be sent at this monotonic time.
    Due(u64),
    /// The first payload is in flight as this request.
    InFlight(RequestId),
}

/// What a batch is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// An ordinary batch of samples read from the log.
    Plain,
    /// A separate batch for targets that have refused series, so that they do not delay other
    /// targets. Newer samples of these targets are appended to it.
    Aside,
    /// A batch of deferred series, which are left out of all other batches.
    Deferred,
}

/// A request that is sent to understand a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    /// Does the first payload pass in this form?
    Form(Form),
    /// Does a request without samples pass?
    Empty,
    /// Does the canary pass, with this timestamp?
    Canary(i64),
    /// Does it pass without the labels of any target?
    AnySample,
    /// From which age on does it fail?
    Age(Probe),
    /// Does the receiver work? The canary asks for samples that are far ahead of other queues.
    Try(i64),
}

/// How any of a batch's payloads have failed.
#[derive(Debug, Default, Clone)]
pub(super) struct Failures {
    /// For each status: when it first came, and the number of the next request then.
    pub(super) first: BTreeMap<u16, (u64, u64)>,
    /// The latest two statuses.
    pub(super) latest: [Option<u16>; 2],
}

/// A closed batch whose samples are not all acknowledged or dropped yet.
#[derive(Debug)]
pub(super) struct Batch {
    /// The request bodies still to be sent, in order. Only the first is ever in flight.
    pub(super) payloads: VecDeque<Payload>,
    pub(super) state: State,
    /// The number of failed attempts to send the first payload.
    pub(super) attempt: u32,
    /// How often it has got a 413 at the plain size or below.
    pub(super) halvings: u32,
    pub(super) backoff: Backoff,
    /// When the current pause may end if the receiver recovers.
    pub(super) earliest_retry_ms: Option<u64>,
    pub(super) kind: Kind,
    /// The batch of deferred series from which it has taken some targets.
    pub(super) part_of: Option<u64>,
    /// Whether the search for refused series has narrowed to one target and is bisecting its
    /// series.
    pub(super) is_searched: bool,
    /// Whether the series that it last found refused are all of one kind other than plain floats.
    pub(super) has_one_kind: bool,
    /// The label hashes of the series that were accepted in parts of the latest refused request.
    pub(super) accepted_again: AHashSet<u64>,
    /// Since when the first payload has failed at its present size.
    pub(super) failing_since_ms: Option<u64>,
    pub(super) failures: Failures,
    /// The records of which the receiver has stored later ones, from a request that it refused.
    pub(super) superseded: AHashSet<Position>,
    /// When the first payload first failed, in any size.
    pub(super) stuck_since_ms: Option<u64>,
    /// Whether it has waited because its targets are above their rate.
    pub(super) is_limited: bool,
    /// Whether some series of a target may have got further than others.
    pub(super) is_uneven: bool,
    /// When it was made, and the refused series that have been found in it.
    pub(super) began_ms: u64,
    pub(super) found: AHashSet<u64>,
    /// What the next attempt asks, and the failure that is acted on if it fails too.
    pub(super) question: Option<(Question, SendResult)>,
    /// How often that question has been repeated.
    pub(super) repeats: u32,
    /// The latest attempt's form and duration, and what the receiver had taken when it began.
    pub(super) form: Form,
    pub(super) elapsed_ms: u64,
    pub(super) taken: Taken,
    /// At that time, the latest request that had not failed.
    pub(super) passed_at: Option<u64>,
    /// The form and status of the latest attempt that failed with the first payload.
    pub(super) failure: Option<(Form, Option<u16>)>,
    pub(super) timestamp_ms_oldest: i64,
    pub(super) timestamp_ms_newest: i64,
    targets: Vec<(u64, Span)>,
}

impl Batch {
    /// Creates a batch that is due at once, with an empty `targets` list. `timestamps_ms` are its
    /// oldest and newest timestamps.
    pub(super) fn new(
        kind: Kind,
        payloads: VecDeque<Payload>,
        backoff: Backoff,
        timestamps_ms: (i64, i64),
        now_ms: u64,
    ) -> Self {
        Self {
            payloads,
            state: State::Due(now_ms),
            attempt: 0,
            halvings: 0,
            backoff,
            earliest_retry_ms: None,
            kind,
            part_of: None,
            is_searched: false,
            has_one_kind: false,
            accepted_again: AHashSet::new(),
            failing_since_ms: None,
            failures: Failures::default(),
            superseded: AHashSet::new(),
            stuck_since_ms: None,
            is_uneven: kind == Kind::Aside,
            began_ms: now_ms,
            found: AHashSet::new(),
            question: None,
            is_limited: false,
            repeats: 0,
            form: Form::default(),
            elapsed_ms: 0,
            taken: Taken::default(),
            passed_at: None,
            failure: None,
            timestamp_ms_oldest: timestamps_ms.0,
            timestamp_ms_newest: timestamps_ms.1,
            targets: Vec::new(),
        }
    }

    pub(super) fn deferred(payloads: VecDeque<Payload>, backoff: Backoff, now_ms: u64) -> Self {
        let slices = payloads.iter().flat_map(|payload| &payload.slices);
        let newest_ms = slices.map(|slice| slice.timestamp_ms).max().unwrap_or(0);
        let timestamps_ms = (payloads[0].logged_ms(), newest_ms);
        Self::new(Kind::Deferred, payloads, backoff, timestamps_ms, now_ms)
    }

    /// The log position of the batch's oldest record.
    pub(super) fn first(&self) -> Position {
        let first = self
            .payloads
            .iter()
            .filter_map(|payload| payload.first)
            .min();
        first.unwrap_or(Position::new(u64::MAX, 0))
    }

    /// Resets the retry state for a new first payload.
    pub(super) fn begin_payload(&mut self) {
        (self.attempt, self.failing_since_ms, self.failure) = (0, None, None);
        (self.halvings, self.stuck_since_ms) = (0, None);
        self.backoff.reset();
    }

    pub(super) fn targets(&self) -> Vec<u64> {
        self.targets.iter().map(|(key, _)| *key).collect()
    }

    /// For each target, the log position of its newest record that the receiver may already have
    /// stored. Only the payloads after the batch's first one are considered.
    pub(super) fn latest_sent_behind(&self) -> AHashMap<u64, Position> {
        let behind = self.payloads.iter().skip(1);
        let sent = behind.filter(|payload| payload.may_have_arrived);
        let mut latest = AHashMap::new();
        for slice in sent.flat_map(|payload| &payload.slices) {
            let position = latest.entry(slice.target).or_insert(slice.position);
            *position = slice.position.max(*position);
        }
        latest
    }

    fn holds_before(&self, later: &RecordSlice) -> bool {
        let mut slices = self.payloads.iter().flat_map(|payload| &payload.slices);
        slices.any(|slice| slice.target == later.target && slice.round < later.round)
    }
}

/// A batch that has just been closed.
#[derive(Debug)]
pub(crate) struct Closed {
    pub(crate) targets: Vec<(u64, Span)>,
    /// The replicas of those targets that have any.
    pub(crate) replicas: AHashMap<u64, Replica>,
    /// The log position after the last record.
    pub(crate) end: Position,
    /// The oldest and the newest timestamp.
    pub(crate) timestamps_ms: (i64, i64),
}

/// The unfinished batches of a queue, in order of creation.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// Batches by sequence number, `None` once finished. The front slot is always unfinished.
    slots: VecDeque<Option<Batch>>,
    /// Sequence number of the front slot.
    front: u64,
    /// The sequence numbers of unfinished batches, in ascending order.
    active: Vec<u64>,
    /// For each target in an unfinished batch: the number of unfinished batches that contain it,
    /// and the rounds of its first and last record in them.
    targets: AHashMap<u64, (u32, Span)>,
    /// Targets that have a separate batch because of refused series, each with the sequence number
    /// of the batch that has its latest samples.
    aside: AHashMap<u64, u64>,
    /// The number of unfinished batches that are apart.
    apart: usize,
    /// Whether the batch being filled was found to share a target with an unfinished batch, and so
    /// must wait. Cached until a batch finishes or a target is moved to a separate batch.
    blocked: bool,
}

impl Window {
    /// Whether the target's samples go into a separate batch because of refused series.
    pub(super) fn is_aside(&self, target: u64) -> bool {
        !self.aside.is_empty() && self.aside.contains_key(&target)
    }

    pub(super) fn has(&self, target: u64) -> bool {
        self.targets.contains_key(&target)
    }

    pub(super) fn has_aside(&self) -> bool {
        !self.aside.is_empty()
    }

    /// Whether the target has a separate batch, in which even the newest samples have been refused.
    pub(super) fn has_only_refused(&self, target: u64) -> bool {
        let newest = self
            .aside
            .get(&target)
            .and_then(|at| self.get(*at).payloads.back());
        newest.is_some_and(|payload| payload.history.is_refused())
    }

    /// The sequence numbers of unfinished batches, oldest first.
    pub(super) fn active(&self) -> &[u64] {
        &self.active
    }

    /// The number of unfinished batches that are apart.
    pub(super) fn apart(&self) -> usize {
        self.apart
    }

    /// The number of batches that are waiting for a response.
    pub(super) fn in_flight(&self) -> u32 {
        let states = self.active.iter().map(|sequence| self.get(*sequence).state);
        let waiting = states.filter(|state| matches!(state, State::InFlight(_)));
        waiting.count() as u32
    }

    pub(super) fn get(&self, sequence: u64) -> &Batch {
        let slot = &self.slots[(sequence - self.front) as usize];
        slot.as_ref().expect("BUG: a finished batch was accessed")
    }

    pub(super) fn get_mut(&mut self, sequence: u64) -> &mut Batch {
        let slot = &mut self.slots[(sequence - self.front) as usize];
        slot.as_mut().expect("BUG: a finished batch was accessed")
    }

    /// The sequence number of the batch that is waiting for the response to request `id`.
    pub(super) fn find(&self, id: RequestId) -> Option<u64> {
        let waits = |sequence: &u64| self.get(*sequence).state == State::InFlight(id);
        self.active.iter().copied().find(waits)
    }

    /// The compressed size of all batches that are apart.
    pub(super) fn bytes_apart(&self) -> usize {
        if self.apart == 0 {
            return 0;
        }
        let batches = self.active.iter().map(|sequence| self.get(*sequence));
        let apart = batches.filter(|batch| batch.kind != Kind::Plain);
        let payloads = apart.flat_map(|batch| &batch.payloads);
        payloads.map(|payload| payload.body.len()).sum()
    }

    /// Compressed bytes of all batches.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let batches = self.active.iter().map(|sequence| self.get(*sequence));
        let payloads = batches.flat_map(|batch| &batch.payloads);
        payloads.map(|payload| payload.body.len()).sum()
    }

    /// Whether the open batch must wait because one of its `targets` is in an unfinished batch.
    /// Targets that have a separate batch because of refused series do not count.
    pub(super) fn conflicts(&mut self, targets: &AHashMap<u64, Span>) -> bool {
        self.blocked = self.blocked || targets.iter().any(|(key, span)| self.blocks(*key, *span));
        self.blocked
    }

    /// Whether a batch with these records of a target must wait.
    pub(super) fn blocks(&self, target: u64, span: Span) -> bool {
        let there = self.targets.get(&target);
        there.is_some_and(|(_, there)| !there.may_overlap(span))
            && !self.aside.contains_key(&target)
    }

    /// Whether a batch that is aside must wait to send its first payload.
    pub(super) fn is_ahead(&self, sequence: u64) -> bool {
        let first = self.get(sequence).payloads.front();
        first.is_some_and(|payload| self.has_older(sequence, payload))
    }

    /// Whether another batch has older samples of the targets in a `payload` of this one.
    pub(super) fn has_older(&self, sequence: u64, payload: &Payload) -> bool {
        let is_shared = |slice: &&RecordSlice| {
            let there = self.targets.get(&slice.target);
            there.is_some_and(|(batches, _)| *batches > 1)
        };
        let is_held = |slice: &RecordSlice| {
            let others = self.active.iter().filter(|other| **other != sequence);
            others
                .map(|other| self.get(*other))
                .any(|other| other.kind != Kind::Deferred && other.holds_before(slice))
        };
        self.get(sequence).kind == Kind::Aside
            && payload.slices.iter().filter(is_shared).any(is_held)
    }

    /// Adds an unfinished batch, and returns its sequence number.
    pub(super) fn push(
        &mut self,
        closed: Closed,
        payloads: VecDeque<Payload>,
        backoff: Backoff,
        now_ms: u64,
    ) -> u64 {
        let (targets, timestamps_ms) = (closed.targets, closed.timestamps_ms);
        for (key, span) in &targets {
            let entry = self.targets.entry(*key).or_insert((0, *span));
            debug_assert!(entry.0 == 0 || entry.1.may_overlap(*span));
            entry.0 += 1;
        }
        let batch = Batch::new(Kind::Plain, payloads, backoff, timestamps_ms, now_ms);
        self.add(Batch { targets, ..batch })
    }

    /// Adds a batch without updating `self.targets`, and returns its sequence number.
    pub(super) fn add(&mut self, batch: Batch) -> u64 {
        let sequence = self.front + self.slots.len() as u64;
        self.apart += usize::from(batch.kind != Kind::Plain);
        self.active.push(sequence);
        self.slots.push_back(Some(batch));
        sequence
    }

    /// Moves the samples of these targets from batch `sequence` to a new, separate batch for
    /// targets with refused series, and returns the new batch's sequence number. The old batch is
    /// removed if that leaves it empty.
    pub(super) fn set_aside(
        &mut self,
        sequence: u64,
        targets: &[u64],
        compressor: &mut Compressor,
        now_ms: u64,
    ) -> u64 {
        let wanted: AHashSet<u64> = targets.iter().copied().collect();
        let from = self.get_mut(sequence);
        let payloads = take_targets(&mut from.payloads, &wanted, compressor);
        let (own, others) = std::mem::take(&mut from.targets)
            .into_iter()
            .partition(|(key, _)| wanted.contains(key));
        from.targets = others;
        from.begin_payload();
        let timestamps_ms = (from.timestamp_ms_oldest, from.timestamp_ms_newest);
        let batch = Batch {
            targets: own,
            ..Batch::new(Kind::Aside, payloads, from.backoff, timestamps_ms, now_ms)
        };
        let is_empty = from.payloads.is_empty();
        let aside = self.add(batch);
        for key in targets {
            self.aside.insert(*key, aside);
        }
        self.blocked = false;
        if is_empty {
            self.finish(sequence);
        }
        aside
    }

    /// Moves some targets of a batch of deferred series to another such batch.
    pub(super) fn divide_deferred(
        &mut self,
        sequence: u64,
        targets: &[u64],
        compressor: &mut Compressor,
        now_ms: u64,
    ) {
        let (wanted, from) = (targets.iter().copied().collect(), self.get_mut(sequence));
        let payloads = take_targets(&mut from.payloads, &wanted, compressor);
        from.begin_payload();
        let batch = Batch {
            part_of: from.part_of.or(Some(sequence)),
            is_uneven: from.is_uneven,
            ..Batch::deferred(payloads, from.backoff, now_ms)
        };
        self.add(batch);
    }

    /// Moves a batch's first payload to one of its own, if the next can then be in flight too.
    /// Otherwise a large target whose requests were divided might never catch up.
    pub(super) fn fork(&mut self, sequence: u64, now_ms: u64) -> Option<u64> {
        let from = self.get_mut(sequence);
        let first = &from.payloads[0];
        // Only a batch that is aside can wait for the other when it comes to later records.
        let beside = match from.kind {
            Kind::Aside => 2,
            Kind::Plain => usize::MAX,
            _ => return None,
        };
        if from.payloads.len() == 1
            || from
                .payloads
                .iter()
                .take(beside)
                .any(|one| one.overtakes(first))
            || from.payloads.iter().any(|one| first.overtakes(one))
        {
            return None;
        }
        let keys = AHashSet::from_iter(first.targets());
        let timestamps_ms = (from.timestamp_ms_oldest, from.timestamp_ms_newest);
        let payloads = from.payloads.drain(..1).collect();
        let batch = Batch {
            targets: Vec::from_iter(
                from.targets
                    .iter()
                    .filter(|(key, _)| keys.contains(key))
                    .copied(),
            ),
            failures: from.failures.clone(),
            is_uneven: from.is_uneven,
            began_ms: from.began_ms,
            found: from.found.clone(),
            ..Batch::new(from.kind, payloads, from.backoff, timestamps_ms, now_ms)
        };
        for (key, _) in &batch.targets {
            self.targets
                .entry(*key)
                .and_modify(|(batches, _)| *batches += 1);
        }
        Some(self.add(batch))
    }

    /// Gives a batch the later samples of its only target, if they wait in another one.
    pub(super) fn rejoin(&mut self, sequence: u64) {
        let own = self.get(sequence);
        if let ([(key, _)], Kind::Aside) = (&own.targets[..], own.kind)
            && let Some(&later) = self.aside.get(key).filter(|at| **at != sequence)
            && let other = self.get(later)
            && other.targets.len() == 1
            && matches!(other.state, State::Due(_))
            && own
                .payloads
                .iter()
                .flat_map(|one| &one.slices)
                .all(|one| one.position < other.first())
        {
            self.aside.insert(*key, sequence);
            let other = self.get_mut(later);
            let (payloads, newest_ms) = (
                std::mem::take(&mut other.payloads),
                other.timestamp_ms_newest,
            );
            let own = self.get_mut(sequence);
            own.payloads.extend(payloads);
            own.timestamp_ms_newest = own.timestamp_ms_newest.max(newest_ms);
            self.finish(later);
        }
    }

    /// For each target that has a separate batch because of refused series, moves its samples from
    /// the batch being closed into that separate batch.
    pub(super) fn pass_on(
        &mut self,
        closed: &mut Closed,
        payloads: &mut VecDeque<Payload>,
        compressor: &mut Compressor,
    ) {
        let mut groups: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (key, _) in &closed.targets {
            if let Some(sequence) = self.aside.get(key) {
                groups.entry(*sequence).or_default().push(*key);
            }
        }
        if groups.is_empty() {
            return;
        }
        let wanted: AHashSet<u64> = groups.values().flatten().copied().collect();
        let own = take_targets(payloads, &wanted, compressor);
        closed.targets.retain(|(key, _)| !wanted.contains(key));
        let groups: Vec<(u64, Vec<u64>)> = groups.into_iter().collect();
        let (_, newest_ms) = closed.timestamps_ms;
        for (sequence, _) in &groups {
            let newest = &mut self.get_mut(*sequence).timestamp_ms_newest;
            *newest = (*newest).max(newest_ms);
        }
        self.distribute(own, &groups, compressor);
    }

    /// Gives each batch in `groups` the samples of its targets. Splitting `groups` in half at each
    /// step means that a sample is recompressed only a logarithmic number of times.
    fn distribute(
        &mut self,
        mut payloads: VecDeque<Payload>,
        groups: &[(u64, Vec<u64>)],
        compressor: &mut Compressor,
    ) {
        if let [(sequence, _)] = groups {
            self.get_mut(*sequence).payloads.extend(payloads);
        } else {
            let (first, second) = groups.split_at(groups.len() / 2);
            let wanted = first.iter().flat_map(|(_, keys)| keys).copied().collect();
            let own = take_targets(&mut payloads, &wanted, compressor);
            self.distribute(own, first, compressor);
            self.distribute(payloads, second, compressor);
        }
    }

    /// Removes an empty batch, which lets the acknowledged position in the log advance.
    pub(super) fn finish(&mut self, sequence: u64) {
        let slot = &mut self.slots[(sequence - self.front) as usize];
        let batch = slot.take().expect("BUG: a batch was finished twice");
        self.apart -= usize::from(batch.kind != Kind::Plain);
        self.active.retain(|active| *active != sequence);
        for (key, _) in batch.targets {
            if let Some(entry) = self.targets.get_mut(&key) {
                entry.0 -= 1;
                if entry.0 == 0 {
                    self.targets.remove(&key);
                }
            }
            if self.aside.get(&key) == Some(&sequence) {
                self.aside.remove(&key);
                // The target may still have another separate (`Aside`) batch, which holds a
                // different part of the same round. Its newer samples then go there.
                if self.targets.contains_key(&key)
                    && let Some(other) = self.aside_with(key)
                {
                    self.aside.insert(key, other);
                }
            }
        }
        self.blocked = false;
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.front += 1;
        }
    }

    fn aside_with(&self, key: u64) -> Option<u64> {
        let has = |sequence: &u64| {
            let batch = self.get(*sequence);
            batch.kind == Kind::Aside && batch.targets.iter().any(|(own, _)| *own == key)
        };
        self.active.iter().copied().rev().find(has)
    }
}

/// Removes the samples of the `wanted` targets from `payloads` and returns them as new payloads.
fn take_targets(
    payloads: &mut VecDeque<Payload>,
    wanted: &AHashSet<u64>,
    compressor: &mut Compressor,
) -> VecDeque<Payload> {
    let mut taken = VecDeque::new();
    for payload in std::mem::take(payloads) {
        let [own, other] = payload.split_slices(compressor, |one| wanted.contains(&one.target));
        taken.extend(own);
        payloads.extend(other);
    }
    taken
}
