//! Builds a record's optional columns from a body's timestamps, exemplars and histograms.

use super::exemplars;
use super::outcome::{Report, Stats};
use super::target_state::TargetState;
use super::timestamps::Judged;
use crate::matcher::{Layout, Scratch, Tables};
use ringscrape_wal::scrape::{OptionalColumns, SideBytes, SideTimestamp};

/// Collects timestamps, exemplars, native histograms and skipped samples, indexed by position in
/// the record. Returns `None` if there are none.
pub(super) fn sides(
    layout: &Layout,
    scratch: &Scratch,
    state: &mut TargetState,
    tables: &Tables,
    judged: &Judged,
    report: &Report,
    stats: &mut Stats,
) -> Option<Box<OptionalColumns>> {
    let mut sides = OptionalColumns {
        timestamps: by_position(layout, &judged.accepted),
        start_timestamps: by_position(layout, &scratch.starts),
        ..OptionalColumns::default()
    };
    let logged = layout.logged();
    let mut positions = layout.positions();
    sides
        .skipped
        .extend(judged.rejected.iter().filter_map(|&raw| positions.of(raw)));
    let mut exposed: Vec<u32> = Vec::new();
    for &(raw, place) in &layout.collisions.automatic {
        let stamp = judged.accepted.binary_search_by_key(&raw, |&(raw, _)| raw);
        let at_ms = stamp.map_or(report.timestamp_ms, |index| judged.accepted[index].1);
        if at_ms == report.timestamp_ms && judged.rejected.binary_search(&raw).is_err() {
            exposed.push(logged.len + place);
        }
    }
    exposed.sort_unstable();
    exposed.dedup();
    sides.skipped.extend(exposed);
    if !scratch.exemplars.is_empty() {
        exemplar_sides(
            layout, scratch, state, tables, judged, report, stats, &mut sides,
        );
    }
    let mut positions = layout.positions();
    for histogram in &scratch.histograms {
        if let (Some(index), Ok(bytes)) = (positions.of(histogram.raw), &histogram.form) {
            let bytes = bytes.clone();
            sides.histograms.push(SideBytes { index, bytes });
        }
    }
    if !logged.order.is_empty() {
        reorder(&mut sides, &logged.order);
    }
    let empty = sides == OptionalColumns::default();
    (!empty).then(|| Box::new(sides))
}

/// Re-indexes all columns after the record's values have been reordered. `order` holds the new
/// position of each value.
fn reorder(sides: &mut OptionalColumns, order: &[u32]) {
    // The automatic series come last and keep their positions.
    let place = |index: &mut u32| *index = *order.get(*index as usize).unwrap_or(index);
    for column in [&mut sides.timestamps, &mut sides.start_timestamps] {
        column.iter_mut().for_each(|side| place(&mut side.index));
        sort(column, order.len());
    }
    sides
        .exemplars
        .iter_mut()
        .for_each(|side| place(&mut side.index));
    sides.exemplars.sort_by_key(|side| side.index);
    sides
        .histograms
        .iter_mut()
        .for_each(|side| place(&mut side.index));
    sides.histograms.sort_unstable_by_key(|side| side.index);
    sides.skipped.iter_mut().for_each(place);
    sides.skipped.sort_unstable();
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
    let side = |&(raw, timestamp_ms): &(u32, i64)| {
        Some(SideTimestamp {
            index: positions.of(raw)?,
            timestamp_ms,
        })
    };
    let mut column = Vec::with_capacity(by_raw.len().min(layout.logged().len as usize));
    column.extend(by_raw.iter().filter_map(side));
    column
}

#[allow(clippy::too_many_arguments)]
fn exemplar_sides(
    layout: &Layout,
    scratch: &Scratch,
    state: &mut TargetState,
    tables: &Tables,
    judged: &Judged,
    report: &Report,
    stats: &mut Stats,
    sides: &mut OptionalColumns,
) {
    let timestamp_ms = |raw: u32| {
        let accepted = judged.accepted.binary_search_by_key(&raw, |&(raw, _)| raw);
        accepted.map_or(report.timestamp_ms, |index| judged.accepted[index].1)
    };
    let taken = exemplars::take(
        layout,
        scratch,
        &mut state.rare.exemplars,
        tables.hasher(),
        &judged.rejected,
        timestamp_ms,
    );
    stats.exemplars_dropped = taken.dropped;
    let mut positions = layout.positions();
    for mut exemplar in taken.exemplars {
        if let Some(index) = positions.of(exemplar.index) {
            exemplar.index = index;
            sides.exemplars.push(exemplar);
        }
    }
}
