//! Encodes in advance the zstd sequences that express a scrape as matches against an earlier one
//! with the same series, with literals where they differ. Such a set of sequences is a *pattern*.
//!
//! A byte that has differed once between two scrapes is a literal from then on. Everything between
//! the literals is a match with the previous scrape, always at the same distance. So the sequences
//! are coded once, and writing a scrape only copies its literals.

use super::patch_offsets::{PatchOffsets, RECORD_END};
use crate::compress::sink::{Buffer, Sink};
use crate::compress::zstd::{BLOCK_LEN_MAX, Part, Precoded, Sequence, ZstdStream};
use crate::encode::TargetLabels;
use crate::encode::stamp::Stamp;
use crate::encode::wire::TAG_FIELD_1;
use std::ops::Range;

/// The shortest match that is written.
const COPY_LEN_MIN: usize = 4;
/// The most bytes in which two targets' labels may differ. They are literals in every series.
const LABEL_BYTES_MAX: usize = 6;
/// The possible numbers of leading bytes of the encoded timestamp that are written as literals,
/// because they differ between two scrapes. Separate zstd sequences (a `Pattern`) are encoded for
/// each number. With more, the rest of the timestamp would be too short for a match.
const TIMESTAMP_LENS: [usize; 2] = [0, 2];
/// The byte offsets in a sample value from which it may be written as a literal. The zstd sequences
/// must be re-encoded whenever such an offset changes, so allowing only a few makes them stabilise
/// soon.
const VALUE_STEPS: [u32; 6] = [6, 5, 4, 3, 2, 0];
/// The minimum length of the match that precedes a scrape's first literal. That match may have to
/// form a zstd block of its own, for which a shorter one is too small.
const HEAD_LEN_MIN: usize = 32;

/// The bytes that have differed so far between scrapes with the same series and the same target
/// label lengths. They are written as literals.
#[derive(Debug, Default)]
pub(super) struct Differences {
    /// For each label of the target, the range of bytes that has differed.
    labels: Vec<Range<usize>>,
    /// For each value, a mask of the low bits that have never differed.
    equal: Vec<u64>,
}

impl Differences {
    /// Whether two targets' labels, of equal lengths, differ little enough for a pattern.
    pub(super) fn are_few(before: &TargetLabels, target: &TargetLabels) -> bool {
        let span = |label: usize| {
            let range = target.range(label as u16);
            let mut differing = range.filter(|at| before.bytes[*at] != target.bytes[*at]);
            let first = differing.next()?;
            Some(differing.next_back().unwrap_or(first) + 1 - first)
        };
        (0..target.ends.len()).filter_map(span).sum::<usize>() <= LABEL_BYTES_MAX
    }

    /// Notes where two targets' labels, of equal lengths, differ. Returns whether any label's
    /// range of differing bytes grew.
    pub(super) fn add_labels(&mut self, before: &TargetLabels, target: &TargetLabels) -> bool {
        self.labels.resize(target.ends.len(), 0..0);
        let mut is_new = false;
        for (label, place) in (0..).zip(&mut self.labels) {
            let range = target.range(label);
            let (old, new) = (&before.bytes[range.clone()], &target.bytes[range]);
            if old == new {
                continue;
            }
            let differs = |at: &usize| old[*at] != new[*at];
            let first = (0..new.len()).find(differs).unwrap_or(0);
            let mut end = (0..new.len()).rfind(differs).map_or(0, |last| last + 1);
            if end + COPY_LEN_MIN > new.len() {
                // The rest of the label may be too short for a match, so make it a literal too.
                end = new.len();
            }
            let all = match place.end == 0 {
                true => first..end,
                false => first.min(place.start)..end.max(place.end),
            };
            is_new |= *place != all;
            *place = all;
        }
        is_new
    }

    /// Notes where two scrapes' values differ. Returns whether any new bytes differ.
    pub(super) fn add_values(&mut self, before: &[f64], values: &[f64]) -> bool {
        self.equal.resize(values.len(), u64::MAX);
        let pairs = || before.iter().zip(values);
        let differs = |(old, new): (&f64, &f64)| old.to_bits() ^ new.to_bits();
        let new_bits = pairs()
            .zip(&self.equal)
            .fold(0, |bits, (pair, equal)| bits | differs(pair) & equal);
        if new_bits == 0 {
            return false;
        }
        for (pair, equal) in pairs().zip(&mut self.equal) {
            let differs = differs(pair);
            if differs & *equal != 0 {
                let byte = differs.trailing_zeros() / 8;
                let step = VALUE_STEPS.into_iter().find(|step| *step <= byte);
                *equal &= (1 << (8 * step.unwrap_or(0))) - 1;
            }
        }
        true
    }

    pub(super) fn differs(&self, label: usize) -> bool {
        self.labels[label].end > 0
    }
}

/// At most a word of a scrape's literals, as a range of the bytes that `Own::put` writes.
#[derive(Debug, Clone, Copy)]
struct Fragment {
    at: u32,
    len: u8,
}

const WORD_LEN: usize = 8;

