//! The caches through which one shard's targets share blocks of exposed text, their relabelled
//! series, and the line lists of whole bodies (`Layout`).

use super::block_cache::{BlockCache, BlockStore};
use super::collide::{self, CollisionInput};
use super::derive::{Derivation, SeriesRules};
use super::families::{SharedFamilies, are_outdated};
use super::hashed::SyntaxInterners;
use super::inherit::InheritedFamilies;
use super::interner::Interner;
use super::layout::Layout;
use super::line_set::LineSet;
use super::regroup::Regrouping;
use super::retyped::is_retyped;
use super::run::{BlockPair, TextRun};
use super::scratch::{LineSource, Scratch, Segment};
use super::shape::TargetShape;
use super::sharing::{self, BlockIndex, PlacedRun};
use super::text_block::{EntryKind, NewLines, TextBlock};
use ahash::RandomState;
use ringscrape_exposition::Dialect;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::{self as wal, Id, next_id};
use ringscrape_wal::pool::ScrapePool;
use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher};
use std::rc::{Rc, Weak};

/// How many scratch buffers are kept for reuse.
const SCRATCH_BUFFERS_MAX: usize = 8;
/// No further scratch buffer is kept once the kept ones have this total size, because each would
/// grow to fit the largest body.
const SCRATCH_BYTES_SOFT: usize = 256 << 10;
/// A scratch buffer with capacity for more samples than this is not kept.
const SCRATCH_SAMPLES_MAX: usize = 1 << 18;
/// If a new target has at least this many series, its cached text and labels are compacted
/// immediately, without waiting for other targets that might share them. It shares only whole
/// blocks, because a few such targets would fill the index of lines.
pub(super) const LARGE_SERIES_MIN: u32 = 20_000;

/// One shard's shared text blocks, relabelling caches (`Derivation`) and layouts. Not shared
/// between threads.
#[derive(Debug, Default)]
pub struct Tables {
    hasher: RandomState,
    pub(super) texts: HashMap<u64, Vec<Rc<TextBlock>>, RandomState>,
    pub(super) derivations: HashMap<(SeriesRules, TargetShape), Rc<Derivation>, RandomState>,
    /// The stores of relabelled blocks, keyed by the rules and by `TargetShape::without_values`.
    pub(super) stores: HashMap<(SeriesRules, TargetShape), Rc<BlockStore>, RandomState>,
    pub(super) layouts: HashMap<u64, Vec<Rc<Layout>>, RandomState>,
    pub(super) index: BlockIndex,
    pub(super) syntaxes: SyntaxInterners,
    pub(super) kinds: Interner<[EntryKind]>,
    /// The metric families that blocks share. `None` if each block keeps its own in
    /// `Block::families`.
    pub(super) families: Option<Rc<SharedFamilies>>,
    pub(super) scratch: Vec<Scratch>,
    pool: Rc<ScrapePool>,
    pub(super) recent: RecentLayouts,
    pub(crate) regrouping: Regrouping,
    /// Unshared blocks whose text is to be dropped. The next field lists blocks whose labels are to
    /// be compressed.
    pub(super) texts_to_drop: Vec<Weak<BlockPair>>,
    pub(super) labels_to_compress: Vec<(Weak<BlockPair>, wal::Prefer)>,
    /// Bytes of text, labels and large buffers that were freed since `take_bytes_freed`.
    pub(super) bytes_freed: usize,
}

/// The cached lines (`Layout`) of the most recent new targets, newest last. The body of the next
/// new target may match one of them.
pub(crate) type RecentLayouts = Rc<RefCell<Vec<Rc<Layout>>>>;

/// The maximum number of layouts in `RecentLayouts`.
pub(super) const RECENT_MAX: usize = 8;

/// Which existing blocks may be reused for new lines.
#[derive(Debug, Clone, Copy)]
enum Reuse {
    Lines,
    WholeBlocks,
}

/// The inputs for building a layout.
pub(crate) struct LayoutParts<'a> {
    pub(crate) dialect: Dialect,
    pub(crate) runs: Vec<TextRun>,
    /// The sample lines with an honoured explicit timestamp.
    pub(crate) timestamped: LineSet,
    /// The text after the last sample line, or `None` if the scrape failed.
    pub(crate) tail: Option<&'a [u8]>,
    pub(crate) target: &'a wal::Target,
    /// If set, the ascending ranges of the lines that may repeat a series. All others are known to
    /// have distinct labels.
    pub(crate) new_lines: Option<Vec<(u32, u32)>>,
}

impl Tables {
    /// Creates empty tables with their own random hash key.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates empty tables. The value vectors of the WAL records that they produce are allocated
    /// from `pool`.
    pub fn with_pool(pool: Rc<ScrapePool>) -> Self {
        Self {
            pool,
            ..Self::default()
        }
    }

