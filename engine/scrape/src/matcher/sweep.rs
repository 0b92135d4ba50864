//! Manages the memory of a shard's cache of exposed text and labels (`Tables`): frees unused
//! blocks, compacts unshared ones and reports usage.

use super::RC_BYTES;
use super::families::family_bytes;
use super::run::is_regrouped;
use super::tables::{LARGE_SERIES_MIN, RECENT_MAX, Tables};
use super::usage::CompactionVerdict;
use super::{Layout, Scratch, TextRun};
use ringscrape_wal::definition::{Block, Family, Id, Prefer, StoredLabels};
use std::collections::hash_map::Entry;
use std::rc::Rc;
use std::sync::Arc;

/// After each scrape, at least this many lines are compacted, if that many are waiting for
/// compaction.
const LINES_PER_STEP: usize = 256;
/// If a known body gains more new lines than this, they may come from a new version of the exporter
/// that other targets will soon share, so they are not compacted early. Compressing labels cannot
/// be undone, and changes how large blocks are sent.
const UNIQUE_LINES_MAX: u32 = 255;
/// A layout whose runs are on average at least this long is assumed to be stable.
const STABLE_RUN_LEN: usize = 16;

/// Memory use in bytes by purpose, excluding allocator overhead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    /// Exposed text, with hashes of its lines.
    pub text_bytes: usize,
    /// Hashes of lines whose text was dropped, and the data needed to rebuild that text.
    pub hashed_bytes: usize,
    /// Labels after relabelling. The WAL refers to the same memory.
    pub derived_bytes: usize,
    /// The layouts: each body's list of line ranges in text blocks.
    pub layout_bytes: usize,
    /// Scratch buffers kept for reuse by later scrapes.
    pub scratch_bytes: usize,
    /// How many text blocks there are.
    pub text_blocks: usize,
    /// How many text blocks keep hashes instead of their text.
    pub hashed_blocks: usize,
    /// How many relabelled blocks (`DerivedBlock`) there are.
    pub derived_blocks: usize,
    /// How many distinct cached bodies (`Layout`) there are.
    pub layouts: usize,
}

impl Tables {
    /// Drops the blocks and layouts that no target uses any more. The WAL keeps its own references.
    ///
    /// Blocks that few or no targets have shared since the last call are queued for compaction
    /// during the next scrapes: hashes replace their text, and their labels are compressed. Those
    /// that many targets have come to share get their text back.
    pub fn sweep(&mut self) {
        self.recent.borrow_mut().clear();
        self.layouts.retain(|_, layouts| {
            layouts.retain(|layout| Rc::strong_count(layout) > 1);
            !layouts.is_empty()
        });
        self.derivations
            .retain(|_, derivation| Rc::strong_count(derivation) > 1);
        self.stores.retain(|_, store| Rc::strong_count(store) > 1);
        self.stores.values().for_each(|store| store.sweep());
        for derivation in self.derivations.values() {
            derivation.blocks.sweep();
        }
        self.texts.retain(|_, blocks| {
            blocks.retain(|block| Rc::strong_count(block) > 1);
            !blocks.is_empty()
        });
        self.syntaxes.sweep();
        self.kinds.sweep();
        self.families.iter().for_each(|families| families.sweep());
        StoredLabels::clear_cache();
        self.texts_to_drop.clear();
        self.labels_to_compress.clear();
        for layout in self.layouts.values().flatten() {
            // Subtract the reference that `self.layouts` holds. A scrape in progress counts as one
            // more target.
            let targets = (Rc::strong_count(layout) - 1) as u32;
            for run in &layout.runs {
                run.block.usage.count(run.to - run.from, targets);
                run.derived.usage.count(run.to - run.from, targets);
            }
        }
        for layout in self.layouts.values().flatten() {
            for run in &layout.runs {
                match run.block.usage.take_verdict(run.block.len(), layout.len()) {
                    CompactionVerdict::Compact if run.block.may_drop_text() => {
                        self.texts_to_drop.push(Rc::downgrade(&run.pair));
                    }
                    CompactionVerdict::Restore => drop(run.block.lines()),
                    _ if run.block.keeps_old_labels() => {
                        self.texts_to_drop.push(Rc::downgrade(&run.pair));
                    }
                    CompactionVerdict::Compact | CompactionVerdict::Leave => {}
                }
                if run
                    .derived
                    .usage
                    .take_verdict(run.block.len(), layout.len())
                    == CompactionVerdict::Compact
                {
                    self.labels_to_compress.push((
                        Rc::downgrade(&run.pair),
                        compression_preference(layout, run),
                    ));
                }
            }
        }
        // Sweep the index after text has been restored, because it treats a block without text as
        // unshared.
        self.index.sweep();
    }

