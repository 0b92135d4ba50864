//! Works out once for each block and layout which series are a rule's inputs, and their groups.

use crate::labels::{self, Series};
use ahash::AHashMap;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_wal::definition::{Block, Id, Layout, Target};
use ringscrape_wal::scrape::Scrape;
use std::sync::{Arc, Weak};

/// A plan that no target holds is kept for this long, because its targets have no inputs.
const UNUSED_MS_MAX: i64 = 10 * 60_000;
/// The caches are not swept for their size below this many layouts.
const SWEEP_LEN_MIN: usize = 1_024;

/// Numbers the groups of one shard by their encoded labels.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    labels: Vec<Option<Arc<[u8]>>>,
    numbers: AHashMap<Arc<[u8]>, u32>,
    free: Vec<u32>,
}

impl Groups {
    pub(crate) fn number(&mut self, labels: &[u8]) -> u32 {
        if let Some(number) = self.numbers.get(labels) {
            return *number;
        }
        let number = self.free.pop().unwrap_or_else(|| {
            self.labels.push(None);
            self.labels.len() as u32 - 1
        });
        let labels = Arc::<[u8]>::from(labels);
        self.labels[number as usize] = Some(labels.clone());
        self.numbers.insert(labels, number);
        number
    }

    /// The labels of each number that is in use.
    pub(crate) fn labels(&self) -> &[Option<Arc<[u8]>>] {
        &self.labels
    }
}

/// The inputs among the series of one block.
#[derive(Debug, Default)]
struct BlockPlan {
    indexes: Vec<u32>,
    groups: Vec<u32>,
    hashes: Vec<u64>,
    /// As `Plan::lacking`.
    lacking: Vec<u64>,
}

/// The inputs among the series of one layout.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) layout: Id,
    /// Where each input's value is in a scrape, ascending.
    pub(crate) positions: Box<[u32]>,
    pub(crate) groups: Arc<[u32]>,
    /// For each input, the sum of the hashes of the labels that its block spells out.
    hashes: Arc<[u64]>,
    /// For each input, a bit for each label that it does not take from the target. Empty if all
    /// take all.
    lacking: Box<[u64]>,
    /// Keeps the plans of the blocks in the cache, for the next layout.
    _blocks: Vec<Arc<BlockPlan>>,
}

impl Plan {
    /// Identifies each input within its target: the sum of the hashes of all its labels, less that
    /// of the target's labels. So it is the same whichever labels a block spells out, and targets
    /// share the list unless rules have changed their labels.
    pub(crate) fn ids(&self, target: &Target) -> Arc<[u64]> {
        if self.lacking.is_empty() {
            return self.hashes.clone();
        }
        let mut last = (0, 0_u64);
        let id = |(hash, lacking): (&u64, &u64)| {
            if *lacking != last.0 {
                let all = (0..u64::BITS).zip(&target.labels);
                let lacked = all.filter(|(bit, _)| lacking >> bit & 1 == 1);
                let hashes = lacked.map(|(_, (name, value))| labels::hash(name, value));
                last = (*lacking, hashes.fold(0, u64::wrapping_add));
            }
            hash.wrapping_sub(last.1)
        };
        self.hashes.iter().zip(&self.lacking).map(id).collect()
    }
}

#[derive(Debug)]
struct Cached {
    layout: Weak<Layout>,
    plan: Arc<Plan>,
    used_ms: i64,
}

/// One rule's plans in one shard, by the id of a block or layout and the shape of its targets.
#[derive(Debug, Default)]
pub(crate) struct Plans {
    pub(crate) groups: Groups,
    blocks: AHashMap<(Id, u64), Arc<BlockPlan>>,
    layouts: AHashMap<(Id, u64), Cached>,
    swept_len: usize,
    /// The number of series whose labels have been read since `take_work`.
    work: usize,
}

impl Plans {
    pub(crate) fn of(&mut self, rule: &AggregationRule, scrape: &Scrape) -> Arc<Plan> {
        let shape = labels::shape(&scrape.target, |name| rule.reads(name));
        let (key, used_ms) = ((scrape.layout.id, shape), scrape.timestamp_ms);
        if let Some(cached) = self.layouts.get_mut(&key) {
            cached.used_ms = used_ms;
            return cached.plan.clone();
        }
        let plan = Arc::new(self.plan_layout(rule, scrape, shape));
        let cached = Cached {
            layout: Arc::downgrade(&scrape.layout),
            plan: plan.clone(),
            used_ms,
        };
        self.layouts.insert(key, cached);
        if self.layouts.len() > SWEEP_LEN_MIN.max(2 * self.swept_len) {
            self.sweep(used_ms);
        }
        plan
    }

