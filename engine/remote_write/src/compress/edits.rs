//! Precomputes, for each series of a block, the edits that turn the previous series' labels into
//! its own.
//!
//! Consecutive series mostly share their labels, and which bytes they share depends only on the
//! block. So the LZ77 matches are found once, stored in about 10 bytes per series, and passed to
//! the compressor, which then needs no match search (see `construct`).
//!
//! **Format**: each series (an *entry* of the block) has a `u32` header, followed by one `u32` word
//! per operation. The header holds the word count, the series' list of *holes* (placeholders for
//! target labels) and how the series is written (`Form`). An operation is a match against the
//! previous series, covering constant bytes and whole target labels, then a literal that replaces
//! some of that series' bytes. A long literal (a *text*) is interned, and its number follows in an
//! extra word, so that it can be written as a match with its last occurrence. The first series, and
//! any series whose placeholders differ from those of the previous one, is written *whole*: without
//! matches against the previous series.
//!
//! **Invariant**: applying a block's `Edits` series by series reproduces its label bytes (tests in
//! `tests/construct.rs`). Every match is at least `COPY_LEN_MIN` bytes long.

use super::diff::{Edit, diff, merge_near};
use crate::encode::TargetLabels;
use ahash::AHashMap;
use ringscrape_wal::definition::{Block, BlockLabels, Hole, Id, next_id};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// Literals at least this long are interned, so that a repeat can be written as a match with the
/// last occurrence.
const TEXT_LEN_MIN: usize = 8;
/// The maximum size of one series' labels. No edits are computed for a block that has longer ones.
const ENTRY_BYTES_MAX: usize = 1 << 16;
/// The maximum number of distinct lists of target labels that the series of one block may use.
const HOLE_LISTS_MAX: usize = 128;
/// To allow seeking, the offset of a series' edits is stored once per this many series.
const ENTRIES_PER_MARK: usize = 64;

/// Error for a block whose edits cannot be encoded: its labels are too long, or its series use too
/// many distinct lists of target labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unfit;

/// How the labels of a series are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// The labels are written as edits of the labels of the nearest earlier series that is not
    /// dropped.
    Edited,
    /// The labels are written in full, without matches against the previous series. Each operation
    /// writes its target labels, then its literal.
    Whole,
    /// Nothing is written: the series has no labels and is not sent.
    Dropped,
}

/// The 32-bit header that precedes the edits of one series.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head(u32);

impl Head {
    #[inline]
    fn new(form: Form, holes: u32, words: usize) -> Result<Self, Unfit> {
        let words = u16::try_from(words).map_err(|_| Unfit)?;
        Ok(Self((form as u32) << 24 | holes << 16 | u32::from(words)))
    }

    /// The number of 32-bit words that follow this header and belong to the same series.
    #[inline]
    pub(crate) fn words(self) -> usize {
        (self.0 & 0xffff) as usize
    }

    /// Identifies the list of target labels that are inserted into this series, as an index into
    /// the block's table of such lists (`HoleLists`).
    #[inline]
    pub(crate) fn holes(self) -> usize {
        (self.0 >> 16 & 0xff) as usize
    }

    #[inline]
    pub(crate) fn form(self) -> Form {
        match self.0 >> 24 {
            0 => Form::Edited,
            1 => Form::Whole,
            _ => Form::Dropped,
        }
    }
}

/// One edit, packed into 32 bits. It copies `copied` constant bytes and the target labels in list
/// number `holes` from the previous series, then writes a literal of `own` bytes in place of the
/// next `replaced` bytes of that series.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Operation(u32);

impl Operation {
    const TEXT: u32 = 1 << 31;

    #[inline]
    pub(crate) fn copied(self) -> usize {
        (self.0 & 0xff) as usize
    }

    #[inline]
    pub(crate) fn own(self) -> usize {
        (self.0 >> 8 & 0xff) as usize
    }

    #[inline]
    pub(crate) fn replaced(self) -> usize {
        (self.0 >> 16 & 0xff) as usize
    }

