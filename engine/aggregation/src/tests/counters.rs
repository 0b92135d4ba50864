//! Checks that counters neither jump nor lose an increase.

use super::*;
use crate::collector::{self, Collector};

const TOTAL: &str = "match: x, by: [job], outputs: [total]";

#[test]
fn a_counter_goes_on_after_a_failed_scrape_a_gap_and_a_change_of_its_block() {
    let mut process = Process::new(TOTAL, 1, None);
    process.scrape(1, 5, &[("x", 100.0)]);
    process.scrape(1, 15, &[("x", 101.0)]);
    process.scrape(1, 25, &[]);
    process.scrape(1, 35, &[("y", 0.0), ("x", 103.0)]);
    process.scrape(1, 45, &[("y", 0.0)]);
    // A rule has read `job`, so that label is stored in the block.
    process.scrape(1, 55, &[("x job=j", 106.0)]);
    process.scrape(1, 65, &[("x", 2.0), ("x new=1", 10.0)]);
    process.run_until(70);
    assert_eq!(
        process.series(""),
        "10:0 20:1 30:end 40:3 50:end 60:6 70:18"
    );
}

#[test]
fn in_a_cluster_a_total_that_goes_on_after_a_pause_repeats_its_last_value_first() {
    let mut process = Process::new(TOTAL, 1, Some("a"));
    process.scrape(1, 5, &[("x", 100.0)]);
    process.scrape(1, 15, &[("x", 101.0)]);
    process.scrape(1, 25, &[]);
    process.run_until(200);
    process.scrape(1, 205, &[("x", 103.0)]);
    process.scrape(1, 215, &[("x", 104.0)]);
    process.run_until(220);
    assert_eq!(process.series(""), "10:0 20:1 30:end 200.001:1 210:3 220:4");
}

#[test]
fn first_values_count_except_after_a_start_or_settings_that_rename_series() {
    let mut process = Process::new(TOTAL, 1, None);
    process.scrape(1, 5, &[("x", 1000.0)]);
    process.scrape(2, 5, &[]);
    process.scrape(2, 15, &[("x", 1000.0)]);
    process.discover(3);
    process.scrape(3, 15, &[("x", 1.0)]);
    process.run_until(22);
    process.job.settings = 2;
    process.scrape(1, 25, &[("x relabelled=1", 1000.0)]);
    process.scrape(4, 25, &[("x", 1000.0)]);
    process.discover(5);
    process.scrape(5, 35, &[("x", 2.0)]);
    process.run_until(40);
    assert_eq!(process.series(""), "10:0 20:1 30:1 40:3");
}

#[test]
fn a_counter_that_appears_during_a_restart_is_new_unless_its_own_settings_have_changed() {
    for (has_inputs, is_killed) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut process = Process::new(TOTAL, 1, None);
        let old = (if has_inputs { "x" } else { "y" }, 1000.0);
        (1..=3).for_each(|target| process.scrape(target, 5, &[old]));
        process.run_until(10);
        // The third target's settings change while it is down.
        process.job.settings = 2;
        process.scrape(3, 11, &[]);
        if !is_killed {
            process.stop(12);
        }
        process.jobs = JobHashes {
            all: 2,
            clustered: 2,
        };
        process.restart(13, 1);
        (2..=4).for_each(|target| process.scrape(target, 15, &[("x renamed=1", 1000.0)]));
        process.job.settings = 0;
        process.scrape(1, 15, &[old, ("x code=500", 7.0)]);
        process.run_until(20);
        let series = process.series("");
        assert!(
            series.ends_with("20:7"),
            "{has_inputs} {is_killed}: {series}"
        );
    }
}

#[test]
fn settings_under_which_no_scrape_has_succeeded_change_nothing() {
    let mut process = Process::new(TOTAL, 1, None);
    process.scrape(1, 5, &[("x", 1000.0)]);
    process.job.settings = 2;
    process.scrape(1, 10, &[]);
    process.job.settings = 0;
    process.scrape(1, 15, &[("x", 1000.0), ("x code=500", 7.0)]);
    process.run_until(20);
    assert_eq!(process.series(""), "10:0 20:7");
}

