//! Runs one rule: passes it the shards' records, and closes its intervals when they are complete.

mod absent_results;
mod ending;
mod wait_assessment;
mod waiting;

use crate::cell::OutputKind;
use crate::checkpoint::{self, Checkpoints, ReadProgress};
use crate::collector::{Collector, ProcessState};
use crate::coverage::{Coverage, ScrapeFacts, ScrapeHistory};
use crate::intake::HANDOVER_TIMEOUT_MS;
use crate::messages::{Batch, RecordKind, StartPositions};
use crate::record::Note;
use crate::results::Results;
use crate::rules::{Rule, RuleStats};
use crate::{LOOKBACK_MS, Takeovers, round_down, round_up};
use absent_results::AbsentNodeResults;
use ahash::AHashMap;
use ringscrape_wal::definition::{Id, Route, Target};
use ringscrape_wal::scrape::{Position, Scrape};
use std::sync::{Arc, PoisonError};
use waiting::{TargetEvent, WaitingTargets};

/// A rule whose interval is longer than this is also saved at this period, which limits how much of
/// the WAL must be kept.
const SAVE_INTERVAL_MS: i64 = 5 * 60_000;
/// A scrape is appended when it ends, so the WAL is not in timestamp order. A record is late by at
/// most its scrape timeout plus this margin.
const LATENESS_MARGIN_MS: i64 = 2_000;
/// The scrape timeout that is assumed when records do not state one.
const DEFAULT_SCRAPE_TIMEOUT_MS: i64 = 10_000;
const CACHED_ROUTES_MAX: usize = 1_024;

/// How far a rule has read one shard's WAL.
#[derive(Debug, Clone, Default)]
struct ShardProgress {
    /// `None` until the shard has reported that it is ready to feed the rule.
    start_positions: Option<StartPositions>,
    next: Position,
    /// The position from which the WAL must be replayed after a restart from the last checkpoint.
    checkpoint_position: Position,
    /// The rule has read all of the shard's scrapes with timestamps up to this time.
    complete_ms: i64,
    /// The generation of the shard's settings when the rule last reached the end of its WAL.
    generation: u64,
}

/// Whether a record's route says that a given rule takes the record.
#[derive(Debug, Clone, Copy)]
enum RuleCoverage {
    Covered(ScrapeFacts),
    /// The record was written for the rule's endpoint at a time when the endpoint did not have the
    /// rule.
    Uncovered,
    /// The route has no coverage for the endpoint. If it lists the endpoint anyway
    /// (`is_addressed`), the record was written by the old release `f3ba5ddf`.
    Unstated {
        is_addressed: bool,
    },
}

/// One rule's state.
#[derive(Debug)]
pub(crate) struct RunningRule {
    pub(crate) rule: Rule,
    collector: Collector,
    results: Results,
    absent_results: AbsentNodeResults,
    waiting: WaitingTargets,
    /// Intervals that end after this time cannot be closed yet, because they wait for other nodes.
    closable_until_ms: i64,
    shards: Vec<ShardProgress>,
    coverage_by_route: AHashMap<Id, RuleCoverage>,
    /// The longest scrape timeout among the targets that feed the rule.
    timeout_ms: i64,
    /// The file number of the checkpoint that was last read or written; `None` if there is none, or
    /// the last write failed.
    pub(crate) checkpoint_file: Option<u64>,
    /// The progress that was stored in the checkpoint, if the rule was restored from one.
    restored: Option<ReadProgress>,
    /// The end of the last interval that was closed in that checkpoint.
    restored_closed_ms: i64,
    /// The target and timestamp of each record of results that the replay has found in the WALs so
    /// far. It is set only during a replay, and only if the previous run may have stopped before
    /// appending all results of its checkpoint.
    replayed_results: Option<Vec<(Arc<Target>, i64)>>,
    saved_ms: i64,
    /// Whether other nodes may have considered this node dead, because it has restarted or was
    /// paused.
    may_seem_dead: bool,
    /// The generation and the time of the settings that have removed the rule.
    pub(crate) removed: Option<(u64, i64)>,
    stats: RuleStats,
}

