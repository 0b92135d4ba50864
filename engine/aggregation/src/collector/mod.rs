//! Reduces one shard's records to one partial result for each interval of a rule.
//!
//! An interval holds the scrapes with timestamps after its start, up to and including its end. One
//! interval is open at a time. Later records wait in memory while slow scrapes of the open one may
//! still follow, which is at most a scrape timeout. So at the close, the state is that of exactly
//! the interval's end, and a checkpoint needs only the position of the first waiting record.

mod close;
mod dedup;
mod handover;
mod saved;

use crate::cell::{Cell, Needs};
use crate::plan::Plans;
use crate::record::{self, Note};
use crate::target::{Counts, Interval, Tracked};
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// How long PromQL takes a series without a staleness marker to be there.
pub(crate) const LOOKBACK_MS: i64 = 5 * 60_000;
/// Reading a series' labels takes about as long as adding this many samples.
const WORK_PER_SERIES: usize = 100;

/// What a collector must know of its surroundings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// The longest scrape interval among the shard's targets for the endpoint; 0 if it has none.
    pub scrape_interval_ms: i64,
    /// Their longest scrape timeout.
    pub scrape_timeout_ms: i64,
    /// A hash of the jobs' settings. When it changes, old series may turn up under new labels.
    pub jobs_hash: u64,
    /// Whether the process is a node of a cluster.
    pub is_clustered: bool,
}

/// The time for which the first value of an input is no increase, because the input may be old.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Baseline {
    from_ms: i64,
    /// Whether it includes all earlier scrapes.
    has_earlier: bool,
    /// Whether it is that of a start, and no scrape has followed yet.
    awaits_scrape: bool,
}

/// One shard's part of one interval.
#[derive(Debug)]
pub struct Partial {
    pub(crate) cells: Vec<(Arc<[u8]>, Cell)>,
    /// The earliest timestamp among the records of later intervals.
    pub(crate) next_record_ms: Option<i64>,
    /// The key and timestamp of the results that the previous run has logged since its checkpoint.
    pub(crate) logged: Vec<(u64, i64)>,
    /// The collector's part of the checkpoint.
    pub state: Vec<u8>,
    /// From where the log is needed once that checkpoint is saved.
    pub resume: Position,
    /// The number of inputs that have not ended.
    pub inputs: u64,
}

/// One rule's state in one shard.
#[derive(Debug)]
pub struct Collector {
    rule: Arc<AggregationRule>,
    needs: Needs,
    conditions: Conditions,
    plans: Plans,
    /// In a fixed order, so that the same values always give the same rounded sum.
    targets: BTreeMap<u64, Tracked>,
    cells: Vec<Cell>,
    counts: Counts,
    /// The end of the open interval; `None` until the merger has named it.
    open_ms: Option<i64>,
    closed_ms: i64,
    baseline: Baseline,
    read: Position,
    /// The latest timestamp that has been read.
    newest_ms: i64,
    /// The time of the last call of `work`.
    now_ms: i64,
    /// Records that have been read, but not looked at for the open interval.
    unsorted: VecDeque<Entry>,
    /// Records of later intervals, all before `unsorted` in the log.
    later: Vec<Entry>,
    /// With `dedup_interval`: each target's scrapes whose samples no newer one has replaced.
    held: AHashMap<u64, Vec<Arc<Scrape>>>,
    /// After a restart: how far the previous run had read, and the end of the interval it closed.
    replayed: (Position, i64),
    /// After a restart, until the first close: see `Partial::logged`.
    logged: Option<Vec<(u64, i64)>>,
}

impl Collector {
    /// Starts a new rule at a position of the log.
    pub fn new(
        rule: Arc<AggregationRule>,
        from: Position,
        conditions: Conditions,
        now_ms: i64,
    ) -> Self {
        Self {
            needs: Needs::of(&rule),
            rule,
            conditions,
            plans: Plans::default(),
            targets: BTreeMap::new(),
            cells: Vec::new(),
            counts: Counts::default(),
            open_ms: None,
            closed_ms: 0,
            baseline: Baseline {
                from_ms: now_ms,
                has_earlier: true,
                awaits_scrape: true,
            },
            read: from,
            newest_ms: 0,
            now_ms,
            unsorted: VecDeque::new(),
            later: Vec::new(),
            held: AHashMap::new(),
            replayed: (from, 0),
            logged: None,
        }
    }

    /// Applies other settings of a rule with the same fingerprint.
    pub fn set_rule(&mut self, rule: Arc<AggregationRule>) {
        debug_assert_eq!(rule.fingerprint, self.rule.fingerprint);
        self.rule = rule;
    }

    /// Tells the collector of its present surroundings.
    pub fn observe(&mut self, mut conditions: Conditions, now_ms: i64) {
        let before = self.conditions;
        if conditions.jobs_hash != before.jobs_hash {
            self.begin_baseline(now_ms);
        }
        // After a restart, old records are read before there are targets.
        if conditions.scrape_interval_ms == 0 {
            conditions.scrape_interval_ms = before.scrape_interval_ms;
            conditions.scrape_timeout_ms = before.scrape_timeout_ms;
        }
        self.conditions = conditions;
    }

