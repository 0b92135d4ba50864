//! Tests the operator's view of a running process: status API, diagnostic commands, log and
//! shutdown.

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::write_file;
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use ringscrape_tests::{net, wait};
use serde_json::{Value, json};

use crate::{LIMIT, one_job, ringscrape};

fn data(running: &Running, path: &str) -> Value {
    let response = running.send("GET", &format!("/api/v1/{path}"), "");
    response.expect(200).json()["data"].take()
}

/// Runs a subcommand against `running`. Returns whether it succeeded, and its output.
fn command(running: &Running, arguments: &[&str]) -> (bool, String) {
    let output = run(cli(arguments).arg(format!("--address={}", running.address)));
    (output.code == Some(0), output.text())
}

#[test]
fn metadata_and_status_routes_answer_as_those_of_prometheus() {
    if ringscrape().is_none() || !Engine::Agent.is_there() {
        return;
    }
    let exporter = Exporter::start(|_| {
        Page::text(
            "# HELP a_total Some.\n# TYPE a_total counter\na_total 1\n# TYPE b gauge\nb 2\nc 3\n",
        )
    });
    let receiver = Recorder::start();
    let config = one_job(&receiver.url("w"), exporter.address())
        + "  basic_auth: {username: me, password: hush}\n";
    let [ours, theirs] = [Engine::Ringscrape, Engine::Agent].map(|engine| {
        let running = Running::start_temp(engine, &config, &[]).ready();
        wait::until_true("there is metadata", LIMIT, || {
            data(&running, "metadata")["b"].is_array()
        });
        running
    });
    for path in [
        "scrape_pools",
        "metadata",
        "metadata?metric=b",
        "metadata?limit=0",
        "targets/metadata",
        "targets/metadata?metric=a_total",
        "targets/metadata?match_target=%7Bjob=~%22o.*%22,a!=%22b%22%7D",
        "targets/metadata?match_target=%7Bjob=%22two%22%7D",
    ] {
        let [ours, theirs] = [&ours, &theirs].map(|running| {
            let mut data = data(running, path);
            if let Some(list) = data.as_array_mut() {
                list.sort_by_key(|entry| entry["metric"].to_string());
            }
            data
        });
        assert_eq!(ours, theirs, "{path}");
    }
    for path in ["status/buildinfo", "status/config"] {
        let ours = data(&ours, path);
        for key in data(&theirs, path).as_object().unwrap().keys() {
            assert!(ours[key].is_string(), "{path} lacks {key}");
        }
    }
    for path in ["metadata?limit=x", "targets/metadata?match_target=%7Bjob"] {
        assert_eq!(ours.get(&format!("/api/v1/{path}")).unwrap().status, 400);
    }
    let flags = data(&ours, "status/flags");
    assert_eq!(
        [&flags["web.enable-lifecycle"], &flags["log.level"]],
        ["true", "info"]
    );

    ours.reload("wrong: key");
    let info = data(&ours, "status/runtimeinfo");
    assert_eq!(info["reloadConfigSuccess"], false);
    assert_contains(&info["lastReloadError"].to_string(), "config.yml:1:1");
    let shown = data(&ours, "status/config").to_string();
    assert!(
        shown.contains("username: me") && !shown.contains("hush"),
        "{shown}"
    );
}

