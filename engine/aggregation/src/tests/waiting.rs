//! Checks that a target's inputs follow it when all nodes have stopped.

use super::*;

/// `a` has scraped a target until all have stopped. `b` is back first, and scrapes it.
fn after_a_stop() -> [Process; 2] {
    let rule = "match: x, by: [job], outputs: [increase, sum]";
    let mut nodes = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
    nodes[0].scrape(1, 8, &[("x", 108.0)]);
    for own in &mut nodes {
        own.run_until(10);
        own.stop(11);
        own.takeovers.had_peers = true;
        own.takeovers.bootstrapped_ms = ms(22);
    }
    let b = &mut nodes[1];
    b.takeovers.absent_nodes = vec![("a".to_owned(), ms(11))];
    b.restart(22, 1);
    for second in [23, 28, 33] {
        b.scrape(1, second, &[("x", 100.0 + second as f64)]);
        b.run_until(second);
        b.ask([]);
    }
    assert_eq!(b.series(""), "");
    nodes
}

#[test]
fn results_wait_for_the_node_that_has_the_inputs() {
    let [mut a, mut b] = after_a_stop();
    a.restart(34, 1);
    a.run_until(34);
    b.takeovers.absent_nodes.clear();
    b.tell(AggregatorMessage::Takeovers(b.takeovers.clone()));
    // The first response is lost.
    a.aggregator
        .respond(&b.aggregator.inquiry().unwrap(), &|_| true, ms(34));
    b.ask([&mut a]);
    a.run_until(40);
    b.run_until(40);
    assert_eq!(
        a.series("sum job=j ringscrape_node=a"),
        "10:108 19.998:108 20:108 30:end"
    );
    assert_eq!(b.series("sum job=j ringscrape_node=b"), "30:128 40:133");
    assert_eq!(b.series("increase job=j ringscrape_node=b"), "30:20 40:5");
}

#[test]
fn a_counter_that_appears_while_all_restart_is_new_unless_its_own_settings_have_changed() {
    for (settings, expected) in [(0, "30:7"), (2, "30:0")] {
        let rule = "match: x, by: [job], outputs: [increase]";
        let [mut a, mut b] = ["a", "b"].map(|name| Process::new(rule, 1, Some(name)));
        a.scrape(1, 8, &[("x", 100.0)]);
        for (own, hash) in [(&mut a, 2), (&mut b, 3)] {
            own.run_until(10);
            own.stop(11);
            own.takeovers.had_peers = true;
            own.takeovers.bootstrapped_ms = ms(22);
            own.jobs.all = hash;
            own.jobs.clustered = hash;
            own.job.settings = settings;
            own.restart(22, 1);
            own.run_until(22);
        }
        b.scrape(1, 23, &[("x", 100.0), ("x code=500", 7.0)]);
        b.run_until(23);
        b.ask([&mut a]);
        b.run_until(30);
        assert_eq!(b.series("ringscrape_node=b"), expected);
    }
}

#[test]
fn results_go_on_without_a_node_that_stays_away() {
    let [_, mut b] = after_a_stop();
    b.run_until(53);
    assert_eq!(
        b.series("increase job=j ringscrape_node=b"),
        "30:5 40:5 50:end"
    );
    assert_eq!(b.series("sum job=j ringscrape_node=a"), "29.999:end");
}

#[test]
fn a_kept_target_that_is_handed_back_has_counted_on_its_other_owner_meanwhile() {
    let [mut a, mut b] = after_a_stop();
    b.scrape(1, 53, &[("x", 153.0)]);
    b.run_until(53);
    let Shard { intake, wal, .. } = b.shard(1);
    let handover = ("a".into(), scrape(1, 53, &[("x", 0.0)]).into());
    intake.hand_over(handover, (ms(54), ms(58)), wal, ms(54));
    b.run_until(54);
    let (_, handover) = b.shard(1).intake.take_handovers(ms(54)).next().unwrap();
    a.restart(34, 1);
    a.run_until(54);
    let Shard { intake, wal, .. } = a.shard(1);
    intake.receive_handover(&handover, true, wal, ms(54));
    a.scrape(1, 58, &[("x", 158.0)]);
    a.run_until(60);
    assert_eq!(
        a.series("sum job=j ringscrape_node=a"),
        "10:108 19.998:108 20:108 30:end 60:158"
    );
}

