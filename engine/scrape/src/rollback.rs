//! Builds the record of a scrape whose body turned out to be invalid or over a limit.
//!
//! As in Prometheus, series read before the failure count as seen and get no staleness marker.
//! Series that were not reached or lie beyond `sample_limit` go stale. Previously known lines stay
//! cached.

use super::change::{LayoutDiff, TrackedLines, possibly_repeated_ranges};
use super::limits;
use super::outcome::{NEVER_MS, Outcome, Report, ScrapeError, Stats};
use super::report::{AutomaticValues, without_samples};
use super::series_added;
use super::staleness;
use super::target_state::TargetState;
use super::timestamps;
use crate::matcher::{Derivation, Layout, LayoutParts, LineSource, Scratch, Segment, Tables};
use ringscrape_exposition::Dialect;
use std::rc::Rc;

/// After a failed scrape, cached lines that were not reached in the body normally stay cached. They
/// are forgotten if the cache would then hold more than twice the lines of the last successful
/// scrape, plus this slack. Source: Prometheus scrape/scrape.go `iterDone`.
const CACHED_LINES_SLACK: u32 = 1000;

/// The part of a body that was read before its scrape failed.
pub(super) struct PartialBody {
    /// For each range of sample lines before the failure, whether it was already known or is new.
    pub(super) segments: Vec<Segment>,
    pub(super) dialect: Dialect,
    /// How many sample lines came before the failure.
    pub(super) read_lines: u32,
    /// The value to report as `scrape_samples_scraped`.
    pub(super) scraped: u32,
    pub(super) error: ScrapeError,
    pub(super) stats: Stats,
}

/// Builds the record of the failed scrape and updates `state`.
pub(super) fn roll_back(
    tables: &mut Tables,
    state: &mut TargetState,
    derivation: &Rc<Derivation>,
    scratch: &Scratch,
    mut partial: PartialBody,
    report: &Report,
) -> Outcome {
    let old = state.layout.clone();
    let seen = partial.read_lines;
    keep_unreached_lines(state, old.as_deref(), &mut partial);
    let segments = &partial.segments;
    let stamps = scratch.timestamps.iter().map(|&(line_index, _)| line_index);
    let parts = LayoutParts {
        dialect: partial.dialect,
        runs: tables.runs(
            derivation,
            partial.dialect,
            old.as_deref(),
            segments,
            &scratch.new_lines,
        ),
        timestamped: stamps.take_while(|&line_index| line_index < seen).collect(),
        tail: None,
        target: &state.target,
        new_lines: possibly_repeated_ranges(old.as_deref(), derivation, segments),
    };
    let layout = tables.layout(derivation, parts);
    let target = state.target.clone();
    let change = LayoutDiff::new(old.as_deref(), &layout, segments, &target, tables.hasher());
    let limit = state.rules.sample_limit;
    let to = limits::first_over_sample_limit(&layout, seen, limit).unwrap_or(seen);

    let mut verdicts = timestamps::check_timestamps(&change, state, scratch, to, report);
    if let Some(admitted) = &state.admitted {
        // A series that is not admitted has not been sent and may be refused later, so it must not
        // get a staleness marker.
        let refused = admitted.unadmitted_lines(&layout, to, &target, tables.hasher());
        for lines in [&mut verdicts.rejected, &mut verdicts.untracked] {
            lines.extend(&refused);
            lines.sort_unstable();
            lines.dedup();
        }
    }
    let added = series_added::count(&change, state, seen, to, &verdicts.rejected);
    let track_stamped = state.rules.track_timestamps_staleness;
    let before = change.old.map(|old| TrackedLines {
        layout: old,
        to: state.tracked_to,
        except: &state.rare.untracked,
        includes_timestamped: state.tracks_timestamped,
    });
    let now = TrackedLines {
        layout: &layout,
        to,
        except: &verdicts.untracked,
        includes_timestamped: track_stamped,
    };
    let stale = staleness::ended_series(
        &change,
        before.as_ref(),
        &state.rare.restored,
        &now,
        &state.rare.times,
        report.timestamp_ms,
    );
    let automatic_values = AutomaticValues {
        up: false,
        scraped: partial.scraped,
        post_relabel: layout.kept_before(seen),
        added: added.count,
        body_bytes: report.body_bytes as f64,
    };
    let duplicates = layout.collisions.repeats.iter().filter(|same| {
        same.is_duplicate && same.line_index < if same.is_exact_repeat { seen } else { to }
    });
    let stats = Stats {
        duplicates: duplicates.count() as u32,
        out_of_order: verdicts.out_of_order,
        out_of_bounds: verdicts.out_of_bounds,
        ..partial.stats
    };
    let written_each_ms =
        last_write_times(state, &change, &stale.line_indices, report.timestamp_ms);
    if let Some(old) = change.old {
        state.note_markers(old, &stale.line_indices, report.timestamp_ms);
    }
    state.rare.times = state.rare.times.reindexed(&change);
    state.rare.exemplars = change.reindex(&state.rare.exemplars);
    state.tracked_to = to;
    state.tracks_timestamped = track_stamped;
    state.rare.untracked = verdicts.untracked;
    state.rare.counts_as_added = added.counts_as_added;
    state.is_from_failed_scrape = true;
    state.rare.restored.clear();
    state.rare.written_per_line_ms = Some(written_each_ms);
    let error = Some(partial.error);
    let outcome = without_samples(
        tables,
        state,
        derivation,
        report,
        &automatic_values,
        stale,
        error,
        stats,
    );
    state.layout = Some(layout);
    outcome
}

