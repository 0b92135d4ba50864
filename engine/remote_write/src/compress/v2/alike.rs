//! Compresses the series of a 2.0 request by diffing each against a similar earlier series.
//!
//! Consecutive series in a 2.0 request mostly have the same structure and length, and differ only
//! in some references, the value and perhaps the metadata. So each series is compared with the
//! previous one, without a match search. If their lengths differ, they are aligned at both ends.
//!
//! Alternatively, a series is compared with the same series in an earlier target's scrape (a
//! *row*), which differs only in the target's labels and the value. That is smaller when most
//! values are equal. A periodic sample of the series decides between the two. Input that is not
//! made of series is still encoded correctly, but compresses worse.

use super::TAG_SERIES;
use crate::compress::sink::{Buffer, Sink};
use crate::compress::snappy::SnappyStream;

/// The shortest match that is worth writing.
const COPY_LEN_MIN: usize = 4;
/// Bytes compared at once.
const WINDOW: usize = 64;
/// The maximum size of the varint that holds a series' length.
const HEAD_LEN_MAX: usize = 4;

/// The number of series sampled to choose what to diff against: the previous series, or the same
/// series in an earlier target's scrape.
const SAMPLED_SERIES: usize = 16;
/// The choice of what to diff against is made again after this many series.
const RESAMPLE_INTERVAL: u32 = 256;
/// The estimated compressed size of a series whose length differs from the one it is compared with.
const LENGTH_MISMATCH_COST: u32 = 24;

/// The location of one scrape's series in the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ScrapeLocation {
    /// The offset of the scrape's first series.
    pub(super) start: usize,
    /// The distance back to a scrape with the same layout and size, or 0 if there is none.
    pub(super) distance: usize,
}

/// Compresses the encoded `series` into `sink`. `rows` lists where each scrape starts in `series`,
/// in order.
pub(super) fn write(sink: &mut SnappyStream, series: &mut Buffer, rows: &[ScrapeLocation]) {
    let end = series.len();
    // Use the padded buffer, because a comparison of `WINDOW` bytes may reach beyond the last
    // series.
    let bytes = series.padded();
    let mut before = 0;
    let mut before_len = 0;
    let mut rows = rows.iter().peekable();
    // `distance` is how many bytes back a similar earlier scrape lies. `chosen` is the distance
    // that series are diffed at, or 0 to diff against the previous series. `left` is the number of
    // series until that choice is made again.
    let mut distance = 0;
    let mut chosen = 0;
    let mut left = 0;
    let mut at = 0;
    while at < end {
        while let Some(row) = rows.next_if(|row| row.start <= at) {
            distance = row.distance;
            chosen = 0;
            left = 0;
        }
        if distance > 0 && before_len > 0 {
            if left == 0 {
                chosen = if row_costs_less(&bytes[..end], before, at, distance) {
                    distance
                } else {
                    0
                };
                left = RESAMPLE_INTERVAL;
            }
            left -= 1;
        }
        let len = length(&bytes[at..end]);
        if chosen > 0 && length(&bytes[at - chosen..end]) == len {
            compare(sink, bytes, at - chosen, at, len, chosen);
        } else {
            diff_with_previous(sink, bytes, before, before_len, at, len);
        }
        before = at;
        before_len = len;
        at += len;
    }
}

/// Writes a series as a diff against the previous one. Each is given as (offset, length).
#[inline]
fn diff_with_previous(
    sink: &mut SnappyStream,
    bytes: &[u8],
    before: usize,
    before_len: usize,
    at: usize,
    len: usize,
) {
    if before_len == 0 {
        sink.literal(&bytes[at..at + len]);
    } else if before_len == len {
        compare(sink, bytes, before, at, len, len);
    } else {
        let shorter = len.min(before_len);
        let equal = common_prefix_len(bytes, before, at, shorter);
        if equal >= COPY_LEN_MIN || sink.match_distance() == before_len {
            compare(sink, bytes, before, at, equal, before_len);
        } else {
            sink.literal(&bytes[at..at + equal]);
        }
        // Compare the remainder with the two series aligned at their ends.
        let aligned = shorter - equal;
        let own = len - equal - aligned;
        sink.literal(&bytes[at + equal..at + equal + own]);
        compare(
            sink,
            bytes,
            before + before_len - aligned,
            at + len - aligned,
            aligned,
            len,
        );
    }
}

