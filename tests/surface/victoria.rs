//! Sends to Debian's VictoriaMetrics with zstd and snappy, and checks that every scrape is stored.
//!
//! Versions before 1.88 reject a zstd body as unreadable. `compression: auto` must then fall back
//! to snappy without losing samples.

use std::net::SocketAddr;
use std::process::Command;

use ringscrape_tests::engine::{Running, sum_of_metric};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, http, net, wait};

use crate::{LIMIT, one_job, ringscrape};

const SCRAPES: u64 = 4;

/// The values of the metric `x` that VictoriaMetrics has stored, in order.
fn stored(address: SocketAddr) -> Vec<f64> {
    let Ok(response) = http::get(address, "/api/v1/export?match%5B%5D=x") else {
        return Vec::new();
    };
    let text = response.text();
    let lines = text.lines().filter_map(|line| {
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        line["values"].as_array().cloned()
    });
    lines.flatten().filter_map(|value| value.as_f64()).collect()
}

/// Runs with `compression` set to `configured`, and checks the stored samples and which compression
/// is in use.
fn all_is_stored(configured: &str) {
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
    // Probe for zstd support as vmagent does. An older receiver counts the probe as an error.
    let asked = http::send(
        address,
        "POST",
        "/api/v1/write?get_vm_proto_version=1",
        &[],
        "",
    );
    let takes_zstd = asked.expect("an answer").text() == "1";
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
    let offers_zstd = configured == "auto";
    let used = match offers_zstd && takes_zstd {
        true => "compression=\"zstd\"",
        false => "compression=\"snappy\"",
    };
    running.wait_for_metric("ringscrape_remote_storage_compression", &[used], 1.0);
    if offers_zstd && !takes_zstd {
        // The test's own probe for zstd support accounts for one error; any further error is a
        // rejected zstd request from the engine.
        wait::until_true("the receiver has refused zstd", LIMIT, || {
            let page = http::get(address, "/metrics").expect("an answer").text();
            sum_of_metric(&page, "vm_http_request_errors_total", &[]) > 1.0
        });
    }
    let refused = running.metric("prometheus_remote_storage_samples_failed_total", &[]);
    assert_eq!(refused, 0.0);
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn zstd_is_offered_and_everything_is_stored() {
    all_is_stored("auto");
}

#[test]
fn snappy_is_taken_and_everything_is_stored() {
    all_is_stored("snappy");
}
