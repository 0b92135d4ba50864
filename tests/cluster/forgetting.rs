//! Kills two of three nodes, and checks that the survivor reports the unscraped targets and then
//! takes them over.

use std::time::{Duration, Instant};

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::load::Size;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use ringscrape_tests::{http, wait};

use crate::Testbed;
use crate::planned::three;

const SIZE: Size = Size {
    targets: 240,
    series: 3,
    interval_s: 5,
};
const UNSCRAPED: &str = "ringscrape_cluster_unscraped_targets";

const LIMIT: Duration = Duration::from_secs(180);

/// Kills all nodes but the first within microseconds of each other, so that none of them helps to
/// declare another dead.
fn kill_all_but_the_first(nodes: &mut [Node]) {
    node::wait_settled(&nodes[0]);
    for node in &mut nodes[1..] {
        node.signal(libc::SIGSTOP);
    }
    nodes[1..].iter_mut().for_each(Node::kill);
}

fn assert_takes_over(testbed: &Testbed, survivor: &Node, since: Instant) {
    wait::until_true("the survivor has all targets", LIMIT, || {
        survivor.targets() == SIZE.targets as u64
    });
    eprintln!("the survivor has all targets after {:?}", since.elapsed());
    testbed.fleet.wait_rounds(2);
    testbed.assert_all_scraped("after the take-over");
    assert_eq!(survivor.metric(UNSCRAPED, &[]), 0.0);
}

#[test]
fn the_survivor_counts_unscraped_targets_and_takes_them_by_command() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = three(&testbed, &["--cluster.forget-after=0"]);
    for (name, reason) in [
        ("a", "received this command"),
        ("b", "still responds"),
        ("x", "no member"),
    ] {
        let refused = nodes[0].command(&["forget", name]).expect(1);
        assert_contains(&refused.text(), reason);
    }
    kill_all_but_the_first(&mut nodes);
    let survivor = &nodes[0];
    wait::until_true("the gap is reported", LIMIT, || {
        let unscraped = SIZE.targets as u64 - survivor.targets();
        let status = survivor.command(&["status", "--check"]);
        let ready = http::get(survivor.web, "/-/ready");
        survivor.metric(UNSCRAPED, &[]) == unscraped as f64
            && status.code == Some(1)
            && status
                .text()
                .contains(&format!("nobody scrapes {unscraped} targets"))
            && ready.is_ok_and(|ready| ready.status == 200 && ready.text().contains("unscraped"))
    });

    let asked_at = Instant::now();
    survivor.command(&["forget", "b"]).expect(0);
    survivor
        .send("POST", "/debug/ring?forget=c", &[], "")
        .expect(302);
    assert_takes_over(&testbed, survivor, asked_at);

    // A node that was removed from the cluster may join again.
    let peers = survivor.gossip.to_string();
    nodes[1].start(&peers);
    node::wait_shared(&nodes, SIZE.targets);
}

#[test]
fn the_survivor_takes_over_by_itself_by_default() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = three(&testbed, &[]);
    kill_all_but_the_first(&mut nodes);
    assert_takes_over(&testbed, &nodes[0], Instant::now());
    nodes[0]
        .process()
        .wait_for_log("a silent node is forgotten");
}
