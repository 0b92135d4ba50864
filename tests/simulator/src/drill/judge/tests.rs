//! Tests that each rule notices a fault that is put into an otherwise good run.

use super::{Outcome, Rule, Verdict};
use crate::drill::books::{Books, Contents, End, Record};
use crate::drill::database::Samples;
use crate::drill::limits::Limit;
use crate::drill::node::Phase;
use crate::drill::plan::{self, Kind};
use crate::drill::pushes::Pusher;
use crate::drill::receiver::Store;
use crate::drill::{Drill, SECOND, START_MS, STEP_MS};
use crate::process::name;
use ringscrape_cluster::fitness::Fault;
use ringscrape_wal::scrape::STALE_NAN_BITS;

/// A run in which only this fault will occur, on the last of the first nodes.
fn planned(kind: Kind) -> Drill {
    let mut drill = Drill::new(1, false);
    drill.faults = vec![plan::Fault {
        kind,
        node: Some(plan::NODES - 1),
        from_ms: START_MS + 20 * SECOND,
        to_ms: START_MS + 60 * SECOND,
        detail: 0,
    }];
    drill
}

fn played(kind: Kind) -> Drill {
    let mut drill = planned(kind);
    drill.play_all();
    drill
}

/// Plays a run until `is_reached` holds.
fn play_until(drill: &mut Drill, is_reached: impl Fn(&Drill) -> bool) {
    while !is_reached(drill) {
        assert!(drill.now_ms < START_MS + 120 * SECOND, "it never holds");
        drill.now_ms += STEP_MS;
        drill.step();
    }
}

fn judged(mut drill: Drill) -> Vec<Rule> {
    drill.judge(1).breaches.into_keys().collect()
}

/// The rules that the checks during a run have found broken.
fn watched(drill: &Drill) -> Vec<Rule> {
    drill.watch.breaches.keys().copied().collect()
}

