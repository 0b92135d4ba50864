//! Applies an endpoint's external labels and write relabelling to blocks of series, and caches the
//! results.
//!
//! A `Block` holds the encoded labels of many series, with placeholders ("holes") for the target's
//! labels. The labels sent depend only on the block, the endpoint's settings and the target's shape
//! (see below). The relabelled (*derived*) block has placeholders too, and is shared by all targets
//! for which it is equal. A series that write relabelling drops is left without labels.
//!
//! **Shape**: the names of the target's labels, plus the values that write relabelling reads.
//! **Invariant**: filling in a derived block's placeholders gives the same labels as applying
//! external labels and `Rules::apply` to the plain label set (property test in `tests/derive.rs`).

use super::generations::GenerationalCache;
use super::metadata::Metadata;
use super::oversized::OversizedBlocks;
use super::references::References;
use super::relabel::{TargetShape, relabel, without_series};
use super::replica::Replica;
use super::spread::Spreader;
use super::wire::Malformed;
use super::{TargetLabels, clip_run};
use ahash::{AHashMap, AHashSet, RandomState};
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::Rules;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::{Block, Id, Prefer, Target};
use ringscrape_wal::scrape::{Position, Scrape};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Approximate size limit of the cache of relabelled blocks. The least recently used are evicted.
const DERIVED_BYTES_MAX: usize = 256 << 20;
/// Approximate size limit of the cache that holds, for remote write 2.0, each series' labels as
/// references to interned strings.
const REFERENCES_BYTES_MAX: usize = 512 << 20;
/// Approximate memory used by one entry of `Deriver::versions`.
const VERSION_BYTES: usize = 48;
/// Approximate memory used by one target's encoded labels.
const TARGET_BYTES: usize = 264;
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
    names: Option<Arc<TargetShape>>,
    /// The target, if `Deriver::sweep` is to evict this entry once the target is dropped.
    source: Option<Weak<Target>>,
    /// The HA replica of the target's scrapes, cached for as long as they begin with this block.
    replica: Mutex<Option<(Id, Replica)>>,
}

/// Tells the relabelled versions of a block apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum BlockVersion {
    /// The index of the target's shape, if the rules read none of its label values.
    Shape(u32),
    /// A keyed hash of the result. Rules that read a target label such as `pod` run for each
    /// target, but the results are usually equal.
    Content(u64),
}

/// Applies one endpoint's external labels and write relabelling to blocks, with caching.
#[derive(Debug)]
pub struct Deriver {
    external_labels: Labels,
    rules: Rules,
    adds_suffixes: Option<bool>,
    shapes: AHashMap<Arc<TargetShape>, u32>,
    /// The index of the next new shape. An index is not used again while a cache has it.
    next_shape: u32,
    targets: GenerationalCache<Id, Arc<KnownTarget>>,
    /// The cached targets that only their record keeps alive, oldest first. They are evicted soon
    /// after that record is dropped, because thousands of small targets would pile up until a
    /// sweep.
    short_lived: VecDeque<(Id, Weak<Target>)>,
    /// The hash in `BlockVersion::Content`, by block and shape.
    versions: GenerationalCache<(Id, u32), u64>,
    blocks: GenerationalCache<(Id, BlockVersion), Arc<Block>>,
    references: GenerationalCache<(Id, BlockVersion), Arc<References>>,
    /// The original blocks from which cached values were computed. `sweep` evicts a value once its
    /// original is dropped.
    sources: AHashMap<Id, Weak<Block>>,
    hasher: RandomState,
    malformed_blocks: u64,
    pub(crate) oversized: OversizedBlocks,
    /// Set if the endpoint is one of several URLs, or has taken over another endpoint's backlog.
    spreader: Option<Box<Spreader>>,
    samples_for_other_urls: u64,
}

