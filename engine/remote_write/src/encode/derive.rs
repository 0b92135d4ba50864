//! Applies an endpoint's external labels and write relabelling to blocks of series, and caches the
//! results.
//!
//! A `Block` holds the encoded labels of many series, with placeholders ("holes") for the target's
//! labels. The labels sent depend only on the block, the endpoint's settings and the target's shape
//! (see below). So the relabelled (*derived*) block can be shared by targets too: a target label
//! remains a placeholder unless a rule reads its value. A series that write relabelling drops is
//! left without labels.
//!
//! **Shape**: the names of the target's labels, plus the values that write relabelling reads.
//! **Invariant**: filling in a derived block's placeholders gives the same labels as applying
//! external labels and `Rules::apply` to the plain label set (property test in `tests/derive.rs`).
//!
//! The order of the steps follows `StoreSeries` in prometheus/prometheus
//! storage/remote/queue_manager.go: external labels are added before the rules run, and never
//! override a series' own labels.

use super::generations::Generations;
use super::labels::SeriesLabels;
use super::metadata::Metadata;
use super::oversized::{Oversized, OversizedBlocks};
use super::references::References;
use super::spread::Spreader;
use super::wire::{Malformed, get_label, put_label};
use super::{TargetLabels, clip};
use ahash::{AHashMap, AHashSet};
use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
use ringscrape_model::relabel::{BlockRoom, Rules, Verdict};
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole, Id, Prefer, Target};
use ringscrape_wal::scrape::Scrape;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

/// Approximate size limit of the cache of relabelled blocks. The least recently used are evicted.
const DERIVED_BYTES_MAX: usize = 256 << 20;
/// Approximate size limit of the cache that holds, for remote write 2.0, each series' labels as
/// references to interned strings.
const REFERENCES_BYTES_MAX: usize = 64 << 20;
/// Approximate memory used by one target's encoded labels.
const TARGET_BYTES: usize = 224;
/// Approximate limit on the number of targets whose encoded labels are cached.
const TARGETS_MAX: usize = 1 << 17;

/// The data that is cached for one target to encode and relabel its series.
#[derive(Debug)]
pub struct KnownTarget {
    /// The target's protobuf-encoded labels, which are inserted into the labels of each series.
    pub labels: TargetLabels,
    /// The index of the target's `Shape`: its label names, plus the values that write relabelling
    /// reads. Always 0 if the endpoint has no external labels and no write relabelling.
    pub(crate) shape: u32,
    /// The shape itself; `None` if the endpoint has no external labels and no write relabelling.
    names: Option<Arc<Shape>>,
    /// The target, if `Deriver::sweep` is to evict this entry once the target is dropped.
    source: Option<Weak<Target>>,
}

/// A target's label names, each with its value if a write relabelling rule reads it.
type Shape = Box<[(Box<str>, Option<Box<str>>)]>;

/// Applies one endpoint's external labels and write relabelling to blocks, with caching.
#[derive(Debug)]
pub struct Deriver {
    external_labels: Labels,
    rules: Rules,
    shapes: AHashMap<Arc<Shape>, u32>,
    /// The index of the next new shape. An index is not used again while a cache has it.
    next_shape: u32,
    targets: Generations<Id, Arc<KnownTarget>>,
    /// The cached targets that only their record holds, oldest first. They are evicted soon after
    /// it, because a sweep would find those of thousands of small targets.
    short_lived: VecDeque<(Id, Weak<Target>)>,
    blocks: Generations<(Id, u32), Arc<Block>>,
    references: Generations<(Id, u32), Arc<References>>,
    /// The original blocks from which cached values were computed. `sweep` evicts a value once its
    /// original is dropped.
    sources: AHashMap<Id, Weak<Block>>,
    malformed_blocks: u64,
    pub(crate) oversized: OversizedBlocks,
    /// Set if the endpoint is one of several URLs.
    spreader: Option<Box<Spreader>>,
    spread_out: u64,
}

impl Deriver {
    /// Creates an empty cache that applies the external labels and write relabelling rules of
    /// `endpoint`.
    pub fn new(endpoint: &Endpoint) -> Self {
        Self {
            external_labels: endpoint.external_labels.clone(),
            rules: endpoint.write_relabel_configs.clone(),
            shapes: AHashMap::new(),
            next_shape: 0,
            targets: Generations::new(TARGETS_MAX),
            short_lived: VecDeque::new(),
            blocks: Generations::new(DERIVED_BYTES_MAX),
            references: Generations::new(REFERENCES_BYTES_MAX),
            sources: AHashMap::new(),
            malformed_blocks: 0,
            oversized: OversizedBlocks::new(),
            spreader: Spreader::new(endpoint).map(Box::new),
            spread_out: 0,
        }
    }