    /// Makes blocks share their metric families. These are then listed only by
    /// `Block::all_families`.
    #[doc(hidden)]
    #[must_use]
    pub fn sharing_families(self) -> Self {
        Self {
            families: Some(Rc::default()),
            ..self
        }
    }

    /// An empty vector with capacity for `len` values of a record.
    pub(crate) fn values(&self, len: u32) -> Vec<f64> {
        self.pool.values(len as usize)
    }

    /// The keyed hasher for all hashes in these tables.
    pub(crate) fn hasher(&self) -> &RandomState {
        &self.hasher
    }

    /// Returns a scratch buffer for reading one body.
    pub(crate) fn take_scratch(&mut self) -> Scratch {
        self.scratch.pop().unwrap_or_default()
    }

    /// The layouts that a new target's body may match.
    pub(crate) fn recent(&self) -> RecentLayouts {
        self.recent.clone()
    }

    /// Remembers the lines (`layout`) of a target's first scrape, so that the bodies of later new
    /// targets can be matched against them.
    pub(crate) fn note_recent(&self, layout: &Rc<Layout>) {
        let mut recent = self.recent.borrow_mut();
        recent.retain(|known| known.id() != layout.id());
        if recent.len() == RECENT_MAX {
            recent.remove(0);
        }
        recent.push(layout.clone());
    }

    /// Takes back a scratch buffer for reuse, and compacts some of the blocks that are queued for
    /// compaction.
    pub(crate) fn return_scratch(&mut self, mut scratch: Scratch) {
        self.compact_queued(scratch.values.len());
        self.bytes_freed += scratch.free_large();
        let kept_bytes: usize = self.scratch.iter().map(Scratch::memory_bytes).sum();
        if self.scratch.len() < SCRATCH_BUFFERS_MAX
            && kept_bytes < SCRATCH_BYTES_SOFT
            && scratch.values.capacity() <= SCRATCH_SAMPLES_MAX
        {
            self.scratch.push(scratch);
        }
    }

    /// Returns the `Derivation`, which relabels text blocks and caches the results, for `target`
    /// under `rules`.
    pub(crate) fn derivation(
        &mut self,
        target: &wal::Target,
        rules: &ScrapeRules,
    ) -> Rc<Derivation> {
        let key = (SeriesRules::of(rules), TargetShape::of(target, rules));
        let made = self
            .derivations
            .entry(key)
            .or_insert_with_key(|(rules, shape)| {
                let common = shape.without_values();
                let reads_labels = common != *shape;
                let store = self.stores.entry((rules.clone(), common)).or_default();
                let blocks = BlockCache::new(store.clone(), reads_labels);
                let rules = rules.clone();
                let shape = shape.clone();
                Rc::new(Derivation::new(rules, shape, blocks, self.families.clone()))
            });
        made.clone()
    }

    /// Converts `segments` to runs (ranges of lines in text blocks). Known lines refer to the `old`
    /// layout's blocks, and new lines to blocks interned from `fresh`.
    pub(crate) fn runs(
        &mut self,
        derivation: &Derivation,
        dialect: Dialect,
        old: Option<&Layout>,
        segments: &[Segment],
        new_lines: &NewLines,
    ) -> Vec<TextRun> {
        let store = derivation.blocks.store_id();
        let blocks = self.place_new_lines(store, dialect, old, new_lines, Reuse::Lines);
        let runs = self.join(derivation, old, segments, &blocks);
        let is_outdated = |old| {
            are_outdated(dialect, &runs, new_lines)
                || derivation.rules.feeds_otlp && is_retyped(dialect, old, segments, new_lines)
        };
        match old.is_some_and(is_outdated) {
            true => self.defragment(derivation, dialect, &runs),
            false => runs,
        }
    }

