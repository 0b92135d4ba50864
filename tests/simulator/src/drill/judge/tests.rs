//! Tests that each rule notices a fault that is put into an otherwise good run.

use super::Rule;
use crate::drill::books::{End, Record};
use crate::drill::plan::{self, Kind};
use crate::drill::{Drill, SECOND, START_MS};
use ringscrape_cluster::fitness::Fault;

/// A finished run in which only this fault occurs, on the last of the first nodes.
fn played(kind: Kind) -> Drill {
    let mut drill = Drill::new(1, false);
    drill.faults = vec![plan::Fault {
        kind,
        node: Some(plan::NODES - 1),
        from_ms: START_MS + 20 * SECOND,
        to_ms: START_MS + 60 * SECOND,
        detail: 0,
    }];
    drill.play_all();
    drill
}

fn broken_by(harm: impl FnOnce(&mut Drill, usize)) -> Vec<Rule> {
    let mut drill = played(Kind::ReceiverOne);
    let mut records = drill.books.records.iter();
    let late = records.position(|one| one.markers != 0 && one.logged_ms > START_MS + 40 * SECOND);
    harm(&mut drill, late.expect("no series has ended"));
    drill.judge(1).breaches.into_keys().collect()
}

#[test]
fn a_good_run_breaks_no_rule() {
    assert_eq!(broken_by(|_, _| ()), []);
}

/// Adds a record that the receiver does not have. It is like the record `id`, but much older.
fn add_missing(drill: &mut Drill, id: usize, end: Option<End>) -> usize {
    let like = drill.books.records[id];
    let record = Record {
        timestamp_ms: START_MS - 9 * SECOND,
        end,
        ..like
    };
    drill.books.add(record)
}

#[test]
fn a_missing_record_is_noticed() {
    let unwritten = Some(End::Unwritten(START_MS + 41 * SECOND));
    for (end, rule) in [(None, Rule::Unsent), (unwritten, Rule::Unwritten)] {
        let broken = broken_by(|drill, id| _ = add_missing(drill, id, end));
        assert!(broken.contains(&rule), "{broken:?}");
    }
}

#[test]
fn a_refusal_that_is_not_counted_is_noticed() {
    let broken = broken_by(|drill, id| {
        let id = add_missing(drill, id, None);
        (drill.stores[0].refused).extend(drill.books.records[id].all_samples(id));
    });
    assert!(broken.contains(&Rule::Refused), "{broken:?}");
    assert!(broken.contains(&Rule::LossHidden), "{broken:?}");
}

#[test]
fn wrong_counts_are_noticed() {
    let broken = broken_by(|drill, _| drill.books.accounts[0].missed += 9);
    assert_eq!(broken, [Rule::Overcounted]);
    let broken = broken_by(|drill, _| drill.books.counters[0].lost += 1);
    assert_eq!(broken, [Rule::LossInvented]);
}

#[test]
fn wrong_markers_are_noticed() {
    // Turns a series' sample at the time of the record `id` into a marker, or the reverse.
    let flip = |drill: &mut Drill, id: usize, name: usize| {
        let samples = Vec::from_iter(drill.books.records[id].all_samples(id));
        drill.stores[0].flip_marker(samples[name]);
    };
    let broken = broken_by(|drill, id| flip(drill, id, 0));
    assert!(broken.contains(&Rule::FalseMarker), "{broken:?}");
    let broken = broken_by(|drill, id| flip(drill, id, 2));
    assert_eq!(broken, [Rule::NoMarker]);
}

#[test]
fn stale_targets_are_noticed() {
    let broken = broken_by(|drill, _| {
        drill.now_ms += 13 * SECOND;
        drill.check_freshness();
        drill.now_ms -= 13 * SECOND;
    });
    assert_eq!(broken, [Rule::Stale]);
}

#[test]
fn needless_and_repeated_steps_are_noticed() {
    let again = Fault::Receiver("main".to_owned());
    for (fault, rule) in [(Fault::Log, Rule::NeedlessStep), (again, Rule::Flapping)] {
        let broken = broken_by(|drill, _| {
            let process = (plan::NODES - 1, drill.nodes[plan::NODES - 1].started_ms);
            for fault in [fault.clone(), fault] {
                (drill.watch).note_faults(process, (&[], &[fault]), drill.now_ms);
            }
        });
        assert_eq!(broken, [rule]);
    }
}

#[test]
fn retention_counts_nothing_as_lost_that_another_url_has_got() {
    let suits = |drill: &Drill| match drill.setup.entries[..] {
        [one] => one.has_urls && !one.has_tenants && !one.is_fresh_first,
        _ => false,
    };
    let mut drill = (1..)
        .map(|seed| Drill::unstarted(seed, false))
        .find(suits)
        .unwrap();
    let (kind, from_ms) = (Kind::ReceiverAll, drill.now_ms + 20 * SECOND);
    let outage = |detail| plan::Fault {
        kind,
        node: None,
        from_ms,
        to_ms: from_ms + 500 * SECOND,
        detail,
    };
    let of_one_url = (0..)
        .map(outage)
        .find(|it| !it.affects(&drill.setup, (0, 1), None));
    (drill.faults, drill.long.retention_ms) = (Vec::from_iter(of_one_url), Some(30 * SECOND));
    drill.found();
    drill.play_all();
    for log in drill.nodes.iter().flat_map(|node| node.logs.values()) {
        log.add_to(&mut drill.books, drill.now_ms);
    }
    // What the queues had in memory is counted too, although it arrives in the end.
    let (mut missing, mut late, store) = (0, 0, &drill.stores[0]);
    for (id, record) in drill.books.records.iter().enumerate() {
        for (series, at_ms, _) in record
            .all_samples(id)
            .filter(|it| it.1 < from_ms + 500 * SECOND)
        {
            match store.search(series, at_ms) {
                Ok(at) => {
                    late += u64::from(store.samples(series)[at].stored_ms > at_ms + 30 * SECOND)
                }
                Err(_) => missing += 1,
            }
        }
    }
    let counted = drill.books.expired;
    assert!(
        missing > 0 && (missing..=missing + late).contains(&counted),
        "{counted} {missing} {late}"
    );
}
