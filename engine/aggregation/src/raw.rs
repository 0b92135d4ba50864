//! Leaves out of a record what an endpoint does not get raw: scrapes between those that
//! downsampling keeps, and series that aggregation replaces.

use crate::labels::{self, Series};
use crate::record;
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::Shaping;
use ringscrape_wal::definition::{Block, Id, Layout, Run};
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use std::ops::Range;
use std::sync::{Arc, Weak};

/// The caches are not swept for their size below this many entries.
const SWEEP_LEN_MIN: usize = 1_024;
/// A target without scrapes is forgotten this long after its interval.
const FORGET_MS: i64 = 10 * 60_000;

/// What is sent of a layout: these series, whose values are at these positions.
type Kept = Arc<(Arc<Layout>, Vec<Range<u32>>)>;
/// What was worked out from a `K`, by its id and the shape of its targets.
type Cache<K, V> = AHashMap<(Id, u64), (Weak<K>, V)>;

/// How far one pass over a target's scrapes has come.
#[derive(Debug, Clone, Copy)]
struct Pass {
    kept_ms: i64,
    last_ms: i64,
}

impl Pass {
    fn at(at_ms: i64) -> Self {
        Self {
            kept_ms: at_ms,
            last_ms: at_ms,
        }
    }

    /// Whether the scrape is kept, or `None` if it is of an interval that the pass has left.
    fn keeps(&mut self, at_ms: i64, interval_ms: i64) -> Option<bool> {
        let (own, kept) = (
            at_ms.div_euclid(interval_ms),
            self.kept_ms.div_euclid(interval_ms),
        );
        if own > kept {
            self.kept_ms = at_ms;
        }
        self.last_ms = self.last_ms.max(at_ms);
        (own >= kept).then_some(at_ms == self.kept_ms)
    }
}

/// One endpoint's filter in one shard.
#[derive(Debug)]
pub struct RawFilter {
    shaping: Arc<Shaping>,
    /// The ranges of series that are sent.
    blocks: Cache<Block, Vec<Range<u32>>>,
    /// `None` if all series are sent.
    layouts: Cache<Layout, Option<Kept>>,
    swept_len: usize,
    /// For each target, the pass over its newest scrapes, and one over older ones: a queue comes
    /// back to those that it held back for a handover.
    targets: AHashMap<u64, [Pass; 2]>,
    newest_ms: i64,
    /// A large record is asked for once for each request.
    last: Option<(Arc<Scrape>, Option<Arc<Scrape>>)>,
    empty: Arc<Layout>,
}

impl RawFilter {
    /// A filter that has seen nothing.
    pub fn new(shaping: Arc<Shaping>) -> Self {
        Self {
            shaping,
            blocks: AHashMap::new(),
            layouts: AHashMap::new(),
            swept_len: 0,
            targets: AHashMap::new(),
            newest_ms: 0,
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
        let is_due = self.is_due(scrape);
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
        let mut values = Vec::with_capacity(layout.len as usize);
        for range in ranges {
            let range = range.start as usize..range.end as usize;
            values.extend_from_slice(scrape.values.get(range).unwrap_or_default());
        }
        let sides = scrape.sides.as_deref().filter(|_| layout.len > 0);
        Some(Arc::new(Scrape {
            target: scrape.target.clone(),
            route: scrape.route.clone(),
            timestamp_ms: scrape.timestamp_ms,
            layout: layout.clone(),
            values,
            stale: stale.into(),
            sides: sides.map(|sides| Box::new(cut_sides(sides, ranges))),
        }))
    }

    /// Whether downsampling keeps a scrape: the first of its target in each interval.
    fn is_due(&mut self, scrape: &Scrape) -> bool {
        let (interval_ms, at_ms) = (self.shaping.downsampling_ms as i64, scrape.timestamp_ms);
        if interval_ms == 0 || scrape.layout.len == 0 || record::is_zeros(scrape) {
            return true;
        }
        self.newest_ms = at_ms;
        let passes = self.targets.entry(scrape.target.key);
        let [newest, older] = passes.or_insert([Pass::at(at_ms); 2]);
        let keeps = newest.keeps(at_ms, interval_ms);
        let keeps = keeps.or_else(|| older.keeps(at_ms, interval_ms));
        keeps.unwrap_or_else(|| {
            *older = Pass::at(at_ms);
            true
        })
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
        let oldest_ms = self.newest_ms - self.shaping.downsampling_ms as i64 - FORGET_MS;
        self.targets.retain(|_, [own, _]| own.last_ms >= oldest_ms);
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

/// The columns of the values at the positions in `ranges`, which are numbered anew.
fn cut_sides(sides: &OptionalColumns, ranges: &[Range<u32>]) -> OptionalColumns {
    let starts = ranges.iter().scan(0, |next, range| {
        Some(std::mem::replace(next, *next + range.len() as u32))
    });
    let starts = Vec::from_iter(starts);
    let moves = |index: &mut u32| {
        let at = ranges.partition_point(|range| range.end <= *index);
        let range = ranges.get(at).filter(|range| range.contains(index));
        range
            .inspect(|own| *index = starts[at] + (*index - own.start))
            .is_some()
    };
    let mut sides = sides.clone();
    sides.timestamps.retain_mut(|side| moves(&mut side.index));
    (sides.start_timestamps).retain_mut(|side| moves(&mut side.index));
    sides.exemplars.retain_mut(|side| moves(&mut side.index));
    sides.histograms.retain_mut(|side| moves(&mut side.index));
    sides.skipped.retain_mut(moves);
    sides
}
