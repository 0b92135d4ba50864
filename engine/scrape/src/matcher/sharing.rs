//! Finds a body's new lines in the text blocks of other targets, so that similar bodies share them.
//!
//! Hosts of one program expose nearly the same lines, but each lacks a few and adds a few. Hardly
//! any two of their blocks are equal. So a body also uses the blocks of which it has most lines.

use super::text_block::{Fresh, TextBlock};
use ahash::{AHashMap, AHashSet};
use ringscrape_exposition::Dialect;
use ringscrape_wal::definition::Id;
use std::rc::{Rc, Weak};

/// One line in this many, chosen by its hash, leads to its block.
const INDEXED_ONE_IN: u64 = 4;
/// The most lines in the index.
const INDEXED_MAX: usize = 14 << 10;
/// Bodies with this many new lines may fill only half of the index, or a few would leave no room.
const MANY_LINES: u32 = 4_000;
/// A block is not used if the lines in common are on average fewer than this in a row.
const RUN_LEN_MIN: usize = 3;

/// Consecutive new lines that are consecutive in a block too.
#[derive(Debug, Clone)]
pub(super) struct Placed {
    /// The index of the first among the new lines.
    pub(super) start: u32,
    pub(super) block: Rc<TextBlock>,
    /// The index of the first in the block.
    pub(super) from: u32,
    pub(super) len: u32,
}

/// For each new line, the block that has it and its index there.
pub(super) type Places = Vec<Option<(Rc<TextBlock>, u32)>>;

/// Leads from some lines to the latest block that has them.
#[derive(Debug, Default)]
pub(super) struct BlockIndex {
    /// By a line's hash mixed with the ID of a `BlockStore`. Another store would have to keep all
    /// series of the block again, also those that the body lacks.
    blocks: AHashMap<u64, Weak<TextBlock>>,
}

impl BlockIndex {
    /// Adds a block of a body that has `new_lines` in all.
    pub(super) fn add(&mut self, store: Id, block: &Rc<TextBlock>, new_lines: u32) {
        let room = match new_lines < MANY_LINES {
            true => INDEXED_MAX,
            false => INDEXED_MAX / 2,
        };
        for key in keys(store, block.hashes.iter().copied()) {
            if self.blocks.len() < room {
                self.blocks.insert(key, Rc::downgrade(block));
            }
        }
    }

    /// Forgets the blocks that are gone and, if room is short, those that no targets share.
    pub(super) fn sweep(&mut self) {
        let is_roomy = self.blocks.len() < INDEXED_MAX / 2;
        self.blocks.retain(|_, block| {
            let block = block.upgrade();
            block.is_some_and(|block| is_roomy || !block.is_hashed())
        });
        let room = 2 * self.blocks.len();
        self.blocks.shrink_to(room);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.blocks.capacity() * size_of::<(u64, Weak<TextBlock>)>()
    }

    /// Finds the lines of `fresh` in existing blocks, and marks those blocks as taken by `pass`.
    /// Blocks that are marked already are left out. Returns `None` if no block is worth using.
    pub(super) fn find(
        &self,
        (store, dialect): (Id, Dialect),
        fresh: &Fresh,
        pass: Id,
    ) -> Option<Places> {
        let found = keys(store, fresh.hashes()).filter_map(|key| self.blocks.get(&key));
        let mut blocks: Vec<_> = found.filter_map(Weak::upgrade).collect();
        blocks.retain(|block| block.dialect == dialect && block.taken.get() != Some(pass));
        // The oldest go first, so that all targets come to use the same blocks.
        blocks.sort_unstable_by_key(|block| block.id);
        blocks.dedup_by_key(|block| block.id);
        blocks.retain(|block| block.len() <= 2 * fresh.len());
        if blocks.is_empty() {
            return None;
        }
        let mut search = Search::new(fresh);
        for block in blocks {
            if search.take(&block) {
                block.taken.set(Some(pass));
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

/// Joins the places of consecutive lines.
pub(super) fn join(places: impl Iterator<Item = (Rc<TextBlock>, u32)>) -> Vec<Placed> {
    let mut all: Vec<Placed> = Vec::new();
    for ((block, from), start) in places.zip(0..) {
        match all.last_mut() {
            Some(last) if last.block.id == block.id && last.from + last.len == from => {
                last.len += 1;
            }
            _ => all.push(Placed {
                start,
                block,
                from,
                len: 1,
            }),
        }
    }
    all
}

/// The search for one body's new lines.
struct Search<'a> {
    fresh: &'a Fresh,
    /// The lines that have no place yet, by their hash. Of equal lines only one is here.
    open: AHashMap<u64, u32>,
    /// The comments before each line.
    comments: AHashSet<&'a [u8]>,
    places: Places,
}

impl<'a> Search<'a> {
    fn new(fresh: &'a Fresh) -> Self {
        let comments = (0..fresh.len()).map(|line| fresh.comments(line));
        Self {
            fresh,
            open: fresh.hashes().zip(0..).collect(),
            comments: comments.filter(|text| !text.is_empty()).collect(),
            places: vec![None; fresh.len() as usize],
        }
    }

    /// Places the open lines that `block` has there, if that is worth it.
    fn take(&mut self, block: &Rc<TextBlock>) -> bool {
        let (mut common, mut others) = (Vec::new(), Vec::new());
        for (entry, hash) in (0..).zip(&block.hashes) {
            match self.open.get(hash) {
                Some(&line) if self.fresh.is_line(line, block, entry) => common.push((entry, line)),
                _ => others.push(entry),
            }
        }
        let breaks = (common.windows(2)).filter(|pair| pair[1] != (pair[0].0 + 1, pair[0].1 + 1));
        if common.len() < others.len()
            || breaks.count() * RUN_LEN_MIN > common.len()
            || !self.has_comments(block, &others)
        {
            return false;
        }
        for (entry, line) in common {
            // A block may have a line twice.
            if self.open.remove(&block.hashes[entry as usize]).is_some() {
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
