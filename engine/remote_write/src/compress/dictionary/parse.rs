//! Stores the parses of the dictionary's series.
//!
//! Offsets and lengths in a body depend on how long the target's labels are. So a parse names a
//! place by its series, the bytes of the series' own labels before it, and the target labels before
//! it.

use crate::compress::sink::WIDE_COPY_LEN;
use ringscrape_base::prefetch::prefetch;

/// The number of a series in the dictionary.
pub(in crate::compress) type SeriesId = u16;
/// No series: one that is not in the dictionary.
pub(super) const UNKNOWN: SeriesId = 0;
/// As the source of a step: the series that is being written.
pub(super) const SAME_SERIES: SeriesId = UNKNOWN;
/// A symbol below this is a byte. Symbols from here on each stand for one of the target's labels.
pub(super) const FIRST_LABEL_SYMBOL: u16 = 1 << 8;
/// A series with more symbols than this is not added to the dictionary.
pub(super) const SERIES_SYMBOLS_MAX: usize = 2 << 10;
/// The most `LabelLists`.
pub(super) const LISTS_MAX: usize = 1 << u8::BITS;
/// The most steps in a parse.
pub(super) const STEPS_MAX: usize = 64;
const PARSES_PER_SERIES: usize = 8;
const BYTES_MAX: usize = 8 << 20;

/// Lists of target labels, each as an earlier list and one more label. The first is empty.
pub(super) type LabelLists = [(u8, u16)];

/// A position in a series' encoded labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LabelPosition {
    /// The number of bytes of the series' own labels before it.
    pub(super) text: u16,
    /// The target labels before it, as an index of the `LabelLists`.
    pub(super) list: u8,
}

/// Some literals, or none, and then a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) literal_len: u16,
    /// The `LabelPosition` where the match ends. It begins after the literals.
    pub(super) text: u16,
    pub(super) list: u8,
    /// The series that the match copies from, and the `LabelPosition` in it where the copy ends.
    pub(super) source: SeriesId,
    pub(super) source_text: u16,
    pub(super) source_list: u8,
    /// Whether the source is the same series in an earlier scrape.
    pub(super) is_far: bool,
}

/// A parse as the parser returns it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NewParse {
    pub(super) steps: Vec<Step>,
    /// The literals of the steps, and then those that follow them.
    pub(super) literals: Vec<u8>,
    pub(super) sample_source: SeriesId,
    pub(super) end: LabelPosition,
    pub(super) length_source: SeriesId,
}

const STEP_LEN: usize = 11;
const HEAD_LEN: usize = 14;

impl Step {
    fn put(&self, out: &mut Vec<u8>) {
        let words = [self.literal_len, self.text, self.source, self.source_text];
        out.extend(words.map(u16::to_le_bytes).as_flattened());
        out.extend([self.list, self.source_list, self.is_far.into()]);
    }

    #[inline(always)]
    fn read(bytes: &[u8; STEP_LEN]) -> Self {
        Self {
            literal_len: word(bytes, 0),
            text: word(bytes, 2),
            source: word(bytes, 4),
            source_text: word(bytes, 6),
            list: bytes[8],
            source_list: bytes[9],
            is_far: bytes[10] != 0,
        }
    }
}

impl NewParse {
    /// Appends the bytes that `Parse` reads.
    fn put(&self, out: &mut Vec<u8>) {
        let literal_len = self.literals.len() as u16;
        let words = [
            self.sample_source,
            self.length_source,
            literal_len,
            self.end.text,
        ];
        out.extend(NONE.to_le_bytes());
        out.extend(words.map(u16::to_le_bytes).as_flattened());
        out.extend([self.end.list, self.steps.len() as u8]);
        self.steps.iter().for_each(|step| step.put(out));
        out.extend(&self.literals);
    }
}

/// One way to write a series: steps, some literals or none, and a match that includes the sample.
/// Its head, steps and literals are stored together, mostly within one line of the CPU's cache.
#[derive(Debug, Clone, Copy)]
pub(super) struct Parse<'a> {
    head: &'a [u8; HEAD_LEN],
    /// All bytes after the head, those of other parses included.
    rest: &'a [u8],
}

