//! Argument types that the `construct` module passes to the `record` module: a range of a block's
//! series, and the edits that turn each series' labels into the next one's.

use super::edits::{EditsBuilder, HoleLists, Words};
use crate::encode::{Options, TargetLabels};
use ringscrape_wal::definition::{Block, BlockLabels};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// The edits that turn each series' labels into the next one's, for a range of series, with the
/// tables needed to apply them.
pub(super) struct Source<'a> {
    pub(super) words: Words<'a>,
    pub(super) hole_lists: &'a HoleLists,
    pub(super) hole_lens: &'a [usize],
    /// Where these edits' entries begin in the table (`Places`) that records where each interned
    /// literal last occurred in the request.
    pub(super) texts: usize,
}

/// Scratch space for computing the edits between the labels of two individual series.
pub(super) struct Single<'a> {
    pub(super) builder: &'a mut EditsBuilder,
    pub(super) hole_lens: &'a mut Vec<usize>,
}

/// A range of a block's series to be written, with the scrape and target they belong to.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    pub(super) scrape: &'a Scrape,
    pub(super) target: &'a TargetLabels,
    pub(super) options: Options,
    pub(super) block: &'a Arc<Block>,
    pub(super) labels: &'a Arc<BlockLabels>,
    /// The index in the block of the first series.
    pub(super) entry: u32,
    /// The position in the scrape of the first series.
    pub(super) position: u32,
    pub(super) len: u32,
}
