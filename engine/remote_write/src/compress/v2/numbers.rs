//! Writes a series of a remote write 2.0 request, with symbol numbers in place of its strings.

use super::symbols::Symbols;
use super::{TAG_HELP, TAG_METADATA, TAG_REFERENCES, TAG_SERIES, TAG_TYPE, TAG_UNIT};
use crate::compress::sink::{Buffer, WIDE_COPY_LEN};
use crate::encode::TargetLabels;
use crate::encode::references::{FamilyTexts, References, next_reference};
use ahash::AHashMap;
use ringscrape_wal::definition::Id;

/// With more numbers than this, those of earlier blocks are forgotten.
const NUMBERS_MAX: usize = 1 << 16;
/// The tags and lengths before the references, in a series below 128 bytes.
const HEAD_LEN: usize = 4;
const VARINT_LEN_MAX: usize = 5;
/// The most bytes of a series' tags, lengths and metadata.
const FRAME_LEN_MAX: usize = 4 * (1 + VARINT_LEN_MAX) + 4;

/// One or two encoded varints in the low bytes, and their length in the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Varint(u64);

impl Varint {
    /// The string has no symbol yet.
    const UNKNOWN: Self = Self(0);
    /// No bytes, for a label that the target does not have.
    const NONE: Self = Self(1);

    fn new(mut number: u32) -> Self {
        let mut word = 0;
        let mut len = 0;
        while number >= 0x80 {
            word |= u64::from(number as u8 | 0x80) << (8 * len);
            number >>= 7;
            len += 1;
        }
        Self(word | u64::from(number) << (8 * len) | (len + 1) << 56)
    }

    #[inline(always)]
    fn len(self) -> usize {
        (self.0 >> 56) as usize
    }

    /// Overwrites eight bytes from `at` on, and returns the varint's end.
    #[inline(always)]
    fn put(self, out: &mut [u8], at: usize) -> usize {
        out[at..at + 8].copy_from_slice(&self.0.to_le_bytes());
        at + self.len()
    }
}

/// A request's symbols, and the numbers that the strings of its blocks have got so far.
#[derive(Debug, Default)]
pub(super) struct SymbolNumbers {
    symbols: Symbols,
    /// Where the numbers of a block begin, by the id of its `References`. Those of its labels
    /// follow those of its texts.
    starts: AHashMap<Id, usize>,
    numbers: Vec<Varint>,
    /// The name and value of each label of the current target.
    target: Vec<[Varint; 2]>,
}

impl SymbolNumbers {
    /// All symbols as fields of a request.
    pub(super) fn symbols(&self) -> &[u8] {
        self.symbols.fields()
    }

    pub(super) fn clear(&mut self) {
        self.symbols.clear();
        self.starts.clear();
        self.numbers.clear();
    }

    pub(super) fn start_scrape(&mut self, target: &TargetLabels) {
        self.target.clear();
        self.target.resize(target.ends.len(), [Varint::UNKNOWN; 2]);
    }

    /// Prepares to write series of a block for the target of `start_scrape`.
    pub(super) fn for_block<'a>(
        &'a mut self,
        references: &'a References,
        target: &TargetLabels,
    ) -> BlockNumbers<'a> {
        if self.numbers.len() > NUMBERS_MAX && !self.starts.contains_key(&references.id) {
            self.starts.clear();
            self.numbers.clear();
        }
        let len = references.text_count() + references.pairs.len();
        let start = *self.starts.entry(references.id).or_insert_with(|| {
            let start = self.numbers.len();
            references.prefetch();
            self.numbers.resize(start + len, Varint::UNKNOWN);
            start
        });
        let (numbers, pairs) =
            self.numbers[start..start + len].split_at_mut(references.text_count());
        // The target's labels go first: every series refers to them, and small numbers are shorter.
        for &(label, index) in &references.labels {
            let missing = &mut [Varint::NONE; 2];
            let pair = self.target.get_mut(usize::from(label)).unwrap_or(missing);
            if pair[0] == Varint::UNKNOWN
                && let Some((name, value)) = target.get(label)
            {
                *pair = [name, value].map(|text| Varint::new(self.symbols.number(text)));
            }
            let [text, _] = references.pairs[index as usize];
            numbers[text as usize..][..2].copy_from_slice(pair);
            pairs[index as usize] = Varint::UNKNOWN;
        }
        BlockNumbers {
            references,
            numbers,
            pairs,
            symbols: &mut self.symbols,
        }
    }
}

/// Writes the series of one block.
pub(super) struct BlockNumbers<'a> {
    references: &'a References,
    numbers: &'a mut [Varint],
    pairs: &'a mut [Varint],
    pub(super) symbols: &'a mut Symbols,
}

