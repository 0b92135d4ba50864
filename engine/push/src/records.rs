//! Groups the samples of one request into records.
//!
//! A record can hold only one sample of a series, so a further sample goes into the next record of
//! the series' source (see `table`). The grouping depends on the request alone, so a repeated
//! request gives the same records.

use crate::decode::Sample;
use crate::table::{SeriesPosition, SeriesTable};
use ahash::AHashMap;
use ringscrape_wal::definition::{Layout, Route, Run};
use ringscrape_wal::scrape::{Exemplar, OptionalColumns, Scrape, SideBytes, SideTimestamp};
use std::sync::Arc;

/// The most samples in a record. A shard attends to its scrapes only between two records, so each
/// must be quick to append.
const SAMPLES_MAX: usize = 4_096;
const BYTES_SOFT_MAX: usize = 1 << 20;
/// An estimate of a record's memory besides its samples.
pub(crate) const RECORD_BYTES: usize = 768;

/// A record that is being built.
#[derive(Debug, Default)]
struct RecordDraft {
    /// The first series and the length of each run.
    runs: Vec<(SeriesPosition, u32)>,
    values: Vec<f64>,
    sides: OptionalColumns,
    /// The size of the record's labels and histograms.
    bytes: usize,
}

/// The records that are being built for one source.
#[derive(Debug, Default)]
struct SourceDrafts {
    source: u32,
    drafts: Vec<RecordDraft>,
    /// The index of the first draft that still takes samples.
    first_open: usize,
}

#[derive(Debug, Default)]
pub(crate) struct RecordBuilder {
    sources: Vec<SourceDrafts>,
    indexes: AHashMap<u32, usize>,
    last_used_index: usize,
}

impl RecordBuilder {
    #[inline]
    fn drafts_of(&mut self, source: u32) -> &mut SourceDrafts {
        if self
            .sources
            .get(self.last_used_index)
            .is_none_or(|of_source| of_source.source != source)
        {
            self.last_used_index = *self.indexes.entry(source).or_insert_with(|| {
                self.sources.push(SourceDrafts {
                    source,
                    ..SourceDrafts::default()
                });
                self.sources.len() - 1
            });
        }
        &mut self.sources[self.last_used_index]
    }

    /// Adds a sample of the series at `place`. Returns whether it has started a new record.
    #[inline(always)]
    pub(crate) fn add(
        &mut self,
        table: &mut SeriesTable,
        place: SeriesPosition,
        label_bytes: usize,
        sample: Sample,
    ) -> bool {
        let request = table.request;
        let (entry, source) = table.entry(place);
        let of_source = self.drafts_of(source);
        let number = match entry.request == request {
            true => of_source.first_open.max(entry.record as usize + 1),
            false => of_source.first_open,
        };
        entry.request = request;
        entry.record = number as u32;
        if number == of_source.drafts.len() {
            let last = table.source(source).layout.as_ref().filter(|_| number == 0);
            let mut draft = RecordDraft::default();
            let len = last.map_or(1, |layout| layout.len as usize);
            draft.values.reserve_exact(len);
            draft.sides.timestamps.reserve_exact(len);
            of_source.drafts.push(draft);
        }
        let draft = &mut of_source.drafts[number];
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
        if draft.values.len() == SAMPLES_MAX || draft.bytes > BYTES_SOFT_MAX {
            of_source.first_open = number + 1;
        }
        index == 0
    }

    /// Attaches exemplars to their series' latest sample in this request. If there is none, they
    /// stay in `exemplars`.
    pub(crate) fn attach(
        &mut self,
        table: &mut SeriesTable,
        place: SeriesPosition,
        exemplars: &mut Vec<Exemplar>,
    ) {
        let request = table.request;
        let (entry, source) = table.entry(place);
        if entry.request != request {
            return;
        }
        let draft = &mut self.drafts_of(source).drafts[entry.record as usize];
        let mut start = draft.values.len() as u32;
        for (first, len) in draft.runs.iter().rev() {
            start -= len;
            if first.block == place.block && (first.index..first.index + len).contains(&place.index)
            {
                let index = start + place.index - first.index;
                let placed = exemplars
                    .drain(..)
                    .map(|exemplar| Exemplar { index, ..exemplar });
                return draft.sides.exemplars.extend(placed);
            }
        }
    }

    /// Returns the finished records. Their timestamp is the time of arrival, on which lag,
    /// retention and fences are based.
    pub(crate) fn finish(
        self,
        table: &mut SeriesTable,
        route: &Arc<Route>,
        now_ms: i64,
    ) -> Vec<Scrape> {
        let mut records = Vec::new();
        for of_source in self.sources {
            for mut draft in of_source.drafts {
                let runs = Box::from_iter(draft.runs.iter().map(|&(first, len)| Run {
                    block: table.use_block(first.block, len),
                    from: first.index,
                    to: first.index + len,
                }));
                let source = table.source(of_source.source);
                let span = |run: &Run| (run.block.id, run.from, run.to);
                source
                    .layout
                    .take_if(|last| last.runs.iter().map(span).ne(runs.iter().map(span)));
                draft.sides.exemplars.sort_by_key(|exemplar| exemplar.index);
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