    /// Releases the cached lines (`layout`) that a target no longer uses, and frees them if no
    /// other target uses them. If this waited for the periodic `sweep`, a target whose series keep
    /// changing would leave one layout behind per scrape.
    pub(crate) fn release(&mut self, layout: Rc<Layout>) {
        // `self.layouts` and the argument hold one reference each.
        if Rc::strong_count(&layout) > 2 {
            return;
        }
        if let Entry::Occupied(mut known) = self.layouts.entry(layout.hash) {
            known.get_mut().retain(|other| !Rc::ptr_eq(other, &layout));
            if known.get().is_empty() {
                known.remove();
            }
        }
    }

    /// Schedules the compaction of cached text after a target's first scrape. A large layout is
    /// compacted at the end of this scrape, a small one only if none of the next few new targets
    /// shares it. Waiting for the periodic `sweep` would keep the text of all targets in memory at
    /// once, and leave a fragmented heap.
    ///
    /// If only a few lines are missing from the blocks of other targets, they are probably specific
    /// to this host and are compacted at once too. The blocks of other targets have IDs up to
    /// `before`.
    pub(crate) fn compact_early(&mut self, layout: &Layout, before: Id) {
        // Series that were sorted by object have ids that no other target has.
        let is_large = layout.len() >= LARGE_SERIES_MIN || is_regrouped(&layout.runs);
        if !is_large && has_few_new_lines(layout, before) {
            self.compact_new(layout, before);
        }
        let recent = self.recent();
        let recent = recent.borrow();
        let layout = match recent.first() {
            _ if is_large => layout,
            // No other target shares the layout if it has exactly three references: from
            // `self.layouts`, from `recent` and from its own target.
            Some(oldest) if recent.len() == RECENT_MAX && Rc::strong_count(oldest) == 3 => oldest,
            _ => return,
        };
        for run in layout
            .runs
            .iter()
            .filter(|run| !run.block.usage.was_common())
        {
            // No other layout shares the text block if it and its pair have two references each:
            // one from these tables, and one from the pair or from `run`.
            if is_large || Rc::strong_count(&run.block) + Rc::strong_count(&run.pair) == 4 {
                self.queue_compaction(layout, run);
            }
        }
    }

    /// Schedules the blocks added in `new` for compaction at the end of this scrape, if most of the
    /// `old` layout was compacted, or some of it and they are small. Otherwise a target whose
    /// series keep changing would hold its new text until `sweep` has run twice.
    pub(crate) fn compact_changes(&mut self, old: &Layout, new: &Layout, before: Id) {
        let hashed = lines_where(old, |run| run.block.is_hashed());
        if hashed > old.len() / 2 || (hashed > 0 && has_few_new_lines(new, before)) {
            self.compact_new(new, before);
        }
    }

    /// Schedules the blocks of `new` with ids above `before`. The others may be shared.
    fn compact_new(&mut self, new: &Layout, before: Id) {
        // Block ids increase over time, and new blocks are created in body order. So each new block
        // has a higher id than all blocks before it in the body.
        let mut newest = before;
        for run in &new.runs {
            if run.block.id > newest {
                newest = run.block.id;
                self.queue_compaction(new, run);
            }
        }
    }

    fn queue_compaction(&mut self, layout: &Layout, run: &TextRun) {
        self.texts_to_drop.push(Rc::downgrade(&run.pair));
        self.labels_to_compress.push((
            Rc::downgrade(&run.pair),
            compression_preference(layout, run),
        ));
    }

    /// Frees the spare buffers, which have grown to the size that the largest body needed. Returns
    /// only the bytes of the buffers for new lines, because the others are soon allocated again.
    #[doc(hidden)]
    pub fn free_scratch(&mut self) -> usize {
        self.scratch
            .drain(..)
            .map(|mut scratch| scratch.free_new_lines(0))
            .sum()
    }

    /// Frees the spare buffers and excess table capacity.
    pub fn trim(&mut self) {
        self.scratch = Vec::new();
        self.texts_to_drop = Vec::new();
        self.labels_to_compress = Vec::new();
        self.texts.shrink_to_fit();
        self.layouts.shrink_to_fit();
        self.stores.values().for_each(|store| store.trim());
    }

