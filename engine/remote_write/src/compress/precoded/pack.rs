//! A *pack* is a block of series compressed with zstd in advance, so that only each scrape's
//! values, timestamp and target labels need filling in.
//!
//! The match search runs once. After that, requests need neither a search nor the block's labels.

use super::blocks::{SeriesBlocks, Symbols};
use crate::compress::sink::Buffer;
use crate::compress::zstd::ZstdStream;
use crate::encode::TargetLabels;
use crate::encode::stamp::Stamp;
use ringscrape_wal::definition::Block;
use std::ops::Range;

/// The minimum number of series for which it pays to encode a separate zstd block in advance.
const SERIES_MIN: usize = 64;

/// The series of one `Block`, encoded in advance as zstd blocks.
#[derive(Debug)]
pub struct Pack {
    ready: SeriesBlocks,
    /// The number of series that write relabelling keeps.
    samples: u32,
    /// The uncompressed size of all series.
    len: usize,
    /// The end offset of each encoded target label. These precompressed series can be used only for
    /// targets with the same offsets.
    label_ends: Box<[u32]>,
    stamp_len: usize,
}

impl Pack {
    /// Compresses the series of `block` in advance, for targets and timestamps with the same
    /// encoded lengths as `target` and `timestamp_ms`. Returns `None` if that would save nothing.
    pub fn new(block: &Block, target: &TargetLabels, timestamp_ms: i64) -> Option<Self> {
        let all = 0..block.labels.count();
        Self::of_series(block, all, target, &Stamp::new(timestamp_ms))
    }

    /// Like `new`, for a range of the block's series.
    pub(super) fn of_series(
        block: &Block,
        series: Range<u32>,
        target: &TargetLabels,
        stamp: &Stamp,
    ) -> Option<Self> {
        if series.len() < SERIES_MIN || series.end > block.labels.count() {
            return None;
        }
        let mut records = Symbols::default();
        records.add(block, series, target, stamp);
        let ready = SeriesBlocks::new(&records)?;
        Some(Self {
            samples: records.samples,
            ready,
            len: records.len(),
            label_ends: target.ends.clone(),
            stamp_len: stamp.len(),
        })
    }

    /// Approximate bytes of memory.
    pub fn cost(&self) -> usize {
        self.ready.cost()
    }

    /// The number of series that write relabelling keeps.
    pub(in crate::compress) fn samples(&self) -> u32 {
        self.samples
    }

    /// The uncompressed size, or `None` if the pack cannot be used for this target and timestamp.
    pub(in crate::compress) fn len_for(
        &self,
        target: &TargetLabels,
        stamp: &Stamp,
    ) -> Option<usize> {
        (self.label_ends == target.ends && self.stamp_len == stamp.len()).then_some(self.len)
    }

    /// Writes the series with these values, one for each. `len_for` must have allowed it.
    pub(in crate::compress) fn write(
        &self,
        sink: &mut ZstdStream,
        scrape: (&TargetLabels, &Stamp, &[f64]),
        literals: &mut Buffer,
    ) {
        sink.end_block();
        self.ready.write(sink, scrape, literals);
    }
}