#[test]
fn a_target_that_returns_after_its_inputs_are_forgotten_has_no_new_ones() {
    let mut process = Process::new("match: x, by: [job], outputs: [increase]", 1, None);
    process.job.interval_ms = 120_000;
    process.scrape(1, 1, &[("y", 1.0)]);
    process.scrape(1, 5, &[("x", 1000.0)]);
    let Shard { intake, wal, .. } = process.shard(1);
    intake.forget(1, wal, ms(6));
    (1..100).for_each(|interval| process.run_until(10 * interval));
    process.scrape(1, 995, &[("x", 1000.0)]);
    process.run_until(1000);
    let series = process.series("");
    assert!(series.ends_with(" 1000:0"), "{series}");
}

#[test]
fn targets_without_inputs_are_forgotten() {
    let mut process = Process::new(TOTAL, 1, None);
    process.run_until(10);
    let empty_bytes = process.checkpoint().len();
    (1..=100).for_each(|target| process.scrape(target, 15, &[("y", 1.0)]));
    process.run_until(100);
    assert!(process.checkpoint().len() > empty_bytes + 100);
    (11..120).for_each(|interval| process.run_until(10 * interval));
    assert!(process.checkpoint().len() < empty_bytes + 100);
}

#[test]
fn targets_that_are_found_long_after_the_start_are_not_new() {
    for node in [None, Some("a")] {
        let mut process = Process::new(TOTAL, 1, node);
        process.run_until(40);
        process.scrape(1, 41, &[("x", 1000.0)]);
        process.scrape(2, 45, &[("x", 1000.0)]);
        process.discover(3);
        process.scrape(3, 55, &[("x", 1.0)]);
        process.run_until(60);
        assert_eq!(process.series(""), "50:0 60:1");
    }
}

#[test]
fn a_series_that_another_target_brings_is_the_same_input() {
    let rule = "match: x, by: [job], outputs: [total, sum]";
    let mut process = Process::new(rule, 2, None);
    let pushed = "x instance=far job=batch";
    process.scrape(1, 5, &[(pushed, 1_000_000.0)]);
    process.scrape(1, 15, &[(pushed, 1_000_002.0)]);
    process.run_until(20);
    process.discover(2);
    process.scrape(2, 25, &[(pushed, 1_000_006.0)]);
    process.run_until(30);
    assert_eq!(process.series("total job=batch"), "10:0 20:2 30:6");
    let sums = process.series("sum job=batch");
    assert_eq!(sums, "10:1000000 20:1000002 30:1000006");
}

/// Appends scrapes of three targets, of which one comes late, fails and is reset.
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
    for second in [5, 12, 18] {
        process.scrape(1, second, &[("x", 100.0 + second as f64)]);
    }
    process.run_until(20);
    let shard = process.shard(1);
    for entry in shard.batch(Position::default()).records {
        shard.wal.append(entry.scrape, ms(20));
    }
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
        }
        (1..=4).for_each(|target| process.scrape(target, second, &[("x", value)]));
        process.run_until(second);
    }
    process.run_until(86_410);
    let totals = process.series("");
    assert!(totals.starts_with("10:0 20:4 30:20 "), "{totals}");
    assert!(totals.ends_with(" 86410:40"), "{totals}");
    // Queries saw the last raw samples for five minutes.
    assert!(totals.split(' ').count() < 40, "{totals}");
}

/// Hands the target of the `last` scrape over to `b` at `second`, and returns what is sent to it.
fn hand_over(from: &mut Process, last: Scrape, second: i64, next_slot: i64) -> Arc<Scrape> {
    let (key, now_ms) = (last.target.key, ms(second));
    let Shard { intake, wal, .. } = from.shard(key);
    let handover = ("b".into(), last.into());
    intake.hand_over(handover, (now_ms, ms(next_slot)), wal, now_ms);
    from.run_until(second);
    let mut due = from.shard(key).intake.take_handovers(now_ms);
    due.next().unwrap().1
}

