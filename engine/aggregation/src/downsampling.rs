//! Chooses the samples that downsampling keeps: the first of each series in each interval.

use crate::cut::cut_record;
use crate::record;
use ahash::AHashMap;
use ringscrape_wal::definition::{Id, Layout, Run};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// A target without scrapes is forgotten this long after its interval.
const FORGET_MS: i64 = 10 * 60_000;

/// What is kept of a scrape, besides its staleness markers.
#[derive(Debug)]
pub(crate) enum Kept {
    All,
    /// The samples in this record, which is logged beside the scrape.
    Some(Scrape),
    Nothing,
}

/// What downsampling has kept of one target in the current interval.
#[derive(Debug, Clone, Default)]
pub(crate) struct Thinning {
    /// The number of the interval, whether the last scrape succeeded, and its series.
    last: Option<(i64, bool, Arc<Layout>)>,
    /// The positions of the series that have had no new sample in this interval, ascending.
    waiting: Vec<u32>,
    /// The timestamp of the last scrape.
    pub(crate) last_ms: i64,
}

impl Thinning {
    /// A target that fails or recovers is kept whole, so that `up` tells why its series end.
    pub(crate) fn keep(&mut self, scrape: &Scrape, interval_ms: i64) -> Kept {
        let (number, is_up) = (
            scrape.timestamp_ms.div_euclid(interval_ms),
            record::is_up(scrape),
        );
        let skipped = scrape
            .sides
            .as_ref()
            .map_or(&[][..], |sides| &sides.skipped);
        self.last_ms = scrape.timestamp_ms;
        let last = self.last.replace((number, is_up, scrape.layout.clone()));
        let Some((.., layout)) = last.filter(|last| (last.0, last.1) == (number, is_up)) else {
            self.waiting = skipped.to_vec();
            return Kept::All;
        };
        if layout.id != scrape.layout.id {
            self.waiting = self.waiting_in(&scrape.layout, &layout);
        }
        let is_new = |position: &mut u32| skipped.binary_search(position).is_err();
        let new = Vec::from_iter(self.waiting.extract_if(.., is_new));
        match new.is_empty() {
            true => Kept::Nothing,
            false => Kept::Some(only(scrape, &new)),
        }
    }

    /// The positions in `layout` of the series that are waiting, or were not there `before`.
    fn waiting_in(&self, layout: &Layout, before: &Layout) -> Vec<u32> {
        let mut known =
            Vec::from_iter(placed(before).map(|(at, run)| (run.block.id, run.from, run.to, at)));
        known.sort_unstable();
        let mut waiting = Vec::new();
        for (start, run) in placed(layout) {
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
                    self.waiting
                        .partition_point(|own| *own < at + (index - from))
                };
                let carried = &self.waiting[before(shared.start)..before(shared.end)];
                waiting.extend(carried.iter().map(|old| position(old - at + from)));
                next = shared.end;
            }
            waiting.extend((next..run.to).map(position));
        }
        waiting
    }
}

/// A layout's runs, each with the position of its first series.
fn placed(layout: &Layout) -> impl Iterator<Item = (u32, &Run)> {
    layout.runs.iter().scan(0, |next, run| {
        Some((std::mem::replace(next, *next + (run.to - run.from)), run))
    })
}

/// A record with the samples at these ascending positions.
fn only(scrape: &Scrape, mut positions: &[u32]) -> Scrape {
    let (mut runs, mut ranges) = (Vec::new(), Vec::<Range<u32>>::new());
    for (start, run) in placed(&scrape.layout) {
        let count = positions.partition_point(|own| *own < start + (run.to - run.from));
        for chunk in positions[..count].chunk_by(|a, b| a + 1 == *b) {
            let (from, len) = (run.from + (chunk[0] - start), chunk.len() as u32);
            let (block, to) = (run.block.clone(), from + len);
            runs.push(Run { block, from, to });
            ranges.push(chunk[0]..chunk[0] + len);
        }
        positions = &positions[count..];
    }
    cut_record(scrape, Layout::new(runs.into()), &ranges)
}

/// Thins records that were logged without a decision: a backfill, or the backlog of `f3ba5ddf`.
/// They may be read in any order, so it keeps a whole scrape whenever it is in doubt.
#[derive(Debug, Default)]
pub(crate) struct Guess {
    /// The timestamp and the layout of each target's last scrape that was kept.
    kept: AHashMap<u64, (i64, Id)>,
    newest_ms: i64,
}

impl Guess {
    pub(crate) fn keeps(&mut self, scrape: &Scrape, interval_ms: i64) -> bool {
        let sides = scrape.sides.as_deref();
        let has_own_times = sides.is_some_and(|own| !own.timestamps.is_empty());
        if interval_ms == 0 || scrape.layout.len == 0 || has_own_times {
            return true;
        }
        let (at_ms, layout) = (scrape.timestamp_ms, scrape.layout.id);
        self.newest_ms = at_ms;
        let kept = self
            .kept
            .entry(scrape.target.key)
            .or_insert((at_ms, layout));
        if kept.0.div_euclid(interval_ms) != at_ms.div_euclid(interval_ms) || kept.1 != layout {
            *kept = (at_ms, layout);
        }
        at_ms <= kept.0
    }

    pub(crate) fn sweep(&mut self, interval_ms: i64) {
        let oldest_ms = self.newest_ms - interval_ms - FORGET_MS;
        self.kept.retain(|_, (at_ms, _)| *at_ms >= oldest_ms);
    }
}
