//! Packs: precoded zstd blocks for a block of series, which only need each scrape's values,
//! timestamp and target labels filled in.
//!
//! The match search runs once. After that, requests need neither a search nor the block's labels.

use super::encode::{Counts, TargetLabels};
use super::ready::{Ready, Records};
use super::sink::Buffer;
use super::stamp::Stamp;
use super::zstd::ZstdStream;
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;

/// The minimum number of series that is worth a zstd block of its own.
pub(super) const SERIES_MIN: u32 = 64;

/// The series of one block, precoded as zstd blocks.
#[derive(Debug)]
pub struct Pack {
    ready: Ready,
    series: u32,
    /// The number of series that write relabelling keeps.
    samples: u32,
    /// The uncompressed size of all series.
    len: usize,
    /// The pack fits targets whose labels end at these offsets.
    label_ends: Box<[u32]>,
    stamp_len: usize,
}

impl Pack {
    /// Builds a pack for targets and timestamps with the same encoded lengths as `target` and
    /// `timestamp_ms`. Returns `None` if a pack would save nothing.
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

    /// The uncompressed size of all series in the pack.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Writes all series with the values from `position` on. Writes nothing and returns `None` if
    /// the pack does not fit the target or the scrape.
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
