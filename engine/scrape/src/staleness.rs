//! Finds the series that need a staleness marker, by comparing those tracked before and after a
//! scrape.
//!
//! Series are compared by their final labels, not by text. A changed HELP line, a moved line or a
//! changed rule does not by itself make a series stale.

use super::change::{LayoutDiff, TrackedLines};
use super::last_times::LastTimestamps;
use crate::matcher::template::write_identity;
use crate::matcher::{Layout, LineSource, SeriesHasher, push_run};
use ringscrape_wal::definition::{Block, Run, Target};
use std::collections::HashSet;
use std::sync::Arc;

/// A tracked series that may need a staleness marker.
struct Candidate<'a> {
    /// The index of the series' line in the old layout, or `None` if the series was restored from
    /// the WAL.
    line_index: Option<u32>,
    block: &'a Arc<Block>,
    kept: u32,
}

/// The series that a scrape marks stale.
#[derive(Debug, Default)]
pub(super) struct StaleSeries {
    pub(super) runs: Vec<Run>,
    pub(super) count: u32,
    /// For the stale series that have a line in the previous body, the indices of these lines, in
    /// ascending order.
    pub(super) line_indices: Vec<u32>,
}

impl StaleSeries {
    /// Sorts and merges the ranges of stale series (`runs`) if the WAL stores the series in a
    /// different order from the body.
    fn in_block_order(mut self, before: Option<&TrackedLines<'_>>) -> Self {
        if before.is_some_and(|before| before.layout.is_sorted_by_block()) {
            self.runs
                .sort_unstable_by_key(|run| (run.block.id, run.from));
            for run in std::mem::take(&mut self.runs) {
                push_run(&mut self.runs, &run.block, run.from, run.to);
            }
        }
        self
    }

    fn push(&mut self, candidate: &Candidate<'_>) {
        push_run(
            &mut self.runs,
            candidate.block,
            candidate.kept,
            candidate.kept + 1,
        );
        self.line_indices.extend(candidate.line_index);
        self.count += 1;
    }
}

/// Returns the series that were tracked for staleness before a scrape but not after it. `times`
/// holds the last explicit timestamp of each old series. A series is left out if its staleness
/// marker would not be newer than that timestamp, because the marker would be rejected.
pub(super) fn ended_series(
    change: &LayoutDiff<'_>,
    before: Option<&TrackedLines<'_>>,
    restored: &[Run],
    after: &TrackedLines<'_>,
    times: &LastTimestamps,
    timestamp_ms: i64,
) -> StaleSeries {
    let mut candidates = Vec::new();
    if let Some(before) = before {
        collect_disappeared(change, before, after, &mut candidates);
    }
    restored_candidates(restored, &mut candidates);
    if candidates.is_empty() {
        return StaleSeries::default();
    }
    let recheck_all = change.have_rules_changed || !restored.is_empty();
    let mut successors = successors(change, before, after, recheck_all);
    let old = change.old.filter(|_| !recheck_all);
    if let Some(old) = old {
        retain_equal_hashes(change, old, &candidates, &mut successors);
    }
    let are_distinct = |old: &Layout| old.collisions.repeats.is_empty() && !old.exposes_automatic();
    let ends = match successors.is_empty() && old.is_some_and(are_distinct) {
        true => vec![true; candidates.len()],
        false => compare_labels(change, &candidates, &successors),
    };
    let mut stale = StaleSeries::default();
    for (candidate, _) in candidates.iter().zip(&ends).filter(|(_, ends)| **ends) {
        let last_ms = candidate.line_index.and_then(|line_index| {
            let canonical = change.old.map(|old| old.first_line_of_series(line_index));
            canonical.and_then(|line_index| times.get(line_index))
        });
        if last_ms.is_none_or(|last_ms| last_ms < timestamp_ms) {
            stale.push(candidate);
        }
    }
    stale.in_block_order(before)
}

/// The tracked lines of the current body that may have the same labels as a series that seems to
/// have disappeared. If one does, that series gets no staleness marker.
fn successors(
    change: &LayoutDiff<'_>,
    before: Option<&TrackedLines<'_>>,
    after: &TrackedLines<'_>,
    recheck_all: bool,
) -> Vec<u32> {
    let before = before.filter(|_| !recheck_all);
    let mut lines = Vec::new();
    for segment in change.segments {
        match (segment.source, before) {
            (LineSource::Old(from), Some(before)) => {
                let untracked = before.untracked(from, from + segment.len);
                lines.extend(
                    untracked
                        .iter()
                        .map(|line_index| segment.at + (line_index - from)),
                );
            }
            _ => lines.extend(segment.at..segment.at + segment.len),
        }
    }
    let repeated = before.iter().flat_map(|old| &old.layout.collisions.repeats);
    let repeated = repeated.flat_map(|same| [same.first, same.line_index]);
    lines.extend(repeated.filter_map(|line_index| change.new_index_of(line_index)));
    lines.retain(|line_index| after.contains(*line_index));
    lines
}

