//! Three nodes that write to a real Prometheus without an out-of-order window, through a proxy that
//! can fail for single nodes.

use std::collections::{BTreeSet, HashSet};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::server::{Request, Server, answer};
use ringscrape_tests::wait;
use serde_json::{Value, json};

pub(super) const TARGETS: usize = 60;
pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
pub(super) const LIMIT: Duration = Duration::from_secs(90);

pub(super) struct Bed {
    pub(super) nodes: Vec<Node>,
    pub(super) prometheus: Prometheus,
    /// The count of all scrapes so far. Each scrape gets a unique number as the value of the metric
    /// `x`.
    scrapes: Arc<AtomicU64>,
    exporter: Exporter,
    proxy: Server,
    /// The nodes whose remote-write requests fail.
    cut: Arc<Mutex<BTreeSet<&'static str>>>,
    /// The status that they get.
    pub(super) status: Arc<AtomicU16>,
    dir: tempfile::TempDir,
}

impl Bed {
    /// Prepares the nodes without starting them. `None` if Prometheus is not installed.
    pub(super) fn new() -> Option<Self> {
        Self::exposing(|number| format!("x {number}\n"))
    }

    /// Like `new`. `page` gets the number of the scrape, which is to be the value of `x`.
    pub(super) fn exposing(page: fn(u64) -> String) -> Option<Self> {
        let prometheus = Prometheus::start(&[])?;
        let dir = temp_dir();
        let scrapes = Arc::new(AtomicU64::new(0));
        let counter = scrapes.clone();
        let exporter = Exporter::start(move |_| Page::text(page(counter.fetch_add(1, SeqCst))));
        let cut = Arc::new(Mutex::new(BTreeSet::new()));
        let status = Arc::new(AtomicU16::new(503));
        let is_cut = cut.clone();
        let error = status.clone();
        let to = prometheus.address;
        let proxy = Server::start(&[Ipv4Addr::LOCALHOST.into()], 0, move |request, stream| {
            let token = request.header("authorization").unwrap_or_default();
            if is_cut
                .lock()
                .expect("the lock is not poisoned")
                .contains(token.trim_start_matches("Bearer "))
            {
                return answer(stream, error.load(SeqCst), &[], b"");
            }
            let (status, body) = forward(request, to)?;
            answer(stream, status, &[], body.as_bytes())
        });
        let mut bed = Self {
            nodes: Vec::new(),
            prometheus,
            scrapes,
            exporter,
            proxy,
            cut,
            status,
            dir,
        };
        bed.set_flags(&[]);
        for name in NAMES {
            write_file(bed.file(name, "token"), name);
        }
        bed.discover(&NAMES, 0..TARGETS, "old");
        Some(bed)
    }

    /// Gives the nodes further flags, before any is started.
    pub(super) fn set_flags(&mut self, more: &[&str]) {
        // A node that stalls on a busy machine must not be declared dead.
        let flags = [&["--cluster.detection-time=10s"], more].concat();
        self.nodes = node::on_loopback(self.dir.path(), &NAMES, &self.config(json!({})), &flags);
    }

    /// Starts the nodes, and waits until they share the targets and their samples arrive.
    pub(super) fn running() -> Option<Self> {
        let mut bed = Self::new()?;
        (0..NAMES.len()).for_each(|index| bed.start(index));
        node::wait_shared(&bed.nodes, TARGETS);
        bed.wait_rounds(3);
        bed.wait_all_arrived();
        Some(bed)
    }

    pub(super) fn file(&self, node: &str, name: &str) -> PathBuf {
        self.dir.path().join(node).join(name)
    }

    /// A node's configuration, with further settings of its one job.
    pub(super) fn config(&self, mut job: Value) -> String {
        job["job_name"] = "fleet".into();
        if job.get("http_sd_configs").is_none() {
            job["file_sd_configs"] = json!([{"files": ["targets.json"]}]);
        }
        let endpoint = json!({
            "name": "main",
            "url": format!("http://{}/api/v1/write", self.proxy.address()),
            "authorization": {"credentials_file": "token"},
            "queue_config": {"batch_send_deadline": "1s"},
        });
        let global = json!({"scrape_interval": "2s"});
        json!({"global": global, "scrape_configs": [job], "remote_write": [endpoint]}).to_string()
    }

