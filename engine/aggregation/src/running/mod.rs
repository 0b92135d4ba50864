//! Runs one rule: passes it the shards' records, and closes its intervals when they are complete.

mod ending;
mod others;
mod outlook;
mod waiting;

use crate::cell::Kind;
use crate::checkpoint::{self, Checkpoints, Standpoint};
use crate::collector::{Collector, Process};
use crate::coverage::{Coverage, Facts, Standing};
use crate::intake::HANDOVER_MS;
use crate::messages::{Batch, Beginning, Item};
use crate::record::Note;
use crate::results::Results;
use crate::rules::{Rule, RuleFigures};
use crate::{LOOKBACK_MS, Takeovers, round_down, round_up};
use ahash::AHashMap;
use others::Others;
use ringscrape_wal::definition::{Id, Route, Target};
use ringscrape_wal::scrape::{Position, Scrape};
use std::sync::{Arc, PoisonError};
use waiting::{News, Waiting};

/// A rule with a longer interval is saved this often, so that the log need not keep more.
const SAVE_MS: i64 = 5 * 60_000;
/// A scrape is logged when it ends, so the log is not in timestamp order. A record is late by at
/// most its scrape timeout plus this margin.
const SLACK_MS: i64 = 2_000;
/// The scrape timeout that is assumed when records do not state one.
const TIMEOUT_MS: i64 = 10_000;
const ROUTES_MAX: usize = 1_024;

/// How far a rule has come in one shard's log.
#[derive(Debug, Clone, Default)]
struct Reading {
    /// `None` until the shard has the rule.
    beginning: Option<Beginning>,
    next: Position,
    /// From where the saved checkpoint needs the log.
    saved: Position,
    /// All scrapes with timestamps up to this have been taken.
    complete_ms: i64,
    /// The generation of the shard's settings when the rule last reached the end of its log.
    generation: u64,
}

/// What a route says of a rule.
#[derive(Debug, Clone, Copy)]
enum Claim {
    Covered(Facts),
    /// The record was logged for the rule's endpoint at a time when the endpoint lacked the rule.
    Uncovered,
    /// The route states nothing for the endpoint. If the record `is_addressed` to the endpoint
    /// anyway, `f3ba5ddf` has written it.
    Unstated {
        is_addressed: bool,
    },
}

/// One rule's state.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) rule: Rule,
    collector: Collector,
    results: Results,
    others: Others,
    waiting: Waiting,
    /// The intervals that end after this wait for other nodes.
    held_ms: i64,
    shards: Vec<Reading>,
    claims: AHashMap<Id, Claim>,
    /// The longest scrape timeout among the targets that feed it.
    timeout_ms: i64,
    /// The checkpoint that was last read or written.
    pub(crate) file: Option<u64>,
    /// How far the rule had come, if it was restored from a checkpoint.
    restored: Option<Standpoint>,
    /// The checkpoint's results that have been found in the logs so far. It is set only during a
    /// replay, and only if the previous run may have stopped before logging them all.
    logged: Option<Vec<(Arc<Target>, i64)>>,
    saved_ms: i64,
    /// Whether other nodes may have taken this one for dead.
    was_silent: bool,
    /// The generation and the time of the settings that have removed the rule.
    pub(crate) removed: Option<(u64, i64)>,
    figures: RuleFigures,
}

