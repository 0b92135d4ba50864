//! Takes the literals of a zstd block and gives its literals section.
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
/// Fewer literals are written raw.
const LEN_MIN: usize = 32;
/// From so many on they are coded as four streams, which are decoded side by side.
const STREAMS_LEN_MIN: usize = 256;
/// Length and number of the pieces that are sampled to check the current code.
const LOOK_LEN: usize = 64;
const LOOKS: usize = 32;
/// The most blocks that skip sampling after the code has proved good.
const TRUST_MAX: usize = 15;
/// The weight of a sample, and the share (one in so many) that it loses with each later one.
const SEEN_UNIT: u32 = 8;
const SEEN_PARTS: u32 = 8;
/// A code must save so many bytes to be worth the time that making it takes.
const MAKING_BYTES: u64 = 64;
/// Room for a header, a description, a jump table, and what is written behind a stream.
pub(super) const HEAD_LEN_MAX: usize = 256;

/// What literals are. Each kind has a code of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Mostly label text.
    Mixed,
    /// Mostly sample values.
    Values,
}

/// A code of literals that are always much the same, made of the first that it is used for.
#[derive(Debug, Default)]
pub(super) struct KnownCode(Mutex<Option<Arc<CachedTable>>>);

#[derive(Debug)]
struct CachedTable {
    /// Unique in this process.
    id: u64,
    /// `None`: there is nothing to save.
    huffman: Option<Huffman>,
    /// Bytes of literals, and what they became.
    made_of: (usize, usize),
}

/// Another code is made when literals take this many percent of what they did at first.
const WORSE_PERCENT: usize = 106;

impl KnownCode {
    fn get(&self, literals: &[u8]) -> Arc<CachedTable> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .get_or_insert_with(|| Arc::new(CachedTable::new(literals)))
            .clone()
    }

    /// Forgets the code if `literals` bytes have become so many that another one is better.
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
        // Any byte may occur later.
        let counts = counts([literals]);
        let huffman = Huffman::new(&counts.map(|count| count.max(1)));
        let became = huffman.as_ref().map_or(0, |huffman| {
            let bits = huffman.cost(&counts).unwrap_or(0) >> cost::SHIFT;
            bits as usize / 8 + huffman.description().len()
        });
        Self {
            id: IDS.fetch_add(1, Relaxed),
            huffman,
            made_of: (literals.len(), became),
        }
    }
}

/// Whose code it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    Kind(Kind),
    Known(u64),
}

/// How the literals of a kind are written at the moment.
#[derive(Debug)]
struct Current {
    huffman: Option<Huffman>,
    /// The latest ones were written as they are: they did not pay for a description.
    is_raw: bool,
    /// Byte counts of the samples, weighted towards the recent ones.
    seen: Counts,
    /// Looks, one after the other, that found nothing better.
    looks: usize,
    /// Literals that are written without another look.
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
    /// Whether another code would hardly be better, as far as can be told from the counts of one
    /// piece in `step`.
    fn is_good(&self, counts: &Counts, step: usize, is_described: bool) -> bool {
        let Some(huffman) = &self.huffman else {
            return false;
        };
        let own = if is_described { 0 } else { self.description() };
        let known = huffman.cost(counts).map(|cost| cost * step as u64 + own);
        known.is_some_and(|known| known <= self.enough(counts, step))
    }

    /// Takes a code of their own for literals that were counted in one piece in `step`, where any
    /// byte may occur elsewhere and later; or one that is good for those before, too, if it is
    /// enough for these.
    fn renew(&mut self, counts: &Counts, step: usize) {
        let with_rare = |seen: &Counts| seen.map(|seen| seen.max(SEEN_UNIT / 2));
        let enough = self.enough(counts, step);
        let mut seen = with_rare(&self.seen);
        if cost::of(counts, &seen) * step as u64 > enough - enough / 32 {
            seen = counts.map(|count| count.max(1));
        }
        self.huffman = Huffman::new(&seen);
    }

