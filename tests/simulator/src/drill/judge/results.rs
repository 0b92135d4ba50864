//! Checks that the nodes' results add up to a plain computation from the scraped samples, and that
//! downsampling leaves each series a sample.

#[cfg(test)]
mod tests;

use super::plain::{Group, Input, LOOKBACK_MS, Point};
use super::{DRAIN_MS, Rule, Watch};
use crate::drill::books::Record;
use crate::drill::database::{Database, Name, Samples};
use crate::drill::limits::Limit;
use crate::drill::node::DETECTION_MS;
use crate::drill::pages::{self, EXPOSED, RATE_MAX};
use crate::drill::plan::{Fault, Kind, WARM_MS};
use crate::drill::targets::{AUTOMATIC, INTERVAL_MS, PASSING, STEADY, Target, tenant_of};
use crate::drill::{Drill, Ms, SECOND, START_MS, seconds};
use crate::network::NodeId;
use crate::process::name;
use ringscrape_model::labels::{LabelsBuilder, Value};
use ringscrape_model::relabel::shaping::{AggregationRule, Output, Shaping};
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// How long it takes until a silent node's targets have been scraped elsewhere.
const TAKEOVER_MS: Ms = DETECTION_MS * 3 / 2 + 2 * SECOND + INTERVAL_MS;

/// For how long a handed-over target counts if no node scrapes it.
const UNASSIGNED_MS: Ms = 15 * SECOND;
/// For how long results may wait for a peer.
const DELAY_MS_MAX: Ms = 32 * SECOND;
/// No increase of an interval comes near this, unless a first value counts.
const JUMP_MIN: f64 = 100_000.0;

/// A time in which results may differ, and why. It concerns one instance, or all.
type Window = (RangeInclusive<Ms>, Option<usize>, Limit);

