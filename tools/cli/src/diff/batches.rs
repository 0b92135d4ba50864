//! Scrapes the targets on a few threads, and compares their series with the receiver's.
//!
//! A *unit* is a set of targets whose series share `job` and `instance` (see `plan`). Each query
//! covers a batch of units. Memory holds only the series of one batch and of the running scrapes,
//! and the outputs of aggregation, which are compared last.

use super::findings::Findings;
use super::outlet::{Destination, SentSeries};
use super::plan::{Plan, UnitKey};
use super::progress::Progress;
use super::receiver::QueryClient;
use super::renames;
use regex_automata::meta::Regex;
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::shaping::ANY_RANGE;
use ringscrape_shard::internal::trial_scrape::Scraper;
use ringscrape_target::Target;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

/// A batch is queried when it has this many series or units.
const BATCH_SERIES_MAX: usize = 20_000;
const BATCH_UNITS_MAX: usize = 200;

pub(super) struct Comparison<'a> {
    pub(super) plan: &'a Plan,
    pub(super) outlet: &'a Destination,
    pub(super) receiver: &'a QueryClient,
    pub(super) ignored: Option<&'a Regex>,
    /// Whether only some jobs are scraped.
    pub(super) has_chosen_jobs: bool,
}

/// One scrape: the index of its unit, the series that would be sent, and its error.
type Prediction<'a> = (usize, &'a Target, SentSeries, Option<String>);

/// What would be sent for one unit.
#[derive(Default)]
struct ExpectedSeries<'a> {
    scrapes: usize,
    series: BTreeSet<Labels>,
    /// The targets that have failed, each with its error and its automatic series.
    failed: Vec<(&'a Target, String, Vec<Labels>)>,
    /// Whether targets that this run does not scrape may also have series with this unit's key.
    is_partial: bool,
}

/// The units of one query, by the key that the old agent gives them.
#[derive(Default)]
struct Batch<'a> {
    units: BTreeMap<UnitKey, ExpectedSeries<'a>>,
    series: usize,
    /// The results of aggregation of all scrapes so far.
    aggregates: BTreeSet<Labels>,
}

impl<'a> Comparison<'a> {
    pub(super) fn run(&self, concurrency: usize, findings: &mut Findings) -> Result<(), String> {
        let scraper = Scraper::new().map_err(|error| format!("cannot start: {error}"))?;
        let units = self.plan.units.iter().enumerate();
        let targets: Vec<(usize, &'a Target)> = units
            .flat_map(|(index, unit)| unit.targets.iter().map(move |target| (index, &**target)))
            .collect();
        let next = AtomicUsize::new(0);
        let outlet = self.outlet;
        let scrape_all = |predictions: mpsc::SyncSender<Prediction<'a>>| {
            while let Some(&(unit, target)) = targets.get(next.fetch_add(1, Ordering::Relaxed)) {
                let scraped = scraper.scrape(target);
                let prediction = (unit, target, outlet.sent(&scraped), scraped.error);
                // The channel is closed only if the comparison has failed.
                if predictions.send(prediction).is_err() {
                    break;
                }
            }
        };
        std::thread::scope(|scope| {
            let (sender, predictions) = mpsc::sync_channel(0);
            for _ in 0..concurrency.min(targets.len()) {
                let sender = sender.clone();
                let thread = std::thread::Builder::new();
                let started = thread.spawn_scoped(scope, || scrape_all(sender));
                started.map_err(|error| format!("cannot start a thread: {error}"))?;
            }
            drop(sender);
            self.collect(predictions, Progress::new(targets.len()), findings)
        })
    }

    fn collect(
        &self,
        predictions: mpsc::Receiver<Prediction<'a>>,
        mut progress: Progress,
        findings: &mut Findings,
    ) -> Result<(), String> {
        let mut open: HashMap<usize, ExpectedSeries> = HashMap::new();
        // With `honor_labels`, a target may have series with the key of another unit. Such series
        // are compared at the end.
        let mut foreign: BTreeMap<UnitKey, BTreeSet<Labels>> = BTreeMap::new();
        let mut batch = Batch::default();
        for (
            index,
            target,
            SentSeries {
                raw: series,
                aggregates: results,
            },
            error,
        ) in predictions
        {
            batch.aggregates.extend(results);
            findings.targets_scraped += 1;
            progress.advance();
            let unit = &self.plan.units[index];
            let expected = open.entry(index).or_default();
            expected.scrapes += 1;
            if let Some(error) = error {
                expected.failed.push((target, error, series));
            } else {
                for labels in series {
                    match self.plan.key(&labels) {
                        key if key == unit.key => expected.series.insert(labels),
                        key => foreign.entry(key).or_default().insert(labels),
                    };
                }
            }
            if expected.scrapes == unit.targets.len() {
                let expected = open.remove(&index).unwrap_or_default();
                self.add(&mut batch, unit.old_key.clone(), expected, findings)?;
            }
        }
        self.compare(&mut batch, findings)?;
        for key in &self.plan.unpaired {
            if !foreign.contains_key(key) {
                findings.add_gone_target(&key[0], &key[1]);
            }
        }
        let mut compared = BTreeSet::from_iter(foreign.keys().cloned());
        compared.extend(self.plan.units.iter().map(|unit| unit.old_key.clone()));
        for (key, series) in foreign {
            let is_of_unit = self.plan.units.binary_search_by(|unit| unit.key.cmp(&key));
            let expected = ExpectedSeries {
                series,
                is_partial: self.plan.is_sampled || is_of_unit.is_ok(),
                ..ExpectedSeries::default()
            };
            self.add(&mut batch, key, expected, findings)?;
        }
        self.compare(&mut batch, findings)?;
        self.compare_aggregates(&batch.aggregates, &compared, findings)
    }

