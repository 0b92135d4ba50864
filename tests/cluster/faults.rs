//! Runs nodes in network namespaces with packet loss, partitions and paused processes, and counts
//! missed and doubled scrapes.
//!
//! In a partition, a side with at least half of the nodes takes over the other side's targets,
//! which are then scraped twice until the partition heals. The tests assert that nothing is missed
//! and that a healed cluster doubles nothing; other counts are only printed.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringscrape_tests::lan::{Lan, Wire};
use ringscrape_tests::load::Size;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use ringscrape_tests::wait;

use crate::Testbed;

const SIZE: Size = Size {
    targets: 600,
    series: 10,
    interval_s: 5,
};
/// The scrape interval is longer than the failure detection time, so other nodes can still make up
/// for a dead node's scrapes.
const SIZE_OF_CRASHES: Size = Size {
    interval_s: 10,
    ..SIZE
};

/// A virtual LAN with one host per node, and one more for the target fleet and the receiver.
struct Network {
    nodes: Vec<Node>,
    testbed: Testbed,
    lan: Arc<Lan>,
}

impl Network {
    /// Returns `None` if network namespaces are not available.
    fn start(nodes: usize, size: Size) -> Option<Self> {
        Self::with_flags(nodes, size, &["--cluster.forget-after=0"])
    }

    fn with_flags(count: usize, size: Size, flags: &[&str]) -> Option<Self> {
        let lan = Lan::or_skip(count + 1)?;
        let testbed = Testbed::new(size, &Place::Host(Arc::clone(&lan), count));
        let mut nodes: Vec<Node> = (0..count)
            .map(|host| {
                let name = format!("node-{host}");
                let flags = [&["--cluster.insecure"], flags].concat();
                testbed.node(&name, &flags, Place::Host(Arc::clone(&lan), host))
            })
            .collect();
        testbed.start(&mut nodes, count);
        testbed.fleet.wait_rounds(1);
        testbed.assert_exactly_once("started");
        Some(Self {
            lan,
            testbed,
            nodes,
        })
    }

    fn cut(&self, some: &[usize], others: &[usize]) {
        self.lan.set_between(some, others, Wire::CUT);
    }

    fn heal(&self) {
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.lan.set_between(&all, &all, Wire::default());
    }

    /// Waits until no target has two owners, then checks that no further scrape is doubled.
    fn assert_heals(&self, when: &str) {
        node::wait_shared(&self.nodes, SIZE.targets);
        let (doubled, _) = self.testbed.assert_none_missed(&format!("{when}, healed"));
        self.testbed.fleet.wait_rounds(2);
        self.testbed.assert_all_scraped(when);
        let (after, first) = self
            .testbed
            .assert_none_missed(&format!("{when}, two rounds on"));
        assert_eq!(
            after, doubled,
            "{when}: doubled after the cluster had healed; {first}"
        );
    }
}

#[test]
fn loss_and_delay_miss_and_double_nothing() {
    let Some(mut network) = Network::start(3, SIZE) else {
        return;
    };
    let all = [0, 1, 2];
    let delay = Duration::from_millis(30);
    network
        .lan
        .set_between(&all, &all, Wire { loss: 0.1, delay });
    network.nodes[1].stop();
    node::wait_shared(&network.nodes, SIZE.targets);
    let peers = node::addresses(&network.nodes);
    network.nodes[1].start(&peers);
    network.testbed.wait_shared(&network.nodes, 2);
    network
        .testbed
        .assert_exactly_once("a restart with a tenth of all packets lost, 30 ms late");
}

#[test]
fn partitions_miss_nothing_and_heal() {
    let Some(network) = Network::start(3, SIZE) else {
        return;
    };
    network.cut(&[0], &[1, 2]);
    let majority = |node: &Node| node.targets() as usize * 2 > SIZE.targets / 2;
    wait::until_true("the majority takes over", Duration::from_secs(20), || {
        let taken = network.nodes[1].targets() + network.nodes[2].targets();
        taken == SIZE.targets as u64 && majority(&network.nodes[1])
    });
    network.testbed.fleet.wait_rounds(2);
    let alone = network.nodes[0].targets() as usize;
    assert!(
        alone > 0 && alone < SIZE.targets,
        "the minority keeps its share: {alone}"
    );
    network.heal();
    network.assert_heals("one of three was cut off");

    network.cut(&[0], &[1, 2]);
    network.cut(&[1], &[2]);
    network.testbed.fleet.wait_rounds(2);
    network.heal();
    network.assert_heals("all were cut off from each other");
}

