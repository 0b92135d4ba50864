//! Tracks targets that leave or arrive, and transfers the state of their inputs between nodes.
//!
//! The previous owner counts a target in the intervals that end by a time that it states in the
//! snapshot, and the new owner counts it in all later ones. Each sample counts on the node that
//! scraped it.

use super::{Collector, SCRAPE_DELAY_MS_MAX};
use crate::baseline::Baseline;
use crate::inputs::{Flags, NO_GROUP, SavedInput, increase};
use crate::plan::GroupKey;
use crate::record::{LastValues, Note};
use crate::sources::Source;
use crate::wanted_target::{WantReason, WantedTarget};
use crate::{labels, round_up};
use ahash::AHashMap;
use ringscrape_wal::definition::Target;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// A handover is ignored if it is used this long after its target's next slot, because other nodes
/// may have counted the target since.
const SNAPSHOT_AGE_MS_MAX: i64 = 30_000;
/// The upper bound for times and durations in a snapshot, so that adding a few of them cannot
/// overflow.
const TIME_MS_MAX: i64 = 1 << 50;

/// One rule's state of one target, on its way to another node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StateSnapshot {
    pub(crate) source: Source,
    /// The groups of the inputs. In a snapshot, `Input::group` is an index into this list.
    pub(crate) groups: Vec<GroupKey>,
    pub(crate) inputs: Vec<SavedInput>,
}

impl StateSnapshot {
    /// Decodes the valid snapshots of a `Note::Arrived`, each with its `Rule::snapshot_id`.
    pub(crate) fn decode_all(bytes: &[u8]) -> Vec<(u64, Self)> {
        let mut all: Vec<(u64, Self)> = postcard::from_bytes(bytes).unwrap_or_default();
        all.retain(|(_, snapshot)| snapshot.is_valid());
        all
    }

    /// Notes that the node that forwards this snapshot counts the intervals that end by `at_ms`.
    /// Forwarding does not keep a snapshot from becoming outdated.
    pub(crate) fn mark_forwarded(&mut self, at_ms: i64) {
        if at_ms <= self.source.last_ms + self.source.interval_ms + SNAPSHOT_AGE_MS_MAX {
            self.source.from_ms = self.source.from_ms.max(at_ms);
        }
    }

    /// Whether the snapshot's times and group indexes are within their bounds.
    pub(crate) fn is_valid(&self) -> bool {
        let source = &self.source;
        let of_source = [
            source.interval_ms,
            source.last_ms,
            source.down_ms,
            source.from_ms,
        ];
        let opening_ms = source.opening.as_ref().map(|(at_ms, _)| *at_ms);
        let of_inputs = self.inputs.iter().flat_map(|saved| {
            let span = saved.span.unwrap_or_default();
            [saved.input.at_ms, span.from_ms, span.to_ms]
        });
        let others = [
            opening_ms,
            source.taken_ms,
            source.left_ms,
            source.dropped_ms,
        ]
        .into_iter()
        .flatten();
        let mut times = of_source.into_iter().chain(others).chain(of_inputs);
        let mut groups = self.inputs.iter().map(|saved| saved.input.group);
        times.all(|ms| (0..TIME_MS_MAX).contains(&ms))
            && groups.all(|group| group == NO_GROUP || (group as usize) < self.groups.len())
    }

    /// Builds a *promise*: a placeholder for a snapshot that this node is itself still waiting for.
    /// `last_ms` is this node's last scrape of the target. Promises are the only snapshots in which
    /// `dropped_ms` is set.
    pub(crate) fn promise(want: WantedTarget, last_ms: i64) -> Self {
        let source = Source {
            key: want.key,
            last_ms,
            from_ms: want.at_ms - 1,
            lacks_past: true,
            taken_ms: Some(last_ms),
            dropped_ms: Some(want.at_ms),
            ..Source::default()
        };
        Self {
            source,
            ..Self::default()
        }
    }

    /// If this snapshot is only a promise, returns the inquiry entry that requests the real one.
    pub(crate) fn promised_target(&self) -> Option<WantedTarget> {
        let at_ms = self.source.dropped_ms?;
        let key = self.source.key;
        Some(WantedTarget {
            at_ms,
            key,
            reason: WantReason::Promised,
        })
    }

