//! Compares a cluster's counts of series with those of the real Prometheus that receives its
//! samples.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use ringscrape_tests::command::{cli, run};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::process::Process;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::{debian, http, net, wait};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(120);
/// More values than are counted exactly, and more rows than a node sends.
const USERS: u64 = 5_500;

/// Lines that repeat, collide, have an empty label, a timestamp or the target's label names.
const ODD: &str = r#"twice{a="1"} 1
twice{a="1"} 1
empty{a=""} 1
foreign{job="other",instance="there"} 1
merged{pod="a"} 1
merged{pod="b"} 1
up 1
stamped 1 NOW0
stamped 2 NOW1
# TYPE took histogram
took_bucket{le="1"} 1
took_bucket{le="+Inf"} 1
took_sum 1
took_count 1
"#;

const RULES: &str = "[{source_labels: [__name__], regex: 'go_.*', action: drop}, \
                     {regex: pod, action: labeldrop}, \
                     {source_labels: [instance], target_label: host}]";

fn data(node: &Node, query: &str) -> Value {
    let response = node.send("GET", &format!("/api/v1/cardinality?{query}"), &[], "");
    response.expect(200).json()["data"].take()
}

/// Each row's name with the number at `path`.
fn rows(node: &Node, query: &str, path: &str) -> BTreeMap<String, u64> {
    let data = data(node, &format!("{query}&limit=1000"));
    let row = |row: &Value| {
        let name = row["name"].as_str().expect("a row has a name").to_owned();
        (name, row.pointer(path).and_then(Value::as_u64).unwrap_or(0))
    };
    data["rows"]
        .as_array()
        .into_iter()
        .flatten()
        .map(row)
        .collect()
}

/// For each label of the series that Prometheus has for `selector`, the series of each value.
fn received(prometheus: &Prometheus, selector: &str) -> BTreeMap<String, BTreeMap<String, u64>> {
    let mut labels = BTreeMap::<String, BTreeMap<String, u64>>::new();
    for (series, _) in prometheus.samples(selector) {
        for (name, value) in series.as_object().into_iter().flatten() {
            let value = value.as_str().unwrap_or_default().to_owned();
            *labels
                .entry(name.clone())
                .or_default()
                .entry(value)
                .or_default() += 1;
        }
    }
    labels
}

/// The rows that only one side has.
fn differences(ours: BTreeMap<String, u64>, theirs: BTreeMap<String, u64>) -> Vec<(String, u64)> {
    let [ours, theirs] = [ours, theirs].map(BTreeSet::from_iter);
    ours.symmetric_difference(&theirs).cloned().collect()
}

/// Waits until the counts for the parameters `filter` are those that Prometheus has for `selector`.
fn wait_equal(node: &Node, filter: &str, prometheus: &Prometheus, selector: &str) {
    let unequal = || {
        let mut theirs = received(prometheus, selector);
        let metrics = theirs.remove("__name__").unwrap_or_default();
        let ours = |query: &str, path| rows(node, &format!("{filter}&{query}"), path);
        let of_labels = |figure: fn(&BTreeMap<String, u64>) -> u64| {
            BTreeMap::from_iter(
                theirs
                    .iter()
                    .map(|(name, values)| (name.clone(), figure(values))),
            )
        };
        let mut found = differences(ours("by=metric", "/series"), metrics);
        let series = of_labels(|values| values.values().sum());
        found.extend(differences(ours("by=label", "/series"), series));
        let values = of_labels(|values| values.len() as u64);
        found.extend(differences(ours("by=label", "/values/count"), values));
        // A request names one label: the filter's, if it has one.
        let filtered = filter.split_once("label=").map(|(_, label)| vec![label]);
        for label in filtered.unwrap_or(vec!["instance", "le", "mode"]) {
            let values = ours(&format!("by=value&label={label}"), "/series");
            found.extend(differences(
                values,
                theirs.remove(label).unwrap_or_default(),
            ));
        }
        found
    };
    let state = || format!("{filter}: {:?}", unequal());
    let is_equal =
        || (!prometheus.samples(selector).is_empty() && unequal().is_empty()).then_some(());
    wait::until("the counts are equal", LIMIT, state, is_equal);
}

/// One page of a real node exporter.
fn node_exporter_page() -> Option<Vec<u8>> {
    let program = debian::program("prometheus-node-exporter", "prometheus-node-exporter")?;
    let mut command = Command::new(program);
    let address = net::free_address();
    command.arg(format!("--web.listen-address={address}"));
    command.arg("--collector.disable-defaults");
    command.args(
        ["cpu", "meminfo", "netdev", "uname"].map(|collector| format!("--collector.{collector}")),
    );
    let mut process = Process::spawn("node exporter", &mut command);
    process.wait_serving(|| http::get(address, "/metrics"));
    Some(http::get(address, "/metrics").ok()?.body)
}