    #[inline]
    pub(crate) fn holes(self) -> usize {
        (self.0 >> 24 & 0x7f) as usize
    }

    /// Whether the operation's literal is interned. If so, the next 32-bit word holds the literal's
    /// number.
    #[inline]
    pub(crate) fn has_text(self) -> bool {
        self.0 & Self::TEXT != 0
    }
}

/// A cursor over the encoded edits of consecutive series.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Words<'a>(pub(crate) &'a [u32]);

impl<'a> Words<'a> {
    /// Returns the header and operations of the next series, or `None` at the end.
    #[inline]
    pub(crate) fn next_entry(&mut self) -> Option<(Head, Words<'a>)> {
        let (head, rest) = self.0.split_first()?;
        let head = Head(*head);
        let (own, rest) = rest.split_at_checked(head.words())?;
        self.0 = rest;
        Some((head, Words(own)))
    }

    /// Returns the series' next operation, with its literal's number if that is interned.
    #[inline]
    pub(crate) fn next_operation(&mut self) -> Option<(Operation, Option<u32>)> {
        let (operation, mut rest) = self.0.split_first()?;
        let operation = Operation(*operation);
        let mut text = None;
        if operation.has_text() {
            let (number, after) = rest.split_first()?;
            (text, rest) = (Some(*number), after);
        }
        self.0 = rest;
        Some((operation, text))
    }
}

/// Interned lists of the target labels (by index) that are inserted into series. List 0 is empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct HoleLists(Vec<Box<[u16]>>);

impl HoleLists {
    fn number(&mut self, labels: &[u16]) -> Result<u32, Unfit> {
        if self.0.is_empty() {
            self.0.push(Box::default());
        }
        if let Some(number) = self.0.iter().position(|have| **have == *labels) {
            return Ok(number as u32);
        }
        if self.0.len() == HOLE_LISTS_MAX {
            return Err(Unfit);
        }
        self.0.push(labels.into());
        Ok(self.0.len() as u32 - 1)
    }

    /// Computes, for each list of target labels, the total encoded length of those labels in
    /// `target`. Returns false if the target lacks one of them.
    pub(crate) fn lens(&self, target: &TargetLabels, lens: &mut Vec<usize>) -> bool {
        lens.clear();
        for labels in &self.0 {
            let mut sum = 0;
            for label in labels {
                let len = target.range(*label).len();
                if len == 0 {
                    return false;
                }
                sum += len;
            }
            lens.push(sum);
        }
        true
    }

    pub(crate) fn get(&self, number: usize) -> &[u16] {
        self.0.get(number).map_or(&[], |labels| labels)
    }

    fn clear(&mut self) {
        self.0.truncate(1);
    }
}

/// For each series of one block, the edits that turn the previous series' labels into its own.
#[derive(Debug)]
pub struct Edits {
    /// An ID that is unique in this process.
    pub(crate) id: Id,
    words: Box<[u32]>,
    /// A seek index: for every `ENTRIES_PER_MARK`th series, the index in `words` at which its edits
    /// start.
    marks: Box<[u32]>,
    pub(crate) hole_lists: HoleLists,
    /// The number of long literals that were interned so that their repeats can be written as
    /// matches.
    pub(crate) texts: u32,
}

impl Edits {
    /// Computes the edits of `block`, reusing the buffers of `builder`.
    ///
    /// # Errors
    /// `Unfit` if the labels are too long or the series use too many distinct lists of target
    /// labels; real exporters cause neither.
    pub fn new(block: &Block, builder: &mut EditsBuilder) -> Result<Self, Unfit> {
        builder.entries(&block.labels.get(), 0..block.labels.count())?;
        Ok(Self {
            id: next_id(),
            words: builder.words.as_slice().into(),
            marks: builder.marks.as_slice().into(),
            hole_lists: builder.hole_lists.clone(),
            texts: builder.texts,
        })
    }

