//! Works out once for each block and layout which series are a rule's inputs, and their groups.

use crate::labels::{self, Series};
use ahash::AHashMap;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_model::routing::Tenants;
use ringscrape_wal::definition::{Block, Id, Layout, Run, Target};
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};

/// A plan that no target holds is kept for this long, because its targets have no inputs.
const UNUSED_MS_MAX: i64 = 10 * 60_000;
/// The caches are not swept for their size below this many layouts.
const SWEEP_LEN_MIN: usize = 1_024;

/// Names a group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct GroupKey {
    /// Empty for the default tenant, and without `tenant`.
    pub(crate) tenant: Arc<str>,
    pub(crate) labels: Arc<[u8]>,
}

/// Numbers the groups.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    keys: Vec<Option<GroupKey>>,
    numbers: AHashMap<Arc<str>, AHashMap<Arc<[u8]>, u32>>,
    free: Vec<u32>,
}

impl Groups {
    fn number(&mut self, tenant: &str, labels: &[u8]) -> u32 {
        let known = self.numbers.get_key_value(tenant);
        if let Some(number) = known.and_then(|(_, numbers)| numbers.get(labels)) {
            return *number;
        }
        let key = GroupKey {
            tenant: known.map_or_else(|| tenant.into(), |(tenant, _)| tenant.clone()),
            labels: labels.into(),
        };
        let number = self.free.pop().unwrap_or_else(|| {
            self.keys.push(None);
            self.keys.len() as u32 - 1
        });
        (self.numbers.entry(key.tenant.clone()).or_default()).insert(key.labels.clone(), number);
        self.keys[number as usize] = Some(key);
        number
    }

    pub(crate) fn number_of(&mut self, key: &GroupKey) -> u32 {
        self.number(&key.tenant, &key.labels)
    }

    pub(crate) fn key(&self, number: u32) -> GroupKey {
        (self.keys[number as usize].clone()).expect("BUG: a group that is in use has been freed")
    }

    /// The key of each number that is in use.
    pub(crate) fn keys(&self) -> &[Option<GroupKey>] {
        &self.keys
    }

    /// All numbers are below this.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }
}

/// The inputs among the series of one block.
#[derive(Debug, Default)]
struct BlockPlan {
    indexes: Vec<u32>,
    groups: Vec<u32>,
    hashes: Vec<u64>,
    /// As `Plan::lacking`.
    lacking: Vec<(u64, u64)>,
}

/// The inputs among the series of one layout.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) layout: Id,
    /// Where each input's value is in a scrape, ascending.
    pub(crate) positions: Box<[u32]>,
    pub(crate) groups: Box<[u32]>,
    /// For each input, the sum of the hashes of the labels that its block spells out.
    hashes: Box<[u64]>,
    /// For each input, a bit for each label that it does not take from the target, and the sum of
    /// the hashes of its own labels of those names. Empty if all take all.
    lacking: Box<[(u64, u64)]>,
    /// Keeps the plans of the blocks in the cache, for the next layout.
    _blocks: Vec<Arc<BlockPlan>>,
}

impl Plan {
    /// For each input the sum of the hashes of all its labels, which is the same whichever of them
    /// a block spells out, and whether it has all labels of the target.
    pub(crate) fn ids(&self, target: &Target) -> impl Iterator<Item = (u64, bool)> {
        let (all, mut last) = (labels::hash_all(target), (0, 0_u64));
        self.hashes.iter().enumerate().map(move |(index, hash)| {
            let (lacking, in_place) = self.lacking.get(index).copied().unwrap_or_default();
            if lacking != last.0 {
                let hashes = lacked(target, lacking).map(|(name, value)| labels::hash(name, value));
                last = (lacking, hashes.fold(0, u64::wrapping_add));
            }
            (
                hash.wrapping_add(all).wrapping_sub(last.1),
                in_place == last.1,
            )
        })
    }
}

/// The target's labels that have a bit in `lacking`.
fn lacked(target: &Target, lacking: u64) -> impl Iterator<Item = &(Box<str>, Box<str>)> {
    let all = (0..u64::BITS).zip(&target.labels);
    all.filter_map(move |(bit, label)| (lacking >> bit & 1 == 1).then_some(label))
}

