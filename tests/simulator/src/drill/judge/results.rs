//! Checks that the nodes' results add up to a plain computation from the scraped samples, and that
//! downsampling leaves each series a sample.

use super::plain::{Group, Input, LOOKBACK_MS, Point};
use super::{DRAIN_MS, Rule, Watch};
use crate::drill::books::Record;
use crate::drill::database::{Database, Name, Samples};
use crate::drill::limits::Limit;
use crate::drill::node::DETECTION_MS;
use crate::drill::pages::{self, EXPOSED, RATE_MAX};
use crate::drill::plan::{Kind, WARM_MS};
use crate::drill::targets::{AUTOMATIC, INTERVAL_MS, PASSING, STEADY, Target, tenant_of};
use crate::drill::{Drill, Ms, SECOND, START_MS, seconds};
use crate::process::name;
use ringscrape_model::labels::{LabelsBuilder, Value};
use ringscrape_model::relabel::shaping::{AggregationRule, Output, Shaping};
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// How long it takes until a silent node's targets have been scraped elsewhere.
const TAKEOVER_MS: Ms = DETECTION_MS * 3 / 2 + 2 * SECOND + INTERVAL_MS;

/// No increase of an interval comes near this, unless a first value counts.
const JUMP_MIN: f64 = 100_000.0;

/// A time in which results may differ, and why. It concerns one instance, or all.
type Window = (RangeInclusive<Ms>, Option<usize>, Limit);

fn labels_of(target: &Target, metric: &str) -> LabelsBuilder {
    let mut labels = LabelsBuilder::new();
    labels.set_text("__name__", metric);
    labels.set_text("instance", &target.instance.to_string());
    labels.set_text("job", &target.job().to_string());
    labels.set_text("team", tenant_of(target.instance));
    labels.set_text("version", if target.is_relabelled { "2" } else { "" });
    labels
}

fn text_of(labels: &LabelsBuilder) -> String {
    let pairs = labels.iter().filter_map(|(name, value)| match value {
        Value::Text(value) if !value.is_empty() => Some(format!("{name}={value},")),
        _ => None,
    });
    pairs.collect()
}

/// What a query at `at_ms` finds of a series.
fn visible(samples: &Samples, at_ms: Ms) -> Option<f64> {
    let (_, bits) = samples.range(at_ms - LOOKBACK_MS + 1..=at_ms).next_back()?;
    (*bits != STALE_NAN_BITS).then(|| f64::from_bits(*bits))
}

/// By how much a running total rises after `from_ms`, up to `until_ms`.
fn increase(samples: &Samples, from_ms: Ms, until_ms: Ms) -> f64 {
    let number = |(_, bits): (&Ms, &u64)| Some(f64::from_bits(*bits)).filter(|it| !it.is_nan());
    let mut before = samples.range(..=from_ms).rev().find_map(number);
    let rise = |value: f64| match before.replace(value) {
        Some(before) if value >= before => value - before,
        Some(_) => value,
        None => 0.0,
    };
    samples
        .range(from_ms + 1..=until_ms)
        .filter_map(number)
        .map(rise)
        .sum()
}

impl Drill {
    pub(super) fn check_results(&self, database: &Database, watch: &mut Watch) {
        let endpoints = self.setup.endpoints(None);
        let shaping = endpoints[0].shaping().expect("the endpoint has no rules");
        let mut by_target = BTreeMap::<u64, Vec<&Record>>::new();
        for record in &self.books.records {
            by_target.entry(record.target.key).or_default().push(record);
        }
        by_target
            .values_mut()
            .for_each(|all| all.sort_by_key(|one| one.timestamp_ms));
        let intervals = shaping.rules.iter().map(|it| it.interval_ms as Ms);
        let longest_ms = intervals.max().unwrap_or(0);
        let windows = self.windows(&by_target, longest_ms);
        for rule in &shaping.rules {
            self.check_rule(rule, (&by_target, &windows), database, watch);
        }
        if shaping.downsampling_ms > 0 {
            for records in by_target.values() {
                self.check_downsampling(shaping, records, database, watch);
            }
        }
        for ((_, labels), node, at_ms, bits) in &database.refused {
            let limit = excuse(&windows, None, (*at_ms, longest_ms));
            if limit.is_none() {
                let value = f64::from_bits(*bits);
                watch.counts.push(format!(
                    "{} {node} {labels} {value} is refused",
                    seconds(*at_ms)
                ));
            }
            watch.add(Rule::Refused, (0, *at_ms), limit);
        }
        if database.is_misrouted {
            watch.add(Rule::Misrouted, (0, self.now_ms), None);
        }
    }

