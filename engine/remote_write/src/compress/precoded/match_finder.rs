//! LZ77 match finder: splits a string of symbols into matches and literals, one zstd block at a
//! time.
//!
//! The search is greedy and uses hash chains. Its result is reused for many requests, so it can
//! afford to be slower than a compressor that searches every request.

use crate::compress::zstd::Sequence;
use std::ops::Range;

const MATCH_LEN_MIN: usize = 4;
const HASH_BITS: u32 = 15;
/// The maximum number of hash chain candidates compared at each position.
const CANDIDATES_MAX: usize = 16;
/// Only this many positions at each end of a match are added to the hash chains. The symbols in
/// between can already be found at the earlier occurrence that the match copies.
const EDGE_LEN: usize = 4;
/// Symbols with this value or higher occur only once, so they never start a match.
pub(super) const UNIQUE: u32 = 1 << 31;
/// Approximate costs in bits of a literal, and of a match excluding its offset.
const LITERAL_BITS: usize = 6;
const MATCH_BITS: usize = 14;

/// The hash chains and recent offsets for a match search over one string of symbols.
pub(super) struct MatchFinder<'a> {
    symbols: &'a [u32],
    /// For each hash, the index in `links` of its chain's newest link, or 0 if the chain is empty.
    heads: Vec<u32>,
    /// The links of all chains: (position, index of the previous link with the same hash).
    links: Vec<(u32, u32)>,
    /// The three most recent match offsets, which zstd encodes cheaply as repeat offsets.
    recent: [usize; 3],
}

impl<'a> MatchFinder<'a> {
    pub(super) fn new(symbols: &'a [u32]) -> Self {
        Self {
            symbols,
            heads: vec![0; 1 << HASH_BITS],
            links: vec![(0, 0)],
            recent: [0; 3],
        }
    }

    /// Returns the zstd sequences and literals for `range`, the next zstd block. Matches may refer
    /// to earlier blocks.
    pub(super) fn block(&mut self, range: Range<usize>) -> (Vec<Sequence>, Vec<u32>) {
        let (mut sequences, mut literals) = (Vec::new(), Vec::new());
        let (mut at, mut literal_len) = (range.start, 0);
        while at < range.end {
            let Some((len, distance)) = self.best(at, range.end) else {
                literals.push(self.symbols[at]);
                (at, literal_len) = (at + 1, literal_len + 1);
                continue;
            };
            sequences.push(Sequence {
                literal_len,
                match_len: len as u32,
                distance: distance as u32,
            });
            for offset in (1..EDGE_LEN).chain((len - EDGE_LEN + 1).max(EDGE_LEN)..len) {
                self.index(at + offset);
            }
            let known = self.recent.iter().position(|recent| *recent == distance);
            self.recent[..=known.unwrap_or(2)].rotate_right(1);
            self.recent[0] = distance;
            (at, literal_len) = (at + len, 0);
        }
        (sequences, literals)
    }

    /// Adds position `at` to its hash chain and returns the chain's previous head.
    fn index(&mut self, at: usize) -> u32 {
        let Some([a, b, c, d]) = self.symbols[at..].first_chunk() else {
            return 0;
        };
        let hash = (a ^ b << 8 ^ c << 16 ^ d << 24).wrapping_mul(0x9e37_79b1) >> (32 - HASH_BITS);
        let previous = std::mem::replace(&mut self.heads[hash as usize], self.links.len() as u32);
        self.links.push((at as u32, previous));
        previous
    }

    /// Indexes `at` and returns the length and offset of the match there that saves the most bits.
    fn best(&mut self, at: usize, end: usize) -> Option<(usize, usize)> {
        if self.symbols[at] >= UNIQUE {
            return None;
        }
        let mut link = self.index(at);
        let rest = &self.symbols[at..end];
        let (mut best, mut best_len, mut best_gain) = (None, MATCH_LEN_MIN - 1, 0);
        let mut consider = |distance: usize, distance_bits: usize| {
            let earlier = &self.symbols[at - distance..];
            // Candidates are tried in order of increasing cost of encoding their offset, so a later
            // one can be better only if its match is longer.
            if best_len >= rest.len() || earlier[best_len] != rest[best_len] {
                return;
            }
            let len = common_len(earlier, rest);
            let gain = (len * LITERAL_BITS).saturating_sub(MATCH_BITS + distance_bits);
            if len > best_len && gain > best_gain {
                (best, best_len, best_gain) = (Some((len, distance)), len, gain);
            }
        };
        for distance in self.recent.into_iter().filter(|distance| *distance > 0) {
            consider(distance, 0);
        }
        for _ in 0..CANDIDATES_MAX {
            if link == 0 {
                break;
            }
            let (place, previous) = self.links[link as usize];
            let distance = at - place as usize;
            consider(distance, distance.ilog2() as usize + 2);
            link = previous;
        }
        best
    }
}

fn common_len(a: &[u32], b: &[u32]) -> usize {
    let chunks = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let len = 8 * chunks.take_while(|(a, b)| a == b).count();
    let rest = a[len..].iter().zip(&b[len..]);
    len + rest.take_while(|(a, b)| a == b).count()
}
