//! Tests load-based placement: runs nodes with one huge target or with tight sample budgets, and
//! checks their loads and which targets they refuse.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use ringscrape_cluster::{Ring, TargetKey};
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use ringscrape_tests::wait;
use serde_json::Value;

use crate::Testbed;

const SMALL: Size = Size {
    targets: 2_000,
    series: 10,
    interval_s: 5,
};
/// One target with 400 times as many series as a `SMALL` one, including the automatic series (`up`
/// and `scrape_*`).
const GIANT: Size = Size {
    targets: 1,
    series: 5_995,
    interval_s: 5,
};
/// The number of automatic series (`up` and `scrape_*`) that each scrape adds.
const ADDED_SERIES: usize = 5;
/// Time allowed for nodes to measure their targets' costs, gossip them and rebalance.
const LIMIT: Duration = Duration::from_secs(150);

/// Samples per second that one target produces.
fn rate(size: Size) -> f64 {
    (size.series + ADDED_SERIES) as f64 / size.interval_s as f64
}

/// The ratio of the highest load to the mean load.
fn skew(loads: &BTreeMap<String, f64>) -> f64 {
    let mean = loads.values().sum::<f64>() / loads.len() as f64;
    loads.values().copied().fold(0.0, f64::max) / mean
}

fn samples(nodes: &[Node]) -> BTreeMap<String, f64> {
    let total = |node: &Node| node.metric("ringscrape_samples_total", &[]);
    nodes
        .iter()
        .map(|node| (node.name.clone(), total(node)))
        .collect()
}

/// Measures each node's samples per second over `rounds` scrape intervals.
fn measured(testbed: &Testbed, nodes: &[Node], rounds: u64) -> BTreeMap<String, f64> {
    let before = samples(nodes);
    let began = std::time::Instant::now();
    testbed.fleet.wait_rounds(rounds);
    let seconds = began.elapsed().as_secs_f64();
    let rate = |(name, total): (String, f64)| {
        let rate = (total - before[&name]) / seconds;
        (name, rate)
    };
    samples(nodes).into_iter().map(rate).collect()
}

#[test]
fn one_giant_among_small_targets_leaves_nodes_level_by_samples() {
    let testbed = Testbed::new(SMALL, &Place::Loopback);
    let dir = testbed.path().join("giant");
    fs::create_dir_all(&dir).expect("cannot make a directory");
    let first = format!("--first-target={}", SMALL.targets);
    let giant = Fleet::start_with(&dir, GIANT, &Place::Loopback, &[&first]);
    let all = SMALL.targets + GIANT.targets;
    let files = dir.join("targets.json");
    let config = testbed.config("").replace(
        "targets.json']",
        &format!("targets.json', '{}']", files.display()),
    );
    let mut nodes = node::on_loopback(testbed.path(), &["a", "b", "c"], &config, &[]);
    let peers = node::addresses(&nodes);
    for index in 0..nodes.len() {
        nodes[index].start(&peers);
        node::wait_shared(&nodes[..=index], all);
    }
    testbed.fleet.wait_all_scraped();
    giant.wait_all_scraped();

    let text = fs::read_to_string(&files).expect("the fleet has written its targets");
    let listed: Value = serde_json::from_str(&text).expect("targets are JSON");
    let giant_instance = listed[0]["labels"]["instance"].clone();
    assert!(giant_instance.is_string(), "{text}");
    let cost = |target: &Value| match target["labels"]["instance"] == giant_instance {
        true => rate(GIANT),
        false => rate(SMALL),
    };
    // The loads that plain consistent hashing would give, ignoring costs.
    let ring = Ring::new(["a", "b", "c"].map(|name| (name, 1)));
    let mut unweighted = BTreeMap::<String, f64>::new();
    for target in nodes[0].fleet() {
        let key = target["key"]
            .as_str()
            .and_then(|key| u64::from_str_radix(key, 16).ok());
        let owner = key.and_then(|key| ring.owner(TargetKey(key)));
        let owner = owner.expect("each target has an owner").to_owned();
        *unweighted.entry(owner).or_default() += cost(&target);
    }
    let planned = || {
        let mut loads = BTreeMap::<String, f64>::new();
        for target in nodes[0].fleet() {
            let owner = target["owner"].as_str().unwrap_or("nobody").to_owned();
            *loads.entry(owner).or_default() += cost(&target);
        }
        loads
    };
    let is_listed = || {
        let listed = nodes
            .iter()
            .map(|n| n.metric("ringscrape_cluster_heavy_targets", &[]));
        listed.sum::<f64>() >= 1.0
    };
    wait::until(
        "the planned loads are even",
        LIMIT,
        || format!("{:?}", planned()),
        || (is_listed() && planned().len() == 3 && skew(&planned()) <= 1.10).then_some(()),
    );
    testbed.fleet.wait_rounds(1);
    // A scrape of the giant at an edge of the window makes four of three, or two. The sum over all
    // nodes shows that, wherever the targets are.
    let expected = SMALL.targets as f64 * rate(SMALL) + rate(GIANT);
    let is_whole = |rates: &BTreeMap<String, f64>| {
        (rates.values().sum::<f64>() - expected).abs() < rate(GIANT) / 6.0
    };
    let weighted = wait::until(
        "a window has each target's share of samples",
        LIMIT,
        || format!("{:?}", samples(&nodes)),
        || Some(measured(&testbed, &nodes, 3)).filter(is_whole),
    );
    eprintln!(
        "samples a second by the ring alone: {unweighted:.0?}, max / mean {:.3}",
        skew(&unweighted)
    );
    eprintln!(
        "placed by cost: {:.0?} planned, {weighted:.0?} measured, max / mean {:.3}",
        planned(),
        skew(&weighted)
    );
    assert!(skew(&weighted) <= 1.10, "{weighted:?}");
    node::wait_shared(&nodes, all);
    testbed.assert_exactly_once("targets were placed by their costs");
    assert_eq!(giant.missed_and_doubled(), (0, 0), "{}", giant.report());
    testbed.assert_received("at the end");
}