/// Whether the next few series compress better against the earlier scrape `distance` bytes back
/// than against their predecessors.
fn row_costs_less(bytes: &[u8], mut before: usize, mut at: usize, distance: usize) -> bool {
    let far = if distance < 1 << 16 { 3 } else { 5 };
    let mut near_cost = 0;
    let mut row_cost = 0;
    for _ in 0..SAMPLED_SERIES {
        if at == bytes.len() {
            break;
        }
        let len = length(&bytes[at..]);
        near_cost += cost(bytes, before, at, len, 3);
        row_cost += cost(bytes, at - distance, at, len, far);
        before = at;
        at += len;
    }
    row_cost < near_cost
}

/// Estimates the compressed size of the `len` bytes at `new` when diffed against those at `old`, if
/// each match costs `copy` bytes.
fn cost(bytes: &[u8], old: usize, new: usize, len: usize, copy: u32) -> u32 {
    if length(&bytes[old..]) != len {
        return LENGTH_MISMATCH_COST;
    }
    let mut sum = 0;
    for at in (0..len).step_by(WINDOW) {
        let mut different = differences(bytes, old + at, new + at);
        if len - at < WINDOW {
            different &= !(u64::MAX << (len - at));
        }
        let runs = (different & !(different << 1)).count_ones();
        sum += different.count_ones() + runs * (1 + copy);
    }
    sum
}

/// The length of the series at the start of `bytes`, or `bytes.len()` if no series starts there.
#[inline]
fn length(bytes: &[u8]) -> usize {
    if bytes[0] != TAG_SERIES {
        return bytes.len();
    }
    let mut len = 0;
    for (at, byte) in bytes[1..].iter().take(HEAD_LEN_MAX).enumerate() {
        len |= usize::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            return (2 + at + len).min(bytes.len());
        }
    }
    bytes.len()
}

/// The length of the common prefix of the bytes at `old` and at `new`, at most `len`.
fn common_prefix_len(bytes: &[u8], old: usize, new: usize, len: usize) -> usize {
    let mut at = 0;
    while at < len {
        let common_prefix_len = differences(bytes, old + at, new + at).trailing_zeros() as usize;
        at += common_prefix_len;
        if common_prefix_len < WINDOW {
            break;
        }
    }
    at.min(len)
}

/// Writes the `len` bytes at offset `new` as literals and matches, by comparing them with the bytes
/// at offset `old`, which is `distance` bytes earlier.
#[inline]
fn compare(
    sink: &mut SnappyStream,
    bytes: &[u8],
    old: usize,
    new: usize,
    len: usize,
    distance: usize,
) {
    let mut at = 0;
    while at < len {
        let window = (len - at).min(WINDOW);
        let mut different = differences(bytes, old + at, new + at);
        if window < WINDOW {
            different |= u64::MAX << window;
        }
        // Mark the positions at which four equal bytes start, enough for a match.
        let common_prefix_len = !different;
        let copies = common_prefix_len
            & common_prefix_len >> 1
            & common_prefix_len >> 2
            & common_prefix_len >> 3;
        let mut done = 0;
        while done < window {
            let common_prefix_len = (different >> done).trailing_zeros() as usize;
            let common_prefix_len = common_prefix_len.min(window - done);
            if common_prefix_len >= COPY_LEN_MIN
                || common_prefix_len > 0 && sink.match_distance() == distance
            {
                sink.copy(common_prefix_len, distance);
                done += common_prefix_len;
                if done == window {
                    break;
                }
            }
            let own = (copies >> done).trailing_zeros() as usize;
            let own = own.min(window - done);
            let start = new + at + done;
            match bytes[start..].first_chunk::<8>() {
                Some(word) if own <= 8 => sink.literal_word(u64::from_le_bytes(*word), own),
                _ => sink.literal(&bytes[start..start + own]),
            }
            done += own;
        }
        at += window;
    }
}

