//! Checks that slow service discovery, at a join or a reload, causes no missed or doubled scrape.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringscrape_tests::node;
use ringscrape_tests::place::Place;
use ringscrape_tests::server::{Server, answer};

use crate::Testbed;
use crate::planned::SIZE;

/// How long discovery takes.
const SLOW: Duration = Duration::from_secs(20);

#[test]
fn a_node_whose_discovery_takes_20_s_joins_when_it_knows_its_targets() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let file = testbed.path().join("targets.json");
    let is_slow = Arc::new(AtomicBool::new(false));
    let slow = Arc::clone(&is_slow);
    let server = Server::start(&[IpAddr::V4(Ipv4Addr::LOCALHOST)], 0, move |_, stream| {
        if slow.load(Ordering::SeqCst) {
            std::thread::sleep(SLOW);
        }
        let json = std::fs::read(&file)?;
        answer(stream, 200, &[("Content-Type", "application/json")], &json)
    });
    let discovery = format!(
        "    http_sd_configs:\n      - url: http://{}/targets\n",
        server.address()
    );
    let config = testbed.config_with(&discovery, "");
    let mut nodes = node::on_loopback(testbed.path(), &["a", "b", "c", "late"], &config, &[]);
    let peers = node::addresses(&nodes);
    testbed.start(&mut nodes, 3);
    testbed.fleet.wait_rounds(1);

    is_slow.store(true, Ordering::SeqCst);
    let began = Instant::now();
    nodes[3].start(&peers);
    node::wait_shared(&nodes, SIZE.targets);
    let joined = began.elapsed();
    eprintln!("discovery took {SLOW:?}, the node had its share after {joined:.1?}");
    assert!(joined >= SLOW, "it cannot have known its targets");
    testbed.fleet.wait_rounds(2);
    testbed.assert_exactly_once("a node whose discovery took 20 s joined");
    testbed.assert_received("at the end");
}

#[test]
fn other_sources_with_other_rules_are_rolled_out_without_a_gap() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let file = testbed.path().join("targets.json");
    let server = Server::start(&[IpAddr::V4(Ipv4Addr::LOCALHOST)], 0, move |_, stream| {
        std::thread::sleep(Duration::from_secs(1));
        let json = std::fs::read(&file)?;
        answer(stream, 200, &[("Content-Type", "application/json")], &json)
    });
    // Each rule drops all targets of the other source.
    let config = |path: &str| {
        let discovery = format!(
            "    http_sd_configs: [url: 'http://{}/{path}']\n",
            server.address()
        );
        let rule = format!("{{source_labels: [__meta_url], regex: '.*/{path}', action: keep}}");
        testbed.config_with(&discovery, &format!("    relabel_configs: [{rule}]\n"))
    };
    let mut nodes = node::on_loopback(testbed.path(), &["a", "b", "c"], &config("old"), &[]);
    testbed.start(&mut nodes, 3);
    for node in &nodes {
        node.reload(&config("new"));
        testbed.fleet.wait_rounds(1);
    }
    testbed.wait_shared(&nodes, 2);
    testbed.assert_exactly_once("other sources and rules were rolled out");
    testbed.assert_received("at the end");
}