    fn begin_baseline(&mut self, now_ms: i64) {
        self.baseline.has_earlier = self.is_baseline(self.closed_ms);
        self.baseline.from_ms = now_ms;
    }

    /// Lets the baseline of a start begin with the first scrape, since discovery and joining a
    /// cluster take time. Outside a cluster, a stated length counts from the start, as in vmagent.
    fn note_scrape(&mut self, at_ms: i64) {
        let own = &mut self.baseline;
        if at_ms >= own.from_ms && std::mem::take(&mut own.awaits_scrape) {
            let is_default = self.rule.ignore_first_sample_interval_ms.is_none();
            if self.conditions.is_clustered || (is_default && at_ms < own.from_ms + LOOKBACK_MS) {
                own.from_ms = at_ms;
            }
        }
    }

    /// Leaves out a target that is a second or later replica.
    pub fn ignore_replica(&mut self, key: u64) {
        self.targets.entry(key).or_default().is_replica = true;
    }

    /// The end of the open interval.
    pub fn open_ms(&self) -> Option<i64> {
        self.open_ms
    }

    /// Opens the interval that the merger has named.
    pub fn open(&mut self, end_ms: i64) {
        self.open_ms = Some(end_ms);
        for entry in self.later.drain(..).rev() {
            self.unsorted.push_front(entry);
        }
    }

    /// Where reading continues, or `None` if no more records of the open interval can follow.
    pub fn wanted(&self) -> Option<Position> {
        let end_ms = self.open_ms.unwrap_or(self.closed_ms);
        let slack_ms = self.conditions.scrape_timeout_ms.max(10_000) + 2_000;
        (self.newest_ms <= end_ms + slack_ms).then_some(self.read)
    }

    /// Notes that the log has nothing for the endpoint before `next`.
    pub fn skip(&mut self, next: Position) {
        self.read = next;
    }

    /// Accepts the log's next record. `work` processes it.
    pub fn push(&mut self, entry: Entry, now_ms: i64) {
        self.read = entry.end;
        let (scrape, (read, closed_ms)) = (&entry.scrape, self.replayed);
        if record::is_own(scrape) && !record::is_note(scrape) {
            if let Some(logged) = &mut self.logged {
                logged.push((scrape.target.key, scrape.timestamp_ms));
            }
        } else if !record::is_zeros(scrape)
            && scrape.values.len() == scrape.layout.len as usize
            && (entry.position >= read || scrape.timestamp_ms > closed_ms)
        {
            self.newest_ms = self.newest_ms.max(due_ms(scrape, now_ms));
            self.unsorted.push_back(entry);
        }
    }

    /// Processes records until none is left, or about `budget` samples are used up. Returns whether
    /// the open interval has all that was pushed.
    pub fn work(&mut self, budget: &mut usize, now_ms: i64) -> bool {
        self.now_ms = now_ms;
        if self.newest_ms > now_ms + LOOKBACK_MS {
            // The clock was set back.
            self.newest_ms = 0;
        }
        let Some(end_ms) = self.open_ms else {
            return false;
        };
        while *budget > 0
            && let Some(entry) = self.unsorted.pop_front()
        {
            if due_ms(&entry.scrape, now_ms) > end_ms {
                self.later.push(entry);
                continue;
            }
            let before = self.counts.matched;
            self.take(entry.scrape);
            let samples = (self.counts.matched - before) as usize;
            *budget = budget.saturating_sub(samples + WORK_PER_SERIES * self.plans.take_work());
        }
        self.unsorted.is_empty()
    }

    fn take(&mut self, scrape: Arc<Scrape>) {
        if record::is_note(&scrape) {
            if let Some((key, note)) = Note::of(&scrape) {
                self.take_note(key, note, scrape.timestamp_ms);
            }
            return;
        }
        match self.rule.dedup_interval_ms {
            0 => self.add(&scrape),
            _ => self.hold(scrape),
        }
    }

    /// Whether the target has been counted up to this time. Records that are rewritten after a disk
    /// failure get later positions, so a restart may read them again. A time in the future is from
    /// before the clock was set back, and does not hold up the target.
    fn is_counted(&self, key: u64, at_ms: i64) -> bool {
        let own = self.targets.get(&key);
        own.is_some_and(|own| (at_ms..=self.now_ms).contains(&own.counted_ms))
    }