    /// The cost up to which making a new code is not worth its time.
    fn enough(&self, counts: &Counts, step: usize) -> u64 {
        let own = cost::entropy(counts) * step as u64 + self.description();
        own + (own / 20).max((MAKING_BYTES * 8) << cost::SHIFT)
    }

    fn description(&self) -> u64 {
        let description = self.huffman.as_ref().map(Huffman::description);
        (description.map_or(0, <[u8]>::len) as u64 * 8) << cost::SHIFT
    }

    /// Takes note of what a look has seen.
    fn see(&mut self, counts: &Counts) {
        for (seen, count) in self.seen.iter_mut().zip(counts) {
            *seen = *seen - *seen / SEEN_PARTS + count * SEEN_UNIT;
        }
    }

    /// Takes note of how `len` literals were written after a look, and whether that is new.
    fn written(&mut self, len: usize, is_raw: bool, is_new: bool) {
        self.looks = if is_new { 0 } else { self.looks + 1 };
        self.trusted = len * self.looks.min(TRUST_MAX);
        self.is_raw = is_raw;
    }
}

/// Writes literals sections, one after the other.
#[derive(Debug, Default)]
pub(super) struct LiteralsCoder {
    /// Indexed by `Kind`.
    codes: [Current; 2],
    /// Whose code the open frame has described last.
    described: Option<Owner>,
}

impl LiteralsCoder {
    /// Forgets what the frame has described.
    pub(super) fn start(&mut self) {
        self.described = None;
    }

    /// Writes the section at `at`; gives its end. There is room for two bytes for each literal, and
    /// `HEAD_LEN_MAX`.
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
        let is_good = current.is_good(&looked, step, self.described == own);
        current.see(&looked);
        if is_good && let Some(end) = self.of_kind(kind, literals, out, at) {
            self.codes[kind as usize].written(literals.len(), false, false);
            return end;
        }
        let current = &mut self.codes[kind as usize];
        match kind {
            Kind::Mixed => current.huffman = Huffman::new(&counts([literals])),
            Kind::Values => current.renew(&looked, step),
        }
        self.described = self.described.filter(|_| self.described != own);
        let end = self.of_kind(kind, literals, out, at);
        let current = &mut self.codes[kind as usize];
        let is_new = end.is_some() || !current.is_raw;
        current.written(literals.len(), end.is_none(), is_new);
        end.unwrap_or_else(|| raw(literals, out, at))
    }

    /// The same with a code that is kept.
    #[inline(always)]
    pub(super) fn write_known(
        &mut self,
        code: &KnownCode,
        literals: &[u8],
        out: &mut [u8],
        at: usize,
    ) -> usize {
        let known = code.get(literals);
        // No closure: it would be compiled for processors of all kinds, whatever the caller is for.
        if let Some(huffman) = &known.huffman {
            let own = (Owner::Known(known.id), huffman);
            if let Some(end) = coded(&mut self.described, own, literals, out, at) {
                code.check(&known, literals.len(), end - at);
                return end;
            }
        }
        raw(literals, out, at)
    }

    /// The section with the code of a kind.
    #[inline(always)]
    fn of_kind(&mut self, kind: Kind, literals: &[u8], out: &mut [u8], at: usize) -> Option<usize> {
        let huffman = self.codes[kind as usize].huffman.as_ref()?;
        let code = (Owner::Kind(kind), huffman);
        coded(&mut self.described, code, literals, out, at)
    }
}

/// Writes the section with the code of `own`; `None` if it does not fit, or saves nothing.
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
    // Both lengths are in the header, in as many bits each.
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
        end = huffman.stream(literals, out, end)?;
    } else {
        let jumps = end;
        end += 6;
        for (index, part) in literals.chunks(len.div_ceil(4)).enumerate() {
            let from = end;
            end = huffman.stream(part, out, from)?;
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

/// Writes a section without any code.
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
    // Two tables alternate, so that a repeated byte does not wait for the previous increment.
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

    /// Sections as the blocks of a frame that has nothing else.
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

    /// Digits of any value, and those of a number, as in labels of one target.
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
