//! Tests that joins, leaves, restarts and reloads cause no missed or doubled scrape.
//!
//! After each change, all targets are scraped once before the next change. The counts of missed and
//! doubled scrapes are cumulative, and reflect a change within two scrape intervals.

use ringscrape_tests::load::Size;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;

use crate::Testbed;

pub(crate) const SIZE: Size = Size {
    targets: 1_000,
    series: 10,
    interval_s: 5,
};

/// Flags that make a third of all gossip state exchanges fail.
const DROPS: &[&str] = &["--cluster.test-drop-exchanges=0.33"];

/// Starts three nodes one after another, and waits until they share the fleet.
pub(crate) fn three(testbed: &Testbed, flags: &[&str]) -> Vec<Node> {
    let mut nodes = testbed.nodes(&["a", "b", "c"], flags);
    let peers = node::addresses(&nodes);
    for index in 0..nodes.len() {
        nodes[index].start(&peers);
        node::wait_shared(&nodes[..=index], testbed.fleet.size.targets);
    }
    testbed.fleet.wait_all_scraped();
    nodes
}

#[test]
fn joins_leaves_and_another_configuration_miss_and_double_nothing() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = three(&testbed, DROPS);
    testbed.assert_exactly_once("three nodes began one after another");

    nodes.push(testbed.node("d", DROPS, Place::Loopback));
    let peers = node::addresses(&nodes);
    nodes[3].start(&peers);
    testbed.wait_shared(&nodes, 1);
    testbed.assert_exactly_once("a fourth one joined");

    nodes[1].stop();
    testbed.wait_shared(&nodes, 1);
    testbed.assert_exactly_once("the second one left");
    let status = nodes[0].command(&["status"]).text();
    assert!(
        !status.contains("! b"),
        "a planned leave is no alarm: {status}"
    );
    nodes[1].start(&peers);
    testbed.wait_shared(&nodes, 1);
    testbed.assert_exactly_once("the second one came back");

    let changed = testbed.config("    scrape_timeout: 4s\n");
    for node in &nodes {
        node.reload(&changed);
        testbed.fleet.wait_rounds(1);
    }
    testbed.wait_shared(&nodes, 2);
    testbed.assert_exactly_once("another configuration was rolled out");
    testbed.assert_received("at the end");
}

#[test]
fn restarts_of_all_miss_and_double_nothing() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = testbed.nodes(&["a", "b", "c", "d"], DROPS);
    let peers = node::addresses(&nodes);
    testbed.start(&mut nodes, 4);
    testbed.assert_exactly_once("four nodes began at once");

    for index in 0..nodes.len() {
        nodes[index].stop();
        node::wait_shared(&nodes, SIZE.targets);
        nodes[index].start(&peers);
        node::wait_shared(&nodes, SIZE.targets);
    }
    testbed.fleet.wait_rounds(2);
    testbed.assert_exactly_once("all were restarted, one after another");
    testbed.assert_received("at the end");
}
