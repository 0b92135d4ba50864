//! Lets a real Prometheus catch up after an outage, with `rate_limit` and `fresh_first`.

use std::time::Instant;

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;

use super::{
    LIMIT, TWO_SHARDS, configuration, scrape_for, served, stored, wait_for_all, write_url,
};
use crate::ringscrape;

/// Each has six series.
const TARGETS: u64 = 20;

#[test]
fn all_shards_together_keep_to_the_rate_limit() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let url = recorder.url("w");
    let endpoint = format!("{{url: '{url}', rate_limit: {{samples_per_second: 30}}}}");
    let config = configuration(&exporter, TARGETS, &endpoint);
    let began = Instant::now();
    let running = Running::start_temp(engine, &config, TWO_SHARDS).ready();
    recorder.wait_for("w", 180, |_| true);
    // A slow machine only makes samples later. The burst is a second, and a request for each shard.
    for (at, samples) in recorder.arrivals("w") {
        assert!(samples as f64 <= 30.0 * ((at - began).as_secs_f64() + 3.0));
    }
    let reached = "ringscrape_remote_storage_rate_limit_reached_total";
    running.wait_for_metric(reached, &[], 1.0);
    running
        .reload(&config.replace("second: 30", "second: 0"))
        .expect(200);
    let wanted = served(&exporter).len();
    recorder.wait_for("w", wanted, |sample| sample.name() == "x");
}

/// Starts a receiver with this window, and takes it away for `outage_s`. The sender may then send
/// three times as fast as it scrapes.
fn after_outage(window: &str, outage_s: u64) -> Option<(Exporter, Prometheus, Running)> {
    let engine = ringscrape()?;
    let dir = temp_dir();
    let file = dir.path().join("receiver.yml");
    let setting = format!("{{out_of_order_time_window: {window}}}");
    write_file(&file, format!("storage: {{tsdb: {setting}}}"));
    let mut receiver = Prometheus::with_config(&file, &[])?;
    let exporter = Exporter::counting();
    let endpoint = format!(
        "{{url: '{}', fresh_first: {setting}, rate_limit: {{samples_per_second: 360}}, \
         queue_config: {{batch_send_deadline: 500ms, max_samples_per_send: 60}}}}",
        write_url(&receiver)
    );
    let config = configuration(&exporter, TARGETS, &endpoint);
    let running = Running::start_temp(engine, &config, TWO_SHARDS).ready();
    wait::until_true("samples arrive", LIMIT, || !stored(&receiver).is_empty());
    receiver.stop();
    scrape_for(&exporter, TARGETS, outage_s);
    receiver.resume();
    Some((exporter, receiver, running))
}

#[test]
#[ignore = "takes over a minute"]
fn fresh_samples_overtake_the_backlog_which_still_arrives_after_a_kill() {
    let Some((exporter, receiver, mut running)) = after_outage("30m", 50) else {
        return;
    };
    let backlog = served(&exporter);
    // A shard that happens to have few targets may catch up before it has measured its speed.
    running.wait_for_metric("ringscrape_remote_storage_fresh_first", &[], 1.0);
    let overtakes = || {
        let before = served(&exporter);
        wait::until_true("new scrapes of every target arrive", LIMIT, || {
            let new = &stored(&receiver) - &before;
            (0..TARGETS).all(|target| new.range((target, 0)..(target + 1, 0)).count() >= 2)
        });
        assert!(!backlog.is_subset(&stored(&receiver)));
    };
    overtakes();
    running.process.kill();
    running.restart();
    overtakes();
    wait_for_all(&backlog, || stored(&receiver));
    running.process.wait_for_log("the backlog has been sent");
    let failed = "prometheus_remote_storage_samples_failed_total";
    assert_eq!(running.metric(failed, &[]), 0.0);
}

#[test]
#[ignore = "takes over a minute"]
fn an_outage_longer_than_the_window_is_reported_and_loses_nothing() {
    let Some((exporter, receiver, running)) = after_outage("30s", 50) else {
        return;
    };
    running.wait_for_metric("ringscrape_remote_storage_window_too_small", &[], 2.0);
    running
        .process
        .wait_for_line(&["would not arrive within", "window_s=30"]);
    wait_for_all(&served(&exporter), || stored(&receiver));
    wait_for_all(&served(&exporter), || stored(&receiver));
    let failed = "prometheus_remote_storage_samples_failed_total";
    assert_eq!(running.metric(failed, &[]), 0.0);
}