    /// Returns a cursor over the edits, starting at series `index`.
    pub(crate) fn from(&self, index: u32) -> Words<'_> {
        let index = index as usize;
        let mark = self.marks.get(index / ENTRIES_PER_MARK).copied();
        let mut rest = Words(&self.words[mark.map_or(self.words.len(), |mark| mark as usize)..]);
        for _ in 0..index % ENTRIES_PER_MARK {
            rest.next_entry();
        }
        rest
    }

    /// Approximate bytes of memory.
    pub fn cost(&self) -> usize {
        size_of::<Self>() + (self.words.len() + self.marks.len()) * 4 + 64
    }
}

/// Computes the edits that turn one series' labels into the next one's, reusing its buffers between
/// calls.
#[derive(Debug, Default)]
pub struct EditsBuilder {
    words: Vec<u32>,
    marks: Vec<u32>,
    pub(crate) hole_lists: HoleLists,
    pub(crate) texts: u32,
    /// Interned literals by hash: (offset in the block's bytes, length, number).
    known: AHashMap<u64, (u32, u32, u32)>,
    edits: Vec<Edit>,
    holes: Vec<u16>,
}

impl EditsBuilder {
    /// Computes the edits of a range of series; `Self::all` returns them. The first series is
    /// written without matches against an earlier one.
    pub(crate) fn entries(
        &mut self,
        block: &BlockLabels,
        entries: Range<u32>,
    ) -> Result<(), Unfit> {
        self.start();
        let mut before = None;
        for (index, place) in entries.zip(0_usize..) {
            if place.is_multiple_of(ENTRIES_PER_MARK) {
                self.marks.push(self.words.len() as u32);
            }
            self.entry(before.map(|before| (block, before)), (block, index), true)?;
            let (bytes, holes) = block.entry(index);
            if !bytes.is_empty() || !holes.is_empty() {
                before = Some(index);
            }
        }
        Ok(())
    }

    /// Computes the edits that turn the series `before` into the series `entry`; `Self::all`
    /// returns them. Returns `None` if the two use different target labels or are too long.
    pub(crate) fn between(
        &mut self,
        before: (&BlockLabels, u32),
        entry: (&BlockLabels, u32),
    ) -> Option<Head> {
        self.start();
        self.entry(Some(before), entry, false).ok()?;
        let head = self.all().next_entry()?.0;
        (head.form() == Form::Edited).then_some(head)
    }

