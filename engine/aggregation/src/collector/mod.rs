//! Adds the samples of a rule's inputs to the cells of their groups.
//!
//! An interval holds the scrapes with timestamps after its start, up to and including its end.
//! Records are processed in WAL order, so several intervals may be open at once. Some values, such
//! as an input's latest one, are added once for each interval. This is called *settling* the input,
//! and happens before a sample of a later interval replaces the value, or else when the interval is
//! closed.

mod close;
mod earlier_values;
mod handovers;
mod samples;
mod saved;

pub(crate) use handovers::StateSnapshot;
pub use saved::DamagedCheckpoint;
pub(crate) use saved::SavedCollector;

use crate::baseline::{Baseline, TargetSettings};
use crate::cell::OutputNeeds;
use crate::coverage::{ScrapeFacts, ScrapeHistory};
use crate::inputs::{Flags, Inputs};
use crate::intervals::Intervals;
use crate::plan::{Plan, PlanCache};
use crate::sources::{Source, Sources};
use crate::takeovers::PEER_WAIT_MS_MAX;
use crate::{LOOKBACK_MS, Takeovers, record, round_up};
use ahash::AHashSet;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_model::routing::Tenants;
use ringscrape_wal::scrape::Scrape;
use samples::RecordContext;
use std::sync::Arc;

/// A scrape may begin this much after its slot.
const SCRAPE_DELAY_MS_MAX: i64 = 2_000;

/// Counts a rule's input samples by what has happened to them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// All samples that the rule has matched, including the ignored ones.
    pub matched: u64,
    /// Samples that reached the WAL after their interval was closed, and so count in a later one.
    pub late: u64,
    /// Ignored because they are NaN.
    pub nan: u64,
    /// Ignored because of `ignore_old_samples`.
    pub too_old: u64,
    /// Native histograms that were ignored, because no output of the rule supports them or their
    /// buckets are incompatible with the group's.
    pub histograms: u64,
    /// Counter resets, that is, samples that were lower than the previous one.
    pub resets: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.matched += other.matched;
        self.late += other.late;
        self.nan += other.nan;
        self.too_old += other.too_old;
        self.histograms += other.histograms;
        self.resets += other.resets;
    }
}

/// What a collector must know of its process.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProcessState {
    pub(crate) now_ms: i64,
    pub(crate) started_ms: i64,
    /// The time of the reload that has added the rule, or 0.
    pub(crate) reloaded_ms: i64,
    /// The last time at which an earlier run is known to have been running.
    pub(crate) previous_run_ms: i64,
    /// Whether the record that is being added was written by an earlier run.
    pub(crate) is_replaying: bool,
    /// Whether the earlier run had different scrape jobs. This matters only for a
    /// `Baseline::Unstated`.
    pub(crate) had_other_jobs: bool,
    /// `None` without a cluster.
    pub(crate) takeovers: Option<Arc<Takeovers>>,
}

/// One rule's inputs and open intervals.
#[derive(Debug)]
pub(crate) struct Collector {
    rule: Arc<AggregationRule>,
    needs: OutputNeeds,
    interval_ms: i64,
    pub(crate) process: ProcessState,
    plans: PlanCache,
    inputs: Inputs,
    sources: Sources,
    settings: TargetSettings,
    intervals: Intervals,
    /// When the rule was added.
    began_ms: i64,
    /// The end of the last interval that was closed.
    closed_ms: i64,
    /// Whether the last closed interval had no live inputs and no samples, so that empty intervals
    /// after it can be skipped.
    is_idle: bool,
    pub(crate) counts: Counts,
    /// The keys of the targets that the old release `f3ba5ddf` has marked as second or later
    /// replicas.
    replicas: AHashSet<u64>,
}

impl Collector {
    pub(crate) fn new(
        rule: Arc<AggregationRule>,
        tenants: Option<Tenants>,
        process: ProcessState,
    ) -> Self {
        Self {
            needs: OutputNeeds::of(&rule),
            interval_ms: rule.interval_ms as i64,
            rule,
            began_ms: process.now_ms,
            process,
            plans: PlanCache::new(tenants),
            inputs: Inputs::default(),
            sources: Sources::default(),
            settings: TargetSettings::default(),
            intervals: Intervals::default(),
            closed_ms: 0,
            is_idle: true,
            counts: Counts::default(),
            replicas: AHashSet::new(),
        }
    }