    /// Joins the known lines of `segments` with the new ones, which are in `blocks`.
    fn join(
        &self,
        derivation: &Derivation,
        old: Option<&Layout>,
        segments: &[Segment],
        blocks: &[PlacedRun],
    ) -> Vec<TextRun> {
        let fresh_len = blocks.last().map_or(0, |last| last.start + last.len);
        let old_runs = old.map_or(0, |old| old.runs.len());
        let mut runs: Vec<TextRun> = Vec::with_capacity(old_runs + segments.len() + blocks.len());
        let known = old.is_some_and(|old| old.derivation.id == derivation.id);
        let mut inherited = InheritedFamilies::default();
        if derivation.rules.types_each_block && (!known || fresh_len > 0) {
            each_range(old, segments, blocks, |block, pair, from, to| {
                inherited.read(block, !known || pair.is_none(), from, to);
            });
        }
        let derive =
            |block: &Rc<TextBlock>| derivation.block_pair(block, inherited.of(block), &self.hasher);
        if !known || self.regrouping.may_regroup(fresh_len) {
            let old = old.filter(|_| !known).into_iter().flat_map(|old| &old.runs);
            let texts = old
                .map(|run| &run.block)
                .chain(blocks.iter().map(|new| &new.block));
            self.relabel_together(derivation, texts.collect(), &inherited);
        }
        let push = |block: &Rc<TextBlock>, pair: Option<&Rc<_>>, from: u32, to: u32| match runs
            .last_mut()
        {
            Some(last) if last.block.id == block.id && last.to == from => last.to = to,
            _ => runs.push(TextRun {
                pair: pair
                    .filter(|_| known)
                    .map_or_else(|| derive(block), Rc::clone),
                from,
                to,
            }),
        };
        each_range(old, segments, blocks, push);
        runs
    }

    /// Relabels the blocks in `texts` that `derivation` has not cached yet and sorts their series
    /// by object, such as a pod (see `regroup`). Does nothing unless these blocks have enough lines
    /// in total.
    fn relabel_together(
        &self,
        derivation: &Derivation,
        mut texts: Vec<&Rc<TextBlock>>,
        inherited: &InheritedFamilies,
    ) {
        let mut seen = ahash::AHashSet::new();
        let cache = &derivation.blocks;
        let source = |text: &TextBlock| cache.source_hash(text.id, inherited.of(text));
        texts.retain(|text| cache.get(source(text)).is_none() && seen.insert(text.id));
        if !self.regrouping.is_worth_examining(&texts) {
            return;
        }
        let new = texts.into_iter().filter_map(|text| {
            let derived = derivation.relabel_block(text, inherited.of(text), &self.hasher);
            let key = cache.share_block(source(text), &derived);
            let is_new = cache.get(source(text)).is_none();
            is_new.then_some((key, text, derived))
        });
        let (keys, texts, mut derived): (Vec<_>, Vec<_>, Vec<_>) = new.collect();
        if self.regrouping.is_worth_examining(&texts) {
            let families = self.families.as_deref();
            self.regrouping
                .apply(&texts, &mut derived, families, &derivation.rules);
        }
        for ((key, text), derived) in keys.into_iter().zip(texts).zip(derived) {
            cache.add(key, text, derived);
        }
    }

    /// Assigns each new line to a block: to another target's block if `fresh` contains most of that
    /// block's lines, or else to a new block. Blocks that `old` already uses are skipped, because
    /// no line of a block may occur twice in a layout.
    fn place_new_lines(
        &mut self,
        store: Id,
        dialect: Dialect,
        old: Option<&Layout>,
        new_lines: &NewLines,
        reuse: Reuse,
    ) -> Vec<PlacedRun> {
        if new_lines.len() == 0 {
            return Vec::new();
        }
        let pass = next_id();
        for run in old.into_iter().flat_map(|old| &old.runs) {
            run.block.last_pass.set(Some(pass));
        }
        let is_small = new_lines.len() < LARGE_SERIES_MIN;
        let places = match reuse {
            Reuse::Lines if is_small => self.index.find(store, dialect, new_lines, pass),
            _ => None,
        };
        let indexed = is_small.then_some(store);
        let Some(places) = places else {
            return self.intern(dialect, new_lines, pass, indexed);
        };
        let mut rest = NewLines::default();
        for (line, _) in (0..).zip(&places).filter(|(_, place)| place.is_none()) {
            rest.push_from(new_lines, line);
        }
        let own = self.intern(dialect, &rest, pass, indexed);
        let lines =
            |placed: PlacedRun| (0..placed.len).map(move |entry| (placed.block.clone(), entry));
        let mut own = own.into_iter().flat_map(lines);
        let place = |place: Option<_>| place.or_else(|| own.next()).expect("BUG: a line is lost");
        sharing::join(places.into_iter().map(place))
    }

    /// Stores the lines of `fresh` as blocks, reusing equal blocks that `pass` has not taken. The
    /// blocks are added to the index for the `BlockStore` `indexed`.
    fn intern(
        &mut self,
        dialect: Dialect,
        new_lines: &NewLines,
        pass: Id,
        indexed: Option<Id>,
    ) -> Vec<PlacedRun> {
        let mut blocks = Vec::new();
        let pass = Some(pass);
        for (from, to) in new_lines.block_bounds() {
            let hash = new_lines.hash(&self.hasher, from, to);
            let known = self.texts.entry(hash).or_insert_with(bucket);
            let found = known.iter().find(|block| {
                block.dialect == dialect
                    && block.last_pass.get() != pass
                    && new_lines.equals(from, to, block)
            });
            let block = match found {
                Some(block) => block.clone(),
                None => {
                    let mut block = new_lines.block(dialect, from, to);
                    block.kinds = self.kinds.intern(block.kinds);
                    let block = Rc::new(block);
                    known.push(block.clone());
                    block
                }
            };
            block.last_pass.set(pass);
            if let Some(store) = indexed {
                self.index.add(store, &block, new_lines.len());
            }
            blocks.push(PlacedRun {
                start: from,
                block,
                from: 0,
                len: to - from,
            });
        }
        blocks
    }

