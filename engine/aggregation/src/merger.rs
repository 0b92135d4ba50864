//! Joins the shards' parts of an interval into results, and names the next interval.

use crate::cell::Cell;
use crate::collector::{LOOKBACK_MS, Partial};
use crate::lane::{Lane, Naming};
use crate::record::result_key;
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::{AggregationRule, Output};
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// It must never change, since a series must stay in its lane.
const LANES: usize = 32;

/// How a rule ends in this process without waiting for the end of its interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ending {
    /// No result has a later timestamp.
    pub latest_ms: i64,
    /// Until this time, `sum` has inputs that no other node has scraped yet.
    pub until_ms: i64,
    /// Whether the results get staleness markers.
    pub has_markers: bool,
}

impl Ending {
    /// The process stops. In a cluster, its targets go on elsewhere by `moved_ms`.
    pub fn at_stop(now_ms: i64, moved_ms: Option<i64>) -> Self {
        // Prometheus and Mimir accept samples up to ten minutes ahead.
        let latest_ms = now_ms + LOOKBACK_MS;
        Self {
            latest_ms,
            until_ms: moved_ms.unwrap_or(0).min(latest_ms),
            has_markers: moved_ms.is_some(),
        }
    }

    /// The rule is removed. A rule that replaces it has no result until `now_ms + 2`.
    pub fn at_removal(now_ms: i64) -> Self {
        Self {
            latest_ms: now_ms,
            until_ms: 0,
            has_markers: true,
        }
    }
}

/// One rule's state for the whole process.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Merger {
    lanes: [Lane; LANES],
    /// The end of the open interval. A new rule begins with 0, an interval that holds nothing but
    /// tells where the records begin.
    end_ms: i64,
    /// The timestamp of the zeros that go before the last results, and of these.
    last_ms: (i64, i64),
    intervals: u64,
    /// Whether the last results are those of a previous run, which may not have logged them.
    #[serde(skip)]
    is_resumed: bool,
    #[serde(skip)]
    unfit_histograms: u64,
}

impl Merger {
    /// A new rule whose results are all later than `after_ms`.
    pub fn after(after_ms: i64) -> Self {
        Self {
            last_ms: (after_ms, after_ms),
            ..Self::default()
        }
    }

    pub(crate) fn resume(&mut self) {
        self.is_resumed = true;
    }

    /// The end of the interval that the collectors are to open.
    pub fn end_ms(&self) -> i64 {
        self.end_ms
    }

    /// Whether the end of this interval is so far ahead that the clock must have been set back.
    /// The interval is then closed at once.
    pub fn is_unreachable(rule: &AggregationRule, end_ms: i64, now_ms: i64) -> bool {
        end_ms > now_ms + rule.interval_ms as i64 + 2 * LOOKBACK_MS
    }

    /// Notes that the logs are not those of the checkpoint, so that they cannot tell which of its
    /// results were logged. Nearly always all were.
    pub fn forget_unlogged(&mut self) {
        self.is_resumed = false;
    }

    /// The number of series in the last `records` that have not ended.
    pub fn series(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.len() as u64).sum()
    }

    /// How many sums of histograms were left out since the last call, as their buckets did not fit.
    pub fn take_unfit_histograms(&mut self) -> u64 {
        std::mem::take(&mut self.unfit_histograms)
    }

    /// The results in the checkpoint that the previous run did not get into the logs. Call it
    /// before `merge`.
    pub fn unlogged(&mut self, naming: &Naming, partials: &[Partial]) -> Vec<Scrape> {
        if !self.is_resumed {
            return Vec::new();
        }
        let logged = || partials.iter().flat_map(|partial| &partial.logged);
        let mut records = self.records(naming);
        records.retain(|own| !logged().any(|one| *one == (own.target.key, own.timestamp_ms)));
        records
    }

    /// Works out the results of the open interval, and opens the next. `ending` is given if all
    /// collectors have closed it to end the rule. Returns whether it was the last.
    pub fn merge(
        &mut self,
        rule: &AggregationRule,
        partials: Vec<Partial>,
        ending: Option<Ending>,
        now_ms: i64,
    ) -> bool {
        self.is_resumed = false;
        let (interval_ms, end_ms) = (rule.interval_ms as i64, self.end_ms);
        let next_record_ms = partials.iter().filter_map(|one| one.next_record_ms).min();
        let is_last = ending.is_some_and(|ending| {
            let is_summed = rule.has(&[Output::Sum]) && end_ms + interval_ms < ending.until_ms;
            end_ms >= ending.latest_ms || (next_record_ms.is_none() && !is_summed)
        });
        let at_ms = match ending {
            _ if Self::is_unreachable(rule, end_ms, now_ms) => now_ms,
            Some(ending) => end_ms.min(ending.latest_ms).max(self.last_ms.1 + 1),
            None => end_ms.max(self.last_ms.1 + 1),
        };
        self.intervals += u64::from(end_ms > 0);
        self.update(rule, partials, at_ms);
        // Intervals without scrapes are skipped once PromQL would find no raw sample in them.
        let empty_ms = next_record_ms.map_or(now_ms, |own| own.saturating_sub(1).min(now_ms));
        let is_gap = empty_ms > at_ms + LOOKBACK_MS + interval_ms;
        let after_ms = if is_gap { empty_ms } else { at_ms };
        self.end_ms = (after_ms.div_euclid(interval_ms) + 1) * interval_ms;
        is_last
    }

    /// Ends all series, after the last interval. The markers come just before the next results
    /// would, which leaves that time to a process that starts again.
    pub fn end_all(&mut self, rule: &AggregationRule, ending: Ending) {
        let at_ms = (self.end_ms - 1).min(ending.latest_ms + 1);
        self.update(rule, Vec::new(), at_ms.max(self.last_ms.1 + 1));
    }

    fn update(&mut self, rule: &AggregationRule, partials: Vec<Partial>, at_ms: i64) {
        let start_ms = (at_ms - rule.interval_ms as i64).max(self.last_ms.1) + 1;
        self.last_ms = (start_ms, at_ms);
        let mut cells: [Vec<(Arc<[u8]>, Cell)>; LANES] = Default::default();
        for (labels, cell) in partials.into_iter().flat_map(|partial| partial.cells) {
            cells[(xxh3_64(&labels) % LANES as u64) as usize].push((labels, cell));
        }
        for (lane, cells) in self.lanes.iter_mut().zip(cells) {
            let mut merged = AHashMap::<Arc<[u8]>, Cell>::new();
            for (labels, cell) in cells {
                self.unfit_histograms += merged.entry(labels).or_default().merge(cell);
            }
            lane.update(rule, merged, self.intervals > rule.ignore_first_intervals);
        }
    }

    /// The target keys of a rule's results.
    pub fn keys(rule: &AggregationRule) -> impl Iterator<Item = u64> {
        (0..LANES as u8).map(|lane| result_key(rule.fingerprint, lane))
    }

    /// The last results. Each record belongs in the shard of its target's key.
    pub fn records(&mut self, naming: &Naming) -> Vec<Scrape> {
        let lanes = self.lanes.iter_mut().zip(Self::keys(&naming.rule));
        let records = lanes.flat_map(|(lane, key)| lane.records(naming, key, self.last_ms));
        records.collect()
    }
}
