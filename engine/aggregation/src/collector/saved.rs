//! Converts a collector to and from its part of a checkpoint.

use super::Collector;
use crate::baseline::TargetSettings;
use crate::inputs::{Flags, NO_GROUP, SavedInput};
use crate::intervals::Interval;
use crate::plan::GroupKey;
use crate::sources::Source;
use ahash::AHashMap;
use serde::{Deserialize, Serialize};

/// The error for a checkpoint that cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is damaged, or of another version")]
pub struct DamagedCheckpoint;

/// The stored form of a collector. The inputs are streamed separately, because they are too many to
/// copy at once.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedCollector<S = Source, I = Interval, T = TargetSettings> {
    pub(crate) began_ms: i64,
    pub(crate) closed_ms: i64,
    /// The keys of second or later replicas. Only checkpoints of the old release `f3ba5ddf` have
    /// them; newer WAL records state whether they come from a replica.
    #[serde(skip)]
    pub(crate) replicas: Vec<u64>,
    pub(crate) settings: T,
    pub(crate) groups: Vec<Option<GroupKey>>,
    pub(crate) sources: Vec<(u32, S)>,
    pub(crate) intervals: Vec<I>,
}

impl Collector {
    pub(crate) fn save(
        &self,
    ) -> (
        SavedCollector<&Source, &Interval, &TargetSettings>,
        impl Iterator<Item = SavedInput>,
    ) {
        let saved = SavedCollector {
            began_ms: self.began_ms,
            closed_ms: self.closed_ms,
            replicas: Vec::new(),
            settings: &self.settings,
            groups: self.plans.groups.keys().to_vec(),
            sources: self.sources.iter().collect(),
            intervals: self.intervals.all().iter().collect(),
        };
        let needs = self.needs;
        let is_needed = move |slot: &u32| {
            needs.sum
                || needs.counters
                || needs.rate_windows
                || needs.has_running_totals
                || self.inputs.flags[*slot as usize].has(Flags::HELD_FOR_DEDUP)
        };
        let inputs = self.inputs.slots().filter(is_needed);
        (saved, inputs.map(|slot| self.inputs.save(slot)))
    }

    /// Restores a saved state into a newly created collector.
    ///
    /// # Errors
    /// The saved parts are inconsistent. The collector must not be used then.
    pub(crate) fn restore(
        &mut self,
        saved: SavedCollector,
        inputs: impl Iterator<Item = Result<SavedInput, DamagedCheckpoint>>,
    ) -> Result<(), DamagedCheckpoint> {
        self.began_ms = saved.began_ms;
        self.closed_ms = saved.closed_ms;
        self.is_idle = saved.closed_ms == 0;
        self.replicas = saved.replicas.into_iter().collect();
        self.settings = saved.settings;
        let mut number = |key: &GroupKey| self.plans.groups.number_of(key);
        let groups = Vec::from_iter(saved.groups.iter().map(|key| key.as_ref().map(&mut number)));
        let group_of = |old: u32| match old {
            NO_GROUP => Ok(NO_GROUP),
            _ => groups
                .get(old as usize)
                .copied()
                .flatten()
                .ok_or(DamagedCheckpoint),
        };
        let sources = saved.sources.into_iter();
        let sources = AHashMap::<u32, u32>::from_iter(
            sources.map(|(old, source)| (old, self.sources.add(source))),
        );
        for interval in saved.intervals {
            let open = self
                .intervals
                .get_or_add(interval.end_ms.max(self.closed_ms + self.interval_ms));
            for (old, cell) in interval.cells {
                let group = Some(group_of(old)?).filter(|group| *group != NO_GROUP);
                open.cell(group.ok_or(DamagedCheckpoint)?).merge(cell);
            }
        }
        let mut relative = AHashMap::<u32, Vec<u32>>::new();
        for saved in inputs {
            let saved = saved?;
            let source = *sources.get(&saved.input.source).ok_or(DamagedCheckpoint)?;
            let slot =
                self.inputs
                    .find_or_add(saved.input.id, group_of(saved.input.group)?, source, 0);
            self.inputs.restore(slot, saved, source, self.needs);
            if self.sources[source].has_relative_ids {
                relative.entry(source).or_default().push(slot);
            }
        }
        for (source, slots) in relative {
            self.sources[source].slots = slots.into();
        }
        Ok(())
    }
}
