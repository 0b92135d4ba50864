//! Tests downsampling and aggregation in one process.

mod changes;
mod convert;
mod queries;
mod vmagent;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringscrape_tests::command::{self, assert_contains};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::wait;

use crate::{LIMIT, ringscrape};

const TARGETS: u64 = 6;
const TOTAL: &str = "requests_total:1s_without_instance_pod_total_prometheus";

/// The samples of a metric without markers, by pod and timestamp. One that came twice counts once.
fn by_pod(recorder: &Recorder, path: &str, name: &str) -> BTreeMap<String, BTreeMap<i64, f64>> {
    let mut pods = BTreeMap::<String, BTreeMap<i64, f64>>::new();
    for sample in recorder.samples(path) {
        if sample.name() == name && !sample.is_stale() {
            let pod = pods.entry(sample.label("pod").unwrap_or_default().to_owned());
            let before = pod.or_default().insert(sample.timestamp_ms, sample.value());
            assert!(
                before.is_none_or(|earlier| earlier == sample.value()),
                "{sample:?}"
            );
        }
    }
    pods
}

#[test]
fn a_reload_during_a_scrape_adds_the_new_counters_and_not_those_that_it_reveals() {
    let Some(engine) = ringscrape() else { return };
    let is_reloaded = Arc::new(AtomicBool::new(false));
    let reloaded = is_reloaded.clone();
    let exporter = Exporter::start(move |scrape| {
        if scrape.number == 2 {
            wait::until_true("the reload is done", LIMIT, || reloaded.load(Relaxed));
        }
        Page::text(match (&*scrape.request.target, scrape.number) {
            ("/same", 2..) => "x 1000\nx{age=\"new\"} 7\n",
            ("/other?more=1", _) => "x 1000\nx{age=\"old\"} 5000\n",
            _ => "x 1000\n",
        })
    });
    let far = Recorder::start();
    let address = exporter.address();
    let config = |same: &str, other: &str| {
        let job = format!("scrape_offset: 1s, static_configs: [{{targets: ['{address}']}}]");
        format!(
            "global: {{scrape_interval: 2s}}\n\
             scrape_configs:\n\
             - {{job_name: same, metrics_path: /same, {job}, {same}}}\n\
             - {{job_name: other, metrics_path: /other, {job}, {other}}}\n\
             remote_write:\n\
             - url: {}\n  queue_config: {{batch_send_deadline: 100ms}}\n  aggregation: \
             {{rules: [{{match: x, interval: 1s, by: [age], outputs: [total]}}]}}\n",
            far.url("w"),
        )
    };
    let running = Running::start_temp(engine, &config("", ""), &[]).ready();
    wait::until_true("both second scrapes are running", LIMIT, || {
        ["/same", "/other"]
            .iter()
            .all(|path| exporter.count(address.ip(), path) >= 2)
    });
    running
        .reload(&config("sample_limit: 9", "params: {more: ['1']}"))
        .expect(200);
    is_reloaded.store(true, Relaxed);
    for (age, total) in [("new", 7.0), ("old", 0.0)] {
        let is_it = |sample: &Sample| sample.label("age") == Some(age) && !sample.is_stale();
        far.wait_for("w", 2, is_it);
        let last = far.samples("w").into_iter().rfind(is_it);
        assert_eq!(last.map(|sample| sample.value()), Some(total), "{age}");
    }
}