#[test]
fn a_move_counts_each_increase_and_each_gauge_once() {
    let rule = "match: x, by: [job], outputs: [total, sum, rate_sum]";
    let [mut a, mut b] = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
    for second in [5, 15, 22] {
        a.scrape(1, second, &[("x", 100.0 + second as f64)]);
    }
    a.run_until(23);
    let handover = hand_over(&mut a, scrape(1, 22, &[("x", 0.0)]), 23, 32);
    let bytes = ringscrape_wal::handover::encode(&[handover]);
    let handover = &ringscrape_wal::handover::decode(&bytes).unwrap()[0];
    b.run_until(23);
    let Shard { intake, wal, .. } = b.shard(1);
    intake.receive_handover(handover, true, wal, ms(23));
    b.scrape(1, 32, &[("x", 132.0)]);
    // This one comes without a handover, and the next is a second replica.
    b.scrape(2, 33, &[("x", 1000.0)]);
    b.job.is_replica = true;
    b.scrape(3, 33, &[("x", 1000.0)]);
    a.run_until(40);
    b.run_until(40);
    let of = |process: &Process, output: &str, node: &str| {
        process.series(&format!("job_{output} job=j ringscrape_node={node}"))
    };
    assert_eq!(of(&a, "total", "a"), "10:0 20:10 30:17 40:end");
    assert_eq!(of(&b, "total", "b"), "30:0 40:10");
    assert_eq!(of(&a, "sum", "a"), "10:105 20:115 30:end");
    assert_eq!(of(&b, "sum", "b"), "30:122 40:1132");
    assert_eq!(of(&a, "rate_sum", "a"), "20:1 30:end");
    assert_eq!(of(&b, "rate_sum", "b"), "30:1 40:1");
}

#[test]
fn a_first_counter_is_new_after_a_move_and_failed_scrapes_which_delay_no_result() {
    let rule = "match: x, by: [job], outputs: [increase]";
    let [mut a, mut b] = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
    a.discover(1);
    for second in [5, 15, 22] {
        a.scrape(1, second, &[("y", 1.0)]);
    }
    a.run_until(23);
    let handover = hand_over(&mut a, scrape(1, 22, &[("y", 0.0)]), 23, 32);
    b.run_until(23);
    let Shard { intake, wal, .. } = b.shard(1);
    intake.receive_handover(&handover, true, wal, ms(23));
    b.scrape(1, 32, &[]);
    b.discover(2);
    b.scrape(2, 35, &[("x", 1.0)]);
    b.run_until(40);

    b.running = vec![(1, ms(42))];
    b.scrape(2, 45, &[("x", 2.0)]);
    b.run_until(50);
    assert_eq!(b.series(""), "40:1 50:1");
    b.running.clear();
    b.scrape(1, 42, &[]);
    b.scrape(1, 52, &[("x code=500", 7.0)]);
    b.run_until(60);
    assert_eq!(b.series(""), "40:1 50:1 60:7");
}

#[test]
fn a_counter_is_new_after_the_move_of_a_target_that_was_not_up_yet() {
    let rule = "match: x, by: [job], outputs: [increase]";
    let [mut a, mut b] = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
    a.discover(1);
    a.scrape(1, 18, &[]);
    a.run_until(21);
    let handover = hand_over(&mut a, scrape(1, 18, &[]), 21, 23);
    b.run_until(21);
    let Shard { intake, wal, .. } = b.shard(1);
    intake.receive_handover(&handover, true, wal, ms(21));
    b.scrape(1, 23, &[("y", 1.0)]);
    b.scrape(1, 28, &[("y", 1.0), ("x", 7.0)]);
    b.run_until(30);
    assert_eq!(b.series(""), "30:7");
}