/// A fleet of which close to a third is refused for exceeding the nodes' sample budgets. With many
/// more targets, the first scrapes come so late on a busy host that they count for the next slot.
const BUDGETED: Size = Size {
    targets: 800,
    series: 10,
    interval_s: 5,
};
/// Each node's budget in samples per second. Two nodes have capacity for two thirds of the targets.
const BUDGET: f64 = 800.0;

#[test]
fn all_nodes_refuse_and_report_the_same_targets_beyond_their_budgets() {
    let testbed = Testbed::new(BUDGETED, &Place::Loopback);
    let flag = format!("--cluster.samples-per-second-max={BUDGET}");
    let mut nodes = testbed.nodes(&["a", "b"], &[&flag]);
    let peers = node::addresses(&nodes);
    for node in &mut nodes {
        node.start(&peers);
    }
    // Until the targets' sample rates are measured, all of them are scraped regardless of the
    // budget.
    testbed.fleet.wait_all_scraped();
    let refused = |node: &Node| {
        let labels = ["cause=\"budget\""];
        node.metric("ringscrape_cluster_refused_targets", &labels)
    };
    let state = || format!("{:?}", nodes.iter().map(refused).collect::<Vec<_>>());
    wait::until("a third is refused", LIMIT, state, || {
        let expected = BUDGETED.targets as f64 / 3.0;
        let is_third = |node: &Node| (refused(node) / expected - 1.0).abs() < 0.2;
        nodes.iter().all(is_third).then_some(())
    });
    testbed.fleet.wait_rounds(1);
    // On a busy machine, late scrapes and counters can distort a single window.
    let is_at_budget = |load: &f64| (0.8..1.1).contains(&(load / BUDGET));
    wait::until_true("each node scrapes as much as its budget", LIMIT, || {
        let loads = measured(&testbed, &nodes, 2);
        eprintln!("{} targets refused, {loads:.0?} samples a second", state());
        loads.values().all(is_at_budget)
    });
    // Retry the comparison, because a target may change owner between the requests to the two
    // nodes.
    let owners = |node: &Node| -> Vec<_> {
        let owner = |mut target: Value| (target["key"].take(), target["owner"].take());
        node.fleet().into_iter().map(owner).collect()
    };
    wait::until_true(
        "both nodes name the same owners",
        Duration::from_secs(5),
        || owners(&nodes[0]) == owners(&nodes[1]),
    );
    for value in nodes[0].fleet() {
        let why = value["whyUnowned"].as_str().unwrap_or_default();
        let is_said = why.contains("--cluster.samples-per-second-max");
        assert_eq!(value["owner"].is_null(), is_said, "{value}");
    }
    for process in nodes.iter().map(Node::process) {
        process.wait_for_log("no node has capacity for some targets");
    }
    assert_eq!(testbed.fleet.missed_and_doubled().1, 0);
}
