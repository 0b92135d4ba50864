//! Computes `scrape_series_added` by comparing the lines of a target's previous and current body.
//!
//! Prometheus identifies a series by its name and labels as exposed, not by its labels after
//! relabelling. A series is known if its sample was appended in the last successful scrape or in a
//! failed one since. A line whose HELP changed is not new.
//!
//! Source: Prometheus scrape/scrape.go `scrapeCache`.

use super::change::LayoutDiff;
use super::target_state::TargetState;
use crate::matcher::template::write_identity;
use crate::matcher::{Layout, LineSource, SeriesHasher};
use ringscrape_wal::definition::Block;
use std::collections::HashSet;

/// The series added by a scrape.
#[derive(Debug, Default)]
pub(super) struct AddedSeries {
    /// The value of `scrape_series_added`.
    pub(super) count: u32,
    /// The ascending ranges of lines in the new layout whose samples were not appended, so that
    /// they can still count as added in a later scrape.
    pub(super) counts_as_added: Vec<(u32, u32)>,
}

/// Counts the added series. Samples from line `to` on were not appended, nor were those in
/// `rejected`. Lines from `seen` on are not from this body, but retained from the previous layout.
pub(super) fn count(
    change: &LayoutDiff<'_>,
    state: &TargetState,
    seen: u32,
    to: u32,
    rejected: &[u32],
) -> AddedSeries {
    let mut added = AddedSeries::default();
    let unknown_ranges = candidates(change, state);
    if unknown_ranges.is_empty() {
        return added;
    }
    let new = change.new;
    let known = KnownLines::new(change, state, seen);
    let taken_over = taken_over(state);
    let repeated = !new.collisions.repeats.is_empty();
    if let [(from, end)] = unknown_ranges[..]
        && known.is_empty()
        && taken_over.is_empty()
        && !repeated
        && rejected.is_empty()
        && end <= to
    {
        added.count = new.kept_before(end) - new.kept_before(from);
        return added;
    }
    // Identical lines within one body count only once.
    let mut first_seen = HashSet::new();
    for (from, end) in unknown_ranges {
        for line_index in from..end {
            let Some((block, kept)) = new.kept(line_index) else {
                continue;
            };
            if known.contains(change, line_index)
                || (!taken_over.is_empty() && taken_over.contains(&identity(state, block, kept)))
            {
                continue;
            }
            let line = || line(change, new, line_index);
            if repeated && line().is_some_and(|line| first_seen.contains(&line)) {
                continue;
            }
            let again = new
                .collisions
                .get(line_index)
                .is_some_and(|same| same.is_exact_repeat);
            if line_index < to && !again && rejected.binary_search(&line_index).is_err() {
                if repeated {
                    first_seen.extend(line());
                }
                added.count += 1;
            } else {
                match added.counts_as_added.last_mut() {
                    Some(last) if last.1 == line_index => last.1 += 1,
                    _ => added.counts_as_added.push((line_index, line_index + 1)),
                }
            }
        }
    }
    added
}

/// The series that the target's previous owner knew. A handover carries labels rather than text, so
/// a series counts as known even if its text has changed.
fn taken_over(state: &TargetState) -> HashSet<Vec<u8>> {
    let mut series = HashSet::new();
    for run in &state.rare.taken_over {
        series.extend((run.from..run.to).map(|kept| identity(state, &run.block, kept)));
    }
    series
}

fn identity(state: &TargetState, block: &Block, kept: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_identity(block, kept, Some(&state.target), &mut bytes);
    bytes
}

/// The ascending ranges of lines in the new layout that may count as added.
fn candidates(change: &LayoutDiff<'_>, state: &TargetState) -> Vec<(u32, u32)> {
    let mut ranges = Vec::new();
    for segment in change.segments {
        let LineSource::Old(from) = segment.source else {
            ranges.push((segment.at, segment.at + segment.len));
            continue;
        };
        for &(low, high) in &state.rare.counts_as_added {
            let low = low.max(from);
            let high = high.min(from + segment.len);
            if low < high {
                ranges.push((segment.at + low - from, segment.at + high - from));
            }
        }
    }
    ranges
}

/// A sample line's exposed series text and its encoded final labels.
type Line = (Vec<u8>, Vec<u8>);

fn line(change: &LayoutDiff<'_>, layout: &Layout, line_index: u32) -> Option<Line> {
    let (block, kept) = layout.kept(line_index)?;
    let mut identity = Vec::new();
    write_identity(block, kept, Some(change.target), &mut identity);
    let mut text = Vec::new();
    let text = layout.series(line_index, &mut text).to_vec();
    Some((text, identity))
}

/// A hash of sample line `raw` that is equal for lines with the same exposed text and final labels,
/// whether in the previous or the current body. `None` if relabelling dropped the line.
fn line_hash(change: &LayoutDiff<'_>, layout: &Layout, line_index: u32) -> Option<u64> {
    let labels_hash = layout.labels_hash(line_index, &SeriesHasher::default())?;
    Some(match change.compares_labels {
        // Hash the exposed text rather than the labels, because several lines may have the same
        // labels, or a line's labels may have changed.
        true => change
            .hasher
            .hash_one(layout.series(line_index, &mut Vec::new())),
        // Use the stored hash of the labels. Hashing the text would mean rebuilding it if it was
        // dropped to save memory.
        false => labels_hash.into(),
    })
}

/// The known lines to compare a seemingly new line with: lines of the previous body that were not
/// matched, and lines of series that occur more than once in the body.
struct KnownLines {
    /// Pairs of `line_hash` and line index in the old layout, sorted.
    lines: Vec<(u64, u32)>,
}

impl KnownLines {
    fn new(change: &LayoutDiff<'_>, state: &TargetState, seen: u32) -> Self {
        let mut known = Self { lines: Vec::new() };
        let Some(old) = change.old else {
            return known;
        };
        let is_known = |line_index: u32| {
            let next = state
                .rare
                .counts_as_added
                .partition_point(|&(_, to)| to <= line_index);
            let counts_as_added = state
                .rare
                .counts_as_added
                .get(next)
                .is_some_and(|&(from, _)| from <= line_index);
            !counts_as_added
        };
        let mut add = |line_index: u32| {
            if is_known(line_index)
                && let Some(hash) = line_hash(change, old, line_index)
            {
                known.lines.push((hash, line_index));
            }
        };
        let kept_on = change
            .segments
            .iter()
            .filter_map(|segment| match segment.source {
                LineSource::Old(from) if segment.at >= seen => Some((from, from + segment.len)),
                _ => None,
            });
        for (from, to) in change.removed_ranges().into_iter().chain(kept_on) {
            (from..to).for_each(&mut add);
        }
        for same in &change.new.collisions.repeats {
            for line_index in [same.first, same.line_index] {
                if let Some(text) = change.old_index_of(line_index) {
                    add(text);
                }
            }
        }
        known.lines.sort_unstable();
        known
    }

    fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Whether the line at `raw` of the new layout equals one of the known lines.
    fn contains(&self, change: &LayoutDiff<'_>, line_index: u32) -> bool {
        if self.is_empty() {
            return false;
        }
        let Some(hash) = line_hash(change, change.new, line_index) else {
            return false;
        };
        let first = self.lines.partition_point(|&(have, _)| have < hash);
        let equal = self.lines[first..]
            .iter()
            .take_while(|&&(have, _)| have == hash);
        let mut known = equal.filter_map(|&(_, line_index)| line(change, change.old?, line_index));
        known.any(|known| Some(known) == line(change, change.new, line_index))
    }
}