/// A mask with a bit set for each of the `WINDOW` bytes that differ between `old` and `new`. All
/// bits are set if a window extends beyond `bytes`.
#[inline]
fn differences(bytes: &[u8], old: usize, new: usize) -> u64 {
    let window = |at: usize| {
        bytes
            .get(at..)
            .and_then(|bytes| bytes.first_chunk::<WINDOW>())
    };
    let (Some(old), Some(new)) = (window(old), window(new)) else {
        return u64::MAX;
    };
    let parts = old.as_chunks().0.iter().zip(new.as_chunks().0).rev();
    !parts.fold(0, |mask, (old, new)| {
        mask << 16 | u64::from(equal_bytes(old, new))
    })
}

/// A mask with a bit set for each byte that is the same in both.
#[inline(always)]
fn equal_bytes(old: &[u8; 16], new: &[u8; 16]) -> u16 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: x86-64 has SSE2, and both arrays have the 16 bytes that are loaded.
    unsafe {
        use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8};
        let old = _mm_loadu_si128(old.as_ptr().cast());
        let new = _mm_loadu_si128(new.as_ptr().cast());
        _mm_movemask_epi8(_mm_cmpeq_epi8(old, new)) as u16
    }
    #[cfg(not(target_arch = "x86_64"))]
    (0..16).fold(0, |mask, at| mask | u16::from(old[at] == new[at]) << at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::wire::put_bytes;
    use proptest::prelude::*;

    fn written(bytes: &[u8], rows: &[ScrapeLocation]) -> Vec<u8> {
        let mut series = Buffer::default();
        series.put(bytes);
        let mut sink = SnappyStream::default();
        write(&mut sink, &mut series, rows);
        sink.finish().to_vec()
    }

    proptest! {
        #[test]
        fn decoders_see_what_was_written(
            series in prop::collection::vec(
                (prop::collection::vec(0_u8..3, 0..20), prop::collection::vec(0_u8..2, 0..160)),
                0..40,
            ),
            end in prop::collection::vec(any::<u8>(), 0..9),
            places in prop::collection::vec((any::<usize>(), any::<usize>()), 0..6),
        ) {
            let mut bytes = Vec::new();
            for (first, second) in series {
                put_bytes(&mut bytes, TAG_SERIES, &[first, second].concat());
            }
            bytes.extend(end);
            let place = |(start, distance): (usize, usize)| {
                let start = start % (bytes.len() + 1);
                ScrapeLocation { start, distance: distance % (start + 1) }
            };
            let mut rows: Vec<ScrapeLocation> = places.into_iter().map(place).collect();
            rows.sort_by_key(|row| row.start);
            let body = written(&bytes, &rows);
            let decoded = snap::raw::Decoder::new().decompress_vec(&body).unwrap();
            prop_assert_eq!(decoded, bytes);
        }
    }

    #[test]
    fn only_what_differs_is_written() {
        let mut bytes = Vec::new();
        for number in 0..100_u8 {
            let mut body = [7; 60];
            body[20] = number;
            body[40..44].fill(number);
            put_bytes(&mut bytes, TAG_SERIES, &body);
        }
        let body = written(&bytes, &[]);
        // Each series takes two literals (2 and 5 bytes including tags) and two 3-byte matches.
        assert!(body.len() < 100 * (2 + 5 + 3 + 3) + 70, "{}", body.len());
    }
    /// Consecutive series differ in every byte, but the targets differ in only one byte per series.
    #[test]
    fn rows_are_repeated_where_they_cost_less() {
        let mut bytes = Vec::new();
        let mut rows = Vec::new();
        for target in 0..10_u8 {
            rows.push(ScrapeLocation {
                start: bytes.len(),
                distance: bytes.len().min(100 * 62),
            });
            for number in 0..100_u8 {
                let mut body = [number; 60];
                body[20] = target;
                put_bytes(&mut bytes, TAG_SERIES, &body);
            }
        }
        let body = written(&bytes, &rows);
        // The first target is all literals. Every later series takes a one-byte literal and a
        // match.
        assert!(body.len() < 100 * 64 + 900 * 5, "{}", body.len());
        assert!(written(&bytes, &[]).len() > 1_000 * 50);
    }
}
