//! Computes and caches *plans*, which say which series of a scrape are a rule's inputs, and to
//! which group each belongs.
//!
//! In the WAL, a *block* holds the labels of some series and is shared between targets. A *layout*
//! lists the ranges of blocks that make up a scrape. Plans are cached for both.

use crate::labels::{self, SeriesLabels};
use ahash::AHashMap;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_model::routing::Tenants;
use ringscrape_wal::definition::{Block, Id, Layout, Run, Target};
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};

/// A plan that no source refers to, as when its targets have no inputs, stays cached for this long
/// after its last use.
const UNUSED_PLAN_MS_MAX: i64 = 10 * 60_000;
/// Growth of the cache triggers a sweep only above this many layouts.
const SWEEP_LEN_MIN: usize = 1_024;

/// Identifies a group by its tenant and its encoded labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct GroupKey {
    /// Empty for the default tenant, and if the endpoint has no `tenant` setting.
    pub(crate) tenant: Arc<str>,
    pub(crate) labels: Arc<[u8]>,
}

/// Assigns each group a small number, which is reused after the group is freed.
#[derive(Debug, Default)]
pub(crate) struct GroupNumbers {
    keys: Vec<Option<GroupKey>>,
    numbers: AHashMap<Arc<str>, AHashMap<Arc<[u8]>, u32>>,
    free_numbers: Vec<u32>,
}

impl GroupNumbers {
    fn number(&mut self, tenant: &str, labels: &[u8]) -> u32 {
        let known = self.numbers.get_key_value(tenant);
        if let Some(number) = known.and_then(|(_, numbers)| numbers.get(labels)) {
            return *number;
        }
        let key = GroupKey {
            tenant: known.map_or_else(|| tenant.into(), |(tenant, _)| tenant.clone()),
            labels: labels.into(),
        };
        let number = self.free_numbers.pop().unwrap_or_else(|| {
            self.keys.push(None);
            self.keys.len() as u32 - 1
        });
        self.numbers
            .entry(key.tenant.clone())
            .or_default()
            .insert(key.labels.clone(), number);
        self.keys[number as usize] = Some(key);
        number
    }

    pub(crate) fn number_of(&mut self, key: &GroupKey) -> u32 {
        self.number(&key.tenant, &key.labels)
    }

    pub(crate) fn key(&self, number: u32) -> GroupKey {
        self.keys[number as usize]
            .clone()
            .expect("BUG: a group that is in use has been freed")
    }

    /// The groups' keys, indexed by group number. Unused numbers have `None`.
    pub(crate) fn keys(&self) -> &[Option<GroupKey>] {
        &self.keys
    }

    /// An upper bound (exclusive) of the group numbers.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }
}

/// The inputs among the series of one block. The vectors have one element for each input.
#[derive(Debug, Default)]
struct BlockPlan {
    /// Each input's index in the block.
    indexes: Vec<u32>,
    groups: Vec<u32>,
    hashes: Vec<u64>,
    /// See `Plan::missing`.
    missing: Vec<(u64, u64)>,
}

/// The inputs among the series of one layout.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) layout: Id,
    /// Where each input's value is in a scrape, ascending.
    pub(crate) positions: Box<[u32]>,
    pub(crate) groups: Box<[u32]>,
    /// For each input, the sum of the hashes of the labels that are stored in its block, and so do
    /// not come from the target.
    hashes: Box<[u64]>,
    /// For each input, a bit mask of the target's labels that the input omits or overrides, and the
    /// sum of the hashes of the input's labels with those names. Empty if every input has all
    /// labels of the target.
    missing: Box<[(u64, u64)]>,
    /// Holds references to the blocks' plans, so that they stay cached and another layout can reuse
    /// them.
    _blocks: Vec<Arc<BlockPlan>>,
}