    /// Applies other settings of a rule with the same fingerprint.
    pub(crate) fn set_rule(&mut self, rule: Arc<AggregationRule>) {
        assert_eq!(rule.fingerprint, self.rule.fingerprint, "BUG: another rule");
        if rule.dedup_interval_ms != self.rule.dedup_interval_ms {
            for slot in Vec::from_iter(self.inputs.slots()) {
                self.count_held_value(slot);
                // A value that is still held now belongs to a target that was handed over, and its
                // next owner counts it.
                self.inputs.flags[slot as usize].set(Flags::HELD_FOR_DEDUP, false);
            }
        }
        self.needs = OutputNeeds::of(&rule);
        self.rule = rule;
        self.inputs.resize_columns(self.needs);
    }

    /// Whether a scrape of this target that is in progress may yield samples for the rule.
    pub(crate) fn is_fed_by(&self, key: u64) -> bool {
        let source = self
            .sources
            .latest_of(key)
            .map(|number| &self.sources[number]);
        let has_inputs = |source: &Source| {
            !source.began_without_values() && !source.had_no_inputs
                || source.is_expected && !source.has_no_state()
                || !source.slots.is_empty()
        };
        source.is_some_and(|source| source.left_ms.is_none() && has_inputs(source))
    }

    /// Records a target's settings hash from a `Note::Settings`. Only rules with counter outputs
    /// need it.
    pub(crate) fn note_settings(&mut self, key: u64, at_ms: i64, settings: u64) {
        if self.needs.counters {
            self.settings.set(key, at_ms, settings);
        }
    }

    /// Discards the baselines whose settings are unknown. Call it when a reload has changed the
    /// jobs.
    pub(crate) fn discard_unstated_baselines(&mut self) {
        self.sources.retain(|_, source| {
            source.baseline = source.baseline.if_settings_known();
            true
        });
    }

    /// Adds the target's current settings hash to a scrape's facts. Call it in WAL order, before
    /// the scrape may be held back to wait for a snapshot.
    pub(crate) fn with_settings(&mut self, scrape: &Scrape, facts: ScrapeFacts) -> ScrapeFacts {
        let next_slot_ms = scrape.timestamp_ms + facts.interval_ms;
        let settings = self.settings.renew(scrape.target.key, next_slot_ms);
        ScrapeFacts { settings, ..facts }
    }

    /// Adds a scrape, or the staleness markers of a target that is gone. Returns whether the rule
    /// tracks the target and has taken the scrape.
    pub(crate) fn add(&mut self, scrape: &Scrape, facts: ScrapeFacts) -> bool {
        if self.replicas.contains(&scrape.target.key) {
            return false;
        }
        let shortened = record::without_unsent_series(scrape);
        let with_samples = shortened.as_ref().unwrap_or(scrape);
        let at_ms = scrape.timestamp_ms;
        let end_ms = self.interval_end_for(at_ms);
        if let Some(number) = self.sources.latest_of(scrape.target.key) {
            self.convert_relative_ids(number, &scrape.target);
            let source = &mut self.sources[number];
            if scrape.layout.len == 0 && source.last_ms < at_ms {
                // A duplicate handover can make the staleness markers come earlier than
                // `Note::Removed` announced.
                let (removed_ms, _) = source.removed.get_or_insert((at_ms, false));
                *removed_ms = at_ms.min(*removed_ms);
            }
        }
        if !scrape.stale.is_empty() {
            self.add_markers(scrape, end_ms);
        }
        let source = Some(with_samples).filter(|scrape| scrape.layout.len > 0);
        let Some(number) = source.and_then(|scrape| self.source_for(scrape, facts)) else {
            return false;
        };
        let source = &self.sources[number];
        let is_up = record::is_up(with_samples);
        let plan = source.plan.clone().expect("BUG: a source has no plan");
        let step = RecordContext {
            source: number,
            at_ms,
            end_ms,
            counts_first_values: self.counts_first_values(source, facts, at_ms),
        };
        self.intervals.get_or_add(end_ms);
        self.add_samples(with_samples, &plan, step);
        let matched = plan.positions.len() as u64;
        self.counts.matched += matched;
        self.counts.late += if at_ms <= self.closed_ms { matched } else { 0 };
        self.note_scrape(number, at_ms, facts, is_up);
        true
    }