#[test]
fn counts_equal_those_of_a_prometheus_that_receives_the_samples() {
    let Some((real, prometheus)) = node_exporter_page().zip(Prometheus::start(&[])) else {
        return;
    };
    let users = Arc::new(AtomicU64::new(0));
    let flood = users.clone();
    let exporter = Exporter::start(move |scrape| match scrape.request.path() {
        "/0" => Page::error(500),
        "/1" | "/2" | "/3" => Page::text(real.clone()),
        path => {
            let users = if path == "/4" { flood.load(Relaxed) } else { 0 };
            let lines = (0..users).map(|user| format!("orders{{user_id=\"{user}\"}} 1\n"));
            let lines = String::from_iter(lines);
            let now = UNIX_EPOCH.elapsed().expect("the clock is set").as_millis();
            let odd = ODD.replace("NOW", &(now / 10).to_string());
            Page::text(format!("{odd}orders{{user_id=\"guest\"}} 1\n{lines}"))
        }
    });
    let job = |name: &str, targets: u64, more: &str| {
        let targets = exporter.static_configs(targets, "instance");
        format!("- {{job_name: {name}, static_configs: {targets}, {more}}}\n")
    };
    let config = format!(
        "global: {{scrape_interval: 2s}}\n\
         remote_write: [{{url: 'http://{}/api/v1/write', \
                          queue_config: {{batch_send_deadline: 100ms}}}}]\n\
         scrape_configs:\n{}{}",
        prometheus.address,
        job("plain", 30, ""),
        job("ruled", 30, &format!("metric_relabel_configs: {RULES}")),
    );
    let dir = temp_dir();
    let mut nodes = node::on_loopback(dir.path(), &["a", "b", "c"], &config, &[]);
    let peers = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.start(&peers));
    node::wait_shared(&nodes, 60);
    let a = &nodes[0];
    wait::until_true("all targets are counted", LIMIT, || {
        data(a, "")["targets"] == 60 && prometheus.samples("scrape_series_added").len() == 60
    });

    wait_equal(a, "", &prometheus, r#"{job=~".+"}"#);
    wait_equal(&nodes[1], "job=ruled", &prometheus, r#"{job="ruled"}"#);
    wait_equal(a, "metric=took_bucket", &prometheus, "took_bucket");
    wait_equal(
        a,
        "job=plain&target=2",
        &prometheus,
        r#"{job="plain",instance="2"}"#,
    );
    // Before its rules a job has the series of the same job without rules.
    let before = "job=ruled&stage=before&label=pod";
    wait_equal(a, before, &prometheus, r#"{job="plain",pod!=""}"#);
    let before = "job=ruled&stage=before&target=1";
    wait_equal(a, before, &prometheus, r#"{job="plain",instance="1"}"#);
    wait::until_true("the jobs have equal counts", LIMIT, || {
        let jobs = received(&prometheus, r#"{job=~".+"}"#).remove("job");
        Some(rows(a, "by=job", "/series")) == jobs
    });

    users.store(USERS, Relaxed);
    wait::until_true("the flood is what has grown most", LIMIT, || {
        let rows = data(a, "by=change")["rows"].take();
        (0..2).all(|row| rows[row]["name"] == "orders" && rows[row]["grown"] == USERS)
    });
    // A scrape that times out takes its series out of the counts until the next one.
    let label = wait::until_some("the flood's label is first", LIMIT, || {
        let label = data(a, "by=label&job=plain&metric=orders")["rows"][0].take();
        (label["name"] == "user_id" && label["values"]["isEstimate"] == true).then_some(label)
    });
    let values = label["values"]["count"].as_u64().expect("a count");
    assert!(values.abs_diff(USERS + 1) <= USERS / 50, "{values}");
    wait::until_true("the value of all targets is first", LIMIT, || {
        let guests = data(a, "by=value&label=user_id")["rows"][0].take();
        guests["name"] == "guest" && guests["series"] == 52
    });
    users.store(0, Relaxed);
    wait::until_true("the flood has churned", LIMIT, || {
        let row = data(a, "by=metric&sort=churned")["rows"][0].take();
        row["name"] == "orders" && row["grown"] == 0 && row["churned"] == 2 * USERS
    });

    nodes[2].kill();
    // Until the others have taken its targets, a node that is gone is named.
    let response = data(&nodes[0], "by=job");
    let all = json!(["a", "b"]);
    assert_eq!(response["nodes"], all);
    let members = nodes[0].send("GET", "/api/v1/cluster", &[], "").json();
    let is_member = members["data"]["members"][2]["ringShare"] != 0.0;
    assert!(
        response["missing"][0]["node"] == "c" || !is_member,
        "{response}"
    );
}

#[test]
#[ignore = "needs a build of that release"]
fn a_node_of_0b7c0af_is_named_as_missing() {
    let Some(released) = debian::released("0b7c0af") else {
        return;
    };
    let exporter = Exporter::counting();
    let dir = temp_dir();
    let targets = exporter.static_configs(40, "instance");
    let config = format!("scrape_configs: [{{job_name: j, static_configs: {targets}}}]");
    let mut nodes = node::on_loopback(dir.path(), &["new", "old"], &config, &[]);
    let peers = node::addresses(&nodes);
    nodes[1].set_program(Some(released));
    nodes.iter_mut().for_each(|node| node.start(&peers));
    node::wait_shared(&nodes, 40);
    let address = format!("--address={}", nodes[0].web);
    run(&mut cli(&["top", &address])).expect_message(1, "node old is missing");
    let history = nodes[0]
        .send("GET", "/api/v1/history?scope=all", &[], "")
        .json();
    let missing =
        json!([{"node": "old", "reason": "it does not know the question: releases differ"}]);
    assert_eq!(history["data"]["missing"], missing);
}