    pub(super) fn groups(&self, targets: std::ops::Range<usize>, folder: &str) -> String {
        let group = |n| {
            let labels =
                json!({"__metrics_path__": format!("/{folder}/{n}"), "instance": format!("t{n}")});
            json!({"targets": [self.exporter.address()], "labels": labels})
        };
        Value::from_iter(targets.map(group)).to_string()
    }

    /// Replaces the target files of these nodes, so that they discover `targets`.
    pub(super) fn discover(&self, nodes: &[&str], targets: std::ops::Range<usize>, folder: &str) {
        for name in nodes {
            write_file(self.file(name, "new"), self.groups(targets.clone(), folder));
            std::fs::rename(self.file(name, "new"), self.file(name, "targets.json"))
                .expect("the file can be replaced");
        }
    }

    pub(super) fn start(&mut self, index: usize) {
        self.spawn(index);
        self.nodes[index].wait_ready();
    }

    pub(super) fn spawn(&mut self, index: usize) {
        let peers = node::addresses(&self.nodes);
        self.nodes[index].spawn(&peers);
    }

    /// Makes the receiver fail for exactly these nodes.
    pub(super) fn cut(&self, nodes: &[&'static str]) {
        *self.cut.lock().expect("the lock is not poisoned") = nodes.iter().copied().collect();
    }

    pub(super) fn scrapes(&self) -> u64 {
        self.scrapes.load(SeqCst)
    }

    /// Waits until there have been as many scrapes as all targets have in `rounds` intervals.
    #[track_caller]
    pub(super) fn wait_rounds(&self, rounds: u64) {
        let wanted = self.scrapes() + rounds * TARGETS as u64;
        wait::until_true("the targets are scraped", LIMIT, || {
            self.scrapes() >= wanted
        });
    }

    /// Waits until Prometheus has every scrape so far.
    #[track_caller]
    pub(super) fn wait_all_arrived(&self) {
        self.wait_arrived(0..self.scrapes());
    }

    #[track_caller]
    pub(super) fn wait_arrived(&self, scrapes: std::ops::Range<u64>) {
        let missing = || {
            let samples = self.prometheus.samples("x[1h]");
            let has = HashSet::<u64>::from_iter(samples.iter().map(|(_, value)| *value as u64));
            Vec::from_iter(scrapes.clone().filter(|number| !has.contains(number)))
        };
        let state = || format!("missing of {scrapes:?}: {:?}", missing());
        wait::until("all scrapes have arrived", LIMIT, state, || {
            // Poll more slowly than usual, because the query is expensive.
            std::thread::sleep(Duration::from_millis(300));
            missing().is_empty().then_some(())
        });
    }

    /// Waits until this many series match `selector` and are not marked stale.
    #[track_caller]
    pub(super) fn wait_series(&self, selector: &str, count: usize) {
        let found = || self.prometheus.samples(selector).len();
        let state = || format!("{} of {selector}", found());
        wait::until("ended series are marked", LIMIT, state, || {
            (found() == count).then_some(())
        });
    }

    /// Waits until `cluster status --check` on the first node fails, and names this problem.
    #[track_caller]
    pub(super) fn wait_problem(&self, problem: &str) {
        let status = || self.nodes[0].command(&["status", "--check"]);
        wait::until(
            "the status names the problem",
            LIMIT,
            || status().text(),
            || {
                std::thread::sleep(Duration::from_millis(300));
                Some(status()).filter(|output| output.text().contains(problem))
            },
        )
        .expect(1);
    }
}

/// Passes a request on, and returns the response's status and body.
fn forward(request: &Request, to: SocketAddr) -> std::io::Result<(u16, String)> {
    let mut head = format!("POST {} HTTP/1.0\r\n", request.target);
    for (name, value) in &request.headers {
        head += &format!("{name}: {value}\r\n");
    }
    let mut stream = TcpStream::connect(to)?;
    stream.write_all(&[head.as_bytes(), b"\r\n", &request.body].concat())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let status = response
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok());
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status.unwrap_or(502), body.to_owned()))
}
