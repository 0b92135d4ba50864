//! Tests what becomes of a WAL after a peer has adopted it.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use ringscrape_tests::engine::sum_of_metric;
use ringscrape_tests::files::write_file;
use ringscrape_tests::{node, wait};
use serde_json::{Value, json};

use super::bed::{Bed, LIMIT, NAMES, TARGETS};

fn wait_wals_deleted(bed: &Bed) {
    let logs = || std::fs::read_dir(bed.file("a", "data/adopted")).expect("the folder is there");
    wait::until_true("the logs are deleted", LIMIT, || logs().count() == 0);
}

/// Half of the targets have samples in a's WAL, then in b's, then in a's again.
#[test]
fn a_start_without_a_cluster_sends_adopted_wals_in_order_with_its_own() {
    let Some(mut bed) = Bed::new() else { return };
    bed.cut(&NAMES);
    bed.start(0);
    bed.wait_rounds(1);
    bed.start(1);
    node::wait_shared(&bed.nodes[..2], TARGETS);
    bed.wait_rounds(2);
    bed.nodes[1].stop();
    bed.wait_rounds(1);
    // A stop of the only node cancels the scrapes that are running, so only those are left out.
    let before = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[0].stop();
    let after = bed.scrapes();
    bed.nodes[0].start_alone();
    bed.wait_rounds(2);
    bed.cut(&[]);
    bed.wait_arrived(0..before);
    bed.wait_arrived(after..bed.scrapes());
    wait_wals_deleted(&bed);
}

#[test]
fn a_backlog_without_an_endpoint_moves_with_its_wal_and_can_be_assigned_there() {
    let Some(mut bed) = Bed::new() else { return };
    let old: Value = serde_json::from_str(&bed.config(json!({}))).unwrap();
    let mut new = old.clone();
    new["scrape_configs"] = json!([]);
    new["remote_write"][0]["name"] = "other".into();
    new["remote_write"][0]["headers"] = json!({"X-Scope-OrgID": "other"});
    bed.cut(&NAMES);
    bed.start(2);
    // A backlog is at least 10 s old.
    bed.wait_rounds(7);
    let scraped = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[2].reload(&new.to_string());
    for index in [2, 1] {
        write_file(bed.file(NAMES[index - 1], "config.yml"), new.to_string());
        bed.start(index - 1);
        bed.nodes[index].stop();
    }
    let kept = |node: &node::Node| node.metric("ringscrape_wal_orphaned_samples", &["main"]);
    bed.wait_problem("unsent samples of a removed endpoint");
    assert!(kept(&bed.nodes[0]) >= 6.0 * scraped as f64);
    // The assignment outlasts the words that made it.
    let mut assigning = new.clone();
    assigning["remote_write"][0]["former_names"] = json!(["main"]);
    bed.nodes[0].reload(&assigning.to_string());
    wait::until_true("it is assigned", LIMIT, || kept(&bed.nodes[0]) == 0.0);
    bed.nodes[0].stop();
    write_file(bed.file("a", "config.yml"), new.to_string());
    bed.nodes[0].start_alone();
    bed.cut(&[]);
    bed.wait_arrived(0..scraped);
    wait_wals_deleted(&bed);
}

#[test]
fn an_adopted_wal_gives_way_when_the_nodes_own_reaches_the_size_limit() {
    static SERIES: AtomicU64 = AtomicU64::new(1);
    let page = |number| {
        let line = |series| format!("x{{n=\"{series}\"}} 0.{number}{series}1\n");
        // The adopted WAL must be larger than what the other gains between two measurements.
        let count = if number < TARGETS as u64 {
            500
        } else {
            SERIES.load(SeqCst)
        };
        (0..count).map(line).collect()
    };
    let Some(mut bed) = Bed::exposing(page) else {
        return;
    };
    bed.set_flags(&["--storage.retention-bytes=1MB"]);
    bed.cut(&NAMES);
    bed.start(1);
    bed.wait_rounds(1);
    bed.start(0);
    bed.nodes[1].stop();
    assert_eq!(
        bed.nodes[0].metric("ringscrape_cluster_adopted_logs", &[]),
        1.0
    );
    SERIES.store(200, SeqCst);
    wait_wals_deleted(&bed);
    let lost = bed.nodes[0].metric("ringscrape_wal_lost_samples_total", &["retention_bytes"]);
    assert!(lost >= TARGETS as f64, "{lost}");
}

