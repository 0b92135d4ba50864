//! Holds consecutive series of a scrape as one string of symbols, and finds where the last of them
//! repeats the others.

use super::index::find_list;
use super::parse::{FIRST_LABEL_SYMBOL, LabelLists, LabelPosition, SeriesId};
use std::ops::Range;

/// Symbols from here on separate the series. Each is unique, so that no match leaves its series.
const SEPARATOR: u32 = 1 << 31;
/// A context is replaced if it has more symbols than this, or is more than `MISSING_MAX` series
/// behind.
const SYMBOLS_MAX: usize = 64 << 10;
const MISSING_MAX: usize = 128;
/// The bytes assumed for a target label, and for a sample with its series' header.
const LABEL_LEN: u32 = 24;
const SAMPLE_LEN: u32 = 21;
const HASH_LOG: u32 = 12;
/// The number of earlier positions with the same hash that are tried at each position.
const CANDIDATES_MAX: usize = 6;
/// The fewest bytes in a match.
pub(super) const MATCH_LEN_MIN: u32 = 4;
/// The most repeats that are kept for one series.
const REPEATS_MAX: usize = 512;

/// Where a symbol is.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SymbolPosition {
    /// The index of its series in the context.
    pub(super) series: u32,
    pub(super) place: LabelPosition,
    /// Its offset in a body with target labels of the assumed length.
    offset: u32,
    /// The previous position with the same hash, or 0.
    previous_with_hash: u32,
}

impl SymbolPosition {
    /// The position after this many more bytes of text.
    fn after(mut self, len: u16) -> Self {
        self.place.text += len;
        self.offset += u32::from(len);
        self
    }
}

/// The symbols in `start..end` equal those `back` symbols earlier.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Repeat {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) back: usize,
}

#[derive(Debug)]
pub(super) struct Series {
    pub(super) id: SeriesId,
    pub(super) symbols: Range<usize>,
    pub(super) value: u64,
}

#[derive(Debug)]
pub(super) struct ParseContext {
    pub(super) symbols: Vec<u32>,
    pub(super) positions: Vec<SymbolPosition>,
    pub(super) series: Vec<Series>,
    /// zstd's repeat offsets after each of the two latest parses.
    pub(super) offsets: [[u32; 3]; 2],
    /// The index in the scrape of the first series.
    first: usize,
    /// For each hash of three symbols, its latest position, or 0.
    heads: Vec<u32>,
}

impl ParseContext {
    /// An empty context that begins at this index in the scrape.
    pub(super) fn new(first: usize) -> Self {
        Self {
            symbols: vec![u32::MAX],
            positions: vec![SymbolPosition::default()],
            series: Vec::new(),
            offsets: [[0; 3]; 2],
            first,
            heads: vec![0; 1 << HASH_LOG],
        }
    }

    /// The index in the scrape of the next series.
    pub(super) fn end(&self) -> usize {
        self.first + self.series.len()
    }

    /// Whether it pays to add the series up to this index, rather than to start a new context.
    pub(super) fn can_catch_up(&self, end: usize) -> bool {
        self.symbols.len() < SYMBOLS_MAX && (self.end()..self.end() + MISSING_MAX).contains(&end)
    }