#[test]
fn damaged_requests_and_answers_stop_no_results() {
    for (at, bits) in (0..160).flat_map(|at| [(at, 0x01), (at, 0xc0)]) {
        let damaged = |mut bytes: Vec<u8>| {
            bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= bits);
            bytes
        };
        let [mut a, mut b] = after_a_stop();
        a.restart(34, 1);
        let inquiry = b.aggregator.inquiry().unwrap();
        let response = damaged(a.aggregator.respond(&inquiry, &|_| true, ms(34)));
        a.aggregator
            .respond(&damaged(inquiry.clone()), &|_| true, ms(34));
        b.aggregator
            .receive_responses(&inquiry, &[response], &[], ms(34));
        b.scrape(2, 35, &[("x", 1.0)]);
        b.run_until(35);
        b.run_until(70);
        assert!(
            b.series("sum job=j ringscrape_node=b").contains("70:"),
            "{at}"
        );
    }
}

/// A node of a cluster that has been running for long.
fn settled() -> Process {
    let mut own = Process::new("match: x, by: [job], outputs: [increase]", 1, Some("a"));
    own.takeovers.had_peers = true;
    own.takeovers.bootstrapped_ms = ms(-900);
    own.tell(AggregatorMessage::Takeovers(own.takeovers.clone()));
    own.run_until(20);
    own
}

fn asked_keys(own: &Process) -> Vec<u64> {
    Vec::from_iter(inquired_keys(&own.aggregator.inquiry().unwrap_or_default()))
}

#[test]
fn a_node_that_does_not_answer_is_asked_again_for_a_while() {
    let mut own = settled();
    own.scrape(1, 21, &[("x", 1.0)]);
    for second in 21..51 {
        own.run_until(second);
        let inquiry = own.aggregator.inquiry().expect("it still waits");
        own.aggregator
            .receive_responses(&inquiry, &[], &["b".to_owned()], ms(second));
    }
    own.run_until(51);
    assert!(!own.aggregator.has_inquiry());
}

#[test]
fn an_older_release_may_have_had_the_series_that_show_later() {
    for (responses, results) in [(vec![], "30:101"), (vec![vec![]], "30:1")] {
        let mut own = settled();
        own.scrape(1, 21, &[("x", 1.0)]);
        own.run_until(21);
        let inquiry = own.aggregator.inquiry().unwrap();
        own.aggregator
            .receive_responses(&inquiry, &responses, &[], ms(21));
        own.scrape(1, 26, &[("x", 2.0), ("x a=b", 100.0)]);
        own.run_until(30);
        assert_eq!(own.series("node=a"), results);
    }
}

#[test]
fn a_target_is_new_if_the_only_silent_node_has_said_that_it_stops() {
    for (silent, results) in [("stopped", "30:101"), ("other", "30:1")] {
        let mut own = settled();
        own.takeovers.stopped = vec!["stopped".to_owned()];
        own.tell(AggregatorMessage::Takeovers(own.takeovers.clone()));
        own.scrape(1, 21, &[("x", 1.0)]);
        own.scrape(1, 26, &[("x", 2.0), ("x a=b", 100.0)]);
        own.run_until(26);
        let inquiry = own.aggregator.inquiry().unwrap();
        let response = settled().aggregator.respond(&inquiry, &|_| true, ms(26));
        own.aggregator
            .receive_responses(&inquiry, &[response], &[silent.to_owned()], ms(26));
        own.stop(30);
        assert!(own.series("node=a").starts_with(&format!("{results} ")));
    }
}

