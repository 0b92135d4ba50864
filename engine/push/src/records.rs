//! Groups the samples of one request into records.
//!
//! A record has a series only once, so a series' next sample goes into its source's next record.
//! The grouping depends on the request alone, so a repeated request gives the same records.

use crate::decode::Sample;
use crate::table::{Place, Table};
use ahash::AHashMap;
use ringscrape_wal::definition::{Layout, Route, Run};
use ringscrape_wal::scrape::{Exemplar, OptionalColumns, Scrape, SideBytes, SideTimestamp};
use std::sync::Arc;

/// A shard looks at its scrapes between two records, so these must not take long to append.
const SAMPLES_MAX: usize = 4_096;
const BYTES_SOFT: usize = 1 << 20;
/// An estimate of a record's memory besides its samples.
pub(crate) const RECORD_BYTES: usize = 768;

#[derive(Debug, Default)]
struct Draft {
    /// The first series and the length of each run.
    runs: Vec<(Place, u32)>,
    values: Vec<f64>,
    sides: OptionalColumns,
    /// The size of its labels and histograms.
    bytes: usize,
}

#[derive(Debug, Default)]
struct OfSource {
    source: u32,
    drafts: Vec<Draft>,
    /// The drafts before this one take no more samples.
    first_open: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Records {
    all: Vec<OfSource>,
    indexes: AHashMap<u32, usize>,
    latest: usize,
}

impl Records {
    #[inline]
    fn of(&mut self, source: u32) -> &mut OfSource {
        if self
            .all
            .get(self.latest)
            .is_none_or(|own| own.source != source)
        {
            self.latest = *self.indexes.entry(source).or_insert_with(|| {
                self.all.push(OfSource {
                    source,
                    ..OfSource::default()
                });
                self.all.len() - 1
            });
        }
        &mut self.all[self.latest]
    }

    /// Returns whether the sample has begun a new record.
    #[inline(always)]
    pub(crate) fn add(
        &mut self,
        table: &mut Table,
        (place, label_bytes): (Place, usize),
        sample: Sample,
    ) -> bool {
        let request = table.request;
        let (entry, source) = table.entry(place);
        let own = self.of(source);
        let number = match entry.request == request {
            true => own.first_open.max(entry.record as usize + 1),
            false => own.first_open,
        };
        (entry.request, entry.record) = (request, number as u32);
        if number == own.drafts.len() {
            let last = table.source(source).layout.as_ref().filter(|_| number == 0);
            let (mut draft, len) = (Draft::default(), last.map_or(1, |own| own.len as usize));
            draft.values.reserve_exact(len);
            draft.sides.timestamps.reserve_exact(len);
            own.drafts.push(draft);
        }
        let draft = &mut own.drafts[number];
        match draft.runs.last_mut() {
            Some((first, len))
                if (first.block, first.index + *len) == (place.block, place.index) =>
            {
                *len += 1
            }
            _ => draft.runs.push((place, 1)),
        }
        let index = draft.values.len() as u32;
        let side = |timestamp_ms| SideTimestamp {
            index,
            timestamp_ms,
        };
        draft.bytes += label_bytes + sample.histogram_bytes();
        draft.values.push(sample.value);
        draft.sides.timestamps.push(side(sample.timestamp_ms));
        if sample.start_ms != 0 {
            draft.sides.start_timestamps.push(side(sample.start_ms));
        }
        if let Some(bytes) = sample.histogram {
            draft.sides.histograms.push(SideBytes { index, bytes });
        }
        if draft.values.len() == SAMPLES_MAX || draft.bytes > BYTES_SOFT {
            own.first_open = number + 1;
        }
        index == 0
    }

    /// Moves exemplars to their series' latest sample, if the request has had one.
    pub(crate) fn attach(
        &mut self,
        table: &mut Table,
        place: Place,
        exemplars: &mut Vec<Exemplar>,
    ) {
        let request = table.request;
        let (entry, source) = table.entry(place);
        if entry.request != request {
            return;
        }
        let draft = &mut self.of(source).drafts[entry.record as usize];
        let mut start = draft.values.len() as u32;
        for (first, len) in draft.runs.iter().rev() {
            start -= len;
            if first.block == place.block && (first.index..first.index + len).contains(&place.index)
            {
                let index = start + place.index - first.index;
                let placed = exemplars.drain(..).map(|one| Exemplar { index, ..one });
                return draft.sides.exemplars.extend(placed);
            }
        }
    }

    /// The records have the time of arrival, by which lag, retention and fences go.
    pub(crate) fn finish(self, table: &mut Table, route: &Arc<Route>, now_ms: i64) -> Vec<Scrape> {
        let mut records = Vec::new();
        for own in self.all {
            for mut draft in own.drafts {
                let runs = Box::from_iter(draft.runs.iter().map(|&(first, len)| Run {
                    block: table.use_block(first.block, len),
                    from: first.index,
                    to: first.index + len,
                }));
                let source = table.source(own.source);
                let span = |run: &Run| (run.block.id, run.from, run.to);
                (source.layout)
                    .take_if(|last| last.runs.iter().map(span).ne(runs.iter().map(span)));
                draft.sides.exemplars.sort_by_key(|one| one.index);
                records.push(Scrape {
                    target: source.target.clone(),
                    route: route.clone(),
                    timestamp_ms: now_ms,
                    layout: source
                        .layout
                        .get_or_insert_with(|| Layout::new(runs))
                        .clone(),
                    values: draft.values,
                    stale: Box::default(),
                    sides: Some(Box::new(draft.sides)),
                });
            }
        }
        records
    }
}
