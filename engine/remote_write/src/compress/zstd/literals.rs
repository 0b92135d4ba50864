//! Writes the literals section of a zstd block, choosing and reusing Huffman tables.
//!
//! Source: RFC 8878, section 3.1.1.3.1.

use super::bits::ROOM;
use super::cost;
use super::huffman::{Counts, Huffman};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

const FORM_RAW: u64 = 0;
const FORM_DESCRIBED: u64 = 2;
const FORM_AS_BEFORE: u64 = 3;
/// Sections with fewer literals than this are stored raw.
const LEN_MIN: usize = 32;
/// Sections with at least this many literals use four streams, which can be decoded in parallel.
const STREAMS_LEN_MIN: usize = 256;
/// The length and number of the chunks sampled to check whether the Huffman table still fits.
const LOOK_LEN: usize = 64;
const LOOKS: usize = 32;
/// The maximum number of blocks that are written without checking the Huffman table against a
/// sample of their literals, once the table has proved good.
const TRUST_MAX: usize = 15;
/// The weight that a newly sampled byte gets in the byte counts. Older counts decay by `1 /
/// SEEN_PARTS` each time the literals are sampled.
const SEEN_UNIT: u32 = 8;
const SEEN_PARTS: u32 = 8;
/// A new Huffman table must save this many bytes to be worth building. For a small block of mixed
/// literals, down to a quarter will do.
const REBUILD_GAIN_BYTES: u64 = 256;
/// Space for a section header, a Huffman tree description, a jump table and the bit writer's slack.
pub(super) const HEAD_LEN_MAX: usize = 256;

/// The kind of data in a block's literals. Each kind has its own adaptive Huffman table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Label text and values.
    Mixed,
    /// Mostly sample values.
    Values,
}

/// A cached Huffman table for a set of literals that is written many times with hardly any change.
/// Built on first use.
#[derive(Debug, Default)]
pub(super) struct TableCache(Mutex<Option<Arc<CachedTable>>>);

#[derive(Debug)]
struct CachedTable {
    /// An ID that is unique in this process.
    id: u64,
    /// `None` if Huffman coding would save nothing.
    huffman: Option<Huffman>,
    /// The raw and compressed sizes of the literals from which the table was built.
    made_of: (usize, usize),
}

/// A cached Huffman table is rebuilt once the ratio of compressed to raw size exceeds this
/// percentage of the ratio when the table was built.
const WORSE_PERCENT: usize = 106;

impl TableCache {
    fn get(&self, literals: &[u8]) -> Arc<CachedTable> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .get_or_insert_with(|| Arc::new(CachedTable::new(literals)))
            .clone()
    }

    /// Drops the cached Huffman table if it compressed `literals` bytes to `coded` bytes, and that
    /// ratio is much worse than when the table was built.
    fn check(&self, known: &CachedTable, literals: usize, coded: usize) {
        let (len, became) = known.made_of;
        if coded * len * 100 > became * literals * WORSE_PERCENT {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}

impl CachedTable {
    fn new(literals: &[u8]) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(0);
        let counts = counts([literals]);
        let huffman = Huffman::new(&counts);
        let became = huffman.as_ref().map_or(0, |huffman| {
            let bits = huffman.cost(&counts) >> cost::SHIFT;
            bits as usize / 8 + huffman.description().len()
        });
        Self {
            id: IDS.fetch_add(1, Relaxed),
            huffman,
            made_of: (literals.len(), became),
        }
    }
}

/// Identifies a Huffman table: either the adaptive table for one `Kind` of literals, or a cached
/// table by its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    Kind(Kind),
    Known(u64),
}

/// The adaptive Huffman table for one kind of literals, and the statistics for replacing it.
#[derive(Debug)]
struct Current {
    huffman: Option<Huffman>,
    /// Whether the latest literals were stored raw because Huffman coding did not save space.
    is_raw: bool,
    /// Byte counts of the sampled literals, weighted towards the recent ones.
    seen: Counts,
    /// How many times in a row sampling the literals found no better table.
    looks: usize,
    /// How many more literal bytes may be written before sampling again.
    trusted: usize,
}