#[test]
fn a_target_that_no_peer_finds_waits_only_while_their_clustered_jobs_differ() {
    for (clustered, waits) in [(JOBS.clustered, false), (2, true)] {
        let mut own = settled();
        let mut peer = settled();
        peer.rules
            .apply(&peer.endpoints, JobHashes { all: 2, clustered }, ms(20));
        peer.tell(AggregatorMessage::Settings(peer.rules.settings().clone()));
        own.scrape(1, 21, &[("x", 1.0)]);
        own.run_until(21);
        let inquiry = own.aggregator.inquiry().unwrap();
        for at_ms in [ms(21), ms(25)] {
            let response = peer.aggregator.respond(&inquiry, &|_| false, at_ms);
            own.aggregator
                .receive_responses(&inquiry, &[response], &[], at_ms);
        }
        assert_eq!(own.aggregator.has_inquiry(), waits);
    }
}

#[test]
fn new_settings_that_reveal_its_first_inputs_do_not_make_a_target_new_or_moved() {
    let mut own = Process::new("match: x, by: [job], outputs: [total]", 1, Some("a"));
    own.scrape(1, 1, &[("y", 1.0)]);
    own.run_until(400);
    own.job.settings = 2;
    own.scrape(1, 401, &[("x", 1000.0)]);
    own.scrape(1, 406, &[("x", 1001.0), ("x code=500", 7.0)]);
    own.run_until(410);
    assert!(own.series("").ends_with("410:8"), "{}", own.series(""));
}

#[test]
fn targets_without_inputs_make_room_first() {
    let mut own = settled();
    for key in 1..=40 {
        own.scrape(key, 21, &[(if key <= 30 { "x" } else { "y" }, 1.0)]);
    }
    own.run_until(21);
    assert_eq!(asked_keys(&own), Vec::from_iter(1..=30));
}

#[test]
fn an_added_rule_makes_no_other_ask_for_its_targets() {
    let mut own = settled();
    own.discover(1);
    own.scrape(1, 21, &[("y", 1.0)]);
    let rule = |name| format!("{{interval: 10s, match: {name}, by: [job], outputs: [increase]}}");
    let keys = format!("aggregation: {{rules: [{}, {}]}}", rule("x"), rule("z"));
    own.rules.apply(&endpoints(&keys), JOBS, ms(22));
    let settings = own.rules.settings().clone();
    own.shards[0].intake.configure(&settings);
    own.tell(AggregatorMessage::Settings(settings));
    own.scrape(1, 26, &[("y", 1.0)]);
    own.scrape(2, 26, &[("y", 1.0)]);
    own.run_until(26);
    assert_eq!(asked_keys(&own), [2]);
}

/// Both nodes are back at second 22, after `a` has scraped a target.
fn both_back(is_local: bool) -> [Process; 2] {
    ["a", "b"].map(|name| {
        let mut own = Process::new("match: x, by: [job], outputs: [sum]", 1, Some(name));
        if name == "a" {
            own.job.is_local = is_local;
            own.scrape(1, 8, &[("x", 8.0)]);
        }
        own.run_until(10);
        own.stop(11);
        own.takeovers.had_peers = true;
        own.takeovers.bootstrapped_ms = ms(22);
        own.restart(22, 1);
        own.run_until(22);
        own
    })
}

#[test]
fn a_first_scrape_across_the_end_of_an_interval_leaves_that_to_the_previous_owner() {
    let [mut a, mut b] = both_back(false);
    b.running = vec![(1, ms(29))];
    b.run_until(31);
    b.running.clear();
    b.scrape(1, 29, &[("x", 29.0)]);
    b.run_until(32);
    b.ask([&mut a]);
    a.run_until(40);
    b.run_until(40);
    assert_eq!(a.series("node=a"), "10:8 19.998:8 20:8 30:8 40:end");
    assert_eq!(b.series("node=b"), "40:29");
}

#[test]
fn a_local_target_is_neither_asked_about_nor_given_up() {
    let [mut a, mut b] = both_back(true);
    b.scrape(1, 23, &[("x", 23.0)]);
    b.run_until(23);
    b.ask([&mut a]);
    a.run_until(30);
    assert!(!a.aggregator.has_inquiry());
    assert_eq!(a.series("node=a"), "10:8 19.998:8 20:8 30:8");
}
