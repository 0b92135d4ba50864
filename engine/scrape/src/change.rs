//! Compares the lines of a target's previous and current body (their `Layout`s) to find the series
//! that occur in both.

use crate::matcher::template::write_identity;
use crate::matcher::{Derivation, Layout, LineSource, Segment};
use ahash::RandomState;
use ringscrape_wal::definition::{Block, Target};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;

/// The difference between the lines of a target's previous body and those of its current body, each
/// stored as a `Layout`.
pub(super) struct LayoutDiff<'a> {
    pub(super) old: Option<&'a Layout>,
    pub(super) new: &'a Layout,
    /// For each range of sample lines in `new`, whether it was matched in `old` or is new.
    pub(super) segments: &'a [Segment],
    pub(super) target: &'a Target,
    pub(super) hasher: &'a RandomState,
    /// Whether the scrape rules changed between the two bodies, in which case equal text may give
    /// different series.
    pub(super) have_rules_changed: bool,
    /// Whether series must be compared by their labels after relabelling, because comparing the
    /// text of their lines does not tell whether they are the same.
    pub(super) compares_labels: bool,
    /// The ranges of lines that also occur in the previous body (`RunSource::Old`), sorted by their
    /// position in that body.
    matched_segments: Vec<Segment>,
    /// The old sample lines that were not matched by text, keyed by the hash of their labels.
    index: OnceCell<HashMap<u64, Vec<u32>, RandomState>>,
}

impl<'a> LayoutDiff<'a> {
    pub(super) fn new(
        old: Option<&'a Layout>,
        new: &'a Layout,
        segments: &'a [Segment],
        target: &'a Target,
        hasher: &'a RandomState,
    ) -> Self {
        let relabelled = old.is_some_and(|old| old.derivation.id != new.derivation.id);
        let collides = |layout: &Layout| !layout.collisions.repeats.is_empty();
        let compares_labels = relabelled || collides(new) || old.is_some_and(collides);
        let mut matched_segments: Vec<Segment> = segments.to_vec();
        matched_segments.retain(|segment| matches!(segment.source, LineSource::Old(_)));
        matched_segments.sort_unstable_by_key(|segment| match segment.source {
            LineSource::Old(from) | LineSource::New(from) => from,
        });
        Self {
            old,
            new,
            segments,
            target,
            hasher,
            have_rules_changed: relabelled,
            compares_labels,
            matched_segments,
            index: OnceCell::new(),
        }
    }

    /// The index of the old sample line that has the same text as line `raw` of the new layout.
    pub(super) fn old_index_of(&self, line_index: u32) -> Option<u32> {
        let next = self
            .segments
            .partition_point(|segment| segment.at + segment.len <= line_index);
        match self.segments.get(next)?.source {
            LineSource::Old(from) => Some(from + (line_index - self.segments[next].at)),
            LineSource::New(_) => None,
        }
    }

    /// The index of the new sample line that has the same text as line `raw` of the old layout.
    pub(super) fn new_index_of(&self, line_index: u32) -> Option<u32> {
        let next = self
            .matched_segments
            .partition_point(|segment| old_range(segment).1 <= line_index);
        let segment = self.matched_segments.get(next)?;
        let (from, _) = old_range(segment);
        (from <= line_index).then(|| segment.at + (line_index - from))
    }

    /// The ranges of old sample lines whose text is missing from the new layout, in ascending
    /// order.
    pub(super) fn removed_ranges(&self) -> Vec<(u32, u32)> {
        let len = self.old.map_or(0, Layout::len);
        let mut removed = Vec::new();
        let mut at = 0;
        for segment in &self.matched_segments {
            let (from, to) = old_range(segment);
            if from > at {
                removed.push((at, from));
            }
            at = to;
        }
        if len > at {
            removed.push((at, len));
        }
        removed
    }

    /// The ranges of new sample lines whose text is missing from the old layout, in ascending
    /// order.
    pub(super) fn new_ranges(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        self.segments.iter().filter_map(|segment| {
            let new = matches!(segment.source, LineSource::New(_));
            new.then_some((segment.at, segment.at + segment.len))
        })
    }

    /// The series that are in both bodies but whose lines were not matched by text. Each is a pair
    /// of its first old and its first new line index.
    pub(super) fn found_by_labels(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let unclear = match self.compares_labels {
            true => vec![(0, self.new.len())],
            false => self.new_ranges().collect(),
        };
        let lines = unclear.into_iter().flat_map(|(from, to)| from..to);
        lines.filter_map(|line_index| {
            Some((
                self.old_series(line_index)?,
                self.new.first_line_of_series(line_index),
            ))
        })
    }

    /// Whether both bodies have the same lines in the same places.
    pub(super) fn is_empty(&self) -> bool {
        let whole = Segment {
            at: 0,
            len: self.new.len(),
            source: LineSource::Old(0),
        };
        self.old.is_some_and(|old| old.id() == self.new.id()) && *self.segments == [whole]
    }

    /// The index of the first old sample line that has the same series as line `raw` of the new
    /// layout, if any.
    pub(super) fn old_series(&self, line_index: u32) -> Option<u32> {
        let old = self.old?;
        if !self.compares_labels
            && let Some(text) = self.old_index_of(line_index)
        {
            return old.kept(text).map(|_| text);
        }
        let (block, kept) = self.new.kept(line_index)?;
        let mut identity = Vec::new();
        write_identity(block, kept, Some(self.target), &mut identity);
        let found = self.index().get(&self.hasher.hash_one(&identity[..]))?;
        found.iter().copied().find(|&line_index| {
            old.kept(line_index).is_some_and(|(block, kept)| {
                let mut other = Vec::new();
                write_identity(block, kept, Some(self.target), &mut other);
                other == identity
            })
        })
    }

