//! Interns the strings of a block and lists each series' references to them, for remote write 2.0.
//!
//! This is done once per relabelled block and cached, so a request only has to assign symbol
//! numbers to the strings ("texts"). A series refers to labels, and a label to two texts, which
//! are empty placeholders for a label of the target. Each series also refers to its family's
//! metadata, if known.

use super::labels::segments;
use crate::encode::wire::{Malformed, get_label};
use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_wal::definition::{Block, Family, FamilyKind, Id, next_id};

/// The family index of a series without metadata.
const NO_FAMILY: u32 = u32::MAX;

/// An escape byte: a label index that does not fit into one byte follows in four.
const LONG_INDEX_ESCAPE: u8 = u8::MAX;

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The end (exclusive) of this series' label references in the block's list of all references.
    end: u32,
    family: u32,
}

/// A family's metadata, with help and unit as indices of the block's interned strings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FamilyTexts {
    pub(crate) kind: FamilyKind,
    pub(crate) help: Option<u32>,
    pub(crate) unit: Option<u32>,
}

/// The interned strings of a block, and each series' labels and metadata as references to them.
#[derive(Debug)]
pub struct References {
    /// An ID that is unique in this process.
    pub(crate) id: Id,
    /// The interned strings, concatenated.
    bytes: Box<str>,
    /// Where each text begins, and where the last one ends.
    bounds: Box<[u32]>,
    /// The texts of each distinct label's name and value.
    pub(crate) pairs: Box<[[u32; 2]]>,
    /// Indices into `pairs`.
    references: Box<[u8]>,
    entries: Box<[Entry]>,
    families: Box<[FamilyTexts]>,
    /// The `name_hash` of each family that was looked for outside the block.
    pub(super) outside_families: Box<[u64]>,
    /// The indices of the target labels that the block's series use, each with its index in
    /// `pairs`.
    pub(crate) labels: Box<[(u16, u32)]>,
    /// Where each series begins in the label bytes of the block, and where the last one ends.
    pub(crate) label_offsets: Box<[u32]>,
}

