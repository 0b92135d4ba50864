//! Finds matches in encoded series for which none are cached: a greedy LZ77 search with one hash
//! table.
//!
//! The window holds only the bytes that are searched. In the body, series that are written in other
//! ways may lie between them, so the window is made of *stretches*, and no match crosses the end of
//! its stretch.

use super::sink::Sink;
use ringscrape_base::prefetch::prefetch;
use std::ops::RangeInclusive;

/// The table has a slot for every `BYTES_PER_SLOT` of the window, within these limits.
const SLOTS_MIN: usize = 1 << 13;
const SLOTS_MAX: usize = 1 << 15;
const BYTES_PER_SLOT: usize = 32;
/// The shortest match that is worth its sequence, at a repeated offset and at a new one.
const REPEAT_LEN_MIN: usize = 4;
const MATCH_LEN_MIN: usize = 6;
/// Matches that are used only once get a fast search: they have to be this long, and after every `1
/// << SKIP_LOG` literals in a row, one more position is skipped.
const FAST_MATCH_LEN_MIN: usize = 11;
const SKIP_LOG: u32 = 3;
/// A series ends with a value and a timestamp, in which a search seldom finds a match. So if a
/// match ends this far from the series' end, a fast search resumes in the timestamp's last bytes.
const SAMPLE_FROM_END: RangeInclusive<usize> = 3..=15;
/// How many bytes longer a match at a new offset has to be than one at a repeated offset.
const OFFSET_BYTES: usize = 2;
/// A window whose capacity is above this is freed when a request uses only a quarter of it.
const WINDOW_KEPT_BYTES: usize = 64 << 10;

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
pub(super) struct Match {
    pub(super) start: usize,
    pub(super) end: usize,
    /// The match's offset, measured in the body.
    pub(super) distance: usize,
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
    /// The size of the window before the latest `clear`.
    previous_len: usize,
}

impl Search {
    /// The buffer to which the bytes to compress are appended.
    pub(super) fn input(&mut self) -> &mut Vec<u8> {
        &mut self.window
    }

    /// The number of bytes that wait for `flush`.
    pub(super) fn pending_len(&self) -> usize {
        self.window.len() - self.done
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.window.capacity() + 4 * self.table.capacity()
    }

    pub(super) fn clear(&mut self) {
        let used = self.window.len();
        self.window.clear();
        if self.window.capacity() > WINDOW_KEPT_BYTES.max(4 * used) {
            self.window.shrink_to(WINDOW_KEPT_BYTES.max(2 * used));
        }
        self.done = 0;
        self.previous_len = used;
        self.stretches.clear();
    }

    /// Writes the pending bytes to `sink`.
    #[inline]
    pub(super) fn flush(&mut self, sink: &mut impl Sink) {
        if self.done < self.window.len() {
            let mut written = self.done;
            let shift = sink.len() - self.done;
            let take = |window: &[u8], found: Match| {
                sink.literal_part(&window[written..], found.start - written);
                sink.copy(found.end - found.start, found.distance);
                written = found.end;
            };
            self.search::<true>(shift, take);
            sink.literal(&self.window[written..]);
        }
    }

    /// Replaces `out` with the matches of the input, and returns the input.
    pub(super) fn list_matches(&mut self, out: &mut Vec<Match>) -> &[u8] {
        out.clear();
        self.search::<false>(0, |_, found| out.push(found));
        &self.window
    }

