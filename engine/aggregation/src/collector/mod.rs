//! Adds the samples of a rule's inputs to the cells of their groups.
//!
//! An interval holds the scrapes with timestamps after its start, up to and including its end.
//! Records are taken as they come, so several intervals may be open. What an input adds once for
//! each interval, such as its latest value, is *settled* before a later sample replaces it, or else
//! when the interval is closed.

mod close;
mod moves;
mod pasts;
mod samples;
mod saved;

pub(crate) use moves::Parcel;
pub use saved::Damaged;
pub(crate) use saved::SavedCollector;

use crate::baseline::{Baseline, TargetSettings};
use crate::cell::Needs;
use crate::coverage::{Facts, Standing};
use crate::inputs::{Flags, Inputs};
use crate::intervals::Intervals;
use crate::plan::{Plan, Plans};
use crate::sources::{Source, Sources};
use crate::takeovers::RETURN_MS;
use crate::{LOOKBACK_MS, Takeovers, record, round_up};
use ahash::AHashSet;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_model::routing::Tenants;
use ringscrape_wal::scrape::Scrape;
use samples::Step;
use std::sync::Arc;

/// A scrape may begin this much after its slot.
const LATE_MS: i64 = 2_000;

/// What has happened to a rule's input samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// All of them, the ignored ones included.
    pub matched: u64,
    /// Those that were logged after their interval had been closed, and count in a later one.
    pub late: u64,
    /// Ignored because they are NaN.
    pub nan: u64,
    /// Ignored because of `ignore_old_samples`.
    pub too_old: u64,
    /// Native histograms for which the rule has no output, or whose buckets do not fit the group's.
    pub histograms: u64,
    /// Counters that fell.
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
pub(crate) struct Process {
    pub(crate) now_ms: i64,
    pub(crate) started_ms: i64,
    /// The time of the reload that has added the rule, or 0.
    pub(crate) reloaded_ms: i64,
    /// The last time at which an earlier run is known to have been running.
    pub(crate) previous_ms: i64,
    /// Whether the record that is being added was logged by an earlier run.
    pub(crate) is_replaying: bool,
    /// Whether that run had other jobs. It matters only for a `Baseline::Unstated`.
    pub(crate) had_other_jobs: bool,
    /// `None` without a cluster.
    pub(crate) takeovers: Option<Arc<Takeovers>>,
}

/// One rule's inputs and open intervals.
#[derive(Debug)]
pub(crate) struct Collector {
    rule: Arc<AggregationRule>,
    needs: Needs,
    interval_ms: i64,
    pub(crate) process: Process,
    plans: Plans,
    inputs: Inputs,
    sources: Sources,
    settings: TargetSettings,
    intervals: Intervals,
    /// When the rule was added.
    began_ms: i64,
    /// The end of the last interval that was closed.
    closed_ms: i64,
    /// Whether no input was live then, and no result needs a marker in the next interval.
    is_idle: bool,
    pub(crate) counts: Counts,
    /// The targets that `f3ba5ddf` has noted as second or later replicas.
    replicas: AHashSet<u64>,
}

