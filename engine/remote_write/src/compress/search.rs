//! Finds matches in encoded series for which none are cached: a greedy LZ77 search with one hash
//! table.
//!
//! The window holds only the bytes that are searched. In the body, series that are written in other
//! ways may lie between them, so the window is made of *stretches*, and no match leaves its own.

use super::sink::Sink;

const HASH_LOG: u32 = 13;
/// The number of bytes at a position that are hashed.
const HASH_LEN: u32 = 6;
/// The shortest match that is worth its sequence, at a repeated offset and at a new one.
const REPEAT_LEN_MIN: usize = 4;
const MATCH_LEN_MIN: usize = 6;
/// How much longer than one at a repeated offset a match has to be.
const OFFSET_BYTES: usize = 2;
/// A window whose capacity is above this is freed when a request uses only a quarter of it.
const KEPT_BYTES: usize = 64 << 10;

/// A part of the window that is contiguous in the body too.
#[derive(Debug, Clone, Copy)]
struct Stretch {
    /// Its offset in the window.
    start: usize,
    /// How much larger its offset in the body is.
    shift: usize,
}

/// A match in the window.
#[derive(Debug, Clone, Copy, Default)]
struct Match {
    start: usize,
    end: usize,
    /// The offset in the body.
    distance: usize,
}

#[derive(Debug, Default)]
pub(super) struct Search {
    window: Vec<u8>,
    /// The window up to here has been written to the sink.
    done: usize,
    stretches: Vec<Stretch>,
    /// For each hash, the low 24 bits of the latest position with it, and a byte more of the hash,
    /// which saves most reads of the window. Entries are checked before use.
    table: Vec<u32>,
    /// The offsets of the latest two matches within the current stretch.
    repeats: [usize; 2],
}

impl Search {
    /// The buffer to which the bytes to compress are appended.
    pub(super) fn input(&mut self) -> &mut Vec<u8> {
        &mut self.window
    }

    /// The bytes that wait for `flush`.
    pub(super) fn pending(&self) -> &[u8] {
        &self.window[self.done..]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.window.capacity() + 4 * self.table.capacity()
    }

    pub(super) fn clear(&mut self) {
        let used = self.window.len();
        self.window.clear();
        if self.window.capacity() > KEPT_BYTES.max(4 * used) {
            self.window.shrink_to(KEPT_BYTES.max(2 * used));
        }
        self.done = 0;
        self.stretches.clear();
    }

    /// Writes the pending bytes to `sink`.
    #[inline]
    pub(super) fn flush(&mut self, sink: &mut impl Sink) {
        if self.done < self.window.len() {
            self.search(sink);
        }
    }

    fn search(&mut self, sink: &mut impl Sink) {
        let (start, shift) = (self.done, sink.len() - self.done);
        if start == 0 {
            // One pass brings the table into the CPU's cache far faster than single accesses do.
            self.table.clear();
            self.table.resize(1 << HASH_LOG, 0);
        }
        if self.stretches.last().is_none_or(|last| last.shift != shift) {
            self.stretches.push(Stretch { start, shift });
            self.repeats = [0; 2];
        }
        let (window, table) = (&self.window[..], &mut self.table[..]);
        let current = self.stretches[self.stretches.len() - 1];
        let mut repeats = self.repeats;
        // The latest match is held back, because the next one may turn out to cover it.
        let mut held = Match::default();
        let (mut written, mut at) = (start, start);
        (held.start, held.end) = (start, start);
        while let Some(word) = word_at(window, at) {
            let (slot, tag) = hash(word);
            let entry = std::mem::replace(&mut table[slot], (at as u32) << 8 | u32::from(tag));
            let source = (entry >> 8) as usize;
            let equal = |source: usize| {
                word_at(window, source).map_or(0, |old| (old ^ word).trailing_zeros() as usize / 8)
            };
            let (mut len, mut from, mut stretch) = (0, 0, current);
            for repeat in repeats {
                if repeat > 0 && equal(at - repeat) >= REPEAT_LEN_MIN {
                    (len, from) = (
                        common_len(&window[at - repeat..], &window[at..]),
                        at - repeat,
                    );
                    break;
                }
            }
            let is_likely = (entry as u8 == tag) & (source < at) & (source != from);
            if is_likely && equal(source) >= MATCH_LEN_MIN {
                let (of, end) = stretch_of(&self.stretches, source, window.len());
                let own = common_len(&window[source..end], &window[at..]);
                if own >= MATCH_LEN_MIN && own > len + OFFSET_BYTES {
                    (len, from, stretch) = (own, source, of);
                }
            }
            if len == 0 {
                at += 1;
                continue;
            }
            let back = common_suffix(&window[stretch.start..from], &window[written..at]);
            let mut found = Match {
                start: at - back,
                end: at + len,
                distance: at + shift - (from + stretch.shift),
            };
            if found.start >= held.start + REPEAT_LEN_MIN.min(held.end - held.start) {
                found.start = found.start.max(held.end);
                written = write(sink, window, written, held);
            }
            held = found;
            if stretch.start == current.start && repeats[0] != found.distance {
                repeats = [found.distance, repeats[0]];
            }
            at = found.end;
        }
        written = write(sink, window, written, held);
        sink.literal(&window[written..]);
        (self.done, self.repeats) = (window.len(), repeats);
    }
}

/// Writes the literals from `written` on and the match after them, unless it is empty. Returns the
/// position after what has been written.
#[inline(always)]
fn write(sink: &mut impl Sink, window: &[u8], written: usize, found: Match) -> usize {
    if found.start == found.end {
        return written;
    }
    sink.literal_part(&window[written..], found.start - written);
    sink.copy(found.end - found.start, found.distance);
    found.end
}

/// The stretch that holds position `at`, and its end.
#[inline(always)]
fn stretch_of(stretches: &[Stretch], at: usize, window_len: usize) -> (Stretch, usize) {
    let last = stretches[stretches.len() - 1];
    if at >= last.start {
        return (last, window_len);
    }
    let next = stretches.partition_point(|stretch| stretch.start <= at);
    (stretches[next - 1], stretches[next].start)
}

/// A slot of the table, and more bits of the hash.
#[inline(always)]
fn hash(word: u64) -> (usize, u8) {
    let product = (word << (64 - 8 * HASH_LEN)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = product >> (64 - HASH_LOG - 8);
    ((bits >> 8) as usize, bits as u8)
}

#[inline(always)]
fn word_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

/// The length of the common prefix.
#[inline(always)]
fn common_len(old: &[u8], new: &[u8]) -> usize {
    let mut len = 0;
    for (old, new) in old.as_chunks::<16>().0.iter().zip(new.as_chunks::<16>().0) {
        let different = u128::from_le_bytes(*old) ^ u128::from_le_bytes(*new);
        if different != 0 {
            return len + different.trailing_zeros() as usize / 8;
        }
        len += 16;
    }
    let rest = old[len..].iter().zip(&new[len..]);
    len + rest.take_while(|(old, new)| old == new).count()
}

/// The length of the common suffix.
#[inline(always)]
fn common_suffix(mut old: &[u8], mut new: &[u8]) -> usize {
    let mut len = 0;
    while let (Some(a), Some(b)) = (old.split_last_chunk(), new.split_last_chunk()) {
        let different = u64::from_le_bytes(*a.1) ^ u64::from_le_bytes(*b.1);
        if different != 0 {
            return len + different.leading_zeros() as usize / 8;
        }
        (old, new, len) = (a.0, b.0, len + 8);
    }
    let rest = old.iter().rev().zip(new.iter().rev());
    len + rest.take_while(|(old, new)| old == new).count()
}
