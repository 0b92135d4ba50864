//! Filters out of a record the samples that an endpoint must not get in raw form: those that
//! downsampling drops, and those of series that aggregation replaces.

use crate::cut::cut_record;
use crate::downsampling::BacklogDownsampler;
use crate::labels::{self, SeriesLabels};
use crate::record;
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::Shaping;
use ringscrape_wal::definition::{Block, Id, Layout, Run};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::{Arc, Weak};

/// Growth of the caches triggers a sweep only above this many entries.
const SWEEP_LEN_MIN: usize = 1_024;

/// The part of a layout that is sent: the reduced layout, and the positions of its values in the
/// original record.
type SentSeries = Arc<(Arc<Layout>, Vec<Range<u32>>)>;
/// Caches a `V` that was computed from a block or layout `K`. The key is the id of the `K` and the
/// target's `labels::shape`.
type Cache<K, V> = AHashMap<(Id, u64), (Weak<K>, V)>;

/// Removes the downsampled and aggregated samples from the records that one shard sends to one
/// endpoint.
#[derive(Debug)]
pub struct RawFilter {
    shaping: Arc<Shaping>,
    /// For each block, the ranges of series that are sent.
    blocks: Cache<Block, Vec<Range<u32>>>,
    /// For each layout, the part that is sent, or `None` if all series are sent.
    layouts: Cache<Layout, Option<SentSeries>>,
    /// The number of cache entries after the last sweep.
    len_after_sweep: usize,
    /// Whether only the staleness markers of the current WAL record are sent, because downsampling
    /// sends its other samples as results.
    drops_samples: bool,
    backlog_downsampler: BacklogDownsampler,
    /// The last record and what is sent of it. A large record spans several requests, and is passed
    /// to `apply` for each.
    last: Option<(Arc<Scrape>, Option<Arc<Scrape>>)>,
    empty_layout: Arc<Layout>,
}

impl RawFilter {
    /// Creates a filter for records that state no coverage for the endpoint, to which its current
    /// settings then apply.
    pub fn new(shaping: Arc<Shaping>) -> Self {
        Self::from_coverage(shaping, false)
    }

    pub(crate) fn from_coverage(shaping: Arc<Shaping>, is_thinned: bool) -> Self {
        Self {
            shaping,
            blocks: AHashMap::new(),
            layouts: AHashMap::new(),
            len_after_sweep: 0,
            drops_samples: is_thinned,
            backlog_downsampler: BacklogDownsampler::default(),
            last: None,
            empty_layout: Layout::new(Box::default()),
        }
    }

    /// The downsampling and aggregation settings that the filter applies.
    pub fn shaping(&self) -> &Arc<Shaping> {
        &self.shaping
    }

    /// Returns the part of a record that is sent, if any. It may be called repeatedly for the same
    /// record.
    pub fn apply(&mut self, scrape: &Arc<Scrape>) -> Option<Arc<Scrape>> {
        if record::is_result_or_note(scrape) {
            return Some(scrape.clone());
        }
        if let Some((_, sent)) = self
            .last
            .as_ref()
            .filter(|last| Arc::ptr_eq(&last.0, scrape))
        {
            return sent.clone();
        }
        if self.blocks.len() + self.layouts.len() > SWEEP_LEN_MIN.max(2 * self.len_after_sweep) {
            self.sweep();
        }
        let sent = self.filter(scrape);
        self.last = Some((scrape.clone(), sent.clone()));
        sent
    }