fn broken_by(harm: impl FnOnce(&mut Drill, usize)) -> Vec<Rule> {
    let mut drill = played(Kind::ReceiverOne);
    let mut records = drill.books.records.iter();
    let late =
        records.position(|record| record.markers != 0 && record.logged_ms > START_MS + 40 * SECOND);
    harm(&mut drill, late.expect("no series has ended"));
    judged(drill)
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
        drill.stores[0]
            .refused
            .extend(drill.books.records[id].all_samples(id));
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
fn a_missed_slot_that_no_node_has_counted_is_noticed() {
    let broken = broken_by(|drill, id| {
        let mut later = drill.books.records[id..].iter_mut();
        later.find(|record| record.markers == 0).unwrap().samples = 0;
    });
    assert_eq!(broken, [Rule::Uncounted]);
}

#[test]
fn a_log_that_was_sent_twice_excuses_only_its_refused_samples() {
    let broken_with = |more: u64| {
        broken_by(|drill, id| {
            let samples = Vec::from_iter(drill.books.records[id].all_samples(id));
            drill.books.counters[0].lost += samples.len() as u64 + more;
            drill.stores[0].refused.extend(samples);
            let wal = Contents {
                records: vec![id, id + 1],
                pushes: Vec::new(),
            };
            drill.books.sent_twice.push((Limit::KilledInMove, wal));
        })
    };
    assert_eq!(broken_with(0), []);
    assert_eq!(broken_with(1), [Rule::LossInvented]);
}

#[test]
fn a_full_disk_excuses_only_the_slots_of_its_time() {
    let broken_with = |slots: u64| {
        let mut drill = played(Kind::FullDisk);
        drill.books.ends_on_full_disk_ms = vec![START_MS + 50 * SECOND];
        drill.books.accounts[0].missed += slots;
        judged(drill)
    };
    assert_eq!(broken_with(20), []);
    assert_eq!(broken_with(40), [Rule::Overcounted]);
}

#[test]
fn only_a_little_lateness_and_a_few_miscounted_slots_leave_a_run_inexact() {
    let verdict = |rule, spots: &[(usize, i64)]| {
        let outcome = Outcome {
            costs: Vec::new(),
            seed: 1,
            records: 0,
            limits: Default::default(),
            breaches: [(rule, spots.to_vec())].into(),
            faults: Vec::new(),
            story: String::new(),
        };
        outcome.verdict()
    };
    let minute = 60 * SECOND;
    assert_eq!(
        verdict(Rule::Stale, &[(0, 0), (1, minute)]),
        Verdict::Inexact
    );
    assert_eq!(
        verdict(Rule::Stale, &[(0, 0), (0, minute)]),
        Verdict::Failed
    );
    assert_eq!(verdict(Rule::Uncounted, &[(0, 0); 5]), Verdict::Inexact);
    assert_eq!(verdict(Rule::Uncounted, &[(0, 0); 6]), Verdict::Failed);
    assert_eq!(verdict(Rule::Unsent, &[(0, 0)]), Verdict::Failed);
}

#[test]
fn a_panic_fails_its_seed() {
    let mut drill = planned(Kind::ReceiverOne);
    drill.stores.clear();
    let outcome = drill.finish(1);
    assert_eq!(outcome.verdict(), Verdict::Failed);
    assert!(outcome.breaches.contains_key(&Rule::Panicked));
}

#[test]
fn samples_for_another_tenant_or_url_are_noticed() {
    let mut drill = planned(Kind::ReceiverOne);
    let mut entry = drill.setup.entries[0];
    entry.has_tenants = !entry.has_tenants;
    drill.stores[0] = Store::new(entry);
    drill.play_all();
    assert_eq!(judged(drill), [Rule::Misrouted]);

    let mut drill = planned(Kind::ReceiverOne);
    drill.stores[0].urls.insert(0, usize::MAX);
    drill.play_all();
    assert_eq!(judged(drill), [Rule::Misrouted]);
}

#[test]
fn a_log_that_stays_beside_an_able_peer_is_noticed() {
    let broken = broken_by(|drill, _| {
        drill.nodes[0].adopters = drill.adopters(0);
        drill.check_not_adopted(0);
    });
    assert_eq!(broken, [Rule::NotAdopted]);
}

#[test]
fn too_many_nodes_that_step_back_are_noticed() {
    let mut drill = planned(Kind::FullDisk);
    let sick = plan::NODES - 1;
    play_until(&mut drill, |drill| {
        drill.nodes[sick].checks.faults().next().is_some()
    });
    drill.check_share_given_up();
    assert_eq!(watched(&drill), []);
    for healthy in &mut drill.nodes[..sick] {
        healthy.phase = Phase::Off;
    }
    drill.check_share_given_up();
    assert_eq!(watched(&drill), [Rule::TooManySteps]);
}

#[test]
fn targets_that_nobody_has_taken_over_are_noticed() {
    let mut drill = planned(Kind::Spot);
    play_until(&mut drill, |drill| drill.now_ms == START_MS + 30 * SECOND);
    drill.check_shares();
    assert_eq!(watched(&drill), []);
    drill.nodes[0].jobs[0].sent.clear();
    drill.check_shares();
    assert_eq!(watched(&drill), [Rule::Unshared]);
}

fn broken_with_pushes_by(harm: impl FnOnce(&mut Drill)) -> Vec<Rule> {
    let mut drill = planned(Kind::ReceiverOne);
    drill.pushers = vec![Pusher::NEW; drill.nodes.len()];
    drill.play_all();
    harm(&mut drill);
    judged(drill)
}

#[test]
fn a_lost_push_and_a_sender_that_is_shut_out_are_noticed() {
    assert_eq!(broken_with_pushes_by(|_| ()), []);
    let broken = broken_with_pushes_by(|drill| {
        let mut attempts = drill.books.pushes.iter();
        let first = attempts.find(|attempt| attempt.is_acknowledged()).unwrap();
        drill.stores[0].flip_marker(first.samples().next().unwrap());
    });
    assert_eq!(broken, [Rule::PushLost]);
    let broken = broken_with_pushes_by(|drill| drill.pushers[0].times_ms.end -= 11 * SECOND);
    assert_eq!(broken, [Rule::PushesRefused]);
}

/// The keys of an entry that totals the counters, and downsamples the other series to this.
fn shaping(downsampling_s: u32) -> Vec<String> {
    let rule = "{match: counter, interval: 4s, by: [job], outputs: [total]}";
    vec![
        format!("aggregation: {{drop_input: false, rules: [{rule}]}}"),
        format!("downsampling_interval: {downsampling_s}s"),
    ]
}

/// A finished run without faults.
fn played_with_shaping(downsampling_s: u32) -> Drill {
    let mut drill = Drill::shaped(1, false);
    drill.setup.shaping = shaping(downsampling_s);
    drill.faults.clear();
    drill.found();
    play_until(&mut drill, |drill| drill.now_ms == START_MS + 60 * SECOND);
    drill
}

/// The stored samples of one series of a metric.
fn series_of<'a>(drill: &'a mut Drill, metric: &str) -> &'a mut Samples {
    let mut all = drill.database.as_mut().unwrap().series.iter_mut();
    let (_, of_nodes) = all
        .find(|((_, labels), _)| labels.contains(metric))
        .unwrap();
    of_nodes.values_mut().next_back().unwrap()
}