    /// Converts the values that the old release `f3ba5ddf` has handed over for the target `key`,
    /// whose next scrape is at `at_ms`. The old node counts the target in `sum` until then.
    fn from_last_values(key: u64, last: &LastValues, at_ms: i64) -> Self {
        let new = |id: &u64, value: f64, sampled_ms: i64| {
            SavedInput::new(id.wrapping_add(key), value, sampled_ms, NO_GROUP)
        };
        let last_ms = at_ms.saturating_sub(1);
        let floats = last.floats.iter().map(|(id, (value, sampled_ms))| {
            let mut saved = new(id, *value, *sampled_ms);
            saved.input.at_ms = last_ms.min(*sampled_ms);
            saved
        });
        let floats = Vec::from_iter(floats);
        let known_ms = floats
            .iter()
            .map(|saved| saved.input.at_ms)
            .max()
            .unwrap_or(0);
        let histograms = last.histograms.iter().map(|(id, bytes)| SavedInput {
            histogram: Some(bytes.clone()),
            ..new(id, f64::NAN, known_ms)
        });
        let source = Source {
            key,
            last_ms: known_ms,
            from_ms: last_ms,
            baseline: Baseline::Unstated,
            has_relative_ids: true,
            ..Source::default()
        };
        Self {
            source,
            groups: Vec::new(),
            inputs: histograms.chain(floats).collect(),
        }
    }
}

impl Collector {
    /// Applies a note about the target `key` that was written at `at_ms`.
    pub(crate) fn apply_note(&mut self, key: u64, note: &Note, at_ms: i64) {
        let known = self
            .sources
            .latest_of(key)
            .map(|number| &self.sources[number]);
        match (note, known) {
            // Ignore the handover of a target that was kept over a restart of all nodes. Another
            // node may be scraping it already, and whichever node scrapes it first asks for its
            // state.
            (Note::Left { .. }, Some(source)) if self.is_kept_over_restart(source) => return,
            // A cancelled assignment in this run does not discard the state that was kept from the
            // previous run.
            (Note::Dropped, Some(source))
                if !source.is_of_this_run
                    && !self.process.is_replaying
                    && self.is_kept_over_restart(source) =>
            {
                return;
            }
            (
                &Note::Unowned {
                    interval_ms,
                    baseline: Baseline::Under(settings),
                },
                None,
            ) if self.needs.counters || self.needs.sum => {
                self.sources.add(Source {
                    interval_ms,
                    dropped_ms: Some(at_ms),
                    is_expected: true,
                    is_of_this_run: !self.process.is_replaying,
                    ..self.empty_snapshot(key, Some(settings)).source
                });
            }
            _ => {}
        }
        // Skip a source that other nodes may have continued since: its state is outdated, and must
        // not be handed over.
        let is_current = |number: &u32| {
            *note == Note::Stays || self.continues_source(&self.sources[*number], at_ms)
        };
        let source = self
            .sources
            .latest_of(key)
            .filter(is_current)
            .map(|number| &mut self.sources[number]);
        match (note, source) {
            (Note::HandedOver(last), _) if last.rules.contains(&self.rule.fingerprint) => {
                let snapshot = StateSnapshot::from_last_values(key, last, at_ms);
                if snapshot.is_valid() {
                    self.import(snapshot, at_ms);
                }
            }
            (Note::Replica, _) => _ = self.replicas.insert(key),
            (Note::Left { at_ms }, Some(source)) if source.last_ms < *at_ms => {
                source.left_ms = Some(at_ms - 1);
                source.dropped_ms = None;
            }
            (Note::Dropped, Some(source)) if source.removed.is_some() => {}
            (Note::Dropped, Some(source)) if source.is_expected => {
                source.left_ms.get_or_insert(at_ms);
            }
            // A target that arrived without inputs has no last scrape from which to derive the time
            // of the drop.
            (Note::Unowned { interval_ms, .. }, Some(source)) if source.last_ms == 0 => {
                source.interval_ms = *interval_ms;
                source.dropped_ms.get_or_insert(at_ms);
            }
            (Note::Dropped | Note::Unowned { .. }, Some(source)) => {
                // A node that was paused learns late that it has lost the target.
                let dropped_ms = at_ms.min(source.last_ms + source.interval_ms);
                source.dropped_ms.get_or_insert(dropped_ms);
                // Peers have already taken the target over, so this node is not its last owner if
                // all nodes stop now.
                if let Some(takeovers) = &self.process.takeovers
                    && takeovers.bootstrapped_ms > at_ms
                    && at_ms - dropped_ms > takeovers.takeover_delay_ms
                    && *note == Note::Dropped
                {
                    source.left_ms = Some(dropped_ms + takeovers.takeover_delay_ms);
                }
            }
            (Note::Removed { at_ms, ends_all }, Some(source)) => {
                source.removed = Some((*at_ms, *ends_all));
            }
            (Note::Stays, Some(source)) => {
                source.left_ms = None;
                source.removed = None;
            }
            _ => {}
        }
    }

