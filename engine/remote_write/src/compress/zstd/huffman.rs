//! Builds Huffman tables from byte counts, and encodes literals with them.
//!
//! Source: RFC 8878, section 4.2; D. Huffman, "A Method for the Construction of Minimum-Redundancy
//! Codes".

use super::bits::{Bits, ROOM};
use super::cost;
use super::fse::{self, Fse};

/// How often each byte occurs.
pub(super) type Counts = [u32; 256];
/// Longest code, in bits.
const LEN_MAX: u32 = 11;
/// The maximum accuracy log of the FSE table that compresses the Huffman weights.
const WEIGHTS_LOG_MAX: u32 = 6;
/// The maximum number of weights that can be stored directly, without FSE compression.
const PLAIN_MAX: usize = 128;
/// The bit position of the code length in a table entry. The code is in the bits below it.
const LEN_SHIFT: u32 = 16;

/// A Huffman code for bytes.
#[derive(Debug, Clone)]
pub(super) struct Huffman {
    /// Each byte's code and code length (see `LEN_SHIFT`), or 0 if the byte has no code.
    entries: [u32; 256],
    description: Vec<u8>,
}

impl Huffman {
    /// Builds a table for `counts`. Returns `None` if fewer than two distinct bytes occur, or if
    /// the table cannot be serialised, which happens only when it would save nothing.
    pub(super) fn new(counts: &Counts) -> Option<Self> {
        let lens = lens(counts)?;
        let longest = *lens.iter().max()?;
        let last = lens.iter().rposition(|len| *len > 0)?;
        let weight = |len: &u8| if *len == 0 { 0 } else { longest + 1 - len };
        let weights: Vec<u8> = lens[..last].iter().map(weight).collect();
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
        let mut entries = [0; 256];
        for (entry, len) in entries.iter_mut().zip(lens).filter(|(_, len)| *len > 0) {
            let code = &mut next[usize::from(len)];
            *entry = *code | u32::from(len) << LEN_SHIFT;
            *code += 1;
        }
        Some(Self {
            entries,
            description,
        })
    }

    pub(super) fn description(&self) -> &[u8] {
        &self.description
    }

    /// The cost of encoding `counts` with this table, in bits with `cost::SHIFT` fractional bits.
    /// Returns `None` if one of the bytes has no code.
    pub(super) fn cost(&self, counts: &Counts) -> Option<u64> {
        let mut cost = 0;
        for (count, entry) in counts.iter().zip(&self.entries) {
            if *count > 0 && *entry == 0 {
                return None;
            }
            cost += u64::from(*count) * u64::from(entry >> LEN_SHIFT);
        }
        Some(cost << cost::SHIFT)
    }

    /// Encodes `bytes` as one stream at `at`. Returns its end, or `None` if a byte has no code.
    /// `out` must have room for `bytes.len() * 11 / 8 + ROOM` bytes.
    #[inline(always)]
    pub(super) fn stream(&self, bytes: &[u8], out: &mut [u8], at: usize) -> Option<usize> {
        let mut bits = Bits::new(out, at);
        let mut least = u32::MAX;
        // Five Huffman codes take at most 55 bits, so they can be written between two flushes of
        // the bit writer.
        let (first, parts) = bytes.as_rchunks::<5>();
        let entry = |byte: &u8| self.entries[usize::from(*byte)];
        for [e, d, c, b, a] in parts.iter().rev() {
            let [e, d, c, b, a] = [entry(e), entry(d), entry(c), entry(b), entry(a)];
            least = least.min(a).min(b).min(c).min(d).min(e);
            // Concatenate the codes in pairs, so that the CPU can work on the pairs in parallel.
            let (pair, pair_len) = join(a, b);
            let (other, other_len) = join(c, d);
            bits.put(pair | other << pair_len, pair_len + other_len);
            bits.put(u64::from(e & 0xffff), e >> LEN_SHIFT);
            bits.flush();
        }
        for byte in first.iter().rev() {
            let entry = entry(byte);
            least = least.min(entry);
            bits.put(u64::from(entry & 0xffff), entry >> LEN_SHIFT);
        }
        bits.flush();
        (least > 0).then(|| bits.end_marked())
    }
}

/// Concatenates the codes of two table entries, the first in the low bits. Returns bits and length.
#[inline(always)]
fn join(first: u32, second: u32) -> (u64, u32) {
    let first_len = first >> LEN_SHIFT;
    let codes = u64::from(first & 0xffff) | u64::from(second & 0xffff) << first_len;
    (codes, first_len + (second >> LEN_SHIFT))
}

/// Each byte's code length, or 0 if it does not occur. `None` if fewer than two distinct bytes
/// occur.
fn lens(counts: &Counts) -> Option<[u8; 256]> {
    // Each leaf is `count << 8 | byte`, so that sorting orders the leaves by count.
    let mut leaves = [0_u32; 256];
    let mut len = 0;
    for (byte, count) in (0..).zip(counts) {
        leaves[len] = count << 8 | byte;
        len += usize::from(*count > 0);
    }
    let leaves = &mut leaves[..len];
    if len < 2 {
        return None;
    }
    leaves.sort_unstable();
    loop {
        let depths = depths(leaves);
        if u32::from(depths[0]) <= LEN_MAX {
            let mut lens = [0; 256];
            for (leaf, depth) in leaves.iter().zip(depths) {
                lens[usize::from(*leaf as u8)] = depth;
            }
            return Some(lens);
        }
        // The tree is too deep. Halve the counts, which keeps their order, and try again.
        for leaf in &mut *leaves {
            *leaf = (*leaf >> 8).div_ceil(2) << 8 | (*leaf & 0xff);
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
    let (mut leaf, mut next) = (0, 0);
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

/// Encodes the Huffman tree description, given the weights of all bytes but the last.
fn describe(weights: &[u8]) -> Option<Vec<u8>> {
    let coded = describe_coded(weights).filter(|coded| coded.len() <= PLAIN_MAX);
    if weights.len() > PLAIN_MAX {
        return coded;
    }
    let mut plain = vec![(PLAIN_MAX - 1 + weights.len()) as u8];
    plain.extend(
        weights
            .chunks(2)
            .map(|pair| pair[0] << 4 | pair.get(1).unwrap_or(&0)),
    );
    Some(
        coded
            .filter(|coded| coded.len() < plain.len())
            .unwrap_or(plain),
    )
}

/// Compresses the weights with FSE, using two interleaved states.
fn describe_coded(weights: &[u8]) -> Option<Vec<u8>> {
    let mut counts: fse::Counts = [0; fse::SYMBOLS_MAX];
    for weight in weights {
        counts[usize::from(*weight)] += 1;
    }
    let fse = Fse::new(&counts, WEIGHTS_LOG_MAX);
    if weights.len() < 2 || fse.is_single() {
        return None;
    }
    let mut out = vec![0];
    out.extend_from_slice(fse.description());
    let at = out.len();
    out.resize(at + weights.len() + 2 * ROOM, 0);
    let mut bits = Bits::new(&mut out, at);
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
    Some(out)
}