    fn name_of(&self, target: &Target, labels: &LabelsBuilder) -> Name {
        let tenant = Some(tenant_of(target.instance)).filter(|_| self.setup.entries[0].has_tenants);
        (tenant.unwrap_or_default().to_owned(), text_of(labels))
    }

    /// The times for which the manual promises no exact results.
    fn windows(&self, by_target: &BTreeMap<u64, Vec<&Record>>, longest_ms: Ms) -> Vec<Window> {
        let mut windows = Vec::new();
        let mut crash = |from_ms: Ms, until_ms: Ms| {
            windows.push((
                from_ms - SECOND..=until_ms + TAKEOVER_MS,
                None,
                Limit::ResultsAfterCrash,
            ));
        };
        for (id, at_ms) in &self.kills {
            crash(*at_ms, *at_ms);
            // Its next run gives the results of the open interval, at the last end before its
            // start.
            let mut starts = self
                .books
                .starts
                .iter()
                .filter(|one| one.0 == *id && one.1 >= *at_ms);
            starts
                .next()
                .into_iter()
                .for_each(|(_, at_ms)| crash(*at_ms - longest_ms, *at_ms));
        }
        for pause in self.faults.iter().filter(|one| one.kind == Kind::Pause) {
            crash(pause.from_ms, pause.to_ms);
        }
        for (from_ms, until_ms) in &self.books.results_lost {
            windows.push((*from_ms..=*until_ms + TAKEOVER_MS, None, Limit::ResultsLost));
        }
        for records in by_target.values() {
            let scrapes = Vec::from_iter(records.iter().filter(|one| one.samples != 0));
            for index in (1..scrapes.len()).filter(|index| !scrapes[*index].continues) {
                // Each series has to be scraped again, and once more with a timestamp of its own.
                let whole = scrapes[index..]
                    .iter()
                    .find(|one| one.samples & PASSING != 0);
                let until_ms = whole.map_or(self.now_ms, |one| one.timestamp_ms + TAKEOVER_MS);
                let (times, instance) = (
                    scrapes[index - 1].timestamp_ms..=until_ms,
                    records[0].target.instance,
                );
                windows.push((times, Some(instance), Limit::ResultsWithoutHandover));
            }
        }
        windows
    }

    fn check_rule(
        &self,
        rule: &AggregationRule,
        (by_target, windows): (&BTreeMap<u64, Vec<&Record>>, &[Window]),
        database: &Database,
        watch: &mut Watch,
    ) {
        let mut groups = BTreeMap::<Name, (LabelsBuilder, Vec<Target>, Vec<Input>)>::new();
        for (records, name) in by_target
            .values()
            .flat_map(|all| (0..EXPOSED.len()).map(move |it| (all, it)))
        {
            let target = records[0].target;
            let mut labels = labels_of(&target, EXPOSED[name].0);
            if rule.matches(|label| labels.text(label)) {
                rule.group(&mut labels);
                let group = groups.entry(self.name_of(&target, &labels));
                let (_, targets, inputs) = group.or_insert((labels, Vec::new(), Vec::new()));
                targets.push(target);
                inputs.push(input_of(records, name));
            }
        }
        let (none, interval_ms) = (BTreeMap::new(), rule.interval_ms as Ms);
        let first_ms = (START_MS + WARM_MS) / interval_ms * interval_ms;
        let ends = (first_ms..self.now_ms - DRAIN_MS).step_by(interval_ms as usize);
        for (labels, targets, inputs) in groups.values() {
            let group = Group::new(&Vec::from_iter(inputs), rule);
            let instances = Vec::from_iter(targets.iter().map(|one| one.instance));
            for output in &rule.outputs {
                let mut labels = labels.clone();
                labels.set_text(
                    "quantile",
                    if *output == Output::Quantiles {
                        "0.5"
                    } else {
                        ""
                    },
                );
                rule.result(*output, &mut labels);
                let name = self.name_of(&targets[0], &labels);
                let mut of_nodes = database.series.get(&name).unwrap_or(&none).clone();
                self.end_lingering(&mut of_nodes, inputs, interval_ms, watch);
                let of_nodes = &of_nodes;
                // How far a running total is ahead of the truth, and how far it may be behind.
                let (mut excess, mut excused) = (0.0, 0.0);
                for end_ms in ends
                    .clone()
                    .filter(|end_ms| end_ms - interval_ms >= START_MS + WARM_MS - 4 * SECOND)
                {
                    let Some((found, expected)) =
                        compare(&group, *output, of_nodes, (end_ms, interval_ms))
                    else {
                        continue;
                    };
                    // A node that returns adds the increase that its crash has left out.
                    let is_made_up = excess < 0.0 && found > expected && is_increase(*output);
                    let limit = excuse(windows, Some(&instances), (end_ms, interval_ms));
                    let limit = limit.or(is_made_up.then_some(Limit::ResultsAfterCrash));
                    let is_jump =
                        found > expected.map(|own| own + JUMP_MIN) && is_increase(*output);
                    if limit.is_none() || is_jump {
                        let shown = of_nodes
                            .iter()
                            .filter_map(|(node, all)| Some((node, visible(all, end_ms)?)));
                        let (at, shown) = (seconds(end_ms), Vec::from_iter(shown));
                        watch.counts.push(format!(
                            "{at} {name:?} is {found:?}, not {expected:?}: {shown:?}"
                        ));
                    }
                    watch.add(Rule::WrongResult, (instances[0], end_ms), limit);
                    excess += found.unwrap_or(0.0) - expected.unwrap_or(0.0);
                    excused += RATE_MAX * group.len() as f64 * (TAKEOVER_MS / SECOND) as f64;
                }
                let is_of_counters = !name.1.contains("gauge")
                    && matches!(output, Output::Total | Output::TotalPrometheus);
                if is_of_counters && excess > f64::min(excused, JUMP_MIN) {
                    watch.counts.push(format!("{name:?} is {excess} too high"));
                    watch.add(Rule::TotalJumps, (instances[0], self.now_ms), None);
                }
            }
        }
    }