impl Running {
    /// Continues the rule's checkpoint if there is one.
    pub(crate) fn new(
        rule: Rule,
        process: &Process,
        (shard_count, jobs_hash): (usize, u64),
        checkpoints: &mut dyn Checkpoints,
    ) -> Self {
        let naming = &rule.naming;
        let new = || Collector::new(naming.rule.clone(), naming.tenants.clone(), process.clone());
        let mut loaded = None;
        for file in &rule.files {
            if loaded.is_none() {
                checkpoints.load(&naming.rule.name, *file, &mut |bytes| {
                    let mut collector = new();
                    let (standpoint, results) = checkpoint::read(bytes, &mut collector)?;
                    loaded = Some((*file, standpoint, results, collector));
                    Ok(())
                });
            }
        }
        let mut this = Self {
            collector: new(),
            results: Results::default(),
            others: Others::default(),
            waiting: Waiting::default(),
            held_ms: i64::MAX,
            shards: vec![Reading::default(); shard_count],
            claims: AHashMap::new(),
            timeout_ms: TIMEOUT_MS,
            file: None,
            restored: None,
            logged: None,
            saved_ms: 0,
            was_silent: process.takeovers.is_some(),
            removed: None,
            figures: RuleFigures::default(),
            rule,
        };
        this.results.last_ms.1 = this.rule.after_ms.unwrap_or(0);
        // A rule that never closes an interval is late too.
        this.figures.open_ms = round_up(process.now_ms + 1, this.collector.interval_ms());
        this.publish(&[]);
        if let Some((file, standpoint, results, collector)) = loaded {
            (this.file, this.results, this.collector) = (Some(file), results, collector);
            this.collector.process.previous_ms = standpoint.saved_ms;
            this.collector.process.had_other_jobs =
                standpoint.jobs_hash != jobs_hash && this.rule.fate.is_none();
            // After a change of the shard count the logs cannot show which results they have.
            // Assume all, which is nearly always true.
            let can_tell = standpoint.positions.len() == shard_count;
            this.logged = (standpoint.are_results_new && can_tell).then(Vec::new);
            this.restored = Some(standpoint);
        } else if process.takeovers.is_some() {
            this.results.zeros_from_ms = process.started_ms + HANDOVER_MS + ending::AHEAD_MS;
        }
        this
    }

    pub(crate) fn set_rule(&mut self, rule: Rule, has_other_jobs: bool) {
        if has_other_jobs {
            self.collector.doubt_unstated();
        }
        self.collector.set_rule(rule.naming.rule.clone());
        self.rule = rule;
        self.claims.clear();
    }

    pub(crate) fn set_takeovers(&mut self, takeovers: Arc<Takeovers>) {
        let was_undecided = self.is_undecided();
        if was_undecided && takeovers.had_peers && self.restored.is_none() {
            // The previous run could not save the rule.
            self.waiting.lost_ms = self.collector.process.now_ms;
        }
        if takeovers.founded_ms == i64::MAX {
            // Without owners, the cluster cannot tell an earlier crash from the stop of all.
            self.waiting.lost_ms = self.lost_ms();
        }
        let process = &mut self.collector.process;
        let is_brief = process.started_ms - process.previous_ms < LOOKBACK_MS;
        self.was_silent &=
            !(was_undecided && is_brief && takeovers.is_back_in_time(process.started_ms));
        process.takeovers = Some(takeovers);
    }

    pub(crate) fn set_time(&mut self, now_ms: i64) {
        self.collector.process.now_ms = now_ms;
    }

    pub(crate) fn begin(&mut self, shard: usize, beginning: Beginning) {
        let next = match &self.restored {
            Some(Standpoint { positions, .. }) if positions.len() == self.shards.len() => {
                Position::new(positions[shard].0, positions[shard].1).min(beginning.run_start)
            }
            Some(_) => Position::default(),
            // The backlog may have inputs: of a backfill, or of `f3ba5ddf`.
            None if self.rule.after_ms.is_none() => beginning.cursor.min(beginning.added),
            None => beginning.added,
        };
        let reading = &mut self.shards[shard];
        (reading.beginning, reading.next, reading.saved) = (Some(beginning), next, next);
    }

    /// Whether it needs nothing of the logs but their new records.
    pub(crate) fn is_steady(&self) -> bool {
        self.removed.is_none() && self.logged.is_none() && self.is_replayed()
    }

    pub(crate) fn replace_shards(&mut self, count: usize) {
        self.shards = vec![Reading::default(); count];
    }

    /// The next position to read in a shard's log, or `None` until the shard has the rule.
    pub(crate) fn next(&self, shard: usize) -> Option<Position> {
        let reading = &self.shards[shard];
        reading.beginning.map(|_| reading.next)
    }

