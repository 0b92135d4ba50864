//! Tests that the API behaves as Grafana Agent's does (its docs/sources/static/api).

use super::*;
use crate::Health;
use crate::cluster::tests::targets_of;
use serde_json::json;

#[tokio::test]
async fn list_is_names_in_an_envelope() {
    let api = Api::start().await;
    let response = api.get("configs").await;
    assert_eq!(response.status, 200);
    assert_eq!(
        response.text,
        r#"{"data":{"configs":[]},"status":"success"}"#
    );
    for name in ["b", "a", "c"] {
        assert_eq!(api.put(name, &with_job(name)).await.status, 201);
    }
    let response = api.get("configs").await;
    assert_eq!(response.header("content-type"), Some("application/json"));
    let wanted = json!({"status": "success", "data": {"configs": ["a", "b", "c"]}});
    assert_eq!(response.json(), wanted);
}

#[tokio::test]
async fn without_the_service_there_is_no_config_store() {
    let api = Api::with(|setup| setup.is_on = false).await;
    let wanted = json!({"status": "error", "data": {"error": "no config store running"}});
    for (method, path) in [
        ("GET", "configs"),
        ("GET", "configs/a"),
        ("PUT", "config/a"),
        ("POST", "config/a"),
        ("DELETE", "config/a"),
        ("POST", "configs"),
    ] {
        let response = api.ask(method, path, "", &[]).await;
        assert_eq!(
            (response.status, response.json()),
            (404, wanted.clone()),
            "{method} {path}"
        );
        assert_eq!(response.header("content-type"), Some("application/json"));
    }
}

#[tokio::test]
async fn get_of_one_is_disabled_without_its_flag() {
    for is_on in [true, false] {
        let api = Api::with(|setup| {
            setup.options = ApiOptions::default();
            setup.is_on = is_on;
        })
        .await;
        let response = api.get("configs/exists").await;
        assert_eq!(response.status, 404);
        assert_eq!(response.text, "404 - config endpoint is disabled");
        assert_eq!(
            response.header("content-type"),
            Some("text/plain; charset=utf-8")
        );
    }
}

#[tokio::test]
async fn get_of_one_is_yaml_under_its_name() {
    let api = Api::start().await;
    api.put("exists", &with_job("a")).await;
    let response = api.get("configs/exists").await;
    let value = "name: exists\nscrape_configs:\n- job_name: a\n";
    let wanted = json!({"status": "success", "data": {"value": value}});
    assert_eq!((response.status, response.json()), (200, wanted));
}

#[tokio::test]
async fn get_of_one_scrubs_secrets() {
    let api = Api::start().await;
    let text = "remote_write:\n- url: http://me:SCRUBME@localhost/\n  headers: {X-A: SCRUBME}\n";
    assert_eq!(api.put("exists", text).await.status, 201);
    let response = api.get("configs/exists").await;
    assert!(!response.text.contains("SCRUBME"), "{}", response.text);
    assert!(response.text.contains("X-A: <secret>"), "{}", response.text);
    let page = api.get("configs?contents=true").await;
    assert!(!page.text.contains("SCRUBME") && page.text.contains("<secret>"));
}

#[tokio::test]
async fn get_of_a_missing_one_is_404() {
    let api = Api::start().await;
    let response = api.get("configs/does-not-exist").await;
    let error = json!({"error": "configuration does-not-exist does not exist"});
    assert_eq!(response.json(), json!({"status": "error", "data": error}));
    assert_eq!(response.status, 404);
}