    /// The end of the interval in which a scrape counts.
    fn interval_end_for(&self, at_ms: i64) -> i64 {
        // A timestamp far in the future dates from before the clock was set back.
        let now_ms = self.process.now_ms;
        let at_ms = if at_ms > now_ms + LOOKBACK_MS {
            now_ms
        } else {
            at_ms
        };
        round_up(at_ms, self.interval_ms).max(self.closed_ms + self.interval_ms)
    }

    /// Whether a sample at `at_ms` is no newer than `known_ms`. A `known_ms` in the future is
    /// ignored, because it dates from before the clock was set back.
    #[inline]
    fn is_not_newer(&self, at_ms: i64, known_ms: i64) -> bool {
        (at_ms..=self.process.now_ms).contains(&known_ms)
    }

    /// Finds or adds the source for a scrape, and updates its plan. Returns `None` if the scrape
    /// has no inputs or was already counted, which can happen when it is appended again after a
    /// disk failure.
    fn source_for(&mut self, scrape: &Scrape, facts: ScrapeFacts) -> Option<u32> {
        let key = scrape.target.key;
        let at_ms = scrape.timestamp_ms;
        let known = self.sources.latest_of(key);
        if known.is_some_and(|number| self.is_not_newer(at_ms, self.sources[number].last_ms)) {
            return None;
        }
        if let Some(source) = known.map(|number| &mut self.sources[number]) {
            // This node has forwarded the handover, but scrapes the target after all. The state is
            // still valid if no scheduled scrape lies in between.
            let is_next = source.is_expected && source.is_next_scrape(at_ms);
            source.left_ms.take_if(|_| is_next);
        }
        let number = known.filter(|number| self.continues_source(&self.sources[*number], at_ms));
        let plan = number.and_then(|number| self.sources[number].plan.as_ref());
        let plan = plan
            .is_none_or(|plan| plan.layout != scrape.layout.id)
            .then(|| self.plans.plan_for(&self.rule, scrape));
        let has_inputs = plan.as_ref().is_some_and(|plan| !plan.positions.is_empty());
        let number = number.or_else(|| self.add_source(scrape, facts, has_inputs))?;
        let source = &mut self.sources[number];
        if !source.is_of_this_run && self.process.had_other_jobs {
            source.baseline = source.baseline.if_settings_known();
        }
        source.is_of_this_run = !self.process.is_replaying;
        source.dropped_ms = None;
        if std::mem::take(&mut source.is_expected) {
            source.count_from_scrape(at_ms, self.closed_ms, self.interval_ms);
        }
        source.removed.take_if(|(end_ms, _)| at_ms >= *end_ms);
        source.interval_ms = facts.interval_ms;
        source.is_local = facts.is_local;
        if let Some(plan) = plan {
            self.switch_plan(number, plan, scrape);
        }
        Some(number)
    }

    /// Adds a source for a target that has no current one. Returns `None` if the target needs none,
    /// because it has no inputs and its next owner has nothing to learn from this node.
    fn add_source(&mut self, scrape: &Scrape, facts: ScrapeFacts, has_inputs: bool) -> Option<u32> {
        let key = scrape.target.key;
        let at_ms = scrape.timestamp_ms;
        // The remembered baseline is valid only for a target that cannot move. A clustered target
        // may have gained inputs on another node, so it gets its baseline from `Note::Unowned`
        // instead.
        let stays = self.process.takeovers.is_none() || facts.is_local;
        let source = match self.settings.unmatched_baseline(key).filter(|_| stays) {
            Some(baseline) => Source {
                key,
                baseline,
                ..Source::default()
            },
            None => self.new_source(key, at_ms, facts),
        };
        // Without a source, the next owner of a new target that is not up yet would have to assume
        // that its inputs were lost.
        let is_starting = facts.standing == ScrapeHistory::New && !record::is_up(scrape);
        if has_inputs || source.taken_ms.is_some() || is_starting && !stays {
            self.settings.set_unmatched(key, false);
            return Some(self.sources.add(source));
        }
        if stays && record::is_up(scrape) {
            self.settings.set_unmatched(key, true);
        }
        None
    }

