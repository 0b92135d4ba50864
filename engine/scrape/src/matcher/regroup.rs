//! Reorders the new series of a large body so that those that describe the same object, such as a
//! pod, are stored next to each other in the WAL.
//!
//! An exporter lists one family after another, so the name and id of a pod recur only every few
//! thousand lines. That is too far apart for the compression of a block or a request to exploit.
//! With each object's series adjacent, the labels that name the object are stored only once in
//! memory, in the WAL and in requests.
//!
//! A smaller body is reordered if its objects have very long names, as cAdvisor's containers do.
//! Otherwise the block of each family would hold all of those names.

use super::derive::SeriesRules;
use super::derived_block::DerivedBlock;
use super::families::SharedFamilies;
use super::template::{BlockBuilder, Label, constant_labels};
use super::text_block::TextBlock;
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::definition::{Block, FamilyKind};
use std::rc::Rc;
use std::sync::Arc;

/// A block is closed once it holds this many bytes of labels.
const BLOCK_BYTES_SOFT: usize = 1 << 20;
/// Regardless of the thresholds in `Regrouping`, this many new series are regrouped if that saves
/// `LONG_SAVING_MIN_BYTES` per series in label values that are repeated across blocks.
const LONG_SERIES_MIN: u32 = 500;
const LONG_SAVING_MIN_BYTES: i64 = 48;
/// Lines that are shorter on average seldom save that much, and are not examined.
const LONG_LINE_BYTES: usize = 192;

/// The thresholds that decide when and how series are reordered by the object (such as a pod) that
/// they describe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Regrouping {
    /// A body counts as large if at least this many series are new.
    pub(crate) series_min: u32,
    /// A label counts as far from its previous occurrence if more than this many series lie between
    /// them.
    pub(crate) near_distance_max: u32,
    /// A large body is regrouped if that saves at least this many bytes per series. The saving is
    /// measured in bytes of label values that repeat too far apart to be compressed.
    pub(crate) saving_min_bytes: i64,
    /// The maximum number of series in a regrouped block.
    pub(crate) block_len: u16,
}

impl Default for Regrouping {
    fn default() -> Self {
        Self {
            series_min: 4_000,
            near_distance_max: 256,
            saving_min_bytes: 12,
            block_len: 1_000,
        }
    }
}

impl Regrouping {
    /// Whether so many new lines may be regrouped, if they are long.
    pub(super) fn may_regroup(self, lines: u32) -> bool {
        lines >= self.series_min.min(LONG_SERIES_MIN)
    }

    /// Whether the series of these blocks are worth examining.
    pub(super) fn is_worth_examining(self, texts: &[&Rc<TextBlock>]) -> bool {
        let lines = texts.iter().map(|text| text.len()).sum();
        lines >= self.series_min || (self.may_regroup(lines) && are_long(texts))
    }