/// The literals of a scrape and the matches between them, before they are split into blocks.
#[derive(Debug, Default)]
struct Found {
    fragments: Vec<Fragment>,
    /// For each sequence: (literal length, match length, end index in `fragments`).
    sequences: Vec<(u32, u32, u32)>,
    /// The length of the match before the first literal.
    head_len: usize,
    /// The offset in the scrape after the last literal.
    end: usize,
}

impl Found {
    /// Finds the sequences for a scrape of `len` bytes. Returns `None` if there is no literal, or
    /// if a match would be too short.
    fn new(patches: &PatchOffsets, own: Own<'_>, timestamp_len: usize, len: usize) -> Option<Self> {
        let mut found = Self::default();
        let labels_at = own.stamp.len();
        let values_at = labels_at + own.target.bytes.len();
        for patch in patches.as_slice() {
            let (at, number) = (patch.at as usize, patch.number as usize);
            if patch.label == RECORD_END {
                let stamp_at = at - own.stamp.len();
                let mut equal = own.differences.equal[number].trailing_ones() as usize / 8;
                if stamp_at + Stamp::VALUE.start + equal < found.end + COPY_LEN_MIN {
                    // The previous literal ends too close for a match in between, so start this one
                    // at the beginning of the encoded sample.
                    found.put(stamp_at, 0..Stamp::VALUE.start);
                    equal = 0;
                }
                let value = values_at + WORD_LEN * number;
                found.put(
                    stamp_at + Stamp::VALUE.start + equal,
                    value + equal..value + WORD_LEN,
                );
                if timestamp_len > 0 {
                    found.put(
                        stamp_at + Stamp::VALUE.end,
                        Stamp::VALUE.end..Stamp::TIMESTAMP_AT + timestamp_len,
                    );
                }
            } else if let Some(place) = own.differences.labels.get(usize::from(patch.label)) {
                let label = labels_at + own.target.range(patch.label).start;
                found.put(at + place.start, label + place.start..label + place.end);
            }
        }
        let last = found.sequences.last_mut()?;
        (last.1, last.2) = ((len - found.end) as u32, found.fragments.len() as u32);
        let is_fine = |(_, match_len, _): &(u32, u32, u32)| *match_len as usize >= COPY_LEN_MIN;
        (found.head_len >= HEAD_LEN_MIN && found.sequences.iter().all(is_fine)).then_some(found)
    }

    /// Adds literals at this offset of the scrape. `source` is a range like that of a `Fragment`.
    fn put(&mut self, at: usize, source: Range<usize>) {
        if source.is_empty() {
            return;
        }
        let fragments = self.fragments.len() as u32;
        let (gap, len) = (at - self.end, source.len() as u32);
        self.end = at + source.len();
        let words = source.clone().step_by(WORD_LEN).map(|at| Fragment {
            at: at as u32,
            len: (source.end - at).min(WORD_LEN) as u8,
        });
        self.fragments.extend(words);
        match self.sequences.last_mut() {
            None => self.head_len = gap,
            Some(last) if gap == 0 => {
                last.0 += len;
                return;
            }
            Some(last) => (last.1, last.2) = (gap as u32, fragments),
        }
        self.sequences.push((len, 0, 0));
    }
}

/// One of the zstd blocks into which a scrape's precomputed sequences are split.
#[derive(Debug)]
struct Block {
    fragments_end: usize,
    literal_len: usize,
    /// The uncompressed size.
    len: usize,
}

/// Zstd sequences, encoded in advance, that write a scrape as matches against an earlier one with
/// the same series, for a given number of differing timestamp bytes.
#[derive(Debug)]
pub(super) struct Pattern {
    fragments: Vec<Fragment>,
    blocks: Vec<Block>,
    /// The encoded sequences of each zstd block, followed by a second version of the first block
    /// that also includes the match before the scrape's first literal.
    precoded: Precoded,
    head_len: usize,
}

impl Pattern {
    fn new(found: Found) -> Option<Self> {
        let sequence = |literal_len, match_len| Sequence {
            literal_len,
            match_len,
            distance: 1,
        };
        let mut sequences = Vec::with_capacity(found.sequences.len() + 1);
        // Write the first byte as a literal, because zstd can repeat the most recent offset only in
        // a sequence that has at least one literal.
        sequences.push(sequence(1, found.head_len as u32 - 1));
        let mut ends = Vec::new();
        let mut blocks: Vec<Block> = Vec::new();
        let (mut len, mut literal_len) = (found.head_len, 0);
        let mut fragments_end = 0;
        for (own, repeated, end) in found.sequences {
            let more = (own + repeated) as usize;
            if len + more > BLOCK_LEN_MAX {
                ends.push(sequences.len());
                blocks.push(Block {
                    fragments_end,
                    literal_len,
                    len,
                });
                (len, literal_len) = (0, 0);
            }
            len += more;
            literal_len += own as usize;
            fragments_end = end as usize;
            sequences.push(sequence(own, repeated));
        }
        ends.push(sequences.len());
        blocks.push(Block {
            fragments_end,
            literal_len,
            len,
        });
        blocks[0].len -= found.head_len;
        let mut start = 1;
        let mut parts: Vec<&[Sequence]> = Vec::new();
        for end in &ends {
            parts.push(&sequences[start..*end]);
            start = *end;
        }
        parts.push(&sequences[..ends[0]]);
        let is_long = |block: &Block| block.len > BLOCK_LEN_MAX;
        if parts.iter().any(|part| part.is_empty()) || blocks.iter().any(is_long) {
            return None;
        }
        let precoded = Precoded::of_last_distance(&parts);
        let is_smaller = |(index, block): (usize, &Block)| {
            block.literal_len + precoded.len(index) + HEAD_LEN_MIN < block.len
        };
        blocks.iter().enumerate().all(is_smaller).then_some(Self {
            fragments: found.fragments,
            blocks,
            precoded,
            head_len: found.head_len,
        })
    }

