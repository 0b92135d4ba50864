//! Starts and controls ringscrape cluster nodes through their command line and HTTP API.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::command::{Output, run};
use crate::engine::{metrics_page, sum_of_metric};
use crate::files::write_file;
use crate::http::{self, Response};
use crate::place::Place;
use crate::process::Process;
use crate::wait;

const LIMIT: Duration = Duration::from_secs(60);

/// A cluster node, which may be running or stopped.
pub struct Node {
    /// The node's name in the cluster.
    pub name: String,
    dir: PathBuf,
    place: Place,
    /// The address on which the node listens for other nodes.
    pub gossip: SocketAddr,
    /// The address of the node's API and web pages.
    pub web: SocketAddr,
    program: Option<PathBuf>,
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    running: Option<Process>,
}

impl Node {
    /// Prepares a node without starting it. `config` is the text of its configuration file.
    pub fn new(dir: &Path, name: &str, config: &str, flags: &[&str], place: Place) -> Self {
        let dir = dir.join(name);
        fs::create_dir_all(&dir).expect("cannot make a node's directory");
        write_file(dir.join("config.yml"), config);
        Self {
            name: name.to_owned(),
            dir,
            gossip: place.address(7946),
            web: place.address(9095),
            place,
            program: None,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            variables: Vec::new(),
            running: None,
        }
    }

    /// Sets an environment variable for the node's next start.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Sets the program of a node on loopback for its next start; `None` is the one under test.
    pub fn set_program(&mut self, program: Option<PathBuf>) {
        self.program = program;
    }

    /// Sets the number of shards for the next start.
    pub fn set_shards(&mut self, count: usize) {
        self.flags.retain(|flag| !flag.starts_with("--shards"));
        self.flags.push(format!("--shards={count}"));
    }

    /// Starts the node with these join addresses, and waits until it is ready.
    pub fn start(&mut self, join: &str) {
        self.spawn(join);
        self.wait_ready();
    }

    /// Starts the node without waiting. `join` is the value of `--cluster.join-addresses`.
    pub fn spawn(&mut self, join: &str) {
        let mut command = self
            .program
            .as_ref()
            .map_or_else(|| self.place.command(), Command::new);
        command.current_dir(&self.dir);
        command.args(["run", "--config.file=config.yml", "--storage.path=data"]);
        command.arg(format!("--web.listen-address={}", self.web));
        command.args(["--web.enable-lifecycle", "--cluster.enabled"]);
        if !self.flags.iter().any(|flag| flag.starts_with("--shards")) {
            command.arg("--shards=1");
        }
        command.arg(format!("--cluster.node-name={}", self.name));
        command.arg(format!("--cluster.listen-address={}", self.gossip));
        command.arg(format!("--cluster.join-addresses={join}"));
        command.args(&self.flags).envs(self.variables.clone());
        self.running = Some(Process::spawn(&self.name, &mut command));
    }

    /// Starts a node on loopback as a process without a cluster, and waits until it is ready.
    pub fn start_alone(&mut self) {
        let mut command = self.place.command();
        command.current_dir(&self.dir);
        command.args(["run", "--config.file=config.yml", "--storage.path=data"]);
        command.arg(format!("--web.listen-address={}", self.web));
        self.running = Some(Process::spawn(&self.name, &mut command));
        self.wait_ready();
    }

    /// Starts a node in a namespace with only its configuration file, without waiting.
    pub fn spawn_without_flags(&mut self) {
        assert!(
            matches!(self.place, Place::Host(..)),
            "it takes fixed ports"
        );
        self.web = SocketAddr::from(([127, 0, 0, 1], 9095));
        let mut command = self.place.command();
        command.current_dir(&self.dir);
        command.args(["run", "--config.file=config.yml"]);
        self.running = Some(Process::spawn(&self.name, &mut command));
    }

