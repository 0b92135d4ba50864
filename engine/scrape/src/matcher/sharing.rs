//! Finds a body's new lines in the text blocks of other targets, so that similar bodies share them.
//!
//! Hosts that run the same program expose nearly the same lines, but each omits a few and adds a
//! few, so their blocks are rarely equal. A body therefore also uses an existing block if it
//! contains most of that block's lines.

use super::text_block::{NewLines, TextBlock};
use ahash::{AHashMap, AHashSet};
use ringscrape_exposition::Dialect;
use ringscrape_wal::definition::Id;
use std::rc::{Rc, Weak};

/// One line in this many, chosen by its hash, is entered in the index from lines to blocks.
const INDEXED_ONE_IN: u64 = 4;
/// The most lines in the index.
const INDEXED_MAX: usize = 14 << 10;
/// Bodies with this many new lines may use only half of the index, or a few of them would fill it.
const MANY_LINES: u32 = 4_000;
/// A block is not used if the lines in common are on average fewer than this in a row.
const RUN_LEN_MIN: usize = 3;

/// Consecutive new lines that are consecutive in a block too.
#[derive(Debug, Clone)]
pub(super) struct PlacedRun {
    /// The index of the run's first line among the new lines.
    pub(super) start: u32,
    pub(super) block: Rc<TextBlock>,
    /// The index of the run's first line in the block.
    pub(super) from: u32,
    pub(super) len: u32,
}

/// For each new line, the block that has it and its index there.
pub(super) type LineLocations = Vec<Option<(Rc<TextBlock>, u32)>>;

/// Maps a sample of lines to the latest block that contains them.
#[derive(Debug, Default)]
pub(super) struct BlockIndex {
    /// Keyed by a line's hash mixed with the ID of a `BlockStore`. Blocks are not shared across
    /// stores, because another store would have to relabel and keep all the block's series again,
    /// even those that the body does not have.
    blocks: AHashMap<u64, Weak<TextBlock>>,
}

impl BlockIndex {
    /// Adds a block of a body that has `new_lines` in all.
    pub(super) fn add(&mut self, store: Id, block: &Rc<TextBlock>, new_lines: u32) {
        let capacity = match new_lines < MANY_LINES {
            true => INDEXED_MAX,
            false => INDEXED_MAX / 2,
        };
        for key in keys(store, block.hashes.iter().copied()) {
            if self.blocks.len() < capacity {
                self.blocks.insert(key, Rc::downgrade(block));
            }
        }
    }

    /// Removes freed blocks from the index and, if it is nearly full, also the blocks that no
    /// targets share.
    pub(super) fn sweep(&mut self) {
        let is_roomy = self.blocks.len() < INDEXED_MAX / 2;
        self.blocks.retain(|_, block| {
            let block = block.upgrade();
            block.is_some_and(|block| is_roomy || !block.is_hashed())
        });
        let capacity = 2 * self.blocks.len();
        self.blocks.shrink_to(capacity);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<(u64, Weak<TextBlock>)>()
    }

    /// Finds the lines of `fresh` in existing blocks, and marks those blocks as taken by `pass`.
    /// Blocks that are marked already are left out. Returns `None` if no block is worth using.
    pub(super) fn find(
        &self,
        store: Id,
        dialect: Dialect,
        new_lines: &NewLines,
        pass: Id,
    ) -> Option<LineLocations> {
        let found = keys(store, new_lines.hashes()).filter_map(|key| self.blocks.get(&key));
        let mut blocks: Vec<_> = found.filter_map(Weak::upgrade).collect();
        blocks.retain(|block| block.dialect == dialect && block.last_pass.get() != Some(pass));
        // The oldest go first, so that all targets come to use the same blocks.
        blocks.sort_unstable_by_key(|block| block.id);
        blocks.dedup_by_key(|block| block.id);
        blocks.retain(|block| block.len() <= 2 * new_lines.len());
        if blocks.is_empty() {
            return None;
        }
        let mut search = BlockSearch::new(new_lines);
        for block in blocks {
            if search.try_block(&block) {
                block.last_pass.set(Some(pass));
            }
        }
        let places = search.places;
        places.iter().any(Option::is_some).then_some(places)
    }
}

fn keys(store: Id, hashes: impl Iterator<Item = u64>) -> impl Iterator<Item = u64> {
    let indexed = hashes.filter(|hash| hash.is_multiple_of(INDEXED_ONE_IN));
    indexed.map(move |hash| hash ^ store.get())
}

/// Merges the locations of consecutive lines into runs.
pub(super) fn join(places: impl Iterator<Item = (Rc<TextBlock>, u32)>) -> Vec<PlacedRun> {
    let mut all: Vec<PlacedRun> = Vec::new();
    for ((block, from), start) in places.zip(0..) {
        match all.last_mut() {
            Some(last) if last.block.id == block.id && last.from + last.len == from => {
                last.len += 1;
            }
            _ => all.push(PlacedRun {
                start,
                block,
                from,
                len: 1,
            }),
        }
    }
    all
}

/// The state of the search for existing blocks that contain one body's new lines.
struct BlockSearch<'a> {
    new_lines: &'a NewLines,
    /// The lines not yet found in a block, keyed by their hash. Equal lines have only one entry.
    unplaced: AHashMap<u64, u32>,
    /// The comments before each line.
    comments: AHashSet<&'a [u8]>,
    places: LineLocations,
}

impl<'a> BlockSearch<'a> {
    fn new(new_lines: &'a NewLines) -> Self {
        let comments = (0..new_lines.len()).map(|line| new_lines.comments(line));
        Self {
            new_lines,
            unplaced: new_lines.hashes().zip(0..).collect(),
            comments: comments.filter(|text| !text.is_empty()).collect(),
            places: vec![None; new_lines.len() as usize],
        }
    }

    /// Assigns to `block` the unplaced lines that it contains, if the block is worth using.
    fn try_block(&mut self, block: &Rc<TextBlock>) -> bool {
        let mut common = Vec::new();
        let mut others = Vec::new();
        for (entry, hash) in (0..).zip(&block.hashes) {
            match self.unplaced.get(hash) {
                Some(&line) if self.new_lines.is_line(line, block, entry) => {
                    common.push((entry, line))
                }
                _ => others.push(entry),
            }
        }
        let breaks = common
            .windows(2)
            .filter(|pair| pair[1] != (pair[0].0 + 1, pair[0].1 + 1));
        if common.len() < others.len()
            || breaks.count() * RUN_LEN_MIN > common.len()
            || !self.has_comments(block, &others)
        {
            return false;
        }
        for (entry, line) in common {
            // A block may have a line twice.
            if self
                .unplaced
                .remove(&block.hashes[entry as usize])
                .is_some()
            {
                self.places[line as usize] = Some((block.clone(), entry));
            }
        }
        true
    }

    /// Whether the body has the comments of these lines of `block`. A block's metadata is sent for
    /// every target that uses it.
    fn has_comments(&self, block: &TextBlock, entries: &[u32]) -> bool {
        block.all_comments(entries, |comments| {
            !comments.contains(&b'#') || self.comments.contains(comments)
        })
    }
}
