//! Takes constructed requests and tells whether a general compressor would make much smaller ones.
//!
//! Now and then a part of a request is compressed both ways.

use super::compress::{Compression, Compressor};
use super::construct::Template;
use super::encode::{Options, TargetLabels, encode};
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// Requests from one comparison to the next.
const REQUESTS: u32 = 64;
/// Uncompressed bytes of a request that are compared.
const PART_LEN: usize = 512 << 10;
/// A larger scrape is sampled in so many pieces.
const PIECES: usize = 16;

/// Compares both ways from time to time.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Requests until one is compared.
    due_in: u32,
    /// A part of the open request, uncompressed, if it is compared.
    part: Vec<u8>,
    /// What the series of the scrape are written from, by block.
    blocks: Vec<(Id, Option<Arc<Block>>)>,
    /// Of the requests that were compared since the last verdict: how many, and the bytes that a
    /// search and construction made of their parts.
    compared: u32,
    lens: (usize, usize),
}

impl Comparison {
    /// The next request is compared.
    pub(super) fn next(&mut self) {
        (self.due_in, self.compared, self.lens) = (0, 0, (0, 0));
    }

    /// The open request is empty again.
    pub(super) fn clear(&mut self) {
        self.part = Vec::new();
    }

    /// Takes note of what a run is written from.
    pub(super) fn run(&mut self, block: &Arc<Block>, template: &Template) {
        if self.due_in == 0 {
            self.blocks.push((block.id, template.block.clone()));
        }
    }

    /// Samples `range` of a scrape, which has `len` bytes. `run` was called for each of its runs.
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

    /// A request has ended: whether a search would have been much better; `None`: that is not known
    /// yet. `lens`: its bytes, uncompressed and constructed. Much better is what makes at most
    /// `percent_max` of it, for `requests` together.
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
        // A compressor of its own, whose memory goes with it.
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