    /// The latest time until which any target that was handed over still counts on this node.
    pub(crate) fn left_ms(&self) -> Option<i64> {
        self.sources
            .iter()
            .filter_map(|(_, source)| source.left_ms)
            .max()
    }

    /// The groups for which a departed node may have had results, each with its longest scrape
    /// interval. Such a group has several targets, or a target that arrived without a handover or
    /// within the period `lately`. Staleness markers for any other group would create series that
    /// never existed.
    pub(crate) fn groups_of_absent_node(
        &self,
        lately: RangeInclusive<i64>,
    ) -> Vec<(GroupKey, i64)> {
        let mut groups = vec![(None, false, 0); self.plans.groups.len()];
        for input in self
            .inputs
            .slots()
            .map(|slot| &self.inputs.list[slot as usize])
        {
            if let Some((key, is_wanted, interval_ms)) = groups.get_mut(input.group as usize) {
                let source = &self.sources[input.source];
                let is_shared = *key.get_or_insert(source.key) != source.key;
                *is_wanted |=
                    is_shared || source.taken_ms.is_some() || lately.contains(&source.from_ms);
                *interval_ms = source.interval_ms.max(*interval_ms);
            }
        }
        let wanted = (0..)
            .zip(groups)
            .filter(|(_, (_, is_wanted, _))| *is_wanted);
        Vec::from_iter(wanted.map(|(group, (.., ms))| (self.plans.groups.key(group), ms)))
    }

    /// Builds a snapshot for each target in `End::leaving`, by key.
    pub(crate) fn export(
        &mut self,
        leaving: &[(u64, Option<u64>)],
    ) -> AHashMap<u64, StateSnapshot> {
        // State from an earlier period of ownership is outdated, because other nodes have had the
        // target since.
        let is_recent = |key: &u64| {
            let source = self
                .sources
                .latest_of(*key)
                .map(|number| &self.sources[number]);
            let until_ms = source.and_then(|source| {
                Some(source.left_ms? + source.interval_ms + SCRAPE_DELAY_MS_MAX)
            });
            until_ms >= Some(self.process.now_ms)
        };
        let keys = Vec::from_iter(leaving.iter().map(|(key, _)| *key).filter(is_recent));
        let mut snapshots = self.export_inputs(keys.into_iter());
        for (key, settings) in leaving {
            snapshots
                .entry(*key)
                .or_insert_with(|| self.empty_snapshot(*key, *settings));
        }
        snapshots
    }

    /// Builds the snapshot of a target that has no current inputs here. `settings` is the hash
    /// under which a scrape has succeeded, in which case every later input is new. Without it, the
    /// inputs may have been lost with an earlier run.
    pub(crate) fn empty_snapshot(&self, key: u64, settings: Option<u64>) -> StateSnapshot {
        let now_ms = self.process.now_ms;
        let settings = settings.filter(|_| self.sources.latest_of(key).is_none());
        let source = Source {
            key,
            from_ms: now_ms,
            baseline: settings.map_or(Baseline::Unknown, Baseline::Under),
            lacks_past: settings.is_none(),
            taken_ms: settings.is_none().then_some(now_ms),
            ..Source::default()
        };
        StateSnapshot {
            source,
            ..StateSnapshot::default()
        }
    }