    fn take_note(&mut self, key: u64, note: Note, at_ms: i64) {
        self.release(key);
        let is_known = |own: &Tracked| own.left_ms.is_none();
        match note {
            Note::Replica => self.ignore_replica(key),
            Note::Left { at_ms } if self.is_counted(key, at_ms) => {}
            Note::Moved | Note::HandedOver(_) if self.is_counted(key, at_ms) => {}
            Note::Left { at_ms } => {
                if let Some(own) = self.targets.get_mut(&key) {
                    own.left_ms = Some(at_ms);
                }
            }
            // The node may have owned the target itself before it was restarted.
            Note::Moved if self.targets.get(&key).is_some_and(is_known) => {}
            Note::HandedOver(last) if last.rules.contains(&self.rule.fingerprint) => {
                let own = Tracked::inherit(last, self.needs, at_ms);
                self.targets.insert(key, own);
            }
            Note::Moved | Note::HandedOver(_) => {
                self.targets.insert(key, Tracked::moved(at_ms));
            }
        }
    }

    fn add(&mut self, scrape: &Scrape) {
        let shortened = record::without_unsent(scrape);
        let scrape = shortened.as_ref().unwrap_or(scrape);
        let (key, at_ms, is_up) = (
            scrape.target.key,
            scrape.timestamp_ms,
            record::is_up(scrape),
        );
        if self.is_counted(key, at_ms) {
            return;
        }
        self.note_scrape(at_ms);
        let is_early = self.is_baseline(at_ms);
        let away_ms_max = self.live_ms().max(LOOKBACK_MS);
        let known = self.targets.get_mut(&key).map(|own| {
            own.idle_ms = 0;
            // Another node may have counted the target meanwhile.
            let was_away = self.conditions.is_clustered && at_ms - own.last_ms > away_ms_max;
            if !own.is_replica && (was_away || own.left_ms.is_some()) {
                *own = Tracked::moved(at_ms);
            }
            own
        });
        let plan = match &known {
            Some(own) if own.is_replica => return,
            Some(Tracked {
                plan: Some(plan), ..
            }) if plan.layout == scrape.layout.id => None,
            _ => Some(self.plans.of(&self.rule, scrape)),
        };
        let own = match known {
            Some(own) => own,
            None => {
                // A target that is down now is no new one when it comes up.
                let is_of_interest = self.needs.firsts && is_early && !is_up;
                if !is_of_interest && plan.as_ref().is_some_and(|one| one.positions.is_empty()) {
                    return;
                }
                let own = self.targets.entry(key).or_default();
                own.is_baseline = is_early;
                own
            }
        };
        if let Some(plan) = plan {
            own.follow(plan, scrape, self.needs);
            (self.cells).resize_with(self.plans.groups.labels().len(), Cell::default);
        }
        let matched = self.counts.matched;
        let mut interval = Interval {
            needs: self.needs,
            cells: &mut self.cells,
            counts: &mut self.counts,
            oldest_ms: match self.rule.ignore_old_samples {
                true => self.closed_ms,
                false => i64::MIN,
            },
        };
        let is_baseline = own.is_baseline || (is_early && !own.is_inherited);
        own.add(scrape, is_baseline, &mut interval);
        (own.last_ms, own.counted_ms, own.is_up) = (at_ms, at_ms, is_up);
        own.is_baseline &= !is_up;
        if at_ms <= self.closed_ms {
            self.counts.late += self.counts.matched - matched;
        }
    }

    /// Whether the first value of an input at this time is no increase.
    fn is_baseline(&self, at_ms: i64) -> bool {
        let rule = &self.rule;
        let default_ms = rule.staleness_interval_ms.unwrap_or(rule.interval_ms) as i64;
        let default_ms = default_ms.max(2 * self.conditions.scrape_interval_ms);
        let for_ms = (rule.ignore_first_sample_interval_ms).map_or(default_ms, |ms| ms as i64);
        let own = self.baseline;
        // A scrape's timestamp is that of its slot, which may be a little before a reload.
        let has_begun = own.has_earlier || at_ms >= own.from_ms - 2_000;
        has_begun && at_ms < own.from_ms + for_ms && for_ms > 0
    }

    /// How long a target counts after its last scrape, if it gets no staleness markers.
    fn live_ms(&self) -> i64 {
        let conditions = &self.conditions;
        // In a cluster, another node has taken the target by then.
        let least_ms = if conditions.is_clustered {
            0
        } else {
            LOOKBACK_MS
        };
        let default_ms = (self.rule.interval_ms as i64).max(2 * conditions.scrape_interval_ms);
        (self.rule.staleness_interval_ms).map_or(default_ms.max(least_ms), |ms| ms as i64)
    }

    /// Frees the plans of series that no longer exist.
    pub fn sweep(&mut self) {
        self.plans.sweep(self.newest_ms);
    }

    /// What has been counted since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }
}

/// The time by which a record is sorted into an interval. One from far in the future was logged
/// before the clock was set back, and counts at once instead of holding up the log.
fn due_ms(scrape: &Scrape, now_ms: i64) -> i64 {
    match scrape.timestamp_ms > now_ms + LOOKBACK_MS {
        true => 0,
        false => scrape.timestamp_ms,
    }
}