impl Deriver {
    /// Creates an empty cache that applies the external labels and write relabelling rules of
    /// `endpoint`.
    #[doc(hidden)]
    pub fn for_endpoint(endpoint: &EndpointConfig) -> Self {
        Self {
            external_labels: endpoint.external_labels.clone(),
            rules: endpoint.write_relabel_configs.clone(),
            adds_suffixes: endpoint.conversion.adds_suffixes,
            shapes: AHashMap::new(),
            next_shape: 0,
            targets: GenerationalCache::new(TARGETS_MAX),
            short_lived: VecDeque::new(),
            versions: GenerationalCache::new(DERIVED_BYTES_MAX),
            blocks: GenerationalCache::new(DERIVED_BYTES_MAX),
            references: GenerationalCache::new(REFERENCES_BYTES_MAX),
            sources: AHashMap::new(),
            hasher: RandomState::new(),
            malformed_blocks: 0,
            oversized: OversizedBlocks::new(),
            spreader: Spreader::new(endpoint, &[]).map(Box::new),
            samples_for_other_urls: 0,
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
        let derived = self.block(block, target);
        // With several URLs, the series that remain for this one can differ from target to target.
        let share = derived.as_ref().filter(|share| share.id != block.id);
        let source = share.unwrap_or(block);
        let version = self.version(source.id, target);
        let key = (
            source.id,
            version.unwrap_or(BlockVersion::Shape(target.shape)),
        );
        if let Some(references) = self.references.get(&key) {
            return Some(references);
        }
        let mut foreign = AHashSet::new();
        let family = |name: &str| {
            let found = known?.family_in(block, name);
            if found.is_none_or(|family| {
                !block
                    .all_families()
                    .any(|other_family| std::ptr::eq(other_family, family))
            }) {
                let stem = name.rsplit_once('_').map_or(name, |(stem, _)| stem);
                foreign.extend([name, stem].map(super::metadata::name_hash));
            }
            found
        };
        match References::new(derived.as_deref().unwrap_or(block), family) {
            Ok(mut references) => {
                references.outside_families = foreign.into_iter().collect();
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

    /// Drops the `references` whose metadata may be outdated, now that these families have changed.
    pub(crate) fn forget_references(&mut self, changed: &AHashSet<u64>) {
        self.references.retain(&|_, references| {
            !references
                .outside_families
                .iter()
                .any(|name| changed.contains(name))
        });
    }

    /// Counts the samples in `range` of a scrape that write relabelling keeps.
    pub fn kept(&mut self, scrape: &Scrape, target: &KnownTarget, range: Range<u32>) -> u32 {
        if self.only_adds_labels() && self.spreader.is_none() && self.malformed_blocks == 0 {
            return range.end - range.start;
        }
        let mut at = 0;
        let mut kept = 0;
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            let Some((first, from, to)) = clip_run(run, &mut at, &range) else {
                continue;
            };
            let derived = self.block(&run.block, target);
            let labels = &derived.as_deref().unwrap_or(&run.block).labels;
            let entries = first..(first + (to - from)).min(labels.count());
            kept += labels.count_labelled(entries);
        }
        kept
    }

    /// Whether adding external labels is the only change to a series.
    fn only_adds_labels(&self) -> bool {
        self.rules.is_empty() && self.adds_suffixes.is_none()
    }

    /// Whether blocks pass through unchanged, because there are no external labels or rules.
    pub fn is_identity(&self) -> bool {
        self.external_labels.is_empty() && self.only_adds_labels() && self.spreader.is_none()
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
            self.short_lived
                .push_back((target.id, Arc::downgrade(target)));
        }
        self.add_target(target, Some(Arc::downgrade(target)))
    }

    /// See `EndpointQueue::set_former_identities`.
    pub(crate) fn set_former_identities(&mut self, endpoint: &EndpointConfig, former: &[Box<str>]) {
        if let Some(spreader) = &mut self.spreader {
            spreader.set_former_identities(endpoint, former);
        } else if let Some(spreader) = Spreader::new(endpoint, former) {
            // The cached targets have no shapes if blocks have so far passed through unchanged.
            self.forget();
            self.spreader = Some(Box::new(spreader));
        }
    }

    /// Whether records of one route are divided among the URLs in the same way at both positions.
    pub(crate) fn has_same_spread(&self, first: Position, last: Position) -> bool {
        let spreader = self.spreader.as_ref();
        spreader.is_none_or(|spreader| {
            spreader.acknowledged_count(first) == spreader.acknowledged_count(last)
        })
    }

    /// Like `shared_target`, and also prepares for this record. Call it before relabelling the
    /// record's blocks.
    pub(crate) fn target_of(&mut self, scrape: &Scrape, position: Position) -> Arc<KnownTarget> {
        let has_grown = self.blocks.has_grown() || self.references.has_grown();
        if has_grown || self.spreader.as_deref().is_some_and(Spreader::has_grown) {
            self.sweep();
        }
        if let Some(spreader) = &mut self.spreader {
            spreader.prepare_for(&scrape.route, position);
        }
        self.shared_target(&scrape.target)
    }

    /// The HA replica of a scrape of which some samples are sent.
    pub(crate) fn replica(&mut self, scrape: &Scrape, target: &KnownTarget) -> Replica {
        let mut known = target
            .replica
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let first = scrape.layout.runs.first().map(|run| run.block.id);
        // Keep `Several`, because it also applies to the staleness markers of a failed scrape.
        let holds =
            |(id, replica): &(Id, Replica)| Some(*id) == first || *replica == Replica::Several;
        if let Some((_, replica)) = known.filter(holds) {
            return replica;
        }
        let relabelled = &mut |block: &Arc<Block>| self.relabelled(block, target);
        let replica = Replica::of_scrape(scrape, &target.labels, relabelled);
        *known = first.zip(replica);
        replica.unwrap_or(Replica::None)
    }

    /// How many of the `unsent` samples in `range` of a scrape were dropped by the rules. The rest
    /// went to other URLs.
    pub(crate) fn dropped_by_rules(
        &mut self,
        scrape: &Scrape,
        target: &KnownTarget,
        range: Range<u32>,
        unsent: u32,
    ) -> u32 {
        if self.spreader.is_none() || unsent == 0 {
            return unsent;
        }
        let mut at = 0;
        let mut dropped = 0;
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            if let Some((first, from, to)) = clip_run(run, &mut at, &range)
                && let Some(block) = self.relabelled(&run.block, target)
                && let Some(spreader) = &mut self.spreader
            {
                let series = first..first + (to - from);
                dropped += spreader.dropped_by_rules(&block, target.shape, &target.labels, series);
            }
        }
        self.samples_for_other_urls += u64::from(unsent.saturating_sub(dropped));
        dropped.min(unsent)
    }

    /// Whether some series may be left to other URLs.
    pub(crate) fn is_spreading(&self) -> bool {
        self.spreader.is_some()
    }

    /// The number of samples that were left to other URLs.
    pub(crate) fn samples_for_other_urls(&self) -> u64 {
        self.samples_for_other_urls
    }

    fn add_target(&mut self, target: &Target, source: Option<Weak<Target>>) -> Arc<KnownTarget> {
        // A caller of the public `target` may fill placeholders from `TargetLabels::new`, so it
        // must get no placeholders for added labels.
        let may_add = source.is_some();
        let shape = (!self.is_identity()).then(|| self.shape(target, may_add));
        let (names, shape) = shape.unzip();
        let known = Arc::new(KnownTarget {
            labels: match &names {
                Some(shape) => shape.labels_of(target),
                None => TargetLabels::new(target),
            },
            shape: shape.unwrap_or(0),
            names,
            source,
            replica: Mutex::default(),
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
        Some(spreader.share(block, target.shape, &target.labels, target.source.as_ref()))
    }

    pub(crate) fn relabelled(
        &mut self,
        block: &Arc<Block>,
        target: &KnownTarget,
    ) -> Option<Arc<Block>> {
        if self.is_identity() {
            return None;
        }
        let version = self.version(block.id, target);
        let known =
            version.and_then(|version| Some((version, self.blocks.get(&(block.id, version))?)));
        let (version, derived) = match known {
            Some((_, derived))
                if derived.labels.is_compressed() || !block.labels.is_compressed() =>
            {
                return Some(derived);
            }
            Some(known) => known,
            None => self.relabel(block, target.names.as_deref()?, target.shape),
        };
        let key = (block.id, version);
        self.blocks.remove(&key);
        if block.labels.is_compressed() {
            derived.labels.compress(match block.labels.table() {
                Some(_) => Prefer::Speed,
                None => Prefer::Size,
            });
        }
        // Without rules, the result keeps the original labels alive until a sweep, so count them
        // too.
        let held = usize::from(self.only_adds_labels()) * block.labels.memory_bytes();
        let bytes = block_bytes(&derived) + held;
        self.sources.insert(block.id, Arc::downgrade(block));
        self.blocks.insert(key, derived.clone(), bytes);
        Some(derived)
    }

    /// The version of a block that `target` gets, if that is known.
    fn version(&mut self, block: Id, target: &KnownTarget) -> Option<BlockVersion> {
        match target
            .names
            .as_deref()
            .is_some_and(TargetShape::has_read_labels)
        {
            true => self
                .versions
                .get(&(block, target.shape))
                .map(BlockVersion::Content),
            false => Some(BlockVersion::Shape(target.shape)),
        }
    }

    /// Runs the rules for the shape with this index. Returns the cached result if it is equal.
    fn relabel(
        &mut self,
        block: &Block,
        shape: &TargetShape,
        index: u32,
    ) -> (BlockVersion, Arc<Block>) {
        let key = (block.id, index);
        let mut oversized = None;
        let labels = &self.external_labels;
        let rules = &self.rules;
        let derived = relabel(block, shape, labels, rules, &mut oversized);
        self.oversized.insert(key, oversized);
        let derived = derived.unwrap_or_else(|Malformed| {
            self.malformed_blocks += 1;
            without_series(block)
        });
        if !shape.has_read_labels() {
            return (BlockVersion::Shape(index), Arc::new(derived));
        }
        let hash = self.hasher.hash_one(derived.labels.get());
        self.versions.remove(&key);
        self.versions.insert(key, hash, VERSION_BYTES);
        let equal = self.blocks.get(&(block.id, BlockVersion::Content(hash)));
        (
            BlockVersion::Content(hash),
            equal.unwrap_or_else(|| Arc::new(derived)),
        )
    }

    /// Evicts the cache entries of blocks and targets that no longer exist.
    pub fn sweep(&mut self) {
        let exists = |target: &Weak<Target>| target.strong_count() > 0;
        self.targets
            .retain(&|_, known| known.source.as_ref().is_none_or(exists));
        self.short_lived = VecDeque::new();
        self.shapes.retain(|shape, _| Arc::strong_count(shape) > 1);
        let capacity = 2 * self.shapes.len();
        self.shapes.shrink_to(capacity);
        let shapes: AHashSet<u32> = self.shapes.values().copied().collect();
        let is_identity = self.is_identity();
        self.sources.retain(|_, block| block.strong_count() > 0);
        let capacity = 2 * self.sources.len();
        self.sources.shrink_to(capacity);
        let lives = |(block, shape): &(Id, u32)| {
            self.sources.contains_key(block) && (is_identity || shapes.contains(shape))
        };
        self.versions.retain(&|key, _| lives(key));
        let mut contents = AHashSet::new();
        for ((block, _), hash) in self.versions.iter() {
            contents.insert((*block, *hash));
        }
        let is_used = |&(block, version): &(Id, BlockVersion)| match version {
            BlockVersion::Shape(shape) => lives(&(block, shape)),
            BlockVersion::Content(hash) => contents.contains(&(block, hash)),
        };
        self.references.retain(&|key, _| is_used(key));
        self.oversized.retain(&lives);
        if let Some(spreader) = &mut self.spreader {
            spreader.retain(&lives);
        }
        self.blocks.retain(&|key, block| {
            if block.labels.is_compressed() {
                block.labels.compress(Prefer::Size);
            }
            is_used(key)
        });
        self.blocks.update_costs(&|block| block_bytes(block));
    }

    /// Approximate memory used by the caches, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let shares = self
            .spreader
            .as_ref()
            .map_or(0, |spreader| spreader.memory_bytes());
        let blocks = self.versions.cost() + self.blocks.cost() + self.references.cost();
        self.targets.cost() * TARGET_BYTES + blocks + shares
    }

    /// Clears the caches, for when the IDs of blocks and targets are no longer valid.
    pub fn forget(&mut self) {
        self.targets.clear();
        self.versions.clear();
        self.blocks.clear();
        self.references.clear();
        self.oversized.retain(&|_| false);
        if let Some(spreader) = &mut self.spreader {
            spreader.retain(&|_| false);
        }
    }

    fn shape(&mut self, target: &Target, may_add: bool) -> (Arc<TargetShape>, u32) {
        let mut shape = TargetShape::new(target, &self.rules, self.adds_suffixes);
        if let Some((shape, index)) = self.shapes.get_key_value(&shape) {
            return (shape.clone(), *index);
        }
        if self.only_adds_labels() {
            shape.set_only_external(&self.external_labels);
        } else if may_add {
            shape.find_added(&self.external_labels, &self.rules);
        }
        // Targets share a `Shape` if relabelling cannot tell them apart. If a rule reads a label
        // such as `instance`, each target has its own, so clear the caches to bound their number.
        if self.shapes.len() >= TARGETS_MAX || self.next_shape == u32::MAX {
            self.shapes.clear();
            self.next_shape = 0;
            self.forget();
        }
        let shape = Arc::new(shape);
        let index = self.next_shape;
        self.next_shape += 1;
        self.shapes.insert(shape.clone(), index);
        (shape, index)
    }
}

fn block_bytes(block: &Block) -> usize {
    size_of::<Block>() + block.labels.memory_bytes()
}
