//! Tests the alerts and dashboards: a real Prometheus scrapes a ringscrape process that starts
//! healthy and is then given many faults.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringscrape_tests::command::run;
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::write_file;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use ringscrape_tests::{debian, net, wait};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(90);
const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/deploy/monitoring");
/// The range that replaces the alert rules' ranges of several minutes, to keep the test short.
const WINDOW: &str = "[30s]";

/// The Prometheus mixin's alerts that apply to an agent and fire when one counter increases.
const MIXIN_COUNTERS: [(&str, &str); 9] = [
    ("SDRefreshFailure", "sd_refresh_failures"),
    ("KubernetesListWatchFailures", "sd_kubernetes_failures"),
    (
        "DuplicateTimestamps",
        "target_scrapes_sample_duplicate_timestamp",
    ),
    ("OutOfOrderTimestamps", "target_scrapes_sample_out_of_order"),
    ("TargetLimitHit", "target_scrape_pool_exceeded_target_limit"),
    ("LabelLimitHit", "target_scrape_pool_exceeded_label_limits"),
    (
        "ScrapeBodySizeLimitHit",
        "target_scrapes_exceeded_body_size_limit",
    ),
    (
        "ScrapeSampleLimitHit",
        "target_scrapes_exceeded_sample_limit",
    ),
    ("TargetSyncFailure", "target_sync_failed"),
];

/// The mixin's other alerts. As in the mixin, both sides of an operator must have the same labels.
const MIXIN_CONDITIONS: [(&str, &str); 4] = [
    ("BadConfig", "prometheus_config_last_reload_successful == 0"),
    (
        "RemoteStorageFailures",
        "99 * rate(prometheus_remote_storage_samples_failed_total[30s]) \
         > rate(prometheus_remote_storage_samples_total[30s])",
    ),
    (
        "RemoteWriteBehind",
        "prometheus_remote_storage_queue_highest_timestamp_seconds \
         > 3 + (prometheus_remote_storage_queue_highest_sent_timestamp_seconds > 0)",
    ),
    (
        "RemoteWriteDesiredShards",
        "prometheus_remote_storage_shards_desired > prometheus_remote_storage_shards_max",
    ),
];

/// The other metrics on the mixin's dashboards, as queries that must return data in this test.
const MIXIN_PANELS: [&str; 17] = [
    "prometheus_build_info{version!=''} == 1",
    "process_start_time_seconds < time()",
    "prometheus_target_sync_length_seconds_sum{scrape_job='good'} > 0",
    "prometheus_sd_discovered_targets > 0",
    "prometheus_target_interval_length_seconds_sum{interval='1s'} \
     / prometheus_target_interval_length_seconds_count > 0.5 < 30",
    "prometheus_target_interval_length_seconds{quantile='0.99'} >= 1",
    "prometheus_target_scrapes_sample_out_of_bounds_total == 0",
    "prometheus_agent_active_series == 7",
    "prometheus_remote_storage_samples_in_total \
     >= ignoring (remote_name, url) group_right prometheus_remote_storage_samples_total > 0",
    "prometheus_remote_storage_shards >= prometheus_remote_storage_shards_min",
    "prometheus_remote_storage_shards_desired > 0",
    "prometheus_remote_storage_shard_capacity{url!=''} > 0",
    "prometheus_remote_storage_samples_pending{url!=''}",
    "prometheus_remote_storage_samples_dropped_total{url!=''}",
    "prometheus_remote_storage_samples_retried_total{url!=''}",
    "prometheus_remote_storage_enqueue_retries_total{url!=''}",
    "prometheus_tsdb_wal_segment_current \
     >= ignoring (consumer) prometheus_wal_watcher_current_segment > 0",
];

/// The ringscrape alerts that this test triggers.
const OWN: [&str; 6] = [
    "ReloadFailed",
    "DiscoveryFailing",
    "InvalidTargets",
    "ScrapeLimitHit",
    "RemoteWriteBehind",
    "SamplesRefused",
];

fn shipped(name: &str) -> String {
    std::fs::read_to_string(Path::new(FOLDER).join(name)).expect("cannot read a shipped file")
}

/// Starts a Prometheus that scrapes `running` and evaluates the mixin's alerts and ours.
fn start_prometheus(running: &Running) -> Option<Prometheus> {
    let dir = running.dir();
    let counters = MIXIN_COUNTERS.map(|(name, counter)| {
        (
            name,
            format!("increase(prometheus_{counter}_total{WINDOW}) > 0"),
        )
    });
    let conditions = MIXIN_CONDITIONS.map(|(name, expr)| (name, expr.to_owned()));
    let rules: Vec<Value> = counters
        .iter()
        .chain(&conditions)
        .map(|(name, expr)| json!({"alert": format!("Prometheus{name}"), "expr": expr}))
        .collect();
    let mixin = json!({"groups": [{"name": "mixin", "rules": rules}]});
    write_file(dir.join("mixin.yml"), mixin.to_string());
    let own = shipped("alerts.yml")
        .replace("[5m]", "[5s]")
        .replace("[10m]", WINDOW);
    let own = own.replace(" for: ", " # for: ").replace("> 120", "> 3");
    write_file(dir.join("own.yml"), own);
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n\
         rule_files: [mixin.yml, own.yml]\n\
         scrape_configs: [{{job_name: agent, static_configs: [{{targets: ['{}']}}]}}]\n",
        running.address
    );
    write_file(dir.join("prometheus.yml"), config);
    Prometheus::with_config(&dir.join("prometheus.yml"), &[])
}

