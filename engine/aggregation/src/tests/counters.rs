//! Checks that counters neither jump nor lose an increase.

use super::*;
use ahash::AHashMap;

const TOTAL: &str = "match: x, by: [job], outputs: [total]";

#[test]
fn a_counter_goes_on_after_a_failed_scrape_a_gap_and_a_change_of_its_block() {
    let mut process = Process::new(TOTAL, 1, None);
    process.scrape(1, 5, &[("x", 100.0)]);
    process.scrape(1, 15, &[("x", 101.0)]);
    process.scrape(1, 25, &[]);
    process.scrape(1, 35, &[("y", 0.0), ("x", 103.0)]);
    process.scrape(1, 45, &[("y", 0.0)]);
    // A rule has read `job`, so the block spells it out.
    process.scrape(1, 55, &[("x job=j", 106.0)]);
    process.scrape(1, 65, &[("x", 2.0), ("x new=1", 10.0)]);
    process.run_until(70);
    assert_eq!(
        process.series(""),
        "10:0 20:1 30:end 40:3 50:end 60:6 70:18"
    );
}

#[test]
fn first_values_count_except_after_a_start_or_a_change_of_jobs() {
    let mut process = Process::new(TOTAL, 1, None);
    process.scrape(1, 5, &[("x", 1000.0)]);
    process.scrape(2, 5, &[]);
    process.scrape(2, 15, &[("x", 1000.0)]);
    process.scrape(3, 15, &[("x", 1.0)]);
    process.run_until(22);
    process.conditions.jobs_hash = 2;
    process.collectors[0].observe(process.conditions, ms(22));
    process.scrape(4, 25, &[("x", 1000.0)]);
    process.scrape(5, 35, &[("x", 2.0)]);
    process.run_until(40);
    assert_eq!(process.series(""), "10:0 20:1 30:1 40:3");
}

#[test]
fn targets_that_are_found_long_after_the_start_are_not_new() {
    for node in [None, Some("a")] {
        let mut process = Process::new(TOTAL, 1, node);
        process.run_until(40);
        process.scrape(1, 41, &[("x", 1000.0)]);
        process.scrape(2, 45, &[("x", 1000.0)]);
        process.scrape(3, 55, &[("x", 1.0)]);
        process.run_until(60);
        assert_eq!(process.series(""), "50:0 60:1");
    }
}

/// Logs three targets, of which one comes late, fails and is reset.
fn scrape_all(process: &mut Process, second: i64) {
    let value = (second * second) as f64;
    process.scrape(1, second, &[("x", value), ("x a=1", 2.0 * value)]);
    process.scrape(2, second - 3, &[("x", value + 0.5)]);
    match second {
        ..30 => {}
        44 | 48 => process.scrape(3, second, &[]),
        _ => process.scrape(3, second, &[("x", (second % 70) as f64)]),
    }
}

#[test]
fn a_kill_at_any_time_and_a_backlog_give_the_same_results() {
    let rule = "match: x, by: [job], outputs: [total, sum, rate_sum, count_series, avg]";
    let run = |kill: Option<(i64, bool)>, is_live: bool| {
        let mut process = Process::new(rule, 2, None);
        for second in (4..100).step_by(4) {
            scrape_all(&mut process, second);
            process.is_dying = kill == Some((second, true));
            if is_live {
                process.run_until(second);
            }
            if kill.is_some_and(|(at, _)| at == second) {
                process.restart(second, 2);
            }
        }
        process.run_until(100);
        process.series("")
    };
    let expected = run(None, true);
    assert_eq!(expected.split(' ').count(), 51, "{expected}");
    assert_eq!(run(None, false), expected);
    for second in (20..100).step_by(4) {
        for is_dying in [false, true] {
            assert_eq!(run(Some((second, is_dying)), true), expected, "{second}");
        }
    }
}