/// Keeps the `successors` that have the hash of one of the `candidates`, which are lines of `old`.
/// Usually none is left, and no labels have to be read.
fn retain_equal_hashes(
    change: &LayoutDiff<'_>,
    old: &Layout,
    candidates: &[Candidate<'_>],
    successors: &mut Vec<u32>,
) {
    let hasher = SeriesHasher::new(change.hasher, change.target);
    let mut hashes = ahash::AHashSet::with_capacity(candidates.len());
    hashes.extend(
        candidates
            .iter()
            .map(|candidate| old.labels_hash(candidate.line_index?, &hasher)),
    );
    successors.retain(|line_index| hashes.contains(&change.new.labels_hash(*line_index, &hasher)));
}

/// For each candidate, whether it goes stale because neither a line in `successors` nor an
/// automatic series has its labels.
fn compare_labels(
    change: &LayoutDiff<'_>,
    candidates: &[Candidate<'_>],
    successors: &[u32],
) -> Vec<bool> {
    let mut bytes = Vec::new();
    let mut other = Vec::new();
    let mut by_hash: Vec<(u64, usize)> = Vec::with_capacity(candidates.len());
    for (number, candidate) in candidates.iter().enumerate() {
        let hash = change.series_hash(candidate.block, candidate.kept, &mut bytes);
        by_hash.push((hash, number));
    }
    by_hash.sort_unstable();
    let mut ends = vec![true; candidates.len()];
    // Mark each series stale only once. It can be a candidate twice: if it was both restored from
    // the WAL and seen in the previous body, or if it had several lines with different timestamps.
    for equal in by_hash.chunk_by(|a, b| a.0 == b.0) {
        for (place, &(_, number)) in equal.iter().enumerate().skip(1) {
            let candidate = &candidates[number];
            change.series_hash(candidate.block, candidate.kept, &mut bytes);
            ends[number] = !equal[..place].iter().any(|&(_, before)| {
                let candidate = &candidates[before];
                change.series_hash(candidate.block, candidate.kept, &mut other);
                other == bytes
            });
        }
    }
    let mut survives = |block: &Block, kept: u32| {
        let hash = change.series_hash(block, kept, &mut bytes);
        let first = by_hash.partition_point(|&(have, _)| have < hash);
        for &(_, number) in by_hash[first..]
            .iter()
            .take_while(|(have, _)| *have == hash)
        {
            let candidate = &candidates[number];
            change.series_hash(candidate.block, candidate.kept, &mut other);
            if other == bytes {
                ends[number] = false;
            }
        }
    };
    let automatic = &change.new.derivation.automatic;
    for index in 0..automatic.labels.count() {
        survives(automatic, index);
    }
    for (block, kept) in successors
        .iter()
        .filter_map(|&line_index| change.new.kept(line_index))
    {
        survives(block, kept);
    }
    ends
}

/// Marks all tracked series stale, except the automatic ones (`up`, `scrape_*`). A series is left
/// out if the marker would not be newer than its last explicit timestamp in `times`.
pub(super) fn end_all_series(
    before: Option<&TrackedLines<'_>>,
    restored: &[Run],
    automatic: &Block,
    target: &Target,
    times: &LastTimestamps,
    timestamp_ms: i64,
) -> StaleSeries {
    let mut stale = StaleSeries::default();
    let mut seen = HashSet::new();
    let identity = |block: &Block, kept: u32| {
        let mut bytes = Vec::new();
        write_identity(block, kept, Some(target), &mut bytes);
        bytes
    };
    let count = automatic.labels.count();
    let automatic: Vec<_> = (0..count).map(|index| identity(automatic, index)).collect();
    if let Some(before) = before {
        let exposes_automatic = before.layout.exposes_automatic();
        for line_index in 0..before.to {
            let Some((block, kept)) = before.series(line_index) else {
                continue;
            };
            if exposes_automatic && automatic.contains(&identity(block, kept)) {
                continue;
            }
            let canonical = before.layout.first_line_of_series(line_index);
            if before.layout.collisions.repeats.is_empty() || seen.insert(canonical) {
                let last_ms = times.get(canonical);
                if last_ms.is_none_or(|last_ms| last_ms < timestamp_ms) {
                    let line_index = Some(line_index);
                    stale.push(&Candidate {
                        line_index,
                        block,
                        kept,
                    });
                }
            }
        }
    }
    // Series restored from the WAL or a handover are held only until the first scrape, so they
    // cannot duplicate the series of a previous body.
    for run in restored {
        for kept in run.from..run.to {
            if !automatic.contains(&identity(&run.block, kept)) {
                let line_index = None;
                let block = &run.block;
                stale.push(&Candidate {
                    line_index,
                    block,
                    kept,
                });
            }
        }
    }
    stale.in_block_order(before)
}

/// Collects the previous body's lines that were tracked for staleness and are now missing or no
/// longer tracked. If the rules changed, collects all lines that were tracked.
fn collect_disappeared<'a>(
    change: &LayoutDiff<'_>,
    before: &'a TrackedLines<'_>,
    after: &TrackedLines<'_>,
    candidates: &mut Vec<Candidate<'a>>,
) {
    let mut push = |line_index: u32| {
        if let Some((block, kept)) = before.series(line_index) {
            let line_index = Some(line_index);
            candidates.push(Candidate {
                line_index,
                block,
                kept,
            });
        }
    };
    if change.have_rules_changed {
        (0..before.to).for_each(push);
        return;
    }
    if change.is_empty()
        && (before.to, before.includes_timestamped) == (after.to, after.includes_timestamped)
    {
        after.except.iter().copied().for_each(push);
        return;
    }
    for (from, to) in change.removed_ranges() {
        (from..to).for_each(&mut push);
    }
    for segment in change.segments {
        let LineSource::Old(from) = segment.source else {
            continue;
        };
        for line_index in after.untracked(segment.at, segment.at + segment.len) {
            push(from + (line_index - segment.at));
        }
    }
    candidates.sort_by_key(|candidate| candidate.line_index);
}

fn restored_candidates<'a>(restored: &'a [Run], candidates: &mut Vec<Candidate<'a>>) {
    for run in restored {
        candidates.extend((run.from..run.to).map(|kept| Candidate {
            line_index: None,
            block: &run.block,
            kept,
        }));
    }
}
