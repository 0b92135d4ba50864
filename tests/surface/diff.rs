//! Runs `ringscrape diff` against real receivers that Debian's Prometheus agent writes to.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringscrape_tests::command::{Output, assert_contains, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::server::{self, Server};
use ringscrape_tests::{debian, http, net, wait};
use serde_json::{Value, json};

use crate::LIMIT;

fn diff_text(config: &Value, flags: &str) -> Output {
    let dir = temp_dir();
    let mut config = config.clone();
    config["global"]["scrape_interval"] = json!("1m");
    config["global"]["scrape_timeout"] = json!("1m");
    write_file(dir.path().join("r.yml"), config.to_string());
    let mut command = cli(&["diff", "r.yml"]);
    run(command.args(flags.split_whitespace()).current_dir(&dir))
}

/// Runs `diff` on `config` with JSON output. Returns the exit code and the findings.
fn diff(config: &Value, flags: &str) -> (Option<i32>, Value) {
    let output = diff_text(config, &format!("--output json {flags}"));
    let found = serde_json::from_str(&output.stdout).unwrap_or_else(|_| json!(output.stderr));
    (output.code, found)
}

/// A job for the path `/NAME` of `exporter`.
fn job(name: &str, exporter: &Exporter) -> Value {
    json!({
        "job_name": name,
        "metrics_path": format!("/{name}"),
        "static_configs": [{"targets": [exporter.address()]}],
    })
}

fn config(receiver: SocketAddr, site: &str, jobs: Vec<Value>) -> Value {
    json!({
        "global": {"scrape_interval": "1s", "external_labels": {"site": site}},
        "scrape_configs": jobs,
        "remote_write": [{
            "url": format!("http://{receiver}/api/v1/write"),
            "queue_config": {"batch_send_deadline": "100ms"},
            "write_relabel_configs":
                [{"source_labels": ["__name__"], "regex": "unsent", "action": "drop"}],
        }],
    })
}

fn finds_each_difference(receiver: SocketAddr) {
    if !Engine::Agent.is_there() {
        return;
    }
    let exporter = Exporter::start(|scrape| match scrape.request.path() {
        "/shop" => Page::text(
            "kept 1\nunsent 1\nown{site=\"own\"} 1\nold 1\nextra 1\nm{a=\"1\"} 1\nm{a=\"2\"} 1\n",
        ),
        "/wait" => Page::text("# TYPE s summary\ns{quantile=\"1\"} 1\n"),
        "/push" => Page::text("pushed{job=\"batch\",instance=\"far\"} 1\n"),
        "/door" if scrape.request.header("authorization").is_none() => Page::error(401),
        "/down" => Page::error(500),
        _ => Page::text("other 1\n"),
    });
    let [mut shop, mut door, mut push, down, left, wait] =
        ["shop", "door", "push", "down", "left", "wait"].map(|name| job(name, &exporter));
    let drop = |name| json!({"source_labels": ["__name__"], "regex": name, "action": "drop"});
    shop["metric_relabel_configs"] = json!([drop("extra")]);
    door["authorization"] = json!({"credentials": "hush"});
    push["honor_labels"] = json!(true);
    let mut jobs = vec![shop, door, push, down, left, wait];
    let old = config(receiver, "north", jobs.clone());
    let _old = Running::start_temp(Engine::Agent, &old.to_string(), &[]);
    // Another agent's series, which the external label keeps out of the comparison.
    let mut others = config(receiver, "south", jobs.clone());
    others["scrape_configs"][0]["metrics_path"] = json!("/other");
    let _others = Running::start_temp(Engine::Agent, &others.to_string(), &[]);
    let has_others = || {
        let response = http::get(receiver, "/api/v1/query?query=other%7Bjob%3D%22shop%22%7D");
        response.is_ok_and(|response| response.text().contains("south"))
    };
    wait::until_true("the other agent's series arrive", LIMIT, has_others);
    let state = || diff(&old, "--ignore s").1.to_string();
    let same = wait::until("nothing differs", LIMIT, state, || {
        let (code, found) = diff(&old, "--ignore s");
        (code == Some(0) && found["targets"]["downAlready"] == 1).then_some(found)
    });
    assert_eq!(same["series"]["same"], 6 * 5 + 8, "{same:#}");

    jobs[0]["metric_relabel_configs"] = json!([
        drop("old"),
        {"regex": "a", "replacement": "b", "action": "labelmap"},
        {"regex": "a", "action": "labeldrop"},
    ]);
    jobs[1] = job("door", &exporter);
    jobs.remove(4);
    let mut new = config(receiver, "north", jobs);
    // A scrape of the old agent that times out ends its series for a moment.
    let state = || diff(&new, "").1.to_string();
    let (code, found) = wait::until("the old agent's series are there", LIMIT, state, || {
        let (code, found) = diff(&new, "");
        let counts = ["same", "renamed"].map(|key| &found["series"][key]);
        (counts == [4 * 5 + 3, 3] && found["targets"]["failing"] == 1).then_some((code, found))
    });
    assert_eq!(code, Some(3), "{found:#}");
    let rows = |list: &str, fields: [&str; 2]| {
        let rows = found[list].as_array().into_iter().flatten();
        Value::from_iter(rows.map(|row| json!([row[fields[0]], row[fields[1]]])))
    };
    let spelling = "quantile is the same number, spelled differently";
    let renamed = json!([[2, "a becomes b"], [1, spelling]]);
    assert_eq!(rows("renamed", ["series", "pattern"]), renamed, "{found:#}");
    assert_eq!(rows("gone", ["series", "metric"]), json!([[1, "old"]]));
    assert_eq!(rows("new", ["series", "metric"]), json!([[1, "extra"]]));
    assert_eq!(
        rows("goneTargets", ["targets", "job"]),
        json!([[1, "left"]])
    );
    assert_eq!(
        rows("failingTargets", ["targets", "job"]),
        json!([[1, "door"]])
    );
    assert_contains(&found["failingTargets"][0]["reason"].to_string(), "401");

    // A target whose `instance` changes is still recognised.
    new["scrape_configs"][3]["relabel_configs"] =
        json!([{"target_label": "instance", "replacement": "box"}]);
    let text = diff_text(&new, "--job down").expect(3);
    assert_contains(&text.stdout, "5  instance has another value\n");
    assert_contains(&text.stdout, "0 the same, 5 renamed, 0 new, 0 gone\n");
    // Nothing of all this was sent.
    let sent = http::get(receiver, "/api/v1/query?query=extra").expect("an answer");
    assert_eq!(sent.json()["data"]["result"], json!([]));
}