/// One series of results, but for the node's label.
struct Series<'a> {
    name: Name,
    output: Output,
    /// Its `vmrange`, if it is a bucket.
    range: &'a str,
    interval_ms: Ms,
    group: &'a Group<'a>,
    inputs: &'a [Input],
    /// The instance of each input.
    instances: Vec<usize>,
    of_nodes: BTreeMap<String, Samples>,
}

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
    let number =
        |(_, bits): (&Ms, &u64)| Some(f64::from_bits(*bits)).filter(|value| !value.is_nan());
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
        let shaping = endpoints[0]
            .shaping
            .as_ref()
            .expect("the endpoint has no rules");
        let mut by_target = BTreeMap::<u64, Vec<&Record>>::new();
        for record in &self.books.records {
            by_target.entry(record.target.key).or_default().push(record);
        }
        by_target
            .values_mut()
            .for_each(|all| all.sort_by_key(|record| record.timestamp_ms));
        let intervals = shaping.rules.iter().map(|rule| rule.interval_ms as Ms);
        let longest_ms = intervals.max().unwrap_or(0);
        let windows = self.windows(&by_target, longest_ms);
        for rule in &shaping.rules {
            let held = by_target.values();
            let held = held.filter_map(|records| self.held_value_lost(rule, records));
            let windows = Vec::from_iter(windows.iter().cloned().chain(held));
            self.check_rule(rule, &by_target, &windows, database, watch);
        }
        if !shaping.drop_input {
            for records in by_target.values() {
                self.check_downsampling(shaping, records, database, watch);
            }
        }
        for (name @ (_, labels), node, at_ms, bits) in &database.refused {
            // Two nodes may each bootstrap a cluster, and scrape the same slots until those merge.
            let raw = database
                .series
                .get(name)
                .and_then(|by_tenant| by_tenant.get(""));
            if *at_ms < START_MS + WARM_MS && raw.is_some_and(|samples| samples.contains_key(at_ms))
            {
                continue;
            }
            if node.is_empty() && self.is_scraped_twice_at_restart(labels, *at_ms) {
                continue;
            }
            if *bits == STALE_NAN_BITS && node.is_empty() && self.has_come_back(labels, *at_ms) {
                continue;
            }
            // A peer's marker for a result is dated 1 ms before the end of an interval. It is
            // redundant if the node has itself marked that result stale at the end.
            let results = database.series.get(name).and_then(|nodes| nodes.get(node));
            let next = results.and_then(|samples| samples.get(&(at_ms + 1)));
            if *bits == STALE_NAN_BITS && !node.is_empty() && next == Some(&STALE_NAN_BITS) {
                continue;
            }
            // The value from which a total starts or goes on is written with its next result.
            let is_repeat = !node.is_empty() && at_ms % SECOND == 1 && *bits != STALE_NAN_BITS;
            let ahead_ms = if *bits == 0 || is_repeat {
                longest_ms
            } else {
                0
            };
            let limit = excuse(&windows, None, at_ms + ahead_ms, longest_ms + ahead_ms);
            let is_overtaken =
                node.is_empty() && self.is_unknown_to_founder(0, self.scraped_ms(labels, *at_ms));
            let limit = limit.or(is_overtaken.then_some(Limit::Overtaken));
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

    /// When a raw sample was first scraped. That is after `at_ms` if it has its own timestamp.
    fn scraped_ms(&self, labels: &str, at_ms: Ms) -> Ms {
        let has_it = |record: &&Record| {
            pages::names(record.samples).any(|name| {
                point_of(record, name).time_ms == at_ms
                    && labels == text_of(&labels_of(&record.target, EXPOSED[name].0))
            })
        };
        let first = self.books.records.iter().find(has_it);
        first.map_or(at_ms, |record| record.timestamp_ms)
    }

    /// Whether two nodes have this raw sample, because each has bootstrapped a cluster after a
    /// restart.
    fn is_scraped_twice_at_restart(&self, labels: &str, at_ms: Ms) -> bool {
        let scrapes = self
            .books
            .records
            .iter()
            .filter(|record| record.samples != 0 && record.timestamp_ms == at_ms)
            .filter(|record| labels.ends_with(&text_of(&labels_of(&record.target, ""))));
        self.all_stopped().contains(&at_ms) && scrapes.count() > 1
    }

    /// Whether a removed target with this raw series was scraped again before its markers for
    /// `at_ms` were logged. As in Prometheus, they are delayed in order to be refused then.
    fn has_come_back(&self, labels: &str, at_ms: Ms) -> bool {
        let all = || self.books.records.iter();
        let is_overtaken = |end: &Record| {
            let mut scrapes =
                all().filter(|record| record.samples != 0 && record.target.key == end.target.key);
            scrapes.any(|record| at_ms <= record.timestamp_ms && record.logged_ms <= end.logged_ms)
        };
        all()
            .filter(|record| record.samples == 0 && record.timestamp_ms == at_ms)
            .filter(|record| labels.ends_with(&text_of(&labels_of(&record.target, ""))))
            .any(is_overtaken)
    }

    fn name_of(&self, target: &Target, labels: &LabelsBuilder) -> Name {
        let has_tenants = self.setup.entries[0].has_tenants;
        let tenant = has_tenants.then_some(tenant_of(target.instance));
        (tenant.unwrap_or_default().to_owned(), text_of(labels))
    }

    /// Whether a scrape lacks the handover of what was known at `known_ms`, and a process has been
    /// killed or paused in between, or has ended without its files.
    fn has_lost_past(&self, known_ms: Ms, scrape: &Record) -> bool {
        let pauses = self.faults.iter().filter(|fault| fault.kind == Kind::Pause);
        let ends = self.kills.iter().chain(&self.books.markers_lost);
        let mut crashes = ends
            .chain(&self.books.inputs_lost)
            // The request for the inputs follows the scrape.
            .map(|(_, at_ms)| (at_ms - SECOND / 2, *at_ms))
            .chain(pauses.map(|fault| (fault.from_ms, fault.to_ms)));
        !scrape.continues
            && crashes.any(|(from_ms, to_ms)| {
                from_ms <= scrape.timestamp_ms && known_ms <= to_ms + TAKEOVER_MS
            })
    }

    fn is_first_of_founder(&self, scrape: &Record) -> bool {
        let is_first = |at_ms| (at_ms..at_ms + TAKEOVER_MS).contains(&scrape.timestamp_ms);
        !scrape.continues && self.books.bootstrapped_again_ms.is_some_and(is_first)
    }

    /// Whether two nodes have scraped one slot, because each has bootstrapped a cluster after a
    /// restart.
    fn are_of_rival_clusters(&self, first: &Record, second: &Record) -> bool {
        first.node != second.node
            && first.timestamp_ms == second.timestamp_ms
            && self.all_stopped().contains(&second.timestamp_ms)
    }

    /// Whether a node has stopped with all others, or was killed within the lookback before that,
    /// and has never started again.
    fn has_lost_node_at_restart(&self) -> bool {
        let stopped = self.all_stopped();
        let stops = self.books.stops.iter();
        let stops = stops.filter(|(_, at_ms)| stopped.contains(at_ms));
        let lately = stopped.start - LOOKBACK_MS..stopped.end;
        let kills = self
            .kills
            .iter()
            .filter(|(_, at_ms)| lately.contains(at_ms));
        stops.chain(kills).any(|&(id, at_ms)| {
            let mut later_starts = self.books.starts.range((id, at_ms)..(id, Ms::MAX));
            later_starts.next().is_none()
        })
    }

    /// Whether late discovery has a removed target scraped without a handover.
    fn is_revived(&self, scrape: &Record) -> bool {
        let removed_ms = self.world.lives[scrape.target.instance].removed_ms;
        !scrape.continues && removed_ms.is_some_and(|at_ms| at_ms <= scrape.timestamp_ms)
    }

    /// Whether a target has new labels, and two of the peers that could confirm it are blind.
    fn is_unconfirmed(&self, scrape: &Record) -> bool {
        let blind = self.blind(scrape.target.instance).filter(|fault| {
            fault.node != Some(scrape.node)
                && (fault.from_ms..fault.to_ms).contains(&scrape.logged_ms)
        });
        scrape.target.is_relabelled && !scrape.continues && blind.count() > 1
    }

    /// Whether the node with the record before a scrape has stopped before it could be asked.
    fn follows_stop(&self, records: &[&Record], scrape: &Record) -> bool {
        let last = records
            .iter()
            .rfind(|record| record.timestamp_ms < scrape.timestamp_ms);
        last.is_some_and(|last| {
            let since = last.logged_ms..=scrape.logged_ms + SECOND / 2;
            self.books
                .stops
                .iter()
                .any(|(id, at_ms)| *id == last.node && since.contains(at_ms))
        })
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
            // After a restart of all nodes, results wait in memory for those that are not back.
            let stopped = self.all_stopped();
            let is_waiting = (stopped.start..stopped.end + TAKEOVER_MS).contains(at_ms);
            crash(if is_waiting { stopped.start } else { *at_ms }, *at_ms);
            // Its next run gives the results of the open interval, at the last end before it has
            // found the cluster.
            let mut starts = self.books.starts.range((*id, *at_ms)..(*id, Ms::MAX));
            if let Some((_, at_ms)) = starts.next() {
                crash(*at_ms - longest_ms, *at_ms);
            }
        }
        for pause in self.faults.iter().filter(|fault| fault.kind == Kind::Pause) {
            crash(pause.from_ms, pause.to_ms);
        }
        for &(from_ms, until_ms) in &self.books.results_delayed {
            let from_ms = from_ms.max(until_ms - DELAY_MS_MAX);
            windows.push((from_ms..=until_ms, None, Limit::ResultsAfterCrash));
        }
        for (from_ms, until_ms) in &self.books.results_lost {
            windows.push((*from_ms..=*until_ms + TAKEOVER_MS, None, Limit::ResultsLost));
        }
        for records in by_target.values() {
            let scrapes = Vec::from_iter(records.iter().filter(|record| record.samples != 0));
            for index in 1..scrapes.len() {
                let is_rival = self.are_of_rival_clusters(scrapes[index - 1], scrapes[index]);
                let limit = if self.has_lost_past(scrapes[index - 1].timestamp_ms, scrapes[index]) {
                    Limit::ResultsAfterCrash
                } else if is_rival || self.is_first_of_founder(scrapes[index]) {
                    Limit::BootstrappedAgain
                } else if (self.is_revived(scrapes[index]) || follows_end(records, scrapes[index]))
                    && self.follows_stop(records, scrapes[index])
                    || follows_expired_handover(records, scrapes[index - 1], scrapes[index])
                {
                    Limit::RemovedTargetRevived
                } else {
                    // The previous owner may close this scrape's interval before it is asked.
                    let scrape = scrapes[index];
                    let times = scrape.timestamp_ms..=scrape.timestamp_ms;
                    let instance = Some(scrape.target.instance);
                    let window = (times, instance, Limit::RemovedTargetRevived);
                    windows.extend(self.is_revived(scrape).then_some(window));
                    continue;
                };
                // Each series has to be scraped again, and once more with a timestamp of its own.
                let whole = scrapes[index + usize::from(is_rival)..]
                    .iter()
                    .find(|record| record.samples & PASSING != 0);
                let until_ms =
                    whole.map_or(self.now_ms, |record| record.timestamp_ms + TAKEOVER_MS);
                // Its handover may have gone to another node.
                let until_ms =
                    until_ms.max(scrapes[index - 1].timestamp_ms + UNASSIGNED_MS + SECOND);
                let times = scrapes[index - 1].timestamp_ms..=until_ms;
                let instance = records[0].target.instance;
                windows.push((times, Some(instance), limit));
            }
        }
        // The first window that applies counts, and these excuse the least.
        windows.sort_by_key(|(.., limit)| *limit == Limit::RemovedTargetRevived);
        windows
    }

    /// The time of a target's very last scrape, if `dedup_interval` was holding it back when its
    /// node lost its inputs. For a target that goes on, the next scrape shows that loss.
    fn held_value_lost(&self, rule: &AggregationRule, records: &[&Record]) -> Option<Window> {
        let last = records.iter().rfind(|record| record.samples != 0)?;
        let at_ms = last.timestamp_ms;
        let held = at_ms..=at_ms + rule.interval_ms as Ms;
        let mut losses = self.books.inputs_lost.iter();
        let is_lost = losses.any(|(id, lost_ms)| *id == last.node && held.contains(lost_ms));
        let instance = Some(last.target.instance);
        (is_lost && rule.dedup_interval_ms > 0).then_some((
            at_ms..=at_ms,
            instance,
            Limit::HeldValueLost,
        ))
    }

    fn check_rule(
        &self,
        rule: &AggregationRule,
        by_target: &BTreeMap<u64, Vec<&Record>>,
        windows: &[Window],
        database: &Database,
        watch: &mut Watch,
    ) {
        let mut groups = BTreeMap::<Name, (LabelsBuilder, Vec<Target>, Vec<Input>)>::new();
        for (records, name) in by_target
            .values()
            .flat_map(|all| (0..EXPOSED.len()).map(move |name_index| (all, name_index)))
        {
            let target = records[0].target;
            let mut labels = labels_of(&target, EXPOSED[name].0);
            if rule.matches(|label| labels.text(label)) {
                rule.group(&mut labels);
                let group = groups.entry(self.name_of(&target, &labels));
                let (_, targets, inputs) = group.or_insert((labels, Vec::new(), Vec::new()));
                targets.push(target);
                inputs.push(input_of(self, records, name));
            }
        }
        for (labels, targets, inputs) in groups.values() {
            let group = Group::new(&Vec::from_iter(inputs), rule);
            for &output in &rule.outputs {
                let (label, values) = match output {
                    Output::Quantiles => ("quantile", ["0.5"].into()),
                    Output::HistogramBucket => ("vmrange", group.buckets()),
                    _ => ("quantile", [""].into()),
                };
                for range in values {
                    let mut labels = labels.clone();
                    labels.set_text(label, range);
                    rule.result(output, &mut labels);
                    let name = self.name_of(&targets[0], &labels);
                    let mut series = Series {
                        of_nodes: database.series.get(&name).cloned().unwrap_or_default(),
                        name,
                        output,
                        range,
                        interval_ms: rule.interval_ms as Ms,
                        group: &group,
                        inputs,
                        instances: targets.iter().map(|target| target.instance).collect(),
                    };
                    self.end_lingering(&mut series, watch);
                    self.check_intervals(&series, windows, watch);
                }
            }
        }
    }

    fn check_intervals(&self, series: &Series, windows: &[Window], watch: &mut Watch) {
        let name = &series.name;
        let output = series.output;
        let interval_ms = series.interval_ms;
        let first_ms = (START_MS + WARM_MS) / interval_ms * interval_ms;
        let ends = (first_ms..self.now_ms - DRAIN_MS).step_by(interval_ms as usize);
        // How far a running total is ahead of the truth, and how far it may be.
        let mut excess = 0.0;
        let mut excused = 0.0;
        let mut made_up = 0.0;
        for end_ms in ends.filter(|end| end - interval_ms >= START_MS + WARM_MS - 4 * SECOND) {
            let Some((found, expected)) = series.compare(end_ms) else {
                continue;
            };
            let more = found.unwrap_or(0.0) - expected.unwrap_or(0.0);
            let is_small = || more.abs() <= series.doubtful_part(windows, end_ms);
            let mut limit =
                excuse(windows, Some(&series.instances), end_ms, interval_ms).filter(|limit| {
                    match limit {
                        Limit::RemovedTargetRevived | Limit::HeldValueLost => is_small(),
                        _ => true,
                    }
                });
            if limit.is_none() && more >= 0.0 {
                // A node that returns adds what its crash has left out.
                let missing = match is_increase(output) {
                    true => series.increase_in(windows, end_ms) - made_up,
                    false if is_total(output) => -excess,
                    false => 0.0,
                };
                limit = (missing > 0.0 && more <= missing).then_some(Limit::ResultsAfterCrash);
                made_up += more;
            } else if limit.is_none() && matches!(output, Output::Total | Output::Increase) {
                let (sum, doubt) = series.group.doubtful_firsts(end_ms);
                limit = doubt.filter(|_| -more <= sum);
            } else if limit.is_none() && output == Output::Sum && self.has_lost_node_at_restart() {
                let sum = series.group.sum_of_new_targets(self.all_stopped(), end_ms);
                limit = (-more <= sum).then_some(Limit::NewTargetSummedLate);
            }
            if limit.is_none() || more > JUMP_MIN && is_increase(output) {
                let shown = series.of_nodes.iter();
                let shown = shown.filter_map(|(node, all)| Some((node, visible(all, end_ms)?)));
                let at = seconds(end_ms);
                let shown = Vec::from_iter(shown);
                watch.counts.push(format!(
                    "{at} {name:?} is {found:?}, not {expected:?}: {shown:?}"
                ));
            }
            watch.add(Rule::WrongResult, (series.instances[0], end_ms), limit);
            excess += more;
            excused += RATE_MAX * series.inputs.len() as f64 * (TAKEOVER_MS / SECOND) as f64;
        }
        let is_of_counters = !name.1.contains("gauge") && is_total(output) && is_increase(output);
        if is_of_counters && excess > f64::min(excused, JUMP_MIN) {
            watch.counts.push(format!("{name:?} is {excess} too high"));
            // A series that the bootstrap node's first scrape lacks is new to it.
            let is_new = self.books.bootstrapped_again_ms.is_some() && name.1.contains("passing");
            let limit = is_new.then_some(Limit::BootstrappedAgain);
            watch.add(Rule::TotalJumps, (series.instances[0], self.now_ms), limit);
        }
    }

    /// Ends the results whose markers are lost with a disk. Also ends those that a killed process
    /// has left, unless another node has had a sample of an input that it took over from there.
    fn end_lingering(&self, series: &mut Series, watch: &mut Watch) {
        // A node that starts with an empty disk does not know who has died before.
        let is_forgotten = self.faults.iter().any(Fault::discards_disks);
        let known_ms = if is_forgotten {
            TAKEOVER_MS
        } else {
            LOOKBACK_MS
        };
        let is_taken = |id: NodeId, killed_ms: Ms, input: &Input| {
            let before = input
                .scraped_by
                .iter()
                .rfind(|scrape| scrape.0 <= killed_ms);
            before.is_some_and(|(at_ms, node)| *node == id && killed_ms - at_ms <= INTERVAL_MS)
                && input
                    .points
                    .iter()
                    .any(|point| (1..=known_ms).contains(&(point.at_ms - killed_ms)))
        };
        let killed = self.kills.iter().copied().filter(|(id, at_ms)| {
            !series
                .inputs
                .iter()
                .any(|input| is_taken(*id, *at_ms, input))
        });
        let killed = killed.chain(self.back_without_disk(series.interval_ms));
        let killed = killed.chain(self.books.idle_kills.iter().copied());
        let killed = killed.map(|instance| (instance, Limit::ResultsLinger));
        let lost = self
            .books
            .markers_lost
            .iter()
            .map(|instance| (*instance, Limit::ResultsLost));
        for ((id, ended_ms), limit) in killed.chain(lost).filter(|_| !is_total(series.output)) {
            let at_ms = ended_ms + TAKEOVER_MS + series.interval_ms;
            let own = series
                .of_nodes
                .iter_mut()
                .filter(|(node, _)| node.starts_with(&name(id)));
            for (_, samples) in own {
                let is_left = samples.range(ended_ms + 1..=at_ms).next().is_none();
                if is_left && visible(samples, at_ms).is_some() {
                    samples.insert(ended_ms + 1, STALE_NAN_BITS);
                    watch.add(Rule::WrongResult, (id, at_ms), Some(limit));
                }
            }
        }
    }

    /// The killed nodes that are back with an empty disk before their peers write markers, which
    /// the peers then leave to them. Each comes with the latest time that its former results may
    /// have: a run in between that stops dates them just before the end of the interval.
    fn back_without_disk(&self, interval_ms: Ms) -> impl Iterator<Item = (NodeId, Ms)> {
        let follows_kill = move |(id, started_ms): &&(NodeId, Ms)| {
            let recent = started_ms - TAKEOVER_MS - interval_ms..*started_ms;
            let mut kills = self.kills.iter();
            kills.any(|(killed, at_ms)| killed == id && recent.contains(at_ms))
        };
        let starts = self.books.empty_starts.iter().filter(follows_kill);
        starts.map(move |(id, at_ms)| (*id, (at_ms / interval_ms + 1) * interval_ms - 1))
    }

    fn check_downsampling(
        &self,
        shaping: &Shaping,
        records: &[&Record],
        database: &Database,
        watch: &mut Watch,
    ) {
        let target = records[0].target;
        let interval_ms = shaping.downsampling_ms as Ms;
        // Without downsampling, each slot keeps its sample.
        let period = |record: &Record| match interval_ms {
            0 => target.slots().number_at(record.timestamp_ms),
            _ => record.timestamp_ms / interval_ms,
        };
        let is_due = |record: &&&Record| {
            record.samples != 0 && record.timestamp_ms < self.now_ms - DRAIN_MS - interval_ms
        };
        let records = Vec::from_iter(records.iter().filter(is_due).copied());
        for (name, (metric, bit)) in EXPOSED.into_iter().enumerate() {
            let labels = labels_of(&target, metric);
            let stored = database
                .series
                .get(&self.name_of(&target, &labels))
                .and_then(|by_tenant| by_tenant.get(""));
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
            for all in records.chunk_by(|a, b| period(a) == period(b)) {
                let new = all
                    .iter()
                    .filter(|record| record.samples & bit != 0 && !pages::is_repeat(record, name));
                let mut new = Vec::from_iter(new.map(|record| point_of(record, name)));
                // Two nodes may scrape one slot around a takeover.
                new.dedup_by_key(|point| point.time_ms);
                let is_kept = |point: &&Point| {
                    stored.is_some_and(|samples| {
                        samples.get(&point.time_ms) == Some(&point.value.to_bits())
                    })
                };
                let kept = new.iter().filter(is_kept).count();
                // A series gets one more whenever its target moves or its series change.
                let changes = all.windows(2).filter(|window| {
                    window[1].succeeded_ms.is_none()
                        || window[0].node != window[1].node
                        || window[0].samples != window[1].samples
                });
                let spot = (target.instance, all[0].timestamp_ms);
                // Of two scrapes of a slot, the receiver may take the one without this series.
                let slot = |record: &Record| target.slots().number_at(record.timestamp_ms);
                let has_twin_without = |record: &&Record| {
                    let mut others = all.iter().filter(|other| other.node != record.node);
                    others.any(|other| slot(other) == slot(record) && other.samples & bit == 0)
                };
                let mut with_series = all.iter().filter(|record| record.samples & bit != 0);
                if kept == 0 && !new.is_empty() && !with_series.all(has_twin_without) {
                    let is_lost = all.iter().any(|record| record.end.is_some());
                    let is_overtaken = all
                        .iter()
                        .any(|record| self.is_unknown_to_founder(0, record.logged_ms));
                    let limit = is_lost
                        .then_some(Limit::ResultsLost)
                        .or(is_overtaken.then_some(Limit::Overtaken));
                    watch.add(Rule::Thinned, spot, limit);
                } else if kept > 1 + changes.count() && !pages::is_stamped(target.instance, name) {
                    watch.add(Rule::NotThinned, spot, None);
                }
            }
        }
    }
}