    /// Ends the results that a killed process has left, unless another node should have: one that
    /// has had a sample of an input whose target it took over from there.
    fn end_lingering(
        &self,
        of_nodes: &mut BTreeMap<String, Samples>,
        inputs: &[Input],
        interval_ms: Ms,
        watch: &mut Watch,
    ) {
        for (id, killed_ms) in &self.kills {
            let Some(samples) = of_nodes.get_mut(&name(*id)) else {
                continue;
            };
            let taken = inputs.iter().filter(|one| {
                let before = one.scraped_by.iter().rfind(|(at_ms, _)| at_ms <= killed_ms);
                before.is_some_and(|(at_ms, node)| node == id && killed_ms - at_ms <= INTERVAL_MS)
            });
            let is_ended_by_others = taken
                .flat_map(|one| &one.points)
                .any(|one| one.at_ms > *killed_ms);
            let at_ms = killed_ms + TAKEOVER_MS + interval_ms;
            let is_left = samples.range(killed_ms + 1..=at_ms).next().is_none();
            if !is_ended_by_others && is_left && visible(samples, at_ms).is_some() {
                samples.insert(killed_ms + 1, STALE_NAN_BITS);
                watch.add(Rule::WrongResult, (*id, at_ms), Some(Limit::ResultsLinger));
            }
        }
    }

    fn check_downsampling(
        &self,
        shaping: &Shaping,
        records: &[&Record],
        database: &Database,
        watch: &mut Watch,
    ) {
        let (target, interval_ms) = (records[0].target, shaping.downsampling_ms as Ms);
        let is_due = |one: &&&Record| {
            one.samples != 0 && one.timestamp_ms < self.now_ms - DRAIN_MS - interval_ms
        };
        let records = Vec::from_iter(records.iter().filter(is_due).copied());
        for (name, (metric, bit)) in EXPOSED.into_iter().enumerate() {
            let labels = labels_of(&target, metric);
            let stored = database
                .series
                .get(&self.name_of(&target, &labels))
                .and_then(|it| it.get(""));
            if shaping
                .rules
                .iter()
                .any(|rule| rule.matches(|label| labels.text(label)))
            {
                if stored.is_some() {
                    watch.add(Rule::Misrouted, (target.instance, self.now_ms), None);
                }
                continue;
            }
            for all in records
                .chunk_by(|a, b| a.timestamp_ms / interval_ms == b.timestamp_ms / interval_ms)
            {
                let new = all
                    .iter()
                    .filter(|one| one.samples & bit != 0 && !pages::is_repeat(one, name));
                let new = Vec::from_iter(new.map(|one| point_of(one, name)));
                let is_kept = |one: &&Point| {
                    stored.is_some_and(|it| it.get(&one.time_ms) == Some(&one.value.to_bits()))
                };
                let kept = new.iter().filter(is_kept).count();
                // A series gets one more whenever its target moves or its series change.
                let changes = all.windows(2).filter(|it| {
                    it[1].succeeded_ms.is_none()
                        || it[0].node != it[1].node
                        || it[0].samples != it[1].samples
                });
                let spot = (target.instance, all[0].timestamp_ms);
                if kept == 0 && !new.is_empty() {
                    let is_lost = all.iter().any(|one| one.end.is_some());
                    watch.add(Rule::Thinned, spot, is_lost.then_some(Limit::ResultsLost));
                } else if kept > 1 + changes.count() && !pages::is_stamped(target.instance, name) {
                    watch.add(Rule::NotThinned, spot, None);
                }
            }
        }
    }
}

