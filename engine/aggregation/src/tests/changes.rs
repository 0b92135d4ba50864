//! Checks that the open interval of a rule outlasts a process, whatever the next one is.

use super::*;

const RULE: &str = "match: x, by: [job], outputs: [sum_samples, total]";

/// A process with the samples 2 and 4 in its open interval.
fn with_open_interval(rule: &str, node: Option<&str>) -> Process {
    let mut process = Process::new(rule, 2, node);
    process.scrape(1, 5, &[("x", 1.0)]);
    process.run_until(10);
    process.scrape(1, 11, &[("x", 2.0)]);
    process.scrape(1, 13, &[("x", 4.0)]);
    process
}

fn with_rule(rule: &str) -> Vec<Arc<EndpointConfig>> {
    endpoints(&format!(
        "aggregation: {{rules: [{{interval: 10s, {rule}}}]}}"
    ))
}

fn restart_with(process: &mut Process, second: i64, rule: &str) {
    process.endpoints = with_rule(rule);
    process.restart(second, 2);
    process.run_until(second);
}

fn catch_up(process: &mut Process, second: i64, flushes: bool) {
    let settings = process.earlier().catch_up_settings(flushes);
    process.now_ms = ms(second);
    process.start(settings.into());
    process.run_until(second);
    assert!(process.aggregator.is_idle());
}

#[test]
fn a_start_without_a_rule_sends_its_open_interval_and_ends_its_results() {
    for is_killed in [false, true] {
        let mut process = with_open_interval(RULE, None);
        if !is_killed {
            process.stop(14);
        }
        process.endpoints = endpoints("");
        // The first of these starts ends before it has read the WAL.
        process.restart(15, 2);
        process.restart(16, 2);
        process.run_until(16);
        assert_eq!(process.series("samples job=j"), "10:1 16:6 16.001:end");
        assert_eq!(process.series("total job=j"), "10:0 16:3 16.001:end");
        assert!(process.files.0.is_empty());
    }
}

#[test]
fn a_changed_rule_continues_the_series_in_the_same_stripe() {
    for (more, expected) in [
        ("", "10:1 16:6 16.001:end 20:8 30:16"),
        (
            ", flush_on_shutdown: true",
            "10:1 20:6 20.001:0 20.002:end 20.004:8 30:16",
        ),
    ] {
        let mut process = with_open_interval(&format!("{RULE}{more}"), None);
        process.stop(14);
        for (second, value) in [(16, 8.0), (26, 16.0)] {
            restart_with(&mut process, second, &RULE.replace("x,", "[x, y],"));
            process.scrape(1, second + 1, &[("x", value)]);
            process.run_until(second + 4);
        }
        assert_eq!(process.series("samples job=j"), expected);
        let key = process.results[0].target.key;
        assert!(
            process
                .results
                .iter()
                .all(|scrape| scrape.target.key == key)
        );
    }
}

#[test]
fn a_node_ends_a_removed_rule_behind_what_its_last_run_wrote_ahead() {
    let mut process = with_open_interval("match: x, by: [job], outputs: [sum, total]", Some("a"));
    process.stop(14);
    restart_with(&mut process, 16, "match: y, outputs: [max]");
    let of = |output: &str| process.series(&format!("{output} job=j ringscrape_node=a"));
    assert_eq!(of("sum"), "10:1 19.998:4 19.999:end");
    assert_eq!(of("total"), "10:0 14:3 14.001:3 15.999:end");
}

#[test]
fn a_kill_before_another_number_of_shards_changes_no_result() {
    let mut process = with_open_interval(RULE, None);
    catch_up(&mut process, 16, false);
    process.restart(16, 3);
    process.scrape(1, 17, &[("x", 8.0)]);
    process.run_until(20);
    assert_eq!(process.series("samples job=j"), "10:1 20:14");
    assert_eq!(process.series("total job=j"), "10:0 20:7");
}

#[test]
fn of_records_that_are_written_again_after_the_checkpoint_only_the_unread_ones_count() {
    let mut process = Process::new("match: x, by: [job], outputs: [sum_samples]", 1, None);
    process.scrape(1, 5, &[("x", 1.0)]);
    process.scrape(1, 7, &[]);
    process.run_until(10);
    process.run_until(20);
    for entry in process.shard(1).batch(Position::default()).records {
        process.shard(1).wal.append(entry.scrape, ms(21));
    }
    process.scrape(2, 21, &[("x", 2.0)]);
    process.shard(1).copies_until = process.shard(1).wal.end();
    process.restart(22, 1);
    process.run_until(30);
    assert_eq!(process.series("samples job=j"), "10:1 20:end 30:2");
}

#[test]
fn a_log_that_is_sent_gives_its_open_interval_once_and_its_totals_go_on() {
    let mut process = with_open_interval(RULE, None);
    catch_up(&mut process, 22, true);
    catch_up(&mut process, 24, true);
    process.restart(26, 2);
    process.scrape(1, 27, &[("x", 8.0)]);
    process.run_until(30);
    assert_eq!(process.series("samples job=j"), "10:1 13:6 30:8");
    assert_eq!(process.series("total job=j"), "10:0 13:3 30:7");
}

#[test]
fn results_that_a_kill_has_lost_are_logged_before_the_next_interval_ends() {
    let mut process = with_open_interval(RULE, None);
    process.is_dying = true;
    process.run_until(20);
    process.restart(21, 2);
    process.run_until(21);
    assert_eq!(process.series("samples job=j"), "10:1 20:6");
}

#[test]
fn a_reload_without_dedup_interval_leaves_a_held_sample_to_the_next_owner() {
    let mut process = with_open_interval(&format!("{RULE}, dedup_interval: 10s"), Some("a"));
    let Shard { intake, wal, .. } = process.shard(1);
    let handover = ("b".into(), scrape(1, 13, &[("x", 4.0)]).into());
    intake.hand_over(handover, (ms(14), ms(18)), wal, ms(14));
    process.run_until(14);
    process.rules.apply(&with_rule(RULE), JOBS, ms(15));
    process.tell(AggregatorMessage::Settings(
        process.rules.settings().clone(),
    ));
    process.run_until(20);
    assert_eq!(
        process.series("samples job=j ringscrape_node=a"),
        "10:1 20:end"
    );
}

#[test]
fn of_two_endpoints_that_come_from_one_each_runs_its_rule() {
    let mut rules = Rules::default();
    let before = with_rule(RULE);
    rules.apply(&before, JOBS, ms(0));
    let successors = ["b", "c"].map(|name| {
        let mut own = EndpointConfig::clone(&before[0]);
        own.identity = name.to_owned();
        own.former_identities = vec!["a".to_owned()];
        Arc::new(own)
    });
    rules.apply(&successors, JOBS, ms(1));
    let continue_it = rules.settings().rules.iter().map(|rule| rule.serial == 1);
    assert_eq!(Vec::from_iter(continue_it), [true, false]);
}
