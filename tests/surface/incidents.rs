//! Takes three nodes through incidents and their runbooks, while Prometheus evaluates the alerts.
//!
//! The nodes are watched in both ways at once: as the job `inside` they scrape themselves and leave
//! discovery like pods, and as the job `outside` Prometheus scrapes them.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::write_file;
use ringscrape_tests::isolation::{isolated, shell, try_shell};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use ringscrape_tests::{debian, wait};
use serde_json::json;

const TARGETS: u64 = 30;

/// How many seconds stand for a minute of the rules. With 60 they run as shipped.
fn minute_s() -> u64 {
    let given = std::env::var("RINGSCRAPE_TEST_MINUTE_S");
    given.map_or(6, |text| text.parse().expect("a number"))
}

fn limit() -> Duration {
    Duration::from_secs(120 + 15 * minute_s())
}

fn scaled_rules() -> String {
    let mut rules = include_str!("../../tools/deploy/monitoring/alerts.yml").to_owned();
    for minutes in [30, 15, 10, 7, 5, 3, 2, 1] {
        let seconds = minutes * minute_s();
        rules = rules.replace(&format!("{minutes}m"), &format!("{seconds}s"));
    }
    let rules = rules.replace("> 120", &format!("> {}", 2 * minute_s()));
    rules.replace("< 600", &format!("< {}", 10 * minute_s()))
}

