//! The dictionary: the series that many targets expose, each with its labels already split into
//! literals and matches.
//!
//! Such a split is a *parse*. It is found once and serves all targets and scrapes. Its matches copy
//! from other series of the same scrape, or from the same series in an earlier scrape. A body may
//! not contain those sources, so a series has several parses. The first whose sources are all
//! present is used.
//!
//! `index` numbers the series of blocks that targets share, and `texts` keeps their labels.
//! `context` finds repeats and `parser` chooses among them. `replay` keeps track of a body,
//! `series` turns a parse into its literals and matches, and `pending` collects those.

mod context;
mod index;
mod parse;
mod parser;
mod pending;
mod replay;
mod series;
mod texts;

pub(super) use index::BlockSizes;
pub(super) use parse::SeriesId;

use super::sink::Sink;
use crate::encode::TargetLabels;
use context::ParseContext;
use index::{DROPPED, Index};
use parse::{Parses, UNKNOWN};
use replay::Replay;
use ringscrape_wal::definition::Block;
use std::ops::Range;
use std::sync::Arc;

/// The credit for parsing, in units of one series written. A parse takes as long as searching a
/// hundred series, so these limits bound its share of the time and the longest pause.
const PARSE_COST: usize = 2_048;
const CREDIT_AT_START: usize = 24_000 * PARSE_COST;
const PARSES_PER_REQUEST: usize = 500;
/// How many of the preceding series a parse may copy from, at least.
const CONTEXT_SERIES: usize = 128;
/// Once in this many sweeps, the dictionary is emptied if most of it was not used meanwhile.
const SWEEPS_PER_CHECK: u32 = 6;
/// The targets of a block are counted over this many sweeps, so that those that are gone drop out.
const SWEEPS_PER_COUNT: u32 = 60;

#[derive(Debug)]
pub(super) struct Dictionary {
    index: Index,
    parses: Parses,
    replay: Replay,
    /// The series of the current scrape, if any of them has needed parsing.
    context: Option<Box<ParseContext>>,
    /// A buffer for the symbols of one series.
    symbols: Vec<u16>,
    credit: usize,
    parsed_for_request: usize,
    sweeps: u32,
}

impl Default for Dictionary {
    fn default() -> Self {
        Self {
            index: Index::default(),
            parses: Parses::default(),
            replay: Replay::default(),
            context: None,
            symbols: Vec::new(),
            credit: CREDIT_AT_START,
            parsed_for_request: 0,
            sweeps: 0,
        }
    }
}

impl Dictionary {
    pub(super) fn memory_bytes(&self) -> usize {
        self.index.memory_bytes() + self.parses.memory_bytes() + self.replay.memory_bytes()
    }

    /// Starts a new body. The previous one had this many series.
    pub(super) fn start_request(&mut self, series: usize) {
        self.credit = (self.credit + series).min(CREDIT_AT_START);
        self.parsed_for_request = 0;
        self.context = None;
        self.replay.start_request();
    }

    /// Starts a scrape at this offset of the body, once its series have been looked up. Returns
    /// whether they can be written.
    pub(super) fn start_scrape(
        &mut self,
        offset: usize,
        timestamp_ms: i64,
        target: &TargetLabels,
    ) -> bool {
        self.context = None;
        self.parses.grow(self.index.len());
        self.replay.start_scrape(offset, timestamp_ms);
        self.replay
            .prepare(self.index.len(), self.index.label_lists(), target)
    }

    /// Forgets the blocks that no longer exist, and everything if most series are no longer sent.
    pub(super) fn sweep(&mut self) {
        self.index.sweep();
        self.parses.sort();
        self.sweeps += 1;
        if self.sweeps.is_multiple_of(SWEEPS_PER_COUNT) {
            self.index.forget_targets();
        }
        if self.sweeps.is_multiple_of(SWEEPS_PER_CHECK) && !self.replay.is_mostly_used() {
            self.clear();
        }
    }

    fn clear(&mut self) {
        *self = Self {
            credit: self.credit,
            ..Self::default()
        };
    }