#[test]
fn a_handover_that_is_passed_on_counts_once_in_each_interval() {
    let rule = "match: x, by: [job], dedup_interval: 10s, outputs: [sum, increase]";
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| Process::new(rule, 1, Some(name)));
    a.scrape(1, 8, &[("x", 108.0)]);
    a.scrape(1, 13, &[("x", 113.0)]);
    a.run_until(13);
    let handover = hand_over(&mut a, scrape(1, 13, &[("x", 0.0)]), 14, 18);
    let Shard { intake, wal, .. } = b.shard(1);
    intake.receive_handover(&handover, false, wal, ms(14));
    intake.note_forwarded(1, wal, ms(21));
    // It has not yet closed the interval that has just ended.
    let Shard { intake, wal, .. } = c.shard(1);
    intake.receive_handover(&forwarded_handover(&handover, ms(21)), true, wal, ms(21));
    c.scrape(1, 23, &[("x", 123.0)]);
    b.run_until(30);
    c.run_until(30);
    assert_eq!(b.series("sum job=j ringscrape_node=b"), "20:113 30:end");
    assert_eq!(c.series("sum job=j ringscrape_node=c"), "30:123");
    assert_eq!(b.series("increase job=j ringscrape_node=b"), "20:5 30:end");
    assert_eq!(c.series("increase job=j ringscrape_node=c"), "30:10");
}

#[test]
fn a_withdrawn_target_counts_here_if_no_other_node_gets_its_handover() {
    let increases = |withdrawn_s, is_passed_on: bool| {
        let rule = "match: x, by: [job], dedup_interval: 10s, outputs: [increase]";
        let [mut a, mut b] = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
        a.scrape(1, 8, &[("x", 108.0)]);
        a.scrape(1, 13, &[("x", 113.0)]);
        a.run_until(13);
        let handover = hand_over(&mut a, scrape(1, 13, &[("x", 0.0)]), 14, 18);
        let Shard { intake, wal, .. } = b.shard(1);
        intake.receive_handover(&handover, true, wal, ms(14));
        intake.withdraw((1, 5_000), wal, ms(withdrawn_s));
        intake.forget(1, wal, ms(withdrawn_s));
        if is_passed_on {
            intake.note_forwarded(1, wal, ms(19));
        }
        b.run_until(20);
        b.series("increase job=j ringscrape_node=b")
    };
    assert_eq!(increases(18, false), "20:5");
    // Before the next slot, the previous owner hands the target to another node.
    assert_eq!(increases(17, false), "");
    assert_eq!(increases(18, true), "");
}

#[test]
fn a_repeat_does_not_bring_back_the_value_from_before_another_owner() {
    let mut process = Process::new("match: x, by: [job], outputs: [increase]", 1, Some("a"));
    process.append(stamped(scrape(1, 5, &[("x", 100.0)]), &[Some(4)]));
    process.run_until(6);
    let Shard { intake, wal, .. } = process.shard(1);
    let handover = ("b".into(), scrape(1, 5, &[("x", 0.0)]).into());
    intake.hand_over(handover, (ms(7), ms(10)), wal, ms(6));
    process.run_until(20);
    // The first scrape after the target's return was waiting in memory at a crash.
    process.append(stamped(scrape(1, 25, &[("x", 500.0)]), &[None]));
    process.run_until(26);
    process.append(stamped(scrape(1, 30, &[("x", 510.0)]), &[Some(29)]));
    process.run_until(30);
    assert!(
        process.series("").ends_with(" 30:10"),
        "{}",
        process.series("")
    );
}

#[test]
fn a_damaged_checkpoint_is_refused() {
    let mut process = Process::new(TOTAL, 2, None);
    process.scrape(1, 5, &[("x", 1.0)]);
    process.run_until(10);
    let good = process.checkpoint();
    let rule = &process.rules.settings().rules[0];
    let is_read = |bytes: &[u8]| {
        let mut new = Collector::new(
            rule.naming.rule.clone(),
            None,
            collector::ProcessState::default(),
        );
        checkpoint::read(bytes, &mut new).is_ok()
    };
    assert!(is_read(good));
    for at in 0..good.len() {
        let mut bytes = good.to_vec();
        bytes[at] ^= 0x10;
        assert!(!is_read(&bytes) && !is_read(&good[..at]));
    }
}