impl Plan {
    /// Returns each input's id, and whether the input has all labels of the target. The id is the
    /// sum of the hashes of all its labels, so it does not depend on which of them are stored in
    /// the block.
    pub(crate) fn input_ids(&self, target: &Target) -> impl Iterator<Item = (u64, bool)> {
        let all = labels::hash_target_labels(target);
        let mut last = (0, 0_u64);
        self.hashes.iter().enumerate().map(move |(index, hash)| {
            let (missing, in_place) = self.missing.get(index).copied().unwrap_or_default();
            if missing != last.0 {
                let hashes =
                    masked_labels(target, missing).map(|(name, value)| labels::hash(name, value));
                last = (missing, hashes.fold(0, u64::wrapping_add));
            }
            (
                hash.wrapping_add(all).wrapping_sub(last.1),
                in_place == last.1,
            )
        })
    }
}

/// The target's labels whose bit is set in the mask `missing`.
fn masked_labels(target: &Target, missing: u64) -> impl Iterator<Item = &(Box<str>, Box<str>)> {
    let all = (0..u64::BITS).zip(&target.labels);
    all.filter_map(move |(bit, label)| (missing >> bit & 1 == 1).then_some(label))
}

#[derive(Debug)]
struct CachedPlan {
    layout: Weak<Layout>,
    plan: Arc<Plan>,
    used_ms: i64,
}

/// One rule's cache of plans. The keys are the id of a block or layout, and the target's
/// `labels::shape`.
#[derive(Debug, Default)]
pub(crate) struct PlanCache {
    tenants: Option<Tenants>,
    pub(crate) groups: GroupNumbers,
    blocks: AHashMap<(Id, u64), Arc<BlockPlan>>,
    layouts: AHashMap<(Id, u64), CachedPlan>,
    /// The number of cached layouts after the last sweep.
    len_after_sweep: usize,
}

impl PlanCache {
    pub(crate) fn new(tenants: Option<Tenants>) -> Self {
        Self {
            tenants,
            ..Self::default()
        }
    }

    fn shape(&self, rule: &AggregationRule, target: &Target) -> u64 {
        let is_tenant = |name: &str| {
            self.tenants
                .as_ref()
                .is_some_and(|tenants| tenants.label == name)
        };
        labels::shape(target, |name| rule.reads(name) || is_tenant(name))
    }

    /// The plan for the series that have staleness markers in this record.
    pub(crate) fn plan_for_stale(&mut self, rule: &AggregationRule, scrape: &Scrape) -> Plan {
        self.plan_runs(
            rule,
            scrape,
            &scrape.stale,
            self.shape(rule, &scrape.target),
        )
    }

    pub(crate) fn plan_for(&mut self, rule: &AggregationRule, scrape: &Scrape) -> Arc<Plan> {
        let shape = self.shape(rule, &scrape.target);
        let key = (scrape.layout.id, shape);
        let used_ms = scrape.timestamp_ms;
        if let Some(cached) = self.layouts.get_mut(&key) {
            cached.used_ms = used_ms;
            return cached.plan.clone();
        }
        let plan = Arc::new(self.plan_runs(rule, scrape, &scrape.layout.runs, shape));
        let cached = CachedPlan {
            layout: Arc::downgrade(&scrape.layout),
            plan: plan.clone(),
            used_ms,
        };
        self.layouts.insert(key, cached);
        if self.layouts.len() > SWEEP_LEN_MIN.max(2 * self.len_after_sweep) {
            self.sweep(used_ms);
        }
        plan
    }