impl<'a> Parse<'a> {
    /// The offset of the parse to try if this one is not usable, or `NONE`.
    #[inline(always)]
    fn next(self) -> u32 {
        let [a, b, c, d, ..] = *self.head;
        u32::from_le_bytes([a, b, c, d])
    }

    /// The series that the last match copies: the end of its labels, and its sample as far as the
    /// values are equal. `UNKNOWN` stands for the previous series, and for its sample only.
    #[inline(always)]
    pub(super) fn sample_source(self) -> SeriesId {
        word(self.head, 4)
    }

    /// The series whose start its first match copies, or `UNKNOWN`.
    #[inline(always)]
    pub(super) fn length_source(self) -> SeriesId {
        word(self.head, 6)
    }

    #[inline(always)]
    pub(super) fn literal_len(self) -> u16 {
        word(self.head, 8)
    }

    /// The end of the labels.
    #[inline(always)]
    pub(super) fn end(self) -> LabelPosition {
        let text = word(self.head, 10);
        let list = self.head[12];
        LabelPosition { text, list }
    }

    #[inline(always)]
    fn steps_bytes(self) -> usize {
        STEP_LEN * usize::from(self.head[13])
    }

    /// The steps, and a slice that begins with the literals.
    #[inline(always)]
    pub(super) fn parts(self) -> (impl Iterator<Item = Step> + 'a, &'a [u8]) {
        let (steps, literals) = self.rest.split_at(self.steps_bytes());
        (steps.as_chunks().0.iter().map(Step::read), literals)
    }

    /// Appends a copy that no other parse follows.
    fn put(self, out: &mut Vec<u8>) {
        out.extend(NONE.to_le_bytes());
        out.extend(&self.head[size_of_val(&NONE)..]);
        out.extend(&self.rest[..self.steps_bytes() + usize::from(self.literal_len())]);
    }
}