    /// Appends a series.
    pub(super) fn add(&mut self, id: SeriesId, symbols: &[u16], lists: &LabelLists, value: u64) {
        let start = self.symbols.len();
        let series = self.series.len() as u32;
        let mut at = SymbolPosition {
            series,
            offset: self.positions[start - 1].offset + SAMPLE_LEN,
            ..SymbolPosition::default()
        };
        for part in symbols.split_inclusive(|symbol| *symbol >= FIRST_LABEL_SYMBOL) {
            let start = at;
            self.positions
                .extend((0..part.len() as u16).map(move |len| start.after(len)));
            let label = part
                .last()
                .and_then(|symbol| symbol.checked_sub(FIRST_LABEL_SYMBOL));
            at = at.after(part.len() as u16 - u16::from(label.is_some()));
            if let Some(label) = label {
                let list = find_list(lists, at.place.list, label);
                at.place.list = list.expect("BUG: a numbered series has an unknown label list");
                at.offset += LABEL_LEN;
            }
        }
        self.positions.push(at);
        let wide = symbols.iter().map(|symbol| u32::from(*symbol));
        self.symbols.extend(wide.chain([SEPARATOR + series]));
        for (at, next) in (start..).zip(self.symbols[start..start + symbols.len()].windows(3)) {
            let hash = (next[0] ^ next[1] << 10 ^ next[2] << 20).wrapping_mul(0x9e37_79b1);
            let head = &mut self.heads[(hash >> (32 - HASH_LOG)) as usize];
            self.positions[at].previous_with_hash = std::mem::replace(head, at as u32);
        }
        let symbols = start..start + symbols.len();
        self.series.push(Series { id, symbols, value });
    }

    /// The assumed number of bytes from one position to a later one.
    pub(super) fn len(&self, from: usize, to: usize) -> u32 {
        self.positions[to].offset - self.positions[from].offset
    }

    /// Finds the repeats in the last series, each as long as it can be, ordered by their start.
    pub(super) fn repeats(&self) -> Vec<Repeat> {
        let Some((own, others)) = self.series.split_last() else {
            return Vec::new();
        };
        let symbols = &self.symbols[..];
        let mut repeats = RepeatFinder {
            context: self,
            found: Vec::with_capacity(own.symbols.len()),
            latest: [[0; 3]; LATEST_LEN],
        };
        if let Some(previous) = others.last() {
            repeats.pair(own.symbols.start, previous.symbols.start);
            repeats.pair(own.symbols.end - 1, previous.symbols.end - 1);
        }
        // A target label cannot be a literal, so matches for target labels are found first.
        for at in own
            .symbols
            .clone()
            .filter(|at| symbols[*at] >= FIRST_LABEL_SYMBOL.into())
        {
            let before = &symbols[..own.symbols.start];
            if let Some(source) = before.iter().rposition(|symbol| *symbol == symbols[at]) {
                repeats.pair(at, source);
            }
        }
        for at in own.symbols.clone() {
            let next = |at: &usize| {
                Some(self.positions[*at].previous_with_hash as usize).filter(|at| *at > 0)
            };
            let sources = std::iter::successors(next(&at), next);
            sources
                .take(CANDIDATES_MAX)
                .for_each(|source| repeats.pair(at, source));
        }
        repeats.found.sort_unstable_by_key(|repeat| repeat.start);
        repeats.found
    }
}

const LATEST_LEN: usize = 128;

/// Collects the repeats of one series.
struct RepeatFinder<'a> {
    context: &'a ParseContext,
    found: Vec<Repeat>,
    /// The latest repeat as `[back, start, end]`, indexed by `back % LATEST_LEN`.
    latest: [[u32; 3]; LATEST_LEN],
}

impl RepeatFinder<'_> {
    /// Adds the repeat in which `at` copies from `source`. Most have been found already.
    #[inline(always)]
    fn pair(&mut self, at: usize, source: usize) {
        let [back, start, end] = self.latest[(at - source) % LATEST_LEN];
        let is_known = back as usize == at - source && (start..end).contains(&(at as u32));
        if !is_known && self.context.symbols[at] == self.context.symbols[source] {
            self.add(at, source);
        }
    }

    fn add(&mut self, at: usize, source: usize) {
        let symbols = &self.context.symbols[..];
        let back = at - source;
        let before = symbols[..at]
            .iter()
            .rev()
            .zip(symbols[..source].iter().rev());
        let after = symbols[at..].iter().zip(&symbols[source..]);
        let start = at - before.take_while(|(a, b)| a == b).count();
        let end = at + after.take_while(|(a, b)| a == b).count();
        self.latest[back % LATEST_LEN] = [back as u32, start as u32, end as u32];
        if self.context.len(start, end) >= MATCH_LEN_MIN && self.found.len() < REPEATS_MAX {
            self.found.push(Repeat { start, end, back });
        }
    }
}
