//! Starts the engine on faulty configurations, and checks that it refuses them with file and line.

use std::path::Path;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::Running;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::net;

use crate::{LIMIT, ringscrape, subject};

/// Asserts that the engine refuses to start on `config`, with an error that contains all `words`.
fn refused(config: &str, words: &[&str]) {
    let Some(engine) = subject() else { return };
    let mut running = Running::start_temp(engine, config, &[]);
    let status = running.process.wait(LIMIT);
    assert!(!status.success(), "accepted: {config}");
    let log = running.process.log();
    for word in words.iter().chain(&["config.yml"]) {
        assert!(log.contains(word), "{word:?} is not in the message:\n{log}");
    }
    assert!(!log.contains("panicked"), "{log}");
}

#[test]
fn broken_yaml() {
    let config = "global:\n  scrape_interval: [1s\nscrape_configs: x: y\n";
    refused(config, &[]);
    let config = "scrape_configs:\n- job_name: a\n\t static_configs: []\n";
    refused(config, &["3"]);
    refused("just text\n", &["just text"]);
}

#[test]
fn unknown_key_with_its_line() {
    let config = "global: {}\nscrape_configs:\n- job_name: a\n  metrics_pathh: /x\n";
    refused(config, &["metrics_pathh", "4"]);
    refused("global: {}\n\nscrape_config: []\n", &["scrape_config", "3"]);
    let config =
        "scrape_configs:\n- job_name: a\n  relabel_configs:\n  - {action: keep, regx: a}\n";
    refused(config, &["regx", "4"]);
}

#[test]
fn bad_values() {
    let config = "global: {scrape_interval: 5 parsecs}\n";
    refused(config, &["5 parsecs"]);
    let config = "scrape_configs:\n- {job_name: a, scrape_interval: 1s, scrape_timeout: 2s}\n";
    refused(config, &["timeout", "a"]);
    let config = "scrape_configs:\n- {job_name: twin}\n- {job_name: twin}\n";
    refused(config, &["twin"]);
    let config = "scrape_configs:\n- job_name: a\n  relabel_configs: [{regex: 'a(', action: keep, \
                  source_labels: [x]}]\n";
    refused(config, &["a("]);
    let config = "scrape_configs:\n- job_name: a\n  relabel_configs: [{action: explode}]\n";
    refused(config, &["explode"]);
    refused("remote_write: [{url: 'not a url:'}]\n", &["not a url:"]);
    let config = "scrape_configs: [{metrics_path: /x}]\n";
    refused(config, &["job_name"]);
}

#[test]
fn keys_of_prometheus_that_are_not_supported_are_refused_by_name() {
    if ringscrape().is_none() {
        return;
    }
    let config = "\nscrape_configs: [{job_name: a, oci_sd_configs: [key_passphrase: x]}]\n";
    refused(config, &["`key_passphrase` is not supported", "2"]);
}

#[test]
fn the_file_of_a_server_runs_and_what_is_not_done_is_named() {
    let Some(engine) = ringscrape() else { return };
    let config = "rule_files: [a.yml]\nalerting: {alertmanagers: [{static_configs: []}]}\n";
    let running = Running::start_temp(engine, config, &[]).ready();
    running.process.wait_for_log("rules are not evaluated");
    running.process.wait_for_log("alerts are not sent");
}

#[test]
fn a_file_that_ran_with_a_release_runs_with_a_warning_unless_strict() {
    let Some(engine) = ringscrape() else { return };
    let exporter = ringscrape_tests::exporter::Exporter::counting();
    let recorder = ringscrape_tests::recorder::Recorder::start();
    let config = crate::one_job(&recorder.url("w"), exporter.address())
        .replace("static_configs: [", "static_configs: [null, ")
        .replace(
            "queue_config: {",
            "queue_config: {capacity: 0, min_shards: 0, ",
        );
    let running = Running::start_temp(engine, &config, &[]).ready();
    let parts = ["`static_configs`", "`capacity: 0`", "`min_shards: 0`"];
    running.process.wait_for_line(&parts);
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
    let mut strict = Running::start_temp(engine, &config, &["--config.strict"]);
    assert!(!strict.process.wait(LIMIT).success());
    for part in parts {
        strict.process.wait_for_line(&[part, "--config.strict"]);
    }
}

#[test]
fn a_missing_file() {
    let Some(engine) = subject() else { return };
    let dir = temp_dir();
    let file = dir.path().join("nowhere.yml");
    let address = net::free_address();
    let mut running = Running::start_on(engine, dir.path(), Path::new(&file), address, &[]);
    assert!(!running.process.wait(LIMIT).success());
    let log = running.process.wait_for_log("nowhere.yml");
    assert_contains(&log.to_lowercase(), "no such file or directory");
}

#[test]
fn an_address_that_is_taken() {
    let Some(engine) = subject() else { return };
    let dir = temp_dir();
    let file = dir.path().join("config.yml");
    write_file(&file, "global: {}\n");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("an address");
    let mut running = Running::start_on(engine, dir.path(), &file, address, &[]);
    assert!(!running.process.wait(LIMIT).success());
    let log = running.process.log();
    assert_contains(&log, &address.to_string());
}
