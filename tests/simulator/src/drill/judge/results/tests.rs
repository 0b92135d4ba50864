//! Tests that the excuses for wrong results end at their stated times and sizes.

use super::*;
use crate::drill::plan::NODES;
use crate::drill::targets;

const RULE_MS: Ms = 4 * SECOND;
/// The end of the interval whose result is wrong.
const END_MS: Ms = (START_MS + 40 * SECOND) / RULE_MS * RULE_MS;
/// The gauges of the two targets that are summed.
const STEADY_VALUE: f64 = 100.0;
const DOUBTFUL_VALUE: f64 = 7.0;

/// A run without faults that has one rule, and whose end has come.
fn ended_run() -> Drill {
    let mut drill = Drill::shaped(1, false);
    let rule = "{match: gauge, interval: 4s, by: [job], outputs: [sum]}";
    drill.setup.shaping = vec![format!("aggregation: {{rules: [{rule}]}}")];
    drill.faults.clear();
    drill.now_ms = END_MS + 5 * RULE_MS + DRAIN_MS;
    drill
}

fn constant(value: f64, times: RangeInclusive<Ms>) -> Input {
    let times = times.step_by(INTERVAL_MS as usize);
    let point = |at_ms| Point {
        at_ms,
        time_ms: at_ms,
        value,
    };
    Input {
        points: times.clone().map(point).collect(),
        scraped_by: times.map(|at_ms| (at_ms, 0)).collect(),
        ..Input::default()
    }
}

fn record(node: NodeId, at_ms: Ms, samples: targets::Series) -> Record {
    Record {
        target: Target {
            instance: 1,
            is_relabelled: false,
            key: 1,
            url: 1,
            interval_ms: INTERVAL_MS,
        },
        node,
        logged_ms: at_ms,
        timestamp_ms: at_ms,
        samples,
        markers: STEADY & !samples,
        succeeded_ms: None,
        continues: false,
        is_new: false,
        end: None,
    }
}

/// Whether a sum passes that is off by `error` at `END_MS`. Its instance 1 exists from `first_ms`.
fn passes(drill: &Drill, windows: &[Window], first_ms: Ms, error: f64) -> bool {
    let inputs = [
        constant(STEADY_VALUE, START_MS..=drill.now_ms),
        constant(DOUBTFUL_VALUE, first_ms..=drill.now_ms),
    ];
    let endpoints = drill.setup.endpoints(None);
    let rule = &endpoints[0].shaping.as_ref().unwrap().rules[0];
    let result = |end_ms: Ms| {
        let doubtful = if end_ms < first_ms {
            0.0
        } else {
            DOUBTFUL_VALUE
        };
        let error = if end_ms == END_MS { error } else { 0.0 };
        (end_ms, (STEADY_VALUE + doubtful + error).to_bits())
    };
    let ends = (START_MS / RULE_MS..=drill.now_ms / RULE_MS).map(|number| number * RULE_MS);
    let series = Series {
        name: Name::default(),
        output: Output::Sum,
        range: "",
        interval_ms: RULE_MS,
        group: &Group::new(&Vec::from_iter(&inputs), rule),
        inputs: &inputs,
        instances: vec![0, 1],
        of_nodes: [(name(0), ends.map(result).collect())].into(),
    };
    let mut watch = Watch::default();
    drill.check_intervals(&series, windows, &mut watch);
    watch.breaches.is_empty()
}

#[test]
fn a_revived_target_excuses_only_its_own_part_of_a_sum_and_only_in_its_time() {
    let drill = ended_run();
    let passes_with = |instance, until_ms, error| {
        let times = END_MS - 2 * RULE_MS..=until_ms;
        let window = (times, Some(instance), Limit::RemovedTargetRevived);
        passes(&drill, &[window], START_MS, error)
    };
    assert!(passes(&drill, &[], START_MS, 0.0));
    assert!(passes_with(1, END_MS, -DOUBTFUL_VALUE));
    assert!(!passes_with(1, END_MS, -DOUBTFUL_VALUE - 1.0));
    assert!(!passes_with(1, END_MS, DOUBTFUL_VALUE + 1.0));
    assert!(!passes_with(1, END_MS - RULE_MS, -DOUBTFUL_VALUE));
    assert!(!passes_with(2, END_MS, -DOUBTFUL_VALUE));
}