impl Default for Current {
    fn default() -> Self {
        Self {
            huffman: None,
            is_raw: false,
            seen: [0; 256],
            looks: 0,
            trusted: 0,
        }
    }
}

impl Current {
    /// Whether the current Huffman table is nearly as good as a new one. `counts` holds the byte
    /// counts of every `step`-th chunk of the literals.
    fn is_good(&self, counts: &Counts, step: usize, (kind, is_described): (Kind, bool)) -> bool {
        let Some(huffman) = &self.huffman else {
            return false;
        };
        let own = if is_described { 0 } else { self.description() };
        huffman.cost(counts) * step as u64 + own <= self.enough(counts, step, kind)
    }

    /// Builds a new Huffman table in which every byte has a code. `counts` holds the byte counts of
    /// every `step`-th chunk of the literals. The table is built from the long-term byte counts if
    /// that encodes these literals well enough, and otherwise from `counts` alone.
    fn renew(&mut self, counts: &Counts, step: usize, kind: Kind) {
        let with_rare = |seen: &Counts| seen.map(|seen| seen.max(SEEN_UNIT / 2));
        let enough = self.enough(counts, step, kind);
        let mut seen = with_rare(&self.seen);
        if cost::of(counts, &seen) * step as u64 > enough - enough / 32 {
            seen = *counts;
        }
        self.huffman = Huffman::new(&seen);
    }

    /// The coded size up to which the current Huffman table is kept, because building a new one
    /// would not pay off.
    fn enough(&self, counts: &Counts, step: usize, kind: Kind) -> u64 {
        let own = cost::entropy(counts) * step as u64 + self.description();
        let rebuild_gain = (REBUILD_GAIN_BYTES * 8) << cost::SHIFT;
        let rebuild_gain = match kind {
            Kind::Mixed => (own / 6).clamp(rebuild_gain / 4, rebuild_gain),
            Kind::Values => rebuild_gain,
        };
        own + (own / 20).max(rebuild_gain)
    }

    fn description(&self) -> u64 {
        let description = self.huffman.as_ref().map(Huffman::description);
        (description.map_or(0, <[u8]>::len) as u64 * 8) << cost::SHIFT
    }

    /// Adds the byte counts of newly sampled literals to the long-term counts, whose older part
    /// decays.
    fn see(&mut self, counts: &Counts) {
        for (seen, count) in self.seen.iter_mut().zip(counts) {
            *seen = *seen - *seen / SEEN_PARTS + count * SEEN_UNIT;
        }
    }

    /// After writing `len` literals, sets how many more may be written before the Huffman table is
    /// checked again. `is_new` means that the way of encoding the literals has just changed.
    fn written(&mut self, len: usize, is_raw: bool, is_new: bool) {
        self.looks = if is_new { 0 } else { self.looks + 1 };
        self.trusted = len * self.looks.min(TRUST_MAX);
        self.is_raw = is_raw;
    }
}

/// Writes the literals sections of successive blocks.
#[derive(Debug, Default)]
pub(super) struct LiteralsCoder {
    /// The adaptive Huffman table for each kind of literals, indexed by `Kind`.
    codes: [Current; 2],
    /// The Huffman table most recently written to the open frame, which later blocks can reuse.
    described: Option<Owner>,
}

impl LiteralsCoder {
    /// Starts a new frame, in which no Huffman table has been written yet.
    pub(super) fn start(&mut self) {
        self.described = None;
    }

    /// Writes a literals section at `at` and returns its end. `out` must have room for two bytes
    /// per literal plus `HEAD_LEN_MAX`.
    #[inline(always)]
    pub(super) fn write(
        &mut self,
        kind: Kind,
        literals: &[u8],
        out: &mut [u8],
        at: usize,
    ) -> usize {
        if literals.len() < LEN_MIN {
            return raw(literals, out, at);
        }
        let current = &mut self.codes[kind as usize];
        let is_trusted = current.trusted >= literals.len();
        current.trusted = current.trusted.saturating_sub(literals.len());
        if is_trusted && current.is_raw {
            return raw(literals, out, at);
        }
        if is_trusted && let Some(end) = self.of_kind(kind, literals, out, at) {
            return end;
        }
        let own = Some(Owner::Kind(kind));
        let current = &mut self.codes[kind as usize];
        let step = (literals.len() / (LOOK_LEN * LOOKS)).max(1);
        let looked = counts(literals.chunks(LOOK_LEN).step_by(step));
        let is_good = current.is_good(&looked, step, (kind, self.described == own));
        current.see(&looked);
        if !is_good {
            current.renew(&looked, step, kind);
            self.described = self.described.filter(|_| self.described != own);
        }
        let end = self.of_kind(kind, literals, out, at);
        let current = &mut self.codes[kind as usize];
        let is_new = end.is_none() != current.is_raw || (!is_good && end.is_some());
        current.written(literals.len(), end.is_none(), is_new);
        end.unwrap_or_else(|| raw(literals, out, at))
    }

