//! Finds the sample lines of a body that have the same labels after relabelling.
//!
//! If a series has several samples without a timestamp, only the first is kept. Samples with
//! explicit timestamps are all kept here, and their timestamps are checked later.
//!
//! Series are stored with placeholders for the target's labels. If all series use the same
//! placeholders, the result is valid for every target with the same label names and the same values
//! in the labels that rules read (the same `TargetShape`). Otherwise it is computed with this
//! target's label values filled in.

use super::derive::Derivation;
use super::derived_block::PlaceholderPattern;
use super::line_set::LineSet;
use super::run::TextRun;
use super::series_hash::SeriesHasher;
use super::template::write_identity;
use ahash::RandomState;
use ringscrape_wal::definition as wal;
use std::collections::HashSet;

/// The bits per new line in the Bloom filter of new lines. About one old line in this many is a
/// false positive.
const FILTER_BITS_PER_LINE: usize = 64;

/// A sample line whose final labels equal those of an earlier line in the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RepeatedLine {
    /// The index of this line among the body's sample lines.
    pub(crate) line_index: u32,
    /// The index of the first sample line with these labels.
    pub(crate) first: u32,
    /// Whether the line is dropped as a duplicate. That is the case if it has no timestamp, and an
    /// earlier line of the same series either has no timestamp or has the same text.
    pub(crate) is_duplicate: bool,
    /// Whether the line has no timestamp and repeats the series text of an earlier line.
    pub(crate) is_exact_repeat: bool,
}

/// The sample lines of a body that have the same labels as another series after relabelling.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Collisions {
    /// The lines that repeat an earlier series, in body order.
    pub(crate) repeats: Box<[RepeatedLine]>,
    /// Sample lines that have the same labels as an automatic series such as `up`, as pairs of line
    /// index and the automatic series' index. Sorted, without duplicates.
    pub(crate) automatic: Box<[(u32, u32)]>,
    /// Whether this result is valid for all targets with the same `TargetShape`: the same label
    /// names, and the same values where rules read them.
    pub(crate) is_shared: bool,
}

impl Collisions {
    /// The sample lines in `from..to` that repeat an earlier series.
    pub(crate) fn within(&self, from: u32, to: u32) -> &[RepeatedLine] {
        let index = |line_index| {
            self.repeats
                .partition_point(|same| same.line_index < line_index)
        };
        &self.repeats[index(from)..index(to)]
    }

    /// How sample line `raw` repeats an earlier series, or `None` if it is the first line of its
    /// series.
    pub(crate) fn get(&self, line_index: u32) -> Option<&RepeatedLine> {
        let found = self
            .repeats
            .binary_search_by_key(&line_index, |same| same.line_index);
        found.ok().map(|index| &self.repeats[index])
    }
}

/// The lines of a body that are checked for equal labels after relabelling.
pub(super) struct CollisionInput<'a> {
    pub(super) derivation: &'a Derivation,
    pub(super) runs: &'a [TextRun],
    /// The sample lines with an explicit timestamp.
    pub(super) timestamped: &'a LineSet,
    pub(super) target: &'a wal::Target,
    pub(super) hasher: &'a RandomState,
}

/// A sample line that may have the same labels as another.
#[derive(Clone, Copy)]
struct CandidateLine<'a> {
    hash: u64,
    line_index: u32,
    run: &'a TextRun,
    entry: u32,
    kept: u32,
}

/// Whether the set of lines with equal labels is independent of the target's label values, so that
/// it can be shared by all targets that share `derivation`.
pub(super) fn is_shared(derivation: &Derivation, runs: &[TextRun]) -> bool {
    let mut pattern: Option<&[u16]> = None;
    for run in runs {
        let this = match &run.derived.pattern {
            PlaceholderPattern::Nothing => continue,
            PlaceholderPattern::Mixed(_) => return false,
            PlaceholderPattern::Same(this) => &this[..],
        };
        if **pattern.get_or_insert(this) != *this {
            return false;
        }
    }
    let like = runs
        .iter()
        .any(|run| !run.derived.automatic_name_indices.is_empty());
    !like || pattern.is_none_or(|holes| holes.iter().copied().eq(derivation.shape.holes()))
}