#[test]
fn a_cut_off_node_that_took_over_yields_to_the_majority() {
    let Some(network) = Network::with_flags(3, SIZE, &["--cluster.forget-after=15s"]) else {
        return;
    };
    let cut_off = &network.nodes[0];
    node::wait_settled(cut_off);
    network.cut(&[0], &[1, 2]);
    let mut own = std::collections::HashSet::new();
    let limit = Duration::from_secs(120);
    wait::until_some("the cut-off node forgets the others", limit, || {
        sleep(Duration::from_secs(1));
        let seen = network.testbed.fleet.report();
        own.extend(cut_off.instances());
        let has_forgotten = || {
            cut_off
                .process()
                .log()
                .contains("a silent node is forgotten")
        };
        // The log line may appear a moment after the node has taken over the targets.
        let grace = Duration::from_secs(if own.len() < SIZE.targets / 2 { 0 } else { 2 });
        if wait::within(grace, || has_forgotten().then_some(())).is_some() {
            return Some(());
        }
        assert!(own.len() < SIZE.targets / 2, "it took over too early");
        for doubled in seen["off_grid"].as_array().into_iter().flatten() {
            let instance = doubled["instance"].as_str().unwrap_or_default();
            assert!(
                own.contains(instance),
                "{doubled} was not the cut-off node's"
            );
        }
        None
    });
    node::wait_shared(&network.nodes[..1], SIZE.targets);
    node::wait_shared(&network.nodes[1..], SIZE.targets);
    network.heal();
    network.assert_heals("both sides had taken over");
    let deaths = |node: &Node| node.metric("ringscrape_cluster_deaths_total", &[]);
    assert_eq!(
        network.nodes.iter().map(deaths).collect::<Vec<_>>(),
        [1.0, 0.0, 0.0]
    );
}

#[test]
fn one_way_cuts_and_flapping_links_miss_nothing() {
    let Some(network) = Network::start(3, SIZE) else {
        return;
    };
    for other in [1, 2] {
        network.lan.set_path(other, 0, Wire::CUT);
    }
    network.testbed.fleet.wait_rounds(2);
    network.heal();
    network.assert_heals("the first one could send and not receive");

    let end = Instant::now() + Duration::from_secs(20);
    while Instant::now() < end {
        network.cut(&[0], &[1, 2]);
        sleep(Duration::from_millis(1_500));
        network.heal();
        sleep(Duration::from_millis(700));
    }
    network.assert_heals("a link that flapped for 20 s");
}

#[test]
fn a_paused_node_doubles_nothing_when_it_wakes() {
    // A short stall of a busy machine must not pass for a second crash.
    let flags = ["--cluster.forget-after=0", "--cluster.detection-time=4s"];
    // The takeover must come within half an interval, or the fleet counts it for the next slot.
    let size = Size {
        interval_s: 16,
        ..SIZE
    };
    let Some(mut network) = Network::with_flags(3, size, &flags) else {
        return;
    };
    network.nodes[0].signal(libc::SIGSTOP);
    sleep(Duration::from_secs(30));
    let (before, _) = network
        .testbed
        .assert_none_missed("a node stood still for 30 s");
    network.nodes[0].signal(libc::SIGCONT);
    network.assert_heals("it woke");
    let (_, after, first) = network.testbed.slots("at the end");
    assert_eq!(after, before, "doubled by the one that woke; {first}");
}

#[test]
fn one_of_two_takes_over_when_the_other_is_killed() {
    let Some(mut network) = Network::start(2, SIZE_OF_CRASHES) else {
        return;
    };
    network.nodes[0].kill();
    network.testbed.wait_shared(&network.nodes, 2);
    network.testbed.assert_none_missed("one of two was killed");
}
