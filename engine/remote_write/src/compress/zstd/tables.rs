//! Keeps a few FSE tables for one alphabet, and chooses one for each block.
//!
//! The blocks of a request differ, but similar blocks recur in every request. Building a table for
//! each block would take a third as long as coding the block.

use super::cost;
use super::fse::{Counts, Fse, SYMBOLS_MAX};

/// The mode that repeats the previous block's table. See `Fse::mode` for the others.
const MODE_AS_BEFORE: u8 = 3;
const TABLES_MAX: usize = 12;
/// A better table is built for at most one large block in this many, and more often while there are
/// fewer tables.
const BLOCKS_PER_TABLE: u64 = 32;
/// A block of this many sequences is large. Its table also gets the symbols of other blocks,
/// whereas that of a small block is quick to build and short to describe.
const LARGE_SEQUENCES: u32 = 256;

/// A new table must save this many bits.
const GAIN_BITS_MIN: u64 = 24;
/// The fractional bits of `Summary::costs`.
const SHIFT: u32 = 4;

/// The data needed to choose a table, which is far smaller than the table.
#[derive(Debug)]
struct TableSummary {
    /// A bit for each symbol that it has, and the cost of each.
    symbols: u64,
    costs: [u8; SYMBOLS_MAX],
    description_bits: u32,
    /// Whether it was built for a large block.
    is_general: bool,
    /// The number of the latest block that used it.
    last_used_block: u64,
}

#[derive(Debug, Default)]
pub(super) struct Tables {
    tables: Vec<Fse>,
    summaries: Vec<TableSummary>,
    chosen: usize,
    /// Whether the frame's previous block used the chosen table, so that it can be repeated.
    is_described: bool,
    /// The number of the current block, and of the latest large one that might have got a table.
    block: u64,
    last_considered_block: u64,
    /// A bit for each symbol that a table has been built for.
    seen_symbols: u64,
}

impl Tables {
    /// Notes that the decoder has none of the tables.
    pub(super) fn forget(&mut self) {
        self.is_described = false;
    }

    pub(super) fn chosen(&self) -> &Fse {
        &self.tables[self.chosen]
    }

    /// Chooses the table for a block with these counts. Writes its description to `out` unless the
    /// previous block's table is repeated, and returns the compression mode.
    pub(super) fn choose(&mut self, counts: &Counts, log_max: u32, out: &mut Vec<u8>) -> u8 {
        self.block += 1;
        let index = match self.cheapest(counts) {
            Some((bits, index)) if !self.is_worth_building(counts, bits) => index,
            _ => self.build(counts, log_max),
        };
        let is_repeated = self.is_described && index == self.chosen;
        self.chosen = index;
        self.is_described = true;
        self.summaries[index].last_used_block = self.block;
        if is_repeated {
            return MODE_AS_BEFORE;
        }
        out.extend_from_slice(self.chosen().description());
        self.chosen().mode()
    }

    /// The bits and the index of the cheapest table that has all of the block's symbols.
    fn cheapest(&self, counts: &Counts) -> Option<(u32, usize)> {
        let symbols = symbols_of(counts);
        // A block has fewer than 2^16 sequences. Narrow numbers suit vector instructions.
        let counts = counts.map(|count| count as u16);
        let usable = self.summaries.iter().enumerate();
        let usable = usable.filter(|(_, summary)| symbols & !summary.symbols == 0);
        let costs = usable.map(|(index, summary)| {
            let costs = counts.iter().zip(summary.costs);
            let bits: u32 = costs
                .map(|(count, cost)| u32::from(*count) * u32::from(cost))
                .sum();
            let is_free = self.is_described && index == self.chosen;
            (
                (bits >> SHIFT) + u32::from(!is_free) * summary.description_bits,
                index,
            )
        });
        costs.min()
    }

    fn is_worth_building(&mut self, counts: &Counts, known_bits: u32) -> bool {
        let pause = BLOCKS_PER_TABLE * self.tables.len() as u64 / TABLES_MAX as u64;
        if is_large(counts) {
            if self.block <= self.last_considered_block + pause {
                return false;
            }
            self.last_considered_block = self.block;
        }
        // A description takes about 6 bits per symbol.
        let symbols = u64::from(symbols_of(counts).count_ones());
        let bits = (cost::entropy(counts) >> cost::SHIFT) + 6 * symbols;
        u64::from(known_bits) > bits + (bits / 64).max(GAIN_BITS_MIN)
    }

    /// Builds a table. A small block's table replaces the previous small one, so that an endpoint
    /// with small requests keeps only one. Otherwise the least recently used table is evicted if
    /// necessary.
    fn build(&mut self, counts: &Counts, log_max: u32) -> usize {
        let is_general = is_large(counts);
        self.seen_symbols |= symbols_of(counts);
        let mut counts = *counts;
        for (symbol, count) in counts.iter_mut().enumerate() {
            *count = (*count).max(u32::from(
                is_general && self.seen_symbols >> symbol & 1 == 1,
            ));
        }
        let summaries = self.summaries.iter();
        let small = summaries.clone().position(|summary| !summary.is_general);
        let oldest = summaries
            .zip(0..)
            .min_by_key(|(summary, _)| summary.last_used_block);
        let oldest = oldest.filter(|_| self.tables.len() == TABLES_MAX);
        let replaced = small
            .filter(|_| !is_general)
            .or(oldest.map(|(_, index)| index));
        if let Some(index) = replaced {
            self.tables.swap_remove(index);
            self.summaries.swap_remove(index);
        }
        self.tables.reserve_exact(1);
        let fse = Fse::new(&counts, log_max);
        let rounded = |cost: u32| (cost >> (cost::SHIFT - SHIFT - 1)).div_ceil(2) as u8;
        self.summaries.push(TableSummary {
            symbols: symbols_of(&counts),
            costs: std::array::from_fn(|symbol| fse.cost(symbol).map_or(0, rounded)),
            description_bits: 8 * fse.description().len() as u32,
            is_general,
            last_used_block: 0,
        });
        self.tables.push(fse);
        self.is_described = false;
        self.tables.len() - 1
    }
}

fn is_large(counts: &Counts) -> bool {
    counts.iter().sum::<u32>() >= LARGE_SEQUENCES
}

/// A bit for each symbol that occurs.
fn symbols_of(counts: &Counts) -> u64 {
    let bits = counts.iter().zip(0..);
    bits.fold(0, |all, (count, symbol)| {
        all | u64::from(*count > 0) << symbol
    })
}
