//! Writes a scrape as a copy of a *similar* one in the same body, with literals where the two
//! differ.
//!
//! Scrapes are similar if they have the same series, and their targets' labels have the same
//! lengths and differ in only a few bytes. All matches then have one offset, which is almost free
//! in zstd.

use super::sink::{COPY_LEN_MIN, MatchEnd, Sink};
use crate::encode::TargetLabels;
use crate::encode::labels::segments;
use crate::encode::stamp::SampleStamp;
use crate::encode::wire::varint_len;
use ringscrape_wal::definition::Block;
use std::ops::Range;

/// How many groups of similar scrapes are remembered.
const REFERENCES_MAX: usize = 4;
/// The most bytes in which two targets' labels may differ. They are literals in every series.
const LABEL_BYTES_MAX: usize = 6;
/// The bytes of a sample that may differ: its value, and the three low ones of its timestamp.
const SAMPLE: Range<usize> = SampleStamp::VALUE.start..SampleStamp::TIMESTAMP_AT + 3;
/// No scrape that ends beyond this offset of a body is copied or written.
const OFFSET_MAX: usize = 1 << 30;
/// The label index that marks a sample instead of a target label.
const NO_LABEL: u16 = u16::MAX;

/// A scrape of plain floats, each block with the range of its series.
pub(super) struct PlainScrape<'a, Runs> {
    pub(super) runs: Runs,
    pub(super) target: &'a TargetLabels,
    pub(super) stamp: &'a SampleStamp,
    pub(super) values: &'a [f64],
}

/// Where a target label begins in an encoded scrape, or where a sample may differ.
#[derive(Debug, Clone, Copy)]
struct PatchSite {
    at: u32,
    series: u32,
    label: u16,
}

/// The bytes in which a target label differs from that of the similar scrape.
#[derive(Debug, Clone, Copy, Default)]
struct Difference {
    offset: u32,
    len: u32,
    bytes: u64,
}

/// The latest of a group of similar scrapes.
#[derive(Debug)]
struct ReferenceScrape {
    /// The ID of each run's labels, and the range of its series.
    runs: Vec<(u64, Range<u32>)>,
    target: TargetLabels,
    stamp: SampleStamp,
    values: Vec<f64>,
    /// Where it is in the body. Empty if it is in an earlier one.
    bytes: Range<usize>,
    /// The places of all samples, and of the target labels that have differed. They are found only
    /// once.
    places: Vec<PatchSite>,
    has_label_places: Vec<bool>,
    samples: u32,
}

#[derive(Debug, Default)]
pub(super) struct SimilarScrapes {
    /// The most recently used one is last.
    references: Vec<ReferenceScrape>,
    /// Buffers that are kept to reuse their allocations.
    differences: Vec<Difference>,
    marks: Vec<MatchEnd>,
    literals: Vec<u8>,
}

impl SimilarScrapes {
    pub(super) fn memory_bytes(&self) -> usize {
        let of_kind =
            |kind: &ReferenceScrape| size_of_val(&*kind.values) + size_of_val(&*kind.places);
        let buffers = size_of_val(&*self.marks) + self.literals.len();
        buffers + self.references.iter().map(of_kind).sum::<usize>()
    }

    pub(super) fn start_request(&mut self) {
        self.references
            .iter_mut()
            .for_each(|kind| kind.bytes = 0..0);
    }

