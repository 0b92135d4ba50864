//! Tests the rule checks on a flawless run, and on the same run with one flaw at a time.

use std::ops::Range;

use super::*;
use crate::faults::evidence::{AUTOMATIC, Arrival, INTERVAL, Life, NUMBER, Series, exposed};
use crate::faults::plan::Fault;

fn series(name: &str) -> Series {
    Series {
        name: name.to_owned(),
        ..Series::default()
    }
}

/// Builds the records of a run in which node 1 scrapes one target for 200 s, except during
/// `skipped`. Samples scraped during `lost` never arrive.
fn run(skipped: Range<Ms>, lost: Range<Ms>) -> Evidence {
    let targets = vec![Life {
        added: 0,
        removed: None,
    }];
    let mut evidence = Evidence {
        end: 200_000,
        targets,
        ..Evidence::default()
    };
    let mut stored: BTreeMap<Series, Vec<(Ms, f64)>> = BTreeMap::new();
    let mut before = Vec::new();
    let times = (0..=105)
        .map(|slot| slot * INTERVAL)
        .filter(|at| !skipped.contains(at));
    for (number, at) in (1..).zip(times) {
        evidence.scrapes.push(Scrape {
            target: 0,
            number: Some(number),
            at,
            node: 1,
            rollout: 0,
            url: 0,
        });
        if lost.contains(&at) {
            continue;
        }
        let names = exposed(0, number);
        for name in names.iter().map(String::as_str).chain(AUTOMATIC) {
            stored
                .entry(series(name))
                .or_default()
                .push((at, number as f64));
        }
        let ended = before.iter().filter(|name| !names.contains(name));
        evidence
            .traffic
            .markers
            .extend(ended.map(|name: &String| (series(name), at)));
        evidence.traffic.arrivals.push(Arrival {
            target: 0,
            at: at + 500,
            timestamp: at,
        });
        before = names;
    }
    evidence.stored = stored.into_iter().collect();
    evidence
}

fn fault(kind: Kind, from: Ms, to: Ms) -> Fault {
    Fault {
        kind,
        node: 1,
        from,
        to,
        detail: 0,
    }
}

fn breached(evidence: &Evidence) -> Vec<Rule> {
    let mut rules = Vec::from_iter(judge(evidence).breaches.iter().map(|breach| breach.rule));
    rules.dedup();
    rules
}

#[test]
fn a_flawless_run_passes() {
    assert_eq!(breached(&run(0..0, 0..0)), []);
}

#[test]
fn a_loss_must_be_counted_exactly_and_by_its_cause() {
    // The lost scrape, number 22, has eight samples and no staleness markers.
    let mut evidence = run(0..0, 42_000..43_000);
    assert_eq!(breached(&evidence), [Rule::Books, Rule::Loss]);
    evidence.counted.resent = 8;
    assert_eq!(breached(&evidence), [Rule::Books, Rule::Loss]);
    evidence.faults.push(fault(Kind::Pause, 43_000, 47_000));
    for (dropped, rules) in [(7, &[Rule::Books][..]), (9, &[Rule::Books]), (8, &[])] {
        evidence.counted.dropped = dropped;
        assert_eq!(breached(&evidence), rules);
    }
    evidence.traffic.refused.insert((0, 22));
    assert_eq!(breached(&evidence), [Rule::Books]);
}

#[test]
fn a_kill_excuses_one_second_in_the_books_and_a_backlog_as_loss() {
    let mut evidence = run(0..0, 42_000..43_000);
    evidence.faults = vec![fault(Kind::Kill, 42_500, 50_000)];
    assert_eq!(breached(&evidence), []);
    evidence.faults = vec![fault(Kind::Kill, 44_000, 50_000)];
    assert_eq!(breached(&evidence), [Rule::Books]);
    evidence.counted.refused = 8;
    evidence.faults = vec![fault(Kind::Kill, 80_000, 90_000)];
    assert_eq!(breached(&evidence), [Rule::Loss]);
    evidence
        .faults
        .insert(0, fault(Kind::ReceiverAll, 40_000, 85_000));
    assert_eq!(breached(&evidence), []);
}

#[test]
fn a_dead_disk_explains_what_its_node_reported() {
    let mut evidence = run(0..0, 42_000..43_000);
    evidence.faults = vec![fault(Kind::KillForGood, 45_000, 50_000)];
    assert_eq!(breached(&evidence), [Rule::Books]);
    evidence.stranded.insert(1, 8);
    assert_eq!(breached(&evidence), []);
}

#[test]
fn missed_slots_must_be_counted() {
    let mut evidence = run(40_000..46_000, 0..0);
    for (slots, rules) in [(2, &[Rule::Books][..]), (3, &[]), (4, &[Rule::Books])] {
        evidence.counted.slots = slots;
        assert_eq!(breached(&evidence), rules);
    }
}

#[test]
fn samples_must_be_fresh_by_the_deadline() {
    let mut evidence = run(0..0, 0..0);
    for arrival in evidence
        .traffic
        .arrivals
        .iter_mut()
        .filter(|arrival| arrival.at > 20_000)
    {
        arrival.at = arrival.at.max(100_000);
    }
    for (fault, rules) in [
        (fault(Kind::ReceiverAll, 20_000, 71_000), &[][..]),
        (fault(Kind::ReceiverAll, 20_000, 68_000), &[Rule::Freshness]),
        (
            fault(Kind::ReceiverOne, 20_000, 100_000),
            &[Rule::Freshness],
        ),
    ] {
        evidence.faults = vec![fault];
        assert_eq!(breached(&evidence), rules);
    }
    assert!(
        judge(&evidence)
            .report(1, &evidence)
            .contains("at 80.0..99.0 s; 1 targets: t0; faults: 20..100 s receiver-one node-1")
    );
}

#[test]
fn markers_must_be_where_series_end_and_nowhere_else() {
    let mut evidence = run(0..0, 0..0);
    assert!(
        evidence
            .traffic
            .markers
            .remove(&(series("drill_returning"), 30_000))
    );
    assert_eq!(breached(&evidence), [Rule::Markers]);
    let mut evidence = run(0..0, 0..0);
    evidence.traffic.markers.insert((series(NUMBER), 31_000));
    assert_eq!(breached(&evidence), [Rule::Markers]);
    evidence.faults.push(fault(Kind::Pause, 28_000, 30_000));
    assert_eq!(breached(&evidence), []);
}

#[test]
fn a_removed_target_needs_markers_on_all_its_series() {
    let mut evidence = run(101_000..Ms::MAX, 0..0);
    evidence.targets[0].removed = Some(101_000);
    assert_eq!(breached(&evidence), [Rule::Markers]);
    for name in exposed(0, 51).iter().map(String::as_str).chain(AUTOMATIC) {
        evidence.traffic.markers.insert((series(name), 102_000));
    }
    assert_eq!(breached(&evidence), []);
}
