//! Limits on series, with a real Prometheus as the receiver.

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::{http, wait};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);
const TARGETS: u64 = 24;

/// A histogram of 4 series for each of these users, the newest first, and then 5 other series.
fn body(users: std::ops::Range<u64>) -> Page {
    let mut text = String::from("# TYPE wait histogram\n");
    for user in users.rev() {
        for (name, le) in [
            ("bucket", "1"),
            ("bucket", "+Inf"),
            ("sum", ""),
            ("count", ""),
        ] {
            text += &format!("wait_{name}{{user=\"{user}\",le=\"{le}\"}} 1\n");
        }
    }
    text.extend((0..5).map(|k| format!("other{{k=\"{k}\"}} 1\n")));
    Page::text(text.replace(",le=\"\"", ""))
}

fn config(prometheus: &Prometheus, more: Value) -> String {
    let url = format!("http://{}/api/v1/write", prometheus.address);
    let mut config = json!({
        "global": {"scrape_interval": "1s"},
        "remote_write": [{"url": url, "queue_config": {"batch_send_deadline": "100ms"}}],
    });
    let more = more.as_object().cloned().unwrap_or_default();
    config.as_object_mut().expect("an object").extend(more);
    config.to_string()
}

fn number(prometheus: &Prometheus, query: &str) -> f64 {
    let found = prometheus.samples(query);
    found.first().map_or(0.0, |(_, value)| *value)
}

#[track_caller]
fn wait_for(prometheus: &Prometheus, query: &str, wanted: f64) {
    let state = || number(prometheus, query).to_string();
    wait::until(&format!("{query} is {wanted}"), LIMIT, state, || {
        (number(prometheus, query) == wanted).then_some(())
    });
}

/// Waits until each target has had `count` more scrapes whose `up` is `up`.
#[track_caller]
fn wait_scrapes(prometheus: &Prometheus, up: u8, count: u8) {
    let scrapes = match up {
        0 => "(count_over_time(up[1h]) - sum_over_time(up[1h]))",
        _ => "sum_over_time(up[1h])",
    };
    let least = number(prometheus, &format!("max({scrapes})")) + f64::from(count);
    wait_for(
        prometheus,
        &format!("count({scrapes} >= {least})"),
        TARGETS as f64,
    );
}

/// How many series the receiver has, those that only got a staleness marker included.
fn series_ever(prometheus: &Prometheus, matcher: &str) -> usize {
    let path = format!("/api/v1/series?match[]=%7B__name__=~%22{matcher}%22%7D");
    let response = http::get(prometheus.address, &path)
        .expect("Prometheus answers")
        .json();
    response["data"].as_array().expect("a list").len()
}

#[test]
fn admitted_series_outlast_a_kill_a_restart_while_down_and_moves() {
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let is_down = Arc::new(AtomicBool::new(false));
    let fails = is_down.clone();
    let exporter = Exporter::start(move |scrape| match fails.load(Relaxed) {
        true => Page::error(500),
        false => body(0..10 + scrape.number),
    });
    let targets = exporter.static_configs(TARGETS, "n");
    // After a start, the WAL must be read within half an interval.
    let job = json!({
        "job_name": "shop",
        "scrape_interval": "3s",
        "series_limit": 19,
        "static_configs": targets,
    });
    let config = config(&prometheus, json!({"scrape_configs": [job]}));
    let dir = temp_dir();
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config, &[]);
    let first = node::addresses(&nodes[..1]);
    let both = node::addresses(&nodes);
    nodes[0].start(&first);
    wait_scrapes(&prometheus, 1, 1);
    // A kill may lose what is not in the WAL's files.
    let syncs = || nodes[0].metric("ringscrape_wal_syncs_total", &[]);
    let least = syncs() + 2.0;
    wait::until_true("the log is written", LIMIT, || syncs() >= least);
    nodes[0].kill();
    nodes[0].start(&first);
    wait_scrapes(&prometheus, 1, 1);

    is_down.store(true, Relaxed);
    wait_scrapes(&prometheus, 0, 1);
    nodes[0].stop();
    is_down.store(false, Relaxed);
    nodes[0].start(&first);
    wait_scrapes(&prometheus, 1, 1);

    nodes[1].start(&both);
    node::wait_shared(&nodes, TARGETS as usize);
    nodes[0].stop();
    wait_scrapes(&prometheus, 1, 1);
    let labels = ["scrape_job=\"shop\"", "metric=\"wait_bucket\""];
    wait::until_true("the metric is named", LIMIT, || {
        nodes[1].metric("ringscrape_series_refused", &labels) > 0.0
    });
    let cause = ["cause=\"series_limit\""];
    assert!(nodes[1].metric("ringscrape_samples_dropped_total", &cause) > 0.0);
    nodes[1].stop();

    // Three whole histograms fit beside the other series, and they were the same all the time.
    assert_eq!(series_ever(&prometheus, "wait_.*") as u64, 12 * TARGETS);
    for (name, series) in [
        ("other", 5),
        ("wait_bucket", 6),
        ("wait_sum", 3),
        ("wait_count", 3),
    ] {
        let in_each_scrape = format!(
            "count(count_over_time({name}[1h]) == on (n) group_left sum_over_time(up[1h]))"
        );
        assert_eq!(
            number(&prometheus, &in_each_scrape) as u64,
            series * TARGETS,
            "{name}"
        );
    }
    // No place was ever given up. A target has none until a scrape succeeds.
    let kept = "count(max_over_time(scrape_series_current[1h]) == 17 \
                and resets(scrape_series_current[1h]) == 0)";
    assert_eq!(number(&prometheus, kept) as u64, TARGETS);
}

