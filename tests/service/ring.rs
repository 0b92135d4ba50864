//! Checks that nodes with a `lifecycler.ring` and no flags form one cluster through a real etcd.
//! Each node has a network namespace of its own, and all have the same host name.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringscrape_tests::etcd::Etcd;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::lan::Lan;
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::node::{Node, wait_shared};
use ringscrape_tests::place::Place;
use ringscrape_tests::wait;
use serde_json::Value;
use tempfile::TempDir;

use super::LIMIT;
use super::agent::service_file;

const SIZE: Size = Size {
    targets: 60,
    series: 3,
    interval_s: 1,
};
/// The host of etcd and the targets.
const SERVERS: usize = 4;

struct Site {
    nodes: Vec<Node>,
    etcd: Etcd,
    fleet: Fleet,
    lan: Arc<Lan>,
    dir: TempDir,
}

impl Site {
    /// Starts three nodes at once, on a store that has configurations and lists a dead node.
    fn start() -> Option<Self> {
        let dir = temp_dir();
        let lan = Lan::or_skip(SERVERS + 1)?;
        let servers = Place::Host(lan.clone(), SERVERS);
        let etcd = Etcd::start_at(dir.path(), servers.clone())?;
        let fleet = Fleet::start(dir.path(), SIZE, &servers);
        let mut site = Self {
            nodes: Vec::new(),
            etcd,
            fleet,
            lan,
            dir,
        };
        let mut dead = site.spawn(SERVERS);
        dead.wait_ready();
        dead.put_all(&site.fleet.configs(2, &[])).expect(200);
        dead.kill();
        site.nodes = (0..3).map(|host| site.spawn(host)).collect();
        wait_shared(&site.nodes, SIZE.targets);
        Some(site)
    }

    fn spawn(&self, host: usize) -> Node {
        let hosts = format!("{} etcd\n", self.lan.address(SERVERS));
        let written = self.lan.write_etc(host, "hosts", &hosts);
        written.expect("cannot write the namespace's hosts file");
        let file = service_file("1m", "etcd:2379");
        let place = Place::Host(self.lan.clone(), host);
        let mut node = Node::new(self.dir.path(), &format!("n{host}"), &file, &[], place);
        node.spawn_without_flags();
        node
    }

    /// Waits until the nodes have divided the targets, and the targets see no gap and no double.
    fn wait_each_scraped_once(&self) {
        wait_shared(&self.nodes, SIZE.targets);
        wait::until_true("each target is scraped once", LIMIT, || {
            let before = self.fleet.missed_and_doubled();
            self.fleet.wait_rounds(2);
            let all = Vec::from_iter(self.nodes.iter().flat_map(Node::instances));
            let counts = [all.len(), BTreeSet::from_iter(all).len()];
            counts == [SIZE.targets; 2] && self.fleet.missed_and_doubled() == before
        });
    }

    /// The gossip key that a node has saved.
    fn key(&self, host: usize) -> Option<Value> {
        let path = self
            .dir
            .path()
            .join(format!("n{host}/data-ringscrape/service/ring"));
        let mut saved: Value = std::fs::read_to_string(path).ok()?.parse().ok()?;
        Some(saved["key"]["bytes"].take())
    }
}

#[test]
fn three_nodes_with_nothing_but_the_agents_file_scrape_each_target_once() {
    let Some(site) = Site::start() else { return };
    site.wait_each_scraped_once();
    wait::until_true("all have saved the first node's key", LIMIT, || {
        (0..3).all(|host| site.key(host) == site.key(SERVERS))
    });
    let key = site.key(0).expect("a saved key").to_string();
    let node = &site.nodes[0];
    let paths = [
        "/api/v1/cluster",
        "/api/v1/status/config",
        "/agent/api/v1/configs",
        "/metrics",
    ];
    let pages = paths.map(|path| node.send("GET", path, &[], "").expect(200).text());
    for text in pages.into_iter().chain([node.process().log()]) {
        assert!(!text.replace(' ', "").contains(&key[1..40]), "{text}");
    }
}

#[test]
#[ignore = "takes half a minute; runs with --deep"]
fn the_cluster_outlives_its_store_and_the_stores_data() {
    let Some(mut site) = Site::start() else {
        return;
    };
    // The cache may lack the changes of the last second.
    let cache = site.dir.path().join("n0/data-ringscrape/service/etcd");
    wait::until_true("the configurations are cached", LIMIT, || {
        std::fs::read(&cache)
            .is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("fleet-001"))
    });
    site.etcd.kill();
    site.nodes[0].kill();
    site.nodes[0].spawn_without_flags();
    site.nodes[0]
        .process()
        .wait_for_log("cannot use the store of `lifecycler.ring`");
    site.wait_each_scraped_once();

    // A new node is the first to write to the empty store, and has to give up its key.
    let key = site.key(0);
    std::fs::remove_dir_all(site.dir.path().join("etcd")).expect("cannot remove etcd's data");
    site.nodes
        .iter_mut()
        .for_each(|node| node.signal(libc::SIGSTOP));
    site.etcd.run();
    let mut new = site.spawn(3);
    new.wait_ready();
    new.put_all(&site.fleet.configs(2, &[])).expect(200);
    assert_ne!(site.key(3), key);
    site.nodes
        .iter_mut()
        .for_each(|node| node.signal(libc::SIGCONT));
    site.nodes.push(new);
    site.wait_each_scraped_once();
    wait::until_true("all have the old key", LIMIT, || {
        (0..4).all(|host| site.key(host) == key)
    });
}