    fn layout_hash(&self, derivation: &Derivation, runs: &[TextRun], stamped: &LineSet) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        (derivation.id, stamped).hash(&mut hasher);
        for run in runs {
            let lines = u128::from(run.from) << 32 | u128::from(run.to);
            hasher.write_u128(lines << 64 | u128::from(run.block.id.get()));
        }
        hasher.finish()
    }

    /// Returns the layout for `parts`, as relabelled by `derivation`. Reuses an equal layout if one
    /// exists.
    pub(crate) fn layout(
        &mut self,
        derivation: &Rc<Derivation>,
        parts: LayoutParts<'_>,
    ) -> Rc<Layout> {
        let hash = self.layout_hash(derivation, &parts.runs, &parts.timestamped);
        let known = self.layouts.entry(hash).or_insert_with(bucket);
        let mut equal = known
            .iter()
            .filter(|layout| layout.equals(derivation.id, &parts.runs, &parts.timestamped))
            .peekable();
        if let Some(layout) = equal.next_if(|layout| layout.collisions.is_shared) {
            return layout.clone();
        }
        let subject = CollisionInput {
            derivation,
            runs: &parts.runs,
            timestamped: &parts.timestamped,
            target: parts.target,
            hasher: &self.hasher,
        };
        let collisions = collide::find(&subject, parts.new_lines.as_deref());
        if let Some(layout) = equal.find(|layout| layout.collisions == collisions) {
            return layout.clone();
        }
        drop(equal);
        let layout = Rc::new(Layout::new(
            hash,
            derivation.clone(),
            parts.dialect,
            parts.runs,
            parts.timestamped,
            collisions,
            parts.tail.map(Into::into),
        ));
        known.push(layout.clone());
        layout
    }

    /// Defragments the line ranges `runs` by splitting their lines into blocks again, as if the
    /// text were new.
    pub(crate) fn defragment(
        &mut self,
        derivation: &Derivation,
        dialect: Dialect,
        runs: &[TextRun],
    ) -> Vec<TextRun> {
        let mut new_lines = NewLines::default();
        for run in runs {
            for entry in run.from..run.to {
                new_lines.push_entry(&run.block, entry);
            }
            if new_lines.is_seal_due() {
                self.seal(&mut new_lines, derivation, dialect);
            }
        }
        let all = Segment {
            at: 0,
            len: new_lines.len(),
            source: LineSource::New(0),
        };
        let store = derivation.blocks.store_id();
        let blocks = self.place_new_lines(store, dialect, None, &new_lines, Reuse::WholeBlocks);
        self.join(derivation, None, &[all], &blocks)
    }
}

/// Gives `push` the ranges of a body's lines in order, the known ones with their relabelled form.
fn each_range(
    old: Option<&Layout>,
    segments: &[Segment],
    blocks: &[PlacedRun],
    mut push: impl FnMut(&Rc<TextBlock>, Option<&Rc<BlockPair>>, u32, u32),
) {
    for segment in segments {
        match (segment.source, old) {
            (LineSource::Old(from), Some(layout)) => {
                let mut left = segment.len;
                let (mut run, mut entry) = layout.locate(from);
                while left > 0 {
                    let text = &layout.runs[run];
                    let count = left.min(text.to - entry);
                    push(&text.block, Some(&text.pair), entry, entry + count);
                    left -= count;
                    run += 1;
                    entry = layout.runs.get(run).map_or(0, |next| next.from);
                }
            }
            (LineSource::Old(_), None) => debug_assert!(false, "BUG: matched lines lack a layout"),
            (LineSource::New(from), _) => {
                let end = from + segment.len;
                let first = blocks.partition_point(|new| new.start + new.len <= from);
                for new in &blocks[first..] {
                    let low = from.max(new.start);
                    let high = end.min(new.start + new.len);
                    if low >= high {
                        break;
                    }
                    let entry = new.from + (low - new.start);
                    push(&new.block, None, entry, entry + (high - low));
                }
            }
        }
    }
}

/// An empty list for the values that have one hash. There is seldom more than one.
fn bucket<T>() -> Vec<T> {
    Vec::with_capacity(1)
}
