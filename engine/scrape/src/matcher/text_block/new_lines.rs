//! Collects the sample lines that no block has yet, and cuts them into blocks.

use super::{EntryKind, MatchMode, TextBlock, mentions_le_or_quantile};
use crate::matcher::lines::Lines;
use crate::matcher::origins::Origins;
use crate::matcher::usage::Usage;
use crate::memory_need::MemoryNeed;
use ahash::RandomState;
use ringscrape_exposition::{self as exposition, Dialect, Piece};
use ringscrape_wal::definition::{FamilyKind, next_id};
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, Hasher};
use std::rc::Rc;

/// A block ends at the next metric family once it has this many sample lines.
const BLOCK_LINES_SOFT_MAX: usize = 32;
/// A block has at most this many sample lines.
const BLOCK_LINES_MAX: usize = 1000;
/// A block is closed once it holds this many bytes of text.
const TEXT_BYTES_SOFT: usize = 1 << 20;
/// Blocks are sealed once the unsealed text has this size and is at least 1/`UNSEALED_ONE_IN` of
/// the sealed text.
const UNSEALED_BYTES_MIN: usize = 8 << 20;
const UNSEALED_ONE_IN: usize = 32;

/// A parsed sample line that is not part of a block yet.
#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The exclusive end offset of this line's text in that of all lines.
    end: usize,
    /// The offset of the metric name and labels, counted from the start of the line and its
    /// comments.
    series_start: u32,
    /// The length in bytes of the metric name and labels.
    series_len: u32,
    hash: u64,
    /// Whether the line's labels depend on the current TYPE.
    depends_on_kind: bool,
    kind: EntryKind,
}

/// The sample lines of a body that were not known from an earlier scrape, in order, with the
/// boundaries of the blocks that they will form.
#[derive(Debug, Default)]
pub(crate) struct NewLines {
    /// The text of the lines that are not sealed, and where it begins in that of all lines.
    text: Vec<u8>,
    text_start: usize,
    /// The leading blocks, which are already sealed (see `seal`).
    sealed: Vec<MatchMode>,
    /// The memory that the sealed blocks need, and the number of their series.
    sealed_need: (MemoryNeed, usize),
    entries: Vec<Entry>,
    /// The index of each block's first line, ascending from 0.
    block_bounds: Vec<u32>,
    /// Where the text of the last block begins.
    block_start: usize,
    /// Scratch space for the text before one line's value.
    prefix: Vec<u8>,
}