fn wait_for_data(prometheus: &Prometheus, query: &str) {
    let alerts = || format!("{:?}", prometheus.samples("ALERTS"));
    wait::until(query, LIMIT, alerts, || prometheus.samples(query).pop());
}

#[test]
fn alerts_fire_on_faults_and_dashboards_have_data() {
    let Some(engine) = crate::ringscrape() else {
        return;
    };
    let exporter = Exporter::start(|scrape| match scrape.request.path() {
        "/metrics" => Page::text("a{b=\"c\"} 1\nd 2\n"),
        "/disorder" => Page::text(format!("a 1\na 2\nb 1 {}\n", 1_000_000 - scrape.number)),
        _ => Page::error(500),
    });
    let receiver = Recorder::judging(|request| match request.path() {
        "/refusing" => ScriptedResponse::status(400).with_body("out of bounds"),
        "/slow" => ScriptedResponse {
            delay: Duration::from_secs(2),
            ..ScriptedResponse::status(204)
        },
        _ => ScriptedResponse::status(204),
    });
    let target = exporter.address();
    let endpoint = |path: &str, queue: &str| {
        let url = receiver.url(path);
        format!("- {{url: '{url}', queue_config: {{batch_send_deadline: 100ms, {queue}}}}}\n")
    };
    let job = |name: &str, more: &str| {
        format!("- {{job_name: {name}, static_configs: [{{targets: ['{target}']}}], {more}}}\n")
    };
    let config = |endpoints: &[String], jobs: &[String]| {
        format!(
            "global: {{scrape_interval: 1s}}\nremote_write:\n{}{}scrape_configs:\n{}{}",
            endpoint("good", ""),
            endpoints.concat(),
            job("good", ""),
            jobs.concat()
        )
    };
    let gossip = format!("--cluster.listen-address={}", net::free_address());
    let healthy = config(&[], &["- job_name: invalid\n".to_owned()]);
    let running = Running::start_temp(engine, &healthy, &["--cluster.enabled", &gossip]).ready();
    let Some(prometheus) = start_prometheus(&running) else {
        return;
    };

    for query in MIXIN_PANELS {
        wait_for_data(&prometheus, query);
    }
    wait_for_data(&prometheus, "ringscrape_wanted_samples_per_second == 7");
    let dashboard: Value = serde_json::from_str(&shipped("dashboard.json")).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        if panel["type"] != "row" {
            let query = panel["targets"][0]["expr"].as_str().unwrap();
            let query = query.replace("$job", "agent").replace("$instance", ".+");
            wait_for_data(&prometheus, &query.replace("[$__rate_interval]", WINDOW));
        }
    }
    wait_for_data(&prometheus, "absent(ALERTS)");

    let endpoints = [
        endpoint("refusing", ""),
        endpoint("slow", "max_shards: 1, max_samples_per_send: 5"),
    ];
    let jobs = [
        job(
            "invalid",
            "relabel_configs: [{target_label: __address__, replacement: a/b}]",
        ),
        job("disorder", "metrics_path: /disorder"),
        job("labels", "label_limit: 1"),
        job("samples", "sample_limit: 1"),
        job("body", "body_size_limit: 5B"),
        job(
            "http",
            &format!("http_sd_configs: [{{url: 'http://{target}/sd', refresh_interval: 1s}}]"),
        ),
        job(
            "pods",
            &format!("kubernetes_sd_configs: [{{role: pod, api_server: 'http://{target}'}}]"),
        ),
        format!(
            "- {{job_name: many, target_limit: 1, static_configs: \
             [{{targets: ['{target}']}}, {{targets: ['{target}'], labels: {{a: b}}}}]}}\n"
        ),
    ];
    running.reload(&config(&endpoints, &jobs)).expect(200);
    running.reload("wrong: key").expect(500);
    let mixin = MIXIN_COUNTERS.iter().chain(&MIXIN_CONDITIONS);
    let mixin = mixin.map(|(name, _)| format!("Prometheus{name}"));
    for name in mixin.chain(OWN.map(|name| format!("Ringscrape{name}"))) {
        wait_for_data(
            &prometheus,
            &format!("ALERTS{{alertname='{name}',alertstate='firing'}}[10m]"),
        );
    }
}

#[test]
fn shipped_rules_pass_promtool_and_use_metrics_that_exist() {
    let Some(promtool) = debian::program("promtool", "prometheus") else {
        return;
    };
    let mut command = Command::new(promtool);
    command.args(["test", "rules", "alerts_test.yml"]);
    run(command.current_dir(FOLDER)).expect(0);

    let rules = shipped("alerts.yml");
    let tested = shipped("alerts_test.yml");
    let documented = include_str!("../../engine/docs/metrics.md");
    let words: BTreeSet<_> = rules
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .collect();
    for word in words {
        if word.starts_with("Ringscrape") {
            assert!(tested.contains(word), "{word} fires in no test");
        } else if word.starts_with("ringscrape_") {
            assert!(
                documented.contains(&format!("`{word}`")),
                "{word} is no metric"
            );
        }
    }
}

#[test]
fn each_alert_links_to_a_runbook_that_names_it() {
    let runbooks = include_str!("../../engine/docs/runbooks.md").split("\n## ");
    let rules = shipped("alerts.yml");
    let mut names = BTreeSet::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(names.insert(name), "{name} is there twice");
        let is_linked = |text: &&str| {
            let title = text.lines().next().unwrap().to_lowercase();
            rule.contains(&format!("/runbooks#{}\n", title.replace(' ', "-")))
        };
        assert!(
            runbooks.clone().find(is_linked).expect(name).contains(name),
            "{name}"
        );
    }
}
