//! Runs ringscrape with a mock Consul registry, and checks its samples, discovery status and
//! metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::wait;
use serde_json::json;

use crate::{LIMIT, ringscrape};

#[test]
fn discovered_targets_are_scraped_and_stay_while_their_registry_fails() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("x 1\n"));
    let recorder = Recorder::start();
    let instances = json!([{"Node": {"Address": "127.0.0.1"},
        "Service": {"Port": exporter.address().port()}}]);
    let is_broken = Arc::new(AtomicBool::new(false));
    let switch = is_broken.clone();
    let registry = Exporter::start(move |_| match switch.load(Relaxed) {
        true => Page::text("<html>"),
        false => Page::text(instances.to_string()),
    });
    let job = |name| {
        json!({"job_name": name, "scrape_interval": "1s",
            "consul_sd_configs": [{"server": format!("http://u:hush@{}", registry.address()),
                "datacenter": "d", "services": ["web"], "refresh_interval": "100ms"}],
            "relabel_configs": [{"source_labels": ["__meta_consul_dc"], "target_label": "dc"}]})
    };
    let config = json!({"scrape_configs": [job("a"), job("b")], "remote_write": [
        {"url": recorder.url("w"), "queue_config": {"batch_send_deadline": "100ms"}}]});
    let running = Running::start_temp(engine, &config.to_string(), &[]).ready();
    let samples = || recorder.count("w", |sample: &Sample| sample.label("dc") == Some("d"));
    wait::until_true("samples arrive", LIMIT, || samples() > 0);

    is_broken.store(true, Relaxed);
    let source = wait::until_some("the source fails", LIMIT, || {
        let source = running.get("/api/v1/discovery").ok()?.json()["data"]["sources"][0].take();
        (source["state"] == "failing").then_some(source)
    });
    assert_eq!(source["jobs"], json!(["a", "b"]));
    assert!(
        source["lastError"].to_string().contains("is not JSON"),
        "{source}"
    );
    assert!(!format!("{source}{}", running.process.log()).contains("hush"));
    let before = samples();
    wait::until_true("more samples arrive", LIMIT, || samples() > before);
    let discovered = running.wait_for_metric("prometheus_sd_discovered_targets", &[], 2.0);
    assert_eq!(discovered, 2.0);
    let labels = ["config=\"b\"", "mechanism=\"consul\""];
    running.wait_for_metric("prometheus_sd_refresh_failures_total", &labels, 1.0);
}

#[test]
fn a_reload_of_sources_and_rules_together_leaves_no_gap_and_scrapes_nothing_else() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("x 1\n"));
    let recorder = Recorder::start();
    let address = exporter.address().to_string();
    let group = |labels| json!({"targets": [address], "labels": labels});
    let old_groups = json!([
        group(json!({"__meta_old": "yes", "pod": "wanted"})),
        group(json!({"__meta_new": "yes", "pod": "unwanted"})),
    ]);
    let new_groups = json!([
        group(json!({"__meta_new": "yes", "pod": "wanted"})),
        group(json!({"__meta_new": "yes", "pod": "added"})),
        group(json!({"__meta_old": "yes", "pod": "unwanted"})),
    ]);
    let json_page = |text: String| Page::text(text).typed("application/json");
    let old = Exporter::start(move |_| json_page(old_groups.to_string()));
    let is_up = Arc::new(AtomicBool::new(false));
    let switch = is_up.clone();
    let new = Exporter::start(move |_| match switch.load(Relaxed) {
        true => json_page(new_groups.to_string()),
        false => Page::text("<html>"),
    });
    let config = |registry: &Exporter, label: &str| {
        let job = json!({"job_name": "a", "scrape_interval": "250ms",
            "http_sd_configs": [{"url": format!("http://{}", registry.address()),
                "refresh_interval": "100ms"}],
            // This entry never answers. With it, the job waits a minute for new sources, not 5 s.
            "consul_sd_configs": [{"server": old.address().to_string(), "datacenter": "d"}],
            "relabel_configs": [{"source_labels": [label], "regex": "yes", "action": "keep"}]});
        let write = json!({"url": recorder.url("w"),
            "queue_config": {"batch_send_deadline": "100ms"}});
        json!({"scrape_configs": [job], "remote_write": [write]}).to_string()
    };
    let count = |pod: &str, is_stale: bool| {
        recorder.count("w", |sample: &Sample| {
            (sample.name(), sample.label("pod"), sample.is_stale()) == ("x", Some(pod), is_stale)
        })
    };
    let expect_scrapes_of = |pod: &str| {
        let before = count(pod, false);
        wait::until_true(pod, LIMIT, || {
            assert_eq!((count("wanted", true), count("unwanted", false)), (0, 0));
            count(pod, false) >= before + 4
        });
    };
    let running = Running::start_temp(engine, &config(&old, "__meta_old"), &[]).ready();
    expect_scrapes_of("wanted");
    running.reload(&config(&new, "__meta_new")).expect(200);
    expect_scrapes_of("wanted");
    is_up.store(true, Relaxed);
    expect_scrapes_of("added");
    expect_scrapes_of("wanted");
}