#[inline(always)]
fn word<const N: usize>(bytes: &[u8; N], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

/// The offset that stands for no parse.
const NONE: u32 = u32::MAX;
/// Parses are sorted again once they have grown by one part in this many.
const UNSORTED_ONE_IN: usize = 16;
/// How far beyond a parse the next ones are loaded into the CPU's cache.
const PREFETCH_BYTES: usize = 512;

/// Parses come in pairs: one for a series' first time in a body, and one for the later times.
#[derive(Debug, Default)]
pub(super) struct Parses {
    /// For each series, the offsets in `bytes` of its oldest pair, or `NONE`.
    first_offsets: Vec<[u32; 2]>,
    /// The number of times that each series has been parsed.
    counts: Vec<u8>,
    /// All parses, and then `WIDE_COPY_LEN` bytes of padding.
    bytes: Vec<u8>,
    /// The length of `bytes` after the latest sorting.
    sorted_len: usize,
}

impl Parses {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<[u32; 2]>() * self.first_offsets.capacity() + self.bytes.capacity()
    }

    /// Grows the tables to hold the series with numbers below `len`.
    pub(super) fn grow(&mut self, len: usize) {
        self.first_offsets.resize(len, [NONE; 2]);
        self.counts.resize(len, 0);
    }

    /// The oldest parse of a series. With `is_repeated` it may copy from the series in an earlier
    /// scrape.
    #[inline(always)]
    pub(super) fn first(&self, id: SeriesId, is_repeated: bool) -> Option<Parse<'_>> {
        let parse = self.at(self.first_offsets.get(usize::from(id))?[usize::from(is_repeated)])?;
        if let Some(ahead) = parse.rest.get(PREFETCH_BYTES) {
            prefetch(ahead);
        }
        Some(parse)
    }

    #[inline(always)]
    pub(super) fn after(&self, parse: Parse<'_>) -> Option<Parse<'_>> {
        self.at(parse.next())
    }

    #[inline(always)]
    fn at(&self, offset: u32) -> Option<Parse<'_>> {
        let (head, rest) = self.bytes.get(offset as usize..)?.split_first_chunk()?;
        Some(Parse { head, rest })
    }

    pub(super) fn has_capacity(&self, id: SeriesId) -> bool {
        usize::from(self.counts[usize::from(id)]) < PARSES_PER_SERIES
            && self.bytes.len() < BYTES_MAX
    }

    /// Adds a pair of parses after the series' others. Returns false if there is none, or one
    /// has too many steps.
    pub(super) fn add(&mut self, id: SeriesId, new: Option<[NewParse; 2]>) -> bool {
        self.counts[usize::from(id)] += 1;
        let is_short = |new: &[NewParse; 2]| new.iter().all(|new| new.steps.len() <= STEPS_MAX);
        let Some(pair) = new.filter(is_short) else {
            return false;
        };
        for (side, parse) in pair.iter().enumerate() {
            self.append(id.into(), side, |out| parse.put(out));
        }
        true
    }

    /// Stores the parses by series number if many are new. That is about the order in which scrapes
    /// read them.
    pub(super) fn sort(&mut self) {
        if self.bytes.len() <= self.sorted_len + self.sorted_len / UNSORTED_ONE_IN {
            return;
        }
        let len = self.bytes.len();
        let mut sorted = Self {
            first_offsets: vec![[NONE; 2]; self.first_offsets.len()],
            counts: std::mem::take(&mut self.counts),
            bytes: Vec::with_capacity(len + len / UNSORTED_ONE_IN),
            sorted_len: len,
        };
        for side in 0..2 {
            for (id, pair) in self.first_offsets.iter().enumerate() {
                for parse in std::iter::successors(self.at(pair[side]), |parse| self.after(*parse))
                {
                    sorted.append(id, side, |out| parse.put(out));
                }
            }
        }
        *self = sorted;
    }

    /// Appends a parse, which `put` writes, to a series' list. `side` is 0 for the series' first
    /// time in a body, and 1 for later times.
    fn append(&mut self, id: usize, side: usize, put: impl FnOnce(&mut Vec<u8>)) {
        let offset = self.bytes.len().saturating_sub(WIDE_COPY_LEN) as u32;
        let next = |offset: &u32| self.at(*offset).map(Parse::next);
        let offsets = std::iter::successors(Some(self.first_offsets[id][side]), next);
        match offsets.filter(|offset| *offset != NONE).last() {
            Some(last) => self.bytes[last as usize..][..4].copy_from_slice(&offset.to_le_bytes()),
            None => self.first_offsets[id][side] = offset,
        }
        self.bytes.truncate(offset as usize);
        put(&mut self.bytes);
        self.bytes.extend([0; WIDE_COPY_LEN]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn new_parse(seed: u16) -> NewParse {
        let step = |n: u16| Step {
            literal_len: n,
            text: seed ^ 1,
            list: seed as u8 ^ 2,
            source: seed ^ 3,
            source_text: seed ^ 4,
            source_list: seed as u8 ^ 5,
            is_far: n == 1,
        };
        let text = seed ^ 6;
        let list = seed as u8 ^ 7;
        NewParse {
            steps: (0..seed % 5).map(step).collect(),
            literals: (0..seed as u8 % 70).collect(),
            sample_source: seed ^ 8,
            end: LabelPosition { text, list },
            length_source: seed ^ 9,
        }
    }

    fn read(parse: Parse<'_>) -> NewParse {
        let (steps, literals) = parse.parts();
        assert!(literals.len() >= WIDE_COPY_LEN);
        NewParse {
            steps: steps.collect(),
            literals: literals[..parse.literal_len().into()].to_vec(),
            sample_source: parse.sample_source(),
            end: parse.end(),
            length_source: parse.length_source(),
        }
    }

    proptest! {
        #[test]
        fn parses_come_back_oldest_first_whenever_they_are_sorted(
            added in vec((1..9_u16, any::<[u16; 2]>(), any::<bool>()), 0..30),
        ) {
            let mut parses = Parses::default();
            parses.grow(9);
            for (id, seeds, sorts) in &added {
                prop_assert!(parses.add(*id, Some(seeds.map(new_parse))));
                if *sorts {
                    parses.sort();
                }
            }
            for (id, side) in (0..9).flat_map(|id| [(id, 0), (id, 1)]) {
                let first = parses.first(id, side == 1);
                let stored = std::iter::successors(first, |parse| parses.after(*parse));
                let own = added.iter().filter(|entry| entry.0 == id);
                prop_assert!(stored.map(read).eq(own.map(|entry| new_parse(entry.1[side]))));
            }
        }
    }
}