    /// Makes a snapshot for each of these targets that has left, by key.
    pub(crate) fn export_inputs(
        &mut self,
        keys: impl Iterator<Item = u64>,
    ) -> AHashMap<u64, StateSnapshot> {
        let mut snapshots = AHashMap::<u32, (StateSnapshot, AHashMap<u32, u32>)>::new();
        let mut is_wanted = vec![false; self.sources.capacity()];
        for number in keys.filter_map(|key| self.sources.latest_of(key)) {
            let current = &self.sources[number];
            let Some(left_ms) = current.left_ms else {
                continue;
            };
            let source = Source {
                from_ms: left_ms.max(current.from_ms),
                left_ms: None,
                dropped_ms: None,
                removed: None,
                baseline: current.baseline.if_settings_known(),
                // Clear what serialisation would skip, because a snapshot may return to this node
                // without being serialised.
                plan: None,
                slots: Box::default(),
                ..current.clone()
            };
            let snapshot = StateSnapshot {
                source,
                ..StateSnapshot::default()
            };
            snapshots.insert(number, (snapshot, AHashMap::new()));
            is_wanted[number as usize] = true;
        }
        let is_leaving = |slot: &u32| is_wanted[self.inputs.list[*slot as usize].source as usize];
        let slots = self.inputs.slots().take_while(|_| !snapshots.is_empty());
        for slot in Vec::from_iter(slots.filter(is_leaving)) {
            self.count_held_value(slot);
            let mut saved = self.inputs.save(slot);
            if self.sources[saved.input.source].removed.is_some() {
                saved.flags.set(Flags::LIVE, false);
            }
            let (snapshot, indexes) = snapshots.entry(saved.input.source).or_default();
            let group = saved.input.group;
            if group != NO_GROUP {
                saved.input.group = *indexes.entry(group).or_insert_with(|| {
                    snapshot.groups.push(self.plans.groups.key(group));
                    snapshot.groups.len() as u32 - 1
                });
            }
            snapshot.inputs.push(saved);
        }
        let snapshots = snapshots.into_iter().map(|(_, (snapshot, _))| snapshot);
        snapshots
            .map(|snapshot| (snapshot.source.key, snapshot))
            .collect()
    }

    /// Adds the state from a valid snapshot that arrived at `at_ms`, unless the snapshot is
    /// outdated or says less than this node knows.
    pub(crate) fn import(&mut self, mut snapshot: StateSnapshot, at_ms: i64) {
        let from_ms = snapshot.source.from_ms;
        let last_ms = snapshot.source.last_ms;
        snapshot.source.dropped_ms = None;
        if at_ms > from_ms + snapshot.source.interval_ms + SNAPSHOT_AGE_MS_MAX {
            return;
        }
        if let Some(number) = self.sources.latest_of(snapshot.source.key) {
            let known = &self.sources[number];
            if snapshot.source.has_no_state() && !known.has_no_state() {
                return;
            }
            if known.last_ms > last_ms {
                return self.import_late(number, snapshot);
            }
            let is_copy = known.last_ms == last_ms && known.is_expected && known.left_ms.is_none();
            let is_next = |(first_ms, _): &mut (i64, _)| {
                let is_handed_over = known.left_ms.is_some() && known.dropped_ms.is_none();
                let is_unfinished = self.owned_elsewhere_ms(known).is_some() && !is_handed_over;
                is_unfinished
                    && known.last_ms < *first_ms
                    && !self.is_scraped_elsewhere(known, *first_ms)
            };
            for (id, first) in snapshot
                .source
                .opening
                .take_if(is_next)
                .into_iter()
                .flat_map(|(_, values)| values)
            {
                if let Some(slot) = self.inputs.find(id, |input| input.source == number) {
                    self.count_held_value(slot);
                    self.add_missed_increase(slot, self.inputs.list[slot as usize].value, first);
                }
            }
            if self.sources[number].last_ms < last_ms {
                self.release_kept_target(snapshot.source.key, None);
            }
            let known = &mut self.sources[number];
            let left_ms = if is_copy { known.from_ms } else { from_ms };
            snapshot.source.from_ms = from_ms.max(known.from_ms);
            known.left_ms = Some(
                known
                    .left_ms
                    .map_or(left_ms, |known_ms| known_ms.min(left_ms)),
            );
        }
        snapshot.source.is_of_this_run = !self.process.is_replaying;
        snapshot.source.is_expected = true;
        self.intervals
            .get_or_add(self.interval_end_for(from_ms + 1));
        self.add_snapshot(snapshot);
    }

