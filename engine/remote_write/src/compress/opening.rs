//! Zstd blocks encoded in advance for the first scrape of a request, for lists of series
//! (`Layout`s) that often come first.
//!
//! The first scrape has no earlier scrape to match against. So the matches within it are found once
//! and reused for later requests.

use super::ready::{Ready, Records};
use super::sink::Buffer;
use super::zstd::{ZstdSearch, ZstdStream, decompress};
use crate::encode::TargetLabels;
use crate::encode::stamp::Stamp;
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// Zstd blocks encoded in advance for a request's first scrape are used only if their size is at
/// most this percentage of libzstd's output.
const LARGER_PERCENT_MAX: usize = 115;
/// The maximum uncompressed size of a scrape for which zstd blocks are encoded in advance. It is
/// limited because the match search blocks the shard's thread for several milliseconds.
const LEN_MAX: usize = 512 << 10;

/// Zstd blocks encoded in advance for the first scrape in a request.
#[derive(Debug)]
pub(super) struct Opening {
    ready: Ready,
    /// The uncompressed size of the scrape.
    pub(super) len: usize,
    /// The numbers of series that write relabelling kept and dropped, in that order.
    pub(super) counts: (u32, u32),
}

impl Opening {
    /// Encodes zstd blocks in advance for complete, float-only scrapes like this one, with labels
    /// from `blocks`. Returns `None` if the scrape is too long for the match search, or if libzstd
    /// compresses it much better, as it does when neighbouring values are similar.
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

    /// Writes a scrape to an empty request. The scrape must have the same series as the one that
    /// the zstd blocks were built for.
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