    /// Converts the keys of a per-series map from line indices in the previous body to line indices
    /// in the current one. Each key is the index of a series' first sample line.
    pub(super) fn reindex<T: Copy>(&self, known: &HashMap<u32, T>) -> HashMap<u32, T> {
        let mut carried = HashMap::new();
        if known.is_empty() {
            return carried;
        }
        if !self.compares_labels {
            for (&old, &value) in known {
                if let Some(line_index) = self.new_index_of(old) {
                    carried.insert(self.new.first_line_of_series(line_index), value);
                }
            }
        }
        carried.extend(
            self.found_by_labels()
                .filter_map(|(old, new)| Some((new, *known.get(&old)?))),
        );
        carried
    }

    /// Hashes the labels of the series at index `kept` in `block`, with the target's labels filled
    /// in.
    pub(super) fn series_hash(&self, block: &Block, kept: u32, bytes: &mut Vec<u8>) -> u64 {
        bytes.clear();
        write_identity(block, kept, Some(self.target), bytes);
        self.hasher.hash_one(&bytes[..])
    }

    fn index(&self) -> &HashMap<u64, Vec<u32>, RandomState> {
        self.index.get_or_init(|| {
            let mut index: HashMap<u64, Vec<u32>, RandomState> = HashMap::default();
            let Some(old) = self.old else {
                return index;
            };
            let ranges = match self.compares_labels {
                true => vec![(0, old.len())],
                false => self.removed_ranges(),
            };
            let mut bytes = Vec::new();
            for (from, to) in ranges {
                for line_index in from..to {
                    if let Some((block, kept)) = old.kept(line_index) {
                        let hash = self.series_hash(block, kept, &mut bytes);
                        let entries = index.entry(hash).or_default();
                        // Lookups only need the first line of each series.
                        let first = old.first_line_of_series(line_index) == line_index;
                        if first {
                            entries.push(line_index);
                        }
                    }
                }
            }
            index
        })
    }
}

/// The start and end of the range of lines that `segment` covers in the old layout.
fn old_range(segment: &Segment) -> (u32, u32) {
    match segment.source {
        LineSource::Old(from) | LineSource::New(from) => (from, from + segment.len),
    }
}

/// The sample lines of a layout that are tracked, meaning that their series get a staleness marker
/// when they disappear.
pub(super) struct TrackedLines<'a> {
    pub(super) layout: &'a Layout,
    /// Sample lines at or after this index are not tracked for staleness.
    pub(super) to: u32,
    /// The indices of further sample lines that are not tracked, in ascending order.
    pub(super) except: &'a [u32],
    /// Whether lines with an explicit timestamp are tracked for staleness too.
    pub(super) includes_timestamped: bool,
}

impl TrackedLines<'_> {
    /// Whether sample line `raw` is tracked for staleness.
    pub(super) fn contains(&self, line_index: u32) -> bool {
        line_index < self.to
            && self.except.binary_search(&line_index).is_err()
            && (self.includes_timestamped || !self.layout.has_timestamp(line_index))
            && !self.layout.is_duplicate(line_index)
            && self.layout.kept(line_index).is_some()
    }

    /// The lines among `from..to` that are not tracked, in ascending order. Those that relabelling
    /// dropped may be left out.
    #[inline]
    pub(super) fn untracked(&self, from: u32, to: u32) -> Vec<u32> {
        let only_duplicates = to <= self.to
            && self.except.is_empty()
            && (self.includes_timestamped || self.layout.timestamped.is_empty());
        if !only_duplicates {
            return (from..to)
                .filter(|line_index| !self.contains(*line_index))
                .collect();
        }
        if self.layout.collisions.repeats.is_empty() {
            return Vec::new();
        }
        let same = self.layout.collisions.within(from, to).iter();
        let duplicates = same.filter(|same| same.is_duplicate);
        duplicates.map(|same| same.line_index).collect()
    }

    /// If sample line `raw` is tracked for staleness, returns the block of series (as stored in the
    /// WAL) that holds the line's series, and the series' index in that block.
    pub(super) fn series(&self, line_index: u32) -> Option<(&Arc<Block>, u32)> {
        self.contains(line_index)
            .then(|| self.layout.kept(line_index))
            .flatten()
    }
}

/// Returns the ascending ranges of lines that may repeat another line's series: new lines, and
/// lines that were repeats in the previous body. `None` means that all lines must be checked.
pub(super) fn possibly_repeated_ranges(
    old: Option<&Layout>,
    derivation: &Derivation,
    segments: &[Segment],
) -> Option<Vec<(u32, u32)>> {
    let old = old.filter(|old| old.derivation.id == derivation.id)?;
    let mut ranges = Vec::new();
    for segment in segments {
        let LineSource::Old(from) = segment.source else {
            ranges.push((segment.at, segment.at + segment.len));
            continue;
        };
        let same = old.collisions.within(from, from + segment.len).iter();
        let lines = same.map(|same| segment.at + (same.line_index - from));
        ranges.extend(lines.map(|line_index| (line_index, line_index + 1)));
    }
    Some(ranges)
}
