//! Writes some series of a target from their recorded literals and matches, with any samples.
//!
//! Each sample lies within a match that copies the sample of an earlier series. The bytes in which
//! the two differ become literals. Neither these bytes nor the kinds of steps can be predicted, so
//! the loop has no branch for them.

use crate::compress::sink::{COPY_LEN_MIN, MatchEnd, Sink, WIDE_COPY_LEN};
use crate::encode::stamp::SampleStamp;
use crate::encode::wire::TAG_FIELD_1;
use ringscrape_base::prefetch::prefetch;
use std::hint::select_unpredictable as select;
use std::ops::Range;

/// The timestamps that take six bytes, which are those from 1971 to 2109.
pub(in crate::compress) const TIMESTAMPS_MS: Range<i64> = 1 << 35..1 << 42;
/// The bytes of a sample with such a timestamp.
pub(super) const SAMPLE_LEN: usize = SampleStamp::TIMESTAMP_AT + 6;

/// The limits of a step's numbers.
pub(super) const LITERAL_LEN_MAX: usize = (1 << 5) - 1;
pub(super) const MATCH_LEN_MAX: usize = (1 << 11) - 1;
pub(super) const BACK_MAX: usize = (1 << 12) - 1;
pub(super) const DISTANCE_MAX: usize = (1 << 23) - 1;
const STEP_LEN: usize = 5;

/// Some literals and then a match, of which either may be empty.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step([u8; STEP_LEN]);

impl Step {
    /// A match within labels.
    pub(super) fn text(literal_len: usize, len: usize, distance: usize) -> Self {
        assert!(literal_len <= LITERAL_LEN_MAX && len <= MATCH_LEN_MAX && distance <= DISTANCE_MAX);
        let word = literal_len as u64 | (len as u64) << 5 | (distance as u64) << 17;
        let [bytes @ .., _, _, _] = word.to_le_bytes();
        Self(bytes)
    }

    /// A match of `before` bytes, a sample and `after` bytes, which copies from the series that
    /// lies `back` earlier. For the first series all three are 0.
    pub(super) fn sample(literal_len: usize, before: usize, back: usize, after: usize) -> Self {
        // If the whole timestamp differs, the rest must be a tag or long enough for a match.
        assert!(back <= BACK_MAX && (after <= 1 || after >= COPY_LEN_MIN));
        let mut step = Self::text(literal_len, before, back | after << 12);
        step.0[2] |= 1;
        step
    }

    #[inline(always)]
    fn word(self) -> u64 {
        let [a, b, c, d, e] = self.0;
        u64::from_le_bytes([a, b, c, d, e, 0, 0, 0])
    }
}

/// The literals and matches of some series, which copy from nothing before them.
#[derive(Debug)]
pub(in crate::compress) struct Recording {
    pub(super) steps: Box<[Step]>,
    /// Followed by `WIDE_COPY_LEN` bytes of padding.
    pub(super) literals: Box<[u8]>,
    /// The indices of the series that are not written, in ascending order.
    pub(in crate::compress) omitted: Box<[u16]>,
    /// The uncompressed size.
    pub(in crate::compress) len: usize,
}

/// One sample for each series that a recording writes.
#[derive(Debug, Clone, Copy)]
pub(in crate::compress) struct Samples<'a> {
    pub(in crate::compress) values: &'a [f64],
    /// One for each value or one for all, within `TIMESTAMPS_MS`.
    pub(in crate::compress) timestamps_ms: &'a [i64],
}

/// The buffers of `Recording::write`.
#[derive(Debug, Default)]
pub(in crate::compress) struct Scratch {
    marks: Vec<MatchEnd>,
    literals: Vec<u8>,
    /// The offset of each sample.
    starts: Vec<u32>,
}