/// Whether a scrape is the first after its target's staleness markers, as when old labels return.
fn follows_end(records: &[&Record], scrape: &Record) -> bool {
    let last = records
        .iter()
        .rfind(|record| record.timestamp_ms < scrape.timestamp_ms);
    last.is_some_and(|record| record.samples == 0)
}

/// Whether old labels return with `scrape`, after the node to which their `last` scrape was handed
/// over has ended them too late to still have their inputs.
fn follows_expired_handover(records: &[&Record], last: &Record, scrape: &Record) -> bool {
    let expired = last.timestamp_ms + UNASSIGNED_MS..scrape.logged_ms;
    records
        .iter()
        .any(|end| end.samples == 0 && end.node != last.node && expired.contains(&end.logged_ms))
}

fn is_increase(output: Output) -> bool {
    use Output::*;
    matches!(
        output,
        Total | TotalPrometheus | Increase | IncreasePrometheus
    )
}

fn is_total(output: Output) -> bool {
    use Output::*;
    matches!(
        output,
        Total | TotalPrometheus | SumSamplesTotal | HistogramBucket
    )
}

/// Whether an input can only add to the result. A rate may also rise when earlier samples are lost.
fn is_sum_or_count(output: Output) -> bool {
    use Output::*;
    is_total(output)
        || is_increase(output)
        || matches!(output, Sum | SumSamples | CountSamples | CountSeries)
}