/// Finds the lines of a body that have equal labels after relabelling. `fresh` lists the ascending
/// ranges of the lines to check, if the others are known to differ from each other.
pub(super) fn find(subject: &CollisionInput<'_>, new_lines: Option<&[(u32, u32)]>) -> Collisions {
    let shared = is_shared(subject.derivation, subject.runs);
    let hasher = match shared {
        true => SeriesHasher::default(),
        false => SeriesHasher::new(subject.hasher, subject.target),
    };
    let repeated = new_lines.map(|new_lines| repeated_hashes(subject.runs, new_lines, &hasher));
    let mut members = candidate_lines(subject.runs, repeated.as_deref(), &hasher);
    retain_repeated(&mut members);
    let same = group(subject, shared, members);
    let mut automatic = automatic(subject);
    automatic.retain(|&(line_index, _)| {
        let found = same.binary_search_by_key(&line_index, |same| same.line_index);
        !found.is_ok_and(|index| same[index].is_duplicate)
    });
    Collisions {
        repeats: same.into(),
        automatic: automatic.into(),
        is_shared: shared,
    }
}

/// The lines whose label hash is in the sorted list `only`, or all lines if it is `None`.
fn candidate_lines<'a>(
    runs: &'a [TextRun],
    only: Option<&[u32]>,
    hasher: &SeriesHasher,
) -> Vec<CandidateLine<'a>> {
    let mut candidate_lines = Vec::new();
    if only != Some(&[]) {
        for_each_kept(runs, |line_index, run, entry, kept| {
            let id = hasher.hash(&run.derived, kept);
            if only.is_none_or(|only| only.binary_search(&id).is_ok()) {
                candidate_lines.push(CandidateLine {
                    hash: id.into(),
                    line_index,
                    run,
                    entry,
                    kept,
                });
            }
        });
    }
    candidate_lines
}

/// The sorted hashes of labels that a line in `fresh` has in common with any other line. The ranges
/// in `fresh` ascend.
fn repeated_hashes(runs: &[TextRun], new_lines: &[(u32, u32)], hasher: &SeriesHasher) -> Vec<u32> {
    let count = new_lines
        .iter()
        .map(|(from, to)| (to - from) as usize)
        .sum();
    let mut hashes = Vec::with_capacity(count);
    let mut buffer = Vec::new();
    let mut new_lines = new_lines.iter().peekable();
    let mut start = 0;
    for run in runs {
        let end = start + (run.to - run.from);
        while let Some(&&(from, to)) = new_lines.peek().filter(|(from, _)| *from < end) {
            let [from, to] =
                [from.max(start), to.min(end)].map(|line_index| run.from + (line_index - start));
            hashes.extend_from_slice(hasher.of_lines(&run.derived, from, to, &mut buffer));
            if new_lines.next_if(|(_, to)| *to <= end).is_none() {
                break;
            }
        }
        start = end;
    }
    if hashes.is_empty() {
        return hashes;
    }
    let words = (count * FILTER_BITS_PER_LINE / 64).next_power_of_two();
    let place = |id: u32| ((id as usize / 64) & (words - 1), 1_u64 << (id % 64));
    let mut filter = vec![0; words];
    for (word, bit) in hashes.iter().map(|id| place(*id)) {
        filter[word] |= bit;
    }
    // The lines in `fresh`, and the others that pass the filter.
    let mut passed = Vec::with_capacity(2 * hashes.len());
    for run in runs {
        for &id in hasher.of_lines(&run.derived, run.from, run.to, &mut buffer) {
            let (word, bit) = place(id);
            if filter[word] & bit != 0 {
                passed.push(id);
            }
        }
    }
    passed.sort_unstable();
    let equal = passed.windows(2).filter(|pair| pair[0] == pair[1]);
    let mut repeated: Vec<u32> = equal.map(|pair| pair[0]).collect();
    if !repeated.is_empty() {
        // In a large body, some old lines have equal hashes by chance.
        hashes.sort_unstable();
        repeated.dedup();
        repeated.retain(|id| hashes.binary_search(id).is_ok());
    }
    repeated
}