    /// Remembers a scrape that has been written at `bytes` of the body.
    pub(super) fn remember<'a>(
        &mut self,
        scrape: &PlainScrape<'_, impl Runs<'a>>,
        bytes: Range<usize>,
    ) {
        let mut kind = match self
            .references
            .iter()
            .position(|kind| kind.is_similar_to(scrape))
        {
            Some(index) => self.references.remove(index),
            None => ReferenceScrape::new(scrape),
        };
        kind.target.bytes.copy_from_slice(&scrape.target.bytes);
        kind.stamp.clone_from(scrape.stamp);
        scrape.values.clone_into(&mut kind.values);
        kind.bytes = bytes;
        if self.references.len() == REFERENCES_MAX {
            self.references.remove(0);
        }
        self.references.push(kind);
    }

    /// Writes the scrape if the body has a similar one, and it takes less than `capacity` bytes.
    /// Returns the number of its series that write relabelling has not dropped.
    pub(super) fn write<'a>(
        &mut self,
        sink: &mut impl Sink,
        scrape: &PlainScrape<'_, impl Runs<'a>>,
        capacity: usize,
    ) -> Option<u32> {
        let is_like =
            |kind: &&mut ReferenceScrape| !kind.bytes.is_empty() && kind.is_similar_to(scrape);
        let kind = self.references.iter_mut().find(is_like)?;
        let len = kind.bytes.len();
        if len >= capacity || sink.len() + len > OFFSET_MAX {
            return None;
        }
        let timestamp = kind.timestamp_difference(scrape.stamp)?;
        kind.label_differences(scrape.target, &mut self.differences)?;
        kind.find_places(scrape, &self.differences)?;

        let distance = (sink.len() - kind.bytes.start) as u32;
        let marks = capacity_for(&mut self.marks, kind.places.len() + 2);
        let literals = capacity_for(&mut self.literals, (kind.places.len() + 2) * SAMPLE.len());
        let own_timestamp = sample_bytes(scrape.stamp) >> 64 << 64;
        let mut count = 1;
        let mut literal_len = 0;
        for place in &kind.places {
            let (offset, own_len, bytes) = match self.differences.get(usize::from(place.label)) {
                Some(label) => (label.offset, label.len, u128::from(label.bytes)),
                None => {
                    let value = scrape.values[place.series as usize].to_bits();
                    let earlier = kind.values[place.series as usize].to_bits();
                    let different = u128::from(value ^ earlier) | timestamp;
                    let low = different.trailing_zeros() / 8 % 16;
                    let own_len = 16 - low - different.leading_zeros() / 8;
                    (
                        low,
                        own_len,
                        (u128::from(value) | own_timestamp) >> (8 * low),
                    )
                }
            };
            // Which values differ cannot be predicted, so an unused mark is overwritten.
            marks[count] = MatchEnd {
                end: place.at + offset,
                literals: literal_len,
                distance,
            };
            literals[literal_len as usize..][..16].copy_from_slice(&bytes.to_le_bytes());
            count += usize::from(own_len > 0);
            literal_len += own_len;
        }
        marks[count] = MatchEnd {
            end: len as u32,
            literals: literal_len,
            distance,
        };
        sink.write_marks(&marks[..=count], literals);
        Some(kind.samples)
    }
}

/// The runs of a scrape.
pub(super) trait Runs<'a>: Iterator<Item = (&'a Block, Range<u32>)> + Clone {}

impl<'a, T: Iterator<Item = (&'a Block, Range<u32>)> + Clone> Runs<'a> for T {}

fn ids<'a>(runs: &impl Runs<'a>) -> impl Iterator<Item = (u64, Range<u32>)> {
    runs.clone()
        .map(|(block, entries)| (block.labels.id(), entries))
}