impl RunningRule {
    /// Starts a rule, from its checkpoint if there is one.
    pub(crate) fn new(
        rule: Rule,
        process: &ProcessState,
        shard_count: usize,
        jobs_hash: u64,
        checkpoints: &mut dyn Checkpoints,
    ) -> Self {
        let naming = &rule.naming;
        let new = || Collector::new(naming.rule.clone(), naming.tenants.clone(), process.clone());
        let mut loaded = None;
        for file in &rule.checkpoint_files {
            if loaded.is_none() {
                checkpoints.load(&naming.rule.name, *file, &mut |bytes| {
                    let mut collector = new();
                    let (progress, results) = checkpoint::read(bytes, &mut collector)?;
                    loaded = Some((*file, progress, results, collector));
                    Ok(())
                });
            }
        }
        let mut this = Self {
            collector: new(),
            results: Results::default(),
            absent_results: AbsentNodeResults::default(),
            waiting: WaitingTargets::default(),
            closable_until_ms: i64::MAX,
            shards: vec![ShardProgress::default(); shard_count],
            coverage_by_route: AHashMap::new(),
            timeout_ms: DEFAULT_SCRAPE_TIMEOUT_MS,
            checkpoint_file: None,
            restored: None,
            restored_closed_ms: i64::MIN,
            replayed_results: None,
            saved_ms: 0,
            may_seem_dead: process.takeovers.is_some(),
            removed: None,
            stats: RuleStats::default(),
            rule,
        };
        this.results.last_ms.1 = this.rule.results_after_ms.unwrap_or(0);
        // Publish the end of the first interval now, so that a rule that never closes an interval
        // is reported as late.
        this.stats.open_interval_end_ms =
            round_up(process.now_ms + 1, this.collector.interval_ms());
        this.publish_stats(&[]);
        if let Some((file, progress, results, collector)) = loaded {
            this.checkpoint_file = Some(file);
            this.results = results;
            this.restored_closed_ms = collector.closed_ms();
            this.collector = collector;
            this.collector.process.previous_run_ms = progress.saved_ms;
            this.collector.process.had_other_jobs =
                progress.jobs_hash != jobs_hash && this.rule.final_action.is_none();
            // After a change of the shard count, the WALs cannot show which results were appended.
            // Assume that all were, which is nearly always true.
            let can_tell = progress.positions.len() == shard_count;
            this.replayed_results = (progress.are_results_new && can_tell).then(Vec::new);
            this.restored = Some(progress);
        }
        if process.takeovers.is_some() {
            this.results.zeros_from_ms =
                process.started_ms + HANDOVER_TIMEOUT_MS + ending::CLOSE_AHEAD_MS;
        }
        this
    }

    pub(crate) fn set_rule(&mut self, rule: Rule, has_other_jobs: bool) {
        if has_other_jobs {
            self.collector.discard_unstated_baselines();
        }
        self.collector.set_rule(rule.naming.rule.clone());
        self.rule = rule;
        self.coverage_by_route.clear();
    }

    pub(crate) fn set_takeovers(&mut self, takeovers: Arc<Takeovers>) {
        let was_undecided = self.awaits_owners();
        if was_undecided && takeovers.had_peers && self.restored.is_none() {
            // The previous run could not save the rule.
            self.waiting.lost_ms = self.collector.process.now_ms;
        }
        if takeovers.bootstrapped_ms == i64::MAX {
            // While there are no owners, `Takeovers` cannot distinguish an earlier crash from the
            // stop of all nodes, so remember the time of the last loss here.
            self.waiting.lost_ms = self.lost_ms();
        }
        let process = &mut self.collector.process;
        let is_brief = process.started_ms - process.previous_run_ms < LOOKBACK_MS;
        self.may_seem_dead &=
            !(was_undecided && is_brief && takeovers.is_back_in_time(process.started_ms));
        process.takeovers = Some(takeovers);
    }

    pub(crate) fn set_time(&mut self, now_ms: i64) {
        self.collector.process.now_ms = now_ms;
    }

    pub(crate) fn begin(&mut self, shard: usize, beginning: StartPositions) {
        let next = match &self.restored {
            Some(ReadProgress { positions, .. }) if positions.len() == self.shards.len() => {
                Position::new(positions[shard].0, positions[shard].1).min(beginning.run_start)
            }
            Some(_) => Position::default(),
            // The backlog may hold inputs, from a backfill or from the old release `f3ba5ddf`.
            None if self.rule.results_after_ms.is_none() => {
                beginning.cursor.min(beginning.rule_added)
            }
            None => beginning.rule_added,
        };
        let reading = &mut self.shards[shard];
        reading.start_positions = Some(beginning);
        reading.next = next;
        reading.checkpoint_position = next;
    }

