//! Tracks where long, interned pieces of series labels and the target's labels occur in the request
//! being built, so that repeats can be written as LZ77 matches.

use super::diff::{COPY_LEN_MIN, common_prefix, common_suffix};
use super::edits::Words;
use super::sink::Sink;
use crate::encode::TargetLabels;
use ahash::AHashMap;
use ringscrape_wal::definition::Id;

/// One more than the offset at which a literal or target label last occurred in the uncompressed
/// request, or 0 if it has not been written.
type Place = u32;

/// A target's encoded labels, and where each was last written in the request.
#[derive(Debug, Default)]
struct Filled {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    places: Vec<Place>,
}

impl Filled {
    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.places.clear();
    }

    /// Returns the bytes of label number `label` and its offset in the request, if it was written.
    fn get(&self, label: usize) -> Option<(&[u8], usize)> {
        let place = *self.places.get(label).filter(|place| **place > 0)?;
        let start = if label == 0 { 0 } else { self.ends[label - 1] };
        let bytes = &self.bytes[start as usize..self.ends[label] as usize];
        Some((bytes, place as usize - 1))
    }
}

/// The offsets at which interned literals ("texts") and target labels occur in the open request.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// For each block's label differences (`Edits`), by ID: the index in `texts` at which the
    /// offsets of its interned literals begin.
    tables: AHashMap<Id, u32>,
    texts: Vec<Place>,
    target: Filled,
    target_before: Filled,
}

impl Places {
    /// Forgets all offsets, for a new request.
    pub(super) fn clear(&mut self) {
        self.tables.clear();
        self.texts.clear();
        self.target.clear();
        self.target_before.clear();
    }

    /// Switches to the labels of the next scrape's target, keeping the previous ones to match
    /// against.
    pub(super) fn begin_scrape(&mut self, labels: &TargetLabels) {
        std::mem::swap(&mut self.target, &mut self.target_before);
        let target = &mut self.target;
        target.clear();
        target.bytes.extend_from_slice(&labels.bytes);
        target.ends.extend_from_slice(&labels.ends);
        target.places.resize(labels.ends.len(), 0);
    }

    /// Returns the index of the first of `count` slots that hold the offsets of the interned
    /// literals of the cached `Edits` with this `id`. Allocates the slots on first use.
    pub(super) fn kept_texts(&mut self, id: Id, count: u32) -> usize {
        let texts = &mut self.texts;
        let first = self.tables.entry(id).or_insert_with(|| {
            let first = texts.len() as u32;
            texts.resize(texts.len() + count as usize, 0);
            first
        });
        *first as usize
    }

    /// Allocates `count` slots for the offsets of the interned literals of edits that are not
    /// cached, and returns the index of the first. `end_texts` frees them.
    pub(super) fn passing_texts(&mut self, count: u32) -> usize {
        let first = self.texts.len();
        self.texts.resize(first + count as usize, 0);
        first
    }

    pub(super) fn end_texts(&mut self, first: usize) {
        self.texts.truncate(first);
    }

    /// Writes the interned literal with index `text`, as a match with its last occurrence if the
    /// request has one, and records its new offset.
    #[inline]
    pub(super) fn write_text<S: Sink>(&mut self, sink: &mut S, text: usize, bytes: &[u8]) {
        let here = sink.len();
        let place = std::mem::replace(&mut self.texts[text], here as Place + 1) as usize;
        if place == 0 {
            sink.literal(bytes);
        } else {
            sink.copy(bytes.len(), here + 1 - place);
        }
    }

    /// Whether the first interned literal in `words`, the encoded edits of one series, already
    /// occurs in the request.
    pub(super) fn knows(&self, mut words: Words<'_>, texts: usize) -> bool {
        while let Some((_, text)) = words.next_operation() {
            if let Some(text) = text {
                return self.texts[texts + text as usize] != 0;
            }
        }
        false
    }

    /// Records the offsets of a series' interned literals, after its labels were written at offset
    /// `start` without `write_text`. `words` must be edits that spell out the labels in full
    /// (`Form::Whole`).
    pub(super) fn note(
        &mut self,
        mut words: Words<'_>,
        texts: usize,
        hole_lens: &[usize],
        start: usize,
    ) {
        let mut at = start;
        while let Some((operation, text)) = words.next_operation() {
            at += hole_lens[operation.holes()];
            if let Some(text) = text {
                self.texts[texts + text as usize] = at as Place + 1;
            }
            at += operation.own();
        }
    }

    /// Writes a target label as a match with its last occurrence if there is one, and otherwise as
    /// a diff against the previous target's label.
    pub(super) fn write_label<S: Sink>(&mut self, sink: &mut S, target: &TargetLabels, label: u16) {
        let bytes = &target.bytes[target.range(label)];
        let label = usize::from(label);
        let here = sink.len();
        if let Some((_, place)) = self.target.get(label) {
            sink.copy(bytes.len(), here - place);
        } else if let Some((before, place)) = self.target_before.get(label) {
            write_like(sink, bytes, before, here - place);
        } else {
            sink.literal(bytes);
        }
        if let Some(place) = self.target.places.get_mut(label) {
            *place = here as Place + 1;
        }
    }
}

/// Writes `bytes`, using matches for the prefix and suffix it shares with `before`, which starts
/// `distance` bytes earlier.
pub(super) fn write_like<S: Sink>(sink: &mut S, bytes: &[u8], before: &[u8], distance: usize) {
    let mut prefix = common_prefix(before, bytes);
    if prefix < COPY_LEN_MIN && sink.match_distance() != distance {
        prefix = 0;
    }
    let rest = &bytes[prefix..];
    let mut suffix = common_suffix(&before[prefix..], rest);
    if suffix < COPY_LEN_MIN {
        suffix = 0;
    }
    if prefix > 0 {
        sink.copy(prefix, distance);
    }
    sink.literal(&rest[..rest.len() - suffix]);
    if suffix > 0 {
        sink.copy(suffix, distance + bytes.len() - before.len());
    }
}
