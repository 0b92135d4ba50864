//! Decides whether the snappy or zstd library would produce much smaller requests than this crate's
//! own encoder, which writes requests directly in compressed form.
//!
//! Periodically, part of a request is compressed both ways and the sizes are compared.

use super::construct::Template;
use super::library::{Compression, Compressor};
use crate::encode::{Options, TargetLabels, encode};
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// Once in this many requests, the size of a request written directly in compressed form is
/// compared with the compression library's output.
const REQUESTS: u32 = 64;
/// How many uncompressed bytes of a request are used for a comparison.
const PART_LEN: usize = 512 << 10;
/// If a scrape is too large to include whole in the size comparison, this many evenly spaced pieces
/// of it are used.
const PIECES: usize = 16;

/// State of the periodic size comparison between requests written directly in compressed form and
/// requests compressed by a library.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The number of requests to skip before the next comparison.
    due_in: u32,
    /// An uncompressed excerpt of the request being built. Empty unless a comparison is due.
    part: Vec<u8>,
    /// For each block of series in the current scrape: its ID, and its relabelled version if it has
    /// one.
    blocks: Vec<(Id, Option<Arc<Block>>)>,
    /// The number of requests compared since the last decision. `lens` has the total size of their
    /// excerpts: (compressed by the library, written directly in compressed form).
    compared: u32,
    lens: (usize, usize),
}

impl Comparison {
    /// Restarts the comparison, beginning with the next request.
    pub(super) fn next(&mut self) {
        (self.due_in, self.compared, self.lens) = (0, 0, (0, 0));
    }

    /// Discards the excerpt taken from the request being built.
    pub(super) fn clear(&mut self) {
        self.part = Vec::new();
    }

    /// Remembers the relabelled version of `block`, if a comparison is due. Called for each `Run`
    /// (range of a block's series) in a scrape.
    pub(super) fn run(&mut self, block: &Arc<Block>, template: &Template) {
        if self.due_in == 0 {
            self.blocks.push((block.id, template.block.clone()));
        }
    }

    /// Adds some of the scrape's samples in `range`, whose encoded size is `len`, to the excerpt
    /// that the compression library will compress for comparison. `Self::run` must have been called
    /// for each block of series that the scrape uses.
    pub(super) fn scrape(
        &mut self,
        scrape: &Scrape,
        target: &TargetLabels,
        range: Range<u32>,
        options: Options,
        len: usize,
    ) {
        let room = PART_LEN.saturating_sub(self.part.len());
        if self.due_in == 0 && room > 0 {
            // Metric families compress differently, so take the excerpt in pieces spread over the
            // whole scrape.
            let pieces = if len > room { PIECES } else { 1 };
            let samples = (range.end - range.start) as usize;
            let piece = samples * room.min(len) / len.max(1) / pieces;
            for number in 0..pieces {
                let from = range.start + (samples * number / pieces) as u32;
                let own = from..from + piece as u32;
                encode(&mut self.part, scrape, target, own, options, |block| {
                    let known = self.blocks.iter().find(|(id, _)| *id == block.id);
                    known.and_then(|(_, own)| own.clone())
                });
            }
        }
        self.blocks.clear();
    }

    /// Ends a request that was written directly in compressed form. `lens` is its (uncompressed,
    /// compressed) size. Once `requests` requests have been compared, returns whether the library
    /// compressor's output was at most `percent_max` % of the directly written size. Otherwise
    /// returns `None`.
    pub(super) fn end(
        &mut self,
        lens: (usize, usize),
        (percent_max, requests): (usize, u32),
        compression: Compression,
    ) -> Option<bool> {
        let part = std::mem::take(&mut self.part);
        if self.due_in > 0 {
            self.due_in -= 1;
            return None;
        }
        // Use a temporary compressor, so that its memory is freed straight away.
        self.lens.0 += Compressor::new().compress(&part, compression).len();
        // Estimate how large the excerpt is when written directly in compressed form, by applying
        // the compression ratio of the whole request to it.
        self.lens.1 += lens.1 * part.len() / lens.0.max(1);
        self.compared += 1;
        if self.compared < requests {
            return None;
        }
        let (searched, constructed) = std::mem::take(&mut self.lens);
        (self.compared, self.due_in) = (0, REQUESTS - 1);
        Some(searched * 100 <= constructed * percent_max)
    }
}