    pub(crate) fn take_work(&mut self) -> usize {
        std::mem::take(&mut self.work)
    }

    fn plan_layout(&mut self, rule: &AggregationRule, scrape: &Scrape, shape: u64) -> Plan {
        let (mut all, mut blocks, mut position) = (BlockPlan::default(), Vec::new(), 0);
        for run in &scrape.layout.runs {
            let block = self.blocks.entry((run.block.id, shape)).or_insert_with(|| {
                self.work += run.block.labels.count() as usize;
                Arc::new(plan_block(
                    rule,
                    &run.block,
                    &scrape.target,
                    &mut self.groups,
                ))
            });
            let before = |index| block.indexes.partition_point(|own| *own < index);
            let range = before(run.from)..before(run.to);
            if !block.lacking.is_empty() {
                all.lacking.resize(all.indexes.len(), 0);
                all.lacking.extend(&block.lacking[range.clone()]);
            }
            let indexes = block.indexes[range.clone()].iter();
            (all.indexes).extend(indexes.map(|index| position + (index - run.from)));
            all.groups.extend(&block.groups[range.clone()]);
            all.hashes.extend(&block.hashes[range]);
            position += run.to - run.from;
            blocks.push(block.clone());
        }
        blocks.dedup_by(|a, b| Arc::ptr_eq(a, b));
        if !all.lacking.is_empty() {
            all.lacking.resize(all.indexes.len(), 0);
        }
        Plan {
            layout: scrape.layout.id,
            positions: all.indexes.into(),
            groups: all.groups.into(),
            hashes: all.hashes.into(),
            lacking: all.lacking.into(),
            _blocks: blocks,
        }
    }

    /// Drops the plans that are no longer used.
    pub(crate) fn sweep(&mut self, now_ms: i64) {
        self.layouts.retain(|_, cached| {
            let is_recent = now_ms.saturating_sub(cached.used_ms) < UNUSED_MS_MAX;
            cached.layout.strong_count() > 0 && (is_recent || Arc::strong_count(&cached.plan) > 1)
        });
        self.blocks.retain(|_, block| Arc::strong_count(block) > 1);
        self.swept_len = self.layouts.len();
    }

    /// Frees the numbers of the groups that no plan has, unless they are in `is_used`.
    pub(crate) fn free_groups(&mut self, mut is_used: Vec<bool>) {
        for group in self.blocks.values().flat_map(|block| &block.groups) {
            is_used[*group as usize] = true;
        }
        let groups = &mut self.groups;
        for ((labels, is_used), number) in groups.labels.iter_mut().zip(is_used).zip(0..) {
            if let Some(labels) = labels.take_if(|_| !is_used) {
                groups.numbers.remove(&labels);
                groups.free.push(number);
            }
        }
    }
}

fn plan_block(
    rule: &AggregationRule,
    block: &Block,
    target: &Target,
    groups: &mut Groups,
) -> BlockPlan {
    let block = block.labels.peek();
    let mut plan = BlockPlan::default();
    let (mut series, mut group, mut bytes) = (Series::default(), LabelsBuilder::new(), Vec::new());
    let bit = |index: usize| 1_u64.checked_shl(index as u32).unwrap_or(0);
    let all = bit(target.labels.len()).wrapping_sub(1);
    for index in 0..block.entries.len() as u32 {
        if !series.read(&block, index, target) || !rule.matches(|name| series.get(name)) {
            continue;
        }
        series.copy_to(&mut group);
        if rule.group(&mut group) == Verdict::Drop {
            continue;
        }
        bytes.clear();
        labels::encode(&group, &mut bytes);
        let holes = block.entry(index).1.iter();
        let lacking = holes.fold(all, |rest, hole| rest & !bit(hole.target_label.into()));
        plan.indexes.push(index);
        plan.groups.push(groups.number(&bytes));
        plan.hashes.push(series.own_hash());
        plan.lacking.push(lacking);
    }
    if plan.lacking.iter().all(|lacking| *lacking == 0) {
        plan.lacking = Vec::new();
    }
    plan.indexes.shrink_to_fit();
    plan.groups.shrink_to_fit();
    plan.hashes.shrink_to_fit();
    plan
}