    /// From where a shard must keep its log.
    pub(crate) fn needs_log_from(&self, shard: usize) -> Position {
        self.shards[shard].saved
    }

    /// The end of the next interval that cannot be closed before the shard has looked at its
    /// scrapes.
    pub(crate) fn awaited_ms(&self, shard: usize) -> i64 {
        let (collector, complete_ms) = (&self.collector, self.shards[shard].complete_ms);
        match collector.is_ahead_of_clock() {
            true => 0,
            false => round_up(
                complete_ms.min(self.held_ms).max(collector.closed_ms()) + 1,
                collector.interval_ms(),
            ),
        }
    }

    /// Takes a shard's records, unless earlier ones are missing.
    pub(crate) fn take(&mut self, batch: &Batch, items: &[Item], now_ms: i64) {
        self.collector.process.now_ms = now_ms;
        let mut reading = self.shards[batch.shard].clone();
        let is_early = match reading.beginning {
            Some(_) => batch.from > reading.next,
            None => self.rule.fate.is_some(),
        };
        if is_early {
            return;
        }
        if let Some(beginning) = reading.beginning {
            for (entry, item) in batch.records.iter().zip(items) {
                let is_replaying = entry.position < beginning.run_start;
                if entry.position >= reading.next && (is_replaying || self.rule.fate.is_none()) {
                    self.collector.process.is_replaying = is_replaying;
                    self.take_record((&entry.scrape, entry.position), item, &mut reading);
                }
            }
            self.collector.process.is_replaying = false;
            reading.next = reading.next.max(batch.next);
            // A log without new records ends where the previous run did.
            if batch.end.is_some() {
                reading.next = reading.next.max(beginning.run_start);
            }
        }
        if let Some(end) = &batch.end {
            reading.generation = batch.generation;
            if end.is_paused {
                (self.was_silent, self.waiting.lost_ms) = (true, now_ms);
            }
            if let Some((until_ms, running)) =
                end.scrapes.as_ref().filter(|_| reading.beginning.is_some())
            {
                let feeding = running.iter().filter(|(key, _)| self.is_fed_by(*key));
                reading.complete_ms = feeding
                    .map(|(_, at_ms)| at_ms - 1)
                    .fold(*until_ms, i64::min);
            }
        }
        self.shards[batch.shard] = reading;
    }

    fn take_record(
        &mut self,
        (scrape, position): (&Arc<Scrape>, Position),
        item: &Item,
        reading: &mut Reading,
    ) {
        let (at_ms, beginning) = (scrape.timestamp_ms, reading.beginning.unwrap_or_default());
        let is_before_rule = self.restored.is_none() && position < beginning.added;
        let is_replica = match item {
            Item::Scrape { is_replica } => *is_replica,
            Item::Results => {
                let is_own = self.logged.is_some() && self.is_addressed(&scrape.route);
                let logged = self.logged.iter_mut().filter(|_| is_own);
                return logged.for_each(|all| all.push((scrape.target.clone(), at_ms)));
            }
            Item::Note(key, Note::Settings(settings), _) => {
                return self.collector.note_settings((*key, at_ms), *settings);
            }
            Item::Note(key, note, parcels) if !is_before_rule => {
                let own = parcels.iter().find(|(id, _)| *id == self.rule.parcel_id());
                let news = match (own, note) {
                    (Some((_, own)), _) => News::Parcel(own.clone().into(), at_ms),
                    (None, Note::Moved | Note::Arrived(_)) => return self.waiting.lost_ms = at_ms,
                    (None, _) => News::Note(note.clone(), at_ms),
                };
                return self.admit(*key, news);
            }
            Item::Note(..) | Item::Other => return,
        };
        let process = &mut self.collector.process;
        if at_ms <= process.now_ms {
            reading.complete_ms = (reading.complete_ms).max(at_ms - self.timeout_ms - SLACK_MS);
            if process.is_replaying {
                process.previous_ms = process.previous_ms.max(at_ms);
            }
        }
        let facts = match self.claim(&scrape.route) {
            // Records that state nothing come before all others.
            Claim::Covered(_) | Claim::Uncovered if is_before_rule => {
                reading.next = beginning.added;
                return;
            }
            Claim::Covered(facts) if self.collector.process.is_replaying => facts,
            Claim::Covered(facts) => facts.for_rule(self.rule.serial),
            Claim::Unstated { is_addressed }
                if is_addressed || position < beginning.backfill_until =>
            {
                if is_replica {
                    return;
                }
                Facts::default()
            }
            Claim::Uncovered | Claim::Unstated { .. } => return,
        };
        if facts.standing != Standing::Ignored {
            let facts = self.collector.with_settings(scrape, facts);
            self.admit(scrape.target.key, News::Scrape(scrape.clone(), facts));
        }
    }

