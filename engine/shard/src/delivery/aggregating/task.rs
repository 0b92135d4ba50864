//! Feeds one rule's collector from a shard's log, and decides when its interval is complete.

use super::BEGINNING;
use super::merging::Job;
use super::rule::Rule;
use crate::delivery::Delivery;
use crate::targets::Targets;
use ahash::AHashMap;
use ringscrape_aggregation::{
    Collector, Conditions, Coverage, Ending, LastValues, Merger, NOTES_ROUTE,
};
use ringscrape_assignment::shard_of;
use ringscrape_remote_write::internal::EndpointReader;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;
use tracing::warn;

/// A scrape that begins a little late still has the timestamp of its slot. So an interval is closed
/// this much, and a hundredth of the scrape interval, after its end.
const GRACE_MS: i64 = 250;
/// Reading a record takes about as long as aggregating this many samples, besides decoding its own.
const WORK_PER_READ: usize = 50;
const READ_ERROR_QUIET_MS: i64 = 60_000;

/// What a look at some targets has shown.
#[derive(Debug, Clone, Copy)]
pub(super) struct Survey {
    /// Their longest scrape interval and timeout.
    pub(super) interval_ms: i64,
    pub(super) timeout_ms: i64,
    /// The earliest timestamp of a running scrape, or else the time of the look.
    pub(super) running_ms: i64,
}

impl Survey {
    pub(super) fn at(now_ms: i64) -> Self {
        Self {
            interval_ms: 0,
            timeout_ms: 0,
            running_ms: now_ms,
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.interval_ms = self.interval_ms.max(other.interval_ms);
        self.timeout_ms = self.timeout_ms.max(other.timeout_ms);
        self.running_ms = self.running_ms.min(other.running_ms);
    }
}

/// One rule in one shard.
pub(super) struct Task {
    pub(super) rule: Rule,
    /// `None` until the endpoint's queue is there.
    reader: Option<EndpointReader>,
    /// The endpoint's identity, and then its former ones.
    identities: Vec<Box<str>>,
    /// The last coverage that a record has stated, and whether it has the rule.
    stated: (String, bool),
    /// The end of the log when the rule came, and the endpoint's cursor when its queue was there.
    added_at: Position,
    cursor: Option<Position>,
    /// The checkpoint's parts and the end of the first interval, until the collector starts.
    loaded: Option<(Arc<[Vec<u8>]>, i64)>,
    collector: Option<Collector>,
    survey: Survey,
    /// All scrapes with timestamps up to this are in the log.
    logged_ms: i64,
    /// Whether the last read reached the end of the log.
    is_at_end: bool,
    /// Whether the collector has all of its interval that is in the log.
    is_worked_off: bool,
    /// From where the saved checkpoint needs the log, and the one that is being saved.
    resume: (Position, Position),
    ending: Option<Ending>,
    quiet_until_ms: i64,
}

impl Task {
    pub(super) fn new(rule: Rule, log: &ShardLog) -> Self {
        Self {
            rule,
            reader: None,
            identities: Vec::new(),
            stated: Default::default(),
            added_at: log.end(),
            cursor: None,
            loaded: None,
            collector: None,
            survey: Survey::at(0),
            logged_ms: 0,
            is_at_end: false,
            is_worked_off: false,
            resume: (BEGINNING, BEGINNING),
            ending: None,
            quiet_until_ms: 0,
        }
    }

    pub(super) fn change(&mut self, rule: Rule, jobs_hash: u64, now_ms: i64) {
        if rule.endpoint.identity != self.rule.endpoint.identity {
            self.reader = None;
        }
        self.rule = rule;
        let conditions = self.conditions(jobs_hash);
        if let Some(collector) = &mut self.collector {
            collector.set_rule(self.rule.naming.rule.clone());
            collector.observe(conditions, now_ms);
        }
    }

