//! Collects the sample lines that no block has yet, and cuts them into blocks.

use super::{EntryKind, Form, TextBlock, bound_labels};
use crate::matcher::lines::Lines;
use crate::matcher::origins::Origins;
use crate::matcher::usage::Usage;
use ahash::RandomState;
use ringscrape_exposition::{self as exposition, Dialect, Piece};
use ringscrape_wal::definition::{FamilyKind, next_id};
use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, Hasher};
use std::rc::Rc;

/// A block ends at the next metric family once it has this many sample lines.
const ENTRIES_SOFT: usize = 32;
/// A block has at most this many sample lines.
const ENTRIES_HARD: usize = 1000;
/// A block is closed once it holds this many bytes of text.
const TEXT_BYTES_SOFT: usize = 1 << 20;

/// A parsed sample line that is not part of a block yet.
#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The exclusive end offset of this line's text in `Fresh::text`.
    end: usize,
    /// The offset of the metric name and labels, counted from the start of the line and its
    /// comments.
    series_start: u32,
    /// The length in bytes of the metric name and labels.
    series_len: u32,
    hash: u64,
    /// Whether the line's labels depend on the current TYPE.
    kind_matters: bool,
    kind: EntryKind,
}

/// The sample lines of a body that were not known from an earlier scrape, in order, with the
/// boundaries of the blocks that they will form.
#[derive(Debug, Default)]
pub(crate) struct Fresh {
    text: Vec<u8>,
    entries: Vec<Entry>,
    /// The index of each block's first line, ascending from 0.
    cuts: Vec<u32>,
    /// Where the text of the last block begins.
    block_start: usize,
    /// Scratch space for the text before one line's value.
    prefix: Vec<u8>,
}

