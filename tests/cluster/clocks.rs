//! Runs a node whose clock is 2 s ahead. Checks that the skew is logged as a warning, and that
//! joins and leaves still miss and double no scrape.
//!
//! Each node schedules by its own clock, so a target that moves to the node with the fast clock is
//! scraped 2 s early once. Its samples still carry the scheduled time.

use std::time::Duration;

use ringscrape_tests::clock::faketime;
use ringscrape_tests::load::Size;
use ringscrape_tests::node;
use ringscrape_tests::place::Place;
use ringscrape_tests::wait;

use crate::Testbed;

const SIZE: Size = Size {
    targets: 1_000,
    series: 10,
    interval_s: 10,
};

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn clocks_2_s_apart_are_warned_of_and_miss_and_double_nothing() {
    let Some(library) = faketime() else {
        return;
    };
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = testbed.nodes(&["a", "b", "ahead"], &[]);
    for (name, value) in [
        ("LD_PRELOAD", library.to_str().expect("the path is text")),
        ("FAKETIME", "+2.0"),
        // Fake only the wall clock: that is the clock on which hosts disagree.
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ] {
        nodes[2].set_variable(name, value);
    }
    let peers = node::addresses(&nodes);
    testbed.start(&mut nodes, 2);
    nodes[2].start(&peers);
    testbed.wait_shared(&nodes, 1);
    testbed.assert_exactly_once("one whose clock is 2 s ahead joined");

    let skew = || nodes[0].metric("ringscrape_cluster_clock_skew_seconds", &["node=\"ahead\""]);
    wait::until(
        "the skew is measured",
        LIMIT,
        || format!("{} s", skew()),
        || (1.8..2.2).contains(&skew()).then_some(()),
    );
    let warning = ["WARN", "clock", "ahead"];
    nodes[0].process().wait_for_line(&warning);

    nodes[2].stop();
    testbed.wait_shared(&nodes, 1);
    testbed.assert_exactly_once("it left");
    nodes[2].start(&peers);
    node::wait_shared(&nodes, SIZE.targets);
    nodes[0].stop();
    testbed.wait_shared(&nodes, 2);
    testbed.assert_exactly_once("it came back, and another one left");
    testbed.assert_received("at the end");

    nodes[2].kill();
    testbed.wait_shared(&nodes, 2);
    let (missed, doubled, _) = testbed.slots("it was killed");
    let share = SIZE.targets as u64;
    assert!(
        missed + doubled <= share,
        "more than one slot of its targets: {missed} missed, {doubled} doubled"
    );
}