impl NewLines {
    /// Removes all lines and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.sealed.clear();
        (self.text_start, self.sealed_need) = Default::default();
        self.entries.clear();
        self.block_bounds.clear();
        self.block_start = 0;
    }

    /// How many sample lines there are.
    pub(crate) fn len(&self) -> u32 {
        self.entries.len() as u32
    }

    /// Bytes of memory that this holds.
    pub(in crate::matcher) fn memory_bytes(&self) -> usize {
        self.text.capacity()
            + self.sealed_need.0.current_bytes
            + self.entries.capacity() * size_of::<Entry>()
            + self.block_bounds.capacity() * size_of::<u32>()
            + self.prefix.capacity()
    }

    /// How many of the first lines are sealed.
    pub(in crate::matcher) fn sealed_len(&self) -> u32 {
        self.block_bounds
            .get(self.sealed.len())
            .copied()
            .unwrap_or(0)
    }

    pub(crate) fn is_seal_due(&self) -> bool {
        let bytes_min = UNSEALED_BYTES_MIN.max(self.text_start / UNSEALED_ONE_IN);
        self.block_start - self.text_start >= bytes_min
    }

    /// Replaces the text of each complete block with the form that `compact` produces. `compact`
    /// also gets the index of the block's first line, and returns the block's memory and number of
    /// series.
    pub(in crate::matcher) fn seal(
        &mut self,
        dialect: Dialect,
        mut compact: impl FnMut(&TextBlock, &Self, u32) -> (MemoryNeed, usize),
    ) {
        while let Some(&[from, to]) = self.block_bounds[self.sealed.len()..].first_chunk() {
            let block = self.block(dialect, from, to);
            let (need, series) = compact(&block, self, from);
            self.sealed_need = (self.sealed_need.0 + need, self.sealed_need.1 + series);
            self.sealed.push(block.match_mode());
        }
        self.text.drain(..self.block_start - self.text_start);
        self.text_start = self.block_start;
    }

    /// The memory for the lines' text and series, if each series later takes `line_bytes`.
    pub(in crate::matcher) fn memory_need(&self, line_bytes: usize) -> MemoryNeed {
        // A sealed series counts half, because half of `line_bytes` is for building its block,
        // which is already done and counted.
        let series = self.sealed_need.1 / 2 + (self.len() - self.sealed_len()) as usize;
        self.sealed_need.0
            + MemoryNeed::logged(self.text.len())
            + MemoryNeed::later(series * line_bytes)
    }

    /// The size of all lines without their values.
    pub(in crate::matcher) fn text_bytes(&self) -> usize {
        self.text_start + self.text.len()
    }

    /// The block of sample line `index` and its index there, if it is sealed.
    #[inline]
    fn sealed_at(&self, index: u32) -> Option<(&MatchMode, u32)> {
        (!self.sealed.is_empty() && index < self.sealed_len()).then(|| {
            let block = self.block_bounds.partition_point(|&cut| cut <= index) - 1;
            (&self.sealed[block], index - self.block_bounds[block])
        })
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
            depends_on_kind: has_bound_label(dialect, piece.series),
            kind: EntryKind {
                declared: piece.prefix[..start]
                    .contains(&b'#')
                    .then(declared)
                    .flatten(),
                parsed_as: None,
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
            depends_on_kind: kind.parsed_as.is_some(),
            kind,
        };
        self.push_parts(&prefix, entry);
        self.prefix = prefix;
    }

    /// Adds sample line `index` of `other`.
    pub(crate) fn push_from(&mut self, other: &NewLines, index: u32) {
        self.push_parts(&other.prefix(index), other.entries[index as usize]);
    }

    /// The TYPE declared by the comments before sample line `index`.
    pub(in crate::matcher) fn declared_kind(&self, index: u32) -> Option<FamilyKind> {
        self.entries[index as usize].kind.declared
    }

    /// Whether the labels of sample line `index` depend on a TYPE.
    pub(in crate::matcher) fn depends_on_kind(&self, index: u32) -> bool {
        self.entries[index as usize].depends_on_kind
    }

    /// The TYPE under which sample line `index` was parsed, if it is sealed.
    pub(in crate::matcher) fn sealed_kind(&self, index: u32) -> Option<FamilyKind> {
        self.entries[index as usize]
            .kind
            .parsed_as
            .filter(|_| index < self.sealed_len())
    }

    /// Sets the TYPE under which the labels of sample line `index` are parsed.
    pub(in crate::matcher) fn set_kind(&mut self, index: u32, kind: FamilyKind) {
        self.entries[index as usize].kind.parsed_as = Some(kind);
    }

    /// The name and labels of sample line `index` as exposed.
    pub(in crate::matcher) fn series(&self, index: u32) -> Cow<'_, [u8]> {
        let entry = &self.entries[index as usize];
        let range = entry.series_start as usize..(entry.series_start + entry.series_len) as usize;
        match self.prefix(index) {
            Cow::Borrowed(prefix) => prefix[range].into(),
            Cow::Owned(prefix) => prefix[range].to_vec().into(),
        }
    }

    /// The comments before sample line `index`.
    pub(in crate::matcher) fn comments(&self, index: u32) -> &[u8] {
        let len = self.entries[index as usize].series_start as usize;
        match self.sealed_at(index) {
            None => &self.text(index, index + 1)[..len],
            Some((MatchMode::Text(lines), entry)) => &lines.prefix(entry)[..len],
            Some((MatchMode::Hashed(hashed), entry)) => hashed.comments(entry),
        }
    }

    /// Whether sample line `index` equals line `entry` of `block`.
    pub(in crate::matcher) fn is_line(&self, index: u32, block: &TextBlock, entry: u32) -> bool {
        let own = &self.entries[index as usize];
        own.kind == block.kinds[entry as usize]
            && block.is_prefix(entry, own.hash, &self.prefix(index))
    }

    fn push_parts(&mut self, prefix: &[u8], entry: Entry) {
        let count = self.entries.len() - self.block_bounds.last().map_or(0, |&cut| cut as usize);
        let family = prefix[..entry.series_start as usize].contains(&b'#');
        if self.block_bounds.is_empty()
            || count >= BLOCK_LINES_MAX
            || (count >= BLOCK_LINES_SOFT_MAX && family)
            || self.text_bytes() - self.block_start >= TEXT_BYTES_SOFT
        {
            self.block_bounds.push(self.entries.len() as u32);
            self.block_start = self.text_bytes();
        }
        self.text.extend_from_slice(prefix);
        self.entries.push(Entry {
            end: self.text_bytes(),
            ..entry
        });
    }

    /// The range of lines of each future block, in order.
    pub(crate) fn block_bounds(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let ends = self
            .block_bounds
            .iter()
            .skip(1)
            .copied()
            .chain([self.len()]);
        self.block_bounds.iter().copied().zip(ends)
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

    /// The text of the sample lines `from..to`, which are not sealed, without their values.
    fn text(&self, from: u32, to: u32) -> &[u8] {
        &self.text[self.start(from) - self.text_start..self.start(to) - self.text_start]
    }

    /// Everything before the value of sample line `index`.
    #[inline]
    pub(crate) fn prefix(&self, index: u32) -> Cow<'_, [u8]> {
        match self.sealed_at(index) {
            None => self.text(index, index + 1).into(),
            Some((MatchMode::Text(lines), entry)) => lines.prefix(entry).into(),
            Some((MatchMode::Hashed(hashed), entry)) => {
                let mut prefix = Vec::new();
                hashed.push_prefix(entry, &mut prefix);
                prefix.into()
            }
        }
    }

    /// Whether the sample lines `from..to` equal those of `block`.
    pub(crate) fn equals(&self, from: u32, to: u32, block: &TextBlock) -> bool {
        let entries = &self.entries[from as usize..to as usize];
        let alike = entries.len() == block.hashes.len()
            && entries
                .iter()
                .zip(block.hashes.iter().zip(&*block.kinds))
                .all(|(entry, (hash, kind))| entry.hash == *hash && entry.kind == *kind);
        alike
            && match &*block.match_mode.borrow() {
                MatchMode::Text(lines) => {
                    (from..to).all(|index| *self.prefix(index) == *lines.prefix(index - from))
                }
                MatchMode::Hashed(hashed) => {
                    (from..to).zip(&*hashed.prefix_lens).all(|(index, &len)| {
                        self.start(index + 1) - self.start(index) == usize::from(len)
                    })
                }
            }
    }

    /// Makes a block of the sample lines `from..to`, which must be one of the ranges from
    /// `block_bounds`.
    pub(crate) fn block(&self, dialect: Dialect, from: u32, to: u32) -> TextBlock {
        let base = self.start(from);
        let entries = &self.entries[from as usize..to as usize];
        let series = (from..to).zip(entries).map(|(index, entry)| {
            let start = (self.start(index) - base) as u32 + entry.series_start;
            (start, start + entry.series_len)
        });
        let form = match self.sealed_at(from) {
            Some((form, _)) => form.clone(),
            None => MatchMode::Text(Rc::new(Lines {
                text: self.text(from, to).into(),
                ends: entries.iter().map(|e| (e.end - base) as u32).collect(),
                series: series.collect(),
            })),
        };
        TextBlock {
            id: next_id(),
            dialect,
            hashes: entries.iter().map(|entry| entry.hash).collect(),
            kinds: entries.iter().map(|entry| entry.kind).collect(),
            match_mode: RefCell::new(form),
            usage: Usage::default(),
            origins: Origins::default(),
            keeps_text: Cell::new(false),
            last_pass: Cell::default(),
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
    mentions_le_or_quantile(series) != (false, false)
}

#[cfg(test)]
mod tests;