impl Recording {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.steps) + self.literals.len() + size_of_val(&*self.omitted)
    }

    pub(in crate::compress) fn write(
        &self,
        sink: &mut impl Sink,
        samples: Samples<'_>,
        scratch: &mut Scratch,
    ) {
        prefetch(&self.steps[..self.steps.len().min(128)]);
        prefetch(&self.literals[..self.literals.len().min(512)]);
        let count = samples.values.len();
        grow(&mut scratch.marks, self.steps.len() + count + 2);
        grow(
            &mut scratch.literals,
            self.literals.len() + SAMPLE_LEN * (count + 1),
        );
        grow(&mut scratch.starts, count);
        let (marks, literal_len) = match samples.timestamps_ms {
            [_] => self.fill::<false>(samples, scratch),
            _ => self.fill::<true>(samples, scratch),
        };
        let start = sink.len();
        let last = scratch.marks[marks - 1];
        sink.write_marks(&scratch.marks[..marks], &scratch.literals);
        sink.literal(&scratch.literals[last.literals as usize..literal_len]);
        assert_eq!(sink.len() - start, self.len, "BUG: a recording's size");
    }

    /// Returns the numbers of marks and literals that it has put into `scratch`.
    fn fill<const HAS_TIMESTAMPS: bool>(
        &self,
        samples: Samples<'_>,
        scratch: &mut Scratch,
    ) -> (usize, usize) {
        let values = samples.values;
        let timestamps_ms = samples.timestamps_ms;
        let marks = &mut scratch.marks[..];
        let out = &mut scratch.literals[..];
        let starts = &mut scratch.starts[..values.len()];
        let mark = |end: u32, literals: usize, distance: u32| MatchEnd {
            end,
            literals: literals as u32,
            distance,
        };
        let mut at = 0;
        let mut series = 0;
        let mut read = 0;
        let mut written = 0;
        let mut next = 1;
        for step in &self.steps {
            let word = step.word();
            let literal_len = word as usize & LITERAL_LEN_MAX;
            let len = (word >> 5) as u32 & MATCH_LEN_MAX as u32;
            let is_sample = word >> 16 & 1 == 1;
            let rest = (word >> 17) as u32;
            out[written..][..WIDE_COPY_LEN]
                .copy_from_slice(&self.literals[read..][..WIDE_COPY_LEN]);
            read += literal_len;
            written += literal_len;
            at += literal_len as u32 + len;

            // A step without a sample compares the next one with itself.
            let source = series - select(is_sample, rest as usize & BACK_MAX, 0);
            let after = rest >> 12;
            starts[series] = at;
            let distance = select(is_sample, at - starts[source], rest);
            let end = at + select(is_sample, SAMPLE_LEN as u32 + after, 0);
            let value = values[series].to_bits();
            let different = value ^ values[source].to_bits();
            let low = different.trailing_zeros() / 8;
            marks[next] = mark(
                at + SampleStamp::VALUE.start as u32 + low,
                written,
                distance,
            );
            let mut has_match = is_sample | (len != 0);
            if (is_sample & (series == 0))
                || (HAS_TIMESTAMPS && timestamps_ms[series] != timestamps_ms[source])
            {
                std::hint::cold_path();
                let from = (series > 0).then(|| (timestamps_ms[source], low as usize));
                let len;
                (len, has_match) = put_sample(
                    &mut out[written..],
                    timestamps_ms[series],
                    value,
                    from,
                    after as usize,
                );
                written += len;
                next += usize::from(series > 0);
            } else {
                out[written..][..8].copy_from_slice(&value.wrapping_shr(8 * low).to_le_bytes());
                written += (8 - low).saturating_sub(different.leading_zeros() / 8) as usize;
                next += usize::from(different != 0);
            }
            marks[next] = mark(end, written, distance);
            next += usize::from(has_match);
            at = end;
            series += usize::from(is_sample);
        }
        (next, written)
    }
}

/// Writes the literals of a sample whose timestamp differs from its source's. `source` has that
/// timestamp, and the number of equal bytes at the start of the two values. Returns the number of
/// literals, and whether a match follows them.
fn put_sample(
    out: &mut [u8],
    timestamp_ms: i64,
    value: u64,
    source: Option<(i64, usize)>,
    after: usize,
) -> (usize, bool) {
    let mut bytes = [TAG_FIELD_1; SAMPLE_LEN + 1];
    bytes[..SAMPLE_LEN].copy_from_slice(SampleStamp::new(timestamp_ms).with_value(value));
    let (start, end) = source.map_or((0, SAMPLE_LEN), |(source_ms, equal)| {
        let different = (timestamp_ms ^ source_ms).ilog2() as usize / 7 + 1;
        (
            SampleStamp::VALUE.start + equal,
            SampleStamp::TIMESTAMP_AT + different,
        )
    });
    let has_match = SAMPLE_LEN + after - end >= COPY_LEN_MIN;
    let own = &bytes[start..if has_match { end } else { SAMPLE_LEN + after }];
    out[..own.len()].copy_from_slice(own);
    (own.len(), has_match)
}

fn grow<T: Clone + Default>(buffer: &mut Vec<T>, len: usize) {
    buffer.resize(len.max(buffer.len()), T::default());
}
