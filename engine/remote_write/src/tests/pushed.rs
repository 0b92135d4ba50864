//! Checks that pushed samples which are old or out of order take no others along.

use super::bench::{Bench, name, source, status};
use super::decode::TimeSeries;
use super::model::endpoint;
use crate::SendResult;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::SideTimestamp;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Logs a push with one series for each of these ages.
fn push(bench: &mut Bench, target: u64, ages_ms: &[i64]) {
    let now_ms = bench.now_ms as i64;
    let mut record = source(target, ages_ms.len()).scrape(now_ms, || 1.5);
    let side = |(index, age_ms)| SideTimestamp {
        index,
        timestamp_ms: now_ms - age_ms,
    };
    record.route = Route::new([Route::PUSHED, "test"]);
    record.sides.get_or_insert_default().timestamps = (0..).zip(ages_ms).map(side).collect();
    bench.log.append(record);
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
    bench.answer(&request, &SendResult::TimedOut);
    bench.run(|all| match all.iter().all(|one| one.labels[1].1 == "t0") {
        true => status(204, ""),
        false => status(400, "out of order sample"),
    });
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
        if all.iter().any(|one| name(one) == "m2") {
            return status(400, "label value too long");
        }
        for one in all {
            let times = one.samples.iter().map(|sample| sample.1);
            stored
                .borrow_mut()
                .entry(name(one).into())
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