/// Keeps the lines whose hash occurs more than once, plus a few false positives.
fn retain_repeated(candidate_lines: &mut Vec<CandidateLine<'_>>) {
    let slots = (candidate_lines.len() * 8).next_power_of_two().max(64);
    let place = |member: &CandidateLine<'_>| (member.hash >> 3) as usize & (slots - 1);
    // Two bit sets indexed by hash: seen once, and seen again.
    let mut once = vec![0u64; slots / 64];
    let mut again = vec![0u64; slots / 64];
    let mut repeated = false;
    for member in &*candidate_lines {
        let word = place(member) / 64;
        let bit = 1 << (place(member) % 64);
        repeated |= once[word] & bit != 0;
        again[word] |= once[word] & bit;
        once[word] |= bit;
    }
    match repeated {
        false => candidate_lines.clear(),
        true => candidate_lines
            .retain(|member| again[place(member) / 64] >> (place(member) % 64) & 1 == 1),
    }
}

fn group(
    subject: &CollisionInput<'_>,
    shared: bool,
    mut candidate_lines: Vec<CandidateLine<'_>>,
) -> Vec<RepeatedLine> {
    candidate_lines.sort_unstable_by_key(|member| (member.hash, member.line_index));
    let mut same = Vec::new();
    let target = (!shared).then_some(subject.target);
    let identity = |member: &CandidateLine<'_>| {
        let mut bytes = Vec::new();
        let (block, index) = member.run.derived.series(member.kept);
        write_identity(block, index, target, &mut bytes);
        bytes
    };
    for equal in candidate_lines.chunk_by(|a, b| a.hash == b.hash) {
        if equal.len() == 1 {
            continue;
        }
        let mut rest: Vec<&CandidateLine<'_>> = equal.iter().collect();
        while rest.len() > 1 {
            let first = identity(rest[0]);
            let (group, others): (Vec<_>, Vec<_>) = rest
                .into_iter()
                .partition(|member| identity(member) == first);
            mark_duplicates(subject, &group, &mut same);
            rest = others;
        }
    }
    same.sort_unstable_by_key(|same| same.line_index);
    same
}

/// Decides which lines of one series are duplicates. `group` is in body order.
fn mark_duplicates(
    subject: &CollisionInput<'_>,
    group: &[&CandidateLine<'_>],
    same: &mut Vec<RepeatedLine>,
) {
    let mut texts = HashSet::new();
    let mut plain_before = false;
    for member in group {
        let plain = !subject.timestamped.contains(member.line_index);
        let mut text = Vec::new();
        let text = member.run.block.series(member.entry, &mut text).to_vec();
        let repeated = !texts.insert(text);
        if member.line_index != group[0].line_index {
            same.push(RepeatedLine {
                line_index: member.line_index,
                first: group[0].line_index,
                is_duplicate: plain && (plain_before || repeated),
                is_exact_repeat: plain && repeated,
            });
        }
        plain_before |= plain && !repeated;
    }
}

/// Finds the lines that have the same labels as an automatic series.
fn automatic(subject: &CollisionInput<'_>) -> Vec<(u32, u32)> {
    let mut found = Vec::new();
    let mut want: Vec<Vec<u8>> = Vec::new();
    if subject
        .runs
        .iter()
        .all(|run| run.derived.automatic_name_indices.is_empty())
    {
        return found;
    }
    for_each_kept(subject.runs, |line_index, run, _, kept| {
        let like = run
            .derived
            .automatic_name_indices
            .binary_search(&kept)
            .is_ok();
        if like {
            let block = &subject.derivation.automatic;
            if want.is_empty() {
                want.extend((0..block.labels.count()).map(|index| {
                    let mut bytes = Vec::new();
                    write_identity(block, index, Some(subject.target), &mut bytes);
                    bytes
                }));
            }
            let mut have = Vec::new();
            let (block, index) = run.derived.series(kept);
            write_identity(block, index, Some(subject.target), &mut have);
            let place = want.iter().position(|bytes| *bytes == have);
            found.extend(place.map(|place| (line_index, place as u32)));
        }
    });
    found
}

fn for_each_kept<'a>(runs: &'a [TextRun], mut visit: impl FnMut(u32, &'a TextRun, u32, u32)) {
    let mut line_index = 0;
    for run in runs {
        for entry in run.from..run.to {
            if let Some(kept) = run.derived.kept_index(entry) {
                visit(line_index, run, entry, kept);
            }
            line_index += 1;
        }
    }
}
