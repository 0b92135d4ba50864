//! Checks that pushed samples go in concurrent requests, and that bad ones take no others along.

use super::bench::{Bench, name, small, source, status};
use super::decode::{TimeSeries, decode_body};
use super::model::{endpoint, layout};
use super::simulation::Receiver;
use crate::SendResult;
use ringscrape_model::relabel::{RuleConfig, Rules};
use ringscrape_wal::definition::{Route, Run};
use ringscrape_wal::scrape::{OptionalColumns, Scrape, SideTimestamp};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Divides a scrape of one block as a sender does, at places that change with `turn`.
pub(super) fn parts_of(scrape: &Scrape, turn: usize) -> impl Iterator<Item = Scrape> {
    let len = scrape.layout.len;
    let step = len.div_ceil(4 + turn as u32 % 5) + turn as u32 % 2;
    (0..len).step_by(step as usize).map(move |from| {
        let block = scrape.layout.runs[0].block.clone();
        let to = len.min(from + step);
        let side = |at| {
            let mut all = scrape.sides.iter().flat_map(|sides| &sides.timestamps);
            let own = all.find(|side| side.index == at);
            SideTimestamp {
                index: at - from,
                timestamp_ms: own.map_or(scrape.timestamp_ms, |side| side.timestamp_ms),
            }
        };
        Scrape {
            route: Route::new([Route::PUSHED, &scrape.route.endpoints[0]]),
            layout: layout(&[Run { block, from, to }]),
            values: scrape.values[from as usize..to as usize].into(),
            sides: Some(Box::new(OptionalColumns {
                timestamps: (from..to).map(side).collect(),
                ..OptionalColumns::default()
            })),
            ..scrape.clone()
        }
    })
}

/// Appends a push with one series for each of these ages.
fn push(bench: &mut Bench, target: u64, ages_ms: &[i64]) {
    let now_ms = bench.now_ms as i64;
    let mut record = source(target, ages_ms.len()).scrape(now_ms, || 1.5);
    let side = |(index, age_ms)| SideTimestamp {
        index,
        timestamp_ms: now_ms - age_ms,
    };
    record.route = Route::new([Route::PUSHED, "test"]);
    record.sides.get_or_insert_default().timestamps = (0..).zip(ages_ms).map(side).collect();
    bench.wal.append(record);
}

#[test]
fn senders_that_are_out_of_order_cost_no_scrape_after_a_timeout() {
    let mut bench = Bench::new(endpoint());
    for age_ms in [2, 1] {
        (1..3).for_each(|target| push(&mut bench, target, &[age_ms; 5]));
    }
    bench.scrape(&source(0, 7));
    assert!(bench.poll().is_empty());
    let request = bench.after_ms(5_000).remove(0);
    bench.respond(&request, &SendResult::TimedOut);
    bench.run(
        |all| match all.iter().all(|series| series.labels[1].1 == "t0") {
            true => status(204, ""),
            false => status(400, "out of order sample"),
        },
    );
    assert_eq!(bench.sent_and_failed().0, 7);
}

#[test]
fn an_invalid_series_reorders_no_other_in_the_backlog_of_a_sender() {
    let mut bench = Bench::new(endpoint());
    bench.now_ms += 3_600_000;
    for round in 0..20 {
        let age_ms = 1_800_000 - 15_000 * round;
        push(&mut bench, 0, &[age_ms, age_ms - 100 * (round % 2), age_ms]);
    }
    let stored = RefCell::new(BTreeMap::<String, Vec<i64>>::new());
    bench.run(|all: &[TimeSeries]| {
        if all.iter().any(|series| name(series) == "m2") {
            return status(400, "label value too long");
        }
        for series in all {
            let times = series.samples.iter().map(|sample| sample.1);
            stored
                .borrow_mut()
                .entry(name(series).into())
                .or_default()
                .extend(times);
        }
        status(204, "")
    });
    for name in ["m0", "m1"] {
        let own = &stored.borrow()[name];
        assert!(own.len() == 20 && own.is_sorted(), "{name}: {own:?}");
    }
}

#[test]
fn requests_of_one_sender_are_concurrent_until_a_series_comes_again() {
    let mut bench = Bench::new(small());
    bench.wal.is_pushed = true;
    // The second scrape has the same series in another block.
    (0..2).for_each(|_| bench.scrape(&source(0, 80)));
    let requests = bench.poll();
    assert_eq!(requests.len(), 8);
    for request in requests.iter().rev() {
        assert!(bench.after_ms(10).is_empty());
        bench.respond(request, &status(204, ""));
    }
    assert!(bench.poll().len() >= 7);
}

#[test]
fn series_that_a_rule_makes_one_are_not_in_flight_together() {
    let rule = RuleConfig {
        source_labels: Some(vec!["__name__".into()]),
        regex: Some("m45".into()),
        target_label: "__name__".into(),
        replacement: "m0".into(),
        ..RuleConfig::default()
    };
    let mut endpoint = small();
    endpoint.write_relabel_configs = Rules::new(vec![rule]).unwrap();
    let mut bench = Bench::new(endpoint);
    bench.wal.is_pushed = true;
    bench.scrape(&source(0, 80));
    assert_eq!(bench.poll().len(), 4);
}

#[test]
fn a_sender_whose_series_keeps_failing_waits_and_nothing_is_sent_twice() {
    // With few series, the failing one has a record to itself.
    for series in [4, 80] {
        let mut bench = Bench::new(small());
        let source = source(0, series as usize);
        let mut receiver = Receiver {
            series_max: usize::MAX,
            ..Receiver::default()
        };
        bench.wal.is_pushed = true;
        for (fails, sent) in [(true, 0..series), (false, 20 * series..20 * series + 1)] {
            for _ in 0..10 {
                bench.scrape(&source);
                bench.run_for(15_000, |request| {
                    let all = decode_body(&request.body).series;
                    match fails && all.iter().any(|series| name(series) == "m0") {
                        true => status(500, ""),
                        false => status(receiver.take(request.form, &all).0, ""),
                    }
                });
            }
            assert!(sent.contains(&bench.sent_and_failed().0));
        }
        assert!(bench.is_done() && bench.sent_and_failed().1 == 0);
    }
}