    /// Waits until `/-/ready` returns 200.
    pub fn wait_ready(&mut self) {
        let process = self.running.as_mut().expect("the node runs");
        process.wait_serving(|| self.place.get(self.web, "/-/ready"));
    }

    /// The node's process. Panics if the node is not running.
    pub fn process(&self) -> &Process {
        self.running.as_ref().expect("the node runs")
    }

    /// Sends SIGTERM, so that the node leaves the cluster gracefully, and waits for it to exit.
    pub fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        self.wait_stopped();
    }

    /// Waits for a node that was sent SIGTERM to exit.
    pub fn wait_stopped(&mut self) {
        let status = self.running.take().expect("the node runs").wait(LIMIT);
        assert!(status.success(), "{} ended with {status}", self.name);
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        self.running.take().expect("the node runs").kill();
    }

    /// Sends a signal (a `libc::SIG*` number).
    pub fn signal(&mut self, signal: i32) {
        self.running.as_mut().expect("the node runs").signal(signal);
    }

    /// Replaces the node's configuration file and reloads it.
    pub fn reload(&self, config: &str) {
        write_file(self.dir.join("config.yml"), config);
        self.send("POST", "/-/reload", &[], "").expect(200);
    }

    /// Sends a request to the node's API. Panics if there is no response.
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let request = || http::send(self.web, method, path, headers, body);
        self.place.request(request).expect("the node answers")
    }

    /// Stores a configuration.
    pub fn put(&self, name: &str, text: &str) -> Response {
        self.send("PUT", &format!("/agent/api/v1/config/{name}"), &[], text)
    }

    /// Deletes a stored configuration.
    pub fn delete(&self, name: &str) -> Response {
        self.send("DELETE", &format!("/agent/api/v1/config/{name}"), &[], "")
    }

    /// Stores named configurations in one batch.
    pub fn put_all(&self, configs: &[(String, String)]) -> Response {
        let put = |(name, text): &(_, _)| json!({"action": "put", "name": name, "value": text});
        let batch = json!({"changes": configs.iter().map(put).collect::<Value>()});
        self.send("POST", "/agent/api/v1/configs", &[], &batch.to_string())
    }

    /// The revisions of the stored configurations by name, and whether the store is available.
    pub fn revisions(&self) -> Option<(BTreeMap<String, u64>, bool)> {
        let path = "/agent/api/v1/configs?details=true&stale=true&limit=10000";
        let data = self.get(path)?.json()["data"].take();
        let item =
            |value: &Value| Some((value["name"].as_str()?.into(), value["revision"].as_u64()?));
        let items = data["items"].as_array()?.iter().filter_map(item);
        Some((items.collect(), data["store_error"].is_null()))
    }

    /// The cluster-wide status of a stored configuration.
    pub fn config_status(&self, name: &str) -> Option<Value> {
        let response = self.get(&format!("/api/v1/cluster/configs?name={name}"))?;
        response.json()["data"]["configs"].as_array_mut()?.pop()
    }

    /// Runs `ringscrape cluster` against this node.
    pub fn command(&self, words: &[&str]) -> Output {
        let address = format!("--address={}", self.web);
        run(self.place.command().arg("cluster").args(words).arg(address))
    }

    fn get(&self, path: &str) -> Option<Response> {
        let response = self.place.get(self.web, path).ok()?;
        (response.status == 200).then_some(response)
    }

    /// The `instance` label of each target that this node scrapes.
    pub fn instances(&self) -> Vec<String> {
        let response = self.get("/api/v1/targets?state=active");
        let json = response.expect("the node lists its targets").json();
        let targets = json["data"]["activeTargets"].as_array().cloned();
        let instance = |target: Value| target["labels"]["instance"].as_str().map(str::to_owned);
        targets.into_iter().flatten().filter_map(instance).collect()
    }

    /// All targets of the fleet, as `/api/v1/cluster/targets` lists them.
    pub fn fleet(&self) -> Vec<Value> {
        let mut all = Vec::new();
        loop {
            let path = format!("/api/v1/cluster/targets?limit=1000&offset={}", all.len());
            let response = self.get(&path).expect("the node answers").json();
            let page = response["data"]["targets"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            if page.is_empty() {
                return all;
            }
            all.extend(page);
        }
    }

    /// The members' pending ownership changes; `None` if the node does not respond.
    fn planned_changes(&self) -> Option<Vec<Value>> {
        let json = self.get("/api/v1/cluster")?.json();
        let members = json["data"]["members"].as_array()?;
        let changes = members.iter().map(|member| member["nextChange"].clone());
        Some(changes.filter(|change| !change.is_null()).collect())
    }

    /// The number of targets that this node scrapes.
    pub fn targets(&self) -> u64 {
        self.metric("prometheus_target_scrape_pool_targets", &[]) as u64
    }

    /// Sums one of the node's own metrics, as [`sum_of_metric`] does. Panics if the node does not
    /// run, or does not respond in time.
    #[track_caller]
    pub fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        assert!(self.running.is_some(), "{} does not run", self.name);
        let page = metrics_page(|| self.place.get(self.web, "/metrics"));
        sum_of_metric(&page, name, labels)
    }
}