    /// Calls `take` with each match of the pending bytes. See `Stretch` for `shift`.
    #[inline(never)]
    fn search<const IS_FAST: bool>(&mut self, shift: usize, mut take: impl FnMut(&[u8], Match)) {
        let start = self.done;
        // One pass brings the table into the CPU's cache far faster than single accesses do.
        if start == 0 {
            self.table.clear();
            let slots =
                (self.previous_len.max(self.window.len()) / BYTES_PER_SLOT).next_power_of_two();
            self.table.resize(slots.clamp(SLOTS_MIN, SLOTS_MAX), 0);
        } else if self.pending_len() >= self.table.len() / 4 {
            self.table.chunks(1 << 10).for_each(prefetch);
        }
        if self.stretches.last().is_none_or(|last| last.shift != shift) {
            self.stretches.push(Stretch { start, shift });
            self.repeats = [0; 2];
        }
        let window = &self.window[..];
        let table = &mut self.table[..];
        let current = self.stretches[self.stretches.len() - 1];
        let mut repeats = self.repeats;
        // The latest match is held back, because the next one may turn out to cover it.
        let mut held = Match::default();
        let mut written = start;
        let mut at = start;
        held.start = start;
        held.end = start;
        // The held match is kept unless the next one leaves fewer of its bytes uncovered than this.
        let uncovered_min = if IS_FAST { 2 } else { REPEAT_LEN_MIN };
        let mut series_end = start;
        loop {
            let mut literals_start = held.end;
            if IS_FAST {
                while series_end <= at {
                    series_end = end_of_series(window, series_end);
                }
                if SAMPLE_FROM_END.contains(&(series_end - at)) {
                    at = series_end - SAMPLE_FROM_END.start();
                    literals_start = at;
                }
            }
            let next = scan::<IS_FAST>(window, table, &mut at, literals_start, repeats);
            let Some((word, source)) = next else {
                break;
            };
            let equal = |source: usize| {
                word_at(window, source).map_or(0, |old| (old ^ word).trailing_zeros() as usize / 8)
            };
            let mut len = 0;
            let mut from = 0;
            let mut stretch = current;
            for repeat in repeats {
                if repeat > 0 && equal(at - repeat) >= REPEAT_LEN_MIN {
                    len = common_len(&window[at - repeat..], &window[at..]);
                    from = at - repeat;
                    break;
                }
            }
            // A longer match elsewhere would displace an offset that the next series repeats.
            let is_enough = IS_FAST && len > 0;
            let is_likely = (source < at) & (source != from) & !is_enough;
            if is_likely && equal(source) >= MATCH_LEN_MIN {
                let (of, end) = stretch_of(&self.stretches, source, window.len());
                let own = common_len(&window[source..end], &window[at..]);
                let len_min = if IS_FAST {
                    FAST_MATCH_LEN_MIN
                } else {
                    MATCH_LEN_MIN
                };
                if own >= len_min && own > len + OFFSET_BYTES {
                    len = own;
                    from = source;
                    stretch = of;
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
            if found.start >= held.start + uncovered_min.min(held.end - held.start) {
                found.start = found.start.max(held.end);
                if held.start < held.end {
                    take(window, held);
                    written = held.end;
                }
            }
            held = found;
            if stretch.start == current.start && repeats[0] != found.distance {
                repeats = [found.distance, repeats[0]];
            }
            at = found.end;
        }
        if held.start < held.end {
            take(window, held);
        }
        self.done = window.len();
        self.repeats = repeats;
    }
}

/// Moves `at` on to where a match may begin, and enters the positions on the way into the table.
/// Returns the word there and the position that the table had for it, which may be any number.
#[inline(always)]
fn scan<const IS_FAST: bool>(
    window: &[u8],
    table: &mut [u32],
    at: &mut usize,
    literals_start: usize,
    repeats: [usize; 2],
) -> Option<(u64, usize)> {
    let mask = table.len().checked_sub(1)?;
    loop {
        let word = word_at(window, *at)?;
        let (slot, tag) = hash(if IS_FAST {
            word
        } else {
            word << (64 - 8 * MATCH_LEN_MIN)
        });
        let entry = std::mem::replace(&mut table[slot & mask], (*at as u32) << 8 | u32::from(tag));
        if entry as u8 == tag {
            return Some((word, (entry >> 8) as usize));
        }
        let repeats_at =
            |offset| word_at(window, *at - offset).map(|old| old as u32) == Some(word as u32);
        if repeats_at(repeats[0]) || repeats_at(repeats[1]) {
            return Some((word, usize::MAX));
        }
        *at += 1 + usize::from(IS_FAST) * ((*at - literals_start) >> SKIP_LOG);
    }
}

/// Where the encoded series ends that begins at `start`. For other bytes it is any later position.
#[inline(always)]
fn end_of_series(window: &[u8], start: usize) -> usize {
    let mut len = 0;
    let varint = window.iter().skip(start + 1).take(4);
    for (index, byte) in varint.enumerate() {
        len |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return start + 2 + index + len;
        }
    }
    usize::MAX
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
    let product = word.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = product >> (64 - SLOTS_MAX.ilog2() - 8);
    ((bits >> 8) as usize, bits as u8)
}

#[inline(always)]
fn word_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

/// The length of the common prefix.
#[inline(always)]
pub(super) fn common_len(old: &[u8], new: &[u8]) -> usize {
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
pub(super) fn common_suffix(mut old: &[u8], mut new: &[u8]) -> usize {
    let mut len = 0;
    while let (Some(a), Some(b)) = (old.split_last_chunk(), new.split_last_chunk()) {
        let different = u64::from_le_bytes(*a.1) ^ u64::from_le_bytes(*b.1);
        if different != 0 {
            return len + different.leading_zeros() as usize / 8;
        }
        old = a.0;
        new = b.0;
        len += 8;
    }
    let rest = old.iter().rev().zip(new.iter().rev());
    len + rest.take_while(|(old, new)| old == new).count()
}