#[derive(Debug)]
struct Cached {
    layout: Weak<Layout>,
    plan: Arc<Plan>,
    used_ms: i64,
}

/// One rule's plans, by the id of a block or layout and the shape of its targets.
#[derive(Debug, Default)]
pub(crate) struct Plans {
    tenants: Option<Tenants>,
    pub(crate) groups: Groups,
    blocks: AHashMap<(Id, u64), Arc<BlockPlan>>,
    layouts: AHashMap<(Id, u64), Cached>,
    swept_len: usize,
}

impl Plans {
    pub(crate) fn new(tenants: Option<Tenants>) -> Self {
        Self {
            tenants,
            ..Self::default()
        }
    }

    fn shape(&self, rule: &AggregationRule, target: &Target) -> u64 {
        let is_tenant = |name: &str| self.tenants.as_ref().is_some_and(|own| own.label == name);
        labels::shape(target, |name| rule.reads(name) || is_tenant(name))
    }

    /// The inputs among the series that a record ends.
    pub(crate) fn of_stale(&mut self, rule: &AggregationRule, scrape: &Scrape) -> Plan {
        self.plan_runs(
            rule,
            (scrape, &scrape.stale),
            self.shape(rule, &scrape.target),
        )
    }

    pub(crate) fn of(&mut self, rule: &AggregationRule, scrape: &Scrape) -> Arc<Plan> {
        let shape = self.shape(rule, &scrape.target);
        let (key, used_ms) = ((scrape.layout.id, shape), scrape.timestamp_ms);
        if let Some(cached) = self.layouts.get_mut(&key) {
            cached.used_ms = used_ms;
            return cached.plan.clone();
        }
        let plan = Arc::new(self.plan_runs(rule, (scrape, &scrape.layout.runs), shape));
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

    fn plan_runs(
        &mut self,
        rule: &AggregationRule,
        (scrape, runs): (&Scrape, &[Run]),
        shape: u64,
    ) -> Plan {
        let (mut all, mut blocks, mut position) = (BlockPlan::default(), Vec::new(), 0);
        let tenant = self
            .tenants
            .as_ref()
            .map_or("", |own| tenant_of(own, &scrape.target));
        for run in runs {
            let block = self.blocks.entry((run.block.id, shape)).or_insert_with(|| {
                let group = |labels: &[u8]| self.groups.number(tenant, labels);
                Arc::new(plan_block(rule, &run.block, &scrape.target, group))
            });
            let before = |index| block.indexes.partition_point(|own| *own < index);
            let range = before(run.from)..before(run.to);
            if !block.lacking.is_empty() {
                all.lacking.resize(all.indexes.len(), (0, 0));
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
            all.lacking.resize(all.indexes.len(), (0, 0));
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
        for ((key, is_used), number) in groups.keys.iter_mut().zip(is_used).zip(0..) {
            if let Some(key) = key.take_if(|_| !is_used) {
                groups
                    .numbers
                    .entry(key.tenant)
                    .or_default()
                    .remove(&key.labels);
                groups.free.push(number);
            }
        }
        groups.numbers.retain(|_, numbers| !numbers.is_empty());
    }
}

/// A target's tenant. That is empty for the default one, whether or not its label names that.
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
    let (mut series, mut group, mut bytes) = (Series::default(), LabelsBuilder::new(), Vec::new());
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
        let lacking = holes.fold(all, |rest, hole| rest & !bit(hole.target_label.into()));
        plan.indexes.push(index);
        plan.groups.push(group_of(&bytes));
        plan.hashes.push(series.own_hash());
        let in_place =
            lacked(target, lacking).map(|(name, _)| labels::hash(name, series.get(name)));
        plan.lacking
            .push((lacking, in_place.fold(0, u64::wrapping_add)));
    }
    if plan.lacking.iter().all(|(lacking, _)| *lacking == 0) {
        plan.lacking = Vec::new();
    }
    plan.indexes.shrink_to_fit();
    plan.groups.shrink_to_fit();
    plan.hashes.shrink_to_fit();
    plan
}