#[test]
fn a_wrong_result_and_a_jump_in_a_total_are_noticed() {
    let broken_with = |rise: f64| {
        let mut drill = played_with_shaping(0);
        let total = series_of(&mut drill, "_total");
        for (_, bits) in total.range_mut(START_MS + 30 * SECOND..) {
            *bits = (f64::from_bits(*bits) + rise).to_bits();
        }
        judged(drill)
    };
    assert_eq!(broken_with(0.0), []);
    assert_eq!(broken_with(1.0), [Rule::WrongResult]);
    assert_eq!(broken_with(1e6), [Rule::WrongResult, Rule::TotalJumps]);
}

#[test]
fn a_dead_nodes_result_that_stays_is_noticed_unless_a_limit_explains_it() {
    const DEAD: usize = plan::NODES - 1;
    let broken_with = |explain: fn(&mut Books)| {
        let mut drill = Drill::shaped(1, false);
        let rule = "{match: gauge, interval: 4s, by: [job], outputs: [sum]}";
        drill.setup.shaping = vec![format!("aggregation: {{rules: [{rule}]}}")];
        drill.faults = planned(Kind::KillForGood).faults;
        drill.found();
        play_until(&mut drill, |drill| drill.now_ms == START_MS + 90 * SECOND);
        for of_nodes in drill.database.as_mut().unwrap().series.values_mut() {
            if let Some(samples) = of_nodes.get_mut(&name(DEAD)) {
                samples.retain(|_, bits| *bits != STALE_NAN_BITS);
            }
        }
        explain(&mut drill.books);
        judged(drill)
    };
    assert_eq!(broken_with(|_| ()), [Rule::WrongResult]);
    let is_idle = |books: &mut Books| books.idle_kills.push((DEAD, START_MS + 20 * SECOND));
    assert_eq!(broken_with(is_idle), []);
    let back_soon = |books: &mut Books| books.empty_starts.push((DEAD, START_MS + 21 * SECOND));
    assert_eq!(broken_with(back_soon), []);
    let back_late = |books: &mut Books| books.empty_starts.push((DEAD, START_MS + 32 * SECOND));
    assert_eq!(broken_with(back_late), [Rule::WrongResult]);
    let unsaved = |books: &mut Books| books.markers_lost.push((DEAD, START_MS + 20 * SECOND));
    assert_eq!(broken_with(unsaved), []);
    let unsaved_before = |books: &mut Books| books.markers_lost.push((DEAD, START_MS + 9 * SECOND));
    assert_eq!(broken_with(unsaved_before), [Rule::WrongResult]);
    let of_peer = |books: &mut Books| books.markers_lost.push((0, START_MS + 20 * SECOND));
    assert_eq!(broken_with(of_peer), [Rule::WrongResult]);
}

