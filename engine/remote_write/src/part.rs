//! Argument types that `construct` passes to `record`: a range of a block's entries and their
//! edits.

use super::edits::{EditsBuilder, HoleLists, Words};
use super::encode::{Options, TargetLabels};
use ringscrape_wal::definition::{Block, BlockLabels};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// The edits of a run of series, with the tables needed to apply them.
pub(super) struct Source<'a> {
    pub(super) words: Words<'a>,
    pub(super) hole_lists: &'a HoleLists,
    pub(super) hole_lens: &'a [usize],
    /// The index in `Places` of the first interned literal of these edits.
    pub(super) texts: usize,
}

/// Scratch space for computing the edits between two individual entries.
pub(super) struct Single<'a> {
    pub(super) builder: &'a mut EditsBuilder,
    pub(super) hole_lens: &'a mut Vec<usize>,
}

/// A range of a block's entries to be written, with the scrape and target they belong to.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    pub(super) scrape: &'a Scrape,
    pub(super) target: &'a TargetLabels,
    pub(super) options: Options,
    pub(super) block: &'a Arc<Block>,
    pub(super) labels: &'a Arc<BlockLabels>,
    /// The index in the block of the first entry.
    pub(super) entry: u32,
    /// The position in the scrape of the first entry.
    pub(super) position: u32,
    pub(super) len: u32,
}