impl BlockNumbers<'_> {
    /// Whether write relabelling has dropped series `index`.
    #[inline]
    pub(super) fn is_dropped(&self, index: u32) -> bool {
        self.references.entry(index).0.is_empty()
    }

    /// Appends series `index`, with `sample[..len]` between its labels and its metadata.
    #[inline(always)]
    pub(super) fn put(&mut self, out: &mut Buffer, index: u32, sample: &[u8], len: usize) {
        let (mut labels, family) = self.references.entry(index);
        let space =
            out.spare(FRAME_LEN_MAX + 2 * VARINT_LEN_MAX * labels.len() + len + WIDE_COPY_LEN);
        let mut at = HEAD_LEN;
        while let Some(pair) = next_reference(&mut labels) {
            at = match self.pairs[pair] {
                Varint::UNKNOWN => self.put_new_pair(space, at, pair),
                known => known.put(space, at),
            };
        }
        let labels_len = at - HEAD_LEN;
        match sample.first_chunk::<WIDE_COPY_LEN>() {
            Some(wide) if len <= WIDE_COPY_LEN => {
                space[at..at + WIDE_COPY_LEN].copy_from_slice(wide)
            }
            _ => put_long(&mut space[at..], &sample[..len]),
        }
        at += len;
        if let Some(family) = family {
            at = self.put_metadata(space, at, family);
        }
        match at - 2 {
            len @ ..0x80 => {
                let head = [TAG_SERIES, len as u8, TAG_REFERENCES, labels_len as u8];
                space[..HEAD_LEN].copy_from_slice(&head);
            }
            _ => at = put_long_head(space, at, labels_len),
        }
        out.advance(at);
    }

    /// Writes a label's two numbers, and keeps them together if they fit. Returns their end.
    #[inline(never)]
    fn put_new_pair(&mut self, space: &mut [u8], at: usize, pair: usize) -> usize {
        let [name, value] = self.references.pairs[pair].map(|text| self.number(text));
        if (1..8).contains(&(name.len() + value.len())) {
            let shifted = value.0 << (8 * name.len());
            self.pairs[pair] = Varint(name.0 + shifted + ((value.len() as u64) << 56));
        }
        let at = name.put(space, at);
        value.put(space, at)
    }

    /// Writes the `metadata` field at `start` unless it is empty, and returns its end.
    #[inline(always)]
    fn put_metadata(&mut self, space: &mut [u8], start: usize, family: &FamilyTexts) -> usize {
        let kind = family.kind as u8;
        space[start..start + 4].copy_from_slice(&[TAG_METADATA, 0, TAG_TYPE, kind]);
        let mut at = start + if kind == 0 { 2 } else { 4 };
        for (tag, text) in [(TAG_HELP, family.help), (TAG_UNIT, family.unit)] {
            if let Some(text) = text {
                space[at] = tag;
                at = self.number(text).put(space, at + 1);
            }
        }
        space[start + 1] = (at - start - 2) as u8;
        if at == start + 2 { start } else { at }
    }

    #[inline(always)]
    fn number(&mut self, text: u32) -> Varint {
        match self.numbers[text as usize] {
            Varint::UNKNOWN => self.intern(text),
            known => known,
        }
    }

    #[inline(never)]
    fn intern(&mut self, index: u32) -> Varint {
        let number = Varint::new(self.symbols.number(self.references.text(index)));
        self.numbers[index as usize] = number;
        number
    }
}

/// Not inlined, or the compiler would merge this and the fixed-size copy into one call of `memcpy`.
#[inline(never)]
fn put_long(space: &mut [u8], bytes: &[u8]) {
    space[..bytes.len()].copy_from_slice(bytes);
}

/// Moves the series that ends at `end` to make space for its lengths, and returns its new end.
fn put_long_head(space: &mut [u8], end: usize, labels_len: usize) -> usize {
    let labels = Varint::new(labels_len as u32);
    let rest = end - HEAD_LEN;
    let mut head = [TAG_SERIES; 16];
    let at = Varint::new((1 + labels.len() + rest) as u32).put(&mut head, 1);
    head[at] = TAG_REFERENCES;
    let len = labels.put(&mut head, at + 1);
    space.copy_within(HEAD_LEN..end, len);
    space[..len].copy_from_slice(&head[..len]);
    len + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::wire::put_varint;

    #[test]
    fn varints_of_each_length_are_those_of_protobuf() {
        let limits = (0..32).flat_map(|bits| [(1 << bits) - 1, 1 << bits]);
        for number in limits.chain([u32::MAX]) {
            let mut have = [0; 8];
            let mut want = Vec::new();
            let len = Varint::new(number).put(&mut have, 0);
            put_varint(&mut want, number.into());
            assert_eq!(have[..len], want);
        }
    }
}
