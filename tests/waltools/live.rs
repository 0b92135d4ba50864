//! Runs the `wal` commands beside a running engine, and checks that they read but change nothing.

use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;

use crate::{json, printed, wal};

/// Timeout for every wait in these tests.
const LIMIT: Duration = Duration::from_secs(40);

#[test]
fn a_running_log_is_read_and_not_disturbed() {
    let exporter = Exporter::start(|scrape| {
        let mut page = String::new();
        for series in 0..300 {
            page.push_str(&format!(
                "x{{series=\"{series}\"}} {}\n",
                scrape.number * series
            ));
        }
        Page::text(page)
    });
    let recorder = Recorder::start();
    recorder.set_unavailable(true);
    let dir = temp_dir();
    let config = format!(
        "global: {{scrape_interval: 200ms, scrape_timeout: 190ms}}\n\
         remote_write:\n- url: {}\n  name: main\n  queue_config: {{max_backoff: 1s}}\n\
         scrape_configs:\n- job_name: live\n  static_configs: [{{targets: ['{}']}}]\n",
        recorder.url("w"),
        exporter.address()
    );
    let mut running =
        Running::start(Engine::Ringscrape, dir.path(), &config, &["--shards=1"]).ready();
    let data = dir.path().join("data");
    running.wait_for_metric("ringscrape_wal_records_total", &[], 10.0);
    // Run the commands repeatedly while the WAL grows.
    let end = std::time::Instant::now() + Duration::from_secs(4);
    let mut seen = 0;
    while std::time::Instant::now() < end {
        let report = json(&["verify"], &data, 0);
        assert_eq!(report["in_use_by"], running.process.id(), "{report}");
        let stats = json(&["stats"], &data, 0);
        let records = stats["records"].as_u64().unwrap_or_default();
        assert!(records >= seen, "{records} after {seen}");
        seen = records;
    }
    assert!(seen > 10, "only {seen} records seen");
    let stats = json(&["stats"], &data, 0);
    let endpoint = &stats["endpoints"][0];
    assert_eq!(endpoint["endpoint"], "main");
    assert!(endpoint["unsent"]["samples"].as_u64() >= Some(seen * 300));
    assert_eq!(stats["targets"][0]["job"], "live");
    // Once the endpoint lags by more than the usual batching delay, `wal stats` checks whether the
    // lag shrinks. It does not, so no time to catch up is reported.
    wait::until_some("it is behind", LIMIT, || {
        let stats = json(&["stats"], &data, 0);
        let endpoint = &stats["endpoints"][0];
        let behind = endpoint["behind_seconds"].as_f64();
        let is_behind = behind.is_some_and(|seconds| seconds >= 10.0);
        is_behind.then(|| assert_eq!(endpoint["seconds_left"], serde_json::Value::Null))
    });
    let dump = printed(
        &["dump", "--name=x", "--label=series=7", "--limit=3"],
        &data,
        0,
    );
    assert_eq!(dump.lines().count(), 3, "{dump}");

    let plan = json(&["cut", "--before=0s"], &data, 1);
    assert_eq!(plan["in_use_by"], running.process.id());
    wal(&["cut", "--before=0s", "--yes"], &data)
        .expect_message(3, "in use, locked by another ringscrape");

    // Once the receiver recovers, everything in the WAL arrives in order.
    recorder.set_unavailable(false);
    let id = running.process.id();
    assert!(running.process.is_alive(), "process {id} ended");
    wait::until_true("everything has arrived", LIMIT, || {
        let stats = json(&["stats"], &data, 0);
        let left = stats["endpoints"][0]["behind_seconds"].as_f64();
        left.is_some_and(|seconds| seconds < 3.0)
    });
    assert!(running.process.terminate(LIMIT).success());
    assert_eq!(recorder.violations(), Vec::<String>::new());
    let stats = json(&["stats"], &data, 0);
    assert_eq!(
        stats["in_use_by"],
        serde_json::Value::Null,
        "the lock file stays, the lock not"
    );
    let arrived = recorder.with("w", |samples| {
        let mut times: Vec<i64> = samples
            .iter()
            .filter(|sample| sample.label("series") == Some("7") && !sample.is_stale())
            .map(|sample| sample.timestamp_ms)
            .collect();
        assert!(times.is_sorted(), "out of order: {times:?}");
        times.dedup();
        times.len()
    });
    assert!(
        arrived as u64 >= seen,
        "{arrived} of more than {seen} scrapes arrived"
    );
}
