//! Builds the record of a successful scrape, and updates the target's state.

use super::change::{LayoutDiff, TrackedLines};
use super::optional_columns::build_columns;
use super::outcome::{Outcome, Report, Stats};
use super::report::{AutomaticValues, push_automatic};
use super::series_added;
use super::staleness;
use super::target_state::TargetState;
use super::timestamps;
use crate::matcher::{Layout, Scratch, Tables};
use ringscrape_wal::scrape::OptionalColumns;
use std::rc::Rc;

/// Finishes a successful scrape that cannot take the fast path, for example because the body's
/// lines changed or the previous scrape failed.
pub(super) fn commit(
    tables: &Tables,
    state: &mut TargetState,
    change: &LayoutDiff<'_>,
    layout: &Rc<Layout>,
    scratch: &Scratch,
    report: &Report,
    mut stats: Stats,
) -> Outcome {
    let len = layout.len();
    let mut verdicts = timestamps::check_timestamps(change, state, scratch, len, report);
    let added = series_added::count(change, state, len, len, &verdicts.rejected);
    let track_stamped = state.rules.track_timestamps_staleness;
    let before = change.old.map(|old| TrackedLines {
        layout: old,
        to: state.tracked_to,
        except: &state.rare.untracked,
        includes_timestamped: state.tracks_timestamped,
    });
    let now = TrackedLines {
        layout,
        to: len,
        except: &verdicts.untracked,
        includes_timestamped: track_stamped,
    };
    let stale = staleness::ended_series(
        change,
        before.as_ref(),
        &state.rare.restored,
        &now,
        &state.rare.times,
        report.timestamp_ms,
    );
    stats.series_added = added.count;
    stats.stale_markers = stale.count;
    stats.out_of_order = verdicts.out_of_order;
    stats.out_of_bounds = verdicts.out_of_bounds;
    let mut times = std::mem::take(&mut verdicts.times);
    if !layout.timestamped.is_empty() || !times.is_empty() {
        // A series may get a staleness marker and still continue with explicit timestamps. The
        // marker has the scrape's time, so that becomes the series' last timestamp.
        let canonical = |&line_index: &u32| {
            change
                .old
                .map(|old| (old.first_line_of_series(line_index), ()))
        };
        for series in change
            .reindex(&stale.line_indices.iter().filter_map(canonical).collect())
            .into_keys()
        {
            let last_ms = times.get(series).unwrap_or(report.timestamp_ms);
            times.set(series, last_ms.max(report.timestamp_ms));
        }
    }
    state.rare.exemplars = change.reindex(&state.rare.exemplars);
    let sides = build_columns(
        layout, scratch, state, tables, &verdicts, report, &mut stats,
    );

    if state.layout.is_none() && len > 0 {
        tables.note_recent(layout);
    }
    state.layout = Some(layout.clone());
    state.tracked_to = len;
    state.tracks_timestamped = track_stamped;
    state.rare.untracked = verdicts.untracked;
    state.rare.counts_as_added = added.counts_as_added;
    state.is_from_failed_scrape = false;
    state.rare.restored.clear();
    state.rare.taken_over.clear();
    times.deduplicate();
    state.rare.times = times;
    state.written_ms = report.timestamp_ms;
    state.rare.written_per_line_ms = None;
    state.successful_len = len;
    let mut outcome = build_outcome(tables, state, layout, scratch, sides, report, stats);
    outcome.stale = stale.runs.into();
    outcome
}

/// Builds the record of a successful scrape, without staleness markers.
pub(super) fn build_outcome(
    tables: &Tables,
    state: &TargetState,
    layout: &Layout,
    scratch: &Scratch,
    sides: Option<Box<OptionalColumns>>,
    report: &Report,
    mut stats: Stats,
) -> Outcome {
    let logged = layout.record_plan();
    let mut values = tables.values(logged.layout.len);
    let ranges = logged.ranges.iter();
    let ranges = ranges.map(|&(from, to)| &scratch.values[from as usize..to as usize]);
    if logged.order.is_empty() {
        ranges.for_each(|range| values.extend_from_slice(range));
    } else {
        values.resize(logged.order.len(), 0.0);
        for (value, place) in ranges.flatten().zip(&logged.order) {
            values[*place as usize] = *value;
        }
    }
    let duplicates = layout
        .collisions
        .repeats
        .iter()
        .filter(|same| same.is_duplicate);
    stats.duplicates = duplicates.count() as u32;
    stats.samples_scraped = layout.len();
    stats.samples_post_relabel = layout.kept;
    let automatic_values = AutomaticValues {
        up: true,
        scraped: stats.samples_scraped,
        post_relabel: stats.samples_post_relabel,
        added: stats.series_added,
        body_bytes: report.body_bytes as f64,
    };
    push_automatic(&mut values, state, report, &automatic_values);
    Outcome {
        timestamp_ms: report.timestamp_ms,
        layout: logged.layout.clone(),
        values,
        stale: Box::default(),
        sides,
        error: None,
        stats,
    }
}
