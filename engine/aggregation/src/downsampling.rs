//! Chooses the samples that downsampling keeps: the first of each series in each interval.

use crate::cut::cut_record;
use crate::record;
use ahash::AHashMap;
use ringscrape_wal::definition::{Id, Layout, Run};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// A target without scrapes is forgotten this long after its interval.
const TARGET_RETENTION_MS: i64 = 10 * 60_000;

/// What is kept of a scrape, besides its staleness markers.
#[derive(Debug)]
pub(crate) enum KeptSamples {
    All,
    /// Only the samples in this partial record, which is appended in addition to the scrape.
    Some(Scrape),
    Nothing,
}

/// What downsampling has kept of one target in the current interval.
#[derive(Debug, Clone, Default)]
pub(crate) struct Downsampler {
    /// For the last scrape: the number of its downsampling interval, whether it succeeded, and its
    /// layout.
    last: Option<(i64, bool, Arc<Layout>)>,
    /// The positions of the series that have had no new sample in this interval, ascending.
    pending_positions: Vec<u32>,
    /// The timestamp of the last scrape.
    pub(crate) last_ms: i64,
}

impl Downsampler {
    /// Decides what to keep of a scrape. The first scrape after a target fails or recovers is kept
    /// whole, so that `up` shows why its series end.
    pub(crate) fn keep(&mut self, scrape: &Scrape, interval_ms: i64) -> KeptSamples {
        let number = scrape.timestamp_ms.div_euclid(interval_ms);
        let is_up = record::is_up(scrape);
        let skipped = scrape
            .sides
            .as_ref()
            .map_or(&[][..], |sides| &sides.skipped);
        self.last_ms = scrape.timestamp_ms;
        let last = self.last.replace((number, is_up, scrape.layout.clone()));
        let Some((.., layout)) = last.filter(|last| (last.0, last.1) == (number, is_up)) else {
            self.pending_positions = skipped.to_vec();
            return KeptSamples::All;
        };
        if layout.id != scrape.layout.id {
            self.pending_positions = self.remap_pending(&scrape.layout, &layout);
        }
        let is_new = |position: &mut u32| skipped.binary_search(position).is_err();
        let new = Vec::from_iter(self.pending_positions.extract_if(.., is_new));
        match new.is_empty() {
            true => KeptSamples::Nothing,
            false => KeptSamples::Some(partial_record(scrape, &new)),
        }
    }

    /// Maps `pending_positions` from the layout `before` to `layout`, and adds the positions of the
    /// series that are new in `layout`.
    fn remap_pending(&self, layout: &Layout, before: &Layout) -> Vec<u32> {
        let mut known = Vec::from_iter(
            runs_with_positions(before).map(|(at, run)| (run.block.id, run.from, run.to, at)),
        );
        known.sort_unstable();
        let mut waiting = Vec::new();
        for (start, run) in runs_with_positions(layout) {
            let position = |index: u32| start + (index - run.from);
            let first =
                known.partition_point(|(id, _, to, _)| (*id, *to) <= (run.block.id, run.from));
            let overlaps =
                |(id, from, ..): &&(Id, u32, u32, u32)| *id == run.block.id && *from < run.to;
            let mut next = run.from;
            for (_, from, to, at) in known[first..].iter().take_while(overlaps) {
                let shared = next.max(*from)..run.to.min(*to);
                waiting.extend((next..shared.start).map(position));
                let before = |index| {
                    self.pending_positions
                        .partition_point(|pending| *pending < at + (index - from))
                };
                let carried = &self.pending_positions[before(shared.start)..before(shared.end)];
                waiting.extend(carried.iter().map(|old| position(old - at + from)));
                next = shared.end;
            }
            waiting.extend((next..run.to).map(position));
        }
        waiting
    }
}

/// A layout's runs, each with the position of its first series.
fn runs_with_positions(layout: &Layout) -> impl Iterator<Item = (u32, &Run)> {
    layout.runs.iter().scan(0, |next, run| {
        Some((std::mem::replace(next, *next + (run.to - run.from)), run))
    })
}

/// A record with the samples at these ascending positions.
fn partial_record(scrape: &Scrape, mut positions: &[u32]) -> Scrape {
    let mut runs = Vec::new();
    let mut ranges = Vec::<Range<u32>>::new();
    for (start, run) in runs_with_positions(&scrape.layout) {
        let count = positions.partition_point(|position| *position < start + (run.to - run.from));
        for chunk in positions[..count].chunk_by(|a, b| a + 1 == *b) {
            let from = run.from + (chunk[0] - start);
            let len = chunk.len() as u32;
            let block = run.block.clone();
            let to = from + len;
            runs.push(Run { block, from, to });
            ranges.push(chunk[0]..chunk[0] + len);
        }
        positions = &positions[count..];
    }
    cut_record(scrape, Layout::new(runs.into()), &ranges)
}

/// Downsamples records that carry no decision in their route: those of a backfill, or a backlog of
/// the old release `f3ba5ddf`. They may be read in any order, so in case of doubt a scrape is kept
/// whole.
#[derive(Debug, Default)]
pub(crate) struct BacklogDownsampler {
    /// The timestamp and the layout of each target's last scrape that was kept.
    last_kept: AHashMap<u64, (i64, Id)>,
    newest_ms: i64,
}

impl BacklogDownsampler {
    pub(crate) fn keeps(&mut self, scrape: &Scrape, interval_ms: i64) -> bool {
        let sides = scrape.sides.as_deref();
        let has_own_times = sides.is_some_and(|columns| !columns.timestamps.is_empty());
        if interval_ms == 0 || scrape.layout.len == 0 || has_own_times {
            return true;
        }
        let at_ms = scrape.timestamp_ms;
        let layout = scrape.layout.id;
        self.newest_ms = at_ms;
        let kept = self
            .last_kept
            .entry(scrape.target.key)
            .or_insert((at_ms, layout));
        if kept.0.div_euclid(interval_ms) != at_ms.div_euclid(interval_ms) || kept.1 != layout {
            *kept = (at_ms, layout);
        }
        at_ms <= kept.0
    }

    pub(crate) fn sweep(&mut self, interval_ms: i64) {
        let oldest_ms = self.newest_ms - interval_ms - TARGET_RETENTION_MS;
        self.last_kept.retain(|_, (at_ms, _)| *at_ms >= oldest_ms);
    }
}
