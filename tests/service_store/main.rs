//! Kills, pauses and disconnects the etcd behind a three-node cluster, and checks that scraping
//! continues and that all nodes converge.

mod proxy;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use proxy::Proxy;
use ringscrape_tests::etcd::Etcd;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(60);
/// The deadline for a change to take effect on all nodes.
const SOON: Duration = Duration::from_secs(2);
const CONFIGS: usize = 200;
const SIZE: Size = Size {
    targets: 5_000,
    series: 3,
    interval_s: 10,
};

/// Starts three nodes, each using one of the etcd `endpoints`.
fn start_nodes(dir: &Path, endpoints: [SocketAddr; 3]) -> [Node; 3] {
    let mut nodes = [0, 1, 2].map(|index| {
        let store = json!({"store": "etcd", "etcd": {"endpoints": [endpoints[index]]}});
        let config = format!("scraping_service: {{enabled: true, kvstore: {store}}}\n");
        let flags = ["--cluster.wait-for-size=3"];
        Node::new(dir, &format!("n{index}"), &config, &flags, Place::Loopback)
    });
    let peers = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.spawn(&peers));
    nodes.iter_mut().for_each(Node::wait_ready);
    nodes
}

/// Waits until all nodes run the same revision of `name`, newer than `before`, and returns that
/// revision.
#[track_caller]
fn wait_applied(nodes: &[Node], limit: Duration, name: &str, before: u64) -> u64 {
    let state = || format!("{:?}", nodes[0].config_status(name));
    wait::until("all nodes apply the change", limit, state, || {
        let status = nodes[0].config_status(name)?;
        let applied = status["applied"].as_object()?;
        let first = applied.values().next()?["revision"].as_u64()?;
        let are_equal = applied.values().all(|value| value["revision"] == first);
        (applied.len() == nodes.len() && are_equal && first > before).then_some(first)
    })
}

#[test]
fn etcd_that_fails_stops_nothing_and_all_nodes_converge() {
    let dir = temp_dir();
    let Some(mut etcd) = Etcd::start(dir.path()) else {
        return;
    };
    let proxy = Proxy::to(etcd.address);
    let fleet = Fleet::start(dir.path(), SIZE, &Place::Loopback);
    let receiver = Recorder::start();
    let other = Exporter::start(|_| Page::text("m 1\n"));
    let text = |job: &str| {
        format!(
            "scrape_configs: [{{job_name: {job}, scrape_interval: 1s, static_configs: [{{targets: \
             ['{}']}}]}}]\nremote_write: [{{url: '{}'}}]\n",
            other.address(),
            receiver.url("/other")
        )
    };
    let nodes = start_nodes(dir.path(), [etcd.address, etcd.address, proxy.address]);
    let configs = fleet.configs(CONFIGS, &[json!({"url": receiver.url("/fleet")})]);
    nodes[1].put_all(&configs).expect(200);
    wait_applied(&nodes, LIMIT, "fleet-199", 0);
    fleet.wait_all_scraped();
    let (missed, _) = fleet.missed_and_doubled();

    nodes[0].put("a", &text("a")).expect(201);
    let first = wait_applied(&nodes, SOON, "a", 0);
    let condition = format!("\"{first}\"");
    let if_match = [("If-Match", condition.as_str())];
    let update =
        |node: &Node, job| node.send("PUT", "/agent/api/v1/config/a", &if_match, &text(job));
    update(&nodes[2], "b").expect(200);
    update(&nodes[1], "c").expect(412);
    let second = wait_applied(&nodes, SOON, "a", first);
    let batch = ["a", "c"].map(|name| (name.to_owned(), text(&format!("batch-{name}"))));
    nodes[1].put_all(&batch).expect(200);
    let mut last = wait_applied(&nodes, SOON, "a", second);
    wait_applied(&nodes, SOON, "c", 0);

    etcd.kill();
    assert_eq!(nodes[0].put("a", &text("d")).status / 100, 5);
    etcd.run();
    wait::until_true("etcd takes changes again", LIMIT, || {
        nodes[0].put("a", &text("e")).status == 200
    });
    last = wait_applied(&nodes, LIMIT, "a", last);

    etcd.signal(libc::SIGSTOP);
    assert_eq!(nodes[1].put("a", &text("f")).status / 100, 5);
    etcd.signal(libc::SIGCONT);
    wait::until_true("etcd takes changes again", LIMIT, || {
        nodes[1].put("a", &text("g")).status == 200
    });
    last = wait_applied(&nodes, LIMIT, "a", last);

    proxy.cut(true);
    nodes[0].put("b", &text("x")).expect(201);
    nodes[1].put("a", &text("h")).expect(200);
    etcd.compact();
    proxy.cut(false);
    wait_applied(&nodes, LIMIT, "a", last);
    wait_applied(&nodes, LIMIT, "b", 0);
    nodes[2].delete("a").expect(200);
    wait::until_true("all nodes apply the removal", SOON, || {
        nodes.iter().all(|node| node.config_status("a").is_none())
    });

    wait::until_true("the lists are equal", SOON, || {
        nodes
            .iter()
            .all(|node| node.revisions() == nodes[0].revisions())
    });
    assert_eq!(node::wait_converged(&nodes).len(), CONFIGS + 2);
    // The unchanged configurations were not disturbed.
    assert_eq!(fleet.missed_and_doubled(), (missed, 0));
}