    /// Writes a scrape as a match against the one that starts `distance` bytes earlier.
    fn write(&self, sink: &mut ZstdStream, distance: usize, source: &[u8], literals: &mut Buffer) {
        let has_head = sink.can_repeat_offset(distance);
        if !has_head {
            // Write the match before the scrape's first literal as a separate zstd block. That
            // block is certain to be compressed rather than stored raw, so `distance` becomes
            // zstd's most recent offset, which the precomputed sequences repeat.
            sink.end_block();
            sink.copy(self.head_len, distance);
            sink.end_block();
            assert!(
                sink.can_repeat_offset(distance),
                "BUG: a block of one match was stored raw"
            );
        }
        let mut from = 0;
        for (index, block) in self.blocks.iter().enumerate() {
            literals.clear();
            let is_whole = has_head && index == 0;
            if is_whole {
                literals.put(&[TAG_FIELD_1]);
            }
            let fragments = &self.fragments[from..block.fragments_end];
            gather(
                fragments,
                source,
                literals.spare(block.literal_len + WORD_LEN),
            );
            literals.advance(block.literal_len);
            from = block.fragments_end;
            let part = Part {
                precoded: &self.precoded,
                block: if is_whole { self.blocks.len() } else { index },
                literals: literals.as_slice(),
                len: block.len + if is_whole { self.head_len } else { 0 },
            };
            sink.part(part);
        }
    }
}

/// Copies whole words, so that no branch depends on a fragment. Both slices need a spare word.
fn gather(fragments: &[Fragment], source: &[u8], out: &mut [u8]) {
    let mut end = 0;
    for fragment in fragments {
        let at = fragment.at as usize;
        out[end..end + WORD_LEN].copy_from_slice(&source[at..at + WORD_LEN]);
        end += usize::from(fragment.len);
    }
}

/// The data of the scrape being written, from which its literals are copied.
#[derive(Clone, Copy)]
pub(super) struct Own<'a> {
    pub(super) target: &'a TargetLabels,
    pub(super) differences: &'a Differences,
    pub(super) stamp: &'a Stamp,
    pub(super) values: &'a [f64],
}

impl Own<'_> {
    /// Replaces `out` with the stamp, the target's labels, the values and a spare word.
    fn put(&self, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(self.stamp.bytes());
        out.extend_from_slice(&self.target.bytes);
        out.reserve(WORD_LEN * (self.values.len() + 1));
        out.extend(self.values.iter().flat_map(|value| value.to_le_bytes()));
        out.extend([0; WORD_LEN]);
    }
}

/// The precomputed zstd sequences for scrapes with the same series: one `Pattern` for each number
/// of differing timestamp bytes in `TIMESTAMP_LENS`.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    patterns: [Option<Pattern>; TIMESTAMP_LENS.len()],
    source: Vec<u8>,
    literals: Buffer,
}

impl Patterns {
    /// Discards all precomputed sequences. Called when bytes that they treat as matches have been
    /// found to differ between scrapes.
    pub(super) fn clear(&mut self) {
        self.patterns = Default::default();
    }

    /// Writes a scrape as literals and matches against the scrape `distance` bytes earlier, which
    /// had the timestamp in `before` and the same length `len`. Returns false and writes nothing if
    /// no usable zstd sequences can be precomputed for it.
    pub(super) fn write(
        &mut self,
        sink: &mut ZstdStream,
        (distance, len): (usize, usize),
        before: &Stamp,
        own: Own<'_>,
        patches: &PatchOffsets,
    ) -> bool {
        let (old, new) = (before.bytes(), own.stamp.bytes());
        let differ = (Stamp::TIMESTAMP_AT..new.len()).rfind(|at| old[*at] != new[*at]);
        let differ_len = differ.map_or(0, |last| last + 1 - Stamp::TIMESTAMP_AT);
        let Some(index) = TIMESTAMP_LENS.iter().position(|len| *len >= differ_len) else {
            return false;
        };
        let timestamp_len = TIMESTAMP_LENS[index].min(new.len() - Stamp::TIMESTAMP_AT);
        let slot = &mut self.patterns[index];
        if slot.is_none() {
            *slot = Found::new(patches, own, timestamp_len, len).and_then(Pattern::new);
        }
        let Some(pattern) = slot else {
            return false;
        };
        own.put(&mut self.source);
        pattern.write(sink, distance, &self.source, &mut self.literals);
        true
    }
}