#[tokio::test]
async fn put_and_post_create_with_201_and_update_with_200_without_data() {
    for method in ["PUT", "POST"] {
        let api = Api::start().await;
        for (text, status) in [("a", 201), ("b", 200), ("b", 200)] {
            let response = api.ask(method, "config/x", &with_job(text), &[]).await;
            assert_eq!(
                (response.status, &*response.text),
                (status, r#"{"status":"success"}"#)
            );
            assert_eq!(response.header("content-type"), Some("application/json"));
        }
        assert_eq!(api.shared.counters.read(), [1, 2, 0]);
    }
}

/// `agentctl config-sync` parses a file and uploads it with all defaults written out. Grafana Agent
/// also stores configurations with their defaults written out.
#[tokio::test]
async fn a_config_with_the_defaults_that_agentctl_writes_out_is_taken() {
    let text = "name: x
scrape_configs:
- job_name: node
  honor_timestamps: true
  track_timestamps_staleness: false
  scrape_interval: 1m0s
  scrape_timeout: 10s
  scrape_protocols: [OpenMetricsText1.0.0, OpenMetricsText0.0.1, PrometheusText0.0.4]
  metrics_path: /metrics
  scheme: http
  enable_compression: true
  follow_redirects: true
  enable_http2: true
  relabel_configs:
  - {source_labels: [a], separator: ;, regex: (.*), target_label: b, replacement: $1,
     action: replace}
  static_configs:
  - targets: ['10.0.0.1:9100']
  http_sd_configs:
  - {follow_redirects: true, enable_http2: true, refresh_interval: 1m0s, url: 'http://10.0.0.2/'}
remote_write:
- url: http://10.0.0.3/api/v1/push
  remote_timeout: 30s
  name: x-0a1b2c
  send_exemplars: true
  follow_redirects: true
  enable_http2: true
  queue_config:
    capacity: 10000
    max_shards: 50
    min_shards: 1
    max_samples_per_send: 2000
    batch_send_deadline: 5s
    min_backoff: 30ms
    max_backoff: 5s
    retry_on_http_429: true
    sample_age_limit: 0s
  metadata_config: {send: true, send_interval: 1m, max_samples_per_send: 2000}
wal_truncate_frequency: 1h0m0s
min_wal_time: 5m0s
max_wal_time: 4h0m0s
remote_flush_deadline: 1m0s
";
    let api = Api::start().await;
    let response = api.ask("POST", "config/x", text, &[]).await;
    assert_eq!(response.status, 201, "{}", response.text);
}

#[tokio::test]
async fn names_are_percent_decoded() {
    let api = Api::start().await;
    assert_eq!(api.put("hello%2Fworld", &with_job("a")).await.status, 201);
    assert_eq!(api.names(), ["hello/world"]);
    let response = api.get("configs/hello%2Fworld").await;
    assert!(
        response.text.contains("name: hello/world"),
        "{}",
        response.text
    );
    assert_eq!(api.delete("hello%2fworld").await.status, 200);
    assert!(api.names().is_empty());
}

#[tokio::test]
async fn undecodable_names_are_400() {
    let api = Api::start().await;
    for (method, path) in [
        ("GET", "configs/"),
        ("PUT", "config/"),
        ("DELETE", "config/"),
    ] {
        for name in ["a%zz", "a%ff", "%0a"] {
            let response = api.ask(method, &format!("{path}{name}"), "", &[]).await;
            assert_eq!(response.status, 400, "{method} {name}: {}", response.text);
            assert_eq!(response.json()["status"], "error");
        }
    }
}

#[tokio::test]
async fn the_name_in_the_url_wins() {
    let api = Api::start().await;
    let text = format!("name: body\n{}", with_job("a"));
    assert_eq!(api.put("url", &text).await.status, 201);
    assert_eq!(api.names(), ["url"]);
}

#[tokio::test]
async fn an_invalid_text_is_400() {
    let api = Api::start().await;
    let invalid = "failed to validate config: ";
    for (text, prefix, part) in [
        ("scrape_configs: [", "could not unmarshal config: line", ""),
        ("scrape_confugs: []", invalid, "scrape_confugs"),
        ("scrape_configs: [{job_name: ''}]", invalid, "job_name"),
    ] {
        let response = api.put("a", text).await;
        response.assert_error(400, part);
        assert!(response.error().starts_with(prefix), "{}", response.text);
        assert!(api.names().is_empty());
    }
}

#[tokio::test]
async fn a_job_name_of_another_config_is_400() {
    let api = Api::start().await;
    assert_eq!(api.put("a", &with_job("one")).await.status, 201);
    let response = api.put("b", &with_job("one")).await;
    let wanted = "failed to check uniqueness of config: found multiple scrape configs in config \
                  store with job name \"one\": configuration \"a\" has it";
    assert_eq!(
        (response.status, response.error()),
        (400, wanted.to_owned())
    );
    let response = api.put("b", &with_job("of-file")).await;
    response.assert_error(400, "the node's file");
    let again = api.put("a", &with_job("one")).await;
    assert_eq!(again.status, 200, "a configuration may keep its own job");
    assert_eq!(api.names(), ["a"]);
}

#[tokio::test]
async fn two_at_once_cannot_take_one_job_name() {
    let api = Api::start().await;
    let a = with_job("one");
    let b = with_job("one");
    let (a, b) = tokio::join!(api.put("a", &a), api.put("b", &b));
    let mut statuses = [a.status, b.status];
    statuses.sort_unstable();
    assert_eq!((statuses, api.names().len()), ([201, 400], 1));
}

#[tokio::test]
async fn delete_is_200_and_of_a_missing_one_404() {
    let api = Api::start().await;
    api.put("deleteme", &with_job("a")).await;
    let response = api.delete("deleteme").await;
    assert_eq!(
        (response.status, &*response.text),
        (200, r#"{"status":"success"}"#)
    );
    let response = api.delete("deleteme").await;
    assert_eq!(response.status, 404);
    assert_eq!(response.error(), "configuration deleteme does not exist");
    assert_eq!(api.shared.counters.read(), [1, 0, 1]);
}

#[tokio::test]
async fn a_store_that_fails_is_500() {
    let api = Api::with(|setup| setup.mode = Mode::Gone).await;
    let text = with_job("a");
    for (response, begins) in [
        (api.get("configs").await, "failed to list configs: "),
        (api.get("configs/a").await, "failed to get config a: "),
        (api.put("a", &text).await, "failed to put config: "),
        (api.delete("a").await, "error deleting configuration: "),
    ] {
        assert_eq!(response.status, 500, "{}", response.text);
        assert!(response.error().starts_with(begins), "{}", response.text);
    }
    assert_eq!(api.shared.counters.read(), [0; 3]);
    assert_eq!(api.get("configs?stale=true").await.status, 200);
    let page = api.get("configs?stale=true&details=true").await.data();
    assert_eq!(page["store_error"], "refused");
}

#[tokio::test]
async fn a_node_that_is_stopping_says_so_in_the_envelope() {
    let api = Api::with(|setup| setup.is_stopping = true).await;
    for (method, path) in [
        ("GET", "configs"),
        ("GET", "configs/a"),
        ("PUT", "config/a"),
        ("DELETE", "config/a"),
        ("GET", "instances"),
        ("GET", "targets"),
    ] {
        let response = api.ask(method, path, "", &[]).await;
        response.assert_error(503, "is stopping");
    }
}

#[tokio::test]
async fn other_methods_are_405() {
    let api = Api::start().await;
    for (method, path) in [
        ("GET", "config/a"),
        ("PUT", "configs/a"),
        ("DELETE", "configs/a"),
        ("PATCH", "config/a"),
        ("POST", "instances"),
    ] {
        let response = api.ask(method, path, "", &[]).await;
        assert_eq!(response.status, 405, "{method} {path}");
    }
    assert_eq!(api.get("config/a/b").await.status, 404);
}

#[tokio::test]
async fn instances_are_the_names_of_configs_in_use() {
    let api = Api::start().await;
    for path in ["metrics/instances", "instances"] {
        let response = api.get(path).await;
        assert_eq!(response.json(), json!({"status": "success", "data": []}));
    }
    api.put("b", &with_job("x")).await;
    api.put("a", &with_job("y")).await;
    // Another program may have stored an invalid configuration.
    let refused = change("refused", "x: 1", "");
    api.memory.handle.apply(vec![refused]).await.unwrap();
    api.put("c", &with_job("z")).await;
    assert_eq!(api.names(), ["a", "b", "c", "refused"]);
    for path in ["metrics/instances", "instances"] {
        assert_eq!(api.get(path).await.data(), json!(["a", "b", "c"]));
    }
}

fn two_targets() -> Vec<TargetStatus> {
    let status = |job, health, last_error: &str, last_scrape_ms| TargetStatus {
        target: targets_of(job, "r", &["10.0.0.1:9100".to_owned()]).remove(0),
        health,
        last_error: last_error.to_owned(),
        last_scrape_ms,
        last_duration_s: 0.0125,
    };
    vec![
        status("job_name: mine", Health::Down, "refused", Some(1_000)),
        status("job_name: of-file", Health::Unknown, "", None),
    ]
}

#[tokio::test]
async fn targets_have_the_fields_of_the_agent() {
    let api = Api::with(|setup| setup.targets = two_targets).await;
    api.put("config", &with_job("mine")).await;
    let response = api.get("metrics/targets").await;
    let mut list = response.data();
    let discovered = list[1]["discovered_labels"].take();
    assert_eq!(discovered["__address__"], "10.0.0.1:9100");
    let wanted = json!({
        "instance": "config",
        "target_group": "mine",
        "endpoint": "http://10.0.0.1:9100/metrics",
        "state": "down",
        "discovered_labels": null,
        "labels": {"instance": "10.0.0.1:9100", "job": "mine", "rack": "r"},
        "last_scrape": "1970-01-01T00:00:01.000Z",
        "scrape_duration_ms": 12,
        "scrape_error": "refused",
    });
    assert_eq!(list[1], wanted);
    assert_eq!(
        (&list[0]["instance"], &list[0]["state"]),
        (&json!(""), &json!("unknown"))
    );
    assert_eq!(list[0]["last_scrape"], "0001-01-01T00:00:00Z");
    assert_eq!(api.get("targets").await.data(), response.data());
}

#[tokio::test]
async fn without_the_service_targets_and_instances_answer() {
    let api = Api::with(|setup| {
        setup.is_on = false;
        setup.targets = two_targets;
    })
    .await;
    assert_eq!(api.get("metrics/instances").await.data(), json!([]));
    let targets = api.get("metrics/targets").await.data();
    assert_eq!(targets.as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn lists_of_logs_are_empty() {
    let api = Api::with(|setup| setup.targets = two_targets).await;
    api.put("config", &with_job("mine")).await;
    for path in ["logs/instances", "logs/targets"] {
        let response = api.get(path).await;
        let wanted = json!({"status": "success", "data": []});
        assert_eq!((response.status, response.json()), (200, wanted), "{path}");
    }
}