    fn plan_runs(
        &mut self,
        rule: &AggregationRule,
        scrape: &Scrape,
        runs: &[Run],
        shape: u64,
    ) -> Plan {
        let mut all = BlockPlan::default();
        let mut blocks = Vec::new();
        let mut position = 0;
        let tenant = self
            .tenants
            .as_ref()
            .map_or("", |tenants| tenant_of(tenants, &scrape.target));
        for run in runs {
            let block = self.blocks.entry((run.block.id, shape)).or_insert_with(|| {
                let group = |labels: &[u8]| self.groups.number(tenant, labels);
                Arc::new(plan_block(rule, &run.block, &scrape.target, group))
            });
            let before = |index| {
                block
                    .indexes
                    .partition_point(|other_index| *other_index < index)
            };
            let range = before(run.from)..before(run.to);
            if !block.missing.is_empty() {
                all.missing.resize(all.indexes.len(), (0, 0));
                all.missing.extend(&block.missing[range.clone()]);
            }
            let indexes = block.indexes[range.clone()].iter();
            all.indexes
                .extend(indexes.map(|index| position + (index - run.from)));
            all.groups.extend(&block.groups[range.clone()]);
            all.hashes.extend(&block.hashes[range]);
            position += run.to - run.from;
            blocks.push(block.clone());
        }
        blocks.dedup_by(|a, b| Arc::ptr_eq(a, b));
        if !all.missing.is_empty() {
            all.missing.resize(all.indexes.len(), (0, 0));
        }
        Plan {
            layout: scrape.layout.id,
            positions: all.indexes.into(),
            groups: all.groups.into(),
            hashes: all.hashes.into(),
            missing: all.missing.into(),
            _blocks: blocks,
        }
    }

    /// Drops the plans that are no longer used.
    pub(crate) fn sweep(&mut self, now_ms: i64) {
        self.layouts.retain(|_, cached| {
            let is_recent = now_ms.saturating_sub(cached.used_ms) < UNUSED_PLAN_MS_MAX;
            cached.layout.strong_count() > 0 && (is_recent || Arc::strong_count(&cached.plan) > 1)
        });
        self.blocks.retain(|_, block| Arc::strong_count(block) > 1);
        self.len_after_sweep = self.layouts.len();
    }

    /// Frees the numbers of the groups that appear in no cached plan and are not marked in
    /// `is_used`.
    pub(crate) fn free_groups(&mut self, mut is_used: Vec<bool>) {
        for group in self.blocks.values().flat_map(|block| &block.groups) {
            is_used[*group as usize] = true;
        }
        let groups = &mut self.groups;
        for ((key, is_used), number) in groups.keys.iter_mut().zip(is_used).zip(0..) {
            if let Some(key) = key.take_if(|_| !is_used) {
                groups
                    .numbers
                    .entry(key.tenant)
                    .or_default()
                    .remove(&key.labels);
                groups.free_numbers.push(number);
            }
        }
        groups.numbers.retain(|_, numbers| !numbers.is_empty());
    }
}

/// A target's tenant. The default tenant is returned as `""`, even if the target's label names it.
fn tenant_of<'a>(tenants: &Tenants, target: &'a Target) -> &'a str {
    let found = target
        .labels
        .iter()
        .find(|(name, _)| **name == *tenants.label);
    let named = found.map(|(_, value)| &**value);
    named
        .filter(|_| named != tenants.default.as_deref())
        .unwrap_or_default()
}

fn plan_block(
    rule: &AggregationRule,
    block: &Block,
    target: &Target,
    mut group_of: impl FnMut(&[u8]) -> u32,
) -> BlockPlan {
    let block = block.labels.peek();
    let mut plan = BlockPlan::default();
    let mut series = SeriesLabels::default();
    let mut group = LabelsBuilder::new();
    let mut bytes = Vec::new();
    let bit = |index: usize| 1_u64.checked_shl(index as u32).unwrap_or(0);
    let all = bit(target.series_labels().len()).wrapping_sub(1);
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
        let missing = holes.fold(all, |rest, hole| rest & !bit(hole.target_label.into()));
        plan.indexes.push(index);
        plan.groups.push(group_of(&bytes));
        plan.hashes.push(series.block_labels_hash());
        let in_place =
            masked_labels(target, missing).map(|(name, _)| labels::hash(name, series.get(name)));
        plan.missing
            .push((missing, in_place.fold(0, u64::wrapping_add)));
    }
    if plan.missing.iter().all(|(missing, _)| *missing == 0) {
        plan.missing = Vec::new();
    }
    plan.indexes.shrink_to_fit();
    plan.groups.shrink_to_fit();
    plan.hashes.shrink_to_fit();
    plan
}
