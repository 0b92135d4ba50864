//! Sends to Debian's VictoriaMetrics with zstd and snappy, and checks that every scrape is stored.
//!
//! Versions before 1.88 do not take zstd, and refuse it as a body that they cannot read: then
//! `auto` must have gone over to snappy, and nothing must have been lost.

use std::net::SocketAddr;
use std::process::Command;

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, http, net, wait};

use crate::{LIMIT, one_job, ringscrape};

const SCRAPES: u64 = 4;

/// The values of `x` that are stored, in order.
fn stored(address: SocketAddr) -> Vec<f64> {
    let Ok(answer) = http::get(address, "/api/v1/export?match%5B%5D=x") else {
        return Vec::new();
    };
    let text = answer.text();
    let lines = text.lines().filter_map(|line| {
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        line["values"].as_array().cloned()
    });
    lines.flatten().filter_map(|value| value.as_f64()).collect()
}

/// Sends with this `compression` and expects one of these to be in use.
fn all_is_stored(configured: &str, used: &[&str]) {
    let Some(engine) = ringscrape() else { return };
    let Some(program) = debian::program("victoria-metrics", "victoria-metrics") else {
        return;
    };
    let dir = temp_dir();
    let address = net::free_address();
    let mut command = Command::new(program);
    command
        .arg(format!("-httpListenAddr={address}"))
        .arg(format!("-storageDataPath={}/stored", dir.path().display()));
    let mut receiver = Process::spawn("victoria-metrics", &mut command);
    receiver.wait_serving(|| http::get(address, "/health"));
    let exporter = Exporter::counting();
    let url = format!("http://{address}/api/v1/write");
    let with = format!("  compression: {configured}\n  queue_config");
    let config = one_job(&url, exporter.address()).replace("  queue_config", &with);
    let mut running = Running::start(engine, dir.path(), &config, &[]);
    let wanted: Vec<f64> = (1..=SCRAPES).map(|number| number as f64).collect();
    let state = || format!("stored: {:?}", stored(address));
    wait::until("every scrape is stored", LIMIT, state, || {
        assert!(running.process.is_alive(), "the engine ended");
        (stored(address).get(..wanted.len())? == wanted).then_some(())
    });
    let is_used = |compression: &&str| {
        let label = format!("compression=\"{compression}\"");
        running.metric("ringscrape_remote_storage_compression", &[&label]) > 0.0
    };
    wait::until_true("the compression is shown", LIMIT, || {
        used.iter().any(is_used)
    });
    let refused = running.metric("prometheus_remote_storage_samples_failed_total", &[]);
    assert_eq!(refused, 0.0);
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn zstd_is_offered_and_everything_is_stored() {
    all_is_stored("auto", &["zstd", "snappy"]);
}

#[test]
fn snappy_is_taken_and_everything_is_stored() {
    all_is_stored("snappy", &["snappy"]);
}
