//! Test setup for the gossip store: runs nodes and a fleet of targets in network namespaces, and
//! reports missed and doubled scrapes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringscrape_tests::files::temp_dir;
use ringscrape_tests::lan::{Lan, Wire};
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use serde_json::Value;

/// Each node has a host of its own, and the fleet has one more.
const NODES: usize = 4;
pub(super) const TARGETS: usize = 60;
pub(super) const CONFIGS: usize = 12;

pub(super) struct Net {
    pub(super) nodes: Vec<Node>,
    pub(super) fleet: Fleet,
    lan: Arc<Lan>,
    _dir: tempfile::TempDir,
}

/// The numbers of missed and doubled scrapes, by `instance`.
pub(super) struct Slots {
    pub(super) missed: BTreeMap<String, u64>,
    pub(super) doubled: BTreeMap<String, u64>,
}

pub(super) fn name(node: usize) -> String {
    format!("n{node}")
}

impl Net {
    /// Starts the fleet but no nodes yet. Returns `None` if network namespaces are not available.
    pub(super) fn new() -> Option<Self> {
        let lan = Lan::or_skip(NODES + 1)?;
        let dir = temp_dir();
        let host = |number| Place::Host(lan.clone(), number);
        let config = "scraping_service: {enabled: true, kvstore: {store: gossip}}\n";
        let flags = ["--cluster.insecure"];
        let node = |number| Node::new(dir.path(), &name(number), config, &flags, host(number));
        let size = Size {
            targets: TARGETS,
            series: 3,
            interval_s: 5,
        };
        Some(Self {
            nodes: (0..NODES).map(node).collect(),
            fleet: Fleet::start(dir.path(), size, &host(NODES)),
            lan,
            _dir: dir,
        })
    }

    pub(super) fn start(&mut self, node: usize) {
        let peers = node::addresses(&self.nodes);
        self.nodes[node].start(&peers);
    }

    /// Cuts a node off from the other nodes. All still reach the fleet.
    pub(super) fn cut(&self, node: usize) {
        let others: Vec<usize> = (0..NODES).filter(|other| *other != node).collect();
        self.lan.set_between(&[node], &others, Wire::CUT);
    }

    /// Drops this node's packets to other nodes if they exceed `packet_bytes_max`.
    pub(super) fn narrow(&self, node: usize, packet_bytes_max: usize) {
        for other in (0..NODES).filter(|other| *other != node) {
            self.lan.set_packet_bytes_max(node, other, packet_bytes_max);
        }
    }

    pub(super) fn heal(&self) {
        let all: Vec<usize> = (0..NODES).collect();
        self.lan.set_between(&all, &all, Wire::default());
        all.iter().for_each(|node| self.narrow(*node, usize::MAX));
    }

    /// Waits until these nodes share the fleet's targets.
    #[track_caller]
    pub(super) fn wait_shared(&self, nodes: &[usize]) {
        node::wait_shared(nodes.iter().map(|node| &self.nodes[*node]), TARGETS);
    }

    /// The missed and doubled scrapes since the fleet started.
    pub(super) fn slots(&self) -> Slots {
        let report = self.fleet.report();
        let off = report["off_grid"].as_array().cloned().unwrap_or_default();
        let of = |field: &str| -> BTreeMap<String, u64> {
            let count = |value: &Value| {
                let instance = value["instance"].as_str()?.to_owned();
                Some((instance, value[field].as_u64().filter(|count| *count > 0)?))
            };
            off.iter().filter_map(count).collect()
        };
        Slots {
            missed: of("missed"),
            doubled: of("doubled"),
        }
    }
}
