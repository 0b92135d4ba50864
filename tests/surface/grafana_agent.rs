//! Runs files of Grafana Agent's static mode, as they are and converted, and checks the advice that
//! a user of another agent gets.

use std::collections::BTreeSet;

use ringscrape_tests::command::{Output, assert_contains, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::http;
use ringscrape_tests::recorder::Recorder;

/// It would add a key if it were pasted into the file.
const PASSWORD: &str = "hush-hush'\nremote_timeout: x";

const HISTOGRAM: &str = "# TYPE m histogram\nm_bucket{le=\"1\"} 1\n";

const STATIC_MODE: &str = "
server: {log_level: warn}
metrics:
  wal_directory: /var/lib/agent
  global:
    scrape_interval: ${EVERY:-200ms}
    remote_write:
    - url: ${RECEIVER}/shared
      basic_auth: {username: u, password: '${PASSWORD}'}
      queue_config: &soon {batch_send_deadline: 100ms}
  configs:
  - name: north
    scrape_configs:
    - job_name: till
      static_configs: [{targets: [${TARGET}]}]
      relabel_configs: [{source_labels: [job], target_label: side, replacement: '$$1-${1}'}]
  - name: south
    scrape_configs: [{job_name: till, static_configs: [{targets: [${TARGET}]}]}]
    remote_write: [{url: '${RECEIVER}/south', queue_config: *soon}]
logs: {configs: []}
traces: {configs: []}
";

/// Runs a command in a folder that holds `files`.
fn command(files: &[(&str, &str)], line: &str) -> Output {
    let dir = temp_dir();
    for (name, text) in files {
        write_file(dir.path().join(name), text);
    }
    let mut command = cli(&Vec::from_iter(line.split(' ')));
    run(command.env("PASSWORD", PASSWORD).current_dir(&dir))
}

#[test]
fn static_mode_runs_as_it_is_and_converted() {
    let converted = command(&[("a.yaml", STATIC_MODE)], "convert agent a.yaml").expect(0);
    assert_contains(&converted.stderr, "stays in Grafana Agent: logs, traces");
    assert_contains(&converted.stderr, "--log.level=warn --config.expand-env");
    assert!(!converted.text().contains("hush"));
    for file in [STATIC_MODE, &converted.stdout] {
        let exporter = Exporter::start(|_| Page::text(HISTOGRAM).typed("text/html"));
        let receiver = Recorder::start();
        let mut command = Engine::Ringscrape.command();
        command.arg("--config.expand-env").env("PASSWORD", PASSWORD);
        command.env("TARGET", exporter.address().to_string());
        command.env("RECEIVER", format!("http://{}", receiver.address()));
        let running = Running::start_command(Engine::Ringscrape, command, file).ready();
        for (path, side) in [("shared", Some("till-till")), ("south", None)] {
            receiver.wait_for(path, 3, |sample| sample.label("le") == Some("1"));
            let samples = receiver.samples(path);
            let labels = samples
                .iter()
                .map(|sample| ["job", "side", "_agent_instance"].map(|name| sample.label(name)));
            assert_eq!(
                BTreeSet::from_iter(labels),
                [[Some("till"), side, None]].into()
            );
        }
        let shown = http::get(running.address, "/api/v1/status/config")
            .unwrap()
            .text();
        assert_contains(&shown, "${TARGET}");
        assert!(!(shown + &running.process.log()).contains("hush"));
    }
}

#[test]
fn integrations_become_jobs_for_the_standalone_exporters() {
    let first = "
integrations:
  labels: {rack: r1}
  prometheus_remote_write: [{url: 'http://127.0.0.1:1/w'}]
  node_exporter: {enabled: true, set_collectors: [cpu]}
  redis_exporter: {enabled: false}
  mysqld_exporter:
    enabled: true
    data_source_name: 'u:hush@(db:3306)/'
    relabel_configs: [{target_label: job, replacement: sql}]
  blackbox: {enabled: true, blackbox_targets: [{name: door, address: door.example}]}";
    let next = "
metrics: {configs: [{name: default, remote_write: [{url: 'http://127.0.0.1:1/w'}]}]}
integrations:
  eventhandler: {}
  redis_configs: [{redis_addr: 'a:1'}, {redis_addr: 'b:1', extra_labels: {rack: r2}}]";
    let targets = |file: &str, notes: &[&str]| {
        let converted = command(&[("a.yaml", file)], "convert agent a.yaml").expect(0);
        notes
            .iter()
            .for_each(|note| assert_contains(&converted.stderr, note));
        assert!(!converted.text().contains("hush"));
        assert_contains(&converted.stdout, "http://127.0.0.1:1/w");
        let file = converted.stdout.replace("${HOSTNAME}", "box");
        let found = command(&[("c.yml", &file)], "check service-discovery c.yml").expect(0);
        let found: Vec<serde_json::Value> = serde_json::from_str(&found.stdout).expect("JSON");
        let line = |target: &serde_json::Value| {
            let labels =
                ["job", "instance", "agent_hostname", "rack"].map(|name| &target["labels"][name]);
            let values = labels
                .into_iter()
                .chain([&target["discoveredLabels"]["__address__"]]);
            Vec::from_iter(values.filter_map(|value| value.as_str())).join(" ")
        };
        Vec::from_iter(found.iter().map(line))
    };
    let notes = ["run node_exporter at 127.0.0.1:9100, with its own form of: set_collectors"];
    let expected = [
        "integrations/node_exporter box:12345 box r1 127.0.0.1:9100",
        "sql tcp(db:3306)/ box r1 127.0.0.1:9104",
        "integrations/blackbox/door box:12345 box r1 127.0.0.1:9115",
    ];
    assert_eq!(targets(first, &notes), expected);
    let expected = [
        "integrations/redis a:1 box:12345 127.0.0.1:9121",
        "integrations/redis b:1 box:12345 r2 127.0.0.1:9122",
    ];
    assert_eq!(
        targets(next, &["Agent: integrations.eventhandler"]),
        expected
    );
    let unknown = [("a.yaml", "integrations: {azure_exporter: {enabled: true}}")];
    command(&unknown, "convert agent a.yaml").expect_message(3, "integrations.azure_exporter");
}

#[test]
fn an_escaped_group_needs_expansion_even_if_no_variable_is_left() {
    let rule = "relabel_configs: [{target_label: a, replacement: '$${1}'}]";
    let file = format!(
        "logs: {{positions_directory: '${{DIR}}'}}\n\
         metrics: {{configs: [{{name: a, scrape_configs: [{{job_name: a, {rule}}}]}}]}}"
    );
    let converted = command(&[("a.yaml", &file)], "convert agent a.yaml").expect(0);
    assert_contains(&converted.stderr, "FILE --config.expand-env");
}

#[test]
fn variables_that_are_not_replaced_are_named() {
    let rule = "relabel_configs: [{target_label: instance, replacement: '%{RACK}'}]";
    let file = format!("scrape_config_files: [j.yml]\nscrape_configs: [{{job_name: a, {rule}}}]");
    let more = "scrape_configs: [{job_name: '${NAME:-b}', scrape_interval: '${EVERY:-1s}'}]";
    let files = [("c.yml", file.as_str()), ("j.yml", more)];
    let checked = command(&files, "check config --config.expand-env c.yml").expect(0);
    for part in [
        "2 scrape configs",
        "`%{RACK}` is vmagent's way",
        "`ringscrape convert vmagent`",
    ] {
        assert_contains(&checked.stderr, part);
    }
    command(&files, "check config c.yml").expect_message(1, "--config.expand-env");
}

#[test]
fn a_wrong_command_names_the_right_one() {
    let files = [
        (
            "c.alloy",
            "// jobs\nprometheus.scrape \"a\" {\n  targets = []\n}\n",
        ),
        ("a.yaml", "metrics: {configs: []}"),
        ("p.yml", "scrape_configs: []"),
    ];
    for (line, code, advice) in [
        (
            "check config c.alloy",
            1,
            "`ringscrape convert alloy c.alloy`",
        ),
        (
            "run --config.file=c.alloy",
            1,
            "`ringscrape convert alloy c.alloy`",
        ),
        ("run c.alloy", 2, "`ringscrape convert alloy c.alloy`"),
        (
            "convert agent c.alloy",
            1,
            "`ringscrape convert alloy c.alloy`",
        ),
        (
            "convert alloy a.yaml",
            1,
            "`ringscrape convert agent a.yaml`",
        ),
        ("convert a.yaml", 2, "`ringscrape convert agent a.yaml`"),
        ("convert agent p.yml", 1, "needs no conversion"),
        ("run p.yml", 2, "`ringscrape run --config.file=p.yml`"),
        ("check p.yml", 2, "`ringscrape check config p.yml`"),
        (
            "run -promscrape.config=p.yml",
            2,
            "`ringscrape convert vmagent`",
        ),
        (
            "--remoteWrite.url=http://u:hush@r/",
            2,
            "`ringscrape convert vmagent`",
        ),
        ("run -config.file=a.yaml", 2, "give --config.file"),
        ("--web.enable-otlp-receiver", 2, "no metrics are received"),
        ("check config p.yml", 0, "note: nothing is scraped"),
    ] {
        let output = command(&files, line).expect_message(code, advice);
        assert!(!output.text().contains("hush"), "{line}");
    }
}

#[test]
fn a_job_that_does_not_exist_is_named() {
    let file = "scrape_configs: [{job_name: shop}]";
    let running = Running::start_temp(Engine::Ringscrape, file, &[]).ready();
    for start in ["explain", "cluster targets"] {
        let line = format!("{start} --job=shpo --address={}", running.address);
        command(&[], &line).expect_message(1, "has no job \"shpo\"; its jobs are: shop");
    }
}

#[test]
fn an_unset_variable_is_named_and_is_a_lint_finding() {
    let file = "scrape_configs: [{job_name: a, static_configs: [{targets: ['${NOT_SET}:1']}]}]";
    for (check, code) in [
        ("service-discovery", 0),
        ("config", 0),
        ("config --lint-fatal", 3),
    ] {
        let line = format!("check {check} --config.expand-env c.yml");
        command(&[("c.yml", file)], &line).expect_message(code, "`${NOT_SET}` is empty");
    }
}

#[test]
fn a_fixed_text_of_alloy_becomes_a_job() {
    let file = r#"
        prometheus.exporter.static "report" { text = "build 1" }
        prometheus.scrape "report" {
          targets = prometheus.exporter.static.report.targets
          forward_to = [prometheus.remote_write.out.receiver]
        }
        prometheus.remote_write "out" { endpoint { url = "http://127.0.0.1:1/w" } }"#;
    let converted = command(&[("a.alloy", file)], "convert alloy a.alloy");
    let converted = converted.expect_message(0, "--collector.textfile.directory");
    assert_contains(&converted.stdout, "integrations/static");
}