#[test]
fn records_that_are_rewritten_before_a_restart_count_once() {
    let mut process = Process::new(
        "match: x, by: [job], outputs: [total, count_samples]",
        1,
        None,
    );
    process.note(1, 5, &Note::HandedOver(LastValues::default()));
    for second in [5, 12, 18] {
        process.scrape(1, second, &[("x", 100.0 + second as f64)]);
    }
    process.run_until(20);
    process.logs[0].extend_from_within(..);
    process.restart(21, 1);
    process.scrape(1, 25, &[("x", 125.0)]);
    process.run_until(30);
    assert_eq!(process.series("total job=j"), "10:0 20:13 30:20");
    assert_eq!(process.series("samples job=j"), "10:1 20:2 30:1");
}

#[test]
fn scrapes_count_after_the_clock_was_set_back() {
    let mut process = Process::new(TOTAL, 1, None);
    for (second, value) in [(5, 100.0), (18, 101.0), (12, 103.0), (16, 106.0)] {
        process.scrape(1, second, &[("x", value)]);
        process.run_until(second);
    }
    process.run_until(20);
    assert_eq!(process.series(""), "10:0 20:6");
}

#[test]
fn a_total_goes_on_after_a_long_stop_with_other_shards() {
    let mut process = Process::new(TOTAL, 2, None);
    for (second, value) in [(5, 100.0), (15, 101.0), (25, 105.0), (86_405, 110.0)] {
        if second > 100 {
            process.restart(second, 3);
            // These results are in the old logs.
            process.merger.forget_unlogged();
        }
        (1..=4).for_each(|target| process.scrape(target, second, &[("x", value)]));
        process.run_until(second);
    }
    process.run_until(86_410);
    assert_eq!(process.series(""), "10:0 20:4 30:4 86410:40");
}

#[test]
fn a_move_counts_each_increase_and_each_gauge_once() {
    let rule = "match: x, by: [job], outputs: [total, sum, rate_sum]";
    let [mut a, mut b] = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
    for second in [5, 15, 22] {
        a.scrape(1, second, &[("x", 100.0 + second as f64)]);
    }
    // The last scrape waits for the close of the interval before it.
    a.run_until(19);
    let mut last = AHashMap::from_iter([(1, LastValues::default())]);
    a.collectors[0].add_last_values(&mut last);
    let mut handover = scrape(1, 22, &[("x", 0.0)]);
    last[&1].attach(&mut handover);
    let bytes = ringscrape_wal::handover::encode(&[Arc::new(handover)]);
    let handover = &ringscrape_wal::handover::decode(&bytes).unwrap()[0];
    a.note(1, 23, &Note::Left { at_ms: ms(32) });
    while !a.close(ms(24), Some(Ending::at_stop(ms(24), Some(ms(32))))) {}
    b.note(1, 32, &Note::HandedOver(LastValues::of(handover)));
    b.scrape(1, 32, &[("x", 132.0)]);
    // These come from a node that has crashed, and from one that hands over no values.
    b.note(2, 33, &Note::Moved);
    b.note(3, 33, &Note::HandedOver(LastValues::default()));
    b.note(4, 33, &Note::Replica);
    (2..=4).for_each(|target| b.scrape(target, 33, &[("x", 1000.0)]));
    b.run_until(40);
    let of = |process: &Process, output: &str, node: &str| {
        process.series(&format!("job_{output} job=j node={node}"))
    };
    assert_eq!(of(&a, "total", "a"), "10:0 20:10 30:17 39.999:end");
    assert_eq!(of(&b, "total", "b"), "30.001:0 40:10");
    assert_eq!(of(&a, "sum", "a"), "10:105 20:115 30:122 39.999:end");
    assert_eq!(of(&b, "sum", "b"), "40:2132");
    assert_eq!(of(&b, "rate_sum", "b"), "40:1");
}

#[test]
fn a_damaged_checkpoint_is_refused() {
    let mut process = Process::new(TOTAL, 2, None);
    process.scrape(1, 5, &[("x", 1.0)]);
    process.run_until(10);
    let good = process.checkpoint;
    for at in 0..good.len() {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        assert!(Checkpoint::read(&bytes).is_err() && Checkpoint::read(&good[..at]).is_err());
    }
}