    /// Notes that the target with this key has `block`, from index `first` on. Returns whether so
    /// many have it that it belongs in the dictionary.
    #[inline]
    pub(super) fn note_target(&mut self, block: &Arc<Block>, first: usize, key: u64) -> bool {
        self.index.note_target(block, first, key)
    }

    /// Appends to `out` the numbers of these series of a block that `note_target` has seen. Returns
    /// `None` instead if none of the block's series is in the dictionary, or `entries` is out of
    /// range.
    #[inline]
    pub(super) fn look_up(
        &mut self,
        block: &Arc<Block>,
        entries: Range<u32>,
        out: &mut Vec<SeriesId>,
    ) -> Option<BlockSizes> {
        self.index.look_up(block, entries, out)
    }

    /// How many of these series, from the first on, are not in the dictionary.
    pub(super) fn count_unknown(ids: &[SeriesId]) -> usize {
        ids.iter().take_while(|id| **id == UNKNOWN).count()
    }

    /// Writes these series with their values, up to the first that has no usable parse. Returns how
    /// many were processed, and how many of those relabelling has dropped.
    pub(super) fn write<S: Sink>(
        &mut self,
        sink: &mut S,
        ids: &[SeriesId],
        values: &[f64],
        target: &TargetLabels,
    ) -> (usize, usize) {
        let mut done = 0;
        let mut dropped = 0;
        loop {
            done += self
                .replay
                .write(sink, &self.parses, &ids[done..], &values[done..]);
            let id = match ids.get(done) {
                None | Some(&UNKNOWN) => return (done, dropped),
                Some(&DROPPED) => {
                    done += 1;
                    dropped += 1;
                    continue;
                }
                Some(id) => *id,
            };
            // Do not read the symbols if nothing can be done with them.
            if self.replay.has_all_sources() && !self.may_parse(id) {
                return (done, dropped);
            }
            let symbols = self.index.symbols(id, &mut self.symbols);
            let value = values[done];
            let Some(labels_len) = Replay::labels_len(symbols, target, sink) else {
                return (done, dropped);
            };
            if !self.replay.has_sources(symbols) {
                self.replay
                    .write_literally(sink, id, value, symbols, labels_len, target);
                done += 1;
            } else if !self.add_parse(id, value, S::FAR_BITS) {
                return (done, dropped);
            }
        }
    }

    /// The number of bytes that wait for `flush`.
    #[inline]
    pub(super) fn pending_len(&self) -> usize {
        self.replay.pending_len()
    }

    /// Completes `write`. Nothing else may be written to `sink` in between.
    #[inline]
    pub(super) fn flush(&mut self, sink: &mut impl Sink) {
        self.replay.flush(sink);
    }

    fn may_parse(&self, id: SeriesId) -> bool {
        self.credit >= PARSE_COST
            && self.parsed_for_request < PARSES_PER_REQUEST
            && self.parses.has_capacity(id)
    }

    /// Parses a series against those before it in the scrape. Returns whether it got a parse.
    #[cold]
    fn add_parse(&mut self, id: SeriesId, value: f64, far_bits: u32) -> bool {
        if !self.may_parse(id) {
            return false;
        }
        self.credit -= PARSE_COST;
        self.parsed_for_request += 1;
        let before = self.replay.scrape_so_far();
        let is_stale = |context: &mut Box<ParseContext>| !context.can_catch_up(before.len());
        self.context.take_if(is_stale);
        let first = before.len().saturating_sub(CONTEXT_SERIES);
        let context = self
            .context
            .get_or_insert_with(|| Box::new(ParseContext::new(first)));
        let lists = self.index.label_lists();
        for id in &before[context.end()..] {
            let symbols = self.index.symbols(*id, &mut self.symbols);
            context.add(*id, symbols, lists, self.replay.value(*id));
        }
        let symbols = self.index.symbols(id, &mut self.symbols);
        context.add(id, symbols, lists, value.to_bits());
        let is_added = self.parses.add(id, parser::parse(context, far_bits));
        if !is_added {
            self.context = None;
        }
        is_added
    }
}