/// The limit that explains a wrong result of an interval, for a group of these instances.
fn excuse(
    windows: &[Window],
    instances: Option<&[usize]>,
    end_ms: Ms,
    interval_ms: Ms,
) -> Option<Limit> {
    let concerns = |instance: &usize| instances.is_none_or(|all| all.contains(instance));
    let is_touched = |(times, instance, _): &&Window| {
        end_ms >= *times.start()
            && end_ms - interval_ms < *times.end()
            && instance.as_ref().is_none_or(concerns)
    };
    windows.iter().find(is_touched).map(|(.., limit)| *limit)
}

impl Series<'_> {
    /// The inputs' increase within the `windows`, up to `end_ms`.
    fn increase_in(&self, windows: &[Window], end_ms: Ms) -> f64 {
        let of_input = |(input, instance): (&Input, &usize)| {
            input.increase_where(|from_ms, to_ms| {
                to_ms <= end_ms
                    && excuse(windows, Some(&[*instance]), to_ms, to_ms - from_ms).is_some()
            })
        };
        self.inputs.iter().zip(&self.instances).map(of_input).sum()
    }

    /// The part of a result that comes from the targets in the `windows`, or is in doubt anyway.
    fn doubtful_part(&self, windows: &[Window], end_ms: Ms) -> f64 {
        if !is_sum_or_count(self.output) {
            return f64::INFINITY;
        }
        let touched = self.group.only(|index| {
            let instance = [self.instances[index]];
            excuse(windows, Some(&instance), end_ms, self.interval_ms).is_some()
        });
        let anyway = match self.output {
            Output::Sum => self.group.orphaned(end_ms).unwrap_or(0.0),
            Output::Total | Output::Increase => self.group.doubtful_firsts(end_ms).0,
            _ => 0.0,
        };
        let part = self.expected_of(&touched, end_ms).unwrap_or(0.0);
        part + anyway + rounding(part)
    }

    fn expected_of(&self, group: &Group, end_ms: Ms) -> Option<f64> {
        match self.output {
            Output::HistogramBucket => Some(group.count_in(self.range, end_ms)),
            output => group.value(output, end_ms),
        }
    }

    /// What a query over all nodes finds and what it should, if those differ.
    fn compare(&self, end_ms: Ms) -> Option<(Option<f64>, Option<f64>)> {
        use Output::*;
        let group = self.group;
        let output = self.output;
        let of_nodes = &self.of_nodes;
        let values = Vec::from_iter(of_nodes.values().filter_map(|all| visible(all, end_ms)));
        let all = values.iter().copied();
        let mut expected = self.expected_of(group, end_ms);
        let found = match output {
            _ if is_total(output) => {
                expected.get_or_insert(0.0);
                Some(
                    of_nodes
                        .values()
                        .map(|all| increase(all, end_ms - self.interval_ms, end_ms))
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
        let orphaned = (output == Sum).then(|| group.orphaned(end_ms)).flatten();
        let is_right = match (found, expected) {
            (Some(found), Some(expected)) => {
                let error = rounding(expected);
                (expected - orphaned.unwrap_or(0.0) - error..=expected + error).contains(&found)
            }
            (None, Some(expected)) => orphaned == Some(expected),
            (found, None) => found.is_none(),
        };
        (!is_right).then_some((found, expected))
    }
}

/// By how much rounding may change a result.
fn rounding(value: f64) -> f64 {
    1e-6 * value.abs().clamp(1.0, 1e5)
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
fn input_of(drill: &Drill, records: &[&Record], name: usize) -> Input {
    let bit = EXPOSED[name].1;
    let mut input = Input::default();
    let is_stamped = pages::is_stamped(records[0].target.instance, name);
    let mut has_succeeded = false;
    for (index, record) in records.iter().enumerate() {
        // Markers from an outdated handover lack the newer series, which a query then still sees.
        let mut ends = records[index..]
            .iter()
            .take_while(|record| record.samples == 0);
        let is_ended_later =
            record.markers & bit == 0 && ends.any(|record| record.markers & bit != 0);
        if input.points.is_empty() && (has_succeeded || !record.is_new) {
            let is_after_crash = drill.has_lost_past(record.timestamp_ms - LOOKBACK_MS, record);
            input.doubt = input
                .doubt
                .or(is_after_crash.then_some(Limit::ResultsAfterCrash))
                .or(drill
                    .is_revived(record)
                    .then_some(Limit::RemovedTargetRevived))
                .or(drill.is_unconfirmed(record).then_some(Limit::BlindWitness));
        }
        if record.samples & bit != 0 {
            input.is_new |= input.points.is_empty() && (has_succeeded || record.is_new);
            input.points.push(point_of(record, name));
        } else if record.markers & (AUTOMATIC | if is_stamped { 0 } else { bit }) != 0
            && !is_ended_later
        {
            input.markers.push(record.timestamp_ms);
        }
        has_succeeded |= record.samples & STEADY != 0;
        input
            .scraped_by
            .extend((record.samples != 0).then_some((record.timestamp_ms, record.node)));
    }
    // A target that goes around a crash or a handover may get its markers late, or never.
    let has_markers = records[records.len() - 1].samples == 0;
    let kept_ms = if has_markers {
        UNASSIGNED_MS
    } else {
        INTERVAL_MS
    };
    let removed_ms = drill.world.lives[records[0].target.instance].removed_ms;
    input.orphaned_ms = input.scraped_by.last().map(|&(at_ms, node)| {
        // A handover that follows the removal ends the inputs, without waiting for the markers.
        let is_ended_elsewhere = has_markers && records[records.len() - 1].node != node;
        let handed_over_ms = removed_ms.filter(|_| is_ended_elsewhere);
        handed_over_ms.map_or(at_ms + kept_ms, |ms| ms.clamp(at_ms + 1, at_ms + kept_ms))
    });
    input
}