    /// Moves the series of `derived`, the relabelled form of `texts`, into new blocks grouped by
    /// object (such as a pod), if that saves enough.
    pub(super) fn apply(
        self,
        texts: &[&Rc<TextBlock>],
        derived: &mut [DerivedBlock],
        families: Option<&SharedFamilies>,
        rules: &SeriesRules,
    ) {
        let sources: Vec<_> = derived
            .iter()
            .map(|block| block.blocks[0].labels.get())
            .collect();
        let mut series = Vec::new();
        let mut origins = Vec::new();
        for (source, labels) in sources.iter().enumerate() {
            for kept in 0..labels.entries.len() as u32 {
                series.push(&labels.bytes[labels.entry(kept).0]);
                origins.push((source, kept));
            }
        }
        let Some((order, is_large)) = self.order(texts, &series, &origins) else {
            return;
        };

        let mut blocks = Vec::<Block>::new();
        let mut builder = BlockBuilder::default();
        let mut places: Vec<_> = derived
            .iter()
            .map(|block| vec![(0, 0); block.label_hashes.len()])
            .collect();
        for number in order {
            if builder.entries.len() == usize::from(self.block_len)
                || builder.bytes.len() >= BLOCK_BYTES_SOFT
            {
                blocks.push(std::mem::take(&mut builder).finish());
            }
            let (source, kept) = origins[number as usize];
            places[source][kept as usize] = (blocks.len(), builder.entries.len() as u16);
            builder.push_from(&sources[source], kept);
        }
        blocks.push(builder.finish());

        for ((text, own), places) in texts.iter().zip(&*derived).zip(&places) {
            copy_families(text, own, places, &mut blocks);
        }
        // Of two families with one name, a series with the bare name belongs to the last.
        for block in blocks.iter_mut().filter(|_| rules.feeds_otlp) {
            block
                .families
                .sort_by_key(|family| family.kind != FamilyKind::Counter);
        }
        if rules.types_each_block {
            for (own, places) in derived.iter().zip(&places) {
                copy_types(&own.blocks[0], places, &mut blocks);
            }
        }
        if let Some(families) = families {
            blocks.iter_mut().for_each(|block| families.share(block));
        }
        let blocks: Vec<_> = blocks.into_iter().map(Arc::new).collect();
        for (own, places) in derived.iter_mut().zip(places) {
            let mut used: Vec<usize> = places.iter().map(|place| place.0).collect();
            used.sort_unstable();
            used.dedup();
            let index = |block| used.partition_point(|other| *other < block) as u16;
            own.locations = places
                .iter()
                .map(|&(block, entry)| (index(block), entry))
                .collect();
            own.is_rarely_read = is_large;
            own.blocks = used.iter().map(|block| blocks[*block].clone()).collect();
        }
    }

    /// Returns the series indices in their new order and whether that is the order of a large body,
    /// or `None` if reordering saves too little. `origins` has the index in `texts` of each series.
    fn order(
        self,
        texts: &[&Rc<TextBlock>],
        series: &[&[u8]],
        origins: &[(usize, u32)],
    ) -> Option<(Vec<u32>, bool)> {
        let table = LabelTable::new(series);
        let is_large = texts.iter().map(|text| text.len()).sum::<u32>() >= self.series_min;
        let is_far = |a: u32, b: u32| b - a > self.near_distance_max;
        if is_large
            && let Some(order) = table.order(series, [&is_far, &is_far], self.saving_min_bytes)
        {
            return Some((order, true));
        }
        let block_len = u32::from(self.block_len);
        let were_apart = |a: u32, b: u32| origins[a as usize].0 != origins[b as usize].0;
        let are_apart = |a: u32, b: u32| a / block_len != b / block_len;
        if !are_long(texts) {
            return None;
        }
        let order = table.order(series, [&were_apart, &are_apart], LONG_SAVING_MIN_BYTES)?;
        Some((order, false))
    }
}

fn are_long(texts: &[&Rc<TextBlock>]) -> bool {
    let lens = texts
        .iter()
        .flat_map(|text| (0..text.len()).map(|entry| text.prefix_len(entry)));
    lens.clone().sum::<usize>() >= LONG_LINE_BYTES * lens.count()
}

/// Copies a text block's metric metadata to each regrouped block that received one of its lines
/// preceded by comments (HELP, TYPE or UNIT). The metadata is then sent for as long as the target
/// exposes one of these lines.
fn copy_families(
    text: &TextBlock,
    derived: &DerivedBlock,
    places: &[(usize, u16)],
    blocks: &mut [Block],
) {
    let families = derived.blocks[0].all_families();
    let mut done = Vec::new();
    for entry in (0..text.len()).filter(|entry| !text.all_comments(&[*entry], <[u8]>::is_empty)) {
        let next_kept = places.get(derived.kept_before(entry) as usize);
        if let Some(&(block, _)) = next_kept.or(places.last())
            && !done.contains(&block)
        {
            done.push(block);
            let mut all = std::mem::take(&mut blocks[block].families).into_vec();
            all.extend(families.clone().cloned());
            blocks[block].families = all.into();
        }
    }
}