    fn new_source(&self, key: u64, at_ms: i64, facts: ScrapeFacts) -> Source {
        let takeovers = self
            .process
            .takeovers
            .as_ref()
            .filter(|_| facts.may_have_moved());
        // Another node may have counted the target, unless the cluster has just started for the
        // first time or the rule has just been added.
        let is_taken = |takeovers: &&Arc<Takeovers>| {
            let first_ms = takeovers
                .first_start_ms()
                .filter(|_| self.process.previous_run_ms == 0);
            let began_ms = first_ms.unwrap_or(0).max(self.process.reloaded_ms);
            self.sources.latest_of(key).is_some()
                || at_ms - facts.interval_ms - takeovers.takeover_delay_ms > began_ms
        };
        // Scrapes that the previous run held back while waiting for a snapshot are missing from the
        // checkpoint.
        let may_have_waited = self.process.is_replaying
            && self.process.takeovers.is_some()
            && matches!(
                facts.standing,
                ScrapeHistory::Usual | ScrapeHistory::Changed
            );
        let taken_ms = (may_have_waited || takeovers.filter(is_taken).is_some()).then_some(at_ms);
        let takeovers = takeovers.filter(|_| !self.process.is_replaying);
        Source {
            key,
            lacks_past: takeovers.is_some(),
            taken_ms,
            sum_from_ms: takeovers.map_or(0, |takeovers| {
                takeovers.last_takeover_ms(at_ms)
                    + takeovers.sum_delay_ms(facts.interval_ms, self.interval_ms)
            }),
            ..Source::default()
        }
    }

    /// Switches a source to the plan of a new layout, and finds or adds the slot of each input.
    fn switch_plan(&mut self, number: u32, plan: Arc<Plan>, scrape: &Scrape) {
        let mut guess = self.sources[number].slots.first().copied().unwrap_or(0);
        let slot = |((id, _), group): ((u64, bool), &u32)| {
            let slot = self.inputs.find_or_add(id, *group, number, guess);
            guess = slot + 1;
            slot
        };
        let slots = plan
            .input_ids(&scrape.target)
            .zip(&plan.groups)
            .map(slot)
            .collect();
        self.inputs.resize_columns(self.needs);
        let source = &mut self.sources[number];
        source.plan = Some(plan);
        source.slots = slots;
    }

    fn note_scrape(&mut self, number: u32, at_ms: i64, facts: ScrapeFacts, is_up: bool) {
        let source = &mut self.sources[number];
        source.last_ms = at_ms;
        source
            .taken_ms
            .take_if(|taken_ms| is_up && at_ms - *taken_ms > LOOKBACK_MS);
        if !is_up {
            source.down_ms = at_ms;
            source.taken_ms = source.taken_ms.map(|_| at_ms);
            return;
        }
        source.baseline = Baseline::of(facts.settings);
        source.had_no_inputs = false;
        if std::mem::take(&mut source.lacks_past) && self.needs.counters {
            let inputs = source
                .slots
                .iter()
                .map(|slot| &self.inputs.list[*slot as usize]);
            source.opening = Some((at_ms, inputs.map(|input| (input.id, input.value)).collect()));
        }
    }

    /// Whether the first value of a new input counts as an increase. Element 0 applies to inputs
    /// that have all labels of their target. Element 1 applies to the rest, which another target
    /// may have exposed before.
    fn counts_first_values(&self, source: &Source, facts: ScrapeFacts, at_ms: i64) -> [bool; 2] {
        let has_baseline = source.baseline.applies_to(facts.settings);
        match (self.rule.ignore_first_sample_interval_ms, facts.standing) {
            (Some(0), _) if self.process.takeovers.is_none() => [true; 2],
            (Some(for_ms), _) if at_ms < self.began_ms.saturating_add_unsigned(for_ms) => {
                [false; 2]
            }
            _ if source.taken_ms.is_some() => [false; 2],
            (_, ScrapeHistory::Usual) => [true; 2],
            (_, ScrapeHistory::New) => [true, has_baseline],
            (_, ScrapeHistory::First) => [has_baseline; 2],
            (_, ScrapeHistory::Changed | ScrapeHistory::Ignored) => [false; 2],
        }
    }