    /// Whether the rule has finished its replay and is not being removed, so that it needs only new
    /// records.
    pub(crate) fn is_steady(&self) -> bool {
        self.removed.is_none() && self.replayed_results.is_none() && self.is_replayed()
    }

    pub(crate) fn replace_shards(&mut self, count: usize) {
        self.shards = vec![ShardProgress::default(); count];
    }

    /// The next position to read in a shard's WAL, or `None` until the shard has the rule.
    pub(crate) fn next_position(&self, shard: usize) -> Option<Position> {
        let reading = &self.shards[shard];
        reading.start_positions.map(|_| reading.next)
    }

    /// The position from which a shard must keep its WAL for this rule.
    pub(crate) fn needs_wal_from(&self, shard: usize) -> Position {
        self.shards[shard].checkpoint_position
    }

    /// The end of the next interval for which the shard must report its running scrapes before the
    /// interval can be closed.
    pub(crate) fn awaited_ms(&self, shard: usize) -> i64 {
        let collector = &self.collector;
        let complete_ms = self.shards[shard].complete_ms;
        match collector.is_ahead_of_clock() {
            true => 0,
            false => round_up(
                complete_ms
                    .min(self.closable_until_ms)
                    .max(collector.closed_ms())
                    + 1,
                collector.interval_ms(),
            ),
        }
    }

