//! Tests that a target that is removed, or gets a new URL, loses no sample.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::wait;
use serde_json::{Value, json};

use crate::{LIMIT, ringscrape};

fn config(interval: &str, groups: Value, recorder: &Recorder) -> String {
    let job = json!({"job_name": "j", "scrape_interval": interval, "static_configs": groups});
    let queue = json!({"batch_send_deadline": "100ms", "max_backoff": "200ms"});
    let endpoint = json!({"url": recorder.url("w"), "queue_config": queue});
    json!({"scrape_configs": [job], "remote_write": [endpoint]}).to_string()
}

#[test]
fn a_scrape_that_runs_when_its_target_is_removed_is_delivered_before_the_markers() {
    let Some(engine) = ringscrape() else { return };
    let [is_asked, is_removed] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let asked = is_asked.clone();
    let removed = is_removed.clone();
    let exporter = Exporter::start(move |_| {
        asked.store(true, SeqCst);
        wait::until_true("the target is removed", LIMIT, || removed.load(SeqCst));
        Page::text("x 7\n")
    });
    let recorder = Recorder::start();
    let groups = json!([{"targets": [exporter.address()]}]);
    let running = Running::start_temp(engine, &config("10s", groups, &recorder), &[]).ready();
    wait::until_true("a scrape runs", LIMIT, || is_asked.load(SeqCst));
    running
        .reload(&config("10s", json!([]), &recorder))
        .expect(200);
    wait::until_some("the target is not listed", LIMIT, || {
        let listed = running.get("/api/v1/targets").ok()?.json();
        (listed["data"]["activeTargets"] == json!([])).then_some(())
    });
    is_removed.store(true, SeqCst);
    let is_x = |sample: &Sample| sample.name() == "x";
    recorder.wait_for("w", 2, is_x);
    let samples = Vec::from_iter(recorder.samples("w").into_iter().filter(is_x));
    assert!(samples[0].value() == 7.0 && samples[1].is_stale());
}

#[test]
fn targets_that_get_new_urls_during_an_outage_stay_in_order_on_several_shards() {
    const TARGETS: u64 = 20;
    let Some(engine) = ringscrape() else { return };
    let scrapes = Arc::new(AtomicU64::new(0));
    let counter = scrapes.clone();
    let exporter =
        Exporter::start(move |_| Page::text(format!("x {}\n", counter.fetch_add(1, SeqCst))));
    let recorder = Recorder::start();
    recorder.set_unavailable(true);
    let with_path = |path: &str| {
        let group = |n| {
            let labels = json!({"instance": format!("t{n}"), "__metrics_path__": path});
            json!({"targets": [exporter.address()], "labels": labels})
        };
        config("1s", (0..TARGETS).map(group).collect(), &recorder)
    };
    let running = Running::start_temp(engine, &with_path("/old"), &["--shards=3"]).ready();
    let wait_rounds = || {
        let wanted = scrapes.load(SeqCst) + 3 * TARGETS;
        wait::until_true("the targets are scraped", LIMIT, || {
            scrapes.load(SeqCst) >= wanted
        });
    };
    wait_rounds();
    running.reload(&with_path("/new")).expect(200);
    wait_rounds();
    let scraped = scrapes.load(SeqCst) as usize;
    recorder.set_unavailable(false);
    recorder.wait_for("w", scraped, |sample| sample.name() == "x");
    assert_eq!(recorder.violations(), [""; 0]);
}

#[test]
fn a_target_that_keeps_its_labels_in_another_job_gets_no_staleness_marker() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let with_jobs = |jobs: &[(&str, &[&str])]| {
        let group = |name: &&str| {
            let labels = json!({"job": "web", "instance": name});
            json!({"targets": [exporter.address()], "labels": labels})
        };
        let job = |(name, targets): &(&str, &[&str])| {
            let groups = Vec::from_iter(targets.iter().map(group));
            json!({"job_name": name, "scrape_interval": "2s", "static_configs": groups})
        };
        let queue = json!({"batch_send_deadline": "100ms"});
        let endpoint = json!({"url": recorder.url("w"), "queue_config": queue});
        let jobs = Vec::from_iter(jobs.iter().map(job));
        json!({"scrape_configs": jobs, "remote_write": [endpoint]}).to_string()
    };
    let before = with_jobs(&[
        ("web", &["renamed", "gone"]),
        ("first", &["moved", "a"]),
        ("second", &["b"]),
    ]);
    let after = with_jobs(&[
        ("new", &["renamed"]),
        ("first", &["a"]),
        ("second", &["moved", "b"]),
    ]);
    let running = Running::start_temp(engine, &before, &[]).ready();
    let is_up = |sample: &Sample| sample.name() == "up";
    recorder.wait_for("w", 10, is_up);
    running.reload(&after).expect(200);
    recorder.wait_for("w", 1, Sample::is_stale);
    recorder.wait_for("w", recorder.count("w", is_up) + 8, is_up);
    let markers = recorder.samples("w").into_iter().filter(Sample::is_stale);
    for marker in markers {
        assert_eq!(marker.label("instance"), Some("gone"));
    }
}