    fn is_addressed(&self, route: &Route) -> bool {
        route
            .identities()
            .any(|one| self.rule.identities.contains(one))
    }

    fn claim(&mut self, route: &Route) -> Claim {
        if let Some(claim) = self.claims.get(&route.id) {
            return *claim;
        }
        let has_rule = |own: Coverage| {
            own.fingerprints()
                .contains(&self.rule.naming.rule.fingerprint)
        };
        let claim = match Coverage::in_route(route, &self.rule.identities).map(has_rule) {
            Some(true) => Claim::Covered(Facts::in_route(route).unwrap_or_default()),
            Some(false) => Claim::Uncovered,
            None => Claim::Unstated {
                is_addressed: self.is_addressed(route),
            },
        };
        if self.claims.len() == ROUTES_MAX {
            self.claims.clear();
        }
        self.claims.insert(route.id, claim);
        claim
    }

    /// Closes the intervals that are complete, and returns their results.
    pub(crate) fn advance(
        &mut self,
        jobs_hash: u64,
        checkpoints: &mut dyn Checkpoints,
    ) -> Vec<Scrape> {
        let complete_ms = self
            .shards
            .iter()
            .map(|own| own.complete_ms)
            .min()
            .unwrap_or(0);
        let (now_ms, closed_ms) = (self.collector.process.now_ms, self.collector.closed_ms());
        self.held_ms = self.tend_waits(complete_ms);
        if complete_ms == 0 || self.is_undecided() {
            return Vec::new();
        }
        let mut records = Vec::new();
        if self.logged.is_some() && self.is_replayed() {
            // The checkpoint stays as it is until these are in the logs.
            (records, self.saved_ms) = (self.unlogged(), now_ms);
        }
        if !self.was_silent || complete_ms > now_ms - LOOKBACK_MS {
            records.extend(self.close_until(complete_ms.min(now_ms).min(self.held_ms)));
        }
        let has_closed = self.collector.closed_ms() != closed_ms;
        if has_closed || now_ms.abs_diff(self.saved_ms) >= SAVE_MS as u64 {
            self.save(has_closed, jobs_hash, checkpoints);
            self.publish(&records);
        }
        records
    }

    /// Whether it has taken all records of earlier runs.
    fn is_replayed(&self) -> bool {
        (self.shards.iter()).all(|own| own.beginning.is_some_and(|it| own.next >= it.run_start))
    }

    /// Which targets count here is not known until the cluster has owners.
    fn is_undecided(&self) -> bool {
        let takeovers = self.collector.process.takeovers.as_ref();
        self.was_silent && takeovers.is_some_and(|own| own.founded_ms == i64::MAX)
    }

    fn close_until(&mut self, until_ms: i64) -> Vec<Scrape> {
        let (now_ms, interval_ms) = (self.collector.process.now_ms, self.collector.interval_ms());
        if self.collector.is_ahead_of_clock() {
            self.collector
                .skip_to(round_up(now_ms, interval_ms), i64::MAX);
            self.results.last_ms = (0, 0);
        }
        // Others may have ended this node's results by now, so earlier ones would be refused.
        let latest_ms = round_down(now_ms + SLACK_MS, interval_ms);
        if std::mem::take(&mut self.was_silent)
            && self.file.is_some()
            && latest_ms > self.collector.closed_ms()
        {
            self.collector.skip_to(latest_ms, latest_ms - 1);
        }
        let mut records = Vec::new();
        loop {
            let end_ms = self.collector.next_end_ms(until_ms);
            if end_ms > until_ms {
                return records;
            }
            records.extend(self.close(end_ms, end_ms));
        }
    }

