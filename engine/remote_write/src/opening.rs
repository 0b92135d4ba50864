//! Precoded zstd blocks for the first scrape of a request, for layouts that often come first.
//!
//! The first scrape has no earlier scrape to match against. So the matches within it are found once
//! and reused for later requests.

use super::encode::TargetLabels;
use super::ready::{Ready, Records};
use super::sink::Buffer;
use super::stamp::Stamp;
use super::zstd::{ZstdSearch, ZstdStream, decompress};
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// An opening is used only if its size is at most this percentage of libzstd's output.
const LARGER_PERCENT_MAX: usize = 115;
/// The maximum uncompressed size of an opening, since the match search blocks the shard for several
/// milliseconds.
const LEN_MAX: usize = 512 << 10;

/// Precoded zstd blocks for the first scrape in a request.
#[derive(Debug)]
pub(super) struct Opening {
    ready: Ready,
    /// The uncompressed size of the scrape.
    pub(super) len: usize,
    /// The number of series that write relabelling (kept, dropped).
    pub(super) counts: (u32, u32),
}

impl Opening {
    /// Builds an opening for complete, float-only scrapes like this one, with labels from `blocks`.
    /// Returns `None` if the scrape is too long to search, or if libzstd compresses it much better,
    /// as it does when neighbouring values are similar.
    pub(super) fn new(
        scrape: &Scrape,
        target: &TargetLabels,
        blocks: &[Arc<Block>],
    ) -> Option<Self> {
        let stamp = Stamp::new(scrape.timestamp_ms);
        let mut records = Records::default();
        for (run, block) in scrape.layout.runs.iter().zip(blocks) {
            records.add(block, run.from..run.to, target, &stamp);
            if records.len() > LEN_MAX {
                return None;
            }
        }
        let opening = Self {
            ready: Ready::new(&records)?,
            len: records.len(),
            counts: (records.samples, records.series() - records.samples),
        };
        let mut trial = ZstdStream::default();
        let mut literals = Buffer::default();
        opening.write(&mut trial, target, &stamp, &scrape.values, &mut literals);
        let body = trial.finish();
        let searched = ZstdSearch::new().compress(&decompress(&body));
        (body.len() * 100 <= searched.len() * LARGER_PERCENT_MAX).then_some(opening)
    }

    /// Writes a scrape with this opening's layout to an empty request.
    pub(super) fn write(
        &self,
        sink: &mut ZstdStream,
        target: &TargetLabels,
        stamp: &Stamp,
        values: &[f64],
        literals: &mut Buffer,
    ) {
        self.ready.write(sink, (target, stamp, values), literals);
    }
}