fn is_increase(output: Output) -> bool {
    use Output::*;
    matches!(
        output,
        Total | TotalPrometheus | Increase | IncreasePrometheus
    )
}

/// The limit that explains a wrong result of an interval, for a group of these instances.
fn excuse(
    windows: &[Window],
    instances: Option<&[usize]>,
    (end_ms, interval_ms): (Ms, Ms),
) -> Option<Limit> {
    let concerns = |own: &usize| instances.is_none_or(|all| all.contains(own));
    let is_touched = |(times, instance, _): &&Window| {
        end_ms >= *times.start()
            && end_ms - interval_ms < *times.end()
            && instance.as_ref().is_none_or(concerns)
    };
    windows.iter().find(is_touched).map(|(.., limit)| *limit)
}

/// What a query over all nodes finds and what it should, if those differ.
fn compare(
    group: &Group,
    output: Output,
    of_nodes: &BTreeMap<String, Samples>,
    (end_ms, interval_ms): (Ms, Ms),
) -> Option<(Option<f64>, Option<f64>)> {
    use Output::*;
    let values = Vec::from_iter(of_nodes.values().filter_map(|all| visible(all, end_ms)));
    let (all, mut expected) = (values.iter().copied(), group.value(output, end_ms));
    let found = match output {
        Total | TotalPrometheus | SumSamplesTotal => {
            expected.get_or_insert(0.0);
            Some(
                of_nodes
                    .values()
                    .map(|all| increase(all, end_ms - interval_ms, end_ms))
                    .sum(),
            )
        }
        SumSamples => {
            expected.get_or_insert(0.0);
            Some(all.sum())
        }
        Sum | Increase | IncreasePrometheus | RateSum | CountSamples | CountSeries => {
            all.reduce(|a, b| a + b)
        }
        Min => all.reduce(f64::min),
        Max => all.reduce(f64::max),
        // The others do not add up.
        _ if values.len() > 1 || output == Last && group.has_tie(end_ms) => return None,
        _ => values.first().copied(),
    };
    let orphaned = if output == Sum {
        group.orphaned(end_ms)
    } else {
        0.0
    };
    let is_right = match (found, expected) {
        (Some(found), Some(expected)) => {
            let error = 1e-6 * expected.abs().clamp(1.0, 1e5);
            (expected - orphaned - error..=expected + error).contains(&found)
        }
        (None, Some(expected)) => orphaned > 0.0 && expected == orphaned,
        (found, None) => found.is_none(),
    };
    (!is_right).then_some((found, expected))
}

fn point_of(record: &Record, name: usize) -> Point {
    let exposed = pages::exposed(record.target.instance, name, record.timestamp_ms);
    Point {
        at_ms: record.timestamp_ms,
        time_ms: exposed.stamp_ms.unwrap_or(record.timestamp_ms),
        value: exposed.value,
    }
}

/// The series `name` in a target's records.
fn input_of(records: &[&Record], name: usize) -> Input {
    let (bit, mut input) = (EXPOSED[name].1, Input::default());
    let is_stamped = pages::is_stamped(records[0].target.instance, name);
    let mut has_succeeded = false;
    for record in records {
        if record.samples & bit != 0 {
            input.is_new |= input.points.is_empty() && (has_succeeded || record.is_new);
            input.points.push(point_of(record, name));
            input.orphaned_ms = None;
        } else if record.markers & bit != 0 && !is_stamped {
            input.markers.push(record.timestamp_ms);
        }
        if is_stamped && record.markers & AUTOMATIC != 0 {
            input.orphaned_ms = Some(record.timestamp_ms);
        }
        has_succeeded |= record.samples & STEADY != 0;
        (input.scraped_by)
            .extend((record.samples != 0).then_some((record.timestamp_ms, record.node)));
    }
    // A target that goes around a crash may get no markers.
    let last_ms = input
        .scraped_by
        .last()
        .map(|(at_ms, _)| at_ms + INTERVAL_MS);
    input.orphaned_ms = input
        .orphaned_ms
        .or(last_ms.filter(|_| records[records.len() - 1].samples != 0));
    input
}