#[test]
fn differences_from_a_real_prometheus_are_found() {
    if let Some(prometheus) = Prometheus::start(&[]) {
        finds_each_difference(prometheus.address);
    }
}

#[test]
fn differences_from_a_real_victoria_metrics_are_found() {
    let Some(program) = debian::program("victoria-metrics", "victoria-metrics") else {
        return;
    };
    let dir = temp_dir();
    let address = net::free_address();
    let mut command = Command::new(program);
    command
        .args(["-search.latencyOffset=1s", "-search.disableCache"])
        .arg(format!("-httpListenAddr={address}"))
        .arg(format!("-storageDataPath={}/stored", dir.path().display()));
    let mut receiver = Process::spawn("victoria-metrics", &mut command);
    receiver.wait_serving(|| http::get(address, "/health"));
    finds_each_difference(address);

    let exporter = Exporter::counting();
    let mut config = config(address, "east", vec![job("a", &exporter)]);
    let url = format!("http://{address}/api/v1/write?extra_label=rack%3D7");
    config["remote_write"][0]["url"] = url.into();
    let _old = Running::start_temp(Engine::Ringscrape, &config.to_string(), &[]);
    let state = || diff(&config, "").1.to_string();
    wait::until(
        "the label of the URL is no difference",
        LIMIT,
        state,
        || (diff(&config, "").0 == Some(0)).then_some(()),
    );
}

#[test]
fn queries_have_the_credentials_of_the_endpoint_and_failures_say_what_to_do() {
    let exporter = Exporter::counting();
    let refusing = Exporter::start(|scrape| {
        let header = |name| scrape.request.header(name).unwrap_or_default();
        let mut page = Page::error(403);
        let path = scrape.request.path();
        let tenant = header("x-scope-orgid");
        page.body = format!("{path} {tenant} [{}]", header("authorization")).into();
        page
    });
    let mut config = config(refusing.address(), "north", vec![job("a", &exporter)]);
    let url = |path| json!(format!("http://{}{path}", refusing.address()));
    config["remote_write"][0] = json!({
        "url": url("/api/v1/push"),
        "headers": {"X-Scope-OrgID": "seven"},
        "authorization": {"credentials": "hush-hush"},
    });
    let fails = |config: &Value, flags: &str, wanted: &str| {
        let (code, message) = diff(config, flags);
        assert_eq!(code, Some(1), "{message}");
        assert_contains(&message.to_string(), wanted);
        assert!(!message.to_string().contains("hush"), "{message}");
        message.to_string()
    };
    let message = fails(&config, "", "403: /prometheus/api/v1/query seven [");
    assert!(!message.contains("[]") && message.contains("--query.token-file"));
    let elsewhere = format!("--query.url http://localhost:{}", refusing.address().port());
    fails(&config, &elsewhere, "403: /api/v1/query seven []");
    fails(&config, "--job b", "its jobs are: a");
    config["remote_write"][0]["headers"] = json!({});
    config["remote_write"][0]["tenant"] = json!({"label": "job"});
    fails(&config, "", "name one with --tenant");
    fails(&config, "--tenant a", "/api/v1/query a [");
    fails(&config, "--tenant b", "has no such targets");
    config["remote_write"][0]["url"] = url("/api/v1/receive");
    fails(&config, "", "give it with --query.url");
    assert_eq!(exporter.scrapes(), 0);
}