impl ReferenceScrape {
    fn new<'a>(scrape: &PlainScrape<'_, impl Runs<'a>>) -> Self {
        Self {
            runs: ids(&scrape.runs).collect(),
            target: scrape.target.clone(),
            stamp: SampleStamp::default(),
            values: Vec::new(),
            bytes: 0..0,
            places: Vec::new(),
            has_label_places: Vec::new(),
            samples: 0,
        }
    }

    /// Whether the scrape has the same series, each with the same encoded length.
    fn is_similar_to<'a>(&self, scrape: &PlainScrape<'_, impl Runs<'a>>) -> bool {
        self.values.len() == scrape.values.len()
            && self.stamp.len() == scrape.stamp.len()
            && self.target.ends == scrape.target.ends
            && ids(&scrape.runs).eq(self.runs.iter().cloned())
    }

    /// The bits of `SAMPLE` in which the timestamps differ, if the remaining bytes are equal and
    /// long enough for a match.
    fn timestamp_difference(&self, stamp: &SampleStamp) -> Option<u128> {
        let rest = stamp.bytes().get(SAMPLE.end..)?;
        (rest.len() >= COPY_LEN_MIN && *rest == self.stamp.bytes()[SAMPLE.end..])
            .then(|| (sample_bytes(stamp) ^ sample_bytes(&self.stamp)) >> 64 << 64)
    }

    /// Replaces `out` with the difference of each label. Returns `None` if they are too large.
    fn label_differences(&self, target: &TargetLabels, out: &mut Vec<Difference>) -> Option<()> {
        out.clear();
        let mut bytes_left = LABEL_BYTES_MAX;
        for label in 0..u16::try_from(target.ends.len()).ok()? {
            let range = target.range(label);
            let own = &target.bytes[range.clone()];
            let earlier = &self.target.bytes[range];
            if own == earlier {
                out.push(Difference::default());
                continue;
            }
            let differs = |at: &usize| own[*at] != earlier[*at];
            let first = (0..own.len()).find(differs)?;
            let bytes = &own[first..=(0..own.len()).rfind(differs)?];
            assert!(first >= COPY_LEN_MIN, "BUG: a label's head is too short");
            bytes_left = bytes_left.checked_sub(bytes.len())?;
            out.push(Difference {
                offset: first as u32,
                len: bytes.len() as u32,
                bytes: bytes
                    .iter()
                    .rfold(0, |word, byte| word << 8 | u64::from(*byte)),
            });
        }
        Some(())
    }

    /// Finds the places unless they are known. Returns `None` if the scrape is damaged.
    fn find_places<'a>(
        &mut self,
        scrape: &PlainScrape<'_, impl Runs<'a>>,
        differences: &[Difference],
    ) -> Option<()> {
        let mut is_known = !self.places.is_empty();
        self.has_label_places.resize(differences.len(), false);
        for (has_places, difference) in self.has_label_places.iter_mut().zip(differences) {
            is_known &= *has_places || difference.len == 0;
            *has_places |= difference.len > 0;
        }
        if is_known {
            return Some(());
        }
        self.places.clear();
        let mut places = Vec::new();
        let mut end = 0;
        let mut series = 0..;
        let label_len = |label| scrape.target.range(label).len();
        self.samples = 0;
        for (block, entries) in scrape.runs.clone() {
            let labels = block.labels.get();
            labels.entries.get(entries.end as usize - 1)?;
            for (entry, series) in entries.zip(&mut series) {
                let (bytes, holes) = labels.entry(entry);
                if bytes.is_empty() && holes.is_empty() {
                    continue;
                }
                let mut add = |at: usize, label| {
                    let at = at as u32;
                    places.push(PatchSite { at, series, label });
                };
                let of_target: usize = holes.iter().map(|hole| label_len(hole.target_label)).sum();
                let len = bytes.len() + of_target + scrape.stamp.len();
                end += 1 + varint_len(len as u64);
                for (text, label) in segments(bytes, holes) {
                    end += text.len();
                    let Some(label) = label else { break };
                    if self.has_label_places.get(usize::from(label)) == Some(&true) {
                        add(end, label);
                    }
                    end += label_len(label);
                }
                add(end + SAMPLE.start, NO_LABEL);
                end += scrape.stamp.len();
                self.samples += 1;
            }
        }
        (end == self.bytes.len()).then(|| self.places = places)
    }
}

fn sample_bytes(stamp: &SampleStamp) -> u128 {
    let mut bytes = [0; 16];
    bytes[..SAMPLE.len()].copy_from_slice(&stamp.bytes()[SAMPLE]);
    u128::from_le_bytes(bytes)
}

fn capacity_for<T: Copy + Default>(buffer: &mut Vec<T>, len: usize) -> &mut [T] {
    buffer.resize(len.max(buffer.len()), T::default());
    buffer
}