    /// Compares the outputs of aggregation. The receiver's other series with the keys in `compared`
    /// have been reported already.
    fn compare_aggregates(
        &self,
        results: &BTreeSet<Labels>,
        compared: &BTreeSet<UnitKey>,
        findings: &mut Findings,
    ) -> Result<(), String> {
        let is_partial =
            self.plan.is_sampled || self.has_chosen_jobs || findings.failing.total() > 0;
        let mut by_name = BTreeMap::<&str, Vec<&Labels>>::new();
        for labels in results.iter().filter(|labels| !self.is_ignored(labels)) {
            by_name.entry(name(labels)).or_default().push(labels);
        }
        for (name, new) in by_name {
            let delivered = self.receiver.query(&self.plan.query_name(name, &new))?;
            let mut old =
                BTreeSet::from_iter(delivered.iter().map(|(labels, _)| with_any_range(labels)));
            old.retain(|labels| {
                results.contains(labels) || !compared.contains(&self.plan.key(labels))
            });
            report(
                &old,
                &new.into_iter().cloned().collect(),
                is_partial,
                findings,
            );
        }
        Ok(())
    }

    fn is_ignored(&self, series: &Labels) -> bool {
        self.ignored
            .is_some_and(|regex| regex.is_match(name(series)))
    }

    fn add(
        &self,
        batch: &mut Batch<'a>,
        key: UnitKey,
        expected: ExpectedSeries<'a>,
        findings: &mut Findings,
    ) -> Result<(), String> {
        batch.series += expected.series.len();
        batch.units.insert(key, expected);
        match batch.series >= BATCH_SERIES_MAX || batch.units.len() >= BATCH_UNITS_MAX {
            true => self.compare(batch, findings),
            false => Ok(()),
        }
    }

    fn compare(&self, batch: &mut Batch<'a>, findings: &mut Findings) -> Result<(), String> {
        if batch.units.is_empty() {
            return Ok(());
        }
        let keys: Vec<&UnitKey> = batch.units.keys().collect();
        let series = Vec::from_iter(batch.units.values().flat_map(|unit| &unit.series));
        let mut delivered: HashMap<UnitKey, Vec<(Labels, bool)>> = HashMap::new();
        let mut found = self.receiver.query(&self.plan.query(&keys, &series))?;
        found.retain(|(labels, _)| !batch.aggregates.contains(&with_any_range(labels)));
        for result in found {
            delivered
                .entry(self.plan.key(&result.0))
                .or_default()
                .push(result);
        }
        batch.series = 0;
        for (key, expected) in std::mem::take(&mut batch.units) {
            let delivered = delivered.remove(&key).unwrap_or_default();
            self.compare_unit(expected, delivered, findings);
        }
        Ok(())
    }

    fn compare_unit(
        &self,
        mut expected: ExpectedSeries<'a>,
        delivered: Vec<(Labels, bool)>,
        findings: &mut Findings,
    ) {
        let is_down = |(series, is_zero): &&(Labels, bool)| *is_zero && name(series) == "up";
        let were_down = delivered.iter().filter(is_down).count() >= expected.failed.len();
        for (target, error, automatic) in expected.failed {
            if were_down {
                findings.targets_down_already += 1;
                expected.series.extend(automatic);
            } else {
                // Without the address, the errors of all targets with one fault are equal.
                let reason = error.replace(&target.url_parts().authority, "TARGET");
                let job = &target.scrape_config.job_name;
                findings.add_failing(job, &target.scrape_url, &reason, 1);
                expected.is_partial = true;
            }
        }
        let mut new = expected.series;
        new.retain(|labels| !self.is_ignored(labels));
        let mut old = BTreeSet::new();
        for (labels, _) in delivered {
            if is_rule_output(name(&labels)) && !new.contains(&labels) {
                findings.rule_output_series += 1;
            } else if !self.is_ignored(&labels) {
                old.insert(labels);
            }
        }
        report(&old, &new, expected.is_partial, findings);
    }
}

/// Records the differences between `old` and `new`. If `is_partial`, `new` is incomplete, so no
/// series is reported as gone.
fn report(
    old: &BTreeSet<Labels>,
    new: &BTreeSet<Labels>,
    is_partial: bool,
    findings: &mut Findings,
) {
    let changes = renames::compare_series(old, new);
    findings.unchanged_series += changes.same;
    for (before, after) in changes.renamed {
        findings.rename(&renames::rename_pattern(before, after), before, after);
    }
    for series in changes.new {
        findings.new.add_series(series);
    }
    for series in changes.gone.into_iter().filter(|_| !is_partial) {
        findings.gone.add_series(series);
    }
}

/// The buckets of `histogram_bucket` depend on values, so they are compared as one series.
fn with_any_range(series: &Labels) -> Labels {
    match series.get(ANY_RANGE.0) {
        "" => series.clone(),
        _ => Labels::from_pairs(series.iter().chain([ANY_RANGE])),
    }
}

fn name(series: &Labels) -> &str {
    series.get("__name__")
}

/// Whether a name is that of an alert, or has the form `level:metric:operations` of a recording
/// rule. The receiver makes such series itself, often with the labels of a target.
fn is_rule_output(name: &str) -> bool {
    matches!(name, "ALERTS" | "ALERTS_FOR_STATE") || name.matches(':').count() >= 2
}