#[test]
fn a_refused_marker_is_noticed_unless_the_result_has_one_just_after_it() {
    let broken_with = |stored_bits: u64| {
        let mut drill = played_with_shaping(0);
        let at_ms = START_MS + 28 * SECOND;
        let database = drill.database.as_mut().unwrap();
        let mut all = database.series.iter_mut();
        let (name, of_nodes) = all.find(|(name, _)| name.1.contains("_total")).unwrap();
        let node = "gone".to_owned();
        of_nodes.insert(node.clone(), Samples::from([(at_ms, stored_bits)]));
        let marker = (name.clone(), node, at_ms - 1, STALE_NAN_BITS);
        database.refused.push(marker);
        judged(drill)
    };
    assert_eq!(broken_with(STALE_NAN_BITS), []);
    assert_eq!(broken_with(0), [Rule::Refused]);
}

#[test]
fn too_few_and_too_many_downsampled_samples_are_noticed() {
    assert_eq!(judged(played_with_shaping(12)), []);
    let mut drill = played_with_shaping(12);
    series_of(&mut drill, "gauge").retain(|at_ms, _| *at_ms < START_MS + 12 * SECOND);
    assert_eq!(judged(drill), [Rule::Thinned]);

    let mut drill = played_with_shaping(0);
    drill.setup.shaping = shaping(12);
    assert_eq!(judged(drill), [Rule::NotThinned]);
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
    for (fault, rule) in [(Fault::Wal, Rule::NeedlessStep), (again, Rule::Flapping)] {
        let broken = broken_by(|drill, _| {
            let process = (plan::NODES - 1, drill.nodes[plan::NODES - 1].started_ms);
            for fault in [fault.clone(), fault] {
                drill
                    .watch
                    .note_faults(process, &[], &[fault], drill.now_ms);
            }
        });
        assert_eq!(broken, [rule]);
    }
}

#[test]
fn retention_counts_nothing_as_lost_that_another_url_has_got() {
    let suits = |drill: &Drill| match drill.setup.entries[..] {
        [entry] => entry.has_urls && !entry.has_tenants && !entry.is_fresh_first,
        _ => false,
    };
    let mut drill = (1..)
        .map(|seed| Drill::unstarted(seed, false))
        .find(suits)
        .unwrap();
    let kind = Kind::ReceiverAll;
    let from_ms = drill.now_ms + 20 * SECOND;
    let outage = |detail| plan::Fault {
        kind,
        node: None,
        from_ms,
        to_ms: from_ms + 500 * SECOND,
        detail,
    };
    let of_one_url = (0..)
        .map(outage)
        .find(|fault| !fault.affects(&drill.setup, (0, 1), None));
    drill.faults = Vec::from_iter(of_one_url);
    drill.long.retention_ms = Some(30 * SECOND);
    drill.found();
    drill.play_all();
    for wal in drill.nodes.iter().flat_map(|node| node.wals.values()) {
        wal.add_to(&mut drill.books, drill.now_ms);
    }
    // What the queues had in memory is counted too, although it arrives in the end.
    let mut missing = 0;
    let mut late = 0;
    let store = &drill.stores[0];
    for (id, record) in drill.books.records.iter().enumerate() {
        for (series, at_ms, _) in record
            .all_samples(id)
            .filter(|sample| sample.1 < from_ms + 500 * SECOND)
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

#[test]
fn a_large_cluster_must_keep_its_budget_and_open_its_fences() {
    let size = crate::drill::Size {
        nodes: 8,
        targets: 40,
    };
    let mut drill = Drill::sized(1, size, false);
    drill.plan_large(crate::drill::Scenario::Crash);
    let until_ms = drill.long.until_ms;
    while drill.now_ms < until_ms {
        drill.now_ms += STEP_MS;
        if drill.now_ms == until_ms {
            assert_eq!(watched(&drill), []);
            drill.requests[0] += 100;
            drill.on_custody(1, ringscrape_custody::Custody::wait_for_all_wals);
        }
        drill.step();
    }
    assert_eq!(watched(&drill), [Rule::TooManyRequests, Rule::FenceLeft]);
}
