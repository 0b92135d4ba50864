//! Records real exporters with the load tool, and replays them to agents.

use std::process::Command;
use std::time::Duration;

use ringscrape_tests::command::{cli, run};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, http, net, wait};
use serde_json::Value;

/// Runs `load compare` with a small load, and returns the names of the loads. Asserts that each
/// agent delivered samples, and none that was wrong. A stalled machine can time a scrape out, so
/// missing ones are not held against it.
fn compare(flags: &str) -> Vec<String> {
    let dir = temp_dir();
    let report = dir.path().join("report.json");
    let line = format!(
        "load compare --side-by-side --targets 6 --scrape-interval 1s --warmup 2s --windows 1 \
         --window-seconds 2 --report {} {flags}",
        report.display()
    );
    let output = cli(&Vec::from_iter(line.split_whitespace())).output();
    let said = String::from_utf8(output.expect("it starts").stderr).expect("it is text");
    let record: Value =
        serde_json::from_slice(&std::fs::read(report).expect(&said)).expect("it is JSON");
    let loads = record["scenarios"].as_array().expect("a list");
    for agent in loads
        .iter()
        .flat_map(|l| l["agents"].as_array().expect("a list"))
    {
        let reason = agent["reason"].as_str().expect("a text");
        assert_ne!(agent["protocol"], "", "{reason}");
        assert!(!reason.contains("wrong"), "{reason}");
    }
    let name = |load: &Value| load["scenario"].as_str().expect("a text").to_owned();
    loads.iter().map(name).collect()
}

#[test]
fn a_recorded_node_exporter_is_replayed_as_text_and_protobuf() {
    let package = "prometheus-node-exporter";
    let (Some(program), Some(_)) = (
        debian::program(package, package),
        debian::program("curl", "curl"),
    ) else {
        return;
    };
    let dir = temp_dir();
    let address = net::free_address();
    let mut command = Command::new(program);
    command.arg(format!("--web.listen-address={address}"));
    command.args(["--collector.disable-defaults", "--collector.cpu"]);
    let node = Process::spawn("node exporter", &mut command);
    wait::until_true("the node exporter answers", Duration::from_secs(60), || {
        http::get(address, "/metrics").is_ok()
    });
    let pages = dir.path().to_str().unwrap();
    let record = |url: &str| {
        let flags = ["--answers=3", "--interval=100ms", "--into", pages, url];
        run(cli(&["load", "record"]).args(flags).env("no_proxy", "*"))
    };
    record(&format!("http://{address}/")).expect_message(1, "is this its metrics page?");
    let url = format!("node=http://{address}/metrics");
    record(&url).expect_message(0, "3 responses in text and 3 in protobuf");
    record(&url).expect_message(1, "is taken");
    drop(node);
    let flags =
        format!("--agent ringscrape --pages {pages} --scenario real --scenario real-protobuf");
    assert_eq!(compare(&flags), ["real", "real-protobuf"]);
}

#[test]
#[ignore = "starts and records several servers, which takes a minute"]
fn the_scenario_real_records_debians_programs() {
    if debian::program("prometheus", "prometheus").is_none() {
        return;
    }
    let flags = "--agent ringscrape --agent prometheus --record-interval 1s --scenario real-snappy";
    assert_eq!(compare(flags), ["real-snappy"]);
}

#[test]
#[ignore = "records several servers and waits for a backlog, which takes three minutes"]
fn real_receivers_take_a_backlog_whole_and_in_under_half_the_live_bytes() {
    let receivers = ["prometheus", "victoria-metrics"];
    if receivers
        .iter()
        .any(|name| debian::program(name, name).is_none())
    {
        return;
    }
    let dir = temp_dir();
    let report = dir.path().join("report.json");
    let flags = ["--targets=8", "--scrape-interval=2s", "--outage=70s"];
    let mut command = cli(&["load", "catch-up"]);
    let output = command.args(flags).arg("--report").arg(&report).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    let record: Value = serde_json::from_slice(&std::fs::read(report).unwrap()).unwrap();
    let runs = record["runs"].as_array().unwrap();
    assert_eq!(runs.len(), receivers.len());
    for run in runs {
        let figure = |name: &str| run[name].as_f64().unwrap();
        let live = figure("live_bytes_per_sample");
        assert!(2.0 * figure("bytes_per_sample") < live, "{run}");
    }
}

#[test]
fn a_backlog_is_not_sent_to_an_unknown_kind_of_receiver() {
    let output = run(&mut cli(&["load", "catch-up", "--receiver=/missing/mimir"]));
    output.expect_message(1, "expected a program named prometheus or victoria-metrics");
}