#[test]
fn a_crash_excuses_earlier_results_only_if_they_were_waiting_and_not_for_too_long() {
    let passes_with = |from_ms, until_ms| {
        let mut drill = ended_run();
        drill.books.results_delayed.push((from_ms, until_ms));
        let windows = drill.windows(&BTreeMap::new(), RULE_MS);
        passes(&drill, &windows, START_MS, -DOUBTFUL_VALUE)
    };
    assert!(passes_with(END_MS, END_MS + DELAY_MS_MAX));
    assert!(!passes_with(END_MS, END_MS + DELAY_MS_MAX + 1));
    assert!(!passes_with(END_MS + RULE_MS, END_MS + 2 * RULE_MS));
}

#[test]
fn a_new_target_may_miss_a_sum_for_one_scrape_interval_if_a_node_does_not_return() {
    let mut drill = ended_run();
    let stopped_ms = END_MS - 3 * RULE_MS;
    drill.faults.push(Fault {
        kind: Kind::RestartAll,
        node: None,
        from_ms: stopped_ms,
        to_ms: END_MS,
        detail: 0,
    });
    drill.books.stops.push((NODES - 1, stopped_ms));
    let first_ms = END_MS - INTERVAL_MS;
    assert!(passes(&drill, &[], first_ms, -DOUBTFUL_VALUE));
    assert!(!passes(&drill, &[], first_ms, -DOUBTFUL_VALUE - 1.0));
    assert!(!passes(&drill, &[], first_ms, 1.0));
    assert!(!passes(&drill, &[], first_ms - 1, -DOUBTFUL_VALUE));

    drill.books.starts.insert((NODES - 1, END_MS), END_MS);
    assert!(!passes(&drill, &[], first_ms, -DOUBTFUL_VALUE));

    drill.kills = vec![(0, stopped_ms - LOOKBACK_MS)];
    assert!(passes(&drill, &[], first_ms, -DOUBTFUL_VALUE));
    drill.kills = vec![(0, stopped_ms - LOOKBACK_MS - 1)];
    assert!(!passes(&drill, &[], first_ms, -DOUBTFUL_VALUE));
}

#[test]
fn a_handover_expires_only_on_another_node_and_after_its_time() {
    let is_excused = |node, ended_after_ms| {
        let last = record(0, START_MS, STEADY);
        let end = record(node, START_MS + ended_after_ms, 0);
        let again = record(1, START_MS + 2 * UNASSIGNED_MS, STEADY);
        follows_expired_handover(&[&last, &end, &again], &last, &again)
    };
    assert!(is_excused(1, UNASSIGNED_MS));
    assert!(!is_excused(1, UNASSIGNED_MS - 1));
    assert!(!is_excused(1, 2 * UNASSIGNED_MS));
    assert!(!is_excused(0, UNASSIGNED_MS));
}

#[test]
fn a_held_value_excuses_only_its_own_part_and_only_if_its_node_has_just_lost_it() {
    let last = record(0, END_MS - 1, STEADY);
    let passes_with = |dedup_interval_ms, loss, error| {
        let mut drill = ended_run();
        drill.books.inputs_lost.push(loss);
        let endpoints = drill.setup.endpoints(None);
        let mut rule = AggregationRule::clone(&endpoints[0].shaping.as_ref().unwrap().rules[0]);
        rule.dedup_interval_ms = dedup_interval_ms;
        let window = drill.held_value_lost(&rule, &[&last]);
        passes(&drill, window.as_slice(), START_MS, error)
    };
    assert!(passes_with(2_000, (0, END_MS), -DOUBTFUL_VALUE));
    assert!(!passes_with(2_000, (0, END_MS), -DOUBTFUL_VALUE - 1.0));
    assert!(!passes_with(2_000, (0, END_MS + RULE_MS), -DOUBTFUL_VALUE));
    assert!(!passes_with(2_000, (1, END_MS), -DOUBTFUL_VALUE));
    assert!(!passes_with(0, (0, END_MS), -DOUBTFUL_VALUE));
}
