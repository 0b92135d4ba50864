//! Leaves out of a record what an endpoint does not get raw: scrapes between those that
//! downsampling keeps, and series that aggregation replaces.

use crate::cut::cut_record;
use crate::downsampling::Guess;
use crate::labels::{self, Series};
use crate::record;
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::Shaping;
use ringscrape_wal::definition::{Block, Id, Layout, Run};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::{Arc, Weak};

/// The caches are not swept for their size below this many entries.
const SWEEP_LEN_MIN: usize = 1_024;

/// What is sent of a layout: these series, whose values are at these positions.
type Kept = Arc<(Arc<Layout>, Vec<Range<u32>>)>;
/// What was worked out from a `K`, by its id and the shape of its targets.
type Cache<K, V> = AHashMap<(Id, u64), (Weak<K>, V)>;

/// One endpoint's filter in one shard.
#[derive(Debug)]
pub struct RawFilter {
    shaping: Arc<Shaping>,
    /// The ranges of series that are sent.
    blocks: Cache<Block, Vec<Range<u32>>>,
    /// `None` if all series are sent.
    layouts: Cache<Layout, Option<Kept>>,
    swept_len: usize,
    /// Whether downsampling has left the records out, but for their staleness markers.
    is_thinned: bool,
    guess: Guess,
    /// A large record is asked for once for each request.
    last: Option<(Arc<Scrape>, Option<Arc<Scrape>>)>,
    empty: Arc<Layout>,
}

impl RawFilter {
    /// A filter for records that were not logged with any settings of the endpoint.
    pub fn new(shaping: Arc<Shaping>) -> Self {
        Self::stated(shaping, false)
    }

    pub(crate) fn stated(shaping: Arc<Shaping>, is_thinned: bool) -> Self {
        Self {
            shaping,
            blocks: AHashMap::new(),
            layouts: AHashMap::new(),
            swept_len: 0,
            is_thinned,
            guess: Guess::default(),
            last: None,
            empty: Layout::new(Box::default()),
        }
    }

    /// Its settings.
    pub fn shaping(&self) -> &Arc<Shaping> {
        &self.shaping
    }

    /// What is sent of a record, if anything. A record may be given again.
    pub fn apply(&mut self, scrape: &Arc<Scrape>) -> Option<Arc<Scrape>> {
        if record::is_own(scrape) {
            return Some(scrape.clone());
        }
        if let Some((_, sent)) = self.last.as_ref().filter(|own| Arc::ptr_eq(&own.0, scrape)) {
            return sent.clone();
        }
        if self.blocks.len() + self.layouts.len() > SWEEP_LEN_MIN.max(2 * self.swept_len) {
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
        let is_due = !self.is_thinned && self.guess.keeps(scrape, shaping.downsampling_ms as i64);
        let reads = |name: &str| shaping.rules.iter().any(|rule| rule.match_reads(name));
        let shape = (!is_all_or_none).then(|| labels::shape(&scrape.target, reads));
        let (kept, stale) = match shape {
            Some(shape) => (
                is_due.then(|| self.kept(scrape, shape)).flatten(),
                self.cut(&scrape.stale, scrape, shape).0,
            ),
            None => (None, scrape.stale.to_vec()),
        };
        let (layout, ranges) = match &kept {
            _ if !is_due => (&self.empty, &[][..]),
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

    fn kept(&mut self, scrape: &Scrape, shape: u64) -> Option<Kept> {
        let key = (scrape.layout.id, shape);
        if let Some((_, kept)) = self.layouts.get(&key) {
            return kept.clone();
        }
        let (runs, ranges) = self.cut(&scrape.layout.runs, scrape, shape);
        let layout = Layout::new(runs.into());
        let kept = (layout.len < scrape.layout.len).then(|| Arc::new((layout, ranges)));
        (self.layouts).insert(key, (Arc::downgrade(&scrape.layout), kept.clone()));
        kept
    }

    /// The parts of `runs` that are sent, and their positions.
    fn cut(&mut self, runs: &[Run], scrape: &Scrape, shape: u64) -> (Vec<Run>, Vec<Range<u32>>) {
        let (mut kept, mut positions, mut position) = (Vec::new(), Vec::new(), 0);
        for run in runs {
            let (_, ranges) = self.blocks.entry((run.block.id, shape)).or_insert_with(|| {
                let ranges = sent_ranges(&self.shaping, &run.block, scrape);
                (Arc::downgrade(&run.block), ranges)
            });
            let first = ranges.partition_point(|range| range.end <= run.from);
            for range in ranges[first..].iter().take_while(|own| own.start < run.to) {
                let (from, to) = (range.start.max(run.from), range.end.min(run.to));
                let block = run.block.clone();
                kept.push(Run { block, from, to });
                positions.push(position + (from - run.from)..position + (to - run.from));
            }
            position += run.to - run.from;
        }
        (kept, positions)
    }

    /// Frees what belongs to series and targets that no longer exist.
    pub fn sweep(&mut self) {
        self.last = None;
        self.layouts.retain(|_, (own, _)| own.strong_count() > 0);
        self.blocks.retain(|_, (own, _)| own.strong_count() > 0);
        self.swept_len = self.blocks.len() + self.layouts.len();
        self.guess.sweep(self.shaping.downsampling_ms as i64);
    }
}

fn sent_ranges(shaping: &Shaping, block: &Block, scrape: &Scrape) -> Vec<Range<u32>> {
    let block = block.labels.peek();
    let (mut ranges, mut series) = (Vec::<Range<u32>>::new(), Series::default());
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