    /// Closes the next interval, and gives its results the timestamp `at_ms`.
    fn close(&mut self, end_ms: i64, at_ms: i64) -> Vec<Scrape> {
        let mut records = self.unlogged();
        self.others.add(&self.collector);
        let cells = self.collector.close(end_ms);
        self.figures.inputs = cells.iter().map(|(_, cell)| cell.inputs).sum();
        self.figures.matches_nothing = cells.is_empty()
            && self.figures.counts.matched + self.collector.counts.matched == 0
            && end_ms
                > self
                    .collector
                    .process
                    .started_ms
                    .max(self.collector.began_ms());
        self.results.intervals +=
            u64::from(!cells.is_empty() || end_ms > self.collector.began_ms());
        let at_ms = self.results.next_ms(at_ms);
        records.extend(
            self.results
                .update(&self.rule.naming, cells, Kind::ALL, at_ms),
        );
        records.extend(self.others.take_due(&self.rule.naming, &self.collector));
        records
    }

    /// The results in the checkpoint that the previous run did not get into the logs.
    fn unlogged(&mut self) -> Vec<Scrape> {
        let Some(logged) = self.logged.take() else {
            return Vec::new();
        };
        let mut records = self.results.records(&self.rule.naming);
        records.retain(|own| {
            let mut at_its_time = logged
                .iter()
                .filter(|(_, at_ms)| *at_ms == own.timestamp_ms);
            !at_its_time.any(|(it, _)| it.key == own.target.key && it.labels == own.target.labels)
        });
        records
    }

    /// Saves the rule before its new results are logged, so that no restart goes on from a lower
    /// total than the receiver has. For the same reason, an older checkpoint is given up in any
    /// case.
    pub(crate) fn save(
        &mut self,
        are_results_new: bool,
        jobs_hash: u64,
        checkpoints: &mut dyn Checkpoints,
    ) {
        // Until the last results are known to be logged, they are looked for from the old
        // positions.
        if self.removed.is_some() || self.logged.is_some() {
            return;
        }
        if self.is_replayed() {
            self.collector.date_dropped();
        }
        let standpoint = Standpoint {
            positions: Vec::from_iter(
                self.shards
                    .iter()
                    .map(|own| (own.next.segment, own.next.offset)),
            ),
            saved_ms: self.collector.process.now_ms,
            jobs_hash,
            are_results_new,
        };
        let (state, file) = (
            (&standpoint, &self.results, &self.collector),
            self.rule.files[0],
        );
        let write = |out: &mut dyn std::io::Write| checkpoint::write(state, out);
        self.file = checkpoints
            .save(&self.rule.naming.rule.name, file, &write)
            .then_some(file);
        self.figures.saves_failed += u64::from(self.file.is_none());
        self.saved_ms = standpoint.saved_ms;
        self.shards.iter_mut().for_each(|own| own.saved = own.next);
    }

    fn publish(&mut self, records: &[Scrape]) {
        let (figures, collector) = (&mut self.figures, &mut self.collector);
        figures.counts += std::mem::take(&mut collector.counts);
        figures.results += records.iter().map(samples).sum::<u64>();
        figures.series = self.results.series();
        if collector.closed_ms() > 0 {
            figures.open_ms = collector.closed_ms() + collector.interval_ms();
        }
        *self
            .rule
            .figures
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = *figures;
    }

    pub(crate) fn sweep(&mut self) {
        self.collector.sweep();
    }
}

fn samples(record: &Scrape) -> u64 {
    let skipped = record.sides.as_ref().map_or(0, |sides| sides.skipped.len());
    let markers = record.stale.iter().map(|run| u64::from(run.to - run.from));
    u64::from(record.layout.len) + markers.sum::<u64>() - skipped as u64
}