#[test]
fn admitted_series_outlast_a_takeover_from_a_node_that_never_returns() {
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let exporter = Exporter::start(|scrape| body(0..10 + scrape.number));
    let targets = exporter.static_configs(TARGETS, "n");
    let job = json!({"job_name": "shop", "series_limit": 19, "static_configs": targets});
    let config = config(&prometheus, json!({"scrape_configs": [job]}));
    let dir = temp_dir();
    let mut nodes = node::on_loopback(dir.path(), &["a", "b", "c"], &config, &[]);
    let join = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.spawn(&join));
    nodes.iter_mut().for_each(Node::wait_ready);
    node::wait_shared(&nodes, TARGETS as usize);
    // Places are copied every 5 s, and the first costs move targets after 10 s.
    wait_scrapes(&prometheus, 1, 25);
    let before = series_ever(&prometheus, "wait_.*");
    assert!(nodes[2].targets() > 0);
    nodes[2].kill();
    node::wait_shared(&nodes[..2], TARGETS as usize);
    wait_scrapes(&prometheus, 1, 2);
    assert_eq!(series_ever(&prometheus, "wait_.*"), before);
}

#[test]
#[ignore = "three starts and a join take half a minute"]
fn admitted_series_get_their_places_back_after_all_nodes_were_down() {
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let is_flooding = Arc::new(AtomicBool::new(false));
    let floods = is_flooding.clone();
    let exporter = Exporter::start(move |_| body(0..if floods.load(Relaxed) { 20 } else { 3 }));
    let targets = exporter.static_configs(TARGETS, "n");
    let job = json!({"job_name": "shop", "series_limit": 19, "static_configs": targets});
    let config = config(&prometheus, json!({"scrape_configs": [job]}));
    let dir = temp_dir();
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config, &[]);
    let join = node::addresses(&nodes);
    nodes[0].start(&join);
    wait_scrapes(&prometheus, 1, 1);
    nodes[0].stop();

    // The bootstrap node has no record of any target, and keeps half of them.
    is_flooding.store(true, Relaxed);
    nodes[1].start(&join);
    let known = "count(wait_sum{user=~'[0-2]'})";
    let all = 3.0 * TARGETS as f64;
    wait_for(&prometheus, "count(wait_sum{user=~'1[7-9]'})", all);
    nodes[0].start(&join);
    wait_for(&prometheus, "count(wait_sum{user=~'1[7-9]'})", 0.0);
    wait_for(&prometheus, known, all);
}