    /// Adds a snapshot's source, and restores each of its inputs unless this node has a newer
    /// sample of it.
    fn add_snapshot(&mut self, snapshot: StateSnapshot) {
        let groups = Vec::from_iter(
            snapshot
                .groups
                .iter()
                .map(|key| self.plans.groups.number_of(key)),
        );
        let from_ms = snapshot.source.from_ms;
        let has_relative_ids = snapshot.source.has_relative_ids;
        let number = self.sources.add(snapshot.source);
        let mut slots = Vec::new();
        let mut guess = 0;
        for mut saved in snapshot.inputs {
            // A held value whose period has ended was already counted by a node that forwarded the
            // target.
            let at_ms = saved.input.at_ms;
            let period_ms = self.needs.dedup_ms;
            let is_over =
                at_ms <= self.closed_ms || period_ms > 0 && round_up(at_ms, period_ms) <= from_ms;
            if is_over && saved.flags.has(Flags::HELD_FOR_DEDUP) {
                saved.flags.set(Flags::HELD_FOR_DEDUP, false);
                let input = saved.input;
                let before = saved.counted.take().unwrap_or(f64::NAN);
                if let Some(span) = &mut saved.span {
                    let number = round_up(input.at_ms, self.interval_ms) / self.interval_ms;
                    let time_ms = saved.time_ms.unwrap_or(input.at_ms);
                    span.add(increase(before, input.value), time_ms, number as u32);
                }
            }
            let group = *groups.get(saved.input.group as usize).unwrap_or(&NO_GROUP);
            let slot = self
                .inputs
                .find_or_add(saved.input.id, group, number, guess);
            guess = slot + 1;
            self.inputs.resize_columns(self.needs);
            if self.inputs.list[slot as usize].at_ms <= saved.input.at_ms {
                self.settle_until(slot, from_ms);
                self.inputs.restore(slot, saved, number, self.needs);
                slots.extend(has_relative_ids.then_some(slot));
            }
        }
        self.sources[number].slots = slots.into();
    }

    /// Uses a snapshot that arrived after its target's first scrape here, to add the increases
    /// between the two nodes' scrapes.
    fn import_late(&mut self, number: u32, snapshot: StateSnapshot) {
        let source = &mut self.sources[number];
        let is_next = |(first_ms, _): &mut (i64, _)| snapshot.source.last_ms < *first_ms;
        if source.left_ms.is_some() || snapshot.source.has_relative_ids {
            return;
        }
        let opening = source.opening.take_if(is_next);
        if opening.is_none() && !source.lacks_past {
            return;
        }
        source.lacks_past = false;
        source.sum_from_ms = snapshot.source.sum_from_ms;
        source.taken_ms = snapshot.source.taken_ms;
        if source.baseline == Baseline::Unknown {
            source.baseline = snapshot.source.baseline;
        }
        let firsts =
            AHashMap::<u64, f64>::from_iter(opening.into_iter().flat_map(|(_, values)| values));
        for mut saved in snapshot.inputs {
            let Some(key) = snapshot.groups.get(saved.input.group as usize) else {
                continue;
            };
            let id = saved.input.id;
            let group = self.plans.groups.number_of(key);
            let slot = self.inputs.find_or_add(id, group, number, 0);
            if let Some(first) = firsts.get(&id) {
                self.add_missed_increase(slot, saved.counted.unwrap_or(saved.input.value), *first);
            } else if self.inputs.list[slot as usize].at_ms == 0 {
                saved.flags.set(Flags::LIVE, false);
                self.inputs.restore(slot, saved, number, self.needs);
            }
        }
        self.inputs.resize_columns(self.needs);
    }

    /// Adds the increase between one node's last value of an input and another node's first.
    fn add_missed_increase(&mut self, slot: u32, last: f64, first: f64) {
        let group = self.inputs.list[slot as usize].group;
        if !last.is_nan() && !first.is_nan() && group != NO_GROUP {
            let cell = self
                .intervals
                .get_or_add(self.interval_end_for(self.process.now_ms))
                .cell(group);
            cell.increase += increase(last, first);
        }
    }

    /// Converts the input ids of a source with `Source::has_relative_ids` to the usual ones, now
    /// that the target's labels are known.
    pub(super) fn convert_relative_ids(&mut self, number: u32, target: &Target) {
        let source = &mut self.sources[number];
        if !std::mem::take(&mut source.has_relative_ids) {
            return;
        }
        let offset = labels::hash_target_labels(target).wrapping_sub(source.key);
        let slots = std::mem::take(&mut source.slots);
        let all = Vec::from_iter(slots.iter().map(|slot| self.inputs.save(*slot)));
        self.inputs.remove(&slots);
        for saved in all {
            let id = saved.input.id.wrapping_add(offset);
            let group = saved.input.group;
            let known = self.inputs.find(id, |_| true);
            let slot = known.unwrap_or_else(|| self.inputs.find_or_add(id, group, number, 0));
            if self.inputs.list[slot as usize].at_ms <= saved.input.at_ms {
                self.inputs.restore(slot, saved, number, self.needs);
            }
        }
    }
}