    /// Writes a literals section at `at` with the cached Huffman table `code`, and returns its end.
    #[inline(always)]
    pub(super) fn write_known(
        &mut self,
        code: &TableCache,
        literals: &[u8],
        out: &mut [u8],
        at: usize,
    ) -> usize {
        let known = code.get(literals);
        // Avoid a closure here: it would not be compiled with the caller's target features (BMI2).
        if let Some(huffman) = &known.huffman {
            let own = (Owner::Known(known.id), huffman);
            if let Some(end) = coded(&mut self.described, own, literals, out, at) {
                code.check(&known, literals.len(), end - at);
                return end;
            }
        }
        raw(literals, out, at)
    }

    /// Writes the section with the current Huffman table of `kind`, or returns `None` if it is
    /// unsuitable.
    #[inline(always)]
    fn of_kind(&mut self, kind: Kind, literals: &[u8], out: &mut [u8], at: usize) -> Option<usize> {
        let huffman = self.codes[kind as usize].huffman.as_ref()?;
        let code = (Owner::Kind(kind), huffman);
        coded(&mut self.described, code, literals, out, at)
    }
}

/// Writes a Huffman-coded section. Returns `None` if coding saves nothing.
#[inline(always)]
fn coded(
    described: &mut Option<Owner>,
    (own, huffman): (Owner, &Huffman),
    literals: &[u8],
    out: &mut [u8],
    at: usize,
) -> Option<usize> {
    let is_described = *described == Some(own);
    let len = literals.len();
    // The header holds the raw and the compressed size, in `bits` bits each.
    let (format, bits, head_len) = match len {
        ..STREAMS_LEN_MIN => (0, 10, 3),
        STREAMS_LEN_MIN..1024 => (1, 10, 3),
        1024..16_384 => (2, 14, 4),
        _ => (3, 18, 5),
    };
    let mut end = at + head_len;
    let start = end;
    if !is_described {
        let description = huffman.description();
        out[end..end + description.len()].copy_from_slice(description);
        end += description.len();
    }
    if format == 0 {
        end = huffman.stream(literals, out, end);
    } else {
        let jumps = end;
        end += 6;
        for (index, part) in literals.chunks(len.div_ceil(4)).enumerate() {
            let from = end;
            end = huffman.stream(part, out, from);
            if index < 3 {
                let len = u16::try_from(end - from).ok()?;
                out[jumps + 2 * index..][..2].copy_from_slice(&len.to_le_bytes());
            }
        }
    }
    let coded_len = end - start;
    if coded_len >= len {
        return None;
    }
    let form = if is_described {
        FORM_AS_BEFORE
    } else {
        FORM_DESCRIBED
    };
    let lens = (len as u64) << 4 | (coded_len as u64) << (4 + bits);
    head(out, at, form | format << 2 | lens, head_len);
    *described = Some(own);
    Some(end)
}

/// Writes an uncompressed literals section.
fn raw(literals: &[u8], out: &mut [u8], at: usize) -> usize {
    let len = literals.len();
    let head_len = match len {
        ..32 => head(out, at, FORM_RAW | (len as u64) << 3, 1),
        32..4096 => head(out, at, FORM_RAW | 1 << 2 | (len as u64) << 4, 2),
        _ => head(out, at, FORM_RAW | 3 << 2 | (len as u64) << 4, 3),
    };
    out[at + head_len..][..len].copy_from_slice(literals);
    at + head_len + len
}

