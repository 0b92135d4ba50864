//! Interns the strings of a block and lists each series' references to them, for remote write 2.0.
//!
//! This is done once per relabelled block and cached, so a request only has to assign symbol
//! numbers to the strings ("texts"). A target label has two empty texts as placeholders. Each
//! series also refers to its family's metadata, if known.

use super::labels::segments;
use crate::encode::wire::{Malformed, get_label};
use ahash::AHashMap;
use ringscrape_wal::definition::{Block, Family, FamilyKind, Id, next_id};
use xxhash_rust::xxh3::xxh3_64;

/// The family index of a series without metadata.
const NO_FAMILY: u32 = u32::MAX;

#[derive(Debug, Clone, Copy)]
struct Text {
    hash: u64,
    end: u32,
}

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
    texts: Box<[Text]>,
    references: Box<[u32]>,
    entries: Box<[Entry]>,
    families: Box<[FamilyTexts]>,
    /// The indices of the target labels that the block's series use, each with the index of the
    /// text that stands for its name. The next text stands for its value.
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
        let block = block.labels.get();
        let mut texts = Texts::default();
        let mut references = Vec::new();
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
                    references.push(texts.index(name));
                    references.push(texts.index(value));
                }
                if let Some(label) = hole {
                    let known = labels_of_target.iter().find(|known| known.0 == label);
                    let name = known.map(|known| known.1).unwrap_or_else(|| {
                        let [name, _value] = [texts.push(0, ""), texts.push(0, "")];
                        labels_of_target.push((label, name));
                        name
                    });
                    references.extend([name, name + 1]);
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
                        help: texts.present(&own.help),
                        unit: texts.present(&own.unit),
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
            bytes: texts.bytes.into(),
            texts: texts.texts.into(),
            references: references.into(),
            entries: entries.into(),
            families: families.into(),
            labels: labels_of_target.into(),
        })
    }

    /// Approximate bytes of memory.
    pub(crate) fn cost(&self) -> usize {
        size_of::<Self>()
            + self.bytes.len()
            + self.texts.len() * size_of::<Text>()
            + self.references.len() * size_of::<u32>()
            + self.entries.len() * (size_of::<Entry>() + 4)
            + self.families.len() * size_of::<FamilyTexts>()
    }

    /// The number of series.
    pub(crate) fn len(&self) -> u32 {
        self.entries.len() as u32
    }

    /// The number of interned strings.
    pub(crate) fn texts(&self) -> usize {
        self.texts.len()
    }

    /// Returns the hash and contents of interned string `index`.
    pub(crate) fn text(&self, index: u32) -> (u64, &str) {
        let index = index as usize;
        let start = match index {
            0 => 0,
            _ => self.texts[index - 1].end,
        };
        let text = self.texts[index];
        (text.hash, &self.bytes[start as usize..text.end as usize])
    }

    /// Returns the texts of a series' labels (names and values alternating), and its metadata.
    #[inline]
    pub(crate) fn entry(&self, index: u32) -> (&[u32], Option<&FamilyTexts>) {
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

/// Interns the strings of a block.
#[derive(Default)]
struct Texts {
    bytes: String,
    texts: Vec<Text>,
    /// Indices into `texts`, by the hash of the string.
    indexes: AHashMap<u64, u32>,
}

impl Texts {
    fn index(&mut self, text: &str) -> u32 {
        let hash = xxh3_64(text.as_bytes());
        if let Some(index) = self.indexes.get(&hash).copied() {
            let start = match index {
                0 => 0,
                _ => self.texts[index as usize - 1].end,
            };
            let known = self.texts[index as usize];
            if self.bytes[start as usize..known.end as usize] == *text {
                return index;
            }
        }
        let index = self.push(hash, text);
        self.indexes.entry(hash).or_insert(index);
        index
    }

    fn push(&mut self, hash: u64, text: &str) -> u32 {
        self.bytes.push_str(text);
        self.texts.push(Text {
            hash,
            end: self.bytes.len() as u32,
        });
        self.texts.len() as u32 - 1
    }

    fn present(&mut self, text: &str) -> Option<u32> {
        (!text.is_empty()).then(|| self.index(text))
    }
}