/// Prepares nodes on loopback with the same configuration, without starting them.
pub fn on_loopback(dir: &Path, names: &[&str], config: &str, flags: &[&str]) -> Vec<Node> {
    let node = |name: &&str| Node::new(dir, name, config, flags, Place::Loopback);
    names.iter().map(node).collect()
}

/// The value of `--cluster.join-addresses` that names these nodes.
pub fn addresses(nodes: &[Node]) -> String {
    let all: Vec<String> = nodes.iter().map(|node| node.gossip.to_string()).collect();
    all.join(",")
}

/// Waits until the running nodes together scrape this many targets, and each scrapes some.
#[track_caller]
pub fn wait_shared<'a>(nodes: impl IntoIterator<Item = &'a Node>, targets: usize) {
    let running: Vec<&Node> = nodes.into_iter().filter(|n| n.running.is_some()).collect();
    // The targets' ports differ from run to run, and so do their owners.
    let count = running.len() as f64;
    let chance = count * (1.0 - 1.0 / count).powf(targets as f64);
    assert!(
        chance < 0.001,
        "one of {count} nodes would too often get none of {targets} targets; use more targets"
    );
    let shares = || -> Vec<u64> { running.iter().map(|node| node.targets()).collect() };
    let state = || {
        let status = |node: &&Node| node.get("/metrics").map_or(0, |response| response.status);
        let statuses = Vec::from_iter(running.iter().map(status));
        format!("{:?} of {targets}; /metrics answers {statuses:?}", shares())
    };
    wait::until("the targets are shared by all", LIMIT, state, || {
        let shares = shares();
        (shares.iter().sum::<u64>() == targets as u64 && !shares.contains(&0)).then_some(())
    });
}

/// Waits until the stores of all running nodes are available and equal. Returns their revisions.
#[track_caller]
pub fn wait_converged(nodes: &[Node]) -> BTreeMap<String, u64> {
    let running = nodes.iter().filter(|node| node.running.is_some());
    let lists = || running.clone().map(Node::revisions);
    let state = || format!("{:?}", lists().collect::<Vec<_>>());
    wait::until("the stores are equal", LIMIT, state, || {
        let first = lists().next()?.filter(|(_, is_available)| *is_available)?;
        let are_equal = lists().all(|list| list.as_ref() == Some(&first));
        are_equal.then_some(first.0)
    })
}

/// Waits until the node knows of no pending ownership change. Owners are then stable for a few
/// seconds.
pub fn wait_settled(node: &Node) {
    let planned = || node.planned_changes();
    let state = || format!("{:?}", planned());
    wait::until("no change is planned", LIMIT, state, || {
        planned()?.is_empty().then_some(())
    });
}