    /// The most recently computed edits.
    pub(crate) fn all(&self) -> Words<'_> {
        Words(&self.words)
    }

    fn start(&mut self) {
        self.words.clear();
        self.marks.clear();
        self.hole_lists.clear();
        self.known.clear();
        self.texts = 0;
    }

    fn entry(
        &mut self,
        before: Option<(&BlockLabels, u32)>,
        (block, index): (&BlockLabels, u32),
        with_texts: bool,
    ) -> Result<(), Unfit> {
        let (bytes, holes) = block.entry(index);
        let head_at = self.words.len();
        self.words.push(0);
        self.holes.clear();
        self.holes
            .extend(holes.iter().map(|hole| hole.target_label));
        let all_holes = self.hole_lists.number(&self.holes)?;
        self.holes.clear();
        if bytes.len() > ENTRY_BYTES_MAX || block.bytes.len() < bytes.end {
            return Err(Unfit);
        }
        let like = before.filter(|(before, at)| {
            let (bytes_before, holes_before) = before.entry(*at);
            bytes_before.len() <= ENTRY_BYTES_MAX
                && holes_before.len() == holes.len()
                && holes_before
                    .iter()
                    .zip(holes)
                    .all(|(a, b)| a.target_label == b.target_label)
        });
        let form = match like {
            _ if bytes.is_empty() && holes.is_empty() => Form::Dropped,
            Some(before) => {
                self.edited(before, (block, index), with_texts)?;
                Form::Edited
            }
            None => {
                self.whole(block, bytes, holes, with_texts)?;
                Form::Whole
            }
        };
        let words = self.words.len() - head_at - 1;
        self.words[head_at] = Head::new(form, all_holes, words)?.0;
        Ok(())
    }

    fn whole(
        &mut self,
        block: &BlockLabels,
        bytes: Range<usize>,
        holes: &[Hole],
        with_texts: bool,
    ) -> Result<(), Unfit> {
        for (segment, hole) in segments(bytes, holes) {
            if !segment.is_empty() {
                self.put(block, 0, segment.start, segment.end, 0, with_texts)?;
            }
            self.holes.extend(hole);
        }
        if !self.holes.is_empty() {
            self.put(block, 0, 0, 0, 0, false)?;
        }
        Ok(())
    }

    fn edited(
        &mut self,
        (before, at): (&BlockLabels, u32),
        (block, index): (&BlockLabels, u32),
        with_texts: bool,
    ) -> Result<(), Unfit> {
        let (bytes_before, holes_before) = before.entry(at);
        let (bytes, holes) = block.entry(index);
        let mut copied_from = bytes.start;
        let segments_before = segments(bytes_before, holes_before);
        for ((segment, hole), (old, _)) in segments(bytes.clone(), holes).zip(segments_before) {
            self.edits.clear();
            let old = before.bytes.get(old).ok_or(Unfit)?;
            diff(
                old,
                &block.bytes[segment.clone()],
                segment.start,
                &mut self.edits,
            );
            let first = (segment.start == bytes.start).then_some(bytes.start);
            let last = hole.is_none().then_some(bytes.end);
            merge_near(&mut self.edits, first, last);
            for position in 0..self.edits.len() {
                let Edit {
                    start,
                    end,
                    replaced,
                } = self.edits[position];
                let copied = start - copied_from;
                self.put(block, copied, start, end, replaced, with_texts)?;
                copied_from = end;
            }
            self.holes.extend(hole);
        }
        let copied = bytes.end - copied_from;
        if copied > 0 || !self.holes.is_empty() {
            self.put(block, copied, 0, 0, 0, false)?;
        }
        Ok(())
    }

    /// Appends the operations for one match followed by one literal. The match also covers the
    /// target labels collected so far in `self.holes`.
    fn put(
        &mut self,
        block: &BlockLabels,
        mut copied: usize,
        mut start: usize,
        end: usize,
        mut replaced: usize,
        with_texts: bool,
    ) -> Result<(), Unfit> {
        let mut holes = self.hole_lists.number(&self.holes)?;
        self.holes.clear();
        while copied > 255 {
            self.words.push(255 | holes << 24);
            (copied, holes) = (copied - 255, 0);
        }
        loop {
            let own = (end - start).min(255);
            let gone = replaced.min(255);
            let word = copied as u32 | (own as u32) << 8 | (gone as u32) << 16 | holes << 24;
            if with_texts && own >= TEXT_LEN_MIN {
                let text = self.text(block, start, own);
                self.words.extend([word | Operation::TEXT, text]);
            } else {
                self.words.push(word);
            }
            start += own;
            replaced -= gone;
            (copied, holes) = (0, 0);
            if start == end && replaced == 0 {
                return Ok(());
            }
        }
    }

    /// Interns the literal at `start..start + len` and returns its number.
    fn text(&mut self, block: &BlockLabels, start: usize, len: usize) -> u32 {
        let bytes = &block.bytes[start..start + len];
        let hash = xxh3_64(bytes);
        if let Some((at, have, number)) = self.known.get(&hash) {
            let at = *at as usize;
            if block.bytes[at..at + *have as usize] == *bytes {
                return *number;
            }
        }
        let number = self.texts;
        self.texts += 1;
        self.known.insert(hash, (start as u32, len as u32, number));
        number
    }
}

/// Splits a series' label bytes where target labels are to be inserted. Yields each byte range with
/// the index of the target label that follows it.
pub(crate) fn segments(
    bytes: Range<usize>,
    holes: &[Hole],
) -> impl Iterator<Item = (Range<usize>, Option<u16>)> {
    let mut at = bytes.start;
    let end = bytes.end;
    let cut = holes.iter().map(|hole| Some(*hole)).chain([None]);
    cut.map(move |hole| {
        let to = hole.map_or(end, |hole| (hole.offset as usize).clamp(at, end));
        let segment = at..to;
        at = to;
        (segment, hole.map(|hole| hole.target_label))
    })
}
