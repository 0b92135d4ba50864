//! Builds a record from a subset of another record's samples.

use ringscrape_wal::definition::Layout;
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use std::ops::Range;
use std::sync::Arc;

/// Copies the samples at the positions in `ranges` into a new record. `layout` must list exactly
/// their series.
pub(crate) fn cut_record(scrape: &Scrape, layout: Arc<Layout>, ranges: &[Range<u32>]) -> Scrape {
    let mut values = Vec::with_capacity(layout.len as usize);
    for range in ranges {
        let range = range.start as usize..range.end as usize;
        values.extend_from_slice(scrape.values.get(range).unwrap_or_default());
    }
    let sides = scrape.sides.as_deref().filter(|_| layout.len > 0);
    Scrape {
        target: scrape.target.clone(),
        route: scrape.route.clone(),
        timestamp_ms: scrape.timestamp_ms,
        layout,
        values,
        stale: Box::default(),
        sides: sides.map(|sides| Box::new(cut_columns(sides, ranges))),
    }
}

/// Reduces the optional columns to the samples at the positions in `ranges`, and renumbers their
/// indexes.
fn cut_columns(sides: &OptionalColumns, ranges: &[Range<u32>]) -> OptionalColumns {
    let starts = ranges.iter().scan(0, |next, range| {
        Some(std::mem::replace(next, *next + range.len() as u32))
    });
    let starts = Vec::from_iter(starts);
    let moves = |index: &mut u32| {
        let at = ranges.partition_point(|range| range.end <= *index);
        let range = ranges.get(at).filter(|range| range.contains(index));
        range
            .inspect(|range| *index = starts[at] + (*index - range.start))
            .is_some()
    };
    let mut sides = sides.clone();
    sides.timestamps.retain_mut(|side| moves(&mut side.index));
    sides
        .start_timestamps
        .retain_mut(|side| moves(&mut side.index));
    sides.exemplars.retain_mut(|side| moves(&mut side.index));
    sides.histograms.retain_mut(|side| moves(&mut side.index));
    sides.skipped.retain_mut(moves);
    sides
}