    /// Returns the remote write 2.0 symbol references for `block` after relabelling, including
    /// metadata if `known` is given. Returns `None` if the block is malformed.
    pub fn references(
        &mut self,
        block: &Arc<Block>,
        target: &KnownTarget,
        known: Option<&Metadata>,
    ) -> Option<Arc<References>> {
        // Which series are left for one of several URLs can differ from target to target.
        let share = self.spreader.is_some().then(|| self.block(block, target));
        let share = share.flatten().filter(|share| share.id != block.id);
        let source = share.as_ref().unwrap_or(block);
        let key = (source.id, target.shape);
        if let Some(references) = self.references.get(&key) {
            return Some(references);
        }
        let derived = self.block(block, target);
        let family = |name: &str| known.and_then(|known| known.family(&block.families, name));
        match References::new(derived.as_deref().unwrap_or(block), family) {
            Ok(references) => {
                let references = Arc::new(references);
                let cost = references.cost();
                self.sources.insert(source.id, Arc::downgrade(source));
                self.references.insert(key, references.clone(), cost);
                Some(references)
            }
            Err(Malformed) => {
                self.malformed_blocks += 1;
                None
            }
        }
    }

    /// Counts the samples in `range` of a scrape that write relabelling keeps.
    pub fn kept(&mut self, scrape: &Scrape, target: &KnownTarget, range: Range<u32>) -> u32 {
        if self.is_identity() {
            return range.end - range.start;
        }
        let (mut at, mut kept) = (0, 0);
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            let Some((first, from, to)) = clip(run, &mut at, &range) else {
                continue;
            };
            let derived = self.block(&run.block, target);
            let labels = &derived.as_deref().unwrap_or(&run.block).labels;
            let entries = first..(first + (to - from)).min(labels.count());
            kept += match labels.table() {
                Some(table) => count_kept(table, entries),
                None => count_kept(&*labels.get(), entries),
            };
        }
        kept
    }

    /// Whether blocks pass through unchanged, because there are no external labels or rules.
    pub fn is_identity(&self) -> bool {
        self.external_labels.is_empty() && self.rules.is_empty() && self.spreader.is_none()
    }

    /// The number of malformed blocks encountered. All their series are dropped.
    pub fn malformed_blocks(&self) -> u64 {
        self.malformed_blocks
    }

    /// Returns the target's encoded labels and the index of its `Shape` (its label names and the
    /// values that relabelling reads), from the cache if possible.
    pub fn target(&mut self, target: &Target) -> Arc<KnownTarget> {
        let known = self.targets.get(&target.id);
        known.unwrap_or_else(|| self.add_target(target, None))
    }

    /// Like `target`, but `sweep` evicts the entry once the target has been dropped.
    pub(crate) fn shared_target(&mut self, target: &Arc<Target>) -> Arc<KnownTarget> {
        if let Some(known) = self.targets.get(&target.id) {
            return known;
        }
        if Arc::strong_count(target) == 1 {
            let is_gone = |(_, source): &mut (Id, Weak<Target>)| source.strong_count() == 0;
            while let Some((id, _)) = self.short_lived.pop_front_if(is_gone) {
                self.targets.remove(&id);
            }
            (self.short_lived).push_back((target.id, Arc::downgrade(target)));
        }
        self.add_target(target, Some(Arc::downgrade(target)))
    }

    /// See `ShardQueue::set_former`.
    pub(crate) fn set_former(&mut self, former: &[Box<str>]) {
        if let Some(spreader) = &mut self.spreader {
            spreader.set_former(former);
        }
    }

    /// Like `shared_target`. Call it before asking about the record's blocks.
    pub(crate) fn target_of(&mut self, scrape: &Scrape) -> Arc<KnownTarget> {
        if let Some(spreader) = &mut self.spreader {
            spreader.follow(&scrape.route);
        }
        self.shared_target(&scrape.target)
    }

    /// How many of the `unsent` samples in `range` of a scrape were dropped by the rules. The rest
    /// went to other URLs.
    pub(crate) fn by_rules(
        &mut self,
        scrape: &Scrape,
        target: &KnownTarget,
        range: Range<u32>,
        unsent: u32,
    ) -> u32 {
        if self.spreader.is_none() || unsent == 0 {
            return unsent;
        }
        let (mut at, mut dropped) = (0, 0);
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            if let Some((first, from, to)) = clip(run, &mut at, &range)
                && let Some(block) = self.relabelled(&run.block, target)
                && let Some(spreader) = &mut self.spreader
            {
                let (block, series) = ((&*block, target.shape), first..first + (to - from));
                dropped += spreader.dropped_by_rules(block, &target.labels, series);
            }
        }
        self.spread_out += u64::from(unsent.saturating_sub(dropped));
        dropped.min(unsent)
    }

    /// The number of samples that were left to other URLs.
    pub(crate) fn spread_out(&self) -> u64 {
        self.spread_out
    }

    fn add_target(&mut self, target: &Target, source: Option<Weak<Target>>) -> Arc<KnownTarget> {
        let (names, shape) = (!self.is_identity()).then(|| self.shape(target)).unzip();
        let known = Arc::new(KnownTarget {
            labels: TargetLabels::new(target),
            shape: shape.unwrap_or(0),
            names,
            source,
        });
        self.targets.insert(target.id, known.clone(), 1);
        known
    }

    /// Returns `block` with external labels and write relabelling applied, or `None` if the
    /// endpoint has neither.
    pub fn block(&mut self, block: &Arc<Block>, target: &KnownTarget) -> Option<Arc<Block>> {
        let block = self.relabelled(block, target)?;
        let Some(spreader) = &mut self.spreader else {
            return Some(block);
        };
        Some(spreader.share(
            (block, target.shape),
            &target.labels,
            target.source.as_ref(),
        ))
    }

    fn relabelled(&mut self, block: &Arc<Block>, target: &KnownTarget) -> Option<Arc<Block>> {
        if self.is_identity() {
            return None;
        }
        let key = (block.id, target.shape);
        let compresses = block.labels.is_compressed();
        let derived = match self.blocks.get(&key) {
            Some(derived) if !compresses || derived.labels.is_compressed() => return Some(derived),
            Some(derived) => {
                self.blocks.remove(&key);
                derived
            }
            None => {
                let shape = target.names.as_deref()?;
                let mut oversized = None;
                let (labels, rules) = (&self.external_labels, &self.rules);
                let derived = derive(block, shape, labels, rules, &mut oversized);
                self.oversized.insert(key, oversized);
                Arc::new(derived.unwrap_or_else(|Malformed| {
                    self.malformed_blocks += 1;
                    without_series(block)
                }))
            }
        };
        if compresses {
            derived.labels.compress(match block.labels.table() {
                Some(_) => Prefer::Speed,
                None => Prefer::Size,
            });
        }
        let bytes = size_of::<Block>() + derived.labels.memory_bytes();
        self.sources.insert(block.id, Arc::downgrade(block));
        self.blocks.insert(key, derived.clone(), bytes);
        Some(derived)
    }

    /// Evicts the cache entries of blocks and targets that no longer exist.
    pub fn sweep(&mut self) {
        let exists = |target: &Weak<Target>| target.strong_count() > 0;
        self.targets
            .retain(&|_, known| known.source.as_ref().is_none_or(exists));
        self.short_lived = VecDeque::new();
        self.shapes.retain(|shape, _| Arc::strong_count(shape) > 1);
        let room = 2 * self.shapes.len();
        self.shapes.shrink_to(room);
        let shapes: AHashSet<u32> = self.shapes.values().copied().collect();
        let is_identity = self.is_identity();
        self.sources.retain(|_, block| block.strong_count() > 0);
        let room = 2 * self.sources.len();
        self.sources.shrink_to(room);
        let lives = |(block, shape): &(Id, u32)| {
            self.sources.contains_key(block) && (is_identity || shapes.contains(shape))
        };
        self.references.retain(&|key, _| lives(key));
        self.oversized.retain(&lives);
        if let Some(spreader) = &mut self.spreader {
            spreader.retain(&lives);
        }
        self.blocks.retain(&|key, block| {
            if block.labels.is_compressed() {
                block.labels.compress(Prefer::Size);
            }
            lives(key)
        });
    }

    /// Approximate memory used by the caches, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let shares = self.spreader.as_ref().map_or(0, |one| one.memory_bytes());
        self.targets.cost() * TARGET_BYTES + self.blocks.cost() + self.references.cost() + shares
    }

    /// Clears the caches, for when the IDs of blocks and targets are no longer valid.
    pub fn forget(&mut self) {
        self.targets.clear();
        self.blocks.clear();
        self.references.clear();
        self.oversized.retain(&|_| false);
        if let Some(spreader) = &mut self.spreader {
            spreader.retain(&|_| false);
        }
    }

    fn shape(&mut self, target: &Target) -> (Arc<Shape>, u32) {
        let shape: Shape = target
            .labels
            .iter()
            .map(|(name, value)| (name.clone(), self.rules.reads(name).then(|| value.clone())))
            .collect();
        if let Some((shape, index)) = self.shapes.get_key_value(&shape) {
            return (shape.clone(), *index);
        }
        // Targets share a `Shape` if relabelling cannot tell them apart. If a rule reads a label
        // such as `instance`, each target has its own, so clear the caches to bound their number.
        if self.shapes.len() >= TARGETS_MAX || self.next_shape == u32::MAX {
            self.shapes.clear();
            self.next_shape = 0;
            self.forget();
        }
        let (shape, index) = (Arc::new(shape), self.next_shape);
        self.next_shape += 1;
        self.shapes.insert(shape.clone(), index);
        (shape, index)
    }
}

