//! Cluster tests: real nodes scrape a fleet of synthetic targets and write to a verifying receiver.
//! Membership changes must not miss or double a scrape, or lose a sample.

mod aggregation;
mod backlog;
mod cardinality;
mod clock_steps;
mod clocks;
mod costs;
mod crash;
mod demo;
mod discovery;
mod faults;
mod forgetting;
mod growth;
mod names;
mod pages;
mod planned;
mod renaming;
mod replicas;
mod series_limits;
mod sick;
mod upgrade;

use std::path::Path;
use std::time::Duration;

use ringscrape_tests::files::temp_dir;
use ringscrape_tests::load::{Fleet, Sink, Size};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use serde_json::Value;

/// A fleet of targets, a remote-write receiver, and the node configuration that connects them.
struct Testbed {
    dir: tempfile::TempDir,
    fleet: Fleet,
    sink: Sink,
}

impl Testbed {
    /// Starts the fleet and the receiver on the host given by `place`.
    fn new(size: Size, place: &Place) -> Self {
        let dir = temp_dir();
        let fleet = Fleet::start(dir.path(), size, place);
        let sink = Sink::start(dir.path(), size, place, &[]);
        Self { dir, fleet, sink }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    /// A node's configuration; `settings` are further lines of its one job, indented by 4.
    fn config(&self, settings: &str) -> String {
        let file = self.fleet.targets_file.display();
        let discovery = format!("    file_sd_configs:\n      - files: ['{file}']\n");
        self.config_with(&discovery, settings)
    }

    /// A node's configuration, with the lines `discovery` and `settings` in its one job.
    fn config_with(&self, discovery: &str, settings: &str) -> String {
        format!(
            "global:\n  scrape_interval: {0}s\n  scrape_timeout: {0}s\n\
             scrape_configs:\n  - job_name: fleet\n{discovery}{settings}\
             remote_write:\n  - url: {1}\n",
            self.fleet.size.interval_s,
            self.sink.url(),
        )
    }

    fn node(&self, name: &str, flags: &[&str], place: Place) -> Node {
        Node::new(self.path(), name, &self.config(""), flags, place)
    }

    fn nodes(&self, names: &[&str], flags: &[&str]) -> Vec<Node> {
        node::on_loopback(self.path(), names, &self.config(""), flags)
    }

    /// Starts the first `count` nodes, and waits until they have scraped the whole fleet.
    fn start(&self, nodes: &mut [Node], count: usize) {
        let peers = node::addresses(nodes);
        for node in &mut nodes[..count] {
            node.start(&peers);
        }
        self.wait_shared(nodes, 0);
        self.fleet.wait_all_scraped();
    }

    /// Waits until the running nodes share the fleet, and then for `rounds` rounds of scrapes.
    #[track_caller]
    fn wait_shared(&self, nodes: &[Node], rounds: u64) {
        node::wait_shared(nodes, self.fleet.size.targets);
        self.fleet.wait_rounds(rounds);
    }

    /// Asserts that every scheduled scrape so far happened exactly once.
    fn assert_exactly_once(&self, when: &str) {
        self.assert_all_scraped(when);
        let (doubled, first) = self.assert_none_missed(when);
        assert_eq!(doubled, 0, "{when}: slots doubled; {first}");
    }

    /// Asserts that no scheduled scrape was missed. Returns the number of doubled scrapes, and
    /// example targets.
    fn assert_none_missed(&self, when: &str) -> (u64, String) {
        let (missed, doubled, first) = self.slots(when);
        assert_eq!(missed, 0, "{when}: slots missed; {first}");
        (doubled, first)
    }

    /// Prints and returns the numbers of missed and doubled scrapes, with up to five affected
    /// targets.
    fn slots(&self, when: &str) -> (u64, u64, String) {
        let seen = self.fleet.report();
        let slots = |name: &str| seen[name].as_u64().unwrap_or(u64::MAX);
        let missed = slots("slots_missed");
        let doubled = slots("slots_doubled");
        let scrapes = &seen["scrapes"];
        eprintln!("{when}: {scrapes} scrapes, {missed} slots missed, {doubled} doubled");
        let off = seen["off_grid"].as_array().cloned().unwrap_or_default();
        let first: Vec<String> = off.iter().take(5).map(Value::to_string).collect();
        (missed, doubled, first.join(", "))
    }

    /// Checks that each target was scraped in the last two rounds.
    fn assert_all_scraped(&self, when: &str) {
        let span = Duration::from_millis(self.fleet.size.interval_s * 2_500);
        let arrivals = self.fleet.arrivals_ago_ms(span);
        let forgotten = arrivals.iter().filter(|(_, ago)| ago.is_empty());
        let forgotten: Vec<&String> = forgotten.map(|(instance, _)| instance).collect();
        let first = &forgotten[..forgotten.len().min(5)];
        assert!(
            forgotten.is_empty(),
            "{when}: {} targets, as {first:?}",
            forgotten.len()
        );
    }

    /// Asserts that the receiver saw no gap, no duplicate, and no false or missing staleness
    /// marker.
    fn assert_received(&self, when: &str) {
        let report = self.sink.report();
        eprintln!(
            "{when}: received {} samples: {}",
            report["samples"], report["reason"]
        );
        let findings = report["findings"]
            .as_object()
            .expect("a report has findings");
        let wrong: Vec<_> = findings
            .iter()
            .filter(|(_, n)| n.as_u64() != Some(0))
            .collect();
        assert!(
            wrong.is_empty(),
            "{when}: {wrong:?}; {:?}",
            report["defects"]
                .as_array()
                .map(|list| &list[..list.len().min(5)])
        );
    }
}
