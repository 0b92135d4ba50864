//! Remembers the series that write relabelling made too large. In a relabelled block they look like
//! those that a rule dropped, but they are lost samples and are counted as such.

use super::generations::GenerationalCache;
use super::wire::labels_text;
use crate::encode::clip_run;
use ringscrape_model::relabel::LimitExceeded;
use ringscrape_wal::definition::Id;
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// The approximate size limit of what is remembered.
const BYTES_MAX: usize = 32 << 20;
/// How much of a series' labels a log message shows.
const SHOWN_BYTES_MAX: usize = 300;

/// A block's id, and the index of the target shape that it was relabelled for.
type Key = (Id, u32);

/// The series of one block that became too large.
#[derive(Debug)]
pub(crate) struct OversizedSeries {
    /// Their indexes in the block, ascending.
    pub(crate) indexes: Vec<u32>,
    /// The labels of the first such series before relabelling, without the target's.
    pub(crate) series: String,
    /// Why the first such series is too large.
    pub(crate) excess: LimitExceeded,
}

impl OversizedSeries {
    pub(crate) fn new(encoded_labels: &[u8], excess: LimitExceeded) -> Self {
        Self {
            indexes: Vec::new(),
            series: labels_text(encoded_labels, SHOWN_BYTES_MAX),
            excess,
        }
    }
}

/// The blocks that have oversized series; normally none.
#[derive(Debug)]
pub(crate) struct OversizedBlocks(GenerationalCache<Key, Arc<OversizedSeries>>);

impl OversizedBlocks {
    pub(crate) fn new() -> Self {
        Self(GenerationalCache::new(BYTES_MAX))
    }

    pub(crate) fn insert(&mut self, key: Key, oversized: Option<OversizedSeries>) {
        if let Some(oversized) = oversized {
            let bytes = SHOWN_BYTES_MAX + size_of_val(&oversized.indexes[..]);
            self.0.remove(&key);
            self.0.insert(key, Arc::new(oversized), bytes);
        }
    }

    pub(crate) fn retain(&mut self, keep: &dyn Fn(&Key) -> bool) {
        self.0.retain(&|key, _| keep(key));
    }

    /// How many of the samples in `range` of a scrape belong to oversized series, and one such
    /// block as an example.
    pub(crate) fn count(
        &mut self,
        scrape: &Scrape,
        shape: u32,
        range: Range<u32>,
    ) -> Option<(u32, Arc<OversizedSeries>)> {
        if self.0.cost() == 0 {
            return None;
        }
        let mut at = 0;
        let mut samples = 0;
        let mut example = None;
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            if let Some((first, from, to)) = clip_run(run, &mut at, &range)
                && let Some(block) = self.0.get(&(run.block.id, shape))
            {
                let before = |end: u32| block.indexes.partition_point(|index| *index < end) as u32;
                let count = before(first + (to - from)) - before(first);
                if count > 0 {
                    samples += count;
                    example.get_or_insert(block);
                }
            }
        }
        Some((samples, example?))
    }
}