/// Posts a request of remote write, and returns the response.
fn forward(to: SocketAddr, body: &[u8]) -> Option<ScriptedResponse> {
    let mut stream = TcpStream::connect(to).ok()?;
    let mut response = String::new();
    let length = body.len();
    let head = format!("POST /api/v1/write HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
    stream.read_to_string(&mut response).ok()?;
    let status = response.split(' ').nth(1)?.parse().ok()?;
    Some(ScriptedResponse::status(status).with_body(response.split_once("\r\n\r\n")?.1))
}

fn list(file: &str, nodes: &[Node]) {
    let group = |node: &Node| json!({"targets": [node.web], "labels": {"pod": node.name}});
    write_file(
        file,
        json!(Vec::from_iter(nodes.iter().map(group))).to_string(),
    );
}

struct Bed {
    nodes: Vec<Node>,
    config: String,
    prometheus: Prometheus,
    exporter: Exporter,
    /// Checks the token before Prometheus.
    _gateway: Recorder,
}

impl Bed {
    fn start() -> Option<Self> {
        let interval = minute_s().div_ceil(6);
        let global =
            format!("global: {{scrape_interval: {interval}s, evaluation_interval: {interval}s}}");
        write_file("rules.yml", scaled_rules());
        let jobs = "[{job_name: outside, file_sd_configs: [{files: [outside.json]}]}]";
        write_file(
            "server.yml",
            format!("{global}\nrule_files: [rules.yml]\nscrape_configs: {jobs}"),
        );
        let lookback = format!("--query.lookback-delta={}s", 5 * minute_s());
        let here = std::env::current_dir().expect("a working directory");
        let prometheus = Prometheus::with_config(&here.join("server.yml"), &[&lookback])?;
        let address = prometheus.address;
        let gateway = Recorder::judging(move |request| match request.header("authorization") {
            Some("Bearer old") if Path::new("revoked").exists() => {
                ScriptedResponse::status(401).with_body("token revoked")
            }
            _ => forward(address, &request.body).unwrap_or(ScriptedResponse::status(502)),
        });
        let exporter = Exporter::start(|scrape| {
            let explodes = scrape.request.path().ends_with("/7") && Path::new("exploded").exists();
            let line = |user| format!("visits{{user=\"{user}\"}} {}\n", scrape.number * user);
            let users = if explodes { 0..5_000 } else { 0..20 };
            Page::text(String::from_iter(users.map(line)) + "orders 1\n")
        });
        write_file("token", "old");
        let config = format!(
            "{global}
remote_write: [{{name: main, url: '{}', compression: snappy, bearer_token_file: ../token}}]
scrape_configs:
- {{job_name: inside, file_sd_configs: [{{files: [../inside.json]}}]}}
- job_name: shop
  series_limit: 100
  file_sd_configs: [{{files: [../shop.json]}}]
",
            gateway.url("w")
        );
        let nodes = node::on_loopback(&here, &["a", "b", "c"], &config, &[]);
        let mut bed = Self {
            nodes,
            config,
            prometheus,
            exporter,
            _gateway: gateway,
        };
        bed.list_shop(TARGETS);
        list("inside.json", &bed.nodes);
        list("outside.json", &bed.nodes);
        (0..3).for_each(|index| bed.start_node(index));
        bed.wait_healthy();
        Some(bed)
    }

    fn start_node(&mut self, index: usize) {
        let peers = node::addresses(&self.nodes);
        self.nodes[index].start(&peers);
    }

    fn list_shop(&self, count: u64) {
        let groups = (0..count).map(|n| {
            let labels = json!({"__metrics_path__": format!("/{n}"), "instance": n.to_string()});
            json!({"targets": [self.exporter.address()], "labels": labels})
        });
        write_file("shop.json", json!(Vec::from_iter(groups)).to_string());
    }

    fn ask(&self, line: &str) -> String {
        let address = format!("--address={}", self.nodes[0].web);
        run(cli(&Vec::from_iter(line.split(' '))).arg(address)).text()
    }

    fn wait(&self, what: &str, is_so: impl Fn() -> bool) {
        let state = || {
            format!(
                "{:?}\n{}",
                self.alerts("ALERTS"),
                self.ask("cluster status")
            )
        };
        wait::until(what, limit(), state, || {
            std::thread::sleep(Duration::from_secs(1));
            is_so().then_some(())
        });
    }

    fn wait_for(&self, query: &str) {
        self.wait(query, || !self.prometheus.samples(query).is_empty());
    }

    fn alerts(&self, query: &str) -> BTreeSet<String> {
        let all = self.prometheus.samples(query).into_iter();
        let names = all.map(|(labels, _)| format!("{} {}", labels["alertname"], labels["job"]));
        names
            .map(|name| name.replace('"', "").replace("Ringscrape", ""))
            .collect()
    }

    /// Waits until all targets and nodes have fresh samples, and no critical alert is even pending.
    fn wait_healthy(&self) {
        let all = TARGETS as usize + 2 * self.nodes.len();
        let age = minute_s();
        self.wait_for(&format!(
            "count(up == 1 and time() - timestamp(up) < {age}) == {all} \
             and count(sum by (job) (prometheus_target_scrape_pool_targets) > {TARGETS}) == 2 \
             unless on () ALERTS{{severity='critical'}}"
        ));
    }

    /// Waits for the alerts of both jobs, and for a status with one incident that says `parts`.
    fn wait_incident(&self, [inside, outside]: [&str; 2], parts: &[&str]) {
        for (name, job) in [(inside, "inside"), (outside, "outside")] {
            let labels = format!("alertname='Ringscrape{name}',job='{job}',alertstate='firing'");
            self.wait_for(&format!("count(ALERTS{{{labels}}}) == 1"));
        }
        self.wait("the status has one incident", || {
            let text = self.ask("cluster status");
            text.matches("/runbooks#").count() == 1 && parts.iter().all(|part| text.contains(part))
        });
    }

    /// Waits for the end of these alerts, and checks that no other critical one has ever fired.
    fn wait_over(&self, [inside, outside]: [&str; 2]) {
        self.wait_for(&format!(
            "absent(ALERTS{{alertname=~'Ringscrape({inside}|{outside})'}})"
        ));
        self.wait_healthy();
        let mut paged = self.alerts("ALERTS{severity='critical',alertstate='firing'}[1d]");
        paged.remove(&format!("{inside} inside"));
        paged.remove(&format!("{outside} outside"));
        assert_eq!(paged, BTreeSet::new());
        self.wait("the status has no incident", || {
            let text = self.ask("cluster status");
            !text.lines().any(|line| line.starts_with("! "))
        });
    }

    /// Gives a false alert the time to fire.
    fn wait_minutes(&self, minutes: u64) {
        let now = self.prometheus.samples("vector(time())")[0].1 as u64;
        self.wait_for(&format!("vector(time()) > {}", now + minutes * minute_s()));
    }
}

#[test]
#[ignore = "runs with --deep"]
fn a_revoked_token() {
    isolated(|| {
        let Some(bed) = Bed::start() else { return };
        let alerts = ["SamplesNotArriving", "RemoteWriteBehind"];
        write_file("revoked", "");
        bed.wait_incident(
            alerts,
            &[
                "responds with 401",
                "token revoked",
                "on a, b, c will fill the disk",
            ],
        );
        write_file("token", "new");
        bed.wait_over(alerts);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn a_full_disk() {
    isolated(|| {
        shell("mkdir -p c/data; mount -t tmpfs -o size=32m none c/data");
        let Some(bed) = Bed::start() else { return };
        try_shell("head -c 32M /dev/zero > c/data/filler").unwrap_err();
        bed.wait_incident(["LogNotWritten"; 2], &["c has a full disk"]);
        assert_contains(&run(&mut cli(&["wal", "stats", "c/data"])).stdout, "main");
        shell("mount -o remount,size=64m c/data");
        bed.wait_over(["LogNotWritten"; 2]);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn a_hung_disk() {
    /// A process cannot be killed while it writes to a frozen disk.
    struct Thaw;
    impl Drop for Thaw {
        fn drop(&mut self) {
            let _ = try_shell("fsfreeze --unfreeze c/data");
        }
    }
    isolated(|| {
        if debian::program("/sbin/mkfs.ext4", "e2fsprogs").is_none() {
            return;
        }
        shell("mkdir -p c/data; mkfs.ext4 -q disk 128M");
        if try_shell("mount -o loop disk c/data").is_err() {
            return eprintln!("skipped by the kernel: this test needs a loop device");
        }
        let Some(bed) = Bed::start() else { return };
        let thaw = Thaw;
        shell("mountpoint c/data; fsfreeze --freeze c/data");
        bed.wait_incident(["LogNotWritten"; 2], &["A disk does not respond"]);
        drop(thaw);
        bed.wait_over(["LogNotWritten"; 2]);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn a_lost_node() {
    isolated(|| {
        let Some(mut bed) = Bed::start() else { return };
        bed.nodes[2].kill();
        list("inside.json", &bed.nodes[..2]);
        bed.wait_incident(["Down"; 2], &["c is dead"]);
        bed.start_node(2);
        list("inside.json", &bed.nodes);
        bed.wait_over(["Down"; 2]);

        // This time it does not return.
        bed.nodes[2].kill();
        list("inside.json", &bed.nodes[..2]);
        list("outside.json", &bed.nodes[..2]);
        bed.wait_incident(["Down"; 2], &["c is dead"]);
        bed.nodes[2] =
            node::on_loopback(Path::new("elsewhere"), &["c"], &bed.config, &[]).remove(0);
        shell("cp token *.json elsewhere");
        bed.start_node(2);
        bed.nodes.remove(2).stop();
        bed.wait_over(["Down"; 2]);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn empty_discovery() {
    isolated(|| {
        let Some(bed) = Bed::start() else { return };
        bed.list_shop(0);
        bed.wait_incident(["JobVanished"; 2], &["no target of job shop (also b, c)"]);
        assert_contains(&bed.ask("explain --job shop"), "found no such target");
        bed.list_shop(TARGETS);
        bed.wait_over(["JobVanished"; 2]);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn an_exploding_target() {
    isolated(|| {
        let Some(bed) = Bed::start() else { return };
        write_file("exploded", "");
        bed.wait_incident(["SeriesRefused"; 2], &["series_limit in job shop"]);
        assert_contains(&bed.ask("top labels --job shop --metric visits"), "user");
        let rule = "{source_labels: [__name__], regex: visits, action: drop}";
        for node in &bed.nodes {
            node.reload(&format!("{}  metric_relabel_configs: [{rule}]", bed.config));
        }
        bed.wait_over(["SeriesRefused"; 2]);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn a_rollout_a_scale_in_and_a_restart_of_the_receiver_page_nobody() {
    isolated(|| {
        let Some(mut bed) = Bed::start() else { return };
        for index in 0..3 {
            bed.nodes[index].stop();
            bed.start_node(index);
        }
        bed.wait_healthy();
        bed.nodes.remove(2).stop();
        list("inside.json", &bed.nodes);
        list("outside.json", &bed.nodes);
        bed.wait_minutes(7);
        bed.prometheus.stop();
        let lag = || bed.nodes[0].metric("ringscrape_remote_storage_lag_seconds", &[]);
        bed.wait("there is a backlog", || lag() as u64 > 3 * minute_s());
        bed.prometheus.resume();
        bed.wait_minutes(7);
        bed.wait_over([""; 2]);
    });
}