    /// Compacts some of the queued blocks, in proportion to the number of lines just `scraped`,
    /// which spreads the work over a scrape interval. Line text is dropped before labels are
    /// compressed, because dropping it needs to read the labels.
    pub(super) fn compact_queued(&mut self, scraped: usize) {
        let mut left = 2 * scraped + LINES_PER_STEP;
        while left > 0
            && let Some(pair) = self.texts_to_drop.pop()
        {
            if let Some(pair) = pair.upgrade() {
                self.bytes_freed += pair.block.drop_text(&pair.derived, &mut self.syntaxes);
                left = left.saturating_sub(pair.block.len() as usize);
            }
        }
        while left > 0
            && let Some((pair, compression_preference)) = self.labels_to_compress.pop()
        {
            let Some(pair) = pair.upgrade() else {
                continue;
            };
            for block in &pair.derived.blocks {
                let form = || (block.labels.is_compressed(), block.labels.table().is_some());
                let before = form();
                let freed = block.labels.compress(compression_preference);
                if form() != before {
                    self.bytes_freed += freed;
                    left = left.saturating_sub(block.labels.count() as usize);
                }
            }
        }
    }

    /// Returns the approximate bytes freed in large allocations since the last call.
    pub fn take_bytes_freed(&mut self) -> usize {
        std::mem::take(&mut self.bytes_freed)
    }

    /// Compacts all blocks, shared or not.
    #[cfg(test)]
    pub(crate) fn compact_all(&mut self) {
        for layout in self.layouts.values().flatten() {
            for run in &layout.runs {
                run.block.drop_any_text(&run.derived, &mut self.syntaxes);
                for block in &run.derived.blocks {
                    block.labels.compress(compression_preference(layout, run));
                }
            }
        }
    }

    /// The memory use of these tables.
    pub fn memory_use(&self) -> MemoryUse {
        let mut regrouped = ahash::AHashSet::new();
        let mut memory = MemoryUse::default();
        for block in self.texts.values().flatten() {
            let (text, hashed) = block.memory_bytes();
            memory.text_blocks += 1;
            memory.hashed_blocks += usize::from(hashed > 0);
            memory.text_bytes += text;
            memory.hashed_bytes += hashed;
        }
        memory.hashed_bytes += self.index.memory_bytes();
        memory.hashed_bytes += self.syntaxes.memory_bytes();
        memory.hashed_bytes += self.kinds.memory_bytes(|all| RC_BYTES + size_of_val(all));
        for store in self.stores.values() {
            store.for_each(|pair| {
                let derived = &pair.derived;
                memory.derived_blocks += 1;
                memory.derived_bytes += RC_BYTES + size_of_val(pair) + derived.memory_bytes();
                for block in &derived.blocks {
                    if derived.locations.is_empty() || regrouped.insert(block.id) {
                        memory.derived_bytes += block_bytes(block);
                    }
                }
            });
        }
        memory.derived_bytes += self.families.as_ref().map_or(0, |all| all.memory_bytes());
        for derivation in self.derivations.values() {
            memory.derived_bytes += derivation.blocks.memory_bytes();
        }
        for layout in self.layouts.values().flatten() {
            memory.layouts += 1;
            memory.layout_bytes += RC_BYTES + layout.memory_bytes();
        }
        memory.scratch_bytes = self.scratch.iter().map(Scratch::memory_bytes).sum();
        memory
    }
}

/// Chooses whether compressing a run's labels favours size or reading speed. Remote write caches
/// the encoded series of a stable body and then does not read their labels. Short runs indicate a
/// changing body, of which only the part that `regroup` has sorted is likely to be stable.
fn compression_preference(layout: &Layout, run: &TextRun) -> Prefer {
    match !run.derived.is_rarely_read && layout.runs.len() * STABLE_RUN_LEN > layout.len() as usize
    {
        true => Prefer::Speed,
        false => Prefer::Size,
    }
}

fn has_few_new_lines(layout: &Layout, before: Id) -> bool {
    lines_where(layout, |run| run.block.id > before) <= UNIQUE_LINES_MAX.min(layout.len() / 2)
}

fn lines_where(layout: &Layout, is: impl Fn(&TextRun) -> bool) -> u32 {
    let runs = layout.runs.iter().filter(|run| is(run));
    runs.map(|run| run.to - run.from).sum()
}

fn block_bytes(block: &Block) -> usize {
    let own: usize = block.families.iter().map(family_bytes).sum();
    let shared = block.all_families().count() - block.families.len();
    let families = own + shared * size_of::<Arc<Family>>();
    RC_BYTES + size_of::<Block>() + block.labels.memory_bytes() + families
}
