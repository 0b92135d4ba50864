//! Decides whether a general-purpose compressor would produce much smaller requests than writing
//! them directly in compressed form ("constructing" them) does.
//!
//! Periodically, part of a request is compressed both ways and the sizes are compared.

use super::compress::{Compression, Compressor};
use super::construct::Template;
use super::encode::{Options, TargetLabels, encode};
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// A comparison is made once in this many requests.
const REQUESTS: u32 = 64;
/// How many uncompressed bytes of a request are used for a comparison.
const PART_LEN: usize = 512 << 10;
/// A scrape too large to compare whole is sampled in this many evenly spaced pieces.
const PIECES: usize = 16;

/// State of the periodic size comparison between constructed and library-compressed requests.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The number of requests to skip before the next comparison.
    due_in: u32,
    /// An uncompressed sample of the open request. Empty unless a comparison is due.
    part: Vec<u8>,
    /// For each block of the current scrape, its relabelled version, if it has one.
    blocks: Vec<(Id, Option<Arc<Block>>)>,
    /// The number of requests compared since the last verdict. `lens` has the total size of their
    /// samples: (library-compressed, constructed).
    compared: u32,
    lens: (usize, usize),
}

impl Comparison {
    /// Restarts the comparison, beginning with the next request.
    pub(super) fn next(&mut self) {
        (self.due_in, self.compared, self.lens) = (0, 0, (0, 0));
    }

    /// Discards the sample taken from the open request.
    pub(super) fn clear(&mut self) {
        self.part = Vec::new();
    }

    /// Remembers the relabelled block that a run is encoded from, if a comparison is due.
    pub(super) fn run(&mut self, block: &Arc<Block>, template: &Template) {
        if self.due_in == 0 {
            self.blocks.push((block.id, template.block.clone()));
        }
    }

    /// Adds some of the scrape's `range`, whose encoded size is `len`, to the comparison sample.
    /// `run` must have been called for each of the scrape's runs.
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
            // Families compress differently, so the pieces are spread over the scrape.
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

    /// Ends a request whose (uncompressed, constructed) sizes are `lens`. Once `requests` requests
    /// have been compared, returns whether the library compressor's output was at most
    /// `percent_max` % of the constructed size. Otherwise returns `None`.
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
        // The part's share of the constructed bytes.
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