fn count_kept(block: &impl SeriesLabels, entries: Range<u32>) -> u32 {
    entries.filter(|index| !block.is_dropped(*index)).count() as u32
}

/// Applies external labels and write relabelling to all series of `block`. The result is valid for
/// all targets that have the label names and values listed in `shape`.
fn derive(
    block: &Block,
    shape: &Shape,
    external_labels: &Labels,
    rules: &Rules,
    oversized: &mut Option<Oversized>,
) -> Result<Block, Malformed> {
    let (id, block) = (block.id, &*block.labels.get());
    let mut bytes = Vec::with_capacity(block.bytes.len());
    let mut holes = Vec::with_capacity(block.holes.len());
    let mut entries = Vec::with_capacity(block.entries.len());
    let mut labels = LabelsBuilder::new();
    let read = (0..=u16::MAX).zip(shape);
    let read = read.filter_map(|(index, (name, value))| Some((index, &**name, value.as_deref()?)));
    let mut room = BlockRoom::new(rules, read, external_labels);
    for index in 0..block.entries.len() as u32 {
        read_entry(block, index, shape, &mut labels)?;
        for (name, value) in external_labels.iter() {
            if labels.get(name).is_none() {
                labels.set_text(name, value);
            }
        }
        let own = &block.bytes[block.entry(index).0];
        let verdict = room.apply(&mut labels, own.len());
        if let Err(excess) = verdict {
            let first = || Oversized::new(own, excess);
            oversized.get_or_insert_with(first).indexes.push(index);
        }
        if verdict == Ok(Verdict::Keep) {
            // `labelmap` can produce an empty name, which no receiver accepts.
            for (name, value) in labels.iter().filter(|(name, _)| !name.is_empty()) {
                match value {
                    Value::Text(text) => put_label(&mut bytes, name, text),
                    Value::Target(target_label) => holes.push(Hole {
                        offset: bytes.len() as u32,
                        target_label: *target_label,
                    }),
                }
            }
        }
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    Ok(Block {
        // Keep the original block's id. The caches tell relabelled versions of a block apart by the
        // target labels (`Shape`) that they were made for.
        id,
        labels: BlockLabels {
            bytes: bytes.into(),
            entries: entries.into(),
            holes: holes.into(),
        }
        .into(),
        families: Box::default(),
    })
}

/// Decodes the labels of series `index` into `labels`. A target label gets its value if `shape` has
/// it, and otherwise stays a placeholder.
fn read_entry(
    block: &BlockLabels,
    index: u32,
    shape: &Shape,
    labels: &mut LabelsBuilder,
) -> Result<(), Malformed> {
    labels.clear();
    let (range, holes) = block.entry(index);
    for hole in holes {
        let (name, value) = shape.get(usize::from(hole.target_label)).ok_or(Malformed)?;
        let value = match value {
            Some(text) => Value::Text(text.to_string()),
            None => Value::Target(hole.target_label),
        };
        labels.set(name, value);
    }
    let bytes = block.bytes.get(range).ok_or(Malformed)?;
    let mut at = 0;
    while at < bytes.len() {
        let (name, value) = get_label(bytes, &mut at)?;
        labels.set_text(name, value);
    }
    Ok(())
}

/// Returns a block with as many series as `block`, all marked as dropped.
fn without_series(block: &Block) -> Block {
    let dropped = BlockEntry {
        bytes_end: 0,
        holes_end: 0,
    };
    Block {
        id: block.id,
        labels: BlockLabels {
            bytes: Box::default(),
            entries: vec![dropped; block.labels.count() as usize].into(),
            holes: Box::default(),
        }
        .into(),
        families: Box::default(),
    }
}