/// Counts requests, and how many of them were served at once.
#[derive(Default)]
struct Load {
    all: AtomicUsize,
    now: AtomicUsize,
    peak: AtomicUsize,
}

impl Load {
    fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.all.fetch_add(1, Ordering::SeqCst);
        let now = self.now.fetch_add(1, Ordering::SeqCst) + 1;
        self.peak.fetch_max(now, Ordering::SeqCst);
        let result = work();
        self.now.fetch_sub(1, Ordering::SeqCst);
        result
    }

    fn take(&self) -> [usize; 2] {
        [&self.all, &self.peak].map(|count| count.swap(0, Ordering::SeqCst))
    }
}

/// Stores the series that an old agent would have of the targets of the job `fleet`. They come from
/// one page, which takes far less time than scraping each target.
fn store_series(prometheus: &Prometheus, targets: usize) {
    let now = std::time::UNIX_EPOCH.elapsed().expect("a time after 1970");
    let mut series = Vec::from_iter((0..5).map(|n| format!("m{{n=\"{n}\",")));
    let automatic = [
        "up",
        "scrape_duration_seconds",
        "scrape_samples_scraped",
        "scrape_samples_post_metric_relabeling",
        "scrape_series_added",
    ];
    series.extend(automatic.map(|name| format!("{name}{{")));
    let mut page = String::new();
    for start in &series {
        let line = |n| {
            format!(
                "{start}job=\"fleet\",instance=\"{n}\"}} 1 {}\n",
                now.as_millis()
            )
        };
        page.extend((0..targets).map(line));
    }
    let exporter = Exporter::start(move |_| Page::text(page.clone()));
    let mut all = job("all", &exporter);
    all["honor_labels"] = json!(true);
    all["scrape_interval"] = json!("10s");
    let mut config = config(prometheus.address, "north", vec![all]);
    config["remote_write"][0]["write_relabel_configs"] =
        json!([{"source_labels": ["job"], "regex": "all", "action": "drop"}]);
    let _agent = Running::start_temp(Engine::Ringscrape, &config.to_string(), &[]);
    let stored = || prometheus.samples("count({job=\"fleet\"})").pop();
    let state = || format!("{:?}", stored());
    wait::until("all series are stored", LIMIT * 4, state, || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        stored().filter(|(_, count)| *count as usize == targets * series.len())
    });
}

#[test]
#[ignore = "scrapes 10,000 targets"]
fn ten_thousand_targets_flood_neither_targets_nor_receiver() {
    const TARGETS: usize = 10_000;
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let scrapes = Arc::new(Load::default());
    let queries = Arc::new(Load::default());
    let page: String = (0..5).map(|n| format!("m{{n=\"{n}\"}} 1\n")).collect();
    let load = scrapes.clone();
    let exporter = Exporter::start(move |_| {
        load.during(|| std::thread::sleep(std::time::Duration::from_millis(2)));
        Page::text(page.clone())
    });
    let load = queries.clone();
    let address = prometheus.address;
    let proxy = Server::start(&[address.ip()], 0, move |request, stream| {
        let form = [("content-type", "application/x-www-form-urlencoded")];
        let body = String::from_utf8_lossy(&request.body);
        let response = load.during(|| http::send(address, "POST", request.path(), &form, &body))?;
        server::answer(stream, response.status, &[], &response.body)
    });
    let mut fleet = job("fleet", &exporter);
    fleet["static_configs"] = exporter.static_configs(TARGETS as u64, "instance");
    let mut config = config(address, "north", vec![fleet]);
    store_series(&prometheus, TARGETS);
    config["scrape_configs"][0]["metric_relabel_configs"] =
        json!([{"source_labels": ["n"], "regex": "3", "action": "drop"}]);
    let flags = format!("--query.url http://{}", proxy.address());
    let (code, found) = diff(&config, &flags);
    assert_eq!(code, Some(3), "{found:#}");
    let series =
        json!({"same": 9 * TARGETS, "gone": TARGETS, "new": 0, "renamed": 0, "ofRules": 0});
    assert_eq!(found["series"], series, "{found:#}");
    let [all, peak] = scrapes.take();
    assert!(
        all == TARGETS && peak <= 32,
        "{all} scrapes, {peak} at once"
    );
    assert_eq!(queries.take(), [1 + TARGETS / 200, 1]);
    let (_, found) = diff(&config, &format!("{flags} --sample 50 --concurrency 1"));
    assert_eq!(found["series"]["gone"], 50, "{found:#}");
    assert_eq!((scrapes.take(), queries.take()), ([50, 1], [2, 1]));
}