impl Collector {
    pub(crate) fn new(
        rule: Arc<AggregationRule>,
        tenants: Option<Tenants>,
        process: Process,
    ) -> Self {
        Self {
            needs: Needs::of(&rule),
            interval_ms: rule.interval_ms as i64,
            rule,
            began_ms: process.now_ms,
            process,
            plans: Plans::new(tenants),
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
                self.release(slot);
                // What is still held has gone with a handover.
                self.inputs.flags[slot as usize].set(Flags::HELD, false);
            }
        }
        (self.needs, self.rule) = (Needs::of(&rule), rule);
        self.inputs.fit(self.needs);
    }

    /// Whether a running scrape of this target may have samples for the rule.
    pub(crate) fn is_fed_by(&self, key: u64) -> bool {
        let source = self.sources.of(key).map(|number| &self.sources[number]);
        let has_inputs = |own: &Source| {
            !own.is_opening() || own.is_expected && !own.is_blank() || !own.slots.is_empty()
        };
        source.is_some_and(|own| own.left_ms.is_none() && has_inputs(own))
    }

    /// Takes a `Note::Settings`. Only counters depend on them.
    pub(crate) fn note_settings(&mut self, target: (u64, i64), settings: u64) {
        if self.needs.counters {
            self.settings.set(target, settings);
        }
    }

    /// Notes that a reload has changed the jobs.
    pub(crate) fn doubt_unstated(&mut self) {
        self.sources.retain(|_, own| {
            own.baseline = own.baseline.if_stated();
            true
        });
    }

    /// Completes the facts of a scrape. Call it in the order of the log, before the scrape waits.
    pub(crate) fn with_settings(&mut self, scrape: &Scrape, facts: Facts) -> Facts {
        let next_slot_ms = scrape.timestamp_ms + facts.interval_ms;
        let settings = self.settings.renew(scrape.target.key, next_slot_ms);
        Facts { settings, ..facts }
    }

    /// Adds a scrape, or the staleness markers of a target that is gone. Returns whether its target
    /// feeds the rule.
    pub(crate) fn add(&mut self, scrape: &Scrape, facts: Facts) -> bool {
        if self.replicas.contains(&scrape.target.key) {
            return false;
        }
        let shortened = record::without_unsent(scrape);
        let (with_samples, at_ms) = (shortened.as_ref().unwrap_or(scrape), scrape.timestamp_ms);
        let end_ms = self.end_of(at_ms);
        if let Some(number) = self.sources.of(scrape.target.key) {
            self.complete_ids(number, &scrape.target);
            let source = &mut self.sources[number];
            if scrape.layout.len == 0 && source.last_ms < at_ms {
                // The second copy of a handover may end it before the markers that were announced.
                let (removed_ms, _) = source.removed.get_or_insert((at_ms, false));
                *removed_ms = at_ms.min(*removed_ms);
            }
        }
        if !scrape.stale.is_empty() {
            self.add_markers(scrape, end_ms);
        }
        let source = Some(with_samples).filter(|own| own.layout.len > 0);
        let Some(number) = source.and_then(|own| self.source_for(own, facts)) else {
            return false;
        };
        let (source, is_up) = (&self.sources[number], record::is_up(with_samples));
        let plan = source.plan.clone().expect("BUG: a source has no plan");
        let step = Step {
            source: number,
            at_ms,
            end_ms,
            firsts: self.firsts(source, facts, at_ms),
        };
        self.intervals.at(end_ms);
        self.add_samples(with_samples, &plan, step);
        let matched = plan.positions.len() as u64;
        self.counts.matched += matched;
        self.counts.late += if at_ms <= self.closed_ms { matched } else { 0 };
        self.note_scrape(number, at_ms, facts, is_up);
        true
    }

    /// The end of the interval in which a scrape counts.
    fn end_of(&self, at_ms: i64) -> i64 {
        // One from far in the future was logged before the clock was set back.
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
    fn is_past(&self, at_ms: i64, known_ms: i64) -> bool {
        (at_ms..=self.process.now_ms).contains(&known_ms)
    }

    /// The source of a scrape, with its plan. Returns `None` if the scrape has no inputs or was
    /// already counted, which can happen when it is logged again after a disk failure.
    fn source_for(&mut self, scrape: &Scrape, facts: Facts) -> Option<u32> {
        let (key, at_ms) = (scrape.target.key, scrape.timestamp_ms);
        let known = self.sources.of(key);
        if known.is_some_and(|number| self.is_past(at_ms, self.sources[number].last_ms)) {
            return None;
        }
        if let Some(own) = known.map(|number| &mut self.sources[number]) {
            // A handover that was passed on in error holds if no slot lies between.
            let is_next = own.is_expected && own.is_next(at_ms);
            own.left_ms.take_if(|_| is_next);
        }
        let number = known.filter(|number| self.goes_on(&self.sources[*number], at_ms));
        let plan = number.and_then(|number| self.sources[number].plan.as_ref());
        let plan = (plan.is_none_or(|plan| plan.layout != scrape.layout.id))
            .then(|| self.plans.of(&self.rule, scrape));
        let has_inputs = plan.as_ref().is_some_and(|own| !own.positions.is_empty());
        let number = number.or_else(|| self.add_source(scrape, facts, has_inputs))?;
        let source = &mut self.sources[number];
        if !source.is_of_this_run && self.process.had_other_jobs {
            source.baseline = source.baseline.if_stated();
        }
        source.is_of_this_run = !self.process.is_replaying;
        source.dropped_ms = None;
        if std::mem::take(&mut source.is_expected) {
            source.begin_by(at_ms, self.closed_ms, self.interval_ms);
        }
        source.removed.take_if(|(end_ms, _)| at_ms >= *end_ms);
        (source.interval_ms, source.is_local) = (facts.interval_ms, facts.is_local);
        if let Some(plan) = plan {
            self.follow(number, plan, scrape);
        }
        Some(number)
    }

    /// Adds a source for a target that has none, if it needs one.
    fn add_source(&mut self, scrape: &Scrape, facts: Facts, has_inputs: bool) -> Option<u32> {
        let (key, at_ms) = (scrape.target.key, scrape.timestamp_ms);
        // Any other target may get inputs on another node, so it relies on `Note::Unowned`.
        let stays = self.process.takeovers.is_none() || facts.is_local;
        let source = match self.settings.unmatched(key).filter(|_| stays) {
            Some(baseline) => Source {
                key,
                baseline,
                ..Source::default()
            },
            None => self.new_source((key, at_ms), facts),
        };
        if has_inputs || source.taken_ms.is_some() {
            self.settings.set_unmatched(key, false);
            return Some(self.sources.add(source));
        }
        if stays && record::is_up(scrape) {
            self.settings.set_unmatched(key, true);
        }
        None
    }

    fn new_source(&self, (key, at_ms): (u64, i64), facts: Facts) -> Source {
        let takeovers = self
            .process
            .takeovers
            .as_ref()
            .filter(|_| facts.may_have_moved());
        // Another node may have counted the target, unless the cluster or the rule has just begun.
        let is_taken = |own: &&Arc<Takeovers>| {
            let first_ms = own
                .first_start_ms()
                .filter(|_| self.process.previous_ms == 0);
            let began_ms = first_ms.unwrap_or(0).max(self.process.reloaded_ms);
            self.sources.of(key).is_some() || at_ms - facts.interval_ms - own.delay_ms > began_ms
        };
        // The scrapes that were waiting for another node are not in the checkpoint.
        let may_have_waited = self.process.is_replaying
            && self.process.takeovers.is_some()
            && matches!(facts.standing, Standing::Usual | Standing::Changed);
        let taken_ms = (may_have_waited || takeovers.filter(is_taken).is_some()).then_some(at_ms);
        let takeovers = takeovers.filter(|_| !self.process.is_replaying);
        Source {
            key,
            lacks_past: takeovers.is_some(),
            taken_ms,
            sum_from_ms: takeovers.map_or(0, |own| {
                own.latest_ms(at_ms) + own.wait_ms(facts.interval_ms, self.interval_ms)
            }),
            ..Source::default()
        }
    }

    /// Gives a source the inputs of another layout.
    fn follow(&mut self, number: u32, plan: Arc<Plan>, scrape: &Scrape) {
        let mut guess = self.sources[number].slots.first().copied().unwrap_or(0);
        let slot = |((id, _), group): ((u64, bool), &u32)| {
            let slot = self.inputs.slot((id, *group, number), guess);
            guess = slot + 1;
            slot
        };
        let slots = plan
            .ids(&scrape.target)
            .zip(&plan.groups)
            .map(slot)
            .collect();
        self.inputs.fit(self.needs);
        let source = &mut self.sources[number];
        (source.plan, source.slots) = (Some(plan), slots);
    }

    fn note_scrape(&mut self, number: u32, at_ms: i64, facts: Facts, is_up: bool) {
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
        if std::mem::take(&mut source.lacks_past) && self.needs.counters {
            let inputs = source
                .slots
                .iter()
                .map(|slot| &self.inputs.list[*slot as usize]);
            source.opening = Some((at_ms, inputs.map(|one| (one.id, one.value)).collect()));
        }
    }

    /// Whether the first value of an input counts as an increase. The first answer is for inputs
    /// that have all labels of their target. The second is for the rest, which may have come from
    /// another target before.
    fn firsts(&self, source: &Source, facts: Facts, at_ms: i64) -> [bool; 2] {
        let has_baseline = source.baseline.holds_for(facts.settings);
        match (self.rule.ignore_first_sample_interval_ms, facts.standing) {
            (Some(0), _) if self.process.takeovers.is_none() => [true; 2],
            (Some(for_ms), _) if at_ms < self.began_ms.saturating_add_unsigned(for_ms) => {
                [false; 2]
            }
            _ if source.taken_ms.is_some() => [false; 2],
            (_, Standing::Usual) => [true; 2],
            (_, Standing::New) => [true, has_baseline],
            (_, Standing::First) => [has_baseline; 2],
            (_, Standing::Changed | Standing::Ignored) => [false; 2],
        }
    }

    /// When this node stopped scraping a target without handing it over. For a target of an earlier
    /// run, that is the end of the run.
    fn dropped_ms(&self, source: &Source) -> Option<i64> {
        let is_earlier = !source.is_of_this_run && !self.process.is_replaying;
        (source.dropped_ms).or(is_earlier.then_some(self.process.previous_ms))
    }

    /// The time by which a dropped target must have a new owner, even if no node has asked for its
    /// inputs. Returns `None` outside a cluster.
    fn owned_elsewhere_ms(&self, source: &Source) -> Option<(i64, &Takeovers)> {
        let takeovers = self.process.takeovers.as_deref()?;
        let dropped_ms = self.dropped_ms(source)?;
        let is_awaited = self.process.resumed().is_some() && takeovers.was_among_last(dropped_ms);
        let wait_ms = if is_awaited { RETURN_MS } else { 0 };
        Some((takeovers.owned_ms(dropped_ms) + wait_ms, takeovers))
    }

    /// Whether a scrape at `at_ms` continues this source, because no other node can have counted
    /// the target in between.
    fn goes_on(&self, source: &Source, at_ms: i64) -> bool {
        source.left_ms.is_none() && !self.is_scraped_elsewhere(source, at_ms)
    }

    /// Whether another node has had time before `at_ms` to scrape a target that was given up.
    fn is_scraped_elsewhere(&self, source: &Source, at_ms: i64) -> bool {
        let owned = self.owned_elsewhere_ms(source);
        owned.is_some_and(|(taken_ms, own)| {
            // Its node may have crashed alone, and once more when all did.
            let first_ms = (source.dropped_ms.map(|ms| ms + own.delay_ms))
                .filter(|ms| own.has_crashed && own.had_peers && *ms < self.process.previous_ms);
            at_ms - source.interval_ms - LATE_MS > first_ms.unwrap_or(taken_ms)
        })
    }

    /// Records when each target was dropped, and when it got another owner. Both times are derived
    /// from the end of the previous run, so the next restart would move them.
    pub(crate) fn date_dropped(&mut self) {
        let staying = self.sources.iter().filter(|(_, own)| own.left_ms.is_none());
        let dropped = staying.filter_map(|(number, own)| {
            let (taken_ms, _) = self.owned_elsewhere_ms(own)?;
            Some((
                number,
                self.is_scraped_elsewhere(own, self.closed_ms)
                    .then_some(taken_ms),
            ))
        });
        for (number, left_ms) in Vec::from_iter(dropped) {
            let source = &mut self.sources[number];
            source.dropped_ms.get_or_insert(self.process.previous_ms);
            source.left_ms = left_ms;
        }
    }

    /// How long an input counts after its last sample, unless it gets a staleness marker.
    #[inline]
    fn life_ms(&self, source: &Source) -> i64 {
        let default_ms = LOOKBACK_MS
            .max(self.interval_ms)
            .max(2 * source.interval_ms);
        (self.rule.staleness_interval_ms).map_or(default_ms, |ms| ms as i64)
    }
}
