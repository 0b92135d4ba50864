//! Builds a record's optional columns from a body's timestamps, exemplars and histograms.

use super::exemplars;
use super::outcome::{Report, Stats};
use super::target_state::TargetState;
use super::timestamps::TimestampVerdicts;
use crate::matcher::{Layout, Scratch, Tables};
use ringscrape_wal::scrape::{OptionalColumns, SideBytes, SideTimestamp};

/// Collects timestamps, exemplars, native histograms and skipped samples, indexed by position in
/// the record. Returns `None` if there are none.
pub(super) fn build_columns(
    layout: &Layout,
    scratch: &Scratch,
    state: &mut TargetState,
    tables: &Tables,
    verdicts: &TimestampVerdicts,
    report: &Report,
    stats: &mut Stats,
) -> Option<Box<OptionalColumns>> {
    let mut build_columns = OptionalColumns {
        timestamps: by_position(layout, &verdicts.accepted),
        start_timestamps: by_position(layout, &scratch.start_timestamps),
        ..OptionalColumns::default()
    };
    let logged = layout.record_plan();
    let mut positions = layout.positions();
    build_columns.skipped.extend(
        verdicts
            .rejected
            .iter()
            .filter_map(|&line_index| positions.of(line_index)),
    );
    let mut exposed: Vec<u32> = Vec::new();
    for &(line_index, place) in &layout.collisions.automatic {
        let stamp = verdicts
            .accepted
            .binary_search_by_key(&line_index, |&(line_index, _)| line_index);
        let at_ms = stamp.map_or(report.timestamp_ms, |index| verdicts.accepted[index].1);
        if at_ms == report.timestamp_ms && verdicts.rejected.binary_search(&line_index).is_err() {
            exposed.push(logged.len + place);
        }
    }
    exposed.sort_unstable();
    exposed.dedup();
    build_columns.skipped.extend(exposed);
    if !scratch.exemplars.is_empty() {
        add_exemplars(
            layout,
            scratch,
            state,
            tables,
            verdicts,
            report,
            stats,
            &mut build_columns,
        );
    }
    let mut positions = layout.positions();
    for histogram in &scratch.histograms {
        if let (Some(index), Ok(bytes)) = (positions.of(histogram.line_index), &histogram.encoded) {
            let bytes = bytes.clone();
            build_columns.histograms.push(SideBytes { index, bytes });
        }
    }
    if !logged.order.is_empty() {
        reorder(&mut build_columns, &logged.order);
    }
    let empty = build_columns == OptionalColumns::default();
    (!empty).then(|| Box::new(build_columns))
}

/// Re-indexes all columns after the record's values have been reordered. `order` holds the new
/// position of each value.
fn reorder(build_columns: &mut OptionalColumns, order: &[u32]) {
    // The automatic series come last and keep their positions.
    let place = |index: &mut u32| *index = *order.get(*index as usize).unwrap_or(index);
    for column in [
        &mut build_columns.timestamps,
        &mut build_columns.start_timestamps,
    ] {
        column.iter_mut().for_each(|side| place(&mut side.index));
        sort(column, order.len());
    }
    build_columns
        .exemplars
        .iter_mut()
        .for_each(|side| place(&mut side.index));
    build_columns.exemplars.sort_by_key(|side| side.index);
    build_columns
        .histograms
        .iter_mut()
        .for_each(|side| place(&mut side.index));
    build_columns
        .histograms
        .sort_unstable_by_key(|side| side.index);
    build_columns.skipped.iter_mut().for_each(place);
    build_columns.skipped.sort_unstable();
}

/// Sorts a column whose indices are distinct and below `len`, in linear time if it is dense.
fn sort(column: &mut Vec<SideTimestamp>, len: usize) {
    if column.len() < len / 8 {
        return column.sort_unstable_by_key(|side| side.index);
    }
    let mut by_index = vec![None; len];
    for side in column.drain(..) {
        by_index[side.index as usize] = Some(side.timestamp_ms);
    }
    column.extend((0..).zip(by_index).filter_map(|(index, time)| {
        time.map(|timestamp_ms| SideTimestamp {
            index,
            timestamp_ms,
        })
    }));
}

fn by_position(layout: &Layout, by_raw: &[(u32, i64)]) -> Vec<SideTimestamp> {
    let mut positions = layout.positions();
    let side = |&(line_index, timestamp_ms): &(u32, i64)| {
        Some(SideTimestamp {
            index: positions.of(line_index)?,
            timestamp_ms,
        })
    };
    let mut column = Vec::with_capacity(by_raw.len().min(layout.record_plan().len as usize));
    column.extend(by_raw.iter().filter_map(side));
    column
}

#[allow(clippy::too_many_arguments)]
fn add_exemplars(
    layout: &Layout,
    scratch: &Scratch,
    state: &mut TargetState,
    tables: &Tables,
    verdicts: &TimestampVerdicts,
    report: &Report,
    stats: &mut Stats,
    build_columns: &mut OptionalColumns,
) {
    let timestamp_ms = |line_index: u32| {
        let accepted = verdicts
            .accepted
            .binary_search_by_key(&line_index, |&(line_index, _)| line_index);
        accepted.map_or(report.timestamp_ms, |index| verdicts.accepted[index].1)
    };
    let taken = exemplars::select(
        layout,
        scratch,
        &mut state.rare.exemplars,
        tables.hasher(),
        &verdicts.rejected,
        timestamp_ms,
    );
    stats.exemplars_dropped = taken.dropped;
    let mut positions = layout.positions();
    for mut exemplar in taken.exemplars {
        if let Some(index) = positions.of(exemplar.index) {
            exemplar.index = index;
            build_columns.exemplars.push(exemplar);
        }
    }
}