    /// When this node stopped scraping a target without handing it over. For a target of an earlier
    /// run, that is the end of the run.
    fn dropped_ms(&self, source: &Source) -> Option<i64> {
        let is_earlier = !source.is_of_this_run && !self.process.is_replaying;
        source
            .dropped_ms
            .or(is_earlier.then_some(self.process.previous_run_ms))
    }

    /// The time by which a dropped target must have a new owner, even if no node has asked for its
    /// inputs. Returns `None` outside a cluster.
    fn owned_elsewhere_ms(&self, source: &Source) -> Option<(i64, &Takeovers)> {
        let takeovers = self.process.takeovers.as_deref()?;
        let dropped_ms = self.dropped_ms(source)?;
        let is_awaited =
            self.process.resumed_cluster().is_some() && takeovers.was_last_to_stop(dropped_ms);
        let wait_ms = if is_awaited { PEER_WAIT_MS_MAX } else { 0 };
        Some((takeovers.new_owner_ms(dropped_ms) + wait_ms, takeovers))
    }

    /// Whether a scrape at `at_ms` continues this source, because no other node can have counted
    /// the target in between.
    fn continues_source(&self, source: &Source, at_ms: i64) -> bool {
        source.left_ms.is_none() && !self.is_scraped_elsewhere(source, at_ms)
    }

    /// Whether another node has had time to scrape a dropped target before `at_ms`.
    fn is_scraped_elsewhere(&self, source: &Source, at_ms: i64) -> bool {
        let owned = self.owned_elsewhere_ms(source);
        owned.is_some_and(|(taken_ms, takeovers)| {
            // This node may have crashed twice: first alone, and later with all other nodes. The
            // takeover after the first crash counts then.
            let first_ms = source
                .dropped_ms
                .map(|ms| ms + takeovers.takeover_delay_ms)
                .filter(|ms| {
                    takeovers.has_crashed
                        && takeovers.had_peers
                        && *ms < self.process.previous_run_ms
                });
            at_ms - source.interval_ms - SCRAPE_DELAY_MS_MAX > first_ms.unwrap_or(taken_ms)
        })
    }

    /// Stores in each dropped source when it was dropped, and when its target got another owner.
    /// Both times are derived from the end of the previous run, so they would otherwise shift with
    /// the next restart.
    pub(crate) fn store_drop_times(&mut self) {
        let staying = self
            .sources
            .iter()
            .filter(|(_, source)| source.left_ms.is_none());
        let dropped = staying.filter_map(|(number, source)| {
            let (taken_ms, _) = self.owned_elsewhere_ms(source)?;
            Some((
                number,
                self.is_scraped_elsewhere(source, self.closed_ms)
                    .then_some(taken_ms),
            ))
        });
        for (number, left_ms) in Vec::from_iter(dropped) {
            let source = &mut self.sources[number];
            source
                .dropped_ms
                .get_or_insert(self.process.previous_run_ms);
            source.left_ms = left_ms;
        }
    }

    /// At a planned stop, gives up the targets that a crash has left and this run has not scraped.
    /// The next run will not know of that crash, and would continue from their outdated values.
    pub(crate) fn give_up_targets_of_crashed_run(&mut self) {
        let takeovers = self.process.takeovers.as_deref();
        let Some(takeovers) = takeovers.filter(|known| known.has_crashed && known.had_peers) else {
            return;
        };
        for source in self.sources.iter_mut() {
            if !source.is_of_this_run && !source.is_local && source.left_ms.is_none() {
                let dropped_ms = *source
                    .dropped_ms
                    .get_or_insert(self.process.previous_run_ms);
                source.left_ms = Some(dropped_ms + takeovers.takeover_delay_ms);
            }
        }
    }

    /// How long an input counts after its last sample, unless it gets a staleness marker.
    #[inline]
    fn staleness_ms(&self, source: &Source) -> i64 {
        let default_ms = LOOKBACK_MS
            .max(self.interval_ms)
            .max(2 * source.interval_ms);
        self.rule
            .staleness_interval_ms
            .map_or(default_ms, |ms| ms as i64)
    }
}