/// Appends the previous body's lines that were not reached before the scrape failed, so that the
/// next scrape can still match them.
fn keep_unreached_lines(state: &TargetState, old: Option<&Layout>, partial: &mut PartialBody) {
    let Some(old) = old.filter(|old| old.dialect == partial.dialect) else {
        return;
    };
    let mut taken: Vec<(u32, u32)> = Vec::new();
    for segment in &partial.segments {
        if let LineSource::Old(from) = segment.source {
            taken.push((from, from + segment.len));
        }
    }
    taken.sort_unstable();
    taken.push((old.len(), old.len()));
    let taken_len: u32 = taken.iter().map(|(from, to)| to - from).sum();
    let most = u64::from(state.successful_len) * 2 + u64::from(CACHED_LINES_SLACK);
    if u64::from(partial.read_lines) + u64::from(old.len() - taken_len) > most {
        return;
    }
    let mut at = partial.read_lines;
    let mut next = 0;
    for (from, to) in taken {
        if from > next {
            partial.segments.push(Segment {
                at,
                len: from - next,
                source: LineSource::Old(next),
            });
            at += from - next;
        }
        next = to;
    }
}

/// For each sample line of the new layout, when its series was last written. If a series has
/// several lines, only the time of the first is valid.
fn last_write_times(
    state: &TargetState,
    change: &LayoutDiff<'_>,
    stale: &[u32],
    timestamp_ms: i64,
) -> Box<[i64]> {
    let mut stale: Vec<u32> = stale
        .iter()
        .filter_map(|&line_index| change.old.map(|old| old.first_line_of_series(line_index)))
        .collect();
    stale.sort_unstable();
    let each = (0..change.new.len()).map(|line_index| {
        let Some(old_raw) = change.old_series(line_index) else {
            return NEVER_MS;
        };
        if stale.binary_search(&old_raw).is_ok() {
            return timestamp_ms;
        }
        let stamped = change.old.is_some_and(|old| old.has_timestamp(old_raw));
        if stamped && state.rare.written_per_line_ms.is_none() {
            return NEVER_MS;
        }
        state.written_ms(old_raw).unwrap_or(NEVER_MS)
    });
    each.collect()
}