#[test]
fn each_discovered_target_is_explained() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("a 1\n"));
    let target = exporter.address().to_string();
    let config = format!(
        "scrape_configs:
- job_name: one
  keep_dropped_targets: 1
  static_configs:
  - {{targets: ['{target}', '{target}'], labels: {{__meta_env: prod}}}}
  - {{targets: [first.invalid, second.invalid], labels: {{__meta_env: test}}}}
  - {{targets: [third.invalid], labels: {{__meta_env: prod, __scrape_interval__: soon}}}}
  relabel_configs:
  - {{source_labels: [__meta_env], target_label: env}}
  - {{source_labels: [env], regex: prod, action: keep}}
"
    );
    let running = Running::start_temp(engine, &config, &[]).ready();
    let counts = json!([{"name": "one", "discovered": 5, "active": 1, "dropped": 2, "invalid": 1}]);
    wait::until_true("targets are counted", LIMIT, || {
        data(&running, "discovery/jobs")["jobs"] == counts
    });
    let all = data(&running, "discovery/targets");
    let states = all["targets"]
        .as_array()
        .unwrap()
        .iter()
        .map(|value| &value["state"]);
    assert_eq!(
        Vec::from_iter(states),
        ["active", "duplicate", "dropped", "dropped", "invalid"]
    );
    assert_eq!(all["targets"][0]["owners"][0], all["thisNode"]);
    assert_eq!(all["targets"][0]["steps"][0]["output"]["env"], "prod");
    let page = data(
        &running,
        "discovery/targets?search=.INVALID&offset=1&limit=1",
    );
    assert_eq!(page["targets"], json!([all["targets"][3]]));
    assert_eq!(page["hasMore"], true);

    let (is_found, text) = command(&running, &["explain", "second.invalid"]);
    let expected = r#"  rule 1: {action: replace, source_labels: [__meta_env], target_label: "env"}
    + env="test"
  rule 2: {action: keep, source_labels: [env], regex: "prod"}
    drops the target, which has
    env="test"
"#;
    assert!(is_found && text.ends_with(expected), "{text}");
    let (has_owner, text) = command(&running, &["cluster", "owner", "second.invalid"]);
    assert!(
        !has_owner && text.contains("dropped by rule 2 (keep)"),
        "{text}"
    );
    let (is_found, text) = command(&running, &["explain", "fourth.invalid"]);
    assert!(!is_found && text.contains("no such target"), "{text}");
}

#[test]
fn a_receiver_that_is_down_is_logged_once_and_not_waited_for_at_a_stop() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("a 1\n"));
    let address = net::free_address();
    let target = exporter.address().to_string();
    let mut config = one_job(&format!("http://{address}/w"), &target);
    for job in 0..12 {
        config += &format!("- {{job_name: j{job}, static_configs: [{{targets: ['{target}']}}]}}\n");
    }
    let mut running = Running::start_temp(engine, &config, &["--shards=3"]);
    // Wait for 39 scrapes: three for each of the 13 jobs.
    running.wait_for_metric("ringscrape_scrapes_total", &[], 39.0);
    running.process.wait_for_log("takes no requests");
    assert!(running.process.terminate(LIMIT).success());
    let log = running.process.log();
    assert_eq!(log.matches("takes no requests").count(), 1, "{log}");
    assert_contains(&log, "not waiting for receivers that are down");

    let receiver = Recorder::scripted_on(address.port(), |_| ScriptedResponse::status(204));
    let (without_jobs, _) = config.split_once("scrape_configs").unwrap();
    write_file(&running.config, without_jobs);
    running.restart();
    receiver.wait_for("w", 39, |sample| sample.name() == "up");
}

#[test]
fn a_stored_configuration_shows_its_targets_but_neither_rules_nor_metadata() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("# HELP a hush\na 1\n"));
    let config =
        "scraping_service: {enabled: true, kvstore: {store: local}, allow_networks: [127.0.0.0/8]}";
    let stored = format!(
        "scrape_configs: [{{job_name: a, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}], \
         relabel_configs: [{{action: labeldrop, regex: hush}}]}}]",
        exporter.address()
    );
    for flags in [&[][..], &["--config.enable-read-api"]] {
        let running = Running::start_temp(engine, config, flags).ready();
        wait::until_true("it is stored", LIMIT, || {
            running.put_config("team", &stored).status < 300
        });
        let up = |name: &str| data(&running, &format!("cluster/targets?state=up&config={name}"));
        wait::until_true("its target is up", LIMIT, || up("team")["matched"] == 1);
        assert_eq!(up("other")["matched"], 0);
        assert_eq!(data(&running, "metadata"), json!({}));
        let explained = data(&running, "discovery/targets").to_string();
        assert_eq!(explained.contains("hush"), !flags.is_empty(), "{explained}");
    }
}