#[test]
fn a_total_is_exact_over_a_reload_a_stop_a_kill_and_an_outage() {
    let Some(engine) = ringscrape() else { return };
    let is_over = Arc::new(AtomicBool::new(false));
    let over = is_over.clone();
    let exporter = Exporter::start(move |scrape| match over.load(Relaxed) {
        false if scrape.number % 7 == 0 => Page::error(500),
        false => Page::text(format!(
            "requests_total {}\nother 1\n",
            1_000 + scrape.number
        )),
        true => Page::text("requests_total 1000000\nother 1\n"),
    });
    let raw = Recorder::start();
    let far = Recorder::start();
    let dir = temp_dir();
    let rule = "- {match: requests_total, interval: 1s, without: [instance, pod], \
                outputs: [total_prometheus, sum]}\n";
    write_file(dir.path().join("rules.yml"), rule);
    let config = |more: &str| {
        format!(
            "global: {{scrape_interval: 200ms}}\n\
             scrape_configs: [{{job_name: j, static_configs: {}}}]\n\
             remote_write:\n\
             - {{url: '{}', queue_config: {{batch_send_deadline: 100ms}}}}\n\
             - url: {}\n  queue_config: {{batch_send_deadline: 100ms, max_backoff: 100ms}}\n  \
               downsampling_interval: 2s\n  \
               aggregation: {{rule_files: [rules.yml], rules: [{more}]}}\n",
            exporter.static_configs(TARGETS, "pod"),
            raw.url("w"),
            far.url("w"),
        )
    };
    let flags = ["--shards=3"];
    let mut running = Running::start(engine, dir.path(), &config(""), &flags).ready();
    let inputs = "ringscrape_aggregation_input_samples_total";
    let go_on = |running: &Running| {
        let before = running.metric(inputs, &[]);
        running.wait_for_metric(inputs, &[], before + 5.0 * TARGETS as f64);
    };
    far.wait_for("w", 2, |sample| sample.name() == TOTAL);
    raw.wait_for("w", 2 * TARGETS as usize, |sample| sample.name() == "other");
    far.set_unavailable(true);
    let more = "{name: ups, match: up, interval: 1s, by: [job], outputs: [count_series]}";
    assert_eq!(running.reload(&config(more)).status, 200);
    go_on(&running);
    assert!(running.process.terminate(LIMIT).success());
    running.restart();
    go_on(&running);
    running.process.kill();
    running.restart();
    go_on(&running);
    is_over.store(true, Relaxed);
    far.set_unavailable(false);

    let totals = || by_pod(&far, "w", TOTAL).remove("").unwrap_or_default();
    let raw_increase = || {
        let pods = by_pod(&raw, "w", "requests_total").into_values();
        let increase = |pod: BTreeMap<i64, f64>| Some(1e6 - *pod.values().next()?);
        pods.map(increase).sum::<Option<f64>>()
    };
    let state = || format!("raw {:?}, totals {:?}", raw_increase(), totals());
    wait::until("the total is the raw increase", LIMIT, state, || {
        (totals().into_values().last() == raw_increase()).then_some(())
    });
    assert!(totals().values().is_sorted(), "{:?}", totals());
    let is_sum = |sample: &Sample| sample.name().ends_with("_pod_sum") && sample.value() == 6e6;
    far.wait_for("w", 1, is_sum);
    assert_eq!(
        far.count("w", |sample| sample.name() == "requests_total"),
        0
    );
    assert_eq!(
        raw.count("w", |sample| sample.name().contains("aggregation")),
        0
    );
    assert_eq!(raw.count("w", |sample| sample.name().contains(':')), 0);
    // Within an interval, only a failure, a recovery and each of the two starts add a scrape.
    for times in by_pod(&far, "w", "scrape_samples_scraped").into_values() {
        let is_up = |value: &f64| *value > 0.0;
        let mut spans = Vec::from_iter(times.iter().map(|(ms, value)| (ms / 2_000, is_up(value))));
        spans.dedup();
        assert!(times.len() <= spans.len() + 2, "{times:?}");
    }

    // On a busy machine scrapes time out now and then, and the rule has fewer inputs.
    let rows = || running.send("GET", "/api/v1/cardinality/aggregated", "");
    let shown = || rows().text();
    wait::until("the rule saves four series", LIMIT, shown, || {
        let all = rows().json()["data"]["rows"].as_array()?.clone();
        let is_right = |row: &serde_json::Value| {
            row["rule"] == "2" && row["saves"] == 4 && row["matchesNothing"] == false
        };
        all.iter().any(is_right).then_some(())
    });
    let address = format!("--address=http://{}", running.address);
    let explain =
        || command::run(&mut command::cli(&["explain", "requests_total", &address])).stdout;
    let explained = wait::until("the rule is explained", LIMIT, explain, || {
        Some(explain()).filter(|text| text.contains("rule 2 takes it, and makes 2 series of 6"))
    });
    assert_contains(&explained, &format!("into {TOTAL}{{job=\"j\"}}"));

    let by_name = || command::run(&mut command::cli(&["explain", TOTAL, &address])).stdout;
    wait::until("a result is found by its name", LIMIT, by_name, || {
        by_name().contains("rule 2 takes it").then_some(())
    });

    let idle = "{name: idle, match: absent, interval: 1s, outputs: [max]}";
    assert_eq!(running.reload(&config(idle)).status, 200);
    wait::until("a rule without inputs is shown", LIMIT, shown, || {
        let all = rows().json()["data"]["rows"].as_array()?.clone();
        let is_idle =
            |row: &serde_json::Value| row["rule"] == "idle" && row["matchesNothing"] == true;
        all.iter().any(is_idle).then_some(())
    });
    far.wait_for("w", 1, |sample| {
        sample.name().starts_with("up:") && sample.is_stale()
    });
    assert_eq!(far.violations(), [""; 0]);
}
