//! A *pack* is a block of series compressed with zstd in advance, so that only each scrape's
//! values, timestamp and target labels need filling in.
//!
//! The match search runs once. After that, requests need neither a search nor the block's labels.

use super::ready::{Ready, Records};
use super::sink::Buffer;
use super::zstd::ZstdStream;
use crate::encode::stamp::Stamp;
use crate::encode::{Counts, TargetLabels};
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;

/// The minimum number of series for which it pays to encode a separate zstd block in advance.
pub(super) const SERIES_MIN: u32 = 64;

/// The series of one `Block`, encoded in advance as zstd blocks.
#[derive(Debug)]
pub struct Pack {
    ready: Ready,
    series: u32,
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
        if block.labels.count() < SERIES_MIN {
            return None;
        }
        let stamp = Stamp::new(timestamp_ms);
        let mut records = Records::default();
        records.add(block, 0..block.labels.count(), target, &stamp);
        let ready = Ready::new(&records)?;
        Some(Self {
            series: records.series(),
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

    /// The uncompressed size of all the series.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Writes all the precompressed series, filling in the scrape's values from index `position`
    /// on. Writes nothing and returns `None` if they cannot be used for this target or scrape.
    pub(super) fn write(
        &self,
        sink: &mut ZstdStream,
        scrape: &Scrape,
        target: &TargetLabels,
        position: u32,
        literals: &mut Buffer,
    ) -> Option<Counts> {
        let (stamp, end) = (Stamp::new(scrape.timestamp_ms), position + self.series);
        let values = scrape.values.get(position as usize..end as usize)?;
        let fits = self.label_ends == target.ends && self.stamp_len == stamp.len();
        if !fits || scrape.sides.is_some() || end > scrape.layout.len {
            return None;
        }
        sink.end_block();
        self.ready.write(sink, (target, &stamp, values), literals);
        Some(Counts {
            samples: self.samples,
            relabel_dropped: self.series - self.samples,
            timestamp_ms_newest: scrape.timestamp_ms,
            ..Counts::default()
        })
    }
}