    /// Processes a batch of a shard's records, unless it begins after the rule's next position,
    /// which would leave a gap.
    pub(crate) fn add_batch(&mut self, batch: &Batch, items: &[RecordKind], now_ms: i64) {
        self.collector.process.now_ms = now_ms;
        let mut reading = self.shards[batch.shard].clone();
        let is_early = match reading.start_positions {
            Some(_) => batch.from > reading.next,
            None => self.rule.final_action.is_some(),
        };
        if is_early {
            return;
        }
        if let Some(beginning) = reading.start_positions {
            for (entry, item) in batch.records.iter().zip(items) {
                let is_replaying = entry.position < beginning.run_start;
                if entry.position >= reading.next
                    && (is_replaying || self.rule.final_action.is_none())
                {
                    self.collector.process.is_replaying = is_replaying;
                    self.take_record(&entry.scrape, entry.position, item, &mut reading);
                }
            }
            self.collector.process.is_replaying = false;
            reading.next = reading.next.max(batch.next);
            // The batch has reached the end of the WAL, so all records of earlier runs have been
            // read.
            if batch.end.is_some() {
                reading.next = reading.next.max(beginning.run_start);
            }
        }
        if let Some(end) = &batch.end {
            reading.generation = batch.generation;
            if end.is_paused {
                self.may_seem_dead = true;
                self.waiting.lost_ms = now_ms;
            }
            if let Some((until_ms, running)) = end
                .scrapes
                .as_ref()
                .filter(|_| reading.start_positions.is_some())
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
        scrape: &Arc<Scrape>,
        position: Position,
        item: &RecordKind,
        reading: &mut ShardProgress,
    ) {
        let at_ms = scrape.timestamp_ms;
        let beginning = reading.start_positions.unwrap_or_default();
        let is_before_rule = self.restored.is_none() && position < beginning.rule_added;
        // A checkpoint may have the position of a record whose copy lies later. The source that
        // would recognise the copy may be forgotten by now.
        let is_counted = position < beginning.copies_until && at_ms <= self.restored_closed_ms;
        let is_replica = match item {
            RecordKind::Scrape { .. } | RecordKind::Note(..) if is_counted => return,
            RecordKind::Scrape { is_replica } => *is_replica,
            RecordKind::Results => {
                let is_of_rule =
                    self.replayed_results.is_some() && self.is_addressed(&scrape.route);
                let logged = self.replayed_results.iter_mut().filter(|_| is_of_rule);
                return logged.for_each(|all| all.push((scrape.target.clone(), at_ms)));
            }
            RecordKind::Note(key, Note::Settings(settings), _) => {
                return self.collector.note_settings(*key, at_ms, *settings);
            }
            RecordKind::Note(key, note, snapshots) if !is_before_rule => {
                let for_rule = snapshots
                    .iter()
                    .find(|(id, _)| *id == self.rule.snapshot_id());
                let news = match (for_rule, note) {
                    (Some((_, for_rule)), _) => {
                        TargetEvent::Snapshot(for_rule.clone().into(), at_ms)
                    }
                    (None, Note::Moved | Note::Arrived(_)) => return self.waiting.lost_ms = at_ms,
                    (None, _) => TargetEvent::Note(note.clone(), at_ms),
                };
                return self.apply_or_hold(*key, news);
            }
            RecordKind::Note(..) | RecordKind::Other => return,
        };
        let process = &mut self.collector.process;
        if at_ms <= process.now_ms {
            reading.complete_ms = reading
                .complete_ms
                .max(at_ms - self.timeout_ms - LATENESS_MARGIN_MS);
            if process.is_replaying {
                process.previous_run_ms = process.previous_run_ms.max(at_ms);
            }
        }
        let facts = match self.coverage_of(&scrape.route) {
            // A new rule takes only those older records that have no coverage. They precede all
            // others in the WAL, so skip ahead to where the rule was added.
            RuleCoverage::Covered(_) | RuleCoverage::Uncovered if is_before_rule => {
                reading.next = beginning.rule_added;
                return;
            }
            RuleCoverage::Covered(facts) if self.collector.process.is_replaying => facts,
            RuleCoverage::Covered(facts) => facts.for_rule(self.rule.serial),
            RuleCoverage::Unstated { is_addressed }
                if is_addressed || position < beginning.backfill_until =>
            {
                if is_replica {
                    return;
                }
                ScrapeFacts::default()
            }
            RuleCoverage::Uncovered | RuleCoverage::Unstated { .. } => return,
        };
        if facts.standing != ScrapeHistory::Ignored {
            let facts = self.collector.with_settings(scrape, facts);
            self.apply_or_hold(
                scrape.target.key,
                TargetEvent::Scrape(scrape.clone(), facts),
            );
        }
    }

    fn is_addressed(&self, route: &Route) -> bool {
        route
            .identities()
            .any(|identity| self.rule.identities.contains(identity))
    }

    fn coverage_of(&mut self, route: &Route) -> RuleCoverage {
        if let Some(claim) = self.coverage_by_route.get(&route.id) {
            return *claim;
        }
        let has_rule = |coverage: Coverage| {
            coverage
                .fingerprints()
                .contains(&self.rule.naming.rule.fingerprint)
        };
        let claim = match Coverage::in_route(route, &self.rule.identities).map(has_rule) {
            Some(true) => RuleCoverage::Covered(ScrapeFacts::in_route(route).unwrap_or_default()),
            Some(false) => RuleCoverage::Uncovered,
            None => RuleCoverage::Unstated {
                is_addressed: self.is_addressed(route),
            },
        };
        if self.coverage_by_route.len() == CACHED_ROUTES_MAX {
            self.coverage_by_route.clear();
        }
        self.coverage_by_route.insert(route.id, claim);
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
            .map(|reading| reading.complete_ms)
            .min()
            .unwrap_or(0);
        let now_ms = self.collector.process.now_ms;
        let closed_ms = self.collector.closed_ms();
        self.closable_until_ms = self.expire_waits(complete_ms);
        if complete_ms == 0 || self.awaits_owners() {
            return Vec::new();
        }
        let mut records = Vec::new();
        if self.replayed_results.is_some() && self.is_replayed() {
            // Postpone the next periodic checkpoint, so that these results reach the WALs first.
            records = self.unwritten_results();
            self.saved_ms = now_ms;
        }
        if !self.may_seem_dead || complete_ms > now_ms - LOOKBACK_MS {
            records.extend(self.close_until(complete_ms.min(now_ms).min(self.closable_until_ms)));
        }
        let has_closed = self.collector.closed_ms() != closed_ms;
        if has_closed || now_ms.abs_diff(self.saved_ms) >= SAVE_INTERVAL_MS as u64 {
            // Intervals that were only skipped have no results for the next run to look for.
            self.save(!records.is_empty(), jobs_hash, checkpoints);
            self.publish_stats(&records);
        }
        records
    }

    /// Whether the rule has read all records of earlier runs.
    fn is_replayed(&self) -> bool {
        self.shards.iter().all(|reading| {
            reading
                .start_positions
                .is_some_and(|beginning| reading.next >= beginning.run_start)
        })
    }

    /// Whether the rule must wait for the cluster to have owners, before it can know which targets
    /// count on this node.
    fn awaits_owners(&self) -> bool {
        let takeovers = self.collector.process.takeovers.as_ref();
        self.may_seem_dead
            && takeovers.is_some_and(|takeovers| takeovers.bootstrapped_ms == i64::MAX)
    }

    fn close_until(&mut self, until_ms: i64) -> Vec<Scrape> {
        let now_ms = self.collector.process.now_ms;
        let interval_ms = self.collector.interval_ms();
        if self.collector.is_ahead_of_clock() {
            self.collector
                .skip_to(round_up(now_ms, interval_ms), i64::MAX);
            self.results.last_ms = (0, 0);
        }
        // Peers may have marked this node's results stale by now, and receivers would refuse older
        // results. So skip to the latest interval.
        let latest_ms = round_down(now_ms + LATENESS_MARGIN_MS, interval_ms);
        if std::mem::take(&mut self.may_seem_dead)
            && self.checkpoint_file.is_some()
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
        let mut records = self.unwritten_results();
        self.absent_results.add(&self.collector);
        let cells = self.collector.close(end_ms);
        self.stats.inputs = cells.iter().map(|(_, cell)| cell.inputs).sum();
        self.stats.matches_nothing = cells.is_empty()
            && self.stats.counts.matched + self.collector.counts.matched == 0
            && end_ms
                > self
                    .collector
                    .process
                    .started_ms
                    .max(self.collector.began_ms());
        self.results.intervals +=
            u64::from(!cells.is_empty() || end_ms > self.collector.began_ms());
        let at_ms = self.results.next_timestamp_ms(at_ms);
        records.extend(
            self.results
                .update(&self.rule.naming, cells, OutputKind::ALL, at_ms),
        );
        records.extend(
            self.absent_results
                .take_due(&self.rule.naming, &self.collector),
        );
        records
    }

    /// The results in the checkpoint that the previous run failed to append to the WALs.
    fn unwritten_results(&mut self) -> Vec<Scrape> {
        let Some(logged) = self.replayed_results.take() else {
            return Vec::new();
        };
        let mut records = self.results.records(&self.rule.naming);
        records.retain(|scrape| {
            let mut at_its_time = logged
                .iter()
                .filter(|(_, at_ms)| *at_ms == scrape.timestamp_ms);
            !at_its_time.any(|(target, _)| {
                target.key == scrape.target.key && target.labels == scrape.target.labels
            })
        });
        records
    }

    /// Writes the rule's checkpoint. This happens before new results are appended, so that no
    /// restart continues from a lower total than the receiver has. For the same reason, the
    /// previous checkpoint is abandoned even if the write fails.
    pub(crate) fn save(
        &mut self,
        are_results_new: bool,
        jobs_hash: u64,
        checkpoints: &mut dyn Checkpoints,
    ) {
        // While the replay is still looking for the last results in the WALs, the old checkpoint's
        // positions must remain.
        if self.removed.is_some() || self.replayed_results.is_some() {
            return;
        }
        if self.is_replayed() {
            self.collector.store_drop_times();
        }
        let progress = ReadProgress {
            positions: Vec::from_iter(
                self.shards
                    .iter()
                    .map(|reading| (reading.next.segment, reading.next.offset)),
            ),
            saved_ms: self.collector.process.now_ms,
            jobs_hash,
            are_results_new,
        };
        let results = &self.results;
        let collector = &self.collector;
        let file = self.rule.checkpoint_files[0];
        let write =
            |out: &mut dyn std::io::Write| checkpoint::write(&progress, results, collector, out);
        self.checkpoint_file = checkpoints
            .save(&self.rule.naming.rule.name, file, &write)
            .then_some(file);
        self.stats.saves_failed += u64::from(self.checkpoint_file.is_none());
        self.saved_ms = progress.saved_ms;
        self.shards
            .iter_mut()
            .for_each(|reading| reading.checkpoint_position = reading.next);
    }

    fn publish_stats(&mut self, records: &[Scrape]) {
        let stats = &mut self.stats;
        let collector = &mut self.collector;
        stats.counts += std::mem::take(&mut collector.counts);
        stats.results += records.iter().map(samples).sum::<u64>();
        stats.series = self.results.series();
        if collector.closed_ms() > 0 {
            stats.open_interval_end_ms = collector.closed_ms() + collector.interval_ms();
        }
        *self
            .rule
            .stats
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = *stats;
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