    fn filter(&mut self, scrape: &Arc<Scrape>) -> Option<Arc<Scrape>> {
        let shaping = self.shaping.clone();
        let matches_all = shaping.rules.iter().any(|rule| rule.selectors.is_empty());
        let of_matched = shaping.sends_raw(true);
        let is_uniform = shaping.rules.is_empty() || of_matched == shaping.sends_raw(false);
        let is_all_or_none = matches_all || is_uniform;
        if is_all_or_none && !shaping.sends_raw(matches_all) {
            return None;
        }
        let is_due = !self.drops_samples
            && self
                .backlog_downsampler
                .keeps(scrape, shaping.downsampling_ms as i64);
        let reads = |name: &str| shaping.rules.iter().any(|rule| rule.match_reads(name));
        let shape = (!is_all_or_none).then(|| labels::shape(&scrape.target, reads));
        let (kept, stale) = match shape {
            Some(shape) => (
                is_due.then(|| self.sent_series(scrape, shape)).flatten(),
                self.sent_runs(&scrape.stale, scrape, shape).0,
            ),
            None => (None, scrape.stale.to_vec()),
        };
        let (layout, ranges) = match &kept {
            _ if !is_due => (&self.empty_layout, &[][..]),
            Some(kept) => (&kept.0, &*kept.1),
            None if scrape.stale.is_empty() || shape.is_none() => return Some(scrape.clone()),
            None => {
                let stale = stale.into();
                let all = Scrape::clone(scrape);
                return Some(Arc::new(Scrape { stale, ..all }));
            }
        };
        if layout.len == 0 && stale.is_empty() {
            return None;
        }
        let stale = stale.into();
        Some(Arc::new(Scrape {
            stale,
            ..cut_record(scrape, layout.clone(), ranges)
        }))
    }

    fn sent_series(&mut self, scrape: &Scrape, shape: u64) -> Option<SentSeries> {
        let key = (scrape.layout.id, shape);
        if let Some((_, kept)) = self.layouts.get(&key) {
            return kept.clone();
        }
        let (runs, ranges) = self.sent_runs(&scrape.layout.runs, scrape, shape);
        let layout = Layout::new(runs.into());
        let kept = (layout.len < scrape.layout.len).then(|| Arc::new((layout, ranges)));
        self.layouts
            .insert(key, (Arc::downgrade(&scrape.layout), kept.clone()));
        kept
    }

    /// The parts of `runs` that are sent, and their positions.
    fn sent_runs(
        &mut self,
        runs: &[Run],
        scrape: &Scrape,
        shape: u64,
    ) -> (Vec<Run>, Vec<Range<u32>>) {
        let mut kept = Vec::new();
        let mut positions = Vec::new();
        let mut position = 0;
        for run in runs {
            let (_, ranges) = self.blocks.entry((run.block.id, shape)).or_insert_with(|| {
                let ranges = sent_ranges(&self.shaping, &run.block, scrape);
                (Arc::downgrade(&run.block), ranges)
            });
            let first = ranges.partition_point(|range| range.end <= run.from);
            for range in ranges[first..]
                .iter()
                .take_while(|range| range.start < run.to)
            {
                let from = range.start.max(run.from);
                let to = range.end.min(run.to);
                let block = run.block.clone();
                kept.push(Run { block, from, to });
                positions.push(position + (from - run.from)..position + (to - run.from));
            }
            position += run.to - run.from;
        }
        (kept, positions)
    }

    /// Frees the cache entries of series and targets that no longer exist.
    pub fn sweep(&mut self) {
        self.last = None;
        self.layouts
            .retain(|_, (layout, _)| layout.strong_count() > 0);
        self.blocks.retain(|_, (block, _)| block.strong_count() > 0);
        self.len_after_sweep = self.blocks.len() + self.layouts.len();
        self.backlog_downsampler
            .sweep(self.shaping.downsampling_ms as i64);
    }
}

fn sent_ranges(shaping: &Shaping, block: &Block, scrape: &Scrape) -> Vec<Range<u32>> {
    let block = block.labels.peek();
    let mut ranges = Vec::<Range<u32>>::new();
    let mut series = SeriesLabels::default();
    for index in 0..block.entries.len() as u32 {
        let is_read = series.read(&block, index, &scrape.target);
        let mut rules = shaping.rules.iter();
        let is_matched = is_read && rules.any(|rule| rule.matches(|name| series.get(name)));
        let is_sent = shaping.sends_raw(is_matched);
        match ranges.last_mut() {
            _ if !is_sent => {}
            Some(last) if last.end == index => last.end += 1,
            _ => ranges.push(index..index + 1),
        }
    }
    ranges
}