/// Copies the family of each series of `source` to the regrouped block that received the series.
fn copy_types(source: &Block, places: &[(usize, u16)], blocks: &mut [Block]) {
    let labels = source.labels.get();
    let mut done = AHashSet::new();
    for (&(block, _), kept) in places.iter().zip(0..) {
        let mut own = constant_labels(&labels.bytes[labels.entry(kept).0]);
        if let Some((_, name)) = own.find(|label| label.0 == b"__name__")
            && done.insert((block, name))
        {
            let mut all = std::mem::take(&mut blocks[block].families).into_vec();
            for family in source.all_families() {
                if name == family.name.as_bytes() {
                    all.retain(|other_family| other_family != family);
                    all.push(family.clone());
                } else if name.starts_with(family.name.as_bytes()) && !all.contains(family) {
                    let at = if family.kind == FamilyKind::Counter {
                        0
                    } else {
                        all.len()
                    };
                    all.insert(at, family.clone());
                }
            }
            blocks[block].families = all.into();
        }
    }
}

/// Given an earlier and a later position, tells whether the two series are too far apart for
/// compression to share a label between them.
type IsFar<'a> = &'a dyn Fn(u32, u32) -> bool;

/// Series as lists of interned label ids.
struct LabelTable {
    /// For each label id, the id of its name and the length of its value.
    labels: Vec<(usize, i64)>,
    names: usize,
    /// The label ids of all series, concatenated. `starts` holds the offset of each series.
    lists: Vec<u32>,
    starts: Vec<usize>,
}

impl LabelTable {
    fn new(series: &[&[u8]]) -> Self {
        let mut numbers = AHashMap::<Label<'_>, u32>::new();
        let mut names = AHashMap::new();
        let mut labels = Vec::new();
        let mut lists = Vec::new();
        let mut starts = vec![0];
        for bytes in series {
            for (name, value) in constant_labels(bytes) {
                lists.push(*numbers.entry((name, value)).or_insert_with(|| {
                    let next = names.len();
                    labels.push((*names.entry(name).or_insert(next), value.len() as i64));
                    labels.len() as u32 - 1
                }));
            }
            starts.push(lists.len());
        }
        Self {
            labels,
            names: names.len(),
            lists,
            starts,
        }
    }

    fn of(&self, series: u32) -> &[u32] {
        &self.lists[self.starts[series as usize]..self.starts[series as usize + 1]]
    }

    /// Groups the series by the value of the label that has the most `far_bytes`, if that saves
    /// `gain_min` of them per series. What is far may differ between the old and the new order.
    fn order(
        &self,
        series: &[&[u8]],
        [was_far, is_far]: [IsFar<'_>; 2],
        gain_min: i64,
    ) -> Option<Vec<u32>> {
        let mut order: Vec<u32> = (0..series.len() as u32).collect();
        let costs = self.far_bytes(&order, was_far);
        let cost = |label: &u32| costs[self.labels[*label as usize].0];
        // Group the series by the object, such as a pod, that they describe. It is named by the
        // label that compresses worst. Objects are sorted by their first series, and series without
        // an object come last.
        let mut objects = Vec::<Vec<u32>>::new();
        let mut by_label = AHashMap::new();
        let mut others = Vec::new();
        for number in order.drain(..) {
            let key = self.of(number).iter().copied().max_by_key(cost);
            let Some(key) = key.filter(|key| cost(key) > 0) else {
                others.push(number);
                continue;
            };
            let object = *by_label.entry(key).or_insert_with(|| {
                objects.push(Vec::new());
                objects.len() - 1
            });
            objects[object].push(number);
        }
        // Similar objects, such as the pods of one deployment, become neighbours.
        objects.sort_unstable_by_key(|object| series[object[0] as usize]);
        order.extend(objects.iter().flatten().chain(&others));
        let after = self.far_bytes(&order, is_far);
        let gain = costs.iter().sum::<i64>() - after.iter().sum::<i64>();
        (gain >= gain_min * series.len() as i64).then_some(order)
    }

    /// For each label name, sums the bytes of values that are far from their previous occurrence.
    fn far_bytes(&self, order: &[u32], is_far: IsFar<'_>) -> Vec<i64> {
        let mut bytes = vec![0; self.names];
        let mut previous = vec![None; self.labels.len()];
        for (series, place) in order.iter().zip(0_u32..) {
            for &label in self.of(*series) {
                let before = previous[label as usize].replace(place);
                if before.is_some_and(|before| is_far(before, place)) {
                    let (name, len) = self.labels[label as usize];
                    bytes[name] += len;
                }
            }
        }
        bytes
    }
}
