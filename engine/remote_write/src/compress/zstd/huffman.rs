//! Builds Huffman tables from byte counts, and encodes literals with them.
//!
//! Source: RFC 8878, section 4.2; D. Huffman, "A Method for the Construction of Minimum-Redundancy
//! Codes".

use super::bits::{BitWriter, SLACK_BYTES};
use super::cost;
use super::fse::{self, Fse};

/// How often each byte occurs.
pub(super) type Counts = [u32; 256];
/// Longest code, in bits.
const LEN_MAX: u32 = 11;
/// The maximum accuracy log of the FSE table that compresses the Huffman weights.
const WEIGHTS_LOG_MAX: u32 = 6;
/// The most bytes of a tree description.
const DESCRIPTION_LEN_MAX: usize = 128;

/// A Huffman table. Every byte has a code, so that the table can be reused for later literals.
#[derive(Debug, Clone)]
pub(super) struct Huffman {
    codes: [u16; 256],
    lens: [u8; 256],
    description: Vec<u8>,
}

impl Huffman {
    /// Builds a table for `counts`. Returns `None` if the table cannot be serialised, which happens
    /// only when it would save nothing.
    pub(super) fn new(counts: &Counts) -> Option<Self> {
        let lens = lens(counts);
        let longest = *lens.iter().max()?;
        let weights: Vec<u8> = lens[..255].iter().map(|len| longest + 1 - len).collect();
        let description = describe(&weights)?;
        // Assign canonical codes: compute the first code of each length, longest codes first.
        let mut next = [0_u32; LEN_MAX as usize + 2];
        for len in &lens {
            next[usize::from(*len)] += 1;
        }
        let mut code = 0;
        for count in next[1..].iter_mut().rev() {
            code = (code + std::mem::replace(count, code)) / 2;
        }
        let codes = lens.map(|len| {
            let code = &mut next[usize::from(len)];
            std::mem::replace(code, *code + 1) as u16
        });
        Some(Self {
            codes,
            lens,
            description,
        })
    }

    pub(super) fn description(&self) -> &[u8] {
        &self.description
    }

    /// The cost of encoding `counts` with this table, in bits with `cost::SHIFT` fractional bits.
    pub(super) fn cost(&self, counts: &Counts) -> u64 {
        let bits = counts.iter().zip(self.lens);
        let bits: u32 = bits.map(|(count, len)| count * u32::from(len)).sum();
        u64::from(bits) << cost::SHIFT
    }

    /// Encodes `bytes` as one stream at `at`, and returns its end. `out` must have space for
    /// `bytes.len() * 11 / 8 + SLACK_BYTES` bytes.
    #[inline(always)]
    pub(super) fn stream(&self, bytes: &[u8], out: &mut [u8], at: usize) -> usize {
        let mut bits = BitWriter::new(out, at);
        // Five Huffman codes take at most 55 bits, so they can be written between two flushes of
        // the bit writer.
        let (first, parts) = bytes.as_rchunks::<5>();
        for part in parts.iter().rev() {
            self.put(part, &mut bits);
        }
        self.put(first, &mut bits);
        bits.end_marked()
    }

    #[inline(always)]
    fn put(&self, bytes: &[u8], bits: &mut BitWriter<'_>) {
        for byte in bytes.iter().rev().map(|byte| usize::from(*byte)) {
            bits.put(self.codes[byte].into(), self.lens[byte].into());
        }
        bits.flush();
    }
}

/// Each byte's code length.
fn lens(counts: &Counts) -> [u8; 256] {
    // A count below this floor would give a code that is too long. Most bytes are at the floor, and
    // need no sorting.
    let mut floor = (counts.iter().sum::<u32>() >> LEN_MAX) + 1;
    // Each leaf is `count << 8 | byte`, so that sorting orders the leaves by count.
    let mut leaves = [0; 256];
    let mut rare = 0;
    let mut frequent = 256;
    for (count, byte) in counts.iter().zip(0..) {
        let is_rare = *count <= floor;
        frequent -= usize::from(!is_rare);
        leaves[if is_rare { rare } else { frequent }] = floor.max(*count) << 8 | byte;
        rare += usize::from(is_rare);
    }
    leaves[frequent..].sort_unstable();
    loop {
        let depths = depths(&leaves);
        if u32::from(depths[0]) <= LEN_MAX {
            let mut lens = [0; 256];
            for (leaf, depth) in leaves.iter().zip(depths) {
                lens[usize::from(*leaf as u8)] = depth;
            }
            return lens;
        }
        // The tree is still too deep. A higher floor keeps the order of the counts.
        floor += floor.div_ceil(2);
        for leaf in &mut leaves {
            *leaf = floor.max(*leaf >> 8) << 8 | (*leaf & 0xff);
        }
    }
}

/// Computes each leaf's depth in the Huffman tree. There must be at least two leaves, sorted by
/// count, so the first is the deepest.
fn depths(leaves: &[u32]) -> [u8; 256] {
    let len = leaves.len();
    // The counts of the tree's internal nodes. Like the leaves, they are in ascending order,
    // because each new node joins the two smallest.
    let mut joined = [u32::MAX; 257];
    let mut parents = [0_u8; 512];
    let mut leaf = 0;
    let mut next = 0;
    for parent in 0..len - 1 {
        let mut sum = 0;
        for _ in 0..2 {
            let count = leaves.get(leaf).map_or(u32::MAX, |leaf| leaf >> 8);
            let is_leaf = count <= joined[next];
            let (node, least) = match is_leaf {
                true => (leaf, count),
                false => (256 + next, joined[next]),
            };
            parents[node] = parent as u8;
            sum += least;
            leaf += usize::from(is_leaf);
            next += usize::from(!is_leaf);
        }
        joined[parent] = sum;
    }
    let mut depths = [0_u8; 512];
    for node in (256..256 + len - 2).rev() {
        depths[node] = depths[256 + usize::from(parents[node])] + 1;
    }
    let mut own = [0; 256];
    for (own, parent) in own.iter_mut().zip(&parents[..len]) {
        *own = depths[256 + usize::from(*parent)] + 1;
    }
    own
}

/// Encodes the Huffman tree description: the weights of all bytes but the last, compressed with FSE
/// using two interleaved states.
fn describe(weights: &[u8]) -> Option<Vec<u8>> {
    let mut counts: fse::Counts = [0; fse::SYMBOLS_MAX];
    for weight in weights {
        counts[usize::from(*weight)] += 1;
    }
    let fse = Fse::new(&counts, WEIGHTS_LOG_MAX);
    if fse.is_single() {
        return None;
    }
    let mut out = vec![0];
    out.extend_from_slice(fse.description());
    let at = out.len();
    out.resize(at + weights.len() + 2 * SLACK_BYTES, 0);
    let mut bits = BitWriter::new(&mut out, at);
    let mut states = [0; 2];
    for (index, weight) in weights.iter().enumerate().rev() {
        let state = &mut states[index % 2];
        *state = match index + 2 < weights.len() {
            true => fse.next(*state, *weight, &mut bits),
            false => fse.first(*weight),
        };
        bits.flush();
    }
    fse.end(states[1], &mut bits);
    fse.end(states[0], &mut bits);
    let end = bits.end_marked();
    out.truncate(end);
    out[0] = (end - 1) as u8;
    (end <= DESCRIPTION_LEN_MAX).then_some(out)
}