/// The peer has a rule more, a rule less, and lacks the second endpoint.
#[test]
fn a_peer_with_other_settings_sends_a_wal_by_the_rules_of_its_writer() {
    let page = |number| format!("x {number}\nsecret 1\nbulk 1\n");
    let Some(mut bed) = Bed::exposing(page) else {
        return;
    };
    let [mut old, mut new] = ["secret", "bulk"].map(|name| {
        let mut config: Value = serde_json::from_str(&bed.config(json!({}))).unwrap();
        let rule = json!({"source_labels": ["__name__"], "regex": name, "action": "drop"});
        config["remote_write"][0]["write_relabel_configs"] = json!([rule]);
        config
    });
    let mut second = old["remote_write"][0].clone();
    second["name"] = "second".into();
    old["remote_write"].as_array_mut().unwrap().push(second);
    new["scrape_configs"] = json!([]);
    write_file(bed.file("a", "config.yml"), new.to_string());
    write_file(bed.file("b", "config.yml"), old.to_string());
    bed.cut(&NAMES);
    bed.start(1);
    // A backlog is at least 10 s old.
    bed.wait_rounds(6);
    let scraped = bed.scrapes();
    bed.wait_rounds(1);
    bed.start(0);
    bed.nodes[1].stop();
    bed.cut(&[]);
    bed.wait_arrived(0..scraped);
    for name in ["secret[1h]", "bulk[1h]"] {
        assert_eq!(bed.prometheus.samples(name).len(), 0, "{name}");
    }
    bed.wait_problem("unsent samples of a removed endpoint");
}

/// The samples of other nodes in a node's books, and those that are pending.
fn foreign_and_pending(node: &node::Node) -> (f64, f64) {
    let text = node.send("GET", "/metrics", &[], "").text();
    let sum = |name, labels: &[&str]| sum_of_metric(&text, name, labels);
    let account = |name| sum("ringscrape_remote_storage_books", &[name]);
    let logged = account("logged");
    let pending = account("pending");
    assert_eq!(logged, account("acknowledged") + pending, "{text}");
    let own = sum("prometheus_remote_storage_samples_in_total", &[]);
    (logged - own, pending)
}

#[test]
fn the_books_follow_a_wal_from_node_to_node() {
    let Some(mut bed) = Bed::new() else { return };
    let mut left = 0.0;
    bed.cut(&NAMES);
    bed.start(2);
    for index in [2, 1] {
        bed.wait_rounds(2);
        bed.start(index - 1);
        left = foreign_and_pending(&bed.nodes[index]).1;
        bed.nodes[index].stop();
        let adopter = || foreign_and_pending(&bed.nodes[index - 1]);
        let state = || format!("{:?} of {left}", adopter());
        wait::until("the adopter has them", LIMIT, state, || {
            (adopter().0 >= left).then_some(())
        });
    }
    bed.start(2);
    assert_eq!(foreign_and_pending(&bed.nodes[2]).0, 0.0);
    bed.cut(&[]);
    wait_wals_deleted(&bed);
    let books = || foreign_and_pending(&bed.nodes[0]);
    wait::until_true("they are acknowledged", LIMIT, || books().1 < left);
    assert!(books().0 >= left, "{:?} of {left}", books());
}

#[test]
fn a_dead_nodes_backlog_outlasts_its_monitor_and_is_cleared_when_the_disk_returns() {
    let Some(mut bed) = Bed::new() else { return };
    let stranded = |node: &node::Node| node.metric("ringscrape_cluster_stranded_samples", &[]);
    bed.cut(&NAMES);
    bed.start(2);
    bed.start(1);
    // A backlog is reported every five seconds.
    bed.wait_rounds(6);
    bed.nodes[2].kill();
    wait::until_true("it is shown", LIMIT, || stranded(&bed.nodes[1]) > 0.0);
    let samples = stranded(&bed.nodes[1]);
    bed.start(0);
    bed.nodes[1].stop();
    bed.wait_problem(&format!("{samples} samples stranded on c"));
    bed.nodes[0].stop();
    bed.spawn(1);
    bed.start(0);
    bed.wait_problem(&format!("{samples} samples stranded on c"));
    bed.start(2);
    wait::until_true("it is cleared", LIMIT, || stranded(&bed.nodes[0]) == 0.0);
    let lost = bed.nodes[0].metric("ringscrape_wal_lost_samples_total", &["node_gone"]);
    assert_eq!(lost, 0.0);
}
