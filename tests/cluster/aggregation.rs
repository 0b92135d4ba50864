//! Tests that the aggregates of a changing cluster add up to the raw series in a real Prometheus.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{debian, wait};

const LIMIT: Duration = Duration::from_secs(60);
const TARGETS: usize = 24;
/// A target's two `+Inf` buckets rise by 40 per scrape, and by up to 1,000 when one comes back, as
/// happens in every sixth.
const INCREASE_PER_S_MAX: f64 = 250.0;
const SUFFIX: &str = ":2s_without_instance_pod";

/// Serves a histogram and a gauge. While `is_restless`, targets fail, restart and change series.
/// Otherwise the counters stand still.
fn exporter(is_restless: Arc<AtomicBool>) -> Exporter {
    Exporter::start(move |scrape| {
        let pod: u64 = scrape.request.target[1..].parse().expect("it is a number");
        let is_restless = is_restless.load(Relaxed);
        let number = if is_restless { scrape.number + pod } else { 24 };
        if number % 11 == 0 {
            return Page::error(500);
        }
        let age = number % 25 + 1;
        let mut text = "busy 1\n".to_owned();
        for path in [0, 1 + number / 6 % 3] {
            for (bound, share) in [("0.1", 1), ("1", 2 + pod), ("+Inf", 40)] {
                let count = age * share;
                text += &format!("took_bucket{{path=\"{path}\",le=\"{bound}\"}} {count}\n");
            }
        }
        Page::text(text)
    })
}

fn write_targets(dir: &Path, exporter: &Exporter, first: usize) {
    let all = exporter.static_configs((first + TARGETS) as u64, "pod");
    let groups = &all.as_array().expect("it is a list")[first..];
    write_file(
        dir.join("targets.json"),
        serde_json::json!(groups).to_string(),
    );
}

/// A configuration that sends raw samples to `url`, and results too if it `aggregates`.
fn config(dir: &Path, url: &str, aggregates: bool) -> String {
    let queue = "queue_config: {batch_send_deadline: 100ms, max_backoff: 500ms}";
    let rule = "interval: 2s, without: [instance, pod]";
    let results = format!(
        "- {{name: results, url: '{url}', {queue}, aggregation: {{drop_input: true, rules: [\
         {{match: took_bucket, {rule}, outputs: [total_prometheus]}}, \
         {{match: up, {rule}, outputs: [count_series]}}, \
         {{match: scrape_timeout_seconds, {rule}, staleness_interval: 1m, outputs: [sum]}}]}}}}\n"
    );
    format!(
        "global: {{scrape_interval: 1s, extra_scrape_metrics: true}}\n\
         scrape_configs: [{{job_name: j, file_sd_configs: [{{files: ['{}']}}]}}]\n\
         remote_write:\n- {{name: raw, url: '{url}', {queue}}}\n{}",
        dir.join("targets.json").display(),
        if aggregates { &results } else { "" }
    )
}

/// The increase of a histogram's buckets over all series, as `increase()` counts it without
/// extrapolation.
fn increases(prometheus: &Prometheus, name: &str) -> BTreeMap<String, f64> {
    let mut sums = BTreeMap::new();
    let mut last = None;
    // A node that stops sends its last results ahead of time.
    for (labels, value) in prometheus.samples(&format!("{name}[1h] offset -1m")) {
        let before = last.replace((labels.clone(), value));
        let increase = match before.filter(|(value, _)| *value == labels) {
            Some((_, before)) if value >= before => value - before,
            Some(_) => value,
            None => 0.0,
        };
        *sums.entry(labels["le"].to_string()).or_default() += increase;
    }
    sums
}

fn go_on(exporter: &Exporter, rounds: usize) {
    let wanted = exporter.served().len() + rounds * TARGETS;
    wait::until_true("all are scraped", LIMIT, || {
        exporter.served().len() >= wanted
    });
}