#[test]
fn a_label_sets_and_lifts_the_limit_of_one_target() {
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let exporter = Exporter::start(|_| body(0..10));
    let group = |limit: &str| {
        let labels = json!({"__series_limit__": limit, "n": limit});
        json!({"targets": [exporter.address()], "labels": labels})
    };
    let groups = ["", "0", "13", "many"].map(group);
    let job = json!({"job_name": "shop", "series_limit": 9, "static_configs": groups});
    let config = config(&prometheus, json!({"scrape_configs": [job]}));
    let dir = temp_dir();
    let mut nodes = node::on_loopback(dir.path(), &["a"], &config, &[]);
    let join = node::addresses(&nodes);
    nodes[0].start(&join);
    for (limit, users) in [("", 1.0), ("0", 10.0), ("13", 2.0)] {
        wait_for(
            &prometheus,
            &format!("count(wait_sum{{n='{limit}'}})"),
            users,
        );
    }
    wait_for(&prometheus, "count(scrape_series_limit)", 2.0);
    assert_eq!(
        nodes[0].metric("ringscrape_scrape_pool_failed_targets", &[]),
        1.0
    );
}

#[test]
#[ignore = "a budget takes series away only after half a minute"]
fn a_flood_takes_only_what_the_others_leave_of_a_budget() {
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let is_flooding = Arc::new(AtomicBool::new(false));
    let floods = is_flooding.clone();
    let exporter = Exporter::start(move |scrape| match scrape.request.path() {
        "/0" if floods.load(Relaxed) => body(0..1_000),
        _ => body(0..2),
    });
    let job = |name: &str, targets: u64| {
        let groups = exporter.static_configs(targets, "n");
        json!({"job_name": name, "static_configs": groups})
    };
    let mut shop = job("shop", 16);
    shop["series_budget"] = json!(400);
    let service = json!({
        "enabled": true, "kvstore": {"store": "gossip"}, "allow_networks": ["127.0.0.0/8"],
        "limits": {"series_budget": 600},
    });
    let more = |shop: &Value| json!({"scrape_configs": [shop], "scraping_service": service});
    let dir = temp_dir();
    let text = config(&prometheus, more(&shop));
    let mut nodes = node::on_loopback(dir.path(), &["a", "b", "c"], &text, &[]);
    let join = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.spawn(&join));
    nodes.iter_mut().for_each(Node::wait_ready);
    node::wait_converged(&nodes);
    let stored = json!({"series_budget": 9_999, "scrape_configs": [job("x", 8), job("y", 8)]});
    nodes[0].put("team", &stored.to_string()).expect(201);
    wait_for(&prometheus, "sum(scrape_series_current)", 32.0 * 13.0);

    // The healthy targets have 13 series each, and the flooding ones 5 and a multiple of 4.
    is_flooding.store(true, Relaxed);
    let of_flood = |job: &str| format!("max(scrape_series_limit{{job=~'{job}',n='0'}})");
    wait_for(&prometheus, &of_flood("shop"), 400.0 - 15.0 * 13.0);
    wait_for(&prometheus, &of_flood("x|y"), (600.0 - 14.0 * 13.0) / 2.0);
    wait_for(
        &prometheus,
        "count({job='shop',__name__=~'wait.*|other'})",
        400.0,
    );
    let refused = |labels: &[&str]| -> f64 {
        let each = nodes
            .iter()
            .map(|node| node.metric("ringscrape_series_refused", labels));
        each.sum()
    };
    assert!(refused(&["scrape_job=\"x\"", "limit=\"series_budget\""]) > 0.0);
    assert_eq!(
        refused(&["scrape_job=\"x\"", "metric=\"wait_bucket\""]),
        0.0
    );

    // New targets get their series from the flood's part.
    shop["static_configs"] = exporter.static_configs(20, "n");
    let text = config(&prometheus, more(&shop));
    nodes.iter().for_each(|node| node.reload(&text));
    wait_for(&prometheus, &of_flood("shop"), 400.0 - 19.0 * 13.0);
    wait_for(
        &prometheus,
        "count({job='shop',__name__=~'wait.*|other'})",
        400.0,
    );
    // A scrape may arrive in several requests, so the counts agree only up to a past time.
    let end = number(&prometheus, "vector(time())");
    let whole = format!(
        "count(count_over_time(other{{n='0'}}[1h] @ {end}) \
         == on (job, n) group_left sum_over_time(up[1h] @ {end}))"
    );
    wait_for(&prometheus, &whole, 15.0);
    let lost = "max_over_time(scrape_series_limit_samples_dropped{n=~'[1-9]|1[0-5]'}[1h])";
    assert_eq!(number(&prometheus, &format!("max({lost})")), 0.0);
}
