//! Writes a collector's part of a checkpoint, and continues from one.

use super::{Baseline, Collector, Conditions};
use crate::Damaged;
use crate::inputs::NO_GROUP;
use crate::target::Tracked;
use ahash::AHashMap;
use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Serialize, Deserialize)]
struct Saved<T> {
    /// The position of the first record of a later interval, and how far the log had been read.
    positions: [(u64, u32); 2],
    closed_ms: i64,
    baseline: Baseline,
    conditions: Conditions,
    labels: Vec<Option<Arc<[u8]>>>,
    /// The lists that targets share, each once.
    ids: Vec<Arc<[u64]>>,
    groups: Vec<Arc<[u32]>>,
    /// For all inputs of all targets in turn, the numbers of their `ids` and `groups`.
    lists: Vec<(usize, usize)>,
    targets: Vec<(u64, T)>,
}

/// Numbers shared lists.
struct Shared<T>(Vec<Arc<[T]>>, AHashMap<*const T, usize>);

impl<T> Shared<T> {
    fn number(&mut self, list: &Arc<[T]>) -> usize {
        *self.1.entry(list.as_ptr()).or_insert_with(|| {
            self.0.push(list.clone());
            self.0.len() - 1
        })
    }
}

impl Collector {
    pub(super) fn save(&self, resume: Position) -> Vec<u8> {
        let targets = Vec::from_iter(self.targets.iter().map(|(key, own)| (*key, own)));
        let mut ids = Shared(Vec::new(), AHashMap::new());
        let mut groups = Shared(Vec::new(), AHashMap::new());
        let inputs = || targets.iter().flat_map(|(_, own)| own.all_inputs());
        let lists = inputs().map(|one| (ids.number(&one.ids), groups.number(&one.groups)));
        let lists = lists.collect();
        let bytes = inputs().map(|one| 64 + 8 * one.values.len() + 16 * one.spans.len());
        let out = Vec::with_capacity(bytes.sum::<usize>() + (64 << 10));
        let saved = Saved {
            positions: [resume, self.read].map(|at| (at.segment, at.offset)),
            closed_ms: self.closed_ms,
            baseline: self.baseline,
            conditions: self.conditions,
            labels: self.plans.groups.labels().to_vec(),
            ids: ids.0,
            groups: groups.0,
            lists,
            targets,
        };
        postcard::to_extend(&saved, out).expect("BUG: a collector's state cannot be encoded")
    }

    /// Continues a collector that was just made, at the first position of this run, from the parts
    /// of a checkpoint. `shard` is its number among `shard_count`; `is_here` tells its targets by
    /// key. With another number of shards, the logs are new and nothing is read again.
    ///
    /// # Errors
    /// A part is damaged. The collector must not be used.
    pub fn restore(
        &mut self,
        parts: &[Vec<u8>],
        (shard, shard_count): (usize, usize),
        is_here: &dyn Fn(u64) -> bool,
        now_ms: i64,
    ) -> Result<(), Damaged> {
        let (conditions, run_start) = (self.conditions, self.read);
        let is_same = parts.len() == shard_count;
        let mut has_targets = false;
        for (_, part) in (0..).zip(parts).filter(|(at, _)| !is_same || *at == shard) {
            let saved: Saved<Tracked> = postcard::from_bytes(part).map_err(|_| Damaged)?;
            if is_same {
                let at = |(segment, offset)| Position::new(segment, offset).min(run_start);
                let [resume, read] = saved.positions.map(at);
                (self.read, self.replayed) = (resume, (read, saved.closed_ms));
                self.logged = Some(Vec::new());
            }
            (self.closed_ms, self.baseline) = (saved.closed_ms, saved.baseline);
            self.conditions = saved.conditions;
            has_targets |= !saved.targets.is_empty();
            self.add_targets(saved, is_here)?;
        }
        // An unknown target is a new one only if the previous run knew all targets.
        if conditions.is_clustered
            || !has_targets
            || conditions.jobs_hash != self.conditions.jobs_hash
            || self.is_baseline(self.closed_ms)
        {
            self.begin_baseline(now_ms);
            self.baseline.awaits_scrape = true;
        }
        self.conditions.jobs_hash = conditions.jobs_hash;
        self.observe(conditions, now_ms);
        Ok(())
    }

    fn add_targets(
        &mut self,
        saved: Saved<Tracked>,
        is_here: &dyn Fn(u64) -> bool,
    ) -> Result<(), Damaged> {
        let mut number = |labels: &Arc<[u8]>| self.plans.groups.number(labels);
        let numbers = Vec::from_iter(saved.labels.iter().map(|own| own.as_ref().map(&mut number)));
        let renumber = |old: &u32| *numbers.get(*old as usize).unwrap_or(&None);
        let renumber = |old: &u32| renumber(old).unwrap_or(NO_GROUP);
        let groups = saved.groups.iter();
        let groups = Vec::from_iter(groups.map(|old| Arc::from_iter(old.iter().map(renumber))));
        let mut lists = saved.lists.into_iter();
        for (key, mut own) in saved.targets {
            for inputs in own.all_inputs_mut() {
                let (of_ids, of_groups) = lists.next().ok_or(Damaged)?;
                inputs.ids = saved.ids.get(of_ids).ok_or(Damaged)?.clone();
                inputs.groups = Arc::<[u32]>::clone(groups.get(of_groups).ok_or(Damaged)?);
                if !inputs.is_whole(self.needs) {
                    return Err(Damaged);
                }
            }
            if own.current.groups.contains(&NO_GROUP) {
                return Err(Damaged);
            }
            if is_here(key) {
                self.targets.insert(key, own);
            }
        }
        Ok(())
    }
}
