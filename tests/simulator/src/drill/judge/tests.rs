//! Tests that each rule notices a fault that is put into an otherwise good run.

use super::Rule;
use crate::drill::books::Fate;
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

#[test]
fn a_missing_record_is_noticed() {
    for (fate, rule) in [
        (Fate::Unsent, Rule::Unsent),
        (Fate::Unwritten, Rule::Unwritten),
        (Fate::Refused, Rule::Refused),
    ] {
        assert_eq!(
            broken_by(|drill, id| drill.books.records[id].fate = fate),
            [rule]
        );
    }
}

#[test]
fn wrong_counts_and_markers_are_noticed() {
    let broken = broken_by(|drill, _| drill.books.accounts[0].missed += 9);
    assert_eq!(broken, [Rule::Overcounted]);
    let broken = broken_by(|drill, id| drill.books.records[id].markers = 0);
    assert_eq!(broken, [Rule::NoMarker]);
    let broken = broken_by(|drill, id| {
        let record = &mut drill.books.records[id];
        (record.samples, record.markers) = (0, u8::MAX);
    });
    assert_eq!(broken, [Rule::Uncounted, Rule::FalseMarker]);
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
            (drill.watch).note_faults(process, (&[], &[fault]), drill.now_ms);
        });
        assert_eq!(broken, [rule]);
    }
}
