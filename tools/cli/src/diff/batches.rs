//! Scrapes the targets on a few threads, and compares their series with the receiver's, a batch of
//! units for each query. Only the series of one batch and of the running scrapes are in memory,
//! and the results of aggregation, which are compared last.

use super::findings::Findings;
use super::outlet::{Outlet, Sent};
use super::plan::{Key, Plan};
use super::progress::Progress;
use super::receiver::Receiver;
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
const BATCH_SERIES: usize = 20_000;
const BATCH_UNITS: usize = 200;

pub(super) struct Work<'a> {
    pub(super) plan: &'a Plan,
    pub(super) outlet: &'a Outlet,
    pub(super) receiver: &'a Receiver,
    pub(super) ignored: Option<&'a Regex>,
    /// Whether only some jobs are scraped.
    pub(super) has_chosen_jobs: bool,
}

/// One scrape: the index of its unit, the series that would be sent, and its error.
type Prediction<'a> = (usize, &'a Target, Sent, Option<String>);

/// What would be sent for one unit.
#[derive(Default)]
struct Expected<'a> {
    scrapes: usize,
    series: BTreeSet<Labels>,
    /// The targets that have failed, each with its error and its automatic series.
    failed: Vec<(&'a Target, String, Vec<Labels>)>,
    /// Whether targets that are not scraped may have series with this key too.
    is_partial: bool,
}

/// The units of one query, by the key that the old agent gives them.
#[derive(Default)]
struct Batch<'a> {
    units: BTreeMap<Key, Expected<'a>>,
    series: usize,
    /// The results of aggregation of all scrapes so far.
    results: BTreeSet<Labels>,
}

impl<'a> Work<'a> {
    pub(super) fn run(&self, concurrency: usize, findings: &mut Findings) -> Result<(), String> {
        let scraper = Scraper::new().map_err(|error| format!("cannot start: {error}"))?;
        let units = self.plan.units.iter().enumerate();
        let targets: Vec<(usize, &'a Target)> = units
            .flat_map(|(index, unit)| unit.targets.iter().map(move |one| (index, &**one)))
            .collect();
        let (next, outlet) = (AtomicUsize::new(0), self.outlet);
        let scrape_all = |predictions: mpsc::SyncSender<Prediction<'a>>| {
            while let Some(&(unit, target)) = targets.get(next.fetch_add(1, Ordering::Relaxed)) {
                let scraped = scraper.scrape(target);
                let prediction = (unit, target, outlet.sent(&scraped), scraped.error);
                // The comparison has failed if nobody receives.
                if predictions.send(prediction).is_err() {
                    break;
                }
            }
        };
        std::thread::scope(|scope| {
            let (sender, predictions) = mpsc::sync_channel(0);
            for _ in 0..concurrency.min(targets.len()) {
                let (sender, thread) = (sender.clone(), std::thread::Builder::new());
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
        let mut open: HashMap<usize, Expected> = HashMap::new();
        // With `honor_labels`, any target may have series of any key. They wait until the end.
        let mut foreign: BTreeMap<Key, BTreeSet<Labels>> = BTreeMap::new();
        let mut batch = Batch::default();
        for (
            index,
            target,
            Sent {
                raw: series,
                results,
            },
            error,
        ) in predictions
        {
            batch.results.extend(results);
            findings.targets_scraped += 1;
            progress.advance();
            let (unit, expected) = (&self.plan.units[index], open.entry(index).or_default());
            expected.scrapes += 1;
            if let Some(error) = error {
                expected.failed.push((target, error, series));
            } else {
                for one in series {
                    match self.plan.key(&one) {
                        key if key == unit.key => expected.series.insert(one),
                        key => foreign.entry(key).or_default().insert(one),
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
                findings.lose_target(&key[0], &key[1]);
            }
        }
        let mut compared = BTreeSet::from_iter(foreign.keys().cloned());
        compared.extend(self.plan.units.iter().map(|unit| unit.old_key.clone()));
        for (key, series) in foreign {
            let is_of_unit = (self.plan.units).binary_search_by(|unit| unit.key.cmp(&key));
            let expected = Expected {
                series,
                is_partial: self.plan.is_sampled || is_of_unit.is_ok(),
                ..Expected::default()
            };
            self.add(&mut batch, key, expected, findings)?;
        }
        self.compare(&mut batch, findings)?;
        self.compare_results(&batch.results, &compared, findings)
    }

    /// The receiver's other series with the keys in `compared` have been reported already.
    fn compare_results(
        &self,
        results: &BTreeSet<Labels>,
        compared: &BTreeSet<Key>,
        findings: &mut Findings,
    ) -> Result<(), String> {
        let is_partial =
            self.plan.is_sampled || self.has_chosen_jobs || findings.failing.total() > 0;
        let mut by_name = BTreeMap::<&str, Vec<&Labels>>::new();
        for one in results.iter().filter(|one| !self.is_ignored(one)) {
            by_name.entry(name(one)).or_default().push(one);
        }
        for (name, new) in by_name {
            let delivered = self.receiver.query(&self.plan.query_name(name, &new))?;
            let mut old = BTreeSet::from_iter(delivered.iter().map(|(one, _)| with_any_range(one)));
            old.retain(|one| results.contains(one) || !compared.contains(&self.plan.key(one)));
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
        key: Key,
        expected: Expected<'a>,
        findings: &mut Findings,
    ) -> Result<(), String> {
        batch.series += expected.series.len();
        batch.units.insert(key, expected);
        match batch.series >= BATCH_SERIES || batch.units.len() >= BATCH_UNITS {
            true => self.compare(batch, findings),
            false => Ok(()),
        }
    }

    fn compare(&self, batch: &mut Batch<'a>, findings: &mut Findings) -> Result<(), String> {
        if batch.units.is_empty() {
            return Ok(());
        }
        let keys: Vec<&Key> = batch.units.keys().collect();
        let series = Vec::from_iter(batch.units.values().flat_map(|unit| &unit.series));
        let mut delivered: HashMap<Key, Vec<(Labels, bool)>> = HashMap::new();
        let mut found = self.receiver.query(&self.plan.query(&keys, &series))?;
        found.retain(|(one, _)| !batch.results.contains(&with_any_range(one)));
        for one in found {
            delivered
                .entry(self.plan.key(&one.0))
                .or_default()
                .push(one);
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
        mut expected: Expected<'a>,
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
                findings.fail(job, &target.scrape_url, &reason, 1);
                expected.is_partial = true;
            }
        }
        let mut new = expected.series;
        new.retain(|one| !self.is_ignored(one));
        let mut old = BTreeSet::new();
        for (one, _) in delivered {
            if is_of_rule(name(&one)) && !new.contains(&one) {
                findings.series_of_rules += 1;
            } else if !self.is_ignored(&one) {
                old.insert(one);
            }
        }
        report(&old, &new, expected.is_partial, findings);
    }
}

/// If `new` `is_partial`, no series is known to be gone.
fn report(
    old: &BTreeSet<Labels>,
    new: &BTreeSet<Labels>,
    is_partial: bool,
    findings: &mut Findings,
) {
    let changes = renames::between(old, new);
    findings.same += changes.same;
    for (before, after) in changes.renamed {
        findings.rename(&renames::pattern(before, after), before, after);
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
fn is_of_rule(name: &str) -> bool {
    matches!(name, "ALERTS" | "ALERTS_FOR_STATE") || name.matches(':').count() >= 2
}