impl Fresh {
    /// Removes all lines and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.entries.clear();
        self.cuts.clear();
        self.block_start = 0;
    }

    /// How many sample lines there are.
    pub(crate) fn len(&self) -> u32 {
        self.entries.len() as u32
    }

    /// Bytes of memory that this holds.
    pub(in crate::matcher) fn memory_bytes(&self) -> usize {
        self.text.capacity()
            + self.entries.capacity() * size_of::<Entry>()
            + self.cuts.capacity() * size_of::<u32>()
            + self.prefix.capacity()
    }

    /// Adds a parsed sample line with its comments. `hash` is the hash of the text before its
    /// value.
    pub(crate) fn push(&mut self, dialect: Dialect, piece: &Piece<'_>, hash: u64) {
        let start = piece.series.as_ptr() as usize - piece.prefix.as_ptr() as usize;
        let declared = || {
            let [a, b] = [FamilyKind::Unknown, FamilyKind::Gauge]
                .map(|before| exposition::kind_in_force(dialect, piece.prefix, before));
            (a == b).then_some(a)
        };
        let entry = Entry {
            end: 0,
            series_start: start as u32,
            series_len: piece.series.len() as u32,
            hash,
            kind_matters: has_bound_label(dialect, piece.series),
            kind: EntryKind {
                declared: piece.prefix[..start]
                    .contains(&b'#')
                    .then(declared)
                    .flatten(),
                used: None,
            },
        };
        self.push_parts(piece.prefix, entry);
    }

    /// Adds sample line `index` of `block`.
    pub(crate) fn push_entry(&mut self, block: &TextBlock, index: u32) {
        let mut prefix = std::mem::take(&mut self.prefix);
        prefix.clear();
        let (start, end) = block.push_prefix(index, &mut prefix);
        let kind = block.kinds[index as usize];
        let entry = Entry {
            end: 0,
            series_start: start,
            series_len: end - start,
            hash: block.hashes[index as usize],
            kind_matters: kind.used.is_some(),
            kind,
        };
        self.push_parts(&prefix, entry);
        self.prefix = prefix;
    }

    /// Adds sample line `index` of `other`.
    pub(crate) fn push_from(&mut self, other: &Fresh, index: u32) {
        self.push_parts(other.prefix(index), other.entries[index as usize]);
    }

    /// The TYPE declared by the comments before sample line `index`.
    pub(in crate::matcher) fn declared_kind(&self, index: u32) -> Option<FamilyKind> {
        self.entries[index as usize].kind.declared
    }

    /// Whether the labels of sample line `index` depend on a TYPE.
    pub(in crate::matcher) fn kind_matters(&self, index: u32) -> bool {
        self.entries[index as usize].kind_matters
    }

    /// Sets the TYPE under which the labels of sample line `index` are parsed.
    pub(in crate::matcher) fn set_kind(&mut self, index: u32, kind: FamilyKind) {
        self.entries[index as usize].kind.used = Some(kind);
    }

    /// The name and labels of sample line `index` as exposed.
    pub(in crate::matcher) fn series(&self, index: u32) -> &[u8] {
        let entry = &self.entries[index as usize];
        &self.prefix(index)[entry.series_start as usize..][..entry.series_len as usize]
    }

    /// The comments before sample line `index`.
    pub(in crate::matcher) fn comments(&self, index: u32) -> &[u8] {
        &self.prefix(index)[..self.entries[index as usize].series_start as usize]
    }

    /// Whether sample line `index` equals line `entry` of `block`.
    pub(in crate::matcher) fn is_line(&self, index: u32, block: &TextBlock, entry: u32) -> bool {
        let own = &self.entries[index as usize];
        own.kind == block.kinds[entry as usize]
            && block.is_prefix(entry, own.hash, self.prefix(index))
    }

    fn push_parts(&mut self, prefix: &[u8], entry: Entry) {
        let count = self.entries.len() - self.cuts.last().map_or(0, |&cut| cut as usize);
        let family = prefix[..entry.series_start as usize].contains(&b'#');
        if self.cuts.is_empty()
            || count >= ENTRIES_HARD
            || (count >= ENTRIES_SOFT && family)
            || self.text.len() - self.block_start >= TEXT_BYTES_SOFT
        {
            self.cuts.push(self.entries.len() as u32);
            self.block_start = self.text.len();
        }
        self.text.extend_from_slice(prefix);
        self.entries.push(Entry {
            end: self.text.len(),
            ..entry
        });
    }

    /// The range of lines of each future block, in order.
    pub(crate) fn cuts(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let ends = self.cuts.iter().skip(1).copied().chain([self.len()]);
        self.cuts.iter().copied().zip(ends)
    }

    /// A keyed hash of the sample lines `from..to`.
    pub(crate) fn hash(&self, hasher: &RandomState, from: u32, to: u32) -> u64 {
        let mut hash = hasher.build_hasher();
        for entry in &self.entries[from as usize..to as usize] {
            hash.write_u64(entry.hash);
        }
        hash.finish()
    }

    /// The hash of each line's text before its value.
    pub(in crate::matcher) fn hashes(&self) -> impl Iterator<Item = u64> + '_ {
        self.entries.iter().map(|entry| entry.hash)
    }

    /// The text of the sample lines `from..to`, without their values.
    pub(crate) fn text(&self, from: u32, to: u32) -> &[u8] {
        &self.text[self.start(from)..self.start(to)]
    }

    /// Everything before the value of sample line `index`.
    pub(crate) fn prefix(&self, index: u32) -> &[u8] {
        self.text(index, index + 1)
    }

    /// Whether the sample lines `from..to` equal those of `block`.
    pub(crate) fn equals(&self, from: u32, to: u32, block: &TextBlock) -> bool {
        let entries = &self.entries[from as usize..to as usize];
        let alike = entries.len() == block.hashes.len()
            && entries
                .iter()
                .zip(block.hashes.iter().zip(&block.kinds))
                .all(|(entry, (hash, kind))| entry.hash == *hash && entry.kind == *kind);
        alike
            && match &*block.form.borrow() {
                Form::Text(lines) => {
                    let base = self.start(from);
                    let mut ends = entries.iter().zip(&lines.ends);
                    *lines.text == *self.text(from, to)
                        && ends.all(|(entry, &end)| entry.end - base == end as usize)
                }
                Form::Hashed(hashed) => (from..to)
                    .zip(&hashed.lens)
                    .all(|(index, &len)| self.prefix(index).len() == usize::from(len)),
            }
    }

    /// Makes a block of the sample lines `from..to`.
    pub(crate) fn block(&self, dialect: Dialect, from: u32, to: u32) -> TextBlock {
        let base = self.start(from);
        let entries = &self.entries[from as usize..to as usize];
        let series = (from..to).zip(entries).map(|(index, entry)| {
            let start = (self.start(index) - base) as u32 + entry.series_start;
            (start, start + entry.series_len)
        });
        let lines = Lines {
            text: self.text(from, to).into(),
            ends: entries.iter().map(|e| (e.end - base) as u32).collect(),
            series: series.collect(),
        };
        TextBlock {
            id: next_id(),
            dialect,
            hashes: entries.iter().map(|entry| entry.hash).collect(),
            kinds: entries.iter().map(|entry| entry.kind).collect(),
            form: RefCell::new(Form::Text(Rc::new(lines))),
            usage: Usage::default(),
            origins: Origins::default(),
            keeps_text: Cell::new(false),
            taken: Cell::default(),
        }
    }

    fn start(&self, index: u32) -> usize {
        match index {
            0 => 0,
            _ => self.entries[index as usize - 1].end,
        }
    }
}

/// Whether a series has an `le` or `quantile` label, whose value is normalised depending on the
/// current TYPE.
fn has_bound_label(dialect: Dialect, series: &[u8]) -> bool {
    may_have_bound_label(series) && exposition::kind_matters(dialect, series)
}

/// Whether a series may have an `le` or `quantile` label. This cheap check avoids parsing most
/// series.
fn may_have_bound_label(series: &[u8]) -> bool {
    bound_labels(series) != (false, false)
}

#[cfg(test)]
mod tests;