    pub(super) fn end(&mut self, ending: Ending) {
        self.ending.get_or_insert(ending);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    pub(super) fn loaded(&mut self, parts: Arc<[Vec<u8>]>, end_ms: i64) {
        self.loaded = Some((parts, end_ms));
    }

    /// Goes on after a checkpoint.
    pub(super) fn open(&mut self, end_ms: i64) {
        self.resume.0 = self.resume.1;
        if let Some(collector) = &mut self.collector {
            collector.open(end_ms);
        }
    }

    pub(super) fn needs_log_from(&self) -> Position {
        self.resume.0
    }

    /// The rule has read all records before this position.
    pub(super) fn unread_from(&self) -> Position {
        let wanted = self.collector.as_ref().and_then(Collector::wanted);
        wanted.unwrap_or(self.resume.0)
    }

    /// Makes a reader of the records that the endpoint's queue reads, and of the notes.
    pub(super) fn prepare(&mut self, delivery: &Delivery, log: &ShardLog) {
        if self.reader.is_some() || !log.adopted() {
            return;
        }
        let identity = &self.rule.endpoint.identity;
        let outlet = (delivery.outlets.iter()).find(|own| own.endpoint.identity == *identity);
        if outlet.is_none() && self.ending.is_none() {
            return;
        }
        let mut own = delivery.site.reader(identity, &delivery.site.dir);
        let former = outlet.iter().flat_map(|outlet| outlet.former.clone());
        self.identities =
            Vec::from_iter([identity.as_str().into()].into_iter().chain(former.clone()));
        own.set_former(former.chain([NOTES_ROUTE.into()]));
        own.set_all_until(log.cursors().backfill_until(identity).unwrap_or_default());
        self.reader = Some(own);
        let cursor = log.cursors().get(identity);
        (self.cursor).get_or_insert(cursor.map_or(self.added_at, |cursor| cursor.low_water));
    }

    /// Starts the collector once the checkpoint is read.
    pub(super) fn start(
        &mut self,
        delivery: &Delivery,
        targets: &Targets,
        jobs_hash: u64,
        now_ms: i64,
    ) {
        let Some((parts, end_ms)) = self.loaded.take_if(|_| self.cursor.is_some()) else {
            return;
        };
        let (rule, conditions) = (&self.rule.naming.rule, self.conditions(jobs_hash));
        let new = |from| Collector::new(rule.clone(), from, conditions, now_ms);
        // The backlog may have inputs: of a backfill, or of a run that left no checkpoint.
        let is_new = parts.is_empty() && self.rule.after_ms.is_none();
        let mut collector = new(self.cursor.filter(|_| is_new).unwrap_or(self.added_at));
        let place = (delivery.site.shard, delivery.site.shard_count);
        let is_here = |key| shard_of(key, delivery.site.shard_count) == delivery.site.shard;
        if !parts.is_empty()
            && let Err(error) = collector.restore(&parts, place, &is_here, now_ms)
        {
            warn!(rule = rule.name, %error, "cannot use a shard's part of a checkpoint");
            collector = new(self.added_at);
        }
        for (_, entry) in targets.iter() {
            if entry.target.spot.replica.index > 0 {
                collector.ignore_replica(entry.target.key.0);
            }
        }
        let from = collector.wanted().unwrap_or(BEGINNING);
        self.resume = (from, from);
        collector.open(end_ms);
        self.collector = Some(collector);
    }

    fn conditions(&self, jobs_hash: u64) -> Conditions {
        Conditions {
            scrape_interval_ms: self.survey.interval_ms,
            scrape_timeout_ms: self.survey.timeout_ms,
            jobs_hash,
            is_clustered: self.rule.naming.node.is_some(),
        }
    }

    /// Whether the interval has ended, but is not known to be complete.
    pub(super) fn needs_survey(&self, now_ms: i64) -> bool {
        let end_ms = self.collector.as_ref().and_then(Collector::open_ms);
        end_ms.is_some_and(|end_ms| (self.logged_ms + 1..=now_ms - GRACE_MS).contains(&end_ms))
    }

    pub(super) fn observe(&mut self, survey: Survey, jobs_hash: u64, now_ms: i64) {
        self.survey = survey;
        let begun_ms = now_ms - GRACE_MS - survey.interval_ms / 100;
        self.logged_ms = begun_ms.min(survey.running_ms - 1);
        let conditions = self.conditions(jobs_hash);
        if let Some(collector) = &mut self.collector {
            collector.observe(conditions, now_ms);
        }
    }

    /// Reads and aggregates records until `budget` is used up. Returns whether it was.
    pub(super) fn read(&mut self, log: &ShardLog, budget: &mut usize, now_ms: i64) -> bool {
        (self.is_at_end, self.is_worked_off) = (false, false);
        if self.logged_ms > now_ms {
            // The clock was set back.
            self.logged_ms = 0;
        }
        let (Some(collector), Some(reader)) = (&mut self.collector, &mut self.reader) else {
            return false;
        };
        loop {
            let is_worked_off = collector.work(budget, now_ms);
            if *budget == 0 {
                return true;
            }
            let next = collector.wanted().map(|from| reader.over(log).next(from));
            let mut work = WORK_PER_READ;
            match next {
                Some(Next::Record(entry)) => {
                    if reader.is_behind() {
                        work += 4 * entry.scrape.values.len();
                    }
                    let coverage = Coverage::in_route(&entry.scrape.route, &self.identities);
                    if let Some(new) = coverage.filter(|own| own.0 != self.stated.0) {
                        let (rules, own) = (new.shaping().rules, &self.rule.naming.rule);
                        let has_rule = rules.iter().any(|one| one.fingerprint == own.fingerprint);
                        self.stated = (new.0.to_owned(), has_rule);
                    }
                    match coverage.is_none() || self.stated.1 {
                        true => collector.push(entry, now_ms),
                        false => collector.skip(entry.end),
                    }
                }
                Some(Next::Skip { next }) => collector.skip(next),
                Some(Next::Pending) => break,
                Some(Next::End) | None => {
                    (self.is_at_end, self.is_worked_off) = (next.is_some(), is_worked_off);
                    break;
                }
            }
            *budget = budget.saturating_sub(work);
        }
        // The endpoint's queue reads the same records, and reports their damage.
        reader.take_damage();
        if let Some(error) = reader
            .take_error()
            .filter(|_| now_ms >= self.quiet_until_ms)
        {
            self.quiet_until_ms = now_ms + READ_ERROR_QUIET_MS;
            let rule = &self.rule.naming.rule.name;
            warn!(rule, %error, "cannot read the log for an aggregation rule; trying again");
        }
        false
    }

    pub(super) fn add_last_values(&mut self, last: &mut AHashMap<u64, LastValues>) {
        if let Some(collector) = self.collector.as_mut().filter(|_| self.is_at_end) {
            collector.add_last_values(last);
        }
    }

    /// The shard's part of the open interval for the merging thread, if it is complete.
    pub(super) fn close_if_complete(&mut self, shard: usize, now_ms: i64) -> Option<Job> {
        let collector = self.collector.as_mut().filter(|_| self.is_worked_off)?;
        let is_complete = |end_ms| {
            end_ms <= self.logged_ms
                || self.ending.is_some()
                || Merger::is_unreachable(&self.rule.naming.rule, end_ms, now_ms)
        };
        collector.open_ms().filter(|end_ms| is_complete(*end_ms))?;
        let partial = collector.close();
        self.resume.1 = partial.resume;
        Some(Job::Closed {
            serial: self.rule.serial,
            shard,
            partial,
            counts: collector.take_counts(),
            ending: self.ending,
        })
    }

    pub(super) fn sweep(&mut self) {
        self.collector.iter_mut().for_each(Collector::sweep);
    }
}