impl References {
    /// Builds the references for `block`. `family` looks up the family of a metric name.
    ///
    /// # Errors
    /// `Malformed` if the block's bytes are not valid encoded labels.
    pub fn new<'f>(
        block: &Block,
        mut family: impl FnMut(&str) -> Option<&'f Family>,
    ) -> Result<Self, Malformed> {
        let block = block.labels.peek();
        let mut texts = Texts::default();
        let mut references = Vec::new();
        let mut pairs = Vec::new();
        let mut known = AHashMap::new();
        let mut entries = Vec::with_capacity(block.entries.len());
        let mut families = Vec::new();
        let mut labels_of_target: Vec<(u16, u32)> = Vec::new();
        // A family's series are consecutive, so it is enough to remember the previous family.
        let mut family_before: Option<(&Family, u32)> = None;
        for index in 0..block.entries.len() as u32 {
            let (range, holes) = block.entry(index);
            let mut name_of_metric = "";
            for (segment, hole) in segments(range, holes) {
                let bytes = block.bytes.get(segment).ok_or(Malformed)?;
                let mut at = 0;
                while at < bytes.len() {
                    let (name, value) = get_label(bytes, &mut at)?;
                    if name == "__name__" {
                        name_of_metric = value;
                    }
                    let pair = known.entry((name, value)).or_insert_with(|| {
                        pairs.push([texts.index(name), texts.index(value)]);
                        pairs.len() as u32 - 1
                    });
                    push_reference(&mut references, *pair);
                }
                if let Some(label) = hole {
                    let known = labels_of_target.iter().find(|known| known.0 == label);
                    let pair = known.map(|known| known.1).unwrap_or_else(|| {
                        labels_of_target.push((label, pairs.len() as u32));
                        pairs.push([texts.push(""), texts.push("")]);
                        pairs.len() as u32 - 1
                    });
                    push_reference(&mut references, pair);
                }
            }
            let own = match name_of_metric {
                "" => None,
                name => family(name),
            };
            let number = match (own, family_before) {
                (None, _) => NO_FAMILY,
                (Some(own), Some((before, number))) if std::ptr::eq(own, before) => number,
                (Some(own), _) => {
                    let number = families.len() as u32;
                    families.push(FamilyTexts {
                        kind: own.kind,
                        help: texts.index_if_nonempty(&own.help),
                        unit: texts.index_if_nonempty(&own.unit),
                    });
                    family_before = Some((own, number));
                    number
                }
            };
            entries.push(Entry {
                end: references.len() as u32,
                family: number,
            });
        }
        let ends = block.entries.iter().map(|entry| entry.bytes_end);
        Ok(Self {
            label_offsets: std::iter::once(0).chain(ends).collect(),
            id: next_id(),
            outside_families: Box::default(),
            // A copy leaves no gaps in the heap, as shrinking would.
            bytes: texts.bytes.as_str().into(),
            bounds: std::iter::once(0).chain(texts.ends).collect(),
            pairs: pairs.as_slice().into(),
            references: references.as_slice().into(),
            entries: entries.into(),
            families: families.as_slice().into(),
            labels: labels_of_target.into(),
        })
    }

    /// Approximate bytes of memory.
    pub(crate) fn cost(&self) -> usize {
        size_of::<Self>()
            + self.bytes.len()
            + size_of_val(&*self.outside_families)
            + size_of_val(&*self.bounds)
            + size_of_val(&*self.pairs)
            + size_of_val(&*self.references)
            + self.entries.len() * (size_of::<Entry>() + 4)
            + self.families.len() * size_of::<FamilyTexts>()
    }

    /// The number of series.
    pub(crate) fn len(&self) -> u32 {
        self.entries.len() as u32
    }

    /// The number of interned strings.
    pub(crate) fn text_count(&self) -> usize {
        self.bounds.len() - 1
    }

    /// Prefetches all its arrays into the CPU's cache.
    pub(crate) fn prefetch(&self) {
        prefetch(&*self.entries);
        prefetch(&*self.references);
        prefetch(&*self.pairs);
        prefetch(&*self.bounds);
        prefetch(&*self.bytes);
        prefetch(&*self.families);
    }

    /// The interned string `index`.
    pub(crate) fn text(&self, index: u32) -> &str {
        let index = index as usize;
        &self.bytes[self.bounds[index] as usize..self.bounds[index + 1] as usize]
    }

    /// Returns a series' labels, to be read with `next_reference`, and its metadata.
    #[inline]
    pub(crate) fn entry(&self, index: u32) -> (&[u8], Option<&FamilyTexts>) {
        let index = index as usize;
        let start = match index {
            0 => 0,
            _ => self.entries[index - 1].end,
        };
        let entry = self.entries[index];
        let own = &self.references[start as usize..entry.end as usize];
        (own, self.families.get(entry.family as usize))
    }
}

fn push_reference(references: &mut Vec<u8>, pair: u32) {
    references.push(pair.min(LONG_INDEX_ESCAPE.into()) as u8);
    if pair >= LONG_INDEX_ESCAPE.into() {
        references.extend(pair.to_le_bytes());
    }
}

/// Takes the first of a series' labels, and returns its index in `References::pairs`.
#[inline(always)]
pub(crate) fn next_reference(references: &mut &[u8]) -> Option<usize> {
    match *references.split_off_first()? {
        LONG_INDEX_ESCAPE => {
            Some(u32::from_le_bytes(*references.split_off(..4)?.first_chunk()?) as usize)
        }
        short => Some(short.into()),
    }
}

/// Interns the strings of a block.
#[derive(Default)]
struct Texts<'a> {
    bytes: String,
    ends: Vec<u32>,
    indexes: AHashMap<&'a str, u32>,
}

impl<'a> Texts<'a> {
    fn index(&mut self, text: &'a str) -> u32 {
        let next = self.ends.len() as u32;
        match *self.indexes.entry(text).or_insert(next) {
            index if index < next => index,
            _ => self.push(text),
        }
    }

    fn push(&mut self, text: &str) -> u32 {
        self.bytes.push_str(text);
        self.ends.push(self.bytes.len() as u32);
        self.ends.len() as u32 - 1
    }

    fn index_if_nonempty(&mut self, text: &'a str) -> Option<u32> {
        (!text.is_empty()).then(|| self.index(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_references_are_read_back() {
        let pairs = [0, 254, 255, 1, 256, 0x1_0000, 0x7fff_ffff];
        let mut references = Vec::new();
        pairs
            .iter()
            .for_each(|pair| push_reference(&mut references, *pair as u32));
        let mut rest = &references[..];
        assert!(std::iter::from_fn(|| next_reference(&mut rest)).eq(pairs));
    }
}
