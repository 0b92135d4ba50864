//! Runs: the ranges of lines in text blocks that a body consists of.

use super::derived_block::DerivedBlock;
use super::text_block::TextBlock;
use ringscrape_base::prefetch::prefetch;
use ringscrape_wal::definition::next_id;
use std::ops::Deref;
use std::rc::Rc;

/// Slack in the fragmentation check: a body may have this many runs or blocks more than its size
/// justifies.
const RUNS_SPARE: usize = 64;
/// A body is rebuilt if its blocks have on average fewer of its lines than this, because a block
/// takes as much memory as that many lines.
const BLOCK_LINES_MIN: usize = 8;
/// A body is rebuilt if its blocks hold more than twice its lines plus this slack.
const LINES_SPARE: usize = 200;
/// The blocks of this many runs are prefetched at once.
const PREFETCH_RUNS: usize = 64;

/// A text block with its series under one `Derivation`.
#[derive(Debug)]
pub(crate) struct BlockPair {
    pub(crate) block: Rc<TextBlock>,
    pub(crate) derived: Rc<DerivedBlock>,
}

/// Consecutive sample lines of a text block. A body whose series change has up to one for each
/// line, so it is kept small.
#[derive(Debug, Clone)]
pub(crate) struct TextRun {
    pub(super) pair: Rc<BlockPair>,
    /// The index in the block of the first line.
    pub(crate) from: u32,
    /// The index in the block after the last line.
    pub(crate) to: u32,
}

impl Deref for TextRun {
    type Target = BlockPair;

    #[inline]
    fn deref(&self) -> &BlockPair {
        &self.pair
    }
}

/// Loads the lines of a body's runs into the CPU's cache before they are matched.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    /// The blocks of the runs before this index have been prefetched.
    end: usize,
}

impl Prefetcher {
    /// Notes that the run at `index` is matched next.
    #[inline]
    pub(super) fn enter(&mut self, runs: &[TextRun], index: usize) {
        if index >= self.end {
            // Reaching a line takes four pointer dereferences. One short loop per level lets the
            // CPU overlap the cache misses.
            self.end = runs.len().min(index + PREFETCH_RUNS);
            let ahead = &runs[index..self.end];
            ahead.iter().for_each(|run| prefetch(&*run.block));
            ahead
                .iter()
                .for_each(|run| run.block.prefetch_start(run.from));
        }
        if let Some(next) = runs.get(index + 1) {
            next.block.prefetch_lines(next.from, next.to);
        }
    }
}

/// Whether most neighbours among these `len` lines are in different blocks.
pub(super) fn is_scattered(runs: &[TextRun], len: u32) -> bool {
    runs.len() > RUNS_SPARE + len as usize / 2
}

/// Whether the series of a run were sorted by object (see `regroup`).
pub(super) fn is_regrouped(runs: &[TextRun]) -> bool {
    runs.iter().any(|run| !run.derived.locations.is_empty())
}

/// Whether the `len` lines of `runs` should be copied to new blocks.
pub(crate) fn is_fragmented(runs: &[TextRun], len: u32) -> bool {
    let pass = Some(next_id());
    let mut blocks = 0;
    let mut held = 0;
    for run in runs {
        if run.block.last_pass.replace(pass) != pass {
            blocks += 1;
            held += run.block.len() as usize;
        }
    }
    held > LINES_SPARE + 2 * len as usize
        || blocks > RUNS_SPARE + len as usize / BLOCK_LINES_MIN
        // Only lines that are relabelled together can be sorted by object, so a large scattered
        // body is rebuilt. Small bodies are not.
        || (is_scattered(runs, len) && runs.iter().any(|run| run.derived.is_rarely_read))
}