/// Each target counts once in each interval, also while it moves.
fn assert_each_counts_once(prometheus: &Prometheus) {
    let sums = prometheus.samples(&format!("(sum(scrape_timeout_seconds{SUFFIX}_sum))[1h:2s]"));
    let mut sums = Vec::from_iter(sums.into_iter().map(|(_, sum)| sum));
    sums.truncate(sums.len() - 2);
    assert!(sums.len() > 8, "{sums:?}");
    assert!(
        sums[2..].iter().all(|sum| *sum == TARGETS as f64),
        "{sums:?}"
    );
}

#[test]
#[ignore = "takes two minutes"]
fn the_increase_of_the_aggregates_is_that_of_the_raw_series() {
    // Nodes that take each other for dead both scrape a target, and count it twice.
    let flags = ["--shards=2", "--cluster.detection-time=20s"];
    let Some(mut prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let dir = temp_dir();
    let is_restless = Arc::new(AtomicBool::new(true));
    let exporter = exporter(is_restless.clone());
    write_targets(dir.path(), &exporter, 0);
    let url = format!("http://{}/api/v1/write", prometheus.address);
    let config = config(dir.path(), &url, true);
    let mut nodes = node::on_loopback(dir.path(), &["a", "b", "c"], &config, &flags);
    let peers = node::addresses(&nodes);
    let settle = |nodes: &[Node]| {
        node::wait_shared(nodes, TARGETS);
        go_on(&exporter, 4);
    };
    for index in 0..3 {
        nodes[index].start(&peers);
        settle(&nodes[..=index]);
    }
    nodes[1].stop();
    nodes[1].start(&peers);
    settle(&nodes);
    assert_each_counts_once(&prometheus);
    prometheus.stop();
    write_targets(dir.path(), &exporter, 4);
    nodes.iter().for_each(|node| node.reload(&config));
    go_on(&exporter, 4);
    nodes[2].stop();
    settle(&nodes[..2]);
    prometheus.resume();
    is_restless.store(false, Relaxed);
    go_on(&exporter, 4);

    let total = format!("took_bucket{SUFFIX}_total_prometheus");
    let both = || {
        [
            increases(&prometheus, "took_bucket"),
            increases(&prometheus, &total),
        ]
    };
    let state = || format!("{:?}", both());
    let has_caught_up =
        |node: &Node| node.metric("ringscrape_remote_storage_lag_seconds", &[]) < 2.0;
    wait::until("the increases are equal", LIMIT, state, || {
        let [raw, results] = both();
        (raw.len() == 3 && raw == results && nodes[..2].iter().all(has_caught_up)).then_some(())
    });
    let quantile = |name: &str| {
        let query = format!("histogram_quantile(0.1, sum by (le) (increase({name}[1h])))");
        prometheus.samples(&query)[0].1
    };
    let raw = quantile("took_bucket");
    let results = quantile(&total);
    assert!((raw / results - 1.0).abs() < 0.1, "{raw} and {results}");
    for node in &nodes[..2] {
        let refused = node.metric("prometheus_remote_storage_samples_failed_total", &[]);
        assert_eq!(refused, 0.0, "{}", node.name);
    }

    // A node is killed for good. Its targets lose what they count from an interval before that to
    // their first scrapes elsewhere.
    is_restless.store(true, Relaxed);
    go_on(&exporter, 4);
    let targets = nodes[1].targets() as f64;
    let killed = Instant::now();
    nodes[1].kill();
    settle(&nodes[..1]);
    let lost_max = targets * (killed.elapsed().as_secs_f64() + 4.0) * INCREASE_PER_S_MAX;
    is_restless.store(false, Relaxed);
    go_on(&exporter, 8);
    wait::until("the loss is within its bound", LIMIT, state, || {
        let [raw, results] = both().map(|buckets| buckets["\"+Inf\""]);
        (has_caught_up(&nodes[0]) && (0.0..lost_max).contains(&(raw - results))).then_some(())
    });
}

#[test]
#[ignore = "takes a minute"]
fn a_restart_of_all_nodes_changes_no_result() {
    let flags = ["--shards=2", "--cluster.detection-time=20s"];
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let dir = temp_dir();
    let is_restless = Arc::new(AtomicBool::new(true));
    let exporter = exporter(is_restless.clone());
    write_targets(dir.path(), &exporter, 0);
    let url = format!("http://{}/api/v1/write", prometheus.address);
    let config = config(dir.path(), &url, true);
    let mut nodes = node::on_loopback(dir.path(), &["a", "b", "c"], &config, &flags);
    let peers = node::addresses(&nodes);
    for index in 0..3 {
        nodes[index].start(&peers);
        node::wait_shared(&nodes[..=index], TARGETS);
    }
    go_on(&exporter, 4);
    nodes.iter_mut().for_each(|node| node.signal(libc::SIGTERM));
    nodes.iter_mut().for_each(Node::wait_stopped);
    // The first two scrape the targets of the third, whose inputs are still on its disk.
    for node in &mut nodes[..2] {
        node.spawn(&peers);
    }
    go_on(&exporter, 3);
    nodes[2].start(&peers);
    node::wait_shared(&nodes, TARGETS);
    is_restless.store(false, Relaxed);
    go_on(&exporter, 8);

    let total = format!("took_bucket{SUFFIX}_total_prometheus");
    let both = || ["took_bucket", &total].map(|name| increases(&prometheus, name));
    let state = || format!("{:?}", both());
    wait::until("the increases are equal", LIMIT, state, || {
        let [raw, results] = both();
        (raw.len() == 3 && raw == results).then_some(())
    });
    assert_each_counts_once(&prometheus);
    for node in &nodes {
        let refused = node.metric("prometheus_remote_storage_samples_failed_total", &[]);
        assert_eq!(refused, 0.0, "{}", node.name);
    }
}

#[test]
#[ignore = "needs a build of that release"]
fn targets_move_to_and_from_a_node_of_0b7c0af() {
    let Some(released) = debian::released("0b7c0af") else {
        return;
    };
    let dir = temp_dir();
    let recorder = Recorder::start();
    let exporter = Exporter::start(|scrape| {
        Page::text(format!("took_bucket {}\n", 1_000_000 + scrape.number))
    });
    write_targets(dir.path(), &exporter, 0);
    let config = |aggregates| {
        let text = config(dir.path(), &recorder.url("w"), aggregates);
        let text = text.replace(", extra_scrape_metrics: true", "");
        text.replace("total_prometheus", "total")
    };
    let mut nodes = node::on_loopback(dir.path(), &["new"], &config(true), &[]);
    nodes.extend(node::on_loopback(dir.path(), &["old"], &config(false), &[]));
    nodes[1].set_program(Some(released));
    let peers = node::addresses(&nodes);
    for index in 0..2 {
        nodes[index].start(&peers);
        node::wait_shared(&nodes[..=index], TARGETS);
        go_on(&exporter, 4);
    }
    // Rebalancing may be moving a target just now, whose handover counts at its first scrape.
    let counts = || {
        let handovers = |result| nodes[1].metric("ringscrape_handover_targets_total", &[result]);
        // On a busy machine, a handover may take longer than the scrape interval of a second.
        let came = handovers("result=\"used\"") + handovers("result=\"late\"");
        let kept = came - handovers("result=\"sent\"");
        (kept, nodes[1].targets() as f64)
    };
    let state = || format!("{:?}", counts());
    wait::until("each target came with a handover", LIMIT, state, || {
        let (kept, targets) = counts();
        (kept == targets).then_some(())
    });
    nodes[1].stop();
    node::wait_shared(&nodes[..1], TARGETS);
    go_on(&exporter, 6);
    // The first values of the targets that have come back are no increase.
    let totals = recorder.values("w", &format!("took_bucket{SUFFIX}_total"));
    assert!(totals.is_sorted() && totals.len() > 4, "{totals:?}");
    assert!(totals.iter().all(|total| *total < 1_000_000), "{totals:?}");
    assert!(recorder.histograms("w").is_empty());
}