fn head(out: &mut [u8], at: usize, bits: u64, len: usize) -> usize {
    out[at..at + len].copy_from_slice(&bits.to_le_bytes()[..len]);
    len
}

fn counts<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Counts {
    // Count alternately into two arrays, so that the CPU need not wait for the previous increment
    // when a byte repeats.
    let mut counts = [[0_u32; 256]; 2];
    for piece in pieces {
        let pairs = piece.chunks_exact(2);
        for byte in pairs.remainder() {
            counts[0][usize::from(*byte)] += 1;
        }
        for pair in pairs {
            counts[0][usize::from(pair[0])] += 1;
            counts[1][usize::from(pair[1])] += 1;
        }
    }
    let [mut sum, other] = counts;
    for (count, more) in sum.iter_mut().zip(other) {
        *count += more;
    }
    sum
}

const _: () = assert!(ROOM < HEAD_LEN_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Builds a frame whose blocks contain only literals.
    fn frame(coder: &mut LiteralsCoder, blocks: &[Vec<u8>]) -> Vec<u8> {
        coder.start();
        // The magic number, no content size, a window of 1 MB.
        let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, 10 << 3];
        for (index, literals) in blocks.iter().enumerate() {
            let mut section = vec![0; 2 * literals.len() + HEAD_LEN_MAX];
            let end = coder.write(Kind::Values, literals, &mut section, 0);
            // No sequences.
            section[end] = 0;
            let is_last = usize::from(index + 1 == blocks.len());
            let head = is_last | 2 << 1 | (end + 1) << 3;
            frame.extend(&head.to_le_bytes()[..3]);
            frame.extend(&section[..=end]);
        }
        frame
    }

    /// Literals that resemble one target's labels: mixed digits, the digits of `number` and some
    /// noise.
    fn digits(number: u32, len: usize) -> Vec<u8> {
        let own = format!("{number:04}").into_bytes();
        let mixed = (0..len).map(|at| match at % 7 {
            0 => (at * at) as u8,
            1..5 => b'0' + (at * at / 7 % 10) as u8,
            _ => own[at % own.len()],
        });
        mixed.collect()
    }

    proptest! {
        #[test]
        fn decoders_see_the_literals(
            frames in prop::collection::vec(
                prop::collection::vec((0_u32..10_000, 1_usize..3_000, any::<bool>()), 1..30),
                1..4,
            ),
        ) {
            let mut coder = LiteralsCoder::default();
            for blocks in frames {
                let mut seed = 1_u32;
                let blocks: Vec<Vec<u8>> = blocks.into_iter().map(|(number, len, is_noise)| {
                    let noise = |_| {
                        seed = seed.wrapping_mul(0x9e37_79b1).wrapping_add(number);
                        (seed >> 24) as u8
                    };
                    if is_noise { (0..len).map(noise).collect() } else { digits(number, len) }
                }).collect();
                let body = frame(&mut coder, &blocks);
                let plain = blocks.concat();
                prop_assert_eq!(zstd::bulk::decompress(&body, plain.len()).unwrap(), plain);
            }
        }
    }

    #[test]
    fn like_literals_share_a_code() {
        let blocks: Vec<Vec<u8>> = (0..500)
            .map(|number| digits(number * 7919 % 10_000, 600))
            .collect();
        let description = |coder: &LiteralsCoder| {
            let huffman = coder.codes[Kind::Values as usize].huffman.as_ref();
            huffman.map(|huffman| huffman.description().to_vec())
        };
        let mut codes = 0;
        let mut coder = LiteralsCoder::default();
        let mut len = 0;
        for blocks in blocks.chunks(50) {
            for block in blocks {
                let before = description(&coder);
                len += frame(&mut coder, std::slice::from_ref(block)).len();
                codes += usize::from(before != description(&coder));
            }
        }
        let own = |block: &Vec<u8>| {
            frame(&mut LiteralsCoder::default(), std::slice::from_ref(block)).len()
        };
        let own: usize = blocks.iter().map(own).sum();
        assert!(codes < blocks.len() / 25, "{codes} codes");
        assert!(
            len < own * 11 / 10,
            "{len} bytes, with codes of their own {own}"
        );
    }
}
